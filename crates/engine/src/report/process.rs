//! The sections about the process: server, memory, CPU and modules.

use ochre_config::{Compat, VALKEY};
use ochre_keyspace::lazyfree;
use ochre_observe::report::{Report, Value};
use ochre_observe::{fields, parts};

use super::Observed;
use crate::commands::memory::Buffers;
use crate::commands::module::built_in;
use crate::engine::Engine;

pub(super) fn server(server: &Observed, out: &mut Report) {
    let facts = &server.facts;
    let now_us = server.now.unix_us;
    let uptime = server.now.steady_ms / 1000 - facts.started_s;
    let config = server.engine.config.lock();
    let file = config.file().map(|p| p.display().to_string()).unwrap_or_default();
    drop(config);
    let compat = server.runtime.settings.compat;
    if compat == Compat::Valkey9 {
        let zone = &server.runtime.settings.availability_zone;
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
        "redis_mode": server.engine.mode(),
        "ochre_version": crate::version::OCHRE,
        "server_name": if compat == Compat::Valkey9 { "valkey" } else { "ochre" },
        "server_mode": server.engine.mode(),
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
        "hz": server.runtime.settings.hz,
        "configured_hz": server.runtime.settings.hz,
        "clients_hz": 1,
        "lru_clock": (server.now.unix_ms / 1000) & 0xFF_FFFF,
        "executable": facts.executable,
        "config_file": file,
        "io_threads_active": server.engine.mailboxes.len() > 1,
    );
    if let Some(left_ms) = server.engine.shutdown.left_ms(server.now.steady_ms) {
        fields!(out, "shutdown_in_milliseconds": left_ms,);
    }
    for (at, listener) in facts.listeners.iter().enumerate() {
        out.add(format!("listener{at}"), listener.as_str().into());
    }
}

/// Formats a byte count for the `_human` fields of INFO.
fn human(bytes: usize) -> String {
    let units = ["B", "K", "M", "G", "T", "P"];
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes}B") } else { format!("{value:.2}{}", units[unit]) }
}

pub(super) fn memory(server: &Observed, out: &mut Report) {
    let facts = &server.facts;
    let used = server.used;
    let peak = ochre_base::memory::peak();
    let mut process = server.engine.host.memory_facts();
    // Free space in the arenas counts as fragmentation, like free space in the slabs.
    process.allocated = process.allocated.saturating_sub(server.keys.arena_free);
    let buffers = Buffers::of(server.engine);
    let overhead =
        facts.startup_memory + server.keys.table_bytes + buffers.normal + buffers.replicas;
    let dataset = used.saturating_sub(overhead);
    let net = used.saturating_sub(facts.startup_memory).max(1);
    let ratio = |a: usize, b: usize| a as f64 / b.max(1) as f64;
    let maxmemory = server.runtime.maxmemory;
    let scripts = server.engine.scripts.facts();
    let script_bytes = scripts.script_bytes + scripts.library_bytes;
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
        "maxmemory_policy": policy_name(server.engine),
        "allocator_frag_ratio": Value::Real(ratio(process.active, process.allocated), 2),
        "allocator_frag_bytes": process.active.saturating_sub(process.allocated),
        "allocator_rss_ratio": Value::Real(ratio(process.allocator_resident, process.active), 2),
        "allocator_rss_bytes": process.allocator_resident as i64 - process.active as i64,
        "rss_overhead_ratio": Value::Real(ratio(process.resident, process.allocator_resident), 2),
        "rss_overhead_bytes": process.resident as i64 - process.allocator_resident as i64,
        "mem_fragmentation_ratio": Value::Real(ratio(process.resident, used), 2),
        "mem_fragmentation_bytes": process.resident as i64 - used as i64,
        "mem_not_counted_for_evict": ochre_base::memory::uncounted(),
        "mem_replication_backlog": buffers.backlog,
        "mem_total_replication_buffers": buffers.log,
        "mem_clients_slaves": buffers.replicas + buffers.log - buffers.backlog,
        "mem_clients_normal": buffers.normal,
        "mem_cluster_links": server.engine.cluster.links().1,
        "mem_aof_buffer": server.engine.host.aof_facts(server.engine).unwritten_bytes,
        "mem_overhead_db_hashtable_rehashing": 0,
        "mem_allocator": "jemalloc-5.3.0",
        "active_defrag_running": server.stats.defrag.running_percent,
        "lazyfree_pending_objects": lazyfree::pending(),
        "lazyfreed_objects": lazyfree::freed(),
    );
}

fn policy_name(engine: &Engine) -> String {
    let config = engine.config.lock();
    let shown = config.show(ochre_config::table::id("maxmemory-policy"));
    String::from_utf8_lossy(&shown).into_owned()
}

pub(super) fn cpu(server: &Observed, out: &mut Report) {
    let (system, user) = server.facts.cpu;
    fields!(out,
        "used_cpu_sys": Value::Real(system, 6),
        "used_cpu_user": Value::Real(user, 6),
        "used_cpu_sys_children": Value::Real(0.0, 6),
        "used_cpu_user_children": Value::Real(0.0, 6),
        "used_cpu_sys_main_thread": Value::Real(system, 6),
        "used_cpu_user_main_thread": Value::Real(user, 6),
        "used_active_time_main_thread": Value::Real(server.stats.cycle_us as f64 / 1e6, 6),
    );
}

pub(super) fn modules(_: &Observed, out: &mut Report) {
    for (name, version) in built_in() {
        let module = parts!(
            "name": name, "ver": version, "api": 1, "filters": 0,
            "usedby": "[]", "using": "[]", "options": "[]",
        );
        out.add("module", module);
    }
}
