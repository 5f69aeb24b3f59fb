//! The faults of a run. Each is over when `cause` returns, apart from a failover that it has started.

use std::time::Duration;

use ochre_kit::BoxError;
use redis::Value;
use tokio::time::sleep;

use crate::servers::{Player, Servers};
use crate::{LEASE, ask, connect, retry, url};

/// Time for which a server is stopped: long enough for its replica to take over.
const STOPPED: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    KillWorker,
    StopWorker,
    RefuseWrites,
    FillMemory,
    RevokeChannels,
    StopSentinel,
    SentinelFailover,
    ClusterFailover,
    MoveSlot,
    StopReplica,
    StopPrimary,
    KillServer,
}

impl Fault {
    /// The faults that a topology can have, in a random order.
    pub(crate) fn all(topology: &str, servers_die: bool) -> Vec<Fault> {
        use Fault::*;
        let mut faults = vec![KillWorker, StopWorker, RefuseWrites, FillMemory, RevokeChannels];
        faults.extend(match topology {
            "sentinel" => &[StopSentinel, SentinelFailover][..],
            "cluster" => &[ClusterFailover, MoveSlot],
            _ => &[],
        });
        if servers_die {
            faults.extend([StopPrimary, KillServer]);
            faults.extend((topology != "single").then_some(StopReplica));
        }
        fastrand::shuffle(&mut faults);
        faults
    }

    /// Injects the fault. Returns false if the servers' state does not allow it.
    pub(crate) async fn cause(
        self,
        servers: &mut Servers,
        workers: &mut [Player],
    ) -> Result<bool, BoxError> {
        let ports = &servers.data_ports;
        let worker = &mut workers[fastrand::usize(..workers.len())];
        let sentinel = fastrand::usize(..servers.sentinel_ports.len().max(1));
        match self {
            Fault::KillWorker => worker.restart()?,
            Fault::StopWorker => worker.pause(2 * LEASE).await?,
            Fault::RefuseWrites => {
                set_for_a_while(ports, "CONFIG SET min-replicas-to-write", "9", "0").await?;
            }
            Fault::FillMemory => set_for_a_while(ports, "CONFIG SET maxmemory", "1", "0").await?,
            Fault::RevokeChannels => {
                set_for_a_while(ports, "ACL SETUSER app", "resetchannels", "&app:*").await?;
            }
            Fault::StopSentinel => {
                servers.players[ports.len() + sentinel].pause(STOPPED / 2).await?;
            }
            Fault::SentinelFailover | Fault::ClusterFailover => {
                let Some(replica) = settled_replica(ports).await else { return Ok(false) };
                let order = match self {
                    Fault::ClusterFailover => once(ports[replica], "CLUSTER FAILOVER").await,
                    _ => once(servers.sentinel_ports[sentinel], "SENTINEL FAILOVER locks").await,
                };
                sleep(STOPPED / 2).await;
                return Ok(order.is_ok());
            }
            Fault::MoveSlot => return Ok(move_slot(ports).await.is_ok()),
            Fault::StopReplica | Fault::StopPrimary => {
                let role = if self == Fault::StopPrimary { "role:master" } else { "role:slave" };
                let Some(index) = fastrand::choice(having(ports, role).await) else {
                    return Ok(false);
                };
                servers.players[index].pause(STOPPED).await?;
            }
            Fault::KillServer => {
                let index = fastrand::usize(..servers.players.len());
                servers.players[index].restart()?;
            }
        }
        Ok(true)
    }
}

/// Sends a command without a retry.
async fn once(port: u16, line: &str) -> redis::RedisResult<Value> {
    let args = Vec::from_iter(line.split(' '));
    redis::Cmd::new().arg(&args).query_async(&mut connect(&url(port)).await?).await
}

async fn set_for_a_while(
    ports: &[u16],
    command: &str,
    bad: &str,
    good: &str,
) -> Result<(), BoxError> {
    for (value, time) in [(bad, 2 * LEASE), (good, Duration::ZERO)] {
        for port in ports {
            ask::<()>(&url(*port), &format!("{command} {value}")).await?;
        }
        sleep(time).await;
    }
    Ok(())
}

/// The indexes of the servers whose INFO has this text.
async fn having(ports: &[u16], text: &str) -> Vec<usize> {
    let mut indexes = Vec::new();
    for (index, port) in ports.iter().enumerate() {
        if ask::<String>(&url(*port), "INFO replication")
            .await
            .is_ok_and(|info| info.contains(text))
        {
            indexes.push(index);
        }
    }
    indexes
}

/// A random replica, once every primary has one that is in sync. An operator would wait for that, too.
async fn settled_replica(ports: &[u16]) -> Option<usize> {
    let settled = async || {
        let replicas = having(ports, "master_link_status:up").await;
        let is_settled = 2 * replicas.len() == ports.len();
        fastrand::choice(replicas).filter(|_| is_settled).ok_or(())
    };
    retry(settled).await.ok()
}

/// Moves the slot of the lock or of the queue to another primary, key by key.
async fn move_slot(ports: &[u16]) -> Result<(), BoxError> {
    settled_replica(ports).await.ok_or("the cluster has not settled")?;
    let name = if fastrand::bool() { "counter" } else { "jobs" };
    let slot: u16 = ask(&url(ports[0]), &format!("CLUSTER KEYSLOT {name}")).await?;
    let mut from = None;
    let mut to = None;
    for port in having(ports, "role:master").await.into_iter().map(|index| ports[index]) {
        let is_owner = once(port, &format!("EXISTS {name}")).await.is_ok();
        *if is_owner { &mut from } else { &mut to } = Some(port);
    }
    let (from, to) = from.zip(to).ok_or("the slot has no owner")?;
    let id = async |port| ask::<String>(&url(port), "CLUSTER MYID").await;
    let from_id = id(from).await?;
    let to_id = id(to).await?;
    once(to, &format!("CLUSTER SETSLOT {slot} IMPORTING {from_id}")).await?;
    ask::<()>(&url(from), &format!("CLUSTER SETSLOT {slot} MIGRATING {to_id}")).await?;
    let next_key = format!("CLUSTER GETKEYSINSLOT {slot} 1");
    while let Some(key) = ask::<Vec<String>>(&url(from), &next_key).await?.pop() {
        ask::<()>(&url(from), &format!("MIGRATE 127.0.0.1 {to} {key} 0 5000 REPLACE")).await?;
        sleep(Duration::from_millis(50)).await;
    }
    for port in [to, from] {
        ask::<()>(&url(port), &format!("CLUSTER SETSLOT {slot} NODE {to_id}")).await?;
    }
    Ok(())
}
