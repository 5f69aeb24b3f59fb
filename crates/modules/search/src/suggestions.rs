//! The value of FT.SUGADD: texts with scores, found by a prefix in any case.
//!
//! A snapshot shares the whole map, and the first write after its cut copies it.
//!
//! Saved as RediSearch saves it: a count, then for each text the text, its score and its payload.
//! Strings end with a NUL. The payload is only that NUL if there is none.

use std::collections::BTreeMap;
use std::sync::Arc;

use ochre_base::memory::occupied;
use ochre_types::module::{Corrupt, ModuleType, ModuleValue, NextPart, Part, RdbName};

use crate::fuzzy::Distance;
use crate::text::lower;

pub(crate) static TYPE: ModuleType = ModuleType {
    name: "trietype0",
    encoding: "raw",
    rdb: RdbName { name: "trietype0", version: 1 },
    is_portable: true,
    load,
    from_flat: None,
};

/// The score of a text that equals the prefix.
const EXACT_SCORE: f32 = 2_147_483_648.0;

/// A text in lower case, and as it was given.
type Name = (Box<[u8]>, Box<[u8]>);

#[derive(Debug, Clone)]
struct Entry {
    score: f32,
    payload: Box<[u8]>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Suggestions {
    entries: Arc<BTreeMap<Name, Entry>>,
    /// Heap bytes of the entries.
    bytes: usize,
}

/// A text, its score for a prefix, and its payload.
pub(crate) type Suggestion<'a> = (&'a [u8], f32, &'a [u8]);

fn name(text: &[u8]) -> Name {
    (lower(text).into(), text.into())
}

/// Heap bytes of an entry. The map's nodes are about two thirds full.
fn size(name: &Name, entry: &Entry) -> usize {
    let (folded, text) = name;
    let strings = [folded, text, &entry.payload].map(|string| occupied(string.len()));
    size_of::<(Name, Entry)>() * 3 / 2 + strings.iter().sum::<usize>()
}

impl Suggestions {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Stores a text. `score` gets its old score, or 0. Without a new payload the old one stays.
    pub(crate) fn add(&mut self, text: &[u8], score: impl FnOnce(f32) -> f32, payload: &[u8]) {
        let old = self.take(text);
        let score = score(old.as_ref().map_or(0.0, |old| old.score));
        let payload = match old {
            Some(old) if payload.is_empty() => old.payload,
            _ => payload.into(),
        };
        let name = name(text);
        let entry = Entry { score, payload };
        self.bytes += size(&name, &entry);
        Arc::make_mut(&mut self.entries).insert(name, entry);
    }

    pub(crate) fn remove(&mut self, text: &[u8]) -> bool {
        self.take(text).is_some()
    }

    fn take(&mut self, text: &[u8]) -> Option<Entry> {
        let (name, entry) = Arc::make_mut(&mut self.entries).remove_entry(&name(text))?;
        self.bytes -= size(&name, &entry);
        Some(entry)
    }

    /// The entries in order, from the first whose text in lower case is not less than `start`.
    fn from<'a>(&'a self, start: &[u8]) -> impl Iterator<Item = (&'a Name, &'a Entry)> + use<'a> {
        self.entries.range((start.into(), Box::default())..)
    }

    /// The best texts for a prefix. A score falls with the text's extra length, and with each typing
    /// error. O(texts that fit).
    pub(crate) fn best(&self, prefix: &[u8], is_fuzzy: bool, count: usize) -> Vec<Suggestion<'_>> {
        let folded = lower(prefix);
        let exact =
            self.from(&folded).take_while(|((candidate, _), _)| candidate.starts_with(&folded));
        let mut fitting = Vec::from_iter(exact.map(|found| (found, 0)));
        if is_fuzzy {
            let from =
                |start: &[u8]| self.from(start).map(|found @ ((text, _), _)| (&**text, found));
            let near = Distance::new(&folded, 1).search(|edits| edits.prefix, from);
            fitting.extend(near.filter(|(((text, _), _), _)| !text.starts_with(&folded)));
            fitting.sort_by_key(|((name, _), _)| *name);
        }
        let characters = |text| String::from_utf8_lossy(text).chars().count();
        let mut all = Vec::new();
        for (((_, text), entry), errors) in fitting {
            let score = if **text == *prefix { EXACT_SCORE } else { entry.score };
            let extra = characters(text).abs_diff(characters(prefix));
            let score = (f64::from(score) * (-2.0 * errors as f64).exp()) as f32;
            let score = (f64::from(score) / (1.0 + extra as f64).sqrt()) as f32;
            all.push((&**text, score, &*entry.payload));
        }
        all.sort_by(|a, b| b.1.total_cmp(&a.1));
        all.truncate(count);
        all
    }
}

fn load(next: NextPart<'_>) -> Result<Box<dyn ModuleValue>, Corrupt> {
    let mut all = Suggestions::default();
    for _ in 0..next()?.integer()? {
        let mut text = next()?.string()?;
        let score = next()?.double()?;
        let mut payload = next()?.string()?;
        // Both strings end with a NUL.
        text.pop().ok_or(Corrupt)?;
        payload.pop().ok_or(Corrupt)?;
        all.add(&text, |_| score as f32, &payload);
    }
    Ok(Box::new(all))
}

impl ModuleValue for Suggestions {
    fn module_type(&self) -> &'static ModuleType {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        occupied(size_of::<Self>()) + self.bytes
    }

    fn free_effort(&self) -> usize {
        self.len()
    }

    fn share(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }

    fn save(&self, put: &mut dyn FnMut(Part<'_>)) {
        put(Part::Integer(self.len() as u64));
        for ((_, text), entry) in self.entries.iter() {
            put(Part::String([text, &[0][..]].concat().into()));
            put(Part::Double(entry.score.into()));
            put(Part::String([&entry.payload, &[0][..]].concat().into()));
        }
    }
}
