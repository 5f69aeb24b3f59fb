//! The event list: who deleted or changed what, and what happened to saves, roles and slots.
//!
//! Each kind has its own limit, so a save every minute cannot push a FLUSHALL out.

use std::collections::VecDeque;

use crate::words::Phrase;

/// Events that are kept of each kind.
const KEPT: usize = 400;

/// The subject of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A flush or another mass deletion.
    Deletion,
    /// An administrative command.
    Command,
    /// A snapshot, an AOF rewrite or a backup.
    Save,
    /// A change of the role, of the link to the primary, or of the replicas.
    Replication,
    /// A change of the cluster's state or of this node's slots.
    Cluster,
}

/// The names of the kinds, by [`Kind`].
const KINDS: [&str; 5] = ["deletion", "command", "save", "replication", "cluster"];

impl Kind {
    /// The kind's name in replies.
    pub fn name(self) -> &'static str {
        KINDS[self as usize]
    }
}

/// The client behind an event, as printable text. All fields are empty for the server itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Who {
    /// The ACL user.
    pub user: String,
    /// The client's address and port.
    pub addr: String,
    /// The name from CLIENT SETNAME.
    pub name: String,
}

impl Who {
    /// The address without its port.
    pub fn host(&self) -> &str {
        self.addr.rsplit_once(':').map_or(&self.addr, |(host, _)| host)
    }
}

/// An entry of the event list, such as a flush, a save or a failover.
#[derive(Debug, Clone)]
pub struct Event {
    /// A number that rises with each event.
    pub id: u64,
    /// The time, in Unix seconds.
    pub unix_s: i64,
    /// The event's category.
    pub kind: Kind,
    /// The sentence that describes the event.
    pub text: Phrase,
    /// The client that caused the event.
    pub who: Who,
}

/// The latest events of each kind.
#[derive(Debug, Default)]
pub struct Events {
    by_kind: [VecDeque<Event>; KINDS.len()],
    last_id: u64,
}

impl Events {
    /// Adds an event, and returns its ID.
    pub fn add(&mut self, unix_s: i64, kind: Kind, text: Phrase, who: Who) -> u64 {
        let events = &mut self.by_kind[kind as usize];
        if events.len() == KEPT {
            events.pop_front();
        }
        self.last_id += 1;
        events.push_back(Event { id: self.last_id, unix_s, kind, text, who });
        self.last_id
    }

    /// Replaces the description of an ongoing event.
    pub fn reword(&mut self, kind: Kind, id: u64, text: Phrase) {
        if let Some(event) = self.by_kind[kind as usize].iter_mut().rfind(|event| event.id == id) {
            event.text = text;
        }
    }

    /// The newest `most` events, newest first.
    pub fn latest(&self, most: usize) -> Vec<Event> {
        let mut all = Vec::from_iter(self.by_kind.iter().flatten());
        all.sort_unstable_by_key(|event| std::cmp::Reverse(event.id));
        all.into_iter().take(most).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_event_kind_does_not_evict_other_kinds() {
        let mut events = Events::default();
        let id = events.add(1, Kind::Deletion, Phrase::default(), Who::default());
        for _ in 0..2 * KEPT {
            events.add(2, Kind::Save, Phrase::default(), Who::default());
        }
        let latest = events.latest(usize::MAX);
        assert_eq!((latest.len(), latest[KEPT].id), (KEPT + 1, id));
    }
}
