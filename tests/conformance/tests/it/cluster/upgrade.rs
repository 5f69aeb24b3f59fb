//! The rolling upgrade of `docs/cluster.md` while clients write, and the way back: R7.6.

use ochre_testkit::Program;
use ochre_testkit::time::sleep;

use super::load::{Sure, under_load};
use super::manager::{agreed, manage};
use super::nodes::{Cluster, Node};
use crate::peers::matrix::Trial;
use crate::sentinel::watch::eventually;

/// No node is taken for dead on a busy machine, and no old primary moves to another shard.
const SETTINGS: &str = "cluster-node-timeout 60000\ncluster-allow-replica-migration no";

/// Replaces the three primaries by nodes of `program`, in the documented steps.
fn replace_all(cluster: &mut Cluster, program: &Program, wait: &dyn Fn()) {
    let first = cluster.0[0].address();
    let ids = cluster.ids();
    for id in &ids {
        let new = Node::start_with(program, SETTINGS);
        agreed(&first);
        manage(&["add-node", &new.address(), &first, "--cluster-slave", "--cluster-master-id", id]);
        cluster.0.push(new);
        cluster.settle();
    }
    for (old, new) in ids.iter().zip(&cluster.0[3..]) {
        // An attempt may time out on a busy machine.
        eventually("the new node has taken over", || {
            new.client().line("CLUSTER FAILOVER");
            (0..100).any(|_| {
                sleep(std::time::Duration::from_millis(50));
                new.nodes()[old].slots.is_empty()
            })
        });
        cluster.settle();
        wait();
    }
    let new = cluster.0[3].address();
    for id in &ids {
        agreed(&new);
        manage(&["del-node", &new, id]);
    }
    cluster.0.drain(..3);
}

fn there_and_back(peer: Program) {
    let mut cluster = Cluster::start_with(&[&peer; 3], 3, SETTINGS);
    let mut trial = Trial::new(peer.clone());
    for program in [Program::Ochre, peer] {
        for node in &cluster.0 {
            trial.write(&mut node.client());
        }
        let wanted = trial.contents_of(&cluster.0);
        under_load(cluster.ports(), Sure::Replies, |wait| {
            replace_all(&mut cluster, &program, wait);
        });
        trial.compare("an upgrade", &wanted, &trial.contents_of(&cluster.0));
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_cluster_of_redis_8_8_is_upgraded_and_rolled_back_under_load() {
    there_and_back(Program::Redis("redis88"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_cluster_of_valkey_is_upgraded_and_rolled_back_under_load() {
    there_and_back(Program::Valkey9);
}
