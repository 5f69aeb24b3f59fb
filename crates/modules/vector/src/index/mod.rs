//! The index of one vector field of FT.CREATE: FLAT or HNSW.
//!
//! A new vector joins the *tail*, which queries scan, so it is found at once. Background threads
//! link it later: [`VectorIndex::plan_link`] under a read lock, then [`VectorIndex::link`] under the
//! write lock. A FLAT index has no graph, and queries scan all of it.
//!
//! Distances are computed as Redis Stack 7.4 was seen to: in f32, but for [`Element::F64`]. The
//! cosine distance of a zero vector is NaN. Distances that are not finite sort last. Vectors that
//! cause them stay outside the graph, and a scan finds them if the results have room.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use half::{bf16, f16};
use ochre_base::memory::occupied;
use ochre_base::token;

use crate::cell::Cell;
use crate::graph::{Best, Graph, Plan, Search};
use crate::pages::vec_bytes;
pub use crate::store::Query;
use crate::store::{Store, store_of};

/// The cost of computing one distance, in the steps of [`token`].
const DISTANCE_STEPS: usize = 8;
/// The length of a range query's candidate list. It only has to lead the search into the range.
const RANGE_EF: usize = 16;
/// Heap bytes of a claim: two reference counts and a flag.
const CLAIM_BYTES: usize = occupied(24);

/// The number type of a vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Element {
    /// FLOAT32.
    F32,
    /// FLOAT64.
    F64,
    /// FLOAT16.
    F16,
    /// BFLOAT16.
    Bf16,
    /// INT8.
    I8,
    /// UINT8.
    U8,
}

/// The distance between two vectors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the dot product.
    Ip,
    /// One minus the cosine of the angle.
    Cosine,
}

/// The type, metric and dimension of the vectors of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The number type.
    pub element: Element,
    /// The distance.
    pub metric: Metric,
    /// Numbers in a vector: 1 to 32,768.
    pub dim: usize,
}

/// Calls a generic function with the cell type of an [`Element`].
macro_rules! with_cell {
    ($element:expr, $function:ident($($arg:expr),*)) => {
        match $element {
            Element::F32 => $function::<f32>($($arg),*),
            Element::F64 => $function::<f64>($($arg),*),
            Element::F16 => $function::<f16>($($arg),*),
            Element::Bf16 => $function::<bf16>($($arg),*),
            Element::I8 => $function::<i8>($($arg),*),
            Element::U8 => $function::<u8>($($arg),*),
        }
    };
}

impl Space {
    /// The size of a client's little-endian blob.
    pub fn bytes(&self) -> usize {
        self.dim * with_cell!(self.element, size_of())
    }

    /// Converts numbers, such as those of a JSON array, to a blob. Integer types saturate.
    pub fn blob(&self, mut numbers: impl Iterator<Item = f64>) -> Vec<u8> {
        fn write<T: Cell>(numbers: &mut dyn Iterator<Item = f64>, out: &mut Vec<u8>) {
            numbers.for_each(|number| T::from_f64(number).write(out));
        }
        let mut blob = Vec::with_capacity(self.bytes());
        with_cell!(self.element, write(&mut numbers, &mut blob));
        blob
    }
}

/// The parameters of an HNSW graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GraphOptions {
    /// Links of a new node on each level. Values outside 2 to 512 are clamped.
    pub m: usize,
    /// The length of an insertion's candidate list. Values outside `m` to 4,096 are clamped.
    pub ef_construction: usize,
}

/// The id of a vector. Ids are dense, and those of removed nodes are reused.
pub type NodeId = u32;

/// The neighbours found for a node that is not linked into the graph yet. Dropping the plan lets
/// the node be planned again.
#[derive(Debug)]
pub struct LinkPlan {
    plan: Plan,
    claim: Claim,
    /// The index's serial number when the plan was made.
    planned_at: u64,
}

/// Keeps other threads from planning the same node.
#[derive(Debug)]
struct Claim(Arc<AtomicBool>);

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// A node that waits to be linked into the graph.
#[derive(Debug)]
struct Waiting {
    node: NodeId,
    /// Whether a link plan for the node exists. The flag's address also distinguishes the node from
    /// a later one that reuses its id.
    is_claimed: Arc<AtomicBool>,
}

/// The use of one node id.
#[derive(Debug, Clone, Copy)]
struct Slot {
    /// The serial number of the node's addition; 0 if the id is free.
    added_at: u64,
    /// The node's index in the list of unlinked nodes, while it is in that list.
    tail_at: Option<u32>,
}

impl Slot {
    fn is_used(&self) -> bool {
        self.added_at != 0
    }
}

const FREE: Slot = Slot { added_at: 0, tail_at: None };

/// Vectors that can be searched by distance.
#[derive(Debug)]
pub struct VectorIndex {
    space: Space,
    options: Option<GraphOptions>,
    store: Box<dyn Store>,
    /// The links between the nodes; empty in a FLAT index.
    graph: Graph,
    slots: Vec<Slot>,
    free: Vec<NodeId>,
    tail: Vec<Waiting>,
    /// Number of additions.
    serial: u64,
    /// Number of nodes kept outside the graph, because their vector's length is not finite, or is
    /// zero where the metric needs a direction.
    voids: usize,
}

impl VectorIndex {
    /// Creates an empty index. Without graph options it is FLAT.
    pub fn new(space: Space, graph: Option<GraphOptions>) -> Self {
        Self {
            space,
            options: graph,
            store: with_cell!(space.element, store_of(space.metric, space.dim)),
            graph: Graph::new(graph.map_or(0, |options| options.m)),
            slots: Vec::new(),
            free: Vec::new(),
            tail: Vec::new(),
            serial: 0,
            voids: 0,
        }
    }

    /// Adds a vector of [`Space::bytes`] bytes. O(dim).
    pub fn add(&mut self, blob: &[u8]) -> NodeId {
        let node = self.free.pop().unwrap_or_else(|| {
            if self.options.is_some() {
                self.graph.push();
            }
            self.slots.push(FREE);
            self.slots.len() as NodeId - 1
        });
        self.store.put(node, &self.store.prepare(blob));
        self.serial += 1;
        let mut slot = Slot { added_at: self.serial, tail_at: None };
        if self.store.is_void(node) {
            self.voids += 1;
        } else if self.options.is_some() {
            slot.tail_at = Some(self.tail.len() as u32);
            self.tail.push(Waiting { node, is_claimed: Arc::default() });
        }
        self.slots[node as usize] = slot;
        node
    }

    /// Removes a node, if it exists. O(m²) distances.
    pub fn remove(&mut self, node: NodeId) {
        if self.slots.get(node as usize).is_none_or(|slot| !slot.is_used()) {
            return;
        }
        if self.len() == 1 {
            // Ids must stay valid, so only an empty index can release its memory.
            *self = Self::new(self.space, self.options);
            return;
        }
        if self.options.is_some() {
            self.leave_tail(node);
            self.graph.unlink(&*self.store, node);
        }
        self.voids -= usize::from(self.store.is_void(node));
        self.slots[node as usize] = FREE;
        self.free.push(node);
    }

    /// Frees the memory of removed nodes, and gives their ids to other nodes. Calls `moved` with
    /// each old and new id. O(m²) for each removed node.
    pub fn compact(&mut self, mut moved: impl FnMut(NodeId, NodeId)) {
        let mut holes = std::mem::take(&mut self.free);
        holes.sort_unstable();
        // From the highest hole down, the last id is that hole or a live node.
        for hole in holes.into_iter().rev() {
            self.store.swap_remove(hole);
            if self.options.is_some() {
                self.graph.swap_remove(hole);
            }
            self.slots.swap_remove(hole as usize);
            let last = self.slots.len() as NodeId;
            let Some(slot) = self.slots.get_mut(hole as usize) else { continue };
            // Plans that were made before must not take this node for the one that had its id.
            self.serial += 1;
            slot.added_at = self.serial;
            if let Some(at) = slot.tail_at {
                self.tail[at as usize].node = hole;
            }
            moved(last, hole);
        }
        if self.slots.len() < self.slots.capacity() / 4 {
            self.slots.shrink_to_fit();
        }
    }

    /// Number of nodes.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Whether there are no nodes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of nodes that wait to be linked, with or without a plan. 0 for FLAT.
    pub fn unlinked(&self) -> usize {
        self.tail.len()
    }

    /// Finds the neighbours of a waiting node; `None` if each waiting node has a plan.
    pub fn plan_link(&self) -> Option<LinkPlan> {
        let ef = self.options?.ef_construction;
        // The swap claims the first node that no other thread is planning.
        let Waiting { node, is_claimed } =
            self.tail.iter().find(|waiting| !waiting.is_claimed.swap(true, Ordering::Relaxed))?;
        let claim = Claim(Arc::clone(is_claimed));
        let plan = self.graph.plan(&*self.store, *node, self.slots[*node as usize].added_at, ef);
        Some(LinkPlan { plan, claim, planned_at: self.serial })
    }

    /// Links a waiting node into the graph. Does nothing if the node was removed meanwhile.
    pub fn link(&mut self, plan: LinkPlan) {
        let LinkPlan { mut plan, claim, planned_at } = plan;
        let tail_at = self.slots.get(plan.node() as usize).and_then(|slot| slot.tail_at);
        if !tail_at.is_some_and(|at| Arc::ptr_eq(&self.tail[at as usize].is_claimed, &claim.0)) {
            return;
        }
        self.leave_tail(plan.node());
        let is_unchanged = |slot: &Slot| (1..=planned_at).contains(&slot.added_at);
        plan.retain(|node| self.slots.get(node as usize).is_some_and(is_unchanged));
        self.graph.link(&*self.store, plan);
    }

    /// Decodes a query vector of [`Space::bytes`] bytes, for this index only.
    pub fn query(&self, blob: &[u8]) -> Query {
        self.store.query(&self.store.prepare(blob))
    }

    /// The distance of a query from an existing node.
    pub fn distance(&self, query: &Query, node: NodeId) -> f64 {
        self.store.distance(query, node)
    }

    /// The `k` nearest accepted nodes, nearest first; fewer only if no more are accepted. `ef` is
    /// the length of the candidate list. `accepts` may be called twice for a node.
    pub fn nearest(
        &self,
        query: &Query,
        k: usize,
        ef: usize,
        accepts: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, f64)> {
        let ef = ef.max(k);
        // Opening a node costs about as much as asking the filter about 128. Beyond this effort a
        // scan is faster, and needs no memory.
        let effort = ef.saturating_mul(4).saturating_add(256 + (self.len() / 128).min(16_384));
        self.find(query, Best::new(k, f64::INFINITY), ef, effort, accepts)
    }

    /// The nodes within `radius`, nearest first. The search extends to `radius * (1 + epsilon)`.
    pub fn within(&self, query: &Query, radius: f64, epsilon: f64) -> Vec<(NodeId, f64)> {
        // `max` drops the NaN of an infinite radius times zero.
        let reach = (radius + radius.abs() * epsilon).max(radius);
        // A scan computes every distance, and opening a node computes about eight.
        let effort = 256 + self.len() / 8;
        let mut found = self.find(query, Best::new(usize::MAX, reach), RANGE_EF, effort, &|_| true);
        found.retain(|(_, distance)| *distance <= radius);
        found
    }

    /// Heap bytes held. O(1).
    pub fn heap_bytes(&self) -> usize {
        let tail = vec_bytes(&self.tail) + self.tail.len() * CLAIM_BYTES;
        let ids = vec_bytes(&self.slots) + vec_bytes(&self.free);
        self.store.heap_bytes() + self.graph.heap_bytes() + tail + ids
    }

    fn leave_tail(&mut self, node: NodeId) {
        let Some(at) = self.slots[node as usize].tail_at.take() else { return };
        self.tail.swap_remove(at as usize);
        if let Some(moved) = self.tail.get(at as usize) {
            self.slots[moved.node as usize].tail_at = Some(at);
        }
    }

    /// Fills an empty set of results from the graph and the unlinked nodes, or else by a scan. The
    /// walk may open `effort` nodes.
    fn find(
        &self,
        query: &Query,
        mut results: Best,
        ef: usize,
        effort: usize,
        accepts: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, f64)> {
        let distance = |node| self.distance(query, node);
        let search = Search { distance: &distance, accepts, ef, effort };
        match self.walk(search, results.clone()) {
            Some(found) => results = found,
            None => {
                let ids = (0..).zip(&self.slots).filter(|(_, slot)| slot.is_used());
                let ids = ids.take_while(|_| token::should_continue(DISTANCE_STEPS));
                search.scan(ids.map(|(node, _)| node), &mut results);
            }
        }

        // A NaN or infinite distance was sorted as infinity. The caller gets its real value.
        let reported =
            |(node, key): (NodeId, f64)| (node, if key.is_finite() { key } else { distance(node) });
        results.into_sorted().into_iter().map(reported).collect()
    }

    /// Searches the graph and the unlinked nodes. Returns `None` if a scan is faster or may find
    /// more.
    fn walk(&self, search: Search<'_>, mut results: Best) -> Option<Best> {
        if self.options.is_none() || self.len() - self.tail.len() <= search.ef {
            return None;
        }
        // The tail comes first, because its results shorten the walk.
        search.scan(self.tail.iter().map(|waiting| waiting.node), &mut results);
        let is_finished = self.graph.search(&*self.store, search, &mut results);
        // A zero vector is outside the graph, and has the inner-product distance 1 from any query.
        let has_zeros = self.voids > 0 && self.space.metric == Metric::Ip;
        let is_short = results.admits(if has_zeros { 1.0 } else { f64::INFINITY });
        (is_finished && !is_short).then_some(results)
    }
}
