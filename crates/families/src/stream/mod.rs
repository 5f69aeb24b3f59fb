//! Stream commands, with one file per operation.
//!
//! Reading goes through `read`, writing through `edit`. An empty stream is not deleted. Effects are
//! logged: generated IDs, exact trims, and the owner and delivery time of pending entries (XCLAIM,
//! XACK, XGROUP SETID), so that a replayed log gives the same pending lists.
//!
//! Source: documentation of the stream commands of Redis 7.2, Valkey 9.1 and Redis 8.10; errors and
//! edges by comparison with redis-server 7.0.15.

use ochre_command::args::{Cursor, int_or, is};
use ochre_command::data::Left;
use ochre_command::outcome::{ReplyError, Result, WRONG_TYPE};
use ochre_command::pending::PendingEffects;
use ochre_command::spec::{KeyFlags, KeySpec};
use ochre_command::{Data, Key, Reply};
use ochre_keyspace::db::Stored;
use ochre_types::limits::Limits;
use ochre_types::packed::Entry;
use ochre_types::stream::{ConsumerId, Group, Stream, StreamEntry, StreamId};
use ochre_types::value::Value;

pub mod acknowledge;
pub mod add;
pub mod claim;
pub mod delete;
pub(crate) mod effects;
pub mod group;
pub mod info;
mod options;
pub mod pending;
pub mod range;
pub mod read;
pub mod waiting;

#[cfg(test)]
mod tests;

const READS: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
const UPDATES: KeyFlags = KeyFlags::RW.union(KeyFlags::UPDATE);
const DELETES: KeyFlags = KeyFlags::RW.union(KeyFlags::DELETE);
const UPDATE: KeySpec = KeySpec::one(1, UPDATES);
const DELETE: KeySpec = KeySpec::one(1, DELETES);

/// The error for an invalid stream ID.
const INVALID_ID: ReplyError =
    ReplyError::fixed("ERR Invalid stream ID specified as stream command argument");

/// Looks up the stream at `key` for reading; `None` if the key is absent.
fn read<'d>(data: &'d mut Data<'_>, key: Key<'_>) -> Result<Option<&'d Stream>> {
    data.stored(key).map(as_stream).transpose()
}

/// The stream under a key, without updating counters.
fn peek<'d>(data: &'d mut Data<'_>, key: Key<'_>) -> Result<Option<&'d Stream>> {
    data.peek(key).map(as_stream).transpose()
}

fn as_stream(stored: Stored<'_>) -> Result<&Stream> {
    match stored {
        Stored::Object(Value::Stream(stream)) => Ok(stream),
        _ => Err(WRONG_TYPE),
    }
}

/// Whether an absent key becomes an empty stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Absent {
    Create,
    Leave,
}

/// Edits the stream at `key`. Returns `None` if the key is absent and is not created.
fn edit<R>(
    data: &mut Data<'_>,
    key: Key<'_>,
    absent: Absent,
    change: impl FnOnce(&mut Stream, &Limits, &mut PendingEffects) -> Result<R>,
) -> Result<Option<(R, Left)>> {
    fn empty() -> Value {
        Value::Stream(Box::default())
    }
    let create = (absent == Absent::Create).then_some(empty as fn() -> Value);
    data.edit(key, create, |value, limits, work| match value {
        Value::Stream(stream) => change(stream, limits, work),
        _ => Err(WRONG_TYPE),
    })
}

/// Parses a stream ID. `missing_seq` is used if the sequence number is omitted.
fn id(arg: &[u8], missing_seq: u64) -> Result<StreamId> {
    StreamId::parse(arg, missing_seq).ok_or(INVALID_ID)
}

/// Parses a stream ID, or `-` and `+` for the minimum and maximum.
fn id_or_sign(arg: &[u8], missing_seq: u64) -> Result<StreamId> {
    match arg {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => id(arg, missing_seq),
    }
}

/// Parses each argument as a stream ID.
fn ids(args: &[&[u8]]) -> Result<Vec<StreamId>> {
    args.iter().map(|arg| id(arg, 0)).collect()
}

/// Parses an interval start: `-`, an ID, or an exclusive ID with `(`.
fn interval_start(arg: &[u8]) -> Result<StreamId> {
    const NO_NEXT: ReplyError = ReplyError::fixed("ERR invalid start ID for the interval");
    match arg.strip_prefix(b"(") {
        Some(rest) => id(rest, 0)?.next().ok_or(NO_NEXT),
        None => id_or_sign(arg, 0),
    }
}

/// Parses an interval end: `+`, an ID, or an exclusive ID with `(`.
fn interval_end(arg: &[u8]) -> Result<StreamId> {
    const NO_PREVIOUS: ReplyError = ReplyError::fixed("ERR invalid end ID for the interval");
    match arg.strip_prefix(b"(") {
        Some(rest) => id(rest, u64::MAX)?.previous().ok_or(NO_PREVIOUS),
        None => id_or_sign(arg, u64::MAX),
    }
}

fn write_id(reply: &mut Reply<'_>, id: StreamId) {
    reply.bulk(id.text(&mut [0; 41]));
}

fn write_text(reply: &mut Reply<'_>, text: Entry<'_>) {
    reply.bulk(text.text(&mut [0; 20]));
}

fn write_fields(reply: &mut Reply<'_>, entry: &StreamEntry<'_>) {
    reply.array(2 * entry.len());
    for (field, value) in entry.pairs() {
        write_text(reply, field);
        write_text(reply, value);
    }
}

fn write_entry(reply: &mut Reply<'_>, entry: &StreamEntry<'_>) {
    reply.array(2);
    write_id(reply, entry.id);
    write_fields(reply, entry);
}

fn shown(text: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(text)
}

/// The NOGROUP error for a missing key or group.
fn no_group(key: &[u8], group: &[u8]) -> ReplyError {
    let key = shown(key);
    let group = shown(group);
    ReplyError::new(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
}

/// The NOGROUP error for a missing group of an existing key.
fn no_group_for_key(key: &[u8], group: &[u8]) -> ReplyError {
    let key = shown(key);
    let group = shown(group);
    ReplyError::new(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

/// The error for a subcommand with invalid arguments.
fn bad_subcommand(container: &str, given: &[u8]) -> ReplyError {
    let given = shown(&given[..given.len().min(128)]);
    ReplyError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{given}'. Try {container} HELP."
    ))
}

/// Edits a stream and one of its groups. Fails if the key or group is missing.
fn edit_group<R>(
    data: &mut Data<'_>,
    key: Key<'_>,
    group: &[u8],
    change: impl FnOnce(&mut Stream) -> Result<R>,
) -> Result<R> {
    let missing = || no_group(key.name, group);
    let done = edit(data, key, Absent::Leave, |stream, _, _| {
        if stream.group(group).is_none() {
            return Err(missing());
        }
        change(stream)
    })?;
    done.map(|(result, _)| result).ok_or_else(missing)
}

/// The name of a pending entry's owner; empty if unowned.
fn owner_name(group: &Group, owner: Option<ConsumerId>) -> &[u8] {
    owner.and_then(|owner| group.consumer(owner)).map_or(b"", |consumer| consumer.name())
}

/// Writes `lines` as a standard HELP reply.
fn write_help(reply: &mut Reply<'_>, lines: &[&str]) {
    reply.array(lines.len());
    for line in lines {
        reply.status(line);
    }
}

/// Parses the `IDS count id [id ...]` clause, which may appear anywhere among the options.
fn counted_ids(options: &mut Cursor<'_>) -> Result<Vec<StreamId>> {
    const BAD_COUNT: ReplyError = ReplyError::fixed("ERR Number of IDs must be a positive integer");
    const MISMATCH: ReplyError =
        ReplyError::fixed("ERR The `numids` parameter must match the number of arguments");
    counted_ids_or(options, BAD_COUNT, MISMATCH)
}

/// Like [`counted_ids`], with other errors.
fn counted_ids_or(
    options: &mut Cursor<'_>,
    bad_count: ReplyError,
    mismatch: ReplyError,
) -> Result<Vec<StreamId>> {
    let count = int_or(options.need()?, bad_count.clone())?;
    let count = usize::try_from(count).ok().filter(|count| *count > 0).ok_or(bad_count)?;
    let words = options.take_slice(count).map_err(|_| mismatch)?;
    ids(words)
}

/// Whether `arg` equals one of `words`, ignoring case.
#[inline(always)]
fn is_any(arg: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| is(arg, word))
}
