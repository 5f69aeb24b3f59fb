//! Compaction of an arena: blocks move towards its start, and the end is released.
//!
//! Each move is chosen from the current state alone. So compaction can stop after any move, and the
//! owner can allocate and free in between. The first rule that applies decides:
//!
//! 1. A block of the highest 4-KB page moves to a lower page with room, or to a lower free page.
//! 2. If a class has two pages with room, a block moves from the emptier one to the fuller one.
//! 3. In a small arena, a block of a class's last sparse page gets an allocation of its own.
//! 4. The blocks of the highest small page move to a lower free small page.
//!
//! When no rule applies, each class has at most one page with room, and free pages are at the end.
//!
//! The owner updates its references in a callback. It must not be walking the arena's pages.

use ochre_base::memory;

use super::{
    Arena, LARGE_ARENA, LARGE_MIN, LARGE_TAG, LOOSE_BYTES, NO_PAGE, PAGE, PAGES, Ref, SMALL_PAGE,
    SMALL_PAGE_CLASS_MAX, SMALL_PAGES, chunk_of_page, class_size, page_bytes, page_start,
};
use crate::defrag::{Cursor, Defrag, Progress};

/// Compaction is skipped while less than `1 / DENSE` of the arena is free.
const DENSE: usize = 32;
/// Maximum number of chunks sorted in one step.
const SORT_MAX: usize = 1024;

/// The destination of a page's blocks.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    /// The first page in the list of the class, until it is full.
    Page,
    /// A free small page. All blocks move without a pause, or the merging of pages could move them
    /// back.
    SmallPage,
    /// A separate heap allocation for each block.
    Loose,
}

impl Arena {
    /// Number of cursor stages that [`Arena::defrag`] uses. The owner's stages start at this
    /// number.
    pub const STAGES: u8 = 5;

    /// Bytes of the chunks that no live block occupies.
    pub fn free_bytes(&self) -> usize {
        self.held - self.live
    }

    /// An estimate of the bytes that compacting the arena of a value releases; 0 for a dense one.
    pub(crate) fn spare_bytes(&self) -> usize {
        let is_sparse = self.free_bytes() > self.held / 4 + 2 * SMALL_PAGE;
        self.large.spare_bytes() + if is_sparse { self.free_bytes() } else { 0 }
    }

    /// Compacts the arena, which has `blocks` live blocks, and moves its allocations out of sparse
    /// slabs. `relink(arena, from, to)` runs before each move: only `from` is readable then.
    pub fn defrag(
        &mut self,
        blocks: usize,
        cursor: &mut Cursor,
        step: &mut Defrag<'_>,
        mut relink: impl FnMut(&Self, Ref, Ref),
    ) -> Progress {
        cursor.stage(0, |done| self.sort_pages(done, step))?;
        cursor.stage(1, |moves| {
            // The bound ends the stage even if the owner makes holes as fast as they are filled.
            while *moves < 3 * blocks
                && !self.is_dense()
                && let Some((source, target)) = self.next_move()
            {
                self.drain(source, target, moves, step, &mut relink)?;
            }
            self.trim_chunks(step);
            Ok(())
        })?;

        cursor.stage(2, |next| {
            step.each(next, self.large.end(), |step, index| {
                self.defrag_large(index as u32, step, &mut relink);
            })
        })?;
        cursor.stage(3, |_| self.large.trim(step))?;

        cursor.stage(4, |next| {
            step.each(next, self.chunks.len(), |step, index| step.vec(&mut self.chunks[index]))?;
            step.vec(&mut self.chunks);
            step.vec(&mut self.free_pages);
            step.vec(&mut self.pages.small);
            step.vec(&mut self.pages.others);
            step.vec(&mut self.partial);
            step.vec(&mut self.roomy);
            Ok(())
        })
    }

    fn is_dense(&self) -> bool {
        self.free_bytes() <= self.held / DENSE
    }

    /// Puts the lowest pages first in the lists of pages with room, so that few blocks move twice.
    fn sort_pages(&mut self, done: &mut usize, step: &mut Defrag<'_>) -> Progress {
        if self.is_dense() {
            return Ok(());
        }

        // Each page goes to the head of its list, so the highest goes first: the other pages, which are
        // numbered from `SMALL_PAGES`, and then the small ones.
        let small = self.pages.small.len();
        let others = self.pages.others.len();
        step.each(done, small + others, |_, done| {
            let first = if done < others { SMALL_PAGES as usize } else { small };
            let page = (first + others - 1 - done) as u32;
            let meta = self.pages[page];
            let room = page_bytes(page) / class_size(usize::from(meta.class));
            if (1..room).contains(&usize::from(meta.live)) {
                self.move_to_head(page);
            }
        })?;

        // `roomy` is a stack. The lowest chunk goes on top.
        if self.roomy.len() <= SORT_MAX {
            self.roomy.sort_unstable_by(|a, b| b.cmp(a));
        }
        Ok(())
    }

    fn defrag_large(
        &mut self,
        index: u32,
        step: &mut Defrag<'_>,
        relink: &mut impl FnMut(&Self, Ref, Ref),
    ) {
        let Some(block) = self.large.get_mut(index) else { return };
        step.slice(block);
        if let Some(to) = self.large.lower_index(index) {
            relink(self, Ref(LARGE_TAG + index), Ref(LARGE_TAG + to));
            self.large.lower(index);
        }
    }

    /// Chooses the page to drain next, and prepares the target.
    fn next_move(&mut self) -> Option<(u32, Target)> {
        self.lower_top_page()
            .or_else(|| self.merge_pages())
            .or_else(|| self.dissolve_page())
            .or_else(|| self.lower_small_page())
    }

    /// Plans a move from the highest 4-KB page to a lower page (rule 1).
    fn lower_top_page(&mut self) -> Option<(u32, Target)> {
        let chunk = self.last_chunk().filter(|&chunk| chunk > 0)?;
        let top = SMALL_PAGES + (chunk as u32 - 1) * PAGES + self.pages_in_use(chunk) - 1;
        let class = usize::from(self.pages[top].class);
        let first = self.partial[class];
        let mut target = if first == top { self.pages[top].next } else { first };
        if target == NO_PAGE {
            let chunk = self.chunk_with_room_below(top, class)?;
            target = self.take_page_of(chunk);
            self.assign_page(target, class);
        }
        self.move_to_head(target);
        Some((top, Target::Page))
    }

    fn chunk_with_room_below(&mut self, top: u32, class: usize) -> Option<u32> {
        if class_size(class) <= SMALL_PAGE_CLASS_MAX && self.free_pages[0] != 0 {
            return Some(0);
        }
        // The last chunk has free pages above `top`: look under it in the stack first.
        let last = chunk_of_page(top);
        let roomy = self.roomy_chunk()?;
        if roomy != last {
            return Some(roomy);
        }
        self.roomy.pop();
        if let Some(lower) = self.roomy_chunk() {
            self.roomy.insert(self.roomy.len() - 1, last);
            return Some(lower);
        }
        self.roomy.push(last);
        let lowest_free = self.free_pages[last as usize].trailing_zeros();
        (lowest_free < self.pages_in_use(last as usize)).then_some(last)
    }

    /// Plans a move from the emptier to the fuller of two pages of one class (rule 2).
    fn merge_pages(&mut self) -> Option<(u32, Target)> {
        let first = self.first_pages().find(|&page| self.pages[page].next != NO_PAGE)?;
        let second = self.pages[first].next;
        let is_emptier = self.pages[first].live < self.pages[second].live;
        let (source, target) = if is_emptier { (first, second) } else { (second, first) };
        self.move_to_head(target);
        Some((source, Target::Page))
    }

    /// Plans a move from a class's last sparse page to separate allocations (rule 3).
    fn dissolve_page(&self) -> Option<(u32, Target)> {
        let page = self.first_pages().filter(|&page| page >= SMALL_PAGES).find(|&page| {
            let class = usize::from(self.pages[page].class);
            let live = self.pages[page].live;
            let each = memory::class(class_size(class)) + size_of::<Box<[u8]>>();
            // The quota keeps repeated passes over a growing arena from making all blocks loose.
            let quota = if class_size(class) > SMALL_PAGE_CLASS_MAX { LOOSE_BYTES } else { 0 };
            let loose = self.loose_bytes(class) + usize::from(live) * class_size(class);
            let is_allowed = if self.is_shared {
                self.live < LARGE_ARENA && loose <= quota + PAGE
            } else {
                self.is_too_small_for(class)
            };
            is_allowed && usize::from(live) * each < PAGE * 7 / 8
        })?;
        Some((page, Target::Loose))
    }

    /// Plans a move from the highest small page to a lower free one (rule 4).
    fn lower_small_page(&mut self) -> Option<(u32, Target)> {
        let lowest_free = self.free_pages.first()?.trailing_zeros();
        let top = self.pages_in_use(0).checked_sub(1).filter(|&top| lowest_free < top)?;
        let target = self.take_page_of(0);
        self.assign_page(target, usize::from(self.pages[top].class));
        Some((top, Target::SmallPage))
    }

    /// The first page with room of each class.
    fn first_pages(&self) -> impl Iterator<Item = u32> {
        self.partial.iter().copied().filter(|&page| page != NO_PAGE)
    }

    /// Moves a page to the head of its class's list, so that the next allocation uses it.
    fn move_to_head(&mut self, page: u32) {
        let class = usize::from(self.pages[page].class);
        self.unlink(page, class);
        self.link(page, class);
    }

    /// Moves blocks until `source` is empty or the target is full.
    fn drain(
        &mut self,
        source: u32,
        target: Target,
        moves: &mut usize,
        step: &mut Defrag<'_>,
        relink: &mut impl FnMut(&Self, Ref, Ref),
    ) -> Progress {
        let class = usize::from(self.pages[source].class);
        let size = class_size(class);
        let first = self.partial[class];
        let Some((page, _)) = self.page(Ref(page_start(source))) else { return Ok(()) };

        let mut copy = [0; LARGE_MIN];
        for from in page.blocks() {
            let to = match target {
                Target::Loose => self.alloc_large(size),
                Target::Page | Target::SmallPage => self.alloc(size),
            };
            let is_full = self.partial[class] != first;

            relink(self, from, to);
            copy[..size].copy_from_slice(&self.bytes(from)[..size]);
            self.bytes_mut(to)[..size].copy_from_slice(&copy[..size]);
            self.free(from, size);
            *moves += 1;
            step.counts.hits += 1;

            if is_full {
                break;
            }
            if target != Target::SmallPage {
                step.check_time()?;
            }
            // A source that was full has just become the first page with room.
            if target != Target::Loose && self.partial[class] != first {
                self.move_to_head(first);
            }
        }
        step.check_time()
    }

    /// Pages of a chunk up to and including its highest one in use.
    fn pages_in_use(&self, chunk: usize) -> u32 {
        let all = if chunk == 0 { u128::MAX } else { (1 << PAGES) - 1 };
        u128::BITS - (all & !self.free_pages[chunk]).leading_zeros()
    }

    /// Drops the released chunks at the end, and returns the last one that remains.
    fn last_chunk(&mut self) -> Option<usize> {
        let mut last = self.chunks.len().checked_sub(1)?;
        while last > 0 && self.is_given_back(last) {
            last -= 1;
        }
        self.chunks.truncate(last + 1);
        self.free_pages.truncate(last + 1);
        self.pages.others.truncate(last * PAGES as usize);
        Some(last)
    }

    /// Releases the free pages at the end of the first and of the last chunk.
    fn trim_chunks(&mut self, step: &mut Defrag<'_>) {
        let Some(last) = self.last_chunk() else { return };
        self.pages.small.truncate(self.pages_in_use(0) as usize);
        for chunk in [0, last] {
            let page = if chunk == 0 { SMALL_PAGE } else { PAGE };
            let keep = memory::class(self.pages_in_use(chunk) as usize * page);
            let released = self.chunks[chunk].len().saturating_sub(keep);
            if released > self.held / DENSE {
                self.chunks[chunk].truncate(keep);
                self.chunks[chunk].shrink_to_fit();
                self.held -= released;
                if self.is_shared {
                    memory::add(released);
                }
                step.counts.hits += 1;
            }
        }
    }
}
