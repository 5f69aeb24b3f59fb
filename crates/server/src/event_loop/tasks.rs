//! The background tasks of the event loops. [`TASKS`] lists them all, and [`super::schedule`] runs them.
//!
//! To add a task, add a row and its function here. CONTRIBUTING.md has an example.

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::Ticks;
use ochre_base::ledger::{self, Response};
use ochre_base::memory;
use ochre_engine::actions::{failover, shutdown, tracking};
use ochre_engine::cluster;
use ochre_engine::engine::Engine;
use ochre_engine::maintenance::eviction::{self, Room};
use ochre_engine::maintenance::{compression, expiry, field_expiry, own_keys, recording, spill};
use ochre_engine::request::services;
use ochre_engine::state::pause::Pause;
use ochre_engine::state::snapshots::Work;
use ochre_engine::state::wait;
use ochre_engine::worker::Worker;
use ochre_keyspace::cold::Spiller;
use ochre_keyspace::expire::LoopShare;

use super::schedule::Every::{Second, Tick, TickOrWake};
use super::schedule::On::{AllLoops, FirstLoop};
use super::schedule::Run::{Clients, Keys, Server};
use super::schedule::{Step, Task, task};
use super::{EventLoop, replicas};
use crate::link::relay;
use crate::persist::aof::recovery_files;
use crate::persist::save;
use crate::process::huge_pages::HugePages;
use crate::process::{container, log, usage};

/// Tasks that are due together run in this order. [`super::schedule`] explains the columns.
#[rustfmt::skip]
pub(super) const TASKS: &[Task] = &[
    //   name                 work                                  every       on         runs if
    task("charge-cpu-time",   Clients(charge_cpu_time),             Second,     AllLoops,  cron_is_on),
    task("inspect-clients",   Clients(EventLoop::inspect_clients),  Second,     AllLoops,  cron_is_on),
    task("check-replicas",    Clients(EventLoop::check_replicas),   Second,     AllLoops,  cron_is_on),
    task("measure-rates",     Clients(measure_rates),               Second,     FirstLoop, cron_is_on),
    task("follow-limit",      Clients(follow_memory_limit),         Second,     FirstLoop, cron_is_on),
    task("record-sample",     Clients(record_sample),               Second,     FirstLoop, cron_is_on),
    task("tune-curve",        Clients(tune_curve),                  Second,     FirstLoop, cron_is_on),
    task("reload-tls",        Clients(reload_tls),                  Second,     FirstLoop, cron_is_on),
    task("ping-replicas",     Clients(EventLoop::ping_replicas),    Second,     FirstLoop, cron_is_on),
    task("relay-link",        Clients(start_relay_link),            TickOrWake, FirstLoop, |_, worker| worker.runtime.settings.has_primary_port()),
    task("primary-port",      Clients(tend_primary_port),           TickOrWake, AllLoops,  uses_primary_port),
    task("close-lingering",   Clients(close_lingering),             Tick,       FirstLoop, uses_primary_port),
    task("measure-memory",    Server(measure_memory),               Tick,       FirstLoop, always),
    task("defragment",        Server(defragment),                   Tick,       AllLoops,  always),
    task("note-peak",         Server(note_peak),                    Tick,       AllLoops,  is_loaded),
    task("huge-pages",        Server(choose_huge_pages),            Tick,       FirstLoop, is_loaded),
    task("expire-keys",       Keys(expire_keys),                    Tick,       AllLoops,  may_expire),
    task("expire-fields",     Keys(expire_fields),                  Tick,       AllLoops,  may_expire),
    task("drop-foreign-keys", Keys(drop_foreign_keys),              Tick,       FirstLoop, may_drop_foreign_keys),
    task("expire-own-keys",   Keys(expire_own_keys),                Tick,       AllLoops,  may_expire_own_keys),
    task("evict",             Keys(evict),                          Tick,       AllLoops,  is_loaded),
    task("evict-unreadable",  Keys(evict_unreadable),               Tick,       FirstLoop, has_disk),
    task("watch-disk",        Server(watch_disk),                   Tick,       FirstLoop, has_disk),
    task("count-hot-values",  Server(count_hot_values),             Second,     FirstLoop, has_disk),
    task("revisit-shards",    Server(revisit_shards),               Tick,       FirstLoop, always),
    task("start-indexers",    Server(start_indexers),               Tick,       FirstLoop, always),
    task("cluster-queries",   Server(tend_cluster_queries),         Tick,       FirstLoop, always),
    task("start-compressor",  Server(start_compressor),             Tick,       FirstLoop, always),
    task("failover",          Server(advance_failover),             TickOrWake, FirstLoop, |engine, _| engine.failover.is_on()),
    task("shutdown",          Server(advance_shutdown),             TickOrWake, FirstLoop, |engine, _| engine.shutdown.is_on()),
    task("start-cooling",     Server(start_cooling),                Second,     FirstLoop, always),
    task("keep-aof",          Server(keep_aof),                     Second,     FirstLoop, may_write_files),
    task("remove-undo-files", Server(remove_undo_files),            Second,     FirstLoop, cron_is_on),
    task("free-backlog",      Server(free_backlog),                 Second,     FirstLoop, cron_is_on),
    task("save",              Server(save_when_due),                Second,     FirstLoop, may_write_files),
    task("trim-tracking",     Server(trim_tracking),                Second,     FirstLoop, cron_is_on),
];

/// The variables that one event loop's tasks keep between their steps.
#[derive(Debug)]
pub(super) struct TaskState {
    huge_pages: HugePages,
    /// Time of the next check of resident memory.
    resident_due_ns: Ticks,
    /// Time from which the next failure of the disk is logged.
    disk_news_due_ns: Ticks,
    hot_counter: Spiller,
}

impl TaskState {
    pub(super) fn new() -> Self {
        Self {
            huge_pages: HugePages::begin(),
            resident_due_ns: Ticks::ZERO,
            disk_news_due_ns: Ticks::ZERO,
            hot_counter: Spiller::new(0),
        }
    }
}

fn always(_: &Engine, _: &Worker) -> bool {
    true
}

/// Whether DEBUG PAUSE-CRON is off.
fn cron_is_on(engine: &Engine, _: &Worker) -> bool {
    !engine.debug.cron_paused.load(Relaxed)
}

fn has_disk(engine: &Engine, _: &Worker) -> bool {
    engine.shards.cold.store().is_some()
}

/// Data that is being loaded neither expires nor is evicted.
fn is_loaded(engine: &Engine, _: &Worker) -> bool {
    !engine.loading.is_on()
}

/// Incomplete data must not replace a good file.
fn may_write_files(engine: &Engine, worker: &Worker) -> bool {
    cron_is_on(engine, worker) && is_loaded(engine, worker) && !engine.loading.is_incomplete()
}

/// A pause promises that the data does not change.
fn may_delete(engine: &Engine, worker: &Worker) -> bool {
    is_loaded(engine, worker) && engine.pause(worker.now.steady_ms) == Pause::Off
}

fn may_drop_foreign_keys(engine: &Engine, worker: &Worker) -> bool {
    engine.cluster.is_on() && may_delete(engine, worker)
}

fn may_expire_own_keys(engine: &Engine, worker: &Worker) -> bool {
    engine.debug.active_expire.load(Relaxed) && may_delete(engine, worker)
}

/// A replica leaves expiry to its primary, and the log must not grow during a failover.
fn may_expire(engine: &Engine, worker: &Worker) -> bool {
    may_expire_own_keys(engine, worker) && !worker.keeps_expired(engine) && !engine.failover.is_on()
}

/// A primary without the directive can still have clients that its replicas relay. The same tasks close
/// the clients that `sentinel-port` has dismissed.
fn uses_primary_port(engine: &Engine, worker: &Worker) -> bool {
    let settings = &worker.runtime.settings;
    settings.has_primary_port() || settings.sentinel_port != 0 || engine.primary_port.is_used()
}

fn charge_cpu_time(event_loop: &mut EventLoop) {
    event_loop.shared.pool.time.charge();
}

fn measure_rates(event_loop: &mut EventLoop) {
    event_loop.engine.measure(event_loop.worker.now.ticks);
}

fn follow_memory_limit(event_loop: &mut EventLoop) {
    container::follow_limit(event_loop.engine, &event_loop.worker.runtime.settings);
}

fn record_sample(event_loop: &mut EventLoop) {
    recording::record(event_loop.engine, event_loop.worker.now);
}

fn tune_curve(event_loop: &mut EventLoop) {
    eviction::tune_curve(event_loop.engine, &event_loop.worker);
}

fn reload_tls(event_loop: &mut EventLoop) {
    let EventLoop { shared, worker, .. } = event_loop;
    shared.listening.tls.reload_when_due(&worker.runtime.settings.tls, worker.now.steady_ms);
}

fn start_relay_link(event_loop: &mut EventLoop) {
    relay::start(event_loop.engine, &event_loop.shared.listening.tls);
}

fn tend_primary_port(event_loop: &mut EventLoop) {
    event_loop.tend_primary_port();
}

fn close_lingering(event_loop: &mut EventLoop) {
    event_loop.poll_lingering();
}

fn measure_memory(step: &mut Step<'_>) {
    ledger::measure();
    if ledger::calls_for(Response::Drop) {
        step.engine.log.trim();
    }
}

/// Every loop keeps resident memory near `maxmemory`, and the first one runs the passes. See [`super::defrag`].
fn defragment(step: &mut Step<'_>) {
    let Step { engine, shared, .. } = *step;
    let runtime = &step.worker.runtime;
    let clock = &shared.clock;

    let has_bound = runtime.maxmemory > 0;
    let now_ns = clock.ticks_ns();
    if has_bound && now_ns >= step.state.resident_due_ns {
        step.state.resident_due_ns =
            shared.defrag.lock().bound_resident(engine, runtime, clock, now_ns);
    }
    let check_ns = if has_bound { step.state.resident_due_ns } else { Ticks::MAX };

    let mut pass_ns = None;
    if step.worker.index == 0 {
        let mut defrag = shared.defrag.lock();
        // Before the step, so that a pass that ends in vain does not begin the next one at once.
        if runtime.settings.defrag.is_on && ledger::awaits_pages() {
            defrag.hurry(now_ns);
        }
        defrag.step(engine, &runtime.settings.defrag, clock);
        pass_ns = defrag.step_due_ns();
    }

    match pass_ns {
        Some(pass_ns) => step.again_at(pass_ns.min(check_ns)),
        // Resident memory does not grow while the loop sleeps.
        None => step.again_if_awake(check_ns),
    }
}

fn note_peak(_: &mut Step<'_>) {
    memory::note_peak();
}

fn choose_huge_pages(step: &mut Step<'_>) {
    let is_allowed = step.worker.runtime.settings.huge_pages;
    step.state.huge_pages.poll(is_allowed, memory::used() as u64, usage::resident() as u64);
}

/// Goes on with this loop's round of active expiry. A round that has ended waits for the next tick.
fn expire_keys(step: &mut Step<'_>) -> bool {
    expire(step, |step, share| {
        let done = expiry::run(step.engine, step.worker, share, step.out_of_time());
        if done.out_of_time && done.keys > 0 {
            step.engine.stats(step.worker.index).expire_time_cap_reached += 1;
        }
        done.out_of_time
    })
}

fn expire_fields(step: &mut Step<'_>) -> bool {
    expire(step, |step, share| {
        field_expiry::run(step.engine, step.worker, share, step.out_of_time())
    })
}

/// Runs a step of expiry on this loop's share of the shards, and adds its time to the statistics.
fn expire(step: &mut Step<'_>, run: impl FnOnce(&mut Step<'_>, LoopShare) -> bool) -> bool {
    let Step { engine, shared, .. } = *step;
    let share = LoopShare { owner: step.worker.index.into(), loops: engine.active_loops() };
    if share.owner >= share.loops {
        return false;
    }

    let began_ns = shared.clock.ticks_ns();
    let has_more = run(step, share);
    let elapsed_us = (shared.clock.ticks_ns() - began_ns) / 1000;

    engine.stats(step.worker.index).expire_cycle_us += elapsed_us;
    let threshold_ms = step.worker.runtime.settings.latency_monitor_threshold_ms;
    if threshold_ms > 0 && elapsed_us / 1000 >= threshold_ms {
        let now_s = step.worker.now.unix_ms.seconds();
        engine.latency(|monitor| monitor.add("expire-cycle", now_s, elapsed_us / 1000));
    }
    has_more
}

fn drop_foreign_keys(step: &mut Step<'_>) -> bool {
    cluster::data::drop_some(step.engine, step.worker)
}

fn expire_own_keys(step: &mut Step<'_>) -> bool {
    own_keys::expire(step.engine, step.worker, step.out_of_time())
}

/// Goes on with an eviction that a command has left unfinished.
fn evict(step: &mut Step<'_>) -> bool {
    let maxmemory = step.worker.runtime.maxmemory;
    let is_over = || maxmemory > 0 && memory::counted() > ledger::data_max(maxmemory);

    let room = is_over().then(|| eviction::make_room(step.engine, step.worker, 0));
    if room == Some(Ok(Room::Awaited(&wait::SPILL))) {
        step.again_at(step.shared.clock.ticks_ns() + 1_000_000);
    }
    if step.worker.index == 0 {
        step.engine.sample_over_maxmemory(is_over(), step.worker.now.steady_ms);
    }
    room == Some(Ok(Room::Evicting))
}

fn evict_unreadable(step: &mut Step<'_>) -> bool {
    spill::evict_unreadable(step.engine, step.worker)
}

fn count_hot_values(step: &mut Step<'_>) {
    spill::count_hot(step.engine, step.worker, &mut step.state.hot_counter);
}

/// Ends the reads that hang, and logs a failure of the disk every ten seconds at most.
fn watch_disk(step: &mut Step<'_>) {
    const QUIET_NS: u64 = 10_000_000_000;
    let Some(store) = step.engine.shards.cold.store() else { return };
    store.fail_late_fetches();

    let now_ns = step.shared.clock.ticks_ns();
    if now_ns >= step.state.disk_news_due_ns
        && let Some(news) = store.take_news()
    {
        step.state.disk_news_due_ns = now_ns + QUIET_NS;
        log::warning(&news);
    }
}

fn revisit_shards(step: &mut Step<'_>) {
    step.engine.revisit_shards();
}

fn start_indexers(step: &mut Step<'_>) {
    services::start_threads(step.engine);
}

fn tend_cluster_queries(step: &mut Step<'_>) {
    cluster::gather::tick(step.engine);
}

fn start_compressor(step: &mut Step<'_>) {
    compression::start_round(step.engine);
}

fn start_cooling(step: &mut Step<'_>) {
    compression::start_cooling(step.engine);
}

/// Runs in every iteration, because any of them may bring the acknowledgement that writers wait for.
fn advance_failover(step: &mut Step<'_>) {
    failover::tick(step.engine, step.worker.now.steady_ms);
    step.again_if_awake(Ticks::ZERO);
}

fn advance_shutdown(step: &mut Step<'_>) {
    shutdown::tick(step.engine, step.worker.now.steady_ms);
    step.again_if_awake(Ticks::ZERO);
}

/// Switches the append-only file on or off as configured, and rewrites it when that is due.
fn keep_aof(step: &mut Step<'_>) {
    let Step { engine, shared, ref worker, .. } = *step;
    let settings = &worker.runtime.settings;
    let aof = &shared.aof;
    if aof.is_on() && !settings.append_only {
        aof.switch_off(engine);
        return;
    }
    let saves = engine.saves.state();
    let now_s = worker.now.steady_ms.second();
    let has_gaps = aof.is_on() && engine.saves.aof_gaps.load(Relaxed) > 0;
    // A missing AOF and a scheduled rewrite do not wait for the delay after a failed rewrite.
    let is_urgent = (settings.append_only && aof.needs_rewrite()) || saves.rewrite_scheduled;
    let may_retry = now_s >= saves.rewrite_not_before_s;
    let wanted = is_urgent || ((has_gaps || aof.is_rewrite_due(settings)) && may_retry);
    if wanted && let Some(claim) = engine.saves.try_claim(Work::Rewrite, now_s) {
        // A failure is logged, shown in INFO and retried later.
        drop(engine.host.rewrite_aof(engine, claim));
    }
}

fn remove_undo_files(step: &mut Step<'_>) {
    recovery_files::remove_expired(step.engine, &step.shared.aof);
}

fn free_backlog(step: &mut Step<'_>) {
    replicas::keep_log(step.engine, step.shared, step.worker);
}

fn save_when_due(step: &mut Step<'_>) {
    if let Some(claim) = save::when_due(step.engine, step.worker.now.steady_ms.second()) {
        // The snapshot's thread takes the cut, which may wait for a slow command. A failure is
        // logged, shown in INFO and retried later.
        drop(step.engine.host.save_in_background(step.engine, claim, true));
    }
}

fn trim_tracking(step: &mut Step<'_>) {
    /// Tracked keys that one step evicts when the tracking tables are full.
    const KEYS_PER_STEP: usize = 10_000;

    tracking::trim(step.engine, step.worker, KEYS_PER_STEP);
}
