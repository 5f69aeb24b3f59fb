//! Sentinel replies compared with redis-sentinel 7.0.15, and newer commands.

use std::collections::BTreeSet;

use ochre_testkit::Client;
use ochre_testkit::{Program, Server, Value};

use super::watch::{Kind, Watcher, eventually, watch};

/// Commands whose replies must match byte for byte.
const SAME: &[&str] = &[
    "SENTINEL",
    "SENTINEL FOO",
    "SENTINEL MASTER",
    "SENTINEL MASTER nope",
    "SENTINEL MASTERS x",
    "SENTINEL SLAVES nope",
    "SENTINEL REPLICAS nope",
    "SENTINEL SENTINELS nope",
    "SENTINEL GET-MASTER-ADDR-BY-NAME nope",
    "SENTINEL GET-MASTER-ADDR-BY-NAME m",
    "SENTINEL CKQUORUM m",
    "SENTINEL CKQUORUM nope",
    "SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 1 0 *",
    "SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 x 0 *",
    "SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 1 x *",
    "SENTINEL MONITOR a 127.0.0.1 x 1",
    "SENTINEL MONITOR a 127.0.0.1 1 0",
    "SENTINEL MONITOR a nohost.invalid 1 1",
    "SENTINEL MONITOR m 127.0.0.1 1 1",
    "SENTINEL MONITOR ab 127.0.0.1 99999 1",
    "SENTINEL SET m foo 1",
    "SENTINEL SET m quorum 0",
    "SENTINEL SET m quorum",
    "SENTINEL SET nope quorum 1",
    "SENTINEL SET m down-after-milliseconds x",
    "SENTINEL SET m notification-script /nope",
    "SENTINEL SET m rename-command CONFIG",
    "SENTINEL SET m auth-pass a auth-user b quorum",
    "SENTINEL SET m auth-pass '' auth-user ''",
    "SENTINEL RESET nope",
    "SENTINEL REMOVE nope",
    "SENTINEL FAILOVER nope",
    "SENTINEL FAILOVER m",
    "SENTINEL PENDING-SCRIPTS",
    "SENTINEL CONFIG GET foo",
    "SENTINEL CONFIG SET foo 1",
    "SENTINEL CONFIG SET resolve-hostnames maybe",
    "SENTINEL CONFIG GET",
    "SENTINEL CONFIG",
    "SENTINEL CONFIG FOO x",
    "SENTINEL CONFIG SET announce-ip 1.2.3.4",
    "SENTINEL CONFIG GET announce*",
    "SENTINEL DEBUG",
    "SENTINEL DEBUG foo 1",
    "SENTINEL DEBUG ping-period x",
    "SENTINEL DEBUG ping-period 900",
    "SENTINEL INFO-CACHE nope",
    "SENTINEL SIMULATE-FAILURE foo",
    "SENTINEL SIMULATE-FAILURE help",
    "SENTINEL FLUSHCONFIG",
    "GET x",
    "SET a b",
    "PUBLISH foo bar",
    "PUBLISH __sentinel__:hello x",
    "AUTH a",
    "ACL WHOAMI",
    "CONFIG GET port",
    "ROLE",
    "PING",
    "PING x",
    "MULTI",
    "CLIENT GETNAME",
    "SHUTDOWN foo",
    "SUBSCRIBE a",
    "PSUBSCRIBE b*",
    "PING",
    "ROLE x",
    "UNSUBSCRIBE",
    "PUNSUBSCRIBE",
];

/// A primary with one Ochre sentinel and one Redis sentinel.
struct Monitored {
    server: Server,
    ours: Watcher,
    theirs: Watcher,
}

fn pair() -> Monitored {
    let server = Server::start(&Program::Redis7, &[]);
    // Both sentinels monitor the same primary.
    let theirs = watch(Kind::Redis7, server.port(), 1);
    let ours = Watcher::new(Kind::Ochre, server.port(), 1, &["compat redis-7.0"]);
    Monitored { server, ours, theirs }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn replies_match_redis_sentinel() {
    let Monitored { server, ours, theirs } = pair();
    // They find one another; each then has the other one as its sentinel.
    for watcher in [&ours, &theirs] {
        eventually("they know one another", || watcher.field("num-other-sentinels") == "1");
    }
    let mut a = ours.client();
    let mut b = theirs.client();
    let mut differences = Vec::new();
    for command in SAME {
        let mine = a.shown(command);
        let other = b.shown(command);
        if mine != other {
            differences.push(format!("{command}\n  ours   {mine}\n  theirs {other}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    drop(server);
}

fn names(value: &Value) -> Vec<String> {
    let items = value.items().unwrap_or_default();
    let name =
        |pair: &[Value]| String::from_utf8_lossy(pair[0].bytes().unwrap_or_default()).into_owned();
    items.chunks(2).map(name).collect()
}

/// The fields and their order match redis-sentinel's.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn fields_match_redis_sentinel() {
    let Monitored { server, ours, theirs } = pair();
    let replica = Server::start(&Program::Redis7, &[]);
    replica.client().cmd(&["REPLICAOF", "127.0.0.1", &server.port().to_string()]);
    for watcher in [&ours, &theirs] {
        eventually("they know one another", || {
            watcher.field("num-other-sentinels") == "1" && watcher.field("num-slaves") == "1"
        });
    }
    let mut a = ours.client();
    let mut b = theirs.client();
    assert_eq!(names(&a.line("SENTINEL MASTER m")), names(&b.line("SENTINEL MASTER m")));
    for list in ["SENTINEL REPLICAS m", "SENTINEL SENTINELS m"] {
        let mine = a.line(list);
        let other = b.line(list);
        assert_eq!(names(&mine.items().unwrap()[0]), names(&other.items().unwrap()[0]), "{list}");
    }
    let fields = |text: String| -> BTreeSet<String> {
        text.split("\\r\\n").filter_map(|line| Some(line.split_once(':')?.0.to_owned())).collect()
    };
    let mine = fields(a.shown("INFO sentinel"));
    let other = fields(b.shown("INFO sentinel"));
    assert_eq!(mine, other);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn every_sentinel_command_of_redis_and_valkey_exists() {
    let commands = |kind: Kind| -> BTreeSet<String> {
        let reply = watch(kind, 1, 1).client().line("COMMAND LIST");
        reply.items().unwrap().iter().map(ochre_testkit::line::show).collect()
    };
    let ours = commands(Kind::Ochre);
    for kind in [Kind::Redis7, Kind::Redis8, Kind::Valkey9] {
        assert_eq!(Vec::from_iter(commands(kind).difference(&ours)), [""; 0], "{kind:?}");
    }
    assert!(!ours.contains("\"get\"") && ours.contains("\"ping\""));
}

/// rueidis sends CLIENT TRACKING on every connection.
#[test]
fn clients_are_served_as_on_a_data_server() {
    let socket = std::env::temp_dir().join(format!("ochre-sentinel-{}.sock", std::process::id()));
    let _watcher = Watcher::new(Kind::Ochre, 1, 1, &[&format!("unixsocket {}", socket.display())]);
    let mut client = Client::connect_unix(&socket);
    client.line("HELLO 3");
    for line in ["CLIENT TRACKING ON OPTIN", "CLIENT NO-EVICT ON", "CLIENT PAUSE 1 WRITE"] {
        assert_eq!(client.shown(line), "OK", "{line}");
    }
    assert_eq!(client.shown("SENTINEL GET-MASTER-ADDR-BY-NAME m"), "[\"127.0.0.1\", \"1\"]");
    std::fs::remove_file(socket).unwrap();
}

/// Changed options are shown, saved and announced.
#[test]
fn options_are_set_and_written() {
    let server = Server::ochre(&[]);
    let watcher = watch(Kind::Ochre, server.port(), 1);
    let mut client = watcher.client();
    let mut listener = watcher.client();
    listener.cmd(&["PSUBSCRIBE", "+*", "-*"]);
    for (line, reply) in [
        ("SENTINEL MONITOR other 127.0.0.1 1 2", "OK"),
        ("SENTINEL SET other down-after-milliseconds 5000 parallel-syncs 3", "OK"),
        ("SENTINEL SET other rename-command CONFIG \"g u e s s\"", "OK"),
        ("SENTINEL SET other auth-user me auth-pass secret", "OK"),
        ("SENTINEL CONFIG SET announce-port 1234 announce-ip 10.1.2.3", "OK"),
        ("ACL SETUSER bob on >x +ping", "OK"),
        ("SENTINEL FLUSHCONFIG", "OK"),
    ] {
        assert_eq!(client.shown(line), reply, "{line}");
    }
    let file = watcher.file();
    for line in [
        "sentinel monitor other 127.0.0.1 1 2",
        "sentinel down-after-milliseconds other 5000",
        "sentinel parallel-syncs other 3",
        "sentinel rename-command other config \"g u e s s\"",
        "sentinel auth-user other me",
        "sentinel auth-pass other secret",
        "sentinel announce-ip 10.1.2.3",
        "sentinel announce-port 1234",
        "user bob on",
    ] {
        assert!(file.contains(line), "{line}: {file}");
    }
    let mut told = String::new();
    eventually("events are told", || {
        told.push_str(&format!("{}\n", ochre_testkit::line::show(&listener.reply())));
        told.contains("auth-pass ******")
    });
    assert!(told.contains("+monitor") && told.contains("parallel-syncs 3"), "{told}");
    // ACL rules apply to sentinel users.
    let mut bob = watcher.client();
    assert_eq!(bob.shown("AUTH bob x"), "OK");
    assert_eq!(bob.shown("PING"), "PONG");
    assert!(bob.shown("SENTINEL MASTERS").contains("NOPERM"));
    assert_eq!(client.shown("SENTINEL REMOVE other"), "OK");
    eventually("the file forgets it", || !watcher.file().contains("other"));
    // RESP3 replies use maps.
    client.line("HELLO 3");
    assert!(matches!(client.line("SENTINEL MASTER m"), Value::Map(_)));
    // The newer PRIMARY alias gives the same error text.
    assert_eq!(client.shown("SENTINEL PRIMARY nope"), "(err) ERR No such master with that name");
}

/// Host names replace IP addresses when configured.
#[test]
fn host_names_replace_addresses_if_configured() {
    let server = Server::ochre(&[]);
    let lines = ["sentinel resolve-hostnames yes", "sentinel announce-hostnames yes"];
    let watcher = Watcher::new(Kind::Ochre, server.port(), 1, &lines);
    let mut client = watcher.client();
    let monitor = format!("SENTINEL MONITOR byname localhost {} 1", server.port());
    assert_eq!(client.shown(&monitor), "OK");
    let shown = client.shown("SENTINEL GET-MASTER-ADDR-BY-NAME byname");
    assert!(shown.contains("localhost"), "{shown}");
    eventually("it is reached", || {
        client.shown("SENTINEL MASTER byname").contains("\"flags\", \"master\"")
            || client.shown("INFO sentinel").contains("name=byname,status=ok")
    });
    let written = format!("sentinel monitor byname localhost {} 1", server.port());
    assert!(watcher.file().contains(&written), "{}", watcher.file());
}

#[test]
fn the_log_is_a_sentinels_and_its_level_can_change() {
    let watcher = watch(Kind::Ochre, 1, 1);
    let mut client = watcher.client();
    assert_eq!(client.shown("SENTINEL CONFIG SET loglevel debug"), "OK");
    assert_eq!(client.shown("SENTINEL CONFIG GET loglevel"), "[\"loglevel\", \"debug\"]");
    assert!(watcher.log().contains(":X ") && !watcher.log().contains(":M "));
}

/// The line is in the sentinel.conf that Valkey ships.
#[test]
fn valkeys_name_for_the_reboot_period_is_accepted() {
    let watcher =
        Watcher::new(Kind::Ochre, 1, 1, &["SENTINEL primary-reboot-down-after-period m 0"]);
    assert_eq!(watcher.client().shown("SENTINEL SET m primary-reboot-down-after-period 77"), "OK");
    assert_eq!(watcher.file().matches("reboot-down-after-period").count(), 1);
    assert!(watcher.file().contains("reboot-down-after-period m 77"));
}
