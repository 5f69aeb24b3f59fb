//! Commands on large values run on detached keys, so that only clients of those keys wait.
//!
//! The keyspace moves the keys ([`ochre_keyspace::detach`]). This module decides which commands
//! benefit. A wrong guess costs only time: keeping the locks delays clients of the same shards, and
//! detaching small values adds overhead.
//!
//! The destinations of blocked BLMOVE commands are detached too. No client can block on a detached
//! key, so the command can serve all waiters when it commits.

use ochre_command::Key;
use ochre_command::spec::{Extent, FEW, Flags, Preview};
use ochre_keyspace::admission::Obstacle;
use ochre_keyspace::cold::form;
use ochre_keyspace::db::Stored;
use ochre_keyspace::lock::Locked;
use smallvec::SmallVec;

use crate::context::Context;
use crate::engine::Engine;
use crate::request::admit::{Retry, Scope};
use crate::state::registry::Row;
use crate::worker::Worker;

/// Run time from which a command counts as slow, in nanoseconds.
pub(crate) const SLOW_NS: u64 = 1_000_000;
/// Run time below which a hand-off of the event loop gains nothing, in nanoseconds.
pub(crate) const QUICK_NS: u64 = 100_000;
/// Value size in bytes from which a full traversal counts as slow.
const LARGE: usize = 512 << 10;
/// Argument count from which a command counts as slow.
const ARGS: usize = 5000;

/// Whether a command is likely to take longer than a millisecond. Its locks are held.
#[inline]
pub(crate) fn is_long(
    cx: &Context<'_>,
    locked: &Locked<'static>,
    row: &Row,
    args: &[&[u8]],
    keys: &[Key<'_>],
) -> bool {
    // No client runs beside a lane, so it gains nothing by detaching.
    may_be_long(cx, row, args)
        && !cx.worker.is_lane()
        && has_much_to_do(cx, locked, row, args, keys)
}

/// Whether [`is_long`] needs a look at the data.
#[inline]
pub(crate) fn may_be_long(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> bool {
    !matches!(row.spec.extent, Extent::Few | Extent::Arguments)
        || args.len() > ARGS
        || cx.worker.all_are_slow
}

fn has_much_to_do(
    cx: &Context<'_>,
    locked: &Locked<'static>,
    row: &Row,
    args: &[&[u8]],
    keys: &[Key<'_>],
) -> bool {
    let has_large_part = || {
        let mut values = SmallVec::<_, 4>::new();
        for key in keys {
            let db = locked.db(cx.session.db, *key);
            match db.find(*key).map(|slot| db.stored(&db.entry(slot))).transpose() {
                Ok(value) => values.push(value),
                Err(stub) if form::thawed_bytes(stub) > LARGE => return true,
                Err(_) => values.push(None),
            }
        }
        visits_large_part(
            row,
            &Preview { args, values: &values, limits: &cx.worker.runtime.limits },
        )
    };
    args.len() > ARGS
        || cx.worker.all_are_slow
        || args.iter().any(|arg| arg.len() > LARGE)
        || row.spec.extent.may_be_many(args, || keys.is_empty() || has_large_part())
}

/// Whether a call visits many elements of a large value.
fn visits_large_part(row: &Row, call: &Preview<'_>) -> bool {
    let objects = call.values.iter().filter_map(|value| match value {
        Some(Stored::Object(object)) => Some(object),
        _ => None,
    });
    let mut objects = objects.peekable();
    let count = || row.spec.estimate?(call);
    objects.peek().is_some()
        && count().is_none_or(|count| count as u64 > FEW)
        && objects.any(|object| object.is_larger_than(LARGE))
}

/// Checks that a slow command may start. It must be retried if an older waiting command needs its
/// keys. Without `is_known`, the command may not be slow, so only urgent waiting commands count.
///
/// A query overtakes the waiting commands while a script is slow. Those that need all data wait for
/// the script anyway, and get their turn when it has ended.
#[cold]
pub(crate) fn check_turn(
    cx: &mut Context<'_>,
    flags: Flags,
    keys: &[Key<'_>],
    is_known: bool,
) -> Result<(), Retry> {
    let is_query = flags.contains(Flags::QUERY);
    match cx.worker.runner.yield_to(cx.session.ticket.as_ref(), Some(keys), is_known) {
        Err(Obstacle::Ticket(_)) if is_query && cx.engine.scripts.lets_query_overtake() => Ok(()),
        turn => turn.map_err(|obstacle| Retry::new(obstacle.into(), Scope::Write(keys))),
    }
}

/// Asks for another thread to take over the event loop at once. Without that, the watchdog needs some
/// milliseconds to notice a slow command. With it, a quick command pays about 10 microseconds.
pub(crate) fn request_hand_off(engine: &Engine, worker: &Worker) {
    if worker.has_event_loop {
        engine.host.takes_long(worker.index);
    }
}
