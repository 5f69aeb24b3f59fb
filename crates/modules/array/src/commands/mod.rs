//! The commands on arrays, and the arguments and replies that they share.
//!
//! A handler checks all arguments before it changes anything. The order of its checks is that of
//! Redis, so a command with two mistakes gets the same error. Every write is deterministic and is
//! logged as given, as Redis does.
//!
//! Source: `COMMAND INFO` and behaviour of Redis 8.8.0.

mod aggregate;
mod grep;
mod read;
mod write;

use std::ops::Range;

use ochre_command::args::int;
use ochre_command::spec::{CommandSpec, Flags, Group, Handler, KeyFlags, KeySpec};
use ochre_command::{Reply, ReplyError, Result};

use crate::array::{ALL, Array};
use crate::page::{Element, Entry};

/// The tables of all array commands.
pub(crate) const TABLES: &[&[CommandSpec]] =
    &[read::COMMANDS, write::COMMANDS, grep::COMMANDS, aggregate::COMMANDS];

const SINCE: &str = "8.8.0";

const BAD_INDEX: ReplyError = ReplyError::fixed("ERR invalid array index");
const BAD_LIMIT: ReplyError = ReplyError::fixed("ERR LIMIT must be positive");

/// Builds the spec of a command that reads its key.
const fn reader(name: &'static str, arity: i32, handler: Handler) -> CommandSpec {
    const READS: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS))];
    CommandSpec::new(name, arity, Flags::READONLY, Group::Array, handler).keys(READS)
}

/// Parses an index, or the position after the last one. Leading blanks, `+` and zeros are allowed.
fn position(arg: &[u8]) -> Result<u64> {
    let text = str::from_utf8(arg.trim_ascii_start()).ok();
    text.and_then(|text| text.parse().ok()).ok_or(BAD_INDEX)
}

fn index(arg: &[u8]) -> Result<u64> {
    let index = position(arg)?;
    if ALL.contains(&index) { Ok(index) } else { Err(BAD_INDEX) }
}

fn limit(arg: &[u8]) -> Result<usize> {
    usize::try_from(int(arg)?).ok().filter(|&limit| limit > 0).ok_or(BAD_LIMIT)
}

/// A range of indexes, and the direction in which a command walks it.
#[derive(Debug)]
struct Span {
    indexes: Range<u64>,
    is_descending: bool,
}

impl Span {
    /// The span from one valid index to another, including both.
    fn new(from: u64, to: u64) -> Self {
        Self { indexes: from.min(to)..from.max(to) + 1, is_descending: from > to }
    }

    fn parse(from: &[u8], to: &[u8]) -> Result<Self> {
        Ok(Self::new(index(from)?, index(to)?))
    }

    /// The elements that exist within the span.
    fn entries<'a>(&self, array: &'a Array) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        directed(array.range(self.indexes.clone()), self.is_descending)
    }

    /// The content of each index of the span.
    fn slots(self, array: &Array) -> impl Iterator<Item = Option<Element<'_>>> {
        let mut entries = self.entries(array).peekable();
        let indexes = directed(self.indexes, self.is_descending);
        indexes.map(move |index| entries.next_if(|entry| entry.0 == index).map(|entry| entry.1))
    }
}

fn directed<I: DoubleEndedIterator>(
    mut items: I,
    is_descending: bool,
) -> impl Iterator<Item = I::Item> {
    std::iter::from_fn(move || if is_descending { items.next_back() } else { items.next() })
}

/// Writes an index or a length. RESP's integers are signed, so a larger one is a big number.
fn put_unsigned(reply: &mut Reply<'_>, n: u64) {
    match i64::try_from(n) {
        Ok(n) => reply.integer(n),
        Err(_) => reply.big_number(n.to_string()),
    }
}

fn put_slot(reply: &mut Reply<'_>, slot: Option<Element<'_>>) {
    match slot {
        Some(element) => element.with_text(|text| reply.bulk(text)),
        None => reply.null(),
    }
}

fn put_entry(reply: &mut Reply<'_>, entry: Entry<'_>) {
    let (index, element) = entry;
    reply.array(2);
    put_unsigned(reply, index);
    put_slot(reply, Some(element));
}

/// Writes items as an array. It ends early if the reply will be discarded.
fn put_all<T>(
    reply: &mut Reply<'_>,
    items: impl Iterator<Item = T>,
    put: impl Fn(&mut Reply<'_>, T),
) {
    let mark = reply.deferred();
    let mut count = 0;
    for item in items {
        put(reply, item);
        count += 1;
        if reply.is_full() {
            break;
        }
    }
    reply.finish_array(mark, count);
}
