//! The work of an event loop between commands: inspections, statistics, maintenance and saves.

use std::sync::atomic::Ordering;

use ochre_engine::actions::{failover, shutdown, tracking};
use ochre_engine::engine::Engine;
use ochre_engine::maintenance::{compression, eviction, recording};
use ochre_engine::state::snapshots::Work;
use ochre_engine::worker::Worker;

use super::{EventLoop, INSPECTION_MS, Shared, ThreadResources, replicas};
use crate::event_loop::maintenance::Maintenance;
use crate::persist::aof::holds;
use crate::persist::save;
use crate::process::container;

/// Tracked keys evicted per step when the tracking tables are full.
const TRACKED_KEYS: usize = 10_000;

impl EventLoop {
    pub(super) fn end_iteration(&mut self, began_ns: u64) {
        let now_ms = self.worker.now.steady_ms;
        let rests = self.engine.debug.cron_paused.load(Ordering::Relaxed);
        if !rests && now_ms - self.io.inspected_ms >= INSPECTION_MS {
            self.io.inspected_ms = now_ms;
            self.shared.pool.time.charge();
            self.inspect_clients();
            self.check_replicas();
            if self.worker.index == 0 {
                self.engine.measure(self.worker.now.mono_us);
                container::follow_limit(self.engine, &self.worker.runtime.settings);
                recording::record(self.engine, self.worker.now);
                eviction::tune_curve(self.engine, &self.worker);
                let tls = &self.worker.runtime.settings.tls;
                self.shared.listening.tls.reload_when_due(tls, now_ms);
                self.ping_replicas();
            }
        }

        let now_ns = self.shared.clock.ticks_ns();
        self.balance(began_ns, now_ns);
        self.watch_memory();
        self.count_traffic();
        if let Some(maintenance) = &mut self.io.maintenance {
            maintenance.iteration_ns = now_ns - began_ns;
        }

        let elapsed_us = (now_ns - began_ns) / 1000;
        let mut stats = self.engine.stats(self.worker.index);
        stats.own_keys = self.worker.own_keys.count() as u64;
        stats.cycles += 1;
        stats.turned_ms = if self.io.meter.is_dormant { i64::MAX } else { now_ms };
        stats.cycle_us += elapsed_us;
    }

    /// Runs keyspace maintenance if it is due.
    pub(super) fn work_on_data(&mut self) {
        if self.io.meter.is_dormant {
            return;
        }

        let engine = self.engine;
        let worker = &self.worker;
        let Some(maintenance) = &self.io.maintenance else { return };
        let ends = engine.failover.is_on() || engine.shutdown.is_on();
        if maintenance.is_due(worker, &self.shared.clock) || (worker.index == 0 && ends) {
            self.maintain_parked(keep_data);
        }
    }

    pub(super) fn count_traffic(&mut self) {
        let traffic = std::mem::take(&mut self.traffic);
        let mut stats = self.engine.stats(self.worker.index);
        stats.reads += traffic.reads;
        stats.net_in += traffic.net_in;
        stats.writes += traffic.writes;
        stats.net_out += traffic.net_out;
    }
}

/// One step of keyspace maintenance. Loop 0 also runs the server-wide periodic tasks.
fn keep_data(maintenance: &mut Maintenance, resources: &mut ThreadResources<'_>) {
    let ThreadResources { engine, shared, worker, .. } = resources;
    let loading = engine.loading.is_on() || engine.loading.is_incomplete();
    worker.enter(engine);
    maintenance.run(engine, worker, &shared.clock);
    worker.runner.leave();
    worker.flush_counts(engine);

    let now_ms = worker.now.steady_ms;
    if worker.index != 0 {
        return;
    }

    engine.revisit_shards();
    ochre_engine::request::services::start_threads(engine);
    ochre_engine::cluster::gather::tick(engine);
    compression::start_round(engine);
    if engine.failover.is_on() {
        failover::tick(engine, now_ms);
    }
    if engine.shutdown.is_on() {
        shutdown::tick(engine, now_ms);
    }
    if engine.debug.cron_paused.load(Ordering::Relaxed) || !maintenance.files_are_due(now_ms) {
        return;
    }

    if !loading {
        keep_aof(engine, shared, worker);
    }
    holds::remove_expired(engine, &shared.aof);
    replicas::keep_log(engine, shared, worker);
    if !loading && let Some(claim) = save::when_due(engine, now_ms / 1000) {
        // The snapshot's thread takes the cut, which may wait for a slow command. A failure is
        // logged, shown in INFO and retried later.
        drop(engine.host.save_in_background(engine, claim, true));
    }

    let max = worker.runtime.settings.tracking_table_max_keys;
    if max > 0 {
        tracking::trim(engine, worker, max, TRACKED_KEYS);
        worker.flush_counts(engine);
    }
}

/// About once a second: switches the append-only file on or off as configured, and rewrites it when that is due.
fn keep_aof(engine: &'static Engine, shared: &Shared, worker: &Worker) {
    let settings = &worker.runtime.settings;
    let aof = &shared.aof;
    if aof.is_on() && !settings.append_only {
        aof.switch_off(engine);
        return;
    }
    let saves = engine.saves.state();
    let now_s = worker.now.steady_ms / 1000;
    let has_gaps = aof.is_on() && engine.saves.aof_gaps.load(Ordering::Relaxed) > 0;
    // A missing AOF and a scheduled rewrite do not wait for the delay after a failed rewrite.
    let is_urgent = (settings.append_only && aof.needs_rewrite()) || saves.rewrite_scheduled;
    let may_retry = now_s >= saves.rewrite_not_before_s;
    let wanted = is_urgent || ((has_gaps || aof.is_rewrite_due(settings)) && may_retry);
    if wanted && let Some(claim) = engine.saves.try_claim(Work::Rewrite, now_s) {
        // A failure is logged, shown in INFO and retried later.
        drop(engine.host.rewrite_aof(engine, claim));
    }
}
