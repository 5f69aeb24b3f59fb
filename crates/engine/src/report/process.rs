//! The sections about the process: server, memory, CPU and modules.

use std::sync::atomic::Ordering;

use ochre_base::clock::SteadyTime;
use ochre_base::ledger::{self, holder};
use ochre_config::{Compat, VALKEY};
use ochre_keyspace::lazyfree;
use ochre_observe::report::{Report, Table, Value};
use ochre_observe::{fields, parts};

use super::Observed;
use crate::engine::Engine;
use crate::host::MemoryFacts;
use crate::state::clients::FLAG_REPLICA;
use crate::version::{DEVELOPMENT_WARNING, IS_DEVELOPMENT_BUILD, OCHRE};

/// Bytes held for clients and replication, as INFO and MEMORY STATS report them.
pub(crate) struct Buffers {
    pub(crate) normal: usize,
    pub(crate) replicas: usize,
    /// Bytes retained in the replication log, including the backlog.
    pub(crate) log: usize,
    pub(crate) backlog: usize,
}

impl Buffers {
    pub(crate) fn of(engine: &Engine) -> Self {
        let mut normal = 0;
        let mut replicas = 0;
        for info in engine.clients.all() {
            let is_replica = info.has_flag(FLAG_REPLICA);
            let sum = if is_replica { &mut replicas } else { &mut normal };
            *sum += info.memory.load(Ordering::Relaxed) as usize;
        }

        let log = &engine.log;
        let kept = if log.is_kept() { log.end().saturating_sub(log.start()) as usize } else { 0 };
        Self { normal, replicas, log: kept, backlog: kept.min(log.limit()) }
    }
}

/// Name and version number of each module whose commands are built in.
pub(crate) fn built_in_modules() -> Vec<(&'static str, i64)> {
    let others = ochre_modules::all().iter().filter_map(|module| module.listed);
    [("bf", 80_800)].into_iter().chain(others).collect()
}

pub(super) fn server(server: &Observed, out: &mut Report) {
    let facts = &server.facts;
    let now_us = server.now.unix_us;
    let uptime = server.now.steady_ms.second() - facts.started_s;
    let config = server.engine.config.lock();
    let file = config.file().map(|p| p.display().to_string()).unwrap_or_default();
    drop(config);

    let compat = server.runtime.settings.compat;
    if compat == Compat::Valkey9 {
        let zone = &server.runtime.settings.availability_zone;
        fields!(out,
            VALKEY_VERSION: VALKEY,
            VALKEY_RELEASE_STAGE: "ga",
            AVAILABILITY_ZONE: zone,
        );
    }

    fields!(out,
        REDIS_VERSION: compat.redis_version(),
        REDIS_GIT_SHA1: "00000000",
        REDIS_GIT_DIRTY: 0,
        REDIS_BUILD_ID: "0",
        REDIS_MODE: server.engine.mode(),
        OCHRE_VERSION: OCHRE,
        OCHRE_BUILD: if IS_DEVELOPMENT_BUILD { "development" } else { "release" },
        SERVER_NAME: if compat == Compat::Valkey9 { "valkey" } else { "ochre" },
        SERVER_MODE: server.engine.mode(),
        OS: facts.os,
        ARCH_BITS: usize::BITS,
        MONOTONIC_CLOCK: "CPU counter",
        MULTIPLEXING_API: ochre_os::platform::POLL_API,
        ATOMICVAR_API: "rust",
        GCC_VERSION: "0.0.0",
        PROCESS_ID: facts.pid,
        PROCESS_SUPERVISED: facts.supervised,
        RUN_ID: facts.run_id,
        TCP_PORT: facts.port,
        SERVER_TIME_USEC: now_us,
        UPTIME_IN_SECONDS: uptime,
        UPTIME_IN_DAYS: uptime / 86_400,
        HZ: server.runtime.settings.hz,
        CONFIGURED_HZ: server.runtime.settings.hz,
        CLIENTS_HZ: 1,
        LRU_CLOCK: server.now.unix_ms.seconds() & 0xFF_FFFF,
        EXECUTABLE: facts.executable,
        CONFIG_FILE: file,
        IO_THREADS_ACTIVE: server.engine.active_loops() > 1,
    );

    if IS_DEVELOPMENT_BUILD {
        fields!(out, OCHRE_BUILD_WARNING: DEVELOPMENT_WARNING,);
    }
    if let Some(left_ms) = server.engine.shutdown.left_ms(server.now.steady_ms) {
        fields!(out, SHUTDOWN_IN_MILLISECONDS: left_ms,);
    }
    for (at, listener) in facts.listeners.iter().enumerate() {
        out.add_row(Table::LISTENER, at, listener.as_str().into());
    }
}

/// Formats a byte count for the `_human` fields of INFO.
fn human(bytes: usize) -> String {
    let units = ["B", "K", "M", "G", "T", "P"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes}B") } else { format!("{value:.2}{}", units[unit]) }
}

/// The figures of the allocator and the kernel. They cost more than all the rest of INFO, so they
/// may be as old as in Redis.
pub(crate) fn recent_memory_facts(engine: &Engine, now_ms: SteadyTime) -> MemoryFacts {
    const AGE_MAX_MS: i64 = 100;
    let known = *engine.memory_facts.lock();
    if let Some((at_ms, facts)) = known
        && now_ms - at_ms < AGE_MAX_MS
    {
        return facts;
    }
    let facts = engine.host.memory_facts();
    *engine.memory_facts.lock() = Some((now_ms, facts));
    facts
}

pub(super) fn memory(server: &Observed, out: &mut Report) {
    let facts = &server.facts;
    let used = server.used;
    let peak = ochre_base::memory::peak();
    let mut process = recent_memory_facts(server.engine, server.now.steady_ms);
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

    fields!(out, USED_MEMORY: used, USED_MEMORY_HUMAN: human(used));
    if let Some(resident) = process.resident {
        fields!(out, USED_MEMORY_RSS: resident, USED_MEMORY_RSS_HUMAN: human(resident));
    }

    fields!(out,
        USED_MEMORY_PEAK: peak,
        USED_MEMORY_PEAK_HUMAN: human(peak),
        USED_MEMORY_PEAK_PERC: format!("{:.2}%", 100.0 * ratio(used, peak)),
        USED_MEMORY_OVERHEAD: overhead,
        USED_MEMORY_STARTUP: facts.startup_memory,
        USED_MEMORY_DATASET: dataset,
        USED_MEMORY_DATASET_PERC: format!("{:.2}%", 100.0 * ratio(dataset, net)),
        ALLOCATOR_ALLOCATED: process.allocated,
        ALLOCATOR_ACTIVE: process.active,
        ALLOCATOR_RESIDENT: process.allocator_resident,
        ALLOCATOR_MUZZY: 0,
    );
    if let Some(total) = facts.system_memory {
        fields!(out, TOTAL_SYSTEM_MEMORY: total, TOTAL_SYSTEM_MEMORY_HUMAN: human(total));
    }

    fields!(out,
        USED_MEMORY_LUA: scripts.interpreter_bytes,
        USED_MEMORY_VM_EVAL: scripts.interpreter_bytes,
        USED_MEMORY_LUA_HUMAN: human(scripts.interpreter_bytes),
        USED_MEMORY_SCRIPTS_EVAL: scripts.script_bytes,
        NUMBER_OF_CACHED_SCRIPTS: scripts.scripts,
        NUMBER_OF_FUNCTIONS: scripts.functions,
        NUMBER_OF_LIBRARIES: scripts.libraries,
        USED_MEMORY_VM_FUNCTIONS: 0,
        USED_MEMORY_VM_TOTAL: scripts.interpreter_bytes,
        USED_MEMORY_VM_TOTAL_HUMAN: human(scripts.interpreter_bytes),
        USED_MEMORY_FUNCTIONS: scripts.library_bytes,
        USED_MEMORY_SCRIPTS: script_bytes,
        USED_MEMORY_SCRIPTS_HUMAN: human(script_bytes),
        MAXMEMORY: maxmemory,
        MAXMEMORY_HUMAN: human(maxmemory),
        MAXMEMORY_POLICY: policy_name(server.engine),
        ALLOCATOR_FRAG_RATIO: Value::Real(ratio(process.active, process.allocated), 2),
        ALLOCATOR_FRAG_BYTES: process.active.saturating_sub(process.allocated),
        ALLOCATOR_RSS_RATIO: Value::Real(ratio(process.allocator_resident, process.active), 2),
        ALLOCATOR_RSS_BYTES: process.allocator_resident as i64 - process.active as i64,
    );
    if let Some(resident) = process.resident {
        fields!(out,
            RSS_OVERHEAD_RATIO: Value::Real(ratio(resident, process.allocator_resident), 2),
            RSS_OVERHEAD_BYTES: resident as i64 - process.allocator_resident as i64,
            MEM_FRAGMENTATION_RATIO: Value::Real(ratio(resident, used), 2),
            MEM_FRAGMENTATION_BYTES: resident as i64 - used as i64,
        );
    }

    fields!(out,
        MEM_NOT_COUNTED_FOR_EVICT: ochre_base::memory::uncounted(),
        MEM_REPLICATION_BACKLOG: buffers.backlog,
        MEM_TOTAL_REPLICATION_BUFFERS: buffers.log,
        MEM_CLIENTS_SLAVES: buffers.replicas + buffers.log - buffers.backlog,
        MEM_CLIENTS_NORMAL: buffers.normal,
        MEM_CLUSTER_LINKS: server.engine.cluster.links().1,
        MEM_AOF_BUFFER: server.engine.host.aof_facts(server.engine).unwritten_bytes,
        MEM_OVERHEAD_DB_HASHTABLE_REHASHING: 0,
        MEM_ALLOCATOR: "jemalloc-5.4.0",
        ACTIVE_DEFRAG_RUNNING: server.stats.defrag.running_percent,
        LAZYFREE_PENDING_OBJECTS: lazyfree::pending(),
        LAZYFREED_OBJECTS: lazyfree::freed(),
        MEM_AVAILABLE: ledger::available::<holder::Commands>(),
        MEM_PRESSURE: ledger::pressure().name(),
    );
    for (row, bytes) in ledger::holders() {
        out.add_row(Table::HOLDER, row.name, parts!(BYTES: bytes, COUNTS: row.counts.name()));
    }
}

fn policy_name(engine: &Engine) -> String {
    let config = engine.config.lock();
    let shown = config.show(ochre_config::table::id("maxmemory-policy"));
    String::from_utf8_lossy(&shown).into_owned()
}

pub(super) fn cpu(server: &Observed, out: &mut Report) {
    let (system, user) = server.facts.cpu;

    // The mean event loop stands for the main thread. As in Redis, a rate of 1 is full load.
    let mean = |seconds: f64| Value::Real(seconds / server.engine.mailboxes.len() as f64, 6);

    fields!(out,
        USED_CPU_SYS: Value::Real(system, 6),
        USED_CPU_USER: Value::Real(user, 6),
        USED_CPU_SYS_CHILDREN: Value::Real(0.0, 6),
        USED_CPU_USER_CHILDREN: Value::Real(0.0, 6),
    );
    if let Some((system, user)) = server.facts.loops_cpu {
        fields!(out,
            USED_CPU_SYS_MAIN_THREAD: mean(system),
            USED_CPU_USER_MAIN_THREAD: mean(user),
        );
    }
    fields!(out,
        USED_ACTIVE_TIME_MAIN_THREAD: mean(server.stats.cycle_us as f64 / 1e6),
    );
}

pub(super) fn modules(_: &Observed, out: &mut Report) {
    for (name, version) in built_in_modules() {
        let module = parts!(
            NAME: name, VER: version, API: 1, FILTERS: 0,
            USEDBY: "[]", USING: "[]", OPTIONS: "[]",
        );
        fields!(out, MODULE: module);
    }
}

pub(super) fn search(server: &Observed, out: &mut Report) {
    for (name, figure) in server.engine.services.all().iter().flat_map(|it| it.info_fields()) {
        out.add_row(Table::SEARCH, name, figure.into());
    }
}
