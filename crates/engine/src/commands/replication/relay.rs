//! RELAY, which a replica with `primary-port` sends to its primary.
//!
//! ```text
//! RELAY run-id                                      a heartbeat; the reply is [run ID, group, obstacle]
//! RELAY run-id CLIENT addr laddr [TLS certificate]  an introduction; the reply is +OK
//! ```
//!
//! The group and the obstacle are empty if there is none, and so is the certificate. A reader ignores
//! further elements of the reply.
//!
//! An introduction ends the session that has sent it. The event loop then gives the socket a new session,
//! as it would a new connection. So nothing of the relay's own login can be left for the client.

use std::net::SocketAddr;

use ochre_command::args::is;
use ochre_command::outcome::SYNTAX;
use ochre_command::{ReplyError, Result};

use crate::actions::primary_port::{Obstacle, obstacle};
use crate::context::Context;
use crate::state::clients::FLAG_TLS;
use crate::state::primary_port::Introduction;
use crate::state::registry::Row;

/// Maximum length of a run ID, in bytes.
const RUN_ID_MAX: usize = 64;
const PROTECTED: &str = "The primary is in protected mode, and a relayed client is never local. Set \
                         requirepass on the primary, or protected-mode no.";

pub(super) fn relay(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let engine = cx.engine;
    let now_ms = cx.worker.now.steady_ms;
    if cx.session.uses_primary_port() || cx.session.replica.is_some() {
        return Err(ReplyError::fixed(
            "ERR RELAY is not valid on this connection. A replica's replicaof must name the \
             primary's port, not its primary-port",
        ));
    }
    if args[1].len() > RUN_ID_MAX {
        return Err(SYNTAX);
    }

    let too_many = ReplyError::fixed("ERR Too many replicas relay to this server");
    let node = engine.primary_port.hear(args[1], now_ms).ok_or(too_many)?;
    let settings = &cx.runtime().settings;
    let is_protected = settings.protected_mode && engine.acl.needs_no_password();
    let obstacle = obstacle(engine, settings, now_ms).map(Obstacle::text);
    let obstacle = obstacle.or(is_protected.then_some(PROTECTED));

    let (addr, laddr, certificate) = match args[2..] {
        [] => {
            let group = engine.group.membership().map(|it| it.group.to_string());
            let mut reply = cx.reply();
            reply.array(3);
            reply.bulk(&engine.primary_port.run_id);
            reply.bulk(group.unwrap_or_default());
            reply.bulk(obstacle.unwrap_or_default());
            return Ok(());
        }
        [client, addr, laddr] if is(client, "client") => (addr, laddr, None),
        [client, addr, laddr, tls, certificate] if is(client, "client") && is(tls, "tls") => {
            (addr, laddr, Some(certificate))
        }
        _ => return Err(SYNTAX),
    };

    let introduction = Introduction {
        node,
        addr: address(addr)?,
        laddr: address(laddr)?,
        is_tls: certificate.is_some(),
        certificate: certificate.filter(|it| !it.is_empty()).map(<[u8]>::to_vec),
    };
    if introduction.is_tls && !cx.session.info.has_flag(FLAG_TLS) {
        return Err(ReplyError::fixed("ERR A TLS client cannot be relayed in clear text"));
    }
    // Only a primary takes clients, so relays cannot form a circle.
    if let Some(obstacle) = obstacle {
        return Err(ReplyError::new(format!("MASTERDOWN {obstacle}")));
    }

    cx.session.introduction = Some(Box::new(introduction));
    cx.session.close_after_reply = true;
    cx.reply().ok();
    Ok(())
}

fn address(text: &[u8]) -> Result<SocketAddr> {
    let address = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    address.ok_or(ReplyError::fixed("ERR RELAY needs the client's addresses as ip:port"))
}
