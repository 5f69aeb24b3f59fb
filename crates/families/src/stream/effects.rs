//! The logged effects of stream commands, in commands that Redis 7.0 and Valkey know.
//!
//! A delivery is logged as the claim that has the same result, with its absolute time and count,
//! and is applied by XCLAIM with FORCE; a group's read position is logged as XGROUP SETID. Entries
//! with the same time and count share one XCLAIM.
//!
//! Redis 7.0 and Valkey lack unowned entries and deduplication. Two forms carry these to Ochre:
//!
//! ```text
//! XNACK                  XCLAIM key group "" -1 id ... TIME 0 RETRYCOUNT count FORCE JUSTID
//! XCFGSET, XIDMPRECORD   XACK key ochre:extension NAME argument ...
//! ```
//!
//! Other servers give the entries to an unnamed consumer, as they do when they load them. They
//! ignore an XACK for a group that does not exist.

use ochre_base::compat::Predecessor;
use ochre_base::token::{self, Stop};
use ochre_command::args::is;
use ochre_command::{Data, Key};
use ochre_types::stream::{Idempotence, Released, StreamId, Trimmed};

/// The reserved group name of a logged XACK that wraps another command.
pub(super) const EXTENSION: &[u8] = b"ochre:extension";
/// The consumer and the idle time that mark an XCLAIM as XNACK.
pub(super) const NACK_MARKER: [&[u8]; 2] = [b"", b"-1"];

/// A pending entry as it is after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claimed {
    pub(super) id: StreamId,
    pub(super) delivered_ms: i64,
    pub(super) deliveries: i64,
}

/// Asks for the memory of so many claims: their records in the group, and their IDs for the log.
pub(super) fn reserve_claims(count: usize) -> Result<(), Stop> {
    const CLAIM_BYTES: usize = 256;
    token::reserve(count * CLAIM_BYTES)
}

/// Logs the owner of these entries. Consecutive ones with equal time and count share one command.
pub(super) fn claims(
    data: &mut Data<'_>,
    key: Key<'_>,
    group: &[u8],
    consumer: &[u8],
    claimed: &[Claimed],
) {
    claims_by(data, key, group, [consumer, b"0"], claimed);
}

/// Logs XCLAIM commands with this consumer and minimum idle time.
pub(super) fn claims_by(
    data: &mut Data<'_>,
    key: Key<'_>,
    group: &[u8],
    [consumer, idle]: [&[u8]; 2],
    claimed: &[Claimed],
) {
    if !data.env.log.is_on() {
        return;
    }

    let same =
        |a: &Claimed, b: &Claimed| (a.delivered_ms, a.deliveries) == (b.delivered_ms, b.deliveries);
    for run in claimed.chunk_by(same) {
        let Some(first) = run.first() else { continue };
        let mut words: Vec<Vec<u8>> =
            [b"XCLAIM", key.name, group, consumer, idle].iter().map(|word| word.to_vec()).collect();
        words.extend(run.iter().map(|claimed| claimed.id.to_vec()));
        words.push(b"TIME".to_vec());
        words.push(first.delivered_ms.to_string().into_bytes());
        words.push(b"RETRYCOUNT".to_vec());
        words.push(first.deliveries.to_string().into_bytes());
        words.push(b"FORCE".to_vec());
        words.push(b"JUSTID".to_vec());
        data.effect(words.iter());
    }
}

/// Logs an XACK for the given pending entries.
pub(super) fn acknowledged(data: &mut Data<'_>, key: Key<'_>, group: &[u8], ids: &[StreamId]) {
    with_ids(data, &[b"XACK", key.name, group], ids);
}

/// Logs XACK for the removed pending entries, and XDEL for the removed stream entries.
pub(super) fn removed(data: &mut Data<'_>, key: Key<'_>, released: &Released, ids: &[StreamId]) {
    for (group, ids) in released {
        acknowledged(data, key, group, ids);
    }
    with_ids(data, &[b"XDEL", key.name], ids);
}

/// Logs a trim that has left `len` entries.
pub(super) fn trimmed(data: &mut Data<'_>, key: Key<'_>, trimmed: &Trimmed, len: u64) {
    removed(data, key, &trimmed.released, &trimmed.deleted);
    data.effect([b"XTRIM", key.name, b"MAXLEN", b"=", len.to_string().as_bytes()].iter());
}

/// Logs a command that ends in IDs, unless there are none.
fn with_ids(data: &mut Data<'_>, start: &[&[u8]], ids: &[StreamId]) {
    if ids.is_empty() || !data.env.log.is_on() {
        return;
    }
    let mut words = Vec::from_iter(start.iter().map(|word| word.to_vec()));
    words.extend(ids.iter().map(|id| id.to_vec()));
    data.effect(words.iter());
}

/// The command that records a producer's message.
pub(super) fn message(key: &[u8], producer: &[u8], message: &[u8], id: StreamId) -> Vec<Vec<u8>> {
    let words = [b"XACK", key, EXTENSION, b"XIDMPRECORD", producer, message, &id.to_vec()];
    words.map(<[u8]>::to_vec).into()
}

/// The command that sets the limits of a stream's deduplication.
pub(super) fn limits(key: &[u8], seen: &Idempotence) -> Vec<Vec<u8>> {
    let [duration, count] = [seen.duration_s, seen.max_count].map(|n| n.to_string().into_bytes());
    let words =
        [b"XACK", key, EXTENSION, b"XCFGSET", b"IDMP-DURATION", &duration, b"IDMP-MAXSIZE", &count];
    words.map(<[u8]>::to_vec).into()
}

/// The commands that rebuild a stream's deduplication state.
pub(crate) fn idempotence(key: &[u8], seen: &Idempotence) -> Vec<Vec<Vec<u8>>> {
    let messages = seen.iter().map(|(producer, name, id)| message(key, producer, name, id));
    std::iter::once(limits(key, seen)).chain(messages).collect()
}

/// Logs a group's read position as XGROUP SETID.
pub(super) fn position(
    data: &mut Data<'_>,
    key: Key<'_>,
    group: &[u8],
    last_id: StreamId,
    entries_read: Option<i64>,
) {
    let id = last_id.to_vec();
    let read = entries_read.unwrap_or(-1).to_string();
    let words = [&b"XGROUP"[..], b"SETID", key.name, group, &id, b"ENTRIESREAD", read.as_bytes()];
    with_counters(data, &words, 5);
}

/// Logs a command whose options begin at `from`. For Redis 6, omits the options that set stream
/// counters, because it would refuse the command.
pub(super) fn with_counters(data: &mut Data<'_>, words: &[&[u8]], from: usize) {
    if data.env.readers().predecessor != Predecessor::Redis6 {
        return data.effect(words.iter());
    }
    let (fixed, options) = words.split_at(from);
    // MKSTREAM is the only one of these options that Redis 6 knows.
    let kept = options.iter().find(|word| is(word, "mkstream"));
    data.effect(Vec::from_iter(fixed.iter().chain(kept)).into_iter());
}

/// Logs a new consumer.
pub(super) fn consumer_made(data: &mut Data<'_>, key: Key<'_>, group: &[u8], consumer: &[u8]) {
    data.effect([&b"XGROUP"[..], b"CREATECONSUMER", key.name, group, consumer].iter());
}
