//! The backlog: the newest bytes of the log, in chunks. The log's mutex protects it.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use ochre_base::ledger::{self, Held, Response, holder};
use ochre_base::memory::occupied;
use ochre_base::num::{I64_TEXT_MAX, format_i64};

use super::effects::{EXEC, MULTI, write_bulk};
use super::{Effects, Mark, ReadError, SELECT};
use crate::shard::DbIndex;

/// Maximum bytes of a chunk that holds more than one record: large enough to amortise its
/// allocation, small enough to drop early.
pub(super) const CHUNK: usize = 64 * 1024;
/// Minimum chunk size. A small backlog uses small chunks, because only whole chunks are dropped.
pub(super) const CHUNK_MIN: usize = 4 * 1024;
/// The size from which [`super::ReplicationLog::largest_record`] counts a record, in bytes.
pub(super) const LARGE_RECORD: u64 = 4096;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    chunks: VecDeque<Vec<u8>>,
    /// The memory that the chunks occupy, in bytes.
    held: usize,
    /// Offset of the first byte held.
    pub(super) start: u64,
    /// Offset after the last byte.
    pub(super) end: u64,
    /// Offset after the last record that has changed data, since the log was restarted or off.
    pub(super) last_write: Option<u64>,
    /// The large records that no larger one has followed, oldest first.
    largest: VecDeque<Range<u64>>,
    /// See [`super::ReplicationLog::take_idle`].
    pub(super) idle: u64,
    /// Backlog size limit in bytes.
    pub(super) limit: usize,
    /// The database that a reader at `end` has selected.
    pub(super) selected: Option<DbIndex>,
    /// Pinned offsets by reader ID. Bytes from these offsets on are kept regardless of the limit.
    pub(super) pins: BTreeMap<u64, u64>,
    /// Like a pin, for bytes that nobody is reading yet. They are dropped when memory is tight.
    pub(super) kept_from: Option<u64>,
    /// Ranges of offsets that replicas receive and the AOF omits, in ascending order.
    pub(super) replica_only: VecDeque<Range<u64>>,
    /// Records of mass deletions that the AOF may not have written yet, in ascending order.
    pub(super) marks: Vec<Mark>,
    /// The log mirrors a primary's stream.
    pub(super) follows: bool,
    /// The bytes beyond the limit, which readers have pinned.
    pinned: Held<holder::Log>,
}

impl Backlog {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Appends all of `effects` as one record, with the SELECTs that it needs.
    pub(super) fn write_record(&mut self, effects: &mut Effects) {
        let start = self.end;
        let is_transaction = effects.is_transaction();
        let mut needs_multi = is_transaction;

        let mut write = |db, bytes: Cow<'_, [u8]>| {
            self.select(db);
            if std::mem::take(&mut needs_multi) {
                self.write(MULTI);
            }
            self.write_chunk(bytes);
        };
        match effects.only_db() {
            Some(db) => effects.bytes.consume(|chunk| write(db, chunk)),
            None => effects.consume(|db, effect| write(db, effect.into())),
        }
        if is_transaction {
            self.write(EXEC);
        }

        self.note(effects, start);
        if !effects.changes_data {
            self.idle += effects.bytes.len() as u64;
        }
        self.trim();
    }

    fn select(&mut self, db: DbIndex) {
        if self.selected.replace(db) != Some(db) {
            let mut text = Vec::with_capacity(64);
            text.extend_from_slice(SELECT);
            write_bulk(&mut text, format_i64(db.into(), &mut [0; I64_TEXT_MAX]));
            self.write(&text);
        }
    }

    /// Appends the records from the log buffer, which all change data.
    #[inline]
    pub(super) fn write_buffered(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.write_in_pieces(bytes);
            self.last_write = Some(self.end);
        }
    }

    /// Appends many small records. Unlike one large record, they need not leave the backlog together.
    pub(super) fn write_in_pieces(&mut self, bytes: &[u8]) {
        let (first, rest) = bytes.split_at(self.room().min(bytes.len()));
        self.write(first);
        for piece in rest.chunks(self.chunk_size()) {
            self.write(piece);
        }
        self.trim();
    }

    /// Bytes that the last chunk can still take.
    fn room(&self) -> usize {
        // A chunk from before the limit was lowered is not filled up: only whole chunks are dropped.
        let room =
            |last: &Vec<u8>| last.capacity().min(self.chunk_size()).saturating_sub(last.len());
        self.chunks.back().map_or(0, room)
    }

    /// Remembers whether the newest record, which begins at `start`, changes data or belongs to a
    /// mass deletion.
    #[inline]
    pub(super) fn note(&mut self, effects: &Effects, start: u64) {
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

    pub(super) fn largest_record(&self) -> u64 {
        let held = self.largest.iter().find(|record| record.end > self.start);
        held.map_or(0, |record| record.end - record.start)
    }

    pub(super) fn read(
        &self,
        offset: u64,
        max: usize,
        out: &mut Vec<u8>,
    ) -> Result<u64, ReadError> {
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

    pub(super) fn write_control(&mut self, args: &[&[u8]]) {
        let mut effects = Effects::default();
        effects.add(0, args.iter());
        self.write(&effects.bytes.last);
        self.idle += effects.bytes.len() as u64;
        self.trim();
    }

    pub(super) fn drop_chunks(&mut self) {
        self.chunks = VecDeque::new();
        self.held = 0;
        self.largest = VecDeque::new();
        self.pinned.set(0);
    }

    fn chunk_size(&self) -> usize {
        (self.limit / 4).clamp(CHUNK_MIN, CHUNK)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        self.end += bytes.len() as u64;

        if bytes.len() <= self.room()
            && let Some(last) = self.chunks.back_mut()
        {
            last.extend_from_slice(bytes);
            return;
        }
        let mut chunk = Vec::with_capacity(self.chunk_size().max(bytes.len()));
        chunk.extend_from_slice(bytes);
        self.push(chunk);
    }

    /// Like [`Backlog::write`], but takes a full chunk of a record over, so that it is not in memory twice.
    pub(super) fn write_chunk(&mut self, chunk: Cow<'_, [u8]>) {
        match chunk {
            Cow::Borrowed(bytes) => self.write(bytes),
            Cow::Owned(chunk) => {
                self.end += chunk.len() as u64;
                self.push(chunk);
            }
        }
    }

    fn push(&mut self, chunk: Vec<u8>) {
        // Between large records, a chunk may have no more than an EXEC and a MULTI.
        if let Some(last) = self.chunks.back_mut().filter(|it| it.len() < it.capacity() / 2) {
            self.held -= occupied(last.capacity());
            last.shrink_to_fit();
            self.held += occupied(last.capacity());
        }

        self.held += occupied(chunk.capacity());
        self.chunks.push_back(chunk);
    }

    pub(super) fn trim(&mut self) {
        debug_assert!(self.start <= self.end);
        let is_tight = ledger::calls_for(Response::Drop);
        let kept_from = self.kept_from.filter(|_| !is_tight);
        // Without pins, the log exceeds its limit by up to a chunk at each end.
        let usual = self.limit.saturating_add(2 * self.chunk_size());

        while let Some(first) = self.chunks.front().map(|chunk| chunk.len() as u64) {
            let next = self.start + first;
            // A large record leaves only as a whole, so its tail would keep all of it.
            let is_spare = is_tight && self.end - self.start > usual as u64;
            let is_in_backlog = self.end - next < self.limit as u64 && !is_spare;
            if is_in_backlog || self.pins.values().chain(&kept_from).any(|pin| next > *pin) {
                break;
            }
            self.start += first;
            self.held -= self.chunks.pop_front().map_or(0, |chunk| occupied(chunk.capacity()));
            let gone = self.replica_only.partition_point(|range| range.end <= next);
            self.replica_only.drain(..gone);
        }
        // The memory beyond the usual size is held for readers, and must not cause evictions.
        self.pinned.set(self.held.saturating_sub(usual));
    }
}
