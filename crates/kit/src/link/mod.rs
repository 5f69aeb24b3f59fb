//! The connection to the server: one primary, the primary that sentinels name, or a cluster.
//!
//! A [`Link`] sends commands and scripts, and retries them on transient errors. **A repeated
//! command may run twice**: the first one may have run although its reply never came. All scripts
//! of this crate are written for that. The cluster client of `redis` retries, too.
//!
//! Each kit has two links, so that a large value never delays the renewal of a lock.

mod primary;

use std::sync::Arc;
use std::time::Duration;

use redis::caching::{CacheConfig, CacheMode};
use redis::cluster::{ClusterClient, ClusterClientBuilder, ClusterConfig};
use redis::cluster_async::ClusterConnection;
use redis::cluster_routing::{Route, SingleNodeRoutingInfo, SlotAddr};
use redis::sentinel::{SentinelClient, SentinelClientBuilder};
use redis::{Client, Cmd, Pipeline, ProtocolVersion, PushInfo, PushKind, RedisResult, Value};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::Moment;
use crate::error::{Result, is_passing};
use crate::script::Call;
pub(crate) use primary::Primary;

/// Reply timeout. A command that times out may still have run.
const REPLY_MAX: Duration = Duration::from_secs(1);

/// Initial and maximum delay between retries.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Receives every push message of a link, in order, on the task that reads the connection.
pub(crate) type Pushes = Arc<dyn Fn(PushInfo) + Send + Sync>;

/// A server to connect to, made from the `redis` crate's `Client`, `SentinelClientBuilder` or
/// `ClusterClientBuilder`.
#[derive(Debug)]
pub struct Target(Way);

#[derive(Debug)]
enum Way {
    Server(Box<Client>),
    Sentinel(Box<SentinelClientBuilder>),
    Cluster(Box<ClusterClientBuilder>),
}

impl From<Client> for Target {
    fn from(client: Client) -> Target {
        Target(Way::Server(Box::new(client)))
    }
}

impl From<SentinelClientBuilder> for Target {
    fn from(builder: SentinelClientBuilder) -> Target {
        Target(Way::Sentinel(Box::new(builder)))
    }
}

impl From<ClusterClientBuilder> for Target {
    fn from(builder: ClusterClientBuilder) -> Target {
        Target(Way::Cluster(Box::new(builder)))
    }
}

/// Opens links to one server or cluster.
pub(crate) enum Dialer {
    Server(Box<Client>),
    Sentinel(Arc<tokio::sync::Mutex<SentinelClient>>),
    Cluster(Box<ClusterClient>),
    #[cfg(test)]
    Simulated(crate::simulation::Network),
}

impl Dialer {
    pub(crate) fn new(target: Target) -> RedisResult<Dialer> {
        // rustls needs a process-wide crypto provider. The application may already have installed
        // one.
        #[cfg(feature = "tls")]
        drop(rustls::crypto::ring::default_provider().install_default());
        match target.0 {
            Way::Server(client) => {
                let info = client.get_connection_info().clone();
                let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
                Ok(Dialer::Server(Box::new(Client::open(info.set_redis_settings(settings))?)))
            }
            Way::Sentinel(builder) => {
                let client =
                    builder.set_client_to_redis_protocol(ProtocolVersion::RESP3).build()?;
                Ok(Dialer::Sentinel(Arc::new(tokio::sync::Mutex::new(client))))
            }
            Way::Cluster(builder) => {
                // This setting enables opt-in tracking on every node. The `redis` crate's own cache
                // stays unused.
                let tracking = CacheConfig::new().set_mode(CacheMode::OptIn);
                let builder = builder.use_protocol(ProtocolVersion::RESP3).cache_config(tracking);
                Ok(Dialer::Cluster(Box::new(builder.response_timeout(REPLY_MAX).build()?)))
            }
        }
    }

    /// A server identifier that is equal in all processes that connect to the same address.
    pub(crate) fn address(&self) -> String {
        match self {
            Dialer::Server(client) => client.get_connection_info().addr().to_string(),
            #[cfg(test)]
            Dialer::Simulated(_) => "simulated".into(),
            Dialer::Sentinel(_) => "sentinel".into(),
            Dialer::Cluster(_) => "cluster".into(),
        }
    }

    /// Connects. With `tracked`, reads that follow `CLIENT CACHING YES` are tracked by the server.
    pub(crate) async fn open(&self, pushes: Pushes, tracked: bool) -> RedisResult<Link> {
        let source = match self {
            Dialer::Server(client) => primary::Source::Server(client.clone()),
            Dialer::Sentinel(client) => primary::Source::Sentinel(client.clone()),
            #[cfg(test)]
            Dialer::Simulated(network) => primary::Source::Simulated(network.clone()),
            Dialer::Cluster(client) => {
                let (sender, cuts) = watch::channel(0);
                let config = ClusterConfig::new().set_push_sender(move |push: PushInfo| {
                    if push.kind == PushKind::Disconnection {
                        sender.send_modify(|cuts| *cuts += 1);
                    }
                    pushes(push);
                    Ok::<(), std::convert::Infallible>(())
                });
                let connection = client.get_async_connection_with_config(config).await?;
                return Ok(Link::Cluster { connection, cuts });
            }
        };
        Ok(Link::Primary(Primary::open(source, pushes, tracked).await?))
    }
}

/// A connection that reconnects automatically.
pub(crate) enum Link {
    Primary(Primary),
    /// A cluster client, which reconnects automatically. `cuts` counts disconnects from any node.
    Cluster {
        connection: ClusterConnection,
        cuts: watch::Receiver<u64>,
    },
}

impl Link {
    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self, Link::Cluster { .. })
    }

    /// Whether the link is connected. Always true for a cluster, where each node has its own
    /// connections.
    pub(crate) fn is_up(&self) -> bool {
        match self {
            Link::Primary(primary) => primary.is_up(),
            Link::Cluster { .. } => true,
        }
    }

    /// The connection's generation number. In a cluster, a disconnect from any node increments it.
    pub(crate) fn number(&self) -> u64 {
        match self {
            Link::Primary(primary) => primary.number(),
            Link::Cluster { cuts, .. } => *cuts.borrow(),
        }
    }

    /// Waits for a connection newer than `number`, and returns its number. In a cluster it may
    /// still be connecting; commands are retried until it is open.
    pub(crate) async fn connected_after(&self, number: u64) -> u64 {
        match self {
            Link::Primary(primary) => primary.connected_after(number).await,
            Link::Cluster { cuts, .. } => {
                let next = cuts.clone().wait_for(|cuts| *cuts > number).await.map(|cuts| *cuts);
                match next {
                    Ok(number) => number,
                    // The kit was dropped, so no new connection will arrive.
                    Err(_) => std::future::pending().await,
                }
            }
        }
    }

    /// Sends a command once, waiting at most `patience` for a connection.
    pub(crate) async fn command(&self, command: &Cmd, patience: Duration) -> RedisResult<Value> {
        match self {
            Link::Primary(primary) => primary.command(command, patience).await,
            Link::Cluster { connection, .. } => {
                let mut connection = connection.clone();
                let reply =
                    redis::aio::ConnectionLike::req_packed_command(&mut connection, command).await;
                reply.and_then(Value::extract_error)
            }
        }
    }

    /// Sends a pipeline to the node that owns `key`. Individual replies may be errors.
    pub(crate) async fn pipeline(
        &self,
        pipeline: Pipeline,
        key: &str,
        patience: Duration,
    ) -> RedisResult<Vec<Value>> {
        let count = pipeline.len();
        match self {
            Link::Primary(primary) => primary.pipeline(&pipeline, count, patience).await,
            Link::Cluster { connection, .. } => {
                let route =
                    SingleNodeRoutingInfo::SpecificNode(Route::with_key(key, SlotAddr::Master));
                connection.clone().route_pipeline(pipeline, 0, count, route).await
            }
        }
    }

    /// Runs a script, retrying transient errors for up to `patience`. Returns the reply and the
    /// start time of the successful attempt.
    ///
    /// On NOSCRIPT, the script's source is sent to the same node. `SCRIPT LOAD` would go to all
    /// cluster nodes and fail if any were down.
    pub(crate) async fn run(&self, call: &Call, patience: Duration) -> Result<(Value, Moment)> {
        let end = Instant::now() + patience;
        let mut pause = PAUSE;
        loop {
            let started = Moment::now();
            let left = end.saturating_duration_since(Instant::now());
            let mut reply = self.command(&call.by_hash(), left).await;
            if reply.as_ref().is_err_and(is_unknown_script) {
                reply = self.command(&call.by_text(), left).await;
            }
            match reply {
                Ok(value) => return Ok((value, started)),
                Err(error) if is_passing(&error) && Instant::now() + pause < end => {
                    tracing::debug!(%error, "command failed with a transient error; retrying");
                    tokio::time::sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Subscribes to channels if `wanted`, and otherwise unsubscribes. Clusters use sharded
    /// channels.
    pub(crate) async fn listen(&self, channels: &[String], wanted: bool) -> RedisResult<()> {
        match self {
            Link::Primary(primary) => primary.listen(channels, wanted).await,
            Link::Cluster { connection, .. } => {
                let mut connection = connection.clone();
                for channel in channels {
                    if wanted {
                        connection.ssubscribe(channel).await?;
                    } else {
                        connection.sunsubscribe(channel).await?;
                    }
                }
                Ok(())
            }
        }
    }
}

fn is_unknown_script(error: &redis::RedisError) -> bool {
    error.kind() == redis::ErrorKind::Server(redis::ServerErrorKind::NoScript)
}
