//! Work that must not be repeated, such as a payment.
//!
//! A lock admits one attempt per id at a time. The attempt records its start before the work and
//! its result after it. A start without a result means that the process died, or that the call was
//! cancelled. The work may then have had its effect, so it is not repeated unless the caller says so.

use std::future::Future;
use std::time::Duration;

use crate::cache::Value;
use crate::clock::{LONGEST, millis};
use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::link::RetryPolicy;
use crate::random::request_id;
use crate::script::{self, Call, parse};

/// Time limit of a command, including retries, as a multiple of the reply timeout.
const TIMEOUT_FACTOR: u32 = 5;

/// Time for which a background task keeps trying to store an attempt's outcome.
const REPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs work at most once per id, across all processes, and remembers its result.
///
/// The record is lost with the server's data, and a failover may lose the latest records. Where the
/// other system accepts an idempotency key, pass it the id as well.
///
/// # Examples
/// ```
/// use ochre_kit::BoxError;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let payments = kit.once("payment");
/// let charge = |receipt: u64| async move { Ok::<_, BoxError>(receipt) };
///
/// assert_eq!(payments.run("order 42", || charge(1)).await??, 1);
/// // The second call returns the stored result.
/// assert_eq!(payments.run("order 42", || charge(2)).await??, 1);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Once {
    kit: Kit,
    name: String,
    keep: Duration,
    repeats_interrupted: bool,
}

impl Kit {
    /// Returns a handle to the work of this name, such as `payment`.
    pub fn once(&self, name: impl Into<String>) -> Once {
        let keep = Duration::from_secs(24 * 3600);
        Once { kit: self.clone(), name: name.into(), keep, repeats_interrupted: false }
    }
}

impl Once {
    /// Sets the time for which an id and its result are remembered. Default: a day.
    #[must_use]
    pub fn keep(self, time: Duration) -> Once {
        Once { keep: time.min(LONGEST), ..self }
    }

    /// Runs the work again after an interrupted attempt. Use this when the work can be repeated
    /// safely, or when you have checked that the attempt had no effect.
    #[must_use]
    pub fn repeat_interrupted(self) -> Once {
        Once { repeats_interrupted: true, ..self }
    }

    /// Runs `work` unless it has already succeeded for `id`. Returns its result, or the remembered
    /// one. An `Err` of the work must mean that it had no effect: the next call runs it again.
    ///
    /// # Errors
    /// The work has not run after any error of the outer result: [`Error::Interrupted`] if an
    /// earlier attempt has no known end; [`Error::Timeout`] if another attempt runs for more than a
    /// minute; [`Error::Codec`] if the remembered result is no `T`.
    pub async fn run<T: Value, E, F: Future<Output = Result<T, E>>>(
        &self,
        id: impl std::fmt::Display,
        work: impl FnOnce() -> F,
    ) -> Result<Result<T, E>> {
        // The first colon that is not escaped ends the name.
        let name = format!("{}:{id}", self.name.replace('\\', "\\\\").replace(':', "\\:"));
        let kit = &self.kit;
        let key = self.kit.names().key("once", &name);

        let read = redis::cmd("GET").arg(&key).take();
        let record: Vec<u8> =
            parse(kit.shared.urgent.command(&key, read, kit.retry_policy(TIMEOUT_FACTOR)).await?)?;
        if let Some(result) = result_of(&record) {
            return result.map(Ok);
        }

        let guard = kit.lock(format!("ochre:attempt:{name}")).acquire().await?;
        // Dropping the attempt removes its record, until the work begins.
        let mut attempt = Attempt { once: self, key, id: request_id(), is_harmless: true };
        let call = Call::new(&script::ONCE_BEGIN).key(&attempt.key).arg(&attempt.id);
        let call = call.arg(millis(self.keep)).arg(self.repeats_interrupted);
        let (record, _) = kit.shared.urgent.run(&call, kit.retry_policy(TIMEOUT_FACTOR)).await?;
        attempt.is_harmless = false;

        let record: Vec<u8> = parse(record)?;
        if record.strip_prefix(b"?") != Some(attempt.id.as_bytes()) {
            let interrupted = || Err(Error::Interrupted { key: attempt.key.clone() });
            return result_of(&record).unwrap_or_else(interrupted).map(Ok);
        }

        // The work goes on if the lock is lost: the record keeps other attempts out.
        let result = work().await;
        let json = result.as_ref().map_or(Ok(Vec::new()), serde_json::to_vec);
        match json {
            // The report continues in the background. Until it arrives, the attempt counts as interrupted.
            Ok(json) => drop(
                tokio::time::timeout(TIMEOUT_FACTOR * kit.reply_timeout(), attempt.report(json))
                    .await,
            ),
            Err(error) => {
                tracing::error!(%error, name, "failed to encode a result; the attempt counts as interrupted");
            }
        }

        drop(guard);
        Ok(result)
    }
}

/// The result in a record, if the work is done.
fn result_of<T: Value>(record: &[u8]) -> Option<Result<T>> {
    let json = record.strip_prefix(b"=")?;
    Some(serde_json::from_slice(json).map_err(|error| Error::Codec(error.into())))
}

struct Attempt<'a> {
    once: &'a Once,
    key: String,
    id: String,
    /// Whether the record may exist although the work has not begun.
    is_harmless: bool,
}

impl Attempt<'_> {
    /// Stores the result, or removes the record if `json` is empty.
    fn report(&self, json: Vec<u8>) -> tokio::task::JoinHandle<()> {
        let call = Call::new(&script::ONCE_END).key(&self.key).arg(&self.id);
        let kit = self.once.kit.clone();
        let call = call.arg(millis(self.once.keep)).arg(json);
        self.once.kit.spawn(async move {
            if let Err(error) = kit.shared.urgent.run(&call, RetryPolicy::in_background(REPORT_TIMEOUT)).await {
                tracing::error!(%error, "failed to record the end of an attempt; it counts as interrupted");
            }
        })
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        // The record of a repeated attempt stands for the interrupted one, too.
        if self.is_harmless && !self.once.repeats_interrupted {
            self.report(Vec::new());
        }
    }
}
