//! Extreme settings and rare orders of events.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream;
use ochre_kit::{CacheBuilder, Error, HotKeys, Kit};
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

use crate::{soon, start, until_count};

const MS: Duration = Duration::from_millis(1);

/// A cache whose values count its loads, from 0.
fn counting(kit: &Kit) -> CacheBuilder<u64, u64> {
    let loads = AtomicU64::new(0);
    kit.cache("count", move |_: u64| {
        std::future::ready(Ok::<_, io::Error>(Some(loads.fetch_add(1, Ordering::SeqCst))))
    })
}

#[tokio::test]
async fn the_largest_settings_work() {
    let (_server, kit) = start().await;
    let max = Duration::MAX;
    for lock in [kit.lock("plain"), kit.fair_lock("fair")] {
        lock.lease(max).wait(max).acquire().await.unwrap().release().await.unwrap();
    }
    let cache = counting(&kit).ttl(max).stale(max).absent(max).loads(usize::MAX).build();
    assert_eq!(cache.get(&1).await.unwrap(), Some(Arc::new(0)));
    cache.update(&1, || async { Ok::<_, io::Error>(()) }).await.unwrap();
    assert_eq!(cache.get(&1).await.unwrap(), Some(Arc::new(1)));

    let queue = kit.queue::<u32>("mail");
    let inbox = queue.inbox();
    queue.send(&1).await.unwrap();
    soon(inbox.take()).await.unwrap().retry_in(max).await.unwrap();
    assert!(timeout(100 * MS, inbox.take()).await.is_err());

    let mut hot = HotKeys::<u32>::new(usize::MAX);
    hot.record(&7);
    assert_eq!(hot.top(), [(7, 1)]);
}

#[tokio::test]
async fn no_renewal_comes_after_the_limit() {
    let (_server, kit) = start().await;
    let guard = kit.lock("job").lease(1500 * MS).at_most(10 * MS).acquire().await.unwrap();
    sleep(1600 * MS).await;
    assert!(!guard.is_held());
}

#[tokio::test]
async fn untracked_values_are_not_kept_in_the_process() {
    let (server, kit) = start().await;
    server.client().line("ACL SETUSER default -client|caching");
    let cache = counting(&kit).build();
    for _ in 0..3 {
        cache.get(&1).await.unwrap();
    }
    assert_eq!(cache.stats().near_entries, 0);
}

#[tokio::test]
async fn a_panic_in_the_version_callback_does_not_block_the_key() {
    let (_server, kit) = start().await;
    let cache = counting(&kit).version(|load: &u64| load.checked_sub(1).expect("a bug")).build();
    assert!(matches!(soon(cache.get(&1)).await, Err(Error::Load(_))));
    cache.invalidate(&1).await.unwrap();
    assert_eq!(soon(cache.get(&1)).await.unwrap(), Some(Arc::new(1)));
}

#[tokio::test]
async fn a_slow_load_that_found_nothing_does_not_replace_a_put() {
    let (_server, kit) = start().await;
    let barrier = Arc::new(Barrier::new(2));
    let in_loader = barrier.clone();
    let load = move |_: u64| {
        let barrier = in_loader.clone();
        async move {
            barrier.wait().await;
            barrier.wait().await;
            Ok::<Option<u64>, io::Error>(None)
        }
    };
    let cache = kit.cache("row", load).version(|row: &u64| *row).build();
    let insert = async {
        barrier.wait().await;
        cache.put(&1, 7).await.unwrap();
        barrier.wait().await;
    };
    let (before, ()) = tokio::join!(cache.get(&1), insert);
    assert_eq!(before.unwrap(), None);
    assert_eq!(soon(cache.get(&1)).await.unwrap(), Some(Arc::new(7)));
}

#[tokio::test]
async fn a_filter_built_during_an_insert_knows_the_new_key() {
    let (server, kit) = start().await;
    let delay = kit.lock("ochre:known:build:{count}").acquire().await.unwrap();
    let cache = counting(&kit).known_keys(stream::empty::<u64>).build();
    let insert = async {
        let released = delay.release().await;
        until_count(&server, "EXISTS ochre:known:{count}", 1).await;
        released
    };
    cache.update(&1, || insert).await.unwrap();
    assert!(cache.get(&1).await.unwrap().is_some());
}

#[tokio::test]
async fn missed_runs_of_a_recurring_job_are_delivered_once() {
    let (server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    queue.repeat("daily", Duration::from_secs(86_400), &1).await.unwrap();
    server.client().line("ZADD ochre:due:{mail} 1 @daily");
    let inbox = queue.inbox();
    soon(inbox.take()).await.unwrap().done().await.unwrap();
    assert!(timeout(100 * MS, inbox.take()).await.is_err());
}

#[tokio::test]
async fn a_worker_waits_through_a_long_outage() {
    let (mut server, kit) = start().await;
    let inbox = kit.queue::<u32>("mail").inbox();
    server.kill();
    tokio::time::pause();
    let work = inbox.work(1, |_: Arc<u32>| async { Ok::<_, io::Error>(()) });
    assert!(timeout(Duration::from_secs(20), work).await.is_err());
}

#[tokio::test]
async fn a_group_needs_a_name() {
    let (_server, kit) = start().await;
    let inbox = kit.topic::<u32>("news").inbox("");
    assert!(matches!(soon(inbox.take()).await, Err(Error::Misuse(_))));
}
