//! A string, or the value of a hash field, in any of its stored forms, and the one way to its bytes.

use std::sync::Arc;

use ochre_base::num::{I64_TEXT_MAX, format_i64, parse_i64};

use crate::compression::Compressed;
use crate::packed::Entry;

/// A borrowed string value.
#[derive(Clone, Copy, Debug)]
pub enum Text<'a> {
    /// A string stored as it is.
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

impl<'a> From<Entry<'a>> for Text<'a> {
    #[inline]
    fn from(entry: Entry<'a>) -> Self {
        match entry {
            Entry::Str(bytes) => Self::Bytes(bytes),
            Entry::Int(n) => Self::Int(n),
        }
    }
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

    /// The string as an element of a collection.
    #[inline]
    pub fn entry(self, buffer: &'a mut TextBuffer) -> Entry<'a> {
        match self {
            Self::Int(n) => Entry::Int(n),
            _ => Entry::Str(self.bytes(buffer)),
        }
    }

    /// The stored form, if the string is compressed.
    #[inline]
    pub fn compressed(self) -> Option<Compressed<'a>> {
        if let Self::Compressed(value) = self { Some(value) } else { None }
    }

    /// A copy of the bytes of the string.
    pub fn to_vec(self) -> Vec<u8> {
        match self {
            Self::Compressed(value) => value.to_vec(),
            _ => self.bytes(&mut TextBuffer::default()).to_vec(),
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
