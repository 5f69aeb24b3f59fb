//! The bytes of a log record that is still being built.
//!
//! The record of a script or transaction can be as large as the data. So it is kept in chunks: it is
//! never copied to grow, and the log takes its full chunks over. A chunk ends only between two commands.

use std::borrow::Cow;

use ochre_base::pool;

use crate::log::recycle;

/// Size from which a chunk takes no further command, in bytes.
const CHUNK: usize = 256 * 1024;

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
        pool::note_allocation(chunk.len());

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
        self.begin_command();
        for chunk in &mut self.full {
            pool::note_allocation(chunk.len());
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
