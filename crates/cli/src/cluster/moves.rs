//! Moves slots between primaries: atomically where both can, and otherwise key by key.
//!
//! Atomic moves are those of Ochre and Valkey 9 (CLUSTER MIGRATESLOTS on the source) and of Redis 8.4
//! (CLUSTER MIGRATION on the target). They go in batches, so that there is progress to show.
//!
//! Ctrl-C cancels the current batch, or finishes the current slot. Either way no slot stays open.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ochre_resp::parse::Value;

use super::nodes::{Cluster, Node, ranges, shown};
use super::plan::Move;
use crate::connection::{field, string};
use crate::options::Options;
use crate::target::Target;
use crate::words::{Word, text};
use crate::{FLAVOR, Flavor, interrupt, out, say};

/// Slots in one atomic move.
const BATCH: usize = 256;

/// Interval at which an atomic move's state is read.
const POLL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    KeyByKey,
    MigrateSlots,
    Migration,
}

/// Two different nodes of a cluster.
pub(super) fn pair(cluster: &mut Cluster, first: usize, second: usize) -> Result<[&mut Node; 2]> {
    cluster
        .nodes
        .get_disjoint_mut([first, second])
        .ok()
        .context("A slot cannot move to its own node")
}

fn way(options: &Options, nodes: &mut [&mut Node; 2]) -> Result<Way> {
    if options.cluster.atomic.unwrap_or(*FLAVOR == Flavor::Ochre) {
        for (way, probe) in [
            (Way::MigrateSlots, &["CLUSTER", "GETSLOTMIGRATIONS"][..]),
            (Way::Migration, &["CLUSTER", "MIGRATION", "STATUS", "ALL"]),
        ] {
            if nodes[0].connection.call(probe)?.error().is_none()
                && nodes[1].connection.call(probe)?.error().is_none()
            {
                return Ok(way);
            }
        }
    }
    ensure!(
        options.cluster.atomic != Some(true),
        "{} and {} have no atomic slot migration in common",
        nodes[0],
        nodes[1]
    );
    Ok(Way::KeyByKey)
}

/// Prints a plan with its numbers of keys.
pub(super) fn show(options: &Options, cluster: &mut Cluster, moves: &[Move]) -> Result<()> {
    say!("  {:<21} {:<21} {:>5} {:>10}  how", "from", "to", "slots", "keys");
    for Move { from, to, slots } in moves {
        let mut nodes = pair(cluster, *from, *to)?;
        let how = if way(options, &mut nodes)? == Way::KeyByKey { "key by key" } else { "atomic" };
        let keys = nodes[0].count_keys(slots)?.into_iter().fold(0, u64::saturating_add);
        say!(
            "  {:<21} {:<21} {:>5} {keys:>10}  {how}",
            nodes[0].to_string(),
            nodes[1].to_string(),
            slots.len()
        );
    }
    Ok(())
}

pub(super) fn run(options: &Options, cluster: &mut Cluster, moves: &[Move]) -> Result<()> {
    interrupt::catch();
    let (total, mut done) = (moves.iter().map(|step| step.slots.len()).sum::<usize>(), 0);
    let bar = out::progress(total as u64, "slots");
    for Move { from, to, slots } in moves {
        let way = way(options, &mut pair(cluster, *from, *to)?)?;
        for batch in slots.chunks(if way == Way::KeyByKey { 1 } else { BATCH }) {
            let has_moved = match way {
                _ if interrupt::is_pending() => false,
                Way::KeyByKey => move_slot(options, cluster, *from, *to, batch[0])
                    .map(|()| true)
                    .map_err(|error| {
                    anyhow::anyhow!(
                        "{error:#}. Slot {} may be open: --cluster fix closes it.",
                        batch[0]
                    )
                })?,
                _ => move_atomically(way, pair(cluster, *from, *to)?, batch)?,
            };
            if !has_moved {
                drop(bar);
                cluster.await_agreement()?;
                bail!(
                    "Interrupted after {done} of {total} slots. The cluster is sound. To go on, run rebalance again, or reshard with --cluster-slots {}.",
                    total - done
                );
            }
            done += batch.len();
            bar.inc(batch.len() as u64);
            if bar.is_hidden() {
                let slots = if let [slot] = batch {
                    format!("slot {slot}")
                } else {
                    format!("slots {}", shown(batch.iter().copied()))
                };
                say!("Moving {slots} from {} to {}", cluster.nodes[*from], cluster.nodes[*to]);
            }
        }
    }
    drop(bar);
    cluster.await_agreement()
}

/// Returns false if Ctrl-C has cancelled the move.
fn move_atomically(way: Way, [source, target]: [&mut Node; 2], slots: &[u16]) -> Result<bool> {
    let list = Vec::from_iter(
        ranges(slots.iter().copied()).iter().map(|(first, last)| format!("{first} {last}")),
    )
    .join(" ");
    let name = |job: &Value| field(job, "name").map(string);
    // The node that runs the move, and the orders for its state and for its end.
    let (node, status, cancel, id) = if way == Way::MigrateSlots {
        let jobs = |node: &mut Node| {
            Ok::<_, anyhow::Error>(Vec::from_iter(
                node.order("GETSLOTMIGRATIONS")?
                    .items()
                    .unwrap_or_default()
                    .iter()
                    .filter_map(name),
            ))
        };
        let before = jobs(source)?;
        source.order(&format!("MIGRATESLOTS SLOTSRANGE {list} NODE {}", target.own.id))?;
        let id = jobs(source)?.into_iter().find(|id| !before.contains(id));
        (
            source,
            "GETSLOTMIGRATIONS".to_owned(),
            "CANCELSLOTMIGRATIONS".to_owned(),
            id.unwrap_or_default(),
        )
    } else {
        let id = string(&target.order(&format!("MIGRATION IMPORT {list}"))?);
        (target, format!("MIGRATION STATUS ID {id}"), format!("MIGRATION CANCEL ID {id}"), id)
    };
    loop {
        let jobs = node.order(&status)?;
        let is_ours =
            |job: &&Value| name(job).or_else(|| field(job, "id").map(string)).as_ref() == Some(&id);
        let job = jobs
            .items()
            .unwrap_or_default()
            .iter()
            .find(is_ours)
            .with_context(|| format!("Error: {node} no longer lists the slot migration"))?;
        let [state, message, error] = ["state", "message", "last_error"]
            .map(|name| field(job, name).map(string).unwrap_or_default());
        match &*state {
            "success" | "completed" => return Ok(true),
            "cancelled" | "canceled" | "failed" if interrupt::is_pending() => return Ok(false),
            "cancelled" | "canceled" | "failed" => {
                // Redis would try again by itself.
                if way == Way::Migration {
                    node.order(&cancel)?;
                }
                bail!(
                    "Error: the move of the slots {} has failed, and they stay where they were: {message}{error}",
                    shown(slots.iter().copied())
                )
            }
            // A move that is about to finish refuses this.
            _ if interrupt::is_pending() => drop(node.order(&cancel)),
            _ => {}
        }
        std::thread::sleep(POLL);
    }
}

/// Moves one slot key by key, or finishes such a move.
pub(super) fn move_slot(
    options: &Options,
    cluster: &mut Cluster,
    from: usize,
    to: usize,
    slot: u16,
) -> Result<()> {
    let [source, target] = pair(cluster, from, to)?;
    target.order(&format!("SETSLOT {slot} IMPORTING {}", source.own.id))?;
    source.order(&format!("SETSLOT {slot} MIGRATING {}", target.own.id))?;
    move_keys(options, source, &target.target, slot)?;
    // The target must claim the slot before the source gives it up.
    let order = format!("SETSLOT {slot} NODE {}", target.own.id);
    target.order(&order)?;
    for index in [from]
        .into_iter()
        .chain(cluster.primaries().into_iter().filter(|index| ![from, to].contains(index)))
    {
        match cluster.nodes[index].order(&order) {
            // A primary that has lost its last slot may have become a replica.
            Err(error) if !error.to_string().contains("Please use SETSLOT only with") => {
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Moves all keys of a slot, in all databases.
pub(super) fn move_keys(
    options: &Options,
    source: &mut Node,
    target: &Target,
    slot: u16,
) -> Result<()> {
    source.in_each_database(|connection, db| {
        loop {
            let keys = connection
                .ask_line(&format!("CLUSTER GETKEYSINSLOT {slot} {}", options.cluster.pipeline))?;
            let keys = Vec::from_iter(
                keys.items().unwrap_or_default().iter().filter_map(Value::bytes).map(Word::from),
            );
            if keys.is_empty() {
                return Ok(());
            }
            migrate(options, connection, target, db, &keys, false)?;
        }
    })
}

/// Sends MIGRATE.
pub(super) fn migrate(
    options: &Options,
    source: &mut crate::connection::Connection,
    target: &Target,
    db: i64,
    keys: &[Word],
    copies: bool,
) -> Result<()> {
    let head = [
        "MIGRATE",
        &target.host,
        &target.port.to_string(),
        "",
        &db.to_string(),
        &options.cluster.timeout_ms.to_string(),
    ];
    let mut command = Vec::from(head.map(Word::from));
    command.extend(
        [(copies, "COPY"), (options.cluster.replace, "REPLACE")]
            .into_iter()
            .filter(|(is_on, _)| *is_on)
            .map(|(_, word)| word.into()),
    );
    match (&target.user, &target.password) {
        (Some(user), Some(password)) => {
            command.extend(["AUTH2".into(), user.clone(), password.clone()]);
        }
        (None, Some(password)) => command.extend(["AUTH".into(), password.clone()]),
        (_, None) => {}
    }
    command.extend(["KEYS".into()].into_iter().chain(keys.iter().cloned()));
    // The server keeps the time limit.
    let patience = source.patience.take();
    let reply = source.call(&command);
    source.patience = patience;
    let Some(error) = reply?.error().map(text) else { return Ok(()) };
    let advice = if error.contains("BUSYKEY") {
        let names =
            Vec::from_iter(keys.iter().map(|key| crate::print::quote(key, false))).join(" ");
        format!(
            " One of {names} is on both nodes. Delete the wrong copy, or overwrite that of {} with --cluster-replace.",
            target.address()
        )
    } else {
        String::new()
    };
    bail!("Error: MIGRATE to {} failed: {error}{advice}", target.address())
}
