//! Holders and their server are killed and paused at random: no write is lost, and no task waits
//! forever.
//!
//! Several processes increment a number on a server that stands for a database. Each of their tasks
//! takes the lock, claims the row with its token, reads the number, waits a moment, and writes it
//! back one higher. A write with an older token is refused. Meanwhile this process kills them
//! (SIGKILL) and pauses them (SIGSTOP) for longer than a lease, and the server of the locks as
//! well. At the end the number has to be that of the accepted writes: had two holders worked side
//! by side, one would have overwritten the other.
//!
//! `cargo run -p ochre-kit --example chaos [SECONDS] [URL OF THE LOCKS' SERVER]`: 15 s, and a server of its own
//! if nothing is said. A server that is named is left alone.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ochre_kit::{BoxError, Error, Kit};
use ochre_server::Ochre;
use redis::aio::MultiplexedConnection;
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
        ["worker", locks, database] => worker(locks, database).await,
        ["server", port, folder] => serve(port, folder),
        [] => conduct(15, None).await,
        [seconds] => conduct(seconds.parse()?, None).await,
        [seconds, url] => conduct(seconds.parse()?, Some((*url).to_owned())).await,
        _ => Err("usage: chaos [SECONDS] [URL]".into()),
    }
}

async fn worker(locks: &str, database: &str) -> Result<(), BoxError> {
    let kit = Kit::connect(locks).await?;
    let database = redis::Client::open(database)?.get_multiplexed_async_connection().await?;
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let (kit, database) = (kit.clone(), database.clone());
        tasks.spawn(async move {
            loop {
                count_up(&kit, database.clone()).await?;
            }
        });
    }
    // The tasks end only with an error.
    match tasks.join_next().await {
        Some(ended) => ended?,
        None => Ok(()),
    }
}

async fn count_up(kit: &Kit, mut database: MultiplexedConnection) -> Result<(), BoxError> {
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
        redis::cmd("LPUSH").arg("waits").arg(waited).exec_async(&mut database).await
    });
    match work.await {
        // A late write is refused by its token. A pause may delay a reply.
        Ok(Ok(())) | Err(Error::Lost) => {}
        Ok(Err(error)) if error.is_timeout() => {}
        Ok(Err(error)) => return Err(error.into()),
        Err(error) => return Err(error.into()),
    }
    // A lock that was lost is no error here: the token has done its work.
    drop(guard.release().await);
    Ok(())
}

/// Keeps its data in `folder`, so that a kill loses nothing.
fn serve(port: &str, folder: &str) -> Result<(), BoxError> {
    let _server = Ochre::with(&["--port", port, "--dir", folder, "--appendonly", "yes"])?;
    loop {
        std::thread::park();
    }
}

/// A process of this program, with the arguments of its role.
struct Player {
    role: Vec<String>,
    process: Child,
}

impl Player {
    fn start<const N: usize>(role: [&str; N]) -> std::io::Result<Player> {
        let role: Vec<String> = role.map(str::to_owned).into();
        Ok(Player { process: Player::spawn(&role)?, role })
    }

    fn spawn(role: &[String]) -> std::io::Result<Child> {
        Command::new(std::env::current_exe()?).args(role).stdin(Stdio::null()).spawn()
    }

    fn kill(&mut self) -> std::io::Result<()> {
        self.process.kill()?;
        self.process.wait().map(drop)
    }

    fn restart(&mut self) -> std::io::Result<()> {
        self.kill()?;
        self.process = Player::spawn(&self.role)?;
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

async fn conduct(seconds: u64, url: Option<String>) -> Result<(), BoxError> {
    let database = Ochre::start()?;
    let folder = std::env::temp_dir().join(format!("ochre-chaos-{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port().to_string();
    let mut players = Vec::new();
    let url = match url {
        Some(url) => url,
        None => {
            players.push(Player::start(["server", &port, &folder.display().to_string()])?);
            format!("redis://127.0.0.1:{port}")
        }
    };
    while redis::Client::open(&*url)?.get_connection().is_err() {
        sleep(Duration::from_millis(20)).await;
    }
    for _ in 0..PROCESSES {
        players.push(Player::start(["worker", &url, database.url()])?);
    }

    let (mut kills, mut pauses) = (0, 0);
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        sleep(Duration::from_millis(fastrand::u64(200..1500))).await;
        let player = fastrand::usize(..players.len());
        let player = &mut players[player];
        if let Some(status) = player.process.try_wait()? {
            return Err(format!("{:?} ended by itself: {status}", player.role).into());
        }
        if fastrand::bool() {
            player.restart()?;
            kills += 1;
        } else {
            player.pause(LEASE * 2).await?;
            pauses += 1;
        }
    }
    for player in players.iter_mut().filter(|player| player.role[0] == "worker") {
        player.kill()?;
    }
    println!("{kills} processes killed, {pauses} paused for two leases");
    check_writes(&database).await?;
    check_locks(&url).await?;
    drop(players);
    Ok(std::fs::remove_dir_all(folder)?)
}

async fn check_writes(database: &Ochre) -> Result<(), BoxError> {
    let mut database =
        redis::Client::open(database.url())?.get_multiplexed_async_connection().await?;
    let mut field = async |name: &str| -> redis::RedisResult<u64> {
        let value: Option<u64> =
            redis::cmd("HGET").arg("counter").arg(name).query_async(&mut database).await?;
        Ok(value.unwrap_or(0))
    };
    let (number, accepted, refused) =
        (field("number").await?, field("accepted").await?, field("refused").await?);
    let waits: Vec<u64> =
        redis::cmd("LRANGE").arg("waits").arg(0).arg(-1).query_async(&mut database).await?;
    let longest = waits.iter().max().copied().unwrap_or(0);
    println!("{accepted} writes accepted, {refused} late ones refused, the number is {number}");
    println!("longest wait for the lock: {longest} ms");
    if number == accepted && accepted > 0 { Ok(()) } else { Err("a write was lost".into()) }
}

/// The lock is free, and nothing stays on its server forever.
async fn check_locks(url: &str) -> Result<(), BoxError> {
    let kit = Kit::connect(url).await?;
    let free = kit.fair_lock("counter").wait(LEASE + Duration::from_secs(5)).acquire().await;
    let guard =
        free.map_err(|error| format!("the lock is not free after its holders died: {error}"))?;
    guard.release().await?;
    let mut server = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
    let keys: Vec<String> = redis::cmd("KEYS").arg("*{counter}*").query_async(&mut server).await?;
    for key in keys {
        let left_ms: i64 = redis::cmd("PTTL").arg(&key).query_async(&mut server).await?;
        if left_ms == -1 {
            return Err(format!("{key} stays for ever").into());
        }
    }
    Ok(())
}
