//! Holders and their server are killed and paused at random: no write is lost, and no task waits
//! forever.
//!
//! Several processes increment a number on a server that acts as a database. Each of their tasks
//! takes the lock, claims the row with its token, reads the number, waits a moment, and writes it
//! back one higher. A write with an older token is refused. Meanwhile this process kills them
//! (SIGKILL) and pauses them (SIGSTOP) for longer than a lease, and the lock server as well. At the
//! end the number must equal the count of the accepted writes: had two holders worked concurrently,
//! one would have overwritten the other.
//!
//! `cargo run -p ochre-kit --example chaos [SECONDS [PROGRAM single|sentinel|cluster]]`. The default
//! is 15 s with an embedded server. PROGRAM is `ochre-server`, `redis-server` or `valkey-server`.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ochre_kit::{BoxError, Error, Kit};
use ochre_server::Ochre;
use ochre_testkit::{Folder, free_port};
use redis::ConnectionAddr;
use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClientBuilder;
use redis::sentinel::{SentinelClientBuilder, SentinelServerType};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const PROCESSES: usize = 4;
const TASKS: usize = 16;
const LEASE: Duration = Duration::from_millis(1000);

/// `UPDATE counter SET token = ? WHERE token < ?` and `SELECT number`. Without the claim, a late write could
/// still come between the next holder's read and its write.
const CLAIM: &str = "
if tonumber(redis.call('HGET', 'counter', 'token') or 0) >= tonumber(ARGV[1]) then return false end
redis.call('HSET', 'counter', 'token', ARGV[1])
return tonumber(redis.call('HGET', 'counter', 'number') or 0)";

/// `UPDATE counter SET number = ? WHERE token = ?`, and counts of what was accepted and refused.
const WRITE: &str = "
local is_mine = redis.call('HGET', 'counter', 'token') == ARGV[2]
if is_mine then redis.call('HSET', 'counter', 'number', ARGV[1]) end
redis.call('HINCRBY', 'counter', is_mine and 'accepted' or 'refused', 1)
return 1";

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &*arguments.iter().map(String::as_str).collect::<Vec<_>>() {
        ["worker", topology, port, database] => worker(topology, port.parse()?, database).await,
        [file] if file.ends_with(".conf") => serve(file),
        [] => conduct(15, &std::env::current_exe()?, "single").await,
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

/// Retries for half a minute, because the server may be starting or paused.
async fn retry<T, E>(attempt: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        match Box::pin(attempt()).await {
            Err(_) if Instant::now() < end => sleep(Duration::from_millis(50)).await,
            result => return result,
        }
    }
}

async fn open(topology: &str, port: u16) -> Result<Kit, Error> {
    retry(async || match topology {
        "cluster" => Kit::open(ClusterClientBuilder::new([url(port)])).await,
        "sentinel" => {
            let address = ConnectionAddr::Tcp("127.0.0.1".into(), port);
            Kit::open(SentinelClientBuilder::new([address], "locks", SentinelServerType::Master)?)
                .await
        }
        _ => Kit::connect(&url(port)).await,
    })
    .await
}

async fn connect(url: &str) -> redis::RedisResult<MultiplexedConnection> {
    retry(async || redis::Client::open(url)?.get_multiplexed_async_connection().await).await
}

async fn ask<T: redis::FromRedisValue>(url: &str, line: &str) -> redis::RedisResult<T> {
    let args: Vec<&str> = line.split(' ').collect();
    retry(async || redis::Cmd::new().arg(&args).query_async(&mut connect(url).await?).await).await
}

async fn worker(topology: &str, port: u16, database: &str) -> Result<(), BoxError> {
    let (kit, database) = (open(topology, port).await?, connect(database).await?);
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let (kit, database) = (kit.clone(), database.clone());
        let name = format!("{}:{task}", std::process::id());
        tasks.spawn(async move {
            loop {
                count_up(&kit, database.clone(), &name).await?;
            }
        });
    }
    // The tasks end only with an error.
    match tasks.join_next().await {
        Some(ended) => ended?,
        None => Ok(()),
    }
}

async fn count_up(
    kit: &Kit,
    mut database: MultiplexedConnection,
    task: &str,
) -> Result<(), BoxError> {
    let started = Instant::now();
    let guard =
        match kit.fair_lock("counter").lease(LEASE).wait(Duration::from_secs(60)).acquire().await {
            Ok(guard) => guard,
            // The server may be down, or this process may have been paused.
            Err(Error::Timeout | Error::Server(_)) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
    let waited = started.elapsed().as_millis() as u64;
    let token = guard.token();
    let work = guard.run(async {
        let mut claim = redis::cmd("EVAL");
        let claimed: Option<u64> =
            claim.arg(CLAIM).arg(0).arg(token).query_async(&mut database).await?;
        let Some(number) = claimed else { return Ok(()) };
        sleep(Duration::from_micros(fastrand::u64(0..2000))).await;
        let mut write = redis::cmd("EVAL");
        write.arg(WRITE).arg(0).arg(number + 1).arg(token);
        write.exec_async(&mut database).await?;
        redis::cmd("SADD").arg("served").arg(task).exec_async(&mut database).await?;
        redis::cmd("LPUSH").arg("waits").arg(waited).exec_async(&mut database).await
    });
    match work.await {
        // A late write is refused by its token. A pause may delay a reply.
        Ok(Ok(())) | Err(Error::Lost) => {}
        Ok(Err(error)) if error.is_timeout() => {}
        Ok(Err(error)) => return Err(error.into()),
        Err(error) => return Err(error.into()),
    }
    // Losing the lock is harmless here, because the fencing token protects the data.
    drop(guard.release().await);
    Ok(())
}

/// Acts as the server program, with this configuration file.
fn serve(file: &str) -> Result<(), BoxError> {
    let _server = Ochre::with(&[file])?;
    loop {
        std::thread::park();
    }
}

/// A server or worker process.
struct Player {
    command: Command,
    process: Child,
}

impl Player {
    fn start(program: &Path, args: &[&str]) -> std::io::Result<Player> {
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::null());
        Ok(Player { process: command.spawn()?, command })
    }

    fn kill(&mut self) -> std::io::Result<()> {
        self.process.kill()?;
        self.process.wait().map(drop)
    }

    fn restart(&mut self) -> std::io::Result<()> {
        self.kill()?;
        self.process = self.command.spawn()?;
        Ok(())
    }

    async fn pause(&self, time: Duration) -> std::io::Result<()> {
        self.signal("STOP")?;
        sleep(time).await;
        self.signal("CONT")
    }

    fn signal(&self, name: &str) -> std::io::Result<()> {
        let id = self.process.id().to_string();
        let status = Command::new("kill").args(["-s", name, &id]).status()?;
        if status.success() {
            Ok(())
        } else {
            Err(std::io::Error::other("the signal was not sent"))
        }
    }
}

impl Drop for Player {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.kill());
    }
}

/// Starts the lock servers. Returns them with their ports; clients connect to the last.
async fn start_servers(
    program: &Path,
    topology: &str,
    folder: &Path,
) -> Result<(Vec<Player>, Vec<u16>), BoxError> {
    let (mut players, mut ports) = (Vec::new(), Vec::new());
    for index in 0..if topology == "single" { 1 } else { 3 } {
        let (port, bus) = (free_port(), free_port());
        ports.push(port);
        let first = ports[0];
        let role = match (topology, index) {
            ("cluster", _) => format!("appendonly yes\ncluster-enabled yes\ncluster-port {bus}"),
            ("sentinel", 1) => format!("appendonly yes\nreplicaof 127.0.0.1 {first}"),
            ("sentinel", 2) => format!(
                "sentinel monitor locks 127.0.0.1 {first} 1\n\
                 sentinel down-after-milliseconds locks 1000\nsentinel failover-timeout locks 3000"
            ),
            _ => "appendonly yes".to_owned(),
        };
        let dir = format!("{}/{index}", folder.display());
        let file = format!("{dir}/server.conf");
        std::fs::create_dir(&dir)?;
        std::fs::write(&file, format!("bind 127.0.0.1\nport {port}\ndir {dir}\n{role}\n"))?;
        let args: &[&str] =
            if role.starts_with("sentinel") { &[&file, "--sentinel"] } else { &[&file] };
        players.push(Player::start(program, args)?);
        ask::<()>(&url(port), "PING").await?;
        if topology == "cluster" {
            let slots = ["0 5460", "5461 10922", "10923 16383"][index];
            ask::<()>(&url(port), &format!("CLUSTER ADDSLOTSRANGE {slots}")).await?;
            ask::<()>(&url(first), &format!("CLUSTER MEET 127.0.0.1 {port} {bus}")).await?;
        }
    }
    // The servers find each other before the first one is killed.
    sleep(Duration::from_secs(if topology == "single" { 0 } else { 7 })).await;
    Ok((players, ports))
}

async fn conduct(seconds: u64, program: &Path, topology: &str) -> Result<(), BoxError> {
    let (database, folder) = (Ochre::start()?, Folder::new("chaos"));
    let (mut players, ports) = start_servers(program, topology, folder.path()).await?;
    let port = ports[ports.len() - 1];
    for _ in 0..PROCESSES {
        let args = ["worker", topology, &port.to_string(), database.url()];
        players.push(Player::start(&std::env::current_exe()?, &args)?);
    }
    let (mut kills, mut pauses) = (0, 0);
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        sleep(Duration::from_millis(fastrand::u64(200..1500))).await;
        let player = fastrand::usize(..players.len());
        let player = &mut players[player];
        if let Some(status) = player.process.try_wait()? {
            return Err(format!("{:?} ended by itself: {status}", player.command).into());
        }
        if fastrand::bool() {
            player.restart()?;
            kills += 1;
        } else {
            player.pause(LEASE * 2).await?;
            pauses += 1;
        }
    }
    println!("{kills} processes killed, {pauses} paused for two leases");
    check_waiters(database.url()).await?;
    players.truncate(ports.len());
    check_writes(database.url()).await?;
    check_locks(
        &open(topology, port).await?,
        &ports[..ports.len() - usize::from(topology == "sentinel")],
    )
    .await
}

/// Once the faults end, every task gets the lock again.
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

async fn check_writes(database: &str) -> Result<(), BoxError> {
    let fields: [Option<u64>; 3] = ask(database, "HMGET counter number accepted refused").await?;
    let [number, accepted, refused] = fields.map(Option::unwrap_or_default);
    let waits: Vec<u64> = ask(database, "LRANGE waits 0 -1").await?;
    println!("{accepted} writes accepted, {refused} late ones refused, the number is {number}");
    println!("longest wait for the lock: {} ms", waits.iter().max().unwrap_or(&0));
    if number == accepted && accepted > 0 { Ok(()) } else { Err("a write was lost".into()) }
}

/// The lock is free after its holders died, and every remaining key has a TTL.
async fn check_locks(kit: &Kit, ports: &[u16]) -> Result<(), BoxError> {
    let free = kit.fair_lock("counter").wait(LEASE + Duration::from_secs(5)).acquire().await;
    free.map_err(|error| format!("the lock is not free: {error}"))?.release().await?;
    for server in ports.iter().copied().map(url) {
        for key in ask::<Vec<String>>(&server, "KEYS *").await? {
            if ask::<i64>(&server, &format!("PTTL {key}")).await? == -1 {
                return Err(format!("{key} never expires").into());
            }
        }
    }
    Ok(())
}
