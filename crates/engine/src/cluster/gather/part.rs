//! CLUSTER PART: a node's answers to a coordinator.
//!
//! The carried command passes the gate and admission like a client's, so leases, pauses and held output
//! apply. Only its rights are not checked: the coordinator has done that. If it must wait, all of CLUSTER
//! PART runs again.

use ochre_base::slot::stretch;
use ochre_base::slot_set::SlotSet;
use ochre_base::{plant, token};
use ochre_cluster::View;
use ochre_command::parts::{Part, Role, Scope};
use ochre_command::spec::Flags;
use ochre_command::wire::{self, MALFORMED, Wire};
use ochre_command::{ReplyError, Result};
use ochre_resp::Protocol;

use super::message::{Freeze, Frozen, Layout, Outcome, PROTOCOL, Request, Run};
use super::threads;
use crate::cluster::DISABLED;
use crate::context::Context;
use crate::request::admit::HandlerError;
use crate::request::run::{self, Step};
use crate::request::services;
use crate::state::coordinators::Job;
use crate::state::mailbox::Message;
use crate::state::registry::Row;
use crate::state::wait;

/// Runs CLUSTER PART, which has passed the gate.
pub(crate) fn serve(
    cx: &mut Context<'_>,
    own_row: &Row,
    args: &[&[u8]],
) -> std::result::Result<Step, HandlerError> {
    let [_, _, protocol, node, request, command @ ..] = args else { return Err(MALFORMED.into()) };
    if *protocol != PROTOCOL {
        return Err(ReplyError::fixed(
            "CLUSTERDOWN The nodes have different protocols for search. Finish the upgrade.",
        )
        .into());
    }
    if cx.engine.cluster.is_other_than(node) {
        return Err(ReplyError::fixed("TRYAGAIN Another node has that address now").into());
    }

    let registry = cx.engine.registry;
    let row = command.first().and_then(|_| registry.resolve(command));
    let row =
        row.filter(|it| it.spec.flags.contains(Flags::ALL_NODES) && it.spec.accepts(command.len()));

    match wire::decode(request)? {
        Request::Run(request) => return compute(cx, request, row.ok_or(MALFORMED)?, command),
        Request::Freeze(request) => return Ok(freeze(cx, &request)?),
        Request::Forward(request) => {
            let job = Job {
                db: request.db,
                protocol: if request.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 },
                user: None,
                forwarded: Some(request.request),
                ..threads::job_of(cx, row.ok_or(MALFORMED)?, command)
            };
            threads::park(cx, own_row, job);
        }
        Request::Release => {
            cx.engine.cluster.move_gate.release(cx.session.id());
            cx.engine.send_to_all(|| Message::Wake);
            cx.reply().ok();
        }
    }
    Ok(Step::Done)
}

fn reply(cx: &mut Context<'_>, answer: &impl Wire) -> Step {
    cx.reply().owned_bulk(wire::encode(answer));
    Step::Done
}

fn compute(
    cx: &mut Context<'_>,
    request: Run,
    row: &'static Row,
    args: &[&[u8]],
) -> std::result::Result<Step, HandlerError> {
    let Run { db, request, needs_index, scope, frozen } = request;
    if db >= cx.runtime().databases {
        return Err(ochre_command::outcome::DB_OUT_OF_RANGE.into());
    }

    let before = layout(cx, scope)?;
    let mut is_settled = match &frozen {
        Some((reported, _)) => *reported == before,
        None => before.migrating.is_empty() && before.importing.is_empty(),
    };
    plant!(NoFreeze, is_settled = true);
    if !is_settled {
        return Ok(reply(cx, &Outcome::Moving(before)));
    }
    if needs_index && cx.engine.services.is_building() && !services::is_ready(cx.engine, row, args)
    {
        return Ok(reply(cx, &Outcome::Building));
    }

    let mut slots = before.owned.clone();
    slots.extend(before.importing.iter().map(|slot| (*slot, *slot)));
    slots.sort_unstable();
    let skipped = frozen.map(|(_, names)| names).unwrap_or_default();
    cx.worker.work.role =
        Role::Part(Box::new(Part { request, slots, skipped, answer: Vec::new() }));

    let start = cx.out.end();
    let own_db = std::mem::replace(&mut cx.session.db, db);
    let step = run::attempt_part(cx, row, args);
    cx.session.db = own_db;

    // Any output of the command is an error.
    let role = std::mem::take(&mut cx.worker.work.role);
    let answer = match (step?, role) {
        (Step::Done, Role::Part(part)) if cx.out.end() == start => part.answer,
        (step, _) => return Ok(step),
    };

    // Without keys, nothing can make the answer invalid.
    let after = if scope.is_some() { layout(cx, scope)? } else { Layout::default() };
    let outcome =
        if after == before { Outcome::Answered((after, answer)) } else { Outcome::Moving(after) };
    Ok(reply(cx, &outcome))
}

/// This node's slots within a scope. Fails if the node may have been replaced.
fn layout(cx: &Context<'_>, scope: Option<Scope>) -> Result<Layout> {
    let engine = cx.engine;
    if !engine.cluster.is_trusted(cx.worker.now.mono_ms()) {
        return Err(ReplyError::fixed("CLUSTERDOWN The cluster is down"));
    }

    // A grant ends after the new view has appeared, so the view is read second.
    let moves = engine.cluster.move_gate.moves();
    let granted =
        engine.migrations.pauses_any().then(|| engine.migrations.paused().granted.clone());
    let view = engine.cluster.handle().ok_or(DISABLED)?.view();
    let Some(scope) = scope.filter(|_| !view.me().is_replica && !engine.primary_link.is_on())
    else {
        return Ok(Layout::default());
    };

    let target = |(slot, at): (&u16, &u16)| (*slot, view.nodes[usize::from(*at)].id.to_string());
    let importing = view.importing.range(scope.slots()).map(|(slot, _)| *slot);
    Ok(Layout {
        owned: served_ranges(cx, &view, scope, granted),
        migrating: view
            .migrating
            .range(scope.slots())
            .filter(|(slot, _)| view.is_mine(**slot))
            .map(target)
            .collect(),
        importing: importing.filter(|slot| !view.is_mine(*slot)).collect(),
        moves,
    })
}

/// The own slots of a scope, without those that another node may own by now.
fn served_ranges(
    cx: &Context<'_>,
    view: &View,
    scope: Scope,
    granted: Option<SlotSet>,
) -> Vec<(u16, u16)> {
    let (low, high) = scope.slots().into_inner();
    let clipped = view.me().ranges.iter().map(|(first, last)| (low.max(*first), high.min(*last)));
    let owned = clipped.filter(|(first, last)| first <= last);
    if granted.is_none() && !cx.worker.is_in_group() {
        return owned.collect();
    }

    let granted = granted.unwrap_or_default();
    let slots = owned.flat_map(|(first, last)| first..=last);
    SlotSet::from_iter(
        slots.filter(|slot| !granted.contains(*slot) && !cx.worker.is_barred_from(*slot)),
    )
    .ranges()
}

fn freeze(cx: &mut Context<'_>, request: &Freeze) -> Result<Step> {
    let engine = cx.engine;
    if !engine.cluster.move_gate.try_freeze(cx.session.id(), cx.worker.now.steady_ms)
        || engine.migrations.pauses_any()
    {
        return Ok(run::postpone(cx, &wait::SLOT_MOVE));
    }

    let layout = layout(cx, Some(request.scope))?;
    let is_owned =
        |slot: &u16| layout.owned.iter().any(|(first, last)| (first..=last).contains(&slot));
    let open =
        layout.migrating.iter().map(|(slot, _)| *slot).chain(request.imported.iter().copied());

    cx.worker.runner.release();
    let _budget = cx.worker.budget(engine);
    let mut names = Vec::new();
    for slot in SlotSet::from_iter(open.filter(is_owned)).iter() {
        let id = engine.shards.of(stretch(slot).ok_or(DISABLED)?.hash);
        let listed: Result<_> = engine.shards.visit(id, |shard| {
            let live = shard
                .view(request.db)
                .slot_keys(slot)
                .filter(|key| key.is_live(cx.worker.now.unix_ms));
            live.map(|key| Ok(token::reserve(key.name.len()).map(|()| key.name.to_vec())?))
                .collect()
        });
        names.push((slot, listed?));
    }
    Ok(reply(cx, &Frozen { layout, names }))
}
