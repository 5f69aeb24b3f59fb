//! Keeps the indexes in step with the keys.
//!
//! All indexing is [`Search::take`] under a shard's lock, and then [`Search::apply`] without it. A
//! batch has noted keys, or the next keys of an index's scan. Background threads and queries run the
//! same two steps. A query runs them until the writes before it are indexed ([`Search::settle`]).
//!
//! A shard follows the catalog's prefixes before its scan begins, so no write falls between the two.
//! A batch belongs to the indexes of the moment of its copy. If those were replaced meanwhile, it
//! goes into indexes that nobody reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::SeqCst};

use ochre_base::memory::Uncounted;
use ochre_base::token;
use ochre_command::data::Class;
use ochre_command::module::{Service, Work};
use ochre_command::spec::{CommandSpec, Extent};
use ochre_command::{Data, Key};
use ochre_keyspace::lock::{ShardId, Shards};
use ochre_keyspace::shard::Shard;
use ochre_os::sync::{Mutex, MutexGuard, RwLock};
use ochre_types::module::{ModuleAux, Part};

use crate::aggregate::cursors::Cursors;
use crate::analysis::analyse;
use crate::catalog::{self, Catalog, Index};
use crate::contents::Version;
use crate::lane::{Lane, Listener, Prefixes, Totals};
use crate::schema::foreign;
use crate::source::{Extra, Source};

/// The aux field that holds the definitions.
const AUX_NAME: &str = "ochre-module-search";

/// Maximum number of keys per indexing batch. With the byte limit, it bounds how long a shard stays
/// locked.
const BATCH_KEYS: usize = 32;
const BATCH_BYTES: usize = 256 << 10;
/// Steps of a scan in one batch. A step visits about ten keys.
const BATCH_STEPS: usize = 50;
/// Writers wait when more keys than this are queued for indexing. A query may have to index that
/// many.
const BACKLOG_MAX: u64 = 1024;
/// Writers wait when more vectors than this are not yet linked into the graph. A query computes its
/// distance to each of them.
const UNLINKED_MAX: usize = 2000;

/// The search state of one server.
pub(crate) struct Search {
    catalog: RwLock<Arc<Catalog>>,
    lanes: Box<[Arc<Lane>]>,
    totals: Arc<Totals>,
    /// The indexing queue that the next background step checks first.
    next_lane: AtomicUsize,
    /// The time of the latest query. Hash fields that have expired by then are not indexed.
    fields_now: AtomicI64,
    /// Dropped indexes. A background thread frees them, because that takes long.
    dropped: Mutex<Vec<Arc<Index>>>,
    pub(crate) cursors: Cursors,
}

/// Copies of one shard's keys, with the exclusive right to process that shard's indexing queue.
struct Batch<'a> {
    _turn: MutexGuard<'a, ()>,
    shard: ShardId,
    changes: Vec<Change>,
    /// Number of keys taken from the shard's indexing queue.
    noted: u64,
    /// The memory that applying the batch will free.
    freeing: Uncounted,
    /// The index whose scan has found the keys, and its next cursor.
    scan: Option<(Arc<Index>, u64)>,
}

/// The state of one key for one index.
struct Change {
    index: Arc<Index>,
    name: Arc<[u8]>,
    write: u64,
    /// `None` if the key is gone, or has another type.
    source: Option<Source>,
}

impl Search {
    pub(crate) fn new(shards: &Shards) -> Self {
        Self {
            catalog: RwLock::default(),
            lanes: shards.ids().map(|_| Arc::default()).collect(),
            totals: Arc::default(),
            next_lane: AtomicUsize::new(0),
            fields_now: AtomicI64::new(0),
            dropped: Mutex::default(),
            cursors: Cursors::default(),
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
            let prefixes = new.indexes.values().flat_map(|index| &index.schema.prefixes);
            new.prefixes = Prefixes::new(prefixes.cloned().collect());
            new.version += 1;
            new.aliases.retain(|_, name| new.indexes.contains_key(name));
        }
        self.cursors.drop_if(|name, _| !new.indexes.contains_key(name));
        self.dropped.lock().extend(dropped);
        *installed = Arc::new(new);
        result
    }

    /// Drops an index, and logs that. The caller holds all shards.
    ///
    /// Each deletion of a document is logged too, because a replica's index may have other keys.
    pub(crate) fn drop_index(&self, data: &mut Data<'_>, index: &Arc<Index>, deletes: bool) {
        if deletes {
            self.settle(data, Some(index), || true);
            let names = Vec::from_iter(index.contents.read().ids.keys().cloned());
            for key in names.iter().map(|name| Key::new(name)) {
                if let Some(bytes) = data.delete_measured(key) {
                    data.work.deleted.add_key(0, key.name, bytes);
                    data.changed(key, Class::Generic, "del");
                    data.effect([data.env.log.deletion(), key.name].into_iter());
                }
            }
        }
        self.change(|catalog| catalog.indexes.remove(&index.name));
        // Without the last word, a replica deletes the documents of a temporary index by itself.
        let words = [b"FT._DROPINDEXIFX", &index.name[..], b"_FORCEKEEPDOCS"];
        let len = if index.schema.idle_max_ms.is_some() { 3 } else { 2 };
        data.effect(words[..len].iter());
        data.work.counts.dirty += 1;
    }

    /// Makes a shard report the keys that the catalog covers.
    pub(crate) fn follow(&self, catalog: &Catalog, id: ShardId, shard: &mut Shard) {
        let lane = &self.lanes[usize::from(id)];
        if lane.follows.swap(catalog.version, SeqCst) != catalog.version {
            let lane = Arc::clone(lane);
            let totals = Arc::clone(&self.totals);
            let listener = Listener { lane, totals, prefixes: catalog.prefixes.clone() };
            shard.follower = (!catalog.indexes.is_empty()).then(|| Arc::new(listener) as _);
        }
    }

    /// Indexes every write that was acknowledged so far. Also continues the scan of `index`, for as
    /// long as `may_scan` holds, and takes expired hash fields out of it.
    pub(crate) fn settle(
        &self,
        data: &mut Data<'_>,
        index: Option<&Arc<Index>>,
        may_scan: impl Fn() -> bool,
    ) {
        let now = data.env.expiry_now;
        self.fields_now.fetch_max(now, SeqCst);
        self.catch_up(data, index, may_scan);
        // Batches from now on are copied at `now` or later, so one more round is enough.
        let due = index.map(|index| index.expiring.lock().due(now)).unwrap_or_default();
        for name in &due {
            let id = data.env.shards.of(Key::new(name).hash);
            self.lanes[usize::from(id)].note(name, 0, &self.totals);
        }
        if !due.is_empty() {
            self.catch_up(data, None, || false);
        }
    }

    fn catch_up(
        &self,
        data: &mut Data<'_>,
        index: Option<&Arc<Index>>,
        may_scan: impl Fn() -> bool,
    ) {
        if self.totals.backlog.load(SeqCst) == 0 && !index.is_some_and(|index| index.is_scanning())
        {
            return;
        }
        // The goals are fixed now, so later writes cannot keep the caller here.
        let goals = Vec::from_iter(self.lanes.iter().map(|lane| lane.noted.load(SeqCst)));
        for ((id, lane), goal) in (0..).zip(&self.lanes).zip(goals) {
            loop {
                // Noted keys come first: the caller needs them, but may cut the scan short.
                let has_noted_keys = lane.applied.load(SeqCst) < goal;
                let scan = if has_noted_keys {
                    None
                } else if index.is_some_and(|index| index.cursor(id).is_some()) && may_scan() {
                    index
                } else {
                    break;
                };
                match data.with_shard(id, |shard| self.take(id, shard, scan)) {
                    Some(batch) => self.apply(batch),
                    // Another thread is indexing this lane. Wait for it, and look again.
                    None => drop(lane.turn.lock()),
                }
            }
        }
    }

    /// Copies the next keys to index: from the scan of the index `scan`, or else from the shard's
    /// queue. Returns `None` if another thread is processing that queue.
    fn take(&self, id: ShardId, shard: &mut Shard, scan: Option<&Arc<Index>>) -> Option<Batch<'_>> {
        let catalog = self.catalog();
        let lane = &self.lanes[usize::from(id)];
        let _turn = lane.turn.try_lock()?;
        self.follow(&catalog, id, shard);
        let mut batch = Batch {
            _turn,
            shard: id,
            changes: Vec::new(),
            noted: 0,
            freeing: Uncounted::default(),
            scan: None,
        };
        let db = shard.db(0);
        let mut bytes = 0;
        // Expired keys count until they are deleted.
        let keys_now = 0;
        let fields_now = self.fields_now.load(SeqCst);
        // Returns whether the batch is full.
        let mut copy = |index: &Arc<Index>, name: &Arc<[u8]>, write| {
            let source = Source::copy(
                db,
                Key::new(name),
                &index.schema,
                Extra::These(&[]),
                keys_now,
                fields_now,
            );
            bytes += source.as_ref().map_or(0, Source::len);
            batch.changes.push(Change {
                index: Arc::clone(index),
                name: Arc::clone(name),
                write,
                source,
            });
            batch.changes.len() >= BATCH_KEYS || bytes >= BATCH_BYTES
        };
        let mut is_full = false;
        let Some(index) = scan else {
            while !is_full && batch.noted < BATCH_KEYS as u64 {
                let Some((name, note)) = lane.take() else { break };
                batch.freeing.add(note.freeing.bytes());
                let covering = catalog.indexes.values().filter(|index| index.schema.covers(&name));
                for index in covering {
                    is_full = copy(index, &name, note.write);
                }
                batch.noted += 1;
            }
            return Some(batch);
        };
        if let Some(mut cursor) = index.cursor(id) {
            for _ in 0..BATCH_STEPS {
                cursor = db.scan(cursor, |entry| {
                    if index.schema.covers(entry.key) {
                        is_full = copy(index, &entry.key.into(), 0);
                    }
                });
                if cursor == 0 || is_full {
                    break;
                }
            }
            batch.scan = Some((Arc::clone(index), cursor));
        }
        Some(batch)
    }

    fn apply(&self, batch: Batch<'_>) {
        for change in batch.changes {
            let index = Arc::clone(&change.index);
            let name = Arc::clone(&change.name);
            let field_expiry = change.source.as_ref().and_then(|source| source.field_expiry);
            // A query that is stopped must not leave a document half indexed.
            token::apart(|| change.apply());
            // Until here, other queries must see the old time, and wait for this key.
            index.expiring.lock().set(&name, field_expiry);
        }
        self.lanes[usize::from(batch.shard)].applied.fetch_add(batch.noted, SeqCst);
        let backlog = self.totals.backlog.fetch_sub(batch.noted, SeqCst);
        debug_assert!(backlog >= batch.noted, "a key is noted before it is applied");
        if let Some((index, cursor)) = batch.scan {
            index.advance(batch.shard, cursor);
        }
    }

    /// Applies one batch of any shard that is free. Returns whether there was one.
    fn index_some(&self, shards: &Shards, catalog: &Catalog) -> bool {
        let scanning = Vec::from_iter(catalog.indexes.values().filter(|index| index.is_scanning()));
        let first = self.next_lane.load(SeqCst);
        for at in first..first + self.lanes.len() {
            let id = (at % self.lanes.len()) as ShardId;
            let lane = &self.lanes[at % self.lanes.len()];
            let has_keys = lane.applied.load(SeqCst) < lane.noted.load(SeqCst);
            let scan = scanning.iter().copied().find(|index| index.cursor(id).is_some());
            if !has_keys && scan.is_none() && lane.follows.load(SeqCst) == catalog.version {
                continue;
            }
            self.next_lane.store(usize::from(id) + 1, SeqCst);
            // A lane that is always busy must not starve the scan.
            let has_applied = self.try_batch(shards, id, None);
            let has_scanned = scan.is_some() && self.try_batch(shards, id, scan);
            if has_applied || has_scanned {
                return true;
            }
        }
        false
    }

    /// Takes and applies one batch. Returns false if the shard or its indexing queue is busy.
    fn try_batch(&self, shards: &Shards, id: ShardId, scan: Option<&Arc<Index>>) -> bool {
        let Ok(Some(batch)) = shards.visit_soon(id, |shard| self.take(id, shard, scan)) else {
            return false;
        };
        self.apply(batch);
        true
    }
}

impl Change {
    fn apply(self) {
        let Self { index, name, write, source } = self;
        let fingerprint = source.as_ref().map_or(0, |source| source.fingerprint(&index.schema));
        let mut version =
            Version { write, expiry: source.as_ref().and_then(|it| it.expiry), fingerprint };
        let known = {
            let contents = index.contents.read();
            contents.ids.get(&name).and_then(|id| Some(contents.doc(*id)?.version))
        };
        // A scan has no write number, and must not reset a known one.
        version.write = write.max(known.map_or(0, |known| known.write));
        if source.is_some() && known.is_some_and(|known| known.fingerprint == fingerprint) {
            // No indexed field has changed, so the document keeps its id.
            if let Some(doc) = index.contents.write().doc_mut(&name) {
                doc.version = version;
            }
            return;
        }
        let analysis =
            source.map(|source| analyse(&index.schema, &index.synonyms(), &name, &source));
        let analysis = match analysis {
            None => None,
            Some(Ok(analysis)) => analysis,
            Some(Err((field, reason))) => {
                let mut statistics = index.statistics.lock();
                let failures = statistics.failures.entry(field).or_default();
                failures.count += 1;
                failures.reason = reason;
                failures.key = name.to_vec();
                statistics.last_failed = field;
                None
            }
        };
        if analysis.is_none() && known.is_none() {
            return;
        }
        let mut contents = index.contents.write();
        match analysis {
            Some(analysis) => contents.insert(name, version, analysis),
            None => contents.remove(&name),
        }
        contents.compact();
        index.bytes_per_document.store(contents.bytes_per_document(), SeqCst);
        count_unlinked(&index, contents.unlinked(), write != 0);
    }
}

/// Publishes the number of unlinked vectors, under the index's write lock. Vectors found by a scan
/// do not delay writers, because after a restart they are the whole index.
fn count_unlinked(index: &Index, now: usize, is_write: bool) {
    let before = index.unlinked.swap(now, SeqCst);
    if is_write || now < before {
        let count = (index.unlinked_writes.load(SeqCst) + now).saturating_sub(before);
        index.unlinked_writes.store(count, SeqCst);
    }
}

/// Links one pending vector into its index's graph. Returns whether there was one.
fn link_one(index: &Index) -> bool {
    if index.unlinked.load(SeqCst) == 0 {
        return false;
    }
    // The search for neighbours needs only the read lock, so queries go on meanwhile.
    let contents = index.contents.read();
    let mut columns = contents.columns.iter().enumerate();
    let plan = columns.find_map(|(at, column)| Some((at, column.vectors.as_ref()?.plan_link()?)));
    drop(contents);
    let Some((at, plan)) = plan else { return false };
    let mut contents = index.contents.write();
    if let Some(vectors) = &mut contents.columns[at].vectors {
        vectors.link(plan);
    }
    index.bytes_per_document.store(contents.bytes_per_document(), SeqCst);
    count_unlinked(index, contents.unlinked(), false);
    true
}

impl Service for Search {
    fn save(&self) -> Option<(&'static str, Vec<u8>)> {
        Some((AUX_NAME, self.catalog().save())).filter(|(_, saved)| !saved.is_empty())
    }

    fn load(&self, aux: &ModuleAux) -> Result<bool, String> {
        let records = match (&*aux.name, aux.version, &aux.parts[..]) {
            (AUX_NAME, _, [Part::String(saved)]) => catalog::records(saved),
            (foreign::NAME, foreign::VERSION, parts) => foreign::records(parts).ok(),
            (foreign::DICTIONARIES, 1, parts) => foreign::dictionaries(parts).ok(),
            (foreign::NAME, ..) => None,
            _ => return Ok(false),
        };
        let records =
            records.ok_or("the definitions of indexes cannot be read. Run FT.CREATE again.")?;
        let failures = self.change(|catalog| {
            let mut failures = Vec::new();
            for record in &records {
                if let Err(why) = catalog.load(record, self.lanes.len()) {
                    failures.push(why.to_string());
                }
            }
            failures
        });
        if failures.is_empty() { Ok(true) } else { Err(failures.join("; ")) }
    }

    fn clear(&self) {
        self.change(|catalog| {
            catalog.indexes.clear();
            catalog.dictionaries.clear();
        });
    }

    fn rebuild(&self) {
        self.change(|catalog| {
            catalog.indexes.values_mut().for_each(|index| *index = index.empty_copy());
        });
    }

    fn is_on(&self) -> bool {
        let catalog = self.catalog();
        !catalog.indexes.is_empty()
            || !self.dropped.lock().is_empty()
            || self.totals.backlog.load(SeqCst) > 0
            || catalog.version > 0
                && self.lanes.iter().any(|lane| lane.follows.load(SeqCst) != catalog.version)
    }

    fn work(&self, shards: &Shards) -> Work {
        let catalog = self.catalog();
        let dropped = self.dropped.lock().pop();
        let has_indexed = self.index_some(shards, &catalog);
        // Queries wait for a scan, but not for links.
        let may_link = |index: &Index| {
            !has_indexed
                || !index.is_scanning()
                || index.unlinked_writes.load(SeqCst) > UNLINKED_MAX / 2
        };
        let mut has_linked = false;
        for index in catalog.indexes.values() {
            if may_link(index) {
                has_linked |= link_one(index);
            }
        }
        if has_indexed || has_linked || dropped.is_some() {
            Work::Done
        } else if self.is_on() {
            Work::Idle
        } else {
            Work::Off
        }
    }

    fn has_expired(&self, steady_ms: i64, is_primary: bool) -> bool {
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
                self.drop_index(data, index, index.schema.owns_documents());
            }
        }
    }

    fn as_commands(&self, each: &mut dyn FnMut(&[&[u8]])) {
        self.catalog().as_commands(each);
    }

    fn is_behind(&self) -> bool {
        self.totals.backlog.load(SeqCst) > BACKLOG_MAX
            || self
                .catalog()
                .indexes
                .values()
                .any(|it| it.unlinked_writes.load(SeqCst) > UNLINKED_MAX)
    }

    fn follows(&self, name: &[u8]) -> bool {
        self.catalog.read().prefixes.cover(name)
    }

    fn expect_removal(&self, shard: ShardId, name: &[u8]) {
        let catalog = self.catalog.read();
        let covering = catalog.indexes.values().filter(|index| index.schema.covers(name));
        let bytes = covering.map(|index| index.bytes_per_document.load(SeqCst)).sum();
        if bytes > 0 {
            self.lanes[usize::from(shard)].expect_freeing(name, bytes);
        }
    }

    fn is_ready(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let name = args.get(1).filter(|_| spec.extent == Extent::Whole);
        !name.is_some_and(|name| self.catalog.read().find(name).is_some_and(|it| it.is_scanning()))
    }
}
