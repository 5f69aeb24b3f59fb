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
//! Memory: one copy of a large value or command, for which keys may be evicted.
//!
//! Failure: a flush, a gap in the log while a key is followed, or no room for that copy.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ochre_base::clock::Now;
use ochre_base::ledger::{self, Claim, Held, Room, holder};
use ochre_base::memory::Working;
use ochre_base::num::parse_i64;
use ochre_base::slot::stretch;
use ochre_command::Key;
use ochre_command::data::Env;
use ochre_command::keys::each_key;
use ochre_command::spec::KeyFlags;
use ochre_families::dump::{payload_capacity, rebuild, value_ref};
use ochre_keyspace::cold::{Fetch, ReadError, Stub, form};
use ochre_keyspace::db::{Db, Stored, TextBuffer};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::request::Args;
use ochre_resp::{Limits, Parsed, Parser};
use ochre_types::value::Value;

use crate::actions::history;
use crate::cluster::moves::FLUSHED;
use crate::engine::Engine;
use crate::request::admit::{self, Scope};
use crate::request::commit::commit;
use crate::request::execution::Execution;
use crate::request::room::{self, Shortage};
use crate::state::outgoing::Outgoing;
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
    /// There is no room for the copy of a value or a command.
    NoMemory,
    /// A cold value cannot be read.
    Unreadable,
}

impl From<ReadError> for SourceError {
    fn from(error: ReadError) -> Self {
        if error == ReadError::NoMemory { Self::NoMemory } else { Self::Unreadable }
    }
}

impl std::fmt::Display for SourceError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Flushed => FLUSHED,
            Self::LogLost => "The replication log was reset",
            Self::CommandTooLarge => "A logged command is too large",
            Self::NoMemory => "The source has not enough memory for the copy of a large value",
            Self::Unreadable => "The source cannot read a value from the file of maxdisk",
        })
    }
}

impl std::error::Error for SourceError {}

/// A key with its database.
type Name = (DbIndex, Box<[u8]>);

/// The next commands for the target.
#[derive(Debug, Default)]
pub struct Batch {
    /// The encoded commands.
    pub commands: Outgoing<'static>,
    _held: Held<holder::Snapshot>,
}

/// A key that is sent alone, after the room for its payload has been taken.
struct LargeKey {
    name: Name,
    capacity: usize,
    /// The value can be sent once, and then updated by its logged commands. That is false for one that is linked
    /// to other keys, because a command on one such key changes the others.
    can_follow: bool,
}

impl LargeKey {
    fn of(db: DbIndex, name: &[u8], stored: Result<Stored<'_>, Stub>) -> Option<Self> {
        let stored = match &stored {
            Ok(stored) => stored,
            Err(stub) => {
                // The value is read, decrypted, decoded and then encoded.
                let capacity = 3 * stub.length() + form::thawed_bytes(*stub);
                let large = || Self { name: (db, name.into()), capacity, can_follow: true };
                return (stub.length() > LARGE).then(large);
            }
        };
        let Stored::Object(value) = stored else { return None };
        (value.original_bytes() > LARGE).then(|| Self {
            name: (db, name.into()),
            capacity: payload_capacity(stored),
            can_follow: !matches!(value, Value::Module(it) if !it.companions().is_empty()),
        })
    }
}

/// A buffer of encoded commands for the migration target.
#[derive(Debug, Default)]
struct Stream {
    commands: Outgoing<'static>,
    /// The database that the target has selected after `commands`.
    selected: Option<DbIndex>,
    /// The keys that were sent with a blessing.
    blessed: BTreeSet<(DbIndex, Vec<u8>)>,
}

impl Stream {
    /// The commands, after any SELECT that `db` needs.
    fn of(&mut self, db: DbIndex) -> &mut Outgoing<'static> {
        if self.selected.replace(db) != Some(db) {
            self.commands.copy(&[b"SELECT", db.to_string().as_bytes()]);
        }
        &mut self.commands
    }

    fn push(&mut self, db: DbIndex, command: &[&[u8]]) {
        self.of(db).copy(command);
    }

    fn take(&mut self) -> Batch {
        let commands = std::mem::take(&mut self.commands);
        Batch { _held: Held::new(commands.allocated()), commands }
    }

    /// Appends the commands that make the target's key equal to the one in `db`.
    fn push_key(
        &mut self,
        index: DbIndex,
        db: &Db,
        key: Key<'_>,
        env: &Env<'_>,
        fetch: Option<&Fetch>,
    ) -> Result<(), ReadError> {
        let Some(slot) = db.find(key) else {
            self.push(index, &[b"DEL", key.name]);
            return Ok(());
        };
        let entry = db.entry(slot);

        // RESTORE would keep a blessing that an earlier version of the key had.
        if self.blessed.remove(&(index, key.name.into())) {
            self.push(index, &[b"DEL", key.name]);
        }
        db.with_fetched(&entry, fetch, |stored| {
            let mut buffer = TextBuffer::default();
            let value = value_ref(&stored, &mut buffer);
            for words in rebuild(key.name, value, entry.expiry, env, payload_capacity(&stored)) {
                self.of(index).push(words.into_iter().map(Into::into).collect());
            }
        })?;
        if entry.is_blessed() {
            self.push(index, &ochre_families::bless::command(key.name));
            self.blessed.insert((index, key.name.into()));
        }
        Ok(())
    }
}

/// Takes the room for the copy of a logged command.
fn take_room(bytes: usize) -> Result<Room, SourceError> {
    ledger::take_with(room::EXPORT, bytes).map_err(|_| SourceError::NoMemory)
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
    fn read(
        &mut self,
        mut visit: impl FnMut(DbIndex, u64, &[&[u8]]) -> Result<(), SourceError>,
    ) -> Result<(), SourceError> {
        let log = &self.engine.log;
        let end = log.end();
        let mut copied = self.offset;
        let limits = Limits { max_bulk_len: u32::MAX.into(), authenticated: true };
        let mut parser = Parser::new();
        let mut args = Args::new();
        let mut input = Vec::new();

        while copied < end && self.engine.history.epoch() == self.epoch {
            let most = (end - copied).min(BATCH_BYTES as u64) as usize;
            copied = log.read(copied, most, &mut input).map_err(|_| SourceError::LogLost)?;

            let mut parsed = 0;
            let wanted = loop {
                let consumed = match parser.next(&mut input[parsed..], &limits, &mut args) {
                    Parsed::Complete { consumed } => consumed,
                    Parsed::Incomplete { wanted } => break wanted,
                    Parsed::Skipped { .. } | Parsed::Error(_) => {
                        return Err(SourceError::CommandTooLarge);
                    }
                };
                let command = Vec::from_iter(args.iter().map(|arg| arg.of(&input[parsed..])));
                parsed += consumed;
                match &command[..] {
                    [b"SELECT", db] => {
                        self.db = parse_i64(db).ok_or(SourceError::LogLost)? as DbIndex;
                    }
                    command => visit(self.db, self.offset + parsed as u64, command)?,
                }
            };

            input.drain(..parsed);
            self.offset += parsed as u64;
            log.pin(self.pin, self.offset);

            if wanted.max(input.len()) + BATCH_BYTES > input.capacity() {
                // A command of many arguments tells its size only bit by bit.
                let size = wanted.max(input.len() + input.len() / 4) + BATCH_BYTES;
                let _room = take_room(size)?;
                input.reserve_exact(size - input.len());
            }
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
    /// The wait for the room of a large key.
    claim: Option<Claim>,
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
            claim: None,
            batch_keys: 0,
        }
    }

    /// Returns the commands for the next batch of queued keys; `None` if the queue is empty, or if
    /// the server stops. The batch has no key while a large one waits for memory.
    pub fn next(&mut self, now: Now) -> Result<Option<Batch>, SourceError> {
        while self.names.is_empty() {
            let Some(slot) = self.slots.pop_front() else { return Ok(None) };
            self.queue_slot(slot);
        }
        self.worker.begin_iteration(self.engine, now);
        let queued = self.names.len();
        let Some(large) = self.push_small_keys() else { return Ok(None) };
        self.worker.runner.leave();
        let large = large?;

        let bytes = large.as_ref().map_or(0, |large| large.capacity);
        let room = room::for_export(self.engine, &mut self.worker, &mut self.claim, bytes);
        let _not_data = Working::begin();
        match (large, &room) {
            (None, _) => {}
            (Some(large), Ok(_)) => {
                let Some(pushed) = self.push_large_key(large) else { return Ok(None) };
                pushed.inspect_err(|_| self.worker.runner.leave())?;
            }
            (Some(large), Err(Shortage::Wait)) => self.names.push_front(large.name),
            (Some(_), Err(Shortage::Refused)) => return Err(SourceError::NoMemory),
        }
        self.batch_keys = queued.saturating_sub(self.names.len());
        self.worker.runner.leave();
        Ok(Some(self.out.take()))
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
    pub fn logged(&mut self) -> Result<Batch, SourceError> {
        let Self { engine, stale, followed, reader: Some(reader), out, .. } = self else {
            return Ok(Batch::default());
        };

        let _not_data = Working::begin();
        let mut places = Vec::new();
        reader.read(|db, end, args| {
            let row = engine.registry.resolve(args).filter(|row| row.spec.accepts(args.len()));
            let Some(row) = row else { return Ok(()) };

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
                    let _room = take_room(args.iter().map(|arg| arg.len()).sum())?;
                    out.push(db, args);
                }
            }
            Ok(())
        })?;

        Ok(out.take())
    }

    /// Queues the keys whose commands [`Exporter::logged`] could not forward.
    pub fn queue_stale(&mut self) {
        self.names.extend(self.stale.drain(..));
    }

    /// Serializes a batch of queued keys. Stops at a large key, and returns it. The outer
    /// `None` means that the server stops.
    fn push_small_keys(&mut self) -> Option<Result<Option<LargeKey>, ReadError>> {
        let Self { engine, worker, names, followed, out, .. } = self;
        let batch = names.iter().take(BATCH_KEYS);
        let keys: Vec<Key<'_>> = batch.clone().map(|(_, name)| Key::new(name)).collect();
        let fetch = read_ahead(engine, batch.clone().map(|(db, _)| *db).zip(&keys));
        let mut locked = admit::blocking(engine, worker, Scope::Read(&keys), |_| true)?;
        worker.work.writes = false;

        let mut done = 0;
        let mut large = None;
        let pushed = worker.with_data(engine, &mut locked, Caller::server(0), |data| {
            // Compression would multiply the time under the locks.
            let env = Env { compress: false, ..*data.env };
            for ((db, name), key) in batch.zip(&keys) {
                data.db = *db;
                if !followed.get(name).is_some_and(|sent| sent.contains_key(db)) {
                    // An expired key is sent, too. Its deletion follows as a change.
                    let table = data.db_of(*key);
                    let stored = table.find(*key).map(|at| table.stored(&table.entry(at)));
                    large = stored.and_then(|stored| LargeKey::of(*db, name, stored));
                    if large.is_some() || out.commands.allocated() >= BATCH_BYTES {
                        break;
                    }
                    out.push_key(*db, data.db_of(*key), *key, &env, fetch.as_ref())?;
                }
                done += 1;
            }
            Ok(())
        });

        commit(engine, worker, &mut locked, 0);
        drop(locked);

        names.drain(..done + usize::from(large.is_some()));
        Some(pushed.map(|()| large))
    }

    /// Serializes a large key, and forwards its logged commands from then on if it can.
    fn push_large_key(&mut self, large: LargeKey) -> Option<Result<(), ReadError>> {
        let LargeKey { name: (db, name), can_follow, .. } = large;
        let Self { engine, worker, out, .. } = self;
        let key = Key::new(&name);
        if can_follow {
            self.reader.get_or_insert_with(|| LogReader::new(engine, &self.job));
        }
        let mut execution = Execution::without_client(admit::blocking(
            engine,
            worker,
            Scope::Read(&[key]),
            |_| true,
        )?);
        // The key is locked, so its value has exactly the commands before this offset.
        let offset = engine.log.end();
        if can_follow {
            // While the key is detached, only its own clients wait.
            execution.detach(engine, worker, &[key], false, None);
        }
        let pushed = worker.with_data(engine, &mut execution.locked, Caller::server(db), |data| {
            out.push_key(db, data.db_of(key), key, data.env, None)
        });
        execution.attach(engine, worker);
        drop(execution);
        if can_follow {
            self.followed.entry(name).or_default().insert(db, offset);
        }
        Some(pushed)
    }
}

/// Reads the small cold values of a batch together, while no shard is locked. What it misses is read in place.
fn read_ahead<'a>(
    engine: &Engine,
    keys: impl Iterator<Item = (DbIndex, &'a Key<'a>)>,
) -> Option<Fetch> {
    let shards = &engine.shards;
    let store = shards.cold.store()?;
    let stubs = keys.filter_map(|(db, key)| {
        shards.read_soon(shards.of(key.hash), |shard| shard.db(db).stub_of(*key))?
    });

    let mut bytes = 0;
    let fits = |stub: &Stub| {
        bytes += stub.length();
        stub.length() <= LARGE && bytes <= BATCH_BYTES
    };
    let stubs = Vec::from_iter(stubs.take_while(fits));
    (!stubs.is_empty()).then(|| store.read(stubs).ok())?
}

impl Drop for Exporter {
    fn drop(&mut self) {
        let shards = &self.engine.shards;
        for id in 0..shards.count() {
            shards.visit(id as u16, |shard| shard.end_export(|slot| self.job.has(slot)));
        }
    }
}
