//! The log buffer: many threads append to it without a lock. Each reserves its place, then copies.
//!
//! Source: Johnson and others, "Aether: A Scalable Approach to Logging", 2010.
//!
//! ```text
//! start            drained               reserved (the cursor)             start + capacity
//!   |  with the owner  |  copied, or being copied  |            free              |
//! ```
//!
//! Positions are log sequence numbers (LSNs), which never go back. The cursor is one word: the reserved
//! LSN, and a bit for a closed buffer. A [`Writer`] announces itself in a slot of its own, moves the cursor
//! by compare-and-exchange, copies, and withdraws. The one owner ([`LogBuffer`]) reads the cursor, and then
//! waits for each announced writer. So a stopped writer delays the owner, who never sees a gap.
//!
//! **Invariants**
//! 1. `start` and the tag change only while the buffer is closed and drained.
//! 2. The buffer opens only at a higher LSN than it was closed at. So the cursor never has a value
//!    twice, and a successful exchange proves that `start` and the tag still hold.
//!
//! **Ordering.** The exchange releases the announcement to the owner, and acquires the opening. Each
//! store to a slot releases the copies before it. Nothing relies on a total order of stores.

use std::cell::UnsafeCell;
use std::sync::Arc;
#[cfg(not(feature = "shuttle"))]
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use ochre_os::thread;
#[cfg(feature = "shuttle")]
use shuttle::sync::atomic::AtomicU64;

use crate::padded::CachePadded;

/// The cursor's bit for a closed buffer. It puts the cursor beyond any capacity.
const CLOSED: u64 = 1 << 63;

/// A writer's count of announcements and withdrawals. It is odd while the writer may be copying.
type Slot = Arc<CachePadded<AtomicU64>>;

/// The words that all threads share.
#[derive(Debug)]
pub struct Head {
    cursor: CachePadded<AtomicU64>,
    /// The LSN of the first byte of the memory.
    start: AtomicU64,
    /// The only tag with which a writer may append.
    tag: AtomicU64,
}

impl Head {
    /// The LSN after the last reservation.
    #[inline]
    pub fn reserved(&self) -> u64 {
        self.cursor.load(Acquire) & !CLOSED
    }
}

#[derive(Debug)]
struct Memory(Box<[UnsafeCell<u8>]>);

// SAFETY: only `Writer::append` and `LogBuffer::drain` touch the bytes, and never the same ones at once.
unsafe impl Sync for Memory {}

impl Memory {
    /// A pointer to `len` bytes from the index `at` on. Panics if they are out of bounds.
    #[inline]
    fn part(&self, at: u64, len: usize) -> *mut [u8] {
        let cells = &self.0[at as usize..][..len];
        std::ptr::slice_from_raw_parts_mut(UnsafeCell::raw_get(cells.as_ptr()), len)
    }
}

/// One thread's handle for appending.
#[derive(Debug)]
pub struct Writer {
    head: Arc<Head>,
    memory: Arc<Memory>,
    slot: Slot,
    /// The last value of the cursor that this writer has seen.
    seen: u64,
}

impl Writer {
    /// Whether this writer appends to the buffer with this head.
    #[inline]
    pub fn belongs_to(&self, head: &Arc<Head>) -> bool {
        Arc::ptr_eq(&self.head, head)
    }

    /// Reserves `len` bytes, lets `copy` fill them, and returns the LSN after them. Returns `None` if
    /// the buffer is closed, is full, or has another tag.
    #[inline]
    pub fn append(&mut self, tag: u64, len: u32, copy: impl FnOnce(&mut [u8])) -> Option<u64> {
        let announced = self.slot.load(Relaxed) | 1;
        self.slot.store(announced, Release);

        let at = self.reserve(tag, len.into());
        if let Some(at) = at {
            thread::preemption_point();
            // SAFETY: the exchange has given these bytes to this writer alone (invariant 2). The owner
            // neither reads nor reuses them before the slot changes.
            copy(unsafe { &mut *self.memory.part(at, len as usize) });
        }

        self.slot.store(announced + 1, Release);
        at.map(|_| self.seen)
    }

    /// Returns the index of the reserved bytes in the memory.
    #[inline]
    fn reserve(&mut self, tag: u64, len: u64) -> Option<u64> {
        let Head { cursor, start, tag: open_tag } = &*self.head;
        let last_index = (self.memory.0.len() as u64).checked_sub(len)?;

        // The first exchange guesses. A load before it would move the cache line twice.
        loop {
            let at = self.seen.wrapping_sub(start.load(Relaxed));
            if at > last_index || open_tag.load(Relaxed) != tag {
                let before = std::mem::replace(&mut self.seen, cursor.load(Acquire));
                if before == self.seen {
                    return None;
                }
                continue;
            }

            match cursor.compare_exchange(self.seen, self.seen + len, AcqRel, Acquire) {
                Ok(_) => {
                    self.seen += len;
                    return Some(at);
                }
                Err(now) => self.seen = now,
            }
        }
    }
}

/// The owner's side of the buffer.
#[derive(Debug)]
pub struct LogBuffer {
    head: Arc<Head>,
    capacity: usize,
    /// `None` until there is a writer.
    memory: Option<Arc<Memory>>,
    slots: Vec<Slot>,
    /// The LSN up to which the owner has all bytes.
    drained: u64,
    /// The LSN at which the buffer was closed; `None` while it is open.
    closed_at: Option<u64>,
}

impl LogBuffer {
    /// Creates a closed buffer for `capacity` bytes, at the LSN 0.
    pub fn new(capacity: usize) -> Self {
        let head = Head { cursor: CachePadded(CLOSED.into()), start: 0.into(), tag: 0.into() };
        Self {
            head: head.into(),
            capacity,
            memory: None,
            slots: Vec::new(),
            drained: 0,
            closed_at: Some(0),
        }
    }

    /// The handle by which any thread reads the reserved LSN.
    pub fn head(&self) -> Arc<Head> {
        Arc::clone(&self.head)
    }

    /// Adds a writer.
    pub fn writer(&mut self) -> Writer {
        self.shrink();
        let allocate = || Arc::new(Memory((0..self.capacity).map(|_| 0.into()).collect()));
        let memory = Arc::clone(self.memory.get_or_insert_with(allocate));

        let slot = Slot::default();
        self.slots.push(Arc::clone(&slot));
        Writer { head: self.head(), memory, slot, seen: self.head.cursor.load(Acquire) }
    }

    /// Forgets the writers that were dropped. A closed buffer without writers frees its memory.
    pub fn shrink(&mut self) {
        // `get_mut` also acquires the writer's last copy.
        self.slots.retain_mut(|slot| Arc::get_mut(slot).is_none());
        if self.slots.is_empty() && self.closed_at.is_some() {
            self.memory = None;
        }
    }

    /// Takes the bytes that were reserved since the last call. Waits until they are copied.
    #[inline]
    pub fn drain(&mut self) -> &[u8] {
        let reserved = self.head.reserved();
        let Some(memory) = self.memory.as_ref().filter(|_| reserved > self.drained) else {
            return &[];
        };
        self.slots.iter().for_each(await_withdrawal);

        let from = std::mem::replace(&mut self.drained, reserved);
        let at = from - self.head.start.load(Relaxed);
        // SAFETY: the writers of these bytes had announced themselves before `reserved` was read, and
        // have withdrawn. Only `open` lets others write here, and this borrow prevents that call.
        unsafe { &*memory.part(at, (reserved - from) as usize) }
    }

    /// Stops all reservations, and then drains the buffer.
    #[inline]
    pub fn close(&mut self) -> &[u8] {
        if self.closed_at.is_none() {
            self.closed_at = Some(self.head.cursor.fetch_or(CLOSED, AcqRel));
        }
        self.drain()
    }

    /// Advances the LSN of a closed buffer, for `len` bytes that the owner has stored elsewhere.
    #[inline]
    pub fn skip(&mut self, len: u64) {
        assert!(self.closed_at.is_some() && self.drained.saturating_add(len) < CLOSED / 2);
        self.drained += len;
        self.head.cursor.store(self.drained | CLOSED, Release);
    }

    /// Lets writers with this tag append. [`LogBuffer::skip`] must have advanced the LSN since the closing.
    pub fn open(&mut self, tag: u64) {
        assert!(
            self.closed_at.is_some_and(|lsn| lsn < self.drained),
            "the cursor would repeat a value"
        );
        self.closed_at = None;
        self.head.start.store(self.drained, Relaxed);
        self.head.tag.store(tag, Relaxed);
        self.head.cursor.store(self.drained, Release);
    }
}

/// Waits for the end of a writer's present append, if it is in one.
#[inline]
fn await_withdrawal(slot: &Slot) {
    let count = slot.load(Acquire);
    let mut turns = 0;
    while !count.is_multiple_of(2) && slot.load(Acquire) == count {
        turns += 1;
        pause(turns);
    }
}

/// Spins for longer than a copy takes. After that the writer has lost its CPU, and may need this one.
#[cfg(not(feature = "shuttle"))]
#[cold]
fn pause(turns: u64) {
    const SPINS: u64 = 300;
    const NAP: std::time::Duration = std::time::Duration::from_micros(50);
    if turns < SPINS { thread::spin() } else { thread::sleep(NAP) }
}

#[cfg(feature = "shuttle")]
fn pause(_: u64) {
    shuttle::thread::yield_now();
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use std::sync::{Barrier, Mutex};
    use std::thread;

    use super::*;

    fn opened(capacity: usize) -> LogBuffer {
        let mut buffer = LogBuffer::new(capacity);
        buffer.skip(1);
        buffer.open(7);
        buffer
    }

    #[test]
    fn an_append_needs_an_open_buffer_with_its_tag_and_room() {
        let mut buffer = opened(4);
        let mut writer = buffer.writer();
        let mut append = |tag, len| writer.append(tag, len, |bytes| bytes.fill(b'x'));

        assert_eq!(
            [append(8, 1), append(7, 5), append(7, 3), append(7, 2)],
            [None, None, Some(4), None]
        );
        assert_eq!(buffer.close(), b"xxx");
        assert_eq!(append(7, 1), None);

        buffer.skip(10);
        buffer.open(8);
        assert_eq!([append(7, 1), append(8, 4)], [None, Some(18)]);
    }

    #[test]
    fn a_writer_that_stops_before_its_copy_delays_only_the_owner() {
        let mut buffer = opened(8);
        let head = buffer.head();
        let mut stopped = buffer.writer();
        let mut other = buffer.writer();
        let step = Barrier::new(2);

        thread::scope(|scope| {
            scope.spawn(|| {
                stopped.append(7, 2, |bytes| {
                    step.wait();
                    step.wait();
                    bytes.fill(b'a');
                })
            });
            step.wait();
            let other_end = other.append(7, 2, |bytes| bytes.fill(b'b'));

            let owner = scope.spawn(|| buffer.close().to_vec());
            while head.cursor.load(Acquire) & CLOSED == 0 {
                thread::yield_now();
            }
            (0..100).for_each(|_| thread::yield_now());
            let has_waited = !owner.is_finished();
            step.wait();

            assert_eq!((other_end, has_waited), (Some(5), true));
            assert_eq!(owner.join().unwrap(), b"aabb");
        });
    }

    #[test]
    fn each_record_is_whole_and_at_its_lsn() {
        let rounds = if cfg!(miri) { 60 } else { 50_000 };
        let owner = Mutex::new((opened(16), vec![0]));

        let work = |id: u8| {
            let mut writer = owner.lock().unwrap().0.writer();
            let record = vec![id; id.into()];
            let mut ends = Vec::new();
            for round in 0..rounds {
                let end = writer.append(7, id.into(), |bytes| bytes.copy_from_slice(&record));
                ends.extend(end);
                if end.is_none() {
                    let (buffer, log) = &mut *owner.lock().unwrap();
                    log.extend([buffer.close(), &[0]].concat());
                    buffer.skip(1);
                    buffer.open(7);
                } else if round % 7 == 0 {
                    let (buffer, log) = &mut *owner.lock().unwrap();
                    log.extend(buffer.drain());
                }
            }
            (record, ends)
        };
        let written = thread::scope(|scope| {
            [1, 2, 3].map(|id| scope.spawn(move || work(id))).map(|it| it.join().unwrap())
        });

        let (mut buffer, mut log) = owner.into_inner().unwrap();
        log.extend(buffer.close());
        for (record, ends) in written {
            assert!(!ends.is_empty());
            assert!(ends.iter().all(|end| log[..*end as usize].ends_with(&record)));
        }
    }
}
