//! Saving a snapshot: take the cut, scan the keyspace, write the RDB file.
//!
//! The file is written beside the old one under a temporary name, synced, and renamed over it, so that
//! a complete file always exists. A failure leaves the old one alone. SAVE does this on its
//! client's loop, while the other loops keep running; BGSAVE uses a background thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::clock::{Now, SteadySecond, Ticks};
use ochre_base::ledger::{Held, holder};
use ochre_base::memory::Working;
use ochre_base::trace::{self, Trace};
use ochre_cluster::setslot::{OPEN_SLOTS_FIELD, encode_open_slots};
use ochre_config::Settings;
use ochre_disk::{File, Mode, Replacement, Temporary};
use ochre_engine::actions::{backlog, history};
use ochre_engine::engine::Engine;
use ochre_engine::state::shutdown::LastSave;
use ochre_engine::state::snapshots::{Claim, Work};
use ochre_keyspace::shard::{DbIndex, Shard};
use ochre_keyspace::snapshot::{self, Capture, Walker};
use ochre_os::thread;
use ochre_rdb::Dialect;
use ochre_rdb::{Content, IoSink, RdbWriter};
use ochre_replication::group::Membership;
use ochre_replication::lineage::{Lineage, Point};
use ochre_resp::push_command;

use super::aof::command_base;
use super::capture::{Encoded, Records};
use super::encoders::{self, Encoders};
use super::load::{LINEAGE_FIELD, MEMBERSHIP_FIELD, NATIVE_FIELD, SHARD_FIELD};
use super::share::Share;
use super::{Form, Reader, aof, modes};
use crate::process::clock::Clock;
use crate::process::{instance, log, reason, temporary, unfinished_snapshot};

/// Bytes between incremental fsyncs, which keep the final one short.
const SYNC_EVERY: u64 = 4 << 20;
/// Maximum sleep before a delayed snapshot checks for cancellation.
const WAIT_STEP: Duration = Duration::from_millis(10);
/// Capacity of the write buffer.
const BUFFER: usize = 256 << 10;

/// Saves a snapshot to the configured file.
pub(crate) fn save(engine: &'static Engine, claim: Claim) -> io::Result<()> {
    let mut cut = Cut::take(Reader::File, engine, engine.host.now(), || ());
    cut.rests = claim.work() == Work::BackgroundSave;
    save_cut(engine, claim, cut)
}

/// Writes an already started snapshot to the configured file.
fn save_cut(engine: &'static Engine, claim: Claim, cut: Cut) -> io::Result<()> {
    let background = claim.work() == Work::BackgroundSave;
    let settings = &engine.settings();
    let dirty = cut.dirty;
    let result = replace_file(engine, settings, cut);
    let ended_s = engine.host.now().steady_ms.second();

    match result {
        Ok(()) => {
            log::notice("DB saved on disk");
            if background {
                log::notice("Background saving terminated with success");
                trace::emit(|| Trace::SaveFinished);
            }
            claim.end_save(ended_s, Some(dirty));
            Ok(())
        }
        Err(error) => {
            let reason = reason(&error);
            if engine.saves.is_cancelled() {
                log::notice("Saving was cancelled");
            } else {
                log::warning(&format!("Error saving DB on disk: {reason}"));
                if background {
                    log::warning("Background saving error");
                    trace::emit(|| Trace::SaveFailed);
                }
            }
            claim.end_save(ended_s, None);
            Err(error)
        }
    }
}

/// Writes a snapshot under a temporary name, and renames it to the configured file.
fn replace_file(engine: &'static Engine, settings: &Settings, cut: Cut) -> io::Result<()> {
    let is_newer_than_aof = cut.is_newer_than_aof;
    let path = unfinished_snapshot(&settings.dir);
    let file = cut.write(engine, settings, &path, modes::snapshot(settings), false)?.finish()?;
    // A start prefers the AOF. So that must have all that the snapshot has, or give way to it.
    if is_newer_than_aof {
        return aof::directory::supersede(engine, file);
    }
    let synced = engine.host.sync_log(engine);
    // The snapshot may be the only way to save the data from a failing AOF.
    file.commit(&settings.dbfilename)?;
    synced.map_err(|error| {
        let why = reason(&error);
        io::Error::other(format!("the snapshot is saved, but the AOF lacks some of it: {why}"))
    })
}

/// Takes a snapshot for the base of an append-only file, under the temporary name `path`. `at_cut`
/// runs while all locks are held, and its error ends the snapshot.
pub(super) fn write_base(
    engine: &'static Engine,
    settings: &Settings,
    path: &Path,
    now: Now,
    at_cut: impl FnOnce() -> io::Result<()>,
) -> io::Result<Replacement> {
    let mut switched = Ok(());
    let mut definitions = Vec::new();
    let cut = Cut::take(Reader::AofBase, engine, now, || {
        switched = at_cut();
        if !settings.aof_has_snapshot {
            for service in engine.services.all() {
                service.as_commands(&mut |words| push_command(&mut definitions, words));
            }
        }
    });

    if let Err(error) = switched {
        cut.abandon(engine);
        return Err(error);
    }

    let mode = modes::aof(settings);
    if settings.aof_has_snapshot {
        return cut.write(engine, settings, path, mode, true)?.finish();
    }
    let dialect = cut.form.dialect.common();
    let snapshot = cut.write(engine, settings, &path.with_extension("rdb"), mode, true)?;
    command_base::translate(engine, &snapshot, path, &dialect, &definitions, now)
}

/// Writes a snapshot for a backup. The caller must have claimed the save. The file has no
/// replication ID, so a server restored from it cannot be mistaken for this one.
pub(crate) fn write_for_backup(
    engine: &'static Engine,
    path: &Path,
    now: Now,
) -> io::Result<Replacement> {
    let settings = &engine.settings();
    let mut cut = Cut::take(Reader::File, engine, now, || ());
    cut.origin = None;
    cut.write(engine, settings, path, modes::copy(settings), false)?.finish()
}

/// The number of keys and of TTLs in each database when the snapshot began.
type Sizes = BTreeMap<DbIndex, (u64, u64)>;

/// Databases whose keys were written so far. A database has more than one section when clients write to it while
/// another one is saved.
#[derive(Default)]
struct Sections {
    begun: BTreeSet<DbIndex>,
    current: Option<DbIndex>,
}

/// The destination of a snapshot.
pub(super) trait Target: Write {
    /// Called periodically, so that written data does not accumulate in buffers.
    fn settle(&self) -> io::Result<()>;

    /// Whether a replica's link has taken nearly all that was written, and so could carry more.
    fn is_underused(&self) -> bool {
        false
    }
}

impl Target for BufWriter<&File> {
    fn settle(&self) -> io::Result<()> {
        self.get_ref().write_back()
    }
}

/// A started snapshot. Its scan must run to completion, even after an error.
pub(super) struct Cut {
    records: Arc<Records>,
    walker: Walker,
    clock: Clock,
    /// Nanoseconds taken to begin the snapshot, including the wait for locks.
    cut_ns: u64,
    sizes: Sizes,
    /// The source code of the function libraries when the snapshot began.
    libraries: Vec<Vec<u8>>,
    /// The aux fields of the modules' services, such as index definitions.
    definitions: Vec<(&'static str, Vec<u8>)>,
    /// The dirty counter when the snapshot began.
    dirty: u64,
    /// The AOF was disabled before this snapshot began, so the snapshot is newer.
    is_newer_than_aof: bool,
    now: Now,
    form: Form,
    origin: Option<Origin>,
    /// Throttle the snapshot on a busy machine, because no client waits for it.
    rests: bool,
    is_for_replicas: bool,
}

/// The replication position of the snapshot cut.
struct Origin {
    lineage: Lineage,
    /// The database selected in the replication stream when the snapshot began.
    db: DbIndex,
    /// The slots that move key by key, encoded for the aux field.
    open_slots: String,
    /// The ID of the node's shard, in a cluster.
    shard: Option<String>,
    membership: Option<Membership>,
}

impl Origin {
    /// Reads the replication position. All locks must be held.
    fn at_cut(engine: &Engine) -> Self {
        let (offset, db) = engine.log.position();
        let mut lineage = history::lineage(engine);
        // A replica logs a SELECT without any lock, so the log may have moved on.
        lineage.end_at(lineage.current.end.min(Point::Logged(offset)));
        let view = engine.cluster.handle().map(|handle| handle.view());
        let open_slots = encode_open_slots(view.iter().flat_map(|view| view.open_slots()));
        let shard = view.map(|view| view.me().shard.to_string());
        Self { lineage, db, open_slots, shard, membership: engine.group.membership() }
    }

    /// The aux fields that record the replication position in an RDB.
    fn fields(&self) -> Vec<(&'static [u8], String)> {
        let mut fields = Vec::new();
        if let Point::Logged(offset) = self.lineage.current.end {
            fields.push((&b"repl-stream-db"[..], self.db.to_string()));
            fields.push((b"repl-id", self.lineage.current.id.clone()));
            fields.push((b"repl-offset", offset.to_string()));
            fields.extend(
                self.membership.iter().map(|membership| (MEMBERSHIP_FIELD, membership.to_string())),
            );
            if !self.open_slots.is_empty() {
                fields.push((OPEN_SLOTS_FIELD, self.open_slots.clone()));
            }
        }
        fields.extend(self.shard.clone().map(|shard| (SHARD_FIELD, shard)));
        fields.push((LINEAGE_FIELD, self.lineage.to_string()));
        fields
    }
}

impl Cut {
    /// Begins a snapshot; `at_cut` runs while all locks are held.
    pub(super) fn take(
        reader: Reader,
        engine: &'static Engine,
        now: Now,
        at_cut: impl FnOnce(),
    ) -> Self {
        debug_assert!(engine.saves.running().is_some(), "a snapshot needs a claim");
        let runtime = engine.runtime();
        let settings = &runtime.settings;
        let clock = runtime.access_clock(&engine.shards, now.unix_ms);
        let with_access = runtime.policy.uses_access();

        let sizes = sizes(engine);
        let keys = sizes.values().map(|(keys, _)| keys).sum();
        engine.saves.change(|state| state.progress = (0, keys));

        let timer = Clock::new();
        let began_ns = timer.ticks_ns();
        let mut libraries = Vec::new();
        let predecessor = engine.saves.predecessor();
        let mut definitions = Vec::new();
        let mut content = Content::default();
        let (walker, (records, form, origin, dirty)) = snapshot::cut(&engine.shards, |locked| {
            libraries = engine.scripts.sources();
            definitions.extend(engine.services.all().iter().filter_map(|service| service.save()));
            content.has_functions = !libraries.is_empty();
            for (_, db) in locked.each().flat_map(Shard::dbs) {
                content.has_field_expiry |= db.has_field_expiry();
                content.has_member_expiry |= db.has_member_expiry();
                content.has_blessed_key |= db.blessed() > 0;
            }
            let form = Form::of(settings, predecessor, reader, content);
            let dictionaries = engine.shards.compression.pin();
            let records = Arc::new(Records::new(form, clock, with_access, dictionaries));

            cancel_if_inconsistent(engine, &records);

            at_cut();
            // After a restart, a replica that lacks a write must synchronize in full.
            let is_sound = engine.primary_link.divergence().is_none();
            if !is_sound && matches!(reader, Reader::Replica(_)) {
                log::warning(
                    "No snapshot is sent, because this replica lacks a write of its primary",
                );
                records.give_up();
            }

            let origin = is_sound.then(|| Origin::at_cut(engine));
            let capture: Arc<dyn Capture> = Arc::clone(&records) as Arc<dyn Capture>;
            (capture, (records, form, origin, engine.counters().dirty))
        });

        // The operator is told if the content has forced a newer format than the settings ask for.
        let plainest = Form::of(settings, predecessor, reader, Content::default());
        if form.dialect != plainest.dialect {
            let what = content.newest_part();
            let readers = form.dialect.readers();
            log::notice(&format!("The snapshot needs {readers} or later, because it has {what}"));
        }

        // The cut may have waited for a slow command. The file must not be dated before that write.
        let now = engine.host.now();
        let cut_ns = timer.ticks_ns() - began_ns;
        let clock = timer;
        let is_newer_than_aof = engine.saves.state().aof_left;
        Self {
            is_newer_than_aof,
            records,
            walker,
            clock,
            cut_ns,
            sizes,
            libraries,
            definitions,
            dirty,
            now,
            form,
            origin,
            rests: true,
            is_for_replicas: matches!(reader, Reader::Replica(_)),
        }
    }

    /// Writes the whole snapshot to a file with the temporary name `path`.
    pub(super) fn write(
        self,
        engine: &'static Engine,
        settings: &Settings,
        path: &Path,
        mode: Mode,
        is_aof_base: bool,
    ) -> io::Result<Temporary> {
        let temporary = Temporary::create(path, mode).inspect_err(|_| self.abandon(engine))?;
        let buffer = BufWriter::with_capacity(BUFFER, temporary.file());
        self.write_to(engine, settings, buffer, is_aof_base)?.flush()?;
        Ok(temporary)
    }

    /// Completes the scan without writing anything.
    fn abandon(&self, engine: &'static Engine) {
        self.records.give_up();
        self.walker.walk(&engine.shards, &|| Ticks::ZERO, || self.records.discard());
    }

    /// Writes the whole snapshot to `target` and returns it.
    pub(super) fn write_to<T: Target>(
        self,
        engine: &'static Engine,
        settings: &Settings,
        target: T,
        is_aof_base: bool,
    ) -> io::Result<T> {
        let _buffer = Held::<holder::Snapshot>::new(BUFFER);
        let sink = IoSink(target);
        let mut writer = RdbWriter::new(sink, self.form.dialect, settings.rdb_checksum);
        self.walk(engine, settings, is_aof_base, &mut writer)?;
        Ok(writer.finish()?.0)
    }

    /// Writes all that precedes the keys: aux fields, function libraries and index definitions.
    fn write_head(
        &self,
        is_aof_base: bool,
        writer: &mut RdbWriter<IoSink<impl Write>>,
    ) -> io::Result<()> {
        header(self.form, self.now, is_aof_base, self.origin.as_ref(), writer)?;
        for source in &self.libraries {
            writer.function(source)?;
        }
        for (name, value) in &self.definitions {
            writer.aux(name.as_bytes(), value)?;
        }
        Ok(())
    }

    /// Scans the keyspace, and writes the captured keys between the steps of the scan.
    fn walk<T: Target>(
        &self,
        engine: &'static Engine,
        settings: &Settings,
        is_aof_base: bool,
        writer: &mut RdbWriter<IoSink<T>>,
    ) -> io::Result<()> {
        let records = &self.records;
        // An error is kept for later, because the scan must run to its end in any case.
        let mut result = self.write_head(is_aof_base, writer);
        let mut sections = Sections::default();
        let mut synced = 0;
        let encoders = Encoders::new(engine, &self.walker, records);
        let mut share = Share::new(&self.clock, encoders::cpus_max());
        let log_start = engine.log.end();

        let mut step = || {
            if engine.saves.is_cancelled() {
                records.give_up();
            }
            if result.is_err() || records.is_given_up() {
                return records.discard();
            }

            // The longer a transfer takes, the more writes its replicas must catch up with.
            // On a fast link, compression takes most of that time.
            let is_late =
                self.is_for_replicas && backlog::is_falling_behind(engine, settings, log_start);
            records.skip_compression(is_late && writer.sink().0.is_underused());
            let is_pressed = is_late || records.is_pressed();
            let cpus = if self.rests { share.cpus() } else { encoders::cpus_max() };
            let encoders_time = encoders.allow(cpus);
            match drain(records, &encoders, false, &self.sizes, &mut sections, writer) {
                Ok(keys) => after_keys(engine, keys),
                Err(error) => result = Err(error),
            }
            if self.rests {
                share.rest(is_pressed, encoders_time);
            }

            if result.is_ok()
                && settings.rdb_incremental_fsync
                && writer.written() - synced > SYNC_EVERY
            {
                synced = writer.written();
                result = writer.sink().0.settle();
            }
            if result.is_err() {
                records.give_up();
            }
        };
        encoders.scan_regions(&mut step);
        let holds = self.walker.walk(&engine.shards, &|| self.clock.ticks_ns(), step);

        log::debug(&format!(
            "Snapshot: cut took {} us; shard locks held {} times, {} us in total, longest {} us, \
             {} holds above {} us",
            self.cut_ns / 1000,
            holds.count,
            holds.total_ns / 1000,
            holds.longest_ns / 1000,
            holds.long,
            snapshot::LONG_NS / 1000,
        ));

        result?;
        let _last_step = Working::begin();
        if !records.is_given_up() {
            after_keys(
                engine,
                drain(records, &encoders, true, &self.sizes, &mut sections, writer)?,
            );
        }
        if engine.saves.is_cancelled() {
            return Err(io::Error::other("cancelled"));
        }
        *engine.unreadable.lock() = records.take_unreadable();
        // An unrepresentable value may be among the last records.
        match records.refusal() {
            Some(why) => Err(io::Error::other(why)),
            None if records.is_given_up() => Err(io::Error::other("a value was lost")),
            None => Ok(()),
        }
    }
}

/// Cancels a snapshot whose data set is half loaded or half changed.
fn cancel_if_inconsistent(engine: &Engine, records: &Records) {
    // No start loads a safety copy, and torn data may be all that is left.
    let is_rescued = engine.loading.is_torn() && engine.saves.running() == Some(Work::Copy);
    if engine.loading.is_incomplete() && !is_rescued {
        log::warning("No snapshot is taken before the full synchronization is complete");
        engine.saves.cancel();
        records.give_up();
    }
    if engine.shards.is_closed() {
        log::warning("No snapshot is taken, because a script was ended half done");
        engine.saves.cancel();
        records.give_up();
    }
}

/// Writes a file without keys as the base file of a new AOF.
pub(super) fn empty(engine: &'static Engine, path: &Path, now: Now) -> io::Result<Replacement> {
    if engine.settings().aof_has_snapshot {
        return without_keys(engine, path, now, Reader::AofBase, true)?.finish();
    }
    let snapshot = without_keys(engine, &path.with_extension("rdb"), now, Reader::AofBase, true)?;
    command_base::translate(engine, &snapshot, path, &Dialect::REDIS_7_0, &[], now)
}

/// Writes a file without keys.
pub(super) fn without_keys(
    engine: &'static Engine,
    path: &Path,
    now: Now,
    reader: Reader,
    with_functions: bool,
) -> io::Result<Temporary> {
    let settings = &engine.settings();
    let temporary = Temporary::create(path, modes::aof(settings))?;
    let sink = IoSink(BufWriter::new(temporary.file()));
    let sources = if with_functions { engine.scripts.sources() } else { Vec::new() };
    let content = Content { has_functions: !sources.is_empty(), ..Content::default() };
    let form = Form::of(settings, engine.saves.predecessor(), reader, content);
    let mut writer = RdbWriter::new(sink, form.dialect, settings.rdb_checksum);
    let origin = (reader == Reader::AofBase).then(|| Origin::at_cut(engine));
    header(form, now, reader == Reader::AofBase, origin.as_ref(), &mut writer)?;
    for source in &sources {
        writer.function(source)?;
    }
    writer.finish()?.0.flush()?;
    Ok(temporary)
}

fn sizes(engine: &Engine) -> Sizes {
    let mut sizes = Sizes::new();
    for id in 0..engine.shards.count() {
        engine.shards.visit(id as u16, |shard| {
            for (index, db) in shard.dbs().filter(|(_, db)| !db.is_empty()) {
                let size = sizes.entry(index).or_default();
                size.0 += db.len() as u64;
                size.1 += db.expires() as u64;
            }
        });
    }
    sizes
}

fn header(
    form: Form,
    now: Now,
    is_aof_base: bool,
    origin: Option<&Origin>,
    writer: &mut RdbWriter<IoSink<impl Write>>,
) -> io::Result<()> {
    let ctime = now.unix_ms.seconds().to_string();
    let used = ochre_base::memory::used().to_string();
    let mut facts: Vec<(&[u8], &[u8])> = vec![
        (form.server.version_fact().as_bytes(), form.version.as_bytes()),
        (b"redis-bits", b"64"),
        (b"ctime", ctime.as_bytes()),
        (b"used-mem", used.as_bytes()),
    ];
    if form.is_native {
        facts.push((NATIVE_FIELD, b"1"));
    }
    let fields = origin.map(Origin::fields).unwrap_or_default();
    facts.extend(fields.iter().map(|(name, value)| (*name, value.as_bytes())));
    facts.push((b"aof-base", if is_aof_base { b"1" } else { b"0" }));
    writer.header(&facts)
}

/// Writes the records that were captured so far. Returns the number of their keys.
fn drain(
    records: &Records,
    encoders: &Encoders,
    is_last: bool,
    sizes: &Sizes,
    sections: &mut Sections,
    writer: &mut RdbWriter<IoSink<impl Write>>,
) -> io::Result<u64> {
    let current = sections.current;
    let mut keys = Ok(0);
    let mut write = |run: &Encoded| {
        if sections.current != Some(run.db) {
            sections.current = Some(run.db);
            if sections.begun.insert(run.db) {
                let (keys, expires) = sizes.get(&run.db).copied().unwrap_or_default();
                writer.select(u32::from(run.db), keys, expires)?;
            } else {
                writer.select_again(u32::from(run.db))?;
            }
        }
        writer.records(&run.bytes)?;
        run.string.iter().try_for_each(|string| writer.records(string))
    };

    encoders.drain(is_last, current, |run| {
        let Ok(before) = keys else { return };
        keys = write(run).map(|()| before + run.keys);
        if keys.is_err() {
            records.give_up();
        }
    });
    keys
}

/// Counts written keys. Sleeps for `rdb-key-save-delay` per key, so that tests can act meanwhile.
fn after_keys(engine: &Engine, keys: u64) {
    engine.saves.change(|state| state.progress.0 += keys);
    // Redis makes no such copy, so its tests do not expect to wait for one.
    if engine.saves.running() == Some(Work::Copy) {
        return;
    }

    for key in 1..=keys {
        let delay = engine.settings().key_save_delay;
        let mut left = match delay {
            0 => return,
            1.. => Duration::from_micros(delay.unsigned_abs()),
            // A negative delay is a fraction: -100 sleeps for a microsecond every 100 keys.
            _ if key % delay.unsigned_abs() == 0 => Duration::from_micros(1),
            _ => Duration::ZERO,
        };

        while !left.is_zero() {
            let is_over = engine.saves.is_cancelled() || engine.is_stopping();
            if is_over || engine.settings().key_save_delay == 0 {
                return;
            }
            let step = left.min(WAIT_STEP);
            thread::sleep(step);
            left -= step;
        }
    }
}

/// Takes a snapshot on a thread of its own. Its point in time is fixed at once, unless the calling
/// thread holds locks.
pub(crate) fn in_background(
    engine: &'static Engine,
    claim: Claim,
    holds_locks: bool,
) -> io::Result<()> {
    let cut = (!holds_locks).then(|| Cut::take(Reader::File, engine, engine.host.now(), || ()));
    let work = move |(claim, cut)| {
        // The result is logged, and shown in INFO.
        drop(match cut {
            Some(cut) => save_cut(engine, claim, cut),
            None => save(engine, claim),
        });
    };
    let give_up = |(claim, cut): (Claim, Option<Cut>)| {
        if let Some(cut) = cut {
            cut.abandon(engine);
        }
        claim.end_save(engine.host.now().steady_ms.second(), None);
    };
    instance::spawn_with("snapshot", (claim, cut), work, give_up)?;
    log::notice("Background saving started");
    Ok(())
}

/// Saves at shutdown if required. Returns false on failure. Cancels a running snapshot, whose data
/// may be old.
pub(crate) fn before_end(engine: &'static Engine, how: LastSave) -> bool {
    if engine.loading.is_on() || engine.loading.is_incomplete() {
        // Partially loaded data must not overwrite its source file.
        log::notice("Not saving: the data is incomplete.");
        return true;
    }
    let configured = !engine.settings().save_points.is_empty();
    if how == LastSave::Never || (how == LastSave::AsConfigured && !configured) {
        return true;
    }
    engine.saves.cancel();
    let claim = engine.saves.claim_urgently(Work::Save, engine.host.now().steady_ms.second());
    log::notice("Saving the final RDB snapshot before exiting.");
    if instance::owns_process() {
        temporary::write_note(&engine.settings().dir);
    }
    save(engine, claim).is_ok() || engine.loading.is_incomplete()
}

/// Claims the save if a save point, a scheduled save or a retry is due. Called about once a
/// second.
pub(crate) fn when_due(engine: &'static Engine, now_s: SteadySecond) -> Option<Claim> {
    /// Seconds after a failed save during which save points are ignored.
    const REST_S: i64 = 5;
    /// With `maxdisk`, they are also ignored for so many times the length of the last save.
    const REST_FACTOR: i64 = 9;

    let saves = &engine.saves;
    let state = saves.state();
    if state.scheduled {
        return saves.try_claim(Work::BackgroundSave, now_s);
    }

    let points = &engine.settings().save_points;
    if points.is_empty() || (saves.has_failed() && now_s - state.tried_s < REST_S) {
        return None;
    }
    if saves.has_failed() {
        // Writes may be refused until a save succeeds, so no save point might ever be reached.
        let claim = saves.try_claim(Work::BackgroundSave, now_s)?;
        log::notice("The last save has failed. Trying again...");
        return Some(claim);
    }

    let dirty = i64::try_from(engine.unsaved_changes()).unwrap_or(i64::MAX);
    if dirty == 0 {
        return None;
    }
    let age_s = now_s - state.last_s;
    // The default points would keep a large file of `maxdisk` busy without a break.
    if engine.shards.cold.store().is_some() && age_s < REST_FACTOR * state.took_s.unwrap_or(0) {
        return None;
    }
    let point = points.iter().find(|point| dirty >= point.changes && age_s > point.seconds)?;

    let claim = saves.try_claim(Work::BackgroundSave, now_s)?;
    log::notice(&format!("{} changes in {} seconds. Saving...", point.changes, point.seconds));
    trace::emit(|| Trace::SavePointReached);
    Some(claim)
}
