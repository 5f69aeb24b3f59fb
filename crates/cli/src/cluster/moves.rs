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
use crate::connection::{field, is_refusal, string};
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
    let total = moves.iter().map(|step| step.slots.len()).sum::<usize>();
    let mut done = 0;
    let bar = out::progress(total as u64, "slots");

    for Move { from, to, slots } in moves {
        let way = way(options, &mut pair(cluster, *from, *to)?)?;
        for batch in slots.chunks(if way == Way::KeyByKey { 1 } else { BATCH }) {
            let has_moved = match way {
                _ if interrupt::is_pending() => false,
                Way::KeyByKey => {
                    let slot = batch[0];
                    if let Err(error) = move_slot(options, cluster, *from, *to, slot) {
                        bail!("{error:#}. Slot {slot} may be open: --cluster fix closes it.");
                    }
                    true
                }
                _ => {
                    let [source, target] = pair(cluster, *from, *to)?;
                    move_atomically(way, source, target, batch)?
                }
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

/// A running atomic move.
struct AtomicMove<'a> {
    /// The node that runs the move.
    node: &'a mut Node,
    id: String,
    /// The subcommand of CLUSTER that lists the move.
    status: String,
    /// The subcommand of CLUSTER that cancels the move.
    cancel: String,
}

/// The names of the moves that CLUSTER GETSLOTMIGRATIONS lists.
fn migration_names(node: &mut Node) -> Result<Vec<String>> {
    let reply = node.ask_cluster("GETSLOTMIGRATIONS")?;
    let jobs = reply.items().unwrap_or_default();
    Ok(jobs.iter().filter_map(|job| field(job, "name")).map(string).collect())
}

fn start_atomic_move<'a>(
    way: Way,
    source: &'a mut Node,
    target: &'a mut Node,
    slots: &[u16],
) -> Result<AtomicMove<'a>> {
    let ranges = ranges(slots.iter().copied());
    let list =
        Vec::from_iter(ranges.iter().map(|(first, last)| format!("{first} {last}"))).join(" ");

    if way == Way::MigrateSlots {
        // The reply does not name the move, so it is the one that was not listed before.
        let before = migration_names(source)?;
        source.ask_cluster(&format!("MIGRATESLOTS SLOTSRANGE {list} NODE {}", target.own.id))?;
        let id = migration_names(source)?.into_iter().find(|id| !before.contains(id));
        return Ok(AtomicMove {
            node: source,
            id: id.unwrap_or_default(),
            status: "GETSLOTMIGRATIONS".to_owned(),
            cancel: "CANCELSLOTMIGRATIONS".to_owned(),
        });
    }

    let id = string(&target.ask_cluster(&format!("MIGRATION IMPORT {list}"))?);
    Ok(AtomicMove {
        node: target,
        status: format!("MIGRATION STATUS ID {id}"),
        cancel: format!("MIGRATION CANCEL ID {id}"),
        id,
    })
}

/// Moves slots in one step, and waits for the end. Returns false if Ctrl-C has cancelled the move.
fn move_atomically(way: Way, source: &mut Node, target: &mut Node, slots: &[u16]) -> Result<bool> {
    let AtomicMove { node, id, status, cancel } = start_atomic_move(way, source, target, slots)?;
    let is_ours = |job: &&Value| {
        let name = field(job, "name").or_else(|| field(job, "id"));
        name.is_some_and(|name| string(name) == id)
    };

    loop {
        let jobs = node.ask_cluster(&status)?;
        let job = jobs.items().unwrap_or_default().iter().find(is_ours);
        let job =
            job.with_context(|| format!("Error: {node} no longer lists the slot migration"))?;
        let [state, message, error] = ["state", "message", "last_error"]
            .map(|name| field(job, name).map(string).unwrap_or_default());

        match &*state {
            "success" | "completed" => return Ok(true),
            "cancelled" | "canceled" | "failed" if interrupt::is_pending() => return Ok(false),
            "cancelled" | "canceled" | "failed" => {
                // Redis would try again by itself.
                if way == Way::Migration {
                    node.ask_cluster(&cancel)?;
                }
                bail!(
                    "Error: the move of the slots {} has failed, and they stay where they were: {message}{error}",
                    shown(slots.iter().copied())
                )
            }
            // A move that is about to finish refuses this.
            _ if interrupt::is_pending() => drop(node.ask_cluster(&cancel)),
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
    // The target must accept redirected clients before the source sends any.
    target.ask_cluster(&format!("SETSLOT {slot} IMPORTING {}", source.own.id))?;
    source.ask_cluster(&format!("SETSLOT {slot} MIGRATING {}", target.own.id))?;
    move_keys(options, source, &target.target, slot)?;

    // The target must claim the slot before the source gives it up.
    let order = format!("SETSLOT {slot} NODE {}", target.own.id);
    target.ask_cluster(&order)?;

    let others = cluster.primaries().into_iter().filter(|index| ![from, to].contains(index));
    for index in std::iter::once(from).chain(others) {
        match cluster.nodes[index].ask_cluster(&order) {
            // A primary that has lost its last slot may have become a replica.
            Err(error) if !is_refusal(&error, "Please use SETSLOT only with") => {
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

    if copies {
        command.push("COPY".into());
    }
    if options.cluster.replace {
        command.push("REPLACE".into());
    }
    match (&target.user, &target.password) {
        (Some(user), Some(password)) => {
            command.extend(["AUTH2".into(), user.clone(), password.clone()]);
        }
        (None, Some(password)) => command.extend(["AUTH".into(), password.clone()]),
        (_, None) => {}
    }
    command.push("KEYS".into());
    command.extend_from_slice(keys);

    // The server keeps the time limit.
    let read_timeout = source.read_timeout.take();
    let reply = source.call(&command);
    source.read_timeout = read_timeout;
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
