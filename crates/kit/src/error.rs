//! The crate's errors, and which of them are worth a retry.

use std::io;
use std::sync::Arc;

use redis::{ErrorKind, RedisError, Value};

/// An error of any type, as loaders and handlers return it.
///
/// # Examples
/// ```
/// use ochre_kit::BoxError;
///
/// fn quantity(text: &str) -> Result<u32, BoxError> {
///     Ok(text.parse()?)
/// }
///
/// assert!(quantity("many").is_err());
/// ```
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A result whose error type defaults to [`Error`].
///
/// # Examples
/// ```
/// use ochre_kit::Kit;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// async fn invoice_number(kit: &Kit) -> ochre_kit::Result<String> {
///     Ok(format!("INV-{}", kit.ids("invoice").next().await?))
/// }
///
/// assert!(invoice_number(&kit).await?.starts_with("INV-"));
/// # Ok(()) }
/// ```
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error type of this crate. A call that fails has changed nothing, unless
/// [`is_outcome_unknown`](Error::is_outcome_unknown) is true.
///
/// # Examples
/// ```
/// use ochre_kit::Error;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let error = kit.semaphore("printers", 0).acquire().await.unwrap_err();
///
/// assert!(matches!(error, Error::Misuse(_)));
/// assert!(!error.is_transient());
/// # Ok(()) }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another holder had the lock for the whole [waiting time](crate::Lock::wait). The kit logs
    /// the lock's name.
    #[error("another holder had the lock for the whole waiting time")]
    Timeout,
    /// The lease ended before the lock or job was given back. Another holder may have had it: roll
    /// back. The kit logs its name.
    #[error("the lock was lost")]
    Lost,
    /// Too few servers or replicas acknowledged the lock. The kit logs each server's failure.
    #[error("only {granted} of {of} servers granted the lock")]
    NoQuorum {
        /// Number of servers that granted the lock.
        granted: usize,
        /// Number of servers asked.
        of: usize,
    },
    /// The server refused the command, cannot be reached, or did not answer in time. The text names
    /// the key and the server's address.
    #[error(transparent)]
    Server(#[from] RedisError),
    /// The cache's source failed, and no older value was left to serve.
    #[error("the cache's source failed: {0}")]
    Load(Arc<dyn std::error::Error + Send + Sync>),
    /// A value could not be encoded or decoded.
    #[error("cannot encode or decode a value: {0}")]
    Codec(#[source] BoxError),
    /// An earlier call of [`Once::run`](crate::Once::run) began the work and did not report its end.
    #[error("an earlier attempt at {key:?} was interrupted; {OUTCOME_UNKNOWN}")]
    Interrupted {
        /// The key that records the attempt. It contains the name and the id.
        key: String,
    },
    /// The call conflicts with the object's configuration.
    #[error("{0}")]
    Misuse(&'static str),
}

/// The suffix of every error message after which the call may have taken effect.
const OUTCOME_UNKNOWN: &str = "the outcome is unknown";

impl Error {
    /// Whether the call may have taken effect although it failed, because a reply never came.
    pub fn is_outcome_unknown(&self) -> bool {
        // The public variant holds a `RedisError`, which has no room for a flag but its text.
        matches!(self, Error::Server(_) | Error::Interrupted { .. })
            && self.to_string().ends_with(OUTCOME_UNKNOWN)
    }

    /// Whether the same call can succeed later without a change of the program or its rights: after
    /// a restart or a failover, or when the server has memory again.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Server(error) => recovery(error) != Recovery::Never,
            Error::Timeout | Error::Lost | Error::NoQuorum { .. } | Error::Load(_) => true,
            Error::Codec(_) | Error::Interrupted { .. } | Error::Misuse(_) => false,
        }
    }

    /// The error of a call whose background task is gone.
    pub(crate) fn runtime_ended() -> Error {
        let text = format!("the kit's tokio runtime has shut down; {OUTCOME_UNKNOWN}");
        RedisError::from((ErrorKind::Client, "cannot reach the server", text)).into()
    }
}

/// The time after which a failed command may succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(crate) enum Recovery {
    /// The command may succeed within seconds. The call retries it until its deadline.
    Soon,
    /// The command may succeed later, but not within the call's deadline. Workers and other
    /// background tasks retry it.
    Later,
    /// The command can succeed only after a change of the program, its data or its permissions.
    Never,
}

/// Classifies an error. An unknown code counts as transient, so that it ends no worker.
pub(crate) fn recovery(error: &RedisError) -> Recovery {
    let detail = error.detail().unwrap_or_default();
    match (error.code(), error.kind()) {
        (Some("LOADING" | "BUSY" | "TRYAGAIN" | "CLUSTERDOWN" | "MASTERDOWN"), _)
        | (Some("READONLY" | "NOREPLICAS" | "MOVED" | "ASK" | "REDIRECT"), _)
        | (Some("UNBLOCKED" | "NOSCRIPT"), _) => Recovery::Soon,
        (Some("NOPERM" | "NOAUTH" | "WRONGPASS" | "DENIED" | "NOPROTO"), _)
        | (Some("WRONGTYPE" | "CROSSSLOT"), _) => Recovery::Never,
        (Some("ERR"), _) if TRANSIENT_TEXTS.iter().any(|text| detail.contains(text)) => {
            Recovery::Soon
        }
        (Some("ERR"), _) => Recovery::Never,
        // OOM, MISCONF, and the codes of proxies and hosted servers.
        (Some(_), _) => Recovery::Later,
        // A certificate that fails verification.
        (None, ErrorKind::Io) if io_kind(error) == Some(io::ErrorKind::InvalidData) => {
            Recovery::Never
        }
        (None, ErrorKind::Io | ErrorKind::MasterNameNotFoundBySentinel) => Recovery::Soon,
        (None, _) => Recovery::Never,
    }
}

/// Transient errors that have only the code ERR. `redis` gives that code to a refused SELECT, too.
const TRANSIENT_TEXTS: [&str; 6] = [
    "max number of clients",
    "Script killed",
    "non local key",
    "the cluster is down",
    "is busy running",
    "is loading",
];

fn io_kind(error: &RedisError) -> Option<io::ErrorKind> {
    let source = std::error::Error::source(error)?;
    let shared = source.downcast_ref::<Arc<dyn std::error::Error + Send + Sync>>();
    let inner = shared.map_or_else(|| source.downcast_ref(), |shared| shared.downcast_ref());
    inner.map(io::Error::kind)
}

/// Whether a script failed between its commands. A wrong type fails a script's first access.
pub(crate) fn is_from_inside_a_script(error: &RedisError) -> bool {
    error.code() != Some("WRONGTYPE")
        && error.detail().is_some_and(|detail| detail.contains("user_script"))
}

/// Appends `context` to an error's text, and says whether the command may have run. The error keeps
/// its kind and its code.
pub(crate) fn explain(error: &RedisError, context: &str, may_have_run: bool) -> Error {
    let outcome = if may_have_run { format!("; {OUTCOME_UNKNOWN}") } else { String::new() };
    if let (Some(code), Some(detail)) = (error.code(), error.detail()) {
        let line = format!("-{code} {detail} ({context}){outcome}\r\n");
        if let Ok(Value::ServerError(explained)) = redis::parse_redis_value(line.as_bytes()) {
            return RedisError::from(explained).into();
        }
    }
    let text = format!("{error} ({context}){outcome}");
    Error::Server(match error.kind() {
        ErrorKind::Io => {
            io::Error::new(io_kind(error).unwrap_or(io::ErrorKind::Other), text).into()
        }
        kind => (kind, "the request failed", text).into(),
    })
}

/// An error for a server that cannot be used at the moment.
pub(crate) fn unavailable(reason: &str) -> RedisError {
    io::Error::new(io::ErrorKind::NotConnected, reason).into()
}

/// An error for a server that is silent.
pub(crate) fn no_reply() -> RedisError {
    io::Error::new(io::ErrorKind::TimedOut, "the server did not answer in time").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> RedisError {
        let reply = redis::parse_redis_value(format!("-{line}\r\n").as_bytes());
        reply.unwrap().extract_error().unwrap_err()
    }

    #[test]
    fn adding_context_to_an_error_keeps_its_class() {
        let certificate = io::Error::new(io::ErrorKind::InvalidData, "unknown issuer");
        for (error, expected) in [
            (parsed("NOREPLICAS Not enough good replicas to write."), Recovery::Soon),
            (parsed("LOADING Redis is loading the dataset in memory"), Recovery::Soon),
            (parsed("ERR max number of clients reached"), Recovery::Soon),
            (no_reply(), Recovery::Soon),
            (unavailable("a failover is in progress"), Recovery::Soon),
            (parsed("OOM command not allowed when used memory > 'maxmemory'."), Recovery::Later),
            (parsed("MISCONF Errors writing to the AOF file"), Recovery::Later),
            (parsed("THROTTLED too many requests"), Recovery::Later),
            (parsed("NOPERM No permissions to access a key"), Recovery::Never),
            (parsed("ERR unknown command 'EVALSHA'"), Recovery::Never),
            (certificate.into(), Recovery::Never),
        ] {
            for may_have_run in [false, true] {
                let explained = explain(&error, "key \"mail\" on host:6379", may_have_run);
                assert_eq!(explained.is_outcome_unknown(), may_have_run, "{explained}");
                assert!(explained.to_string().contains("key \"mail\" on host:6379"));
                let Error::Server(explained) = explained else { panic!("{explained}") };
                assert_eq!((recovery(&explained), explained.kind()), (expected, error.kind()));
            }
        }
    }
}
