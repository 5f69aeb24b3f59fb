//! Loading streams. See `save/stream.rs` for the layout.

use std::collections::BTreeMap;
use std::io::Read;

use ochre_types::stream::{Block, ConsumerId, Group, Pending, Stream, StreamId};

use super::Input;
use crate::error::{LoadError, Result};
use crate::format::kind;
use crate::idempotence;
use crate::save::PLACEHOLDER_CONSUMER;

const BAD_TIME: LoadError = LoadError::Corrupt("stream: time or count out of range");

/// Loads a stream of any type.
pub(super) fn load<R: Read>(input: &mut Input<R>, kind: u8) -> Result<Stream> {
    let mut stream = Stream::new();
    let mut bytes = Vec::new();
    for _ in 0..input.count(2)? {
        input.string_into(&mut bytes)?;
        let master = <[u8; 16]>::try_from(&*bytes).map_err(|_| LoadError::Corrupt("stream id"))?;
        input.string_into(&mut bytes)?;
        let block = Block::from_listpack(id_of(master), &bytes)
            .ok_or(LoadError::Corrupt("block of a stream"))?;
        // XTRIM of Redis and Valkey can leave a block that has only deleted entries.
        if block.live() > 0 && !stream.push_block(block) {
            return Err(LoadError::Corrupt("stream: blocks out of order"));
        }
    }

    // Entries are recounted, so tolerate a wrong count unless it is impossible.
    if input.read_len()? > 0 && stream.len() == 0 {
        return Err(LoadError::Corrupt("stream length"));
    }
    let last_id = id(input)?;
    if stream.last().is_some_and(|last| last_id < last.id) {
        return Err(LoadError::Corrupt("stream: last id before the last entry"));
    }
    stream.set_last_id(last_id);

    if kind == kind::STREAM_1 {
        stream.entries_added = stream.len();
    } else {
        // Skip the first ID, which is derived from the entries.
        id(input)?;
        stream.max_deleted_id = id(input)?;
        stream.entries_added = input.read_len()?;
        if i64::try_from(stream.entries_added).is_err() {
            return Err(BAD_TIME);
        }
    }

    for _ in 0..input.count(4)? {
        input.string_into(&mut bytes)?;
        let group = group(input, kind, &stream)?;
        if !stream.add_group(&bytes, group) {
            return Err(LoadError::Corrupt("stream: a group stands twice"));
        }
    }

    if kind >= kind::STREAM_4
        && let Some(seen) = idempotence::read_of_redis(input)?
    {
        *stream.idempotence_mut() = seen;
    }
    Ok(stream)
}

fn id<R: Read>(input: &mut Input<R>) -> Result<StreamId> {
    Ok(StreamId::new(input.read_len()?, input.read_len()?))
}

fn id_of(bytes: [u8; 16]) -> StreamId {
    let wide = u128::from_be_bytes(bytes);
    StreamId::new((wide >> 64) as u64, wide as u64)
}

fn group<R: Read>(input: &mut Input<R>, kind: u8, stream: &Stream) -> Result<Group> {
    let last_id = id(input)?;
    let entries_read = match kind {
        kind::STREAM_1 => stream.count_up_to(last_id),
        _ => match input.read_len()? {
            u64::MAX => None,
            read => Some(i64::try_from(read).map_err(|_| BAD_TIME)?),
        },
    };
    let mut group = Group::new(last_id, entries_read);

    // The flag says that a list of pending IDs below has named the entry.
    let mut pending: BTreeMap<StreamId, (Pending, bool)> = BTreeMap::new();
    // An entry takes at least 25 bytes: 16 of its ID, 8 of its time and 1 of its count.
    for _ in 0..input.count(25)? {
        let id = id_of(input.array()?);
        let delivered_ms = i64::from_le_bytes(input.array()?);
        let deliveries = i64::try_from(input.read_len()?).map_err(|_| BAD_TIME)?;
        let entry = Pending { delivered_ms, deliveries, owner: None };
        if pending.insert(id, (entry, false)).is_some() {
            return Err(LoadError::Corrupt("stream: an entry is pending twice"));
        }
    }

    // A consumer takes at least 10 bytes: 1 of its name, 8 of its time and 1 of its count.
    for _ in 0..input.count(10)? {
        consumer(input, kind, &mut group, &mut pending)?;
    }
    if kind == kind::STREAM_5 {
        assign(input, None, &mut pending)?;
    }

    if pending.values().any(|(_, taken)| !taken) {
        return Err(LoadError::Corrupt("stream: a pending entry without consumer"));
    }
    for (id, (entry, _)) in pending {
        group.set_pending(id, entry);
    }
    Ok(group)
}

fn consumer<R: Read>(
    input: &mut Input<R>,
    kind: u8,
    group: &mut Group,
    pending: &mut BTreeMap<StreamId, (Pending, bool)>,
) -> Result<()> {
    let name = input.string()?;
    let seen_ms = i64::from_le_bytes(input.array()?);
    let active_ms = match kind {
        kind::STREAM_3.. => i64::from_le_bytes(input.array()?),
        _ => seen_ms,
    };
    // This placeholder is saved for pending entries that have no owner.
    let owner: Option<ConsumerId> = if name == PLACEHOLDER_CONSUMER && seen_ms == 0 {
        None
    } else {
        let (owner, is_new) = group.add_consumer(&name, seen_ms);
        if !is_new {
            return Err(LoadError::Corrupt("stream: Duplicate stream consumer detected"));
        }
        if let Some(consumer) = group.consumer_mut(owner) {
            consumer.active_ms = active_ms;
        }
        Some(owner)
    };
    assign(input, owner, pending)?;

    // A real consumer with the placeholder's name is saved together with the unowned entries.
    if name == PLACEHOLDER_CONSUMER {
        for (entry, _) in pending.values_mut() {
            if entry.owner == owner && entry.delivered_ms == 0 {
                entry.owner = None;
            }
        }
    }
    Ok(())
}

/// Reads a list of pending IDs, and gives their entries to `owner`.
fn assign<R: Read>(
    input: &mut Input<R>,
    owner: Option<ConsumerId>,
    pending: &mut BTreeMap<StreamId, (Pending, bool)>,
) -> Result<()> {
    for _ in 0..input.count(16)? {
        let id = id_of(input.array()?);
        match pending.get_mut(&id) {
            Some((entry, taken @ false)) => {
                *taken = true;
                entry.owner = owner;
            }
            _ => return Err(LoadError::Corrupt("stream: pending entries of a consumer")),
        }
    }
    Ok(())
}
