//! Reads the definitions in a file of Redis Stack 7.4: the module data `ft_index0`, version 23.
//!
//! ```text
//! when  count  index..
//! index   name flags count field..  type  count prefix..  filter? language_field? score_field?
//!         payload_field?  score language  [count stop_word..]  [count (term count group..)..]
//!         timeout  count alias..
//! field   name path? type options sort_index, then by type:
//!         TEXT: id weight      TAG: flags separator      GEOSHAPE: system
//!         VECTOR: bytes algorithm [algorithm threshold] type dim metric multi capacity,
//!                 then block_size, or m ef_construction ef_runtime
//! ```
//!
//! `x?` is 0, or 1 and x. Strings end with a NUL, but for stop words and separators. The result is
//! the records that Ochre saves itself: see [`crate::catalog`].
//!
//! Source: files of RediSearch 2.10.5.

use ochre_types::module::{Corrupt, Part};

use super::{Flag, Vector, field_separator};
use crate::catalog::{self, Record};
use crate::text::Language;

/// The name of the module data, and the one version that is known.
pub(crate) const NAME: &str = "ft_index0";
pub(crate) const VERSION: u16 = 23;

/// The name of the module data with the spelling dictionaries.
pub(crate) const DICTIONARIES: &str = "scdtype00";

const HAS_STOP_WORDS: u64 = 0x08;
const HAS_SYNONYMS: u64 = 0x100;
const TEMPORARY: u64 = 0x200;
/// Options that clear a bit of an index's flags.
const CLEARED: [(u64, &str); 4] =
    [(1, "NOOFFSETS"), (2, "NOFIELDS"), (0x10, "NOFREQS"), (0x40, "NOHL")];
const FIELD_FLAGS: [(u64, Flag); 7] = [
    (1, Flag::Sortable),
    (2, Flag::NoStem),
    (4, Flag::NoIndex),
    (32, Flag::Unf),
    (64, Flag::WithSuffixTrie),
    (256, Flag::IndexEmpty),
    (512, Flag::IndexMissing),
];
const PHONETIC: u64 = 8;

type Result<T> = std::result::Result<T, Corrupt>;

/// Translates the module data into records.
pub(crate) fn records(parts: &[Part<'static>]) -> Result<Vec<Record>> {
    let mut input = Input(parts.iter());
    let mut records = Vec::new();
    input.integer()?;
    for _ in 0..input.integer()? {
        input.index(&mut records)?;
    }
    if input.0.next().is_none() { Ok(records) } else { Err(Corrupt) }
}

/// Translates the dictionaries: `when [count (name count (term score)..)..]`.
pub(crate) fn dictionaries(parts: &[Part<'static>]) -> Result<Vec<Record>> {
    let mut input = Input(parts.iter());
    let mut records = Vec::new();
    input.integer()?;
    let count = if parts.len() > 1 { input.integer()? } else { 0 };
    for _ in 0..count {
        let mut record = vec![catalog::DICTIONARY.to_vec(), input.string()?];
        for _ in 0..input.integer()? {
            record.push(input.string()?);
            input.part()?.double()?;
        }
        records.push(record);
    }
    Ok(records)
}

fn push(words: &mut Record, text: &str) {
    words.extend(text.split(' ').map(Vec::from));
}

struct Input<'a>(std::slice::Iter<'a, Part<'static>>);

impl Input<'_> {
    fn part(&mut self) -> Result<Part<'static>> {
        self.0.next().cloned().ok_or(Corrupt)
    }

    fn integer(&mut self) -> Result<u64> {
        self.part()?.integer()
    }

    fn string(&mut self) -> Result<Vec<u8>> {
        let mut bytes = self.part()?.string()?;
        bytes.pop_if(|last| *last == 0);
        Ok(bytes)
    }

    fn optional(&mut self) -> Result<Option<Vec<u8>>> {
        (self.integer()? != 0).then(|| self.string()).transpose()
    }

    fn strings(&mut self) -> Result<Record> {
        (0..self.integer()?).map(|_| self.string()).collect()
    }

    /// Appends `option` to `words`, followed by a counted list from the module data.
    fn list(&mut self, option: &str, words: &mut Record) -> Result<()> {
        let all = self.strings()?;
        push(words, &format!("{option} {}", all.len()));
        words.extend(all);
        Ok(())
    }

    fn index(&mut self, records: &mut Vec<Record>) -> Result<()> {
        let name = self.string()?;
        let flags = self.integer()?;
        let mut fields = Record::new();
        for _ in 0..self.integer()? {
            self.field(&mut fields)?;
        }

        let mut words = vec![catalog::INDEX.to_vec(), name.clone(), b"ON".to_vec(), self.string()?];
        self.list("PREFIX", &mut words)?;
        for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if let Some(value) = self.optional()? {
                words.extend([option.into(), value]);
            }
        }

        let score = self.part()?.double()?;
        let language = self.integer()?;
        let language = Language::numbered(language).ok_or(Corrupt)?.name();
        push(&mut words, &format!("SCORE {score} LANGUAGE {language}"));
        for (_, it) in CLEARED.iter().filter(|(bit, _)| flags & bit == 0) {
            push(&mut words, it);
        }
        if flags & HAS_STOP_WORDS != 0 {
            self.list("STOPWORDS", &mut words)?;
        }

        let at = records.len();
        let synonyms = if flags & HAS_SYNONYMS != 0 { self.integer()? } else { 0 };
        for _ in 0..synonyms {
            let head = vec![catalog::SYNONYM.to_vec(), name.clone(), self.string()?];
            records.push([head, self.strings()?].concat());
        }

        let timeout_ms = self.integer()?;
        if flags & TEMPORARY != 0 {
            push(&mut words, &format!("TEMPORARY {}", timeout_ms / 1000));
        }
        push(&mut words, "SCHEMA");

        // The index must be loaded before its synonyms.
        records.insert(at, [words, fields].concat());
        let aliases = self.strings()?.into_iter();
        records.extend(aliases.map(|alias| vec![catalog::ALIAS.to_vec(), alias, name.clone()]));
        Ok(())
    }

    fn field(&mut self, words: &mut Record) -> Result<()> {
        let name = self.string()?;
        let path = self.optional()?;
        if !words.is_empty() {
            words.extend(field_separator(path.as_ref().unwrap_or(&name)).map(Vec::from));
        }
        if let Some(path) = path {
            words.extend([path, b"AS".to_vec()]);
        }
        words.push(name);

        let kind = self.integer()?;
        let options = self.integer()?;
        let _sort_index = self.integer()?;
        match kind {
            1 => {
                let _id = self.integer()?;
                let weight = self.part()?.double()?;
                let phonetic = if options & PHONETIC != 0 { " PHONETIC dm:en" } else { "" };
                push(words, &format!("TEXT WEIGHT {weight}{phonetic}"));
            }
            2 => push(words, "NUMERIC"),
            4 => push(words, "GEO"),
            8 => {
                push(words, if self.integer()? & 1 != 0 { "TAG CASESENSITIVE" } else { "TAG" });
                let separator = self.string()?;
                if !separator.is_empty() {
                    words.extend([b"SEPARATOR".to_vec(), separator]);
                }
            }
            16 => push(words, &self.vector()?),
            32 => push(words, if self.integer()? == 0 { "GEOSHAPE FLAT" } else { "GEOSHAPE" }),
            _ => return Err(Corrupt),
        }

        for (bit, flag) in FIELD_FLAGS {
            if options & bit != 0 {
                push(words, &flag.name());
            }
        }
        Ok(())
    }

    fn integers<const N: usize>(&mut self) -> Result<[u64; N]> {
        let all = (0..N).map(|_| self.integer()).collect::<Result<Vec<_>>>()?;
        all.try_into().map_err(|_| Corrupt)
    }

    fn vector(&mut self) -> Result<String> {
        let [_bytes, algorithm] = self.integers()?;
        let is_flat = algorithm == 0;
        if !is_flat {
            let [_algorithm, _threshold] = self.integers()?;
        }
        let [element, dim, metric, _multi, _capacity] = self.integers()?;
        let element = Vector::ELEMENTS.get(element as usize).ok_or(Corrupt)?.0;
        let metric = Vector::METRICS.get(metric as usize).ok_or(Corrupt)?.0;
        let space = format!("TYPE {element} DIM {dim} DISTANCE_METRIC {metric}");
        if is_flat {
            let _block_size = self.integer()?;
            return Ok(format!("VECTOR FLAT 6 {space}"));
        }
        let [m, build, run] = self.integers()?;
        // FT.INFO does not show this default for queries, so `--switch-check` could not warn of it.
        let run = run.min(Vector::EF_MAX as u64);
        Ok(format!("VECTOR HNSW 12 {space} M {m} EF_CONSTRUCTION {build} EF_RUNTIME {run}"))
    }
}
