//! The queues from other threads to an event loop: messages for the loop, and pushes for its clients.
//!
//! The sender wakes the loop only when it sleeps: a loop that is busy, or has been woken already,
//! costs the sender no system call.
//!
//! A push stays here until the thread that has its connection takes it, and that thread writes it at
//! once. So a client's pushes have one order, wherever its commands run ([`crate::actions::inbox`]).
//!
//! **Migration.** All mail for a client is in the mailbox that its [`Recipient`] names. A sender
//! checks that name under the mailbox's lock. [`migrate`] holds both locks while it changes the name,
//! and moves the mail and the connection. So no mail is lost or overtaken.
//!
//! A mailbox's lock is the last one taken. Two are taken in the order of their loops.
//!
//! **Memory.** A mailbox has one message for each waiting client, and pushes until its loop's next
//! iteration, which applies the output limits. That loop may get no CPU time for a while, so no loop reads
//! further commands while many pushes wait and memory is tight ([`is_backed_up`]).

#[cfg(feature = "shuttle")]
use shuttle::sync::{Mutex, MutexGuard};
use std::any::Any;
use std::sync::{Arc, PoisonError};
#[cfg(not(feature = "shuttle"))]
use std::sync::{Mutex, MutexGuard};

use ochre_base::ledger::{self, Held, Response, holder};
use ochre_base::recipient::Recipient;
use ochre_os::channel::Sender;
use ochre_resp::Output;
use smallvec::SmallVec;

use crate::state::group::leader_term::LeaderTerm;
use crate::state::tracking::{Cause, Names};
use crate::state::transfer::{SnapshotFile, StreamReader};

/// A message to a loop.
#[derive(Debug)]
pub enum Message {
    /// The reply for a blocked client that a writer has served.
    Served {
        /// ID of the served client.
        client: u64,
        /// The encoded reply.
        reply: Output,
        /// Execution time of the command, in nanoseconds.
        time_ns: u64,
        /// The log offset after the command's effects; 0 if it had none.
        written_to: u64,
    },
    /// The reply that follows for a blocked client must wait for a majority of the group.
    Hold {
        /// ID of the client.
        client: u64,
        /// The leader term in which the client was served.
        leader_term: Arc<LeaderTerm>,
    },
    /// A client may retry its postponed command.
    Resume {
        /// ID of the client.
        client: u64,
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
    /// The result of a replica's snapshot request.
    Snapshot {
        /// The replica's client ID.
        client: u64,
        /// The snapshot to send; `None` if it failed.
        snapshot: Option<Snapshot>,
    },
    /// The slot map has changed, so blocked clients and shard subscribers may need a redirect.
    ClusterChanged,
    /// The wall clock has jumped. The event loop drops the sender once it uses the new time.
    DateChanged(Sender<()>),
    /// The commit offset or a replica's write limit has risen. Only a loop that has asked gets this.
    Replicated,
    /// The state of the server has changed, so postponed commands are tried again.
    Wake,
}

impl Message {
    /// The encoded reply for a blocked client whose command has written nothing.
    pub fn reply(client: u64, reply: Vec<u8>) -> Self {
        Self::Served { client, reply: reply.into(), time_ns: 0, written_to: 0 }
    }

    /// The client that the message is for; `None` if it is for the event loop.
    pub fn client(&self) -> Option<u64> {
        match *self {
            Self::Served { client, .. }
            | Self::Hold { client, .. }
            | Self::Resume { client }
            | Self::Unblock { client, .. }
            | Self::Kill { client }
            | Self::Snapshot { client, .. } => Some(client),
            Self::ClusterChanged | Self::DateChanged(_) | Self::Replicated | Self::Wake => None,
        }
    }
}

/// Output for a client that is not a reply to one of its commands.
#[derive(Debug, Clone)]
pub enum Push {
    /// A published message, encoded for RESP2.
    Message(Arc<[u8]>),
    /// An invalidation of cached keys.
    Invalidate(Names, Cause),
    /// An encoded line for a client in MONITOR mode.
    Monitor(Arc<[u8]>),
    /// A push that must wait until a majority of the group has its cause.
    Held(Arc<Push>, Arc<LeaderTerm>),
}

impl Push {
    /// Makes the push wait for a majority in `leader_term`, if one is given.
    pub(crate) fn held_in(self, leader_term: Option<&Arc<LeaderTerm>>) -> Self {
        match leader_term {
            Some(leader_term) => Self::Held(Arc::new(self), Arc::clone(leader_term)),
            None => self,
        }
    }

    /// About the bytes that the push adds to a client's output.
    fn bytes(&self) -> usize {
        match self {
            Self::Message(bytes) | Self::Monitor(bytes) => bytes.len(),
            Self::Invalidate(names, _) => {
                names.iter().flat_map(|it| it.names()).map(<[u8]>::len).sum()
            }
            Self::Held(push, _) => push.bytes(),
        }
    }
}

/// Whether memory is tight, and so many pushes wait in mailboxes that their output matters.
#[inline]
pub fn is_backed_up() -> bool {
    ledger::calls_for(Response::StopReading) && ledger::bytes::<holder::Pushes>() > ledger::step()
}

/// Pushes in order, each with the ascending IDs of its clients.
pub type Pushes = Vec<(ClientIds, Push)>;

/// The IDs of one event loop's clients that get a push.
pub type ClientIds = SmallVec<u64, 2>;

/// A connection on its way to another event loop. Only the server knows its type.
pub type Migrant = Box<dyn Any + Send>;

/// The source of a snapshot transfer.
#[derive(Debug)]
pub enum Form {
    /// The snapshot is a complete RDB file.
    File {
        /// The RDB file, positioned at its start.
        file: Box<dyn SnapshotFile>,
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
    /// The replication offset that the snapshot represents.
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

/// An event loop's incoming messages. They share no cache line with another loop's.
#[repr(align(128))]
pub struct Mailbox {
    queue: Mutex<Queue>,
    wake: Box<dyn Wake>,
}

#[derive(Default)]
struct Queue {
    migrants: Vec<Migrant>,
    messages: Vec<Message>,
    pushes: Pushes,
    undelivered: Held<holder::Pushes>,
    /// Older pushes for clients whose connections are currently on other threads.
    kept: Vec<(u64, Push)>,
    /// The loop waits for events, or is about to, and has not been woken.
    asleep: bool,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.migrants.is_empty() && self.messages.is_empty() && self.pushes.is_empty()
    }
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

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Unlocks the queue after an addition, and wakes the loop if it sleeps.
    fn notify(&self, mut queue: MutexGuard<'_, Queue>) {
        let asleep = std::mem::take(&mut queue.asleep);
        drop(queue);
        if asleep {
            self.wake.wake();
        }
    }

    /// Enqueues a message for the event loop itself.
    pub fn send(&self, message: Message) {
        let mut queue = self.lock();
        queue.messages.push(message);
        self.notify(queue);
    }

    /// Marks the event loop as awake, and returns whether it has anything to take.
    #[inline]
    pub fn has_mail(&self) -> bool {
        let mut queue = self.lock();
        queue.asleep = false;
        !queue.is_empty()
    }

    /// Moves all messages and pushes into the two lists, which must be empty. Pushes for the clients
    /// in `away` stay. Returns the connections that have arrived. Some of the mail may be for them.
    pub fn take(
        &self,
        messages: &mut Vec<Message>,
        pushes: &mut Pushes,
        away: &[u64],
    ) -> Vec<Migrant> {
        let queue = &mut *self.lock();
        queue.asleep = false;
        std::mem::swap(&mut queue.messages, messages);
        std::mem::swap(&mut queue.pushes, pushes);
        queue.undelivered.set(0);
        for &client in away {
            queue.kept.extend(take_out(pushes, client).map(|push| (client, push)));
        }
        std::mem::take(&mut queue.migrants)
    }

    /// Takes out the pushes for one client, in order.
    pub fn take_pushes_of(&self, client: u64) -> Vec<Push> {
        let queue = &mut *self.lock();
        let kept = queue.kept.extract_if(.., |(other, _)| *other == client);
        kept.map(|(_, push)| push).chain(take_out(&mut queue.pushes, client)).collect()
    }

    /// Drops everything, after the server has stopped.
    pub(crate) fn clear(&self) {
        *self.lock() = Queue::default();
    }

    /// Marks the event loop as asleep, so that senders wake it. Returns false if messages are
    /// pending.
    pub fn may_sleep(&self) -> bool {
        let mut queue = self.lock();
        queue.asleep = queue.is_empty();
        queue.asleep
    }
}

/// Enqueues a message for a client. It is dropped if the client has no event loop.
pub fn send(mailboxes: &[Mailbox], client: &Recipient, message: Message) {
    if let Some((index, mut queue)) = lock_for(mailboxes, client) {
        queue.messages.push(message);
        mailboxes[usize::from(index)].notify(queue);
    }
}

/// Enqueues pushes. It wakes their event loops when it is dropped, which may be after the sender has
/// released its locks.
pub(crate) struct Pusher<'m> {
    mailboxes: &'m [Mailbox],
    asleep: SmallVec<u16, 8>,
}

impl<'m> Pusher<'m> {
    pub(crate) fn new(mailboxes: &'m [Mailbox]) -> Self {
        Self { mailboxes, asleep: SmallVec::new() }
    }

    /// Enqueues a push for clients whose IDs ascend. Each of their event loops gets one entry.
    pub(crate) fn push<'r>(&mut self, clients: impl Iterator<Item = &'r Recipient>, push: &Push) {
        let mailboxes = self.mailboxes;
        let has_loop = |client: &&Recipient| usize::from(client.event_loop()) < mailboxes.len();
        let mut rest: SmallVec<_, 8> = clients.filter(has_loop).collect();

        while let Some((index, mut queue)) = rest.first().and_then(|it| lock_for(mailboxes, it)) {
            let here = rest.iter().filter(|client| client.event_loop() == index);
            let ids: ClientIds = here.map(|client| client.id()).collect();
            rest.retain(|client| client.event_loop() != index);
            debug_assert!(ids.is_sorted(), "`take_out` searches the IDs");

            queue.undelivered.add(push.bytes() * ids.len());
            queue.pushes.push((ids, push.clone()));
            if std::mem::take(&mut queue.asleep) {
                self.asleep.push(index);
            }
        }
    }
}

impl Drop for Pusher<'_> {
    fn drop(&mut self) {
        for index in &self.asleep {
            self.mailboxes[usize::from(*index)].wake.wake();
        }
    }
}

/// Locks the mailbox of a client's event loop, and returns the loop's index too.
fn lock_for<'m>(
    mailboxes: &'m [Mailbox],
    client: &Recipient,
) -> Option<(u16, MutexGuard<'m, Queue>)> {
    loop {
        let index = client.event_loop();
        let queue = mailboxes.get(usize::from(index))?.lock();
        if client.event_loop() == index {
            return Some((index, queue));
        }
    }
}

/// Moves a client's connection and its waiting mail to the event loop `to`. The client's present
/// loop calls this, after it has handled all the mail that it has taken.
pub fn migrate(mailboxes: &[Mailbox], client: &Recipient, to: u16, connection: Migrant) {
    let from = client.event_loop();
    assert_ne!(from, to, "a connection migrates to another event loop");

    let lower = mailboxes[usize::from(from.min(to))].lock();
    let higher = mailboxes[usize::from(from.max(to))].lock();
    let (mut source, mut target) = if from < to { (lower, higher) } else { (higher, lower) };

    let id = client.id();
    debug_assert!(source.kept.iter().all(|(other, _)| *other != id), "the client is not away");
    client.move_to(to);
    target.migrants.push(connection);
    target.messages.extend(source.messages.extract_if(.., |it| it.client() == Some(id)));
    target
        .pushes
        .extend(take_out(&mut source.pushes, id).map(|push| (ClientIds::from([id]), push)));

    drop(source);
    mailboxes[usize::from(to)].notify(target);
}

/// Removes a client from the recipients of `pushes`, and yields those that were for it.
fn take_out(pushes: &mut Pushes, client: u64) -> impl Iterator<Item = Push> {
    pushes.iter_mut().filter_map(move |(clients, push)| {
        clients.remove(clients.binary_search(&client).ok()?);
        Some(push.clone())
    })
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
    fn only_a_sleeping_loop_is_woken_and_only_once() {
        let wakes = Arc::new(AtomicUsize::new(0));
        let mailbox = Mailbox::new(Box::new(Count(Arc::clone(&wakes))));
        mailbox.send(Message::Wake);
        assert_eq!(wakes.load(Ordering::Relaxed), 0);
        assert!(!mailbox.may_sleep(), "there is a message");
        let mut taken = Vec::new();
        mailbox.take(&mut taken, &mut Vec::new(), &[]);
        assert_eq!(taken.len(), 1);
        assert!(mailbox.may_sleep());
        mailbox.send(Message::Wake);
        mailbox.send(Message::Wake);
        assert_eq!(wakes.load(Ordering::Relaxed), 1);
    }
}
