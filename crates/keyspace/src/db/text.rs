//! A string value in any of its stored forms, and the one way to its bytes.

use std::sync::Arc;

use ochre_base::num::{I64_TEXT_MAX, format_i64, parse_i64};

use crate::compression::Compressed;

/// A borrowed string value.
#[derive(Clone, Copy, Debug)]
pub enum Text<'a> {
    /// A string stored inline in the entry.
    Bytes(&'a [u8]),
    /// A string stored as an integer.
    Int(i64),
    /// A large string, which a reply may share instead of copying.
    Blob(&'a Arc<Vec<u8>>),
    /// A compressed string.
    Compressed(Compressed<'a>),
}

/// Room for the bytes of a string that is stored in another form.
#[derive(Debug, Default, Clone)]
pub struct TextBuffer {
    digits: [u8; I64_TEXT_MAX],
    decompressed: Vec<u8>,
}

impl<'a> Text<'a> {
    /// The bytes of the string.
    #[inline]
    pub fn bytes(self, buffer: &'a mut TextBuffer) -> &'a [u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Int(n) => format_i64(n, &mut buffer.digits),
            Self::Blob(blob) => blob,
            Self::Compressed(value) => value.decompress(&mut buffer.decompressed),
        }
    }

    /// The length of the string, in bytes. O(1).
    #[inline]
    pub fn length(self) -> usize {
        match self {
            Self::Compressed(value) => value.length(),
            _ => self.bytes(&mut TextBuffer::default()).len(),
        }
    }

    /// The integer that the string spells, if any.
    #[inline]
    pub fn integer(self) -> Option<i64> {
        match self {
            Self::Int(n) => Some(n),
            // After APPEND or SETRANGE, a raw string may hold a valid integer.
            Self::Bytes(bytes) => parse_i64(bytes),
            Self::Blob(_) | Self::Compressed(_) => None,
        }
    }
}
