//! The plain commands that create a key, for an AOF without a snapshot (`aof-use-rdb-preamble no`).
//!
//! Tools that read only commands understand them. RESTORE stands for what no command can express: the
//! values of modules, and a stream with a pending entry that has no message or no owner.

use ochre_base::clock::UnixTime;
use ochre_base::num::{F64_TEXT_MAX, format_f64};
use ochre_rdb::{Dialect, ValueRef};
use ochre_types::hash::HashRef;
use ochre_types::packed::Entry;
use ochre_types::stream::{Stream, StreamId};
use ochre_types::zset::Order;

use crate::stream::effects::idempotence;
use crate::subkey::Holder;

/// Maximum number of elements in one command, as in Redis.
const BATCH: usize = 64;

type Word = Vec<u8>;
/// The receiver of commands.
pub type Emit<'a> = &'a mut dyn FnMut(&[Word]);

fn word(value: impl ToString) -> Word {
    value.to_string().into_bytes()
}

fn text(entry: Entry<'_>) -> Word {
    entry.text(&mut [0; 20]).to_vec()
}

fn id_text(id: StreamId) -> Word {
    word(format_args!("{}-{}", id.ms, id.seq))
}

/// Emits the commands for one key. `dialect` is that of RESTORE.
pub fn commands(
    key: &[u8],
    value: ValueRef<'_>,
    expiry: Option<UnixTime>,
    dialect: &Dialect,
    emit: Emit<'_>,
) {
    let start = |name: &str| vec![word(name), key.to_vec()];
    match value {
        ValueRef::Text(bytes) => emit(&[word("SET"), key.into(), bytes.into()]),
        ValueRef::Int(number) => emit(&[word("SET"), key.into(), word(number)]),
        ValueRef::List(list) => batches(start("RPUSH"), list.iter().map(|it| [text(it)]), emit),
        ValueRef::Set(set) => {
            batches(start("SADD"), set.iter().map(|it| [text(it)]), emit);
            if let Some(members) = set.ttls() {
                subkey_ttls(Holder::Set, key, members, emit);
            }
        }
        ValueRef::Zset(zset) => {
            let members = zset.iter_span(0..usize::MAX, Order::Ascending);
            let score = |score| format_f64(score, &mut [0; F64_TEXT_MAX]).to_vec();
            batches(start("ZADD"), members.map(|it| [score(it.score), it.member.into()]), emit);
        }
        ValueRef::Hash(hash) => {
            // No field has expired at time 0.
            batches(start("HSET"), hash.iter(0).map(|it| [text(it.name), it.value.to_vec()]), emit);
            subkey_ttls(Holder::Hash, key, hash, emit);
        }
        ValueRef::Stream(it) if has_commands(it) => stream(key, it, emit),
        ValueRef::Stream(_) | ValueRef::Module(_) => {
            emit(&[word("RESTORE"), key.into(), word(0), ochre_rdb::dump(value, dialect)]);
        }
    }

    if let ValueRef::Stream(stream) = value
        && let Some(seen) = stream.idempotence()
    {
        for command in &idempotence(key, seen) {
            emit(command);
        }
    }

    if let Some(at) = expiry {
        emit(&[word("PEXPIREAT"), key.into(), word(at.as_millis())]);
    }
}

fn subkey_ttls(holder: Holder, key: &[u8], subkeys: HashRef<'_>, emit: Emit<'_>) {
    for subkey in subkeys.iter(0) {
        let Some(at) = subkey.expire_at_ms else { continue };
        let mut command = holder.expiry_command(key, at, 1);
        command.push(text(subkey.name));
        emit(&command);
    }
}

/// Emits `elements` in commands of at most [`BATCH`]. `command` holds the name and the key.
fn batches<const N: usize>(
    mut command: Vec<Word>,
    elements: impl Iterator<Item = [Word; N]>,
    emit: Emit<'_>,
) {
    let mut elements = elements.peekable();
    while elements.peek().is_some() {
        command.truncate(2);
        command.extend(elements.by_ref().take(BATCH).flatten());
        emit(&command);
    }
}

/// Whether plain commands can rebuild the stream, that is, XCLAIM can create each pending entry.
fn has_commands(stream: &Stream) -> bool {
    let mut pending =
        stream.groups().flat_map(|(_, group)| group.pending_in(StreamId::MIN..=StreamId::MAX));
    pending.all(|(id, entry)| entry.owner.is_some() && stream.contains(id))
}

fn stream(key: &[u8], stream: &Stream, emit: Emit<'_>) {
    for entry in stream.iter() {
        let id = id_text(entry.id);
        let pairs = entry.pairs().flat_map(|(name, value)| [text(name), text(value)]);
        emit(&Vec::from_iter([word("XADD"), key.into(), id].into_iter().chain(pairs)));
    }
    if stream.len() == 0 {
        // A group creates the stream without adding to its IDs.
        emit(&[word("XGROUP"), word("CREATE"), key.into(), word("g"), word(0), word("MKSTREAM")]);
        emit(&[word("XGROUP"), word("DESTROY"), key.into(), word("g")]);
    }

    let counters = [
        word("ENTRIESADDED"),
        word(stream.entries_added),
        word("MAXDELETEDID"),
        id_text(stream.max_deleted_id),
    ];
    emit(&[&[word("XSETID"), key.into(), id_text(stream.last_id)], &counters[..]].concat());

    for (name, group) in stream.groups() {
        let read = word(group.entries_read.unwrap_or(-1));
        emit(&[
            word("XGROUP"),
            word("CREATE"),
            key.into(),
            name.into(),
            id_text(group.last_id),
            word("ENTRIESREAD"),
            read,
        ]);

        for (_, consumer) in group.consumers() {
            emit(&[
                word("XGROUP"),
                word("CREATECONSUMER"),
                key.into(),
                name.into(),
                consumer.name().into(),
            ]);
            for id in consumer.pending_from(StreamId::MIN) {
                let Some(pending) = group.pending(id) else { continue };
                let claim = [
                    word("XCLAIM"),
                    key.into(),
                    name.into(),
                    consumer.name().into(),
                    word(0),
                    id_text(id),
                ];
                let facts = [
                    word("TIME"),
                    word(pending.delivered_ms),
                    word("RETRYCOUNT"),
                    word(pending.deliveries),
                ];
                emit(&[&claim[..], &facts, &[word("JUSTID"), word("FORCE")]].concat());
            }
        }
    }
}
