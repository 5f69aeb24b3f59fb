//! Replays random AOFs, complete and truncated, sequentially and in parallel. Keyspace, end state
//! and errors must match.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use ochre_base::cases;
use ochre_base::rng::Rng;
use ochre_resp::push_command;

use super::*;
use crate::persist::load::tests::{Client, run as run_line, server};

/// `K` is a key, `V` a value or member, `N` a number, `T` a future time, `D` a database. Random
/// commands (SPOP) are omitted, because an AOF holds their effects.
const COMMANDS: &[&str] = &[
    "SET K V",
    "SET K N PXAT T",
    "SETEX K 100000000 V",
    "APPEND K V",
    "SETRANGE K N V",
    "INCRBY K N",
    "INCRBYFLOAT K 0.5",
    "GETDEL K",
    "MSET K V K V",
    "MSETNX K V K V",
    "SETBIT K N 1",
    "BITOP XOR K K K",
    "BITFIELD K SET u8 N 7",
    "PFADD K V V",
    "PFMERGE K K",
    "GEOADD K 13 38 V",
    "RPUSH K V N V",
    "LPUSH K V",
    "LPOP K",
    "LREM K 0 V",
    "LMOVE K K LEFT RIGHT",
    "LMPOP 2 K K LEFT COUNT N",
    "SADD K V V N",
    "SREM K V",
    "SMOVE K K V",
    "SINTERSTORE K K K",
    "ZADD K N V N V",
    "ZINCRBY K N V",
    "ZREM K V",
    "ZPOPMIN K",
    "ZUNIONSTORE K 2 K K",
    "HSET K V V",
    "HINCRBY K V N",
    "HDEL K V",
    "HPEXPIREAT K T FIELDS 1 V",
    "XADD K N-N V V",
    "XGROUP CREATE K g 0 MKSTREAM",
    "XACK K g N-N",
    "SORT K ALPHA STORE K",
    "DEL K K",
    "UNLINK K",
    "PEXPIREAT K T",
    "PERSIST K",
    "RENAME K K",
    "COPY K K REPLACE",
    "COPY K K DB D REPLACE",
    "MOVE K D",
    "SELECT D",
    "SELECT D",
    "SWAPDB D D",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 K",
    "EVAL redis.call('SET','K','V') 0",
    "CF.ADD K V",
    "PING",
    "FLUSHDB",
];

fn fill(rng: &mut Rng, template: &str, keys: u64) -> Vec<String> {
    let word = |word: &str| {
        let mut text = String::new();
        for letter in word.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
            let (body, rest) = match letter.char_indices().last() {
                Some((at, last)) if !last.is_ascii_alphanumeric() => letter.split_at(at),
                _ => (letter, ""),
            };
            match body {
                "K" => write!(text, "key:{}", rng.below(keys)).unwrap(),
                "V" => write!(text, "v{}", rng.below(6)).unwrap(),
                "N" => write!(text, "{}", rng.below(30)).unwrap(),
                "T" => write!(text, "{}", 4_102_444_800_000 + rng.below(9)).unwrap(),
                "D" => write!(text, "{}", rng.below(4)).unwrap(),
                other => text.push_str(other),
            }
            text.push_str(rest);
        }
        text
    };
    template.split(' ').map(word).collect()
}

/// Generates an AOF of `count` commands. One in `rare` is arbitrary; the rest are single-key
/// commands, so that the lanes have work between exclusive ones.
fn file(rng: &mut Rng, count: usize, keys: u64, rare: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut left = 0;
    for _ in 0..count {
        let all = if rng.below(rare) == 0 { COMMANDS.len() } else { 8 };
        let template = COMMANDS[rng.below(all as u64) as usize];
        // Real transactions often use the same key repeatedly.
        let keys = if left > 0 && rng.below(2) == 0 { 1 } else { keys };
        if left == 0 && rng.below(4 * rare) == 0 {
            push_command(&mut bytes, &["MULTI".to_owned()]);
            left = 1 + rng.below(6);
        }
        push_command(&mut bytes, &fill(rng, template, keys));
        if left > 0 {
            left -= 1;
            if left == 0 {
                push_command(&mut bytes, &["EXEC".to_owned()]);
            }
        }
        if rng.below(50) == 0 {
            bytes.extend_from_slice(b"#TS:1700000000\r\n");
        }
    }
    bytes
}

fn replayed(
    engine: &'static Engine,
    bytes: &[u8],
    workers: usize,
) -> (Result<End, String>, String) {
    let commands = Commands { read: bytes, ahead: Vec::new(), at: 0, before: 0, stop: u64::MAX };
    let result = replay(engine, commands, workers).map_err(|error| error.to_string());
    let digest = run_line(engine, "DEBUG DIGEST");
    assert!(digest.starts_with('+'), "{digest}");
    run_line(engine, "FLUSHALL");
    (result, digest)
}

#[test]
fn parallel_replay_gives_the_data_of_sequential_replay() {
    let engine = server();
    // Many of the random writes fail.
    engine.loading.set_skips_unloadable(true);
    let mut digests = BTreeSet::new();
    let seeds = (0..24).step_by(cases::stride());
    for seed in seeds.clone() {
        let mut rng = Rng::new(seed);
        // Every third seed must not have only three keys, because one lane may get them all.
        let keys = [3, 40, 2000][((seed + seed / 3) % 3) as usize];
        let rare = [1, 8, 300, 2000][(seed % 4) as usize];
        let bytes = file(&mut rng, 6000, keys, rare);
        let has_small_windows = ["yes", "no"][seed as usize / 12];
        run_line(engine, &format!("CONFIG SET io-threads-shuffle {has_small_windows}"));
        let one = replayed(engine, &bytes, 1);
        // Commands after the last EXEC are queued and dropped.
        assert!(one.0.is_ok(), "seed {seed}: {one:?}");
        for workers in [2, 5] {
            assert_eq!(replayed(engine, &bytes, workers), one, "seed {seed}, {workers} threads");
        }
        digests.insert(one.1);
    }
    // Check that the files produced data and exercised the threads.
    assert!(digests.len() > seeds.count() * 2 / 3, "{} ends", digests.len());
    assert!(engine.mailboxes().len() < 2 || engine.stats(1).dirty > 100);
}

#[test]
fn parallel_replay_of_a_torn_file_stops_at_the_same_offset() {
    let engine = server();
    run_line(engine, "CONFIG SET io-threads-shuffle yes");
    let mut rng = Rng::new(99);
    let bytes = file(&mut rng, 1500, 50, 6);
    for _ in 0..cases::count(60) {
        let end = rng.below(bytes.len() as u64) as usize;
        // Both stop at the first write that fails, or skip each.
        engine.loading.set_skips_unloadable(false);
        assert_eq!(replayed(engine, &bytes[..end], 3).0, replayed(engine, &bytes[..end], 1).0);
        engine.loading.set_skips_unloadable(true);
        let one = replayed(engine, &bytes[..end], 1);
        assert_eq!(replayed(engine, &bytes[..end], 3), one, "cut at {end}");
        // Change one byte: usually corruption, sometimes just a different value.
        let mut changed = bytes[..end].to_vec();
        if let Some(byte) = changed.get_mut(end / 2) {
            *byte ^= 1 << rng.below(7);
        }
        let one = replayed(engine, &changed, 1);
        let three = replayed(engine, &changed, 3);
        assert_eq!(one.0, three.0, "cut at {end}, and changed");
        if one.0.is_ok() {
            assert_eq!(one.1, three.1, "cut at {end}, and changed");
        }
    }
}

#[test]
fn a_failure_is_reported_after_all_earlier_commands_have_run() {
    let engine = server();
    let mut bytes = Vec::new();
    for n in 0..20_000 {
        push_command(&mut bytes, &["SET".to_owned(), format!("key:{n}"), "v".to_owned()]);
    }
    let whole = bytes.len() as u64;
    push_command(&mut bytes, &["NOSUCH".to_owned(), "x".to_owned()]);
    let (result, digest) = replayed(engine, &bytes, 4);
    let why = result.unwrap_err();
    assert!(why.contains(&format!("at offset {whole} is refused: Unknown command")), "{why}");
    // All preceding commands have run.
    assert_eq!(digest, replayed(engine, &bytes[..whole as usize], 1).1);
    bytes.truncate(whole as usize);
    bytes.extend_from_slice(b"nonsense");
    let (result, digest_of_broken) = replayed(engine, &bytes, 4);
    let why = result.unwrap_err();
    assert!(why.contains(&format!("at offset {whole}: ")), "{why}");
    assert_eq!(digest_of_broken, digest);
}

/// Client permissions and limits do not apply to AOF replay.
#[test]
fn replay_ignores_the_limits_for_clients() {
    let engine = server();
    let long = "v".repeat(2 << 20);
    let lines =
        ["SET a v", "MSET a 1 b 2 c 3 d 4 e 5 f 6", "SETRANGE long 3000000 x", "RPUSH l v v v"];
    let mut bytes = Vec::new();
    for line in lines {
        push_command(&mut bytes, &line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    }
    for word in ["SET", "APPEND"] {
        push_command(&mut bytes, &[word.to_owned(), "value".to_owned(), long.clone()]);
    }
    push_command(
        &mut bytes,
        &["EVAL".to_owned(), "redis.call('SET','s','v')".to_owned(), "0".to_owned()],
    );
    push_command(&mut bytes, &["LPOP".to_owned(), "l".to_owned()]);
    let free = replayed(engine, &bytes, 1);
    assert_eq!(free.0, Ok(End::Whole));
    for line in [
        "CONFIG SET min-replicas-to-write 1",
        "CONFIG SET proto-max-bulk-len 1048576",
        "CONFIG SET maxmemory 1 maxmemory-policy noeviction",
        "CONFIG SET client-output-buffer-limit normal\u{a0}9\u{a0}0\u{a0}0",
        "CLIENT PAUSE 100000 WRITE",
        "ACL SETUSER default off",
    ] {
        let line = line.to_owned();
        let words: Vec<String> = line.split(' ').map(|word| word.replace('\u{a0}', " ")).collect();
        let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        let reply = Client::new(engine).command(&words);
        assert_eq!(reply, b"+OK\r\n", "{line}");
    }
    for workers in [1, 3] {
        let commands =
            Commands { read: &bytes[..], ahead: Vec::new(), at: 0, before: 0, stop: u64::MAX };
        assert_eq!(replay(engine, commands, workers).unwrap(), End::Whole);
        let mut locked = engine.shards.lock_all();
        let keys: usize = locked.each_mut().map(|shard| shard.db(0).len()).sum();
        assert_eq!(keys, 10, "{workers} threads");
        locked.each_mut().for_each(|shard| drop(shard.take_db(0)));
    }
}

#[test]
fn an_invalid_command_is_refused_with_its_offset() {
    let engine = server();
    let mut start = Vec::new();
    push_command(&mut start, &["SET".to_owned(), "a".to_owned(), "v".to_owned()]);
    for (line, reason) in [
        ("GET a b", "ERR wrong number of arguments for 'get' command"),
        ("SELECT 99", "ERR DB index is out of range. Set 'databases' to at least"),
        ("SHUTDOWN", "ERR 'shutdown' is not accepted in an append-only file"),
        ("FUNCTION NOSUCH", "is not accepted"),
    ] {
        for before in ["", "MULTI"] {
            let mut bytes = start.clone();
            if !before.is_empty() {
                push_command(&mut bytes, &[before.to_owned()]);
            }
            let at = bytes.len();
            push_command(&mut bytes, &line.split(' ').map(str::to_owned).collect::<Vec<_>>());
            if !before.is_empty() {
                push_command(&mut bytes, &["EXEC".to_owned()]);
            }
            push_command(&mut bytes, &["SET".to_owned(), "b".to_owned(), "v".to_owned()]);
            for workers in [1, 3] {
                let why = replayed(engine, &bytes, workers).0.unwrap_err();
                assert!(why.contains(reason), "{line}, {workers} threads: {why}");
                if before.is_empty() || !line.starts_with("SELECT") {
                    assert!(why.contains(&format!("at offset {at} ")), "{line}: {why}");
                }
            }
        }
    }
}
