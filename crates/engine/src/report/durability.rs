//! The sections about files and replicas.

use std::sync::atomic::Ordering;

use ochre_config::Compat;
use ochre_observe::report::{Report, Value};
use ochre_observe::{fields, parts};
use ochre_replication::lineage::{Point, Segment};

use super::Observed;
use crate::actions::{history, restart};
use crate::request::gate;
use crate::state::primary_link::{Divergence, Freshness, LinkState, Primary};
use crate::state::snapshots::Work;

pub(super) fn persistence(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let saves = engine.saves.state();
    let under_way = saves.running().is_some();
    let is_rewrite = saves.running() == Some(Work::Rewrite);
    let now_s = server.now.steady_ms / 1000;
    let aof = engine.host.aof_facts(engine);
    let (saved, keys) = if under_way { saves.progress } else { (0, 0) };
    let under_way = under_way && !is_rewrite;
    fields!(out,
        "loading": engine.loading.is_on(),
        "async_loading": engine.loading.is_aside(),
        "current_cow_peak": 0,
        "current_cow_size": 0,
        "current_cow_size_age": 0,
        "current_fork_perc": Value::Real(100.0 * saved as f64 / keys.max(1) as f64, 2),
        "current_save_keys_processed": saved,
        "current_save_keys_total": keys,
        "rdb_changes_since_last_save": engine.unsaved_changes(),
        "rdb_bgsave_in_progress": under_way,
        "rdb_last_save_time": server.now.date_s(saves.last_s),
        "rdb_last_bgsave_status": if engine.saves.has_failed() { "err" } else { "ok" },
        "rdb_last_bgsave_time_sec": saves.took_s.unwrap_or(-1),
        "rdb_current_bgsave_time_sec": if under_way { now_s - saves.began_s } else { -1 },
        "rdb_saves": saves.count,
        "rdb_last_cow_size": 0,
        "rdb_last_load_keys_expired": saves.expired_keys,
        "rdb_last_load_keys_loaded": saves.loaded_keys,
        "aof_enabled": aof.is_on,
        "aof_rewrite_in_progress": is_rewrite,
        "aof_rewrite_scheduled": saves.rewrite_scheduled,
        "aof_last_rewrite_time_sec": saves.rewrite_took_s.unwrap_or(-1),
        "aof_current_rewrite_time_sec": if is_rewrite { now_s - saves.began_s } else { -1 },
        "aof_last_bgrewrite_status": if saves.failed_rewrites > 0 { "err" } else { "ok" },
        "aof_rewrites": saves.rewrites,
        "aof_rewrites_consecutive_failures": saves.failed_rewrites,
        "aof_last_write_status": if engine.saves.aof_error().is_some() { "err" } else { "ok" },
        "aof_last_cow_size": 0,
        "module_fork_in_progress": 0,
        "module_fork_last_cow_size": 0,
    );
    if let Some(why) = engine.saves.aof_error() {
        fields!(out, "aof_last_write_error": why,);
    }
    let backup = &saves.backup;
    fields!(out,
        "backup_enabled": backup.enabled,
        "backup_in_progress": backup.in_progress,
        "backup_last_time": backup.last_s,
        "backup_last_status": if backup.error.is_empty() { "ok" } else { "err" },
        "backup_last_error": backup.error,
        "backup_last_size": backup.last_bytes,
        "backup_last_url": backup.last_url,
        "backup_next_time": backup.next_s,
    );
    if aof.is_on {
        fields!(out,
            "aof_current_size": aof.bytes,
            "aof_base_size": aof.base_bytes,
            "aof_pending_rewrite": saves.rewrite_scheduled,
            "aof_buffer_length": aof.unwritten_bytes,
            "aof_pending_bio_fsync": saves.is_syncing,
            "aof_delayed_fsync": saves.delayed_fsyncs,
        );
    }
    if let Some(progress) = engine.loading.progress() {
        fields!(out,
            "loading_start_time": server.now.date_s(progress.began_s),
            "loading_total_bytes": progress.total_bytes,
            "loading_rdb_used_mem": progress.used_memory,
            "loading_loaded_bytes": progress.loaded_bytes,
            "loading_loaded_perc": Value::Real(progress.percent(), 2),
            "loading_eta_seconds": progress.eta_s(now_s),
        );
    }
}

pub(super) fn replication(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let replicas = engine.replicas.all();
    let (start, end) = (engine.log.start(), engine.log.end());
    let now_ms = server.now.steady_ms;
    match engine.primary_link.primary() {
        Some(primary) => primary_link(server, &primary, out),
        None => fields!(out, "role": "master"),
    }
    fields!(out, "connected_slaves": replicas.len(),);
    let settings = &server.runtime.settings;
    if settings.min_replicas > 0 {
        let since = now_ms - settings.min_replicas_lag_ms;
        let good = replicas.iter().filter(|replica| replica.is_good(since)).count();
        fields!(out, "min_slaves_good_slaves": good,);
    }
    for (at, replica) in replicas.iter().enumerate() {
        let lag_ms = now_ms - replica.acknowledged_ms.load(Ordering::Relaxed);
        let mut line = parts!(
            "ip": replica.ip,
            "port": replica.port.load(Ordering::Relaxed),
            "state": replica.state(),
            "offset": replica.acknowledged.load(Ordering::Relaxed),
            "lag": lag_ms / 1000,
        );
        if let (Compat::Valkey9, Value::Parts(parts)) = (settings.compat, &mut line) {
            parts.push(("type".into(), "replica".into()));
        }
        out.add(format!("slave{at}"), line);
    }
    let lineage = history::lineage(engine);
    let (before, until) = match lineage.ancestors.first() {
        Some(Segment { id, end: Point::Logged(until) }) => (id.clone(), *until as i64 + 1),
        _ => ("0".repeat(40), -1),
    };
    if restart::is_yielding(engine, server.now.steady_ms) {
        fields!(out, "waiting_for_failover": 1,);
    }
    if let Some(copy) = &*engine.history.set_aside.lock() {
        fields!(out, "set_aside_file": copy.file, "set_aside_time": copy.unix_s,);
    }
    if settings.compat == Compat::Valkey9 {
        let waiting = replicas.iter().filter(|r| !r.online.load(Ordering::Relaxed)).count();
        fields!(out, "replicas_waiting_psync": waiting,);
    }
    fields!(out,
        "master_failover_state": engine.failover.name(),
        "master_replid": lineage.current.id,
        "master_replid2": before,
        "master_repl_offset": end,
        "second_repl_offset": until,
        "repl_backlog_active": engine.log.is_kept(),
        "repl_backlog_size": engine.log.limit(),
        "repl_backlog_first_byte_offset": if engine.log.is_kept() { start + 1 } else { 0 },
        "repl_backlog_histlen": end - start,
    );
}

/// Adds the fields that describe the link to the primary.
pub(super) fn primary_link(server: &Observed, primary: &Primary, out: &mut Report) {
    let engine = server.engine;
    let now_ms = server.now.steady_ms;
    let (view, replica) = (engine.primary_link.view(), &server.runtime.settings.replica);
    let up = view.state == LinkState::Connected;
    // Sentinels promote the replica with the highest offset, which must not be an emptied one.
    let applied = if view.freshness == Freshness::Unrelated { 0 } else { engine.log.end() };
    let received = if up { view.received } else { applied };
    fields!(out,
        "role": "slave",
        "master_host": primary.host,
        "master_port": primary.port,
        "master_link_status": if up { "up" } else { "down" },
        "master_last_io_seconds_ago": if up { (now_ms - view.last_io_ms).max(0) / 1000 } else { -1 },
        "master_sync_in_progress": view.state == LinkState::Sync,
        "slave_read_repl_offset": received,
        "slave_repl_offset": applied,
    );
    if let Some(incoming) = view.incoming {
        let total = incoming.total_bytes.unwrap_or(0);
        let percent = 100.0 * incoming.read_bytes as f64 / total.max(1) as f64;
        fields!(out,
            "master_sync_total_bytes": total,
            "master_sync_read_bytes": incoming.read_bytes,
            "master_sync_left_bytes": total as i64 - incoming.read_bytes as i64,
            "master_sync_perc": Value::Real(if total > 0 { percent } else { 0.0 }, 2),
            "master_sync_last_io_seconds_ago": (now_ms - view.last_io_ms).max(0) / 1000,
        );
    }
    if !up {
        let since = if view.down_since_ms > 0 { (now_ms - view.down_since_ms) / 1000 } else { -1 };
        fields!(out, "master_link_down_since_seconds": since,);
    }
    if view.holds_out {
        fields!(out, "master_lost_history": "yes",);
    }
    if gate::disk_error(engine, &server.runtime.settings).is_some() {
        // Unlike a primary, a replica keeps applying writes, so its copy on disk becomes stale.
        let why = engine.saves.aof_error().unwrap_or("the last snapshot failed".to_owned());
        fields!(out, "replica_disk_error": why,);
    }
    let divergence = engine.primary_link.divergence();
    if let Some(Divergence { offset, reason }) = &divergence {
        fields!(out, "replica_diverged_at_offset": offset, "replica_diverged_reason": reason,);
    }
    // Sentinels of all families promote the replica with the lowest priority above 0.
    let is_last_resort = divergence.is_some() && replica.priority != 0;
    fields!(out,
        "slave_priority": if is_last_resort { i32::MAX as _ } else { replica.priority },
        "slave_read_only": replica.read_only,
        "replica_announced": replica.announced,
    );
}
