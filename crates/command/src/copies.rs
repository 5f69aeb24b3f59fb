//! The memory that a command needs for its arguments, beside their place in the input.
//!
//! A handler cannot be stopped in the middle of a copy, so the engine takes this memory before it starts.
//! `docs/internals/large-values.md` counts the copies. Replies, and results such as that of SUNIONSTORE,
//! ask for themselves.

use ochre_base::memory::class;

use crate::keys::each_key;
use crate::spec::{CommandSpec, Flags};

/// The bytes that a stored argument needs beside its own: a header, and a place in a table.
const STORED_OVERHEAD: usize = 32;
/// The bytes that an argument needs in the log beside its own.
const LOGGED_OVERHEAD: usize = 16;

/// The copies that a command makes of its arguments, without the one for the log.
///
/// A row with `DENYOOM` has `Once`, one that subscribes has `Twice`, and one that blocks has `Thrice`,
/// unless it states otherwise. A debug build fails a command that allocates much more than it has stated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// The command only looks at its arguments.
    None,
    /// The arguments are stored.
    Once,
    /// Like `Once`, but a key takes over the buffer into which a large value was read.
    OnceButValue,
    /// Like `Once`, but into a value that is copied when it grows. A transaction may do that to one value again and again.
    Appended,
    /// The arguments go into the session's list, and into a shared table.
    Twice,
    /// The arguments become a waiter's keys, the command that will serve it, and keys of a shard's table.
    Thrice,
}

impl Copies {
    /// The copies of a command that gets these flags too.
    pub(crate) const fn or_of(self, flags: Flags) -> Self {
        if flags.contains(Flags::BLOCKING) {
            Self::Thrice
        } else if flags.contains(Flags::CHANGES_SUBSCRIPTIONS) {
            Self::Twice
        } else if matches!(self, Self::None) && flags.contains(Flags::WRITE.union(Flags::DENYOOM)) {
            Self::Once
        } else {
            self
        }
    }
}

/// The bytes that a call needs for its arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Need {
    /// The copies that the handler makes.
    pub copied: usize,
    /// The large value that a key takes over. A replica has to copy it.
    pub taken_over: usize,
    /// The further copies within a transaction.
    pub regrown: usize,
    /// The record in the log, if there is a log.
    pub logged: usize,
}

impl Need {
    /// The need of a call. `large` is the index of the argument that has a buffer of its own.
    #[inline]
    pub fn of(spec: &CommandSpec, args: &[&[u8]], large: Option<usize>) -> Self {
        let mut need = Self::default();
        if spec.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE) {
            need.logged = args.iter().map(|arg| arg.len() + LOGGED_OVERHEAD).sum();
        }

        let count = match spec.copies {
            Copies::None => return need,
            Copies::Once | Copies::OnceButValue | Copies::Appended => 1,
            Copies::Twice => 2,
            Copies::Thrice => 3,
        };
        let stored = |arg: &[u8]| class(arg.len()).min(arg.len() + (4 << 10)) + STORED_OVERHEAD;
        need.copied = count * args.iter().skip(1).map(|arg| stored(arg)).sum::<usize>();
        if spec.copies == Copies::Appended {
            // The old buffer and the new one both have spare capacity.
            need.regrown = 2 * need.copied;
        }

        if let Some(large) = large.filter(|_| spec.copies == Copies::OnceButValue) {
            // The name of a key is always copied.
            let mut is_key = false;
            each_key(spec, args, |at, _| is_key |= at == large);
            need.taken_over = if is_key || large == 0 { 0 } else { args[large].len() };
            need.copied -= need.taken_over;
        }
        need
    }
}
