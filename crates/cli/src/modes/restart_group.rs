//! `--restart-group`: starts a synchronous group again after it has lost its majority for good.
//!
//! The survivor with the highest position becomes the primary, and ends the group. The others take its
//! data. If they are enough, they then bootstrap a new group.
//!
//! Failure: nothing changes before the operator agrees. After an error later on, the message names the
//! step, and `docs/group.md` has the remaining ones.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::connection::Connection;
use crate::options::Options;
use crate::{out, say};

const POLL: Duration = Duration::from_millis(100);
/// Number of polls before a step counts as failed: ten minutes, for a full synchronization.
const POLLS: u32 = 6000;

/// A node of the group that still runs.
struct Survivor {
    address: String,
    connection: Connection,
    group: String,
    /// The term and the offset of the node's data.
    position: [u64; 2],
    is_diverged: bool,
    is_primary: bool,
    is_in_cluster: bool,
}

impl Survivor {
    /// Connects to a node, and prints its line of the table.
    fn inspect(options: &Options, address: &str) -> Result<Self> {
        let connection = options.target.at_address(address)?.connect();
        let mut connection = connection.context("Name only the nodes that still run")?;
        let info = connection.fields("INFO replication cluster")?;
        let text = |name: &str| info.get(name).cloned().unwrap_or_default();

        ensure!(
            !info.contains_key("group_nodes"),
            "{address} has group-peers. Use ochre-cli --group found NODE instead."
        );

        let state = text("sync_state");
        match state.as_str() {
            "" => bail!("{address} has min-sync-replicas 0."),
            "leader" => bail!("{address} has a majority. The group needs no restart."),
            "loading" | "catching-up" => bail!("{address} is loading data. Wait for that."),
            _ => ensure!(text("master_sync_in_progress") != "1", "{address} is synchronizing."),
        }

        // A diverged member has stopped after all that it has acknowledged, or has dropped its data.
        let has_keys = !connection.databases()?.is_empty();
        let acknowledged = text("sync_acknowledged");
        let position = match acknowledged.split_once(':').filter(|_| has_keys) {
            Some((term, offset)) => [term.to_owned(), offset.to_owned()],
            None => ["sync_term", "sync_offset"].map(text),
        };
        let [term, offset] = position.map(|it| it.parse().unwrap_or(0));
        say!("{address:<28} {state:<12} {term:>6} {offset:>14}  {}", text("sync_missing"));
        ensure!(
            term > 0 || !has_keys,
            "{address} has keys but no position, so they may be the newest or not. Leave it out, or \
             choose by hand: make the right node the primary, and set min-sync-replicas to 0 on all."
        );

        Ok(Self {
            address: address.to_owned(),
            connection,
            group: text("sync_group"),
            position: [term, offset],
            is_diverged: !acknowledged.is_empty(),
            is_primary: text("role") == "master",
            is_in_cluster: text("cluster_enabled") == "1",
        })
    }

    fn tell(&mut self, command: &str) -> Result<()> {
        say!("{}: {command}", self.address);
        self.connection.ask_line(command).map(drop)
    }

    /// Waits until a field of INFO has this value, or with `None` until it is gone.
    fn await_field(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        for _ in 0..POLLS {
            if self.connection.fields("INFO replication")?.get(name).map(String::as_str) == value {
                return Ok(());
            }
            std::thread::sleep(POLL);
        }
        bail!("{} has not changed its {name} in ten minutes. Its log has the reason.", self.address)
    }

    /// The replication ID and the offset of the node's data.
    fn stream_end(&mut self) -> Result<(String, u64)> {
        let info = self.connection.fields("INFO replication")?;
        let field = |name: &str| info.get(name).with_context(|| format!("INFO has no {name}."));
        Ok((field("master_replid")?.clone(), field("master_repl_offset")?.parse()?))
    }

    /// Waits until this replica has all that `primary` has now.
    fn catch_up_with(&mut self, primary: &mut Self) -> Result<()> {
        let (_, wanted) = primary.stream_end()?;
        for _ in 0..POLLS {
            let (id, offset) = self.stream_end()?;
            if offset >= wanted && id == primary.stream_end()?.0 {
                return self.await_field("master_link_status", Some("up"));
            }
            std::thread::sleep(POLL);
        }
        bail!("{} has not caught up in ten minutes. Its log has the reason.", self.address)
    }

    /// Sets the directive, also for the node's next start.
    fn set_replicas(&mut self, replicas: usize) -> Result<()> {
        self.tell(&format!("CONFIG SET min-sync-replicas {replicas}"))?;
        if let Err(error) = self.tell("CONFIG REWRITE") {
            say!("  {error}. Give it this value yourself before it restarts.");
        }
        Ok(())
    }

    fn switch_off(&mut self) -> Result<()> {
        self.set_replicas(0)?;
        self.await_field("sync_state", None)
    }
}

/// `addresses` lists the survivors, separated by commas.
pub(super) fn run(options: &Options, addresses: &str) -> Result<()> {
    say!("{:<28} {:<12} {:>6} {:>14}  missing members", "survivor", "state", "term", "offset");
    let survivors = addresses.split(',').map(|address| Survivor::inspect(options, address));
    let mut survivors = survivors.collect::<Result<Vec<_>>>()?;
    survivors.sort_by_key(|it| (it.position, !it.is_diverged, it.is_primary));
    let mut best = survivors.pop().context("Name at least one survivor.")?;
    ensure!(best.position[0] > 0, "No survivor has data of the group.");
    let is_one_group = survivors.iter().all(|it| it.group.is_empty() || it.group == best.group);
    ensure!(is_one_group, "These nodes belong to different groups.");
    let [term, offset] = best.position;
    say!(
        "\n{} has the newest data. Acknowledged writes after term {term}, offset {offset} are lost, if \
         there are any.\nStop all nodes of the group that are not listed here. If they have a \
         majority, they go on serving.",
        best.address
    );
    if best.is_diverged {
        say!(
            "A write has failed on that node, so it may lack earlier writes too. Read its log first."
        );
    }
    let answer = out::ask("Start the group again from this data? (type 'yes' to accept): ")?;
    ensure!(answer == "yes", "Nothing was changed.");
    let replicas = best.connection.setting("min-sync-replicas")?.unwrap_or_default();
    end_group(&mut best, &mut survivors)?;
    found_group(&mut best, &mut survivors, replicas.parse()?)
}

/// Makes all survivors follow `best`, with the mode off.
fn end_group(best: &mut Survivor, others: &mut [Survivor]) -> Result<()> {
    if !best.is_primary {
        best.tell(if best.is_in_cluster {
            "CLUSTER FAILOVER TAKEOVER"
        } else {
            "REPLICAOF NO ONE"
        })?;
        best.await_field("role", Some("master"))?;
    }
    best.switch_off()?;
    let (host, port) = best.address.rsplit_once(':').context("An address must be HOST:PORT.")?;
    for other in others.iter_mut() {
        if !other.is_in_cluster {
            other.tell(&format!("REPLICAOF {} {port}", host.trim_matches(['[', ']'])))?;
        }
        other.await_field("role", Some("slave"))?;
        other.switch_off()?;
    }
    // A replica that lacks the end of the old group would never join the new one.
    others.iter_mut().try_for_each(|other| other.catch_up_with(best))
}

fn found_group(best: &mut Survivor, others: &mut [Survivor], replicas: usize) -> Result<()> {
    if others.len() < 2 * replicas {
        say!(
            "{} serves again, but the mode is OFF: a group needs {} replicas.\nStart them with \
             min-sync-replicas 0, former members too, and wait until their links are up.\nThen set it \
             to {replicas} on each replica, and last on the primary.",
            best.address,
            2 * replicas
        );
        return Ok(());
    }
    others.iter_mut().try_for_each(|other| other.set_replicas(replicas))?;
    best.set_replicas(replicas)?;
    best.await_field("sync_state", Some("leader"))?;
    say!("{} leads a new group.", best.address);
    Ok(())
}
