//! With `maxdisk`, collections and JSON documents move to the disk too, and search still finds them: R3.8.

use ochre_testkit::generator::Generator;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, Value};

use super::cold::{Cold, figure, is_cold, pipeline, value};
use super::twins::Twins;
use crate::replication::replica::ochre;
use crate::support::{await_blocked, reply_text};
use crate::{PrintSeed, seed};

/// The commands that add an element to the key `k`, with `#` for its number.
const ADDS: [&str; 5] = [
    "RPUSH k element#",
    "SADD k #",
    "SADD k member#",
    "HSET k field# value#",
    "ZADD k #.5 member#",
];

fn run(client: &mut Client, command: &str, numbers: std::ops::Range<usize>) {
    let words = |n: usize| command.split(' ').map(|it| it.replace('#', &n.to_string())).collect();
    pipeline(client, numbers, words, |_, reply| assert_eq!(reply.error(), None, "{command}"));
}

/// Lets DEBUG COLD ALWAYS try until it has spilled a key, which it does by chance for a large one.
fn spill(client: &mut Client, key: &str) {
    client.ok("DEBUG COLD ALWAYS");
    wait_until("the key is cold", || {
        (0..50).for_each(|_| drop(client.cmd(&["EXISTS", key])));
        is_cold(client, key)
    });
    client.ok("DEBUG COLD NORMAL");
}

/// All that a client can see of the key `k`. The first part needs no read.
fn facts(client: &mut Client) -> [[String; 2]; 2] {
    [["TYPE k", "INFO keysizes"], ["DEBUG DIGEST", "OBJECT ENCODING k"]]
        .map(|lines| lines.map(|line| client.shown(line)))
}

#[test]
fn each_form_of_a_collection_comes_back_as_it_was() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 1gb --maxdisk 512mb");
    let shrinks =
        ["LTRIM k 0 900", "SREM k #", "SREM k member#", "HDEL k field#", "ZREM k member#"];
    for (add, shrink) in ADDS.into_iter().zip(shrinks) {
        for (count, kept) in [(3, 3), (120, 120), (3000, 3000), (1000, 2)] {
            client.ok("FLUSHALL");
            run(client, add, 0..count);
            run(client, shrink, kept..count);
            let hot = facts(client);

            spill(client, "k");
            assert_eq!(facts(client), hot, "{add}: {kept} of {count}");
            assert!(!is_cold(client, "k"), "there is room for it");
            spill(client, "k");
            client.ok("DEBUG RELOAD");
            assert_eq!(facts(client)[1][0], hot[1][0], "{add}: {kept} of {count}");
        }
    }
    wait_until("all records are free", || figure(client, "live_bytes") == 0);
}

#[test]
fn an_edited_document_comes_back_and_a_read_writes_nothing() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 1gb --maxdisk 512mb");
    for count in [2, 3000] {
        client.ok(r#"JSON.SET k $ '{"a":[],"b":1}'"#);
        run(client, "JSON.ARRAPPEND k $.a #", 0..count);
        let text = client.shown("JSON.GET k");
        spill(client, "k");
        assert_eq!([client.shown("TYPE k"), client.shown("JSON.GET k")], ["ReJSON-RL", &text]);
    }

    client.ok("DEBUG COLD ALWAYS");
    client.ok("JSON.SET k $ [1]");
    client.line("CONFIG SET set-max-listpack-entries 0");
    client.line("SADD table a");
    let spilled = figure(client, "spilled_bytes");
    assert_eq!([client.integer("JSON.ARRLEN k"), client.integer("SCARD table")], [1, 1]);
    assert_eq!((figure(client, "keys"), figure(client, "spilled_bytes")), (2, spilled));
}

#[test]
fn streams_expiring_elements_and_very_long_collections_stay_in_memory() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 16mb --maxdisk 1gb");
    let long = value(0, 200);
    client.line(&format!("XADD stream * field {long}"));
    client.line(&format!("HSETEX expiring EX 999 FIELDS 1 field {long}"));
    client.line("BF.RESERVE filter 0.01 1000");
    run(client, "SADD longest #", 0..32_767);
    run(client, "SADD too-long #", 0..32_768);

    let mut next = 0;
    wait_until("the longest collection is cold", || {
        run(client, &format!("SET filler# {}", value(0, 10_000)), next..next + 500);
        next += 500;
        is_cold(client, "longest") && next > 5000
    });
    let keys = ["stream", "expiring", "filter", "too-long"];
    assert_eq!(keys.map(|key| is_cold(client, key)), [false; 4]);
    assert_eq!(client.integer("SCARD longest"), 32_767);
}

#[test]
fn a_store_holds_many_times_its_memory_in_each_type_and_saves_it_in_the_order_of_the_disk() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 6mb --maxdisk 64mb");
    let long = value(0, 2000);
    let elements = format!(" a{long} b{long} c{long} d{long}");
    let commands = [
        format!("RPUSH list#{elements}"),
        format!("SADD set#{elements}"),
        format!("HSET hash#{elements}"),
        format!("ZADD zset# 1 a{long}{long} 2 b{long}{long}"),
        format!(r#"JSON.SET json# $ "{long}{long}{long}{long}""#),
    ];
    commands.iter().for_each(|command| run(client, command, 0..800));
    assert!(figure(client, "keys") > 3200);
    assert_eq!((client.integer("DEBUG COLD CHECK"), client.integer("DBSIZE")), (0, 4000));

    let digest = client.digest();
    let reads = figure(client, "reads");
    client.ok("DEBUG RELOAD");
    assert!(figure(client, "reads") < reads + 1000, "only the newest values are read one by one");
    assert!(figure(client, "keys") > 3200);
    assert_eq!(client.digest(), digest);
}

#[test]
fn a_swap_serves_blocked_clients_from_cold_values() {
    let Cold { server, client, .. } = &mut Cold::always();
    let lines = ["BLPOP list 0", "BLMOVEM list out LEFT LEFT 0 EXACTLY 2 BULK", "BZPOPMIN zset 0"];
    let mut blocked = Vec::new();
    for line in lines {
        let mut waiter = server.client();
        waiter.send(&Vec::from_iter(line.split(' ')));
        blocked.push(waiter);
        await_blocked(client, blocked.len() as _);
    }
    for line in ["SELECT 1", "RPUSH list a b c", "ZADD zset 1 m", "SWAPDB 0 1"] {
        assert_eq!(client.line(line).error(), None);
    }

    let replies = blocked.iter_mut().map(|it| ochre_testkit::line::show(&it.reply()));
    assert_eq!(
        Vec::from_iter(replies),
        [r#"["list", "a"]"#, r#"["b", "c"]"#, r#"["zset", "m", "1"]"#]
    );
}

#[test]
fn search_indexes_and_returns_cold_documents_without_a_read_under_a_lock() {
    let Cold { client, .. } = &mut Cold::always();
    let store = |client: &mut Client, numbers: std::ops::Range<usize>| {
        run(client, "HSET h:# n # word w#", numbers.clone());
        run(client, r#"JSON.SET j:# $ {"n":#,"word":"w#"}"#, numbers);
    };
    store(client, 0..300);
    client.ok("FT.CREATE hashes PREFIX 1 h: SCHEMA n NUMERIC");
    client.ok("FT.CREATE documents ON JSON PREFIX 1 j: SCHEMA $.n AS n NUMERIC");
    store(client, 300..600);

    for index in ["hashes", "documents"] {
        let found =
            client.cmd(&["FT.SEARCH", index, "@n:[0 +inf]", "SORTBY", "n", "LIMIT", "299", "2"]);
        let shown = ochre_testkit::line::show(&found);
        assert_eq!(found.items().unwrap()[0], Value::Integer(600));
        assert!(shown.contains("w299") && shown.contains("w300"), "{shown}");
    }
    let all = reply_text(client, &["FT.AGGREGATE", "hashes", "*", "LOAD", "1", "word"]);
    assert!(all.contains("w0") && all.contains("w599"), "{all:.200}");
    assert_eq!((figure(client, "keys"), figure(client, "reads_in_place")), (1200, 0));
}

#[test]
fn a_replica_reads_the_values_of_a_batch_without_its_locks() {
    let primary =
        Server::ochre(&["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"]);
    let writer = &mut primary.client();
    let Cold { client: replica, .. } = &mut Cold::always();
    replica.follow(primary.port());
    replica.await_link();

    for command in ["HSET k# a 1", "HINCRBY k# a #"] {
        run(writer, command, 0..3000);
        wait_until("it has caught up", || replica.repl_offset() == writer.repl_offset());
    }
    assert_eq!((figure(replica, "reads"), figure(replica, "keys")), (3000, 3000));
    assert!(figure(replica, "reads_in_place") < 100);
    assert_eq!(replica.digest(), writer.digest());
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_generator_gets_the_replies_of_a_plain_server() {
    const GROUPS: &[&str] = &[
        "string",
        "bitmap",
        "hyperloglog",
        "generic",
        "hash",
        "list",
        "set",
        "sorted-set",
        "geo",
        "json",
    ];

    let seed = PrintSeed(seed());
    let cold = Cold::start("--maxmemory 1gb --maxdisk 256mb --hash-seed 1");
    let plain = ochre(&["--hash-seed", "1"]);
    let mut twins = Twins::new([cold.server.client(), plain.client()]);
    twins.clients[0].ok("DEBUG COLD ALWAYS");
    let rows = twins.rows(GROUPS);

    let mut generator = Generator::new(&rows, seed.0);
    while generator.prepare(1000, &mut twins) {
        twins.begin_comparison();
        generator.run_cases(&mut twins);
        twins.compares = false;
        twins.clients.iter_mut().for_each(|it| it.ok("FLUSHALL"));
    }
    assert!(figure(&mut twins.clients[0], "reads") > 1000);
}
