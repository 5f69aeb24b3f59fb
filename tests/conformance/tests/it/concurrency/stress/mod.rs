//! A stress test that crosses features: every command, transaction and script must be one step in
//! one order, whatever else the server does meanwhile.
//!
//! # A round
//!
//! 1. A primary (password, AOF, two to four event loops) and its replica start with the data of
//!    [`data`].
//! 2. All clients and disturbances run at once, each on its own thread. A client checks its own
//!    replies. A disturbance must not change what the clients see.
//! 3. The disturbances that write snapshots stop, and the rest goes on. Otherwise a late snapshot
//!    would repair the replica or the AOF just before the comparison.
//! 4. The primary, the replica, the AOF after SIGKILL and the RDB must hold the same data. That
//!    data and the snapshots taken on the way must keep the invariants.
//!
//! Steps 2 and 3 each last until every thread has completed operations, so a slow machine makes the
//! round longer but does not fail it. The seed fixes the random choices, not the interleaving.
//!
//! # Adding a kind of client or a disturbance
//!
//! Write a [`Step`](actor::Step), a function that performs and checks one operation. Add a row to
//! the table at the top of [`atomicity`], [`delivery`] or [`disturbances`]. Three rules apply:
//!
//! * A check must hold however slow the server is.
//! * Any command may be refused, for example with OOM or LOADING. `?` then ends the step.
//! * A time to live is either below [`SHORT_TTL_MAX`] or longer than the round.
//!
//! # Settings
//!
//! | variable | meaning |
//! |---|---|
//! | `OCHRE_STRESS_SECONDS` | seconds of load: 6 by default, 120 in the second tier |
//! | `OCHRE_STRESS_ONLY` | kinds to run, as `bank,kill`; all clients run if it names none |
//! | `OCHRE_SEED` | the seed |
//!
//! The first round has all disturbances. Each later round has a random half, because some of them
//! hide the faults of others. The test also runs with `OCHRE_SERVER` set to Valkey 9.

mod actor;
mod atomicity;
mod connection;
mod data;
mod delivery;
mod disturbances;
mod families;

use crate::{PrintSeed, seed};
use actor::{Actor, Kind, Progress, Round};
use connection::{Connection, Failure, Outcome, WAIT_MAX, ensure, wait_for};
use ochre_base::rng::Rng;
use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Program, Server, TempDir};
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

/// Maximum seconds of load in one round.
const ROUND_SECONDS: u64 = 12;

/// The time after which all keys and fields with a short time to live have expired.
const SHORT_TTL_MAX: Duration = Duration::from_millis(100);

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn all_features_keep_their_guarantees_under_disturbances() {
    let seed = seed();
    let _seed = PrintSeed(seed);
    let seconds = match std::env::var("OCHRE_STRESS_SECONDS") {
        Ok(text) => text.parse().expect("OCHRE_STRESS_SECONDS is a whole number"),
        Err(_) if ochre_testkit::tier::is_second() => 120,
        Err(_) => 6_u64,
    };
    let only = std::env::var("OCHRE_STRESS_ONLY").unwrap_or_default();
    let rounds = seconds.div_ceil(ROUND_SECONDS).max(1);
    let mut rng = Rng::new(seed);
    for number in 0..rounds {
        let mut kinds = select(&only);
        if number > 0 && only.is_empty() {
            kinds.retain(|kind| is_client(kind) || rng.below(2) == 0);
        }
        let load = Duration::from_secs(seconds) / rounds as u32;
        let violations = run_round(&Plan { seed: rng.next_u64(), load, kinds, plant: |_| Ok(()) });
        assert!(violations.is_empty(), "violations in round {number}:\n{}", violations.join("\n"));
    }
}

/// The checks can fail: each violation that is planted through the server appears in the report.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn planted_violations_are_reported() {
    fn plant(round: &Round) -> Outcome {
        let mut primary = Connection::open(round.primary_port)?;
        primary.call("INCRBY account:0 1")?;
        primary.call("DECR transfers:0")?;
        primary.call("RPUSH queue:moved -7")?;
        primary.call("CONFIG SET appendonly no")?;
        let mut replica = Connection::open(round.replica_port)?;
        replica.call("CONFIG SET replica-read-only no")?;
        replica.call("SET only-on-replica 1").map(drop)
    }
    let kinds = select("bank,audit,queue");
    let report = run_round(&Plan { seed: seed(), load: Duration::ZERO, kinds, plant });
    for (source, detail) in [
        ("audit", "8001"),
        ("bank", "transfers:0"),
        ("queue", "-7"),
        ("primary", "8001"),
        ("replica", "only-on-replica"),
        ("AOF", "keys differ"),
    ] {
        let is_reported = |line: &String| line.starts_with(source) && line.contains(detail);
        assert!(report.iter().any(is_reported), "{source} missed {detail}: {report:#?}");
    }
}

fn clients() -> impl Iterator<Item = &'static Kind> {
    atomicity::CLIENTS.iter().chain(delivery::CLIENTS).chain(families::CLIENTS)
}

fn is_client(kind: &Kind) -> bool {
    clients().any(|client| client.name == kind.name)
}

/// Returns the kinds in a comma-separated list, or all kinds if it is empty.
fn select(list: &str) -> Vec<&'static Kind> {
    let all = || clients().chain(disturbances::DISTURBANCES);
    if list.is_empty() {
        return all().collect();
    }
    let find = |name| {
        all().find(|kind| kind.name == name).unwrap_or_else(|| {
            panic!("{name} is not one of {:?}", all().map(|kind| kind.name).collect::<Vec<_>>())
        })
    };
    let mut kinds: Vec<_> = list.split(',').map(find).collect();
    if !kinds.iter().any(|kind| is_client(kind)) {
        kinds.extend(clients());
    }
    kinds
}

/// The parameters of one round.
struct Plan {
    seed: u64,
    /// Minimum duration of the load.
    load: Duration,
    kinds: Vec<&'static Kind>,
    /// Plants violations before the last part of the load.
    plant: fn(&Round) -> Outcome,
}

/// Runs one round and returns its violations, each as `source: description`.
fn run_round(plan: &Plan) -> Vec<String> {
    let mut rng = Rng::new(plan.seed);
    let is_ochre = is_ochre();
    let loops = (2 + rng.below(3)).to_string();
    let start = |dir: &TempDir, options: &[&str]| {
        // A slow machine must cause neither BUSY replies nor a timeout of the replica's link.
        let patient = ["--busy-reply-threshold", "3600000", "--repl-timeout", "3600"];
        let shuffled = ["--io-threads", &loops, "--io-threads-shuffle", "yes"];
        let threads = if is_ochre { &shuffled[..] } else { &[] };
        dir.start(&[&patient[..], threads, options].concat())
    };

    let primary_dir = TempDir::new("stress");
    let replica_dir = TempDir::new("stress");
    let with_aof = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
    let mut primary = start(&primary_dir, &with_aof);
    let port = primary.port().to_string();
    let load_mode = ["disabled", "swapdb"][rng.below(2) as usize];
    let as_replica = ["--replicaof", "127.0.0.1", &port, "--repl-diskless-load", load_mode];
    let mut replica = start(&replica_dir, &as_replica);

    let round = Round {
        is_ochre,
        primary_port: primary.port(),
        primary_pid: primary.pid(),
        replica_port: replica.port(),
        rdb_path: primary_dir.join("dump.rdb"),
        ..Round::default()
    };
    let truth = round.check("setup", prepare(&round)).and_then(|()| {
        run_load(plan, &round, &mut rng);
        round.check("primary", settle(plan, &round))
    });
    if let Some(truth) = &truth {
        round.check("primary", data::check_invariants(truth));
        round.check("replica", data::compare(truth, &replica));
    }
    if !primary.is_alive() {
        // The crash explains why every connection was closed.
        round.violations.lock().unwrap().retain(|line| !line.contains(": disconnected at "));
    }
    round.check("primary", check_process(&mut primary));
    round.check("replica", check_process(&mut replica));
    replica.kill();
    primary.kill();

    if let Some(truth) = &truth {
        // Without the RDB beside it, the AOF is the only source of the restarted server's data.
        let rdb_dir = TempDir::new("stress");
        std::fs::rename(&round.rdb_path, rdb_dir.join("dump.rdb")).unwrap();
        round.check("AOF", data::compare(truth, &start(&primary_dir, &with_aof)));
        round.check("RDB", data::compare(truth, &start(&rdb_dir, &[])));
    }
    for dir in round.snapshots.lock().unwrap().iter() {
        let contents = data::read(start(dir, &[]).port());
        round.check("snapshot", contents.and_then(|contents| data::check_invariants(&contents)));
    }
    round.violations.into_inner().unwrap()
}

fn is_ochre() -> bool {
    let output = Program::Ochre.find().map(|path| Command::new(path).arg("--version").output());
    !matches!(output, Some(Ok(output)) if !output.stdout.starts_with(b"Ochre"))
}

/// Fills the primary, measures the speed of its scripts, and waits until the replica has the data.
fn prepare(round: &Round) -> Outcome {
    let mut primary = Connection::open(round.primary_port)?;
    primary.insist("DBSIZE")?;
    data::fill(&mut primary)?;
    round.measure_scripts(&mut primary)?;
    replicate_marker(round, &mut primary, "filled")
}

/// Writes a new key and waits until the replica has it, and so all earlier writes.
fn replicate_marker(round: &Round, primary: &mut Connection, key: &str) -> Outcome {
    primary.call(&format!("SET {key} 1"))?;
    let mut replica = Connection::open(round.replica_port)?;
    wait_for("the replica to catch up", || Ok(replica.integer(&format!("EXISTS {key}"))? == 1))
}

/// A running client or disturbance.
struct Running<'a> {
    kind: &'static Kind,
    progress: &'a Progress,
    thread: ScopedJoinHandle<'a, ()>,
}

/// Runs the clients and disturbances, and prints how many operations each kind completed.
fn run_load(plan: &Plan, round: &Round, rng: &mut Rng) {
    let actors = plan.kinds.iter().flat_map(|&kind| (0..kind.steps.len()).map(move |n| (kind, n)));
    let actors: Vec<_> = actors.map(|(kind, number)| (kind, number, Progress::default())).collect();
    thread::scope(|scope| {
        let mut running = Vec::new();
        for &(kind, number, ref progress) in &actors {
            let actor = Actor::new(round, number, rng.next_u64());
            let builder = thread::Builder::new().name(format!("{} {number}", kind.name));
            let thread = builder.spawn_scoped(scope, move || actor.run(kind, progress)).unwrap();
            running.push(Running { kind, progress, thread });
        }
        await_progress(round, &running, 1, plan.load * 2 / 3);
        let (early, rest): (Vec<_>, Vec<_>) = running.into_iter().partition(|r| r.kind.ends_early);
        stop(early);
        round.check("reload", disturbances::rebuild_copies_after_reload(round));
        round.check("plant", (plan.plant)(round));
        // The first of two operations may have begun before this part.
        await_progress(round, &rest, 2, plan.load / 3);
        stop(rest);
    });
    let total = |kind: &&Kind| {
        let of_kind = actors.iter().filter(|actor| actor.0.name == kind.name);
        format!("{} {}", kind.name, of_kind.map(|actor| actor.2.completed()).sum::<u64>())
    };
    println!("operations: {}", plan.kinds.iter().map(total).collect::<Vec<_>>().join(", "));
}

/// Waits for `duration`, and then until each thread has completed `count` more operations.
fn await_progress(round: &Round, running: &[Running], count: u64, duration: Duration) {
    let mut behind: Vec<_> = running.iter().map(|r| (r, r.progress.completed() + count)).collect();
    sleep(duration);
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        behind.retain(|(r, goal)| !r.thread.is_finished() && r.progress.completed() < *goal);
        // A client that has failed may be the producer that others wait for.
        let is_hopeless = behind.iter().all(|(waiting, _)| {
            running.iter().any(|r| r.kind.name == waiting.kind.name && r.thread.is_finished())
        });
        if is_hopeless {
            return;
        }
        if Instant::now() > deadline {
            break;
        }
        sleep(Duration::from_millis(10));
    }
    for (r, _) in behind {
        let reason = r.progress.last_refusal.lock().unwrap();
        let text = format!("completes no operations; the last attempt ended with: {reason}");
        round.report(r.thread.thread().name().unwrap(), &Failure::Violation(text));
    }
}

fn stop(running: Vec<Running>) {
    for r in &running {
        r.progress.must_stop.store(true, SeqCst);
        r.thread.thread().unpark();
    }
    // A panic must not propagate before all other threads are told to stop.
    while !running.iter().all(|r| r.thread.is_finished()) {
        sleep(Duration::from_millis(5));
    }
}

/// Brings the primary to rest, runs the final checks of the kinds, and updates the replica, the AOF
/// and the RDB. Returns the primary's data.
fn settle(plan: &Plan, round: &Round) -> Outcome<data::Contents> {
    let mut primary = Connection::open(round.primary_port)?;
    wait_for("the clients to be disconnected and unblocked", || {
        Ok(primary.info("connected_clients")? == "1" && primary.info("blocked_clients")? == "0")
    })?;
    primary.call("CONFIG SET maxmemory 0")?;
    sleep(SHORT_TTL_MAX);
    for kind in &plan.kinds {
        round.check(kind.name, (kind.final_check)(round, &mut primary));
    }
    disturbances::await_snapshots(&mut primary)?;
    // With `everysec`, a slow disk may delay a write to the AOF until after its reply.
    primary.call("CONFIG SET appendfsync always")?;
    replicate_marker(round, &mut primary, "settled")?;
    primary.insist("SAVE")?;
    data::read(round.primary_port)
}

fn check_process(server: &mut Server) -> Outcome {
    let log = server.log();
    ensure(server.is_alive() && !log.contains("panicked"), || {
        let lines: Vec<_> = log.lines().collect();
        let is_start = |line: &&str| line.contains("panicked") || line.contains("BUG REPORT START");
        let from = lines.iter().position(is_start).unwrap_or(lines.len().saturating_sub(30));
        format!("the server crashed:\n{}", lines[from..lines.len().min(from + 30)].join("\n"))
    })
}
