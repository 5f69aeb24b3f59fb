//! The documents that contain one term or tag, in the order of their ids.
//!
//! ```text
//! block     posting..
//! posting   id - previous id of the block, bytes of payload, payload
//! payload   frequency, field mask, position - previous position..      empty for a tag
//! ```
//!
//! All numbers are LEB128, and ids start at 1. A posting is added, changed or removed in its block.
//! So a change and a seek cost O(log n + [`BLOCK_BYTES`]), and no posting is ever dead.
//!
//! Invariants: no block is empty. A block with several postings has at most twice `BLOCK_BYTES`.

use ochre_base::memory::occupied;
use smallvec::SmallVec;

use crate::contents::{DocId, END};
use crate::schema::FieldMask;

/// Bytes at which appending begins a new block.
const BLOCK_BYTES: usize = 256;

/// Encoded numbers. Most payloads and most patches of a block are short.
pub(crate) type Bytes = SmallVec<u8, 24>;

/// The occurrences of a term in one document.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Posting<'a> {
    /// The sum of the weights of the occurrences' fields.
    pub(crate) frequency: u32,
    pub(crate) fields: FieldMask,
    /// Differences of ascending word numbers, in LEB128.
    pub(crate) positions: &'a [u8],
}

impl<'a> Posting<'a> {
    /// The posting of every tag.
    pub(crate) const TAG: Self = Self { frequency: 1, fields: 1, positions: &[] };

    #[inline]
    fn decode(mut payload: &'a [u8]) -> Self {
        if payload.is_empty() {
            return Self::TAG;
        }
        let frequency = take(&mut payload) as u32;
        let fields = take(&mut payload);
        Self { frequency, fields, positions: payload }
    }

    fn encode(self) -> Bytes {
        let mut payload = Bytes::new();
        if self != Self::TAG {
            put(&mut payload, self.frequency.into());
            put(&mut payload, self.fields);
            payload.extend_from_slice_copy(self.positions);
        }
        payload
    }

    pub(crate) fn positions(self) -> impl Iterator<Item = u32> + 'a {
        let mut rest = self.positions;
        let mut position = 0;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            position += take(&mut rest) as u32;
            Some(position)
        })
    }
}

/// Appends a number in LEB128.
pub(crate) fn put(out: &mut Bytes, mut n: u128) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

/// Takes a number in LEB128 from the front; 0 if there is none.
#[inline(always)]
pub(crate) fn take(bytes: &mut &[u8]) -> u128 {
    match **bytes {
        [low @ ..0x80, ref rest @ ..] => {
            *bytes = rest;
            low.into()
        }
        [low, high @ ..0x80, ref rest @ ..] => {
            *bytes = rest;
            u128::from(low & 0x7F) | u128::from(high) << 7
        }
        _ => {
            let (number, len) = long_number(bytes);
            *bytes = &bytes[len..];
            number
        }
    }
}

/// The number at the front, and its length in bytes.
fn long_number(bytes: &[u8]) -> (u128, usize) {
    let len = bytes.iter().position(|byte| *byte < 0x80).map_or(0, |last| last + 1);
    (bytes[..len].iter().rev().fold(0, |n, byte| n << 7 | u128::from(byte & 0x7F)), len)
}

/// Sums over many [`Postings`], for FT.INFO.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Totals {
    pub(crate) postings: usize,
    pub(crate) positions: usize,
    pub(crate) position_bytes: usize,
    pub(crate) blocks: usize,
    /// Memory of the blocks.
    pub(crate) bytes: usize,
}

impl Totals {
    /// Counts a posting in with the sign 1, or out with -1.
    fn count_posting(&mut self, payload: &[u8], sign: isize) {
        let positions = Posting::decode(payload).positions;
        let count = positions.iter().filter(|byte| **byte < 0x80).count();
        self.postings = self.postings.strict_add_signed(sign);
        self.positions = self.positions.strict_add_signed(sign * count as isize);
        self.position_bytes =
            self.position_bytes.strict_add_signed(sign * positions.len() as isize);
    }

    /// Counts a block in with the sign 1, or out with -1.
    fn count_block(&mut self, block: &Block, sign: isize) {
        let bytes = size_of::<Block>() + occupied(block.bytes.capacity());
        self.blocks = self.blocks.strict_add_signed(sign);
        self.bytes = self.bytes.strict_add_signed(sign * bytes as isize);
    }
}

#[derive(Debug, Default)]
struct Block {
    /// The id of the last posting; 0 while there is none.
    last: DocId,
    bytes: Vec<u8>,
}

/// A position in one block.
#[derive(Debug, Clone, Copy, Default)]
struct Entry<'a> {
    /// The id of the posting; 0 before the first.
    id: DocId,
    payload: &'a [u8],
    /// The postings after this one.
    rest: &'a [u8],
}

impl Entry<'_> {
    /// Moves to the next posting, which must exist.
    #[inline(always)]
    fn advance(&mut self) {
        self.id += take(&mut self.rest) as DocId;
        let len = take(&mut self.rest) as usize;
        (self.payload, self.rest) = self.rest.split_at(len);
    }
}

impl Block {
    fn start(&self) -> Entry<'_> {
        Entry { id: 0, payload: &[], rest: &self.bytes }
    }

    /// Whether a posting at the end should begin a new block instead.
    fn is_full_for(&self, payload: &[u8]) -> bool {
        self.bytes.len() + payload.len() >= BLOCK_BYTES
    }

    /// Sets or removes the posting of a document. Returns its old payload.
    fn set(&mut self, id: DocId, payload: Option<&[u8]>) -> Option<Bytes> {
        // The last posting before `id`.
        let mut before =
            if id > self.last { Entry { id: self.last, ..Entry::default() } } else { self.start() };
        let mut found = before;
        while found.id < id && !found.rest.is_empty() {
            before = found;
            found.advance();
        }

        let old = (found.id == id).then(|| Bytes::from(found.payload));
        if old.as_deref() == payload {
            return old;
        }

        // The patch replaces the old posting, and the first number of the posting after it.
        let mut patch = Bytes::new();
        let mut previous = before.id;
        if let Some(payload) = payload {
            put(&mut patch, (id - previous).into());
            put(&mut patch, payload.len() as u128);
            patch.extend_from_slice_copy(payload);
            previous = id;
        }

        let Entry { id: base, mut rest, .. } = if old.is_some() { found } else { before };
        let is_last = rest.is_empty();
        if !is_last {
            let next = base + take(&mut rest) as DocId;
            put(&mut patch, (next - previous).into());
        }

        let len = self.bytes.len();
        let replaced = len - before.rest.len()..len - rest.len();
        if is_last {
            self.last = previous;
        }
        self.replace(replaced, &patch);
        old
    }

    fn replace(&mut self, range: std::ops::Range<usize>, patch: &[u8]) {
        let old_len = self.bytes.len();
        let len = old_len - range.len() + patch.len();
        if len > self.bytes.capacity() {
            // Doubling would waste a quarter of the index.
            self.bytes.reserve_exact(occupied(len + len / 8) - old_len);
        }
        self.bytes.resize(len.max(old_len), 0);
        self.bytes.copy_within(range.end..old_len, range.start + patch.len());
        self.bytes[range.start..range.start + patch.len()].copy_from_slice(patch);
        self.bytes.truncate(len);
        if self.bytes.capacity() > occupied(len + len / 2) {
            self.bytes.shrink_to(occupied(len));
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Postings {
    blocks: SmallVec<Block, 1>,
    count: u32,
}

impl Postings {
    /// Number of documents.
    pub(crate) fn len(&self) -> usize {
        self.count as usize
    }

    /// Adds, replaces or removes the posting of a document.
    pub(crate) fn set(&mut self, id: DocId, posting: Option<Posting<'_>>, totals: &mut Totals) {
        self.set_payload(id, posting.map(Posting::encode).as_deref(), totals);
    }

    /// Gives the posting of the document `from` to the document `to`.
    pub(crate) fn renumber(&mut self, from: DocId, to: DocId, totals: &mut Totals) {
        let payload = self.set_payload(from, None, totals);
        self.set_payload(to, payload.as_deref(), totals);
    }

    /// Returns the old payload.
    fn set_payload(&mut self, id: DocId, new: Option<&[u8]>, totals: &mut Totals) -> Option<Bytes> {
        debug_assert!(id > 0, "ids start at 1");
        // Most new documents have the highest id.
        let is_appended = self.blocks.last().is_none_or(|last| last.last < id);
        let at = if is_appended {
            let payload = new?;
            if self.blocks.last().is_none_or(|last| last.is_full_for(payload)) {
                totals.count_block(&Block::default(), 1);
                self.blocks.push(Block::default());
            }
            self.blocks.len() - 1
        } else {
            self.blocks.partition_point(|block| block.last < id)
        };

        let block = &mut self.blocks[at];
        totals.count_block(block, -1);
        let old = block.set(id, new);
        totals.count_block(block, 1);

        if let Some(old) = &old {
            totals.count_posting(old, -1);
            self.count -= 1;
        }
        if let Some(new) = new {
            totals.count_posting(new, 1);
            self.count += 1;
        }

        if !is_appended {
            self.balance(at, totals);
        }
        old
    }

    /// Splits a block that has grown, or joins one that has shrunk with the next.
    fn balance(&mut self, at: usize, totals: &mut Totals) {
        let len = self.blocks[at].bytes.len();
        let next_len = || self.blocks.get(at + 1).map_or(BLOCK_BYTES, |next| next.bytes.len());
        let count = if len == 0 || len > 2 * BLOCK_BYTES {
            1
        } else if len < BLOCK_BYTES / 2 && len + next_len() < BLOCK_BYTES {
            2
        } else {
            return;
        };

        let mut new = Vec::<Block>::new();
        for old in self.blocks.drain(at..at + count) {
            totals.count_block(&old, -1);
            let mut entry = old.start();
            while !entry.rest.is_empty() {
                entry.advance();
                let is_full = new.last().is_none_or(|last| last.is_full_for(entry.payload));
                if is_full {
                    new.push(Block::default());
                }
                let last = new.len() - 1;
                new[last].set(entry.id, Some(entry.payload));
            }
        }

        for block in &new {
            totals.count_block(block, 1);
        }
        self.blocks.splice(at..at, new);
        if self.blocks.len() <= self.blocks.capacity() / 4 {
            self.blocks.shrink_to_fit();
        }
    }

    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader { entry: Entry::default(), last: 0, later: &self.blocks }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DocId, Posting<'_>)> {
        let mut reader = self.reader();
        std::iter::from_fn(move || {
            let id = reader.seek(reader.entry.id.saturating_add(1));
            (id != END).then(|| (id, reader.posting()))
        })
    }
}

/// A position in [`Postings`].
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    entry: Entry<'a>,
    /// The last id of the current block.
    last: DocId,
    later: &'a [Block],
}

impl<'a> Reader<'a> {
    /// Moves to the first document at or after `target`. Returns its id, or [`END`].
    #[inline]
    pub(crate) fn seek(&mut self, target: DocId) -> DocId {
        if self.last < target {
            self.enter_block(target);
        }
        let mut entry = self.entry;
        while entry.id < target {
            entry.advance();
        }
        self.entry = entry;
        entry.id
    }

    /// Moves to the start of the first block that reaches `target`, or to the end.
    fn enter_block(&mut self, target: DocId) {
        let is_passed = |block: &Block| block.last < target;
        let skips = self.later.first().is_some_and(is_passed);
        let passed = if skips { self.later.partition_point(is_passed) } else { 0 };
        *self = match &self.later[passed..] {
            [block, later @ ..] => Self { entry: block.start(), last: block.last, later },
            [] => Self { entry: Entry { id: END, ..Entry::default() }, last: END, later: &[] },
        };
    }

    /// The posting that the last seek has found.
    #[inline]
    pub(crate) fn posting(&self) -> Posting<'a> {
        Posting::decode(self.entry.payload)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    static POSITIONS: [u8; 700] = [1; 700];

    fn posting() -> impl Strategy<Value = Option<Posting<'static>>> {
        let len = prop_oneof![40 => 0..4_usize, 1 => 0..POSITIONS.len()];
        let word = (1..300_u32, any::<u128>(), 0..128_u32, len).prop_map(
            |(frequency, bits, shift, len)| Posting {
                frequency,
                fields: bits >> shift,
                positions: &POSITIONS[..len],
            },
        );
        prop_oneof![2 => Just(None), 1 => Just(Some(Posting::TAG)), 3 => word.prop_map(Some)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(ochre_base::cases::count(256) as u32))]

        #[test]
        fn changes_and_seeks_agree_with_a_sorted_map(
            changes in prop::collection::vec((1..400_u32, posting()), 0..1500),
            spread in prop::sample::select(&[1_u32, 50, 100_000][..]),
            targets in prop::collection::btree_set(1..420_u32, 0..80),
        ) {
            let mut postings = Postings::default();
            let mut totals = Totals::default();
            let mut model = BTreeMap::new();
            for (id, posting) in changes {
                postings.set(id * spread, posting, &mut totals);
                model.remove(&(id * spread));
                model.extend(posting.map(|posting| (id * spread, posting)));
            }
            assert!(postings.iter().eq(model.clone()));
            assert_eq!([postings.len(), totals.postings], [model.len(); 2]);
            assert_eq!(totals.positions, model.values().map(|it| it.positions.len()).sum::<usize>());
            let mut reader = postings.reader();
            for target in targets.into_iter().map(|target| target * spread - spread / 2) {
                let expected = model.range(target..).next();
                assert_eq!(reader.seek(target), expected.map_or(END, |(id, _)| *id));
                assert!(expected.is_none_or(|(_, posting)| reader.posting() == *posting));
            }
            for id in model.keys() {
                postings.set(*id, None, &mut totals);
            }
            assert_eq!(totals, Totals::default());
        }
    }
}
