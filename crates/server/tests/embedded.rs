//! Tests of the embedded server, [`Ochre`].

#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]
#![expect(clippy::disallowed_methods, reason = "tests use their files directly")]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ochre_server::Ochre;
use redis::{Connection, RedisResult, Value, cmd};

const HOUR: Duration = Duration::from_secs(3600);

fn connect(ochre: &Ochre) -> Connection {
    redis::Client::open(ochre.url()).unwrap().get_connection().unwrap()
}

fn text(client: &mut Connection, words: &[&str]) -> Option<String> {
    let (name, args) = words.split_first().unwrap();
    cmd(name).arg(args).query(client).unwrap()
}

/// A temporary directory for one test.
struct TempDir(PathBuf);

impl TempDir {
    fn new(what: &str) -> Self {
        let path = std::env::temp_dir().join(format!("ochre-test-{what}-{}", std::process::id()));
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }

    fn path(&self) -> &str {
        self.0.to_str().unwrap()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // Leftover files do not affect other tests.
        drop(std::fs::remove_dir_all(&self.0));
    }
}

#[test]
fn several_servers_run_independently_in_one_process() {
    let one = Ochre::start().unwrap();
    let other = Ochre::with(&["--databases", "3", "--io-threads", "2"]).unwrap();
    let mut to_one = connect(&one);
    let mut to_other = connect(&other);
    text(&mut to_one, &["SET", "key", "one"]);
    text(&mut to_other, &["SET", "key", "other"]);
    assert_eq!(text(&mut to_one, &["GET", "key"]).as_deref(), Some("one"));
    assert_eq!(text(&mut to_other, &["GET", "key"]).as_deref(), Some("other"));
    assert!(cmd("SELECT").arg(3).exec(&mut to_one).is_ok());
    assert!(cmd("SELECT").arg(3).exec(&mut to_other).is_err());
    drop(one);
    assert!(cmd("PING").exec(&mut to_one).is_err());
    assert_eq!(text(&mut to_other, &["GET", "key"]).as_deref(), Some("other"));
}

#[test]
fn advance_moves_the_clock_of_the_server() {
    let ochre = Ochre::start().unwrap();
    let other = Ochre::start().unwrap();
    let mut client = connect(&ochre);
    let mut to_other = connect(&other);
    for client in [&mut client, &mut to_other] {
        text(client, &["SET", "lease", "x", "EX", "3600"]);
        text(client, &["SET", "longer", "x", "EX", "7200"]);
    }
    // Keep commands running, so that event loop iterations overlap the clock jump.
    let stop = AtomicBool::new(false);
    let mut busy = connect(&ochre);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                text(&mut busy, &["INCR", "count"]);
            }
        });
        text(&mut client, &["SET", "short", "x", "EX", "60"]);
        ochre.advance(Duration::from_secs(60));
        let short = text(&mut client, &["GET", "short"]);
        stop.store(true, Ordering::Relaxed);
        assert_eq!(short, None);
    });
    assert!(text(&mut client, &["GET", "lease"]).is_some());
    ochre.advance(HOUR);
    assert_eq!(text(&mut client, &["GET", "lease"]), None);
    assert!(text(&mut client, &["GET", "longer"]).is_some());
    assert!(text(&mut to_other, &["GET", "lease"]).is_some());
    // A blocked client times out.
    std::thread::scope(|scope| {
        let mut blocked = connect(&ochre);
        let waits = scope.spawn(move || -> Option<Value> {
            cmd("BLPOP").arg("queue").arg(600).query(&mut blocked).unwrap()
        });
        let is_blocked = |info: &str| info.contains("blocked_clients:1");
        while !text(&mut client, &["INFO", "clients"]).as_deref().is_some_and(is_blocked) {}
        ochre.advance(HOUR);
        assert_eq!(waits.join().unwrap(), None);
    });
}

#[test]
fn data_survives_a_restart() {
    let dir = TempDir::new("restart");
    let working_dir = std::env::current_dir().unwrap();
    for (options, round) in [("--appendonly", 0), ("--appendonly", 1), ("--appendonly", 2)] {
        let ochre = Ochre::with(&[options, "yes", "--dir", dir.path()]).unwrap();
        let mut client = connect(&ochre);
        let before: Option<i64> = cmd("GET").arg("count").query(&mut client).unwrap();
        assert_eq!(before, (round > 0).then_some(round));
        text(&mut client, &["INCR", "count"]);
    }
    assert_eq!(std::env::current_dir().unwrap(), working_dir);
    assert!(dir.0.join("appendonlydir").is_dir());
    // With save points, dropping the server also saves the data.
    let dir = TempDir::new("save");
    let options = ["--save", "3600 1", "--dir", dir.path(), "--dbfilename", "other.rdb"];
    let ochre = Ochre::with(&options).unwrap();
    text(&mut connect(&ochre), &["SET", "saved", "yes"]);
    drop(ochre);
    let ochre = Ochre::with(&options).unwrap();
    assert_eq!(text(&mut connect(&ochre), &["GET", "saved"]).as_deref(), Some("yes"));
}

#[test]
fn a_port_is_opened_when_it_is_asked_for() {
    let ochre = Ochre::start().unwrap();
    let port = ochre.port().unwrap();
    assert_eq!(ochre.port().unwrap(), port);
    let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
    client.write_all(b"PING\r\n").unwrap();
    let mut reply = [0; 7];
    client.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
    // The Unix socket still works.
    text(&mut connect(&ochre), &["PING"]);
    let named = Ochre::with(&["--requirepass", "p&?%", "--port", "0"]).unwrap();
    text(&mut connect(&named), &["PING"]);
}

#[test]
fn a_server_is_dropped_under_load() {
    let ochre = Ochre::with(&["--appendonly", "yes", "--io-threads", "2"]).unwrap();
    let written = AtomicU64::new(0);
    let write = |mut client: Connection| {
        let value = "x".repeat(1000);
        for key in 0.. {
            let done: RedisResult<()> = cmd("SET").arg(key).arg(&value).exec(&mut client);
            if done.is_err() {
                return;
            }
            written.fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let client = connect(&ochre);
            scope.spawn(move || write(client));
        }
        while written.load(Ordering::Relaxed) < 1000 {
            std::thread::yield_now();
        }
        drop(ochre);
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_fatal_error_stops_only_its_own_server() {
    let dir = TempDir::new("full");
    let files = dir.0.join("appendonlydir");
    std::fs::create_dir(&files).unwrap();
    // The disk is full from the first write on.
    let file = files.join("appendonly.aof.1.incr.aof");
    std::os::unix::fs::symlink("/dev/full", file).unwrap();
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--dir", dir.path()];
    let ochre = Ochre::with(&options).unwrap();
    let other = Ochre::start().unwrap();
    let mut client = connect(&ochre);
    let done: RedisResult<()> = cmd("SET").arg("a").arg(1).exec(&mut client);
    assert!(done.is_err());
    let why = ochre.port().unwrap_err().to_string();
    assert!(why.contains("AOF write error"), "{why}");
    drop(ochre);
    text(&mut connect(&other), &["PING"]);
}

#[test]
fn a_shutdown_ends_the_server_and_not_the_process() {
    let ochre = Ochre::start().unwrap();
    let done: RedisResult<()> = cmd("SHUTDOWN").exec(&mut connect(&ochre));
    assert!(done.is_err());
    ochre.advance(HOUR);
    assert_eq!(ochre.port().unwrap_err().kind(), std::io::ErrorKind::NotConnected);
}

#[test]
fn wrong_options_are_errors() {
    for (options, expected) in [
        (&["--nosuch", "1"][..], "Bad directive"),
        (&["--dir", "/no/such/directory"], "No such file"),
        (&["/no/such/file.conf"], "can't open config file"),
        (&["--maxmemory", "1gb"], "maxmemory: memory is not counted"),
        (&["--daemonize", "yes"], "daemonize: it affects the whole process"),
        (&["-"], "stdin"),
    ] {
        let error = Ochre::with(options).unwrap_err().to_string();
        assert!(error.contains(expected), "{options:?}: {error}");
    }
    let ochre = Ochre::start().unwrap();
    let set: RedisResult<()> =
        cmd("CONFIG").arg(&["SET", "maxmemory", "1gb"]).exec(&mut connect(&ochre));
    assert!(set.unwrap_err().to_string().contains("memory is not counted"));
}
