//! FT.SPELLCHECK with its dictionaries, and FT.TAGVALS: commands on the terms of an index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ochre_base::token;
use ochre_command::outcome::Result;
use ochre_command::spec::{Categories, CommandSpec, Flags};
use ochre_command::{Ctx, Cursor, Reply};

use super::options::QueryOptions;
use super::{
    SINCE, UNKNOWN, catalog_read_spec, catalog_write_spec, changed, find, query_spec, service,
};
use crate::fuzzy::Distance;
use crate::hidden::Hidden;
use crate::index::Index;
use crate::parts;
use crate::parts::change::{self, Kind};
use crate::query::Clause;
use crate::schema::FieldMask;
use crate::text;
use crate::words::{Words, error, keyword, shown};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    query_spec("ft.spellcheck", -3, |ctx| parts::query(ctx, check)).docs(
        SINCE,
        "Suggests spelling corrections for query terms that are not in the index.",
        "O(N) in the number of terms that begin like a word of the query",
        "index query [DISTANCE distance] [TERMS <INCLUDE | EXCLUDE> dictionary] [DIALECT dialect]",
    ),
    query_spec("ft.tagvals", 3, |ctx| parts::query(ctx, tags))
        .also(Categories::DANGEROUS.union(Categories::READ).union(Categories::SLOW))
        .docs(SINCE, "Lists the distinct values of a tag field.", "O(N)", "index field"),
    catalog_write_spec("ft.dictadd", -3, |ctx| change::run(ctx, Kind::Dictionary, add_terms))
        .with(Flags::DENYOOM)
        .docs(SINCE, "Adds words to a dictionary.", "O(N)", "dictionary term [term ...]"),
    catalog_write_spec("ft.dictdel", -3, |ctx| change::run(ctx, Kind::Dictionary, remove_terms))
        .docs(SINCE, "Removes words from a dictionary.", "O(N)", "dictionary term [term ...]"),
    catalog_read_spec("ft.dictdump", 2, dump).docs(
        SINCE,
        "Lists the words of a dictionary.",
        "O(N)",
        "dictionary",
    ),
];

/// Maximum number of unknown words corrected per query.
const CORRECTED_MAX: usize = 64;

type Dictionary = BTreeSet<Vec<u8>>;

pub(crate) fn add_terms(ctx: &mut Ctx<'_>) -> Result {
    edit(ctx, |terms, term| terms.insert(term.to_vec()))
}

pub(crate) fn remove_terms(ctx: &mut Ctx<'_>) -> Result {
    edit(ctx, |terms, term| terms.remove(term))
}

fn edit(ctx: &mut Ctx<'_>, change: fn(&mut Dictionary, &[u8]) -> bool) -> Result {
    let name = ctx.arg(1);
    let terms = &ctx.args[2..];
    let count = service(ctx)?.change(|catalog| {
        let dictionary = Arc::make_mut(catalog.dictionaries.entry(name.to_vec()).or_default());
        let mut count = 0_usize;
        for term in terms {
            if change(dictionary, term) {
                count += 1;
            }
        }
        catalog.dictionaries.retain(|_, dictionary| !dictionary.is_empty());
        count
    });
    if count > 0 {
        changed(ctx);
        ctx.data.effect(ctx.args.iter());
    }
    ctx.reply.integer(count as i64);
    Ok(())
}

fn dump(ctx: &mut Ctx<'_>) -> Result {
    let terms = service(ctx)?.catalog().dictionaries.get(ctx.arg(1)).cloned().unwrap_or_default();
    ctx.reply.set(terms.len());
    for term in terms.iter() {
        ctx.reply.bulk(term);
    }
    Ok(())
}

fn tags(ctx: &mut Ctx<'_>) -> Result {
    let index = find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?;
    let at = index.schema().position(ctx.arg(2)).ok_or_else(|| error!("No such field"))?;

    let parts = parts::of_all(ctx, &index, |ctx| {
        service(ctx)?.refresh(&mut ctx.data, &index, &ctx.args[2..]);
        let contents = index.read();
        let hidden = Hidden::of(&contents, ctx.data.part());

        let tags = contents.columns[at].tags.as_ref().ok_or_else(|| error!("Not a tag field"))?;
        let visible = tags.terms_from(&[]).filter(|(_, it)| hidden.visible_with(it, None, 1) > 0);
        Ok(Vec::from_iter(visible.map(|(_, tag)| Arc::clone(&tag.text))))
    })?;
    let Some(parts) = parts else { return Ok(()) };

    let tags = BTreeSet::from_iter(parts.into_iter().flatten());
    ctx.reply.set(tags.len());
    for tag in tags {
        ctx.reply.bulk(tag);
    }
    Ok(())
}

fn check(ctx: &mut Ctx<'_>) -> Result {
    let search = service(ctx)?;
    let index = find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?;
    let catalog = search.catalog();

    let mut options = QueryOptions::new(ctx);
    let mut args = Cursor::new(ctx.args, 3);
    let mut distance = 1;
    let mut included = Vec::new();
    let mut excluded = Vec::new();
    while let Some(word) = args.take_next() {
        match &*keyword(word) {
            "DISTANCE" => {
                let given =
                    args.count("DISTANCE").ok().filter(|distance| (1..=4).contains(distance));
                distance = given.ok_or_else(|| {
                    error!("bad distance given, distance must be a natural number between 1 to 4")
                })?;
            }
            "TERMS" => {
                let list = match &*keyword(args.word("TERMS")?) {
                    "INCLUDE" => &mut included,
                    "EXCLUDE" => &mut excluded,
                    _ => return Err(error!("bad format, exclude/include operation was not given")),
                };
                let name = args.word("TERMS")?;
                let found = catalog.dictionaries.get(name);
                list.push(&**found.ok_or_else(|| error!("Dict does not exist: {}", shown(name)))?);
            }
            _ => options.parse(word, &mut args, 3)?,
        }
    }

    // Only the words as written are checked, not their stems or synonyms.
    options.is_verbatim = true;
    let query = options.query(&index, ctx.arg(2))?;
    let mut words = Vec::new();
    query.root.each_wanted(&mut |clause| {
        if let Clause::Term { text, fields, .. } = clause {
            words.push((&text[..], *fields));
        }
    });

    words
        .retain(|(word, _)| !excluded.iter().any(|terms| near_in(terms, word, 0).next().is_some()));

    let parts = parts::of_all(ctx, &index, |ctx| look_up(ctx, &index, &words, distance))?;
    let Some(parts) = parts else { return Ok(()) };

    let documents = parts.iter().map(|(documents, _)| documents).sum();
    let unknown = words.iter().enumerate().filter_map(|(at, (word, _))| {
        let lists: Option<Vec<_>> =
            parts.iter().map(|(_, lists)| lists.get(at)?.as_ref()).collect();
        Some((*word, lists?))
    });
    let words = Vec::from_iter(unknown.take(CORRECTED_MAX));

    if ctx.reply.is_resp3() {
        ctx.reply.map(1);
        ctx.reply.status("results");
        ctx.reply.map(words.len());
    } else {
        ctx.reply.array(words.len());
    }

    for (word, lists) in words {
        token::check()?;
        let known = lists.into_iter().flatten().map(|(term, count)| (&term[..], *count));
        let added =
            included.iter().flat_map(|terms| near_in(terms, word, distance)).map(|term| (term, 0));
        write_corrections(&mut ctx.reply, word, &rank(known.chain(added), documents));
    }
    Ok(())
}

/// The terms near a word, each with its number of documents; `None` if the index has the word itself.
type Near = Option<Vec<(Arc<[u8]>, usize)>>;

/// This node's number of documents, and the terms within `distance` edits of each word.
fn look_up(
    ctx: &mut Ctx<'_>,
    index: &Index,
    words: &[(&[u8], FieldMask)],
    distance: usize,
) -> Result<(usize, Vec<Near>)> {
    service(ctx)?.refresh(&mut ctx.data, index, &ctx.args[2..]);
    let contents = index.read();
    let hidden = Hidden::of(&contents, ctx.data.part());

    // Other nodes may know the words that a part lacks, so it cannot stop early.
    let mut room = if ctx.data.part().is_some() { usize::MAX } else { CORRECTED_MAX };
    let mut lists = Vec::new();
    for (word, fields) in words {
        token::spend(10)?;
        let count = |term| hidden.visible_with(term, contents.restriction(*fields), usize::MAX);
        if room == 0 || contents.words.get(word).is_some_and(|term| count(term) > 0) {
            lists.push(None);
            continue;
        }

        let from = |start: &[u8]| contents.words.terms_from(start);
        let near = Distance::new(word, distance).search(|edits| edits.whole, from);
        let near = near.map(|(term, _)| (Arc::clone(&term.text), count(term)));
        lists.push(Some(near.filter(|(text, count)| text::is_word(text) && *count > 0).collect()));
        room -= 1;
    }
    Ok((contents.len() - hidden.count, lists))
}

/// Each term once, with the share of the documents that have it. The best comes first.
fn rank<'a>(
    counts: impl Iterator<Item = (&'a [u8], usize)>,
    documents: usize,
) -> Vec<(&'a [u8], f64)> {
    let mut sums = BTreeMap::<_, usize>::new();
    for (term, count) in counts {
        *sums.entry(term).or_default() += count;
    }

    let near = sums.into_iter().map(|(term, count)| (term, count as f64 / documents.max(1) as f64));
    let mut near = Vec::from_iter(near);
    near.sort_by(|a, b| b.1.total_cmp(&a.1));
    near
}

/// The terms of a dictionary within `distance` edits of a word, whatever their case. O(all terms).
fn near_in<'a>(
    terms: &'a Dictionary,
    word: &[u8],
    distance: usize,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let mut distance = Distance::new(word, distance);
    let terms = terms.iter().map(Vec::as_slice).take_while(|it| token::should_continue(it.len()));
    terms.filter(move |term| distance.to(&text::lower(term)).whole.is_some())
}

fn write_corrections(reply: &mut Reply<'_>, word: &[u8], near: &[(&[u8], f64)]) {
    if !reply.is_resp3() {
        reply.array(3);
        reply.status("TERM");
    }
    reply.bulk(word);
    reply.array(near.len());
    for (term, share) in near {
        if reply.is_resp3() {
            reply.map(1);
            reply.bulk(term);
            reply.double(*share);
        } else {
            reply.array(2);
            reply.double(*share);
            reply.bulk(term);
        }
    }
}
