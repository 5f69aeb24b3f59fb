//! `rename-command`: its effect on clients, on the append-only file and on replicas.

use ochre_testkit::Server;
use ochre_testkit::raw::wait_until;

use crate::redis7_pair;

const RENAMES: &[&str] = &[
    "--rename-command",
    "GET",
    "FETCH",
    "--rename-command",
    "FLUSHALL",
    "",
    "--rename-command",
    "CONFIG",
    "guarded",
    "--rename-command",
    "DEL",
    "remove",
    "--rename-command",
    "BLPOP",
    "waitpop",
];

#[test]
fn renamed_commands_match_redis() {
    let mut pair = redis7_pair(RENAMES);
    for (name, word) in [("get", "k"), ("fetch", "k")] {
        let (ours, theirs) = pair.client("x");
        let line = format!("{name} {word}");
        assert_eq!(ours.shown(&line), theirs.shown(&line));
    }
    pair.script(
        r#"
        SET k v
        GET k
        FETCH k
        fetch k
        FLUSHALL
        CONFIG GET port
        ~size guarded GET maxmemory
        EVAL "return redis.call('FETCH', KEYS[1])" 1 k
        ~code EVAL "return redis.call('GET', KEYS[1])" 1 k
        ~size COMMAND INFO FETCH
        COMMAND INFO GET
        COMMAND GETKEYS FETCH k
        b> waitpop list 0
        @blocked 1
        RPUSH list x
        b< ~kind
        remove k
        EXISTS k
        "#,
    );
    pair.finish();
}

/// The log uses the original command names, so it replays under any `rename-command` settings.
#[test]
fn renames_do_not_reach_the_log() {
    let mut options = vec!["--appendonly", "yes"];
    options.extend_from_slice(RENAMES);
    options.extend(["--rename-command", "SET", "store"]);
    let server = Server::ochre(&options);
    let replica = Server::ochre(&["--replicaof", &format!("127.0.0.1 {}", server.port())]);
    let mut client = server.client();
    let mut behind = replica.client();
    client.line("store k v");
    client.line("store j v");
    client.line("EVAL \"return redis.call('store', KEYS[1], 'w')\" 1 i");
    client.line("remove j");
    wait_until("the replica has them", || behind.shown("MGET i j k") == r#"["w", (nil), "v"]"#);
    let log = std::fs::read_dir(server.dir().join("appendonlydir")).unwrap();
    let text: String = log
        .map(|entry| {
            String::from_utf8_lossy(&std::fs::read(entry.unwrap().path()).unwrap()).into_owned()
        })
        .collect();
    assert!(text.contains("SET") || text.contains("set"), "{text}");
    assert!(!text.contains("store") && !text.contains("remove"), "{text}");
}
