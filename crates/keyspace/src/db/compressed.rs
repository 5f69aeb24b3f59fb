//! A database's compressed strings: the dictionaries that they need, and their recompression.

use std::sync::Arc;

use super::{Db, Key, NewValue, Text, TextBuffer};
use crate::compression::{Compressed, Dictionary, LENGTHS, Sizes};
use crate::entry::Kind;

/// The dictionaries of one database, each with the sizes of its values.
#[derive(Debug, Default)]
pub(crate) struct Dictionaries(Vec<(Arc<Dictionary>, Sizes)>);

impl Dictionaries {
    pub(crate) fn with_version(&self, version: u64) -> Option<&Dictionary> {
        self.0.iter().map(|(it, _)| &**it).find(|it| it.version == version)
    }

    /// Keeps a dictionary for the value that is added next.
    pub(crate) fn hold(&mut self, dictionary: &Arc<Dictionary>) {
        if self.with_version(dictionary.version).is_none() {
            self.0.reserve_exact(1);
            self.0.push((Arc::clone(dictionary), Sizes::default()));
        }
    }

    fn position(&self, stored: &[u8]) -> usize {
        let position = self.0.iter().position(|(it, _)| it.id == stored[0]);
        position.expect("a database holds the dictionaries of its values")
    }

    #[inline(never)]
    pub(super) fn of(&self, stored: &[u8]) -> &Arc<Dictionary> {
        &self.0[self.position(stored)].0
    }

    #[inline]
    pub(super) fn view<'a>(&'a self, stored: &'a [u8]) -> Compressed<'a> {
        Compressed { dictionary: self.of(stored), stored }
    }

    pub(super) fn add(&mut self, stored: &[u8]) {
        let new = Sizes { values: 1, raw: self.view(stored).length(), stored: stored.len() };
        let at = self.position(stored);
        self.0[at].1 = self.0[at].1.plus(new);
    }

    #[inline(never)]
    pub(super) fn remove(&mut self, stored: &[u8]) {
        let raw = self.view(stored).length();
        let at = self.position(stored);
        let sizes = &mut self.0[at].1;
        sizes.values -= 1;
        sizes.raw -= raw;
        sizes.stored -= stored.len();

        if sizes.values == 0 {
            self.0.swap_remove(at);
            self.0.shrink_to_fit();
        }
    }

    pub(crate) fn sizes(&self) -> impl Iterator<Item = Sizes> {
        self.0.iter().map(|(_, sizes)| *sizes)
    }
}

impl Db {
    /// One step of a scan that compresses strings with `dictionary`. Returns the next cursor, or 0.
    pub(crate) fn recompress(&mut self, cursor: u64, dictionary: &Arc<Dictionary>) -> u64 {
        let is_due = |text: Text<'_>| match text {
            Text::Compressed(value) => value.dictionary.id != dictionary.id,
            _ => LENGTHS.contains(&text.length()),
        };
        let mut names = Vec::new();
        let next = self.scan(cursor, |entry| {
            if self.text(&entry).is_some_and(is_due) {
                names.push(entry.key.to_vec());
            }
        });

        for name in &names {
            self.recompress_key(Key::new(name), dictionary);
        }
        next
    }

    fn recompress_key(&mut self, key: Key<'_>, dictionary: &Arc<Dictionary>) {
        let slot = self.find(key).expect("the scan has found the key");
        let entry = self.entry(slot);
        let text = self.text(&entry).expect("the scan has found a string");
        let text = text.bytes(&mut TextBuffer::default()).to_vec();
        let was_compressed = entry.kind == Kind::Compressed;
        let expiry = entry.expiry;
        let access = entry.access;

        if let Some(stored) = dictionary.compress(&text) {
            self.dictionaries.hold(dictionary);
            self.put(key, Some(slot), NewValue::Compressed(stored), expiry, access);
        } else if was_compressed {
            self.put(key, Some(slot), NewValue::Text(&text), expiry, access);
        }
    }
}
