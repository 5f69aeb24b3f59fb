//! The parts of a stream that the older stream types lack. Files have such a type so that old servers
//! can read them.
//!
//! These parts are written as an aux field before the key's record, which other servers skip:
//!
//! ```text
//! FA "ochre-stream":string content:string  [ the record of a key: expiry, .., type, key, stream ]
//!
//! content   key:string deleted.ms:length deleted.seq:length added:length
//!           groups:length [ name:string read:length, all ones when unknown
//!                           consumers:length [ name:string active:length ]... ]...
//! ```
//!
//! Only the consumers whose active time differs from their seen time are listed. The field names its key,
//! because a tool that filters a file may keep the field and drop the record.
//!
//! Failure: [`LoadError::Corrupt`] for malformed content.

use ochre_types::capture::{ConsumerHead, GroupHead, StreamHead};
use ochre_types::stream::{Stream, StreamId};

use crate::error::{LoadError, Result};
use crate::format::{Dialect, kind, opcode};
use crate::load::Input;
use crate::save::{put_len, put_string};

/// Name of the aux field.
pub(crate) const NAME: &[u8] = b"ochre-stream";

const BROKEN: LoadError = LoadError::Corrupt("the counters and times of a stream");

/// The consumers whose active time a reader cannot take from their seen time.
fn inactive(group: &GroupHead) -> impl Iterator<Item = &ConsumerHead> {
    group.consumers.iter().filter(|consumer| consumer.active_ms != consumer.seen_ms)
}

/// Appends the aux field that precedes a stream's record, if the dialect would lose anything.
pub(crate) fn put(out: &mut Vec<u8>, key: &[u8], head: &StreamHead, dialect: &Dialect) {
    let is_needed = match dialect.stream_kind() {
        kind::STREAM_1 => {
            head.groups > 0
                || head.entries_added != head.len
                || head.max_deleted_id != StreamId::MIN
        }
        kind::STREAM_2 => head.group_heads.iter().flat_map(inactive).next().is_some(),
        _ => false,
    };
    if !is_needed {
        return;
    }

    let mut content = Vec::new();
    put_string(&mut content, key, dialect);
    let deleted = head.max_deleted_id;
    for number in [deleted.ms, deleted.seq, head.entries_added, head.group_heads.len() as u64] {
        put_len(&mut content, number);
    }
    for group in head.group_heads.iter() {
        put_string(&mut content, &group.name, dialect);
        put_len(&mut content, group.entries_read.unwrap_or(-1).cast_unsigned());
        put_len(&mut content, inactive(group).count() as u64);
        for consumer in inactive(group) {
            put_string(&mut content, &consumer.name, dialect);
            put_len(&mut content, consumer.active_ms.cast_unsigned());
        }
    }

    out.push(opcode::AUX);
    put_string(out, NAME, dialect);
    put_string(out, &content, dialect);
}

/// Completes the stream of `key` with the aux field's content, unless that belongs to another key.
pub(crate) fn apply(content: &[u8], key: &[u8], stream: &mut Stream) -> Result<()> {
    let mut input = Input::of_slice(content);
    if input.string()? != key {
        return Ok(());
    }

    stream.max_deleted_id = StreamId::new(input.read_len()?, input.read_len()?);
    stream.entries_added = input.read_len()?;
    i64::try_from(stream.entries_added).map_err(|_| BROKEN)?;

    for _ in 0..input.count(3)? {
        let mut group = stream.group_mut(&input.string()?);
        let entries_read = Some(input.read_len()?.cast_signed()).filter(|read| *read >= 0);
        if let Some(group) = &mut group {
            group.entries_read = entries_read;
        }

        for _ in 0..input.count(2)? {
            let name = input.string()?;
            let active_ms = input.read_len()?.cast_signed();
            if let Some(group) = &mut group
                && let Some(consumer) = group.find(&name).and_then(|id| group.consumer_mut(id))
            {
                consumer.active_ms = active_ms;
            }
        }
    }
    if input.is_done() { Ok(()) } else { Err(BROKEN) }
}
