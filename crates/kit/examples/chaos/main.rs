//! Workers and their servers have a bad day: no write is lost, every job is done once, and no task
//! waits forever.
//!
//! Several processes increment a number under a lock, and send and do jobs: see `worker`. Meanwhile
//! this process causes the faults of `faults`, in two halves. In the first, no server dies, and so no
//! accepted job may be lost. In the second, servers are killed and stopped, too. A replica may then
//! be promoted that lacks the latest jobs, which is reported. At the end the number must equal the
//! count of the accepted writes: had two holders worked concurrently, one would have overwritten
//! the other.
//!
//! `cargo run -p ochre-kit --example chaos [SECONDS [PROGRAM single|sentinel|cluster]]`. The default
//! is 30 s with an embedded server. PROGRAM is `ochre-server`, `redis-server` or `valkey-server`.

mod faults;
mod servers;
mod worker;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ochre_kit::{BoxError, Kit};
use ochre_server::{Allocator, Ochre};
use ochre_testkit::TempDir;
use redis::aio::MultiplexedConnection;
use tokio::time::{Instant, sleep};

use faults::Fault;
use servers::{Player, Servers};
use worker::TASKS;

/// The embedded server needs its allocator for `maxmemory`.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const PROCESSES: usize = 4;
const LEASE: Duration = Duration::from_millis(1000);

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &*arguments.iter().map(String::as_str).collect::<Vec<_>>() {
        ["worker", topology, ports, database] => worker::run(topology, ports, database).await,
        [file] if file.ends_with(".conf") => serve(file),
        [] => conduct(30, &std::env::current_exe()?, "single").await,
        [seconds] => conduct(seconds.parse()?, &std::env::current_exe()?, "single").await,
        [seconds, program, topology @ ("single" | "sentinel" | "cluster")] => {
            conduct(seconds.parse()?, Path::new(program), topology).await
        }
        _ => Err("usage: chaos [SECONDS [PROGRAM single|sentinel|cluster]]".into()),
    }
}

fn url(port: u16) -> String {
    format!("redis://127.0.0.1:{port}")
}

/// Retries for a minute, because the server may be starting or paused.
async fn retry<T, E>(attempt: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
    let end = Instant::now() + Duration::from_secs(60);
    loop {
        match Box::pin(attempt()).await {
            Err(_) if Instant::now() < end => sleep(Duration::from_millis(50)).await,
            result => return result,
        }
    }
}

async fn connect(url: &str) -> redis::RedisResult<MultiplexedConnection> {
    retry(async || redis::Client::open(url)?.get_multiplexed_async_connection().await).await
}

async fn ask<T: redis::FromRedisValue>(url: &str, line: &str) -> redis::RedisResult<T> {
    let args: Vec<&str> = line.split(' ').collect();
    retry(async || redis::Cmd::new().arg(&args).query_async(&mut connect(url).await?).await).await
}

/// Acts as the server program, with this configuration file.
fn serve(file: &str) -> Result<(), BoxError> {
    let _server = Ochre::with(&[file])?;
    loop {
        std::thread::park();
    }
}

async fn conduct(seconds: u64, program: &Path, topology: &str) -> Result<(), BoxError> {
    let database = Ochre::start()?;
    let dir = TempDir::new("chaos");
    let mut servers = Servers::start(program, topology, dir.path()).await?;
    let args = ["worker", topology, &servers.entry_ports(), database.url()];
    let start = |_| Player::start(&std::env::current_exe()?, &args);
    let mut workers = (0..PROCESSES).map(start).collect::<Result<Vec<_>, _>>()?;
    for servers_die in [false, true] {
        let faults = Fault::all(topology, servers_die);
        let mut counts = BTreeMap::new();
        let end = Instant::now() + Duration::from_secs(seconds) / 2;
        // Every kind of fault comes once before any comes again.
        for fault in faults.iter().cycle().take_while(|_| Instant::now() < end) {
            sleep(Duration::from_millis(fastrand::u64(200..1500))).await;
            workers.iter_mut().chain(&mut servers.players).try_for_each(Player::check)?;
            let has_happened = fault.cause(&mut servers, &mut workers).await?;
            *counts.entry(fault).or_insert(0) += u32::from(has_happened);
        }
        println!("faults: {counts:?}");
        check_waiters(database.url()).await?;
        let kit = worker::open(topology, &servers.entry_ports()).await?;
        check_jobs(&kit, database.url(), servers_die && topology != "single").await?;
    }
    workers.iter_mut().try_for_each(Player::check)?;
    drop(workers);
    check_writes(database.url()).await?;
    check_locks(&worker::open(topology, &servers.entry_ports()).await?, &servers.data_ports).await
}

/// Checks that every task gets the lock again once the faults end.
async fn check_waiters(database: &str) -> Result<(), BoxError> {
    let started = Instant::now();
    ask::<()>(database, "DEL served").await?;
    retry(async || match PROCESSES * TASKS - ask::<usize>(database, "SCARD served").await? {
        0 => Ok(()),
        stuck => Err(BoxError::from(format!("{stuck} tasks are stuck"))),
    })
    .await?;
    println!("all tasks had the lock within {} ms after the faults", started.elapsed().as_millis());
    Ok(())
}

/// Checks that every accepted job is done. A killed worker's job is redelivered after 30 s.
async fn check_jobs(kit: &Kit, database: &str, may_lose: bool) -> Result<(), BoxError> {
    let accepted: u64 = ask(database, "SUNIONSTORE expected accepted").await?;
    let missing = async || ask::<u64>(database, "SDIFFSTORE missing expected done").await;
    let end = Instant::now() + Duration::from_secs(45);
    while missing().await? > 0 && Instant::now() < end {
        sleep(Duration::from_millis(200)).await;
    }
    let lost = missing().await?;
    let counts = kit.queue::<u32>("jobs").counts().await?;
    let repeated: Option<u64> = ask(database, "GET repeated").await?;
    println!(
        "{accepted} jobs accepted, {lost} lost, {} repeats known by their ids",
        repeated.unwrap_or(0)
    );
    match (accepted, lost, counts.dead) {
        (0, ..) => Err("no job was accepted".into()),
        (_, 1.., _) if !may_lose => Err("an accepted job was lost".into()),
        (.., 1..) => Err(format!("{} jobs are dead letters", counts.dead).into()),
        _ => Ok(()),
    }
}

async fn check_writes(database: &str) -> Result<(), BoxError> {
    let fields: [Option<u64>; 3] = ask(database, "HMGET counter number accepted refused").await?;
    let [number, accepted, refused] = fields.map(Option::unwrap_or_default);
    let waits: Vec<u64> = ask(database, "LRANGE waits 0 -1").await?;
    println!("{accepted} writes accepted, {refused} late ones refused, the number is {number}");
    println!("longest wait for the lock: {} ms", waits.iter().max().unwrap_or(&0));
    if number == accepted && accepted > 0 { Ok(()) } else { Err("a write was lost".into()) }
}

/// Checks that the lock is free after its holders have died, and that each of its keys has a TTL.
async fn check_locks(kit: &Kit, ports: &[u16]) -> Result<(), BoxError> {
    let free = kit.fair_lock("counter").wait(LEASE + Duration::from_secs(5)).acquire().await;
    free.map_err(|error| format!("the lock is not free: {error}"))?.release().await?;
    for server in ports.iter().copied().map(url) {
        for key in ask::<Vec<String>>(&server, "KEYS *{counter}").await? {
            let mut ttl = redis::cmd("PTTL");
            // A replica in a cluster redirects.
            if ttl.arg(&key).query_async(&mut connect(&server).await?).await == Ok(-1) {
                return Err(format!("{key} never expires").into());
            }
        }
    }
    Ok(())
}
