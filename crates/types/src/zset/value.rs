//! The sorted set value: a common interface to both forms, and conversions between them.
//!
//! [`ZsetRef`] provides all reads, including reads of packed bytes inside a keyspace entry.
//! [`Zset`] owns its data and provides all writes. To modify borrowed packed bytes, wrap a copy in
//! [`Zset::Packed`] and store the result.
//!
//! Conversions: an addition beyond the thresholds changes the reported encoding, and the form from
//! packed to tree if the set is large (see [`crate::form`]); a change of score never does. The way
//! back is [`Zset::fit`], for stored results. An emptied set has no entries or is an empty tree: its
//! owner drops it.

use super::entry::{self, Entry};
use super::iter::Iter;
use super::packed::{self, Walk};
use super::range::{LexRange, Order, ScoreRange};
use super::tree::{ZsetTree, cut};
use crate::defrag::{Cursor, Defrag, Progress, spare};
use crate::form::{LONG_ELEMENTS_MAX, Named, stays_packed};
use crate::limits::Limits;
use ochre_base::rng::Rng;
use std::ops::Range;

/// The effect of a write on one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The member was newly inserted.
    Added,
    /// The member's score changed.
    Updated,
    /// Nothing changed.
    Unchanged,
}

/// The logical encoding, as OBJECT ENCODING names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZsetEncoding {
    /// The set has never exceeded the thresholds.
    Listpack,
    /// The set has exceeded the thresholds. This is only a name: no skip list is used.
    Skiplist,
}

impl ZsetEncoding {
    /// Redis' name of the encoding.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Listpack => "listpack",
            Self::Skiplist => "skiplist",
        }
    }
}

/// A read-only view of a sorted set in either form. Ranks count from 0 at the lowest unless an
/// [`Order`] says otherwise.
#[derive(Clone, Copy, Debug)]
pub enum ZsetRef<'a> {
    /// The bytes of a packed set and its reported encoding, as [`Zset::Packed`] holds them.
    Packed(&'a [u8], Named),
    /// A large set, stored as a B+tree and a hash table.
    Tree(&'a ZsetTree),
}

impl<'a> ZsetRef<'a> {
    /// The number of members. O(1).
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Packed(bytes, _) => packed::len(bytes),
            Self::Tree(tree) => tree.len(),
        }
    }

    /// Whether the set is empty.
    #[inline]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Packed(bytes, _) => bytes.is_empty(),
            Self::Tree(tree) => tree.is_empty(),
        }
    }

    /// The logical encoding.
    pub const fn encoding(self) -> ZsetEncoding {
        match self {
            Self::Packed(_, Named::Small) => ZsetEncoding::Listpack,
            Self::Packed(_, Named::Large) | Self::Tree(_) => ZsetEncoding::Skiplist,
        }
    }

    /// The member's score. O(1); a packed set is searched.
    #[inline]
    pub fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Packed(bytes, _) => packed::find(bytes, member).map(|found| found.score),
            Self::Tree(tree) => tree.score(member),
        }
    }

    /// The member's rank, counted in `order`, and its score. O(log n).
    pub fn rank(self, member: &[u8], order: Order) -> Option<(usize, f64)> {
        match self {
            Self::Packed(bytes, _) => {
                let found = packed::find(bytes, member)?;
                match order {
                    Order::Ascending => Some((found.rank, found.score)),
                    Order::Descending => Some((packed::len(bytes) - 1 - found.rank, found.score)),
                }
            }
            Self::Tree(tree) => tree.rank(member, order),
        }
    }

    /// The entry at `rank`. O(log n).
    pub fn at_rank(self, rank: usize) -> Option<Entry<'a>> {
        match self {
            Self::Packed(bytes, _) => packed::entry_at(bytes, rank),
            Self::Tree(tree) => tree.at_rank(rank),
        }
    }

    /// The lowest entry.
    pub fn first(self) -> Option<Entry<'a>> {
        self.at_rank(0)
    }

    /// The highest entry.
    pub fn last(self) -> Option<Entry<'a>> {
        self.at_rank(self.len().checked_sub(1)?)
    }

    /// The ranks whose scores are in `range`; its length is the count. O(log n).
    pub fn score_span(self, range: &ScoreRange) -> Range<usize> {
        match self {
            _ if range.is_empty() => 0..0,
            Self::Packed(bytes, _) => packed::score_span(bytes, range),
            Self::Tree(tree) => tree.score_span(range),
        }
    }

    /// The ranks whose members are in `range`. Unspecified unless all scores are equal. O(log n).
    pub fn lex_span(self, range: &LexRange<'_>) -> Range<usize> {
        match self {
            Self::Packed(bytes, _) => packed::lex_span(bytes, range),
            Self::Tree(tree) => tree.lex_span(range),
        }
    }

    /// Iterates over the ranks in `span`, clamped to the set, in `order`. O(log n + m).
    pub fn iter_span(self, span: Range<usize>, order: Order) -> Iter<'a> {
        match self {
            Self::Packed(bytes, _) => Iter::packed(bytes, cut(span, packed::len(bytes)), order),
            Self::Tree(tree) => Iter::tree(tree.iter_span(span, order)),
        }
    }

    /// Iterates over up to `count` entries from rank `start`, counted in `order`: with
    /// [`Order::Descending`], 0 is the highest. O(log n + m).
    pub fn iter_from(self, start: usize, count: usize, order: Order) -> Iter<'a> {
        let len = self.len();
        let counted = cut(start..start.saturating_add(count), len);
        match order {
            Order::Ascending => self.iter_span(counted, order),
            Order::Descending => self.iter_span(len - counted.end..len - counted.start, order),
        }
    }

    /// All entries, from the lowest up.
    pub fn iter(self) -> Iter<'a> {
        self.iter_span(0..usize::MAX, Order::Ascending)
    }

    /// Returns a uniformly random entry. O(log n).
    pub fn random(self, rng: &mut Rng) -> Option<Entry<'a>> {
        self.at_rank(rng.below(self.len() as u64) as usize)
    }

    /// Emits `count` uniformly random entries, with repeats allowed. Emits nothing if the set is
    /// empty. O(count log n); a packed set is first indexed in O(n).
    pub fn sample_repeating(self, count: usize, rng: &mut Rng, mut emit: impl FnMut(Entry<'a>)) {
        let len = self.len() as u64;
        match self {
            Self::Packed(..) if len > 0 => {
                let entries: Vec<Entry<'a>> = self.iter().collect();
                for _ in 0..count {
                    emit(entries[rng.below(len) as usize]);
                }
            }
            Self::Packed(..) => {}
            Self::Tree(tree) => {
                let draws = (0..count).map_while(|_| tree.random(rng));
                draws.for_each(emit);
            }
        }
    }

    /// Emits `count` distinct entries, or all when there are fewer, from the lowest up; every
    /// choice is equally likely. O(count log n), or O(n) when that is less.
    pub fn sample_distinct(self, count: usize, rng: &mut Rng, mut emit: impl FnMut(Entry<'a>)) {
        let len = self.len();
        if count >= len {
            return self.iter().for_each(emit);
        }

        if count > len / 2 {
            // Most entries are selected, so draw the ranks to omit instead.
            let mut left_out = distinct_ranks(len - count, len, rng).into_iter().peekable();
            for (rank, entry) in self.iter().enumerate() {
                if left_out.next_if_eq(&rank).is_none() {
                    emit(entry);
                }
            }
            return;
        }

        let mut ranks = distinct_ranks(count, len, rng).into_iter().peekable();
        match self {
            Self::Packed(..) => {
                for (rank, entry) in self.iter().enumerate() {
                    if ranks.next_if_eq(&rank).is_some() {
                        emit(entry);
                    }
                }
            }
            Self::Tree(tree) => ranks.filter_map(|rank| tree.at_rank(rank)).for_each(emit),
        }
    }

    /// An owned copy in the same form. O(n).
    pub fn duplicate(self) -> Zset {
        match self {
            Self::Packed(bytes, named) => Zset::Packed(bytes.to_vec(), named),
            Self::Tree(_) => {
                let mut tree = Box::<ZsetTree>::default();
                for entry in self.iter() {
                    tree.push(entry.score, entry.member);
                }
                Zset::Tree(tree)
            }
        }
    }

    /// One step of a scan: a packed set emits all at once; a tree about ten entries. A scan starts
    /// and ends with cursor 0. A member present throughout is emitted at least once.
    pub fn scan(self, cursor: u64, emit: impl FnMut(Entry<'_>)) -> u64 {
        match self {
            Self::Packed(..) => {
                self.iter().for_each(emit);
                0
            }
            Self::Tree(tree) => tree.scan(cursor, emit),
        }
    }
}

/// Draws `count` distinct ranks below `len`, sorted ascending. `count` must be at most `len / 2`,
/// which keeps the expected number of rounds logarithmic.
fn distinct_ranks(count: usize, len: usize, rng: &mut Rng) -> Vec<usize> {
    let mut ranks = Vec::with_capacity(count);
    while ranks.len() < count {
        // Redraw only as many ranks as are missing. No surplus is discarded, so the result stays
        // uniform.
        ranks.extend((ranks.len()..count).map(|_| rng.below(len as u64) as usize));
        ranks.sort_unstable();
        ranks.dedup();
    }
    ranks
}

/// An owned sorted set in either form. Read it through [`Zset::view`].
#[derive(Debug)]
pub enum Zset {
    /// A small set: its packed bytes (empty for an empty set) and the reported encoding.
    Packed(Vec<u8>, Named),
    /// A large set, stored as a B+tree and a hash table.
    Tree(Box<ZsetTree>),
}

impl Default for Zset {
    fn default() -> Self {
        Self::new()
    }
}

impl Zset {
    /// An empty set, packed; allocates nothing.
    pub const fn new() -> Self {
        Self::Packed(Vec::new(), Named::Small)
    }

    /// Creates an empty set for about `entries` members of up to `member_len` bytes. It starts as a
    /// skiplist if these exceed the thresholds, as with ZADD since Redis 7.2.
    pub fn with_hint(entries: usize, member_len: usize, limits: &Limits) -> Self {
        if entries <= limits.zset_max_listpack_entries
            && member_len <= limits.zset_max_listpack_value
        {
            Self::new()
        } else if stays_packed(entries, member_len) {
            Self::Packed(Vec::new(), Named::Large)
        } else {
            Self::Tree(Box::default())
        }
    }

    /// Prepares for a command that names `members` members. Since Redis 7.2, too many of them make
    /// the set a skiplist, even if none is new.
    pub fn expect(&mut self, limits: &Limits, members: usize) {
        if let Self::Packed(_, named) = self
            && members > limits.zset_max_listpack_entries
        {
            *named = Named::Large;
        }
    }

    /// Creates an empty set for about `entries` members. It reports "skiplist" until [`Zset::fit`]
    /// chooses the encoding, and so keeps the sign of a score of -0.
    pub fn of_large_name(entries: usize) -> Self {
        if stays_packed(entries, 0) {
            Self::Packed(Vec::new(), Named::Large)
        } else {
            Self::Tree(Box::default())
        }
    }

    /// Builds a set from sorted entries with distinct members, in O(n). Out-of-order entries are
    /// still inserted correctly. The thresholds determine the encoding. `longest` is the longest
    /// member's length, or 0 if unknown.
    pub fn from_sorted<'a>(
        entries: impl IntoIterator<Item = Entry<'a>>,
        longest: usize,
        limits: &Limits,
    ) -> Self {
        let entries = entries.into_iter();
        let mut set = Self::with_hint(entries.size_hint().0, longest, limits);
        for entry in entries.filter(|entry| !entry.score.is_nan()) {
            set.append(entry, limits);
        }
        set.fit(limits);
        set
    }

    /// Builds a set from unordered entries. The last score of a repeated member wins. Its encoding
    /// follows the thresholds. O(n log n).
    pub fn from_unsorted<'a>(
        entries: impl IntoIterator<Item = Entry<'a>>,
        limits: &Limits,
    ) -> Self {
        let entries = entries.into_iter();
        let mut set = Self::with_hint(entries.size_hint().0, 0, limits);
        for entry in entries {
            set.put_with(entry.member, |_| Some(entry.score), limits);
        }
        set.fit(limits);
        set
    }

    /// Adds an entry that usually follows all others.
    fn append(&mut self, entry: Entry<'_>, limits: &Limits) {
        if let Self::Tree(tree) = self
            && tree.is_beyond_last(entry)
            && tree.score(entry.member).is_none()
        {
            tree.push(entry.score, entry.member);
        } else {
            self.put_with(entry.member, |_| Some(entry.score), limits);
        }
    }

    /// Borrows the sorted set as a read-only view.
    #[inline]
    pub fn view(&self) -> ZsetRef<'_> {
        match self {
            Self::Packed(bytes, named) => ZsetRef::Packed(bytes, *named),
            Self::Tree(tree) => ZsetRef::Tree(tree),
        }
    }

    /// The number of members.
    #[inline]
    pub fn len(&self) -> usize {
        self.view().len()
    }

    /// Whether the set is empty. The owner must then delete it.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.view().is_empty()
    }

    /// Sets the score of `member` to what `decide` returns for its current score, with a single
    /// lookup. `None`, NaN or an equal score changes nothing. O(log n); O(n) while packed.
    pub fn put_with(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
        limits: &Limits,
    ) -> Change {
        let (bytes, named) = match self {
            Self::Tree(tree) => return tree.put_with(member, decide),
            Self::Packed(bytes, named) => (bytes, named),
        };

        if let Some(found) = packed::find(bytes, member) {
            return match decide(Some(found.score)) {
                Some(score) if score != found.score && !score.is_nan() => {
                    packed::rescore(bytes, &found, signed(score, *named), member);
                    Change::Updated
                }
                _ => Change::Unchanged,
            };
        }

        let Some(score) = decide(None).filter(|score| !score.is_nan()) else {
            return Change::Unchanged;
        };
        let entries = packed::len(bytes);
        let size = packed::size_with(bytes, score, member.len());
        if entries >= limits.zset_max_listpack_entries
            || member.len() > limits.zset_max_listpack_value
            || size > packed::BYTES_MAX
        {
            *named = Named::Large;
        }

        if *named == Named::Small || stays_packed(entries + 1, size) {
            packed::insert(bytes, signed(score, *named), member);
        } else {
            self.make_tree().insert_or_update(score, member);
        }
        Change::Added
    }

    /// Sets the score of `member`, inserting it if absent. NaN changes nothing.
    pub fn insert_or_update(&mut self, score: f64, member: &[u8], limits: &Limits) -> Change {
        debug_assert!(!score.is_nan(), "NaN is refused before it gets here");
        self.put_with(member, |_| Some(score), limits)
    }

    /// Removes the member, and returns the score that it had. O(log n).
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Packed(bytes, _) => {
                let found = packed::find(bytes, member)?;
                packed::remove(bytes, found.at);
                Some(found.score)
            }
            Self::Tree(tree) => tree.remove(member),
        }
    }

    /// Removes the entries of the ranks in `span`, and returns the count. Ranks past the end are
    /// ignored. O(log n + m).
    pub fn remove_span(&mut self, span: Range<usize>) -> usize {
        match self {
            Self::Packed(bytes, _) => {
                let span = cut(span, packed::len(bytes));
                packed::remove_span(bytes, span.clone());
                span.len()
            }
            Self::Tree(tree) => tree.remove_span(span),
        }
    }

    /// Removes the entries whose members are in `range`, and returns the count.
    pub fn remove_by_lex(&mut self, range: &LexRange<'_>) -> usize {
        let span = self.view().lex_span(range);
        self.remove_span(span)
    }

    /// Removes up to `count` entries from the low end ([`Order::Ascending`]) or the high end,
    /// passing each to `emit` in that order before its removal, and returns the count.
    pub fn pop(&mut self, count: usize, order: Order, emit: impl FnMut(Entry<'_>)) -> usize {
        self.view().iter_from(0, count, order).for_each(emit);
        let len = self.len();
        let kept = len.saturating_sub(count);
        match order {
            Order::Ascending => self.remove_span(0..len - kept),
            Order::Descending => self.remove_span(kept..len),
        }
    }

    /// Chooses the encoding and form from the current content. Use it for results about to be
    /// stored, never after removals. O(n) for a small set.
    pub fn fit(&mut self, limits: &Limits) {
        let view = self.view();
        let len = self.len();
        if len > limits.zset_max_listpack_entries.max(LONG_ELEMENTS_MAX) {
            return;
        }

        let mut longest = 0;
        let mut size = 0;
        for entry in view.iter() {
            longest = longest.max(entry.member.len());
            size += entry::size(entry.score, entry.member.len());
        }

        let is_small = len <= limits.zset_max_listpack_entries
            && longest <= limits.zset_max_listpack_value
            && size <= packed::BYTES_MAX;
        let named = if is_small { Named::Small } else { Named::Large };
        if matches!(view, ZsetRef::Packed(_, now) if now == named)
            || (named == Named::Large && !stays_packed(len, size))
        {
            return;
        }

        let mut bytes = Vec::with_capacity(packed::HEAD + size);
        for entry in view.iter() {
            packed::push(&mut bytes, signed(entry.score, named), entry.member);
        }
        *self = Self::Packed(bytes, named);
    }

    /// Converts to the tree form if necessary, and returns the tree.
    fn make_tree(&mut self) -> &mut ZsetTree {
        if let Self::Packed(bytes, _) = self {
            let mut tree = Box::<ZsetTree>::default();
            for (_, entry) in Walk::new(bytes) {
                tree.push(entry.score, entry.member);
            }
            *self = Self::Tree(tree);
        }
        match self {
            Self::Tree(tree) => tree,
            Self::Packed(..) => unreachable!("a packed set was replaced above"),
        }
    }

    /// See [`Value::defrag`](crate::value::Value::defrag).
    pub(crate) fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        match self {
            Self::Packed(buf, _) => step.vec(buf),
            Self::Tree(tree) => {
                tree.defrag(cursor, step)?;
                step.boxed(tree, |_| Default::default());
            }
        }
        Ok(())
    }

    /// See [`Value::spare_bytes`](crate::value::Value::spare_bytes).
    pub(crate) fn spare_bytes(&self) -> usize {
        match self {
            Self::Packed(buf, _) => spare(buf.len(), buf.capacity()),
            Self::Tree(tree) => tree.spare_bytes(),
        }
    }

    /// Heap bytes held.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Self::Packed(bytes, _) => bytes.capacity(),
            Self::Tree(tree) => size_of::<ZsetTree>() + tree.heap_bytes(),
        }
    }
}

/// Normalizes a score for a packed set. As in Redis and Valkey, "listpack" turns -0 into 0, and
/// "skiplist" keeps the sign.
#[inline]
fn signed(score: f64, named: Named) -> f64 {
    if named == Named::Small { score + 0.0 } else { score }
}
