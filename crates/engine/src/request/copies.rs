//! Asks the memory pool for the copies that a command will make of its arguments.
//!
//! The input of a command has been granted already, but a collection, the log and the tables of waiters
//! copy it again. A handler cannot be stopped in the middle of that, so this asks before it starts.
//! `docs/internals/large-values.md` counts the copies. Scripts and replies ask for themselves.

use ochre_base::token;
use ochre_command::keys::each_key;
use ochre_command::outcome::{OVER_BUDGET, Result};
use ochre_command::spec::{Flags, Group};

use crate::context::Context;
use crate::state::registry::Row;

/// So many arguments that are not large fit into the pool's reserve.
const FEW_ARGUMENTS: usize = 16;

/// Fails if the process has no room for the copies of `args`.
#[inline]
pub(crate) fn reserve(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> Result {
    let is_small = args.len() <= FEW_ARGUMENTS && cx.worker.work.large_argument.is_none();
    if is_small || token::pool_has_room(bytes(cx, row, args)) { Ok(()) } else { Err(OVER_BUDGET) }
}

#[cold]
fn bytes(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> usize {
    let all: usize = args.iter().map(|arg| arg.len()).sum();
    let flags = row.spec.flags;

    if flags.contains(Flags::BLOCKING) {
        // The waiter's keys, the command that will serve it, and the shard's table.
        3 * all
    } else if flags.contains(Flags::CHANGES_SUBSCRIPTIONS)
        || matches!(row.spec.group, Group::Transactions | Group::Connection)
    {
        // The session's list, and the shared table.
        2 * all
    } else if flags.contains(Flags::WRITE | Flags::DENYOOM) {
        let logged = if cx.engine.log.is_on() { all } else { 0 };
        all - kept(cx, row, args) + logged
    } else {
        // A deletion must work however full the memory is.
        0
    }
}

/// The bytes of a large value that its key takes over, as in SET. APPEND and SETRANGE ask for themselves.
fn kept(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> usize {
    let large = cx.worker.work.large_argument.as_ref();
    let Some(large) = large.filter(|_| row.spec.group == Group::String) else { return 0 };

    // The name of a key is always copied.
    let mut is_key = false;
    each_key(&row.spec, args, |at, _| is_key |= at == large.index);
    args.get(large.index).filter(|_| !is_key).map_or(0, |value| value.len())
}
