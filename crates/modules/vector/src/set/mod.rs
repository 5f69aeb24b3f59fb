//! The vector set: named vectors with optional attributes, searched by cosine similarity.
//!
//! An element's node id indexes its vector, its links, its scale and its name. Ids have no gaps: a
//! removal gives the last element the free id. So memory shrinks with the set, and a random element
//! costs O(1). All parts lie in copy-on-write pages.
//!
//! Invariants: a stored set is not empty. Attributes are not empty. `last_uid >= len`.
//! An element with a zero, infinite or NaN vector has no links, unless it was loaded with some.
//!
//! Source: the documentation of the vector set commands, and the replies of Redis 8.8.

mod form;
mod names;
mod saved;
#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::sync::Arc;

use ochre_base::memory::occupied;
use ochre_types::defrag::{Cursor, Defrag, Progress};
use ochre_types::module::{ModuleType, ModuleValue, Part, RdbName};

pub(crate) use self::form::{Projection, Quantization, Scale};
use self::names::{NameOrder, Position};
use crate::graph::{Best, Graph, Search};
use crate::index::NodeId;
use crate::pages::{Pages, SMALL_PAGE, arc_bytes};
use crate::store::{Query, Store};

/// The type of vector sets.
pub(crate) static TYPE: ModuleType = ModuleType {
    name: "vectorset",
    encoding: "raw",
    rdb: RdbName { name: "vectorset", version: 0 },
    is_portable: true,
    load: |next| Ok(Box::new(VectorSet::load(next)?)),
    from_flat: None,
};

/// The largest dimension, as in Redis.
pub(crate) const DIM_MAX: usize = 65_536;
/// The range of M, as in Redis.
pub(crate) const M_RANGE: std::ops::RangeInclusive<usize> = 4..=4096;
/// The largest `last_uid`. VINFO shows it as a signed integer.
const UID_MAX: u64 = i64::MAX as u64;

/// The properties that the first VADD fixes.
#[derive(Debug, Clone)]
pub(crate) struct Shape {
    /// The dimension of the stored vectors: `1..=DIM_MAX`.
    pub(crate) dim: usize,
    pub(crate) quantization: Quantization,
    /// The option M, in `M_RANGE`.
    pub(crate) m: usize,
    pub(crate) projection: Option<Projection>,
}

/// The options of a search for similar elements.
#[derive(Clone, Copy)]
pub(crate) struct Similar<'a> {
    /// Maximum number of results.
    pub(crate) count: usize,
    /// Maximum distance of a result from the query.
    pub(crate) radius: f64,
    /// The length of the candidate list; `usize::MAX` for an exact search.
    pub(crate) ef: usize,
    /// Maximum number of elements that are tested with `accepts`.
    pub(crate) effort: usize,
    /// Whether an element may be a result.
    pub(crate) accepts: &'a dyn Fn(NodeId) -> bool,
}

#[derive(Debug, Clone, Default)]
struct Element {
    name: Box<[u8]>,
    /// The element's attributes. They may be long, so a copy of the page shares them.
    attributes: Option<Arc<[u8]>>,
}

/// A vector set.
#[derive(Debug)]
pub(crate) struct VectorSet {
    shape: Shape,
    store: Box<dyn Store>,
    graph: Graph,
    elements: Pages<Element>,
    /// The scale of each element's vector. Stored apart from the elements, because each Q8 distance
    /// reads one.
    scales: Pages<Scale>,
    order: NameOrder,
    counts: Counts,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    /// Heap bytes of names and attributes.
    text_bytes: usize,
    /// Elements with attributes.
    attributes: usize,
    /// Number of elements whose vector is unusable in the metric, and so stays outside the graph.
    voids: usize,
    /// Insertions so far, updates included.
    last_uid: u64,
}

impl VectorSet {
    /// Creates an empty set.
    pub(crate) fn new(shape: Shape) -> Self {
        Self {
            store: shape.quantization.store(shape.dim),
            graph: Graph::new(shape.m),
            elements: Pages::new(1, SMALL_PAGE),
            scales: Pages::new(1, SMALL_PAGE),
            order: NameOrder::default(),
            counts: Counts::default(),
            shape,
        }
    }

    /// The set's fixed properties.
    pub(crate) fn shape(&self) -> &Shape {
        &self.shape
    }

    /// Number of elements. Their node ids are `0..len`.
    pub(crate) fn len(&self) -> u32 {
        self.elements.len()
    }

    /// Number of elements with attributes.
    pub(crate) fn attribute_count(&self) -> usize {
        self.counts.attributes
    }

    /// Number of insertions so far, updates included.
    pub(crate) fn last_uid(&self) -> u64 {
        self.counts.last_uid
    }

    /// The highest level of the graph.
    pub(crate) fn top_level(&self) -> usize {
        self.graph.height().saturating_sub(1)
    }

    /// The element with this name. O(log N).
    pub(crate) fn find(&self, name: &[u8]) -> Option<NodeId> {
        self.order.iter_from(self.position(name)).next().filter(|node| self.name(*node) == name)
    }

    /// The elements from a bound on, in the order of their names.
    pub(crate) fn sorted(&self, start: Bound<&[u8]>) -> impl Iterator<Item = NodeId> + use<'_> {
        self.order.iter_from(self.order.seek(|node| match start {
            Bound::Included(name) => self.name(node) < name,
            Bound::Excluded(name) => self.name(node) <= name,
            Bound::Unbounded => false,
        }))
    }

    /// The name of an element.
    pub(crate) fn name(&self, node: NodeId) -> &[u8] {
        &self.elements[node].name
    }

    /// The attributes of an element.
    pub(crate) fn attributes(&self, node: NodeId) -> Option<&[u8]> {
        self.elements[node].attributes.as_deref()
    }

    /// The stored form of an element's vector.
    pub(crate) fn stored(&self, node: NodeId) -> (Vec<u8>, Scale) {
        (self.store.blob(node), self.scales[node])
    }

    /// An element's vector, as nearly as its stored form gives it.
    pub(crate) fn vector(&self, node: NodeId) -> Vec<f32> {
        self.shape.quantization.decode(&self.store.blob(node), self.scales[node], self.shape.dim)
    }

    /// The neighbours of an element with their distances, on each level from 0 up.
    pub(crate) fn neighbours(&self, node: NodeId) -> Vec<Vec<(NodeId, f32)>> {
        let query = self.store.query(&self.store.blob(node));
        let scale = self.scales[node];
        let measured = |link: &NodeId| (*link, self.clamped(self.distance(&query, scale, *link)));
        let mut levels: Vec<Vec<_>> =
            self.graph.levels(node).map(|links| links.iter().map(measured).collect()).collect();
        // An element outside the graph shows one empty level.
        levels.resize(levels.len().max(1), Vec::new());
        levels
    }

    /// Adds an element or replaces its vector, which has the set's dimension. `ef` is the length of
    /// the candidate list. Returns the element's id.
    pub(crate) fn put(&mut self, name: &[u8], vector: &[f32], ef: usize) -> NodeId {
        let (blob, scale) = self.shape.quantization.encode(vector);
        let node = match self.find(name) {
            Some(node) => {
                self.unlink(node);
                node
            }
            None => self.append(name.into()),
        };
        self.set_vector(node, &blob, scale);
        self.counts.last_uid = UID_MAX.min(self.counts.last_uid + 1);
        debug_assert!(self.counts.last_uid >= self.len().into());
        if !self.store.is_void(node) {
            let plan = self.graph.plan(&*self.store, node, self.counts.last_uid, ef);
            self.graph.link(&*self.store, plan);
        }
        node
    }

    /// Replaces the attributes of an element. An empty text removes them.
    pub(crate) fn set_attributes(&mut self, node: NodeId, text: &[u8]) {
        let new = (!text.is_empty()).then(|| Arc::from(text));
        if let Some(new) = &new {
            self.counts.text_bytes += arc_bytes(new);
            self.counts.attributes += 1;
        }
        if let Some(old) = std::mem::replace(&mut self.elements[node].attributes, new) {
            self.counts.text_bytes -= arc_bytes(&old);
            self.counts.attributes -= 1;
        }
    }

    /// Removes an element. The last element takes its id.
    pub(crate) fn remove(&mut self, node: NodeId) {
        self.unlink(node);
        self.set_attributes(node, b"");
        self.counts.text_bytes -= occupied(self.name(node).len());
        self.order.remove(self.position(self.name(node)));
        let last = self.len() - 1;
        if node != last {
            self.order.renumber(self.position(self.name(last)), node);
        }
        self.graph.swap_remove(node);
        self.store.swap_remove(node);
        self.scales.swap_remove(node);
        self.elements.swap_remove(node);
    }

    /// The elements nearest to a vector of the set's dimension, with their distances, nearest first.
    pub(crate) fn similar(&self, vector: &[f32], options: Similar<'_>) -> Vec<(NodeId, f32)> {
        let Similar { count, radius, ef, effort, accepts } = options;
        let (blob, scale) = self.shape.quantization.encode(vector);
        let query = self.store.query(&blob);
        let distance = |node| self.distance(&query, scale, node);
        let search =
            Search { distance: &|node| distance(node).into(), accepts, ef: ef.max(count), effort };

        // A Q8 distance may exceed 2 before it is clamped.
        let empty = || Best::new(count, if radius < 2.0 { radius } else { f64::INFINITY });
        let mut results = empty();
        let may_scan = self.len() as usize <= effort;
        let mut must_scan = may_scan && self.len() as usize <= search.ef;
        if !must_scan {
            self.graph.search(&*self.store, search, &mut results);
            // A zero vector is outside the graph, and has the distance 1 from any query.
            let unseen = if self.counts.voids > 0 { 1.0 } else { f64::INFINITY };
            must_scan = may_scan && results.admits(unseen);
        }
        if must_scan {
            results = empty();
            // The order of names decides ties, because ids differ between a set and its loaded copy.
            search.scan(self.sorted(Bound::Unbounded), &mut results);
        }
        let nodes = results.into_sorted().into_iter();
        nodes.map(|(node, _)| (node, self.clamped(distance(node)))).collect()
    }

    /// The distance of an element from a query. Searches use it unclamped, which has fewer ties.
    fn distance(&self, query: &Query, scale: Scale, node: NodeId) -> f32 {
        match self.shape.quantization {
            Quantization::None => self.store.distance(query, node) as f32,
            Quantization::Q8 => {
                let ranges = [scale.range, self.scales[node].range];
                form::q8_distance(self.store.dot(query, node) as f32, ranges)
            }
            Quantization::Binary => {
                self.store.distance(query, node) as f32 * 2.0 / self.shape.dim as f32
            }
        }
    }

    fn clamped(&self, distance: f32) -> f32 {
        let is_q8 = self.shape.quantization == Quantization::Q8;
        if is_q8 { distance.clamp(0.0, 2.0) } else { distance }
    }

    /// The position that a name has in the order, or would have.
    fn position(&self, name: &[u8]) -> Position {
        self.order.seek(|node| self.name(node) < name)
    }

    /// Adds an element with a new name. The caller must set its vector.
    fn append(&mut self, name: Box<[u8]>) -> NodeId {
        let position = self.position(&name);
        let node = self.elements.push();
        self.counts.text_bytes += occupied(name.len());
        self.elements[node].name = name;
        self.order.insert(position, node);
        self.scales.push();
        self.graph.push();
        node
    }

    fn set_vector(&mut self, node: NodeId, blob: &[u8], scale: Scale) {
        self.store.put(node, blob);
        self.scales[node] = scale;
        self.counts.voids += usize::from(self.store.is_void(node));
    }

    /// Retires an element's vector, before it is replaced or removed.
    fn unlink(&mut self, node: NodeId) {
        self.graph.unlink(&*self.store, node);
        self.counts.voids -= usize::from(self.store.is_void(node));
    }
}

impl ModuleValue for VectorSet {
    fn module_type(&self) -> &'static ModuleType {
        &TYPE
    }

    fn heap_bytes(&self) -> usize {
        let matrix = self.shape.projection.as_ref().map_or(0, |p| arc_bytes(&p.matrix));
        let vectors = matrix + self.store.heap_bytes() + self.scales.heap_bytes();
        let names = self.elements.heap_bytes() + self.counts.text_bytes + self.order.heap_bytes();
        occupied(size_of::<Self>()) + vectors + names + self.graph.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        2 * self.len() as usize + self.counts.attributes
    }

    fn share(&self) -> Box<dyn ModuleValue> {
        Box::new(Self {
            shape: self.shape.clone(),
            store: self.store.share(),
            graph: self.graph.clone(),
            elements: self.elements.clone(),
            scales: self.scales.clone(),
            order: self.order.clone(),
            counts: self.counts,
        })
    }

    fn save(&self, put: &mut dyn FnMut(Part<'_>)) {
        self.save_parts(put);
    }

    fn digest(&self, put: &mut dyn FnMut(Part<'_>)) {
        self.digest_parts(put);
    }

    fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        cursor.stage(0, |next| {
            step.each(next, self.len() as usize, |step, node| {
                self.graph.defrag(node as NodeId, step);
                if let Some([element]) = self.elements.unshared(node as NodeId) {
                    step.slice(&mut element.name);
                }
            })
        })
    }
}
