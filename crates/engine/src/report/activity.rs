//! The sections about clients, commands and keys.

use std::sync::atomic::Ordering;

use ochre_acl::Reason;
use ochre_base::lock_waits;
use ochre_config::Compat;
use ochre_observe::report::{Report, Value};
use ochre_observe::{fields, parts};
use ochre_pubsub::Kind;

use super::Observed;
use crate::state::clients::{ClientInfo, FLAG_BLOCKED};
use crate::state::pause::Pause;

pub(super) fn clients(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let all = engine.clients.all();
    let largest =
        |pick: fn(&ClientInfo) -> u64| all.iter().map(|info| pick(info)).max().unwrap_or(0);
    let watching = all.iter().filter(|info| info.watching.load(Ordering::Relaxed) > 0).count();
    let timed = all.iter().filter(|info| info.has_flag(FLAG_BLOCKED)).count();
    let now = server.now.steady_ms;
    let (reason, until_ms) = engine.pauses.reason();
    let (kind, reason) = match engine.pause(now) {
        Pause::Off if engine.migrations.hold_slots() => ("write", "slot_migration_in_progress"),
        Pause::Off => ("none", "none"),
        Pause::Write => ("write", reason),
        Pause::All => ("all", reason),
    };
    let left = if kind == "none" { 0 } else { (until_ms - now).max(0) };
    fields!(out,
        "connected_clients": all.len().saturating_sub(engine.replicas.count()),
        "cluster_connections": engine.cluster.links().0,
        "maxclients": server.runtime.settings.maxclients,
        "client_recent_max_input_buffer": largest(|i| i.query_bytes.load(Ordering::Relaxed)),
        "client_recent_max_output_buffer": largest(|i| i.output_bytes.load(Ordering::Relaxed)),
        "blocked_clients": engine.blocked.load(Ordering::Relaxed),
        "tracking_clients": engine.tracking.clients.load(Ordering::Relaxed),
        "pubsub_clients": engine.pubsub_clients.load(Ordering::Relaxed),
        "watching_clients": watching,
        "clients_in_timeout_table": timed,
        "total_watched_keys": all.iter().map(|i| i.watching.load(Ordering::Relaxed)).sum::<u32>(),
        "total_blocking_keys": server.keys.awaited.0,
        "total_blocking_keys_on_nokey": server.keys.awaited.1,
        "paused_reason": reason,
        "paused_actions": kind,
        "paused_timeout_milliseconds": left,
    );
}

pub(super) fn threads(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let clients = engine.clients.all();
    for index in 0..engine.mailboxes.len() as u16 {
        let own = clients.iter().filter(|info| info.event_loop == index).count();
        let (reads, writes) = {
            let stats = engine.stats(index);
            (stats.reads, stats.writes)
        };
        let counts = parts!("clients": own, "reads": reads, "writes": writes);
        out.add(format!("io_thread_{index}"), counts);
    }
}

pub(super) fn stats(server: &Observed, out: &mut Report) {
    let stats = &server.stats;
    let engine = server.engine;
    let rates = engine.rates();
    let denied = |reason| engine.acl.denied(reason);
    let now_ms = server.now.steady_ms;
    let (exceeding_ms, exceeded_ms) = engine.over_maxmemory.lock().lengths_ms(now_ms);
    fields!(out,
        "total_connections_received": stats.connections,
        "total_commands_processed": stats.total_commands,
        "instantaneous_ops_per_sec": rates.commands,
        "total_net_input_bytes": stats.net_in,
        "total_net_output_bytes": stats.net_out,
        "total_net_repl_input_bytes": engine.replicas.bytes_in.load(Ordering::Relaxed),
        "total_net_repl_output_bytes": engine.replicas.bytes_out.load(Ordering::Relaxed),
        "instantaneous_input_kbps": Value::Real(rates.net_in as f64 / 1024.0, 2),
        "instantaneous_output_kbps": Value::Real(rates.net_out as f64 / 1024.0, 2),
        "instantaneous_input_repl_kbps": Value::Real(rates.repl_in as f64 / 1024.0, 2),
        "instantaneous_output_repl_kbps": Value::Real(rates.repl_out as f64 / 1024.0, 2),
        "rejected_connections": stats.rejected_connections,
        "tls_handshake_failures": stats.tls_handshake_failures,
        "sync_full": engine.replicas.full.load(Ordering::Relaxed),
        "sync_partial_ok": engine.replicas.partial.load(Ordering::Relaxed),
        "sync_partial_err": engine.replicas.refused.load(Ordering::Relaxed),
        "expired_keys": stats.expired_keys,
        "expired_subkeys": stats.expired_fields,
        "expired_fields": stats.expired_fields,
        "expired_stale_perc": Value::Real(0.0, 2),
        "expired_time_cap_reached_count": stats.expire_time_cap_reached,
        "expire_cycle_cpu_milliseconds": stats.expire_cycle_us / 1000,
        "evicted_keys": stats.evicted_keys,
        "evicted_clients": stats.evicted_clients,
        "evicted_scripts": server.engine.scripts.facts().evicted,
        "total_eviction_exceeded_time": exceeded_ms,
        "current_eviction_exceeded_time": exceeding_ms,
        "keyspace_hits": stats.keyspace_hits,
        "keyspace_misses": stats.keyspace_misses,
        "pubsub_channels": engine.channels.count(Kind::Channel),
        "pubsub_patterns": engine.channels.count(Kind::Pattern),
        "pubsubshard_channels": engine.channels.count(Kind::Shard),
        "latest_fork_usec": 0,
        "total_forks": 0,
        "migrate_cached_sockets": server.engine.host.migrate_connections(),
        "slave_expires_tracked_keys": stats.own_keys,
        "active_defrag_hits": stats.defrag.hits,
        "active_defrag_misses": stats.defrag.misses,
        "active_defrag_key_hits": stats.defrag.key_hits,
        "active_defrag_key_misses": stats.defrag.key_misses,
        "total_active_defrag_time": stats.defrag.finished_ms + stats.defrag.current_ms,
        "current_active_defrag_time": stats.defrag.current_ms,
        "tracking_total_keys": server.keys.tracked.0,
        "tracking_total_items": server.keys.tracked.1,
        "tracking_total_prefixes": engine.tracking.prefixes.count(),
        "unexpected_error_replies": engine.replicas.stream_errors.load(Ordering::Relaxed),
        "total_error_replies": stats.error_replies,
        "dump_payload_sanitizations": 0,
        "shard_lock_waits_usec": lock_waits::FOR_OTHERS.text(),
        "snapshot_lock_waits_usec": lock_waits::FOR_WALKER.text(),
        "slow_command_handovers": engine.handovers.load(Ordering::Relaxed),
        "held_up_commands": stats.held_up_commands,
        "held_up_usec_sum": stats.held_up_us,
        "held_up_usec_max": stats.held_up_us_max,
        "total_reads_processed": stats.reads,
        "total_writes_processed": stats.writes,
        "io_threaded_reads_processed": 0,
        "io_threaded_writes_processed": 0,
        "client_query_buffer_limit_disconnections": stats.query_limit_disconnections,
        "client_output_buffer_limit_disconnections": stats.output_limit_disconnections,
        "reply_buffer_shrinks": 0,
        "reply_buffer_expands": 0,
        "eventloop_cycles": stats.cycles,
        "eventloop_duration_sum": stats.cycle_us,
        "eventloop_duration_cmd_sum": stats.command_us,
        "instantaneous_eventloop_cycles_per_sec": rates.cycles,
        "instantaneous_eventloop_duration_usec": stats.cycle_us / stats.cycles.max(1),
        "acl_access_denied_auth": denied(Reason::Auth),
        "acl_access_denied_cmd": denied(Reason::Command),
        "acl_access_denied_key": denied(Reason::Key),
        "acl_access_denied_channel": denied(Reason::Channel),
        "acl_access_denied_tls_cert": denied(Reason::TlsCert),
        "acl_access_denied_db": denied(Reason::Database),
    );
}

pub(super) fn commandstats(server: &Observed, out: &mut Report) {
    for (row, stats) in server.engine.registry.rows().iter().zip(&server.stats.commands) {
        if stats.calls == 0 && stats.rejected == 0 {
            continue;
        }
        let per_call = stats.time_ns as f64 / 1000.0 / stats.calls.max(1) as f64;
        let counts = parts!(
            "calls": stats.calls,
            "usec": stats.time_ns / 1000,
            "usec_per_call": Value::Real(per_call, 2),
            "rejected_calls": stats.rejected,
            "failed_calls": stats.failed,
        );
        out.add(format!("cmdstat_{}", row.full_name), counts);
    }
}

pub(super) fn errorstats(server: &Observed, out: &mut Report) {
    for (code, count) in &server.stats.errors {
        out.add(format!("errorstat_{code}"), parts!("count": count));
    }
}

/// Reading a histogram is slow, so the line of a command without new calls is reused.
pub(super) fn latencystats(server: &Observed, out: &mut Report) {
    let (engine, wanted) = (server.engine, &server.runtime.settings.latency_percentiles);
    let mut known = std::mem::take(&mut *engine.percentiles.lock());
    for (row, stats) in engine.registry.rows().iter().zip(&server.stats.commands) {
        if stats.calls == 0 {
            continue;
        }
        let state = [stats.calls, stats.time_ns, server.runtime_version];
        if known.get(&row.id).is_none_or(|(then, _)| *then != state) {
            let Some(histogram) = engine.histogram(row) else { continue };
            let us = |percent: f64| histogram.value_at_quantile(percent / 100.0) as f64 / 1000.0;
            let parts = wanted.iter().map(|p| (format!("p{p}").into(), Value::Real(us(*p), 3)));
            known.insert(row.id, (state, Value::Parts(parts.collect())));
        }
        out.add(format!("latency_percentiles_usec_{}", row.full_name), known[&row.id].1.clone());
    }
    *engine.percentiles.lock() = known;
}

pub(super) fn cluster(server: &Observed, out: &mut Report) {
    fields!(out, "cluster_enabled": server.engine.cluster.is_on());
    if server.engine.cluster.is_on() {
        fields!(out, "cluster_hidden_keys": server.keys.hidden);
    }
}

pub(super) fn keyspace(server: &Observed, out: &mut Report) {
    let volatile = match server.runtime.settings.compat {
        Compat::Valkey9 => "keys_with_volatile_items",
        _ => "subexpiry",
    };
    for db in server.keys.dbs.iter().filter(|db| db.keys > 0) {
        let counts = parts!(
            "keys": db.keys,
            // The count of TTLs includes keys of hidden slots.
            "expires": db.expires.min(db.keys),
            "avg_ttl": db.ttl_sum_ms / db.ttl_samples.max(1),
            volatile: db.volatile_hashes.min(db.keys),
        );
        out.add(format!("db{}", db.index), counts);
    }
}
