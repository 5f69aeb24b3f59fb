//! The journals: a few string keys to which clients append entries with unique numbers.
//!
//! An entry has one predecessor, so its number names all that a copy of the journal holds up to it.
//! All copies that ever existed form a tree. Without a lost write, that tree is a line.

use std::time::Duration;

use crate::history::LifeId;

/// The number of journals.
pub(crate) const JOURNALS: usize = 6;
/// The length of an entry in a journal's value.
pub(crate) const ENTRY_BYTES: usize = 6;
/// Stands for the last entry of an empty journal.
pub(crate) const EMPTY: EntryId = 0;

pub(crate) type EntryId = usize;

/// The name of a journal. It is also the hash tag of the other keys in its slot.
pub(crate) fn key(journal: usize) -> &'static str {
    ["{a}", "{b}", "{c}", "{d}", "{f}", "{g}"][journal]
}

pub(crate) fn slot(journal: usize) -> u16 {
    ochre_base::slot::slot_of(key(journal).as_bytes())
}

pub(crate) fn encode(entry: EntryId) -> String {
    format!("{entry:05},")
}

pub(crate) fn decode(bytes: &[u8]) -> Option<EntryId> {
    std::str::from_utf8(bytes).ok()?.strip_suffix(',')?.parse().ok()
}

/// The reply to a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Outcome {
    #[default]
    Unknown,
    Refused,
    /// The write was acknowledged, as entry number `position` of its journal.
    Confirmed {
        time: Duration,
        position: usize,
    },
}

/// One attempt to append.
#[derive(Debug, Clone, Default)]
pub(crate) struct Entry {
    pub(crate) journal: usize,
    /// The process that the entry was sent to.
    pub(crate) life: LifeId,
    pub(crate) sent: Duration,
    pub(crate) outcome: Outcome,
    /// WAITAOF has confirmed the entry.
    pub(crate) is_synced: bool,
    /// The number of replicas that WAIT has reported for the entry.
    pub(crate) replicas: usize,
    /// The time at which the entry was first seen in a server's memory. The next two fields are set
    /// then.
    pub(crate) seen: Option<Duration>,
    pub(crate) parent: EntryId,
    /// The number of entries up to and including this one.
    pub(crate) position: usize,
}

/// The entries of all journals, by their numbers.
#[derive(Debug)]
pub(crate) struct Journals {
    pub(crate) entries: Vec<Entry>,
}

impl Default for Journals {
    fn default() -> Self {
        Self { entries: vec![Entry::default()] }
    }
}

impl Journals {
    /// Adds a copy of a journal to the tree, and returns its last entry. Returns `None` if no
    /// sequence of the clients' writes gives this value.
    pub(crate) fn learn(&mut self, journal: usize, value: &[u8], now: Duration) -> Option<EntryId> {
        if !value.len().is_multiple_of(ENTRY_BYTES) {
            return None;
        }
        let at = |position: usize| match position {
            0 => Some(EMPTY),
            _ => decode(&value[(position - 1) * ENTRY_BYTES..][..ENTRY_BYTES]),
        };
        let length = value.len() / ENTRY_BYTES;
        for position in (1..=length).rev() {
            let parent = at(position - 1)?;
            let entry = self.entries.get_mut(at(position)?).filter(|it| it.journal == journal)?;
            if entry.seen.is_some() {
                // The entries before a known one were checked with it.
                return at(length).filter(|_| entry.parent == parent && entry.position == position);
            }
            entry.seen = Some(now);
            entry.parent = parent;
            entry.position = position;
        }
        at(length)
    }

    /// Whether the journal that ends with `last` holds `entry`.
    pub(crate) fn holds(&self, mut last: EntryId, entry: EntryId) -> bool {
        while self.entries[last].position > self.entries[entry].position {
            last = self.entries[last].parent;
        }
        last == entry
    }

    /// Describes an entry for messages.
    pub(crate) fn describe(&self, id: EntryId) -> String {
        let Entry { journal, position, sent, .. } = self.entries[id];
        match id {
            EMPTY => "no entry".to_owned(),
            _ => format!("entry {position} of {} (sent at {sent:.3?})", key(journal)),
        }
    }
}
