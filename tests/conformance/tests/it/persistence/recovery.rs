//! Point-in-time recovery: listing destructive commands, dry runs, recovery and preservation of the
//! original files: R4.6.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Program, Server, TempDir};

const AOF: [&str; 4] = ["--appendonly", "yes", "--aof-timestamp-enabled", "yes"];

/// The directory of a server that can recover.
struct Recovery(TempDir);

impl Recovery {
    fn new(name: &str) -> Self {
        Self(TempDir::new(&format!("recovery-{name}")))
    }

    fn server(&self, options: &[&str]) -> Server {
        self.0.start(&[&AOF[..], options].concat())
    }

    /// Runs the server to completion. Returns whether it succeeded, and its output.
    fn run(&self, options: &[&str]) -> (bool, String) {
        let output = Command::new(Program::Ochre.find().unwrap())
            .args(["--port", "0", "--unixsocket", self.0.join("socket").to_str().unwrap()])
            .args(["--save", "", "--dir", self.0.path().to_str().unwrap()])
            .args(AOF)
            .args(options)
            .output()
            .unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    fn parts(&self) -> PathBuf {
        self.0.join("appendonlydir")
    }

    /// The directories into which recoveries have put the old files.
    fn aside(&self) -> Vec<PathBuf> {
        let mut found: Vec<PathBuf> = std::fs::read_dir(self.parts())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.is_dir())
            .collect();
        found.sort();
        found
    }
}

fn await_data(client: &mut Client) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while client.shown("PING") != "PONG" {
        assert!(Instant::now() < deadline, "it is loaded");
        sleep(Duration::from_millis(2));
    }
}

/// The content of all files below a directory.
fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let mut found: Vec<(String, Vec<u8>)> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.path().is_file() && entry.path().extension() != Some("lock".as_ref()))
        .map(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            (name, std::fs::read(entry.path()).unwrap())
        })
        .collect();
    found.sort();
    found
}

/// Waits until the server's Unix time in seconds exceeds `than`, and returns it.
fn later_second(client: &mut Client, than: i64) -> i64 {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let text = client.info("server", "server_time_usec");
        let second = text.parse::<i64>().unwrap() / 1_000_000;
        if second > than {
            return second;
        }
        assert!(Instant::now() < deadline, "time passes");
        sleep(Duration::from_millis(20));
    }
}

/// Writes data, runs `mistake`, and writes more. Returns the digest and Unix time before the
/// mistake.
fn with_mistake(dir: &Recovery, mistake: &str) -> (String, i64) {
    let mut server = dir.server(&[]);
    let mut client = server.client();
    for line in ["SET a 1", "RPUSH l 1 2 3", "SELECT 3", "HSET h f v", "SELECT 0"] {
        client.line(line);
    }
    client.line("DEBUG POPULATE 300 base");
    assert!(client.shown("BGREWRITEAOF").contains("started"));
    while client.info("persistence", "aof_rewrite_in_progress") != "0" {
        sleep(Duration::from_millis(2));
    }
    let rewritten = later_second(&mut client, 0);
    later_second(&mut client, rewritten);
    client.line("SET b 2");
    let before = client.shown("DEBUG DIGEST");
    let second = later_second(&mut client, 0);
    later_second(&mut client, second);
    assert!(!client.shown(mistake).starts_with("(err)"), "{mistake}");
    client.line("SET later x");
    server.kill();
    (before, second)
}

#[test]
fn recovery_stops_before_a_flush() {
    simulate!();
    let dir = Recovery::new("flush");
    let (before, _) = with_mistake(&dir, "FLUSHALL");
    let old = files(&dir.parts());
    let (good, text) = dir.run(&["--recover-list", "--recover-until", "before:FLUSHALL"]);
    assert!(good, "{text}");
    assert!(text.to_ascii_lowercase().contains("flushall of about 304 keys"), "{text}");
    assert!(text.contains("recovery would stop before offset:appendonly.aof."), "{text}");
    assert_eq!(files(&dir.parts()), old, "the dry run changes nothing");

    let mut server = dir.server(&["--recover-until", "before:FLUSHALL"]);
    let mut client = server.client();
    await_data(&mut client);
    assert_eq!(client.shown("DEBUG DIGEST"), before);
    // The recovered server accepts new writes.
    client.line("SET more x");
    let now = client.shown("DEBUG DIGEST");
    server.kill();
    let mut server = dir.server(&[]);
    let mut client = server.client();
    await_data(&mut client);
    assert_eq!(client.shown("DEBUG DIGEST"), now);
    server.kill();

    // The original files are preserved as a complete AOF directory.
    let aside = dir.aside();
    assert_eq!(aside.len(), 1);
    assert_eq!(files(&aside[0]), old);
    let undone = Recovery::new("flush-undone");
    std::fs::rename(&aside[0], undone.parts()).unwrap();
    let server = undone.server(&[]);
    let mut client = server.client();
    await_data(&mut client);
    assert_eq!(client.shown("KEYS *"), "[\"later\"]");
}

/// The rewrite's cut waits for a script that deletes a key in the next second.
#[test]
fn a_base_is_not_dated_before_the_writes_in_it() {
    let dir = Recovery::new("slow");
    let mut server = dir.server(&["--io-threads", "2", "--compat", "redis-7.0"]);
    let mut client = server.client();
    let mut slow = server.client();
    client.line("SET a 1");
    let began = later_second(&mut client, 0);
    let second = later_second(&mut client, began);
    let script = "redis.call('KEYS', '*') redis.log(redis.LOG_WARNING, 'all locked')
        repeat until redis.call('TIME')[1] > ARGV[1] redis.call('DEL', 'a')";
    slow.send(&["EVAL", script, "0", &second.to_string()]);
    wait_until("the script runs", || server.log().contains("all locked"));
    assert!(client.shown("BGREWRITEAOF").contains("started"));
    assert_eq!(slow.reply().error(), None);
    wait_until("the rewrite ends", || client.info("persistence", "aof_rewrite_in_progress") == "0");
    server.kill();
    let (_, text) = dir.run(&["--recover-list", "--recover-until", &format!("time:{second}")]);
    assert!(text.contains("the base was written at"), "{text}");
}

#[test]
fn recovery_stops_at_a_time_or_an_offset() {
    simulate!();
    let dir = Recovery::new("time");
    let (before, second) = with_mistake(&dir, "DEL a l b");
    let until = format!("time:{second}");
    let mut server = dir.server(&["--recover-until", &until]);
    let mut client = server.client();
    await_data(&mut client);
    assert_eq!(client.shown("DEBUG DIGEST"), before);
    client.line("SET more x");
    server.kill();
    // Repeating the option, as a service manager would on restart, loses no data.
    let (good, text) = dir.run(&["--recover-until", &until]);
    assert!(!good && text.contains("the base was written at"), "{text}");

    let dir = Recovery::new("offset");
    let (before, _) = with_mistake(&dir, "FLUSHDB");
    let (_, text) = dir.run(&["--recover-list"]);
    let line = text.lines().find(|line| line.to_ascii_lowercase().contains("flushdb")).unwrap();
    let place = line.split(' ').next().unwrap();
    let server = dir.server(&["--recover-until", place]);
    let mut client = server.client();
    await_data(&mut client);
    assert_eq!(client.shown("DEBUG DIGEST"), before);
}

#[test]
fn large_deletions_are_listed() {
    simulate!();
    let dir = Recovery::new("large");
    let keys: Vec<String> = (0..200).map(|n| format!("base:{n}")).collect();
    with_mistake(&dir, &format!("UNLINK {}", keys.join(" ")));
    let (good, text) = dir.run(&["--recover-list"]);
    assert!(good && text.contains(": 200 keys, about "), "{text}");
}

#[test]
fn an_impossible_recovery_is_refused_and_changes_nothing() {
    simulate!();
    let dir = Recovery::new("refused");
    with_mistake(&dir, "FLUSHALL");
    let old = files(&dir.parts());
    for (until, expected) in [
        ("before:SWAPDB", "there is no such command"),
        ("offset:nosuch:5", "is not in the AOF manifest"),
        ("time:5", "the base was written at"),
        ("time:99999999999", "nothing was written after that time"),
        ("yesterday", "expected time:"),
    ] {
        let (good, text) = dir.run(&["--recover-until", until]);
        assert!(!good && text.contains(expected), "{until}: {text}");
    }
    let (good, text) = dir.run(&["--appendonly", "no", "--recover-until", "before:FLUSHALL"]);
    assert!(!good && text.contains("requires 'appendonly yes'"), "{text}");
    assert_eq!(files(&dir.parts()), old);
    assert!(dir.aside().is_empty());
}
