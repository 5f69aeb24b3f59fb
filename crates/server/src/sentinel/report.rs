//! The sentinel's report, for INFO, the metrics and the probes.
//!
//! The sentinel's thread publishes a report once a second, and the metrics' thread prints the latest.

use std::sync::Arc;

use ochre_engine::version::{OCHRE, REPORTED};
use ochre_observe::metrics::{Format, Scrape};
use ochre_observe::report::{Report, Value};
use ochre_observe::{fields, parts};
use ochre_os::sync::Mutex;

use super::driver::Driver;
use crate::process::clock::Clock;
use crate::process::usage::processor_time;
use crate::web::metrics::Monitored;

/// Time between two published reports, and the age at which one fails `/livez`, in milliseconds.
const EVERY_MS: i64 = 1000;
const STUCK_MS: i64 = 10_000;

/// The latest report, with its time in steady milliseconds.
#[derive(Debug, Clone)]
pub(super) struct Published {
    pub(super) clock: &'static Clock,
    pub(super) latest: Arc<Mutex<(i64, Report)>>,
}

impl Monitored for Published {
    fn scrape(&self, format: Format) -> String {
        let report = self.latest.lock().1.clone();
        Scrape::new(&report, format).finish()
    }

    fn liveness(&self) -> Result<(), String> {
        match self.clock.now().steady_ms - self.latest.lock().0 {
            ..STUCK_MS => Ok(()),
            ms => Err(format!("the sentinel has not turned for {} seconds", ms / 1000)),
        }
    }

    fn readiness(&self) -> Result<(), String> {
        self.liveness()?;
        let is_tilted = self.latest.lock().1.number("sentinel_tilt") > 0.0;
        if is_tilted { Err("the sentinel is in TILT mode".into()) } else { Ok(()) }
    }
}

impl Driver {
    /// Renews the published report if the metrics are on and it is a second old.
    pub(super) fn publish_report(&self) {
        let now_ms = self.now().steady_ms;
        if self.settings.web.metrics.port != 0
            && now_ms - self.published.latest.lock().0 >= EVERY_MS
        {
            *self.published.latest.lock() = (now_ms, self.report(|_| true));
        }
    }

    /// The sections whose lower-case names `wants` accepts.
    pub(super) fn report(&self, wants: impl Fn(&str) -> bool) -> Report {
        let (now, mut out) = (self.now(), Report::default());
        if wants("server") {
            let uptime = now.mono_us / 1_000_000;
            out.begin("Server");
            fields!(out,
                "redis_version": REPORTED,
                "ochre_version": OCHRE,
                "redis_mode": "sentinel",
                "arch_bits": usize::BITS,
                "process_id": ochre_os::process::id(),
                "run_id": self.run_id,
                "tcp_port": self.machine.globals().port,
                "server_time_usec": now.unix_us,
                "uptime_in_seconds": uptime,
                "uptime_in_days": uptime / 86_400,
                "config_file": self.path.display().to_string(),
            );
        }
        if wants("clients") {
            out.begin("Clients");
            fields!(out,
                "connected_clients": self.clients.len(),
                "maxclients": self.settings.maxclients,
                "blocked_clients": 0,
            );
        }
        if wants("cpu") {
            let (system, user) = processor_time();
            out.begin("CPU");
            fields!(out,
                "used_cpu_sys": Value::Real(system, 6),
                "used_cpu_user": Value::Real(user, 6),
                "used_cpu_sys_children": Value::Real(0.0, 6),
                "used_cpu_user_children": Value::Real(0.0, 6),
            );
        }
        if wants("stats") {
            out.begin("Stats");
            fields!(out,
                "total_connections_received": self.connections,
                "total_commands_processed": self.commands,
            );
        }
        if wants("sentinel") {
            self.watching(&mut out);
        }
        out
    }

    fn watching(&self, out: &mut Report) {
        let status = self.machine.status();
        out.begin("Sentinel");
        fields!(out,
            "sentinel_masters": status.primaries.len(),
            "sentinel_tilt": status.tilt_ms.is_some(),
            "sentinel_tilt_since_seconds": status.tilt_ms.map_or(-1, |ms| ms / 1000),
            "sentinel_running_scripts": status.running_scripts,
            "sentinel_scripts_queue_length": status.queued_scripts,
            "sentinel_simulate_failure_flags": status.simulated_failures,
        );
        for (at, it) in status.primaries.iter().enumerate() {
            let line = parts!(
                "name": it.name, "status": it.state, "address": it.address,
                "slaves": it.replicas, "sentinels": it.sentinels,
            );
            out.add(format!("master{at}"), line);
        }
    }
}
