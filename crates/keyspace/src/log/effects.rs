//! The effects of one command, encoded for the log.

use ochre_base::log_buffer::Writer;
use ochre_base::memory;
use ochre_base::num::{I64_TEXT_MAX, push_header};

use super::backlog::LARGE_RECORD;
use super::{ReplicationLog, recycle};
use crate::record::RecordBytes;
use crate::shard::DbIndex;

pub(super) const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
pub(super) const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// Effects of one command, transaction or script, in order; built without a lock and appended once.
/// A value may be reused, but only with the same log.
#[derive(Debug, Default)]
pub struct Effects {
    pub(super) bytes: RecordBytes,
    /// Each effect's end offset in `bytes`, and its database.
    pub(super) ends: Vec<(usize, DbIndex)>,
    /// The indexes of the effects that delete an expired key or field, in ascending order.
    expirations: Vec<usize>,
    /// At least one effect is a write; expirations alone need no MULTI.
    done: bool,
    /// Whether the effects change data. Messages such as PUBLISH do not.
    pub changes_data: bool,
    /// The ID of the mass deletion that these effects belong to, so that its bytes can be found in
    /// the AOF.
    pub mark: Option<u64>,
    /// The handle for the log buffer. A thread reuses its effects, so it gets one only once.
    pub(super) writer: Option<Writer>,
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

    pub(super) fn add<A: AsRef<[u8]>>(
        &mut self,
        db: DbIndex,
        args: impl ExactSizeIterator<Item = A>,
    ) {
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

    /// Whether the record needs MULTI and EXEC.
    #[inline]
    pub(super) fn is_transaction(&self) -> bool {
        self.len() > 1 && self.done
    }

    /// The database of an ordinary record, of which the backlog need remember nothing: a small write
    /// to one database. `None` for any other record.
    #[inline]
    pub(super) fn ordinary_db(&self) -> Option<DbIndex> {
        let is_ordinary =
            self.changes_data && self.mark.is_none() && self.bytes() < LARGE_RECORD as usize;
        self.only_db().filter(|_| is_ordinary)
    }

    /// The database of the effects, if they all have the same one.
    #[inline]
    pub(super) fn only_db(&self) -> Option<DbIndex> {
        let (&(_, db), others) = self.ends.split_first()?;
        others.iter().all(|(_, other)| *other == db).then_some(db)
    }

    /// Appends an ordinary record to the log buffer, if that takes it. Returns the LSN after it.
    #[inline]
    pub(super) fn append_to_buffer(&mut self) -> Option<u64> {
        let db = self.ordinary_db()?.into();
        let is_transaction = self.is_transaction();
        let writer = self.writer.as_mut()?;
        let commands = &self.bytes.last[..];
        debug_assert_eq!(commands.len(), self.bytes.len(), "a small record has one chunk");

        if !is_transaction {
            return writer.append(db, commands.len() as u32, |to| to.copy_from_slice(commands));
        }

        let exec_at = MULTI.len() + commands.len();
        writer.append(db, (exec_at + EXEC.len()) as u32, |to| {
            to[..MULTI.len()].copy_from_slice(MULTI);
            to[MULTI.len()..exec_at].copy_from_slice(commands);
            to[exec_at..].copy_from_slice(EXEC);
        })
    }

    /// Passes each effect's database and bytes to `each`. [`Effects::clear`] must follow.
    pub(super) fn consume(&mut self, mut each: impl FnMut(DbIndex, &[u8])) {
        let mut ends = self.ends.iter();
        let mut start = 0;
        self.bytes.consume(|chunk| {
            let mut chunk = &chunk[..];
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

pub(super) fn write_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    let needed = bytes.len() + I64_TEXT_MAX + 5;
    if out.capacity() - out.len() < needed {
        grow(out, needed);
    }

    push_header(out, b'$', bytes.len() as i64);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

#[cold]
fn grow(out: &mut Vec<u8>, needed: usize) {
    /// Room for the options behind a value, in bytes. Otherwise `PX 100` would double a huge record.
    const OPTIONS_BYTES: usize = 256;

    // A large chunk takes no further command, so the ledger need not keep room for another growth.
    let largest_growth = memory::largest_growth();
    out.reserve(needed + OPTIONS_BYTES);
    memory::set_largest_growth(largest_growth);
}
