//! Plain locks: R8.1.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ochre_kit::{Error, Lock};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

use crate::server::Server;
use crate::{connect, soon, start, until_count, until_shown};

const MS: Duration = Duration::from_millis(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_has_one_holder_and_its_tokens_grow() {
    let (server, first) = start().await;
    let second = connect(&server).await;
    let is_held = Arc::new(AtomicBool::new(false));
    let last_token = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for task in 0..8 {
        let lock = [&first, &second][task % 2].lock("stock:42");
        let is_held = is_held.clone();
        let last_token = last_token.clone();
        tasks.spawn(async move {
            for _ in 0..20 {
                let guard = lock.acquire().await.unwrap();
                assert!(!is_held.swap(true, Ordering::SeqCst), "two holders");
                assert!(last_token.swap(guard.token(), Ordering::SeqCst) < guard.token());
                yield_now().await;
                is_held.store(false, Ordering::SeqCst);
                if fastrand::bool() { guard.release().await.unwrap() } else { drop(guard) }
            }
        });
    }
    while let Some(done) = soon(tasks.join_next()).await {
        done.unwrap();
    }
    until_count(&server, "EXISTS stock:42", 0).await;
}

#[tokio::test]
async fn try_acquire_does_not_wait() {
    let (server, kit) = start().await;
    let lock = kit.lock("job");
    let guard = lock.try_acquire().await.unwrap().expect("the lock is free");
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert!(guard.is_held());
    drop(guard);
    until_count(&server, "EXISTS job", 0).await;
    assert!(lock.try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn a_waiter_gives_up_in_time() {
    let (_server, kit) = start().await;
    let _guard = kit.lock("job").acquire().await.unwrap();
    let started = Instant::now();
    let error = kit.lock("job").wait(1000 * MS).acquire().await.unwrap_err();
    assert!(matches!(error, Error::Timeout), "{error}");
    assert!(started.elapsed() >= 1000 * MS);
}

#[tokio::test]
async fn the_lease_is_renewed_while_the_guard_lives() {
    let (server, kit) = start().await;
    let guard = kit.lock("job").lease(1500 * MS).acquire().await.unwrap();
    sleep(2000 * MS).await;
    assert!(guard.is_held());
    assert_eq!(server.client().integer("EXISTS job"), 1);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn renewal_ends_at_the_limit() {
    let (server, kit) = start().await;
    let guard = kit.lock("job").lease(300 * MS).at_most(Duration::ZERO).acquire().await.unwrap();
    soon(guard.lost()).await;
    assert!(!guard.is_held());
    until_count(&server, "EXISTS job", 0).await;
    let _next = kit.lock("job").acquire().await.unwrap();
    assert!(matches!(guard.release().await, Err(Error::Lost)));
}

#[tokio::test]
async fn work_stops_when_the_lock_is_lost() {
    let (server, kit) = start().await;
    let guard = kit.lock("job").lease(1500 * MS).acquire().await.unwrap();
    assert_eq!(guard.run(async { 7 }).await.unwrap(), 7);
    server.client().line("DEL job");
    let work = guard.run(std::future::pending::<()>());
    assert!(matches!(soon(work).await, Err(Error::Lost)));
    assert!(matches!(guard.release().await, Err(Error::Lost)));
}

/// Cancelled at any moment, an attempt leaves no hold behind and no waiter stuck.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_attempts_leave_nothing() {
    let (server, kit) = start().await;
    for kind in ["plain", "fair"] {
        let lock = if kind == "plain" { kit.lock("job") } else { kit.fair_lock("job") };
        let mut tasks = JoinSet::new();
        for micros in 0..100 {
            let lock = lock.clone();
            tasks.spawn(async move {
                // The timeout cancels the attempt, as intended.
                drop(timeout(Duration::from_micros(micros * 40), lock.acquire()).await);
            });
        }
        while let Some(done) = soon(tasks.join_next()).await {
            done.unwrap();
        }
        soon(lock.acquire()).await.unwrap().release().await.unwrap();
        for key in ["job", "ochre:held:{job}", "ochre:line:{job}", "ochre:seen:{job}"] {
            until_count(&server, &format!("EXISTS {key}"), 0).await;
        }
        until_shown(&server, "PUBSUB CHANNELS", "[]").await;
    }
}

#[tokio::test]
async fn a_lock_is_reentrant_for_its_owner() {
    let (server, kit) = start().await;
    let lock = kit.lock("job").owner("request 7");
    let outer = lock.acquire().await.unwrap();
    let inner = soon(lock.acquire()).await.unwrap();
    assert_eq!(outer.token(), inner.token());
    assert!(kit.lock("job").owner("request 8").try_acquire().await.unwrap().is_none());
    outer.release().await.unwrap();
    assert_eq!(server.client().integer("EXISTS job"), 1);
    inner.release().await.unwrap();
    assert_eq!(server.client().integer("EXISTS job"), 0);
}

#[tokio::test]
async fn a_reader_cannot_become_the_writer() {
    let (_server, kit) = start().await;
    let reader = kit.read_lock("job").owner("me").acquire().await.unwrap();
    let error = kit.write_lock("job").owner("me").acquire().await.unwrap_err();
    assert!(matches!(error, Error::Misuse(_)), "{error}");
    reader.release().await.unwrap();
    let _writer = kit.write_lock("job").owner("me").acquire().await.unwrap();
    let _reader = soon(kit.read_lock("job").owner("me").acquire()).await.unwrap();
}

/// The lock interoperates with the server-side state of Redisson and its ports.
#[tokio::test]
async fn locks_held_by_redisson_are_respected() {
    let (server, kit) = start().await;
    let mut client = server.client();
    client.line("HSET job 8743c9c0-0795-4907-87fd-6c719a6b4586:1 1");
    client.line("PEXPIRE job 30000");
    assert!(kit.lock("job").try_acquire().await.unwrap().is_none());
    let waiter = tokio::spawn({
        let lock = kit.lock("job");
        async move { lock.acquire().await }
    });
    let channel = "redisson_lock__channel:{job}";
    until_shown(&server, &format!("PUBSUB NUMSUB {channel}"), &format!("[\"{channel}\", (int) 1]"))
        .await;
    client.line("DEL job");
    client.line("PUBLISH redisson_lock__channel:{job} 0");
    let guard = soon(waiter).await.unwrap().unwrap();
    assert_eq!(client.integer("HLEN job"), 1);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_lock_survives_dropped_connections() {
    let (server, kit) = start().await;
    let guard = kit.lock("job").lease(3000 * MS).acquire().await.unwrap();
    for _ in 0..3 {
        server.client().line("CLIENT KILL TYPE normal SKIPME yes");
        sleep(50 * MS).await;
    }
    assert!(guard.is_held());
    assert!(kit.lock("job").try_acquire().await.unwrap().is_none());
    guard.release().await.unwrap();
    assert!(kit.lock("job").try_acquire().await.unwrap().is_some());
}

/// A dead process holds its lock for only one lease. Its runtime ends without notifying the server.
#[test]
fn a_dead_holders_lock_expires_with_its_lease() {
    let server = Server::start();
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let dead = runtime();
    let guard = dead.block_on(async {
        let kit = connect(&server).await;
        kit.semaphore("job", 1).lease(2000 * MS).acquire().await.unwrap()
    });
    dead.shutdown_background();
    runtime().block_on(async {
        let kit = connect(&server).await;
        assert!(kit.semaphore("job", 1).try_acquire().await.unwrap().is_none());
        soon(kit.semaphore("job", 1).acquire()).await.unwrap().release().await.unwrap();
    });
    drop(guard);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_taken_together_do_not_deadlock() {
    let (server, kit) = start().await;
    let mut tasks = JoinSet::new();
    for task in 0..6 {
        let mut locks = vec![kit.lock("a"), kit.lock("b"), kit.fair_lock("c")];
        locks.rotate_left(task % 3);
        let all = Lock::all(locks);
        tasks.spawn(async move {
            for _ in 0..5 {
                all.acquire().await.unwrap().release().await.unwrap();
            }
        });
    }
    while let Some(done) = soon(tasks.join_next()).await {
        done.unwrap();
    }
    let all = Lock::all([kit.lock("b"), kit.lock("a")]).acquire().await.unwrap();
    assert!(kit.lock("a").try_acquire().await.unwrap().is_none());
    let token = all.token();
    all.release().await.unwrap();
    assert!(kit.lock("a").acquire().await.unwrap().token() > token);
    assert!(kit.lock("b").acquire().await.unwrap().token() > token);
    until_count(&server, "EXISTS a b", 0).await;
    let twice = Lock::all([kit.lock("a"), kit.lock("a")]).acquire().await;
    assert!(matches!(twice, Err(Error::Misuse(_))));
}

#[tokio::test]
async fn a_striped_lock_is_the_same_for_the_same_key() {
    let (_server, kit) = start().await;
    let _guard = kit.striped_lock("users", 16, "ann").acquire().await.unwrap();
    assert!(kit.striped_lock("users", 16, "ann").try_acquire().await.unwrap().is_none());
    let mut free = 0;
    for key in 0..50u32 {
        free += usize::from(
            kit.striped_lock("users", 16, key.to_le_bytes()).try_acquire().await.unwrap().is_some(),
        );
    }
    assert!((30..50).contains(&free), "{free} of 50 keys are free");
}

#[tokio::test]
async fn a_lock_without_its_replicas_fails() {
    let (server, kit) = start().await;
    let error = kit.lock("job").replicas(1).acquire().await.unwrap_err();
    assert!(matches!(error, Error::NoQuorum { granted: 0, of: 1 }), "{error}");
    until_count(&server, "EXISTS job", 0).await;
}
