//! The test disk: runs each call on an [`Image`], and records the image after each change.
//!
//! A hook sees each call first, without any lock. It may block, which makes the call slow, or return
//! an error. A failed write stores half of its bytes, and a failed sync drops its pages. A read at an offset that
//! the hook fails with `InvalidData` succeeds, with one bit flipped in each 64 bytes.
//!
//! Paths are absolute. Permissions, times and symbolic links are not modelled, and one server uses
//! the disk at a time, so each lock is granted.

use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ochre_os::simulation::uncharged;
use parking_lot::Mutex;

use super::image::{Image, Node};
use crate::device::{Access, Disk, Handle, Metadata, Space};

/// The kind of a call to the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Any other call that changes nothing.
    Read,
    /// Reads at an offset.
    ReadAt,
    /// Writes at an offset.
    WriteAt,
    /// Opens a file that may be new, or creates a directory or a link.
    Create,
    /// Writes to a file.
    Write,
    /// Shortens a file.
    Truncate,
    /// Syncs a file.
    Sync,
    /// Renames a file.
    Rename,
    /// Removes a file or a directory.
    Remove,
    /// Syncs a directory.
    SyncDirectory,
}

/// The calls that change nothing which a start would read.
const SCRATCH_OR_READ: [Operation; 3] = [Operation::Read, Operation::ReadAt, Operation::WriteAt];

/// One call to the disk.
#[derive(Debug, Clone)]
pub struct Call {
    /// The kind of the call.
    pub operation: Operation,
    /// The new name in a rename or link. For an open file, the name under which it was opened.
    pub path: PathBuf,
}

/// The disk just after a call that may have changed it.
#[derive(Debug, Clone)]
pub struct Moment {
    /// The call that has just ended.
    pub call: Call,
    /// The state that the call has left.
    pub image: Image,
}

type Hook = Arc<dyn Fn(&Call) -> io::Result<()> + Send + Sync>;

struct State {
    image: Image,
    moments: Vec<Moment>,
    records: bool,
    hook: Hook,
}

/// A disk in memory. All clones are the same disk.
#[derive(Clone)]
pub struct TestDisk(Arc<Mutex<State>>);

impl fmt::Debug for TestDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TestDisk")
    }
}

impl TestDisk {
    /// A working disk in the given state.
    pub fn new(image: Image) -> Self {
        let state = State { image, moments: Vec::new(), records: true, hook: Arc::new(|_| Ok(())) };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Makes this the disk of the calling simulated process. No intermediate states are recorded,
    /// because such a process runs for long.
    pub fn mount(&self) {
        self.0.lock().records = false;
        crate::device::install(Box::new(self.clone()));
    }

    /// Runs `hook` before each call from now on. Its error fails the call.
    pub fn intercept(&self, hook: impl Fn(&Call) -> io::Result<()> + Send + Sync + 'static) {
        self.0.lock().hook = Arc::new(hook);
    }

    /// The present state.
    pub fn image(&self) -> Image {
        self.0.lock().image.clone()
    }

    /// The state after each change so far, oldest first.
    pub fn moments(&self) -> Vec<Moment> {
        self.0.lock().moments.clone()
    }

    /// The number of changes so far.
    pub fn moment_count(&self) -> usize {
        self.0.lock().moments.len()
    }

    /// Runs a call that has no effect if the hook fails it.
    fn run<T>(
        &self,
        operation: Operation,
        path: &Path,
        work: impl FnOnce(&mut Image) -> io::Result<T>,
    ) -> io::Result<T> {
        self.run_or_damage(operation, path, work, |_| ())
    }

    fn run_or_damage<T>(
        &self,
        operation: Operation,
        path: &Path,
        work: impl FnOnce(&mut Image) -> io::Result<T>,
        damage: impl FnOnce(&mut Image),
    ) -> io::Result<T> {
        // The page cache is not the memory of the process.
        uncharged(|| {
            let call = Call { operation, path: path.to_owned() };
            let hook = Arc::clone(&self.0.lock().hook);
            let verdict = hook(&call);
            let mut state = self.0.lock();
            if verdict.is_err() {
                damage(&mut state.image);
            }
            let result = verdict.and_then(|()| work(&mut state.image));
            if state.records && !SCRATCH_OR_READ.contains(&operation) {
                let image = state.image.clone();
                state.moments.push(Moment { call, image });
            }
            result
        })
    }
}

impl Disk for TestDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn Handle>> {
        let appends = matches!(access, Access::Append(_));
        let inode = if matches!(access, Access::Read | Access::Overwrite) {
            self.run(Operation::Read, path, |image| image.inode(path))?
        } else {
            self.run(Operation::Create, path, |image| {
                if !appends || image.find(path).is_err() {
                    let inode = image.add_inode(&[]);
                    image.add_name(Node::File(inode), path)?;
                }
                image.inode(path)
            })?
        };
        let position = Mutex::new(0);
        Ok(Box::new(TestFile { disk: self.clone(), path: path.into(), inode, appends, position }))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.run(Operation::Read, path, |image| Ok(describe(image, image.find(path)?)))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        self.run(Operation::Read, directory, |image| {
            image.find(directory)?;
            let paths = image.names.keys().filter(|path| path.parent() == Some(directory));
            Ok(paths.filter_map(|path| path.file_name()).map(OsString::from).collect())
        })
    }

    fn create_directory(&self, path: &Path, _: crate::Mode) -> io::Result<()> {
        self.run(Operation::Create, path, |image| image.add_name(Node::Directory, path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run(Operation::Rename, to, |image| {
            image.change(Node::File(image.inode(from)?), Some(from), Some(to))
        })
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run(Operation::Create, to, |image| image.add_name(Node::File(image.inode(from)?), to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.run(Operation::Remove, path, |image| {
            image.change(Node::File(image.inode(path)?), Some(path), None)
        })
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.run(Operation::Remove, path, |image| {
            image.find(path)?;
            for (name, node) in image.names.clone().into_iter().rev() {
                if name.starts_with(path) {
                    image.change(node, Some(&name), None)?;
                }
            }
            Ok(())
        })
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.run(Operation::SyncDirectory, path, |image| {
            image.find(path)?;
            image.store_names(path);
            Ok(())
        })
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        /// The reported disk space, in bytes. The test disk is full only if a hook says so.
        const PLENTY: u64 = 1 << 40;
        self.run(Operation::Read, path, |_| Ok(Space { free: PLENTY, total: PLENTY }))
    }
}

fn describe(image: &Image, node: Node) -> Metadata {
    let Node::File(inode) = node else {
        return Metadata { is_directory: true, ..Metadata::default() };
    };
    let bytes = image.cached(inode).len() as u64;
    Metadata { bytes, inode: inode as u64 + 1, ..Metadata::default() }
}

#[derive(Debug)]
struct TestFile {
    disk: TestDisk,
    path: PathBuf,
    inode: usize,
    appends: bool,
    position: Mutex<usize>,
}

impl TestFile {
    fn put(&self, image: &mut Image, bytes: &[u8]) {
        let mut position = self.position.lock();
        if self.appends {
            *position = image.cached(self.inode).len();
        }
        image.content(self.inode).write(*position, bytes);
        *position += bytes.len();
    }
}

impl Handle for TestFile {
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.disk.run(Operation::Read, &self.path, |image| {
            let mut position = self.position.lock();
            let mut rest = image.cached(self.inode).get(*position..).unwrap_or_default();
            let count = io::Read::read(&mut rest, buffer)?;
            *position += count;
            Ok(count)
        })
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let work = |image: &mut Image| {
            self.put(image, bytes);
            Ok(())
        };
        let damage = |image: &mut Image| self.put(image, &bytes[..bytes.len() / 2]);
        self.disk.run_or_damage(Operation::Write, &self.path, work, damage)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let put =
            |image: &mut Image, bytes| image.content(self.inode).write(offset as usize, bytes);
        let work = |image: &mut Image| {
            put(image, bytes);
            Ok(())
        };
        let damage = |image: &mut Image| put(image, &bytes[..bytes.len() / 2]);
        self.disk.run_or_damage(Operation::WriteAt, &self.path, work, damage)
    }

    fn read_many(&self, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>> {
        let read = |(offset, buffer): &mut (u64, &mut [u8])| {
            let verdict = self.disk.run(Operation::ReadAt, &self.path, |_| Ok(()));
            let state = self.disk.0.lock();
            let mut rest =
                state.image.cached(self.inode).get(*offset as usize..).unwrap_or_default();
            io::Read::read_exact(&mut rest, buffer)?;
            if verdict.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
                buffer.iter_mut().step_by(64).for_each(|byte| *byte ^= 1);
                return Ok(());
            }
            verdict
        };
        reads.iter_mut().map(read).collect()
    }

    fn seek(&self, offset: u64) -> io::Result<()> {
        *self.position.lock() = offset as usize;
        Ok(())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.disk.run(Operation::Truncate, &self.path, |image| {
            image.content(self.inode).truncate(bytes as usize);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        let work = |image: &mut Image| {
            image.content(self.inode).store();
            Ok(())
        };
        let damage = |image: &mut Image| image.content(self.inode).drop_dirty_pages();
        self.disk.run_or_damage(Operation::Sync, &self.path, work, damage)
    }

    fn metadata(&self) -> io::Result<Metadata> {
        let node = Node::File(self.inode);
        self.disk.run(Operation::Read, &self.path, |image| Ok(describe(image, node)))
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.disk.run(Operation::Read, &self.path, |_| Ok(true))
    }
}
