//! Whether this server follows a primary, which one, and how its link does: what REPLICAOF changes, the link's
//! thread acts on, and the gate, INFO and ROLE look at.
//!
//! **Becoming a replica** takes two steps, because a loop may be in the middle of a command that the gate has let
//! through already. First the new role is shown ([`PrimaryLink::follow`]): each loop takes note of it at the start
//! of its next turn, from which on its gate refuses writes, and says so ([`PrimaryLink::loop_knows`]). Only when all
//! of them have done so does the link's thread turn the log over to the primary's bytes. Until then effects are
//! logged as before, so that no write is missing from the offset that the link begins with.
//!
//! **Becoming a primary** takes one step (`replication::promote`), under the lock that the link's thread holds while
//! it applies a batch: afterwards not a byte of the old primary is applied, and the client that asked may write
//! with its next command.
//!
//! The version grows with each change of the primary. The link's thread remembers the one it works for, and
//! whatever it does for an older one is void.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The server that is followed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Primary {
    /// Its host, as it was given.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// How the link does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkState {
    /// There is none; one is to be made.
    #[default]
    Connect,
    /// It is being made.
    Connecting,
    /// The two introduce themselves, up to the answer to PSYNC.
    Handshake,
    /// A snapshot is on its way, or is being loaded.
    Sync,
    /// The stream is followed.
    Connected,
}

/// A snapshot that is coming in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Incoming {
    /// Its bytes; none: not known before its end.
    pub total_bytes: Option<u64>,
    /// Bytes received.
    pub read_bytes: u64,
}

/// What INFO and ROLE say of the link.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkView {
    /// How it does.
    pub state: LinkState,
    /// When the primary was last heard of, in Unix milliseconds.
    pub last_io_ms: i64,
    /// Since when there has been no link, in Unix milliseconds.
    pub down_since_ms: i64,
    /// Offset up to which the stream was received.
    pub received: u64,
    /// The snapshot under way.
    pub incoming: Option<Incoming>,
}

/// See the module's head.
#[derive(Debug)]
pub struct PrimaryLink {
    version: AtomicU64,
    follows: AtomicBool,
    /// The link's state is [`LinkState::Connected`].
    linked: AtomicBool,
    primary: Mutex<Option<Primary>>,
    changed: Condvar,
    /// The version that each loop's gate goes by.
    seen: Vec<AtomicU64>,
    /// Held while a batch of the stream is applied.
    pub(crate) applying: Mutex<()>,
    /// How many clients have the server stand still (DEBUG SLEEP).
    halts: AtomicUsize,
    view: Mutex<LinkView>,
}

impl PrimaryLink {
    /// No primary, with so many loops.
    pub fn new(loops: usize) -> Self {
        Self {
            version: AtomicU64::new(0),
            follows: AtomicBool::new(false),
            linked: AtomicBool::new(false),
            primary: Mutex::default(),
            changed: Condvar::new(),
            seen: (0..loops).map(|_| AtomicU64::new(0)).collect(),
            applying: Mutex::default(),
            halts: AtomicUsize::new(0),
            view: Mutex::default(),
        }
    }

    fn lock_primary(&self) -> MutexGuard<'_, Option<Primary>> {
        self.primary.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The version of the role: a cheap look for each turn.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether there is a primary.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.follows.load(Ordering::Acquire)
    }

    /// Whether the primary's stream is being followed.
    #[inline]
    pub fn is_linked(&self) -> bool {
        self.linked.load(Ordering::Acquire)
    }

    /// The primary.
    pub fn primary(&self) -> Option<Primary> {
        self.lock_primary().clone()
    }

    /// Changes the primary, which the link's thread will act on.
    pub(crate) fn set(&self, primary: Option<Primary>) {
        let mut current = self.lock_primary();
        self.linked.store(false, Ordering::Release);
        self.follows.store(primary.is_some(), Ordering::Release);
        *current = primary;
        *self.view.lock().unwrap_or_else(PoisonError::into_inner) = LinkView::default();
        self.version.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_all();
    }

    /// REPLICAOF host port, and the directive at the start.
    pub fn follow(&self, primary: Primary) {
        self.set(Some(primary));
    }

    /// The primary and the version, after waiting for either to differ from `known` for at most so long.
    pub fn await_change(&self, known: u64, patience: Duration) -> (Option<Primary>, u64) {
        let current = self.lock_primary();
        let waited = self
            .changed
            .wait_timeout_while(current, patience, |_| self.version() == known)
            .unwrap_or_else(PoisonError::into_inner);
        (waited.0.clone(), self.version())
    }

    /// Ends the wait of the link's thread ([`PrimaryLink::await_change`]), since the server has ended.
    pub fn interrupt(&self) {
        let _current = self.lock_primary();
        self.version.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_all();
    }

    /// A loop's gate goes by the role of this version.
    pub fn loop_knows(&self, event_loop: u16, version: u64) {
        if let Some(seen) = self.seen.get(usize::from(event_loop)) {
            seen.store(version, Ordering::Release);
        }
    }

    /// Whether all loops' gates go by the role of this version, or a later one.
    pub fn all_loops_know(&self, version: u64) -> bool {
        self.seen.iter().all(|seen| seen.load(Ordering::Acquire) >= version)
    }

    /// The right to apply what came for this version: none when there is a later one.
    pub fn begin_batch(&self, version: u64) -> Option<MutexGuard<'_, ()>> {
        let batch = self.applying.lock().unwrap_or_else(PoisonError::into_inner);
        (self.version() == version).then_some(batch)
    }

    /// The server is to stand still, or goes on: the link as well.
    pub(crate) fn halt(&self, on: bool) {
        match on {
            true => self.halts.fetch_add(1, Ordering::AcqRel),
            false => self.halts.fetch_sub(1, Ordering::AcqRel),
        };
    }

    /// Whether the link is to do nothing for the moment.
    pub fn is_halted(&self) -> bool {
        self.halts.load(Ordering::Acquire) > 0
    }

    /// What is known of the link.
    pub fn view(&self) -> LinkView {
        *self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes what is known of the link, unless the primary is another one by now.
    pub fn show(&self, version: u64, change: impl FnOnce(&mut LinkView)) {
        // In this order: `set` resets the view under the same lock.
        let _primary = self.lock_primary();
        if self.version() != version {
            return;
        }
        let mut view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut view);
        self.linked.store(view.state == LinkState::Connected, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_done_for_an_older_primary_is_void() {
        let primary_link = PrimaryLink::new(2);
        assert!(!primary_link.is_on() && primary_link.primary().is_none());
        primary_link.follow(Primary { host: "a".into(), port: 1 });
        let version = primary_link.version();
        assert!(primary_link.is_on() && !primary_link.is_linked());
        assert!(!primary_link.all_loops_know(version));
        primary_link.loop_knows(0, version);
        primary_link.loop_knows(1, version);
        assert!(primary_link.all_loops_know(version));
        primary_link.show(version, |view| view.state = LinkState::Connected);
        assert!(primary_link.is_linked() && primary_link.begin_batch(version).is_some());
        primary_link.follow(Primary { host: "b".into(), port: 2 });
        assert!(!primary_link.is_linked() && primary_link.begin_batch(version).is_none());
        primary_link.show(version, |view| view.state = LinkState::Connected);
        assert!(!primary_link.is_linked());
        let (primary, later) = primary_link.await_change(version, Duration::ZERO);
        assert_eq!(primary.map(|primary| primary.port), Some(2));
        assert!(later > version);
    }
}
