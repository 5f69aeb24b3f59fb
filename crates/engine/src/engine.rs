//! The state shared by all event loops: shards, log, command table, clients, mailboxes,
//! configuration, statistics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use ochre_base::clock::{SteadyTime, Ticks};
use ochre_base::ledger::{self, Fill, Held, holder};
use ochre_base::padded::CachePadded;
use ochre_base::recipient::Recipient;
use ochre_command::module::{Module, Service, Work};
use ochre_config::{Compat, Config};
use ochre_keyspace::cold::Unreadable;
use ochre_keyspace::lock::{ShardId, Shards};
use ochre_keyspace::log::ReplicationLog;
use ochre_keyspace::notify::Interest;
use ochre_keyspace::shard::Shard;
use ochre_observe::latency::LatencyMonitor;
use ochre_observe::report::Value;
use ochre_observe::slowlog::CommandLog;
use ochre_observe::stats::{Histogram, LoopStats};
use ochre_os::sync::{Mutex, MutexGuard};
use ochre_pubsub::Channels;

use crate::host::Host;
use crate::state::clients::Clients;
use crate::state::cluster::Cluster;
use crate::state::config::{RuntimeConfig, SettingsRef};
use crate::state::debug::DebugSwitches;
use crate::state::diagnostics::Diagnostics;
use crate::state::failover::Failover;
use crate::state::group::Group;
use crate::state::history::History;
use crate::state::hotkeys::HotKeys;
use crate::state::loading::Loading;
use crate::state::mailbox::{self, Mailbox, Message};
use crate::state::migrations::Migrations;
use crate::state::pause::{Pause, PauseCause, Pauses};
use crate::state::prefix_walk::PrefixWalk;
use crate::state::primary_link::PrimaryLink;
use crate::state::primary_port::PrimaryPort;
use crate::state::registry::{Registry, Row, RowId};
use crate::state::replicas::Replicas;
use crate::state::sentinel::Sentinel;
use crate::state::services::Services;
use crate::state::shutdown::Shutdown;
use crate::state::snapshots::{self, SnapshotStatus};
use crate::state::tracking::TrackingTables;

/// A deferred removal of a finished waiter or key watch from its shard.
type DeferredCleanup = Box<dyn Fn(&mut Shard) + Send>;

/// The three command logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogKind {
    /// Commands that exceeded the duration threshold.
    Slow = 0,
    /// Commands that exceeded the request size threshold.
    LargeRequest = 1,
    /// Commands that exceeded the reply size threshold.
    LargeReply = 2,
}

/// Per-second rates over about the last second.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rates {
    /// Commands per second.
    pub commands: u64,
    /// Network bytes read per second.
    pub net_in: u64,
    /// Network bytes written per second.
    pub net_out: u64,
    /// Bytes read from the primary per second.
    pub repl_in: u64,
    /// Bytes sent to replicas per second.
    pub repl_out: u64,
    /// Event loop iterations per second.
    pub cycles: u64,
}

/// The totals at the last measurement, and the rates computed then.
#[derive(Debug, Default)]
struct Meter {
    at_ns: Ticks,
    totals: Rates,
    rates: Rates,
}

/// A stopwatch for the periods in which a condition holds.
#[derive(Debug, Default, Clone, Copy)]
pub struct Stopwatch {
    /// Time since which the condition has been true.
    since_ms: Option<SteadyTime>,
    /// Total length of the earlier periods in which the condition was true, in milliseconds.
    ended_ms: i64,
}

impl Stopwatch {
    /// Records whether the condition holds now.
    pub fn sample(&mut self, holds: bool, now_ms: SteadyTime) {
        if holds {
            self.since_ms.get_or_insert(now_ms);
        } else if let Some(since_ms) = self.since_ms.take() {
            self.ended_ms += now_ms - since_ms;
        }
    }

    /// Milliseconds for which the condition has been true: in the current period, and in total.
    pub fn lengths_ms(self, now_ms: SteadyTime) -> (i64, i64) {
        let current_ms = self.since_ms.map_or(0, |since_ms| (now_ms - since_ms).max(0));
        (current_ms, self.ended_ms + current_ms)
    }
}

/// The encoded reply to COMMAND, which some clients ask for on each connection.
pub(crate) struct CommandList {
    pub(crate) form: (Compat, ochre_resp::Protocol),
    pub(crate) bytes: Vec<u8>,
    pub(crate) _size: Held<holder::Server>,
}

/// One server's state, shared by all of its threads.
pub struct Engine {
    /// The sharded keyspace.
    pub shards: Shards,
    /// The replication log.
    pub log: ReplicationLog,
    /// The command table.
    pub registry: &'static Registry,
    /// The registry of connected clients.
    pub clients: Clients,
    /// One mailbox per event loop.
    pub(crate) mailboxes: Vec<Mailbox>,
    active_loops: AtomicUsize,
    /// Statistics per event loop. Locked by the loop to flush its counts, and by INFO and similar.
    stats: Vec<CachePadded<Mutex<LoopStats>>>,
    /// The last figures of the allocator and the kernel for INFO, with their time in steady
    /// milliseconds.
    pub(crate) memory_facts: Mutex<Option<(SteadyTime, crate::host::MemoryFacts)>>,
    /// Each command's cached latency percentiles for INFO, with the call count, time and settings
    /// at their computation.
    pub(crate) percentiles: Mutex<BTreeMap<RowId, ([u64; 3], Value)>>,
    /// The keys whose cold values the last snapshot could not read.
    pub unreadable: Mutex<Vec<Unreadable>>,
    /// The last reply to COMMAND.
    pub(crate) command_list: Mutex<Option<CommandList>>,
    /// The configuration's values, for CONFIG.
    pub config: Mutex<Config>,
    /// The command logs, by [`LogKind`].
    pub(crate) logs: [Mutex<CommandLog>; 3],
    /// The latency monitor.
    pub(crate) latency: Mutex<LatencyMonitor>,
    /// The recorder, the event list and the mass deletions.
    pub diagnostics: Diagnostics,
    /// The latest key scans of MEMORY PREFIXES, one for each database.
    pub(crate) walks: Mutex<Vec<Arc<PrefixWalk>>>,
    pub(crate) compressor: crate::state::compressor::Compressor,
    meter: Mutex<Meter>,
    /// The time for which memory has been above `maxmemory`, sampled by the maintenance.
    pub(crate) over_maxmemory: Mutex<Stopwatch>,
    runtime: Mutex<Arc<RuntimeConfig>>,
    runtime_version: AtomicU64,
    /// CLIENT PAUSE, and the other reasons for which writes wait.
    pub pauses: Pauses,
    /// ACL users and their permissions.
    pub acl: crate::state::acl::Acl,
    /// The cached scripts and function libraries.
    pub scripts: crate::state::scripts::ScriptEngine,
    /// The data types' state outside the keyspace, such as search indexes.
    pub services: Services,
    /// Removals of finished waiters and key watches, deferred because their shards were busy. Each
    /// has its key's hash.
    leftovers: Mutex<Vec<(u64, DeferredCleanup)>>,
    /// Number of blocked clients.
    pub(crate) blocked: AtomicU32,
    /// The memory limit of a command if `command-memory-limit` is 0, in bytes.
    default_budget: usize,
    /// Number of times that a watchdog took over an event loop during a slow command.
    pub(crate) handovers: AtomicU64,
    /// The process is shutting down: no new commands.
    stopping: AtomicBool,
    /// The switches of DEBUG.
    pub debug: DebugSwitches,
    /// Pub/Sub subscriptions.
    pub(crate) channels: Channels,
    /// Number of clients with subscriptions.
    pub(crate) pubsub_clients: AtomicU32,
    /// The status of RDB saves and AOF rewrites.
    pub saves: SnapshotStatus,
    /// Whether data is being loaded.
    pub loading: Loading,
    /// The replicas connected to this server.
    pub replicas: Replicas,
    /// The replication history of the data.
    pub history: History,
    /// The state of synchronous replication.
    pub group: Group,
    /// The link to the primary, if this server is a replica.
    pub primary_link: PrimaryLink,
    /// The state of `primary-port`: the primary that this replica relays to, or the replicas that relay here.
    pub primary_port: PrimaryPort,
    /// The progress of FAILOVER.
    pub failover: Failover,
    /// The progress of a shutdown requested by SHUTDOWN or a signal.
    pub shutdown: Shutdown,
    /// The tracking state and counters of HOTKEYS.
    pub(crate) hotkeys: HotKeys,
    /// Keys that MIGRATE is moving.
    pub(crate) migrations: Migrations,
    /// The shared state of client-side caching.
    pub(crate) tracking: TrackingTables,
    /// Keyspace events to collect: notify-keyspace-events, and whether clients cache by prefix.
    pub(crate) interest: AtomicU32,
    /// The shared state of cluster mode.
    pub cluster: Cluster,
    /// The sentinel, if the process is one.
    pub(crate) sentinel: OnceLock<&'static dyn Sentinel>,
    /// The interface to files, sockets, threads and the clock.
    pub host: &'static dyn Host,
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("loops", &self.mailboxes.len()).finish_non_exhaustive()
    }
}

impl Engine {
    /// Creates an engine with one event loop per mailbox.
    pub fn new(
        mailboxes: Vec<Mailbox>,
        runtime: RuntimeConfig,
        config: Config,
        registry: &'static Registry,
        host: &'static dyn Host,
    ) -> Self {
        ochre_modules::register_types();

        let loops = mailboxes.len();
        let interest = AtomicU32::new(runtime.settings.notify_events.0);
        let log = ReplicationLog::new(
            usize::try_from(runtime.settings.backlog_bytes).unwrap_or(usize::MAX),
        );
        log.set_unlinks(runtime.settings.compat == Compat::Valkey9);
        let shards = Shards::for_loops(loops.min(loops_for_memory(runtime.maxmemory)));
        runtime.configure(&shards);
        let run_id = host.facts().run_id;
        // The other loops may never become active.
        let rows = |index| if index == 0 { registry.rows().len() } else { 0 };

        Self {
            acl: crate::state::acl::Acl::new(registry, &runtime.settings),
            group: Group::new(&runtime.settings, loops, shards.count(), &run_id),
            memory_facts: Mutex::default(),
            command_list: Mutex::default(),
            percentiles: Mutex::default(),
            unreadable: Mutex::default(),
            services: Services::new(&shards),
            shards,
            default_budget: default_budget(&host.facts()),
            log,
            clients: Clients::default(),
            stats: (0..loops)
                .map(|index| CachePadded(Mutex::new(LoopStats::new(rows(index)))))
                .collect(),
            active_loops: 1.into(),
            registry,
            scripts: crate::state::scripts::ScriptEngine::new(loops),
            mailboxes,
            config: Mutex::new(config),
            logs: Default::default(),
            latency: Mutex::default(),
            diagnostics: Diagnostics::default(),
            walks: Mutex::default(),
            compressor: Default::default(),
            meter: Mutex::default(),
            over_maxmemory: Mutex::default(),
            runtime: Mutex::new(Arc::new(runtime)),
            runtime_version: AtomicU64::new(1),
            pauses: Pauses::default(),
            leftovers: Mutex::default(),
            blocked: AtomicU32::new(0),
            handovers: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            debug: DebugSwitches::default(),
            channels: Channels::new(loops),
            sentinel: OnceLock::new(),
            pubsub_clients: AtomicU32::new(0),
            saves: SnapshotStatus::default(),
            loading: Loading::default(),
            replicas: Replicas::default(),
            history: History::new(run_id.clone()),
            primary_link: PrimaryLink::default(),
            primary_port: PrimaryPort::new(run_id.clone()),
            failover: Failover::default(),
            shutdown: Shutdown::default(),
            hotkeys: HotKeys::new(loops),
            migrations: Migrations::default(),
            tracking: TrackingTables::new(loops),
            interest,
            cluster: Cluster::new(loops),
            host,
        }
    }

    /// A snapshot of the current settings.
    pub fn settings(&self) -> SettingsRef {
        SettingsRef(self.runtime())
    }

    /// A snapshot of the current settings, with the values derived from them.
    pub fn runtime(&self) -> Arc<RuntimeConfig> {
        Arc::clone(&self.runtime.lock())
    }

    /// The configuration and its version, read together, for a caller that caches them.
    pub fn versioned_runtime(&self) -> (Arc<RuntimeConfig>, u64) {
        let runtime = self.runtime.lock();
        (Arc::clone(&runtime), self.runtime_version.load(Ordering::Acquire))
    }

    /// The configuration's version, cheap enough to poll each iteration.
    #[inline]
    pub fn runtime_version(&self) -> u64 {
        self.runtime_version.load(Ordering::Acquire)
    }

    /// Tells writers whether BCAST clients need the changed keys. Call it after a change of the prefixes.
    pub(crate) fn note_prefixes(&self) {
        self.publish_interest(&self.runtime.lock());
    }

    /// The caller holds the lock of `runtime`, so an older count cannot replace a newer one.
    fn publish_interest(&self, runtime: &RuntimeConfig) {
        let prefixes = if self.tracking.prefixes.count() > 0 { Interest::PREFIXES } else { 0 };
        self.interest.store(runtime.settings.notify_events.0 | prefixes, Ordering::Relaxed);
    }

    /// Replaces the configuration; loops see it in their next iteration.
    pub fn set_runtime(&self, new: RuntimeConfig) {
        let mut runtime = self.runtime.lock();
        self.log.set_unlinks(new.settings.compat == Compat::Valkey9);
        self.log.set_limit(usize::try_from(new.settings.backlog_bytes).unwrap_or(usize::MAX));
        new.configure(&self.shards);

        let cache = |it: &RuntimeConfig| (it.maxmemory, it.policy, it.settings.value_compression);
        if cache(&new) != cache(&runtime) {
            self.shards.curve.reset();
            *self.compressor.estimate.lock() = None;
        }

        self.publish_interest(&new);
        let password = (runtime.settings.requirepass != new.settings.requirepass)
            .then(|| new.settings.requirepass.clone());
        let new = Arc::new(new);
        *runtime = Arc::clone(&new);
        self.runtime_version.fetch_add(1, Ordering::Release);
        drop(runtime);
        if let Some(password) = password {
            let context = crate::state::acl::context(self.registry, &new.settings);
            self.acl.set_default_password(&password, context);
        }
    }

    /// Removes a finished waiter or key watch from the shard of `hash`: now, or later if the shard
    /// is busy.
    pub(crate) fn clean_up_shard(&self, hash: u64, remove: impl Fn(&mut Shard) + Send + 'static) {
        if self.shards.visit_soon(self.shards.of(hash), &remove).is_err() {
            self.leftovers.lock().push((hash, Box::new(remove)));
        }
    }

    /// Catches up on work that had to skip busy shards. One event loop calls it a few times a second.
    pub fn revisit_shards(&self) {
        self.shards.wake_free_shards();
        let mut leftovers = self.leftovers.lock();
        leftovers.retain(|(hash, remove)| {
            self.shards.try_lock_one(self.shards.of(*hash), remove).is_none()
        });
    }

    /// The memory that one command of a client may allocate, in bytes.
    #[inline]
    pub(crate) fn command_budget(&self, settings: &ochre_config::Settings) -> usize {
        match settings.command_memory_limit {
            0 => self.default_budget,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        }
    }

    /// The memory that one script may allocate, in bytes.
    pub(crate) fn script_budget(&self, settings: &ochre_config::Settings) -> usize {
        match usize::try_from(settings.script_memory_limit) {
            Ok(0) | Err(_) => self.command_budget(settings),
            Ok(limit) if settings.command_memory_limit == 0 => limit,
            Ok(limit) => limit.min(self.command_budget(settings)),
        }
    }

    /// The mode as INFO and HELLO report it.
    pub fn mode(&self) -> &'static str {
        if self.is_sentinel() {
            "sentinel"
        } else if self.cluster.is_on() {
            "cluster"
        } else {
            "standalone"
        }
    }

    /// Whether this process is a sentinel.
    #[inline]
    pub fn is_sentinel(&self) -> bool {
        self.registry.is_of_sentinel
    }

    /// Whether a sentinel has subscribed to its hello channel here.
    pub fn is_watched_by_sentinels(&self) -> bool {
        self.channels.subscribers(ochre_pubsub::Kind::Channel, b"__sentinel__:hello") > 0
    }

    /// Whether only an operator may promote this replica.
    pub(crate) fn is_unelectable(&self) -> bool {
        // A first load is likely to succeed, and sentinels remember a priority for seconds.
        let is_first_load = self.loading.is_on() && self.primary_link.view().failed_syncs == 0;
        self.group.is_outsider() || (self.loading.is_incomplete() && !is_first_load)
    }

    /// Whether the server is shutting down.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Marks the server as shutting down. Each thread ends when it next checks [`Self::is_stopping`].
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// The notifications that writers collect.
    #[inline]
    pub(crate) fn interest(&self) -> Interest {
        Interest(self.interest.load(Ordering::Relaxed))
    }

    /// Frees the data and metadata of a stopped server whose process continues.
    pub fn free(&self) {
        for id in 0..self.shards.count() {
            self.shards.visit(id as ShardId, Shard::clear);
        }
        self.log.free();
        self.scripts.free();

        self.services.clear();
        for service in self.services.all() {
            while service.work(&self.shards, self) == Work::Done {}
        }

        for stats in &self.stats {
            *stats.lock() = LoopStats::default();
        }
        for log in &self.logs {
            *log.lock() = CommandLog::default();
        }

        *self.latency.lock() = LatencyMonitor::default();
        *self.diagnostics.recorder.lock() = Default::default();
        *self.diagnostics.events.lock() = Default::default();
        *self.diagnostics.deletions.lock() = Default::default();
        self.percentiles.lock().clear();
        self.walks.lock().clear();
        *self.command_list.lock() = None;

        for mailbox in &self.mailboxes {
            mailbox.clear();
        }
    }

    /// Locks and returns one event loop's statistics.
    pub fn stats(&self, event_loop: u16) -> MutexGuard<'_, LoopStats> {
        self.stats[usize::from(event_loop)].lock()
    }

    /// The sum of all event loops' counters, including per-command statistics.
    pub fn all_stats(&self) -> LoopStats {
        self.sum_stats(self.registry.rows().len())
    }

    /// The sum of all event loops' counters, without per-command statistics.
    pub fn counters(&self) -> LoopStats {
        self.sum_stats(0)
    }

    /// The sum of all loops' precise histograms of one command.
    pub(crate) fn histogram(&self, row: &Row) -> Option<Histogram> {
        let mut sum = None;
        for stats in &self.stats {
            stats.lock().add_histogram(row.id.into(), &mut sum);
        }
        sum
    }

    fn sum_stats(&self, commands: usize) -> LoopStats {
        let mut sum = LoopStats::new(commands);
        for stats in &self.stats {
            sum.merge(&stats.lock());
        }
        sum
    }

    /// Changes since the last successful save.
    pub fn unsaved_changes(&self) -> u64 {
        self.counters().dirty.saturating_sub(self.saves.state().dirty)
    }

    /// The rates as of the last [`Engine::measure`].
    pub fn rates(&self) -> Rates {
        self.meter.lock().rates
    }

    /// Recomputes the rates; one loop calls it about once a second.
    pub fn measure(&self, now_ns: Ticks) {
        let mut totals = Rates::default();
        for stats in &self.stats {
            let stats = stats.lock();
            totals.commands += stats.total_commands;
            totals.net_in += stats.net_in;
            totals.net_out += stats.net_out;
            totals.cycles += stats.cycles;
        }
        totals.repl_in = self.replicas.bytes_in.load(Ordering::Relaxed);
        totals.repl_out = self.replicas.bytes_out.load(Ordering::Relaxed);

        let mut meter = self.meter.lock();
        let us = ((now_ns - meter.at_ns) / 1000).max(1);
        let rate =
            |now: u64, before: u64| now.saturating_sub(before).saturating_mul(1_000_000) / us;
        meter.rates = Rates {
            commands: rate(totals.commands, meter.totals.commands),
            net_in: rate(totals.net_in, meter.totals.net_in),
            net_out: rate(totals.net_out, meter.totals.net_out),
            repl_in: rate(totals.repl_in, meter.totals.repl_in),
            repl_out: rate(totals.repl_out, meter.totals.repl_out),
            cycles: rate(totals.cycles, meter.totals.cycles),
        };

        meter.totals = totals;
        meter.at_ns = now_ns;
    }

    /// Sets all statistics back to zero.
    pub fn reset_stats(&self) {
        for stats in &self.stats {
            stats.lock().reset();
        }
        let syncs = &self.replicas;
        let streams = [
            &syncs.stream_errors,
            &syncs.applied_in_parallel,
            &syncs.backpressure_waits,
            &syncs.bytes_in,
            &syncs.bytes_out,
        ];
        for count in [&syncs.full, &syncs.partial, &syncs.refused].into_iter().chain(streams) {
            count.store(0, Ordering::Relaxed);
        }
        self.saves.change(|state| state.delayed_fsyncs = 0);
        self.scripts.reset_stats();
        *self.over_maxmemory.lock() = Stopwatch::default();
    }

    /// The commands that are paused at `now_ms`.
    #[inline]
    pub fn pause(&self, now_ms: SteadyTime) -> Pause {
        self.pauses.at(now_ms)
    }

    /// Pauses or resumes writes on behalf of `cause`. Returns the version of the barrier after
    /// which no write runs.
    pub(crate) fn pause_writes(&self, cause: PauseCause, on: bool) -> u64 {
        self.pauses.pause_writes(cause, on);
        self.shards.raise_version()
    }

    /// Whether the server itself has paused writes, as for a failover or a shutdown.
    pub fn has_paused_writes(&self) -> bool {
        self.pauses.has_paused_writes()
    }

    /// Number of blocked clients.
    pub fn blocked_clients(&self) -> u32 {
        self.blocked.load(Ordering::Relaxed)
    }

    /// Counts that a watchdog has taken over an event loop.
    pub fn count_handover(&self) {
        self.handovers.fetch_add(1, Ordering::Relaxed);
    }

    /// Records whether memory is above `maxmemory` at `now_ms`.
    pub fn sample_over_maxmemory(&self, is_over: bool, now_ms: SteadyTime) {
        self.over_maxmemory.lock().sample(is_over, now_ms);
    }

    /// Makes the process a sentinel. Only the first call has an effect.
    pub fn set_sentinel(&self, sentinel: &'static dyn Sentinel) {
        self.sentinel.get_or_init(|| sentinel);
    }

    /// The mailboxes, by the index of their event loop.
    #[inline]
    pub fn mailboxes(&self) -> &[Mailbox] {
        &self.mailboxes
    }

    /// Number of event loops that serve connections and maintain shards. They are the first ones.
    #[inline]
    pub fn active_loops(&self) -> usize {
        self.active_loops.load(Ordering::Acquire)
    }

    /// Sets [`Engine::active_loops`]. The caller wakes the loops whose state changes.
    pub fn set_active_loops(&self, count: usize) {
        self.active_loops.store(count, Ordering::Release);
    }

    /// Sends a message to every loop.
    pub fn send_to_all(&self, message: impl Fn() -> Message) {
        for mailbox in &self.mailboxes {
            mailbox.send(message());
        }
    }

    /// Sends a message to the loop that owns a client.
    pub fn send_to(&self, client: &Recipient, message: Message) {
        mailbox::send(&self.mailboxes, client, message);
    }

    /// Makes an event loop run an iteration.
    pub fn wake(&self, event_loop: u16) {
        self.mailboxes[usize::from(event_loop)].send(Message::Wake);
    }
}

/// The most event loops for which a small cache can afford shards. Each shard has partly filled pages.
fn loops_for_memory(maxmemory: usize) -> usize {
    const BYTES_PER_LOOP: usize = 8 << 20;
    if maxmemory == 0 { usize::MAX } else { (maxmemory / BYTES_PER_LOOP).max(2) }
}

/// A command may use all free memory, but only a quarter of a limited address space. The allocator
/// never returns address space, so later commands would lack it. A container's limit can change, so it
/// is left to the ledger.
fn default_budget(facts: &crate::host::Facts) -> usize {
    let share = facts.address_space_max.map(|bytes| bytes / 4);
    share.into_iter().chain(facts.system_memory).min().unwrap_or(isize::MAX as usize)
}

impl ochre_command::server::Server for Engine {
    fn may_build(&self) -> bool {
        let runtime = self.runtime();
        let is_limited = runtime.maxmemory > 0
            && !(self.primary_link.is_on() && runtime.settings.replica.ignore_maxmemory);
        let can_evict = runtime.policy != ochre_keyspace::evict::Policy::NoEviction
            && !self.services.has_eviction_failed.load(Ordering::Relaxed);

        // The margin lets a full server rebuild its indexes after a restart.
        if is_limited && !can_evict && ledger::fill(runtime.maxmemory, 0) == Fill::FarOver {
            return false;
        }
        // What commands and buffers will give back is no reason to let the queries fail.
        let room = ledger::take::<holder::Data>(ledger::step());
        room.err().is_none_or(|lack| lack.bytes <= lack.returnable)
    }

    fn may_evict(&self, name: &[u8], has_ttl: bool) -> bool {
        let runtime = self.runtime();
        runtime.evicts()
            && (has_ttl || !runtime.policy.is_volatile())
            && !self.cluster.imports_key(name)
    }

    fn note_read_in_place(&self, reader: &str) {
        reader.clone_into(&mut self.diagnostics.last_in_place.lock());
    }

    fn newest_subscription(&self) -> u64 {
        self.channels.newest()
    }

    fn modules(&self) -> &'static [&'static Module] {
        ochre_modules::all()
    }

    fn services(&self) -> &[Box<dyn Service>] {
        self.services.all()
    }

    fn ticks_ns(&self) -> Ticks {
        self.host.ticks_ns()
    }

    fn flushed_all(&self) {
        // A running snapshot would save obsolete data.
        self.saves.cancel_if(|work| work == snapshots::Work::BackgroundSave);
        if !self.loading.is_on() && !self.settings().save_points.is_empty() {
            self.saves.change(|state| state.scheduled = true);
        }
    }

    fn report(&self, text: &str) {
        self.host.log(text);
    }

    fn predecessor(&self) -> ochre_base::compat::Predecessor {
        self.saves.predecessor()
    }

    fn is_in_cluster(&self) -> bool {
        self.cluster.is_on()
    }

    fn repeat_definitions(&self) {
        self.services.repeat_definitions();
    }

    fn topology(&self) -> ochre_command::parts::Topology {
        self.cluster.topology()
    }

    fn has_all_keys(&self, scope: ochre_command::parts::Scope) -> bool {
        let Some(handle) = self.cluster.handle() else { return true };
        // A grant ends after the new view has appeared, so the view is read second.
        let granted = self.migrations.paused().granted.clone();
        let view = handle.view();
        let leader_term = self.group.leader_term().filter(|_| self.group.is_on());

        let is_settled = |slot| {
            view.is_mine(slot)
                && !view.migrating.contains_key(&slot)
                && !granted.contains(slot)
                && leader_term.as_ref().is_none_or(|it| it.serves(slot))
        };
        self.cluster.is_trusted(self.host.now().mono_ms()) && scope.slots().all(is_settled)
    }

    fn is_importing(&self, name: &[u8]) -> bool {
        self.cluster.imports_key(name)
    }

    fn refuses_unknown_versions(&self) -> bool {
        !self.settings().rdb_relaxed
    }

    fn skips_checksums(&self) -> bool {
        self.debug.skips_checksums.load(Ordering::Relaxed)
    }
}
