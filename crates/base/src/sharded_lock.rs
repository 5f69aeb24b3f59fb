//! A reader-writer lock whose readers share no cache line, like Linux's big-reader lock.
//!
//! Each reader has a mutex of its own, with a reference to the value. A writer takes those references
//! back, and a reader fetches its own again at its next visit. So a write costs only as much as the
//! readers that have come since the last one.
//!
//! Locks: the owner's mutex comes before a reader's.

use std::sync::Arc;

use ochre_os::sync::Mutex;

use crate::padded::CachePadded;

#[derive(Debug)]
struct Owner<T> {
    value: Arc<T>,
    /// The readers that have a reference.
    lent_to: Vec<u16>,
}

/// A value that numbered readers use at the same time. No visitor may use the lock again.
#[derive(Debug)]
pub struct ShardedLock<T> {
    owner: CachePadded<Mutex<Owner<T>>>,
    readers: Vec<CachePadded<Mutex<Option<Arc<T>>>>>,
}

impl<T> ShardedLock<T> {
    /// Creates the lock for the readers with numbers below `readers`.
    pub fn new(value: T, readers: usize) -> Self {
        Self {
            owner: CachePadded(Mutex::new(Owner { value: value.into(), lent_to: Vec::new() })),
            readers: (0..readers).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Visits the value. Only threads with the same number `reader` exclude each other.
    #[inline]
    pub fn read<R>(&self, reader: u16, visit: impl FnOnce(&T) -> R) -> R {
        let own = &self.readers[usize::from(reader)];
        if let Some(value) = &*own.lock() {
            return visit(value);
        }

        let mut owner = self.owner.lock();
        let mut own = own.lock();
        let value = own.get_or_insert_with(|| {
            owner.lent_to.push(reader);
            Arc::clone(&owner.value)
        });
        drop(owner);
        visit(value)
    }

    /// Visits the value without a number, for rare uses.
    pub fn inspect<R>(&self, visit: impl FnOnce(&T) -> R) -> R {
        visit(&self.owner.lock().value)
    }

    /// Changes the value, after all present readers have left.
    pub fn write<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut owner = self.owner.lock();
        for reader in owner.lent_to.drain(..) {
            *self.readers[usize::from(reader)].lock() = None;
        }
        change(Arc::get_mut(&mut owner.value).expect("no reader has a reference"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_sees_each_earlier_write() {
        let lock = &ShardedLock::new(0, 2);
        std::thread::scope(|scope| {
            for reader in [0, 0, 1] {
                scope.spawn(move || {
                    for _ in 0..10_000 {
                        let old = lock.write(|value| std::mem::replace(value, *value + 1));
                        assert!(lock.read(reader, |value| *value) > old);
                    }
                });
            }
        });
        assert_eq!(lock.inspect(|value| *value), 30_000);
    }
}
