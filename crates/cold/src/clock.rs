//! The clock by which the disk is found too slow.
//!
//! A stop of the process or of its machine says nothing about the disk, and a failed read may cost a key. So this
//! clock counts only the time in which somebody has looked at it.

use std::time::Duration;

/// The most that the time between two looks counts for. Whoever waits for the disk looks at least this often.
pub(crate) const GAP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct RunningTime {
    last_look: Duration,
    total: Duration,
}

impl RunningTime {
    /// Its reading at the monotonic time `now`.
    pub(crate) fn at(&mut self, now: Duration) -> Duration {
        self.total += now.saturating_sub(self.last_look).min(GAP_MAX);
        self.last_look = self.last_look.max(now);
        self.total
    }
}
