//! The FT.* commands, and what they share.
//!
//! Indexes belong to database 0. A user needs the right to read all prefixes of an index for any
//! command that names it. In a cluster, the handlers run through [`crate::parts`].

mod aggregate;
pub(crate) mod definitions;
mod documents;
mod hybrid;
mod info;
mod item;
pub(crate) mod options;
mod profile;
pub(crate) mod results;
mod search;
pub(crate) mod spelling;
mod suggest;

use std::sync::Arc;

use ochre_command::Ctx;
use ochre_command::outcome::{ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, Handler};

use crate::index::Index;
use crate::schema::Schema;
use crate::service::Search;
use crate::words::{error, shown};

/// All command tables.
pub(crate) const TABLES: &[&[CommandSpec]] = &[
    aggregate::COMMANDS,
    crate::parts::catalog::COMMANDS,
    definitions::COMMANDS,
    documents::COMMANDS,
    hybrid::COMMANDS,
    info::COMMANDS,
    profile::COMMANDS,
    search::COMMANDS,
    spelling::COMMANDS,
    suggest::COMMANDS,
];

pub(crate) const SINCE: &str = "8.0.0";
const UNKNOWN: ReplyError = ReplyError::fixed("Unknown index name");
const NO_RIGHT: ReplyError =
    ReplyError::fixed("NOPERM User does not have the required permissions to query the index");

/// The spec of a command that reads only definitions.
pub(crate) const fn catalog_read_spec(name: &'static str, arity: i32, run: Handler) -> CommandSpec {
    CommandSpec::new(name, arity, Flags::READONLY, Group::Module, run).extent(Extent::Arguments)
}

/// The spec of a command that reads an index, and may visit shards.
const fn index_read_spec(name: &'static str, arity: i32, run: Handler) -> CommandSpec {
    catalog_read_spec(name, arity, run)
        .with(Flags::WALKS_SHARDS.union(Flags::QUERY))
        .with(Flags::ALL_NODES)
}

/// The spec of a query command, which waits until the index in argument 1 is complete.
const fn query_spec(name: &'static str, arity: i32, run: Handler) -> CommandSpec {
    index_read_spec(name, arity, run).extent(Extent::Whole)
}

/// The spec of a command that changes definitions. Such a command locks all shards.
pub(crate) const fn catalog_write_spec(
    name: &'static str,
    arity: i32,
    run: Handler,
) -> CommandSpec {
    CommandSpec::new(name, arity, Flags::WRITE.union(Flags::ALL_KEYS), Group::Module, run)
        .extent(Extent::Arguments)
        .with(Flags::ALL_NODES)
}

pub(crate) fn service<'a>(ctx: &Ctx<'a>) -> Result<&'a Search> {
    ctx.data.service().ok_or(ReplyError::fixed("ERR this server has no search"))
}

/// Fails unless the caller may read all keys that a schema covers.
pub(crate) fn check_rights(ctx: &Ctx<'_>, schema: &Schema) -> Result {
    let user = ctx.data.env.user.filter(|_| !ctx.data.env.is_replayed);
    let may_read = user.is_none_or(|user| schema.prefixes.iter().all(|it| user.reads_prefix(it)));
    if may_read { Ok(()) } else { Err(NO_RIGHT) }
}

/// The index with this name or alias, if there is one. This counts as a use of a temporary index.
fn find(ctx: &Ctx<'_>, name: &[u8]) -> Result<Option<Arc<Index>>> {
    let index = peek(ctx, name)?;
    if let Some(index) = &index {
        index.touch();
    }
    Ok(index)
}

/// The index with this name or alias. Unlike [`find`], leaves the timer of a temporary index alone.
pub(crate) fn peek(ctx: &Ctx<'_>, name: &[u8]) -> Result<Option<Arc<Index>>> {
    let index = service(ctx)?.catalog().find(name).filter(|_| ctx.db() == 0).cloned();
    if let Some(index) = &index {
        check_rights(ctx, &index.schema())?;
    }
    Ok(index)
}

/// The index that argument 1 names, with the error text of queries.
fn queried(ctx: &Ctx<'_>) -> Result<Arc<Index>> {
    find(ctx, ctx.arg(1))?.ok_or_else(|| error!("{}: no such index", shown(ctx.arg(1))))
}

/// Counts a change of the definitions, so that the command is logged and saved.
fn changed(ctx: &mut Ctx<'_>) {
    ctx.data.work.counts.dirty += 1;
}
