//! The map from slots to primaries, which all links of a kit share.
//!
//! A single server has all slots, for ever. For sentinels and clusters, a background task keeps the
//! map up to date: see `sentinel` and `cluster`. It looks every second, and sooner after a failure.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use redis::cluster::ClusterClientBuilder;
use redis::sentinel::SentinelClientBuilder;
use redis::{Client, RedisError, RedisResult};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::cluster_settings::Directory;
use super::{Server, cluster, sentinel};
use crate::error::{Recovery, recovery, unavailable};
use crate::shard::{SLOTS, slot};

/// Interval at which the slot map is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between two refreshes of the slot map, however many requests fail.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A server to connect to, made from the `redis` crate's `Client`, `SentinelClientBuilder` or
/// `ClusterClientBuilder`.
///
/// # Examples
/// ```
/// use ochre_kit::{Kit, Target};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let server = ochre_server::Ochre::start()?;
/// # let url = server.url();
/// let target = Target::from(redis::Client::open(url)?);
/// let kit = Kit::open(target).await?;
/// kit.ping().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Target(Deployment);

#[derive(Debug)]
enum Deployment {
    Server(Box<Client>),
    Sentinel(Box<SentinelClientBuilder>),
    Cluster(Box<ClusterClientBuilder>),
}

impl From<Client> for Target {
    fn from(client: Client) -> Target {
        Target(Deployment::Server(Box::new(client)))
    }
}

impl From<SentinelClientBuilder> for Target {
    fn from(builder: SentinelClientBuilder) -> Target {
        Target(Deployment::Sentinel(Box::new(builder)))
    }
}

impl From<ClusterClientBuilder> for Target {
    fn from(builder: ClusterClientBuilder) -> Target {
        Target(Deployment::Cluster(Box::new(builder)))
    }
}

/// Slots and their primary.
pub(super) type Range = (RangeInclusive<usize>, Arc<Server>);

/// The primaries, as far as they are known.
pub(super) enum Map {
    /// The first lookup is under way. Requests wait for its result.
    Pending,
    /// No primary can be used, for this reason.
    Missing(RedisError),
    /// The ranges are sorted and do not overlap.
    Known(Vec<Range>),
}

impl Map {
    /// The map of a primary that has all slots.
    pub(super) fn whole(server: Server) -> Map {
        Map::Known(vec![(0..=SLOTS - 1, Arc::new(server))])
    }

    fn ranges(&self) -> RedisResult<&[Range]> {
        match self {
            Map::Pending => Err(unavailable("the primary is not known yet")),
            Map::Missing(error) => Err(error.clone()),
            Map::Known(ranges) => Ok(ranges),
        }
    }

    fn owner(&self, key: &str) -> RedisResult<&Arc<Server>> {
        let ranges = self.ranges()?;
        let slot = if ranges.len() == 1 { *ranges[0].0.start() } else { slot(key.as_bytes()) };
        let range = ranges.get(ranges.partition_point(|(slots, _)| *slots.end() < slot));
        let range = range.filter(|(slots, _)| slots.contains(&slot));
        range.map(|(_, server)| server).ok_or_else(|| unavailable("no node serves the key's slot"))
    }

    /// Whether `server` is a primary.
    pub(super) fn has(&self, server: &Server) -> bool {
        let is_it = |(_, primary): &Range| primary.address() == server.address();
        self.ranges().is_ok_and(|ranges| ranges.iter().any(is_it))
    }

    fn is_same(&self, other: &Map) -> bool {
        let same = |(a, b): (&Range, &Range)| a.0 == b.0 && a.1.address() == b.1.address();
        match (self, other) {
            (Map::Known(a), Map::Known(b)) => a.len() == b.len() && a.iter().zip(b).all(same),
            (Map::Missing(_), Map::Missing(_)) => true,
            _ => false,
        }
    }
}

/// The background task's side of a topology.
#[derive(Clone)]
pub(super) struct Publisher {
    map: watch::Sender<Map>,
    refresh_requests: Arc<Notify>,
    pub(super) reply_timeout: Duration,
}

impl Publisher {
    /// Replaces the map. Returns whether it has changed.
    pub(super) fn publish(&self, next: Map) -> bool {
        self.map.send_if_modified(|map| !std::mem::replace(map, next).is_same(map))
    }

    /// Reports a failed lookup. Known primaries stay in use.
    pub(super) fn fail(&self, error: RedisError) {
        tracing::debug!(%error, "failed to look up the primaries; retrying");
        if !self.is_known() {
            self.publish(Map::Missing(error));
        }
    }

    pub(super) fn is_known(&self) -> bool {
        matches!(*self.map.borrow(), Map::Known(_))
    }

    /// Waits until the next lookup is due.
    pub(super) async fn wait_for_refresh(&self) {
        sleep(REFRESH_INTERVAL_MIN).await;
        // Both outcomes mean the same.
        let _ = timeout(REFRESH_INTERVAL - REFRESH_INTERVAL_MIN, self.refresh_requests.notified())
            .await;
    }
}

/// The servers of a kit.
pub(crate) struct Topology {
    name: String,
    map: watch::Sender<Map>,
    refresh_requests: Arc<Notify>,
    /// Present for a cluster.
    directory: Option<Arc<Directory>>,
    task: Option<AbortHandle>,
    /// Time after which a server without a reply counts as silent.
    pub(crate) reply_timeout: Duration,
    pub(crate) runtime: Handle,
}

impl Drop for Topology {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Topology {
    /// Starts tracking the primaries of `target`. Fails only if its settings are invalid.
    pub(crate) fn new(target: Target, reply_timeout: Duration) -> RedisResult<Topology> {
        // rustls needs a process-wide crypto provider. The application may have installed one.
        #[cfg(feature = "tls")]
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds fast")]
        drop(rustls::crypto::ring::default_provider().install_default());

        let mut topology = Topology::empty(reply_timeout);
        let map = topology.map.clone();
        let refresh_requests = topology.refresh_requests.clone();
        let publisher = Publisher { map, refresh_requests, reply_timeout };
        let task = match target.0 {
            Deployment::Server(client) => {
                let server = Server::new(client.get_connection_info().clone());
                return Ok(Topology::single(server, reply_timeout));
            }
            Deployment::Sentinel(builder) => {
                topology.name = "the primary that the sentinels name".into();
                tokio::spawn(sentinel::follow(builder.build()?, publisher))
            }
            Deployment::Cluster(builder) => {
                let directory = Arc::new(Directory::new(builder.build()?)?);
                topology.name = format!("the cluster of {}", directory.seeds()[0].address());
                topology.directory = Some(directory.clone());
                tokio::spawn(cluster::follow(directory, publisher))
            }
        };
        topology.task = Some(task.abort_handle());
        Ok(topology)
    }

    pub(crate) fn single(server: Server, reply_timeout: Duration) -> Topology {
        let mut topology = Topology::empty(reply_timeout);
        server.address().clone_into(&mut topology.name);
        topology.map.send_replace(Map::whole(server));
        topology
    }

    fn empty(reply_timeout: Duration) -> Topology {
        Topology {
            name: String::new(),
            map: watch::Sender::new(Map::Pending),
            refresh_requests: Arc::default(),
            directory: None,
            task: None,
            reply_timeout,
            runtime: Handle::current(),
        }
    }

    /// A description of the servers, for errors.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.directory.is_some()
    }

    /// A name that is equal in all processes that use the same servers, whichever nodes of a
    /// cluster they were given.
    pub(crate) fn identity(&self) -> &str {
        if self.is_cluster() { "a cluster" } else { &self.name }
    }

    /// Signals each change of the map, from now on.
    pub(super) fn changes(&self) -> watch::Receiver<Map> {
        self.map.subscribe()
    }

    /// Waits for the first lookup, and then reads the map.
    async fn read<T>(&self, read: impl FnOnce(&Map) -> T) -> T {
        // The sender is in `self`, so this cannot fail.
        drop(self.changes().wait_for(|map| !matches!(map, Map::Pending)).await);
        read(&self.map.borrow())
    }

    pub(super) async fn owner(&self, key: &str) -> RedisResult<Arc<Server>> {
        self.read(|map| map.owner(key).cloned()).await
    }

    pub(super) fn known_owner(&self, key: &str) -> Option<Arc<Server>> {
        self.map.borrow().owner(key).ok().cloned()
    }

    pub(super) async fn primaries(&self) -> RedisResult<Vec<Arc<Server>>> {
        let ranges = self.read(|map| map.ranges().map(<[Range]>::to_vec)).await?;
        let mut primaries = Vec::from_iter(ranges.into_iter().map(|(_, server)| server));
        primaries.sort_by(|a, b| a.address().cmp(b.address()));
        primaries.dedup_by(|a, b| a.address() == b.address());
        Ok(primaries)
    }

    /// Waits until `key` no longer belongs to `server`.
    pub(super) async fn moved_from(&self, key: &str, server: &Server) {
        let stays = |map: &Map| map.owner(key).is_ok_and(|now| now.address() == server.address());
        // The sender is in `self`, so this cannot fail.
        drop(self.changes().wait_for(|map| !stays(map)).await);
    }

    /// Requests an early refresh of the slot map.
    pub(super) fn request_refresh(&self) {
        self.refresh_requests.notify_one();
    }

    /// Takes note of a request that failed at `server`. After a redirection, returns its target and
    /// whether it was ASK.
    pub(super) fn report(
        &self,
        error: &RedisError,
        server: Option<&Server>,
    ) -> Option<(Arc<Server>, bool)> {
        if recovery(error) == Recovery::Soon {
            self.request_refresh();
        }
        let (host, port) = error.redirect_node()?.0.rsplit_once(':')?;
        let target = self.directory.as_ref()?.server(host, port.parse().ok()?, server?).ok()?;
        Some((target, error.code() == Some("ASK")))
    }
}
