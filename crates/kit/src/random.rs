//! Random ids and delays, from the operating system's generator.
//!
//! A generator that the application can seed would give two processes the same ids, and so two
//! holders one lock.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Returns 64 random bits.
pub(crate) fn bits() -> u64 {
    // The standard library seeds its hashers from the system, too.
    getrandom::u64().unwrap_or_else(|_| RandomState::new().hash_one(()))
}

/// Generates a request id: 64 random bits as 16 characters.
pub(crate) fn request_id() -> String {
    format!("{:016x}", bits())
}

/// Returns a random duration between `least` and `most`.
pub(crate) fn between(least: Duration, most: Duration) -> Duration {
    least + most.saturating_sub(least).mul_f64(bits() as f64 / u64::MAX as f64)
}

/// Delays between attempts: random, and growing from about 10 ms to a limit.
pub(crate) struct Backoff {
    next: Duration,
    most: Duration,
}

impl Backoff {
    pub(crate) fn up_to(most: Duration) -> Backoff {
        Backoff { next: Duration::from_millis(10), most }
    }

    pub(crate) fn next(&mut self) -> Duration {
        let pause = between(self.next / 2, self.next);
        self.next = (self.next * 2).min(self.most);
        pause
    }
}
