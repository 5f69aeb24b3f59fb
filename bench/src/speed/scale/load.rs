//! The load generator of `scale`: one thread for each of the server's, with pipelines that were
//! encoded beforehand. It only counts the lines of the replies, so a command costs it far less than
//! it costs any server.

use std::io::{ErrorKind, Read, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use nix::time::{ClockId, clock_gettime};
use ochre_base::padded::CachePadded;
use ochre_base::rng::Rng;
use ochre_resp::push_command;

use super::workloads::{CHANNELS, Setup, Workload};
use crate::machine;

const PIPELINE: usize = 32;
/// Connections of each thread that send commands.
const CONNECTIONS: usize = 16;
/// Number of different commands. That is far more keys than the full cache holds.
const COMMANDS: usize = 1 << 20;
/// The time in which a server activates its threads, and fills its cache.
const WARM_UP: Duration = Duration::from_millis(500);
/// The share of the time from which a thread counts as saturated.
const SATURATED: f64 = 0.9;

/// The result of one run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Point {
    /// Commands a second.
    pub(super) rate: f64,
    /// The server's CPU time, divided by the run's length.
    pub(super) cores: f64,
    /// The reason why the rate may not be the server's own.
    doubt: Option<&'static str>,
}

impl Point {
    pub(super) fn text(self) -> String {
        let doubt = self.doubt.map(|it| format!(" ({it})")).unwrap_or_default();
        format!("{:.0}; {:.1}{doubt}", self.rate / 1e3, self.cores)
    }
}

/// Encoded commands, with the number of lines in their replies.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    bytes: Vec<u8>,
    reply_lines: usize,
}

/// Encodes the commands of a workload.
pub(super) fn pipelines(workload: &Workload) -> Vec<Pipeline> {
    let mut rng = Rng::new(1);
    let mut all = Vec::from_iter((0..COMMANDS / PIPELINE).map(|_| Pipeline::default()));
    for pipeline in &mut all {
        for line in (0..PIPELINE).map(|_| (workload.command)(rng.next_u64())) {
            push_command(&mut pipeline.bytes, &Vec::from_iter(line.split(' ')));
            pipeline.reply_lines += if line.starts_with("GET") { 2 } else { 1 };
        }
    }
    all
}

struct Connection {
    stream: TcpStream,
    /// The lines that its last request still lacks; `None` for a listener.
    missing_lines: Option<usize>,
}

impl Connection {
    /// Reads all that has arrived. Returns whether that completes a request.
    fn receive(&mut self, buffer: &mut [u8]) -> Result<bool> {
        while self.missing_lines != Some(0) {
            let count = match self.stream.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                other => other?,
            };
            ensure!(count > 0, "the server has closed a connection");

            // No good reply has a minus sign.
            let bytes = &buffer[..count];
            ensure!(!bytes.contains(&b'-'), "the server has replied {}", bytes.escape_ascii());
            if let Some(missing) = &mut self.missing_lines {
                *missing -= bytes.iter().filter(|byte| **byte == b'\n').count();
            }
        }
        Ok(true)
    }
}

/// Opens the connections of the thread with this index, and sends their first commands.
fn connect(
    port: u16,
    workload: &Workload,
    index: usize,
    threads: usize,
) -> Result<Vec<Connection>> {
    let open = |line: &str, missing_lines| {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.write_all(format!("{line}\r\n").as_bytes())?;
        stream.set_nonblocking(true)?;
        Ok(Connection { stream: TcpStream::from_std(stream), missing_lines })
    };

    let mut listener = workload.listener.to_owned();
    if listener == "SUBSCRIBE" {
        listener.extend((index as u64..CHANNELS).step_by(threads).map(|n| format!(" channel:{n}")));
    }
    let listener = (!listener.is_empty()).then(|| open(&listener, None));
    (0..CONNECTIONS).map(|_| open(workload.greeting, Some(1))).chain(listener).collect()
}

/// Sends pipelines until `is_over`, and counts their commands. Returns the share of the time in
/// which this thread was busy.
fn drive(
    mut connections: Vec<Connection>,
    pipelines: &[Pipeline],
    sent: &AtomicU64,
    is_over: &AtomicBool,
) -> Result<f64> {
    let began = Instant::now();
    let mut poll = Poll::new()?;
    for (at, connection) in connections.iter_mut().enumerate() {
        poll.registry().register(&mut connection.stream, Token(at), Interest::READABLE)?;
    }

    let mut events = Events::with_capacity(connections.len());
    let mut buffer = vec![0; 64 << 10];
    let mut pipelines = pipelines.iter().cycle();
    while !is_over.load(Relaxed) {
        poll.poll(&mut events, Some(Duration::from_millis(10)))?;
        for event in &events {
            let connection = &mut connections[event.token().0];
            if connection.receive(&mut buffer)?
                && let Some(pipeline) = pipelines.next()
            {
                connection.stream.write_all(&pipeline.bytes)?;
                connection.missing_lines = Some(pipeline.reply_lines);
                sent.fetch_add(PIPELINE as u64, Relaxed);
            }
        }
    }

    let busy = Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?);
    Ok(busy.div_duration_f64(began.elapsed()))
}

/// The rates at which some totals grow, over so many seconds after the warm-up.
fn rates_of<const N: usize>(
    totals: impl Fn() -> Result<[u64; N]>,
    seconds: f64,
) -> Result<[f64; N]> {
    thread::sleep(WARM_UP);
    let before = totals()?;
    let began = Instant::now();

    thread::sleep(Duration::from_secs_f64(seconds));
    let after = totals()?;
    let elapsed_s = began.elapsed().as_secs_f64();
    Ok(std::array::from_fn(|at| (after[at] - before[at]) as f64 / elapsed_s))
}

/// Runs a workload against a server with so many threads.
pub(super) fn measure(
    setup: &Setup,
    workload: &Workload,
    pipelines: &[Pipeline],
    threads: usize,
    seconds: f64,
) -> Result<Point> {
    let server = &setup.primary;
    let port = server.port();
    let synchronizations = setup.synchronizations();
    let is_over = &AtomicBool::new(false);
    let sent = Vec::from_iter((0..threads).map(|_| CachePadded(AtomicU64::new(0))));
    let totals = || {
        let commands = sent.iter().map(|it| it.load(Relaxed)).sum();
        Ok([commands, machine::cpu_ns(server.pid())?, machine::busy_ns()?])
    };

    let (rates, busiest) = thread::scope(|scope| {
        let shares = pipelines.chunks(pipelines.len() / threads).zip(&sent).enumerate();
        let drivers = Vec::from_iter(shares.map(|(index, (own, sent))| {
            scope.spawn(move || drive(connect(port, workload, index, threads)?, own, sent, is_over))
        }));
        let rates = rates_of(totals, seconds);
        is_over.store(true, Relaxed);

        let mut busiest: f64 = 0.0;
        for driver in drivers {
            busiest = busiest.max(driver.join().map_err(|_| anyhow!("the generator has failed"))??);
        }
        anyhow::Ok((rates?, busiest))
    })?;

    let [rate, server_ns, machine_ns] = rates;
    let cores_left = ochre_os::thread::cpus() as f64 - (machine_ns - server_ns) / 1e9;
    let doubts = [
        ("resync", setup.synchronizations() != synchronizations),
        ("generator", busiest > SATURATED),
        ("machine", cores_left < threads as f64),
    ];
    let doubt = doubts.into_iter().find_map(|(name, holds)| holds.then_some(name));
    Ok(Point { rate, cores: server_ns / 1e9, doubt })
}
