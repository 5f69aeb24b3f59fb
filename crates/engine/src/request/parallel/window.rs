//! Cuts a stream into windows, and finds the writes of a window that depend on each other.
//!
//! A **record** is one command or one transaction, with the SELECT before it. A window has only
//! records that write named keys, and need nothing else.
//!
//! A record with several keys joins them into one set, by union-find on their hashes. All records
//! of a set go to one lane, so lanes never wait for each other. A key that all records share makes
//! one set of the whole window.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::ops::Range;

use ochre_base::key_hasher::KeyHasher;
use ochre_base::num::parse_i64;
use ochre_command::Key;
use ochre_command::spec::{Flags, Special};
use ochre_keyspace::shard::DbIndex;
use ochre_resp::request::{ArgRange, Args, short_command};
use ochre_resp::{Limits, Parsed, Parser};
use smallvec::SmallVec;

use super::WINDOW_BYTES;
use crate::request::handler::keys_of;
use crate::state::registry::{Registry, Row, Run};

/// One command or transaction of a window.
#[derive(Debug, Clone, Default)]
pub(super) struct Record {
    /// The position in the input, in bytes.
    pub(super) range: Range<usize>,
    /// Number of its commands, including SELECT, MULTI and EXEC.
    pub(super) commands: usize,
    /// The selected database; `None` for the one that is selected before the window.
    pub(super) db: Option<DbIndex>,
    /// The hash of one of its keys; `None` until it has one.
    key: Option<u64>,
}

/// Disjoint sets of key hashes. Each maps to another one of its set, except for the set's root.
#[derive(Debug, Default)]
struct KeySets(HashMap<u64, u64, BuildHasherDefault<KeyHasher>>);

impl KeySets {
    #[inline]
    fn root(&mut self, mut key: u64) -> u64 {
        while let Some(&parent) = self.0.get(&key) {
            let Some(&grandparent) = self.0.get(&parent) else { return parent };
            self.0.insert(key, grandparent);
            key = grandparent;
        }
        key
    }

    fn join(&mut self, key: u64, other: u64) {
        let root = self.root(key);
        let other_root = self.root(other);
        if root != other_root {
            self.0.insert(other_root, root);
        }
    }
}

/// Consecutive records that lanes may run.
#[derive(Debug, Default)]
pub(super) struct Window {
    records: Vec<Record>,
    sets: KeySets,
}

impl Window {
    /// The window's bytes in the input.
    pub(super) fn range(&self) -> Range<usize> {
        let ends = self.records.first().zip(self.records.last());
        ends.map_or(0..0, |(first, last)| first.range.start..last.range.end)
    }

    pub(super) fn commands(&self) -> usize {
        self.records.iter().map(|record| record.commands).sum()
    }

    /// The database of the window's last SELECT, if it has one.
    pub(super) fn last_db(&self) -> Option<DbIndex> {
        self.records.last()?.db
    }

    /// The records in order, each with a key hash that is the same for all records of its set.
    pub(super) fn records(&mut self) -> impl Iterator<Item = (&Record, u64)> {
        self.records.iter().map(|record| (record, self.sets.root(record.key.unwrap_or(0))))
    }

    /// Hashes that include those of all keys of the window.
    pub(super) fn keys(&self) -> impl Iterator<Item = u64> {
        let joined = self.sets.0.iter().flat_map(|(key, parent)| [*key, *parent]);
        self.records.iter().filter_map(|record| record.key).chain(joined)
    }

    fn clear(&mut self) {
        self.records.clear();
        self.sets.0.clear();
    }
}

/// Reads through an input once, and finds its windows.
#[derive(Debug)]
pub(super) struct Scanner {
    registry: &'static Registry,
    databases: DbIndex,
    /// The offset of the next command.
    at: usize,
    is_in_transaction: bool,
    /// The arguments of the last command.
    args: Vec<ArgRange>,
    window: Window,
}

impl Scanner {
    /// A scanner for a server with so many databases. The input may begin inside a transaction.
    pub(super) fn new(
        registry: &'static Registry,
        databases: DbIndex,
        is_in_transaction: bool,
    ) -> Self {
        Self {
            registry,
            databases,
            at: 0,
            is_in_transaction,
            args: Vec::new(),
            window: Window::default(),
        }
    }

    /// The next window of at least `bytes_min` bytes. The scan ends at an incomplete or unusual command.
    pub(super) fn next_window(
        &mut self,
        input: &mut [u8],
        bytes_min: usize,
    ) -> Option<&mut Window> {
        self.window.clear();

        while self.window.range().len() < WINDOW_BYTES {
            match self.next_record(input) {
                Some((record, true)) => self.window.records.push(record),
                _ if self.window.range().len() >= bytes_min => break,
                Some(_) => self.window.clear(),
                None => return None,
            }
        }
        Some(&mut self.window)
    }

    /// The next record, and whether a lane may run it.
    fn next_record(&mut self, input: &mut [u8]) -> Option<(Record, bool)> {
        let start = self.at;
        let mut record = Record { db: self.window.last_db(), ..Record::default() };
        let mut fits_lane = !self.is_in_transaction;

        loop {
            self.at = self.parse(input)?;
            record.commands += 1;

            let args: SmallVec<&[u8], 8> = self.args.iter().map(|arg| arg.of(input)).collect();
            let row = self.registry.resolve(&args).filter(|row| row.spec.accepts(args.len()));
            fits_lane &= row.is_some_and(|row| self.add_command(&mut record, row, &args));
            fits_lane &= self.at - start <= WINDOW_BYTES;

            let selects = row.is_some_and(|row| row.spec.special == Special::Select);
            if !fits_lane || !(self.is_in_transaction || selects) {
                record.range = start..self.at;
                fits_lane &= record.key.is_some();
                return Some((record, fits_lane));
            }
        }
    }

    /// Finds the arguments of the next command, and returns its end.
    #[inline]
    fn parse(&mut self, input: &mut [u8]) -> Option<usize> {
        // The limit keeps a huge command from being scanned again after each read.
        let end = input.len().min(self.at + WINDOW_BYTES).min(u32::MAX as usize);
        self.args.clear();
        if let Some(next) = short_command(&input[..end], self.at, &mut self.args) {
            return Some(next);
        }

        // The parser would change an inline command.
        let rest = Some(&mut input[self.at..end]).filter(|rest| rest.starts_with(b"*"))?;
        let limits = Limits { max_bulk_len: WINDOW_BYTES as u64, authenticated: true };
        let mut args = Args::new();
        let Parsed::Complete { consumed } = Parser::new().next(rest, &limits, &mut args) else {
            return None;
        };

        let shift = |arg: &ArgRange| ArgRange { start: self.at as u32 + arg.start, ..*arg };
        self.args.extend(args.iter().map(shift));
        Some(self.at + consumed)
    }

    /// Adds a command to a record. Returns whether a lane may run it.
    #[inline]
    fn add_command(&mut self, record: &mut Record, row: &Row, args: &[&[u8]]) -> bool {
        let flags = row.spec.flags;
        if matches!(row.run, Run::Data) {
            let needs_more = Flags::BEYOND_KEYS | Flags::BLOCKING | Flags::COMPANIONS;
            return flags.contains(Flags::WRITE)
                && !flags.intersects(needs_more)
                && self.add_keys(record, row, args);
        }

        match row.spec.special {
            Special::Select => {
                let db = parse_i64(args[1]).and_then(|db| db.try_into().ok());
                record.db = db.filter(|db| *db < self.databases);
                record.db.is_some() && record.commands == 1
            }
            Special::Multi => !std::mem::replace(&mut self.is_in_transaction, true),
            Special::Exec => std::mem::take(&mut self.is_in_transaction),
            // The scripts of locks and queues often publish a message beside their writes.
            _ => flags.contains(Flags::PUBSUB | Flags::MAY_REPLICATE),
        }
    }

    /// Joins a command's keys with those of its record. Returns false if it has none.
    #[inline]
    fn add_keys(&mut self, record: &mut Record, row: &Row, args: &[&[u8]]) -> bool {
        let mut add = |key: &Key<'_>| {
            let first = *record.key.get_or_insert(key.hash);
            if first != key.hash {
                self.window.sets.join(first, key.hash);
            }
        };

        if row.one_key && args.len() > 1 {
            add(&Key::new(args[1]));
            return true;
        }

        let keys = keys_of(row, args);
        keys.iter().for_each(add);
        !keys.is_empty()
    }
}
