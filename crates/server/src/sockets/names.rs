//! Resolves host names on a separate thread, so that an unresponsive DNS server cannot delay
//! heartbeats.
//!
//! Limit: the queue holds [`WAITING_MAX`] names. The state machine retries those that are dropped.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use ochre_os::channel::{Receiver, Sender, channel};
use ochre_os::poll::Waker;
use ochre_os::thread;

/// Maximum names that wait to be looked up.
const WAITING_MAX: usize = 1024;

/// A host name and its resolved addresses.
pub(crate) type Found = (String, Vec<IpAddr>);

/// Asynchronous host name resolver.
#[derive(Debug)]
pub(crate) struct Names {
    asked: Sender<String>,
    /// Number of lookups whose results have not been taken yet.
    waiting: usize,
    found: Receiver<Found>,
}

impl Names {
    /// Starts the thread. `waker` is called for each answer.
    pub(crate) fn start(waker: Arc<Waker>) -> io::Result<Self> {
        let (asked, questions) = channel::<String>();
        let (answers, found) = channel();
        thread::spawn("names", move || {
            while let Ok(host) = questions.recv() {
                let addresses = ochre_os::net::resolve(&host, 0);
                let addresses = addresses.map(|found| found.iter().map(|addr| addr.ip()).collect());
                // The state machine retries a name that resolves to no address.
                if answers.send((host, addresses.unwrap_or_default())).is_err() {
                    return;
                }
                drop(waker.wake());
            }
        })?;
        Ok(Self { asked, waiting: 0, found })
    }

    /// Queues a host name for resolution.
    pub(crate) fn look_up(&mut self, host: String) {
        // If the queue is full, the state machine retries after the node timeout.
        if self.waiting < WAITING_MAX && self.asked.send(host).is_ok() {
            self.waiting += 1;
        }
    }

    /// The next resolved name, if any.
    pub(crate) fn next(&mut self) -> Option<Found> {
        let found = self.found.try_recv().ok()?;
        self.waiting -= 1;
        Some(found)
    }
}
