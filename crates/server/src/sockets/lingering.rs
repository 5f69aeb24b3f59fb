//! A lingering close, for the clients of `primary-port`.
//!
//! The kernel resets a connection that is closed with unread input, or that gets input after its close.
//! The reset discards the replies that are still on their way. So such a socket is first only shut down
//! for writing, and its input is discarded until the client has closed too, at most for [`LINGER_MS`].
//!
//! The sockets here are in no poller, because a task reads them often enough.
//!
//! Lock: one mutex, a leaf.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::Shutdown;
use std::sync::Arc;

use ochre_base::clock::{Millis, SteadyTime};
use ochre_os::net::Socket;
use ochre_os::sync::Mutex;

/// The time that a client has to read its last replies.
const LINGER_MS: Millis = 5000;
/// Maximum reads of one socket at a time, so that a fast sender cannot keep an event loop busy.
const READS_MAX: usize = 64;

/// The sockets whose clients have yet to close them, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Lingering(Mutex<VecDeque<Entry>>);

#[derive(Debug)]
struct Entry {
    socket: Arc<Socket>,
    until_ms: SteadyTime,
    /// The time of the shutdown, or of the last input since.
    active_ms: SteadyTime,
}

impl Entry {
    /// Discards the input that has arrived. Returns whether the socket must stay open.
    fn linger(&mut self, scratch: &mut [u8], now_ms: SteadyTime) -> bool {
        for _ in 0..READS_MAX {
            match self.socket.receive(scratch) {
                Ok(1..) => self.active_ms = now_ms,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => return false,
            }
        }
        now_ms < self.until_ms
    }
}

impl Lingering {
    /// Ends the output of a socket, and closes it later.
    pub(crate) fn add(&self, socket: Arc<Socket>, scratch: &mut [u8], now_ms: SteadyTime) {
        let mut entry = Entry { socket, until_ms: now_ms + LINGER_MS, active_ms: now_ms };
        if entry.socket.shutdown(Shutdown::Write).is_ok() && entry.linger(scratch, now_ms) {
            self.0.lock().push_back(entry);
        }
    }

    /// Discards input, and closes the sockets that are done. Returns the last time at which one of the
    /// others was added or had input.
    pub(crate) fn poll(&self, scratch: &mut [u8], now_ms: SteadyTime) -> Option<SteadyTime> {
        let mut entries = self.0.lock();
        entries.retain_mut(|entry| entry.linger(scratch, now_ms));
        entries.iter().map(|entry| entry.active_ms).max()
    }

    /// Closes the oldest sockets now, until at most `max` are left.
    pub(crate) fn limit(&self, max: usize) {
        let mut entries = self.0.lock();
        let excess = entries.len().saturating_sub(max);
        entries.drain(..excess);
    }
}
