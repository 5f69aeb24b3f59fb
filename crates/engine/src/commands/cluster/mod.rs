//! CLUSTER, ASKING, READONLY and READWRITE.
//!
//! Subcommands that read are answered from the published map of the cluster, or from the data.
//! Those that change something go to the bus thread, and the client waits as in WAIT: the answer
//! comes when the change is on disk. In a transaction, whose locks are held, the event loop waits
//! for it: the bus thread needs no lock of the data.
//!
//! Outside cluster mode these commands are refused. They stay in the command table, because clients
//! query them and ACL rules name them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_base::num::parse_i64;
use ochre_base::slot::{SLOTS, slot_of, stretch};
use ochre_cluster::view::Listing;
use ochre_cluster::{Answer, Order, View};
use ochre_command::args::is;
use ochre_command::outcome::{SYNTAX, wrong_arity};
use ochre_command::spec::{
    Categories, Databases, Flags, FoundKeys, Group, KeyFlags, KeySpec, Special,
};
use ochre_command::{ReplyError, Result};
use ochre_config::Compat;
use ochre_keyspace::shard::Shard;
use ochre_keyspace::view::View as KeyView;
use ochre_os::channel::channel;
use ochre_resp::Reply;

use super::help;
use crate::actions::restart::is_yielding;
use crate::cluster::data::purge;

use crate::cluster::moves::{FLUSHED, abort};
use crate::cluster::{DISABLED, client_of};
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::request::blocking;
use crate::state::clients::{FLAG_CAPA_REDIRECT, FLAG_READONLY};
use crate::state::mailbox::Message;
use crate::state::registry::Row;
use crate::state::slot_migration::Side;

mod membership_guard;
mod moves;
mod rebalance;
mod replicate;
mod scan;
mod stats;

/// Maximum time that a transaction waits for a cluster change to reach the disk.
const TIMEOUT: Duration = Duration::from_secs(10);

const BAD_SLOT: ReplyError = ReplyError::fixed("ERR Invalid or out of range slot");

const MANAGES: Flags =
    Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING).union(Flags::ALL_KEYS);
const MOVES: Flags = Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING);
const COUNTS: Flags = Flags::STALE.union(Flags::ALL_KEYS);
const ANY_TIME: Flags = Flags::LOADING.union(Flags::STALE);
const CHANGES: &[&str] = &["nondeterministic_output"];

const fn sub(
    name: &'static str,
    arity: i32,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Cluster, run).docs(since, summary, "O(1)", syntax)
}

const fn session(
    name: &'static str,
    flags: Flags,
    run: SessionFn,
    summary: &'static str,
) -> SessionRow {
    SessionRow::new(name, 1, flags.union(Flags::FAST), Group::Cluster, run)
        .docs("3.0.0", summary, "O(1)", "")
        .also(Categories::CONNECTION)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    SessionRow::container(
        "cluster",
        Group::Cluster,
        "3.0.0",
        "Inspects and manages the cluster.",
        SUBCOMMANDS,
    ),
    session(
        "asking",
        Flags::empty(),
        asking,
        "Allows the next command to access an importing slot, after an ASK redirection.",
    )
    .special(Special::Asking),
    SessionRow::new(
        "clusterscan",
        -2,
        Flags::READONLY.union(Flags::ALL_KEYS),
        Group::Cluster,
        scan::clusterscan,
    )
    .find_keys(cursor_as_key)
    .keys(&[KeySpec::one(1, KeyFlags::NOT_KEY)])
    .also(Categories::KEYSPACE)
    .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
    .docs(
        "9.1.0",
        "Iterates over the keys of all nodes of a cluster.",
        "O(N) with N the number of keys that are looked at.",
        "cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
    ),
    session(
        "readonly",
        ANY_TIME,
        readonly,
        "Allows this connection to read from a cluster replica.",
    )
    .with(Flags::INSPECTS),
    session(
        "readwrite",
        ANY_TIME,
        readwrite,
        "Cancels READONLY, so that a cluster replica redirects reads to its primary.",
    ),
];

const SUBCOMMANDS: &[SessionRow] = &[
    sub("addslots", -3, MANAGES.union(Flags::RECORDED), "3.0.0", "Assigns hash slots to this node.", "slot [slot ...]"),
    sub(
        "addslotsrange",
        -4,
        MANAGES.union(Flags::RECORDED),
        "7.0.0",
        "Assigns ranges of hash slots to this node.",
        "start-slot end-slot [start-slot end-slot ...]",
    ),
    sub(
        "cancelslotmigrations",
        2,
        MOVES.union(Flags::RECORDED),
        "9.0.0",
        "Cancels all outgoing atomic slot migrations.",
        "",
    ).databases(Databases::All),
    sub("bumpepoch", 2, MANAGES, "3.0.0", "Increases this node's configuration epoch, unless it is already the highest.", "").tips(CHANGES),
    sub(
        "count-failure-reports",
        3,
        Flags::ADMIN.union(ANY_TIME),
        "3.0.0",
        "Returns the number of nodes that report a given node as failing.",
        "node-id",
    )
    .tips(CHANGES),
    sub("countkeysinslot", 3, COUNTS, "3.0.0", "Counts the keys that this node stores in a hash slot.", "slot").with(Flags::INSPECTS),
    sub("delslots", -3, MANAGES.union(Flags::RECORDED), "3.0.0", "Marks hash slots as unassigned on this node.", "slot [slot ...]"),
    sub(
        "delslotsrange",
        -4,
        MANAGES.union(Flags::RECORDED),
        "7.0.0",
        "Marks ranges of hash slots as unassigned on this node.",
        "start-slot end-slot [start-slot end-slot ...]",
    ),
    sub(
        "failover",
        -2,
        MANAGES.union(Flags::RECORDED),
        "3.0.0",
        "Starts a manual failover that promotes this replica.",
        "[FORCE | TAKEOVER]",
    ).with(Flags::IN_STREAM),
    sub(
        "flushslot",
        -3,
        MANAGES.union(Flags::RECORDED).union(Flags::WRITE),
        "9.0.0",
        "Deletes the keys of a hash slot from all databases.",
        "slot [ASYNC | SYNC]",
    ).databases(Databases::All).with(Flags::IN_STREAM),
    sub("flushslots", 2, MANAGES.union(Flags::RECORDED), "3.0.0", "Unassigns all hash slots of this node.", ""),
    sub("forget", 3, MANAGES.union(Flags::RECORDED), "3.0.0", "Removes a node from this node's view of the cluster.", "node-id"),
    sub("getkeysinslot", 4, COUNTS, "3.0.0", "Returns up to a given number of key names from a hash slot.", "slot count")
        .tips(CHANGES),
    sub(
        "getslotmigrations",
        2,
        MOVES,
        "9.0.0",
        "Lists the active and the recently finished atomic slot migrations.",
        "",
    ).with(Flags::INSPECTS),
    // Unlike other HELP subcommands, this one is refused outside cluster mode.
    sub("help", 2, ANY_TIME, "5.0.0", "Lists the subcommands and their syntax.", ""),
    sub("info", 2, ANY_TIME, "3.0.0", "Returns the state and statistics of the cluster, as this node sees them.", "").with(Flags::INSPECTS).tips(CHANGES),
    sub("keyslot", 3, ANY_TIME, "3.0.0", "Computes the hash slot of a key name.", "key").with(Flags::INSPECTS),
    sub("links", 2, ANY_TIME, "7.0.0", "Lists this node's cluster bus connections.", "").with(Flags::INSPECTS).tips(CHANGES),
    sub(
        "meet",
        -4,
        MANAGES.union(Flags::RECORDED),
        "3.0.0",
        "Connects this node to another node, so that both join one cluster.",
        "ip port [cluster-bus-port]",
    ),
    sub(
        "migrateslots",
        -4,
        MANAGES.union(Flags::RECORDED),
        "9.0.0",
        "Migrates hash slots and their keys to other nodes atomically.",
        "SLOTSRANGE start-slot end-slot [start-slot end-slot ...] NODE node-id [SLOTSRANGE ...]",
    ).databases(Databases::All),
    sub("myid", 2, ANY_TIME, "3.0.0", "Returns this node's ID.", "").with(Flags::INSPECTS),
    sub("myshardid", 2, ANY_TIME, "7.2.0", "Returns the ID of this node's shard.", "").tips(CHANGES),
    sub("nodes", 2, ANY_TIME, "3.0.0", "Lists all known nodes, in the format of nodes.conf.", "").with(Flags::INSPECTS).tips(CHANGES),
    sub(
        "part",
        -5,
        MOVES.union(Flags::NO_MULTI).union(Flags::NOSCRIPT),
        "",
        "Computes this node's part of a query for another node. For internal use.",
        "protocol node-id message [argument ...]",
    ).special(Special::ClusterPart),
    sub(
        "rebalance",
        -2,
        MOVES.union(Flags::NO_MULTI).union(Flags::NOSCRIPT),
        "",
        "Plans an even distribution of slots among the primaries. RUN executes the plan.",
        "[BY <SLOTS | KEY-COUNT | MEMORY-BYTES | CPU-USEC | NETWORK-BYTES-IN | NETWORK-BYTES-OUT>] [WEIGHT node-id weight [WEIGHT node-id weight ...]] [TOLERANCE percent] [RUN]",
    ).databases(Databases::All)
    .tips(CHANGES),
    sub(
        "replicas",
        3,
        Flags::ADMIN.union(ANY_TIME),
        "5.0.0",
        "Lists the replicas of a primary node.",
        "node-id",
    )
    .tips(CHANGES),
    sub(
        "replicate",
        -3,
        MANAGES.union(Flags::RECORDED),
        "3.0.0",
        "Makes this node a replica of a primary node, or an empty primary.",
        "node-id | NO ONE",
    ),
    sub(
        "reset",
        -2,
        Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE).union(Flags::ALL_KEYS).union(Flags::RECORDED),
        "3.0.0",
        "Removes all other nodes and all slot assignments from this node.",
        "[HARD | SOFT]",
    ),
    sub("saveconfig", 2, MANAGES, "3.0.0", "Saves the cluster state to the cluster configuration file.", ""),
    sub(
        "set-config-epoch",
        3,
        MANAGES,
        "3.0.0",
        "Sets the configuration epoch of a new node.",
        "config-epoch",
    ),
    sub(
        "setslot",
        -4,
        MANAGES.union(Flags::MAY_REPLICATE),
        "3.0.0",
        "Assigns a hash slot to a node, or sets its migration state.",
        "slot <IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE> [TIMEOUT milliseconds]",
    ).with(Flags::IN_STREAM).special(Special::ClusterSetslot),
    sub("shards", 2, ANY_TIME, "7.0.0", "Lists the shards with their slots and nodes.", "").with(Flags::INSPECTS)
        .tips(CHANGES),
    sub(
        "slaves",
        3,
        Flags::ADMIN.union(ANY_TIME),
        "3.0.0",
        "Lists the replicas of a primary node.",
        "node-id",
    )
    .tips(CHANGES)
    .deprecated("5.0.0", "`CLUSTER REPLICAS`"),
    sub(
        "slot-stats",
        -4,
        COUNTS,
        "8.0.0",
        "Returns the key count, CPU time and network traffic of this shard's slots.",
        "SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]",
    ).with(Flags::INSPECTS)
    .tips(CHANGES),
    sub(
        "syncslots",
        -3,
        MOVES,
        "9.0.0",
        "Coordinates an atomic slot migration between nodes. For internal use.",
        "subcommand [argument ...]",
    ).databases(Databases::All).with(Flags::IN_STREAM).special(Special::ClusterSyncslots),
    sub("slots", 2, ANY_TIME, "3.0.0", "Lists the slot ranges, and the nodes that serve each.", "").with(Flags::INSPECTS)
        .tips(CHANGES)
        .deprecated("7.0.0", "`CLUSTER SHARDS`"),
];

fn asking(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    if !cx.engine.cluster.is_on() {
        return Err(DISABLED);
    }
    cx.session.asking = true;
    cx.reply().ok();
    Ok(())
}

fn readonly(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    read_from_replica(cx, true)
}

fn readwrite(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    read_from_replica(cx, false)
}

/// Runs READONLY or READWRITE. Outside cluster mode, only Valkey supports them, for clients that
/// follow redirections.
fn read_from_replica(cx: &mut Context<'_>, on: bool) -> Result {
    let redirects = cx.session.info.has_flag(FLAG_CAPA_REDIRECT);
    let has_use = redirects || cx.runtime().settings.compat == Compat::Valkey9;
    if !has_use && !cx.engine.cluster.is_on() {
        return Err(DISABLED);
    }
    cx.session.info.set_flag(FLAG_READONLY, on);
    cx.reply().ok();
    Ok(())
}

/// CLUSTERSCAN is routed by its cursor. A scan may start on any node.
fn cursor_as_key(args: &[&[u8]]) -> FoundKeys {
    FoundKeys::new(1..1 + usize::from(args[1] != b"0"), KeyFlags::NOT_KEY)
}

/// Dispatches a CLUSTER subcommand.
fn run(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    let Some(handle) = cx.engine.cluster.handle() else { return Err(DISABLED) };
    let view = handle.view();
    let client = client_of(&cx.session.info);

    match row.spec.name {
        "help" => return help::run(cx, args, row),
        "keyslot" => cx.reply().integer(slot_of(args[2]).into()),
        "myid" => cx.reply().bulk(view.me().id.as_str()),
        "myshardid" => cx.reply().bulk(view.me().shard.as_str()),
        "info" => cx.reply().verbatim(*b"txt", view.info_text()),
        "nodes" => view.listing_reply(Listing::Nodes, client, &mut cx.reply()),
        "slots" => view.listing_reply(Listing::Slots, client, &mut cx.reply()),
        "shards" => view.listing_reply(Listing::Shards, client, &mut cx.reply()),
        "links" => view.links_reply(&mut cx.reply()),
        "replicas" | "slaves" => view.replicas_reply(args[2], client, &mut cx.reply()),
        "countkeysinslot" => return count_keys(cx, args),
        "getkeysinslot" => return name_keys(cx, args, row, &view),
        "flushslot" => return flush_slot(cx, args),
        _ if cx.worker.is_replaying() => return replicate::replayed(cx, args, row, handle),
        // An import takes shard locks, which a transaction or a script may hold already.
        "syncslots" if cx.outer_locks.is_some() => {
            return Err(ReplyError::fixed("ERR Command not allowed inside a transaction"));
        }
        _ if let Some(error) = membership_guard::refusal(cx.engine, row.spec.name, args, &view) => {
            return Err(error);
        }
        "addslots" | "addslotsrange" => return membership_guard::add_slots(cx, args, row),
        "setslot" => return replicate::set_slot(cx, args, row),
        "migrateslots" => return moves::migrate(cx, args, &view),
        "cancelslotmigrations" => return moves::cancel(cx),
        "getslotmigrations" => moves::list(cx),
        "syncslots" => return moves::sync(cx, args, row, &view),
        "rebalance" => return rebalance::rebalance(cx, args, row, view),
        "slot-stats" => return stats::slot_stats(cx, args, &view),
        // A replica loses its definitions with its data.
        "reset" if !view.me().is_replica => {
            let engine = cx.engine;
            return order(cx, args, row, move |answers| {
                if matches!(answers, [Answer::Ok]) {
                    crate::request::apply::clear_definitions(engine);
                }
            });
        }
        _ => return order(cx, args, row, |_| {}),
    }
    Ok(())
}

/// The subcommands of DEBUG that inject faults into the cluster.
pub(crate) fn debug(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    let cluster = &cx.engine.cluster;
    cluster.handle().ok_or(DISABLED)?;
    if row.spec.name != "slotmigration" {
        return order(cx, args, row, |_| {});
    }
    let switch = match args[2] {
        word if is(word, "prevent-pause") => &cluster.prevents_pause,
        word if is(word, "prevent-failover") => &cluster.prevents_failover,
        _ => return Err(SYNTAX),
    };
    switch.store(args[3] != b"0", Ordering::Relaxed);
    cx.reply().ok();
    Ok(())
}

fn parse_slot(arg: &[u8]) -> Option<u16> {
    let slot = parse_i64(arg).and_then(|slot| u16::try_from(slot).ok());
    slot.filter(|slot| usize::from(*slot) < SLOTS)
}

fn count_keys(cx: &mut Context<'_>, args: &[&[u8]]) -> Result {
    let slot = parse_slot(args[2]).ok_or(ReplyError::fixed("ERR Invalid slot"))?;
    let mut count = 0;
    visit_slot(cx, slot, |db| count = db.slot_len(slot));
    cx.reply().integer(count as i64);
    Ok(())
}

fn name_keys(cx: &mut Context<'_>, args: &[&[u8]], row: &Row, view: &View) -> Result {
    const INVALID: ReplyError = ReplyError::fixed("ERR Invalid slot or number of keys");
    let slot = parse_slot(args[2]).ok_or(INVALID)?;
    let most = parse_i64(args[3]).and_then(|most| usize::try_from(most).ok()).ok_or(INVALID)?;

    let mut names = Vec::new();
    visit_slot(cx, slot, |db| {
        names.extend(db.slot_keys(slot).take(most).map(|key| key.name.to_vec()));
    });

    let is_leaving = view.is_mine(slot) && view.migrating.contains_key(&slot);
    if is_leaving && (view.is_recovering || is_yielding(cx.engine, cx.worker.now.steady_ms)) {
        // A manager would finish the move without the keys that only a replica has.
        return Err(ReplyError::fixed(
            "CLUSTERDOWN This node has restarted, and a replica may have more keys of the slot",
        ));
    }
    if names.is_empty() && is_leaving && cx.outer_locks.is_none() {
        replicate::report_empty(cx, row);
        return Ok(());
    }

    let mut reply = cx.reply();
    reply.array(names.len());
    for name in &names {
        reply.bulk(name);
    }
    Ok(())
}

fn flush_slot(cx: &mut Context<'_>, args: &[&[u8]]) -> Result {
    let slot = parse_slot(args[2]).ok_or(BAD_SLOT)?;
    let is_known = |word: &[u8]| is(word, "async") || is(word, "sync");
    if args.len() > 4 || args.get(3).is_some_and(|word| !is_known(word)) {
        return Err(SYNTAX);
    }
    for import in cx.engine.cluster.running(Side::Import).iter().filter(|job| job.has(slot)) {
        abort(cx.engine, import, FLUSHED, cx.worker.now.steady_ms.second());
    }
    purge(cx, slot);
    cx.reply().ok();
    Ok(())
}

/// Calls `visit` on the selected database in the shard of a slot, under the locks of the
/// transaction if there is one.
fn visit_slot(cx: &mut Context<'_>, slot: u16, visit: impl FnOnce(KeyView<'_>)) {
    let shards = &cx.engine.shards;
    let db = cx.session.db;
    let Some(stretch) = stretch(slot) else { return };
    // The keys of a slot that has moved away are as good as deleted.
    let is_lost = |view: Arc<View>| {
        !view.me().is_replica
            && view.elsewhere.contains(slot)
            && !view.importing.contains_key(&slot)
    };
    let cluster = &cx.engine.cluster;
    if !cluster.imports_slot(slot) && cluster.handle().is_some_and(|handle| is_lost(handle.view()))
    {
        return;
    }
    match &cx.outer_locks {
        Some(held) if held.holds(stretch.hash) => visit(held.shard(stretch.hash).view(db)),
        Some(_) => {}
        None => shards.visit(shards.of(stretch.hash), |shard| visit(shard.view(db))),
    }
}

/// Forwards a CLUSTER subcommand to the bus thread, which calls `then` before the client gets the reply.
fn order(
    cx: &mut Context<'_>,
    args: &[&[u8]],
    row: &Row,
    then: impl FnOnce(&[Answer]) + Send + 'static,
) -> Result {
    let handle = cx.engine.cluster.handle().ok_or(DISABLED)?;
    if row.spec.name.ends_with("slotsrange") && args.len() % 2 == 1 {
        return Err(wrong_arity(&row.full_name));
    }

    let words: Vec<Vec<u8>> = args[1..].iter().map(|word| word.to_vec()).collect();
    let keys = match Order::slot(&words) {
        Some(slot) => count_all(cx, slot),
        // Such a subcommand needs no count, and a transaction has not locked the shards for it.
        None if !row.spec.flags.intersects(Flags::BEYOND_KEYS) => 0,
        None => {
            let mut keys = 0;
            cx.each_shard(|shard| {
                keys += shard.views().map(|view| view.len_without(None) as u64).sum::<u64>();
            });
            keys
        }
    };
    let orders = vec![Order { words, keys }];

    if cx.outer_locks.is_some() {
        let (answer, answered) = channel();
        handle.command(
            orders,
            Box::new(move |answers| {
                then(&answers);
                drop(answer.send(answers));
            }),
        );
        let answers = answered.recv_timeout(TIMEOUT).map_err(|_| {
            ReplyError::fixed("ERR The cluster's state could not be written in time")
        })?;
        write(&answers, &mut cx.reply());
        return Ok(());
    }

    let waiter = blocking::waiter(cx);
    blocking::begin(cx, row, Some(Arc::clone(&waiter)));
    let engine = cx.engine;
    let protocol = cx.session.protocol;

    handle.command(
        orders,
        Box::new(move |answers| {
            then(&answers);
            if waiter.claim() {
                let mut reply = Vec::new();
                write(&answers, &mut Reply::new(&mut reply, protocol));
                let client = waiter.recipient.id();
                engine.send_to(&waiter.recipient, Message::reply(client, reply));
            }
        }),
    );
    Ok(())
}

/// Counts the keys of a slot in all databases.
fn count_all(cx: &Context<'_>, slot: u16) -> u64 {
    sum_over(cx, slot, |db| db.slot_len(slot) as u64)
}

/// Sums `of` over the databases in a slot's shard. Uses the transaction's locks if they are held.
fn sum_over(cx: &Context<'_>, slot: u16, of: impl Fn(KeyView<'_>) -> u64) -> u64 {
    let sum = |shard: &Shard| shard.views().map(&of).sum();
    let shards = &cx.engine.shards;
    let Some(stretch) = stretch(slot) else { return 0 };
    match &cx.outer_locks {
        Some(held) if held.holds(stretch.hash) => sum(held.shard(stretch.hash)),
        Some(_) => 0,
        None => shards.visit(shards.of(stretch.hash), |shard| sum(shard)),
    }
}

fn write(answers: &[Answer], reply: &mut Reply<'_>) {
    match answers.first() {
        Some(Answer::Ok) => reply.ok(),
        Some(Answer::Status(text)) => reply.status(text),
        Some(Answer::Integer(number)) => reply.integer(*number),
        Some(Answer::Error(text)) => reply.error(text),
        None => reply.error("ERR The server is shutting down"),
    }
}
