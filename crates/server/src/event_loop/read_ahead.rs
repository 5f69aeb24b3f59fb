//! Batched key prefetch across clients that each send one small command.
//!
//! A lookup waits two or three times for memory. Within a pipeline these waits overlap
//! (`ochre_engine::request::batch`). This module overlaps them for clients that are ready in the
//! same iteration: it reads their sockets early and keeps the bytes in their connections.

use ochre_engine::request::prefetch::{fetch_keys, first_key};

use super::EventLoop;
use crate::sockets::listening::FIRST_TOKEN;

/// Connections read ahead: enough memory accesses in flight for one core.
const AHEAD: usize = 16;

impl EventLoop {
    /// Reads the next ready sockets early. Returns the number examined.
    pub(super) fn read_ahead(&mut self) -> usize {
        // A single lookup has no other one to overlap with.
        if self.io.ready.len() < 2 {
            return 1;
        }

        let io = &mut *self.io;
        let next = io.ready.iter().take(AHEAD);
        let examined = next.len();
        let mut hashes = Vec::with_capacity(AHEAD);
        let mut args = std::mem::take(&mut self.args);
        let mut db = None;

        for ready in next.filter(|ready| ready.read && !ready.closed && ready.token < FIRST_TOKEN) {
            let Some(connection) = io.connections.here(ready.token) else { continue };
            let its_db = connection.session.db;
            let Some(bytes) = connection.read_ahead(self.scratch.get()) else { continue };
            // One prefetch covers one database: that of the first client.
            if *db.get_or_insert(its_db) == its_db {
                hashes.extend(first_key(self.engine, bytes, &mut args));
            }
        }

        if let Some(db) = db
            && hashes.len() > 1
        {
            fetch_keys(&self.engine.shards, db, hashes.iter().copied());
        }

        self.args = args;
        examined
    }
}
