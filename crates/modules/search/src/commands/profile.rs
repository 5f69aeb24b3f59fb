//! FT.PROFILE: runs FT.SEARCH, FT.AGGREGATE or FT.HYBRID, and adds where the time went, in milliseconds.
//!
//! "Pipeline creation time" is the wait for earlier writes to be indexed.
//!
//! ```text
//!               RESP2                                             RESP3
//! Redis 8       [results, [Shards, [profile], Coordinator, []]]   {Results, Profile: {Shards, Coordinator}}
//! Redis Stack   [results, [[name, value]..]]                      {the results' pairs, profile}
//! ```

use ochre_base::clock::Ticks;
use ochre_base::compat::Compat;
use ochre_command::Ctx;
use ochre_command::outcome::Result;
use ochre_command::spec::{Categories, CommandSpec};

use super::item::Item::{self, Count, List, Map, Real};
use super::item::{Pairs, flat, word};
use super::{SINCE, aggregate, hybrid, query_spec, results, search};
use crate::query::profile::{Part, Profile};
use crate::query::run::Warning;
use crate::words::{error, keyword};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] =
    &[query_spec("ft.profile", -5, |ctx| crate::parts::query(ctx, profile))
        .also(Categories::READ)
        .docs(
            SINCE,
            "Runs a query, and reports the time spent in each stage.",
            "O(N) in the number of matches",
            "index <SEARCH | HYBRID | AGGREGATE> [LIMITED] QUERY query",
        )];

/// The profile of a command, which its handler fills in.
pub(super) struct Profiling {
    /// The monotonic time at which the command began.
    pub(super) began_ns: Ticks,
    has_shards: bool,
    /// For each query, the profile of each part. FT.HYBRID has two queries.
    queries: Vec<Vec<Profile>>,
    warning: Option<Warning>,
}

impl Profiling {
    /// Adds a query. Returns the number of pairs that the profile adds to the RESP3 map of the results.
    pub(super) fn record(&mut self, parts: Vec<Profile>, warning: Option<Warning>) -> usize {
        self.queries.push(parts);
        self.warning = self.warning.max(warning);
        usize::from(!self.has_shards)
    }
}

fn profile(ctx: &mut Ctx<'_>) -> Result {
    let is_limited = keyword(ctx.arg(3)) == "LIMITED";
    let at = if is_limited { 5 } else { 4 };
    if keyword(ctx.arg(at - 1)) != "QUERY" || ctx.args.len() <= at {
        return Err(error!("The QUERY keyword is expected"));
    }

    let began_ns = ctx.data.env.server.ticks_ns();
    let is_resp3 = ctx.reply.is_resp3();
    let kind = keyword(ctx.arg(2));
    let is_in_cluster = ctx.data.env.server.is_in_cluster();
    let has_shards = ctx.data.env.compat == Compat::Redis8 || is_in_cluster || kind == "HYBRID";
    if !is_resp3 {
        ctx.reply.array(2);
    } else if has_shards {
        ctx.reply.map(2);
        ctx.reply.status("Results");
    }

    let mut profiling = Profiling { began_ns, has_shards, queries: Vec::new(), warning: None };
    match &*kind {
        "SEARCH" => search::search(ctx, at, Some(&mut profiling))?,
        "AGGREGATE" => aggregate::profiled(ctx, at, &mut profiling)?,
        "HYBRID" => hybrid::hybrid(ctx, at, Some(&mut profiling))?,
        _ => return Err(error!("No `SEARCH` or `AGGREGATE` provided")),
    }
    // A part's profile is in its answer.
    if ctx.data.part().is_some() {
        return Ok(());
    }

    let total_ns = ctx.data.env.server.ticks_ns() - began_ns;
    let describe = |mut profile: Profile| {
        if !is_in_cluster {
            profile.ended_ns = total_ns;
        }
        let mut pairs = times(&profile);
        pairs.extend(profiling.warning.map(|it| ("Warning", word(it.text()))));
        (pairs, profile.root.map(|root| part(root, is_limited, is_resp3 || has_shards)))
    };
    let mut queries = profiling.queries.into_iter().map(|parts| parts.into_iter().map(&describe));

    results::label(&mut ctx.reply, if has_shards { "Profile" } else { "profile" });
    if !has_shards {
        let (pairs, root) = queries.flatten().next().unwrap_or_default();
        as_redis_stack(pairs, root, is_resp3).write(&mut ctx.reply);
        return Ok(());
    }

    let shard = |(mut pairs, root): (Pairs, Option<Item>)| {
        pairs.extend(root.map(|root| (ITERATORS, root)));
        Map(pairs)
    };
    let first = queries.next().into_iter().flatten().map(shard);
    let shards = match queries.next() {
        Some(second) => {
            first.zip(second).map(|(a, b)| Map(vec![("SEARCH", a), ("VSIM", shard(b))])).collect()
        }
        None => first.collect(),
    };
    let coordinator =
        Vec::from_iter(is_in_cluster.then(|| ("Total Coordinator time", time(total_ns))));
    Map(vec![("Shards", List(shards)), ("Coordinator", Map(coordinator))]).write(&mut ctx.reply);
    Ok(())
}

const ITERATORS: &str = "Iterators profile";

fn times(profile: &Profile) -> Pairs {
    let Profile { parsed_ns, refreshed_ns, ended_ns, .. } = *profile;
    let matched_ns =
        refreshed_ns.saturating_add(profile.root.as_ref().map_or(0, |root| root.time_ns));
    vec![
        ("Total profile time", time(ended_ns)),
        ("Parsing time", time(parsed_ns)),
        ("Pipeline creation time", time(refreshed_ns.saturating_sub(parsed_ns))),
        ("Result processing time", time(ended_ns.saturating_sub(matched_ns))),
    ]
}

fn as_redis_stack(mut pairs: Pairs, root: Option<Item>, is_resp3: bool) -> Item {
    if is_resp3 {
        pairs.push((ITERATORS, List(Vec::from_iter(root))));
        return Map(pairs);
    }

    let times = pairs.into_iter().map(|(name, time)| List(vec![word(name), time]));
    List(times.chain([List([word(ITERATORS)].into_iter().chain(root).collect())]).collect())
}

fn time(ns: u64) -> Item {
    Real(ns as f64 / 1e6)
}

/// Describes a cursor and its children. With `is_limited`, the words of a pattern are only counted.
fn part(cursor: Part, is_limited: bool, nests_children: bool) -> Item {
    let mut pairs = vec![("Type", word(cursor.name))];
    pairs.extend(cursor.union_of.as_ref().map(|name| ("Query type", word(name))));
    pairs.extend(cursor.term.as_ref().map(|(text, _)| ("Term", word(text))));
    pairs.extend([("Time", time(cursor.time_ns)), ("Counter", Count(cursor.matches))]);
    pairs.extend(cursor.term.map(|(_, size)| ("Size", Count(size))));
    let count = cursor.children.len();
    let children = cursor.children.into_iter().map(|child| part(child, is_limited, nests_children));
    if is_limited && cursor.union_of.is_some_and(|name| name != "UNION") {
        pairs.push((
            "Child iterators",
            word(format!("The number of iterators in the union is {count}")),
        ));
    } else if count > 0 && nests_children {
        pairs.push(("Child iterators", List(children.collect())));
    } else if count > 0 {
        return List(flat(pairs).chain([word("Child iterators")]).chain(children).collect());
    }
    Map(pairs)
}
