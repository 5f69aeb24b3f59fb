//! One zstd dictionary, with the sizes of all values that it has compressed.

use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ochre_base::ledger::{Held, holder};
use ochre_base::memory;
use ochre_base::padded::CachePadded;
use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

use super::{HEADER_BYTES, SHORT_MAX, Sizes};

const LEVEL: i32 = 1;
/// The largest dictionary, in bytes.
const DICTIONARY_BYTES: usize = 128 << 10;
/// A sample below this size serves as the dictionary itself.
const TRAINING_BYTES_MIN: usize = 32 << 10;
/// The memory that zstd's trainer needs, with some to spare.
const TRAINER_BYTES: usize = 20 << 20;
/// Bytes from the middle of a long value that must shrink before the whole is tried.
const PROBE_BYTES: usize = 8 << 10;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::default();
}

/// A dictionary, prepared for both directions.
pub struct Dictionary {
    /// The number that values store. No other live dictionary of the server has it.
    pub id: u8,
    /// A number that is higher for each later dictionary.
    pub version: u64,
    encoder: CDict<'static>,
    decoder: DDict<'static>,
    /// The fields of [`Dictionary::sizes`].
    counts: CachePadded<[AtomicUsize; 3]>,
}

impl std::fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dictionary").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Fills `content` by zstd's trainer. Returns false if that has no room, or finds too little.
fn run_trainer(content: &mut Vec<u8>, bytes: &[u8], lengths: &[usize]) -> bool {
    // The trainer allocates from the C library, which nothing counts.
    let taken = Held::<holder::Server>::take(TRAINER_BYTES, || memory::add(TRAINER_BYTES));
    let Ok(((), held)) = taken else { return false };

    let is_trained = zstd_safe::train_from_buffer(content, bytes, lengths).is_ok_and(|len| len > 8);
    memory::sub(TRAINER_BYTES);
    drop(held);
    is_trained
}

impl Dictionary {
    /// Trains on values that lie one after another in `bytes`. `None` if zstd has no memory.
    /// If the process lacks room for the trainer, the first values serve as a weaker dictionary.
    pub fn train(bytes: &[u8], lengths: &[usize]) -> Option<Self> {
        let mut content = Vec::with_capacity((bytes.len() / 8).min(DICTIONARY_BYTES));
        if bytes.len() >= TRAINING_BYTES_MIN && run_trainer(&mut content, bytes, lengths) {
            // This is zstd's own ID (RFC 8878, section 5). Frames leave out an ID of 0.
            content[4..8].fill(0);
        } else {
            // The zeros keep a client's bytes from being read as the header of a dictionary.
            content = [&[0; 8], &bytes[..bytes.len().min(DICTIONARY_BYTES)]].concat();
        }

        let encoder = CDict::try_create(&content, LEVEL)?;
        let decoder = DDict::try_create(&content)?;
        let dictionary = Self { id: 0, version: 0, encoder, decoder, counts: Default::default() };
        memory::add(dictionary.heap_bytes());
        Some(dictionary)
    }

    /// The memory of zstd's tables, in bytes. The counting allocator does not see them.
    pub fn heap_bytes(&self) -> usize {
        self.encoder.sizeof() + self.decoder.sizeof()
    }

    /// The stored form of a value, without a tag or heat; `None` unless it saves an eighth.
    pub fn compress(&self, text: &[u8]) -> Option<Vec<u8>> {
        if text.len() > SHORT_MAX {
            self.compress(&text[text.len() / 2..][..PROBE_BYTES])?;
        }

        let mut stored = vec![0; HEADER_BYTES + zstd_safe::compress_bound(text.len())];
        stored[0] = self.id;
        let frame_len = COMPRESSOR.with_borrow_mut(|context| {
            context.compress_using_cdict(&mut stored[HEADER_BYTES..], text, &self.encoder)
        });

        stored.truncate(HEADER_BYTES + frame_len.ok()?);
        (stored.len() <= text.len() - text.len() / 8).then_some(stored)
    }

    /// Fills an empty buffer, which has room for the original value.
    pub(super) fn decompress(&self, frame: &[u8], out: &mut Vec<u8>) {
        DECOMPRESSOR
            .with_borrow_mut(|it| it.decompress_using_ddict(out, frame, &self.decoder))
            .expect("only this process makes frames");
    }

    /// The sizes of the values that need this dictionary. They may be a moment apart.
    pub fn sizes(&self) -> Sizes {
        let [values, raw, stored] = self.counts.each_ref().map(|it| it.load(Relaxed));
        Sizes { values, raw, stored }
    }

    pub(super) fn count(&self, Sizes { values, raw, stored }: Sizes) {
        for (count, added) in self.counts.iter().zip([values, raw, stored]) {
            count.fetch_add(added, Relaxed);
        }
    }

    pub(super) fn uncount(&self, Sizes { values, raw, stored }: Sizes) {
        for (count, removed) in self.counts.iter().zip([values, raw, stored]) {
            count.fetch_sub(removed, Relaxed);
        }
    }
}

impl Drop for Dictionary {
    fn drop(&mut self) {
        memory::sub(self.heap_bytes());
    }
}
