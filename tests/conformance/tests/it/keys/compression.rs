//! `value-compression`: clients, files and replicas see the original values.

use ochre_testkit::generator::{Connection, Generator, SHORT_TTL};
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, line, tier, time};

use super::twins::Twins;
use crate::replication::replica::ochre;
use crate::{PrintSeed, seed};

const ON: [&str; 2] = ["--value-compression", "yes"];
/// Two kinds of text that share no words.
const CODE: &str = include_str!("../replication/replica.rs");
const PROSE: &str = include_str!("../../../../../docs/zh-CN/switch.md");

/// Writes `count` keys. Each has four pieces of `text`, of 500 bytes.
fn fill(client: &mut Client, prefix: &str, text: &str, count: usize) {
    let script = "local function piece() local at = math.random(#ARGV[2] - 500) return ARGV[2]:sub(at, at + 499) end \
        for n = ARGV[3] + 0, ARGV[3] + 499 do \
          redis.call('SET', ARGV[1] .. n, piece() .. piece() .. piece() .. piece()) \
        end";
    for first in (0..count).step_by(500) {
        assert!(client.cmd(&["EVAL", script, "0", prefix, text, &first.to_string()]).is_null());
    }
}

fn figure(client: &mut Client, field: &str) -> usize {
    let section = if field.starts_with("compress") { "cache" } else { "memory" };
    client.info(section, field).parse().unwrap()
}

/// A server with the 500 compressed keys `k0` to `k499`.
fn compressed(options: &[&str]) -> (Server, Client) {
    let server = ochre(options);
    let mut client = server.client();
    fill(&mut client, "k", CODE, 500);
    client.line("CONFIG SET value-compression yes");
    wait_until("all is compressed", || figure(&mut client, "compressed_values") == 500);
    (server, client)
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_generator_gets_equal_replies_with_and_without_compression() {
    /// Makes most strings and hashes long enough, and returns all. A limiter's string is a time.
    const STORE_WHOLE: &str = "local all = {} for db = 0, 1 do redis.call('SELECT', db) \
        for _, key in ipairs(redis.call('KEYS', '{*')) do \
          if redis.call('TYPE', key).ok == 'string' then \
            local value = redis.call('GET', key) \
            if value == '1234' and redis.sha1hex(key) > '4' then value = value .. '.' .. ('0'):rep(200) end \
            redis.call('SET', key, value, 'KEEPTTL') \
            if #value == 19 and value:sub(-6) == '000000' then value = '7' redis.call('SET', key, value) end \
            table.insert(all, db .. key .. redis.sha1hex(value)) \
          elseif redis.call('TYPE', key).ok == 'hash' then \
            for n = 1, redis.sha1hex(key) > '8' and 40 or 2 do redis.call('HSET', key, 'long' .. n, ('text '):rep(30)) end \
            table.insert(all, db .. key .. redis.sha1hex(table.concat(redis.call('HGETALL', key)))) \
          end \
        end end table.sort(all) return all";

    let seed = PrintSeed(seed());
    let (_server, client) = compressed(&["--hash-seed", "1"]);
    let plain = ochre(&["--hash-seed", "1"]);
    let mut twins = Twins::new([client, plain.client()]);
    // A list stands for the types that must refuse a string.
    let rows = twins.rows(&["string", "bitmap", "hyperloglog", "hash", "generic", "list"]);
    let mut generator = Generator::new(&rows, seed.0);
    let store_whole = |twins: &mut Twins| {
        time::sleep(SHORT_TTL);
        twins.pipeline(&[vec!["EVAL".into(), STORE_WHOLE.into(), "0".into()]]);
        // A lack of memory compresses all keys at once.
        for line in [
            "CONFIG SET maxmemory 1 maxmemory-eviction-tenacity 100",
            "DBSIZE",
            "CONFIG SET maxmemory 0",
        ] {
            assert_eq!(twins.clients[0].line(line).error(), None);
        }
    };

    while generator.prepare(1000, &mut twins) {
        twins.begin_comparison();
        store_whole(&mut twins);
        generator.run_cases(&mut twins);
        store_whole(&mut twins);
        twins.compares = false;
    }
    assert!(figure(&mut twins.clients[0], "compressed_values") > 1000);
}

/// The import has 5 MB, and the server's first dictionary is not there before it is full.
#[test]
fn an_import_that_fits_only_compressed_waits_for_the_first_dictionary() {
    simulate!();
    for policy in ["noeviction", "allkeys-lru"] {
        let server = ochre(&[&ON[..], &["--maxmemory-policy", policy]].concat());
        let client = &mut server.client();
        let limit = figure(client, "used_memory") + (4 << 20);
        client.line(&format!("CONFIG SET maxmemory {limit}"));

        for n in 0..2500 {
            let at = n * 37 % (CODE.len() - 2000);
            client.send(&[b"SET", format!("k{n}").as_bytes(), &CODE.as_bytes()[at..at + 2000]]);
        }
        assert!((0..2500).all(|_| client.reply().error().is_none()), "{policy}");
        assert_eq!(client.integer("DBSIZE"), 2500, "{policy}");
    }
}

/// The data has 120 MB, and its kind changes in the middle of each file.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_that_fits_only_compressed_restarts_and_reaches_a_replica() {
    const KEYS: usize = 30_000;
    /// `maxmemory`, a fifth of it, and 20 MB.
    const CONTAINER: u64 = (20 + 4 + 20) << 20;
    if !tier::has_from_linux("the size of anonymous memory") {
        return;
    }

    let dir = TempDir::new("compressed");
    let source = dir.server(&["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]);
    let client = &mut source.client();
    fill(client, "code:", CODE, KEYS);
    client.line("SELECT 1");
    fill(client, "prose:", PROSE, KEYS);
    client.line("SAVE");
    let digest = client.line("DEBUG DIGEST");
    let limit = format!("--rss={CONTAINER}");
    drop(source);

    let start = |dir: &TempDir, option, value| {
        let cache = ["--maxmemory", "20mb", "--maxmemory-policy", "allkeys-lru", option, value];
        dir.run_behind(&["prlimit", &limit], &Program::Ochre, &[&ON[..], &cache].concat())
    };
    let check = |name: &str, server: &Server| {
        assert_eq!(server.client().line("DEBUG DIGEST"), digest, "{name}");
        let peak = server.resident().anonymous_peak();
        println!(
            "{name}: at most {} MB resident for {} bytes",
            peak >> 20,
            figure(&mut server.client(), "used_memory")
        );
        assert!(peak < CONTAINER, "{peak} of {CONTAINER}");
    };

    check("AOF", &start(&dir, "--appendonly", "yes"));
    let primary = start(&dir, "--repl-diskless-sync-delay", "0");
    check("snapshot", &primary);

    let replica_dir = TempDir::new("compressed-replica");
    let replica = start(&replica_dir, "--repl-diskless-load", "swapdb");
    replica.client().follow(primary.port());
    replica.client().await_link();
    check("replica", &replica);
    check("primary", &primary);
}

#[test]
fn redis_gets_the_original_strings_and_info_has_their_size() {
    let (server, mut client) = compressed(&[]);
    client.line("CONFIG SET value-compression no");
    assert_eq!(figure(&mut client, "compressed_raw_bytes"), 500 * 2000);

    let redis = Server::start(&Program::redis7_or_ochre(), &["--enable-debug-command", "yes"]);
    let theirs = &mut redis.client();
    theirs.cmd(&[b"RESTORE", &b"k1"[..], b"0", client.line("DUMP k1").bytes().unwrap()]);
    assert_eq!(theirs.line("GET k1"), client.line("GET k1"));

    theirs.follow(server.port());
    theirs.await_link();
    assert_eq!(theirs.line("DEBUG DIGEST"), client.line("DEBUG DIGEST"));
}

#[test]
fn flushall_drops_the_dictionary_and_a_snapshot_keeps_its_own() {
    let (server, mut client) = compressed(&["--save", "", "--rdb-key-save-delay", "1000000"]);
    let digest = client.line("DEBUG DIGEST");
    client.line("BGSAVE");
    client.line("CONFIG SET value-compression no");
    fill(&mut client, "k", PROSE, 500);
    assert_eq!(figure(&mut client, "compressed_values"), 0);

    client.line("CONFIG SET value-compression yes rdb-key-save-delay 0");
    wait_until("the save", || client.info("persistence", "rdb_bgsave_in_progress") == "0");
    client.line("DEBUG RELOAD NOSAVE");
    assert_eq!(client.line("DEBUG DIGEST"), digest, "{}", server.log());

    wait_until("a dictionary", || figure(&mut client, "compressed_values") > 0);
    client.line("FLUSHALL");
    wait_until("no dictionary", || figure(&mut client, "compression_dictionaries") == 0);
}

#[test]
fn the_original_length_counts_against_the_budget_of_a_command() {
    let (_server, mut client) = compressed(&["--command-memory-limit", "4mb"]);
    // Otherwise the reads would make the key raw.
    client.line("CONFIG SET value-compression no");
    for command in ["MGET", "BITOP OR result"] {
        let reply = client.line(&format!("{command}{}", " k1".repeat(5000)));
        assert!(line::show(&reply).contains("not enough memory"), "{command}");
    }
}

/// The key `kind` + `n`, and the command that writes a piece of text into it.
fn write_command(kind: &str, n: usize) -> Vec<Vec<u8>> {
    let piece =
        |at: usize, len| &CODE.as_bytes()[(n * 37 + at * 101) % (CODE.len() - len)..][..len];
    let fields = |count, len| {
        (0..count).flat_map(move |at| [format!("f{at}").into_bytes(), piece(at, len).to_vec()])
    };
    let (command, values) = match kind {
        "string" => ("SET", vec![piece(0, 2000).to_vec()]),
        "page" => ("SET", vec![piece(0, 10_000).repeat(5)]),
        "session" => ("HSET", fields(5, 400).collect()),
        _ => ("HSET", fields(40, 1000).collect()),
    };
    [vec![command.into(), format!("{kind}{n}").into_bytes()], values].concat()
}

const KINDS: [&str; 4] = ["string", "page", "session", "table"];

#[test]
fn each_kind_of_value_cools_and_is_unchanged_for_clients_files_and_indexes() {
    simulate!();
    let servers = [ochre(&ON), ochre(&[])];
    let mut clients = servers.each_ref().map(Server::client);
    for client in &mut clients {
        for (kind, n) in KINDS.into_iter().flat_map(|kind| (0..20).map(move |n| (kind, n))) {
            client.cmd(&write_command(kind, n));
        }
        client.line("HPEXPIREAT session1 4000000000000 FIELDS 1 f1");
        client.line("HPEXPIREAT table1 4000000000000 FIELDS 1 f1");
    }
    let [ours, plain] = &mut clients;
    let cool = |client: &mut Client| {
        wait_until("all has cooled", || figure(client, "compressed_values") == 20 * 43);
    };
    cool(ours);

    for key in KINDS.map(|kind| format!("{kind}1")) {
        for line in [
            "TYPE @",
            "OBJECT ENCODING @",
            "DEBUG DIGEST-VALUE @",
            "STRLEN @",
            "HGET @ f2",
            "LPUSH @ a",
        ] {
            let line = line.replace('@', &key);
            assert_eq!(ours.line(&line), plain.line(&line), "{line}");
        }
    }
    assert_eq!(ours.line("DUMP session1"), plain.line("DUMP session1"));
    assert_eq!(ours.line("DUMP page1"), plain.line("DUMP page1"));

    // The TTL of a field moves with a compressed hash.
    cool(ours);
    for client in [&mut *ours, &mut *plain] {
        client.line("HPEXPIRE session2 9000 FIELDS 1 f1");
    }
    cool(ours);
    for client in [&mut *ours, &mut *plain] {
        client.line("RENAME session2 session-moved");
        wait_until("the field has expired", || client.info("stats", "expired_subkeys") == "1");
        client.line("FT.CREATE index SCHEMA f3 TEXT");
        wait_until("the index", || client.shown("FT.SEARCH index * LIMIT 0 0").contains("40"));
    }
    let search = "FT.SEARCH index client LIMIT 0 0";
    assert_eq!(ours.line(search), plain.line(search));

    for key in ["table3", "table3", "table3"].repeat(4) {
        ours.line(&format!("HGETALL {key}"));
    }
    assert!(figure(ours, "compressed_values") <= 20 * 43 - 40, "a hash in use is raw");
    cool(ours);
    ours.line("DEBUG RELOAD");
    assert_eq!(ours.line("DEBUG DIGEST"), plain.line("DEBUG DIGEST"));
    cool(ours);
}

/// The data is three times as large as the limit. Scripts use each key often, with no pause for cooling.
#[test]
fn a_full_cache_whose_keys_are_all_used_at_once_stays_within_its_limit() {
    const USE_ALL: &str = "for _, key in ipairs(redis.call('KEYS', '*')) do for _ = 1, 3 do \
        local is_hash = redis.call('TYPE', key).ok == 'hash' \
        for _ = 1, 3 do redis.call(is_hash and 'HGETALL' or 'GET', key) end \
        if ARGV[1] == 'write' and is_hash then redis.call('HSET', key, 'seen', 1) end \
        if ARGV[1] == 'write' and key:find('string') then redis.call('SETRANGE', key, 0, 'a') end \
        end end";
    const RAW_BYTES: usize = 1200 * (2000 + 2000) + 80 * (50_000 + 40_000);

    simulate!();
    for policy in ["noeviction", "allkeys-lru"] {
        let server = ochre(&[&ON[..], &["--maxmemory-policy", policy]].concat());
        let client = &mut server.client();
        let limit = figure(client, "used_memory") + (4 << 20);
        client.line(&format!("CONFIG SET maxmemory {limit}"));
        for n in 0..1200 {
            for kind in if n % 15 == 0 { &KINDS[..] } else { &["string", "session"] } {
                assert_eq!(client.cmd(&write_command(kind, n)).error(), None, "{policy}");
            }
        }

        for mode in ["read", "write"] {
            // No cooling runs between the script and INFO.
            client.line("MULTI");
            client.cmd(&["EVAL", USE_ALL, "0", mode]);
            client.line("INFO cache");
            let shown = line::show(&client.line("EXEC"));
            assert!(shown.starts_with("[(nil), "), "{shown}");

            let [original, stored] = ["compressed_raw_bytes:", "compressed_bytes:"].map(|name| {
                let digits = shown.split_once(name).unwrap().1.split('\\').next();
                digits.unwrap().parse::<usize>().unwrap()
            });
            let in_memory = RAW_BYTES.saturating_sub(original) + stored;
            assert!(in_memory < 4 << 20, "{policy}, {mode}: {in_memory}");
        }
        assert_eq!(client.integer("DBSIZE"), 2 * 1200 + 2 * 80, "{policy}");
    }
}

const ROOM: usize = 3 << 20;

/// A server under `noeviction`, with a dictionary and [`ROOM`] bytes left.
fn nearly_full() -> (Server, Client) {
    let (server, mut client) = compressed(&[]);
    let limit = figure(&mut client, "used_memory") + ROOM;
    client.line(&format!("CONFIG SET maxmemory {limit} maxmemory-eviction-tenacity 0"));
    (server, client)
}

#[test]
fn small_commands_that_store_large_values_are_refused_at_the_limit() {
    let (_server, mut client) = nearly_full();
    let mut rng = ochre_base::rng::Rng::new(1);
    client.cmd(&[
        "SET",
        "big",
        &String::from_iter((0..12_000).map(|_| format!("{:016x}", rng.next_u64()))),
    ]);

    // Each result takes at least 96 KB.
    let copies = Vec::from_iter((0..100).map(|n| line::words(&format!("BITOP NOT copy{n} big"))));
    let accepted = client.pipeline(&copies).iter().filter(|it| it.error().is_none()).count();
    assert!((15..60).contains(&accepted), "{accepted}");
}

/// This counts the values' bytes, because `used_memory` also has the megabytes of a running training.
#[test]
fn commands_that_are_never_refused_do_not_decompress_a_full_server() {
    const SESSION_BYTES: usize = 2000;

    let (_server, mut client) = nearly_full();
    let bytes_max = figure(&mut client, "compressed_bytes") + ROOM + (200 << 10);
    let count =
        (0..).find(|n| client.cmd(&write_command("session", *n)).error().is_some()).unwrap();
    assert!(count * SESSION_BYTES > 2 * bytes_max, "{count} sessions would fit raw");

    for state in ["yes", "no"] {
        client.line(&format!("CONFIG SET value-compression {state}"));
        for command in ["HDEL session@ absent", "LPOP session@"] {
            client.pipeline(&Vec::from_iter(
                (0..count).map(|n| line::words(&command.replace('@', &n.to_string()))),
            ));
        }

        let raw = client.integer("DBSIZE") as usize - figure(&mut client, "compressed_values");
        let bytes = figure(&mut client, "compressed_bytes") + raw * SESSION_BYTES;
        assert!(bytes < bytes_max, "{state}: {bytes} of {bytes_max}, with {raw} raw values");
    }
}

#[test]
fn hot_keys_stay_raw_in_a_cache_that_evicts() {
    simulate!();
    let server = ochre(&[&ON[..], &["--maxmemory-policy", "allkeys-lru"]].concat());
    let client = &mut server.client();
    let limit = figure(client, "used_memory") + (2 << 20);
    client.line(&format!("CONFIG SET maxmemory {limit}"));

    let mut n = 0;
    while client.info("stats", "evicted_keys").len() < 4 {
        for _ in 0..100 {
            n += 1;
            client.pipeline(&[write_command("string", n), write_command("session", 0)]);
        }
    }
    assert_eq!(figure(client, "compressed_values") as i64, client.integer("DBSIZE") - 1);
}

#[test]
fn the_estimate_agrees_with_the_real_savings() {
    /// This text fills a dictionary. With a much shorter one, two trainings differ widely.
    const TEXT: &str = include_str!("../../../../../Cargo.lock");

    let server = ochre(&[]);
    let client = &mut server.client();
    fill(client, "k", TEXT, 4000);
    client.line("DEBUG POPULATE 4000");
    for n in 0..1000 {
        let piece = |at: usize| &TEXT[(n * 131 + at * 7919) % (TEXT.len() - 600)..][..600];
        client.cmd(&["HSET", &format!("hash{n}"), "a", piece(0), "b", piece(1), "c", piece(2)]);
    }
    wait_until("the estimate", || client.info("cache", "compression_status") == "estimated");
    let estimate = figure(client, "compression_would_save");

    let before = figure(client, "used_memory");
    client.line("CONFIG SET value-compression yes");
    wait_until("all is compressed", || figure(client, "compressed_values") == 5000);
    let saved = before - figure(client, "used_memory");
    assert!(saved.abs_diff(estimate) < saved / 6, "{saved}, not {estimate}");
}
