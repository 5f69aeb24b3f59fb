//! The process' OOM killer score: `oom-score-adj` and `oom-score-adj-values`.
//!
//! The kernel kills the process with the highest score first; a replica is less of a loss than its
//! primary. The values are added to the score that the process had when the directive was switched
//! on (`yes`, `relative`), or are the score (`absolute`). Switching it off restores the original
//! score, which is then left alone.
//!
//! Failure: lowering the score below its initial value needs a privilege. If the kernel refuses,
//! setting the directive fails. On a role change, the failure is logged and the score stays.
//!
//! Source: proc_pid_oom_score_adj(5); behaviour of redis-server 7.0.15.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_config::snapshot::{OomMode, OomScore as Rule};
use ochre_os::platform;
use ochre_os::sync::Mutex;

use crate::process::log;

/// Lowest score, meaning "never kill". The kernel's range is -1000 to 1000.
const MIN: i64 = -1000;
const MAX: i64 = 1000;

/// Keeps the OOM killer score in line with the configuration and the replication role.
#[derive(Debug, Default)]
pub(crate) struct OomScore {
    state: Mutex<State>,
    /// The role version for which the score was last set.
    role: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    /// The most recently requested rule.
    rule: Option<Rule>,
    /// The original score; `None` while the score is unmanaged.
    base: Option<i64>,
}

impl OomScore {
    /// Applies a rule.
    pub(crate) fn change(&self, rule: Rule, is_replica: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        state.act(rule, is_replica)?;
        state.rule = Some(rule);
        Ok(())
    }

    /// Updates the score if the role `version` has changed.
    #[inline]
    pub(crate) fn follow_role(&self, version: u64, is_replica: impl FnOnce() -> bool) {
        if self.role.load(Ordering::Acquire) != version {
            self.change_role(version, is_replica);
        }
    }

    /// Updates the OOM score after a role change. All event loops may call this at once. The role
    /// is read under the lock, so a late loop writes no old score. The version is stored last, so
    /// no loop replies while another is still writing.
    #[cold]
    fn change_role(&self, version: u64, is_replica: impl FnOnce() -> bool) {
        let mut state = self.state.lock();
        if let Some(rule) = state.rule
            && let Err(error) = state.act(rule, is_replica())
        {
            log::warning(&format!("Unable to write oom_score_adj: {error}"));
        }
        self.role.store(version, Ordering::Release);
    }
}

impl State {
    fn act(&mut self, rule: Rule, is_replica: bool) -> io::Result<()> {
        if rule.mode == OomMode::Left && self.base.is_none() {
            return Ok(());
        }
        let base = match self.base {
            Some(base) => base,
            None => platform::oom_score()?,
        };
        platform::set_oom_score(score(rule, base, is_replica))?;
        self.base = (rule.mode != OomMode::Left).then_some(base);
        Ok(())
    }
}

fn score(rule: Rule, base: i64, is_replica: bool) -> i64 {
    let value = if is_replica { rule.replica } else { rule.primary };
    let score = match rule.mode {
        OomMode::Left => base,
        OomMode::Relative => base + value,
        OomMode::Absolute => value,
    };
    score.clamp(MIN, MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_is_read_under_the_lock_and_before_its_version_is_stored() {
        let score = OomScore::default();
        score.change(Rule { mode: OomMode::Left, primary: 0, replica: 0 }, false).unwrap();
        let mut seen = None;
        score.follow_role(1, || {
            seen = Some((score.state.try_lock().is_none(), score.role.load(Ordering::Acquire)));
            true
        });
        assert_eq!((seen, score.role.load(Ordering::Acquire)), (Some((true, 0)), 1));
    }

    #[test]
    fn a_relative_score_is_added_and_an_absolute_one_replaces() {
        let rule = |mode| Rule { mode, primary: 10, replica: 2000 };
        assert_eq!(score(rule(OomMode::Relative), 5, false), 15);
        assert_eq!(score(rule(OomMode::Absolute), 5, false), 10);
        assert_eq!(score(rule(OomMode::Relative), 5, true), 1000);
        assert_eq!(score(rule(OomMode::Left), 5, true), 5);
    }
}
