//! Distributed locks. One type covers all kinds, which differ only in their constructors.
//!
//! * [`Lock`] configures a lock; acquiring it returns a [`Guard`].
//! * `hold` runs the task that acquires, renews and releases one lock. The task owns the lock
//!   before the caller sees it, so a cancelled caller leaves nothing behind.
//! * `target` has the commands of each kind: plain and queued (fair, read, write, permits).
//! * `redlock` has those of a lock on several servers.
//! * `owner` implements re-entrancy.

mod guard;
mod hold;
mod owner;
mod redlock;
mod target;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;

pub use guard::Guard;
pub(crate) use owner::Owners;

use crate::clock::LONGEST;
use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::link::RetryPolicy;
use guard::Share;
use target::{Kind, LockTarget};

/// The default lease: the time for which the server keeps the lock of an unresponsive holder.
const LEASE: Duration = Duration::from_secs(30);

/// The shortest waiting time that leaves the server time to answer.
const WAIT_MIN: Duration = Duration::from_millis(100);

/// Time limit of a non-waiting lock attempt, including retries, as a multiple of the reply timeout.
const TIMEOUT_FACTOR: u32 = 3;

/// A lock of any kind, not yet taken. Settings return a changed copy.
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let lock = kit.lock("report").lease(Duration::from_secs(30));
/// let guard = lock.acquire().await?;
///
/// assert!(kit.lock("report").try_acquire().await?.is_none());
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a lock does nothing until it is acquired"]
pub struct Lock {
    /// The individual locks; more than one if they are acquired together.
    parts: Vec<Part>,
    wait: Option<Duration>,
}

/// One lock on one server (or, for Redlock, on several).
#[derive(Debug, Clone)]
struct Part {
    target: LockTarget,
    lease: Duration,
    at_most: Duration,
    owner: Option<Arc<str>>,
}

/// The deadlines of one attempt to acquire a lock.
#[derive(Debug, Clone, Copy)]
struct Wait {
    /// The end of the wait for a busy lock; `None` for no wait.
    end: Option<Instant>,
    /// The end of the wait for the server's replies. Not before `end`.
    replies_end: Instant,
}

impl Kit {
    /// Creates an exclusive lock, which [`Lock::owner`] makes re-entrant. It conflicts with fair,
    /// read and write locks and semaphores of the same name, but does not queue behind their
    /// waiters.
    ///
    /// Without a [prefix](crate::KitBuilder::prefix), `name` is the lock's key. It then excludes
    /// Redisson's `RLock` of that name, and must not be a key that holds data.
    pub fn lock(&self, name: impl Into<String>) -> Lock {
        Lock::new(vec![self.clone()], name.into(), Kind::Plain)
    }

    /// Like [`Kit::lock`], but grants the lock in order of arrival.
    pub fn fair_lock(&self, name: impl Into<String>) -> Lock {
        self.write_lock(name)
    }

    /// Creates the shared side of a read-write lock; [`Kit::write_lock`] with the same name is the
    /// exclusive side. Grants follow the order of arrival, so neither side starves.
    pub fn read_lock(&self, name: impl Into<String>) -> Lock {
        Lock::new(vec![self.clone()], name.into(), Kind::Read)
    }

    /// The writer's side of [`Kit::read_lock`].
    pub fn write_lock(&self, name: impl Into<String>) -> Lock {
        Lock::new(vec![self.clone()], name.into(), Kind::Permits(1))
    }

    /// Creates a fair semaphore for at most `permits` holders. A dead holder's permit is freed when
    /// its lease ends.
    pub fn semaphore(&self, name: impl Into<String>, permits: u32) -> Lock {
        Lock::new(vec![self.clone()], name.into(), Kind::Permits(permits))
    }

    /// Selects one of `stripes` exclusive locks by the hash of `key`. Any number of keys can thus
    /// share a fixed number of locks.
    pub fn striped_lock(
        &self,
        name: impl Into<String>,
        stripes: u32,
        key: impl AsRef<[u8]>,
    ) -> Lock {
        let hash = xxhash_rust::xxh3::xxh3_64(key.as_ref());
        let stripe = hash % u64::from(stripes.max(1));
        self.lock(format!("{}:{stripe}", name.into()))
    }
}

impl Lock {
    fn new(kits: Vec<Kit>, name: String, kind: Kind) -> Lock {
        let target = LockTarget { kits, name, kind, replicas: 0 };
        let part = Part { target, lease: LEASE, at_most: Duration::MAX, owner: None };
        Lock { parts: vec![part], wait: None }
    }

    /// Combines locks so that all are acquired, or none. They are taken in one order that all
    /// processes share, so that two callers cannot deadlock. Settings made afterwards apply to each
    /// of them.
    pub fn all(locks: impl IntoIterator<Item = Lock>) -> Lock {
        let mut parts = Vec::new();
        let mut wait = None;
        for lock in locks {
            parts.extend(lock.parts);
            wait = wait.max(lock.wait);
        }
        parts.sort_by(|a: &Part, b| a.target.compare(&b.target));
        Lock { parts, wait }
    }

    /// A lock that is held while a majority of several independent primaries grant it (Redlock).
    /// Fewer than three servers are an error when the lock is taken.
    pub fn redlock(kits: &[Kit], name: impl Into<String>) -> Lock {
        Lock::new(kits.to_vec(), name.into(), Kind::Red)
    }

    /// Sets the lease: the time for which the server keeps the lock of an unresponsive holder.
    /// Default: 30 s. The lease is renewed every third of its duration.
    pub fn lease(mut self, lease: Duration) -> Lock {
        for part in &mut self.parts {
            part.lease = lease.min(LONGEST);
        }
        self
    }

    /// Stops renewing the lease after `limit`, even if the work is unfinished. Default: as long as
    /// the guard lives.
    pub fn at_most(mut self, limit: Duration) -> Lock {
        for part in &mut self.parts {
            part.at_most = limit;
        }
        self
    }

    /// Sets the timeout of [`Lock::acquire`]. Default: two leases, which outlasts a dead holder. A
    /// caller that locks twice by mistake gets an error instead of a deadlock.
    ///
    /// The limit covers a silent server, too. The first reply is awaited for at least 100 ms.
    pub fn wait(mut self, limit: Duration) -> Lock {
        self.wait = Some(limit.min(LONGEST));
        self
    }

    /// Makes the lock re-entrant: as long as a guard of the same owner lives in this process, further ones
    /// are given out without asking the server. The lock is free when the last of them is dropped.
    ///
    /// Guards are shared through clones of one [`Kit`].
    pub fn owner(mut self, id: impl Into<String>) -> Lock {
        let id: Arc<str> = id.into().into();
        for part in &mut self.parts {
            part.owner = Some(id.clone());
        }
        self
    }

    /// Requires `count` replicas to acknowledge the lock; otherwise acquiring fails with
    /// [`Error::NoQuorum`]. A failover is then less likely to lose the lock, but still can.
    pub fn replicas(mut self, count: u32) -> Lock {
        for part in &mut self.parts {
            part.target.replicas = count;
        }
        self
    }

    /// Waits for the lock and takes it.
    ///
    /// # Errors
    /// [`Error::Timeout`] if it was not free in time, see [`Lock::wait`]; [`Error::Misuse`] if a reader
    /// asks for the write lock under the same owner, which could never be granted; [`Error::Server`]
    /// if the server was unreachable until the end of the time, is full, or refuses the command.
    pub async fn acquire(&self) -> Result<Guard> {
        let leases = self.parts.iter().map(|part| part.lease * 2).max().unwrap_or_default();
        let wait = self.wait.unwrap_or(leases);
        let now = Instant::now();
        let taken =
            self.take(Wait { end: Some(now + wait), replies_end: now + wait.max(WAIT_MIN) });
        taken.await?.ok_or_else(|| {
            let names = Vec::from_iter(self.parts.iter().map(|part| &part.target.name));
            tracing::info!(?names, ?wait, "timed out waiting for a lock");
            Error::Timeout
        })
    }

    /// Takes the lock if it is free, or returns `None`.
    ///
    /// # Errors
    /// [`Error::Misuse`] for a lock that could never be granted, such as a semaphore without
    /// permits. [`Error::NoQuorum`] if too few servers or replicas acknowledge it.
    /// [`Error::Server`] if the server refuses the command, or does not answer in time.
    pub async fn try_acquire(&self) -> Result<Option<Guard>> {
        let timeouts = self.parts.iter().flat_map(|part| &part.target.kits).map(Kit::reply_timeout);
        let replies_end = Instant::now() + TIMEOUT_FACTOR * timeouts.max().unwrap_or_default();
        self.take(Wait { end: None, replies_end }).await
    }

    async fn take(&self, wait: Wait) -> Result<Option<Guard>> {
        for pair in self.parts.windows(2) {
            if pair[0].target.excludes(&pair[1].target) {
                return Err(Error::Misuse("the same lock is named twice in Lock::all"));
            }
        }
        // On cancellation, dropping the shares releases the locks taken so far.
        let mut shares = Vec::with_capacity(self.parts.len());
        for part in &self.parts {
            match part.take(wait).await? {
                Some(share) => shares.push(share),
                None => return Ok(None),
            }
        }
        let token = shares.iter().map(Share::token).max().unwrap_or_default();
        if shares.len() > 1 {
            // The last lock may have become free at the very end of the waiting time.
            let retry_policy = RetryPolicy::until(wait.replies_end.max(Instant::now() + WAIT_MIN));
            let parts = self.parts.iter();
            try_join_all(
                parts.map(|part| part.target.raise_token(token, part.lease, retry_policy)),
            )
            .await?;
        }
        Ok(Some(Guard::new(shares, token)))
    }
}

impl Part {
    async fn take(&self, wait: Wait) -> Result<Option<Share>> {
        self.target.check()?;
        match &self.owner {
            None => hold::start(self.clone(), wait).await,
            Some(owner) => {
                let owners = &self.target.kits[0].shared.owners;
                owners
                    .enter(owner, &self.target, wait.end, || hold::start(self.clone(), wait))
                    .await
            }
        }
    }
}

/// Admits one waiter per lock from this process to the server at a time.
#[derive(Default)]
pub(crate) struct Gates(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl Gates {
    pub(crate) fn of(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut gates = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(gate) = gates.get(name).and_then(Weak::upgrade) {
            return gate;
        }
        // Unused gates are dropped only when the map would have to grow.
        if gates.len() == gates.capacity() {
            gates.retain(|_, gate| gate.strong_count() > 0);
        }
        let gate = Arc::default();
        gates.insert(name.to_owned(), Arc::downgrade(&gate));
        gate
    }
}
