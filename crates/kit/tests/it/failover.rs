//! The kit follows its servers through failovers and slot moves: R8.1, R8.3, R8.5.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_kit::{Cache, Kit};
use ochre_testkit::child::signal;
use ochre_testkit::{Server, login};
use tokio::time::sleep;

use crate::groups::{Cluster, Watched, says, until_said};
use crate::{MS, TIMEOUT, soon, until};

/// Slots 3300 and 15495: on the first and on the last primary of a cluster.
const FIRST: &str = "{b}";
const LAST: &str = "{a}";

/// A cache of one row, whose value is in the near cache.
async fn warm_row(kit: &Kit) -> (Cache<u8, u64>, Arc<AtomicU64>) {
    let row = Arc::new(AtomicU64::new(1));
    let source = row.clone();
    let load =
        move |_: u8| std::future::ready(Ok::<_, io::Error>(Some(source.load(Ordering::SeqCst))));
    let cache = kit.cache(FIRST, load).build();
    until("the value is near", async || cache.get(&0).await.is_ok() && cache.stats().near_hits > 0)
        .await;
    (cache, row)
}

/// Stops the primary, and checks that near values, locks and wake-ups follow its replica.
async fn stop_primary(kit: &Kit, primary: &Server, replica: &Server, subscribers: &str) {
    let (cache, row) = warm_row(kit).await;
    let lock = kit.lock(FIRST).lease(TIMEOUT).wait(TIMEOUT);
    let guard = lock.acquire().await.unwrap();
    let waiter = tokio::spawn(async move { lock.acquire().await });
    let count = format!("PUBSUB {subscribers} redisson_lock__channel:{FIRST}");
    until_said(primary.port(), &count, "(int) 1").await;
    until_said(replica.port(), "KEYS {b}", FIRST).await;

    signal(primary.pid(), "-STOP");
    sleep(2000 * MS).await;
    let near_hits = cache.stats().near_hits;
    soon(cache.get(&0)).await.unwrap();
    assert_eq!(cache.stats().near_hits, near_hits, "a silent server's value is still served");

    until_said(replica.port(), "ROLE", "master").await;
    until_said(replica.port(), &count, "(int) 1").await;
    row.store(2, Ordering::SeqCst);
    until("the value is removed", async || cache.invalidate(&0).await.is_ok()).await;
    assert_eq!(soon(cache.get(&0)).await.unwrap(), Some(Arc::new(2)));
    guard.release().await.unwrap();
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_primary_of_a_cluster_is_replaced() {
    let options = ["--cluster-node-timeout", "3000", "--cluster-require-full-coverage", "no"];
    let cluster = Cluster::start(4, &options).await;
    let kit = cluster.kit().await;
    let elsewhere = kit.lock(LAST).lease(4000 * MS).acquire().await.unwrap();
    stop_primary(&kit, &cluster.nodes[0], &cluster.nodes[3], "SHARDNUMSUB").await;
    assert!(elsewhere.is_held(), "one silent node has cost a lock on another");
    assert!(cluster.kit().await.lock(FIRST).try_acquire().await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_primary_behind_sentinels_is_replaced() {
    let group = Watched::start(1, 3000).await;
    stop_primary(&group.kit().await, &group.primary, &group.replica, "NUMSUB").await;
}

/// The failover's leader is not the sentinel that the kit asked first. That one is stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_failover_loses_no_job_and_no_lock() {
    let group = Watched::start(3, 20_000).await;
    let early = group.kit().await;
    signal(group.sentinels[0].child.id(), "-STOP");
    let queue = early.queue::<u32>("mail");
    let accepted = Cell::new(0);
    let is_over = Cell::new(false);
    let send = async {
        while !is_over.get() {
            let sent = queue.send(&7).await;
            accepted.set(accepted.get() + i64::from(sent.is_ok()));
            sleep(5 * MS).await;
        }
    };
    let fail_over = async {
        until("jobs are accepted", async || accepted.get() > 10).await;
        group.fail_over().await;
        let guard = early.lock("stock").acquire().await.unwrap();
        assert_eq!(
            group.replica.client().integer("EXISTS stock"),
            1,
            "the lock is on the old primary"
        );
        assert!(group.kit().await.lock("stock").try_acquire().await.unwrap().is_none());
        guard.release().await.unwrap();
        is_over.set(true);
    };
    tokio::join!(send, fail_over);
    let kept = group.replica.client().integer("LLEN mail");
    assert!(kept >= accepted.get(), "{kept} of {} accepted jobs are left", accepted.get());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_and_values_move_with_their_slot() {
    let cluster = Cluster::start(3, &[]).await;
    let kit = cluster.kit().await;
    let other = cluster.kit().await;
    let (cache, row) = warm_row(&kit).await;
    let guard = kit.lock(FIRST).acquire().await.unwrap();
    let lock = other.lock(FIRST);
    let waiter = tokio::spawn(async move { lock.acquire().await });
    let from = &cluster.nodes[0];
    let to = &cluster.nodes[1];
    let count = format!("PUBSUB SHARDNUMSUB redisson_lock__channel:{FIRST}");
    until_said(from.port(), &count, "(int) 1").await;

    to.client().line(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", cluster.id(0)));
    from.client().line(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", cluster.id(1)));
    let (user, password) = login(to.port()).unwrap();
    let keys = format!("{FIRST} ochre:token:{FIRST} ochre:value:{FIRST}:0");
    let migrate =
        format!("MIGRATE 127.0.0.1 {} \"\" 0 20000 AUTH2 {user} {password} KEYS {keys}", to.port());
    assert_eq!(from.client().shown(&migrate), "OK");
    // The read follows ASK to the value. A load would give 2.
    row.store(2, Ordering::SeqCst);
    let hits = cache.stats().server_hits;
    until("the value is read again", async || {
        assert_eq!(cache.get(&0).await.unwrap(), Some(Arc::new(1)));
        cache.stats().server_hits > hits
    })
    .await;
    assert!(cache.invalidate(&0).await.is_err(), "a moving slot refuses the script");
    assert!(!says(to.port(), "CLUSTER GETKEYSINSLOT 3300 10", "ochre:value"));
    for node in [to, from] {
        node.client().line(&format!("CLUSTER SETSLOT 3300 NODE {}", cluster.id(1)));
    }

    until_said(to.port(), &count, "(int) 1").await;
    until("the value is new", async || cache.get(&0).await.unwrap() == Some(Arc::new(2))).await;
    guard.release().await.unwrap();
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_cluster_may_refuse_client_tracking() {
    let cluster = Cluster::start(3, &[]).await;
    for node in &cluster.nodes {
        node.client().line(&format!("ACL SETUSER {} -client", login(node.port()).unwrap().0));
    }
    let cache =
        cluster.kit().await.cache("user", async |id: u8| Ok::<_, io::Error>(Some(id))).build();
    until("the server has the value", async || {
        cache.get(&1).await.is_ok() && cache.stats().server_hits > 2
    })
    .await;
    assert_eq!(cache.stats().near_entries, 0);
}

#[tokio::test]
async fn an_invalidation_that_the_replica_has_missed_is_repeated() {
    let group = Watched::start(1, 20_000).await;
    let (cache, row) = warm_row(&group.kit().await).await;
    let key = format!("ochre:value:{FIRST}:0");
    until_said(group.replica.port(), &format!("EXISTS {key}"), "1").await;
    let old = group.primary.client().cmd(&["GET", &key]);
    row.store(2, Ordering::SeqCst);
    cache.invalidate(&0).await.unwrap();
    // This leaves the replica as if the removal had never reached it.
    group.primary.client().cmd(&[b"SET", key.as_bytes(), old.bytes().unwrap(), b"EX", b"3600"]);
    until_said(group.replica.port(), &format!("EXISTS {key}"), "1").await;
    group.fail_over().await;
    until_said(group.replica.port(), &format!("EXISTS {key}"), "0").await;
}
