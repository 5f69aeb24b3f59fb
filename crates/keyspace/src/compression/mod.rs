//! Compression of strings that clients do not see (`value-compression`).
//!
//! A string is compressed when it is stored whole, and decompressed at each read. So a read changes no
//! data. A change in place, such as APPEND, leaves the string raw. Files, DUMP and the replication
//! stream get the original bytes, and no dictionary is ever stored.
//!
//! **Invariants**
//! - Whatever holds a compressed value holds its [`Dictionary`]: a database, a value on its way to another
//!   key, or a snapshot ([`Pinned`]). A dictionary is freed with its last holder.
//! - Live dictionaries have different IDs. While all four are taken, no further one is trained.
//! - A dictionary whose training began before a FLUSHALL is never used.
//!
//! [`training`] decides when to replace the dictionary. The registry's mutex is a leaf.

mod dictionary;
#[cfg(all(test, not(feature = "shuttle")))]
mod tests;
pub mod training;

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use ochre_base::padded::CachePadded;
use ochre_os::sync::Mutex;

pub use self::dictionary::{Compressed, Dictionary};
use self::training::Schedule;
use crate::db::{Db, NewValue, Stored};
use crate::entry::{Entry, Kind};

/// The lengths of the strings that are compressed, in bytes.
pub const LENGTHS: RangeInclusive<usize> = 96..=32 << 10;
const DICTIONARIES_MAX: usize = 4;
/// After so many strings in a row that did not shrink, a thread tries only one in so many.
const FAILURES_MAX: usize = 16;
/// A thread reports its writes when they reach so many bytes.
const REPORT_BYTES: usize = 64 << 10;

thread_local! {
    static FAILURES: Cell<usize> = const { Cell::new(0) };
    static UNREPORTED: Cell<Sizes> = const { Cell::new(Sizes { values: 0, raw: 0, stored: 0 }) };
}

/// The sizes of some strings.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// Number of strings.
    pub values: usize,
    /// Their original length, in bytes.
    pub raw: usize,
    /// Their length in memory, in bytes.
    pub stored: usize,
}

impl Sizes {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            values: self.values + other.values,
            raw: self.raw + other.raw,
            stored: self.stored + other.stored,
        }
    }

    fn ratio(self) -> f64 {
        self.raw as f64 / self.stored.max(1) as f64
    }
}

/// One server's compression.
#[derive(Debug, Default)]
pub struct Compression {
    is_on: AtomicBool,
    /// Rises with each new dictionary, switch and flush, under the registry's lock.
    version: AtomicU64,
    /// The version of the current dictionary; 0 without one.
    current_version: AtomicU64,
    registry: CachePadded<Mutex<Registry>>,
    /// Held during a round of training. It comes before the shards.
    round: Mutex<()>,
}

#[derive(Debug, Default)]
struct Registry {
    current: Option<Arc<Dictionary>>,
    by_id: [Weak<Dictionary>; DICTIONARIES_MAX],
    /// The version at the last flush. No dictionary up to it may become current again.
    flushed_in: u64,
    schedule: Schedule,
}

impl Registry {
    fn free_id(&self) -> Option<usize> {
        self.by_id.iter().position(|it| it.strong_count() == 0)
    }
}

impl Compression {
    /// Whether new strings are compressed.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Switches compression. Switching it off decompresses nothing.
    pub fn switch(&self, is_on: bool) {
        if self.is_on.swap(is_on, Relaxed) != is_on {
            self.start_anew(false);
        }
    }

    /// Drops the current dictionary after a flush, because it has pieces of the deleted values.
    pub fn note_flush(&self) {
        if self.version.load(Relaxed) > 0 {
            self.start_anew(true);
        }
    }

    fn start_anew(&self, is_flush: bool) {
        let mut registry = self.registry.lock();
        self.set_current(&mut registry, None);
        registry.schedule = Schedule::at_once();

        let old = self.version.fetch_add(1, Relaxed);
        if is_flush {
            registry.flushed_in = old;
        }
    }

    /// Makes a dictionary the current one, unless the version has changed since `sampled_in`.
    fn adopt(&self, mut dictionary: Dictionary, sampled_in: u64) {
        let mut registry = self.registry.lock();
        let is_wanted = self.is_on() && self.version.load(Relaxed) == sampled_in;
        let Some(id) = registry.free_id().filter(|_| is_wanted) else { return };

        dictionary.id = id as u8;
        dictionary.version = self.version.fetch_add(1, Relaxed) + 1;
        let dictionary = Arc::new(dictionary);
        registry.by_id[id] = Arc::downgrade(&dictionary);
        self.set_current(&mut registry, Some(dictionary));
    }

    fn set_current(&self, registry: &mut Registry, dictionary: Option<Arc<Dictionary>>) {
        self.current_version.store(dictionary.as_ref().map_or(0, |it| it.version), Relaxed);
        registry.schedule.needs_pass = dictionary.is_some();
        registry.current = dictionary;
    }

    /// Whether there is a dictionary for new strings.
    pub fn has_dictionary(&self) -> bool {
        self.current_version.load(Relaxed) != 0
    }

    fn current(&self) -> Option<Arc<Dictionary>> {
        self.registry.lock().current.clone()
    }

    /// Keeps all live dictionaries. Under all shard locks, they cover all values.
    pub fn pin(&self) -> Pinned {
        if self.version.load(Relaxed) == 0 {
            return Pinned::default();
        }
        Pinned(self.registry.lock().by_id.each_ref().map(Weak::upgrade))
    }

    /// Compresses a value if that is on and worth it. The caller must put the value into `db` next.
    #[inline(always)]
    pub fn prepare(&self, db: &mut Db, value: &mut NewValue<'_>) {
        if let NewValue::Text(text) = *value
            && LENGTHS.contains(&text.len())
            && self.is_on()
            && let Some(stored) = self.compress_counted(db, text)
        {
            *value = NewValue::Compressed(stored);
        }
    }

    #[inline(never)]
    fn compress_counted(&self, db: &mut Db, text: &[u8]) -> Option<Vec<u8>> {
        let failures = FAILURES.replace(FAILURES.get() + 1);
        let is_tried = failures < FAILURES_MAX || failures.is_multiple_of(FAILURES_MAX);
        let compressed = if is_tried { self.compress(db, text) } else { None };
        if compressed.is_some() {
            FAILURES.set(0);
        }

        let stored = compressed.as_ref().map_or(text.len(), Vec::len);
        let unreported = UNREPORTED.take().plus(Sizes { values: 1, raw: text.len(), stored });
        if unreported.raw < REPORT_BYTES {
            UNREPORTED.set(unreported);
        } else {
            self.registry.lock().schedule.note_writes(unreported);
        }
        compressed
    }

    fn compress(&self, db: &mut Db, text: &[u8]) -> Option<Vec<u8>> {
        // Usually the database holds the dictionary already, and writers share no lock.
        if let Some(dictionary) = db.dictionaries.with_version(self.current_version.load(Relaxed)) {
            return dictionary.compress(text);
        }

        let Some(dictionary) = self.current() else {
            FAILURES.set(0);
            return None;
        };
        let stored = dictionary.compress(text)?;
        db.dictionaries.hold(&dictionary);
        Some(stored)
    }
}

/// The dictionaries that were live at one moment, by ID.
#[derive(Debug, Default)]
pub struct Pinned([Option<Arc<Dictionary>>; DICTIONARIES_MAX]);

impl Pinned {
    /// Number of dictionaries.
    pub fn count(&self) -> usize {
        self.0.iter().flatten().count()
    }

    /// The value of a copy of an inline entry of that moment.
    pub fn stored<'a>(&'a self, entry: &Entry<'a>) -> Stored<'a> {
        if entry.kind != Kind::Compressed {
            return Stored::Inline(entry.kind, entry.value);
        }
        let dictionary = self.0[usize::from(entry.value[0])].as_ref();
        let dictionary = dictionary.expect("the dictionaries of a cut are pinned");
        Stored::Compressed(Compressed { dictionary, stored: entry.value })
    }
}
