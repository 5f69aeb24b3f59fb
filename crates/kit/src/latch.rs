//! Latches: waiting until other tasks or processes are done.

use std::time::Duration;

use crate::clock::millis;
use crate::error::Result;
use crate::kit::Kit;
use crate::random::{self, request_id};
use crate::script::{self, Call, parse};

/// TTL of a latch after its last count-down.
const TTL: Duration = Duration::from_secs(24 * 3600);

/// Time limit of a latch command, including retries, as a multiple of the reply timeout.
const TIMEOUT_FACTOR: u32 = 5;

/// A countdown latch shared by all processes. Once open, it stays open for a day.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let ready = kit.latch("workers ready", 2);
/// ready.count_down().await?;
/// ready.count_down().await?;
///
/// ready.wait().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Latch {
    kit: Kit,
    name: String,
    count: u32,
}

impl Kit {
    /// Creates a latch that opens after `count` count-downs. All users must pass the same count.
    pub fn latch(&self, name: impl Into<String>, count: u32) -> Latch {
        Latch { kit: self.clone(), name: name.into(), count }
    }
}

impl Latch {
    /// Counts down by one.
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if the server refuses the command, or does not
    /// answer in time.
    pub async fn count_down(&self) -> Result<()> {
        let kit = &self.kit;
        let call = Call::new(&script::LATCH).key(self.key()).arg(request_id()).arg(self.count);
        let call = call.arg(millis(TTL)).arg(kit.names().channel(&self.name)).arg(kit.publish());
        kit.shared.urgent.run(&call, kit.retry_policy(TIMEOUT_FACTOR)).await.map(drop)
    }

    /// Waits until the latch is open, through restarts and failovers of the server.
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if the failure is not transient, such as a missing
    /// permission.
    pub async fn wait(&self) -> Result<()> {
        let kit = &self.kit;
        let key = self.key();
        let listener = kit.shared.hub.listen(&kit.names().channel(&self.name), &request_id());
        loop {
            let count = redis::cmd("SCARD").arg(&key).take();
            match kit.shared.urgent.command(&key, count, kit.retry_policy(TIMEOUT_FACTOR)).await {
                Ok(count) if parse::<u64>(count.clone())? >= u64::from(self.count) => return Ok(()),
                Ok(_) => {}
                Err(error) if error.is_transient() => {
                    tracing::warn!(%error, "failed to check a latch; retrying");
                }
                Err(error) => return Err(error),
            }
            listener.wait(random::between(Duration::from_secs(1), Duration::from_secs(5))).await;
        }
    }

    fn key(&self) -> String {
        self.kit.names().key("latch", &self.name)
    }
}
