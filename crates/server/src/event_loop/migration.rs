//! Moves a connection to another event loop, between two of its commands.
//!
//! The connection has all its state in itself: buffers, TLS, session and held output. Other threads
//! reach it through its `Recipient`, and its mail moves with it ([`mailbox::migrate`]). A loop's
//! lists and timers follow from that state, so the new loop builds them again. It does the same when
//! a connection returns from a slow command. So any connection can move: blocked, paused, relayed, or a replica's.
//!
//! **Invariants**
//! - A connection leaves only when its loop has handled all the events and mail that it has taken.
//! - The new loop adopts it before it handles any mail. The socket's first event there reports its
//!   present state, so no readiness is lost.
//! - A message to all loops can miss a connection on its way. So the new loop checks its wait again.
//!
//! **Failure.** If the new poller refuses the socket, the connection is closed.

use std::io;

use ochre_engine::state::mailbox::{self, Migrant};
use ochre_os::poll::Token;

use super::EventLoop;
use super::connection::{Connection, Reading};
use super::primary_port::PRIMARY_SIDE;
use crate::process::{log, reason};

impl EventLoop {
    /// Whether connections may leave this loop now.
    pub(super) fn may_migrate(&self) -> bool {
        let engine = self.engine;
        let is_settled = self.io.ready.is_empty() && self.io.messages.is_empty();
        // During a FAILOVER, which may be aborted, the new loop would unblock a client too early.
        is_settled && !engine.failover.is_on() && !engine.shutdown.is_on() && !engine.is_stopping()
    }

    /// Gives a connection to the loop `to`, unless it cannot move now.
    pub(super) fn migrate(&mut self, index: usize, to: usize) {
        if to == usize::from(self.worker.index) || !self.may_migrate() {
            return;
        }

        let io = &mut *self.io;
        let (Some(poll), Some(connection)) = (&io.poll, io.connections.here(index)) else { return };
        if let Err(error) = poll.registry().deregister(connection.socket.raw()) {
            return log::verbose(&format!("A connection cannot migrate: {}", reason(&error)));
        }
        if connection
            .relay()
            .is_some_and(|it| poll.registry().deregister(it.primary.raw()).is_err())
        {
            return self.close(index);
        }

        let Some(connection) = self.remove(index) else { return };
        self.engine.stats(self.worker.index).migrations += 1;
        self.shared.inboxes[to].joined();

        let client = connection.session.recipient();
        mailbox::migrate(self.engine.mailboxes(), &client, to as u16, connection);
    }

    /// Takes in a connection from another loop.
    pub(super) fn adopt(&mut self, migrant: Migrant) {
        let Ok(mut connection) = migrant.downcast::<Connection>() else {
            unreachable!("only connections migrate")
        };
        connection.unlist();
        // TLS may have buffered a part of the handshake, for which no event comes.
        if connection.handshake_until().is_some() {
            connection.reading = Reading::Unread;
        }

        let client = connection.session.id();
        self.catch_up(&connection.session);

        match self.insert(connection) {
            Ok(index) => self.review(index, false),
            Err(error) => log::warning(&format!(
                "Closing client {client}: its new event loop cannot poll it: {}",
                reason(&error)
            )),
        }
    }

    /// Adds a connection to this loop, and returns its index. After an error it is closed.
    pub(super) fn insert(&mut self, mut connection: Box<Connection>) -> io::Result<usize> {
        let index = self.io.connections.next_index();
        let registry = self.io.registry()?;
        let mut registered = connection.socket.register(registry, Token(index));
        if let Some(relay) = connection.relay() {
            registered =
                registered.and(relay.primary.register(registry, Token(PRIMARY_SIDE + index)));
        }

        // These events are of the index's previous owner.
        self.io.ready.retain(|ready| ready.token != index && ready.token != PRIMARY_SIDE + index);
        self.io.unread.retain(|other| *other != index);

        if let Some(until) = connection.handshake_until() {
            self.io.timers.insert((until, connection.session.id()));
        }
        self.io.connections.insert(connection);
        self.count_memory(index);

        registered.map(|()| index).inspect_err(|_| self.close(index))
    }

    /// Takes a connection out of this loop. One that is away is closed when it returns.
    pub(super) fn remove(&mut self, index: usize) -> Option<Box<Connection>> {
        let mut connection = self.io.connections.remove(index)?;
        self.io.memory.forget(std::mem::take(&mut connection.counted));
        self.own_inbox().left();

        let session = &connection.session;
        if let Some(at) = connection.handshake_until().or_else(|| session.blocked()?.deadline) {
            self.io.timers.remove(&(at, session.id()));
        }
        Some(connection)
    }
}
