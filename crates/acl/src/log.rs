//! The ACL LOG: denied accesses, newest first. Similar ones within a minute are merged.

use std::collections::VecDeque;

/// Similar denials within this many milliseconds are merged into one entry.
const GROUPED_MS: i64 = 60_000;
/// Number of recent entries searched for one to merge with.
const MERGE_WINDOW: usize = 10;

/// The kind of denied access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// An authentication attempt failed.
    Auth,
    /// Access to a command was denied.
    Command,
    /// Access to a key was denied.
    Key,
    /// Access to a channel was denied.
    Channel,
    /// Access to a database was denied.
    Database,
    /// A TLS client certificate did not name an enabled user.
    TlsCert,
}

impl Reason {
    /// The name that ACL LOG shows.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Database => "database",
            Self::TlsCert => "tls-cert",
        }
    }
}

/// An ACL LOG entry, covering one or more similar denials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Number of occurrences.
    pub count: u64,
    /// The kind of denied access.
    pub reason: Reason,
    /// The command's context: `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// Name of the denied object, such as a command, key or channel.
    pub object: Vec<u8>,
    /// The denied user.
    pub username: Vec<u8>,
    /// The client of the most recent denial, in CLIENT LIST format.
    pub client: String,
    /// The entry's sequential ID since the server started.
    pub id: u64,
    /// Time of the first occurrence, in Unix milliseconds.
    pub created_ms: i64,
    /// Time of the most recent occurrence, in Unix milliseconds.
    pub updated_ms: i64,
}

/// A bounded log of denied accesses.
#[derive(Debug, Default)]
pub struct Log {
    entries: VecDeque<Entry>,
    next_id: u64,
}

impl Log {
    /// Records a denial (`count` and `id` are set here), and keeps at most `max` entries.
    pub fn note(&mut self, mut new: Entry, max: usize) {
        let like = |old: &Entry| {
            old.reason == new.reason
                && old.context == new.context
                && old.object == new.object
                && old.username == new.username
                && (new.updated_ms - old.updated_ms).abs() <= GROUPED_MS
        };
        let at = self.entries.iter().take(MERGE_WINDOW).position(like);
        match at.and_then(|at| self.entries.remove(at)) {
            Some(old) => {
                new.count = old.count + 1;
                new.id = old.id;
                new.created_ms = old.created_ms;
            }
            None => {
                new.count = 1;
                new.id = self.next_id;
                self.next_id += 1;
            }
        }
        self.entries.push_front(new);
        self.entries.truncate(max);
    }

    /// The newest entries, newest first.
    pub fn newest(&self, most: usize) -> Vec<Entry> {
        self.entries.iter().take(most).cloned().collect()
    }

    /// Discards all log entries.
    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(object: &str, at: i64) -> Entry {
        Entry {
            count: 0,
            reason: Reason::Key,
            context: "toplevel",
            object: object.into(),
            username: b"u".to_vec(),
            client: String::new(),
            id: 0,
            created_ms: at,
            updated_ms: at,
        }
    }

    #[test]
    fn similar_denials_within_a_minute_share_an_entry() {
        let mut log = Log::default();
        log.note(entry("a", 0), 8);
        log.note(entry("b", 1), 8);
        log.note(entry("a", 60_000), 8);
        let newest = log.newest(9);
        assert_eq!(newest.len(), 2);
        assert_eq!((newest[0].count, newest[0].id, newest[0].created_ms), (2, 0, 0));
        assert_eq!(newest[0].updated_ms, 60_000);
        log.note(entry("b", 60_002), 8);
        assert_eq!(log.newest(1)[0], Entry { count: 1, id: 2, ..entry("b", 60_002) });
    }

    #[test]
    fn the_log_is_bounded() {
        let mut log = Log::default();
        for n in 0..9 {
            log.note(entry(&n.to_string(), 0), 5);
        }
        assert_eq!(log.newest(100).len(), 5);
        assert_eq!(log.newest(2).len(), 2);
        log.note(entry("x", 0), 0);
        assert!(log.newest(1).is_empty());
        log.note(entry("x", 0), 1);
        log.clear();
        assert!(log.newest(1).is_empty());
    }
}
