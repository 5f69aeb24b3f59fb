//! Incremental capture of a large collection: yields its state at the start while it keeps
//! changing.
//!
//! A small collection is captured whole. Doing that for millions of elements would hold the lock
//! for seconds, and copy on write would copy a page per changed element. [`Value::begin_capture`]
//! therefore records only the counts, in O(1), and [`Value::capture_step`] returns the content in
//! short steps. The collection itself keeps the capture consistent:
//!
//! - A walk goes through the elements in an order in which an element never moves by itself: hashes
//!   and sets by the position of the element's hash, sorted sets from the highest (score, member)
//!   down, lists by pages, streams by ids. Whether an element is before the cursor, and so was
//!   already emitted, follows from the element alone: nothing is marked, splits and merges of
//!   tables do not matter.
//! - A change to an element beyond the cursor first saves its pre-image ([`Kept`]): the old
//!   content, or its absence. The scan skips these elements, and the saved content is emitted at
//!   the end. Each original element is thus emitted once, unchanged.
//! - Lists and streams save whole pages and blocks, and emit them in their original order.
//!
//! Costs: one branch per change when no capture is running. A capture stores each element or page
//! changed ahead of the scan, with about 10 bytes of overhead. A collection that is emptied or
//! replaced is handed to the scan instead of being freed.
//!
//! Invariants: a captured collection is not captured again before its capture has ended; a copy of a
//! collection has no capture. A capture may end at any moment ([`Value::end_capture`]).
//!
//! Limits: a step copies at least one element, page or block, regardless of its size.

use std::sync::Arc;

use ochre_base::hash::hash;
use ochre_base::ledger::{Held, holder};
use smallvec::SmallVec;

use crate::arena::{Arena, Ref};
use crate::hash::Hash;
use crate::hash::table::{read_varint, varint_width, write_varint};
use crate::list::List;
use crate::set::Set;
use crate::stream::{Block, ConsumerId, Idempotence, Pending, StreamId};
use crate::table::Table;
use crate::value::Value;
use crate::zset::Zset;

/// Maximum number of elements that one step copies into a snapshot.
pub(crate) const STEP_ELEMENTS: usize = 64;
/// Copied bytes after which one step of a collection's snapshot ends.
pub(crate) const STEP_BYTES: usize = 16 << 10;

/// A collection's header at the start of a capture. It precedes the elements in the RDB.
#[derive(Debug)]
pub enum Head {
    /// The header of a hash.
    Hash {
        /// Number of fields.
        len: usize,
        /// Lower bound of the field deadlines; `None` if no field has a TTL.
        earliest: Option<u64>,
    },
    /// The header of a set.
    Set {
        /// Number of members.
        len: usize,
        /// Lower bound of the members' deadlines; `None` if no member has a TTL.
        earliest: Option<u64>,
    },
    /// A sorted set, with its member count.
    Zset(usize),
    /// A list, with its page count.
    List(usize),
    /// The header of a stream.
    Stream(StreamHead),
}

/// A stream's metadata at the start of a capture.
#[derive(Debug, Clone)]
pub struct StreamHead {
    /// Number of blocks.
    pub blocks: usize,
    /// Number of consumer groups.
    pub groups: usize,
    /// Number of entries.
    pub len: u64,
    /// The id of the first entry.
    pub first_id: StreamId,
    /// The highest entry ID assigned so far.
    pub last_id: StreamId,
    /// The highest id that was deleted.
    pub max_deleted_id: StreamId,
    /// Number of entries added over the stream's lifetime.
    pub entries_added: u64,
    /// The producers' deduplication state, shared with the stream (copy on write).
    pub idempotence: Option<Arc<Idempotence>>,
    /// The groups, in the order of their names. A file needs some of their facts before the stream.
    pub group_heads: Arc<[GroupHead]>,
}

/// A group of a stream without its pending entries.
#[derive(Debug)]
pub struct GroupHead {
    /// The group's name.
    pub name: Box<[u8]>,
    /// ID of the last entry delivered to the group.
    pub last_id: StreamId,
    /// The group's entries-read counter, if known.
    pub entries_read: Option<i64>,
    /// Number of pending entries.
    pub pending: usize,
    /// Consumers in the order of their names.
    pub consumers: Vec<ConsumerHead>,
}

/// A consumer without its pending entries.
#[derive(Debug)]
pub struct ConsumerHead {
    /// The ID by which pending entries refer to the consumer.
    pub id: ConsumerId,
    /// The consumer's name.
    pub name: Box<[u8]>,
    /// Time of the last read attempt, in Unix milliseconds.
    pub seen_ms: i64,
    /// Time of the last successful read; -1 if none.
    pub active_ms: i64,
}

/// A part of a collection's content.
#[derive(Debug)]
pub enum Part {
    /// Elements of a hash, set or sorted set.
    Elements(Copied),
    /// Pre-images of elements that changed before the scan reached them.
    Kept(Box<Kept>),
    /// The next pages of a list, packed.
    Pages(Vec<Vec<u8>>),
    /// The next blocks of a stream.
    Blocks(Vec<Block>),
    /// The next group of a stream: its pending entries follow.
    Group(Box<GroupHead>),
    /// The next pending entries of the most recently emitted group, in ID order.
    Pending(Vec<(StreamId, Pending)>),
    /// Bookkeeping to free after the lock is released.
    Remains(Remains),
}

/// The result of one capture step.
#[derive(Debug, Default)]
pub struct Step {
    /// The parts captured in this step, in order.
    pub parts: SmallVec<Part, 2>,
    /// Whether this step completed the capture.
    pub is_last: bool,
}

impl Step {
    pub(crate) fn of(part: Part) -> Self {
        Self { parts: SmallVec::from_iter([part]), is_last: false }
    }
}

/// Leftover bookkeeping from copying a collection into a snapshot.
#[derive(Debug)]
pub struct Remains(
    #[expect(dead_code, reason = "it is only held, to be dropped where no lock is")]
    pub(crate)  Box<dyn Erased>,
);

/// A type-erased value that is kept only to be dropped later.
pub(crate) trait Erased: std::fmt::Debug + Send + Sync {}

impl<T: std::fmt::Debug + Send + Sync> Erased for T {}

/// The state of copying a collection into a snapshot, if that is in progress. A clone of the
/// collection has none.
#[derive(Debug)]
pub(crate) struct Capture<T>(pub(crate) Option<Box<T>>);

impl<T> Default for Capture<T> {
    fn default() -> Self {
        Self::NONE
    }
}

impl<T> Clone for Capture<T> {
    fn clone(&self) -> Self {
        Self::NONE
    }
}

impl<T> Capture<T> {
    pub(crate) const NONE: Self = Self(None);

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }
}

impl<T: std::fmt::Debug + Send + Sync + 'static> Capture<T> {
    /// Ends the capture and returns its state, for the caller to drop.
    pub(crate) fn end(&mut self) -> Option<Remains> {
        self.0.take().map(|capture| Remains(capture))
    }
}

/// An element's name and content. For a hash, the content is an 8-byte expiry (0 for none) followed
/// by the value. For a sorted set it is the score, and for a set it is empty. Numbers are
/// little-endian.
pub type Pair<'a> = (&'a [u8], &'a [u8]);

/// Decodes a hash pair's content into expiry (0 for none) and value.
pub fn field_content(content: &[u8]) -> (u64, &[u8]) {
    match content.split_first_chunk::<8>() {
        Some((expiry, value)) => (u64::from_le_bytes(*expiry), value),
        None => (0, &[]),
    }
}

/// Decodes a sorted set pair's content into its score.
pub fn score_content(content: &[u8]) -> f64 {
    content.first_chunk::<8>().map_or(0.0, |score| f64::from_le_bytes(*score))
}

/// Elements copied out of a collection, one after another:
/// `[name length:varint][content length:varint][name][content]`.
#[derive(Debug)]
pub struct Copied {
    bytes: Vec<u8>,
    pairs: usize,
}

impl Copied {
    /// Creates a buffer sized for about one step.
    pub(crate) fn new() -> Self {
        Self { bytes: Vec::with_capacity(STEP_BYTES / 4), pairs: 0 }
    }

    /// Appends an element whose content is the concatenation of two slices.
    pub(crate) fn push(&mut self, name: &[u8], content: [&[u8]; 2]) {
        let content_len = content[0].len() + content[1].len();
        self.push_len(name.len());
        self.push_len(content_len);
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(content[0]);
        self.bytes.extend_from_slice(content[1]);
        self.pairs += 1;
    }

    fn push_len(&mut self, mut len: usize) {
        while len >= 0x80 {
            self.bytes.push(len as u8 | 0x80);
            len >>= 7;
        }
        self.bytes.push(len as u8);
    }

    /// Whether the buffer has reached the element or byte limit of one step.
    pub(crate) fn is_full(&self) -> bool {
        self.pairs >= STEP_ELEMENTS || self.bytes.len() >= STEP_BYTES
    }

    /// Iterates over the copied elements as (name, content) pairs.
    pub fn pairs(&self) -> impl Iterator<Item = Pair<'_>> {
        let mut at = 0;
        std::iter::from_fn(move || {
            let (pair, next) = pair_at(&self.bytes, at)?;
            at = next;
            Some(pair)
        })
    }
}

/// Decodes the pair at offset `at`. Also returns the offset after it.
fn pair_at(bytes: &[u8], at: usize) -> Option<(Pair<'_>, usize)> {
    let (name_len, at) = read_varint(bytes, at)?;
    let (content_len, at) = read_varint(bytes, at)?;
    let name = bytes.get(at..at + name_len)?;
    let content = bytes.get(at + name_len..at + name_len + content_len)?;
    Some(((name, content), at + name_len + content_len))
}

const ABSENT: u8 = 0;
const PRESENT: u8 = 1;

/// Pre-images of elements that changed ahead of the scan, by name. Each is an arena block that
/// holds `[present:1]`, followed by the layout of [`Copied`].
#[derive(Debug, Default)]
pub struct Kept {
    table: Table,
    arena: Arena,
    size: Held<holder::Snapshot>,
}

impl Kept {
    fn name_of(arena: &Arena, value: u32) -> &[u8] {
        let bytes = arena.bytes(Ref::from_raw(value));
        pair_at(bytes, 1).map_or(&[], |((name, _), _)| name)
    }

    /// Whether an element's pre-image is saved.
    #[inline]
    pub(crate) fn contains(&self, hash: u64, name: &[u8]) -> bool {
        self.table.find(hash, |value| Self::name_of(&self.arena, value) == name).is_some()
    }

    /// Whether no pre-image is saved.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Saves an element's first pre-image: its content in two pieces, or `None` if it was absent.
    pub(crate) fn keep(&mut self, hash: u64, name: &[u8], content: Option<[&[u8]; 2]>) {
        let head = if content.is_some() { PRESENT } else { ABSENT };
        let pieces = content.unwrap_or_default();
        let content_len = pieces[0].len() + pieces[1].len();
        let lens = varint_width(name.len()) + varint_width(content_len);
        let at = self.arena.alloc(1 + lens + name.len() + content_len);
        let block = self.arena.bytes_mut(at);
        block[0] = head;
        let mut end = write_varint(block, 1, name.len());
        end = write_varint(block, end, content_len);
        for piece in [name, pieces[0], pieces[1]] {
            block[end..end + piece.len()].copy_from_slice(piece);
            end += piece.len();
        }
        let arena = &self.arena;
        self.table.insert(hash, at.raw(), |value| self::hash(Self::name_of(arena, value)));
        self.size.set(self.table.heap_bytes() + self.arena.live_bytes());
    }

    /// The saved elements that existed at the start of the capture.
    pub fn pairs(&self) -> impl Iterator<Item = Pair<'_>> {
        let blocks = self.table.iter().map(|value| self.arena.bytes(Ref::from_raw(value)));
        blocks
            .filter(|block| block.first() == Some(&PRESENT))
            .filter_map(|block| pair_at(block, 1).map(|(pair, _)| pair))
    }
}

/// The elements that one step of a table's scan has found, and that are still to be emitted.
pub(crate) struct Scanned<T>(SmallVec<(u64, usize, T), 16>);

impl<T> Scanned<T> {
    pub(crate) fn new() -> Self {
        Self(SmallVec::new())
    }

    /// Adds an element of `size` bytes.
    #[inline]
    pub(crate) fn push(&mut self, position: u64, size: usize, element: T) {
        self.0.push((position, size, element));
    }

    /// Emits the elements, and returns the next cursor. That is the scan's own, `next`, unless they are too
    /// large for one step. Then only the first are emitted, because the copy of ten could exhaust the memory.
    pub(crate) fn emit(mut self, next: u64, mut emit: impl FnMut(T)) -> u64 {
        if self.0.iter().map(|(_, size, _)| size).sum::<usize>() >= STEP_BYTES {
            self.0.sort_unstable_by_key(|(position, ..)| *position);
        }

        let (mut bytes, mut last) = (0, 0);
        for (position, size, element) in self.0 {
            // A cursor cannot part elements with the same position.
            if bytes >= STEP_BYTES && position > last {
                return position;
            }
            emit(element);
            (bytes, last) = (bytes + size, position);
        }
        next
    }
}

/// Capture state of a collection that is scanned in hash order.
#[derive(Debug, Default)]
pub(crate) struct ByHash {
    /// Scan position; elements below it were emitted.
    pub(crate) cursor: u64,
    pub(crate) kept: Kept,
}

impl ByHash {
    /// Whether an element's pre-image must be saved before it changes.
    #[inline]
    pub(crate) fn is_to_keep(&self, position: u64, hash: u64, name: &[u8]) -> bool {
        position >= self.cursor && !self.kept.contains(hash, name)
    }

    /// Whether the step starting at `self.cursor` must emit this element.
    #[inline]
    pub(crate) fn must_emit(&self, position: u64, hash: u64, name: &[u8]) -> bool {
        position >= self.cursor && (self.kept.is_empty() || !self.kept.contains(hash, name))
    }

    /// A step's result; `next` is the next cursor, 0 after the last one.
    pub(crate) fn step(capture: &mut Capture<Self>, copied: Copied, next: u64) -> Step {
        let mut step = Step::of(Part::Elements(copied));
        match capture.0.as_mut() {
            Some(state) if next != 0 => state.cursor = next,
            _ => {
                step.parts.extend(capture.0.take().map(|state| Part::Kept(Box::new(state.kept))));
                step.is_last = true;
            }
        }
        step
    }
}

impl Value {
    /// Starts an incremental capture. Returns `None` if the value should be captured whole, which
    /// is cheap for a small collection. O(1); for a stream O(consumers).
    pub fn begin_capture(&mut self) -> Option<Head> {
        match self {
            Self::Hash(Hash::Table(table)) => Some(table.begin_capture()),
            Self::Set(Set::Table(table)) => Some(table.begin_capture()),
            Self::Set(Set::Expiring(set)) => set.begin_capture(),
            Self::Zset(Zset::Tree(tree)) => Some(tree.begin_capture()),
            Self::List(list) if list.as_packed().is_none() => Some(list.begin_capture()),
            Self::Stream(stream) => Some(stream.begin_capture()),
            Self::Hash(_) | Self::Set(_) | Self::Zset(_) | Self::List(_) => None,
            Self::Str(_) | Self::Module(_) => None,
        }
    }

    /// Returns the next part of a running capture. Each step is short.
    pub fn capture_step(&mut self) -> Step {
        match self {
            Self::Hash(Hash::Table(table)) => table.capture_step(),
            Self::Set(Set::Table(table)) => table.capture_step(),
            Self::Set(Set::Expiring(set)) => set.capture_step(),
            Self::Zset(Zset::Tree(tree)) => tree.capture_step(),
            Self::List(list) => list.capture_step(),
            Self::Stream(stream) => stream.capture_step(),
            // Large forms stay large while they are captured.
            _ => Step { is_last: true, ..Step::default() },
        }
    }

    /// Aborts a capture. O(1), or O(groups) for a stream. Drop the result after releasing the lock.
    pub fn end_capture(&mut self) -> Vec<Remains> {
        match self {
            Self::Hash(Hash::Table(table)) => table.end_capture().into_iter().collect(),
            Self::Set(Set::Table(table)) => table.end_capture().into_iter().collect(),
            Self::Set(Set::Expiring(set)) => set.end_capture().into_iter().collect(),
            Self::Zset(Zset::Tree(tree)) => tree.end_capture().into_iter().collect(),
            Self::List(list) => List::end_capture(list).into_iter().collect(),
            Self::Stream(stream) => stream.end_capture(),
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;
