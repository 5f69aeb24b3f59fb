//! Queues, where one worker does each job, and topics, where every group sees each message.
//!
//! A queue is a list of JSON, a topic a stream with a consumer group for each inbox. Both deliver
//! in the same way, which `scripts/queue_next.lua` describes: a job that was taken stays on the
//! server until it is done, and is redelivered when its lease ends. Nothing blocks on the server:
//! one worker of a process waits for a message or for the next deadline, on behalf of all workers
//! of its inbox.

mod inbox;

use std::marker::PhantomData;
use std::time::Duration;

pub use inbox::{Delivery, Inbox};

use crate::cache::Value;
use crate::error::{Error, Result};
use crate::kit::{Kit, channel};
use crate::lock::millis;
use crate::script::{self, Call, key, request_id};

/// Timeout for a queue command, including retries.
const PATIENCE: Duration = Duration::from_secs(5);

/// Approximate number of messages that a topic keeps for lagging groups.
const STREAM_MAX: u32 = 1_000_000;

/// A job queue in which one worker processes each job. A plain `RPUSH` of JSON from any language is
/// a job, too, and is seen within a second.
pub struct Queue<T> {
    kit: Kit,
    name: String,
    jobs: PhantomData<fn(T)>,
}

/// A topic whose messages each group receives once. The last million are kept for lagging groups.
pub struct Topic<T> {
    kit: Kit,
    name: String,
    messages: PhantomData<fn(T)>,
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Queue { kit: self.kit.clone(), name: self.name.clone(), jobs: PhantomData }
    }
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Topic { kit: self.kit.clone(), name: self.name.clone(), messages: PhantomData }
    }
}

impl<T> std::fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<T> std::fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Topic").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Kit {
    /// Returns a handle to the job queue with this name.
    pub fn queue<T: Value>(&self, name: impl Into<String>) -> Queue<T> {
        Queue { kit: self.clone(), name: name.into(), jobs: PhantomData }
    }

    /// Returns a handle to the topic with this name.
    pub fn topic<T: Value>(&self, name: impl Into<String>) -> Topic<T> {
        Topic { kit: self.clone(), name: name.into(), messages: PhantomData }
    }
}

/// Enqueues a job or message exactly once, even if the command is retried.
async fn send<T: Value>(kit: &Kit, name: &str, body: &T, how: &str, number: u64) -> Result<()> {
    let call = Call::new(&script::QUEUE_SEND).key(name).key(key("ochre:sent", name));
    let call = call.key(key("ochre:job", name)).key(key("ochre:due", name));
    let call = call.arg(request_id()).arg(json(body)?).arg(how).arg(number);
    let call = call.arg(channel(name)).arg(kit.publish());
    kit.shared.urgent.run(&call, PATIENCE).await.map(drop)
}

fn json<T: Value>(body: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(body).map_err(|error| Error::Codec(error.into()))
}

impl<T: Value> Queue<T> {
    /// Sends a job.
    pub async fn send(&self, job: &T) -> Result<()> {
        send(&self.kit, &self.name, job, "LIST", 0).await
    }

    /// Sends a job that becomes due after `delay`.
    pub async fn send_in(&self, delay: Duration, job: &T) -> Result<()> {
        send(&self.kit, &self.name, job, "DELAY", millis(delay)).await
    }

    /// Schedules a recurring job, first due after `every`. There is one per `id`, so every process
    /// may call this at startup. A zero interval cancels it.
    pub async fn repeat(&self, id: &str, every: Duration, job: &T) -> Result<()> {
        let name = &self.name;
        let call = Call::new(&script::QUEUE_REPEAT)
            .key(key("ochre:job", name))
            .key(key("ochre:due", name));
        let call =
            call.arg(id).arg(json(job)?).arg(if every.is_zero() { 0 } else { millis(every) });
        let call = call.arg(channel(name)).arg(self.kit.publish());
        self.kit.shared.urgent.run(&call, PATIENCE).await.map(drop)
    }

    /// Returns the consumer side of the queue.
    pub fn inbox(&self) -> Inbox<T> {
        Inbox::new(&self.kit, &self.name, None)
    }
}

impl<T: Value> Topic<T> {
    /// Sends a message to all groups.
    pub async fn send(&self, message: &T) -> Result<()> {
        send(&self.kit, &self.name, message, "STREAM", u64::from(STREAM_MAX)).await
    }

    /// Returns the inbox of a consumer group. Members of a group share its messages. A new group
    /// begins with the oldest message that is kept. With an empty name, reading fails with
    /// [`Error::Misuse`].
    pub fn inbox(&self, group: impl Into<String>) -> Inbox<T> {
        Inbox::new(&self.kit, &self.name, Some(group.into()))
    }
}
