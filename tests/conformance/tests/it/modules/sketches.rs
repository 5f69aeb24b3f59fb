//! Bloom filters and their kin have the hash functions and saved forms of RedisBloom 2.8.

use ochre_base::rng::Rng;
use ochre_testkit::line::show;
use ochre_testkit::oracle::Pair;
use ochre_testkit::{Client, Server};

use super::STACK;
use crate::{PrintSeed, seed};

/// Runs a test with a client of Ochre, one of the reference, and a generator.
fn with_both(test: impl FnOnce(&mut [Client; 2], &mut Rng)) {
    let options = ["--rdbcompression", "no"];
    let servers = [Server::ochre(&options), Server::start(&STACK, &options)];
    let seed = seed();
    let _print = PrintSeed(seed);
    test(&mut servers.each_ref().map(Server::client), &mut Rng::new(seed));
}

/// Like [`with_both`], for a test whose requests are the same in each run.
fn with_recording(test: impl FnOnce(&mut [Client; 2], &mut Rng)) {
    let pair = Pair::recorded(&STACK, &["--rdbcompression", "no"], &[]);
    let seed = PrintSeed(seed());
    test(&mut pair.connect(), &mut Rng::new(seed.0));
    pair.finish();
}

/// Sends a line to both, and compares the replies. The texts of errors may differ.
fn same(both: &mut [Client; 2], line: &str) {
    let [ours, theirs] =
        both.each_mut().map(|it| Some(it.line(line)).filter(|it| it.error().is_none()));
    assert_eq!(ours.as_ref().map(show), theirs.as_ref().map(show), "{line}");
}

/// The payload of the key `k`, without the RDB version and the checksum.
fn payload(client: &mut Client) -> Vec<u8> {
    let dump = client.line("DUMP k");
    let bytes = dump.bytes().unwrap();
    bytes[..bytes.len() - 10].to_vec()
}

fn item(rng: &mut Rng) -> String {
    let n = rng.below(200);
    format!("{n}{}", "x".repeat(n as usize % 20))
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_same_commands_give_the_same_replies_and_payloads() {
    with_recording(|both, rng| {
        for round in 0..60 {
            let [a, b, c] = [40, 4, 4].map(|max| 1 + rng.below(max));
            let error = rng.unit_f64().powi(4).max(1e-9);
            let (create, commands): (_, &[&str]) = match round % 5 {
                0 => (
                    format!("BF.RESERVE k {error} {a} EXPANSION {}", b + 1),
                    &["BF.ADD k %", "BF.EXISTS k %"],
                ),
                1 => (
                    format!("BF.RESERVE k {error} {a} NONSCALING"),
                    &["BF.ADD k %", "BF.EXISTS k %"],
                ),
                2 => (format!("CMS.INITBYDIM k {a} {b}"), &["CMS.INCRBY k % 3", "CMS.QUERY k %"]),
                _ => (
                    format!(
                        "CF.RESERVE k {} BUCKETSIZE {b} EXPANSION {} MAXITERATIONS {a}",
                        32 + a,
                        c - 1
                    ),
                    &[
                        "CF.ADD k %",
                        "CF.ADD k %",
                        "CF.ADDNX k %",
                        "CF.DEL k %",
                        "CF.DEL k %",
                        "CF.EXISTS k %",
                    ],
                ),
            };
            same(both, "DEL k");
            same(both, &create);
            for _ in 0..300 {
                let line =
                    commands[rng.below(commands.len() as u64) as usize].replace('%', &item(rng));
                same(both, &line);
            }
            if create.starts_with("CF") && round % 2 == 0 {
                same(both, "CF.COMPACT k");
            }
            let [ours, theirs] = both.each_mut().map(payload);
            assert_eq!(
                ours.escape_ascii().to_string(),
                theirs.escape_ascii().to_string(),
                "{create}"
            );
        }
    });
}

/// Their updates differ: a top-k sketch draws random numbers, and Ochre's digests are finer.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn top_k_sketches_and_t_digests_stay_usable_on_the_other_server() {
    with_both(|both, rng| {
        for (from, to, count) in [(0, 1, 0), (1, 0, 0), (0, 1, 69), (0, 1, 500), (1, 0, 500)] {
            same(both, "FLUSHALL");
            both[from].line("TOPK.RESERVE top 5 100 4 0.9");
            both[from].line("TDIGEST.CREATE digest COMPRESSION 10");
            for n in 0..count {
                both[from].line(&format!("TOPK.INCRBY top {} 1 frequent 1", item(rng)));
                both[from].line(&format!("TDIGEST.ADD digest {n}"));
            }
            for key in ["top", "digest"] {
                let dump = both[from].cmd(&["DUMP", key]);
                let reply =
                    both[to].cmd(&[b"RESTORE", key.as_bytes(), b"0", dump.bytes().unwrap()]);
                assert_eq!(show(&reply), "OK");
            }
            for line in
                ["TOPK.INCRBY top frequent 7", "TOPK.QUERY top frequent", "TOPK.COUNT top frequent"]
            {
                same(both, line);
            }
            for line in [
                "TDIGEST.ADD digest 250",
                "TDIGEST.MIN digest",
                "TDIGEST.MAX digest",
                "TDIGEST.RANK digest 1000",
            ] {
                same(both, line);
            }
            let [ours, theirs] = both
                .each_mut()
                .map(|it| it.line("TDIGEST.RANK digest 40").items().unwrap()[0].integer().unwrap());
            assert!((ours - theirs).abs() < 20, "{ours} and {theirs}");
        }
    });
}

/// The reference does not save that sample itself, but only the bounds.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_t_digest_from_redis_stack_keeps_its_only_sample() {
    with_both(|[ours, theirs], _| {
        theirs.line("TDIGEST.CREATE k");
        theirs.line("TDIGEST.ADD k 7");
        ours.cmd(&[b"RESTORE", &b"k"[..], b"0", theirs.line("DUMP k").bytes().unwrap()]);
        assert_eq!(ours.shown("TDIGEST.BYRANK k 0 1"), r#"["7", "inf"]"#);
    });
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_t_digest_from_redisbloom_stays_accurate_with_more_samples() {
    with_both(|[ours, theirs], _| {
        // Both rounds cover 0 to 1200 evenly.
        let add = |step: usize| {
            format!(
                "TDIGEST.ADD k{}",
                String::from_iter((0..1200).step_by(step).map(|n| format!(" {n}")))
            )
        };
        theirs.line("TDIGEST.CREATE k");
        theirs.line(&add(1));
        ours.cmd(&[b"RESTORE", &b"k"[..], b"0", theirs.line("DUMP k").bytes().unwrap()]);
        assert_eq!(ours.shown(&add(4)), "OK");
        for n in 0..1200 {
            let rank =
                ours.line(&format!("TDIGEST.RANK k {n}")).items().unwrap()[0].integer().unwrap();
            assert!((rank - n * 5 / 4).abs() <= 15, "{n} has the rank {rank}");
        }
    });
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn chunks_of_scandump_load_on_the_other_server() {
    with_both(|both, _| {
        for (family, from, to) in [("BF", 0, 1), ("BF", 1, 0), ("CF", 0, 1), ("CF", 1, 0)] {
            same(both, "DEL k");
            for n in 0..1500 {
                both[from].line(&format!("{family}.ADD k {n}"));
            }
            let mut step = "0".to_owned();
            loop {
                let reply = both[from].line(&format!("{family}.SCANDUMP k {step}"));
                let [next, chunk] = reply.items().unwrap() else { panic!("{reply:?}") };
                step = next.integer().unwrap().to_string();
                if step == "0" {
                    break;
                }
                let command = format!("{family}.LOADCHUNK");
                let words = [command.as_bytes(), b"k", step.as_bytes(), chunk.bytes().unwrap()];
                assert_eq!(show(&both[to].cmd(&words)), "OK");
            }
            assert!(payload(&mut both[0]) == payload(&mut both[1]), "{family} from {from}");
        }
    });
}

#[test]
fn directives_set_the_defaults_and_a_restart_with_new_defaults_changes_no_sketch() {
    let dir = ochre_testkit::TempDir::new("defaults");
    let plain = ["--appendonly", "yes", "--enable-debug-command", "yes"];
    let own = "--bf-initial-size 7 --bf-error-rate 0.001 --cf-initial-size 8 --cf-bucket-size 4 --cf-max-expansions 1 \
               --ts-ignore-max-time-diff 5 --ts-ignore-max-val-diff 0.5 --ts-duplicate-policy last";
    let mut server = dir.server(&Vec::from_iter(plain.into_iter().chain(own.split_whitespace())));
    let mut client = server.client();
    client.line("BF.MADD b 1 2 3 4 5 6 7 8 9");
    assert_eq!(client.shown("BF.INFO b CAPACITY"), "[(int) 21]");
    let added = client.shown("CF.INSERT c ITEMS 1 2 3 4 5 6 7 8 9 10");
    assert!(added.contains("-1") || added.contains("(err)"), "{added}");
    client.line("TS.ADD t 1 1");
    assert_eq!(client.integer("TS.ADD t 2 1.25"), 1);
    let before = client.line("DEBUG DIGEST");
    server.kill();
    assert_eq!(dir.server(&plain).client().line("DEBUG DIGEST"), before);
}

#[test]
fn filters_answer_as_redis_stack() {
    let mut pair = crate::recorded_pair(&ochre_testkit::Program::Redis("redis-stack"), &[]);
    let script = "
        BF.INSERT f CAPACITY 500 NOCREATE ITEMS x
        BF.RESERVE f 0.01 10
        BF.INSERT f CAPACITY 500 NOCREATE ITEMS x
        BF.INFO f CAPACITY
        CF.RESERVE c 10
        CF.INSERT c CAPACITY 500 NOCREATE ITEMS x";
    crate::both_protocols(&mut pair, script, "");
    pair.finish();
}
