//! Keeps the map of a cluster up to date.
//!
//! One discovery node is asked for as long as it answers and calls the cluster healthy. So the
//! map never goes back to an older view. A primary that is cut off calls the cluster down at about
//! the time at which the others replace it. Then several other nodes are asked at once, so that a
//! silent one delays nothing. Requests never wait for a lookup, except for the first.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{RedisError, RedisResult, Value, from_redis_value, from_redis_value_ref};
use tokio::time::timeout;

use super::Server;
use super::cluster_settings::Directory;
use super::topology::{Map, Publisher, Range};
use crate::error::{no_reply, unavailable};
use crate::random;

/// Number of nodes that are queried concurrently to find a new source of the slot map.
const CANDIDATES: usize = 3;

struct DiscoveryNode {
    server: Arc<Server>,
    connection: MultiplexedConnection,
}

/// One node's view of the cluster.
struct View {
    ranges: Vec<Range>,
    /// Primaries and replicas.
    nodes: Vec<Arc<Server>>,
}

/// Keeps the cluster's slot map up to date, for as long as the kit lives.
pub(super) async fn follow(directory: Arc<Directory>, publisher: Publisher) {
    let mut discovery_node = None;
    let mut nodes = Vec::new();
    loop {
        let lookup = Lookup {
            directory: &directory,
            reply_timeout: publisher.reply_timeout,
            needs_health: publisher.is_known(),
        };
        match lookup.run(discovery_node.take(), &nodes).await {
            Ok((answering, view)) => {
                discovery_node = Some(answering);
                nodes = view.nodes;
                directory.forget_unused();
                if publisher.publish(Map::Known(view.ranges)) {
                    tracing::debug!("the cluster's slot map has changed");
                }
            }
            Err(error) => publisher.fail(error),
        }
        publisher.wait_for_refresh().await;
    }
}

struct Lookup<'a> {
    directory: &'a Directory,
    reply_timeout: Duration,
    /// Whether to ignore nodes that report the cluster as down. False while no slot map is known,
    /// because any map is better than none.
    needs_health: bool,
}

impl Lookup<'_> {
    async fn run(
        &self,
        discovery_node: Option<DiscoveryNode>,
        nodes: &[Arc<Server>],
    ) -> RedisResult<(DiscoveryNode, View)> {
        if let Some(discovery_node) = discovery_node
            && let Ok(answer) = self.ask(discovery_node).await
        {
            return Ok(answer);
        }
        let mut candidates = [self.directory.seeds(), nodes].concat();
        candidates.sort_by_cached_key(|_| random::bits());
        if !nodes.is_empty() {
            candidates.truncate(CANDIDATES);
        }
        let ask = async |server: Arc<Server>| {
            let connection = server.connect(self.reply_timeout, drop).await?;
            self.ask(DiscoveryNode { server, connection }).await
        };
        let asking = Vec::from_iter(candidates.into_iter().map(|server| Box::pin(ask(server))));
        Ok(select_ok(asking).await?.0)
    }

    async fn ask(&self, mut discovery_node: DiscoveryNode) -> RedisResult<(DiscoveryNode, View)> {
        let mut pipeline = redis::pipe();
        pipeline.cmd("CLUSTER").arg("INFO").cmd("CLUSTER").arg("SLOTS");
        let sent = discovery_node.connection.req_packed_commands(&pipeline, 0, 2);
        let mut replies = timeout(self.reply_timeout, sent).await.map_err(|_| no_reply())??;
        let slots = replies.pop().unwrap_or_default().extract_error()?;
        // A restricted user may lack CLUSTER INFO.
        let info = replies.pop().and_then(|info| from_redis_value::<String>(info).ok());
        if self.needs_health && info.is_some_and(|info| info.contains("cluster_state:fail")) {
            return Err(unavailable("the cluster is down"));
        }
        let view = self.parse(&slots, &discovery_node.server)?;
        Ok((discovery_node, view))
    }

    /// Parses the reply to CLUSTER SLOTS: `[[first, last, primary, replica...]...]`, where a node
    /// is `[host, port, ...]`.
    fn parse(&self, slots: &Value, discovery_node: &Server) -> RedisResult<View> {
        let malformed = || unavailable("the reply to CLUSTER SLOTS is malformed");
        let node = |node: &Value| {
            let Some([host, port, ..]) = node.as_sequence() else { return Err(malformed()) };
            let host: Option<String> = from_redis_value_ref(host)?;
            self.directory.server(
                &host.unwrap_or_default(),
                from_redis_value_ref(port)?,
                discovery_node,
            )
        };
        let mut view = View { ranges: Vec::new(), nodes: Vec::new() };
        for entry in slots.as_sequence().ok_or_else(malformed)? {
            let Some([first, last, nodes @ ..]) = entry.as_sequence() else {
                return Err(malformed());
            };
            let nodes = nodes.iter().map(node).collect::<Result<Vec<_>, RedisError>>()?;
            let primary = nodes.first().ok_or_else(malformed)?.clone();
            view.ranges.push((from_redis_value_ref(first)?..=from_redis_value_ref(last)?, primary));
            view.nodes.extend(nodes);
        }
        if view.ranges.is_empty() {
            return Err(unavailable("the cluster has no slots assigned"));
        }
        view.ranges.sort_by_key(|(slots, _)| *slots.start());
        view.nodes.sort_by(|a, b| a.address().cmp(b.address()));
        view.nodes.dedup_by(|a, b| a.address() == b.address());
        Ok(view)
    }
}
