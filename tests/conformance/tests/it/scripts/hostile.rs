//! Malicious scripts: isolation, termination and cleanup.

use std::time::Duration;

use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Server, Value};

fn text(value: Value) -> String {
    match value {
        Value::Bulk(text) | Value::Status(text) | Value::Error(text) => {
            String::from_utf8_lossy(&text).into_owned()
        }
        other => format!("{other:?}"),
    }
}

/// A script cannot inject functions into other users' scripts.
#[test]
fn scripts_of_others_cannot_be_changed() {
    let server = Server::ochre(&[]);
    let mut admin = server.client();
    let mut low = server.client();
    admin.cmd(&["SET", "secret", "x"]);
    admin.cmd(&["ACL", "SETUSER", "low", "on", ">pw", "~low:*", "+eval", "+set"]);
    low.cmd(&["AUTH", "low", "pw"]);
    for script in [
        "local _, t = pairs(redis) t.call = function() return 'mine' end",
        "local _, t = pairs(_G) t.redis = {call = function() return 'mine' end}",
        "getmetatable('').__index = function() return 'mine' end",
        "-- \rredis.call = function() return 'mine' end",
    ] {
        let got = text(low.cmd(&["EVAL", script, "0"]));
        assert!(got.contains("Attempt to modify a readonly table"), "{got}");
        let got = admin.cmd(&["EVAL", "return redis.call('GET', 'secret')", "0"]);
        assert_eq!(got, Value::Bulk(b"x".to_vec()));
    }
}

/// SCRIPT KILL and shutdown stop loops inside `pcall` and similar functions.
#[test]
fn script_kill_stops_a_loop_inside_pcall() {
    const LOOPS: [&str; 4] = [
        "xpcall(function() error('x') end, function() while true do end end)",
        "while true do pcall(function() while true do end end) end",
        "string.find(('a'):rep(60), ('a?'):rep(60) .. ('a'):rep(60))",
        "while true do redis.call('GET', 'x') end",
    ];
    let mut server = Server::ochre(&["--busy-reply-threshold", "20"]);
    let mut runner = server.client();
    let mut other = server.client();
    for script in LOOPS {
        runner.send(&["EVAL", script, "0"]);
        sleep(Duration::from_millis(200));
        assert!(text(other.cmd(&["GET", "x"])).starts_with("BUSY"), "{script}");
        assert_eq!(other.cmd(&["SCRIPT", "KILL"]), Value::Status(b"OK".to_vec()), "{script}");
        assert!(text(runner.reply()).starts_with("ERR Script killed by user"), "{script}");
        assert_eq!(other.cmd(&["GET", "x"]), Value::NullBulk);
    }
    runner.send(&["EVAL", LOOPS[0], "0"]);
    sleep(Duration::from_millis(200));
    other.send(&["SHUTDOWN", "NOSAVE"]);
    assert!(server.await_exit().is_some(), "the server goes on");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn thousands_of_scripts_do_not_exhaust_the_interpreter() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for n in 0..9000 {
        client.send(&["SCRIPT", "LOAD", &format!("return {n}")]);
    }
    for _ in 0..9000 {
        client.reply();
    }
    let delete =
        "local t = {} for i = 1, 7999 do t[i] = 'k' .. i end return redis.call('DEL', unpack(t))";
    assert_eq!(client.cmd(&["EVAL", delete, "0"]), Value::Integer(0));
    let library = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
    assert_eq!(client.cmd(&["FUNCTION", "LOAD", library]), Value::Bulk(b"l".to_vec()));
    assert_eq!(client.cmd(&["FCALL", "f", "0"]), Value::Integer(1));
}

/// One script's use of memory is not charged to the next.
#[test]
fn the_memory_of_one_script_is_not_charged_to_the_next() {
    let server = Server::ochre(&["--script-memory-limit", "16mb"]);
    let mut client = server.client();
    let library = "#!lua name=l\nlocal kept = {}
        redis.register_function('keep', function() for i = 1, 1e7 do kept[#kept + 1] = {i} end end)
        redis.register_function('f', function() return 1 end)";
    client.cmd(&["FUNCTION", "LOAD", library]);
    let greedy = "local t = {} for i = 1, 1e7 do t[i] = {i} end";
    for greedy in [&["EVAL", greedy, "0"][..], &["FCALL", "keep", "0"]] {
        for _ in 0..3 {
            let got = text(client.cmd(greedy));
            assert!(got.starts_with("ERR not enough memory"), "{got}");
            let modest = "local t = {} for i = 1, 5e4 do t[i] = {i} end return #t";
            assert_eq!(client.cmd(&["EVAL", modest, "0"]), Value::Integer(50_000));
            assert_eq!(client.cmd(&["FCALL", "f", "0"]), Value::Integer(1));
        }
    }
}

/// The library keeps too little for its interpreter to be replaced.
#[test]
fn the_locals_of_a_library_are_not_charged_to_a_script() {
    // On simulated time, no other thread with another interpreter takes over.
    simulate!();
    let server = Server::ochre(&["--script-memory-limit", "16mb"]);
    let mut client = server.client();
    let library = "#!lua name=l\nlocal kept
        redis.register_function('keep', function() kept = ('x'):rep(1e7) return #kept end)";
    client.cmd(&["FUNCTION", "LOAD", library]);

    assert_eq!(client.integer("FCALL keep 0"), 10_000_000);
    assert_eq!(client.cmd(&["EVAL", "return #('y'):rep(1e7)", "0"]), Value::Integer(10_000_000));
}

/// `redis-cli --ldb` continues after SCRIPT DEBUG has failed.
#[test]
fn a_script_to_debug_does_not_run() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let script = ["EVAL", "return redis.call('SET', 'x', '1')", "0"];
    assert!(text(client.cmd(&["SCRIPT", "DEBUG", "YES"])).starts_with("ERR The Lua debugger"));
    assert!(text(client.cmd(&script)).starts_with("ERR Scripts cannot be debugged here"));
    assert_eq!(client.cmd(&["EXISTS", "x"]), Value::Integer(0));
    assert_eq!(server.client().cmd(&["EVAL", "return 1", "0"]), Value::Integer(1));
    assert_eq!(client.cmd(&["SCRIPT", "DEBUG", "NO"]), Value::Status(b"OK".to_vec()));
    assert_eq!(client.cmd(&script), Value::Status(b"OK".to_vec()));
    // `valkey-cli --ldb` names the engine.
    client.cmd(&["SCRIPT", "DEBUG", "yes", "lua"]);
    assert!(client.cmd(&script).error().is_some());
}

/// Time advances within a script only under `compat redis-7.0`.
#[test]
fn time_advances_as_in_redis_7() {
    let script = "local a = redis.call('TIME') for i = 1, 1e6 do end local b = redis.call('TIME')
                  return a[1] == b[1] and a[2] == b[2] and 'stands' or 'goes on'";
    for (compat, expected) in [("redis-7.0", "goes on"), ("redis-7.2", "stands")] {
        let server = Server::ochre(&["--compat", compat]);
        assert_eq!(text(server.client().cmd(&["EVAL", script, "0"])), expected, "{compat}");
    }
}

/// Lua 5.1 hashes only some bytes of a long string, and needed 25 s for these.
#[test]
fn similar_strings_do_not_collide() {
    let server = Server::ochre(&[]);
    let script = "local all, head, tail = {}, ('x'):rep(970), ('x'):rep(25)
        for i = 10000, 49999 do all[head .. i .. tail] = true end return 1";
    let began = Instant::now();
    assert_eq!(server.client().cmd(&["EVAL", script, "0"]).error(), None);
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
}

#[test]
fn no_source_overflows_the_compilers_stack() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let chains = ["+a", "..a", " and a", ".b", "()", "[1]", ":b()", "^a"].map(|link| {
        format!(
            "local a return {}a{}",
            "(".repeat(150),
            [link.repeat(800), ")".into()].concat().repeat(150)
        )
    });
    let branches = format!("local a if a then {} end", "elseif a then ".repeat(100_000));
    for source in chains.iter().chain([&branches]) {
        client.cmd(&["SCRIPT", "LOAD", source]);
        client.cmd(&["EVAL_RO", "return loadstring(ARGV[1])", "0", source]);
        client.cmd(&["FUNCTION", "LOAD", &format!("#!lua name=l\n{source}")]);
    }
    assert_eq!(client.shown("PING"), "PONG");
}
