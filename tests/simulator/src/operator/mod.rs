//! The operator, who puts the servers together, gives orders during the faults, and afterwards does
//! the repairs that the documentation leaves to a person. Any order may fail halfway.

pub(crate) mod cluster;
pub(crate) mod groups;
pub(crate) mod peers;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ochre_os::thread;

use crate::client::field;
use crate::dice::Dice;
use crate::history::{Cause, Role};
use crate::plan::{SERVICE, Topology};
use crate::run::Run;
use crate::world::{NodeId, PORT, node_at};
use crate::{millis, seconds};

/// The time for which an operator action may still have effects.
const AFTERMATH: Duration = seconds(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Save,
    Rewrite,
    /// Switches the AOF off, and on again.
    SwitchAof,
    /// Lowers `maxmemory` to what a server uses.
    LimitMemory,
    /// Closes the links of replication.
    KillLinks,
    /// A failover that must lose nothing.
    HandOver,
    /// A failover without the primary's help.
    Force,
    /// Promotes a replica, and tells no other server.
    Promote,
    /// Points a replica at another server.
    Reattach,
    /// Moves slots atomically.
    MoveSlot,
    /// Moves slots key by key.
    MoveKeys,
    /// Gives servers under sentinels `group-peers`, and retires the sentinels.
    MoveOver,
    /// Replaces a node of `group-peers`.
    ChangeList,
}

impl Order {
    pub(crate) fn all(topology: Topology) -> Vec<Self> {
        use Order::*;
        let special: &[Self] = match topology {
            Topology::Single => &[],
            Topology::Replicas => &[KillLinks, HandOver, Force, Reattach],
            Topology::Sentinel => &[KillLinks, HandOver, Force],
            Topology::Cluster => &[KillLinks, HandOver, Force, Reattach, MoveSlot, MoveKeys],
        };
        [&[Save, Rewrite, SwitchAof, LimitMemory], special].concat()
    }
}

/// Records and runs commands that change something.
fn tell(run: &Run, node: NodeId, lines: &str) -> Result<()> {
    run.world.note(format!("the operator tells node {node}: {}", lines.replace('\n', "; ")));
    run.ask(node, lines)?;
    Ok(())
}

fn attach(run: &Run, replica: NodeId, primary: NodeId) -> Result<()> {
    tell(run, replica, &format!("REPLICAOF {} {PORT}\nCONFIG REWRITE", run.plan.contact(primary)))
}

/// Connects the servers into their topology, at a random pace.
pub(crate) fn assemble(run: &Run, dice: &mut Dice) -> Result<()> {
    for node in run.plan.server_nodes() {
        run.retry(millis(10), || run.ask(node, "PING"))?;
    }
    if run.plan.topology == Topology::Cluster {
        return cluster::assemble(run, dice);
    }
    if run.lists.lock().has_begun() {
        return Ok(());
    }
    for node in run.plan.server_nodes().skip(1) {
        attach(run, node, 0)?;
        thread::sleep(millis(100) + dice.time(seconds(1)));
    }
    Ok(())
}

/// Performs operator actions for the planned duration of the run.
pub(crate) fn give_orders(run: &'static Run, dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    loop {
        let pause = millis(200) + dice.time(2 * run.plan.gap);
        if run.world.now() + pause > end {
            return;
        }
        thread::sleep(pause);
        let order = dice.pick(&run.plan.orders);
        if let Err(error) = give(run, order, dice) {
            run.world.note(format!("the order {order:?} has failed: {}", error.root_cause()));
        }
    }
}

fn give(run: &Run, order: Order, dice: &mut Dice) -> Result<()> {
    let node = dice.below(run.plan.servers.len());
    match order {
        Order::Save => tell(run, node, dice.pick(&["SAVE", "BGSAVE SCHEDULE"])),
        Order::Rewrite => tell(run, node, "BGREWRITEAOF"),
        Order::SwitchAof => {
            ensure!(run.plan.servers[node].persistence.has_aof(), "node {node} has no AOF");
            tell(run, node, "CONFIG SET appendonly no")?;
            thread::sleep(dice.time(seconds(6)));
            tell(run, node, "CONFIG SET appendonly yes")
        }
        Order::LimitMemory => {
            let info = run.ask(node, "INFO memory")?;
            let used = field(&info, "used_memory").context("INFO has no used_memory")?;
            let limit = dice.pick(&[used, used, crate::cold::ample_maxmemory(&run.plan)]);
            tell(run, node, &format!("CONFIG SET maxmemory {limit}"))
        }
        _ => {
            let cause = if order == Order::Force { Cause::Forced } else { Cause::Operator };
            run.world.note_trouble(node, cause, AFTERMATH);
            rearrange(run, order, node, dice)
        }
    }
}

/// Performs an operator action that concerns several servers. `node` is an arbitrary server.
fn rearrange(run: &Run, order: Order, node: NodeId, dice: &mut Dice) -> Result<()> {
    let primary = dice.any(&run.with_role(Role::Primary)).context("no primary runs");
    let replica = dice.any(&run.with_role(Role::Replica)).context("no replica runs");
    let sentinel = run.plan.sentinels.start + dice.below(run.plan.sentinels.len());
    match (order, run.plan.topology) {
        (Order::KillLinks, _) => {
            tell(run, node, "CLIENT KILL TYPE replica\nCLIENT KILL TYPE master")
        }
        (Order::Promote, _) => {
            if dice.one_in(2) {
                attach(run, primary?, node)?;
            }
            tell(run, replica?, "REPLICAOF NO ONE")
        }
        (Order::MoveOver, _) => peers::move_over(run, || thread::sleep(dice.time(seconds(2)))),
        (Order::ChangeList, _) => peers::change_list(run, node, dice),
        (Order::MoveSlot, _) => cluster::move_slots(run, primary?, dice),
        (Order::MoveKeys, _) => cluster::move_keys(run, primary?, dice),
        (Order::HandOver, Topology::Cluster) => tell(run, replica?, "CLUSTER FAILOVER"),
        (Order::Force, Topology::Cluster) => cluster::force_failover(run, replica?, dice),
        (_, Topology::Cluster) => cluster::attach(run, replica?, primary?),
        (Order::HandOver, Topology::Sentinel) => {
            tell(run, sentinel, &format!("SENTINEL FAILOVER {SERVICE} COORDINATED"))
        }
        (_, Topology::Sentinel) => tell(run, sentinel, &format!("SENTINEL FAILOVER {SERVICE}")),
        (Order::HandOver, _) => {
            tell(run, primary?, "FAILOVER TIMEOUT 2000")?;
            thread::sleep(dice.time(seconds(1)));
            for node in run.plan.server_nodes() {
                tell(run, node, "CONFIG REWRITE")?;
            }
            Ok(())
        }
        (Order::Force, _) => lead(run, replica?),
        // This makes chains of replicas, and even circles.
        _ => attach(run, replica?, node),
    }
}

/// Makes a server the primary of all others that answer.
fn lead(run: &Run, primary: NodeId) -> Result<()> {
    tell(run, primary, "REPLICAOF NO ONE\nCONFIG REWRITE")?;
    let mut result = Ok(());
    for node in run.plan.server_nodes().filter(|node| *node != primary) {
        result = result.and(attach(run, node, primary));
    }
    result
}

/// Restarts a server that has too few databases, with a corrected configuration.
pub(crate) fn correct_configuration(run: &Run) {
    for node in run.plan.server_nodes().filter(|node| run.plan.servers[*node].is_misconfigured) {
        run.world.note(format!("the operator gives node {node} its databases"));
        run.world.signal(node, ochre_os::process::SIGKILL);
        run.world.reconfigure(node, "databases 4\ncluster-databases 4");
    }
}

/// Finishes a move from Sentinel that has begun.
pub(crate) fn finish_move_over(run: &Run) -> Result<()> {
    let has_begun = run.lists.lock().has_begun();
    if has_begun { peers::move_over(run, || {}) } else { Ok(()) }
}

pub(crate) fn lift_memory_limits(run: &Run) -> Result<()> {
    if run.plan.orders.contains(&Order::LimitMemory) {
        for node in run.plan.server_nodes() {
            run.ask(
                node,
                &format!("CONFIG SET maxmemory {}", crate::cold::ample_maxmemory(&run.plan)),
            )?;
        }
    }
    Ok(())
}

/// Lifts the operator's limits, and finishes the operator actions that have failed halfway.
pub(crate) fn repair(run: &Run) -> Result<()> {
    lift_memory_limits(run)?;
    if run.plan.peers.is_some() {
        return peers::repair(run);
    }

    repair_topology(run)?;
    if run.plan.sync_replicas > 0 {
        groups::repair(run)?;
    }
    Ok(())
}

fn repair_topology(run: &Run) -> Result<()> {
    match run.plan.topology {
        Topology::Single | Topology::Sentinel => Ok(()),
        Topology::Replicas => repair_roles(run),
        Topology::Cluster => cluster::repair(run),
    }
}

/// Leaves one primary, which all other servers replicate directly.
fn repair_roles(run: &Run) -> Result<()> {
    let mut followed = Vec::new();
    for node in run.plan.server_nodes() {
        followed.push(field(&run.ask(node, "INFO replication")?, "master_host").and_then(node_at));
    }
    let Some(primary) = followed.iter().position(Option::is_none) else {
        run.world.note_trouble(0, Cause::Forced, AFTERMATH);
        return lead(run, 0);
    };
    for node in run.plan.server_nodes() {
        if node != primary && followed[node] != Some(primary) {
            attach(run, node, primary)?;
        }
    }
    Ok(())
}
