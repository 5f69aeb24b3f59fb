//! Backup scheduling.
//!
//! Time is divided into equal slots: hours, days, weeks that begin on Monday, or any number of
//! seconds, counted from the epoch; all in UTC. A backup is due when the newest one is in an
//! earlier slot than now, or there is none. Restarts therefore neither duplicate nor delay a
//! backup, and missed slots cause one catch-up backup. The due time depends only on the newest
//! backup's name and the current time.
//!
//! A backup dated far in the future is ignored, because the clock must have been set back.

/// Seconds per hour.
const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;
const WEEK_S: i64 = 7 * DAY_S;
/// Offset that aligns weeks to Monday, in seconds. The Unix epoch was a Thursday.
const MONDAY_S: i64 = 3 * DAY_S;
/// Maximum retry delay, in seconds.
const RETRY_MAX_S: i64 = 300;

/// The interval between backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schedule {
    /// Length of a backup period in seconds, at least 1.
    period_s: i64,
    /// Alignment of the backup periods: one begins this many seconds before the Unix epoch.
    shift_s: i64,
}

impl Schedule {
    /// Once an hour.
    pub const HOURLY: Self = Self { period_s: HOUR_S, shift_s: 0 };
    /// Once a day.
    pub const DAILY: Self = Self { period_s: DAY_S, shift_s: 0 };
    /// Once a week.
    pub const WEEKLY: Self = Self { period_s: WEEK_S, shift_s: MONDAY_S };

    /// A schedule with a period of `seconds`, at least 1.
    pub fn every(seconds: i64) -> Self {
        Self { period_s: seconds.max(1), shift_s: 0 }
    }

    /// The number of the backup period that contains `at_s`.
    pub fn slot(self, at_s: i64) -> i64 {
        at_s.saturating_add(self.shift_s).div_euclid(self.period_s)
    }

    /// The due time of the next backup. At most `now_s` if one is already due.
    pub fn next(self, newest_s: Option<i64>, now_s: i64) -> i64 {
        match newest_s {
            Some(newest_s) if newest_s <= now_s.saturating_add(self.period_s) => {
                let next = self.slot(newest_s).saturating_add(1);
                next.saturating_mul(self.period_s).saturating_sub(self.shift_s)
            }
            _ => now_s,
        }
    }

    /// Whether a backup is due at `now_s`, given the time of the newest one.
    pub fn is_due(self, newest_s: Option<i64>, now_s: i64) -> bool {
        self.next(newest_s, now_s) <= now_s
    }
}

/// Retry delay in seconds after consecutive failures: doubles from 1 up to five minutes.
pub fn retry_after_s(failures: u32) -> i64 {
    (1 << failures.saturating_sub(1).min(16)).min(RETRY_MAX_S)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// 2026-11-22 19:02:03, a Sunday.
    const SUNDAY: i64 = 1_795_374_123;

    #[test]
    fn slots_begin_at_calendar_boundaries() {
        assert_eq!(Schedule::HOURLY.next(Some(SUNDAY), SUNDAY), SUNDAY - 123 + 3600);
        let midnight = SUNDAY - 123 - 19 * HOUR_S + DAY_S;
        assert_eq!(Schedule::DAILY.next(Some(SUNDAY), SUNDAY), midnight);
        // Monday is the day after.
        assert_eq!(Schedule::WEEKLY.next(Some(SUNDAY), SUNDAY), midnight);
        assert_eq!(Schedule::WEEKLY.next(Some(midnight), midnight), midnight + WEEK_S);
        assert_eq!(Schedule::every(0), Schedule::every(1));
    }

    #[test]
    fn a_backup_is_due_if_the_newest_is_missing_or_far_in_the_future() {
        let daily = Schedule::DAILY;
        assert!(daily.is_due(None, SUNDAY));
        assert!(!daily.is_due(Some(SUNDAY + 10), SUNDAY));
        assert!(daily.is_due(Some(SUNDAY + 2 * DAY_S), SUNDAY));
        assert!(daily.is_due(Some(SUNDAY - 5 * DAY_S), SUNDAY));
    }

    #[test]
    fn the_retry_delay_doubles_up_to_its_limit() {
        let waits: Vec<i64> = (0..12).map(retry_after_s).collect();
        assert_eq!(waits, [1, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        assert_eq!(retry_after_s(u32::MAX), 300);
    }

    fn schedules() -> impl Strategy<Value = Schedule> {
        prop_oneof![
            Just(Schedule::HOURLY),
            Just(Schedule::DAILY),
            Just(Schedule::WEEKLY),
            (1i64..100_000).prop_map(Schedule::every),
        ]
    }

    proptest! {
        /// The next backup is due at the start of the slot after the newest backup.
        #[test]
        fn the_next_backup_is_due_at_the_start_of_the_next_slot(
            schedule in schedules(),
            newest in 0i64..4_000_000_000,
        ) {
            let next = schedule.next(Some(newest), newest);
            prop_assert!(next > newest && next - newest <= schedule.period_s);
            prop_assert_eq!(schedule.slot(next), schedule.slot(newest) + 1);
            prop_assert_eq!(schedule.slot(next - 1), schedule.slot(newest));
        }

        /// A server that checks at irregular times takes exactly one backup in each slot in which
        /// it checks.
        #[test]
        fn each_slot_gets_exactly_one_backup(
            schedule in schedules(),
            looks in prop::collection::vec(0i64..400_000, 1..200),
        ) {
            let mut now = SUNDAY;
            let mut newest = None;
            let mut taken = Vec::new();
            let mut seen = std::collections::BTreeSet::new();
            for step in looks {
                now += step;
                seen.insert(schedule.slot(now));
                if schedule.is_due(newest, now) {
                    newest = Some(now);
                    taken.push(schedule.slot(now));
                }
            }
            prop_assert_eq!(taken, seen.into_iter().collect::<Vec<_>>());
        }

        #[test]
        fn extreme_times_cause_no_overflow(
            newest in any::<Option<i64>>(),
            now in any::<i64>(),
            every in any::<i64>(),
        ) {
            for schedule in [Schedule::HOURLY, Schedule::WEEKLY, Schedule::every(every)] {
                schedule.is_due(newest, now);
            }
        }
    }
}
