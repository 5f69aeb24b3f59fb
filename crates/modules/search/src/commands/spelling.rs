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
use crate::contents::Contents;
use crate::dictionary::Term;
use crate::fuzzy::Distance;
use crate::hidden::Hidden;
use crate::query::Clause;
use crate::schema::FieldMask;
use crate::text;
use crate::words::{Words, error, keyword, shown};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    query_spec("ft.spellcheck", -3, check).docs(
        SINCE,
        "Suggests spelling corrections for query terms that are not in the index.",
        "O(N) in the number of terms that begin like a word of the query",
        "index query [DISTANCE distance] [TERMS <INCLUDE | EXCLUDE> dictionary] [DIALECT dialect]",
    ),
    query_spec("ft.tagvals", 3, tags)
        .also(Categories::DANGEROUS.union(Categories::READ).union(Categories::SLOW))
        .docs(SINCE, "Lists the distinct values of a tag field.", "O(N)", "index field"),
    catalog_write_spec("ft.dictadd", -3, |ctx| {
        edit(ctx, |terms, term| terms.insert(term.to_vec()))
    })
    .with(Flags::DENYOOM)
    .docs(SINCE, "Adds words to a dictionary.", "O(N)", "dictionary term [term ...]"),
    catalog_write_spec("ft.dictdel", -3, |ctx| edit(ctx, |terms, term| terms.remove(term))).docs(
        SINCE,
        "Removes words from a dictionary.",
        "O(N)",
        "dictionary term [term ...]",
    ),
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
    service(ctx)?.refresh(&mut ctx.data, &index, &ctx.args[2..]);
    let contents = index.read();
    let tags = contents.columns[at].tags.as_ref().ok_or_else(|| error!("Not a tag field"))?;
    let hidden = Hidden::of(&contents);
    let tags =
        Vec::from_iter(tags.terms_from(&[]).filter(|(_, it)| hidden.visible_with(it, None, 1) > 0));
    ctx.reply.set(tags.len());
    for (tag, _) in tags {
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

    search.refresh(&mut ctx.data, &index, &ctx.args[2..]);
    let contents = index.read();
    let hidden = Hidden::of(&contents);
    words.retain(|(word, fields)| {
        token::should_continue(10 + excluded.len())
            && contents
                .words
                .get(word)
                .is_none_or(|it| share(&contents, &hidden, it, *fields) == 0.0)
            && !excluded.iter().any(|terms| near_in(terms, word, 0).next().is_some())
    });
    words.truncate(CORRECTED_MAX);

    if ctx.reply.is_resp3() {
        ctx.reply.map(1);
        ctx.reply.status("results");
        ctx.reply.map(words.len());
    } else {
        ctx.reply.array(words.len());
    }

    for (word, fields) in words {
        token::check()?;
        let near = corrections(&contents, &hidden, &included, word, fields, distance);
        write_corrections(&mut ctx.reply, word, &near);
    }
    Ok(())
}

/// The terms within `distance` edits of `word`, with their scores, best first.
fn corrections<'a>(
    contents: &'a Contents,
    hidden: &Hidden,
    included: &[&'a BTreeSet<Vec<u8>>],
    word: &[u8],
    fields: FieldMask,
    distance: usize,
) -> Vec<(&'a [u8], f64)> {
    let near_word = || Distance::new(word, distance);
    let from = |start: &[u8]| contents.words.terms_from(start);
    let known = near_word().search(|edits| edits.whole, from).map(|(term, _)| term);
    let known = known.filter(|term| text::is_word(&term.text));
    let known = known.map(|term| (&*term.text, share(contents, hidden, term, fields)));
    let mut near = BTreeMap::from_iter(known.filter(|(_, share)| *share > 0.0));

    for term in included.iter().flat_map(|terms| near_in(terms, word, distance)) {
        near.entry(term).or_insert(0.0);
    }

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

/// The share of the documents that have a term in one of these fields.
fn share(contents: &Contents, hidden: &Hidden, term: &Term, fields: FieldMask) -> f64 {
    let count = hidden.visible_with(term, contents.restriction(fields), usize::MAX);
    count as f64 / (contents.len() - hidden.count).max(1) as f64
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
