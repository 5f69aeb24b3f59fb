//! The three nodes of a group, and the fault that strikes one of them.

use super::job::Fault;
use super::node::Node;

/// The index of the leader, once a node takes writes.
pub(super) fn await_leader(nodes: &[Node<'_>], except: Option<usize>) -> Option<usize> {
    let others = (0..nodes.len()).filter(|index| Some(*index) != except);
    let takes_write =
        |index: &usize| nodes[*index].ask("DEL absent").is_some_and(|it| it.error().is_none());
    let mut leader = None;
    nodes[others.clone().next()?].wait_until(|| {
        leader = others.clone().find(takes_write);
        leader.is_some()
    });
    leader
}

/// Waits until all nodes have all writes of the leader. Returns false if they do not.
pub(super) fn await_agreement(nodes: &[Node<'_>], leader: usize) -> bool {
    nodes[leader].wait_until(|| {
        let written = nodes[leader].info("replication").number("master_repl_offset");
        let mut followers =
            nodes.iter().filter(|node| node.port != nodes[leader].port && node.is_alive());
        followers.all(|node| {
            let info = node.info("replication");
            info.field("master_link_status") == Some("up")
                && info.number("slave_repl_offset") >= written
        })
    })
}

/// The node that a fault strikes.
pub(super) fn victim(fault: Fault, leader: usize) -> usize {
    if fault == Fault::KillLeader { leader } else { (leader + 1) % 3 }
}

/// Begins a fault. Returns false if the node does not come back from a restart.
pub(super) fn strike(fault: Fault, node: &Node<'_>) -> bool {
    if fault == Fault::StopFollower {
        node.signal("-STOP");
    } else {
        node.kill();
    }
    fault != Fault::RestartFollower || node.start_again()
}

/// Ends a fault. Returns false if the node does not come back.
pub(super) fn heal(fault: Fault, node: &Node<'_>) -> bool {
    if fault == Fault::StopFollower {
        node.signal("-CONT");
    }
    matches!(fault, Fault::StopFollower | Fault::RestartFollower) || node.start_again()
}
