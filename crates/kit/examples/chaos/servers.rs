//! The processes of a run: one server, a primary with a replica and three sentinels, or a cluster of
//! three primaries with a replica each.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ochre_kit::BoxError;
use ochre_testkit::free_port;
use tokio::time::sleep;

use crate::{ask, url};

/// A server or worker process.
pub(crate) struct Player {
    command: Command,
    process: Child,
}

impl Player {
    pub(crate) fn start(program: &Path, args: &[&str]) -> std::io::Result<Player> {
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::null());
        Ok(Player { process: command.spawn()?, command })
    }

    fn kill(&mut self) -> std::io::Result<()> {
        self.process.kill()?;
        self.process.wait().map(drop)
    }

    pub(crate) fn check(&mut self) -> Result<(), BoxError> {
        match self.process.try_wait()? {
            Some(status) => Err(format!("{:?} ended by itself: {status}", self.command).into()),
            None => Ok(()),
        }
    }

    pub(crate) fn restart(&mut self) -> std::io::Result<()> {
        self.kill()?;
        self.process = self.command.spawn()?;
        Ok(())
    }

    pub(crate) async fn pause(&self, time: Duration) -> std::io::Result<()> {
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

pub(crate) struct Servers {
    /// The servers, and then the sentinels.
    pub(crate) players: Vec<Player>,
    pub(crate) data_ports: Vec<u16>,
    pub(crate) sentinel_ports: Vec<u16>,
}

impl Servers {
    pub(crate) async fn start(
        program: &Path,
        topology: &str,
        dir: &Path,
    ) -> Result<Servers, BoxError> {
        let (servers, sentinels) = match topology {
            "cluster" => (6, 0),
            "sentinel" => (2, 3),
            _ => (1, 0),
        };
        let mut players = Vec::new();
        let mut ports = Vec::new();
        for index in 0..servers + sentinels {
            let port = free_port();
            let bus = free_port();
            ports.push(port);
            let first = ports[0];
            let data = "appendonly yes\nrepl-diskless-sync-delay 0\nuser app on >secret ~app:* &app:* +@all -@dangerous -function -script +info +role";
            let role = match (topology, index) {
                ("cluster", _) => format!(
                    "{data}\ncluster-enabled yes\ncluster-port {bus}\ncluster-node-timeout 2000"
                ),
                ("sentinel", 1) => format!("{data}\nreplicaof 127.0.0.1 {first}"),
                ("sentinel", 2..) => format!(
                    "sentinel monitor locks 127.0.0.1 {first} 2\n\
                     sentinel down-after-milliseconds locks 2000\nsentinel failover-timeout locks 5000"
                ),
                _ => data.to_owned(),
            };
            let dir = format!("{}/{index}", dir.display());
            let file = format!("{dir}/server.conf");
            std::fs::create_dir(&dir)?;
            std::fs::write(&file, format!("bind 127.0.0.1\nport {port}\ndir {dir}\n{role}\n"))?;
            let args: &[&str] = if index < servers { &[&file] } else { &[&file, "--sentinel"] };
            players.push(Player::start(program, args)?);
            ask::<()>(&url(port), "PING").await?;
            if topology == "cluster" {
                join_cluster(&ports, bus).await?;
            }
        }
        // The servers find each other before the first fault.
        sleep(Duration::from_secs(if topology == "single" { 0 } else { 7 })).await;
        let sentinel_ports = ports.split_off(servers);
        Ok(Servers { players, data_ports: ports, sentinel_ports })
    }

    /// The ports that clients are given, separated by commas.
    pub(crate) fn entry_ports(&self) -> String {
        let ports =
            if self.sentinel_ports.is_empty() { &self.data_ports } else { &self.sentinel_ports };
        Vec::from_iter(ports.iter().map(u16::to_string)).join(",")
    }
}

/// Adds the node at the last of `ports` to the cluster. The first three nodes become primaries, and
/// later ones replicas.
async fn join_cluster(ports: &[u16], bus: u16) -> Result<(), BoxError> {
    let index = ports.len() - 1;
    let port = ports[ports.len() - 1];
    ask::<()>(&url(ports[0]), &format!("CLUSTER MEET 127.0.0.1 {port} {bus}")).await?;
    let command = match ["0 5460", "5461 10922", "10923 16383"].get(index) {
        Some(slots) => format!("CLUSTER ADDSLOTSRANGE {slots}"),
        None => format!(
            "CLUSTER REPLICATE {}",
            ask::<String>(&url(ports[index - 3]), "CLUSTER MYID").await?
        ),
    };
    Ok(ask(&url(port), &command).await?)
}
