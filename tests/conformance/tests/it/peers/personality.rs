//! With each `compat` value, Ochre's replies must be identical to those of the corresponding
//! server.
//!
//! Lines are commands, `name: command` by another client. A leading `!` leaves Redis 7.0 out; `-` leaves Redis 8 out;
//! `V` is for Valkey alone.

use std::collections::BTreeMap;

use ochre_testkit::line::{show, words};
use ochre_testkit::transcript::recorded;
use ochre_testkit::{Client, Program, Server, Value};

use crate::support::{debug_server, reply_text, text_of};

/// Each `compat` value with its reference server.
pub(crate) const FAMILIES: [(&str, Program); 3] = [
    ("redis-7.0", Program::Redis7),
    ("redis-8", Program::Redis("redis88")),
    ("valkey-9", Program::Valkey9),
];

/// A server and its named clients.
pub(crate) struct Side {
    server: Server,
    clients: BTreeMap<String, Client>,
}

impl Side {
    pub(crate) fn new(program: &Program, options: &[&str]) -> Side {
        Side { server: Server::start(program, options), clients: BTreeMap::new() }
    }

    pub(crate) fn run(&mut self, name: &str, args: &[Vec<u8>]) -> String {
        let server = &self.server;
        let client = self.clients.entry(name.to_owned()).or_insert_with(|| server.client());
        match client.try_cmd(args) {
            Ok(value) => show(&plain(value)),
            Err(_) => "closed".to_owned(),
        }
    }
}

/// Removes the volatile parts of a reply: client descriptions, times and ages.
fn plain(value: Value) -> Value {
    match value {
        Value::Array(items) => {
            let mut items: Vec<Value> = items.into_iter().map(plain).collect();
            for at in 1..items.len() {
                let name = items[at - 1].bytes().unwrap_or_default().to_vec();
                if [
                    &b"client-info"[..],
                    b"timestamp-created",
                    b"timestamp-last-updated",
                    b"age-seconds",
                ]
                .contains(&name.as_slice())
                {
                    items[at] = Value::Integer(0);
                }
            }
            Value::Array(items)
        }
        other => other,
    }
}

/// The lines of a script that are for this value of `compat`, without their marks.
fn lines_for<'s>(compat: &str, script: &'s str) -> Vec<&'s str> {
    let lines = script.lines().map(str::trim).filter(|line| !line.is_empty());
    let chosen = lines.filter_map(|line| {
        let line = match line.strip_prefix('-') {
            Some(_) if compat == "redis-8" => return None,
            rest => rest.unwrap_or(line),
        };
        match (line.strip_prefix('!'), line.strip_prefix("V ")) {
            (Some(_), _) if compat == "redis-7.0" => None,
            (_, Some(_)) if compat != "valkey-9" => None,
            (Some(rest), _) | (_, Some(rest)) => Some(rest),
            _ => Some(line),
        }
    });
    chosen.collect()
}

fn replies(mut side: Side, lines: &[&str]) -> Vec<String> {
    let run = |line: &&str| match line.split_once(": ") {
        Some((name, command)) if name.len() == 1 => side.run(name, &words(command)),
        _ => side.run("", &words(line)),
    };
    lines.iter().map(run).collect()
}

/// Runs a script on both sides, for each family.
pub(crate) fn same(options: &[&str], script: &str) {
    let mut differences = Vec::new();
    for (compat, program) in FAMILIES {
        let lines = lines_for(compat, script);
        let own_options = [options, &["--compat", compat]].concat();
        let ours = replies(Side::new(&Program::Ochre, &own_options), &lines);
        let question = [options, &lines].concat().join("\n");
        let theirs = recorded(&question, || replies(Side::new(&program, options), &lines));

        for (line, (ours, theirs)) in lines.iter().zip(ours.iter().zip(&theirs)) {
            if ours != theirs {
                differences.push(format!("{compat}> {line}\n  ours   {ours}\n  theirs {theirs}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn script_errors_follow_compat() {
    same(
        &[],
        r##"
        EVAL "return redis.call()" 0
        EVAL "return redis.call({})" 0
        EVAL "return redis.call('nosuch')" 0
        EVAL "return redis.call('get')" 0
        EVAL "return redis.pcall('get').err" 0
        EVAL "return redis.pcall({}).err" 0
        EVAL "return redis.log(1)" 0
        EVAL "return redis.setresp()" 0
        EVAL "return redis.acl_check_cmd({})" 0
        EVAL "return redis.acl_check_cmd('nosuch')" 0
        EVAL "error('x')" 0
        EVAL "return nosuch" 0
        V EVAL "return server.log(9, 'x')" 0
        FUNCTION LOAD "#!lua name=a\nredis.register_function()"
        FUNCTION LOAD "#!lua name=a\nredis.register_function('f', 1)"
        FUNCTION LOAD "#!lua name=a\nredis.register_function{function_name='f'}"
        "##,
    );
}

#[test]
fn errors_of_transactions_and_scans_follow_compat() {
    same(
        &[],
        r#"
        MULTI
        MULTI
        WATCH k
        SET k v
        EXEC
        SCAN 0 TYPE nosuch
        SCAN 0 TYPE String
        "#,
    );
}

#[test]
fn wait_in_a_script_does_not_block() {
    same(
        &[],
        r#"
        !EVAL "return redis.call('wait', '1', '0')" 0
        !EVAL "return redis.call('waitaof', '0', '1', '0')" 0
        EVAL "return redis.pcall('blpop', 'k', '0')" 0
        "#,
    );
}

/// `compat` selects the older server's error texts and command syntax.
#[test]
fn older_error_texts_follow_compat() {
    for (compat, counts, shapes) in [
        ("redis-7.0", "ERR syntax error", "exactly one of BYRADIUS and BYBOX can"),
        ("redis-7.2", "ERR syntax error", "exactly one of BYRADIUS and BYBOX can"),
        ("valkey-9", "Integer(0)", "exactly one of BYRADIUS, BYBOX and BYPOLYGON can"),
    ] {
        let server = debug_server(&["--compat", compat]);
        let mut client = server.client();
        assert_eq!(reply_text(&mut client, &["BITCOUNT", "k", "0"]), counts, "{compat}");
        client.line("GEOADD g 13 38 a");
        let reply = text_of(&client.line("GEOSEARCH g FROMLONLAT 13 38 ASC"));
        // Too few words for the command as it is: one more option each.
        let reply = if reply.contains("wrong number") {
            text_of(&client.line("GEOSEARCH g FROMLONLAT 13 38 ASC WITHDIST WITHHASH"))
        } else {
            reply
        };
        assert!(reply.contains(shapes), "{compat}: {reply}");
    }
}

/// Redis checks the rights for the first destination and writes the last. Ochre does as Valkey.
#[test]
fn the_last_destination_of_georadius_counts() {
    same(
        &[],
        r#"
        GEOADD g 13 38 a
        GEORADIUS g 13 38 1 km STORE first STOREDIST store STORE last
        EXISTS first store
        ZRANGE last 0 -1 WITHSCORES
        V ACL SETUSER u on nopass +@all %R~g %W~first
        V AUTH u x
        V GEORADIUS g 13 38 1 km STORE last STORE first
        V EVAL "return redis.pcall('georadius', 'g', 13, 38, 1, 'km', 'store', 'first', 'store', 'last').err ~= nil" 0
        "#,
    );
}

#[test]
fn a_queued_select_counts_for_the_rights_of_later_commands() {
    same(
        &[],
        r#"
        V ACL SETUSER v on nopass "(db=0 +@all -@read ~*)" "(db=2 +@all -@write ~*)"
        V AUTH v x
        V GET k
        V MULTI
        V SELECT 2
        V GET k
        V EXEC
        V MULTI
        V SELECT 0
        V GET k
        V EXEC
        V SELECT 16
        PING
        "#,
    );
}

#[test]
fn events_of_a_field_ttl_in_the_past_follow_compat() {
    let script = [
        "HEXPIRE h 0 FIELDS 1 a",
        "HGETEX h PXAT 1 FIELDS 2 a b",
        "HSETEX h PXAT 1 FIELDS 1 a 2",
        "HSETEX h PXAT 1 FIELDS 2 a 2 b 2",
        "HSETEX new PXAT 1 FIELDS 1 a 2",
    ];
    let events = |server: Server| {
        let mut client = server.client();
        let mut listener = server.client();
        client.line("CONFIG SET notify-keyspace-events AE");
        listener.line("PSUBSCRIBE __keyevent@*");
        for command in script {
            client.line("HSET h a 1 b 1");
            assert_eq!(client.line(command).error(), None);
        }
        listener.send(&["PING"]);
        let events = std::iter::repeat_with(|| text_of(&listener.reply()));
        Vec::from_iter(events.take_while(|text| !text.starts_with("pong")))
    };
    for (compat, peer) in FAMILIES.into_iter().filter(|(compat, _)| *compat != "redis-7.0") {
        let theirs = recorded(&script.join("\n"), || events(Server::start(&peer, &[])));
        assert_eq!(events(debug_server(&["--compat", compat])), theirs);
    }
}
