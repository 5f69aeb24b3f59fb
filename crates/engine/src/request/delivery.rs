//! Events that reach a client between its commands: pushed messages, invalidations, the end of a
//! blocking command, and the disconnect.
//!
//! The event loop finds the client and calls these functions. The test bench does the same.

use std::sync::atomic::Ordering;

use ochre_resp::{Protocol, Reply};

use crate::actions::{pubsub, slowlog, tracking};
use crate::cluster::moves;
use crate::commands::cluster::replicate;
use crate::commands::transaction;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::blocking;
use crate::session::{MigrationStep, Session};
use crate::state::clients::{FLAG_CLOSING, FLAG_TRACKING_BROKEN};
use crate::state::mailbox::Message;
use crate::state::tracking::{Cause, Names};

/// The result of a blocking command.
#[derive(Debug, Clone, Copy)]
pub enum Unblocked<'a> {
    /// Another thread ran the command for the client.
    Served {
        /// The encoded reply.
        reply: &'a [u8],
        /// Run time of the command, in nanoseconds.
        time_ns: u64,
    },
    /// The timeout passed.
    TimedOut,
    /// The client gets this error.
    Error(&'a str),
}

impl Unblocked<'_> {
    /// The result of CLIENT UNBLOCK, with or without its ERROR option.
    pub fn by_command(error: bool) -> Self {
        match error {
            true => Self::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            false => Self::TimedOut,
        }
    }
}

/// Ends a wait that was claimed, and writes the reply. Returns false if the client is not blocked.
pub fn unblock(cx: &mut Context<'_>, result: Unblocked<'_>) -> bool {
    let engine = cx.engine;
    let Some(blocked) = blocking::release(engine, cx.session) else { return false };
    let start = cx.out.buffer().len();
    let mut served_ns = 0;
    match (result, blocked.acks) {
        _ if let Some(step) = blocked.next_step => {
            replicate::resume(cx, engine.registry.row(blocked.row), step, result);
            if cx.session.blocked.is_some() {
                return true;
            }
        }
        (Unblocked::Served { reply, time_ns }, _) => {
            cx.out.buffer().extend_from_slice(reply);
            served_ns = time_ns;
        }
        (Unblocked::Error(text), _) => cx.reply().error(text),
        (Unblocked::TimedOut, Some(acks)) => acks.write(engine, &mut cx.reply()),
        (Unblocked::TimedOut, None) => blocking::write_timeout(&mut cx.reply(), blocked.on_timeout),
    }
    let reply = &cx.out.buffer()[start..];
    let reply_bytes = reply.len();
    cx.worker.count_served(blocked.row, reply);
    if let Some(call) = cx.session.waiting_call.take() {
        let args: Vec<&[u8]> = call.args.iter().map(Vec::as_slice).collect();
        let row = engine.registry.row(blocked.row);
        slowlog::consider(cx, row, &args, call.time_ns + served_ns, reply_bytes);
    }
    true
}

/// Lets a paused client try its command again.
pub fn unpause(engine: &Engine, session: &mut Session) {
    if std::mem::take(&mut session.paused) {
        engine.blocked.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Writes a published message. `message` is a RESP2 array; a RESP3 client gets it as a push.
pub fn push(session: &Session, message: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(message);
    if session.protocol == Protocol::Resp3 {
        out[start] = b'>';
    }
}

/// Writes an invalidation, or forwards it to the client that the session redirects to.
pub fn invalidate(
    engine: &Engine,
    session: &mut Session,
    names: &Names,
    cause: Cause,
    out: &mut Vec<u8>,
) {
    let by_prefix = session.tracking.as_ref().map(|tracking| tracking.bcast);
    let redirect = session.tracking.as_ref().map_or(0, |tracking| tracking.redirect);
    match (cause, by_prefix) {
        (Cause::Redirect, _) => tracking::write_invalidation(session, names, true, out),
        // The client has turned tracking off or changed its mode since.
        (_, None) | (Cause::Read, Some(true)) | (Cause::Prefix, Some(false)) => {}
        _ if redirect == 0 => tracking::write_invalidation(session, names, false, out),
        _ => match engine.clients.by_id(redirect) {
            None => report_broken_redirect(session, redirect, out),
            Some(target) => {
                let (clients, names, cause) = (vec![redirect], names.clone(), Cause::Redirect);
                engine.send_to(target.event_loop, Message::Invalidate { clients, names, cause });
            }
        },
    }
}

fn report_broken_redirect(session: &mut Session, target: u64, out: &mut Vec<u8>) {
    let Some(tracking) = &mut session.tracking else { return };
    tracking.broken = true;
    session.info.set_flag(FLAG_TRACKING_BROKEN, true);
    if session.protocol == Protocol::Resp3 {
        let mut reply = Reply::new(out, session.protocol);
        reply.push(2);
        reply.bulk("tracking-redir-broken");
        reply.integer(target as i64);
    }
}

/// First step of a disconnect: removes the client's waits and watches. Takes shard locks.
pub fn leave_shards(engine: &'static Engine, session: &mut Session) {
    if let Some(MigrationStep::SetSlot(step)) =
        session.blocked.as_ref().and_then(|blocked| blocked.next_step)
    {
        replicate::revoke(engine, step.slot);
    }
    if !blocking::cancel(engine, session) {
        blocking::release(engine, session);
    }
    transaction::drop_watches(engine, session);
}

/// Second step of a disconnect: removes the client from all shared state. `now_s` is Unix time.
pub fn disconnect(engine: &'static Engine, session: &mut Session, now_s: i64) {
    session.info.set_flag(FLAG_CLOSING, true);
    unpause(engine, session);
    pubsub::unsubscribe_all(engine, session);
    tracking::stop(engine, session);
    if let Some(import) = session.import.take() {
        moves::abandon(engine, &import, now_s);
    }
    if session.replica.is_some() {
        engine.replicas.remove(session.id());
        engine.log.unpin(session.id());
    }
    if session.monitor {
        engine.monitors.fetch_sub(1, Ordering::Relaxed);
    }
    engine.clients.remove(session.id());
}
