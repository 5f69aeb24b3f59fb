//! The connections of an event loop, and the place where each is (G6).
//!
//! A connection is here, away with a thread that runs its commands, or gone. Two rules cover all
//! work for one that is away:
//!
//! - An event for it is kept in [`Away`] until it returns: readiness, a message, a wish to close.
//! - Work that follows from its state is skipped: timeouts, pauses, redirects, flushing. The loop
//!   reviews every connection after its commands have run, and finds that work again.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;

use ochre_base::key_hasher::KeyHasher;
use ochre_engine::state::mailbox::Message;
use slab::Slab;

use crate::event_loop::connection::Connection;

/// The events that have arrived for a connection while it was taken out to run commands.
#[derive(Debug, Default)]
pub(super) struct Away {
    pub(super) messages: VecDeque<Message>,
    pub(super) read: bool,
    pub(super) write: bool,
    pub(super) closed: bool,
    pub(super) closes_on_return: bool,
}

#[derive(Debug)]
enum Entry {
    Here(Box<Connection>),
    Away(Away),
}

/// The result of looking a connection up.
pub(super) enum Presence<'c> {
    Here(&'c mut Connection),
    Away(&'c mut Away),
    Gone,
}

/// All connections of an event loop. A connection's index is its token in the poller.
#[derive(Debug, Default)]
pub(super) struct Connections {
    entries: Slab<Entry>,
    by_client: HashMap<u64, usize, BuildHasherDefault<KeyHasher>>,
    /// IDs of the clients whose connections are taken out to run commands.
    away: Vec<u64>,
}

impl Connections {
    /// The index that the next connection gets.
    pub(super) fn next_index(&self) -> usize {
        self.entries.vacant_key()
    }

    pub(super) fn insert(&mut self, connection: Box<Connection>) {
        self.by_client.insert(connection.session.id(), self.next_index());
        self.entries.insert(Entry::Here(connection));
    }

    /// Removes a connection. One that is taken out to run commands is closed when it returns.
    pub(super) fn remove(&mut self, index: usize) -> Option<Box<Connection>> {
        if let Presence::Away(away) = self.presence(index) {
            away.closes_on_return = true;
            return None;
        }
        let Entry::Here(connection) = self.entries.try_remove(index)? else { return None };
        self.by_client.remove(&connection.session.id());
        Some(connection)
    }

    /// The index of a client's connection, unless it is gone.
    pub(super) fn index_of(&self, client: u64) -> Option<usize> {
        self.by_client.get(&client).copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The indices of all connections.
    pub(super) fn indices(&self) -> Vec<usize> {
        self.entries.iter().map(|(index, _)| index).collect()
    }

    /// IDs of the clients whose connections are taken out to run commands.
    pub(super) fn away(&self) -> &[u64] {
        &self.away
    }

    #[inline]
    pub(super) fn presence(&mut self, index: usize) -> Presence<'_> {
        match self.entries.get_mut(index) {
            Some(Entry::Here(connection)) => Presence::Here(connection),
            Some(Entry::Away(away)) => Presence::Away(away),
            None => Presence::Gone,
        }
    }

    /// The connection, unless it is taken out to run commands. Use it only for work that is
    /// repeated when a connection returns.
    #[inline]
    pub(super) fn here(&mut self, index: usize) -> Option<&mut Connection> {
        if let Presence::Here(connection) = self.presence(index) { Some(connection) } else { None }
    }

    /// Takes a connection out to run its commands.
    #[inline]
    pub(super) fn send_away(&mut self, index: usize) -> Option<Box<Connection>> {
        let entry = self.entries.get_mut(index)?;
        match std::mem::replace(entry, Entry::Away(Away::default())) {
            Entry::Here(connection) => {
                self.away.push(connection.session.id());
                Some(connection)
            }
            away => {
                *entry = away;
                None
            }
        }
    }

    /// Puts a connection back. Returns the events that have arrived meanwhile.
    #[inline]
    pub(super) fn take_back(&mut self, index: usize, connection: Box<Connection>) -> Away {
        self.away.retain(|client| *client != connection.session.id());
        match std::mem::replace(&mut self.entries[index], Entry::Here(connection)) {
            Entry::Away(away) => away,
            Entry::Here(_) => unreachable!("the index of a connection that is away is not reused"),
        }
    }
}
