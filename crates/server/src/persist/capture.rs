//! Encodes a snapshot's captured entries as RDB records.
//!
//! Under a shard lock, an entry is only copied verbatim ([`super::copies`]), either by a writer
//! about to modify it or by the snapshot thread. The snapshot thread or one of its
//! [`super::encoders`] encodes the copies, without holding a lock. Large strings and sketches are shared (copy on write)
//! instead.
//!
//! While a large key is captured in parts, its record stays open and writers' captures are queued.
//! The queue grows as a fork's copied pages would: each entry of the cut is captured at most once.
//! The queue does not count against `maxmemory`, and never fails a snapshot. A snapshot
//! fails only if the requested format cannot represent a value, or a cold one cannot be read. It never omits a key.
//!
//! A large string is compressed only if the ledger has room for the result. Otherwise it is
//! written from where it lies, because a snapshot can neither wait for memory nor do without the key.
//! For the same reason, a module's value is written part by part. A JSON document or a filter's table is
//! one part, and is copied whole.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_base::clock::UnixTime;
use ochre_base::ledger::{self, Claim, Room, holder};
use ochre_cold::{ColdStore, Fetch, Hold, PATIENCE, ReadError, Scan, Stub};
use ochre_families::dump::value_ref;
use ochre_keyspace::cold::{Unreadable, form};
use ochre_keyspace::compression::Pinned;
use ochre_keyspace::db::{Stored, TextBuffer};
use ochre_keyspace::entry::Entry;
use ochre_keyspace::evict::AccessClock;
use ochre_keyspace::inline::packed_form;
use ochre_keyspace::lock::Shards;
use ochre_keyspace::shard::DbIndex;
use ochre_keyspace::snapshot::{By, Capture, Ticket, Walker};
use ochre_os::sync::{Mutex, MutexGuard};
use ochre_rdb::{
    Dialect, KeyMeta, KeysEncoder, PartsEncoder, ValueRef, encode_flat_key, encode_module_key,
    encode_string_head, head_foreign_to,
};
use ochre_types::arena::Page;
use ochre_types::capture::Part;
use ochre_types::value::{Type, Value};

use super::Form;
use super::copies::{Captured, ColdValue, Copies, Run, SharedValue};

/// Number of queued bytes from which the snapshot thread is no longer throttled.
const PRESSING: usize = 16 << 20;
/// The size from which encoded records are written, in bytes. Compressed strings can make the records of a run
/// a thousand times larger than the run.
pub(super) const PIECE_BYTES: usize = 256 << 10;

/// The time between two requests for the memory of a cold value.
const ROOM_INTERVAL: Duration = Duration::from_millis(10);
/// The most unreadable keys that one snapshot lists.
const UNREADABLE_MAX: usize = 10_000;

/// Consecutive encoded records of one database.
#[derive(Debug)]
pub(super) struct Encoded {
    pub(super) db: DbIndex,
    pub(super) bytes: Vec<u8>,
    /// Number of keys that these bytes add to the progress of the snapshot.
    pub(super) keys: u64,
    /// The string that completes the last record, if `bytes` have only its head.
    pub(super) string: Option<Arc<Vec<u8>>>,
}

impl Encoded {
    fn new(db: DbIndex) -> Self {
        Self { db, bytes: Vec::new(), keys: 0, string: None }
    }

    /// Counts a key, and passes the records on if they are large enough.
    fn end_record(&mut self, write: &mut impl FnMut(Self)) {
        self.keys += 1;
        if self.bytes.len() >= PIECE_BYTES || self.string.is_some() {
            write(std::mem::replace(self, Self::new(self.db)));
        }
    }
}

/// Collects captured entries and encodes them as RDB records.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) copies: Copies,
    /// Encoder state, locked only by the snapshot thread.
    parts: Mutex<Parts>,
    form: Form,
    /// See [`Records::skip_compression`].
    skips_compression: AtomicBool,
    /// The reason for its failure, if a value was not representable or not readable.
    refusal: Mutex<Option<String>>,
    /// The keys whose cold values are damaged.
    unreadable: Mutex<Vec<Unreadable>>,
    clock: AccessClock,
    /// Whether access clocks are written: an eviction policy uses them.
    with_access: bool,
    /// The dictionaries of the compressed values among the copies.
    dictionaries: Pinned,
    /// The snapshot is aborted; further captures are ignored.
    given_up: AtomicBool,
}

/// The snapshot thread's encoder state.
#[derive(Debug, Default)]
struct Parts {
    /// The key currently being captured in parts.
    open: Option<(DbIndex, PartsEncoder)>,
    /// Encoded output of keys captured in parts.
    encoded: Vec<Encoded>,
}

impl Parts {
    /// Appends to the records of a database.
    fn write(&mut self, db: DbIndex, write: impl FnOnce(&mut Vec<u8>)) {
        if self.encoded.last().is_none_or(|last| last.db != db) {
            self.encoded.push(Encoded::new(db));
        }
        if let Some(last) = self.encoded.last_mut() {
            write(&mut last.bytes);
        }
    }
}

impl Records {
    pub(super) fn new(
        form: Form,
        clock: AccessClock,
        with_access: bool,
        dictionaries: Pinned,
    ) -> Self {
        Self {
            copies: Copies::default(),
            parts: Mutex::default(),
            form,
            skips_compression: AtomicBool::new(false),
            refusal: Mutex::default(),
            unreadable: Mutex::default(),
            clock,
            with_access,
            dictionaries,
            given_up: AtomicBool::new(false),
        }
    }

    fn parts(&self) -> MutexGuard<'_, Parts> {
        self.parts.lock()
    }

    /// Takes the records of the keys that are captured in parts. Also returns whether the last of them is still open.
    pub(super) fn take_parts(&self) -> (Vec<Encoded>, bool) {
        let mut parts = self.parts();
        (std::mem::take(&mut parts.encoded), parts.open.is_some())
    }

    /// Leaves the strings of the next records uncompressed, or goes back to `rdbcompression`.
    pub(super) fn skip_compression(&self, skips: bool) {
        self.skips_compression.store(skips, Ordering::Relaxed);
    }

    /// An encoder for one thread.
    pub(super) fn encoder(&self) -> KeysEncoder {
        KeysEncoder::new(self.dialect())
    }

    /// The format of the next records.
    fn dialect(&self) -> Dialect {
        let skips = self.skips_compression.load(Ordering::Relaxed);
        if skips { self.form.dialect.compress(false) } else { self.form.dialect }
    }

    /// Whether writers have copied so many entries for the snapshot that writing them out is
    /// urgent.
    pub(super) fn is_pressed(&self) -> bool {
        self.copies.bytes() > PRESSING
    }

    /// Discards all captures of an aborted snapshot.
    pub(super) fn discard(&self) {
        drop(self.copies.take(true, false, None));
        let mut parts = self.parts();
        drop((parts.open.take(), std::mem::take(&mut parts.encoded)));
    }

    /// Takes the list of the keys whose cold values are damaged.
    pub(super) fn take_unreadable(&self) -> Vec<Unreadable> {
        std::mem::take(&mut self.unreadable.lock())
    }

    /// The reason for its failure, if a value was not representable or not readable.
    pub(super) fn refusal(&self) -> Option<String> {
        self.refusal.lock().clone()
    }

    /// Aborts the snapshot because the format cannot represent a key's type.
    fn refuse(&self, key: &[u8], format: &str, what: &str) {
        self.give_up();
        let mut refusal = self.refusal.lock();
        refusal.get_or_insert_with(|| {
            let key = crate::process::log::key(key);
            format!("save-format {format} cannot represent key '{key}' of type {what}")
        });
    }

    /// Appends a key's record, unless the format cannot represent its value.
    fn encode_one(
        &self,
        encoder: &mut KeysEncoder,
        out: &mut Vec<u8>,
        key: &[u8],
        value: ValueRef<'_>,
        meta: &KeyMeta,
    ) {
        if self.accepts(key, value) {
            encoder.encode(out, key, value, meta);
        }
    }

    /// Whether the format can represent a value. If not, the snapshot is aborted.
    fn accepts(&self, key: &[u8], value: ValueRef<'_>) -> bool {
        if let Some(format) = self.form.strict
            && let Some(what) = value.foreign_to(&self.form.dialect)
        {
            self.refuse(key, format, what);
            return false;
        }
        true
    }

    /// Whether the snapshot was aborted.
    pub(super) fn is_given_up(&self) -> bool {
        self.given_up.load(Ordering::Relaxed)
    }

    /// The metadata of a key. Aborts the snapshot if the format cannot represent it.
    fn meta(&self, key: &[u8], expiry: Option<UnixTime>, access: u32, is_blessed: bool) -> KeyMeta {
        if is_blessed && let Some(format) = self.form.strict {
            self.refuse(key, format, "blessed key");
        }

        let expire_at_ms = expiry.map(UnixTime::as_millis);
        let mut meta = KeyMeta { expire_at_ms, is_blessed, ..KeyMeta::default() };
        if self.with_access && self.clock.lfu {
            meta.frequency = Some(self.clock.frequency(access).min(255) as u8);
        } else if self.with_access {
            meta.idle_s = Some(u64::from(self.clock.idle_seconds(access)));
        }
        meta
    }

    /// Encodes a run, and passes its records to `write` in small pieces. Any thread may call it.
    pub(super) fn encode(
        &self,
        run: Run,
        encoder: &mut KeysEncoder,
        write: &mut impl FnMut(Encoded),
    ) {
        if self.is_wanted() {
            self.encode_wanted(&run, encoder, write);
        }
        self.copies.recycle(run);
    }

    fn encode_wanted(&self, run: &Run, encoder: &mut KeysEncoder, write: &mut impl FnMut(Encoded)) {
        let dialect = &self.dialect();
        encoder.set_dialect(*dialect);
        let mut piece = Encoded { bytes: Vec::with_capacity(run.len()), ..Encoded::new(run.db) };

        let mut buffer = TextBuffer::default();
        run.for_each(|copy| {
            let meta = self.meta(copy.key, copy.expiry, copy.access, copy.is_blessed());
            let mut room = None;
            match self.dictionaries.stored(&copy) {
                Stored::Compressed(string)
                    if stays_in_place(string.length(), dialect, &mut room) =>
                {
                    encode_string_head(&mut piece.bytes, copy.key, string.length(), &meta, dialect);
                    piece.string = Some(Arc::new(string.to_vec()));
                }
                stored => {
                    let value = value_ref(&stored, &mut buffer);
                    self.encode_one(encoder, &mut piece.bytes, copy.key, value, &meta);
                }
            }
            piece.end_record(write);
        });

        for SharedValue { key, meta, value } in &run.shared {
            let mut room = None;
            match value {
                Value::Str(string) if stays_in_place(string.len(), dialect, &mut room) => {
                    encode_string_head(&mut piece.bytes, key, string.len(), meta, dialect);
                    piece.string = Some(Arc::clone(string));
                }
                Value::Module(module) if self.accepts(key, ValueRef::from(value)) => {
                    encode_module_key(&mut piece.bytes, key, &**module, meta, dialect, |bytes| {
                        if bytes.len() >= PIECE_BYTES {
                            write(Encoded { bytes: std::mem::take(bytes), ..Encoded::new(run.db) });
                        }
                    });
                }
                _ => self.encode_one(encoder, &mut piece.bytes, key, ValueRef::from(value), meta),
            }
            piece.end_record(write);
        }

        let mut rest = &run.cold[..];
        while !rest.is_empty() && self.is_wanted() {
            let mut bytes = 0;
            let fits = |cold: &&ColdValue| {
                bytes += cold.hold.stub().length();
                bytes <= PIECE_BYTES / 2
            };
            let batch;
            (batch, rest) = rest.split_at(rest.iter().take_while(fits).count().max(1));
            self.encode_cold(batch, encoder, dialect, &mut piece, write);
        }
        write(piece);
    }

    /// Reads cold values together, and appends their records.
    fn encode_cold(
        &self,
        batch: &[ColdValue],
        encoder: &mut KeysEncoder,
        dialect: &Dialect,
        piece: &mut Encoded,
        write: &mut impl FnMut(Encoded),
    ) {
        let store = batch[0].hold.store();
        let stubs = Vec::from_iter(batch.iter().map(|it| it.hold.stub()));
        let copies: usize = stubs.iter().copied().map(encoding_bytes).sum();
        let room = self.await_room(store, Fetch::bytes_for(&stubs) + copies);
        let fetch = room.as_ref().map(|_| store.fetch_now(stubs)).map_err(|it| *it);

        for cold @ ColdValue { key, meta, hold } in batch {
            let stub = hold.stub();
            let read = fetch.clone().and_then(|it| it.get(stub).expect("the fetch has ended"));
            let mut room = None;
            match read {
                Ok(string)
                    if form::type_of(stub) == Type::String
                        && stays_in_place(string.len(), dialect, &mut room) =>
                {
                    encode_string_head(&mut piece.bytes, key, string.len(), meta, dialect);
                    piece.string = Some(string);
                }
                Ok(bytes) => self.encode_record(encoder, &mut piece.bytes, cold, &bytes),
                Err(error) => {
                    debug_assert!(hold.has_region(), "a captured stub keeps its record");
                    self.fail_to_read(piece.db, key, stub, error);
                }
            }
            piece.end_record(write);
        }
    }

    /// Takes the memory for long cold values. It waits as a client does, because a refusal fails the snapshot.
    fn await_room(&self, store: &ColdStore, bytes: usize) -> Result<Option<Room>, ReadError> {
        if bytes <= ledger::step() {
            return Ok(None);
        }
        let mut claim = None;
        loop {
            let lack = match ledger::take::<holder::Cold>(bytes) {
                Ok(room) => return Ok(Some(room)),
                Err(lack) => lack,
            };
            let claim = claim.get_or_insert_with(Claim::begin);
            if claim.age() >= PATIENCE || self.is_given_up() {
                return Err(ReadError::NoMemory);
            }
            // Hot values may go to the disk for it, but a full file would make that an eviction.
            claim.press(lack, store.check_room().is_ok());
            ochre_os::thread::sleep(ROOM_INTERVAL);
        }
    }

    fn encode_record(
        &self,
        encoder: &mut KeysEncoder,
        out: &mut Vec<u8>,
        cold: &ColdValue,
        bytes: &[u8],
    ) {
        let stub = cold.hold.stub();
        if let Some(flat) = form::flat_of(stub) {
            return encode_flat_key(out, &cold.key, flat, bytes, &cold.meta, &self.dialect());
        }
        form::with_record(stub, bytes, |stored| {
            let mut buffer = TextBuffer::default();
            self.encode_one(encoder, out, &cold.key, value_ref(&stored, &mut buffer), &cold.meta);
        });
    }

    /// Claims the keys of the records that `scan` has read, and appends them to `pieces`. Any thread may call it.
    pub(super) fn encode_scanned(
        &self,
        shards: &Shards,
        walker: &Walker,
        scan: &mut Scan<'_>,
        pieces: &mut Vec<Encoded>,
    ) -> io::Result<()> {
        let mut encoder = self.encoder();
        let take = |db, entry: &Entry<'_>, hold| (db, self.cold_value(entry, hold));
        while let Some(mut record) = scan.next_record()? {
            let Some((db, cold)) = walker.claim(shards, &record, take) else { continue };
            let Some(bytes) = record.open(cold.hold.stub()) else {
                // The snapshot's thread reads it again, and reports the key if that fails too.
                self.copies.push(db, Captured::Cold(cold), By::Change);
                continue;
            };

            let at = pieces.iter().position(|piece| piece.db == db).unwrap_or(pieces.len());
            pieces.extend((at == pieces.len()).then(|| Encoded::new(db)));
            self.encode_record(&mut encoder, &mut pieces[at].bytes, &cold, bytes);
            pieces[at].keys += 1;
        }
        Ok(())
    }

    fn cold_value(&self, entry: &Entry<'_>, hold: Hold) -> ColdValue {
        let meta = self.meta(entry.key, entry.expiry, entry.access, entry.is_blessed());
        ColdValue { key: entry.key.into(), meta, hold }
    }

    /// Fails the snapshot. After a damaged value it still reads on, so that a cache learns of all such keys.
    fn fail_to_read(&self, db: DbIndex, key: &[u8], stub: Stub, error: ReadError) {
        let shown = crate::process::log::key(key);
        self.refusal.lock().get_or_insert_with(|| format!("cannot save key '{shown}': {error}"));

        let mut unreadable = self.unreadable.lock();
        if error == ReadError::Damaged && unreadable.len() < UNREADABLE_MAX {
            unreadable.push(Unreadable { db, name: key.into(), stub });
        } else {
            self.give_up();
        }
    }
}

/// The memory that the record of a cold value takes, beside the value. A buffer doubles as it grows.
fn encoding_bytes(stub: Stub) -> usize {
    match form::type_of(stub) {
        Type::String => 0,
        Type::Module(_) => form::thawed_bytes(stub) + 2 * stub.length(),
        _ => 2 * stub.length(),
    }
}

/// Whether a string of `len` bytes is written as it is, without a copy. No compressed hash is that long.
/// Otherwise a large one gets the `room` for its compressed copy.
fn stays_in_place(len: usize, dialect: &Dialect, room: &mut Option<Room>) -> bool {
    if len >= PIECE_BYTES && dialect.compresses() {
        // The result's buffer doubles as it grows.
        *room = ledger::take::<holder::Snapshot>(len.saturating_mul(3)).ok();
    }
    len >= PIECE_BYTES && room.is_none()
}

impl Capture for Records {
    fn take(&self, db: DbIndex, entry: &Entry<'_>, stored: Stored<'_>, by: By) {
        let captured = match stored {
            Stored::Inline(..) | Stored::Compressed(_) => Captured::Entry(entry),
            Stored::Object(value) => match packed_form(value) {
                Some((kind, value)) => Captured::Packed(entry, kind, value),
                None => {
                    let meta = self.meta(entry.key, entry.expiry, entry.access, entry.is_blessed());
                    let key = entry.key.into();
                    let value = value.duplicate();
                    Captured::Shared(SharedValue { key, meta, value })
                }
            },
        };
        self.copies.push(db, captured, by);
    }

    fn take_cold(&self, db: DbIndex, entry: &Entry<'_>, hold: Hold, by: By) {
        self.copies.push(db, Captured::Cold(self.cold_value(entry, hold)), by);
    }

    fn take_page(&self, db: DbIndex, page: &Page<'_>) {
        self.copies.push(db, Captured::Page(page), By::Walk);
    }

    fn is_wanted(&self) -> bool {
        !self.is_given_up()
    }

    fn begin(&self, key: &Ticket) {
        if let Some(format) = self.form.strict
            && let Some(what) = head_foreign_to(&key.head, &self.form.dialect)
        {
            return self.refuse(&key.key, format, what);
        }
        let mut parts = self.parts();
        let meta = self.meta(&key.key, key.expiry, key.access, key.is_blessed);
        let dialect = self.dialect();
        let mut open = None;
        parts.write(key.db, |out| {
            open = Some(PartsEncoder::begin(out, &key.key, &key.head, &meta, &dialect));
        });
        parts.open = open.map(|encoder| (key.db, encoder));
    }

    fn part(&self, part: Part) {
        let mut parts = self.parts();
        if let Some((db, mut encoder)) = parts.open.take() {
            parts.write(db, |out| encoder.part(out, part));
            parts.open = Some((db, encoder));
        }
    }

    fn end(&self) {
        let mut parts = self.parts();
        if let Some((db, encoder)) = parts.open.take() {
            parts.write(db, |out| encoder.end(out));
        }
    }

    /// Aborts the snapshot and stops capturing.
    fn give_up(&self) {
        self.given_up.store(true, Ordering::Relaxed);
    }
}
