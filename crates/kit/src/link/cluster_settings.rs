//! The connection settings of a cluster's nodes, as the user's `ClusterClientBuilder` has them.
//!
//! The kit routes requests itself, because the cluster client of `redis` stops all traffic while it
//! waits for one silent node. That client does not reveal its credentials, certificates or address
//! map. It does pass them to any connection type, however. So [`probe`] runs it against a fake
//! cluster of one node, without any I/O, and records how it would connect.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redis::aio::ConnectionLike;
use redis::cluster::ClusterClient;
use redis::cluster_async::Connect;
use redis::{
    Arg, AsyncConnectionConfig, Cmd, ConnectionInfo, IntoConnectionInfo, Pipeline, RedisFuture,
    RedisResult, Value,
};

use super::Server;
use crate::error::unavailable;
use crate::shard::SLOTS;

/// The nodes of a cluster by their announced addresses.
pub(super) struct Directory {
    client: ClusterClient,
    seeds: Vec<Arc<Server>>,
    servers: Mutex<HashMap<String, Arc<Server>>>,
}

impl Directory {
    pub(super) fn new(client: ClusterClient) -> RedisResult<Directory> {
        let (_, seeds) = probe(&client, "node.invalid", 1)?;
        let seed =
            |(info, config): Dial| Arc::new(Server::with(info.addr().to_string(), info, config));
        let seeds = Vec::from_iter(seeds.into_iter().map(seed));
        if seeds.is_empty() {
            return Err(unavailable("the cluster client has no initial node"));
        }
        Ok(Directory { client, seeds, servers: Mutex::default() })
    }

    /// The nodes that the user has named. There is at least one.
    pub(super) fn seeds(&self) -> &[Arc<Server>] {
        &self.seeds
    }

    /// The server at an address that `discovery_node` has announced. A missing host means the host of
    /// `discovery_node`.
    pub(super) fn server(
        &self,
        host: &str,
        port: u16,
        discovery_node: &Server,
    ) -> RedisResult<Arc<Server>> {
        let host = host.trim_matches(['[', ']']);
        let host = if host.is_empty() || host == "?" { discovery_node.host() } else { host };
        let address = format!("{host}:{port}");
        if let Some(server) = self.servers().get(&address) {
            return Ok(server.clone());
        }
        let ((info, config), _) = probe(&self.client, host, port)?;
        let server = Arc::new(Server::with(address.clone(), info, config));
        self.servers().insert(address, server.clone());
        Ok(server)
    }

    /// Removes the nodes that have left the cluster.
    pub(super) fn forget_unused(&self) {
        self.servers().retain(|_, server| Arc::strong_count(server) > 1);
    }

    fn servers(&self) -> MutexGuard<'_, HashMap<String, Arc<Server>>> {
        // Poisoning is harmless: the map is always consistent.
        self.servers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The arguments of one attempt to connect.
type Dial = (ConnectionInfo, AsyncConnectionConfig);

thread_local! {
    /// The fake cluster's reply to CLUSTER SLOTS, and the connections that were made to it.
    static FAKE: RefCell<(Value, Vec<Dial>)> = RefCell::default();
}

/// Returns how `client` connects to the given node, and its other connections: those to its seeds.
/// Runs on a short-lived thread, so that concurrent probes do not share [`FAKE`].
fn probe(client: &ClusterClient, host: &str, port: u16) -> RedisResult<(Dial, Vec<Dial>)> {
    let failed = || unavailable("cannot read the settings of the cluster client");
    let run = || {
        let node = Value::Array(vec![Value::BulkString(host.into()), Value::Int(port.into())]);
        let range = Value::Array(vec![Value::Int(0), Value::Int(SLOTS as i64 - 1), node]);
        FAKE.set((Value::Array(vec![range]), Vec::new()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let index: usize = runtime.block_on(async {
            let mut cluster = client.get_async_generic_connection::<Fake>().await?;
            redis::cmd("INCR").arg("key").query_async(&mut cluster).await
        })?;
        let mut dials = FAKE.take().1;
        if index < dials.len() { Ok((dials.remove(index), dials)) } else { Err(failed()) }
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("ochre-kit-probe".into());
        thread.spawn_scoped(scope, run)?.join().map_err(|_| failed())?
    })
}

/// A connection to the fake cluster. It answers ordinary commands with its index in [`FAKE`].
#[derive(Clone)]
struct Fake(i64);

impl Connect for Fake {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let dial = (info.into_connection_info()?, config);
            FAKE.with_borrow_mut(|(_, dials)| {
                dials.push(dial);
                Ok(Fake(dials.len() as i64 - 1))
            })
        })
    }
}

impl ConnectionLike for Fake {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let reply = match command.args_iter().next() {
            Some(Arg::Simple(b"CLUSTER")) => FAKE.with_borrow(|(slots, _)| slots.clone()),
            _ => Value::Int(self.0),
        };
        Box::pin(std::future::ready(Ok(reply)))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        _: &'a Pipeline,
        _: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(std::future::ready(Ok(vec![Value::Okay; count])))
    }

    fn get_db(&self) -> i64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use redis::cluster::{ClusterClientBuilder, NodeAddress};

    use super::*;

    #[test]
    fn the_builders_settings_reach_every_node() {
        let map = [(NodeAddress::new("10.0.0.3", 7000), NodeAddress::new("three.example", 7003))];
        let builder = ClusterClientBuilder::new(["redis://10.0.0.1:7000", "redis://10.0.0.2:7000"]);
        let builder = builder.username("app").password("secret").node_address_map(map.into());
        let client = builder.build().unwrap();
        for (host, expected) in [("10.0.0.2", "10.0.0.2:7000"), ("10.0.0.3", "three.example:7003")]
        {
            let ((info, _), _) = probe(&client, host, 7000).unwrap();
            let login = (info.redis_settings().username(), info.redis_settings().password());
            assert_eq!(
                (&*info.addr().to_string(), login),
                (expected, (Some("app"), Some("secret")))
            );
        }
        let directory = Directory::new(client).unwrap();
        let mut seeds = Vec::from_iter(directory.seeds().iter().map(|seed| seed.address()));
        seeds.sort_unstable();
        assert_eq!(seeds, ["10.0.0.1:7000", "10.0.0.2:7000"]);
    }
}
