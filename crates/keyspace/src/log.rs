//! The replication log: every effect of every write, once, in order, as RESP commands.
//!
//! A record is appended while its command still holds its shard locks. Conflicting commands share a
//! lock, so the log's order is a serial order of the effects, and replaying the log gives the same
//! state (I7). The byte offset is the replication offset. A transaction is one contiguous record,
//! wrapped in MULTI and EXEC here; SELECT is inserted here when the database changes.
//!
//! The log keeps a bounded window of chunks behind one mutex. Readers (the append-only file,
//! replicas, migration, tests) hold an offset and ask for the bytes after it. While there is no
//! reader the log is off, and a write costs one relaxed load.
//!
//! **On a replica** the log holds the primary's stream verbatim, so offsets match the primary's for
//! all readers and sub-replicas. Such a log *follows*: local effects are ignored, and only
//! [`ReplicationLog::append_raw`] adds to it. No SELECT can be inserted for a new reader, so
//! [`ReplicationLog::begin_reader`] returns the selected database.
//!
//! **Locks.** The log does not know the shards. The engine switches its mode in `actions/history`,
//! which asserts that no command runs, and appends in `request/commit`, which takes the locks.
//!
//! **Marks.** The record of a mass deletion carries a number. The AOF learns where that record lies in
//! its output, and so can tell later which bytes of a file to undo. No mark is in the bytes.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ochre_base::memory::{Uncounted, occupied};
use ochre_base::num::{I64_TEXT_MAX, format_i64, push_header};

use crate::record::RecordBytes;
use crate::shard::DbIndex;
use crate::sync::{Mutex, lock};

/// Maximum bytes of a chunk that holds more than one record: large enough to amortise its
/// allocation, small enough to drop early.
const CHUNK: usize = 64 * 1024;
/// Minimum chunk size. A small backlog uses small chunks, because only whole chunks are dropped.
const CHUNK_MIN: usize = 4 * 1024;
/// The size from which [`ReplicationLog::largest_record`] counts a record, in bytes.
const LARGE_RECORD: u64 = 4096;
/// Minimum backlog size, as in Redis and Valkey.
const LIMIT_MIN: usize = 16 * 1024;
/// Maximum bytes that a buffer keeps between two records.
const BUFFER_KEPT: usize = 256 * 1024;

/// The start of a SELECT command.
const SELECT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n";

/// Empties a buffer that carries records to or from the log. A large one is freed, because it would
/// count against `maxmemory` for good.
#[inline]
pub fn recycle<T>(buffer: &mut Vec<T>) {
    buffer.clear();
    if buffer.capacity() * size_of::<T>() > BUFFER_KEPT {
        *buffer = Vec::new();
    }
}

/// Effects of one command, transaction or script, in order; built without a lock and appended once.
#[derive(Debug, Default)]
pub struct Effects {
    bytes: RecordBytes,
    /// Each effect's end offset in `bytes`, and its database.
    ends: Vec<(usize, DbIndex)>,
    /// The indexes of the effects that delete an expired key or field, in ascending order.
    expirations: Vec<usize>,
    /// At least one effect is a write; expirations alone need no MULTI.
    done: bool,
    /// Whether the effects change data. Messages such as PUBLISH do not.
    pub changes_data: bool,
    /// The ID of the mass deletion that these effects belong to, so that its bytes can be found in
    /// the AOF.
    pub mark: Option<u64>,
}

impl Effects {
    /// Marks the start of a command. Earlier effects are no longer reordered.
    #[inline]
    pub fn begin_command(&mut self) {
        self.bytes.begin_command();
    }

    /// Records a write command as an effect.
    pub fn push<A: AsRef<[u8]>>(&mut self, db: DbIndex, args: impl ExactSizeIterator<Item = A>) {
        self.changes_data = true;
        self.push_message(db, args);
    }

    /// Records a command that replicas must run, although it changes no data.
    pub fn push_message<A: AsRef<[u8]>>(
        &mut self,
        db: DbIndex,
        args: impl ExactSizeIterator<Item = A>,
    ) {
        self.done = true;
        self.add(db, args);
    }

    /// Adds the deletion of an expired key. Such deletions need no MULTI.
    pub fn push_expired(&mut self, log: &ReplicationLog, db: DbIndex, name: &[u8]) {
        self.push_expiration(db, &[log.deletion(), name]);
    }

    /// Adds a command that deletes an expired key or expired fields.
    pub fn push_expiration(&mut self, db: DbIndex, args: &[&[u8]]) {
        self.changes_data = true;
        self.expirations.push(self.len());
        self.add(db, args.iter());
    }

    /// Adds the expirations among `other`, and drops its other effects.
    pub fn push_expirations_of(&mut self, mut other: Self) {
        let expirations = std::mem::take(&mut other.expirations);
        let mut index = 0;
        other.consume(|db, effect| {
            if expirations.binary_search(&index).is_ok() {
                self.changes_data = true;
                self.expirations.push(self.len());
                self.bytes.last.extend_from_slice(effect);
                self.ends.push((self.bytes.len(), db));
            }
            index += 1;
        });
    }

    /// Reorders the effects from index `first` on, so that the expirations precede the others. Each
    /// kind keeps its own order. O(1) if there is nothing to move.
    #[inline]
    pub fn put_expirations_first(&mut self, first: usize) {
        if self.expirations.last().is_some_and(|last| *last > first) {
            self.reorder(first);
        }
    }

    #[cold]
    fn reorder(&mut self, first: usize) {
        let late = self.expirations.split_off(self.expirations.partition_point(|at| *at < first));
        let others = (first..self.len()).filter(|at| late.binary_search(at).is_err());
        let start_of = |at: usize| at.checked_sub(1).map_or(0, |before| self.ends[before].0);

        let base = start_of(first);
        let bytes = self.bytes.last.split_off(base - self.bytes.last_offset());
        let mut ends = Vec::new();
        for at in late.iter().copied().chain(others) {
            let mut end = self.ends[at];
            self.bytes.last.extend_from_slice(&bytes[start_of(at) - base..end.0 - base]);
            end.0 = self.bytes.len();
            ends.push(end);
        }

        self.ends[first..].copy_from_slice(&ends);
        self.expirations.extend(first..first + late.len());
    }

    fn add<A: AsRef<[u8]>>(&mut self, db: DbIndex, args: impl ExactSizeIterator<Item = A>) {
        push_header(&mut self.bytes.last, b'*', args.len() as i64);
        for arg in args {
            write_bulk(&mut self.bytes.last, arg.as_ref());
        }
        self.ends.push((self.bytes.len(), db));
    }

    /// Number of effects.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// The size of the effects as commands.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there are no effects.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Removes all effects.
    pub fn clear(&mut self) {
        self.bytes.clear();
        recycle(&mut self.ends);
        recycle(&mut self.expirations);
        self.done = false;
        self.changes_data = false;
        self.mark = None;
    }

    /// Passes each effect's database and bytes to `each`. [`Effects::clear`] must follow.
    fn consume(&mut self, mut each: impl FnMut(DbIndex, &[u8])) {
        let mut ends = self.ends.iter();
        let mut start = 0;
        self.bytes.consume(|mut chunk| {
            while !chunk.is_empty()
                && let Some(&(end, db)) = ends.next()
            {
                let (effect, rest) = chunk.split_at(end - start);
                each(db, effect);
                chunk = rest;
                start = end;
            }
        });
    }
}

fn write_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len() + I64_TEXT_MAX + 5);
    push_header(out, b'$', bytes.len() as i64);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// A log record of a mass deletion: the deletion's ID, and the record's range of offsets.
pub type Mark = (u64, Range<u64>);

/// The result of [`ReplicationLog::read_for_aof`].
#[derive(Debug, PartialEq, Eq)]
pub struct AofRead {
    /// The end of the log.
    pub end: u64,
    /// The ranges of offsets that the AOF needs beyond the copied bytes.
    pub rest: Vec<Range<u64>>,
    /// The mass deletions, with their ranges within the AOF's bytes.
    pub marks: Vec<Mark>,
}

#[derive(Debug)]
struct Window {
    /// See [`ReplicationLog::appended`].
    appended: Arc<AtomicU64>,
    chunks: VecDeque<Vec<u8>>,
    /// The memory that the chunks occupy, in bytes.
    held: usize,
    /// Offset of the first byte held.
    start: u64,
    /// Offset after the last byte.
    end: u64,
    /// Offset after the last record that has changed data, since the log was restarted or off.
    last_write: Option<u64>,
    /// The large records that no larger one has followed, oldest first.
    largest: VecDeque<Range<u64>>,
    /// See [`ReplicationLog::take_idle`].
    idle: u64,
    /// Backlog size limit in bytes.
    limit: usize,
    /// The database that a reader at `end` has selected.
    selected: Option<DbIndex>,
    /// Pinned offsets by reader ID. Bytes from these offsets on are kept regardless of the limit.
    pins: BTreeMap<u64, u64>,
    /// Ranges of offsets that replicas receive and the AOF omits, in ascending order.
    replica_only: VecDeque<Range<u64>>,
    /// Records of mass deletions that the AOF may not have written yet, in ascending order.
    marks: Vec<Mark>,
    /// The log mirrors a primary's stream.
    follows: bool,
    /// The bytes beyond the limit, which readers have pinned.
    pinned: Uncounted,
}

/// The replication log: a bounded backlog of write commands, read by the AOF and replicas.
#[derive(Debug)]
pub struct ReplicationLog {
    on: AtomicBool,
    /// Server-initiated deletions are logged as UNLINK: see [`ReplicationLog::deletion`].
    unlinks: AtomicBool,
    appended: Arc<AtomicU64>,
    window: Mutex<Window>,
}

/// The reason a log read failed.
#[derive(Debug, PartialEq, Eq, Clone, Copy)]
pub enum ReadError {
    /// The bytes at this offset are no longer held.
    Lost,
    /// The offset is beyond the end.
    Future,
}

impl ReplicationLog {
    /// Creates a disabled log with a backlog of `limit` bytes (at least 16 KB).
    pub fn new(limit: usize) -> Self {
        let appended = Arc::new(AtomicU64::new(1));
        Self {
            appended: Arc::clone(&appended),
            on: AtomicBool::new(false),
            unlinks: AtomicBool::new(false),
            window: Mutex::new(Window {
                appended,
                chunks: VecDeque::new(),
                held: 0,
                start: 0,
                end: 0,
                last_write: None,
                largest: VecDeque::new(),
                idle: 0,
                limit: limit.max(LIMIT_MIN),
                selected: None,
                pins: BTreeMap::new(),
                replica_only: VecDeque::new(),
                marks: Vec::new(),
                follows: false,
                pinned: Uncounted::default(),
            }),
        }
    }

    /// The command logged for an expired or evicted key: DEL or UNLINK.
    pub fn deletion(&self) -> &'static [u8] {
        if self.unlinks.load(Ordering::Relaxed) { b"UNLINK" } else { b"DEL" }
    }

    /// Selects UNLINK, as in Valkey, or DEL for expired and evicted keys.
    pub fn set_unlinks(&self, unlinks: bool) {
        self.unlinks.store(unlinks, Ordering::Relaxed);
    }

    /// Whether commands must record their effects for the log.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed)
    }

    /// Whether the log is active, with either local effects or a primary's stream.
    pub fn is_kept(&self) -> bool {
        self.is_on() || lock(&self.window).follows
    }

    /// Whether the log mirrors a primary's stream.
    pub fn follows(&self) -> bool {
        lock(&self.window).follows
    }

    /// Turns the log on, unless it mirrors a primary. The caller holds all shard locks, so that no
    /// command is partly logged.
    pub fn turn_on(&self) {
        let mut window = lock(&self.window);
        if !window.follows {
            window.selected = None;
            self.on.store(true, Ordering::Relaxed);
        }
    }

    /// Turns the log off. The caller holds all shard locks. Later effects are not logged, so
    /// offsets from before and after must not be compared.
    pub fn turn_off(&self) {
        lock(&self.window).last_write = None;
        self.on.store(false, Ordering::Relaxed);
    }

    /// Frees the backlog of a log that has no readers left.
    pub fn free(&self) {
        self.turn_off();
        let mut window = lock(&self.window);
        window.start = window.end;
        window.drop_chunks();
    }

    /// Switches to mirroring a primary's stream and returns the end offset. The caller holds all
    /// shard locks.
    pub fn follow(&self) -> u64 {
        let mut window = lock(&self.window);
        window.follows = true;
        self.on.store(false, Ordering::Relaxed);
        window.end
    }

    /// Switches back to logging local effects and returns the end offset. The caller holds all
    /// shard locks.
    pub fn lead(&self) -> u64 {
        let mut window = lock(&self.window);
        window.follows = false;
        window.selected = None;
        self.on.store(true, Ordering::Relaxed);
        window.end
    }

    /// Like [`ReplicationLog::lead`], and makes `args` the first command after the primary's stream.
    /// Returns the offset after it.
    pub fn lead_with(&self, args: &[&[u8]]) -> u64 {
        let mut window = lock(&self.window);
        window.follows = false;
        window.selected = None;
        window.write_control(args);
        self.on.store(true, Ordering::Relaxed);
        window.end
    }

    /// Discards the backlog and restarts at `offset` with database `selected`. The caller holds all
    /// shard locks and must reset existing readers.
    pub fn restart_at(&self, offset: u64, selected: Option<DbIndex>) {
        let mut window = lock(&self.window);
        window.drop_chunks();
        window.replica_only.clear();
        window.marks.clear();
        window.last_write = None;
        window.start = offset;
        window.end = offset;
        window.selected = selected;
    }

    /// Restores the backlog after the log was restarted. `bytes` end at the log's current offset.
    pub fn restore_backlog(&self, bytes: &[u8]) {
        let mut window = lock(&self.window);
        debug_assert_eq!(window.start, window.end);
        let Some(start) = window.end.checked_sub(bytes.len() as u64) else { return };
        window.start = start;
        window.end = start;
        for chunk in bytes.chunks(window.chunk_size()) {
            window.write(chunk);
        }
        window.trim();
    }

    /// Appends bytes from the primary, after which database `selected` is current. The caller holds
    /// the locks of any shards they changed. Ignored unless the log mirrors a primary. `effects` only
    /// describes the bytes. The caller clears both afterwards.
    pub fn append_raw(&self, bytes: &mut RecordBytes, selected: DbIndex, effects: &Effects) {
        let mut window = lock(&self.window);
        if window.follows {
            let start = window.end;
            bytes.consume(|chunk| window.write(chunk));
            window.note(effects, start);
            if !effects.changes_data && !bytes.last.starts_with(SELECT) {
                window.idle += bytes.len() as u64;
            }
            window.selected = Some(selected);
            window.trim();
        }
    }

    /// Appends a command that changes no data and runs in any database: PING, REPLCONF. Returns the
    /// new end offset.
    pub fn append_control(&self, args: &[&[u8]]) -> u64 {
        let mut window = lock(&self.window);
        if self.is_on() {
            window.write_control(args);
        }
        window.end
    }

    /// Appends an encoded command that the AOF must omit, because a replay would change the
    /// cluster's state. `is_relayed` means that it comes from this server's primary. Returns the
    /// new end offset.
    pub fn append_for_replicas(&self, command: &[u8], is_relayed: bool) -> u64 {
        let mut window = lock(&self.window);
        let is_accepted = if is_relayed { window.follows } else { self.is_on() };
        if is_accepted {
            let start = window.end;
            window.replica_only.push_back(start..start + command.len() as u64);
            window.write(command);
            window.trim();
        }
        window.end
    }

    /// Retains bytes from `offset` on for a reader, regardless of the limit. Replaces the reader's
    /// previous pin.
    pub fn pin(&self, reader: u64, offset: u64) {
        let mut window = lock(&self.window);
        window.pins.insert(reader, offset);
        window.trim();
    }

    /// Pins `offset` for a reader if it is within the backlog; otherwise returns false.
    pub fn pin_if_held(&self, reader: u64, offset: u64) -> bool {
        let mut window = lock(&self.window);
        let held = (window.start..=window.end).contains(&offset);
        if held {
            window.pins.insert(reader, offset);
        }
        held
    }

    /// Releases a reader's pin.
    pub fn unpin(&self, reader: u64) {
        let mut window = lock(&self.window);
        window.pins.remove(&reader);
        window.trim();
    }

    /// Offset after the last byte, and the database that is selected there.
    pub fn position(&self) -> (u64, DbIndex) {
        let window = lock(&self.window);
        (window.end, window.selected.unwrap_or(0))
    }

    /// Returns the end offset and initial database for a new reader. On a primary the database is 0
    /// and the next record starts with SELECT. On a replica, the reader must select the returned
    /// database itself. No write may run meanwhile.
    pub fn begin_reader(&self) -> (u64, DbIndex) {
        let mut window = lock(&self.window);
        if window.follows {
            return (window.end, window.selected.unwrap_or(0));
        }
        window.selected = None;
        (window.end, 0)
    }

    /// Appends one record: all of `effects`, wrapped as a transaction when there are several. The
    /// caller holds the locks of the shards it changed, and clears `effects` afterwards. Returns the
    /// offset after the record.
    pub fn append(&self, effects: &mut Effects) -> u64 {
        let mut window = lock(&self.window);
        if window.follows {
            return window.end;
        }

        let wrap = effects.len() > 1 && effects.done;
        let start = window.end;
        let mut needs_multi = wrap;
        effects.consume(|db, bytes| {
            if window.selected != Some(db) {
                let mut text = Vec::with_capacity(32);
                let mut number = [0; I64_TEXT_MAX];
                let index = format_i64(i64::from(db), &mut number);
                text.extend_from_slice(SELECT);
                write_bulk(&mut text, index);
                window.write(&text);
                window.selected = Some(db);
            }
            if std::mem::take(&mut needs_multi) {
                window.write(b"*1\r\n$5\r\nMULTI\r\n");
            }
            window.write(bytes);
        });
        if wrap {
            window.write(b"*1\r\n$4\r\nEXEC\r\n");
        }

        window.note(effects, start);
        if !effects.changes_data {
            window.idle += effects.bytes.len() as u64;
        }
        window.trim();
        window.end
    }

    /// Sets the backlog size (at least 16 KB). The next append trims any excess.
    pub fn set_limit(&self, limit: usize) {
        lock(&self.window).limit = limit.max(LIMIT_MIN);
    }

    /// The backlog size limit in bytes.
    pub fn limit(&self) -> usize {
        lock(&self.window).limit
    }

    /// Offset after the last byte.
    pub fn end(&self) -> u64 {
        lock(&self.window).end
    }

    /// The log sequence number (LSN): 1, plus all bytes that this process has appended. Unlike an
    /// offset it never goes back, and it is read without the lock.
    #[inline]
    pub fn appended(&self) -> u64 {
        self.appended.load(Ordering::Acquire)
    }

    /// Offset after the last record that has changed data; `None` if none has since the log began.
    pub fn last_write(&self) -> Option<u64> {
        lock(&self.window).last_write
    }

    /// Number of bytes logged for PINGs and messages since the last call.
    pub fn take_idle(&self) -> u64 {
        std::mem::take(&mut lock(&self.window).idle)
    }

    /// The size of the largest record in the backlog, in bytes; 0 if all are below 4 KB.
    pub fn largest_record(&self) -> u64 {
        lock(&self.window).largest_record()
    }

    /// Offset of the first byte still held.
    pub fn start(&self) -> u64 {
        lock(&self.window).start
    }

    /// Appends up to about `max` bytes from `offset` to `out`. Returns the next offset to read.
    pub fn read(&self, offset: u64, max: usize, out: &mut Vec<u8>) -> Result<u64, ReadError> {
        lock(&self.window).read(offset, max, out)
    }

    /// Reads all bytes from `offset` on, except the commands that only replicas receive. Appends the
    /// first `max` of them to `out`.
    pub fn read_for_aof(
        &self,
        offset: u64,
        max: usize,
        out: &mut Vec<u8>,
    ) -> Result<AofRead, ReadError> {
        let mut window = lock(&self.window);
        window.marks.retain(|(_, record)| record.start >= offset);
        let first = window.replica_only.partition_point(|range| range.start < offset);
        let omitted = window.replica_only.range(first..);

        let mut rest = Vec::new();
        let mut room = max as u64;
        let mut next = offset;
        for omitted in omitted.clone().chain([&(window.end..window.end)]) {
            let count = omitted.start.saturating_sub(next).min(room);
            let reached = window.read(next, count as usize, out)?;
            if reached < omitted.start {
                rest.push(reached..omitted.start);
            }
            room -= count;
            next = omitted.end;
        }

        // A record moves forward in the output by the omitted bytes before it.
        let marks = window.marks.iter().map(|(number, record)| {
            let before = omitted.clone().filter(|range| range.start < record.start);
            let shift = offset + before.map(|range| range.end - range.start).sum::<u64>();
            (*number, record.start - shift..record.end - shift)
        });
        Ok(AofRead { end: window.end, rest, marks: marks.collect() })
    }
}

impl Window {
    /// Remembers whether the newest record, which begins at `start`, changes data or belongs to a
    /// mass deletion.
    #[inline]
    fn note(&mut self, effects: &Effects, start: u64) {
        if effects.changes_data {
            self.last_write = Some(self.end);
        }
        if self.end - start >= LARGE_RECORD {
            self.note_large_record(start..self.end);
        }
        if let Some(number) = effects.mark {
            self.marks.push((number, start..self.end));
        }
    }

    #[inline(never)]
    fn note_large_record(&mut self, record: Range<u64>) {
        let bytes = record.end - record.start;
        while self.largest.pop_front_if(|old| old.end <= self.start).is_some() {}
        while self.largest.pop_back_if(|old| old.end - old.start <= bytes).is_some() {}
        self.largest.push_back(record);
    }

    fn largest_record(&self) -> u64 {
        let held = self.largest.iter().find(|record| record.end > self.start);
        held.map_or(0, |record| record.end - record.start)
    }

    fn read(&self, offset: u64, max: usize, out: &mut Vec<u8>) -> Result<u64, ReadError> {
        if offset < self.start {
            return Err(ReadError::Lost);
        }
        if offset > self.end {
            return Err(ReadError::Future);
        }

        // Readers are usually near the end, so search backwards.
        let mut first = self.chunks.len();
        let mut begins = self.end;
        while begins > offset && first > 0 {
            first -= 1;
            begins -= self.chunks[first].len() as u64;
        }

        let mut skip = offset.saturating_sub(begins) as usize;
        let mut left = max;
        for chunk in self.chunks.range(first..) {
            if skip >= chunk.len() {
                skip -= chunk.len();
                continue;
            }

            let part = &chunk[skip..];
            let part = &part[..part.len().min(left)];
            out.extend_from_slice(part);
            left -= part.len();
            skip = 0;
            if left == 0 {
                break;
            }
        }

        Ok(offset + (max - left) as u64)
    }

    fn write_control(&mut self, args: &[&[u8]]) {
        let mut effects = Effects::default();
        effects.add(0, args.iter());
        self.write(&effects.bytes.last);
        self.idle += effects.bytes.len() as u64;
        self.trim();
    }

    fn drop_chunks(&mut self) {
        self.chunks = VecDeque::new();
        self.held = 0;
        self.largest = VecDeque::new();
        self.pinned.set(0);
    }

    fn chunk_size(&self) -> usize {
        (self.limit / 4).clamp(CHUNK_MIN, CHUNK)
    }

    fn write(&mut self, bytes: &[u8]) {
        self.end += bytes.len() as u64;
        let appended = self.appended.load(Ordering::Relaxed) + bytes.len() as u64;
        self.appended.store(appended, Ordering::Release);

        // A chunk from before the limit was lowered is not filled up: only whole chunks are dropped.
        let size = self.chunk_size();
        if let Some(last) = self.chunks.back_mut()
            && last.len() + bytes.len() <= last.capacity().min(size)
        {
            last.extend_from_slice(bytes);
            return;
        }
        let mut chunk = Vec::with_capacity(size.max(bytes.len()));
        chunk.extend_from_slice(bytes);
        self.held += occupied(chunk.capacity());
        self.chunks.push_back(chunk);
    }

    fn trim(&mut self) {
        debug_assert!(self.start <= self.end);
        while self.chunks.len() > 1 {
            let first = self.chunks[0].len() as u64;
            let next = self.start + first;
            let is_in_backlog = self.end - next < self.limit as u64;
            if is_in_backlog || self.pins.values().any(|pin| next > *pin) {
                break;
            }
            self.start += first;
            self.held -= self.chunks.pop_front().map_or(0, |chunk| occupied(chunk.capacity()));
            let gone = self.replica_only.partition_point(|range| range.end <= next);
            self.replica_only.drain(..gone);
        }
        // Without pins, the log exceeds its limit by up to a chunk at each end. The memory beyond
        // that is held for readers, and must not cause evictions.
        self.pinned.set(self.held.saturating_sub(self.limit.saturating_add(2 * self.chunk_size())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expirations_move_before_the_effects_of_their_command_only() {
        let log = ReplicationLog::new(0);
        let build = |names: [&str; 6]| {
            let mut effects = Effects::default();
            for name in names {
                let db = name.len() as DbIndex;
                if name.starts_with('x') {
                    effects.push_expired(&log, db, name.as_bytes());
                } else {
                    effects.push(db, ["INCR", name].iter());
                }
            }
            effects
        };

        let mut effects = build(["a", "x", "bb", "xxx", "cccc", "xx"]);
        effects.put_expirations_first(2);
        let expected = build(["a", "x", "xxx", "xx", "bb", "cccc"]);
        assert_eq!((effects.ends, effects.bytes.last), (expected.ends, expected.bytes.last));
    }

    #[test]
    fn a_record_in_chunks_is_logged_like_one_in_a_single_buffer() {
        let [chunked, single] = [true, false].map(|is_chunked| {
            let log = ReplicationLog::new(usize::MAX);
            let mut effects = Effects::default();
            for n in 0..100 {
                if is_chunked {
                    effects.begin_command();
                }
                let first = effects.len();
                effects.push(n % 3, ["SET", "k", &"v".repeat(usize::from(n) * 300)].iter());
                effects.push_expired(&log, n % 3, b"k");
                effects.put_expirations_first(first);
            }

            assert_eq!(effects.bytes.last_offset() > 0, is_chunked);
            log.append(&mut effects);
            read_all(&log)
        });
        assert!(chunked == single);
    }

    #[test]
    fn the_aof_skips_what_only_replicas_receive() {
        let log = ReplicationLog::new(0);
        log.follow();
        log.append_for_replicas(b"ignored: not from the primary", false);
        log.append_for_replicas(b"12", true);
        log.append_raw(&mut b"ab"[..].into(), 0, &Effects::default());
        log.append_for_replicas(b"34", true);
        log.append_raw(&mut b"cd"[..].into(), 0, &Effects { mark: Some(7), ..Effects::default() });
        log.append_for_replicas(b"56", true);
        assert_eq!(read_all(&log), "12ab34cd56");
        for (offset, wanted) in [(0, "abcd"), (2, "abcd"), (4, "cd"), (8, ""), (10, "")] {
            let marks = Vec::from_iter(wanted.find("cd").map(|at| (7, at as u64..at as u64 + 2)));
            for max in 0..6 {
                let mut out = Vec::new();
                let read = log.read_for_aof(offset, max, &mut out).unwrap();
                for range in read.rest {
                    log.read(range.start, range.count(), &mut out).unwrap();
                }
                assert_eq!((read.end, &read.marks, out), (10, &marks, wanted.into()));
            }
        }
        for _ in 0..3 {
            log.append_raw(&mut [0; LIMIT_MIN][..].into(), 0, &Effects::default());
        }
        assert!(lock(&log.window).replica_only.is_empty());
    }

    fn read_all(log: &ReplicationLog) -> String {
        let mut out = Vec::new();
        log.read(log.start(), usize::MAX, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn records_select_their_database_and_wrap_transactions() {
        let log = ReplicationLog::new(1 << 20);
        log.turn_on();
        let mut effects = Effects::default();
        effects.push(0, ["DEL", "a"].iter());
        log.append(&mut effects);
        effects.clear();
        effects.push(0, ["INCR", "b"].iter());
        effects.push(3, ["INCR", "c"].iter());
        let end = log.append(&mut effects);
        let text = read_all(&log);
        assert_eq!(end, text.len() as u64);
        assert_eq!(
            text.replace("\r\n", " "),
            "*2 $6 SELECT $1 0 *2 $3 DEL $1 a *1 $5 MULTI *2 $4 INCR $1 b \
             *2 $6 SELECT $1 3 *2 $4 INCR $1 c *1 $4 EXEC "
        );
    }

    #[test]
    fn a_replicas_log_holds_only_the_primarys_bytes() {
        let log = ReplicationLog::new(1 << 20);
        log.turn_on();
        let mut effects = Effects::default();
        effects.push(2, ["DEL", "a"].iter());
        let before = log.append(&mut effects);
        assert_eq!(log.follow(), before);
        assert!(!log.is_on() && log.is_kept());
        log.turn_on();
        assert!(!log.is_on(), "it follows");
        log.restart_at(1000, Some(3));
        assert_eq!(log.append(&mut effects), 1000);
        assert_eq!(log.append_control(&[b"PING"]), 1000);
        assert_eq!(log.begin_reader(), (1000, 3));
        log.append_raw(&mut b"*1\r\n$4\r\nPING\r\n"[..].into(), 5, &Effects::default());
        assert_eq!(log.begin_reader(), (1014, 5));
        assert_eq!(log.lead(), 1014);
        log.append_raw(&mut b"late"[..].into(), 5, &Effects::default());
        effects.clear();
        effects.push(5, ["DEL", "b"].iter());
        log.append(&mut effects);
        assert!(read_all(&log).starts_with("*1\r\n$4\r\nPING\r\n*2\r\n$6\r\nSELECT"));
    }

    #[test]
    fn the_backlog_is_bounded_and_reports_lost_offsets() {
        let log = ReplicationLog::new(0);
        log.turn_on();
        let value = vec![b'v'; 1000];
        let mut effects = Effects::default();
        effects.push(0, [&b"SET"[..], b"k", &value].iter());
        for _ in 0..500 {
            log.append(&mut effects);
        }
        assert!(log.end() - log.start() <= 2 * CHUNK as u64);
        assert_eq!(log.read(0, 10, &mut Vec::new()), Err(ReadError::Lost));
        assert_eq!(log.read(log.end() + 1, 10, &mut Vec::new()), Err(ReadError::Future));
        let mut out = Vec::new();
        let mut at = log.start();
        let end = log.end();
        while at < end {
            at = log.read(at, 777, &mut out).unwrap();
        }
        assert_eq!(out.len() as u64, end - log.start());
    }

    #[test]
    fn a_large_record_counts_after_a_larger_one_has_left() {
        let log = ReplicationLog::new(0);
        log.turn_on();
        log.pin(1, 0);
        for bytes in [900_000, 500_000] {
            let mut effects = Effects::default();
            effects.push(0, [&b"SET"[..], b"k", &vec![b'v'; bytes]].iter());
            log.append(&mut effects);
        }
        assert_eq!(log.largest_record() / 1000, 900);

        log.pin(1, log.end() - 1000);
        assert_eq!(log.largest_record() / 1000, 500);
    }

    /// Pinned bytes are freed as soon as they are read, not at the next append. A replica beyond
    /// the backlog limit must get a full resync.
    #[test]
    fn bytes_before_a_readers_pin_are_dropped() {
        let log = ReplicationLog::new(1 << 20);
        log.turn_on();
        log.pin(1, 0);
        log.set_limit(0);
        let value = vec![b'v'; 1000];
        let mut effects = Effects::default();
        effects.push(0, [&b"SET"[..], b"k", &value].iter());
        for _ in 0..500 {
            log.append(&mut effects);
        }
        assert_eq!(log.start(), 0);
        log.pin(1, log.end());
        assert!(log.end() - log.start() <= (LIMIT_MIN + 2 * CHUNK_MIN) as u64);
    }
}
