//! Redis and Valkey as replicas of Ochre: R5.

use std::time::Duration;

use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Program, Server, Value};

/// Waits until the replica reaches the primary's current offset, and compares the data.
fn wait_for_same(primary: &mut Client, replica: &mut Client) {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let ours: i64 = primary
            .find_info("replication", "master_repl_offset")
            .unwrap_or_default()
            .parse()
            .unwrap();
        let theirs: i64 = replica
            .find_info("replication", "slave_repl_offset")
            .unwrap_or_default()
            .parse()
            .unwrap_or(-1);
        if theirs >= ours
            && replica.find_info("replication", "master_link_status").unwrap_or_default() == "up"
        {
            break;
        }
        assert!(Instant::now() < deadline, "the replica is at {theirs} of {ours}");
        sleep(Duration::from_millis(20));
    }
    // Expired keys are deleted asynchronously.
    loop {
        let ours = primary.cmd(&["DEBUG", "DIGEST"]);
        let theirs = replica.cmd(&["DEBUG", "DIGEST"]);
        if ours == theirs {
            return;
        }
        assert!(Instant::now() < deadline, "{ours:?} and {theirs:?}");
        sleep(Duration::from_millis(50));
    }
}

const WRITES: &[&str] = &[
    "SET k{n} v{n}",
    "INCR counter",
    "RPUSH list {n}",
    "SADD set {n}",
    "HSET hash f{n} {n}",
    "ZADD zset {n} m{n}",
    "SPOP set",
    "SET gone{n} x PX 20",
    "XADD stream * f {n}",
    "SETBIT bits {n} 1",
    "PFADD sketch {n}",
    "EVAL return{redis.call('set','s1','{n}'),redis.call('incr','s2')} 0",
    "RENAME k{n} renamed",
];

fn write(client: &mut Client, from: usize, count: usize) {
    for n in from..from + count {
        for line in WRITES {
            let line = line.replace("{n}", &n.to_string());
            let words: Vec<&str> = line.split(' ').collect();
            let reply = client.cmd(&words);
            assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
        }
        client.cmd(&["SELECT", &(n % 3).to_string()]);
    }
    client.cmd(&["SELECT", "0"]);
}

fn follows(io_threads: &str) {
    let primary = Server::ochre(&[
        "--compat",
        "redis-7.0",
        "--enable-debug-command",
        "yes",
        "--io-threads",
        io_threads,
    ]);
    let mut client = primary.client();
    write(&mut client, 0, 200);
    let port = primary.port().to_string();
    let replica = Server::start(
        &Program::redis7_or_ochre(),
        &["--enable-debug-command", "yes", "--repl-diskless-load", "disabled"],
    );
    let mut follower = replica.client();
    follower.cmd(&["REPLICAOF", "127.0.0.1", &port]);
    // Keep writing during the full synchronization.
    write(&mut client, 200, 200);
    wait_for_same(&mut client, &mut follower);
    assert_eq!(client.find_info("replication", "connected_slaves").unwrap_or_default(), "1");
    // With one replica connected, require two and then one.
    client.cmd(&["CONFIG", "SET", "min-replicas-to-write", "2"]);
    let Value::Error(text) = client.cmd(&["SET", "k", "v"]) else { panic!("refused") };
    assert!(text.starts_with(b"NOREPLICAS"), "{}", String::from_utf8_lossy(&text));
    client.cmd(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert_eq!(client.cmd(&["SET", "k", "v"]), Value::Status(b"OK".to_vec()));
    client.cmd(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    // The link is cut: the replica continues where it was.
    client.cmd(&["CLIENT", "KILL", "TYPE", "replica"]);
    write(&mut client, 400, 100);
    wait_for_same(&mut client, &mut follower);
    let Value::Bulk(stats) = client.cmd(&["INFO", "stats"]) else { panic!("a text") };
    let stats = String::from_utf8(stats).unwrap();
    assert!(stats.contains("sync_full:1\r\n"), "one full synchronisation only");
    assert!(stats.contains("sync_partial_ok:1\r\n"), "then a partial one");
}

#[test]
fn another_server_replicates_from_a_primary_with_one_loop() {
    follows("1");
}

#[test]
fn another_server_replicates_from_a_primary_with_two_loops() {
    follows("2");
}
