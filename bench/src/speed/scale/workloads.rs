//! The workloads of `scale`, and their servers.

use ochre_testkit::generator::Connection;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Program, Server, line};

/// Number of the keys that exist before a run.
const KEYS: u64 = 100_000;
pub(super) const CHANNELS: u64 = 256;
const VALUE: &str = "0123456789abcdef0123456789abcdef";

#[derive(Debug, Clone, Copy)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    /// A command for the primary and its replicas. A server that refuses it lacks the feature.
    setup: &'static str,
    replicas: usize,
    /// The first command of each connection that sends load.
    pub(super) greeting: &'static str,
    /// The command of each listener; empty for none. SUBSCRIBE gets a share of the channels.
    pub(super) listener: &'static str,
    /// Makes a command from a random number.
    pub(super) command: fn(u64) -> String,
}

const SET: Workload = Workload {
    name: "set",
    setup: "PING",
    replicas: 0,
    greeting: "PING",
    listener: "",
    command: set,
};
const AOF: &str = "CONFIG SET appendonly yes";

pub(super) const WORKLOADS: [Workload; 11] = [
    SET,
    Workload { name: "set-aof", setup: AOF, ..SET },
    Workload { name: "set-replica", replicas: 1, ..SET },
    Workload { name: "set-sync", setup: "CONFIG SET min-sync-replicas 1", replicas: 2, ..SET },
    Workload {
        name: "mix-aof",
        setup: AOF,
        command: |n| if n.is_multiple_of(10) { set(n / 10) } else { get(n / 10) },
        ..SET
    },
    Workload {
        name: "set-full",
        setup: "CONFIG SET maxmemory 32mb maxmemory-policy allkeys-lru",
        command: |n| format!("SET new:{n:020} {VALUE}"),
        ..SET
    },
    Workload { name: "get-tracking", greeting: "CLIENT TRACKING ON", command: get, ..SET },
    Workload {
        name: "set-events",
        setup: "CONFIG SET notify-keyspace-events KA",
        listener: "SUBSCRIBE",
        ..SET
    },
    Workload { name: "set-broadcast", listener: "CLIENT TRACKING ON BCAST PREFIX other:", ..SET },
    Workload {
        name: "publish",
        listener: "SUBSCRIBE",
        command: |n| format!("PUBLISH channel:{} {VALUE}", n % CHANNELS),
        ..SET
    },
    Workload {
        name: "hset-index",
        setup: "FT.CREATE index PREFIX 1 doc: SCHEMA n NUMERIC t TAG",
        command: |n| format!("HSET doc:{} n {} t tag{}", n % KEYS, n % 997, n % 53),
        ..SET
    },
];

fn set(n: u64) -> String {
    format!("SET key:{:012} {VALUE}", n % KEYS)
}

fn get(n: u64) -> String {
    format!("GET key:{:012}", n % KEYS)
}

/// A primary and its replicas.
pub(super) struct Setup {
    pub(super) primary: Server,
    replicas: Vec<Server>,
}

impl Setup {
    /// Starts the servers of a workload; `None` if the program lacks its feature.
    pub(super) fn start(program: &Program, workload: &Workload, threads: usize) -> Option<Self> {
        let options = ["--io-threads", &threads.to_string(), "--repl-diskless-sync-delay", "0"];
        let start = || Server::start(program, &options);
        let setup =
            Self { primary: start(), replicas: (0..workload.replicas).map(|_| start()).collect() };

        let mut client = setup.primary.client();
        for first in (0..KEYS).step_by(1000) {
            client.pipeline(&Vec::from_iter((first..first + 1000).map(|n| line::words(&set(n)))));
        }
        for replica in &setup.replicas {
            replica.client().line(&format!("REPLICAOF 127.0.0.1 {}", setup.primary.port()));
        }
        setup.settle();

        let refuses = |server: &Server| server.client().line(workload.setup).error().is_some();
        if setup.replicas.iter().any(refuses) || refuses(&setup.primary) {
            return None;
        }
        setup.settle();
        Some(setup)
    }

    /// Waits until the servers are idle, so that they take no CPU from the next run.
    pub(super) fn settle(&self) {
        let mut client = self.primary.client();
        let count = self.replicas.len() as i64;
        wait_until("the servers are idle", || {
            client.line(&set(0)).error().is_none()
                && client.integer(&format!("WAIT {count} 100")) == count
                && client.info("persistence", "aof_rewrite_in_progress") == "0"
        });
    }

    /// Number of the times that a replica has connected.
    pub(super) fn synchronizations(&self) -> [String; 2] {
        ["sync_full", "sync_partial_ok"].map(|field| self.primary.client().info("stats", field))
    }
}
