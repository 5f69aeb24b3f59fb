//! Fills the typed report from the engine. INFO, the metrics and the findings read that report.
//!
//! Fields have Redis' names. Fields of missing subsystems have the value of an idle Redis, so that
//! tools that read INFO keep working. Nothing here locks a shard: the caller brings the key counts
//! ([`crate::actions::survey`]).

mod activity;
mod cache;
mod cold;
mod durability;
mod group;
mod health;
mod process;

use std::sync::Arc;

use ochre_base::clock::Now;
use ochre_keyspace::census::KeyCounts;
use ochre_observe::report::Report;
use ochre_observe::stats::LoopStats;

pub(crate) use self::process::recent_memory_facts;
pub(crate) use self::process::{Buffers, built_in_modules};
use crate::engine::Engine;
use crate::host::Facts;
use crate::state::config::RuntimeConfig;

pub use self::health::{Unhealthy, findings, liveness, primacy, readiness, scrape};

/// The server state from which INFO's sections are built, read once per report.
struct Observed {
    engine: &'static Engine,
    runtime: Arc<RuntimeConfig>,
    runtime_version: u64,
    now: Now,
    /// Memory in use before the report's own allocations, in bytes.
    used: usize,
    keys: KeyCounts,
    facts: Facts,
    stats: LoopStats,
}

/// A section needs the counts of the shards.
const KEYS: u8 = 1;
/// A section needs the facts of the process, which cost system calls.
const FACTS: u8 = 2;
/// A section needs the counters of each command.
const COMMANDS: u8 = 4;

/// One section of the report.
#[derive(Debug)]
pub struct Section {
    /// The title. INFO takes it as the section's name, in any case.
    pub title: &'static str,
    /// The arguments with which INFO shows the section.
    pub shown: Shown,
    needs: u8,
    fill: fn(&Observed, &mut Report),
}

/// The arguments with which INFO shows a section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shown {
    /// INFO shows the section without arguments, with `default` or `all`, or by name.
    Default,
    /// INFO shows the section with `all`, or by name.
    All,
    /// INFO shows the section with `everything` or `modules`, or by name, as Redis shows a module's.
    Modules,
    /// INFO shows the section by name, and with `maxdisk` like a default one.
    Disk,
    /// INFO shows the section only by name, because Redis and Valkey do not have it.
    ByName,
}

impl Section {
    const fn new(
        title: &'static str,
        shown: Shown,
        needs: u8,
        fill: fn(&Observed, &mut Report),
    ) -> Self {
        Self { title, shown, needs, fill }
    }

    /// Whether the section shows counts of the shards.
    pub fn needs_keys(&self) -> bool {
        self.needs & KEYS != 0
    }
}

/// All sections, in INFO's order.
#[rustfmt::skip]
const SECTIONS: &[Section] = &[
    Section::new("Server",       Shown::Default, FACTS,        process::server),
    Section::new("Clients",      Shown::Default, KEYS,         activity::clients),
    Section::new("Memory",       Shown::Default, KEYS | FACTS, process::memory),
    Section::new("Persistence",  Shown::Default, 0,            durability::persistence),
    Section::new("Threads",      Shown::Default, 0,            activity::threads),
    Section::new("Stats",        Shown::Default, KEYS,         activity::stats),
    Section::new("Replication",  Shown::Default, 0,            durability::replication),
    Section::new("CPU",          Shown::Default, FACTS,        process::cpu),
    Section::new("Modules",      Shown::Default, 0,            process::modules),
    Section::new("Commandstats", Shown::All,     COMMANDS,     activity::commandstats),
    Section::new("Errorstats",   Shown::Default, 0,            activity::errorstats),
    Section::new("Latencystats", Shown::All,     COMMANDS,     activity::latencystats),
    Section::new("Cluster",      Shown::Default, KEYS,         activity::cluster),
    Section::new("Keyspace",     Shown::Default, KEYS,         activity::keyspace),
    Section::new("Search",       Shown::Modules, 0,            process::search),
    Section::new("Cache",        Shown::ByName,  KEYS,         cache::section),
    Section::new("Cold",         Shown::Disk,    0,            cold::section),
    Section::new("Health",       Shown::ByName,  FACTS,        health::section),
];

/// The sections of a sentinel.
#[rustfmt::skip]
const SENTINEL_SECTIONS: &[Section] = &[
    Section::new("Server",   Shown::Default, FACTS, process::server),
    Section::new("Clients",  Shown::Default, 0,     activity::clients),
    Section::new("Stats",    Shown::Default, 0,     activity::stats),
    Section::new("CPU",      Shown::Default, FACTS, process::cpu),
    Section::new("Sentinel", Shown::Default, 0,     sentinel),
    Section::new("Health",   Shown::ByName,  FACTS, health::credentials),
];

fn sentinel(server: &Observed, out: &mut Report) {
    if let Some(sentinel) = server.engine.sentinel.get() {
        sentinel.describe(out);
    }
}

/// The sections that this process has, in INFO's order.
pub fn sections(engine: &Engine) -> &'static [Section] {
    if engine.is_sentinel() { SENTINEL_SECTIONS } else { SECTIONS }
}

/// Builds a report of these sections. `count_keys` is called if one of them shows key counts.
pub fn build(
    engine: &'static Engine,
    now: Now,
    sections: &[&Section],
    count_keys: impl FnOnce() -> KeyCounts,
) -> Report {
    let used = ochre_base::memory::note_peak();
    let needs = |source: u8| sections.iter().any(|section| section.needs & source != 0);
    let mut stats = if needs(COMMANDS) { engine.all_stats() } else { engine.counters() };
    stats.defrag = engine.stats(0).defrag;
    let (runtime, runtime_version) = engine.versioned_runtime();
    let keys = if needs(KEYS) { count_keys() } else { KeyCounts::default() };
    let facts = if needs(FACTS) { engine.host.facts() } else { Facts::default() };
    let observed = Observed { engine, runtime, runtime_version, now, used, keys, facts, stats };
    let mut report = Report::default();
    for section in sections {
        report.begin(section.title);
        (section.fill)(&observed, &mut report);
    }
    report
}
