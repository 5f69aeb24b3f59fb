//! The private state of a thread that runs commands: an event loop, the link to the primary, or a
//! thread that replays a file.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::{Now, Ticks, UnixTime};
use ochre_base::memory::Gauge;
use ochre_base::token::Budget;
use ochre_cluster::View;
use ochre_command::data::{Data, Env};
use ochre_command::fieldsets::Fieldsets;
use ochre_command::pending::{PendingEffects, Pushes};
use ochre_command::spec::Group;
use ochre_keyspace::admission::Runner;
use ochre_keyspace::cold::{Spiller, Stub};
use ochre_keyspace::evict::{AccessClock, Evictor};
use ochre_keyspace::expire::{Backoff, ExpireCycle};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::request::ArgRange;

use crate::engine::Engine;
use crate::state::config::RuntimeConfig;
use crate::state::group::leader_term::LeaderTerm;
use crate::state::group::view::GroupView;
use crate::state::own_keys::OwnKeys;
use crate::state::pause::Pause;
use crate::state::registry::RowId;
use crate::state::tracking::TableSize;

/// The private state of one thread that runs commands.
#[derive(Debug)]
pub struct Worker {
    /// Index of the event loop that this worker serves.
    pub index: u16,
    /// This worker's copy of the runtime configuration.
    pub runtime: Arc<RuntimeConfig>,
    /// Version of `runtime`.
    pub runtime_version: u64,
    /// The time at the last clock reading.
    pub now: Now,
    /// The reading of the monotonic clock, in nanoseconds, at which `now` must be read again.
    stale_at_ns: Ticks,
    /// The handle with which this thread's commands are admitted.
    pub runner: Runner<'static>,
    /// Memory was above `maxmemory`, even after eviction, when the current command, script or
    /// transaction was checked.
    pub(crate) is_out_of_memory: bool,
    /// The commands of the current batch may be too large to run without asking for memory.
    pub(crate) has_large_batch: bool,
    /// The current command has changed what other clients may do.
    pub(crate) needs_barrier: bool,
    /// A script was ended half done because the server stops. Nothing more is committed.
    pub(crate) is_abandoned: bool,
    /// State shared by commands: effects, random numbers, counters.
    pub work: PendingEffects,
    memory: Gauge,
    /// The sampler for eviction.
    pub evictor: Evictor,
    pub(crate) spiller: Spiller,
    /// The stubs for which the command that has just been tried must wait.
    pub(crate) lacked: Vec<Stub>,
    /// The progress of active expiry.
    pub expire: ExpireCycle,
    pub(crate) field_round: FieldRound,
    /// The queue for freeing large values in the background.
    pub lazy_free: LazyFree,
    /// Calls that are not yet in the shared statistics: command index and nanoseconds.
    pub calls: Vec<(RowId, u64)>,
    /// Runs of scripts and functions that are not yet in the shared statistics.
    pub(crate) parallel_scripts: u64,
    pub(crate) exclusive_scripts: u64,
    /// This worker's change of the tracking tables that their shared size lacks.
    pub(crate) tracked: TableSize,
    /// Number of `calls` already added to their clients' statistics.
    pub calls_attributed: usize,
    /// Error replies that are not yet in the shared statistics.
    pub errors: Vec<FailedCall>,
    /// Whether this server is a replica, as last seen by this worker.
    pub follows: bool,
    /// The role version at which `follows` was read.
    pub role_version: u64,
    /// Set while the rules of synchronous replication apply to this worker's clients.
    pub(crate) group: Option<GroupView>,
    /// The end of this batch's last record. Asking the log would read a cache line that all writers change.
    pub(crate) known_log_end: Option<u64>,
    /// Keys with an expiry that clients wrote to this replica.
    pub own_keys: OwnKeys,
    /// The source of the commands that run here.
    pub source: Source,
    /// The monotonic time at which the worker must give up exclusive mode.
    pub(crate) turn_ends_ns: Ticks,
    /// Exclusive mode outlasts a client's commands, because the next client has waited for it too.
    pub(crate) keeps_turn: bool,
    /// Whether DEBUG SLOW-COMMANDS makes every data command count as slow.
    pub(crate) all_are_slow: bool,
    /// This worker's cached view of the cluster.
    pub(crate) cluster_view: Option<Arc<View>>,
    /// Outcome of the commands from the primary or a file.
    pub(crate) replay_outcome: ReplayOutcome,
    /// Whether the current commands come from an import source (CLIENT IMPORT-SOURCE).
    pub imports: bool,
    /// The worker belongs to an event loop, which flushes the worker's statistics before it sends
    /// replies.
    pub has_event_loop: bool,
    /// Positions of the current batch's arguments in the input. Kept to reuse the allocation.
    pub(crate) arg_ranges: Vec<ArgRange>,
}

/// Maximum length of a value created by a replicated or replayed command. Equals the protocol
/// limit, because the limit configured at the original write is unknown.
const STRING_MAX: usize = u32::MAX as usize;

/// Maximum number of call or error records that a script buffers. A worker keeps this much
/// capacity.
pub(crate) const COUNTS_KEPT: usize = 4096;

/// The source of the commands that a worker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Source {
    /// Clients: the gate checks each command.
    #[default]
    Clients,
    /// The primary's replication stream.
    Primary,
    /// An append-only file, or the functions of a snapshot.
    File,
}

/// Outcome of a sequence of commands from the primary or a file.
#[derive(Debug, Default)]
pub(crate) struct ReplayOutcome {
    /// Number of commands that ran.
    pub(crate) count: usize,
    /// The error that aborts the replay of a file, if any, with its command's index.
    pub(crate) refusal: Option<(usize, String)>,
    /// The error of the last command, if it failed.
    pub(crate) error: Option<String>,
    /// In a lane: the pushes that wait for the end of the window, each with its command's index.
    pub(crate) deferred: Vec<(usize, Box<Pushes>)>,
}

impl ReplayOutcome {
    /// Aborts the replay for the running command, unless an earlier one has.
    pub(crate) fn refuse(&mut self, text: String) {
        self.refusal.get_or_insert((self.count, text));
    }
}

/// A call that was answered with an error, for the statistics.
#[derive(Debug)]
pub struct FailedCall {
    /// The command; `None` for an unknown command or a protocol error.
    pub(crate) row: Option<RowId>,
    /// The command was refused before it ran.
    pub(crate) rejected: bool,
    /// The error code; empty if the error was counted for a command inside a script.
    pub(crate) code: String,
}

/// The position of an event loop's round of active expiry for hash fields.
#[derive(Debug, Default)]
pub(crate) struct FieldRound {
    /// Shards that this pass has visited.
    pub(crate) visited: usize,
    /// A visit has left expired fields behind.
    pub(crate) has_left_some: bool,
    /// The time at which the round began. `None` between rounds.
    pub(crate) cutoff: Option<UnixTime>,
    pub(crate) backoff: Backoff,
}

/// The facts about a command's caller that its handler sees.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) db: DbIndex,
    /// Reads do not update access clocks.
    pub(crate) no_touch: bool,
    pub(crate) user: Option<ochre_acl::Grant<'a>>,
    pub(crate) fieldsets: Option<&'a RefCell<Fieldsets>>,
}

impl Caller<'_> {
    /// The server itself, working in database `db`.
    pub(crate) fn server(db: DbIndex) -> Self {
        Self { db, no_touch: true, user: None, fieldsets: None }
    }
}

impl Worker {
    /// Creates the worker of event loop `index`. It is boxed because a running script takes
    /// ownership of it.
    pub fn new(engine: &'static Engine, index: u16, lazy_free: LazyFree, seed: u64) -> Box<Self> {
        let (runtime, runtime_version) = engine.versioned_runtime();
        Box::new(Self {
            index,
            runtime,
            runtime_version,
            now: Now::default(),
            stale_at_ns: Ticks::ZERO,
            runner: engine.shards.runner(),
            is_out_of_memory: false,
            has_large_batch: false,
            needs_barrier: false,
            is_abandoned: false,
            work: PendingEffects::new(seed),
            memory: Gauge::default(),
            evictor: Evictor::new(seed ^ 0x5DEE_CE66),
            spiller: Spiller::new(seed),
            lacked: Vec::new(),
            expire: ExpireCycle::default(),
            field_round: FieldRound::default(),
            lazy_free,
            calls: Vec::new(),
            parallel_scripts: 0,
            exclusive_scripts: 0,
            tracked: TableSize::default(),
            calls_attributed: 0,
            errors: Vec::new(),
            follows: false,
            role_version: 0,
            group: None,
            known_log_end: None,
            own_keys: OwnKeys::default(),
            source: Source::Clients,
            turn_ends_ns: Ticks::ZERO,
            keeps_turn: false,
            all_are_slow: false,
            cluster_view: None,
            replay_outcome: ReplayOutcome::default(),
            imports: false,
            has_event_loop: false,
            arg_ranges: Vec::new(),
        })
    }

    /// Updates the cached time and configuration at the start of an iteration.
    pub fn begin_iteration(&mut self, engine: &Engine, now: Now) {
        self.now = now;
        self.stale_at_ns = now.stale_at_ns();
        self.refresh(engine);
    }

    /// Marks the worker as active under the gate's current version, and picks up all state changes
    /// up to that version.
    #[inline]
    pub fn enter(&mut self, engine: &Engine) {
        if !self.runner.is_current() {
            self.runner.enter();
            self.refresh(engine);
        }
    }

    /// Keeps exclusive mode from one client's commands to the next client's, until
    /// [`Worker::end_turn`] or for a millisecond. So the scripts that have waited run as one batch,
    /// and the mode does not pass between the threads for each of them.
    pub fn keep_turn(&mut self) {
        self.keeps_turn = true;
    }

    /// Gives up the exclusive mode that [`Worker::keep_turn`] has kept.
    pub fn end_turn(&mut self) {
        if std::mem::take(&mut self.keeps_turn) {
            self.runner.leave();
        }
    }

    fn refresh(&mut self, engine: &Engine) {
        if engine.runtime_version() != self.runtime_version {
            (self.runtime, self.runtime_version) = engine.versioned_runtime();
        }
        self.all_are_slow = engine.debug.all_are_slow.load(Ordering::Relaxed);
        self.take_role(engine);
    }

    /// Reads the clock if a new millisecond has begun by `ticks_ns`.
    #[inline]
    pub(crate) fn catch_up(&mut self, engine: &Engine, ticks_ns: Ticks) {
        if ticks_ns >= self.stale_at_ns {
            self.read_clock(engine);
        }
    }

    /// Reads the precise time.
    pub fn read_clock(&mut self, engine: &Engine) {
        self.now = engine.host.now();
        self.stale_at_ns = self.now.stale_at_ns();
    }

    /// Calls `with` on a handler's view of the locked data.
    #[inline(always)]
    pub(crate) fn with_data<R>(
        &mut self,
        engine: &'static Engine,
        locked: &mut Locked<'static>,
        caller: Caller<'_>,
        with: impl FnOnce(&mut Data<'_>) -> R,
    ) -> R {
        let settings = &self.runtime.settings;
        let env = Env {
            shards: &engine.shards,
            log: &engine.log,
            lazy_free: &self.lazy_free,
            fieldsets: caller.fieldsets,
            settings,
            limits: &self.runtime.limits,
            clock: self.access_clock(),
            now: self.now,
            expiry_now: self.expiry_now(),
            keeps_expired: self.keeps_expired(engine),
            is_replayed: self.is_replaying(),
            databases: self.writable_databases(),
            string_max: self.string_max(),
            no_touch: caller.no_touch | self.runtime.only_writes_touch,
            compat: settings.compat,
            compress: settings.rdb_compression,
            hidden: self.cluster_view.as_ref().map(|view| &view.elsewhere),
            interest: engine.interest(),
            user: caller.user.as_ref().map(|grant| grant as _),
            server: engine,
        };

        with(&mut Data { locked, db: caller.db, env: &env, work: &mut self.work, keys: &[] })
    }

    /// The time against which this worker's commands test TTLs.
    #[inline]
    pub fn expiry_now(&self) -> UnixTime {
        let may_import =
            || self.runtime.settings.import_mode || self.runtime.settings.cluster.enabled;
        let sees_all = self.is_replaying() || (self.imports && may_import());
        // At time 0 no key has expired. The source of these commands deletes keys itself.
        if sees_all { UnixTime::ZERO } else { self.now.unix_ms }
    }

    /// Whether expired keys are hidden but not deleted: on a replica, in import mode, and during
    /// CLIENT PAUSE.
    #[inline]
    pub fn keeps_expired(&self, engine: &Engine) -> bool {
        self.leaves_data_alone()
            || self.runtime.settings.import_mode
            || engine.pause(self.now.steady_ms) != Pause::Off
    }

    /// Flushes buffered counts to the event loop's shared statistics.
    pub fn flush_counts(&mut self, engine: &Engine) {
        engine.tracking.absorb(&mut self.tracked);

        let counts = &self.work.counts;
        let removed = counts.expired + counts.expired_fields + counts.evicted;
        if self.calls.is_empty() && self.errors.is_empty() && removed == 0 {
            return;
        }

        self.calls_attributed = 0;
        if self.source == Source::File {
            self.forget_traffic();
        }
        let mut stats = engine.stats(self.index);
        stats.total_commands += self.calls.len() as u64;
        stats.command_us += self.calls.iter().map(|(_, time_ns)| time_ns).sum::<u64>() / 1000;
        for (row, time_ns) in self.calls.drain(..) {
            stats.record(row.into(), time_ns, self.runtime.settings.latency_tracking);
        }

        for FailedCall { row, rejected, code } in self.errors.drain(..) {
            if !code.is_empty() {
                let is_script = |id| engine.registry.row(id).spec.group == Group::Scripting;
                stats.record_error(&code, row.is_some_and(is_script));
            }
            if rejected {
                stats.record_rejection(&code, self.now.steady_ms);
            }
            if let Some(row) = row {
                let command = stats.command(row.into());
                if rejected {
                    command.rejected += 1;
                } else {
                    command.failed += 1;
                }
            }
        }

        self.calls.shrink_to(COUNTS_KEPT);
        self.errors.shrink_to(COUNTS_KEPT);

        let counts = std::mem::take(&mut self.work.counts);
        stats.keyspace_hits += counts.hits;
        stats.keyspace_misses += counts.misses;
        stats.expired_keys += counts.expired;
        stats.evicted_keys += counts.evicted;
        stats.expired_fields += counts.expired_fields;
        stats.dirty += counts.dirty;
        stats.parallel_scripts += std::mem::take(&mut self.parallel_scripts);
        stats.exclusive_scripts += std::mem::take(&mut self.exclusive_scripts);
        drop(stats);

        self.work.observer.flush(&engine.shards.curve, counts.hits, counts.misses);
    }

    /// Drops the counts of commands that come from a file, because no client has sent them. Their
    /// changes of the data still count.
    #[cold]
    fn forget_traffic(&mut self) {
        self.calls.clear();
        self.errors.clear();
        (self.work.counts.hits, self.work.counts.misses) = (0, 0);
        (self.parallel_scripts, self.exclusive_scripts) = (0, 0);
    }

    /// Counts the final `reply` of a blocking command in the error statistics if it is an error.
    pub fn count_served(&mut self, row: RowId, reply: &[u8], is_rejected: bool) {
        let Some((b'-', text)) = reply.split_first() else { return };
        let error = ochre_command::ReplyError::new(String::from_utf8_lossy(text.trim_ascii_end()));
        let code = error.code().to_owned();
        self.errors.push(FailedCall { row: Some(row), rejected: is_rejected, code });
    }

    /// The current LRU or LFU access clock.
    pub fn access_clock(&self) -> AccessClock {
        self.runtime.access_clock(self.runner.shards(), self.now.unix_ms)
    }

    /// Picks up a role change.
    #[inline]
    pub fn take_role(&mut self, engine: &Engine) {
        let version = engine.primary_link.version();
        if version != self.role_version && !self.is_replaying() {
            self.role_version = version;
            self.follows = engine.primary_link.is_on();
        }
        if engine.group.is_on() && !self.is_replaying() {
            self.group.get_or_insert_default().refresh(&engine.group);
        } else if self.group.is_some() {
            self.group = None;
        }
    }

    /// Whether the rules of synchronous replication apply to this worker's clients.
    #[inline]
    pub(crate) fn is_in_group(&self) -> bool {
        self.group.is_some()
    }

    /// The term in which this server leads its group, if it does.
    #[inline]
    pub(crate) fn leader_term(&self) -> Option<&Arc<LeaderTerm>> {
        self.group.as_ref()?.leader_term.as_ref()
    }

    /// Whether this server leads its group, with a lease that has held since the current batch arrived.
    #[inline]
    pub(crate) fn has_lease(&self) -> bool {
        self.group.as_ref().is_some_and(|group| group.has_lease)
    }

    /// The number of databases that may get data. In a group, all members must have them.
    #[inline]
    pub(crate) fn writable_databases(&self) -> DbIndex {
        match self.leader_term() {
            Some(leader_term) => {
                self.runtime.databases.min(leader_term.databases.load(Ordering::Relaxed))
            }
            None => self.runtime.databases,
        }
    }

    /// Whether this server is in a group that it does not lead, so that it must not change data.
    #[inline]
    pub(crate) fn lacks_lead(&self) -> bool {
        self.is_in_group() && (self.follows || self.leader_term().is_none())
    }

    /// Whether this server leads a group whose membership does not let it serve a slot.
    #[inline]
    pub(crate) fn is_barred_from(&self, slot: u16) -> bool {
        self.leader_term().is_some_and(|leader_term| !leader_term.serves(slot))
    }

    /// Whether another server decides about expiry: a primary, or the leader of the group.
    #[inline]
    pub fn leaves_data_alone(&self) -> bool {
        self.follows || self.lacks_lead()
    }

    /// Whether this server is a replica that takes no writes from clients. In a group, none does.
    #[inline]
    pub(crate) fn is_read_only(&self) -> bool {
        self.follows
            && !self.is_replaying()
            && (self.runtime.settings.replica.read_only || self.is_in_group())
    }

    /// Whether the commands come from the primary or a file.
    #[inline]
    pub fn is_replaying(&self) -> bool {
        self.source != Source::Clients
    }

    /// Whether this worker runs a part of a window: see [`crate::request::parallel`].
    #[inline]
    pub(crate) fn is_lane(&self) -> bool {
        self.runner.is_delegate()
    }

    /// Whether the running command is a part, whose coordinator has checked the client's rights.
    #[inline]
    pub(crate) fn runs_part(&self) -> bool {
        matches!(self.work.role, ochre_command::parts::Role::Part(_))
    }

    /// Whether the data and the values on their way in exceed `maxmemory`, which must not be 0.
    #[inline]
    pub(crate) fn is_over_maxmemory(&mut self) -> bool {
        let target = ochre_base::ledger::data_max(self.runtime.maxmemory);
        self.memory.exceeds(target, self.now.steady_ms)
    }

    /// Begins the memory budget of the next command.
    #[inline]
    pub(crate) fn budget(&self, engine: &Engine) -> Budget {
        if self.is_replaying() {
            Budget::of_replay()
        } else {
            Budget::begin(engine.command_budget(&self.runtime.settings))
        }
    }

    /// Maximum length of a value that a command may create, in bytes.
    #[inline]
    pub fn string_max(&self) -> usize {
        if self.is_replaying() { STRING_MAX } else { self.runtime.string_max }
    }
}
