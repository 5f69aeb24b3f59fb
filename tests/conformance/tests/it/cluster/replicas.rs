//! Replicas while slots move, and replicas that must not take over: R7.3, R7.4.
//!
//! The tag `{hello}` is in slot 866, which the first primary owns.

use std::time::Duration;

use ochre_testkit::Program::{self, Ochre, Valkey9};
use ochre_testkit::time::sleep;

use super::atomic::{begin, finish, migrate, newest};
use super::nodes::{Cluster, Node};
use crate::sentinel::watch::eventually;

/// Waits until a node shows exactly these open slots.
fn await_open(node: &Node, wanted: &str) {
    eventually(&format!("the open slots are {wanted:?}"), || {
        let slots = node.nodes()[&node.id()].slots.clone();
        slots.find('[').map_or("", |at| &slots[at..]) == wanted
    });
}

/// Writes a key, and waits until one replica has it.
fn write_confirmed(node: &Node, key: &str) {
    let mut client = node.client();
    assert_eq!(client.shown(&format!("SET {key} 1")), "OK");
    assert_eq!(client.shown("WAIT 1 30000"), "(int) 1");
}

/// Nodes 0 and 1 are the source and the target. Nodes 3 and 4 are their replicas.
fn both_ends_fail_during_a_move(primary: &Program, replica: &Program) {
    let mut cluster = Cluster::start(&[primary, primary, primary, replica, replica], 3);
    let ids = cluster.ids();
    write_confirmed(&cluster.0[0], "{hello}a");
    cluster.0[1].ok(&format!("CLUSTER SETSLOT 866 IMPORTING {} TIMEOUT 0", ids[0]));
    cluster.0[0].ok(&format!("CLUSTER SETSLOT 866 MIGRATING {} TIMEOUT 0", ids[1]));
    await_open(&cluster.0[3], &format!("[866->-{}]", ids[1]));

    // This replica learns of the slot again from a full synchronization.
    cluster.0[4].ok("CLUSTER REPLICATE NO ONE");
    cluster.0[4].ok(&format!("CLUSTER REPLICATE {}", ids[1]));
    await_open(&cluster.0[4], &format!("[866-<-{}]", ids[0]));
    write_confirmed(&cluster.0[1], "c");
    let mut client = cluster.0[4].client();
    assert_eq!(client.shown("ASKING"), "OK");
    assert!(client.shown("SET {hello}b 1").starts_with("(err)"));

    for (old, new) in [(0, 3), (1, 4)] {
        cluster.0[old].kill();
        cluster.taken_over(&ids[old], &ids[new]);
    }
    await_open(&cluster.0[3], &format!("[866->-{}]", ids[4]));
    await_open(&cluster.0[4], &format!("[866-<-{}]", ids[3]));
    eventually("all nodes serve", || cluster.up().all(|node| node.info("cluster_state") == "ok"));
    let redirect = format!("(err) ASK 866 {}", cluster.0[4].address());
    assert_eq!(cluster.0[3].client().shown("SET {hello}b 1"), redirect);
    cluster.move_slot(866, 3, 4);
    assert_eq!(cluster.0[4].client().shown("GET {hello}a"), "\"1\"");
}

#[test]
fn a_move_survives_failovers_at_both_ends() {
    both_ends_fail_during_a_move(&Ochre, &Ochre);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_move_to_or_from_valkey_survives_failovers_at_both_ends() {
    both_ends_fail_during_a_move(&Valkey9, &Ochre);
    both_ends_fail_during_a_move(&Ochre, &Valkey9);
}

#[test]
fn no_slot_moves_while_a_replica_is_unresponsive() {
    simulate!();
    let cluster = Cluster::start(&[&Ochre; 3], 2);
    cluster.up().for_each(|node| node.ok("CONFIG SET cluster-node-timeout 60000"));
    let primary = &cluster.0[0];
    let replica = &cluster.0[2];
    write_confirmed(primary, "{hello}a");
    cluster.0[1].ok("SET foo 1");
    replica.signal("-STOP");

    let command = format!("CLUSTER SETSLOT 866 MIGRATING {} TIMEOUT 100", cluster.0[1].id());
    assert!(primary.client().shown(&command).starts_with("(err) NOREPLICAS"));
    await_open(primary, "");
    begin(&cluster, "12182 12182", 1, 0);
    eventually("the keys are sent", || newest(&cluster, 1).0 == "replicating");
    sleep(Duration::from_millis(1500));
    assert_eq!(cluster.0[1].client().shown("GET foo"), "\"1\"");

    replica.signal("-CONT");
    write_confirmed(primary, "{hello}b");
    await_open(replica, "");
    finish(&cluster, 1, 0);
    assert_eq!(replica.client().shown("CLUSTER COUNTKEYSINSLOT 12182"), "(int) 1");

    // A manager must not hear that a slot is empty while a replica still has its keys.
    primary.ok(&format!("CLUSTER SETSLOT 12182 MIGRATING {} TIMEOUT 0", cluster.0[1].id()));
    replica.signal("-STOP");
    assert_eq!(primary.client().shown("DEL foo"), "(int) 1");
    assert!(
        primary.client().shown("CLUSTER GETKEYSINSLOT 12182 1").starts_with("(err) NOREPLICAS")
    );
}

#[test]
fn a_replica_closes_a_slot_that_its_restarted_primary_never_opened() {
    simulate!();
    let mut cluster = Cluster::start_with(&[&Ochre; 3], 2, "appendonly yes\nappendfsync always\n");
    cluster.up().for_each(|node| node.ok("CONFIG SET cluster-node-timeout 60000"));
    let source = cluster.0[1].id();
    write_confirmed(&cluster.0[0], "{hello}a");
    cluster.0[0].ok(&format!("DEBUG REPLICATE CLUSTER SETSLOT 12182 IMPORTING {source}"));
    write_confirmed(&cluster.0[0], "{hello}b");
    await_open(&cluster.0[2], &format!("[12182-<-{source}]"));

    cluster.0[0].restart();
    await_open(&cluster.0[2], "");
    assert_eq!(cluster.0[2].client().shown("CLUSTER COUNTKEYSINSLOT 866"), "(int) 2");
}

/// A replay of SETSLOT would change the cluster, and once stopped the start.
#[test]
fn the_aof_omits_the_steps_of_a_migration() {
    for primary in &Program::ochre_and(&[Valkey9]) {
        let mut cluster = Cluster::start_with(&[primary, primary, &Ochre], 2, "appendonly yes\n");
        write_confirmed(&cluster.0[0], "{hello}a");
        eventually("the replica's AOF is on", || {
            cluster.0[0].client().shown("WAITAOF 0 1 100").ends_with("(int) 1]")
                && cluster.0[2].client().info("persistence", "aof_rewrite_in_progress") == "0"
        });
        cluster.move_slot(866, 0, 1);
        cluster.settle();
        migrate(&cluster, "866 866", 1, 0);
        cluster.0[0].ok("CLUSTER FLUSHSLOT 866");
        write_confirmed(&cluster.0[0], "{hello}last");
        eventually("the write is on disk", || cluster.0[2].aof().contains("{hello}last"));
        assert!(cluster.0.iter().all(|node| !node.aof().contains("SETSLOT")));
        cluster.0[0].kill();
        cluster.0[2].restart();
        let keys = || cluster.0[2].client().shown("CLUSTER GETKEYSINSLOT 866 9");
        eventually("the AOF is loaded", || keys() == "[\"{hello}last\"]");
    }
}

/// Such a replica would replace the shard's data with its own, on all nodes of the shard.
#[test]
fn a_replica_without_the_data_does_not_take_over() {
    simulate!();
    let mut cluster = Cluster::start(&[&Ochre; 5], 3);
    let ids = cluster.ids();
    write_confirmed(&cluster.0[0], "{hello}a");
    write_confirmed(&cluster.0[1], "c");
    cluster.0[0].kill();
    // One replica restarts empty. The other arrives with another shard's data.
    cluster.0[3].restart();
    cluster.0[4].ok(&format!("CLUSTER REPLICATE {}", ids[0]));
    for replica in &cluster.0[3..] {
        eventually("the replica declines", || replica.log().contains("Not taking over"));
        assert_eq!(replica.client().info("replication", "slave_repl_offset"), "0");
    }
}

#[test]
fn a_demoted_primary_redirects_blocked_writers_and_keeps_readers() {
    simulate!();
    let cluster = Cluster::start(&[&Ochre; 2], 1);
    let mut writer = cluster.0[0].client();
    let mut reader = cluster.0[0].client();
    assert_eq!([writer.shown("READONLY"), reader.shown("READONLY")], ["OK"; 2]);
    writer.send(&["BLPOP", "{hello}list", "0"]);
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "stream", "$"]);
    eventually("both wait", || cluster.0[0].client().info("clients", "blocked_clients") == "2");
    cluster.0[1].ok("CLUSTER FAILOVER");
    assert!(writer.reply().error().unwrap().starts_with(b"MOVED 866"));
    cluster.settle();
    assert_eq!(cluster.0[1].client().shown("XADD stream 1-1 f v"), "\"1-1\"");
    assert_eq!(reader.reply().items().unwrap().len(), 1);
}

/// Both offsets are 0 until the first synchronization begins.
#[test]
fn a_manual_failover_waits_for_the_first_synchronization() {
    simulate!();
    let cluster = Cluster::start(&[&Ochre], 1);
    let primary = &cluster.0[0];
    let replica = Node::start(&Ochre);
    primary.ok("SET key 1");
    primary.ok("CONFIG SET repl-diskless-sync-delay 2");
    replica.ok(&format!("CLUSTER MEET 127.0.0.1 {}", primary.port()));
    let replicate = format!("CLUSTER REPLICATE {}", primary.id());
    eventually("the primary is known", || replica.client().shown(&replicate) == "OK");
    eventually("the replica takes over", || {
        replica.client().line("CLUSTER FAILOVER");
        sleep(Duration::from_millis(300));
        replica.client().info("replication", "role") == "master"
    });
    assert_eq!(replica.client().shown("DBSIZE"), "(int) 1");
}

#[test]
fn a_restart_deletes_the_keys_of_an_interrupted_import() {
    simulate!();
    let mut cluster = Cluster::start_with(&[&Ochre; 2], 2, "appendonly yes\n");
    cluster.0[0].ok("SET {hello}a 1");
    cluster.0[0].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin(&cluster, "866 866", 0, 1);
    eventually("the key has arrived", || cluster.0[1].aof().contains("{hello}a"));
    cluster.0[1].restart();
    let count = || cluster.0[1].client().shown("CLUSTER COUNTKEYSINSLOT 866");
    eventually("the copy is gone", || count() == "(int) 0");
}

#[test]
fn a_promoted_replica_deletes_the_keys_of_an_interrupted_import() {
    simulate!();
    let mut cluster = Cluster::start(&[&Ochre; 3], 2);
    cluster.0[1].ok("SET foo 1");
    cluster.0[1].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin(&cluster, "12182 12182", 1, 0);
    let count = |node: &Node| node.client().shown("CLUSTER COUNTKEYSINSLOT 12182");
    eventually("the replica has the key", || count(&cluster.0[2]) == "(int) 1");
    cluster.0[0].kill();
    let replica = &cluster.0[2];
    replica.ok("CLUSTER FAILOVER TAKEOVER");
    eventually("the key is deleted", || count(replica) == "(int) 0");
    assert_eq!(count(&cluster.0[1]), "(int) 1");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn setslot_waits_for_a_slow_reader_on_the_replica() {
    simulate!();
    let cluster = Cluster::start(&[&Ochre; 2], 1);
    let primary = &cluster.0[0];
    let replica = &cluster.0[1];
    write_confirmed(primary, "key");
    let mut reader = replica.client();
    assert_eq!(reader.shown("READONLY"), "OK");
    let script = "for i = 1, 500000 do redis.call('GET', KEYS[1]) end";
    reader.send(&["EVAL_RO", script, "1", "key"]);
    sleep(Duration::from_millis(50));
    primary.ok("CLUSTER SETSLOT 866 STABLE TIMEOUT 30000");
    assert_eq!(reader.reply().error(), None);
    write_confirmed(primary, "key");
    let offset = |node: &Node| node.client().info("replication", "master_repl_offset");
    eventually("the offsets agree", || offset(primary) == offset(replica));
}

#[test]
fn failure_reports_can_be_counted_in_a_transaction() {
    simulate!();
    let cluster = Cluster::start(&[&Ochre], 1);
    let mut client = cluster.0[0].client();
    for line in
        ["MULTI", "SET a 1", &format!("CLUSTER COUNT-FAILURE-REPORTS {}", cluster.0[0].id())]
    {
        client.line(line);
    }
    assert_eq!(client.shown("EXEC"), "[OK, (int) 0]");
}

#[test]
fn keys_that_expire_on_a_yielding_primary_do_not_block_the_election() {
    simulate!();
    let mut cluster = Cluster::start(&[&Ochre; 4], 3);
    let ids = cluster.ids();
    write_confirmed(&cluster.0[0], "{hello}a");
    let mut client = cluster.0[0].client();
    for key in 0..100 {
        assert_eq!(client.shown(&format!("SET {{hello}}{key} v PX 1700")), "OK");
    }
    cluster.0[0].ok("SAVE");
    write_confirmed(&cluster.0[0], "{hello}precious");

    cluster.0[0].restart();
    cluster.taken_over(&ids[0], &ids[3]);
    let read = || cluster.0[3].client().shown("GET {hello}precious");
    eventually("the successor serves the last write", || read() == "\"1\"");
}

/// Nodes 3 and 4 begin as the replicas of nodes 0 and 1. Node 4 has the higher offset.
#[test]
fn a_replica_that_restarts_with_the_files_of_its_old_shard_does_not_take_over() {
    simulate!();
    let mut cluster = Cluster::start(&[&Ochre; 5], 3);
    cluster.up().for_each(|node| node.ok("CONFIG SET cluster-node-timeout 60000"));
    let ids = cluster.ids();
    write_confirmed(&cluster.0[0], "{hello}a");
    write_confirmed(&cluster.0[1], &"{c}".repeat(1000));
    cluster.0[4].ok("SAVE");

    cluster.0[0].kill();
    cluster.0[4].ok(&format!("CLUSTER REPLICATE {}", ids[0]));
    sleep(Duration::from_secs(1));
    cluster.0[4].restart();
    cluster.0[0].restart();

    cluster.taken_over(&ids[0], &ids[3]);
    eventually("it serves", || cluster.0[3].client().shown("GET {hello}a") == "\"1\"");
}
