//! MIGRATE connections: one thread per target.
//!
//! Each thread owns one connection, processes one [`Round`] at a time and posts it back to its event
//! loop. It exits after [`IDLE_TIMEOUT`] without work. There are at most [`TARGETS`] threads. Rounds
//! for one target run in order, and different targets run concurrently. The engine bounds the total
//! number of rounds.
//!
//! The target may have closed a cached connection. A round that gets no reply at all on one is
//! retried once on a new connection, unless it has timed out.
//!
//! As in Redis, `tls-cluster yes` enables TLS. Connections opened before that directive changed are
//! not reused.
//!
//! Failure: errors are recorded in the round ([`Broken`]) along with earlier replies. The command's
//! timeout applies to each connect, write and read. A silent target is given up sooner if the command's
//! client has gone.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ochre_command::ReplyError;
use ochre_engine::commands::migrate::finish;
use ochre_engine::engine::Engine;
use ochre_engine::state::migrate_round::{Broken, Login, Round, Target, TargetError};
use ochre_net::client::{Stream, is_silence};
use ochre_os::channel::{Receiver, RecvTimeoutError, Sender, channel};
use ochre_os::net::Socket;
use ochre_os::sync::{Mutex, MutexGuard};

use crate::process::{instance, log, reason};
use crate::sockets::tls::Tls;

/// Idle timeout of a cached connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time without a reply after which the thread checks whether the MIGRATE client is still
/// connected.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of concurrent targets.
const TARGETS: usize = 64;
/// Maximum length of a reply line.
const LINE_MAX: u64 = 64 << 10;

/// Host and port of a target.
type Address = (String, u16);

/// The reason that no connection to another server was made.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{}", reason(.0))]
    Resolve(io::Error),
    #[error("the host name resolves to no address")]
    NoAddress,
    #[error("{}", reason(.0))]
    Connect(io::Error),
    #[error("{}", reason(.0))]
    Tls(io::Error),
}

impl DialError {
    /// The failure that the client of MIGRATE sees.
    fn for_client(&self) -> Broken {
        match self {
            Self::Resolve(_) | Self::Tls(_) => Broken::Connecting,
            Self::NoAddress | Self::Connect(_) => Broken::Writing,
        }
    }
}

/// The MIGRATE threads, keyed by target. The lock is a leaf.
#[derive(Debug, Default)]
pub(crate) struct MigrateWorkers {
    queues: Mutex<BTreeMap<Address, Sender<Box<Round>>>>,
}

impl MigrateWorkers {
    fn queues(&self) -> MutexGuard<'_, BTreeMap<Address, Sender<Box<Round>>>> {
        self.queues.lock()
    }

    /// Stops all MIGRATE threads after their current rounds.
    pub(crate) fn end(&self) {
        self.queues().clear();
    }

    /// Number of threads, and thus of cached connections.
    pub(crate) fn count(&self) -> usize {
        self.queues().len()
    }

    /// Passes one round of MIGRATE commands to the thread for its target.
    pub(crate) fn send(
        self: &Arc<Self>,
        engine: &'static Engine,
        tls: &'static Tls,
        round: Box<Round>,
    ) {
        let address = (round.target.host.clone(), round.target.port);
        let mut queues = self.queues();
        let left = match queues.get(&address) {
            // An idle thread removes its queue from the map before exiting, so this queue has a
            // receiver.
            Some(queue) => queue.send(round).err().map(|error| error.0),
            None if queues.len() >= TARGETS => Some(round),
            None => {
                let (queue, rounds) = channel();
                let worker = MigrateWorker {
                    migrate_workers: Arc::clone(self),
                    engine,
                    tls,
                    address: address.clone(),
                    connection: None,
                };
                match instance::spawn("migrate", move || worker.run(&rounds)) {
                    Ok(()) => {
                        let left = queue.send(round).err().map(|error| error.0);
                        queues.insert(address, queue);
                        left
                    }
                    Err(_) => Some(round),
                }
            }
        };
        drop(queues);

        if let Some(mut round) = left {
            round.broken = Some(Broken::Connecting);
            finish(engine, *round);
        }
    }
}

/// The state of the thread that sends keys to one MIGRATE target.
struct MigrateWorker {
    migrate_workers: Arc<MigrateWorkers>,
    engine: &'static Engine,
    tls: &'static Tls,
    address: Address,
    connection: Option<TargetConnection>,
}

/// A connection to a target, with its session state.
struct TargetConnection {
    stream: BufReader<Stream>,
    login: Option<Login>,
    /// The selected database; `None` on a new, unauthenticated connection.
    db: Option<i64>,
    /// The timeout of one read from the socket. The timeout of MIGRATE is a multiple of it.
    read_timeout: Duration,
    /// A read or a write has timed out.
    has_timed_out: bool,
}

impl MigrateWorker {
    fn run(mut self, rounds: &Receiver<Box<Round>>) {
        while let Some(mut round) = self.next(rounds) {
            self.run_round(&mut round);
            finish(self.engine, *round);
        }
    }

    /// Waits for the next round. `None` means that the thread is unregistered and must exit.
    fn next(&mut self, rounds: &Receiver<Box<Round>>) -> Option<Box<Round>> {
        match rounds.recv_timeout(IDLE_TIMEOUT) {
            Ok(round) => Some(round),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => {
                let mut queues = self.migrate_workers.queues();
                // A round may have arrived since the timeout. Senders hold this lock too.
                let late = rounds.try_recv().ok();
                if late.is_none() {
                    queues.remove(&self.address);
                }
                late
            }
        }
    }

    fn run_round(&mut self, round: &mut Round) {
        let kept = self.connection.is_some();
        let mut broken = self.attempt(round).err();
        let unanswered = round.answers.is_empty() && round.refused.is_none();
        let is_closed =
            self.connection.as_ref().is_some_and(|connection| !connection.has_timed_out);
        // The target may have closed the cached connection, so a new one gets one attempt.
        if broken.is_some() && kept && unanswered && is_closed {
            self.connection = None;
            broken = self.attempt(round).err();
        }
        if broken.is_some() || round.refused.is_some() {
            self.connection = None;
        }
        round.broken = broken;
    }

    /// Sends the round's commands and reads the replies.
    fn attempt(&mut self, round: &mut Round) -> Result<(), Broken> {
        let target = Arc::clone(&round.target);
        let is_tls = self.engine.settings().tls.cluster;
        let is_reusable = |connection: &TargetConnection| {
            connection.login == target.login && connection.stream.get_ref().is_tls() == is_tls
        };
        if self.connection.as_ref().is_some_and(|connection| !is_reusable(connection)) {
            self.connection = None;
        }

        let connection = match self.connection.take() {
            Some(connection) => self.connection.insert(connection),
            None => {
                let tls = is_tls.then_some(self.tls);
                let connection =
                    TargetConnection::open(self.engine, tls, &target).map_err(|why| {
                        log::verbose(&format!("MIGRATE to {}:{}: {why}", target.host, target.port));
                        why.for_client()
                    })?;
                self.connection.insert(connection)
            }
        };
        connection.wait_at_most(target.timeout)?;

        let engine = self.engine;
        let client = round.client();
        let is_awaited =
            |silence| silence < target.timeout && engine.clients.by_id(client).is_some();

        // The target's password may have changed since the last round.
        let (greeting, count) = round.greeting(connection.db != Some(target.db));
        connection.send(&greeting)?;
        for _ in 0..count {
            if let Err(refused) = connection.read_reply(&is_awaited)? {
                round.refused = Some(refused.to_string());
                return Ok(());
            }
        }
        connection.db = Some(target.db);

        round.commands().parts().try_for_each(|part| connection.send(part))?;
        for _ in 0..round.len() {
            let answer = connection.read_reply(&is_awaited)?;
            round.answers.push(answer.map_err(|error| TargetError::parse(error.to_string())));
        }
        Ok(())
    }
}

/// Wraps a connection in TLS if configured. The usual timeout applies to the handshake.
fn wrap_in_tls(
    engine: &Engine,
    tls: Option<&Tls>,
    host: &str,
    tcp: Socket,
    timeout: Duration,
) -> io::Result<Stream> {
    let Some(tls) = tls else { return Stream::new(tcp, None) };
    let connector = tls.connector(host)?;
    tcp.set_write_timeout(Some(timeout))?;
    tcp.set_read_timeout(Some(timeout))?;
    let mut stream = Stream::new(tcp, Some(&connector))?;
    let began_ns = engine.host.ticks_ns();
    stream.drive_handshake(|| {
        let waited = Duration::from_nanos(engine.host.ticks_ns() - began_ns);
        if waited >= timeout { Err(io::Error::from(io::ErrorKind::TimedOut)) } else { Ok(()) }
    })?;
    Ok(stream)
}

/// Connects to another server. Tries each address of its host name in turn.
pub(super) fn dial(
    engine: &Engine,
    tls: Option<&Tls>,
    host: &str,
    port: u16,
    timeout: Duration,
) -> Result<Stream, DialError> {
    let addresses = super::locate(engine, host, port).map_err(DialError::Resolve)?;
    dial_at(engine, tls, host, &addresses, timeout)
}

/// Connects to the first of `addresses` that accepts. TLS verifies the name `host`.
pub(super) fn dial_at(
    engine: &Engine,
    tls: Option<&Tls>,
    host: &str,
    addresses: &[SocketAddr],
    timeout: Duration,
) -> Result<Stream, DialError> {
    let runtime = engine.runtime();
    let source = runtime.settings.bind_source.as_deref();
    let mut failure = DialError::NoAddress;
    for &address in addresses {
        match Socket::connect(address, source, timeout) {
            Ok(tcp) => {
                // A failure only slows down small migrations.
                drop(tcp.set_nodelay(true));
                return wrap_in_tls(engine, tls, host, tcp, timeout).map_err(DialError::Tls);
            }
            Err(error) => failure = DialError::Connect(error),
        }
    }
    Err(failure)
}

impl TargetConnection {
    /// Connects to the target.
    fn open(engine: &Engine, tls: Option<&Tls>, target: &Target) -> Result<Self, DialError> {
        let stream = dial(engine, tls, &target.host, target.port, target.timeout)?;
        Ok(Self {
            stream: BufReader::new(stream),
            login: target.login.clone(),
            db: None,
            read_timeout: POLL_INTERVAL,
            has_timed_out: false,
        })
    }

    fn wait_at_most(&mut self, timeout: Duration) -> Result<(), Broken> {
        let reads = timeout.as_micros().div_ceil(POLL_INTERVAL.as_micros()).max(1);
        self.read_timeout = Duration::from_micros(timeout.as_micros().div_ceil(reads) as u64);

        let stream = self.stream.get_ref().socket();
        stream.set_write_timeout(Some(timeout)).map_err(|_| Broken::Writing)?;
        stream.set_read_timeout(Some(self.read_timeout)).map_err(|_| Broken::Reading)
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), Broken> {
        self.stream.get_mut().write_all(bytes).map_err(|error| {
            self.has_timed_out = is_silence(&error);
            Broken::Writing
        })
    }

    /// Reads one reply line. An error reply becomes the inner `Err`, without its `-` prefix.
    /// `is_awaited` gets the time without input, and decides whether to keep waiting.
    fn read_reply(
        &mut self,
        is_awaited: &dyn Fn(Duration) -> bool,
    ) -> Result<Result<(), ReplyError>, Broken> {
        let mut line = Vec::new();
        let mut limited = self.stream.by_ref().take(LINE_MAX);
        let mut silence = Duration::ZERO;
        while let Err(error) = limited.read_until(b'\n', &mut line) {
            silence += self.read_timeout;
            if !is_silence(&error) || !is_awaited(silence) {
                self.has_timed_out = is_silence(&error);
                return Err(Broken::Reading);
            }
        }
        let Some(line) = line.strip_suffix(b"\r\n") else { return Err(Broken::Reading) };
        match line.split_first() {
            Some((b'-', text)) => Ok(Err(ReplyError::new(String::from_utf8_lossy(text)))),
            Some((b'+' | b':', _)) => Ok(Ok(())),
            _ => Err(Broken::Reading),
        }
    }
}
