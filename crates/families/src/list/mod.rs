//! List commands: pushing and popping ([`ends`]), reading and editing inside ([`range`]), moving
//! from list to list ([`moves`]), and blocking for an element ([`blocking`]).
//!
//! Every write is one edit of the value under its key; an emptied list is deleted. Source:
//! documentation of the list commands of Redis 7.2 and 8.10; texts and order of checks as
//! redis-server 7.0.15 and valkey-server 9.1.

use ochre_command::args;
use ochre_command::outcome::{self, Result, WRONG_TYPE};
use ochre_command::spec::{Flags, KeyFlags};
use ochre_keyspace::db::Stored;
use ochre_keyspace::entry::Kind;
use ochre_types::list::{End, List, ListRef};
use ochre_types::value::Value;

pub mod blocking;
pub mod ends;
pub mod moves;
pub mod range;

/// Flags of a constant-time read.
const READ_FAST: Flags = Flags::READONLY.union(Flags::FAST);
/// Flags of a constant-time removal.
const WRITE_FAST: Flags = Flags::WRITE.union(Flags::FAST);
/// Flags of a command that adds elements.
const GROW: Flags = Flags::WRITE.union(Flags::DENYOOM);
/// Flags of a constant-time insert.
const GROW_FAST: Flags = GROW.union(Flags::FAST);

/// Key flags of a command that reads elements.
const READS: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
/// Key flags of a command that adds elements.
const INSERTS: KeyFlags = KeyFlags::RW.union(KeyFlags::INSERT);
/// Key flags of a command that removes elements.
const DELETES: KeyFlags = KeyFlags::RW.union(KeyFlags::DELETE);
/// Key flags of a command that changes elements.
const UPDATES: KeyFlags = KeyFlags::RW.union(KeyFlags::UPDATE);
/// Key flags of a command that removes and returns elements.
const TAKES: KeyFlags = DELETES.union(KeyFlags::ACCESS);

/// Views a stored value as a list, or fails with WRONGTYPE.
#[inline]
pub(crate) fn list_view(stored: Stored<'_>) -> Result<ListRef<'_>> {
    match stored {
        Stored::Inline(Kind::List, bytes) => Ok(ListRef::Packed(bytes)),
        Stored::Object(Value::List(list)) => Ok(list.view()),
        _ => Err(WRONG_TYPE),
    }
}

/// Mutably borrows a value as a list, or fails with WRONGTYPE.
#[inline]
fn list_mut(value: &mut Value) -> Result<&mut List> {
    match value {
        Value::List(list) => Ok(list),
        _ => Err(WRONG_TYPE),
    }
}

fn new_list() -> Value {
    Value::List(List::new())
}

/// Parses LEFT or RIGHT as a list end.
fn end(arg: &[u8]) -> Result<End> {
    if args::is(arg, "left") {
        Ok(End::Front)
    } else if args::is(arg, "right") {
        Ok(End::Back)
    } else {
        Err(outcome::SYNTAX)
    }
}

/// The keyword for a list end: LEFT or RIGHT.
const fn end_word(end: End) -> &'static [u8] {
    match end {
        End::Front => b"LEFT",
        End::Back => b"RIGHT",
    }
}

/// The pop command name for an end.
const fn pop_command(end: End) -> &'static [u8] {
    match end {
        End::Front => b"LPOP",
        End::Back => b"RPOP",
    }
}

/// The pop event name for an end.
const fn pop_event(end: End) -> &'static str {
    match end {
        End::Front => "lpop",
        End::Back => "rpop",
    }
}

/// The push event name for an end.
const fn push_event(end: End) -> &'static str {
    match end {
        End::Front => "lpush",
        End::Back => "rpush",
    }
}
