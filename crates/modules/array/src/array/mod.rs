//! The array: a map from indexes to strings, with a cursor for insertions.
//!
//! Elements lie in [`Page`]s, which a [`Directory`] orders. A page covers as wide a range of
//! indexes as its elements need, so gaps cost nothing. Access to one index is O(log N) for N
//! elements, and a range costs O(log N) plus the elements in it.
//!
//! A full page splits if an element falls inside it. An element beyond it begins a new page, so
//! appending fills pages completely. A page that has become small joins a neighbour.
//!
//! Invariants: indexes are below `u64::MAX`, so ranges can be half-open. An array in the keyspace
//! is not empty. Loading fails for parts that break either rule.
//!
//! Source of the rules for rings: behaviour of Redis 8.8.0.

use std::ops::Range;

use ochre_base::memory::occupied;
use ochre_base::token::{self, Stop};
use ochre_types::defrag::{Cursor, Defrag, Progress};
use ochre_types::module::{Corrupt, ModuleType, ModuleValue, NextPart, Part, RdbName};

use crate::directory::Directory;
use crate::double;
use crate::page::{Element, Entry, Page};

/// The descriptor of the array value type.
pub(crate) static TYPE: ModuleType = ModuleType {
    name: "array",
    encoding: "sliced-array",
    rdb: RdbName::ARRAY,
    is_portable: false,
    load,
    from_flat: None,
};

/// The range of all valid indexes.
pub(crate) const ALL: Range<u64> = 0..u64::MAX;

/// A sparse array.
#[derive(Debug, Clone, Default)]
pub(crate) struct Array {
    pages: Directory,
    count: u64,
    /// The index after the last insertion, or 0 if there was none. At `u64::MAX` no index is left.
    pub(crate) cursor: u64,
}

impl Array {
    /// Number of elements.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The highest index plus one.
    pub(crate) fn len(&self) -> u64 {
        self.pages.floor(u64::MAX).map_or(0, |page| page.last() + 1)
    }

    /// The pages, for statistics.
    pub(crate) fn pages(&self) -> &Directory {
        &self.pages
    }

    /// The element at `index`.
    pub(crate) fn get(&self, index: u64) -> Option<Element<'_>> {
        self.pages.floor(index)?.get(index)
    }

    /// The entries within a range of indexes.
    pub(crate) fn range(&self, indexes: Range<u64>) -> impl DoubleEndedIterator<Item = Entry<'_>> {
        self.pages.range(&indexes).flat_map(move |page| page.entries(page.positions(&indexes)))
    }

    /// Number of elements within a range of indexes. O(pages in the range).
    pub(crate) fn count_within(&self, indexes: &Range<u64>) -> u64 {
        self.pages.range(indexes).map(|page| page.positions(indexes).len() as u64).sum()
    }

    /// Stores an element at an index below `u64::MAX`. Returns whether the index was empty.
    pub(crate) fn set(&mut self, index: u64, element: Element<'_>) -> bool {
        debug_assert!(ALL.contains(&index));
        let entry = (index, element);
        let below = self.pages.floor(index);
        let around = below.filter(|page| index <= page.last());
        let is_new = around.is_none_or(|page| page.find(index).is_none());

        let has_room = |page: &&Page| page.can_take(entry);
        // Pages must not overlap, so an index inside a page can go into that page only.
        let host = match around {
            Some(_) => around.filter(has_room),
            None => below.filter(has_room).or_else(|| self.pages.above(index).filter(has_room)),
        };
        match (host.map(Page::first), around.map(Page::first)) {
            (Some(host), _) => self.pages.edit(host, |page| page.set(entry)),
            (None, Some(full)) => {
                let full = self.pages.remove(full);
                Page::pack_all(&full.all_with(entry), &mut |page| self.pages.insert(page));
            }
            (None, None) => self.pages.insert(Page::pack(&[entry])),
        }

        if is_new {
            self.count += 1;
        } else {
            self.join_if_small(index);
        }
        is_new
    }

    /// Removes the elements within a range of indexes, and returns their number.
    pub(crate) fn remove(&mut self, indexes: &Range<u64>) -> u64 {
        let before = self.count;
        // The pages are visited from the highest down.
        let mut end = indexes.end;
        while end > indexes.start
            && let Some(page) = self.pages.floor(end - 1)
        {
            let positions = page.positions(indexes);
            end = page.first();
            self.count -= positions.len() as u64;
            if positions.len() == page.count() {
                self.pages.remove(end);
            } else if !positions.is_empty() {
                self.pages.edit(end, |page| page.remove(&positions));
            }
        }
        if self.count < before {
            // Only the pages at the two ends can have shrunk.
            self.join_if_small(indexes.start);
            if let Some(above) = self.pages.above(indexes.start) {
                self.join_if_small(above.first());
            }
        }
        before - self.count
    }

    /// The index of the last insertion; without one, the highest index.
    pub(crate) fn newest(&self) -> u64 {
        self.cursor.checked_sub(1).unwrap_or_else(|| self.len().saturating_sub(1))
    }

    /// The `count` indexes that end at `newest`, oldest first, as two ranges because they may wrap
    /// around. `count` must not exceed the larger of the length and `newest + 1`.
    pub(crate) fn ending_at(&self, newest: u64, count: u64) -> [Range<u64>; 2] {
        let len = self.len();
        let end = newest + 1;
        [len - count.saturating_sub(end)..len, end.saturating_sub(count)..end]
    }

    /// Resizes the array to a ring of `size` indexes. If the array shrinks, or grows after
    /// wrapping, its newest elements move to the front in O(size). That move drops the elements
    /// older than the newest gap.
    ///
    /// Fails without a change if the command has no memory for the moved elements.
    pub(crate) fn fit_ring(&mut self, size: u64) -> Result<(), Stop> {
        let len = self.len();
        let has_wrapped = (1..len).contains(&self.cursor);
        if len == size || (len < size && !has_wrapped) {
            return Ok(());
        }
        let newest = self.newest() % len;
        let [older, newer] = self.ending_at(newest, size.min(len));
        let present = self.range(older.clone()).chain(self.range(newer.clone())).rev();
        let pairs = older.chain(newer).rev().zip(present);
        let kept = pairs.take_while(|(expected, (index, _))| expected == index).count();
        let mut ring = Self::default();
        for indexes in self.ending_at(newest, kept as u64) {
            for (_, element) in self.range(indexes) {
                ring.push(element);
                token::reserve(0)?;
            }
        }
        *self = ring;
        Ok(())
    }

    /// Stores an element at the cursor, which must be a valid index, and advances the cursor.
    pub(crate) fn push(&mut self, element: Element<'_>) {
        self.set(self.cursor, element);
        self.cursor += 1;
    }

    /// Joins the page at or below `index` with a neighbour, if it is small and one has room.
    fn join_if_small(&mut self, index: u64) {
        let Some(page) = self.pages.floor(index).filter(|page| page.is_small()) else { return };
        let first = page.first();
        let below = first.checked_sub(1).and_then(|index| self.pages.floor(index));
        let mut neighbours = below.into_iter().chain(self.pages.above(first));
        let Some(other) = neighbours.find(|other| page.can_join(other)).map(Page::first) else {
            return;
        };
        let low = self.pages.remove(first.min(other));
        let high = self.pages.remove(first.max(other));
        self.pages.insert(Page::pack(&Vec::from_iter(low.all().chain(high.all()))));
    }
}

impl ModuleValue for Array {
    fn module_type(&self) -> &'static ModuleType {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        occupied(size_of::<Self>()) + self.pages.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        self.pages.page_count()
    }

    fn share(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }

    fn save(&self, put: &mut dyn FnMut(Part<'_>)) {
        put(Part::Integer(self.count));
        put(Part::Integer(u64::from(self.cursor > 0)));
        if self.cursor > 0 {
            put(Part::Integer(self.cursor - 1));
        }
        for (index, element) in self.range(ALL) {
            put(Part::Integer(index));
            element.with_text(|text| put(Part::String(text.into())));
        }
    }

    fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        cursor.stage(0, |next| self.pages.defrag(next, step))
    }
}

/// Reads the parts described at [`RdbName::ARRAY`]. Like Redis, it accepts indexes in any order.
fn load(next: NextPart<'_>) -> Result<Box<dyn ModuleValue>, Corrupt> {
    let index = |part: Part<'_>| part.integer().ok().filter(|n| ALL.contains(n)).ok_or(Corrupt);
    let count = next()?.integer()?;
    let cursor = match next()?.integer()? {
        0 => 0,
        1 => index(next()?)? + 1,
        _ => return Err(Corrupt),
    };
    let mut array = Array { cursor, ..Array::default() };
    for _ in 0..count {
        let at = index(next()?)?;
        match next()? {
            Part::String(text) => array.set(at, Element::new(&text)),
            Part::Integer(n) => array.set(at, Element::Integer(n as i64)),
            Part::Double(x) => array.set(at, Element::new(&double::text(x))),
            Part::Float(_) => return Err(Corrupt),
        };
    }
    if count == 0 { Err(Corrupt) } else { Ok(Box::new(array)) }
}

#[cfg(test)]
mod tests;
