//! The data of one index.
//!
//! A document gets the next id each time that it is indexed, so postings only grow at their end. Its
//! old id is dead: trees and graphs forget it at once, postings at the next compaction. That renumbers
//! all documents once a third of the ids are dead, so it costs O(1) for each update.
//!
//! The memory that the next compaction will free does not count towards `maxmemory`.
//!
//! Invariants: `docs` and every column have one slot for each id, and slot 0 is unused. `ids` has
//! exactly the live documents. A dead id has only missing cells.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ochre_base::clock::Millis;
use ochre_base::memory::Uncounted;
use ochre_types::geohash::Position;
use ochre_vector::index::{NodeId, VectorIndex};

use crate::analysis::{self, Analysis, FieldValue};
use crate::postings::{Posting, Postings};
use crate::schema::{Flag, Kind, Schema};
use crate::shapes::Shape;
use crate::value::Value;

/// The number of a document in an index.
pub(crate) type DocId = u32;
/// An id after all documents.
pub(crate) const END: DocId = DocId::MAX;

/// Approximate bytes of a posting without its positions.
const POSTING_BYTES: usize = 4;

/// Postings by term or tag.
pub(crate) type Terms = BTreeMap<Box<[u8]>, Postings>;

/// The metadata of an indexed key that can change while its document id stays the same.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Version {
    /// The sequence number of the key's last write, which orders equal results. 0 if a scan has
    /// found the key.
    pub(crate) write: u64,
    pub(crate) expiry: Option<Millis>,
    /// See [`crate::source::Source::fingerprint`].
    pub(crate) fingerprint: u64,
}

#[derive(Debug)]
pub(crate) struct Doc {
    pub(crate) key: Arc<[u8]>,
    pub(crate) version: Version,
    pub(crate) payload: Option<Box<[u8]>>,
    pub(crate) score: f32,
    /// The document's length: the sum of its words' weights.
    pub(crate) len: u32,
    /// The frequency of the document's most frequent term.
    pub(crate) frequency_max: u32,
    /// Approximate bytes of the document's slots and postings. After its removal, they stay
    /// allocated until the next compaction.
    bytes: u32,
}

/// One field of one document.
#[derive(Debug, Default)]
pub(crate) enum Cell {
    #[default]
    Missing,
    /// A text or tags, with the sortable value if there is one.
    Text(Option<Arc<[u8]>>),
    Number(f64),
    Numbers(Box<[f64]>),
    Points(Box<[Position]>),
    /// A hash of the vectors, and their nodes.
    Vectors(Box<(u64, Vec<NodeId>)>),
    Shape(Box<Shape>),
}

impl Cell {
    /// The cell's numbers. A point counts as its latitude.
    #[inline]
    pub(crate) fn numbers(&self) -> impl Iterator<Item = f64> {
        let numbers = match self {
            Self::Number(x) => std::slice::from_ref(x),
            Self::Numbers(all) => all,
            _ => &[],
        };
        numbers.iter().copied().chain(self.points().iter().map(|at| at.latitude))
    }

    pub(crate) fn points(&self) -> &[Position] {
        if let Self::Points(all) = self { all } else { &[] }
    }

    pub(crate) fn nodes(&self) -> &[NodeId] {
        if let Self::Vectors(stored) = self { &stored.1 } else { &[] }
    }

    /// The value to sort by.
    pub(crate) fn value(&self) -> Value {
        match self {
            Self::Text(Some(text)) => Value::Text(Arc::clone(text)),
            Self::Number(x) => Value::Number(*x),
            Self::Numbers(all) => Value::Number(all[0]),
            Self::Points(all) => analysis::point_value(all[0]),
            _ => Value::Missing,
        }
    }
}

/// An integer that sorts as the number does.
pub(crate) fn ordered(x: f64) -> u64 {
    // Adding 0 turns -0 into 0. The bits of negative numbers sort backwards, so they are
    // inverted.
    let bits = (x + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// One field of all documents. Only the parts for its type are used.
#[derive(Debug, Default)]
pub(crate) struct Column {
    pub(crate) cells: Vec<Cell>,
    pub(crate) tags: Terms,
    /// The [`ordered`] numbers or latitudes, each with its document.
    pub(crate) numbers: BTreeSet<(u64, DocId)>,
    pub(crate) vectors: Option<VectorIndex>,
    /// The document of each vector node.
    pub(crate) owners: Vec<DocId>,
}

impl Column {
    /// Adds the next document's field. `old` is the cell of its previous version.
    fn push(&mut self, value: FieldValue, old: Cell) {
        let id = self.cells.len() as DocId;
        let cell = match value {
            // An unchanged vector keeps its place in the graph.
            FieldValue::Vectors(hash, _) if matches!(&old, Cell::Vectors(it) if it.0 == hash) => {
                old
            }
            value => {
                self.release(&old);
                self.cell(id, value)
            }
        };
        self.numbers.extend(cell.numbers().map(|x| (ordered(x), id)));
        for node in cell.nodes().iter().map(|node| *node as usize) {
            self.owners.resize(self.owners.len().max(node + 1), 0);
            self.owners[node] = id;
        }
        self.cells.push(cell);
    }

    fn cell(&mut self, id: DocId, value: FieldValue) -> Cell {
        match value {
            FieldValue::Missing => Cell::Missing,
            FieldValue::Text(sortable, tags) => {
                let posting = Posting { frequency: 1, fields: 1, positions: &[] };
                for tag in tags {
                    self.tags.entry(tag.into()).or_default().push(id, posting);
                }
                Cell::Text(sortable)
            }
            FieldValue::Numbers(all) if all.len() == 1 => Cell::Number(all[0]),
            FieldValue::Numbers(all) => Cell::Numbers(all.into()),
            FieldValue::Points(all) => Cell::Points(all.into()),
            FieldValue::Vectors(hash, blobs) => {
                let nodes = blobs.iter().filter_map(|blob| Some(self.vectors.as_mut()?.add(blob)));
                Cell::Vectors(Box::new((hash, nodes.collect())))
            }
            FieldValue::Shape(shape) => Cell::Shape(Box::new(shape)),
        }
    }

    /// Takes a document's cell out. Its vectors stay until [`Column::release`].
    fn take(&mut self, id: DocId) -> Cell {
        let cell = std::mem::take(&mut self.cells[id as usize]);
        for number in cell.numbers() {
            self.numbers.remove(&(ordered(number), id));
        }
        cell
    }

    /// Frees the memory of removed vectors.
    fn compact_vectors(&mut self) {
        let Some(vectors) = &mut self.vectors else { return };
        vectors.compact(|from, to| {
            let owner = self.owners[from as usize];
            self.owners[to as usize] = owner;
            if let Cell::Vectors(stored) = &mut self.cells[owner as usize] {
                for node in stored.1.iter_mut().filter(|node| **node == from) {
                    *node = to;
                }
            }
        });
        self.owners.truncate(vectors.len());
    }

    fn release(&mut self, cell: &Cell) {
        if let Some(vectors) = &mut self.vectors {
            for node in cell.nodes() {
                vectors.remove(*node);
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) docs: Vec<Option<Doc>>,
    pub(crate) ids: HashMap<Arc<[u8]>, DocId>,
    pub(crate) terms: Terms,
    /// One column for each field of the schema.
    pub(crate) columns: Vec<Column>,
    /// The sum of the live documents' lengths.
    pub(crate) total_len: u64,
    /// Bytes of the live documents' key names.
    pub(crate) key_bytes: usize,
    /// The sums of [`Doc::bytes`] over the live documents, and over the dead ones.
    live_bytes: usize,
    dead_bytes: usize,
    garbage: Uncounted,
}

impl Contents {
    pub(crate) fn new(schema: &Schema) -> Self {
        let columns = schema.fields.iter().map(|field| Column {
            cells: vec![Cell::Missing],
            vectors: match field.kind {
                Kind::Vector(it) if !field.has(Flag::NoIndex) => {
                    Some(VectorIndex::new(it.space, it.graph))
                }
                _ => None,
            },
            ..Column::default()
        });
        Self {
            docs: vec![None],
            ids: HashMap::default(),
            terms: Terms::new(),
            columns: columns.collect(),
            total_len: 0,
            key_bytes: 0,
            live_bytes: 0,
            dead_bytes: 0,
            garbage: Uncounted::default(),
        }
    }

    #[inline]
    pub(crate) fn doc(&self, id: DocId) -> Option<&Doc> {
        self.docs.get(id as usize)?.as_ref()
    }

    /// The document of a key.
    pub(crate) fn doc_mut(&mut self, key: &[u8]) -> Option<&mut Doc> {
        self.docs[*self.ids.get(key)? as usize].as_mut()
    }

    fn dead(&self) -> usize {
        self.docs.len() - 1 - self.ids.len()
    }

    /// Number of live documents in these postings. O(postings) if any id is dead.
    pub(crate) fn count(&self, postings: &Postings) -> usize {
        match self.dead() {
            0 => postings.len(),
            _ => postings.iter().filter(|(id, _)| self.doc(*id).is_some()).count(),
        }
    }

    /// Number of vectors not yet linked into the graph.
    pub(crate) fn unlinked(&self) -> usize {
        self.vectors().map(VectorIndex::unlinked).sum()
    }

    fn vectors(&self) -> impl Iterator<Item = &VectorIndex> {
        self.columns.iter().filter_map(|column| column.vectors.as_ref())
    }

    /// Approximate bytes freed by removing an average document.
    pub(crate) fn bytes_per_document(&self) -> usize {
        let in_use =
            |vectors: &VectorIndex| vectors.heap_bytes().saturating_sub(vectors.spare_bytes());
        let bytes = self.live_bytes + self.key_bytes + self.vectors().map(in_use).sum::<usize>();
        bytes / self.ids.len().max(1)
    }

    /// Adds a document in place of its previous version.
    pub(crate) fn insert(&mut self, key: Arc<[u8]>, version: Version, analysis: Analysis) {
        let id = self.docs.len() as DocId;
        let old = self.forget(&key);
        for (column, value) in self.columns.iter_mut().zip(analysis.fields) {
            debug_assert_eq!(column.cells.len(), id as usize, "a column has one cell for each id");
            let old = column.take(old);
            column.push(value, old);
        }
        let mut frequency_max = 1;
        let mut bytes = size_of::<Option<Doc>>() + self.columns.len() * size_of::<Cell>();
        for (term, occurrences) in analysis.terms {
            bytes += POSTING_BYTES + occurrences.posting().positions.len();
            frequency_max = frequency_max.max(occurrences.posting().frequency);
            self.terms.entry(term.into()).or_default().push(id, occurrences.posting());
        }
        let Analysis { len, score, payload, .. } = analysis;
        self.total_len += u64::from(len);
        self.key_bytes += key.len();
        self.ids.insert(Arc::clone(&key), id);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.live_bytes += bytes as usize;
        self.docs.push(Some(Doc { key, version, payload, score, len, frequency_max, bytes }));
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        let id = self.forget(key);
        for column in &mut self.columns {
            let cell = column.take(id);
            column.release(&cell);
        }
    }

    /// Marks a key's document id as dead and returns the id, or 0 if the key has none.
    fn forget(&mut self, key: &[u8]) -> DocId {
        debug_assert!(self.docs[0].is_none(), "slot 0 is unused");
        let id = self.ids.remove(key).unwrap_or(0);
        if let Some(doc) = self.docs[id as usize].take() {
            self.total_len -= u64::from(doc.len);
            self.key_bytes -= key.len();
            self.live_bytes -= doc.bytes as usize;
            self.dead_bytes += doc.bytes as usize;
        }
        id
    }

    /// Drops the ids of removed documents if there are many, in O(index size). Call it after each
    /// change.
    pub(crate) fn compact(&mut self) {
        // More than a third of all ids are dead.
        if self.dead() * 2 > self.ids.len() {
            self.columns.iter_mut().for_each(Column::compact_vectors);
            self.renumber();
            self.dead_bytes = 0;
        }
        let spare: usize = self.vectors().map(VectorIndex::spare_bytes).sum();
        self.garbage.set(self.dead_bytes + spare);
    }

    fn renumber(&mut self) {
        // The new id for each old one. Dead ids get 0.
        let mut new: Vec<DocId> = vec![0; self.docs.len()];
        let mut last_id = 0;
        for (old_id, doc) in self.docs.iter().enumerate() {
            if doc.is_some() {
                last_id += 1;
                new[old_id] = last_id;
            }
        }
        let renumber = |terms: &mut Terms| {
            terms.retain(|_, postings| {
                postings.renumber(&new);
                postings.len() > 0
            });
        };
        renumber(&mut self.terms);
        for column in &mut self.columns {
            renumber(&mut column.tags);
            keep(&mut column.cells, &new);
            column.numbers = column.numbers.iter().map(|(x, id)| (*x, new[*id as usize])).collect();
            for id in &mut column.owners {
                *id = new[*id as usize];
            }
        }
        keep(&mut self.docs, &new);
        for id in self.ids.values_mut() {
            *id = new[*id as usize];
        }
        self.ids.shrink_to_fit();
        debug_assert_eq!(self.dead(), 0, "`ids` has exactly the live documents");
    }
}

/// Keeps slot 0 and the slots that have a new id.
fn keep<T>(slots: &mut Vec<T>, new: &[DocId]) {
    let mut ids = new.iter().enumerate();
    slots.retain(|_| ids.next().is_some_and(|(old, new)| old == 0 || *new != 0));
    slots.shrink_to_fit();
}
