//! Unions, intersections and differences: SINTER, SUNION, SDIFF, their STORE forms, and their sizes:
//! SINTERCARD, SUNIONCARD, SDIFFCARD.
//!
//! - Intersection: the members of the smallest set that all others have. O(n * m) for n members of
//!   the smallest of m sets.
//! - Union: all members are added to a temporary set. O(n) for n members of all sets.
//! - Difference: either every member of the first set is looked up in the others, or the others'
//!   members are removed from a copy of the first. The cheaper method is chosen (the first method's
//!   cost is halved, because it stops at the first set that has the member).
//! - Counting stops at LIMIT. Counting a union needs a temporary set, or with APPROX only the
//!   registers of a HyperLogLog: 16 KB whatever the size, with a standard error of 0.81 %.
//!
//! A stored result replaces whatever was under the destination; an empty one deletes it. All sources'
//! types are checked before anything else.
//!
//! A stored member has the latest of its TTLs in a union, the earliest in an intersection, and that of the
//! first set in a difference. A set in which it has none does not count. Such a result is logged as it is,
//! because a replica would not see which members have expired.
//!
//! Source: documentation of Redis 7.2, 8.10 and 8.12.

use std::ops::ControlFlow;

use ochre_base::token;
use ochre_command::args::{self, Cursor};
use ochre_command::data::{Class, Data};
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Ctx, Key, Reply};
use ochre_keyspace::db::NewValue;
use ochre_rdb::ValueRef;
use ochre_types::hyperloglog;
use ochre_types::limits::Limits;
use ochre_types::packed::Entry;
use ochre_types::set::{Set, SetRef};
use ochre_types::value::Value;
use smallvec::SmallVec;

use super::{READS, set_view};
use crate::collection::WORD_BYTES;
use crate::collection::{self, write_entry};
use crate::subkey::as_field_time;
use crate::{dump, estimate};

const COUNTS: Flags = Flags::READONLY.union(Flags::MOVABLEKEYS);
const STORES: Flags = Flags::WRITE.union(Flags::DENYOOM);
/// Key specs of the STORE commands: the destination, then the sources.
const STORE_KEYS: &[KeySpec] =
    &[KeySpec::one(1, KeyFlags::REPLACES), KeySpec::range(2, -1, 1, READS)];
const READ_KEYS: &[KeySpec] = &[KeySpec::range(1, -1, 1, READS)];
const ANY_ORDER: &[&str] = &["nondeterministic_output_order"];

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("sinter", -2, Flags::READONLY, Group::Set, sinter)
        .keys(READ_KEYS)
        .estimate(estimate::intersection)
        .docs(
            "1.0.0",
            "Returns the intersection of the given sets.",
            "O(N*M) at worst for N members of the smallest of M sets",
            "key [key ...]",
        )
        .tips(ANY_ORDER),
    CommandSpec::new("sunion", -2, Flags::READONLY, Group::Set, sunion)
        .keys(READ_KEYS)
        .extent(Extent::Whole)
        .docs(
            "1.0.0",
            "Returns the union of the given sets.",
            "O(N) for N members of all sets",
            "key [key ...]",
        )
        .tips(ANY_ORDER),
    CommandSpec::new("sdiff", -2, Flags::READONLY, Group::Set, sdiff)
        .keys(READ_KEYS)
        .estimate(estimate::difference)
        .docs(
            "1.0.0",
            "Returns the difference between the first set and the others.",
            "O(N) for N members of all sets",
            "key [key ...]",
        )
        .tips(ANY_ORDER),
    CommandSpec::new("sinterstore", -3, STORES, Group::Set, sinterstore)
        .keys(STORE_KEYS)
        .estimate(estimate::stored_intersection)
        .docs(
            "1.0.0",
            "Stores the intersection of the given sets in a key.",
            "O(N*M) at worst for N members of the smallest of M sets",
            "destination key [key ...]",
        ),
    CommandSpec::new("sunionstore", -3, STORES, Group::Set, sunionstore)
        .keys(STORE_KEYS)
        .extent(Extent::Whole)
        .docs(
            "1.0.0",
            "Stores the union of the given sets in a key.",
            "O(N) for N members of all sets",
            "destination key [key ...]",
        ),
    CommandSpec::new("sdiffstore", -3, STORES, Group::Set, sdiffstore)
        .keys(STORE_KEYS)
        .estimate(estimate::stored_difference)
        .docs(
            "1.0.0",
            "Stores the difference between the first set and the others in a key.",
            "O(N) for N members of all sets",
            "destination key [key ...]",
        ),
    CommandSpec::new("sintercard", -3, COUNTS, Group::Set, sintercard)
        .keys(&[KeySpec::counted(1, READS)])
        .estimate(estimate::intersection)
        .docs(
            "7.0.0",
            "Counts the members of the intersection of the given sets.",
            "O(N*M) at worst for N members of the smallest of M sets",
            "numkeys key [key ...] [LIMIT limit]",
        ),
    CommandSpec::new("sunioncard", -3, COUNTS, Group::Set, sunioncard)
        .keys(&[KeySpec::counted(1, READS)])
        .extent(Extent::Whole)
        .docs(
            "8.10.0",
            "Counts the members of the union of the given sets.",
            "O(N) where N is the total number of elements in all given sets.",
            "numkeys key [key ...] [APPROX] [LIMIT limit]",
        ),
    CommandSpec::new("sdiffcard", -3, COUNTS, Group::Set, sdiffcard)
        .keys(&[KeySpec::counted(1, READS)])
        .estimate(estimate::difference)
        .docs(
            "8.10.0",
            "Counts the members of the difference between the first set and the others.",
            "O(N) where N is the total number of elements in all given sets.",
            "numkeys key [key ...] [LIMIT limit]",
        ),
];

/// The source sets in argument order; `None` for an absent key.
type Sources<'d> = SmallVec<Option<SetRef<'d>>, 8>;

/// A set operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Intersection,
    Union,
    Difference,
}

impl Operation {
    /// The keyspace event name for a stored result.
    const fn event(self) -> &'static str {
        match self {
            Self::Intersection => "sinterstore",
            Self::Union => "sunionstore",
            Self::Difference => "sdiffstore",
        }
    }

    /// Gives the members of the result the TTLs that they have in `sets`.
    fn copy_ttls(self, sets: &Sources<'_>, limits: &Limits, result: &mut Set) {
        let sets = if self == Self::Difference { &sets[..1] } else { sets };
        let mut expiring = Vec::new();
        for member in members(result.view()) {
            let times = sets.iter().flatten().filter_map(|set| set.expiry_of(member));
            let at = if self == Self::Union { times.max() } else { times.min() };
            expiring.extend(at.map(|at| (member.to_vec(), at)));
        }
        for (member, at) in expiring {
            result.with_ttls(limits).set_expiry(&member, at);
        }
    }

    /// Calls `emit` with each member of the result, once, until it returns `Break`.
    fn run(
        self,
        sets: &Sources<'_>,
        limits: &Limits,
        emit: impl FnMut(Entry<'_>) -> ControlFlow<()>,
    ) -> Result {
        match self {
            Self::Intersection => intersect(sets, emit),
            Self::Union => {
                // Nothing follows, so an early break needs no handling.
                let _ = union(sets, limits)?.view().iter().try_for_each(emit);
            }
            Self::Difference => subtract(sets, emit)?,
        }
        Ok(())
    }

    /// Builds the result as a new set.
    fn collect(self, sets: &Sources<'_>, limits: &Limits) -> Result<Set> {
        if self == Self::Union {
            return union(sets, limits);
        }
        let mut result = Set::new();
        let mut added = Ok(());
        self.run(sets, limits, |entry| {
            added = add(&mut result, limits, entry);
            if added.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        added.map(|()| result)
    }
}

/// Adds a member to a new set, within the command's budget.
#[inline]
fn add(set: &mut Set, limits: &Limits, entry: Entry<'_>) -> Result {
    token::reserve(if let Entry::Str(bytes) = entry { bytes.len() } else { 0 })?;
    set.add_entry(limits, entry);
    Ok(())
}

/// The sets under `names`. Looks all up before it borrows any, since a lookup may delete an expired
/// key.
fn sources<'d, 'a>(data: &'d mut Data<'a>, names: &'a [&'a [u8]]) -> Result<Sources<'d>> {
    let mut keys: SmallVec<Key<'a>, 8> = SmallVec::with_capacity(names.len());
    for name in names {
        let key = data.key(name);
        data.lookup_read(key);
        keys.push(key);
    }
    let data: &'d Data<'a> = data;
    let view = |stored| set_view(stored, as_field_time(data.env.expiry_now));
    keys.into_iter().map(|key| data.view(key).map(view).transpose()).collect()
}

/// Iterates over a set's members. Ends early if the command is interrupted.
fn members(set: SetRef<'_>) -> impl Iterator<Item = Entry<'_>> {
    set.iter().take_while(|_| token::should_continue(1))
}

/// Calls `emit` for each member of the intersection, until it returns `Break`.
fn intersect<'d>(sets: &Sources<'d>, mut emit: impl FnMut(Entry<'d>) -> ControlFlow<()>) {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<_>>>() else {
        return;
    };
    // Check the smallest sets first, because they reject the most members.
    sets.sort_by_cached_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else {
        return;
    };
    for entry in smallest.iter().take_while(|_| token::should_continue(sets.len())) {
        if others.iter().all(|set| set.contains_entry(entry)) && emit(entry).is_break() {
            return;
        }
    }
}

/// Builds the union as a new set.
fn union(sets: &Sources<'_>, limits: &Limits) -> Result<Set> {
    let mut all = Set::new();
    for set in sets.iter().flatten() {
        for entry in members(*set) {
            add(&mut all, limits, entry)?;
        }
    }
    Ok(all)
}

/// Calls `emit` for each member of the difference, until it returns `Break`.
fn subtract(sets: &Sources<'_>, mut emit: impl FnMut(Entry<'_>) -> ControlFlow<()>) -> Result {
    let Some((Some(first), others)) = sets.split_first() else {
        return Ok(());
    };

    let mut others: SmallVec<SetRef<'_>, 8> = others.iter().copied().flatten().collect();
    let lookups = first.len().saturating_mul(sets.len()) / 2;
    let removals = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    // A copy of the first set would have its expired members.
    if lookups <= removals || first.ttls().is_some() {
        // The largest set is the likeliest to have the member.
        others.sort_by_cached_key(|set| std::cmp::Reverse(set.len()));
        for entry in first.iter().take_while(|_| token::should_continue(sets.len())) {
            if !others.iter().any(|set| set.contains_entry(entry)) && emit(entry).is_break() {
                return Ok(());
            }
        }
        return Ok(());
    }

    if let SetRef::Table(table) = first {
        token::reserve(table.heap_bytes())?;
    }
    let mut rest = first.duplicate();
    for set in &others {
        for entry in members(*set) {
            rest.remove_entry(entry);
        }
        if rest.is_empty() {
            return Ok(());
        }
    }
    // Nothing follows, so an early break needs no handling.
    let _ = rest.view().iter().try_for_each(emit);
    Ok(())
}

fn sinter(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, Operation::Intersection)
}

fn sunion(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, Operation::Union)
}

fn sdiff(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, Operation::Difference)
}

fn answer(ctx: &mut Ctx<'_>, operation: Operation) -> Result {
    let limits = ctx.data.env.limits;
    let sets = sources(&mut ctx.data, &ctx.args[1..])?;
    let reply: &mut Reply<'_> = &mut ctx.reply;
    let mark = reply.deferred();
    let mut count = 0;
    operation.run(&sets, limits, |entry| {
        write_entry(reply, entry);
        count += 1;
        ControlFlow::Continue(())
    })?;
    reply.finish_set(mark, count);
    Ok(())
}

fn sinterstore(ctx: &mut Ctx<'_>) -> Result {
    store(ctx, Operation::Intersection)
}

fn sunionstore(ctx: &mut Ctx<'_>) -> Result {
    store(ctx, Operation::Union)
}

fn sdiffstore(ctx: &mut Ctx<'_>) -> Result {
    store(ctx, Operation::Difference)
}

fn store(ctx: &mut Ctx<'_>, operation: Operation) -> Result {
    let limits = ctx.data.env.limits;
    let target = ctx.key(1);
    let sets = sources(&mut ctx.data, &ctx.args[2..])?;
    let mut result = operation.collect(&sets, limits)?;
    let has_ttls = sets.iter().flatten().any(|set| set.ttls().is_some());
    if has_ttls {
        // The members are listed, and then move to a hash.
        token::reserve(2 * (result.heap_bytes() + result.len() * WORD_BYTES))?;
        operation.copy_ttls(&sets, limits, &mut result);
    }
    drop(sets);
    token::check()?;

    if has_ttls && ctx.data.env.log.is_on() {
        log_result(&mut ctx.data, target, &result)?;
    }
    let len = result.len();
    if len > 0 {
        let entry_ref = ctx.data.find(target);
        let value = NewValue::Whole(Value::Set(result));
        ctx.data.overwrite(target, entry_ref, value, None);
        ctx.data.changed(target, Class::Set, operation.event());
    } else if ctx.data.delete(target) {
        ctx.data.changed(target, Class::Generic, "del");
    }
    ctx.reply.integer(len as i64);
    Ok(())
}

/// Logs the result instead of the command.
fn log_result(data: &mut Data<'_>, target: Key<'_>, result: &Set) -> Result {
    if !result.is_empty() {
        let value = ValueRef::Set(result.view());
        let capacity = result.heap_bytes();
        dump::reserve_rebuild(value, capacity)?;
        for words in dump::rebuild(target.name, value, None, data.env, capacity) {
            data.effect(words.iter());
        }
    } else if data.find(target).is_some() {
        data.effect([b"DEL", target.name].iter());
    }
    Ok(())
}

/// The arguments of SINTERCARD, SUNIONCARD or SDIFFCARD.
struct Counted<'a> {
    names: &'a [&'a [u8]],
    /// LIMIT: the count at which to stop; 0 for no limit.
    limit: u64,
    approx: bool,
}

impl<'a> Counted<'a> {
    /// Parses the keys and options. APPROX is accepted only if `may_approx` is set.
    fn parse(args: &'a [&'a [u8]], may_approx: bool) -> Result<Self> {
        const TOO_MANY: ReplyError =
            ReplyError::fixed("ERR Number of keys can't be greater than number of args");
        const LIMIT: ReplyError = ReplyError::fixed("ERR LIMIT can't be negative");
        let mut rest = Cursor::new(args, 1);
        let keys = match args::int_or(rest.need()?, collection::NUMKEYS)? {
            n if n > 0 => n as usize,
            _ => return Err(collection::NUMKEYS),
        };
        let names = rest.take_slice(keys).map_err(|_| TOO_MANY)?;
        let mut counted = Self { names, limit: 0, approx: false };
        while rest.left() > 0 {
            if may_approx && rest.take("approx") {
                counted.approx = true;
            } else if rest.take("limit") {
                counted.limit =
                    u64::try_from(args::int_or(rest.need()?, LIMIT)?).map_err(|_| LIMIT)?;
            } else {
                return Err(outcome::SYNTAX);
            }
        }
        Ok(counted)
    }

    /// Increments `count`, and returns `Break` at the limit.
    fn count(&self, count: &mut u64) -> ControlFlow<()> {
        *count += 1;
        if *count == self.limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

fn sintercard(ctx: &mut Ctx<'_>) -> Result {
    let counted = Counted::parse(ctx.args, false)?;
    let sets = sources(&mut ctx.data, counted.names)?;
    let mut count = 0;
    intersect(&sets, |_| counted.count(&mut count));
    ctx.reply.integer(count as i64);
    Ok(())
}

fn sdiffcard(ctx: &mut Ctx<'_>) -> Result {
    let counted = Counted::parse(ctx.args, false)?;
    let sets = sources(&mut ctx.data, counted.names)?;
    let mut count = 0;
    subtract(&sets, |_| counted.count(&mut count))?;
    ctx.reply.integer(count as i64);
    Ok(())
}

fn sunioncard(ctx: &mut Ctx<'_>) -> Result {
    let counted = Counted::parse(ctx.args, true)?;
    let limits = ctx.data.env.limits;
    let sets = sources(&mut ctx.data, counted.names)?;
    let cap = if counted.limit == 0 { u64::MAX } else { counted.limit };
    // The union has at least as many members as the largest set, which may already reach the limit.
    let largest = sets.iter().flatten().map(|set| set.live_len() as u64).max().unwrap_or(0);
    let count = if largest >= cap {
        cap
    } else if counted.approx {
        estimate_union(&sets).min(cap)
    } else {
        count_union(&sets, limits, cap)
    };
    ctx.reply.integer(count as i64);
    Ok(())
}

/// The size of the union, at most `cap`.
fn count_union(sets: &Sources<'_>, limits: &Limits, cap: u64) -> u64 {
    let mut present: SmallVec<SetRef<'_>, 8> = sets.iter().copied().flatten().collect();
    // Query the largest set in place, and copy only the members that it lacks.
    present.sort_by_cached_key(|set| std::cmp::Reverse(set.len()));
    let Some((largest, others)) = present.split_first() else {
        return 0;
    };
    let mut count = largest.live_len() as u64;
    let mut more = Set::new();
    for entry in others.iter().flat_map(|set| members(*set)) {
        if count >= cap {
            break;
        }
        if !largest.contains_entry(entry) && more.add_entry(limits, entry) {
            count += 1;
        }
    }
    count.min(cap)
}

/// Estimates the union's size with a HyperLogLog.
fn estimate_union(sets: &Sources<'_>) -> u64 {
    let mut log = hyperloglog::empty();
    // Use the dense encoding, which needs no further conversion and has O(1) inserts.
    if hyperloglog::make_dense(&mut log).is_err() {
        return 0;
    }
    let mut buffer = [0; 20];
    for set in sets.iter().flatten() {
        for entry in members(*set) {
            hyperloglog::add_dense(&mut log, entry.text(&mut buffer));
        }
    }
    hyperloglog::count(&log).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ochre_resp::Protocol;

    use crate::testing::Bench;

    const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value|";

    fn in_each_form(check: impl Fn(&mut Bench)) {
        for (ints, packed) in [(512, 128), (0, 128), (0, 0), (2, 3)] {
            let mut bench = Bench::new();
            bench.limits.set_max_intset_entries = ints;
            bench.limits.set_max_listpack_entries = packed;
            check(&mut bench);
        }
    }

    /// The members of a reply, in order.
    fn members(reply: &str) -> String {
        let words = reply.split('|').skip(2).step_by(2);
        let sorted: BTreeSet<_> = words.filter(|word| !word.is_empty()).collect();
        sorted.into_iter().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn set_operations_work_in_every_encoding() {
        in_each_form(|bench| {
            bench.run("SADD a 1 2 3 x");
            bench.run("SADD b 2 3 4 y");
            bench.run("SADD c 3 5");
            for (command, expected) in [
                ("SINTER a b", "2 3"),
                ("SINTER a b c", "3"),
                ("SINTER a", "1 2 3 x"),
                ("SINTER a no b", ""),
                ("SUNION a b c", "1 2 3 4 5 x y"),
                ("SUNION no a", "1 2 3 x"),
                ("SUNION no", ""),
                ("SDIFF a b", "1 x"),
                ("SDIFF a no c", "1 2 x"),
                ("SDIFF no a", ""),
                ("SDIFF a a", ""),
                // With many keys, subtracting from a copy is cheaper.
                ("SDIFF a c c c c c c c c c c c", "1 2 x"),
                ("SDIFF c a b b b b b b b b b b b b b", "5"),
            ] {
                let reply = bench.run(command);
                assert_eq!(members(&reply), expected, "{command}");
                let count = expected.split(' ').filter(|word| !word.is_empty()).count();
                assert!(reply.starts_with(&format!("*{count}|")), "{command}");
            }
        });
    }

    #[test]
    fn a_stored_result_replaces_or_deletes_the_destination() {
        in_each_form(|bench| {
            bench.run("SADD a 1 2 3 x");
            bench.run("SADD b 2 3 4 y");
            bench.run("RPUSH d element");
            assert_eq!(bench.run("SINTERSTORE d a b"), ":2|");
            assert_eq!(members(&bench.run("SMEMBERS d")), "2 3");
            assert_eq!(bench.run("SUNIONSTORE d a b"), ":6|");
            assert_eq!(bench.run("SDIFFSTORE d a b"), ":2|");
            assert_eq!(members(&bench.run("SMEMBERS d")), "1 x");
            assert_eq!(bench.run("SUNIONSTORE a a d"), ":4|");
            assert_eq!(bench.run("SINTERSTORE d a no"), ":0|");
            assert_eq!(bench.run("SCARD d"), ":0|");
            assert_eq!(bench.run("SINTERSTORE d a no"), ":0|");
            assert_eq!(bench.run("SDIFFSTORE a a a"), ":0|");
            assert_eq!(bench.run("SCARD a"), ":0|");
            assert_eq!(
                bench.log_text(),
                "SELECT 0; SADD a 1 2 3 x; SADD b 2 3 4 y; RPUSH d element; SINTERSTORE d a b; \
                 SUNIONSTORE d a b; SDIFFSTORE d a b; SUNIONSTORE a a d; SINTERSTORE d a no; \
                 SDIFFSTORE a a a"
            );
        });
    }

    #[test]
    fn sintercard_counts_an_intersection() {
        in_each_form(|bench| {
            bench.run("SADD a 1 2 3 x");
            bench.run("SADD b 2 3 4 x");
            assert_eq!(bench.run("SINTERCARD 2 a b"), ":3|");
            assert_eq!(bench.run("SINTERCARD 2 a b LIMIT 2"), ":2|");
            assert_eq!(bench.run("SINTERCARD 2 a b LIMIT 0"), ":3|");
            assert_eq!(bench.run("SINTERCARD 2 a b limit 1 LIMIT 9"), ":3|");
            assert_eq!(bench.run("SINTERCARD 1 no"), ":0|");
        });
    }

    #[test]
    fn unions_and_differences_are_counted() {
        in_each_form(|bench| {
            bench.run("SADD a 1 2 3 x");
            bench.run("SADD b 2 3 4 y");
            bench.run("SADD c 3 5");
            for (command, expected) in [
                ("SUNIONCARD 2 a b", 6),
                ("SUNIONCARD 4 c b no a", 7),
                ("SUNIONCARD 2 a a", 4),
                ("SUNIONCARD 1 no", 0),
                ("SUNIONCARD 2 a b LIMIT 0", 6),
                ("SUNIONCARD 2 a b LIMIT 5", 5),
                ("SUNIONCARD 2 a b LIMIT 4", 4),
                ("SUNIONCARD 2 a b LIMIT 1", 1),
                ("SUNIONCARD 2 a b LIMIT 9", 6),
                ("SUNIONCARD 2 a b APPROX", 6),
                ("SUNIONCARD 2 a b LIMIT 5 approx", 5),
                ("SUNIONCARD 1 no APPROX", 0),
                ("SDIFFCARD 2 a b", 2),
                ("SDIFFCARD 1 a", 4),
                ("SDIFFCARD 2 no a", 0),
                ("SDIFFCARD 3 a no c", 3),
                ("SDIFFCARD 2 a b LIMIT 1", 1),
                ("SDIFFCARD 2 a b LIMIT 0", 2),
                ("SDIFFCARD 2 a b LIMIT 3", 2),
                // With many keys, subtracting from a copy is cheaper.
                ("SDIFFCARD 12 a c c c c c c c c c c c", 3),
                ("SDIFFCARD 12 a c c c c c c c c c c c LIMIT 2", 2),
            ] {
                assert_eq!(bench.run(command), format!(":{expected}|"), "{command}");
            }
        });
    }

    #[test]
    fn sunioncard_estimates_a_large_union() {
        let mut bench = Bench::new();
        for n in 0..20_000 {
            let name = format!("k{}", n % 3);
            let member = (n / 2).to_string();
            bench.run_args(&[b"SADD", name.as_bytes(), member.as_bytes()]);
        }
        assert_eq!(bench.run("SUNIONCARD 3 k0 k1 k2"), ":10000|");
        let reply = bench.run("SUNIONCARD 3 k0 k1 k2 APPROX");
        let estimate: i64 = reply[1..reply.len() - 1].parse().unwrap();
        assert!((9_700..=10_300).contains(&estimate), "{estimate}");
    }

    #[test]
    fn wrong_types_and_bad_arguments_are_refused() {
        let mut bench = Bench::new();
        bench.run("SADD a 1");
        bench.run("RPUSH l 1");
        for line in [
            "SINTER a l",
            "SINTER no l",
            "SUNION l no",
            "SDIFF no l",
            "SINTERSTORE a no l",
            "SUNIONSTORE a a l",
            "SDIFFSTORE a no l",
            "SINTERCARD 2 no l",
            "SUNIONCARD 2 no l",
            "SDIFFCARD 2 no l",
        ] {
            assert_eq!(bench.run(line), WRONG, "{line}");
        }
        for numkeys in ["0", "-1", "x"] {
            assert_eq!(
                bench.run(&format!("SINTERCARD {numkeys} a")),
                "-ERR numkeys should be greater than 0|"
            );
        }
        assert_eq!(
            bench.run("SINTERCARD 2 a"),
            "-ERR Number of keys can't be greater than number of args|"
        );
        for limit in ["-1", "x"] {
            assert_eq!(
                bench.run(&format!("SINTERCARD 1 l LIMIT {limit}")),
                "-ERR LIMIT can't be negative|"
            );
        }
        for command in ["SUNIONCARD", "SDIFFCARD"] {
            for (rest, error) in [
                ("0 a", "numkeys should be greater than 0"),
                ("2 a", "Number of keys can't be greater than number of args"),
                ("1 l LIMIT -1", "LIMIT can't be negative"),
                ("1 l LIMIT", "syntax error"),
                ("1 l foo", "syntax error"),
            ] {
                assert_eq!(bench.run(&format!("{command} {rest}")), format!("-ERR {error}|"));
            }
        }
        assert_eq!(bench.run("SDIFFCARD 1 a APPROX"), "-ERR syntax error|");
        for line in ["SINTERCARD 1 a x", "SINTERCARD 1 a LIMIT", "SINTERCARD 1 a x 1"] {
            assert_eq!(bench.run(line), "-ERR syntax error|");
        }
        assert_eq!(bench.log_text(), "SELECT 0; SADD a 1; RPUSH l 1");
        bench.protocol = Protocol::Resp3;
        assert_eq!(bench.run("SINTER a a"), "~1|$1|1|");
        assert_eq!(bench.run("SUNION no"), "~0|");
        assert_eq!(bench.run("SDIFF a"), "~1|$1|1|");
    }
}
