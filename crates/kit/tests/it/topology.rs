//! The kit with sentinels and on a cluster.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ochre_kit::Quota;
use tokio::time::sleep;

use crate::database::{self, Users};
use crate::groups::{Cluster, Watched};
use crate::{MS, soon};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_works_on_a_cluster() {
    let cluster = Cluster::start(3, &[]).await;
    let kit = cluster.kit().await;
    for name in 0..6 {
        for lock in [kit.lock(format!("plain:{name}")), kit.fair_lock(format!("fair:{name}"))] {
            let guard = lock.acquire().await.unwrap();
            let waiter = tokio::spawn(async move { lock.acquire().await });
            sleep(20 * MS).await;
            guard.release().await.unwrap();
            let started = tokio::time::Instant::now();
            soon(waiter).await.unwrap().unwrap().release().await.unwrap();
            assert!(started.elapsed() < Duration::from_secs(20));
        }
        assert!(kit.limiter("api", Quota::per_hour(1)).take(name).await.unwrap().allowed);
        assert!(!kit.limiter("api", Quota::per_hour(1)).take(name).await.unwrap().allowed);
        let queue = kit.queue::<u32>(format!("mail:{name}"));
        queue.send(&name).await.unwrap();
        assert_eq!(*soon(queue.inbox().take()).await.unwrap(), name);
        let topic = kit.topic::<u32>(format!("prices:{name}"));
        topic.send(&name).await.unwrap();
        assert_eq!(*soon(topic.inbox("shop").take()).await.unwrap(), name);
        kit.latch(format!("ready:{name}"), 1).count_down().await.unwrap();
        soon(kit.latch(format!("ready:{name}"), 1).wait()).await.unwrap();
    }
    let loads = Arc::new(AtomicU32::new(0));
    let counter = loads.clone();
    let load = move |id: u32| {
        counter.fetch_add(1, Ordering::SeqCst);
        async move { Ok::<_, io::Error>(Some(id)) }
    };
    let cache = kit.cache("user", load).build();
    for id in 0..30 {
        assert_eq!(soon(cache.get(&(id % 10))).await.unwrap().as_deref(), Some(&(id % 10)));
    }
    assert_eq!(loads.load(Ordering::SeqCst), 10);
    for _ in 0..3 {
        soon(cache.get(&7)).await.unwrap();
    }
    assert!(cache.stats().near_hits > 0, "no node keeps track");
    cache.update(&3, || async { Ok::<_, io::Error>(()) }).await.unwrap();
    soon(cache.get(&3)).await.unwrap();
    assert_eq!(loads.load(Ordering::SeqCst), 11);
    database::check(Users::new(), [kit, cluster.kit().await]).await;
}

#[tokio::test]
async fn caches_work_behind_a_sentinel() {
    let group = Watched::start(1, 20_000).await;
    database::check(Users::new(), [group.kit().await, group.kit().await]).await;
}
