//! FT.AGGREGATE: a query's results pass as rows through steps that compute, filter, group and sort.
//!
//! Rows are pushed through the steps one by one, so only sorting and grouping hold many. If the index
//! has all their values, they enter as the query finds them. Otherwise the documents are read in
//! chunks, without the index's lock. A pipeline can stop between two chunks, and a cursor is such a
//! pipeline.
//!
//! The command's budget limits the rows and groups. The query's time limit applies once more to the
//! steps. A cursor that reaches it returns a short page and goes on; any other pipeline ends there.

mod collect;
pub(crate) mod cursors;
pub(crate) mod expression;
mod functions;
pub(crate) mod parse;
mod reduce;
mod split;

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::ops::ControlFlow;
use std::sync::Arc;

use ochre_base::compat::Compat;
use ochre_base::key_hasher::KeyHasher;
use ochre_base::token::{self, Deadline};
use ochre_command::outcome::Result;
use ochre_command::{Ctx, Data, Reply};

use self::expression::Expression;
use self::reduce::{Reducer, State};
use crate::commands::options::{self, allow_timeout};
use crate::commands::results;
use crate::hits::{CHUNK, Request};
use crate::parts::{self, Asked};
use crate::query::profile::Profile;
use crate::query::run::{Found, Hit, Matched, Page, Stored, Warning};
use crate::schema::Selector;
use crate::source::Source;
use crate::value::Value;

/// Results beyond a LIMIT that replace documents which change before they are read.
const SPARE_RESULTS: usize = 16;

/// Values by column.
#[derive(Debug, Default)]
struct Row {
    values: Vec<Value>,
    /// The fields of `LOAD *`.
    rest: Vec<(Vec<u8>, Value)>,
    /// In a part: the document's name, which orders equal rows.
    key: Option<Arc<[u8]>>,
}
ochre_command::wire_struct!(Row { values, rest, key });

impl Row {
    #[inline]
    fn set(&mut self, column: usize, value: Value) {
        if column >= self.values.len() {
            self.values.resize(column + 1, Value::Missing);
        }
        self.values[column] = value;
    }

    fn get(&self, column: usize) -> &Value {
        self.values.get(column).unwrap_or(&Value::Missing)
    }
}

/// The source of a column in the pipeline's input rows.
#[derive(Debug)]
enum Input {
    /// One of the hit's values.
    Stored(usize),
    /// One of the selectors that are read from the document.
    Loaded(usize),
    Key,
}

#[derive(Debug)]
enum Step {
    Apply(Expression, usize),
    Filter(Expression),
    Arrange(Arrange),
    Group(Group),
}

/// SORTBY and LIMIT.
#[derive(Debug, Default)]
struct Arrange {
    /// The columns to sort by, each with `true` for descending order.
    keys: Vec<(usize, bool)>,
    skipped: usize,
    /// Number of rows to keep. `None` keeps ten sorted rows, as in RediSearch.
    count: Option<usize>,
    seen: usize,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Group {
    keys: Vec<usize>,
    reducers: Vec<Reducer>,
    groups: HashMap<Vec<Value>, Vec<State>, BuildHasherDefault<KeyHasher>>,
}

impl Arrange {
    fn end(&self) -> usize {
        self.skipped.saturating_add(self.count.unwrap_or(10))
    }

    /// Sorts the rows, and drops those after the page.
    fn trim(&mut self) {
        self.rows.sort_by(|a, b| {
            let mut orders =
                self.keys.iter().map(|(at, down)| a.get(*at).sort_order(b.get(*at), *down));
            orders.find(|order| order.is_ne()).unwrap_or_else(|| a.key.cmp(&b.key))
        });
        self.rows.truncate(self.end());
    }
}

impl Group {
    /// Adds a row to its group. If a grouping value is an array, the row joins one group per
    /// element.
    fn add(&mut self, row: &Row) -> Result {
        // Most rows have one plain value to group by, and their group exists.
        if let [column] = self.keys[..]
            && let Some(states) = self.groups.get_mut(std::slice::from_ref(row.get(column)))
            && !matches!(row.get(column), Value::Array(_))
        {
            token::spend(self.reducers.len())?;
            self.reducers.iter().zip(states).for_each(|(reducer, state)| reducer.add(state, row));
            return Ok(());
        }
        self.add_below(row, &mut Vec::new())
    }

    /// Adds a row to the groups whose keys begin with `key`.
    fn add_below(&mut self, row: &Row, key: &mut Vec<Value>) -> Result {
        // Several arrays multiply the work.
        token::spend(10 + self.reducers.len())?;

        // Each level of the recursion adds one column to `key`.
        if let Some(column) = self.keys.get(key.len()) {
            let choices = match row.get(*column) {
                Value::Array(items) if !items.is_empty() => &items[..],
                Value::Array(_) | Value::Missing => &[Value::Null],
                one => std::slice::from_ref(one),
            };
            for choice in choices {
                key.push(choice.clone());
                self.add_below(row, key)?;
                key.pop();
            }
            return Ok(());
        }

        let add = |states: &mut [State]| {
            for (reducer, state) in self.reducers.iter().zip(states) {
                reducer.add(state, row);
            }
        };
        if let Some(states) = self.groups.get_mut(key) {
            add(states);
        } else {
            let states = Vec::from_iter(self.reducers.iter().map(|_| State::default()));
            add(self.groups.entry(key.clone()).or_insert(states));
        }
        Ok(())
    }
}

/// The steps of a pipeline, with the rows that have passed them.
#[derive(Debug, Default)]
struct Flow {
    steps: Vec<Step>,
    output: VecDeque<Row>,
    /// Number of the results, or of the last step's groups, that a FILTER has dropped.
    dropped: usize,
}

impl Flow {
    /// The SORTBY or LIMIT that only APPLY steps precede, if there is one.
    fn first_selecting(&self) -> Option<&Arrange> {
        match self.steps.iter().find(|step| !matches!(step, Step::Apply(..)))? {
            Step::Arrange(page) => Some(page),
            _ => None,
        }
    }

    /// Passes a row through the steps from `first` on, until one keeps or drops it. A row that
    /// is kept leaves an empty one in its place.
    fn push(&mut self, first: usize, row: &mut Row) -> Result {
        for step in &mut self.steps[first..] {
            token::spend(10)?;
            match step {
                Step::Apply(expression, column) => {
                    row.set(*column, expression.evaluate(&row.values)?);
                }
                Step::Filter(expression) if expression.evaluate(&row.values)?.is_true() => {}
                Step::Filter(_) => {
                    self.dropped += 1;
                    return Ok(());
                }
                Step::Arrange(page) if page.keys.is_empty() => {
                    page.seen += 1;
                    if page.seen <= page.skipped || page.seen > page.end() {
                        return Ok(());
                    }
                }
                Step::Arrange(sort) => {
                    sort.rows.push(std::mem::take(row));
                    // Trimming at twice the page bounds the memory without a sort for each row.
                    if sort.rows.len() >= sort.end().saturating_mul(2).max(CHUNK) {
                        sort.trim();
                    }
                    return Ok(());
                }
                Step::Group(group) => return group.add(row),
            }
        }

        token::check()?;
        self.output.push_back(std::mem::take(row));
        Ok(())
    }
}

/// A running FT.AGGREGATE.
#[derive(Debug)]
pub(crate) struct Pipeline {
    pub(crate) request: Request,
    dialect: u8,
    /// The columns of the pipeline's input rows, with their sources.
    inputs: Vec<(usize, Input)>,
    loaded: Vec<Selector>,
    loads_all: bool,
    flow: Flow,
    /// The column names of the pipeline's output rows.
    names: Vec<Vec<u8>>,
    /// The results that have not entered the steps; `None` once the steps have ended.
    hits: Option<std::vec::IntoIter<Hit>>,
    /// The number of rows that `search-max-aggregate-results` still lets out.
    rows_left: usize,
    /// The number of results, or of the last step's groups.
    total: usize,
    pub(crate) warning: Option<Warning>,
    pub(crate) profiles: Vec<Profile>,
    /// In a cluster: the command from which other nodes build the same pipeline.
    command: Vec<Vec<u8>>,
    /// The rows and groups go to a coordinator.
    is_part: bool,
}

impl Pipeline {
    fn reads_documents(&self) -> bool {
        self.loads_all || !self.loaded.is_empty()
    }

    /// Runs the query. With `counts`, the total includes the results behind a LIMIT. A pipeline that
    /// `is_paged` has a time limit for each page, so none of its steps runs yet. A part breaks off, because
    /// it has answered.
    pub(crate) fn find(
        &mut self,
        ctx: &mut Ctx<'_>,
        counts: bool,
        is_paged: bool,
    ) -> Result<ControlFlow<()>> {
        self.request.wanted.counts = counts;
        if let Some((_, near)) = &self.request.query.knn {
            self.request.wanted.order = near.yields.map(|at| (Stored::Distance(at), false));
        } else if !(is_paged && self.reads_documents()) {
            // While a cursor is open, any number of the results may lose their documents.
            self.narrow_query();
        }

        if self.is_split(ctx, is_paged) {
            return self.find_split(ctx);
        }

        let parts = match parts::ask(ctx, &mut [&mut self.request])? {
            Asked::Merge(parts) => Some(parts),
            Asked::Answered => None,
            Asked::Compute => {
                let found = self.find_here(ctx, !is_paged && !self.request.needs_merge())?;
                parts::answer(ctx, found)
            }
        };
        let Some(parts) = parts else { return Ok(ControlFlow::Break(())) };

        self.begin(self.request.merge(ctx, parts, None));
        Ok(ControlFlow::Continue(()))
    }

    /// Runs the query on this node. With `may_stream`, rows that need no document enter the steps at once.
    fn find_here(&mut self, ctx: &mut Ctx<'_>, may_stream: bool) -> Result<Found> {
        let takes_rows = may_stream && !self.reads_documents();
        let Self { request, inputs, flow, is_part, .. } = self;
        let mut row = Row::default();
        let mut outcome = Ok(());
        let mut push = |result: Matched<'_>| {
            for (column, input) in &*inputs {
                let value = match input {
                    Input::Stored(at) => result.value(request.wanted.values[*at]),
                    Input::Key => Value::Text(result.key().clone()),
                    Input::Loaded(_) => Value::Missing,
                };
                row.set(*column, value);
            }
            row.key = is_part.then(|| Arc::clone(result.key()));
            outcome = flow.push(0, &mut row);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };

        let found = options::find(ctx, request, takes_rows.then_some(&mut push))?;
        // The time limit ends a step with an error.
        if found.warning != Some(Warning::Timeout) {
            outcome?;
        }
        Ok(found)
    }

    /// Lets the query leave out the results that the first SORTBY or LIMIT would drop.
    fn narrow_query(&mut self) {
        let spare = if self.reads_documents() { SPARE_RESULTS } else { 0 };
        let wanted = &mut self.request.wanted;
        let steps = &self.flow.steps;
        let page = match (steps.first(), self.flow.first_selecting()) {
            (_, Some(page)) if page.keys.is_empty() => page,
            (Some(Step::Arrange(page)), _) => {
                let [(column, is_descending)] = page.keys[..] else { return };
                let input = self.inputs.iter().find(|(known, _)| *known == column);
                let Some((_, Input::Stored(at))) = input else { return };
                wanted.order = Some((wanted.values[*at], is_descending));
                page
            }
            _ => return,
        };
        wanted.page = Page::first(page.end().saturating_add(spare));
        // A count is all that LIMIT 0 0 asks for.
        wanted.counts |= page.end() == 0;
    }

    /// Takes over the query's results.
    pub(crate) fn begin(&mut self, found: Found) {
        self.total = found.total;
        self.warning = found.warning;
        self.profiles = found.profiles;
        self.hits = Some(found.hits.into_iter());
    }

    /// Whether all rows have been written.
    pub(crate) fn is_done(&self) -> bool {
        self.rows_left == 0 || self.hits.is_none() && self.flow.output.is_empty()
    }

    /// Runs the pipeline to its end or timeout. Only the rows that are ready by then are kept.
    pub(crate) fn run(&mut self, data: &mut Data<'_>) -> Result {
        let deadline = Deadline::after_ms(self.request.timeout_ms);
        let mut outcome = Ok(());
        while outcome.is_ok() && self.hits.is_some() {
            outcome = self.step(data);
        }
        let is_late = deadline.end();
        if !is_late {
            return outcome;
        }
        allow_timeout(data, self.warning)?;
        self.warning = Some(Warning::Timeout);
        self.hits = None;
        Ok(())
    }

    /// Runs the pipeline until more than `count` rows are ready, or to its end or timeout.
    pub(crate) fn advance(&mut self, data: &mut Data<'_>, count: usize) -> Result {
        let began_ns = data.env.server.ticks_ns();
        while self.flow.output.len() <= count && self.hits.is_some() {
            self.step(data)?;
            let elapsed_ms = (data.env.server.ticks_ns() - began_ns) / 1_000_000;
            let timeout_ms = self.request.timeout_ms;
            let is_late = timeout_ms != 0 && elapsed_ms > timeout_ms;
            if is_late && self.hits.is_some() {
                // A short page loses no row, so it is no error.
                break;
            }
        }
        Ok(())
    }

    /// Passes the next chunk of results through the steps. After the last one, ends the steps.
    fn step(&mut self, data: &mut Data<'_>) -> Result {
        // No document beyond a LIMIT needs to be read.
        let limit = self.flow.first_selecting().filter(|page| page.keys.is_empty());
        let room = limit.map_or(CHUNK, |page| page.end().saturating_sub(page.seen));
        let hits = Vec::from_iter(self.hits.iter_mut().flatten().take(room.min(CHUNK)));
        if hits.is_empty() {
            self.hits = None;
            self.finish(data.env.compat)?;
        } else if self.reads_documents() && data.cluster().is_some() {
            for mut row in self.read_from_owners(data, hits)? {
                self.flow.push(0, &mut row)?;
            }
        } else if self.reads_documents() {
            let selectors = (!self.loads_all).then_some(&self.loaded[..]);
            for (hit, source) in self.request.read(data, hits, selectors)? {
                self.flow.push(0, &mut self.row(hit, Some(&source))?)?;
            }
        } else {
            for hit in hits {
                self.flow.push(0, &mut self.row(hit, None)?)?;
            }
        }
        Ok(token::check()?)
    }

    fn row(&self, mut hit: Hit, source: Option<&Source>) -> Result<Row> {
        let loaded =
            source.map(|source| source.values(&hit.key, &self.loaded, self.dialect)).transpose()?;
        let mut row = Row {
            values: Vec::with_capacity(self.inputs.len() + 2),
            rest: Vec::new(),
            key: self.is_part.then(|| Arc::clone(&hit.key)),
        };
        for (column, input) in &self.inputs {
            let value = match input {
                Input::Stored(at) => {
                    hit.values.get_mut(*at).map(std::mem::take).unwrap_or_default()
                }
                Input::Loaded(at) => loaded.as_ref().map_or(Value::Missing, |all| all[*at].clone()),
                Input::Key => Value::Text(hit.key.clone()),
            };
            row.set(*column, value);
        }
        if self.loads_all
            && let Some(source) = source
        {
            row.rest = source.everything(&self.request.definition.schema, self.dialect);
        }
        Ok(row)
    }

    /// Flushes each step's buffered rows into the following steps.
    fn finish(&mut self, compat: Compat) -> Result {
        for at in 0..self.flow.steps.len() {
            let mut rows = Vec::new();
            match &mut self.flow.steps[at] {
                Step::Arrange(sort) => {
                    sort.trim();
                    rows.extend(std::mem::take(&mut sort.rows).into_iter().skip(sort.skipped));
                }
                Step::Group(_) if self.is_part => {}
                Step::Group(Group { reducers, groups, .. }) => {
                    self.total = groups.len();
                    self.flow.dropped = 0;
                    let mut groups = Vec::from_iter(std::mem::take(groups));
                    groups.sort_unstable_by(|a, b| a.0.cmp(&b.0));
                    for (mut values, states) in groups {
                        token::spend(10 * reducers.len())?;
                        values.extend(
                            reducers.iter().zip(states).map(|(it, state)| it.finish(state, compat)),
                        );
                        rows.push(Row { values, ..Row::default() });
                    }
                }
                Step::Apply(..) | Step::Filter(_) => {}
            }

            for mut row in rows {
                self.flow.push(at + 1, &mut row)?;
            }
        }
        Ok(())
    }

    /// Replies with up to `count` of the rows that are ready. `more` adds pairs to the RESP3 map.
    pub(crate) fn write(&mut self, reply: &mut Reply<'_>, count: usize, more: usize) {
        let (total, ready) = self.counts();
        let count = count.min(ready);
        results::begin(reply, total, count, 1, more);
        self.take_rows(count, |pairs| {
            if reply.is_resp3() {
                reply.map(2);
            }
            results::fields(reply, Some(pairs));
        });
        results::end(reply, self.warning);
    }

    /// The number of all results, and of the rows that are ready.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.total.saturating_sub(self.flow.dropped), self.flow.output.len().min(self.rows_left))
    }

    /// Passes on the names and values of the next `count` rows, which must be ready.
    pub(crate) fn take_rows(&mut self, count: usize, mut each: impl FnMut(&[(&Vec<u8>, &Value)])) {
        self.rows_left -= count;
        for row in self.flow.output.drain(..count) {
            let named =
                self.names.iter().zip(&row.values).filter(|(_, it)| !matches!(it, Value::Missing));
            let rest = row.rest.iter().filter(|(name, _)| !self.names.contains(name));
            each(&Vec::from_iter(named.chain(rest.map(|(name, value)| (name, value)))));
        }
    }
}
