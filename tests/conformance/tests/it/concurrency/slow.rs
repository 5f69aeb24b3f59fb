//! Other clients are served, with consistent results, during slow commands: R2.1.
//!
//! A script that counts for a while is the slow command: it runs as long on any value. `SLOW` writes its key first.

use std::time::Duration;

use ochre_testkit::time::Instant;
use ochre_testkit::{Client, Program, Server, Value};

use crate::sentinel::watch::eventually;

/// A script that runs for about a second, and logs that it has begun.
const SLOW: &str = "redis.call('rpush', KEYS[1], 'a') redis.log(redis.LOG_WARNING, 'it has begun') \
                    for i = 1, 50000000 do end return redis.call('rpush', KEYS[1], 'b')";
/// Timeout for checking whether a reply has already arrived.
const MOMENT: Duration = Duration::from_millis(1);

/// Starts a server with a high BUSY threshold, because the script is slower on a loaded machine.
fn server(loops: &str) -> Server {
    Server::ochre(&["--io-threads", loops, "--busy-reply-threshold", "60000"])
}

fn begin(client: &mut Client, key: &str) {
    client.send(&["EVAL", SLOW, "1", key]);
}

/// Sends the slow command, and waits until another thread serves its loop.
fn begin_and_wait(server: &Server, slow: &mut Client, key: &str) {
    let mut client = server.client();
    let starts = || server.log().matches("it has begun").count();
    let before = handovers(&mut client);
    let starts_before = starts();
    begin(slow, key);
    // On a busy machine, a hand-over may come before the script has begun.
    eventually("the script has begun", || starts() > starts_before);
    eventually("another thread goes on", || handovers(&mut client) > before);
}

fn handovers(client: &mut Client) -> u64 {
    client.info("stats", "slow_command_handovers").parse().unwrap()
}

/// Other keys stay available, even on the same event loop and in the same shard.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn clients_of_other_keys_are_served() {
    let server = server("1");
    let [mut slow, mut other, mut same] = [(); 3].map(|()| server.client());
    for n in 0..1000 {
        other.cmd(&["SET", &format!("k{n}"), &n.to_string()]);
    }
    begin_and_wait(&server, &mut slow, "list");
    same.send(&["LLEN", "list"]);
    let mut replies = 0;
    let mut longest = Duration::ZERO;
    let pushed = loop {
        if let Some(pushed) = slow.reply_within(MOMENT).unwrap() {
            break pushed;
        }
        let began = Instant::now();
        let key = format!("k{}", replies % 1000);
        assert_eq!(other.cmd(&["GET", &key]), Value::Bulk((replies % 1000).to_string().into()));
        longest = longest.max(began.elapsed());
        replies += 1;
    };
    assert!(replies > 20, "{replies} replies, the longest after {longest:?}");
    assert_eq!(pushed, Value::Integer(2));
    assert_eq!(same.reply(), Value::Integer(2), "nobody sees half of it");
    let waited: u64 = other.info("stats", "held_up_usec_max").parse().unwrap();
    assert!(waited > 1000);
}

/// A connection's replies come in the order of its commands, also when its thread has changed in between.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_pipeline_keeps_its_order() {
    let server = server("1");
    let mut client = server.client();
    let mut sent = Vec::new();
    for n in 0..20 {
        match n % 10 {
            4 => sent.push(vec!["EVAL".to_owned(), SLOW.to_owned(), "1".into(), format!("l{n}")]),
            _ => sent.push(vec!["ECHO".to_owned(), n.to_string()]),
        }
    }
    for command in &sent {
        client.send(&command.iter().map(String::as_str).collect::<Vec<_>>());
    }
    for n in 0..20 {
        let expected = match n % 10 {
            4 => Value::Integer(2),
            _ => Value::Bulk(n.to_string().into()),
        };
        assert_eq!(client.reply(), expected, "command {n}");
    }
}

/// Blocked, watching and tracking clients are notified of a slow command's changes.
#[test]
fn a_slow_write_notifies_blocked_watching_and_tracking_clients() {
    let server = server("2");
    let [mut slow, mut waits, mut watches, mut caches] = [(); 4].map(|()| server.client());
    waits.send(&["BLPOP", "list", "0"]);
    eventually("it waits", || server.client().info("clients", "blocked_clients") == "1");
    watches.cmd(&["WATCH", "list"]);
    caches.cmd(&["HELLO", "3"]);
    caches.cmd(&["CLIENT", "TRACKING", "ON"]);
    caches.cmd(&["LLEN", "list"]);
    begin(&mut slow, "list");
    assert_eq!(slow.reply(), Value::Integer(2));
    assert_eq!(waits.reply().items().unwrap()[1], Value::Bulk(b"a".to_vec()));
    watches.cmd(&["MULTI"]);
    watches.cmd(&["PING"]);
    assert_eq!(watches.cmd(&["EXEC"]), Value::NullArray);
    let told = caches.reply();
    assert!(ochre_testkit::line::show(&told).contains("invalidate"), "{told:?}");
}

/// Whole-keyspace commands either see a detached key as it was before the command, or wait for it.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn no_key_is_missing_during_a_slow_command() {
    let server = server("2");
    let [mut slow, mut other] = [(); 2].map(|()| server.client());
    other.cmd(&["SET", "more", "1"]);
    other.cmd(&["RPUSH", "list", "first"]);
    begin_and_wait(&server, &mut slow, "list");
    assert_eq!(other.cmd(&["DBSIZE"]), Value::Integer(2));
    assert_eq!(other.cmd(&["KEYS", "l*"]).items().unwrap().len(), 1);
    let scanned = other.cmd(&["SCAN", "0", "COUNT", "1000", "TYPE", "list"]);
    assert!(ochre_testkit::line::show(&scanned).contains("list"), "{scanned:?}");
    assert_eq!(slow.reply_within(MOMENT).unwrap(), None, "all of this was while it ran");
    // FLUSHALL must wait for detached keys.
    other.send(&["FLUSHALL"]);
    assert_eq!(slow.reply(), Value::Integer(3));
    assert_eq!(other.reply(), Value::Status(b"OK".to_vec()));
    assert_eq!(other.cmd(&["DBSIZE"]), Value::Integer(0));
}

/// A client that is killed gets no reply, and its connection is closed; what its command did stays.
#[test]
fn a_slow_client_can_be_killed() {
    let server = server("1");
    let [mut slow, mut other] = [(); 2].map(|()| server.client());
    let Value::Integer(id) = slow.cmd(&["CLIENT", "ID"]) else { panic!("an id") };
    begin_and_wait(&server, &mut slow, "list");
    assert_eq!(other.cmd(&["CLIENT", "KILL", "ID", &id.to_string()]), Value::Integer(1));
    assert_eq!(other.cmd(&["LLEN", "list"]), Value::Integer(2));
    eventually("it is gone", || {
        !ochre_testkit::line::show(&other.cmd(&["CLIENT", "LIST"])).contains(&format!("id={id} "))
    });
}

/// Large values of every kind, with writers, transactions, a snapshot and a replica beside them: in the end the replica, the
/// snapshot and the append-only file have what the primary has.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn files_and_replicas_agree_after_slow_commands() {
    let dir = ochre_testkit::TempDir::new("slow");
    let options = ["--io-threads", "2", "--appendonly", "yes", "--enable-debug-command", "yes"];
    let server = dir.run(&Program::Ochre, &options);
    let replica = Server::ochre(&["--enable-debug-command", "yes"]);
    let port = server.port().to_string();
    replica.client().cmd(&["REPLICAOF", "127.0.0.1", &port]);
    let mut client = server.client();
    for step in 0..60 {
        let numbers: Vec<String> =
            (step * 1000..(step + 1) * 1000).map(|n| n.to_string()).collect();
        let words = ["SADD", "set"].into_iter().chain(numbers.iter().map(String::as_str));
        client.cmd(&words.collect::<Vec<_>>());
        let pairs = numbers.iter().flat_map(|n| [n.as_str(), n.as_str()]);
        client.cmd(&["ZADD", "zset"].into_iter().chain(pairs).collect::<Vec<_>>());
    }
    std::thread::scope(|scope| {
        let slow: &[&[&str]] = &[
            &["SUNIONSTORE", "to", "set", "set"],
            &["ZUNIONSTORE", "zto", "2", "zset", "zset"],
            &["COPY", "zset", "copy", "REPLACE"],
            &["ZREMRANGEBYRANK", "zto", "0", "500"],
        ];
        for commands in
            [slow, &[&["MULTI"], &["SDIFFSTORE", "to2", "set", "few"], &["INCR", "n"], &["EXEC"]]]
        {
            let mut client = server.client();
            scope.spawn(move || {
                for _ in 0..15 {
                    for command in commands {
                        assert!(client.cmd(command).error().is_none());
                    }
                }
            });
        }
        let mut client = server.client();
        scope.spawn(move || {
            for n in 0..2000 {
                let name = ["set", "few", "other"][n % 3];
                client.cmd(&["SADD", name, &format!("m{n}")]);
                if n == 500 {
                    client.cmd(&["BGSAVE"]);
                }
            }
        });
    });
    assert_eq!(client.cmd(&["GET", "n"]), Value::Bulk(b"15".to_vec()));
    let digest = client.cmd(&["DEBUG", "DIGEST"]);
    eventually("the replica agrees", || replica.client().cmd(&["DEBUG", "DIGEST"]) == digest);
    client.cmd(&["DEBUG", "LOADAOF"]);
    assert_eq!(client.cmd(&["DEBUG", "DIGEST"]), digest);
}
