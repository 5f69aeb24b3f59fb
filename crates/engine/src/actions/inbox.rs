//! A client's pushes: messages, invalidations and MONITOR lines (G6).
//!
//! All pushes for a client go through one queue, in its event loop's mailbox. The thread that has
//! the connection writes them between two commands: the event loop, or the thread that runs the
//! client's commands, before each of them. So a push never lands inside a reply, and a reply never
//! overtakes a push that was sent before its command.
//!
//! A command that ends a subscription first stops new pushes, then writes the waiting ones, and then
//! its reply. So no message follows the confirmation.

use ochre_base::recipient::Recipient;
use ochre_resp::Protocol;

use crate::actions::tracking;
use crate::context::Context;
use crate::engine::Engine;
use crate::session::Session;
use crate::state::mailbox::{Push, Pusher};

/// Queues a push for clients whose IDs ascend.
pub(crate) fn post<'r>(engine: &Engine, clients: impl Iterator<Item = &'r Recipient>, push: &Push) {
    Pusher::new(&engine.mailboxes).push(clients, push);
}

/// Writes the pushes that wait for the client, unless its reply to a transaction has begun.
pub fn deliver(cx: &mut Context<'_>) {
    if cx.outer_locks.is_none() {
        let mailbox = &cx.engine.mailboxes[usize::from(cx.session.info.recipient.event_loop())];
        for push in mailbox.take_pushes_of(cx.session.id()) {
            write(cx.engine, cx.session, &push, cx.out.buffer());
        }
    }
}

/// Writes one push, unless the client no longer expects its kind.
pub fn write(engine: &Engine, session: &mut Session, push: &Push, out: &mut Vec<u8>) {
    // The reply of a served client is on its way, and precedes the pushes that its command caused.
    if let Some(blocked) = session.blocked_mut()
        && blocked.waiter.as_ref().is_some_and(|waiter| waiter.is_claimed())
    {
        return blocked.later_pushes.push(push.clone());
    }

    match push {
        Push::Message(message) if session.subscriptions.is_some() => {
            let start = out.len();
            out.extend_from_slice(message);
            if session.protocol == Protocol::Resp3 {
                out[start] = b'>';
            }
        }
        Push::Monitor(line) if session.monitor && !session.close_after_reply => {
            out.extend_from_slice(line);
        }
        Push::Invalidate(names, cause) => tracking::receive(engine, session, names, *cause, out),
        Push::Held(push, leader_term) => {
            session.held.mark(leader_term);
            write(engine, session, push, out);
        }
        Push::Message(_) | Push::Monitor(_) => {}
    }
}
