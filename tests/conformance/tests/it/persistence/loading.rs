//! Replies, INFO and shutdown during loading, and the data afterwards: R4.4.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ochre_testkit::raw::wait_for;
use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Program, TempDir, Value, free_port};

use crate::seed;
use crate::support::debug_server;

/// The error during loading.
const LOADING: &str = "(err) LOADING Redis is loading the dataset in memory";
/// Options that stall loading until the test removes the delay.
const FOREVER: [&str; 2] = ["--key-load-delay", "100000000"];

fn dump(dir: &TempDir) -> PathBuf {
    dir.join("dump.rdb")
}

/// Writes values of every type, with enough keys to occupy all loader threads.
fn fill(client: &mut Client) {
    for line in [
        "SET text hello",
        "SETEX expires 10000 soon",
        "RPUSH list a b 1 2",
        "SADD set a b c",
        "HSET hash f v",
        "ZADD zset 1 a 2.5 b",
        "XADD stream 1-1 f v",
        "SELECT 5",
        "SET elsewhere x",
        "SELECT 0",
        "DEBUG POPULATE 20000 key 20",
    ] {
        let reply = client.line(line);
        assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
    }
}

/// Waits until a condition holds; a loaded machine may take its time.
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "{what}");
        sleep(Duration::from_millis(2));
    }
}

/// Removes the load delay and waits until loading completes.
fn finish_loading(client: &mut Client) {
    assert_eq!(client.shown("CONFIG SET key-load-delay 0"), "OK");
    until("it loads", || client.shown("PING") == "PONG");
}

/// Saves a populated snapshot in `dir`, and returns the data's digest.
fn saved(dir: &TempDir) -> String {
    let server = dir.start(&[]);
    let mut client = server.client();
    fill(&mut client);
    assert_eq!(client.shown("SAVE"), "OK");
    client.shown("DEBUG DIGEST")
}

#[test]
fn clients_get_loading_until_the_snapshot_is_loaded() {
    simulate!();
    let dir = TempDir::new("loading-rdb");
    let digest = saved(&dir);
    let server = dir.start(&[&FOREVER[..], &["--io-threads", "2"]].concat());
    let mut client = server.client();
    for line in ["PING", "GET text", "SET a b", "KEYS *", "DBSIZE", "SAVE", "EVAL return 0"] {
        let line = if line.starts_with("EVAL") { "EVAL 'return 1' 0" } else { line };
        assert_eq!(client.shown(line), LOADING, "{line}");
    }
    // Authentication and command lookup precede the loading check, as in Redis and Valkey.
    assert!(client.shown("NOSUCH").contains("unknown command"));
    assert!(client.shown("GET").contains("wrong number of arguments"));
    // Commands that need no data are served.
    assert_eq!(client.shown("ECHO x"), "\"x\"");
    assert_eq!(client.shown("MULTI"), "OK");
    assert_eq!(client.shown("GET text"), LOADING);
    assert!(client.shown("EXEC").starts_with("(err) EXECABORT"));
    assert_eq!(client.shown("CONFIG SET appendonly yes"), LOADING);
    assert_eq!(client.shown("CONFIG SET maxmemory 100mb"), "OK");
    assert!(!client.shown("SUBSCRIBE channel").contains("LOADING"));
    let mut client = server.client();
    let bytes = std::fs::metadata(dump(&dir)).unwrap().len();
    for (field, expected) in
        [("loading", "1"), ("async_loading", "0"), ("loading_total_bytes", &bytes.to_string())]
    {
        assert_eq!(client.info("persistence", field), expected, "{field}");
    }
    for field in ["loading_start_time", "loading_loaded_bytes", "loading_eta_seconds"] {
        until(field, || client.info("persistence", field).parse::<u64>().is_ok_and(|n| n > 0));
    }
    until("a size", || client.info("persistence", "loading_rdb_used_mem") != "0");
    assert!(client.info("persistence", "loading_loaded_perc").contains('.'));
    finish_loading(&mut client);
    assert_eq!(client.shown("DEBUG DIGEST"), digest);
    assert_eq!(client.info("persistence", "loading"), "0");
    let Value::Bulk(info) = client.line("INFO persistence") else { panic!("a text") };
    assert!(!String::from_utf8_lossy(&info).contains("loading_start_time"));
    assert_eq!(client.info("persistence", "rdb_last_load_keys_loaded"), "20008");
    for line in [
        "Loading RDB produced by version 8.8.0",
        "RDB age ",
        "RDB memory usage when created ",
        "Done loading RDB, keys loaded: 20008, keys expired: 0.",
        "DB loaded from disk: ",
    ] {
        assert!(server.log().contains(line), "{line}");
    }
}

#[test]
fn the_text_of_the_loading_error_follows_compat() {
    simulate!();
    let dir = TempDir::new("loading-family");
    saved(&dir);
    let server = dir.start(&[&FOREVER[..], &["--compat", "valkey-9"]].concat());
    let told = "(err) LOADING Valkey is loading the dataset in memory";
    let mut client = server.client();
    assert_eq!(client.shown("PING"), told);
    assert_eq!(client.shown("CONFIG SET appendonly yes"), told);
}

#[test]
fn authentication_is_checked_before_the_loading_error() {
    simulate!();
    let dir = TempDir::new("loading-access");
    saved(&dir);
    let server = dir.start(&[&FOREVER[..], &["--requirepass", "secret"]].concat());
    let mut client = server.client();
    assert!(client.shown("GET text").starts_with("(err) NOAUTH"));
    assert_eq!(client.shown("AUTH secret"), "OK");
    assert_eq!(client.shown("GET text"), LOADING);
}

#[test]
fn clients_get_loading_until_the_aof_is_loaded() {
    simulate!();
    let dir = TempDir::new("loading-aof");
    let options = ["--appendonly", "yes"];
    let mut server = dir.start(&options);
    let mut client = server.client();
    fill(&mut client);
    assert!(client.shown("BGREWRITEAOF").contains("started"));
    until("it is rewritten", || client.info("persistence", "aof_rewrite_in_progress") == "0");
    for n in 0..100 {
        client.line(&format!("RPUSH later {n}"));
    }
    let digest = client.shown("DEBUG DIGEST");
    server.kill();
    let server = dir.start(&[&options[..], &FOREVER].concat());
    let mut client = server.client();
    assert_eq!(client.shown("GET text"), LOADING);
    assert_eq!(client.info("persistence", "loading"), "1");
    finish_loading(&mut client);
    assert_eq!(client.shown("DEBUG DIGEST"), digest);
    assert_eq!(client.shown("SET after x"), "OK");
    for line in ["Reading RDB base file", "DB loaded from incr file", "DB loaded from append only"]
    {
        assert!(server.log().contains(line), "{line}");
    }
}

/// An expired key in the AOF base still exists while the following commands are replayed.
#[test]
fn keys_of_the_aof_base_do_not_expire_before_later_commands_are_replayed() {
    let dir = TempDir::new("loading-base");
    let server = dir.start(&[]);
    let mut client = server.client();
    // The key expires after the save but before the load.
    let soon = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() + 4000;
    client.line(&format!("SET k v PXAT {soon}"));
    assert_eq!(client.shown("SAVE"), "OK");
    drop(server);
    let parts = dir.join("appendonlydir");
    std::fs::create_dir(&parts).unwrap();
    std::fs::rename(dump(&dir), parts.join("appendonly.aof.1.base.rdb")).unwrap();
    let commands = "*3\r\n$6\r\nAPPEND\r\n$1\r\nk\r\n$1\r\nw\r\n*2\r\n$7\r\nPERSIST\r\n$1\r\nk\r\n";
    std::fs::write(parts.join("appendonly.aof.1.incr.aof"), commands).unwrap();
    std::fs::write(
        parts.join("appendonly.aof.manifest"),
        "file appendonly.aof.1.base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n",
    )
    .unwrap();
    until("the time has come", || {
        std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() > soon
    });
    let server = dir.start(&["--appendonly", "yes"]);
    let mut client = server.client();
    until("it is loaded", || client.shown("PING") == "PONG");
    assert_eq!(client.shown("GET k"), "\"vw\"");
}

/// A shutdown during loading does not overwrite the file with partial data.
#[test]
fn a_shutdown_during_loading_is_immediate_and_keeps_the_file() {
    simulate!();
    let dir = TempDir::new("loading-end");
    saved(&dir);
    let before = std::fs::read(dump(&dir)).unwrap();
    for how in ["SHUTDOWN", "SHUTDOWN SAVE", "TERM"] {
        let mut server = dir.start(&[&FOREVER[..], &["--save", "3600 1"]].concat());
        match how {
            "TERM" => {
                server.signal("-TERM");
            }
            line => {
                let mut client = server.client();
                client.send(&line.split(' ').collect::<Vec<_>>());
            }
        }
        assert_eq!(server.await_exit(), Some(0), "{how}");
        assert_eq!(std::fs::read(dump(&dir)).unwrap(), before, "{how}");
    }
}

/// Starts a server that is not expected to come up, and returns its exit code and its log; the code
/// is `None` if the server did start.
///
/// The server is a real process, so the test must not run on simulated time.
pub(crate) fn try_start(dir: &Path, options: &[&str]) -> (Option<i32>, String) {
    let log = std::fs::File::create(dir.join("log")).unwrap();
    let port = free_port();
    let mut child = std::process::Command::new(Program::Ochre.find().unwrap())
        .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--dir"])
        .arg(dir)
        .args(options)
        .stderr(log.try_clone().unwrap())
        .stdout(log)
        .spawn()
        .unwrap();
    let read = || std::fs::read_to_string(dir.join("log")).unwrap();
    let mut status = None;
    until("it ends or runs", || {
        status = child.try_wait().unwrap();
        status.is_some() || read().contains("Ready to accept connections")
    });
    // The server loaded the file successfully, so stop it.
    drop(child.kill());
    drop(child.wait());
    (status.map(|status| status.code().unwrap_or(-1)), read())
}

#[test]
fn a_broken_file_prevents_startup_and_is_left_unchanged() {
    let dir = TempDir::new("loading-broken");
    saved(&dir);
    let whole = std::fs::read(dump(&dir)).unwrap();
    let mut changed = whole.clone();
    let at = changed.len() / 2;
    changed[at] ^= 0x10;
    for bytes in [&whole[..whole.len() / 3], &whole[..5], &[][..], &changed] {
        std::fs::write(dump(&dir), bytes).unwrap();
        let (code, log) = try_start(dir.path(), &[]);
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains("Fatal error loading the DB, check server logs. Exiting"), "{log}");
        assert_eq!(std::fs::read(dump(&dir)).unwrap(), bytes);
    }
    std::fs::write(dump(&dir), &whole).unwrap();
    assert_eq!(try_start(dir.path(), &[]).0, None);
}

/// After any single-bit flip in an AOF with an RDB preamble, the server either starts or reports
/// the corruption.
#[test]
fn changed_bits_are_refused_or_harmless() {
    let dir = TempDir::new("loading-bits");
    let options = ["--appendonly", "yes"];
    let mut server = dir.start(&options);
    let mut client = server.client();
    fill(&mut client);
    client.line("DEBUG POPULATE 10 base");
    server.kill();
    let parts = dir.join("appendonlydir");
    let mut rng = ochre_base::rng::Rng::new(seed());
    for name in ["appendonly.aof.1.base.rdb", "appendonly.aof.1.incr.aof"] {
        let path = parts.join(name);
        let whole = std::fs::read(&path).unwrap();
        for _ in 0..12 {
            let mut changed = whole.clone();
            let at = rng.below(changed.len().min(2000) as u64) as usize;
            changed[at] ^= 1 << rng.below(8);
            std::fs::write(&path, &changed).unwrap();
            let (code, log) = try_start(dir.path(), &options);
            assert!(matches!(code, None | Some(1)), "byte {at} of {name}: {code:?} {log}");
        }
        std::fs::write(&path, &whole).unwrap();
    }
}

/// Empty collections are skipped during loading, and their keys are logged.
#[test]
fn keys_without_elements_are_named_in_the_log() {
    let dir = std::env::temp_dir().join(format!("ochre-empty-keys-{}", std::process::id()));
    drop(std::fs::remove_dir_all(&dir));
    std::fs::create_dir_all(&dir).unwrap();
    // Database 0; an empty set and an empty hash; the end, without a checksum.
    let file = b"REDIS0009\xFE\0\x02\x05a_set\0\x04\x06a_hash\0\xFF\0\0\0\0\0\0\0\0";
    std::fs::write(dir.join("dump.rdb"), file).unwrap();
    let server = debug_server(&["--dir", dir.to_str().unwrap()]);
    let log = wait_for("the file to be loaded", || {
        let log = server.log();
        log.contains("Done loading RDB").then_some(log)
    });
    for words in
        ["skipping empty key: a_set", "skipping empty key: a_hash", "empty keys skipped: 2"]
    {
        assert!(log.contains(words), "{words}: {log}");
    }
    drop(server);
    drop(std::fs::remove_dir_all(&dir));
}
