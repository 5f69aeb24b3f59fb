//! Administrative commands that overlap with one another or with writes: R4, R5.

use std::time::Duration;

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, Server, TempDir};

use crate::replication::replica::ochre;

const AOF: [&str; 4] = ["--appendonly", "yes", "--io-threads", "4"];

fn await_info(client: &mut Client, field: &str, value: &str) {
    wait_until(field, || client.info("persistence", field) == value);
}

fn shut_down(server: &mut Server) {
    // SHUTDOWN is refused while the first AOF is being written.
    let mut client = server.client();
    wait_for("the server exits", || client.try_cmd(&["SHUTDOWN"]).err());
    assert_eq!(server.await_exit(), Some(0));
}

/// A server whose first AOF takes 100 seconds to write.
fn with_unfinished_aof(dir: &TempDir) -> (Server, Client) {
    let server = dir.server(&["--appendfsync", "always"]);
    let mut client = server.client();
    client.line("DEBUG POPULATE 1000");
    client.line("CONFIG SET rdb-key-save-delay 100000");
    assert_eq!(client.shown("CONFIG SET appendonly yes"), "OK");
    let increment = dir.join("appendonlydir/appendonly.aof.1.incr.aof");
    wait_for("writes are appended", || {
        client.line("INCR n");
        std::fs::metadata(&increment).ok().filter(|file| file.len() > 0)
    });
    (server, client)
}

#[test]
fn a_write_during_a_slow_promotion_is_logged() {
    simulate!();
    let dir = TempDir::new("promotion");
    let primary = ochre(&[]);
    let mut replica = dir.server(&AOF);
    let [mut admin, mut reader, mut writer] = [(); 3].map(|()| replica.client());
    admin.follow(primary.port());
    admin.await_link();
    let mut source = primary.client();
    source.line("SETRANGE a 5000 x");
    assert!(source.shown("WAITAOF 0 1 20000").ends_with("(int) 1]"));
    // The link waits for this transaction's lock, and the promotion waits for the link.
    for command in [&["MULTI"][..], &["LCS", "a", "a", "LEN"], &["PING"], &["EXEC"]] {
        reader.send(command);
    }
    sleep(Duration::from_millis(20));
    source.line("DEL a");
    sleep(Duration::from_millis(20));
    admin.send(&["REPLICAOF", "NO", "ONE"]);
    wait_for("a write is accepted", || writer.line("INCR n").integer());
    admin.reply();
    replica.kill();
    assert_eq!(dir.server(&AOF).client().shown("GET n"), "\"1\"");
}

#[test]
fn a_shutdown_right_after_a_full_synchronization_keeps_all_writes() {
    simulate!();
    let dir = TempDir::new("synchronized");
    let primary = ochre(&[]);
    primary.client().line("SET old 1");
    let mut replica = dir.server(&AOF);
    let mut client = replica.client();
    client.follow(primary.port());
    client.await_link();
    client.line("REPLICAOF NO ONE");
    assert_eq!(client.shown("SET new 1"), "OK");
    shut_down(&mut replica);
    assert_eq!(dir.server(&AOF).client().integer("EXISTS old new"), 2);
}

#[test]
fn the_aof_can_be_switched_off_in_and_beside_a_transaction() {
    simulate!();
    let server = ochre(&AOF);
    let mut admin = server.client();
    let mut other = server.client();
    for line in ["MULTI", "SET a 1", "CONFIG SET appendonly no", "EXEC"] {
        assert_eq!(admin.line(line).error(), None);
    }
    for value in ["yes", "no"].repeat(20) {
        for line in ["MULTI", "SETRANGE a 500 x", "LCS a a LEN", "INFO"] {
            other.line(line);
        }
        other.send(&["EXEC"]);
        assert_eq!(admin.shown(&format!("CONFIG SET appendonly {value}")), "OK");
        assert_eq!(other.reply().error(), None);
    }
    await_info(&mut admin, "aof_rewrite_in_progress", "0");
}

#[test]
fn waitaof_acknowledges_nothing_before_the_first_aof_is_complete() {
    simulate!();
    let dir = TempDir::new("first-aof");
    let (mut server, mut client) = with_unfinished_aof(&dir);
    assert_eq!(client.shown("WAITAOF 1 0 100"), "[(int) 0, (int) 0]");
    assert!(client.shown("BGSAVE CANCEL").contains("not in progress"));
    client.line("CONFIG SET rdb-key-save-delay 0");
    assert_eq!(client.shown("WAITAOF 1 0 0"), "[(int) 1, (int) 0]");
    server.kill();
    assert_eq!(dir.server(&AOF).client().integer("DBSIZE"), 1001);
}

#[test]
fn the_commands_of_an_unfinished_aof_never_come_back() {
    simulate!();
    let dir = TempDir::new("unfinished-aof");
    with_unfinished_aof(&dir).0.kill();
    for starts in 1..=2 {
        let mut server = dir.server(&AOF);
        assert_eq!(server.client().integer("INCR n"), starts);
        server.kill();
    }
}

#[test]
fn a_second_shutdown_lets_no_write_past_the_final_save() {
    simulate!();
    let dir = TempDir::new("second-shutdown");
    let mut server = dir.server(&["--save", "3600 1", "--io-threads", "4"]);
    let [mut first, mut second, mut writer] = [(); 3].map(|()| server.client());
    first.line("DEBUG POPULATE 100");
    first.line("CONFIG SET rdb-key-save-delay 20000");
    first.send(&["SHUTDOWN"]);
    wait_until("the save begins", || server.log().contains("Saving the final"));
    second.send(&["SHUTDOWN"]);
    sleep(Duration::from_millis(300));
    assert!(!writer.try_cmd(&["SHUTDOWN", "ABORT"]).is_ok_and(|reply| reply.error().is_none()));
    assert!(writer.try_cmd(&["SET", "late", "1"]).is_err());
    assert_eq!(server.await_exit(), Some(0));
    assert_eq!(dir.server(&[]).client().integer("DBSIZE"), 100);
}

#[test]
fn nosave_ends_a_final_save_that_takes_too_long() {
    let mut server = ochre(&["--save", "3600 1", "--io-threads", "2"]);
    let mut client = server.client();
    let mut script = server.client();
    client.line("CONFIG SET busy-reply-threshold 10");
    script.send(&["EVAL", "redis.call('SET', 'a', 1) while true do end", "0"]);
    wait_for("the script is busy", || client.line("PING").error().map(drop));
    server.signal("-TERM");
    wait_until("the save begins", || server.log().contains("Saving the final"));
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(server.await_exit(), Some(0));
}

#[test]
fn an_interrupted_full_synchronization_leaves_the_files_alone() {
    simulate!();
    for files in [["--appendonly", "yes"], ["--save", "1 1"]] {
        let dir = TempDir::new("interrupted");
        let mut primary = ochre(&[]);
        primary.client().line("DEBUG POPULATE 20000 key 1000");
        primary.client().line("CONFIG SET rdbcompression no");
        let mut replica = dir.server(&files);
        let mut client = replica.client();
        client.line("CONFIG SET repl-diskless-load flush-before-load key-load-delay 50");
        primary.client().line("CONFIG SET rdb-key-save-delay 500");
        client.line("SET old 1");
        wait_until("the data is saved", || client.line("SAVE").error().is_none());
        client.follow(primary.port());
        await_info(&mut client, "loading", "1");
        primary.kill();
        await_info(&mut client, "loading", "0");
        // The periodic work runs once a second.
        sleep(Duration::from_millis(1200));
        client.line("SAVE");
        shut_down(&mut replica);
        assert_eq!(dir.server(&files).client().shown("KEYS *"), "[\"old\"]");
    }
}

#[test]
fn a_full_synchronization_does_not_cancel_the_final_save() {
    simulate!();
    let primary = ochre(&["--repl-diskless-sync-delay", "1"]);
    let mut replica = ochre(&["--save", "3600 1", "--rdb-key-save-delay", "25000"]);
    let mut client = replica.client();
    client.line("DEBUG POPULATE 100");
    client.follow(primary.port());
    wait_until("the link is made", || replica.log().contains("sync started"));
    assert!(client.try_cmd(&["SHUTDOWN"]).is_err());
    assert_eq!(replica.await_exit(), Some(0));
}

#[test]
fn a_change_of_dir_does_not_leave_the_aof_behind() {
    simulate!();
    let old = TempDir::new("old-dir");
    let new = TempDir::new("new-dir");
    let mut server = old.server(&["--appendonly", "yes", "--enable-protected-configs", "yes"]);
    let mut client = server.client();
    client.line("INCR n");
    let change = format!("CONFIG SET dir '{}'", new.path().display());
    assert!(client.shown(&change).contains("Set appendonly to no first"));
    for line in ["CONFIG SET appendonly no", &change, "CONFIG SET appendonly yes"] {
        assert_eq!(client.shown(line), "OK");
    }
    client.line("INCR n");
    shut_down(&mut server);
    assert_eq!(new.server(&AOF).client().integer("INCR n"), 3);
}

#[test]
fn a_promotion_saves_the_writes_of_a_writable_replica() {
    simulate!();
    let dir = TempDir::new("writable");
    let primary = ochre(&[]);
    let mut replica = dir.server(&["--appendonly", "yes", "--replica-read-only", "no"]);
    let mut client = replica.client();
    client.follow(primary.port());
    await_info(&mut client, "aof_rewrites", "1");
    client.line("SET n 100");
    client.line("REPLICAOF NO ONE");
    await_info(&mut client, "aof_rewrite_scheduled", "0");
    await_info(&mut client, "aof_rewrite_in_progress", "0");
    replica.kill();
    assert_eq!(dir.server(&AOF).client().integer("INCR n"), 101);
}

#[test]
fn a_shutdown_writes_the_aof_that_waits_for_a_snapshot() {
    simulate!();
    let dir = TempDir::new("scheduled-aof");
    let mut server = dir.server(&["--rdb-key-save-delay", "20000"]);
    let mut client = server.client();
    client.line("DEBUG POPULATE 100");
    client.send_raw(b"BGSAVE\r\nCONFIG SET appendonly yes\r\nSET late 1\r\nSHUTDOWN\r\n");
    assert_eq!(server.await_exit(), Some(0));
    assert_eq!(dir.server(&AOF).client().integer("DBSIZE"), 101);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn overlapping_slow_commands_starve_neither_a_save_nor_replicaof() {
    let primary = ochre(&[]);
    let server = ochre(&["--io-threads", "1"]);
    std::thread::scope(|scope| {
        // The readers stop when this is dropped, also by a panic.
        let running = std::sync::Arc::new(());
        for n in 0..12 {
            let running = std::sync::Arc::downgrade(&running);
            let mut reader = server.client();
            reader.line(&format!("SETRANGE k{n} {} x", 2000 + 50 * n));
            scope.spawn(move || {
                while running.strong_count() > 0 {
                    reader.line(&format!("LCS k{n} k{n} LEN"));
                }
            });
        }
        let mut client = server.client();
        assert_eq!(client.shown("SAVE"), "OK");
        client.follow(primary.port());
        client.await_link();
    });
}
