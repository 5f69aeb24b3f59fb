//! Splitting a file into raw records must yield the same keys as direct decoding, for every type
//! and version, and must tolerate malformed input.

use std::io::Read;

use ochre_base::cases;
use ochre_base::rng::Rng;
use ochre_types::limits::Limits;

use super::files::file;
use super::old::old_payloads;
use super::{DIALECTS, facts, loaded};
use crate::reader::key_of;
use crate::{Item, LoadError, Loaded, LongRecords, Piece, RdbReader, ReadOptions, Records};

/// Decodes a file's keys from raw records in batches of `batch`. Also returns the number of non-key
/// items.
fn through_records(bytes: &[u8], batch: usize) -> Result<(Vec<Loaded>, usize), LoadError> {
    let options = ReadOptions { size: Some(bytes.len() as u64), ..ReadOptions::default() };
    let mut reader = RdbReader::new(bytes, options)?;
    let mut keys = Vec::new();
    let mut others = 0;
    let mut pending = Vec::new();
    let mut count = 0;
    loop {
        let piece = reader.next_piece(&mut pending)?;
        let over = matches!(piece, Piece::Item(Item::End));
        match piece {
            Piece::Record => count += 1,
            Piece::Item(Item::Key(_)) => panic!("keys come as records"),
            Piece::Foreign(key) => return Err(LoadError::Module(key.module_type)),
            Piece::Item(_) => others += 1,
        }
        if over || count == batch {
            let mut records = Records::new(&pending, reader.family(), &Limits::default());
            while let Some(key) = records.next_key()? {
                keys.push(key);
            }
            assert_eq!(records.offset(), pending.len() as u64);
            pending.clear();
            count = 0;
        }
        if over {
            let mut rest = Vec::new();
            let (ahead, mut behind) = reader.into_rest();
            rest.extend(ahead);
            behind.read_to_end(&mut rest)?;
            assert!(rest.is_empty());
            return Ok((keys, others));
        }
    }
}

fn at_once(bytes: &[u8]) -> Result<(Vec<Loaded>, usize), LoadError> {
    let mut reader = RdbReader::new(bytes, ReadOptions::default())?;
    let mut keys = Vec::new();
    let mut others = 0;
    loop {
        match reader.next_item()? {
            Item::Key(key) => keys.push(key),
            Item::End => return Ok((keys, others + 1)),
            _ => others += 1,
        }
    }
}

#[test]
fn raw_records_decode_to_the_keys_of_the_file() {
    for dialect in DIALECTS {
        let bytes = file(dialect, true, "");
        let (expected, others) = at_once(&bytes).unwrap();
        for batch in [1, 3, usize::MAX] {
            let (found, found_others) = through_records(&bytes, batch).unwrap();
            assert_eq!(found_others, others);
            assert_eq!(found.len(), expected.len());
            for (found, expected) in found.iter().zip(&expected) {
                assert_eq!((&found.key, found.meta), (&expected.key, expected.meta));
                assert_eq!(facts(loaded(&found.value)), facts(loaded(&expected.value)));
            }
        }
    }
}

/// Returns at most seven bytes at a time, so that the reader looks at the length of a record often.
struct Trickle<'a>(&'a [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
        self.0.by_ref().take(7).read(buf)
    }
}

/// The keys of a file, and the number of those that came decoded.
fn with_long_records(
    bytes: &[u8],
    long_records: LongRecords,
) -> Result<(Vec<Loaded>, usize), LoadError> {
    let options = ReadOptions { long_records, ..ReadOptions::default() };
    let mut reader = RdbReader::new(Trickle(bytes), options)?;
    let mut keys = Vec::new();
    let mut decoded = 0;
    loop {
        let mut record = b"earlier".to_vec();
        match reader.next_piece(&mut record)? {
            Piece::Record => keys.extend(
                Records::new(&record[7..], reader.family(), &Limits::default()).next_key()?,
            ),
            Piece::Item(Item::Key(key)) => {
                assert_eq!(record, b"earlier");
                keys.push(key);
                decoded += 1;
            }
            Piece::Item(Item::End) => {
                assert_eq!(reader.offset(), bytes.len() as u64);
                return Ok((keys, decoded));
            }
            Piece::Foreign(_) | Piece::Item(_) => {}
        }
    }
}

#[test]
fn long_records_are_decoded_or_skipped_in_place_and_count_for_the_checksum() {
    for dialect in DIALECTS {
        let mut bytes = file(dialect, true, "");
        let (expected, _) = at_once(&bytes).unwrap();

        let (found, decoded) = with_long_records(&bytes, LongRecords::Decoded(40)).unwrap();
        assert!((1..expected.len()).contains(&decoded));
        assert_eq!(found.len(), expected.len());
        for (found, expected) in found.iter().zip(&expected) {
            assert_eq!((&found.key, found.meta), (&expected.key, expected.meta));
            assert_eq!(facts(loaded(&found.value)), facts(loaded(&expected.value)));
        }
        let (short, _) = with_long_records(&bytes, LongRecords::Skipped(40)).unwrap();
        assert_eq!(short.len(), expected.len() - decoded);

        *bytes.last_mut().unwrap() ^= 1;
        for long in [LongRecords::Decoded(40), LongRecords::Skipped(40)] {
            assert!(matches!(with_long_records(&bytes, long), Err(LoadError::Checksum { .. })));
        }
    }
}

#[test]
fn a_long_record_of_an_unknown_module_is_foreign() {
    let mut bytes = b"REDIS0009\x07\x01k\x81\x01\x02\x03\x04\x05\x06\x07\x08\x05\x3f".to_vec();
    bytes.extend([b'x'; 63]);
    bytes.extend(b"\0\xff\0\0\0\0\0\0\0\0");

    for long_records in [LongRecords::Decoded(20), LongRecords::Skipped(20)] {
        let options = ReadOptions { long_records, ..ReadOptions::default() };
        let mut reader = RdbReader::new(Trickle(&bytes), options).unwrap();
        let mut next = || reader.next_piece(&mut Vec::new()).unwrap();
        assert!(matches!(next(), Piece::Foreign(foreign) if foreign.key == b"k"));
        assert!(matches!(next(), Piece::Item(Item::End)));
    }
}

/// Skipping finds the end of each legacy type, stored as the only key of a file.
#[test]
fn skipping_an_old_encoding_stops_at_its_end() {
    for (body, version) in old_payloads() {
        let mut bytes = match version {
            80 => b"VALKEY080".to_vec(),
            _ => format!("REDIS{version:04}").into_bytes(),
        };
        bytes.extend_from_slice(&[253, 1, 0, 0, 0, body[0], 1, b'k']);
        bytes.extend_from_slice(&body[1..]);
        bytes.extend_from_slice(&[255, 0, 0, 0, 0, 0, 0, 0, 0]);
        if version < 5 {
            bytes.truncate(bytes.len() - 8);
        }
        let (keys, _) = through_records(&bytes, 1).unwrap_or_else(|error| {
            panic!("type {} of version {version}: {error}", body[0]);
        });
        assert_eq!(keys.len(), 1, "type {}", body[0]);
        assert_eq!((&keys[0].key[..], keys[0].meta.expire_at_ms), (&b"k"[..], Some(1000)));
        assert_eq!(key_of(&bytes[9..]).unwrap(), b"k");
    }
}

/// On arbitrary bytes, skipping and decoding both terminate and agree on validity.
#[test]
fn direct_and_raw_record_decoding_refuse_the_same_corrupt_files() {
    let bytes = file(DIALECTS[2].compress(false), false, "many noise plain");
    let mut rng = Rng::new(7);
    for _ in 0..cases::count(3000) {
        let mut changed = bytes.clone();
        let at = rng.below(changed.len() as u64) as usize;
        changed[at] ^= 1 << rng.below(8);
        let one = at_once(&changed);
        let other = through_records(&changed, 4);
        // Trailing bytes, which only one reader examines, are not part of the file.
        assert_eq!(one.is_ok(), other.is_ok(), "byte {at}: {one:?} {other:?}");
    }
    for end in (0..bytes.len()).step_by(cases::stride()) {
        assert!(through_records(&bytes[..end], 4).is_err(), "cut at {end}");
    }
}
