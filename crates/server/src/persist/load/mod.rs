//! RDB loading: at startup, for DEBUG RELOAD, as an AOF base, or from a primary.
//!
//! **Parallelism.** The calling thread finds record boundaries from lengths alone, verifies the
//! checksum and handles non-key items (databases, functions, aux fields). It sends batches of
//! records to one worker per core ([`parallel`]). Workers decode and insert them, locking each
//! shard once per batch. Order is irrelevant because keys are unique. If duplicates are allowed, a
//! single worker runs, so that the last one wins.
//!
//! A long record is decoded by the calling thread as it arrives, so that no large value needs its memory twice.
//!
//! The reader need not be seekable. Bytes read past the RDB are returned.
//!
//! **Failure.** Corruption, an unknown version or a duplicate key fails the load, reporting the
//! offset and operation. Keys loaded so far stay in the keyspace; the caller must exit or flush it.
//! Files are never modified. The server must not serve an empty keyspace and later save it over the
//! file.

mod aside;
mod destination;
mod error;
mod expired;
mod foreign;
mod format;
mod origin;
mod pace;
mod parallel;

use std::io::Read;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_base::clock::{Now, UnixTime, has_expired};
use ochre_base::compat::Predecessor;
use ochre_base::{ledger, memory};
use ochre_command::module::AUX_PREFIX;
use ochre_disk::{self as disk, File};
use ochre_engine::actions::restart;
use ochre_engine::engine::Engine;
use ochre_engine::request::replay::Replay;
use ochre_families::dump::new_value;
use ochre_keyspace::compression::training::Store;
use ochre_keyspace::db::Key;
use ochre_keyspace::evict::AccessClock;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::lock::ShardId;
use ochre_keyspace::shard::{DbIndex, Shard};
use ochre_os::thread;
use ochre_rdb::{
    Dialect, Family, Item, LoadError, Loaded, LongRecords, Piece, RdbReader, ReadOptions, Records,
};
use ochre_types::limits::Limits;
use ochre_types::module::ModuleAux;
use ochre_types::table::Lines;

use self::foreign::ForeignKeys;
use self::parallel::{Feeder, Load, with_workers};
use crate::process::log;

pub(crate) use self::aside::TempKeyspace;
pub(crate) use self::destination::{Destination, TooLarge};
pub(crate) use self::error::RdbError;
pub(crate) use self::expired::Expired;
pub(crate) use self::format::check_format;
pub(crate) use self::origin::{LINEAGE_FIELD, MEMBERSHIP_FIELD, NATIVE_FIELD, Origin, SHARD_FIELD};
pub(crate) use self::pace::{Interrupted, Pace};

/// Batch size in bytes that triggers a hand-over to a worker.
const BATCH_BYTES: usize = 128 << 10;
const BATCH_KEYS: usize = 1000;
/// Number of keys whose buckets are prefetched together before insertion.
const AHEAD: usize = 32;
/// Maximum workers. With more, the reader is the bottleneck.
const WORKERS_MAX: usize = 16;

/// Key counts of a loaded RDB.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Number of keys loaded.
    pub(crate) keys: u64,
    /// Expired keys skipped.
    pub(crate) expired: u64,
    /// Empty collections skipped.
    pub(crate) empty: u64,
}

/// Policy for duplicate keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duplicates {
    /// Treat the file as corrupt.
    Refused,
    /// The later value wins.
    Replaced,
}

/// Options for loading an RDB.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoadOptions<'a> {
    /// The current time, for expiry checks.
    pub(crate) now: Now,
    /// Input size, if known. Larger length fields are rejected immediately.
    pub(crate) size: Option<u64>,
    /// Bytes loaded before this RDB, for progress reports.
    pub(crate) before: u64,
    /// Also load expired keys, because later AOF or replicated commands may refer to them.
    pub(crate) keep_expired: bool,
    /// Collects the expired keys that are left out.
    pub(crate) expired: Option<&'a Expired>,
    /// Policy for duplicate keys.
    pub(crate) duplicates: Duplicates,
    /// Decode each value, and store none.
    pub(crate) is_trial: bool,
    /// Check only the lengths and the checksum of long records.
    pub(crate) skips_long: bool,
}

impl LoadOptions<'_> {
    /// Options for loading a standalone RDB into an empty keyspace.
    pub(crate) fn standalone(now: Now, size: Option<u64>) -> Self {
        Self {
            now,
            size,
            before: 0,
            keep_expired: false,
            expired: None,
            duplicates: Duplicates::Refused,
            is_trial: false,
            skips_long: false,
        }
    }
}

/// Size of the configured RDB file in bytes; 0 if it does not exist.
pub(crate) fn size_at_start(engine: &Engine) -> u64 {
    let path = &engine.settings().dbfilename;
    // If stat fails, attempt the load anyway so that it reports the error.
    if disk::may_exist(path) { disk::metadata(path).map_or(1, |meta| meta.bytes.max(1)) } else { 0 }
}

/// Loads the configured file if there is one, and adopts its replication history.
pub(crate) fn at_start(
    engine: &'static Engine,
    now: Now,
    took: &dyn Fn() -> Now,
) -> anyhow::Result<()> {
    let path = engine.settings().dbfilename.clone();
    if !disk::may_exist(&path) {
        restart::note_start(engine);
        return Ok(());
    }
    let expired = Expired::default();
    let counts =
        load_noting(engine, &path, now, Duplicates::Refused, Some(&expired)).map_err(|why| {
            anyhow::anyhow!("Fatal error loading the DB, check server logs. Exiting: {why}")
        })?;
    log::notice(&format!("DB loaded from disk: {} seconds", seconds_since(now, took())));
    engine.saves.change(|state| {
        state.loaded_keys = counts.keys;
        state.expired_keys = counts.expired;
    });
    Ok(super::resume::after_snapshot(engine, &path, expired)?)
}

/// Formats an elapsed time as seconds with three decimals.
pub(crate) fn seconds_since(began: Now, ended: Now) -> String {
    let ms = (ended.ticks - began.ticks) / 1_000_000;
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

/// Loads an RDB file into the keyspace.
pub(crate) fn load(
    engine: &'static Engine,
    path: &Path,
    now: Now,
    duplicates: Duplicates,
) -> Result<Counts, RdbError> {
    load_noting(engine, path, now, duplicates, None)
}

fn load_noting(
    engine: &'static Engine,
    path: &Path,
    now: Now,
    duplicates: Duplicates,
    expired: Option<&Expired>,
) -> Result<Counts, RdbError> {
    let file = File::open(path)?;
    let size = file.metadata()?.bytes;

    // A replica leaves expiry to its primary, and a node of a group to the leader.
    let keep_expired = engine.primary_link.is_on() || engine.group.is_on();
    let options = LoadOptions {
        duplicates,
        keep_expired,
        expired,
        ..LoadOptions::standalone(now, Some(size))
    };
    let (counts, _) = load_from(engine, file, &options)?;

    let empty = match counts.empty {
        0 => String::new(),
        count => format!(", empty keys skipped: {count}"),
    };
    log::notice(&format!(
        "Done loading RDB, keys loaded: {}, keys expired: {}{empty}.",
        counts.keys, counts.expired
    ));
    Ok(counts)
}

/// Loads an RDB from any reader. Returns the reader and the bytes read past the RDB.
pub(crate) fn load_from<R: Read>(
    engine: &'static Engine,
    read: R,
    options: &LoadOptions<'_>,
) -> Result<(Counts, (Vec<u8>, R)), RdbError> {
    load_into(engine, read, options, None)
}

/// Fails if an RDB would not load. It keeps no key, so it needs little memory, and finds no duplicates.
pub(crate) fn trial(
    engine: &'static Engine,
    read: impl Read,
    now: Now,
    size: u64,
    skips_long: bool,
) -> Result<(), RdbError> {
    let options =
        LoadOptions { is_trial: true, skips_long, ..LoadOptions::standalone(now, Some(size)) };
    load_into(engine, read, &options, Some(&TempKeyspace::new(0))).map(drop)
}

/// Loads an RDB into the live keyspace or a temporary one.
pub(crate) fn load_into<R: Read>(
    engine: &'static Engine,
    read: R,
    options: &LoadOptions<'_>,
    aside: Option<&TempKeyspace>,
) -> Result<(Counts, (Vec<u8>, R)), RdbError> {
    let runtime = engine.runtime();
    let long = if options.skips_long { LongRecords::Skipped } else { LongRecords::Decoded };
    let read_options = ReadOptions {
        long_records: long(ledger::step()),
        limits: runtime.limits,
        checksum: runtime.settings.rdb_checksum,
        relaxed: runtime.settings.rdb_relaxed,
        size: options.size,
    };
    let mut reader = RdbReader::new(read, read_options).map_err(RdbError::Format)?;
    if !reader.is_known_version() && !options.is_trial {
        log::warning(&format!(
            "RDB version {} is unknown. The file loads only if all its types are known.",
            reader.version()
        ));
    }

    let decoder = Decoder {
        engine,
        destination: Destination { engine, aside },
        options,
        family: reader.family(),
        limits: runtime.limits,
        clock: runtime.access_clock(&engine.shards, options.now.unix_ms),
        keys: AtomicU64::new(0),
        expired: AtomicU64::new(0),
        empty: AtomicU64::new(0),
    };

    let workers = match options.duplicates {
        // Only a single worker keeps the order of the file, in which the last value wins.
        Duplicates::Replaced => 1,
        Duplicates::Refused => thread::cpus(),
    };
    let take = |batch| decoder.take(batch);
    let mut definitions = Vec::new();
    with_workers(workers.min(WORKERS_MAX), take, |feeder| {
        definitions = feed(engine, &mut reader, options, runtime.databases, &decoder, feeder)?;
        Ok(())
    })?;

    match aside {
        Some(aside) => *aside.definitions.lock() = definitions,
        None => load_definitions(engine, &definitions),
    }

    let counts = Counts {
        keys: decoder.keys.into_inner(),
        expired: decoder.expired.into_inner(),
        empty: decoder.empty.into_inner(),
    };
    Ok((counts, reader.into_rest()))
}

/// Reads the whole RDB and passes its key records to the workers. Returns the modules' data.
fn feed<R: Read, F>(
    engine: &'static Engine,
    reader: &mut RdbReader<R>,
    options: &LoadOptions<'_>,
    databases: DbIndex,
    decoder: &Decoder<'_>,
    mut feeder: Feeder<'_, '_, Batch, F>,
) -> Result<Vec<ModuleAux>, RdbError>
where
    F: Fn(Batch) -> Result<(), RdbError> + Sync,
{
    let mut pace = Pace::new(engine);
    let mut definitions = Vec::new();
    let mut batch = Batch::new(0);
    let mut foreign = ForeignKeys::default();
    // The family of the format says nothing: an Ochre primary sends field TTLs in Valkey's.
    let is_old = reader.version() <= Dialect::REDIS_6.version();
    let mut predecessor = if is_old { Predecessor::Redis6 } else { Predecessor::Redis };

    loop {
        let at = reader.offset();
        let piece = reader.next_piece(&mut batch.bytes);
        let end = reader.offset();
        engine.loading.reached(options.before + end);
        let piece = piece.map_err(|error| match error {
            LoadError::NoRoom(bytes) => TooLarge::at(engine, bytes).into(),
            error => RdbError::Structure {
                offset: end,
                stage: reader.stage().name(),
                key: reader.failed_key().map(|(key, _)| log::key(key)),
                error,
            },
        })?;

        match piece {
            Piece::Record | Piece::Item(Item::Key(_)) => {
                match piece {
                    Piece::Item(Item::Key(loaded)) => batch.end_with(loaded, end),
                    _ => batch.note(at, end),
                }
                if !options.is_trial {
                    pace.after_key()?;
                }
                if batch.is_full() {
                    let db = batch.db;
                    pace.poll(|| decoder.keys.load(Ordering::Relaxed))?;
                    feeder.give(std::mem::replace(&mut batch, Batch::new(db)))?;
                }
            }
            Piece::Foreign(key) => foreign.note(batch.db, key),
            Piece::Item(Item::End) => {
                let may_skip = engine.settings().skips_unknown_modules;
                foreign.check(may_skip).map_err(RdbError::UnknownTypes)?;
                foreign::check_definitions(engine, &definitions, may_skip)
                    .map_err(RdbError::Definitions)?;
                feeder.finish(batch)?;
                if !options.is_trial {
                    succeed(engine, predecessor);
                }
                return Ok(definitions);
            }
            Piece::Item(Item::Select(index)) => {
                let db = match DbIndex::try_from(index) {
                    Ok(db) if db < databases => db,
                    _ => return Err(RdbError::DatabaseOutOfRange(index)),
                };
                if batch.keys > 0 {
                    feeder.give(batch)?;
                }
                batch = Batch::new(db);
            }
            Piece::Item(Item::Function(source)) => match decoder.destination.aside {
                Some(aside) => {
                    format::check_library(engine, options.now, &source)?;
                    aside.keep_function(source);
                }
                None => load_functions(engine, options.now, &source)?,
            },
            Piece::Item(Item::Aux { name, .. }) if name == NATIVE_FIELD => {
                predecessor = Predecessor::None;
            }
            Piece::Item(Item::Aux { name, value }) if name == MEMBERSHIP_FIELD => {
                format::check_membership(&value)?;
            }
            Piece::Item(Item::ModuleAux(aux)) => definitions.push(aux),
            Piece::Item(Item::Aux { name, value }) if name.starts_with(AUX_PREFIX.as_bytes()) => {
                definitions.push(format::definition(&name, &value));
            }
            Piece::Item(_) if options.is_trial => {}
            Piece::Item(item) => {
                if let Item::Aux { name, value } = &item
                    && let Some(named) = Predecessor::named_by(name, value)
                    && (named.is_valkey() || predecessor == Predecessor::Redis)
                {
                    predecessor = named;
                }
                log_aux_field(engine, options.now, reader.family(), item);
            }
        }
    }
}

/// Records which server wrote the loaded data, so that Ochre's files stay readable for that server.
pub(crate) fn succeed(engine: &Engine, predecessor: Predecessor) {
    let is_news = engine.saves.predecessor() != predecessor;
    engine.saves.change(|state| state.predecessor = predecessor);
    if is_news && predecessor == Predecessor::Redis6 && engine.settings().save_format.is_none() {
        log::notice(
            "The data is in the format of Redis 6, and is saved in it. That format lacks the counters \
             of streams. `save-format redis-7.0` keeps them.",
        );
    }
}

/// Logs the version, age and memory use that the aux fields of an RDB state.
fn log_aux_field(engine: &Engine, now: Now, family: Family, item: Item) {
    // Size hints are ignored, and keys never reach this function.
    let Item::Aux { name, value } = item else { return };
    let text = String::from_utf8_lossy(&value);
    match (&name[..], text.parse::<i64>()) {
        (b"redis-ver", _) if family == Family::Valkey => {}
        (b"redis-ver", _) => log::notice(&format!("Loading RDB produced by version {text}")),
        (b"valkey-ver", _) => {
            log::notice(&format!("Loading RDB produced by Valkey version {text}"));
        }
        (b"ctime", Ok(written_s)) => {
            let age = now.unix_ms.seconds().saturating_sub(written_s).max(0);
            log::notice(&format!("RDB age {age} seconds"));
        }
        (b"used-mem", Ok(bytes)) => {
            let bytes = u64::try_from(bytes).unwrap_or(0);
            engine.loading.set_expected_memory(bytes);
            let mb = bytes as f64 / f64::from(1 << 20);
            log::notice(&format!("RDB memory usage when created {mb:.2} Mb"));
        }
        _ => {}
    }
}

/// A batch of raw records from one database.
#[derive(Debug)]
struct Batch {
    db: DbIndex,
    bytes: Vec<u8>,
    keys: usize,
    /// Start of each contiguous run of records: index in `bytes` and file offset.
    runs: Vec<(usize, u64)>,
    /// The last key, if its record was long and is decoded already.
    long: Option<Loaded>,
    /// File offset of the last record's end.
    end: u64,
}

impl Load for Batch {
    fn bytes(&self) -> usize {
        self.bytes.capacity() + if self.long.is_some() { ledger::step() } else { 0 }
    }
}

impl Batch {
    fn new(db: DbIndex) -> Self {
        Self { db, bytes: Vec::new(), keys: 0, runs: Vec::new(), long: None, end: 0 }
    }

    fn is_full(&self) -> bool {
        self.keys >= BATCH_KEYS || self.bytes.len() >= BATCH_BYTES || self.long.is_some()
    }

    /// Adds a decoded key, whose record ends at this file offset.
    fn end_with(&mut self, loaded: Loaded, end: u64) {
        self.long = Some(loaded);
        self.keys += 1;
        self.end = end;
    }

    /// Records the file range `at..end` of an appended record.
    fn note(&mut self, at: u64, end: u64) {
        if self.keys == 0 || self.end != at {
            self.runs.push((self.bytes.len().saturating_sub((end - at) as usize), at));
        }
        self.keys += 1;
        self.end = end;
    }

    /// Maps a position in `bytes` to a file offset.
    fn offset(&self, at: u64) -> u64 {
        let run = self.runs.iter().rev().find(|(start, _)| *start as u64 <= at);
        run.map_or(at, |(start, offset)| offset + (at - *start as u64))
    }
}

/// Decodes batches and inserts their keys, on worker threads.
struct Decoder<'a> {
    engine: &'static Engine,
    destination: Destination<'a>,
    options: &'a LoadOptions<'a>,
    family: Family,
    limits: Limits,
    clock: AccessClock,
    keys: AtomicU64,
    expired: AtomicU64,
    /// Number of empty collections skipped.
    empty: AtomicU64,
}

/// A decoded key awaiting insertion.
struct Ready {
    hash: u64,
    /// The value; taken at insertion.
    loaded: Option<Loaded>,
}

impl Decoder<'_> {
    fn take(&self, mut batch: Batch) -> Result<(), RdbError> {
        let mut ready = Vec::with_capacity(batch.keys);
        let mut long = batch.long.take();
        let mut records = Records::new(&batch.bytes, self.family, &self.limits);
        let mut next_key = || match records.next_key() {
            Ok(loaded) => Ok(loaded.or_else(|| long.take())),
            Err(LoadError::NoRoom(bytes)) => Err(TooLarge::at(self.engine, bytes).into()),
            Err(error) => Err(locate(&batch, &records, error)),
        };
        if self.options.is_trial {
            while next_key()?.is_some() {}
            return Ok(());
        }

        let mut expired = 0;
        let mut stored_at = memory::of_thread();
        while let Some(loaded) = next_key()? {
            // A batch may be a hundred times larger once it is decoded, and only stored values can be spilled.
            if memory::of_thread() - stored_at > ledger::step() as i64 {
                self.store(batch.db, std::mem::take(&mut ready), batch.end)?;
                stored_at = memory::of_thread();
            }
            self.destination.take(0).map(drop)?;
            let is_past = loaded
                .meta
                .expire_at_ms
                .is_some_and(|at| has_expired(UnixTime::from_millis(at), self.options.now.unix_ms));
            if is_past && !self.options.keep_expired {
                expired += 1;
                if let Some(all) = self.options.expired {
                    all.note(&self.engine.log, batch.db, &loaded.key);
                }
                continue;
            }
            ready.push(Ready { hash: Key::new(&loaded.key).hash, loaded: Some(loaded) });
        }

        let (empty, names) = records.skipped_empty();
        for name in names {
            log::notice(&format!("rdbLoadObject skipping empty key: {}", log::key(name)));
        }

        self.empty.fetch_add(empty, Ordering::Relaxed);
        self.expired.fetch_add(expired, Ordering::Relaxed);
        self.store(batch.db, ready, batch.end)
    }

    /// Inserts keys, and keeps the limit. `offset` is the position in the file.
    fn store(&self, db: DbIndex, ready: Vec<Ready>, offset: u64) -> Result<(), RdbError> {
        self.keys.fetch_add(ready.len() as u64, Ordering::Relaxed);
        self.insert(db, ready)?;
        Ok(self.destination.keep_limit(offset)?)
    }

    /// Inserts keys, locking each shard once.
    fn insert(&self, db: DbIndex, mut ready: Vec<Ready>) -> Result<(), RdbError> {
        // Sort indices instead of the much larger items. Duplicate keys keep their order.
        let places = ready.iter().enumerate();
        let mut places: Vec<(ShardId, u32)> =
            places.map(|(at, ready)| (self.engine.shards.of(ready.hash), at as u32)).collect();
        places.sort_unstable();

        for group in places.chunks(AHEAD) {
            let runs = || group.chunk_by(|(shard, _), (next, _)| shard == next);
            // The buckets of a group are prefetched together, so that their cache misses overlap.
            let mut lines = Lines::default();
            for run in runs() {
                self.destination.with_shard(run[0].0, |shard| {
                    let db = shard.db(db);
                    for (_, at) in run {
                        db.note_bucket(ready[*at as usize].hash, &mut lines);
                    }
                });
            }
            lines.fetch();

            for run in runs() {
                self.destination.with_shard(run[0].0, |shard| {
                    run.iter().try_for_each(|(_, at)| self.put(shard, db, &mut ready[*at as usize]))
                })?;
            }
        }
        Ok(())
    }

    fn put(&self, shard: &mut Shard, index: DbIndex, ready: &mut Ready) -> Result<(), RdbError> {
        let Some(Loaded { key, value, meta }) = ready.loaded.take() else { return Ok(()) };
        let key = Key { name: &key, hash: ready.hash };
        let db = shard.db_mut(index);
        let slot = db.find(key);
        if slot.is_some() && self.options.duplicates == Duplicates::Refused {
            let key = log::key(key.name);
            return Err(RdbError::DuplicateKey { key, db: index });
        }
        let access = self.clock.restored(meta.idle_s, meta.frequency);
        let mut text = Vec::new();
        let value = new_value(value, &mut text);
        db.put(key, slot, value, meta.expire_at_ms.map(UnixTime::from_millis), access);
        if meta.is_blessed {
            db.bless(key);
        }

        let compression = &self.engine.shards.compression;
        if compression.is_on() {
            compression.note_write(db, key, None, self.destination.window());
        }
        Ok(())
    }
}

/// Adds the file offset, and the key if it is known, to an error in a batch.
fn locate(batch: &Batch, records: &Records<'_>, error: LoadError) -> RdbError {
    let offset = batch.offset(records.offset());
    match records.failed_key() {
        Some((key, kind)) => {
            let key = log::key(key);
            RdbError::Value { offset, key, kind, error }
        }
        None => RdbError::Key { offset, error },
    }
}

/// Gives the services the modules' data of a file whose keys are in place.
pub(crate) fn load_definitions(engine: &Engine, definitions: &[ModuleAux]) {
    let services = engine.services.all();
    for service in services {
        service.rebuild();
    }
    for aux in definitions {
        if !services.iter().any(|service| service.load(aux)) {
            log::warning(&format!(
                "Skipping RDB data of module {}: modules are not supported",
                aux.name
            ));
        }
    }
}

/// Loads a library of functions.
pub(crate) fn load_functions(
    engine: &'static Engine,
    now: Now,
    source: &[u8],
) -> Result<(), RdbError> {
    let mut replay = Replay::new(engine, LazyFree::inline(), now);
    replay.command(&[b"FUNCTION", b"LOAD", b"REPLACE", source]).map_err(RdbError::Library)
}

#[cfg(test)]
pub(crate) mod tests;
