//! Disconnects clients whose pending output reaches the hard limit
//! (`client-output-buffer-limit normal`).
//!
//! The limit is checked after each command, before any part of the reply is written: the output is
//! dropped and the connection closed, even if the socket could accept it. A transaction or script
//! has completed by then. Commands that return many elements stop as soon as they exceed the limit
//! (`Reply::is_full`). Subscribers and replicas have limits of their own, which the event loop
//! checks when it writes; a primary's commands have none.
//!
//! Source: behaviour of redis-server 7.0.15 and its documentation of the directive.

use ochre_resp::{Output, Protocol, Reply};

use crate::context::Context;
use crate::session::Session;
use crate::state::clients::FLAG_PUBSUB;
use crate::worker::Worker;

/// The reply writer of the current command. It drops strings beyond the output limit, which bounds
/// its memory.
#[inline]
pub(crate) fn reply<'o>(out: &'o mut Output, protocol: Protocol, reply_max: usize) -> Reply<'o> {
    if reply_max == usize::MAX {
        return out.reply(protocol);
    }
    let room = reply_max.saturating_sub(out.pending());
    out.reply(protocol).within(room)
}

/// Whether the output limit of normal clients applies to this session.
#[cold]
pub(crate) fn applies(worker: &Worker, session: &Session) -> bool {
    !worker.is_replaying() && session.replica.is_none() && !session.info.has_flag(FLAG_PUBSUB)
}

/// Drops the output of a client that has reached the limit, and marks it for disconnection.
#[cold]
pub(crate) fn consider(cx: &mut Context<'_>) {
    if !applies(cx.worker, cx.session) {
        return;
    }
    *cx.out = Output::default();
    cx.session.close_after_reply = true;
    cx.engine.stats(cx.worker.index).output_limit_disconnections += 1;
    let info = &cx.session.info;
    cx.engine.host.log(&format!(
        "Client id={} addr={} closed for overcoming of output buffer limits.",
        info.id, info.addr
    ));
}

/// Drops the reply at `start`, which does not fit into memory, and marks the client for disconnection.
/// The command has written, so an error would be a wrong answer.
#[cold]
pub(crate) fn abandon_reply(cx: &mut Context<'_>, start: usize) {
    cx.out.retract(start);
    cx.session.close_after_reply = true;
    cx.engine.stats(cx.worker.index).output_limit_disconnections += 1;

    let info = &cx.session.info;
    cx.engine.host.log(&format!(
        "Client id={} addr={} closed: its writes have run, but their reply does not fit into memory.",
        info.id, info.addr
    ));
}
