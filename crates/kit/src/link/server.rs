//! The address and the connection settings of one server or sentinel.

use std::convert::Infallible;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ProtocolVersion, PushInfo,
    RedisResult,
};
use tokio::time::timeout;

use crate::error::no_reply;

/// A server that the kit can connect to.
pub(crate) struct Server {
    /// `host:port` as the cluster or the sentinels announce it, or the path of a socket.
    address: String,
    info: ConnectionInfo,
    config: AsyncConnectionConfig,
    #[cfg(test)]
    pub(crate) network: Option<crate::simulation::Network>,
}

impl Server {
    pub(crate) fn new(info: ConnectionInfo) -> Server {
        Server::with(info.addr().to_string(), info, AsyncConnectionConfig::new())
    }

    pub(super) fn with(
        address: String,
        info: ConnectionInfo,
        config: AsyncConnectionConfig,
    ) -> Server {
        let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        Server {
            address,
            info: info.set_redis_settings(settings),
            config: config.set_connection_timeout(None).set_response_timeout(None),
            #[cfg(test)]
            network: None,
        }
    }

    /// Another server with the same credentials and certificates.
    pub(super) fn at(&self, other_host: &str, other_port: u16) -> Server {
        let mut addr = self.info.addr().clone();
        match &mut addr {
            ConnectionAddr::TcpTls { host, port, .. } => {
                *host = other_host.to_owned();
                *port = other_port;
            }
            plain => *plain = ConnectionAddr::Tcp(other_host.to_owned(), other_port),
        }
        Server::new(self.info.clone().set_addr(addr))
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// The address without its port.
    pub(super) fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or(&self.address, |(host, _)| host)
    }

    /// Connects and logs in, within two reply timeouts. Requests on the connection have no timeout.
    /// `pushes` runs on the task that reads the connection, in order with the replies.
    pub(super) async fn connect(
        &self,
        reply_timeout: Duration,
        pushes: impl Fn(PushInfo) + Send + Sync + 'static,
    ) -> RedisResult<MultiplexedConnection> {
        let config = self.config.clone().set_push_sender(move |push| {
            pushes(push);
            Ok::<(), Infallible>(())
        });
        let connecting = async {
            #[cfg(test)]
            if let Some(network) = &self.network {
                return network.connect(config).await;
            }
            let client = Client::open(self.info.clone())?;
            client.get_multiplexed_async_connection_with_config(&config).await
        };
        timeout(2 * reply_timeout, Box::pin(connecting)).await.map_err(|_| no_reply())?
    }
}
