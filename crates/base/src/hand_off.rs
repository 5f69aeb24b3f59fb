//! A hand-off slot: a thread parks a value here while it is busy, so that another thread can take
//! it over.
//!
//! The owner parks the value, does other work, and reclaims it. If another thread took it
//! meanwhile, that thread is the new owner and the reclaim fails. Each owner has an ID, and the
//! slot records the current one.
//!
//! Invariant: the value is either in the slot or held by exactly one thread, its owner.

#[cfg(feature = "shuttle")]
use shuttle::sync::{Mutex, MutexGuard};
#[cfg(not(feature = "shuttle"))]
use std::sync::{Mutex, MutexGuard};

use std::sync::PoisonError;

/// A slot in which an owner parks a value for a possible takeover. `T::default()` is the empty
/// placeholder.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct HandOffSlot<T>(Mutex<State<T>>);

#[derive(Debug, Default)]
struct State<T> {
    /// The parked value if `is_parked` is set; otherwise `T::default()`.
    value: T,
    is_parked: bool,
    /// Number of times the value was parked.
    runs: u64,
    owner: u64,
}

/// The ID of a parked value's owner.
pub type Owner = u64;

impl<T> HandOffSlot<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Parks the value, leaving the placeholder in `value`.
    #[inline]
    pub fn park(&self, value: &mut T) {
        let mut state = self.lock();
        debug_assert!(!state.is_parked, "only the thread that holds the value can park it");
        std::mem::swap(&mut state.value, value);
        state.is_parked = true;
        state.runs += 1;
    }

    /// Reclaims the value. Returns false, leaving `value` unchanged, if it was taken over.
    #[inline]
    pub fn take_back(&self, value: &mut T, owner: Owner) -> bool {
        let mut state = self.lock();
        if state.owner != owner {
            return false;
        }
        std::mem::swap(&mut state.value, value);
        state.is_parked = false;
        true
    }

    /// The park count, and whether the value is currently parked.
    pub fn status(&self) -> (u64, bool) {
        let state = self.lock();
        (state.runs, state.is_parked)
    }

    /// Takes over the value if it is still parked for run number `run`. Returns the new owner ID.
    pub fn take_over(&self, value: &mut T, run: u64) -> Option<Owner> {
        let mut state = self.lock();
        if !state.is_parked || state.runs != run {
            return None;
        }
        std::mem::swap(&mut state.value, value);
        state.is_parked = false;
        state.owner += 1;
        Some(state.owner)
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;

    #[test]
    fn an_owner_cannot_reclaim_a_value_that_was_taken_over() {
        let slot = HandOffSlot::default();
        let mut mine = vec![1];
        let mut other = Vec::new();
        slot.park(&mut mine);
        assert!(mine.is_empty() && slot.status() == (1, true));
        assert!(slot.take_back(&mut mine, 0) && mine == [1]);
        assert_eq!(slot.take_over(&mut other, 1), None, "it does not lie here");
        slot.park(&mut mine);
        assert_eq!(slot.take_over(&mut other, 1), None, "that was another time");
        assert_eq!(slot.take_over(&mut other, 2), Some(1));
        assert_eq!(other, [1]);
        assert!(!slot.take_back(&mut mine, 0) && mine.is_empty());
        slot.park(&mut other);
        assert!(slot.take_back(&mut other, 1) && other == [1]);
    }
}
