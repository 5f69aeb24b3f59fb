//! SORT and SORT_RO: the elements of a list, a set or a sorted set in order, with weights and values from
//! other keys.
//!
//! Elements are copied out first, since looking up other keys may delete expired ones. Only indices
//! are sorted. LIMIT selects its range first, so a short result costs O(n). Elements that compare
//! equal keep their order.
//!
//! Locking: patterns name undeclared keys, and the spec is flagged accordingly. Such a command
//! takes all locks if its key specs find more than one key. The specs therefore include the
//! arguments after BY, GET and STORE, and a plain SORT takes one lock.
//!
//! STORE is logged as the resulting list, because pattern lookups may depend on the time. A set
//! that is not to be sorted is sorted by bytes when it is stored or read by a transaction or
//! script, as documented: its own order is not deterministic.
//!
//! Source: documentation of SORT of Redis 7.2; texts and order of checks as redis-server 7.0.15.

use std::ops::Range;

use ochre_base::compat::Compat;
use ochre_base::num::parse_f64;
use ochre_base::token;
use ochre_command::args::{Cursor, is};
use ochre_command::data::Class;
use ochre_command::outcome::{self, ReplyError, Result, WRONG_TYPE};
use ochre_command::spec::{
    Begin, Categories, CommandSpec, Find, Flags, Group, KeyFlags, KeySpec, Preview,
};
use ochre_command::{Ctx, Key};
use ochre_keyspace::db::NewValue;
use ochre_types::list::List;
use ochre_types::packed::Entry;
use ochre_types::value::Value;
use ochre_types::zset::Order;

mod order;
mod pattern;
#[cfg(test)]
mod tests;

use order::{Elements, part};
use pattern::Pattern;

const READS: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
const CATEGORIES: Categories = Categories::LIST
    .union(Categories::SET)
    .union(Categories::SORTEDSET)
    .union(Categories::DANGEROUS);
const COST: &str = "O(N+M*log(M)) where N is the number of elements and M that of the returned \
                    ones; O(N) when they are not sorted.";
const PATTERN: KeyFlags = READS.union(KeyFlags::INCOMPLETE).union(KeyFlags::PATTERN);
const BY: KeySpec = behind("BY", PATTERN);
const GET: KeySpec = behind("GET", PATTERN);

/// A key spec for the argument after a keyword.
const fn behind(word: &'static str, flags: KeyFlags) -> KeySpec {
    let find = Find::Range { last: 0, step: 1, limit: 0 };
    KeySpec { begin: Begin::Keyword(word, 2), find, flags }
}

/// The key spec for STORE. The last occurrence wins, so the search starts at the end, as in Redis.
const STORE: KeySpec =
    KeySpec { begin: Begin::Keyword("STORE", -2), ..behind("", KeyFlags::REPLACES) };

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] = &[
    CommandSpec::new(
        "sort",
        -2,
        Flags::WRITE.union(Flags::DENYOOM).union(Flags::MOVABLEKEYS).union(Flags::ALL_KEYS),
        Group::Generic,
        sort,
    )
    .keys(&[KeySpec::one(1, READS), BY, GET, STORE])
    .also(CATEGORIES)
    .estimate(visited)
    .docs(
        "1.0.0",
        "Sorts the elements of a list, set or sorted set, and returns or stores them.",
        COST,
        "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] \
         [ALPHA] [STORE destination]",
    ),
    CommandSpec::new(
        "sort_ro",
        -2,
        Flags::READONLY.union(Flags::MOVABLEKEYS).union(Flags::ALL_KEYS),
        Group::Generic,
        sort_ro,
    )
    .keys(&[KeySpec::one(1, READS), BY, GET])
    .also(CATEGORIES)
    .estimate(visited)
    .docs(
        "7.0.0",
        "Sorts the elements of a list, a set or a sorted set.",
        COST,
        "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] \
         [ALPHA]",
    ),
];

/// Maximum elements per logged RPUSH.
const LOGGED_AT_ONCE: usize = 512;

/// A parsed SORT command.
#[derive(Debug)]
struct Query<'a> {
    by: Option<Pattern<'a>>,
    /// Sorting is skipped because a BY pattern has no `*`.
    keeps_order: bool,
    gets: Vec<Pattern<'a>>,
    descending: bool,
    alpha: bool,
    /// The number of elements that LIMIT skips.
    offset: i64,
    /// The number of elements that LIMIT selects; negative for all.
    count: i64,
    target: Option<&'a [u8]>,
}

impl<'a> Query<'a> {
    fn parse(args: &'a [&'a [u8]], may_store: bool) -> Result<Self> {
        let mut query = Self {
            by: None,
            keeps_order: false,
            gets: Vec::new(),
            descending: false,
            alpha: false,
            offset: 0,
            count: -1,
            target: None,
        };

        let mut cursor = Cursor::new(args, 2);
        while let Some(word) = cursor.take_next() {
            if is(word, "asc") {
                query.descending = false;
            } else if is(word, "desc") {
                query.descending = true;
            } else if is(word, "alpha") {
                query.alpha = true;
            } else if is(word, "limit") && cursor.left() >= 2 {
                query.offset = cursor.need_int()?;
                query.count = cursor.need_int()?;
            } else if is(word, "store") && may_store {
                query.target = Some(cursor.need()?);
            } else if is(word, "by") {
                let by = Pattern::parse(cursor.need()?);
                query.keeps_order |= matches!(by, Pattern::Nothing | Pattern::Element);
                query.by = Some(by);
            } else if is(word, "get") {
                query.gets.push(Pattern::parse(cursor.need()?));
            } else {
                return Err(outcome::SYNTAX);
            }
        }

        // The destination must be the key that was checked and locked. Reject a later pattern
        // "store" that the key search mistakes for the keyword.
        let keyword = (2..args.len().saturating_sub(1)).rev().find(|at| is(args[*at], "store"));
        if query.target.is_some() && query.target != keyword.map(|at| args[at + 1]) {
            return Err(outcome::SYNTAX);
        }
        Ok(query)
    }

    /// The part of an ordered collection that must be loaded. Afterwards, LIMIT counts from its start.
    fn take_part(&mut self, len: usize) -> Range<usize> {
        if self.keeps_order {
            part(len, std::mem::take(&mut self.offset), self.count)
        } else {
            0..len
        }
    }
}

/// The number of elements that a call without sorting will visit.
fn visited(call: &Preview<'_>) -> Option<usize> {
    let query = Query::parse(call.args, false).ok()?;
    let is_ordered = query.keeps_order && call.value()?.set().is_none();
    if !is_ordered {
        return None;
    }

    let count = usize::try_from(query.count).ok()?;
    Some(count.saturating_mul(1 + query.gets.len()))
}

fn sort(ctx: &mut Ctx<'_>) -> Result {
    run(ctx, true)
}

fn sort_ro(ctx: &mut Ctx<'_>) -> Result {
    run(ctx, false)
}

fn run(ctx: &mut Ctx<'_>, may_store: bool) -> Result {
    let mut query = Query::parse(ctx.args, may_store)?;
    let key = ctx.key(1);
    let (elements, is_set) = load(ctx, key, &mut query)?;

    // A set has no defined order, but a stored result or a script must be deterministic.
    if is_set && query.keeps_order && (query.target.is_some() || !ctx.may_block) {
        query.by = None;
        query.alpha = true;
        query.keeps_order = false;
    }

    token::check()?;
    let range = part(elements.len(), query.offset, query.count);
    let chosen = if query.keeps_order {
        range.map(|at| at as u32).collect()
    } else {
        sort_elements(ctx, &query, &elements, range)?
    };

    match query.target {
        Some(target) => store(ctx, &query, elements, &chosen, target),
        // The row of SORT says that it writes, but this call does not.
        None => token::stoppable(|| answer(ctx, &query, &elements, &chosen))?,
    }
}

/// Returns the indexes of the elements whose ranks are in `range`, in the query's order.
fn sort_elements(
    ctx: &mut Ctx<'_>,
    query: &Query<'_>,
    elements: &Elements,
    range: Range<usize>,
) -> Result<Vec<u32>> {
    const BAD_WEIGHT: ReplyError =
        ReplyError::fixed("ERR One or more scores can't be converted into double");

    // Newer servers refuse an empty weight and leading blanks, but an older primary has accepted them.
    let is_strict = ctx.data.env.compat >= Compat::Redis8 && !ctx.data.env.is_replayed;
    let weight = |text: &[u8]| if is_strict { parse_f64(text) } else { order::weight(text) };

    let order = if query.descending { Order::Descending } else { Order::Ascending };
    Ok(match (&query.by, query.alpha) {
        (None, true) => elements.by_bytes(range, order),
        (None, false) => {
            let weights = elements.iter().map(weight).collect::<Option<Vec<f64>>>();
            elements.by_weight(&weights.ok_or(BAD_WEIGHT)?, range, order)
        }
        (Some(by), true) => {
            let texts = order::Texts::load(elements, |element, out| {
                by.append(&mut ctx.data, element, out)
            })?;
            elements.by_texts(&texts, range, order)
        }
        (Some(by), false) => {
            let mut text = Vec::new();
            let mut weights = Vec::with_capacity(elements.len());
            for element in elements.iter() {
                token::check()?;
                text.clear();
                let found = by.append(&mut ctx.data, element, &mut text)?;
                let weight = if found { weight(&text) } else { Some(0.0) };
                weights.push(weight.ok_or(BAD_WEIGHT)?);
            }
            elements.by_weight(&weights, range, order)
        }
    })
}

/// Copies the elements that the query needs. Also returns whether the collection is a set.
fn load(ctx: &mut Ctx<'_>, key: Key<'_>, query: &mut Query<'_>) -> Result<(Elements, bool)> {
    let backwards = query.keeps_order && query.descending;
    let now = crate::subkey::now_ms(ctx);
    let Some(stored) = ctx.data.stored(key) else {
        return Ok((Elements::default(), false));
    };

    if let Ok(list) = crate::list::list_view(stored) {
        let part = query.take_part(list.len());
        let elements = Elements::collect(|push| {
            let push = |entry: Entry<'_>| push(entry.text(&mut [0; 20]));
            if backwards {
                list.range_rev(list.len().saturating_sub(part.start + 1), part.len())
                    .for_each(push);
            } else {
                list.range(part.start, part.len()).for_each(push);
            }
        })?;
        return Ok((elements, false));
    }

    if let Ok(set) = crate::set::set_view(stored, now) {
        let elements =
            Elements::collect(|push| set.iter().for_each(|entry| push(entry.text(&mut [0; 20]))))?;
        return Ok((elements, true));
    }

    let zset = crate::geo::as_zset(stored).map_err(|_| WRONG_TYPE)?;
    let order = if backwards { Order::Descending } else { Order::Ascending };
    let part = query.take_part(zset.len());
    let ranks = if backwards { zset.len() - part.end..zset.len() - part.start } else { part };
    let elements = Elements::collect(|push| {
        zset.iter_span(ranks.clone(), order).for_each(|entry| push(entry.member));
    })?;
    Ok((elements, false))
}

fn answer(ctx: &mut Ctx<'_>, query: &Query<'_>, elements: &Elements, chosen: &[u32]) -> Result {
    ctx.reply.array(chosen.len() * query.gets.len().max(1));
    let mut value = Vec::new();
    for &at in chosen {
        let element = elements.at(at);
        if query.gets.is_empty() {
            ctx.reply.bulk(element);
        }
        for get in &query.gets {
            if ctx.reply.is_full() {
                return Ok(());
            }
            value.clear();
            if get.append(&mut ctx.data, element, &mut value)? {
                ctx.reply.bulk(&value);
            } else {
                ctx.reply.null();
            }
        }
    }
    Ok(())
}

/// Stores the result at `target` and replies with its length. Missing values become empty strings.
fn store(
    ctx: &mut Ctx<'_>,
    query: &Query<'_>,
    elements: Elements,
    chosen: &[u32],
    target: &[u8],
) -> Result {
    let page = ctx.data.env.limits.list_page();
    let mut list = List::new();
    let mut value = Vec::new();
    for &at in chosen {
        let element = elements.at(at);
        if query.gets.is_empty() {
            token::check()?;
            list.push_back(page, element);
        }
        for get in &query.gets {
            token::check()?;
            value.clear();
            get.append(&mut ctx.data, element, &mut value)?;
            list.push_back(page, &value);
        }
    }

    // The log's buffer takes the list's size, and as much again while it grows.
    drop(elements);
    token::reserve(if ctx.data.env.log.is_on() { 2 * list.heap_bytes() } else { 0 })?;

    let target = Key::new(target);
    let len = list.len();
    let entry_ref = ctx.data.find(target);
    if len > 0 {
        log(ctx, target, entry_ref.is_some(), &list);
        ctx.data.overwrite(target, entry_ref, NewValue::Whole(Value::List(list)), None);
        ctx.data.changed_by(len, target, Class::List, "sortstore");
    } else if ctx.data.delete(target) {
        ctx.data.changed(target, Class::Generic, "del");
        ctx.data.effect([b"DEL", target.name].into_iter());
    }

    ctx.reply.integer(len as i64);
    Ok(())
}

fn log(ctx: &mut Ctx<'_>, target: Key<'_>, exists: bool, list: &List) {
    if !ctx.data.env.log.is_on() {
        ctx.data.no_effect();
        return;
    }
    if exists {
        ctx.data.effect([b"DEL", target.name].into_iter());
    }

    let mut entries = list.iter().peekable();
    while entries.peek().is_some() {
        let some = Vec::from_iter(entries.by_ref().take(LOGGED_AT_ONCE).map(Entry::to_vec));
        let mut args: Vec<&[u8]> = vec![b"RPUSH", target.name];
        args.extend(some.iter().map(Vec::as_slice));
        ctx.data.effect(args.into_iter());
    }
    crate::bless::log_again(&mut ctx.data, target);
}
