//! Locks with an order: fair, read and write locks, semaphores. R8.1.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::server::Server;
use crate::{connect, soon, start, until_count};

const MS: Duration = Duration::from_millis(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fair_locks_are_granted_in_order_of_arrival() {
    let (server, first) = start().await;
    let second = connect(&server).await;
    let guard = first.fair_lock("desk").acquire().await.unwrap();
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut tasks = JoinSet::new();
    for place in 0..12 {
        let lock = [&first, &second][place % 2].fair_lock("desk");
        let order = order.clone();
        tasks.spawn(async move {
            let guard = lock.acquire().await.unwrap();
            order.lock().unwrap().push(place);
            guard.release().await.unwrap();
        });
        until_count(&server, "ZCARD ochre:line:{desk}", place as i64 + 1).await;
    }
    guard.release().await.unwrap();
    while let Some(done) = soon(tasks.join_next()).await {
        done.unwrap();
    }
    assert_eq!(*order.lock().unwrap(), (0..12).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_locks_are_exclusive_and_read_locks_are_shared() {
    let (_server, kit) = start().await;
    let first = kit.read_lock("page").acquire().await.unwrap();
    let second = kit.read_lock("page").try_acquire().await.unwrap().expect("readers share");
    first.release().await.unwrap();
    second.release().await.unwrap();

    // Readers increment the counter; a writer subtracts a large amount.
    let inside = Arc::new(AtomicI64::new(0));
    let mut tasks = JoinSet::new();
    for task in 0..10 {
        let kit = kit.clone();
        let inside = inside.clone();
        tasks.spawn(async move {
            for _ in 0..8 {
                let is_writer = task < 2;
                let lock = if is_writer { kit.write_lock("page") } else { kit.read_lock("page") };
                let guard = lock.acquire().await.unwrap();
                let weight = if is_writer { -1000 } else { 1 };
                let others = inside.fetch_add(weight, Ordering::SeqCst);
                assert!(
                    if is_writer { others == 0 } else { others >= 0 },
                    "{weight} beside {others}"
                );
                sleep(MS).await;
                inside.fetch_sub(weight, Ordering::SeqCst);
                guard.release().await.unwrap();
            }
        });
    }
    while let Some(done) = soon(tasks.join_next()).await {
        done.unwrap();
    }
}

/// Readers that come later wait behind a waiting writer, so that it is not starved.
#[tokio::test]
async fn a_waiting_writer_goes_before_later_readers() {
    let (server, kit) = start().await;
    let reader = kit.read_lock("page").acquire().await.unwrap();
    let lock = kit.write_lock("page");
    let writer = tokio::spawn(async move { lock.acquire().await });
    until_count(&server, "ZCARD ochre:line:{page}", 1).await;
    assert!(kit.read_lock("page").try_acquire().await.unwrap().is_none());
    reader.release().await.unwrap();
    soon(writer).await.unwrap().unwrap().release().await.unwrap();
    assert!(kit.read_lock("page").try_acquire().await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_semaphore_admits_one_holder_per_permit() {
    let (server, kit) = start().await;
    let mut holders = Vec::new();
    for _ in 0..3 {
        let guard = kit.semaphore("printers", 3).try_acquire().await.unwrap();
        holders.push(guard.expect("a permit is free"));
    }
    assert!(kit.semaphore("printers", 3).try_acquire().await.unwrap().is_none());
    for guard in holders {
        guard.release().await.unwrap();
    }

    // How many holders meet here depends on the scheduler, so only the bound is checked.
    let inside = Arc::new(AtomicI64::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..12 {
        let lock = kit.semaphore("printers", 3);
        let inside = inside.clone();
        tasks.spawn(async move {
            for _ in 0..5 {
                let guard = lock.acquire().await.unwrap();
                assert!(inside.fetch_add(1, Ordering::SeqCst) < 3);
                sleep(MS).await;
                inside.fetch_sub(1, Ordering::SeqCst);
                guard.release().await.unwrap();
            }
        });
    }
    while let Some(done) = soon(tasks.join_next()).await {
        done.unwrap();
    }
    until_count(&server, "EXISTS ochre:held:{printers} ochre:line:{printers}", 0).await;
}

/// Waiters that died are skipped all together, after three seconds.
#[test]
fn dead_waiters_delay_the_queue_only_once() {
    let server = Server::start();
    let live = Runtime::new().unwrap();
    let dead = Runtime::new().unwrap();
    let kit = live.block_on(connect(&server));
    let guard = live.block_on(kit.fair_lock("desk").acquire()).unwrap();
    dead.block_on(async {
        let kit = connect(&server).await;
        for _ in 0..20 {
            let lock = kit.fair_lock("desk").lease(Duration::from_secs(3));
            tokio::spawn(async move { lock.acquire().await.map(drop) });
        }
        until_count(&server, "ZCARD ochre:line:{desk}", 20).await;
    });
    // A request that is still on its way may take the lock, and keep it for the short lease.
    drop(dead);
    live.block_on(async {
        guard.release().await.unwrap();
        let started = Instant::now();
        soon(kit.fair_lock("desk").acquire()).await.unwrap().release().await.unwrap();
        assert!(started.elapsed() < Duration::from_secs(20), "each dead waiter was waited for");
    });
}
