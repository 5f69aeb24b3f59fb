//! The definitions of one server: indexes, aliases, synonyms and dictionaries.
//!
//! A catalog is never changed in place. A command copies it, changes the copy, and installs that
//! while it holds all shards.
//!
//! A saved catalog is a list of records. A record is a count and that many words, and a word is a
//! length and its bytes. Counts and lengths have four bytes, little-endian.
//!
//! ```text
//! index NAME ARGUMENT..    synonym INDEX TERM GROUP..    alias ALIAS INDEX    dictionary NAME TERM..
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::SeqCst};

use ochre_command::args::is;
use ochre_command::outcome::Result;
use ochre_keyspace::lock::ShardId;
use ochre_os::sync::{Mutex, RwLock};

use crate::analysis::Synonyms;
use crate::contents::Contents;
use crate::expiring::Expiring;
use crate::lane::Prefixes;
use crate::schema::Schema;
use crate::words::{error, shown};

/// One saved definition, as a list of strings. The first is its kind.
pub(crate) type Record = Vec<Vec<u8>>;

pub(crate) const INDEX: &[u8] = b"index";
pub(crate) const SYNONYM: &[u8] = b"synonym";
pub(crate) const ALIAS: &[u8] = b"alias";
pub(crate) const DICTIONARY: &[u8] = b"dictionary";

/// The scan cursor of a shard that is done.
const SCANNED: u64 = u64::MAX;
/// The start time that marks a temporary index's timer as stopped.
const STOPPED: i64 = i64::MIN;

/// An index: its definition, its data, and the progress of the scan that fills it.
#[derive(Debug)]
pub(crate) struct Index {
    pub(crate) name: Vec<u8>,
    pub(crate) schema: Arc<Schema>,
    pub(crate) synonyms: Mutex<Arc<Synonyms>>,
    pub(crate) contents: RwLock<Contents>,
    /// The scan's cursor in each shard. It moves when the keys before it are indexed.
    cursors: Box<[AtomicU64]>,
    shards_left: AtomicUsize,
    /// Number of vectors not yet linked into the graph. `unlinked_writes` counts those that writes
    /// have added.
    pub(crate) unlinked: AtomicUsize,
    pub(crate) unlinked_writes: AtomicUsize,
    /// A copy of [`Contents::bytes_per_document`], for eviction.
    pub(crate) bytes_per_document: AtomicUsize,
    pub(crate) expiring: Mutex<Expiring>,
    pub(crate) statistics: Mutex<Statistics>,
    /// The start of a temporary index's timer on the steady clock, in milliseconds.
    idle_since_ms: AtomicI64,
}

/// The counts that only FT.INFO shows.
#[derive(Debug, Default)]
pub(crate) struct Statistics {
    /// Queries by dialect.
    pub(crate) queries: [u64; 4],
    /// Documents that were left out, by the position of the bad field.
    pub(crate) failures: BTreeMap<usize, Failures>,
    /// The field of the latest failure.
    pub(crate) last_failed: usize,
}

#[derive(Debug, Default, Clone)]
pub(crate) struct Failures {
    pub(crate) count: u64,
    pub(crate) reason: String,
    pub(crate) key: Vec<u8>,
}

impl Index {
    /// An empty index whose scan of `shards` shards has not begun.
    pub(crate) fn new(
        name: &[u8],
        schema: Arc<Schema>,
        synonyms: Arc<Synonyms>,
        shards: usize,
    ) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_vec(),
            contents: RwLock::new(Contents::new(&schema)),
            schema,
            synonyms: Mutex::new(synonyms),
            cursors: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            shards_left: AtomicUsize::new(shards),
            unlinked: AtomicUsize::new(0),
            unlinked_writes: AtomicUsize::new(0),
            bytes_per_document: AtomicUsize::new(0),
            expiring: Mutex::default(),
            statistics: Mutex::default(),
            idle_since_ms: AtomicI64::new(STOPPED),
        })
    }

    /// An empty index with the same definition.
    pub(crate) fn empty_copy(&self) -> Arc<Self> {
        Self::new(&self.name, Arc::clone(&self.schema), self.synonyms(), self.cursors.len())
    }

    /// Stops the timer of a temporary index. The next [`Index::left_ms`] starts it anew.
    pub(crate) fn touch(&self) {
        if self.schema.idle_max_ms.is_some() {
            self.idle_since_ms.store(STOPPED, SeqCst);
        }
    }

    /// Milliseconds until a temporary index expires. The timer is stopped during the initial scan,
    /// because queries wait for the scan.
    pub(crate) fn left_ms(&self, steady_ms: i64) -> Option<i64> {
        let idle_max_ms = self.schema.idle_max_ms?;
        if self.is_scanning() {
            return Some(idle_max_ms.max(1));
        }
        let idle_ms = match self.idle_since_ms.compare_exchange(STOPPED, steady_ms, SeqCst, SeqCst)
        {
            // The timer was stopped, and this call has started it.
            Ok(_) => 0,
            Err(since_ms) => (steady_ms - since_ms).max(0),
        };
        Some((idle_max_ms - idle_ms).max(0))
    }

    pub(crate) fn synonyms(&self) -> Arc<Synonyms> {
        Arc::clone(&self.synonyms.lock())
    }

    /// The scan's cursor in a shard; `None` if the shard is done.
    pub(crate) fn cursor(&self, shard: ShardId) -> Option<u64> {
        Some(self.cursors[usize::from(shard)].load(SeqCst)).filter(|cursor| *cursor != SCANNED)
    }

    /// Moves the scan's cursor. As in SCAN, 0 ends it.
    pub(crate) fn advance(&self, shard: ShardId, cursor: u64) {
        self.cursors[usize::from(shard)].store(if cursor == 0 { SCANNED } else { cursor }, SeqCst);
        self.shards_left.fetch_sub(usize::from(cursor == 0), SeqCst);
    }

    pub(crate) fn is_scanning(&self) -> bool {
        self.shards_left.load(SeqCst) > 0
    }

    /// The share of the shards that are scanned, from 0 to 1.
    pub(crate) fn progress(&self) -> f64 {
        1.0 - self.shards_left.load(SeqCst) as f64 / self.cursors.len() as f64
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    /// A version that changes whenever the indexes' key prefixes change.
    pub(crate) version: u64,
    pub(crate) prefixes: Prefixes,
    pub(crate) indexes: BTreeMap<Vec<u8>, Arc<Index>>,
    /// The name of each alias's index.
    pub(crate) aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) dictionaries: BTreeMap<Vec<u8>, Arc<BTreeSet<Vec<u8>>>>,
}

impl Catalog {
    /// The index with this name or alias.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&Arc<Index>> {
        self.indexes.get(name).or_else(|| self.indexes.get(self.aliases.get(name)?))
    }

    /// The saved form; empty without definitions.
    pub(crate) fn save(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut put = |head: &[&[u8]], tail: &mut dyn ExactSizeIterator<Item = &Vec<u8>>| {
            out.extend(((head.len() + tail.len()) as u32).to_le_bytes());
            for word in head.iter().copied().chain(tail.map(|word| &word[..])) {
                out.extend((word.len() as u32).to_le_bytes());
                out.extend_from_slice(word);
            }
        };
        for (name, index) in &self.indexes {
            put(&[INDEX, name], &mut index.schema.words.iter());
            for (term, groups) in index.synonyms().iter() {
                put(&[SYNONYM, name, term], &mut groups.iter());
            }
        }
        for (alias, name) in &self.aliases {
            put(&[ALIAS, alias, name], &mut [].iter());
        }
        for (name, terms) in &self.dictionaries {
            put(&[DICTIONARY, name], &mut terms.iter());
        }
        out
    }

    /// Calls `each` with commands that recreate all definitions in RediSearch. The commands are
    /// safe to repeat.
    pub(crate) fn as_commands(&self, mut each: impl FnMut(&[&[u8]])) {
        for (name, index) in &self.indexes {
            let mut words = Vec::from_iter(index.schema.words.iter().map(Vec::as_slice));
            // An alias or a synonym starts the timer of a RediSearch replica. It does not see the
            // queries here, and would delete the documents. So its index is permanent.
            let is_named = self.aliases.values().any(|it| it == name);
            if index.schema.idle_max_ms.is_some() && (is_named || !index.synonyms().is_empty()) {
                let end = index.schema.options_end;
                words.splice(end..end, [&b"TEMPORARY"[..], b"-1"]);
            }
            // The receiver has the keys already, and must index them.
            let skip = words.iter().position(|word| is(word, "skipinitialscan"));
            if index.schema.skips_scan
                && let Some(at) = skip
            {
                words.remove(at);
            }
            each(&[&[b"FT._CREATEIFNX", &name[..]], &words[..]].concat());
            for (term, groups) in index.synonyms().iter() {
                for group in groups {
                    each(&[b"FT.SYNUPDATE", name, group, b"SKIPINITIALSCAN", term]);
                }
            }
        }
        for (alias, name) in &self.aliases {
            each(&[b"FT._ALIASADDIFNX", alias, name]);
        }
        for (name, terms) in &self.dictionaries {
            for term in terms.iter() {
                each(&[b"FT.DICTADD", name, term]);
            }
        }
    }

    /// Adds a saved definition.
    pub(crate) fn load(&mut self, record: &Record, shards: usize) -> Result {
        let owned = |words: &[&[u8]]| Vec::from_iter(words.iter().map(|word| word.to_vec()));
        match &Vec::from_iter(record.iter().map(Vec::as_slice))[..] {
            [INDEX, name, words @ ..] => {
                let schema = Schema::parse(words)
                    .map_err(ochre_command::ReplyError::from)
                    .map_err(|why| error!("index {}: {why}", shown(name)))?;
                self.indexes
                    .insert(name.to_vec(), Index::new(name, schema.into(), Arc::default(), shards));
            }
            [SYNONYM, name, term, groups @ ..] => {
                if let Some(index) = self.indexes.get(*name) {
                    Arc::make_mut(&mut index.synonyms.lock()).insert(term.to_vec(), owned(groups));
                }
            }
            [ALIAS, alias, name] => drop(self.aliases.insert(alias.to_vec(), name.to_vec())),
            [DICTIONARY, name, terms @ ..] => {
                self.dictionaries
                    .insert(name.to_vec(), Arc::new(owned(terms).into_iter().collect()));
            }
            _ => return Err(error!("a definition is of an unknown kind")),
        }
        Ok(())
    }
}

/// Splits the saved form into records; `None` if it is damaged.
pub(crate) fn records(mut saved: &[u8]) -> Option<Vec<Record>> {
    let number =
        |saved: &mut &[u8]| Some(u32::from_le_bytes(saved.split_off(..4)?.try_into().ok()?));
    let mut records = Vec::new();
    while !saved.is_empty() {
        let mut record = Record::new();
        for _ in 0..number(&mut saved)? {
            let len = number(&mut saved)? as usize;
            record.push(saved.split_off(..len)?.to_vec());
        }
        records.push(record);
    }
    Some(records)
}
