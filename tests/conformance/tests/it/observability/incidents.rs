//! The doctor knows the incidents that refuse no command.

use std::fs::File;
use std::time::Duration;

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, Server, TempDir};

use super::findings;
use crate::replication::replica::ochre;
use crate::support::debug_server;

const AOF: &[&str] = &["--appendonly", "yes"];

/// Waits for a finding with these words, and returns all findings.
fn await_finding(client: &mut Client, words: &str) -> String {
    wait_for(words, || {
        let all = Some(findings(client)).filter(|all| all.contains(words));
        if all.is_none() {
            // Each report costs real time, also while simulated seconds pass.
            sleep(Duration::from_millis(250));
        }
        all
    })
}

#[test]
fn a_replica_is_a_finding_until_it_has_finished_a_synchronization() {
    simulate!();
    let primary = ochre(&["--rdb-key-save-delay", "1000000"]);
    let mut admin = primary.client();
    admin.line("DEBUG POPULATE 1000");
    let replica = ochre(&[]);
    let client = &mut replica.client();
    client.follow(primary.port());
    await_finding(client, "has not finished its synchronization");

    admin.line("CLIENT KILL TYPE replica");
    wait_until("the next attempt", || admin.info("stats", "sync_full") == "2");
    assert!(await_finding(client, "fails to synchronize").contains("action"));

    admin.line("CONFIG SET rdb-key-save-delay 0");
    admin.line("CLIENT KILL TYPE replica");
    client.await_link();
    assert_eq!(findings(client), "");
}

#[test]
fn many_slow_readers_are_a_finding_although_none_is_near_a_limit() {
    let server = Server::ochre(&["--maxmemory", "16mb"]);
    let client = &mut server.client();
    let item = "x".repeat(10_000);
    client.cmd(&[vec!["RPUSH", "q"], vec![item.as_str(); 100]].concat());
    assert_eq!(findings(client), "");

    // The kernel's buffers take a few megabytes from each connection.
    let mut readers = Vec::from_iter((0..8).map(|_| server.client()));
    for reader in &mut readers {
        reader.send_raw(&b"LRANGE q 0 -1\r\n".repeat(12));
    }
    wait_until("the replies exceed maxmemory", || {
        let all = findings(client);
        all.contains("read their replies too slowly") && all.contains("action")
    });
}

#[test]
fn a_large_tracking_table_is_a_finding() {
    let server = Server::ochre(&["--maxmemory", "8mb"]);
    let client = &mut server.client();
    client.line("CLIENT TRACKING ON");
    for batch in 0..100 {
        let names = (0..120).map(|at| format!("{batch}:{at:01000}"));
        client.cmd(&Vec::from_iter(std::iter::once("MGET".to_owned()).chain(names)));
    }
    assert!(await_finding(client, "Lower tracking-table-max-keys").contains("action"));
}

#[test]
fn a_subscriber_that_was_cut_off_is_a_finding() {
    simulate!();
    let server = Server::ochre(&["--client-output-buffer-limit", "pubsub 1mb 0 0"]);
    let client = &mut server.client();
    let mut subscriber = server.client();
    subscriber.line("SUBSCRIBE news");

    let message = "x".repeat(500_000);
    wait_until("it is cut off", || client.cmd(&["PUBLISH", "news", &message]).integer() == Some(0));
    assert!(await_finding(client, "A client was cut off").contains("lost replies or messages"));
}

#[test]
fn the_first_eviction_grows_older() {
    simulate!();
    let server = debug_server(&["--maxmemory-policy", "allkeys-lru"]);
    let client = &mut server.client();
    client.line("DEBUG POPULATE 100");
    // The recorder needs a first reading. This time is simulated.
    sleep(Duration::from_secs(2));

    client.line("CONFIG SET maxmemory 1");
    await_finding(client, "Memory reached maxmemory 5 s ago");
    assert!(client.info("server", "uptime_in_seconds").parse::<i64>().unwrap() < 10);
}

/// Runs commands on a server in `dir`, and shuts it down.
fn run(dir: &TempDir, options: &[&str], commands: &[&str]) {
    let mut server = dir.server(options);
    let mut client = server.client();
    for command in commands {
        assert_eq!(client.shown(command), "OK");
    }
    client.send(&["SHUTDOWN"]);
    assert_eq!(server.await_exit(), Some(0));
}

/// Starts a server with an AOF in `dir`. Returns whether the log and the doctor warn of `dump.rdb`.
fn warns_of_snapshot(dir: &TempDir) -> bool {
    let server = dir.server(AOF);
    let has_finding = findings(&mut server.client()).contains("ignored dump.rdb");
    assert!(server.log().contains("Not loading dump.rdb"));
    assert_eq!(server.log().contains("WARNING: Not loading dump.rdb"), has_finding);
    has_finding
}

#[test]
fn a_restored_snapshot_of_another_server_is_a_finding_beside_an_aof() {
    let [source, dir] = ["source", "restored"].map(TempDir::new);
    run(&source, &[], &["SET k v", "SAVE"]);
    run(&dir, AOF, &["SET other v"]);
    std::fs::rename(source.join("dump.rdb"), dir.join("dump.rdb")).unwrap();
    assert!(warns_of_snapshot(&dir));

    // The advice works, and the snapshot is no finding afterwards.
    std::fs::remove_dir_all(dir.join("appendonlydir")).unwrap();
    assert_eq!(dir.server(AOF).client().integer("DBSIZE"), 1);
    assert!(!warns_of_snapshot(&dir));
}

#[test]
fn an_own_snapshot_is_a_finding_only_if_it_is_old_and_was_copied_back() {
    let dir = TempDir::new("restored");
    run(&dir, &["--appendonly", "yes", "--save", "3600 1"], &["SET k v"]);
    assert!(!warns_of_snapshot(&dir));
    run(&dir, AOF, &["SET k later"]);
    assert!(!warns_of_snapshot(&dir));

    // A copy has a new date. The margin covers the file system's coarse clock.
    let snapshot = File::options().write(true).open(dir.join("dump.rdb")).unwrap();
    let now = File::create(dir.join("now")).unwrap().metadata().unwrap().modified().unwrap();
    snapshot.set_modified(now + Duration::from_secs(2)).unwrap();
    assert!(warns_of_snapshot(&dir));
}
