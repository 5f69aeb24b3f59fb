//! Grandfather-father-son retention of backups.
//!
//! There are three classes: hours, days, and weeks that begin on Monday (UTC). Each class keeps the
//! newest backup in each of its N most recent non-empty periods. Empty periods do not count, so time alone
//! never deletes a backup. The last few backups stay too, because otherwise the first one after a mistake
//! would replace the last one before it. The newest always stays.
//!
//! Cost: O(n log n) in the number of backups.

use std::collections::BTreeMap;

use crate::schedule::Schedule;

/// The number of backups to keep per class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keep {
    /// Number of the newest backups to keep.
    pub last: u64,
    /// Number of hourly backups to keep.
    pub hourly: u64,
    /// Number of daily backups to keep.
    pub daily: u64,
    /// Number of weekly backups to keep.
    pub weekly: u64,
}

/// Indices of the backups to delete, given their Unix times in any order.
pub fn surplus(times_s: &[i64], keep: Keep) -> Vec<usize> {
    let mut wanted = vec![false; times_s.len()];
    let mut by_time = Vec::from_iter(0..times_s.len());
    by_time.sort_by_key(|&at| (times_s[at], at));
    for &at in by_time.iter().rev().take(usize::try_from(keep.last.max(1)).unwrap_or(usize::MAX)) {
        wanted[at] = true;
    }
    for (slots, count) in [
        (Schedule::HOURLY, keep.hourly),
        (Schedule::DAILY, keep.daily),
        (Schedule::WEEKLY, keep.weekly),
    ] {
        let mut newest: BTreeMap<i64, usize> = BTreeMap::new();
        for (at, &time_s) in times_s.iter().enumerate() {
            let place = newest.entry(slots.slot(time_s)).or_insert(at);
            // The index breaks ties, so that all classes choose the same of two equal times.
            if (time_s, at) > (times_s[*place], *place) {
                *place = at;
            }
        }
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        for &at in newest.values().rev().take(count) {
            wanted[at] = true;
        }
    }
    (0..times_s.len()).filter(|&at| !wanted[at]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const HOUR: i64 = 3600;
    const DAY: i64 = 24 * HOUR;
    /// A Monday, 00:00.
    const MONDAY: i64 = 1_795_392_000;

    fn kept(times: &[i64], keep: Keep) -> Vec<i64> {
        let gone = surplus(times, keep);
        (0..times.len()).filter(|at| !gone.contains(at)).map(|at| times[at]).collect()
    }

    #[test]
    fn each_class_keeps_its_newest_backups() {
        let keep = Keep { last: 0, hourly: 2, daily: 2, weekly: 1 };
        let times = [
            MONDAY - 3 * DAY,
            MONDAY - HOUR,
            MONDAY - 60,
            MONDAY,
            MONDAY + 10,
            MONDAY + 2 * HOUR,
            MONDAY + 2 * HOUR + 1,
        ];
        // Keep the last two hourly backups, and the last backups of today and yesterday.
        assert_eq!(kept(&times, keep), [MONDAY - 60, MONDAY + 10, MONDAY + 2 * HOUR + 1]);
        let none = Keep { last: 0, hourly: 0, daily: 0, weekly: 0 };
        assert_eq!(kept(&times, none), [MONDAY + 2 * HOUR + 1]);
        assert_eq!(kept(&[], keep), [0i64; 0]);
        // Of two backups from the same second, exactly one counts as the newest.
        assert_eq!(surplus(&[MONDAY, MONDAY], none), [0]);
    }

    /// A naive reference implementation that tests whether one backup is retained.
    fn is_wanted(times: &[i64], at: usize, keep: Keep) -> bool {
        let is_newer = |other: usize| (times[other], other) > (times[at], at);
        if ((0..times.len()).filter(|other| is_newer(*other)).count() as u64) < keep.last.max(1) {
            return true;
        }
        let week = |time: i64| (time.div_euclid(DAY) + 3).div_euclid(7);
        let classes: [(&dyn Fn(i64) -> i64, u64); 3] = [
            (&|time| time.div_euclid(HOUR), keep.hourly),
            (&|time| time.div_euclid(DAY), keep.daily),
            (&week, keep.weekly),
        ];
        classes.iter().any(|(slot, count)| {
            let own = slot(times[at]);
            let is_best = !(0..times.len()).any(|o| is_newer(o) && slot(times[o]) == own);
            let mut later: Vec<i64> =
                times.iter().map(|&time| slot(time)).filter(|&slot| slot > own).collect();
            later.sort_unstable();
            later.dedup();
            is_best && (later.len() as u64) < *count
        })
    }

    proptest! {
        #[test]
        fn retention_agrees_with_a_simple_model(
            steps in prop::collection::vec((0i64..3 * DAY, 0u8..4), 0..60),
            (last, hourly, daily, weekly) in (0u64..10, 0u64..30, 0u64..10, 0u64..6),
        ) {
            // Most backups are close together, and some are far apart.
            let mut time = MONDAY;
            let times: Vec<i64> = steps
                .iter()
                .map(|(step, how)| {
                    time += if *how == 0 { *step } else { step / 50 };
                    time
                })
                .collect();
            let keep = Keep { last, hourly, daily, weekly };
            let gone = surplus(&times, keep);
            let model: Vec<usize> =
                (0..times.len()).filter(|&at| !is_wanted(&times, at, keep)).collect();
            prop_assert_eq!(&gone, &model);
            // Pruning is idempotent.
            let left: Vec<i64> =
                (0..times.len()).filter(|at| !gone.contains(at)).map(|at| times[at]).collect();
            prop_assert!(surplus(&left, keep).is_empty());
        }

        /// Pruning after each backup gives the same result as pruning once at the end.
        #[test]
        fn pruning_after_each_backup_equals_pruning_once(
            steps in prop::collection::vec(1i64..DAY, 1..80),
            (last, hourly, daily, weekly) in (0u64..10, 0u64..10, 0u64..10, 0u64..6),
        ) {
            let keep = Keep { last, hourly, daily, weekly };
            let mut time = MONDAY;
            let mut all = Vec::new();
            let mut left = Vec::new();
            for step in steps {
                time += step;
                all.push(time);
                left.push(time);
                left = kept(&left, keep);
            }
            prop_assert_eq!(left, kept(&all, keep));
        }
    }
}
