//! Resolves host names on a separate thread, so that an unresponsive DNS server cannot delay
//! heartbeats.
//!
//! Limit: the queue holds [`WAITING_MAX`] names. The state machine retries those that are dropped.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use mio::Waker;

/// Maximum names that wait to be looked up.
const WAITING_MAX: usize = 1024;

/// A host name and its resolved addresses.
pub(super) type Found = (String, Vec<IpAddr>);

/// Asynchronous host name resolver.
#[derive(Debug)]
pub(super) struct Names {
    asked: SyncSender<String>,
    found: Receiver<Found>,
}

impl Names {
    /// Starts the thread. `waker` is called for each answer.
    pub(super) fn start(waker: Arc<Waker>) -> io::Result<Self> {
        let (asked, questions) = sync_channel::<String>(WAITING_MAX);
        let (answers, found) = sync_channel(WAITING_MAX);
        std::thread::Builder::new().name("cluster-names".into()).spawn(move || {
            for host in questions {
                let addresses = (host.as_str(), 0).to_socket_addrs();
                let addresses = addresses.map(|found| found.map(|addr| addr.ip()).collect());
                // The state machine retries a name that resolves to no address.
                if answers.send((host, addresses.unwrap_or_default())).is_err() {
                    return;
                }
                drop(waker.wake());
            }
        })?;
        Ok(Self { asked, found })
    }

    /// Queues a host name for resolution.
    pub(super) fn look_up(&self, host: String) {
        // If the queue is full, the state machine retries after the node timeout.
        drop(self.asked.try_send(host));
    }

    /// The next resolved name, if any.
    pub(super) fn next(&self) -> Option<Found> {
        self.found.try_recv().ok()
    }
}
