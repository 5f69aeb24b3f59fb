//! Vectors that never hold more memory than their content needs.
//!
//! Invariant: a vector that only [`resize_for`] sizes lies in the size class of its length. So its
//! heap bytes follow from its length, also after it is cloned, and it has nothing to trim.

use ochre_base::memory::occupied;

/// Gives a vector the capacity of the size class for `len` items. Call it before the vector grows
/// and after it has shrunk.
pub(crate) fn resize_for<T>(vec: &mut Vec<T>, len: usize) {
    let capacity = occupied(len * size_of::<T>()) / size_of::<T>();
    if vec.capacity() < len {
        vec.reserve_exact(capacity - vec.len());
    } else {
        vec.shrink_to(capacity);
    }
}

/// Inserts an item at position `at`.
pub(crate) fn insert<T>(vec: &mut Vec<T>, at: usize, item: T) {
    resize_for(vec, vec.len() + 1);
    vec.insert(at, item);
}

/// Removes the item at position `at`.
pub(crate) fn remove<T>(vec: &mut Vec<T>, at: usize) -> T {
    let item = vec.remove(at);
    resize_for(vec, vec.len());
    item
}

/// Heap bytes of a vector, without what its items own.
pub(crate) fn heap_bytes<T>(items: &[T]) -> usize {
    occupied(size_of_val(items))
}
