//! Ranges: ZRANGE with all its options, ZRANGESTORE, and the older commands that ZRANGE replaces.

use std::ops::Range;

use ochre_command::Ctx;
use ochre_command::args::Cursor;
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec, Preview};
use ochre_types::zset::{Order, Zset, ZsetRef};

use super::bounds::{Bounds, Ranks, lex_range, score_range};
use super::store::{Logged, reserve, store};
use super::{Scores, read, write_entries};

const READ: Flags = Flags::READONLY;
const READS: KeySpec = KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS));
const COST: &str = "O(log(N)+M) where N is the number of members of the set and M that of the \
                    members in the range.";

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("zrange", -4, READ, Group::SortedSet, zrange)
        .types(&[("start", "string"), ("stop", "string")])
        .keys(&[READS])
        .extent(Extent::Ranks)
        .estimate(|call| count(call, None, None))
        .docs(
            "1.2.0",
            "Returns a range of a sorted set, by rank, score or lexicographic order.",
            COST,
            "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES] [XX]",
        ),
    CommandSpec::new("zrevrange", -4, READ, Group::SortedSet, zrevrange)
        .keys(&[READS])
        .deprecated("6.2.0", "`ZRANGE` with the `REV` argument")
        .extent(Extent::Ranks)
        .estimate(|call| count(call, Some(By::Rank), Some(Order::Descending)))
        .docs(
            "1.2.0",
            "Returns the members of a sorted set in a rank range, in descending order.",
            COST,
            "key start stop [WITHSCORES] [XX]",
        ),
    CommandSpec::new("zrangebyscore", -4, READ, Group::SortedSet, zrangebyscore)
        .types(&[("min", "double"), ("max", "double")])
        .keys(&[READS])
        .deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument")
        .extent(Extent::Bounds)
        .estimate(|call| count(call, Some(By::Score), Some(Order::Ascending)))
        .docs(
            "1.0.5",
            "Returns the members of a sorted set in a score range.",
            COST,
            "key min max [WITHSCORES] [LIMIT offset count] [XX]",
        ),
    CommandSpec::new("zrevrangebyscore", -4, READ, Group::SortedSet, zrevrangebyscore)
        .types(&[("min", "double"), ("max", "double")])
        .keys(&[READS])
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")
        .extent(Extent::Bounds)
        .estimate(|call| count(call, Some(By::Score), Some(Order::Descending)))
        .docs(
            "2.2.0",
            "Returns the members of a sorted set in a score range, in descending order.",
            COST,
            "key max min [WITHSCORES] [LIMIT offset count] [XX]",
        ),
    CommandSpec::new("zrangebylex", -4, READ, Group::SortedSet, zrangebylex)
        .keys(&[READS])
        .deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument")
        .extent(Extent::Bounds)
        .estimate(|call| count(call, Some(By::Lex), Some(Order::Ascending)))
        .docs(
            "2.8.9",
            "Returns the members of a sorted set in a lexicographic range.",
            COST,
            "key min max [LIMIT offset count] [XX]",
        ),
    CommandSpec::new("zrevrangebylex", -4, READ, Group::SortedSet, zrevrangebylex)
        .keys(&[READS])
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")
        .extent(Extent::Bounds)
        .estimate(|call| count(call, Some(By::Lex), Some(Order::Descending)))
        .docs(
            "2.8.9",
            "Returns the members of a sorted set in a lexicographic range, in descending order.",
            COST,
            "key max min [LIMIT offset count] [XX]",
        ),
    CommandSpec::new(
        "zrangestore",
        -5,
        Flags::WRITE.union(Flags::DENYOOM),
        Group::SortedSet,
        zrangestore,
    )
    .keys(&[
        KeySpec::one(1, KeyFlags::REPLACES),
        KeySpec::one(2, KeyFlags::RO.union(KeyFlags::ACCESS)),
    ])
    .estimate(count_stored)
    .docs(
        "6.2.0",
        "Stores a range of a sorted set in a key, by rank, score or lexicographic order.",
        COST,
        "dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
    ),
];

/// The kind of range: rank, score or lex.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// Range settings implied by the command name. `None` leaves a setting to the options.
#[derive(Clone, Copy, Debug)]
struct Form {
    by: Option<By>,
    order: Option<Order>,
    /// Whether the command replies with the range, and so takes WITHSCORES and XX.
    scores: bool,
}

/// The number of members that a call will return.
fn count(call: &Preview<'_>, by: Option<By>, order: Option<Order>) -> Option<usize> {
    let query = Query::parse(call.args, 2, Form { by, order, scores: true }).ok()?;
    Some(query.span(call.value()?.zset()?).len())
}

/// The number of members that ZRANGESTORE will store, and free in its destination.
fn count_stored(call: &Preview<'_>) -> Option<usize> {
    let [destination, source] = *call.values else { return None };
    let query = Query::parse(call.args, 3, Form { by: None, order: None, scores: false }).ok()?;
    Some(crate::estimate::members(destination)? + query.span(source?.zset()?).len())
}

fn zrange(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, None, None)
}

fn zrevrange(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, Some(By::Rank), Some(Order::Descending))
}

fn zrangebyscore(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, Some(By::Score), Some(Order::Ascending))
}

fn zrevrangebyscore(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, Some(By::Score), Some(Order::Descending))
}

fn zrangebylex(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, Some(By::Lex), Some(Order::Ascending))
}

fn zrevrangebylex(ctx: &mut Ctx<'_>) -> Result {
    answer(ctx, Some(By::Lex), Some(Order::Descending))
}

fn answer(ctx: &mut Ctx<'_>, by: Option<By>, order: Option<Order>) -> Result {
    let form = Form { by, order, scores: true };
    let query = Query::parse(ctx.args, 2, form)?;
    let key = ctx.key(1);
    let Some(set) = read(&mut ctx.data, key)? else {
        if query.needs_key {
            ctx.reply.null_array();
        } else {
            ctx.reply.empty_array();
        }
        return Ok(());
    };
    let span = query.span(set);
    let entries = set.iter_span(span.clone(), query.order);
    write_entries(&mut ctx.reply, span.len(), entries, query.scores);
    Ok(())
}

fn zrangestore(ctx: &mut Ctx<'_>) -> Result {
    let form = Form { by: None, order: None, scores: false };
    let query = Query::parse(ctx.args, 3, form)?;
    let target = ctx.key(1);
    let source = ctx.key(2);
    let limits = ctx.data.env.limits;

    let set = read(&mut ctx.data, source)?;
    let depends_on_layout = set.is_some_and(|set| query.bounds.depends_on_layout(set));
    let logged = if depends_on_layout { Logged::Members } else { Logged::Command };

    let result = match set {
        None => Zset::new(),
        Some(set) => {
            let span = query.span(set);
            let entries = || set.iter_span(span.clone(), Order::Ascending);
            reserve(1, entries().map(|entry| entry.member))?;
            Zset::from_sorted(entries(), 0, limits)
        }
    };
    store(ctx, target, result, "zrangestore", logged)?;
    Ok(())
}

/// A range with its options.
#[derive(Clone, Copy, Debug)]
struct Query<'a> {
    bounds: Bounds<'a>,
    order: Order,
    /// The LIMIT offset and count. A negative count means all remaining members.
    limit: Option<(i64, i64)>,
    scores: Scores,
    /// Valkey's XX: a missing key gives null, and not an empty range.
    needs_key: bool,
}

impl<'a> Query<'a> {
    /// Reads the bounds at `at` and the options after them.
    fn parse(args: &'a [&'a [u8]], at: usize, form: Form) -> Result<Self> {
        let mut by = form.by;
        let mut order = form.order;
        let mut limit = None;
        let mut scores = Scores::Without;
        let mut needs_key = false;

        let mut cursor = Cursor::new(args, at + 2);
        while cursor.left() > 0 {
            if form.scores && cursor.take("withscores") {
                scores = Scores::With;
            } else if form.scores && cursor.take("xx") {
                needs_key = true;
            } else if cursor.left() > 2 && cursor.take("limit") {
                limit = Some((cursor.need_int()?, cursor.need_int()?));
            } else if form.order.is_none() && order.is_none() && cursor.take("rev") {
                order = Some(Order::Descending);
            } else if by.is_none() && cursor.take("byscore") {
                by = Some(By::Score);
            } else if by.is_none() && cursor.take("bylex") {
                by = Some(By::Lex);
            } else {
                return Err(outcome::SYNTAX);
            }
        }

        let by = by.unwrap_or(By::Rank);
        let order = order.unwrap_or(Order::Ascending);
        check(by, limit, scores)?;
        let limit = if by == By::Rank { None } else { limit };

        let (low, high) = match order {
            Order::Descending if by != By::Rank => (args[at + 1], args[at]),
            _ => (args[at], args[at + 1]),
        };
        let bounds = match by {
            By::Rank => Bounds::Ranks(Ranks::parse(low, high)?),
            By::Score => Bounds::Scores(score_range(low, high)?),
            By::Lex => Bounds::Members(lex_range(low, high)?),
        };
        Ok(Self { bounds, order, limit, scores, needs_key })
    }

    /// The span of ranks that the query asks for, its limit applied.
    fn span(&self, set: ZsetRef<'_>) -> Range<usize> {
        let span = self.bounds.span(set, self.order);
        let Some((offset, count)) = self.limit else { return span };
        // A negative offset skips everything, as in Redis.
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(span.len());
        let left = span.len() - offset;
        let count = usize::try_from(count).map_or(left, |count| count.min(left));
        match self.order {
            Order::Ascending => span.start + offset..span.start + offset + count,
            Order::Descending => span.end - offset - count..span.end - offset,
        }
    }
}

fn check(by: By, limit: Option<(i64, i64)>, scores: Scores) -> Result {
    if by == By::Rank && limit.is_some_and(|(_, count)| count != -1) {
        return Err(ReplyError::fixed(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if by == By::Lex && scores == Scores::With {
        return Err(ReplyError::fixed(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;
    use ochre_resp::Protocol;

    /// A bench with a set `z` (a to e, scores 1 to 5) and one of equal scores, in either encoding.
    fn benches() -> [Bench; 2] {
        [false, true].map(|skiplist| {
            let mut bench = Bench::new();
            if skiplist {
                bench.limits.zset_max_listpack_entries = 0;
            }
            bench.run("ZADD z 1 a 2 b 3 c 4 d 5 e");
            bench.run("ZADD lex 0 a 0 b 0 c 0 d 0 e");
            let name = if skiplist { "skiplist" } else { "listpack" };
            assert_eq!(bench.run("OBJECT ENCODING z"), format!("$8|{name}|"));
            bench
        })
    }

    /// The members of a flat reply, joined.
    fn members(reply: &str) -> String {
        assert!(reply.starts_with('*'), "{reply}");
        reply.split('|').skip(2).step_by(2).collect()
    }

    #[test]
    fn ranges_select_by_rank_score_or_member() {
        for mut bench in benches() {
            for (line, expected) in [
                ("ZRANGE z 0 -1", "abcde"),
                ("ZRANGE z 1 2", "bc"),
                ("ZRANGE z 1 2 REV", "dc"),
                ("ZREVRANGE z 0 1", "ed"),
                ("ZRANGE z 5 9", ""),
                ("ZRANGE z 2 4 BYSCORE", "bcd"),
                ("ZRANGE z (2 (4 BYSCORE", "c"),
                ("ZRANGE z 4 2 BYSCORE REV", "dcb"),
                ("ZRANGE z 4 2 BYSCORE", ""),
                ("ZRANGEBYSCORE z -inf +inf LIMIT 1 2", "bc"),
                ("ZREVRANGEBYSCORE z +inf -inf LIMIT 1 2", "dc"),
                ("ZRANGEBYSCORE z 2 5 LIMIT 1 -1", "cde"),
                ("ZRANGEBYSCORE z 2 5 LIMIT -1 5", ""),
                ("ZRANGEBYSCORE z 2 5 LIMIT 9 5", ""),
                ("ZRANGEBYSCORE z 2 5 LIMIT 0 0", ""),
                ("ZRANGE lex [b (d BYLEX", "bc"),
                ("ZRANGE lex (d [b BYLEX REV", "cb"),
                ("ZRANGEBYLEX lex - + LIMIT 3 10", "de"),
                ("ZREVRANGEBYLEX lex + - LIMIT 3 10", "ba"),
                ("ZRANGE none 0 -1", ""),
                ("ZRANGE z 0 -1 LIMIT 7 -1", "abcde"),
            ] {
                assert_eq!(members(&bench.run(line)), expected, "{line}");
            }
        }
    }

    #[test]
    fn scores_are_returned_in_resp2_and_resp3() {
        for mut bench in benches() {
            assert_eq!(bench.run("ZRANGE z 0 1 WITHSCORES"), "*4|$1|a|$1|1|$1|b|$1|2|");
            let line = "ZREVRANGEBYSCORE z 2 1 WITHSCORES";
            assert_eq!(bench.run(line), "*4|$1|b|$1|2|$1|a|$1|1|");
            bench.protocol = Protocol::Resp3;
            assert_eq!(bench.run("ZRANGE z 0 1 withscores"), "*2|*2|$1|a|,1|*2|$1|b|,2|");
            assert_eq!(bench.run("ZRANGE z 0 1"), "*2|$1|a|$1|b|");
            assert_eq!(bench.run("ZRANGE none 0 1 withscores"), "*0|");
        }
    }

    #[test]
    fn zrangestore_replaces_or_deletes_the_destination() {
        for mut bench in benches() {
            assert_eq!(bench.run("ZRANGESTORE d z 1 2 REV"), ":2|");
            assert_eq!(bench.run("ZRANGE d 0 -1 WITHSCORES"), "*4|$1|c|$1|3|$1|d|$1|4|");
            assert_eq!(bench.run("ZRANGESTORE d z 2 4 BYSCORE LIMIT 1 1"), ":1|");
            assert_eq!(bench.run("ZRANGE d 0 -1"), "*1|$1|c|");
            assert_eq!(bench.run("ZRANGESTORE d z 9 9"), ":0|");
            assert_eq!(bench.run("EXISTS d"), ":0|");
            let before = bench.log_text();
            assert_eq!(bench.run("ZRANGESTORE d none 0 -1"), ":0|");
            assert_eq!(bench.log_text(), before);
            assert_eq!(bench.run("ZRANGESTORE z z 0 0"), ":1|");
            bench.run("SET s v");
            assert_eq!(bench.run("ZRANGESTORE s lex - + BYLEX"), ":5|");
            assert_eq!(bench.run("TYPE s"), "+zset|");
            assert_eq!(bench.run("ZRANGESTORE s lex 0 1 WITHSCORES"), "-ERR syntax error|");
        }
    }

    #[test]
    fn wrong_types_and_bad_arguments_are_refused() {
        let mut bench = Bench::new();
        bench.run("SET s v");
        let limit =
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
        let scores = "syntax error, WITHSCORES not supported in combination with BYLEX";
        for (line, error) in [
            ("ZRANGE s a b", "value is not an integer or out of range"),
            ("ZRANGE s 0 1 BYSCORE BYLEX", "syntax error"),
            ("ZRANGE s 0 1 foo", "syntax error"),
            ("ZRANGE s 0 1 BYSCORE LIMIT 1", "syntax error"),
            ("ZRANGE s 0 1 LIMIT 0 5", limit),
            ("ZREVRANGE s 0 1 LIMIT 0 5", limit),
            ("ZREVRANGE s 0 1 REV", "syntax error"),
            ("ZRANGE s - + BYLEX WITHSCORES", scores),
            ("ZRANGEBYLEX s - + WITHSCORES", scores),
            ("ZRANGE s 0 x BYSCORE", "min or max is not a float"),
            ("ZRANGE s a b BYLEX", "min or max not valid string range item"),
            ("ZRANGEBYSCORE s 0 1 LIMIT x 1", "value is not an integer or out of range"),
        ] {
            assert_eq!(bench.run(line), format!("-ERR {error}|"), "{line}");
        }
        for line in ["ZRANGE s 0 1", "ZRANGEBYSCORE s 0 1", "ZRANGESTORE d s 0 1"] {
            assert!(bench.run(line).starts_with("-WRONGTYPE"), "{line}");
        }
    }
}
