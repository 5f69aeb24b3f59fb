//! DEBUG: the subcommands that the tests of Redis and Valkey use, where they apply here.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_base::buffer::resize_zeroed;
use ochre_base::compat::Compat;
use ochre_base::num::{parse_f64, parse_i64};
use ochre_base::token;
use ochre_command::args::is;
use ochre_command::outcome::{NO_SUCH_KEY, NOT_INTEGER, OVER_BUDGET, SYNTAX};
use ochre_command::spec::{Flags, Group, Special};
use ochre_command::{Key, ReplyError, Result};
use ochre_keyspace::db::NewValue;
use ochre_keyspace::lock::Locked;
use ochre_os::sync::MutexGuard;

use crate::actions::{digest, tracking};
use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::request::{admit, gate};
use crate::state::loading::UnderWay;
use crate::state::registry::Row;
use crate::state::snapshots::Work;

const FLAGS: Flags = Flags::ADMIN
    .union(Flags::NOSCRIPT)
    .union(Flags::LOADING)
    .union(Flags::STALE)
    .union(Flags::PROTECTED);

const fn sub(
    name: &'static str,
    arity: i32,
    flags: Flags,
    run: SessionFn,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, FLAGS.union(flags), Group::Server, run).docs(
        "1.0.0",
        summary,
        "Depends on the subcommand.",
        syntax,
    )
}

/// Maximum delay of DEBUG AOF-FLUSH-SLEEP, in microseconds.
const AOF_SLEEP_MAX_US: u64 = 60_000_000;
const ALL: Flags = Flags::ALL_KEYS;
const NONE: Flags = Flags::empty();

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::container(
    "debug",
    Group::Server,
    "1.0.0",
    "Provides tools to test and debug the server.",
    &[
        sub(
            "aof-flush-sleep",
            3,
            NONE,
            aof_flush_sleep,
            "Delays each write to the append-only file.",
            "microseconds",
        ),
        sub("change-repl-id", 2, ALL, change_history, "Generates a new replication ID.", ""),
        sub("digest", 2, ALL, all_digest, "Returns a digest of the whole data set.", ""),
        sub(
            "digest-value",
            -2,
            ALL,
            value_digest,
            "Returns a digest of each given key's value.",
            "[key [key ...]]",
        ),
        sub(
            "drop-cluster-packet-filter",
            3,
            ALL,
            super::cluster::debug,
            "Drops the cluster bus messages of one type; -2 drops all, -1 none.",
            "packet-type",
        ),
        sub(
            "close-cluster-link-on-packet-drop",
            3,
            ALL,
            super::cluster::debug,
            "Sets whether a dropped cluster bus message closes its link.",
            "on",
        ),
        sub(
            "disable-cluster-random-ping",
            3,
            ALL,
            super::cluster::debug,
            "Disables the periodic PING to a random cluster node.",
            "on",
        ),
        sub(
            "disable-cluster-reconnection",
            3,
            ALL,
            super::cluster::debug,
            "Disables new outgoing cluster bus links.",
            "on",
        ),
        sub(
            "clusterlink",
            5,
            ALL,
            super::cluster::debug,
            "Closes the cluster bus links to a node.",
            "KILL TO|FROM|ALL node-id",
        ),
        sub(
            "slotmigration",
            4,
            ALL,
            super::cluster::debug,
            "Pauses atomic slot migrations before a given step.",
            "PREVENT-PAUSE|PREVENT-FAILOVER on",
        ),
        sub("error", 3, NONE, error, "Returns the given text as an error.", "message"),
        help::row("5.0.0", Group::Server).with(Flags::PROTECTED),
        sub(
            "htstats",
            -3,
            ALL,
            htstats,
            "Returns statistics on the hash tables of a database.",
            "dbid [FULL]",
        ),
        sub("jmap", 2, NONE, accepted, "Has no effect.", ""),
        sub("log", 3, NONE, log, "Writes a message to the server log.", "message"),
        sub("object", -3, ALL, object, "Returns internal details of a key's value.", "key [FAST]"),
        sub(
            "populate",
            -3,
            ALL,
            populate,
            "Creates string keys for tests.",
            "count [prefix [size]]",
        ),
        sub(
            "protocol",
            3,
            NONE,
            protocol,
            "Returns a sample reply of the given RESP type.",
            "type",
        ),
        sub(
            "quicklist-packed-threshold",
            3,
            NONE,
            accepted,
            "Has no effect, because list-max-listpack-size sets the size of list nodes.",
            "size",
        ),
        sub(
            "replybuffer",
            -3,
            NONE,
            accepted,
            "Has no effect, because output buffers resize automatically.",
            "what value",
        ),
        sub(
            "dict-resizing",
            3,
            NONE,
            accepted,
            "Has no effect, because hash tables resize one segment at a time.",
            "on",
        ),
        sub(
            "hashtable-can-abort-shrink",
            3,
            NONE,
            accepted,
            "Has no effect, because hash tables resize one segment at a time.",
            "on",
        ),
        sub(
            "pause-cron",
            3,
            NONE,
            pause_cron,
            "Pauses or resumes periodic background tasks.",
            "on",
        ),
        sub("loadaof", 2, NONE, loadaof, "Reloads the data set from the append-only file.", ""),
        sub(
            "reload",
            -2,
            NONE,
            reload,
            "Saves a snapshot, and reloads the data set from it.",
            "[NOSAVE] [NOFLUSH] [MERGE]",
        ),
        sub(
            "restart",
            -2,
            NONE,
            super::server::restart,
            "Rewrites the configuration file, and restarts the server.",
            "[0]",
        ),
        sub(
            "replicate",
            -3,
            NONE,
            replicate,
            "Propagates an arbitrary command to the replicas and the append-only file.",
            "command [arg ...]",
        ),
        sub(
            "set-active-expire",
            3,
            NONE,
            set_active_expire,
            "Turns active expiry on or off.",
            "on",
        ),
        sub(
            "set-disable-deny-scripts",
            3,
            NONE,
            disable_deny_scripts,
            "Allows scripts to call commands that are normally forbidden to them.",
            "on",
        ),
        sub(
            "set-skip-checksum-validation",
            3,
            NONE,
            skip_checksums,
            "Sets whether RESTORE skips the checksum of its payload.",
            "on",
        ),
        sub(
            "cold",
            3,
            NONE,
            cold,
            "Sets whether each command spills the values of its keys, or checks the counts of cold values.",
            "<ALWAYS | NORMAL | CHECK>",
        ),
        sub(
            "replace-dictionary",
            2,
            NONE,
            replace_dictionary,
            "Starts the training of a new dictionary for value-compression.",
            "",
        ),
        sub(
            "slow-commands",
            3,
            NONE,
            slow_commands,
            "Sets whether every data command takes the path for slow commands.",
            "<0 | 1>",
        ),
        sub("sleep", 3, NONE, sleep, "Blocks the whole server for a number of seconds.", "seconds"),
        sub(
            "stringmatch-len",
            4,
            NONE,
            stringmatch,
            "Tests the glob pattern matcher.",
            "length pattern",
        ),
        sub("structsize", 2, NONE, structsize, "Returns the sizes of internal structures.", ""),
    ],
)
.special(Special::Debug)];

/// Accepts and ignores a DEBUG subcommand for internals that Ochre does not have.
fn accepted(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    cx.reply().ok();
    Ok(())
}

fn reload(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    const FAILED: ReplyError =
        ReplyError::fixed("ERR Error trying to load the RDB dump, check server logs.");

    let mut save = true;
    let mut flush = true;
    let mut merge = false;
    for word in &args[2..] {
        if is(word, "nosave") {
            save = false;
        } else if is(word, "noflush") {
            flush = false;
        } else if is(word, "merge") {
            merge = true;
        } else {
            return Err(ReplyError::fixed(
                "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.",
            ));
        }
    }

    if cx.outer_locks.is_some() {
        return Err(ReplyError::fixed("ERR DEBUG RELOAD is not possible inside a transaction"));
    }

    let engine = cx.engine;
    let _stopped = stop_clients(cx)?;
    if save {
        let claim = engine.saves.try_claim(Work::Save, cx.worker.now.steady_ms.second());
        let claim = claim.ok_or(ReplyError::fixed("ERR Background save already in progress"))?;
        engine.host.save(engine, claim).map_err(|_| ReplyError::fixed("ERR"))?;
    }

    if flush {
        flush_all(cx);
    } else if !merge && holds_anything(cx) {
        engine.host.log("DEBUG RELOAD NOFLUSH: MERGE is required when the server holds data");
        return Err(FAILED);
    }

    if !save && cx.runtime().settings.append_only {
        // The AOF does not lead to the data that is loaded now.
        engine.saves.aof_gaps.fetch_add(1, Ordering::Relaxed);
    }

    engine.host.reload(engine).map_err(|_| FAILED)?;
    cx.reply().ok();
    Ok(())
}

/// Keeps writes out of a reload, which would lose them. Waits for running commands, then refuses
/// data commands and stalls the primary's stream until the result is dropped. Fails during another
/// load, whose data the reload would partly delete.
fn stop_clients(cx: &mut Context<'_>) -> Result<(UnderWay<'static>, MutexGuard<'static, ()>)> {
    if cx.worker.is_replaying() {
        return Err(ReplyError::fixed("ERR only a client can reload the data"));
    }
    if cx.engine.group.is_on() {
        // The files may lack writes that this node has acknowledged.
        return Err(ReplyError::fixed("ERR the data cannot be reloaded with min-sync-replicas"));
    }
    admit::release_admission(cx);
    let engine = cx.engine;
    let stream = engine.primary_link.applying.lock();
    if engine.loading.is_on() || engine.loading.is_async() {
        return Err(gate::loading_error(cx.worker.runtime.settings.compat));
    }
    let loading = engine.loading.begin(cx.worker.now.steady_ms.second(), 0);
    drop(engine.shards.lock_all());
    Ok((loading, stream))
}

/// Whether the server holds any key or function library.
fn holds_anything(cx: &mut Context<'_>) -> bool {
    let mut keys = 0;
    cx.each_shard(|shard| {
        keys += shard.dbs().map(|(_, db)| db.len()).sum::<usize>();
    });
    keys > 0 || !cx.engine.scripts.sources().is_empty()
}

fn change_history(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    cx.engine.host.log("Changing replication IDs after receiving change-repl-id");
    let engine = cx.engine;
    under_all_locks(cx, |_| crate::actions::history::forget(engine));
    cx.reply().ok();
    Ok(())
}

fn flush_all(cx: &mut Context<'_>) {
    let engine = cx.engine;
    let mut locked = engine.shards.lock_all();
    for shard in locked.each_mut() {
        for index in shard.numbers() {
            shard.mark_db_changed(index, None, cx.worker.now.unix_ms);
            cx.worker.lazy_free.free_db(shard.take_db(index).0);
        }
    }
    tracking::invalidate_all(engine, &mut locked);
    engine.scripts.clear_libraries();
    engine.services.clear();
}

/// The time for which DEBUG LOADAOF waits for a running snapshot.
const LOADAOF_WAIT: std::time::Duration = std::time::Duration::from_secs(30);

fn loadaof(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    const FAILED: ReplyError =
        ReplyError::fixed("ERR Error trying to load the AOF files, check server logs.");
    if cx.outer_locks.is_some() {
        return Err(FAILED);
    }
    let _stopped = stop_clients(cx)?;
    // A rewrite that has just begun ends soon; this command is for tests.
    let now_s = cx.worker.now.steady_ms.second();
    if cx.engine.saves.running().is_some() {
        cx.engine.saves.await_idle(LOADAOF_WAIT);
    }
    let _claim = cx.engine.saves.try_claim(Work::Save, now_s).ok_or(FAILED)?;
    let engine = cx.engine;
    flush_all(cx);
    engine.host.reload_aof(engine).map_err(|_| FAILED)?;
    cx.reply().ok();
    Ok(())
}

fn disable_deny_scripts(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let on = parse_i64(args[2]).ok_or(NOT_INTEGER)? != 0;
    cx.engine.debug.scripts_run_all.store(on, Ordering::Relaxed);
    cx.reply().ok();
    Ok(())
}

fn pause_cron(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let paused = ochre_command::args::int(args[2])? != 0;
    cx.engine.debug.cron_paused.store(paused, Ordering::Relaxed);
    cx.reply().ok();
    Ok(())
}

fn skip_checksums(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let on = parse_i64(args[2]).ok_or(NOT_INTEGER)? != 0;
    cx.engine.debug.skips_checksums.store(on, Ordering::Relaxed);
    cx.reply().ok();
    Ok(())
}

fn set_active_expire(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let on = parse_i64(args[2]).ok_or(NOT_INTEGER)? != 0;
    cx.engine.debug.active_expire.store(on, Ordering::Relaxed);
    cx.reply().ok();
    Ok(())
}

fn aof_flush_sleep(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let us = parse_i64(args[2]).and_then(|us| u64::try_from(us).ok()).ok_or(NOT_INTEGER)?;
    cx.engine.debug.aof_flush_sleep_us.store(us.min(AOF_SLEEP_MAX_US), Ordering::Relaxed);
    cx.reply().ok();
    Ok(())
}

fn replicate(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    cx.log_command(&args[2..]);
    cx.reply().ok();
    Ok(())
}

fn replace_dictionary(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    cx.engine.shards.compression.force_round();
    cx.reply().ok();
    Ok(())
}

/// CHECK replies with the bytes of the file that only a snapshot or a flushed database still refers to.
fn cold(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let cold = &cx.engine.shards.cold;
    let store = cold.store().ok_or(ReplyError::fixed("ERR maxdisk is 0"))?;
    if is(args[2], "check") {
        let others = under_all_locks(cx, |locked| ochre_keyspace::cold::check(locked, store));
        let others = others.ok_or(ReplyError::fixed("ERR the counts of cold values are wrong"))?;
        cx.reply().integer(others as i64);
    } else if is(args[2], "always") || is(args[2], "normal") {
        cold.spills_always.store(is(args[2], "always"), Ordering::Relaxed);
        cx.reply().ok();
    } else {
        return Err(SYNTAX);
    }
    Ok(())
}

fn slow_commands(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let on = ochre_command::args::int(args[2])? != 0;
    cx.engine.debug.all_are_slow.store(on, Ordering::Relaxed);
    cx.reply().ok();
    Ok(())
}

fn sleep(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let seconds = parse_f64(args[2]).filter(|s| (0.0..1e6).contains(s)).ok_or(SYNTAX)?;
    // Redis' replication link stalls too.
    cx.engine.primary_link.halt(true);
    cx.engine.host.sleep(Duration::from_secs_f64(seconds));
    cx.engine.primary_link.halt(false);
    // Later commands of a transaction must see keys as expired.
    cx.worker.read_clock(cx.engine);
    cx.reply().ok();
    Ok(())
}

fn error(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    cx.reply().error(args[2]);
    Ok(())
}

fn log(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    cx.engine.host.log(&format!("DEBUG LOG: {}", String::from_utf8_lossy(args[2])));
    cx.reply().ok();
    Ok(())
}

/// Runs `with` under all locks: those of the transaction in progress, or fresh ones.
fn under_all_locks<R>(cx: &mut Context<'_>, with: impl FnOnce(&mut Locked<'static>) -> R) -> R {
    match &mut cx.outer_locks {
        Some(locked) => with(locked),
        None => with(&mut cx.engine.shards.lock_all()),
    }
}

fn all_digest(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let now = cx.worker.now.unix_ms;
    let hidden = cx.worker.hidden_slots(cx.engine);
    let sum = under_all_locks(cx, |locked| digest::whole(locked, hidden.as_ref(), now))?;
    cx.reply().status(digest::hex(&sum));
    Ok(())
}

fn value_digest(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let index = cx.session.db;
    let now = cx.worker.now.unix_ms;
    let sums = under_all_locks(cx, |locked| -> Result<Vec<String>> {
        args[2..]
            .iter()
            .map(|name| Ok(digest::hex(&digest::of_key(locked, index, name, now)?)))
            .collect()
    })?;
    let mut reply = cx.reply();
    reply.array(sums.len());
    for sum in sums {
        reply.status(sum);
    }
    Ok(())
}

fn htstats(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let index = parse_i64(args[2])
        .and_then(|n| u16::try_from(n).ok())
        .filter(|n| *n < cx.runtime().databases)
        .ok_or(ReplyError::fixed("ERR Out of range database"))?;
    let mut keys = 0;
    let mut capacity = 0;
    let mut segments = 0;
    let mut bytes = 0;
    cx.each_shard(|shard| {
        let table = shard.db(index).table();
        keys += table.len();
        capacity += table.capacity();
        segments += table.segments();
        bytes += table.heap_bytes();
    });
    let text = format!(
        "[Dictionary HT]\nHash table 0 stats (main hash table):\n table size: {capacity}\n \
         number of elements: {keys}\n segments: {segments}\n bytes: {bytes}\n[Expires HT]\nExpiries lie in the entries.\n"
    );
    cx.reply().verbatim(*b"txt", text);
    Ok(())
}

fn object(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let index = cx.session.db;
    let clock = cx.worker.access_clock();
    let compat = cx.runtime().settings.compat;
    let compress = cx.runtime().settings.rdb_compression;
    let text = under_all_locks(cx, |locked| {
        let key = Key::new(args[2]);
        let db = locked.db(index, key);
        let entry = db.entry(db.find(key)?);
        let idle = clock.idle_seconds(entry.access);
        let place = if db.stub_of(key).is_some() { " cold:1" } else { "" };
        Some(db.with_stored(&entry, |stored| {
            let encoding = ochre_families::object::encoding_name(&stored, compat);
            let length = ochre_families::object::serialized_length(&stored, compress);
            format!(
                "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{length} lru:{} \
                 lru_seconds_idle:{idle}{place}",
                entry.access
            )
        }))
    });
    cx.reply().status(text.ok_or(NO_SUCH_KEY)??);
    Ok(())
}

fn populate(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let count = parse_i64(args[2]).filter(|n| *n >= 0).ok_or(NOT_INTEGER)?;
    let prefix = args.get(3).copied().unwrap_or(b"key");
    let size = match args.get(4) {
        Some(size) => Some(parse_i64(size).filter(|n| *n >= 0).ok_or(NOT_INTEGER)? as usize),
        None => None,
    };
    if args.len() > 5 {
        return Err(SYNTAX);
    }

    let index = cx.session.db;
    let access = cx.worker.access_clock().fresh();
    let string_max = cx.runtime().string_max;

    for n in 0..count {
        let mut name = prefix.to_vec();
        name.push(b':');
        name.extend_from_slice(n.to_string().as_bytes());
        let mut value = format!("value:{n}").into_bytes();
        if let Some(size) = size {
            resize_zeroed(&mut value, size.min(string_max));
        }

        if !token::demand(name.len() + value.len()) {
            return Err(OVER_BUDGET);
        }

        let key = Key::new(&name);
        let put = |shard: &mut ochre_keyspace::shard::Shard| {
            let db = shard.db_mut(index);
            if db.find(key).is_none() {
                db.put(key, None, NewValue::Text(&value), None, access);
                shard.mark_changed(index, key.name);
            }
        };
        match &mut cx.outer_locks {
            Some(locked) => put(locked.shard_mut(key.hash)),
            None => cx.engine.shards.visit(cx.engine.shards.of(key.hash), put),
        }
    }

    cx.reply().ok();
    Ok(())
}

fn structsize(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let text = format!(
        "bits:{} value:{} session:{} table:{}",
        usize::BITS,
        size_of::<ochre_types::value::Value>(),
        size_of::<crate::session::Session>(),
        size_of::<ochre_types::table::Table>()
    );
    cx.reply().status(text);
    Ok(())
}

fn stringmatch(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let length = parse_i64(args[2]).filter(|n| (0..1 << 20).contains(n)).ok_or(NOT_INTEGER)?;
    let text = vec![b'a'; length as usize];
    let hit = ochre_base::glob::matches(args[3], &text, ochre_base::glob::Case::Sensitive);
    cx.reply().integer(i64::from(hit));
    Ok(())
}

fn protocol(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let what = args[2];
    let push_comes_first = cx.runtime().settings.compat == Compat::Redis70;
    let mut reply = cx.reply();

    if is(what, "string") {
        reply.bulk("Hello World");
    } else if is(what, "integer") {
        reply.integer(12345);
    } else if is(what, "double") {
        reply.double(3141.0 / 1000.0);
    } else if is(what, "null") {
        reply.null();
    } else if is(what, "array") {
        reply.array(3);
        for n in 0..3 {
            reply.integer(n);
        }
    } else if is(what, "set") {
        reply.set(3);
        for n in 0..3 {
            reply.integer(n);
        }
    } else if is(what, "map") {
        reply.map(3);
        for n in 0..3 {
            reply.integer(n);
            reply.boolean(n == 1);
        }
    } else if is(what, "attrib") {
        if reply.attribute(1) {
            reply.bulk("key-popularity");
            reply.array(2);
            reply.bulk("key:123");
            reply.integer(90);
        }
        reply.bulk("Some real reply following the attribute");
    } else if is(what, "push") {
        const REPLY: &str = "Some real reply following the push reply";
        if reply.protocol() == ochre_resp::Protocol::Resp2 {
            return Err(ReplyError::fixed("ERR RESP2 is not supported by this command"));
        }
        if !push_comes_first {
            reply.bulk(REPLY);
        }
        reply.push(2);
        reply.bulk("server-cpu-usage");
        reply.integer(42);
        if push_comes_first {
            reply.bulk(REPLY);
        }
    } else if is(what, "verbatim") {
        reply.verbatim(*b"txt", "This is a verbatim\nstring");
    } else if is(what, "true") {
        reply.boolean(true);
    } else if is(what, "false") {
        reply.boolean(false);
    } else if is(what, "bignum") {
        reply.big_number("1234567999999999999999999999999999999");
    } else {
        return Err(ReplyError::fixed(
            "ERR Wrong protocol type name. Please use one of the following: \
             string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
        ));
    }
    Ok(())
}
