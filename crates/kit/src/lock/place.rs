//! The commands of each kind of lock.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redis::{RedisResult, Value, from_redis_value};
use tokio::sync::Notify;

use crate::clock::{Moment, reliable};
use crate::error::{Error, Result};
use crate::kit::{Kit, channel};
use crate::link::Link;
use crate::script::{self, Call, key};
use crate::wake::Listener;

/// A queued waiter that is silent for this long is skipped.
const WAITER_LIVES: Duration = Duration::from_secs(3);

/// Time for which the server keeps a token beyond the lease. Later tokens start from the server's
/// clock.
const TOKEN_OUTLIVES: Duration = Duration::from_secs(60);

/// A Redlock waits no longer than this for a single server.
const RED_PATIENCE: Duration = Duration::from_millis(300);

/// Timeout for replica confirmations, in milliseconds. Must be below the reply timeout.
const REPLICAS_MS: u32 = 800;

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

/// A lock's servers, name and kind.
#[derive(Debug, Clone)]
pub(super) struct Place {
    /// One server, or several for Redlock.
    pub(super) kits: Vec<Kit>,
    pub(super) name: String,
    pub(super) kind: Kind,
    /// Number of replicas that must confirm the lock.
    pub(super) replicas: u32,
}

/// The result of an attempt to acquire a lock.
pub(super) enum Taken {
    /// The lock was granted, with a lease that starts at `since`.
    Held { token: u64, since: Moment },
    /// The lock is busy. Retry after `look_in`, or earlier on a wake-up message.
    Busy { look_in: Duration },
}

/// The result of releasing a lock.
pub(super) enum Left {
    /// The server still had the hold.
    Had,
    /// The hold was gone; `last` is the last token that was given out.
    Gone { last: u64 },
}

impl Place {
    pub(super) fn check(&self) -> Result<()> {
        match self.kind {
            Kind::Red if self.kits.len() < 3 => {
                Err(Error::Misuse("a Redlock needs at least three independent servers"))
            }
            Kind::Permits(0) => Err(Error::Misuse("a semaphore needs at least one permit")),
            _ => Ok(()),
        }
    }

    /// The order in which locks are taken together, the same in all processes.
    pub(super) fn compare(&self, other: &Place) -> Ordering {
        let address = |place: &Place| place.kits.first().map(|kit| kit.shared.address.clone());
        let by_name = address(self).cmp(&address(other)).then_with(|| self.name.cmp(&other.name));
        by_name.then_with(|| self.kind.cmp(&other.kind))
    }

    /// Whether acquiring `other` while holding this lock would deadlock.
    pub(super) fn excludes(&self, other: &Place) -> bool {
        let is_same = self.compare(&Place { kind: self.kind, ..other.clone() }).is_eq();
        let is_line = |kind| matches!(kind, Kind::Read | Kind::Permits(_));
        let can_share = match (self.kind, other.kind) {
            (Kind::Read, Kind::Read) => true,
            (Kind::Permits(one), Kind::Permits(two)) => one > 1 && two > 1,
            (one, two) => one != two && !(is_line(one) && is_line(two)),
        };
        is_same && !can_share
    }

    /// The link for all commands of the lock, so that they arrive in order.
    async fn link(&self) -> Result<&Link> {
        let kit = &self.kits[0];
        if self.replicas == 0 { Ok(&kit.shared.urgent) } else { kit.patient_link().await }
    }

    fn is_line(&self) -> bool {
        matches!(self.kind, Kind::Read | Kind::Permits(_))
    }

    /// Whether only one waiter per process should contact the server. True for unordered locks.
    pub(super) fn has_gate(&self) -> bool {
        !self.is_line()
    }

    fn member(&self, id: &str) -> String {
        match self.kind {
            Kind::Read => format!("r:{id}"),
            Kind::Permits(permits) => format!("{permits}:{id}"),
            Kind::Plain | Kind::Red => id.to_owned(),
        }
    }

    fn channel(&self) -> String {
        if self.is_line() {
            channel(&self.name)
        } else {
            // Use Redisson's channel, for interoperability.
            key("redisson_lock__channel", &self.name)
        }
    }

    /// Listens for the message that the lock is free.
    pub(super) fn listen(&self, id: &str) -> Vec<Listener> {
        let woken: Arc<Notify> = Arc::default();
        let channel = self.channel();
        let listen = |kit: &Kit| kit.shared.hub.listen_with(&channel, id, woken.clone());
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
        patience: Duration,
    ) -> Result<Taken> {
        let kit = &self.kits[0];
        let token_ms = millis(lease + TOKEN_OUTLIVES);
        let (call, look_in_most) = match self.kind {
            Kind::Red => {
                let taken = self.take_most(id, lease, false).await?;
                if matches!(taken, Taken::Busy { .. }) {
                    // Release partial grants, or contenders without a majority would block each
                    // other.
                    self.leave_all(id, "").await?;
                }
                return Ok(taken);
            }
            Kind::Plain => {
                let call = Call::new(&script::LOCK_TAKE).key(&self.name).key(self.token_key());
                let look = Duration::from_millis(fastrand::u64(1000..5000));
                (call.arg(id).arg(millis(lease)).arg(token_ms), look)
            }
            Kind::Read | Kind::Permits(_) => {
                let member = self.member(id);
                let kind = member.split(':').next().unwrap_or_default();
                let lives = if waits { millis(WAITER_LIVES) } else { 0 };
                let call = self.line_call(&script::LINE_ENTER).key(self.token_key());
                let call = call.arg(kind).arg(id).arg(millis(lease)).arg(token_ms).arg(lives);
                let call = call.arg(*ticket).arg(self.channel()).arg(kit.publish());
                (call, WAITER_LIVES / 3)
            }
        };
        let link = self.link().await?;
        let (reply, since) = link.run(&call, patience).await?;
        let answer: Vec<i64> = numbers(reply)?;
        match *answer {
            [1, token] => {
                if self.replicas > 0 {
                    self.await_replicas(link).await?;
                }
                Ok(Taken::Held { token: token.unsigned_abs(), since })
            }
            [0, lease_ms, ref rest @ ..] => {
                if let [place] = rest {
                    *ticket = place.unsigned_abs();
                }
                // A negative value means that the lock has no TTL.
                let free_in = u64::try_from(lease_ms).map_or(Duration::MAX, Duration::from_millis);
                Ok(Taken::Busy { look_in: free_in.saturating_add(MILLI).min(look_in_most) })
            }
            _ => Err(unexpected()),
        }
    }

    fn line_call(&self, script: &'static script::Script) -> Call {
        let name = &self.name;
        Call::new(script)
            .key(key("ochre:held", name))
            .key(key("ochre:line", name))
            .key(key("ochre:seen", name))
    }

    fn token_key(&self) -> String {
        key("ochre:token", &self.name)
    }

    /// Waits until enough replicas have the commands of this link.
    async fn await_replicas(&self, link: &Link) -> Result<()> {
        let wanted = self.replicas;
        let mut pipeline = redis::pipe();
        pipeline.cmd("WAIT").arg(wanted).arg(REPLICAS_MS);
        let reply = link.pipeline(pipeline, &self.name, RED_PATIENCE).await?;
        let granted = reply.into_iter().next().map_or(Ok(0), from_redis_value::<u32>);
        let granted = granted.map_err(redis::RedisError::from)?;
        if granted < wanted {
            let (granted, of) = (granted as usize, wanted as usize);
            return Err(Error::NoQuorum { granted, of });
        }
        Ok(())
    }

    /// Renews the lease. Returns `None` if the lock was lost.
    pub(super) async fn renew(
        &self,
        id: &str,
        lease: Duration,
        patience: Duration,
    ) -> Result<Option<Moment>> {
        let call = match self.kind {
            Kind::Red => {
                return match self.take_most(id, lease, true).await? {
                    Taken::Held { since, .. } => Ok(Some(since)),
                    Taken::Busy { .. } => {
                        // The renewal may have set the key again on some servers.
                        if let Err(error) = self.leave_all(id, "").await {
                            tracing::warn!(%error, "failed to release a lost Redlock; it expires with its lease");
                        }
                        Ok(None)
                    }
                };
            }
            Kind::Plain => Call::new(&script::LOCK_RENEW).key(&self.name),
            _ => Call::new(&script::LINE_RENEW).key(key("ochre:held", &self.name)),
        };
        let call = call.key(self.token_key()).arg(self.member(id));
        let call = call.arg(millis(lease)).arg(millis(lease + TOKEN_OUTLIVES));
        let (reply, since) = self.link().await?.run(&call, patience).await?;
        Ok((reply == Value::Int(1)).then_some(since))
    }

    /// Releases the lock, or leaves its queue.
    pub(super) async fn leave(&self, id: &str, patience: Duration) -> Result<Left> {
        let kit = &self.kits[0];
        let call = match self.kind {
            Kind::Red => return self.leave_all(id, kit.publish()).await,
            Kind::Plain => Call::new(&script::LOCK_LEAVE).key(&self.name),
            _ => self.line_call(&script::LINE_EXIT),
        };
        let call = call.key(self.token_key()).arg(self.member(id));
        let call = call.arg(self.channel()).arg(kit.publish());
        let (reply, _) = self.link().await?.run(&call, patience).await?;
        match *numbers(reply)? {
            [1] => Ok(Left::Had),
            [0, last] => Ok(Left::Gone { last: last.unsigned_abs() }),
            _ => Err(unexpected()),
        }
    }

    /// Makes sure that the next holder gets a higher token than this one.
    pub(super) async fn raise_token(&self, token: u64, lease: Duration) -> Result<()> {
        let granted = self.raise_tokens(token, lease).await;
        let majority = self.kits.len() / 2 + 1;
        if granted < majority {
            return Err(Error::NoQuorum { granted, of: self.kits.len() });
        }
        Ok(())
    }

    /// The timeout for one server. A disconnected one is skipped while most are connected, because
    /// the wait counts against the lease.
    fn patience_for(&self, kit: &Kit) -> Duration {
        let up = self.kits.iter().filter(|kit| kit.shared.urgent.is_up()).count();
        let is_skipped = !kit.shared.urgent.is_up() && up > self.kits.len() / 2;
        if is_skipped { Duration::ZERO } else { RED_PATIENCE }
    }

    async fn raise_tokens(&self, token: u64, lease: Duration) -> usize {
        let call = || {
            let call = Call::new(&script::TOKEN_RAISE).key(self.token_key());
            call.arg(token).arg(millis(lease + TOKEN_OUTLIVES))
        };
        let raise = |kit: &Kit| {
            let (kit, call) = (kit.clone(), call());
            let patience = self.patience_for(&kit);
            async move { kit.shared.urgent.run(&call, patience).await.is_ok() }
        };
        join_all(self.kits.iter().map(raise)).await.into_iter().filter(|done| *done).count()
    }

    /// Acquires or renews a Redlock on all servers concurrently. It succeeds if a majority grants
    /// it within the lease. A server that lacked the lock gets it with the next renewal.
    async fn take_most(&self, id: &str, lease: Duration, is_renewal: bool) -> Result<Taken> {
        let since = Moment::now();
        let call = || {
            let call = Call::new(&script::RED_TAKE).key(&self.name).key(self.token_key());
            call.arg(id).arg(millis(lease))
        };
        let ask = |kit: &Kit| {
            let (kit, call) = (kit.clone(), call());
            let patience = self.patience_for(&kit);
            async move {
                let (reply, _) = kit.shared.urgent.run(&call, patience).await?;
                numbers(reply)
            }
        };
        let answers = join_all(self.kits.iter().map(ask)).await;
        let (of, majority) = (self.kits.len(), self.kits.len() / 2 + 1);
        let (mut granted, mut failed, mut token, mut free_in) = (0, 0, 0, Duration::MAX);
        let mut lacked = 0;
        for answer in answers {
            match answer.as_deref() {
                Ok([1, last, clock_us, is_new]) => {
                    lacked += usize::from(*is_new == 1);
                    granted += 1;
                    token = token.max(last + 1).max(*clock_us);
                }
                Ok([0, lease_ms]) => {
                    lacked += 1;
                    let lease =
                        u64::try_from(*lease_ms).map_or(Duration::MAX, Duration::from_millis);
                    free_in = free_in.min(lease);
                }
                Ok(_) => return Err(unexpected()),
                Err(error) => {
                    tracing::debug!(%error, "Redlock server failed; counting it as not granted");
                    failed += 1;
                }
            }
        }
        let token = token.unsigned_abs();
        // If most servers lacked the lock, another holder may have had it since the last renewal.
        let is_lost = is_renewal && lacked >= majority;
        if granted >= majority
            && !is_lost
            && self.raise_tokens(token, lease).await >= majority
            && since.elapsed() < reliable(lease)
        {
            return Ok(Taken::Held { token, since });
        }
        if of - failed < majority {
            return Err(Error::NoQuorum { granted, of });
        }
        // Jitter breaks ties between contenders that each won a minority of the servers.
        let pause = Duration::from_millis(fastrand::u64(10..200));
        Ok(Taken::Busy { look_in: free_in.min(pause).max(MILLI) })
    }

    /// Releases a Redlock on all servers. An empty `publish` wakes no waiter. A server that does
    /// not answer forgets the lock when its lease ends.
    async fn leave_all(&self, id: &str, publish: &str) -> Result<Left> {
        let leave = |kit: &Kit| {
            let call = Call::new(&script::RED_LEAVE).key(&self.name).arg(id);
            let (kit, call) = (kit.clone(), call.arg(self.channel()).arg(publish));
            let patience = self.patience_for(&kit);
            async move { kit.shared.urgent.run(&call, patience).await }
        };
        let answers = join_all(self.kits.iter().map(leave)).await;
        let (of, majority) = (self.kits.len(), self.kits.len() / 2 + 1);
        let answered = answers.iter().flatten().count();
        let had = answers.iter().flatten().filter(|(reply, _)| *reply == Value::Int(1)).count();
        let taken = answers.iter().flatten().filter(|(reply, _)| *reply == Value::Int(-1)).count();
        if had >= majority {
            Ok(Left::Had)
        } else if taken >= majority {
            // Another holder has the lock, with a higher token.
            Ok(Left::Gone { last: u64::MAX })
        } else if answered >= majority {
            // A repeated release finds nothing. Then the holder's own clock decides, see `hold`.
            Ok(Left::Gone { last: 0 })
        } else {
            Err(Error::NoQuorum { granted: answered, of })
        }
    }
}

const MILLI: Duration = Duration::from_millis(1);

/// Converts a duration to milliseconds, with a minimum of 1.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).clamp(1, 1 << 50)
}

fn numbers(reply: Value) -> Result<Vec<i64>> {
    let numbers: RedisResult<Vec<i64>> = from_redis_value(reply).map_err(redis::RedisError::from);
    Ok(numbers?)
}

fn unexpected() -> Error {
    redis::RedisError::from((
        redis::ErrorKind::UnexpectedReturnType,
        "unexpected answer of a script",
    ))
    .into()
}
