//! The crate's errors, and which of them are worth a retry.

use std::sync::Arc;

/// An error of any type, as loaders and handlers return it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A result whose error type defaults to [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error type of this crate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The lock did not become free, or the server did not answer, in time.
    #[error("timed out")]
    Timeout,
    /// The lock's lease ended before the lock was released. Another holder may have had it: roll back.
    #[error("the lock was lost")]
    Lost,
    /// Too few servers or replicas confirmed the lock.
    #[error("only {granted} of {of} servers granted the lock")]
    NoQuorum {
        /// Number of servers that granted the lock.
        granted: usize,
        /// Number of servers asked.
        of: usize,
    },
    /// The server refused the command, or cannot be reached.
    #[error(transparent)]
    Server(#[from] redis::RedisError),
    /// The cache's source failed, and no older value was left to serve.
    #[error("the cache's source failed: {0}")]
    Load(Arc<dyn std::error::Error + Send + Sync>),
    /// A value could not be encoded or decoded.
    #[error("cannot encode or decode a value: {0}")]
    Codec(#[source] BoxError),
    /// The call conflicts with the object's configuration.
    #[error("{0}")]
    Misuse(&'static str),
}

/// Whether an error is transient, such as a disconnect, a timeout, or a server that is loading or
/// changing roles.
pub(crate) fn is_passing(error: &redis::RedisError) -> bool {
    use redis::{ErrorKind, ServerErrorKind as Kind};
    if error.is_io_error() || error.is_timeout() || error.is_connection_dropped() {
        return true;
    }
    match error.kind() {
        ErrorKind::ClusterConnectionNotFound | ErrorKind::MasterNameNotFoundBySentinel => true,
        ErrorKind::Server(kind) => matches!(
            kind,
            Kind::BusyLoading
                | Kind::ClusterDown
                | Kind::MasterDown
                | Kind::ReadOnly
                | Kind::TryAgain
        ),
        // Another client's script runs for too long.
        _ => error.code() == Some("BUSY"),
    }
}

/// Whether the error requires a new connection.
pub(crate) fn wants_reconnect(error: &redis::RedisError) -> bool {
    error.is_connection_dropped()
        || (error.is_io_error() && !error.is_timeout())
        || error.kind() == redis::ErrorKind::Server(redis::ServerErrorKind::ReadOnly)
}
