//! The background task that acquires, renews and releases one lock.
//!
//! The task takes the lock, hands a share of it to the caller, renews the lease and releases the
//! lock when the last share is gone. That order has three consequences:
//!
//! * a caller that is cancelled while it waits drops the share, or never gets it: the task releases
//!   the lock either way;
//! * renewals end before the release is sent, so none outlives it;
//! * dropping a guard needs neither an await nor a runtime, only a signal to the task.
//!
//! **Lost.** The holder measures its lease from *before* the command was sent, by its own clocks.
//! The lock counts as lost when that time is over, or when the server answers that the hold is
//! gone. After a reconnection or a failover the lease is renewed at once, so a lock that the
//! server has lost is noticed promptly.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::guard::Share;
use super::target::{Left, Taken};
use super::{Part, TIMEOUT_FACTOR, Wait};
use crate::clock::{Timestamp, validity};
use crate::error::{Error, Result};
use crate::link::RetryPolicy;
use crate::metrics::{count, took};
use crate::random::request_id;

/// A lock that the server has given to this process.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(super) token: u64,
    lease: Duration,
    state: Mutex<State>,
    lost: watch::Sender<bool>,
    leave: Notify,
}

#[derive(Debug)]
struct State {
    /// Start time of the current lease.
    since: Timestamp,
    /// Number of guards that share the held lock. The lock is released when this reaches 0.
    users: usize,
    /// Channel on which the result of the release is reported.
    caller: Option<oneshot::Sender<Result<()>>>,
}

impl Hold {
    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: the state is always consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Time for which the lock may still be relied on.
    fn left(&self) -> Duration {
        validity(self.lease).saturating_sub(self.state().since.elapsed())
    }

    pub(super) fn is_held(&self) -> bool {
        !*self.lost.borrow() && !self.left().is_zero()
    }

    pub(super) async fn lost(&self) {
        // The sender is in `self`, so this cannot fail.
        drop(self.lost.subscribe().wait_for(|lost| *lost).await);
    }

    /// Returns another reference to the held lock, unless the lock is being released or was lost.
    pub(super) fn enter(self: &Arc<Self>) -> Option<Share> {
        let is_held = self.is_held();
        let mut state = self.state();
        if state.users == 0 || !is_held {
            return None;
        }
        state.users += 1;
        Some(Share::new(self.clone()))
    }

    /// Drops one reference to the held lock. The last one releases the lock, and `caller` receives
    /// the result.
    pub(super) fn exit(&self, caller: Option<oneshot::Sender<Result<()>>>) {
        let mut state = self.state();
        state.users -= 1;
        if state.users == 0 {
            state.caller = caller;
            self.leave.notify_one();
        } else if let Some(caller) = caller {
            drop(state);
            // The caller may have been cancelled.
            drop(caller.send(if self.is_held() { Ok(()) } else { Err(Error::Lost) }));
        }
    }
}

/// Acquires the lock. Returns `None` if it stays busy.
pub(super) async fn start(part: Part, wait: Wait) -> Result<Option<Share>> {
    let (sender, receiver) = oneshot::channel();
    part.target.kits[0].clone().spawn(live(part, wait, sender));
    receiver.await.unwrap_or_else(|_| Err(Error::runtime_ended()))
}

async fn live(part: Part, wait: Wait, mut caller: oneshot::Sender<Result<Option<Share>>>) {
    let id = request_id();
    let started = Timestamp::now();
    // A failover between the grant and the start of the renewals must not be missed.
    let changes = part.target.kits[0].shared.urgent.changes();
    let taken = tokio::select! {
        taken = acquire(&part, &id, wait) => taken,
        () = caller.closed() => Err(Error::Timeout),
    };

    match taken {
        Ok(Some((token, since))) => {
            took!("ochre_kit_lock_wait_seconds", started.elapsed());
            let state = Mutex::new(State { since, users: 1, caller: None });
            let lost = watch::Sender::new(false);
            let leave = Notify::new();
            let hold = Arc::new(Hold { token, lease: part.lease, state, lost, leave });
            // If the caller is gone, the share is dropped, which ends the hold.
            drop(caller.send(Ok(Some(Share::new(hold.clone())))));
            keep(&part, &id, &hold, changes).await;
            release(&part, &id, &hold).await;
        }
        // The server refused the lock, so there is nothing to clean up.
        Ok(None) if wait.end.is_none() && !part.target.is_redlock() => drop(caller.send(Ok(None))),
        other => {
            drop(caller.send(other.map(|_| None)));
            // A command may still be in flight, or this waiter may still be queued.
            if let Err(error) = part.target.leave(&id, RetryPolicy::in_background(part.lease)).await
            {
                tracing::debug!(%error, name = part.target.name, "failed to cancel a lock attempt; it expires with its lease");
            }
        }
    }
}

/// Retries until the lock is acquired or the waiting time is over.
async fn acquire(part: &Part, id: &str, wait: Wait) -> Result<Option<(u64, Timestamp)>> {
    let target = &part.target;
    let mut ticket = 0;
    let kit = &target.kits[0];
    let retry_policy = RetryPolicy::until(wait.replies_end);
    let first = target.take(id, part.lease, wait.end.is_some(), &mut ticket, retry_policy).await?;
    let end = match (first, wait.end) {
        (Taken::Held { token, since }, _) => return Ok(Some((token, since))),
        (Taken::Busy { .. }, None) => return Ok(None),
        (Taken::Busy { .. }, Some(end)) => end,
    };

    let listeners = target.listen(id);
    let gate = target.has_gate().then(|| kit.shared.gates.of(&target.name));
    let _turn = match &gate {
        Some(gate) => match timeout_at(end, gate.lock()).await {
            Ok(turn) => Some(turn),
            Err(_) => return Ok(None),
        },
        None => None,
    };

    loop {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(None);
        }
        match target.take(id, part.lease, true, &mut ticket, RetryPolicy::until(end)).await {
            Ok(Taken::Held { token, since }) => return Ok(Some((token, since))),
            Ok(Taken::Busy { look_in }) => drop(timeout_at(end, listeners[0].wait(look_in)).await),
            // The waiting time ended during an attempt, which says nothing about the server.
            Err(_) if left < kit.reply_timeout() && Instant::now() >= end => return Ok(None),
            Err(error) => return Err(error),
        }
    }
}

/// Renews the lease until the last reference to the held lock is dropped.
async fn keep(part: &Part, id: &str, hold: &Hold, mut changes: watch::Receiver<()>) {
    let taken = Timestamp::now();
    loop {
        let left = hold.left();
        if left.is_zero() {
            tracing::warn!(
                name = part.target.name,
                "lock lost: the lease expired; stopping guarded work"
            );
            break;
        }

        let is_renewed = taken.elapsed() < part.at_most;
        let age = hold.state().since.elapsed();
        let pause = if is_renewed { left.min((part.lease / 3).saturating_sub(age)) } else { left };
        tokio::select! {
            biased;
            () = hold.leave.notified() => return,
            // The kit, and so the sender, lives as long as this task.
            _ = changes.changed() => {}
            () = sleep(pause) => {}
        }
        if taken.elapsed() >= part.at_most || hold.left().is_zero() {
            continue;
        }

        tokio::select! {
            biased;
            () = hold.leave.notified() => return,
            renewed = part.target.renew(id, part.lease, RetryPolicy::in_background(hold.left())) => match renewed {
                Ok(Some(since)) => hold.state().since = since,
                Ok(None) => {
                    tracing::warn!(name = part.target.name, "lock lost: no longer held on the server; stopping guarded work");
                    break;
                }
                Err(error) => {
                    tracing::warn!(%error, name = part.target.name, "failed to renew a lock; retrying until its lease expires");
                    let pause = hold.left().min(part.lease / 20);
                    if timeout_at(Instant::now() + pause, hold.leave.notified()).await.is_ok() {
                        return;
                    }
                }
            }
        }
    }

    count!("ochre_kit_locks_lost_total");
    hold.lost.send_replace(true);
    hold.leave.notified().await;
}

/// Releases the lock, and reports whether it was held throughout.
async fn release(part: &Part, id: &str, hold: &Hold) {
    let target = &part.target;
    // A release on a Redlock's servers may find the key that a renewal has set again.
    let was_lost = *hold.lost.borrow() && target.is_redlock();
    let result = match target.leave(id, target.kits[0].retry_policy(TIMEOUT_FACTOR)).await {
        Ok(Left::Had) if !was_lost => Ok(()),
        // A retried release also finds no hold. The lock was not lost if the lease is valid and no
        // newer token exists.
        Ok(Left::Gone { last }) if last <= hold.token && hold.is_held() => Ok(()),
        Ok(_) => {
            tracing::warn!(name = target.name, "lock lost: no longer held when it was released");
            Err(Error::Lost)
        }
        // The caller must roll back, whatever the server would have said.
        Err(_) if !hold.is_held() => Err(Error::Lost),
        Err(error) => Err(error),
    };

    let retries =
        matches!(&result, Err(error) if error.is_transient() && !matches!(error, Error::Lost));
    let caller = hold.state().caller.take();
    if let Some(caller) = caller {
        // The caller may have been cancelled.
        drop(caller.send(result));
    }
    if retries && let Err(error) = target.leave(id, RetryPolicy::in_background(hold.left())).await {
        tracing::warn!(%error, name = target.name, "failed to release a lock; it expires with its lease");
    }
}
