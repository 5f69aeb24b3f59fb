//! Prepares a round of MIGRATE and handles its result. See [`super`].
//!
//! ```text
//! gather    locks: payloads, watches                      the client's loop
//! Round     [AUTH] [SELECT], then RESTORE or DEL a key    a background thread
//! finish    locks: delete unchanged keys                  the same thread
//! ```
//!
//! AUTH and SELECT must succeed before any key is sent, or keys could land in the wrong database.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_base::ledger::Held;
use ochre_command::Key;
use ochre_command::ReplyError;
use ochre_command::data::Env;
use ochre_command::data::{Class, Data};
use ochre_families::dump::{Form, payload, payload_capacity, payload_with_capacity};
use ochre_keyspace::db::Stored;
use ochre_keyspace::entry::Kind;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::{DbIndex, WatchFlag};
use ochre_resp::Reply;
use ochre_types::value::Value;

use super::{ROUND_BYTES, ROUND_KEYS, TRIES};
use crate::engine::Engine;
use crate::request::admit::{self, Scope};
use crate::request::commit::commit;
use crate::state::mailbox::Message;
use crate::state::migrate_round::{Item, Migration, Pending, Put, Round, TargetError};
use crate::state::pause::Pause;
use crate::worker::{Caller, Worker};

const CHANGED: &str = "ERR a key changed while it was sent, time and again: it is still here, and an \
                       older copy of it is at the target instance";
const FOLLOWS: &str = "READONLY this server has become a replica while keys were sent: they are still \
                       here, and copies of them are at the target instance";

const NO_MEMORY: &str = "ERR not enough memory to send a key: it is still here";
const STOPS: &str = "ERR the server is shutting down";

/// Polling interval, in seconds, while a write pause delays the deletion of migrated keys.
const PAUSE_STEP: Duration = Duration::from_millis(10);

impl Migration {
    /// Allows writes to the migration's keys again.
    pub(super) fn end(mut self, engine: &Engine) {
        engine.migrations.end(&mut self.pause);
        engine.send_to_all(|| Message::Wake);
    }
}

/// Serializes and watches the next keys that exist. If there are none, nothing is left to send.
pub(super) fn gather(
    engine: &'static Engine,
    worker: &mut Worker,
    migration: &mut Migration,
) -> Vec<Item> {
    let mut items = Vec::new();
    while items.is_empty() && !migration.left.is_empty() {
        let next = migration.left.iter().take(ROUND_KEYS);
        let keys: Vec<Key<'_>> = next.map(|pending| Key::new(&pending.name)).collect();
        let Some(mut locked) = admit::blocking(engine, worker, Scope::Read(&keys), |_| true) else {
            note_error(migration, Some(STOPS.to_owned()));
            break;
        };

        worker.work.writes = false;
        worker.with_data(engine, &mut locked, Caller::server(migration.db), |data| {
            let mut bytes = 0;
            for _ in 0..ROUND_KEYS {
                let Some(pending) = migration.left.pop_front_if(|_| bytes < ROUND_BYTES) else {
                    break;
                };
                match take(engine, data, migration, pending) {
                    Ok(Some(item)) => {
                        bytes += item.put.as_ref().map_or(0, |put| put.payload.len());
                        items.push(item);
                    }
                    Ok(None) => {}
                    Err(error) => note_error(migration, Some(error.0.into_owned())),
                }
            }
        });
        commit(engine, worker, &mut locked, migration.db);
    }
    items
}

/// Serializes and watches one key. Returns `None` if nothing needs to be sent for it.
fn take(
    engine: &Engine,
    data: &mut Data<'_>,
    migration: &Migration,
    pending: Pending,
) -> Result<Option<Item>, ReplyError> {
    let Pending { name, again } = pending;
    let key = Key::new(&name);
    let now_ms = data.env.now.unix_ms;
    let asks = engine.cluster.is_on();

    let put = data.find(key).map(|slot| -> Result<Put, ReplyError> {
        let expiry = data.expiry_at(key, slot);
        let db = data.db_of(key);
        let made = db.with_stored(&db.entry(slot), |stored| {
            let capacity = payload_capacity(&stored);
            Held::take(capacity, || {
                payload_with_capacity(&stored, data.env, migration.form, capacity)
            })
        });
        let (payload, _size) = made?.map_err(|_| ReplyError::fixed(NO_MEMORY))?;
        let ttl_ms = expiry.map_or(0, |at| (at - now_ms).max(1));
        Ok(Put { ttl_ms, payload, replace: migration.replace || again, asks, _size })
    });
    let put = put.transpose()?;

    // The target would redirect a plain DEL back to this node. A value that expires at once has the
    // same effect.
    let put = put.or_else(|| {
        let nothing = Stored::Inline(Kind::Bytes, b"");
        let payload = payload(&nothing, data.env, migration.form);
        (asks && again).then_some(Put {
            ttl_ms: 1,
            payload,
            replace: true,
            asks,
            _size: Held::default(),
        })
    });
    if put.is_none() && !again {
        return Ok(None);
    }

    let watch = (!migration.copy).then(|| {
        let flag: WatchFlag = Arc::new(AtomicBool::new(false));
        data.locked.shard_mut(key.hash).watch(migration.db, &name, &flag);
        flag
    });
    Ok(Some(Item { name, put, watch }))
}

/// Handles a finished round: deletes the migrated keys, then starts the next round or sends the
/// reply. Blocks while writes are paused or the keys are in use, so no event loop calls it.
pub fn finish(engine: &'static Engine, round: Round) {
    let worker = &mut *Worker::new(engine, round.event_loop(), LazyFree::inline(), 0);
    let Round { target, items, refused, answers, broken, mut migration } = round;

    note_error(&mut migration, refused.map(|text| replied(&text)));
    settle(engine, worker, &mut migration, items, answers);
    if let Some(broken) = broken {
        note_error(&mut migration, Some(broken.text().to_owned()));
    }

    let over = broken.is_some() || migration.tries > TRIES || worker.follows;
    if !over {
        let items = gather(engine, worker, &mut migration);
        if !items.is_empty() {
            return engine.host.migrate(engine, Box::new(Round::new(target, items, migration)));
        }
    }

    // The keys stay paused until their deletion is durable: see `gate::before_ask`.
    if engine.cluster.handle().is_some()
        && let Err(error) = engine.host.sync_log(engine)
    {
        let text = format!("MISCONF Errors writing to the AOF file: {error}");
        note_error(&mut migration, Some(text));
    }

    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, migration.protocol);
    match &migration.error {
        None => reply.ok(),
        Some(text) => reply.error(text),
    }

    worker.flush_counts(engine);
    let Migration { client, written_to, .. } = migration;
    let recipient = migration.recipient.clone();
    migration.end(engine);
    engine
        .send_to(&recipient, Message::Served { client, reply: out.into(), time_ns: 0, written_to });
}

fn replied(text: &str) -> String {
    format!("ERR Target instance replied with error: {text}")
}

fn note_error(migration: &mut Migration, error: Option<String>) {
    if migration.error.is_none() {
        migration.error = error;
    }
}

/// Processes the replies: ends the watches, deletes migrated keys and requeues changed ones.
fn settle(
    engine: &'static Engine,
    worker: &mut Worker,
    migration: &mut Migration,
    items: Vec<Item>,
    answers: Vec<Result<(), TargetError>>,
) {
    let keys: Vec<Key<'_>> = items.iter().map(|item| Key::new(&item.name)).collect();
    let is_unpaused = |worker: &Worker| engine.pause(worker.now.steady_ms) == Pause::Off;
    let mut locked = loop {
        match admit::blocking(engine, worker, Scope::Read(&keys), is_unpaused) {
            Some(locked) => break locked,
            None if engine.is_stopping() => return note_error(migration, Some(STOPS.to_owned())),
            None => engine.host.sleep(PAUSE_STEP),
        }
    };

    let mut moved: Vec<Vec<u8>> = Vec::new();
    let mut changed = false;
    let mut is_foreign = false;
    let mut answers = answers.into_iter();
    for item in items {
        let is_same = end_watch(&mut locked, migration.db, &item)
            && !worker.with_data(engine, &mut locked, Caller::server(migration.db), |data| {
                has_changed_stream(data.locked, data.env, migration, &item)
            });
        match answers.next() {
            None => {}
            Some(Ok(())) if migration.copy => {}
            Some(Ok(())) if !is_same => {
                changed = true;
                migration.left.push_back(Pending { name: item.name, again: true });
            }
            Some(Ok(())) if item.put.is_some() => moved.push(item.name),
            Some(Ok(())) => {}
            Some(Err(TargetError::Format(_))) if migration.form == Form::Own => {
                is_foreign = true;
                let again = item.put.is_some_and(|put| put.replace && !migration.replace);
                migration.left.push_back(Pending { name: item.name, again });
            }
            Some(Err(TargetError::Format(text) | TargetError::Other(text))) => {
                note_error(migration, Some(replied(&text)));
            }
        }
    }

    if is_foreign {
        migration.form = Form::Other;
    }
    migration.tries += u32::from(changed);
    if migration.tries > TRIES {
        note_error(migration, Some(CHANGED.to_owned()));
    }

    if moved.is_empty() {
        return;
    }
    if worker.follows {
        note_error(migration, Some(FOLLOWS.to_owned()));
        return;
    }
    migration.written_to = delete(engine, worker, migration, &mut locked, &moved);
}

/// Ends an item's watch. Returns whether its key is unchanged.
fn end_watch(locked: &mut Locked<'static>, db: DbIndex, item: &Item) -> bool {
    let Some(flag) = &item.watch else { return true };
    locked.shard_mut(Key::new(&item.name).hash).unwatch(db, &item.name, flag);
    !flag.load(Ordering::Acquire)
}

/// Whether the key is a stream that has changed since it was serialized. A key watch misses changes
/// to consumer groups.
fn has_changed_stream(
    locked: &Locked<'_>,
    env: &Env<'_>,
    migration: &Migration,
    item: &Item,
) -> bool {
    let key = Key::new(&item.name);
    let db = locked.db(migration.db, key);
    if migration.copy {
        return false;
    }
    let Some(put) = &item.put else { return false };
    let Some(slot) = db.find(key) else { return false };
    let Ok(stored) = db.stored(&db.entry(slot)) else { return false };
    matches!(stored, Stored::Object(Value::Stream(_)))
        && payload(&stored, env, migration.form) != put.payload
}

/// Deletes migrated keys. Returns the replication offset after the deletions.
fn delete(
    engine: &'static Engine,
    worker: &mut Worker,
    migration: &Migration,
    locked: &mut Locked<'static>,
    moved: &[Vec<u8>],
) -> u64 {
    worker.work.writer = migration.client;
    worker.work.writes = true;

    worker.with_data(engine, locked, Caller::server(migration.db), |data| {
        let before = data.begin();
        let mut words: Vec<&[u8]> = vec![b"DEL"];
        for name in moved {
            let key = Key::new(name);
            if data.delete(key) {
                data.changed(key, Class::Generic, "del");
                words.push(name);
            }
        }
        data.finish(before, &words);
    });
    commit(engine, worker, locked, migration.db);

    if engine.cluster.is_on() {
        // Readers waiting for these locks must pass the gate again, so that they get ASK.
        engine.shards.raise_version();
    }
    std::mem::take(&mut worker.work.logged_to)
}
