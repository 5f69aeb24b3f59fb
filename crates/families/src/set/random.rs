//! Random set members: SPOP and SRANDMEMBER.
//!
//! SPOP is logged as batches of SREM, or as DEL if it removes all members.

use ochre_base::rng::Rng;
use ochre_command::args;
use ochre_command::data::{Class, Left};
use ochre_command::outcome::{self, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeySpec};
use ochre_command::{Ctx, Key};
use ochre_keyspace::db::Stored;
use smallvec::SmallVec;

use super::{READS, TAKES, WRITE_FAST, set_mut, set_view};
use crate::collection::{self, Sample, write_entry};
use crate::subkey::{self, now_ms};

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("spop", -2, WRITE_FAST, Group::Set, spop)
        .keys(&[KeySpec::one(1, TAKES)])
        .extent(Extent::Count(2))
        .docs(
            "1.0.0",
            "Removes random members from a set and returns them.",
            "O(N) for N returned members",
            "key [count]",
        )
        .tips(&["nondeterministic_output"]),
    CommandSpec::new("srandmember", -2, Flags::READONLY, Group::Set, srandmember)
        .keys(&[KeySpec::one(1, READS)])
        .extent(Extent::Count(2))
        .docs(
            "1.0.0",
            "Returns random members of a set.",
            "O(N) for N returned members",
            "key [count]",
        )
        .tips(&["nondeterministic_output"]),
];

/// Maximum members per logged SREM, which keeps the command acceptable to Redis and Valkey.
const LOGGED_MEMBERS_MAX: usize = 1024;
/// The bytes after which a logged SREM ends, so that the members need no further copy.
const LOGGED_BYTES_MAX: usize = 256 << 10;

fn spop(ctx: &mut Ctx<'_>) -> Result {
    let count = match ctx.args.len() {
        2 => None,
        3 => Some(args::positive_int(ctx.arg(2))? as usize),
        _ => return Err(outcome::SYNTAX),
    };

    // A random pick among many expired members would search them all, again for each call.
    let key = ctx.key(1);
    if ctx.data.db_of(key).has_member_expiry() && ctx.data.peek(key).and_then(Stored::set).is_some()
    {
        let now = ctx.expiry_now();
        subkey::drop_expired(&mut ctx.data, key, now, usize::MAX);
    }

    match count {
        None => pop_one(ctx),
        Some(count) => pop_counted(ctx, count),
    }
}

fn pop_one(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let logs = ctx.data.env.log.is_on();
    let reply = &mut ctx.reply;
    let mut member: SmallVec<u8, 64> = SmallVec::new();
    let edited = ctx.data.edit(key, None, |value, _, work| {
        set_mut(value)?.pop(
            || work.rng.next_u64(),
            |entry| {
                write_entry(reply, entry);
                if logs {
                    member.extend_from_slice_copy(entry.text(&mut [0; 20]));
                }
            },
        );
        Ok(())
    })?;
    let Some(((), left)) = edited else {
        ctx.reply.null();
        return Ok(());
    };
    collection::changed(&mut ctx.data, key, left, 1, Class::Set, "spop");
    ctx.data.effect([b"SREM", key.name, &member].iter());
    Ok(())
}

fn pop_counted(ctx: &mut Ctx<'_>, count: usize) -> Result {
    let key = ctx.key(1);
    let Some(stored) = ctx.data.peek(key) else {
        ctx.reply.set(0);
        return Ok(());
    };
    let set = set_view(stored, 0)?;
    if count == 0 {
        ctx.reply.set(0);
        return Ok(());
    }
    let len = set.len();
    if count >= len {
        ctx.reply.set(len);
        for entry in set.iter() {
            write_entry(&mut ctx.reply, entry);
        }
        ctx.data.delete(key);
        collection::changed(&mut ctx.data, key, Left::Nothing, len, Class::Set, "spop");
        ctx.data.effect([ctx.data.env.log.deletion(), key.name].into_iter());
        return Ok(());
    }

    ctx.reply.set(count);
    ctx.data.no_effect();
    let mut left = count;
    while left > 0 {
        left -= pop_portion(ctx, key, left.min(LOGGED_MEMBERS_MAX))?;
    }
    ctx.data.changed_by(count, key, Class::Set, "spop");
    Ok(())
}

/// Pops up to `most` members, which the set must have, and logs them in one command. Returns their number.
fn pop_portion(ctx: &mut Ctx<'_>, key: Key<'_>, most: usize) -> Result<usize> {
    let logs = ctx.data.env.log.is_on();
    let reply = &mut ctx.reply;
    // The concatenated members and their end offsets.
    let mut bytes = Vec::new();
    let mut ends = Vec::new();
    let mut popped = 0;
    ctx.data.edit(key, None, |value, _, work| {
        let set = set_mut(value)?;
        while popped < most && bytes.len() < LOGGED_BYTES_MAX {
            popped += 1;
            set.pop(
                || work.rng.next_u64(),
                |entry| {
                    write_entry(reply, entry);
                    if logs {
                        entry.append_to(&mut bytes);
                        ends.push(bytes.len());
                    }
                },
            );
        }
        Ok(())
    })?;

    let mut effect: Vec<&[u8]> = vec![b"SREM", key.name];
    let mut start = 0;
    effect.extend(ends.iter().map(|&end| &bytes[std::mem::replace(&mut start, end)..end]));
    ctx.data.effect(effect.iter());
    Ok(popped)
}

fn srandmember(ctx: &mut Ctx<'_>) -> Result {
    let sample = match ctx.args.len() {
        2 => None,
        3 => Some(Sample::parse(ctx.arg(2))?),
        _ => return Err(outcome::SYNTAX),
    };

    // Use a separate generator, because the value borrows the struct that holds the shared one.
    let mut rng = Rng::new(ctx.data.work.rng.next_u64());
    let random = || rng.next_u64();
    let room = ctx.reply.room();
    let now = now_ms(ctx);
    let reply = &mut ctx.reply;
    let stored = ctx.data.stored(ctx.data.key(ctx.args[1]));
    let set = stored.map(|stored| set_view(stored, now)).transpose()?;

    let Some(sample) = sample else {
        match set.and_then(|set| set.random(random)) {
            None => reply.null(),
            Some(entry) => write_entry(reply, entry),
        }
        return Ok(());
    };

    let Some(set) = set else {
        reply.empty_array();
        return Ok(());
    };
    let sample = sample.within(room)?;

    match sample {
        Sample::Repeating(n) => {
            // All members may have expired.
            let n = if set.iter().next().is_some() { n } else { 0 };
            reply.array(n);
            set.sample(n, random, |entry| write_entry(reply, entry));
        }
        Sample::Distinct(n) => {
            let mark = reply.deferred();
            let mut count = 0;
            set.sample_distinct(n, random, |entry| {
                write_entry(reply, entry);
                count += 1;
            });
            reply.finish_array(mark, count);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ochre_resp::Protocol;

    use crate::testing::Bench;

    const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value|";

    fn in_each_form(check: impl Fn(&mut Bench)) {
        for (ints, packed) in [(512, 128), (0, 128), (0, 0)] {
            let mut bench = Bench::new();
            bench.limits.set_max_intset_entries = ints;
            bench.limits.set_max_listpack_entries = packed;
            check(&mut bench);
        }
    }

    /// The elements of an aggregate of strings.
    fn elements(reply: &str) -> Vec<String> {
        let words = reply.split('|').skip(2).step_by(2);
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
    }

    #[test]
    fn spop_removes_what_it_returns_and_logs_it() {
        in_each_form(|bench| {
            assert_eq!(bench.run("SPOP s"), "$-1|");
            assert_eq!(bench.run("SPOP s 2"), "*0|");
            bench.run("SADD s 1 2 3 4 5");
            let one = bench.run("SPOP s");
            let one = one.split('|').nth(1).expect("a member").to_owned();
            assert_eq!(bench.run("SPOP s 0"), "*0|");
            let two = elements(&bench.run("SPOP s 2"));
            assert_eq!(
                bench.log_text(),
                format!("SELECT 0; SADD s 1 2 3 4 5; SREM s {one}; SREM s {} {}", two[0], two[1])
            );
            let rest = elements(&bench.run("SPOP s 9"));
            let all: BTreeSet<_> = two.into_iter().chain(rest).chain([one]).collect();
            assert_eq!(all.len(), 5);
            assert_eq!(bench.run("SCARD s"), ":0|");
            assert!(bench.log_text().ends_with("; DEL s"));
            bench.run("SADD s 7");
            assert_eq!(bench.run("SPOP s"), "$1|7|");
            assert!(bench.log_text().ends_with("; SADD s 7; SREM s 7"));
        });
    }

    #[test]
    fn a_large_spop_is_logged_in_batches() {
        let mut bench = Bench::new();
        for n in 0..3000 {
            bench.run(&format!("SADD s member-{n}"));
        }
        assert!(bench.run("SPOP s 2500").starts_with("*2500|"));
        assert_eq!(bench.run("SCARD s"), ":500|");
        assert_eq!(bench.log_text().matches("SREM s ").count(), 3);
    }

    #[test]
    fn srandmember_samples_without_removing() {
        in_each_form(|bench| {
            assert_eq!(bench.run("SRANDMEMBER s"), "$-1|");
            assert_eq!(bench.run("SRANDMEMBER s 2"), "*0|");
            bench.run("SADD s 1 2 3");
            assert!(bench.run("SRANDMEMBER s").starts_with("$1|"));
            assert_eq!(bench.run("SRANDMEMBER s 0"), "*0|");
            let two: BTreeSet<_> = elements(&bench.run("SRANDMEMBER s 2")).into_iter().collect();
            assert_eq!(two.len(), 2);
            let all: BTreeSet<_> = elements(&bench.run("SRANDMEMBER s 9")).into_iter().collect();
            assert_eq!(all.len(), 3);
            assert_eq!(elements(&bench.run("SRANDMEMBER s -9")).len(), 9);
            assert_eq!(bench.run("SCARD s"), ":3|");
        });
    }

    #[test]
    fn wrong_types_and_bad_arguments_are_refused() {
        let mut bench = Bench::new();
        bench.run("RPUSH l a");
        for line in ["SPOP l", "SPOP l 0", "SPOP l 1", "SRANDMEMBER l", "SRANDMEMBER l 1"] {
            assert_eq!(bench.run(line), WRONG);
        }
        for line in ["SPOP l -1", "SPOP s x"] {
            assert_eq!(bench.run(line), "-ERR value is out of range, must be positive|");
        }
        for line in ["SPOP s 1 2", "SRANDMEMBER s 1 2"] {
            assert_eq!(bench.run(line), "-ERR syntax error|");
        }
        assert_eq!(bench.run("SRANDMEMBER s x"), "-ERR value is not an integer or out of range|");
        for count in ["-9223372036854775808", "-9223372036854775807"] {
            bench.run("SADD s a");
            assert!(
                bench
                    .run(&format!("SRANDMEMBER s {count}"))
                    .starts_with("-ERR value is out of range")
            );
        }
        bench.protocol = Protocol::Resp3;
        assert_eq!(bench.run("SPOP no 3"), "~0|");
        assert_eq!(bench.run("SRANDMEMBER no 3"), "*0|");
        assert_eq!(bench.run("SRANDMEMBER no"), "_|");
        assert_eq!(bench.run("SRANDMEMBER s 3"), "*1|$1|a|");
        assert_eq!(bench.run("SPOP s 3"), "~1|$1|a|");
    }
}
