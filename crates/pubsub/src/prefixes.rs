//! The prefix table for broadcast tracking (CLIENT TRACKING with BCAST).
//!
//! A client is notified of every change to a key that begins with one of its prefixes, even if it
//! never read the key. No keys are stored, so the table grows with the prefixes only. Looking up
//! the prefixes of a key is O(P) with P prefixes of all clients, which is usually small.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use ochre_base::recipient::Recipient;
use ochre_base::sharded_lock::ShardedLock;

/// Delivery settings of a client that uses broadcast tracking.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The client's address within the server.
    pub recipient: Recipient,
    /// NOLOOP: skip invalidations caused by the client's own writes.
    pub noloop: bool,
}

type Table = BTreeMap<Box<[u8]>, BTreeMap<u64, Target>>;

/// Maps key prefixes to the clients that track them.
#[derive(Debug)]
pub struct Prefixes {
    count: AtomicUsize,
    table: ShardedLock<Table>,
}

impl Prefixes {
    /// An empty table for so many event loops.
    pub fn new(loops: usize) -> Self {
        Self { count: AtomicUsize::new(0), table: ShardedLock::new(Table::new(), loops) }
    }

    /// Registers a client for a prefix. The empty prefix matches all keys.
    pub fn add(&self, prefix: &[u8], target: Target) {
        self.table.write(|table| {
            table.entry(prefix.into()).or_default().insert(target.recipient.id(), target);
            self.count.store(table.len(), Ordering::Release);
        });
    }

    /// Unregisters a client from a prefix.
    pub fn remove(&self, prefix: &[u8], client: u64) {
        self.table.write(|table| {
            if let Some(clients) = table.get_mut(prefix) {
                clients.remove(&client);
                if clients.is_empty() {
                    table.remove(prefix);
                }
            }
            self.count.store(table.len(), Ordering::Release);
        });
    }

    /// Number of distinct prefixes.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// Visits each matching prefix with its keys and clients, skipping `writer` if it has NOLOOP.
    /// Each key comes with its database.
    pub fn each_match(
        &self,
        event_loop: u16,
        keys: &[(Vec<u8>, u16)],
        writer: u64,
        mut notify: impl FnMut(&[(&[u8], u16)], &[&Recipient]),
    ) {
        self.table.read(event_loop, |table| {
            for (prefix, clients) in table {
                let matching = keys.iter().filter(|(name, _)| name.starts_with(prefix));
                let mut names = Vec::from_iter(matching.map(|(name, db)| (name.as_slice(), *db)));
                if names.is_empty() {
                    continue;
                }

                names.sort_unstable();
                names.dedup();
                let targets: Vec<&Recipient> = clients
                    .iter()
                    .filter(|(client, target)| !(target.noloop && **client == writer))
                    .map(|(_, target)| &target.recipient)
                    .collect();
                if !targets.is_empty() {
                    notify(&names, &targets);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_keys_that_match_their_prefixes() {
        let prefixes = Prefixes::new(1);
        let target = |id| Target { recipient: Recipient::new(id, 0), noloop: id == 5 };
        prefixes.add(b"user:", target(5));
        prefixes.add(b"user:", target(6));
        prefixes.add(b"", target(7));
        prefixes.add(b"none", target(8));
        assert_eq!(prefixes.count(), 3);
        let keys = ["user:2", "user:1", "x", "user:1"].map(|name| (Vec::from(name), 0));
        let mut told = Vec::new();
        prefixes.each_match(0, &keys, 5, |names, targets| {
            told.push((
                names.iter().map(|(name, _)| name.to_vec()).collect(),
                Vec::from_iter(targets.iter().map(|it| it.id())),
            ));
        });
        let names = |list: &[&str]| list.iter().map(|name| name.as_bytes().to_vec()).collect();
        let expected: [(Vec<Vec<u8>>, _); 2] =
            [(names(&["user:1", "user:2", "x"]), vec![7]), (names(&["user:1", "user:2"]), vec![6])];
        assert_eq!(told, expected);
        prefixes.remove(b"user:", 5);
        prefixes.remove(b"user:", 6);
        prefixes.remove(b"absent", 6);
        assert_eq!(prefixes.count(), 2);
    }
}
