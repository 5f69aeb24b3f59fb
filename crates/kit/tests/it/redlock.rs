//! Locks over several independent servers: R8.1.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_kit::{Error, Kit, Lock};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::server::Server;
use crate::{connect, soon, start, until_count};

const MS: Duration = Duration::from_millis(1);

async fn five() -> (Vec<Server>, Vec<Kit>) {
    let mut servers = Vec::new();
    let mut kits = Vec::new();
    for _ in 0..5 {
        let (server, kit) = start().await;
        servers.push(server);
        kits.push(kit);
    }
    (servers, kits)
}

#[tokio::test]
async fn a_redlock_holds_while_a_majority_is_up() {
    let (mut servers, kits) = five().await;
    let lock = Lock::redlock(&kits, "job").lease(4000 * MS);
    let guard = soon(lock.acquire()).await.unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());
    let token = guard.token();
    // A server that lost the lock gets it back with the next renewal.
    servers[0].client().line("FLUSHALL");
    until_count(&servers[0], "EXISTS job", 1).await;
    guard.release().await.unwrap();
    servers[3].kill();
    servers[4].kill();
    let guard = soon(lock.acquire()).await.unwrap();
    assert!(guard.token() > token);
    guard.release().await.unwrap();
    servers[2].kill();
    let error = soon(lock.acquire()).await.unwrap_err();
    assert!(matches!(error, Error::NoQuorum { of: 5, .. }), "{error}");
}

/// A lock that redsync, redis-py or node-redlock has taken on most servers is respected.
#[tokio::test]
async fn a_redlock_and_a_plain_set_nx_lock_exclude_each_other() {
    let (servers, kits) = five().await;
    for server in &servers[..3] {
        server.client().line("SET job c2Vuc2U= NX PX 30000");
    }
    let lock = Lock::redlock(&kits, "job");
    assert!(lock.try_acquire().await.unwrap().is_none());
    for server in &servers[..3] {
        server.client().line("DEL job");
    }
    let guard = soon(lock.acquire()).await.unwrap();
    assert_eq!(servers[0].client().shown("SET job x NX"), "(nil)");
    guard.release().await.unwrap();
}

/// Contenders without a majority release their grants, so that one of them succeeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contenders_do_not_block_one_another() {
    let (servers, _) = five().await;
    let is_held = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for first in 0..5 {
        // Each contender has its own connections and starts with a different server.
        let mut own = Vec::new();
        for server in &servers {
            own.push(connect(server).await);
        }
        own.rotate_left(first);
        let lock = Lock::redlock(&own, "job");
        let is_held = is_held.clone();
        tasks.spawn(async move {
            for _ in 0..3 {
                let guard = lock.acquire().await.unwrap();
                assert!(!is_held.swap(true, Ordering::SeqCst), "two holders");
                sleep(MS).await;
                is_held.store(false, Ordering::SeqCst);
                guard.release().await.unwrap();
            }
        });
    }
    while let Some(done) = soon(tasks.join_next()).await {
        done.unwrap();
    }
}

#[tokio::test]
async fn two_servers_are_too_few() {
    let (_server, kit) = start().await;
    let error = Lock::redlock(&[kit.clone(), kit], "job").acquire().await.unwrap_err();
    assert!(matches!(error, Error::Misuse(_)), "{error}");
}

#[tokio::test]
async fn a_renewal_does_not_take_a_lost_lock_again() {
    let (servers, kits) = five().await;
    let guard = Lock::redlock(&kits, "job").lease(3000 * MS).acquire().await.unwrap();
    for server in &servers {
        server.client().line("DEL job");
    }
    soon(guard.lost()).await;
    assert!(matches!(guard.release().await, Err(Error::Lost)));
}

#[tokio::test]
async fn releasing_a_lock_taken_by_another_holder_reports_it_lost() {
    let (servers, kits) = five().await;
    let guard = Lock::redlock(&kits, "job").acquire().await.unwrap();
    for server in &servers {
        server.client().line("SET job other");
    }
    assert!(matches!(guard.release().await, Err(Error::Lost)));
}

#[tokio::test]
async fn a_dead_server_does_not_use_up_a_short_lease() {
    let (mut servers, kits) = five().await;
    servers[4].kill();
    let lock = Lock::redlock(&kits, "job").lease(500 * MS).wait(crate::TIMEOUT);
    drop(lock.acquire().await.unwrap());
}
