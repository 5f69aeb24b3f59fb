//! A primary's snapshot, from the link into the keyspace.
//!
//! By a file (`repl-diskless-load disabled`): the old data is served until all of the snapshot is there, and
//! only then dropped. The file then becomes this server's own snapshot (`dbfilename`), so that a restart finds the
//! data. Straight from the connection: the old data goes first, or there was none; a save follows if there are save
//! points.
//!
//! A file that would not leave enough of the disk free is given up: see [`crate::persist::received`].
//!
//! Beside the old data (`swapdb`): the snapshot is loaded from the connection into databases of its own, which take
//! the place of the old ones under all locks when all is there. Meanwhile clients read the old data if it is of the
//! same history (`async_loading`), else they are told that data is being loaded; if the load fails, the old data
//! and its history stay in either case.
//!
//! While data is loaded, clients are told so (`Engine::loading`). From the moment in which the old data goes until
//! the new one is whole, the history has a name that nobody knows, so that neither a promotion nor a replica of
//! ours can take what is there for something it is not. A load in place that fails leaves an empty keyspace.
//!
//! The append-only file is off meanwhile, and is begun anew afterwards by the loop's periodic work: what it
//! held belonged to the old data.

use std::fs::File;
use std::io::{self, Read, Write};
use std::time::Duration;

use ochre_config::snapshot::DisklessLoad;
use ochre_engine::engine::Engine;
use ochre_engine::request::apply;
use ochre_engine::state::primary_link::Incoming;
use ochre_keyspace::lock::ShardId;

use super::history::Origin;
use super::replica::{Broken, Conversation};
use crate::host::reason;
use crate::log;
use crate::persist::aof::rewrite;
use crate::persist::load::{self, Aside, Counts, How, Twice, load_functions};
use crate::persist::received::Received;

/// Bytes of a snapshot that are looked at for what it says of itself.
const HEADER: usize = 16 << 10;

/// Receives and loads the snapshot that was announced, as of `offset` in the history `id`.
pub(super) fn receive(
    talk: &mut Conversation<'_>,
    (id, offset): (String, u64),
    total: Option<u64>,
) -> Result<(), Broken> {
    let engine = talk.wire.engine;
    talk.show_incoming(Incoming { total_bytes: total, read_bytes: 0 });
    let mode = engine.live().0.settings.replica.diskless_load;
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
        while !over && ready.len() < HEADER {
            over = talk.pull(&mut ready)?;
        }
        let origin = Origin::read(&ready[..]);
        let from = From::Link { ready, at: 0, over };
        let history = (id, offset, origin.db);
        match mode == DisklessLoad::Swap && !is_empty(engine) {
            true => swap(talk, from, total, history)?,
            false => replace(talk, from, total, history)?,
        }
        let settings = &engine.live().0.settings;
        let is_saved = !settings.save_points.is_empty() && !settings.append_only;
        engine.saves.change(|state| state.scheduled |= is_saved);
        return Ok(());
    }
    let mut received = Received::create(&engine.live().0.settings.dir, total)?;
    to_file(talk, &mut received)?;
    let origin = Origin::read(File::open(received.path())?);
    let file = File::open(received.path())?;
    let bytes = file.metadata()?.len();
    replace(talk, From::File(file), Some(bytes), (id, offset, origin.db))?;
    keep(talk, received);
    Ok(())
}

/// Makes a snapshot that was loaded this server's own. Without it, a restart before the next save finds the old data
/// or none. A failure is logged: the data is there, and the next save tries again.
fn keep(talk: &Conversation<'_>, received: Received) {
    const STEP: Duration = Duration::from_millis(2);
    let (engine, clock) = (talk.wire.engine, &talk.wire.shared.clock);
    let settings = &engine.live().0.settings;
    let keeps_nothing = settings.save_points.is_empty() && !settings.append_only;
    if settings.rdb_del_sync_files && keeps_nothing {
        log::notice("Removing the RDB file used to load the data from the primary");
        return;
    }
    // A save under way is one of the old data, and must not come after this.
    while !engine.saves.begin(clock.now().unix_ms / 1000) {
        engine.saves.cancel();
        std::thread::sleep(STEP);
    }
    let dirty = engine.all_stats().dirty;
    let is_logged = talk.wire.shared.aof.is_on();
    let kept = received
        .place(&settings.dbfilename)
        .and_then(|()| File::open(&settings.dir).and_then(|folder| folder.sync_all()))
        // Until it is begun anew, the append-only file holds the old data.
        .and_then(|()| if is_logged { Ok(()) } else { rewrite::outdate(settings) });
    if let Err(error) = &kept {
        log::warning(&format!(
            "Failed to keep the primary's snapshot as {}: {}",
            settings.shown(&settings.dbfilename),
            reason(error)
        ));
    }
    engine.saves.end(clock.now().unix_ms / 1000, kept.is_ok().then_some(dirty), false);
}

fn is_empty(engine: &Engine) -> bool {
    (0..engine.shards.count()).all(|id| {
        engine.shards.visit(id as ShardId, |shard| shard.dbs().all(|(_, db)| db.is_empty()))
    })
}

fn to_file(talk: &mut Conversation<'_>, file: &mut Received) -> Result<(), Broken> {
    let mut part = Vec::new();
    loop {
        part.clear();
        let over = talk.pull(&mut part)?;
        file.write_all(&part)?;
        if over {
            return Ok(file.sync()?);
        }
    }
}

/// Where a snapshot is read from.
enum From {
    File(File),
    /// The link: what was received and not read yet, from `at` on, and whether that is the last.
    Link {
        ready: Vec<u8>,
        at: usize,
        over: bool,
    },
}

/// A snapshot as something to be read, while the link is kept alive.
struct Source<'t, 'w> {
    talk: &'t mut Conversation<'w>,
    from: From,
    /// Why reading failed.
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

    /// Passes over what is left behind the snapshot's end.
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

/// Loads a snapshot beside what there is, which it then takes the place of.
fn swap(
    talk: &mut Conversation<'_>,
    from: From,
    size: Option<u64>,
    (id, offset, db): (String, u64, u16),
) -> Result<(), Broken> {
    let (engine, shared, bin) = (talk.wire.engine, talk.wire.shared, talk.wire.bin.clone());
    let now = shared.clock.now();
    let lazy = engine.live().0.settings.replica.lazy_flush;
    let is_same = *talk.resumable && engine.replicas.history().id == id;
    let loading = match is_same {
        true => engine.loading.begin_aside(),
        false => engine.loading.begin(now.unix_ms / 1000, size.unwrap_or(0)),
    };
    log::notice("MASTER <-> REPLICA sync: Loading DB in memory");
    let aside = Aside::new(engine.shards.count());
    let how = How { now, size, before: 0, keep_expired: true, twice: Twice::Refused };
    let mut source = Source { talk, from, failure: None };
    let result = match load::load_into(engine, &mut source, &how, Some(&aside)) {
        Ok((counts, _)) => source.drain().map(|()| counts),
        Err(why) => Err(source.failure.take().unwrap_or_else(|| failed_to_load(&why))),
    };
    let (fresh, functions) = aside.into_parts();
    let counts = match result {
        Ok(counts) => counts,
        Err(broken) => {
            log::notice("MASTER <-> REPLICA sync: Discarding temporary DB in background");
            fresh.into_iter().flatten().for_each(|db| bin.free_db(db));
            return Err(broken);
        }
    };
    let _batch = engine.following.begin_batch(talk.version).ok_or(Broken::Void)?;
    if shared.aof.is_on() {
        shared.aof.finish(engine, now.unix_ms / 1000);
        shared.aof.switch_off(engine);
    }
    log::notice("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
    *talk.resumable = false;
    apply::exchange(engine, (&bin, lazy), now, fresh, (id, offset, db));
    let loaded = functions.iter().try_for_each(|source| load_functions(engine, now, source));
    drop(loading);
    if let Err(why) = loaded {
        apply::empty(engine, &bin, now, lazy);
        return Err(failed_to_load(&why));
    }
    *talk.resumable = true;
    show_counts(engine, counts);
    Ok(())
}

fn failed_to_load(why: &str) -> Broken {
    Broken::Lost(format!("Failed trying to load the MASTER synchronization DB: {why}"))
}

fn show_counts(engine: &Engine, counts: Counts) {
    engine.saves.change(|state| {
        (state.loaded_keys, state.expired_keys) = (counts.keys, counts.expired);
    });
    log::notice("MASTER <-> REPLICA sync: Finished with success");
}

/// Puts a snapshot in the place of what there is.
fn replace(
    talk: &mut Conversation<'_>,
    from: From,
    size: Option<u64>,
    (id, offset, db): (String, u64, u16),
) -> Result<(), Broken> {
    let (engine, shared, bin) = (talk.wire.engine, talk.wire.shared, talk.wire.bin.clone());
    let now = shared.clock.now();
    let lazy = engine.live().0.settings.replica.lazy_flush;
    *talk.resumable = false;
    let loading = {
        let _batch = engine.following.begin_batch(talk.version).ok_or(Broken::Void)?;
        let loading = engine.loading.begin(now.unix_ms / 1000, size.unwrap_or(0));
        if shared.aof.is_on() {
            shared.aof.finish(engine, now.unix_ms / 1000);
            shared.aof.switch_off(engine);
        }
        log::notice("MASTER <-> REPLICA sync: Flushing old data");
        apply::empty(engine, &bin, now, lazy);
        loading
    };
    log::notice("MASTER <-> REPLICA sync: Loading DB in memory");
    let how = How { now, size, before: 0, keep_expired: true, twice: Twice::Refused };
    let mut source = Source { talk, from, failure: None };
    let result = match load::load_from(engine, &mut source, &how) {
        Ok((counts, _)) => source.drain().map(|()| counts),
        Err(why) => Err(source.failure.take().unwrap_or_else(|| failed_to_load(&why))),
    };
    let counts = result.inspect_err(|_| apply::empty(engine, &bin, now, lazy))?;
    let _batch = engine.following.begin_batch(talk.version).ok_or(Broken::Void)?;
    {
        let _all = engine.shards.lock_all();
        engine.log.restart_at(offset, Some(db));
        engine.replicas.join_history(id);
    }
    drop(loading);
    *talk.resumable = true;
    show_counts(engine, counts);
    Ok(())
}
