//! The end of a listpack element: its size, written so that it can be read backwards.
//!
//! Each byte has seven bits of the size, the last byte the lowest. All bytes but the first have bit 7 set.
//!
//! Servers disagree about three sizes, 2^14 - 1, 2^21 - 1 and 2^28 - 1. Before Redis 8.8 and Valkey 9.1
//! they have a leading zero byte. Each server computes the width from the size, so it misreads the
//! other form, and may crash. Source: redis#15151, valkey#3601.

/// The encoding of a listpack element's trailing length (backlen), for the sizes at which server
/// versions differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backlen {
    /// The backlen has a leading zero byte.
    Wide,
    /// The backlen has no leading zero byte, as in Redis 8.8 and Valkey 9.1.
    Short,
}

/// Length of the shortest string whose backlen differs between server versions.
pub const DISPUTED_FROM: usize = (1 << 14) - 1 - LONG_HEADER;
/// Header size of a listpack string of more than 4,095 bytes.
const LONG_HEADER: usize = 5;

#[inline]
fn is_disputed(size: usize) -> bool {
    matches!(size, 0x3FFF | 0x1F_FFFF | 0xFFF_FFFF)
}

/// Whether server versions encode the backlen differently for a string of this length.
pub fn has_two_forms(length: usize) -> bool {
    is_disputed(length + LONG_HEADER)
}

impl Backlen {
    /// The form of the backlen that begins with `first`.
    #[inline]
    pub fn of(first: u8) -> Self {
        if first == 0 { Self::Wide } else { Self::Short }
    }

    /// The bytes of the backlen for an element whose header and data have `size` bytes.
    #[inline]
    pub fn width(self, size: usize) -> usize {
        if size < 128 {
            return 1;
        }
        size.ilog2() as usize / 7 + 1 + usize::from(self == Self::Wide && is_disputed(size))
    }

    /// Appends the backlen for an element whose header and data have `size` bytes.
    #[inline]
    pub fn push(self, size: usize, out: &mut Vec<u8>) {
        if size < 128 {
            return out.push(size as u8);
        }
        let width = self.width(size);
        for place in (0..width).rev() {
            let bits = (size >> (7 * place)) as u8 & 0x7F;
            out.push(if place + 1 == width { bits } else { bits | 0x80 });
        }
    }
}
