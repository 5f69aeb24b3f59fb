//! The commands of a worker: taking a job, renewing its lease and ending its delivery.

use std::time::Duration;

use redis::Value as Reply;
use tokio::sync::Mutex;

use super::{Sender, TIMEOUT_FACTOR};
use crate::clock::{LONGEST, Timestamp, millis};
use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::link::RetryPolicy;
use crate::metrics::count;
use crate::random::request_id;
use crate::script::{self, Call, parse};
use crate::wake::Listener;

/// A job is redelivered if its worker is silent for this long.
pub(super) const LEASE: Duration = Duration::from_secs(30);

/// Polling interval, since a plain RPUSH sends no wake-up.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A queue, one group of a topic, or the dead letters of either.
pub(super) struct Source {
    pub(super) kit: Kit,
    pub(super) name: String,
    /// The key of the queue's list or the topic's stream.
    key: String,
    /// The consumer group that the messages or dead letters belong to, if any.
    pub(super) group: Option<String>,
    pub(super) is_dead_letters: bool,
    listener: Listener,
    /// Ensures that only one consumer of this source polls the server at a time.
    turn: Mutex<()>,
}

/// A delivery that this worker holds.
#[derive(Clone, Copy)]
pub(super) struct Held<'a> {
    /// The id of the delivery.
    pub(super) delivery: &'a str,
    /// The id of its job; `None` if the server's reply has not arrived.
    pub(super) job: Option<&'a [u8]>,
}

/// A job as the server hands it out.
pub(super) struct Taken {
    pub(super) id: Vec<u8>,
    pub(super) attempt: u32,
    pub(super) token: u64,
    pub(super) body: Vec<u8>,
    /// The start of the job's lease.
    pub(super) since: Timestamp,
}

/// The outcome of a delivery.
#[derive(Clone, Copy)]
pub(super) enum End {
    Done,
    Dead,
    Retry(Duration),
    /// Returns the job to the queue without counting the attempt.
    Undo,
}

impl Source {
    pub(super) fn new(sender: &Sender, group: Option<String>) -> Source {
        Source::with(&sender.kit, &sender.name, sender.key.clone(), group, false)
    }

    fn with(
        kit: &Kit,
        name: &str,
        key: String,
        group: Option<String>,
        is_dead_letters: bool,
    ) -> Source {
        let listener = kit.shared.hub.listen(&kit.names().channel(name), &request_id());
        let kit = kit.clone();
        let name = name.to_owned();
        Source { kit, name, key, group, is_dead_letters, listener, turn: Mutex::new(()) }
    }

    /// Returns the dead letters as a queue. A dead letter that fails again goes to the end of the
    /// same list.
    pub(super) fn dead_letters(&self) -> Source {
        Source::with(&self.kit, &self.name, self.dead_key(), self.group.clone(), true)
    }

    fn dead_key(&self) -> String {
        self.group_key("dead")
    }

    /// A key for the bookkeeping of this source.
    fn key(&self, kind: &str) -> String {
        if self.is_dead_letters {
            self.group_key(&format!("dead:{kind}"))
        } else {
            self.group_key(kind)
        }
    }

    fn group_key(&self, kind: &str) -> String {
        let key = self.kit.names().key(kind, &self.name);
        self.group.iter().fold(key, |key, group| format!("{key}:{group}"))
    }

    /// Waits for the next job, and takes it under the id `delivery`.
    pub(super) async fn next(&self, delivery: &str, tries: u32) -> Result<Taken> {
        if self.group.as_deref() == Some("") {
            return Err(Error::Misuse("the name of a topic's group must not be empty"));
        }
        let group = self.group.as_deref().filter(|_| !self.is_dead_letters).unwrap_or_default();
        let call = Call::new(&script::QUEUE_NEXT).key(&self.key).key(self.key("job"));
        let call = call.key(self.key("due")).key(self.dead_key()).key(self.key("token"));
        let call = call.arg(delivery).arg(millis(LEASE)).arg(tries).arg(group);
        let _turn = self.turn.lock().await;
        loop {
            let (reply, since) =
                self.kit.shared.values.run(&call, self.kit.retry_policy(TIMEOUT_FACTOR)).await?;
            if reply.as_sequence().is_some_and(|items| items.len() == 5) {
                let (_, attempt, token, body, id): (i64, _, _, _, Vec<u8>) = parse(reply)?;
                return Ok(Taken { id, attempt, token, body, since });
            }
            let (_, due_in_ms): (i64, i64) = parse(reply)?;
            let due_in =
                u64::try_from(due_in_ms).map_or(POLL_INTERVAL, |ms| Duration::from_millis(ms + 1));
            self.listener.wait(due_in.min(POLL_INTERVAL)).await;
        }
    }

    /// Renews a delivery's lease. Returns `None` if the delivery has ended.
    pub(super) async fn renew(&self, delivery: &str) -> Result<Option<Timestamp>> {
        let call = Call::new(&script::QUEUE_RENEW).key(self.key("job")).key(self.key("due"));
        let call = call.arg(delivery).arg(millis(LEASE));
        let (reply, since) =
            self.kit.shared.urgent.run(&call, RetryPolicy::in_background(LEASE / 3)).await?;
        Ok((reply == Reply::Int(1)).then_some(since))
    }

    /// Ends a delivery. Returns false if it had already ended.
    pub(super) async fn end(
        &self,
        held: Held<'_>,
        end: End,
        tries: u32,
        retry_policy: RetryPolicy,
    ) -> Result<bool> {
        let Held { delivery, job } = held;
        let (how, delay) = match end {
            End::Done => ("DONE", Duration::ZERO),
            End::Dead => ("DEAD", Duration::ZERO),
            End::Undo => ("UNDO", Duration::ZERO),
            End::Retry(delay) => ("RETRY", delay.min(LONGEST)),
        };
        let call = Call::new(&script::QUEUE_DONE).key(self.key("job")).key(self.key("due"));
        let call = call.key(self.dead_key()).arg(delivery).arg(how).arg(delay.as_millis() as u64);
        let call =
            call.arg(tries).arg(self.kit.names().channel(&self.name)).arg(self.kit.publish());
        let (reply, _) = self.kit.shared.values.run(&call.arg(job), retry_policy).await?;
        count!("ochre_kit_jobs_total", "queue" => self.name.clone(), "end" => how.to_ascii_lowercase());
        Ok(reply == Reply::Int(1))
    }

    /// Requeues any job taken by a fetch that got no reply. A stalled server may still run that
    /// fetch later.
    pub(super) async fn undo_unanswered(&self, delivery: &str, tries: u32) {
        let retry_policy = RetryPolicy::in_background(Duration::from_secs(3600));
        if let Err(error) =
            self.end(Held { delivery, job: None }, End::Undo, tries, retry_policy).await
        {
            tracing::warn!(%error, "failed to give a job back; it may have lost one attempt");
        }
    }

    /// Ends a delivery that no caller waits for. If that fails, the job is redelivered after its
    /// lease.
    pub(super) async fn end_quietly(&self, held: Held<'_>, end: End, tries: u32) {
        if let Err(error) = self.end(held, end, tries, RetryPolicy::in_background(LEASE)).await {
            tracing::warn!(%error, "failed to end a job's delivery; the job comes again when its lease expires");
        }
    }
}
