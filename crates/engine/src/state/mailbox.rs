//! The queue of messages from other threads to an event loop.
//!
//! Messages are taken between commands, so that none overtakes a reply already on its way. The
//! sender wakes the loop only when it sleeps: a loop that is busy, or has been woken already, costs
//! the sender no system call. Order: a mailbox's lock is the last one taken, and nothing is done
//! under it but a push or a swap. The queue's length is bounded by its producers (one reply for
//! each blocked client, one line for each monitor and command, which the monitor's output limit
//! bounds).

#[cfg(feature = "shuttle")]
use shuttle::sync::Mutex;
#[cfg(not(feature = "shuttle"))]
use std::sync::Mutex;
use std::sync::mpsc::Sender;
use std::sync::{Arc, PoisonError};

use crate::state::migrate_round::Round;
use crate::state::tracking::{Cause, Names};
use crate::state::transfer::StreamReader;

/// A message to a loop.
#[derive(Debug)]
pub enum Message {
    /// The reply for a blocked client that a writer has served.
    Served {
        /// ID of the served client.
        client: u64,
        /// The encoded reply.
        reply: Vec<u8>,
        /// Execution time of the command, in nanoseconds.
        time_ns: u64,
    },
    /// Ends a wait that CLIENT UNBLOCK has claimed.
    Unblock {
        /// ID of the client to unblock.
        client: u64,
        /// Answer with an error instead of a timeout.
        error: bool,
    },
    /// Disconnects a client that was killed or evicted.
    Kill {
        /// ID of the client to disconnect.
        client: u64,
    },
    /// A published message for clients of the loop, encoded for RESP2.
    Push {
        /// IDs of the receiving subscribers.
        clients: Vec<u64>,
        /// The RESP2-encoded message.
        bytes: Arc<[u8]>,
    },
    /// An invalidation for tracking clients.
    Invalidate {
        /// IDs of the tracking clients or their redirect targets.
        clients: Vec<u64>,
        /// The invalidated keys; `None` for all keys.
        names: Names,
        /// The reason for the invalidation.
        cause: Cause,
    },
    /// The result of a replica's snapshot request.
    Snapshot {
        /// The replica's client ID.
        client: u64,
        /// The snapshot to send; `None` if it failed.
        snapshot: Option<Snapshot>,
    },
    /// A MIGRATE round has finished for one of this event loop's clients.
    Migrated(Box<Round>),
    /// A line for the loop's monitors.
    Monitor(Arc<[u8]>),
    /// The slot map has changed, so blocked clients and shard subscribers may need a redirect.
    ClusterChanged,
    /// The wall clock has jumped. The event loop drops the sender once it uses the new time.
    DateChanged(Sender<()>),
    /// Recheck paused clients and the configuration.
    Wake,
}

/// The source of a snapshot transfer.
#[derive(Debug)]
pub enum Form {
    /// The snapshot is a complete RDB file.
    File {
        /// The RDB file, positioned at its start.
        file: std::fs::File,
        /// The file's size.
        bytes: u64,
    },
    /// Streamed while it is produced.
    Stream {
        /// The reading end of the snapshot stream.
        reader: StreamReader,
        /// The EOF marker.
        mark: String,
    },
}

/// A snapshot to be sent to a replica.
#[derive(Debug)]
pub struct Snapshot {
    /// The file or stream.
    pub form: Form,
    /// The replication offset at the snapshot's cut.
    pub offset: u64,
    /// The replication ID.
    pub history: String,
    /// Send the replication ID and offset first.
    pub announces: bool,
}

/// Wakes a mailbox's event loop.
pub trait Wake: Send + Sync {
    /// Wakes the event loop so that it checks its mailbox.
    fn wake(&self);
}

/// An event loop's incoming messages.
pub struct Mailbox {
    queue: Mutex<Queue>,
    wake: Box<dyn Wake>,
}

#[derive(Default)]
struct Queue {
    messages: Vec<Message>,
    /// Invalidations for clients whose commands are still in progress, by client.
    kept: Vec<(u64, Names, Cause)>,
    /// The loop waits for events, or is about to, and has not been woken.
    asleep: bool,
}

impl std::fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mailbox").finish_non_exhaustive()
    }
}

impl Mailbox {
    /// An empty mailbox.
    pub fn new(wake: Box<dyn Wake>) -> Self {
        Self { queue: Mutex::new(Queue::default()), wake }
    }

    /// Enqueues a message.
    pub fn send(&self, message: Message) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.messages.push(message);
        let asleep = std::mem::take(&mut queue.asleep);
        drop(queue);
        if asleep {
            self.wake.wake();
        }
    }

    /// Moves all pending messages to `into`, which must be empty.
    pub fn take(&self, into: &mut Vec<Message>) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.asleep = false;
        std::mem::swap(&mut queue.messages, into);
    }

    /// Holds an invalidation for a client whose command runs on another thread.
    pub fn keep(&self, client: u64, names: Names, cause: Cause) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.kept.push((client, names, cause));
    }

    /// Takes out the invalidations for one client.
    pub fn take_invalidations(&self, of: u64) -> Vec<(Names, Cause)> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = queue.kept.extract_if(.., |(client, ..)| *client == of);
        let mut taken: Vec<_> = kept.map(|(_, names, cause)| (names, cause)).collect();
        queue.messages.retain_mut(|message| match message {
            Message::Invalidate { clients, names, cause } if clients.contains(&of) => {
                clients.retain(|client| *client != of);
                taken.push((names.clone(), *cause));
                !clients.is_empty()
            }
            _ => true,
        });
        taken
    }

    /// Marks the event loop as asleep, so that senders wake it. Returns false if messages are
    /// pending.
    pub fn may_sleep(&self) -> bool {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.asleep = queue.messages.is_empty();
        queue.asleep
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    struct Count(Arc<AtomicUsize>);

    impl Wake for Count {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_a_sleeping_loop_is_woken_and_once() {
        let wakes = Arc::new(AtomicUsize::new(0));
        let mailbox = Mailbox::new(Box::new(Count(Arc::clone(&wakes))));
        mailbox.send(Message::Wake);
        assert_eq!(wakes.load(Ordering::Relaxed), 0);
        assert!(!mailbox.may_sleep(), "there is a message");
        let mut taken = Vec::new();
        mailbox.take(&mut taken);
        assert_eq!(taken.len(), 1);
        assert!(mailbox.may_sleep());
        mailbox.send(Message::Wake);
        mailbox.send(Message::Wake);
        assert_eq!(wakes.load(Ordering::Relaxed), 1);
    }
}
