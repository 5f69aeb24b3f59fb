//! Union, intersection and difference of sets and sorted sets: ZUNION, ZINTER, ZDIFF, their STORE
//! forms, and ZINTERCARD. A plain set counts as a sorted set whose scores are all 1.
//!
//! The inputs are read in place, and the result is a list of borrowed members that is sorted once
//! at the end and then returned or stored. Scores are summed over the inputs from the smallest to
//! the largest, as Redis does: the order affects floating-point rounding.
//!
//! ```text
//! union   all members, sorted by member, runs of equal ones merged      O(N log N), N their number
//! inter   the smallest input, the others probed for each member         O(N K)
//! diff    the first input, the others probed for each member, or        O(N K)
//!         the first sorted by member and the others struck out of it    O((N + L) log N)
//! ```

use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_base::token;
use ochre_command::args::{Cursor, float, int, int_or, is};
use ochre_command::outcome::{self, ReplyError, Result, WRONG_TYPE};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Ctx, Data, Key};
use ochre_keyspace::db::Stored;
use ochre_types::packed;
use ochre_types::set::SetRef;
use ochre_types::zset::{Entry, Zset, ZsetRef};
use smallvec::SmallVec;

use super::store::{Logged, reserve, store};
use super::{Scores, write_entries};
use crate::estimate;

/// Entries that a union collects before it first merges equal members.
const UNMERGED_MAX: usize = 1 << 16;

const READ: Flags = Flags::READONLY.union(Flags::MOVABLEKEYS);
const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM).union(Flags::MOVABLEKEYS);
const READS: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
const INPUTS: &[KeySpec] = &[KeySpec::counted(1, READS)];
const STORES: &[KeySpec] = &[KeySpec::one(1, KeyFlags::REPLACES), KeySpec::counted(2, READS)];
const UNION_COST: &str = "O(N)+O(N*log(N)) where N is the number of members of all inputs.";
const INTER_COST: &str = "O(N*K)+O(M*log(M)) where N is the number of members of the smallest \
                          input, K the number of inputs and M the number of members of the result.";
const DIFF_COST: &str = "O((N+L)*log(N)) at worst, where N is the number of members of the first \
                         input and L that of the others.";

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("zunion", -3, READ, Group::SortedSet, zunion).keys(INPUTS).extent(Extent::Whole).docs(
        "6.2.0",
        "Returns the union of sorted sets.",
        UNION_COST,
        "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] \
         [WITHSCORES]",
    ),
    CommandSpec::new("zinter", -3, READ, Group::SortedSet, zinter).keys(INPUTS).estimate(estimate::intersection).docs(
        "6.2.0",
        "Returns the intersection of sorted sets.",
        INTER_COST,
        "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] \
         [WITHSCORES]",
    ),
    CommandSpec::new("zdiff", -3, READ, Group::SortedSet, zdiff).keys(INPUTS).estimate(estimate::difference).docs(
        "6.2.0",
        "Returns the difference between the first sorted set and the others.",
        DIFF_COST,
        "numkeys key [key ...] [WITHSCORES]",
    ),
    CommandSpec::new("zunionstore", -4, WRITE, Group::SortedSet, zunionstore).keys(STORES).extent(Extent::Whole).docs(
        "2.0.0",
        "Stores the union of sorted sets in a key.",
        UNION_COST,
        "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] \
         [AGGREGATE <SUM | MIN | MAX | COUNT>]",
    ),
    CommandSpec::new("zinterstore", -4, WRITE, Group::SortedSet, zinterstore).keys(STORES).estimate(estimate::stored_intersection).docs(
        "2.0.0",
        "Stores the intersection of sorted sets in a key.",
        INTER_COST,
        "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] \
         [AGGREGATE <SUM | MIN | MAX | COUNT>]",
    ),
    CommandSpec::new("zdiffstore", -4, WRITE, Group::SortedSet, zdiffstore).keys(STORES).estimate(estimate::stored_difference).docs(
        "6.2.0",
        "Stores the difference between the first sorted set and the others in a key.",
        DIFF_COST,
        "destination numkeys key [key ...]",
    ),
    CommandSpec::new("zintercard", -3, READ, Group::SortedSet, zintercard).keys(INPUTS).estimate(estimate::intersection).docs(
        "7.0.0",
        "Counts the members of the intersection of sorted sets.",
        "O(N*K) where N is the number of members of the smallest input and K the number of inputs.",
        "numkeys key [key ...] [LIMIT limit]",
    ),
];

/// A sorted set operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Union,
    Inter,
    Diff,
}

/// The AGGREGATE function for a member's scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// COUNT: the sum of the weights of the inputs that contain the member.
    Count,
}

impl Aggregate {
    /// Aggregates two scores. Opposite infinities sum to 0, as in Redis.
    fn of(self, a: f64, b: f64) -> f64 {
        match self {
            Self::Sum | Self::Count if (a + b).is_nan() => 0.0,
            Self::Sum | Self::Count => a + b,
            Self::Min => {
                if b < a {
                    b
                } else {
                    a
                }
            }
            Self::Max => {
                if b > a {
                    b
                } else {
                    a
                }
            }
        }
    }
}

fn zunion(ctx: &mut Ctx<'_>) -> Result {
    reply_result(ctx, Operation::Union)
}

fn zinter(ctx: &mut Ctx<'_>) -> Result {
    reply_result(ctx, Operation::Inter)
}

fn zdiff(ctx: &mut Ctx<'_>) -> Result {
    reply_result(ctx, Operation::Diff)
}

fn zunionstore(ctx: &mut Ctx<'_>) -> Result {
    store_result(ctx, Operation::Union, "zunionstore")
}

fn zinterstore(ctx: &mut Ctx<'_>) -> Result {
    store_result(ctx, Operation::Inter, "zinterstore")
}

fn zdiffstore(ctx: &mut Ctx<'_>) -> Result {
    store_result(ctx, Operation::Diff, "zdiffstore")
}

fn reply_result(ctx: &mut Ctx<'_>, operation: Operation) -> Result {
    let names = inputs(ctx, 1)?;
    let options = Options::parse(ctx.args, 2, names.len(), Syntax::Read(operation))?;
    let sources = sources(&ctx.data, names, &options, operation);
    let texts = int_texts(&sources, operation)?;
    let result = combine(&sources, &texts, operation, options.aggregate)?;
    write_entries(&mut ctx.reply, result.len(), result.into_iter(), options.scores);
    Ok(())
}

fn store_result(ctx: &mut Ctx<'_>, operation: Operation, event: &'static str) -> Result {
    let names = inputs(ctx, 2)?;
    let options = Options::parse(ctx.args, 3, names.len(), Syntax::Store(operation))?;
    let sources = sources(&ctx.data, names, &options, operation);
    let texts = int_texts(&sources, operation)?;
    let result = combine(&sources, &texts, operation, options.aggregate)?;
    // Choose the encoding up front: the packed form would turn a score of -0 into 0.
    let longest = result.iter().map(|entry| entry.member.len()).max().unwrap_or(0);
    reserve(1, result.iter().map(|entry| entry.member))?;
    let result = Zset::from_sorted(result, longest, ctx.data.env.limits);
    drop(sources);
    let target = ctx.key(1);
    // Older servers do not know AGGREGATE COUNT, so the log gets the resulting members.
    let logged =
        if options.aggregate == Aggregate::Count { Logged::Members } else { Logged::Command };
    store(ctx, target, result, event, logged)?;
    Ok(())
}

fn zintercard(ctx: &mut Ctx<'_>) -> Result {
    let names = inputs(ctx, 1)?;
    let options = Options::parse(ctx.args, 2, names.len(), Syntax::Count)?;
    let sources = sources(&ctx.data, names, &options, Operation::Inter);
    let texts = int_texts(&sources, Operation::Inter)?;
    let mut texts = texts.iter();
    let common = intersection(&sources, &mut texts, Aggregate::Min);
    let count = common.take(options.limit).count();
    ctx.reply.integer(count as i64);
    Ok(())
}

/// Returns the input key names, whose count is argument `at`. Looks up each key to expire it if due
/// and to check that it is a set, a sorted set or absent.
fn inputs<'a>(ctx: &mut Ctx<'a>, at: usize) -> Result<&'a [&'a [u8]]> {
    let count = int(ctx.args[at])?;
    if count < 1 {
        return Err(ReplyError::new(format!(
            "ERR at least 1 input key is needed for '{}' command",
            ctx.name()
        )));
    }
    let names = Cursor::new(ctx.args, at + 1).take_slice(count as usize)?;
    // The sources are sorted in a buffer of their size.
    token::reserve(2 * names.len() * size_of::<Source<'_>>())?;
    for name in names {
        Members::of(ctx.data.stored(Key::new(name)))?;
    }
    Ok(names)
}

/// The set of options that a command accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Syntax {
    Read(Operation),
    Store(Operation),
    Count,
}

/// The options that follow the keys.
struct Options {
    /// One weight per input; empty without WEIGHTS.
    weights: SmallVec<f64, 8>,
    aggregate: Aggregate,
    scores: Scores,
    limit: usize,
}

impl Options {
    /// Parses the options after the `inputs` keys that start at argument `first`.
    fn parse(args: &[&[u8]], first: usize, inputs: usize, syntax: Syntax) -> Result<Self> {
        let mut options = Self {
            weights: SmallVec::new(),
            aggregate: Aggregate::Sum,
            scores: Scores::Without,
            limit: usize::MAX,
        };
        let weighs = match syntax {
            Syntax::Read(operation) | Syntax::Store(operation) => operation != Operation::Diff,
            Syntax::Count => false,
        };

        let mut cursor = Cursor::new(args, first + inputs);
        while cursor.left() > 0 {
            if weighs && cursor.left() > inputs && cursor.take("weights") {
                options.weights = weights(cursor.take_slice(inputs)?)?;
            } else if weighs && cursor.left() > 1 && cursor.take("aggregate") {
                options.aggregate = aggregate(cursor.need()?)?;
            } else if matches!(syntax, Syntax::Read(_)) && cursor.take("withscores") {
                options.scores = Scores::With;
            } else if syntax == Syntax::Count && cursor.left() > 1 && cursor.take("limit") {
                options.limit = limit(cursor.need()?)?;
            } else {
                return Err(outcome::SYNTAX);
            }
        }
        Ok(options)
    }
}

fn weights(texts: &[&[u8]]) -> Result<SmallVec<f64, 8>> {
    const NOT_A_WEIGHT: ReplyError = ReplyError::fixed("ERR weight value is not a float");
    texts.iter().map(|text| float(text).map_err(|_| NOT_A_WEIGHT)).collect()
}

fn aggregate(word: &[u8]) -> Result<Aggregate> {
    if is(word, "sum") {
        Ok(Aggregate::Sum)
    } else if is(word, "min") {
        Ok(Aggregate::Min)
    } else if is(word, "max") {
        Ok(Aggregate::Max)
    } else if is(word, "count") {
        Ok(Aggregate::Count)
    } else {
        Err(outcome::SYNTAX)
    }
}

/// Parses the LIMIT of ZINTERCARD, where 0 means no limit.
fn limit(text: &[u8]) -> Result<usize> {
    const NEGATIVE: ReplyError = ReplyError::fixed("ERR LIMIT can't be negative");
    match int_or(text, NEGATIVE)? {
        0 => Ok(usize::MAX),
        n => usize::try_from(n).map_err(|_| NEGATIVE),
    }
}

/// A borrowed view of an input's members.
#[derive(Clone, Copy, Debug)]
enum Members<'a> {
    Absent,
    Zset(ZsetRef<'a>),
    Set(SetRef<'a>),
}

impl<'a> Members<'a> {
    fn of(stored: Option<Stored<'a>>) -> Result<Self> {
        // Redis 8.12 documents an error, but not its text.
        const HAS_TTLS: ReplyError = ReplyError::fixed(
            "ERR a set whose members have TTLs cannot be combined with sorted sets",
        );

        let Some(stored) = stored else { return Ok(Self::Absent) };
        match stored.zset() {
            Some(zset) => Ok(Self::Zset(zset)),
            None => match stored.set().ok_or(WRONG_TYPE)? {
                set if set.ttls().is_some() => Err(HAS_TTLS),
                set => Ok(Self::Set(set)),
            },
        }
    }
}

/// An input and the weight of its scores.
#[derive(Clone, Copy, Debug)]
struct Source<'a> {
    members: Members<'a>,
    len: usize,
    weight: f64,
    /// Whether the weight replaces the score (AGGREGATE COUNT).
    is_counted: bool,
}

/// The text of a member that its set holds as an integer, and its length.
type IntText = ([u8; I64_TEXT_MAX], u8);

/// The inputs in the order in which they are combined: the smallest first, except for differences.
fn sources<'d>(
    data: &'d Data<'_>,
    names: &[&[u8]],
    options: &Options,
    operation: Operation,
) -> SmallVec<Source<'d>, 8> {
    let mut sources: SmallVec<Source<'d>, 8> = (0..)
        .zip(names)
        .map(|(at, name)| {
            // Other types were refused when the inputs were looked up.
            let members = Members::of(data.view(Key::new(name))).unwrap_or(Members::Absent);
            let len = match members {
                Members::Absent => 0,
                Members::Zset(set) => set.len(),
                Members::Set(set) => set.len(),
            };
            let weight = options.weights.get::<usize>(at).copied().unwrap_or(1.0);
            let is_counted = options.aggregate == Aggregate::Count;
            Source { members, len, weight, is_counted }
        })
        .collect();

    if operation != Operation::Diff {
        sources.sort_by_key(|source| source.len);
    }
    sources
}

/// Formats all integer members that the operation will visit, in iteration order.
fn int_texts(sources: &[Source<'_>], operation: Operation) -> Result<Vec<IntText>> {
    let walked = match operation {
        Operation::Union => sources,
        Operation::Inter | Operation::Diff => &sources[..sources.len().min(1)],
    };
    let mut texts = Vec::new();
    for source in walked {
        let Members::Set(set) = source.members else { continue };
        for member in set.iter() {
            token::check()?;
            if let packed::Entry::Int(n) = member {
                let mut buffer = [0; I64_TEXT_MAX];
                let len = format_i64(n, &mut buffer).len() as u8;
                texts.push((buffer, len));
            }
        }
    }
    Ok(texts)
}

impl<'a> Source<'a> {
    /// Iterates over the members with unweighted scores. Integer members consume their text from
    /// `texts`; see [`int_texts`].
    fn entries<'t>(
        &self,
        texts: &'t mut std::slice::Iter<'a, IntText>,
    ) -> Box<dyn Iterator<Item = Entry<'a>> + 't>
    where
        'a: 't,
    {
        match self.members {
            Members::Absent => Box::new(std::iter::empty()),
            Members::Zset(set) => Box::new(set.iter()),
            Members::Set(set) => Box::new(set.iter().filter_map(|member| {
                let member = match member {
                    packed::Entry::Str(bytes) => bytes,
                    packed::Entry::Int(_) => {
                        let (room, len) = texts.next()?;
                        &room[..usize::from(*len)]
                    }
                };
                Some(Entry { member, score: 1.0 })
            })),
        }
    }

    /// The score of `member`; `None` if it is absent.
    fn score(&self, member: &[u8]) -> Option<f64> {
        match self.members {
            Members::Absent => None,
            Members::Zset(set) => set.score(member),
            Members::Set(set) => set.contains(member).then_some(1.0),
        }
    }

    /// The weighted score; 0 if the product is NaN.
    fn weigh(&self, score: f64) -> f64 {
        if self.is_counted {
            return self.weight;
        }
        let product = score * self.weight;
        if product.is_nan() { 0.0 } else { product }
    }
}

/// Computes the operation's result, sorted by score and then by member.
fn combine<'a>(
    sources: &[Source<'a>],
    texts: &'a [IntText],
    operation: Operation,
    aggregate: Aggregate,
) -> Result<Vec<Entry<'a>>> {
    let mut result = match operation {
        Operation::Union => union(sources, texts, aggregate)?,
        Operation::Inter => gather(intersection(sources, &mut texts.iter(), aggregate))?,
        Operation::Diff => difference(sources, texts)?,
    };
    if !result.is_sorted_by(|a, b| a.order(b).is_le()) {
        result.sort_unstable_by(Entry::order);
    }
    Ok(result)
}

/// Collects items within the command's budget.
fn gather<T>(items: impl Iterator<Item = T>) -> Result<Vec<T>> {
    items.map(|item| Ok(token::reserve(0).map(|()| item)?)).collect()
}

fn union<'a>(
    sources: &[Source<'a>],
    texts: &'a [IntText],
    aggregate: Aggregate,
) -> Result<Vec<Entry<'a>>> {
    let mut texts = texts.iter();
    let mut all = Vec::new();
    let mut distinct = 0;
    for source in sources {
        // Merging on the way bounds the memory and the length of a sort, however many inputs overlap.
        if all.len() > UNMERGED_MAX.max(2 * distinct) {
            merge_equal(&mut all, aggregate)?;
            distinct = all.len();
        }

        token::spend(source.len)?;
        token::reserve(source.len * size_of::<Entry<'_>>())?;
        all.reserve(source.len);
        all.extend(
            source
                .entries(&mut texts)
                .map(|entry| Entry { member: entry.member, score: source.weigh(entry.score) }),
        );
    }

    merge_equal(&mut all, aggregate)?;
    Ok(all)
}

/// Sorts entries by member, and leaves one for each member.
fn merge_equal(all: &mut Vec<Entry<'_>>, aggregate: Aggregate) -> Result {
    // The sort is stable, so that scores are merged in the order of the sources. That takes a buffer.
    token::reserve(size_of_val(all.as_slice()))?;
    all.sort_by(|a, b| a.member.cmp(b.member));
    all.dedup_by(|next, kept| {
        let same = next.member == kept.member;
        if same {
            kept.score = aggregate.of(kept.score, next.score);
        }
        same
    });
    Ok(())
}

/// The members of the first source that all others have, with their scores.
fn intersection<'a: 't, 't>(
    sources: &'t [Source<'a>],
    texts: &'t mut std::slice::Iter<'a, IntText>,
    aggregate: Aggregate,
) -> Box<dyn Iterator<Item = Entry<'a>> + 't> {
    let Some((first, others)) = sources.split_first() else {
        return Box::new(std::iter::empty());
    };
    let entries = first.entries(texts).take_while(|_| token::should_continue(sources.len()));
    Box::new(entries.filter_map(move |entry| {
        let mut score = first.weigh(entry.score);
        for other in others {
            score = aggregate.of(score, other.weigh(other.score(entry.member)?));
        }
        Some(Entry { member: entry.member, score })
    }))
}

fn difference<'a>(sources: &[Source<'a>], texts: &'a [IntText]) -> Result<Vec<Entry<'a>>> {
    let Some((first, others)) = sources.split_first() else { return Ok(Vec::new()) };
    let mut texts = texts.iter();
    let entries = first.entries(&mut texts);

    // Choose the cheaper method: look up each member of the first input in all others, or walk
    // the others once and remove their members.
    let lookups = first.len.saturating_mul(others.len());
    let walk: usize = others.iter().map(|other| other.len).sum();
    if lookups <= first.len + walk {
        let is_only_here =
            |entry: &Entry<'_>| others.iter().all(|other| other.score(entry.member).is_none());
        let entries = entries.take_while(|_| token::should_continue(sources.len()));
        return gather(entries.filter(is_only_here));
    }

    let mut kept = gather(entries.map(|entry| (entry, true)))?;
    kept.sort_unstable_by(|(a, _), (b, _)| a.member.cmp(b.member));
    for other in others {
        token::spend(other.len)?;
        let texts = int_texts(std::slice::from_ref(other), Operation::Union)?;
        for removed in other.entries(&mut texts.iter()) {
            if let Ok(at) = kept.binary_search_by(|(entry, _)| entry.member.cmp(removed.member)) {
                kept[at].1 = false;
            }
        }
    }
    gather(kept.into_iter().filter_map(|(entry, stays)| stays.then_some(entry)))
}

#[cfg(test)]
mod tests;
