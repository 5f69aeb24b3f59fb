//! Active defragmentation releases memory without changing the data.

use std::collections::BTreeSet;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, TempDir};

use crate::keys::scan::scan;
use crate::replication::replica::{ochre, same};

/// Writes values of all types and sizes under the prefix ARGV[1], and removes three quarters.
const FRAGMENT: &str = "
    local p, call = ARGV[1], redis.call
    local function text(n, longest) return n .. string.rep('x', n * 37 % longest) end
    for n = 1, 8000 do
        call('SET', p .. 'short' .. n, text(n, 100), 'PXAT', 4000000000000 + n)
        call('SET', p .. 'long' .. n, text(n, 2501))
        call('HSET', p .. 'hash', n, text(n, 301))
        call('HSET', p .. 'hash' .. n % 199, n, text(n, 61))
        call('SADD', p .. 'set', text(n, 51))
        call('ZADD', p .. 'zset', n % 10, text(n, 51))
        call('RPUSH', p .. 'list' .. n % 49, text(n, 151))
        call('XADD', p .. 'stream' .. n % 40, n .. '-1', 'f', text(n, 51))
    end
    for n = 1, 8000 do
        if n % 4 == 0 then
            call('HPEXPIREAT', p .. 'hash', 4000000000000, 'FIELDS', 1, n)
        else
            call('DEL', p .. 'short' .. n, p .. 'long' .. n, p .. 'stream' .. n % 40)
            call('HDEL', p .. 'hash', n)
            call('HDEL', p .. 'hash' .. n % 199, n)
            call('SREM', p .. 'set', text(n, 51))
            call('ZREM', p .. 'zset', text(n, 51))
            call('LPOP', p .. 'list' .. n % 49)
        end
    end";

fn ok(client: &mut Client, line: &str) {
    let reply = client.line(line);
    assert!(reply.error().is_none(), "{line}: {reply:?}");
}

fn fragment(client: &mut Client, prefix: &str) {
    let reply = client.cmd(&["EVAL", FRAGMENT, "0", prefix]);
    assert!(reply.is_null(), "{reply:?}");
}

fn memory(client: &mut Client, field: &str) -> i64 {
    client.info("memory", field).parse().unwrap()
}

/// The results of complete scans of the keys and of the large collections.
fn scans(client: &mut Client) -> [BTreeSet<Vec<u8>>; 4] {
    [("SCAN", None), ("HSCAN", Some("hash")), ("SSCAN", Some("set")), ("ZSCAN", Some("zset"))]
        .map(|(command, key)| scan(client, command, key, "200").into_iter().collect())
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn memory_comes_back_with_the_default_thresholds() {
    let server = ochre(&["--activedefrag", "no", "--io-threads", "1"]);
    let client = &mut server.client();
    fragment(client, "a");
    fragment(client, "b");
    let waste = memory(client, "allocator_frag_bytes");
    let hash = client.integer("MEMORY USAGE ahash");
    assert_eq!(client.stat("active_defrag_hits"), 0);
    ok(client, "CONFIG SET activedefrag yes");
    wait_until("the waste is gone", || {
        let is_gone = memory(client, "allocator_frag_bytes") < waste / 3;
        is_gone && memory(client, "active_defrag_running") == 0
    });
    assert!(client.integer("MEMORY USAGE ahash") < hash / 2);
    for field in ["active_defrag_hits", "active_defrag_key_hits", "total_active_defrag_time"] {
        assert!(client.stat(field) > 0, "{field}");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_stays_the_same_under_snapshots_scans_and_a_replica() {
    let server = ochre(&["--activedefrag", "no", "--io-threads", "2"]);
    let replica = ochre(&["--activedefrag", "no"]);
    let client = &mut server.client();
    let follower = &mut replica.client();
    fragment(client, "");
    let digest = client.shown("DEBUG DIGEST");
    let scanned = scans(client);
    // Every command on data detaches its keys.
    ok(client, "DEBUG SLOW-COMMANDS 1");
    ok(
        client,
        "CONFIG SET activedefrag yes active-defrag-ignore-bytes 1 active-defrag-cycle-max 1",
    );
    wait_until("a pass has begun", || client.stat("active_defrag_hits") > 0);
    follower.follow(server.port());
    for _ in 0..3 {
        wait_until("a save begins", || client.line("BGSAVE").error().is_none());
        assert!(scans(client) == scanned);
        wait_until("the save ends", || client.info("persistence", "rdb_bgsave_in_progress") == "0");
        let dir = TempDir::new("defrag");
        std::fs::copy(server.dir().join("dump.rdb"), dir.join("dump.rdb")).unwrap();
        let loaded = dir.server(&["--enable-debug-command", "yes"]);
        assert_eq!(loaded.client().shown("DEBUG DIGEST"), digest);
    }
    assert_eq!(client.shown("DEBUG DIGEST"), digest);

    // The replica, which does not defragment, is the model for writes during the rest of the pass.
    ok(client, "CONFIG SET active-defrag-cycle-min 50 active-defrag-cycle-max 50");
    let mut seed = 0;
    wait_until("the pass has ended", || {
        seed += 1;
        crate::replication::replica::write(client, seed, 20);
        ok(client, &format!("ZINCRBY zset {seed} 4"));
        ok(client, &format!("HDEL hash {}", 4 * seed));
        memory(client, "active_defrag_running") == 0
    });
    same(client, &mut [follower]);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_full_cache_stays_near_its_limit_when_its_values_change_size() {
    let server = ochre_testkit::Server::ochre(&[
        "--maxmemory",
        "100mb",
        "--maxmemory-policy",
        "allkeys-lru",
        "--save",
        "",
    ]);
    let mut client = server.client();
    let mut peak = 0;
    for (size, count) in [(700, 160_000), (20_000, 8000)] {
        let value = "v".repeat(size);
        let batch = 200_000 / size;
        for first in (0..count).step_by(batch) {
            let keys = Vec::from_iter((first..first + batch).map(|key| format!("{size}:{key}")));
            let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
            client.cmd(&Vec::from_iter(std::iter::once("MSET").chain(pairs)));
            peak = peak.max(client.info("memory", "used_memory_rss").parse::<u64>().unwrap());
        }
    }
    assert!(peak < 185 << 20, "{} MB were resident", peak >> 20);
}
