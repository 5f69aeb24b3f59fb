//! Capturing a stream: its blocks by their ids, then group after group with its pending entries by id.
//!
//! A block belongs to the capture if its master ID is at most the last one at the start. A block
//! changed or removed ahead of the scan is first copied or moved to `early`.
//!
//! The groups are scanned by name. A group's own capture begins when the scan reaches it, or before an earlier
//! change: it copies the counters and consumers, and then saves the pre-images of its pending entries.
//!
//! Costs: starting is O(1), because a stream may have a million groups. A change is O(log n). The first change
//! to a block copies it, and the first change to a group copies its consumers.

use ochre_base::ledger::{Held, holder};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::group::Group;
use super::id::StreamId;
use super::{Block, Stream};
use crate::capture::{Capture, ConsumerHead, GroupHead, Head, Part, Remains, Step, StreamHead};
use crate::capture::{STEP_BYTES, STEP_ELEMENTS};
use crate::stream::Pending;

/// State of a stream's incremental capture.
#[derive(Debug)]
pub(super) struct ById {
    /// The block scan's cursor; `None` when done.
    next: Option<StreamId>,
    /// Blocks that start above this ID are newer than the capture.
    last: StreamId,
    early: BTreeMap<StreamId, Block>,
    early_size: Held<holder::Snapshot>,
    pub(super) groups: ByName,
}

impl ById {
    fn is_to_keep(&self, master: StreamId) -> bool {
        let ahead = self.next.is_some_and(|next| master >= next);
        ahead && master <= self.last && !self.early.contains_key(&master)
    }

    /// Saves a block's pre-image before it changes.
    #[cold]
    pub(super) fn keep(&mut self, block: &Block) {
        if self.is_to_keep(block.master()) {
            self.take(block.clone());
        }
    }

    /// Takes over a block that was removed.
    #[cold]
    pub(super) fn take(&mut self, block: Block) {
        if self.is_to_keep(block.master()) {
            self.early_size.add(block.heap_bytes());
            self.early.insert(block.master(), block);
        }
    }

    fn pop_early(&mut self) -> Option<(StreamId, Block)> {
        self.early.pop_first().inspect(|(_, block)| self.early_size.sub(block.heap_bytes()))
    }

    /// Excludes a new block from the capture. Live blocks all have lower IDs, but removed ones may
    /// not: XSETID can lower an empty stream's last ID.
    pub(super) fn begins(&mut self, master: StreamId) {
        self.last = self.last.min(before(master));
    }

    /// The next blocks to emit, either saved pre-images or unchanged live blocks.
    fn blocks(&mut self, live: &BTreeMap<StreamId, Block>) -> Vec<Block> {
        let mut given = Vec::new();
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Some(next) = self.next
        {
            // `BTreeMap::range` panics on an inverted range.
            let unchanged = live.range(next..=self.last.max(next)).next();
            let unchanged = unchanged.filter(|(master, _)| **master <= self.last);
            let early = self.early.first_key_value().map(|(master, _)| *master);
            let block = match (unchanged, early) {
                // A changed block is in both maps.
                (Some((master, _)), Some(early)) if early <= *master => self.pop_early(),
                (Some((master, block)), _) => Some((*master, block.clone())),
                (None, Some(_)) => self.pop_early(),
                (None, None) => None,
            };
            self.next = block.as_ref().and_then(|(master, _)| master.next());
            let Some((_, block)) = block else { break };
            bytes += block.heap_bytes();
            given.push(block);
        }
        given
    }
}

/// The scan of a stream's groups.
#[derive(Debug, Default)]
pub(super) struct ByName {
    /// The last name that the scan has reached.
    reached: Option<Box<[u8]>>,
    /// That group's header was emitted; its pending entries remain.
    is_in_group: bool,
    /// Number of captured groups that the scan has not reached.
    ahead: usize,
    /// The names whose live group, if any, is newer than the capture. Each has the group that was removed, or
    /// `None` if the name was free.
    replaced: BTreeMap<Box<[u8]>, Option<Group>>,
}

impl ByName {
    /// Whether the name is ahead of the scan, and still means what it did at the start.
    fn is_to_keep(&self, name: &[u8]) -> bool {
        let is_ahead =
            self.ahead > 0 && self.reached.as_deref().is_none_or(|reached| name > reached);
        is_ahead && !self.replaced.contains_key(name)
    }

    /// Begins a group's capture before the group changes.
    #[cold]
    pub(super) fn keep(&self, name: &[u8], group: &mut Group) {
        if self.is_to_keep(name) {
            group.begin_capture();
        }
    }

    /// Excludes a new group from the capture.
    pub(super) fn exclude(&mut self, name: &[u8]) {
        if self.is_to_keep(name) {
            self.replaced.insert(name.into(), None);
        }
    }

    /// Takes over a group that was removed.
    pub(super) fn take(&mut self, name: Box<[u8]>, group: Group) {
        if group.is_captured() || self.is_to_keep(&name) {
            self.replaced.insert(name, Some(group));
        } else if self.replaced.get(&name).is_some_and(Option::is_none) {
            self.replaced.remove(&name);
        }
    }

    fn is_over(&self) -> bool {
        self.ahead == 0 && !self.is_in_group
    }

    /// Emits the header of the next group with its first pending entries, or further entries of the last one.
    fn step(&mut self, live: &mut BTreeMap<Box<[u8]>, Group>, step: &mut Step) {
        if !self.is_in_group {
            let after = self.reached.as_deref().map_or(Unbounded, Excluded);
            let next_live = live.range::<[u8], _>((after, Unbounded)).next().map(|(name, _)| name);
            self.reached = next_live.into_iter().chain(self.replaced.keys().next()).min().cloned();
        }
        let name = self.reached.as_deref().expect("a captured group is live or was taken over");

        let group = match self.replaced.get_mut(name) {
            Some(removed) => removed.as_mut(),
            None => live.get_mut(name),
        };
        if let Some(group) = group {
            if !self.is_in_group {
                self.ahead -= 1;
                let head = group.begin_capture().head.take();
                let named = head.map(|head| Box::new(GroupHead { name: name.into(), ..head }));
                step.parts.extend(named.map(Part::Group));
            }
            step.parts.push(Part::Pending(group.captured_pending()));
            self.is_in_group = group.is_captured();
        }

        if !self.is_in_group
            && let Some(removed) = self.replaced.remove(name)
        {
            step.parts.push(Part::Remains(Remains(Box::new(removed))));
        }
    }
}

/// The capture of a group's pending entries.
#[derive(Debug, Default)]
pub(super) struct PendingById {
    /// The scan's cursor; `None` when done.
    next: Option<StreamId>,
    /// Pre-images of entries changed ahead of the scan; `None` if the entry was absent.
    early: BTreeMap<StreamId, Option<Pending>>,
    /// The header at the start, until it is emitted. It gets its name only then, because names can be long.
    head: Option<GroupHead>,
}

impl PendingById {
    /// Saves a pending entry's pre-image before it is changed, added or removed.
    #[cold]
    pub(super) fn keep(&mut self, id: StreamId, old: Option<Pending>) {
        if self.next.is_some_and(|next| id >= next) {
            self.early.entry(id).or_insert(old);
        }
    }
}

/// The ID before `id`, saturating at `0-0`, which no entry can have.
fn before(id: StreamId) -> StreamId {
    match id.seq.checked_sub(1) {
        Some(seq) => StreamId { seq, ..id },
        None => {
            StreamId { ms: id.ms.saturating_sub(1), seq: if id.ms == 0 { 0 } else { u64::MAX } }
        }
    }
}

impl Group {
    /// The group's RDB header, without pending entries. O(consumers).
    pub fn head(&self, name: &[u8]) -> GroupHead {
        let consumers = self.consumers().map(|(id, consumer)| ConsumerHead {
            id,
            name: consumer.name().into(),
            seen_ms: consumer.seen_ms,
            active_ms: consumer.active_ms,
        });
        GroupHead {
            name: name.into(),
            last_id: self.last_id,
            entries_read: self.entries_read,
            pending: self.pending_count(),
            consumers: consumers.collect(),
        }
    }

    /// Begins the group's capture, unless it has begun.
    fn begin_capture(&mut self) -> &mut PendingById {
        let head = (!self.is_captured()).then(|| self.head(b""));
        let next = Some(StreamId::MIN);
        self.capture
            .0
            .get_or_insert_with(|| Box::new(PendingById { next, early: BTreeMap::new(), head }))
    }

    fn is_captured(&self) -> bool {
        self.capture.is_on()
    }

    /// Captures the next pending entries. Ends the group's capture after the last one.
    fn captured_pending(&mut self) -> Vec<(StreamId, Pending)> {
        let mut given = Vec::new();
        let Some(mut capture) = self.capture.0.take() else { return given };
        let Some(next) = capture.next else { return given };
        let mut end = None;
        for (seen, (id, pending)) in self.pending_in(next..=StreamId::MAX).enumerate() {
            if seen == STEP_ELEMENTS {
                end = Some(id);
                break;
            }
            if !capture.early.contains_key(&id) {
                given.push((id, *pending));
            }
        }
        let rest = end.map(|end| capture.early.split_off(&end)).unwrap_or_default();
        let early = std::mem::replace(&mut capture.early, rest);
        given.extend(early.into_iter().filter_map(|(id, old)| Some((id, old?))));
        given.sort_unstable_by_key(|(id, _)| *id);
        if end.is_some() {
            capture.next = end;
            self.capture = Capture(Some(capture));
        }
        given
    }
}

impl Stream {
    /// Starts a capture: see [`Value::begin_capture`](crate::value::Value::begin_capture).
    pub(crate) fn begin_capture(&mut self) -> Head {
        let last = self.blocks.last_key_value().map(|(master, _)| *master);
        let capture = ById {
            next: last.map(|_| StreamId::MIN),
            last: last.unwrap_or(StreamId::MIN),
            early_size: Held::default(),
            early: BTreeMap::new(),
            groups: ByName { ahead: self.groups.len(), ..ByName::default() },
        };
        self.capture = Capture(Some(Box::new(capture)));
        Head::Stream(self.head())
    }

    /// The stream's RDB header, without blocks and groups.
    pub fn head(&self) -> StreamHead {
        StreamHead {
            blocks: self.blocks.len(),
            groups: self.groups.len(),
            len: self.len,
            first_id: self.first_id,
            last_id: self.last_id,
            max_deleted_id: self.max_deleted_id,
            entries_added: self.entries_added,
            idempotence: self.idempotence.clone(),
            group_heads: self.groups().map(|(name, group)| group.head(name)).collect(),
        }
    }

    /// Captures the next part: see [`Value::capture_step`](crate::value::Value::capture_step).
    pub(crate) fn capture_step(&mut self) -> Step {
        let Some(capture) = &mut self.capture.0 else {
            return Step { is_last: true, ..Step::default() };
        };

        let mut step = Step::default();
        if capture.next.is_some() {
            step.parts.push(Part::Blocks(capture.blocks(&self.blocks)));
        } else if !capture.groups.is_over() {
            capture.groups.step(&mut self.groups, &mut step);
        }

        step.is_last = capture.next.is_none() && capture.groups.is_over();
        if step.is_last {
            step.parts.extend(self.capture.end().map(Part::Remains));
        }
        step
    }

    /// Aborts a capture: see [`Value::end_capture`](crate::value::Value::end_capture).
    pub(crate) fn end_capture(&mut self) -> Vec<Remains> {
        let groups = self.groups.values_mut().filter_map(|group| group.capture.end());
        groups.chain(self.capture.end()).collect()
    }

    /// Saves a block's pre-image for a running capture.
    #[inline]
    pub(super) fn keep_block(&mut self, master: StreamId) {
        if let Some(capture) = &mut self.capture.0
            && let Some(block) = self.blocks.get(&master)
        {
            capture.keep(block);
        }
    }

    /// Removes a block, handing it to a running capture if needed.
    #[inline]
    pub(super) fn drop_block(&mut self, master: StreamId) {
        if let Some(block) = self.blocks.remove(master)
            && let Some(capture) = &mut self.capture.0
        {
            capture.take(block);
        }
    }
}
