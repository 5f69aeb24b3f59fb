//! CLUSTERSCAN over a cluster of Ochre and Valkey 9.1: R7.6.

use std::collections::BTreeSet;

use ochre_testkit::Program;

use super::nodes::{Cluster, text};
use super::router::Router;

/// A scan returns each key once, for any server type and COUNT.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_scan_shows_all_keys_of_all_nodes() {
    let cluster = Cluster::start(&[&Program::Ochre, &Program::Valkey9, &Program::Ochre], 3);
    let mut router = Router::new(cluster.ports());
    let names: BTreeSet<String> = (0..300)
        .map(|n| format!("key:{n}"))
        // Put many keys in one slot.
        .chain((0..200).map(|n| format!("{{hello}}:{n}")))
        .collect();
    for name in &names {
        router.run(name, &["SET", name, "v"], &["PING"]);
    }
    for options in [&[][..], &["COUNT", "1"], &["COUNT", "1000"], &["TYPE", "string"]] {
        let mut seen = Vec::new();
        let mut cursor = "0".to_owned();
        loop {
            let command = [&["CLUSTERSCAN", &cursor], options].concat();
            let (reply, _) = router.run(&cursor, &command, &["PING"]);
            let [next, keys] = reply.items().unwrap() else { panic!("{reply:?}") };
            seen.extend(keys.items().unwrap().iter().map(text));
            cursor = text(next);
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(seen.len(), names.len(), "{options:?}");
        assert_eq!(seen.into_iter().collect::<BTreeSet<_>>(), names, "{options:?}");
    }
    let mut matched = Vec::new();
    let mut cursor = "0".to_owned();
    while cursor != "0" || matched.is_empty() {
        let command = ["CLUSTERSCAN", &cursor, "MATCH", "{hello}:*", "SLOT", "866"];
        let (reply, _) = router.run(&cursor, &command, &["PING"]);
        let [next, keys] = reply.items().unwrap() else { panic!("{reply:?}") };
        matched.extend(keys.items().unwrap().iter().map(text));
        cursor = text(next);
    }
    assert_eq!(matched.len(), 200);
}

#[test]
fn a_scan_passes_from_a_replica_to_the_next_shard() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre; 3], 2);
    let mut replica = cluster.0[2].client();
    assert!(replica.shown("CLUSTERSCAN 0-{06S}-0").starts_with("(err) MOVED 0"));
    assert_eq!(replica.shown("READONLY"), "OK");
    let cursor = text(&replica.line("CLUSTERSCAN 0-{06S}-0").items().unwrap()[0]);
    assert_eq!(ochre_base::slot::slot_of(cursor.as_bytes()), 8192);

    // A pattern with a hash tag ends the scan after its slot, whatever the count.
    cluster.0[0].ok("SET {06S}a 1");
    let scan = format!("CLUSTERSCAN 0-{{06S}}-0 MATCH {{06S}}* COUNT {}", i64::MAX);
    assert_eq!(cluster.0[0].client().shown(&scan), "[\"0\", [\"{06S}a\"]]");
}

#[test]
fn scan_with_a_hash_tag_visits_only_its_slot() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre], 1);
    cluster.0[0].ok("DEBUG POPULATE 20000");
    let mut client = cluster.0[0].client();
    for (tag, keys, calls_max) in [("none", 0, 1), ("few", 3, 1), ("many", 300, 40)] {
        let names = BTreeSet::from_iter((0..keys).map(|n| format!("{{{tag}}}:{n}")));
        for name in &names {
            client.cmd(&["SET", name, "v"]);
        }
        let mut seen = BTreeSet::new();
        let mut cursor = "0".to_owned();
        let has_ended = (0..calls_max).any(|_| {
            let reply = client.line(&format!("SCAN {cursor} MATCH {{{tag}}}:*"));
            let [next, found] = reply.items().unwrap() else { panic!("{reply:?}") };
            seen.extend(found.items().unwrap().iter().map(text));
            cursor = text(next);
            cursor == "0"
        });
        assert!(has_ended, "{tag}");
        assert_eq!(seen, names);
    }
}
