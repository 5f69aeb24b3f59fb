//! Data files that a start would ignore, writes that it cannot replay, and a second server on one AOF.

use std::fs;
use std::path::Path;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, TempDir};

use super::loading::try_start;
use crate::support::has_complete_aof;

const AOF: [&str; 2] = ["--appendonly", "yes"];
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

fn write(client: &mut Client, keys: std::ops::Range<u32>) {
    for n in keys {
        client.ok(&format!("SET key:{n} v"));
    }
}

fn keys(server: &Server) -> i64 {
    server.client().integer("DBSIZE")
}

/// The log of a start that must fail.
pub(crate) fn refusal(dir: &Path, options: &[&str]) -> String {
    let (code, log) = try_start(dir, options);
    assert_eq!(code, Some(1), "{log}");
    log
}

/// A directory whose snapshot has one key, and whose AOF has 51.
fn aof_ahead_of_snapshot() -> TempDir {
    let dir = TempDir::new("aof-ahead");
    let mut server = dir.server(&AOF);
    let mut client = server.client();
    write(&mut client, 0..1);
    client.ok("SAVE");
    write(&mut client, 1..51);
    server.kill();
    dir
}

fn switch_on(server: &Server) {
    let mut client = server.client();
    client.ok("CONFIG SET appendonly yes");
    wait_until("the AOF is complete", || has_complete_aof(&mut client));
}

fn names_with(dir: &Path, part: &str) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.contains(part)).collect()
}

/// Writes an AOF as Redis does, without a lineage.
fn write_aof_of_redis(dir: &TempDir, commands: &[&str]) {
    let encode = |command: &&str| {
        let words = command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len()));
        format!("*{}\r\n{}", command.split(' ').count(), String::from_iter(words))
    };
    fs::create_dir_all(dir.join("appendonlydir")).unwrap();
    let text = String::from_iter(commands.iter().map(encode));
    fs::write(dir.join("appendonlydir/appendonly.aof.1.incr.aof"), text).unwrap();
    fs::write(dir.join(MANIFEST), "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
}

#[test]
fn a_start_without_appendonly_fails_if_the_aof_has_more() {
    let dir = aof_ahead_of_snapshot();
    assert!(refusal(dir.path(), &[]).contains("set 'appendonly yes'"));
    fs::remove_file(dir.join("dump.rdb")).unwrap();
    assert!(refusal(dir.path(), &[]).contains("set 'appendonly yes'"));
    assert_eq!(keys(&dir.server(&AOF)), 51);

    let dir = TempDir::new("aof-of-redis");
    write_aof_of_redis(&dir, &["SET a 1"]);
    assert!(refusal(dir.path(), &[]).contains("set 'appendonly yes'"));
}

#[test]
fn a_start_fails_if_the_manifest_or_its_last_line_is_lost() {
    let dir = aof_ahead_of_snapshot();
    let manifest = fs::read_to_string(dir.join(MANIFEST)).unwrap();

    fs::remove_file(dir.join(MANIFEST)).unwrap();
    assert!(refusal(dir.path(), &AOF).contains("No manifest lists"));
    refusal(dir.path(), &[]);

    fs::write(dir.join(MANIFEST), &manifest).unwrap();
    let mut server = dir.server(&AOF);
    assert_eq!(keys(&server), 51);
    // The rewrite lists its new incremental file at once, and then waits.
    let mut client = server.client();
    client.ok("CONFIG SET rdb-key-save-delay 100000000");
    client.line("BGREWRITEAOF");
    let second = dir.join("appendonlydir/appendonly.aof.2.incr.aof");
    wait_until("the second file has a write", || {
        client.ok("SET later v");
        fs::read(&second).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("later"))
    });
    server.kill();
    fs::write(dir.join(MANIFEST), &manifest).unwrap();
    assert!(refusal(dir.path(), &AOF).contains("appendonly.aof.2.incr.aof, so this start"));
}

#[test]
fn a_start_on_the_aof_fails_if_the_snapshot_has_more() {
    let dir = TempDir::new("snapshot-ahead");
    let increment = dir.join("appendonlydir/appendonly.aof.1.incr.aof");
    let mut server = dir.server(&AOF);
    let mut client = server.client();
    write(&mut client, 0..1);
    let old = fs::read(&increment).unwrap();
    write(&mut client, 1..51);
    client.ok("SAVE");
    server.kill();

    fs::write(&increment, old).unwrap();
    assert!(refusal(dir.path(), &AOF).contains("dump.rdb has writes that the AOF lacks"));
    fs::rename(dir.join("appendonlydir"), dir.join("away")).unwrap();
    assert_eq!(keys(&dir.server(&AOF)), 51);
}

#[test]
fn a_snapshot_of_other_data_is_kept_once() {
    let other = TempDir::new("other-data");
    let server = other.server(&[]);
    write(&mut server.client(), 100..103);
    server.client().ok("SAVE");
    let restored = fs::read(other.join("dump.rdb")).unwrap();

    let dir = aof_ahead_of_snapshot();
    dir.server(&AOF).kill();
    assert_eq!(names_with(dir.path(), "ignored"), [""; 0], "an ordinary snapshot needs no copy");

    fs::write(dir.join("dump.rdb"), &restored).unwrap();
    dir.server(&AOF).kill();
    let server = dir.server(&AOF);
    assert_eq!(keys(&server), 51);
    server.client().ok("SAVE");
    assert_eq!(names_with(dir.path(), "ignored"), ["dump.rdb.ignored"]);
    assert_eq!(fs::read(dir.join("dump.rdb.ignored")).unwrap(), restored);
}

#[test]
fn an_aof_that_was_switched_off_stops_no_start_and_is_kept() {
    let dir = aof_ahead_of_snapshot();
    let mut server = dir.server(&AOF);
    server.client().ok("CONFIG SET appendonly no");
    server.kill();

    let server = dir.server(&[]);
    assert_eq!(keys(&server), 1);
    switch_on(&server);
    let [copy] = &names_with(&dir.join("appendonlydir"), "ignored")[..] else { panic!("no copy") };
    let copy = dir.join("appendonlydir").join(copy);
    assert_eq!(
        keys(&TempDir::new("reader").server(&["--recover-from", copy.to_str().unwrap()])),
        51
    );
}

#[test]
fn appendonly_can_change_between_restarts() {
    let dir = TempDir::new("off-and-on");
    for (round, options) in [&AOF[..], &[], &[], &AOF, &[]].into_iter().enumerate() {
        let mut server = dir.server(options);
        assert_eq!(keys(&server), round as i64);
        write(&mut server.client(), round as u32..round as u32 + 1);
        server.client().ok("SAVE");
        server.kill();
    }
}

#[test]
fn a_second_server_cannot_write_the_same_aof() {
    let dir = TempDir::new("two-servers");
    let mut first = dir.server(&AOF);
    write(&mut first.client(), 0..21);
    assert!(refusal(dir.path(), &AOF).contains("Another server writes the AOF"));

    let second = dir.server(&["--dbfilename", "second.rdb"]);
    let mut client = second.client();
    assert!(client.shown("CONFIG SET appendonly yes").contains("Another server writes"));
    client.line("BGREWRITEAOF");
    wait_until("the rewrite fails", || second.log().contains("rewrite failed: Another server"));

    let third = dir.server(&["--appendonly", "yes", "--appendfilename", "third.aof"]);
    assert_eq!(keys(&third), 0);
    first.kill();
    assert_eq!(keys(&dir.server(&AOF)), 21);
}

#[test]
fn a_member_does_not_start_without_min_sync_replicas() {
    for fsync in ["always", "everysec"] {
        let dir = TempDir::new("lost-directive");
        let options = ["--appendonly", "yes", "--appendfsync", fsync];
        let mut server = dir.server(&options);
        server.client().ok("CONFIG SET min-sync-replicas 1");
        server.kill();
        assert!(refusal(dir.path(), &options).contains("--min-sync-replicas 0"));

        dir.server(&[&options[..], &["--min-sync-replicas", "0"]].concat()).kill();
        let server = dir.server(&options);
        server.client().ok("CONFIG SET min-sync-replicas 1");
        server.client().ok("CONFIG SET min-sync-replicas 0");
        super::save_format::stop(server);
        dir.server(&options).client().ok("SET k v");
    }
}

#[test]
fn a_write_that_fails_here_stops_the_start_until_it_is_skipped_once() {
    let index = "FT.CREATE i SCHEMA v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 \
                 EF_CONSTRUCTION 5000";
    for write in [index, "SET a 2 NEWER", "NEWER secret-value"] {
        let dir = TempDir::new("failed-write");
        write_aof_of_redis(&dir, &["SET a 1", write, "SET b 2"]);
        let log = refusal(dir.path(), &AOF);
        assert!(log.contains("--skip-unloadable") && !log.contains("secret-value"), "{log}");

        dir.server(&["--appendonly", "yes", "--skip-unloadable"]).kill();
        assert_eq!(names_with(&dir.join("appendonlydir"), "before-skip").len(), 1);
        assert_eq!(keys(&dir.server(&AOF)), 2);
    }
}

#[test]
fn an_error_of_a_script_or_of_the_data_stops_no_start() {
    let dir = TempDir::new("own-errors");
    write_aof_of_redis(&dir, &["SET a x", "EVAL error('no') 0", "LPUSH a 1", "INCR a", "SET b 2"]);
    assert_eq!(keys(&dir.server(&AOF)), 2);
}
