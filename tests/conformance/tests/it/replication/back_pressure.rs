//! `repl-backpressure-size`: writers wait for a slow replica, but not for a stopped one.

use std::time::Duration;

use ochre_testkit::{Client, Server};

use super::replica::ochre;

/// A primary whose replica is dropped when it is 2 MB behind, and that replica.
fn pair(timeout_ms: &str) -> [Server; 2] {
    let primary = ochre(&["--client-output-buffer-limit", "replica 2mb 0 0"]);
    let replica = ochre(&[]);
    replica.client().follow(primary.port());
    replica.client().await_link();

    let mut client = primary.client();
    client.line(&format!("CONFIG SET repl-backpressure-size 200kb sync-timeout {timeout_ms}"));
    client.line("SET first 1");
    assert_eq!(client.integer("WAIT 1 10000"), 1);
    [primary, replica]
}

/// Writes until a reply is missing for half a second.
fn stalled_writer(primary: &Server) -> Client {
    let mut writer = primary.client();
    let has_stalled = (0..300).any(|_| {
        writer.send(&["SET", "key", &"v".repeat(50_000)]);
        writer.reply_within(Duration::from_millis(500)).unwrap().is_none()
    });
    assert!(has_stalled);
    writer
}

#[test]
fn writers_wait_for_a_replica_but_readers_and_sentinels_do_not() {
    simulate!();
    let [primary, replica] = pair("600000");
    let mut client = primary.client();

    for _ in 0..2 {
        replica.client().send(&["DEBUG", "SLEEP", "3"]);
        let mut writer = stalled_writer(&primary);
        assert_eq!(client.integer("STRLEN key"), 50_000);
        assert_eq!(client.integer("PUBLISH __sentinel__:hello x"), 0);

        assert_eq!(writer.reply().error(), None);
        assert_eq!(writer.integer("WAIT 1 10000"), 1);
    }
    assert_eq!(client.info("stats", "sync_full"), "1");
    assert_ne!(client.info("stats", "backpressure_waits"), "0");
}

#[test]
fn writers_go_on_after_the_timeout_without_the_replica_and_without_the_directive() {
    simulate!();
    for (timeout_ms, line) in [
        ("2000", "PING"),
        ("600000", "CLIENT KILL TYPE replica"),
        ("600000", "CONFIG SET repl-backpressure-size 0"),
    ] {
        let [primary, replica] = pair(timeout_ms);
        replica.client().send(&["DEBUG", "SLEEP", "1000"]);
        let mut writer = stalled_writer(&primary);

        primary.client().line(line);
        assert_eq!(writer.reply().error(), None, "{line}");
    }
}

#[test]
fn a_pause_ends_on_time() {
    simulate!();
    let [primary, _replica] = pair("5000");
    let mut client = primary.client();
    for _ in 0..5 {
        client.line("CLIENT PAUSE 10 WRITE");
        client.send(&["SET", "key", "value"]);
        assert!(client.reply_within(Duration::from_millis(40)).unwrap().is_some());
    }
}
