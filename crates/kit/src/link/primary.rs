//! A connection to one primary, maintained by a background task.
//!
//! The task pings every second, so that a link that died silently is noticed. After a disconnect it
//! reconnects with backoff; sentinels are asked again each time, since the primary may be another
//! server by then. `redis` has a connection manager of its own, but that one stays with the first
//! address.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::sentinel::SentinelClient;
use redis::{AsyncConnectionConfig, Client, Cmd, Pipeline, PushInfo, PushKind, RedisResult, Value};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::{PAUSE, PAUSE_MAX, Pushes, REPLY_MAX};
use crate::error::wants_reconnect;

/// Interval of keepalive PINGs.
const PING_EVERY: Duration = Duration::from_secs(1);

/// Timeout for opening a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// The source of the server's address.
pub(crate) enum Source {
    Server(Box<Client>),
    Sentinel(Arc<tokio::sync::Mutex<SentinelClient>>),
    #[cfg(test)]
    Simulated(crate::simulation::Network),
}

impl Source {
    async fn connect(&self, config: AsyncConnectionConfig) -> RedisResult<MultiplexedConnection> {
        let client = match self {
            Source::Server(client) => Client::clone(client),
            Source::Sentinel(sentinel) => sentinel.lock().await.async_get_client().await?,
            #[cfg(test)]
            Source::Simulated(network) => return network.connect(config).await,
        };
        client.get_multiplexed_async_connection_with_config(&config).await
    }
}

/// A connection to a primary that reconnects automatically.
pub(crate) struct Primary {
    live: watch::Receiver<Option<Live>>,
    cuts: mpsc::UnboundedSender<u64>,
    task: AbortHandle,
}

/// The current connection and its generation number.
#[derive(Clone)]
struct Live {
    number: u64,
    connection: MultiplexedConnection,
}

impl Drop for Primary {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Primary {
    pub(crate) async fn open(
        source: Source,
        pushes: Pushes,
        tracked: bool,
    ) -> RedisResult<Primary> {
        let (cuts, cut) = mpsc::unbounded_channel();
        let keeper = Keeper { source, pushes, tracked, cuts: cuts.clone() };
        let first = Live { number: 0, connection: keeper.dial(0).await? };
        let (sender, live) = watch::channel(Some(first));
        let task = tokio::spawn(keeper.run(sender, cut)).abort_handle();
        Ok(Primary { live, cuts, task })
    }

    pub(crate) fn is_up(&self) -> bool {
        self.live.borrow().is_some()
    }

    pub(crate) fn number(&self) -> u64 {
        self.live.borrow().as_ref().map_or(0, |live| live.number)
    }

    pub(crate) async fn connected_after(&self, number: u64) -> u64 {
        let mut live = self.live.clone();
        let next =
            live.wait_for(|live| live.as_ref().is_some_and(|live| live.number > number)).await;
        match next.ok().and_then(|live| live.as_ref().map(|live| live.number)) {
            Some(number) => number,
            // The kit was dropped, so no new connection will arrive.
            None => std::future::pending().await,
        }
    }

    async fn connection(&self, patience: Duration) -> RedisResult<Live> {
        let mut live = self.live.clone();
        let up = timeout(patience, live.wait_for(Option::is_some)).await;
        let up = up.ok().and_then(Result::ok).and_then(|live| live.clone());
        let refusal =
            || io::Error::new(io::ErrorKind::NotConnected, "the server cannot be reached");
        up.ok_or_else(|| refusal().into())
    }

    pub(crate) async fn command(&self, command: &Cmd, patience: Duration) -> RedisResult<Value> {
        let mut live = self.connection(patience).await?;
        let reply =
            live.connection.req_packed_command(command).await.and_then(Value::extract_error);
        self.look_at(reply.as_ref().err(), live.number);
        reply
    }

    pub(crate) async fn pipeline(
        &self,
        pipeline: &Pipeline,
        count: usize,
        patience: Duration,
    ) -> RedisResult<Vec<Value>> {
        let mut live = self.connection(patience).await?;
        let reply = live.connection.req_packed_commands(pipeline, 0, count).await;
        self.look_at(reply.as_ref().err(), live.number);
        reply
    }

    pub(crate) async fn listen(&self, channels: &[String], wanted: bool) -> RedisResult<()> {
        let mut live = self.connection(CONNECT_MAX).await?;
        if wanted {
            live.connection.subscribe(channels).await
        } else {
            live.connection.unsubscribe(channels).await
        }
    }

    /// Requests a reconnect if the error shows that the connection is unusable.
    fn look_at(&self, error: Option<&redis::RedisError>, number: u64) {
        if error.is_some_and(wants_reconnect) {
            // The keeper task runs as long as this object exists.
            let _ = self.cuts.send(number);
        }
    }
}

/// The background task that monitors the connection and reconnects.
struct Keeper {
    source: Source,
    pushes: Pushes,
    tracked: bool,
    cuts: mpsc::UnboundedSender<u64>,
}

impl Keeper {
    async fn dial(&self, number: u64) -> RedisResult<MultiplexedConnection> {
        let (pushes, cuts) = (self.pushes.clone(), self.cuts.clone());
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_MAX))
            .set_response_timeout(Some(REPLY_MAX))
            .set_push_sender(move |push: PushInfo| {
                if push.kind == PushKind::Disconnection {
                    let _ = cuts.send(number);
                }
                pushes(push);
                Ok::<(), std::convert::Infallible>(())
            });
        let mut connection = self.source.connect(config).await?;
        if self.tracked {
            let mut command = redis::cmd("CLIENT");
            command.arg("TRACKING").arg("ON").arg("OPTIN");
            connection.req_packed_command(&command).await?;
        }
        Ok(connection)
    }

    async fn run(self, live: watch::Sender<Option<Live>>, mut cut: mpsc::UnboundedReceiver<u64>) {
        let mut number = 0;
        loop {
            self.until_cut(&live, number, &mut cut).await;
            live.send_replace(None);
            // The connection's reader may not have noticed the disconnect.
            (self.pushes)(PushInfo { kind: PushKind::Disconnection, data: Vec::new() });
            number += 1;
            let mut pause = PAUSE;
            let connection = loop {
                match self.dial(number).await {
                    Ok(connection) => break connection,
                    Err(error) => tracing::debug!(%error, "failed to connect; retrying"),
                }
                sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
                pause = (pause * 2).min(PAUSE_MAX);
            };
            tracing::info!("reconnected to the server");
            live.send_replace(Some(Live { number, connection }));
        }
    }

    /// Returns when the connection is reported as cut, or does not answer a ping.
    async fn until_cut(
        &self,
        live: &watch::Sender<Option<Live>>,
        number: u64,
        cut: &mut mpsc::UnboundedReceiver<u64>,
    ) {
        let Some(Live { mut connection, .. }) = live.borrow().clone() else { return };
        let ping = redis::cmd("PING");
        loop {
            tokio::select! {
                reported = cut.recv() => if reported == Some(number) { return },
                () = sleep(PING_EVERY) => {
                    if let Err(error) = connection.req_packed_command(&ping).await
                        && error.is_io_error()
                    {
                        tracing::warn!(%error, "keepalive PING failed; reconnecting");
                        return;
                    }
                }
            }
        }
    }
}
