//! The operator's work on a cluster.

use anyhow::{Context, Result, ensure};
use ochre_base::slot::SLOTS;
use ochre_os::thread;

use super::tell;
use crate::dice::Dice;
use crate::journals::{self, JOURNALS};
use crate::plan::PASSWORD;
use crate::run::Run;
use crate::world::{NodeId, PORT, host, node_at};
use crate::{millis, seconds};

/// A line of CLUSTER NODES.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    pub(crate) id: String,
    /// The flags, without `myself`.
    pub(crate) flags: String,
    /// The ID of the node's primary, or `-`.
    pub(crate) primary: String,
    /// The node's slot ranges. A node's own line also lists its migrating and importing slots.
    pub(crate) slots: Vec<String>,
}

impl Member {
    pub(crate) fn owns(&self, slot: u16) -> bool {
        self.slots.iter().any(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            first.parse().is_ok_and(|it: u16| it <= slot) && last.parse().is_ok_and(|it| slot <= it)
        })
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.flags.contains("master")
    }

    /// The other node's ID, if the slot is listed as migrating or importing with this arrow.
    fn mark(&self, slot: u16, arrow: &str) -> Option<&str> {
        let start = format!("[{slot}{arrow}");
        self.slots.iter().find_map(|word| word.strip_prefix(&start)?.strip_suffix(']'))
    }
}

/// The cluster as a node sees it, in the order of the nodes.
pub(crate) fn view(run: &Run, node: NodeId) -> Result<Vec<Member>> {
    let mut members = Vec::new();
    for line in run.ask(node, "CLUSTER NODES")?.lines() {
        let words = Vec::from_iter(line.split(' '));
        members.push(Member {
            node: node_at(words[1]).with_context(|| format!("node {node} lists {line}"))?,
            id: words[0].to_owned(),
            flags: words[2].replace("myself,", ""),
            primary: words[3].to_owned(),
            slots: words[8..].iter().map(|word| (*word).to_owned()).collect(),
        });
    }
    members.sort_by_key(|member| member.node);
    ensure!(members.len() == run.plan.servers.len(), "node {node} knows {members:?}");
    Ok(members)
}

/// Each node's line about itself.
fn own_lines(run: &Run) -> Result<Vec<Member>> {
    run.plan.server_nodes().map(|node| Ok(view(run, node)?.swap_remove(node))).collect()
}

pub(super) fn attach(run: &Run, replica: NodeId, primary: NodeId) -> Result<()> {
    let id = run.ask(primary, "CLUSTER MYID")?;
    tell(run, replica, &format!("CLUSTER REPLICATE {id}"))
}

/// A replica that takes over from a primary without slots stays such a primary. No operator wants that.
pub(super) fn force_failover(run: &Run, replica: NodeId, dice: &mut Dice) -> Result<()> {
    let members = view(run, replica)?;
    let primary = members.iter().find(|it| it.id == members[replica].primary);
    ensure!(primary.is_some_and(|it| !it.slots.is_empty()), "its primary has no slots");

    tell(run, replica, dice.pick(&["CLUSTER FAILOVER FORCE", "CLUSTER FAILOVER TAKEOVER"]))
}

pub(super) fn assemble(run: &Run, dice: &mut Dice) -> Result<()> {
    let shards = run.plan.shards;
    for node in run.plan.server_nodes() {
        if node < shards {
            let slots = node * SLOTS / shards..(node + 1) * SLOTS / shards;
            tell(run, node, &format!("CLUSTER ADDSLOTSRANGE {} {}", slots.start, slots.end - 1))?;
        }
        if node > 0 {
            tell(run, node, &format!("CLUSTER MEET {} {PORT}", host(dice.below(node))))?;
        }
        thread::sleep(dice.time(millis(300)));
        if node >= shards {
            // This succeeds as soon as the node has heard of the primary.
            let id = run.ask(node % shards, "CLUSTER MYID")?;
            run.retry(millis(30), || run.ask(node, &format!("CLUSTER REPLICATE {id}")))?;
        }
    }
    Ok(())
}

/// A slot migration in progress.
struct Move {
    slot: u16,
    source: Member,
    target: Member,
}

/// Chooses a journal's slot for `target`. As the tools do, it demands that all nodes agree first.
fn plan_move(run: &Run, target: NodeId, dice: &mut Dice) -> Result<Move> {
    let members = crate::checks::agreement::check_cluster(run)?;
    let slot = journals::slot(dice.below(JOURNALS));
    let source = members.iter().find(|member| member.owns(slot)).context("it has no owner")?;
    ensure!(source.node != target, "the target has the slot already");
    Ok(Move { slot, source: source.clone(), target: members[target].clone() })
}

/// Plans a move to `target`. Often its source gets another slot at the same time.
fn plan_moves(run: &Run, target: NodeId, dice: &mut Dice) -> Result<Vec<Move>> {
    let mut moves = vec![plan_move(run, target, dice)?];
    moves.extend(plan_move(run, moves[0].source.node, dice).ok());
    Ok(moves)
}

pub(super) fn move_slots(run: &Run, target: NodeId, dice: &mut Dice) -> Result<()> {
    for Move { slot, source, target } in plan_moves(run, target, dice)? {
        let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", target.id);
        tell(run, source.node, &command)?;
        thread::sleep(dice.time(millis(100)));
    }
    Ok(())
}

/// Moves slots key by key. The operator may leave at any step.
pub(super) fn move_keys(run: &Run, target: NodeId, dice: &mut Dice) -> Result<()> {
    key_by_key(run, &plan_moves(run, target, dice)?, || {
        ensure!(!dice.one_in(20), "the operator interrupts the move");
        thread::sleep(dice.time(seconds(1)));
        Ok(())
    })
}

fn key_by_key(run: &Run, moves: &[Move], mut pause: impl FnMut() -> Result<()>) -> Result<()> {
    for one in moves {
        one.send_keys(run, &mut pause)?;
    }
    for one in moves {
        one.assign(run, &one.target)?;
    }
    pause()?;
    for one in moves {
        one.assign(run, &one.source)?;
    }
    Ok(())
}

impl Move {
    fn send_keys(&self, run: &Run, mut pause: impl FnMut() -> Result<()>) -> Result<()> {
        let Self { slot, source, target } = self;
        tell(run, target.node, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id))?;
        pause()?;
        tell(run, source.node, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id))?;
        for db in [0, 2] {
            loop {
                let list = format!("SELECT {db}\nCLUSTER GETKEYSINSLOT {slot} 6");
                let keys = run.ask(source.node, &list)?;
                if keys.is_empty() {
                    break;
                }
                pause()?;
                let to = host(target.node);
                let command = format!(
                    "SELECT {db}\nMIGRATE {to} {PORT} \"\" {db} 2000 REPLACE AUTH {PASSWORD}"
                );

                // Queries should meet the two copies that a failed MIGRATE leaves.
                if let Some(document) = crate::search::names(&keys).next() {
                    tell(run, source.node, &format!("{command} COPY KEYS {document}"))?;
                    pause()?;
                }
                tell(run, source.node, &format!("{command} KEYS {keys}"))?;
            }
        }
        Ok(())
    }

    /// Tells one end of the move that the slot has its new owner.
    fn assign(&self, run: &Run, end: &Member) -> Result<()> {
        tell(run, end.node, &format!("CLUSTER SETSLOT {} NODE {}", self.slot, self.target.id))
    }
}

/// Finishes each move that has left a slot migrating or importing, as `ochre-cli --cluster fix`
/// does.
pub(super) fn repair(run: &Run) -> Result<()> {
    if !run.plan.orders.contains(&super::Order::MoveKeys) {
        return Ok(());
    }
    let members = own_lines(run)?;
    let primaries = || members.iter().filter(|member| member.is_primary());
    for slot in (0..JOURNALS).map(journals::slot) {
        let owners = Vec::from_iter(primaries().filter(|member| member.owns(slot)));
        let [source] = owners[..] else { continue };
        let is_target = |member: &&Member| {
            member.mark(slot, "-<-").is_some() || source.mark(slot, "->-") == Some(&member.id)
        };
        if let Some(target) = primaries().filter(|it| it.node != source.node).find(is_target) {
            check_import(run, &members, target, slot)?;
            run.world.note_trouble(source.node, crate::history::Cause::Operator, super::AFTERMATH);
            let open = Move { slot, source: source.clone(), target: target.clone() };
            key_by_key(run, &[open], || Ok(()))?;
            continue;
        }
        for member in primaries().filter(|member| member.mark(slot, "-").is_some()) {
            tell(run, member.node, &format!("CLUSTER SETSLOT {slot} STABLE"))?;
        }
    }
    Ok(())
}

/// Checks that the replicas of `target` know why it has keys of a foreign slot. Otherwise a failover
/// would lose those keys.
fn check_import(run: &Run, members: &[Member], target: &Member, slot: u16) -> Result<()> {
    let has_keys = run.ask(target.node, &format!("CLUSTER COUNTKEYSINSLOT {slot}"))? != "0";
    if !has_keys || target.mark(slot, "-<-").is_none() {
        return Ok(());
    }
    for replica in members.iter().filter(|member| member.primary == target.id) {
        let node = replica.node;
        ensure!(replica.mark(slot, "-<-").is_some(), "node {node} does not import slot {slot}");
    }
    Ok(())
}
