//! Replaces a node's catalog by one that it has received.
//!
//! The ordinary handlers make each difference, and log it. So replicas, the AOF and snapshots need nothing
//! new but the revisions. An index keeps its contents if it has only grown. **No key is ever deleted.**

use ochre_command::spec::Handler;
use ochre_command::{Ctx, Result};

use super::run_nested;
use crate::catalog::{Catalog, Revisions};
use crate::commands::definitions::{self, Repeated::Passes};
use crate::commands::{service, spelling};
use crate::index::Index;
use crate::schema::NEXT_FIELD;

/// Makes this node's definitions equal to `new`.
pub(super) fn adopt(ctx: &mut Ctx<'_>, new: &Catalog) -> Result {
    let search = service(ctx)?;
    let old = search.catalog();
    // The coordinator's client may have selected another database.
    ctx.data.db = 0;

    for (alias, _) in
        old.aliases.iter().filter(|(alias, name)| new.aliases.get(*alias) != Some(name))
    {
        run(ctx, &[b"FT.ALIASDEL", alias], |ctx| definitions::remove_alias(ctx, Passes))?;
    }
    for (name, index) in &old.indexes {
        if !new.indexes.get(name).is_some_and(|wanted| can_grow_into(index, wanted)) {
            search.drop_index(&mut ctx.data, index, false)?;
        }
    }

    for wanted in new.indexes.values() {
        grow_into(ctx, wanted)?;
    }
    for (alias, name) in &new.aliases {
        if !search.catalog().aliases.contains_key(alias) {
            run(ctx, &[b"FT.ALIASUPDATE", alias, name], definitions::set_alias)?;
        }
    }

    edit_dictionaries(ctx, &old, new, b"FT.DICTDEL", spelling::remove_terms)?;
    edit_dictionaries(ctx, new, &old, b"FT.DICTADD", spelling::add_terms)?;
    set_revisions(ctx, &new.revisions())
}

/// Sets the revisions of the catalog and its indexes, and logs them.
pub(super) fn set_revisions(ctx: &mut Ctx<'_>, revisions: &Revisions) -> Result {
    service(ctx)?.change(|catalog| catalog.set_revisions(revisions));
    ctx.data.effect(revisions.as_command().iter());
    ctx.data.work.counts.dirty += 1;
    Ok(())
}

fn run(ctx: &mut Ctx<'_>, args: &[&[u8]], handler: Handler) -> Result {
    run_nested(ctx, args, ctx.data.env, handler).map(drop)
}

/// Whether FT.ALTER and FT.SYNUPDATE lead from one index to the other.
fn can_grow_into(index: &Index, wanted: &Index) -> bool {
    let old = index.definition();
    let new = wanted.definition();
    let is_kept = |(term, groups): (_, &Vec<_>)| {
        new.synonyms.get::<Vec<u8>>(term).is_some_and(|it| it.starts_with(groups))
    };

    old.created == new.created
        && new.schema.words.starts_with(&old.schema.words)
        && old.synonyms.iter().all(is_kept)
}

/// Creates an index if it is absent, and adds the fields and synonyms that it lacks.
fn grow_into(ctx: &mut Ctx<'_>, wanted: &Index) -> Result {
    let search = service(ctx)?;
    let name = &wanted.name[..];
    let schema = wanted.schema();
    let present = search.catalog().indexes.get(name).map(|index| index.definition());

    let known = present.as_ref().map_or(0, |it| it.schema.words.len());
    let words = Vec::from_iter(schema.words[known..].iter().map(Vec::as_slice));
    let mut pieces = words.split(|word| *word == NEXT_FIELD).filter(|piece| !piece.is_empty());
    if present.is_none() {
        let args = [&[b"FT.CREATE", name], pieces.next().unwrap_or_default()].concat();
        run(ctx, &args, |ctx| definitions::create(ctx, Passes))?;
    }
    for fields in pieces {
        let args = [&[b"FT.ALTER", name, b"SCHEMA", b"ADD"], fields].concat();
        run(ctx, &args, |ctx| definitions::alter(ctx, Passes))?;
    }

    for (term, groups) in wanted.synonyms().iter() {
        let known = present.as_ref().and_then(|it| it.synonyms.get(term)).map_or(0, Vec::len);
        for group in &groups[known..] {
            // The option has no effect here. It keeps a term with its name from being taken for it.
            let args: [&[u8]; _] = [b"FT.SYNUPDATE", name, group, b"SKIPINITIALSCAN", term];
            run(ctx, &args, definitions::add_synonyms)?;
        }
    }
    Ok(())
}

/// Runs a command with the terms of each dictionary that one catalog has, and the other lacks.
fn edit_dictionaries(
    ctx: &mut Ctx<'_>,
    having: &Catalog,
    lacking: &Catalog,
    command: &[u8],
    handler: Handler,
) -> Result {
    for (name, terms) in &having.dictionaries {
        let others = lacking.dictionaries.get(name).cloned().unwrap_or_default();
        let terms = Vec::from_iter(terms.difference(&others).map(Vec::as_slice));
        if !terms.is_empty() {
            run(ctx, &[&[command, name], &terms[..]].concat(), handler)?;
        }
    }
    Ok(())
}
