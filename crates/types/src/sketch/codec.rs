//! Helpers for the saved parts of sketches, and for the little-endian headers of SCANDUMP.

use crate::module::{Corrupt, NextPart, Part};

/// Receives the parts of a saved value.
pub(super) type Put<'a> = &'a mut dyn FnMut(Part<'_>);

pub(super) fn put_integers(put: Put<'_>, all: &[u64]) {
    for n in all {
        put(Part::Integer(*n));
    }
}

/// Reads the next `N` parts as integers.
pub(super) fn integers<const N: usize>(next: NextPart<'_>) -> Result<[u64; N], Corrupt> {
    let mut all = [0; N];
    for n in &mut all {
        *n = next()?.integer()?;
    }
    Ok(all)
}

/// A cursor over the unread bytes.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Corrupt> {
        let (head, tail) = self.bytes.split_first_chunk().ok_or(Corrupt)?;
        self.bytes = tail;
        Ok(*head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Corrupt> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Corrupt> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Corrupt> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Corrupt> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn f64(&mut self) -> Result<f64, Corrupt> {
        self.array().map(f64::from_le_bytes)
    }
}
