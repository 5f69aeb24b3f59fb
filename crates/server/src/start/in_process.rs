//! `ochre-server --in-process`: the engine without sockets, from one thread or several, for the benchmarks.
//! Only a server built with the feature `in-process` has this mode.
//!
//! Each thread acts as both client and event loop. It copies pre-encoded requests into a read
//! buffer and runs them through the same entry point as socket input. The benchmark therefore
//! measures parsing, locking, execution and reply encoding, without the kernel. One result line
//! goes to stdout.
//!
//! The `grow` workload inserts a given number of keys one by one and reports the distribution of
//! CPU time per insert. For comparison, it also times faulting in the same amount of fresh memory.

#![expect(clippy::disallowed_methods, reason = "a benchmark runs on real threads")]

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_base::rng::Rng;
use ochre_config::{Config, Environment, Settings, Value, table};
use ochre_engine::engine::Engine;
use ochre_engine::request::batch::process;
use ochre_engine::session::Session;
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::worker::Worker;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_resp::{Output, Parser, push_command};
use rustix::time::{ClockId, clock_gettime};

use crate::event_loop::Shared;
use crate::process::huge_pages::HugePages;
use crate::process::supervise::Manager;
use crate::start::running::{Parts, assemble};

/// Number of distinct keys.
const KEYS: u64 = 1_000_000;
/// Commands per pipelined batch.
const BATCH: usize = 16;
/// Number of pre-encoded batches per thread.
const BATCHES: usize = 4096;
/// Size of each value, in bytes.
const VALUE: usize = 32;
/// Batches between deadline checks.
const ROUND: usize = 64;

/// Size of a memory page, in bytes.
const PAGE: usize = 4096;

/// A script of three calls on its declared keys.
const SCRIPT: &str = "redis.call('set', KEYS[1], ARGV[1]) redis.call('incr', KEYS[2]) \
                      return redis.call('get', KEYS[1])";

/// The workload that each thread runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workload {
    /// Alternating GET and SET of random keys.
    Uniform,
    /// SET of random keys, with the replication log on.
    Logged,
    /// INCR of one key.
    Hot,
    /// MSET of ten keys.
    Mset,
    /// EVAL of a script on two keys that it declares.
    Script,
}

/// Runs the workload that the arguments name.
pub(crate) fn run(args: &[OsString]) -> ExitCode {
    let words: Vec<&str> = args.iter().filter_map(|arg| arg.to_str()).collect();
    let result = match words[..] {
        ["grow", keys] => keys.parse().map_err(anyhow::Error::from).and_then(grow),
        [name, threads, seconds] => measure(name, threads, seconds),
        _ => Err(anyhow::anyhow!(
            "--in-process (uniform|logged|hot|mset|script) THREADS SECONDS, or --in-process grow KEYS"
        )),
    };
    match result {
        Ok(line) => {
            println!("{line}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// An engine with `threads` loops, none of which runs.
fn engine(threads: usize) -> anyhow::Result<Parts> {
    let dir = std::env::temp_dir();
    let mut config = Config::new(&Environment { cores: threads, dir });
    config.replace(const { table::id("io-threads") }, Value::Int(threads as i64));
    let settings = Settings::of(&config);
    // Match the server's default.
    HugePages::begin();
    assemble(config, &settings, &Manager::Nobody, false)
}

/// A benchmark client that runs its own commands on the engine.
struct Driver {
    engine: &'static Engine,
    shared: &'static Shared,
    worker: Box<Worker>,
    session: Box<Session>,
    parser: Parser,
    out: Output,
    input: Vec<u8>,
}

impl Driver {
    fn new(parts: &Parts, index: usize) -> Self {
        let lazy_free = LazyFree::inline();
        Self {
            engine: parts.engine,
            shared: parts.shared,
            worker: Worker::new(parts.engine, index as u16, lazy_free, parts.seed ^ index as u64),
            session: Session::new(ClientInfo::internal().into(), true),
            parser: Parser::new(),
            out: Output::default(),
            input: Vec::new(),
        }
    }

    /// Runs requests and discards their replies. Exits on an error reply, which would distort the
    /// measurement.
    fn run(&mut self, requests: &[u8]) {
        self.input.clear();
        self.input.extend_from_slice(requests);
        let worker = &mut self.worker;
        let session = &mut self.session;
        process(self.engine, worker, session, &mut self.parser, &mut self.input, &mut self.out);
        let replies = self.out.plain().unwrap_or_default();
        assert!(!replies.starts_with(b"-"), "{}", String::from_utf8_lossy(replies));
        let pending = self.out.pending();
        self.out.advance(pending);
    }

    fn begin_iteration(&mut self) {
        self.worker.begin_iteration(self.engine, self.shared.clock.now());
    }
}

fn measure(name: &str, threads: &str, seconds: &str) -> anyhow::Result<String> {
    let workload = match name {
        "uniform" => Workload::Uniform,
        "logged" => Workload::Logged,
        "hot" => Workload::Hot,
        "mset" => Workload::Mset,
        "script" => Workload::Script,
        _ => anyhow::bail!("no workload is called {name}"),
    };
    let threads: usize = threads.parse()?;
    let time = Duration::from_secs_f64(seconds.parse()?);
    anyhow::ensure!((1..=64).contains(&threads), "1 to 64 threads");

    let parts = engine(threads)?;
    let mut filler = Driver::new(&parts, 0);
    filler.begin_iteration();
    let value = [b'x'; VALUE];
    for key in 0..KEYS {
        filler.run(&request(&[b"SET", &key_name(key), &value]));
    }

    if workload == Workload::Logged {
        parts.engine.log.turn_on();
    }

    let ready = Barrier::new(threads + 1);
    let stop = AtomicBool::new(false);
    let parts = &parts;
    let ready = &ready;
    let stop = &stop;
    let (commands, cpu_ns, elapsed) = std::thread::scope(|scope| {
        let mut handles = Vec::new();
        for index in 0..threads {
            let drive = move || drive(parts, index, workload, ready, stop);
            handles.push(std::thread::Builder::new().spawn_scoped(scope, drive)?);
        }

        ready.wait();
        let began = parts.shared.clock.ticks_ns();
        std::thread::sleep(time);
        stop.store(true, Ordering::Relaxed);

        let mut commands = 0;
        let mut cpu_ns = 0;
        for handle in handles {
            let done = handle.join().map_err(|_| anyhow::anyhow!("a thread failed"))?;
            commands += done.0;
            cpu_ns += done.1;
        }
        anyhow::Ok((commands, cpu_ns, parts.shared.clock.ticks_ns() - began))
    })?;

    Ok(format!(
        "commands_per_s={:.0} cpu_ns_per_command={:.1}",
        commands as f64 * 1e9 / elapsed as f64,
        cpu_ns as f64 / commands as f64
    ))
}

/// Runs one thread's workload. Returns the command count and the CPU time used.
fn drive(
    parts: &Parts,
    index: usize,
    workload: Workload,
    ready: &Barrier,
    stop: &AtomicBool,
) -> (u64, u64) {
    let mut rng = Rng::new(parts.seed ^ (index as u64 + 1));
    let batches: Vec<Vec<u8>> = (0..BATCHES).map(|_| batch(workload, &mut rng)).collect();
    let mut driver = Driver::new(parts, index);
    driver.begin_iteration();
    ready.wait();

    let mut commands = 0;
    let began = thread_ns();
    'work: loop {
        for round in batches.chunks(ROUND) {
            driver.begin_iteration();
            for requests in round {
                driver.run(requests);
            }
            commands += (round.len() * BATCH) as u64;
            if stop.load(Ordering::Relaxed) {
                break 'work;
            }
        }
    }
    (commands, thread_ns() - began)
}

fn batch(workload: Workload, rng: &mut Rng) -> Vec<u8> {
    let value = [b'y'; VALUE];
    let mut requests = Vec::new();
    for i in 0..BATCH {
        let mut key = || key_name(rng.below(KEYS));
        let one = match workload {
            Workload::Uniform if i % 2 == 0 => request(&[b"GET", &key()]),
            Workload::Uniform | Workload::Logged => request(&[b"SET", &key(), &value]),
            Workload::Hot => request(&[b"INCR", b"counter"]),
            Workload::Mset => {
                let keys: Vec<_> = (0..10).map(|_| key()).collect();
                let mut words: Vec<&[u8]> = vec![b"MSET"];
                for key in keys.iter() {
                    words.extend([&key[..], &value]);
                }
                request(&words)
            }
            Workload::Script => {
                let counter = [&b"n"[..], &key()].concat();
                request(&[b"EVAL", SCRIPT.as_bytes(), b"2", &key(), &counter, &value])
            }
        };
        requests.extend_from_slice(&one);
    }
    requests
}

/// Faults in `bytes` of fresh memory. Returns the number of pages that took over 200 us of CPU
/// time, and the maximum in nanoseconds.
fn touch(bytes: usize) -> (u64, u64) {
    let mut memory = vec![0u8; bytes];
    let mut over = 0;
    let mut longest = 0;
    for page in memory.chunks_mut(PAGE) {
        let began = thread_ns();
        page[0] = 1;
        let took = thread_ns() - began;
        over += u64::from(took > 200_000);
        longest = longest.max(took);
    }
    // Keep the writes from being optimized away.
    std::hint::black_box(&memory);
    (over, longest)
}

/// Inserts keys one by one and reports per-insert CPU time and memory use.
fn grow(keys: u64) -> anyhow::Result<String> {
    let parts = engine(1)?;
    let mut driver = Driver::new(&parts, 0);
    let value = [b'x'; VALUE];
    // A histogram of insert times with power-of-two microsecond buckets, and the maximum.
    let mut below = [0u64; 24];
    let mut longest = 0;
    let mut over = 0u64;
    let mut peak = 0;

    for key in 0..keys {
        let one = request(&[b"SET", &key_name(key), &value]);
        if key.is_multiple_of(1024) {
            driver.begin_iteration();
            peak = peak.max(ochre_base::memory::used());
        }

        let began = thread_ns();
        driver.run(&one);
        let took = thread_ns() - began;
        below[(64 - (took / 1000).leading_zeros() as usize).min(23)] += 1;
        longest = longest.max(took);
        over += u64::from(took > 200_000);
    }

    let settled = ochre_base::memory::used();
    let (bare_over, bare_longest) = touch(settled);
    let shown: Vec<String> = below
        .iter()
        .enumerate()
        .filter(|(_, count)| **count > 0)
        .map(|(power, count)| format!("<{}us:{count}", 1u64 << power))
        .collect();
    Ok(format!(
        "keys={keys} longest_us={} over_200us={over} bare_longest_us={} bare_over_200us={bare_over} \
         peak_used={peak} settled_used={settled} {}",
        longest / 1000,
        bare_longest / 1000,
        shown.join(" ")
    ))
}

fn key_name(key: u64) -> [u8; 16] {
    let mut name = *b"key:000000000000";
    let mut rest = key;
    for digit in name[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    name
}

fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    push_command(&mut bytes, words);
    bytes
}

/// CPU time of the calling thread.
fn thread_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
