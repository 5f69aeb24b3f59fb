//! Runs a handler. Clients, transactions, scripts and slow commands all come through here.

use ochre_base::token;
use ochre_command::ctx::Block;
use ochre_command::data::Data;
use ochre_command::keys::each_key;
use ochre_command::outcome::OVER_BUDGET;
use ochre_command::spec::{Flags, KeyFlags, Special};
use ochre_command::{Ctx, Key, ReplyError, Result};
use ochre_keyspace::lock::Locked;
use ochre_resp::Reply;
use smallvec::SmallVec;

use crate::actions::{acl, events, tracking};
use crate::commands::table;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::admit::{HandlerError, HandlerResult};
use crate::session::Session;
use crate::state::registry::Row;
use crate::worker::{Caller, Worker};

/// The error for an undeclared key in a script that was proven to use only declared keys. A bug in
/// that proof thus causes no panic.
pub(crate) const UNDECLARED: ReplyError =
    ReplyError::fixed("ERR Script attempted to access a key that it did not declare");

/// One call of a data command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) row: &'a Row,
    pub(crate) args: &'a [&'a [u8]],
    /// The command's keys, in the order of the arguments.
    pub(crate) keys: &'a [Key<'a>],
    /// The command may block its client: it is not part of a script or transaction.
    pub(crate) may_block: bool,
    /// No key is cold, as the caller has seen under these locks. That saves a second lookup.
    pub(crate) is_hot: bool,
}

/// The keys that a command names.
#[inline]
pub(crate) fn keys_of<'a>(row: &Row, args: &[&'a [u8]]) -> SmallVec<Key<'a>, 8> {
    let mut keys = SmallVec::new();
    each_key(&row.spec, args, |at, flags| {
        if !flags.contains(KeyFlags::NOT_KEY) {
            keys.push(Key::new(args[at]));
        }
    });
    keys
}

/// Whether a command needs more than the shards of `keys`. SORT does not if it names one key only.
#[inline]
pub(crate) fn goes_beyond(row: &Row, keys: &[Key<'_>]) -> bool {
    row.spec.flags.intersects(Flags::BEYOND_KEYS.difference(Flags::RUNS_SCRIPT)) && keys.len() != 1
}

/// Makes sure that a command inside a script or transaction has the locks that it needs.
#[inline]
pub(crate) fn reach(locked: &mut Locked<'static>, row: &Row, keys: &[Key<'_>]) -> Result {
    let is_locked = if goes_beyond(row, keys) {
        locked.widen_all()
    } else {
        keys.iter().all(|key| locked.widen(key.hash))
    };
    if is_locked { Ok(()) } else { Err(UNDECLARED) }
}

/// Runs a data command for a session, under its locks. The effects stay pending.
/// Returns the command's request to block, if any.
#[inline(always)]
pub(crate) fn run_data(
    engine: &'static Engine,
    worker: &mut Worker,
    session: &Session,
    locked: &mut Locked<'static>,
    call: Call<'_>,
    reply: Reply<'_>,
) -> Result<Option<Box<Block>>> {
    let user = acl::grant(engine, worker, session, call.row, call.args);
    let caller = Caller {
        db: session.db,
        no_touch: session.no_touch,
        user,
        fieldsets: Some(&session.fieldsets),
    };
    let result = worker.with_data(engine, locked, caller, |data| call_handler(data, call, reply));
    // The primary does not know the keys of a writable replica, so the replica expires them.
    if worker.follows && !worker.is_replaying() && call.row.spec.flags.contains(Flags::WRITE) {
        worker.own_keys.follow(engine.loading.data_version());
        worker.own_keys.remember(locked, call.keys);
    }
    if session.tracking.is_some() && call.row.spec.flags.contains(Flags::READONLY) {
        tracking::remember(worker, session, locked, call.keys);
    }
    result
}

/// Calls a data command's handler with its cold values in memory, and collects its effects. An error rolls the reply back.
#[inline(always)]
pub(crate) fn call_handler(
    data: &mut Data<'_>,
    Call { row, args, keys, may_block, is_hot }: Call<'_>,
    mut reply: Reply<'_>,
) -> Result<Option<Box<Block>>> {
    let before = data.begin();
    data.work.writes = row.spec.flags.contains(Flags::WRITE);
    let start = reply.len();
    let has_disk = data.env.shards.cold.store().is_some();
    let borrowed =
        if has_disk && !is_hot { data.open_door(&row.spec, args, keys)? } else { Vec::new() };

    let db = data.db;
    let lent = Data { keys, ..data.lend(db) };
    let mut ctx =
        Ctx { args, spec: &row.spec, data: lent, reply: reply.lend(), may_block, block: None };

    let handler = row.spec.handler;
    // Only a read may be stopped halfway: a write cannot be rolled back.
    let result = if row.spec.flags.contains(Flags::WRITE) {
        handler(&mut ctx)
    } else {
        token::stoppable(|| handler(&mut ctx)).unwrap_or_else(|reason| Err(reason.into()))
    };
    let result = result.map(|()| ctx.block.take());
    drop(ctx);
    if has_disk {
        data.close_door(borrowed, keys);
    }

    debug_assert!(
        !data.work.writes
            || data.work.counts.dirty == before
            || result.as_ref().err() != Some(&OVER_BUDGET),
        "{} has run out of its budget after a change",
        row.full_name
    );

    // Changes are logged even if the handler has failed after making them (G4).
    data.finish(before, args);
    if result.is_err() {
        reply.truncate(start);
    }
    result
}

/// Reply size above which a server command counts as a report, in bytes. Such a command has
/// changed nothing, unless it runs other commands.
const REPORT_BYTES: usize = 1024;

/// Calls the handler of a session or server command. An error rolls the reply back.
pub(crate) fn run_session(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> HandlerResult {
    let start = cx.out.end();
    let result = table::handler(cx.engine.registry, row).call(cx, args, row);
    // A transaction can repeat a long report, such as INFO, until the memory is full.
    let is_report = cx.out.end().saturating_sub(start) > REPORT_BYTES
        && !row.spec.flags.contains(Flags::RUNS_SCRIPT)
        && row.spec.special != Special::Exec;
    let is_too_much = is_report && cx.outer_locks.is_some() && !token::has_room(0);
    let result = if is_too_much { Err(OVER_BUDGET.into()) } else { result };
    match result {
        Ok(()) => {
            cx.worker.needs_barrier |= row.spec.flags.contains(Flags::BARRIER);
            if row.spec.flags.intersects(Flags::BARRIER | Flags::RECORDED) {
                events::note_command(cx, row, args);
            }
        }
        Err(HandlerError::Reply(_)) => cx.out.retract(start),
        Err(HandlerError::Retry(_)) => {}
    }
    result
}

/// Like [`run_session`], within a transaction or script. Handlers use its locks instead of asking for
/// admission, because a part of it cannot be retried.
pub(crate) fn run_nested(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> Result {
    run_session(cx, row, args).map_err(|error| match error {
        HandlerError::Reply(error) => error,
        HandlerError::Retry(_) => {
            ReplyError::fixed("ERR this command cannot wait in a transaction or script")
        }
    })
}
