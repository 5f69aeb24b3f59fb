//! Lets moves of slots and queries of the whole cluster take turns.
//!
//! A **move** is one MIGRATE, one SETSLOT or one hand-over. A query's **freeze** delays further moves, and
//! waits for the running ones. A waiting move goes before new freezes, so neither side starves. A freeze
//! lapses after [`FREEZE_MS`]. Its query notices a later move by [`MoveGate::moves`].
//!
//! Nobody waits here: callers try again. The mutex is a leaf lock.

use std::collections::BTreeMap;

use ochre_base::clock::{Millis, SteadyTime};
use ochre_os::sync::Mutex;

/// The longest time for which a freeze delays a move.
pub const FREEZE_MS: Millis = 2000;
/// The time after its last attempt in which a move counts as waiting. It is longer than the deadline of
/// [`super::wait::CLUSTER_QUERY`], so a move that keeps trying keeps its place.
const WAITING_MS: Millis = 250;

/// The freezes and moves of one node.
#[derive(Debug, Default)]
pub struct MoveGate(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The steady time at which each client's freeze lapses.
    freezes: BTreeMap<u64, SteadyTime>,
    move_waits_until: SteadyTime,
    running: usize,
    begun: u64,
}

/// A running move. Dropping it ends the move.
#[derive(Debug)]
pub struct Moving<'a>(&'a MoveGate);

impl Drop for Moving<'_> {
    fn drop(&mut self) {
        self.0.0.lock().running -= 1;
    }
}

impl MoveGate {
    /// Begins a move, unless a query has frozen moves.
    pub fn try_move(&self, now_ms: SteadyTime) -> Option<Moving<'_>> {
        let mut state = self.0.lock();
        state.freezes.retain(|_, until| now_ms < *until);
        if !state.freezes.is_empty() {
            state.move_waits_until = now_ms + WAITING_MS;
            return None;
        }

        state.move_waits_until = SteadyTime::ZERO;
        state.running += 1;
        state.begun += 1;
        Some(Moving(self))
    }

    /// Begins or renews a client's freeze. Returns whether it has one, and no move runs.
    pub(crate) fn try_freeze(&self, client: u64, now_ms: SteadyTime) -> bool {
        let mut state = self.0.lock();
        if now_ms >= state.move_waits_until {
            state.freezes.insert(client, now_ms + FREEZE_MS);
        }
        state.running == 0 && state.freezes.contains_key(&client)
    }

    /// Ends a client's freeze. Returns whether it had one.
    pub(crate) fn release(&self, client: u64) -> bool {
        self.0.lock().freezes.remove(&client).is_some()
    }

    /// Number of the moves that have begun.
    pub fn moves(&self) -> u64 {
        self.0.lock().begun
    }
}

#[cfg(test)]
#[test]
fn freezes_and_moves_take_turns() {
    let gate = MoveGate::default();
    assert!(gate.try_freeze(1, SteadyTime::ZERO) && gate.try_move(SteadyTime::ZERO).is_none());
    assert!(
        gate.try_freeze(1, SteadyTime::from_millis(1))
            && !gate.try_freeze(2, SteadyTime::from_millis(1))
    );

    let moving = gate.try_move(SteadyTime::from_millis(FREEZE_MS)).expect("the freeze has lapsed");
    assert!(
        !gate.try_freeze(2, SteadyTime::from_millis(FREEZE_MS))
            && gate.try_move(SteadyTime::from_millis(FREEZE_MS)).is_none()
    );
    drop(moving);
    assert!(gate.try_freeze(2, SteadyTime::from_millis(FREEZE_MS)));
    assert!(gate.release(2) && gate.try_move(SteadyTime::from_millis(FREEZE_MS)).is_some());
}
