//! The rules of `primary-port`: where a new client goes, and when the clients that run here must leave.
//!
//! A client of that port only ever talks to a primary that may take its writes. While there is none,
//! the client waits. When its server is no longer the primary, the connection is closed, so the client
//! never reads READONLY. `server/event_loop/primary_port` carries these decisions out.
//!
//! Without `min-sync-replicas`, a former primary can restart and believe that it still is one. No replica
//! follows it then, so a primary serves the port only while one does.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use ochre_base::clock::{Millis, SteadyTime};
use ochre_config::Settings;

use super::group;
use super::restart::is_yielding;
use crate::engine::Engine;
use crate::state::primary_port::{RelayingNode, Upstream};
use crate::state::replicas::Replica;

/// The shortest silence after which another node counts as gone. A replica acknowledges once a second.
const SILENCE_MIN_MS: Millis = 2000;

/// The place to which a new client of `primary-port` goes.
#[derive(Debug, Clone)]
pub enum Route {
    /// This server runs the client's commands.
    Here,
    /// This replica passes the client's bytes on.
    Relay(Arc<Upstream>),
    /// The client has to wait.
    Nowhere(Obstacle),
}

/// The reason why a server takes no new client of `primary-port` itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The server is a replica.
    Replica,
    /// The server waits for a replica that has more data to take over.
    Yielding,
    /// The server has `min-sync-replicas`, and no lease.
    NoMajority,
    /// The server has no `min-sync-replicas`, and no replica.
    NoReplica,
    /// The server loads its data.
    Loading,
    /// The server hands its role over, or shuts down.
    Leaving,
}

impl Obstacle {
    /// The reason as a sentence. It has no secret, because clients read it before their login.
    pub fn text(self) -> &'static str {
        match self {
            Self::Replica => "The node is a replica.",
            Self::Yielding => "The primary has restarted without data, and waits for a failover.",
            Self::NoMajority => "No majority of its group follows the primary.",
            Self::NoReplica => {
                "No replica follows the primary, so it does not serve primary-port. Start one whose \
                 replicaof names the primary's port, not its primary-port."
            }
            Self::Loading => "The primary is loading its data.",
            Self::Leaving => "The primary is handing over, or shutting down.",
        }
    }
}

/// The silence after which a primary and a relay give each other up, in milliseconds.
fn silence_ms(settings: &Settings) -> Millis {
    settings.sync_timeout_ms.max(SILENCE_MIN_MS)
}

/// Decides where a new client of `primary-port` goes now.
pub fn route(engine: &Engine, settings: &Settings, now_ms: SteadyTime) -> Route {
    let route = match obstacle(engine, settings, now_ms) {
        None => Route::Here,
        Some(Obstacle::Replica) => {
            let link = engine.primary_port.link(engine.primary_link.version());
            let upstream = upstream(engine, settings, now_ms).filter(|_| link.problem.is_none());
            upstream.map_or(Route::Nowhere(Obstacle::Replica), Route::Relay)
        }
        Some(obstacle) => Route::Nowhere(obstacle),
    };

    if !matches!(route, Route::Nowhere(_)) {
        engine.primary_port.routed_at.fetch_max(now_ms, Relaxed);
    }
    route
}

/// The primary to which this replica's clients may stay connected. It may take no new ones.
pub fn upstream(engine: &Engine, settings: &Settings, now_ms: SteadyTime) -> Option<Arc<Upstream>> {
    let upstream = engine.primary_port.link(engine.primary_link.version()).upstream?;
    (now_ms - upstream.heard_at.load(Relaxed) <= silence_ms(settings)).then_some(upstream)
}

/// The reason why this server takes no new client of the port; `None` if it takes them.
pub(crate) fn obstacle(
    engine: &Engine,
    settings: &Settings,
    now_ms: SteadyTime,
) -> Option<Obstacle> {
    obstacle_to_commands(engine, settings, now_ms).or_else(|| {
        if engine.loading.is_on() {
            return Some(Obstacle::Loading);
        }
        let is_leaving = engine.failover.is_on() || engine.shutdown.is_on() || engine.is_stopping();
        is_leaving.then_some(Obstacle::Leaving)
    })
}

/// The reason why this server runs no command of the port's clients now; `None` if it runs them.
pub(crate) fn obstacle_to_commands(
    engine: &Engine,
    settings: &Settings,
    now_ms: SteadyTime,
) -> Option<Obstacle> {
    if engine.primary_link.is_on() {
        return Some(Obstacle::Replica);
    }
    if is_yielding(engine, now_ms) {
        return Some(Obstacle::Yielding);
    }

    if engine.group.is_on() {
        let now = engine.host.boot_time();
        if engine.group.leader_term().is_none_or(|term| term.lease_until.load(SeqCst) <= now) {
            return Some(Obstacle::NoMajority);
        }
    } else if !is_followed(engine, now_ms - silence_ms(settings)) {
        return Some(Obstacle::NoReplica);
    }

    engine.primary_port.served_at.fetch_max(now_ms, Relaxed);
    None
}

/// Whether a replica is connected, and has shown a sign of life since `since_ms`.
fn is_followed(engine: &Engine, since_ms: SteadyTime) -> bool {
    // A replica acknowledges nothing while it applies a slow write, but its relay's heartbeats go on.
    let is_alive = |replica: &Replica| {
        replica.acknowledged_ms.load(Relaxed) >= since_ms
            || engine.primary_port.has_heard_since(since_ms)
    };

    // A tool that downloads a snapshot acknowledges nothing, and is no replica.
    let is_followed = engine.replicas.all().iter().any(|it| it.acknowledges && is_alive(it));
    engine.primary_port.is_followed.store(is_followed, Relaxed);
    is_followed
}

/// Whether the port's clients that run their commands here must be disconnected.
pub fn must_dismiss(engine: &Engine, settings: &Settings, now_ms: SteadyTime) -> bool {
    let Some(obstacle) = obstacle_to_commands(engine, settings, now_ms) else { return false };

    let is_replaced = match obstacle {
        // A FAILOVER may still be aborted.
        Obstacle::Replica => !engine.failover.is_on(),
        Obstacle::Yielding => true,
        Obstacle::NoMajority => group::with(engine, |machine| machine.is_deposed()),
        Obstacle::NoReplica | Obstacle::Loading | Obstacle::Leaving => false,
    };
    // Otherwise a subscriber would wait for ever on a primary that is cut off.
    is_replaced || now_ms - engine.primary_port.served_at.load(Relaxed) > silence_ms(settings)
}

/// Whether a relay has gone silent. Its clients must be closed, because their BLPOP would still take items.
pub fn is_silent(node: &RelayingNode, settings: &Settings, now_ms: SteadyTime) -> bool {
    now_ms - node.heard_at.load(Relaxed) > silence_ms(settings)
}
