//! A script's result does not depend on the thread that runs it, although each has its own interpreter.

use std::collections::BTreeSet;

use ochre_testkit::line::show;
use ochre_testkit::oracle::Pair;
use ochre_testkit::{Client, Server};

use super::redis_pair;
use crate::at_once;

fn four_loops() -> Server {
    Server::ochre(&["--io-threads", "4"])
}

fn eval(client: &mut Client, script: &str) -> String {
    show(&client.cmd(&["EVAL", script, "0"]))
}

#[test]
fn random_names_from_all_loops_are_distinct() {
    let server = four_loops();
    let script = "return redis.call('HSET', KEYS[1], tostring(math.random()), 1)";

    at_once(
        8,
        || server.client(),
        |_, mut client| (0..100).for_each(|_| drop(client.cmd(&["EVAL", script, "1", "hash"]))),
    );
    assert_eq!(server.client().integer("HLEN hash"), 800);
}

#[test]
fn a_sliding_window_limiter_admits_its_limit() {
    let server = four_loops();
    let script = "if redis.call('ZCARD', KEYS[1]) >= 1000 then return 0 end
        redis.call('ZADD', KEYS[1], ARGV[1], ARGV[1] .. '-' .. math.random())
        return 1";
    let is_admitted = |client: &mut Client| {
        client.cmd(&["EVAL", script, "1", "window", "1700000000"]).integer() == Some(1)
    };

    let admitted = at_once(
        8,
        || server.client(),
        |_, mut client| (0..200).filter(|_| is_admitted(&mut client)).count(),
    );
    assert_eq!(admitted.iter().sum::<usize>(), 1000);
}

/// A spare thread takes over the loop of a slow script, and has a new interpreter.
#[test]
fn a_slow_script_does_not_restart_the_sequence() {
    let server = Server::ochre(&["--io-threads", "1", "--busy-reply-threshold", "1"]);
    let mut client = server.client();
    let mut slow = server.client();
    let draw = "return math.random(1e9)";
    let mut seen = BTreeSet::from([eval(&mut client, draw)]);

    for _ in 0..3 {
        slow.send(&["EVAL", "while true do end", "0"]);
        ochre_testkit::raw::wait_until("it is killed", || client.shown("SCRIPT KILL") == "OK");
        assert!(slow.reply().error().is_some());

        let number = eval(&mut client, draw);
        assert!(number.starts_with("(int)") && seen.insert(number), "{seen:?}");
    }
}

#[test]
fn scripts_that_run_at_once_keep_their_own_seed_and_settings() {
    let server = four_loops();
    let script = "math.randomseed(ARGV[1])
        cjson.encode_number_precision(ARGV[1])
        for _ = 1, 500 do math.random() end
        return cjson.encode(math.random())";
    let run = |client: &mut Client, index: usize| {
        let number = (index + 1).to_string();
        show(&client.cmd(&["EVAL", script, "1", &number, &number]))
    };
    let alone = Vec::from_iter((0..8).map(|index| run(&mut server.client(), index)));

    at_once(
        8,
        || server.client(),
        |index, mut client| (0..20).for_each(|_| assert_eq!(run(&mut client, index), alone[index])),
    );
}

/// Reads the state that earlier scripts have left, by several clients, in scripts and in functions.
fn compare_state(pair: &mut Pair) {
    let code = "return {math.random(1e9), cjson.encode(1 / 3), cjson.decode_max_depth()}";
    let library = format!("#!lua name=r\nredis.register_function('read', function() {code} end)");
    pair.run(&["FUNCTION", "LOAD", "REPLACE", &library], &[]);

    for client in ["a", "b", "c", "d"].repeat(2) {
        pair.run_as(client, &["EVAL", code, "0"], &[]);
        pair.run_as(client, &["FCALL", "read", "0"], &[]);
    }
}

#[test]
fn the_state_that_a_script_leaves_is_that_of_redis() {
    let mut pair = redis_pair(&[]);
    let library = "#!lua name=w\nredis.register_function('write', function()
        math.randomseed(7) cjson.encode_number_precision(5) end)";
    let commands: [&[&str]; _] = [
        &["FUNCTION", "LOAD", library],
        &["EVAL", "math.randomseed(5) return math.random(100)", "0"],
        &["EVAL", "cjson.encode_number_precision(3)", "0"],
        &["EVAL", "cjson.decode_max_depth(9) math.randomseed(6) error('failed')", "0"],
        &["EVAL", "cjson.new().encode_number_precision(2)", "0"],
        &["FCALL", "write", "0"],
        &["SCRIPT", "FLUSH"],
        &["EVAL", "cjson.encode_number_precision(4)", "0"],
        &["FUNCTION", "FLUSH"],
    ];

    for command in commands {
        pair.run(command, &[]);
        compare_state(&mut pair);
    }
    pair.finish();
}

#[test]
fn all_interpreters_follow_a_change_of_compat() {
    let server = four_loops();
    let mut early = server.client();
    let version = "return redis.REDIS_VERSION";
    let before = eval(&mut early, version);

    assert_eq!(early.shown("CONFIG SET compat redis-7.0"), "OK");
    let after = eval(&mut early, version);
    assert_ne!(after, before);
    for mut client in [(); 4].map(|()| server.client()) {
        assert_eq!(eval(&mut client, version), after);
    }
}

#[test]
fn an_interpreter_does_not_keep_the_large_arguments_of_its_last_script() {
    let server = Server::ochre(&[]);
    let client = &mut server.client();
    client.cmd(&["EVAL", "return #ARGV[1]", "0", &"v".repeat(8 << 20)]);

    let bytes: usize = client.info("memory", "used_memory_vm_total").parse().unwrap();
    assert!(bytes < 1 << 20, "{bytes}");
}

const COUNTERS: &str = "#!lua name=counters
    local calls, seen = 0, {}
    redis.register_function('count', function() calls = calls + 1 return calls end)
    redis.register_function('note', function(keys, args)
        table.insert(seen, args[1])
        redis.call('SET', keys[1], table.concat(seen))
        return {redis.call('GET', keys[1]), redis.pcall('INCR', keys[1]), redis.acl_check_cmd('GET', 'k')}
    end)
    redis.register_function('fail', function(keys) calls = calls + 100 redis.call('LPOP', keys[1]) end)
    redis.register_function('spin', function() while true do end end)
    redis.register_function('flood', function()
        local text, all = string.rep('x', 1e6), {}
        for i = 1, 1e4 do all[i] = text .. i end
    end)";

#[test]
fn all_clients_share_the_variables_of_a_library() {
    let server = four_loops();
    server.client().cmd(&["FUNCTION", "LOAD", COUNTERS]);
    let counts = at_once(
        8,
        || server.client(),
        |_, mut client| Vec::from_iter((0..50).map(|_| client.integer("FCALL count 0"))),
    );
    assert_eq!(BTreeSet::from_iter(counts.concat()), BTreeSet::from_iter(1..=400));

    let constant = "#!lua name=constant
        local limits = {low = 1}
        redis.register_function('low', function() return limits.low end)";
    let mut client = server.client();
    client.cmd(&["FUNCTION", "LOAD", constant]);
    let exclusive = client.shown("SCRIPT EXPLAIN");
    assert!(
        exclusive.contains("its own variables") && !exclusive.contains("\"low\""),
        "{exclusive}"
    );
}

#[test]
fn the_variables_of_a_library_last_as_long_as_in_redis() {
    let mut pair = redis_pair(&[]);
    let load: &[&str] = &["FUNCTION", "LOAD", "REPLACE", COUNTERS];
    let other = "#!lua name=other\nlocal n = 0 redis.register_function('f', function() n = 1 end)";
    let commands: [&[&str]; _] = [
        load,
        &["FCALL", "note", "1", "k", "a"],
        &["FCALL", "fail", "1", "k"],
        &["SCRIPT", "FLUSH"],
        &["FUNCTION", "LOAD", other],
        &["FCALL", "f", "0"],
        &["FLUSHALL"],
        load,
    ];
    for command in commands {
        pair.run(command, &[]);
        pair.script(
            "FCALL count 0
            b: FCALL count 0
            c: FCALL note 1 k c
            MULTI
            FCALL count 0
            FCALL note 1 k m
            EXEC",
        );
    }
    pair.finish();
}

#[test]
fn a_library_keeps_its_variables_when_a_function_is_stopped() {
    let limits = ["--busy-reply-threshold", "1", "--script-memory-limit", "32mb"];
    let server = Server::ochre(&limits);
    let mut client = server.client();
    let mut slow = server.client();
    client.cmd(&["FUNCTION", "LOAD", COUNTERS]);
    assert_eq!(client.integer("FCALL count 0"), 1);

    slow.send(&["FCALL", "spin", "0"]);
    ochre_testkit::raw::wait_until("it is killed", || client.shown("FUNCTION KILL") == "OK");
    assert!(show(&slow.reply()).contains("killed"));
    assert!(client.shown("FCALL flood 0").contains("not enough memory"));
    assert_eq!(client.integer("FCALL count 0"), 2);
}
