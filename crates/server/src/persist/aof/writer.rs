//! Appends the replication log to one incremental file, as sealed parts (`ochre_aof::notes`).
//!
//! Invariant: `synced <= written`, in the file and in the log. The file ends with a whole part.
//!
//! Only the start of a large part is buffered. The rest stays pinned in the log, and is read from there
//! twice: for the checksum, and for the write.
//!
//! **Failure.** A failed write is cut off, and the same bytes are tried again. Any other failure
//! leaves the file in an unknown state, and the writer must be dropped.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_aof::notes::{self, Insert, Position, Sealer};
use ochre_aof::verify::Verdict;
use ochre_base::ledger::{Held, holder};
use ochre_config::Settings;
use ochre_disk::File;
use ochre_engine::actions::history;
use ochre_engine::engine::Engine;
use ochre_keyspace::log::{AofRead, Mark, ReadError, recycle};
use ochre_os::thread;
use ochre_resp::push_command;

/// The AOF's reader ID in the log. Replicas use their client IDs, which start at 1.
pub(super) const PIN: u64 = 0;
/// Bytes reserved for the annotations of one AOF write: its size, replication position and checksum
/// line.
const NOTES_MAX: usize = 1100;
/// Maximum bytes of commands that are copied out of the log at a time.
const BUFFER_MAX: usize = 1 << 20;

/// A disk error of the AOF, by its consequence.
#[derive(Debug)]
pub(super) enum Failure {
    /// The file is sound, and the write can be tried again.
    Write(io::Error),
    /// The file may lack data that it has accepted.
    Loss(io::Error),
}

fn lost(_: ReadError) -> Failure {
    Failure::Loss(io::Error::other("unwritten data is missing from the replication log"))
}

/// The offsets at the end of one write to the AOF.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Progress {
    /// The offset in the file.
    pub(super) bytes: u64,
    /// The offset in the replication log.
    pub(super) offset: u64,
}

/// The writer of the current incremental file.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) name: String,
    pub(super) file: Arc<File>,
    pub(super) written: Progress,
    pub(super) synced: Progress,
    sealer: Sealer,
    /// Commands were synced, and no checksum line of the AOF records that yet.
    needs_sync_note: bool,
    /// The replication epoch of the last position recorded in the AOF; `None` if the next write
    /// must record its position.
    noted_epoch: Option<u64>,
    /// Unix second of the last timestamp.
    noted_s: i64,
    /// The SELECT that must precede the first command.
    select: Vec<u8>,
    /// The bytes of the next write, with their checksum line. They are not in the file yet.
    part: Vec<u8>,
    /// The ranges of the log that belong into `part` at the index `rest_at`.
    rest: Vec<Range<u64>>,
    rest_at: usize,
    /// The log offset after the commands in `part`.
    part_end: u64,
    held: Held<holder::Server>,
}

impl Writer {
    /// A writer for an empty file. [`Writer::begin`] must follow.
    pub(super) fn new(name: String, file: File) -> Self {
        Self {
            name,
            file: Arc::new(file),
            written: Progress::default(),
            synced: Progress::default(),
            sealer: Sealer::default(),
            needs_sync_note: false,
            noted_epoch: None,
            noted_s: 0,
            select: Vec::new(),
            part: Vec::new(),
            rest: Vec::new(),
            rest_at: 0,
            part_end: 0,
            held: Held::default(),
        }
    }

    /// Continues a file that was loaded and synced. The next checksum line covers the bytes after
    /// the file's last one.
    pub(super) fn resume(&mut self, verdict: Verdict) {
        self.written.bytes = verdict.good;
        self.synced.bytes = verdict.good;
        self.sealer = verdict.sealer;
        if verdict.sealed < verdict.good {
            notes::push_position(&mut self.part, None);
        }
        // Otherwise later damage in these bytes would pass for the hole of an unsynced write.
        if !self.part.is_empty() || verdict.good - verdict.synced >= notes::SECTOR {
            self.sealer.seal(&mut self.part, Some(0));
        }
    }

    /// Starts reading the replication log at its end. The caller holds all shard locks.
    pub(super) fn begin(&mut self, engine: &Engine) {
        self.begin_after(engine, None);
    }

    /// Like [`Writer::begin`], but goes on where a `previous` writer has stopped, which must be synced. A record
    /// such as PING needs no shard lock, and would otherwise count as synced although no file has its offset.
    pub(super) fn begin_after(&mut self, engine: &Engine, previous: Option<&Self>) {
        let (end, db) = engine.log.begin_reader();
        let start = previous.map_or(end, |it| it.written.offset);
        engine.log.pin(PIN, start);
        self.written.offset = start;
        self.synced.offset = start;
        self.part_end = start;
        self.noted_epoch = None;
        self.select.clear();
        if engine.log.follows() {
            // The primary sends SELECT only when the database changes, so the file needs its own.
            push_command(&mut self.select, &["SELECT", &db.to_string()]);
        }
    }

    /// Prepares the log's new records as the next write. Returns the records of mass deletions,
    /// with their ranges in the file.
    pub(super) fn prepare(
        &mut self,
        engine: &Engine,
        settings: &Settings,
    ) -> Result<Vec<Mark>, Failure> {
        debug_assert!(self.part.is_empty());
        let read = engine.log.read_for_aof(self.written.offset, BUFFER_MAX, &mut self.part);
        let AofRead { end, rest, mut marks } = read.map_err(lost)?;
        if end == self.written.offset {
            return Ok(marks);
        }
        self.held.set(self.part.capacity());
        self.rest = rest;

        let mut head = std::mem::take(&mut self.select);
        let command_bytes = (head.len() + self.part.len()) as u64 + self.rest_bytes();
        if settings.aof_timestamps {
            // The clock is read after the log, so that no command is dated before it ran. Recovery
            // to a point in time relies on that.
            let now_s = engine.host.now().unix_ms.seconds();
            if std::mem::replace(&mut self.noted_s, now_s) != now_s {
                head.extend(notes::time(now_s));
            }
        }
        // The notes must not double the buffer of a large write.
        self.part.reserve_exact(head.len() + NOTES_MAX);
        self.part.splice(..0, head.iter().copied());

        self.rest_at = self.part.len();
        let mut insert = Insert::at(self.rest_at);
        self.read_rest(engine, |bytes| {
            insert.add(bytes);
            Ok(())
        })?;

        self.note_position(engine, end, command_bytes);
        self.part_end = end;
        let announcement_len = self.seal(&insert);
        self.rest_at += announcement_len;

        // The marks count from the first record. The announcement and the head now precede it.
        let start = self.written.bytes + (announcement_len + head.len()) as u64;
        for (_, record) in &mut marks {
            *record = start + record.start..start + record.end;
        }
        let wait_us = engine.debug.aof_flush_sleep_us.load(Ordering::Relaxed);
        if wait_us > 0 {
            // DEBUG AOF-FLUSH-SLEEP, for tests.
            thread::sleep(Duration::from_micros(wait_us));
        }
        Ok(marks)
    }

    /// Records the replication position after the prepared write, unless the size of its commands
    /// implies the position.
    fn note_position(&mut self, engine: &Engine, offset: u64, command_bytes: u64) {
        let epoch = Some(engine.history.epoch());
        if engine.primary_link.divergence().is_some()
            || engine.saves.aof_gaps.load(Ordering::Relaxed) > 0
        {
            // The files lack a write of this history.
            self.noted_epoch = None;
            notes::push_position(&mut self.part, None);
        } else if self.noted_epoch != epoch || self.written.offset + command_bytes != offset {
            self.noted_epoch = epoch;
            let lineage = history::lineage(engine);
            let position =
                Position { lineage: lineage.to_string(), id: lineage.current.id, offset };
            notes::push_position(&mut self.part, Some(position));
        }
    }

    /// Prepares a checksum line without commands, if the file does not record the last sync yet.
    /// Startup can then distinguish damage in synced bytes from a torn write.
    pub(super) fn prepare_sync_note(&mut self) {
        if self.needs_sync_note && self.part.is_empty() {
            self.seal(&Insert::default());
        }
    }

    fn seal(&mut self, insert: &Insert) -> usize {
        let unsynced = self.written.bytes - self.synced.bytes;
        let is_news = std::mem::take(&mut self.needs_sync_note);
        self.sealer.seal_around(&mut self.part, insert, is_news.then_some(unsynced))
    }

    /// Writes the prepared bytes to the file, if there are any.
    pub(super) fn flush(&mut self, engine: &Engine) -> Result<(), Failure> {
        if self.part.is_empty() {
            return Ok(());
        }
        // Any prefix may have been written. It is cut off, so that the part can be repeated.
        if let Err(failure) = self.write_part(engine) {
            self.file.truncate(self.written.bytes).map_err(Failure::Loss)?;
            return Err(failure);
        }
        self.written.bytes += self.part.len() as u64 + self.rest_bytes();
        self.written.offset = self.part_end;
        debug_assert!(self.synced.offset <= self.written.offset);
        debug_assert!(self.written.offset <= engine.log.end());
        engine.log.pin(PIN, self.part_end);
        recycle(&mut self.part);
        self.rest.clear();
        self.held.set(0);
        Ok(())
    }

    fn write_part(&self, engine: &Engine) -> Result<(), Failure> {
        let write = |bytes: &[u8]| (&*self.file).write_all(bytes).map_err(Failure::Write);
        if self.rest.is_empty() {
            return write(&self.part);
        }

        write(&self.part[..self.rest_at])?;
        self.read_rest(engine, write)?;
        write(&self.part[self.rest_at..])
    }

    fn rest_bytes(&self) -> u64 {
        self.rest.iter().map(|range| range.end - range.start).sum()
    }

    /// Passes the bytes of `rest` to `each`, piece by piece.
    fn read_rest(
        &self,
        engine: &Engine,
        mut each: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for range in &self.rest {
            let _held = Held::<holder::Server>::new(BUFFER_MAX);
            let mut piece = Vec::with_capacity(BUFFER_MAX);

            for offset in range.clone().step_by(BUFFER_MAX) {
                let count = BUFFER_MAX.min((range.end - offset) as usize);
                piece.clear();
                engine.log.read(offset, count, &mut piece).map_err(lost)?;
                each(&piece)?;
            }
        }
        Ok(())
    }

    /// Makes the whole file durable.
    pub(super) fn make_durable(&mut self) -> Result<(), Failure> {
        if self.synced.bytes < self.written.bytes {
            self.file.sync().map_err(Failure::Loss)?;
            self.confirm(self.written);
        }
        Ok(())
    }

    /// Syncs the file, then writes and syncs the line that records that sync, so that a power cut
    /// tears nothing.
    pub(super) fn finish(&mut self, engine: &Engine) -> Result<(), Failure> {
        self.make_durable()?;
        self.prepare_sync_note();
        self.flush(engine)?;
        self.make_durable()
    }

    /// Records a successful fsync. `reached` is how far the file was written when the fsync began.
    pub(super) fn confirm(&mut self, reached: Progress) {
        debug_assert!(reached.bytes <= self.written.bytes);
        if reached.bytes > self.synced.bytes {
            self.needs_sync_note |= reached.offset > self.synced.offset;
            self.synced = reached;
        }
    }
}
