//! The thread `relay-link`: a replica with `primary-port` sends its primary a heartbeat with RELAY.
//!
//! The answers tell the event loops where to connect, whether the primary takes clients, and whether it is
//! alive. The link of replication could not tell that, because it is silent during a slow write and
//! between two PINGs. All DNS lookups of the relay happen here, so none delays a client.
//!
//! Each primary gets a thread of its own. So a thread that waits for a dead host cannot delay the
//! way to its successor.
//!
//! Failure: the problem is logged once, and shown by INFO and the doctor. New clients wait meanwhile.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ochre_base::clock::{AtomicTime, Millis, SteadyTime};
use ochre_engine::engine::Engine;
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::primary_link::Primary;
use ochre_engine::state::primary_port::{RelayLink, Upstream};
use ochre_os::thread;
use ochre_resp::push_command;

use super::node::{NodeClient, NodeError};
use crate::process::{instance, log, reason};
use crate::sockets::tls::Tls;

/// The time between two heartbeats.
const PERIOD: Duration = Duration::from_millis(200);
/// The time between two heartbeats while the primary takes no clients, because they wait for it.
const EAGER_PERIOD: Duration = Duration::from_millis(25);
/// The pause after the primary has refused the login or the command. Each attempt is in its ACL log.
const REFUSED_PERIOD: Duration = Duration::from_secs(1);
/// The time for which a primary that takes no clients is not worth a line in the log.
const QUIET_MS: Millis = 2000;
/// The time after which the name of a primary that takes no clients is looked up again.
const REDIAL_MS: Millis = 1000;
/// The wait for a connection, and for each answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the thread for this replica's primary, unless it has one.
pub(crate) fn start(engine: &'static Engine, tls: &'static Tls) {
    // The version is read first, so that it is outdated if the primary changes in between.
    let role_version = engine.primary_link.version();
    let Some(primary) = engine.primary_link.primary() else { return };
    if primary.is_unknown() || !engine.primary_port.begin_link(role_version) {
        return;
    }

    let thread = Heartbeats {
        engine,
        tls,
        primary,
        role_version,
        client: None,
        upstream: None,
        dialed_at: SteadyTime::MIN,
        usable_at: engine.host.now().steady_ms,
        has_logged: false,
    };
    if let Err(error) = instance::spawn("relay-link", move || thread.run()) {
        log::warning(&format!("Cannot start the thread for primary-port: {}", reason(&error)));
        // The next call tries again.
        engine.primary_port.change_link(role_version, |link| *link = RelayLink::default());
    }
}

/// The state of the thread.
struct Heartbeats {
    engine: &'static Engine,
    tls: &'static Tls,
    primary: Primary,
    role_version: u64,
    client: Option<NodeClient>,
    dialed_at: SteadyTime,
    upstream: Option<Arc<Upstream>>,
    /// The last time at which the primary has taken clients, or else the start of the thread.
    usable_at: SteadyTime,
    has_logged: bool,
}

/// The reason why a primary that answers takes no new clients; `None` if it takes them.
type Obstacle = Option<String>;

impl Heartbeats {
    fn run(mut self) {
        let engine = self.engine;
        while !engine.is_stopping()
            && engine.primary_link.version() == self.role_version
            && engine.settings().has_primary_port()
        {
            let answer = self.ask();
            let pause = match &answer {
                Ok(None) => PERIOD,
                Ok(Some(_)) => EAGER_PERIOD,
                Err(NodeError::Refused(_)) => REFUSED_PERIOD,
                Err(NodeError::Login(error)) if matches!(**error, NodeError::Refused(_)) => {
                    REFUSED_PERIOD
                }
                Err(_) => PERIOD,
            };
            self.publish(answer);
            thread::sleep(pause);
        }
        engine.primary_port.change_link(self.role_version, |link| *link = RelayLink::default());
    }

    /// Sends a heartbeat, and opens a new connection if that is necessary.
    fn ask(&mut self) -> Result<Obstacle, NodeError> {
        // The old connection keeps the present clients connected, so only a working one replaces it.
        let now_ms = self.engine.host.now().steady_ms;
        if let Some(client) = self.client.take()
            && let Ok(obstacle) = self.exchange(client)
        {
            // After a change of the password, only a new login shows whether clients can be introduced.
            let has_refused = self.upstream.as_ref().is_some_and(|it| it.has_refused.load(Relaxed));
            // Stale DNS may have led to another node, which would never take a client.
            let may_be_misled = obstacle.is_some() && now_ms - self.dialed_at > REDIAL_MS;
            if !has_refused && !may_be_misled {
                return Ok(obstacle);
            }
        }

        self.dialed_at = now_ms;
        let Primary { host, port } = &self.primary;
        let tls = self.engine.settings().tls.replication.then_some(self.tls);
        let obstacle = self.exchange(NodeClient::dial(self.engine, tls, host, *port, TIMEOUT)?)?;
        if let Some(upstream) = &self.upstream {
            upstream.has_refused.store(false, Relaxed);
        }
        Ok(obstacle)
    }

    /// Sends one heartbeat on a connection. If it is answered, that connection is kept.
    fn exchange(&mut self, mut client: NodeClient) -> Result<Obstacle, NodeError> {
        let engine = self.engine;
        let mut command = Vec::new();
        push_command(&mut command, &["RELAY", &engine.primary_port.run_id]);
        let reply = client.ask(&command, TIMEOUT)?;

        let texts = Vec::from_iter(reply.items().into_iter().flatten().map_while(|it| it.bytes()));
        let [run_id, group, obstacle, ..] = texts[..] else {
            return Err(NodeError::Protocol(io::ErrorKind::InvalidData.into()));
        };
        self.hear(&mut client, run_id)?;
        self.client = Some(client);

        // Stale DNS can lead to the primary of another group, which has other data.
        let own_group = engine.group.membership().filter(|_| engine.group.is_on());
        if own_group.is_some_and(|it| it.group.to_string().as_bytes() != group) {
            return Ok(Some("The node is not in this replica's group.".to_owned()));
        }
        Ok((!obstacle.is_empty()).then(|| String::from_utf8_lossy(obstacle).into_owned()))
    }

    /// Records that the process with this run ID has answered on a connection.
    fn hear(&mut self, client: &mut NodeClient, run_id: &[u8]) -> Result<(), NodeError> {
        let now_ms = self.engine.host.now().steady_ms;
        let stream = client.client.stream();
        let address = stream.socket().peer_addr().map_err(NodeError::Socket)?;

        match &self.upstream {
            Some(upstream) if upstream.run_id == run_id && upstream.address == address => {
                upstream.heard_at.store(now_ms, Relaxed);
            }
            _ => {
                self.upstream = Some(Arc::new(Upstream {
                    run_id: run_id.to_vec(),
                    host: self.primary.host.clone(),
                    address,
                    uses_tls: matches!(stream, ochre_net::client::Stream::Tls(_)),
                    heard_at: AtomicTime::new(now_ms),
                    has_refused: false.into(),
                }));
            }
        }
        Ok(())
    }

    /// Tells the event loops the result of a heartbeat, and logs a problem once.
    fn publish(&mut self, answer: Result<Obstacle, NodeError>) {
        let Primary { host, port } = &self.primary;
        let problem = match &answer {
            Ok(None) => None,
            Ok(Some(obstacle)) => Some(format!("{host}:{port} takes no clients. {obstacle}")),
            Err(error) => Some(format!("{host}:{port} cannot be used. {}", explain(error))),
        };

        // In each failover, the primary takes no clients for a moment.
        let now_ms = self.engine.host.now().steady_ms;
        match &problem {
            None => (self.usable_at, self.has_logged) = (now_ms, false),
            Some(_) if self.has_logged => {}
            Some(_) if answer.is_ok() && now_ms - self.usable_at < QUIET_MS => {}
            Some(problem) => {
                log::warning(&format!("No client of primary-port can be passed on. {problem}"));
                self.has_logged = true;
            }
        }

        let mut has_opened = false;
        self.engine.primary_port.change_link(self.role_version, |link| {
            has_opened = problem.is_none() && (link.problem.is_some() || link.upstream.is_none());
            link.upstream.clone_from(&self.upstream);
            link.problem = problem;
        });
        if has_opened {
            log::notice(&format!("The clients of primary-port are passed on to {host}:{port}"));
            self.engine.send_to_all(|| Message::Wake);
        }
    }
}

/// Describes a failed heartbeat, with the likely remedy.
fn explain(error: &NodeError) -> String {
    let remedy = match error {
        NodeError::Refused(reply) if reply.0.starts_with("NOAUTH") => "Set masterauth.",
        NodeError::Refused(reply) if reply.0.starts_with("NOPERM") => {
            "masteruser needs the right +relay."
        }
        NodeError::Refused(reply) if reply.0.starts_with("ERR unknown") => {
            "The primary must be Ochre."
        }
        NodeError::Login(cause) if matches!(**cause, NodeError::Silent) => {
            "It hangs, or replicaof names its primary-port instead of its port."
        }
        NodeError::Login(_) => "Check masteruser and masterauth.",
        _ => return error.to_string(),
    };
    format!("{}. {remedy}", error.to_string().trim_end_matches(['.', ' ']))
}
