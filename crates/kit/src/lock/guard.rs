//! The holder's side of a lock.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::{join_all, select_all};
use tokio::sync::oneshot;

use super::hold::Hold;
use crate::error::{Error, Result};

/// A held lock. Dropping it, on any thread, releases the lock in the background.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let guard = kit.lock("stock").acquire().await?;
/// let token = guard.token();
///
/// // The work is cancelled if the lock is lost.
/// guard.run(async { println!("writing with fencing token {token}") }).await?;
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a lock is given back as soon as its guard is dropped"]
pub struct Guard {
    shares: Vec<Share>,
    token: u64,
}

/// A counted reference to a held lock.
#[derive(Debug)]
pub(crate) struct Share {
    hold: Arc<Hold>,
    is_open: bool,
}

impl Share {
    pub(super) fn new(hold: Arc<Hold>) -> Share {
        Share { hold, is_open: true }
    }

    pub(super) fn token(&self) -> u64 {
        self.hold.token
    }

    pub(super) fn hold(&self) -> &Arc<Hold> {
        &self.hold
    }

    async fn release(mut self) -> Result<()> {
        let (caller, answer) = oneshot::channel();
        self.is_open = false;
        self.hold.exit(Some(caller));
        // The lock's task drops the sender only when the runtime shuts down.
        answer.await.unwrap_or_else(|_| Err(Error::runtime_ended()))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.is_open {
            self.hold.exit(None);
        }
    }
}

impl Guard {
    pub(super) fn new(shares: Vec<Share>, token: u64) -> Guard {
        Guard { shares, token }
    }

    /// The fencing token, which increases with every grant of the lock's name. Store it with the
    /// protected data, in a 64-bit column, and reject writes with a lower token. That stops a
    /// holder that was paused for longer than its lease. Work that reads before it writes has to
    /// write its token before it reads.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Runs `work` while the lock is held. If the lock is lost, the work is dropped unfinished.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock was lost before the work was done. Roll back what the work has changed.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut lost = pin!(self.lost());
        let mut work = pin!(work);
        poll_fn(|context| {
            // Check the clocks on every poll: after a process pause, the work may wake before the
            // lock's task.
            if !self.is_held() || lost.as_mut().poll(context).is_ready() {
                return Poll::Ready(Err(Error::Lost));
            }
            let done = work.as_mut().poll(context);
            done.map(|done| if self.is_held() { Ok(done) } else { Err(Error::Lost) })
        })
        .await
    }

    /// Waits until the lock is lost.
    pub async fn lost(&self) {
        if self.shares.is_empty() {
            return pending().await;
        }
        select_all(self.shares.iter().map(|share| Box::pin(share.hold.lost()))).await;
    }

    /// Whether the lock is still held, judged by the local clocks without a round trip.
    pub fn is_held(&self) -> bool {
        self.shares.iter().all(|share| share.hold.is_held())
    }

    /// Releases the lock now.
    ///
    /// # Errors
    /// [`Error::Lost`] if another holder may have had the lock meanwhile: roll back. Any other
    /// error means that the server could not be reached within three reply timeouts. The kit then
    /// goes on trying in the background, and the lock is free when its lease ends at the latest.
    pub async fn release(self) -> Result<()> {
        let results = join_all(self.shares.into_iter().map(Share::release)).await;
        results.into_iter().collect()
    }
}
