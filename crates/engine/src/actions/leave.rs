//! The end of a client, as other clients see it.
//!
//! An event loop closes a connection some time after CLIENT KILL or QUIT has answered. The client must
//! count as gone from that answer on: PUBLISH does not count it, and no invalidation is redirected to it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::actions::{monitor, pubsub};
use crate::context::Context;
use crate::engine::Engine;
use crate::state::clients::{ClientInfo, FLAG_CLOSING, FLAG_MONITOR, FLAG_PRIMARY, FLAG_PUBSUB};
use crate::state::mailbox::Message;

/// Ends the calling client. It still gets its replies.
pub(crate) fn quit(cx: &mut Context<'_>) {
    cx.session.close_after_reply = true;
    cx.session.info.set_flag(FLAG_CLOSING, true);
    monitor::stop(cx.engine, cx.session);
    pubsub::unsubscribe_all(cx.engine, cx.session);
}

/// Kills clients; the calling client gets its reply first. Once the running commands have
/// committed, no other killed client runs a command or pops an element that it was blocked on.
pub(crate) fn kill(cx: &mut Context<'_>, victims: impl IntoIterator<Item = Arc<ClientInfo>>) {
    let mut others = Vec::new();
    for victim in victims {
        if victim.id == cx.session.id() {
            quit(cx);
        } else {
            others.push(victim);
        }
    }
    disconnect(cx.engine, &others);
}

/// Kills clients of any event loop. Their loops close the connections soon afterwards.
fn disconnect(engine: &Engine, victims: &[Arc<ClientInfo>]) {
    let mut listeners = BTreeSet::new();
    for victim in victims {
        victim.is_killed.store(true, Ordering::Release);
        victim.claim_wait();
        engine.clients.remove(victim.id);
        if victim.has_flag(FLAG_PUBSUB) || victim.has_flag(FLAG_MONITOR) {
            listeners.insert(victim.id);
        }
        // No event loop owns the link to the primary; its thread polls `is_killed`.
        if !victim.has_flag(FLAG_PRIMARY) {
            engine.send_to(&victim.recipient, Message::Kill { client: victim.id });
        }
    }
    if !listeners.is_empty() {
        engine.channels.unsubscribe_clients(|client| listeners.contains(&client));
    }
}
