//! Buffers of bytes.

/// Resizes `bytes` to `len`, and fills the new part with zeros.
///
/// Use it in place of `Vec::resize` for large buffers. That generic function is compiled with its
/// caller, and without optimization it takes 20 ms for a megabyte. This crate is always optimized.
#[inline(never)]
pub fn resize_zeroed(bytes: &mut Vec<u8>, len: usize) {
    bytes.resize(len, 0);
}
