//! The few things that a handler asks of the server around it.

use ochre_base::clock::Ticks;
use ochre_base::compat::Predecessor;

use crate::module::{Module, Service};
use crate::parts::{Scope, Topology};

/// The server as a handler sees it. Called under shard locks, so an implementation takes leaf locks
/// only. The defaults are those of a server without subscribers, for tests.
pub trait Server: Sync {
    /// The number of the newest subscription to a channel or pattern; 0 if there is none.
    fn newest_subscription(&self) -> u64 {
        0
    }

    /// The built-in modules, such as JSON and search.
    fn modules(&self) -> &'static [&'static Module] {
        &[]
    }

    /// The services of the built-in modules.
    fn services(&self) -> &[Box<dyn Service>] {
        &[]
    }

    /// A reading of the monotonic clock in nanoseconds, for time limits within a command.
    fn ticks_ns(&self) -> Ticks {
        Ticks::ZERO
    }

    /// Whether the building of derived data, such as an index, has the memory to go on.
    fn may_build(&self) -> bool {
        true
    }

    /// Reports that all databases were flushed.
    fn flushed_all(&self) {}

    /// Logs a message for the operator about a client's input.
    fn report(&self, _text: &str) {}

    /// Whether payloads of unknown RDB versions are refused (`rdb-version-check strict`).
    fn refuses_unknown_versions(&self) -> bool {
        false
    }

    /// Whether payload checksums are ignored (DEBUG SET-SKIP-CHECKSUM-VALIDATION).
    fn skips_checksums(&self) -> bool {
        false
    }

    /// The server whose data was loaded.
    fn predecessor(&self) -> Predecessor {
        Predecessor::default()
    }

    /// Whether the server is a node of a cluster.
    fn is_in_cluster(&self) -> bool {
        false
    }

    /// Logs the services' definitions again soon, for replicas of another family.
    fn repeat_definitions(&self) {}

    /// The nodes of the cluster; empty outside one.
    fn topology(&self) -> Topology {
        Topology::default()
    }

    /// Whether no other node can have keys of `scope`.
    fn has_all_keys(&self, _scope: Scope) -> bool {
        true
    }

    /// Whether the eviction policy may take this key, which is not blessed.
    fn may_evict(&self, _name: &[u8], _has_ttl: bool) -> bool {
        false
    }

    /// Records the name of a command that reads cold values with its locks held.
    fn note_read_in_place(&self, _reader: &str) {}

    /// Whether a key belongs to a running slot import. Expiry and eviction skip such a key.
    fn is_importing(&self, _name: &[u8]) -> bool {
        false
    }
}

impl Server for () {}
