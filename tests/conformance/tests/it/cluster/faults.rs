//! Failovers of a primary that is still alive: stopped by SIGSTOP, or cut off from the bus.

use ochre_testkit::Program;

use super::load::{Sure, under_load};
use super::nodes::Cluster;
use crate::sentinel::watch::eventually;

/// Waits until node 1 sees that a node owns slots.
fn await_promotion(cluster: &Cluster, id: &str) {
    eventually("the replica takes over", || !cluster.0[1].nodes()[id].slots.is_empty());
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_stopped_or_isolated_primary_loses_no_acknowledged_write() {
    let cluster = Cluster::start(&[&Program::Ochre; 6], 3);
    let ids = cluster.ids();
    under_load(cluster.ports(), Sure::Confirmed, |wait| {
        let mut client = cluster.0[0].client();
        cluster.0[0].signal("-STOP");
        await_promotion(&cluster, &ids[3]);
        client.send(&["SET", "{hello}late", "1"]);
        cluster.0[0].signal("-CONT");
        assert!(client.reply().error().is_some(), "the old primary accepted a write");
        cluster.settle();
        wait();

        let isolated = &cluster.0[3];
        isolated.ok("DEBUG DISABLE-CLUSTER-RECONNECTION 1");
        isolated.ok("DEBUG DROP-CLUSTER-PACKET-FILTER -2");
        for id in &ids {
            isolated.ok(&format!("DEBUG CLUSTERLINK KILL ALL {id}"));
        }
        await_promotion(&cluster, &ids[0]);
        for write in ["SET {hello}late 1", r#"EVAL "redis.call('SET', '{hello}late', 1)" 0"#] {
            let reply = isolated.client().shown(write);
            assert!(reply.contains("cluster is down"), "{write}: {reply}");
        }
        wait();
        isolated.ok("DEBUG DROP-CLUSTER-PACKET-FILTER -1");
        isolated.ok("DEBUG DISABLE-CLUSTER-RECONNECTION 0");
        cluster.settle();
    });
}

#[test]
fn shutdown_hands_the_slots_to_a_replica() {
    simulate!();
    // The time-out is too long for an ordinary failover within the test.
    let options = "cluster-node-timeout 600000\ncluster-ping-interval 100\n";
    let cluster = Cluster::start_with(&[&Program::Ochre; 4], 3, options);
    let mut client = cluster.0[0].client();
    assert!(client.shown("SHUTDOWN SAFE").contains("Errors trying to SHUTDOWN"));
    client.line("SET hello 1");
    client.send(&["SHUTDOWN", "FAILOVER"]);
    await_promotion(&cluster, &cluster.0[3].id());
    assert_eq!(cluster.0[3].client().integer("EXISTS hello"), 1);
}

#[test]
fn a_restarted_replica_needs_no_full_synchronization() {
    simulate!();
    let mut cluster = Cluster::start(&[&Program::Ochre; 2], 1);
    let mut client = cluster.0[0].client();
    client.line("SET hello 1");
    assert_eq!(client.integer("WAIT 1 10000"), 1);
    cluster.0[1].ok("SAVE");
    cluster.0[1].restart();
    cluster.settle();
    assert_eq!(client.info("stats", "sync_full"), "1");
}
