//! Every data command of a peer, with options in any combination, from a client and from a script.
//!
//! The commands come from the peer's own COMMAND DOCS, so no case is written by hand. Each value of
//! `compat` meets the very server that it names.
//!
//! A call with two mistakes may be refused for either. So any error equals any other, but for the
//! default, Ochre may use only texts that the peer uses too.

use std::collections::{BTreeMap, BTreeSet};

use ochre_base::rng::Rng;
use ochre_testkit::Program;
use ochre_testkit::Value;
use ochre_testkit::oracle::{Norm, Pair, Resp};
use ochre_testkit::sample::{self, Choices, Row};

use crate::{PrintSeed, REDIS, compat_of, recorded_pair, seed};

/// The calls of each command in each protocol.
const TRIES: usize = 40;

/// Commands whose replies show how a value is stored, or who else is there.
const INTERNAL: [&str; 8] = [
    "arinfo",
    "dump",
    "object|freq",
    "object|refcount",
    "pfdebug",
    "pfselftest",
    "restore",
    "restore-asking",
];

/// A part of a command's name, and an error that only one side gives for nonsense. Peers read `-0` or an
/// empty word as a number, let an index overflow, or skip the arguments if the key is missing.
const ONE_SIDED: [(&str, &str); 10] = [
    ("scan", "invalid cursor"),
    ("ar", "invalid array index"),
    ("lset", "index out of range"),
    ("lrem", "value is out of range"),
    ("bitcount", "not an integer"),
    ("getex", "not an integer"),
    ("getex", "invalid expire time"),
    ("set", "16 hexadecimal"),
    ("delex", "16 hexadecimal"),
    ("xread", "with BLOCK option from scripts"),
];

/// The texts of the errors so far.
#[derive(Default)]
struct Errors {
    /// Those of Ochre where the peer gave another, with that one.
    ours: BTreeMap<String, String>,
    theirs: BTreeSet<String>,
}

impl Errors {
    /// Compares two replies. Returns whether both servers have done the same.
    fn judge(&mut self, pair: &mut Pair, row: &Row, replies: &[Value; 2], norms: &[Norm]) -> bool {
        let text = |reply: &Value| Some(String::from_utf8_lossy(reply.error()?).into_owned());
        let is_one_sided = |error: &str| {
            ONE_SIDED.iter().any(|(name, text)| row.name.contains(name) && error.contains(text))
        };
        match replies.each_ref().map(text) {
            [Some(ours), Some(theirs)] => {
                if !is_one_sided(&ours) {
                    self.ours.insert(without_echo(&ours), format!("{theirs} (for {})", row.name));
                }
                self.theirs.insert(without_echo(&theirs));
            }
            [Some(error), None] | [None, Some(error)] if is_one_sided(&error) => return false,
            _ => pair.compare(&replies[0], &replies[1], norms),
        }
        true
    }
}

/// An error's text up to the first word of the request that it repeats. Redis cuts such a word at a zero byte.
fn without_echo(error: &str) -> String {
    let echoes = ["unknown argument: ", "consumer group '"];
    let end = echoes.iter().find_map(|start| Some(error.find(start)? + start.len()));
    error[..end.unwrap_or(error.len())].to_owned()
}

/// Numbers for which a peer builds a huge value or reply, or runs for minutes.
fn is_dangerous(row: &Row, command: &[Vec<u8>]) -> bool {
    const GROWS: &str =
        "setrange setbit bitfield srandmember hrandfield zrandmember argetrange arring arlastitems";
    let is_large = |word: &Vec<u8>| number(word).is_some_and(|it| it.abs() > 1000.0);
    GROWS.split(' ').any(|name| name == row.name) && command.iter().any(is_large)
}

fn number(word: &[u8]) -> Option<f64> {
    str::from_utf8(word).ok()?.parse().ok().filter(|it: &f64| it.is_finite())
}

/// The same command as a script, which passes each number as a number.
fn as_script(command: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut script = b"return redis.pcall(ARGV[1]".to_vec();
    for (at, word) in (1..).zip(command).skip(1) {
        let text = if number(word).is_some() { ", tonumber(ARGV[#])" } else { ", ARGV[#]" };
        script.extend(text.replace('#', &format!("{at}")).bytes());
    }
    script.push(b')');
    [&[b"EVAL".to_vec(), script, b"0".to_vec()], command].concat()
}

fn norms(row: &Row, command: &[Vec<u8>], is_default: bool) -> Vec<Norm> {
    let has = |word: &str| command.iter().any(|it| it == word.as_bytes());
    let mut norms = vec![Norm::Float];
    if !is_default {
        norms.push(Norm::Except("lag"));
    }
    if row.flags.contains("nondeterministic_output_order") {
        norms.push(Norm::Deep);
    } else if row.flags.contains("nondeterministic_output")
        || row.name.contains("expiretime")
        // These have dates, or a set's own order.
        || has("FULL")
        || has("BY") && has("set")
        // ARLASTITEMS goes on beyond a gap, as COMPAT.md says. `modules::array` compares it.
        || row.name == "arlastitems"
    {
        norms.push(Norm::Kind);
    }
    norms
}

/// Sends the command so that it cannot block.
fn ask(pair: &mut Pair, row: &Row, command: &[Vec<u8>]) -> [Value; 2] {
    if !row.flags.contains("blocking") {
        return pair.ask(command);
    }
    pair.script("MULTI");
    pair.ask(command);
    pair.ask(&["EXEC"]).map(|reply| reply.items().map_or(reply.clone(), |items| items[0].clone()))
}

/// Compares the values of the keys that a command names.
fn read_back(pair: &mut Pair, command: &[Vec<u8>]) {
    for key in sample::KEYS.iter().filter(|key| command.iter().any(|word| word == key.as_bytes())) {
        pair.run(&["TYPE", key], &[]);
        let kind = pair.client("a").1.cmd(&["TYPE", key]);
        match kind.bytes().unwrap_or_default() {
            b"string" if *key != "hyperloglog" => pair.run(&["GET", key], &[]),
            b"list" => pair.run(&["LRANGE", key, "0", "-1"], &[]),
            b"set" => pair.run(&["SMEMBERS", key], &[Norm::Unordered]),
            b"hash" => pair.run(&["HGETALL", key], &[Norm::Pairs]),
            b"zset" => pair.run(&["ZRANGE", key, "0", "-1", "WITHSCORES"], &[Norm::Float]),
            b"stream" => pair.run(&["XLEN", key], &[]),
            b"array" => pair.run(&["ARSCAN", key, "0", "1000"], &[]),
            _ => {}
        }
    }
}

/// Tries each command so many times in each protocol, unless `OCHRE_COMMANDS` asks for more.
fn compare(mut pair: Pair, is_default: bool, tries: usize) {
    let _seed = PrintSeed(seed());
    let asked = std::env::var("OCHRE_COMMANDS").ok();
    let tries = asked.map_or(tries, |text| text.parse::<usize>().unwrap() / 100);
    let mut rng = Rng::new(seed());
    let mut errors = Errors::default();
    let rows = sample::rows(pair.client("a").1);
    let own_rows = rows.iter().filter(|row| row.group != "module");
    let known = BTreeSet::from_iter(own_rows.map(|row| row.name.split('|').next().unwrap()));
    let is_known = |name: &str| known.contains(name.to_ascii_lowercase().as_str());
    for row in rows.iter().filter(|row| is_known(row.name.split('|').next().unwrap())) {
        if INTERNAL.contains(&row.name.as_str()) || row.name.ends_with("|help") {
            continue;
        }
        for resp in [Resp::Two, Resp::Three] {
            pair.restart(resp, &row.name);
            let mut is_fresh = false;
            for attempt in 0..tries {
                let bytes: [u8; 64] = std::array::from_fn(|_| rng.next_u64() as u8);
                let command = row.command(&mut Choices(&bytes));
                // After a difference the requests would leave those of the transcript.
                if pair.difference_count() > 0 {
                    return pair.finish();
                }
                if is_dangerous(row, &command) {
                    continue;
                }
                if !std::mem::replace(&mut is_fresh, !row.flags.contains("write")) {
                    let (ours, theirs) = pair.client("a");
                    for client in [ours, theirs] {
                        client.line("FLUSHALL");
                        sample::fill_with(client, 3, is_known);
                    }
                }
                let norms = norms(row, &command, is_default);
                let replies = match attempt % 3 {
                    0 => pair.ask(&as_script(&command)),
                    _ => ask(&mut pair, row, &command),
                };
                let is_same = errors.judge(&mut pair, row, &replies, &norms);
                // A key with a TTL of a millisecond may be gone on one side only.
                let is_timed = command.iter().any(|word| matches!(&word[..], b"PX" | b"EX"))
                    || row.name.contains("expire")
                    || row.name.ends_with("setex");
                if is_same && !is_fresh && !is_timed && !norms.contains(&Norm::Kind) {
                    read_back(&mut pair, &command);
                }
            }
        }
    }
    for (ours, theirs) in &errors.ours {
        if is_default && !errors.theirs.contains(ours) {
            pair.differs(ours, theirs);
        }
    }
    pair.finish();
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_default_answers_as_redis_8_8() {
    compare(recorded_pair(&REDIS, &[]), true, TRIES);
}

/// So few calls do not draw every error text from the peer, so any error equals any other.
#[test]
fn a_few_calls_of_each_command_are_answered_as_by_redis_8_8() {
    compare(recorded_pair(&REDIS, &[]), false, 5);
}

fn other(peer: &Program) {
    compare(Pair::start_as(peer, &[], compat_of(peer)), false, TRIES);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn compat_answers_as_redis_7_0() {
    other(&Program::Redis7);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn compat_answers_as_redis_7_2() {
    other(&Program::Redis("redis72"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn compat_answers_as_valkey_9() {
    other(&Program::Valkey9);
}
