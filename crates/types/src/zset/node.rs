//! B+tree nodes and their rebalancing: redistribution, split and merge.
//!
//! ```text
//! leaf   (L = 127: 1020 bytes)   [len 2][pad 2] slots: L x [prefix 4][ref 4]
//! inner  (F = 72: about 1.5 KB)  seps:   F x first slot of the child's subtree, exactly
//!                                counts: F x slots in the child's subtree (u32)
//!                                children:   F x page of a leaf, or of an inner node
//! ```
//!
//! A full node first shifts items into half of a neighbour's free space; only when both neighbours
//! are full do two nodes become three. A node less than half full merges with a neighbour if an
//! eighth stays free. Otherwise, it borrows from the neighbour once it is less than a quarter full.
//! Leaves and inner nodes share this code through [`Child`].
//!
//! Costs: a comparison per step of a binary search, and copying within two or three nodes.

use super::run::Run;
use crate::arena::Ref;
use crate::page::Page;
use crate::table::prefetch;
use smallvec::SmallVec;

/// One element of the tree: a block reference and a score prefix that is compared first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    /// An order-preserving 32-bit prefix of the score.
    pub(super) prefix: u32,
    /// The member's block.
    pub(super) at: Ref,
}

impl Default for Slot {
    fn default() -> Self {
        Self { prefix: 0, at: Ref::from_raw(0) }
    }
}

const _: () = assert!(size_of::<Slot>() == 8);

/// The number of slots for which `before` is true. All cache lines are prefetched at once, which
/// costs less than a binary search's four or five misses one after the other.
#[inline]
pub(super) fn position(slots: &[Slot], before: &impl Fn(Slot) -> bool) -> usize {
    for line in slots.chunks(64 / size_of::<Slot>()) {
        prefetch(&line[0]);
    }
    slots.partition_point(|slot| before(*slot))
}

/// The operations that rebalancing needs from a child node.
pub(super) trait Child: Clone {
    /// Maximum number of slots or children per node.
    const CAPACITY: usize;
    /// Current number of slots or children.
    fn width(&self) -> usize;
    /// The first slot of the subtree; the node must not be empty.
    fn first(&self) -> Slot;
    /// Number of slots in the subtree.
    fn total(&self) -> u32;
    /// An empty node of the same level.
    fn empty_sibling(&self) -> Self;
    /// Moves the first `k` items to the end of `to`.
    fn move_front_to(&mut self, k: usize, to: &mut Self);
    /// Moves the last `k` items to the front of `to`.
    fn move_back_to(&mut self, k: usize, to: &mut Self);
}

#[derive(Clone, Debug)]
pub(super) struct Leaf<const L: usize> {
    pub(super) slots: Run<Slot, L>,
}

impl<const L: usize> Leaf<L> {
    pub(super) fn of(slot: Slot) -> Self {
        let mut slots = Run::new();
        slots.insert(0, slot);
        Self { slots }
    }

    #[inline]
    pub(super) fn insert(&mut self, slot: Slot, before: &impl Fn(Slot) -> bool) {
        let at = position(&self.slots, before);
        self.slots.insert(at, slot);
    }

    pub(super) fn remove_run(
        &mut self,
        rank: usize,
        max: usize,
        gone: &mut impl FnMut(Slot),
    ) -> usize {
        let end = self.slots.len().min(rank.saturating_add(max));
        for slot in &self.slots[rank..end] {
            gone(*slot);
        }
        self.slots.remove(rank..end);
        end - rank
    }
}

impl<const L: usize> Child for Leaf<L> {
    const CAPACITY: usize = L;

    #[inline]
    fn width(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    fn first(&self) -> Slot {
        self.slots[0]
    }

    #[inline]
    fn total(&self) -> u32 {
        self.slots.len() as u32
    }

    fn empty_sibling(&self) -> Self {
        Self { slots: Run::new() }
    }

    fn move_front_to(&mut self, k: usize, to: &mut Self) {
        self.slots.move_front_to(k, &mut to.slots);
    }

    fn move_back_to(&mut self, k: usize, to: &mut Self) {
        self.slots.move_back_to(k, &mut to.slots);
    }
}

/// An inner node's separators and subtree counts.
#[derive(Clone, Debug)]
pub(super) struct Index<const F: usize> {
    pub(super) seps: Run<Slot, F>,
    pub(super) counts: Run<u32, F>,
}

impl<const F: usize> Index<F> {
    pub(super) fn new() -> Self {
        Self { seps: Run::new(), counts: Run::new() }
    }

    /// The child that holds the position `before` describes (the last one that begins before it).
    #[inline]
    pub(super) fn child_for(&self, before: &impl Fn(Slot) -> bool) -> usize {
        position(&self.seps[1..], before)
    }

    /// The child that holds `rank`, and the rank within it. The rank is within the subtree.
    #[inline]
    pub(super) fn child_at(&self, rank: usize) -> (usize, usize) {
        let mut left = rank;
        for (i, count) in self.counts.iter().enumerate() {
            let count = *count as usize;
            if left < count {
                return (i, left);
            }
            left -= count;
        }
        unreachable!("the caller keeps the rank below the number of slots")
    }

    #[inline]
    pub(super) fn slots_before(&self, child: usize) -> usize {
        self.counts[..child].iter().map(|count| *count as usize).sum()
    }

    pub(super) fn insert(&mut self, i: usize, child: &impl Child) {
        self.seps.insert(i, child.first());
        self.counts.insert(i, child.total());
    }

    pub(super) fn refresh(&mut self, i: usize, child: &impl Child) {
        self.seps[i] = child.first();
        self.counts[i] = child.total();
    }

    pub(super) fn remove(&mut self, i: usize) {
        self.seps.remove(i..i + 1);
        self.counts.remove(i..i + 1);
    }
}

pub(super) type Pages<T, const F: usize> = SmallVec<Page<T>, F>;

/// The children of one inner node, which are all of one kind.
#[derive(Clone, Debug)]
pub(super) enum Children<const L: usize, const F: usize> {
    Leaves(Pages<Leaf<L>, F>),
    Inners(Pages<Inner<L, F>, F>),
}

#[derive(Clone, Debug)]
pub(super) struct Inner<const L: usize, const F: usize> {
    pub(super) index: Index<F>,
    pub(super) children: Children<L, F>,
}

/// Whether a node lies on the left or right edge of the whole tree.
#[derive(Clone, Copy)]
pub(super) struct Edge {
    pub(super) first: bool,
    pub(super) last: bool,
}

impl Edge {
    pub(super) fn of_child(self, i: usize, child_count: usize) -> Self {
        Self { first: self.first && i == 0, last: self.last && i + 1 == child_count }
    }
}

impl<const L: usize, const F: usize> Child for Inner<L, F> {
    const CAPACITY: usize = F;

    #[inline]
    fn width(&self) -> usize {
        self.index.seps.len()
    }

    #[inline]
    fn first(&self) -> Slot {
        self.index.seps[0]
    }

    fn total(&self) -> u32 {
        self.index.counts.iter().sum()
    }

    fn empty_sibling(&self) -> Self {
        let children = match self.children {
            Children::Leaves(_) => Children::Leaves(SmallVec::new()),
            Children::Inners(_) => Children::Inners(SmallVec::new()),
        };
        Self { index: Index::new(), children }
    }

    fn move_front_to(&mut self, k: usize, to: &mut Self) {
        self.index.seps.move_front_to(k, &mut to.index.seps);
        self.index.counts.move_front_to(k, &mut to.index.counts);
        match (&mut self.children, &mut to.children) {
            (Children::Leaves(from), Children::Leaves(to)) => to.extend(from.drain(..k)),
            (Children::Inners(from), Children::Inners(to)) => to.extend(from.drain(..k)),
            _ => unreachable!("nodes of one level have children of one kind"),
        }
    }

    fn move_back_to(&mut self, k: usize, to: &mut Self) {
        let from = self.width() - k;
        self.index.seps.move_back_to(k, &mut to.index.seps);
        self.index.counts.move_back_to(k, &mut to.index.counts);
        match (&mut self.children, &mut to.children) {
            (Children::Leaves(children), Children::Leaves(to)) => {
                to.splice(..0, children.drain(from..));
            }
            (Children::Inners(children), Children::Inners(to)) => {
                to.splice(..0, children.drain(from..));
            }
            _ => unreachable!("nodes of one level have children of one kind"),
        }
    }
}

/// The children `i` and `i + 1`, for moving parts between them.
pub(super) fn neighbours<C>(children: &mut [Page<C>], i: usize) -> (&mut C, &mut C) {
    let (left, right) = children.split_at_mut(i + 1);
    (left[i].edit(), right[0].edit())
}

/// Makes room in the full child `i` by shifting items to a neighbour or by splitting. The parent
/// must not be full. Items move, so the caller must look up its child again.
#[cold]
pub(super) fn shift_or_split<C: Child, const F: usize>(
    index: &mut Index<F>,
    children: &mut Pages<C, F>,
    i: usize,
) {
    let child_count = children.len();
    let room = |j: usize| C::CAPACITY - children[j].width();
    let left = if i > 0 { room(i - 1) } else { 0 };
    let right = if i + 1 < child_count { room(i + 1) } else { 0 };

    // Require two free positions, so that both nodes have room afterwards, and a sixteenth of the
    // capacity, to amortize the copy.
    if left.max(right) >= (C::CAPACITY / 16).max(2) {
        let from = if left >= right {
            let (to, full) = neighbours(children, i - 1);
            full.move_front_to(left / 2, to);
            i - 1
        } else {
            let (full, to) = neighbours(children, i);
            full.move_back_to(right / 2, to);
            i
        };
        index.refresh(from, &*children[from]);
        index.refresh(from + 1, &*children[from + 1]);
        return;
    }

    // Splitting two nodes into three leaves them fuller than splitting one into two.
    let mut middle = children[i].empty_sibling();
    let from = i.min(child_count.saturating_sub(2));
    if child_count == 1 {
        children[0].edit().move_back_to(C::CAPACITY / 2, &mut middle);
    } else {
        let (left, right) = neighbours(children, from);
        left.move_back_to(left.width() / 3, &mut middle);
        right.move_front_to(right.width() / 3, &mut middle);
        index.refresh(from + 1, &*children[from + 1]);
    }

    index.refresh(from, &*children[from]);
    index.insert(from + 1, &middle);
    children.insert(from + 1, Page::new(middle));
}

/// Rebalances child `i` after a removal. An empty child is dropped; a sparse one merges with or
/// borrows from a neighbour.
pub(super) fn rebalance<C: Child, const F: usize>(
    index: &mut Index<F>,
    children: &mut Pages<C, F>,
    i: usize,
) {
    let width = children[i].width();
    if width == 0 {
        children.remove(i);
        index.remove(i);
        return;
    }

    index.refresh(i, &*children[i]);
    if width >= C::CAPACITY / 2 || children.len() == 1 {
        return;
    }

    let last = children.len() - 1;
    let from = match i {
        0 => 0,
        i if i == last => i - 1,
        i if children[i - 1].width() <= children[i + 1].width() => i - 1,
        i => i,
    };

    let (left, right) = neighbours(children, from);
    let held = left.width();
    let sum = left.width() + right.width();
    if sum <= C::CAPACITY - C::CAPACITY / 8 {
        right.move_front_to(right.width(), left);
        children.remove(from + 1);
        index.remove(from + 1);
        index.refresh(from, &*children[from]);
    } else if width < C::CAPACITY / 4 {
        if held > sum / 2 {
            left.move_back_to(held - sum / 2, right);
        } else {
            right.move_front_to(sum / 2 - held, left);
        }
        index.refresh(from, &*children[from]);
        index.refresh(from + 1, &*children[from + 1]);
    }
}
