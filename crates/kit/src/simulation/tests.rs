//! Histories of locks, caches and queues in the simulated world (R8).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use ochre_testkit::linear::{Event, Verdict, check};
use ochre_testkit::model::{Op, Outcome, State};
use tokio::time::{Instant, sleep};

use super::{MS, Network, cancelling, simulate};
use crate::{Kit, Lock};

const LEASE: Duration = Duration::from_secs(3);

fn is_linearizable(clients: &[Vec<Event>]) -> bool {
    matches!(check(clients, &State::new(1, 0)), Verdict::Linearisable)
}

async fn pause(most_ms: u32) {
    sleep(MS * fastrand::u32(1..most_ms)).await;
}

/// Six tasks of three processes increment a register under a lock, by a read and a later write.
/// Returns whether the increments were atomic and the fencing tokens grew.
async fn excludes(network: Network, lock: fn(&Kit) -> Lock) -> bool {
    let kits = [network.kit().await, network.kit().await, network.kit().await];
    let start = Instant::now();
    let register = Cell::new(0);
    let tokens = RefCell::new(Vec::new());
    let task = async |kit: &Kit| {
        let mut history = Vec::new();
        while history.len() < 8 {
            let called = start.elapsed();
            cancelling(async {
                let guard = lock(kit).lease(LEASE).acquire().await?;
                let increment = async {
                    tokens.borrow_mut().push(guard.token());
                    let next = register.get() + 1;
                    // Some holders outlast their first lease and depend on the watchdog.
                    pause(if fastrand::u8(..6) == 0 { 6000 } else { 20 }).await;
                    register.set(next);
                    let op = Op::Incr(0);
                    let outcome = Outcome::Number(Some(next));
                    history.push(Event { op, outcome, called, returned: start.elapsed() });
                };
                guard.run(increment).await?;
                guard.release().await
            })
            .await;
            pause(10).await;
        }
        history
    };
    network.set_faulty(true);
    let histories = join_all(kits.iter().chain(&kits).map(|kit| task(kit))).await;
    network.set_faulty(false);
    sleep(20 * LEASE).await;
    assert_eq!(network.ask("PUBSUB CHANNELS"), "*0\r\n", "a subscription is left");
    for key in network.ask("KEYS *").lines().filter(|line| !line.starts_with(['*', '$'])) {
        assert_ne!(network.ask(&format!("PTTL {key}")), ":-1\r\n", "{key} never expires");
    }
    assert!(lock(&kits[0]).try_acquire().await.unwrap().is_some(), "a hold is left");
    is_linearizable(&histories) && tokens.into_inner().is_sorted_by(|a, b| a < b)
}

#[test]
fn a_lock_has_one_holder() {
    assert!(
        !simulate(async |network| excludes(network, |kit| kit.lock("l")).await).contains(&false)
    );
}

#[test]
fn a_fair_lock_has_one_holder() {
    assert!(
        !simulate(async |network| excludes(network, |kit| kit.fair_lock("l")).await)
            .contains(&false)
    );
}

#[test]
fn the_simulation_detects_two_holders_of_a_lock() {
    assert!(
        simulate(async |network| excludes(network, |kit| kit.semaphore("l", 2)).await)
            .contains(&false)
    );
}

/// One process writes a row while two others read it through caches. Returns whether no read was
/// older than the last completed write. This is promised only while the server is reachable.
async fn reads_are_current(network: Network, uses_update: bool) -> bool {
    let start = Instant::now();
    let row = Arc::new(AtomicI64::new(0));
    let cache = async || {
        let row = row.clone();
        let load = move |_: u8| {
            let row = row.clone();
            async move {
                let value = row.load(Ordering::Relaxed);
                pause(40).await;
                Ok::<_, io::Error>((value > 0).then_some(value))
            }
        };
        network.kit().await.cache("row", load).local(0).build()
    };
    let own = cache().await;
    let others = [cache().await, cache().await];
    let writer = async {
        let mut history = Vec::new();
        for value in 1..20 {
            pause(60).await;
            let called = start.elapsed();
            let write = || async {
                pause(10).await;
                row.store(value, Ordering::Relaxed);
                Ok::<_, io::Error>(())
            };
            if uses_update {
                own.update(&0, write).await.unwrap();
            } else {
                write().await.unwrap();
            }
            history.push(Event {
                op: Op::Set(0, value),
                outcome: Outcome::Done,
                called,
                returned: start.elapsed(),
            });
        }
        history
    };
    let readers = others.iter().chain(&others).chain([&own]).map(|cache| async move {
        let mut history = Vec::new();
        for _ in 0..30 {
            pause(30).await;
            let called = start.elapsed();
            if let Some(read) = cancelling(cache.get(&0)).await {
                let outcome = Outcome::Number(read.unwrap().as_deref().copied());
                history.push(Event { op: Op::Get(0), outcome, called, returned: start.elapsed() });
            }
        }
        history
    });
    let (writes, reads) = tokio::join!(writer, join_all(readers));
    // Two reads during one write may see it in either order, so each read is checked alone.
    reads.concat().into_iter().all(|read| is_linearizable(&[writes.clone(), vec![read]]))
}

#[test]
fn no_read_is_older_than_the_last_update() {
    assert!(!simulate(async |network| reads_are_current(network, true).await).contains(&false));
}

#[test]
fn a_write_that_bypasses_the_cache_is_detected() {
    assert!(simulate(async |network| reads_are_current(network, false).await).contains(&false));
}

#[test]
fn every_job_is_done_although_workers_vanish() {
    simulate(async |network| {
        let queues = [network.kit().await.queue::<u32>("q"), network.kit().await.queue("q")];
        let done = RefCell::new(BTreeSet::new());
        network.set_faulty(true);
        let work = async |index: usize| {
            let inbox = queues[index].inbox().tries(1000);
            while done.borrow().len() < 30 {
                cancelling(async {
                    let job = inbox.take().await?;
                    pause(50).await;
                    done.borrow_mut().insert(*job);
                    job.done().await
                })
                .await;
                pause(10).await;
            }
        };
        let send = async {
            for job in 0..30 {
                while queues[0].send_in(MS * fastrand::u32(..500), &job).await.is_err() {}
            }
        };
        // A lost job leaves both workers waiting, which `simulate` reports.
        let workers = async {
            tokio::select! { () = work(0) => {}, () = work(1) => {} }
        };
        tokio::join!(send, workers);
    });
}

/// After a failover, the address may lead to the new primary while the old connection stays open.
#[test]
fn a_readonly_error_makes_the_kit_reconnect() {
    simulate(async |network| {
        let kit = network.kit().await;
        let mut changes = kit.shared.urgent.changes();
        network.ask("REPLICAOF 127.0.0.1 1");
        assert!(kit.lock("l").try_acquire().await.is_err());
        changes.changed().await.unwrap();
    });
}
