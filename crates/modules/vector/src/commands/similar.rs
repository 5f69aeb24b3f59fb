//! VSIM: the elements that are most similar to a vector or to another element.
//!
//! A score is `1 - distance / 2`: 1 for the same direction, and 0 for the opposite one.
//!
//! VSIM releases its shard only for a large COUNT. A usual search takes well under a millisecond,
//! and detaching its key would not let a second search run beside it.

use ochre_base::num::parse_f64;
use ochre_base::token;
use ochre_command::args::is;
use ochre_command::spec::{CommandSpec, Extent, Flags};
use ochre_command::{Ctx, Cursor, Reply, ReplyError, Result};

use super::{
    BAD_EF, EF_RANGE, KEY_READ, bulk_or_null, project, row, vector, within, wrong_dimension,
};
use crate::filter::{Filter, Invalid};
use crate::index::NodeId;
use crate::set::{Similar, VectorSet};

/// Specs of the commands in this file.
pub(crate) const COMMANDS: &[CommandSpec] = &[row("vsim", -4, Flags::READONLY, vsim)
    .keys(KEY_READ)
    .extent(Extent::WholeWith("truth"))
    .docs(
        "8.0.0",
        "Finds the elements of a vector set that are most similar to a vector or an element.",
        "O(log(N)) for a small COUNT, and O(N) with TRUTH",
        "key <ELE element | FP32 blob | VALUES count value [value ...]> [WITHSCORES] \
         [WITHATTRIBS] [COUNT count] [EPSILON delta] [EF ef] [FILTER expression] \
         [FILTER-EF effort] [TRUTH] [NOTHREAD]",
    )];

/// The default FILTER-EF for each result that COUNT asks for.
const EFFORT_PER_RESULT: usize = 100;

const NO_ELEMENT: ReplyError = ReplyError::fixed("ERR element not found in set");
const BAD_OPTION: ReplyError = ReplyError::fixed("ERR syntax error in VSIM command");
const BAD_COUNT: ReplyError = ReplyError::fixed("ERR invalid COUNT");
const BAD_EPSILON: ReplyError = ReplyError::fixed("ERR invalid EPSILON");
const BAD_FILTER_EF: ReplyError = ReplyError::fixed("ERR invalid FILTER-EF");
const LONG_FILTER: ReplyError = ReplyError::fixed("ERR FILTER expression is too long");

#[derive(Debug, Default)]
struct Options<'a> {
    with_scores: bool,
    with_attributes: bool,
    is_exact: bool,
    count: usize,
    ef: usize,
    /// The largest difference of a result's score from 1.
    epsilon: f64,
    filter: Option<Filter<'a>>,
    /// The length of the filter's text, as a measure of its work.
    filter_bytes: usize,
    filter_ef: Option<usize>,
}

fn vsim(ctx: &mut Ctx<'_>) -> Result {
    let Some(set) = ctx.data.module::<VectorSet>(ctx.key(1))? else {
        ctx.reply.empty_array();
        return Ok(());
    };
    let mut args = Cursor::new(ctx.args, 2);
    let query = query(set, &mut args)?;
    let options = Options::parse(args)?;
    let found = options.search(set, &query);
    options.reply(&mut ctx.reply, set, &found);
    Ok(())
}

/// Parses the query. A set with a projection takes vectors of either dimension.
fn query(set: &VectorSet, args: &mut Cursor<'_>) -> Result<Vec<f32>> {
    if args.take("ele") {
        return Ok(set.vector(set.find(args.need()?).ok_or(NO_ELEMENT)?));
    }
    let vector = vector(args)?;
    let shape = set.shape();
    match &shape.projection {
        _ if vector.len() == shape.dim => Ok(vector),
        Some(projection) => project(projection, &vector),
        None => Err(wrong_dimension(vector.len(), shape.dim)),
    }
}

impl<'a> Options<'a> {
    fn parse(mut args: Cursor<'a>) -> Result<Self> {
        let mut all = Self { count: 10, ef: 100, epsilon: 1.0, ..Self::default() };
        while let Some(option) = args.take_next() {
            let mut value = || args.take_next().ok_or(BAD_OPTION);
            if is(option, "withscores") {
                all.with_scores = true;
            } else if is(option, "withattribs") {
                all.with_attributes = true;
            } else if is(option, "truth") {
                all.is_exact = true;
            } else if is(option, "count") {
                all.count = within(value()?, 1..=usize::MAX, BAD_COUNT)?;
            } else if is(option, "ef") {
                all.ef = within(value()?, EF_RANGE, BAD_EF)?;
            } else if is(option, "epsilon") {
                all.epsilon = parse_f64(value()?).filter(|x| *x > 0.0).ok_or(BAD_EPSILON)?;
            } else if is(option, "filter") {
                let text = value()?;
                all.filter = Some(Filter::compile(text).map_err(filter_error)?);
                all.filter_bytes = text.len();
            } else if is(option, "filter-ef") {
                all.filter_ef = Some(within(value()?, 1..=usize::MAX, BAD_FILTER_EF)?);
            } else if !is(option, "nothread") {
                return Err(BAD_OPTION);
            }
        }
        Ok(all)
    }

    fn search(&self, set: &VectorSet, query: &[f32]) -> Vec<(NodeId, f32)> {
        let matches = |filter: &Filter<'_>, node| {
            set.attributes(node).is_some_and(|attributes| {
                let steps = self.filter_bytes + attributes.len() / token::STEP_BYTES;
                token::should_continue(steps) && filter.matches(attributes)
            })
        };
        let effort = self.filter_ef.unwrap_or(self.count.saturating_mul(EFFORT_PER_RESULT));
        let similar = Similar {
            count: self.count,
            radius: 2.0 * self.epsilon,
            ef: if self.is_exact { usize::MAX } else { self.ef },
            effort: if self.is_exact || self.filter.is_none() { usize::MAX } else { effort },
            accepts: &|node| self.filter.as_ref().is_none_or(|filter| matches(filter, node)),
        };
        set.similar(query, similar)
    }

    fn reply(&self, reply: &mut Reply<'_>, set: &VectorSet, found: &[(NodeId, f32)]) {
        let extras = usize::from(self.with_scores) + usize::from(self.with_attributes);
        let is_map = extras > 0 && reply.is_resp3();
        if is_map {
            reply.map(found.len());
        } else {
            reply.array(found.len() * (1 + extras));
        }
        for &(node, distance) in found {
            reply.bulk(set.name(node));
            if is_map && extras == 2 {
                reply.array(2);
            }
            if self.with_scores {
                reply.double(1.0 - f64::from(distance) / 2.0);
            }
            if self.with_attributes {
                bulk_or_null(reply, set.attributes(node));
            }
        }
    }
}

fn filter_error(invalid: Invalid<'_>) -> ReplyError {
    let Invalid::Near(rest) = invalid else { return LONG_FILTER };
    let rest = String::from_utf8_lossy(rest);
    ReplyError::new(format!("ERR syntax error in FILTER expression near: {rest}"))
}
