//! Clients that check that each command, transaction and script sees and leaves a consistent
//! keyspace, at one moment in time.

use super::actor::{Actor, Kind, Round};
use super::connection::{Connection, Failure, Outcome, ensure, no_effect, numbers, texts};
use super::data::{
    ACCOUNTS, BUSY_LOOP, LARGE, MONEY, SLOW_READ, account_keys, member, transfer_script,
};
use ochre_testkit::Value;
use ochre_testkit::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// Each row has a name, the mean pause in milliseconds, and one step for each thread.
pub(super) const CLIENTS: &[Kind] = &[
    Kind::new("bank", 2, &[transfer, transfer, transfer]).with_final_check(count_transfers),
    Kind::new("audit", 2, &[audit_primary, audit_replica]),
    Kind::new("large", 10, &[use_large_value, use_large_value]),
    Kind::new("expiry", 2, &[watch_expiry]),
    Kind::new("clock", 2, &[read_clock, read_clock]),
    Kind::new("walk", 2, &[rename_only_key, count_only_key]),
    Kind::new("scan", 50, &[scan]),
    Kind::new("noise", 4, &[run_random_commands, run_random_commands, write_volatile_keys]),
];

/// The records that these clients keep for their final checks.
#[derive(Default)]
pub(super) struct Records {
    /// The possible values of each counter of transfers. A killed client leaves one in doubt.
    transfers: Mutex<BTreeMap<String, RangeInclusive<i64>>>,
}

/// Moves money in one of the ways that are atomic, and counts the transfer in the same step.
fn transfer(me: &mut Actor, c: &mut Connection) -> Outcome {
    me.allow_kill(c)?;
    let first = me.below(ACCOUNTS);
    let second = (first + 1 + me.below(ACCOUNTS - 1)) % ACCOUNTS;
    let from = format!("account:{first}");
    let to = format!("account:{second}");
    let counter = format!("transfers:{}", me.number);
    let amount = 1 + me.below(50) as i64;
    let work = me.iterations();
    let debit = format!("DECRBY {from} {amount}");
    let count = format!("INCR {counter}");
    let credit = format!("INCRBY {to} {amount}");
    let arguments = format!("3 {from} {counter} {to} {work} {amount}");
    let outcome = match me.below(8) {
        0 => {
            c.call("UNWATCH")?;
            c.call(&format!("WATCH {from} {to}"))?;
            let old = numbers(&c.call(&format!("MGET {from} {to}"))?)?;
            ensure(old.len() == 2, || format!("{from} or {to} is missing"))?;
            let debit = format!("SET {from} {}", old[0] - amount);
            c.exec(&[&debit, &count, &format!("SET {to} {}", old[1] + amount)])
        }
        1 => c.exec(&[&debit, SLOW_READ, &count, &credit]),
        2 => c.exec(&[&debit, &count, &credit]),
        3 | 4 => c.call(&format!("EVAL \"{}\" {arguments}", transfer_script("KEYS[3]"))),
        5 => {
            // The payee is an undeclared key. The comment makes some scripts new to the server.
            let script = format!("{} -- {}", transfer_script("ARGV[3]"), me.below(40));
            c.call(&format!("EVAL \"{script}\" 2 {from} {counter} {work} {amount} {to}"))
        }
        6 => c.call(&format!("FCALL transfer {arguments}")),
        _ => {
            let script = format!("{BUSY_LOOP} return redis.call('incr', KEYS[1])");
            c.exec(&[&debit, &format!("EVAL \"{script}\" 1 {counter} {work}"), &credit])
        }
    };
    let (certain, possible) = match outcome {
        Ok(_) => (1, 1),
        Err(Failure::NoEffect(_)) => (0, 0),
        Err(_) => (0, 1),
    };
    let mut transfers = me.round.atomicity.transfers.lock().unwrap();
    let range = transfers.entry(counter).or_insert(0..=0);
    *range = range.start() + certain..=range.end() + possible;
    outcome.map(drop)
}

/// Every acknowledged transfer has run once, and no refused transfer has run.
fn count_transfers(round: &Round, c: &mut Connection) -> Outcome {
    for (counter, range) in round.atomicity.transfers.lock().unwrap().iter() {
        let count = numbers(&c.call(&format!("GET {counter}"))?)?.pop().unwrap_or(0);
        ensure(range.contains(&count), || format!("{counter} is {count}, not in {range:?}"))?;
    }
    Ok(())
}

fn audit_primary(me: &mut Actor, c: &mut Connection) -> Outcome {
    let way = me.below(4);
    audit(c, way)
}

fn audit_replica(me: &mut Actor, _: &mut Connection) -> Outcome {
    let way = me.below(4);
    audit(me.second_connection(me.round.replica_port)?, way)
}

/// Every atomic way to read all accounts sees their constant sum.
fn audit(c: &mut Connection, way: u64) -> Outcome {
    let (name, reply) = match way {
        0 => ("MGET", c.call(&format!("MGET {}", account_keys().join(" ")))),
        1 => {
            let reads: Vec<_> = account_keys().iter().map(|key| format!("GET {key}")).collect();
            ("EXEC", c.exec(&reads.iter().map(String::as_str).collect::<Vec<_>>()))
        }
        2 => {
            let read = "m[i] = redis.call('get', 'account:' .. (i - 1))";
            let script = format!("local m = {{}} for i = 1, {ACCOUNTS} do {read} end return m");
            ("EVAL", c.call(&format!("EVAL \"{script}\" 0")))
        }
        _ => ("SORT_RO", c.call("SORT_RO accounts BY nosort GET account:*")),
    };
    let balances = numbers(&reply?)?;
    let sum: i64 = balances.iter().sum();
    ensure(sum == MONEY, || format!("{name} saw the sum {sum}, not {MONEY}: {balances:?}"))
}

/// Runs a small change or a slow command on the large values, which keep their invariants.
fn use_large_value(me: &mut Actor, c: &mut Connection) -> Outcome {
    me.allow_kill(c)?;
    let copy = format!("copy:{}", me.number);
    let large = LARGE as i64;
    let expect = |what: &str, reply: Value, expected: &[i64]| {
        let found = numbers(&reply)?;
        ensure(found == expected, || format!("{what} returned {found:?}, not {expected:?}"))
    };
    match me.below(13) {
        0 => {
            let mut smove = |_| {
                let sets = me.pick(&["left right", "right left"]);
                format!("SMOVE {sets} {}", member(me.below(2 * LARGE)))
            };
            c.pipeline(&(0..20).map(&mut smove).collect::<Vec<_>>()).map(drop)
        }
        1 => {
            expect("SUNIONSTORE", c.call(&format!("SUNIONSTORE {copy} left right"))?, &[2 * large])
        }
        2 => {
            let common = texts(&c.call("SINTER left right")?);
            ensure(common.is_empty(), || format!("SINTER found {} in both sets", common[0]))
        }
        3 => {
            let mut add = |n| format!("ZINCRBY scores {n} {}", member(me.below(LARGE)));
            c.exec(&[&add(3), &add(-3)]).map(drop)
        }
        4 => {
            let script = "local sum, z = 0, redis.call('zrange', KEYS[1], 0, -1, 'withscores') \
                          for i = 2, #z, 2 do sum = sum + z[i] end return sum";
            expect("the sum of the scores", c.call(&format!("EVAL \"{script}\" 1 scores"))?, &[0])
        }
        5 => {
            let store = format!("ZUNIONSTORE {copy} 1 scores");
            let expire = format!("PEXPIRE {copy} {}", 1 + me.below(30));
            let reply = c.exec(&[&store, &format!("ZCARD {copy}"), &expire])?;
            expect("ZUNIONSTORE, ZCARD, PEXPIRE", reply, &[large, large, 1])
        }
        6 => c.pipeline(&["LMOVE ring ring LEFT RIGHT"; 20]).map(drop),
        7 => {
            let last = texts(&c.call(&format!("SORT ring ALPHA LIMIT {} 5", LARGE - 1))?);
            ensure(last == [member(LARGE - 1)], || format!("the sorted ring ends with {last:?}"))
        }
        8 => {
            let reply = c.exec(&[&format!("COPY ring {copy} REPLACE"), &format!("LLEN {copy}")])?;
            expect("COPY, LLEN", reply, &[1, large])
        }
        9 => {
            c.pipeline(&[me.pick(&["RENAME here there", "RENAME there here"])])?;
            expect("EXISTS of both names", c.call("EXISTS here there")?, &[1])
        }
        10 => {
            let count = texts(&c.exec(&["HKEYS here", "HKEYS there"])?).len();
            ensure(count as u64 == LARGE, || format!("HKEYS of both names found {count} fields"))
        }
        11 => {
            let (select, moves) =
                me.pick(&[("SELECT 2", "MOVE moving 3"), ("SELECT 3", "MOVE moving 2")]);
            let command = me.pick(&[moves, "SWAPDB 2 3", "SORT_RO moving ALPHA LIMIT 0 1"]);
            c.pipeline(&[select, command, "SELECT 0"]).map(drop)
        }
        _ => {
            let both = ["SELECT 2", "LLEN moving", "SELECT 3", "LLEN moving", "SELECT 0"];
            let mut lengths = texts(&c.exec(&both)?);
            lengths.retain(|reply| reply != "OK" && reply != "0");
            ensure(lengths == [LARGE.to_string()], || format!("the moving list has {lengths:?}"))
        }
    }
}

/// A key or a field of a large hash is gone when its time is over, and does not come back.
fn watch_expiry(me: &mut Actor, c: &mut Connection) -> Outcome {
    /// Allowance for a server that reads a coarse clock.
    const CLOCK_TICK_MS: u64 = 12;
    let name = format!("brief:{}", me.below(9));
    let ttl = 1 + me.below(12);
    let ask = if me.below(2) == 0 {
        c.call(&format!("SET {name} 1 PX {ttl}"))?;
        format!("EXISTS {name}")
    } else {
        let expire = format!("HPEXPIRE fields {ttl} FIELDS 1 {name}");
        c.exec(&[&format!("HSET fields {name} 1"), &expire])?;
        if me.below(8) == 0 {
            c.call("COPY fields copy:fields REPLACE")?;
        }
        format!("HEXISTS fields {name}")
    };
    let over = Instant::now() + Duration::from_millis(ttl + CLOCK_TICK_MS);
    let mut connections = [c, me.second_connection(me.round.primary_port)?];
    let mut was_gone = false;
    loop {
        let is_late = Instant::now() > over;
        let exists = connections[0].integer(&ask)? == 1;
        ensure(!(exists && was_gone), || format!("{ask} returned 0 and then 1"))?;
        ensure(!(exists && is_late), || format!("{ask} returned 1 after its {ttl} ms"))?;
        if is_late {
            return Ok(());
        }
        was_gone = !exists;
        connections.reverse();
    }
}

/// TIME grows from script to script on the same key.
fn read_clock(_: &mut Actor, c: &mut Connection) -> Outcome {
    let script = "local t = redis.call('time') t = t[1] * 1000000 + t[2] \
                  return t - (redis.call('getset', KEYS[1], string.format('%.0f', t)) or 0)";
    let step = c.integer(&format!("EVAL \"{script}\" 1 clock"))?;
    ensure(step > 0, || format!("TIME moved by {step} microseconds since the previous script"))
}

/// Renames the only key of database 1 through a cycle of names.
fn rename_only_key(_: &mut Actor, c: &mut Connection) -> Outcome {
    c.set_up(&["SELECT 1"])?;
    let rename = |n| format!("RENAME name:{} name:{}", n % 40, (n + 1) % 40);
    c.pipeline(&(0..120).map(rename).collect::<Vec<_>>()).map(drop)
}

/// RANDOMKEY and DBSIZE see the only key exactly once. KEYS promises no more than SCAN.
fn count_only_key(_: &mut Actor, c: &mut Connection) -> Outcome {
    c.set_up(&["SELECT 1"])?;
    ensure(!c.call("RANDOMKEY")?.is_null(), || "RANDOMKEY missed the only key".into())?;
    let size = c.integer("DBSIZE")?;
    ensure(size == 1, || format!("DBSIZE counted the only key {size} times"))
}

/// SCAN returns every key that exists during the whole iteration.
fn scan(me: &mut Actor, c: &mut Connection) -> Outcome {
    let mut missing: BTreeSet<_> = account_keys().into_iter().collect();
    missing.extend(["left", "right", "scores", "ring", "fields", "events"].map(String::from));
    let epoch = me.round.reload_epoch.load(SeqCst);
    let mut cursor = "0".to_owned();
    loop {
        let mut keys = texts(&c.call(&format!("SCAN {cursor} COUNT 7"))?);
        cursor = keys.remove(0);
        missing.retain(|key| !keys.contains(key));
        if cursor == "0" {
            break;
        }
    }
    if epoch % 2 == 1 || epoch != me.round.reload_epoch.load(SeqCst) {
        return no_effect("a reload invalidated the cursor");
    }
    ensure(missing.is_empty(), || format!("SCAN left out {missing:?}"))
}

/// Runs random commands on keys of all types. Only the final comparison checks their effects.
fn run_random_commands(me: &mut Actor, c: &mut Connection) -> Outcome {
    me.allow_kill(c)?;
    c.set_up(&["SELECT 4"])?;
    let mut batch: Vec<_> = (0..=me.below(8)).map(|_| random_command(me)).collect();
    if me.below(3) == 0 {
        batch.insert(0, "MULTI".into());
        batch.push("EXEC".into());
    }
    let _no_pause = me.round.protect_large_pipeline();
    c.pipeline(&batch).map(drop)
}

fn random_command(me: &mut Actor) -> String {
    let key = format!("noise:{}", me.below(14));
    let other = format!("noise:{}", me.below(14));
    let n = me.below(30);
    let ttl = me.pick(&[1, 3, 20, 10_000_000]);
    match me.below(26) {
        0 => format!("SET {key} {n} PX {ttl}"),
        1 => format!("APPEND {key} {n}"),
        2 => format!("INCRBYFLOAT {key} 0.5"),
        3 => format!("RPUSH {key} {n} {}", n + 1),
        4 => format!("SADD {key} {n} {}", n + 1),
        5 => format!("ZADD {key} {n} {}", n % 7),
        6 => format!("HINCRBY {key} {} 1", n % 5),
        7 => format!("PEXPIRE {key} {ttl}"),
        8 => format!("PERSIST {key}"),
        9 => format!("DEL {key}"),
        10 => format!("UNLINK {key} {other}"),
        11 => format!("RENAME {key} {other}"),
        12 => format!("COPY {key} {other} REPLACE"),
        13 => format!("SPOP {key}"),
        14 => format!("ZPOPMIN {key}"),
        15 => format!("MOVE {key} 5"),
        16 => format!("SUNIONSTORE {key} {other} {key}"),
        17 => format!("ZUNIONSTORE {key} 2 {other} {key}"),
        18 => format!("SORT {key} ALPHA STORE {other}"),
        19 => format!("LMOVE {key} {other} LEFT RIGHT"),
        20 => format!("XADD {key} MAXLEN 9 * field {n}"),
        21 => format!("HPEXPIRE {key} {ttl} FIELDS 1 {}", n % 5),
        22 => format!("BLMOVE {key} {other} LEFT LEFT 0.003"),
        23 => format!("BZPOPMIN {key} {other} 0.003"),
        24 => format!(
            "EVAL \"redis.pcall('rpush', KEYS[1], 1) {BUSY_LOOP} \
             redis.pcall('rename', KEYS[1], KEYS[2])\" 2 {key} {other} {}",
            me.iterations()
        ),
        _ if n < 5 => (n..n + 5200).fold(format!("SADD {key}"), |s, n| s + " " + &n.to_string()),
        _ => format!("TYPE {key}"),
    }
}

/// Writes keys of mixed sizes that can expire, be evicted and be defragmented.
fn write_volatile_keys(me: &mut Actor, c: &mut Connection) -> Outcome {
    c.set_up(&["SELECT 5"])?;
    let _no_pause = me.round.protect_large_pipeline();
    let set = |_| {
        let bytes = me.pick(&[40, 300, 9000]);
        let ttl = me.pick(&[30, 10_000_000]);
        format!("SET volatile:{} <x*{bytes}> PX {ttl}", me.below(3000))
    };
    c.pipeline(&(0..12).map(set).collect::<Vec<_>>()).map(drop)
}
