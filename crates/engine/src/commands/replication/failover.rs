//! The FAILOVER command. With FOUND, a node of `group-peers` stands as the founder of a new group.

use std::sync::atomic::Ordering;

use ochre_base::num::parse_i64;
use ochre_base::trace::{self, Trace};
use ochre_command::args::is;
use ochre_command::outcome::{NOT_INTEGER, SYNTAX};
use ochre_command::{ReplyError, Result};

use crate::actions::{failover, group};
use crate::context::Context;
use crate::request::admit;
use crate::state::failover::FailoverRequest;
use crate::state::primary_link::Primary;
use crate::state::registry::Row;

pub(super) fn failover(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let engine = cx.engine;
    if cx
        .outer_locks
        .as_ref()
        .is_some_and(|held| held.is_exclusive() || held.ids().next().is_some())
    {
        // A role change cannot run while the transaction holds shard locks.
        return Err(ReplyError::fixed(
            "ERR FAILOVER is not possible in a transaction with commands on keys",
        ));
    }

    drop(cx.outer_locks.take());
    admit::release_admission(cx);

    if let [_, word] = args
        && is(word, "abort")
    {
        if !failover::abort(engine) {
            return Err(ReplyError::fixed("ERR No failover in progress."));
        }
        cx.worker.take_role(engine);
        cx.reply().ok();
        return Ok(());
    }

    if let [_, word] = args
        && is(word, "found")
    {
        let found = group::with(engine, |machine| machine.found());
        found.map_err(|why| ReplyError::new(format!("ERR {why}")))?;
        engine.host.log("FAILOVER FOUND requested");
        cx.reply().ok();
        return Ok(());
    }

    let request = parse(cx, args)?;
    let role = engine.failover.change_role();
    if engine.failover.is_on() {
        return Err(ReplyError::fixed("ERR FAILOVER already in progress."));
    }
    if engine.primary_link.is_on() {
        return Err(ReplyError::fixed("ERR FAILOVER is not valid when server is a replica."));
    }
    if engine.replicas.count() == 0 {
        return Err(ReplyError::fixed("ERR FAILOVER requires connected replicas."));
    }
    if request.force && (request.deadline_ms.is_none() || request.target.is_none()) {
        return Err(ReplyError::fixed(
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ));
    }

    if let Some(target) = &request.target {
        let all = engine.replicas.all();
        let is_it = |port: u16, ip: &str| port == target.port && ip == target.host;
        let found = all.iter().find(|r| is_it(r.port.load(Ordering::Relaxed), &r.ip));
        let found = found
            .ok_or(ReplyError::fixed("ERR FAILOVER target HOST and PORT is not a replica."))?;
        if !found.may_succeed(&engine.group) {
            return Err(ReplyError::fixed("ERR FAILOVER target replica lacks min-sync-replicas."));
        }
        if !found.online.load(Ordering::Relaxed) {
            return Err(ReplyError::fixed("ERR FAILOVER target replica is not online."));
        }
    }

    let is_candidate = |it: &&std::sync::Arc<crate::state::replicas::Replica>| {
        request
            .target
            .as_ref()
            .is_none_or(|target| it.address() == (target.host.clone(), target.port))
    };
    if !request.force && !engine.replicas.all().iter().filter(is_candidate).any(|it| it.is_whole())
    {
        // A sentinel knows this code, and does not force the failover then.
        return Err(ReplyError::fixed(
            "DIVERGED FAILOVER target replica lacks a write. It needs a full synchronization first.",
        ));
    }

    engine.host.log("FAILOVER requested");
    trace::emit(|| Trace::FailoverRequested);
    if !failover::begin(engine, &role, request) {
        return Err(ReplyError::fixed("ERR FAILOVER already in progress."));
    }
    cx.reply().ok();
    Ok(())
}

fn parse(cx: &Context<'_>, args: &[&[u8]]) -> Result<FailoverRequest> {
    let mut request = FailoverRequest::default();
    let mut at = 1;
    while let Some(word) = args.get(at) {
        if is(word, "timeout") && request.deadline_ms.is_none() && at + 1 < args.len() {
            let ms = parse_i64(args[at + 1]).ok_or(NOT_INTEGER)?;
            if ms <= 0 {
                return Err(ReplyError::fixed("ERR FAILOVER timeout must be greater than 0"));
            }
            request.deadline_ms = Some(cx.worker.now.steady_ms + ms);
            at += 2;
        } else if is(word, "to") && request.target.is_none() && at + 2 < args.len() {
            let port = parse_i64(args[at + 2]).and_then(|port| u16::try_from(port).ok());
            let port = port.ok_or(NOT_INTEGER)?;
            let host = String::from_utf8_lossy(args[at + 1]).into_owned();
            request.target = Some(Primary { host, port });
            at += 3;
        } else if is(word, "force") && !request.force {
            request.force = true;
            at += 1;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(request)
}
