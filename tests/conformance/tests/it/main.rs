//! Black-box tests: anything seen through a socket.
//!
//! One binary, with one directory for each subject. A regression test goes to the module of its
//! subject, like any other test.
//!
//! | directory | subject |
//! |---|---|
//! | [`types`] | commands on values |
//! | [`modules`] | JSON, search, vector sets, time series, arrays |
//! | [`keys`] | commands on keys of any type, expiry, eviction |
//! | [`clients`] | connections, ACLs, TLS, blocking, Pub/Sub, transactions, client libraries |
//! | [`scripts`] | Lua scripts and functions |
//! | [`persistence`] | snapshots, the append-only file, crashes, backups |
//! | [`replication`] | primaries and replicas |
//! | [`sentinel`] | sentinels and their failovers |
//! | [`cluster`] | cluster mode |
//! | [`process`] | startup, shutdown, configuration, introspection |
//! | [`observability`] | the recorder, metrics, the console |
//! | [`concurrency`] | guarantees while many clients run at once |
//! | [`peers`] | compatibility with Redis and Valkey as a whole |
//!
//! Most tests are scripts (see `ochre_testkit::oracle`) that run against Ochre and Redis 8.8, or
//! Redis Stack for its modules. They compare reply by reply, in RESP2 and RESP3, and for both encodings
//! of a type. `cargo test` reads the reference's replies from `transcripts/`. Lines with `==>` pin a
//! reply. `ochre_testkit::tier` says what a test does that needs a real peer.
#![forbid(unsafe_code)]

/// Runs the rest of the test on simulated time: see `ochre_testkit::simulation`.
macro_rules! simulate {
    () => {
        if !ochre_testkit::simulation::enter(ochre_server::run_program_with) {
            return;
        }
    };
}

mod clients;
mod cluster;
mod concurrency;
mod keys;
mod modules;
mod newer;
mod observability;
mod peers;
mod persistence;
mod process;
mod replication;
mod scripts;
mod sentinel;
mod support;
mod types;

use ochre_testkit::oracle::{Pair, Resp};
use ochre_testkit::{Client, Program};

/// Simulated servers count their memory through it.
#[global_allocator]
static ALLOCATOR: ochre_server::Allocator = ochre_server::Allocator;

/// The server that judges the default of `compat`.
const REDIS: Program = Program::Redis("redis88");

/// Directives that make every collection leave its packed form at once.
const TINY: &[(&str, &str)] = &[
    ("hash-max-listpack-entries", "1"),
    ("hash-max-listpack-value", "1"),
    ("set-max-intset-entries", "1"),
    ("zset-max-listpack-entries", "1"),
    ("zset-max-listpack-value", "1"),
    ("list-max-listpack-size", "2"),
    ("stream-node-max-entries", "2"),
];

/// Pairs Ochre with Redis 7.0 or its transcript.
fn redis7_pair(options: &[&str]) -> Pair {
    recorded_pair(&Program::Redis7, options)
}

/// The options with which Ochre answers as this server does.
fn compat_of(reference: &Program) -> &'static [&'static str] {
    match reference {
        Program::Redis7 => &["--compat", "redis-7.0"],
        Program::Redis("redis72" | "redis-stack") => &["--compat", "redis-7.2"],
        Program::Valkey9 => &["--compat", "valkey-9"],
        _ => &[],
    }
}

/// Pairs Ochre with a reference server or its transcript.
fn recorded_pair(reference: &Program, options: &[&str]) -> Pair {
    Pair::recorded(reference, options, compat_of(reference))
}

/// Pairs Ochre's defaults with Redis 8.8 or its transcript.
fn redis_pair(options: &[&str]) -> Pair {
    recorded_pair(&REDIS, options)
}

/// Runs a script in both protocols with the default thresholds.
fn check(script: &str) {
    let mut pair = redis_pair(&[]);
    both_protocols(&mut pair, script, "");
    pair.finish();
}

/// Runs a script in both protocols, with the default thresholds and with tiny ones.
fn check_encodings(script: &str) {
    check_with(&REDIS, script);
}

/// Like [`check_encodings`], with another reference.
fn check_with(reference: &Program, script: &str) {
    let mut pair = recorded_pair(reference, &[]);
    both_protocols(&mut pair, script, "packed");
    tiny_thresholds(&mut pair);
    both_protocols(&mut pair, script, "unpacked");
    pair.finish();
}

/// Runs a script whose replies are all pinned, in one protocol.
fn check_pinned(resp: Resp, script: &str) {
    let mut pair = Pair::recorded(&Program::Redis7, &[], &[]);
    pair.restart(resp, "pinned");
    pair.script(script);
    pair.finish();
}

fn both_protocols(pair: &mut Pair, script: &str, label: &str) {
    for resp in [Resp::Two, Resp::Three] {
        pair.restart(resp, label);
        pair.script(script);
    }
}

fn tiny_thresholds(pair: &mut Pair) {
    for (name, value) in TINY {
        pair.run(&["CONFIG", "SET", name, value], &[]);
    }
}

/// The seed of this run: `OCHRE_SEED`, a number or `random`. The default is fixed, so that failures
/// are due to the change under test.
fn seed() -> u64 {
    match std::env::var("OCHRE_SEED").as_deref() {
        Ok("random") => std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64,
        Ok(text) => text.parse().expect("OCHRE_SEED is a number or `random`"),
        Err(_) => 1,
    }
}

/// A guard that prints the seed if the test panics.
struct PrintSeed(u64);

impl Drop for PrintSeed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat with OCHRE_SEED={}", self.0);
        }
    }
}

/// Runs `body` concurrently, with one thread per client. Propagates panics.
fn at_once<T: Send>(
    count: usize,
    connect: impl Fn() -> Client,
    body: impl Fn(usize, Client) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let handles: Vec<_> = (0..count)
            .map(|index| {
                let client = connect();
                let body = &body;
                std::thread::Builder::new()
                    .name(format!("client {index}"))
                    .spawn_scoped(scope, move || body(index, client))
                    .unwrap()
            })
            .collect();
        handles
            .into_iter()
            .map(|handle| handle.join().unwrap_or_else(|e| std::panic::resume_unwind(e)))
            .collect()
    })
}
