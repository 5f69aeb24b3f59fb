//! The errors of a replica's link to its primary.

use std::io;

use ochre_replication::link::Failure;

use crate::persist::load::RdbError;
use crate::process::reason;

/// The reason that the link to the primary has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("the primary changed or the server is shutting down")]
    Obsolete,
    #[error("this node knows a later term of its group")]
    Superseded,
    #[error("the primary sends neither data nor heartbeats")]
    Silent,
    #[error("writes were left out for lack of memory, so they are fetched again")]
    Gap,
    #[error("the file for the primary's stream in cold-dir has failed: {}", reason(.0))]
    Spool(#[source] io::Error),
    #[error("a write of the group has failed on this node")]
    Diverged,
    #[error("this node's ID in its group has changed")]
    NewId,
    #[error("the primary's snapshot is older than this node's data, or is of another group")]
    OlderSnapshot,
    #[error("{}", reason(.0))]
    Io(io::Error),
    #[error("the host name resolves to no address")]
    NoAddress,
    #[error("Error condition on socket for SYNC: {}", reason(.0))]
    Unreachable(io::Error),
    #[error("Error condition on socket for SYNC: TLS: {}", reason(.0))]
    Tls(io::Error),
    #[error("Error condition on socket for SYNC: TLS: handshake timed out")]
    TlsTimeout,
    #[error("closed by CLIENT KILL")]
    Killed,
    #[error("connection closed by the primary")]
    Closed,
    #[error("protocol error: expected RDB payload")]
    PayloadMissing,
    #[error("protocol error: RDB payload before +FULLRESYNC")]
    PayloadTooEarly,
    #[error("protocol error: data before the sync started")]
    DataTooEarly,
    #[error("protocol error in the replication stream")]
    BadStream,
    /// The payload is no RDB that this server can read. The old data stays.
    #[error("the primary's snapshot cannot be loaded: {0}")]
    NoSnapshot(RdbError),
    #[error("Failed trying to load the MASTER synchronization DB: {0}")]
    Unreadable(RdbError),
    #[error(
        "this server has writes that the primary lacks, and keeps them because their copy has failed. \
         Repair the disk, or drop them with CONFIG SET restart-protection no"
    )]
    NoSafetyCopy,
    /// The state machine of the protocol has ended the link.
    #[error("{0}")]
    Failed(Failure),
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        LinkError::Io(error)
    }
}

impl From<Failure> for LinkError {
    fn from(failure: Failure) -> Self {
        LinkError::Failed(failure)
    }
}
