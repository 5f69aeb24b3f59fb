//! The commands of each kind of lock.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use tokio::sync::Notify;

use super::redlock::Redlock;
use crate::clock::{Timestamp, millis};
use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::link::{Link, Request, RetryPolicy};
use crate::random;
use crate::script::{self, Call, parse, unexpected};
use crate::wake::Listener;

/// A queued waiter that is silent for this long is skipped.
const WAITER_TTL: Duration = Duration::from_secs(3);

/// Time for which the server keeps a token beyond the lease. Later tokens start from the server's
/// clock.
const TOKEN_RETENTION: Duration = Duration::from_secs(60);

/// The sharing and ordering rules of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Exclusive, with no ordering of waiters.
    Plain,
    /// Shared between readers, and granted in arrival order.
    Read,
    /// Up to this many holders, in order of arrival. Fair and write locks are semaphores of one
    /// permit.
    Permits(u32),
    /// One holder on a majority of several servers.
    Red,
}

impl Kind {
    /// Whether a holder excludes all others.
    pub(super) fn is_exclusive(self) -> bool {
        matches!(self, Kind::Plain | Kind::Permits(1) | Kind::Red)
    }
}

/// A lock's servers, name and kind.
#[derive(Debug, Clone)]
pub(super) struct LockTarget {
    /// One server, or several for Redlock.
    pub(super) kits: Vec<Kit>,
    pub(super) name: String,
    pub(super) kind: Kind,
    /// Number of replicas that must acknowledge the lock.
    pub(super) replicas: u32,
}

/// The result of an attempt to acquire a lock.
pub(super) enum Taken {
    /// The lock was granted, with a lease that starts at `since`.
    Held { token: u64, since: Timestamp },
    /// The lock is busy. Retry after `look_in`, or earlier on a wake-up message.
    Busy { look_in: Duration },
}

/// The result of releasing a lock.
pub(super) enum Left {
    /// The caller still held the lock on the server.
    Had,
    /// The caller no longer held the lock. `last` is the latest fencing token issued.
    Gone { last: u64 },
}

impl LockTarget {
    pub(super) fn check(&self) -> Result<()> {
        match self.kind {
            Kind::Red if self.kits.len() < 3 => {
                Err(Error::Misuse("a Redlock needs at least three independent servers"))
            }
            Kind::Permits(0) => Err(Error::Misuse("a semaphore needs at least one permit")),
            _ => Ok(()),
        }
    }

    /// The order in which locks are taken together, the same in all processes. Names come first,
    /// because processes may know one server by different addresses.
    pub(super) fn compare(&self, other: &LockTarget) -> Ordering {
        self.identity().cmp(&other.identity()).then_with(|| self.kind.cmp(&other.kind))
    }

    fn identity(&self) -> Option<(String, &str)> {
        let kit = self.kits.first()?;
        Some((kit.names().main_key("lock", &self.name), kit.shared.topology.identity()))
    }

    /// Whether acquiring `other` while holding this lock would deadlock.
    pub(super) fn excludes(&self, other: &LockTarget) -> bool {
        let can_share = match (self.kind, other.kind) {
            (Kind::Read, Kind::Read) => true,
            (Kind::Permits(one), Kind::Permits(two)) => one > 1 && two > 1,
            _ => false,
        };
        self.identity() == other.identity() && !can_share
    }

    /// The link for all commands of the lock, so that they arrive in order.
    fn link(&self) -> &Link {
        &self.kits[0].shared.urgent
    }

    fn has_wait_queue(&self) -> bool {
        matches!(self.kind, Kind::Read | Kind::Permits(_))
    }

    pub(super) fn is_redlock(&self) -> bool {
        self.kind == Kind::Red
    }

    /// Whether only one waiter per process should contact the server. True for unordered locks.
    pub(super) fn has_gate(&self) -> bool {
        !self.has_wait_queue()
    }

    fn member(&self, id: &str) -> String {
        match self.kind {
            Kind::Read => format!("r:{id}"),
            Kind::Permits(permits) => format!("{permits}:{id}"),
            Kind::Plain | Kind::Red => id.to_owned(),
        }
    }

    fn key(&self, kind: &str) -> String {
        self.kits[0].names().key(kind, &self.name)
    }

    fn lock_key(&self) -> String {
        self.kits[0].names().main_key("lock", &self.name)
    }

    /// The two wake-up channels of this name: one for plain locks and one for queued locks. This
    /// lock's own channel comes first.
    fn channels(&self, kit: &Kit) -> (String, String) {
        let line = kit.names().channel(&self.name);
        let plain = kit.names().lock_channel(&self.name);
        if self.has_wait_queue() { (line, plain) } else { (plain, line) }
    }

    fn redlock(&self) -> Redlock<'_> {
        Redlock { kits: &self.kits, name: &self.name }
    }

    /// Listens for the message that the lock is free. All listeners share one signal.
    pub(super) fn listen(&self, id: &str) -> Vec<Listener> {
        let woken: Arc<Notify> = Arc::default();
        let listen =
            |kit: &Kit| kit.shared.hub.listen_with(&self.channels(kit).0, id, woken.clone());
        self.kits.iter().map(listen).collect()
    }

    /// Tries to acquire the lock. With `waits`, the caller joins or stays in the queue at position
    /// `ticket`.
    pub(super) async fn take(
        &self,
        id: &str,
        lease: Duration,
        waits: bool,
        ticket: &mut u64,
        retry_policy: RetryPolicy,
    ) -> Result<Taken> {
        let kit = &self.kits[0];
        let token_ms = millis(lease + TOKEN_RETENTION);
        let (call, look_in_most) = match self.kind {
            Kind::Red => return self.redlock().take(id, lease, retry_policy).await,
            Kind::Plain => {
                let call = Call::new(&script::LOCK_TAKE).key(self.lock_key());
                let call = call.key(self.key("token")).key(self.key("held"));
                let poll_interval = random::between(Duration::from_secs(1), Duration::from_secs(5));
                (call.arg(id).arg(millis(lease)).arg(token_ms), poll_interval)
            }
            Kind::Read | Kind::Permits(_) => {
                let member = self.member(id);
                let kind = member.split(':').next().unwrap_or_default();
                let lives = if waits { millis(WAITER_TTL) } else { 0 };
                let call = self.line_call(&script::LINE_ENTER).key(self.lock_key());
                let call = call.arg(kind).arg(id).arg(millis(lease)).arg(token_ms).arg(lives);
                let call = call.arg(*ticket).arg(self.channels(kit).0).arg(kit.publish());
                (call, WAITER_TTL / 3)
            }
        };
        let (reply, since) = self.link().run(&call, retry_policy).await?;
        match *parse::<Vec<i64>>(reply)? {
            [1, token] => {
                if self.replicas > 0 {
                    self.await_replicas(id, lease, retry_policy).await?;
                }
                Ok(Taken::Held { token: token.unsigned_abs(), since })
            }
            [0, lease_ms, ref rest @ ..] => {
                if let [position] = rest {
                    *ticket = position.unsigned_abs();
                }
                Ok(Taken::Busy { look_in: free_in(lease_ms).min(look_in_most) })
            }
            _ => Err(unexpected()),
        }
    }

    fn line_call(&self, script: &'static script::Script) -> Call {
        let call = Call::new(script).key(self.key("held")).key(self.key("line"));
        call.key(self.key("seen")).key(self.key("token"))
    }

    /// Waits until enough replicas have the lock. WAIT blocks, so it uses a separate connection. A
    /// renewal is sent with it, because WAIT covers only its own connection's writes.
    async fn await_replicas(
        &self,
        id: &str,
        lease: Duration,
        retry_policy: RetryPolicy,
    ) -> Result<()> {
        let renewal = self.renewal(id, lease);
        let wait_ms = millis(self.kits[0].reply_timeout() * 4 / 5);
        let commands = &[redis::cmd("WAIT").arg(self.replicas).arg(wait_ms).take()];
        let request = Request {
            key: renewal.first_key(),
            script: Some(&renewal),
            commands,
            is_tracked: false,
        };
        let Some(link) = retry_policy.bound(self.kits[0].shared.blocking.lock()).await else {
            return Err(Error::NoQuorum { granted: 0, of: self.replicas as usize });
        };
        let replies = link.send(&request, retry_policy).await?.replies;
        let (is_held, replicas): (bool, usize) = parse(Value::Array(replies))?;
        let granted = if is_held { replicas } else { 0 };
        let of = self.replicas as usize;
        if granted < of {
            tracing::warn!(name = self.name, granted, of, "too few replicas confirmed a lock");
            return Err(Error::NoQuorum { granted, of });
        }
        Ok(())
    }

    fn renewal(&self, id: &str, lease: Duration) -> Call {
        let call = match self.kind {
            Kind::Plain => Call::new(&script::LOCK_RENEW).key(self.lock_key()),
            _ => Call::new(&script::LINE_RENEW).key(self.key("held")),
        };
        let call = call.key(self.key("token")).arg(self.member(id));
        call.arg(millis(lease)).arg(millis(lease + TOKEN_RETENTION))
    }

    /// Renews the lease. Returns `None` if the lock was lost.
    pub(super) async fn renew(
        &self,
        id: &str,
        lease: Duration,
        retry_policy: RetryPolicy,
    ) -> Result<Option<Timestamp>> {
        if self.is_redlock() {
            return self.redlock().renew(id, lease, retry_policy).await;
        }
        let (reply, since) = self.link().run(&self.renewal(id, lease), retry_policy).await?;
        Ok((reply == Value::Int(1)).then_some(since))
    }

    /// Releases the lock, or leaves its queue.
    pub(super) async fn leave(&self, id: &str, retry_policy: RetryPolicy) -> Result<Left> {
        let kit = &self.kits[0];
        let call = match self.kind {
            Kind::Red => return self.redlock().leave(id, retry_policy).await,
            Kind::Plain => {
                let call = Call::new(&script::LOCK_LEAVE).key(self.lock_key());
                call.key(self.key("token")).key(self.key("held")).key(self.key("line"))
            }
            _ => self.line_call(&script::LINE_EXIT),
        };
        let (own, other) = self.channels(kit);
        let call = call.arg(self.member(id)).arg(own).arg(kit.publish()).arg(other);
        let (reply, _) = self.link().run(&call, retry_policy).await?;
        match *parse::<Vec<i64>>(reply)? {
            [1] => Ok(Left::Had),
            [0, last] => Ok(Left::Gone { last: last.unsigned_abs() }),
            _ => Err(unexpected()),
        }
    }

    /// Makes sure that the next holder gets a higher token than this one.
    pub(super) async fn raise_token(
        &self,
        token: u64,
        lease: Duration,
        retry_policy: RetryPolicy,
    ) -> Result<()> {
        if self.is_redlock() {
            return self.redlock().raise_token(token, lease, retry_policy).await;
        }
        let call = raise_call(&self.kits[0], &self.name, token, lease);
        self.link().run(&call, retry_policy).await.map(drop)
    }
}

pub(super) fn raise_call(kit: &Kit, name: &str, token: u64, lease: Duration) -> Call {
    let call = Call::new(&script::TOKEN_RAISE).key(kit.names().key("token", name));
    call.arg(token).arg(millis(lease + TOKEN_RETENTION))
}

/// The time until a lock with this TTL is free. A negative TTL means that it never expires.
pub(super) fn free_in(ttl_ms: i64) -> Duration {
    u64::try_from(ttl_ms).map_or(Duration::MAX, |ms| Duration::from_millis(ms + 1))
}
