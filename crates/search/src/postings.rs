//! The documents that contain one term or tag, in the order of their ids.
//!
//! ```text
//! posting   id - previous id, frequency, field mask, bytes of positions, position - previous..
//! ```
//!
//! All numbers are LEB128. Ids start at 1 and only grow, so postings are only appended. Every
//! [`BLOCK`] postings have an entry in a skip list, so a seek costs O(log n + BLOCK).

use crate::contents::{DocId, END};
use crate::schema::FieldMask;

const BLOCK: usize = 64;

/// The occurrences of a term in one document.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Posting<'a> {
    /// The sum of the weights of the occurrences' fields.
    pub(crate) frequency: u32,
    pub(crate) fields: FieldMask,
    /// Differences of ascending word numbers, in LEB128.
    pub(crate) positions: &'a [u8],
}

impl<'a> Posting<'a> {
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

#[derive(Debug, Default)]
pub(crate) struct Postings {
    bytes: Vec<u8>,
    /// For each block but the first: the id before it, and its offset.
    skips: Vec<(DocId, usize)>,
    last: DocId,
    count: u32,
    /// The number of positions in all postings. Saturates.
    positions: u32,
    /// The bytes of all positions. Saturates.
    position_bytes: u32,
}

/// Appends a number in LEB128.
pub(crate) fn put(out: &mut Vec<u8>, mut n: u128) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

#[inline]
fn take(bytes: &mut &[u8]) -> u128 {
    if let [small @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return (*small).into();
    }
    let len = bytes.iter().take_while(|byte| **byte >= 0x80).count() + 1;
    let number = bytes.split_off(..len).unwrap_or_default();
    number.iter().rev().fold(0, |n, byte| n << 7 | u128::from(byte & 0x7F))
}

impl Postings {
    /// Number of postings, also of documents that are gone.
    pub(crate) fn len(&self) -> usize {
        self.count as usize
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.capacity() + size_of_val(&self.skips[..])
    }

    pub(crate) fn positions(&self) -> usize {
        self.positions as usize
    }

    pub(crate) fn position_bytes(&self) -> usize {
        self.position_bytes as usize
    }

    /// Appends the posting of a document whose id is larger than all others.
    pub(crate) fn push(&mut self, id: DocId, posting: Posting<'_>) {
        debug_assert!(id > self.last);
        if self.count > 0 && self.len().is_multiple_of(BLOCK) {
            self.skips.push((self.last, self.bytes.len()));
        }
        // Doubling would waste a quarter of the index.
        let needed = 8 + posting.positions.len();
        if self.bytes.capacity() - self.bytes.len() < needed {
            self.bytes.reserve_exact(needed + self.bytes.len() / 4);
        }
        let Posting { frequency, fields, positions } = posting;
        for number in [(id - self.last).into(), frequency.into(), fields, positions.len() as u128] {
            put(&mut self.bytes, number);
        }
        self.bytes.extend_from_slice(positions);
        self.positions = self.positions.saturating_add(posting.positions().count() as u32);
        self.position_bytes = self.position_bytes.saturating_add(positions.len() as u32);
        self.last = id;
        self.count += 1;
    }

    pub(crate) fn reader(&self) -> Reader<'_> {
        let posting = Posting::default();
        Reader { all: &self.bytes, rest: &self.bytes, skips: &self.skips, id: 0, posting }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DocId, Posting<'_>)> {
        let mut reader = self.reader();
        std::iter::from_fn(move || {
            let id = reader.seek(reader.id.saturating_add(1));
            (id != END).then_some((id, reader.posting))
        })
    }

    /// Changes each document's id to `ids[old_id]`, and drops the documents whose new id is 0.
    pub(crate) fn renumber(&mut self, ids: &[DocId]) {
        let mut kept = Self::default();
        for (id, posting) in self.iter().filter(|(id, _)| ids[*id as usize] != 0) {
            kept.push(ids[id as usize], posting);
        }
        *self = kept;
    }
}

/// A position in [`Postings`].
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    all: &'a [u8],
    rest: &'a [u8],
    skips: &'a [(DocId, usize)],
    id: DocId,
    /// The posting that the last seek has found.
    pub(crate) posting: Posting<'a>,
}

impl Reader<'_> {
    /// Moves to the first document at or after `target`. Returns its id, or [`END`].
    #[inline]
    pub(crate) fn seek(&mut self, target: DocId) -> DocId {
        if self.skips.first().is_some_and(|(before, _)| *before < target) {
            let passed = self.skips.partition_point(|(before, _)| *before < target);
            let (before, offset) = self.skips[passed - 1];
            self.skips = &self.skips[passed..];
            // The reader may be at that block already, and must not go back.
            if before > self.id {
                self.id = before;
                self.rest = &self.all[offset..];
            }
        }
        while self.id < target {
            if self.rest.is_empty() {
                self.id = END;
                break;
            }
            self.id += take(&mut self.rest) as DocId;
            let frequency = take(&mut self.rest) as u32;
            let fields = take(&mut self.rest);
            let len = take(&mut self.rest) as usize;
            let positions = self.rest.split_off(..len).unwrap_or_default();
            self.posting = Posting { frequency, fields, positions };
        }
        self.id
    }
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn seeks_agree_with_a_sorted_map(
        model in proptest::collection::btree_map(1..5000_u32, proptest::num::u128::ANY, 0..600),
        targets in proptest::collection::btree_set(1..5100_u32, 0..80),
    ) {
        let mut postings = Postings::default();
        let posting = |id, fields| Posting { frequency: id, fields, positions: &[1, 0x80, 1] };
        model.iter().for_each(|(id, fields)| postings.push(*id, posting(*id, *fields)));
        let mut reader = postings.reader();
        for target in targets {
            let expected = model.range(target..).next();
            assert_eq!(reader.seek(target), expected.map_or(END, |(id, _)| *id));
            if let Some((id, fields)) = expected {
                assert_eq!(reader.posting, posting(*id, *fields));
                assert!(reader.posting.positions().eq([1, 129]));
            }
        }
        postings.renumber(&Vec::from_iter((0..5000).map(|id| id % 2 * id)));
        assert!(postings.iter().map(|(id, _)| id).eq(model.into_keys().filter(|id| id % 2 == 1)));
    }
}
