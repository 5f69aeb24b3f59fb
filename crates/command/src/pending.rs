//! The effects of the running command that others cannot see yet.
//!
//! A handler only adds to them. The engine releases all of them together when the command, script or
//! transaction commits, while it still holds its locks (G4).

use std::sync::Arc;

use ochre_base::rng::Rng;
use ochre_keyspace::cold::{Fetch, ReadError, Stub};
use ochre_keyspace::curve::Observer;
use ochre_keyspace::db::TextBuffer;
use ochre_keyspace::evict::adaptive::Learner;
use ochre_keyspace::log::Effects;
use ochre_keyspace::notify::Reader;
use ochre_keyspace::record::RecordBytes;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::request::LargeArgument;

/// Counters that commands update and the event loop collects.
#[derive(Debug, Default, Clone, Copy)]
pub struct Counts {
    /// Number of lookups that found their key.
    pub hits: u64,
    /// Number of lookups that did not find their key.
    pub misses: u64,
    /// Number of keys deleted because they had expired.
    pub expired: u64,
    /// Keys that were evicted because their cold values could not be read.
    pub evicted: u64,
    /// Number of hash fields found expired.
    pub expired_fields: u64,
    /// Number of changes made to the dataset.
    pub dirty: u64,
}

/// The command that has flushed: one database or all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flush {
    /// FLUSHDB.
    Db,
    /// FLUSHALL.
    All,
}

/// The keys that DEL, UNLINK and flushes have removed since the last commit.
#[derive(Debug, Default)]
pub struct Deleted {
    /// Number of keys. The other fields mean nothing while it is 0.
    pub keys: u64,
    /// Heap bytes of the large values that DEL and UNLINK have removed.
    pub bytes: u64,
    /// The database of the flush, or else of the first key.
    pub db: DbIndex,
    /// The flush that has run, if any. FLUSHALL takes precedence over FLUSHDB.
    pub flush: Option<Flush>,
    /// Set if RM has removed keys.
    pub walk: Option<Walk>,
    /// The start of the first key's name.
    pub example: Vec<u8>,
}

/// The place of a call of RM in its walk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Walk {
    /// The call is the first that removes a key.
    Begins,
    /// An earlier call has removed one.
    GoesOn,
}

impl Deleted {
    /// Maximum bytes of [`Deleted::example`] that are shown. One more byte is stored, to detect
    /// truncation.
    pub const EXAMPLE_MAX: usize = 64;

    /// Counts a key that DEL or UNLINK has removed.
    #[inline]
    pub fn add_key(&mut self, db: DbIndex, name: &[u8], bytes: usize) {
        if self.keys == 0 {
            self.bytes = 0;
            self.db = db;
            self.flush = None;
            self.walk = None;
            self.example.clear();
            self.example.extend_from_slice(&name[..name.len().min(Self::EXAMPLE_MAX + 1)]);
        }
        self.keys += 1;
        self.bytes += bytes as u64;
    }

    /// Counts the keys that a flush has removed.
    pub fn add_flush(&mut self, db: DbIndex, flush: Flush, keys: u64) {
        if keys > 0 {
            // While no key is counted, `self.flush` is left over from an earlier command.
            let earlier = if self.keys > 0 { self.flush } else { None };
            self.flush = earlier.max(Some(flush));
            self.walk = None;
            self.db = db;
            self.keys += keys;
        }
    }
}

/// A message for subscribers or monitors, which is sent when its command commits.
#[derive(Debug)]
pub enum Notice {
    /// A keyspace event.
    Event {
        /// The event's name, such as `del`.
        event: &'static str,
        /// The key's database.
        db: DbIndex,
        /// The key's name.
        key: Box<[u8]>,
        /// The affected subkeys, such as hash fields. Empty for an event about the whole key.
        subkeys: Box<[Box<[u8]>]>,
    },
    /// A message of PUBLISH or SPUBLISH.
    Published {
        /// The channel is a shard channel.
        is_sharded: bool,
        /// The channel's name.
        channel: Box<[u8]>,
        /// The message.
        payload: Box<[u8]>,
    },
    /// An encoded line for clients in MONITOR mode.
    Monitor(Arc<[u8]>),
}

/// The pushes that a command causes.
#[derive(Debug, Default)]
pub struct Pushes {
    /// Notices in order, each with the number of the newest subscription that gets it.
    pub notices: Vec<(u64, Notice)>,
    /// The sequence number of the newest subscription when the command queued its first message; 0
    /// if there was none. Later subscribers get none of the command's messages, rather than some.
    pub horizon: Option<u64>,
    /// Bytes of the published messages and MONITOR lines.
    pub bytes: usize,
    /// Changed keys to invalidate, each with its tracking clients.
    pub stale: Vec<(Vec<u8>, Vec<Reader>)>,
    /// Keys that the command changed, collected only while broadcast tracking is active.
    pub changed_keys: Vec<(Vec<u8>, DbIndex)>,
    /// Keys that expired or were evicted, collected only while broadcast tracking is active. NOLOOP
    /// does not hide them.
    pub removed_keys: Vec<(Vec<u8>, DbIndex)>,
    /// Whether at least one database was flushed or swapped, which makes all client-side caches stale.
    pub flushed: bool,
}

/// Effects, notifications and counters that one thread's commands accumulate.
#[derive(Debug)]
pub struct PendingEffects {
    /// The commands to log.
    pub effects: Effects,
    /// Changed keys that have blocked clients.
    pub ready: Vec<(DbIndex, Vec<u8>)>,
    /// Messages and invalidations; `None` if there are none, as for most commands.
    pub pushes: Option<Box<Pushes>>,
    /// Expired keys that SCAN has met without their locks. The engine deletes them afterwards.
    pub seen_expired: Vec<Vec<u8>>,
    /// Statistics for the event loop to collect.
    pub counts: Counts,
    /// The deletions, which the commit may record as a mass deletion.
    pub deleted: Deleted,
    /// A key was created since the last commit.
    pub has_created: bool,
    /// A command has deleted a key since the last commit.
    pub has_deleted: bool,
    /// Random number generator for sampling.
    pub rng: Rng,
    /// The original form of the compressed hash that a handler is reading.
    pub(crate) decompressed: TextBuffer,
    /// The hits and removals that adaptive eviction has yet to learn from.
    pub(crate) learner: Learner,
    /// The uses of keys that the miss-ratio curve has yet to see.
    pub observer: Observer,
    /// All databases were flushed; the RDB file must be updated before the reply.
    pub flushed_all: bool,
    /// ID of the client that runs the commands; 0 for the server.
    pub writer: u64,
    /// The running command may write.
    pub writes: bool,
    /// On a replica, the running command or transaction as received from the primary. Logged
    /// instead of its effects.
    pub raw: RecordBytes,
    /// The log offset after the last record; 0 if not yet recorded.
    pub logged_to: u64,
    /// The size of the last record, for slot statistics.
    pub logged_bytes: usize,
    /// The argument of the running command that has an allocation of its own, if any.
    pub large_argument: Option<LargeArgument>,
    /// The cold values that were read for the running client.
    pub fetches: Vec<Fetch>,
    /// A cold value has been read in place since the start of the last script.
    pub has_read_in_place: bool,
    /// The number of keys in the selected database, for a command that got it instead of all locks.
    pub key_count: usize,
    /// The running command's role in a cluster.
    pub role: crate::parts::Role,
    /// The index in `effects` at which the running command began to supply or suppress its own
    /// effects. `None` if it is logged verbatim.
    pub(crate) own_effects: Option<usize>,
}

impl PendingEffects {
    /// Creates empty state and seeds its random number generator.
    pub fn new(seed: u64) -> Self {
        Self {
            effects: Effects::default(),
            ready: Vec::new(),
            pushes: None,
            seen_expired: Vec::new(),
            large_argument: None,
            fetches: Vec::new(),
            has_read_in_place: false,
            key_count: 0,
            flushed_all: false,
            writer: 0,
            writes: false,
            raw: RecordBytes::default(),
            logged_to: 0,
            logged_bytes: 0,
            counts: Counts::default(),
            deleted: Deleted::default(),
            has_created: false,
            has_deleted: false,
            rng: Rng::new(seed),
            decompressed: TextBuffer::default(),
            learner: Learner::default(),
            observer: Observer::default(),
            role: Default::default(),
            own_effects: None,
        }
    }

    /// The value that has been read for a stub, if there is one.
    pub fn fetched(&self, stub: Stub) -> Option<Result<Arc<Vec<u8>>, ReadError>> {
        self.fetches.iter().rev().find_map(|fetch| fetch.get(stub))
    }

    /// The command's pushes, to add to them.
    pub fn pushes(&mut self) -> &mut Pushes {
        self.pushes.get_or_insert_default()
    }

    /// Forgets everything that the command would have committed.
    pub fn discard(&mut self) {
        self.effects.clear();
        self.ready.clear();
        self.raw.clear();
        self.deleted.keys = 0;
        self.pushes = None;
    }

    /// Marks a key as ready for blocked clients. Deduplicates, because a script may change it
    /// millions of times.
    pub(crate) fn note_ready(&mut self, db: DbIndex, name: &[u8]) {
        if !self.ready.iter().rev().any(|(at, other)| *at == db && *other == name) {
            self.ready.push((db, name.to_vec()));
        }
    }
}
