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
//! **Ordinary writes take no lock.** They go through the log buffer ([`ochre_base::log_buffer`]), and a
//! reader first drains that into the backlog. The log's end is the reserved one, so a reader may wait for a
//! copy. Any other change holds the mutex and closes the buffer: another database, a large record, a
//! message, a change of the mode. The next ordinary write opens it again.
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

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ochre_base::log_buffer::{Head, LogBuffer};
use ochre_base::padded::CachePadded;

use self::backlog::Backlog;
pub use self::effects::Effects;
use crate::record::RecordBytes;
use crate::shard::DbIndex;
use crate::sync::{Mutex, MutexGuard, lock};

/// Size of the log buffer, in bytes. Writers take the mutex each time that it is full.
const LOG_BUFFER: usize = 64 * 1024;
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
    head: Arc<Head>,
    /// The offset minus the LSN, wrapping. It changes only when the log restarts.
    offset_shift: AtomicU64,
    state: CachePadded<Mutex<State>>,
}

/// The log is the backlog, followed by the undrained bytes of the buffer.
#[derive(Debug)]
struct State {
    backlog: Backlog,
    buffer: LogBuffer,
}

impl State {
    /// Closes the buffer, and changes the backlog. Returns the new end offset.
    #[inline]
    fn change(&mut self, change: impl FnOnce(&mut Backlog)) -> u64 {
        self.backlog.write_buffered(self.buffer.close());

        let before = self.backlog.end;
        change(&mut self.backlog);
        self.buffer.skip(self.backlog.end - before);
        self.backlog.end
    }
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
        let buffer = LogBuffer::new(LOG_BUFFER);
        let backlog = Backlog::new(limit.max(LIMIT_MIN));
        Self {
            on: AtomicBool::new(false),
            unlinks: AtomicBool::new(false),
            head: buffer.head(),
            offset_shift: AtomicU64::new(0),
            state: CachePadded(Mutex::new(State { backlog, buffer })),
        }
    }

    /// Takes the mutex. The backlog may lack the newest records.
    #[inline]
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Takes the mutex, and gives the backlog all records that were reserved before this call.
    fn drained(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        let State { backlog, buffer } = &mut *state;
        backlog.write_buffered(buffer.drain());
        state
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
        self.is_on() || self.state().backlog.follows
    }

    /// Whether the log mirrors a primary's stream.
    pub fn follows(&self) -> bool {
        self.state().backlog.follows
    }

    /// Turns the log on, unless it mirrors a primary. The caller holds all shard locks, so that no
    /// command is partly logged.
    pub fn turn_on(&self) {
        self.state().change(|backlog| {
            if !backlog.follows {
                backlog.selected = None;
                self.on.store(true, Ordering::Relaxed);
            }
        });
    }

    /// Turns the log off. The caller holds all shard locks. Later effects are not logged, so
    /// offsets from before and after must not be compared.
    pub fn turn_off(&self) {
        self.state().change(|backlog| backlog.last_write = None);
        self.on.store(false, Ordering::Relaxed);
    }

    /// Frees the backlog of a log that has no readers left.
    pub fn free(&self) {
        self.turn_off();
        let mut state = self.state();
        state.change(|backlog| {
            backlog.start = backlog.end;
            backlog.drop_chunks();
        });
        state.buffer.shrink();
    }

    /// Switches to mirroring a primary's stream and returns the end offset. The caller holds all
    /// shard locks.
    pub fn follow(&self) -> u64 {
        self.state().change(|backlog| {
            backlog.follows = true;
            self.on.store(false, Ordering::Relaxed);
        })
    }

    /// Switches back to logging local effects and returns the end offset. The caller holds all
    /// shard locks.
    pub fn lead(&self) -> u64 {
        self.state().change(|backlog| {
            backlog.follows = false;
            backlog.selected = None;
            self.on.store(true, Ordering::Relaxed);
        })
    }

    /// Like [`ReplicationLog::lead`], and makes `args` the first command after the primary's stream.
    /// Returns the offset after it.
    pub fn lead_with(&self, args: &[&[u8]]) -> u64 {
        self.state().change(|backlog| {
            backlog.follows = false;
            backlog.selected = None;
            backlog.write_control(args);
            self.on.store(true, Ordering::Relaxed);
        })
    }

    /// Discards the backlog and restarts at `offset` with database `selected`. The caller holds all
    /// shard locks and must reset existing readers.
    pub fn restart_at(&self, offset: u64, selected: Option<DbIndex>) {
        let State { backlog, buffer } = &mut *self.state();
        buffer.close();
        self.offset_shift.store(offset.wrapping_sub(self.head.reserved()), Ordering::Release);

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
        self.state().change(|backlog| {
            debug_assert_eq!(backlog.start, backlog.end);
            let Some(start) = backlog.end.checked_sub(bytes.len() as u64) else { return };
            backlog.start = start;
            backlog.end = start;
            backlog.write_in_pieces(bytes);
        });
    }

    /// Appends bytes from the primary, after which database `selected` is current. The caller holds
    /// the locks of any shards they changed. Ignored unless the log mirrors a primary. `effects` only
    /// describes the bytes. The caller clears both afterwards.
    pub fn append_raw(&self, bytes: &mut RecordBytes, selected: DbIndex, effects: &Effects) {
        self.state().change(|backlog| {
            if backlog.follows {
                let start = backlog.end;
                bytes.consume(|chunk| backlog.write_chunk(chunk));
                backlog.note(effects, start);
                if !effects.changes_data && !bytes.last.starts_with(SELECT) {
                    backlog.idle += bytes.len() as u64;
                }
                backlog.selected = Some(selected);
                backlog.trim();
            }
        });
    }

    /// Appends a command that changes no data and runs in any database: PING, REPLCONF. Returns the
    /// new end offset.
    pub fn append_control(&self, args: &[&[u8]]) -> u64 {
        self.state().change(|backlog| {
            if self.is_on() {
                backlog.write_control(args);
            }
        })
    }

    /// Appends an encoded command that the AOF must omit, because a replay would change the
    /// cluster's state. `is_relayed` means that it comes from this server's primary. Returns the
    /// new end offset.
    pub fn append_for_replicas(&self, command: &[u8], is_relayed: bool) -> u64 {
        self.state().change(|backlog| {
            let is_accepted = if is_relayed { backlog.follows } else { self.is_on() };
            if is_accepted {
                let start = backlog.end;
                backlog.replica_only.push_back(start..start + command.len() as u64);
                backlog.write(command);
                backlog.trim();
            }
        })
    }

    /// Retains bytes from `offset` on for a reader, regardless of the limit. Replaces the reader's
    /// previous pin.
    pub fn pin(&self, reader: u64, offset: u64) {
        let backlog = &mut self.state().backlog;
        backlog.pins.insert(reader, offset);
        backlog.trim();
    }

    /// Retains the bytes from `offset` on in case a reader asks for them, while there is memory to spare.
    pub fn keep_from(&self, offset: Option<u64>) {
        let backlog = &mut self.state().backlog;
        backlog.kept_from = offset;
        backlog.trim();
    }

    /// Drops what the log only keeps in case, if the ledger calls for that. An idle log has no append that would.
    pub fn trim(&self) {
        self.state().backlog.trim();
    }

    /// Pins `offset` for a reader if it is within the backlog; otherwise returns false.
    pub fn pin_if_held(&self, reader: u64, offset: u64) -> bool {
        let backlog = &mut self.drained().backlog;
        let held = (backlog.start..=backlog.end).contains(&offset);
        if held {
            backlog.pins.insert(reader, offset);
        }
        held
    }

    /// Releases a reader's pin.
    pub fn unpin(&self, reader: u64) {
        let backlog = &mut self.state().backlog;
        backlog.pins.remove(&reader);
        backlog.trim();
    }

    /// Offset after the last byte, and the database that is selected there.
    pub fn position(&self) -> (u64, DbIndex) {
        let backlog = &self.drained().backlog;
        (backlog.end, backlog.selected.unwrap_or(0))
    }

    /// Returns the end offset and initial database for a new reader. On a primary the database is 0
    /// and the next record starts with SELECT. On a replica, the reader must select the returned
    /// database itself. No write may run meanwhile.
    pub fn begin_reader(&self) -> (u64, DbIndex) {
        let mut state = self.state();
        let end =
            state.change(|backlog| backlog.selected = backlog.selected.filter(|_| backlog.follows));
        (end, state.backlog.selected.unwrap_or(0))
    }

    /// Appends one record: all of `effects`, wrapped as a transaction when there are several. The
    /// caller holds the locks of the shards it changed, and clears `effects` afterwards. Returns the
    /// offset after the record.
    pub fn append(&self, effects: &mut Effects) -> u64 {
        debug_assert!(effects.writer.as_ref().is_none_or(|it| it.belongs_to(&self.head)));
        match effects.append_to_buffer() {
            Some(lsn) => self.offset_of(lsn),
            None => self.append_under_mutex(effects),
        }
    }

    /// The offset of an LSN. The caller keeps the log from restarting.
    #[inline]
    fn offset_of(&self, lsn: u64) -> u64 {
        lsn.wrapping_add(self.offset_shift.load(Ordering::Relaxed))
    }

    #[inline(never)]
    fn append_under_mutex(&self, effects: &mut Effects) -> u64 {
        let mut state = self.state();
        if state.backlog.follows {
            return state.backlog.end;
        }
        // All writers meet a full buffer together, and the first one has made room.
        if let Some(lsn) = effects.append_to_buffer() {
            return self.offset_of(lsn);
        }

        // Writers that take turns between databases would only open the buffer to close it.
        let steady_db = effects.ordinary_db().filter(|db| state.backlog.selected == Some(*db));
        let end = state.change(|backlog| backlog.write_record(effects));
        if let Some(db) = steady_db {
            state.buffer.open(db.into());
            effects.writer.get_or_insert_with(|| state.buffer.writer());
        }
        end
    }

    /// Sets the backlog size (at least 16 KB). The next append trims any excess.
    pub fn set_limit(&self, limit: usize) {
        self.state().backlog.limit = limit.max(LIMIT_MIN);
    }

    /// The backlog size limit in bytes.
    pub fn limit(&self) -> usize {
        self.state().backlog.limit
    }

    /// Offset after the last reserved byte. Takes no lock.
    pub fn end(&self) -> u64 {
        loop {
            let shift = self.offset_shift.load(Ordering::Acquire);
            let lsn = self.head.reserved();
            if shift == self.offset_shift.load(Ordering::Relaxed) {
                return lsn.wrapping_add(shift);
            }
        }
    }

    /// The log sequence number (LSN): 1, plus all bytes that this process has appended. Unlike an
    /// offset it never goes back, and it is read without the lock.
    #[inline]
    pub fn appended(&self) -> u64 {
        1 + self.head.reserved()
    }

    /// Offset after the last record that has changed data; `None` if none has since the log began.
    pub fn last_write(&self) -> Option<u64> {
        self.drained().backlog.last_write
    }

    /// Number of bytes logged for PINGs and messages since the last call.
    pub fn take_idle(&self) -> u64 {
        std::mem::take(&mut self.state().backlog.idle)
    }

    /// The size of the largest record in the backlog, in bytes; 0 if all are below 4 KB.
    pub fn largest_record(&self) -> u64 {
        self.state().backlog.largest_record()
    }

    /// Offset of the first byte still held.
    pub fn start(&self) -> u64 {
        self.drained().backlog.start
    }

    /// Appends up to about `max` bytes from `offset` to `out`. Returns the next offset to read.
    pub fn read(&self, offset: u64, max: usize, out: &mut Vec<u8>) -> Result<u64, ReadError> {
        self.drained().backlog.read(offset, max, out)
    }

    /// Reads all bytes from `offset` on, except the commands that only replicas receive. Appends the
    /// first `max` of them to `out`.
    pub fn read_for_aof(
        &self,
        offset: u64,
        max: usize,
        out: &mut Vec<u8>,
    ) -> Result<AofRead, ReadError> {
        let backlog = &mut self.drained().backlog;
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
