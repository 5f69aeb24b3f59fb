//! Receives the primary's RDB and loads it into the keyspace.
//!
//! Via disk (`repl-diskless-load disabled`): the old data is served until the whole RDB has
//! arrived. The file then becomes this server's `dbfilename`, so that a restart finds the data.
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
//! keyspace, which is never saved (`Loading::is_incomplete`).
//!
//! The AOF describes the old data, so it is off during the load. The event loop's periodic work
//! restarts it afterwards.

use std::io::{self, Read, Write};

use ochre_cluster::Replicated;
use ochre_cluster::setslot::OPEN_SLOTS_FIELD;
use ochre_config::snapshot::DisklessLoad;
use ochre_disk::{File, Replacement};
use ochre_engine::actions::history::{self, Position};
use ochre_engine::engine::Engine;
use ochre_engine::request::apply;
use ochre_engine::state::primary_link::Incoming;
use ochre_engine::state::snapshots::Work;
use ochre_keyspace::lock::ShardId;
use ochre_rdb::{Item, LoadError, RdbReader, ReadOptions};

use super::replica::{Broken, Conversation};
use crate::persist::aof::directory;
use crate::persist::load::{self, Aside, Counts, How, Origin, load_functions};
use crate::persist::received::Received;
use crate::process::{log, reason};

/// Size of the RDB prefix that is parsed for metadata.
const HEADER: usize = 16 << 10;
/// The same, if the metadata lists open slots. It has room for all slots.
const LONG_HEADER: usize = 1 << 20;

/// Bytes of an RDB that are parsed before any is written to disk.
const CHECKED: usize = 256 << 10;

/// Receives and loads the announced RDB, which corresponds to replication ID `id` at `offset`.
pub(super) fn receive(
    talk: &mut Conversation<'_>,
    (id, offset): (String, u64),
    total: Option<u64>,
) -> Result<(), Broken> {
    let engine = talk.wire.engine;
    talk.show_incoming(Incoming { total_bytes: total, read_bytes: 0 });
    let mode = engine.runtime().0.settings.replica.diskless_load;
    let is_direct = match mode {
        DisklessLoad::Never => false,
        DisklessLoad::WhenEmpty => is_empty(engine),
        DisklessLoad::Swap | DisklessLoad::Always => true,
    };
    let size = total.map_or("streamed".to_owned(), |bytes| format!("{bytes} bytes"));
    let to = if is_direct { "parser" } else { "disk" };
    log::notice(&format!("MASTER <-> REPLICA sync: receiving {size} from master to {to}"));
    if is_direct {
        let mut ready = Vec::new();
        let mut over = false;
        while !over && ready.len() < header_size(&ready) {
            over = talk.pull(&mut ready)?;
        }
        let origin = Origin::read(&ready[..]);
        let from = From::Link { ready, at: 0, over };
        let position = origin.position_at(id, offset);
        match mode == DisklessLoad::Swap && !is_empty(engine) {
            true => swap(talk, from, total, position)?,
            false => replace(talk, from, total, position)?,
        }
        adopt_open_slots(engine, origin);
        let settings = &engine.runtime().0.settings;
        let is_saved = !settings.save_points.is_empty() && !settings.append_only;
        engine.saves.change(|state| state.scheduled |= is_saved);
        return Ok(());
    }
    let mut received = Received::create(&engine.runtime().0.settings.dir, total)?;
    to_file(talk, &mut received)?;
    let received = received.finish()?;
    let origin = Origin::read(File::open(received.path())?);
    let file = File::open(received.path())?;
    let bytes = file.metadata()?.bytes;
    replace(talk, From::File(file), Some(bytes), origin.position_at(id, offset))?;
    adopt_open_slots(engine, origin);
    keep(talk, received);
    Ok(())
}

/// Number of bytes that hold all metadata of an RDB that begins with `start`.
fn header_size(start: &[u8]) -> usize {
    let mut names = start.windows(OPEN_SLOTS_FIELD.len()).take(HEADER);
    if names.any(|name| name == OPEN_SLOTS_FIELD) { LONG_HEADER } else { HEADER }
}

/// Replaces the open slots of a cluster node with those of its primary.
fn adopt_open_slots(engine: &Engine, origin: Origin) {
    if let Some(handle) = engine.cluster.handle() {
        handle.replicated(Replicated::Snapshot(origin.open_slots));
    }
}

/// Installs the received RDB as this server's own, so that a restart finds the new data. A failure
/// is only logged, because the data is in memory for the next save.
fn keep(talk: &Conversation<'_>, received: Replacement) {
    let (engine, clock) = (talk.wire.engine, &talk.wire.services.clock);
    let settings = &engine.runtime().0.settings;
    let keeps_nothing = settings.save_points.is_empty() && !settings.append_only;
    if settings.rdb_del_sync_files && keeps_nothing {
        log::notice("Removing the RDB file used to load the data from the primary");
        return;
    }
    // A running save holds the old data and must not overwrite this file.
    let claim = engine.saves.claim_urgently(Work::Save, clock.now().steady_ms / 1000);
    let dirty = engine.counters().dirty;
    let is_logged = talk.wire.services.aof.is_on();
    let kept = received
        .commit(&settings.dbfilename)
        // The AOF holds the old data until it is restarted.
        .and_then(|()| if is_logged { Ok(()) } else { directory::outdate(settings) });
    if let Err(error) = &kept {
        log::warning(&format!(
            "Failed to keep the primary's snapshot as {}: {}",
            settings.shown(&settings.dbfilename),
            reason(error)
        ));
    }
    claim.end_save(clock.now().steady_ms / 1000, kept.is_ok().then_some(dirty));
}

/// Whether no database has a key.
pub(super) fn is_empty(engine: &Engine) -> bool {
    (0..engine.shards.count()).all(|id| {
        engine.shards.visit(id as ShardId, |shard| shard.dbs().all(|(_, db)| db.is_empty()))
    })
}

fn to_file(talk: &mut Conversation<'_>, file: &mut Received) -> Result<(), Broken> {
    let (mut part, mut over) = (Vec::new(), false);
    while !over && part.len() < CHECKED {
        over = talk.pull(&mut part)?;
    }
    check_start(&part)?;
    file.write_all(&part)?;
    while !over {
        part.clear();
        over = talk.pull(&mut part)?;
        file.write_all(&part)?;
    }
    Ok(())
}

/// Fails if these bytes cannot be the start of an RDB.
fn check_start(start: &[u8]) -> Result<(), Broken> {
    let parse = || {
        let mut reader = RdbReader::new(start, ReadOptions::default())?;
        while !matches!(reader.next_item()?, Item::End) {}
        Ok(())
    };
    match parse() {
        Err(
            error @ (LoadError::Signature | LoadError::Version { .. } | LoadError::UnknownType(_)),
        ) => Err(Broken::Unreadable(format!("the primary's snapshot cannot be loaded: {error}"))),
        // The load reports any other error.
        _ => Ok(()),
    }
}

/// The source of the RDB bytes.
enum From {
    File(File),
    /// The link: buffered bytes from `at` on, and whether they end the RDB.
    Link {
        ready: Vec<u8>,
        at: usize,
        over: bool,
    },
}

/// A reader of the RDB that keeps the link alive meanwhile.
struct Source<'t, 'w> {
    talk: &'t mut Conversation<'w>,
    from: From,
    /// The reason reading failed.
    failure: Option<Broken>,
}

impl Source<'_, '_> {
    fn try_read(&mut self, into: &mut [u8]) -> Result<usize, Broken> {
        self.talk.pulse()?;
        match &mut self.from {
            From::File(file) => Ok(file.read(into)?),
            From::Link { ready, at, over } => {
                if *at == ready.len() && !*over {
                    ready.clear();
                    *at = 0;
                    *over = self.talk.pull(ready)?;
                }
                let bytes = (ready.len() - *at).min(into.len());
                into[..bytes].copy_from_slice(&ready[*at..*at + bytes]);
                *at += bytes;
                Ok(bytes)
            }
        }
    }

    /// Discards the payload that remains after the end of the RDB.
    fn drain(&mut self) -> Result<(), Broken> {
        if let From::Link { ready, over, .. } = &mut self.from {
            while !*over {
                ready.clear();
                *over = self.talk.pull(ready)?;
            }
        }
        Ok(())
    }
}

impl Read for Source<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.try_read(into).map_err(|broken| {
            let error = io::Error::other(broken.to_string());
            self.failure = Some(broken);
            error
        })
    }
}

/// Loads an RDB into temporary databases, then swaps them in.
fn swap(
    talk: &mut Conversation<'_>,
    from: From,
    size: Option<u64>,
    position: Position,
) -> Result<(), Broken> {
    talk.await_copy()?;
    let (engine, services, bin) = (talk.wire.engine, talk.wire.services, talk.wire.bin.clone());
    let now = services.clock.now();
    let lazy = engine.runtime().0.settings.replica.lazy_flush;
    let is_same = *talk.resumable && engine.history.id() == position.lineage.current.id;
    let loading = match is_same {
        true => engine.loading.begin_aside(),
        false => engine.loading.begin(now.steady_ms / 1000, size.unwrap_or(0)),
    };
    log::notice("MASTER <-> REPLICA sync: Loading DB in memory");
    let aside = Aside::new(engine.shards.count());
    let how = How { keep_expired: true, ..How::alone(now, size) };
    let mut source = Source { talk, from, failure: None };
    let result = match load::load_into(engine, &mut source, &how, Some(&aside)) {
        Ok((counts, _)) => source.drain().map(|()| counts),
        Err(why) => Err(source.failure.take().unwrap_or_else(|| failed_to_load(&why))),
    };
    let definitions = std::mem::take(&mut *aside.definitions.lock());
    let (fresh, functions) = aside.into_parts();
    let counts = match result {
        Ok(counts) => counts,
        Err(broken) => {
            log::notice("MASTER <-> REPLICA sync: Discarding temporary DB in background");
            fresh.into_iter().flatten().for_each(|db| bin.free_db(db));
            return Err(broken);
        }
    };
    let _batch = engine.primary_link.begin_batch(talk.version).ok_or(Broken::Void)?;
    give_up_data(talk)?;
    log::notice("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
    *talk.resumable = false;
    apply::exchange(engine, (&bin, lazy), now, fresh, position);
    load::load_definitions(engine, &definitions);
    let loaded = functions.iter().try_for_each(|source| load_functions(engine, now, source));
    engine.loading.set_incomplete(loaded.is_err());
    drop(loading);
    if let Err(why) = loaded {
        apply::empty(engine, &bin, now, lazy);
        return Err(failed_to_load(&why));
    }
    *talk.resumable = true;
    show_counts(engine, counts);
    Ok(())
}

/// Protects the files before the old data is dropped. Fails if the server is about to exit.
fn give_up_data(talk: &Conversation<'_>) -> Result<(), Broken> {
    let engine = talk.wire.engine;
    if engine.shutdown.is_final() {
        return Err(Broken::Void);
    }
    engine.loading.set_incomplete(true);
    talk.wire.services.aof.switch_off(engine);
    Ok(())
}

fn failed_to_load(why: &str) -> Broken {
    Broken::Unreadable(format!("Failed trying to load the MASTER synchronization DB: {why}"))
}

fn show_counts(engine: &Engine, counts: Counts) {
    engine.saves.change(|state| {
        (state.loaded_keys, state.expired_keys) = (counts.keys, counts.expired);
    });
    log::notice("MASTER <-> REPLICA sync: Finished with success");
}

/// Flushes the keyspace and loads an RDB in place.
fn replace(
    talk: &mut Conversation<'_>,
    from: From,
    size: Option<u64>,
    position: Position,
) -> Result<(), Broken> {
    talk.await_copy()?;
    let (engine, services, bin) = (talk.wire.engine, talk.wire.services, talk.wire.bin.clone());
    let now = services.clock.now();
    let lazy = engine.runtime().0.settings.replica.lazy_flush;
    *talk.resumable = false;
    let loading = {
        let _role = engine.failover.change_role();
        let _batch = engine.primary_link.begin_batch(talk.version).ok_or(Broken::Void)?;
        give_up_data(talk)?;
        let loading = engine.loading.begin(now.steady_ms / 1000, size.unwrap_or(0));
        log::notice("MASTER <-> REPLICA sync: Flushing old data");
        apply::empty(engine, &bin, now, lazy);
        loading
    };
    log::notice("MASTER <-> REPLICA sync: Loading DB in memory");
    let how = How { keep_expired: true, ..How::alone(now, size) };
    let mut source = Source { talk, from, failure: None };
    let result = match load::load_from(engine, &mut source, &how) {
        Ok((counts, _)) => source.drain().map(|()| counts),
        Err(why) => Err(source.failure.take().unwrap_or_else(|| failed_to_load(&why))),
    };
    let counts = result.inspect_err(|_| apply::empty(engine, &bin, now, lazy))?;
    let _batch = engine.primary_link.begin_batch(talk.version).ok_or(Broken::Void)?;
    {
        let _all = engine.shards.lock_all();
        history::adopt(engine, position);
        engine.loading.set_incomplete(false);
    }
    drop(loading);
    *talk.resumable = true;
    show_counts(engine, counts);
    Ok(())
}
