//! A shard's record of the keys that are written while a recovery runs.
//!
//! The record is kept and read under the shard's lock. So a recovery sees every write that came before
//! its own, even if the key has been deleted again. No key of such a shard is detached.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;

use crate::shard::DbIndex;

/// The changes of one shard since a recovery began.
#[derive(Debug, Default)]
pub struct Written {
    keys: RefCell<HashSet<(DbIndex, Box<[u8]>)>>,
    has_flush: Cell<bool>,
}

impl Written {
    #[cold]
    pub(crate) fn note(&self, db: DbIndex, key: &[u8]) {
        self.keys.borrow_mut().insert((db, key.into()));
    }

    pub(crate) fn note_flush(&self) {
        self.has_flush.set(true);
    }

    /// Whether a key has been written.
    pub fn contains(&self, db: DbIndex, key: &[u8]) -> bool {
        self.keys.borrow().contains(&(db, key.into()))
    }

    /// Whether a database has been flushed or swapped.
    pub fn has_flush(&self) -> bool {
        self.has_flush.get()
    }

    /// Drops the recovery's own write, so that the record does not grow with the restored keys.
    pub fn forget(&self, db: DbIndex, key: &[u8]) {
        self.keys.borrow_mut().remove(&(db, key.into()));
    }
}
