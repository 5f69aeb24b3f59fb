//! `--compare` and `--switch-check`.

use std::sync::atomic::{AtomicBool, Ordering};

use ochre_testkit::{Program, Server};

use crate::{address, cli};

fn fill(server: &Server) {
    let script = "for i = 1, 2500 do redis.call('rpush', 'list', i) redis.call('sadd', 'set', 'm' .. i) redis.call('hset', 'hash', i, i)
        redis.call('zadd', 'zset', i / 10, i) redis.call('xadd', 'stream', i, 'f', i) redis.call('set', 'key' .. i, i) end";
    let mut client = server.client();
    client.cmd(&["EVAL", script, "0"]);
    for line in ["XGROUP CREATE stream g 0", "EXPIREAT key1 4000000000", "SELECT 3", "SET far 1"] {
        client.line(line);
    }
}

#[test]
fn every_kind_of_difference_is_found() {
    let ours = Server::ochre(&[]);
    let theirs = Server::start(&Program::redis7_or_ochre(), &[]);
    fill(&ours);
    fill(&theirs);
    let compare = || cli(&ours, &format!("--compare {}", address(&theirs)));
    compare().ends(0, &["2506 keys are equal, 0 differ"]);
    let changes = "LSET list 2400 x;SREM set m7;HSET hash 9 x;ZINCRBY zset 1e-9 5;XREADGROUP GROUP g c COUNT 1 STREAMS stream >;\
        EXPIREAT key1 4000000100;EXPIRE key2 1000;SET key3 x;DEL key4 key5;SADD key5 a;SET new 1;SELECT 3;DEL far;SELECT 5;SET other 1";
    let mut client = theirs.client();
    for line in changes.split(';') {
        client.line(line);
    }
    let found = [
        "2495 keys are equal, 13 differ",
        "\"key1\": the times to live differ",
        "\"key5\": a string on the first, a set on the second",
        "db 3 \"far\": only on the first",
        "db 5 \"other\": only on the second",
    ];
    compare().ends(1, &found);
}

#[test]
fn documents_are_compared_by_their_values() {
    let servers = [Server::ochre(&[]), Server::ochre(&[])];
    let documents =
        [r#"{"a":0.43999203290475764,"b":[1,2]}"#, r#"{"b":[1,2],"a":0.4399920329047576}"#];
    for (server, document) in servers.iter().zip(documents) {
        server.client().cmd(&["JSON.SET", "doc", "$", document]);
    }
    let compare = || cli(&servers[0], &format!("--compare {}", address(&servers[1])));
    compare().ends(0, &["1 keys are equal, 0 differ"]);
    servers[1].client().line("JSON.SET doc $.b [2,1]");
    compare().ends(1, &["0 keys are equal, 1 differ"]);
}

#[test]
fn time_series_and_arrays_are_compared_by_their_elements() {
    let servers = [Server::ochre(&[]), Server::ochre(&[])];
    let fill = "for i = 1, 2500 do redis.call('ts.add', 'series', i, i) redis.call('arset', 'array', i * 9, i) end";
    for server in &servers {
        server.client().cmd(&["EVAL", fill, "0"]);
    }
    let compare = || cli(&servers[0], &format!("--compare {}", address(&servers[1])));
    compare().ends(0, &["2 keys are equal"]);
    for line in ["TS.ADD series 2400 0 ON_DUPLICATE LAST", "ARSET array 22500 x"] {
        servers[1].client().line(line);
    }
    compare().ends(1, &["0 keys are equal, 2 differ"]);
}

#[test]
fn no_difference_hides_behind_a_summary_a_refusal_or_a_busy_key() {
    let servers = [Server::ochre(&[]), Server::ochre(&[])];
    for (server, acknowledged) in servers.iter().zip([2, 3]) {
        let lines = format!(
            "XADD s 1 f v;XADD s 2 f v;XADD s 3 f v;XADD s 4 f v;XGROUP CREATE s g 0;\
             XREADGROUP GROUP g c STREAMS s >;XACK s g {acknowledged}"
        );
        for line in lines.split(';') {
            server.client().line(line);
        }
    }
    let compare = || cli(&servers[0], &format!("--compare {}", address(&servers[1])));
    let mut client = servers[0].client();
    let is_over = AtomicBool::new(false);
    client.line("INCR busy");
    let ran = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                client.line("INCR busy");
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        });
        let ran = compare();
        is_over.store(true, Ordering::SeqCst);
        ran
    });
    ran.ends(1, &["\"busy\": only on the first", "the values of the stream differ"]);
    client.line("ACL SETUSER default -xinfo");
    assert!(compare().ends(1, &[]).errors.contains("NOPERM"));
}

#[test]
fn a_replica_under_writes_compares_as_equal() {
    let theirs = Server::start(&Program::redis7_or_ochre(), &["--repl-diskless-sync-delay", "0"]);
    let ours = Server::ochre(&["--replicaof", "127.0.0.1", &theirs.port().to_string()]);
    let mut client = theirs.client();
    fill(&theirs);
    client.line("SET last 1");
    ochre_testkit::raw::wait_until("the replica has all", || client.integer("WAIT 1 100") == 1);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                for line in ["INCR counter", "LMOVE list list LEFT RIGHT", "SET brief 1 PX 2"] {
                    client.line(line);
                }
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        });
        let ran = cli(&theirs, &format!("--compare {}", address(&ours)));
        is_over.store(true, Ordering::SeqCst);
        // A key that changes all the time may not get compared.
        ran.ends(if ran.output.contains(" 0 keep changing") { 0 } else { 2 }, &[" 0 differ"]);
    });
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_check_names_what_ochre_lacks_and_what_it_could_not_see() {
    let server = Server::start(&Program::Redis7, &[]);
    fill(&server);
    let check = || cli(&server, &format!("--switch-check {}", address(&server)));
    let mut client = server.client();
    let changes = || server.client().info("persistence", "rdb_changes_since_last_save");
    let before = changes();
    assert!(
        !check()
            .ends(0, &["Redis 7.0", "Nothing was found", "Luau", "set: compat redis-7.0"])
            .output
            .contains("Not checked")
    );
    assert_eq!(changes(), before);
    client.line("SCRIPT DEBUG no");
    client.line("ACL SETUSER default -config");
    check().ends(1, &["SCRIPT DEBUG is in use", "Not checked:\n  - configuration"]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_check_accepts_the_bundled_types() {
    let stack = Program::Redis("redis-stack");
    let server = Server::start(&stack, &[]);
    let check = || cli(&server, &format!("--switch-check {}", address(&server)));
    for line in ["JSON.SET j $ 1", "TS.ADD t 1 1", "FT.CREATE i SCHEMA a TEXT", "FT.SUGADD s a 1"] {
        server.client().line(line);
    }
    let mut client = server.client();
    client.line("BF.ADD b 1");
    let rich = "FT.CREATE rich ON JSON PREFIX 2 a b FILTER @n>1 LANGUAGE chinese SCORE_FIELD $.s NOOFFSETS SCHEMA \
        $.t AS t TEXT WEIGHT 2 NOSTEM $.g AS g TAG CASESENSITIVE $.h AS h TAG SEPARATOR ; $.n AS n NUMERIC SORTABLE \
        $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 8 DISTANCE_METRIC L2 INDEXMISSING";
    assert_eq!(client.shown(rich), "OK");
    let definition = "FT.CREATE i ON HASH PREFIX 1 \"\" SCORE 1 SCHEMA a AS a TEXT WEIGHT 1";
    check().ends(0, &["Nothing was found", definition]);
    client.line("FT.CREATE wide SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 40000 DISTANCE_METRIC L2");
    check().ends(
        1,
        &["The index wide cannot be loaded: Bad arguments for vector similarity FLAT index DIM"],
    );
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis_and_valkey_pass_the_switch_check_with_their_defaults() {
    let peers = [
        (Program::Ochre, None),
        (Program::Valkey9, Some("valkey-9")),
        (Program::Redis("redis62"), Some("redis-7.0")),
        (Program::Redis("redis72"), Some("redis-7.2")),
        (Program::Redis("redis88"), None),
    ];
    for (program, compat) in &peers {
        let server = Server::start(program, &[]);
        let run = cli(&server, &format!("--switch-check {}", address(&server)));
        let run = run.ends(0, &["Nothing was found"]);
        let proposed = run.output.lines().find_map(|line| line.split("set: compat ").nth(1));
        assert_eq!(proposed, *compat);
    }
}

#[test]
fn the_recall_of_a_vector_set_is_measured() {
    let server = Server::ochre(&[]);
    let fill = "for n = 1, 300 do redis.call('VADD', 's', 'VALUES', 3, math.random(), math.random(), n % 7, n) end";
    server.client().cmd(&["EVAL", fill, "0"]);
    let options = "--vset-recall s --vset-recall-count 5 --vset-recall-ele 2 -r 20";
    cli(&server, options).ends(0, &["Total queries:   20", "Max recall:      100.00%"]);
    cli(&server, "--vset-recall none").ends(1, &["Cannot get dimension for key none"]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_check_tries_the_values_of_the_peer() {
    let server = Server::start(&Program::Redis("redis88"), &[]);
    let check = || cli(&server, &format!("--switch-check {}", address(&server)));
    let mut client = server.client();
    client.ok("CONFIG SET notify-keyspace-events KEoc save '60 1' maxmemory-clients 10%");
    client.ok("ACL SETUSER app ~(a) +@all -@dangerous '(+select|0 -config|set)'");
    check().ends(0, &["Nothing was found"]);

    let server = Server::start(&Program::Redis("redis-stack"), &[]);
    server.client().ok("FT.CONFIG SET MINSTEMLEN 2");
    let run = cli(&server, &format!("--switch-check {}", address(&server)));
    run.ends(1, &["The search option MINSTEMLEN is set, and needs what Ochre lacks"]);
}
