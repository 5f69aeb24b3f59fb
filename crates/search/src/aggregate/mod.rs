//! FT.AGGREGATE: a query's results pass as rows through steps that compute, filter, group and sort.
//!
//! Rows are pushed through the steps in chunks, so only sorting and grouping hold many. A pipeline can
//! stop between two chunks, and a cursor is such a pipeline. No lock is held while steps run.
//!
//! All rows and groups that a pipeline holds count against [`BYTES_MAX`].

pub(crate) mod cursors;
pub(crate) mod expression;
mod functions;
pub(crate) mod parse;
mod reduce;

use std::collections::{BTreeMap, VecDeque};

use ochre_command::outcome::{ReplyError, Result};
use ochre_command::{Data, Reply};

use self::expression::Expression;
use self::reduce::{Reducer, State};
use crate::commands::results;
use crate::hits::{CHUNK, Request};
use crate::query::run::{Found, Hit};
use crate::schema::Place;
use crate::source::{Extra, Source};
use crate::value::Value;

/// Most memory in the rows and groups of one pipeline, in bytes.
const BYTES_MAX: usize = 512 << 20;

const TOO_LARGE: ReplyError = ReplyError::fixed(
    "The aggregation needs more than 512 MB. Use LIMIT, SORTBY with MAX, or WITHCURSOR.",
);

/// Values by column.
#[derive(Debug, Default)]
struct Row {
    values: Vec<Value>,
    /// The fields of `LOAD *`.
    rest: Vec<(Vec<u8>, Value)>,
}

impl Row {
    fn weight(&self) -> usize {
        let rest =
            self.rest.iter().map(|(name, value)| name.len() + size_of_val(name) + value.weight());
        size_of::<Self>() + self.values.iter().map(Value::weight).chain(rest).sum::<usize>()
    }

    fn set(&mut self, column: usize, value: Value) {
        self.values.resize(self.values.len().max(column + 1), Value::Missing);
        self.values[column] = value;
    }

    fn get(&self, column: usize) -> &Value {
        self.values.get(column).unwrap_or(&Value::Missing)
    }
}

/// The source of a column of the first rows.
#[derive(Debug)]
enum Input {
    /// One of the hit's values.
    Stored(usize),
    /// One of the places that are read from the document.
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
    /// Columns, each with whether it descends.
    keys: Vec<(usize, bool)>,
    skipped: usize,
    /// `None` keeps ten sorted rows, as in RediSearch.
    count: Option<usize>,
    seen: usize,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Group {
    keys: Vec<usize>,
    reducers: Vec<Reducer>,
    groups: BTreeMap<Vec<Value>, Vec<State>>,
}

/// The memory that a pipeline holds.
#[derive(Debug, Default)]
struct Budget(usize);

impl Budget {
    fn spend(&mut self, bytes: usize) -> Result {
        self.0 += bytes;
        if self.0 > BYTES_MAX { Err(TOO_LARGE) } else { Ok(()) }
    }

    fn release(&mut self, row: &Row) {
        self.0 = self.0.saturating_sub(row.weight());
    }
}

impl Arrange {
    fn end(&self) -> usize {
        self.skipped.saturating_add(self.count.unwrap_or(10))
    }

    /// Sorts the rows, and drops those after the page.
    fn trim(&mut self, budget: &mut Budget) {
        self.rows.sort_by(|a, b| {
            let mut orders =
                self.keys.iter().map(|(at, down)| a.get(*at).sort_order(b.get(*at), *down));
            orders.find(|order| order.is_ne()).unwrap_or(std::cmp::Ordering::Equal)
        });
        let end = self.end().min(self.rows.len());
        self.rows.drain(end..).for_each(|row| budget.release(&row));
    }
}

impl Group {
    /// Adds a row to its group. A key that is an array puts it into a group for each element.
    fn add(&mut self, row: &Row, key: &mut Vec<Value>, budget: &mut Budget) -> Result {
        if let Some(column) = self.keys.get(key.len()) {
            let choices = match row.get(*column) {
                Value::Array(items) if !items.is_empty() => &items[..],
                Value::Array(_) | Value::Missing => &[Value::Null],
                one => std::slice::from_ref(one),
            };
            // Several arrays multiply the work, also where the groups exist.
            budget.spend(choices.len() - 1)?;
            for choice in choices {
                key.push(choice.clone());
                self.add(row, key, budget)?;
                key.pop();
            }
            return Ok(());
        }
        let add = |states: &mut [State], budget: &mut Budget| {
            let mut pairs = self.reducers.iter().zip(states);
            pairs.try_for_each(|(reducer, state)| budget.spend(reducer.add(state, row)))
        };
        if let Some(states) = self.groups.get_mut(key) {
            return add(states, budget);
        }
        let states = Vec::from_iter(self.reducers.iter().map(|_| State::default()));
        budget
            .spend(64 + size_of_val(&states[..]) + key.iter().map(Value::weight).sum::<usize>())?;
        add(self.groups.entry(key.clone()).or_insert(states), budget)
    }
}

/// A running FT.AGGREGATE.
#[derive(Debug)]
pub(crate) struct Pipeline {
    pub(crate) request: Request,
    dialect: u8,
    /// The columns of the first rows, with their sources.
    inputs: Vec<(usize, Input)>,
    loaded: Vec<Place>,
    loads_all: bool,
    steps: Vec<Step>,
    /// The names of the last rows' columns.
    names: Vec<Vec<u8>>,
    /// The results that have not entered the steps; `None` once the steps have ended.
    hits: Option<std::vec::IntoIter<Hit>>,
    output: VecDeque<Row>,
    budget: Budget,
    /// The number of results, or of the last step's groups.
    total: usize,
    warning: Option<&'static str>,
}

impl Pipeline {
    /// Takes over the query's results.
    pub(crate) fn begin(&mut self, found: Found) {
        (self.total, self.warning, self.hits) =
            (found.total, found.warning, Some(found.hits.into_iter()));
    }

    /// Whether all rows have been written.
    pub(crate) fn is_done(&self) -> bool {
        self.hits.is_none() && self.output.is_empty()
    }

    /// Bytes of memory, about.
    fn weight(&self) -> usize {
        self.budget.0 + self.hits.as_ref().map_or(0, |hits| hits.len() * 2 * size_of::<Hit>())
    }

    /// Runs until more than `count` rows are ready, or to the end.
    pub(crate) fn advance(&mut self, data: &mut Data<'_>, count: usize) -> Result {
        while self.output.len() <= count {
            let room = self.steps.iter().find(|step| !matches!(step, Step::Apply(..)));
            let room = match room {
                Some(Step::Arrange(it)) if it.keys.is_empty() => it.end().saturating_sub(it.seen),
                _ => CHUNK,
            };
            let Some(hits) = &mut self.hits else { break };
            let hits = Vec::from_iter(hits.take(room.min(CHUNK)));
            if hits.is_empty() {
                self.hits = None;
                return self.finish();
            } else if self.loaded.is_empty() && !self.loads_all {
                hits.into_iter().try_for_each(|hit| self.push(0, self.row(hit, None)?))?;
            } else {
                let extra = if self.loads_all { Extra::All } else { Extra::These(&self.loaded) };
                for (hit, source) in self.request.read(data, hits, extra) {
                    self.push(0, self.row(hit, Some(&source))?)?;
                }
            }
        }
        Ok(())
    }

    fn row(&self, mut hit: Hit, source: Option<&Source>) -> Result<Row> {
        let loaded =
            source.map(|source| source.values(&hit.key, &self.loaded, self.dialect)).transpose()?;
        let mut row = Row { values: Vec::with_capacity(self.inputs.len() + 2), rest: Vec::new() };
        for (column, input) in &self.inputs {
            let value = match input {
                Input::Stored(at) => std::mem::take(&mut hit.values[*at]),
                Input::Loaded(at) => loaded.as_ref().map_or(Value::Missing, |all| all[*at].clone()),
                Input::Key => Value::Text(hit.key.clone()),
            };
            row.set(*column, value);
        }
        if let Some(source) = source.filter(|_| self.loads_all) {
            row.rest = source.everything(&self.request.index.schema, self.dialect);
        }
        Ok(row)
    }

    /// Passes a row through the steps from `first` on, until one keeps or drops it.
    fn push(&mut self, first: usize, mut row: Row) -> Result {
        for step in &mut self.steps[first..] {
            match step {
                Step::Apply(expression, column) => {
                    row.set(*column, expression.evaluate(&row.values)?);
                }
                Step::Filter(expression) if expression.evaluate(&row.values)?.is_true() => {}
                Step::Filter(_) => {
                    self.total = self.total.saturating_sub(1);
                    return Ok(());
                }
                Step::Arrange(page) if page.keys.is_empty() => {
                    page.seen += 1;
                    if page.seen <= page.skipped || page.seen > page.end() {
                        return Ok(());
                    }
                }
                Step::Arrange(sort) => {
                    self.budget.spend(row.weight())?;
                    sort.rows.push(row);
                    if sort.rows.len() >= sort.end().saturating_mul(2).max(CHUNK) {
                        sort.trim(&mut self.budget);
                    }
                    return Ok(());
                }
                Step::Group(group) => return group.add(&row, &mut Vec::new(), &mut self.budget),
            }
        }
        self.budget.spend(row.weight())?;
        self.output.push_back(row);
        Ok(())
    }

    /// Lets each step pass on what it has kept.
    fn finish(&mut self) -> Result {
        for at in 0..self.steps.len() {
            let mut rows = Vec::new();
            match &mut self.steps[at] {
                Step::Arrange(sort) => {
                    sort.trim(&mut self.budget);
                    rows.extend(std::mem::take(&mut sort.rows).into_iter().skip(sort.skipped));
                }
                Step::Group(Group { reducers, groups, .. }) => {
                    self.total = groups.len();
                    for (mut values, states) in std::mem::take(groups) {
                        values.extend(
                            reducers.iter().zip(states).map(|(it, state)| it.finish(state)),
                        );
                        rows.push(Row { values, rest: Vec::new() });
                    }
                }
                Step::Apply(..) | Step::Filter(_) => {}
            }
            for row in rows {
                self.budget.release(&row);
                self.push(at + 1, row)?;
            }
        }
        Ok(())
    }

    /// Replies with up to `count` of the rows that are ready. `more` adds pairs to the RESP3 map.
    pub(crate) fn write(&mut self, reply: &mut Reply<'_>, count: usize, more: usize) {
        let count = count.min(self.output.len());
        results::begin(reply, self.total, (count, 1), more);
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
        (self.total, self.output.len())
    }

    /// Passes on the names and values of the next `count` rows, which must be ready.
    pub(crate) fn take_rows(&mut self, count: usize, mut each: impl FnMut(&[(&Vec<u8>, &Value)])) {
        for row in self.output.drain(..count) {
            let named =
                self.names.iter().zip(&row.values).filter(|(_, it)| !matches!(it, Value::Missing));
            let rest = row.rest.iter().filter(|(name, _)| !self.names.contains(name));
            each(&Vec::from_iter(named.chain(rest.map(|(name, value)| (name, value)))));
            self.budget.release(&row);
        }
    }
}
