//! With `maxdisk`, the file gets back the place of each value that is overwritten or expires: R3.8.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, line};

use super::cold::{
    Cold, assert_filled, assert_nothing_is_left, compact, figure, fill, is_cold, pipeline, value,
};

/// The keys that [`OVERWRITES`] read.
const SOURCES: [&str; 4] =
    ["SET string new", "SADD set 1 2", "ZADD zset 1 a 2 b", "GEOADD geo 1 1 a"];

/// The commands that replace the key `k`. With the source `none`, they delete it.
const OVERWRITES: &str = "SET k v;SETEX k 999 v;PSETEX k 999000 v;MSET k v;MSETEX 1 k v;\
    COPY string k REPLACE;COPY set k REPLACE;RENAME string k;RENAME zset k;BITOP NOT k string;BITOP OR k none;\
    SUNIONSTORE k set;SINTERSTORE k set;SDIFFSTORE k set;SINTERSTORE k none;\
    ZUNIONSTORE k 1 zset;ZINTERSTORE k 1 zset;ZDIFFSTORE k 1 zset;ZRANGESTORE k zset 0 -1;ZRANGESTORE k none 0 -1;\
    SORT set STORE k;SORT none STORE k;GEOSEARCHSTORE k geo FROMMEMBER a BYRADIUS 1 km;\
    GEORADIUS geo 1 1 1 km STORE k;GEORADIUSBYMEMBER geo a 1 km STOREDIST k";

/// Runs a command beside its sources. Returns its reply, the digest and the bytes in the file, and flushes all.
fn outcome(client: &mut Client, overwrite: &str) -> (String, String, u64) {
    for line in SOURCES {
        assert_eq!(client.line(line).error(), None, "{line}");
    }
    let reply = client.shown(overwrite);
    assert!(!reply.starts_with("(err)"), "{overwrite}: {reply}");
    assert_eq!(client.integer("DEBUG COLD CHECK"), 0, "{overwrite}");

    let outcome = (reply, client.shown("DEBUG DIGEST"), figure(client, "live_bytes"));
    client.ok("FLUSHALL");
    assert_nothing_is_left(client);
    outcome
}

#[test]
fn each_command_replaces_a_cold_value_of_each_type_as_if_there_were_none() {
    let Cold { client, .. } = &mut Cold::always();
    client.ok("SET k dumped");
    let dump = client.line("DUMP k");
    let restore = line::quoted(&[&b"RESTORE"[..], b"k", b"0", dump.bytes().unwrap(), b"REPLACE"]);
    client.ok("FLUSHALL");

    // A long element makes its collection a table.
    let long = value(0, 100);
    let creations = format!(
        "SET k text;RPUSH k a;SADD k 1;SADD k {long};HSET k a b;HSET k a {long};ZADD k 1 a;ZADD k 1 {long};\
         JSON.SET k $ [1]"
    );
    for overwrite in OVERWRITES.split(';').chain([&*restore]) {
        let expected = outcome(client, overwrite);
        for create in creations.split(';') {
            client.line(create);
            assert!(is_cold(client, "k"), "{create}");
            assert_eq!(outcome(client, overwrite), expected, "{overwrite} after {create}");
        }
    }
}

#[test]
fn compaction_keeps_only_the_last_of_a_thousand_versions_in_one_region() {
    const REGION: u64 = 64 << 10;
    let Cold { client, .. } = &mut Cold::start("--maxmemory 1gb --maxdisk 4mb");
    client.ok("DEBUG COLD ALWAYS");
    let set = |n: usize| vec!["SET".into(), "k".into(), n.to_string()];
    pipeline(client, 0..1000, set, |_, reply| assert_eq!(reply.error(), None));
    assert_eq!(figure(client, "free_bytes"), (4 << 20) - REGION);
    assert_eq!(figure(client, "dead_bytes"), 999 * figure(client, "live_bytes"));

    compact(client, 4000, 2 * REGION);
    assert!(is_cold(client, "k"));
    assert_eq!(client.shown("GET k"), r#""999""#);
    assert_eq!((client.integer("DEBUG COLD CHECK"), figure(client, "read_errors")), (0, 0));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn short_ttls_of_twenty_times_the_file_leave_it_to_the_other_keys() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 1gb --maxdisk 1mb");
    client.ok("DEBUG COLD ALWAYS");
    fill(client, 0..20, 2000);
    let live = figure(client, "live_bytes");

    let brief = |n| vec!["PSETEX".into(), format!("brief{n}"), "1".into(), value(n, 2000)];
    while figure(client, "spilled_bytes") < 20 << 20 {
        let spilled = figure(client, "spilled_bytes");
        wait_until("the file takes further values", || {
            pipeline(client, 0..300, brief, |_, reply| assert_eq!(reply.error(), None));
            figure(client, "spilled_bytes") > spilled
        });
        wait_until("the brief keys have expired", || client.integer("DBSIZE") == 20);
    }

    assert_eq!((figure(client, "live_bytes"), client.integer("DEBUG COLD CHECK")), (live, 0));
    assert_filled(client, 0..20, 2000);
}
