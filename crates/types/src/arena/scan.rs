//! Walking over an arena page by page, in the order of memory.
//!
//! Sequential access suits the hardware prefetcher, whereas a table's references point anywhere.
//! The cursor is a page's start reference, so the scan keeps no other state. A block that stays in
//! place is always visited. A new block may or may not be, and one moved by a compaction may be
//! missed or visited twice.
//!
//! The page's free list identifies free blocks. O(blocks of a page) a step.

use super::{
    Arena, CHUNK_GRANULES, CHUNK_SHIFT, GRANULE, LARGE_TAG, NO_BLOCK, PAGE, Ref, SMALL_PAGES,
    class_size, next_free, page_bytes, page_of, page_start,
};
use crate::table::Stretch;

/// Maximum blocks of a page.
const BLOCKS_MAX: usize = PAGE / GRANULE;

impl Ref {
    /// The initial cursor of an arena scan.
    pub const FIRST: Self = Self(0);
}

/// A bit set of block numbers within a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Blocks([u64; BLOCKS_MAX / 64]);

impl Blocks {
    const NONE: Self = Self([0; _]);

    /// The set of the first `count` blocks.
    fn first(count: usize) -> Self {
        Self(std::array::from_fn(|word| match count.saturating_sub(word * 64) {
            0 => 0,
            some @ 1..64 => (1 << some) - 1,
            _ => u64::MAX,
        }))
    }

    /// Removes a block from the set.
    #[inline]
    pub fn remove(&mut self, number: usize) {
        self.0[number / 64] &= !(1 << (number % 64));
    }

    /// Whether the set contains no block.
    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// The block numbers, ascending.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = usize> + use<> {
        self.0.into_iter().enumerate().flat_map(|(at, mut word)| {
            std::iter::from_fn(move || {
                let bit = (word != 0).then_some(word.trailing_zeros() as usize)?;
                word &= word - 1;
                Some(at * 64 + bit)
            })
        })
    }
}

/// The blocks of one page. A large block counts as a page by itself.
#[derive(Debug)]
pub struct Page<'a> {
    /// All blocks that were ever in use, one after another.
    pub bytes: &'a mut [u8],
    /// Block size in bytes.
    pub step: usize,
    /// The allocated blocks.
    pub live: Blocks,
    start: Ref,
}

impl Page<'_> {
    /// The reference of a block.
    pub fn block(&self, number: usize) -> Ref {
        Ref(self.start.0 + (number * self.step / GRANULE) as u32)
    }

    /// The references of the live blocks.
    pub(super) fn blocks(&self) -> impl Iterator<Item = Ref> + use<> {
        let start = self.start.0;
        let granules = self.step / GRANULE;
        self.live.iter().map(move |number| Ref(start + (number * granules) as u32))
    }
}

impl Arena {
    /// One scan step: the page at `start` and the next cursor. Returns `None` after the last page.
    pub fn page(&mut self, start: Ref) -> Option<(Page<'_>, Ref)> {
        if let Some(index) = start.0.checked_sub(LARGE_TAG) {
            if index as usize >= self.large.end() {
                return None;
            }
            let bytes = self.bytes_mut(start);
            // A freed large block is empty.
            let live = Blocks::first(usize::from(!bytes.is_empty()));
            let step = bytes.len();
            return Some((Page { bytes, step, live, start }, Ref(start.0 + 1)));
        }

        let page = page_of(start.0).0;
        let Some(&meta) = self.pages.get(page).filter(|meta| meta.live > 0) else {
            let next = match self.pages.get(page) {
                Some(_) => page_start(page + 1),
                // Chunk 0 may use few of its pages; after the last of the others come large blocks.
                None if page < SMALL_PAGES => CHUNK_GRANULES,
                None => LARGE_TAG,
            };
            let page = Page { bytes: &mut [], step: page_bytes(page), live: Blocks::NONE, start };
            return Some((page, Ref(next)));
        };

        let step = class_size(usize::from(meta.class));
        let mut live = Blocks::first(usize::from(meta.bump));
        let mut free = if meta.live < meta.bump { meta.free_head } else { NO_BLOCK };
        while free != NO_BLOCK {
            live.remove(usize::from(free));
            free = next_free(&self.chunks, start.0 + u32::from(free) * (step / GRANULE) as u32);
        }

        let at = (start.0 & (CHUNK_GRANULES - 1)) as usize * GRANULE;
        let chunk = &mut self.chunks[(start.0 >> CHUNK_SHIFT) as usize];
        let bytes = &mut chunk[at..at + usize::from(meta.bump) * step];
        Some((Page { bytes, step, live, start }, Ref(page_start(page + 1))))
    }

    /// Up to `len` bytes of memory starting at scan cursor `start`, for prefetching.
    pub fn stretch(&self, start: Ref, len: usize) -> Stretch {
        let bytes = match self.chunks.get((start.0 >> CHUNK_SHIFT) as usize) {
            Some(chunk) if start.0 < LARGE_TAG => &chunk[..],
            _ => &[],
        };
        let at = (start.0 & (CHUNK_GRANULES - 1)) as usize * GRANULE;
        let rest = bytes.get(at..).unwrap_or_default();
        Stretch::of(&rest[..len.min(rest.len())])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_base::rng::Rng;
    use std::collections::{BTreeMap, BTreeSet};

    /// Collects all blocks that a scan visits; each must start with its own reference. `between`
    /// runs between steps.
    fn walk(arena: &mut Arena, mut between: impl FnMut(&mut Arena)) -> Vec<Ref> {
        let mut blocks = Vec::new();
        let mut at = Ref::FIRST;
        while let Some((page, next)) = arena.page(at) {
            for number in page.live.iter() {
                let block = page.block(number);
                let bytes = &page.bytes[number * page.step..][..4];
                assert_eq!(bytes, block.raw().to_le_bytes());
                blocks.push(block);
            }
            at = next;
            between(arena);
        }
        blocks
    }

    fn alloc(arena: &mut Arena, size: usize) -> Ref {
        let block = arena.alloc(size);
        arena.bytes_mut(block)[..4].copy_from_slice(&block.raw().to_le_bytes());
        block
    }

    #[test]
    fn a_scan_visits_each_surviving_block_once() {
        let count = if cfg!(miri) { 300 } else { 20_000 };
        for seed in 0..if cfg!(miri) { 1 } else { 8 } {
            let mut rng = Rng::new(seed);
            let mut arena = Arena::new();
            let top = [40, 130, 900, 3000][seed as usize % 4];
            let mut blocks: BTreeMap<Ref, usize> = BTreeMap::new();
            for _ in 0..count {
                let size = 4 + rng.below(top) as usize;
                blocks.insert(alloc(&mut arena, size), size);
                if rng.below(3) == 0 {
                    let (r, size) = blocks.pop_first().expect("one was added");
                    arena.free(r, size);
                }
            }
            let still = walk(&mut arena, |_| ());
            assert!(still.iter().eq(blocks.keys()), "seed {seed}");
            // During the scan, half the blocks are freed and others are allocated.
            let (stay, go): (Vec<_>, Vec<_>) = blocks.iter().partition(|_| rng.below(2) == 0);
            let mut go = go.into_iter();
            let met = walk(&mut arena, |arena| {
                for (&r, &size) in go.by_ref().take(5) {
                    arena.free(r, size);
                    alloc(arena, 4 + rng.below(top) as usize);
                }
            });
            let unique: BTreeSet<Ref> = met.iter().copied().collect();
            assert_eq!(unique.len(), met.len(), "seed {seed}: some were met twice");
            assert!(stay.iter().all(|(r, _)| unique.contains(r)), "seed {seed}: some were missed");
        }
    }

    #[test]
    fn a_scan_of_an_empty_arena_finds_no_block() {
        assert_eq!(walk(&mut Arena::new(), |_| ()), []);
    }

    #[test]
    fn blocks_are_a_set() {
        for count in [0, 1, 63, 64, 65, 511, 512] {
            let mut blocks = Blocks::first(count);
            assert!(blocks.iter().eq(0..count));
            for number in (0..count).step_by(2) {
                blocks.remove(number);
            }
            assert!(blocks.iter().eq((1..count).step_by(2)));
            assert_eq!(blocks.is_empty(), count < 2);
        }
    }
}
