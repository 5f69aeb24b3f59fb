//! Snapshots contain large collections as of the cut, despite concurrent writes (I9).
//!
//! Each transaction preserves sums, orders and sizes, so an inconsistent snapshot is detectable.
//! The files are read by redis-server 7.0.15.

use std::sync::atomic::{AtomicBool, Ordering};

use ochre_base::cases;
use ochre_testkit::raw::wait_until;
use ochre_testkit::transcript::recorded;
use ochre_testkit::{Client, Program, Server, TempDir, Value, push_command};

/// The number of elements in each collection.
fn size() -> usize {
    cases::count(200_000) as usize
}

/// Pipelines commands and returns the replies. Panics on an error reply.
fn pipeline(client: &mut Client, commands: &[Vec<String>]) -> Vec<Value> {
    let mut bytes = Vec::new();
    for command in commands {
        push_command(&mut bytes, command);
    }
    client.send_raw(&bytes);
    let replies: Vec<Value> = commands.iter().map(|_| client.reply()).collect();
    for (command, reply) in commands.iter().zip(&replies) {
        assert!(!matches!(reply, Value::Error(_)), "{command:?}: {reply:?}");
    }
    replies
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Adds elements `0..size` to a collection of each type whose names end in `suffix`.
fn fill(client: &mut Client, suffix: &str, size: usize) {
    for from in (0..size).step_by(1000) {
        let mut batch = Vec::new();
        for command in ["HSET hash", "ZADD zset", "SADD set", "RPUSH list"] {
            let mut line = words(&format!("{command}{suffix}"));
            for n in from..(from + 1000).min(size) {
                match command {
                    "HSET hash" => line.extend([format!("field:{n}"), "100".to_owned()]),
                    "ZADD zset" => line.extend(["100".to_owned(), format!("member:{n}")]),
                    "SADD set" => line.push(format!("member:{n}")),
                    _ => line.push(n.to_string()),
                }
            }
            batch.push(line);
        }
        for n in from..(from + 1000).min(size) {
            batch.push(words(&format!("XADD stream{suffix} {}-0 n {n}", n + 1)));
        }
        pipeline(client, &batch);
    }
}

/// Builds a transaction that moves amounts and members, rotates the list and advances the stream.
/// Each collection records `tick`.
fn transaction(seed: u64, tick: usize) -> Vec<Vec<String>> {
    let at =
        |salt: u64| (seed.wrapping_mul(salt).wrapping_add(tick as u64 * 7919)) as usize % size();
    let a = at(1_000_003);
    let b = at(998_244_353);
    [
        "MULTI".to_owned(),
        format!("HINCRBY hash field:{a} -1"),
        format!("HINCRBY hash field:{b} 1"),
        format!("ZINCRBY zset -1 member:{a}"),
        format!("ZINCRBY zset 1 member:{b}"),
        format!("SMOVE set other member:{a}"),
        format!("SMOVE other set member:{b}"),
        "LMOVE list list LEFT RIGHT".to_owned(),
        "LMOVE list list LEFT RIGHT".to_owned(),
        format!("XADD stream MAXLEN = {} * n tick", size()),
        "HINCRBY hash ticks 1".to_owned(),
        "ZINCRBY zset 1 ticks".to_owned(),
        "INCR ticks".to_owned(),
        "EXEC".to_owned(),
    ]
    .iter()
    .map(|line| words(line))
    .collect()
}

/// Runs `during` while two clients write.
fn with_writers(server: &Server, during: impl FnOnce()) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for seed in 1..=2 {
            let mut client = server.client();
            let stop = &stop;
            scope.spawn(move || {
                let mut tick = 0;
                while !stop.load(Ordering::Relaxed) {
                    let batch: Vec<_> =
                        (0..20).flat_map(|step| transaction(seed, tick + step)).collect();
                    pipeline(&mut client, &batch);
                    tick += 20;
                }
            });
        }
        during();
        stop.store(true, Ordering::Relaxed);
    });
}

fn integer(client: &mut Client, line: &str) -> i64 {
    match client.cmd(&words(line)) {
        Value::Integer(n) => n,
        Value::Bulk(text) => String::from_utf8(text).unwrap().parse().unwrap(),
        other => panic!("{line}: {other:?}"),
    }
}

fn eval(client: &mut Client, script: &str) -> i64 {
    match client.cmd(&["EVAL", script, "0"]) {
        Value::Integer(n) => n,
        other => panic!("{script}: {other:?}"),
    }
}

/// Checks the invariants that hold between any two transactions.
fn assert_consistent(client: &mut Client) {
    let size = size() as i64;
    let ticks = integer(client, "GET ticks");
    assert!(ticks > 0, "the writers had begun");
    assert_eq!(integer(client, "HGET hash ticks"), ticks);
    assert_eq!(integer(client, "ZSCORE zset ticks"), ticks);
    let sum =
        "local s = 0 for _, v in ipairs(redis.call('hvals', 'hash')) do s = s + v end return s";
    assert_eq!(eval(client, sum), 100 * size + ticks, "the sum of the hash's fields");
    let sum = "local s = 0 local z = redis.call('zrange', 'zset', 0, -1, 'withscores') \
               for i = 2, #z, 2 do s = s + z[i] end return s";
    assert_eq!(eval(client, sum), 100 * size + ticks, "the sum of the scores");
    assert_eq!(integer(client, "HLEN hash"), size + 1);
    assert_eq!(integer(client, "ZCARD zset"), size + 1);
    let members = integer(client, "SCARD set") + integer(client, "SCARD other");
    assert_eq!(members, size, "members of both sets");
    assert_eq!(eval(client, "return #redis.call('sinter', 'set', 'other')"), 0);
    let first = 2 * ticks % size;
    let turned = format!(
        "for i, v in ipairs(redis.call('lrange', 'list', 0, -1)) do \
         if tonumber(v) ~= ({first} + i - 1) % {size} then return i end end return 0"
    );
    assert_eq!(eval(client, &turned), 0, "the list is turned by two for each tick");
    assert_eq!(integer(client, "LLEN list"), size);
    assert_eq!(integer(client, "XLEN stream"), size);
    let added = "local i = redis.call('xinfo', 'stream', 'stream') \
                 for at = 1, #i, 2 do if i[at] == 'entries-added' then return i[at + 1] end end";
    assert_eq!(eval(client, added), size + ticks);
    let ids = "local e, want = redis.call('xrange', 'stream', '-', '+'), 0 \
               for i, v in ipairs(e) do if v[2][2] == 'tick' then want = want + 1 end end return want";
    assert_eq!(eval(client, ids), ticks.min(size), "ticks in the stream");
}

fn wait_until_saved(client: &mut Client) {
    wait_until("the snapshot is over", || {
        client.info("persistence", "rdb_bgsave_in_progress") == "0"
    });
    assert_eq!(client.info("persistence", "rdb_last_bgsave_status"), "ok");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn large_collections_are_saved_as_they_were_when_the_snapshot_began() {
    let dir = TempDir::new("large-collections");
    let server = dir.run(&Program::Ochre, &["--compat", "redis-7.0", "--io-threads", "2"]);
    let mut client = server.client();
    fill(&mut client, "", size());
    with_writers(&server, || {
        wait_until("they write", || client.cmd(&["GET", "ticks"]) != Value::NullBulk);
        client.cmd(&["BGSAVE"]);
        wait_until_saved(&mut client);
    });
    assert_consistent(&mut client);
    client.send(&["SHUTDOWN", "NOSAVE"]);
    let theirs = dir.run(&Program::redis7_or_ochre(), &[]);
    assert_consistent(&mut theirs.client());
}

/// Keys that are deleted, moved, emptied or replaced just after the cut are intact in the file.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_deleted_just_after_a_snapshot_begins_is_still_saved() {
    let dir = TempDir::new("behind-the-cut");
    let server = dir.run(&Program::Ochre, &["--compat", "redis-7.0"]);
    let mut client = server.client();
    let size = 20_000;
    let types = ["hash", "zset", "set", "list", "stream"];
    let changes = [
        "DEL {}",
        "RENAME {} new{}",
        "SET {} text",
        "UNLINK {}",
        "PEXPIRE {} 1",
        "MOVE {} 3",
        "COPY other {} REPLACE",
        "RENAME other {}",
    ];
    for at in 0..changes.len() {
        fill(&mut client, &at.to_string(), size);
    }
    fill(&mut client, "emptied", size);
    client.cmd(&["SELECT", "1"]);
    fill(&mut client, "flushed", size);
    client.cmd(&["SELECT", "0"]);
    client.cmd(&["RPUSH", "other", "x"]);
    let Value::Status(digest) = digest_of(&mut client) else { panic!("a digest") };
    let mut batch = vec![words("BGSAVE")];
    for (at, change) in changes.iter().enumerate() {
        for name in types {
            let target = format!("{name}{at}");
            // One element first, so that a capture is in progress.
            batch.push(words(&match name {
                "hash" => format!("HSET {target} field:1 x"),
                "zset" => format!("ZADD {target} 5 member:1"),
                "set" => format!("SREM {target} member:1"),
                "list" => format!("LSET {target} 100 x"),
                _ => format!("XDEL {target} 100-0"),
            }));
            batch.push(words(&change.replace("{}", &target)));
            batch.push(words("RPUSH other x"));
        }
    }
    for line in [
        "ZREMRANGEBYRANK zsetemptied 0 -1",
        "SPOP setemptied 100000",
        "LTRIM listemptied 1 0",
        "XTRIM streamemptied MAXLEN = 0",
        "SELECT 1",
        "HSET hashflushed field:7 x",
        "SWAPDB 1 2",
        "SELECT 2",
        "FLUSHDB",
        "SELECT 0",
    ] {
        batch.push(words(line));
    }
    pipeline(&mut client, &batch);
    wait_until_saved(&mut client);
    // Immediately take a second snapshot of the current data.
    let Value::Status(later) = digest_of(&mut client) else { panic!("a digest") };
    let first = std::fs::read(dir.join("dump.rdb")).unwrap();
    assert_eq!(client.cmd(&["DEBUG", "RELOAD"]), Value::Status(b"OK".to_vec()));
    assert_eq!(digest_of(&mut client), Value::Status(later));
    client.send(&["SHUTDOWN", "NOSAVE"]);
    drop(server);
    std::fs::write(dir.join("dump.rdb"), first).unwrap();
    let theirs = dir.run(&Program::redis7_or_ochre(), &[]);
    assert_eq!(digest_of(&mut theirs.client()), Value::Status(digest));
}

/// A cancelled snapshot does not affect the next one.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn cancelled_snapshots_leave_nothing_behind() {
    let dir = TempDir::new("cancelled");
    let server = dir.run(&Program::Ochre, &["--compat", "redis-7.0"]);
    let mut client = server.client();
    fill(&mut client, "", size());
    for _ in 0..3 {
        let mut batch = vec![words("BGSAVE")];
        batch.extend((0..50).flat_map(|tick| transaction(9, tick)));
        batch.push(words("BGSAVE CANCEL"));
        let mut bytes = Vec::new();
        for command in &batch {
            push_command(&mut bytes, command);
        }
        client.send_raw(&bytes);
        // The cancellation fails if the snapshot has already finished.
        for _ in &batch {
            client.reply();
        }
        wait_until("it has ended", || client.info("persistence", "rdb_bgsave_in_progress") == "0");
    }
    assert_eq!(client.cmd(&["SAVE"]), Value::Status(b"OK".to_vec()));
    let digest = digest_of(&mut client);
    client.send(&["SHUTDOWN", "NOSAVE"]);
    let theirs = dir.run(&Program::redis7_or_ochre(), &[]);
    assert_eq!(digest_of(&mut theirs.client()), digest);
    assert_consistent(&mut theirs.client());
}

/// An AOF base taken under writes, plus its increments, holds every acknowledged write.
#[test]
fn a_rewrite_under_writes_gives_the_same_data() {
    let dir = TempDir::new("rewrite-large");
    let options = ["--appendonly", "yes", "--appendfsync", "no"];
    let mut server = dir.run(&Program::Ochre, &options);
    let mut client = server.client();
    fill(&mut client, "", size());
    with_writers(&server, || {
        client.cmd(&["BGREWRITEAOF"]);
        wait_until("the rewrite is over", || {
            client.info("persistence", "aof_rewrite_in_progress") == "0"
        });
    });
    assert_eq!(client.info("persistence", "aof_last_bgrewrite_status"), "ok");
    let digest = digest_of(&mut client);
    assert_consistent(&mut client);
    server.kill();
    let server = dir.run(&Program::Ochre, &options);
    assert_eq!(digest_of(&mut server.client()), digest);
}

/// A full synchronization under writes gives the replica the same data.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_replica_that_connects_during_writes_gets_the_same_data() {
    let dirs = [TempDir::new("sync-primary"), TempDir::new("sync-replica")];
    let primary = dirs[0].run(&Program::Ochre, &["--compat", "redis-7.0"]);
    let mut client = primary.client();
    fill(&mut client, "", size());
    let replica = dirs[1].run(&Program::redis7_or_ochre(), &[]);
    let mut theirs = replica.client();
    with_writers(&primary, || {
        let port = primary.port().to_string();
        theirs.cmd(&["REPLICAOF", "127.0.0.1", &port]);
        wait_until("the link is up", || theirs.info("replication", "master_link_status") == "up");
    });
    let digest = digest_of(&mut client);
    // Computing digests too early would keep the replica from catching up.
    let offset = |client: &mut Client, field| -> i64 {
        client.info("replication", field).parse().unwrap_or(-1)
    };
    let written = offset(&mut client, "master_repl_offset");
    wait_until("it has all that was written", || {
        offset(&mut theirs, "slave_repl_offset") >= written
    });
    assert_eq!(digest_of(&mut theirs), digest);
    assert_consistent(&mut theirs);
}

/// DEBUG DIGEST reads all data, which can outlast the usual wait on a busy machine.
fn digest_of(client: &mut Client) -> Value {
    client.timeout(10 * ochre_testkit::raw::TIMEOUT).cmd(&["DEBUG", "DIGEST"])
}

#[test]
fn save_points_count_elements_as_redis_does() {
    let commands = "SADD s a b c d e f, SREM s a b, SPOP s 2, SPOP s 9, HSET h a 1 b 2 c 3, HDEL h a b, \
        RPUSH l 1 1 2 3 4 5 6, LREM l 0 1, LPOP l 2, SORT l STORE sorted, LTRIM l 2 2, ZADD z 1 a 2 b 3 c 4 d 5 e 6 f, \
        ZREM z a b, ZPOPMIN z 2, ZREMRANGEBYRANK z 0 1, GEOADD g 1 1 a 2 2 b, BITFIELD b SET u8 0 1 SET u8 8 1, \
        PFADD p a b c, PFADD p a d e";
    let counts = |program| {
        let server = Server::start(program, &["--save", ""]);
        let mut client = server.client();
        Vec::from_iter(commands.split(", ").map(|command| {
            client.line(command);
            format!("{command}: {}", client.info("persistence", "rdb_changes_since_last_save"))
        }))
    };
    assert_eq!(counts(&Program::Ochre), recorded(commands, || counts(&Program::Redis7)));
}

#[test]
fn several_threads_encode_small_keys_between_the_parts_of_large_ones() {
    const TEXTS: usize = 10_000;

    let dir = TempDir::new("encoders");
    let server = dir.server(&["--loglevel", "debug"]);
    let client = &mut server.client();
    for db in 0..3 {
        client.ok(&format!("SELECT {db}"));
        fill(client, "", 3000);
        client.ok(&format!("DEBUG POPULATE {TEXTS} text {}", 100 << db));
    }
    let digest = client.digest();
    client.ok("DEBUG RELOAD");

    assert_eq!(client.digest(), digest);
    let has_cores = std::thread::available_parallelism().unwrap().get() > 1;
    assert_eq!(server.log().contains("A snapshot uses one more thread"), has_cores);
}
