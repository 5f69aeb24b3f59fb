//! The queue of commands that wait. Each has a ticket, and waits for one [`Obstacle`] at a time.
//!
//! The thread that removes an obstacle wakes its tickets, oldest first. A woken command tries again.
//! The command keeps its ticket, and so its place, until it is admitted or gives up.
//!
//! **Fairness.** A short command never looks at the queue. A slow one yields to every older ticket
//! that needs one of its keys. A script, an exclusive command, or the next command of a client whose
//! last one was slow may be either. They yield only to urgent tickets: those that were woken, and then found a
//! running command in their way. So a ticket waits for the older ones, and for the slow commands that began before
//! its last wait. A wait for another ticket makes none urgent. Otherwise each command that yields would make the
//! next ones yield, and that convoy would never end.
//!
//! A ticket waits only for older tickets or for running commands, so there is no cycle.
//!
//! Limit: one ticket per client or thread. Lock: the queue's mutex comes before mailboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Wake, Waker};

use super::Obstacle;
use crate::db::Key;
use crate::lock::Shards;
use crate::sync::Ordering::SeqCst;
use crate::sync::{AtomicUsize, Mutex, lock};

/// Maximum number of keys that are compared individually. A command with more counts as needing all
/// keys.
const KEYS_MAX: usize = 256;

/// The data that a waiting command needs. Later slow commands on that data wait behind it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Need {
    /// The command keeps no other command back.
    Nothing,
    /// The command needs the keys with these hashes, which ascend.
    Keys(Vec<u64>),
    /// The command may need any key.
    Everything,
}

impl Need {
    /// The need of a command on these keys.
    pub fn of(keys: &[Key<'_>]) -> Self {
        if keys.len() > KEYS_MAX {
            return Self::Everything;
        }
        let mut hashes: Vec<u64> = keys.iter().map(|key| key.hash).collect();
        hashes.sort_unstable();
        Self::Keys(hashes)
    }
}

/// A request to wait.
#[derive(Debug)]
pub struct Wait {
    /// The data that the command needs.
    pub need: Need,
    /// The reason why the command has just been refused.
    pub obstacle: Obstacle,
    /// Called under the queue's lock when the obstacle has gone.
    pub waker: Waker,
}

/// A command's place in the admission queue. Dropping it gives the place up.
#[derive(Debug)]
pub struct Ticket {
    queue: Arc<Queue>,
    number: u64,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.remove(self.number);
    }
}

/// The tickets of all commands that wait for admission.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// Numbers of all tickets and of the urgent ones, readable without the lock.
    count: AtomicUsize,
    urgent_count: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_number: u64,
    /// Each ticket's latest request.
    tickets: BTreeMap<u64, Wait>,
    urgent: BTreeSet<u64>,
    /// The tickets that have not been woken since their latest request.
    asleep: BTreeSet<(Obstacle, u64)>,
}

impl State {
    fn wake(&mut self, obstacle: Obstacle) {
        for (_, number) in self.asleep.extract_if((obstacle, 0)..=(obstacle, u64::MAX), |_| true) {
            self.tickets[&number].waker.wake_by_ref();
        }
    }
}

/// The ledger wakes the queue when commands no longer compete for memory.
impl Wake for Queue {
    fn wake(self: Arc<Self>) {
        Self::wake(&self, Obstacle::Memory);
    }
}

impl Queue {
    pub(super) fn wait(self: &Arc<Self>, ticket: &mut Option<Ticket>, wait: Wait) {
        let mut state = lock(&self.state);
        let number = ticket.as_ref().map_or(state.last_number + 1, |ticket| ticket.number);
        let obstacle = wait.obstacle;
        if let Obstacle::Ticket(other) = obstacle {
            debug_assert!(
                other < number || !state.tickets.contains_key(&other),
                "waiting for a newer ticket could close a cycle"
            );
        }
        match state.tickets.insert(number, wait) {
            Some(before) => {
                state.asleep.remove(&(before.obstacle, number));
                // Another command has overtaken the ticket, so scripts must yield to it too.
                if !matches!(obstacle, Obstacle::Ticket(_)) {
                    state.urgent.insert(number);
                }
            }
            None => {
                state.last_number = number;
                *ticket = Some(Ticket { queue: Arc::clone(self), number });
            }
        }
        state.asleep.insert((obstacle, number));
        self.publish_counts(&state);
    }

    fn remove(&self, number: u64) {
        let mut state = lock(&self.state);
        if let Some(wait) = state.tickets.remove(&number) {
            state.asleep.remove(&(wait.obstacle, number));
        }
        state.urgent.remove(&number);
        self.publish_counts(&state);
        state.wake(Obstacle::Ticket(number));
    }

    fn publish_counts(&self, state: &State) {
        self.count.store(state.tickets.len(), SeqCst);
        self.urgent_count.store(state.urgent.len(), SeqCst);
    }

    /// Wakes the tickets that wait for an obstacle which has gone.
    #[cold]
    pub(crate) fn wake(&self, obstacle: Obstacle) {
        lock(&self.state).wake(obstacle);
    }

    pub(super) fn wake_all(&self) {
        let mut state = lock(&self.state);
        state.asleep.clear();
        for wait in state.tickets.values() {
            wait.waker.wake_by_ref();
        }
    }

    pub(super) fn has(&self, number: u64) -> bool {
        lock(&self.state).tickets.contains_key(&number)
    }

    pub(crate) fn len(&self) -> usize {
        self.count.load(SeqCst)
    }

    /// Whether no waiting command takes precedence. If `to_all` is false, only urgent commands
    /// count.
    #[inline]
    pub(super) fn is_clear(&self, to_all: bool) -> bool {
        let count = if to_all { &self.count } else { &self.urgent_count };
        count.load(SeqCst) == 0
    }

    /// Checks that a command on `keys` delays no waiting command older than `own`. The error is the
    /// newest such command. `None` stands for all keys.
    #[cold]
    pub(super) fn first(
        &self,
        shards: &Shards,
        own: Option<&Ticket>,
        keys: Option<&[Key<'_>]>,
        to_all: bool,
    ) -> Result<(), Obstacle> {
        let state = lock(&self.state);
        let is_in_the_way = |number: &&u64| {
            let Wait { need, obstacle, .. } = &state.tickets[number];
            match (need, keys) {
                (Need::Nothing, _) => false,
                (Need::Keys(hashes), Some(keys)) => keys.iter().any(|key| {
                    hashes.binary_search(&key.hash).is_ok()
                        || *obstacle == Obstacle::Shard(shards.of(key.hash))
                }),
                _ => true,
            }
        };

        let older = ..own.map_or(u64::MAX, |own| own.number);
        let found = if to_all {
            state.tickets.range(older).map(|(number, _)| number).rfind(is_in_the_way)
        } else {
            state.urgent.range(older).rfind(is_in_the_way)
        };
        found.map_or(Ok(()), |number| Err(Obstacle::Ticket(*number)))
    }
}
