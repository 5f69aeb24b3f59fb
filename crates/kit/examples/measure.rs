//! Measures the kit's overhead over bare commands on the same server.
//!
//! `cargo run --release -p ochre-kit --example measure [URL]`. Every call waits for the one before, so the
//! figures are round trips, not throughput.

use std::future::Future;
use std::io;
use std::time::Duration;

use ochre_kit::{BoxError, Kit, Quota};
use tokio::task::JoinSet;
use tokio::time::Instant;

const CALLS: u32 = 5000;

async fn each<T, F: Future<Output = T>>(name: &str, mut call: impl FnMut() -> F) -> Duration {
    let started = Instant::now();
    for _ in 0..CALLS {
        call().await;
    }
    let each = started.elapsed() / CALLS;
    println!("{name:<34}{each:>10.1?}");
    each
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let server = ochre_server::Ochre::start()?;
    let url = std::env::args().nth(1).unwrap_or_else(|| server.url().to_owned());
    let kit = Kit::connect(&url).await?;

    let connection = redis::Client::open(&*url)?.get_multiplexed_async_connection().await?;
    let script = redis::Script::new("return redis.call('SET', KEYS[1], ARGV[1])");
    let hash = script.get_hash().to_owned();
    script.key("x").arg(1).invoke_async::<()>(&mut connection.clone()).await?;
    let bare = each("bare EVALSHA", || {
        let mut connection = connection.clone();
        let mut command = redis::cmd("EVALSHA");
        command.arg(&hash).arg(1).arg("x").arg(1);
        async move { command.exec_async(&mut connection).await }
    })
    .await;

    let limiter = kit.limiter("measure", Quota::per_second(1_000_000));
    let take = each("limiter: take", || limiter.take("x")).await;
    let lock = kit.lock("measure");
    let both = each("lock: acquire and release", || async {
        match lock.acquire().await {
            Ok(guard) => guard.release().await,
            Err(error) => Err(error),
        }
    })
    .await;
    let share =
        |calls: u32, time: Duration| 100.0 * (bare * calls).as_secs_f64() / time.as_secs_f64();
    println!(
        "speed of a bare EVALSHA: limiter {:.0} %, lock {:.0} %",
        share(1, take),
        share(2, both)
    );

    let cache = kit.cache("measure", |id: u64| async move { Ok::<_, io::Error>(Some(id)) }).build();
    for _ in 0..3 {
        cache.get(&1).await?;
    }
    each("cache: hit in this process", || cache.get(&1)).await;
    let remote = kit
        .cache("measure", |id: u64| async move { Ok::<_, io::Error>(Some(id)) })
        .local(0)
        .build();
    each("cache: hit on the server", || remote.get(&1)).await;

    for waiters in [1, 64, 1000] {
        let mut times = hand_over(&kit, waiters).await?;
        times.sort_unstable();
        let half = times[times.len() / 2];
        let most = times[times.len() * 99 / 100];
        println!("hand-over with {waiters:>4} waiters: p50 {half:.1?}, p99 {most:.1?}");
    }
    Ok(())
}

/// Measures the latency from a release to the next acquisition, with `waiters` queued tasks.
async fn hand_over(kit: &Kit, waiters: usize) -> Result<Vec<Duration>, BoxError> {
    let lock = kit.fair_lock(format!("hand-over:{waiters}")).wait(Duration::from_secs(600));
    let first = lock.acquire().await?;
    let mut tasks = JoinSet::new();
    for _ in 0..waiters {
        let lock = lock.clone();
        tasks.spawn(async move {
            let guard = lock.acquire().await?;
            let taken = Instant::now();
            drop(guard);
            Ok::<_, ochre_kit::Error>((taken, Instant::now()))
        });
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let mut turns = vec![(Instant::now(), Instant::now())];
    drop(first);
    while let Some(turn) = tasks.join_next().await {
        turns.push(turn??);
    }
    turns.sort_unstable();
    Ok(turns.windows(2).map(|pair| pair[1].0.saturating_duration_since(pair[0].1)).collect())
}
