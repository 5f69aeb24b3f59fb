//! Queries in a cluster. One server is the case of one part.
//!
//! Each role runs the same handler. It parses the command, and comes to [`ask`]. The coordinator gets the
//! parts' results there. Any other role computes its own, and passes it to [`answer`], after which a part returns.
//! The handler then merges the one or many results, and replies.
//!
//! ```text
//! round one   only for scores and patterns: the parts count, and the coordinator adds up
//! round two   the parts plan by those statistics, and send their best results
//! later       a cursor, or steps that need all results, read documents from their present owners
//! ```
//!
//! A part answers only if it has the coordinator's definitions. Otherwise [`catalog::reconcile`] makes
//! them equal, and the handler runs again.

mod adopt;
pub(crate) mod catalog;
pub(crate) mod change;

use std::time::Duration;

use ochre_base::compat::Compat;
use ochre_base::module_settings::{ModuleSettings, SCORERS};
use ochre_base::plant;
use ochre_base::slot::slot_of;
use ochre_command::data::Env;
use ochre_command::parts::{Call, Role, Scope};
use ochre_command::spec::Handler;
use ochre_command::wire::{self, Input, MALFORMED, Wire};
use ochre_command::{Ctx, Data, Reply, ReplyError, Result, wire_enum, wire_struct};

use crate::catalog::Revision;
use crate::commands::service;
use crate::hits::Request;
use crate::index::{Definition, Index};
use crate::query::run::Hit;
use crate::query::statistics::Statistics;
use crate::schema::Schema;
use crate::service::Search;

/// A node's refusal of a request that was made with other definitions than its own. It travels between
/// nodes as any error reply does, and a client gets it once the retries are used up.
const OUTDATED: ReplyError =
    ReplyError::fixed("TRYAGAIN The nodes do not have the same search definitions yet");
const CONFLICT: ReplyError = ReplyError::fixed(
    "ERR The shards had different definitions of this index before the switch. Drop it, and create it again.",
);
/// A replica's catalog gets so many pauses to catch up.
const ATTEMPTS: usize = 100;
const PAUSE: Duration = Duration::from_millis(20);

/// The start of each request for a part: the coordinator's definitions and settings.
#[derive(Debug)]
struct Header {
    /// `None` for a cursor, which outlives changes of the catalog.
    revision: Option<Revision>,
    /// See [`Definition::created`].
    created: Revision,
    is_redis8: bool,
    query_timeout_ms: u64,
    fails_on_timeout: bool,
    /// The default scorer is in the high four bits, so a node that knows none refuses only a changed one.
    dialect_and_scorer: u8,
    prefix_min: usize,
    expansions_max: usize,
}
wire_struct!(Header {
    revision,
    created,
    is_redis8,
    query_timeout_ms,
    fails_on_timeout,
    dialect_and_scorer,
    prefix_min,
    expansions_max
});

#[derive(Debug)]
enum Round {
    /// Counts the terms of each query.
    Count,
    /// Computes the result. There are statistics for each query, or none at all.
    Compute(Vec<Statistics>),
    /// Reads the documents of these results.
    Read(Vec<Hit>),
}
wire_enum!(Round { 0 => Count, 1 => Compute(statistics), 2 => Read(hits) });

/// Runs the handler of a command that reads the index in argument 1.
pub(crate) fn query(ctx: &mut Ctx<'_>, handler: Handler) -> Result {
    match ctx.data.work.role {
        Role::Coordinator(_) => with_newest_catalog(ctx, handler),
        Role::Part(_) => compute_part(ctx, handler),
        Role::Alone => {
            if ctx.data.env.server.is_in_cluster()
                && let Some(index) = service(ctx)?.catalog().find(ctx.arg(1))
            {
                ctx.data.check_scope(scope_of(&index.schema()))?;
            }
            handler(ctx)
        }
    }
}

/// Repeats a coordinator's handler until it has run with the definitions that all primaries have.
fn with_newest_catalog(ctx: &mut Ctx<'_>, handler: Handler) -> Result {
    let search = service(ctx)?;
    let start = ctx.reply.len();

    for attempt in 0..ATTEMPTS {
        let catalog = search.catalog();
        let result = if catalog.is_inherited() { Err(OUTDATED) } else { handler(ctx) };
        let is_final = match &result {
            Ok(()) => search.catalog().revision == catalog.revision,
            Err(error) if error.is_redirection() && *error != OUTDATED => true,
            // An error such as "no such index" may come from old definitions.
            Err(error) => catalog::reconcile(ctx)? == catalog.revision && *error != OUTDATED,
        };
        if is_final {
            return result;
        }

        ctx.reply.truncate(start);
        if attempt > 0 {
            ochre_os::thread::sleep(PAUSE);
        }
    }
    Err(OUTDATED)
}

/// Runs a part's handler under the coordinator's settings.
fn compute_part(ctx: &mut Ctx<'_>, handler: Handler) -> Result {
    let header = ctx.data.part().and_then(|part| Input::new(&part.request).take::<Header>());
    let header = header.ok_or(MALFORMED)?;
    let dialect = header.dialect_and_scorer & 15;
    let scorer = header.dialect_and_scorer >> 4;
    if !(1..=4).contains(&dialect) || usize::from(scorer) >= SCORERS.len() {
        return Err(MALFORMED);
    }

    let catalog = service(ctx)?.catalog();
    let created = catalog.find(ctx.arg(1)).map(|index| index.definition().created);
    if created != Some(header.created) || header.revision.is_some_and(|it| it != catalog.revision) {
        return Err(OUTDATED);
    }

    let Header { query_timeout_ms, fails_on_timeout, prefix_min, expansions_max, .. } = header;
    let mut limits = *ctx.data.env.limits;
    limits.modules = ModuleSettings {
        query_timeout_ms,
        fails_on_timeout,
        dialect,
        prefix_min,
        expansions_max,
        scorer,
        results_max: usize::MAX,
        rows_max: usize::MAX,
        ..limits.modules
    };
    let compat = if header.is_redis8 { Compat::Redis8 } else { Compat::Redis72 };

    run_nested(ctx, ctx.args, &Env { limits: &limits, compat, ..*ctx.data.env }, handler)?;

    // An answer has at least one byte.
    let has_answered = ctx.data.part().is_some_and(|part| !part.answer.is_empty());
    if has_answered { Ok(()) } else { Err(MALFORMED) }
}

/// Runs a handler within the present command, and returns its encoded reply.
fn run_nested(
    ctx: &mut Ctx<'_>,
    args: &[&[u8]],
    env: &Env<'_>,
    handler: Handler,
) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    let reply = Reply::new(&mut out, ctx.reply.protocol());
    let data = Data { env, ..ctx.data.lend(ctx.data.db) };

    handler(&mut Ctx { args, spec: ctx.spec, data, reply, may_block: false, block: None })?;
    Ok(out)
}

/// The keys that an index may have: those of one slot, if all its prefixes have that hash tag.
pub(crate) fn scope_of(schema: &Schema) -> Scope {
    let slot = |prefix: &Vec<u8>| {
        let tag = &prefix[1 + prefix.iter().position(|byte| *byte == b'{')?..];
        (tag.iter().position(|byte| *byte == b'}')? > 0).then(|| slot_of(prefix))
    };
    let common = schema.prefixes.iter().map(slot).reduce(|a, b| a.filter(|_| a == b));
    common.flatten().map_or(Scope::All, Scope::Slot)
}

/// A handler's next step after [`ask`].
pub(crate) enum Asked<T> {
    /// The handler is the coordinator, and merges these results of the parts.
    Merge(Vec<T>),
    /// The handler computes its result from the present requests, and passes that to [`answer`].
    Compute,
    /// The handler is a part that has answered round one, and returns.
    Answered,
}

/// Gets the parts' results of some queries on one index, if the handler is the coordinator.
pub(crate) fn ask<T: Wire>(ctx: &mut Ctx<'_>, requests: &mut [&mut Request]) -> Result<Asked<T>> {
    match round(ctx)? {
        Some(Round::Count) => {
            let counted = requests.iter().map(|request| request.count_terms(ctx));
            let counted: Vec<Statistics> = counted.collect::<Result<_>>()?;
            answer(ctx, counted);
            return Ok(Asked::Answered);
        }
        Some(Round::Compute(statistics)) => {
            let mut statistics = statistics.into_iter();
            requests.iter_mut().for_each(|request| request.become_part(statistics.next()));
        }
        Some(Round::Read(_)) => return Err(MALFORMED),
        None => {}
    }
    if ctx.data.cluster().is_none() {
        return Ok(Asked::Compute);
    }

    let Request { definition, timeout_ms, .. } = &*requests[0];
    let mut statistics = Vec::new();
    if requests.iter().any(|request| request.needs_statistics()) {
        let mut parts: Vec<Vec<Statistics>> =
            gather(&mut ctx.data, ctx.args, definition, *timeout_ms, Round::Count)?;
        for (at, request) in requests.iter().enumerate() {
            let own = parts.iter_mut().filter_map(|part| part.get_mut(at)).map(std::mem::take);
            statistics.push(Statistics::sum(own).finish(request.wanted.limits));
        }
    }

    plant!(LocalStatistics, statistics.clear());
    gather(&mut ctx.data, ctx.args, definition, *timeout_ms, Round::Compute(statistics))
        .map(Asked::Merge)
}

/// The results of `compute` on all nodes, for a command without a query. A part gets `None`, as from
/// [`answer`].
pub(crate) fn of_all<'a, T: Wire>(
    ctx: &mut Ctx<'a>,
    index: &Index,
    compute: impl FnOnce(&mut Ctx<'a>) -> Result<T>,
) -> Result<Option<Vec<T>>> {
    if ctx.data.cluster().is_some() {
        let round = Round::Compute(Vec::new());
        return gather(&mut ctx.data, ctx.args, &index.definition(), 0, round).map(Some);
    }
    let own = compute(ctx)?;
    Ok(answer(ctx, own))
}

/// Passes a part's result to its coordinator, and returns `None`, because the handler has nothing left to
/// do. One server gets its result back, as the only part.
pub(crate) fn answer<T: Wire>(ctx: &mut Ctx<'_>, result: T) -> Option<Vec<T>> {
    let Some(part) = ctx.data.part() else { return Some(vec![result]) };
    part.answer = wire::encode(&result);
    None
}

/// Lets the present owners read some results of the command `args`.
pub(crate) fn read<T: Wire>(
    data: &mut Data<'_>,
    args: &[Vec<u8>],
    request: &Request,
    hits: Vec<Hit>,
) -> Result<Vec<T>> {
    let args = Vec::from_iter(args.iter().map(Vec::as_slice));
    gather(data, &args, &request.definition, request.timeout_ms, Round::Read(hits))
}

/// The results whose documents this part is to read, if the coordinator has called [`read`].
pub(crate) fn to_read(ctx: &mut Ctx<'_>) -> Result<Option<Vec<Hit>>> {
    let (Some(Round::Read(mut hits)), Some(part)) = (round(ctx)?, ctx.data.part()) else {
        return Ok(None);
    };
    hits.retain(|hit| part.has_key(&hit.key));
    Ok(Some(hits))
}

fn round(ctx: &mut Ctx<'_>) -> Result<Option<Round>> {
    let Some(part) = ctx.data.part() else { return Ok(None) };
    Ok(Some(wire::decode::<(Header, Round)>(&part.request)?.1))
}

fn gather<T: Wire>(
    data: &mut Data<'_>,
    args: &[&[u8]],
    definition: &Definition,
    timeout_ms: u64,
    round: Round,
) -> Result<Vec<T>> {
    if definition.created == Revision::CONFLICT {
        return Err(CONFLICT);
    }

    let needs_index = !matches!(round, Round::Read(_));
    let ModuleSettings {
        query_timeout_ms,
        fails_on_timeout,
        dialect,
        prefix_min,
        expansions_max,
        scorer,
        ..
    } = data.env.limits.modules;
    let header = Header {
        revision: data.service::<Search>().filter(|_| needs_index).map(|it| it.catalog().revision),
        created: definition.created,
        is_redis8: data.env.compat == Compat::Redis8,
        query_timeout_ms,
        fails_on_timeout,
        dialect_and_scorer: dialect | scorer << 4,
        prefix_min,
        expansions_max,
    };

    let call = Call { args, request: &wire::encode(&(header, round)), timeout_ms, needs_index };
    let answers = data.cluster().ok_or(MALFORMED)?.gather(scope_of(&definition.schema), call)?;
    answers.into_iter().map(|answer| wire::decode(&answer)).collect()
}
