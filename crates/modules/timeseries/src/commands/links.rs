//! The other ends of compaction rules: TS.CREATERULE, TS.DELETERULE, and the upkeep of links.
//!
//! A command first asks [`Live::of`] which links of its series count. That is the only step that can
//! fail for a missing lock, and it changes nothing. A write then drops the stale links, so a rule
//! that has missed a sample cannot come back to life. Only logged commands drop links, so replicas
//! hold the same ones.

use ochre_command::args::is;
use ochre_command::data::Class;
use ochre_command::outcome::wrong_arity;
use ochre_command::{Ctx, Data, Key, ReplyError, Result};

use super::options::{error, time, unparsable};
use super::{NO_KEY, WRONG_TYPE, range};
use crate::aggregate::Accumulator;
use crate::rule::{Change, Links, Name, Rule};
use crate::sample::Sample;
use crate::series::{Changes, Series};

/// The error for a compaction rule whose other series is not locked. The engine locks both series,
/// so this reports a bug without a panic.
const NOT_LOCKED: ReplyError = ReplyError::fixed("ERR TSDB: the other end of a rule is not locked");

/// The compaction rules of a series that the series at their other end also records.
#[derive(Debug, Default)]
pub(super) struct Live {
    pub(super) source: Option<Name>,
    /// The destinations, in the order of their rules.
    pub(super) destinations: Vec<Name>,
}

impl Live {
    /// Locks and checks the source and the destinations of the series at `key`; `None` if the key
    /// is absent.
    pub(super) fn of(data: &mut Data<'_>, key: Key<'_>) -> Result<Option<Self>> {
        Self::known_as(data, key, key.name)
    }

    /// Like [`Live::of`], for a series that its source and destinations know by `name`.
    fn known_as(data: &mut Data<'_>, key: Key<'_>, name: &[u8]) -> Result<Option<Self>> {
        let series = data.peek_module(key).or(Err(WRONG_TYPE))?;
        let Some(Series { links, .. }) = series else { return Ok(None) };
        let mut live = Self::default();
        if links.name() != name {
            return Ok(Some(live));
        }
        let destinations = Vec::from_iter(links.rules().iter().map(|it| it.destination.clone()));
        if let Some(source) = links.source().cloned()
            && other_end(data, &source)?.is_some_and(|it| it.rule_for(&source, name).is_some())
        {
            live.source = Some(source);
        }
        for destination in destinations {
            if other_end(data, &destination)?.is_some_and(|it| it.has_source(&destination, name)) {
                live.destinations.push(destination);
            }
        }
        Ok(Some(live))
    }

    /// The compaction rules in `links` that are not stale.
    pub(super) fn rules<'a>(&self, links: &'a Links) -> impl Iterator<Item = &'a Rule> {
        let mut names = self.destinations.iter().peekable();
        links.rules().iter().filter(move |rule| names.next_if_eq(&&rule.destination).is_some())
    }

    /// Drops the stale source and rules of the series at `key`.
    pub(super) fn prune(&self, key: Key<'_>, links: &mut Links) {
        let is_current = links.name() == key.name
            && links.source() == self.source.as_ref()
            && links.rules().len() == self.destinations.len();
        if !is_current {
            let rules = self.rules(links).cloned().collect();
            *links = Links::new(key.name, self.source.clone(), rules);
        }
    }
}

/// The source and compaction rules of the series called `name`, if it exists.
fn other_end<'d>(data: &'d mut Data<'_>, name: &[u8]) -> Result<Option<&'d Links>> {
    let key = Key::new(name);
    if !data.locked.widen(key.hash) {
        return Err(NOT_LOCKED);
    }
    // A value of another type is no series either.
    Ok(data.peek_module::<Series>(key).unwrap_or(None).map(|series| &series.links))
}

/// The open bucket of the rule that writes the series at `key`.
pub(super) fn latest(data: &mut Data<'_>, key: Key<'_>) -> Result<Option<Sample>> {
    let Some(source) = Live::of(data, key)?.and_then(|live| live.source) else { return Ok(None) };
    Ok(other_end(data, &source)?.and_then(|links| links.rule_for(&source, key.name)?.latest()))
}

/// Applies the changes from compaction rules to their destinations.
pub(super) fn apply(data: &mut Data<'_>, changes: Changes) -> Result {
    for (name, change) in changes {
        let key = Key::new(&name);
        let count = data.edit_module(key, |series: &mut Series| Ok(series.apply(change)))?;
        let event = if let Change::Put(_) = change { "ts.add:dest" } else { "ts.del:dest" };
        if count.is_some_and(|count| count > 0) {
            data.changed(key, Class::Module, event);
        }
    }
    Ok(())
}

/// Drops the stale links of a series, and then changes its source or its rules.
fn relink(
    data: &mut Data<'_>,
    key: Key<'_>,
    live: &Live,
    event: &'static str,
    change: impl FnOnce(&mut Option<Name>, &mut Vec<Rule>),
) -> Result {
    data.edit_module(key, |Series { links, .. }| {
        live.prune(key, links);
        links.edit(change);
        Ok(())
    })?;
    data.changed(key, Class::Module, event);
    Ok(())
}

pub(super) fn create_rule(ctx: &mut Ctx<'_>) -> Result {
    if ctx.args.len() > 7 || !is(ctx.arg(3), "aggregation") {
        return Err(wrong_arity(ctx.name()));
    }
    let (aggregator, mut grid) = range::buckets(&ctx.args[4..])?;
    if let Some(word) = ctx.args.get(6) {
        grid.align = time(word).ok_or_else(|| unparsable("alignTimestamp"))?;
    }

    let from = ctx.key(1);
    let to = ctx.key(2);
    let data = &mut ctx.data;
    if from.name == to.name {
        return Err(error("the source key and destination key should be different"));
    }

    let from_live = Live::of(data, from)?.ok_or(NO_KEY)?;
    if from_live.source.is_some() {
        return Err(error("the source key already has a source rule"));
    }
    let to_live = Live::of(data, to)?.ok_or(NO_KEY)?;
    if !to_live.destinations.is_empty() {
        return Err(error("the destination key already has a dst rule"));
    }
    if to_live.source.is_some() {
        return Err(error("the destination key already has a src rule"));
    }

    let state = Accumulator::new(aggregator);
    let rule = Rule { destination: to.name.into(), grid, open: None, state };
    relink(data, from, &from_live, "ts.createrule:src", |_, rules| rules.push(rule))?;
    relink(data, to, &to_live, "ts.createrule:dest", |source, _| *source = Some(from.name.into()))?;
    ctx.reply.ok();
    Ok(())
}

pub(super) fn delete_rule(ctx: &mut Ctx<'_>) -> Result {
    let from = ctx.key(1);
    let to = ctx.key(2);
    let data = &mut ctx.data;
    let from_live = Live::of(data, from)?.ok_or(NO_KEY)?;
    if !from_live.destinations.iter().any(|name| **name == *to.name) {
        return Err(error("compaction rule does not exist"));
    }
    let to_live = Live::of(data, to)?.ok_or(NO_KEY)?;
    relink(data, from, &from_live, "ts.deleterule:src", |_, rules| {
        rules.retain(|rule| *rule.destination != *to.name);
    })?;
    relink(data, to, &to_live, "ts.deleterule:dest", |source, _| *source = None)?;
    ctx.reply.ok();
    Ok(())
}

/// Updates a renamed series' name in its source and destinations.
pub(crate) fn renamed(data: &mut Data<'_>, old: Key<'_>, new: Key<'_>) {
    let live = Live::known_as(data, new, old.name).unwrap_or(None).unwrap_or_default();
    let mut edit = |name: &[u8], change: &dyn Fn(&mut Links)| {
        let key = Key::new(name);
        let edited = data.edit_module(key, |Series { links, .. }| {
            change(links);
            Ok(())
        });
        data.changed_quietly(key, edited.is_ok().into());
    };
    edit(new.name, &|links| live.prune(new, links));
    for destination in &live.destinations {
        edit(destination, &|links| links.edit(|source, _| *source = Some(new.name.into())));
    }
    if let Some(source) = &live.source {
        let retarget = |_: &mut Option<Name>, rules: &mut Vec<Rule>| {
            // The series may have replaced another destination of the same source.
            rules.retain(|rule| *rule.destination != *new.name);
            for rule in rules.iter_mut().filter(|rule| *rule.destination == *old.name) {
                rule.destination = new.name.into();
            }
        };
        edit(source, &|links| links.edit(retarget));
    }
}
