//! The workers' side of queues and topics.
//!
//! Each delivery lives in a separate task, from the command that takes the job to the one that ends
//! it. So a caller that is cancelled loses no job, and the lease is renewed while the work
//! continues.

use std::future::Future;
use std::marker::PhantomData;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use redis::{Value as Reply, from_redis_value};
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::PATIENCE;
use crate::cache::Value;
use crate::clock::{LONGEST, Moment, reliable};
use crate::error::{BoxError, Error, Result, is_passing};
use crate::kit::{Kit, channel};
use crate::lock::millis;
use crate::metrics::count;
use crate::script::{self, Call, key, request_id};
use crate::wake::Listener;

/// A job is redelivered if its worker is silent for this long.
const LEASE: Duration = Duration::from_secs(30);

/// Default number of attempts before a job becomes a dead letter.
const TRIES: u32 = 5;

/// Initial retry delay. It grows to 0.8 s, 3.2 s and so on.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Polling interval, since a plain RPUSH sends no wake-up.
const LOOK: Duration = Duration::from_secs(1);

/// A consumer of a queue's jobs, or of a topic's messages for one group.
pub struct Inbox<T> {
    shared: Arc<Shared>,
    tries: u32,
    jobs: PhantomData<fn() -> T>,
}

struct Shared {
    kit: Kit,
    name: String,
    group: Option<String>,
    listener: Listener,
    /// Ensures that only one consumer of this inbox polls the server at a time.
    turn: Mutex<()>,
}

/// A job that a worker owns until [`done`](Delivery::done). If dropped, the job is redelivered.
#[must_use = "a job that is dropped comes again"]
pub struct Delivery<T> {
    job: Arc<T>,
    attempt: u32,
    token: u64,
    /// Sends the outcome to the delivery's task.
    end: oneshot::Sender<(End, oneshot::Sender<Result<()>>)>,
}

/// The outcome of a delivery.
enum End {
    Done,
    Dead,
    Retry(Duration),
    /// Returns the job to the queue without counting the attempt.
    Undo,
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Self {
        Inbox { shared: self.shared.clone(), tries: self.tries, jobs: PhantomData }
    }
}

impl<T> std::fmt::Debug for Inbox<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Shared { name, group, .. } = &*self.shared;
        f.debug_struct("Inbox").field("name", name).field("group", group).finish_non_exhaustive()
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for Delivery<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Delivery").field("job", &self.job).field("attempt", &self.attempt).finish()
    }
}

impl<T: Value> Inbox<T> {
    pub(super) fn new(kit: &Kit, name: &str, group: Option<String>) -> Inbox<T> {
        let listener = kit.shared.hub.listen(&channel(name), &request_id());
        let (kit, name) = (kit.clone(), name.to_owned());
        let shared = Arc::new(Shared { kit, name, group, listener, turn: Mutex::new(()) });
        Inbox { shared, tries: TRIES, jobs: PhantomData }
    }

    /// Sets the number of attempts before a job becomes a dead letter. Default: 5.
    pub fn tries(mut self, most: u32) -> Inbox<T> {
        self.tries = most.max(1);
        self
    }

    /// Returns the inbox of jobs that failed too often or could not be decoded as `T`. They stay
    /// until they are acknowledged.
    pub fn dead_letters(&self) -> Inbox<T> {
        Inbox::new(&self.shared.kit, &self.shared.key("ochre:dead"), None).tries(u32::MAX)
    }

    /// Processes jobs with the given concurrency until the server fails permanently. `Ok`
    /// acknowledges a job. After an error or panic, the job is retried with back-off until its
    /// attempts are used up. Dropping the future redelivers the jobs in progress.
    pub async fn work<F: Future<Output = Result<(), E>> + Send + 'static, E: Into<BoxError>>(
        &self,
        at_once: usize,
        handle: impl Fn(Arc<T>) -> F,
    ) -> Result<()> {
        let mut running = JoinSet::new();
        loop {
            while running.len() >= at_once.max(1) {
                running.join_next().await;
            }
            while running.try_join_next().is_some() {}
            let delivery = match self.take().await {
                Ok(delivery) => delivery,
                // A restart or a fail-over can take longer than one `take` waits.
                Err(Error::Server(error)) if is_passing(&error) => {
                    tracing::warn!(%error, "failed to fetch a job; retrying");
                    continue;
                }
                Err(error) => return Err(error),
            };
            // A panic counts as a failed attempt. Dropping the delivery schedules a retry.
            let handled = catch_unwind(AssertUnwindSafe(|| handle(delivery.job.clone())));
            let Ok(work) = handled else { continue };
            running.spawn(async move {
                let worked: Result<(), BoxError> = work.await.map_err(Into::into);
                let ended = match worked {
                    Ok(()) => delivery.done().await,
                    Err(error) => {
                        tracing::warn!(%error, attempt = delivery.attempt, "job failed; retrying later if it has attempts left");
                        let pause = pause_after(delivery.attempt);
                        delivery.retry_in(pause).await
                    }
                };
                if let Err(error) = ended {
                    tracing::warn!(%error, "failed to record a job's result; it may run again");
                }
            });
        }
    }

    /// Waits for the next job and takes it.
    pub async fn take(&self) -> Result<Delivery<T>> {
        let (sender, receiver) = oneshot::channel();
        let (inbox, runtime) = (self.clone(), &self.shared.kit.shared.runtime);
        runtime.spawn(inbox.deliver(sender));
        // The task drops the sender only when the runtime shuts down.
        receiver.await.unwrap_or(Err(Error::Timeout))
    }

    /// Fetches a job, passes it to the caller, and manages its lease until the delivery ends.
    async fn deliver(self, mut caller: oneshot::Sender<Result<Delivery<T>>>) {
        loop {
            let id = request_id();
            let taken = tokio::select! {
                taken = self.shared.next(&id, self.tries) => taken,
                () = caller.closed() => Err(Error::Timeout),
            };
            let (attempt, token, body) = match taken {
                Ok(taken) => taken,
                Err(error) => {
                    drop(caller.send(Err(error)));
                    // The command may have run although no reply arrived.
                    self.shared.end(&id, End::Undo, self.tries).await.unwrap_or_default();
                    return;
                }
            };
            let since = Moment::now();
            match serde_json::from_slice(&body) {
                Ok(job) => {
                    let (end, ended) = oneshot::channel();
                    let delivery = Delivery { job: Arc::new(job), attempt, token, end };
                    let is_refused = caller.send(Ok(delivery)).is_err();
                    return self.keep(&id, attempt, since, is_refused, ended).await;
                }
                Err(error) => {
                    tracing::error!(%error, name = self.shared.name, "failed to decode a job; moving it to the dead letters");
                    if let Err(error) = self.shared.end(&id, End::Dead, self.tries).await {
                        tracing::warn!(%error, "failed to dead-letter a job; it will be redelivered");
                    }
                }
            }
        }
    }

    /// Renews the lease until the delivery ends.
    async fn keep(
        &self,
        id: &str,
        attempt: u32,
        mut since: Moment,
        is_refused: bool,
        mut ended: oneshot::Receiver<(End, oneshot::Sender<Result<()>>)>,
    ) {
        let (end, caller) = loop {
            tokio::select! {
                biased;
                end = &mut ended => break match end {
                    Ok((end, caller)) => (end, Some(caller)),
                    Err(_) if is_refused => (End::Undo, None),
                    Err(_) => (End::Retry(pause_after(attempt)), None),
                },
                () = sleep(LEASE / 3) => match self.shared.renew(id).await {
                    Ok(Some(renewed)) => since = renewed,
                    Ok(None) => tracing::warn!(name = self.shared.name, "job lease lost; another worker may run the job too"),
                    Err(error) => tracing::warn!(%error, "failed to renew a job lease; will retry"),
                }
            }
        };
        let answer = match self.shared.end(id, end, self.tries).await {
            // A retried command finds the delivery already ended. That is harmless within the
            // lease.
            Ok(false) if since.elapsed() >= reliable(LEASE) => Err(Error::Lost),
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        match (caller, answer) {
            // The caller may have been cancelled.
            (Some(caller), answer) => drop(caller.send(answer)),
            (None, Err(error)) => {
                tracing::warn!(%error, "failed to requeue a job; it is redelivered when its lease expires");
            }
            (None, Ok(())) => {}
        }
    }
}

/// The retry delay after the given attempt.
fn pause_after(attempt: u32) -> Duration {
    PAUSE.saturating_mul(4u32.saturating_pow(attempt.saturating_sub(1))).min(PAUSE_MAX)
}

impl Shared {
    /// Builds an auxiliary key for the queue, or for this group of the topic.
    fn key(&self, prefix: &str) -> String {
        let key = key(prefix, &self.name);
        self.group.as_ref().map_or(key.clone(), |group| format!("{key}:{group}"))
    }

    /// Waits for the next job. Returns its attempt number, token and body.
    async fn next(&self, id: &str, tries: u32) -> Result<(u32, u64, Vec<u8>)> {
        if self.group.as_deref() == Some("") {
            return Err(Error::Misuse("the name of a topic's group must not be empty"));
        }
        let _turn = self.turn.lock().await;
        let mut is_subscribed = false;
        loop {
            let call = Call::new(&script::QUEUE_NEXT).key(&self.name).key(self.key("ochre:job"));
            let call = call.key(self.key("ochre:due")).key(self.key("ochre:dead"));
            let call = call.key(self.key("ochre:token")).arg(id).arg(millis(LEASE)).arg(tries);
            let call = call.arg(self.group.as_deref().unwrap_or_default());
            let (reply, _) = self.kit.shared.urgent.run(&call, PATIENCE).await?;
            let due_in = match &reply {
                Reply::Array(items) if items.len() == 4 => {
                    let job = from_redis_value::<(i64, u32, u64, Vec<u8>)>(reply);
                    let (_, attempt, token, body) = job.map_err(redis::RedisError::from)?;
                    return Ok((attempt, token, body));
                }
                _ => from_redis_value::<(i64, i64)>(reply).map_err(redis::RedisError::from)?.1,
            };
            if !is_subscribed {
                // If subscribing fails, polling finds the job. A job may also arrive before the
                // subscription.
                drop(timeout(LOOK, self.listener.ready()).await);
                is_subscribed = true;
                continue;
            }
            let pause =
                u64::try_from(due_in).map_or(LOOK, |ms| Duration::from_millis(ms + 1).min(LOOK));
            tokio::select! {
                () = self.listener.woken() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Renews a delivery's lease. Returns `None` if the delivery has ended.
    async fn renew(&self, id: &str) -> Result<Option<Moment>> {
        let call =
            Call::new(&script::QUEUE_RENEW).key(self.key("ochre:job")).key(self.key("ochre:due"));
        let call = call.arg(id).arg(millis(LEASE));
        let (reply, since) = self.kit.shared.urgent.run(&call, PATIENCE).await?;
        Ok((reply == Reply::Int(1)).then_some(since))
    }

    /// Ends a delivery. Returns false if it had already ended.
    async fn end(&self, id: &str, end: End, tries: u32) -> Result<bool> {
        let (how, delay) = match end {
            End::Done => ("DONE", Duration::ZERO),
            End::Dead => ("DEAD", Duration::ZERO),
            End::Undo => ("UNDO", Duration::ZERO),
            End::Retry(delay) => ("RETRY", delay.min(LONGEST)),
        };
        let call =
            Call::new(&script::QUEUE_DONE).key(self.key("ochre:job")).key(self.key("ochre:due"));
        let call = call.key(self.key("ochre:dead")).arg(id).arg(how).arg(delay.as_millis() as u64);
        let call = call.arg(tries).arg(channel(&self.name)).arg(self.kit.publish());
        let (reply, _) = self.kit.shared.urgent.run(&call, LEASE).await?;
        count!("ochre_kit_jobs_total", "queue" => self.name.clone(), "end" => how.to_ascii_lowercase());
        Ok(reply == Reply::Int(1))
    }
}

impl<T> Delivery<T> {
    /// Acknowledges the job.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lease had expired: another worker processes the job too.
    pub async fn done(self) -> Result<()> {
        self.end(End::Done).await
    }

    /// Schedules a retry after `delay`. A job without attempts left becomes a dead letter.
    pub async fn retry_in(self, delay: Duration) -> Result<()> {
        self.end(End::Retry(delay)).await
    }

    /// The fencing token, which increases with every delivery of the queue. Store it with the data
    /// that the job changes, and reject lower tokens.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The number of this attempt, from 1.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    async fn end(self, end: End) -> Result<()> {
        let (caller, answer) = oneshot::channel();
        // Sending fails only after runtime shutdown, and then drops `caller`.
        drop(self.end.send((end, caller)));
        answer.await.unwrap_or(Err(Error::Timeout))
    }
}

impl<T> Deref for Delivery<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.job
    }
}
