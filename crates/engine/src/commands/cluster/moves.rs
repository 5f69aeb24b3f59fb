//! MIGRATESLOTS, CANCELSLOTMIGRATIONS, GETSLOTMIGRATIONS, and SYNCSLOTS, which nodes send to each
//! other. See [`crate::cluster::moves`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::num::parse_i64;
use ochre_cluster::{NodeId, View};
use ochre_command::args::is;
use ochre_command::outcome::SYNTAX;
use ochre_command::{ReplyError, Result};
use ochre_replication::group::Party;

use super::{BAD_SLOT, parse_slot, replicate};
use crate::cluster::data::purge;
use crate::cluster::moves::{DEMOTED, FLUSHED, abort, push_syncslots, refuse};
use crate::cluster::slot_membership;
use crate::context::Context;
use crate::engine::Engine;
use crate::state::clients::FLAG_SLOT_IMPORT;
use crate::state::registry::Row;
use crate::state::slot_migration::{Move, Parties, Side, State};

/// Parses the slot ranges at the start of `words`. Also returns the number of arguments consumed.
fn parse_ranges(words: &[&[u8]]) -> Result<(Vec<(u16, u16)>, usize)> {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for pair in words.chunks(2).take_while(|pair| parse_i64(pair[0]).is_some()) {
        let [first, last] = pair else {
            return Err(ReplyError::fixed("ERR No end slot for final slot range"));
        };
        let (first, last) = parse_slot(first).zip(parse_slot(last)).ok_or(BAD_SLOT)?;
        if first > last {
            return Err(ReplyError::new(format!(
                "ERR Start slot number {first} is greater than end slot number {last}."
            )));
        }
        if let Some((a, b)) = ranges.iter().find(|(a, b)| first <= *b && *a <= last) {
            return Err(ReplyError::new(format!(
                "ERR Slot range {first}-{last} overlaps with previous range {a}-{b}."
            )));
        }
        ranges.push((first, last));
    }
    match ranges.len() {
        0 => Err(ReplyError::fixed("ERR No slot ranges specified")),
        count => Ok((ranges, 2 * count)),
    }
}

/// Checks that this node can take part in an atomic migration.
fn check_node(view: &View) -> Result {
    if view.me().is_replica {
        return Err(ReplyError::fixed("ERR Slot migration can only be used on primary nodes."));
    }
    if !view.importing.is_empty() {
        return Err(ReplyError::fixed("ERR Slots are being manually imported"));
    }
    if !view.migrating.is_empty() {
        return Err(ReplyError::fixed("ERR Slots are being manually migrated"));
    }
    Ok(())
}

/// Refuses SETSLOT during an atomic migration, and deletes the old keys of a slot that returns to
/// this node.
pub(super) fn before_set_slot(cx: &mut Context<'_>, slot: u16, view: &View) -> Result {
    let cluster = &cx.engine.cluster;
    if !cluster.running(Side::Import).is_empty() {
        return Err(ReplyError::fixed("ERR Slot import in progress."));
    }
    if !cluster.running(Side::Export).is_empty() {
        return Err(ReplyError::fixed("ERR Slot export in progress."));
    }
    if view.elsewhere.contains(slot) && cluster.leaving().contains(&slot) {
        purge(cx, slot);
        cluster.leaving().retain(|other| *other != slot);
    }
    Ok(())
}

/// Returns an error if this node cannot export these slots.
fn refusal(view: &View, ranges: &[(u16, u16)]) -> Option<ReplyError> {
    let slots = || ranges.iter().flat_map(|(first, last)| *first..=*last);
    if let Some(slot) = slots().find(|slot| view.owner(*slot).is_none()) {
        return Some(ReplyError::new(format!("ERR Slot {slot} has no node served.")));
    }
    let mine = slots().filter(|slot| view.is_mine(*slot)).count();
    if mine == 0 {
        return Some(ReplyError::fixed("ERR Slots are not served by this node."));
    }
    if mine < slots().count() {
        return Some(ReplyError::fixed("ERR Requested slots span multiple shards"));
    }
    None
}

pub(super) fn migrate(cx: &mut Context<'_>, args: &[&[u8]], view: &View) -> Result {
    check_node(view)?;
    let mut jobs: Vec<(Vec<(u16, u16)>, NodeId)> = Vec::new();
    let mut rest = &args[2..];
    while let [word, words @ ..] = rest {
        // valkey-cli 9.1 sends this word with a trailing NUL byte.
        if !is(word.strip_suffix(b"\0").unwrap_or(word), "slotsrange") {
            return Err(SYNTAX);
        }
        let (ranges, count) = parse_ranges(words)?;
        if let Some(error) = refusal(view, &ranges) {
            return Err(error);
        }

        let [word, id, after @ ..] = &words[count..] else { return Err(SYNTAX) };
        if !is(word, "node") {
            return Err(SYNTAX);
        }

        let shown = String::from_utf8_lossy(id);
        let target = NodeId::parse(id)
            .ok_or_else(|| ReplyError::new(format!("ERR Invalid node name: {shown}")))?;
        if target == view.me().id {
            return Err(ReplyError::fixed("ERR Target node can not be this node."));
        }
        let node = view.node(&target).filter(|node| !node.in_handshake);
        let node =
            node.ok_or_else(|| ReplyError::new(format!("ERR Unknown node name: {shown}")))?;
        if node.is_replica {
            return Err(ReplyError::fixed("ERR Target node is not a master"));
        }

        let overlaps = |(a, b): &(u16, u16)| {
            jobs.iter().flat_map(|(other, _)| other).any(|(c, d)| a <= d && c <= b)
        };
        if ranges.iter().any(overlaps) {
            return Err(ReplyError::fixed("ERR Slot ranges in migrations overlap"));
        }
        jobs.push((ranges, target));
        rest = after;
    }

    let engine = cx.engine;
    let now_s = cx.worker.now.steady_ms.second();
    let remembered = cx.worker.runtime.settings.cluster.moves_remembered;
    let flushes = count_flushes(cx);
    let new = |(ranges, target)| {
        let name = NodeId::random(&mut cx.worker.work.rng);
        Arc::new(Move::new(flushes, name, Side::Export, ranges, view.me().id, target, now_s))
    };
    let jobs: Vec<Arc<Move>> = jobs.into_iter().map(new).collect();

    let begun = engine.cluster.begin_moves(&jobs, remembered);
    begun.map_err(|slot| ReplyError::new(format!("ERR I am already migrating slot {slot}.")))?;

    for (at, job) in jobs.iter().enumerate() {
        if let Err(error) = engine.host.export_slots(engine, Arc::clone(job)) {
            for job in &jobs[at..] {
                job.fail(&error.to_string(), now_s);
            }
            return Err(ReplyError::new(format!("ERR The migration could not begin: {error}")));
        }
    }

    cx.reply().ok();
    Ok(())
}

fn count_flushes(cx: &mut Context<'_>) -> u64 {
    let mut flushes = 0;
    cx.each_shard(|shard| flushes += shard.flushes());
    flushes
}

pub(super) fn cancel(cx: &mut Context<'_>) -> Result {
    let running = cx.engine.cluster.running(Side::Export);
    if running.is_empty() {
        return Err(ReplyError::fixed("ERR No migrations ongoing"));
    }
    for job in &running {
        job.cancel(cx.worker.now.steady_ms.second());
    }
    cx.reply().ok();
    Ok(())
}

pub(super) fn list(cx: &mut Context<'_>) {
    let moves = cx.engine.cluster.known_moves(cx.worker.runtime.settings.cluster.moves_remembered);
    let now = cx.worker.now;
    let mut reply = cx.reply();
    reply.array(moves.len());
    for job in moves.iter().rev() {
        job.write(now, &mut reply);
    }
}

/// Handles SYNCSLOTS from the source of an import.
pub(super) fn sync(cx: &mut Context<'_>, args: &[&[u8]], row: &Row, view: &View) -> Result {
    let now_s = cx.worker.now.steady_ms.second();
    let word = String::from_utf8_lossy(args[2]).to_ascii_uppercase();
    let Some(import) = cx.session.import.clone() else {
        return match word.as_str() {
            "ESTABLISH" => establish(cx, &args[3..], view),
            "ACK" | "CAPA" | "SNAPSHOT-EOF" | "PAUSED" | "FAILOVER-GRANTED" | "REQUEST-PAUSE"
            | "REQUEST-FAILOVER" => Err(ReplyError::new(format!(
                "ERR CLUSTER SYNCSLOTS {word} should only be used by slot migration clients"
            ))),
            _ => Err(SYNTAX),
        };
    };

    import.hear(now_s);
    if let ("CAPA", [_, _, _, name, why]) = (word.as_str(), args)
        && is(name, "failed")
    {
        let why = format!(
            "Connection lost to source: {}",
            String::from_utf8_lossy(&why[..why.len().min(256)])
        );
        abort(cx.engine, &import, &why.replace(['\r', '\n'], " "), now_s);
        cx.session.close_after_reply = true;
    } else if let Err(why) = advance(cx, row, &import, &word, view) {
        refuse(cx, &import, &why.to_string());
    }
    Ok(())
}

/// The reason why a message of the source ends an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ImportError {
    /// This node has become a replica.
    Demoted,
    /// The source has lost one of the slots.
    OwnerChanged,
    /// A database of this node was flushed or swapped.
    Flushed,
    /// The source may be accepting writes again.
    TimedOut,
    /// The message does not fit the import's state.
    OutOfOrder,
}

impl std::fmt::Display for ImportError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Demoted => DEMOTED,
            Self::OwnerChanged => "Slots are no longer owned by source node",
            Self::Flushed => FLUSHED,
            Self::TimedOut => "The hand-over took longer than cluster-manual-failover-timeout",
            Self::OutOfOrder => "The source sent SYNCSLOTS out of order",
        })
    }
}

impl std::error::Error for ImportError {}

/// Handles a message of the source. An error ends the import.
fn advance(
    cx: &mut Context<'_>,
    row: &Row,
    import: &Arc<Move>,
    word: &str,
    view: &View,
) -> std::result::Result<(), ImportError> {
    let state = import.state();
    let now_s = cx.worker.now.steady_ms.second();

    if matches!(state, State::Claiming | State::Success) {
        return Ok(());
    }
    if view.me().is_replica {
        return Err(ImportError::Demoted);
    }
    if !import.slots().all(|slot| view.owner(slot).is_some_and(|node| node.id == import.source)) {
        return Err(ImportError::OwnerChanged);
    }
    if import.was_flushed(&cx.engine.shards) {
        return Err(ImportError::Flushed);
    }

    // The source accepts writes again after twice this time. A later claim would lose them.
    let limit_s = (cx.worker.runtime.settings.cluster.manual_failover_timeout_ms / 1000).max(1);
    if matches!(state, State::Requested | State::Granted) && now_s - import.changed_s() > limit_s {
        return Err(ImportError::TimedOut);
    }

    match (word, state) {
        ("ACK", State::WaitingForAck) => import.set(State::Receiving, now_s),
        // The periodic ACK does not reach a connection that is busy all the time.
        ("ACK", _) if state != State::Failed => {
            push_syncslots(cx.out.buffer(), &["ACK"]);
            replicate::retry_pause(cx);
        }
        ("CAPA", _) if state != State::Failed => {}
        ("SNAPSHOT-EOF", State::WaitingForAck | State::Receiving) => {
            import.set(State::WaitingForPaused, now_s);
            // This keeps the sync during the pause short.
            cx.session.must_sync = true;
            replicate::request_pause(cx, row);
        }
        ("PAUSED", State::WaitingForPaused) => {
            import.set(State::Requested, now_s);
            cx.session.must_sync = true;
            replicate::request_failover(cx, row, limit_s * 1000);
        }
        ("FAILOVER-GRANTED", State::Requested) => import.set(State::Granted, now_s),
        _ => return Err(ImportError::OutOfOrder),
    }

    let is_prevented = cx.engine.cluster.prevents_failover.load(Ordering::Relaxed);
    if import.state() == State::Granted && !is_prevented {
        import.set(State::Claiming, now_s);
        take_slots(cx.engine, import);
    }
    Ok(())
}

/// Takes the slots of an import. A synchronous group first commits that in its membership.
fn take_slots(engine: &'static Engine, import: &Arc<Move>) {
    let job = Arc::clone(import);
    if !engine.group.is_on() && import.parties.get().is_none() {
        return claim_slots(engine, job);
    }
    let work = move || {
        if slot_membership::record(engine, &job) {
            claim_slots(engine, job);
        } else {
            slot_membership::give_up_import(engine, &job, "No majority has confirmed the import");
        }
    };
    if let Err(error) = engine.host.spawn_blocking("slot-import", Box::new(work)) {
        slot_membership::give_up_import(engine, import, &error.to_string());
    }
}

/// Claims the slots of an import on the bus.
fn claim_slots(engine: &'static Engine, import: Arc<Move>) {
    let Some(handle) = engine.cluster.handle() else { return };
    let order = import.order("TAKESLOTS");
    let now_s = engine.host.now().steady_ms.second();
    let answer = move |answers: Vec<ochre_cluster::Answer>| match answers.first() {
        Some(ochre_cluster::Answer::Ok) => {
            engine.host.log(&format!(
                "Slot migration {} succeeded: this node now owns the slots",
                import.name
            ));
            import.set(State::Success, now_s);
        }
        _ => import.fail("The slots could not be taken", now_s),
    };
    handle.command(vec![order], Box::new(answer));
}

fn establish(cx: &mut Context<'_>, words: &[&[u8]], view: &View) -> Result {
    let mut source = None;
    let mut name = None;
    let mut partner = None;
    let mut ranges = Vec::new();
    let mut rest = words;

    while let [word, value, after @ ..] = rest {
        rest = after;
        if is(word, "source") && source.is_none() {
            source = NodeId::parse(value);
        } else if is(word, "name") && name.is_none() {
            name = NodeId::parse(value);
        } else if is(word, "group") {
            partner = Some(str::from_utf8(value).ok().and_then(Party::parse).ok_or(SYNTAX)?);
        } else if is(word, "slotsrange") && ranges.is_empty() {
            // The ranges begin with `value`, one word before `after`.
            let (parsed, count) = parse_ranges(&words[words.len() - after.len() - 1..])?;
            ranges = parsed;
            rest = &after[count - 1..];
        } else {
            return Err(SYNTAX);
        }
    }

    let source = source.ok_or(SYNTAX)?;
    let name = name.ok_or(SYNTAX)?;
    if ranges.is_empty() || !rest.is_empty() {
        return Err(SYNTAX);
    }

    let me = view.me();
    check_node(view)?;
    if source == me.id {
        return Err(ReplyError::fixed("ERR Source node is target node itself"));
    }
    if view.node(&source).is_none() {
        return Err(ReplyError::fixed("ERR Target node does not know the source node"));
    }
    let mut slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
    if !slots.all(|slot| view.owner(slot).is_some_and(|owner| owner.id == source)) {
        return Err(ReplyError::fixed(
            "ERR Target node does not agree about current slot ownership",
        ));
    }

    let engine = cx.engine;
    let now_s = cx.worker.now.steady_ms.second();
    let job =
        Arc::new(Move::new(count_flushes(cx), name, Side::Import, ranges, source, me.id, now_s));

    let own = slot_membership::party(engine, &job)?;
    match (own, partner) {
        (Some(own), Some(partner)) => _ = job.parties.set(Parties { own, partner }),
        (None, None) => {}
        _ => {
            return Err(ReplyError::fixed(
                "ERR Only one end of the migration has min-sync-replicas",
            ));
        }
    }

    let remembered = cx.worker.runtime.settings.cluster.moves_remembered;
    if engine.cluster.begin_moves(std::slice::from_ref(&job), remembered).is_err() {
        return Err(ReplyError::fixed(
            "ERR Slot is already being imported on the target by a different migration",
        ));
    }

    // Keys of an earlier migration may be left, which the source has deleted since.
    engine.cluster.leaving().retain(|slot| !job.has(*slot));
    for slot in job.slots() {
        purge(cx, slot);
    }

    engine.host.log(&format!("Slot migration {name} has started: importing from node {source}"));
    cx.session.import = Some(job);
    cx.session.info.set_flag(FLAG_SLOT_IMPORT, true);
    // The source decides when a key has expired.
    cx.session.imports = true;

    match own {
        Some(own) => cx.reply().status(own.to_string()),
        None => cx.reply().ok(),
    }
    Ok(())
}
