//! Fair and adaptive eviction, and the predicted hit ratios: R3.3.

use ochre_base::rng::Rng;
use ochre_testkit::generator::Connection;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, TempDir, line, time};

const BATCH: usize = 200;

fn cache(megabytes: u32, policy: &str) -> Server {
    let limit = format!("{megabytes}mb");
    Server::ochre(&["--io-threads", "1", "--maxmemory", &limit, "--maxmemory-policy", policy])
}

/// Reads the keys, and stores those that are missing. Returns the number of hits.
fn read_through(client: &mut Client, ttl_s: u32, keys: impl Iterator<Item = u64>) -> i64 {
    let script = "local hits, value = 0, ('v'):rep(200) \
        for key in ARGV[2]:gmatch('%d+') do \
          if redis.call('GET', key) then hits = hits + 1 else redis.call('SETEX', key, ARGV[1], value) end \
        end return hits";
    let keys = String::from_iter(keys.map(|key| format!("{key} ")));
    client.cmd(&["EVAL", script, "0", &ttl_s.to_string(), &keys]).integer().unwrap()
}

#[test]
fn a_large_hash_tag_biases_no_sample() {
    simulate!();
    let server =
        crate::support::debug_server(&["--cluster-enabled", "yes", "--cluster-port", "17000"]);
    let client = &mut server.client();
    client.line("CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("the cluster is up", || client.shown("SET up 1") == "OK");
    let mut write = |count, command: &str| {
        let commands = (0..count).map(|n| line::words(&command.replace('#', &n.to_string())));
        client.pipeline(&Vec::from_iter(commands));
        time::sleep(std::time::Duration::from_secs(3));
    };
    write(20_000, "SETEX {cold}:# 9000 value");
    write(1000, "SETEX hot:# 100 value");

    assert!(client.info("keyspace", "db0").contains("avg_ttl=85"));
    let used: u64 = client.info("memory", "used_memory").parse().unwrap();
    let uncounted: u64 = client.info("memory", "mem_not_counted_for_evict").parse().unwrap();
    client.line(&format!(
        "CONFIG SET maxmemory-policy allkeys-lru maxmemory {}",
        used - uncounted - 300_000
    ));
    wait_until("keys are evicted", || client.integer("DBSIZE") < 17_000);
    assert!(client.line("KEYS hot:*").items().unwrap().len() >= 995);
}

#[test]
fn counts_survive_a_restart_without_maxmemory() {
    for policy in ["allkeys-lfu", "allkeys-adaptive"] {
        let dir = TempDir::new("counts");
        let options = ["--maxmemory-policy", policy, "--lfu-decay-time", "0"];
        let server = dir.server(&options);
        let client = &mut server.client();
        client.line("SET a v");
        let payload = client.line("DUMP a");
        client.cmd(&[b"RESTORE", &b"b"[..], b"0", payload.bytes().unwrap(), b"FREQ", b"12"]);
        client.line("SAVE");
        drop(server);

        assert_eq!(dir.server(&options).client().integer("OBJECT FREQ b"), 12);
    }
}

/// Keys that are read once, only overwritten, or soon deleted push the hot ones out of an LRU cache.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_adaptive_policy_keeps_hot_keys_among_useless_writes() {
    simulate!();
    let writes = "for n = ARGV[1] * 200, ARGV[1] * 200 + 199 do \
        redis.call('SETEX', 'log:' .. n % 4000, 900, ('v'):rep(200)) \
        redis.call('SETEX', 'once:' .. n, n % 2 * 900 + 1, ('v'):rep(200)) \
        redis.call('DEL', 'once:' .. n - n % 8) end";

    let [lru, adaptive] = ["volatile-lru", "volatile-adaptive"].map(|policy| {
        let server = cache(2, policy);
        let client = &mut server.client();
        let mut rng = Rng::new(1);
        client.line("SET lasting v");

        let mut round = |n: u32| {
            client.cmd(&["EVAL", writes, "0", &n.to_string()]);
            time::sleep(std::time::Duration::from_millis(200));
            read_through(client, 900, (0..BATCH).map(|_| rng.below(3000)))
        };
        let hits: i64 = Vec::from_iter((0..200).map(&mut round))[100..].iter().sum();
        assert_eq!(client.integer("EXISTS lasting"), 1);
        hits as f64 / (100 * BATCH) as f64
    });
    println!("hit ratios: LRU {lru}, adaptive {adaptive}");
    assert!(adaptive > lru + 0.2);
}

/// Runs skewed reads with TTLs and deletions. Returns the hit ratio of the second half.
fn run_with_ttls_and_deletions(client: &mut Client) -> f64 {
    const ROUNDS: usize = 1600;
    let mut rng = Rng::new(1);
    let mut key = || (60_000.0 * rng.unit_f64().powi(3)) as u64;

    let mut round = |_| {
        client.line(&format!("DEL{}", String::from_iter((0..10).map(|_| format!(" {}", key())))));
        time::sleep(std::time::Duration::from_millis(100));
        read_through(client, 30, (0..BATCH).map(|_| key()))
    };
    let hits: i64 = Vec::from_iter((0..ROUNDS).map(&mut round))[ROUNDS / 2..].iter().sum();
    hits as f64 / (ROUNDS / 2 * BATCH) as f64
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn predictions_agree_with_real_runs_with_ttls_and_deletions() {
    simulate!();
    let server = cache(4, "allkeys-lru");
    let client = &mut server.client();
    assert_eq!(client.info("cache", "curve_status"), "too-little-traffic");
    run_with_ttls_and_deletions(client);

    let cases = [
        (2, "allkeys-lru", "hit_ratio="),
        (16, "allkeys-lru", "hit_ratio="),
        (4, "allkeys-adaptive", "adaptive_hit_ratio="),
    ];
    let predictions = cases.map(|(megabytes, _, part)| {
        let row = client.info("cache", &format!("curve_{}", megabytes * 25));
        row.split(',').find_map(|it| it.strip_prefix(part)).unwrap().parse::<f64>().unwrap()
    });

    // A second simulated server would not be charged for the tables that both share.
    for ((megabytes, policy, _), predicted) in cases.into_iter().zip(predictions) {
        client.line("FLUSHALL");
        client.line(&format!("CONFIG SET maxmemory {megabytes}mb maxmemory-policy {policy}"));
        let real = run_with_ttls_and_deletions(client);

        println!("{megabytes} MB, {policy}: predicted {predicted}, real {real}");
        assert!((predicted - real).abs() < 0.03);
    }

    client.line("FLUSHALL");
    assert_eq!(client.info("cache", "curve_status"), "too-little-traffic");
}
