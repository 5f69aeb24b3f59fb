//! SUBSCRIBE and similar, PUBLISH, SPUBLISH, PUBSUB.

use ochre_command::spec::{Channels, Copies, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{ReplyError, Result};
use ochre_pubsub::Kind;

use crate::actions::pubsub;
use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::request::watch::bounded_pattern;
use crate::state::registry::Row;

const LISTEN: Flags = Flags::PUBSUB
    .union(Flags::CHANGES_SUBSCRIPTIONS)
    .union(Flags::NOSCRIPT)
    .union(Flags::LOADING)
    .union(Flags::STALE);
const SUBSCRIBES: Flags = LISTEN.union(Flags::KEEPS_MEMORY);
const PUBLISH: Flags = Flags::PUBSUB
    .union(Flags::LOADING)
    .union(Flags::STALE)
    .union(Flags::FAST)
    .union(Flags::MAY_REPLICATE);
const ASK: Flags = Flags::PUBSUB.union(Flags::LOADING).union(Flags::STALE);
/// A shard channel is routed like a key.
const SHARD_CHANNEL: &[KeySpec] = &[KeySpec::one(1, KeyFlags::NOT_KEY)];
const SHARD_CHANNELS: &[KeySpec] = &[KeySpec::range(1, -1, 1, KeyFlags::NOT_KEY)];

const fn row(name: &'static str, arity: i32, flags: Flags, run: SessionFn) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Pubsub, run)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    row("subscribe", -2, SUBSCRIBES, subscribe)
        .docs(
            "2.0.0",
            "Subscribes to channels.",
            "O(N) with N the number of channels",
            "channel [channel ...]",
        )
        .with(Flags::INSPECTS)
        .with(Flags::ALLOW_SUBSCRIBED)
        .channels(Channels::All),
    row("unsubscribe", -1, LISTEN, unsubscribe)
        .docs(
            "2.0.0",
            "Unsubscribes from the given channels, or from all channels.",
            "O(N) with N the number of channels",
            "[channel [channel ...]]",
        )
        .with(Flags::ALLOW_SUBSCRIBED),
    row("psubscribe", -2, SUBSCRIBES, psubscribe)
        .docs(
            "2.0.0",
            "Subscribes to all channels that match glob patterns.",
            "O(N) with N the number of patterns",
            "pattern [pattern ...]",
        )
        .with(Flags::INSPECTS)
        .with(Flags::ALLOW_SUBSCRIBED)
        .channels(Channels::Patterns),
    row("punsubscribe", -1, LISTEN, punsubscribe)
        .docs(
            "2.0.0",
            "Unsubscribes from the given patterns, or from all patterns.",
            "O(N) with N the number of patterns",
            "[pattern [pattern ...]]",
        )
        .with(Flags::ALLOW_SUBSCRIBED),
    row("ssubscribe", -2, SUBSCRIBES, ssubscribe)
        .docs(
            "7.0.0",
            "Subscribes to shard channels.",
            "O(N) with N the number of channels",
            "shardchannel [shardchannel ...]",
        )
        .with(Flags::INSPECTS)
        .with(Flags::ALLOW_SUBSCRIBED)
        .channels(Channels::All)
        .keys(SHARD_CHANNELS),
    row("sunsubscribe", -1, LISTEN, sunsubscribe)
        .docs(
            "7.0.0",
            "Unsubscribes from the given shard channels, or from all shard channels.",
            "O(N) with N the number of channels",
            "[shardchannel [shardchannel ...]]",
        )
        .with(Flags::ALLOW_SUBSCRIBED)
        .keys(SHARD_CHANNELS),
    row("publish", 3, PUBLISH, publish)
        .copies(Copies::Once)
        .docs(
            "2.0.0",
            "Sends a message to the subscribers of a channel.",
            "O(N+M) with N the subscribers of the channel and M the patterns of all clients",
            "channel message",
        )
        .with(Flags::IN_STREAM)
        .channels(Channels::First),
    row("spublish", 3, PUBLISH, spublish)
        .copies(Copies::Once)
        .docs(
            "7.0.0",
            "Sends a message to the subscribers of a shard channel.",
            "O(N) with N the subscribers of the channel",
            "shardchannel message",
        )
        .with(Flags::IN_STREAM)
        .channels(Channels::First)
        .keys(SHARD_CHANNEL),
    SessionRow::container(
        "pubsub",
        Group::Pubsub,
        "2.8.0",
        "Inspects channels and subscriptions.",
        SUBCOMMANDS,
    ),
];

const SUBCOMMANDS: &[SessionRow] = &[
    row("channels", -2, ASK, channels)
        .docs(
            "2.8.0",
            "Lists the channels that have subscribers.",
            "O(N) with N the number of such channels",
            "[pattern]",
        )
        .with(Flags::INSPECTS),
    help::row("6.2.0", Group::Pubsub),
    row("numpat", 2, ASK, numpat)
        .docs("2.8.0", "Counts the distinct patterns that have subscribers.", "O(1)", "")
        .with(Flags::INSPECTS),
    row("numsub", -2, ASK, numsub)
        .docs(
            "2.8.0",
            "Counts the subscribers of each given channel.",
            "O(N) with N the number of channels asked for",
            "[channel [channel ...]]",
        )
        .with(Flags::INSPECTS),
    row("shardchannels", -2, ASK, shardchannels)
        .docs(
            "7.0.0",
            "Lists the shard channels that have subscribers.",
            "O(N) with N the number of such channels",
            "[pattern]",
        )
        .with(Flags::INSPECTS),
    row("shardnumsub", -2, ASK, shardnumsub)
        .docs(
            "7.0.0",
            "Counts the subscribers of each given shard channel.",
            "O(N) with N the number of channels asked for",
            "[shardchannel [shardchannel ...]]",
        )
        .with(Flags::INSPECTS),
];

fn subscribe(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    listen(cx, args, Kind::Channel, "subscribe")
}

fn psubscribe(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    for pattern in &args[1..] {
        bounded_pattern(pattern)?;
    }
    listen(cx, args, Kind::Pattern, "psubscribe")
}

fn ssubscribe(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    listen(cx, args, Kind::Shard, "ssubscribe")
}

fn unsubscribe(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    leave(cx, args, Kind::Channel, "unsubscribe")
}

fn punsubscribe(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    leave(cx, args, Kind::Pattern, "punsubscribe")
}

fn sunsubscribe(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    leave(cx, args, Kind::Shard, "sunsubscribe")
}

fn listen(cx: &mut Context<'_>, args: &[&[u8]], kind: Kind, word: &str) -> Result {
    // In a transaction, the client gets the messages that are published from here on.
    if let Some(pushes) = &mut cx.worker.work.pushes {
        pushes.horizon = None;
    }
    for name in &args[1..] {
        let count = pubsub::subscribe(cx.engine, cx.session, kind, name);
        confirm(cx, word, Some(name), count);
    }
    Ok(())
}

fn leave(cx: &mut Context<'_>, args: &[&[u8]], kind: Kind, word: &str) -> Result {
    if args.len() > 1 {
        pubsub::drain(cx, kind, &args[1..]);
        for name in &args[1..] {
            let count = pubsub::unsubscribe(cx.engine, cx.session, kind, name);
            confirm(cx, word, Some(name), count);
        }
        return Ok(());
    }
    let names = cx.session.subscriptions.as_ref().map(|held| held.names(kind));
    let names = names.unwrap_or_default();
    pubsub::drain(cx, kind, &names);
    for name in &names {
        let count = pubsub::unsubscribe(cx.engine, cx.session, kind, name);
        confirm(cx, word, Some(name), count);
    }
    if names.is_empty() {
        let count = pubsub::count(cx.session, kind);
        confirm(cx, word, None, count);
    }
    Ok(())
}

fn confirm(cx: &mut Context<'_>, word: &str, name: Option<&[u8]>, count: usize) {
    let mut reply = cx.reply();
    reply.push(3);
    reply.bulk(word);
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.integer(count as i64);
}

fn publish(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    publish_on(cx, Kind::Channel, args)
}

fn spublish(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    publish_on(cx, Kind::Shard, args)
}

fn publish_on(cx: &mut Context<'_>, kind: Kind, args: &[&[u8]]) -> Result {
    let receivers = pubsub::publish(cx, kind, args[1], args[2]);
    // In a cluster, replicas get the message over the bus.
    if !cx.engine.cluster.is_on() && cx.engine.replicas.count() > 0 {
        cx.log_message(args);
    }
    cx.reply().integer(receivers as i64);
    Ok(())
}

fn channels(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    names(cx, args, Kind::Channel)
}

fn shardchannels(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    names(cx, args, Kind::Shard)
}

fn names(cx: &mut Context<'_>, args: &[&[u8]], kind: Kind) -> Result {
    if args.len() > 3 {
        let given = String::from_utf8_lossy(args[1]);
        return Err(ReplyError::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{given}'. Try PUBSUB HELP."
        )));
    }
    let pattern = args.get(2).copied().map(bounded_pattern).transpose()?;
    let names = cx.engine.channels.names(kind, pattern);
    let mut reply = cx.reply();
    reply.array(names.len());
    for name in &names {
        reply.bulk(name);
    }
    Ok(())
}

fn numpat(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let count = cx.engine.channels.count(Kind::Pattern);
    cx.reply().integer(count as i64);
    Ok(())
}

fn numsub(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    listeners(cx, args, Kind::Channel)
}

fn shardnumsub(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    listeners(cx, args, Kind::Shard)
}

fn listeners(cx: &mut Context<'_>, args: &[&[u8]], kind: Kind) -> Result {
    let engine = cx.engine;
    let mut reply = cx.reply();
    reply.array(2 * (args.len() - 2));
    for name in &args[2..] {
        reply.bulk(name);
        reply.integer(engine.channels.subscribers(kind, name) as i64);
    }
    Ok(())
}
