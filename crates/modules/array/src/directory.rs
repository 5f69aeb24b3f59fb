//! The pages of an array, ordered by their first index.
//!
//! ```text
//! groups   [ group, .. ]               ordered
//! group    [ (first index, page), .. ] ordered, 1 to GROUP_MAX slots
//! ```
//!
//! Two levels keep an insertion from moving all slots. Unlike a `BTreeMap`, they have a size that
//! is known exactly. A look-up is two binary searches. Pages are copy on write, so a clone costs
//! O(pages).
//!
//! Invariant: the index ranges of pages do not overlap. The caller keeps it.

use std::ops::Range;
use std::sync::Arc;

use ochre_types::defrag::{Defrag, Progress};

use crate::buffer;
use crate::page::Page;

/// Maximum number of pages in a group, whose slots then take 8 KB. Tests use small groups, so that
/// they split often.
const GROUP_MAX: usize = if cfg!(test) { 4 } else { 512 };

#[derive(Debug, Clone)]
struct Slot {
    /// A copy of the page's first index, so that a search reads no pages.
    first: u64,
    page: Arc<Page>,
}

/// An ordered set of pages. A page is named by its first index.
#[derive(Debug, Clone, Default)]
pub(crate) struct Directory {
    groups: Vec<Vec<Slot>>,
    page_count: usize,
    /// Heap bytes of all groups and pages.
    bytes: usize,
}

impl Directory {
    /// Number of pages.
    pub(crate) fn page_count(&self) -> usize {
        self.page_count
    }

    /// Number of groups.
    pub(crate) fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Heap bytes held. O(1).
    pub(crate) fn heap_bytes(&self) -> usize {
        buffer::heap_bytes(&self.groups) + self.bytes
    }

    /// The last page that begins at or below `index`.
    pub(crate) fn floor(&self, index: u64) -> Option<&Page> {
        let (group, above) = self.locate(index);
        Some(&self.groups.get(group)?[above.checked_sub(1)?].page)
    }

    /// The first page that begins above `index`.
    pub(crate) fn above(&self, index: u64) -> Option<&Page> {
        let (group, above) = self.locate(index);
        let slot = self.groups.get(group)?.get(above);
        Some(&slot.or_else(|| self.groups.get(group + 1)?.first())?.page)
    }

    /// The pages that may hold elements within a range of indexes.
    pub(crate) fn range(
        &self,
        indexes: &Range<u64>,
    ) -> impl DoubleEndedIterator<Item = &Page> + use<'_> {
        let (low_group, low) = self.locate(indexes.start);
        let (high_group, high) = self.locate(indexes.end);
        let groups = self.groups.iter().enumerate().take(high_group + 1).skip(low_group);
        groups.flat_map(move |(at, group)| {
            let start = if at == low_group { low.saturating_sub(1) } else { 0 };
            let end = if at == high_group { high } else { group.len() };
            group[start..end].iter().map(|slot| &*slot.page)
        })
    }

    /// Adds a page.
    pub(crate) fn insert(&mut self, page: Page) {
        let first = page.first();
        if self.groups.is_empty() {
            buffer::insert(&mut self.groups, 0, Vec::new());
        }
        self.page_count += 1;
        self.bytes += page.heap_bytes();
        let (at, above) = self.locate(first);
        let group = &mut self.groups[at];
        self.bytes -= buffer::heap_bytes(group);
        debug_assert!(above == 0 || group[above - 1].page.last() < first, "pages do not overlap");
        buffer::insert(group, above, Slot { first, page: Arc::new(page) });
        let upper = (group.len() > GROUP_MAX).then(|| group.split_off(GROUP_MAX / 2));
        buffer::resize_for(group, group.len());
        self.bytes += buffer::heap_bytes(group);
        if let Some(upper) = upper {
            self.bytes += buffer::heap_bytes(&upper);
            buffer::insert(&mut self.groups, at + 1, upper);
        }
    }

    /// Takes out the page that begins at `first`, which must exist.
    pub(crate) fn remove(&mut self, first: u64) -> Arc<Page> {
        let (at, above) = self.locate(first);
        let group = &mut self.groups[at];
        self.bytes -= buffer::heap_bytes(group);
        let page = buffer::remove(group, above - 1).page;
        self.bytes += buffer::heap_bytes(group);
        if group.is_empty() {
            buffer::remove(&mut self.groups, at);
        }
        self.page_count -= 1;
        self.bytes -= page.heap_bytes();
        page
    }

    /// Changes the page that begins at `first`, which must exist. A shared page is copied.
    pub(crate) fn edit(&mut self, first: u64, change: impl FnOnce(&mut Page)) {
        let (at, above) = self.locate(first);
        let slot = &mut self.groups[at][above - 1];
        self.bytes -= slot.page.heap_bytes();
        change(Arc::make_mut(&mut slot.page));
        self.bytes += slot.page.heap_bytes();
        slot.first = slot.page.first();
    }

    /// Moves the buffers of unshared pages. `next` is `group * GROUP_MAX + slot`.
    pub(crate) fn defrag(&mut self, next: &mut usize, step: &mut Defrag<'_>) -> Progress {
        step.each(next, self.groups.len() * GROUP_MAX, |step, at| {
            let group = &mut self.groups[at / GROUP_MAX];
            if at % GROUP_MAX == 0 {
                step.vec(group);
            }
            let slot = group.get_mut(at % GROUP_MAX);
            if let Some(page) = slot.and_then(|slot| Arc::get_mut(&mut slot.page)) {
                page.defrag(step);
            }
        })
    }

    /// The group for `index`, and the number of its pages that begin at or below `index`.
    fn locate(&self, index: u64) -> (usize, usize) {
        let is_passed = |slot: &Slot| slot.first <= index;
        let groups = self.groups.partition_point(|group| group.first().is_some_and(is_passed));
        let at = groups.saturating_sub(1);
        (at, self.groups.get(at).map_or(0, |group| group.partition_point(is_passed)))
    }
}

#[cfg(test)]
impl Directory {
    /// Checks the invariants, and the counted bytes against the capacities.
    pub(crate) fn check(&self) {
        use ochre_base::memory::occupied;

        let mut bytes = occupied(self.groups.capacity() * size_of::<Vec<Slot>>());
        let mut pages = 0;
        let mut last = None;
        for group in &self.groups {
            assert!((1..=GROUP_MAX).contains(&group.len()));
            bytes += occupied(group.capacity() * size_of::<Slot>());
            for Slot { first, page } in group {
                page.check();
                assert!(*first == page.first() && last < Some(*first));
                pages += 1;
                last = Some(page.last());
                bytes += page.heap_bytes();
            }
        }
        assert_eq!((self.page_count, self.heap_bytes()), (pages, bytes));
    }
}
