//! Items addressed by a 32-bit index: the large blocks of an arena, the large values of a database.
//!
//! The lowest free index is reused first, so that the end of the vector empties and can be trimmed.
//!
//! Invariant: `free` holds each vacant index once. It may also hold indices beyond the end, left by
//! a trim; they are discarded before the vector grows. An empty pool holds no memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ochre_base::memory::class;

use crate::defrag::{Defrag, Progress};

/// A vector that reuses the indices of removed items.
#[derive(Debug)]
pub struct Pool<T> {
    items: Vec<Option<T>>,
    free: BinaryHeap<Reverse<u32>>,
    len: u32,
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Pool<T> {
    /// An empty pool.
    pub const fn new() -> Self {
        Self { items: Vec::new(), free: BinaryHeap::new(), len: 0 }
    }

    /// One more than the highest index that may be in use.
    pub fn end(&self) -> usize {
        self.items.len()
    }

    /// The item at `index`.
    #[inline]
    pub fn get(&self, index: u32) -> Option<&T> {
        self.items.get(index as usize)?.as_ref()
    }

    /// Mutably borrows the item at `index`.
    #[inline]
    pub fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        self.items.get_mut(index as usize)?.as_mut()
    }

    /// Stores an item and returns its index. O(log vacancies).
    pub fn add(&mut self, item: T) -> u32 {
        self.len += 1;
        let end = self.items.len();
        if let Some(index) = self.vacancy_below(end as u32) {
            self.free.pop();
            debug_assert!(self.items[index as usize].is_none(), "a free index is in use");
            self.items[index as usize] = Some(item);
            return index;
        }
        // Any index still listed is beyond the end, and the push may put it to use.
        self.free.clear();
        if end == self.items.capacity() {
            let size = size_of::<Option<T>>();
            self.items.reserve_exact(class((end + 2) * size) / size - end);
        }
        self.items.push(Some(item));
        end as u32
    }

    /// Removes the item at `index`. O(log vacancies).
    pub fn take(&mut self, index: u32) -> Option<T> {
        let item = self.items.get_mut(index as usize)?.take()?;
        self.len -= 1;
        if self.len == 0 {
            *self = Self::new();
        } else {
            self.free.push(Reverse(index));
        }
        Some(item)
    }

    fn vacancy_below(&self, limit: u32) -> Option<u32> {
        self.free.peek().map(|lowest| lowest.0).filter(|&lowest| lowest < limit)
    }

    /// The index to which [`Pool::lower`] would move an item; `None` if moving it would not make
    /// the pool denser.
    pub fn lower_index(&self, index: u32) -> Option<u32> {
        // A pool without vacancies uses exactly the indices below `len`.
        if index < self.len || self.get(index).is_none() {
            return None;
        }
        self.vacancy_below(index)
    }

    /// Moves an item to a lower index, if that makes the pool denser, and returns the new index.
    pub fn lower(&mut self, index: u32) -> Option<u32> {
        let to = self.lower_index(index)?;
        *self.free.peek_mut()? = Reverse(index);
        self.items.swap(index as usize, to as usize);
        Some(to)
    }

    /// Releases the vacant positions at the end.
    pub fn trim(&mut self, step: &mut Defrag<'_>) -> Progress {
        while self.items.pop_if(|item| item.is_none()).is_some() {
            step.check_time()?;
        }
        if self.items.len() == self.len as usize {
            self.free = BinaryHeap::new();
        }
        step.vec(&mut self.items);
        Ok(())
    }

    /// Bytes of the vacant positions, or 0 if they are too few to be worth moving items.
    pub fn spare_bytes(&self) -> usize {
        let vacant = self.items.len() - self.len as usize;
        if vacant > self.items.len() / 4 { vacant * size_of::<Option<T>>() } else { 0 }
    }

    /// Heap bytes held, without those that the items own.
    pub fn heap_bytes(&self) -> usize {
        self.items.capacity() * size_of::<Option<T>>() + self.free.capacity() * size_of::<u32>()
    }
}
