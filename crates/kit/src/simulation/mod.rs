//! The kit in a simulated world: one thread, tokio's paused clock, and in-memory streams to the real
//! engine.
//!
//! A seed draws the faults. Every packet is delayed a little. Some are stalled beyond the kit's
//! timeout, so that it repeats the command, and some connections are cut. [`cancelling`] drops
//! futures at random await points. `tokio::select!` has its own randomness, so a seed does not
//! repeat a run exactly. `OCHRE_KIT_SEEDS` sets the number of seeds.

mod tests;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use ochre_engine::testing::Bench;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ProtocolVersion, RedisConnectionInfo, RedisResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};

use crate::Kit;
use crate::link::{self, Topology};

const MS: Duration = Duration::from_millis(1);

/// A server and the connections to it.
#[derive(Clone)]
pub(crate) struct Network {
    server: Arc<Mutex<Server>>,
    is_faulty: Arc<AtomicBool>,
}

struct Server {
    bench: Bench,
    /// The simulated time that the server's clock shows.
    time: Instant,
    /// The reply channel of each connected client.
    clients: BTreeMap<String, UnboundedSender<Vec<u8>>>,
}

impl Network {
    fn new() -> Self {
        let server =
            Server { bench: Bench::new(2), time: Instant::now(), clients: BTreeMap::new() };
        Self { server: Arc::new(Mutex::new(server)), is_faulty: Arc::default() }
    }

    /// A kit with its own connections, as another process would have.
    async fn kit(&self) -> Kit {
        let mut server = link::Server::new("redis://simulated".parse().unwrap());
        server.network = Some(self.clone());
        let kit = Kit::new(Topology::single(server, 1000 * MS), String::new());
        kit.ping().await.unwrap();
        kit
    }

    fn set_faulty(&self, is_faulty: bool) {
        self.is_faulty.store(is_faulty, Ordering::Relaxed);
    }

    /// Runs an inline command directly on the server, and returns the reply in RESP2.
    fn ask(&self, command: &str) -> String {
        self.deliver("test", format!("{command}\r\n").as_bytes());
        String::from_utf8(self.server.lock().unwrap().bench.read("test")).unwrap()
    }

    pub(crate) async fn connect(
        &self,
        config: AsyncConnectionConfig,
    ) -> RedisResult<MultiplexedConnection> {
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::spawn(self.clone().carry(far));
        let info = RedisConnectionInfo::default().set_protocol(ProtocolVersion::RESP3);
        let (connection, driver) =
            MultiplexedConnection::new_with_config(&info, near, config).await?;
        tokio::spawn(driver);
        Ok(connection)
    }

    /// Carries the packets of one connection until it ends or is cut.
    async fn carry(self, stream: DuplexStream) {
        let name = fastrand::u64(..).to_string();
        let (sender, mut replies) = unbounded_channel();
        self.server.lock().unwrap().clients.insert(name.clone(), sender);
        let (mut reader, mut writer) = tokio::io::split(stream);
        let up = async {
            let mut packet = [0; 1500];
            while let Ok(length @ 1..) = reader.read(&mut packet).await
                && self.arrives().await
            {
                self.deliver(&name, &packet[..length]);
            }
        };
        let down = async {
            while let Some(packet) = replies.recv().await
                && self.arrives().await
                && writer.write_all(&packet).await.is_ok()
            {}
        };
        tokio::select! { () = up => {}, () = down => {} }
        let mut server = self.server.lock().unwrap();
        server.clients.remove(&name);
        server.bench.close(&name);
    }

    /// Waits for one packet to travel. Returns false if the connection is cut instead.
    async fn arrives(&self) -> bool {
        let fault = self.is_faulty.load(Ordering::Relaxed).then(|| fastrand::u32(..60));
        sleep(MS * fastrand::u32(..if fault == Some(0) { 4000 } else { 4 })).await;
        fault != Some(1)
    }

    fn deliver(&self, client: &str, packet: &[u8]) {
        let Server { bench, time, clients } = &mut *self.server.lock().unwrap();
        bench.advance(std::mem::replace(time, Instant::now()).elapsed());
        bench.write(client, packet);
        for (name, sender) in clients {
            let reply = bench.read(name);
            if !reply.is_empty() {
                sender.send(reply).unwrap();
            }
        }
    }
}

/// Runs a future, but drops one in five at a random await point.
async fn cancelling<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut polls = if fastrand::u8(..5) == 0 { fastrand::u32(1..6) } else { u32::MAX };
    let mut future = pin!(future);
    poll_fn(|context| {
        polls -= 1;
        match future.as_mut().poll(context) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            other => other.map(Some),
        }
    })
    .await
}

/// Runs `world` once per seed, and returns the results. A world that takes a simulated hour is stuck.
fn simulate<T>(world: impl AsyncFn(Network) -> T) -> Vec<T> {
    let seeds = std::env::var("OCHRE_KIT_SEEDS").map_or(8, |text| text.parse().unwrap());
    let run = |seed| {
        println!("seed {seed}");
        fastrand::seed(seed);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        let hour = Duration::from_secs(3600);
        runtime.block_on(async { timeout(hour, world(Network::new())).await.expect("stuck") })
    };
    (0..seeds).map(run).collect()
}
