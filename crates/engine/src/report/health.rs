//! The report for machines and for the doctor: its section `Health`, the findings, a scrape, and the
//! probes. None of them waits for a shard.

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::{MonoTime, Now, SteadyTime};
use ochre_cluster::view::{Health, Node};
use ochre_config::special::{CLASS_NORMAL, CLASS_PUBSUB, CLASS_REPLICA};
use ochre_observe::findings::{Evidence, Finding, find, output_warning};
use ochre_observe::metrics::{Format, Scrape};
use ochre_observe::report::{Report, Table};
use ochre_observe::words::shown;
use ochre_observe::{fields, parts};
use ochre_pubsub::Kind;

use super::{Observed, Shown, build};
use crate::actions::primary_port::{Obstacle, Route, obstacle, route};
use crate::actions::survey::{Reach, survey};
use crate::actions::{group, restart};
use crate::engine::{Engine, LogKind};
use crate::maintenance::prefixes;
use crate::state::clients::{ClientInfo, FLAG_PRIMARY_PORT, FLAG_PUBSUB, FLAG_REPLICA};
use crate::state::primary_link::LinkState;
use crate::state::slot_migration::Side;
use crate::state::tracking::TableSize;

/// Time without a finished iteration after which an event loop counts as stuck, in milliseconds.
const STUCK_MS: i64 = 10_000;

pub(super) fn section(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let facts = &server.facts;
    let settings = &server.runtime.settings;

    // The container's limit may have changed since the start.
    let fixed_limits = [facts.system_memory, facts.address_space_max].into_iter().flatten();
    let limits = fixed_limits.map(|bytes| bytes as u64).chain(settings.container_limit);
    fields!(out,
        START_TIME: server.now.date_s(facts.started_s),
        PROCESS_MEMORY_MAX: limits.min().unwrap_or(0),
        CONTAINER_MEMORY_LIMIT: settings.container_limit.unwrap_or(0),
        TRACKING_TABLE_BYTES: engine.tracking.size(TableSize::default()).memory().max(0),
        SAVE_POINTS: settings.save_points.len(),
        SENTINELS_WATCHING: engine.channels.subscribers(Kind::Channel, b"__sentinel__:hello"),
    );
    credentials(server, out);
    if engine.saves.state().has_ignored_snapshot {
        fields!(out, IGNORED_SNAPSHOT_FILE: settings.shown(&settings.dbfilename).to_string());
    }

    let deletions = engine.diagnostics.deletions.lock();
    if let Some(oldest) = deletions.all().iter().find(|deletion| deletion.files.is_some()) {
        fields!(out, RECOVERABLE_SINCE_TIME: oldest.began_s());
    }
    drop(deletions);

    engine.command_log(LogKind::Slow, |log| {
        fields!(out, SLOWLOG_LENGTH: log.len());
        let recent = log.latest(1000).filter(|it| server.now.unix_ms.seconds() - it.unix_s < 3600);
        if let Some(entry) = recent.max_by_key(|entry| entry.value) {
            let name = entry.args.first().map(|name| shown(name, 32).to_uppercase());
            fields!(out,
                SLOWEST_COMMAND: name.unwrap_or_default(),
                SLOWEST_USEC: entry.value,
                SLOWEST_USER: entry.call.who.user,
                SLOWEST_ADDR: entry.call.who.addr,
            );
        }
    });

    symptoms(server, out);
    replication(server, out);
    super::group::add_risks(settings, out);
    pending_output(server, out);

    for index in 0..engine.mailboxes.len() as u16 {
        let stats = engine.stats(index);
        let times = parts!(BUSY_USEC: stats.busy_us(), COMMAND_USEC: stats.command_us);
        out.add_row(Table::LOOP, index, times);
    }
    cluster(engine, out);
}

/// Reports on the certificate and the password files. It is all of this section on a sentinel.
pub(super) fn credentials(server: &Observed, out: &mut Report) {
    if let Some(expiry_s) = server.facts.certificate_expiry_s {
        fields!(out, CERTIFICATE_EXPIRY_TIME: expiry_s);
    }
    if let Some(error) = server.engine.acl.password_file_error.lock().clone() {
        fields!(out, PASSWORD_FILE_ERROR: error);
    }
}

/// Reports what refuses or delays commands now, or is about to.
fn symptoms(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    fields!(out, BUSY_SCRIPTS: engine.scripts.busy_scripts().len());

    let delays = Vec::from_iter(engine.clients.all().iter().filter_map(|info| *info.delay.lock()));
    if let Some(longest) = delays.iter().min_by_key(|delay| delay.since_ms) {
        fields!(out,
            LONGEST_WAIT_REASON: longest.reason.name,
            LONGEST_WAIT_SECONDS: (server.now.steady_ms - longest.since_ms).max(0) / 1000,
            LONGEST_WAIT_CLIENTS: delays.iter().filter(|it| it.reason == longest.reason).count(),
        );
    }

    let loops = 0..engine.mailboxes.len() as u16;
    if let Some((at_ms, code)) = loops.filter_map(|index| engine.stats(index).last_refusal).max() {
        let seconds = (server.now.steady_ms - at_ms).max(0) / 1000;
        fields!(out, LAST_REFUSAL_CODE: code, LAST_REFUSAL_SECONDS_AGO: seconds);
    }
    if let Some((at_ms, limit)) = *engine.diagnostics.last_cut_off.lock() {
        let seconds = (server.now.steady_ms - at_ms).max(0) / 1000;
        fields!(out, LAST_CUT_OFF_LIMIT: limit, LAST_CUT_OFF_SECONDS_AGO: seconds);
    }
    if let Some(error) = engine.host.data_directory_error(&server.runtime.settings) {
        fields!(out, DATA_DIRECTORY_ERROR: error);
    }
    if let Some(bytes) = engine.host.data_directory_free_bytes() {
        fields!(out, DATA_DIRECTORY_FREE_BYTES: bytes);
    }
}

/// Reports what the replicas have gone through lately.
fn replication(server: &Observed, out: &mut Report) {
    let now_ms = server.now.steady_ms;
    let diagnostics = &server.engine.diagnostics;
    fields!(out,
        FULL_SYNCS_LAST_HOUR: diagnostics.full_syncs_since(now_ms - 3_600_000),
        HAS_SYNCED_A_REPLICA: i64::from(diagnostics.full_syncs_since(SteadyTime::MIN) > 0),
        MASTER_STREAM_LACKS_MEMORY: server.engine.primary_link.view().lacks_memory,
        MASTER_FAILED_SYNCS: server.engine.primary_link.view().failed_syncs,
    );
    if server.engine.primary_port.is_used() {
        let clients = server.engine.clients.all();
        let strays = clients.iter().filter(|it| it.has_flag(FLAG_PRIMARY_PORT) && it.is_sentinel());
        fields!(out, PRIMARY_PORT_SENTINELS: strays.count());
    }
    if let Some(copy) = &*server.engine.history.set_aside.lock() {
        fields!(out, SET_ASIDE_KEYS: copy.keys);
    }
    if let Some(at_ms) = restart::found_lacking_ms(server.engine) {
        fields!(out, LACKED_WRITES_SECONDS_AGO: (now_ms - at_ms).max(0) / 1000);
    }
}

/// Sums the pending output of all clients, and names the one that is closest to its limit.
fn pending_output(server: &Observed, out: &mut Report) {
    let limit = |info: &ClientInfo| {
        let class = if info.has_flag(FLAG_REPLICA) {
            CLASS_REPLICA
        } else if info.has_flag(FLAG_PUBSUB) {
            CLASS_PUBSUB
        } else {
            CLASS_NORMAL
        };
        let limit = &server.runtime.settings.output_limits[class];
        [limit.hard_bytes, limit.soft_bytes].into_iter().filter(|it| *it > 0).min().unwrap_or(0)
    };
    let percent =
        |info: &ClientInfo| 100 * info.output_bytes.load(Relaxed) / output_warning(limit(info));
    let clients = server.engine.clients.all();

    let readers = clients.iter().filter(|info| !info.has_flag(FLAG_REPLICA));
    let total: u64 = readers.map(|info| info.output_bytes.load(Relaxed)).sum();
    fields!(out, PENDING_OUTPUT_BYTES: total);

    if let Some(info) = clients.iter().max_by_key(|info| percent(info)) {
        fields!(out,
            FULLEST_OUTPUT_ADDR: info.addr,
            FULLEST_OUTPUT_BYTES: info.output_bytes.load(Relaxed),
            FULLEST_OUTPUT_LIMIT: limit(info),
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
        CLUSTER_STATE: if view.is_ok { "ok" } else { "fail" },
        CLUSTER_SLOTS_ASSIGNED: ok + pfail + fail,
        CLUSTER_SLOTS_OK: ok,
        CLUSTER_SLOTS_PFAIL: pfail,
        CLUSTER_SLOTS_FAIL: fail,
        CLUSTER_KNOWN_NODES: view.nodes.len(),
        CLUSTER_SIZE: view.size,
        CLUSTER_CURRENT_EPOCH: view.current_epoch,
        CLUSTER_OTHER_VOTERS: voters.filter(|node| node.id != view.me().id).count(),
        CLUSTER_MIGRATIONS: moves[0] + moves[1] + view.migrating.len() + view.importing.len(),
    );

    if let Some(address) = engine.cluster.coordinators.refusing_node() {
        fields!(out, CLUSTER_REFUSING_NODE: address);
    }

    let failed = Vec::from_iter(view.nodes.iter().filter(|node| node.health == Health::Failed));
    let has_replica =
        |id| view.nodes.iter().any(|it| it.primary == Some(id) && it.health == Health::Up);
    let lone = view.nodes.iter().filter(|node| !node.ranges.is_empty() && !has_replica(node.id));
    fields!(out, CLUSTER_FAILED_NODES: failed.len(), CLUSTER_LONE_PRIMARIES: lone.count());
    if let Some(node) = failed.first() {
        fields!(out, CLUSTER_FAILED_NODE: address_of(node));
    }

    if let Some((primary, host)) = view.shard_on_one_host() {
        fields!(out, CLUSTER_SHARED_SHARD: address_of(primary), CLUSTER_SHARED_HOST: host);
    }
}

fn address_of(node: &Node) -> String {
    let port = if node.port == 0 { node.tls_port } else { node.port };
    format!("{}:{port}", node.ip)
}

/// Builds a report with INFO's default sections and `Health`. With `is_scrape`, it also has
/// `Commandstats` and `Cache`.
fn report(engine: &'static Engine, now: Now, is_scrape: bool) -> Report {
    let sections = super::sections(engine).iter().filter(|it| match it.title {
        "Commandstats" | "Cache" => is_scrape,
        _ => it.shown != Shown::All,
    });
    build(engine, now, &Vec::from_iter(sections), || survey(engine, Reach::Within(0)).counts)
}

/// The problems that the health rules currently detect.
pub fn findings(engine: &'static Engine) -> Vec<Finding> {
    let now = engine.host.now();
    findings_in(engine, now, &report(engine, now, false))
}

fn findings_in(engine: &Engine, now: Now, report: &Report) -> Vec<Finding> {
    let deletions = &engine.diagnostics.deletions.lock().all().to_vec();
    let unix_s = now.unix_ms.seconds();
    let steady_s = now.steady_ms.second();
    find(&Evidence {
        report,
        recorder: &engine.diagnostics.recorder.lock(),
        deletions,
        unix_s,
        steady_s: steady_s.as_seconds(),
    })
}

/// The text of `/metrics`.
pub fn scrape(engine: &'static Engine, format: Format) -> String {
    /// Number of databases that have metrics even while empty, so that a flush shows as a drop.
    const DBS: u16 = 16;
    /// Time between two key scans for `metrics-prefixes`, in milliseconds.
    const WALK_EVERY_MS: i64 = 600_000;

    let now = engine.host.now();
    let runtime = engine.runtime();
    let mut report = report(engine, now, true);
    if engine.is_sentinel() {
        let mut scrape = Scrape::new(&report, format);
        scrape.findings(&findings_in(engine, now, &report));
        return scrape.finish();
    }

    for index in 0..runtime.databases.min(DBS) {
        let index = index.to_string();
        if !report.rows(Table::DB).any(|(id, _)| id == index) {
            report.add_row(Table::DB, index, parts!(KEYS: 0, EXPIRES: 0));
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

/// The reason why a liveness or readiness probe fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unhealthy {
    /// An event loop has not finished an iteration for too long.
    LoopStuck {
        /// The index of the event loop.
        index: u16,
        /// Seconds since its last iteration.
        seconds: i64,
    },
    /// The primary has sent nothing for this many seconds.
    PrimarySilent(i64),
    /// The server is shutting down.
    Stopping,
    /// The sentinel is in TILT mode.
    Tilted,
    /// The server is loading its data.
    Loading,
    /// The link to the primary is down.
    LinkDown,
    /// The cluster is down.
    ClusterDown,
    /// The node does not count towards the majority of its group yet.
    NoMember,
    /// The clients of `primary-port` reach no primary through this node.
    NoRoute,
    /// This node does not serve `primary-port` itself.
    NoPrimary(Obstacle),
    /// This node has no `primary-port`.
    NoPrimaryPort,
}

impl std::fmt::Display for Unhealthy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::LoopStuck { index, seconds } => {
                write!(f, "event loop {index} has not turned for {seconds} seconds")
            }
            Self::PrimarySilent(seconds) => {
                write!(f, "the primary has been silent for {seconds} seconds")
            }
            Self::Stopping => f.write_str("the server is shutting down"),
            Self::Tilted => f.write_str("the sentinel is in TILT mode"),
            Self::Loading => f.write_str("the server is loading its data"),
            Self::LinkDown => f.write_str("the link to the primary is down"),
            Self::NoMember => {
                f.write_str("the node does not count towards its group's majority yet")
            }
            Self::ClusterDown => f.write_str("the cluster is down"),
            Self::NoRoute => f.write_str("primary-port leads to no primary: see INFO replication"),
            Self::NoPrimary(obstacle) => f.write_str(obstacle.text()),
            Self::NoPrimaryPort => f.write_str("primary-port is not set"),
        }
    }
}

impl std::error::Error for Unhealthy {}

/// Fails if an event loop is stuck.
pub fn liveness(engine: &Engine) -> Result<(), Unhealthy> {
    let now = engine.host.now();
    for index in 0..engine.mailboxes.len() as u16 {
        let turned_ms = engine.stats(index).turned_ms;
        // `turned_ms` is 0 before the first iteration, so the monotonic clock bounds the time.
        let idle_ms = (now.steady_ms - turned_ms).min(now.mono_ms() - MonoTime::ZERO);
        if idle_ms >= STUCK_MS {
            return Err(Unhealthy::LoopStuck { index, seconds: idle_ms / 1000 });
        }
    }
    Ok(())
}

/// Fails if the server should get no clients now.
pub fn readiness(engine: &Engine) -> Result<(), Unhealthy> {
    liveness(engine)?;
    let link = engine.primary_link.view();
    let is_replica = engine.primary_link.is_on();
    let silent_ms = engine.host.now().steady_ms - link.last_io_ms;

    if engine.is_stopping() || engine.shutdown.is_on() {
        return Err(Unhealthy::Stopping);
    }
    if engine.sentinel.get().is_some_and(|sentinel| sentinel.is_tilted()) {
        return Err(Unhealthy::Tilted);
    }
    if engine.loading.is_on() {
        return Err(Unhealthy::Loading);
    }
    if is_replica && link.state != LinkState::Connected {
        return Err(Unhealthy::LinkDown);
    }
    if is_replica && silent_ms > engine.settings().web.ready_lag_max_ms {
        return Err(Unhealthy::PrimarySilent(silent_ms / 1000));
    }
    if engine.cluster.handle().is_some_and(|handle| !handle.view().is_ok) {
        return Err(Unhealthy::ClusterDown);
    }
    if !group::with(engine, |machine| machine.is_ready()) {
        return Err(Unhealthy::NoMember);
    }

    // Within `sync-timeout`, a client only sees a slow connect.
    let settings = &engine.settings();
    let now_ms = engine.host.now().steady_ms;
    if settings.has_primary_port()
        && matches!(route(engine, settings, now_ms), Route::Nowhere(_))
        && now_ms - engine.primary_port.routed_at.load(Relaxed) > settings.sync_timeout_ms
    {
        return Err(Unhealthy::NoRoute);
    }
    Ok(())
}

/// Fails unless this server serves the clients of its `primary-port` itself, without a relay.
pub fn primacy(engine: &Engine) -> Result<(), Unhealthy> {
    liveness(engine)?;
    let settings = &engine.settings();
    if !settings.has_primary_port() {
        return Err(Unhealthy::NoPrimaryPort);
    }

    let obstacle = obstacle(engine, settings, engine.host.now().steady_ms);
    obstacle.map_or(Ok(()), |obstacle| Err(Unhealthy::NoPrimary(obstacle)))
}
