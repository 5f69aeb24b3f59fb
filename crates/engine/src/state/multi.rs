//! The queue of a transaction, from MULTI to EXEC.
//!
//! EXEC frees each command once it has run, and the stored copies take its place. So beyond the queue it needs
//! only what the copies have more, the record for the log, and room for the largest command to exist twice.

use ochre_base::ledger::{Held, holder};
use ochre_base::memory::occupied;
use ochre_command::copies::Need;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::request::LargeArgument;
use smallvec::SmallVec;

use super::registry::{Row, RowId};

/// The bytes that EXEC needs for each argument: for the hashed keys, the short replies and the statistics.
const WORD_BYTES: usize = 32;

/// Commands queued since MULTI.
#[derive(Debug, Default)]
pub struct Multi {
    /// The queued commands, in order.
    pub queue: Vec<Queued>,
    /// Total size of the queued arguments, in bytes.
    pub bytes: usize,
    /// A command could not be queued: EXEC will refuse.
    pub aborted: bool,
    /// The database that the last queued SELECT chooses. ACL checks of later commands use it.
    pub db: Option<DbIndex>,
    /// The sum of [`Queued::net_need`]. Only the largest value that a key takes over counts.
    pub(crate) net_need: Need,
    words: usize,
    /// The copies of the command that makes the largest ones, in bytes.
    largest: usize,
    /// The size up to which the queue may grow before it asks for memory again, beyond one step.
    pub(crate) granted: usize,
    /// The memory of the queue. As the last field, it is dropped after it.
    size: Held<holder::Queues>,
}

/// A queued command.
#[derive(Debug)]
pub struct Queued {
    /// The command's index in the command table.
    pub row: RowId,
    /// The command's arguments, each after its length as a `usize`. An empty one stands for `large`.
    packed: Vec<u8>,
    /// The argument that was read into an allocation of its own, which a key can keep.
    pub(crate) large: Option<LargeArgument>,
}

fn packed_len(args: &[&[u8]]) -> usize {
    args.iter().map(|arg| size_of::<usize>() + arg.len()).sum()
}

impl Multi {
    /// Queues a copy of a command. `large` is one of its arguments, which is kept instead of copied.
    pub(crate) fn push(&mut self, row: &Row, args: &[&[u8]], large: Option<LargeArgument>) {
        let large_index = large.as_ref().map(|it| it.index);
        let large_len = large.as_ref().map_or(0, |it| it.bytes.len());
        debug_assert!(large_index.is_none_or(|index| args[index].len() == large_len));

        let size = packed_len(args);
        let mut packed = Vec::with_capacity(size - large_len);
        for (index, arg) in args.iter().enumerate() {
            let arg = if large_index == Some(index) { &[][..] } else { arg };
            packed.extend_from_slice(&arg.len().to_ne_bytes());
            packed.extend_from_slice(arg);
        }
        let queued = Queued { row: row.id, packed, large };

        let need = Need::of(&row.spec, args, large_index);
        self.net_need.copied += queued.net_need(need).copied;
        self.net_need.logged += need.logged;
        self.net_need.taken_over = self.net_need.taken_over.max(need.taken_over);
        self.largest = self.largest.max(need.copied);
        self.bytes += size;
        self.words += args.len();

        let (memory, capacity) = (queued.memory(), self.queue.capacity());
        self.queue.push(queued);
        self.size.add(memory + (self.queue.capacity() - capacity) * size_of::<Queued>());
    }

    /// Frees the arguments of a command that has run.
    pub(crate) fn release(&mut self, index: usize) {
        let queued = &mut self.queue[index];
        let memory = queued.memory();
        (queued.packed, queued.large) = (Vec::new(), None);
        self.size.sub(memory);
    }

    /// The bytes that the queue holds.
    pub(crate) fn memory(&self) -> usize {
        self.size.bytes()
    }

    /// The bytes by which [`Multi::push`] would make the queue grow.
    pub(crate) fn growth(&self, args: &[&[u8]]) -> usize {
        let is_full = self.queue.len() == self.queue.capacity();
        let list = if is_full { 2 * self.queue.len() * size_of::<Queued>() } else { 0 };
        occupied(packed_len(args)) + list
    }

    /// The bytes that EXEC needs from its beginning, beside `net_need`.
    pub(crate) fn working_bytes(&self) -> usize {
        self.words * WORD_BYTES + self.largest
    }
}

impl Queued {
    /// The command's arguments, starting with its name.
    pub(crate) fn args(&self) -> SmallVec<&[u8], 8> {
        let mut args = SmallVec::<&[u8], 8>::new();
        let mut rest = &self.packed[..];
        while let Some((len, tail)) = rest.split_first_chunk() {
            let (arg, tail) = tail.split_at(usize::from_ne_bytes(*len));
            args.push(arg);
            rest = tail;
        }

        if let Some(large) = &self.large {
            args[large.index] = large.bytes.as_slice();
        }
        args
    }

    fn memory(&self) -> usize {
        occupied(self.packed.len()) + self.large.as_ref().map_or(0, |it| occupied(it.bytes.len()))
    }

    /// The part of the command's `need` that remains when it has run and been freed.
    pub(crate) fn net_need(&self, need: Need) -> Need {
        let freed = self.memory().saturating_sub(need.taken_over);
        Need { copied: (need.copied + need.regrown).saturating_sub(freed), regrown: 0, ..need }
    }
}
