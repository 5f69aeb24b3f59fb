//! An ordinary bad day costs a cache no saves, no writes and almost no hits: R3.3, R4.1, R7.4.
//!
//! Three clusters run side by side: a quiet Ochre, a troubled Ochre and a troubled Valkey. Each has
//! two primaries with a replica each, a password, an AOF and save points. Each is a full cache of
//! sessions with sliding TTLs, and gets the same requests at the same pace. Valkey's figures are
//! only printed.
//!
//! `OCHRE_BAD_DAY_SECONDS` is the length of the day, by default 600.

use std::fs;
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::Duration;

use ochre_base::rng::Rng;
use ochre_testkit::time::Instant;
use ochre_testkit::{Program, Server};

use super::atomic::migrate;
use super::nodes::{Cluster, Node};
use super::router::Router;
use crate::replication::relay::{CRAWL, Relay};
use crate::sentinel::watch::eventually;

const SETTINGS: &str = "requirepass sesame
    masterauth sesame
    maxmemory 40mb
    maxmemory-policy allkeys-lru
    appendonly yes
    save 20 1000
    cluster-node-timeout 15000
    repl-timeout 60";

/// Sessions of 3 KB. About a third fit into the cache.
const SESSIONS: f64 = 60_000.0;
const REQUESTS_PER_SECOND: u64 = 500;
/// Requests before the day starts. They fill the cache.
const WARM_UP_REQUESTS: u64 = 60_000;

#[derive(Debug)]
struct Day {
    hit_ratio: f64,
    refused_writes: usize,
    /// Log lines about failed saves and rewrites.
    failed_saves: Vec<String>,
    evicted_keys: u64,
    troubles: usize,
    /// Peak of the largest node's resident memory, with that of its child processes.
    peak_mb: u64,
}

/// Reads a session, and writes it if it is missing. Returns whether it was there.
fn visit(router: &mut Router, rng: &mut Rng) -> bool {
    let session = ((rng.below(1 << 30) as f64 / f64::from(1 << 30)).powi(3) * SESSIONS) as u64;
    let key = format!("session:{session}");
    let ttl = if session.is_multiple_of(8) { "10" } else { "1800" };
    let is_hit = router.run(&key, &["GETEX", &key, "EX", ttl], &[]).0.bytes().is_some();
    if !is_hit {
        let mut noise = Rng::new(session);
        let value = String::from_iter((0..3000).map(|_| char::from(33 + noise.below(94) as u8)));
        router.run(&key, &["SET", &key, &value, "EX", ttl], &[]);
    }
    is_hit
}

/// Resident kilobytes of a process and its children. Shared pages count once.
fn resident_kb(pid: u32) -> u64 {
    let read = |file: String| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let rollup = read("smaps_rollup".into());
    let own = rollup.lines().find_map(|line| line.strip_prefix("Pss_Anon:"));
    let own = own.and_then(|own| own.trim().strip_suffix(" kB")?.parse().ok()).unwrap_or(0);
    let children = read(format!("task/{pid}/children"));
    own + children.split_whitespace().flat_map(str::parse).map(resident_kb).sum::<u64>()
}

/// The nodes of a shard: its primary, then its replica.
fn shard(cluster: &Cluster, number: usize) -> (usize, usize) {
    let is_primary = cluster.0[number].client().info("replication", "role") == "master";
    if is_primary { (number, number + 2) } else { (number + 2, number) }
}

/// A replica joins at 2 MB per second, while the primary saves and rewrites its AOF.
fn join_slowly(program: &Program, primary: &Node) {
    let relay = Relay::start(primary.port());
    relay.set(CRAWL);
    let replica = Server::start(program, &["--replicaof", "127.0.0.1", &relay.port.to_string()]);
    for command in ["BGSAVE SCHEDULE", "BGREWRITEAOF"] {
        // Either may be running already.
        primary.client().line(command);
    }
    let deadline = Instant::now() + Duration::from_secs(120);
    while replica.client().info("replication", "master_link_status") != "up" {
        assert!(Instant::now() < deadline, "the replica has not joined: {}", replica.log());
        sleep(Duration::from_millis(200));
    }
}

fn cause_trouble(program: &Program, cluster: &mut Cluster, count: usize) {
    let number = count % 2;
    let is_odd_round = count / 5 % 2 == 1;
    let (primary, replica) = shard(cluster, number);
    match count % 5 {
        0 => join_slowly(program, &cluster.0[primary]),
        1 => cluster.0[replica].restart(),
        2 => {
            let to = usize::from(!is_odd_round);
            let from = usize::from(is_odd_round);
            migrate(cluster, "0 199", shard(cluster, from).0, shard(cluster, to).0);
        }
        3 => {
            cluster.0[replica].ok("CLUSTER FAILOVER");
            eventually("the replica has taken over", || shard(cluster, number).0 == replica);
            cluster.0[primary].restart();
        }
        _ => cluster.0[primary].restart(),
    }
    cluster.settle();
}

fn live_through(program: &Program, is_bad: bool, seconds: u64) -> Day {
    let mut cluster = Cluster::start_with(&[program; 4], 2, SETTINGS);
    let mut router = Router::new(cluster.ports());
    let mut rng = Rng::new(1);
    for _ in 0..WARM_UP_REQUESTS {
        visit(&mut router, &mut rng);
    }
    let evicted_keys = cluster.0[0].client().info("stats", "evicted_keys").parse().unwrap();

    let began = Instant::now();
    let is_over = AtomicBool::new(false);
    let pids = |cluster: &Cluster| Vec::from_iter(cluster.0.iter().filter_map(Node::pid));
    let running = Mutex::new(pids(&cluster));
    let requests = seconds * REQUESTS_PER_SECOND;
    let mut troubles = 0;
    let mut peak_kb = 0;
    let mut hits = 0;
    scope(|threads| {
        let load = threads.spawn(|| {
            for request in 0..requests {
                let due = began + Duration::from_micros(request * 1_000_000 / REQUESTS_PER_SECOND);
                sleep(due - Instant::now());
                hits += u32::from(visit(&mut router, &mut rng));
            }
        });
        threads.spawn(|| {
            while !is_over.load(Relaxed) && began.elapsed().as_secs() < seconds + 60 {
                let largest = running.lock().unwrap().iter().copied().map(resident_kb).max();
                peak_kb = peak_kb.max(largest.unwrap_or(0));
                sleep(Duration::from_millis(250));
            }
        });
        while !load.is_finished() {
            // Troubles hold the requests up. Those that are late are sent after the day.
            if is_bad && began.elapsed().as_secs() < seconds {
                cause_trouble(program, &mut cluster, troubles);
                *running.lock().unwrap() = pids(&cluster);
                troubles += 1;
            }
            sleep(Duration::from_secs(5));
        }
        is_over.store(true, Relaxed);
    });
    let is_failed_save = |line: &&str| {
        ["Error saving DB", "AOF rewrite failed"].iter().any(|words| line.contains(words))
    };
    let logs = String::from_iter(cluster.0.iter().map(Node::log));
    assert!(logs.contains("Background saving terminated with success"));
    Day {
        hit_ratio: f64::from(hits) / requests as f64,
        refused_writes: router.refusals,
        failed_saves: logs.lines().filter(is_failed_save).map(String::from).collect(),
        evicted_keys,
        troubles,
        peak_mb: peak_kb >> 10,
    }
}

#[test]
#[ignore = "takes ten minutes: cargo xtask ci bad-day"]
fn a_bad_day_costs_no_saves_no_writes_and_almost_no_hits() {
    let seconds = std::env::var("OCHRE_BAD_DAY_SECONDS").map_or(600, |text| text.parse().unwrap());
    let runs = [(&Program::Ochre, false), (&Program::Ochre, true), (&Program::Valkey9, true)];
    let [quiet, bad, valkey] = scope(|threads| {
        runs.map(|(program, is_bad)| threads.spawn(move || live_through(program, is_bad, seconds)))
            .map(|day| day.join().unwrap())
    });
    for (name, day) in [("Ochre, quiet", &quiet), ("Ochre", &bad), ("Valkey", &valkey)] {
        let Day { hit_ratio, troubles, peak_mb, .. } = day;
        let line = format!("{name}: {troubles} troubles, hit ratio {hit_ratio:.4}, {peak_mb} MB");
        // The test runner captures only what the print macros write.
        writeln!(std::io::stderr(), "{line}").unwrap();
    }
    assert!(bad.evicted_keys > 0 && bad.troubles >= 5, "the day was not bad: {bad:?}");
    assert!(bad.failed_saves.is_empty() && bad.refused_writes == 0, "{bad:?}");
    assert!(bad.hit_ratio > quiet.hit_ratio * 0.98, "{bad:?} against {quiet:?}");
}
