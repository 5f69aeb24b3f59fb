//! MEMORY DOCTOR, MALLOC-STATS, PREFIXES, PURGE, STATS, USAGE.

use ochre_base::ledger::{self, Response};
use ochre_base::num::parse_i64;
use ochre_command::args::is;
use ochre_command::outcome::{NOT_INTEGER, SYNTAX};
use ochre_command::spec::{Categories, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Key, Result};

use crate::actions::survey::{Reach, survey};
use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::maintenance::prefixes;
use crate::report::{Buffers, recent_memory_facts};
use crate::request::admit::{self, HandlerResult, Scope};
use crate::state::registry::Row;

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::container(
    "memory",
    Group::Server,
    "4.0.0",
    "Inspects memory usage.",
    &[
        SessionRow::new("doctor", 2, Flags::empty(), Group::Server, doctor)
            .with(Flags::INSPECTS)
            .docs("4.0.0", "Returns a plain-text analysis of memory usage.", "O(1)", "")
            .tips(TIPS),
        help::row("4.0.0", Group::Server),
        SessionRow::new("malloc-stats", 2, Flags::LOADING, Group::Server, malloc_stats)
            .docs("4.0.0", "Returns the internal statistics of the allocator.", "O(1)", "")
            .tips(TIPS),
        SessionRow::new(
            "prefixes",
            2,
            Flags::NOSCRIPT.union(Flags::NO_MULTI),
            Group::Server,
            by_prefix,
        )
        .with(Flags::INSPECTS)
        .also(Categories::KEYSPACE.union(Categories::DANGEROUS))
        .docs(
            "",
            "Returns the memory usage of the current database, by key prefix.",
            "O(1); a walk over all keys follows in the background",
            "",
        )
        .tips(TIPS),
        SessionRow::new("purge", 2, Flags::LOADING, Group::Server, purge)
            .docs(
                "4.0.0",
                "Releases the allocator's unused pages to the operating system.",
                "O(1)",
                "",
            )
            .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
        SessionRow::new("stats", 2, Flags::WALKS_SHARDS, Group::Server, stats)
            .with(Flags::INSPECTS)
            .docs("4.0.0", "Returns a breakdown of the server's memory usage.", "O(1)", "")
            .tips(TIPS),
        SessionRow::retryable("usage", -3, Flags::READONLY, Group::Server, usage)
            .keys(&[KeySpec::one(2, KeyFlags::RO)])
            .docs(
                "4.0.0",
                "Returns the memory usage of a key and its value, in bytes.",
                "O(1)",
                "key [SAMPLES count]",
            ),
    ],
)];

const TIPS: &[&str] =
    &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];

fn usage(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> HandlerResult {
    match args[3..] {
        [] => {}
        [word, count] if is(word, "samples") => {
            // Sizes are tracked incrementally, so SAMPLES is only validated.
            if parse_i64(count).ok_or(NOT_INTEGER)? < 0 {
                return Err(SYNTAX.into());
            }
        }
        _ => return Err(SYNTAX.into()),
    }

    let key = Key::new(args[2]);
    let index = cx.session.db;
    let now = cx.worker.now.unix_ms;
    let measure = |shard: &mut ochre_keyspace::shard::Shard| {
        let db = shard.db(index);
        let slot = db.find(key)?;
        let is_live = db.entry(slot).is_live(now);
        is_live.then(|| db.key_bytes(slot))
    };

    let bytes = match &mut cx.outer_locks {
        Some(locked) => measure(locked.shard_mut(key.hash)),
        None => measure(admit::command(cx, Scope::Read(&[key]))?.shard_mut(key.hash)),
    };

    match bytes {
        Some(bytes) => cx.reply().integer(bytes as i64),
        None => cx.reply().null(),
    }
    Ok(())
}

fn by_prefix(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    /// Time for which MEMORY PREFIXES reuses a finished scan, in milliseconds.
    const FRESH_MS: i64 = 60_000;
    let (usage, keys) = prefixes::usage(cx.engine, cx.session.db, FRESH_MS);

    let mut reply = cx.reply();
    reply.map(5);
    let is_complete = u64::from(usage.ended_ms.is_some());
    for (name, number) in
        [("keys", keys as u64), ("visited", usage.visited), ("complete", is_complete)]
    {
        reply.bulk(name);
        reply.integer(number as i64);
    }

    for (name, groups) in [("prefixes", &usage.groups), ("largest", &usage.largest)] {
        reply.bulk(name);
        reply.array(groups.len());
        for group in groups {
            reply.array(4);
            reply.bulk(&group.pattern);
            reply.bulk(group.kind);
            reply.integer(group.keys as i64);
            reply.integer(group.bytes as i64);
        }
    }
    Ok(())
}

fn purge(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    cx.engine.host.purge_memory();
    cx.reply().ok();
    Ok(())
}

fn malloc_stats(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let report = cx.engine.host.allocator_report();
    cx.reply().verbatim(*b"txt", report);
    Ok(())
}

fn doctor(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let facts = cx.engine.host.memory_facts();
    let used = ochre_base::memory::used();
    let maxmemory = cx.runtime().maxmemory;
    let mut findings = Vec::new();
    if facts.resident.is_some_and(|resident| resident > used + used / 2 && resident > 64 << 20) {
        findings.push(
            "The process holds half as much again as it uses: memory freed lately goes back to the \
             system within seconds; MEMORY PURGE does it now.",
        );
    }
    if ledger::calls_for(Response::HoldWrites) {
        findings.push("The container or the machine is full. INFO memory lists the holders.");
    }
    let spillable = cx.engine.shards.cold.hot_bytes.load(std::sync::atomic::Ordering::Relaxed);
    if maxmemory > 0 && ochre_base::memory::counted() > spillable + maxmemory - maxmemory / 10 {
        findings.push("Less than a tenth of maxmemory is left.");
    }
    if ochre_base::memory::peak() > used.saturating_mul(3) / 2 {
        findings.push("The peak was much higher than what is used now.");
    }
    let text = if findings.is_empty() {
        "Nothing to remark on the use of memory.\n".to_owned()
    } else {
        findings.iter().map(|line| format!("* {line}\n")).collect()
    };
    cx.reply().verbatim(*b"txt", text);
    Ok(())
}

fn stats(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let startup = cx.engine.host.facts().startup_memory;
    let buffers = Buffers::of(cx.engine);
    let all_locks = cx.outer_locks.as_ref().filter(|locked| locked.holds_all());
    let counts = survey(cx.engine, all_locks.map_or(Reach::Within(0), Reach::Held)).counts;

    let mut facts = recent_memory_facts(cx.engine, cx.worker.now.steady_ms);
    // Free space in the arenas counts as fragmentation, like free space in the slabs.
    facts.allocated = facts.allocated.saturating_sub(counts.arena_free);

    let keys = counts.keys() + counts.hidden();
    let tables = counts.table_bytes;
    let used = ochre_base::memory::note_peak();
    let peak = ochre_base::memory::peak();
    let overhead = startup + tables + buffers.normal + buffers.replicas;
    let dataset = used.saturating_sub(overhead);
    let net = used.saturating_sub(startup).max(1);
    let shown = counts.dbs.iter().map(|db| (db.index, db.table_bytes));

    let ratio = |a: usize, b: usize| a as f64 / b.max(1) as f64;
    let scripts = cx.engine.scripts.facts();
    let integers = [
        ("peak.allocated", peak),
        ("total.allocated", used),
        ("startup.allocated", startup),
        ("replication.backlog", buffers.backlog),
        ("clients.slaves", buffers.replicas),
        ("clients.normal", buffers.normal),
        ("cluster.links", 0),
        ("aof.buffer", 0),
        ("lua.caches", scripts.script_bytes),
        ("functions.caches", scripts.library_bytes),
    ];
    let after = [
        ("overhead.total", overhead),
        ("keys.count", keys),
        ("keys.bytes-per-key", net / keys.max(1)),
        ("dataset.bytes", dataset),
    ];
    let mut doubles = vec![
        ("dataset.percentage", 100.0 * ratio(dataset, net)),
        ("peak.percentage", 100.0 * ratio(used, peak)),
        ("allocator-fragmentation.ratio", ratio(facts.active, facts.allocated)),
        ("allocator-rss.ratio", ratio(facts.allocator_resident, facts.active)),
    ];
    let mut tail = vec![
        ("allocator.allocated", facts.allocated as i64),
        ("allocator.active", facts.active as i64),
        ("allocator.resident", facts.allocator_resident as i64),
        ("allocator-fragmentation.bytes", facts.active as i64 - facts.allocated as i64),
        ("allocator-rss.bytes", facts.allocator_resident as i64 - facts.active as i64),
    ];

    if let Some(resident) = facts.resident {
        doubles.push(("rss-overhead.ratio", ratio(resident, facts.allocator_resident)));
        doubles.push(("fragmentation", ratio(resident, used)));
        tail.push(("rss-overhead.bytes", resident as i64 - facts.allocator_resident as i64));
        tail.push(("fragmentation.bytes", resident as i64 - used as i64));
    }

    let mut reply = cx.reply();
    reply.map(integers.len() + shown.len() + after.len() + doubles.len() + tail.len());
    for (name, value) in integers {
        reply.bulk(name);
        reply.integer(value as i64);
    }

    for (index, bytes) in shown {
        reply.bulk(format!("db.{index}"));
        reply.map(2);
        reply.bulk("overhead.hashtable.main");
        reply.integer(bytes as i64);
        // Expiries are in the entries: there is no second table.
        reply.bulk("overhead.hashtable.expires");
        reply.integer(0);
    }

    for (name, value) in after {
        reply.bulk(name);
        reply.integer(value as i64);
    }
    for (name, value) in doubles {
        reply.bulk(name);
        reply.double(value);
    }
    for (name, value) in tail {
        reply.bulk(name);
        reply.integer(value);
    }
    Ok(())
}
