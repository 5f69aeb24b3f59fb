//! CLUSTER SLOT-STATS: keys and resource usage of this shard's slots. Keys are always counted. CPU
//! time and network bytes require `cluster-slot-stats-enabled yes` (`cluster/usage`).
//!
//! Source: documentation of Valkey 8.0; texts of valkey-server 9.1.2.

use std::cmp::Reverse;

use ochre_base::num::parse_i64;
use ochre_base::slot::SLOTS;
use ochre_cluster::View;
use ochre_command::args::is;
use ochre_command::outcome::SYNTAX;
use ochre_command::{ReplyError, Result};

use super::{BAD_SLOT, count_all, parse_slot, sum_over};
use crate::context::Context;

pub(super) const BAD_METRIC: ReplyError =
    ReplyError::fixed("ERR Unrecognized sort metric for ORDERBY.");

/// Names of the per-slot metrics, in reply order.
pub(super) const METRICS: [&str; 5] =
    ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out", "memory-bytes"];
/// Index of the memory metric. It needs a scan of the keys, so it is shown only when it is the sort
/// key.
const MEMORY: usize = 4;

pub(super) fn slot_stats(cx: &mut Context<'_>, args: &[&[u8]], view: &View) -> Result {
    let mut columns: Vec<usize> =
        if cx.worker.runtime.settings.cluster.slot_stats { (0..MEMORY).collect() } else { vec![0] };
    let is_ours = |slot: &u16| view.is_mine(*slot) || view.is_my_primarys(*slot);

    let (range, order) = match args[2..] {
        [word, first, last] if is(word, "slotsrange") => {
            let first = parse_slot(first).ok_or(BAD_SLOT)?;
            let last = parse_slot(last).ok_or(BAD_SLOT)?;
            if first > last {
                return Err(ReplyError::new(format!(
                    "ERR start slot number {first} is greater than end slot number {last}"
                )));
            }
            (first..=last, None)
        }
        [word, metric, ref options @ ..] if is(word, "orderby") => {
            let column = METRICS.iter().position(|name| is(metric, name));
            let column = column.filter(|column| *column == MEMORY || columns.contains(column));
            let column = column.ok_or(BAD_METRIC)?;
            if column == MEMORY {
                columns.push(column);
            }
            (0..=SLOTS as u16 - 1, Some((column, Order::parse(options)?)))
        }
        _ => return Err(SYNTAX),
    };

    let used = match columns.len() {
        1 => Vec::new(),
        _ => cx.engine.cluster.usage.totals(),
    };
    let of_slot = |slot: u16| {
        let used = used.get(usize::from(slot)).copied().unwrap_or_default();
        let memory = if columns.contains(&MEMORY) { memory_of(cx, slot) } else { 0 };
        let keys = count_all(cx, slot);
        (slot, [keys, used.cpu_ns / 1000, used.bytes_in, used.bytes_out, memory])
    };
    let mut slots: Vec<(u16, [u64; METRICS.len()])> = range.filter(is_ours).map(of_slot).collect();

    if let Some((column, order)) = order {
        if order.ascending {
            slots.sort_by_key(|(slot, numbers)| (numbers[column], *slot));
        } else {
            slots.sort_by_key(|(slot, numbers)| (Reverse(numbers[column]), *slot));
        }
        slots.truncate(order.limit);
    }

    let mut reply = cx.reply();
    reply.array(slots.len());
    for (slot, numbers) in slots {
        reply.array(2);
        reply.integer(slot.into());
        reply.map(columns.len());
        for column in &columns {
            reply.bulk(METRICS[*column]);
            reply.integer(numbers[*column] as i64);
        }
    }
    Ok(())
}

/// Bytes of the keys of a slot with their values, in all databases.
fn memory_of(cx: &Context<'_>, slot: u16) -> u64 {
    sum_over(cx, slot, |db| db.slot_keys(slot).map(|key| key.bytes() as u64).sum())
}

/// The options after ORDERBY and its metric.
struct Order {
    limit: usize,
    ascending: bool,
}

impl Order {
    fn parse(mut options: &[&[u8]]) -> Result<Self> {
        const TWICE: ReplyError =
            ReplyError::fixed("ERR Multiple filters of the same type are disallowed.");
        const LIMIT: ReplyError = ReplyError::fixed(
            "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
        );

        let mut limit = None;
        let mut ascending = None;
        loop {
            match *options {
                [] => break,
                [word, most, ref rest @ ..] if is(word, "limit") => {
                    let most = parse_i64(most).filter(|most| (1..=SLOTS as i64).contains(most));
                    if limit.replace(most.ok_or(LIMIT)? as usize).is_some() {
                        return Err(TWICE);
                    }
                    options = rest;
                }
                [word, ref rest @ ..] if is(word, "asc") || is(word, "desc") => {
                    if ascending.replace(is(word, "asc")).is_some() {
                        return Err(TWICE);
                    }
                    options = rest;
                }
                _ => return Err(SYNTAX),
            }
        }

        Ok(Self { limit: limit.unwrap_or(SLOTS), ascending: ascending.unwrap_or(false) })
    }
}
