//! One zstd dictionary, and the stored form of a string that it has compressed.
//!
//! ```text
//! 0     the dictionary's ID
//! 1..   a zstd frame, whose header has the length of the string
//! ```

use std::cell::RefCell;

use ochre_base::memory;
use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

use super::training::Store;

const LEVEL: i32 = 1;
/// The largest dictionary, in bytes.
const DICTIONARY_BYTES: usize = 128 << 10;
/// A sample below this size serves as the dictionary itself.
const TRAINING_BYTES_MIN: usize = 32 << 10;
/// The memory that zstd's trainer needs, with some to spare.
const TRAINER_BYTES: usize = 20 << 20;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::default();
}

/// A dictionary, prepared for both directions.
pub struct Dictionary {
    /// The number that values store. No other live dictionary of the server has it.
    pub(crate) id: u8,
    /// A number that is higher for each later dictionary.
    pub(crate) version: u64,
    encoder: CDict<'static>,
    decoder: DDict<'static>,
}

impl std::fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dictionary").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Dictionary {
    /// Trains on values that lie one after another in `bytes`. `None` if zstd has no memory.
    /// If the process lacks room for the trainer, the first values serve as a weaker dictionary.
    pub(super) fn train(bytes: &[u8], lengths: &[usize], store: &impl Store) -> Option<Self> {
        let mut content = Vec::with_capacity((bytes.len() / 8).min(DICTIONARY_BYTES));
        if bytes.len() >= TRAINING_BYTES_MIN
            && store.has_room(TRAINER_BYTES)
            && zstd_safe::train_from_buffer(&mut content, bytes, lengths).is_ok_and(|len| len > 8)
        {
            // This is zstd's own ID (RFC 8878, section 5). Frames leave out an ID of 0.
            content[4..8].fill(0);
        } else {
            // The zeros keep a client's bytes from being read as the header of a dictionary.
            content = [&[0; 8], &bytes[..bytes.len().min(DICTIONARY_BYTES)]].concat();
        }

        let encoder = CDict::try_create(&content, LEVEL)?;
        let dictionary = Self { id: 0, version: 0, encoder, decoder: DDict::try_create(&content)? };
        memory::add(dictionary.heap_bytes());
        Some(dictionary)
    }

    /// zstd does not use the counting allocator.
    pub(super) fn heap_bytes(&self) -> usize {
        self.encoder.sizeof() + self.decoder.sizeof()
    }

    /// The stored form of a string; `None` unless it saves an eighth.
    pub(crate) fn compress(&self, text: &[u8]) -> Option<Vec<u8>> {
        let mut stored = vec![self.id; 1 + zstd_safe::compress_bound(text.len())];
        let frame_len = COMPRESSOR
            .with_borrow_mut(|it| it.compress_using_cdict(&mut stored[1..], text, &self.encoder));

        stored.truncate(1 + frame_len.ok()?);
        (stored.len() <= text.len() - text.len() / 8).then_some(stored)
    }
}

impl Drop for Dictionary {
    fn drop(&mut self) {
        memory::sub(self.heap_bytes());
    }
}

/// A borrowed compressed string.
#[derive(Clone, Copy, Debug)]
pub struct Compressed<'a> {
    pub(crate) dictionary: &'a Dictionary,
    pub(crate) stored: &'a [u8],
}

impl Compressed<'_> {
    /// The length of the original string, in bytes.
    pub(crate) fn length(self) -> usize {
        let length = zstd_safe::get_frame_content_size(&self.stored[1..]);
        length.ok().flatten().expect("each frame has its length") as usize
    }

    /// Replaces the content of `out` by the original string.
    #[inline(never)]
    pub(crate) fn decompress(self, out: &mut Vec<u8>) -> &[u8] {
        assert_eq!(self.stored[0], self.dictionary.id, "a value keeps its dictionary");
        out.clear();
        out.reserve(self.length());

        let decoder = &self.dictionary.decoder;
        DECOMPRESSOR
            .with_borrow_mut(|it| it.decompress_using_ddict(out, &self.stored[1..], decoder))
            .expect("only this process makes frames");
        out
    }
}
