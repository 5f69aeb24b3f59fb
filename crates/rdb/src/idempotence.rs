//! Persistence of a stream's deduplication state (XADD IDMP).
//!
//! Only Redis 8.6 and later have a stream encoding for this state. So it is written as an aux field before the key's
//! record; other servers skip unknown aux fields anywhere:
//!
//! ```text
//! FA "ochre-idmp":string content:string  [ the record of a key: expiry, .., type, key, stream ]
//!
//! content   duration:length max:length added:length duplicates:length
//!           messages:length [ producer:string message:string last.ms:length last.seq:length ]...
//! ```
//!
//! `duration` is in seconds, from 1 to 86,400, `max` from 1 to 10,000. Messages are grouped by
//! producer, oldest first. The field is part of the record and must be copied with it. A DUMP
//! payload holds only the value, so it omits the field.
//!
//! Failure: [`LoadError::Corrupt`] for malformed content, or if the next value is not a stream.

use std::io::Read;

use ochre_types::stream::{Idempotence, StreamId};

use crate::error::{LoadError, Result};
use crate::format::{Dialect, opcode};
use crate::load::Input;
use crate::save::{put_len, put_string};

/// Name of the aux field.
pub(crate) const NAME: &[u8] = b"ochre-idmp";

const BROKEN: LoadError = LoadError::Corrupt("what a stream remembers of messages");
/// The error for this aux field before a non-stream value.
pub(crate) const MISPLACED: LoadError =
    LoadError::Corrupt("what a stream remembers of messages, before no stream");

/// Maximum retention in seconds, as accepted by XCFGSET.
const DURATION_S_MAX: u64 = 86_400;
const COUNT_MAX: u64 = 10_000;
/// Minimum encoded size of a message, in bytes.
const LEAST: u64 = 4;

/// Appends the aux field that precedes the stream's record.
pub(crate) fn put(out: &mut Vec<u8>, seen: &Idempotence, dialect: &Dialect) {
    let mut content = Vec::new();
    for n in [u64::from(seen.duration_s), u64::from(seen.max_count), seen.added, seen.duplicates] {
        put_len(&mut content, n);
    }
    put_len(&mut content, seen.message_count() as u64);
    for (producer, message, id) in seen.iter() {
        put_string(&mut content, producer, dialect);
        put_string(&mut content, message, dialect);
        put_len(&mut content, id.ms);
        put_len(&mut content, id.seq);
    }
    out.push(opcode::AUX);
    put_string(out, NAME, dialect);
    put_string(out, &content, dialect);
}

/// Parses the aux field's content.
pub(crate) fn read(content: &[u8]) -> Result<Idempotence> {
    let mut input = Input::of_slice(content);
    let mut seen = read_limits(&mut input)?;
    let added = input.read_len()?;
    let duplicates = input.read_len()?;
    for _ in 0..input.count(LEAST)? {
        let producer = input.string()?;
        read_message(&mut input, &producer, &mut seen)?;
    }
    seen.added = added;
    seen.duplicates = duplicates;
    if input.is_done() { Ok(seen) } else { Err(BROKEN) }
}

/// Reads the deduplication state at the end of a stream from Redis 8.6 or later. Returns `None` if
/// deduplication was never used.
pub(crate) fn read_of_redis<R: Read>(input: &mut Input<R>) -> Result<Option<Idempotence>> {
    let mut seen = read_limits(input)?;
    for _ in 0..input.count(2)? {
        let producer = input.string()?;
        for _ in 0..input.count(3)? {
            read_message(input, &producer, &mut seen)?;
        }
    }
    seen.added = input.read_len()?;
    seen.duplicates = input.read_len()?;
    let unused = Idempotence::default();
    let is_used = seen.added != 0
        || seen.message_count() != 0
        || seen.duration_s != unused.duration_s
        || seen.max_count != unused.max_count;
    Ok(is_used.then_some(seen))
}

fn read_limits<R: Read>(input: &mut Input<R>) -> Result<Idempotence> {
    let mut limit = |max: u64| match input.read_len()? {
        n if (1..=max).contains(&n) => u32::try_from(n).map_err(|_| BROKEN),
        _ => Err(BROKEN),
    };
    let mut seen = Idempotence::default();
    seen.configure(Some(limit(DURATION_S_MAX)?), Some(limit(COUNT_MAX)?));
    Ok(seen)
}

fn read_message<R: Read>(
    input: &mut Input<R>,
    producer: &[u8],
    seen: &mut Idempotence,
) -> Result<()> {
    let message = input.string()?;
    let id = StreamId::new(input.read_len()?, input.read_len()?);
    // At time 0 nothing has expired. The next message drops expired IDs.
    seen.record(producer, &message, id, 0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use ochre_types::limits::Limits;
    use ochre_types::stream::Stream;
    use ochre_types::value::Value;

    use super::*;
    use crate::reader::key_of;
    use crate::{
        Item, KeyMeta, LoadedValue, Piece, RdbReader, RdbWriter, ReadOptions, Records, ValueRef,
    };

    fn remembering() -> Idempotence {
        let mut seen = Idempotence::default();
        seen.configure(Some(500), Some(3));
        for (n, (producer, message)) in
            [("p", "a"), ("p", "b"), ("q", "a"), ("p", "12"), ("p", "d")].into_iter().enumerate()
        {
            let id = StreamId::new(1000 + n as u64, n as u64);
            seen.record(producer.as_bytes(), message.as_bytes(), id, 1000);
        }
        seen.duplicates = 7;
        seen
    }

    /// A file with a string, a stream with deduplication state and a TTL, and a plain stream.
    fn file() -> Vec<u8> {
        let mut stream = Stream::new();
        assert!(stream.append(
            StreamId::new(1004, 4),
            &[b"f", b"v"],
            Limits::default().stream_block()
        ));
        let plain = Value::Stream(Box::new(stream.clone()));
        *stream.idempotence_mut() = remembering();
        let stream = Value::Stream(Box::new(stream));
        let meta = KeyMeta { expire_at_ms: Some(1 << 50), ..KeyMeta::default() };
        let mut writer = RdbWriter::new(Vec::new(), Dialect::REDIS_7_0, true);
        let Ok(()) = writer.header(&[(b"redis-ver", b"7.0.15")]);
        let Ok(()) = writer.select(0, 3, 1);
        let Ok(()) = writer.key(b"text", ValueRef::Text(b"v"), &KeyMeta::default());
        let Ok(()) = writer.key(b"s", ValueRef::from(&stream), &meta);
        let Ok(()) = writer.key(b"t", ValueRef::from(&plain), &KeyMeta::default());
        let Ok(file) = writer.finish();
        file
    }

    /// The deduplication state of each stream among `keys`.
    fn of_streams(keys: Vec<crate::Loaded>) -> Vec<Option<Idempotence>> {
        let stream = |key: crate::Loaded| match key.value {
            LoadedValue::Whole(Value::Stream(stream)) => Some(stream.idempotence().cloned()),
            _ => None,
        };
        keys.into_iter().filter_map(stream).collect()
    }

    fn check(found: &[Option<Idempotence>]) {
        let [Some(seen), None] = found else { panic!("{found:?}") };
        assert_eq!(Vec::from_iter(seen.iter()), Vec::from_iter(remembering().iter()));
        assert_eq!((seen.duration_s, seen.max_count), (500, 3));
        assert_eq!((seen.added, seen.duplicates), (5, 7));
    }

    #[test]
    fn the_deduplication_state_is_loaded_with_its_stream() {
        let file = file();
        let mut reader = RdbReader::new(&file[..], ReadOptions::default()).unwrap();
        let mut keys = Vec::new();
        loop {
            match reader.next_item().unwrap() {
                Item::Key(key) => keys.push(key),
                Item::Aux { name, .. } => assert_ne!(name, NAME),
                Item::End => break,
                _ => {}
            }
        }
        assert_eq!(keys[1].meta.expire_at_ms, Some(1 << 50));
        check(&of_streams(keys));
    }

    #[test]
    fn the_deduplication_state_stays_in_the_raw_record() {
        let file = file();
        let mut reader = RdbReader::new(&file[..], ReadOptions::default()).unwrap();
        let mut bytes = Vec::new();
        let mut ends = vec![0];
        loop {
            match reader.next_piece(&mut bytes).unwrap() {
                Piece::Record => ends.push(bytes.len()),
                Piece::Item(Item::End) => break,
                Piece::Item(Item::Aux { name, value }) => {
                    assert_eq!((&name[..], &value[..]), (&b"redis-ver"[..], &b"7.0.15"[..]));
                }
                Piece::Item(_) | Piece::Foreign(_) => {}
            }
        }
        assert_eq!(key_of(&bytes[ends[1]..ends[2]]).unwrap(), b"s");
        let mut records = Records::new(&bytes, reader.family(), &Limits::default());
        let mut keys = Vec::new();
        while let Some(key) = records.next_key().unwrap() {
            keys.push(key);
        }
        check(&of_streams(keys));
    }

    #[test]
    fn a_damaged_deduplication_state_is_refused() {
        let mut out = Vec::new();
        put(&mut out, &remembering(), &Dialect::REDIS_7_0);
        // Skip the opcode, the name and a one-byte length.
        let content = &out[1 + 1 + NAME.len() + 1..];
        assert!(read(content).is_ok());
        for end in 0..content.len() {
            assert!(read(&content[..end]).is_err(), "{end}");
        }
        assert!(read(&[content, b"x"].concat()).is_err());
        assert!(read(&[0, 1, 0, 0, 0]).is_err());
        out.extend_from_slice(b"\x00\x01k\x01v");
        let mut records = Records::new(&out, crate::Family::Redis, &Limits::default());
        assert!(matches!(records.next_key(), Err(LoadError::Corrupt(_))));
    }
}
