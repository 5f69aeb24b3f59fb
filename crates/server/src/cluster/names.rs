//! Host names, looked up on a thread of their own: a name server that does not answer must not stop heartbeats.
//!
//! Limit: the queue holds [`WAITING_MAX`] names. The state machine retries those that are dropped.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use mio::Waker;

/// Maximum names that wait to be looked up.
const WAITING_MAX: usize = 1024;

/// A name with its addresses.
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
                // A name without an address is looked up again by the machine.
                if answers.send((host, addresses.unwrap_or_default())).is_err() {
                    return;
                }
                drop(waker.wake());
            }
        })?;
        Ok(Self { asked, found })
    }

    /// Asks for the addresses of a name.
    pub(super) fn look_up(&self, host: String) {
        // If too many names wait, the machine asks again after the node timeout.
        drop(self.asked.try_send(host));
    }

    /// The next resolved name, if any.
    pub(super) fn next(&self) -> Option<Found> {
        self.found.try_recv().ok()
    }
}
