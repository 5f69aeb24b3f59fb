//! Behavior on a full disk, and recovery once space is available: R4.
//!
//! RLIMIT_FSIZE simulates the full disk: writes are truncated and then fail. SIGXFSZ is ignored.
//! Raising the limit simulates freeing space.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Program, Server, TempDir, Value};

/// Timeout for an expected condition.
const TIMEOUT: Duration = Duration::from_secs(30);
/// File size limit while the disk is full, in bytes.
const LIMIT: usize = 256 << 10;
const LIMITED: [&str; 4] =
    ["sh", "-c", "trap '' XFSZ; exec prlimit --fsize=262144: \"$@\"", "limited"];

/// Starts a server on `dir` and waits until it has loaded.
fn start(dir: &TempDir, prefix: &[&str], options: &[&str]) -> Server {
    dir.run_behind(prefix, &Program::Ochre, options)
}

/// Names of files that a save or a rewrite has left behind.
fn leftovers(dir: &TempDir) -> Vec<String> {
    let names = |dir: &Path| {
        let entries = std::fs::read_dir(dir).into_iter().flatten();
        let name = |entry: std::fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        entries.map(|entry| name(entry.unwrap())).collect::<Vec<_>>()
    };
    let all = [names(dir.path()), names(&dir.join("appendonlydir"))].concat();
    all.into_iter().filter(|name| name.starts_with("temp")).collect()
}

fn ok(text: &str) -> Value {
    Value::Status(text.as_bytes().to_vec())
}

fn await_that(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        sleep(Duration::from_millis(5));
    }
}

fn make_room(server: &Server) {
    set_limit(server, "unlimited");
}

fn set_limit(server: &Server, limit: &str) {
    let limit = format!("--fsize={limit}:");
    let pid = server.pid().to_string();
    let status = Command::new("prlimit").args(["--pid", &pid, &limit]).status();
    assert!(status.unwrap().success());
}

/// An incompressible value of about 1 KB, unique to `n`.
fn value(n: usize) -> String {
    (0..128).map(|at| format!("{:08x}", (n * 131 + at).wrapping_mul(0x9E37_79B1) as u32)).collect()
}

/// Sets keys, one after another, until that is refused; returns how many were acknowledged, and the
/// error.
fn fill(client: &mut Client) -> (usize, String) {
    for n in 0..2 * LIMIT / 1024 {
        match client.cmd(&["SET", &format!("key:{n}"), &value(n)]) {
            Value::Error(text) => return (n, String::from_utf8_lossy(&text).into_owned()),
            reply => assert_eq!(reply, ok("OK")),
        }
    }
    panic!("nothing was refused");
}

fn has(client: &mut Client, n: usize) -> bool {
    client.cmd(&["GET", &format!("key:{n}")]) == Value::Bulk(value(n).into_bytes())
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn aof_writes_resume_when_disk_space_is_free() {
    let dir = TempDir::new("full-aof");
    let options = ["--appendonly", "yes", "--appendfsync", "everysec", "--io-threads", "2"];
    let mut server = start(&dir, &LIMITED, &options);
    let mut client = server.client();
    let (count, error) = fill(&mut client);
    assert!(error.starts_with("MISCONF Errors writing to the AOF file: "), "{error}");
    assert!(count > LIMIT / 2048, "{count} keys fit");
    assert_eq!(client.info("persistence", "aof_last_write_status"), "err");
    // For every client, writes are refused and reads are served.
    let mut other = server.client();
    for line in
        ["DEL key:0", "INCR n", "XADD s * f v", "FLUSHALL", "EVAL redis.call('SET','n',1) 0"]
    {
        let reply = other.cmd(&line.split(' ').collect::<Vec<_>>());
        let Value::Error(text) = reply else { panic!("{line}: {reply:?}") };
        assert!(text.windows(7).any(|part| part == b"MISCONF"), "{line}");
    }
    assert!((0..count).all(|n| has(&mut other, n)));
    assert_eq!(other.cmd(&["DBSIZE"]), Value::Integer(count as i64));
    make_room(&server);
    await_that("writes are taken again", || client.cmd(&["SET", "after", "x"]) == ok("OK"));
    await_that("it says so", || client.info("persistence", "aof_last_write_status") == "ok");
    server.kill();
    // All acknowledged writes survive, including those whose disk write was delayed.
    let server = start(&dir, &[], &options);
    let mut client = server.client();
    assert!((0..count).all(|n| has(&mut client, n)));
    assert_eq!(client.cmd(&["DBSIZE"]), Value::Integer(count as i64 + 1));
}

/// Data that could not be written before the cut stays in its own increment, where its database is
/// selected.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_rewrite_on_a_full_disk_changes_nothing() {
    let dir = TempDir::new("full-rewrite");
    let options = ["--appendonly", "yes", "--appendfsync", "everysec"];
    let mut server = start(&dir, &LIMITED, &options);
    let mut client = server.client();
    assert_eq!(client.cmd(&["SELECT", "3"]), ok("OK"));
    let (count, _) = fill(&mut client);
    assert_eq!(client.info("persistence", "aof_last_bgrewrite_status"), "ok");
    client.cmd(&["BGREWRITEAOF"]);
    await_that("it fails", || client.info("persistence", "aof_last_bgrewrite_status") == "err");
    assert_eq!(leftovers(&dir), [""; 0]);
    make_room(&server);
    await_that("writes are taken again", || client.cmd(&["SET", "after", "x"]) == ok("OK"));
    server.kill();
    let server = start(&dir, &[], &options);
    let mut client = server.client();
    assert_eq!(client.cmd(&["DBSIZE"]), Value::Integer(0), "nothing went elsewhere");
    client.cmd(&["SELECT", "3"]);
    assert!((0..count).all(|n| has(&mut client, n)));
    assert_eq!(client.cmd(&["DBSIZE"]), Value::Integer(count as i64 + 1));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn writes_before_the_disk_was_full_are_intact() {
    let dir = TempDir::new("full-kill");
    let options = ["--appendonly", "yes", "--appendfsync", "everysec"];
    let mut server = start(&dir, &LIMITED, &options);
    let (count, _) = fill(&mut server.client());
    server.kill();
    // The kill may fall between a write attempt and its truncation. As in Redis and Valkey, the
    // failed write may have been acknowledged; all others must survive.
    let server = start(&dir, &[], &options);
    let mut client = server.client();
    assert!((0..count - 1).all(|n| has(&mut client, n)));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn appendfsync_always_exits_on_a_full_disk() {
    let dir = TempDir::new("full-always");
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut server = start(&dir, &LIMITED, &options);
    let mut client = server.client();
    let mut count = 0;
    while let Ok(reply) = client.try_cmd(&["SET", &format!("key:{count}"), &value(count)]) {
        assert_eq!(reply, ok("OK"), "what is not on disk is not answered at all");
        count += 1;
    }
    assert_eq!(server.await_exit(), Some(1));
    assert!(server.log().contains("Can't recover from AOF write error"), "{}", server.log());
    let server = start(&dir, &[], &options);
    let mut client = server.client();
    assert!(count > LIMIT / 2048 && (0..count).all(|n| has(&mut client, n)));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_snapshot_that_does_not_fit_leaves_the_old_one() {
    let dir = TempDir::new("full-rdb");
    let mut server = start(&dir, &LIMITED, &["--save", "3600 100000"]);
    let mut client = server.client();
    assert_eq!(client.cmd(&["SET", "k", "v"]), ok("OK"));
    assert_eq!(client.cmd(&["SAVE"]), ok("OK"));
    let old = std::fs::read(dir.join("dump.rdb")).unwrap();
    for n in 0..2 * LIMIT / 1024 {
        assert_eq!(client.cmd(&["SET", &format!("key:{n}"), &value(n)]), ok("OK"));
    }
    client.cmd(&["BGSAVE"]);
    await_that("BGSAVE fails", || client.info("persistence", "rdb_last_bgsave_status") == "err");
    assert!(std::fs::read(dir.join("dump.rdb")).unwrap() == old, "the old file is untouched");
    assert_eq!(leftovers(&dir), [""; 0]);
    let Value::Error(text) = client.cmd(&["SET", "k", "w"]) else { panic!("refused") };
    assert!(text.starts_with(b"MISCONF "), "{}", String::from_utf8_lossy(&text));
    assert!(has(&mut client, 0) && has(&mut client, LIMIT / 1024));
    let Value::Error(_) = client.cmd(&["SAVE"]) else { panic!("SAVE fails, too") };
    assert!(std::fs::read(dir.join("dump.rdb")).unwrap() == old, "the old file is untouched");
    assert_eq!(leftovers(&dir), [""; 0]);
    make_room(&server);
    client.cmd(&["BGSAVE"]);
    await_that("BGSAVE works", || client.info("persistence", "rdb_last_bgsave_status") == "ok");
    assert_eq!(client.cmd(&["SET", "k", "w"]), ok("OK"));
    server.kill();
    let server = start(&dir, &[], &[]);
    let mut client = server.client();
    assert_eq!(client.cmd(&["GET", "k"]), Value::Bulk(b"v".to_vec()));
    assert!((0..2 * LIMIT / 1024).all(|n| has(&mut client, n)));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_rewrite_that_does_not_fit_harms_nothing() {
    let dir = TempDir::new("full-rewrite");
    let options = ["--appendonly", "yes", "--aof-use-rdb-preamble", "yes"];
    let mut server = start(&dir, &LIMITED, &options);
    make_room(&server);
    let mut client = server.client();
    let count = 2 * LIMIT / 1024;
    for n in 0..count {
        assert_eq!(client.cmd(&["SET", &format!("key:{n}"), &value(n)]), ok("OK"));
    }
    // A save syncs the AOF, so no note is left to be written.
    assert_eq!(client.cmd(&["SAVE"]), ok("OK"));
    // The files are larger than the limit already: the next increment is the first that has room.
    set_limit(&server, &LIMIT.to_string());
    for round in 0..2 {
        client.cmd(&["BGREWRITEAOF"]);
        await_that("the rewrite fails", || {
            client.info("persistence", "aof_rewrite_in_progress") == "0"
                && client.info("persistence", "aof_last_bgrewrite_status") == "err"
        });
        assert_eq!(leftovers(&dir), [""; 0]);
        let key = format!("after:{round}");
        await_that("writes go on", || client.cmd(&["SET", &key, "x"]) == ok("OK"));
    }
    make_room(&server);
    client.cmd(&["BGREWRITEAOF"]);
    await_that("the rewrite works", || {
        client.info("persistence", "aof_last_bgrewrite_status") == "ok"
    });
    await_that("it is over", || client.info("persistence", "aof_rewrite_in_progress") == "0");
    client.cmd(&["SET", "last", "x"]);
    server.kill();
    let server = start(&dir, &[], &options);
    let mut client = server.client();
    assert!((0..count).all(|n| has(&mut client, n)));
    assert_eq!(client.cmd(&["EXISTS", "after:0", "after:1", "last"]), Value::Integer(3));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_full_aof_stops_the_shutdown_until_it_is_switched_off() {
    let dir = TempDir::new("full-aof-off");
    let server = start(&dir, &LIMITED, &["--appendonly", "yes"]);
    let mut client = server.client();
    fill(&mut client);
    assert_eq!(client.shown("SHUTDOWN"), "(err) ERR Errors trying to SHUTDOWN. Check logs.");
    assert_eq!(client.shown("CONFIG SET appendonly no"), "OK");
    assert_eq!(client.shown("SET after x"), "OK");
}
