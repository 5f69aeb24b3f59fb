//! Cluster features that Redis and Valkey lack: R7.6, and design section 10.

use ochre_testkit::{Program, Value};

use super::nodes::{Cluster, text};
use crate::sentinel::watch::eventually;

/// `{hello}` and `{bar}` are slots of node 0, `{foo}` is one of node 1.
#[test]
fn commands_may_have_keys_of_several_slots_of_a_node() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre, &Program::Ochre], 2);
    let [mut first, mut second] = [0, 1].map(|node| cluster.0[node].client());
    let cross_slot = "(err) CROSSSLOT Keys in request don't hash to the same slot";
    assert_eq!(first.shown("MSET {hello}a 1 {bar}a 2"), cross_slot);
    for client in [&mut first, &mut second] {
        assert_eq!(client.shown("CONFIG SET cluster-allow-cross-slot yes"), "OK");
    }
    assert_eq!(first.shown("MSET {hello}a 1 {bar}a 2"), "OK");
    assert_eq!(first.shown("MGET {hello}a {bar}a"), r#"["1", "2"]"#);
    assert_eq!(first.shown("RENAME {hello}a {bar}b"), "OK");
    assert_eq!(
        first.shown("EVAL 'return redis.call(\"DEL\", KEYS[1], KEYS[2])' 2 {bar}a {bar}b"),
        "(int) 2"
    );
    for line in ["MULTI", "SET {hello}t 1", "SET {bar}t 1", "EXEC"] {
        assert!(first.line(line).error().is_none(), "{line}");
    }
    assert_eq!(first.shown("MGET {hello}a {foo}a"), cross_slot, "they are of two nodes");
    assert_eq!(first.shown("BLPOP {hello}l {bar}l 1"), cross_slot, "it may wait");
    let moved = format!("(err) MOVED 866 127.0.0.1:{}", cluster.0[0].port());
    assert_eq!(second.shown("MGET {hello}a {bar}a"), moved);
    // A migrating slot's target does not have the other slot's keys.
    let target = cluster.0[1].id();
    assert_eq!(first.shown(&format!("CLUSTER SETSLOT 866 MIGRATING {target}")), "OK");
    assert!(first.shown("MGET {hello}none {bar}t").starts_with("(err) TRYAGAIN"));
    assert_eq!(first.shown("MGET {hello}t {bar}t"), r#"["1", "1"]"#);
}

/// Imported keys stay hidden until this node owns their slot.
#[test]
fn the_keys_of_a_running_import_are_hidden() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre, &Program::Ochre], 2);
    let mut source = cluster.0[0].client();
    let mut client = cluster.0[1].client();
    client.line("SET {foo}mine 1");
    source.line("SET {hello}a value");
    let payload = source.line("DUMP {hello}a");
    let payload = payload.bytes().unwrap();
    let mut import = cluster.0[1].client();
    let name = "a".repeat(40);
    let from = cluster.0[0].id();
    let establish =
        format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {from} NAME {name} SLOTSRANGE 866 866");
    assert_eq!(import.shown(&establish), "OK");
    for number in 0..50 {
        let key = format!("{{hello}}{number}");
        import.send(&[b"RESTORE", key.as_bytes(), b"0", payload]);
    }
    eventually("the keys are there", || client.integer("CLUSTER COUNTKEYSINSLOT 866") == 50);
    assert_eq!(client.shown("DBSIZE"), "(int) 1");
    assert_eq!(client.shown("KEYS *"), r#"["{foo}mine"]"#);
    assert_eq!(client.shown("SCAN 0 COUNT 1000"), r#"["0", ["{foo}mine"]]"#);
    for _ in 0..20 {
        assert_eq!(client.shown("RANDOMKEY"), r#""{foo}mine""#);
    }
    assert!(text(&client.line("INFO keyspace")).contains("db0:keys=1,"));
    drop(import);
    eventually("what came is deleted when the source has gone", || {
        client.shown("CLUSTER COUNTKEYSINSLOT 866") == "(int) 0"
    });
}

/// The answer of SLOT-STATS for one slot, as pairs of names and numbers.
fn stats(client: &mut ochre_testkit::Client, line: &str) -> Vec<(String, i64)> {
    let answer = client.line(line);
    let slots = answer.items().unwrap();
    let numbers = slots[0].items().unwrap()[1].items().unwrap();
    numbers.chunks(2).map(|pair| (text(&pair[0]), pair[1].integer().unwrap())).collect()
}

#[test]
fn slot_stats_reports_the_usage_of_each_slot() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre, &Program::Ochre], 2);
    let mut client = cluster.0[0].client();
    client.line("SET {hello}x 1");
    let range = "CLUSTER SLOT-STATS SLOTSRANGE 866 866";
    assert_eq!(stats(&mut client, range), [("key-count".to_owned(), 1)]);
    assert!(client.shown("CLUSTER SLOT-STATS ORDERBY cpu-usec").starts_with("(err)"));
    assert_eq!(client.shown("CONFIG SET cluster-slot-stats-enabled yes"), "OK");
    // 31 and 27 bytes; the replies have 5 and 7.
    client.line("SET {hello}x 1");
    client.line("GET {hello}x");
    let found = stats(&mut client, range);
    let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"]);
    assert_eq!((found[2].1, found[3].1), (34 + 27, 12));
    client.line("SET {bar}large 0123456789012345678901234567890123456789");
    let largest = client.line("CLUSTER SLOT-STATS ORDERBY memory-bytes LIMIT 1");
    assert_eq!(largest.items().unwrap()[0].items().unwrap()[0], Value::Integer(5061));
    client.line("CONFIG RESETSTAT");
    assert_eq!(stats(&mut client, range)[2].1, 0);
}

/// A new primary gets its share, first in a dry run.
#[test]
fn rebalancing_redistributes_the_slots() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre; 3], 2);
    let mut client = cluster.0[2].client();
    for number in 0..300 {
        let key = format!("key:{number}");
        let owner = &cluster.0[0];
        let reply = owner.client().cmd(&["SET", &key, "value"]);
        if reply.error().is_some() {
            cluster.0[1].client().cmd(&["SET", &key, "value"]);
        }
    }
    // Node 2 has become a replica of node 0; it is to be a primary without slots.
    assert_eq!(client.shown("CLUSTER RESET SOFT"), "OK");
    let meet = format!("CLUSTER MEET 127.0.0.1 {}", cluster.0[0].port());
    assert_eq!(client.shown(&meet), "OK");
    let all_know = || {
        cluster.0.iter().all(|node| {
            let nodes = node.nodes();
            nodes.len() == 3 && nodes.values().all(|known| known.is_well && !known.is_replica)
        })
    };
    eventually("three primaries", all_know);
    cluster.settle();
    for metric in ["slots", "key-count", "memory-bytes"] {
        let plan = client.line(&format!("CLUSTER REBALANCE BY {metric}"));
        let plan = plan.items().unwrap_or_else(|| panic!("{metric}: {plan:?}"));
        assert_eq!(plan.len(), 2, "{metric}: the new primary gets slots of both: {plan:?}");
        assert_eq!(text(&plan[0].items().unwrap()[7]), "planned");
    }
    assert_eq!(client.shown("CLUSTER COUNTKEYSINSLOT 866"), "(int) 0", "nothing moves yet");
    let moved = client.line("CLUSTER REBALANCE BY key-count TOLERANCE 5 RUN");
    for transfer in moved.items().unwrap() {
        assert_eq!(text(&transfer.items().unwrap()[7]), "started", "{moved:?}");
    }
    eventually("the new primary has its share of the keys", || {
        let keys = client.line("DBSIZE").integer().unwrap();
        (95..=105).contains(&keys)
    });
    cluster.settle();
    assert_eq!(client.shown("CLUSTER REBALANCE BY key-count TOLERANCE 10"), "[]");
    assert!(client.shown("CLUSTER REBALANCE BY luck").starts_with("(err) ERR Unrecognized metric"));
    assert!(client.shown("CLUSTER REBALANCE NOW").starts_with("(err) ERR syntax error"));
}
