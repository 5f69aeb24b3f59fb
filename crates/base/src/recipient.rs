//! The address by which any thread reaches a client.
//!
//! Subscriptions, tracked keys, waiters and tickets all share one [`Recipient`] with their client.
//! So one store redirects them when the connection migrates to another event loop.

use std::sync::Arc;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::SeqCst;

/// A client's ID and its present event loop. Only clones of one value are equal.
#[derive(Debug, Clone)]
pub struct Recipient(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    id: u64,
    event_loop: AtomicU16,
}

impl Recipient {
    /// The address of a new client.
    pub fn new(id: u64, event_loop: u16) -> Self {
        Self(Arc::new(Shared { id, event_loop: event_loop.into() }))
    }

    /// The client's ID.
    #[inline]
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// The index of the client's event loop. It stays right only while the caller has the
    /// connection, or the lock of that loop's mailbox.
    #[inline]
    pub fn event_loop(&self) -> u16 {
        self.0.event_loop.load(SeqCst)
    }

    /// Changes the event loop. The caller holds the locks of the old and the new mailbox.
    pub fn move_to(&self, event_loop: u16) {
        self.0.event_loop.store(event_loop, SeqCst);
    }
}

impl PartialEq for Recipient {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Recipient {}
