//! Unique ids, reserved in ranges.
//!
//! An id is a microsecond of the server's clock. A range begins after the previous one, and not
//! before the present. It is handed out only when the clock has passed its end. So a server that
//! has lost the counter, or a promoted replica that lacks the last range, still begins after every
//! id in use. That holds unless its clock is behind by more than the duration of the outage.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::link::RetryPolicy;
use crate::script::{self, Call, parse};

/// Number of ids that [`Ids::next`] reserves at a time.
const BLOCK: u32 = 1000;

/// Maximum number of ids per reservation. Each id uses a microsecond of the clock, so this is one
/// second.
const RANGE_MAX: u32 = 1_000_000;

/// Time limit of a reservation, including retries, as a multiple of the reply timeout.
const TIMEOUT_FACTOR: u32 = 5;

/// A source of ids that are unique across all processes, up to a million a second. They grow with
/// time, have gaps, and stay below 2^53, so JavaScript holds them exactly. Clones share one range.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let ids = kit.ids("order");
/// let first = ids.next().await?;
///
/// assert!(ids.next().await? > first);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Ids {
    kit: Kit,
    key: String,
    block: Arc<Mutex<Range<u64>>>,
}

impl Kit {
    /// Returns a source of unique ids. Sources with different names may give the same ids.
    pub fn ids(&self, name: impl Into<String>) -> Ids {
        Ids { kit: self.clone(), key: self.names().key("ids", &name.into()), block: Arc::default() }
    }
}

impl Ids {
    /// Returns an id. One call in a thousand asks the server.
    ///
    /// # Errors
    /// [`Error::Server`] if the server refuses the command, or does not answer in time.
    pub async fn next(&self) -> Result<u64> {
        // The time of a call includes its wait for another call's reservation.
        let retry_policy = self.kit.retry_policy(TIMEOUT_FACTOR);
        let mut block = self.block.lock().await;
        loop {
            if let Some(id) = block.next() {
                return Ok(id);
            }
            *block = self.reserve_within(BLOCK, retry_policy).await?;
        }
    }

    /// Reserves `count` consecutive ids, which takes a microsecond for each.
    ///
    /// # Errors
    /// [`Error::Misuse`] for more than a million.
    pub async fn reserve(&self, count: u32) -> Result<Range<u64>> {
        if count > RANGE_MAX {
            return Err(Error::Misuse("a range has at most a million ids"));
        }
        self.reserve_within(count, self.kit.retry_policy(TIMEOUT_FACTOR)).await
    }

    async fn reserve_within(&self, count: u32, retry_policy: RetryPolicy) -> Result<Range<u64>> {
        let call = Call::new(&script::IDS_RESERVE).key(&self.key).arg(count).arg(RANGE_MAX);
        let (reply, _) = self.kit.shared.urgent.run(&call, retry_policy).await?;
        let (first, ahead_us): (u64, u64) = parse(reply)?;
        sleep(Duration::from_micros(ahead_us)).await;
        Ok(first..first + u64::from(count))
    }
}
