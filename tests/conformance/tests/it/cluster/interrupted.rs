//! Moving slots beside failovers, stopped nodes, limits and restricted users: R7.3, R7.4.
//!
//! Node 0 has the slots 0 to 5460, and with them the key `b` in slot 3300.

use ochre_testkit::{Program, free_port};

use super::atomic::{begin, finish, migrate, newest};
use super::nodes::Cluster;
use crate::sentinel::watch::eventually;

const SLOT: u16 = 3300;
const RANGE: &str = "3300 3300";

/// Three primaries, and `replicas` replicas for the first ones.
fn cluster(replicas: usize, extra: &str) -> Cluster {
    Cluster::start_with(&vec![&Program::Ochre; 3 + replicas], 3, extra)
}

fn fill(cluster: &Cluster, keys: usize) {
    let mut client = cluster.0[0].client();
    for n in 0..keys {
        client.send(&["SET", &format!("{{b}}{n}"), "v"]);
    }
    for _ in 0..keys {
        assert_eq!(client.reply().error(), None);
    }
}

fn hidden(cluster: &Cluster, node: usize) -> String {
    cluster.0[node].client().info("cluster", "cluster_hidden_keys")
}

/// Starts a migration from node 0 to node 1 that stops before its hand-over.
fn begin_and_stall(cluster: &Cluster) {
    cluster.0[0].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin(cluster, RANGE, 0, 1);
    eventually("all keys are sent", || newest(cluster, 0).0 == "waiting-to-pause");
}

#[test]
fn keys_do_not_come_back_from_a_target_that_failed_over() {
    simulate!();
    let mut cluster = cluster(2, "");
    let ids = cluster.ids();
    fill(&cluster, 200);
    begin_and_stall(&cluster);
    eventually("the target's replica has the keys", || hidden(&cluster, 4) == "200");
    cluster.0[1].kill();
    cluster.taken_over(&ids[1], &ids[4]);
    eventually("the copies are deleted", || hidden(&cluster, 4) == "0");
    cluster.0[1].restart();
    cluster.settle();
    cluster.0[0].ok("FLUSHALL");
    cluster.move_slot(SLOT, 0, 4);
    assert_eq!(cluster.0[4].client().integer("DBSIZE"), 0);
}

#[test]
fn a_stopped_node_blocks_no_later_move() {
    simulate!();
    for stopped in [0, 1] {
        let cluster = cluster(2, "repl-timeout 600");
        let ids = cluster.ids();
        let other = 1 - stopped;
        let heir = 3 + stopped;
        fill(&cluster, 10);
        eventually("the replica has them", || cluster.0[3].client().integer("DBSIZE") == 10);
        begin_and_stall(&cluster);
        cluster.0[stopped].signal("-STOP");
        eventually("the move has failed", || newest(&cluster, other).0 == "failed");
        assert!(newest(&cluster, other).1.contains("has failed"), "{:?}", newest(&cluster, other));
        eventually("it is replaced", || {
            [other, heir].iter().all(|node| !cluster.0[*node].nodes()[&ids[heir]].slots.is_empty())
        });
        let (from, to) = if stopped == 0 { (heir, other) } else { (other, heir) };
        cluster.0[from].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
        migrate(&cluster, RANGE, from, to);
        assert_eq!(cluster.0[to].client().integer("DBSIZE"), 10);
    }
}

#[test]
fn a_cancelled_move_to_a_stopped_target_frees_its_slots() {
    simulate!();
    let cluster = cluster(0, "repl-timeout 600\ncluster-node-timeout 600000");
    let third = cluster.0[2].id();
    let target = cluster.0[1].id();
    fill(&cluster, 10);
    cluster.0[1].signal("-STOP");
    let start =
        |to: &str| cluster.0[0].ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {RANGE} NODE {to}"));
    start(&target);
    eventually("it waits for the target", || newest(&cluster, 0).0 != "connecting");
    cluster.0[0].ok("CLUSTER CANCELSLOTMIGRATIONS");
    start(&third);
    eventually("the third node has it", || cluster.0[2].client().integer("DBSIZE") == 10);
}

#[test]
fn a_slot_move_ignores_client_limits_and_acls_and_fires_no_del_event() {
    simulate!();
    let cluster = cluster(
        0,
        "maxmemory-clients 4mb\nclient-query-buffer-limit 2mb\nnotify-keyspace-events Eg\n\
         masteruser mover\nmasterauth pw\nuser mover on >pw +cluster|syncslots +select",
    );
    let mut client = cluster.0[0].client();
    let mut listener = cluster.0[0].client();
    let mut rng = ochre_base::rng::Rng::new(1);
    for _ in 0..100 {
        let element = Vec::from_iter((0..12_500).flat_map(|_| rng.next_u64().to_le_bytes()));
        client.cmd(&[&b"RPUSH"[..], b"b", &element]);
    }
    listener.line("SUBSCRIBE __keyevent@0__:del");
    migrate(&cluster, RANGE, 0, 1);
    assert_eq!(cluster.0[1].client().integer("LLEN b"), 100);
    eventually("the source has deleted the key", || hidden(&cluster, 0) == "0");
    assert_eq!(listener.shown("PING"), r#"["pong", ""]"#);
    assert!(cluster.0[..2].iter().all(|node| node.log().contains("has started")));
}

#[test]
fn both_ends_know_why_a_move_has_failed() {
    simulate!();
    let cluster = cluster(0, "");
    fill(&cluster, 10);
    cluster.0[1].ok("CONFIG SET maxmemory 1");
    begin(&cluster, RANGE, 0, 1);
    eventually("the move has failed", || newest(&cluster, 0).0 == "failed");
    assert!(
        (0..2).all(|node| newest(&cluster, node).1.contains("OOM")),
        "{:?}",
        newest(&cluster, 0)
    );
    cluster.0[1].ok("CONFIG SET maxmemory 0");
    begin_and_stall(&cluster);
    cluster.0[0].ok("CLUSTER CANCELSLOTMIGRATIONS");
    eventually("the target knows", || newest(&cluster, 1).1.contains(&newest(&cluster, 0).1));
}

#[test]
fn a_primary_that_comes_back_joins_its_successor_whatever_slots_have_moved() {
    simulate!();
    let mut cluster = cluster(1, "");
    let ids = cluster.ids();
    cluster.0[0].kill();
    cluster.taken_over(&ids[0], &ids[3]);
    eventually("the cluster is up", || cluster.up().all(|it| it.info("cluster_state") == "ok"));
    begin(&cluster, RANGE, 3, 1);
    finish(&cluster, 3, 1);
    // The node hears of its successor first, and of the moved slot last.
    for node in &[1, 2] {
        cluster.0[*node].signal("-STOP");
    }
    cluster.0[0].restart();
    eventually("it has heard", || !cluster.0[0].nodes()[&ids[3]].slots.is_empty());
    for node in &[1, 2] {
        cluster.0[*node].signal("-CONT");
    }
    cluster.settle();
    assert_eq!(cluster.0[0].nodes()[&ids[0]].primary, ids[3]);
}

#[test]
fn a_new_role_is_announced_at_once() {
    simulate!();
    let cluster = cluster(1, "");
    let ids = cluster.ids();
    for node in &cluster.0 {
        node.ok("DEBUG DISABLE-CLUSTER-RANDOM-PING 1");
        node.ok("CONFIG SET cluster-node-timeout 600000");
    }
    cluster.0[3].ok(&format!("CLUSTER REPLICATE {}", ids[1]));
    eventually("all know", || cluster.0.iter().all(|node| node.nodes()[&ids[3]].primary == ids[1]));
}

#[test]
fn a_forgotten_node_does_not_rejoin() {
    simulate!();
    let cluster = cluster(1, "");
    let id = cluster.0[3].id();
    for node in &cluster.0[..3] {
        node.ok(&format!("CLUSTER FORGET {id}"));
    }
    eventually("it has tried to come back", || {
        assert!(cluster.0[..3].iter().all(|node| !node.nodes().contains_key(&id)));
        let meets = cluster.0[3].info("cluster_stats_messages_meet_sent");
        meets.parse().is_ok_and(|meets: u32| meets > 8)
    });
}

#[test]
fn sigterm_can_trigger_a_failover() {
    simulate!();
    let cluster = cluster(
        1,
        "shutdown-on-sigterm failover\nshutdown-on-sigint safe\ncluster-node-timeout 600000\n\
         cluster-manual-failover-timeout 600000",
    );
    let heir = cluster.0[3].id();
    cluster.0[0].signal("-INT");
    eventually("it refuses", || cluster.0[0].log().contains("this node owns slots"));
    assert_eq!(cluster.0[0].client().shown("SET b v"), "OK");
    cluster.0[0].signal("-TERM");
    eventually("the replica has taken over", || !cluster.0[3].nodes()[&heir].slots.is_empty());
}

#[test]
fn a_weight_of_zero_drains_a_node() {
    simulate!();
    let cluster = cluster(0, "cluster-allow-replica-migration no");
    let ids = cluster.ids();
    fill(&cluster, 10);
    let command =
        format!("CLUSTER REBALANCE WEIGHT {} 0 WEIGHT {} 3 TOLERANCE 0 RUN", ids[0], ids[1]);
    assert_eq!(cluster.0[2].client().line(&command).error(), None);
    eventually("the node is empty", || cluster.0[1].nodes()[&ids[0]].slots.is_empty());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn nodes_with_their_own_source_addresses_form_a_cluster() {
    let nodes = [2, 3].map(|host| {
        let address = format!("127.0.0.{host}");
        let options = [
            "--cluster-enabled",
            "yes",
            "--bind",
            "127.0.0.1",
            &address,
            "--bind-source-addr",
            &address,
        ];
        let bus = free_port().to_string();
        (ochre_testkit::Server::ochre(&[&options[..], &["--cluster-port", &bus]].concat()), bus)
    });
    let meet = format!("CLUSTER MEET 127.0.0.3 {} {}", nodes[1].0.port(), nodes[1].1);
    assert_eq!(nodes[0].0.client().shown(&meet), "OK");
    eventually("the other node knows its address", || {
        nodes[1].0.client().shown("CLUSTER NODES").contains("127.0.0.2:")
    });
}

#[test]
fn a_primary_that_has_restarted_empty_does_not_call_a_migrating_slot_empty() {
    simulate!();
    let mut cluster = cluster(1, "");
    let ids = cluster.ids();
    fill(&cluster, 1);
    eventually("the replica has the key", || cluster.0[3].client().shown("DBSIZE") == "(int) 1");
    cluster.0[0].ok(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", ids[1]));
    cluster.0[0].restart();
    let keys = cluster.0[0].client().shown(&format!("CLUSTER GETKEYSINSLOT {SLOT} 10"));
    assert!(keys.contains("CLUSTERDOWN"), "{keys}");
}
