//! Keeps the indexes in step with the keys.
//!
//! Background threads and queries take the same steps through an index's queue. A background thread
//! leaves out what it would have to wait for. A query goes on until the writes before it are indexed
//! ([`Search::refresh`]).
//!
//! A shard gets the catalog's routes before its scan begins, so no write falls between the two.
//!
//! A scan pauses while memory is full, and goes on by itself. A query that needs it gets an error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use ochre_base::clock::SteadyTime;
use ochre_base::memory::Working;
use ochre_base::token::{self, Stop};
use ochre_command::data::Class;
use ochre_command::module::{Service, Work};
use ochre_command::server::Server;
use ochre_command::spec::{CommandSpec, Extent};
use ochre_command::{Data, Key};
use ochre_keyspace::cold::Reader;
use ochre_keyspace::lock::{ShardId, Shards};
use ochre_keyspace::shard::Shard;
use ochre_os::sync::{Mutex, RwLock};
use ochre_types::module::{ModuleAux, Part};

use crate::aggregate::cursors::Cursors;
use crate::catalog::{self, Catalog, Revision, Revisions};
use crate::index::{Index, NoCopy};
use crate::parts::change::LastChange;
use crate::queue::{Origin, Place, Step};
use crate::readiness::names_a_command;
use crate::scan::FOUND_MAX;

/// Number of keys that a background thread analyses in one step.
const STEP_KEYS: usize = 16;
/// Writers wait when more keys than this wait for their index. A query may have to index that many.
const BACKLOG_MAX: usize = 1024;
/// Writers wait when more vectors than this are not yet linked into the graph. A query computes its
/// distance to each of them.
const UNLINKED_MAX: usize = 2000;
/// The time between a query's looks at a key that a slow command has.
const DETACHED_PAUSE: Duration = Duration::from_millis(1);

/// The search state of one server.
pub(crate) struct Search {
    catalog: RwLock<Arc<Catalog>>,
    /// The catalog has an index. Each eviction asks that, and must not take the catalog's lock for it.
    has_indexes: AtomicBool,
    shards: usize,
    /// The newest version of the catalog whose routes all shards have had.
    followed: AtomicU64,
    /// A scan may be running. Set when one begins, and cleared by a background thread.
    is_building: AtomicBool,
    /// The position among the indexes at which the next background step looks first.
    next_index: AtomicUsize,
    /// Dropped indexes. A background thread frees them, because that takes long.
    dropped: Mutex<Vec<Arc<Index>>>,
    /// Number of queries that their time limit has cut short or failed.
    pub(crate) timeouts: AtomicU64,
    pub(crate) cursors: Cursors,
    /// The catalog owner of a cluster holds this during a change. No part takes it.
    pub(crate) last_change: Mutex<LastChange>,
    /// Number of the periodic comparisons with another node's catalog.
    pub(crate) comparisons: AtomicUsize,
}

impl Search {
    pub(crate) fn new(shards: &Shards) -> Self {
        Self {
            catalog: RwLock::default(),
            has_indexes: AtomicBool::new(false),
            shards: shards.count(),
            followed: AtomicU64::new(0),
            is_building: AtomicBool::new(false),
            next_index: AtomicUsize::new(0),
            dropped: Mutex::default(),
            timeouts: AtomicU64::new(0),
            cursors: Cursors::default(),
            last_change: Mutex::default(),
            comparisons: AtomicUsize::new(0),
        }
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.read())
    }

    /// Installs a changed copy of the catalog.
    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut Catalog) -> R) -> R {
        let mut installed = self.catalog.write();
        let mut new = Catalog::clone(&installed);
        let result = change(&mut new);
        let is_kept =
            |old: &Arc<Index>| new.indexes.get(&old.name).is_some_and(|it| Arc::ptr_eq(it, old));
        let dropped =
            Vec::from_iter(installed.indexes.values().filter(|old| !is_kept(old)).cloned());
        if !dropped.is_empty() || new.indexes.len() != installed.indexes.len() {
            new.follow_indexes();
            self.is_building.store(true, SeqCst);
        }
        for index in &dropped {
            index.queue.retire();
        }
        self.cursors.drop_if(|name, _| !new.indexes.contains_key(name));
        self.dropped.lock().extend(dropped);
        self.has_indexes.store(!new.indexes.is_empty(), SeqCst);
        *installed = Arc::new(new);
        result
    }

    /// Begins the scan of an index in the catalog, or with `is_skipped` counts it as done. The caller
    /// holds all shards.
    pub(crate) fn begin_scan(&self, data: &mut Data<'_>, index: &Index, is_skipped: bool) {
        let catalog = self.catalog();
        for (id, shard) in (0..).zip(data.locked.each_mut()) {
            catalog.route(shard);
            index.scan.reset(id, is_skipped || shard.db(0).is_empty());
        }
        // Under this lock, no background thread is between its look at the scans and its verdict.
        let _catalog = self.catalog.write();
        self.is_building.store(true, SeqCst);
    }

    /// Drops an index, and logs that. The caller holds all shards.
    ///
    /// Each deletion of a document is logged too, because a replica's index may have other keys.
    /// Fails without a change if memory is too full to find the documents, or the disk does not answer.
    pub(crate) fn drop_index(
        &self,
        data: &mut Data<'_>,
        index: &Index,
        deletes: bool,
    ) -> Result<(), Stop> {
        let names = if deletes { self.all_documents(data, index)? } else { Vec::new() };
        self.change(|catalog| catalog.indexes.remove(&index.name));
        delete_keys(data, &names);

        // Without the last word, a replica deletes the documents of a temporary index by itself.
        let words = [b"FT._DROPINDEXIFX", &index.name[..], b"_FORCEKEEPDOCS"];
        let len = if index.schema().idle_max_ms.is_some() { 3 } else { 2 };
        data.effect(words[..len].iter());
        data.work.counts.dirty += 1;
        Ok(())
    }

    /// The names of all documents of an index. The caller holds all shards.
    pub(crate) fn all_documents(
        &self,
        data: &mut Data<'_>,
        index: &Index,
    ) -> Result<Vec<Arc<[u8]>>, Stop> {
        self.continue_scan(data, index, &|| true)?;
        reach_writes(data, index)?;
        Ok(index.read().keys().cloned().collect())
    }

    /// Brings an index up to date for a query with these arguments, and takes expired hash fields out
    /// of it. Returns the goal that it has reached. It ends early if the command is stopped.
    pub(crate) fn refresh(&self, data: &mut Data<'_>, index: &Index, args: &[&[u8]]) -> Place {
        if index.needs_scan(args)
            && let Err(reason) = self.continue_scan(data, index, &|| true)
        {
            token::stop(reason);
        }
        self.refresh_writes(data, index)
    }

    /// Like [`Search::refresh`], but leaves the scan to others.
    pub(crate) fn refresh_writes(&self, data: &mut Data<'_>, index: &Index) -> Place {
        reach_writes(data, index).unwrap_or_else(|reason| {
            token::stop(reason);
            index.queue.goal(Origin::Write)
        })
    }

    /// Works on the scan of an index, for as long as `should_continue` holds. Fails if memory is full, or if
    /// the command is stopped.
    pub(crate) fn continue_scan(
        &self,
        data: &mut Data<'_>,
        index: &Index,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<(), Stop> {
        while index.is_scanning() && should_continue() {
            token::poll()?;
            if !data.env.is_replayed && must_pause_scan(index, data.env.server) {
                return Err(Stop::MaxMemory);
            }

            // The index's growth counts towards `maxmemory` after each step.
            let _step = Working::begin();
            if let Some(id) = index.scan.next_shard() {
                data.with_shard(id, |shard| self.scan(index, id, shard));
            }
            catch_up(data, index, index.queue.goal(Origin::Scan), should_continue)?;
        }
        Ok(())
    }

    fn scan(&self, index: &Index, id: ShardId, shard: &mut Shard) {
        self.catalog().route(shard);
        index.scan.advance(id, shard, &index.queue);
    }

    /// Does one step of an index's work. Returns whether there was any that needed no wait.
    fn work_on(&self, index: &Index, shards: &Shards, server: &dyn Server) -> bool {
        let mut has_worked = false;
        if let Some(id) = index.scan.next_shard()
            && index.queue.found() < FOUND_MAX / 2
            && !must_pause_scan(index, server)
        {
            has_worked = shards.visit_soon(id, |shard| self.scan(index, id, shard)).is_ok();
            if !has_worked {
                index.scan.defer(id);
            }
        }

        has_worked |= analyse_batch(index, shards);

        // Queries wait for a scan, but not for links.
        let is_urgent = index.gauges.unlinked_writes.load(SeqCst) > UNLINKED_MAX / 2;
        if !has_worked || is_urgent || !index.is_scanning() {
            has_worked |= index.plan_link();
        }
        index.try_apply() || has_worked
    }

    /// Gives the catalog's routes to the shards that lack them, such as after a flush.
    fn update_routes(&self, shards: &Shards) {
        let version = self.catalog().version;
        if self.followed.load(SeqCst) == version {
            return;
        }
        // The catalog is read under each shard's lock, so no older one replaces a newer one.
        let busy = shards
            .ids()
            .filter(|id| shards.visit_soon(*id, |it| self.catalog().route(it)).is_err());
        if busy.count() == 0 {
            self.followed.fetch_max(version, SeqCst);
        }
    }

    /// Clears `is_building` once no scan runs.
    fn note_end_of_scans(&self) {
        if self.is_building.load(SeqCst) {
            let catalog = self.catalog.read();
            if !catalog.indexes.values().any(|index| index.is_scanning()) {
                self.is_building.store(false, SeqCst);
            }
        }
    }
}

/// Deletes keys, and logs each deletion. The caller holds all shards.
pub(crate) fn delete_keys(data: &mut Data<'_>, names: &[Arc<[u8]>]) {
    data.no_effect();
    for key in names.iter().map(|name| Key::new(name)) {
        if let Some(bytes) = data.delete_measured(key) {
            data.work.deleted.add_key(0, key.name, bytes);
            data.changed(key, Class::Generic, "del");
            data.effect([data.env.log.deletion(), key.name].into_iter());
        }
    }
}

/// Analyses some waiting keys, except those of busy shards. Returns whether there were any.
fn analyse_batch(index: &Index, shards: &Shards) -> bool {
    let mut reader = Reader::default();
    let mut keys = index.queue.next_batch(STEP_KEYS);
    let has_worked = analyse_hot(index, shards, &mut keys, &mut reader);
    // The keys of a failed read stay in the queue.
    let has_read = reader.is_due() && reader.read(shards).is_ok();
    (has_read && analyse_hot(index, shards, &mut keys, &mut reader)) || has_worked
}

/// Like [`analyse_batch`], without a wait for the disk. Only the keys that need one stay in `keys`.
fn analyse_hot(
    index: &Index,
    shards: &Shards,
    keys: &mut Vec<(Place, Arc<[u8]>)>,
    reader: &mut Reader,
) -> bool {
    let mut results = Vec::new();
    for (place, name) in std::mem::take(keys) {
        let key = Key::new(&name);
        match shards.visit_soon(shards.of(key.hash), |it| index.copy(it, place, key, reader)) {
            Ok(Ok(copied)) => results.push(index.analyse(&name, copied)),
            Ok(Err(NoCopy::Cold)) => keys.push((place, name)),
            Ok(Err(NoCopy::Taken | NoCopy::Detached | NoCopy::Late)) | Err(_) => {}
        }
        if results.last().is_some_and(|(claim, _)| claim.has_filled_queue) {
            keys.clear();
            break;
        }
    }

    let has_worked = !results.is_empty();
    if has_worked {
        index.queue.complete(results);
    }
    has_worked
}

/// Decides whether the scan of an index pauses for lack of memory. Logs the start of a pause.
fn must_pause_scan(index: &Index, server: &dyn Server) -> bool {
    let must_pause = !index.scan.is_done() && !server.may_build();
    let was_paused = index.scan.set_paused(must_pause);
    if must_pause && !was_paused {
        server.report(&format!(
            "Building of the search index {} is paused, because memory is full. Its queries fail. \
             Raise maxmemory, delete keys, or drop an index.",
            index.name.escape_ascii()
        ));
    }
    must_pause
}

/// Indexes the keys that have been written, and the hashes whose fields have expired. Returns that goal.
fn reach_writes(data: &mut Data<'_>, index: &Index) -> Result<Place, Stop> {
    let now = data.env.expiry_now;
    index.fields_now.fetch_max(now, SeqCst);
    // The goal is fixed now, so later writes cannot keep the caller here.
    let goal = index.queue.goal(Origin::Write);
    catch_up(data, index, goal, &|| true)?;
    // Keys are copied at `now` or later from here on, so one more round is enough.
    let due = index.read().expiring.due(now);
    for name in &due {
        index.queue.note_expiry(name);
    }
    if !due.is_empty() {
        catch_up(data, index, index.queue.goal(Origin::Write), &|| true)?;
    }
    if index.is_congested() {
        index.apply();
    }
    Ok(goal)
}

/// Indexes the keys of a goal, for as long as `should_continue` holds and the command is not stopped.
/// Fails if a cold one cannot be read now.
fn catch_up(
    data: &mut Data<'_>,
    index: &Index,
    goal: Place,
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Stop> {
    let server = data.env.server;
    let shards = data.env.shards;
    let mut reader = Reader::default();
    while let Some(step) = index.queue.next_step(goal) {
        let began_ns = server.ticks_ns();
        match step {
            Step::Apply => index.apply(),
            Step::Copy(..) if !should_continue() || !token::should_continue(1000) => {
                index.apply();
                break;
            }
            Step::Copy(place, name) => {
                let key = Key::new(&name);
                let copy = |shard: &mut Shard| index.copy(shard, place, key, &mut reader);
                match data.with_shard(shards.of(key.hash), copy) {
                    Ok(copied) => index.queue.complete([index.analyse(&name, copied)]),
                    Err(NoCopy::Taken) => {}
                    Err(NoCopy::Cold) => {
                        index.stall(|| reader.read(shards)).map_err(|_no_memory| Stop::Budget)?;
                        continue;
                    }
                    Err(NoCopy::Late) => return Err(Stop::Disk),
                    Err(NoCopy::Detached) if await_detached(index) => continue,
                    Err(NoCopy::Detached) => break,
                }
            }
        }
        index.gauges.indexing_ns.fetch_add(server.ticks_ns() - began_ns, SeqCst);
    }
    Ok(())
}

/// Lets a query wait a little for a key that a slow command has taken out of its shard. Returns false
/// if the query must stop. A query that holds all shards never meets such a key.
pub(crate) fn await_detached(index: &Index) -> bool {
    index.stall(|| ochre_os::thread::sleep(DETACHED_PAUSE));
    token::poll().is_ok()
}

fn is_behind(index: &Index) -> bool {
    index.queue.backlog() > BACKLOG_MAX || index.gauges.unlinked_writes.load(SeqCst) > UNLINKED_MAX
}

impl Service for Search {
    fn save(&self) -> Option<(&'static str, Vec<u8>)> {
        Some((catalog::AUX_NAME, self.catalog().save())).filter(|(_, saved)| !saved.is_empty())
    }

    fn load(&self, aux: &ModuleAux) -> bool {
        let Some(records) = catalog::records_of(aux) else { return false };
        // The loader has reported what cannot be loaded.
        self.change(|catalog| catalog.load(&records.unwrap_or_default(), self.shards));
        true
    }

    fn unloadable(&self, aux: &ModuleAux) -> Vec<String> {
        match catalog::records_of(aux) {
            None => Vec::new(),
            Some(Ok(records)) => Catalog::default().load(&records, 0),
            Some(Err(why)) => vec![why],
        }
    }

    fn restoring_commands(&self, name: &[u8], saved: &[u8], each: &mut dyn FnMut(&[&[u8]])) {
        let name = String::from_utf8_lossy(name).into_owned();
        let aux = ModuleAux { name, version: 0, parts: vec![Part::String(saved.to_vec().into())] };
        let Some(Ok(records)) = catalog::records_of(&aux) else { return };
        let mut old = Catalog::default();
        old.load(&records, 0);
        old.keep_restorable(&self.catalog());
        old.as_commands(each);
    }

    fn clear(&self) {
        self.change(|catalog| {
            catalog.indexes.clear();
            catalog.dictionaries.clear();
            catalog.revision = Revision::default();
        });
    }

    fn clearing_command(&self) -> Option<Vec<Vec<u8>>> {
        let catalog = self.catalog();
        (catalog.is_shared() || catalog.is_inherited())
            .then(|| Revisions::default().as_command().into())
    }

    fn flush(&self, server: &dyn Server) {
        if server.is_in_cluster() && self.catalog().is_shared() {
            self.rebuild();
            // A Redis replica drops its indexes at a flush.
            server.repeat_definitions();
        } else {
            self.clear();
        }
    }

    fn periodic_command(&self) -> Option<&'static str> {
        let catalog = self.catalog();
        (catalog.is_shared() || catalog.is_inherited()).then_some(crate::parts::catalog::GET)
    }

    fn rebuild(&self) {
        self.change(|catalog| {
            let revisions = catalog.revisions();
            for index in catalog.indexes.values_mut() {
                *index = Index::new(&index.name, index.schema(), index.synonyms(), self.shards);
            }
            catalog.set_revisions(&revisions);
        });
    }

    fn is_on(&self) -> bool {
        let catalog = self.catalog();
        !catalog.indexes.is_empty()
            || !self.dropped.lock().is_empty()
            || self.followed.load(SeqCst) != catalog.version
    }

    fn work(&self, shards: &Shards, server: &dyn Server) -> Work {
        let catalog = self.catalog();
        let dropped = self.dropped.lock().pop();
        self.update_routes(shards);

        // The indexes take turns.
        let indexes = catalog.indexes.values().enumerate();
        let first = self.next_index.load(SeqCst);
        let worked = indexes.clone().skip(first).chain(indexes.take(first)).find(|(_, index)| {
            let began_ns = server.ticks_ns();
            let has_worked = self.work_on(index, shards, server);
            if has_worked {
                index.gauges.indexing_ns.fetch_add(server.ticks_ns() - began_ns, SeqCst);
            }
            has_worked
        });

        self.note_end_of_scans();
        if let Some((at, _)) = worked {
            self.next_index.store(at + 1, SeqCst);
        }

        if worked.is_some() || dropped.is_some() {
            Work::Done
        } else if self.is_on() {
            Work::Idle
        } else {
            Work::Off
        }
    }

    fn has_expired(&self, steady_ms: SteadyTime, is_primary: bool) -> bool {
        let catalog = self.catalog();
        // A replica does not see the queries on its primary. Its timers begin at its promotion.
        if !is_primary {
            for index in catalog.indexes.values() {
                index.touch();
            }
            return false;
        }
        catalog.indexes.values().any(|index| index.left_ms(steady_ms) == Some(0))
    }

    fn expire(&self, data: &mut Data<'_>) {
        for index in self.catalog().indexes.values() {
            if index.left_ms(data.env.now.steady_ms) == Some(0) {
                let dropped = self.drop_index(data, index, index.schema().owns_documents());
                debug_assert!(dropped.is_ok(), "an index does not expire during its scan");
            }
        }
    }

    fn as_commands(&self, each: &mut dyn FnMut(&[&[u8]])) {
        self.catalog().as_commands(each);
    }

    fn is_behind(&self) -> bool {
        self.catalog().indexes.values().any(|index| is_behind(index))
    }

    fn is_behind_for(&self, name: &[u8]) -> bool {
        self.catalog().covering(name).any(|index| is_behind(index))
    }

    fn expect_removal(&self, name: &[u8]) {
        if !self.has_indexes.load(SeqCst) {
            return;
        }
        for index in self.catalog.read().covering(name) {
            let documents = index.gauges.documents.load(SeqCst).max(1);
            index.queue.expect_freeing(name, index.gauges.bytes.load(SeqCst) / documents);
        }
    }

    fn is_ready(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let [_, name, rest @ ..] = args else { return true };
        let catalog = self.catalog();
        let Some(index) = catalog.find(name) else { return true };
        let must_wait =
            index.is_stalled() || spec.extent == Extent::Whole && index.waits_for_scan(rest);
        !must_wait
    }

    fn is_building(&self) -> bool {
        self.is_building.load(SeqCst)
    }

    fn is_ready_for_script(&self, source: &[u8], args: &[&[u8]]) -> bool {
        if !names_a_command(source)
            && !args.iter().any(|arg| names_a_command(&arg[..arg.len().min(3)]))
        {
            return true;
        }
        // The script may build the name of its index, so every index counts.
        let words = [&[source], args].concat();
        !self.catalog().indexes.values().any(|index| index.waits_for_scan(&words))
    }

    fn info_fields(&self) -> Vec<(&'static str, u64)> {
        let catalog = self.catalog();
        let sum = |figure: fn(&Index) -> u64| catalog.indexes.values().map(|it| figure(it)).sum();
        vec![
            ("number_of_indexes", catalog.indexes.len() as u64),
            ("number_of_active_indexes_indexing", sum(|it| it.is_scanning().into())),
            ("total_num_docs_in_indexes", sum(|it| it.gauges.documents.load(SeqCst) as u64)),
            ("used_memory_indexes", sum(|it| it.gauges.bytes.load(SeqCst) as u64)),
            ("total_indexing_time", sum(|it| it.gauges.indexing_ns.load(SeqCst)) / 1_000_000),
            ("unindexed_writes", sum(|it| it.queue.backlog() as u64)),
            ("unlinked_vectors", sum(|it| it.gauges.unlinked.load(SeqCst) as u64)),
            (
                "errors_indexing_failures",
                sum(|it| it.statistics.lock().failures.values().map(|it| it.count).sum()),
            ),
            ("global_total", self.cursors.counts(&[]).0 as u64),
            ("total_queries_processed", sum(|it| it.statistics.lock().queries.iter().sum())),
            ("query_timeouts", self.timeouts.load(SeqCst)),
        ]
    }
}
