//! The initial data, its invariants, and the comparison of two servers' data.
//!
//! | database | keys | invariant |
//! |---|---|---|
//! | 0 | `account:0` to `account:7` | the sum is [`MONEY`] |
//! | 0 | the sets `left` and `right` | each member is in exactly one |
//! | 0 | the sorted set `scores` | the scores add up to zero |
//! | 0 | the list `ring` | each element is there once |
//! | 0 | the hash `here` or `there` | exactly one exists |
//! | 1 | `name:N` | it is the only key |
//! | 2, 3 | the list `moving` | it is in exactly one database |
//! | 4, 5 | random keys | none |

use super::connection::{Connection, Outcome, elements, ensure, number, texts};
use ochre_testkit::{Server, Value};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const ACCOUNTS: u64 = 8;

/// The sum of all accounts.
pub(super) const MONEY: i64 = 8000;

/// Elements of a large value: enough that commands on it count as slow.
pub(super) const LARGE: u64 = 16_000;

/// Number of databases in use.
const DATABASES: u8 = 6;

/// Lua code that computes for `ARGV[1]` iterations.
pub(super) const BUSY_LOOP: &str = "local t = 0 for i = 1, tonumber(ARGV[1]) do t = t + i % 7 end";

/// A slow command that reads only, to make a transaction slow.
pub(super) const SLOW_READ: &str = "SINTERCARD 2 left right";

/// The value of a key, in a form that is equal on all servers that hold the same data.
#[derive(PartialEq)]
pub(super) struct Entry {
    type_name: String,
    expires_at: String,
    items: Vec<String>,
}

/// All entries of a server, by database and key.
pub(super) type Contents = BTreeMap<(u8, String), Entry>;

pub(super) fn member(index: u64) -> String {
    format!("member-{index:06}-of-a-large-collection")
}

pub(super) fn account_keys() -> Vec<String> {
    (0..ACCOUNTS).map(|index| format!("account:{index}")).collect()
}

/// Lua code that moves `ARGV[2]` from `KEYS[1]` to `payee` and counts the transfer in `KEYS[2]`.
pub(super) fn transfer_script(payee: &str) -> String {
    format!(
        "redis.call('decrby', KEYS[1], ARGV[2]) redis.call('incr', KEYS[2]) {BUSY_LOOP} \
         redis.call('incrby', {payee}, ARGV[2]) return 1"
    )
}

/// Writes the initial data.
pub(super) fn fill(c: &mut Connection) -> Outcome {
    const BATCH: u64 = 2000;
    for (index, key) in account_keys().iter().enumerate() {
        c.call(&format!("SET {key} {}", MONEY / ACCOUNTS as i64))?;
        c.call(&format!("RPUSH accounts {index}"))?;
    }
    for first in (0..LARGE).step_by(BATCH as usize) {
        let batch = |first| (first..first + BATCH).map(member).collect::<Vec<_>>();
        let members = batch(first);
        c.call(&format!("SADD left {}", members.join(" ")))?;
        c.call(&format!("SADD right {}", batch(LARGE + first).join(" ")))?;
        c.call(&format!("RPUSH ring {}", members.join(" ")))?;
        c.call(&format!("ZADD scores 0 {}", members.join(" 0 ")))?;
        c.call(&format!("HSET here {} 0", members.join(" 0 ")))?;
    }
    c.exec(&["COPY here fields", "COPY ring moving DB 2", "XGROUP CREATE events g $ MKSTREAM"])?;
    c.exec(&["SELECT 1", "SET name:0 1", "SELECT 0"])?;
    let body = transfer_script("KEYS[3]");
    let library = format!("redis.register_function('transfer', function(KEYS, ARGV) {body} end)");
    c.call(&format!("FUNCTION LOAD \"#!lua name=bank\\n{library}\"")).map(drop)
}

/// Checks the invariants in the table above.
pub(super) fn check_invariants(contents: &Contents) -> Outcome {
    let items = |db, key: &str| contents.get(&(db, key.into())).map_or(&[][..], |e| &e.items);
    let count = |db, key| items(db, key).len() as i64;
    let distinct = |keys: &[&str]| {
        keys.iter().flat_map(|key| items(0, key)).collect::<BTreeSet<_>>().len() as i64
    };
    let balances = account_keys().into_iter().map(|key| number(&items(0, &key).concat()));
    let scores = items(0, "scores").iter().skip(1).step_by(2).map(|score| number(score));
    let large = LARGE as i64;
    let facts = [
        ("the sum of the accounts", balances.sum::<Outcome<i64>>()?, MONEY),
        ("the size of both sets", count(0, "left") + count(0, "right"), 2 * large),
        ("the size of the sets' union", distinct(&["left", "right"]), 2 * large),
        ("the size of the sorted set", count(0, "scores") / 2, large),
        ("the sum of the scores", scores.sum::<Outcome<i64>>()?, 0),
        ("the length of the ring", count(0, "ring"), large),
        ("the number of distinct elements in the ring", distinct(&["ring"]), large),
        ("the size of the renamed hash", count(0, "here") + count(0, "there"), large),
        ("the length of the moving list", count(2, "moving") + count(3, "moving"), large),
        ("the size of database 1", contents.keys().filter(|key| key.0 == 1).count() as i64, 1),
    ];
    facts.iter().try_for_each(|(name, found, expected)| {
        ensure(found == expected, || format!("{name} is {found}, not {expected}"))
    })
}

/// Checks that a server holds exactly the primary's data.
pub(super) fn compare(truth: &Contents, server: &Server) -> Outcome {
    let copy = read(server.port())?;
    let keys: BTreeSet<_> = truth.keys().chain(copy.keys()).collect();
    let different: Vec<_> = keys.into_iter().filter(|k| truth.get(k) != copy.get(k)).collect();
    ensure(different.is_empty(), || {
        let ours = truth.get(different[0]);
        let theirs = copy.get(different[0]);
        let pairs = ours.zip(theirs).map(|(a, b)| a.items.iter().zip(&b.items));
        let equal = pairs.map_or(0, |pairs| pairs.take_while(|(a, b)| a == b).count());
        let show = |entry: Option<&Entry>| match entry {
            None => "missing".to_owned(),
            Some(Entry { type_name, expires_at, items }) => {
                let count = items.len();
                let rest = items[equal..].join(" ");
                format!(
                    "a {type_name} (expiry {expires_at}, {count} items, from {equal}: {rest:.99})"
                )
            }
        };
        format!(
            "{} keys differ: {:?}. The first is {} on the primary and {} here",
            different.len(),
            &different[..different.len().min(5)],
            show(ours),
            show(theirs),
        )
    })
}

/// Waits until a server has loaded its data, and reads all of it with ordinary commands.
pub(super) fn read(port: u16) -> Outcome<Contents> {
    let mut c = Connection::open(port)?;
    c.insist("DBSIZE")?;
    let mut contents = Contents::new();
    for db in 0..DATABASES {
        c.call(&format!("SELECT {db}"))?;
        for keys in texts(&c.call("KEYS *")?).chunks(500) {
            let mut ask = |name| -> Outcome<Vec<String>> {
                let commands: Vec<_> = keys.iter().map(|key| format!("{name} {key}")).collect();
                Ok(c.pipeline(&commands)?.iter().map(|reply| texts(reply).concat()).collect())
            };
            let types = ask("TYPE")?;
            let expiries = ask("PEXPIRETIME")?;
            let reads: Vec<_> = keys.iter().zip(&types).map(|(k, t)| read_command(k, t)).collect();
            let values = c.pipeline(&reads)?;
            for (at, key) in keys.iter().enumerate() {
                let type_name = types[at].clone();
                let expires_at = expiries[at].clone();
                let items = normalize(&mut c, key, &type_name, &values[at])?;
                // A hash whose fields have all expired may not be deleted yet.
                if !items.is_empty() {
                    contents.insert((db, key.clone()), Entry { type_name, expires_at, items });
                }
            }
        }
    }
    Ok(contents)
}

fn read_command(key: &str, type_name: &str) -> String {
    match type_name {
        "list" => format!("LRANGE {key} 0 -1"),
        "set" => format!("SMEMBERS {key}"),
        "hash" => format!("HGETALL {key}"),
        "zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
        "stream" => format!("XRANGE {key} - +"),
        "ReJSON-RL" => format!("JSON.GET {key}"),
        "TSDB-TYPE" => format!("TS.RANGE {key} - +"),
        "vectorset" => format!("VRANGE {key} - +"),
        "array" => format!("ARSCAN {key} 0 1000"),
        _ => format!("GET {key}"),
    }
}

/// Sorts unordered values, and adds the expiry of hash fields and the state of consumer groups.
fn normalize(
    c: &mut Connection,
    key: &str,
    type_name: &str,
    value: &Value,
) -> Outcome<Vec<String>> {
    ensure(value.error().is_none(), || format!("cannot read the {type_name} {key}: {value:?}"))?;
    let mut items = texts(value);
    match type_name {
        "set" => items.sort(),
        "hash" if !items.is_empty() => {
            let fields: Vec<_> = items.iter().step_by(2).map(String::as_str).collect();
            let ask = format!("HPEXPIRETIME {key} FIELDS {} {}", fields.len(), fields.join(" "));
            let pairs = items.chunks(2).zip(texts(&c.call(&ask)?));
            items = pairs.map(|(pair, expiry)| format!("{}@{expiry}", pair.join("="))).collect();
            items.sort();
        }
        "stream" => {
            for group in elements(&c.call(&format!("XINFO GROUPS {key}"))?) {
                // The name is the first value, and the last delivered ID is the fourth.
                let group = texts(group);
                items.push(format!("group {} at {}", group[1], group[7]));
                let pending = c.call(&format!("XPENDING {key} {} - + 1000000", group[1]))?;
                items.extend(elements(&pending).iter().map(|entry| texts(entry)[..2].join(" of ")));
            }
        }
        _ => {}
    }
    Ok(items)
}
