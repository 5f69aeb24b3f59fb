//! A page: one node of a large collection, 1 to 4 KB, on its own allocation.
//!
//! Large sorted sets are made of pages so that growth never copies the whole. A
//! page has one owner, and all mutation goes through one method. Snapshots do not share pages: see
//! [`crate::capture`] for what they do instead.

use std::ops::Deref;

use crate::defrag::Defrag;

/// One node of a large collection.
#[derive(Debug, Clone)]
pub struct Page<T>(Box<T>);

impl<T> Page<T> {
    /// Moves `node` to a page of its own.
    #[inline]
    pub fn new(node: T) -> Self {
        Self(Box::new(node))
    }

    /// Mutably borrows the node. All mutation goes through here.
    #[inline]
    pub fn edit(&mut self) -> &mut T {
        &mut self.0
    }

    /// Moves the page out of a sparse slab. `empty` makes a placeholder node.
    pub(crate) fn defrag(&mut self, step: &mut Defrag<'_>, empty: impl FnOnce(&T) -> T) {
        step.boxed(&mut self.0, empty);
    }
}

impl<T> Deref for Page<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}
