//! Atomic slot migration, between nodes of Ochre and with Valkey 9.1 at either end: R7.4.

use ochre_base::slot::slot_of;
use ochre_testkit::{Program, Value};

use super::load::{Sure, TAGS, under_load};
use super::nodes::{Cluster, text};
use crate::sentinel::watch::eventually;

/// A field of the newest migration that a node knows of.
pub(crate) fn field(cluster: &Cluster, node: usize, name: &str) -> Value {
    let reply = cluster.0[node].client().line("CLUSTER GETSLOTMIGRATIONS");
    let fields = reply.items().unwrap()[0].items().unwrap();
    fields.chunks(2).find(|pair| text(&pair[0]) == name).unwrap()[1].clone()
}

/// The newest migration that a node knows of: its state and why it failed.
pub(crate) fn newest(cluster: &Cluster, node: usize) -> (String, String) {
    (text(&field(cluster, node, "state")), text(&field(cluster, node, "message")))
}

/// Starts a migration.
pub(crate) fn begin(cluster: &Cluster, ranges: &str, from: usize, to: usize) {
    let target = cluster.0[to].id();
    cluster.0[from].ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges} NODE {target}"));
}

/// Moves ranges of slots, and waits until both nodes say that it succeeded.
pub(crate) fn migrate(cluster: &Cluster, ranges: &str, from: usize, to: usize) {
    begin(cluster, ranges, from, to);
    finish(cluster, from, to);
}

/// Waits until the newest migration has succeeded at both ends.
pub(super) fn finish(cluster: &Cluster, from: usize, to: usize) {
    for node in [from, to] {
        eventually("the slots have moved", || {
            let (state, message) = newest(cluster, node);
            assert!(state != "failed" && state != "cancelled", "{node}: {state}: {message}");
            state == "success"
        });
    }
}

/// Values of all kinds, in one slot.
const VALUES: &str = "SET {hello}s text
    SET {hello}e soon PX 100000000
    RPUSH {hello}l a b c
    SADD {hello}set a b 3
    HSET {hello}h f 1 g two
    ZADD {hello}z 1 a 2.5 b
    XADD {hello}x 1-1 f v
    XADD {hello}x 2-1 f w
    XGROUP CREATE {hello}x group 0
    XREADGROUP GROUP group me COUNT 1 STREAMS {hello}x >
    PFADD {hello}p a b c";

const NAMES: [&str; 8] = ["s", "e", "l", "set", "h", "z", "x", "p"];

fn digests(cluster: &Cluster, node: usize) -> Vec<Value> {
    let mut client = cluster.0[node].client();
    let names = NAMES.map(|name| format!("{{hello}}{name}"));
    names.iter().map(|name| client.cmd(&["DEBUG", "DIGEST-VALUE", name])).collect()
}

/// Migrates slots through all nodes under write load, with no client errors or lost writes.
fn goes_round(programs: &[&Program; 3]) {
    let cluster = Cluster::start(programs, 3);
    let mut client = cluster.0[0].client();
    for line in VALUES.lines() {
        assert!(client.line(line.trim()).error().is_none(), "{line}");
    }
    let before = digests(&cluster, 0);
    under_load(cluster.ports(), Sure::Replies, |wait| {
        for step in 0..3 {
            let from = [0, 1, 2].map(|node| (node + step) % 3);
            for (pair, from) in TAGS.chunks(2).zip(from) {
                let slots = pair.iter().map(|tag| slot_of(tag.as_bytes()));
                let ranges: Vec<String> = slots.map(|slot| format!("{slot} {slot}")).collect();
                migrate(&cluster, &ranges.join(" "), from, (from + 1) % 3);
            }
            assert_eq!(digests(&cluster, (step + 1) % 3), before);
            wait();
        }
    });
    for node in &cluster.0[1..] {
        eventually("moved keys are deleted", || {
            node.client().integer("CLUSTER COUNTKEYSINSLOT 866") == 0
        });
    }
}

#[test]
fn a_slot_moves_with_all_its_keys() {
    goes_round(&[&Program::Ochre; 3]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn slots_move_from_and_to_valkey() {
    goes_round(&[&Program::Ochre, &Program::Valkey9, &Program::Ochre]);
}

/// The exact refusal texts, and cancellation by an administrator.
#[test]
fn an_invalid_migration_is_refused_and_a_running_one_can_be_cancelled() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre, &Program::Ochre], 2);
    let mut client = cluster.0[0].client();
    let me = cluster.0[0].id();
    let other = cluster.0[1].id();
    for (words, error) in [
        ("SLOTSRANGE 1", "ERR No end slot for final slot range"),
        ("SLOTSRANGE 1 2", "ERR syntax error"),
        (
            "SLOTSRANGE 5 2 NODE <other>",
            "ERR Start slot number 5 is greater than end slot number 2.",
        ),
        ("SLOTSRANGE 1 5 3 8 NODE <other>", "ERR Slot range 3-8 overlaps with previous range 1-5."),
        ("SLOTSRANGE 9000 9001 NODE <other>", "ERR Slots are not served by this node."),
        ("SLOTSRANGE 8191 8192 NODE <other>", "ERR Requested slots span multiple shards"),
        ("SLOTSRANGE 1 2 NODE xyz", "ERR Invalid node name: xyz"),
        ("SLOTSRANGE 1 2 NODE <me>", "ERR Target node can not be this node."),
        ("SLOTSRANGE a 2 NODE <other>", "ERR No slot ranges specified"),
        ("SLOTSRANGE 1 2 3 NODE <other>", "ERR Invalid or out of range slot"),
    ] {
        let words = words.replace("<other>", &other).replace("<me>", &me);
        let shown = client.shown(&format!("CLUSTER MIGRATESLOTS {words}"));
        assert_eq!(shown, format!("(err) {error}"), "{words}");
    }
    assert_eq!(client.shown("CLUSTER CANCELSLOTMIGRATIONS"), "(err) ERR No migrations ongoing");
    assert!(
        client.shown("CLUSTER SYNCSLOTS ACK").contains("should only be used by slot migration")
    );

    // The source does not pause, so that the move cannot end.
    client.line("SET {hello}a 1");
    cluster.0[0].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 866 866 NODE {other}");
    assert_eq!(client.shown(&command), "OK");
    assert_eq!(client.shown(&command), "(err) ERR I am already migrating slot 866.");
    eventually("the keys are sent", || newest(&cluster, 0).0 == "waiting-to-pause");
    assert_eq!(client.shown("CLUSTER CANCELSLOTMIGRATIONS"), "OK");
    eventually("it is cancelled", || newest(&cluster, 0).0 == "cancelled");
    eventually("the target has given up", || newest(&cluster, 1).0 == "failed");
    cluster.0[0].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    assert_eq!(client.shown("INCR {hello}a"), "(int) 2");
    eventually("nothing is left at the target", || {
        cluster.0[1].client().line("CLUSTER COUNTKEYSINSLOT 866") == Value::Integer(0)
    });
    migrate(&cluster, "866 866", 0, 1);
    assert_eq!(cluster.0[1].client().shown("GET {hello}a"), "\"2\"");
}

#[test]
fn a_cancelled_export_can_start_again_at_once() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre; 3], 3);
    let source = &cluster.0[0];
    source.ok("SET {hello}a 1");
    source.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin(&cluster, "866 866", 0, 1);
    eventually("the keys are sent", || newest(&cluster, 0).0 == "waiting-to-pause");
    assert!(source.client().shown("CLIENT LIST").contains("flags=E"));
    assert!(cluster.0[1].client().shown("CLIENT LIST").contains("flags=i"));

    let mut client = source.client();
    let target = cluster.0[2].id();
    assert_eq!(client.shown("MULTI"), "OK");
    client.line("CLUSTER CANCELSLOTMIGRATIONS");
    // valkey-cli 9.1 sends the NUL byte.
    client.cmd(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE\0", "866", "866", "NODE", &target]);
    assert_eq!(client.shown("EXEC"), "[OK, OK]");
    eventually("the keys are sent", || newest(&cluster, 0).0 == "waiting-to-pause");
    source.ok("SET {hello}a 2");
    source.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    finish(&cluster, 0, 2);
    assert_eq!(cluster.0[2].client().shown("GET {hello}a"), "\"2\"");
}

/// Neither family reads the other's payloads with field TTLs, nor does a target's replica.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn field_ttls_move_between_ochre_and_valkey() {
    let ochre = &Program::Ochre;
    let valkey = &Program::Valkey9;
    // Node 4 is the replica of node 1.
    let cluster = Cluster::start(&[ochre, ochre, valkey, ochre, valkey], 3);
    assert_eq!(cluster.0[0].client().integer("HSETEX b EXAT 9000000000 FIELDS 1 f v"), 1);
    for (from, to, reader) in [(0, 1, 4), (1, 2, 2)] {
        migrate(&cluster, "3300 3300", from, to);
        let mut client = cluster.0[reader].client();
        client.line("READONLY");
        eventually("it has the TTL", || {
            client.shown("HEXPIRETIME b FIELDS 1 f") == "[(int) 9000000000]"
        });
    }
}

/// Loop 0 deletes the stream, while each reader's own loop learns of the new owner.
#[test]
fn blocked_readers_of_a_group_are_sent_to_the_new_owner() {
    let cluster =
        Cluster::start_with(&[&Program::Ochre; 2], 2, "io-threads 4\nio-threads-shuffle yes\n");
    cluster.0[0].ok("XGROUP CREATE {hello}x g $ MKSTREAM");

    for (from, to) in [(0, 1), (1, 0)].repeat(4) {
        let mut readers = [(); 8].map(|()| cluster.0[from].client());
        for reader in &mut readers {
            reader.send(&[
                "XREADGROUP",
                "GROUP",
                "g",
                "c",
                "BLOCK",
                "0",
                "STREAMS",
                "{hello}x",
                ">",
            ]);
        }
        crate::support::await_blocked(&mut cluster.0[from].client(), readers.len());

        migrate(&cluster, "866 866", from, to);
        let moved = format!("MOVED 866 {}", cluster.0[to].address());
        for reader in &mut readers {
            assert_eq!(crate::support::text_of(&reader.reply()), moved);
        }
    }
}
