//! The gate's rules for synchronous replication (rules 3, 4, 6, 20 and 23 to 28 of
//! `docs/internals/sync.md`).
//!
//! A command on data runs only if this primary has a lease after the request has arrived. It then has
//! every write that any client was told of before. The command marks its connection, so that its
//! output waits until a majority has all that the command has seen.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use ochre_acl::HELLO_CHANNEL;
use ochre_command::ReplyError;
use ochre_command::spec::{Flags, Group, Special};

use super::checks::{any_command, may_write, refuse_if};
use super::{Request, Stop, Verdict};
use crate::actions::{elector, group};
use crate::context::Context;
use crate::state::clients::{FLAG_GROUP_LINK, FLAG_UNPROVEN, SENTINEL_PREFIX};
use crate::state::group::view::GroupView;
use crate::state::registry::{Row, Run};
use crate::state::wait;

/// The uncommitted log above which writers wait, in bytes. A smaller backlog lowers it.
const UNCOMMITTED_MAX: u64 = 1 << 20;

/// Whether a command can read or change keys or functions.
#[inline]
fn uses_data(row: &Row) -> bool {
    let flags = row.spec.flags;
    matches!(row.run, Run::Data)
        || flags.intersects(Flags::WRITE | Flags::READONLY | Flags::RUNS_SCRIPT)
        || (row.spec.group == Group::Scripting && !flags.contains(Flags::ALLOW_BUSY))
        || (flags.contains(Flags::ALL_KEYS) && !flags.intersects(Flags::ADMIN | Flags::INSPECTS))
}

/// Whether a command reads nothing but the keys in its arguments.
#[inline]
fn reads_named_keys(row: &Row) -> bool {
    let flags = row.spec.flags;
    let reaches_further =
        Flags::BEYOND_KEYS | Flags::QUERY | Flags::BLOCKING | Flags::MAY_REPLICATE;
    row.is_plain
        && flags.contains(Flags::READONLY)
        && !flags.intersects(reaches_further)
        && !row.spec.keys.is_empty()
}

/// Refuses a write to a database that a member lacks. That member would diverge.
pub(super) fn missing_database(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let db = cx.session.multi.as_ref().and_then(|multi| multi.db).unwrap_or(cx.session.db);
    // A message is logged in its client's database too.
    let is_logged = request.row.spec.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE);
    refuse_if(
        is_logged && db >= cx.worker.writable_databases(),
        "ERR DB index is out of range on a member of the group",
    )
}

/// Refuses REPLICAOF in a group that elects by itself. That happens when the command is queued, so the whole
/// transaction of a leftover sentinel aborts, with its CLIENT KILL and CONFIG REWRITE.
pub(super) fn elected_role(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    refuse_if(
        request.row.spec.flags.contains(Flags::CHANGES_ROLE)
            && elector::has_elected_role(cx.engine),
        "ERR REPLICAOF not allowed with group-peers. Use FAILOVER, or ochre-cli --group leave.",
    )
}

/// Makes a writer wait while too much of the log is uncommitted, or unsent to a replica
/// ([`crate::actions::backlog`]). The writer holds no lock yet.
pub(super) fn back_pressure(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let Request { row, args, .. } = *request;
    let queued_at_offset = cx.session.held.queued_at_offset.take();
    let is_hello = || row.spec.flags.contains(Flags::PUBSUB) && args.get(1) == Some(&HELLO_CHANNEL);
    if cx.worker.follows || !may_write(cx, row, args) || is_hello() {
        return Ok(());
    }

    // Only earlier writes count, so a long pipeline cannot starve another client.
    let end = cx.worker.known_log_end.unwrap_or_else(|| cx.engine.log.end());
    let end = end.min(queued_at_offset.unwrap_or(u64::MAX));
    let leader_term = cx.worker.leader_term();
    let bound = cx.runtime().settings.backlog_bytes.min(UNCOMMITTED_MAX);
    let has_room = || {
        end <= cx.engine.replicas.write_limit.load(SeqCst)
            && leader_term.is_none_or(|it| end.saturating_sub(it.uncommitted_from()) <= bound)
    };
    if has_room() {
        return Ok(());
    }

    // The wake-up request comes before the second test, so that no commit is missed.
    cx.engine.group.wake_on_commit(cx.worker.index);
    if has_room() {
        return Ok(());
    }

    if queued_at_offset.is_none() {
        cx.engine.replicas.backpressure_waits.fetch_add(1, Relaxed);
    }
    cx.session.held.queued_at_offset = Some(end);
    let lacks_lease = cx.worker.is_in_group() && !cx.worker.has_lease();
    Err(if lacks_lease { without_lease(cx) } else { Stop::Wait(&wait::REPLICATION_LAG) })
}

/// Lets a connection beyond `maxclients` do nothing but prove that it is a member's or a sentinel's.
pub(super) fn unproven(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let session = &cx.session;
    let is_member =
        session.info.has_flag(FLAG_GROUP_LINK) || session.replconf_options.group_status.is_some();
    let may_fail_over = session.access.user().is_some_and(|user| user.may_change_primary());
    if is_member || (cx.session.info.is_sentinel() && may_fail_over) {
        session.info.set_flag(FLAG_UNPROVEN, false);
        return Ok(());
    }

    let is_greeting = request.row.spec.flags.contains(Flags::NO_AUTH)
        || matches!(request.row.spec.special, Special::Ping | Special::Replconf)
        || (request.row.spec.group == Group::Connection
            && request
                .args
                .last()
                .is_some_and(|name| name.starts_with(SENTINEL_PREFIX.as_bytes())));
    cx.session.close_after_reply |= !is_greeting;
    refuse_if(!is_greeting, "ERR max number of clients reached")
}

pub(super) fn majority(cx: &mut Context<'_>, request: &Request<'_>) -> Verdict {
    let Request { row, args, .. } = *request;
    if cx.session.held.is_full(cx.out.pending()) {
        return Err(Stop::Wait(&wait::UNCOMMITTED_OUTPUT));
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
    match &mut cx.worker.group {
        Some(GroupView { leader_term: Some(leader_term), has_lease: true, is_output_held }) => {
            if reads_named_keys(row) {
                cx.session.held.mark_read(leader_term);
            } else {
                cx.session.held.mark(leader_term);
            }
            *is_output_held = true;
            Ok(())
        }
        _ => Err(without_lease(cx)),
    }
}

#[cold]
fn without_lease(cx: &Context<'_>) -> Stop {
    // The client then asks for the new primary. A cluster and a hand-over redirect it instead.
    let will_redirect = cx.engine.cluster.is_on() || cx.engine.failover.is_on();
    if !will_redirect && group::with(cx.engine, |machine| machine.is_deposed()) {
        return Stop::Close;
    }

    // With 0, the group is about to be ended.
    let stays_on = cx.worker.runtime.settings.sync_replicas > 0;
    match group::with(cx.engine, |machine| machine.refusal()) {
        Some(reason) if stays_on => ReplyError::new(format!("NOSYNCREPLICAS {reason}")).into(),
        _ => Stop::Wait(&wait::LEASE),
    }
}

/// Lets a command pass that needs no majority.
fn other_command(cx: &mut Context<'_>, row: &Row) -> Verdict {
    // A message could tell of this client's write, whose outcome is unknown.
    if cx.session.held.is_lost() {
        return Err(Stop::Close);
    }
    if let Some(group) = &mut cx.worker.group {
        group.is_output_held = cx.session.held.is_active();
    }
    let looks_down = row.spec.special == Special::Ping
        && !cx.worker.has_lease()
        && cx.session.info.is_sentinel()
        && group::with(cx.engine, |machine| machine.is_cut_off());
    refuse_if(looks_down, "NOSYNCREPLICAS No majority of its group answers this primary.")
}
