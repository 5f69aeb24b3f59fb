//! Keys whose values are captured in parts.
//!
//! When a write or the scan first reaches a large collection of the cut, the value starts a
//! capture. Its key stays *open* until the snapshot thread has captured all of it. A [`Ticket`]
//! records the key's state at the cut and travels with the value:
//!
//! ```text
//! live    object index -> ticket     the value is under a key, maybe not the original (RENAME)
//! taken   (ticket, value)            it was deleted, overwritten, emptied, expired, evicted: instead of
//!                                    being freed it waits here for the snapshot thread
//! ```
//!
//! A value keeps its ticket while it moves between keys (`Detached`). A flush moves open values
//! from the database to its shard.
//!
//! Invariants: a value has a running capture exactly while it has a ticket, and the snapshot thread
//! closes every ticket. Dropping an unclosed ticket means that its value is lost, which aborts the
//! snapshot.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use ochre_base::clock::UnixTime;
use ochre_base::ledger::{Held, holder};
use ochre_types::capture::Head;
use ochre_types::value::Value;

use super::Shared;
use crate::shard::DbIndex;

/// Identifies a key that a snapshot copies incrementally, and holds its metadata as of the
/// snapshot's start.
pub struct Ticket {
    /// The key's database when the snapshot began.
    pub db: DbIndex,
    /// The key's name when the snapshot began.
    pub key: Box<[u8]>,
    /// The key's expiry.
    pub expiry: Option<UnixTime>,
    /// The key's access clock.
    pub access: u32,
    /// Whether eviction spares the key.
    pub is_blessed: bool,
    /// The value's header, which precedes its elements.
    pub head: Head,
    shared: Arc<Shared>,
    is_closed: AtomicBool,
    /// The value's memory, once only the snapshot needs it.
    retained: OnceLock<Held<holder::Snapshot>>,
}

impl std::fmt::Debug for Ticket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ticket").field("key", &self.key).finish_non_exhaustive()
    }
}

impl Ticket {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        db: DbIndex,
        entry: &crate::entry::Entry<'_>,
        head: Head,
    ) -> Arc<Self> {
        shared.open.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self {
            db,
            key: entry.key.into(),
            expiry: entry.expiry,
            access: entry.access,
            is_blessed: entry.is_blessed(),
            head,
            shared: Arc::clone(shared),
            is_closed: AtomicBool::new(false),
            retained: OnceLock::new(),
        })
    }

    /// Marks the value as fully copied into the snapshot.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !*self.is_closed.get_mut() && self.shared.capture.is_wanted() {
            self.shared.capture.give_up();
        }
        // A walker that sees no open value must also see that the snapshot has failed.
        self.shared.open.fetch_sub(1, Ordering::Release);
    }
}

/// Location of a partly snapshotted value: database and object index.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ValueLocation {
    pub(crate) db: DbIndex,
    pub(crate) object: u32,
}

/// A partly copied key that the snapshot thread must finish.
#[derive(Debug)]
pub(crate) enum Next {
    /// The value was deleted and now belongs to the snapshot.
    Taken(Arc<Ticket>, Value),
    /// The value is still in the keyspace.
    Live(Arc<Ticket>, ValueLocation),
}

/// The keys of a database that a snapshot is copying incrementally.
#[derive(Debug, Default)]
pub(crate) struct Opens {
    live: BTreeMap<u32, Arc<Ticket>>,
    pub(crate) taken: Vec<(Arc<Ticket>, Value)>,
}

impl Opens {
    pub(crate) fn is_empty(&self) -> bool {
        self.live.is_empty() && self.taken.is_empty()
    }

    pub(crate) fn insert(&mut self, object: u32, ticket: Arc<Ticket>) {
        self.live.insert(object, ticket);
    }

    /// Keeps a deleted value for the snapshot thread.
    pub(crate) fn retain(&mut self, ticket: Arc<Ticket>, value: Value) {
        let bytes = value.heap_bytes() + size_of::<(Ticket, Value)>() + ticket.key.len();
        ticket.retained.get_or_init(|| Held::new(bytes));
        self.taken.push((ticket, value));
    }

    /// Removes and returns the snapshot state of a large value that leaves the database, if it has
    /// any.
    pub(crate) fn remove(&mut self, object: u32) -> Option<Arc<Ticket>> {
        self.live.remove(&object)
    }

    pub(crate) fn has(&self, object: u32, ticket: &Arc<Ticket>) -> bool {
        self.live.get(&object).is_some_and(|known| Arc::ptr_eq(known, ticket))
    }

    /// Returns any key that the snapshot is still copying incrementally.
    pub(crate) fn next(&mut self, db: DbIndex) -> Option<Next> {
        if let Some((ticket, value)) = self.taken.pop() {
            return Some(Next::Taken(ticket, value));
        }
        let (object, ticket) = self.live.first_key_value()?;
        Some(Next::Live(Arc::clone(ticket), ValueLocation { db, object: *object }))
    }

    /// Finds the partly snapshotted key that `ticket` identifies.
    pub(crate) fn find(&mut self, db: DbIndex, ticket: &Arc<Ticket>) -> Option<Next> {
        let is_it = |(known, _): &(Arc<Ticket>, Value)| Arc::ptr_eq(known, ticket);
        if let Some(at) = self.taken.iter().position(is_it) {
            let (ticket, value) = self.taken.swap_remove(at);
            return Some(Next::Taken(ticket, value));
        }
        let (object, ticket) = self.live.iter().find(|(_, known)| Arc::ptr_eq(known, ticket))?;
        Some(Next::Live(Arc::clone(ticket), ValueLocation { db, object: *object }))
    }

    /// The object indices of all values that the snapshot is copying incrementally.
    pub(crate) fn objects(&self) -> Vec<u32> {
        self.live.keys().copied().collect()
    }
}
