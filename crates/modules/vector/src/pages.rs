//! A growable array of equally wide rows, in copy-on-write pages.
//!
//! A clone shares all pages, so it costs O(pages). The first write to a shared page copies that
//! page. A row never spans two pages.
//!
//! Invariants: there are just enough pages for the rows. Only a single page may be short: it
//! doubles as it fills, which keeps small arrays small. An index out of range may panic.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use ochre_base::memory::occupied;

/// Page size for rows that change often, in bytes.
pub(crate) const SMALL_PAGE: usize = 4 << 10;
/// Page size for vectors, in bytes. They are written once, and fewer pages are faster to share.
pub(crate) const LARGE_PAGE: usize = 64 << 10;
/// Size of the two reference counts in front of the content of an `Arc`.
const COUNTERS: usize = 16;

/// Heap bytes of the allocation behind an `Arc`.
pub(crate) fn arc_bytes<T>(shared: &Arc<[T]>) -> usize {
    occupied(COUNTERS + size_of_val::<[T]>(shared))
}

/// Heap bytes of a vector's buffer.
pub(crate) fn vec_bytes<T>(vec: &Vec<T>) -> usize {
    occupied(vec.capacity() * size_of::<T>())
}

/// Rows of `T`. Indexing gives the first cell of a row.
#[derive(Debug, Clone)]
pub(crate) struct Pages<T> {
    pages: Vec<Arc<[T]>>,
    /// Cells in a row.
    width: usize,
    /// Rows in a full page; at least 1.
    page_rows: u32,
    /// Number of rows.
    len: u32,
}

impl<T: Clone + Default> Pages<T> {
    /// Creates an empty array. A page has at most `page_bytes`, unless one row is larger.
    pub(crate) fn new(width: usize, page_bytes: usize) -> Self {
        let page_rows = (page_bytes - COUNTERS) / (width * size_of::<T>()).max(1);
        Self { pages: Vec::new(), width, page_rows: page_rows.max(1) as u32, len: 0 }
    }

    /// Number of rows.
    pub(crate) fn len(&self) -> u32 {
        self.len
    }

    /// The cells of a row.
    #[inline]
    pub(crate) fn row(&self, at: u32) -> &[T] {
        let (page, start) = self.locate(at);
        &self.pages[page][start..start + self.width]
    }

    /// The mutable cells of a row. Copies the page if it is shared.
    pub(crate) fn row_mut(&mut self, at: u32) -> &mut [T] {
        let (page, start) = self.locate(at);
        &mut Arc::make_mut(&mut self.pages[page])[start..start + self.width]
    }

    /// The mutable cells of a row, unless its page is shared or it does not exist.
    pub(crate) fn unshared(&mut self, at: u32) -> Option<&mut [T]> {
        let (page, start) = self.locate(at);
        Arc::get_mut(self.pages.get_mut(page)?)?.get_mut(start..start + self.width)
    }

    /// Appends a row of default cells. Returns its index.
    pub(crate) fn push(&mut self) -> u32 {
        let (page, start) = self.locate(self.len);
        if page == self.pages.len() {
            let rows = if page == 0 { 1 } else { self.page_rows as usize };
            if page == 0 {
                // A plain push would allocate room for four pages.
                self.pages.reserve_exact(1);
            }
            self.pages.push(std::iter::repeat_n(T::default(), rows * self.width).collect());
        } else if start == self.pages[page].len() {
            self.resize_first(self.page_rows.min(2 * self.len));
        }
        self.len += 1;
        debug_assert_eq!(self.pages.len(), self.len.div_ceil(self.page_rows) as usize);
        self.len - 1
    }

    /// Removes a row, and moves the last row to its index.
    pub(crate) fn swap_remove(&mut self, at: u32) {
        let last = self.len - 1;
        let cells: Vec<T> = self.row_mut(last).iter_mut().map(std::mem::take).collect();
        if at != last {
            for (cell, moved) in self.row_mut(at).iter_mut().zip(cells) {
                *cell = moved;
            }
        }
        self.len = last;
        self.pages.truncate(self.len.div_ceil(self.page_rows) as usize);
        if self.pages.len() * 4 < self.pages.capacity() {
            self.pages.shrink_to_fit();
        }
        if self.pages.len() == 1 && self.len as usize * self.width * 4 < self.pages[0].len() {
            self.resize_first(2 * self.len);
        }
    }

    /// Heap bytes of the pages, without what their cells own. O(1).
    pub(crate) fn heap_bytes(&self) -> usize {
        vec_bytes(&self.pages) + self.pages.len() * self.pages.first().map_or(0, arc_bytes)
    }

    /// The page of a row, and the index of its first cell there.
    #[inline]
    fn locate(&self, at: u32) -> (usize, usize) {
        ((at / self.page_rows) as usize, (at % self.page_rows) as usize * self.width)
    }

    fn resize_first(&mut self, rows: u32) {
        let cells = self.pages[0].iter().cloned().chain(std::iter::repeat_with(T::default));
        self.pages[0] = cells.take(rows as usize * self.width).collect();
    }
}

impl<T: Clone + Default> Index<u32> for Pages<T> {
    type Output = T;

    #[inline]
    fn index(&self, at: u32) -> &T {
        &self.row(at)[0]
    }
}

impl<T: Clone + Default> IndexMut<u32> for Pages<T> {
    fn index_mut(&mut self, at: u32) -> &mut T {
        &mut self.row_mut(at)[0]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pages_and_their_clones_equal_a_vec(steps: Vec<(u8, u32)>, width in 1..9usize) {
            let mut pages = Pages::<u32>::new(width, 96);
            let mut model = Vec::new();
            let mut copies = Vec::new();
            for (kind, n) in steps {
                if kind % 5 < 2 && !model.is_empty() {
                    pages.swap_remove(n % pages.len());
                    model.swap_remove(n as usize % model.len());
                } else {
                    let at = pages.push();
                    pages.row_mut(at).fill(n);
                    model.push(vec![n; width]);
                }
                copies.push((pages.clone(), model.clone()));
            }
            for (pages, model) in copies {
                prop_assert!((0..pages.len()).map(|at| pages.row(at)).eq(&model));
                let each: usize = pages.pages.iter().map(arc_bytes).sum();
                prop_assert_eq!(pages.heap_bytes(), each + vec_bytes(&pages.pages));
            }
        }
    }
}
