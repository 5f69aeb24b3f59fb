//! The workers' side of queues and topics.

use std::collections::HashSet;
use std::future::{Future, pending};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::delivery::{Delivery, Job, Lease, pause_after};
use super::source::{End, Held, Source};
use crate::cache::Value;
use crate::error::{BoxError, Error, Result};
use crate::random::request_id;

/// Default number of attempts before a job becomes a dead letter.
const TRIES: u32 = 5;

/// Delay before a worker asks again after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A consumer of a queue's jobs, or of a topic's messages for one group.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let thumbnails = kit.queue::<u64>("thumbnails");
/// thumbnails.send(&7).await?;
///
/// let inbox = thumbnails.inbox().tries(3);
/// let picture = inbox.take().await?;
/// assert_eq!(*picture, 7);
/// picture.done().await?;
/// # Ok(()) }
/// ```
pub struct Inbox<T> {
    source: Arc<Source>,
    tries: u32,
    decode: fn(&[u8]) -> serde_json::Result<T>,
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Self {
        Inbox { source: self.source.clone(), ..*self }
    }
}

impl<T> std::fmt::Debug for Inbox<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Source { name, group, .. } = &*self.source;
        f.debug_struct("Inbox").field("name", name).field("group", group).finish_non_exhaustive()
    }
}

impl<T: Value> Inbox<T> {
    pub(super) fn new(source: Source) -> Inbox<T> {
        Inbox {
            source: Arc::new(source),
            tries: TRIES,
            decode: |json| serde_json::from_slice(json),
        }
    }

    /// Sets the number of attempts before a job becomes a dead letter. Default: 5. The pauses
    /// between them are 0.2 s, 0.8 s, 3.2 s and so on, up to an hour. So 5 attempts span 17 s, and
    /// 10 attempts span over two hours.
    pub fn tries(mut self, most: u32) -> Inbox<T> {
        self.tries = most.max(1);
        self
    }

    /// Returns the inbox of jobs that failed too often or could not be decoded as `T`. They stay
    /// until they are acknowledged: one that is dropped goes to the end of the list.
    /// [`Queue::retry_dead_letters`](crate::Queue::retry_dead_letters) queues them again. When only undecodable ones are left, taking one fails with
    /// [`Error::Codec`]: read those through [`Inbox::raw`].
    pub fn dead_letters(&self) -> Inbox<T> {
        Inbox { source: Arc::new(self.source.dead_letters()), tries: u32::MAX, decode: self.decode }
    }

    /// Returns an inbox of the same jobs, which gives their bytes without decoding them.
    pub fn raw(&self) -> Inbox<Vec<u8>> {
        Inbox { source: self.source.clone(), tries: self.tries, decode: |bytes| Ok(bytes.to_vec()) }
    }

    /// Processes jobs with the given concurrency, through outages of any length. `Ok` acknowledges a
    /// job. After an error or panic, the job is retried with back-off until its attempts are used
    /// up. Dropping the future redelivers the jobs in progress: [`Inbox::work_until`] finishes them.
    ///
    /// # Errors
    /// Only one that is not [transient](Error::is_transient), such as a missing right.
    pub async fn work<F: Future<Output = Result<(), E>> + Send + 'static, E: Into<BoxError>>(
        &self,
        at_once: usize,
        handle: impl Fn(Arc<T>) -> F,
    ) -> Result<()> {
        self.work_until(pending::<()>(), at_once, move |job| handle(job.value)).await
    }

    /// Like [`Inbox::work`], but takes no more jobs when `stop` is ready, and returns when those in
    /// progress are finished. `handle` also gets each job's id.
    ///
    /// # Errors
    /// Fails like [`Inbox::work`]. An error of `handle` only makes its job run again.
    pub async fn work_until<
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<BoxError>,
    >(
        &self,
        stop: impl Future,
        at_once: usize,
        handle: impl Fn(Job<T>) -> F,
    ) -> Result<()> {
        let mut running = JoinSet::new();
        let mut stop = pin!(stop);
        let result = loop {
            let next = async {
                while running.len() >= at_once.max(1) {
                    running.join_next().await;
                }
                while running.try_join_next().is_some() {}
                self.take_with_retries().await
            };

            let delivery = tokio::select! {
                biased;
                _ = &mut stop => break Ok(()),
                next = next => match next {
                    Ok(delivery) => delivery,
                    Err(error) => break Err(error),
                },
            };

            // A panic counts as a failed attempt. Dropping the delivery schedules a retry.
            if let Ok(work) = catch_unwind(AssertUnwindSafe(|| handle(delivery.job.clone()))) {
                running.spawn(finish(delivery, async { work.await.map_err(Into::into) }));
            }
        };

        while running.join_next().await.is_some() {}
        result
    }

    /// Takes a job, and waits through transient errors.
    async fn take_with_retries(&self) -> Result<Delivery<T>> {
        loop {
            match self.take().await {
                Err(error) if error.is_transient() => {
                    tracing::warn!(%error, "failed to fetch a job; retrying");
                    sleep(RETRY_DELAY).await;
                }
                other => return other,
            }
        }
    }

    /// Waits for the next job and takes it.
    ///
    /// # Errors
    /// [`Error::Misuse`] if the name of a topic's group is empty. [`Error::Codec`] if no dead
    /// letter can be decoded: read them through [`Inbox::raw`]. [`Error::Server`] if the server
    /// refuses the command, or does not answer in time.
    pub async fn take(&self) -> Result<Delivery<T>> {
        let (sender, receiver) = oneshot::channel();
        self.source.kit.spawn(self.clone().deliver(sender));
        let delivery = receiver.await.unwrap_or_else(|_| Err(Error::runtime_ended()))?;
        delivery.receive();
        Ok(delivery)
    }

    /// Fetches a job that can be decoded, passes it to the caller, and manages its lease.
    async fn deliver(self, mut caller: oneshot::Sender<Result<Delivery<T>>>) {
        let source = &*self.source;
        let tries = self.tries;
        let mut undecodable = HashSet::new();
        loop {
            let id = request_id();
            let taken = tokio::select! {
                taken = source.next(&id, tries) => taken,
                () = caller.closed() => {
                    let held = Held { delivery: &id, job: None };
                    return source.end_quietly(held, End::Undo, tries).await;
                }
            };
            let taken = match taken {
                Ok(taken) => taken,
                Err(error) => {
                    let may_have_run = error.is_outcome_unknown();
                    drop(caller.send(Err(error)));
                    if may_have_run {
                        source.undo_unanswered(&id, tries).await;
                    }
                    return;
                }
            };

            let error = match (self.decode)(&taken.body) {
                Ok(value) => {
                    return Lease { source, id: &id, tries }.hand_over(&taken, value, caller).await;
                }
                Err(error) => error,
            };

            source
                .end_quietly(Held { delivery: &id, job: Some(&taken.id) }, End::Dead, tries)
                .await;
            let name = &source.name;
            let job = String::from_utf8_lossy(&taken.id).into_owned();
            if !source.is_dead_letters {
                tracing::error!(%error, name, job, "failed to decode a job; it is a dead letter now");
            } else if !undecodable.insert(job.clone()) {
                // The whole list has gone round.
                let text =
                    format!("dead letter {job} of {name:?}: {error}; read it through Inbox::raw");
                return drop(caller.send(Err(Error::Codec(text.into()))));
            }
        }
    }
}

/// Runs a job's work and reports its outcome.
async fn finish<T>(delivery: Delivery<T>, work: impl Future<Output = Result<(), BoxError>>) {
    let ended = match work.await {
        Ok(()) => delivery.done().await,
        Err(error) => {
            let job = delivery.id();
            let attempt = delivery.attempt();
            tracing::warn!(%error, job, attempt, "job failed; retrying later if it has attempts left");
            delivery.retry_in(pause_after(attempt)).await
        }
    };
    if let Err(error) = ended {
        tracing::warn!(%error, "failed to record a job's result; it may run again");
    }
}
