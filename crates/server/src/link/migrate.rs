//! MIGRATE connections: one thread per target.
//!
//! Each thread owns one connection, processes one [`Round`] at a time and posts it back to its
//! event loop. It exits after [`IDLE`] without work. There are at most [`TARGETS`] threads. Rounds
//! for one target run in order, and different targets run concurrently. The engine bounds the total
//! number of rounds.
//!
//! The target may have closed a cached connection. A round that gets no reply at all on one is
//! retried once on a new connection.
//!
//! As in Redis, `tls-cluster yes` enables TLS. Connections opened before that directive changed are
//! not reused.
//!
//! Failure: errors are recorded in the round ([`Broken`]) along with earlier replies. The command's
//! timeout applies to each connect, write and read. A silent target is given up sooner if the command's
//! client has gone.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use ochre_engine::commands::migrate::finish;
use ochre_engine::engine::Engine;
use ochre_engine::state::migrate_round::{Broken, Login, Round, Target};
use ochre_net::client::{Stream, is_silence};
use ochre_os::channel::{Receiver, RecvTimeoutError, Sender, channel};
use ochre_os::net::{Socket, resolve};
use ochre_os::sync::{Mutex, MutexGuard};

use crate::process::{instance, log, reason};
use crate::sockets::tls::Tls;

/// Idle timeout of a cached connection.
const IDLE: Duration = Duration::from_secs(10);
/// Silence after which the thread looks whether the command's client is still there.
const LOOK: Duration = Duration::from_millis(500);
/// Maximum number of concurrent targets.
const TARGETS: usize = 64;
/// Maximum length of a reply line.
const LINE_MAX: u64 = 64 << 10;

/// Host and port of a target.
type Address = (String, u16);

/// The MIGRATE threads, keyed by target. The lock is a leaf.
#[derive(Debug, Default)]
pub(crate) struct Movers {
    queues: Mutex<BTreeMap<Address, Sender<Box<Round>>>>,
}

impl Movers {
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

    /// Hands a round to the thread of its target.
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
                let mover = Mover {
                    movers: Arc::clone(self),
                    engine,
                    tls,
                    address: address.clone(),
                    wire: None,
                };
                match instance::spawn("migrate", move || mover.run(&rounds)) {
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
struct Mover {
    movers: Arc<Movers>,
    engine: &'static Engine,
    tls: &'static Tls,
    address: Address,
    wire: Option<Wire>,
}

/// A connection to a target, with its session state.
struct Wire {
    stream: BufReader<Stream>,
    login: Option<Login>,
    /// The selected database; `None` on a new, unauthenticated connection.
    db: Option<i64>,
}

impl Mover {
    fn run(mut self, rounds: &Receiver<Box<Round>>) {
        while let Some(mut round) = self.next(rounds) {
            self.carry(&mut round);
            finish(self.engine, *round);
        }
    }

    /// Waits for the next round. `None` means that the thread is unregistered and must exit.
    fn next(&mut self, rounds: &Receiver<Box<Round>>) -> Option<Box<Round>> {
        match rounds.recv_timeout(IDLE) {
            Ok(round) => Some(round),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => {
                let mut queues = self.movers.queues();
                let late = rounds.try_recv().ok();
                if late.is_none() {
                    queues.remove(&self.address);
                }
                late
            }
        }
    }

    fn carry(&mut self, round: &mut Round) {
        let kept = self.wire.is_some();
        let mut broken = self.attempt(round).err();
        let unanswered = round.answers.is_empty() && round.refused.is_none();
        if broken.is_some() && kept && unanswered {
            self.wire = None;
            broken = self.attempt(round).err();
        }
        if broken.is_some() || round.refused.is_some() {
            self.wire = None;
        }
        round.broken = broken;
    }

    /// Sends the round's commands and reads the replies.
    fn attempt(&mut self, round: &mut Round) -> Result<(), Broken> {
        let target = Arc::clone(&round.target);
        let is_tls = self.engine.runtime().0.settings.tls.cluster;
        let is_of_use =
            |wire: &Wire| wire.login == target.login && wire.stream.get_ref().is_tls() == is_tls;
        if self.wire.as_ref().is_some_and(|wire| !is_of_use(wire)) {
            self.wire = None;
        }
        let wire = match self.wire.take() {
            Some(wire) => self.wire.insert(wire),
            None => {
                let tls = is_tls.then_some(self.tls);
                let wire = Wire::open(self.engine, tls, &target).map_err(|(broken, why)| {
                    log::verbose(&format!("MIGRATE to {}:{}: {why}", target.host, target.port));
                    broken
                })?;
                self.wire.insert(wire)
            }
        };
        wire.wait_at_most(target.timeout)?;
        let (engine, client) = (self.engine, round.client());
        let is_awaited =
            |silence| silence < target.timeout && engine.clients.by_id(client).is_some();
        // The target's password may have changed since the last round.
        let (greeting, count) = round.greeting(wire.db != Some(target.db));
        wire.say(&greeting)?;
        for _ in 0..count {
            if let Err(refused) = wire.hear(&is_awaited)? {
                round.refused = Some(refused);
                return Ok(());
            }
        }
        wire.db = Some(target.db);
        wire.say(&round.commands())?;
        for _ in 0..round.len() {
            let answer = wire.hear(&is_awaited)?;
            round.answers.push(answer);
        }
        Ok(())
    }
}

/// Wraps a connection in TLS if configured. The usual timeout applies to the handshake.
fn over(
    engine: &Engine,
    tls: Option<&Tls>,
    host: &str,
    tcp: Socket,
    patience: Duration,
) -> io::Result<Stream> {
    let Some(tls) = tls else { return Stream::new(tcp, None) };
    let connector = tls.connector(host)?;
    tcp.set_write_timeout(Some(patience))?;
    tcp.set_read_timeout(Some(patience))?;
    let mut stream = Stream::new(tcp, Some(&connector))?;
    let began_ns = engine.host.ticks_ns();
    stream.shake_hands(|| {
        let waited = Duration::from_nanos(engine.host.ticks_ns().saturating_sub(began_ns));
        if waited >= patience { Err(io::Error::from(io::ErrorKind::TimedOut)) } else { Ok(()) }
    })?;
    Ok(stream)
}

/// Connects to another server.
pub(super) fn dial(
    engine: &Engine,
    tls: Option<&Tls>,
    address: (&str, u16),
    patience: Duration,
) -> Result<Stream, String> {
    connect(engine, tls, address, patience).map_err(|(_, why)| why)
}

fn connect(
    engine: &Engine,
    tls: Option<&Tls>,
    address: (&str, u16),
    patience: Duration,
) -> Result<Stream, (Broken, String)> {
    let failed = |error: io::Error| (Broken::Connecting, reason(&error));
    let mut why = "the host name resolves to no address".to_owned();
    let runtime = engine.runtime().0;
    let source = runtime.settings.bind_source.as_deref();
    let (host, port) = address;
    for address in resolve(host, port).map_err(failed)? {
        match Socket::connect(address, source, patience) {
            Ok(tcp) => {
                // A failure only slows down small migrations.
                drop(tcp.set_nodelay(true));
                return over(engine, tls, host, tcp, patience).map_err(failed);
            }
            Err(error) => why = reason(&error),
        }
    }
    Err((Broken::Writing, why))
}

impl Wire {
    /// Connects to the target. The error holds the client-facing failure and its cause.
    fn open(engine: &Engine, tls: Option<&Tls>, target: &Target) -> Result<Self, (Broken, String)> {
        let address = (target.host.as_str(), target.port);
        let stream = connect(engine, tls, address, target.timeout)?;
        Ok(Self { stream: BufReader::new(stream), login: target.login.clone(), db: None })
    }

    fn wait_at_most(&self, timeout: Duration) -> Result<(), Broken> {
        let stream = self.stream.get_ref().socket();
        stream.set_write_timeout(Some(timeout)).map_err(|_| Broken::Writing)?;
        stream.set_read_timeout(Some(timeout.min(LOOK))).map_err(|_| Broken::Reading)
    }

    fn say(&mut self, bytes: &[u8]) -> Result<(), Broken> {
        self.stream.get_mut().write_all(bytes).map_err(|_| Broken::Writing)
    }

    /// Reads one reply line. An error reply becomes the inner `Err`, without its `-` prefix.
    /// `is_awaited` says whether to go on waiting after so much silence.
    fn hear(
        &mut self,
        is_awaited: &dyn Fn(Duration) -> bool,
    ) -> Result<Result<(), String>, Broken> {
        let mut line = Vec::new();
        let mut limited = self.stream.by_ref().take(LINE_MAX);
        let mut silence = Duration::ZERO;
        while let Err(error) = limited.read_until(b'\n', &mut line) {
            silence += LOOK;
            if !is_silence(&error) || !is_awaited(silence) {
                return Err(Broken::Reading);
            }
        }
        let Some(line) = line.strip_suffix(b"\r\n") else { return Err(Broken::Reading) };
        match line.split_first() {
            Some((b'-', text)) => Ok(Err(String::from_utf8_lossy(text).into_owned())),
            Some((b'+' | b':', _)) => Ok(Ok(())),
            _ => Err(Broken::Reading),
        }
    }
}
