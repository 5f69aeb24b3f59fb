//! Administrative commands take effect before their reply: when CLIENT KILL, ACL DELUSER, ACL
//! SETUSER or CLIENT PAUSE has answered, no command of the client concerned has an effect any more,
//! on whatever event loop it runs.

use std::sync::atomic::{AtomicBool, Ordering};

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Server, Value};

/// Rounds per test; enough to expose a race.
const ROUNDS: usize = 40;
/// Number of commands per pipeline.
const PIPELINE: usize = 500;

/// A server with an event loop for the administrator and others for the clients.
fn server() -> (Server, Client) {
    let server = Server::ochre(&["--io-threads", "4"]);
    let client = server.client();
    (server, client)
}

/// Runs `order` with the ID of a client of user `app` that keeps incrementing a counter. Checks
/// that the counter then stops.
fn stops_at_once(order: impl Fn(&mut Client, i64)) {
    let (server, mut admin) = server();
    for round in 0..ROUNDS {
        admin.line("ACL SETUSER app on nopass ~* &* +@all");
        let mut victim = server.client();
        assert_eq!(victim.shown("AUTH app x"), "OK");
        let id = victim.integer("CLIENT ID");
        let over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let over = &over;
            scope.spawn(move || {
                let batch = b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n".repeat(PIPELINE);
                while !over.load(Ordering::Relaxed) && victim.try_send_raw(&batch).is_ok() {
                    victim.discard_arrived();
                }
            });
            wait_until("it counts", || admin.shown("GET n") != "nil");
            order(&mut admin, id);
            let counted = admin.cmd(&["GET", "n"]);
            for _ in 0..20 {
                let later = admin.cmd(&["GET", "n"]);
                assert_eq!(later, counted, "round {round}: it went on after the answer");
            }
            over.store(true, Ordering::Relaxed);
            // Clean up the client's connection, whichever command was tested.
            admin.line("CLIENT UNPAUSE");
            admin.line(&format!("CLIENT KILL ID {id}"));
        });
        admin.line("DEL n");
    }
}

#[test]
fn a_killed_client_runs_nothing_more() {
    stops_at_once(|admin, id| {
        assert_eq!(admin.integer(&format!("CLIENT KILL ID {id}")), 1);
    });
}

#[test]
fn a_user_that_is_deleted_or_restricted_runs_nothing_more() {
    stops_at_once(|admin, _| assert_eq!(admin.integer("ACL DELUSER app"), 1));
    stops_at_once(|admin, _| assert_eq!(admin.shown("ACL SETUSER app -incr"), "OK"));
}

#[test]
fn client_pause_is_in_effect_when_it_replies() {
    stops_at_once(|admin, _| assert_eq!(admin.shown("CLIENT PAUSE 100000 WRITE"), "OK"));
}

/// A client killed while blocked must not consume the next element.
#[test]
fn a_killed_client_takes_no_element() {
    let (server, mut admin) = server();
    for _ in 0..ROUNDS {
        let mut waiting = server.client();
        let id = waiting.integer("CLIENT ID");
        waiting.send(&["BLPOP", "list", "0"]);
        wait_until("it waits", || admin.info("clients", "blocked_clients") == "1");
        admin.send_raw(
            format!("CLIENT KILL ID {id}\r\nLPUSH list hello\r\nLLEN list\r\n").as_bytes(),
        );
        let replies = [(); 3].map(|()| admin.reply());
        assert_eq!(replies, [1, 1, 1].map(Value::Integer));
        admin.line("DEL list");
        wait_until("it has gone", || admin.info("clients", "blocked_clients") == "0");
    }
}

/// Replies to a client that has not logged in cannot pile up.
#[test]
fn output_before_the_login_is_limited() {
    let server = Server::ochre(&["--requirepass", "pw"]);
    let mut stranger = server.client();
    let batch = b"PING\r\n".repeat(100_000);
    let mut sent = 0;
    while stranger.try_send_raw(&batch).is_ok() {
        sent += batch.len();
        assert!(sent < 256 << 20, "it may go on for ever");
    }
    let mut admin = server.client();
    admin.line("AUTH pw");
    let used: u64 = admin.info("memory", "used_memory").parse().unwrap();
    assert!(used < 20 << 20, "{used} bytes");
}

#[test]
fn a_replica_cannot_write_by_script_during_a_pause() {
    let (server, mut admin) = server();
    let mut replica = server.client();
    assert_eq!(admin.shown("CLIENT PAUSE 100000 WRITE"), "OK");
    replica.send_raw(b"SYNC\r\nEVAL \"redis.call('SET', 'k', 'v')\" 0\r\n");
    replica.until_closed();
    assert_eq!(admin.integer("EXISTS k"), 0);
}

#[test]
fn values_that_would_break_nodes_conf_are_refused() {
    let (_server, mut admin) = server();
    for name in [
        "availability-zone",
        "cluster-announce-ip",
        "cluster-announce-human-nodename",
        "cluster-announce-client-ipv4",
        "cluster-announce-client-ipv6",
    ] {
        for (value, is_valid) in
            [("a\nb", false), ("a b", false), ("a,b", false), ("a=b", false), ("", true)]
        {
            let reply = admin.cmd(&["CONFIG", "SET", name, value]);
            assert_eq!(reply.error().is_none(), is_valid, "{name} {value:?}");
        }
    }
}

#[test]
fn http_requests_do_not_fill_the_log() {
    let (server, _admin) = server();
    for _ in 0..20 {
        let mut browser = server.client();
        browser.send_raw(b"POST / HTTP/1.1\r\n");
        assert_eq!(browser.until_closed(), b"");
    }
    let lines = wait_for("the warning", || {
        Some(server.log().matches("SECURITY ATTACK").count()).filter(|count| *count > 0)
    });
    assert!(lines <= 2, "{lines} lines");
}

/// Without a limit, each of these replies would take 300 MB.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_reply_stops_growing_at_its_limit() {
    let (server, mut admin) = server();
    assert_eq!(admin.shown("CONFIG SET client-output-buffer-limit \"normal 1mb 0 0\""), "OK");
    assert_eq!(admin.shown("CONFIG SET script-memory-limit 10mb"), "OK");
    for command in ["SET k", "SADD s", "HSET h f", "ZADD z 1"] {
        admin.line(&format!("{command} {}", "x".repeat(10_000)));
    }
    let script = "local s, t = ('a'):rep(1e4), {} for i = 1, 3e4 do t[i] = s end return t";
    for request in [
        "SRANDMEMBER s -30000".to_owned(),
        "HRANDFIELD h -30000 WITHVALUES".to_owned(),
        "ZRANDMEMBER z -30000".to_owned(),
        format!("MGET{}", " k".repeat(30_000)),
        format!("HMGET h{}", " f".repeat(30_000)),
        format!("MULTI\r\n{}EXEC", "GET k\r\n".repeat(30_000)),
        format!("EVAL \"{script}\" 0"),
    ] {
        let mut client = server.client();
        client.send_raw(format!("{request}\r\n").as_bytes());
        assert!(client.until_closed().len() < 1 << 20);
    }
    let reply = admin.shown("EVAL \"return #redis.call('SRANDMEMBER', 's', -30000)\" 0");
    assert!(reply.contains("not enough memory"), "{reply}");
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    let peak_kb: u64 = peak.unwrap().parse().unwrap();
    assert!(peak_kb < 250_000, "{peak_kb} kB");
}
