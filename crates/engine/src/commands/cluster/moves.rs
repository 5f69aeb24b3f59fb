//! MIGRATESLOTS, CANCELSLOTMIGRATIONS, GETSLOTMIGRATIONS, and SYNCSLOTS, which nodes say to each other. See
//! [`crate::cluster::moves`].

use std::sync::Arc;

use ochre_cluster::{NodeId, Order, View};
use ochre_command::args::is;
use ochre_command::outcome::SYNTAX;
use ochre_command::{ReplyError, Result};

use super::parse_slot;
use crate::cluster::moves::{Move, Side, say};
use crate::context::Turn;

/// Parses slot ranges. Returns them in order, with the number of arguments consumed.
fn parse_ranges(words: &[&[u8]]) -> Result<(Vec<(u16, u16)>, usize)> {
    let numbers: Vec<u16> = words.iter().map_while(|word| parse_slot(word)).collect();
    if numbers.is_empty() {
        return Err(ReplyError::fixed("ERR No slot ranges specified"));
    }
    if numbers.len() % 2 == 1 {
        return Err(ReplyError::fixed("ERR No end slot for final slot range"));
    }
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for pair in numbers.chunks_exact(2) {
        let (first, last) = (pair[0], pair[1]);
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
    Ok((ranges, numbers.len()))
}

/// The error, if this node cannot send these slots.
fn refusal(turn: &Turn<'_>, view: &View, ranges: &[(u16, u16)]) -> Option<ReplyError> {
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
    if !view.migrating.is_empty() {
        return Some(ReplyError::fixed("ERR Slots are being manually migrated"));
    }
    if !view.importing.is_empty() {
        return Some(ReplyError::fixed("ERR Slots are being manually imported"));
    }
    let moves = turn.engine.cluster.moves();
    let mut running = moves.iter().filter(|job| !job.is_over() && job.side == Side::Export);
    let slot = running.find_map(|job| slots().find(|slot| job.has(*slot)))?;
    Some(ReplyError::new(format!("ERR I am already migrating slot {slot}.")))
}

pub(super) fn migrate(turn: &mut Turn<'_>, args: &[&[u8]], view: &View) -> Result {
    if view.me().is_replica {
        return Err(ReplyError::fixed("ERR Slot migration can only be used on primary nodes."));
    }
    let mut jobs: Vec<(Vec<(u16, u16)>, NodeId)> = Vec::new();
    let mut rest = &args[2..];
    while let [word, words @ ..] = rest {
        if !is(word, "slotsrange") {
            return Err(SYNTAX);
        }
        let (ranges, count) = parse_ranges(words)?;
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
        if let Some(error) = refusal(turn, view, &ranges) {
            return Err(error);
        }
        jobs.push((ranges, target));
        rest = after;
    }
    let (engine, now_s) = (turn.engine, turn.lp.now.unix_ms / 1000);
    let remembered = turn.lp.live.settings.cluster.moves_remembered;
    for (ranges, target) in jobs {
        let name = NodeId::random(&mut turn.lp.work.rng);
        let job = Move::new(name, Side::Export, ranges, (view.me().id, target), now_s);
        let job = engine.cluster.begin_move(job, remembered);
        if let Err(error) = engine.host.export_slots(engine, Arc::clone(&job)) {
            job.fail(&error.to_string(), now_s);
            return Err(ReplyError::new(format!("ERR The migration could not begin: {error}")));
        }
    }
    turn.reply().ok();
    Ok(())
}

pub(super) fn cancel(turn: &mut Turn<'_>) -> Result {
    let moves = turn.engine.cluster.moves();
    let running = moves.iter().filter(|job| job.side == Side::Export && !job.is_over());
    let count = running.inspect(|job| job.cancel()).count();
    drop(moves);
    if count == 0 {
        return Err(ReplyError::fixed("ERR No migrations ongoing"));
    }
    turn.reply().ok();
    Ok(())
}

pub(super) fn list(turn: &mut Turn<'_>) {
    let moves = turn.engine.cluster.moves().clone();
    let mut reply = turn.reply();
    reply.array(moves.len());
    moves.iter().rev().for_each(|job| job.write(&mut reply));
}

/// Handles SYNCSLOTS from the source of an import.
pub(super) fn sync(turn: &mut Turn<'_>, args: &[&[u8]], view: &View) -> Result {
    let now_s = turn.lp.now.unix_ms / 1000;
    if turn.lp.must_obey() {
        // A primary replicates its imports. The keys arrive as ordinary writes.
        turn.reply().ok();
        return Ok(());
    }
    if is(args[2], "establish") {
        return establish(turn, &args[3..], view);
    }
    let word = String::from_utf8_lossy(args[2]).to_ascii_uppercase();
    if !matches!(word.as_str(), "ACK" | "CAPA" | "SNAPSHOT-EOF" | "PAUSED" | "FAILOVER-GRANTED") {
        return Err(SYNTAX);
    }
    let Some(import) = turn.session.import.clone() else {
        return Err(ReplyError::new(format!(
            "ERR CLUSTER SYNCSLOTS {word} should only be used by slot migration clients"
        )));
    };
    import.hear(now_s);
    match word.as_str() {
        "ACK" => import.set("receiving-snapshot", now_s),
        "SNAPSHOT-EOF" => {
            import.set("waiting-for-paused", now_s);
            say(turn.out.buffer(), &["REQUEST-PAUSE"]);
        }
        "PAUSED" => {
            import.set("failover-requested", now_s);
            say(turn.out.buffer(), &["REQUEST-FAILOVER"]);
        }
        "FAILOVER-GRANTED" => {
            import.set("failover-granted", now_s);
            take_slots(turn, &import);
        }
        _ => {}
    }
    Ok(())
}

fn take_slots(turn: &Turn<'_>, import: &Arc<Move>) {
    let Some(handle) = turn.engine.cluster.handle() else { return };
    let numbers = import.ranges.iter().flat_map(|(first, last)| [first, last]);
    let words = std::iter::once(b"TAKESLOTS".to_vec())
        .chain(numbers.map(|slot| slot.to_string().into_bytes()))
        .collect();
    let (engine, import, now_s) = (turn.engine, Arc::clone(import), turn.lp.now.unix_ms / 1000);
    let answer = move |answers: Vec<ochre_cluster::Answer>| match answers.first() {
        Some(ochre_cluster::Answer::Ok) => {
            engine
                .host
                .log(&format!("Slot migration {} succeeded: the slots are here", import.name));
            import.set("success", now_s);
        }
        _ => import.fail("The slots could not be taken", now_s),
    };
    handle.command(vec![Order { words, keys: 0 }], Box::new(answer));
}

fn establish(turn: &mut Turn<'_>, words: &[&[u8]], view: &View) -> Result {
    let (mut source, mut name, mut ranges) = (None, None, Vec::new());
    let mut rest = words;
    while let [word, value, after @ ..] = rest {
        rest = after;
        match () {
            () if is(word, "source") => source = NodeId::parse(value),
            () if is(word, "name") => name = NodeId::parse(value),
            () if is(word, "slotsrange") => {
                let (parsed, count) = parse_ranges(&words[words.len() - after.len() - 1..])?;
                ranges = parsed;
                rest = &after[count - 1..];
            }
            () => return Err(SYNTAX),
        }
    }
    let (Some(source), Some(name), false) = (source, name, ranges.is_empty() || !rest.is_empty())
    else {
        return Err(SYNTAX);
    };
    let me = view.me();
    if me.is_replica {
        return Err(ReplyError::fixed("ERR Slot migration can only be used on primary nodes."));
    }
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
    let engine = turn.engine;
    let is_taken = |job: &Arc<Move>| {
        let mut slots = ranges.iter().flat_map(|(first, last)| *first..=*last);
        job.side == Side::Import && !job.is_over() && slots.any(|slot| job.has(slot))
    };
    if engine.cluster.moves().iter().any(is_taken) {
        return Err(ReplyError::fixed(
            "ERR Slot is already being imported on the target by a different migration",
        ));
    }
    let now_s = turn.lp.now.unix_ms / 1000;
    let job = Move::new(name, Side::Import, ranges, (source, me.id), now_s);
    let remembered = turn.lp.live.settings.cluster.moves_remembered;
    turn.session.import = Some(engine.cluster.begin_move(job, remembered));
    turn.reply().ok();
    Ok(())
}
