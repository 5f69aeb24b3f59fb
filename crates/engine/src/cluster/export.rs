//! The source's stream of an atomic migration: the keys of the slots, as commands for the target.
//!
//! Each key is sent as RESTORE with REPLACE, so sending it twice is harmless. The shards record
//! the names of the keys that change afterwards, and those keys are sent again. The backlog is
//! therefore one name per key, however often the key is written.
//!
//! Resending a large key after every write would never finish. A large key is sent once, and from
//! then on it is *followed*: its commands are forwarded from the replication log. A command with
//! several keys cannot be forwarded, because the target's copies of them differ in age. Such a
//! command makes the exporter send the large key again.
//!
//! Invariant: the target's copy of a followed key, plus the log from the key's offset, equals the
//! key here.
//!
//! Failure: a flush, or a gap in the log while a key is followed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ochre_base::clock::Now;
use ochre_base::num::parse_i64;
use ochre_base::slot::stretch;
use ochre_command::Key;
use ochre_command::data::Env;
use ochre_command::keys::each_key;
use ochre_command::spec::KeyFlags;
use ochre_families::dump::{rebuild, value_ref};
use ochre_keyspace::db::{Db, Stored, TextBuffer};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::parse::{ReplyLimits, ReplyParser, Value};
use ochre_resp::push_command;

use crate::actions::history;
use crate::cluster::moves::FLUSHED;
use crate::engine::Engine;
use crate::request::admit::{self, Scope};
use crate::request::commit::commit;
use crate::request::execution::Execution;
use crate::state::slot_migration::Move;
use crate::worker::{Caller, Worker};

/// Maximum keys serialized per lock acquisition.
const BATCH_KEYS: usize = 64;
/// Bytes after which a batch ends early, and bytes copied from the log at once.
const BATCH_BYTES: usize = 256 << 10;
/// Value size in bytes above which a key is sent only once, and then updated by forwarding its
/// logged commands.
const LARGE: usize = 64 << 10;

/// The reason why the source of a migration cannot produce its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceError {
    /// A database was flushed or swapped.
    Flushed,
    /// The replication log no longer has the commands to forward for a large key.
    LogLost,
    /// A command in the replication log exceeds the limits of the parser.
    CommandTooLarge,
}

impl std::fmt::Display for SourceError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Flushed => FLUSHED,
            Self::LogLost => "The replication log was reset",
            Self::CommandTooLarge => "A logged command is too large",
        })
    }
}

impl std::error::Error for SourceError {}

/// A key with its database.
type Name = (DbIndex, Box<[u8]>);

/// A buffer of encoded commands for the migration target.
#[derive(Debug, Default)]
struct Stream {
    bytes: Vec<u8>,
    /// The database that the target has selected after `bytes`.
    selected: Option<DbIndex>,
    /// The keys that were sent with a blessing.
    blessed: BTreeSet<(DbIndex, Vec<u8>)>,
}

impl Stream {
    fn push(&mut self, db: DbIndex, command: &[&[u8]]) {
        if self.selected.replace(db) != Some(db) {
            push_command(&mut self.bytes, &["SELECT", &db.to_string()]);
        }
        push_command(&mut self.bytes, command);
    }

    /// Appends the commands that make the target's key equal to the one in `db`.
    fn push_key(&mut self, index: DbIndex, db: &Db, key: Key<'_>, env: &Env<'_>) {
        let Some(slot) = db.find(key) else { return self.push(index, &[b"DEL", key.name]) };
        let entry = db.entry(slot);
        let mut buffer = TextBuffer::default();
        let value = value_ref(&db.stored(&entry), &mut buffer);

        // RESTORE would keep a blessing that an earlier version of the key had.
        if self.blessed.remove(&(index, key.name.into())) {
            self.push(index, &[b"DEL", key.name]);
        }
        for words in rebuild(key.name, value, entry.expiry, env) {
            self.push(index, &Vec::from_iter(words.iter().map(Vec::as_slice)));
        }
        if entry.is_blessed() {
            self.push(index, &ochre_families::bless::command(key.name));
            self.blessed.insert((index, key.name.into()));
        }
    }
}

/// A pinned position in the replication log.
#[derive(Debug)]
struct LogReader {
    engine: &'static Engine,
    pin: u64,
    offset: u64,
    /// The database that is selected at `offset`.
    db: DbIndex,
    /// Epoch of the replication history. It changes when the log is turned off or replaced.
    epoch: u64,
}

impl LogReader {
    /// Enables the replication log and creates a reader at its end.
    fn new(engine: &'static Engine, job: &Move) -> Self {
        // Count down to avoid client IDs, which also identify pins. Running exports share no slot.
        let pin = u64::MAX - u64::from(job.slots().next().unwrap_or(0));
        let _all = engine.shards.lock_all();
        history::start_log(engine);
        let (offset, db) = engine.log.begin_reader();
        engine.log.pin(pin, offset);
        Self { engine, pin, offset, db, epoch: engine.history.epoch() }
    }

    /// Visits each command up to the current end of the log, with its database and end offset.
    fn read(&mut self, mut visit: impl FnMut(DbIndex, u64, &[&[u8]])) -> Result<(), SourceError> {
        let log = &self.engine.log;
        let end = log.end();
        let mut copied = self.offset;
        let mut parser = ReplyParser::new(ReplyLimits::default());
        let mut input = Vec::new();

        while copied < end && self.engine.history.epoch() == self.epoch {
            let most = (end - copied).min(BATCH_BYTES as u64) as usize;
            copied = log.read(copied, most, &mut input).map_err(|_| SourceError::LogLost)?;

            let mut parsed = 0;
            loop {
                let (length, command) =
                    parser.next(&input[parsed..]).map_err(|_| SourceError::CommandTooLarge)?;
                parsed += length;
                let Some(command) = command else { break };

                let args = command.items().unwrap_or_default().iter().filter_map(Value::bytes);
                match &args.collect::<Vec<_>>()[..] {
                    [b"SELECT", db] => {
                        self.db = parse_i64(db).ok_or(SourceError::LogLost)? as DbIndex;
                    }
                    args => visit(self.db, self.offset + parsed as u64, args),
                }
            }

            input.drain(..parsed);
            self.offset += parsed as u64;
            log.pin(self.pin, self.offset);
        }

        if self.engine.history.epoch() == self.epoch { Ok(()) } else { Err(SourceError::LogLost) }
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        self.engine.log.unpin(self.pin);
    }
}

/// Produces the commands that copy the slots of one export.
#[derive(Debug)]
pub struct Exporter {
    engine: &'static Engine,
    worker: Box<Worker>,
    job: Arc<Move>,
    /// Slots whose keys are not listed yet.
    slots: VecDeque<u16>,
    /// Keys to be sent whole.
    names: VecDeque<Name>,
    /// Large keys whose commands are forwarded: for each name and database, the log offset at which
    /// the key was sent.
    followed: BTreeMap<Box<[u8]>, BTreeMap<DbIndex, u64>>,
    /// Keys whose commands could not be forwarded. They are resent in the next round, so that each
    /// round ends.
    stale: Vec<Name>,
    /// The replication log reader, created when the first large key is sent.
    reader: Option<LogReader>,
    out: Stream,
    /// Keys in the last batch.
    pub batch_keys: usize,
}

impl Exporter {
    /// Creates an exporter for all keys in the job's slots.
    pub fn new(engine: &'static Engine, job: Arc<Move>) -> Self {
        let worker = Worker::new(engine, 0, LazyFree::inline(), 0);
        let slots = job.slots().collect();
        Self {
            engine,
            worker,
            job,
            slots,
            names: VecDeque::new(),
            followed: BTreeMap::new(),
            stale: Vec::new(),
            reader: None,
            out: Stream::default(),
            batch_keys: 0,
        }
    }

    /// Returns the commands for the next batch of queued keys; `None` if the queue is empty, or if
    /// the server stops.
    pub fn next(&mut self, now: Now) -> Option<Vec<u8>> {
        while self.names.is_empty() {
            let slot = self.slots.pop_front()?;
            self.queue_slot(slot);
        }
        self.worker.begin_iteration(self.engine, now);
        let queued = self.names.len();
        if let Some((db, name)) = self.push_small_keys()? {
            self.push_large_key(db, name)?;
        }
        self.batch_keys = queued.saturating_sub(self.names.len());
        self.worker.runner.leave();
        Some(std::mem::take(&mut self.out.bytes))
    }

    fn queue_slot(&mut self, slot: u16) {
        let Some(stretch) = stretch(slot) else { return };
        let shards = &self.engine.shards;
        shards.visit(shards.of(stretch.hash), |shard| {
            shard.begin_export(slot);
            for view in shard.views() {
                self.names.extend(view.slot_keys(slot).map(|key| (view.index(), key.name.into())));
            }
        });
        self.job.count_sent(1, 0);
    }

    /// Queues the keys that have changed since they were sent.
    pub fn queue_changes(&mut self) -> Result<(), SourceError> {
        let shards = &self.engine.shards;
        let job = &self.job;
        for id in 0..shards.count() {
            let changed =
                shards.visit(id as u16, |shard| shard.take_exported(|slot| job.has(slot)));
            self.names.extend(changed);
        }
        if job.was_flushed(&self.engine.shards) { Err(SourceError::Flushed) } else { Ok(()) }
    }

    /// Returns the newly logged commands on large keys that were already sent.
    pub fn logged(&mut self) -> Result<Vec<u8>, SourceError> {
        let Self { engine, stale, followed, reader: Some(reader), out, .. } = self else {
            return Ok(Vec::new());
        };

        let mut places = Vec::new();
        reader.read(|db, end, args| {
            let row = engine.registry.resolve(args).filter(|row| row.spec.accepts(args.len()));
            let Some(row) = row else { return };

            places.clear();
            each_key(&row.spec, args, |at, flags| {
                if !flags.contains(KeyFlags::NOT_KEY) {
                    places.push(at);
                }
            });

            // MOVE names one key, but changes it in two databases.
            let is_alone = places.len() == 1 && !row.spec.databases.may_cross();
            for name in places.iter().map(|at| args[*at]) {
                let Some(sent) = followed.get_mut(name) else { continue };
                if !is_alone {
                    let changed = sent.extract_if(.., |_, offset| end > *offset);
                    stale.extend(changed.map(|(db, _)| (db, name.into())));
                } else if sent.get(&db).is_some_and(|offset| end > *offset) {
                    out.push(db, args);
                }
            }
        })?;

        Ok(std::mem::take(&mut out.bytes))
    }

    /// Queues the keys whose commands [`Exporter::logged`] could not forward.
    pub fn queue_stale(&mut self) {
        self.names.extend(self.stale.drain(..));
    }

    /// Serializes a batch of queued keys. Stops at a large key, and returns its name. The outer
    /// `None` means that the server stops.
    fn push_small_keys(&mut self) -> Option<Option<Name>> {
        let Self { engine, worker, names, followed, out, .. } = self;
        let batch = names.iter().take(BATCH_KEYS);
        let keys: Vec<Key<'_>> = batch.clone().map(|(_, name)| Key::new(name)).collect();
        let mut locked = admit::blocking(engine, worker, Scope::Read(&keys), |_| true)?;
        worker.work.writes = false;

        let mut done = 0;
        let mut is_large = false;
        worker.with_data(engine, &mut locked, Caller::server(0), |data| {
            // Compression would multiply the time under the locks.
            let env = Env { compress: false, ..*data.env };
            for ((db, name), key) in batch.zip(&keys) {
                data.db = *db;
                if !followed.get(name).is_some_and(|sent| sent.contains_key(db)) {
                    // An expired key is sent, too. Its deletion follows as a change.
                    let table = data.db_of(*key);
                    let stored = table.find(*key).map(|at| table.stored(&table.entry(at)));
                    is_large = matches!(stored, Some(Stored::Object(value)) if can_follow(value));
                    if is_large || out.bytes.len() >= BATCH_BYTES {
                        break;
                    }
                    out.push_key(*db, data.db_of(*key), *key, &env);
                }
                done += 1;
            }
        });

        commit(engine, worker, &mut locked, 0);
        drop(locked);

        names.drain(..done);
        Some(if is_large { names.pop_front() } else { None })
    }

    /// Serializes a large key, and forwards its logged commands from then on.
    fn push_large_key(&mut self, db: DbIndex, name: Box<[u8]>) -> Option<()> {
        let Self { engine, worker, out, .. } = self;
        let key = Key::new(&name);
        self.reader.get_or_insert_with(|| LogReader::new(engine, &self.job));
        let mut execution = Execution::without_client(admit::blocking(
            engine,
            worker,
            Scope::Read(&[key]),
            |_| true,
        )?);
        // The key is locked, so its value has exactly the commands before this offset.
        let offset = engine.log.end();
        // While the key is detached, only its own clients wait.
        execution.detach(engine, worker, &[key], false, None);
        worker.with_data(engine, &mut execution.locked, Caller::server(db), |data| {
            out.push_key(db, data.db_of(key), key, data.env);
        });
        execution.attach(engine, worker);
        drop(execution);
        self.followed.entry(name).or_default().insert(db, offset);
        Some(())
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        let shards = &self.engine.shards;
        for id in 0..shards.count() {
            shards.visit(id as u16, |shard| shard.end_export(|slot| self.job.has(slot)));
        }
    }
}

/// Whether a value can be sent once and then updated by forwarding its logged commands. False for a
/// value linked to other keys, because a command on one such key changes the others.
fn can_follow(value: &ochre_types::value::Value) -> bool {
    use ochre_types::value::Value::Module;
    value.original_bytes() > LARGE && !matches!(value, Module(it) if !it.companions().is_empty())
}
