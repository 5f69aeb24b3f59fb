//! `--hand-over`: has a sentinel move the primary's role to a replica, and waits for that.
//!
//! The failover is coordinated: the primary pauses writes until the replica has them all. The sentinel
//! is reached with the same password and TLS options as the server. A group with `group-peers` has no
//! sentinel, so its leader gets FAILOVER instead.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use ochre_resp::parse::Value;

use crate::connection::{Connection, field, is_refusal, string};
use crate::options::Options;
use crate::say;

const POLL: Duration = Duration::from_millis(100);
/// Number of polls before the hand-over counts as failed: 30 seconds.
const POLLS: u32 = 300;
/// Number of attempts while the sentinel does not know the primary, or no good replica: 15 seconds.
const ATTEMPTS: u32 = 150;

pub(super) fn run(options: &Options, sentinel: Option<&str>) -> Result<()> {
    let mut server = options.target.connect()?;
    // A group admits this name beyond `maxclients`. If it is refused, INFO may still work.
    drop(server.ask(&["CLIENT", "SETNAME", "sentinel-hand-over"]));
    let info = server.fields("INFO server replication")?;
    if info.get("role").is_none_or(|role| role != "master") {
        say!("The server is no primary, so there is nothing to hand over.");
        return Ok(());
    }

    if info.contains_key("group_nodes") {
        return crate::group::hand_over(options);
    }

    let sentinel = sentinel.context("Name a sentinel: --hand-over HOST:PORT.")?;
    let run_id = info.get("run_id").context("The server's INFO has no run_id.")?;
    let sentinel = &mut options.target.at_address(sentinel)?.connect()?;
    let before = &await_known(sentinel, run_id)?;
    let name = text(before, "name");

    for attempt in 1.. {
        match sentinel.ask(&["SENTINEL", "FAILOVER", &name, "COORDINATED"]) {
            Ok(_) => break,
            // In a rolling restart, the sentinel may not have seen the replicas again yet.
            Err(error) if attempt < ATTEMPTS && is_refusal(&error, "NOGOODSLAVE") => {
                std::thread::sleep(POLL);
            }
            Err(error) => return Err(error),
        }
    }

    let address = |primary: &Value| format!("{}:{}", text(primary, "ip"), text(primary, "port"));
    for _ in 0..POLLS {
        let now = address(&sentinel.ask(&["SENTINEL", "MASTER", &name])?);
        if now != address(before) {
            say!("The new primary is {now}.");
            return Ok(());
        }
        std::thread::sleep(POLL);
    }
    bail!("The failover has not ended after 30 seconds. The sentinel's log has the reason.")
}

/// The sentinel's description of the primary with this run ID. After a failover, a sentinel may need
/// ten seconds to learn the new ID.
fn await_known(sentinel: &mut Connection, run_id: &str) -> Result<Value> {
    for _ in 0..ATTEMPTS {
        let primaries = sentinel.ask_line("SENTINEL MASTERS")?;
        let primaries = primaries.items().unwrap_or_default();
        if let Some(primary) = primaries.iter().find(|it| text(it, "runid") == run_id) {
            return Ok(primary.clone());
        }
        std::thread::sleep(POLL);
    }
    bail!("The sentinel does not know this server as a primary.")
}

fn text(primary: &Value, name: &str) -> String {
    field(primary, name).map(string).unwrap_or_default()
}
