//! CPU time and network bytes per slot, for CLUSTER SLOT-STATS.
//!
//! With `cluster-slot-stats-enabled no`, a command costs one branch. Otherwise each event loop
//! updates its own counters, under a lock that other threads take only to read or reset them.
//!
//! A command counts for the slot of its keys or shard channel. Those of a transaction count one by one, without MULTI and
//! EXEC. A script counts as a whole. What a node sends to its replicas and to other nodes counts for no slot.
//!
//! Memory: 384 KB per event loop, allocated on first use.
//!
//! Source: documentation of CLUSTER SLOT-STATS of Valkey 8.0; numbers of valkey-server 9.1.2.

use std::ops::AddAssign;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ochre_base::slot::{SLOTS, slot_of};
use ochre_base::slot_set::SlotSet;
use ochre_command::keys::each_key;

use crate::commands::hotkeys::request_bytes;
use crate::context::Turn;
use crate::state::registry::Row;

/// The resource usage of one slot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Use {
    /// Time of its commands, in nanoseconds.
    pub(crate) cpu_ns: u64,
    /// Bytes of their requests.
    pub(crate) bytes_in: u64,
    /// Bytes of their replies, and of messages to subscribers of its channels.
    pub(crate) bytes_out: u64,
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
    part.lock().unwrap_or_else(PoisonError::into_inner)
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
            totals.iter_mut().zip(lock(part).iter()).for_each(|(sum, used)| *sum += *used);
        }
        totals
    }

    /// Discards everything.
    pub(crate) fn reset(&self) {
        self.parts.iter().for_each(|part| *lock(part) = Vec::new());
    }

    /// Resets the usage of slots that moved to another shard.
    pub(crate) fn forget(&self, gone: &SlotSet) {
        for part in &self.parts {
            let mut slots = lock(part);
            gone.iter().for_each(|slot| {
                if let Some(used) = slots.get_mut(usize::from(slot)) {
                    *used = Use::default();
                }
            });
        }
    }
}

impl Turn<'_> {
    /// Adds a call to its slot's usage, if slot statistics are enabled.
    // HOT PATH: one branch while disabled.
    #[inline]
    pub(crate) fn count_for_slot(&self, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
        if self.lp.live.settings.cluster.slot_stats {
            add_call(self, row, args, time_ns, replied);
        }
    }
}

#[cold]
fn add_call(turn: &Turn<'_>, row: &Row, args: &[&[u8]], time_ns: u64, replied: usize) {
    let mut slot = None;
    each_key(&row.spec, args, |at, _| {
        slot.get_or_insert_with(|| slot_of(args[at]));
    });
    let Some(slot) = slot.filter(|_| turn.engine.cluster.is_on()) else { return };
    let used =
        Use { cpu_ns: time_ns, bytes_in: request_bytes(args) as u64, bytes_out: replied as u64 };
    turn.engine.cluster.usage.add(turn.lp.index, slot, used);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loops_add_up_and_slots_are_forgotten() {
        let usage = Usage::new(2);
        let used = Use { cpu_ns: 1, bytes_in: 2, bytes_out: 3 };
        assert_eq!(usage.totals()[7], Use::default());
        usage.add(0, 7, used);
        usage.add(1, 7, used);
        usage.add(1, 16_383, used);
        assert_eq!(usage.totals()[7], Use { cpu_ns: 2, bytes_in: 4, bytes_out: 6 });
        usage.forget(&[7, 8].into_iter().collect());
        assert_eq!((usage.totals()[7], usage.totals()[16_383]), (Use::default(), used));
        usage.reset();
        assert_eq!(usage.totals()[16_383], Use::default());
    }
}
