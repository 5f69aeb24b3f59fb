//! Atomic migrations under stress: large keys, throttling, expiry, flushes and quick returns.

use std::time::Duration;

use ochre_testkit::time::sleep;
use ochre_testkit::{Client, Program};

use super::atomic::{begin, field, finish, migrate, newest};
use super::nodes::Cluster;
use crate::sentinel::watch::eventually;

/// The slot of the hash tag `hello`, as a range.
const SLOT: &str = "866 866";
const COUNT: &str = "CLUSTER COUNTKEYSINSLOT 866";

/// Two primaries, and a client of the first, which owns [`SLOT`].
fn start(target: &Program) -> (Cluster, Client) {
    let options = "cluster-databases 2\nrdbcompression no\ncluster-node-timeout 15000\n";
    let cluster = Cluster::start_with(&[&Program::Ochre, target], 2, options);
    let client = cluster.0[0].client();
    (cluster, client)
}

/// Runs a command, given as Lua arguments, for each `i` up to `count`.
fn repeat(client: &mut Client, count: usize, command: &str) {
    let script = format!("for i = 1, {count} do redis.call({command}) end");
    assert_eq!(client.cmd(&["EVAL", &script, "0"]).error(), None);
}

/// Migrates [`SLOT`] from node 0 to node 1, up to the hand-over.
fn copy(cluster: &Cluster) {
    cluster.0[0].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin(cluster, SLOT, 0, 1);
    eventually("the keys are copied", || newest(cluster, 0).0 == "waiting-to-pause");
}

fn bytes_sent(cluster: &Cluster) -> i64 {
    field(cluster, 0, "bytes_sent").integer().unwrap()
}

#[test]
fn a_large_key_is_sent_once_however_often_it_changes() {
    for target in &Program::ochre_and(&[Program::Valkey9]) {
        let (cluster, mut client) = start(target);
        for name in ["a", "b", "c"] {
            repeat(&mut client, 200, &format!("'RPUSH', '{{hello}}{name}', ('m'):rep(500) .. i"));
        }
        copy(&cluster);
        let copied = bytes_sent(&cluster);
        for _ in 0..20 {
            let before = bytes_sent(&cluster);
            client.integer("RPUSH {hello}a more");
            eventually("the change is sent", || bytes_sent(&cluster) > before);
        }
        assert!(bytes_sent(&cluster) < copied + copied / 10);
        // Commands with several keys or databases are not forwarded.
        for _ in 0..20 {
            client.line("LMOVE {hello}b {hello}small LEFT RIGHT");
            client.integer("LPUSH {hello}b more");
        }
        assert_eq!(client.integer("MOVE {hello}c 1"), 1);
        client.line("SELECT 1");
        client.integer("RPUSH {hello}a other");
        client.integer("RPUSH {hello}c more");
        let digest = client.line("DEBUG DIGEST");
        client.line("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
        finish(&cluster, 0, 1);
        assert_eq!(cluster.0[1].client().line("DEBUG DIGEST"), digest);
    }
}

#[test]
fn a_throttled_migration_outlasts_the_time_out() {
    simulate!();
    let (cluster, mut client) = start(&Program::Ochre);
    repeat(&mut client, 1000, "'SET', '{hello}' .. i, i");
    cluster.0[0].ok("CONFIG SET cluster-slot-migration-rate-limit 1000 repl-timeout 4");
    begin(&cluster, SLOT, 0, 1);
    sleep(Duration::from_millis(5500));
    assert_eq!(newest(&cluster, 0).0, "snapshotting");
    assert!((1..50_000).contains(&bytes_sent(&cluster)));
    assert_eq!(client.shown("CLUSTER SETSLOT 866 STABLE"), "(err) ERR Slot export in progress.");
    cluster.0[0].ok("CONFIG SET cluster-slot-migration-rate-limit 0");
    finish(&cluster, 0, 1);
    assert_eq!(cluster.0[1].client().integer(COUNT), 1000);
}

#[test]
fn a_slot_returns_before_its_old_keys_are_deleted() {
    simulate!();
    let (cluster, mut client) = start(&Program::Ochre);
    repeat(&mut client, 1000, "'SET', '{hello}' .. i, i");
    client.line("DEBUG PAUSE-CRON 1");
    migrate(&cluster, SLOT, 0, 1);
    repeat(&mut cluster.0[1].client(), 100, "'DEL', '{hello}' .. i");
    begin(&cluster, SLOT, 1, 0);
    client.line("DEBUG PAUSE-CRON 0");
    finish(&cluster, 1, 0);
    assert_eq!(client.integer(COUNT), 900);
}

#[test]
fn a_flush_of_either_end_fails_the_migration() {
    simulate!();
    let (cluster, mut client) = start(&Program::Ochre);
    client.line("SET {hello}a 1");
    for (node, flush) in [(1, "FLUSHALL"), (1, "CLUSTER FLUSHSLOT 866"), (0, "FLUSHALL")] {
        assert_eq!(client.integer("EXISTS {hello}a"), 1);
        copy(&cluster);
        cluster.0[node].ok(flush);
        client.line("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
        eventually("both ends fail", || (0..2).all(|node| newest(&cluster, node).0 == "failed"));
        assert_eq!(newest(&cluster, node).1, "Data was flushed");
    }
    client.line("SET {hello}a 1");
    assert_eq!(client.shown(r#"EVAL "return redis.call('CLUSTER', 'FLUSHSLOT', 866)" 0"#), "OK");
    assert_eq!(client.integer("EXISTS {hello}a"), 0);
}

#[test]
fn imported_keys_neither_expire_nor_are_evicted() {
    simulate!();
    let (cluster, _) = start(&Program::Ochre);
    let mut source = cluster.0[1].client();
    let mut client = cluster.0[1].client();
    let id = cluster.0[0].id();
    source.line(&format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {id} NAME {id} SLOTSRANGE {SLOT}"));
    source.send(&["SET", "{hello}kept", "1", "PX", "1"]);
    source.send(&["SET", "{hello}expired", "1", "PX", "1"]);
    eventually("the keys arrive", || client.integer(COUNT) == 2);
    client.line("SET foo 1 PX 20");
    eventually("the target's own key expires", || client.integer("DBSIZE") == 0);
    client.line("SCAN 0 COUNT 1000");
    client.line("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1");
    client.line("CONFIG SET maxmemory 0");
    source.send(&["PERSIST", "{hello}kept"]);
    for word in ["SNAPSHOT-EOF", "PAUSED", "FAILOVER-GRANTED"] {
        source.send(&["CLUSTER", "SYNCSLOTS", word]);
    }
    eventually("the slot is claimed", || newest(&cluster, 1).0 == "success");
    assert_eq!(client.integer("EXISTS {hello}kept"), 1);
    eventually("the other key expires now", || client.integer(COUNT) == 1);
}

#[test]
fn reads_wait_once_the_slots_are_granted() {
    simulate!();
    let (cluster, mut client) = start(&Program::Ochre);
    cluster.0[1].ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    begin(&cluster, SLOT, 0, 1);
    eventually("the slot is granted", || newest(&cluster, 0).0 == "failover-granted");
    client.send(&["GET", "{hello}a"]);
    cluster.0[0].ok("SET bar 1");
    cluster.0[1].ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    assert!(client.reply().error().unwrap().starts_with(b"MOVED"));
}

#[test]
fn no_key_is_created_in_a_slot_that_is_migrating_key_by_key() {
    simulate!();
    let (cluster, mut client) = start(&Program::Ochre);
    client.line("SET {hello}a 1");
    cluster.0[0].ok(&format!("CLUSTER SETSLOT 866 MIGRATING {}", cluster.0[1].id()));
    for (command, wanted) in [
        (r#"EVAL "return redis.call('INCR', '{hello}a')" 0"#, "(int) 2"),
        (r#"EVAL "return redis.call('INCR', '{hello}b')" 1 {hello}a"#, "non local key"),
        ("MOVE {hello}a 1", "TRYAGAIN"),
        ("COPY {hello}a {hello}a DB 1", "TRYAGAIN"),
    ] {
        let reply = client.shown(command);
        assert!(reply.contains(wanted), "{command}: {reply}");
    }
}

#[test]
fn changes_to_consumer_groups_move_with_the_slot() {
    simulate!();
    let (cluster, mut client) = start(&Program::Ochre);
    for key in ["{hello}a", "{hello}b", "{hello}c"] {
        repeat(&mut client, 3, &format!("'XADD', '{key}', i, 'f', 'v'"));
        client.line(&format!("XGROUP CREATE {key} g 0"));
        client.line(&format!("XREADGROUP GROUP g one COUNT 1 STREAMS {key} >"));
        client.line(&format!("XREADGROUP GROUP g two COUNT 1 STREAMS {key} >"));
    }
    copy(&cluster);
    client.line("XACK {hello}a g 1");
    client.line("XREADGROUP GROUP g one STREAMS {hello}b >");
    client.line("XCLAIM {hello}c g two 0 1");
    let pending = |client: &mut Client| {
        ["a", "b", "c"].map(|key| client.shown(&format!("XPENDING {{hello}}{key} g")))
    };
    let before = pending(&mut client);
    client.line("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    finish(&cluster, 0, 1);
    assert_eq!(pending(&mut cluster.0[1].client()), before);
}
