//! Access to a thread's own cells that compiles to a load or a store.
//!
//! `LocalKey::get` and `set` stay calls through a pointer unless the whole program is optimized at once.
//! Each command uses a dozen of them.

use std::cell::Cell;
use std::thread::LocalKey;

/// A thread-local cell without a destructor.
pub(crate) trait LocalCell<T: Copy> {
    /// Stores `value`, and returns the old one.
    fn swap(&'static self, value: T) -> T;

    /// The present value.
    fn load(&'static self) -> T;

    /// Stores `value`.
    #[inline(always)]
    fn store(&'static self, value: T) {
        self.swap(value);
    }
}

const LIVES: &str = "a cell without a destructor lives as long as its thread";

impl<T: Copy> LocalCell<T> for LocalKey<Cell<T>> {
    #[inline(always)]
    fn swap(&'static self, value: T) -> T {
        self.try_with(|cell| cell.replace(value)).expect(LIVES)
    }

    #[inline(always)]
    fn load(&'static self) -> T {
        self.try_with(Cell::get).expect(LIVES)
    }
}
