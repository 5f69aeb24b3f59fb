//! The owner of the data set's replication history: its lineage, and what this process has loaded.
//!
//! Only [`crate::actions::history`] changes it. Each change of the ID starts a new *epoch*. Replicas
//! of an older epoch are disconnected, and learn the new ID when they return.
//!
//! Lock: after the shards and the AOF, before the log.

use std::sync::atomic::{AtomicU64, Ordering};

use ochre_base::clock::{AtomicTime, SteadyTime};
use ochre_os::sync::Mutex;
use ochre_replication::lineage::{Lineage, Point};

/// The replication history of the data set.
#[derive(Debug)]
pub struct History {
    pub(crate) descent: Mutex<Descent>,
    pub(crate) epoch: AtomicU64,
    /// The steady millisecond until which this primary waits for a replica to take over. It is 0 if
    /// it has never waited.
    pub(crate) yields_until_ms: AtomicTime<SteadyTime>,
    /// The bytes that this process has logged to delete expired data that no client has touched.
    pub(crate) expiry_bytes: AtomicU64,
    /// The newest copy of data that a full synchronization has replaced.
    pub(crate) set_aside: Mutex<Option<SafetyCopyFile>>,
}

#[derive(Debug)]
pub(crate) struct Descent {
    /// The data set's replication IDs and offsets, as of their last update.
    pub(crate) lineage: Lineage,
    /// The server's change counter at the last update of `lineage`. It matters only while the
    /// replication log is off.
    pub(crate) changes: u64,
    /// Set while the server has been a primary since startup.
    pub(crate) start: Option<Start>,
}

/// The state of a primary at startup, when it may have lost writes.
#[derive(Debug)]
pub(crate) struct Start {
    /// The replication IDs and offsets of the data loaded at startup.
    pub(crate) loaded: Lineage,
    /// The replication offset of the loaded data.
    pub(crate) offset: u64,
    /// The end of the load.
    pub(crate) at_ms: SteadyTime,
    /// The highest replication offset of the loaded data, or of any replica that was found not to
    /// be ahead.
    pub(crate) cleared_offset: u64,
    /// The [`Lineage::volume`] at which the primary began to wait for a failover, if it has.
    pub(crate) yielded_volume: Option<u64>,
    /// The steady millisecond at which a replica last came with writes that the loaded data lacks.
    pub(crate) found_lacking_ms: Option<SteadyTime>,
}

/// A file with the data that a full synchronization has replaced.
#[derive(Debug, Clone)]
pub(crate) struct SafetyCopyFile {
    pub(crate) file: String,
    /// The number of keys that the server had when it noted the copy.
    pub(crate) keys: usize,
    /// The time of the copy, in Unix seconds.
    pub(crate) unix_s: i64,
}

impl History {
    /// The history of an empty data set.
    pub(crate) fn new(id: String) -> Self {
        let descent = Descent { lineage: Lineage::at(id, Point::EMPTY), changes: 0, start: None };
        Self {
            descent: Mutex::new(descent),
            epoch: AtomicU64::new(0),
            yields_until_ms: AtomicTime::default(),
            expiry_bytes: AtomicU64::new(0),
            set_aside: Mutex::default(),
        }
    }

    /// The replication ID.
    pub fn id(&self) -> String {
        self.descent.lock().lineage.current.id.clone()
    }

    /// The current epoch. Replicas of an older one must be disconnected.
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }
}
