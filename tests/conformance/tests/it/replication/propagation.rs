//! The contents of the replication stream: transactions, messages and deletions of expired keys.

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::Instant;
use ochre_testkit::{Client, Server, Value};

use crate::support::{debug_server, reply_text, text_of};

/// Options that make a primary send its snapshot from a file, with a known length.
const DISK_SYNC: [&str; 2] = ["--repl-diskless-sync", "no"];

/// Connects as a replica and skips the snapshot, leaving the replication stream to be read.
fn stream(server: &Server) -> Client {
    let mut replica = server.client();
    replica.send(&["SYNC"]);
    let mut line = Vec::new();
    // Empty lines say that the snapshot is not ready yet.
    while !line.ends_with(b"\n") || line == b"\n" {
        if line == b"\n" {
            line.clear();
        }
        line.extend(replica.raw(1));
    }
    let length = String::from_utf8_lossy(&line[1..]).trim().parse().unwrap();
    replica.raw(length);
    replica
}

/// The next commands of a stream, without SELECT and PING, up to and including one that begins with
/// `last`.
fn commands(stream: &mut Client, last: &str) -> Vec<String> {
    let mut seen: Vec<String> = Vec::new();
    while seen.last().is_none_or(|line| !line.starts_with(last)) {
        let line = text_of(&stream.reply());
        if !line.to_ascii_lowercase().starts_with("select") && line != "PING" {
            seen.push(line);
        }
    }
    seen
}

/// Messages that a transaction or script publishes are replicated in order with its writes.
#[test]
fn messages_of_a_transaction_are_replicated_in_it() {
    let server = debug_server(&DISK_SYNC);
    let mut client = server.client();
    let mut stream = stream(&server);
    for line in ["MULTI", "SET k v", "PUBLISH c m", "SPUBLISH s m", "EXEC"] {
        client.line(line);
    }
    let seen = commands(&mut stream, "EXEC");
    assert_eq!(seen, ["MULTI", "SET k v", "PUBLISH c m", "SPUBLISH s m", "EXEC"]);
    let script = "redis.call('set', KEYS[1], 1) redis.call('publish', 'c', 'm2')";
    client.cmd(&["EVAL", script, "1", "k"]);
    assert_eq!(commands(&mut stream, "EXEC"), ["MULTI", "set k 1", "publish c m2", "EXEC"]);
}

#[test]
fn subscribers_of_a_replica_get_the_messages_of_its_primary() {
    simulate!();
    let primary = debug_server(&[]);
    let port = primary.port().to_string();
    let replica = debug_server(&["--replicaof", &format!("127.0.0.1 {port}")]);
    let mut listener = replica.client();
    wait_until("the link", || listener.info("replication", "master_link_status") == "up");
    listener.cmd(&["SUBSCRIBE", "c"]);
    let mut client = primary.client();
    for line in ["PUBLISH c one", "MULTI", "PUBLISH c two", "EXEC"] {
        client.line(line);
    }
    client.cmd(&["EVAL", "return redis.call('publish', 'c', 'three')", "0"]);
    for message in ["one", "two", "three"] {
        assert_eq!(text_of(&listener.reply()), format!("message c {message}"));
    }
}

/// Expired keys that a scan finds are deleted one by one, without MULTI.
#[test]
fn a_scan_replicates_the_deletion_of_expired_keys() {
    let server = debug_server(&DISK_SYNC);
    let mut client = server.client();
    client.cmd(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
    let mut stream = stream(&server);
    // In a database of 64 shards some shard has several of them.
    for n in 0..200 {
        client.cmd(&["SET", &format!("gone{n}"), "v", "PX", "1"]);
    }
    wait_until("their time", || {
        let mut cursor = "0".to_owned();
        let mut found = 0;
        loop {
            let Value::Array(reply) = client.cmd(&["SCAN", &cursor, "COUNT", "100"]) else {
                panic!("no array")
            };
            cursor = text_of(&reply[0]);
            found += text_of(&reply[1]).len();
            if cursor == "0" {
                break;
            }
        }
        found == 0
    });
    assert_eq!(client.integer("DBSIZE"), 0);
    client.cmd(&["SET", "end", "v"]);
    let seen = commands(&mut stream, "SET end");
    assert_eq!(seen.iter().filter(|line| line.starts_with("DEL gone")).count(), 200);
    assert!(!seen.iter().any(|line| line == "MULTI"), "{seen:?}");
}

#[test]
fn debug_can_withhold_writes_and_replicate_any_command() {
    simulate!();
    let server = debug_server(&[&DISK_SYNC[..], &["--appendonly", "yes"]].concat());
    let mut client = server.client();
    let mut stream = stream(&server);
    assert_eq!(reply_text(&mut client, &["DEBUG", "REPLICATE", "no-such-command", "x"]), "OK");
    assert_eq!(commands(&mut stream, "no-such-command"), ["no-such-command x"]);
    client.cmd(&["DEBUG", "AOF-FLUSH-SLEEP", "300000"]);
    let began = Instant::now();
    client.cmd(&["SET", "k", "v"]);
    assert!(began.elapsed().as_millis() >= 300);
    client.cmd(&["DEBUG", "AOF-FLUSH-SLEEP", "0"]);
}

#[test]
fn an_expired_key_is_deleted_before_the_command_that_finds_it() {
    simulate!();
    let server = debug_server(&DISK_SYNC);
    let mut client = server.client();
    client.line("DEBUG SET-ACTIVE-EXPIRE 0");
    client.line("MSET a 3 b 0");
    client.line("SET d x PX 1");
    let mut stream = stream(&server);
    ochre_testkit::time::sleep(std::time::Duration::from_millis(3));

    for line in ["MULTI", "DEL b", "BITOP DIFF d a b", "EXEC"] {
        client.line(line);
    }
    assert_eq!(commands(&mut stream, "EXEC"), ["MULTI", "DEL b", "DEL d", "SET d 3", "EXEC"]);
}
