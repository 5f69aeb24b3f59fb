//! Races of two threads on the engine's atomics.
//!
//! The step `races` runs them under Miri. It lets a load return an old value wherever the orderings allow
//! that, as ARM does. Neither shuttle nor an emulator shows such a fault.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Barrier};

use ochre_base::clock::{SteadySecond, SteadyTime};
use ochre_base::recipient::Recipient;

use super::Bench;
use crate::actions::replication;
use crate::state::loading::Loading;
use crate::state::pause::{Pause, Pauses};
use crate::state::primary_link::{Primary, PrimaryLink};
use crate::state::replicas::{NO_LIMIT, Replica};

const ROUNDS: u64 = if cfg!(miri) { 24 } else { 300 };

/// Runs two functions at once. Returns the result of the second.
fn race<R>(first: impl FnOnce() + Send, second: impl FnOnce() -> R) -> R {
    let start = Barrier::new(2);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            start.wait();
            first();
        });

        start.wait();
        second()
    })
}

/// Waits for another thread, without synchronizing with it.
fn spin_until(holds: impl Fn() -> bool) {
    while !holds() {
        std::thread::yield_now();
    }
}

impl Bench {
    fn reply(&mut self, client: &str) -> String {
        String::from_utf8(self.read(client)).unwrap()
    }

    fn ask(&mut self, client: &str, line: &str) -> String {
        self.write(client, format!("{line}\n").as_bytes());
        self.reply(client)
    }

    /// Runs commands, but delivers no message.
    fn run(&mut self, client: &str, line: &str) {
        self.client(client).input.extend(format!("{line}\n").bytes());
        self.run_input(self.ids[client]);
    }

    /// Runs commands of the clients `a` and `b` on two threads. Returns the replies of each.
    fn race(&mut self, of_a: &str, of_b: &str) -> [String; 2] {
        let event_loop = self.client("a").session.info.recipient.event_loop();
        let mut other = Self {
            loops: BTreeMap::from_iter(self.loops.remove_entry(&event_loop)),
            clients: BTreeMap::from_iter(self.clients.remove_entry(&self.ids["a"])),
            ids: self.ids.clone(),
            ..*self
        };
        race(|| other.run("a", of_a), || self.run("b", of_b));

        self.loops.append(&mut other.loops);
        self.clients.append(&mut other.clients);
        self.settle();
        ["a", "b"].map(|client| self.reply(client))
    }
}

/// The races share one engine, which Miri is slow to start.
#[test]
fn commands_on_two_threads_do_not_miss_each_other() {
    let bench = &mut Bench::new(2);
    bench.ask("a", "HELLO 3");
    bench.ask("b", "HELLO 3");

    for _ in 0..ROUNDS {
        a_push_serves_a_blocked_client(bench);
        one_of_two_watchers_wins(bench);
        a_counted_subscriber_gets_the_message(bench);
        a_tracked_read_is_fresh_or_invalidated(bench);
        a_bcast_client_gets_invalidations(bench);
        an_acknowledgement_ends_a_wait(bench);
    }
}

fn a_push_serves_a_blocked_client(bench: &mut Bench) {
    let [popped, _] = bench.race("BLPOP list 0", "RPUSH list item");
    assert!(popped.contains("item"));
}

fn one_of_two_watchers_wins(bench: &mut Bench) {
    for client in ["a", "b"] {
        bench.ask(client, "WATCH counter\nMULTI\nINCR counter");
    }

    let replies = bench.race("EXEC", "EXEC");
    assert_eq!(replies.iter().filter(|it| it.starts_with("*1")).count(), 1);
}

fn a_counted_subscriber_gets_the_message(bench: &mut Bench) {
    let [pushes, count] = bench.race("SUBSCRIBE news", "PUBLISH news text");
    assert_eq!(pushes.contains("text"), count == ":1\r\n");

    bench.ask("a", "UNSUBSCRIBE");
}

fn a_tracked_read_is_fresh_or_invalidated(bench: &mut Bench) {
    bench.ask("a", "SET key old\nCLIENT TRACKING ON");

    let [read, _] = bench.race("GET key", "SET key new");
    assert!(read.contains("new") || read.contains("invalidate"));

    bench.ask("a", "CLIENT TRACKING OFF");
}

fn a_bcast_client_gets_invalidations(bench: &mut Bench) {
    bench.race("CLIENT TRACKING ON BCAST", "CLIENT TRACKING ON\nCLIENT TRACKING OFF");

    bench.ask("b", "SET key value");
    assert!(bench.ask("a", "CLIENT TRACKING OFF").contains("invalidate"));
}

fn an_acknowledgement_ends_a_wait(bench: &mut Bench) {
    let engine = bench.engine;
    let replica = Arc::new(loading_replica());
    engine.replicas.add(Arc::clone(&replica));

    let acknowledge = || {
        replica.has_loaded.store(true, Relaxed);
        replication::serve_waiting(engine);
    };
    race(acknowledge, || bench.run("a", "WAIT 1 0"));

    bench.settle();
    assert_eq!(bench.reply("a"), ":1\r\n");
    engine.replicas.remove(replica.client);
}

/// A replica that counts for WAIT as soon as it has loaded its snapshot.
fn loading_replica() -> Replica {
    Replica {
        client: 0,
        recipient: Recipient::new(0, 0),
        ip: String::new(),
        port: 0.into(),
        online: true.into(),
        in_bulk: false.into(),
        acknowledged: u64::MAX.into(),
        synced: 0.into(),
        acknowledged_ms: Default::default(),
        acknowledges: true,
        has_loaded: false.into(),
        has_aof: false.into(),
        has_diverged: false.into(),
        write_limit: NO_LIMIT.into(),
        supports_failover: false,
        group_link: None,
    }
}

#[test]
fn a_pause_is_seen_with_its_deadline() {
    for _ in 0..ROUNDS {
        let pauses = Pauses::default();
        let observe = || {
            spin_until(|| pauses.at(SteadyTime::from_millis(-1)) == Pause::All);
            pauses.until_ms()
        };
        assert_eq!(
            race(|| pauses.set(Pause::All, SteadyTime::from_millis(10)), observe),
            SteadyTime::from_millis(10)
        );
    }
}

#[test]
fn a_load_is_seen_with_its_size() {
    for _ in 0..ROUNDS {
        let loading = Loading::default();
        let mut under_way = None;
        let observe = || {
            spin_until(|| loading.is_on());
            loading.progress().unwrap().total_bytes
        };
        assert_eq!(
            race(|| under_way = Some(loading.begin(SteadySecond::from_seconds(1), 1000)), observe),
            1000
        );
    }
}

#[test]
fn a_version_is_seen_with_its_role() {
    for _ in 0..ROUNDS {
        let link = PrimaryLink::default();
        let version = link.version();
        let observe = || {
            spin_until(|| link.version() != version);
            link.is_on()
        };
        assert!(race(|| link.set(Some(Primary { host: "primary".into(), port: 6379 })), observe));
    }
}
