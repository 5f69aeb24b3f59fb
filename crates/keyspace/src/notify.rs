//! Change notification: keyspace events and client-side caching.
//!
//! A writer collects its notifications while it runs, and the engine sends them when it commits.
//! Without subscribers this costs one load and one test ([`Interest`]), and without tracking clients
//! one empty-map check.
//!
//! A reader's registration and a writer's invalidation of one key take place under the same lock, so
//! that no reader keeps a stale value: either the read came after the write, or the write finds the
//! registration.

use ochre_base::recipient::Recipient;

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
    /// Array commands: `a`.
    Array = 1 << 12,
    /// `d`: types that Redis implements as modules.
    Module = 1 << 13,
    /// `n`: a key was created.
    New = 1 << 14,
    /// `o`: a key has got a value that does not derive from its old one.
    Overwritten = 1 << 20,
    /// `c`: that value has another type.
    TypeChanged = 1 << 21,
}

/// The enabled notifications: [`Class`] bits, plus one for broadcast tracking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interest(pub u32);

impl Interest {
    /// The `S`, `T`, `I` and `V` bits of `notify-keyspace-events`: events that list the affected
    /// subkeys.
    pub const PARTS: u32 = 0b1111 << 16;
    /// The bits of all classes.
    const CLASSES: u32 = 0b11 << 20 | 0b0111_1111_1111_1100;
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reader {
    /// The client's address within the server.
    pub recipient: Recipient,
    /// NOLOOP: skip invalidations caused by the client's own writes.
    pub noloop: bool,
}
