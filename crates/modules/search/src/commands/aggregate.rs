//! FT.AGGREGATE and FT.CURSOR.

use ochre_base::clock::{SteadyTime, Ticks};
use ochre_base::ledger::Held;
use ochre_base::memory;
use ochre_base::num::parse_u64;
use ochre_base::token;
use ochre_command::outcome::Result;
use ochre_command::parts::Call;
use ochre_command::spec::{Categories, CommandSpec};
use ochre_command::{Ctx, Cursor};

use super::options::QueryOptions;
use super::profile::Profiling;
use super::{SINCE, UNKNOWN, find, index_read_spec, queried, query_spec, service};
use crate::aggregate::Pipeline;
use crate::aggregate::cursors::Waiting;
use crate::aggregate::parse::{Paging, Steps};
use crate::parts;
use crate::query::run::Stored;
use crate::words::{Words, error, keyword};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    query_spec("ft.aggregate", -3, |ctx| parts::query(ctx, aggregate)).also(Categories::READ.union(Categories::FAST)).docs(
        SINCE,
        "Runs a query, then groups, transforms and sorts its results.",
        "O(N) in the number of matches",
        "index query [LOAD count field [field ...]] [APPLY expression AS name] [FILTER expression] \
         [GROUPBY count property [property ...] [REDUCE function count arg [arg ...] [AS name]]] \
         [SORTBY count property [property ...] [MAX num]] [LIMIT offset num] [WITHCURSOR [COUNT count]] \
         [PARAMS count name value [name value ...]] [DIALECT dialect]",
    ),
    index_read_spec("ft.cursor", -4, cursor).also(Categories::READ).docs(
        SINCE,
        "Reads the next rows from an aggregation cursor, or deletes the cursor.",
        "O(N) in the number of rows",
        "<READ | DEL> index cursor [COUNT count]",
    ),
];

/// In a cluster, the bits of a cursor's id above these are the [`node_tag`] of its coordinator.
const RANDOM_BITS: u32 = 28;

/// The first 24 bits of a node's ID.
fn node_tag(id: &str) -> Option<u64> {
    u64::from_str_radix(id.get(..6)?, 16).ok()
}

/// Parses the query in argument `at` with its steps, and finds its matches. A part gets `None`, because it
/// has answered.
fn begin(
    ctx: &mut Ctx<'_>,
    at: usize,
    profiled_since_ns: Option<Ticks>,
) -> Result<Option<(Pipeline, Option<Paging>)>> {
    service(ctx)?.cursors.expire(ctx.now().steady_ms);
    let index = queried(ctx)?;
    let mut options = QueryOptions::new(ctx);
    options.profiled_since_ns = profiled_since_ns;
    let steps = Steps::parse(Cursor::new(ctx.args, at + 1), &mut options)?;
    let query = options.query(&index, ctx.arg(at))?;
    let paging = steps.paging;
    let yields = query.yields.clone();
    let distances =
        Vec::from_iter(yields.iter().map(Vec::as_slice).zip((0..).map(Stored::Distance)));
    let mut pipeline = steps.build(&index, query, &distances, &options)?;

    let has_answered = pipeline.read_if_asked(ctx)?.is_break()
        || pipeline.find(ctx, options.counts.unwrap_or(false), paging.is_some())?.is_break();
    Ok((!has_answered).then_some((pipeline, paging)))
}

fn aggregate(ctx: &mut Ctx<'_>) -> Result {
    let before = memory::of_thread();
    let Some((mut pipeline, paging)) = begin(ctx, 2, None)? else { return Ok(()) };
    let Some(paging) = paging else { return write_all(ctx, &mut pipeline, None) };

    // The id is random, so that a client finds no other's cursor by accident. Scripts have 53 bits.
    // The lowest bit is set because the id 0 means that there are no more rows.
    let mut id = ctx.data.work.rng.next_u64() >> 12 | 1;
    if let Some(tag) = node_tag(&ctx.data.env.server.topology().me.id) {
        id = tag << RANDOM_BITS | id & ((1 << RANDOM_BITS) - 1);
    }

    let size = Held::new((memory::of_thread() - before).max(0) as usize);
    write_page(ctx, id, Waiting { pipeline, paging, used_ms: SteadyTime::ZERO, size })
}

/// Runs FT.AGGREGATE for FT.PROFILE, with the query in argument `at`.
pub(super) fn profiled(ctx: &mut Ctx<'_>, at: usize, profile: &mut Profiling) -> Result {
    match begin(ctx, at, Some(profile.began_ns))? {
        Some((mut pipeline, None)) => write_all(ctx, &mut pipeline, Some(profile)),
        Some((_, Some(_))) => Err(error!("FT.PROFILE does not support cursor")),
        None => Ok(()),
    }
}

fn write_all(
    ctx: &mut Ctx<'_>,
    pipeline: &mut Pipeline,
    profile: Option<&mut Profiling>,
) -> Result {
    pipeline.run(&mut ctx.data)?;
    let profiles = std::mem::take(&mut pipeline.profiles);
    let added_pairs = profile.map_or(0, |it| it.record(profiles, pipeline.warning));

    pipeline.write(&mut ctx.reply, usize::MAX, added_pairs);
    Ok(())
}

fn write_page(ctx: &mut Ctx<'_>, id: u64, mut cursor: Waiting) -> Result {
    // The cursor's size changes by what this thread allocates, apart from the reply.
    let held = |ctx: &mut Ctx<'_>| memory::of_thread() - ctx.reply.allocated() as i64;
    let before = held(ctx);
    if let Err(error) = cursor.pipeline.advance(&mut ctx.data, cursor.paging.count) {
        // A client that knows the id can read on after a failover.
        if error.is_redirection() && cursor.used_ms != SteadyTime::ZERO {
            service(ctx)?.cursors.put(id, cursor)?;
        }
        return Err(error);
    }

    // Clients take a full page for a sign that the cursor is still open.
    let is_full = cursor.pipeline.counts().1 >= cursor.paging.count;
    ctx.reply.array(2);
    cursor.pipeline.write(&mut ctx.reply, cursor.paging.count, 0);
    token::check()?;
    cursor.size.set(cursor.size.bytes().saturating_add_signed((held(ctx) - before) as isize));
    if cursor.pipeline.is_done() && !is_full {
        ctx.reply.integer(0);
        return Ok(());
    }
    ctx.reply.integer(id as i64);
    service(ctx)?.cursors.put(id, Waiting { used_ms: ctx.now().steady_ms, ..cursor })
}

fn cursor(ctx: &mut Ctx<'_>) -> Result {
    let cursors = &service(ctx)?.cursors;
    let index = find(ctx, ctx.arg(2))?.ok_or(UNKNOWN)?;
    let id = parse_u64(ctx.arg(3)).ok_or_else(|| error!("Bad cursor ID"))?;
    cursors.expire(ctx.now().steady_ms);
    ctx.data.check_scope(parts::scope_of(&index.schema()))?;

    let topology = ctx.data.env.server.topology();
    let holder = [&topology.me]
        .into_iter()
        .chain(&topology.nodes)
        .find(|it| node_tag(&it.id) == Some(id >> RANDOM_BITS));
    if let Some(holder) = holder.filter(|it| it.id != topology.me.id)
        && let Some(cluster) = ctx.data.cluster()
    {
        // The page may be gone, so a client must not take this error for one to retry.
        let reply = cluster.forward(&holder.id, Call { args: ctx.args, ..Call::default() });
        ctx.reply.raw(&reply.map_err(|why| error!("ERR The cursor is lost: {why}"))?);
        return Ok(());
    }

    // Reading or deleting a cursor cannot be repeated.
    token::advance(token::Phase::Running);
    match &*keyword(ctx.arg(1)) {
        "READ" => {
            let mut args = Cursor::new(ctx.args, 4);
            let count = args.take("count").then(|| args.count("COUNT")).transpose()?;
            let mut cursor =
                cursors.take(&index.name, id).ok_or_else(|| error!("Cursor not found"))?;
            cursor.paging.count = count.filter(|count| *count > 0).unwrap_or(cursor.paging.count);
            write_page(ctx, id, cursor)
        }
        "DEL" => {
            if cursors.take(&index.name, id).is_none() {
                return Err(error!("Cursor does not exist"));
            }
            ctx.reply.ok();
            Ok(())
        }
        _ => Err(error!("Unknown subcommand")),
    }
}
