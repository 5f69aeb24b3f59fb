//! A pipeline in a cluster.
//!
//! The parts run the steps up to the first GROUPBY, SORTBY or LIMIT, and send their reducers' states or
//! their best rows. The coordinator merges those, and runs the rest.
//!
//! After KNN, a fusion or BM25STD.NORM, and for a cursor that need not hold all rows, the parts send hits
//! instead. The coordinator runs all steps, and reads the documents from their present owners. So a moving
//! slot loses no row.

use std::collections::HashMap;
use std::ops::ControlFlow::{self, Break, Continue};

use ochre_command::parts::Role;
use ochre_command::wire::MALFORMED;
use ochre_command::{Ctx, Data, Result, wire_struct};

use super::reduce::State;
use super::{Pipeline, Row, Step};
use crate::parts::{self, Asked};
use crate::query::run::{Found, Hit};
use crate::value::Value;

/// The result of one part.
#[derive(Debug)]
struct Partial {
    found: Found,
    dropped: usize,
    rows: Vec<Row>,
    groups: Vec<(Vec<Value>, Vec<State>)>,
}
wire_struct!(Partial { found, dropped, rows, groups });

impl Pipeline {
    /// The position of the first step that needs the rows of all parts.
    fn meeting_point(&self) -> usize {
        self.flow
            .steps
            .iter()
            .take_while(|it| matches!(it, Step::Apply(..) | Step::Filter(_)))
            .count()
    }

    /// Whether that step sorts or groups.
    fn meets_in_any_order(&self) -> bool {
        match self.flow.steps.get(self.meeting_point()) {
            Some(Step::Arrange(page)) => !page.keys.is_empty(),
            step => step.is_some(),
        }
    }

    /// Whether the parts run the first steps.
    pub(super) fn is_split(&self, ctx: &Ctx<'_>, is_paged: bool) -> bool {
        !matches!(ctx.data.work.role, Role::Alone)
            && !self.request.needs_merge()
            && (!is_paged || self.meets_in_any_order())
    }

    /// Runs the query of a split pipeline. A part breaks off, because it has answered.
    pub(super) fn find_split(&mut self, ctx: &mut Ctx<'_>) -> Result<ControlFlow<()>> {
        match parts::ask(ctx, &mut [&mut self.request])? {
            Asked::Merge(parts) => return self.merge(parts).map(Continue),
            Asked::Answered => return Ok(Break(())),
            Asked::Compute => {}
        }

        self.is_part = true;
        self.request.wanted.takes_any_order = self.meets_in_any_order();
        self.flow.steps.truncate(self.meeting_point() + 1);
        if let Some(Step::Arrange(page)) = self.flow.steps.last_mut() {
            page.count = Some(page.end());
            page.skipped = 0;
        }

        let found = self.find_here(ctx, true)?;
        self.begin(found);
        self.run(&mut ctx.data)?;

        let profiles = std::mem::take(&mut self.profiles);
        let partial = Partial {
            found: Found { total: self.total, warning: self.warning, profiles, ..Found::default() },
            dropped: self.flow.dropped,
            rows: std::mem::take(&mut self.flow.output).into(),
            groups: match self.flow.steps.pop() {
                Some(Step::Group(group)) => group.groups.into_iter().collect(),
                _ => Vec::new(),
            },
        };
        parts::answer(ctx, partial);
        Ok(Break(()))
    }

    fn merge(&mut self, parts: Vec<Partial>) -> Result {
        let at = self.meeting_point();
        let mut found = Vec::new();
        let mut rows = Vec::new();

        for part in parts {
            found.push(part.found);
            rows.extend(part.rows);
            self.flow.dropped += part.dropped;

            for (key, states) in part.groups {
                let Some(Step::Group(group)) = self.flow.steps.get_mut(at) else {
                    return Err(MALFORMED);
                };
                let sums = group.groups.entry(key).or_default();
                sums.resize_with(group.reducers.len(), State::default);
                for ((reducer, sum), state) in group.reducers.iter().zip(sums).zip(states) {
                    reducer.merge(sum, state);
                }
            }
        }

        self.begin(Found::sum(found));
        rows.sort_by(|a, b| a.key.cmp(&b.key));
        rows.into_iter().try_for_each(|row| self.flow.push(at, &mut Row { key: None, ..row }))
    }

    /// The rows of those hits whose documents still match, in order. After an error, the hits wait again.
    pub(super) fn read_from_owners(
        &mut self,
        data: &mut Data<'_>,
        hits: Vec<Hit>,
    ) -> Result<Vec<Row>> {
        let parts: Vec<Vec<Row>> =
            match parts::read(data, &self.command, &self.request, hits.clone()) {
                Ok(parts) => parts,
                Err(error) => {
                    let later = self.hits.take().into_iter().flatten();
                    self.hits = Some(Vec::from_iter(hits.into_iter().chain(later)).into_iter());
                    return Err(error);
                }
            };

        let named = parts.into_iter().flatten().filter_map(|mut row| Some((row.key.take()?, row)));
        let mut rows: HashMap<_, _> = named.collect();
        Ok(hits.iter().filter_map(|hit| rows.remove(&hit.key)).collect())
    }

    /// Answers a coordinator's [`Pipeline::read_from_owners`], and breaks off, if that is this part's request.
    pub(crate) fn read_if_asked(&mut self, ctx: &mut Ctx<'_>) -> Result<ControlFlow<()>> {
        let Some(hits) = parts::to_read(ctx)? else { return Ok(Continue(())) };
        self.is_part = true;

        let selectors = (!self.loads_all).then_some(&self.loaded[..]);
        let documents = self.request.read(&mut ctx.data, hits, selectors)?.into_iter();
        let rows: Vec<Row> =
            documents.map(|(hit, source)| self.row(hit, Some(&source))).collect::<Result<_>>()?;
        parts::answer(ctx, rows);
        Ok(Break(()))
    }
}
