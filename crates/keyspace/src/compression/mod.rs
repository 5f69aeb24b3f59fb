//! Compression of strings and hashes that clients do not see (`value-compression`).
//!
//! A string or a small hash is one zstd frame, and so is each long value of a large hash. A read
//! decompresses into a buffer. Keys in use stay raw: [`cooling`] has that rule. Files, DUMP and the
//! replication stream get the original bytes, and no dictionary is ever stored.
//!
//! **Invariants**
//! - Whatever holds a compressed value holds its [`Dictionary`]: a database, a large hash, a value on its way
//!   to another key, or a snapshot ([`Pinned`]). A dictionary is freed with its last holder.
//! - Live dictionaries have different IDs. While all four are taken, no further one is trained.
//! - A dictionary whose training began before a FLUSHALL is never used.
//!
//! [`training`] decides when to replace the dictionary. The registry's mutex is a leaf.

pub mod cooling;
mod sample;
#[cfg(all(test, not(feature = "shuttle")))]
mod tests;
pub mod training;
pub(crate) mod warm;

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use ochre_base::padded::CachePadded;
use ochre_os::sync::Mutex;
pub use ochre_types::compression::{Compressed, Dictionary, Heat, SHORT_MAX, Sizes, Window};
use ochre_types::compression::{DICTIONARIES_MAX, dictionary_id};
use ochre_types::table::EntryRef;

use self::cooling::Cooling;
pub use self::sample::estimate_savings;
use self::training::Schedule;
use crate::db::{Db, Key, Stored, Subject, TextBuffer};
use crate::entry::{Entry, Kind};

/// A thread reports its writes when they reach so many bytes.
const REPORT_BYTES: usize = 64 << 10;

thread_local! {
    static UNREPORTED: Cell<Sizes> = const { Cell::new(Sizes { values: 0, raw: 0, stored: 0 }) };
}

/// One server's compression.
#[derive(Debug)]
pub struct Compression {
    is_on: AtomicBool,
    /// Rises with each new dictionary, switch and flush, under the registry's lock.
    version: AtomicU64,
    /// The version of the current dictionary; 0 without one.
    current_version: AtomicU64,
    /// The bits of the ratio that the last training has found, as an `f64`.
    sampled_ratio: AtomicU64,
    registry: CachePadded<Mutex<Registry>>,
    /// Held during a round of training. It comes before the shards.
    round: Mutex<()>,
    cooling: Cooling,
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
    /// Compression that is off, for a keyspace with so many shards.
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            is_on: AtomicBool::new(false),
            version: AtomicU64::new(0),
            current_version: AtomicU64::new(0),
            sampled_ratio: AtomicU64::new(0),
            registry: CachePadded::default(),
            round: Mutex::default(),
            cooling: Cooling::new(shards),
        }
    }

    /// Whether new values are compressed.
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

    /// Whether there is a dictionary for new values.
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

    /// The memory that a key will take once it has cooled, in bytes. For a key that is raw for now, that is
    /// a guess from the last training's sample.
    pub fn lasting_bytes(&self, db: &Db, key: Key<'_>, entry: &Entry<'_>) -> usize {
        let bytes = db.quick_bytes(entry);
        let original = match db.subject(entry).filter(|_| db.warm.contains(key.hash)) {
            Some(Subject::Whole(_, text)) if text.compressed().is_none() => bytes,
            Some(Subject::Table(table)) => bytes + table.compressed_sizes().saved(),
            _ => return bytes,
        };

        let ratio = f64::from_bits(self.sampled_ratio.load(Relaxed)).max(1.0);
        bytes.min((original as f64 / ratio) as usize)
    }

    /// Compresses a raw string or small hash under its shard's lock. Returns false if it stays raw.
    fn compress_now(
        &self,
        db: &mut Db,
        key: Key<'_>,
        slot: EntryRef,
        heat: Heat,
        dictionary: Option<Arc<Dictionary>>,
    ) -> bool {
        let Some(Subject::Whole(kind, text)) = db.subject(&db.entry(slot)) else { return false };
        let raw = text.length();
        let stored =
            dictionary.as_ref().and_then(|it| it.compress(text.bytes(&mut TextBuffer::default())));
        self.report(Sizes { values: 1, raw, stored: stored.as_ref().map_or(raw, Vec::len) });

        let Some((dictionary, stored)) = dictionary.zip(stored) else { return false };
        db.replace_by_compressed(key, slot, kind, heat, &dictionary, stored);
        true
    }

    fn current_for(&self, db: &Db) -> Option<Arc<Dictionary>> {
        // Usually the database holds the dictionary already, and writers share no lock.
        let held = db.dictionaries.with_version(self.current_version.load(Relaxed));
        held.cloned().or_else(|| self.current())
    }

    /// Tells the schedule of the trainings how a written value has shrunk.
    fn report(&self, sizes: Sizes) {
        let unreported = UNREPORTED.take().plus(sizes);
        if unreported.raw < REPORT_BYTES {
            UNREPORTED.set(unreported);
        } else {
            self.registry.lock().schedule.note_writes(unreported);
        }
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

    /// The sizes of all values that the dictionaries have compressed, now.
    pub fn sizes(&self) -> Sizes {
        self.0.iter().flatten().map(|it| it.sizes()).fold(Sizes::default(), Sizes::plus)
    }

    /// The value of a copy of an inline entry of that moment.
    pub fn stored<'a>(&'a self, entry: &Entry<'a>) -> Stored<'a> {
        assert!(!matches!(entry.kind, Kind::Cold | Kind::Object), "the copy has no value");
        if entry.kind != Kind::Compressed {
            return Stored::Inline(entry.kind, entry.value);
        }
        let dictionary = self.0[usize::from(dictionary_id(entry.value))].as_ref();
        let dictionary = dictionary.expect("the dictionaries of a cut are pinned");
        Stored::Compressed(Compressed { dictionary, stored: entry.value })
    }
}
