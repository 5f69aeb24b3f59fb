//! The locks of slow scripts, and of keys that a script did not declare: I1, I2, I4.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, Server};

use crate::replication::replica::ochre;

/// Lua code that runs long enough for the script's keys to be detached.
const SPIN: &str = "for i = 1, 50000000 do end";

/// Two unused keys of one shard, and one of another. KEYS lists shard after shard.
fn neighbours(client: &mut Client) -> [String; 3] {
    client.line("DEBUG POPULATE 20000");
    let keys = client.line("KEYS *");
    client.line("FLUSHALL");
    [0, 1, 19_999]
        .map(|at| String::from_utf8_lossy(keys.items().unwrap()[at].bytes().unwrap()).into())
}

fn begin(server: &Server, command: &[&str]) -> Client {
    let mut client = server.client();
    client.line("PING");
    client.send(command);
    sleep(Duration::from_millis(20));
    client
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_slow_script_is_atomic_for_undeclared_keys() {
    let server = ochre(&["--appendonly", "yes"]);
    let script = format!("redis.call('SET', 'x', 1) {SPIN} return redis.call('INCR', 'x')");
    let mut other = server.client();
    let mut slow = begin(&server, &["EVAL", &script, "1", "k"]);
    other.line("SET x 100");
    assert_eq!(slow.reply().integer(), Some(2));
    let live = other.line("GET x");
    assert_eq!(other.shown("DEBUG LOADAOF"), "OK");
    assert_eq!(other.line("GET x"), live);
}

#[test]
fn a_server_command_locks_its_undeclared_key() {
    let server = ochre(&[]);
    let mut client = server.client();
    client.line("SET x 1");
    let script = "return redis.call('MEMORY', 'USAGE', 'x')";
    assert_eq!(client.cmd(&["EVAL", script, "0"]), client.line("MEMORY USAGE x"));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_slow_script_serves_a_move_that_began_meanwhile() {
    let server = ochre(&[]);
    let mut client = server.client();
    let [declared, source, target] = neighbours(&mut client);
    let script = format!("{SPIN} return redis.call('LPUSH', ARGV[1], 'job')");
    let mut slow = begin(&server, &["EVAL", &script, "1", &declared, &source]);
    let moved = client.cmd(&["BLMOVE", &source, &target, "LEFT", "LEFT", "0"]);
    assert_eq!(moved.bytes(), Some(&b"job"[..]));
    assert_eq!(slow.reply().integer(), Some(1));
}

#[test]
fn a_script_can_be_killed_while_many_waits_time_out() {
    let server = ochre(&["--busy-reply-threshold", "1000"]);
    let mut waiters: Vec<Client> = (0..40).map(|_| server.client()).collect();
    for waiter in &mut waiters {
        waiter.send(&["BLPOP", "a", "0.3"]);
    }
    sleep(Duration::from_millis(100));
    let mut slow = begin(&server, &["EVAL", "redis.call('EXISTS', 'a') while true do end", "0"]);
    sleep(Duration::from_millis(1200));
    let mut client = server.client();
    wait_until("the script ends", || client.shown("SCRIPT KILL") == "OK");
    assert!(slow.reply().error().is_some());
    for waiter in &mut waiters {
        waiter.reply();
    }
    client.line("RPUSH a job");
    assert_eq!(client.integer("LLEN a"), 1);
}

/// Quadratic time would take minutes, and exceed the client's timeout.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_script_may_declare_very_many_keys() {
    let server = ochre(&[]);
    let keys: Vec<String> = (0..100_000).map(|n| format!("key:{n}")).collect();
    let script = "for i = 1, #KEYS do redis.call('SET', KEYS[i], 1) end";
    let mut command = vec!["EVAL", script, "100000"];
    command.extend(keys.iter().map(String::as_str));
    assert_eq!(server.client().cmd(&command).error(), None);
    assert_eq!(server.client().integer("DBSIZE"), 100_000);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_script_that_changes_keys_is_not_taken_for_confined() {
    let server = ochre(&[]);
    let mut client = server.client();
    for change in [
        "local a, b = 1; a, KEYS[1], b = 1, 'other', 2",
        "local t = {} function t.unpack(k) k[1] = 'other' end t.unpack(KEYS)",
    ] {
        let script = format!("{change} {SPIN} return redis.call('INCR', KEYS[1])");
        assert_eq!(client.cmd(&["EVAL", &script, "1", "k"]).error(), None);
    }
    assert_eq!(client.integer("INCR other"), 3);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_ttl_does_not_count_the_slow_command_before_it() {
    let server = ochre(&[]);
    let mut client = server.client();
    let pipeline = format!("SET a 1 PX 99999\r\nEVAL '{SPIN}' 0\r\nSET b 1 PX 99999\r\n");
    client.send_raw(pipeline.as_bytes());
    for _ in 0..3 {
        assert_eq!(client.reply().error(), None);
    }
    assert!(client.integer("PEXPIRETIME b") > client.integer("PEXPIRETIME a") + 2);
}

#[test]
fn a_blocked_reader_does_not_mistake_streams_held_by_a_script_for_deleted() {
    let server = ochre(&[]);
    let mut client = server.client();
    let [a, b, _] = neighbours(&mut client);
    for key in [&a, &b] {
        client.line(&format!("XGROUP CREATE {key} streams $ MKSTREAM"));
    }
    // The group's name must not be taken for the keyword either.
    let read = format!("XREADGROUP BLOCK 0 GROUP streams c STREAMS {a} {b} > >");
    let mut reader = begin(&server, &read.split(' ').collect::<Vec<_>>());
    let _slow = begin(&server, &["EVAL", SPIN, "1", &b]);
    client.line(&format!("XADD {a} 1 f v"));
    assert_eq!(reader.reply().items().map(<[_]>::len), Some(1));
}

#[test]
fn a_script_can_be_killed_above_maxmemory() {
    let server = ochre(&["--maxmemory", "30mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.client();
    client.line("CONFIG SET busy-reply-threshold 100");
    let script = "redis.call('GET', 'k') local s = ('x'):rep(4e7) while true do end";
    let mut slow = begin(&server, &["EVAL", script, "0"]);
    wait_until("the script is busy", || server.log().contains("Slow script"));
    assert_eq!(client.shown("SCRIPT KILL"), "OK");
    assert!(slow.reply().error().is_some());
}
