//! Saving a stream.
//!
//! ```text
//! blocks:length [ master:string of 16 bytes, listpack:string ]...
//! entries:length last.ms:length last.seq:length
//! first.ms first.seq deleted.ms deleted.seq added:length                          from STREAM_2 on
//! groups:length [ name:string last.ms:length last.seq:length
//!                 read:length, all ones when unknown                              from STREAM_2 on
//!                 pending:length [ id:16 bytes delivered:i64 deliveries:length ]...
//!                 consumers:length [ name:string seen:i64
//!                                    active:i64, -1 for never                     from STREAM_3 on
//!                                    pending:length [ id:16 bytes ]... ]...
//!                 unowned:length [ id:16 bytes ]... ]...                          in STREAM_5
//! duration:length max:length                                                      from STREAM_4 on
//! producers:length [ name:string messages:length [ name:string ms:length seq:length ]... ]...
//! added:length duplicates:length
//! ```
//!
//! STREAM_4 and STREAM_5 are only read, because Valkey and Redis before 8.6 do not know them.
//!
//! Raw 16-byte IDs are big-endian. Every pending entry has to belong to a consumer, or Redis and
//! Valkey reject the file. Unowned entries (XNACK) are therefore assigned to an unnamed placeholder
//! consumer ([`PLACEHOLDER_CONSUMER`]), which loading removes again. Deduplication state (XADD IDMP) is
//! written before the record, see [`crate::idempotence`]. So is what STREAM_1 and STREAM_2 lack, see
//! [`crate::stream_extras`].

use ochre_types::capture::{GroupHead, StreamHead};
use ochre_types::stream::{Block, Group, Pending, Stream, StreamId};

use super::{put_len, put_string};
use crate::format::{Dialect, kind};

/// Name of the placeholder consumer for unowned pending entries. Its seen time and its entries'
/// delivery times are 0.
pub(crate) const PLACEHOLDER_CONSUMER: &[u8] = b"";

/// Appends a stream; returns its type.
pub(super) fn save(out: &mut Vec<u8>, stream: &Stream, dialect: &Dialect) -> u8 {
    put_len(out, stream.blocks().len() as u64);
    stream.blocks().for_each(|block| put_block(out, block, dialect));
    let head = stream.head();
    put_tail(out, &head, dialect);
    for (group_head, (_, group)) in head.group_heads.iter().zip(stream.groups()) {
        put_group_head(out, group_head, dialect);
        put_group(out, group, dialect);
    }
    dialect.stream_kind()
}

/// Appends the aux fields that precede a stream's record in a file.
pub(super) fn put_aux_fields(out: &mut Vec<u8>, key: &[u8], head: &StreamHead, dialect: &Dialect) {
    if let Some(seen) = &head.idempotence {
        crate::idempotence::put(out, seen, dialect);
    }
    crate::stream_extras::put(out, key, head, dialect);
}

/// Appends a block.
pub(super) fn put_block(out: &mut Vec<u8>, block: &Block, dialect: &Dialect) {
    put_string(out, &id_bytes(block.master()), dialect);
    put_string(out, &block.listpack_in(dialect.backlen), dialect);
}

/// Appends the stream metadata between the blocks and the groups.
pub(super) fn put_tail(out: &mut Vec<u8>, head: &StreamHead, dialect: &Dialect) {
    put_len(out, head.len);
    put_id(out, head.last_id);
    if dialect.stream_kind() >= kind::STREAM_2 {
        put_id(out, head.first_id);
        put_id(out, head.max_deleted_id);
        put_len(out, head.entries_added);
    }
    put_len(out, head.groups as u64);
}

/// Appends a group's header.
pub(super) fn put_group_head(out: &mut Vec<u8>, head: &GroupHead, dialect: &Dialect) {
    put_string(out, &head.name, dialect);
    put_id(out, head.last_id);
    if dialect.stream_kind() >= kind::STREAM_2 {
        put_len(out, head.entries_read.map_or(u64::MAX, |read| read as u64));
    }
    put_len(out, head.pending as u64);
}

/// Appends a pending entry.
pub(super) fn put_pending(out: &mut Vec<u8>, id: StreamId, pending: &Pending) {
    out.extend_from_slice(&id_bytes(id));
    let delivered_ms = if pending.owner.is_none() { 0 } else { pending.delivered_ms };
    out.extend_from_slice(&delivered_ms.to_le_bytes());
    put_len(out, pending.deliveries as u64);
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_len(out, id.ms);
    put_len(out, id.seq);
}

fn id_bytes(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

/// Appends a group's pending entries and consumers.
fn put_group(out: &mut Vec<u8>, group: &Group, dialect: &Dialect) {
    let mut ownerless = Vec::new();
    for (id, pending) in group.pending_in(StreamId::MIN..=StreamId::MAX) {
        put_pending(out, id, pending);
        if pending.owner.is_none() {
            ownerless.push(id);
        }
    }
    let placeholder = group.find(PLACEHOLDER_CONSUMER);
    let adds_one = placeholder.is_none() && !ownerless.is_empty();
    put_len(out, (group.consumer_count() + usize::from(adds_one)) as u64);
    if adds_one {
        put_consumer(out, PLACEHOLDER_CONSUMER, ConsumerTimes::NEVER, &ownerless, dialect);
    }
    for (id, consumer) in group.consumers() {
        let mut ids: Vec<StreamId> = consumer.pending_from(StreamId::MIN).collect();
        if placeholder == Some(id) && !ownerless.is_empty() {
            ids.extend_from_slice(&ownerless);
            ids.sort_unstable();
        }
        let times = ConsumerTimes { seen_ms: consumer.seen_ms, active_ms: consumer.active_ms };
        put_consumer(out, consumer.name(), times, &ids, dialect);
    }
}

/// The times of a consumer's last activity, in Unix milliseconds.
#[derive(Clone, Copy)]
pub(super) struct ConsumerTimes {
    /// The last attempt to read or claim entries.
    pub(super) seen_ms: i64,
    /// The last successful attempt; -1 if there was none.
    pub(super) active_ms: i64,
}

impl ConsumerTimes {
    /// The times of a consumer that has never read.
    pub(super) const NEVER: Self = Self { seen_ms: 0, active_ms: -1 };
}

/// Appends a consumer and its pending IDs.
pub(super) fn put_consumer(
    out: &mut Vec<u8>,
    name: &[u8],
    times: ConsumerTimes,
    pending: &[StreamId],
    dialect: &Dialect,
) {
    put_string(out, name, dialect);
    out.extend_from_slice(&times.seen_ms.to_le_bytes());
    if dialect.stream_kind() >= kind::STREAM_3 {
        out.extend_from_slice(&times.active_ms.to_le_bytes());
    }
    put_len(out, pending.len() as u64);
    for id in pending {
        out.extend_from_slice(&id_bytes(*id));
    }
}
