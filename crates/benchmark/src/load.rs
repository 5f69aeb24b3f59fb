//! Sends a test's requests, and measures the time until each reply.
//!
//! Each thread polls its share of the clients. A client has one batch in flight: `-P` sequences of
//! requests. It takes the numbers of its requests from a counter that all threads share, so the
//! total is exact, up to the length of a sequence. With `--rps`, request number N is planned for
//! N / rate seconds after the start. It is sent no earlier, and its latency counts from then.

use std::io::{IsTerminal, stdout};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use hdrhistogram::Histogram;
use ochre_base::rng::Rng;
use ochre_cli::connection::{Connection, broken};
use ochre_cli::out;
use ochre_cli::words::text;
use ochre_resp::parse::Value;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::Node;
use crate::options::{Options, ReadFrom};
use crate::suite::Test;
use crate::template::{Counters, Template};

/// Maximum wait for a socket, after which a thread checks the clock and the other threads.
const TICK: Duration = Duration::from_millis(250);

/// The highest latency that the histogram distinguishes, in microseconds: an hour.
const LATENCY_MAX_US: u64 = 3_600_000_000;

pub(crate) struct Outcome {
    /// Latencies in microseconds, one for each reply.
    pub(crate) latencies: Histogram<u64>,
    pub(crate) time: Duration,
}

/// One phase of a test: its warm-up, or its measurement.
struct Phase<'a> {
    options: &'a Options,
    test: &'a Test,
    template: &'a Template,
    counters: Counters,
    started: Instant,
    /// The time at which the phase ends; `None` if it ends after a number of requests.
    end: Option<Instant>,
    issued: AtomicU64,
    has_failed: AtomicBool,
}

struct Client<'a> {
    node: &'a Node,
    connection: Connection,
    rng: Rng,
    /// The batch that waits for its planned start.
    request: Vec<u8>,
    /// Replies that the current batch still lacks.
    awaited: usize,
    /// The start of the current batch, actual or planned.
    since: Instant,
}

fn connect(options: &Options, node: &Node) -> Result<Connection> {
    let mut connection = node.target.connect()?;
    // A server that does not read while its replies pile up would block a write for ever.
    connection.client.stream().socket().set_write_timeout(Some(Duration::from_secs(60)))?;
    if options.tracks {
        connection.ask_line("CLIENT TRACKING on")?;
    }
    if options.read_from != ReadFrom::Primaries {
        connection.ask_line("READONLY")?;
    }
    Ok(connection)
}

pub(crate) fn run(options: &Options, nodes: &[Node], test: &Test) -> Result<Outcome> {
    let mut seeds = Rng::new(options.seed);
    let mut clients = Vec::new();
    for node in nodes.iter().cycle().take(options.clients) {
        clients.push(Client {
            node,
            connection: connect(options, node)?,
            rng: Rng::new(seeds.next_u64()),
            request: Vec::new(),
            awaited: 0,
            since: Instant::now(),
        });
    }

    let template = &Template::new(options, &test.requests);
    let mut run = |duration: Option<Duration>| {
        let started = Instant::now();
        let counters = Counters::default();
        let end = duration.map(|time| started + time);
        let issued = AtomicU64::new(0);
        let has_failed = AtomicBool::new(false);
        Phase { options, test, template, counters, started, end, issued, has_failed }
            .run(&mut clients)
    };

    if !options.warmup.is_zero() {
        run(Some(options.warmup))?;
    }
    run(options.duration)
}

impl Phase<'_> {
    fn run(&self, clients: &mut [Client<'_>]) -> Result<Outcome> {
        let mut latencies = Histogram::new_with_bounds(1, LATENCY_MAX_US, self.options.precision)?;
        let share = clients.len().div_ceil(self.options.threads.max(1));
        let results = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (index, clients) in clients.chunks_mut(share).enumerate() {
                let own = latencies.clone();
                threads.push(scope.spawn(move || {
                    let result = self.serve(clients, own, index == 0);
                    if result.is_err() {
                        // This stops the other threads.
                        self.has_failed.store(true, Ordering::Relaxed);
                    }
                    result
                }));
            }
            Vec::from_iter(threads.into_iter().map(|thread| thread.join()))
        });
        let time = self.started.elapsed();
        for result in results {
            latencies.add(result.map_err(|_| anyhow!("A thread has failed"))??)?;
        }
        Ok(Outcome { latencies, time })
    }

    fn serve(
        &self,
        clients: &mut [Client<'_>],
        mut latencies: Histogram<u64>,
        shows_progress: bool,
    ) -> Result<Histogram<u64>> {
        let shows_progress = shows_progress && !self.options.is_csv && stdout().is_terminal();
        let mut shown = Instant::now();
        let mut ready = Vec::new();

        for client in clients.iter_mut() {
            self.issue(client, Instant::now())?;
        }

        while clients.iter().any(|client| client.awaited > 0)
            && !self.has_failed.load(Ordering::Relaxed)
        {
            let now = Instant::now();
            let mut wait = TICK;
            for client in clients.iter_mut().filter(|client| !client.request.is_empty()) {
                client.send_if_due(now)?;
                wait = wait.min(client.since.saturating_duration_since(now));
            }

            let streams = clients.iter().map(|client| client.connection.client.stream());
            let mut sockets =
                Vec::from_iter(streams.map(|stream| PollFd::new(stream, PollFlags::IN)));
            rustix::io::retry_on_intr(|| {
                poll(&mut sockets, Timespec::try_from(wait).ok().as_ref())
            })?;
            ready.clear();
            ready.extend(sockets.iter().map(|socket| !socket.revents().is_empty()));

            // One time for all, so that handling one client does not count against the next.
            let now = Instant::now();
            for (client, _) in clients.iter_mut().zip(&ready).filter(|(_, is_ready)| **is_ready) {
                if client.receive(now, &mut latencies)? {
                    self.finish_batch(client)?;
                }
            }

            if shows_progress && now - shown >= TICK {
                let count = self.issued.load(Ordering::Relaxed);
                let seconds = (now - self.started).as_secs_f64();
                out::styled(&format!(
                    "\r\x1b[K{count} requests, {:.0} a second",
                    count as f64 / seconds
                ));
                shown = now;
            }
        }

        out::styled(if shows_progress { "\r\x1b[K" } else { "" });
        Ok(latencies)
    }

    fn finish_batch(&self, client: &mut Client<'_>) -> Result<()> {
        if !self.options.keeps_alive {
            client.connection = connect(self.options, client.node)?;
        }
        self.issue(client, Instant::now())
    }

    /// Gives a client its next batch, unless the phase is over.
    fn issue(&self, client: &mut Client<'_>, now: Instant) -> Result<()> {
        let options = self.options;
        let length = self.test.requests.len();
        let first = self.issued.fetch_add((length * options.pipeline) as u64, Ordering::Relaxed);
        client.since = match options.rate {
            0 => now,
            rate => self.started + Duration::from_secs_f64(first as f64 / rate as f64),
        };

        let sequences = match self.end {
            Some(end) if client.since.max(now) >= end => 0,
            Some(_) => options.pipeline,
            None => options
                .requests
                .saturating_sub(first)
                .div_ceil(length as u64)
                .min(options.pipeline as u64) as usize,
        };

        for _ in 0..sequences {
            self.template.append(
                options,
                &self.counters,
                &client.node.slots,
                &mut client.rng,
                &mut client.request,
            );
        }

        client.awaited = sequences * length;
        client.send_if_due(now)
    }
}

impl Client<'_> {
    fn send_if_due(&mut self, now: Instant) -> Result<()> {
        if now >= self.since && !self.request.is_empty() {
            self.connection.client.send(&self.request).map_err(broken)?;
            self.request.clear();
        }
        Ok(())
    }

    /// Reads the available replies. Returns whether the batch is complete.
    fn receive(&mut self, now: Instant, latencies: &mut Histogram<u64>) -> Result<bool> {
        let client = &mut self.connection.client;
        let mut count = 0;
        // Under TLS, the readable bytes may be no reply, and a read may leave some behind.
        while client.receive(Duration::from_millis(1)).map_err(broken)?
            && client.stream().has_buffered()
        {}
        while let Some(reply) = client.received_reply().map_err(broken)? {
            if let Some(error) = reply.error() {
                bail!("Error from server: {}", text(error));
            }
            count += usize::from(!matches!(reply, Value::Push(_)));
        }
        let count = count.min(self.awaited);
        if count > 0 {
            let time = now.saturating_duration_since(self.since);
            latencies.saturating_record_n(time.as_micros() as u64, count as u64);
        }
        self.awaited -= count;
        Ok(count > 0 && self.awaited == 0)
    }
}
