//! The bytes of a log record that is still being built.
//!
//! The record of a script or transaction can be as large as the data. So it is kept in chunks: it is
//! never copied to grow, and the log takes its full chunks over. A chunk ends only between two commands.

use std::borrow::Cow;

use crate::log::recycle;

/// Size from which a chunk takes no further command, in bytes.
const CHUNK: usize = 256 * 1024;

/// Size from which the log takes the last chunk over too, in bytes. A smaller one is cheaper to copy.
const KEPT_MIN: usize = 32 * 1024;

/// The encoded commands of one record.
#[derive(Debug, Default)]
pub struct RecordBytes {
    full: Vec<Vec<u8>>,
    /// Bytes of the chunks in `full`. This is the offset of `last` in the record.
    full_len: usize,
    /// The last chunk, which has all bytes since [`RecordBytes::begin_command`].
    pub last: Vec<u8>,
}

impl RecordBytes {
    /// Begins a new chunk if the last one is full.
    #[inline]
    pub fn begin_command(&mut self) {
        if self.last.len() >= CHUNK {
            self.seal();
        }
    }

    #[cold]
    fn seal(&mut self) {
        let mut chunk = std::mem::take(&mut self.last);
        chunk.shrink_to_fit();

        self.full_len += chunk.len();
        self.full.push(chunk);
    }

    /// The size of the record, in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.full_len + self.last.len()
    }

    /// Whether the record has no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The offset of `last` in the record.
    pub(crate) fn last_offset(&self) -> usize {
        self.full_len
    }

    /// Passes each chunk to `each`, the full ones for good. [`RecordBytes::clear`] must follow.
    #[inline]
    pub(crate) fn consume(&mut self, mut each: impl FnMut(Cow<'_, [u8]>)) {
        if self.last.len() >= KEPT_MIN {
            self.seal();
        }
        for chunk in &mut self.full {
            each(Cow::Owned(std::mem::take(chunk)));
        }
        each(Cow::Borrowed(&self.last));
    }

    /// Removes all bytes.
    #[inline]
    pub fn clear(&mut self) {
        if self.full_len > 0 {
            *self = Self::default();
        }
        recycle(&mut self.last);
    }
}

impl From<&[u8]> for RecordBytes {
    fn from(bytes: &[u8]) -> Self {
        Self { last: bytes.to_vec(), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// R2.1
    #[test]
    fn the_log_copies_only_a_small_record() {
        for (len, copied) in [(1000, 1000), (77_000, 0), (1 << 20, 0)] {
            let mut borrowed = 0;
            RecordBytes::from(&vec![7; len][..]).consume(|chunk| {
                if let Cow::Borrowed(bytes) = chunk {
                    borrowed += bytes.len();
                }
            });
            assert_eq!(borrowed, copied);
        }
    }
}
