//! The sections about files and replicas.

use std::sync::atomic::Ordering;

use ochre_base::clock::MonoTime;
use ochre_base::clock::SteadyTime;
use ochre_config::Compat;
use ochre_observe::report::{Part, Report, Table, Value};
use ochre_observe::{fields, parts};
use ochre_replication::lineage::{Point, Segment};

use super::Observed;
use crate::actions::primary_port::{Route, route};
use crate::actions::{group, history, restart};
use crate::request::gate;
use crate::state::clients::FLAG_RELAYED;
use crate::state::primary_link::{Divergence, Freshness, LinkState, Primary};
use crate::state::snapshots::Work;

pub(super) fn persistence(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    // A rewrite turns the AOF on. In this order, that rewrite cannot be missed.
    let aof = engine.host.aof_facts(engine);
    let saves = engine.saves.state();
    let under_way = saves.running().is_some();
    let is_rewrite = saves.running() == Some(Work::Rewrite);
    let now_s = server.now.steady_ms.second();
    let (saved, keys) = if under_way { saves.progress } else { (0, 0) };
    let under_way = under_way && !is_rewrite;

    // After a full synchronization or CONFIG SET, the AOF waits for its first rewrite.
    let is_starting = server.runtime.settings.append_only && !aof.is_on && !engine.loading.is_on();
    let is_enabled = aof.is_on || is_starting;
    let is_scheduled = saves.rewrite_scheduled || (is_starting && !is_rewrite);

    fields!(out,
        LOADING: engine.loading.is_on(),
        ASYNC_LOADING: engine.loading.is_async(),
        CURRENT_COW_PEAK: 0,
        CURRENT_COW_SIZE: 0,
        CURRENT_COW_SIZE_AGE: 0,
        CURRENT_FORK_PERC: Value::Real(100.0 * saved as f64 / keys.max(1) as f64, 2),
        CURRENT_SAVE_KEYS_PROCESSED: saved,
        CURRENT_SAVE_KEYS_TOTAL: keys,
        RDB_CHANGES_SINCE_LAST_SAVE: engine.unsaved_changes(),
        RDB_BGSAVE_IN_PROGRESS: under_way,
        RDB_LAST_SAVE_TIME: server.now.date_s(saves.last_s),
        RDB_LAST_BGSAVE_STATUS: if engine.saves.has_failed() { "err" } else { "ok" },
        RDB_LAST_BGSAVE_TIME_SEC: saves.took_s.unwrap_or(-1),
        RDB_CURRENT_BGSAVE_TIME_SEC: if under_way { now_s - saves.began_s } else { -1 },
        RDB_SAVES: saves.count,
        RDB_LAST_COW_SIZE: 0,
        RDB_LAST_LOAD_KEYS_EXPIRED: saves.expired_keys,
        RDB_LAST_LOAD_KEYS_LOADED: saves.loaded_keys,
        AOF_ENABLED: is_enabled,
        AOF_REWRITE_IN_PROGRESS: is_rewrite,
        AOF_REWRITE_SCHEDULED: is_scheduled,
        AOF_LAST_REWRITE_TIME_SEC: saves.rewrite_took_s.unwrap_or(-1),
        AOF_CURRENT_REWRITE_TIME_SEC: if is_rewrite { now_s - saves.began_s } else { -1 },
        AOF_LAST_BGREWRITE_STATUS: if saves.failed_rewrites > 0 { "err" } else { "ok" },
        AOF_REWRITES: saves.rewrites,
        AOF_REWRITES_CONSECUTIVE_FAILURES: saves.failed_rewrites,
        AOF_LAST_WRITE_STATUS: if engine.saves.aof_error().is_some() { "err" } else { "ok" },
        AOF_LAST_COW_SIZE: 0,
        MODULE_FORK_IN_PROGRESS: 0,
        MODULE_FORK_LAST_COW_SIZE: 0,
    );
    if let Some(why) = engine.saves.aof_error() {
        fields!(out, AOF_LAST_WRITE_ERROR: why,);
    }
    let backup = &saves.backup;
    fields!(out,
        BACKUP_ENABLED: backup.enabled,
        BACKUP_IN_PROGRESS: backup.in_progress,
        BACKUP_LAST_TIME: backup.last_s,
        BACKUP_LAST_STATUS: if backup.error.is_empty() { "ok" } else { "err" },
        BACKUP_LAST_ERROR: backup.error,
        BACKUP_LAST_SIZE: backup.last_bytes,
        BACKUP_LAST_URL: backup.last_url,
        BACKUP_NEXT_TIME: backup.next_s,
    );
    if is_enabled {
        fields!(out,
            AOF_CURRENT_SIZE: aof.bytes,
            AOF_BASE_SIZE: aof.base_bytes,
            AOF_PENDING_REWRITE: is_scheduled,
            AOF_BUFFER_LENGTH: aof.unwritten_bytes,
            AOF_PENDING_BIO_FSYNC: saves.is_syncing,
            AOF_DELAYED_FSYNC: saves.delayed_fsyncs,
        );
    }
    if let Some(progress) = engine.loading.progress() {
        fields!(out,
            LOADING_START_TIME: server.now.date_s(progress.began_s),
            LOADING_TOTAL_BYTES: progress.total_bytes,
            LOADING_RDB_USED_MEM: progress.used_memory,
            LOADING_LOADED_BYTES: progress.loaded_bytes,
            LOADING_LOADED_PERC: Value::Real(progress.percent(), 2),
            LOADING_ETA_SECONDS: progress.eta_s(now_s),
        );
    }
}

pub(super) fn replication(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let replicas = engine.replicas.all();
    let start = engine.log.start();
    let end = engine.log.end();
    let now_ms = server.now.steady_ms;

    match engine.primary_link.primary() {
        Some(primary) => primary_link(server, &primary, out),
        None => fields!(out, ROLE: "master"),
    }

    fields!(out, CONNECTED_SLAVES: replicas.len(),);
    let settings = &server.runtime.settings;
    if settings.min_replicas > 0 {
        let since = now_ms - settings.min_replicas_lag_ms;
        let good = replicas.iter().filter(|replica| replica.is_good(since)).count();
        fields!(out, MIN_SLAVES_GOOD_SLAVES: good,);
    }

    for (at, replica) in replicas.iter().enumerate() {
        let lag_ms = now_ms - replica.acknowledged_ms.load(Ordering::Relaxed);
        let mut line = parts!(
            IP: replica.ip,
            PORT: replica.port.load(Ordering::Relaxed),
            STATE: replica.state(),
            OFFSET: replica.acknowledged.load(Ordering::Relaxed),
            LAG: lag_ms / 1000,
        );
        if settings.compat == Compat::Valkey9 {
            line.push_part(Part::TYPE, "replica".into());
        }
        out.add_row(Table::SLAVE, at, line);
    }

    let lineage = history::lineage(engine);
    let (before, until) = match lineage.ancestors.first() {
        Some(Segment { id, end: Point::Logged(until) }) => (id.clone(), *until as i64 + 1),
        _ => ("0".repeat(40), -1),
    };

    if restart::is_yielding(engine, server.now.steady_ms) {
        fields!(out, WAITING_FOR_FAILOVER: 1,);
    }
    if engine.group.is_on() {
        sync_group(server, out);
    }
    if !settings.group_peers.is_empty() {
        super::group::add(server, out);
    }
    if settings.has_primary_port() {
        primary_port(server, out);
    }
    if let Some(copy) = &*engine.history.set_aside.lock() {
        fields!(out, SET_ASIDE_FILE: copy.file, SET_ASIDE_TIME: copy.unix_s,);
    }
    if settings.compat == Compat::Valkey9 {
        let waiting = replicas.iter().filter(|r| !r.online.load(Ordering::Relaxed)).count();
        fields!(out, REPLICAS_WAITING_PSYNC: waiting,);
    }

    fields!(out,
        MASTER_FAILOVER_STATE: engine.failover.name(),
        MASTER_REPLID: lineage.current.id,
        MASTER_REPLID2: before,
        MASTER_REPL_OFFSET: end,
        SECOND_REPL_OFFSET: until,
        REPL_BACKLOG_ACTIVE: engine.log.is_kept(),
        REPL_BACKLOG_SIZE: engine.log.limit(),
        REPL_BACKLOG_FIRST_BYTE_OFFSET: if engine.log.is_kept() { start + 1 } else { 0 },
        REPL_BACKLOG_HISTLEN: end - start,
    );
}

/// Adds the fields of `primary-port`.
fn primary_port(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let now_ms = server.now.steady_ms;
    let route = route(engine, &server.runtime.settings, now_ms);

    let clients = engine.clients.all();
    fields!(out,
        PRIMARY_PORT_STATE: match route {
            Route::Here => "serving",
            Route::Relay(_) => "relaying",
            Route::Nowhere(_) => "waiting",
        },
        PRIMARY_PORT_RELAYED_CLIENTS: clients.iter().filter(|it| it.has_flag(FLAG_RELAYED)).count(),
    );

    if let Route::Nowhere(obstacle) = route {
        let problem = engine.primary_port.link(engine.primary_link.version()).problem;
        let waited_ms = now_ms - engine.primary_port.routed_at.load(Ordering::Relaxed);
        let uptime_ms = server.now.mono_ms() - MonoTime::ZERO;
        fields!(out,
            PRIMARY_PORT_WAIT_SECONDS: waited_ms.min(uptime_ms) / 1000,
            PRIMARY_PORT_WAIT_REASON: problem.unwrap_or_else(|| obstacle.text().to_owned()),
        );
    }
}

/// Adds the fields of synchronous replication.
fn sync_group(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let summary = group::with(engine, |machine| machine.summary());
    let state = if history::is_empty_and_alone(engine) { "empty" } else { summary.state };
    fields!(out, SYNC_STATE: state);

    if let Some(status) = summary.status {
        fields!(out,
            SYNC_ID: status.id.to_string(),
            SYNC_GROUP: status.group.map(|group| group.to_string()).unwrap_or_default(),
            SYNC_TERM: status.position.term,
            SYNC_OFFSET: status.position.offset,
        );
        if status.acknowledged > status.position && !summary.has_started_diverged {
            fields!(out, SYNC_ACKNOWLEDGED: status.acknowledged.to_string());
        }
    }

    if let Some(leadership) = summary.leadership {
        let replicas = engine.replicas.all();
        fields!(out,
            SYNC_COMMIT_OFFSET: leadership.commit_offset,
            SYNC_OPEN_MOVES: engine.group.membership().map_or(0, |membership| membership.slots.moves.len()),
            SYNC_VOLATILE_MEMBERS: summary.volatile_members,
            SYNC_OTHER_REPLICAS: replicas.iter().filter(|it| it.group_link.is_none()).count(),
        );
    }

    if let Some(reason) = &summary.refusal {
        fields!(out, SYNC_REFUSAL: reason);
    }

    fields!(out, SYNC_MEMBERS: summary.members.len(), SYNC_MISSING: summary.missing);
    for (at, (member, state)) in summary.members.iter().enumerate() {
        let line = parts!(
            ID: member.id.to_string(),
            ADDRESS: member.address.to_string(),
            STATE: state.name(),
        );
        out.add_row(Table::SYNC_NODE, at, line);
    }
}

/// Adds the fields that describe the link to the primary.
pub(super) fn primary_link(server: &Observed, primary: &Primary, out: &mut Report) {
    let engine = server.engine;
    let now_ms = server.now.steady_ms;
    let view = engine.primary_link.view();
    let replica = &server.runtime.settings.replica;
    let up = view.state == LinkState::Connected;
    // Sentinels promote the replica with the highest offset, which must not be an emptied one.
    let applied = if view.freshness == Freshness::Unrelated { 0 } else { engine.log.end() };
    let received = if up { view.received } else { applied };

    fields!(out,
        ROLE: "slave",
        MASTER_HOST: primary.host,
        MASTER_PORT: primary.port,
        MASTER_LINK_STATUS: if up { "up" } else { "down" },
        MASTER_LAST_IO_SECONDS_AGO: if up { (now_ms - view.last_io_ms).max(0) / 1000 } else { -1 },
        MASTER_SYNC_IN_PROGRESS: view.state == LinkState::Sync,
        SLAVE_READ_REPL_OFFSET: received,
        SLAVE_REPL_OFFSET: applied,
    );

    if let Some(incoming) = view.incoming {
        let total = incoming.total_bytes.unwrap_or(0);
        let percent = 100.0 * incoming.read_bytes as f64 / total.max(1) as f64;
        fields!(out,
            MASTER_SYNC_TOTAL_BYTES: total,
            MASTER_SYNC_READ_BYTES: incoming.read_bytes,
            MASTER_SYNC_LEFT_BYTES: total as i64 - incoming.read_bytes as i64,
            MASTER_SYNC_PERC: Value::Real(if total > 0 { percent } else { 0.0 }, 2),
            MASTER_SYNC_LAST_IO_SECONDS_AGO: (now_ms - view.last_io_ms).max(0) / 1000,
        );
    }

    if !up {
        let since = if view.down_since_ms > SteadyTime::ZERO {
            (now_ms - view.down_since_ms) / 1000
        } else {
            -1
        };
        fields!(out, MASTER_LINK_DOWN_SINCE_SECONDS: since,);
        if !matches!(view.freshness, Freshness::At(_)) {
            fields!(out, MASTER_NEVER_SYNCED: "yes");
        }
    }
    if view.keeps_data {
        fields!(out, MASTER_LOST_HISTORY: "yes",);
    }

    if gate::disk_error(engine, &server.runtime.settings).is_some() {
        // Unlike a primary, a replica keeps applying writes, so its copy on disk becomes stale.
        let why = engine.saves.aof_error().unwrap_or("the last snapshot failed".to_owned());
        fields!(out, REPLICA_DISK_ERROR: why,);
    }
    let divergence = engine.primary_link.divergence();
    if let Some(Divergence { offset, reason }) = &divergence {
        fields!(out, REPLICA_DIVERGED_AT_OFFSET: offset, REPLICA_DIVERGED_REASON: reason,);
    }

    // Sentinels of all families promote the replica with the lowest priority above 0.
    let priority = if engine.is_unelectable() { 0 } else { replica.priority };
    let is_last_resort = divergence.is_some() && priority != 0;
    fields!(out,
        SLAVE_PRIORITY: if is_last_resort { i32::MAX as _ } else { priority },
        SLAVE_READ_ONLY: replica.read_only || engine.group.is_on(),
        REPLICA_ANNOUNCED: replica.announced,
    );
}
