//! Memory that direct I/O can use.

use std::ops::{Deref, DerefMut, Range};

use ochre_base::ledger::{Held, holder};
use ochre_base::memory::occupied;

/// The unit of all reads and writes, in bytes.
pub(crate) const BLOCK: usize = 4096;

/// The whole blocks that hold `bytes` from `address` on.
pub(crate) fn span(address: u64, bytes: usize) -> Range<u64> {
    let block = BLOCK as u64;
    address - address % block..(address + bytes as u64).next_multiple_of(block)
}

/// A buffer that begins and ends at a multiple of [`BLOCK`].
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    bytes: Vec<u8>,
    range: Range<usize>,
    _held: Held<holder::Cold>,
}

impl Blocks {
    /// A buffer of `len` zeros.
    pub(crate) fn new(len: usize) -> Self {
        let bytes = vec![0; len + BLOCK];
        let start = bytes.as_ptr().addr().wrapping_neg() % BLOCK;
        Self { _held: Held::new(occupied(bytes.len())), bytes, range: start..start + len }
    }

    /// Borrows the first `len` bytes. A buffer that is too short is replaced.
    pub(crate) fn first(&mut self, len: usize) -> &mut [u8] {
        if self.len() < len {
            *self = Self::default();
            *self = Self::new(len);
        }
        &mut self[..len]
    }
}

impl Deref for Blocks {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.range.clone()]
    }
}

impl DerefMut for Blocks {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.range.clone()]
    }
}
