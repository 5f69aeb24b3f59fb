//! Latches: waiting until other tasks or processes are done.

use std::time::Duration;

use redis::Value;
use tokio::time::{sleep, timeout};

use crate::error::Result;
use crate::kit::{Kit, channel};
use crate::lock::millis;
use crate::script::{self, Call, key, request_id};

/// TTL of a latch after its last count-down.
const KEPT: Duration = Duration::from_secs(24 * 3600);

/// Timeout for a latch command, including retries.
const PATIENCE: Duration = Duration::from_secs(5);

/// A countdown latch shared by all processes. Once open, it stays open for a day.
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
    pub async fn count_down(&self) -> Result<()> {
        self.missing(&request_id()).await?;
        Ok(())
    }

    /// Waits until the latch is open.
    pub async fn wait(&self) -> Result<()> {
        let listener = self.kit.shared.hub.listen(&channel(&self.name), &request_id());
        // Without a subscription the latch is found open at a later check.
        drop(timeout(PATIENCE, listener.ready()).await);
        while self.missing("").await? > 0 {
            tokio::select! {
                () = listener.woken() => {}
                () = sleep(Duration::from_millis(fastrand::u64(1000..5000))) => {}
            }
        }
        Ok(())
    }

    async fn missing(&self, id: &str) -> Result<i64> {
        let call = Call::new(&script::LATCH).key(key("ochre:latch", &self.name));
        let call = call.arg(id).arg(self.count).arg(millis(KEPT));
        let call = call.arg(channel(&self.name)).arg(self.kit.publish());
        let (reply, _) = self.kit.shared.urgent.run(&call, PATIENCE).await?;
        Ok(if let Value::Int(missing) = reply { missing } else { 0 })
    }
}
