//! REPLICAOF and ROLE.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::num::parse_i64;
use ochre_command::args::is;
use ochre_command::{ReplyError, Result};

use crate::actions::failover::update_replicaof;
use crate::actions::{group, replication};
use crate::context::Context;
use crate::request::admit::{self, HandlerResult, Scope};
use crate::request::commit::commit;
use crate::request::gate::loading_error;
use crate::state::mailbox::Message;
use crate::state::primary_link::{LinkState, Primary};
use crate::state::registry::Row;
use crate::state::replicas::Replica;

pub(super) fn replicaof(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> HandlerResult {
    let Some(mut locked) = cx.outer_locks.take() else {
        // A promotion needs all locks. Wait for them with a ticket, not with this thread.
        if is(args[1], "no") && cx.worker.follows {
            drop(admit::command(cx, Scope::Exclusive)?);
        }
        return Ok(change_role(cx, args)?);
    };
    let has_keys = locked.is_exclusive() || locked.ids().next().is_some();
    // The role change waits for the link thread, which may need these locks. So the transaction is
    // split here; its two halves belong to different histories anyway.
    commit(cx.engine, cx.worker, &mut locked, cx.session.db);
    drop(locked);
    let result = change_role(cx, args);
    let shards = &cx.engine.shards;
    cx.outer_locks = Some(if has_keys { shards.lock_all() } else { shards.lock_none() });
    Ok(result?)
}

fn change_role(cx: &mut Context<'_>, args: &[&[u8]]) -> Result {
    let target = match (is(args[1], "no"), is(args[2], "one")) {
        (true, true) => None,
        _ => Some(primary(cx, args)?),
    };

    let engine = cx.engine;
    admit::release_admission(cx);
    let _role = engine.failover.change_role();

    let current = engine.primary_link.primary();
    if target.is_some() && target == current {
        cx.reply().status("OK Already connected to specified master");
        return Ok(());
    }
    if engine.failover.is_on() {
        return Err(ReplyError::fixed("ERR REPLICAOF not allowed while failing over."));
    }
    // A load may have begun since the gate. Ending it would leave no data.
    if engine.loading.is_on() {
        return Err(loading_error(cx.runtime().settings.compat));
    }

    if engine.group.is_on() {
        group::with(engine, |machine| machine.obey_operator());
    }
    update_replicaof(engine, target.as_ref());
    match target {
        Some(target) => {
            let text = format!("REPLICAOF {}:{} enabled (user request)", target.host, target.port);
            engine.host.log(&text);
            engine.primary_link.follow(target);
        }
        None if current.is_some() => {
            replication::promote(engine);
            engine.host.log("MASTER MODE enabled (user request)");
        }
        None => {}
    }

    cx.worker.take_role(engine);
    engine.send_to_all(|| Message::Wake);
    cx.reply().ok();
    Ok(())
}

fn primary(cx: &Context<'_>, args: &[&[u8]]) -> Result<Primary> {
    if cx.session.replica.is_some() {
        return Err(ReplyError::fixed("ERR Command is not valid when client is a replica."));
    }
    let port = parse_i64(args[2]).and_then(|port| u16::try_from(port).ok());
    let port = port.ok_or(ReplyError::fixed("ERR Invalid master port"))?;
    // Spaces and newlines are invalid in a host name and would corrupt the configuration file.
    let host = String::from_utf8(args[1].to_vec())
        .ok()
        .filter(|host| !host.contains(|c: char| c.is_whitespace() || c.is_control()))
        .ok_or(ReplyError::fixed("ERR Invalid master host"))?;
    Ok(Primary { host, port })
}

pub(super) fn role(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let engine = cx.engine;
    if let Some(primary) = engine.primary_link.primary() {
        let view = engine.primary_link.view();
        let state = match view.state {
            LinkState::Connect => "connect",
            LinkState::Connecting => "connecting",
            LinkState::Handshake => "handshake",
            LinkState::Sync => "sync",
            LinkState::Connected => "connected",
        };
        let offset = match view.state {
            LinkState::Connected => engine.log.end() as i64,
            _ => -1,
        };

        let mut reply = cx.reply();
        reply.array(5);
        reply.bulk("slave");
        reply.bulk(&primary.host);
        reply.integer(i64::from(primary.port));
        reply.bulk(state);
        reply.integer(offset);
        return Ok(());
    }

    let online = |replica: &Arc<Replica>| replica.online.load(Ordering::Relaxed);
    let replicas: Vec<_> = engine.replicas.all().into_iter().filter(online).collect();

    let mut reply = cx.reply();
    reply.array(3);
    reply.bulk("master");
    reply.integer(engine.log.end() as i64);
    reply.array(replicas.len());
    for replica in replicas {
        reply.array(3);
        reply.bulk(&replica.ip);
        reply.bulk(replica.port.load(Ordering::Relaxed).to_string());
        reply.bulk(replica.acknowledged.load(Ordering::Relaxed).to_string());
    }
    Ok(())
}
