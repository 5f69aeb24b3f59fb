//! The replication log: every effect of every write, once, in order, as RESP commands.
//!
//! A record is appended while its command still holds its shard locks. Conflicting commands share a
//! lock, so the log's order is a serial order of the effects, and replaying the log gives the same
//! state (I7). The byte offset is the replication offset. A transaction is one contiguous record,
//! wrapped in MULTI and EXEC here; SELECT is inserted here when the database changes.
//!
//! The log keeps a bounded backlog of chunks behind one mutex. Readers (the append-only file,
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

mod backlog;
mod effects;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ochre_base::memory::Uncounted;
use ochre_base::num::{I64_TEXT_MAX, format_i64};

use self::backlog::Backlog;
pub use self::effects::Effects;
use self::effects::write_bulk;
use crate::record::RecordBytes;
use crate::shard::DbIndex;
use crate::sync::{Mutex, lock};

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

/// The replication log: a bounded backlog of write commands, read by the AOF and replicas.
#[derive(Debug)]
pub struct ReplicationLog {
    on: AtomicBool,
    /// Server-initiated deletions are logged as UNLINK: see [`ReplicationLog::deletion`].
    unlinks: AtomicBool,
    appended: Arc<AtomicU64>,
    backlog: Mutex<Backlog>,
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
            backlog: Mutex::new(Backlog {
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
        self.is_on() || lock(&self.backlog).follows
    }

    /// Whether the log mirrors a primary's stream.
    pub fn follows(&self) -> bool {
        lock(&self.backlog).follows
    }

    /// Turns the log on, unless it mirrors a primary. The caller holds all shard locks, so that no
    /// command is partly logged.
    pub fn turn_on(&self) {
        let mut backlog = lock(&self.backlog);
        if !backlog.follows {
            backlog.selected = None;
            self.on.store(true, Ordering::Relaxed);
        }
    }

    /// Turns the log off. The caller holds all shard locks. Later effects are not logged, so
    /// offsets from before and after must not be compared.
    pub fn turn_off(&self) {
        lock(&self.backlog).last_write = None;
        self.on.store(false, Ordering::Relaxed);
    }

    /// Frees the backlog of a log that has no readers left.
    pub fn free(&self) {
        self.turn_off();
        let mut backlog = lock(&self.backlog);
        backlog.start = backlog.end;
        backlog.drop_chunks();
    }

    /// Switches to mirroring a primary's stream and returns the end offset. The caller holds all
    /// shard locks.
    pub fn follow(&self) -> u64 {
        let mut backlog = lock(&self.backlog);
        backlog.follows = true;
        self.on.store(false, Ordering::Relaxed);
        backlog.end
    }

    /// Switches back to logging local effects and returns the end offset. The caller holds all
    /// shard locks.
    pub fn lead(&self) -> u64 {
        let mut backlog = lock(&self.backlog);
        backlog.follows = false;
        backlog.selected = None;
        self.on.store(true, Ordering::Relaxed);
        backlog.end
    }

    /// Like [`ReplicationLog::lead`], and makes `args` the first command after the primary's stream.
    /// Returns the offset after it.
    pub fn lead_with(&self, args: &[&[u8]]) -> u64 {
        let mut backlog = lock(&self.backlog);
        backlog.follows = false;
        backlog.selected = None;
        backlog.write_control(args);
        self.on.store(true, Ordering::Relaxed);
        backlog.end
    }

    /// Discards the backlog and restarts at `offset` with database `selected`. The caller holds all
    /// shard locks and must reset existing readers.
    pub fn restart_at(&self, offset: u64, selected: Option<DbIndex>) {
        let mut backlog = lock(&self.backlog);
        backlog.drop_chunks();
        backlog.replica_only.clear();
        backlog.marks.clear();
        backlog.last_write = None;
        backlog.start = offset;
        backlog.end = offset;
        backlog.selected = selected;
    }

    /// Restores the backlog after the log was restarted. `bytes` end at the log's current offset.
    pub fn restore_backlog(&self, bytes: &[u8]) {
        let mut backlog = lock(&self.backlog);
        debug_assert_eq!(backlog.start, backlog.end);
        let Some(start) = backlog.end.checked_sub(bytes.len() as u64) else { return };
        backlog.start = start;
        backlog.end = start;
        for chunk in bytes.chunks(backlog.chunk_size()) {
            backlog.write(chunk);
        }
        backlog.trim();
    }

    /// Appends bytes from the primary, after which database `selected` is current. The caller holds
    /// the locks of any shards they changed. Ignored unless the log mirrors a primary. `effects` only
    /// describes the bytes. The caller clears both afterwards.
    pub fn append_raw(&self, bytes: &mut RecordBytes, selected: DbIndex, effects: &Effects) {
        let mut backlog = lock(&self.backlog);
        if backlog.follows {
            let start = backlog.end;
            bytes.consume(|chunk| backlog.write(chunk));
            backlog.note(effects, start);
            if !effects.changes_data && !bytes.last.starts_with(SELECT) {
                backlog.idle += bytes.len() as u64;
            }
            backlog.selected = Some(selected);
            backlog.trim();
        }
    }

    /// Appends a command that changes no data and runs in any database: PING, REPLCONF. Returns the
    /// new end offset.
    pub fn append_control(&self, args: &[&[u8]]) -> u64 {
        let mut backlog = lock(&self.backlog);
        if self.is_on() {
            backlog.write_control(args);
        }
        backlog.end
    }

    /// Appends an encoded command that the AOF must omit, because a replay would change the
    /// cluster's state. `is_relayed` means that it comes from this server's primary. Returns the
    /// new end offset.
    pub fn append_for_replicas(&self, command: &[u8], is_relayed: bool) -> u64 {
        let mut backlog = lock(&self.backlog);
        let is_accepted = if is_relayed { backlog.follows } else { self.is_on() };
        if is_accepted {
            let start = backlog.end;
            backlog.replica_only.push_back(start..start + command.len() as u64);
            backlog.write(command);
            backlog.trim();
        }
        backlog.end
    }

    /// Retains bytes from `offset` on for a reader, regardless of the limit. Replaces the reader's
    /// previous pin.
    pub fn pin(&self, reader: u64, offset: u64) {
        let mut backlog = lock(&self.backlog);
        backlog.pins.insert(reader, offset);
        backlog.trim();
    }

    /// Pins `offset` for a reader if it is within the backlog; otherwise returns false.
    pub fn pin_if_held(&self, reader: u64, offset: u64) -> bool {
        let mut backlog = lock(&self.backlog);
        let held = (backlog.start..=backlog.end).contains(&offset);
        if held {
            backlog.pins.insert(reader, offset);
        }
        held
    }

    /// Releases a reader's pin.
    pub fn unpin(&self, reader: u64) {
        let mut backlog = lock(&self.backlog);
        backlog.pins.remove(&reader);
        backlog.trim();
    }

    /// Offset after the last byte, and the database that is selected there.
    pub fn position(&self) -> (u64, DbIndex) {
        let backlog = lock(&self.backlog);
        (backlog.end, backlog.selected.unwrap_or(0))
    }

    /// Returns the end offset and initial database for a new reader. On a primary the database is 0
    /// and the next record starts with SELECT. On a replica, the reader must select the returned
    /// database itself. No write may run meanwhile.
    pub fn begin_reader(&self) -> (u64, DbIndex) {
        let mut backlog = lock(&self.backlog);
        if backlog.follows {
            return (backlog.end, backlog.selected.unwrap_or(0));
        }
        backlog.selected = None;
        (backlog.end, 0)
    }

    /// Appends one record: all of `effects`, wrapped as a transaction when there are several. The
    /// caller holds the locks of the shards it changed, and clears `effects` afterwards. Returns the
    /// offset after the record.
    pub fn append(&self, effects: &mut Effects) -> u64 {
        let mut backlog = lock(&self.backlog);
        if backlog.follows {
            return backlog.end;
        }

        let wrap = effects.len() > 1 && effects.done;
        let start = backlog.end;
        let mut needs_multi = wrap;
        effects.consume(|db, bytes| {
            if backlog.selected != Some(db) {
                let mut text = Vec::with_capacity(32);
                let mut number = [0; I64_TEXT_MAX];
                let index = format_i64(i64::from(db), &mut number);
                text.extend_from_slice(SELECT);
                write_bulk(&mut text, index);
                backlog.write(&text);
                backlog.selected = Some(db);
            }
            if std::mem::take(&mut needs_multi) {
                backlog.write(b"*1\r\n$5\r\nMULTI\r\n");
            }
            backlog.write(bytes);
        });
        if wrap {
            backlog.write(b"*1\r\n$4\r\nEXEC\r\n");
        }

        backlog.note(effects, start);
        if !effects.changes_data {
            backlog.idle += effects.bytes.len() as u64;
        }
        backlog.trim();
        backlog.end
    }

    /// Sets the backlog size (at least 16 KB). The next append trims any excess.
    pub fn set_limit(&self, limit: usize) {
        lock(&self.backlog).limit = limit.max(LIMIT_MIN);
    }

    /// The backlog size limit in bytes.
    pub fn limit(&self) -> usize {
        lock(&self.backlog).limit
    }

    /// Offset after the last byte.
    pub fn end(&self) -> u64 {
        lock(&self.backlog).end
    }

    /// The log sequence number (LSN): 1, plus all bytes that this process has appended. Unlike an
    /// offset it never goes back, and it is read without the lock.
    #[inline]
    pub fn appended(&self) -> u64 {
        self.appended.load(Ordering::Acquire)
    }

    /// Offset after the last record that has changed data; `None` if none has since the log began.
    pub fn last_write(&self) -> Option<u64> {
        lock(&self.backlog).last_write
    }

    /// Number of bytes logged for PINGs and messages since the last call.
    pub fn take_idle(&self) -> u64 {
        std::mem::take(&mut lock(&self.backlog).idle)
    }

    /// The size of the largest record in the backlog, in bytes; 0 if all are below 4 KB.
    pub fn largest_record(&self) -> u64 {
        lock(&self.backlog).largest_record()
    }

    /// Offset of the first byte still held.
    pub fn start(&self) -> u64 {
        lock(&self.backlog).start
    }

    /// Appends up to about `max` bytes from `offset` to `out`. Returns the next offset to read.
    pub fn read(&self, offset: u64, max: usize, out: &mut Vec<u8>) -> Result<u64, ReadError> {
        lock(&self.backlog).read(offset, max, out)
    }

    /// Reads all bytes from `offset` on, except the commands that only replicas receive. Appends the
    /// first `max` of them to `out`.
    pub fn read_for_aof(
        &self,
        offset: u64,
        max: usize,
        out: &mut Vec<u8>,
    ) -> Result<AofRead, ReadError> {
        let mut backlog = lock(&self.backlog);
        backlog.marks.retain(|(_, record)| record.start >= offset);
        let first = backlog.replica_only.partition_point(|range| range.start < offset);
        let omitted = backlog.replica_only.range(first..);

        let mut rest = Vec::new();
        let mut room = max as u64;
        let mut next = offset;
        for omitted in omitted.clone().chain([&(backlog.end..backlog.end)]) {
            let count = omitted.start.saturating_sub(next).min(room);
            let reached = backlog.read(next, count as usize, out)?;
            if reached < omitted.start {
                rest.push(reached..omitted.start);
            }
            room -= count;
            next = omitted.end;
        }

        // A record moves forward in the output by the omitted bytes before it.
        let marks = backlog.marks.iter().map(|(number, record)| {
            let before = omitted.clone().filter(|range| range.start < record.start);
            let shift = offset + before.map(|range| range.end - range.start).sum::<u64>();
            (*number, record.start - shift..record.end - shift)
        });
        Ok(AofRead { end: backlog.end, rest, marks: marks.collect() })
    }
}

#[cfg(test)]
mod tests;
