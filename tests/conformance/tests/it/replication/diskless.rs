//! Full synchronisations without a file: `repl-diskless-sync` and similar on a primary,
//! `repl-diskless-load swapdb` on a replica, and disk failures on a replica.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::Instant;
use ochre_testkit::{Client, Program, Server, Value};

use crate::replication::replica::{same, write};

/// Starts an Ochre primary with diskless sync and a delay of `delay` seconds.
fn primary(delay: &str, options: &[&str]) -> Server {
    let mut all = vec!["--enable-debug-command", "yes", "--repl-diskless-sync-delay", delay];
    all.extend_from_slice(options);
    Server::ochre(&all)
}

fn replica(program: &Program, options: &[&str]) -> Server {
    let mut all = vec!["--enable-debug-command", "yes"];
    all.extend_from_slice(options);
    Server::start(program, &all)
}

/// The state of the first replica.
fn state(client: &mut Client) -> String {
    let line = client.info("replication", "slave0");
    let state = line.split(',').find_map(|part| part.strip_prefix("state="));
    state.unwrap_or_default().to_owned()
}

/// Writes a few megabytes of incompressible data.
fn fill(client: &mut Client, keys: usize) {
    for n in 0..keys {
        let value: String =
            (0..125).map(|i| format!("{:08x}", (n * 977 + i) * 2_654_435)).collect();
        client.send(&["SET", &format!("filler:{n}"), &value]);
    }
    for _ in 0..keys {
        client.reply();
    }
}

/// Opens a fake replica connection that announces `capa` and requests a full sync.
fn bare(primary: &Server, capa: &[&str]) -> Client {
    let mut link = primary.client();
    for word in capa {
        assert_eq!(link.shown(&format!("REPLCONF capa {word}")), "OK");
    }
    // Replicas that want the same format share a snapshot.
    assert_eq!(link.shown("REPLCONF version 9.1.2"), "OK");
    link.send(&["PSYNC", "?", "-1"]);
    link
}

/// Reads the next non-empty line.
fn line(link: &mut Client) -> String {
    let mut text = String::new();
    loop {
        match link.raw(1)[0] {
            b'\n' if text.trim().is_empty() => text.clear(),
            b'\n' => return text.trim_end().to_owned(),
            byte => text.push(char::from(byte)),
        }
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis_and_valkey_load_a_diskless_snapshot() {
    let primary = primary("0", &["--compat", "redis-7.0"]);
    let mut client = primary.client();
    write(&mut client, 1, 2000);
    fill(&mut client, 3000);
    // Dual-channel replication is offered but not used.
    let programs = [
        (Program::Redis7, &[][..]),
        (Program::Redis7, &["--repl-diskless-load", "swapdb"]),
        (Program::Valkey9, &["--dual-channel-replication-enabled", "yes"]),
        (Program::Redis8, &["--repl-rdb-channel", "yes", "--repl-diskless-load", "on-empty-db"]),
        (Program::Ochre, &[]),
    ];
    for (program, options) in programs {
        let server = replica(&program, options);
        let mut theirs = server.client();
        let before = client.stat("sync_full");
        theirs.follow(primary.port());
        write(&mut client, 2, 500);
        theirs.await_link();
        write(&mut client, 3, 100);
        same(&mut client, &mut [&mut theirs]);
        assert_eq!(client.stat("sync_full"), before + 1, "{}", program.name());
    }
    let log = primary.log();
    assert!(log.contains("Starting BGSAVE for SYNC with target: replicas sockets"), "{log}");
    assert!(log.contains("Waiting for REPLCONF ACK from replica to enable streaming"), "{log}");
    assert!(!log.contains("target: disk"), "{log}");
}

#[test]
fn a_diskless_snapshot_ends_with_its_eof_mark_and_commands_wait_for_an_ack() {
    simulate!();
    let primary = primary("0", &[]);
    let mut client = primary.client();
    fill(&mut client, 500);
    let mut link = bare(&primary, &["eof", "psync2"]);
    let answer = line(&mut link);
    assert!(answer.starts_with("+FULLRESYNC "), "{answer}");
    let offset: i64 = answer.rsplit(' ').next().unwrap().parse().unwrap();
    let announced = line(&mut link);
    let mark = announced.strip_prefix("$EOF:").expect("a stream").as_bytes().to_vec();
    assert_eq!(mark.len(), 40);
    client.cmd(&["SET", "after", "the cut"]);
    let mut payload = Vec::new();
    while !payload.ends_with(&mark) {
        payload.extend(link.raw(1));
    }
    assert!(payload.starts_with(b"REDIS") || payload.starts_with(b"VALKEY"));
    wait_until("it counts as online", || state(&mut client) == "online");
    // The stream is withheld until the replica acknowledges the snapshot.
    let early = link.reply_within(Duration::from_millis(300));
    assert!(matches!(early, Ok(None)), "{early:?}");
    link.send(&["REPLCONF", "ACK", &offset.to_string()]);
    let first = link.reply();
    let select = Value::Array(vec![Value::Bulk(b"SELECT".to_vec()), Value::Bulk(b"0".to_vec())]);
    assert_eq!(first, select);
    assert!(matches!(link.reply(), Value::Array(words) if words.len() == 3));
}

#[test]
fn a_write_from_before_the_first_replica_is_confirmed_only_by_an_acknowledgement() {
    simulate!();
    let primary = primary("0", &[]);
    let mut client = primary.client();
    assert_eq!(client.shown("SET early 1"), "OK");
    let mut link = bare(&primary, &["eof", "psync2"]);
    assert!(line(&mut link).ends_with(" 0"));
    wait_until("it counts as online", || state(&mut client) == "online");
    assert_eq!(client.shown("WAIT 1 100"), "(int) 0");

    link.send(&["REPLCONF", "ACK", "0"]);
    assert_eq!(client.shown("WAIT 1 30000"), "(int) 1");
    assert!(client.shown("WAITAOF 0 1 100").ends_with("(int) 0]"));
    link.send(&["REPLCONF", "ACK", "0", "FACK", "0"]);
    assert!(client.shown("WAITAOF 0 1 30000").ends_with("(int) 1]"));
}

#[test]
fn replicas_that_cannot_take_a_stream_get_a_file() {
    let primary = primary("0", &[]);
    let mut client = primary.client();
    fill(&mut client, 100);
    let mut link = bare(&primary, &["psync2"]);
    assert!(line(&mut link).starts_with("+FULLRESYNC "));
    let announced = line(&mut link);
    let bytes: usize = announced.strip_prefix('$').and_then(|n| n.parse().ok()).expect("a size");
    assert!(link.raw(bytes).starts_with(b"REDIS"));
    assert!(primary.log().contains("Starting BGSAVE for SYNC with target: disk"));
    // With diskless sync disabled, all replicas get a file-based snapshot.
    client.cmd(&["CONFIG", "SET", "repl-diskless-sync", "no"]);
    let mut link = bare(&primary, &["eof", "psync2"]);
    assert!(line(&mut link).starts_with("+FULLRESYNC "));
    assert!(!line(&mut link).starts_with("$EOF"));
}

#[test]
fn replicas_that_come_together_share_a_snapshot() {
    simulate!();
    // Three waiting replicas start the transfer despite the one-hour delay.
    let primary = primary("3600", &["--repl-diskless-sync-max-replicas", "3"]);
    let mut client = primary.client();
    write(&mut client, 5, 300);
    let servers: Vec<Server> = (0..3).map(|_| replica(&Program::Ochre, &[])).collect();
    let mut clients: Vec<Client> = servers.iter().map(Server::client).collect();
    for (n, theirs) in clients.iter_mut().enumerate() {
        theirs.follow(primary.port());
        if n < 2 {
            wait_until("it waits", || {
                let count = client.info("replication", "connected_slaves");
                count == (n + 1).to_string()
            });
            assert_eq!(state(&mut client), "wait_bgsave");
            assert_eq!(client.info("persistence", "rdb_bgsave_in_progress"), "0");
        }
    }
    let mut all: Vec<&mut Client> = clients.iter_mut().collect();
    same(&mut client, &mut all);
    let log = primary.log();
    assert_eq!(log.matches("target: replicas sockets").count(), 1, "{log}");
    assert!(log.contains("Delay next BGSAVE for diskless SYNC"), "{log}");
    // The transfer also starts when the delay expires.
    client.cmd(&["CONFIG", "SET", "repl-diskless-sync-delay", "1"]);
    let began = Instant::now();
    let late = replica(&Program::Ochre, &[]);
    let mut theirs = late.client();
    theirs.follow(primary.port());
    theirs.await_link();
    assert!(began.elapsed() >= Duration::from_secs(1));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_replica_that_connects_during_a_transfer_waits_for_the_next() {
    simulate!();
    let primary = primary("0", &["--repl-timeout", "30"]);
    let mut client = primary.client();
    fill(&mut client, 20_000);
    // A replica that does not read stalls the snapshot.
    let mut stalled = bare(&primary, &["eof", "psync2"]);
    assert!(line(&mut stalled).starts_with("+FULLRESYNC "));
    wait_until("a snapshot is under way", || {
        client.info("persistence", "rdb_bgsave_in_progress") == "1"
    });
    let server = replica(&Program::Ochre, &[]);
    let mut theirs = server.client();
    theirs.follow(primary.port());
    wait_until("there are two", || client.info("replication", "connected_slaves") == "2");
    // One snapshot at a time; the server continues meanwhile.
    let refused = client.shown("BGSAVE");
    assert!(refused.contains("in progress"), "{refused}");
    assert!(client.shown("BGREWRITEAOF").contains("scheduled"));
    write(&mut client, 7, 300);
    assert!(!theirs.is_linked());
    drop(stalled);
    same(&mut client, &mut [&mut theirs]);
    assert!(primary.log().contains("all replicas have disconnected"));
    wait_until("the rewrite has run by itself", || {
        client.info("persistence", "aof_rewrite_scheduled") == "0"
    });
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_stalled_replica_is_dropped_and_the_others_get_the_snapshot() {
    simulate!();
    let primary =
        primary("3600", &["--repl-timeout", "3", "--repl-diskless-sync-max-replicas", "2"]);
    let mut client = primary.client();
    fill(&mut client, 20_000);
    let _stalled = bare(&primary, &["eof", "psync2"]);
    let server = replica(&Program::Ochre, &["--repl-timeout", "60"]);
    let mut theirs = server.client();
    theirs.follow(primary.port());
    wait_until("the slow one is dropped", || {
        primary.log().contains("Disconnecting timedout replica (full sync)")
    });
    same(&mut client, &mut [&mut theirs]);
    assert_eq!(primary.log().matches("target: replicas sockets").count(), 1);
}

#[test]
fn a_client_that_wants_no_stream_is_closed_after_its_snapshot() {
    let primary = primary("0", &[]);
    fill(&mut primary.client(), 50);
    let mut link = primary.client();
    link.cmd(&["REPLCONF", "rdb-only", "1"]);
    link.cmd(&["REPLCONF", "capa", "eof"]);
    link.send(&["SYNC"]);
    let all = link.until_closed();
    let start = all.windows(5).position(|part| part == b"$EOF:").expect("a stream") + 5;
    assert!(all.ends_with(&all[start..start + 40]));
}

/// Tests a `swapdb` load over existing data. `is_same` keeps the replication ID.
fn swap(is_same: bool, fails: bool) {
    let primary = primary("0", &["--repl-backlog-size", "65536"]);
    let mut client = primary.client();
    client.cmd(&["SET", "old", "1"]);
    client.cmd(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=l\nredis.register_function('f', function() return 1 end)",
    ]);
    let server = replica(&Program::Ochre, &["--repl-diskless-load", "swapdb"]);
    let mut theirs = server.client();
    theirs.follow(primary.port());
    same(&mut client, &mut [&mut theirs]);
    let mut watcher = server.client();
    if !is_same {
        // Promotion gives the replica a different replication ID.
        theirs.cmd(&["REPLICAOF", "NO", "ONE"]);
        theirs.cmd(&["SET", "own", "1"]);
    }
    // The replica falls behind the backlog. Slow its load enough to observe it, and to detect a
    // broken link at the next once-a-second send.
    theirs.cmd(&["CONFIG", "SET", "key-load-delay", "3000"]);
    theirs.cmd(&["REPLICAOF", "127.0.0.1", "1"]);
    watcher.cmd(&["WATCH", "fresh"]);
    fill(&mut client, 5000);
    client.cmd(&["SET", "fresh", "1"]);
    client.cmd(&["DEL", "old"]);
    theirs.follow(primary.port());
    let field = if is_same { "async_loading" } else { "loading" };
    wait_until("it loads", || theirs.info("persistence", field) == "1");
    let other = if is_same { "loading" } else { "async_loading" };
    assert_eq!(theirs.info("persistence", other), "0");
    let read = theirs.shown("GET old");
    let shown = theirs.shown("BGSAVE");
    assert!(shown.contains("LOADING"), "{shown}");
    if is_same {
        assert_eq!(read, "\"1\"", "the old data is served");
        assert!(theirs.shown("SET x 1").contains("READONLY"));
        assert_eq!(
            theirs.shown("FCALL_RO f 0"),
            "(err) ERR Can not execute a script with write flag using *_ro command."
        );
    } else {
        assert!(read.contains("LOADING"), "{read}");
    }
    if fails {
        client.cmd(&["REPLICAOF", "127.0.0.1", "1"]);
        client.cmd(&["CLIENT", "KILL", "TYPE", "replica"]);
        wait_until("it has given up", || server.log().contains("Discarding temporary DB"));
        wait_until("it loads no more", || theirs.info("persistence", field) == "0");
        assert_eq!(theirs.shown("GET old"), "\"1\"");
        assert_eq!(theirs.shown("GET fresh"), "(nil)");
        assert_eq!(theirs.shown("EXISTS own"), if is_same { "(int) 0" } else { "(int) 1" });
        return;
    }
    theirs.cmd(&["CONFIG", "SET", "key-load-delay", "0"]);
    same(&mut client, &mut [&mut theirs]);
    assert_eq!(theirs.shown("EXISTS old own"), "(int) 0");
    assert_eq!(theirs.shown("GET fresh"), "\"1\"");
    assert!(theirs.shown("FUNCTION LIST").contains("\"f\""));
    // A watched key that came with the new data has changed.
    watcher.cmd(&["MULTI"]);
    watcher.cmd(&["PING"]);
    assert_eq!(watcher.shown("EXEC"), "(nil-array)");
    write(&mut client, 11, 200);
    same(&mut client, &mut [&mut theirs]);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_old_data_is_served_until_the_new_is_there() {
    simulate!();
    swap(true, false);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_of_another_history_is_kept_but_not_served() {
    simulate!();
    swap(false, false);
}

#[test]
fn a_transfer_that_fails_leaves_the_old_data() {
    swap(true, true);
    swap(false, true);
}

/// A replica whose saves fail keeps replicating and reports the error.
#[test]
fn a_replica_that_cannot_write_to_its_disk_keeps_replicating() {
    let primary = primary("0", &[]);
    let server = Server::ochre(&["--save", "3600 100000"]);
    let mut theirs = server.client();
    theirs.follow(primary.port());
    theirs.await_link();
    // A directory cannot be replaced by a file.
    std::fs::remove_file(server.dir().join("dump.rdb")).unwrap();
    std::fs::create_dir(server.dir().join("dump.rdb")).unwrap();
    theirs.cmd(&["BGSAVE"]);
    wait_until("the snapshot has failed", || {
        theirs.info("persistence", "rdb_last_bgsave_status") == "err"
    });
    primary.client().cmd(&["SET", "k", "v"]);
    wait_until("it has it", || theirs.shown("GET k") == "\"v\"");
    let text = "Replica is applying a command even though it is unable to write to disk.";
    assert!(server.log().contains(text), "{}", server.log());
    let shown = theirs.info("replication", "replica_disk_error");
    assert_eq!(shown, "the last snapshot failed");
    // The replica's own clients get the error, once it is made writable.
    theirs.cmd(&["CONFIG", "SET", "replica-read-only", "no"]);
    assert!(theirs.shown("SET k w").contains("MISCONF"));
    theirs.cmd(&["REPLICAOF", "NO", "ONE"]);
    assert!(server.log().contains("but it could not save its data"), "{}", server.log());
}

/// A replica's data is on disk as soon as its first synchronization completes.
#[test]
fn a_replica_that_was_killed_after_its_first_synchronisation_has_the_data() {
    simulate!();
    let primary = primary("0", &[]);
    primary.client().cmd(&["SET", "k", "v"]);
    for mode in ["disabled", "on-empty-db"] {
        let dir = ochre_testkit::TempDir::new("first-sync");
        let options = ["--save", "3600 100000", "--repl-diskless-load", mode];
        let mut server = dir.server(&options);
        let mut theirs = server.client();
        theirs.follow(primary.port());
        theirs.await_link();
        wait_until("it is on disk", || dir.join("dump.rdb").exists());
        server.kill();
        let server = dir.server(&options);
        assert_eq!(server.client().shown("GET k"), "\"v\"", "{mode}");
    }
}

/// With `rdb-del-sync-files` and no persistence, the received snapshot is deleted.
#[test]
fn the_snapshot_of_a_sync_is_removed_if_persistence_is_off() {
    simulate!();
    let primary = primary("0", &[]);
    primary.client().cmd(&["SET", "k", "v"]);
    for (options, is_kept) in [
        (&["--rdb-del-sync-files", "yes"][..], false),
        (&["--rdb-del-sync-files", "no"], true),
        (&["--rdb-del-sync-files", "yes", "--save", "3600 100000"], true),
    ] {
        let server = replica(&Program::Ochre, options);
        let mut theirs = server.client();
        theirs.follow(primary.port());
        theirs.await_link();
        assert_eq!(theirs.shown("GET k"), "\"v\"");
        let files = std::fs::read_dir(server.dir()).unwrap();
        let names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
        let snapshots = names.iter().filter(|name| name.to_string_lossy().ends_with(".rdb"));
        assert_eq!(snapshots.count(), usize::from(is_kept), "{options:?}: {names:?}");
    }
}
