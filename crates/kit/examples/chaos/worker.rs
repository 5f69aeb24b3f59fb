//! A worker process, logged in as a user that may touch only the kit's prefix.
//!
//! Each of its tasks takes the lock, claims the row with its token, reads the number, waits a
//! moment, and writes it back one higher. A write with an older token is refused. One more task
//! sends jobs, and another does them. The database records the ids of both.

use std::time::Duration;

use ochre_kit::{BoxError, Error, Job, Kit};
use redis::ConnectionAddr;
use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClientBuilder;
use redis::sentinel::{SentinelClientBuilder, SentinelServerType};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::{LEASE, connect};

pub(crate) const TASKS: usize = 16;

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

/// `INSERT INTO done (id) VALUES (?)` with a unique id, and a count of the refusals.
const DO_JOB: &str =
    "if redis.call('SADD', 'done', ARGV[1]) == 0 then redis.call('INCR', 'repeated') end";

/// Connects to the servers at the comma-separated `ports`.
pub(crate) async fn open(topology: &str, ports: &str) -> Result<Kit, BoxError> {
    let ports = ports.split(',').map(str::parse).collect::<Result<Vec<u16>, _>>()?;
    let url = |port: &u16| format!("redis://app:secret@127.0.0.1:{port}");
    let kit = Kit::builder().prefix("app:");
    Ok(match topology {
        "cluster" => kit.open(ClusterClientBuilder::new(ports.iter().map(url))).await?,
        "sentinel" => {
            let sentinels = ports.iter().map(|port| ConnectionAddr::Tcp("127.0.0.1".into(), *port));
            let builder =
                SentinelClientBuilder::new(sentinels, "locks", SentinelServerType::Master)?;
            kit.open(
                builder.set_client_to_redis_username("app").set_client_to_redis_password("secret"),
            )
            .await?
        }
        _ => kit.connect(&url(&ports[0])).await?,
    })
}

pub(crate) async fn run(topology: &str, ports: &str, database: &str) -> Result<(), BoxError> {
    let kit = open(topology, ports).await?;
    let database = connect(database).await?;
    let mut tasks = JoinSet::new();
    tasks.spawn(send_jobs(kit.clone(), database.clone()));
    tasks.spawn(do_jobs(kit.clone(), database.clone()));
    for task in 0..TASKS {
        let kit = kit.clone();
        let database = database.clone();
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

async fn send_jobs(kit: Kit, mut database: MultiplexedConnection) -> Result<(), BoxError> {
    let queue = kit.queue::<u32>("jobs");
    loop {
        let id = fastrand::u64(..).to_string();
        while let Err(error) = queue.send_with_id(&id, &0).await {
            if !error.is_transient() {
                return Err(error.into());
            }
            sleep(Duration::from_millis(50)).await;
        }
        // A pause may delay the reply.
        match redis::cmd("SADD").arg("accepted").arg(id).exec_async(&mut database).await {
            Err(error) if !error.is_timeout() => return Err(error.into()),
            _ => sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn do_jobs(kit: Kit, database: MultiplexedConnection) -> Result<(), BoxError> {
    let handle = |job: Job<u32>| {
        let mut database = database.clone();
        async move {
            redis::cmd("EVAL").arg(DO_JOB).arg(0).arg(job.id()).exec_async(&mut database).await
        }
    };
    Ok(kit.queue("jobs").inbox().work_until(std::future::pending::<()>(), 4, handle).await?)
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
            // The server may be full, or this process may have been paused.
            Err(error) if error.is_transient() => {
                sleep(Duration::from_millis(50)).await;
                return Ok(());
            }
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
