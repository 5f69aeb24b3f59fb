//! CPU time and latency at fixed request rates, from a light load to saturation.
//!
//! Requests are planned at even intervals, and each takes a free connection of a pool. Latency counts
//! from the planned time, so a server that stalls pays for the requests that could not be sent.
//! The generator polls without sleeping, and so takes one core.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use ochre_resp::parse::ReplyParser;
use ochre_resp::push_command;
use ochre_testkit::Server;

use crate::chart::{self, Panel};
use crate::load::polled;
use crate::machine;
use crate::options::{CONTESTANTS, Options};
use crate::report::{self, Table};
use crate::stats::{self, median, quantile};

const WORKLOADS: [&str; 5] = ["cache", "queue", "limiter", "jobs", "sessions"];
/// The rates, as shares of the capacity of Redis on one thread.
const SHARES: [f64; 6] = [0.05, 0.1, 0.25, 0.5, 0.75, 1.25];
const CONNECTIONS: usize = 64;
const KEYS: usize = 2000;
/// Time after the last request at which a missing reply fails the run, in seconds.
const TIMEOUT_S: f64 = 10.0;

const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) \
    if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n";
const JOB: &str = "local id = redis.call('INCR', KEYS[1]) \
    redis.call('HSET', KEYS[1] .. id % 1000, 'data', ARGV[1]) return id";

const NOTES: &str = "The load comes from the benchmark's own generator, on 64 connections without \
    pipelines. It takes one core. Each cell has the medians of the CPU microseconds a request, and of \
    the p99 latency in microseconds, counted from the planned time of sending. The last rate is 1.25 \
    times the measured capacity of Redis on one thread, which the generator may limit. A session \
    connects, reads a key, and disconnects. The row `idle` has CPU microseconds a second. The chart \
    shows the planned rates, and its axes are logarithmic.\n";

/// The result of one run.
#[derive(Debug, Clone, Copy)]
struct Point {
    /// Replies a second.
    rate: f64,
    cpu_us: f64,
    p99_us: f64,
}

/// Runs the comparison.
pub(crate) fn run(options: &Options) -> Result<()> {
    if !WORKLOADS.into_iter().chain(["idle"]).any(|name| options.wants(name)) {
        return Ok(());
    }
    let (names, servers) = start_servers(options)?;
    let columns = ["Workload", "Planned req/s"].into_iter().chain(names.iter().map(String::as_str));
    let mut table = Table::new(&Vec::from_iter(columns));
    let mut panels = Vec::new();

    if options.wants("idle") {
        table.row(&idle_row(&servers)?);
    }
    for workload in WORKLOADS.into_iter().filter(|name| options.wants(name)) {
        let requests = prepare(&servers, workload);
        let redis_on_one_thread = &servers[2];
        let mut capacity: f64 = 0.0;
        for _ in 0..options.pairs {
            let point = measure(redis_on_one_thread, &requests, f64::INFINITY, options.seconds)?;
            capacity = capacity.max(point.rate);
        }

        let mut rows = Vec::new();
        for rate in SHARES.map(|share| share * capacity) {
            let points = take_turns(options, &servers, &requests, rate)?;
            let mut cells = vec![workload.to_owned(), format!("{rate:.0}")];
            cells.extend(points.iter().map(|it| format!("{:.1}; {:.0}", it.cpu_us, it.p99_us)));
            table.row(&cells);
            rows.push((rate, points));
        }

        let panel = |title: &str, of: fn(&Point) -> f64| {
            let line = |at: usize| rows.iter().map(|(rate, row)| (*rate, of(&row[at]))).collect();
            Panel {
                title: format!("{workload}: {title}"),
                x_unit: "/s",
                lines: (0..servers.len()).map(line).collect(),
            }
        };
        panels.push(panel("CPU µs a request", |it| it.cpu_us));
        panels.push(panel("p99 latency in µs", |it| it.p99_us));
    }

    let chart = chart::lines_svg(&names, &panels);
    report::write(options, "rates", "Fixed rates", &table, NOTES, &chart)
}

/// Runs each workload on Ochre alone, from a light load to saturation.
pub(crate) fn train(options: &Options) -> Result<()> {
    let servers = [Server::start(&options.ochre, &[])];
    for workload in WORKLOADS {
        println!("{workload}");
        let requests = prepare(&servers, workload);
        // A light load runs few requests, and its path would otherwise look cold.
        for (rate, length) in [(5_000.0, 4.0), (20_000.0, 8.0), (f64::INFINITY, 4.0)] {
            measure(&servers[0], &requests, rate, length * options.seconds)?;
        }
    }
    Ok(())
}

/// Measures the CPU microseconds a second of servers without a request.
fn idle_row(servers: &[Server]) -> Result<Vec<String>> {
    const SECONDS: u64 = 5;
    let cpu_ns = || servers.iter().map(|it| machine::cpu_ns(it.pid())).collect::<Result<Vec<_>>>();

    let before_ns = cpu_ns()?;
    std::thread::sleep(Duration::from_secs(SECONDS));

    let mut cells = vec!["idle".to_owned(), "0".to_owned()];
    for (after_ns, before_ns) in cpu_ns()?.into_iter().zip(before_ns) {
        cells.push(((after_ns - before_ns) / 1000 / SECONDS).to_string());
    }
    Ok(cells)
}

/// Starts Ochre, Redis and Valkey, each with one I/O thread and with several.
fn start_servers(options: &Options) -> Result<(Vec<String>, Vec<Server>)> {
    let programs = options.contestants()?;
    let several = ochre_os::thread::cpus().clamp(2, 8).to_string();

    let mut servers = Vec::new();
    for (name, program) in CONTESTANTS.iter().zip(&programs) {
        for threads in ["1", &several] {
            let server = Server::start(program, &["--io-threads", threads]);
            servers.push((format!("{name}, io-threads {threads}"), server));
        }
    }
    Ok(servers.into_iter().unzip())
}

/// The requests of a workload.
struct Requests {
    encoded: Vec<Vec<u8>>,
    /// Each request has a new connection.
    reconnects: bool,
}

/// Loads the keys and the script of a workload.
fn prepare(servers: &[Server], workload: &str) -> Requests {
    let value = "v".repeat(500);
    let script = if workload == "jobs" { JOB } else { LIMITER };
    let mut sha = String::new();
    for mut client in servers.iter().map(Server::client) {
        let reply = client.cmd(&["SCRIPT", "LOAD", script]);
        sha = String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned();
        for n in 0..KEYS {
            client.cmd(&["SET", &format!("key:{n}"), &value]);
        }
    }

    let request = |n: usize| {
        let line = match workload {
            "cache" if n.is_multiple_of(8) => format!("SET key:{n} {value} EX 600"),
            "cache" | "sessions" => format!("GET key:{n}"),
            "queue" if n.is_multiple_of(2) => "BRPOP queue 0".to_owned(),
            "queue" => format!("LPUSH queue {value}"),
            "limiter" => format!("EVALSHA {sha} 1 rate:{n}"),
            _ => format!("EVALSHA {sha} 1 job {value}"),
        };
        let mut bytes = Vec::new();
        push_command(&mut bytes, &Vec::from_iter(line.split(' ')));
        bytes
    };
    Requests { encoded: (0..KEYS).map(request).collect(), reconnects: workload == "sessions" }
}

/// Measures all servers in turn at one rate, and returns the medians of each.
fn take_turns(
    options: &Options,
    servers: &[Server],
    requests: &Requests,
    rate: f64,
) -> Result<Vec<Point>> {
    let runs = stats::take_turns(options.pairs, servers.len(), |at| {
        measure(&servers[at], requests, rate, options.seconds)
    })?;

    let medians = |runs: &Vec<Point>| {
        let middle = |of: fn(&Point) -> f64| median(&Vec::from_iter(runs.iter().map(of)));
        Point {
            rate: middle(|it| it.rate),
            cpu_us: middle(|it| it.cpu_us),
            p99_us: middle(|it| it.p99_us),
        }
    };
    Ok(runs.iter().map(medians).collect())
}

/// A connection of the pool.
struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
    /// The planned time of its request, in seconds since the start of the run.
    planned_s: f64,
}

impl Connection {
    fn open(server: &Server, poll: &Poll, index: usize) -> Result<Self> {
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", server.port()))?;
        // The server's work for the pool's connections is not to be measured.
        stream.write_all(b"PING\r\n")?;
        stream.read_exact(&mut [0; "+PONG\r\n".len()])?;
        Self::new(stream, poll, index)
    }

    fn new(stream: std::net::TcpStream, poll: &Poll, index: usize) -> Result<Self> {
        let stream = polled(stream, poll, Token(index), Interest::READABLE)?;
        Ok(Self { stream, input: Vec::new(), planned_s: 0.0 })
    }

    /// Reads once, and returns whether the reply is complete. Each reply fits the buffer.
    fn receive(&mut self) -> Result<bool> {
        let mut buffer = [0; 1024];
        let count = match self.stream.read(&mut buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(false),
            other => other?,
        };
        self.input.extend_from_slice(&buffer[..count]);

        let (_, reply) = ReplyParser::new(Default::default()).next(&self.input)?;
        let Some(reply) = reply else { return Ok(false) };
        ensure!(reply.error().is_none(), "the server has replied {reply:?}");
        self.input.clear();
        Ok(true)
    }
}

/// Sends `rate` requests a second for `seconds`, and waits for their replies.
fn measure(server: &Server, requests: &Requests, rate: f64, seconds: f64) -> Result<Point> {
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(CONNECTIONS);
    let pool = (0..CONNECTIONS).map(|index| Connection::open(server, &poll, index));
    let mut pool = pool.collect::<Result<Vec<_>>>()?;
    let mut free = VecDeque::from_iter(0..CONNECTIONS);

    let mut latencies_us = Vec::new();
    let mut sent = 0;
    let cpu_before_ns = machine::cpu_ns(server.pid())?;
    let began = Instant::now();
    let now_s = || began.elapsed().as_secs_f64();

    while now_s() < seconds || latencies_us.len() < sent {
        ensure!(now_s() < seconds + TIMEOUT_S, "{} does not reply", server.name());

        // Requests go out in pairs, so that each BRPOP gets its LPUSH.
        while sent as f64 / rate <= now_s()
            && (now_s() < seconds || sent % 2 == 1)
            && let Some(index) = free.pop_front()
        {
            if requests.reconnects {
                let stream = std::net::TcpStream::connect(("127.0.0.1", server.port()))?;
                pool[index] = Connection::new(stream, &poll, index)?;
            }
            pool[index].planned_s = sent as f64 / rate;
            pool[index].stream.write_all(&requests.encoded[sent % KEYS])?;
            sent += 1;
        }

        poll.poll(&mut events, Some(Duration::ZERO))?;
        if events.is_empty() {
            // The kernel may have woken the server on this core.
            std::thread::yield_now();
        }
        for Token(index) in events.iter().map(mio::event::Event::token) {
            if pool[index].receive()? {
                latencies_us.push(1e6 * (now_s() - pool[index].planned_s));
                free.push_back(index);
            }
        }
    }

    let cpu_us = (machine::cpu_ns(server.pid())? - cpu_before_ns) as f64 / 1000.0 / sent as f64;
    Ok(Point { rate: sent as f64 / now_s(), cpu_us, p99_us: quantile(&latencies_us, 0.99) })
}
