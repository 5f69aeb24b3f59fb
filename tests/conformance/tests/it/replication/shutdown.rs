//! SHUTDOWN and signals with replicas that lag behind: `shutdown-timeout`, NOW, ABORT; and other
//! conditions that delay shutdown.
//!
//! In most tests the replica is a bare connection, which acknowledges when the test says so.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::Instant;
use ochre_testkit::{Client, Server, Value};

use crate::replication::replica::ochre;

fn primary(timeout: &str) -> Server {
    ochre(&["--shutdown-timeout", timeout, "--repl-ping-replica-period", "3600"])
}

/// A replica that has acknowledged nothing.
fn lagging(primary: &Server) -> Client {
    let mut client = primary.client();
    client.cmd(&["SET", "k", "v"]);
    let mut link = primary.client();
    link.cmd(&["REPLCONF", "capa", "psync2"]);
    link.send(&["PSYNC", "?", "-1"]);
    wait_until("it is a replica", || {
        client
            .find_info("replication", "slave0")
            .is_some_and(|replica| replica.contains("state=online"))
    });
    client.cmd(&["SET", "k", "w"]);
    link
}

fn is_waiting(client: &mut Client) -> bool {
    client.find_info("server", "shutdown_in_milliseconds").is_some()
}

fn begin(primary: &Server) -> (Client, Client) {
    let mut client = primary.client();
    let mut asker = primary.client();
    assert!(!is_waiting(&mut client));
    asker.send(&["SHUTDOWN"]);
    wait_until("it waits", || is_waiting(&mut client));
    (client, asker)
}

#[test]
fn shutdown_pauses_writes_until_replicas_have_caught_up() {
    simulate!();
    let mut primary = primary("3600");
    let mut link = lagging(&primary);
    let (mut client, _asker) = begin(&primary);
    let left: i64 = client.info("server", "shutdown_in_milliseconds").parse().unwrap();
    assert!((3_500_000..=3_600_000).contains(&left), "{left}");
    // Reads are served while writes are paused.
    let mut writer = primary.client();
    writer.send(&["SET", "k", "late"]);
    assert!(matches!(writer.reply_within(Duration::from_millis(300)), Ok(None)));
    assert_eq!(client.shown("GET k"), "\"w\"");
    let end = client.repl_offset();
    link.send(&["REPLCONF", "ACK", &end.to_string()]);
    assert_eq!(primary.await_exit(), Some(0));
    let log = primary.log();
    assert!(log.contains("Waiting for replicas before shutting down."), "{log}");
    assert!(log.contains("1 of 1 replicas are in sync when shutting down."), "{log}");
}

#[test]
fn shutdown_waits_no_longer_than_its_timeout() {
    simulate!();
    let mut primary = primary("1");
    let _link = lagging(&primary);
    let began = Instant::now();
    let (_client, _asker) = begin(&primary);
    assert_eq!(primary.await_exit(), Some(0));
    assert!(began.elapsed() >= Duration::from_millis(900));
    let log = primary.log();
    assert!(log.contains("Lagging replica 127.0.0.1:0 reported offset "), "{log}");
    assert!(log.contains("0 of 1 replicas are in sync when shutting down."), "{log}");
}

#[test]
fn shutdown_abort_ends_the_wait() {
    simulate!();
    let mut primary = primary("3600");
    let mut link = lagging(&primary);
    let (mut client, mut asker) = begin(&primary);
    // A second SHUTDOWN waits with the first, regardless of its options.
    let mut second = primary.client();
    second.send(&["SHUTDOWN", "NOW"]);
    assert!(matches!(second.reply_within(Duration::from_millis(200)), Ok(None)));
    let mut writer = primary.client();
    writer.send(&["SET", "k", "late"]);
    assert!(matches!(writer.reply_within(Duration::from_millis(200)), Ok(None)));
    let mut operator = primary.client();
    // A client blocked in SHUTDOWN cannot be unblocked, but can disconnect.
    let mut gone = primary.client();
    let id = gone.integer("CLIENT ID");
    gone.send(&["SHUTDOWN"]);
    let mut await_blocked = |count: &str| {
        wait_until("so many wait", || client.info("clients", "blocked_clients") == count);
    };
    // The two earlier SHUTDOWN clients and the writer are blocked too.
    await_blocked("4");
    assert_eq!(operator.integer(&format!("CLIENT UNBLOCK {id}")), 0);
    drop(gone);
    await_blocked("3");
    assert_eq!(client.shown("SHUTDOWN ABORT"), "OK");
    const FAILED: &str = "ERR Errors trying to SHUTDOWN. Check logs.";
    for waiting in [&mut asker, &mut second] {
        assert_eq!(waiting.reply(), Value::Error(FAILED.as_bytes().to_vec()));
        assert_eq!(waiting.shown("PING"), "PONG");
    }
    assert_eq!(writer.reply(), Value::Status(b"OK".to_vec()));
    assert!(!is_waiting(&mut client));
    assert_eq!(client.shown("SHUTDOWN ABORT"), "(err) ERR No shutdown in progress.");
    assert_eq!(client.shown("SHUTDOWN ABORT NOW"), "(err) ERR syntax error");
    assert_eq!(client.info("clients", "blocked_clients"), "0");
    assert!(primary.log().contains("Shutdown manually aborted."));
    // NOW does not wait.
    link.send(&["REPLCONF", "ACK", "1"]);
    client.send(&["SHUTDOWN", "NOW"]);
    assert_eq!(primary.await_exit(), Some(0));
}

#[test]
fn a_shutdown_by_signal_also_waits_for_replicas() {
    simulate!();
    for (flags, waits) in [("default", true), ("now", false)] {
        let mut primary = primary("2");
        let _link = lagging(&primary);
        primary.client().cmd(&["CONFIG", "SET", "shutdown-on-sigterm", flags]);
        primary.signal("-TERM");
        assert_eq!(primary.await_exit(), Some(0));
        let log = primary.log();
        assert_eq!(log.contains("Waiting for replicas"), waits, "{log}");
        assert!(log.contains("0 of 1 replicas are in sync"), "{log}");
    }
}

#[test]
fn a_failed_final_save_keeps_the_server_running() {
    simulate!();
    let mut primary = primary("1");
    let _link = lagging(&primary);
    let mut client = primary.client();
    // A directory of that name cannot be replaced by a file.
    std::fs::create_dir_all(primary.dir().join("dump.rdb/taken")).unwrap();
    let reply = client.shown("SHUTDOWN SAVE");
    assert_eq!(reply, "(err) ERR Errors trying to SHUTDOWN. Check logs.");
    assert_eq!(client.shown("SET k x"), "OK");
    client.send(&["SHUTDOWN", "SAVE", "FORCE", "NOW"]);
    assert_eq!(primary.await_exit(), Some(0));
}

#[test]
fn a_real_replica_has_every_acknowledged_write() {
    let mut primary = primary("60");
    let replica = ochre(&[]);
    let mut theirs = replica.client();
    theirs.follow(primary.port());
    theirs.await_link();
    let mut client = primary.client();
    for n in 0..5000 {
        client.send(&["SET", &format!("k{n}"), "v"]);
    }
    for _ in 0..5000 {
        client.reply();
    }
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(primary.await_exit(), Some(0));
    assert!(primary.log().contains("1 of 1 replicas are in sync"));
    assert_eq!(theirs.shown("DBSIZE"), "(int) 5000");
}

/// After the AOF is enabled, acknowledged writes are not on disk until its first files exist.
#[test]
fn the_server_does_not_exit_before_its_first_aof_is_written() {
    let mut server = ochre(&["--rdb-key-save-delay", "100000"]);
    let mut client = server.client();
    for n in 0..100 {
        client.cmd(&["SET", &format!("k{n}"), "v"]);
    }
    assert_eq!(client.shown("CONFIG SET appendonly yes"), "OK");
    wait_until("the rewrite is under way", || {
        client.info("persistence", "aof_rewrite_in_progress") == "1"
    });
    assert_eq!(client.shown("SHUTDOWN"), "(err) ERR Errors trying to SHUTDOWN. Check logs.");
    assert_eq!(client.shown("PING"), "PONG");
    client.send(&["SHUTDOWN", "NOSAVE", "FORCE"]);
    assert_eq!(server.await_exit(), Some(0));
    assert!(server.log().contains("Writing initial AOF, can't exit."));
}

/// The replica's shutdown waits for a replica of its own, and a snapshot arrives meanwhile.
#[test]
fn a_replica_that_shuts_down_keeps_its_data_in_place_of_a_new_snapshot() {
    simulate!();
    let primary = ochre(&[]);
    let mut replica = ochre(&["--save", "3600 1", "--shutdown-timeout", "5"]);
    let last = ochre(&[]);
    let [mut ours, mut theirs] = [primary.client(), replica.client()];
    for (client, source) in [(&mut theirs, &primary), (&mut last.client(), &replica)] {
        client.follow(source.port());
        client.await_link();
    }

    last.client().send(&["DEBUG", "SLEEP", "1000"]);
    ours.line("SET kept 1");
    assert_eq!(ours.integer("WAIT 1 0"), 1);
    theirs.line("CONFIG SET key-load-delay 10000000");
    replica.signal("-TERM");
    wait_until("it waits", || replica.log().contains("Waiting for replicas"));

    ours.line("DEBUG CHANGE-REPL-ID");
    ours.line("CLIENT KILL TYPE replica");
    assert_eq!(replica.await_exit(), Some(0));
    assert!(ours.stat("sync_full") > 1);
    assert!(replica.log().contains("Saving the final RDB snapshot"));
}
