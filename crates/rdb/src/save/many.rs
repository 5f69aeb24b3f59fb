//! Encodes many keys in sequence, and stops compressing short strings when that saves no space.
//!
//! Failed attempts to compress short random strings can take much of a save's CPU time. So after
//! [`FAILURES_MAX`] short strings in a row fail to compress, only one in [`TRY_EVERY`] is tried, until
//! one succeeds. If one string in a hundred compresses, compression stays on most of the time;
//! below that, there is little to gain. Long strings are always tried, because LZF skips quickly
//! over incompressible data.
//!
//! Compression does not affect the loaded value. Encoding is O(value size) and cannot fail.

use super::{COMPRESS_ABOVE, encode_key, len_bytes, put_keyed, put_meta};
use crate::format::Dialect;
use crate::record::{KeyMeta, ValueRef};

/// Consecutive failed compression attempts before backing off.
const FAILURES_MAX: u32 = 512;
/// While backed off, one in this many short strings is tried.
const TRY_EVERY: u32 = 16;
/// Maximum length of a short string.
const SHORT_MAX: usize = 128;

/// A key encoder that adaptively skips compression of short strings.
#[derive(Debug)]
pub struct KeysEncoder {
    dialect: Dialect,
    /// Number of consecutive failed compression attempts.
    failures: u32,
    /// Number of strings since the last compression attempt.
    passed: u32,
}

impl KeysEncoder {
    /// Creates an encoder that starts by trying every string.
    pub fn new(dialect: Dialect) -> Self {
        Self { dialect, failures: 0, passed: 0 }
    }

    /// Sets the format of the next records.
    pub fn set_dialect(&mut self, dialect: Dialect) {
        self.dialect = dialect;
    }

    /// Appends a key's record, as [`encode_key`] does.
    pub fn encode(&mut self, out: &mut Vec<u8>, key: &[u8], value: ValueRef<'_>, meta: &KeyMeta) {
        let short = COMPRESS_ABOVE + 1..=SHORT_MAX;
        match value {
            ValueRef::Text(text)
                if self.dialect.compresses() && short.contains(&text.len().max(key.len())) =>
            {
                put_meta(out, meta);
                self.put_short(out, key, text);
            }
            _ => encode_key(out, key, value, meta, &self.dialect),
        }
    }

    /// Appends a key and its short string value, trying compression unless backed off.
    fn put_short(&mut self, out: &mut Vec<u8>, key: &[u8], text: &[u8]) {
        let value = ValueRef::Text(text);
        self.passed += 1;
        if self.failures >= FAILURES_MAX && self.passed < TRY_EVERY {
            return put_keyed(out, key, value, &self.dialect.compress(false));
        }
        self.passed = 0;
        let start = out.len();
        put_keyed(out, key, value, &self.dialect);
        let plain =
            1 + [key, text].map(|s| len_bytes(s.len() as u64) + s.len()).iter().sum::<usize>();
        let gains = out.len() - start < plain;
        self.failures = if gains { 0 } else { self.failures.saturating_add(1) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes that a record takes.
    fn size(encoder: &mut KeysEncoder, text: &[u8]) -> usize {
        let mut out = Vec::new();
        encoder.encode(&mut out, b"key", ValueRef::Text(text), &KeyMeta::default());
        out.len()
    }

    #[test]
    fn compression_is_tried_less_often_when_it_gains_nothing() {
        let random = b"0123456789abcdefghijklmnopqrstuv";
        let even = [b'a'; 32];
        let mut encoder = KeysEncoder::new(Dialect::REDIS_7_0);
        let plain = 1 + 4 + 33;
        let small = size(&mut encoder, &even);
        assert!(small < 20);
        for _ in 0..FAILURES_MAX {
            assert_eq!(size(&mut encoder, random), plain);
        }
        // A few strings stay uncompressed until the next attempt. All later ones are compressed.
        let sizes: Vec<usize> = (0..3 * TRY_EVERY).map(|_| size(&mut encoder, &even)).collect();
        let passed = TRY_EVERY as usize - 1;
        assert!(sizes[..passed].iter().all(|&size| size == plain));
        assert!(sizes[passed..].iter().all(|&size| size == small));
    }

    #[test]
    fn compression_is_always_tried_on_long_strings() {
        let mut encoder = KeysEncoder::new(Dialect::REDIS_7_0);
        for _ in 0..2 * FAILURES_MAX {
            size(&mut encoder, b"0123456789abcdefghijklmnopqrstuv");
        }
        assert!(size(&mut encoder, &[b'a'; SHORT_MAX + 1]) < 20);
    }

    #[test]
    fn keys_encoded_together_equal_keys_encoded_singly() {
        let meta = KeyMeta { expire_at_ms: Some(5), ..KeyMeta::default() };
        let mut encoder = KeysEncoder::new(Dialect::REDIS_7_0);
        for value in [ValueRef::Int(12), ValueRef::Text(&[b'a'; 40]), ValueRef::Text(b"short")] {
            let mut one = Vec::new();
            let mut other = Vec::new();
            encoder.encode(&mut one, &[b'k'; 30], value, &meta);
            encode_key(&mut other, &[b'k'; 30], value, &meta, &Dialect::REDIS_7_0);
            assert_eq!(one, other);
        }
    }
}
