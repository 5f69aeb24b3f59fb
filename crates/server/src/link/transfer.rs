//! Receives the primary's RDB and loads it into the keyspace.
//!
//! Via disk (`repl-diskless-load disabled`): the old data is served until the whole RDB has
//! arrived, and a trial has decoded it. The file then becomes this server's `dbfilename`, so that a restart finds the data.
//! Directly from the socket: any old data is dropped first, and a save follows if save points are
//! configured.
//!
//! The transfer is aborted if it would leave too little disk space: see
//! [`crate::persist::received`].
//!
//! With `swapdb`: the RDB is loaded from the socket into temporary databases, which then replace
//! the old ones under all locks. Meanwhile clients read the old data if the replication ID is the
//! same (`async_loading`), and get -LOADING otherwise. A failed load keeps the old data and its
//! replication ID.
//!
//! Clients get -LOADING during a load (`Engine::loading`). From dropping the old data until the
//! load completes, the server uses a fresh replication ID, so that neither a promotion nor a
//! sub-replica can mistake partial data for a known state. A failed in-place load leaves an empty
//! keyspace, which is never saved or read (`Loading::is_incomplete`).
//!
//! A node of a synchronous group drops its data only for a complete snapshot that is no older, and
//! finishes that load even if its primary changes. Otherwise one failover could cost two members.
//!
//! The AOF describes the old data, so it is off during the load. The event loop's periodic work
//! restarts it afterwards.

use std::io::{self, Read, Write};

use ochre_base::trace::{self, Trace};
use ochre_cluster::Replicated;
use ochre_cluster::setslot::OPEN_SLOTS_FIELD;
use ochre_config::snapshot::DisklessLoad;
use ochre_disk::{File, Replacement};
use ochre_engine::actions::group;
use ochre_engine::actions::history::{self, Position};
use ochre_engine::engine::Engine;
use ochre_engine::request::apply;
use ochre_engine::state::primary_link::Incoming;
use ochre_engine::state::snapshots::Work;
use ochre_keyspace::lock::ShardId;
use ochre_os::sync::Mutex;
use ochre_replication::lineage::Point;

use super::connection::{LinkContext, PrimaryConnection, TIMEOUT};
use super::error::LinkError;
use super::safety_copy::SafetyCopy;
use crate::persist::aof::directory;
use crate::persist::load::{
    self, Counts, LoadOptions, MEMBERSHIP_FIELD, Origin, RdbError, TempKeyspace, load_functions,
};
use crate::persist::modes;
use crate::persist::received::Received;
use crate::process::{log, reason};

/// Size of the RDB prefix that is parsed for metadata.
const HEADER: usize = 16 << 10;
/// Size of the parsed RDB prefix if the metadata lists slots. It has room for all slots.
const LONG_HEADER: usize = 1 << 20;

/// Bytes of an RDB that are parsed before any is written to disk.
const CHECKED: usize = 256 << 10;

/// One full synchronization.
pub(super) struct FullSync<'t, 'c, 'w> {
    pub(super) context: &'w LinkContext,
    /// The role version that the connection belongs to.
    pub(super) version: u64,
    /// Whether a partial resync is possible.
    pub(super) resumable: &'t mut bool,
    pub(super) safety_copy: &'t mut SafetyCopy,
    /// Another thread uses the connection too, so it is locked only for single calls.
    pub(super) connection: &'t Mutex<&'c mut PrimaryConnection<'w>>,
}

impl FullSync<'_, '_, '_> {
    /// Waits until the safety copy allows dropping the old data. Fails if the link ends.
    fn await_copy(&mut self) -> Result<(), LinkError> {
        while !self.safety_copy.await_end(TIMEOUT)? {
            self.connection.lock().tick()?;
        }
        Ok(())
    }
}

/// Receives and loads the announced RDB, which corresponds to replication ID `id` at `offset`.
pub(super) fn receive(
    sync: &mut FullSync<'_, '_, '_>,
    id: String,
    offset: u64,
    total: Option<u64>,
) -> Result<(), LinkError> {
    let engine = sync.context.engine;
    sync.connection.lock().publish_incoming(Incoming { total_bytes: total, read_bytes: 0 });

    let mode = engine.settings().replica.diskless_load;
    let is_in_group = engine.group.is_on();
    let is_direct = match mode {
        _ if is_in_group => mode == DisklessLoad::Swap,
        DisklessLoad::Never => false,
        DisklessLoad::WhenEmpty => is_empty(engine),
        DisklessLoad::Swap | DisklessLoad::Always => true,
    };

    let size = total.map_or("streamed RDB".to_owned(), |bytes| format!("{bytes} bytes"));
    let to = if is_direct { "parser" } else { "disk" };
    log::notice(&format!("MASTER <-> REPLICA sync: receiving {size} from master to {to}"));

    if is_direct {
        load_diskless(sync, id, offset, total, mode, is_in_group)
    } else {
        load_from_disk(sync, id, offset, total)
    }
}

/// Loads the RDB straight from the socket.
fn load_diskless(
    sync: &mut FullSync<'_, '_, '_>,
    id: String,
    offset: u64,
    total: Option<u64>,
    mode: DisklessLoad,
    is_in_group: bool,
) -> Result<(), LinkError> {
    let engine = sync.context.engine;
    let mut ready = Vec::new();
    let mut is_complete = false;
    while !is_complete && ready.len() < header_size(&ready) {
        is_complete = sync.connection.lock().read_snapshot(&mut ready)?;
    }
    check_format(sync.context, &ready[..])?;

    let origin = Origin::read(&ready[..]);
    let from = Payload::Link { ready, at: 0, is_complete };
    let position = origin.position_at(id, offset);
    if mode == DisklessLoad::Swap && (is_in_group || !is_empty(engine)) {
        swap(sync, from, total, position)?;
    } else {
        replace(sync, from, total, position)?;
    }
    adopt_open_slots(engine, origin);

    let settings = &engine.settings();
    let is_saved = !settings.save_points.is_empty() && !settings.append_only;
    engine.saves.change(|state| state.scheduled |= is_saved);
    Ok(())
}

/// Writes the RDB to a file, and then loads that file.
fn load_from_disk(
    sync: &mut FullSync<'_, '_, '_>,
    id: String,
    offset: u64,
    total: Option<u64>,
) -> Result<(), LinkError> {
    let engine = sync.context.engine;
    let settings = &engine.settings();
    let received = Received::create(&settings.dir, modes::snapshot(settings), total)?;
    let received = to_file(sync, received)?;

    let origin = Origin::read(File::open(received.path())?);
    let file = File::open(received.path())?;
    let bytes = file.metadata()?.bytes;
    replace(sync, Payload::File(file), Some(bytes), origin.position_at(id, offset))?;
    adopt_open_slots(engine, origin);
    keep(sync, received);
    Ok(())
}

/// Number of bytes that hold all metadata of an RDB that begins with `start`.
fn header_size(start: &[u8]) -> usize {
    let has = |field: &[u8]| start.windows(field.len()).take(HEADER).any(|name| name == field);
    if has(OPEN_SLOTS_FIELD) || has(MEMBERSHIP_FIELD) { LONG_HEADER } else { HEADER }
}

/// Replaces the open slots of a cluster node with those of its primary.
fn adopt_open_slots(engine: &Engine, origin: Origin) {
    if let Some(handle) = engine.cluster.handle() {
        handle.replicated(Replicated::Snapshot(origin.open_slots));
    }
}

/// Installs the received RDB as this server's own, so that a restart finds the new data. A failure
/// is only logged, because the data is in memory for the next save.
fn keep(sync: &FullSync<'_, '_, '_>, received: Replacement) {
    let engine = sync.context.engine;
    let clock = &sync.context.services.clock;
    let settings = &engine.settings();
    let keeps_nothing = settings.save_points.is_empty() && !settings.append_only;
    if settings.rdb_del_sync_files && keeps_nothing {
        log::notice("Removing the RDB file used to load the data from the primary");
        return;
    }

    // A running save holds the old data and must not overwrite this file.
    let claim = engine.saves.claim_urgently(Work::Save, clock.now().steady_ms.second());
    let dirty = engine.counters().dirty;
    // The AOF holds the old data until it is restarted.
    let kept = if sync.context.services.aof.is_on() {
        received.commit(&settings.dbfilename)
    } else {
        directory::supersede(engine, received)
    };

    if let Err(error) = &kept {
        log::warning(&format!(
            "Failed to keep the primary's snapshot as {}: {}",
            settings.shown(&settings.dbfilename),
            reason(error)
        ));
    }
    claim.end_save(clock.now().steady_ms.second(), kept.is_ok().then_some(dirty));
}

/// Whether no database has a key.
pub(super) fn is_empty(engine: &Engine) -> bool {
    (0..engine.shards.count()).all(|id| {
        engine.shards.visit(id as ShardId, |shard| shard.dbs().all(|(_, db)| db.is_empty()))
    })
}

/// Receives the RDB, and checks it: at its start, and throughout if there is old data to lose.
fn to_file(sync: &mut FullSync<'_, '_, '_>, mut file: Received) -> Result<Replacement, LinkError> {
    let mut part = Vec::new();
    let mut is_complete = false;
    while !is_complete && part.len() < CHECKED {
        is_complete = sync.connection.lock().read_snapshot(&mut part)?;
    }
    check_format(sync.context, &part[..])?;

    file.write_all(&part)?;
    while !is_complete {
        part.clear();
        is_complete = sync.connection.lock().read_snapshot(&mut part)?;
        file.write_all(&part)?;
    }

    let file = file.finish()?;
    let engine = sync.context.engine;
    if !is_empty(engine) || !engine.scripts.sources().is_empty() {
        match check_file(sync, File::open(file.path())?, false) {
            // A large value may fit only once the old data has gone.
            Err(LinkError::NoSnapshot(RdbError::TooLarge(_))) => {
                check_file(sync, File::open(file.path())?, true)?;
            }
            checked => checked?,
        }
    }
    Ok(file)
}

/// Finds out whether a file would load, while the old data is still served.
fn check_file(
    sync: &mut FullSync<'_, '_, '_>,
    file: File,
    skips_long: bool,
) -> Result<(), LinkError> {
    let context = sync.context;
    let bytes = file.metadata()?.bytes;
    let mut source = Source { sync, from: Payload::File(file), failure: None };

    let tried =
        load::trial(context.engine, &mut source, context.services.clock.now(), bytes, skips_long);
    tried.map_err(|why| source.failure.take().unwrap_or(LinkError::NoSnapshot(why)))
}

fn check_format(context: &LinkContext, rdb: impl Read) -> Result<(), LinkError> {
    let now = context.services.clock.now();
    load::check_format(context.engine, now, rdb).map_err(LinkError::NoSnapshot)
}

/// The source of the RDB bytes.
enum Payload {
    File(File),
    /// The link: buffered bytes from `at` on, and whether they end the RDB.
    Link {
        ready: Vec<u8>,
        at: usize,
        is_complete: bool,
    },
}

/// A reader of the RDB that keeps the link alive meanwhile.
struct Source<'t, 'c, 'w> {
    sync: &'t FullSync<'t, 'c, 'w>,
    from: Payload,
    /// The reason reading failed.
    failure: Option<LinkError>,
}

impl Source<'_, '_, '_> {
    fn try_read(&mut self, into: &mut [u8]) -> Result<usize, LinkError> {
        let ticked = self.sync.connection.lock().tick();
        match ticked {
            // The old data is gone, so a snapshot that has arrived is loaded even if the primary
            // has died. The next read from the link reports its failure.
            Ok(()) | Err(LinkError::Io(_) | LinkError::Killed) => {}
            Err(_)
                if must_finish(self.sync.context.engine)
                    && matches!(self.from, Payload::File(_)) => {}
            Err(other) => return Err(other),
        }
        match &mut self.from {
            Payload::File(file) => Ok(file.read(into)?),
            Payload::Link { ready, at, is_complete } => {
                if *at == ready.len() && !*is_complete {
                    ready.clear();
                    *at = 0;
                    *is_complete = self.sync.connection.lock().read_snapshot(ready)?;
                }
                let bytes = (ready.len() - *at).min(into.len());
                into[..bytes].copy_from_slice(&ready[*at..*at + bytes]);
                *at += bytes;
                Ok(bytes)
            }
        }
    }

    /// Discards the payload that remains after the end of the RDB.
    fn drain(&mut self) -> Result<(), LinkError> {
        if let Payload::Link { ready, is_complete, .. } = &mut self.from {
            while !*is_complete {
                ready.clear();
                *is_complete = self.sync.connection.lock().read_snapshot(ready)?;
            }
        }
        Ok(())
    }
}

impl Read for Source<'_, '_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.try_read(into).map_err(|cause| {
            // The loader sees only an I/O error. The cause is kept, so that a lost link is not
            // taken for an unreadable snapshot.
            let error = io::Error::other(cause.to_string());
            self.failure = Some(cause);
            error
        })
    }
}

/// Whether a load in place goes on although its link has ended.
fn must_finish(engine: &Engine) -> bool {
    engine.group.is_on() && !engine.is_stopping()
}

/// The time in which a node has given up its old data. Unless it is completed, the node has diverged
/// from its group.
struct Replacing {
    engine: &'static Engine,
    is_complete: bool,
}

impl Replacing {
    fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for Replacing {
    fn drop(&mut self) {
        // After a shutdown the files still have the old data, so the node may keep its ID.
        if self.is_complete || !self.engine.is_stopping() {
            group::with(self.engine, |machine| machine.end_load(self.is_complete));
        }
    }
}

/// Loads an RDB into temporary databases, then swaps them in.
fn swap(
    sync: &mut FullSync<'_, '_, '_>,
    from: Payload,
    size: Option<u64>,
    position: Position,
) -> Result<(), LinkError> {
    sync.await_copy()?;

    let engine = sync.context.engine;
    let services = sync.context.services;
    let lazy_free = sync.context.lazy_free.clone();
    let now = services.clock.now();
    let lazy = engine.settings().replica.lazy_flush;

    let is_same = *sync.resumable && engine.history.id() == position.lineage.current.id;
    let loading = if is_same {
        engine.loading.begin_async()
    } else {
        engine.loading.begin(now.steady_ms.second(), size.unwrap_or(0))
    };

    log::notice("MASTER <-> REPLICA sync: Loading DB in memory");
    trace::emit(|| Trace::FullSyncLoading);
    let aside = TempKeyspace::new(engine.shards.count());
    let options = LoadOptions { keep_expired: true, ..LoadOptions::standalone(now, size) };
    let mut source = Source { sync, from, failure: None };
    let result = match load::load_into(engine, &mut source, &options, Some(&aside)) {
        Ok((counts, _)) => source.drain().map(|()| counts),
        Err(why) => Err(source.failure.take().unwrap_or(LinkError::Unreadable(why))),
    };

    let definitions = std::mem::take(&mut *aside.definitions.lock());
    let (fresh, functions) = aside.into_parts();
    let counts = match result {
        Ok(counts) => counts,
        Err(error) => {
            log::notice("MASTER <-> REPLICA sync: Discarding temporary DB in background");
            for db in fresh.into_iter().flatten() {
                lazy_free.free_db(db);
            }
            return Err(error);
        }
    };

    let _batch = engine.primary_link.begin_batch(sync.version).ok_or(LinkError::Obsolete)?;
    let replacing = discard_data(sync, &position)?;
    log::notice("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
    *sync.resumable = false;
    apply::exchange(engine, &lazy_free, lazy, now, fresh, position);

    load::load_definitions(engine, &definitions);
    let loaded = functions.iter().try_for_each(|source| load_functions(engine, now, source));
    engine.loading.set_incomplete(loaded.is_err());
    drop(loading);
    if let Err(why) = loaded {
        apply::empty(engine, &lazy_free, now, lazy);
        return Err(LinkError::Unreadable(why));
    }

    *sync.resumable = true;
    replacing.complete();
    report_counts(engine, counts);
    Ok(())
}

/// Protects the files before the old data is dropped. Fails if the server is about to exit, or if
/// its group needs more than the data at `position`.
fn discard_data(sync: &FullSync<'_, '_, '_>, position: &Position) -> Result<Replacing, LinkError> {
    let engine = sync.context.engine;
    // A shutdown does not wait for a load, and could then save neither the old data nor the new.
    if engine.shutdown.has_begun() {
        return Err(LinkError::Obsolete);
    }
    let offset = if let Point::Logged(offset) = position.lineage.current.end { offset } else { 0 };
    if !group::with(engine, |machine| machine.begin_load(position.membership.as_ref(), offset)) {
        return Err(LinkError::OlderSnapshot);
    }
    engine.loading.set_incomplete(true);
    sync.context.services.aof.switch_off(engine);
    Ok(Replacing { engine, is_complete: false })
}

fn report_counts(engine: &Engine, counts: Counts) {
    engine.saves.change(|state| {
        state.loaded_keys = counts.keys;
        state.expired_keys = counts.expired;
    });
    log::notice("MASTER <-> REPLICA sync: Finished with success");
    trace::emit(|| Trace::FullSyncFinished);
}

/// Flushes the keyspace and loads an RDB in place.
fn replace(
    sync: &mut FullSync<'_, '_, '_>,
    from: Payload,
    size: Option<u64>,
    position: Position,
) -> Result<(), LinkError> {
    sync.await_copy()?;

    let engine = sync.context.engine;
    let services = sync.context.services;
    let lazy_free = sync.context.lazy_free.clone();
    let now = services.clock.now();
    let lazy = engine.settings().replica.lazy_flush;

    let replacing;
    let loading = {
        let _role = engine.failover.change_role();
        let _batch = engine.primary_link.begin_batch(sync.version).ok_or(LinkError::Obsolete)?;
        replacing = discard_data(sync, &position)?;
        *sync.resumable = false;
        let loading = engine.loading.begin(now.steady_ms.second(), size.unwrap_or(0));
        log::notice("MASTER <-> REPLICA sync: Flushing old data");
        apply::empty(engine, &lazy_free, now, lazy);
        loading
    };

    log::notice("MASTER <-> REPLICA sync: Loading DB in memory");
    trace::emit(|| Trace::FullSyncLoading);
    let options = LoadOptions { keep_expired: true, ..LoadOptions::standalone(now, size) };
    let mut source = Source { sync, from, failure: None };
    let result = match load::load_from(engine, &mut source, &options) {
        Ok((counts, _)) => source.drain().map(|()| counts),
        Err(why) => Err(source.failure.take().unwrap_or(LinkError::Unreadable(why))),
    };
    let counts = result.inspect_err(|_| apply::empty(engine, &lazy_free, now, lazy))?;

    let batch = engine.primary_link.begin_batch(sync.version);
    if batch.is_none() && !must_finish(engine) {
        return Err(LinkError::Obsolete);
    }
    {
        let _all = engine.shards.lock_all();
        history::adopt(engine, position);
        engine.loading.set_incomplete(false);
    }

    drop(loading);
    *sync.resumable = true;
    replacing.complete();
    report_counts(engine, counts);
    Ok(())
}
