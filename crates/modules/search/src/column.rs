//! One field of all documents of an index: its values by id, and the structure that finds them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ochre_base::memory::occupied;
use ochre_types::geohash::Position;
use ochre_vector::index::{NodeId, VectorIndex};

use crate::analysis::{self, FieldValue};
use crate::contents::{DocId, END, fit};
use crate::dictionary::Dictionary;
use crate::schema::{Field, Flag, Kind};
use crate::shapes::Shape;
use crate::value::Value;

/// Approximate bytes of an entry in a tree of numbers. Its nodes are about two thirds full.
const NUMBER_BYTES: usize = size_of::<(u64, DocId)>() * 3 / 2;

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
    /// The numbers of a NUMERIC field.
    #[inline]
    pub(crate) fn numbers(&self) -> &[f64] {
        match self {
            Self::Number(x) => std::slice::from_ref(x),
            Self::Numbers(all) => all,
            _ => &[],
        }
    }

    pub(crate) fn points(&self) -> &[Position] {
        if let Self::Points(all) = self { all } else { &[] }
    }

    pub(crate) fn nodes(&self) -> &[NodeId] {
        if let Self::Vectors(stored) = self { &stored.1 } else { &[] }
    }

    /// The cell's keys in the column's tree. A point counts as its latitude.
    fn keys(&self) -> impl Iterator<Item = u64> {
        let latitudes = self.points().iter().map(|at| at.latitude);
        self.numbers().iter().copied().chain(latitudes).map(ordered)
    }

    /// The value to sort by, if it is a number.
    #[inline]
    pub(crate) fn sorted_number(&self) -> Option<f64> {
        let of_point = || self.points().first().map(|at| analysis::point_number(*at));
        self.numbers().first().copied().or_else(of_point)
    }

    /// The value to sort by.
    #[inline]
    pub(crate) fn value(&self) -> Value {
        match self {
            Self::Text(Some(text)) => Value::Text(Arc::clone(text)),
            _ => self.sorted_number().map_or(Value::Missing, Value::Number),
        }
    }

    /// Approximate heap bytes, without those of vectors.
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Missing | Self::Number(_) | Self::Text(None) | Self::Vectors(_) => 0,
            Self::Text(Some(text)) => occupied(2 * size_of::<usize>() + text.len()),
            Self::Numbers(all) => size_of_val(&**all),
            Self::Points(all) => size_of_val(&**all),
            Self::Shape(shape) => shape.bytes(),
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
    /// The cells by id - 1. After FT.ALTER, the last documents may have none yet.
    cells: Vec<Cell>,
    /// The sum of [`Cell::heap_bytes`].
    cell_bytes: usize,
    pub(crate) tags: Option<Dictionary>,
    /// The [`ordered`] numbers or latitudes, each with its document.
    numbers: BTreeSet<(u64, DocId)>,
    /// With INDEXMISSING, the documents that lack the field.
    pub(crate) missing: Option<BTreeSet<DocId>>,
    pub(crate) vectors: Option<VectorIndex>,
    /// The document of each vector node.
    pub(crate) owners: Vec<DocId>,
}

impl Column {
    pub(crate) fn new(field: &Field) -> Self {
        let is_tag = matches!(field.kind, Kind::Tag { .. });
        Self {
            tags: is_tag.then(|| Dictionary::new(field.has(Flag::WithSuffixTrie))),
            missing: field.has(Flag::IndexMissing).then(BTreeSet::new),
            vectors: match field.kind {
                Kind::Vector(it) if !field.has(Flag::NoIndex) => {
                    Some(VectorIndex::new(it.space, it.graph))
                }
                _ => None,
            },
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn cell(&self, id: DocId) -> &Cell {
        self.cells.get(id as usize - 1).unwrap_or(&Cell::Missing)
    }

    /// The [`ordered`] numbers or latitudes within a range in ascending order, with their documents.
    pub(crate) fn numbers(
        &self,
        range: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = (u64, DocId)> {
        let (low, high) = range.into_inner();
        (low <= high)
            .then(|| self.numbers.range((low, 0)..=(high, END)))
            .into_iter()
            .flatten()
            .copied()
    }

    /// Number of the entries in the tree of numbers.
    pub(crate) fn number_count(&self) -> usize {
        self.numbers.len()
    }

    /// Approximate memory of the tree of numbers.
    pub(crate) fn number_bytes(&self) -> usize {
        self.numbers.len() * NUMBER_BYTES
    }

    /// Approximate memory of the cells.
    pub(crate) fn cell_bytes(&self) -> usize {
        self.cells.len() * size_of::<Cell>() + self.cell_bytes
    }

    /// Sets the value of a document. The caller updates the postings of its tags first.
    pub(crate) fn set(&mut self, id: DocId, value: FieldValue) {
        let old = self.take(id);
        let cell = match value {
            // An unchanged vector keeps its place in the graph.
            FieldValue::Vectors(hash, _) if matches!(&old, Cell::Vectors(it) if it.0 == hash) => {
                old
            }
            value => {
                self.release(&old);
                self.new_cell(value)
            }
        };
        self.put(id, cell);
        self.close_gaps();
    }

    /// Removes the value of a document, and gives its id to the document `last`.
    pub(crate) fn swap_remove(&mut self, id: DocId, last: DocId) {
        let cell = self.take(id);
        self.release(&cell);
        if id != last {
            let moved = self.take(last);
            self.put(id, moved);
        }
        self.cells.truncate(last as usize - 1);
        fit(&mut self.cells);
        self.close_gaps();
    }

    fn new_cell(&mut self, value: FieldValue) -> Cell {
        match value {
            FieldValue::Missing => Cell::Missing,
            FieldValue::Text(sortable, _) => {
                // Documents with the same tag share its text.
                let tag = |text: &[u8]| Some(Arc::clone(&self.tags.as_ref()?.get(text)?.text));
                Cell::Text(sortable.map(|text| tag(&text).unwrap_or(text)))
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

    /// Stores the cell of a document that has none.
    fn put(&mut self, id: DocId, cell: Cell) {
        self.numbers.extend(cell.keys().map(|key| (key, id)));
        if let (Some(missing), Cell::Missing) = (&mut self.missing, &cell) {
            missing.insert(id);
        }
        for node in cell.nodes().iter().map(|node| *node as usize) {
            self.owners.resize(self.owners.len().max(node + 1), 0);
            self.owners[node] = id;
        }
        self.cell_bytes += cell.heap_bytes();
        if self.cells.len() < id as usize {
            fit(&mut self.cells);
            self.cells.resize_with(id as usize, Cell::default);
        }
        self.cells[id as usize - 1] = cell;
    }

    /// Takes a document's cell out. Its vectors stay until [`Column::release`].
    fn take(&mut self, id: DocId) -> Cell {
        let cell = self.cells.get_mut(id as usize - 1).map(std::mem::take).unwrap_or_default();
        for key in cell.keys() {
            self.numbers.remove(&(key, id));
        }
        if let Some(missing) = &mut self.missing {
            missing.remove(&id);
        }
        self.cell_bytes -= cell.heap_bytes();
        cell
    }

    fn release(&mut self, cell: &Cell) {
        if let Some(vectors) = &mut self.vectors {
            for node in cell.nodes() {
                vectors.remove(*node);
            }
        }
    }

    /// Frees the memory of the vectors that were removed.
    fn close_gaps(&mut self) {
        let Some(vectors) = &mut self.vectors else { return };
        vectors.compact(|from, to| {
            let owner = self.owners[from as usize];
            self.owners[to as usize] = owner;
            if let Cell::Vectors(stored) = &mut self.cells[owner as usize - 1] {
                for node in stored.1.iter_mut().filter(|node| **node == from) {
                    *node = to;
                }
            }
        });
        self.owners.truncate(vectors.len());
        fit(&mut self.owners);
    }
}
