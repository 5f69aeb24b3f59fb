//! The entry point, which owns the connections to the servers.

use std::sync::Arc;
use std::time::Duration;

use redis::{Client, from_redis_value};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::cache::{Removals, Stripes};
use crate::clock::LONGEST;
use crate::error::{Result, explain, no_reply};
use crate::link::{Link, RetryPolicy, Role, Target, Topology};
use crate::lock::{Gates, Owners};
use crate::names::Names;
use crate::wake::Hub;

/// A handle to a server, from which locks, limiters, caches and queues are created. Clones are
/// cheap and share their connections. Separate connections to each primary are opened on demand:
/// for small urgent messages, for cached values and jobs, and for wake-ups.
///
/// A kit belongs to the tokio runtime that made it.
///
/// # Examples
/// ```
/// use ochre_kit::Kit;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// let kit = Kit::embedded().await?; // or Kit::connect("redis://127.0.0.1")
/// kit.ping().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Kit {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) topology: Arc<Topology>,
    pub(crate) names: Names,
    /// The connections for locks, limiters and the leases of jobs.
    pub(crate) urgent: Link,
    /// The connections for cached values and jobs, so that a large value never delays the renewal
    /// of a lock.
    pub(crate) values: Link,
    /// The connections for WAIT, used by one task at a time. WAIT blocks its connection, so a
    /// second WAIT would time out.
    pub(crate) blocking: tokio::sync::Mutex<Link>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) stripes: Arc<Stripes>,
    pub(crate) removals: Removals,
    pub(crate) gates: Gates,
    pub(crate) owners: Owners,
    listening: AbortHandle,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

impl std::fmt::Debug for Kit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kit").field("server", &self.shared.topology.name()).finish_non_exhaustive()
    }
}

/// The settings of a [`Kit`], made by [`Kit::builder`].
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// use ochre_kit::Kit;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// let builder = Kit::builder().prefix("shop:").reply_timeout(Duration::from_secs(5));
/// let kit = builder.embedded().await?;
/// kit.ping().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until it connects"]
pub struct KitBuilder {
    prefix: String,
    reply_timeout: Duration,
}

impl KitBuilder {
    /// Puts `prefix`, such as `shop:`, before every key and channel. Locks, queues and topics then
    /// get keys of their own: `lock("stock:42")` is `shop:ochre:lock:{stock:42}`. An ACL user needs
    /// only `~shop:* &shop:*`.
    ///
    /// Default: none. Then the name of a lock, queue or topic is its key, as in Redisson.
    pub fn prefix(mut self, prefix: impl Into<String>) -> KitBuilder {
        self.prefix = prefix.into();
        self
    }

    /// Sets the time after which a server without a reply counts as silent. Default: 1 s.
    ///
    /// With its retries, a limiter's call takes at most 2 of these times, `try_acquire` 3 and
    /// `send` 5. A cached read turns to the source after one. For a shorter limit on one call, wrap
    /// it in `tokio::time::timeout`: every call can be cancelled.
    pub fn reply_timeout(mut self, limit: Duration) -> KitBuilder {
        self.reply_timeout = limit.clamp(Duration::from_millis(1), LONGEST);
        self
    }

    /// Like [`Kit::connect`], with these settings.
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if waiting cannot help: the URL, the password or a
    /// certificate is wrong.
    pub async fn connect(self, url: &str) -> Result<Kit> {
        self.open(Client::open(url)?).await
    }

    /// Like [`Kit::open`], with these settings.
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if waiting cannot help: the URL, the password or a
    /// certificate is wrong.
    pub async fn open(self, server: impl Into<Target>) -> Result<Kit> {
        let kit = Kit::new(Topology::new(server.into(), self.reply_timeout)?, self.prefix);
        match kit.handshake().await {
            Ok(()) => {}
            Err(error) if error.is_transient() => {
                tracing::warn!(%error, "failed to connect; the kit keeps trying, and calls fail meanwhile");
                kit.handshake_later();
            }
            Err(error) => return Err(error),
        }
        Ok(kit)
    }
}

impl Kit {
    /// Starts building a kit with a key prefix or another reply timeout.
    pub fn builder() -> KitBuilder {
        KitBuilder { prefix: String::new(), reply_timeout: Duration::from_secs(1) }
    }

    /// Connects by URL, in the `redis` crate's syntax: `redis://`, `rediss://`, `redis+unix://`.
    /// Otherwise like [`Kit::open`].
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if waiting cannot help: the URL, the password or a
    /// certificate is wrong.
    pub async fn connect(url: &str) -> Result<Kit> {
        Kit::builder().connect(url).await
    }

    /// Connects with the `redis` crate's `Client`, `SentinelClientBuilder` or
    /// `ClusterClientBuilder`. If the server is down, the kit logs a warning and connects in the
    /// background. To fail instead, call [`Kit::ping`].
    ///
    /// Logs a warning if the server may evict keys: locks and queues need `maxmemory-policy noeviction`.
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if waiting cannot help: the URL, the password or a
    /// certificate is wrong.
    pub async fn open(server: impl Into<Target>) -> Result<Kit> {
        Kit::builder().open(server).await
    }

    pub(crate) fn new(topology: Topology, prefix: String) -> Kit {
        let topology = Arc::new(topology);
        let hub = Arc::new(Hub::default());
        let stripes = Arc::new(Stripes::default());
        let receiver = stripes.clone();
        let tracking = Role { pushes: Arc::new(move |push| receiver.receive(push)), tracks: true };
        let shared = Shared {
            names: Names::new(prefix),
            urgent: Link::new(&topology, Role::plain()),
            values: Link::new(&topology, tracking),
            blocking: Link::new(&topology, Role::plain()).into(),
            listening: tokio::spawn(hub.clone().run(topology.clone())).abort_handle(),
            topology,
            hub,
            stripes,
            removals: Removals::default(),
            gates: Gates::default(),
            owners: Owners::default(),
        };
        let kit = Kit { shared: Arc::new(shared) };
        Removals::watch(&kit);
        kit
    }

    /// Checks that every primary answers, within three reply timeouts.
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if a primary refuses the command, or does not answer
    /// in time.
    pub async fn ping(&self) -> Result<()> {
        self.ask_all(&redis::cmd("PING")).await.map(drop)
    }

    /// Connects to every primary, and warns if one may evict keys. Hosted servers refuse CONFIG,
    /// but allow INFO.
    async fn handshake(&self) -> Result<()> {
        for (address, info) in self.ask_all(redis::cmd("INFO").arg("memory")).await? {
            let info: String = from_redis_value(info).unwrap_or_default();
            let policy = info.lines().find_map(|line| line.strip_prefix("maxmemory_policy:"));
            if let Some(policy) = policy.filter(|policy| *policy != "noeviction") {
                tracing::warn!(
                    policy,
                    address,
                    "the server may evict locks and jobs; set maxmemory-policy noeviction"
                );
            }
        }
        Ok(())
    }

    /// Runs `handshake` in the background once the servers are up. The task does not keep the kit
    /// alive.
    fn handshake_later(&self) {
        let shared = Arc::downgrade(&self.shared);
        self.spawn(async move {
            while let Some(shared) = shared.upgrade()
                && (Kit { shared }).handshake().await.is_err()
            {
                sleep(Duration::from_secs(1)).await;
            }
        });
    }

    /// Returns each primary's address and reply, which may be an error reply.
    async fn ask_all(&self, command: &redis::Cmd) -> Result<Vec<(String, redis::Value)>> {
        let topology = &self.shared.topology;
        let asking = timeout(3 * topology.reply_timeout, self.shared.urgent.ask_all(command));
        let replies = asking.await.unwrap_or_else(|_| Err(no_reply()));
        let replies = replies.map_err(|error| explain(&error, topology.name(), false))?;
        let checked = replies.into_iter().map(|(address, reply)| match reply {
            Ok(reply) => Ok((address, reply)),
            Err(error) => Err(explain(&error, &address, false)),
        });
        checked.collect()
    }

    /// Lets a request retry for this many reply timeouts.
    pub(crate) fn retry_policy(&self, reply_timeouts: u32) -> RetryPolicy {
        RetryPolicy::of(reply_timeouts * self.reply_timeout())
    }

    pub(crate) fn reply_timeout(&self) -> Duration {
        self.shared.topology.reply_timeout
    }

    pub(crate) fn names(&self) -> &Names {
        &self.shared.names
    }

    /// Starts a task on the kit's runtime, from any thread.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.shared.topology.runtime.spawn(task)
    }

    /// The command that scripts publish with.
    pub(crate) fn publish(&self) -> &'static str {
        if self.shared.topology.is_cluster() { "SPUBLISH" } else { "PUBLISH" }
    }
}
