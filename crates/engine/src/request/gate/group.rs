//! The gate's rule for synchronous replication (rules 3, 4, 6 and 20 of `docs/internals/sync.md`).
//!
//! A command on data runs only if this primary has a lease after the request has arrived. It then has
//! every write that any client was told of before. The command marks its connection, so that its
//! output waits until a majority has all that the command has seen.

use ochre_command::ReplyError;
use ochre_command::spec::{Flags, Group};

use super::checks::{any_command, refuse_if};
use super::{Request, Stop, Verdict};
use crate::actions::group;
use crate::context::Context;
use crate::state::registry::{Row, Run};

/// Whether a command can read or change keys or functions.
#[inline]
fn uses_data(row: &Row) -> bool {
    let flags = row.spec.flags;
    matches!(row.run, Run::Data)
        || flags.intersects(Flags::WRITE | Flags::READONLY | Flags::RUNS_SCRIPT)
        || (row.spec.group == Group::Scripting && !flags.contains(Flags::ALLOW_BUSY))
        || (flags.contains(Flags::ALL_KEYS) && !flags.intersects(Flags::ADMIN | Flags::INSPECTS))
}

pub(super) fn majority(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let Request { row, args, .. } = *request;
    if cx.session.held.is_full(cx.out.pending()) {
        return Err(Stop::Pause);
    }

    if !row.is_plain {
        if !any_command(cx, row, args, |row, _| uses_data(row)) {
            return other_command(cx, row);
        }
        refuse_if(
            any_command(cx, row, args, |row, _| row.spec.flags.contains(Flags::CHANGES_ROLE)),
            "ERR With min-sync-replicas, a transaction cannot both change the role and use data",
        )?;
    }

    if cx.worker.follows {
        return Ok(());
    }
    match &cx.worker.leader_term {
        Some(leader_term) if cx.worker.has_lease => {
            cx.session.held.mark(leader_term);
            cx.worker.is_output_held = true;
            Ok(())
        }
        _ => Err(without_lease(cx)),
    }
}

#[cold]
fn without_lease(cx: &Context<'_>) -> Stop {
    // With 0, the group is about to be ended.
    let stays_on = cx.worker.runtime.settings.sync_replicas > 0;
    match group::with(cx.engine, |machine| machine.refusal()) {
        Some(reason) if stays_on => ReplyError::new(format!("NOSYNCREPLICAS {reason}")).into(),
        _ => Stop::Pause,
    }
}

/// Lets a command pass that needs no majority.
fn other_command(cx: &mut Context<'_>, row: &Row) -> Verdict {
    // A message could tell of this client's write, whose outcome is unknown.
    if cx.session.held.is_lost() {
        return Err(Stop::Close);
    }
    cx.worker.is_output_held = cx.session.held.is_active();
    let looks_down = row.spec.flags.contains(Flags::HEALTH_CHECK)
        && !cx.worker.has_lease
        && cx.session.info.names().name.starts_with("sentinel-")
        && group::with(cx.engine, |machine| machine.is_cut_off());
    refuse_if(looks_down, "NOSYNCREPLICAS No majority of its group answers this primary.")
}
