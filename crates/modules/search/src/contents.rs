//! The data of one index.
//!
//! The ids of n documents are 1 to n. A document keeps its id when it changes, and only the postings
//! that differ are written. When a document is removed, the last one takes its id. So all counts
//! are exact, memory is freed at once, and compaction is one such move.
//!
//! Queries cannot wait for thousands of removals. So a mass deletion leaves **tombstones**, which queries
//! do not see ([`crate::hidden`]). They are removed a few at a time, and each new document removes one.
//!
//! A change costs O(log n) for each term of the one or two documents.
//!
//! Invariant: `ids`, `expiries`, the dictionaries and the columns have exactly the documents of `docs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ochre_base::clock::{UnixTime, has_expired};
use ochre_base::memory::occupied;
use ochre_base::slot::slot_of;
use ochre_vector::index::VectorIndex;

use crate::analysis::{Analysis, FieldValue};
use crate::column::Column;
use crate::dictionary::Dictionary;
use crate::expiring::Expiring;
use crate::postings::{Bytes, Posting};
use crate::schema::{FieldMask, Flag, Schema};

/// The number of a document in an index, from 1.
pub(crate) type DocId = u32;
/// An id after all documents.
pub(crate) const END: DocId = DocId::MAX;
/// The expiry that marks a tombstone. It is before all others.
const TOMBSTONE: UnixTime = UnixTime::MIN;

/// The metadata of an indexed key that can change without its indexed values.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Version {
    /// The number of the key's last write, which orders equal results. 0 if a scan has found the key.
    pub(crate) write: u64,
    pub(crate) expiry: Option<UnixTime>,
    /// See [`crate::index::Definition::fingerprint`].
    pub(crate) fingerprint: u64,
}

/// The part of a document that is read for each match.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Doc {
    /// See [`Version::write`].
    pub(crate) write: u64,
    pub(crate) score: f32,
    /// The document's length: the sum of its words' weights.
    pub(crate) len: u32,
    /// The frequency of the document's most frequent term.
    pub(crate) frequency_max: u32,
    /// The key's hash slot.
    pub(crate) slot: u16,
    has_expiry: bool,
}

/// The rest of a document.
#[derive(Debug, Default)]
pub(crate) struct Details {
    pub(crate) key: Arc<[u8]>,
    pub(crate) fingerprint: u64,
    expiry: UnixTime,
    pub(crate) payload: Option<Box<[u8]>>,
    /// The document's listing in each dictionary, in the order of [`Contents::dictionaries`].
    listings: Box<[u8]>,
}

impl Details {
    fn heap_bytes(&self) -> usize {
        occupied(self.listings.len()) + self.payload.as_ref().map_or(0, |it| occupied(it.len()))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// The documents by id - 1.
    docs: Vec<Doc>,
    details: Vec<Details>,
    /// A tree, because a hash table would stop all queries while it grows.
    ids: BTreeMap<Arc<[u8]>, DocId>,
    /// The documents whose keys have a TTL, by its end.
    expiries: BTreeSet<(UnixTime, DocId)>,
    /// The number of documents in each hash slot that has any.
    slots: BTreeMap<u16, u32>,
    /// The keys with hash fields that have a TTL, whether they are documents or not.
    pub(crate) expiring: Expiring,
    pub(crate) words: Dictionary,
    /// One column for each field of the schema.
    pub(crate) columns: Vec<Column>,
    /// The bits of all TEXT fields.
    pub(crate) text_fields: FieldMask,
    /// The sum of the documents' lengths.
    pub(crate) total_len: u64,
    /// Approximate memory of the keys' names, with their entries in `ids`.
    key_bytes: usize,
    /// The sum of [`Details::heap_bytes`].
    detail_bytes: usize,
}

/// Gives a table room for one more item, and frees most of the room beyond that. `Vec` would double.
pub(crate) fn fit<T>(table: &mut Vec<T>) {
    let room = table.len() / 8 + 1;
    if table.len() == table.capacity() {
        table.reserve_exact(room);
    } else if table.capacity() > table.len() + 2 * room {
        table.shrink_to(table.len() + room);
    }
}

/// Approximate memory of a key's name and its entry in a tree, whose nodes are about two thirds full.
fn key_bytes(key: &[u8]) -> usize {
    occupied(2 * size_of::<usize>() + key.len()) + size_of::<(Arc<[u8]>, DocId)>() * 3 / 2
}

impl Contents {
    pub(crate) fn new(schema: &Schema) -> Self {
        let has_suffixes = schema.any_text(FieldMask::MAX, |it| it.has(Flag::WithSuffixTrie));
        let mut contents = Self { words: Dictionary::new(has_suffixes), ..Self::default() };
        contents.extend(schema);
        contents
    }

    /// Adds the columns of the fields that FT.ALTER has appended. No document has them yet.
    pub(crate) fn extend(&mut self, schema: &Schema) {
        for field in &schema.fields[self.columns.len()..] {
            self.columns.push(Column::new(field));
            self.text_fields |= field.bit();
        }
    }

    /// Number of documents, also of those that have expired and are not deleted yet.
    pub(crate) fn len(&self) -> usize {
        self.docs.len()
    }

    /// Number of documents that have expired by `now`. O(that number).
    pub(crate) fn expired(&self, now: UnixTime) -> usize {
        self.expiries.iter().take_while(|(at, _)| has_expired(*at, now)).count()
    }

    /// Whether any document has expired by `now`.
    pub(crate) fn has_expired(&self, now: UnixTime) -> bool {
        self.expiries.first().is_some_and(|(at, _)| has_expired(*at, now))
    }

    #[inline]
    pub(crate) fn doc(&self, id: DocId) -> &Doc {
        &self.docs[id as usize - 1]
    }

    #[inline]
    pub(crate) fn details(&self, id: DocId) -> &Details {
        &self.details[id as usize - 1]
    }

    /// The time at which a document's key expires.
    pub(crate) fn expiry(&self, id: DocId) -> Option<UnixTime> {
        self.doc(id).has_expiry.then(|| self.details(id).expiry)
    }

    pub(crate) fn id_of(&self, key: &[u8]) -> Option<DocId> {
        self.ids.get(key).copied()
    }

    /// The document of a key, if it has the indexed values of this version.
    pub(crate) fn id_if_unchanged(&self, key: &[u8], version: Version) -> Option<DocId> {
        self.id_of(key).filter(|id| self.details(*id).fingerprint == version.fingerprint)
    }

    /// The names of all documents.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.ids.iter().filter(|(_, id)| self.expiry(**id) != Some(TOMBSTONE)).map(|(key, _)| key)
    }

    /// Whether any document is in a slot outside these ascending ranges. O(ranges).
    pub(crate) fn has_slots_outside(&self, ranges: &[(u16, u16)]) -> bool {
        let starts = [0].into_iter().chain(ranges.iter().map(|(_, last)| last + 1));
        let ends = ranges.iter().map(|(first, _)| *first).chain([u16::MAX]);
        starts
            .zip(ends)
            .any(|(start, end)| start < end && self.slots.range(start..end).next().is_some())
    }

    /// The TEXT fields that a query is restricted to; `None` if those are all.
    pub(crate) fn restriction(&self, fields: FieldMask) -> Option<FieldMask> {
        (self.text_fields & !fields != 0 || fields == 0).then_some(fields)
    }

    /// The words, and then the tags of each TAG field.
    pub(crate) fn dictionaries(&self) -> impl Iterator<Item = &Dictionary> {
        std::iter::once(&self.words).chain(self.columns.iter().filter_map(|it| it.tags.as_ref()))
    }

    pub(crate) fn vectors(&self) -> impl Iterator<Item = &VectorIndex> {
        self.columns.iter().filter_map(|column| column.vectors.as_ref())
    }

    /// Number of vectors not yet linked into the graph.
    pub(crate) fn unlinked(&self) -> usize {
        self.vectors().map(VectorIndex::unlinked).sum()
    }

    /// Approximate memory of the keys' names.
    pub(crate) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Approximate memory of the table of documents.
    pub(crate) fn doc_bytes(&self) -> usize {
        self.len() * (size_of::<Doc>() + size_of::<Details>()) + self.detail_bytes
    }

    /// Approximate memory of the whole index. O(fields).
    pub(crate) fn bytes(&self) -> usize {
        let terms: usize = self.dictionaries().map(|it| it.term_bytes() + it.totals().bytes).sum();
        let columns: usize =
            self.columns.iter().map(|it| it.cell_bytes() + it.number_bytes()).sum();
        let vectors: usize = self.vectors().map(VectorIndex::heap_bytes).sum();
        terms + columns + vectors + self.doc_bytes() + self.key_bytes
    }

    /// Adds a document, or replaces the values of the key's document.
    pub(crate) fn put(&mut self, key: Arc<[u8]>, version: Version, mut analysis: Analysis) {
        let id = self.id_of(&key).unwrap_or_else(|| self.push(key));
        self.set_version(id, version);
        self.set_terms(id, &analysis);
        // An analysis from before FT.ALTER has fewer fields. The scan brings the others.
        let values = std::mem::take(&mut analysis.fields);
        for (column, value) in self.columns.iter_mut().zip(values) {
            column.set(id, value);
        }
    }

    /// Changes the metadata of a document. A scan has no write number, and leaves a known one alone.
    pub(crate) fn set_version(&mut self, id: DocId, version: Version) {
        self.set_expiry(id, version.expiry);
        let doc = &mut self.docs[id as usize - 1];
        doc.write = doc.write.max(version.write);
        self.details[id as usize - 1].fingerprint = version.fingerprint;
    }

    /// Turns the document of a key into a tombstone, if it has one. O(log n).
    pub(crate) fn remove_later(&mut self, key: &[u8]) {
        if let Some(id) = self.id_of(key) {
            self.set_version(id, Version { expiry: Some(TOMBSTONE), ..Version::default() });
        }
    }

    pub(crate) fn tombstones(&self) -> impl DoubleEndedIterator<Item = DocId> {
        self.expiries.range(..=(TOMBSTONE, END)).map(|(_, id)| *id)
    }

    /// Removes up to `count` tombstones. The last go first, because fewer documents move then.
    pub(crate) fn purge(&mut self, count: usize) {
        for _ in 0..count {
            let Some(id) = self.tombstones().next_back() else { return };
            self.remove(&Arc::clone(&self.details(id).key));
        }
    }

    /// Removes the document of a key, if it has one.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        let Some(id) = self.ids.remove(key) else { return };
        let last = self.len() as DocId;
        self.set_expiry(id, None);
        self.set_terms(id, &Analysis::default());
        for column in &mut self.columns {
            column.swap_remove(id, last);
        }

        let moved_expiry = self.expiry(last);
        self.set_expiry(last, None);
        let slot = self.docs.swap_remove(id as usize - 1).slot;
        if *self.slots.entry(slot).and_modify(|count| *count -= 1).or_default() == 0 {
            self.slots.remove(&slot);
        }
        self.detail_bytes -= self.details.swap_remove(id as usize - 1).heap_bytes();
        self.key_bytes -= key_bytes(key);
        fit(&mut self.docs);
        fit(&mut self.details);

        if id == last {
            return;
        }

        // The last document takes the freed id, so that the ids stay dense.
        self.set_expiry(id, moved_expiry);
        let moved = &self.details[id as usize - 1];
        self.ids.insert(Arc::clone(&moved.key), id);
        let mut listings = &moved.listings[..];
        self.words.renumber(last, id, &mut listings);
        for tags in self.columns.iter_mut().filter_map(|column| column.tags.as_mut()) {
            tags.renumber(last, id, &mut listings);
        }
    }

    /// Adds a document without any value.
    fn push(&mut self, key: Arc<[u8]>) -> DocId {
        self.purge(1);

        let id = self.len() as DocId + 1;
        self.key_bytes += key_bytes(&key);
        self.ids.insert(Arc::clone(&key), id);
        fit(&mut self.docs);
        fit(&mut self.details);
        let slot = slot_of(&key);
        *self.slots.entry(slot).or_default() += 1;
        self.docs.push(Doc { slot, ..Doc::default() });
        self.details.push(Details { key, ..Details::default() });
        self.detail_bytes += self.details(id).heap_bytes();
        id
    }

    fn set_expiry(&mut self, id: DocId, expiry: Option<UnixTime>) {
        if let Some(old) = self.expiry(id) {
            self.expiries.remove(&(old, id));
        }
        self.expiries.extend(expiry.map(|at| (at, id)));
        self.docs[id as usize - 1].has_expiry = expiry.is_some();
        self.details[id as usize - 1].expiry = expiry.unwrap_or_default();
    }

    /// Sets a document's words and tags, and the figures for its score.
    fn set_terms(&mut self, id: DocId, analysis: &Analysis) {
        let details = &mut self.details[id as usize - 1];
        let mut old = &details.listings[..];
        let mut new = Bytes::new();
        let words = analysis.terms.iter().map(|(word, it)| (&word[..], it.posting()));
        self.words.update(id, words.clone(), &mut old, &mut new);
        for (at, column) in self.columns.iter_mut().enumerate() {
            let Some(dictionary) = &mut column.tags else { continue };
            let tags = analysis.fields.get(at).map_or(&[][..], FieldValue::tags);
            dictionary.update(
                id,
                tags.iter().map(|tag| (&tag[..], Posting::TAG)),
                &mut old,
                &mut new,
            );
        }
        self.detail_bytes -= details.heap_bytes();
        details.listings = new[..].into();
        details.payload.clone_from(&analysis.payload);
        self.detail_bytes += details.heap_bytes();

        let doc = &mut self.docs[id as usize - 1];
        self.total_len = self.total_len - u64::from(doc.len) + u64::from(analysis.len);
        doc.len = analysis.len;
        doc.score = analysis.score;
        doc.frequency_max = words.map(|(_, posting)| posting.frequency).max().unwrap_or(1);
    }
}
