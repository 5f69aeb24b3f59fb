//! Queues and topics: R8.5.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::server::Server;
use crate::{connect, soon, start, until_count};

const MS: Duration = Duration::from_millis(1);

#[tokio::test]
async fn jobs_are_delivered_once_and_in_order() {
    let (server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    for job in 0..5 {
        queue.send(&job).await.unwrap();
    }
    server.client().line("RPUSH mail 5");
    let inbox = queue.inbox();
    let mut last_token = 0;
    for job in 0..6 {
        let delivery = soon(inbox.take()).await.unwrap();
        assert_eq!((*delivery, delivery.attempt()), (job, 1));
        assert!(delivery.token() > last_token);
        last_token = delivery.token();
        delivery.done().await.unwrap();
    }
    assert!(timeout(100 * MS, inbox.take()).await.is_err());
    until_count(&server, "EXISTS mail ochre:due:{mail} ochre:job:{mail}", 0).await;
}

#[tokio::test]
async fn a_job_wakes_its_worker() {
    let (_server, kit) = start().await;
    let queue = kit.queue::<String>("mail");
    let inbox = queue.inbox();
    let taker = tokio::spawn(async move { inbox.take().await.map(|job| job.clone()) });
    sleep(50 * MS).await;
    queue.send(&"hello".to_owned()).await.unwrap();
    assert_eq!(soon(taker).await.unwrap().unwrap(), "hello");
}

/// R8.5: a job survives its worker.
#[test]
fn a_dead_workers_job_is_redelivered() {
    let server = Server::start();
    let live = tokio::runtime::Runtime::new().unwrap();
    let dead = tokio::runtime::Runtime::new().unwrap();
    let taken = dead.block_on(async {
        let kit = connect(&server).await;
        kit.queue("mail").send(&7u32).await.unwrap();
        soon(kit.queue::<u32>("mail").inbox().take()).await.unwrap()
    });
    dead.shutdown_background();
    drop(taken);
    live.block_on(async {
        let kit = connect(&server).await;
        let inbox = kit.queue::<u32>("mail").inbox();
        // Simulate the expiry of the 30 s lease.
        until_count(&server, "ZCARD ochre:due:{mail}", 1).await;
        let job = server.client().shown("HKEYS ochre:job:{mail}");
        let id = job.trim_matches(['[', ']', '"']).to_owned();
        server.client().line(&format!("ZADD ochre:due:{{mail}} 1 {id}"));
        let again = soon(inbox.take()).await.unwrap();
        assert_eq!((*again, again.attempt()), (7, 2));
        again.done().await.unwrap();
    });
}

#[tokio::test]
async fn failed_jobs_are_retried_and_end_as_dead_letters() {
    let (_server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    queue.send(&7).await.unwrap();
    let inbox = queue.inbox().tries(3);
    let tries = Arc::new(AtomicU32::new(0));
    let counter = tries.clone();
    let worker = tokio::spawn({
        let inbox = inbox.clone();
        async move {
            let handle = move |_job: Arc<u32>| {
                let attempt = counter.fetch_add(1, Ordering::SeqCst);
                async move {
                    if attempt == 1 { panic!("a bug") } else { Err("the mail server is down") }
                }
            };
            inbox.work(2, handle).await
        }
    });
    let letter = soon(inbox.dead_letters().take()).await.unwrap();
    assert_eq!((*letter, tries.load(Ordering::SeqCst)), (7, 3));
    letter.done().await.unwrap();
    worker.abort();
}

#[tokio::test]
async fn a_job_that_cannot_be_read_is_a_dead_letter() {
    let (server, kit) = start().await;
    server.client().line("RPUSH mail nonsense 8");
    let inbox = kit.queue::<u32>("mail").inbox();
    assert_eq!(*soon(inbox.take()).await.unwrap(), 8);
    until_count(&server, "LLEN ochre:dead:{mail}", 1).await;
    assert_eq!(*soon(inbox.dead_letters().raw().take()).await.unwrap(), b"nonsense");
}

#[tokio::test]
async fn delayed_and_recurring_jobs_are_delivered_on_time() {
    let (_server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    let started = Instant::now();
    queue.send_in(300 * MS, &1).await.unwrap();
    queue.send(&0).await.unwrap();
    let inbox = queue.inbox();
    for job in 0..2 {
        let delivery = soon(inbox.take()).await.unwrap();
        assert_eq!(*delivery, job);
        delivery.done().await.unwrap();
    }
    assert!(started.elapsed() >= 300 * MS);
    let started = Instant::now();
    for _ in 0..3 {
        // Every process registers the recurring job at startup.
        queue.repeat("tick", 100 * MS, &9).await.unwrap();
    }
    for _ in 0..3 {
        soon(inbox.take()).await.unwrap().done().await.unwrap();
    }
    assert!(started.elapsed() >= 300 * MS, "{:?}", started.elapsed());
    queue.repeat("tick", Duration::ZERO, &9).await.unwrap();
    assert!(timeout(300 * MS, inbox.take()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_takers_lose_no_job() {
    let (_server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    let inbox = queue.inbox();
    let mut seen = Vec::new();
    for job in 0..100 {
        queue.send(&job).await.unwrap();
        let limit = Duration::from_micros(fastrand::u64(0..800));
        if let Ok(taken) = timeout(limit, inbox.take()).await {
            let taken = taken.unwrap();
            assert_eq!(taken.attempt(), 1, "a cancelled take counts as no try");
            seen.push(*taken);
            taken.done().await.unwrap();
        }
    }
    while seen.len() < 100 {
        let taken = soon(inbox.take()).await.unwrap();
        seen.push(*taken);
        taken.done().await.unwrap();
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..100).collect::<Vec<_>>());
}

#[tokio::test]
async fn every_group_sees_every_message() {
    let (_server, kit) = start().await;
    let topic = kit.topic::<u32>("prices");
    let seen: Arc<Mutex<Vec<(&str, u32)>>> = Arc::default();
    let mut workers = Vec::new();
    for group in ["shop", "shop", "audit"] {
        let inbox = topic.inbox(group);
        let seen = seen.clone();
        workers.push(tokio::spawn(async move {
            let handle = move |price: Arc<u32>| {
                seen.lock().unwrap().push((group, *price));
                async { Ok::<_, std::io::Error>(()) }
            };
            inbox.work(1, handle).await
        }));
    }
    for price in 0..10 {
        topic.send(&price).await.unwrap();
    }
    soon(async {
        while seen.lock().unwrap().len() < 20 {
            sleep(MS).await;
        }
    })
    .await;
    sleep(50 * MS).await;
    for worker in &workers {
        worker.abort();
    }
    let mut seen = seen.lock().unwrap().clone();
    seen.sort_unstable();
    let all = |group| (0..10).map(move |price| (group, price));
    assert_eq!(seen, all("audit").chain(all("shop")).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_job_keeps_its_id_and_duplicates_are_dropped() {
    let (server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    let topic = kit.topic::<u32>("news");
    // A send that has failed does not count.
    server.client().line("SET mail data");
    assert!(!queue.send_with_id("order 7", &1).await.unwrap_err().is_outcome_unknown());
    server.client().line("DEL mail");
    for job in 1..3 {
        assert_eq!(queue.send_with_id("order 7", &job).await.unwrap(), job == 1);
        queue.send_in_with_id(MS, "order 7", &job).await.unwrap();
        topic.send_with_id("order 7", &job).await.unwrap();
    }
    assert_eq!((queue.len().await.unwrap(), server.client().integer("XLEN news")), (1, 1));
    queue.send(&5).await.unwrap();
    for (inbox, value) in [(queue.inbox(), 1), (topic.inbox("audit"), 1), (queue.inbox(), 5)] {
        let inbox = inbox.tries(2);
        let mut ids = Vec::new();
        for inbox in [&inbox, &inbox, &inbox.dead_letters()] {
            let job = soon(inbox.take()).await.unwrap();
            assert_eq!(*job, value);
            ids.push(job.id().to_owned());
            if ids.len() < 3 { job.retry_in(Duration::ZERO).await } else { job.done().await }
                .unwrap();
        }
        assert!(
            ids.iter().all(|id| *id == ids[0]) && (ids[0] == "order 7") == (value == 1),
            "{ids:?}"
        );
    }
}

#[tokio::test]
async fn a_worker_finishes_its_jobs_before_it_stops() {
    let (_server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    for job in 0..5 {
        queue.send(&job).await.unwrap();
    }
    let started = AtomicU32::new(0);
    let stop = tokio::sync::Notify::new();
    let handle = |_| {
        if started.fetch_add(1, Ordering::SeqCst) == 1 {
            stop.notify_one();
        }
        async {
            sleep(100 * MS).await;
            Ok::<_, std::io::Error>(())
        }
    };
    soon(queue.inbox().work_until(stop.notified(), 2, handle)).await.unwrap();
    let counts = queue.counts().await.unwrap();
    assert_eq!((counts.waiting, counts.pending, counts.dead), (3, 0, 0));
}

#[tokio::test]
async fn dead_letters_can_be_inspected_and_retried() {
    let (server, kit) = start().await;
    let queue = kit.queue::<u32>("mail");
    let inbox = queue.inbox().tries(1);
    queue.send_with_id("order 7", &1).await.unwrap();
    // The job reaches a `take` that is never polled again. That is no attempt.
    let mut cancelled = Box::pin(inbox.take());
    assert!(futures_util::FutureExt::now_or_never(&mut cancelled).is_none());
    until_count(&server, "LLEN mail", 0).await;
    sleep(50 * MS).await;
    drop(cancelled);
    soon(inbox.take()).await.unwrap().retry_in(MS).await.unwrap();

    let letter = soon(inbox.dead_letters().take()).await.unwrap();
    assert_eq!(queue.counts().await.unwrap().dead, 1);
    drop(letter);
    until_count(&server, "LLEN ochre:dead:{mail}", 1).await;
    assert_eq!(queue.retry_dead_letters().await.unwrap(), 1);
    assert_eq!(soon(inbox.take()).await.unwrap().id(), "order 7");
}
