//! FT.HYBRID: runs a text query and a vector query, and fuses their best results into one list.
//!
//! Each query contributes its first WINDOW results. A document's score is the sum of its shares in the
//! lists that have it. The fused list then passes through the steps of FT.AGGREGATE.
//!
//! ```text
//! RRF      1 / (CONSTANT + rank), with ranks from 1
//! LINEAR   ALPHA * text score, and BETA * similarity
//! ```
//!
//! Source: the command's page on redis.io, and what redis-py 8.2 expects of it. No server that has
//! the command was at hand.

use std::collections::BTreeMap;
use std::sync::Arc;

use ochre_base::clock::Ticks;
use ochre_base::num::parse_u64;
use ochre_command::outcome::Result;
use ochre_command::spec::{Categories, CommandSpec};
use ochre_command::{Ctx, Cursor};
use ochre_vector::index::Metric;

use super::options::{self, QueryOptions};
use super::profile::Profiling;
use super::{queried, query_spec, results};
use crate::aggregate::Pipeline;
use crate::aggregate::parse::Steps;
use crate::hits::Request;
use crate::index::Index;
use crate::parts::{self, Asked};
use crate::query::run::{Found, Hit, Page, Stored};
use crate::query::score::Scorer;
use crate::query::{Clause, Node, Query};
use crate::schema::Kind;
use crate::value::Value;
use crate::words::{Words, bare, error, keyword, shown};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] =
    &[query_spec("ft.hybrid", -7, |ctx| parts::query(ctx, |ctx| hybrid(ctx, 2, None)))
        .also(Categories::READ)
        .docs(
            "8.4.0",
            "Combines the results of a text query and a vector query.",
            "O(N) in the number of matches",
            "index SEARCH query [SCORER scorer] [YIELD_SCORE_AS name] VSIM field vector \
     [<KNN | RANGE> count option [option ...]] [FILTER filter] [YIELD_SCORE_AS name] \
     [COMBINE <RRF | LINEAR> count option [option ...]] [LOAD count field [field ...]] \
     [LIMIT offset num] PARAMS count name value [name value ...] [TIMEOUT timeout]",
        )];

/// The keywords of the two queries of FT.HYBRID.
const LISTS: [&str; 2] = ["SEARCH", "VSIM"];
/// The name of the vector query's distance. No step sees it.
const DISTANCE: &str = "__distance";

/// The clause VSIM.
#[derive(Default)]
struct Similar<'a> {
    field: &'a [u8],
    parameter: &'a [u8],
    /// The number of nearest neighbours (K), unless the query has a radius.
    count: usize,
    radius: Option<f64>,
    /// Attributes in the syntax of the query language.
    attributes: String,
    filter: Option<&'a [u8]>,
}

/// The clause COMBINE.
struct Fusion {
    is_linear: bool,
    window: usize,
    constant: f64,
    weights: [f64; 2],
}

/// The names of YIELD_SCORE_AS: for the two lists, and for the fused score.
#[derive(Default)]
struct Aliases<'a> {
    text: Option<&'a [u8]>,
    vector: Option<&'a [u8]>,
    fused: Option<&'a [u8]>,
}

fn take_alias<'a>(args: &mut Cursor<'a>, alias: &mut Option<&'a [u8]>) -> Result<bool> {
    let is_next = args.take("yield_score_as");
    if is_next {
        *alias = Some(args.word("YIELD_SCORE_AS")?);
    }
    Ok(is_next)
}

fn expect<'a>(args: &mut Cursor<'a>, clause: &str) -> Result<&'a [u8]> {
    if args.take(clause) {
        args.word(clause)
    } else {
        Err(error!("{clause} parameter is required"))
    }
}

impl<'a> Similar<'a> {
    fn parse(args: &mut Cursor<'a>, alias: &mut Option<&'a [u8]>) -> Result<Self> {
        let field = bare(expect(args, "VSIM")?);
        let parameter = args.word("VSIM")?.strip_prefix(b"$");
        let parameter = parameter
            .filter(|name| name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_'))
            .ok_or_else(|| {
                error!("Invalid vector argument, expected a parameter name starting with $")
            })?;

        let mut similar = Self { field, parameter, count: 10, ..Self::default() };
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|method| args.take(method)) {
            similar.parse_options(method, Cursor::new(args.list(method)?, 0), alias)?;
            if method == "RANGE" && similar.radius.is_none() {
                return Err(error!("Missing required argument RADIUS"));
            }
        }
        take_alias(args, alias)?;

        if args.take("filter") {
            // The filter may be the first of some counted words.
            let word = args.word("FILTER")?;
            let counted = parse_u64(word).and_then(|count| args.take_slice(count as usize).ok());
            let (filter, rest) = counted.and_then(<[_]>::split_first).unwrap_or((&word, &[]));
            similar.filter = Some(filter);
            similar.parse_options("FILTER", Cursor::new(rest, 0), alias)?;
        }
        take_alias(args, alias)?;
        Ok(similar)
    }

    fn parse_options(
        &mut self,
        clause: &str,
        mut args: Cursor<'a>,
        alias: &mut Option<&'a [u8]>,
    ) -> Result {
        while let Some(word) = args.take_next() {
            match (clause, &*keyword(word)) {
                ("KNN", "K") => self.count = args.count("K")?,
                ("RANGE", "RADIUS") => self.radius = Some(args.number("RADIUS")?),
                ("KNN", name @ "EF_RUNTIME") | ("RANGE", name @ "EPSILON") => {
                    self.attributes += &format!("; ${name}: {}", args.number(name)?);
                }
                // They tune another implementation's search.
                ("KNN", "SHARD_K_RATIO") | ("FILTER", "POLICY" | "BATCH_SIZE") => {
                    args.word(clause)?;
                }
                (_, "YIELD_SCORE_AS") => *alias = Some(args.word("YIELD_SCORE_AS")?),
                _ => return Err(error!("Unknown argument `{}` in {clause}", shown(word))),
            }
        }
        Ok(())
    }

    /// The vector query, and its field's metric.
    fn query(&self, index: &Index, options: &QueryOptions<'_>) -> Result<(Query, Metric)> {
        let schema = index.schema();
        let kind = schema.position(self.field).map(|at| schema.fields[at].kind);
        let Some(Kind::Vector(vector)) = kind else {
            return Err(error!("Expected a VECTOR field `{}`", shown(self.field)));
        };

        // The clause is rewritten in the query language, where punctuation needs an escape.
        let mut field = Vec::new();
        for &byte in self.field {
            if byte.is_ascii() && !byte.is_ascii_alphanumeric() {
                field.push(b'\\');
            }
            field.push(byte);
        }

        let (before, after) = match self.radius {
            Some(radius) => ("@".to_owned(), format!(":[VECTOR_RANGE {radius}")),
            None => (format!("*=>[KNN {} @", self.count), String::new()),
        };
        let parameter = shown(self.parameter);
        let after =
            format!("{after} ${parameter}]=>{{$yield_distance_as: {DISTANCE}{}}}", self.attributes);

        let mut query =
            options.query(index, &[before.as_bytes(), &field, after.as_bytes()].concat())?;
        if let Some(filter) = self.filter {
            query.restrict(plain(index, options, filter)?);
        }
        Ok((query, vector.space.metric))
    }
}

/// Parses a query that has no vector clause.
fn plain(index: &Index, options: &QueryOptions<'_>, text: &[u8]) -> Result<Node> {
    match options.query(index, text)? {
        Query { root, knn: None, yields } if yields.is_empty() => Ok(root),
        _ => Err(error!("Vector expressions are not allowed in FT.HYBRID SEARCH or FILTER")),
    }
}

/// Makes tags select documents without adding to their scores, as in Redis 8.4.
fn unweigh_tags(node: &mut Node) {
    match &mut node.clause {
        Clause::Tags(..) => node.weight = 0.0,
        Clause::And(children, _) | Clause::Or(children) => {
            children.iter_mut().for_each(unweigh_tags);
        }
        Clause::Optional(child) => unweigh_tags(child),
        _ => {}
    }
}

impl Fusion {
    fn parse<'a>(args: &mut Cursor<'a>, alias: &mut Option<&'a [u8]>) -> Result<Self> {
        let mut fusion = Self { is_linear: false, window: 20, constant: 60.0, weights: [0.3, 0.7] };
        if !args.take("combine") {
            return Ok(fusion);
        }
        fusion.is_linear = args.take("linear");
        if !fusion.is_linear && !args.take("rrf") {
            return Err(error!("COMBINE must be followed by RRF or LINEAR"));
        }
        let mut options = Cursor::new(args.list("COMBINE")?, 0);
        while let Some(word) = options.take_next() {
            match (&*keyword(word), fusion.is_linear) {
                ("WINDOW", _) => fusion.window = options.count("WINDOW")?,
                ("CONSTANT", false) => fusion.constant = options.number("CONSTANT")?,
                ("ALPHA", true) => fusion.weights[0] = options.number("ALPHA")?,
                ("BETA", true) => fusion.weights[1] = options.number("BETA")?,
                ("YIELD_SCORE_AS", _) => *alias = Some(options.word("YIELD_SCORE_AS")?),
                _ => return Err(error!("Unknown argument `{}` in COMBINE", shown(word))),
            }
        }
        take_alias(args, alias)?;
        Ok(fusion)
    }

    /// Fuses the lists, best first, and fills in the scores among the `stored` values.
    fn fuse(&self, lists: [Vec<Hit>; 2], stored: &[Stored]) -> Vec<Hit> {
        let mut all = BTreeMap::new();
        for (list, hits) in lists.into_iter().enumerate() {
            for (rank, hit) in (1u32..).zip(hits) {
                let own = hit.score;
                let (fused, scores) = all
                    .entry(Arc::clone(&hit.key))
                    .or_insert((Hit { score: 0.0, ..hit }, [None; 2]));
                scores[list] = Some(own);
                fused.score += if self.is_linear {
                    self.weights[list] * own
                } else {
                    1.0 / (self.constant + f64::from(rank))
                };
            }
        }

        let mut fused = Vec::from_iter(all.into_values().map(|(mut hit, scores)| {
            for (value, stored) in hit.values.iter_mut().zip(stored) {
                match stored {
                    Stored::Score => *value = Value::Number(hit.score),
                    Stored::ListScore(list) => {
                        *value = scores[*list].map_or(Value::Missing, Value::Number);
                    }
                    Stored::Field(_) | Stored::Distance(_) => {}
                }
            }
            hit
        }));

        fused.sort_by(|a, b| b.score.total_cmp(&a.score).then(a.write.cmp(&b.write)));
        fused
    }
}

/// Turns a distance into a score that is 1 for equal vectors.
fn similarity(metric: Metric, distance: f64) -> f64 {
    match metric {
        Metric::L2 => 1.0 / (1.0 + distance),
        Metric::Ip | Metric::Cosine => 1.0 - distance / 2.0,
    }
}

/// Runs FT.HYBRID with the word SEARCH in argument `at`. Fills in the profile, if there is one.
pub(super) fn hybrid(ctx: &mut Ctx<'_>, at: usize, mut profile: Option<&mut Profiling>) -> Result {
    let began_ns = ctx.data.env.server.ticks_ns();
    let index = queried(ctx)?;
    let mut args = Cursor::new(ctx.args, at);
    let mut aliases = Aliases::default();
    let mut options = QueryOptions::new(ctx);
    // Dialect 1 has no parameters, and the vector is one.
    options.dialect = options.dialect.max(2);
    options.scorer = Scorer::configured(&options.settings).unwrap_or(Scorer::Bm25Std);
    options.profiled_since_ns = profile.as_ref().map(|it| it.began_ns);

    let text = expect(&mut args, "SEARCH")?;
    take_alias(&mut args, &mut aliases.text)?;
    // YIELD_SCORE_AS may come before or after SCORER.
    if args.take("scorer") {
        options.parse(b"SCORER", &mut args, 2)?;
    }
    take_alias(&mut args, &mut aliases.text)?;
    let similar = Similar::parse(&mut args, &mut aliases.vector)?;
    let fusion = Fusion::parse(&mut args, &mut aliases.fused)?;
    let mut steps = Steps::parse(args, &mut options)?;
    if steps.paging.is_some() || options.dialect < 2 {
        return Err(error!("FT.HYBRID supports neither WITHCURSOR nor DIALECT 1"));
    }
    steps.default_for_hybrid(aliases.fused.is_none())?;

    // A document that changes before it is read must still be a candidate for one of the lists.
    let either = [text, similar.filter.unwrap_or(b"*")].map(|text| plain(&index, &options, text));
    let root = Clause::Or(either.into_iter().collect::<Result<_>>()?).into();
    let mut named = Vec::new();
    named.extend(aliases.text.map(|name| (name, Stored::ListScore(0))));
    named.extend(aliases.vector.map(|name| (name, Stored::ListScore(1))));
    named.extend(aliases.fused.map(|name| (name, Stored::Score)));
    let mut pipeline =
        steps.build(&index, Query { root, knn: None, yields: Vec::new() }, &named, &options)?;
    if pipeline.read_if_asked(ctx)?.is_break() {
        return Ok(());
    }

    let stored = pipeline.request.wanted.values.clone();
    let mut query = options.query(&index, text)?;
    unweigh_tags(&mut query.root);
    let by_text = options.request(&index, query, true, stored.clone());
    let (query, metric) = similar.query(&index, &options)?;
    let by_vector =
        options.request(&index, query, false, [&stored[..], &[Stored::Distance(0)]].concat());

    let Some(both) = find_lists(ctx, by_text, by_vector, fusion.window)? else { return Ok(()) };
    let mut lists = [Vec::new(), Vec::new()];
    let mut warnings = Vec::new();
    for (list, found) in both.into_iter().enumerate() {
        warnings.extend(found.warning.map(|it| format!("{} ({})", it.text(), LISTS[list])));
        lists[list] = found.hits;
        if let Some(profile) = &mut profile {
            profile.record(found.profiles, found.warning);
        }
    }

    // The distance was requested as an extra last value. Without it, both lists have the same
    // columns.
    for hit in &mut lists[1] {
        if let Some(Value::Number(distance)) = hit.values.pop() {
            hit.score = similarity(metric, distance);
        }
    }
    let hits = fusion.fuse(lists, &stored);
    pipeline.begin(Found { total: hits.len(), hits, ..Found::default() });
    pipeline.run(&mut ctx.data)?;
    warnings.extend(pipeline.warning.map(|it| it.text().to_owned()));

    write_results(ctx, &mut pipeline, &warnings, began_ns);
    Ok(())
}

/// Finds the first `window` results of both queries. A part gets `None`, because it has answered.
fn find_lists(
    ctx: &mut Ctx<'_>,
    mut by_text: Request,
    mut by_vector: Request,
    window: usize,
) -> Result<Option<[Found; 2]>> {
    by_text.wanted.order = Some((Stored::Score, true));
    by_vector.wanted.order = Some((Stored::Distance(0), false));
    let mut requests = [&mut by_text, &mut by_vector];
    for request in &mut requests {
        request.wanted.page = Page::first(window);
        request.wanted.counts = false;
    }

    let parts = match parts::ask(ctx, &mut requests)? {
        Asked::Merge(parts) => Some(parts),
        Asked::Answered => None,
        Asked::Compute => {
            let both = (options::find(ctx, &by_text, None)?, options::find(ctx, &by_vector, None)?);
            parts::answer(ctx, both)
        }
    };
    let Some(parts) = parts else { return Ok(None) };

    let (texts, vectors) = parts.into_iter().unzip();
    Ok(Some([by_text.merge(ctx, texts, None), by_vector.merge(ctx, vectors, None)]))
}

fn write_results(ctx: &mut Ctx<'_>, pipeline: &mut Pipeline, warnings: &[String], began_ns: Ticks) {
    let reply = &mut ctx.reply;
    let (total, count) = pipeline.counts();
    reply.map(4);
    reply.status("total_results");
    reply.integer(total as i64);
    reply.status("results");
    reply.array(count);
    pipeline.take_rows(count, |pairs| results::row(reply, pairs));
    reply.status("warnings");
    reply.array(warnings.len());
    for warning in warnings {
        reply.status(warning);
    }
    reply.status("execution_time");
    reply.double((ctx.data.env.server.ticks_ns() - began_ns) as f64 / 1e6);
}
