//! The cache lines that a lookup in a database will read.

use ochre_types::arena::Ref;
use ochre_types::table::{Lines, Stage, prefetch_many};

use crate::entry::Entry;

use super::{Db, Key, Stored};

/// Bytes of a cache line.
const CACHE_LINE: usize = 64;

impl Db {
    /// Adds the bucket of `hash` to the cache lines to prefetch.
    #[inline]
    pub fn note_bucket(&self, hash: u64, lines: &mut Lines) {
        self.table.note_bucket(hash, lines);
    }

    /// Adds the candidate entries of `hash` to the lines to prefetch. Call it after prefetching the
    /// bucket.
    #[inline]
    pub fn note_entries(&self, hash: u64, lines: &mut Lines) {
        self.table.candidates(hash, |value| {
            let bytes = self.arena.bytes(Ref::from_raw(value));
            lines.add(&bytes[0]);
            // A typical entry is just under a cache line long, so it usually spans two.
            if let Some(end) = bytes.get(55) {
                lines.add(end);
            }
        });
    }

    /// Whether the average entry spans more than three cache lines.
    #[inline]
    pub fn has_long_entries(&self) -> bool {
        self.arena.live_bytes() > 3 * CACHE_LINE * self.table.len()
    }

    /// Prefetches the rest of a long entry, after [`Db::note_entries`] has fetched its start.
    #[inline]
    pub fn prefetch_rest(&self, hash: u64) {
        self.table.candidates(hash, |value| {
            let entry = Entry::parse(self.arena.bytes(Ref::from_raw(value))).bytes;
            entry.iter().skip(CACHE_LINE).step_by(CACHE_LINE).for_each(prefetch_many);
        });
    }

    /// Adds the cache lines for looking up one element of a large collection. Returns false for a
    /// small one.
    pub fn note_element(
        &self,
        key: Key<'_>,
        element: &[u8],
        stage: Stage,
        lines: &mut Lines,
    ) -> bool {
        let Some(slot) = self.find(key) else { return false };
        let Ok(Stored::Object(value)) = self.stored(&self.entry(slot)) else { return false };
        value.note(element, stage, lines);
        true
    }
}
