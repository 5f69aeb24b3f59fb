//! INFO: every section with Redis' field names, from the statistics of all event loops.
//!
//! Fields of missing subsystems have the value of an idle Redis, so that tools that read INFO keep
//! working.

mod durability;

use std::fmt::Write;
use std::sync::atomic::Ordering;

use ochre_acl::Reason;
use ochre_base::lock_waits;
use ochre_command::Result;
use ochre_command::args::is;
use ochre_command::spec::{Categories, Flags, Group};
use ochre_config::{Compat, VALKEY};
use ochre_keyspace::lazyfree;
use ochre_observe::stats::LoopStats;
use ochre_pubsub::Kind;

use crate::commands::keysizes::{self, KeySizes};
use crate::commands::memory::Buffers;
use crate::commands::module::BUILT_IN;
use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::host::Facts;
use crate::state::pause::Pause;
use crate::state::registry::Row;

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::new(
    "info",
    -1,
    Flags::LOADING.union(Flags::STALE).union(Flags::WALKS_SHARDS),
    Group::Server,
    info,
)
.also(Categories::DANGEROUS)
.docs("1.0.0", "Describes the server and its numbers.", "O(1)", "[section [section ...]]")
.tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])];

/// Sections in their order, and whether INFO without arguments shows them.
const SECTIONS: &[(&str, bool)] = &[
    ("server", true),
    ("clients", true),
    ("memory", true),
    ("persistence", true),
    ("threads", true),
    ("stats", true),
    ("replication", true),
    ("cpu", true),
    ("modules", true),
    ("commandstats", false),
    ("errorstats", true),
    ("latencystats", false),
    ("cluster", true),
    ("keyspace", true),
    ("keysizes", false),
];

/// Statistics collected once for the requested INFO sections. Unneeded fields stay zero.
struct Numbers<'a> {
    facts: Facts,
    stats: LoopStats,
    cx: &'a Context<'a>,
    dbs: Vec<DbNumbers>,
    /// Number of tracked keys, and of registrations on them.
    tracked: (usize, usize),
    /// Number of keys with blocked clients, and of those whose deletion also unblocks.
    awaited: (usize, usize),
    overhead: usize,
    /// Free bytes in the arenas of the databases.
    arena_free: usize,
    /// Keys of slots that other shards own.
    hidden_keys: usize,
    used: usize,
    sizes: KeySizes,
}

#[derive(Debug, Default, Clone)]
struct DbNumbers {
    keys: usize,
    expires: usize,
    /// Hashes with field TTLs.
    volatile_hashes: usize,
    ttl_sum_ms: i64,
    ttl_samples: i64,
}

fn info(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let mut wanted: Vec<&str> = SECTIONS
        .iter()
        .filter(|(name, by_default)| {
            let all = |word: &&&[u8]| is(word, "all") || is(word, "everything");
            let default = args.len() == 1 || args[1..].iter().any(|word| is(word, "default"));
            (default && *by_default)
                || args[1..].iter().any(|word| is(word, name))
                || args[1..].iter().any(|word| all(&word))
        })
        .map(|(name, _)| *name)
        .collect();
    cx.flush_counts();
    let by_name = args[1..].iter().any(|word| is(word, "keysizes"));
    if !by_name && wanted.last() == Some(&"keysizes") && !keysizes::is_cheap(cx) {
        wanted.pop();
    }
    let text = render(cx, &wanted);
    cx.reply().verbatim(*b"txt", text);
    Ok(())
}

fn render(cx: &mut Context<'_>, wanted: &[&str]) -> String {
    // Measure before the reply allocates.
    let used = ochre_base::memory::note_peak();
    let wants = |names: &[&str]| names.iter().any(|name| wanted.contains(name));
    let (has_keyspace, has_memory) = (wants(&["keyspace"]), wants(&["memory"]));
    let has_tracked = wants(&["stats"]);
    // Keys are awaited only while clients are blocked.
    let has_awaited = wants(&["clients"]) && cx.engine.blocked.load(Ordering::Relaxed) > 0;
    let now = cx.worker.now.unix_ms;
    let (mut dbs, mut overhead, mut arena_free) = (Vec::new(), 0, 0);
    let (mut tracked, mut awaited) = ((0, 0), (0, 0));
    let (has_hidden, mut hidden_keys) = (wants(&["cluster"]) && cx.engine.cluster.is_on(), 0);
    if has_keyspace || has_memory || has_tracked || has_awaited || has_hidden {
        let hidden = cx.worker.hidden_slots(cx.engine);
        cx.each_shard(|shard| {
            if has_tracked {
                let (keys, items) = shard.tracked();
                tracked = (tracked.0 + keys, tracked.1 + items);
            }
            if has_awaited {
                awaited = (awaited.0 + shard.awaited_keys(), awaited.1 + shard.keys_missed());
            }
            for (index, db) in shard.dbs() {
                if has_memory {
                    overhead += db.table().heap_bytes();
                    arena_free += db.free_bytes();
                }
                if has_hidden {
                    hidden_keys += db.len() - db.len_without(hidden.as_ref());
                }
                if has_keyspace && !db.is_empty() {
                    let index = usize::from(index);
                    dbs.resize_with(dbs.len().max(index + 1), DbNumbers::default);
                    let numbers = &mut dbs[index];
                    numbers.keys += db.len_without(hidden.as_ref());
                    numbers.expires += db.expires();
                    numbers.volatile_hashes += db.hashes_with_field_expiry();
                    sample_ttl(db, now, numbers);
                }
            }
        });
    }
    let mut stats = LoopStats::default();
    if wants(&["commandstats", "latencystats"]) {
        stats = cx.engine.all_stats();
    } else if wants(&["stats", "cpu", "errorstats"]) {
        stats = cx.engine.counters();
    }
    stats.defrag = cx.engine.stats(0).defrag;
    let has_facts = wants(&["server", "memory", "cpu"]);
    let sizes = match wanted.contains(&"keysizes") {
        true => KeySizes::count(cx),
        false => KeySizes::default(),
    };
    let numbers = Numbers {
        tracked,
        awaited,
        sizes,
        facts: if has_facts { cx.engine.host.facts() } else { Facts::default() },
        stats,
        arena_free,
        hidden_keys,
        cx,
        dbs,
        overhead,
        used,
    };
    let mut out = String::with_capacity(4096);
    for name in wanted {
        if !out.is_empty() {
            out.push_str("\r\n");
        }
        section(&numbers, name, &mut out);
    }
    out
}

/// Samples a few keys for the average TTL.
fn sample_ttl(db: &ochre_keyspace::db::Db, now: i64, numbers: &mut DbNumbers) {
    if db.expires() == 0 {
        return;
    }
    let Some(segment) = db.table().due_segment(0, u64::MAX) else { return };
    let expiries =
        db.table().segment_values(segment).filter_map(|value| db.entry_of(value).expiry).take(4);
    for at in expiries {
        numbers.ttl_sum_ms += (at - now).max(0);
        numbers.ttl_samples += 1;
    }
}

/// Appends lines of `name:value`.
macro_rules! fields {
    ($out:expr, $($name:literal: $value:expr,)+) => {
        // Writing to a string cannot fail.
        $( let _ = write!($out, concat!($name, ":{}\r\n"), $value); )+
    };
}
use fields;

fn section(numbers: &Numbers<'_>, name: &str, out: &mut String) {
    match name {
        "server" => server(numbers, out),
        "clients" => clients(numbers, out),
        "memory" => memory(numbers, out),
        "persistence" => durability::persistence(numbers, out),
        "threads" => threads(numbers, out),
        "stats" => stats(numbers, out),
        "replication" => durability::replication(numbers, out),
        "cpu" => cpu(numbers, out),
        "modules" => modules(out),
        "commandstats" => commandstats(numbers, out),
        "errorstats" => errorstats(numbers, out),
        "latencystats" => latencystats(numbers, out),
        "cluster" => {
            let is_on = u8::from(numbers.cx.engine.cluster.is_on());
            let _ = write!(out, "# Cluster\r\ncluster_enabled:{is_on}\r\n");
            if is_on == 1 {
                fields!(out, "cluster_hidden_keys": numbers.hidden_keys,);
            }
        }
        "keysizes" => numbers.sizes.write(out),
        _ => keyspace(numbers, out),
    }
}

fn modules(out: &mut String) {
    out.push_str("# Modules\r\n");
    for (name, version) in BUILT_IN {
        // Writing to a string cannot fail.
        let _ = write!(
            out,
            "module:name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        );
    }
}

fn server(numbers: &Numbers<'_>, out: &mut String) {
    let (facts, cx) = (&numbers.facts, numbers.cx);
    let now_us = cx.worker.now.unix_us;
    let uptime = cx.worker.now.steady_ms / 1000 - facts.started_s;
    let config = cx.engine.config.lock();
    let file = config.file().map(|p| p.display().to_string()).unwrap_or_default();
    drop(config);
    let compat = cx.runtime().settings.compat;
    out.push_str("# Server\r\n");
    if compat == Compat::Valkey9 {
        let zone = &cx.runtime().settings.availability_zone;
        fields!(out,
            "valkey_version": VALKEY,
            "valkey_release_stage": "ga",
            "availability_zone": zone,
        );
    }
    fields!(out,
        "redis_version": compat.redis_version(),
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": "0",
        "redis_mode": cx.engine.cluster.mode(),
        "ochre_version": crate::version::OCHRE,
        "server_name": if compat == Compat::Valkey9 { "valkey" } else { "ochre" },
        "server_mode": cx.engine.cluster.mode(),
        "os": facts.os,
        "arch_bits": usize::BITS,
        "monotonic_clock": "processor counter",
        "multiplexing_api": "epoll",
        "atomicvar_api": "rust",
        "gcc_version": "0.0.0",
        "process_id": facts.pid,
        "process_supervised": facts.supervised,
        "run_id": facts.run_id,
        "tcp_port": facts.port,
        "server_time_usec": now_us,
        "uptime_in_seconds": uptime,
        "uptime_in_days": uptime / 86_400,
        "hz": cx.runtime().settings.hz,
        "configured_hz": cx.runtime().settings.hz,
        "clients_hz": 1,
        "lru_clock": cx.worker.access_clock().seconds & 0xFF_FFFF,
        "executable": facts.executable,
        "config_file": file,
        "io_threads_active": u8::from(cx.engine.mailboxes.len() > 1),
    );
    if let Some(left_ms) = cx.engine.shutdown.left_ms(cx.worker.now.steady_ms) {
        fields!(out, "shutdown_in_milliseconds": left_ms,);
    }
    for (at, listener) in facts.listeners.iter().enumerate() {
        let _ = write!(out, "listener{at}:{listener}\r\n");
    }
}

fn clients(numbers: &Numbers<'_>, out: &mut String) {
    let engine = numbers.cx.engine;
    let all = engine.clients.all();
    let largest = |pick: fn(&crate::state::clients::ClientInfo) -> u64| {
        all.iter().map(|info| pick(info)).max().unwrap_or(0)
    };
    let watching = all.iter().filter(|info| info.watching.load(Ordering::Relaxed) > 0).count();
    let timed =
        all.iter().filter(|info| info.has_flag(crate::state::clients::FLAG_BLOCKED)).count();
    let now = numbers.cx.worker.now.steady_ms;
    let (reason, until_ms) = engine.pauses.reason();
    let (kind, reason) = match engine.pause(now) {
        Pause::Off if engine.migrations.hold_slots() => ("write", "slot_migration_in_progress"),
        Pause::Off => ("none", "none"),
        Pause::Write => ("write", reason),
        Pause::All => ("all", reason),
    };
    let left = if kind == "none" { 0 } else { (until_ms - now).max(0) };
    out.push_str("# Clients\r\n");
    fields!(out,
        "connected_clients": all.len().saturating_sub(engine.replicas.count()),
        "cluster_connections": engine.cluster.links().0,
        "maxclients": numbers.cx.runtime().settings.maxclients,
        "client_recent_max_input_buffer": largest(|i| i.query_bytes.load(Ordering::Relaxed)),
        "client_recent_max_output_buffer": largest(|i| i.output_bytes.load(Ordering::Relaxed)),
        "blocked_clients": engine.blocked.load(Ordering::Relaxed),
        "tracking_clients": engine.tracking.clients.load(Ordering::Relaxed),
        "pubsub_clients": engine.pubsub_clients.load(Ordering::Relaxed),
        "watching_clients": watching,
        "clients_in_timeout_table": timed,
        "total_watched_keys": all.iter().map(|i| i.watching.load(Ordering::Relaxed)).sum::<u32>(),
        "total_blocking_keys": numbers.awaited.0,
        "total_blocking_keys_on_nokey": numbers.awaited.1,
        "paused_reason": reason,
        "paused_actions": kind,
        "paused_timeout_milliseconds": left,
    );
}

/// Formats a byte count for the `_human` fields of INFO.
pub(crate) fn human(bytes: usize) -> String {
    let units = ["B", "K", "M", "G", "T", "P"];
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes}B") } else { format!("{value:.2}{}", units[unit]) }
}

fn memory(numbers: &Numbers<'_>, out: &mut String) {
    let (facts, cx) = (&numbers.facts, numbers.cx);
    let used = numbers.used;
    let peak = ochre_base::memory::peak();
    let mut process = cx.engine.host.memory_facts();
    // Free space in the arenas counts as fragmentation, like free space in the slabs.
    process.allocated = process.allocated.saturating_sub(numbers.arena_free);
    let buffers = Buffers::of(cx);
    let overhead = facts.startup_memory + numbers.overhead + buffers.normal + buffers.replicas;
    let dataset = used.saturating_sub(overhead);
    let net = used.saturating_sub(facts.startup_memory).max(1);
    let ratio = |a: usize, b: usize| a as f64 / b.max(1) as f64;
    let maxmemory = cx.runtime().maxmemory;
    let scripts = cx.engine.scripts.facts();
    let script_bytes = scripts.script_bytes + scripts.library_bytes;
    out.push_str("# Memory\r\n");
    fields!(out,
        "used_memory": used,
        "used_memory_human": human(used),
        "used_memory_rss": process.resident,
        "used_memory_rss_human": human(process.resident),
        "used_memory_peak": peak,
        "used_memory_peak_human": human(peak),
        "used_memory_peak_perc": format!("{:.2}%", 100.0 * ratio(used, peak)),
        "used_memory_overhead": overhead,
        "used_memory_startup": facts.startup_memory,
        "used_memory_dataset": dataset,
        "used_memory_dataset_perc": format!("{:.2}%", 100.0 * ratio(dataset, net)),
        "allocator_allocated": process.allocated,
        "allocator_active": process.active,
        "allocator_resident": process.allocator_resident,
        "allocator_muzzy": 0,
        "total_system_memory": facts.system_memory,
        "total_system_memory_human": human(facts.system_memory),
        "used_memory_lua": scripts.interpreter_bytes,
        "used_memory_vm_eval": scripts.interpreter_bytes,
        "used_memory_lua_human": human(scripts.interpreter_bytes),
        "used_memory_scripts_eval": scripts.script_bytes,
        "number_of_cached_scripts": scripts.scripts,
        "number_of_functions": scripts.functions,
        "number_of_libraries": scripts.libraries,
        "used_memory_vm_functions": 0,
        "used_memory_vm_total": scripts.interpreter_bytes,
        "used_memory_vm_total_human": human(scripts.interpreter_bytes),
        "used_memory_functions": scripts.library_bytes,
        "used_memory_scripts": script_bytes,
        "used_memory_scripts_human": human(script_bytes),
        "maxmemory": maxmemory,
        "maxmemory_human": human(maxmemory),
        "maxmemory_policy": policy_name(cx),
        "allocator_frag_ratio": format!("{:.2}", ratio(process.active, process.allocated)),
        "allocator_frag_bytes": process.active.saturating_sub(process.allocated),
        "allocator_rss_ratio": format!("{:.2}", ratio(process.allocator_resident, process.active)),
        "allocator_rss_bytes": process.allocator_resident as i64 - process.active as i64,
        "rss_overhead_ratio": format!("{:.2}", ratio(process.resident, process.allocator_resident)),
        "rss_overhead_bytes": process.resident as i64 - process.allocator_resident as i64,
        "mem_fragmentation_ratio": format!("{:.2}", ratio(process.resident, used)),
        "mem_fragmentation_bytes": process.resident as i64 - used as i64,
        "mem_not_counted_for_evict": ochre_base::memory::uncounted(),
        "mem_replication_backlog": buffers.backlog,
        "mem_total_replication_buffers": buffers.log,
        "mem_clients_slaves": buffers.replicas + buffers.log - buffers.backlog,
        "mem_clients_normal": buffers.normal,
        "mem_cluster_links": cx.engine.cluster.links().1,
        "mem_aof_buffer": cx.engine.host.aof_facts(cx.engine).unwritten_bytes,
        "mem_overhead_db_hashtable_rehashing": 0,
        "mem_allocator": "jemalloc-5.3.0",
        "active_defrag_running": numbers.stats.defrag.running_percent,
        "lazyfree_pending_objects": lazyfree::pending(),
        "lazyfreed_objects": lazyfree::freed(),
    );
}

fn policy_name(cx: &Context<'_>) -> String {
    let config = cx.engine.config.lock();
    let shown = config.show(ochre_config::table::id("maxmemory-policy"));
    String::from_utf8_lossy(&shown).into_owned()
}

fn threads(numbers: &Numbers<'_>, out: &mut String) {
    out.push_str("# Threads\r\n");
    let engine = numbers.cx.engine;
    let clients = engine.clients.all();
    for index in 0..engine.mailboxes.len() as u16 {
        let own = clients.iter().filter(|info| info.event_loop == index).count();
        let (reads, writes) = {
            let stats = engine.stats(index);
            (stats.reads, stats.writes)
        };
        let _ = write!(out, "io_thread_{index}:clients={own},reads={reads},writes={writes}\r\n");
    }
}

fn stats(numbers: &Numbers<'_>, out: &mut String) {
    let stats = &numbers.stats;
    let engine = numbers.cx.engine;
    let rates = engine.rates();
    let denied = |reason| engine.acl.denied(reason);
    let now_ms = numbers.cx.worker.now.steady_ms;
    let (exceeding_ms, exceeded_ms) = engine.over_maxmemory.lock().lengths_ms(now_ms);
    out.push_str("# Stats\r\n");
    fields!(out,
        "total_connections_received": stats.connections,
        "total_commands_processed": stats.total_commands,
        "instantaneous_ops_per_sec": rates.commands,
        "total_net_input_bytes": stats.net_in,
        "total_net_output_bytes": stats.net_out,
        "total_net_repl_input_bytes": engine.replicas.bytes_in.load(Ordering::Relaxed),
        "total_net_repl_output_bytes": engine.replicas.bytes_out.load(Ordering::Relaxed),
        "instantaneous_input_kbps": format!("{:.2}", rates.net_in as f64 / 1024.0),
        "instantaneous_output_kbps": format!("{:.2}", rates.net_out as f64 / 1024.0),
        "instantaneous_input_repl_kbps": format!("{:.2}", rates.repl_in as f64 / 1024.0),
        "instantaneous_output_repl_kbps": format!("{:.2}", rates.repl_out as f64 / 1024.0),
        "rejected_connections": stats.rejected_connections,
        "tls_handshake_failures": stats.tls_handshake_failures,
        "sync_full": engine.replicas.full.load(Ordering::Relaxed),
        "sync_partial_ok": engine.replicas.partial.load(Ordering::Relaxed),
        "sync_partial_err": engine.replicas.refused.load(Ordering::Relaxed),
        "expired_keys": stats.expired_keys,
        "expired_subkeys": stats.expired_fields,
        "expired_fields": stats.expired_fields,
        "expired_stale_perc": "0.00",
        "expired_time_cap_reached_count": stats.expire_time_cap_reached,
        "expire_cycle_cpu_milliseconds": stats.expire_cycle_us / 1000,
        "evicted_keys": stats.evicted_keys,
        "evicted_clients": stats.evicted_clients,
        "evicted_scripts": numbers.cx.engine.scripts.facts().evicted,
        "total_eviction_exceeded_time": exceeded_ms,
        "current_eviction_exceeded_time": exceeding_ms,
        "keyspace_hits": stats.keyspace_hits,
        "keyspace_misses": stats.keyspace_misses,
        "pubsub_channels": engine.channels.count(Kind::Channel),
        "pubsub_patterns": engine.channels.count(Kind::Pattern),
        "pubsubshard_channels": engine.channels.count(Kind::Shard),
        "latest_fork_usec": 0,
        "total_forks": 0,
        "migrate_cached_sockets": numbers.cx.engine.host.migrate_connections(),
        "slave_expires_tracked_keys": stats.own_keys,
        "active_defrag_hits": stats.defrag.hits,
        "active_defrag_misses": stats.defrag.misses,
        "active_defrag_key_hits": stats.defrag.key_hits,
        "active_defrag_key_misses": stats.defrag.key_misses,
        "total_active_defrag_time": stats.defrag.finished_ms + stats.defrag.current_ms,
        "current_active_defrag_time": stats.defrag.current_ms,
        "tracking_total_keys": numbers.tracked.0,
        "tracking_total_items": numbers.tracked.1,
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

fn cpu(numbers: &Numbers<'_>, out: &mut String) {
    let (system, user) = numbers.facts.cpu;
    out.push_str("# CPU\r\n");
    fields!(out,
        "used_cpu_sys": format!("{system:.6}"),
        "used_cpu_user": format!("{user:.6}"),
        "used_cpu_sys_children": "0.000000",
        "used_cpu_user_children": "0.000000",
        "used_cpu_sys_main_thread": format!("{system:.6}"),
        "used_cpu_user_main_thread": format!("{user:.6}"),
        "used_active_time_main_thread": format!("{:.6}", numbers.stats.cycle_us as f64 / 1e6),
    );
}

fn commandstats(numbers: &Numbers<'_>, out: &mut String) {
    out.push_str("# Commandstats\r\n");
    for row in numbers.cx.engine.registry.rows() {
        let stats = &numbers.stats.commands[usize::from(row.id)];
        if stats.calls == 0 && stats.rejected == 0 {
            continue;
        }
        let us = stats.time_ns as f64 / 1000.0;
        let _ = write!(
            out,
            "cmdstat_{}:calls={},usec={},usec_per_call={:.2},rejected_calls={},failed_calls={}\r\n",
            row.full_name,
            stats.calls,
            us as u64,
            us / stats.calls.max(1) as f64,
            stats.rejected,
            stats.failed
        );
    }
}

fn errorstats(numbers: &Numbers<'_>, out: &mut String) {
    out.push_str("# Errorstats\r\n");
    for (code, count) in &numbers.stats.errors {
        let _ = write!(out, "errorstat_{code}:count={count}\r\n");
    }
}

fn latencystats(numbers: &Numbers<'_>, out: &mut String) {
    out.push_str("# Latencystats\r\n");
    for row in numbers.cx.engine.registry.rows() {
        let stats = &numbers.stats.commands[usize::from(row.id)];
        let Some(latency) = &stats.latency else { continue };
        let percentiles: Vec<String> = numbers
            .cx
            .runtime()
            .settings
            .latency_percentiles
            .iter()
            .map(|p| format!("p{p}={:.3}", latency.value_at_quantile(p / 100.0) as f64 / 1000.0))
            .collect();
        let name = &row.full_name;
        let _ = write!(out, "latency_percentiles_usec_{name}:{}\r\n", percentiles.join(","));
    }
}

fn keyspace(numbers: &Numbers<'_>, out: &mut String) {
    out.push_str("# Keyspace\r\n");
    let volatile = match numbers.cx.runtime().settings.compat {
        Compat::Valkey9 => "keys_with_volatile_items",
        _ => "subexpiry",
    };
    for (index, db) in numbers.dbs.iter().enumerate() {
        if db.keys > 0 {
            let average = db.ttl_sum_ms / db.ttl_samples.max(1);
            let _ = write!(
                out,
                "db{index}:keys={},expires={},avg_ttl={average},{volatile}={}\r\n",
                db.keys,
                // The count of TTLs includes keys of hidden slots.
                db.expires.min(db.keys),
                db.volatile_hashes.min(db.keys)
            );
        }
    }
}
