//! Random choices.

use std::time::Duration;

use ochre_base::rng::Rng;

/// A source of choices that a seed determines.
pub(crate) struct Dice(Rng);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Rng::new(seed))
    }

    /// Independent dice for another thread.
    pub(crate) fn split(&mut self) -> Self {
        Self::new(self.0.next_u64())
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0.below(limit as u64) as usize
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Picks a random item; `None` if `choices` is empty.
    pub(crate) fn any<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        choices.get(self.below(choices.len())).copied()
    }

    /// A time below `limit`. Half of the times are shorter by some orders of magnitude.
    pub(crate) fn time(&mut self, limit: Duration) -> Duration {
        limit.mul_f64(self.0.unit_f64()) / self.pick(&[1, 1, 1, 10, 100, 1000])
    }

    /// Letters that do not compress well.
    pub(crate) fn text(&mut self, length: usize) -> String {
        (0..length).map(|_| char::from(b'a' + self.below(26) as u8)).collect()
    }
}
