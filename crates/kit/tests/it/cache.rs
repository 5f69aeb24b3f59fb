//! Caches: R8.3 and R8.4.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream;
use ochre_kit::{Cache, Error, Kit};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{connect, soon, start, until, until_count};

const MS: Duration = Duration::from_millis(1);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    version: u64,
}

/// A table that counts its queries.
#[derive(Default)]
struct Table {
    rows: Mutex<HashMap<u64, User>>,
    queries: AtomicU64,
    is_down: AtomicBool,
    /// Time that a query takes.
    delay_us: AtomicU64,
}

impl Table {
    fn new() -> Arc<Table> {
        Arc::default()
    }

    fn rows(&self) -> MutexGuard<'_, HashMap<u64, User>> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, id: u64, name: &str, version: u64) {
        self.rows().insert(id, User { name: name.into(), version });
    }

    fn queries(&self) -> u64 {
        self.queries.load(Ordering::SeqCst)
    }

    async fn find(self: Arc<Self>, id: u64) -> io::Result<Option<User>> {
        self.queries.fetch_add(1, Ordering::SeqCst);
        if self.is_down.load(Ordering::SeqCst) {
            return Err(io::Error::other("the database is down"));
        }
        let delay = Duration::from_micros(self.delay_us.load(Ordering::SeqCst));
        // The row is read somewhere within the query.
        sleep(delay / 2).await;
        let row = self.rows().get(&id).cloned();
        sleep(delay / 2).await;
        Ok(row)
    }
}

fn users(kit: &Kit, table: &Arc<Table>) -> Cache<u64, User> {
    let table = table.clone();
    kit.cache("user", move |id: u64| table.clone().find(id)).build()
}

async fn name(cache: &Cache<u64, User>, id: u64) -> String {
    match soon(cache.get(&id)).await {
        Ok(user) => user.map_or("nobody".into(), |user| user.name.clone()),
        Err(error) => panic!("user {id}: {error}"),
    }
}

/// Breakdown (击穿): many readers of a cold key make one query, over all processes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_misses_make_one_query() {
    let (server, kit) = start().await;
    let table = Table::new();
    table.set(1, "Ann", 1);
    table.delay_us.store(20_000, Ordering::SeqCst);
    let caches = [users(&kit, &table), users(&connect(&server).await, &table)];
    let mut readers = JoinSet::new();
    for reader in 0..10_000 {
        let cache = caches[reader % 2].clone();
        readers.spawn(async move { name(&cache, 1).await });
    }
    while let Some(read) = soon(readers.join_next()).await {
        assert_eq!(read.unwrap(), "Ann");
    }
    assert_eq!(table.queries(), 1);
}

/// Penetration (穿透): the absence of a row is cached too.
#[tokio::test]
async fn absence_is_cached() {
    let (_server, kit) = start().await;
    let table = Table::new();
    let cache = users(&kit, &table);
    for _ in 0..5 {
        assert_eq!(name(&cache, 7).await, "nobody");
    }
    assert_eq!(table.queries(), 1);
    table.set(7, "Bob", 1);
    cache.invalidate(&7).await.unwrap();
    assert_eq!(name(&cache, 7).await, "Bob");
}

#[tokio::test]
async fn unknown_keys_do_not_reach_the_source() {
    let (server, kit) = start().await;
    let table = Table::new();
    for id in 0..1000 {
        table.set(id, "Ann", 1);
    }
    let source = table.clone();
    let cache = kit
        .cache("user", move |id: u64| source.clone().find(id))
        .known_keys(|| stream::iter(0..1000u64))
        .build();
    for id in 0..50 {
        assert_eq!(name(&cache, id * 20).await, "Ann");
    }
    assert_eq!(table.queries(), 50);
    for id in 5000..5200 {
        assert_eq!(name(&cache, id).await, "nobody");
    }
    assert!(table.queries() <= 52, "{} queries", table.queries());
    let row = table.clone();
    let insert = || async move {
        row.set(9999, "Eve", 1);
        Ok::<_, io::Error>(())
    };
    cache.update(&9999, insert).await.unwrap();
    assert_eq!(name(&cache, 9999).await, "Eve");
    until_count(&server, "EXISTS ochre:known:new:{user}", 0).await;
}

#[tokio::test]
async fn local_values_reflect_updates_by_other_processes() {
    let (server, kit) = start().await;
    let table = Table::new();
    table.set(1, "Ann", 1);
    let here = users(&kit, &table);
    let there = users(&connect(&server).await, &table);
    for _ in 0..3 {
        assert_eq!((name(&here, 1).await, name(&there, 1).await), ("Ann".into(), "Ann".into()));
    }
    assert!(here.stats().near_hits > 0);
    let row = table.clone();
    let rename = || async move {
        row.set(1, "Bea", 2);
        Ok::<_, io::Error>(())
    };
    there.update(&1, rename).await.unwrap();
    assert_eq!(name(&there, 1).await, "Bea");
    soon(async {
        while name(&here, 1).await != "Bea" {
            sleep(MS).await;
        }
    })
    .await;
    // After a disconnect no invalidations arrive, so local values are not used.
    assert_eq!(name(&here, 1).await, "Bea");
    server.client().line("CLIENT KILL TYPE normal SKIPME yes");
    table.set(1, "Cid", 3);
    server.client().line("DEL ochre:value:{user:1}");
    soon(async {
        while name(&here, 1).await != "Cid" {
            sleep(MS).await;
        }
    })
    .await;
}

/// R8.4: after an update has returned, no reader gets the old value, despite concurrent loads and
/// updates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_reader_gets_an_older_value_than_the_last_update() {
    let (server, kit) = start().await;
    let table = Table::new();
    // Each kit simulates a process. Local values may briefly lag, so readers query the server.
    let mut caches = Vec::new();
    for kit in [&kit, &connect(&server).await] {
        let source = table.clone();
        let load = move |id: u64| source.clone().find(id);
        caches.push(
            kit.cache("user", load)
                .local(0)
                .ttl(20 * MS)
                .version(|user: &User| user.version)
                .build(),
        );
    }
    const KEYS: u64 = 3;
    let last_version = Arc::new(AtomicU64::new(0));
    let returned: Arc<Vec<AtomicU64>> = Arc::new((0..KEYS).map(|_| AtomicU64::new(0)).collect());
    let is_over = Arc::new(AtomicBool::new(false));
    let reads = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for task in 0..12 {
        let cache = caches[task % 2].clone();
        let table = table.clone();
        let last_version = last_version.clone();
        let returned = returned.clone();
        let is_over = is_over.clone();
        let reads = reads.clone();
        tasks.spawn(async move {
            while !is_over.load(Ordering::SeqCst) {
                let id = fastrand::u64(0..KEYS);
                let floor = returned[id as usize].load(Ordering::SeqCst);
                if task < 2 {
                    let row = table.clone();
                    table.delay_us.store(fastrand::u64(0..3000), Ordering::SeqCst);
                    let mut version = 0;
                    let written = cache.update(&id, || async {
                        sleep(Duration::from_micros(fastrand::u64(0..500))).await;
                        let mut rows = row.rows();
                        version = last_version.fetch_add(1, Ordering::SeqCst) + 1;
                        rows.insert(id, User { name: "x".into(), version });
                        Ok::<_, io::Error>(())
                    });
                    written.await.unwrap();
                    returned[id as usize].fetch_max(version, Ordering::SeqCst);
                    sleep(Duration::from_micros(fastrand::u64(0..3000))).await;
                } else if task == 2 && fastrand::u8(..) < 20 {
                    cache.invalidate(&id).await.unwrap();
                } else if task == 3 && fastrand::u8(..) < 60 {
                    // A put with an arbitrary delay.
                    let row = table.rows().get(&id).cloned();
                    sleep(Duration::from_micros(fastrand::u64(0..2000))).await;
                    if let Some(user) = row {
                        cache.put(&id, user).await.unwrap();
                    }
                } else {
                    let version = cache.get(&id).await.unwrap().map_or(0, |user| user.version);
                    assert!(version >= floor, "version {version} after {floor} of user {id}");
                    reads.fetch_add(1, Ordering::SeqCst);
                }
            }
        });
    }
    // Manual runs can raise the count.
    let wanted = std::env::var("OCHRE_KIT_READS").map_or(1000, |text| text.parse().unwrap());
    while reads.load(Ordering::SeqCst) < wanted || last_version.load(Ordering::SeqCst) < wanted / 20
    {
        // A task that has failed ends the test.
        if let Some(ended) = tasks.try_join_next() {
            ended.unwrap();
        }
        sleep(MS).await;
    }
    is_over.store(true, Ordering::SeqCst);
    while let Some(done) = soon(tasks.join_next()).await {
        done.unwrap();
    }
}

/// A load that finishes after an invalidation is not stored. The second half removes the
/// protection, to prove that the test detects the stale value.
#[tokio::test]
async fn a_slow_load_does_not_bring_an_old_value_back() {
    let (server, kit) = start().await;
    for is_protected in [true, false] {
        let table = Table::new();
        table.set(1, "Ann", 1);
        let has_read = Arc::new(Notify::new());
        let may_answer = Arc::new(Notify::new());
        let source = table.clone();
        let read = has_read.clone();
        let answer = may_answer.clone();
        let load = move |id: u64| {
            let row = source.rows().get(&id).cloned();
            let read = read.clone();
            let answer = answer.clone();
            async move {
                // Only the first answer is held up.
                if row.as_ref().is_some_and(|user| user.version == 1) {
                    read.notify_one();
                    answer.notified().await;
                }
                Ok::<_, io::Error>(row)
            }
        };
        let cache = kit.cache("user", load).build();
        let reader = tokio::spawn({
            let cache = cache.clone();
            async move { name(&cache, 1).await }
        });
        soon(has_read.notified()).await;
        table.set(1, "Bea", 2);
        if is_protected {
            cache.invalidate(&1).await.unwrap();
        } else {
            server.client().line("DEL ochre:value:{user:1}");
        }
        may_answer.notify_one();
        assert_eq!(soon(reader).await.unwrap(), "Ann");
        assert_eq!(name(&cache, 1).await, if is_protected { "Bea" } else { "Ann" });
        server.client().line("FLUSHALL");
    }
}

#[tokio::test]
async fn a_cancelled_update_leaves_no_write_marker() {
    let (server, kit) = start().await;
    let table = Table::new();
    table.set(1, "Ann", 1);
    let cache = users(&kit, &table);
    let write = || std::future::pending::<Result<(), io::Error>>();
    assert!(tokio::time::timeout(50 * MS, cache.update(&1, write)).await.is_err());
    until_count(&server, "EXISTS ochre:write:{user:1}", 0).await;
    name(&cache, 1).await;
    until_count(&server, "EXISTS ochre:value:{user:1}", 1).await;
}

#[tokio::test]
async fn an_older_version_never_replaces_a_newer_one() {
    let (_server, kit) = start().await;
    let table = Table::new();
    let source = table.clone();
    let load = move |id: u64| source.clone().find(id);
    let cache = kit.cache("user", load).version(|user: &User| user.version).build();
    let user = |name: &str, version| User { name: name.into(), version };
    cache.put(&1, user("Ann 5", 5)).await.unwrap();
    assert_eq!(name(&cache, 1).await, "Ann 5");
    cache.put(&1, user("Ann 4", 4)).await.unwrap();
    assert_eq!(name(&cache, 1).await, "Ann 5");
    cache.put(&1, user("Ann 6", 6)).await.unwrap();
    assert_eq!(name(&cache, 1).await, "Ann 6");
    assert_eq!(table.queries(), 0);
    let plain = users(&kit, &table);
    assert!(matches!(plain.put(&1, user("Ann", 1)).await, Err(Error::Misuse(_))));
}

/// Avalanche (雪崩): a value that has gone stale is served while one task loads it again.
#[tokio::test]
async fn stale_values_are_served_during_reloads_and_failures() {
    let (_server, kit) = start().await;
    let table = Table::new();
    table.set(1, "Ann", 1);
    let source = table.clone();
    let load = move |id: u64| source.clone().find(id);
    let cache = kit.cache("user", load).ttl(300 * MS).stale(Duration::from_secs(60)).build();
    assert_eq!(name(&cache, 1).await, "Ann");
    table.is_down.store(true, Ordering::SeqCst);
    let started = tokio::time::Instant::now();
    sleep(400 * MS).await;
    for _ in 0..20 {
        assert_eq!(name(&cache, 1).await, "Ann");
    }
    assert_eq!(
        soon(cache.get(&2)).await.unwrap_err().to_string(),
        "the cache's source failed: the database is down"
    );
    let most = 6 + started.elapsed().as_secs() * 2;
    assert!(table.queries() < most, "a source that fails is asked {} times", table.queries());
    table.set(1, "Bea", 2);
    table.is_down.store(false, Ordering::SeqCst);
    soon(async {
        while name(&cache, 1).await != "Bea" {
            sleep(MS).await;
        }
    })
    .await;
}

#[tokio::test]
async fn the_source_answers_when_the_server_is_down() {
    let (mut server, kit) = start().await;
    let table = Table::new();
    table.set(1, "Ann", 1);
    table.set(2, "Bob", 1);
    let cache = users(&kit, &table);
    for _ in 0..3 {
        name(&cache, 1).await;
    }
    server.kill();
    assert_eq!(name(&cache, 2).await, "Bob");
    assert_eq!(name(&cache, 1).await, "Ann");
    // With the server and source both down, the last local value is served.
    table.is_down.store(true, Ordering::SeqCst);
    assert_eq!(name(&cache, 1).await, "Ann");
    assert!(matches!(soon(cache.get(&3)).await, Err(Error::Load(_))));
}

#[tokio::test]
async fn a_panic_in_the_loader_becomes_an_error() {
    let (_server, kit) = start().await;
    let cache = kit
        .cache("user", |id: u64| async move {
            assert_ne!(id, 1, "a bug");
            Ok::<_, io::Error>(Some(id))
        })
        .build();
    assert!(matches!(soon(cache.get(&1)).await, Err(Error::Load(_))));
    assert_eq!(soon(cache.get(&2)).await.unwrap().as_deref(), Some(&2));
}

#[tokio::test]
async fn a_warmed_cache_does_not_query_its_source() {
    let (_server, kit) = start().await;
    let table = Table::new();
    for id in 0..200 {
        table.set(id, "Ann", 1);
    }
    let cache = users(&kit, &table);
    let warmed = cache.warm(0..210).await;
    assert_eq!((warmed.found, warmed.absent, warmed.failed), (200, 10, 0));
    for read in 0..1000 {
        name(&cache, read % 10 * (read % 7)).await;
    }
    assert_eq!(table.queries(), 210);
    let hot = cache.hot_keys(1);
    assert_eq!(hot[0].0, 0);
    assert!(hot[0].1 > 200);
}

#[tokio::test]
async fn a_value_is_reloaded_before_it_goes_stale() {
    let (server, kit) = start().await;
    let table = Table::new();
    table.set(1, "Ann", 1);
    let source = table.clone();
    let hour = Duration::from_secs(3600);
    let load = move |id: u64| source.clone().find(id);
    let cache =
        kit.cache("user", load).ttl(hour).stale(Duration::ZERO).refresh_ahead(hour / 6).build();
    for _ in 0..3 {
        assert_eq!(name(&cache, 1).await, "Ann");
    }
    table.set(1, "Bea", 2);
    server.client().line("EXPIRE ochre:value:{user:1} 500");
    until("the value is reloaded", async || name(&cache, 1).await == "Bea").await;
    assert_eq!((table.queries(), cache.stats().stale), (2, 0));
}

#[tokio::test]
async fn the_breaker_stops_loads_from_a_source_that_fails_for_all_keys() {
    let (_server, kit) = start().await;
    let table = Table::new();
    table.is_down.store(true, Ordering::SeqCst);
    let cache = |pause| {
        let source = table.clone();
        kit.cache("user", move |id: u64| source.clone().find(id)).breaker(3, pause).build()
    };
    let unlimited = cache(Duration::MAX);
    let eager = cache(100 * MS);
    assert_eq!(unlimited.warm(0..1).await.failed, 1);
    for id in 1..50 {
        assert!(unlimited.get(&id).await.unwrap_err().to_string().contains("the database is down"));
    }
    assert_eq!(table.queries(), 3);
    assert_eq!(eager.warm(0..50).await.failed, 50);
    table.is_down.store(false, Ordering::SeqCst);
    until("the breaker closes", async || eager.get(&100).await.is_ok()).await;
    assert_eq!(eager.warm(200..250).await.absent, 50);
}

#[tokio::test]
async fn try_update_writes_nothing_that_it_cannot_invalidate() {
    let (server, kit) = start().await;
    let table = Table::new();
    let cache = users(&kit, &table);
    let insert = async || {
        Ok::<_, io::Error>(table.rows().insert(1, User { name: "Ann".into(), version: 1 }))
    };
    assert_eq!(name(&cache, 1).await, "nobody");
    server.client().line("CONFIG SET min-replicas-to-write 1");
    assert!(cache.try_update(&1, insert).await.is_err() && table.rows().is_empty());
    server.client().line("CONFIG SET min-replicas-to-write 0");
    cache.try_update(&1, insert).await.unwrap().unwrap();
    assert_eq!(name(&cache, 1).await, "Ann");
}
