//! A database's part in a snapshot: capturing entries before they change, scanning the rest, and
//! tracking values captured in parts. See [`crate::snapshot`].

use std::sync::Arc;

use ochre_cold::Hold;
use ochre_types::arena::{Page, Ref};
use ochre_types::capture::{Remains, Step};
use ochre_types::table::{EntryRef, Stretch, prefetch};
use ochre_types::value::Value;

use super::Db;
use crate::entry::{Entry, Kind, mark_of, set_mark};
use crate::shard::DbIndex;
use crate::snapshot::{By, Next, Shared, Ticket, ValueLocation, Walk};

/// Page bytes that the scan copies per lock acquisition.
const WALK_BYTES: usize = 16 << 10;
const WALK_PAGES: usize = 64;
/// Large values that a snapshot handles per lock acquisition. Each costs one page copy or starts an
/// incremental copy.
const WALK_OBJECTS: usize = 8;

/// Filters a page down to the inline entries that the snapshot still needs, and marks them as
/// copied. Collects the stubs and the entries of large values in `others`; returns false if not all of those fit.
fn mark_page(page: &mut Page<'_>, mark: bool, others: &mut Vec<Ref>) -> bool {
    let mut objects = 0;
    for number in page.live.iter() {
        let entry = &mut page.bytes[number * page.step..];
        let kind = Entry::kind_of(entry);
        if mark_of(entry) == mark {
            page.live.remove(number);
        } else if matches!(kind, Kind::Object | Kind::Cold) {
            page.live.remove(number);
            objects += usize::from(kind == Kind::Object);
            others.extend((objects <= WALK_OBJECTS).then(|| page.block(number)));
        } else {
            set_mark(entry, mark);
        }
    }
    objects <= WALK_OBJECTS
}

impl Db {
    /// Prefetches the fields that [`Db::begin_walk`] touches.
    pub(crate) fn fetch_for_walk(&self) {
        self.table.fetch_len();
        prefetch(&self.walk);
        prefetch(&self.mark);
    }

    /// Starts a snapshot, which will contain every current entry in its current state. Does nothing
    /// for an empty database.
    pub(crate) fn begin_walk(&mut self, index: DbIndex, shared: &Arc<Shared>) {
        if !self.is_empty() {
            // Flipping the mark makes every entry count as not captured, in O(1).
            self.mark = !self.mark;
            self.walk = Some(Walk::new(index, Arc::clone(shared)));
        }
    }

    /// Whether the running snapshot still has entries of this database to copy.
    pub fn is_walked(&self) -> bool {
        self.walk.is_some()
    }

    /// Whether a snapshot still needs data from this database.
    pub(crate) fn is_captured(&self) -> bool {
        self.walk.is_some() || self.opens.is_some()
    }

    /// The database's index when the snapshot began; `None` unless entries remain to be copied.
    pub(crate) fn walked_as(&self) -> Option<DbIndex> {
        self.walk.as_ref().map(|walk| walk.db)
    }

    /// Copies the entry at `slot` into the running snapshot before it changes, unless it is already
    /// copied.
    #[inline]
    pub(super) fn capture(&mut self, slot: EntryRef) {
        if self.walk.is_some() {
            self.capture_block(Ref::from_raw(self.table.value(slot)), By::Change);
        }
    }

    /// Copies the entry of a block into the running snapshot, unless it is already copied.
    #[cold]
    fn capture_block(&mut self, block: Ref, by: By) {
        let bytes = self.arena.bytes(block);
        if mark_of(bytes) == self.mark {
            return;
        }
        if let Some(walk) = &self.walk
            && walk.shared.capture.is_wanted()
        {
            let entry = Entry::parse(bytes);
            let object = (entry.kind == Kind::Object).then(|| entry.object());
            let head = object.and_then(|object| self.objects.get_mut(object)?.begin_capture());
            if let (Some(object), Some(head)) = (object, head) {
                let ticket = Ticket::new(&walk.shared, walk.db, &entry, head);
                self.opens.get_or_insert_default().insert(object, ticket);
            } else {
                let capture = &walk.shared.capture;
                match self.stored(&entry) {
                    Ok(stored) => capture.take(walk.db, &entry, stored, by),
                    Err(stub) => capture.take_cold(walk.db, &entry, self.hold_captured(stub), by),
                }
            }
        }
        // An aborted snapshot marks its entries too: the next cut needs all marks to agree.
        set_mark(self.arena.bytes_mut(block), self.mark);
    }

    /// Gives `take` the entry whose stub has this address, with its database, if the snapshot still needs it.
    pub(crate) fn claim<R>(
        &mut self,
        hash: u64,
        address: u64,
        take: impl FnOnce(DbIndex, &Entry<'_>, Hold) -> R,
    ) -> Option<R> {
        let db = self.walked_as()?;
        let (block, stub) = self.find_stub(hash, address)?;
        if mark_of(self.block_of(block)) == self.mark {
            return None;
        }
        let taken = take(db, &self.entry_of(block), self.hold_captured(stub));
        set_mark(self.arena.bytes_mut(Ref::from_raw(block)), self.mark);
        Some(taken)
    }

    /// Copies a few more pages or large values into the snapshot. Returns the next memory range, or
    /// `None` when the scan is done.
    pub fn walk(&mut self) -> Option<Stretch> {
        let walk = self.walk.as_mut()?;
        let mut bytes = 0;
        let mut others = Vec::new();

        for _ in 0..WALK_PAGES {
            let Some((mut page, next)) = self.arena.page(walk.next) else {
                self.walk = None;
                return None;
            };

            bytes += page.bytes.len();
            let is_all = mark_page(&mut page, self.mark, &mut others);
            if !page.live.is_empty() && walk.shared.capture.is_wanted() {
                walk.shared.capture.take_page(walk.db, &page);
            }

            // A page with large values left over is scanned again by the next call.
            if is_all {
                walk.next = next;
            }
            if bytes >= WALK_BYTES || !others.is_empty() {
                break;
            }
        }

        let next = self.arena.stretch(walk.next, WALK_BYTES);
        for block in others {
            self.capture_block(block, By::Walk);
        }
        Some(next)
    }

    /// Returns any key that the snapshot is copying incrementally. `db` is this database's index in
    /// its shard.
    pub(crate) fn next_open(&mut self, db: DbIndex) -> Option<Next> {
        let next = self.opens.as_mut()?.next(db);
        self.forget_opens();
        next
    }

    /// Finds the partly snapshotted key that `ticket` identifies in this database.
    pub(crate) fn find_open(&mut self, db: DbIndex, ticket: &Arc<Ticket>) -> Option<Next> {
        let found = self.opens.as_mut()?.find(db, ticket);
        self.forget_opens();
        found
    }

    /// The partly snapshotted value that `ticket` identifies, if it is still at `location`.
    fn open_value(&mut self, location: ValueLocation, ticket: &Arc<Ticket>) -> Option<&mut Value> {
        let is_open = self.opens.as_ref().is_some_and(|opens| opens.has(location.object, ticket));
        self.objects.get_mut(location.object).filter(|_| is_open)
    }

    /// Copies the next part of a large value for the snapshot, if the value is still at `location`.
    pub(crate) fn step(&mut self, location: ValueLocation, ticket: &Arc<Ticket>) -> Option<Step> {
        let step = self.open_value(location, ticket)?.capture_step();
        if step.is_last {
            self.opens.as_mut()?.remove(location.object);
            self.forget_opens();
        }
        Some(step)
    }

    /// Aborts the snapshot's incremental copy of a value, if the value is still at `location`.
    pub(crate) fn end_open(
        &mut self,
        location: ValueLocation,
        ticket: &Arc<Ticket>,
    ) -> Option<Vec<Remains>> {
        let remains = self.open_value(location, ticket)?.end_capture();
        self.opens.as_mut()?.remove(location.object);
        self.forget_opens();
        Some(remains)
    }

    /// Removes all partly snapshotted values from a flushed database.
    pub(crate) fn take_open_values(&mut self) -> Vec<(Arc<Ticket>, Value)> {
        let Some(mut opens) = self.opens.take() else { return Vec::new() };
        for object in opens.objects() {
            if let (Some(ticket), Some(value)) = (opens.remove(object), self.objects.take(object)) {
                opens.retain(ticket, value);
            }
        }
        opens.taken
    }

    /// The memory of all keys and values. O(values outside the arena).
    pub(crate) fn total_bytes(&self) -> usize {
        let values = (0..self.objects.end() as u32).filter_map(|index| self.objects.get(index));
        let values: usize = values.map(|value| size_of::<Value>() + value.heap_bytes()).sum();
        self.table.heap_bytes() + self.live_bytes() + values
    }

    /// Like [`Db::total_bytes`], but from a sample of the large values. O(1).
    pub(crate) fn estimated_bytes(&self) -> usize {
        const SAMPLES: usize = 32;
        let end = self.objects.end();
        let stride = end.div_ceil(SAMPLES).max(1);
        let values = (0..end as u32).step_by(stride).filter_map(|index| self.objects.get(index));
        let values: usize = values.map(|value| size_of::<Value>() + value.heap_bytes()).sum();
        self.table.heap_bytes() + self.live_bytes() + values * stride
    }

    pub(super) fn forget_opens(&mut self) {
        if self.opens.as_ref().is_some_and(|opens| opens.is_empty()) {
            self.opens = None;
        }
    }

    /// Removes a large value for freeing. A partly snapshotted value is kept for the snapshot
    /// thread instead.
    #[inline]
    pub(super) fn take_object(&mut self, index: u32) -> Option<Value> {
        let value = self.objects.take(index);
        let Some(opens) = &mut self.opens else { return value };
        match (opens.remove(index), value) {
            (Some(ticket), Some(value)) => {
                opens.retain(ticket, value);
                None
            }
            (_, value) => value,
        }
    }
}
