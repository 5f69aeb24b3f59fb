//! The vectors of a graph's nodes, and the distances among them.
//!
//! A store has two distances. [`Store::distance`] is the one that queries report.
//! [`Store::between`] builds the graph, and is always the square of a true metric:
//!
//! | metric | between two nodes |
//! |---|---|
//! | L2 | Euclidean |
//! | cosine | Euclidean, between the vectors scaled to length 1 |
//! | inner product | Euclidean, between the vectors `x / (x . x)` |
//!
//! The inner product itself would link every node to the few longest vectors. The source of the
//! last row is Zhou et al., "Möbius Transformation for Fast Inner Product Search on Graph", 2019.
//!
//! A vector is *void* if it has no place in that metric: its length is not finite, or it needs a
//! direction and is zero. Void vectors stay outside the graph.

use std::any::Any;
use std::fmt::Debug;

use ochre_base::memory::occupied;
use ochre_types::table::prefetch_many;

use crate::cell::{Cell, Kernels};
use crate::index::{Metric, NodeId};
use crate::pages::{LARGE_PAGE, Pages, SMALL_PAGE};

/// Bytes of a cache line.
const CACHE_LINE: usize = 64;
/// Cache lines to prefetch of each vector. The CPU's own prefetcher continues from there.
const PREFETCHED_LINES: usize = 4;

/// A query vector, decoded for the store that made it.
#[derive(Debug)]
pub struct Query {
    /// A `Vec` of the store's cells.
    cells: Box<dyn Any + Send + Sync>,
    length: f64,
}

/// Vectors of one type and dimension, by node. A blob holds a vector's cells in little-endian order.
pub(crate) trait Store: Debug + Send + Sync {
    /// Scales a blob of floats to length 1 if the metric is cosine. The other functions expect that.
    fn prepare(&self, blob: &[u8]) -> Vec<u8>;

    /// Sets the vector of an existing node, or of the next new one.
    fn put(&mut self, node: NodeId, blob: &[u8]);

    /// Removes a node's vector. The last node takes its id.
    fn swap_remove(&mut self, node: NodeId);

    /// The vector of a node.
    fn blob(&self, node: NodeId) -> Vec<u8>;

    /// Decodes a query vector.
    fn query(&self, blob: &[u8]) -> Query;

    /// The dot product of a query and a node.
    fn dot(&self, query: &Query, node: NodeId) -> f64;

    /// The distance of a query from a node, by the store's metric.
    fn distance(&self, query: &Query, node: NodeId) -> f64;

    /// The distance by which the graph links two nodes. It is never NaN.
    fn between(&self, a: NodeId, b: NodeId) -> f64;

    /// Begins to load the vectors of these nodes into the CPU's cache.
    fn prefetch(&self, nodes: &[NodeId]);

    /// Whether two nodes have the same vector.
    fn are_duplicates(&self, a: NodeId, b: NodeId) -> bool;

    /// Whether a node's vector is unusable in the metric: its length is not finite, or is zero with
    /// a metric other than L2.
    fn is_void(&self, node: NodeId) -> bool;

    /// Copies the store. The pages are shared.
    fn share(&self) -> Box<dyn Store>;

    /// Heap bytes held, the box included. O(1).
    fn heap_bytes(&self) -> usize;
}

/// Creates an empty store for vectors of `width` cells.
pub(crate) fn store_of<T: Cell>(metric: Metric, width: usize) -> Box<dyn Store> {
    Box::new(Rows::<T> {
        metric,
        width,
        kernels: T::Kernels::new(width),
        cells: Pages::new(width, LARGE_PAGE),
        lengths: Pages::new(1, SMALL_PAGE),
    })
}

/// Maps NaN and both infinities to positive infinity, so that such distances sort last.
#[inline]
pub(crate) fn ordered(distance: f64) -> f64 {
    if distance.is_finite() { distance } else { f64::INFINITY }
}

#[derive(Debug, Clone)]
struct Rows<T: Cell> {
    metric: Metric,
    width: usize,
    kernels: T::Kernels,
    cells: Pages<T>,
    /// The Euclidean length of each vector.
    lengths: Pages<f64>,
}

impl<T: Cell> Rows<T> {
    /// Decodes a blob. A blob of the wrong size is truncated or padded with zeros, so no distance
    /// kernel can panic.
    fn decode(&self, blob: &[u8]) -> Vec<T> {
        let mut cells: Vec<T> = blob.chunks_exact(size_of::<T>()).map(T::read).collect();
        cells.resize(self.width, T::default());
        cells
    }

    fn length(&self, cells: &[T]) -> f64 {
        self.kernels.dot(cells, cells).sqrt()
    }
}

fn encode<T: Cell>(cells: &[T]) -> Vec<u8> {
    let mut blob = Vec::with_capacity(size_of_val(cells));
    for cell in cells {
        cell.write(&mut blob);
    }
    blob
}

impl<T: Cell> Store for Rows<T> {
    fn prepare(&self, blob: &[u8]) -> Vec<u8> {
        if self.metric != Metric::Cosine || T::IS_INTEGER {
            return blob.to_vec();
        }
        let mut cells = self.decode(blob);
        let round = T::Kernels::round;
        let length = round(cells.iter().map(|cell| cell.to_f64().powi(2)).sum::<f64>().sqrt());
        for cell in &mut cells {
            *cell = T::from_f64(round(cell.to_f64() / length));
        }
        encode(&cells)
    }

    fn put(&mut self, node: NodeId, blob: &[u8]) {
        if node == self.cells.len() {
            self.cells.push();
            self.lengths.push();
        }
        let cells = self.decode(blob);
        self.lengths[node] = self.length(&cells);
        self.cells.row_mut(node).copy_from_slice(&cells);
    }

    fn swap_remove(&mut self, node: NodeId) {
        self.cells.swap_remove(node);
        self.lengths.swap_remove(node);
    }

    fn blob(&self, node: NodeId) -> Vec<u8> {
        encode(self.cells.row(node))
    }

    fn query(&self, blob: &[u8]) -> Query {
        let cells = self.decode(blob);
        Query { length: self.length(&cells), cells: Box::new(cells) }
    }

    fn dot(&self, query: &Query, node: NodeId) -> f64 {
        let cells = query.cells.downcast_ref::<Vec<T>>();
        cells.map_or(f64::NAN, |cells| self.kernels.dot(cells, self.cells.row(node)))
    }

    fn distance(&self, query: &Query, node: NodeId) -> f64 {
        let round = T::Kernels::round;
        match self.metric {
            Metric::L2 => {
                let cells = query.cells.downcast_ref::<Vec<T>>();
                cells.map_or(f64::NAN, |cells| self.kernels.l2(cells, self.cells.row(node)))
            }
            Metric::Cosine if T::IS_INTEGER => {
                let lengths = round(round(query.length) * round(self.lengths[node]));
                round(1.0 - round(self.dot(query, node) / lengths))
            }
            Metric::Cosine | Metric::Ip => round(1.0 - self.dot(query, node)),
        }
    }

    fn between(&self, a: NodeId, b: NodeId) -> f64 {
        let x = self.cells.row(a);
        let y = self.cells.row(b);
        let lengths = || self.lengths[a] * self.lengths[b];
        ordered(match self.metric {
            Metric::Cosine if T::IS_INTEGER => 1.0 - self.kernels.dot(x, y) / lengths(),
            Metric::Cosine | Metric::L2 => self.kernels.l2(x, y),
            Metric::Ip => self.kernels.l2(x, y) / lengths().powi(2),
        })
    }

    fn prefetch(&self, nodes: &[NodeId]) {
        for node in nodes {
            let lines = self.cells.row(*node).iter().step_by(CACHE_LINE / size_of::<T>());
            lines.take(PREFETCHED_LINES).for_each(prefetch_many);
        }
    }

    fn are_duplicates(&self, a: NodeId, b: NodeId) -> bool {
        self.cells.row(a) == self.cells.row(b)
    }

    fn is_void(&self, node: NodeId) -> bool {
        let length = self.lengths[node];
        !length.is_finite() || (length == 0.0 && self.metric != Metric::L2)
    }

    fn share(&self) -> Box<dyn Store> {
        Box::new(self.clone())
    }

    fn heap_bytes(&self) -> usize {
        occupied(size_of::<Self>()) + self.cells.heap_bytes() + self.lengths.heap_bytes()
    }
}
