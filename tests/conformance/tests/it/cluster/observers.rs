//! A moving slot looks as it does on Valkey to clients that block, watch, cache or subscribe: R7.4.
//!
//! The test runs [`CLIENTS`] on a cluster of each server, during both kinds of move.

use std::time::Duration;

use ochre_testkit::line::show;
use ochre_testkit::{Client, Program};

use super::atomic::migrate;
use super::nodes::Cluster;
use crate::sentinel::watch::eventually;

/// Each client: its name, its node, its commands before the move, and its commands after it.
///
/// The slot of the tag `b` moves from node 0 to node 1. The slot of `f` stays on node 0.
const CLIENTS: &[(&str, usize, &[&str], &[&str])] = &[
    ("watching", 0, &["WATCH {b}k"], &["MULTI", "SET f 1", "EXEC"]),
    ("queuing", 0, &["MULTI", "SET {b}k w"], &["EXEC"]),
    ("caching", 0, &["HELLO 3", "CLIENT TRACKING ON", "GET {b}k"], &[]),
    ("caching by prefix", 1, &["HELLO 3", "CLIENT TRACKING ON BCAST"], &[]),
    ("shard subscriber", 0, &["SSUBSCRIBE {b}news"], &[]),
    ("subscriber", 0, &["SUBSCRIBE {b}news"], &[]),
    ("events of the source", 0, &["PSUBSCRIBE __keyevent*"], &[]),
    ("events of the target", 1, &["PSUBSCRIBE __keyevent*"], &[]),
    ("script", 0, &[], &[r#"EVAL "return redis.call('GET', KEYS[1])" 1 {b}k"#]),
    ("undeclared key", 0, &[], &[r#"EVAL "return redis.pcall('GET', '{b}k')['err']" 0"#]),
    ("reader", 1, &[], &["GET {b}k"]),
];

/// Everything that arrives until the client has been silent for a while.
fn arrived(client: &mut Client) -> Vec<String> {
    let next = || client.reply_within(Duration::from_millis(300)).unwrap();
    std::iter::from_fn(next).map(|value| show(&value)).collect()
}

/// Moves the slot, and returns one line for each client.
fn seen(program: &Program, is_atomic: bool) -> Vec<String> {
    let cluster = Cluster::start_with(&[program; 3], 3, "notify-keyspace-events EA");
    cluster.0[0].ok("SET {b}k v");
    let mut blocked = cluster.0[0].client();
    blocked.send(&["BLPOP", "{b}list", "0"]);
    let connect = |(_, node, before, _): &(&str, usize, &[&str], &[&str])| {
        let mut client = cluster.0[*node].client();
        for command in *before {
            assert_eq!(client.line(command).error(), None);
        }
        client
    };
    let mut clients = Vec::from_iter(CLIENTS.iter().map(connect));
    eventually("it blocks", || cluster.0[0].client().info("clients", "blocked_clients") == "1");
    if is_atomic {
        migrate(&cluster, "3300 3300", 0, 1);
    } else {
        cluster.move_slot(3300, 0, 1);
    }
    let mut lines = vec![format!("blocked: {}", show(&blocked.reply()))];
    let pushes = Vec::from_iter(clients.iter_mut().map(arrived));
    for (((name, _, _, after), client), mut seen) in CLIENTS.iter().zip(&mut clients).zip(pushes) {
        seen.extend(after.iter().map(|command| client.shown(command)));
        lines.push(format!("{name}: {}", seen.join("; ")));
    }
    lines.iter().map(|line| line.replace(&cluster.0[1].address(), "TARGET")).collect()
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn clients_see_a_slot_move_as_on_valkey() {
    for is_atomic in [false, true] {
        // Valkey sends the keys of an atomic move as commands, and words one error differently.
        let as_ours = |line: String| {
            line.replace("__:set", "__:restore").replace("ERR Attempted", "ERR Script attempted")
        };
        let theirs = Vec::from_iter(seen(&Program::Valkey9, is_atomic).into_iter().map(as_ours));
        assert_eq!(seen(&Program::Ochre, is_atomic), theirs, "atomic: {is_atomic}");
    }
}

#[test]
fn config_get_shows_the_primary_of_a_replica_and_config_rewrite_omits_it() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre; 2], 1);
    let mut replica = cluster.0[1].client();
    for name in ["replicaof", "slaveof"] {
        let expected = format!(r#"["{name}", "127.0.0.1 {}"]"#, cluster.0[0].port());
        assert_eq!(replica.shown(&format!("CONFIG GET {name}")), expected);
    }
    assert_eq!(cluster.0[0].client().shown("CONFIG GET replicaof"), r#"["replicaof", ""]"#);

    cluster.0[1].ok("CONFIG REWRITE");
    let file = std::fs::read_to_string(replica.info("server", "config_file")).unwrap();
    assert!(!file.contains("replicaof"), "{file}");
}
