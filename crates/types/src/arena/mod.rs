//! The slab arena: blocks in 8-byte steps, addressed by 32-bit references, with exact accounting.
//!
//! One owner (a shard's database, a large collection) allocates and frees under its own lock, so
//! there is no atomic, no per-block header and no cross-thread free. Because only the owner's table
//! points at a block, blocks can be moved: see [`Arena::defrag`].
//!
//! ```text
//! reference (u32)   0 .. 2^31   granule number: byte address / 8 within the arena
//!                   2^31 ..     index into `large` (blocks with an allocation of their own)
//!
//! address space     chunk 0: 64 KB of 512-byte pages      chunk 1..: 64 KB of 4-KB pages each
//! page              blocks of one size class; a free block's first 2 bytes hold the index of the
//!                   next free block of the page (0xFFFF: none); blocks never used lie above `bump`
//! ```
//!
//! The small pages of chunk 0 keep a collection of a hundred elements in a dozen sizes from holding
//! a 4-KB page for each size. Blocks that are too large for them are *loose* (each has an
//! allocation of its own) until there are enough to fill pages. A small arena grows its last chunk
//! as pages are needed. References survive that, since they are offsets.
//!
//! Invariants: every page belongs to one class; a page with a free block is
//! in its class' list; `live` is the sum of the class sizes of live blocks. Costs: O(1) for all but
//! compaction. Capacity: 16 GiB of small blocks and 2^31 large ones; beyond that `alloc` panics,
//! which the keyspace prevents by its share of maxmemory per shard.
//!
//! There is no unsafe here: a reference that was freed reads stale bytes of this arena, never
//! memory outside it.

mod compact;
mod scan;

pub use self::scan::{Blocks, Page};

use ochre_base::memory;

use crate::pool::Pool;

/// Bytes of a granule: the unit of references and of size classes.
const GRANULE: usize = 8;
/// Size of a chunk in bytes, the unit in which the arena allocates and releases memory.
const CHUNK: usize = 64 * 1024;
const CHUNK_GRANULES: u32 = (CHUNK / GRANULE) as u32;
const CHUNK_SHIFT: u32 = CHUNK_GRANULES.trailing_zeros();
/// Arena size from which whole chunks are allocated at once, wasting 3 % on average. Smaller arenas
/// grow gradually, because there are hundreds of them (one per shard).
const LARGE_ARENA: usize = 16 * CHUNK;
/// Page size in chunk 0.
const SMALL_PAGE: usize = 512;
const PAGE: usize = 4096;
const SMALL_PAGES: u32 = (CHUNK / SMALL_PAGE) as u32;
const PAGES: u32 = (CHUNK / PAGE) as u32;
/// Largest class that may use the small pages: at least four blocks to a page.
const SMALL_PAGE_CLASS_MAX: usize = 128;
/// Live bytes at which a value's arena starts to use pages for classes above 128 bytes. Each class
/// leaves half a page empty on average.
const PAGES_FROM: usize = 256 * 1024;
/// Live bytes at which a value's arena starts to use pages for classes above 64 bytes.
const SMALL_PAGES_FROM: usize = 16 * 1024;
/// In a small shared arena, a size class above 128 bytes gets pages once its separately allocated
/// blocks total this many bytes.
const LOOSE_BYTES: usize = 16 * 1024;
/// Blocks above this size get their own allocation, because they would waste too much of a page.
const LARGE_MIN: usize = 512;
/// Number of size classes up to [`LARGE_MIN`].
const CLASSES: usize = class_of(LARGE_MIN) + 1;
/// Bit that marks a reference as the index of a large block.
const LARGE_TAG: u32 = 1 << 31;
/// Sentinel that ends a page's free list.
const NO_BLOCK: u16 = u16::MAX;
const NO_PAGE: u32 = u32::MAX;
/// The address of a block in its arena.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
pub struct Ref(u32);

impl Ref {
    /// The reference whose [`Ref::raw`] was `raw`.
    #[inline]
    pub const fn from_raw(raw: u32) -> Self {
        Self(raw)
    }

    /// The reference as the number a table stores.
    #[inline]
    pub const fn raw(self) -> u32 {
        self.0
    }
}

#[derive(Clone, Copy)]
struct PageMeta {
    /// Size class; meaningless while `live` is 0 and the page is in its chunk's free mask.
    class: u8,
    live: u16,
    free_head: u16,
    /// Blocks handed out at least once; `0 <= bump <= blocks of the page`.
    bump: u16,
    next: u32,
    prev: u32,
}

const UNUSED_PAGE: PageMeta =
    PageMeta { class: 0, live: 0, free_head: NO_BLOCK, bump: 0, next: NO_PAGE, prev: NO_PAGE };

/// Page metadata by page number. Chunk 0 is stored separately, because a small arena may use few of
/// its pages.
#[derive(Default)]
struct Pages {
    /// Metadata of chunk 0, up to the highest page used.
    small: Vec<PageMeta>,
    others: Vec<PageMeta>,
}

impl Pages {
    /// A page's metadata, if the page was ever used.
    fn get(&self, page: u32) -> Option<&PageMeta> {
        match page.checked_sub(SMALL_PAGES) {
            Some(page) => self.others.get(page as usize),
            None => self.small.get(page as usize),
        }
    }

    fn held_bytes(&self) -> usize {
        (self.small.capacity() + self.others.capacity()) * size_of::<PageMeta>()
    }
}

impl std::ops::Index<u32> for Pages {
    type Output = PageMeta;

    #[inline]
    fn index(&self, page: u32) -> &PageMeta {
        match page.checked_sub(SMALL_PAGES) {
            Some(page) => &self.others[page as usize],
            None => &self.small[page as usize],
        }
    }
}

impl std::ops::IndexMut<u32> for Pages {
    #[inline]
    fn index_mut(&mut self, page: u32) -> &mut PageMeta {
        match page.checked_sub(SMALL_PAGES) {
            Some(page) => &mut self.others[page as usize],
            None => &mut self.small[page as usize],
        }
    }
}

/// A slab allocator of blocks in 8-byte steps, addressed by 32-bit references.
pub struct Arena {
    chunks: Vec<Vec<u8>>,
    /// For each chunk, a bit for each page that belongs to no class.
    free_pages: Vec<u128>,
    pages: Pages,
    /// The first page with a free block, for each size class up to the highest used.
    partial: Vec<u32>,
    /// Chunks above 0 that may have a free page: a stack with possible stale entries.
    roomy: Vec<u32>,
    large: Pool<Box<[u8]>>,
    /// Number of separately allocated blocks of each size class; counted in shared arenas only.
    loose: Option<Box<[u16; CLASSES]>>,
    live: usize,
    held: usize,
    /// The arena is shared by many keys, so its free space does not count as used memory.
    is_shared: bool,
}

/// Size classes: 8-byte steps to 128, 16 to 256, 32 to 512: at most 12.5 % slack above 128 bytes.
#[inline]
const fn class_of(size: usize) -> usize {
    if size <= 128 {
        return size.div_ceil(8).saturating_sub(1);
    }
    // The first 16 classes end at 2^7 bytes. Each further power of two has 8 classes.
    let top = usize::BITS - (size - 1).leading_zeros() - 1;
    let step = top - 3;
    16 + (top as usize - 7) * 8 + (((size - 1) >> step) - 8)
}

#[inline]
const fn class_size(class: usize) -> usize {
    if class < 16 {
        return (class + 1) * 8;
    }
    let doubling = (class - 16) / 8;
    let step = (class - 16) % 8;
    (128 << doubling) + (step + 1) * (16 << doubling)
}

/// The page that holds `granule`, and the offset within that page in granules.
#[inline]
const fn page_of(granule: u32) -> (u32, u32) {
    if granule < CHUNK_GRANULES {
        let shift = (SMALL_PAGE / GRANULE).trailing_zeros();
        (granule >> shift, granule & ((1 << shift) - 1))
    } else {
        let shift = (PAGE / GRANULE).trailing_zeros();
        let rest = granule - CHUNK_GRANULES;
        (SMALL_PAGES + (rest >> shift), rest & ((1 << shift) - 1))
    }
}

#[inline]
const fn page_start(page: u32) -> u32 {
    if page < SMALL_PAGES {
        page * (SMALL_PAGE / GRANULE) as u32
    } else {
        CHUNK_GRANULES + (page - SMALL_PAGES) * (PAGE / GRANULE) as u32
    }
}

#[inline]
const fn chunk_of_page(page: u32) -> u32 {
    if page < SMALL_PAGES { 0 } else { 1 + (page - SMALL_PAGES) / PAGES }
}

#[inline]
const fn page_bytes(page: u32) -> usize {
    if page < SMALL_PAGES { SMALL_PAGE } else { PAGE }
}

/// The free-list link stored in the free block at `granule`.
#[inline]
fn next_free(chunks: &[Vec<u8>], granule: u32) -> u16 {
    let chunk = &chunks[(granule >> CHUNK_SHIFT) as usize];
    let at = (granule & (CHUNK_GRANULES - 1)) as usize * GRANULE;
    u16::from_le_bytes([chunk[at], chunk[at + 1]])
}

impl Default for Arena {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Arena {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Arena").field("live", &self.live).field("held", &self.held).finish()
    }
}

impl Arena {
    /// Creates an arena for a database's keys. Its free space does not count as used memory, so a
    /// deletion shows immediately.
    pub const fn shared() -> Self {
        let mut arena = Self::new();
        arena.is_shared = true;
        arena
    }

    /// Creates an arena for a single value, without allocating.
    pub const fn new() -> Self {
        Self {
            chunks: Vec::new(),
            free_pages: Vec::new(),
            pages: Pages { small: Vec::new(), others: Vec::new() },
            partial: Vec::new(),
            roomy: Vec::new(),
            large: Pool::new(),
            loose: None,
            live: 0,
            held: 0,
            is_shared: false,
        }
    }

    /// The usable size of a block requested with `size`. Its content may grow in place up to that.
    #[inline]
    pub const fn usable(size: usize) -> usize {
        if size > LARGE_MIN { memory::class(size) } else { class_size(class_of(size)) }
    }

    /// Allocates a block of at least `size` bytes (at least 1), of unspecified content. O(1).
    #[inline]
    pub fn alloc(&mut self, size: usize) -> Ref {
        if size > LARGE_MIN {
            return self.alloc_large(memory::class(size));
        }

        let class = class_of(size);
        let page = match self.partial.get(class) {
            Some(&page) if page != NO_PAGE => page,
            _ if self.is_too_small_for(class) => return self.alloc_large(class_size(class)),
            _ => self.add_page(class),
        };

        let bytes = class_size(class);
        self.live += bytes;
        if self.is_shared {
            memory::add(bytes);
        }

        let start = page_start(page);
        let granules = (bytes / GRANULE) as u32;
        let meta = &mut self.pages[page];
        debug_assert_eq!(usize::from(meta.class), class, "a page is listed in another class");
        debug_assert!(usize::from(meta.live) < page_bytes(page) / bytes, "a full page is listed");
        meta.live += 1;
        let granule = if meta.free_head == NO_BLOCK {
            let index = meta.bump;
            meta.bump += 1;
            start + u32::from(index) * granules
        } else {
            let granule = start + u32::from(meta.free_head) * granules;
            meta.free_head = next_free(&self.chunks, granule);
            granule
        };

        if meta.free_head == NO_BLOCK && usize::from(meta.bump) == page_bytes(page) / bytes {
            self.unlink(page, class);
        }
        Ref(granule)
    }

    /// Frees block `r`. `size` must be in the size class that it was allocated with.
    #[inline]
    pub fn free(&mut self, r: Ref, size: usize) {
        if r.0 >= LARGE_TAG {
            self.free_large(r.0 - LARGE_TAG);
            return;
        }

        let class = class_of(size);
        let bytes = class_size(class);
        self.live -= bytes;
        if self.is_shared {
            memory::sub(bytes);
        }

        let (page, within) = page_of(r.0);
        let index = within / (bytes / GRANULE) as u32;
        let at = (r.0 & (CHUNK_GRANULES - 1)) as usize * GRANULE;
        let meta = &mut self.pages[page];
        debug_assert_eq!(usize::from(meta.class), class, "freed with a size of another class");
        let chunk = &mut self.chunks[(r.0 >> CHUNK_SHIFT) as usize];
        chunk[at..at + 2].copy_from_slice(&meta.free_head.to_le_bytes());
        let was_full =
            meta.free_head == NO_BLOCK && usize::from(meta.bump) == page_bytes(page) / bytes;
        meta.free_head = index as u16;
        meta.live -= 1;

        if meta.live == 0 {
            // A full page is not in its class's list.
            if !was_full {
                self.unlink(page, class);
            }
            self.release_page(page);
            self.forget_if_empty();
        } else if was_full {
            self.link(page, class);
        }
    }

    /// The bytes from the block's start to at least its end. The caller must know the block's
    /// length.
    #[inline]
    pub fn bytes(&self, r: Ref) -> &[u8] {
        if r.0 >= LARGE_TAG {
            return self.large.get(r.0 - LARGE_TAG).map_or(&[], |block| block);
        }
        let at = (r.0 & (CHUNK_GRANULES - 1)) as usize * GRANULE;
        &self.chunks[(r.0 >> CHUNK_SHIFT) as usize][at..]
    }

    /// Mutable bytes from the block's start to at least its end. Only the block's own bytes may be
    /// changed.
    #[inline]
    pub fn bytes_mut(&mut self, r: Ref) -> &mut [u8] {
        if r.0 >= LARGE_TAG {
            return self.large.get_mut(r.0 - LARGE_TAG).map_or(&mut [], |block| block);
        }
        let at = (r.0 & (CHUNK_GRANULES - 1)) as usize * GRANULE;
        &mut self.chunks[(r.0 >> CHUNK_SHIFT) as usize][at..]
    }

    /// Heap bytes held, bookkeeping included.
    pub fn held_bytes(&self) -> usize {
        self.held
            + self.pages.held_bytes()
            + self.chunks.capacity() * (size_of::<Vec<u8>>() + size_of::<u128>())
            + self.partial.capacity() * 4
            + self.large.heap_bytes()
    }

    /// Bytes of the live blocks, rounded up to their classes.
    #[inline]
    pub fn live_bytes(&self) -> usize {
        self.live
    }

    /// Whether the arena is too small to fill a page of this size class soon.
    #[cold]
    fn is_too_small_for(&self, class: usize) -> bool {
        let size = class_size(class);
        match (self.is_shared, size > SMALL_PAGE_CLASS_MAX) {
            (true, true) => self.live < LARGE_ARENA && self.loose_bytes(class) < LOOSE_BYTES,
            (true, false) => false,
            (false, true) => self.live < PAGES_FROM,
            (false, false) => self.live < SMALL_PAGES_FROM && size > SMALL_PAGE_CLASS_MAX / 2,
        }
    }

    fn loose_bytes(&self, class: usize) -> usize {
        self.loose.as_ref().map_or(0, |loose| usize::from(loose[class]) * class_size(class))
    }

    /// The counter for separately allocated blocks of `size` bytes, if they are counted.
    fn loose_count(&mut self, size: usize) -> Option<&mut u16> {
        let is_counted = self.is_shared && size <= LARGE_MIN;
        is_counted.then(|| &mut self.loose.get_or_insert_default()[class_of(size)])
    }

    #[cold]
    fn alloc_large(&mut self, size: usize) -> Ref {
        let block = vec![0u8; size].into_boxed_slice();
        self.live += size;
        self.held += size;
        if let Some(count) = self.loose_count(size) {
            *count += 1;
        }
        let index = self.large.add(block);
        assert!(index < LARGE_TAG, "more than 2^31 large blocks in one arena");
        Ref(LARGE_TAG + index)
    }

    #[cold]
    fn free_large(&mut self, index: u32) {
        let Some(block) = self.large.take(index) else { return };
        self.live -= block.len();
        self.held -= block.len();
        if let Some(count) = self.loose_count(block.len()) {
            *count -= 1;
        }
        self.forget_if_empty();
    }

    /// Frees the bookkeeping once the last block is freed.
    fn forget_if_empty(&mut self) {
        if self.live == 0 {
            *self = if self.is_shared { Self::shared() } else { Self::new() };
        }
    }

    /// Assigns a new page to `class`, at the head of its partial list.
    #[cold]
    fn add_page(&mut self, class: usize) -> u32 {
        if self.partial.len() <= class {
            self.partial.resize(class + 1, NO_PAGE);
        }
        let page = self.take_page(class_size(class) <= SMALL_PAGE_CLASS_MAX);
        self.assign_page(page, class);
        page
    }

    fn assign_page(&mut self, page: u32, class: usize) {
        self.pages[page] = PageMeta { class: class as u8, ..UNUSED_PAGE };
        self.link(page, class);
    }

    /// A chunk above 0 with a free page, left on top of `roomy`.
    fn roomy_chunk(&mut self) -> Option<u32> {
        while let Some(&chunk) = self.roomy.last() {
            if self.free_pages.get(chunk as usize).is_some_and(|&free| free != 0) {
                return Some(chunk);
            }
            self.roomy.pop();
        }
        None
    }

    fn take_page(&mut self, small_allowed: bool) -> u32 {
        if self.chunks.is_empty() {
            self.add_chunk();
        }
        if small_allowed && self.free_pages[0] != 0 {
            return self.take_page_of(0);
        }
        if let Some(chunk) = self.roomy_chunk() {
            return self.take_page_of(chunk);
        }
        let chunk = match (1..self.chunks.len()).find(|&c| self.is_given_back(c)) {
            Some(chunk) => {
                let first = (chunk - 1) * PAGES as usize;
                self.pages.others[first..first + PAGES as usize].fill(UNUSED_PAGE);
                self.free_pages[chunk] = (1 << PAGES) - 1;
                chunk as u32
            }
            None => self.add_chunk(),
        };
        self.roomy.push(chunk);
        self.take_page_of(chunk)
    }

    fn is_given_back(&self, chunk: usize) -> bool {
        self.chunks[chunk].is_empty() && self.free_pages[chunk] == 0
    }

    /// Reserves a new chunk's address range. Memory is allocated as pages are added. The first call
    /// makes chunk 0.
    fn add_chunk(&mut self) -> u32 {
        let chunk = self.chunks.len() as u32;
        assert!(chunk < LARGE_TAG >> CHUNK_SHIFT, "an arena holds at most 16 GiB of small blocks");
        if chunk == 0 {
            // Most arenas never have a second chunk.
            self.chunks.reserve_exact(1);
            self.free_pages.reserve_exact(1);
        }
        self.chunks.push(Vec::new());
        self.free_pages.push(if chunk == 0 { u128::MAX } else { (1 << PAGES) - 1 });
        if chunk > 0 {
            self.pages.others.resize((chunk * PAGES) as usize, UNUSED_PAGE);
        }
        chunk
    }

    fn take_page_of(&mut self, chunk: u32) -> u32 {
        let bit = self.free_pages[chunk as usize].trailing_zeros();
        self.free_pages[chunk as usize] &= !(1 << bit);
        if self.free_pages[chunk as usize] == 0 {
            // `release_page` pushes the chunk again; a stale entry would make the stack grow.
            self.roomy.pop_if(|top| *top == chunk);
        }
        let (page, bytes) = if chunk == 0 {
            (bit, SMALL_PAGE)
        } else {
            (SMALL_PAGES + (chunk - 1) * PAGES + bit, PAGE)
        };
        if chunk == 0 && self.pages.small.len() <= page as usize {
            self.pages.small.resize(page as usize + 1, UNUSED_PAGE);
        }
        self.back(chunk as usize, (bit as usize + 1) * bytes);
        page
    }

    /// Ensures that the first `bytes` of a chunk are backed by memory.
    fn back(&mut self, chunk: usize, bytes: usize) {
        let have = self.chunks[chunk].len();
        if have >= bytes {
            return;
        }
        let want = if self.held >= LARGE_ARENA {
            CHUNK
        } else if self.held >= LARGE_ARENA / 4 {
            bytes.next_multiple_of(CHUNK / 4)
        } else {
            memory::class(bytes)
        };
        let mut fresh = vec![0u8; want];
        fresh[..have].copy_from_slice(&self.chunks[chunk]);
        self.chunks[chunk] = fresh;
        self.held += want - have;
        if self.is_shared {
            // The allocator has counted the new bytes, but only live blocks count as used.
            memory::sub(want - have);
        }
    }

    /// Returns an empty page to its chunk, and frees the chunk if that was its last page.
    fn release_page(&mut self, page: u32) {
        let chunk = chunk_of_page(page);
        self.pages[page] = UNUSED_PAGE;
        let first = if chunk == 0 { 0 } else { SMALL_PAGES + (chunk - 1) * PAGES };
        if self.free_pages[chunk as usize] == 0 && chunk != 0 {
            self.roomy.push(chunk);
        }
        self.free_pages[chunk as usize] |= 1 << (page - first);
        let full_mask = if chunk == 0 { u128::MAX } else { (1 << PAGES) - 1 };
        if self.free_pages[chunk as usize] == full_mask {
            let bytes = std::mem::take(&mut self.chunks[chunk as usize]).len();
            self.held -= bytes;
            if self.is_shared {
                memory::add(bytes);
            }
            if chunk != 0 {
                self.free_pages[chunk as usize] = 0;
            }
        }
    }

    fn link(&mut self, page: u32, class: usize) {
        let head = self.partial[class];
        self.pages[page].next = head;
        self.pages[page].prev = NO_PAGE;
        if head != NO_PAGE {
            self.pages[head].prev = page;
        }
        self.partial[class] = page;
    }

    fn unlink(&mut self, page: u32, class: usize) {
        let PageMeta { next, prev, .. } = self.pages[page];
        if prev == NO_PAGE {
            self.partial[class] = next;
        } else {
            self.pages[prev].next = next;
        }
        if next != NO_PAGE {
            self.pages[next].prev = prev;
        }
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        if !self.is_shared {
            return;
        }
        // The allocator subtracts whole chunks from used memory, so add back their uncounted free
        // part.
        memory::add(self.free_bytes());
    }
}

#[cfg(test)]
mod tests;
