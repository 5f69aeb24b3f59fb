//! The report for machines and for the doctor: its section `Health`, the findings, a scrape, and the
//! two probes. None of them waits for a shard.

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::Now;
use ochre_cluster::view::Health;
use ochre_config::special::{CLASS_NORMAL, CLASS_PUBSUB, CLASS_REPLICA};
use ochre_observe::findings::{Evidence, Finding, find};
use ochre_observe::metrics::{Format, Scrape};
use ochre_observe::report::Report;
use ochre_observe::words::shown;
use ochre_observe::{fields, parts};
use ochre_pubsub::Kind;

use super::{Observed, Shown, build};
use crate::actions::survey::{Reach, survey};
use crate::engine::{Engine, LogKind};
use crate::maintenance::prefixes;
use crate::state::clients::{ClientInfo, FLAG_PUBSUB, FLAG_REPLICA};
use crate::state::primary_link::LinkState;
use crate::state::slot_migration::Side;

/// The time after which an event loop that has not turned counts as stuck, in milliseconds.
const STUCK_MS: i64 = 10_000;

pub(super) fn section(server: &Observed, out: &mut Report) {
    let (engine, facts) = (server.engine, &server.facts);
    fields!(out,
        "start_time": server.now.date_s(facts.started_s),
        "process_memory_max": facts.memory_max.unwrap_or(0),
        "sentinels_watching": engine.channels.subscribers(Kind::Channel, b"__sentinel__:hello"),
    );
    if let Some(expiry_s) = facts.certificate_expiry_s {
        fields!(out, "certificate_expiry_time": expiry_s);
    }
    let deletions = engine.past.deletions.lock();
    if let Some(oldest) = deletions.all().iter().find(|deletion| deletion.hold.is_some()) {
        fields!(out, "recoverable_since_time": oldest.began_s());
    }
    drop(deletions);
    engine.command_log(LogKind::Slow, |log| {
        fields!(out, "slowlog_length": log.len());
        let recent = log.latest(1000).filter(|it| server.now.unix_ms / 1000 - it.unix_s < 3600);
        if let Some(entry) = recent.max_by_key(|entry| entry.value) {
            let name = entry.args.first().map(|name| shown(name, 32).to_uppercase());
            fields!(out,
                "slowest_command": name.unwrap_or_default(),
                "slowest_usec": entry.value,
                "slowest_user": entry.call.who.user,
                "slowest_addr": entry.call.who.addr,
            );
        }
    });
    fullest_output(server, out);
    for index in 0..engine.mailboxes.len() as u16 {
        let stats = engine.stats(index);
        let times = parts!("busy_usec": stats.busy_us(), "command_usec": stats.command_us);
        out.add(format!("loop{index}"), times);
    }
    cluster(engine, out);
}

/// Names the client whose pending output is closest to its hard limit.
fn fullest_output(server: &Observed, out: &mut Report) {
    let limit = |info: &ClientInfo| {
        let class = match () {
            () if info.has_flag(FLAG_REPLICA) => CLASS_REPLICA,
            () if info.has_flag(FLAG_PUBSUB) => CLASS_PUBSUB,
            () => CLASS_NORMAL,
        };
        server.runtime.settings.output_limits[class].hard_bytes
    };
    let percent =
        |info: &ClientInfo| (100 * info.output_bytes.load(Relaxed)).checked_div(limit(info));
    let clients = server.engine.clients.all();
    if let Some(info) = clients.iter().max_by_key(|info| percent(info)) {
        fields!(out,
            "fullest_output_addr": info.addr,
            "fullest_output_bytes": info.output_bytes.load(Relaxed),
            "fullest_output_limit": limit(info),
        );
    }
}

fn cluster(engine: &Engine, out: &mut Report) {
    let Some(view) = engine.cluster.handle().map(|handle| handle.view()) else { return };
    let [ok, pfail, fail] =
        [Health::Up, Health::Suspected, Health::Failed].map(|it| view.slots_with(it));
    let voters =
        view.nodes.iter().filter(|node| node.health == Health::Up && !node.ranges.is_empty());
    let moves = [Side::Export, Side::Import].map(|side| engine.cluster.running(side).len());
    fields!(out,
        "cluster_state": if view.is_ok { "ok" } else { "fail" },
        "cluster_slots_assigned": ok + pfail + fail,
        "cluster_slots_ok": ok,
        "cluster_slots_pfail": pfail,
        "cluster_slots_fail": fail,
        "cluster_known_nodes": view.nodes.len(),
        "cluster_size": view.size,
        "cluster_current_epoch": view.current_epoch,
        "cluster_other_voters": voters.filter(|node| node.id != view.me().id).count(),
        "cluster_migrations": moves[0] + moves[1] + view.migrating.len() + view.importing.len(),
    );
}

/// The default sections and `Health`, and with `commands` also `Commandstats`.
fn report(engine: &'static Engine, now: Now, commands: bool) -> Report {
    let sections = super::sections(engine)
        .iter()
        .filter(|it| it.shown != Shown::All || (commands && it.title == "Commandstats"));
    build(engine, now, &Vec::from_iter(sections), || survey(engine, Reach::Within(0)))
}

/// The present findings.
pub fn findings(engine: &'static Engine) -> Vec<Finding> {
    let now = engine.host.now();
    findings_in(engine, now, &report(engine, now, false))
}

fn findings_in(engine: &Engine, now: Now, report: &Report) -> Vec<Finding> {
    let deletions = &engine.past.deletions.lock().all().to_vec();
    let (unix_s, steady_s) = (now.unix_ms / 1000, now.steady_ms / 1000);
    find(&Evidence { report, recorder: &engine.past.recorder.lock(), deletions, unix_s, steady_s })
}

/// The text of `/metrics`.
pub fn scrape(engine: &'static Engine, format: Format) -> String {
    /// Databases that have a series even while they are empty, so that a flush shows as a drop.
    const DBS: u16 = 16;
    /// Time between two walks for `metrics-prefixes`, in milliseconds.
    const WALK_EVERY_MS: i64 = 600_000;
    let (now, runtime) = (engine.host.now(), engine.runtime().0);
    let mut report = report(engine, now, true);
    if engine.is_sentinel() {
        return Scrape::new(&report, format).finish();
    }
    for name in (0..runtime.databases.min(DBS)).map(|index| format!("db{index}")) {
        if report.get(&name).is_none() {
            report.add(name, parts!("keys": 0, "expires": 0));
        }
    }
    let mut scrape = Scrape::new(&report, format);
    scrape.findings(&findings_in(engine, now, &report));
    if runtime.settings.web.exports_latency {
        let names = engine.registry.rows().iter().map(|row| row.full_name.as_str());
        scrape.latencies(names.zip(&engine.all_stats().commands));
    }
    if runtime.settings.web.exports_prefixes && !engine.loading.is_on() {
        let groups = prefixes::usage(engine, 0, WALK_EVERY_MS).0.groups;
        scrape.prefixes(&groups[..groups.len().min(50)]);
    }
    scrape.finish()
}

/// Fails with the reason if an event loop is stuck.
pub fn liveness(engine: &Engine) -> Result<(), String> {
    let now = engine.host.now();
    (0..engine.mailboxes.len() as u16).try_for_each(|index| {
        let turned_ms = engine.stats(index).turned_ms;
        match (now.steady_ms - turned_ms).min((now.mono_us / 1000) as i64) {
            ..STUCK_MS => Ok(()),
            ms => Err(format!("event loop {index} has not turned for {} seconds", ms / 1000)),
        }
    })
}

/// Fails with the reason if the server should get no clients now.
pub fn readiness(engine: &Engine) -> Result<(), String> {
    liveness(engine)?;
    let (link, is_replica) = (engine.primary_link.view(), engine.primary_link.is_on());
    let silent_ms = engine.host.now().steady_ms - link.last_io_ms;
    Err(match () {
        () if engine.is_stopping() || engine.shutdown.is_on() => {
            "the server is shutting down".into()
        }
        () if engine.sentinel.get().is_some_and(|it| it.is_tilted()) => {
            "the sentinel is in TILT mode".into()
        }
        () if engine.loading.is_on() => "the server is loading its data".into(),
        () if is_replica && link.state != LinkState::Connected => {
            "the link to the primary is down".into()
        }
        () if is_replica && silent_ms > engine.runtime().0.settings.web.ready_lag_max_ms => {
            format!("the primary has been silent for {} seconds", silent_ms / 1000)
        }
        () if engine.cluster.handle().is_some_and(|it| !it.view().is_ok) => {
            "the cluster is down".into()
        }
        () => return Ok(()),
    })
}
