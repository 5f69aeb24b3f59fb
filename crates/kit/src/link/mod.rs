//! The way to the servers: one primary, the primary that sentinels name, or a cluster.
//!
//! All three work alike. The [`Topology`] keeps a map from slots to servers up to date. A [`Link`]
//! sends each request to the server that the map names, on a connection that a `node` keeps open.
//! A failure makes the topology look again. When a connection is replaced or the map changes, near
//! values become invalid, subscriptions are made again, and locks are renewed.
//!
//! **Time.** Every request has a deadline, which covers connecting, waiting and all retries.
//!
//! **A repeated command may run twice**: the first one may have run although its reply never came.
//! All scripts of this crate are written for that. An error says whether any attempt may have run.
//!
//! **A former primary's reply does not count.** A request is sent again when its slot changes hands
//! before the reply arrives.

mod cluster;
mod cluster_settings;
mod node;
mod sentinel;
mod server;
mod topology;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{Cmd, Pipeline, RedisError, RedisResult, Value};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::clock::Timestamp;
use crate::error::{
    Recovery, Result, explain, is_from_inside_a_script, no_reply, recovery, unavailable,
};
use crate::random::Backoff;
use crate::script::Call;
use node::Node;
pub(crate) use node::{Role, TrackingLease};
pub(crate) use server::Server;
pub use topology::Target;
pub(crate) use topology::Topology;

/// Maximum delay between two attempts of a request.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Redirections that a request follows without a pause.
const REDIRECTS_MAX: u32 = 3;

/// One connection to each primary, opened on first use.
pub(crate) struct Link {
    topology: Arc<Topology>,
    role: Role,
    nodes: Mutex<HashMap<String, Arc<Node>>>,
    /// Signals that a connection was replaced, or that the map changed.
    changes: watch::Sender<()>,
    /// The addresses of servers that are still down after a request has waited for them. `None`
    /// stands for an unknown server.
    known_down: Mutex<HashSet<Option<String>>>,
}

/// The time that a request may take, and whether it is repeated after a transient error.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryPolicy {
    end: Instant,
    /// The slowest recovery that is waited for; `None` for no retry.
    retries_on: Option<Recovery>,
}

impl RetryPolicy {
    /// Repeats the request until `end`.
    pub(crate) fn until(end: Instant) -> RetryPolicy {
        RetryPolicy { end, retries_on: Some(Recovery::Soon) }
    }

    /// Repeats the request for this long.
    pub(crate) fn of(time: Duration) -> RetryPolicy {
        RetryPolicy::until(Instant::now() + time)
    }

    /// Repeats the request for this long, also while the server is full or cannot save. For tasks
    /// that no caller waits for.
    pub(crate) fn in_background(time: Duration) -> RetryPolicy {
        RetryPolicy { retries_on: Some(Recovery::Later), ..RetryPolicy::of(time) }
    }

    /// Disables retries. The request also fails at once if the server is known to be down.
    pub(crate) fn once(self) -> RetryPolicy {
        RetryPolicy { retries_on: None, ..self }
    }

    /// Awaits `future` until the request's deadline.
    pub(crate) async fn bound<T>(self, future: impl Future<Output = T>) -> Option<T> {
        timeout_at(self.end, future).await.ok()
    }

    /// Limits the request's remaining time to `time`.
    pub(crate) fn at_most(self, time: Duration) -> RetryPolicy {
        RetryPolicy { end: self.end.min(Instant::now() + time), ..self }
    }
}

/// Commands that go to one server, on one connection.
#[derive(Default)]
pub(crate) struct Request<'a> {
    /// The key or channel that selects the server, and that errors name.
    pub(crate) key: &'a str,
    /// A script to run before the commands.
    pub(crate) script: Option<&'a Call>,
    pub(crate) commands: &'a [Cmd],
    /// Whether the server should report changes of the key that the first command reads.
    pub(crate) is_tracked: bool,
}

/// The result of a request.
pub(crate) struct Answer {
    /// One reply for the script and for each command. There are no error replies among them.
    pub(crate) replies: Vec<Value>,
    /// The time before the successful attempt was sent.
    pub(crate) since: Timestamp,
    /// Present if the server tracks the key.
    pub(crate) tracking_lease: Option<TrackingLease>,
}

/// The state of a request across its attempts.
#[derive(Default)]
struct Progress {
    /// The server of the latest attempt.
    server: Option<Arc<Server>>,
    /// The server of the next attempt after MOVED or ASK, and whether it was ASK.
    redirect: Option<(Arc<Server>, bool)>,
    /// Whether the server lacks the script.
    sends_text: bool,
    /// Attempts that may have run: those without a reply, and scripts that failed halfway.
    uncertain: u32,
}

impl Link {
    pub(crate) fn new(topology: &Arc<Topology>, role: Role) -> Link {
        let changes = watch::Sender::default();
        Link {
            topology: topology.clone(),
            role,
            nodes: Mutex::default(),
            changes,
            known_down: Mutex::default(),
        }
    }

    /// Signals each new connection and each change of the map, from now on.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Whether the server of `key` is unknown, or the last attempt to connect to it has failed.
    pub(crate) fn is_down(&self, key: &str) -> bool {
        self.topology.known_owner(key).is_none_or(|server| self.node(&server).is_down())
    }

    /// Runs a script. Returns its reply, and the time before the successful attempt was sent.
    pub(crate) async fn run(
        &self,
        call: &Call,
        retry_policy: RetryPolicy,
    ) -> Result<(Value, Timestamp)> {
        let request = Request { key: call.first_key(), script: Some(call), ..Request::default() };
        let mut answer = self.send(&request, retry_policy).await?;
        Ok((answer.replies.pop().unwrap_or_default(), answer.since))
    }

    /// Like [`Link::run`], but waits only once for each outage of a server. Later calls fail at once.
    pub(crate) async fn run_unless_down(
        &self,
        call: &Call,
        retry_policy: RetryPolicy,
    ) -> Result<(Value, Timestamp)> {
        let key = call.first_key();
        let address = || self.topology.known_owner(key).map(|server| server.address().to_owned());
        // Poisoning is harmless: the set is always consistent.
        let known_down = || self.known_down.lock().unwrap_or_else(PoisonError::into_inner);
        let fails_fast = self.is_down(key) && known_down().contains(&address());
        let result =
            self.run(call, if fails_fast { retry_policy.once() } else { retry_policy }).await;
        if result.is_err() && self.is_down(key) {
            known_down().insert(address());
        } else if !known_down().is_empty() {
            known_down().retain(|other| other.is_some() && *other != address());
        }
        result
    }

    /// Sends a command to the server of `key`.
    pub(crate) async fn command(
        &self,
        key: &str,
        command: Cmd,
        retry_policy: RetryPolicy,
    ) -> Result<Value> {
        let request = Request { key, commands: &[command], ..Request::default() };
        Ok(self.send(&request, retry_policy).await?.replies.pop().unwrap_or_default())
    }

    /// Sends a request, and repeats it after transient errors as `retry_policy` allows.
    pub(crate) async fn send(
        &self,
        request: &Request<'_>,
        retry_policy: RetryPolicy,
    ) -> Result<Answer> {
        let mut progress = Progress::default();
        let mut backoff = Backoff::up_to(PAUSE_MAX);
        let mut redirects = 0;
        let mut last = None;

        let error = loop {
            let error =
                match timeout_at(retry_policy.end, self.attempt(request, &mut progress)).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(error)) => error,
                    // An earlier failure says more than the end of the time does.
                    Err(_) => break last.unwrap_or_else(no_reply),
                };
            // SCRIPT LOAD would not do: the next attempt may go to another server.
            if error.code() == Some("NOSCRIPT") && !progress.sends_text {
                progress.sends_text = true;
                continue;
            }

            progress.redirect = self.topology.report(&error, progress.server.as_deref());
            redirects = if progress.redirect.is_some() { redirects + 1 } else { 0 };
            if progress.redirect.is_some() && redirects <= REDIRECTS_MAX {
                continue;
            }

            let pause = backoff.next();
            if Instant::now() + pause >= retry_policy.end
                || Some(recovery(&error)) > retry_policy.retries_on
            {
                break error;
            }
            tracing::debug!(%error, key = request.key, "command failed with a transient error; retrying");
            last = Some(error);
            sleep(pause).await;
        };

        let address = progress.server.as_ref().map_or(self.topology.name(), |one| one.address());
        let context = format!("key {:?} on {address}", request.key);
        Err(explain(&error, &context, progress.uncertain > 0))
    }

    async fn attempt(&self, request: &Request<'_>, progress: &mut Progress) -> RedisResult<Answer> {
        progress.server = None;
        let owner = self.topology.owner(request.key).await?;
        let (server, is_asking) = progress.redirect.take().unwrap_or((owner.clone(), false));
        let node = self.node(&server);
        progress.server = Some(server);
        tokio::select! {
            biased;
            () = self.topology.moved_from(request.key, &owner) => {
                Err(unavailable("the key has moved to another primary"))
            }
            answer = self.exchange(&node, request, is_asking, progress) => answer,
        }
    }

    /// Sends a request on a node's connection, and waits for the replies.
    async fn exchange(
        &self,
        node: &Node,
        request: &Request<'_>,
        is_asking: bool,
        progress: &mut Progress,
    ) -> RedisResult<Answer> {
        let tracking_lease = node.tracking_lease();
        let mut live = node.connection().await?;
        // CLIENT CACHING and ASKING each apply only to the next command.
        let is_tracked = request.is_tracked && !is_asking;
        let pipeline = request.pipeline(progress.sends_text, is_tracked, is_asking);
        let since = Timestamp::now();
        progress.uncertain += 1;
        let sent = live.connection.req_packed_commands(&pipeline, 0, pipeline.len());
        let replies = timeout(self.topology.reply_timeout, sent).await.map_err(|_| no_reply())?;
        let mut replies = replies.inspect_err(|_| live.cut())?.into_iter();
        let tracking_lease =
            (is_tracked && replies.next() == Some(Value::Okay)).then_some(tracking_lease);
        // With ASKING before each command, every other reply is its OK.
        let skipped = usize::from(is_asking);
        let mut kept = Vec::with_capacity(replies.len());
        for reply in replies.skip(skipped).step_by(1 + skipped) {
            let Value::ServerError(refusal) = reply else {
                kept.push(reply);
                continue;
            };

            let refusal = RedisError::from(refusal);
            if kept.is_empty() && !is_from_inside_a_script(&refusal) {
                progress.uncertain -= 1;
            }
            // After a failover, the same address may lead to the new primary.
            if refusal.code() == Some("READONLY") {
                live.cut();
            }
            return Err(refusal);
        }
        Ok(Answer { replies: kept, since, tracking_lease })
    }

    fn node(&self, server: &Arc<Server>) -> Arc<Node> {
        // Poisoning is harmless: the map is always consistent.
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(node) = nodes.get(server.address()).filter(|node| !node.is_closed()) {
            return node.clone();
        }
        nodes.retain(|_, node| !node.is_closed());
        let node = Arc::new(Node::open(server, &self.topology, &self.role, &self.changes));
        nodes.insert(server.address().to_owned(), node.clone());
        node
    }

    /// Connects to all primaries, and returns each one's address and reply to `command`.
    pub(crate) async fn ask_all(&self, command: &Cmd) -> RedisResult<Vec<(String, Reply)>> {
        let ask = async |server: Arc<Server>| {
            let reply = async {
                let mut live = self.node(&server).connection().await?;
                let sent = live.connection.req_packed_command(command);
                timeout(self.topology.reply_timeout, sent).await.map_err(|_| no_reply())?
            };
            (server.address().to_owned(), reply.await)
        };
        let primaries = self.topology.primaries().await?;
        Ok(futures_util::future::join_all(primaries.into_iter().map(ask)).await)
    }
}

/// A server's reply, which may be an error reply, or the reason why none came.
type Reply = RedisResult<Value>;

impl Request<'_> {
    fn pipeline(&self, sends_text: bool, is_tracked: bool, is_asking: bool) -> Pipeline {
        let mut pipeline = redis::pipe();
        if is_tracked {
            pipeline.cmd("CLIENT").arg("CACHING").arg("YES");
        }
        let script =
            self.script.map(|call| if sends_text { call.by_text() } else { call.by_hash() });
        for command in script.into_iter().chain(self.commands.iter().cloned()) {
            if is_asking {
                pipeline.cmd("ASKING");
            }
            pipeline.add_command(command);
        }
        pipeline
    }
}
