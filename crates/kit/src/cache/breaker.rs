//! A circuit breaker for a cache's source.
//!
//! The breaker opens after a number of failed loads in a row. While it is open, one load per pause gets
//! through as a probe. Any successful load closes it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::load::Failure;

pub(super) struct Breaker {
    /// Failures in a row that open the breaker; 0 for never.
    threshold: u32,
    pause: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    failures: u32,
    /// The time of the next probe, and the last failure. Present while the breaker is open.
    open: Option<(Instant, Failure)>,
}

impl Breaker {
    pub(super) fn new(threshold: u32, pause: Duration) -> Breaker {
        Breaker { threshold, pause, state: Mutex::default() }
    }

    /// Asks whether a load may begin. If not, returns the source's last failure.
    pub(super) fn admit(&self, now: Instant) -> Result<(), Failure> {
        match &mut self.state().open {
            Some((probe_at, failure)) if now < *probe_at => Err(failure.clone()),
            Some((probe_at, _)) => {
                *probe_at = now + self.pause;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Records a successful load. Returns whether it has closed the breaker.
    pub(super) fn succeed(&self) -> bool {
        std::mem::take(&mut *self.state()).open.is_some()
    }

    /// Records a failed load. Returns whether it has opened the breaker.
    pub(super) fn fail(&self, failure: &Failure, now: Instant) -> bool {
        let mut state = self.state();
        state.failures = state.failures.saturating_add(1);
        let opens = self.threshold > 0 && state.failures >= self.threshold;
        opens && state.open.replace((now + self.pause, failure.clone())).is_none()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: the state is always consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn an_open_breaker_admits_one_probe_per_pause() {
        let second = Duration::from_secs(1);
        let breaker = Breaker::new(2, second);
        let start = Instant::now();
        let failure: Failure = Arc::new(std::fmt::Error);
        assert!(!breaker.fail(&failure, start) && !breaker.succeed());
        assert!(!breaker.fail(&failure, start), "a success has reset the count");
        assert!(breaker.admit(start).is_ok() && breaker.fail(&failure, start));
        assert!(breaker.admit(start + second / 2).is_err());
        assert!(breaker.admit(start + second).is_ok() && breaker.admit(start + second).is_err());
        assert!(breaker.succeed() && breaker.admit(start + second).is_ok());
    }
}
