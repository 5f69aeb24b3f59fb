//! Commands that create, change and drop indexes, aliases and synonyms.
//!
//! They hold all shards, so a snapshot has a definition exactly if it has the log up to its command.
//! They are logged under the names that RediSearch logs, which do not fail if they are repeated.

use std::sync::Arc;

use ochre_command::args::is;
use ochre_command::module::Service;
use ochre_command::outcome::{ReplyError, Result};
use ochre_command::spec::{Categories, CommandSpec, Flags};
use ochre_command::{Ctx, Cursor};

use super::{
    NO_RIGHT, SINCE, UNKNOWN, catalog_read_spec, catalog_write_spec, changed, check_rights, find,
    peek, service,
};
use crate::catalog::Revisions;
use crate::index::Index;
use crate::parts::change::{Kind, run as change};
use crate::schema::{Schema, SchemaError};
use crate::text;
use crate::words::{error, shown};

const GROWS: Flags = Flags::DENYOOM;
const SCANS: &str = "O(1), and a scan of the keys in the background";
const DROPS: &str = "O(1), or O(N) if the documents are deleted";
const CREATE: &str = "index [ON <HASH | JSON>] [PREFIX count prefix [prefix ...]] [FILTER filter] \
    [LANGUAGE language] [TEMPORARY seconds] [STOPWORDS count word [word ...]] [SKIPINITIALSCAN] SCHEMA field [field ...]";
const ALTER: &str = "index [SKIPINITIALSCAN] SCHEMA ADD field [field ...]";
const REPEATABLE: &str = "An idempotent variant that replication uses. For internal use.";

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    catalog_write_spec("ft.create", -5, |ctx| {
        change(ctx, Kind::Create, |ctx| create(ctx, Repeated::Fails))
    })
    .with(GROWS)
    .docs(SINCE, "Creates a search index on hashes or JSON documents.", SCANS, CREATE),
    catalog_write_spec("ft._createifnx", -5, |ctx| {
        change(ctx, Kind::Create, |ctx| create(ctx, Repeated::Passes))
    })
    .with(GROWS)
    .docs(SINCE, REPEATABLE, SCANS, CREATE),
    catalog_write_spec("ft.alter", -5, |ctx| {
        change(ctx, Kind::Alter, |ctx| alter(ctx, Repeated::Fails))
    })
    .with(GROWS)
    .docs(SINCE, "Adds fields to the schema of an index.", SCANS, ALTER),
    catalog_write_spec("ft._alterifnx", -5, |ctx| {
        change(ctx, Kind::Alter, |ctx| alter(ctx, Repeated::Passes))
    })
    .with(GROWS)
    .docs(SINCE, REPEATABLE, SCANS, ALTER),
    drop_spec("ft.dropindex", |ctx| {
        change(ctx, Kind::Drop("dd"), |ctx| drop_index(ctx, Repeated::Fails, "dd"))
    })
    .docs(SINCE, "Drops an index. DD deletes its documents too.", DROPS, "index [DD]"),
    drop_spec("ft._dropindexifx", |ctx| {
        change(ctx, Kind::Drop("dd"), |ctx| drop_index(ctx, Repeated::Passes, "dd"))
    })
    .docs(SINCE, REPEATABLE, DROPS, "index [DD]"),
    drop_spec("ft.drop", |ctx| {
        change(ctx, Kind::Drop(""), |ctx| drop_index(ctx, Repeated::Fails, ""))
    })
    .docs(SINCE, "Drops an index, and deletes its documents.", DROPS, "index [KEEPDOCS]"),
    drop_spec("ft._dropifx", |ctx| {
        change(ctx, Kind::Drop(""), |ctx| drop_index(ctx, Repeated::Passes, ""))
    })
    .docs(SINCE, REPEATABLE, DROPS, "index [KEEPDOCS]"),
    catalog_write_spec("ft.aliasadd", 3, |ctx| {
        change(ctx, Kind::Alias, |ctx| add_alias(ctx, Repeated::Fails))
    })
    .with(GROWS)
    .docs(SINCE, "Creates an alias for an index.", "O(1)", "alias index"),
    catalog_write_spec("ft._aliasaddifnx", 3, |ctx| {
        change(ctx, Kind::Alias, |ctx| add_alias(ctx, Repeated::Passes))
    })
    .with(GROWS)
    .docs(SINCE, REPEATABLE, "O(1)", "alias index"),
    catalog_write_spec("ft.aliasupdate", 3, |ctx| change(ctx, Kind::Alias, set_alias))
        .with(GROWS)
        .docs(
            SINCE,
            "Points an alias to an index, and creates the alias if needed.",
            "O(1)",
            "alias index",
        ),
    catalog_write_spec("ft.aliasdel", 2, |ctx| {
        change(ctx, Kind::Alias, |ctx| remove_alias(ctx, Repeated::Fails))
    })
    .docs(SINCE, "Deletes an index alias.", "O(1)", "alias"),
    catalog_write_spec("ft._aliasdelifx", 2, |ctx| {
        change(ctx, Kind::Alias, |ctx| remove_alias(ctx, Repeated::Passes))
    })
    .docs(SINCE, REPEATABLE, "O(1)", "alias"),
    catalog_read_spec("ft.aliaslist", 2, list_aliases).docs(
        "8.10.0",
        "Lists the aliases of an index.",
        "O(N) where N is the number of aliases",
        "index",
    ),
    catalog_write_spec("ft.synupdate", -4, |ctx| change(ctx, Kind::Alter, add_synonyms))
        .with(GROWS)
        .docs(
            SINCE,
            "Adds terms to a synonym group.",
            SCANS,
            "index group [SKIPINITIALSCAN] term [term ...]",
        ),
    catalog_read_spec("ft.syndump", 2, list_synonyms).docs(
        SINCE,
        "Lists the synonym groups of each word.",
        "O(N)",
        "index",
    ),
    catalog_read_spec("ft.debug", 3, time_left)
        .also(Categories::ADMIN.union(Categories::DANGEROUS))
        .docs(
            SINCE,
            "Returns the time to live of a temporary index, in seconds.",
            "O(1)",
            "TTL index",
        ),
    catalog_read_spec("ft._list", -1, list).also(Categories::ADMIN.union(Categories::SLOW)).docs(
        SINCE,
        "Lists the search indexes.",
        "O(N)",
        "",
    ),
];

const fn drop_spec(name: &'static str, run: ochre_command::spec::Handler) -> CommandSpec {
    catalog_write_spec(name, -2, run)
        .also(Categories::DANGEROUS.union(Categories::WRITE).union(Categories::SLOW))
}

const INDEXES_MAX: usize = 1000;
/// With at most so many keys, a scan is over at once. All queries then wait for it, and see the change.
const AWAITED_KEYS_MAX: usize = 1000;

/// The outcome of a command whose change has already been made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeated {
    Fails,
    Passes,
}

impl Repeated {
    fn reply(self, ctx: &mut Ctx<'_>, error: ReplyError) -> Result {
        ctx.reply.ok();
        if self == Self::Passes { Ok(()) } else { Err(error) }
    }
}

/// Logs the command under another name, and replies.
fn log_and_reply(ctx: &mut Ctx<'_>, logged: &str, args: &[&[u8]]) -> Result {
    changed(ctx);
    ctx.data.effect([&[logged.as_bytes()], args].concat().into_iter());
    ctx.reply.ok();
    Ok(())
}

/// Indexes all keys again, by a definition that the caller then changes. Queries go on meanwhile.
/// With `skips_scan`, the change applies only to later writes.
fn prepare_change(ctx: &mut Ctx<'_>, index: &Index, skips_scan: bool) -> Result {
    if skips_scan && may_skip_scan(ctx) {
        // The earlier writes must not get the new definition, however late they are indexed.
        service(ctx)?.refresh_writes(&mut ctx.data, index);
        return Ok(());
    }

    let keys: usize = ctx.data.locked.each().map(|shard| shard.db(0).len()).sum();
    index.prepare_scan(keys <= AWAITED_KEYS_MAX);
    service(ctx)?.begin_scan(&mut ctx.data, index, false);
    Ok(())
}

pub(crate) fn create(ctx: &mut Ctx<'_>, repeated: Repeated) -> Result {
    let name = ctx.arg(1);
    let catalog = service(ctx)?.catalog();
    if ctx.db() != 0 {
        return Err(error!("Cannot create index on db != 0"));
    } else if catalog.aliases.contains_key(name) && !ctx.data.env.is_replayed {
        // The new index would get the queries that are meant for the alias.
        return Err(error!("Index name conflicts with an existing alias"));
    } else if catalog.indexes.contains_key(name) {
        return repeated.reply(ctx, error!("Index already exists"));
    } else if catalog.indexes.len() >= INDEXES_MAX && !ctx.data.env.is_replayed {
        return Err(error!("There are {INDEXES_MAX} indexes already"));
    }
    let schema = Schema::parse(&ctx.args[2..])?;
    check_rights(ctx, &schema)?;
    if schema.owns_documents() {
        check_deletion(ctx, &schema)?;
    }
    let skips_scan = schema.skips_scan && may_skip_scan(ctx);
    let index = Index::new(name, schema.into(), Arc::default(), ctx.data.env.shards.count());
    let search = service(ctx)?;
    search.change(|catalog| catalog.indexes.insert(name.to_vec(), Arc::clone(&index)));
    search.begin_scan(&mut ctx.data, &index, skips_scan);
    log_and_reply(ctx, "FT._CREATEIFNX", &ctx.args[1..])
}

/// FT.ALTER.
pub(crate) fn alter(ctx: &mut Ctx<'_>, repeated: Repeated) -> Result {
    let index = find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?;
    let mut args = Cursor::new(ctx.args, 2);
    let skips_scan = args.take("skipinitialscan");
    if !args.take("schema") {
        return Err(error!("ALTER must be followed by SCHEMA"));
    } else if !args.take("add") {
        return Err(error!("Unknown action passed to ALTER SCHEMA"));
    } else if args.left() == 0 {
        return Err(error!("No fields provided"));
    }
    let old = index.schema();
    let separator = crate::schema::field_separator(args.rest()[0]);
    let words =
        old.words.iter().map(Vec::as_slice).chain(separator).chain(args.rest().iter().copied());
    let words = Vec::from_iter(words);
    crate::parts::change::reserve_words(&words)?;
    let schema = match Schema::parse(&words) {
        Err(error @ SchemaError::DuplicateField(_)) => return repeated.reply(ctx, error.into()),
        schema => schema?,
    };
    prepare_change(ctx, &index, skips_scan)?;
    index.extend(schema);
    log_and_reply(ctx, "FT._ALTERIFNX", &ctx.args[1..])
}

/// Drops an index. Also deletes its documents if argument 2 equals `deletes`. A temporary index
/// deletes them unless argument 2 is `_FORCEKEEPDOCS`, as in RediSearch.
fn drop_index(ctx: &mut Ctx<'_>, repeated: Repeated, deletes: &str) -> Result {
    let Some(index) = find(ctx, ctx.arg(1))? else {
        return repeated.reply(ctx, error!("Unknown Index name"));
    };
    let deletes = deletes_documents(ctx, &index, deletes)?;
    service(ctx)?.drop_index(&mut ctx.data, &index, deletes)?;
    ctx.reply.ok();
    Ok(())
}

/// Whether [`drop_index`] deletes the documents. Fails if the caller may not do that.
pub(crate) fn deletes_documents(ctx: &Ctx<'_>, index: &Index, deletes: &str) -> Result<bool> {
    let option = ctx.args.get(2).copied().unwrap_or_default();
    if ctx.args.len() > 3
        || !["", "dd", "keepdocs", "_forcekeepdocs"].iter().any(|known| is(option, known))
    {
        return Err(error!("Unknown argument"));
    }
    let is_temporary = index.schema().owns_documents();
    let deletes = is(option, deletes) || is_temporary && !is(option, "_forcekeepdocs");
    if deletes {
        check_deletion(ctx, &index.schema())?;
    }
    Ok(deletes)
}

/// Whether SKIPINITIALSCAN applies. The nodes of a cluster learn of a change at different times, and a
/// moved key looks like a new one. So they could not agree on the keys to skip.
fn may_skip_scan(ctx: &Ctx<'_>) -> bool {
    !ctx.data.env.server.is_in_cluster()
}

/// Fails unless the caller may delete all keys that a schema covers.
fn check_deletion(ctx: &Ctx<'_>, schema: &Schema) -> Result {
    let user = ctx.data.env.user.filter(|_| !ctx.data.env.is_replayed);
    let may = user.is_none_or(|user| schema.prefixes.iter().all(|it| user.writes_prefix(it)));
    if may { Ok(()) } else { Err(NO_RIGHT) }
}

fn add_alias(ctx: &mut Ctx<'_>, repeated: Repeated) -> Result {
    if find(ctx, ctx.arg(1))?.is_some() {
        return repeated.reply(ctx, error!("Alias already exists"));
    }
    set_alias(ctx)
}

pub(crate) fn set_alias(ctx: &mut Ctx<'_>) -> Result {
    let alias = ctx.arg(1);
    let name = ctx.arg(2);
    // The user also needs the rights for the index that the alias names now.
    find(ctx, alias)?;
    let index = find(ctx, name)?.filter(|index| index.name == name);
    if index.is_none() {
        return Err(error!("Unknown index name (or name is an alias itself)"));
    }
    service(ctx)?.change(|catalog| catalog.aliases.insert(alias.to_vec(), name.to_vec()));
    log_and_reply(ctx, "FT.ALIASUPDATE", &[alias, name])
}

pub(crate) fn remove_alias(ctx: &mut Ctx<'_>, repeated: Repeated) -> Result {
    let search = service(ctx)?;
    let alias = ctx.arg(1);
    if ctx.data.env.is_replayed
        && let Some(revisions) = Revisions::in_alias(alias)
    {
        if revisions == Revisions::default() {
            search.clear();
        } else {
            search.change(|catalog| catalog.set_revisions(&revisions));
        }
        return log_and_reply(ctx, "FT._ALIASDELIFX", &[alias]);
    }

    if find(ctx, alias)?.is_none() || !search.catalog().aliases.contains_key(alias) {
        return repeated.reply(ctx, error!("Alias does not exist"));
    }
    search.change(|catalog| catalog.aliases.remove(alias));
    log_and_reply(ctx, "FT._ALIASDELIFX", &[alias])
}

fn list_aliases(ctx: &mut Ctx<'_>) -> Result {
    let name = ctx.arg(1);
    if find(ctx, name)?.is_none_or(|index| index.name != name) {
        return Err(error!("SEARCH_INDEX_NOT_FOUND Index not found: {}", shown(name)));
    }

    let catalog = service(ctx)?.catalog();
    let aliases = Vec::from_iter(catalog.aliases.iter().filter(|(_, index)| *index == name));
    ctx.reply.set(aliases.len());
    for (alias, _) in aliases {
        ctx.reply.bulk(alias);
    }
    Ok(())
}

pub(crate) fn add_synonyms(ctx: &mut Ctx<'_>) -> Result {
    let index = find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?;
    let group = ctx.arg(2);
    let mut args = Cursor::new(ctx.args, 3);
    prepare_change(ctx, &index, args.take("skipinitialscan"))?;
    index.change_synonyms(|synonyms| {
        for term in args.rest() {
            let groups = synonyms.entry(text::lower(term)).or_default();
            if groups.iter().all(|known| known != group) {
                groups.push(group.to_vec());
            }
        }
    });
    log_and_reply(ctx, "FT.SYNUPDATE", &ctx.args[1..])
}

fn list_synonyms(ctx: &mut Ctx<'_>) -> Result {
    let synonyms = find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?.synonyms();
    ctx.reply.map(synonyms.len());
    for (term, groups) in synonyms.iter() {
        ctx.reply.bulk(term);
        ctx.reply.array(groups.len());
        for group in groups {
            ctx.reply.bulk(group);
        }
    }
    Ok(())
}

fn list(ctx: &mut Ctx<'_>) -> Result {
    let catalog = service(ctx)?.catalog();
    let names = Vec::from_iter(
        catalog.indexes.keys().filter(|name| matches!(peek(ctx, name), Ok(Some(_)))),
    );
    ctx.reply.set(names.len());
    for name in names {
        ctx.reply.status(name);
    }
    Ok(())
}

fn time_left(ctx: &mut Ctx<'_>) -> Result {
    if !is(ctx.arg(1), "ttl") {
        return Err(error!("Unknown subcommand. Only TTL is supported"));
    }
    let left_ms = peek(ctx, ctx.arg(2))?.ok_or(UNKNOWN)?.left_ms(ctx.now().steady_ms);
    ctx.reply.integer(left_ms.ok_or_else(|| error!("Index is not temporary"))? / 1000);
    Ok(())
}
