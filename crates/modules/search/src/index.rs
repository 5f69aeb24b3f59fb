//! One index: its definition, its data, and the changes on their way into that data.
//!
//! Indexes share no lock and no queue, so a slow query or a slow writer of one delays no other.
//! Background threads never wait for the data's lock. They leave their work in the queue, and the next
//! thread that gets the lock applies it.
//!
//! FT.ALTER and FT.SYNUPDATE change the definition in place, and scan the keys again. Meanwhile each
//! document is indexed by the old definition or by the new one, and both have the old fields.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};

use ochre_base::clock::{AtomicTime, SteadyTime, UnixTime};
use ochre_base::token;
use ochre_command::Key;
use ochre_keyspace::cold::{ReadError, Reader};
use ochre_keyspace::shard::Shard;
use ochre_os::sync::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use ochre_vector::index::LinkPlan;

use crate::analysis::{Analysis, Failure, Synonyms, analyse};
use crate::catalog::Revision;
use crate::contents::{Contents, Version};
use crate::queue::{Claim, Place, Queue};
use crate::scan::Scan;
use crate::schema::Schema;
use crate::source::{Fields, Source, Unread};

/// The start time that marks a temporary index's timer as stopped.
const STOPPED: SteadyTime = SteadyTime::MIN;
/// Maximum number of vectors whose neighbours are found and not linked. They do not see each other.
const PLANS_MAX: usize = 16;
/// With more waiting keys than this, deletions leave tombstones.
const MASS_DELETION: usize = 512;
/// Number of tombstones that one hold of the lock removes.
const PURGED_AT_ONCE: usize = 16;

/// The rules by which an index reads documents.
#[derive(Debug, Clone)]
pub(crate) struct Definition {
    pub(crate) schema: Arc<Schema>,
    pub(crate) synonyms: Arc<Synonyms>,
    /// Number of changes since FT.CREATE.
    changes: u64,
    /// In a cluster: the catalog's revision at FT.CREATE. It tells indexes of one name apart.
    pub(crate) created: Revision,
    /// While a scan runs: the number of leading fields that all documents have in the index. `None`
    /// if queries must wait for the scan.
    pub(crate) complete_fields: Option<usize>,
}

impl Definition {
    /// A hash of all that a document's entries in the index depend on.
    pub(crate) fn fingerprint(&self, source: &Source) -> u64 {
        source.fingerprint(&self.schema).wrapping_add(self.changes)
    }

    pub(crate) fn analyse(
        &self,
        name: &[u8],
        source: &Source,
    ) -> Result<Option<Analysis>, Failure> {
        analyse(&self.schema, &self.synonyms, name, source)
    }

    /// The outcome for a key whose values have changed.
    fn outcome(&self, name: &[u8], source: &Source) -> Outcome {
        match token::with_separate_budget(|| self.analyse(name, source)) {
            Ok(analysis) => analysis.map_or(Outcome::Absent, Outcome::New),
            Err(failure) => Outcome::Failed(failure),
        }
    }
}

/// A key that has been copied under its shard's lock.
#[must_use = "the queue stops at this key until it is analysed"]
pub(crate) struct Copied {
    claim: Claim,
    definition: Definition,
    /// `None` if the key is gone, or has another type.
    source: Result<Option<Source>, ReadError>,
}

/// The reason why a waiting key was not copied.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoCopy {
    /// Another thread has copied it.
    Taken,
    /// A slow command has taken it out of its shard.
    Detached,
    /// The value is on the disk, and the reader has not got it.
    Cold,
    /// The disk has not answered in time.
    Late,
}

/// The state of one key, ready to be applied.
#[derive(Debug)]
pub(crate) struct Change {
    version: Version,
    /// See [`Source::field_expiry`].
    field_expiry: Option<UnixTime>,
    progress: Progress,
}

#[derive(Debug)]
enum Progress {
    Done(Outcome),
    /// The values are probably unchanged. They are compared under the index's lock.
    Deferred(Definition, Source),
}

#[derive(Debug)]
enum Outcome {
    /// The key is a document, and no indexed value has changed.
    Same,
    New(Analysis),
    /// The key is gone, has another type, or does not pass the FILTER.
    Absent,
    Failed(Failure),
}

#[derive(Debug)]
pub(crate) struct Index {
    pub(crate) name: Vec<u8>,
    /// Changes only under the locks of all shards.
    definition: Mutex<Definition>,
    contents: RwLock<Contents>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) scan: Scan,
    /// The neighbours that were found for unlinked vectors, each with the position of its field.
    plans: Mutex<Vec<(usize, LinkPlan)>>,
    /// Number of queries that wait for another command. Further ones then wait without a thread.
    stalled: AtomicUsize,
    /// The last applied change has left all indexed values as they were, as EXPIRE does.
    was_last_unchanged: AtomicBool,
    /// The time of the latest query. Hash fields that have expired by then are not indexed.
    pub(crate) fields_now: AtomicTime<UnixTime>,
    pub(crate) gauges: Gauges,
    pub(crate) statistics: Mutex<Statistics>,
    /// The start of a temporary index's timer on the steady clock, in milliseconds.
    idle_since_ms: AtomicTime<SteadyTime>,
}

/// Figures about an index that are read without its lock.
#[derive(Debug, Default)]
pub(crate) struct Gauges {
    pub(crate) documents: AtomicUsize,
    has_tombstones: AtomicBool,
    /// A copy of [`Contents::bytes`].
    pub(crate) bytes: AtomicUsize,
    /// Number of vectors not yet linked into the graph.
    pub(crate) unlinked: AtomicUsize,
    /// The part of `unlinked` that writes have added. The vectors of a scan do not delay writers,
    /// because after a restart they are the whole index.
    pub(crate) unlinked_writes: AtomicUsize,
    /// The time that all threads have spent on indexing, in nanoseconds.
    pub(crate) indexing_ns: AtomicU64,
}

/// The counts that only FT.INFO shows.
#[derive(Debug, Default)]
pub(crate) struct Statistics {
    /// Queries by dialect.
    pub(crate) queries: [u64; 4],
    /// Documents that were left out, by the position of the bad field.
    pub(crate) failures: BTreeMap<usize, Failures>,
    /// The field of the latest failure.
    pub(crate) last_failed: usize,
}

#[derive(Debug, Default, Clone)]
pub(crate) struct Failures {
    pub(crate) count: u64,
    pub(crate) reason: String,
    pub(crate) key: Vec<u8>,
}
ochre_command::wire_struct!(Failures { count, reason, key });

impl Index {
    /// An empty index whose scan of `shards` shards has not begun.
    pub(crate) fn new(
        name: &[u8],
        schema: Arc<Schema>,
        synonyms: Arc<Synonyms>,
        shards: usize,
    ) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_vec(),
            contents: RwLock::new(Contents::new(&schema)),
            queue: Arc::new(Queue::new(schema.prefixes.clone())),
            definition: Mutex::new(Definition {
                schema,
                synonyms,
                changes: 0,
                created: Revision::default(),
                complete_fields: None,
            }),
            scan: Scan::new(shards),
            plans: Mutex::default(),
            stalled: AtomicUsize::new(0),
            was_last_unchanged: AtomicBool::new(false),
            fields_now: AtomicTime::default(),
            gauges: Gauges::default(),
            statistics: Mutex::default(),
            idle_since_ms: AtomicTime::new(STOPPED),
        })
    }

    pub(crate) fn definition(&self) -> Definition {
        self.definition.lock().clone()
    }

    pub(crate) fn schema(&self) -> Arc<Schema> {
        Arc::clone(&self.definition.lock().schema)
    }

    pub(crate) fn synonyms(&self) -> Arc<Synonyms> {
        Arc::clone(&self.definition.lock().synonyms)
    }

    pub(crate) fn set_created(&self, created: Revision) {
        self.definition.lock().created = created;
    }

    /// Appends fields. The caller holds all shards. Before a scan, it calls [`Index::prepare_scan`].
    pub(crate) fn extend(&self, schema: Schema) {
        self.write().extend(&schema);
        let mut definition = self.definition.lock();
        definition.schema = Arc::new(schema);
        definition.changes += 1;
    }

    /// Changes the synonyms of the documents that are indexed from now on.
    pub(crate) fn change_synonyms(&self, change: impl FnOnce(&mut Synonyms)) {
        let mut definition = self.definition.lock();
        change(Arc::make_mut(&mut definition.synonyms));
        definition.changes += 1;
    }

    /// Records which queries may run during the scan that the caller is about to begin: those on the
    /// fields that are complete now, or none if `is_awaited`. The caller holds all shards.
    pub(crate) fn prepare_scan(&self, is_awaited: bool) {
        let is_scanning = self.is_scanning();
        let mut definition = self.definition.lock();
        if is_awaited {
            definition.complete_fields = None;
        } else if !is_scanning {
            definition.complete_fields = Some(definition.schema.fields.len());
        }
    }

    /// Whether any key of the scan is not indexed yet.
    pub(crate) fn is_scanning(&self) -> bool {
        // The scan lists its keys before it moves its cursor.
        !self.scan.is_done() || self.queue.has_found()
    }

    /// Stops the timer of a temporary index. The next [`Index::left_ms`] starts it anew.
    pub(crate) fn touch(&self) {
        if self.idle_since_ms.load(SeqCst) != STOPPED {
            self.idle_since_ms.store(STOPPED, SeqCst);
        }
    }

    /// Milliseconds until a temporary index expires. The timer is stopped during a scan, because
    /// queries may wait for it.
    pub(crate) fn left_ms(&self, steady_ms: SteadyTime) -> Option<i64> {
        let idle_max_ms = self.schema().idle_max_ms?;
        if self.is_scanning() {
            return Some(idle_max_ms.max(1));
        }
        let idle_ms = match self.idle_since_ms.replace(STOPPED, steady_ms) {
            // The timer was stopped, and this call has started it.
            Ok(()) => 0,
            Err(since_ms) => (steady_ms - since_ms).max(0),
        };
        Some((idle_max_ms - idle_ms).max(0))
    }

    /// Runs a query's wait for another command.
    pub(crate) fn stall<R>(&self, wait: impl FnOnce() -> R) -> R {
        self.stalled.fetch_add(1, SeqCst);
        let result = wait();
        self.stalled.fetch_sub(1, SeqCst);
        result
    }

    /// Whether a query waits for another command, so that the next one would too.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(SeqCst) > 0
    }

    /// Locks the data for a query.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Contents> {
        self.contents.try_read().unwrap_or_else(|| self.stall(|| self.contents.read()))
    }

    fn write(&self) -> RwLockWriteGuard<'_, Contents> {
        self.contents.try_write().unwrap_or_else(|| self.stall(|| self.contents.write()))
    }

    /// Copies a waiting key from its shard. [`Index::analyse`] must follow.
    pub(crate) fn copy(
        &self,
        shard: &Shard,
        place: Place,
        key: Key<'_>,
        reader: &mut Reader,
    ) -> Result<Copied, NoCopy> {
        if shard.misses(key.hash) {
            return Err(NoCopy::Detached);
        }
        let definition = self.definition();
        let fields = Fields::indexed(&definition.schema, &[]);
        // Expired keys count until they are deleted.
        let times = [UnixTime::ZERO, self.fields_now.load(SeqCst)];
        let source = match Source::copy(shard.db(0), key, &fields, times, reader) {
            Ok(source) => Ok(source),
            Err(Unread::Failed(ReadError::Damaged)) => Err(ReadError::Damaged),
            // A disk that is only late must not cost the index a document.
            Err(Unread::Failed(_)) => return Err(NoCopy::Late),
            Err(Unread::Cold) => return Err(NoCopy::Cold),
        };
        let bytes = source.as_ref().map_or(0, |it| it.as_ref().map_or(0, Source::len));
        let claim = self.queue.claim(place, key.hash, bytes);
        Ok(Copied { claim: claim.ok_or(NoCopy::Taken)?, definition, source })
    }

    /// Finds the change of a copied key, for [`Queue::complete`]. Waits for no lock.
    pub(crate) fn analyse(&self, name: &[u8], copied: Copied) -> (Claim, Change) {
        let Copied { claim, definition, source } = copied;
        let mut version = Version { write: claim.write, ..Version::default() };
        let Ok(Some(source)) = source else {
            let failed = |error: ReadError| Outcome::Failed((0, error.to_string()));
            let progress = Progress::Done(source.err().map_or(Outcome::Absent, failed));
            return (claim, Change { version, field_expiry: None, progress });
        };

        let field_expiry = source.field_expiry;
        version.expiry = source.expiry;
        // A query that is stopped must not leave a document half read.
        version.fingerprint = token::with_separate_budget(|| definition.fingerprint(&source));

        // The index cannot tell while it is locked, or while it lacks an earlier change of the key.
        let contents = self.contents.try_read().filter(|_| !claim.follows_another);
        let is_unchanged = contents.map(|it| it.id_if_unchanged(name, version).is_some());
        let progress = match is_unchanged {
            Some(true) => Progress::Done(Outcome::Same),
            None if self.was_last_unchanged.load(SeqCst) => Progress::Deferred(definition, source),
            _ => Progress::Done(definition.outcome(name, &source)),
        };
        (claim, Change { version, field_expiry, progress })
    }

    /// Finds the neighbours of one unlinked vector. Returns whether it did. Waits for no lock.
    pub(crate) fn plan_link(&self) -> bool {
        if self.gauges.unlinked.load(SeqCst) == 0 || self.plans.lock().len() >= PLANS_MAX {
            return false;
        }
        let Some(contents) = self.contents.try_read() else { return false };
        let mut columns = contents.columns.iter().enumerate();
        let plan =
            columns.find_map(|(at, column)| Some((at, column.vectors.as_ref()?.plan_link()?)));
        let has_plan = plan.is_some();
        self.plans.lock().extend(plan);
        has_plan
    }

    /// Whether the background threads cannot go on before a query applies their work.
    pub(crate) fn is_congested(&self) -> bool {
        self.queue.is_full() && self.queue.has_ready()
            || self.plans.lock().len() >= PLANS_MAX
            || self.gauges.has_tombstones.load(SeqCst)
    }

    /// Applies the changes and links that are ready, for a query.
    pub(crate) fn apply(&self) {
        token::with_separate_budget(|| self.apply_to(&mut self.write()));
    }

    /// Applies the changes and links that are ready, if the lock is free. Returns whether it did.
    pub(crate) fn try_apply(&self) -> bool {
        let has_work = self.queue.has_ready()
            || !self.plans.lock().is_empty()
            || self.gauges.has_tombstones.load(SeqCst);
        let contents = has_work.then(|| self.contents.try_write()).flatten();
        contents.map(|mut contents| self.apply_to(&mut contents)).is_some()
    }

    fn apply_to(&self, contents: &mut Contents) {
        let plans = std::mem::take(&mut *self.plans.lock());
        for (at, plan) in plans {
            if let Some(vectors) = &mut contents.columns[at].vectors {
                vectors.link(plan);
            }
        }
        self.count_unlinked(contents.unlinked(), false);

        let ready = self.queue.take_ready();
        let is_mass_deletion =
            self.gauges.has_tombstones.load(SeqCst) || self.queue.backlog() > MASS_DELETION;
        if ready.is_empty() {
            contents.purge(PURGED_AT_ONCE);
            self.count_unlinked(contents.unlinked(), false);
        }

        for (name, Change { version, field_expiry, progress }, freeing) in ready {
            let unchanged = match progress {
                Progress::Done(Outcome::Absent | Outcome::Failed(_)) => None,
                _ => contents.id_if_unchanged(&name, version),
            };
            self.was_last_unchanged.store(unchanged.is_some(), SeqCst);

            let outcome = match progress {
                _ if unchanged.is_some() => Outcome::Same,
                Progress::Done(outcome) => outcome,
                Progress::Deferred(definition, source) => definition.outcome(&name, &source),
            };

            contents.expiring.set(&name, field_expiry);
            match outcome {
                Outcome::Same => {
                    debug_assert!(unchanged.is_some(), "no change of the key has come between");
                    unchanged.into_iter().for_each(|id| contents.set_version(id, version));
                }
                Outcome::New(analysis) => contents.put(name, version, analysis),
                // Eviction counts on the memory.
                Outcome::Absent if is_mass_deletion && freeing.bytes() == 0 => {
                    contents.remove_later(&name);
                }
                Outcome::Absent => contents.remove(&name),
                Outcome::Failed(failure) => {
                    contents.remove(&name);
                    self.count_failure(&name, failure);
                }
            }
            self.count_unlinked(contents.unlinked(), version.write != 0);
        }

        self.gauges.has_tombstones.store(contents.tombstones().next().is_some(), SeqCst);
        self.gauges.documents.store(contents.len(), SeqCst);
        self.gauges.bytes.store(contents.bytes(), SeqCst);
    }

    /// Publishes the number of unlinked vectors. The caller holds the write lock.
    fn count_unlinked(&self, now: usize, is_write: bool) {
        let Gauges { unlinked, unlinked_writes, .. } = &self.gauges;
        let before = unlinked.swap(now, SeqCst);
        if is_write || now < before {
            let count = (unlinked_writes.load(SeqCst) + now).saturating_sub(before);
            unlinked_writes.store(count, SeqCst);
        }
    }

    fn count_failure(&self, name: &[u8], (field, reason): Failure) {
        let mut statistics = self.statistics.lock();
        let failures = statistics.failures.entry(field).or_default();
        failures.count += 1;
        failures.reason = reason;
        failures.key = name.to_vec();
        statistics.last_failed = field;
    }
}
