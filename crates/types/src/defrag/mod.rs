//! Defragmentation of values, in steps that can pause after any unit of work.
//!
//! Three kinds of waste are reclaimed: holes in an arena (`arena/compact`), unused capacity of a
//! buffer, and sparse slabs of the allocator. For the last kind, a [`Heap`] names the allocations
//! to move, and this module replaces each by a copy.
//!
//! Invariants: content, encoding and iteration order never change, so scans and captures in
//! progress are not affected. A value holds no state between steps, and any [`Cursor`] is valid for
//! any value. If the value changes between steps, some of it is skipped or visited twice.
//!
//! Not moved: the maps of streams and their groups, sketches, and strings that a reply shares.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::Arc;

use ochre_base::memory::class;

use crate::stream::StreamId;
use crate::value::Value;

/// Largest buffer that is copied, in bytes. The allocator keeps no larger ones in slabs.
const COPY_MAX: usize = 14 << 10;

/// An address in the first bytes of a live, non-empty allocation of the global allocator.
/// Only this module creates one, so a [`Heap`] can rely on that.
#[derive(Debug)]
pub struct Allocation<'a>(*const u8, PhantomData<&'a u8>);

impl Allocation<'_> {
    /// The allocation's address as a raw pointer.
    pub fn as_ptr(&self) -> *const u8 {
        self.0
    }
}

/// Queries the slab utilization of the global allocator.
pub trait Heap {
    /// Whether replacing the allocation by a new one helps to empty a slab.
    fn should_move(&self, allocation: Allocation<'_>) -> bool;
}

/// The step has used up its time. Call again with the same cursor.
#[derive(Debug, PartialEq, Eq)]
pub struct Paused;

/// The result of a defragmentation step: `Ok` if the work is complete.
pub type Progress = Result<(), Paused>;

/// The position at which paused work on one value or database resumes.
#[derive(Debug, Default)]
pub struct Cursor {
    stage: u8,
    index: usize,
    /// ID of the stream block at which to resume.
    pub(crate) block: StreamId,
}

impl Cursor {
    /// Runs stage `number` unless it is complete. `work` keeps its position in its argument.
    pub fn stage(&mut self, number: u8, work: impl FnOnce(&mut usize) -> Progress) -> Progress {
        if self.stage <= number {
            work(&mut self.index)?;
            self.stage = number + 1;
            self.index = 0;
        }
        Ok(())
    }
}

/// Work done, for the `active_defrag_*` fields of INFO.
#[derive(Debug, Default, Clone, Copy)]
pub struct Counts {
    /// Blocks and allocations moved or trimmed.
    pub hits: u64,
    /// Allocations examined and left in place.
    pub misses: u64,
    /// Entries moved, and large values of which a part moved.
    pub key_hits: u64,
    /// Large values examined and left in place.
    pub key_misses: u64,
}

/// One step of defragmentation: its allocator, its deadline and its counts.
pub struct Defrag<'a> {
    heap: Option<&'a dyn Heap>,
    is_late: &'a dyn Fn() -> bool,
    /// Work done in this step.
    pub counts: Counts,
}

impl std::fmt::Debug for Defrag<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Defrag").field("counts", &self.counts).finish_non_exhaustive()
    }
}

impl<'a> Defrag<'a> {
    /// Creates a step that pauses once `is_late` returns true. Without `heap`, slabs are left
    /// alone.
    pub fn new(heap: Option<&'a dyn Heap>, is_late: &'a dyn Fn() -> bool) -> Self {
        Self { heap, is_late, counts: Counts::default() }
    }

    /// Pauses if the time is up. Call it after advancing the cursor, so that every step progresses.
    pub fn check_time(&self) -> Progress {
        if (self.is_late)() { Err(Paused) } else { Ok(()) }
    }

    /// Calls `visit` for each index from `*next` up to `len`.
    pub fn each(
        &mut self,
        next: &mut usize,
        len: usize,
        mut visit: impl FnMut(&mut Self, usize),
    ) -> Progress {
        while *next < len {
            visit(self, *next);
            *next += 1;
            self.check_time()?;
        }
        Ok(())
    }

    /// Whether an allocation should move out of its slab. `address` must point to the content of a
    /// `Vec`, `Box` or `Arc` of `bytes` bytes.
    fn should_move<T>(&mut self, address: *const T, bytes: usize) -> bool {
        let Some(heap) = self.heap.filter(|_| (1..=COPY_MAX).contains(&bytes)) else {
            return false;
        };
        let moves = heap.should_move(Allocation(address.cast(), PhantomData));
        self.counts.hits += u64::from(moves);
        self.counts.misses += u64::from(!moves);
        moves
    }

    /// Trims a vector to its size class, or moves it out of a sparse slab.
    pub fn vec<T>(&mut self, vec: &mut Vec<T>) {
        let len = vec.len() * size_of::<T>();
        let capacity = vec.capacity() * size_of::<T>();
        if spare(len, capacity) > 0 {
            vec.shrink_to(class(len) / size_of::<T>());
            self.counts.hits += 1;
        } else if self.should_move(vec.as_ptr(), capacity) {
            let mut fresh = Vec::with_capacity(vec.capacity());
            fresh.append(vec);
            *vec = fresh;
        }
    }

    /// Trims or moves a short deque.
    pub(crate) fn deque<T>(&mut self, deque: &mut VecDeque<T>) {
        if deque.len() * size_of::<T>() <= COPY_MAX {
            let mut vec = Vec::from(std::mem::take(deque));
            self.vec(&mut vec);
            *deque = vec.into();
        }
    }

    /// Moves a boxed slice out of a sparse slab.
    pub fn slice<T: Clone>(&mut self, slice: &mut Box<[T]>) {
        if self.should_move(slice.as_ptr(), size_of_val::<[T]>(slice)) {
            *slice = slice.clone();
        }
    }

    /// Moves a box out of a sparse slab. `empty` makes a placeholder to leave in the old box.
    pub(crate) fn boxed<T>(&mut self, boxed: &mut Box<T>, empty: impl FnOnce(&T) -> T) {
        if self.should_move(&raw const **boxed, size_of::<T>()) {
            let placeholder = empty(boxed);
            let fresh = Box::new(std::mem::replace(&mut **boxed, placeholder));
            drop(std::mem::replace(boxed, fresh));
        }
    }

    /// Moves a reference-counted buffer, unless it is shared.
    pub fn string(&mut self, string: &mut Arc<Vec<u8>>) {
        let Some(bytes) = Arc::get_mut(string) else { return };
        self.vec(bytes);
        if self.should_move(&raw const *bytes, size_of::<Vec<u8>>()) {
            *string = Arc::new(std::mem::take(bytes));
        }
    }
}

/// Bytes that trimming a buffer releases. A large buffer keeps its normal growth headroom.
pub fn spare(len: usize, capacity: usize) -> usize {
    let is_kept = len > COPY_MAX && capacity <= 2 * len;
    if is_kept { 0 } else { class(capacity) - class(len) }
}

impl Value {
    /// Defragments the value, resuming at `cursor`.
    pub fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        match self {
            Self::Str(string) => step.string(string),
            Self::List(list) => list.defrag(cursor, step)?,
            Self::Set(set) => set.defrag(cursor, step)?,
            Self::Zset(zset) => zset.defrag(cursor, step)?,
            Self::Hash(hash) => hash.defrag(cursor, step)?,
            Self::Stream(stream) => {
                stream.defrag(cursor, step)?;
                step.boxed(stream, |_| Default::default());
            }
            Self::Module(value) => value.defrag(cursor, step)?,
        }
        Ok(())
    }

    /// An estimate of the bytes within the value that [`Value::defrag`] releases. O(1).
    pub fn spare_bytes(&self) -> usize {
        match self {
            Self::Str(string) => spare(string.len(), string.capacity()),
            Self::List(list) => list.spare_bytes(),
            Self::Set(set) => set.spare_bytes(),
            Self::Zset(zset) => zset.spare_bytes(),
            Self::Hash(hash) => hash.spare_bytes(),
            Self::Stream(_) => 0,
            Self::Module(value) => value.spare_bytes(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
