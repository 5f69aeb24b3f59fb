//! Change notification: keyspace events and client-side caching.
//!
//! A writer reports each change under the key's shard lock, through a [`Listener`] that the engine
//! implements. Without subscribers this costs one load and one test ([`Interest`]), and without
//! tracking clients one empty-map check.
//!
//! A reader's registration and a writer's invalidation of one key take place under the same lock, so
//! that no reader keeps a stale value: either the read came after the write, or the write finds the
//! registration.

use crate::shard::DbIndex;

/// The classes of keyspace events, by their letters in notify-keyspace-events. The value is the
/// class's bit there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Class {
    /// `g`: type-independent commands.
    Generic = 1 << 2,
    /// `$`: string commands.
    String = 1 << 3,
    /// `l`: list commands.
    List = 1 << 4,
    /// `s`: set commands.
    Set = 1 << 5,
    /// `h`: hash commands.
    Hash = 1 << 6,
    /// `z`: sorted set commands.
    Zset = 1 << 7,
    /// `x`: a key expired.
    Expired = 1 << 8,
    /// `e`: a key was evicted.
    Evicted = 1 << 9,
    /// `t`: stream commands.
    Stream = 1 << 10,
    /// `m`: a lookup missed.
    KeyMiss = 1 << 11,
    /// `d`: types that Redis implements as modules.
    Module = 1 << 13,
    /// `n`: a key was created.
    New = 1 << 14,
}

/// The enabled notifications: [`Class`] bits, plus one for broadcast tracking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interest(pub u32);

impl Interest {
    /// The `S`, `T`, `I` and `V` bits of `notify-keyspace-events`: events that list the affected
    /// subkeys.
    pub const PARTS: u32 = 0b1111 << 16;
    /// The bits of all classes.
    const CLASSES: u32 = 0b0110_1111_1111_1100;
    /// The bit for broadcast (prefix) tracking, which needs every change.
    pub const PREFIXES: u32 = 1 << 31;

    /// Whether all notifications are disabled.
    #[inline]
    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Whether events of a class are enabled.
    #[inline]
    pub fn has(self, class: Class) -> bool {
        self.0 & class as u32 != 0
    }

    /// Whether subkey events are enabled for a class. As in the documented example, naming no class
    /// enables all.
    #[inline]
    pub fn has_parts(self, class: Class) -> bool {
        self.0 & Self::PARTS != 0 && (self.has(class) || self.0 & Self::CLASSES == 0)
    }

    /// Whether broadcast tracking is active, which needs every changed key.
    #[inline]
    pub fn has_prefixes(self) -> bool {
        self.0 & Self::PREFIXES != 0
    }
}

/// A tracking client that has read a key and may have cached it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reader {
    /// The client's event loop.
    pub event_loop: u16,
    /// The client ID.
    pub client: u64,
    /// NOLOOP: skip invalidations caused by the client's own writes.
    pub noloop: bool,
}

/// Receives keyspace changes. Called under a shard's lock: an implementation may take the registry
/// of channels and mailboxes, which come after shards in the order of locks, and nothing else.
pub trait Listener: Sync {
    /// The currently enabled notifications.
    fn interest(&self) -> Interest;

    /// Reports an event of an enabled class.
    fn event(&self, class: Class, event: &'static str, db: DbIndex, key: &[u8]);

    /// Reports an event with its affected subkeys, such as hash fields. `parts` is not empty.
    fn parts(&self, event: &'static str, db: DbIndex, key: &[u8], parts: &[&[u8]]);

    /// Invalidates a key for these clients, which are already unregistered. `writer` is the client
    /// that changed it, 0 for the server.
    fn stale(&self, key: &[u8], readers: &[Reader], writer: u64);

    /// Reports changed keys to clients that use broadcast (prefix) tracking.
    fn changed_keys(&self, keys: &[Vec<u8>], writer: u64);

    /// Reports that all databases were flushed.
    fn flushed_all(&self) {}

    /// Logs a message for the operator about a client's input.
    fn report(&self, _text: &str) {}

    /// Whether payload checksums are ignored (DEBUG SET-SKIP-CHECKSUM-VALIDATION).
    fn skips_checksums(&self) -> bool {
        false
    }

    /// Whether a key belongs to a running slot import. Expiry and eviction skip such a key.
    fn is_importing(&self, _name: &[u8]) -> bool {
        false
    }
}

/// A listener that ignores everything, for tests.
#[derive(Debug)]
pub struct Silent;

impl Listener for Silent {
    fn interest(&self) -> Interest {
        Interest::default()
    }

    fn event(&self, _: Class, _: &'static str, _: DbIndex, _: &[u8]) {}

    fn parts(&self, _: &'static str, _: DbIndex, _: &[u8], _: &[&[u8]]) {}

    fn stale(&self, _: &[u8], _: &[Reader], _: u64) {}

    fn changed_keys(&self, _: &[Vec<u8>], _: u64) {}
}
