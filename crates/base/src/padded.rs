//! Padding against false sharing.

/// A value with cache lines of its own. CPUs fetch lines of 64 bytes in pairs, or have lines of 128.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct CachePadded<T>(pub T);

impl<T> std::ops::Deref for CachePadded<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}
