//! Slots that move and nodes that fail while clients write: R7.3, R7.4, R7.5.
//!
//! Each writer increments its own counters, spread over several slots. While no node fails, a reply
//! is always the last one plus 1: no write is lost or done twice, and no client sees an error.
//! Where a node may fail, the writer asks for a replica's confirmation by WAIT; a counter never
//! falls below what was confirmed.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ochre_base::slot::slot_of;
use ochre_testkit::{Program, Value};

use super::nodes::Cluster;
use super::router::Router;
use crate::sentinel::watch::eventually;

const WRITERS: usize = 3;

/// Hash tags of counters: two in slots of each of three primaries.
pub(super) const TAGS: [&str; 6] = ["hello", "bar", "c", "z", "foo", "key"];

/// The writes that must survive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sure {
    /// All acknowledged writes, because no node fails.
    Replies,
    /// Writes that a replica has confirmed.
    Confirmed,
}

/// Lets clients write until `body` has ended, and checks each reply.
pub(super) fn under_load(ports: Vec<u16>, sure: Sure, body: impl FnOnce(&dyn Fn())) {
    let is_over = AtomicBool::new(false);
    let rounds = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let is_over = &is_over;
            let rounds = &rounds;
            let ports = ports.clone();
            let write = move || write(writer, sure, Router::new(ports), is_over, rounds);
            std::thread::Builder::new()
                .name(format!("writer {writer}"))
                .spawn_scoped(scope, write)
                .unwrap();
        }
        // Stop the writers even if `body` panics.
        let _end = End(&is_over);
        let wait = || {
            let before = rounds.load(Ordering::Relaxed);
            eventually("the clients go on writing", || {
                rounds.load(Ordering::Relaxed) > before + 2 * WRITERS
            });
        };
        wait();
        body(&wait);
        wait();
    });
}

struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn write(
    writer: usize,
    sure: Sure,
    mut router: Router,
    is_over: &AtomicBool,
    rounds: &AtomicUsize,
) {
    let keys = TAGS.map(|tag| format!("{{{tag}}}:{writer}"));
    let integer = |value: &Value| value.integer().unwrap_or_else(|| panic!("{value:?}"));
    // Counters may be left from an earlier load.
    let mut last =
        keys.each_ref().map(|key| integer(&router.run(key, &["INCRBY", key, "0"], &[]).0));
    while !is_over.load(Ordering::Relaxed) {
        for (key, last) in keys.iter().zip(&mut last) {
            let increment = ["INCR", key];
            match sure {
                Sure::Replies => {
                    let reply = integer(&router.run(key, &increment, &[]).0);
                    assert_eq!(reply, *last + 1, "{key}");
                    assert_eq!(router.failures, 0, "{key}: {}", router.failure);
                    *last = reply;
                }
                Sure::Confirmed => {
                    let (reply, replicas) = router.run(key, &increment, &["WAIT", "1", "200"]);
                    let reply = integer(&reply);
                    assert!(reply > *last, "{key} is {reply} and was {last}");
                    if replicas.integer() == Some(1) {
                        *last = reply;
                    }
                }
            }
        }
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    for (key, last) in keys.iter().zip(last) {
        let value = integer(&router.run(key, &["INCRBY", key, "0"], &[]).0);
        assert!(
            value == last || value > last && sure == Sure::Confirmed,
            "{key}: {value}, not {last}"
        );
    }
}

#[test]
fn no_write_is_lost() {
    let mut cluster = Cluster::start(&[&Program::Ochre; 6], 3);
    under_load(cluster.ports(), Sure::Replies, |wait| slots_move(&cluster, wait));
    under_load(cluster.ports(), Sure::Replies, |_| an_operator_fails_over(&cluster));
    under_load(cluster.ports(), Sure::Confirmed, |wait| a_primary_is_killed(&mut cluster, wait));
    a_minority_refuses_writes(&mut cluster);
}

/// R7.4: slots migrate through all primaries and back.
fn slots_move(cluster: &Cluster, wait: &dyn Fn()) {
    for step in 0..3 {
        for (index, tag) in TAGS.iter().enumerate() {
            let from = (index / 2 + step) % 3;
            cluster.move_slot(slot_of(tag.as_bytes()), from, (from + 1) % 3);
        }
        wait();
    }
}

/// R7.5: the replica of node 0 takes over, and hands back.
fn an_operator_fails_over(cluster: &Cluster) {
    let ids = cluster.ids();
    for (from, to) in [(0, 3), (3, 0)] {
        assert_eq!(cluster.0[to].client().shown("CLUSTER FAILOVER"), "OK");
        cluster.taken_over(&ids[from], &ids[to]);
        cluster.settle();
    }
}

/// R7.3: a replica takes over by itself; the old primary comes back as a replica.
fn a_primary_is_killed(cluster: &mut Cluster, wait: &dyn Fn()) {
    let ids = cluster.ids();
    cluster.0[0].kill();
    cluster.taken_over(&ids[0], &ids[3]);
    cluster.settle();
    wait();
    cluster.0[0].restart();
    cluster.settle();
    assert!(cluster.0[3].nodes()[&ids[0]].is_replica);
}

/// R7.3: one primary out of three refuses writes. A second restores the majority, which fails over
/// the third.
fn a_minority_refuses_writes(cluster: &mut Cluster) {
    let mut client = cluster.0[3].client();
    assert_eq!(client.shown("SET {hello}w 1"), "OK");
    let id = cluster.0[2].id();
    cluster.0[1].kill();
    cluster.0[2].kill();
    eventually("writes are refused", || {
        client.shown("SET {hello}w 2") == "(err) CLUSTERDOWN The cluster is down"
    });
    assert!(cluster.0[5].nodes().values().filter(|known| !known.is_replica).count() == 3);
    cluster.0[1].restart();
    cluster.taken_over(&id, &cluster.0[5].id());
    cluster.settle();
    assert_eq!(client.shown("SET {hello}w 3"), "OK");
}
