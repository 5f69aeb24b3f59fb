//! Moving members from one sorted set to another: ZMOVE, BZMOVE, ZMOVEMEMBER.
//!
//! A member takes its score along, also if the destination has it already. The reply lists the moved members
//! with their scores, and is null if there are none. A move is logged as ZREM and ZADD, which every replica knows.
//!
//! Source: the documentation of Redis 8.12. It names no events, so these are those of ZREM and ZADD.

use ochre_base::num::{F64_TEXT_MAX, format_f64};
use ochre_base::token;
use ochre_command::args::{Cursor, deadline, int, is};
use ochre_command::ctx::{Block, OnTimeout};
use ochre_command::data::Class;
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec, Preview};
use ochre_command::{Ctx, Data, Key};
use ochre_types::value::Type;
use ochre_types::zset::{Order, ScoreRange, ZsetRef};

use super::bounds::score_range;
use super::pop::above_zero;
use super::{as_zset, edit, peek, removed};
use crate::collection::COUNT;

const MOVES: Flags = Flags::WRITE.union(Flags::DENYOOM);
const KEYS: &[KeySpec] = &[
    KeySpec::one(1, KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE)),
    KeySpec::one(2, KeyFlags::RW.union(KeyFlags::UPDATE)),
];
const COST: &str = "O(M*log(N)) where N is the size of the sets and M the number of moved members.";

/// The most members in one logged command.
const LOGGED_AT_ONCE: usize = 512;

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new("zmove", -4, MOVES, Group::SortedSet, zmove)
        .types(&[("min", "double"), ("max", "double")])
        .keys(KEYS)
        .estimate(moved_by_zmove)
        .docs(
            "8.12.0",
            "Moves the lowest or highest members, or those in a score range, to another sorted set.",
            COST,
            "source destination <MIN | MAX | BYSCORE min max> [COUNT count]",
        ),
    CommandSpec::new("bzmove", -5, MOVES.union(Flags::BLOCKING), Group::SortedSet, bzmove)
        .keys(KEYS)
        .extent(Extent::CountOption)
        .docs(
            "8.12.0",
            "Moves the lowest or highest members to another sorted set. Blocks while there are none.",
            COST,
            "source destination <MIN | MAX> timeout [COUNT count]",
        ),
    CommandSpec::new("zmovemember", -6, MOVES, Group::SortedSet, zmovemember)
        .keys(KEYS)
        .extent(Extent::Arguments)
        .docs(
            "8.12.0",
            "Moves the given members to another sorted set.",
            COST,
            "source destination [NX | XX] MEMBERS nummembers member [member ...]",
        ),
];

/// Members with their scores.
type Chosen = Vec<(Vec<u8>, f64)>;

/// The members that ZMOVE or BZMOVE asks for.
struct Selection {
    /// `None` for all scores.
    scores: Option<ScoreRange>,
    order: Order,
    count: usize,
}

impl Selection {
    /// Reads MIN, MAX or BYSCORE with its bounds.
    fn parse(words: &mut Cursor<'_>) -> Result<Self> {
        let end = |order| Self { scores: None, order, count: 1 };
        match words.need()? {
            word if is(word, "min") => Ok(end(Order::Ascending)),
            word if is(word, "max") => Ok(end(Order::Descending)),
            word if is(word, "byscore") => {
                let scores = Some(score_range(words.need()?, words.need()?)?);
                Ok(Self { scores, order: Order::Ascending, count: usize::MAX })
            }
            _ => Err(outcome::SYNTAX),
        }
    }

    /// Reads COUNT, which is the last option.
    fn with_count(mut self, words: &mut Cursor<'_>) -> Result<Self> {
        if words.take("count") {
            self.count = above_zero(words.need()?, COUNT)?;
        }
        if words.left() == 0 { Ok(self) } else { Err(outcome::SYNTAX) }
    }

    fn of_zmove(args: &[&[u8]]) -> Result<Self> {
        let mut words = Cursor::new(args, 3);
        Self::parse(&mut words)?.with_count(&mut words)
    }

    fn span(&self, set: ZsetRef<'_>) -> std::ops::Range<usize> {
        self.scores.as_ref().map_or(0..set.len(), |scores| set.score_span(scores))
    }

    fn choose(&self, set: ZsetRef<'_>) -> Result<Chosen> {
        let entries = set.iter_span(self.span(set), self.order).take(self.count);
        entries
            .map(|entry| Ok(token::check().map(|()| (entry.member.to_vec(), entry.score))?))
            .collect()
    }
}

fn moved_by_zmove(call: &Preview<'_>) -> Option<usize> {
    let selection = Selection::of_zmove(call.args).ok()?;
    Some(selection.span(call.value()?.zset()?).len().min(selection.count))
}

fn zmove(ctx: &mut Ctx<'_>) -> Result {
    let selection = Selection::of_zmove(ctx.args)?;
    transfer(ctx, |source, _| selection.choose(source))
}

fn bzmove(ctx: &mut Ctx<'_>) -> Result {
    let mut words = Cursor::new(ctx.args, 3);
    let selection = Selection::parse(&mut words)?;
    if selection.scores.is_some() {
        return Err(outcome::SYNTAX);
    }
    let deadline = deadline(words.need()?, ctx.now().steady_ms)?;
    let selection = selection.with_count(&mut words)?;

    let (source, target) = (ctx.key(1), ctx.key(2));
    if !ctx.may_block || source.name == target.name || peek(&mut ctx.data, source)?.is_some() {
        return transfer(ctx, |source, _| selection.choose(source));
    }

    ctx.block = Some(Box::new(Block {
        keys: vec![source.name.to_vec()],
        also: vec![target.name.to_vec()],
        serve: ctx.args.iter().map(|arg| arg.to_vec()).collect(),
        key_at: 1,
        wants: Type::Zset,
        deadline,
        on_timeout: OnTimeout::NullArray,
    }));
    Ok(())
}

fn zmovemember(ctx: &mut Ctx<'_>) -> Result {
    const BAD_COUNT: ReplyError =
        ReplyError::fixed("ERR Number of members must be a positive integer");

    // Whether the destination must have a member (XX) or must lack it (NX).
    let mut must_exist = None;
    let mut members = None;
    let mut words = Cursor::new(ctx.args, 3);
    while let Some(word) = words.take_next() {
        if is(word, "members") && members.is_none() {
            let count = int(words.need()?).ok().and_then(|count| usize::try_from(count).ok());
            members = Some(words.take_slice(count.filter(|count| *count > 0).ok_or(BAD_COUNT)?)?);
        } else if (is(word, "nx") || is(word, "xx")) && must_exist.is_none() {
            must_exist = Some(is(word, "xx"));
        } else {
            return Err(outcome::SYNTAX);
        }
    }
    let members = members.ok_or(outcome::SYNTAX)?;

    transfer(ctx, |source, target| {
        let mut seen = std::collections::BTreeSet::new();
        let is_in_target = |member| target.is_some_and(|set| set.score(member).is_some());
        let allowed = members.iter().filter(|member| {
            must_exist.is_none_or(|wanted| is_in_target(member) == wanted) && seen.insert(**member)
        });
        Ok(allowed.filter_map(|member| Some((member.to_vec(), source.score(member)?))).collect())
    })
}

/// Moves the members that `choose` returns for the source and the destination, and writes the reply.
fn transfer(
    ctx: &mut Ctx<'_>,
    choose: impl FnOnce(ZsetRef<'_>, Option<ZsetRef<'_>>) -> Result<Chosen>,
) -> Result {
    let (source, target) = (ctx.key(1), ctx.key(2));
    let data = &mut ctx.data;

    // Without a source, the destination's type does not matter.
    let mut chosen = Chosen::new();
    if peek(data, source)?.is_some() && source.name != target.name {
        peek(data, target)?;
        if let Some(from) = data.view(source).map(as_zset).transpose()? {
            chosen = choose(from, data.view(target).map(as_zset).transpose()?)?;
        }
    }
    if chosen.is_empty() {
        ctx.reply.null_array();
        return Ok(());
    }

    // The destination gets the members first, and the log gets them twice.
    let copies = if data.env.log.is_on() { 3 } else { 1 };
    super::store::reserve(copies, chosen.iter().map(|(member, _)| &member[..]))?;
    edit(data, target, true, |zset, limits, _| {
        for (member, score) in &chosen {
            zset.put_with(member, |_| Some(*score), limits);
        }
        Ok(())
    })?;
    data.changed_by(chosen.len(), target, Class::Zset, "zadd");

    let emptied = edit(data, source, false, |zset, _, _| {
        for (member, _) in &chosen {
            zset.remove(member);
        }
        Ok(())
    })?;
    if let Some(((), left)) = emptied {
        removed(data, source, chosen.len(), "zrem", left);
    }
    log(data, source, target, &chosen);

    ctx.reply.array(chosen.len());
    for (member, score) in &chosen {
        ctx.reply.array(2);
        ctx.reply.bulk(member);
        ctx.reply.double(*score);
    }
    Ok(())
}

fn log(data: &mut Data<'_>, source: Key<'_>, target: Key<'_>, moved: &Chosen) {
    if !data.env.log.is_on() {
        return;
    }
    for some in moved.chunks(LOGGED_AT_ONCE) {
        let text = |(_, score): &(_, f64)| format_f64(*score, &mut [0; F64_TEXT_MAX]).to_vec();
        let scores = Vec::from_iter(some.iter().map(text));

        let mut add: Vec<&[u8]> = vec![b"ZADD", target.name];
        let mut remove: Vec<&[u8]> = vec![b"ZREM", source.name];
        for ((member, _), score) in some.iter().zip(&scores) {
            add.extend([&score[..], member]);
            remove.push(member);
        }
        data.effect(add.iter());
        data.effect(remove.iter());
    }
}
