//! A replica's state between its connections to one primary: when to try again, and whether
//! its data is that primary's.

use std::time::Duration;

/// The time between two attempts.
pub const RETRY: Duration = Duration::from_secs(1);
/// The time between the first attempts after a link has ended. A primary that restarts with less
/// data takes writes until it hears from a replica, and those are lost.
const EAGER_RETRY: Duration = Duration::from_millis(250);
const EAGER_ATTEMPTS: u32 = 20;
/// The longest pause after a snapshot that cannot be loaded. Each attempt costs the primary one.
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The shortest life of a link after which the next attempt follows at once.
const SETTLED: Duration = Duration::from_millis(100);

/// The way in which an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The stream was followed. The whole attempt has taken this long.
    Linked(Duration),
    /// No connection was made.
    Unreachable,
    /// The primary's snapshot cannot be loaded.
    Unreadable,
    /// The handshake or the transfer has failed.
    Failed,
}

/// The state for one primary. A new primary gets a new one.
#[derive(Debug)]
pub struct Follower {
    has_its_data: bool,
    backoff: Duration,
    eager_attempts: u32,
}

impl Follower {
    /// `is_from_start` says that the server has started as a replica of this primary.
    pub fn new(is_from_start: bool) -> Self {
        Self { has_its_data: is_from_start, backoff: RETRY, eager_attempts: 0 }
    }

    /// Whether the data has come from this primary. Only then can that primary have lost it. A server
    /// that is told to follow another one has no claim against it.
    pub fn has_its_data(&self) -> bool {
        self.has_its_data
    }

    /// Records the end of an attempt, and returns the pause before the next one.
    pub fn pause_after(&mut self, ending: Ending) -> Duration {
        match ending {
            Ending::Linked(time) => {
                *self = Self { has_its_data: true, backoff: RETRY, eager_attempts: EAGER_ATTEMPTS };
                if time < SETTLED { RETRY } else { Duration::ZERO }
            }
            Ending::Unreachable if self.eager_attempts > 0 => {
                self.eager_attempts -= 1;
                EAGER_RETRY
            }
            Ending::Unreadable => {
                let pause = self.backoff;
                self.backoff = (2 * pause).min(BACKOFF_MAX);
                pause
            }
            Ending::Unreachable | Ending::Failed => RETRY,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_snapshots_are_asked_for_less_and_less_until_a_link_works() {
        let mut follower = Follower::new(false);
        let pauses = [Ending::Unreadable; 11].map(|it| follower.pause_after(it).as_secs());
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        assert!(!follower.has_its_data());
        assert_eq!(follower.pause_after(Ending::Linked(RETRY)), Duration::ZERO);
        assert!(follower.has_its_data());
        assert_eq!(follower.pause_after(Ending::Unreadable), RETRY);
    }
}
