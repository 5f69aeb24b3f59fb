//! Regression tests for bugs that other suites and tools found: counters, output limits,
//! replication, and directives that act on the process.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, Value};

const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];

fn server(options: &[&str]) -> Server {
    Server::ochre(&[&DEBUG, options].concat())
}

fn text(value: &Value) -> String {
    match value {
        Value::Bulk(text) | Value::Status(text) | Value::Error(text) => {
            String::from_utf8_lossy(text).into_owned()
        }
        Value::Array(values) => values.iter().map(text).collect::<Vec<_>>().join(" "),
        other => format!("{other:?}"),
    }
}

fn cmd(client: &mut Client, words: &[&str]) -> String {
    text(&client.cmd(words))
}

/// Connects as a replica and skips the snapshot, leaving the replication stream to be read.
fn stream(server: &Server) -> Client {
    let mut replica = server.client();
    replica.send(&["SYNC"]);
    let mut line = Vec::new();
    // Empty lines say that the snapshot is not ready yet.
    while !line.ends_with(b"\n") || line == b"\n" {
        if line == b"\n" {
            line.clear();
        }
        line.extend(replica.raw(1));
    }
    let length = String::from_utf8_lossy(&line[1..]).trim().parse().unwrap();
    replica.raw(length);
    replica
}

/// The next commands of a stream, without SELECT and PING, up to and including one that begins with
/// `last`.
fn commands(stream: &mut Client, last: &str) -> Vec<String> {
    let mut seen: Vec<String> = Vec::new();
    while seen.last().is_none_or(|line| !line.starts_with(last)) {
        let line = text(&stream.reply());
        if !line.to_ascii_lowercase().starts_with("select") && line != "PING" {
            seen.push(line);
        }
    }
    seen
}

const FILE: [&str; 2] = ["--repl-diskless-sync", "no"];

/// Messages that a transaction or script publishes are replicated in order with its writes.
#[test]
fn messages_of_a_transaction_are_replicated_in_it() {
    let server = server(&FILE);
    let mut client = server.client();
    let mut stream = stream(&server);
    for line in ["MULTI", "SET k v", "PUBLISH c m", "SPUBLISH s m", "EXEC"] {
        client.line(line);
    }
    let seen = commands(&mut stream, "EXEC");
    assert_eq!(seen, ["MULTI", "SET k v", "PUBLISH c m", "SPUBLISH s m", "EXEC"]);
    let script = "redis.call('set', KEYS[1], 1) redis.call('publish', 'c', 'm2')";
    client.cmd(&["EVAL", script, "1", "k"]);
    assert_eq!(commands(&mut stream, "EXEC"), ["MULTI", "set k 1", "publish c m2", "EXEC"]);
}

#[test]
fn listeners_of_a_replica_hear_its_primary() {
    let primary = server(&[]);
    let port = primary.port().to_string();
    let replica = server(&["--replicaof", &format!("127.0.0.1 {port}")]);
    let mut listener = replica.client();
    wait_until("the link", || {
        (listener.info("replication", "master_link_status") == "up").then_some(())
    });
    listener.cmd(&["SUBSCRIBE", "c"]);
    let mut client = primary.client();
    for line in ["PUBLISH c one", "MULTI", "PUBLISH c two", "EXEC"] {
        client.line(line);
    }
    client.cmd(&["EVAL", "return redis.call('publish', 'c', 'three')", "0"]);
    for message in ["one", "two", "three"] {
        assert_eq!(text(&listener.reply()), format!("message c {message}"));
    }
}

/// Expired keys that a scan finds are deleted one by one, without MULTI.
#[test]
fn a_walk_deletes_what_is_past_its_time() {
    let server = server(&FILE);
    let mut client = server.client();
    client.cmd(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
    let mut stream = stream(&server);
    // In a database of 64 shards some shard has several of them.
    for n in 0..200 {
        client.cmd(&["SET", &format!("gone{n}"), "v", "PX", "1"]);
    }
    wait_until("their time", || {
        let mut cursor = "0".to_owned();
        let mut found = 0;
        loop {
            let Value::Array(reply) = client.cmd(&["SCAN", &cursor, "COUNT", "100"]) else {
                panic!("no array")
            };
            cursor = text(&reply[0]);
            found += text(&reply[1]).len();
            if cursor == "0" {
                break;
            }
        }
        (found == 0).then_some(())
    });
    assert_eq!(client.integer("DBSIZE"), 0);
    client.cmd(&["SET", "end", "v"]);
    let seen = commands(&mut stream, "SET end");
    assert_eq!(seen.iter().filter(|line| line.starts_with("DEL gone")).count(), 200);
    assert!(!seen.iter().any(|line| line == "MULTI"), "{seen:?}");
}

#[test]
fn a_wait_that_ends_with_an_error_is_a_failed_call() {
    let server = server(&[]);
    let (mut client, mut waiting) = (server.client(), server.client());
    let id = waiting.integer("CLIENT ID").to_string();
    client.cmd(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
    client.cmd(&["CONFIG", "RESETSTAT"]);
    waiting.send(&["BLPOP", "list", "0"]);
    wait_until("the wait", || {
        (cmd(&mut client, &["CLIENT", "UNBLOCK", &id, "ERROR"]) == "Integer(1)").then_some(())
    });
    assert!(text(&waiting.reply()).starts_with("UNBLOCKED"));
    waiting.send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "s", ">"]);
    wait_until("the wait", || (client.info("clients", "blocked_clients") == "1").then_some(()));
    client.cmd(&["XGROUP", "DESTROY", "s", "g"]);
    assert!(text(&waiting.reply()).starts_with("NOGROUP"));
    let stats = cmd(&mut client, &["INFO", "commandstats"]);
    for name in ["blpop", "xreadgroup"] {
        let line = stats.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:")));
        let line = line.unwrap_or_else(|| panic!("{stats}"));
        assert!(line.contains("calls=1,") && line.ends_with("failed_calls=1"), "{line}");
    }
    let errors = cmd(&mut client, &["INFO", "errorstats"]);
    assert!(errors.contains("errorstat_UNBLOCKED:count=1"), "{errors}");
    assert!(errors.contains("errorstat_NOGROUP:count=1"), "{errors}");
    assert_eq!(client.info("stats", "total_error_replies"), "2");
}

/// DEBUG counts as one command in the statistics.
#[test]
fn calls_of_debug_count_as_one_command() {
    let server = server(&[]);
    let mut client = server.client();
    client.cmd(&["DEBUG", "SLEEP", "0"]);
    client.cmd(&["DEBUG", "DIGEST"]);
    let stats = cmd(&mut client, &["INFO", "commandstats"]);
    assert!(stats.contains("cmdstat_debug:calls=2,"), "{stats}");
    assert!(!stats.contains("debug|"), "{stats}");
}

/// The hard limit applies to the whole reply, not just the part that the socket has not accepted.
#[test]
fn a_client_above_the_hard_limit_gets_nothing() {
    let server = server(&["--client-output-buffer-limit", "normal 100000 0 0"]);
    let mut client = server.client();
    let item = "x".repeat(1000);
    for _ in 0..150 {
        client.cmd(&["RPUSH", "list", &item]);
    }
    client.cmd(&["HSET", "hash", "field", "value"]);
    client.cmd(&["DEBUG", "POPULATE", "2000", &"long".repeat(25)]);
    let sends = |lines: &[&str]| {
        let mut client = server.client();
        for line in lines {
            client.send(&line.split(' ').collect::<Vec<_>>());
        }
        client.until_closed()
    };
    for line in ["LRANGE list 0 -1", "HRANDFIELD hash -999999999", "KEYS *"] {
        assert_eq!(sends(&[line]), b"", "{line}");
    }
    // The transaction still completes. The QUEUED replies are separate from its reply.
    let seen = sends(&["MULTI", "SET a 1", "LRANGE list 0 -1", "SET b 2", "EXEC"]);
    assert!(!seen.ends_with(b"x\r\n"), "{}", seen.escape_ascii());
    assert_eq!(text(&client.cmd(&["MGET", "a", "b"])), "1 2");
    // Below the limit nothing is cut, and a script sees all.
    assert_eq!(text(&client.cmd(&["LRANGE", "list", "0", "89"])).len(), 90 * 1001 - 1);
    let script = "return {#redis.call('keys', '*'), #redis.call('hrandfield', 'hash', -90000)}";
    let counted = client.cmd(&["EVAL", script, "0"]);
    assert_eq!(counted, Value::Array(vec![Value::Integer(2004), Value::Integer(90000)]));
    assert_eq!(client.info("stats", "client_output_buffer_limit_disconnections"), "4");
}

fn oom_score(server: &Server) -> i64 {
    let path = format!("/proc/{}/oom_score_adj", server.pid());
    std::fs::read_to_string(path).unwrap().trim().parse().unwrap()
}

/// The OOM score is updated before the reply to a role or configuration change.
#[test]
fn the_score_for_the_kernel_follows_directives_and_role() {
    let server = server(&["--oom-score-adj-values", "10 20 30"]);
    let mut client = server.client();
    let base = oom_score(&server);
    let set = |client: &mut Client, value| cmd(client, &["CONFIG", "SET", "oom-score-adj", value]);
    assert_eq!(set(&mut client, "yes"), "OK");
    assert_eq!(oom_score(&server), base + 10);
    client.cmd(&["CONFIG", "SET", "oom-score-adj-values", "15 20 30"]);
    assert_eq!(oom_score(&server), base + 15);
    client.cmd(&["REPLICAOF", "127.0.0.1", "1"]);
    assert_eq!(oom_score(&server), base + 20);
    client.cmd(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(oom_score(&server), base + 15);
    client.cmd(&["CONFIG", "SET", "oom-score-adj-values", "900 950 1000"]);
    assert_eq!(set(&mut client, "absolute"), "OK");
    assert_eq!(oom_score(&server), 900);
    assert_eq!(set(&mut client, "no"), "OK");
    assert_eq!(oom_score(&server), base);
    client.cmd(&["CONFIG", "SET", "oom-score-adj-values", "1 2 3"]);
    assert_eq!(oom_score(&server), base);
}

#[test]
fn a_replica_comes_from_the_address_that_is_configured() {
    let primary = server(&["--protected-mode", "no"]);
    let port = primary.port().to_string();
    let replica =
        server(&["--bind-source-addr", "127.0.0.2", "--replicaof", &format!("127.0.0.1 {port}")]);
    let mut follower = replica.client();
    wait_until("the link", || {
        (follower.info("replication", "master_link_status") == "up").then_some(())
    });
    let shown = primary.client().info("replication", "slave0");
    assert!(shown.contains("ip=127.0.0.2"), "{shown}");
}

#[test]
fn flushall_saves_before_it_answers() {
    let server = server(&["--save", "3600 1000000"]);
    let mut client = server.client();
    for lines in [&["FLUSHALL"][..], &["MULTI", "FLUSHALL", "SET k v", "EXEC"]] {
        client.cmd(&["DEBUG", "POPULATE", "100"]);
        client.cmd(&["SAVE"]);
        let full = std::fs::metadata(server.dir().join("dump.rdb")).unwrap().len();
        client.cmd(&["SET", "k", "v"]);
        lines.iter().for_each(|line| drop(client.line(line)));
        assert_eq!(client.info("persistence", "rdb_changes_since_last_save"), "0");
        assert!(std::fs::metadata(server.dir().join("dump.rdb")).unwrap().len() < full);
    }
}

/// Files replaced by a rewrite stay in the manifest until their deletion is enabled.
#[test]
fn replaced_files_are_kept_on_demand() {
    let server = server(&["--appendonly", "yes", "--aof-disable-auto-gc", "yes"]);
    let mut client = server.client();
    let rewrites = |client: &mut Client| {
        client.cmd(&["BGREWRITEAOF"]);
        wait_until("the rewrite", || {
            let scheduled = client.info("persistence", "aof_rewrite_scheduled");
            let running = client.info("persistence", "aof_rewrite_in_progress");
            (scheduled == "0" && running == "0").then_some(())
        });
    };
    rewrites(&mut client);
    rewrites(&mut client);
    let folder = server.dir().join("appendonlydir");
    let manifest = || std::fs::read_to_string(folder.join("appendonly.aof.manifest")).unwrap();
    let lines: Vec<String> = manifest().lines().map(|line| line[5..].to_owned()).collect();
    let expected = [
        "appendonly.aof.3.base.rdb seq 3 type b",
        "appendonly.aof.2.incr.aof seq 2 type h",
        "appendonly.aof.2.base.rdb seq 2 type h",
        "appendonly.aof.1.incr.aof seq 1 type h",
        "appendonly.aof.1.base.rdb seq 1 type h",
        "appendonly.aof.3.incr.aof seq 3 type i",
    ];
    assert_eq!(lines, expected);
    assert!(folder.join("appendonly.aof.1.incr.aof").exists());
    client.cmd(&["CONFIG", "SET", "aof-disable-auto-gc", "no"]);
    assert_eq!(manifest().lines().count(), 2);
    assert!(!folder.join("appendonly.aof.1.incr.aof").exists());
}

#[test]
fn monitor_shows_logins_without_their_secrets() {
    let server = server(&[]);
    let (mut client, mut monitor) = (server.client(), server.client());
    monitor.cmd(&["MONITOR"]);
    client.cmd(&["AUTH", "somebody", "secret"]);
    client.cmd(&["HELLO", "2", "AUTH", "somebody", "secret"]);
    for words in [r#""AUTH" "(redacted)" "(redacted)""#, r#""HELLO" "2" "AUTH" "(redacted)""#] {
        let line = text(&monitor.reply());
        assert!(line.contains(words) && !line.contains("secret"), "{line}");
    }
}

/// `compat` selects the older server's error texts and command syntax.
#[test]
fn older_texts_by_the_server_named() {
    for (compat, counts, shapes) in [
        ("redis-7.0", "ERR syntax error", "exactly one of BYRADIUS and BYBOX can"),
        ("redis-7.2", "ERR syntax error", "exactly one of BYRADIUS and BYBOX can"),
        ("valkey-9", "Integer(0)", "exactly one of BYRADIUS, BYBOX and BYPOLYGON can"),
    ] {
        let server = server(&["--compat", compat]);
        let mut client = server.client();
        assert_eq!(cmd(&mut client, &["BITCOUNT", "k", "0"]), counts, "{compat}");
        client.line("GEOADD g 13 38 a");
        let reply = text(&client.line("GEOSEARCH g FROMLONLAT 13 38 ASC"));
        // Too few words for the command as it is: one more option each.
        let reply = if reply.contains("wrong number") {
            text(&client.line("GEOSEARCH g FROMLONLAT 13 38 ASC WITHDIST WITHHASH"))
        } else {
            reply
        };
        assert!(reply.contains(shapes), "{compat}: {reply}");
    }
}

/// Redis 7.2 creates a consumer on an empty read; 7.0 waits for its first entry.
#[test]
fn a_consumer_without_anything_to_read() {
    for (compat, made) in [("redis-7.0", 0), ("redis-7.2", 1)] {
        let server = server(&["--compat", compat]);
        let mut client = server.client();
        client.line("XGROUP CREATE s g $ MKSTREAM");
        client.line("XREADGROUP GROUP g c STREAMS s >");
        let Value::Array(consumers) = client.line("XINFO CONSUMERS s g") else {
            panic!("no array")
        };
        assert_eq!(consumers.len(), made, "{compat}");
    }
}

/// Time passes while a transaction sleeps, and stalls in a script.
#[test]
fn time_in_transactions_and_scripts() {
    let server = server(&[]);
    let mut client = server.client();
    for line in ["MULTI", "SET k v PX 20", "DEBUG SLEEP 0.1", "EXISTS k"] {
        client.line(line);
    }
    assert_eq!(text(&client.line("EXEC")), "OK OK Integer(0)");
    client.cmd(&["DEBUG", "SET-DISABLE-DENY-SCRIPTS", "1"]);
    let script = "redis.call('set', KEYS[1], 1, 'px', 20) redis.call('debug', 'sleep', '0.1') \
                  return redis.call('exists', KEYS[1])";
    assert_eq!(client.cmd(&["EVAL", script, "1", "k"]), Value::Integer(1));
    assert_eq!(client.integer("EXISTS k"), 0);
}

#[test]
fn libraries_know_the_version_and_their_place() {
    let server = server(&[]);
    let mut client = server.client();
    let mut load = |code: &str| cmd(&mut client, &["FUNCTION", "LOAD", "REPLACE", code]);
    assert_eq!(load("#! name=l\nreturn 1"), "ERR Engine '' not found");
    let code = "#!lua name=l\nlocal known = redis.REDIS_VERSION .. redis.REDIS_VERSION_NUM\n\
                local keep = redis\n\
                redis.register_function('v', function() return known end)\n\
                redis.register_function('late', function()\n\
                  keep.register_function('x', function() return 1 end)\nend)";
    assert_eq!(load(code), "l");
    assert!(cmd(&mut client, &["FCALL", "v", "0"]).starts_with("7."));
    let refused = cmd(&mut client, &["FCALL", "late", "0"]);
    assert!(refused.contains("can only be called on FUNCTION LOAD command"), "{refused}");
    client.cmd(&["DEBUG", "SET-DISABLE-DENY-SCRIPTS", "1"]);
    let script = "redis.setresp(3) return redis.call('debug', 'protocol', 'attrib')";
    let reply = cmd(&mut client, &["EVAL", script, "0"]);
    assert_eq!(reply, "Some real reply following the attribute");
    // Loading over existing keys requires MERGE.
    let refused = cmd(&mut client, &["DEBUG", "RELOAD", "NOFLUSH"]);
    assert!(refused.contains("Error trying to load the RDB"), "{refused}");
    assert_eq!(cmd(&mut client, &["DEBUG", "RELOAD", "NOFLUSH", "MERGE"]), "OK");
}

/// Empty collections are skipped during loading, and their keys are logged.
#[test]
fn keys_without_elements_are_named_in_the_log() {
    let folder = std::env::temp_dir().join(format!("ochre-empty-keys-{}", std::process::id()));
    drop(std::fs::remove_dir_all(&folder));
    std::fs::create_dir_all(&folder).unwrap();
    // Database 0; an empty set and an empty hash; the end, without a checksum.
    let file = b"REDIS0009\xFE\0\x02\x05a_set\0\x04\x06a_hash\0\xFF\0\0\0\0\0\0\0\0";
    std::fs::write(folder.join("dump.rdb"), file).unwrap();
    let server = server(&["--dir", folder.to_str().unwrap()]);
    let log = wait_until("the file to be loaded", || {
        let log = server.log();
        log.contains("Done loading RDB").then_some(log)
    });
    for words in
        ["skipping empty key: a_set", "skipping empty key: a_hash", "empty keys skipped: 2"]
    {
        assert!(log.contains(words), "{words}: {log}");
    }
    drop(server);
    drop(std::fs::remove_dir_all(&folder));
}

#[test]
fn debug_holds_writes_back_and_sends_anything() {
    let server = server(&[&FILE[..], &["--appendonly", "yes"]].concat());
    let mut client = server.client();
    let mut stream = stream(&server);
    assert_eq!(cmd(&mut client, &["DEBUG", "REPLICATE", "no-such-command", "x"]), "OK");
    assert_eq!(commands(&mut stream, "no-such-command"), ["no-such-command x"]);
    client.cmd(&["DEBUG", "AOF-FLUSH-SLEEP", "300000"]);
    let began = std::time::Instant::now();
    client.cmd(&["SET", "k", "v"]);
    assert!(began.elapsed().as_millis() >= 300);
    client.cmd(&["DEBUG", "AOF-FLUSH-SLEEP", "0"]);
}

#[test]
fn a_move_between_lists_is_one_change() {
    let server = server(&[]);
    let mut client = server.client();
    client.line("RPUSH from a");
    client.line("LMOVE from to LEFT LEFT");
    assert_eq!(client.info("persistence", "rdb_changes_since_last_save"), "2");
}

#[test]
fn latency_latest_has_totals_as_valkey_only() {
    for (compat, fields) in [("redis-8", 4), ("valkey-9", 6)] {
        let server = server(&["--compat", compat, "--latency-monitor-threshold", "1"]);
        let mut client = server.client();
        client.line("DEBUG SLEEP 0.01");
        let events = client.line("LATENCY LATEST");
        assert_eq!(events.items().unwrap()[0].items().unwrap().len(), fields);
    }
}

#[test]
fn a_blocked_client_that_follows_redirects_gets_one_at_a_demotion() {
    let server = server(&[]);
    let (mut admin, mut client) = (server.client(), server.client());
    client.line("CLIENT CAPA redirect");
    client.send(&["BLPOP", "list", "0"]);
    wait_until("the client waits", || {
        (admin.info("clients", "blocked_clients") == "1").then_some(())
    });
    admin.line("REPLICAOF 127.0.0.1 1");
    assert_eq!(text(&client.reply()), "REDIRECT 127.0.0.1:1");
    assert_eq!(client.shown("PING"), "PONG");
}

#[test]
fn the_aof_directory_is_writable_for_its_owner_only() {
    let no_umask = ["sh", "-c", "umask 0; exec \"$@\"", "sh"];
    let server = Server::start_behind(&no_umask, &Program::Ochre, &["--appendonly", "yes"]);
    let folder = wait_until("the directory", || server.dir().join("appendonlydir").metadata().ok());
    assert_eq!(folder.permissions().mode() & 0o022, 0);
}

#[test]
fn an_idle_client_gives_its_input_buffer_back() {
    let server = server(&[]);
    let (mut admin, mut client) = (server.client(), server.client());
    let list = format!("CLIENT LIST ID {}", client.integer("CLIENT ID"));
    client.cmd(&["SET", "key", &"x".repeat(400_000)]);
    wait_until("the buffer is gone", || {
        text(&admin.line(&list)).contains(" qbuf-free=0 ").then_some(())
    });
}

#[test]
fn watching_many_keys_takes_linear_time() {
    let server = server(&[]);
    let mut command: Vec<String> = (0..200_000).map(|key| key.to_string()).collect();
    command[0] = "WATCH".into();
    let began = Instant::now();
    assert_eq!(text(&server.client().cmd(&command)), "OK");
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
}

#[test]
fn killing_a_users_clients_spares_the_link_to_the_primary() {
    let (primary, replica) = (server(&["--repl-diskless-sync-delay", "0"]), server(&[]));
    let mut client = replica.client();
    client.line(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    wait_until("the link", || {
        (client.info("replication", "master_link_status") == "up").then_some(())
    });
    assert_eq!(client.integer("CLIENT KILL USER default TYPE master"), 0);
    assert_eq!(client.integer("CLIENT KILL TYPE master"), 1);
}
