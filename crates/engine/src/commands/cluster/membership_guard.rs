//! The subcommands of CLUSTER that could make the bus contradict the membership of a synchronous group.

use ochre_cluster::{Answer, NodeId, SlotSet, View};
use ochre_command::args::is;
use ochre_command::{ReplyError, Result};

use super::{order, parse_slot};
use crate::context::Context;
use crate::engine::Engine;
use crate::state::registry::Row;

/// The error for a subcommand that this node's group does not allow.
pub(super) fn refusal(
    engine: &Engine,
    name: &str,
    args: &[&[u8]],
    view: &View,
) -> Option<ReplyError> {
    const LEAVES: &str = "ERR This node belongs to a group. Set min-sync-replicas to 0 first";
    let is_other_shard = |id| {
        NodeId::parse(id)
            .and_then(|id| view.node(&id))
            .is_some_and(|it| it.shard != view.me().shard)
    };
    let is_takeover = args.get(2).is_some_and(|word| is(word, "takeover"));
    Some(ReplyError::fixed(match name {
        "setslot" | "delslots" | "delslotsrange" | "flushslots" if engine.group.is_on() => {
            "ERR With min-sync-replicas, slots move only by CLUSTER MIGRATESLOTS"
        }
        "replicate" if engine.group.has_group_data() && is_other_shard(args[2]) => LEAVES,
        "reset" if engine.group.has_group_data() && !view.me().is_replica => LEAVES,
        "failover" if engine.group.is_outsider() && !is_takeover => {
            "ERR This replica has min-sync-replicas 0, so its promotion would end the group"
        }
        _ => return None,
    }))
}

/// Handles ADDSLOTS and ADDSLOTSRANGE. They also bring back slots that the group has once given away.
pub(super) fn add_slots(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    let engine = cx.engine;
    let numbers = Vec::from_iter(args[2..].iter().filter_map(|word| parse_slot(word)));
    let width = if row.spec.name.ends_with("range") { 2 } else { 1 };
    order(cx, args, row, move |answers| {
        if answers == [Answer::Ok] && engine.group.has_group_data() {
            let slots: SlotSet =
                numbers.chunks_exact(width).flat_map(|it| it[0]..=it[width - 1]).collect();
            let mut added = engine.group.added_slots.lock();
            *added = SlotSet::union([&*added, &slots].into_iter());
        }
    })
}
