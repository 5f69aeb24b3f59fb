//! Keeps the replicas in step with a slot migration, so that a failover during it loses no keys.
//!
//! - CLUSTER SETSLOT is validated, replicated, acknowledged by all online replicas, and only then
//!   run. If it does not run after all, the replicas receive the slot's real state.
//! - A manager assigns a slot to the target when GETKEYSINSLOT finds it empty. That reply waits for
//!   the replicas too. A promoted replica would accept writes to keys that it still had.
//! - The target of an atomic migration asks for the slots only when its replicas have the keys.
//!
//! A transaction cannot wait, so its SETSLOT is replicated without acknowledgement. The AOF omits
//! these commands, because nodes.conf holds their effect.
//!
//! Source of the SETSLOT sequence: behaviour of valkey-server 9.1.

use std::sync::atomic::Ordering;

use ochre_base::clock::Millis;
use ochre_cluster::setslot::{Action, SetSlot, TIMEOUT};
use ochre_cluster::{Answer, Handle, Replicated};
use ochre_command::{ReplyError, Result};
use ochre_resp::push_command;

use super::{count_all, moves, order};
use crate::cluster::DISABLED;
use crate::cluster::moves::{abort, push_syncslots};
use crate::context::Context;
use crate::engine::Engine;
use crate::request::blocking;
use crate::session::NextStep;
use crate::state::registry::Row;
use crate::state::replicas::{AckWait, Required};
use crate::worker::Source;

const REPLICAS_LAG: &str = "A replica of the target did not acknowledge the keys in time";

/// Maximum time that a slot import stops reading to wait for its replicas, in milliseconds. The
/// source still accepts writes meanwhile.
const SHORT_WAIT: Millis = 20;

/// A step of a slot migration that waits until the replicas have caught up.
#[derive(Debug, Clone, Copy)]
enum MigrationStep {
    /// Runs a CLUSTER SETSLOT that was replicated.
    SetSlot(SetSlot),
    /// Replies to CLUSTER GETKEYSINSLOT that no key is left.
    ReportEmpty,
    /// Asks the source of an import to pause its writes.
    RequestPause,
    /// Asks the source of an import for the slots.
    RequestFailover,
}

fn with_code(text: impl std::fmt::Display) -> ReplyError {
    ReplyError::new(format!("ERR {text}"))
}

/// Handles a CLUSTER SETSLOT from a client.
pub(super) fn set_slot(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    let (step, timeout) = SetSlot::parse(&args[2..]).map_err(with_code)?;
    check(cx, step)?;
    if matches!(step.action, Action::Importing(_)) {
        // The mark would revive the slot's old keys if their deletion were lost.
        let failed = |error| format!("MISCONF Errors writing to the AOF file: {error}");
        cx.engine.host.sync_log(cx.engine).map_err(|error| ReplyError::new(failed(error)))?;
    }
    // Replicas hear of another node's claim on the bus. With the last slot they even leave this node.
    let me = cx.engine.cluster.handle().ok_or(DISABLED)?.view().me().id;
    let names_other_owner = matches!(step.action, Action::Node(id) if id != me);
    let must_wait = replicate(cx.engine, step) && cx.outer_locks.is_none() && !names_other_owner;
    if must_wait
        && await_replicas(cx, row, all_online(cx.engine), timeout, MigrationStep::SetSlot(step))
    {
        return Ok(());
    }
    run(cx, row, step)
}

/// Replies to GETKEYSINSLOT that a migrating slot is empty, once the replicas have deleted its keys.
pub(super) fn report_empty(cx: &mut Context<'_>, row: &Row) {
    if !await_replicas(cx, row, all_online(cx.engine), TIMEOUT, MigrationStep::ReportEmpty) {
        cx.reply().empty_array();
    }
}

/// Requires an acknowledgement from as many replicas as are online now.
/// The number is fixed before the wait, because a replica that disconnects has not acknowledged.
fn all_online(engine: &Engine) -> Required {
    let replicas = engine.replicas.all();
    let online = replicas.iter().filter(|replica| replica.online.load(Ordering::Relaxed));
    Required::Count(
        online.filter(|replica| replica.has_loaded.load(Ordering::Relaxed)).count() as u64
    )
}

fn check(cx: &mut Context<'_>, step: SetSlot) -> Result {
    let view = cx.engine.cluster.handle().ok_or(DISABLED)?.view();
    if !view.me().is_replica {
        moves::before_set_slot(cx, step.slot, &view)?;
    }
    step.check(&view, count_all(cx, step.slot)).map_err(with_code)
}

fn run(cx: &mut Context<'_>, row: &Row, step: SetSlot) -> Result {
    let command = step.command();
    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
    let engine = cx.engine;
    order(cx, &args, row, move |answers| {
        if answers == [Answer::Ok] {
            // A snapshot for a new replica may lie after the first copy in the log, yet lack its effect.
            replicate(engine, step);
        } else {
            revoke(engine, step.slot);
        }
    })
}

/// Appends a CLUSTER SETSLOT to the replication log. Returns false if all replicas would reject it.
fn replicate(engine: &Engine, step: SetSlot) -> bool {
    let replicas = &engine.replicas;
    // Without replicas the step is logged too, for one that resumes later.
    let is_useful = replicas.count() == 0 || replicas.accept_setslot.load(Ordering::Relaxed);
    if is_useful {
        let mut command = Vec::new();
        push_command(&mut command, &step.command());
        engine.log.append_for_replicas(&command, false);
    }
    is_useful
}

/// Undoes a replicated SETSLOT that this node will not run.
fn revoke(engine: &Engine, slot: u16) {
    let Some(view) = engine.cluster.handle().map(|handle| handle.view()) else { return };
    let open = view.open_slots().find(|step| step.slot == slot);
    replicate(engine, open.unwrap_or(SetSlot { slot, action: Action::Stable }));
}

/// Asks the source of an import to pause, once the replicas have the keys so far.
pub(super) fn request_pause(cx: &mut Context<'_>, row: &Row) {
    cx.session.pause_awaits = Some(cx.engine.log.end());
    if !await_replicas(cx, row, Required::AllUp, SHORT_WAIT, MigrationStep::RequestPause) {
        retry_pause(cx);
    }
}

/// Sends a pending REQUEST-PAUSE if the replicas and the indexes have caught up. Called at each ACK of the source.
pub(super) fn retry_pause(cx: &mut Context<'_>) {
    let is_met = |&mut offset: &mut u64| {
        AckWait { offset, local: None, replicas: Required::AllUp }.is_met(cx.engine)
            && !cx.engine.services.all().iter().any(|service| service.is_behind())
    };
    if cx.session.pause_awaits.take_if(is_met).is_some() {
        push_syncslots(cx.out.buffer(), &["REQUEST-PAUSE"]);
    }
}

/// Asks the source of an import for the slots, once the replicas have all keys.
pub(super) fn request_failover(cx: &mut Context<'_>, row: &Row, timeout: Millis) {
    if !await_replicas(cx, row, Required::AllUp, timeout, MigrationStep::RequestFailover) {
        push_syncslots(cx.out.buffer(), &["REQUEST-FAILOVER"]);
    }
}

/// Blocks the client until the replicas have the whole log. Returns false if they have it already.
/// A `timeout` of 0 milliseconds means no limit.
fn await_replicas(
    cx: &mut Context<'_>,
    row: &Row,
    replicas: Required,
    timeout: Millis,
    next: MigrationStep,
) -> bool {
    let wait = AckWait { offset: cx.engine.log.end(), local: None, replicas };
    if wait.is_met(cx.engine) {
        return false;
    }
    let deadline = cx.worker.now.steady_ms.checked_add(timeout).filter(|_| timeout > 0);
    blocking::await_acks(cx, row, wait, deadline, Some(Box::new(next)));
    true
}

impl NextStep for MigrationStep {
    fn abandon(&self, engine: &Engine) {
        if let Self::SetSlot(step) = self {
            revoke(engine, step.slot);
        }
    }

    fn resume(&self, cx: &mut Context<'_>, row: &Row, acknowledged: Result) {
        match *self {
            MigrationStep::SetSlot(step) => {
                // The cluster may have changed during the wait.
                let checked = acknowledged.and_then(|()| check(cx, step));
                if let Err(error) = checked.and_then(|()| run(cx, row, step)) {
                    revoke(cx.engine, step.slot);
                    cx.reply().error(error.0.as_bytes());
                }
            }
            MigrationStep::ReportEmpty => match acknowledged {
                Ok(()) => cx.reply().empty_array(),
                Err(error) => cx.reply().error(error.0.as_bytes()),
            },
            MigrationStep::RequestPause => retry_pause(cx),
            MigrationStep::RequestFailover if acknowledged.is_ok() => {
                push_syncslots(cx.out.buffer(), &["REQUEST-FAILOVER"]);
            }
            MigrationStep::RequestFailover => {
                if let Some(import) = &cx.session.import {
                    abort(cx.engine, import, REPLICAS_LAG, cx.worker.now.steady_ms.second());
                }
                cx.reply().error(with_code(REPLICAS_LAG).0.as_bytes());
                cx.session.close_after_reply = true;
            }
        }
    }
}

/// Handles a CLUSTER subcommand from the primary or from the AOF that changes no keys.
///
/// Valkey also replicates SYNCSLOTS. That needs no action: imported keys arrive as ordinary writes.
pub(super) fn replayed(cx: &mut Context<'_>, args: &[&[u8]], row: &Row, handle: &Handle) -> Result {
    if cx.worker.source != Source::Primary {
        return Ok(());
    }
    if row.spec.name == "setslot" {
        let (step, _) = SetSlot::parse(&args[2..]).map_err(with_code)?;
        handle.replicated(Replicated::Step(step));
    }
    if row.spec.name == "failover"
        && args.last() == Some(&handle.view().me().id.as_str().as_bytes())
    {
        handle.replicated(Replicated::TakeOver { offset: cx.engine.log.end() });
    }
    if cx.outer_locks.is_none() {
        cx.engine.log.append_for_replicas(&cx.worker.work.raw.last, true);
        cx.worker.work.raw.clear();
    }
    Ok(())
}
