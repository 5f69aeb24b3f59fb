//! FT.PROFILE: runs FT.SEARCH or FT.AGGREGATE, and adds where the time went, in milliseconds.
//!
//! "Pipeline creation time" is the wait for earlier writes to be indexed.
//!
//! ```text
//!               RESP2                                             RESP3
//! Redis 8       [results, [Shards, [profile], Coordinator, []]]   {Results, Profile: {Shards, Coordinator}}
//! Redis Stack   [results, [[name, value]..]]                      {the results' pairs, profile}
//! ```

use ochre_base::compat::Compat;
use ochre_command::Ctx;
use ochre_command::outcome::Result;
use ochre_command::spec::{Categories, CommandSpec};

use super::item::Item::{self, Count, List, Map, Real};
use super::item::{flat, word};
use super::{SINCE, aggregate, query_spec, results, search};
use crate::query::profile::{Part, Profile};
use crate::words::{error, keyword};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] =
    &[query_spec("ft.profile", -5, profile).also(Categories::READ).docs(
        SINCE,
        "Runs a query, and reports the time spent in each stage.",
        "O(N) in the number of matches",
        "index <SEARCH | AGGREGATE> [LIMITED] QUERY query",
    )];

fn profile(ctx: &mut Ctx<'_>) -> Result {
    let is_limited = keyword(ctx.arg(3)) == "LIMITED";
    let at = if is_limited { 5 } else { 4 };
    if keyword(ctx.arg(at - 1)) != "QUERY" || ctx.args.len() <= at {
        return Err(error!("The QUERY keyword is expected"));
    }

    let began_ns = ctx.data.env.server.ticks_ns();
    let is_resp3 = ctx.reply.is_resp3();
    let has_shards = lists_shards(ctx);
    if !is_resp3 {
        ctx.reply.array(2);
    } else if has_shards {
        ctx.reply.map(2);
        ctx.reply.status("Results");
    }

    let mut profile = Some(Profile::default());
    match &*keyword(ctx.arg(2)) {
        "SEARCH" => search::search(ctx, at, &mut profile)?,
        "AGGREGATE" => aggregate::profiled(ctx, at, &mut profile)?,
        _ => return Err(error!("No `SEARCH` or `AGGREGATE` provided")),
    }

    let Profile { parsed_ns, refreshed_ns, root, warning } = profile.unwrap_or_default();
    let ended_ns = ctx.data.env.server.ticks_ns();
    let rest_ns =
        (ended_ns - refreshed_ns).saturating_sub(root.as_ref().map_or(0, |root| root.time_ns));
    let roots = Vec::from_iter(root.map(|root| part(root, is_limited, is_resp3 || has_shards)));
    let mut pairs = vec![
        ("Total profile time", time(ended_ns - began_ns)),
        ("Parsing time", time(parsed_ns - began_ns)),
        ("Pipeline creation time", time(refreshed_ns - parsed_ns)),
        ("Result processing time", time(rest_ns)),
    ];
    pairs.extend(warning.map(|text| ("Warning", word(text))));

    results::label(&mut ctx.reply, if has_shards { "Profile" } else { "profile" });
    let item = if has_shards {
        pairs.extend(roots.into_iter().map(|root| ("Iterators profile", root)));
        Map(vec![("Shards", List(vec![Map(pairs)])), ("Coordinator", Map(Vec::new()))])
    } else if is_resp3 {
        Map(pairs.into_iter().chain([("Iterators profile", List(roots))]).collect())
    } else {
        let times = pairs.into_iter().map(|(name, time)| List(vec![word(name), time]));
        List(
            times
                .chain([List([word("Iterators profile")].into_iter().chain(roots).collect())])
                .collect(),
        )
    };
    item.write(&mut ctx.reply);
    Ok(())
}

fn lists_shards(ctx: &Ctx<'_>) -> bool {
    ctx.data.env.compat == Compat::Redis8
}

/// The number of pairs that a profile adds to the RESP3 map of the results.
pub(super) fn added_pairs(ctx: &Ctx<'_>) -> usize {
    usize::from(!lists_shards(ctx))
}

fn time(ns: u64) -> Item {
    Real(ns as f64 / 1e6)
}

/// Describes a cursor and its children. With `is_limited`, the words of a pattern are only counted.
fn part(cursor: Part, is_limited: bool, nests_children: bool) -> Item {
    let mut pairs = vec![("Type", word(cursor.name))];
    pairs.extend(cursor.union_of.map(|name| ("Query type", word(name))));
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
