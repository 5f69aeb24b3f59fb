//! A stored document, and changes to it.
//!
//! A command collects [`Edits`] while it reads the document, and applies them at once. They are
//! checked first, so a refused command has changed nothing. A few edits to a large document
//! cost their own size. Others cost the document's size once, however many they are. An edit inside a
//! range that another replaces is dropped.
//!
//! A document is saved as its text, as RedisJSON and valkey-json save it.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use ochre_base::memory::occupied;
use ochre_base::token;
use ochre_command::outcome::{ReplyError, Result};
use ochre_types::defrag::{self, Cursor, Defrag, Progress};
use ochre_types::module::{Corrupt, ModuleType, ModuleValue, NextPart, Part, RdbName};

use crate::directory::Directory;
use crate::node::{self, DEPTH_MAX, HEADER, Kind, Node};
use crate::precision::Precision;
use crate::{parse, print};

/// The type of documents.
pub static TYPE: ModuleType = ModuleType {
    name: "ReJSON-RL",
    encoding: "raw",
    rdb: RdbName { name: "ReJSON-RL", version: 3 },
    is_portable: true,
    load,
    from_flat: Some(|bytes| Box::new(Json::new(bytes.to_vec()).expect("it was a document"))),
};

/// Largest document in bytes, whatever the configuration. Offsets have 32 bits.
pub(crate) const BYTES_MAX: usize = 512 << 20;

pub(crate) const TOO_LARGE: ReplyError =
    ReplyError::fixed("ERR document exceeds maximum allowed size (proto-max-bulk-len)");
const TOO_DEEP: ReplyError = ReplyError::fixed("ERR recursion limit exceeded");

/// Maximum number of edits that are applied one by one. Each may have to move the document.
const FEW_EDITS: usize = 16;

/// A JSON document. A clone shares its bytes.
#[derive(Debug, Clone)]
pub struct Json {
    bytes: Arc<Vec<u8>>,
    /// `None` if the document is small.
    directory: Option<Arc<Directory>>,
}

impl Json {
    /// Parses a document. The error is the parser's text, without an error code.
    pub fn parse(text: &[u8]) -> std::result::Result<Self, String> {
        Self::parse_with(text, parse::Trailing::Refuse)
    }

    /// Like [`Json::parse`], with a choice for text behind the value.
    pub(crate) fn parse_with(
        text: &[u8],
        trailing: parse::Trailing,
    ) -> std::result::Result<Self, String> {
        Self::new(parse::parse(text, trailing)?).map_err(|error| error.to_string())
    }

    fn new(mut bytes: Vec<u8>) -> Result<Self> {
        if bytes.len() > BYTES_MAX {
            return Err(TOO_LARGE);
        }
        bytes.shrink_to_fit();
        Ok(Self { directory: Directory::of(&bytes).map(Arc::new), bytes: Arc::new(bytes) })
    }

    /// The document with its arrays of floats rounded.
    pub(crate) fn rounded(&self, precision: Precision) -> Result<Self> {
        let mut bytes = Vec::with_capacity(self.bytes.len());
        precision.copy(self.root(), &mut bytes)?;
        Self::new(bytes)
    }

    /// The top-level value.
    pub fn root(&self) -> Node<'_> {
        Node::root(&self.bytes).with(self.directory.as_deref())
    }

    /// Applies edits that were made for this document.
    pub(crate) fn apply(&mut self, edits: Edits<'_>) {
        let mut edits = edits.outermost();
        let bytes = Arc::make_mut(&mut self.bytes);
        if let Some(directory) = self.directory.as_mut()
            && edits.len() <= FEW_EDITS
        {
            let directory = Arc::make_mut(directory);
            while edits.pop_if(|last| directory.edit(bytes, last)).is_some() {}
            if edits.is_empty() && directory.padding() < bytes.len() / 3 {
                return;
            }
        }
        rewrite(bytes, edits);
        if self.directory.take().is_some_and(|directory| directory.padding() > 0) {
            let mut unpadded = Vec::with_capacity(bytes.len());
            Node::root(bytes).copy_unpadded(&mut unpadded);
            unpadded.shrink_to_fit();
            *bytes = unpadded;
        }
        self.directory = Directory::of(bytes).map(Arc::new);
    }
}

/// Applies edits by writing all bytes behind the first one anew.
fn rewrite(bytes: &mut Vec<u8>, mut edits: Vec<Edit<'_>>) {
    // The headers change first, while the offsets in the edits are still valid.
    edits.sort_by_key(|edit| edit.parent);
    let inner = edits.partition_point(|edit| edit.parent.is_none());
    if inner < edits.len() {
        update_headers(bytes, 0, &edits[inner..]);
    }

    edits.sort_by_key(Edit::order);
    let growth: isize = edits.iter().map(Edit::growth).sum();
    let len = bytes.len().saturating_add_signed(growth);
    if len > bytes.capacity() {
        // An eighth of room makes a run of appends cost O(1) each.
        bytes.reserve_exact(len - bytes.len() + len / 8);
    }

    if growth == 0 && edits.iter().all(|edit| edit.growth() == 0) {
        for edit in &edits {
            bytes[edit.range.clone()].copy_from_slice(&edit.bytes);
        }
    } else if let Some(from) = edits.first().map(|edit| edit.range.start) {
        let old = bytes[from..].to_vec();
        let mut done = 0;
        bytes.truncate(from);
        for edit in &edits {
            bytes.extend_from_slice(&old[done..edit.range.start - from]);
            bytes.extend_from_slice(&edit.bytes);
            done = edit.range.end - from;
        }
        bytes.extend_from_slice(&old[done..]);
    }

    if bytes.capacity() / 2 > len {
        bytes.shrink_to_fit();
    }
}

/// Updates the headers of the container at `at` and of its nested containers for `edits`. The edits
/// must lie within that container, sorted by their parent.
fn update_headers(bytes: &mut [u8], at: usize, edits: &[Edit<'_>]) {
    let container = Node::at_offset(bytes, at);
    let (Kind::Array(count) | Kind::Object(count)) = container.kind() else { return };
    let size = container.bytes().len() - HEADER;
    let (own, mut deeper) = edits.split_at(edits.partition_point(|edit| edit.parent == Some(at)));
    let mut inner = Vec::new();
    for child in container.children() {
        if deeper.is_empty() {
            break;
        }
        let count = deeper.partition_point(|edit| edit.parent < Some(child.end()));
        if count > 0 {
            inner.push((child.at(), &deeper[..count]));
            deeper = &deeper[count..];
        }
    }
    let size = size.saturating_add_signed(edits.iter().map(Edit::growth).sum());
    let count = count.saturating_add_signed(own.iter().map(|edit| edit.children).sum());
    node::set_header(bytes, at, size, count);
    for (at, within) in inner {
        update_headers(bytes, at, within);
    }
}

/// The replacement of a range of bytes.
#[derive(Debug)]
pub(crate) struct Edit<'a> {
    /// Offset of the container whose children change; `None` for the root itself.
    pub(crate) parent: Option<usize>,
    pub(crate) range: Range<usize>,
    pub(crate) bytes: Cow<'a, [u8]>,
    /// The change in the container's number of children.
    pub(crate) children: isize,
}

/// The sort key that puts edits in the order of the new document.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EditOrder {
    start: usize,
    /// The edit's container, in reverse order: at equal offsets, an inner container ends before the
    /// outer one.
    parent: Reverse<Option<usize>>,
    end: usize,
}

impl Edit<'_> {
    /// The bytes that the edit adds to the document.
    pub(crate) fn growth(&self) -> isize {
        self.bytes.len() as isize - self.range.len() as isize
    }

    fn order(&self) -> EditOrder {
        EditOrder { start: self.range.start, parent: Reverse(self.parent), end: self.range.end }
    }
}

/// The changes of one command to one document. Each method fails if a limit would be exceeded.
#[derive(Debug)]
pub(crate) struct Edits<'a> {
    edits: Vec<Edit<'a>>,
    /// Bytes by which the document may still grow.
    room: usize,
    /// The bytes that applying the edits allocates.
    growth: usize,
}

impl<'a> Edits<'a> {
    /// Begins edits that keep the document within `max` bytes.
    pub(crate) fn new(document: &Json, max: usize) -> Self {
        Self {
            edits: Vec::new(),
            // A document that a snapshot shares is copied first.
            growth: if Arc::strong_count(&document.bytes) > 1 { document.bytes.len() } else { 0 },
            room: max.min(BYTES_MAX).saturating_sub(document.root().document_len()),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    /// Fails if a value with `height` levels of nesting, placed at `depth`, would exceed the
    /// nesting limit.
    pub(crate) fn check_depth(depth: usize, height: usize) -> Result {
        if depth + height > DEPTH_MAX { Err(TOO_DEEP) } else { Ok(()) }
    }

    fn push(&mut self, edit: Edit<'a>) -> Result {
        // A range may be named twice, so what an edit frees does not count for the others.
        let growth = edit.growth().max(0) as usize;
        self.room = self.room.checked_sub(growth).ok_or(TOO_LARGE)?;
        // The edits are sorted in a buffer of their size.
        self.growth += growth + size_of::<Edit<'_>>();
        token::reserve(self.growth)?;
        self.edits.push(edit);
        Ok(())
    }

    /// Replaces a value by a packed one.
    pub(crate) fn replace(&mut self, old: Node<'_>, new: impl Into<Cow<'a, [u8]>>) -> Result {
        let range = old.at()..old.end();
        self.push(Edit { parent: old.parent(), range, bytes: new.into(), children: 0 })
    }

    /// Replaces the bytes of some children of a container. `children` is the change in their
    /// number.
    pub(crate) fn splice(
        &mut self,
        container: usize,
        range: Range<usize>,
        bytes: impl Into<Cow<'a, [u8]>>,
        children: isize,
    ) -> Result {
        self.push(Edit { parent: Some(container), range, bytes: bytes.into(), children })
    }

    /// Removes a value from its container. The root stays.
    pub(crate) fn remove(&mut self, old: Node<'_>) -> Result {
        let Some(container) = old.parent() else { return Ok(()) };
        self.splice(container, old.start()..old.end(), &[][..], -1)
    }

    /// The number of edits that will have an effect.
    pub(crate) fn count(&mut self) -> usize {
        self.edits =
            Self { edits: std::mem::take(&mut self.edits), room: 0, growth: 0 }.outermost();
        self.edits.len()
    }

    /// The edits, without repetitions and without those inside a range that another replaces.
    fn outermost(mut self) -> Vec<Edit<'a>> {
        self.edits.sort_by_key(Edit::order);
        self.edits.dedup_by_key(|edit| edit.order());
        let mut replaced = 0..0;
        self.edits.retain(|edit| {
            let is_kept = !edit.parent.is_some_and(|parent| replaced.contains(&parent));
            if is_kept && !edit.range.is_empty() {
                replaced = edit.range.clone();
            }
            is_kept
        });
        self.edits
    }
}

fn load(next: NextPart<'_>) -> std::result::Result<Box<dyn ModuleValue>, Corrupt> {
    Ok(Box::new(Json::parse(&next()?.string()?).map_err(|_| Corrupt)?))
}

impl ModuleValue for Json {
    fn module_type(&self) -> &'static ModuleType {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        let shared = |bytes| occupied(2 * size_of::<usize>() + bytes);
        let bytes = shared(size_of::<Vec<u8>>()) + occupied(self.bytes.capacity());
        let directory =
            self.directory.as_ref().map(|it| shared(size_of::<Directory>()) + it.heap_bytes());
        occupied(size_of::<Self>()) + bytes + directory.unwrap_or(0)
    }

    fn free_effort(&self) -> usize {
        1
    }

    fn share(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }

    fn save(&self, put: &mut dyn FnMut(Part<'_>)) {
        put(Part::String(print::text(self.root()).into()));
    }

    fn save_in_pieces(&self, put: &mut dyn FnMut(&[u8])) -> bool {
        print::in_pieces(self.root(), put);
        true
    }

    fn flat(&self) -> Cow<'_, [u8]> {
        if self.directory.as_ref().is_none_or(|it| it.padding() == 0) {
            return Cow::Borrowed(&self.bytes);
        }
        let mut unpadded = Vec::with_capacity(self.bytes.len());
        Node::root(&self.bytes).copy_unpadded(&mut unpadded);
        unpadded.into()
    }

    fn defrag(&mut self, _: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        step.string(&mut self.bytes);
        Ok(())
    }

    fn spare_bytes(&self) -> usize {
        defrag::spare(self.bytes.len(), self.bytes.capacity())
    }
}
