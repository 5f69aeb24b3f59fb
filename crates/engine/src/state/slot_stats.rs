//! CPU time and traffic per cluster slot, for CLUSTER SLOT-STATS. Each event loop has its own counters.

use std::ops::AddAssign;

use ochre_base::slot::SLOTS;
use ochre_os::sync::{Mutex, MutexGuard};

/// The resource usage of one slot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Use {
    /// Execution time of the slot's commands, in nanoseconds.
    pub(crate) cpu_ns: u64,
    /// Request bytes of the slot's commands.
    pub(crate) bytes_in: u64,
    /// Reply bytes of the slot's commands, plus messages sent to its shard channels' subscribers.
    pub(crate) bytes_out: u64,
}

/// A client's command, transaction or script that has not ended, with its usage so far.
#[derive(Debug, Default)]
pub(crate) struct OpenCall {
    /// The slot of the last key of the call.
    pub(crate) slot: Option<u16>,
    /// Whether the keys of the call belong to several slots.
    pub(crate) is_cross_slot: bool,
    pub(crate) used: Use,
}

impl AddAssign for Use {
    fn add_assign(&mut self, other: Self) {
        self.cpu_ns += other.cpu_ns;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

/// The resource usage of all slots.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// Counters per event loop and slot, allocated on first use.
    parts: Vec<Mutex<Vec<Use>>>,
}

fn lock(part: &Mutex<Vec<Use>>) -> MutexGuard<'_, Vec<Use>> {
    part.lock()
}

impl Usage {
    /// Creates empty counters for `loops` event loops.
    pub(crate) fn new(loops: usize) -> Self {
        Self { parts: (0..loops).map(|_| Mutex::default()).collect() }
    }

    /// Adds to a slot's usage. `event_loop` is the caller's.
    pub(crate) fn add(&self, event_loop: u16, slot: u16, used: Use) {
        let Some(part) = self.parts.get(usize::from(event_loop)) else { return };
        let mut slots = lock(part);
        slots.resize(SLOTS, Use::default());
        slots[usize::from(slot)] += used;
    }

    /// The total usage, indexed by slot.
    pub(crate) fn totals(&self) -> Vec<Use> {
        let mut totals = vec![Use::default(); SLOTS];
        for part in &self.parts {
            for (sum, used) in totals.iter_mut().zip(lock(part).iter()) {
                *sum += *used;
            }
        }
        totals
    }

    /// Resets the usage counters of all slots.
    pub(crate) fn reset(&self) {
        for part in &self.parts {
            *lock(part) = Vec::new();
        }
    }

    /// Resets the usage of the slots that this node's shard no longer has.
    pub(crate) fn forget(&self, is_gone: impl Fn(u16) -> bool) {
        for part in &self.parts {
            for (_, used) in (0..).zip(lock(part).iter_mut()).filter(|(slot, _)| is_gone(*slot)) {
                *used = Use::default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_summed_over_loops_and_reset_for_lost_slots() {
        let usage = Usage::new(2);
        let used = Use { cpu_ns: 1, bytes_in: 2, bytes_out: 3 };
        assert_eq!(usage.totals()[7], Use::default());
        usage.add(0, 7, used);
        usage.add(1, 7, used);
        usage.add(1, 16_383, used);
        assert_eq!(usage.totals()[7], Use { cpu_ns: 2, bytes_in: 4, bytes_out: 6 });
        usage.forget(|slot| slot < 9);
        assert_eq!((usage.totals()[7], usage.totals()[16_383]), (Use::default(), used));
        usage.reset();
        assert_eq!(usage.totals()[16_383], Use::default());
    }
}
