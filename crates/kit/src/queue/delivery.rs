//! A job in the hands of a worker.
//!
//! Each delivery lives in a separate task, from the command that takes the job to the one that ends
//! it. So a caller that is cancelled loses no job, and the lease is renewed while the work
//! continues.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::sleep;

use super::TIMEOUT_FACTOR;
use super::source::{End, Held, LEASE, Source, Taken};
use crate::clock::{Timestamp, validity};
use crate::error::{Error, Result};

/// Initial retry delay. It grows to 0.8 s, 3.2 s and so on.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// A job with its id. It dereferences to the job's value.
///
/// # Examples
/// ```
/// use ochre_kit::{BoxError, Job};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let mail = kit.queue::<u64>("mail");
/// mail.send_with_id("welcome", &42).await?;
///
/// let stop = tokio::sync::Notify::new();
/// let handle = |job: Job<u64>| {
///     assert_eq!((job.id(), *job), ("welcome", 42));
///     stop.notify_one();
///     async { Ok::<_, BoxError>(()) }
/// };
/// mail.inbox().work_until(stop.notified(), 1, handle).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Job<T> {
    pub(super) value: Arc<T>,
    id: Arc<str>,
    attempt: u32,
    token: u64,
}

/// A job that a worker owns until [`done`](Delivery::done). If dropped, the job is redelivered.
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let exports = kit.queue::<u64>("exports");
/// exports.send(&7).await?;
///
/// let inbox = exports.inbox();
/// inbox.take().await?.retry_in(Duration::from_millis(1)).await?;
///
/// let again = inbox.take().await?;
/// assert_eq!(again.attempt(), 2);
/// again.done().await?;
/// # Ok(()) }
/// ```
#[must_use = "a job that is dropped comes again"]
pub struct Delivery<T> {
    pub(super) job: Job<T>,
    /// Sends the outcome to the delivery's task.
    end: oneshot::Sender<Ending>,
    /// Whether `take` has returned the delivery. Until then, dropping it costs no attempt.
    is_received: Arc<AtomicBool>,
}

/// An outcome, and the caller that waits until the server has it.
type Ending = (End, oneshot::Sender<Result<()>>);

impl<T> Clone for Job<T> {
    fn clone(&self) -> Self {
        Job { value: self.value.clone(), id: self.id.clone(), ..*self }
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for Delivery<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Delivery").field(&self.job).finish()
    }
}

impl<T> Job<T> {
    /// The job's id, which is the same in every attempt. To do a job exactly once, store the id in
    /// the transaction that has the job's effect, and skip ids that are stored.
    ///
    /// A job from [`send_with_id`](crate::Queue::send_with_id) has the given id. Other jobs get a random one at
    /// their first delivery, and another one if a failover loses that delivery.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The fencing token, which increases with every delivery of the queue. It distinguishes a
    /// worker whose lease has expired from its successor. It cannot detect a repeated job: use
    /// [`Job::id`].
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The number of this attempt, from 1.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }
}

impl<T> Delivery<T> {
    /// Acknowledges the job.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lease had expired: another worker processes the job too.
    /// [`Error::Server`] after five reply timeouts; the kit then goes on trying in the background.
    pub async fn done(self) -> Result<()> {
        self.end(End::Done).await
    }

    /// Schedules a retry after `delay`. A job without attempts left becomes a dead letter.
    ///
    /// # Errors
    /// Fails like [`Delivery::done`].
    pub async fn retry_in(self, delay: Duration) -> Result<()> {
        self.end(End::Retry(delay)).await
    }

    /// The job's id: see [`Job::id`].
    pub fn id(&self) -> &str {
        self.job.id()
    }

    /// The fencing token: see [`Job::token`].
    pub fn token(&self) -> u64 {
        self.job.token
    }

    /// The number of this attempt, from 1.
    pub fn attempt(&self) -> u32 {
        self.job.attempt
    }

    pub(super) fn receive(&self) {
        self.is_received.store(true, Ordering::SeqCst);
    }

    async fn end(self, end: End) -> Result<()> {
        let (caller, answer) = oneshot::channel();
        // Sending fails only after runtime shutdown, and then drops `caller`.
        drop(self.end.send((end, caller)));
        answer.await.unwrap_or_else(|_| Err(Error::runtime_ended()))
    }
}

impl<T> Deref for Job<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Deref for Delivery<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.job
    }
}

/// The retry delay after the given attempt.
pub(super) fn pause_after(attempt: u32) -> Duration {
    PAUSE.saturating_mul(4u32.saturating_pow(attempt.saturating_sub(1))).min(PAUSE_MAX)
}

/// The lease of a job that the server has handed out.
pub(super) struct Lease<'a> {
    pub(super) source: &'a Source,
    /// The id of the delivery.
    pub(super) id: &'a str,
    pub(super) tries: u32,
}

impl Lease<'_> {
    /// Passes a job to the caller, and keeps its lease until the delivery ends.
    pub(super) async fn hand_over<T>(
        &self,
        taken: &Taken,
        value: T,
        caller: oneshot::Sender<Result<Delivery<T>>>,
    ) {
        let Taken { attempt, token, mut since, .. } = *taken;
        let id = String::from_utf8_lossy(&taken.id).into();
        let held = Held { delivery: self.id, job: Some(&taken.id) };
        let job = Job { value: Arc::new(value), id, attempt, token };
        let (end, ended) = oneshot::channel();
        let is_received = Arc::new(AtomicBool::new(false));
        // If the caller is gone, the delivery is dropped.
        drop(caller.send(Ok(Delivery { job, end, is_received: is_received.clone() })));

        let ending = tokio::select! {
            biased;
            ending = ended => ending,
            never = self.renew(&mut since) => match never {},
        };
        let Ok((end, caller)) = ending else {
            let end = match (is_received.load(Ordering::SeqCst), self.source.is_dead_letters) {
                (false, _) => End::Undo,
                (true, true) => End::Dead,
                (true, false) => End::Retry(pause_after(attempt)),
            };
            return self.source.end_quietly(held, end, self.tries).await;
        };
        let retry_policy = self.source.kit.retry_policy(TIMEOUT_FACTOR);
        let answer = match self.source.end(held, end, self.tries, retry_policy).await {
            // A retried command finds the delivery already ended. That is harmless within the lease.
            Ok(false) if since.elapsed() >= validity(LEASE) => Err(Error::Lost),
            other => other.map(drop),
        };

        let retries = matches!(&answer, Err(error @ Error::Server(_)) if error.is_transient());
        // The caller may have been cancelled.
        drop(caller.send(answer));
        if retries {
            self.source.end_quietly(held, end, self.tries).await;
        }
    }

    /// Renews the lease every third of its duration. `since` is the start of the current one.
    async fn renew(&self, since: &mut Timestamp) -> std::convert::Infallible {
        loop {
            sleep((LEASE / 3).saturating_sub(since.elapsed()).max(LEASE / 30)).await;
            match self.source.renew(self.id).await {
                Ok(Some(renewed)) => *since = renewed,
                Ok(None) => break,
                Err(error) => tracing::warn!(%error, "failed to renew a job lease; retrying"),
            }
        }
        tracing::warn!(
            name = self.source.name,
            "job lease lost; another worker may run the job too"
        );
        std::future::pending().await
    }
}
