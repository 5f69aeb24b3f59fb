//! SAVE, BGSAVE, the append-only file, and what is there after a restart: R4, R2.3.

use std::path::PathBuf;
use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, Program, Server, TempDir, Value};

use crate::support::{debug_server, reply_text};

/// Values of every type and form, with and without expiry, in two databases.
fn fill(client: &mut Client) {
    let lines = [
        "SET text hello",
        "SET number 12345",
        "SET empty ''",
        "SETEX expires 10000 soon",
        "RPUSH list a b 1 2 -7 70000",
        "SADD ints 1 2 3 100000",
        "SADD words a b c",
        "HSET hash f v g 12",
        "ZADD zset 1 a 2.5 b -inf c",
        "XADD stream 1-1 f v g w",
        "XADD stream 2-1 f v",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group me COUNT 1 STREAMS stream >",
        "SETBIT bits 1000 1",
        "PFADD sketch a b c d",
        "GEOADD places 13.361389 38.115556 Palermo",
        "SELECT 5",
        "SET elsewhere x",
        "SELECT 0",
    ];
    for line in lines {
        let words: Vec<&str> = line.split(' ').map(|word| word.trim_matches('\'')).collect();
        let reply = client.cmd(&words);
        assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
    }
    client.cmd(&["SET", "large", &"x".repeat(100_000)]);
    for n in 0..2000 {
        let name = format!("element:{n}");
        client.cmd(&["RPUSH", "biglist", &name]);
        client.cmd(&["SADD", "bigset", &name]);
        client.cmd(&["HSET", "bighash", &name, &name]);
        client.cmd(&["ZADD", "bigzset", &n.to_string(), &name]);
    }
}

fn stop(mut server: Server) {
    let mut client = server.client();
    client.send(&["SHUTDOWN"]);
    assert_eq!(server.await_exit(), Some(0), "the server ends");
}

#[test]
fn snapshots_survive_a_restart() {
    simulate!();
    let dir = TempDir::new("snapshot");
    let server = dir.server(&["--save", "3600 1"]);
    let mut client = server.client();
    fill(&mut client);
    let before = client.digest();
    assert_eq!(client.cmd(&["SAVE"]), Value::Status(b"OK".to_vec()));
    assert_eq!(client.cmd(&["DEBUG", "RELOAD"]), Value::Status(b"OK".to_vec()));
    assert_eq!(client.digest(), before);
    client.cmd(&["SET", "late", "x"]);
    let last = client.digest();
    // Shutdown saves a snapshot, because save points are configured.
    stop(server);
    let server = dir.server(&["--save", ""]);
    assert_eq!(server.client().digest(), last);
    // Without save points, shutdown does not save.
    server.client().cmd(&["SET", "never", "x"]);
    stop(server);
    let server = dir.server(&["--save", ""]);
    assert_eq!(server.client().digest(), last);
}

/// Ochre and redis-server load each other's RDB files.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_and_redis_load_each_others_snapshots() {
    let dir = TempDir::new("both-ways");
    let ours = dir.server(&["--compat", "redis-7.0", "--save", ""]);
    let mut client = ours.client();
    fill(&mut client);
    let expected = client.digest();
    assert_eq!(client.cmd(&["SAVE"]), Value::Status(b"OK".to_vec()));
    client.send(&["SHUTDOWN", "NOSAVE"]);
    let theirs = dir.run(&Program::Redis7, &["--save", ""]);
    let mut client = theirs.client();
    assert_eq!(client.digest(), expected, "redis-server reads our file");
    client.cmd(&["SET", "theirs", "x"]);
    let expected = client.digest();
    client.cmd(&["SAVE"]);
    client.send(&["SHUTDOWN", "NOSAVE"]);
    let ours = dir.server(&["--save", ""]);
    assert_eq!(ours.client().digest(), expected, "we read its file");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn bgsave_saves_while_clients_write() {
    simulate!();
    let dir = TempDir::new("background");
    let server = dir.server(&["--save", ""]);
    let mut client = server.client();
    client.cmd(&["DEBUG", "POPULATE", "200000"]);
    let started = client.cmd(&["BGSAVE"]);
    assert_eq!(started, Value::Status(b"Background saving started".to_vec()));
    // Writes during the save succeed but are not in the snapshot.
    let expected_keys = 200_000;
    for n in 0..2000 {
        client.cmd(&["SET", &format!("new:{n}"), "x"]);
        client.cmd(&["DEL", &format!("key:{n}")]);
    }
    wait_until_saved(&mut client);
    let Value::Bulk(stats) = client.cmd(&["INFO", "stats"]) else { panic!("a text") };
    assert!(String::from_utf8_lossy(&stats).contains("\nsnapshot_lock_waits_usec:"));
    client.send(&["SHUTDOWN", "NOSAVE"]);
    let server = dir.server(&["--save", ""]);
    let mut client = server.client();
    assert_eq!(client.cmd(&["DBSIZE"]), Value::Integer(expected_keys));
    assert_eq!(client.cmd(&["EXISTS", "key:0", "new:0"]), Value::Integer(1));
}

fn wait_until_saved(client: &mut Client) {
    while client.info("persistence", "rdb_bgsave_in_progress") != "0" {
        sleep(Duration::from_millis(5));
    }
    assert_eq!(client.info("persistence", "rdb_last_bgsave_status"), "ok");
}

#[test]
fn the_append_only_file_survives_kill() {
    simulate!();
    let dir = TempDir::new("aof");
    for sync in ["always", "everysec"] {
        let options = ["--appendonly", "yes", "--appendfsync", sync, "--save", ""];
        let mut server = dir.server(&options);
        let mut client = server.client();
        fill(&mut client);
        client.cmd(&["MULTI"]);
        client.cmd(&["INCR", "counter"]);
        client.cmd(&["RPUSH", "log", "x"]);
        client.cmd(&["EXEC"]);
        client.cmd(&["SPOP", "bigset", "10"]);
        client.cmd(&["EVAL", "redis.call('set','s1','a') redis.call('incr','counter')", "0"]);
        let before = client.digest();
        server.kill();
        let server = dir.server(&options);
        let mut client = server.client();
        assert_eq!(client.digest(), before, "after a restart, {sync}");
        assert_eq!(client.cmd(&["DEBUG", "LOADAOF"]), Value::Status(b"OK".to_vec()));
        assert_eq!(client.digest(), before, "read again, {sync}");
        client.cmd(&["BGREWRITEAOF"]);
        client.cmd(&["SET", "after", "rewrite"]);
        while client.info("persistence", "aof_rewrite_in_progress") != "0" {
            client.cmd(&["INCR", "counter"]);
        }
        assert_eq!(client.info("persistence", "aof_last_bgrewrite_status"), "ok");
        client.cmd(&["SET", "last", "x"]);
        let before = client.digest();
        let mut server = server;
        server.kill();
        let server = dir.server(&options);
        assert_eq!(server.client().digest(), before, "after a rewrite, {sync}");
        server.client().cmd(&["FLUSHALL"]);
    }
}

/// Ochre and redis-server load each other's append-only files.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn ochre_and_redis_load_each_others_aof() {
    let dir = TempDir::new("aof-both-ways");
    let options = ["--appendonly", "yes", "--save", ""];
    let mut ours = dir.server(&[&options[..], &["--compat", "redis-7.0"]].concat());
    let mut client = ours.client();
    fill(&mut client);
    let expected = client.digest();
    ours.kill();
    let mut theirs = dir.run(&Program::Redis7, &options);
    let mut client = theirs.client();
    assert_eq!(client.digest(), expected, "redis-server reads our files");
    client.cmd(&["SET", "theirs", "x"]);
    let expected = client.digest();
    theirs.kill();
    let ours = dir.server(&options);
    assert_eq!(ours.client().digest(), expected, "we read its files");
}

/// The current increment of the only append-only file in a directory.
fn increment(dir: &TempDir) -> PathBuf {
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir.join("appendonlydir"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.to_string_lossy().ends_with(".incr.aof"))
        .collect();
    files.sort();
    files.pop().unwrap()
}

/// A file truncated at any length loads as an earlier state, without partial transactions.
#[test]
fn an_incomplete_last_aof_write_is_truncated() {
    simulate!();
    let dir = TempDir::new("torn");
    let options = ["--appendonly", "yes", "--save", ""];
    let mut server = dir.server(&options);
    let mut client = server.client();
    for n in 0..5 {
        client.cmd(&["SET", "single", &n.to_string()]);
        client.cmd(&["MULTI"]);
        client.cmd(&["INCR", "a"]);
        client.cmd(&["INCR", "b"]);
        client.cmd(&["EXEC"]);
    }
    server.kill();
    let path = increment(&dir);
    let whole = std::fs::read(&path).unwrap();
    let mut length = whole.len();
    while length > 0 {
        std::fs::write(&path, &whole[..length]).unwrap();
        let mut server = dir.server(&options);
        let mut client = server.client();
        let a = client.cmd(&["GET", "a"]);
        let b = client.cmd(&["GET", "b"]);
        assert_eq!(a, b, "cut at {length}");
        // The truncated file accepts new writes.
        assert_eq!(client.cmd(&["SET", "more", "x"]), Value::Status(b"OK".to_vec()));
        server.kill();
        let server = dir.server(&options);
        assert_eq!(server.client().cmd(&["GET", "more"]), Value::Bulk(b"x".to_vec()));
        length = length.saturating_sub(23);
    }
}

/// A rewrite adds the next increment to the manifest before switching to it.
#[test]
fn a_truncated_aof_file_may_be_followed_by_an_empty_incremental_file() {
    simulate!();
    let dir = TempDir::new("torn-rewrite");
    let options = ["--appendonly", "yes", "--save", ""];
    let mut server = dir.server(&options);
    server.client().cmd(&["SET", "k", "v"]);
    server.kill();
    let path = increment(&dir);
    let torn = [std::fs::read(&path).unwrap(), b"*3\r\n$3\r\nSE".to_vec()].concat();
    std::fs::write(&path, torn).unwrap();
    std::fs::write(dir.join("appendonlydir/next.aof"), "").unwrap();
    let manifest = dir.join("appendonlydir/appendonly.aof.manifest");
    let listed = std::fs::read_to_string(&manifest).unwrap() + "file next.aof seq 9 type i\n";
    std::fs::write(&manifest, listed).unwrap();
    let mut server = dir.server(&options);
    let mut client = server.client();
    assert_eq!(client.cmd(&["GET", "k"]), Value::Bulk(b"v".to_vec()));
    client.cmd(&["SET", "more", "x"]);
    server.kill();
    let server = dir.server(&options);
    assert_eq!(server.client().cmd(&["GET", "more"]), Value::Bulk(b"x".to_vec()));
}

#[test]
fn the_append_only_file_is_switched_on_and_off() {
    simulate!();
    let dir = TempDir::new("switch");
    let server = dir.server(&["--save", ""]);
    let mut client = server.client();
    fill(&mut client);
    client.cmd(&["CONFIG", "SET", "appendonly", "yes"]);
    while !crate::support::has_complete_aof(&mut client) {
        client.cmd(&["INCR", "meanwhile"]);
        sleep(Duration::from_millis(1));
    }
    client.cmd(&["SET", "after", "x"]);
    let before = client.digest();
    client.cmd(&["DEBUG", "LOADAOF"]);
    assert_eq!(client.digest(), before);
    let mut server = server;
    server.kill();
    let server = dir.server(&["--appendonly", "yes", "--save", ""]);
    let mut client = server.client();
    assert_eq!(client.digest(), before);
    client.cmd(&["CONFIG", "SET", "appendonly", "no"]);
    while client.info("persistence", "aof_enabled") != "0" {
        sleep(Duration::from_millis(5));
    }
}

/// A legacy single-file AOF is adopted.
#[test]
fn a_single_file_aof_is_taken_over() {
    let dir = TempDir::new("old");
    std::fs::write(dir.join("appendonly.aof"), "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n")
        .unwrap();
    let options = ["--appendonly", "yes", "--save", ""];
    let mut server = dir.server(&options);
    let mut client = server.client();
    assert_eq!(client.cmd(&["GET", "k"]), Value::Bulk(b"v".to_vec()));
    client.cmd(&["SET", "l", "w"]);
    server.kill();
    let left = std::fs::read_to_string(dir.join("appendonly.aof")).unwrap();
    assert!(left.contains("The data has moved"), "{left}");
    let server = dir.server(&options);
    let both = [b"v".to_vec(), b"w".to_vec()].map(Value::Bulk).to_vec();
    assert_eq!(server.client().cmd(&["MGET", "k", "l"]), Value::Array(both));
}

/// After a failed save, writes are refused until a save succeeds. The server tries again by itself.
#[test]
fn writes_stop_while_snapshots_fail() {
    let dir = TempDir::new("misconf");
    let server = dir.server(&["--save", "3600 100000"]);
    let mut client = server.client();
    client.cmd(&["SET", "k", "v"]);
    std::fs::create_dir(dir.join("dump.rdb")).unwrap();
    client.cmd(&["BGSAVE"]);
    wait_until("the status is err", || {
        client.info("persistence", "rdb_last_bgsave_status") == "err"
    });
    let Value::Error(text) = client.cmd(&["SET", "k", "w"]) else { panic!("refused") };
    assert!(text.starts_with(b"MISCONF "), "{}", String::from_utf8_lossy(&text));
    assert_eq!(client.cmd(&["GET", "k"]), Value::Bulk(b"v".to_vec()));
    std::fs::remove_dir(dir.join("dump.rdb")).unwrap();
    wait_until("the status is ok", || client.info("persistence", "rdb_last_bgsave_status") == "ok");
    assert_eq!(client.cmd(&["SET", "k", "w"]), Value::Status(b"OK".to_vec()));
}

/// A write reaches the AOF before its reply, even if a pipeline's output is flushed in the middle
/// of an iteration.
#[test]
fn a_write_is_in_the_aof_before_its_reply() {
    let dir = TempDir::new("acknowledge");
    let options =
        ["--appendonly", "yes", "--appendfsync", "always", "--save", "", "--io-threads", "1"];
    let mut server = dir.server(&options);
    let mut client = server.client();
    client.cmd(&["SET", "large", &"x".repeat(1400)]);
    // Half a megabyte of replies: the server writes the first ones while it is still at the
    // pipeline, whose last command holds its iteration open.
    let rounds = 400;
    let mut pipeline = "INCR counter\r\nGET large\r\n".repeat(rounds);
    pipeline.push_str("DEBUG SLEEP 2\r\n");
    client.send_raw(pipeline.as_bytes());
    let Value::Integer(acknowledged) = client.reply() else { panic!("a number") };
    assert_eq!(acknowledged, 1);
    server.kill();
    let server = dir.server(&options);
    let counter = server.client().cmd(&["GET", "counter"]);
    assert!(matches!(counter, Value::Bulk(_)), "what was acknowledged is there: {counter:?}");
}

/// FLUSHALL aborts a background save, so that the file does not retain flushed data.
#[test]
fn flushall_cancels_a_running_bgsave() {
    let server = debug_server(&["--save", "3600 1000000"]);
    let mut client = server.client();
    client.cmd(&["DEBUG", "POPULATE", "100"]);
    assert_eq!(reply_text(&mut client, &["SAVE"]), "OK");
    let full = std::fs::metadata(server.dir().join("dump.rdb")).unwrap().len();
    client.cmd(&["SET", "k", "v"]);
    assert_eq!(reply_text(&mut client, &["CONFIG", "SET", "rdb-key-save-delay", "1000000"]), "OK");
    client.cmd(&["BGSAVE"]);
    assert_eq!(client.info("persistence", "rdb_bgsave_in_progress"), "1");
    assert_eq!(reply_text(&mut client, &["FLUSHALL"]), "OK");
    wait_until("a file without keys", || {
        let now = std::fs::metadata(server.dir().join("dump.rdb")).unwrap().len();
        now < full / 2
    });
}

#[test]
fn flushall_saves_before_it_answers() {
    let server = debug_server(&["--save", "3600 1000000"]);
    let mut client = server.client();
    for lines in [&["FLUSHALL"][..], &["MULTI", "FLUSHALL", "SET k v", "EXEC"]] {
        client.cmd(&["DEBUG", "POPULATE", "100"]);
        client.cmd(&["SAVE"]);
        let full = std::fs::metadata(server.dir().join("dump.rdb")).unwrap().len();
        client.cmd(&["SET", "k", "v"]);
        for line in lines {
            client.line(line);
        }
        assert_eq!(client.info("persistence", "rdb_changes_since_last_save"), "0");
        assert!(std::fs::metadata(server.dir().join("dump.rdb")).unwrap().len() < full);
    }
}

/// Waits for the snapshot that a server writes in `dir`, and returns its path.
fn await_unfinished_snapshot(dir: &TempDir) -> PathBuf {
    let find = || {
        let mut paths = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
        paths.find(|path| path.file_name().unwrap().to_string_lossy().starts_with("temp-ochre-"))
    };
    wait_until("the save has begun", || find().is_some());
    find().unwrap()
}

/// A process in another container may have the same ID, and so use the same name.
#[test]
fn saves_and_the_shutdown_keep_a_file_that_is_named_after_the_process() {
    let dir = TempDir::new("same-pid");
    let mut server = dir.server(&[]);
    let foreign = dir.join(format!("temp-{}.rdb", server.pid()));
    std::fs::write(&foreign, "REDIS").unwrap();

    assert_eq!(server.client().shown("SAVE"), "OK");
    server.client().send(&["SHUTDOWN", "SAVE"]);
    assert_eq!(server.await_exit(), Some(0));
    assert_eq!(std::fs::read(foreign).unwrap(), b"REDIS");
}

#[test]
fn a_start_removes_only_the_temporary_files_of_killed_servers() {
    let dir = TempDir::new("leftovers");
    let mut killed = dir.server(&["--rdb-key-save-delay", "1000000"]);
    let mut client = killed.client();
    client.line("DEBUG POPULATE 1000");
    client.send(&["SHUTDOWN", "SAVE"]);
    let unfinished = await_unfinished_snapshot(&dir);
    let note = dir.join(format!("temp-{}.rdb", killed.pid()));
    assert!(note.exists());
    killed.kill();

    // A running server writes one file, and is about to rename another.
    let create = || {
        ochre_disk::Temporary::create(&dir.join("temp-received.rdb"), ochre_disk::Mode::UMASK)
            .unwrap()
    };
    let written = create();
    let finished = create().finish().unwrap();

    std::fs::create_dir(dir.join("appendonlydir")).unwrap();
    let complete = b"REDIS0012\xff\0\0\0\0\0\0\0\0";
    let files: [(&str, &[u8], bool); _] = [
        ("appendonlydir/appendonly.aof.manifest#.tmp", b"file", false),
        ("users.acl", b"", true),
        ("users.acl#.tmp", b"user", false),
        ("other.acl#.tmp", b"user", true),
        ("temp-received#.rdb", b"REDIS", false),
        ("temp-rewriteaof#.aof", b"REDIS", false),
        ("temp-rewriteaof#.rdb", complete, false),
        ("sync.id#.tmp", b"always", false),
        ("temp#.rdb", complete, true),
        ("temp-backup#.rdb", complete, true),
        // These belong to an operator, or to a Redis whose process this server cannot see.
        ("temp#.rdb.copy", b"REDIS", true),
        ("temp-270103.rdb", b"REDIS", true),
        ("temp-9999999.rdb", b"", true),
        ("temp-rewriteaof-bg-9999999.aof", b"REDIS", true),
        ("users.acl.270103.tmp", b"user", true),
    ];
    let files = files.map(|(name, content, stays)| {
        (name.replace('#', "-ochre-0123456789abcdef-0"), content, stays)
    });
    for (name, content, _) in &files {
        std::fs::write(dir.join(name), content).unwrap();
    }

    let _server = dir.server(&["--aclfile", "users.acl"]);
    assert!(!unfinished.exists() && !note.exists());
    assert!(written.path().exists() && finished.path().exists());
    for (name, _, stays) in files {
        assert_eq!(dir.join(&name).exists(), stays, "{name}");
    }
}
