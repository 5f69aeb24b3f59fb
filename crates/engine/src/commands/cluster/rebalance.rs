//! CLUSTER REBALANCE: shows which slots would have to move so that all primaries have equal shares,
//! and moves them on request.
//!
//! A background thread asks each primary for its slot statistics (CLUSTER SLOT-STATS);
//! [`ochre_cluster::balance`] plans the transfers. With RUN each owner is then asked to start its
//! transfers (CLUSTER MIGRATESLOTS). The client waits for the answers, not for the end of the
//! moves, which CLUSTER GETSLOTMIGRATIONS shows.
//!
//! Failure: if a primary does not provide its statistics, the command fails before any slot moves.
//! If an owner refuses a transfer, the reply names it and the other transfers continue.

use std::sync::Arc;

use ochre_base::num::parse_i64;
use ochre_base::slot::SLOTS;
use ochre_cluster::balance::{Transfer, plan};
use ochre_cluster::view::Health;
use ochre_cluster::{NodeId, View};
use ochre_command::args::is;
use ochre_command::outcome::{NOT_INTEGER, SYNTAX};
use ochre_command::{ReplyError, Result};
use ochre_resp::Reply;
use ochre_resp::parse::Value;

use super::stats::{BAD_METRIC, METRICS};
use crate::context::Context;
use crate::engine::Engine;
use crate::host::AskError;
use crate::request::blocking;
use crate::state::mailbox::Message;
use crate::state::registry::Row;

/// Default tolerated deviation from the mean share, in percent. Matches `rebalance` in redis-cli.
const TOLERANCE: u64 = 2;

/// The metric that balances by slot count. The others are those of SLOT-STATS.
const BY_SLOTS: &str = "slots";

#[derive(Debug, Clone)]
struct Options {
    /// The primaries whose weight is not 1.
    weights: Vec<(NodeId, u32)>,
    metric: &'static str,
    tolerance: u64,
    runs: bool,
}

impl Options {
    fn parse(mut words: &[&[u8]], view: &View) -> Result<Self> {
        let mut options =
            Self { weights: Vec::new(), metric: BY_SLOTS, tolerance: TOLERANCE, runs: false };
        loop {
            words = match *words {
                [] => return Ok(options),
                [word, ref rest @ ..] if is(word, "run") => {
                    options.runs = true;
                    rest
                }
                [word, name, ref rest @ ..] if is(word, "by") => {
                    let known = std::iter::once(BY_SLOTS).chain(METRICS);
                    let metric = known.into_iter().find(|known| is(name, known));
                    options.metric =
                        metric.ok_or(ReplyError::fixed("ERR Unrecognized metric for BY."))?;
                    rest
                }
                [word, percent, ref rest @ ..] if is(word, "tolerance") => {
                    let percent = parse_i64(percent).and_then(|percent| percent.try_into().ok());
                    options.tolerance = percent.ok_or(NOT_INTEGER)?;
                    rest
                }
                [word, id, weight, ref rest @ ..] if is(word, "weight") => {
                    let node = NodeId::parse(id)
                        .and_then(|id| view.node(&id))
                        .filter(|node| !node.is_replica);
                    let node = node.ok_or_else(|| {
                        ReplyError::new(format!(
                            "ERR Unknown primary {}",
                            String::from_utf8_lossy(id)
                        ))
                    })?;
                    let weight = parse_i64(weight).and_then(|weight| weight.try_into().ok());
                    options.weights.push((node.id, weight.ok_or(NOT_INTEGER)?));
                    rest
                }
                _ => return Err(SYNTAX),
            };
        }
    }
}

/// A planned slot transfer, with the source node's error if it refused.
struct Planned {
    source: NodeId,
    target: NodeId,
    transfer: Transfer,
    refusal: Option<String>,
}

pub(super) fn rebalance(
    cx: &mut Context<'_>,
    args: &[&[u8]],
    row: &Row,
    view: Arc<View>,
) -> Result {
    let options = Options::parse(&args[2..], &view)?;
    if !view.is_ok {
        return Err(ReplyError::fixed("CLUSTERDOWN The cluster is down"));
    }

    let waiter = blocking::waiter(cx);
    let engine = cx.engine;
    let protocol = cx.session.protocol;
    let answered = Arc::clone(&waiter);
    let work = move || {
        let outcome = plan_and_run(engine, &view, &options);
        if answered.claim() {
            let mut reply = Vec::new();
            write(&outcome, &options, &mut Reply::new(&mut reply, protocol));
            let client = answered.recipient.id();
            engine.send_to(&answered.recipient, Message::reply(client, reply));
        }
    };

    let begun = engine.host.spawn_blocking("rebalance", Box::new(work));
    begun.map_err(|error| ReplyError::new(format!("ERR No thread could be started: {error}")))?;
    blocking::begin(cx, row, Some(waiter));
    Ok(())
}

/// Collects the statistics, plans, and starts the moves if requested.
fn plan_and_run(engine: &'static Engine, view: &View, options: &Options) -> Result<Vec<Planned>> {
    let is_asked = |index: &usize| {
        let node = &view.nodes[*index];
        !node.is_replica && !node.in_handshake && node.health != Health::Failed
    };
    let primaries: Vec<usize> = (0..view.nodes.len()).filter(is_asked).collect();

    let mut owned = Vec::new();
    for &index in &primaries {
        owned.push(slot_weights(engine, view, index, options.metric)?);
    }

    let id = |index: usize| view.nodes[primaries[index]].id;
    let weight =
        |index| options.weights.iter().rfind(|(node, _)| *node == id(index)).map_or(1, |it| it.1);
    let weights = Vec::from_iter((0..primaries.len()).map(weight));
    if weights.iter().all(|weight| *weight == 0) {
        return Err(ReplyError::fixed("ERR At least one primary needs a weight above 0"));
    }

    let mut planned = Vec::new();
    for transfer in plan(&owned, &weights, options.tolerance) {
        let source = id(transfer.from);
        let target = id(transfer.to);
        // One owner's refusal does not stop the other transfers.
        let mut refusal = None;
        if options.runs
            && let Err(error) = begin(engine, &source, &target, &transfer)
        {
            refusal = Some(error.to_string());
        }
        planned.push(Planned { source, target, transfer, refusal });
    }
    Ok(planned)
}

/// The slots of the primary at `index` in the view, each with its value of `metric`.
fn slot_weights(
    engine: &Engine,
    view: &View,
    index: usize,
    metric: &str,
) -> Result<Vec<(u16, u64)>> {
    if metric == BY_SLOTS {
        let is_owned = |slot: &u16| usize::from(view.owners[usize::from(*slot)]) == index;
        return Ok((0..SLOTS as u16).filter(is_owned).map(|slot| (slot, 1)).collect());
    }
    let node = &view.nodes[index].id;
    let limit = SLOTS.to_string();
    let words = ["CLUSTER", "SLOT-STATS", "ORDERBY", metric, "LIMIT", &limit];
    let answer = engine.host.ask_node(engine, node, &words).map_err(|error| {
        // A node refuses a metric that is switched off as if it were unknown.
        let is_off = matches!(&error, AskError::Refused(reply) if *reply == BAD_METRIC);
        let hint = if is_off { " Is cluster-slot-stats-enabled on there?" } else { "" };
        ReplyError::new(format!("ERR Node {node}: {error}{hint}"))
    })?;
    numbers_of(&answer, metric)
        .ok_or_else(|| ReplyError::new(format!("ERR Node {node}: The answer is not understood")))
}

/// Asks the owner to start migrating the slots of a transfer.
fn begin(
    engine: &'static Engine,
    source: &NodeId,
    target: &NodeId,
    transfer: &Transfer,
) -> std::result::Result<Value, AskError> {
    let ranges = transfer.slots.ranges();
    let numbers: Vec<String> =
        ranges.iter().flat_map(|(first, last)| [first, last]).map(u16::to_string).collect();
    let mut words = vec!["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"];
    words.extend(numbers.iter().map(String::as_str));
    words.extend(["NODE", target.as_str()]);
    engine.host.ask_node(engine, source, &words)
}

/// Extracts each slot's value of `metric` from a SLOT-STATS reply.
fn numbers_of(answer: &Value, metric: &str) -> Option<Vec<(u16, u64)>> {
    let slot = |entry: &Value| {
        let [slot, numbers] = entry.items()? else { return None };
        let pair = numbers
            .items()?
            .as_chunks::<2>()
            .0
            .iter()
            .find(|pair| pair[0].bytes() == Some(metric.as_bytes()))?;
        let slot = u16::try_from(slot.integer()?).ok().filter(|slot| usize::from(*slot) < SLOTS)?;
        Some((slot, pair[1].integer()?.try_into().ok()?))
    };
    answer.items()?.iter().map(slot).collect()
}

fn write(outcome: &Result<Vec<Planned>>, options: &Options, reply: &mut Reply<'_>) {
    let planned = match outcome {
        Ok(planned) => planned,
        Err(error) => return reply.error(error.0.as_bytes()),
    };

    reply.array(planned.len());
    for Planned { source, target, transfer, refusal } in planned {
        let ranges: Vec<String> =
            transfer.slots.ranges().iter().map(|(first, last)| format!("{first}-{last}")).collect();
        let state = match (refusal, options.runs) {
            (Some(why), _) => why,
            (None, true) => "started",
            (None, false) => "planned",
        };
        let texts = [
            ("source_node", source.as_str()),
            ("target_node", target.as_str()),
            ("slot_ranges", &ranges.join(" ")),
            ("state", state),
        ];

        reply.map(texts.len() + 1);
        for (name, text) in texts {
            reply.bulk(name);
            reply.bulk(text);
        }
        reply.bulk(options.metric);
        reply.integer(transfer.weight as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_slot_stats_are_read() {
        let numbers = Value::Array(vec![
            Value::Bulk(b"key-count".to_vec()),
            Value::Integer(3),
            Value::Bulk(b"cpu-usec".to_vec()),
            Value::Integer(40),
        ]);
        let answer = Value::Array(vec![Value::Array(vec![Value::Integer(7), numbers])]);
        assert_eq!(numbers_of(&answer, "cpu-usec"), Some(vec![(7, 40)]));
        assert_eq!(numbers_of(&answer, "memory-bytes"), None);
        assert_eq!(numbers_of(&Value::Status(b"OK".to_vec()), "key-count"), None);
    }
}
