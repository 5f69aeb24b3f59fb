//! Write downtime after a primary dies.
//!
//! Three sentinels, a primary and two replicas, all of one kind. A client writes all the time; the primary is killed
//! (SIGKILL); the client asks the sentinels where to write, one after the other, until a write is accepted. The time
//! between the two is what is measured. Most of it is `down-after-milliseconds`.

use super::{Figure, LOOK, TIMEOUT, eventually, medians};
use crate::options::Options;
use anyhow::{Context, Result, bail, ensure};
use ochre_testkit::{Client, Program, Server, Value, free_port};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// `down-after-milliseconds`
const DOWN_AFTER: Duration = Duration::from_millis(1000);
/// After a longer pause, the logs of the sentinels are printed.
const UNUSUAL: Duration = Duration::from_secs(4);
/// Writes before the kill.
const WRITES: usize = 200;

pub(super) const NOTES: &str = "Three sentinels, a primary and two replicas of one kind on one machine; \
    `down-after-milliseconds 1000`, quorum 2. Outage: from the SIGKILL of the primary to the first write that another \
    server accepts, by a client that asks the sentinels in turn, every 5 ms.\n";

pub(super) fn figures(options: &Options) -> Result<Vec<Figure>> {
    if !options.wants("sentinel") {
        return Ok(Vec::new());
    }
    let programs = [&options.ochre, &options.peer];
    let pauses = medians(options, |side| outage(programs[side], 0))?;
    Ok(vec![("pause under Sentinel, ms; beside Valkey", pauses)])
}

/// A sentinel process with a directory of its own.
struct Sentinel {
    child: Child,
    port: u16,
    dir: PathBuf,
}

impl Sentinel {
    fn start(program: &Program, dir: PathBuf, primary: u16) -> Result<Self> {
        let binary = program.find().context("no program")?;
        let port = free_port();
        fs::create_dir(&dir)?;
        let file = dir.join("sentinel.conf");
        let text = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor m 127.0.0.1 {primary} 2\n\
             sentinel down-after-milliseconds m {}\nsentinel failover-timeout m 6000\n",
            dir.display(),
            DOWN_AFTER.as_millis()
        );
        fs::write(&file, text)?;
        let mut command = Command::new(binary);
        command.arg(&file).arg("--sentinel").current_dir(&dir).stdin(Stdio::null());
        let log = File::create(dir.join("log"))?;
        let child = command.stderr(log.try_clone()?).stdout(log).spawn()?;
        Ok(Self { child, port, dir })
    }

    /// A field of SENTINEL MASTER; `None` when it does not answer.
    fn field(&self, name: &str) -> Option<String> {
        let reply = Client::try_connect(self.port).ok()?.try_cmd(&["SENTINEL", "MASTER", "m"]);
        let reply = reply.ok()?;
        let found =
            reply.items()?.chunks(2).find(|pair| pair[0].bytes() == Some(name.as_bytes()))?;
        Some(String::from_utf8_lossy(found.get(1)?.bytes()?).into_owned())
    }

    /// The sentinel's output.
    fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// The primary's port according to this sentinel.
    fn named(&self) -> Option<u16> {
        let mut client = Client::try_connect(self.port).ok()?;
        let reply = client.try_cmd(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m"]).ok()?;
        String::from_utf8_lossy(reply.items()?.get(1)?.bytes()?).parse().ok()
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // The process may have exited already; a directory that stays does no harm.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Starts a primary and then two replicas, with this value of `min-sync-replicas`.
pub(super) fn start_servers(program: &Program, sync_replicas: usize) -> Result<Vec<Server>> {
    let count = sync_replicas.to_string();
    let mut options = vec!["--repl-diskless-sync-delay", "0"];
    if sync_replicas > 0 {
        options.extend(["--min-sync-replicas", &count]);
    }
    let servers: Vec<Server> = (0..3).map(|_| Server::start(program, &options)).collect();
    let port = servers[0].port();
    for replica in &servers[1..] {
        let mut client = replica.client();
        client.cmd(&["REPLICAOF", "127.0.0.1", &port.to_string()]);
        eventually("a replica follows", || {
            client.info("replication", "master_link_status") == "up"
        })?;
    }
    let is_member = |it: &Server| it.client().info("replication", "sync_state") == "follower";
    eventually("the group is whole", || sync_replicas == 0 || servers[1..].iter().all(is_member))?;
    Ok(servers)
}

/// Starts servers and sentinels of one program. The first server is the primary.
fn set_up(program: &Program, sync_replicas: usize) -> Result<(Vec<Server>, Vec<Sentinel>)> {
    let servers = start_servers(program, sync_replicas)?;
    let port = servers[0].port();
    let dir = |n: usize| -> &Path { servers[n].dir() };
    let sentinels: Vec<Sentinel> = (0..3)
        .map(|n| Sentinel::start(program, dir(n).join("sentinel"), port))
        .collect::<Result<_>>()?;
    for sentinel in &sentinels {
        eventually("all are known", || {
            sentinel.field("num-slaves").as_deref() == Some("2")
                && sentinel.field("num-other-sentinels").as_deref() == Some("2")
        })?;
    }
    // Priorities and offsets come with the first INFO of each replica.
    thread::sleep(Duration::from_secs(2));
    Ok((servers, sentinels))
}

/// Measures the write downtime of one failover, in milliseconds.
pub(super) fn outage(program: &Program, sync_replicas: usize) -> Result<f64> {
    let (mut servers, sentinels) = set_up(program, sync_replicas)?;
    let old = servers[0].port();
    let mut client = servers[0].client();
    for count in 0..WRITES {
        let reply = client.cmd(&["SET", "k", &count.to_string()]);
        ensure!(matches!(reply, Value::Status(_)), "not written: {reply:?}");
    }
    let began = Instant::now();
    servers[0].kill();
    while began.elapsed() < TIMEOUT {
        for sentinel in &sentinels {
            let port = sentinel.named().filter(|port| *port != old);
            let client = port.and_then(|port| Client::try_connect(port).ok());
            let reply = client.and_then(|mut client| client.try_cmd(&["SET", "k", "new"]).ok());
            if matches!(reply, Some(Value::Status(_))) {
                if began.elapsed() > UNUSUAL {
                    // Print the logs to explain the delay, which is usually a split vote.
                    for one in &sentinels {
                        println!("{}", one.log());
                    }
                }
                return Ok(began.elapsed().as_secs_f64() * 1000.0);
            }
        }
        thread::sleep(LOOK);
    }
    let logs: Vec<String> = sentinels.iter().map(Sentinel::log).collect();
    bail!("{}: nobody took writes within {TIMEOUT:?}\n{}", program.name(), logs.join("\n"))
}
