//! A lock on a majority of several independent servers (Redlock).
//!
//! Every command goes to all servers at once. When a majority agrees, the others get only a short
//! grace, so that a silent server does not use up the lease. A server that lacks the lock gets it
//! with the next renewal.
//!
//! **Tokens.** A grant's token is higher than the last token and the clock of each granting server.
//! A majority then stores it, until its own clock has passed it. The next majority shares a server
//! with that one, so tokens grow even if the clocks differ.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::target::{Left, Taken, free_in, raise_call};
use crate::clock::{Timestamp, millis, validity};
use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::link::RetryPolicy;
use crate::random;
use crate::script::{self, Call, Script};

/// Maximum time for which the other servers are awaited after a majority has agreed.
const GRACE: Duration = Duration::from_millis(200);

pub(super) struct Redlock<'a> {
    pub(super) kits: &'a [Kit],
    pub(super) name: &'a str,
}

/// The result of setting the lock on all servers.
struct Round {
    taken: Taken,
    granted: usize,
    /// Number of servers that did not have this holder's lock before.
    lacked: usize,
}

impl Redlock<'_> {
    fn majority(&self) -> usize {
        self.kits.len() / 2 + 1
    }

    /// Runs a script on all servers. Returns the replies that came in time, as lists of numbers.
    /// Replies agree if their first numbers are equal.
    async fn ask_all(
        &self,
        call: impl Fn(&Kit) -> Call,
        grace: Duration,
        retry_policy: RetryPolicy,
    ) -> Vec<Vec<i64>> {
        let ask = |kit: &Kit| {
            let call = call(kit);
            let kit = kit.clone();
            async move {
                let link = &kit.shared.urgent;
                let retry_policy = retry_policy.at_most(kit.reply_timeout());
                let retry_policy =
                    if link.is_down(call.first_key()) { retry_policy.once() } else { retry_policy };
                let (reply, _) = link.run(&call, retry_policy).await?;
                match reply {
                    redis::Value::Int(number) => Ok(vec![number]),
                    list => script::parse::<Vec<i64>>(list),
                }
            }
        };

        let mut asking: FuturesUnordered<_> = self.kits.iter().map(ask).collect();
        let mut replies = Vec::<Vec<i64>>::new();
        let mut failures = Vec::new();
        let mut grace_end = None;
        loop {
            let next = match grace_end {
                None => asking.next().await,
                Some(end) => timeout_at(end, asking.next()).await.unwrap_or(None),
            };
            match next {
                Some(Ok(reply)) => {
                    let agreeing = replies.iter().filter(|other| other.first() == reply.first());
                    if agreeing.count() + 1 >= self.majority() {
                        grace_end.get_or_insert(Instant::now() + grace);
                    }
                    replies.push(reply);
                }
                Some(Err(error)) => failures.push(error.to_string()),
                None => break,
            }
        }

        if replies.len() < self.majority() {
            tracing::warn!(name = self.name, ?failures, "most servers of a Redlock have failed");
        }
        replies
    }

    pub(super) async fn take(
        &self,
        id: &str,
        lease: Duration,
        retry_policy: RetryPolicy,
    ) -> Result<Taken> {
        let Round { taken, .. } =
            self.take_most(&script::RED_TAKE, id, lease, retry_policy).await?;
        if matches!(taken, Taken::Busy { .. }) {
            // Release partial grants, or contenders without a majority would block each other.
            self.leave_all(id, false, retry_policy).await;
        }
        Ok(taken)
    }

    /// Renews the lease. Returns `None` if the lock was lost.
    pub(super) async fn renew(
        &self,
        id: &str,
        lease: Duration,
        retry_policy: RetryPolicy,
    ) -> Result<Option<Timestamp>> {
        let round = self.take_most(&script::RED_RENEW, id, lease, retry_policy).await?;
        // If most servers lacked the lock, another holder may have had it since the last renewal.
        if round.lacked >= self.majority() {
            // The renewal may have set the key again on some servers.
            self.leave_all(id, false, retry_policy).await;
            return Ok(None);
        }
        match round.taken {
            Taken::Held { since, .. } => Ok(Some(since)),
            Taken::Busy { .. } => {
                Err(Error::NoQuorum { granted: round.granted, of: self.kits.len() })
            }
        }
    }

    /// Sets the lock on all servers.
    async fn take_most(
        &self,
        script: &'static Script,
        id: &str,
        lease: Duration,
        retry_policy: RetryPolicy,
    ) -> Result<Round> {
        let since = Timestamp::now();
        let call = |kit: &Kit| {
            let call = Call::new(script).key(kit.names().main_key("lock", self.name));
            call.key(kit.names().key("token", self.name)).arg(id).arg(millis(lease))
        };
        let replies = self.ask_all(call, grace(lease), retry_policy).await;
        let mut granted = 0;
        let mut lacked = 0;
        let mut token = 0;
        let mut look_in = Duration::MAX;
        for reply in &replies {
            match **reply {
                [1, last, clock_us, is_new] => {
                    granted += 1;
                    lacked += usize::from(is_new == 1);
                    token = token.max(last + 1).max(clock_us);
                }
                [0, lease_ms] => {
                    lacked += 1;
                    look_in = look_in.min(free_in(lease_ms));
                }
                _ => return Err(script::unexpected()),
            }
        }

        if replies.len() < self.majority() {
            return Err(Error::NoQuorum { granted, of: self.kits.len() });
        }
        let token = token.unsigned_abs();
        if granted >= self.majority() {
            self.raise_token(token, lease, retry_policy).await?;
            if since.elapsed() < validity(lease) {
                return Ok(Round { taken: Taken::Held { token, since }, granted, lacked });
            }
        }

        // Jitter breaks ties between contenders that each won a minority of the servers.
        let pause = random::between(Duration::from_millis(10), Duration::from_millis(200));
        Ok(Round { taken: Taken::Busy { look_in: look_in.min(pause) }, granted, lacked })
    }

    pub(super) async fn raise_token(
        &self,
        token: u64,
        lease: Duration,
        retry_policy: RetryPolicy,
    ) -> Result<()> {
        let call = |kit: &Kit| raise_call(kit, self.name, token, lease);
        let granted = self.ask_all(call, grace(lease), retry_policy).await.len();
        if granted < self.majority() {
            return Err(Error::NoQuorum { granted, of: self.kits.len() });
        }
        Ok(())
    }

    /// Releases the lock. A server that does not answer forgets it when its lease ends.
    pub(super) async fn leave(&self, id: &str, retry_policy: RetryPolicy) -> Result<Left> {
        let replies = self.leave_all(id, true, retry_policy).await;
        let most_say =
            |number| replies.iter().filter(|it| **it == [number]).count() >= self.majority();
        if most_say(1) {
            Ok(Left::Had)
        } else if most_say(-1) {
            // Another holder has the lock, with a higher token.
            Ok(Left::Gone { last: u64::MAX })
        } else if replies.len() >= self.majority() {
            // A repeated release finds nothing. Then the holder's own clock decides, see `hold`.
            Ok(Left::Gone { last: 0 })
        } else {
            Err(Error::NoQuorum { granted: replies.len(), of: self.kits.len() })
        }
    }

    async fn leave_all(&self, id: &str, wakes: bool, retry_policy: RetryPolicy) -> Vec<Vec<i64>> {
        let call = |kit: &Kit| {
            let call = Call::new(&script::RED_LEAVE).key(kit.names().main_key("lock", self.name));
            let publish = if wakes { kit.publish() } else { "" };
            call.arg(id).arg(kit.names().lock_channel(self.name)).arg(publish)
        };
        self.ask_all(call, GRACE, retry_policy).await
    }
}

fn grace(lease: Duration) -> Duration {
    GRACE.min(lease / 20)
}
