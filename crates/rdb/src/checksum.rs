//! CRC-64/REDIS: Jones' polynomial ad93d23594c935a9, reflected input and output, initial value 0,
//! no final XOR.
//!
//! Table-driven rather than carry-less multiplication. The library for the latter uses AVX-512,
//! which on some CPUs slowed down request processing during snapshots.

use crc::{CRC_64_REDIS, Crc, Digest, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// A running CRC-64.
#[derive(Clone)]
pub struct Crc64(Digest<'static, u64, Table<16>>);

impl std::fmt::Debug for Crc64 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Crc64({:016x})", self.sum())
    }
}

impl Default for Crc64 {
    fn default() -> Self {
        Self(CRC.digest())
    }
}

impl Crc64 {
    /// Updates the checksum with `bytes`.
    #[inline]
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum of all bytes added so far.
    pub fn sum(&self) -> u64 {
        self.0.clone().finalize()
    }

    /// Computes the checksum of `bytes`.
    pub fn of(bytes: &[u8]) -> u64 {
        CRC.checksum(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::Crc64;

    #[test]
    fn the_crc_has_its_published_check_value() {
        assert_eq!(Crc64::of(b"123456789"), 0xE9C6_D914_C4B8_D9CA);
        assert_eq!(Crc64::of(b""), 0);
        let mut parts = Crc64::default();
        for part in b"123456789".chunks(2) {
            parts.add(part);
        }
        assert_eq!(parts.sum(), Crc64::of(b"123456789"));
    }
}
