//! Servers that refuse commands, and errors that mean what they say: R8.1, R8.3, R8.5.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ochre_kit::{Error, Kit, Quota};
use ochre_testkit::child::signal;
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};
use tracing::span::{Attributes, Id, Record};

use crate::groups::{kit_of, process, url};
use crate::{MS, connect, soon, start, until, until_count};

#[tokio::test]
async fn a_worker_survives_refused_writes() {
    let (server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    queue.send(&7).await.unwrap();
    server.client().line("CONFIG SET min-replicas-to-write 1");
    let (sender, mut jobs) = mpsc::unbounded_channel();
    let inbox = queue.inbox();
    let handle = move |job: Arc<u32>| std::future::ready(sender.send(*job));
    let worker = tokio::spawn(async move { inbox.work(1, handle).await });
    sleep(6000 * MS).await;
    assert!(!worker.is_finished());
    server.client().line("CONFIG SET min-replicas-to-write 0");
    assert_eq!(soon(jobs.recv()).await, Some(7));
}

#[tokio::test]
async fn an_update_survives_refused_writes() {
    let (server, kit) = start().await;
    let row = Arc::new(AtomicU64::new(1));
    let cache = |kit: &Kit| {
        let row = row.clone();
        let load =
            move |_: u8| std::future::ready(Ok::<_, io::Error>(Some(row.load(Ordering::SeqCst))));
        kit.cache("row", load).build()
    };
    let here = cache(&kit);
    let there = cache(&connect(&server).await);
    until("the value is stored", async || {
        there.get(&0).await.is_ok() && there.stats().near_hits > 0
    })
    .await;
    server.client().line("CONFIG SET min-replicas-to-write 1");
    let write = || std::future::ready(Ok::<_, io::Error>(row.swap(2, Ordering::SeqCst)));
    soon(here.update(&0, write)).await.unwrap();
    assert_eq!(here.get(&0).await.unwrap(), Some(Arc::new(2)));
    server.client().line("CONFIG SET min-replicas-to-write 0");
    until("the old value is gone", async || there.get(&0).await.unwrap() == Some(Arc::new(2)))
        .await;
}

#[tokio::test]
async fn the_kit_works_without_acl_access_to_channels() {
    let (server, _) = start().await;
    server.client().line("ACL SETUSER default resetchannels");
    let kit = connect(&server).await;
    let queue = kit.queue::<u32>("mail");
    queue.send(&7).await.unwrap();
    soon(queue.inbox().take()).await.unwrap().retry_in(MS).await.unwrap();
    kit.latch("ready", 1).count_down().await.unwrap();
    for lock in [kit.lock("plain"), kit.fair_lock("fair")] {
        let guard = lock.acquire().await.unwrap();
        let waiter = tokio::spawn(async move { lock.acquire().await });
        sleep(50 * MS).await;
        guard.release().await.unwrap();
        soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn errors_name_the_key_and_the_server() {
    let server = process(&[]);
    let kit = kit_of(&server).await;
    let port = server.port().to_string();
    server.client().line("SET stock:42 5");
    let refused = kit.queue("stock:42").send(&7).await.unwrap_err().to_string();
    assert!(refused.contains("stock:42") && refused.contains(&port), "{refused}");
    assert!(!refused.contains("unknown"), "{refused}");
    let taken = kit.lock("stock:42").acquire().await.unwrap_err().to_string();
    assert!(taken.contains("stock:42") && taken.contains("prefix"), "{taken}");

    signal(server.pid(), "-STOP");
    let silent =
        kit.limiter("login", Quota::per_hour(1)).take("ann").await.unwrap_err().to_string();
    assert!(silent.contains("login:ann") && silent.contains(&port), "{silent}");
    assert!(silent.ends_with("the outcome is unknown"), "{silent}");
}

#[tokio::test]
async fn a_full_server_takes_nothing_new_and_can_be_drained() {
    let server = process(&[]);
    let kit = kit_of(&server).await;
    let queue = kit.queue::<u32>("mail");
    let guard = kit.lock("job").acquire().await.unwrap();
    let load = async |id: u8| Ok::<_, io::Error>(Some(id));
    let cache = kit.cache("user", load).version(|id| u64::from(*id)).build();
    queue.send(&1).await.unwrap();
    for id in [1, 2] {
        cache.put(&id, id).await.unwrap();
    }
    server.client().line("CONFIG SET maxmemory 1");

    assert!(queue.send(&2).await.unwrap_err().to_string().contains("OOM"));
    assert_eq!(cache.get(&3).await.unwrap(), Some(Arc::new(3)));
    cache.invalidate(&1).await.unwrap();
    assert!(cache.put(&2, 9).await.is_err());
    soon(queue.inbox().take()).await.unwrap().done().await.unwrap();
    guard.release().await.unwrap();
    let left = "EXISTS mail job ochre:value:{user:1} ochre:value:{user:2} ochre:value:{user:3}";
    until("nothing is left", async || server.client().integer(left) == 0).await;
}

/// Collects the fields of all events.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<String>>);

impl tracing::Subscriber for Log {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn event(&self, event: &tracing::Event<'_>) {
        event.record(&mut |_: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            self.0.lock().unwrap().push_str(&format!("{value:?} "));
        });
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test]
async fn the_eviction_warning_works_without_the_config_command() {
    let server = process(&["--maxmemory-policy", "allkeys-lfu", "--rename-command", "CONFIG", ""]);
    let log = Log::default();
    tracing::subscriber::set_global_default(log.clone()).unwrap();
    let _kit = kit_of(&server).await;
    until("the warning is logged", async || log.0.lock().unwrap().contains("allkeys-lfu")).await;
}

#[tokio::test]
async fn a_loader_that_hangs_blocks_no_other_process() {
    let (server, kit) = start().await;
    let started = Arc::new(Notify::new());
    let in_loader = started.clone();
    let hang = move |_: u8| {
        in_loader.notify_one();
        std::future::pending::<io::Result<Option<u8>>>()
    };
    let stuck = kit.cache("user", hang).build();
    let load = async |id: u8| Ok::<_, io::Error>(Some(id));
    let sound = connect(&server).await.cache("user", load).build();
    let other = async {
        started.notified().await;
        sound.get(&7).await
    };
    let (stuck, sound) = soon(async { tokio::join!(stuck.get(&7), other) }).await;
    assert!(stuck.unwrap_err().to_string().contains("user:7"));
    assert_eq!(sound.unwrap(), Some(Arc::new(7)));
}

#[tokio::test]
async fn equal_random_seeds_do_not_let_two_clients_hold_a_lock() {
    let (server, kit) = start().await;
    let other = connect(&server).await;
    fastrand::seed(42);
    let _guard = kit.lock("job").acquire().await.unwrap();
    fastrand::seed(42);
    assert!(other.lock("job").try_acquire().await.unwrap().is_none());
}

#[tokio::test]
async fn all_locks_of_a_name_exclude_each_other() {
    let (server, kit) = start().await;
    let others = [kit.fair_lock("job"), kit.read_lock("job"), kit.semaphore("job", 3)];
    let pairs =
        others.iter().flat_map(|it| [(kit.lock("job"), it.clone()), (it.clone(), kit.lock("job"))]);
    for (first, second) in pairs {
        let guard = first.acquire().await.unwrap();
        assert!(second.try_acquire().await.unwrap().is_none());
        let waiter = tokio::spawn(async move { second.acquire().await });
        let token = guard.token();
        guard.release().await.unwrap();
        let next = soon(waiter).await.unwrap().unwrap();
        assert!(next.token() > token);
        next.release().await.unwrap();
    }
    // Data under the name of a fair lock is no lock.
    server.client().line("HSET job title baker");
    assert!(kit.fair_lock("job").try_acquire().await.unwrap().is_some());
    let _permit = kit.semaphore("desk", 3).owner("me").acquire().await.unwrap();
    let upgrade = kit.write_lock("desk").owner("me").acquire().await;
    assert!(matches!(upgrade, Err(Error::Misuse(_))));
}

#[tokio::test]
async fn dead_letters_that_cannot_be_decoded_stay() {
    let (server, kit) = start().await;
    server.client().line("RPUSH mail nonsense 8");
    let inbox = kit.queue::<u32>("mail").inbox().tries(1);
    soon(inbox.take()).await.unwrap().retry_in(MS).await.unwrap();
    let dead = inbox.dead_letters();
    soon(dead.take()).await.unwrap().done().await.unwrap();
    assert!(matches!(timeout(20_000 * MS, dead.take()).await, Ok(Err(Error::Codec(_)))));
    until_count(&server, "LLEN ochre:dead:{mail}", 1).await;
}

#[tokio::test]
async fn background_work_survives_a_failed_save() {
    let server = process(&["--save", "3600 1"]);
    let kit = kit_of(&server).await;
    let mut client = server.client();
    let queue = kit.queue::<u32>("mail");
    let guard = kit.lock("job").lease(600_000 * MS).acquire().await.unwrap();
    queue.send(&1).await.unwrap();
    let job = soon(queue.inbox().take()).await.unwrap();
    // A snapshot cannot replace a directory.
    std::fs::create_dir(server.dir().join("dump.rdb")).unwrap();
    client.line("BGSAVE");
    until("writes are refused", async || client.shown("SET probe 1").contains("MISCONF")).await;
    assert!(job.done().await.is_err() && guard.release().await.is_err());
    sleep(300 * MS).await;
    client.line("CONFIG SET stop-writes-on-bgsave-error no");
    until("both have ended", async || client.integer("EXISTS job ochre:job:{mail}") == 0).await;
}

#[tokio::test]
async fn workers_and_local_caches_survive_a_busy_script() {
    let server = process(&["--busy-reply-threshold", "100"]);
    let kit = Kit::connect(&format!("{}/1", url(&server))).await.unwrap();
    let inbox = kit.queue::<u32>("mail").inbox();
    let mut busy = server.client();
    let mut client = server.client();
    busy.send(&["EVAL", "while true do end", "0"]);
    until("the server is busy", async || client.shown("GET a").contains("BUSY")).await;
    let cache = kit.cache("user", async |id: u8| Ok::<_, io::Error>(Some(id))).build();
    let work = inbox.work(1, |_| async { Ok::<_, io::Error>(()) });
    assert!(timeout(1000 * MS, work).await.is_err(), "the worker has ended");
    client.line("SCRIPT KILL");
    until("a value is near", async || cache.get(&1).await.is_ok() && cache.stats().near_hits > 0)
        .await;
}
