//! Limits of scripts: scripts that do not end, budgets, and eviction from the script cache.

use std::time::Duration;

use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Server, Value};

/// During an endless script, clients of another event loop get BUSY and can kill it.
#[test]
fn an_endless_script_causes_busy_and_can_be_killed() {
    let server = Server::ochre(&["--io-threads", "2", "--busy-reply-threshold", "100"]);
    let mut busy = Vec::new();
    // Connections are spread over the loops: one of the others is on the other loop.
    let mut runner = server.client();
    let mut others: Vec<_> = (0..3).map(|_| server.client()).collect();
    runner.send(&["EVAL", "while true do pcall(function() while true do end end) end", "0"]);
    sleep(Duration::from_millis(600));
    for other in &mut others {
        other.send(&["GET", "x"]);
        other.send(&["SCRIPT", "KILL"]);
    }
    for other in &mut others {
        busy.push((other.reply(), other.reply()));
    }
    let Value::Error(ended) = runner.reply() else { panic!("the script was ended") };
    let ended = String::from_utf8_lossy(&ended).into_owned();
    assert!(ended.starts_with("ERR Script killed by user with SCRIPT KILL"), "{ended}");
    let told = busy.iter().any(|(get, kill)| {
        matches!(get, Value::Error(text) if text.starts_with(b"BUSY"))
            && *kill == Value::Status(b"OK".to_vec())
    });
    assert!(told, "{busy:?}");
    assert_eq!(others[0].cmd(&["GET", "x"]), Value::NullBulk);
}

/// Commands that arrive together with an endless script are served, although their sockets produce
/// no new readiness event.
#[test]
fn clients_that_arrive_with_an_endless_script_get_an_answer() {
    let server = Server::ochre(&[
        "--io-threads",
        "1",
        "--busy-reply-threshold",
        "50",
        "--enable-debug-command",
        "yes",
    ]);
    let mut sleeper = server.client();
    let mut runner = server.client();
    let mut other = server.client();
    for client in [&mut runner, &mut other] {
        client.cmd(&["PING"]);
    }
    // All commands arrive while the event loop sleeps.
    sleeper.send(&["DEBUG", "SLEEP", "0.3"]);
    sleep(Duration::from_millis(100));
    runner.send(&["EVAL", "while true do end", "0"]);
    sleep(Duration::from_millis(20));
    other.send(&["GET", "x"]);
    // The other client is served, and gets BUSY once the script has run for 50 ms.
    let mut reply = other.reply();
    let until = Instant::now() + Duration::from_secs(30);
    while !matches!(&reply, Value::Error(text) if text.starts_with(b"BUSY")) {
        assert_eq!(reply, Value::NullBulk);
        assert!(Instant::now() < until, "it is never busy");
        reply = other.cmd(&["GET", "x"]);
    }
    // The script's client sends more while its script runs.
    runner.send(&["PING"]);
    sleep(Duration::from_millis(200));
    assert_eq!(other.cmd(&["SCRIPT", "KILL"]), Value::Status(b"OK".to_vec()));
    assert!(matches!(runner.reply(), Value::Error(_)));
    assert_eq!(runner.reply(), Value::Status(b"PONG".to_vec()));
}

/// Scripts cached by EVAL can be evicted; those from SCRIPT LOAD cannot.
#[test]
fn scripts_are_evicted() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let Value::Bulk(kept) = client.cmd(&["SCRIPT", "LOAD", "return 'kept'"]) else {
        panic!("a name")
    };
    let first = "return 'first'";
    client.cmd(&["EVAL", first, "0"]);
    for n in 0..500 {
        client.cmd(&["EVAL", &format!("return {n}"), "0"]);
    }
    let kept = String::from_utf8(kept).unwrap();
    assert_eq!(client.cmd(&["EVALSHA", &kept, "0"]), Value::Bulk(b"kept".to_vec()));
    assert_eq!(client.cmd(&["SCRIPT", "SHOW", &kept]), Value::Bulk(b"return 'kept'".to_vec()));
    let Value::Bulk(info) = client.cmd(&["INFO", "stats"]) else { panic!("text") };
    assert!(String::from_utf8_lossy(&info).contains("evicted_scripts:1\r\n"));
}

/// Ochre's script memory and instruction limits are enforced.
#[test]
fn memory_and_instruction_limits_are_enforced() {
    let server =
        Server::ochre(&["--script-memory-limit", "16mb", "--script-instruction-limit", "3000000"]);
    let mut client = server.client();
    let mut fails = |script: &str, text: &[u8]| {
        let Value::Error(error) = client.cmd(&["EVAL", script, "0"]) else { panic!("{script}") };
        assert!(error.starts_with(text), "{}", String::from_utf8_lossy(&error));
        assert_eq!(client.cmd(&["EVAL", "return 1", "0"]), Value::Integer(1));
    };
    fails("return string.rep('x', 100000000)", b"ERR not enough memory");
    fails("while true do end", b"ERR Script used more than script-instruction-limit");
}

/// The allocator would refuse these scripts, which would end the process.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_script_gets_an_error_before_the_address_space_ends() {
    let limited = ["prlimit", "--as=2000000000"];
    let server = ochre_testkit::Server::start_behind(&limited, &ochre_testkit::Program::Ochre, &[]);
    let mut client = server.client();
    for script in [
        "local t = {} for i = 1, 100 do t[i] = string.rep('x', 1e8) .. i end",
        "return #string.rep('x', 1e9)",
    ] {
        let reply = ochre_testkit::line::show(&client.cmd(&["EVAL", script, "0"]));
        assert!(reply.contains("not enough memory"), "{reply}");
    }
    assert_eq!(client.shown("PING"), "PONG");
}
