//! The state of the test disk at one moment, and the states that a power cut may leave.
//!
//! A change of a name is atomic. It becomes durable when its directory is synced; for a rename, that
//! is the directory of the new name. Until then a cut may undo it, whatever happens to the others.
//! The sync of a file does not make its name durable. A lost directory takes its files with it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::content::{Content, Tear};

/// The file or directory that a path refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Node {
    Directory,
    /// A file, by its inode number.
    File(usize),
}

type Names = BTreeMap<PathBuf, Node>;

/// A directory change: a file or directory loses a name, gains one, or both.
#[derive(Debug, Clone)]
struct Change {
    node: Node,
    from: Option<PathBuf>,
    to: Option<PathBuf>,
    is_synced: bool,
}

impl Change {
    fn apply(&self, names: &mut Names) {
        if let Some(from) = &self.from
            && names.get(from) == Some(&self.node)
        {
            names.remove(from);
        }
        if let Some(to) = &self.to {
            names.insert(to.clone(), self.node);
        }
    }
}

/// All files of a test disk, with their synced and unsynced state. A clone is cheap.
#[derive(Debug, Clone)]
pub struct Image {
    /// The names that a process sees.
    pub(super) names: Names,
    /// The names on the medium before `changes`.
    stored_names: Names,
    /// All changes from the oldest unsynced one on.
    changes: Vec<Change>,
    /// The contents by inode number.
    contents: Vec<Arc<Content>>,
}

/// One state that a power cut may leave.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// A description of what was lost, for the message of a failed test.
    pub description: String,
    /// The disk when the power is back.
    pub image: Image,
}

impl Image {
    /// A disk with one empty directory, given by its absolute path.
    pub fn new(directory: &Path) -> Self {
        let names = directory.ancestors().map(|path| (path.to_owned(), Node::Directory));
        Self::durable(names.collect(), Vec::new())
    }

    fn durable(names: Names, contents: Vec<Arc<Content>>) -> Self {
        Self { stored_names: names.clone(), names, changes: Vec::new(), contents }
    }

    /// Adds or replaces a durable file, with its directories.
    pub fn put(&mut self, path: &Path, bytes: &[u8]) {
        let file = Node::File(self.add_inode(bytes));
        for names in [&mut self.names, &mut self.stored_names] {
            names.extend(path.ancestors().map(|path| (path.to_owned(), Node::Directory)));
            names.insert(path.to_owned(), file);
        }
    }

    /// The path and content of each file as a process sees it, ordered by path.
    pub fn files(&self) -> impl Iterator<Item = (&Path, &[u8])> {
        self.names.iter().filter_map(|(path, node)| match node {
            Node::Directory => None,
            Node::File(inode) => Some((path.as_path(), self.cached(*inode))),
        })
    }

    /// The states that a power cut may leave. They include the loss of everything unsynced, of
    /// nothing, of each change or file alone, and of all but one. Some may be equal.
    pub fn power_cuts(&self) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        let mut add = |description, image| outcomes.push(Outcome { description, image });
        add("all that is unsynced is lost".into(), self.after_total_loss());
        add("nothing is lost".into(), self.after(|_| true, |_| Tear::Kept));
        add("the unsynced names are lost".into(), self.after(|_| false, |_| Tear::Kept));
        add("the unsynced data is lost".into(), self.after(|_| true, |_| Tear::Lost));
        for (index, change) in self.changes.iter().enumerate().filter(|(_, it)| !it.is_synced) {
            let change = format!("{:?} -> {:?}", change.from, change.to);
            add(format!("only {change} is lost"), self.after(|at| at != index, |_| Tear::Kept));
            add(format!("only {change} is kept"), self.after(|at| at == index, |_| Tear::Lost));
        }
        for (path, node) in &self.names {
            let Node::File(torn) = *node else { continue };
            for tear in self.contents[torn].tears() {
                let fate = |inode| if inode == torn { tear } else { Tear::Kept };
                add(format!("{}: {tear:?}", path.display()), self.after(|_| true, fate));
            }
        }
        outcomes
    }

    /// The state after a power cut that loses all that is unsynced.
    pub fn after_total_loss(&self) -> Image {
        self.after(|_| false, |_| Tear::Lost)
    }

    /// The state after a power cut. `keeps` selects the surviving directory changes by index, and
    /// `fate` gives each inode's data loss.
    fn after(&self, keeps: impl Fn(usize) -> bool, fate: impl Fn(usize) -> Tear) -> Image {
        let mut names = self.stored_names.clone();
        for (index, change) in self.changes.iter().enumerate() {
            if change.is_synced || keeps(index) {
                change.apply(&mut names);
            }
        }
        let mut reachable = Names::new();
        let mut contents = vec![Arc::default(); self.contents.len()];
        // A directory sorts before its files.
        for (path, node) in names {
            if path.parent().is_some_and(|parent| !reachable.contains_key(parent)) {
                continue;
            }
            if let Node::File(inode) = node {
                let bytes = self.contents[inode].after(fate(inode));
                contents[inode] = Arc::new(Content::durable(bytes));
            }
            reachable.insert(path, node);
        }
        Self::durable(reachable, contents)
    }

    pub(super) fn find(&self, path: &Path) -> io::Result<Node> {
        Ok(*self.names.get(path).ok_or(ErrorKind::NotFound)?)
    }

    pub(super) fn inode(&self, path: &Path) -> io::Result<usize> {
        match self.find(path)? {
            Node::File(inode) => Ok(inode),
            Node::Directory => Err(ErrorKind::IsADirectory.into()),
        }
    }

    pub(super) fn cached(&self, inode: usize) -> &[u8] {
        &self.contents[inode].cached
    }

    pub(super) fn content(&mut self, inode: usize) -> &mut Content {
        Arc::make_mut(&mut self.contents[inode])
    }

    pub(super) fn add_inode(&mut self, bytes: &[u8]) -> usize {
        self.contents.push(Arc::new(Content::durable(bytes.to_vec())));
        self.contents.len() - 1
    }

    /// Gives a node an unused name.
    pub(super) fn add_name(&mut self, node: Node, path: &Path) -> io::Result<()> {
        if self.names.contains_key(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.change(node, None, Some(path))
    }

    pub(super) fn change(
        &mut self,
        node: Node,
        from: Option<&Path>,
        to: Option<&Path>,
    ) -> io::Result<()> {
        if let Some(directory) = to.and_then(Path::parent) {
            self.find(directory)?;
        }
        let from = from.map(Path::to_owned);
        let to = to.map(Path::to_owned);
        let change = Change { node, from, to, is_synced: false };
        change.apply(&mut self.names);
        self.changes.push(change);
        Ok(())
    }

    pub(super) fn store_names(&mut self, directory: &Path) {
        for change in &mut self.changes {
            let name = change.to.as_deref().or(change.from.as_deref());
            change.is_synced |= name.and_then(Path::parent) == Some(directory);
        }
        let settled = self.changes.iter().take_while(|change| change.is_synced).count();
        for change in self.changes.drain(..settled) {
            change.apply(&mut self.stored_names);
        }
    }
}
