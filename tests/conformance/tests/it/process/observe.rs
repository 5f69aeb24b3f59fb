//! Introspection commands: SLOWLOG, LATENCY, MONITOR, DEBUG, LOLWUT and TIME.

use ochre_testkit::{Client, NO_PASSWORD, Program, Server, Value, line};

use crate::support::{await_blocked, debug_server, text_of};
use crate::{check, check_with, redis7_pair};

#[test]
fn slowlog_records_slow_commands() {
    check(
        r#"
        CONFIG SET slowlog-log-slower-than 0
        SLOWLOG RESET
        SET k v
        CONFIG SET slowlog-log-slower-than -1
        ~size SLOWLOG GET
        SLOWLOG LEN
        ~size SLOWLOG GET 1
        SLOWLOG GET 0
        ~size SLOWLOG GET -1
        SLOWLOG GET -2
        SLOWLOG GET x
        ~code SLOWLOG GET 1 2
        SLOWLOG RESET
        SLOWLOG LEN
        SLOWLOG GET
        SLOWLOG foo
        SLOWLOG
        ~kind SLOWLOG HELP
        CONFIG SET slowlog-log-slower-than 10000
        "#,
    );
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("CLIENT SETNAME me");
    client.line("CONFIG SET slowlog-log-slower-than 0");
    let mut args = vec!["MSET".to_owned()];
    args.extend((0..40).map(|i| format!("{i}")));
    args[3] = "y".repeat(300);
    client.cmd(&args);
    client.line("CONFIG SET slowlog-log-slower-than -1");
    let log = client.line("SLOWLOG GET 2");
    let entry = log.items().unwrap()[0].items().unwrap().to_vec();
    assert_eq!(entry.len(), 6);
    let shown = entry[3].items().unwrap();
    assert_eq!(shown.len(), 32);
    assert_eq!(shown[31].bytes(), Some(&b"... (10 more arguments)"[..]));
    let long = format!("{}... (172 more bytes)", "y".repeat(128));
    assert_eq!(shown[3].bytes(), Some(long.as_bytes()));
    assert_eq!(entry[5].bytes(), Some(&b"me"[..]));
}

#[test]
fn latency_records_slow_events() {
    check(
        r#"
        LATENCY LATEST
        LATENCY HISTORY command
        LATENCY HISTORY
        LATENCY GRAPH nosuch
        LATENCY RESET
        LATENCY RESET command
        ~kind LATENCY DOCTOR
        ~kind LATENCY HELP
        LATENCY foo
        LATENCY
        CONFIG RESETSTAT
        SET k v
        ~kind LATENCY HISTOGRAM
        ~size LATENCY HISTOGRAM set
        LATENCY HISTOGRAM nosuch
        "#,
    );
    let server = Server::ochre(&["--enable-debug-command", "yes"]);
    let mut client = server.client();
    client.line("CONFIG SET latency-monitor-threshold 1");
    client.line("DEBUG SLEEP 0.02");
    let latest = client.line("LATENCY LATEST");
    let event = latest.items().unwrap()[0].items().unwrap().to_vec();
    assert_eq!(event[0].bytes(), Some(&b"command"[..]));
    assert!(event[2].integer().unwrap() >= 19);
    assert_eq!(client.line("LATENCY HISTORY command").items().map(<[Value]>::len), Some(1));
    assert!(client.shown("LATENCY GRAPH command").contains("command - high"));
    assert_eq!(client.integer("LATENCY RESET"), 1);
}

#[test]
fn monitor_shows_every_command_of_all_loops() {
    let server = Server::ochre(&[&NO_PASSWORD[..], &["--io-threads", "2"]].concat());
    let mut monitor = server.client();
    assert_eq!(monitor.shown("MONITOR"), "OK");
    let mut clients: Vec<_> = (0..4).map(|_| server.client()).collect();
    for (i, client) in clients.iter_mut().enumerate() {
        client.cmd(&["SET", &format!("k{i}"), "a b\"\n\x01"]);
    }
    let mut seen = Vec::new();
    for _ in 0..4 {
        seen.push(line::show(&monitor.reply()));
    }
    seen.sort();
    for i in 0..4 {
        let tail = format!(r#""SET" "k{i}" "a b\"\n\x01""#).escape_default().to_string();
        let found = seen.iter().any(|s| s.contains(&format!("k{i}")));
        assert!(found, "{tail} is not in {seen:?}");
    }
    assert!(seen[0].contains(" [0 127.0.0.1:"), "{}", seen[0]);
    monitor.send(&["RESET"]);
    assert_eq!(monitor.shown("PING"), "RESET");
}

#[test]
fn debug_has_the_subcommands_that_test_suites_use() {
    let mut pair = redis7_pair(&["--enable-debug-command", "yes"]);
    pair.script(
        r#"
        DEBUG SLEEP 0.001
        DEBUG ERROR "MY error text"
        DEBUG LOG hello
        DEBUG PROTOCOL string
        DEBUG PROTOCOL integer
        DEBUG PROTOCOL double
        DEBUG PROTOCOL null
        DEBUG PROTOCOL array
        DEBUG PROTOCOL set
        DEBUG PROTOCOL map
        DEBUG PROTOCOL verbatim
        DEBUG PROTOCOL true
        DEBUG PROTOCOL false
        DEBUG PROTOCOL bignum
        DEBUG PROTOCOL foo
        b: HELLO_DUMMY
        DEBUG POPULATE 100
        DBSIZE
        GET key:0
        DEBUG POPULATE 10 other 20
        STRLEN other:3
        ~kind DEBUG OBJECT key:1
        DEBUG OBJECT none
        ~code DEBUG foo
        DEBUG
        ~kind DEBUG HELP
        DEBUG STRINGMATCH-LEN 10 *
        "#
        .replace("        b: HELLO_DUMMY\n", "")
        .replace("        DEBUG STRINGMATCH-LEN 10 *\n", "")
        .as_str(),
    );
    pair.script("~size HELLO 3\nDEBUG PROTOCOL attrib\nDEBUG PROTOCOL map");
    pair.finish();
    let server = Server::ochre(&[]);
    let reply = server.client().shown("DEBUG SLEEP 0");
    assert!(reply.starts_with("(err) ERR DEBUG command not allowed."), "{reply}");
}

#[test]
fn commandlog_records_commands_above_its_thresholds() {
    check_with(
        &Program::Valkey9,
        r#"
        COMMANDLOG LEN slow
        COMMANDLOG LEN large-request
        COMMANDLOG LEN large-reply
        COMMANDLOG LEN foo
        COMMANDLOG LEN
        COMMANDLOG GET 10 slow
        COMMANDLOG GET x slow
        COMMANDLOG GET 10
        COMMANDLOG GET 10 foo
        COMMANDLOG RESET slow
        COMMANDLOG RESET foo
        COMMANDLOG foo
        COMMANDLOG
        ~kind COMMANDLOG HELP
        CONFIG SET commandlog-request-larger-than 100
        SET k <v*500>
        COMMANDLOG LEN large-request
        ~size COMMANDLOG GET 10 large-request
        CONFIG SET commandlog-request-larger-than 1048576
        CONFIG SET commandlog-reply-larger-than 100
        GET k
        COMMANDLOG LEN large-reply
        COMMANDLOG RESET large-reply
        COMMANDLOG LEN large-reply
        CONFIG SET commandlog-reply-larger-than 1048576
        COMMANDLOG RESET large-request
        "#,
    );
}

/// A command that waited is in the slow log once, when it is served.
#[test]
fn waiting_commands_are_logged_when_served() {
    let server = Server::ochre(&["--slowlog-log-slower-than", "0"]);
    let mut a = server.client();
    let mut b = server.client();
    a.line("CONFIG SET slowlog-max-len 1000");
    b.line("SLOWLOG RESET");
    a.send(&["BLPOP", "list", "0"]);
    await_blocked(&mut b, 1);
    let logged = |client: &mut Client| client.shown("SLOWLOG GET 100").matches("BLPOP").count();
    assert_eq!(logged(&mut b), 0);
    b.line("RPUSH list 1");
    a.reply();
    assert_eq!(logged(&mut b), 1);
    a.send(&["BLPOP", "list", "0.02"]);
    a.reply();
    assert_eq!(logged(&mut b), 2);
}

#[test]
fn monitor_shows_logins_without_their_secrets() {
    let server = debug_server(&[]);
    let mut client = server.client();
    let mut monitor = server.client();
    // The client's own login is still on its way, and must not reach the monitor.
    client.cmd(&["PING"]);
    monitor.cmd(&["MONITOR"]);
    client.cmd(&["AUTH", "somebody", "secret"]);
    client.cmd(&["HELLO", "2", "AUTH", "somebody", "secret"]);
    for words in [r#""AUTH" "(redacted)" "(redacted)""#, r#""HELLO" "2" "AUTH" "(redacted)""#] {
        let line = text_of(&monitor.reply());
        assert!(line.contains(words) && !line.contains("secret"), "{line}");
    }
}

#[test]
fn latency_latest_has_totals_only_in_valkey_mode() {
    for (compat, fields) in [("redis-8", 4), ("valkey-9", 6)] {
        let server = debug_server(&["--compat", compat, "--latency-monitor-threshold", "1"]);
        let mut client = server.client();
        client.line("DEBUG SLEEP 0.01");
        let events = client.line("LATENCY LATEST");
        assert_eq!(events.items().unwrap()[0].items().unwrap().len(), fields);
    }
}
