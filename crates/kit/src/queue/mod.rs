//! Queues, where one worker does each job, and topics, where every group sees each message.
//!
//! A queue is a list of JSON, a topic a stream with a consumer group for each inbox. Both deliver
//! in the same way, which `scripts/queue_next.lua` describes: a job that was taken stays on the
//! server until it is done, and is redelivered when its lease ends. Nothing blocks on the server:
//! one worker of a process waits for a message or for the next deadline, on behalf of all workers
//! of its inbox.

mod delivery;
mod inbox;
mod source;

use std::marker::PhantomData;
use std::time::Duration;

pub use delivery::{Delivery, Job};
pub use inbox::Inbox;

use crate::cache::Value;
use crate::clock::{LONGEST, millis};
use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::random::request_id;
use crate::script::{self, Call, parse};

/// Time limit of a queue command, including retries, as a multiple of the reply timeout.
const TIMEOUT_FACTOR: u32 = 5;

/// Default time for which the id of a job is remembered, to drop duplicates.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Maximum length of a job's id, in bytes.
const ID_MAX: usize = 1024;

/// Approximate number of messages that a topic keeps for lagging groups.
const STREAM_MAX: u32 = 1_000_000;

/// A job queue in which one worker processes each job. A plain `RPUSH` of JSON from any language is
/// a job, too, and is seen within a second.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let invoices = kit.queue::<u64>("invoices");
///
/// assert!(invoices.send_with_id("order 42", &42).await?);
/// assert!(!invoices.send_with_id("order 42", &42).await?); // a duplicate
/// assert_eq!(invoices.len().await?, 1);
/// # Ok(()) }
/// ```
pub struct Queue<T> {
    sender: Sender,
    jobs: PhantomData<fn(T)>,
}

/// A topic whose messages each group receives once. The last million are kept for lagging groups.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let orders = kit.topic::<u64>("orders");
/// orders.send(&42).await?;
///
/// for group in ["kitchen", "billing"] {
///     let order = orders.inbox(group).take().await?;
///     assert_eq!(*order, 42);
///     order.done().await?;
/// }
/// # Ok(()) }
/// ```
pub struct Topic<T> {
    sender: Sender,
    messages: PhantomData<fn(T)>,
}

/// The numbers of a queue's jobs at one moment.
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let reminders = kit.queue::<u64>("reminders");
/// reminders.send(&1).await?;
/// reminders.send_in(Duration::from_secs(3600), &2).await?;
///
/// let counts = reminders.counts().await?;
/// assert_eq!((counts.waiting, counts.pending, counts.dead), (1, 1, 0));
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueCounts {
    /// Jobs that wait for their first worker.
    pub waiting: u64,
    /// Jobs that are running, delayed, recurring, or waiting for a retry.
    pub pending: u64,
    /// Dead letters.
    pub dead: u64,
}

/// The sending side of a queue or topic.
#[derive(Clone)]
struct Sender {
    kit: Kit,
    name: String,
    /// The key of the queue's list or the topic's stream.
    key: String,
    remembered: Duration,
}

/// The destination of a job.
#[derive(Clone, Copy)]
enum Destination {
    List,
    Stream,
    Delay(Duration),
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Queue { sender: self.sender.clone(), jobs: PhantomData }
    }
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Topic { sender: self.sender.clone(), messages: PhantomData }
    }
}

impl<T> std::fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").field("name", &self.sender.name).finish_non_exhaustive()
    }
}

impl<T> std::fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Topic").field("name", &self.sender.name).finish_non_exhaustive()
    }
}

impl Kit {
    /// Returns a handle to the job queue with this name. Without a
    /// [prefix](crate::KitBuilder::prefix), the name is the key of its list.
    pub fn queue<T: Value>(&self, name: impl Into<String>) -> Queue<T> {
        Queue { sender: Sender::new(self, "queue", name.into()), jobs: PhantomData }
    }

    /// Returns a handle to the topic with this name. Without a
    /// [prefix](crate::KitBuilder::prefix), the name is the key of its stream.
    pub fn topic<T: Value>(&self, name: impl Into<String>) -> Topic<T> {
        Topic { sender: Sender::new(self, "topic", name.into()), messages: PhantomData }
    }
}

impl Sender {
    fn new(kit: &Kit, kind: &str, name: String) -> Sender {
        let key = kit.names().main_key(kind, &name);
        Sender { kit: kit.clone(), name, key, remembered: RETENTION }
    }

    fn key(&self, kind: &str) -> String {
        self.kit.names().key(kind, &self.name)
    }

    /// Enqueues a job or message once, even if the command is retried. Returns false for a duplicate.
    async fn send<T: Value>(&self, id: Option<&str>, body: &T, to: Destination) -> Result<bool> {
        if let Some(id) = id {
            check_id(id)?;
        }
        let (how, number) = match to {
            Destination::List => ("LIST", 0),
            Destination::Stream => ("STREAM", u64::from(STREAM_MAX)),
            Destination::Delay(delay) => ("DELAY", millis(delay)),
        };
        // A request id must outlive the retries, and a command that a stopped server runs late.
        let retried = Duration::from_secs(60).max(2 * TIMEOUT_FACTOR * self.kit.reply_timeout());
        let call = Call::new(&script::QUEUE_SEND).key(&self.key).key(self.key("sent"));
        let call = call.key(self.key("job")).key(self.key("due"));
        let call = call.arg(request_id()).arg(json(body)?).arg(how).arg(number);
        let call = call.arg(self.kit.names().channel(&self.name)).arg(self.kit.publish());
        let call = call.arg(id.unwrap_or_default()).arg(millis(self.remembered.max(retried)));
        parse(self.run(&call.arg(millis(retried))).await?)
    }

    async fn run(&self, call: &Call) -> Result<redis::Value> {
        Ok(self.kit.shared.values.run(call, self.kit.retry_policy(TIMEOUT_FACTOR)).await?.0)
    }
}

fn check_id(id: &str) -> Result<()> {
    let fits = (1..=ID_MAX).contains(&id.len());
    if fits { Ok(()) } else { Err(Error::Misuse("a job's id must have 1 to 1,024 bytes")) }
}

fn json<T: Value>(body: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(body).map_err(|error| Error::Codec(error.into()))
}

impl<T: Value> Queue<T> {
    /// Sends a job. If [the outcome is unknown](Error::is_outcome_unknown), sending it again may
    /// queue it twice: [`Queue::send_with_id`] avoids that.
    ///
    /// # Errors
    /// [`Error::Codec`] if the value cannot be encoded as JSON. [`Error::Server`] if the server
    /// refuses the command, or does not answer in time.
    pub async fn send(&self, job: &T) -> Result<()> {
        self.sender.send(None, job, Destination::List).await.map(drop)
    }

    /// Sends a job, unless one with this `id` was sent within the last day. Workers get the id from
    /// [`Job::id`]. The call can be repeated after any error. Returns false for a duplicate.
    ///
    /// # Errors
    /// [`Error::Misuse`] unless `id` has 1 to 1,024 bytes. [`Error::Codec`] if the value cannot be
    /// encoded as JSON. [`Error::Server`] if the server refuses the command, or does not answer in
    /// time.
    pub async fn send_with_id(&self, id: &str, job: &T) -> Result<bool> {
        self.sender.send(Some(id), job, Destination::List).await
    }

    /// Sends a job that becomes due after `delay`.
    ///
    /// # Errors
    /// [`Error::Codec`] if the value cannot be encoded as JSON. [`Error::Server`] if the server
    /// refuses the command, or does not answer in time.
    pub async fn send_in(&self, delay: Duration, job: &T) -> Result<()> {
        self.sender.send(None, job, Destination::Delay(delay)).await.map(drop)
    }

    /// Like [`Queue::send_with_id`], for a job that becomes due after `delay`.
    ///
    /// # Errors
    /// [`Error::Misuse`] unless `id` has 1 to 1,024 bytes. [`Error::Codec`] if the value cannot be
    /// encoded as JSON. [`Error::Server`] if the server refuses the command, or does not answer in
    /// time.
    pub async fn send_in_with_id(&self, delay: Duration, id: &str, job: &T) -> Result<bool> {
        self.sender.send(Some(id), job, Destination::Delay(delay)).await
    }

    /// Sets the time for which this handle's ids are remembered. Default: a day; at least a minute.
    #[must_use]
    pub fn remember_ids(mut self, time: Duration) -> Queue<T> {
        self.sender.remembered = time.min(LONGEST);
        self
    }

    /// Schedules a recurring job, first due after `every`. There is one per `id`, so every process
    /// may call this at startup. A zero interval cancels it.
    ///
    /// # Errors
    /// [`Error::Misuse`] unless `id` has 1 to 1,024 bytes. [`Error::Codec`] if the value cannot be
    /// encoded as JSON. [`Error::Server`] if the server refuses the command, or does not answer in
    /// time.
    pub async fn repeat(&self, id: &str, every: Duration, job: &T) -> Result<()> {
        check_id(id)?;
        let Sender { kit, name, .. } = &self.sender;
        let (script, every_ms) = match every {
            Duration::ZERO => (&script::QUEUE_CANCEL, 0),
            every => (&script::QUEUE_REPEAT, millis(every)),
        };
        let call = Call::new(script).key(self.sender.key("job")).key(self.sender.key("due"));
        let call = call.arg(id).arg(json(job)?).arg(every_ms);
        self.sender.run(&call.arg(kit.names().channel(name)).arg(kit.publish())).await.map(drop)
    }

    /// Returns the number of jobs that are not finished: waiting, running or scheduled.
    ///
    /// # Errors
    /// [`Error::Server`] if the server refuses the command, or does not answer in time.
    pub async fn len(&self) -> Result<u64> {
        self.counts().await.map(|counts| counts.waiting + counts.pending)
    }

    /// Returns the numbers of jobs by their state.
    ///
    /// # Errors
    /// [`Error::Server`] if the server refuses the command, or does not answer in time.
    pub async fn counts(&self) -> Result<QueueCounts> {
        let sender = &self.sender;
        let call = Call::new(&script::QUEUE_COUNT).key(&sender.key);
        let call = call.key(sender.key("job")).key(sender.key("dead")).key(sender.key("dead:job"));
        let (waiting, pending, dead) = parse(sender.run(&call).await?)?;
        Ok(QueueCounts { waiting, pending, dead })
    }

    /// Queues the dead letters again, with their ids and all their attempts. Returns their number.
    ///
    /// # Errors
    /// [`Error::Server`] if the server refuses the command, or does not answer in time. Some
    /// letters may have been queued by then.
    pub async fn retry_dead_letters(&self) -> Result<u64> {
        let Sender { kit, name, key, .. } = &self.sender;
        // Letters that die again meanwhile stay dead.
        let most = self.counts().await?.dead;
        let mut moved = 0;
        while moved < most {
            let call = Call::new(&script::QUEUE_REVIVE).key(key).key(self.sender.key("dead"));
            let call = call.arg((most - moved).min(1000)).arg(kit.names().channel(name));
            match parse::<u64>(self.sender.run(&call.arg(kit.publish())).await?)? {
                0 => break,
                count => moved += count,
            }
        }
        Ok(moved)
    }

    /// Returns the consumer side of the queue.
    pub fn inbox(&self) -> Inbox<T> {
        Inbox::new(source::Source::new(&self.sender, None))
    }
}

impl<T: Value> Topic<T> {
    /// Sends a message to all groups.
    ///
    /// # Errors
    /// [`Error::Codec`] if the value cannot be encoded as JSON. [`Error::Server`] if the server
    /// refuses the command, or does not answer in time.
    pub async fn send(&self, message: &T) -> Result<()> {
        self.sender.send(None, message, Destination::Stream).await.map(drop)
    }

    /// Sends a message, unless one with this `id` was sent within the last day. Returns false then.
    ///
    /// # Errors
    /// [`Error::Misuse`] unless `id` has 1 to 1,024 bytes. [`Error::Codec`] if the value cannot be
    /// encoded as JSON. [`Error::Server`] if the server refuses the command, or does not answer in
    /// time.
    pub async fn send_with_id(&self, id: &str, message: &T) -> Result<bool> {
        self.sender.send(Some(id), message, Destination::Stream).await
    }

    /// Returns the inbox of a consumer group. Members of a group share its messages. A new group
    /// begins with the oldest message that is kept. With an empty name, reading fails with
    /// [`Error::Misuse`].
    pub fn inbox(&self, group: impl Into<String>) -> Inbox<T> {
        Inbox::new(source::Source::new(&self.sender, Some(group.into())))
    }
}
