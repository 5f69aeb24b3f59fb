//! Commands on whole databases: DBSIZE, KEYS, RANDOMKEY, FLUSHDB, FLUSHALL, SWAPDB.
//!
//! Reads walk the shards one by one and hold one lock at a time (all of them in a transaction, and
//! when KEYS repeats its walk); flushes hold all locks for as long as it takes to unhook the tables, which are freed afterwards.

use ochre_base::clock::UnixTime;
use ochre_base::glob::{Case, is_match_all, matches};
use ochre_base::slot::slot_of;
use ochre_base::slot_set::SlotSet;
use ochre_command::args::is;
use ochre_command::outcome::{DB_OUT_OF_RANGE, NOT_INTEGER, SYNTAX};
use ochre_command::pending::Flush;
use ochre_command::spec::{Categories, CommandSpec, Databases, Extent, Flags, Group};
use ochre_command::{Ctx, ReplyError, Result};
use ochre_keyspace::shard::{DbIndex, Shard};
use ochre_resp::Reply;

use crate::scan::WALK;

const EXACT: Flags = Flags::READONLY.union(Flags::ALL_SHARDS);
const COUNT: Flags = Flags::READONLY.union(Flags::COUNTS_KEYS);
const FLUSH: Flags = Flags::WRITE.union(Flags::ALL_KEYS);

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("dbsize", 1, COUNT.union(Flags::FAST), Group::Server, dbsize)
        .also(Categories::KEYSPACE)
        .docs("1.0.0", "Counts the keys in the current database.", "O(1)", "")
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"]),
    CommandSpec::new("keys", 2, WALK, Group::Generic, keys)
        .also(Categories::DANGEROUS)
        .extent(Extent::Whole)
        .docs(
            "1.0.0",
            "Lists all keys that match a glob pattern.",
            "O(N) with N the number of keys in the database",
            "pattern",
        )
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"]),
    CommandSpec::new("randomkey", 1, EXACT, Group::Generic, randomkey)
        .docs("1.0.0", "Returns the name of a random key in the current database.", "O(1)", "")
        .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"]),
    CommandSpec::new("flushdb", -1, FLUSH, Group::Server, flushdb)
        .also(Categories::KEYSPACE.union(Categories::DANGEROUS))
        .docs(
            "1.0.0",
            "Deletes every key in the current database.",
            "O(N) with N the number of keys in the database",
            "[ASYNC | SYNC]",
        )
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    CommandSpec::new("flushall", -1, FLUSH, Group::Server, flushall)
        .databases(Databases::All)
        .also(Categories::KEYSPACE.union(Categories::DANGEROUS))
        .docs(
            "1.0.0",
            "Deletes every key in every database.",
            "O(N) with N the number of keys in all databases",
            "[ASYNC | SYNC]",
        )
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    CommandSpec::new("swapdb", 3, FLUSH.union(Flags::FAST), Group::Server, swapdb)
        .databases(Databases::Arguments)
        .cluster_error("ERR SWAPDB is not allowed in cluster mode")
        .also(Categories::KEYSPACE.union(Categories::DANGEROUS))
        .docs(
            "4.0.0",
            "Swaps the contents of two databases.",
            "O(N) with N the number of clients that watch or wait for keys of the two",
            "index1 index2",
        ),
];

/// A filter that hides expired keys, and keys of cluster slots that are moving between nodes.
#[derive(Clone, Copy)]
pub(crate) struct Visibility<'a> {
    pub(crate) now: UnixTime,
    pub(crate) hidden: Option<&'a SlotSet>,
}

impl<'a> Visibility<'a> {
    pub(crate) fn new(ctx: &Ctx<'a>) -> Self {
        Self { now: ctx.expiry_now(), hidden: ctx.data.env.hidden }
    }

    pub(crate) fn is_here(&self, name: &[u8]) -> bool {
        self.hidden.is_none_or(|hidden| !hidden.contains(slot_of(name)))
    }
}

fn dbsize(ctx: &mut Ctx<'_>) -> Result {
    let db = ctx.db();
    let hidden = ctx.data.env.hidden;
    let len = |shard: &Shard| shard.view(db).len_without(hidden);
    let locked = &ctx.data.locked;
    let sum =
        if locked.holds_all() { locked.each().map(len).sum() } else { ctx.data.work.key_count };
    ctx.reply.integer(sum as i64);
    Ok(())
}

fn keys(ctx: &mut Ctx<'_>) -> Result {
    let pattern = ctx.args[1];
    let db = ctx.db();
    let shown = Visibility::new(ctx);
    let all = is_match_all(pattern);
    let list = |shard: &Shard, reply: &mut Reply<'_>| {
        let mut count = 0;
        for key in shard.view(db).keys() {
            if reply.is_full() {
                break;
            }
            let fits = all || matches(pattern, key.name, Case::Sensitive);
            if key.is_live(shown.now) && fits && shown.is_here(key.name) {
                reply.bulk(key.name);
                count += 1;
            }
        }
        count
    };

    let shards = ctx.data.env.shards;
    let moves = shards.moves();
    let start = ctx.reply.len();
    let mut mark = ctx.reply.deferred();
    let mut count = 0;
    for id in shards.ids() {
        count += ctx.data.with_shard(id, |shard| list(shard, &mut ctx.reply));
    }

    // The walk may have missed a key that has moved between two shards, or met it twice.
    if shards.moves() != moves && !ctx.data.locked.holds_all() && !ctx.reply.is_full() {
        ctx.reply.truncate(start);
        mark = ctx.reply.deferred();
        count = 0;
        shards.visit_at_one_moment(|shard| count += list(shard, &mut ctx.reply));
    }
    ctx.reply.finish_array(mark, count);
    Ok(())
}

/// Random keys that RANDOMKEY tries before it falls back to a full scan.
const RANDOM_TRIES: usize = 100;

/// Chooses among the locked shards. They are all shards, or some that have a live key.
///
/// RANDOMKEY skips and deletes expired keys. If nearly all are expired, it returns the first live
/// one. A replica cannot delete them, so like Redis it eventually returns an expired key.
fn randomkey(ctx: &mut Ctx<'_>) -> Result {
    let db = ctx.db();
    let shown = Visibility::new(ctx);
    let len = |shard: &Shard| shard.db(db).len_without(shown.hidden);
    let sizes: Vec<usize> = ctx.data.locked.each().map(len).collect();
    let total: usize = sizes.iter().sum();

    let mut last_expired = None;
    for _ in 0..RANDOM_TRIES {
        // A shard is chosen in proportion to its number of keys.
        let index = ctx.data.work.rng.below(total.max(1) as u64) as usize;
        let shard = shard_of_nth_key(&sizes, index).and_then(|at| ctx.data.locked.each().nth(at));
        let Some(db) = shard.map(|shard| shard.db(db)) else { break };

        let entry = db.table().sample(|| ctx.data.work.rng.next_u64()).map(|it| db.entry_of(it));
        let entry = entry.filter(|entry| shown.is_here(entry.key));
        let sample = entry.map(|entry| (entry.key.to_vec(), entry.is_live(shown.now)));

        match sample {
            Some((name, true)) => {
                ctx.reply.bulk(&name);
                return Ok(());
            }
            Some((name, false)) => {
                ctx.data.drop_expired(name.clone());
                last_expired = Some(name);
            }
            None => {}
        }
    }

    let found = ctx.data.locked.each().find_map(|shard| {
        let mut keys = shard.view(db).keys();
        let key = keys.find(|key| key.is_live(shown.now) && shown.is_here(key.name))?;
        Some(key.name.to_vec())
    });

    let fallback = if ctx.data.env.keeps_expired { last_expired } else { None };
    match found.or(fallback) {
        Some(name) => ctx.reply.bulk(&name),
        None => ctx.reply.null(),
    }
    Ok(())
}

/// The position of the shard with key number `index`, given the number of keys in each shard.
fn shard_of_nth_key(sizes: &[usize], mut index: usize) -> Option<usize> {
    for (id, &size) in sizes.iter().enumerate() {
        if index < size {
            return Some(id);
        }
        index -= size;
    }
    None
}

/// Whether a flush frees memory in the background. Defaults to `lazyfree-lazy-user-flush`.
fn is_async(ctx: &Ctx<'_>) -> Result<bool> {
    match ctx.args[1..] {
        [] => Ok(ctx.data.env.settings.lazyfree.user_flush),
        [word] if is(word, "async") => Ok(true),
        [word] if is(word, "sync") => Ok(false),
        _ => Err(SYNTAX),
    }
}

fn flushdb(ctx: &mut Ctx<'_>) -> Result {
    let lazy = is_async(ctx)?;
    flush(ctx, Flush::Db, lazy)
}

fn flushall(ctx: &mut Ctx<'_>) -> Result {
    let lazy = is_async(ctx)?;
    flush(ctx, Flush::All, lazy)?;
    ctx.data.work.flushed_all = true;
    ctx.data.env.server.flushed_all();
    Ok(())
}

fn flush(ctx: &mut Ctx<'_>, reach: Flush, lazy: bool) -> Result {
    let now = ctx.now().unix_ms;
    let db = ctx.db();

    let mut removed = 0;
    let mut tables = Vec::new();
    let mut awaited = Vec::new();
    for shard in ctx.data.locked.each_mut() {
        shard.count_flush();
        for index in shard.numbers() {
            if (reach == Flush::Db && index != db) || shard.db(index).is_empty() {
                continue;
            }
            shard.mark_db_changed(index, None, now);
            // The deletion of its key ends the wait of XREADGROUP and of TS.READ.
            let readers =
                shard.waiters().filter(|key| key.db == index && key.waiter.command.is_reader());
            awaited.extend(readers.map(|key| (key.db, key.name.to_vec())));
            let (table, keys) = shard.take_db(index);
            removed += keys as u64;
            tables.push(table);
        }
    }

    if removed > 0 {
        ctx.data.env.shards.curve.reset();
    }
    if reach == Flush::All {
        ctx.data.env.shards.compression.note_flush();
    }
    if reach == Flush::All || db == 0 {
        for service in ctx.data.env.server.services() {
            service.flush(ctx.data.env.server);
        }
    }

    ctx.data.work.ready.append(&mut awaited);
    ctx.data.work.pushes().flushed = true;
    ctx.data.work.deleted.add_flush(db, reach, removed);

    // A synchronous flush frees each table here, by dropping it.
    for table in tables {
        if lazy {
            ctx.data.env.lazy_free.free_db(table);
        }
    }

    // Logged even when there was nothing to remove, as Redis and Valkey do.
    ctx.data.work.counts.dirty += removed.max(1);
    ctx.reply.ok();
    Ok(())
}

fn swapdb(ctx: &mut Ctx<'_>) -> Result {
    let number = |arg: &[u8], text: &'static str| {
        ochre_base::num::parse_i64(arg).ok_or(ReplyError::fixed(text))
    };
    let a = number(ctx.args[1], "ERR invalid first DB index")?;
    let b = number(ctx.args[2], "ERR invalid second DB index")?;

    let index = |n: i64| {
        if (0..i64::from(ctx.data.env.databases)).contains(&n) {
            Ok(n as DbIndex)
        } else if i32::try_from(n).is_err() {
            Err(NOT_INTEGER)
        } else {
            Err(DB_OUT_OF_RANGE)
        }
    };
    let a = index(a)?;
    let b = index(b)?;

    if a != b {
        let mut ready = Vec::new();
        let now = ctx.now().unix_ms;
        for shard in ctx.data.locked.each_mut() {
            shard.mark_db_changed(a, Some(shard.db(b)), now);
            shard.mark_db_changed(b, Some(shard.db(a)), now);
            shard.swap_dbs(a, b);
            let awaited = shard.waiters().filter(|key| key.db == a || key.db == b);
            // A key that disappears also unblocks consumer group readers.
            ready.extend(awaited.map(|key| (key.db, key.name.to_vec())));
        }

        if a == 0 || b == 0 {
            for service in ctx.data.env.server.services() {
                service.rebuild();
            }
        }
        ctx.data.work.ready.append(&mut ready);
        ctx.data.work.pushes().flushed = true;
        ctx.data.work.counts.dirty += 1;
    }

    ctx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;
    use std::collections::BTreeSet;

    fn fill(bench: &mut Bench, count: usize) {
        for n in 0..count {
            bench.run(&format!("SET key:{n} v"));
        }
    }

    /// R3: SCAN returns every key at least once and terminates.
    #[test]
    fn scan_gives_every_key() {
        let mut bench = Bench::new();
        fill(&mut bench, 1000);
        for count in [1, 10, 5000] {
            let mut seen = BTreeSet::new();
            let mut cursor = "0".to_owned();
            let mut calls = 0;
            loop {
                let reply = bench.run(&format!("SCAN {cursor} COUNT {count}"));
                let mut parts = reply.split('|');
                cursor = parts.nth(2).unwrap().to_owned();
                seen.extend(parts.filter(|p| p.starts_with("key:")).map(str::to_owned));
                calls += 1;
                if cursor == "0" {
                    break;
                }
                assert!(calls < 100_000);
            }
            assert_eq!(seen.len(), 1000);
        }
        assert_eq!(bench.run("SCAN x"), "-ERR invalid cursor|");
        assert_eq!(bench.run("SCAN 0 COUNT 0"), "-ERR syntax error|");
        assert_eq!(bench.run("SCAN 0 TYPE list COUNT 2000"), "*2|$1|0|*0|");
        assert_eq!(bench.run("SCAN 0 MATCH key:77 COUNT 2000"), "*2|$1|0|*1|$6|key:77|");
    }

    #[test]
    fn flushes_empty_databases_and_swapdb_exchanges_them() {
        let mut bench = Bench::new();
        fill(&mut bench, 100);
        assert_eq!(bench.run("DBSIZE"), ":100|");
        assert_eq!(bench.run("KEYS key:5?"), bench.run("KEYS key:5?"));
        assert_eq!(bench.run("KEYS key:55"), "*1|$6|key:55|");
        assert_eq!(bench.run("SWAPDB 0 1"), "+OK|");
        assert_eq!(bench.run("DBSIZE"), ":0|");
        assert_eq!(bench.run("RANDOMKEY"), "$-1|");
        assert_eq!(bench.run("SWAPDB 1 0"), "+OK|");
        assert!(bench.run("RANDOMKEY").contains("key:"));
        assert_eq!(bench.run("SWAPDB 0 16"), "-ERR DB index is out of range|");
        assert_eq!(bench.run("SWAPDB a 1"), "-ERR invalid first DB index|");
        assert_eq!(bench.run("FLUSHDB NOW"), "-ERR syntax error|");
        assert_eq!(bench.run("FLUSHDB ASYNC"), "+OK|");
        assert_eq!(bench.run("DBSIZE"), ":0|");
        assert_eq!(bench.run("FLUSHALL"), "+OK|");
        assert!(bench.log_text().ends_with("FLUSHDB ASYNC; FLUSHALL"));
    }
}
