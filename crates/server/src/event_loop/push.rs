//! Push messages: pub/sub deliveries, invalidations and MONITOR output.

use ochre_engine::request::delivery;
use ochre_engine::state::tracking::{Cause, Names};

use super::EventLoop;

impl EventLoop {
    /// Delivers a RESP2-encoded message, whose first byte is the array marker.
    pub(super) fn deliver(&mut self, clients: &[u64], bytes: &[u8]) {
        for client in clients {
            let Some(&index) = self.io.by_id.get(client) else { continue };
            let Some(Some(connection)) = self.io.connections.get_mut(index) else { continue };
            delivery::push(&connection.session, bytes, connection.output.buffer());
            self.after_commands(index);
        }
    }

    /// Sends invalidation messages to tracking clients.
    pub(super) fn invalidate(&mut self, clients: &[u64], names: &Names, cause: Cause) {
        for &client in clients {
            let Some(&index) = self.io.by_id.get(&client) else { continue };
            let Some(Some(connection)) = self.io.connections.get_mut(index) else { continue };
            let session = &mut connection.session;
            let out = connection.output.buffer();
            delivery::invalidate(self.engine, session, names, cause, out);
            self.after_commands(index);
        }
    }

    pub(super) fn show_monitors(&mut self, line: &[u8]) {
        for index in 0..self.io.connections.len() {
            let Some(connection) = &mut self.io.connections[index] else { continue };
            if connection.session.monitor && !connection.session.close_after_reply {
                connection.output.buffer().extend_from_slice(line);
                self.after_commands(index);
            }
        }
    }
}
