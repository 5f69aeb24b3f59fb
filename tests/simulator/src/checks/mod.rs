//! The rules that a history must obey. `docs/internals/simulation.md` lists them by name.

pub(crate) mod agreement;
mod durability;
mod elections;
mod failovers;
mod foundings;
pub(crate) mod groups;
pub(crate) mod liveness;
mod losses;
mod processes;
mod protection;
mod replies;
pub(crate) mod reports;
mod service;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::history::{History, Violation};
use crate::plan::Plan;

/// The result of all checks.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// The earliest violation. Later ones are often its consequences.
    pub(crate) violation: Option<Violation>,
    /// The rows of `docs/loss.md` that explain the run's lost writes.
    pub(crate) losses: BTreeSet<&'static str>,
    /// Rare paths that the run has reached, and that no log shows.
    pub(crate) reached: BTreeSet<&'static str>,
}

impl Verdict {
    fn broken(&mut self, rule: &'static str, time: Duration, text: String) {
        if self.violation.as_ref().is_none_or(|earliest| time < earliest.time) {
            self.violation = Some(Violation { rule, time, text });
        }
    }
}

pub(crate) fn judge(plan: &Plan, history: &History) -> Verdict {
    let violation = history.violations.first().cloned();
    let mut verdict = Verdict { violation, ..Verdict::default() };
    processes::check(plan, history, &mut verdict);
    replies::check(history, &mut verdict);
    durability::check(plan, history, &mut verdict);
    elections::check(plan, history, &mut verdict);
    if plan.sync_replicas > 0 {
        groups::check(plan, history, &mut verdict);
        foundings::check(plan, history, &mut verdict);
        if let Some(kubernetes) = plan.kubernetes {
            service::check(plan, kubernetes, history, &mut verdict);
        }
        return verdict;
    }

    losses::check(history, &mut verdict);
    // The other rules know a node by its address, and assume fast links.
    if plan.kubernetes.is_some() {
        return verdict;
    }
    protection::check(plan, history, &mut verdict);
    failovers::check(plan, history, &mut verdict);
    verdict
}
