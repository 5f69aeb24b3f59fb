//! The definitions of one server: indexes, aliases, synonyms and dictionaries.
//!
//! A command copies the catalog, changes the copy, and installs that while it holds all shards. The
//! copies share their indexes.
//!
//! A saved catalog is a list of records. A record is a count and that many words, and a word is a
//! length and its bytes. Counts and lengths have four bytes, little-endian.
//!
//! ```text
//! index NAME ARGUMENT..    synonym INDEX TERM GROUP..    alias ALIAS INDEX    dictionary NAME TERM..
//! revisions BYTES          only in a cluster, and last
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ochre_command::args::is;
use ochre_command::outcome::{ReplyError, Result};
use ochre_command::{wire, wire_struct};
use ochre_keyspace::shard::{Follower, Shard};
use ochre_types::module::{ModuleAux, Part};

use crate::index::Index;
use crate::routes::Routes;
use crate::schema::{NEXT_FIELD, Schema, foreign};
use crate::words::{error, shown};

/// The aux field that holds the definitions.
pub(crate) const AUX_NAME: &str = "ochre-module-search";

/// One saved definition, as a list of strings. The first is its kind.
pub(crate) type Record = Vec<Vec<u8>>;

pub(crate) const INDEX: &[u8] = b"index";
pub(crate) const SYNONYM: &[u8] = b"synonym";
pub(crate) const ALIAS: &[u8] = b"alias";
pub(crate) const DICTIONARY: &[u8] = b"dictionary";
const REVISIONS: &[u8] = b"revisions";
/// The start of the alias whose logged deletion carries the [`Revisions`]. RediSearch ignores that command.
const REVISIONS_ALIAS: &[u8] = b"\0ochre revisions";

/// The version of a cluster's catalog. The default is that of definitions which no cluster has made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision {
    /// The highest configuration epoch of its authors so far.
    pub(crate) epoch: u64,
    pub(crate) changes: u64,
    /// The time tells two changes apart if their author has lost the first in a crash.
    pub(crate) unix_ms: i64,
}
wire_struct!(Revision { epoch, changes, unix_ms });

impl Revision {
    /// The mark of an index that two shards have inherited with different definitions.
    pub(crate) const CONFLICT: Self = Self { epoch: 0, changes: 0, unix_ms: -1 };
}

/// The revision of a catalog, and those in which its indexes were created. In the log, the default
/// stands for an empty catalog.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Revisions {
    pub(crate) catalog: Revision,
    pub(crate) indexes: Vec<(Vec<u8>, Revision)>,
}
wire_struct!(Revisions { catalog, indexes });

impl Revisions {
    /// The form for the log.
    pub(crate) fn as_command(&self) -> [Vec<u8>; 2] {
        [b"FT._ALIASDELIFX".to_vec(), [REVISIONS_ALIAS, &wire::encode(self)].concat()]
    }

    /// The revisions in the alias of [`Revisions::as_command`]; `None` for any other alias.
    pub(crate) fn in_alias(alias: &[u8]) -> Option<Self> {
        wire::decode(alias.strip_prefix(REVISIONS_ALIAS)?).ok()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    /// A version that changes with the routes.
    pub(crate) version: u64,
    pub(crate) revision: Revision,
    /// The observer of all shards; `None` without an index.
    routes: Option<Arc<dyn Follower>>,
    pub(crate) indexes: BTreeMap<Vec<u8>, Arc<Index>>,
    /// The name of each alias's index.
    pub(crate) aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) dictionaries: BTreeMap<Vec<u8>, Arc<BTreeSet<Vec<u8>>>>,
}

impl Catalog {
    /// Reads the saved form of another node. The indexes are only definitions.
    pub(crate) fn parse(saved: &[u8]) -> Result<Self> {
        let mut catalog = Self::default();
        match catalog.load(&records(saved).ok_or(wire::MALFORMED)?, 0).first() {
            Some(what) => Err(error!("ERR A node cannot load {what}")),
            None => Ok(catalog),
        }
    }

    /// Whether a cluster has made this catalog.
    pub(crate) fn is_shared(&self) -> bool {
        self.revision != Revision::default()
    }

    /// Whether there are definitions from Redis or from a single server, which other nodes may lack.
    pub(crate) fn is_inherited(&self) -> bool {
        !self.is_shared() && (!self.indexes.is_empty() || !self.dictionaries.is_empty())
    }

    pub(crate) fn revisions(&self) -> Revisions {
        let indexes = self.indexes.values().map(|it| (it.name.clone(), it.definition().created));
        Revisions { catalog: self.revision, indexes: indexes.collect() }
    }

    pub(crate) fn set_revisions(&mut self, revisions: &Revisions) {
        self.revision = revisions.catalog;
        for (name, created) in &revisions.indexes {
            self.indexes.get(name).into_iter().for_each(|index| index.set_created(*created));
        }
    }

    /// Adds the definitions of another shard. An index that differs there is marked.
    pub(crate) fn unite(&mut self, other: Self) {
        for (name, theirs) in other.indexes {
            let ours = self.indexes.entry(name).or_insert_with(|| Arc::clone(&theirs));
            if !ours.schema().is_like(&theirs.schema()) || ours.synonyms() != theirs.synonyms() {
                ours.set_created(Revision::CONFLICT);
            }
        }

        self.aliases.extend(other.aliases);
        for (name, terms) in other.dictionaries {
            Arc::make_mut(self.dictionaries.entry(name).or_default()).extend(terms.iter().cloned());
        }
    }

    /// The index with this name or alias.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&Arc<Index>> {
        self.indexes.get(name).or_else(|| self.indexes.get(self.aliases.get(name)?))
    }

    /// The indexes that cover a key.
    pub(crate) fn covering(&self, name: &[u8]) -> impl Iterator<Item = &Arc<Index>> {
        self.indexes.values().filter(|index| index.queue.covers(name))
    }

    /// Adapts the routes and the aliases, after indexes were added or removed.
    pub(crate) fn follow_indexes(&mut self) {
        let routes = Routes::new(self.indexes.values().map(|index| &index.queue));
        self.routes = (!self.indexes.is_empty()).then(|| Arc::new(routes) as _);
        self.version += 1;
        self.aliases.retain(|_, name| self.indexes.contains_key(name));
    }

    /// Makes a shard report its writes to the indexes.
    pub(crate) fn route(&self, shard: &mut Shard) {
        shard.follower.clone_from(&self.routes);
    }

    /// Keeps the definitions that an undone flush may bring back beside the `current` ones. Later
    /// definitions win. A temporary index would delete later documents, so it stays away.
    pub(crate) fn keep_restorable(&mut self, current: &Self) {
        // A flush in a cluster has kept the definitions.
        if self.is_shared() {
            *self = Self::default();
        }

        let is_free = |name: &[u8]| current.find(name).is_none();
        self.indexes.retain(|name, index| is_free(name) && index.schema().idle_max_ms.is_none());
        self.aliases.retain(|alias, name| is_free(alias) && self.indexes.contains_key(name));
        self.dictionaries.retain(|name, _| !current.dictionaries.contains_key(name));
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
            put(&[INDEX, name], &mut index.schema().words.iter());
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
        if self.is_shared() {
            put(&[REVISIONS, &wire::encode(&self.revisions())], &mut [].iter());
        }
        out
    }

    /// Calls `each` with commands that recreate all definitions in RediSearch. The commands are
    /// safe to repeat.
    pub(crate) fn as_commands(&self, mut each: impl FnMut(&[&[u8]])) {
        for (name, index) in &self.indexes {
            let schema = index.schema();
            let mut words = Vec::from_iter(schema.words.iter().map(Vec::as_slice));
            // An alias or a synonym starts the timer of a RediSearch replica. It does not see the
            // queries here, and would delete the documents. So its index is permanent.
            let is_named = self.aliases.values().any(|it| it == name);
            if schema.idle_max_ms.is_some() && (is_named || !index.synonyms().is_empty()) {
                let end = schema.options_end;
                words.splice(end..end, [&b"TEMPORARY"[..], b"-1"]);
            }

            // The receiver has the keys already, and must index them.
            let skip = words.iter().position(|word| is(word, "skipinitialscan"));
            if schema.skips_scan
                && let Some(at) = skip
            {
                words.remove(at);
            }

            let mut command: &[&[u8]] = &[b"FT._CREATEIFNX", name];
            let alter: &[&[u8]] = &[b"FT._ALTERIFNX", name, b"SCHEMA", b"ADD"];
            for part in words.split(|word| *word == NEXT_FIELD) {
                each(&[command, part].concat());
                command = alter;
            }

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

        if self.is_shared() {
            each(&self.revisions().as_command().each_ref().map(Vec::as_slice));
        }
    }

    /// Adds saved definitions. Returns the reason for each one that it leaves out.
    pub(crate) fn load(&mut self, records: &[Record], shards: usize) -> Vec<String> {
        let failures = records.iter().filter_map(|record| self.load_one(record, shards).err());
        failures.map(|why| why.to_string()).collect()
    }

    fn load_one(&mut self, record: &Record, shards: usize) -> Result {
        let owned = |words: &[&[u8]]| Vec::from_iter(words.iter().map(|word| word.to_vec()));
        match &Vec::from_iter(record.iter().map(Vec::as_slice))[..] {
            [INDEX, name, words @ ..] => {
                let schema = Schema::parse(words)
                    .map_err(ReplyError::from)
                    .map_err(|why| error!("the search index '{}' ({why})", shown(name)))?;
                self.indexes
                    .insert(name.to_vec(), Index::new(name, schema.into(), Arc::default(), shards));
            }
            [SYNONYM, name, term, groups @ ..] => {
                if let Some(index) = self.indexes.get(*name) {
                    index.change_synonyms(|all| drop(all.insert(term.to_vec(), owned(groups))));
                }
            }
            [ALIAS, alias, name] => drop(self.aliases.insert(alias.to_vec(), name.to_vec())),
            [DICTIONARY, name, terms @ ..] => {
                self.dictionaries
                    .insert(name.to_vec(), Arc::new(owned(terms).into_iter().collect()));
            }
            [REVISIONS, bytes] if let Ok(revisions) = wire::decode(bytes) => {
                self.set_revisions(&revisions);
            }
            _ => return Err(error!("a search definition of an unknown kind")),
        }
        Ok(())
    }
}

/// The records in a module's data of a file, or why they cannot be read. `None` if the data belongs
/// to another module.
pub(crate) fn records_of(aux: &ModuleAux) -> Option<std::result::Result<Vec<Record>, String>> {
    let records = match (&*aux.name, aux.version, &aux.parts[..]) {
        (AUX_NAME, _, [Part::String(saved)]) => records(saved),
        (foreign::NAME, foreign::VERSION, parts) => foreign::records(parts).ok(),
        (foreign::DICTIONARIES, 1, parts) => foreign::dictionaries(parts).ok(),
        // In any version, a name is a string. Without one, there is no index.
        (foreign::NAME, _, parts) => {
            parts.iter().all(|it| !matches!(it, Part::String(_))).then(Vec::new)
        }
        _ => return None,
    };
    let ModuleAux { name, version, .. } = aux;
    Some(records.ok_or_else(|| format!("all search definitions in '{name}', version {version}")))
}

/// Splits the saved form into records; `None` if it is damaged.
fn records(mut saved: &[u8]) -> Option<Vec<Record>> {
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
