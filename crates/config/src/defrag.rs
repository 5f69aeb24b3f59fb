//! The directives of active defragmentation, and the effort that they ask for.

use crate::store::Config;
use crate::table::id;

/// The settings of active defragmentation (`activedefrag` and `active-defrag-*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefragSettings {
    /// Whether active defragmentation is enabled (`activedefrag`).
    pub is_on: bool,
    /// Length of a defragmentation cycle, in microseconds (`active-defrag-cycle-us`).
    pub cycle_us: u64,
    ignore_bytes: u64,
    /// Lower and upper threshold, in percent of used memory.
    thresholds: (u64, u64),
    /// Minimum and maximum share of time for defragmentation, in percent.
    cycle: (u64, u64),
}

impl DefragSettings {
    pub(crate) fn of(config: &Config) -> Self {
        let number = |id| config.int(id).unsigned_abs();
        Self {
            is_on: config.boolean(const { id("activedefrag") }),
            cycle_us: number(const { id("active-defrag-cycle-us") }),
            ignore_bytes: config.bytes(const { id("active-defrag-ignore-bytes") }),
            thresholds: (
                number(const { id("active-defrag-threshold-lower") }),
                number(const { id("active-defrag-threshold-upper") }),
            ),
            cycle: (
                number(const { id("active-defrag-cycle-min") }),
                number(const { id("active-defrag-cycle-max") }),
            ),
        }
    }

    /// Returns the percentage of time to spend, given `waste` and `used` bytes; `None` below the
    /// thresholds.
    pub fn effort(&self, waste: usize, used: usize) -> Option<u64> {
        let (lower, upper) = self.thresholds;
        let (min, max) = self.cycle;
        let above = (waste as u64 * 100 / used.max(1) as u64).checked_sub(lower)?;
        let more = above * max.saturating_sub(min) / upper.saturating_sub(lower).max(1);
        (waste as u64 >= self.ignore_bytes).then(|| self.bounded(min + more))
    }

    /// Clamps a time percentage to the configured bounds. The upper bound wins if they conflict.
    pub fn bounded(&self, percent: u64) -> u64 {
        percent.max(self.cycle.0).min(self.cycle.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effort_rises_between_the_thresholds() {
        let thresholds = (10, 100);
        let cycle = (1, 25);
        let usual =
            DefragSettings { is_on: true, cycle_us: 0, ignore_bytes: 50, thresholds, cycle };
        let efforts = [99, 100, 550, 1000, 9000].map(|waste| usual.effort(waste, 1000));
        assert_eq!(efforts, [None, Some(1), Some(13), Some(25), Some(25)]);
        assert_eq!(usual.effort(49, 0), None);
        let reversed = DefragSettings { thresholds: (50, 5), cycle: (30, 20), ..usual };
        assert_eq!(reversed.effort(600, 1000), Some(20));
    }
}
