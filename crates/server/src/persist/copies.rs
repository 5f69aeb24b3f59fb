//! Queues that carry captured entries to the snapshot thread.
//!
//! ```text
//! snapshot scan ----------- walked --+
//! loop 0 (a change) ------- lane 0 --+-- snapshot thread
//! loop 1 (a change) ------- lane 1 --+
//! ```
//!
//! Captures run under a shard lock, so they must not block on a preempted thread. Each writer
//! thread therefore has its own queue ("lane"), shared only with the snapshot thread, which drains
//! it rarely and in bulk. The scan has a separate queue. A single shared queue would cause frequent
//! sleeps under shard locks.
//!
//! An entry is copied in its arena layout; a single-page collection is copied as if it were inline.
//! The scan copies whole pages of entries to shorten lock hold times. Large contiguous values are
//! shared instead. Lane bytes are counted in steps of [`COUNTED`] to avoid contention on the
//! counter. The scan's queue is drained after every step, or for [`super::encoders`] when a run is full.

use std::sync::atomic::{AtomicUsize, Ordering};

use ochre_base::ledger::{Held, holder};
use ochre_base::memory::occupied;
use ochre_base::word_lock::Mutex;
use ochre_cold::Hold;
use ochre_keyspace::entry::{Entry, Kind};
use ochre_keyspace::shard::DbIndex;
use ochre_keyspace::snapshot::By;
use ochre_rdb::KeyMeta;
use ochre_types::arena::{Blocks, Page};
use ochre_types::value::Value;

/// Maximum bytes per buffer of copied entries, which bounds the cost of a reallocation.
const RUN_BYTES: usize = 128 << 10;
/// Maximum shared values per buffer of copied entries.
const RUN_SHARED: usize = 1024;
/// Empty buffers kept per writer queue, to avoid growing buffers under a shard lock.
const SPARE: usize = 2;
/// Number of queues for the entries that writers copy. Additional threads share them.
const LANES: usize = 16;
/// Granularity with which each writer queue updates the global byte count.
const COUNTED: usize = 64 << 10;

/// A buffer of consecutive entries of one database, copied for a snapshot.
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) db: DbIndex,
    /// The queue that it has left; `None` for that of the scan.
    lane: Option<usize>,
    /// The copied entries, concatenated.
    entries: Vec<u8>,
    /// Bytes of the copied pages.
    paged: Vec<u8>,
    pages: Vec<CopiedPage>,
    pub(super) shared: Vec<SharedValue>,
    pub(super) cold: Vec<ColdValue>,
    /// Bytes of the shared values.
    shared_bytes: usize,
    /// Bytes of the shared values that writers have replaced.
    retained: Held<holder::Snapshot>,
    buffers: Held<holder::Snapshot>,
}

impl Run {
    /// Whether to start a new run instead of reallocating this one under a lock.
    fn is_full(&self) -> bool {
        self.bytes() >= RUN_BYTES || self.shared.len() + self.cold.len() >= RUN_SHARED
    }

    /// The size of its entries and of the values that they share, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.len() + self.shared_bytes
    }

    /// Whether its values need neither the disk nor much memory to be encoded.
    pub(super) fn has_only_small_values(&self) -> bool {
        self.cold.is_empty() && self.bytes() < 2 * RUN_BYTES
    }

    /// Total size of the copied data, in bytes.
    pub(super) fn len(&self) -> usize {
        self.entries.len() + self.paged.len()
    }

    /// Empties the run and keeps its capacity.
    fn clear(&mut self) {
        self.entries.clear();
        self.paged.clear();
        self.pages.clear();
        self.shared.clear();
        self.cold.clear();
        self.shared_bytes = 0;
        self.retained.set(0);
    }

    fn count_buffers(&mut self) {
        let lists = self.pages.capacity() * size_of::<CopiedPage>()
            + self.shared.capacity() * size_of::<SharedValue>()
            + self.cold.capacity() * size_of::<ColdValue>();
        self.buffers
            .set(occupied(self.entries.capacity()) + occupied(self.paged.capacity()) + lists);
    }

    /// Calls `each` for every copied entry.
    pub(super) fn for_each(&self, mut each: impl FnMut(Entry<'_>)) {
        for page in &self.pages {
            for number in page.live.iter() {
                each(Entry::parse(&self.paged[page.at + number * page.step..]));
            }
        }
        let mut rest = &self.entries[..];
        while !rest.is_empty() {
            let entry = Entry::parse(rest);
            rest = &rest[entry.bytes.len()..];
            each(entry);
        }
    }
}

/// A page of entries: see [`Page`].
#[derive(Debug)]
struct CopiedPage {
    at: usize,
    step: usize,
    live: Blocks,
}

/// A key whose value is shared instead of copied.
#[derive(Debug)]
pub(super) struct SharedValue {
    pub(super) key: Box<[u8]>,
    pub(super) meta: KeyMeta,
    pub(super) value: Value,
}

/// A key whose value is on the disk.
#[derive(Debug)]
pub(super) struct ColdValue {
    pub(super) key: Box<[u8]>,
    pub(super) meta: KeyMeta,
    pub(super) hold: Hold,
}

/// One item to capture.
pub(super) enum Captured<'a> {
    /// A whole entry, to be copied.
    Entry(&'a Entry<'a>),
    /// The entries of an arena page.
    Page(&'a Page<'a>),
    /// A collection of one page, to be copied with the key.
    Packed(&'a Entry<'a>, Kind, &'a [u8]),
    /// A value that is shared with the keyspace until its key changes.
    Shared(SharedValue),
    /// A value whose record is kept until the snapshot thread has read it.
    Cold(ColdValue),
}

/// The per-thread capture queues of one snapshot.
#[derive(Debug, Default)]
pub(super) struct Copies {
    lanes: [Lane; LANES],
    walked: Lane,
    /// Bytes in the writers' queues, undercounted by less than [`COUNTED`] per queue.
    bytes: AtomicUsize,
}

/// One thread's queue, aligned to avoid false sharing.
#[repr(align(128))]
#[derive(Debug, Default)]
struct Lane(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    runs: Vec<Run>,
    /// This queue's bytes already included in [`Copies::bytes`].
    reported: usize,
    unreported: usize,
    /// Emptied runs, kept for their capacity.
    spare: Vec<Run>,
}

impl Queue {
    /// Appends a capture and returns its size in bytes.
    fn push(&mut self, db: DbIndex, captured: Captured<'_>, by: By) -> usize {
        if self.runs.last().is_none_or(|run| run.db != db || run.is_full()) {
            let spare = self.spare.pop().unwrap_or_default();
            self.runs.push(Run { db, ..spare });
        }
        let Some(run) = self.runs.last_mut() else { return 0 };

        let before = run.len() + run.retained.bytes();
        match captured {
            Captured::Entry(entry) => run.entries.extend_from_slice(entry.bytes),
            Captured::Packed(entry, kind, value) => {
                entry.append_with(&mut run.entries, kind, value);
            }
            Captured::Page(page) => {
                let at = run.paged.len();
                run.pages.push(CopiedPage { at, step: page.step, live: page.live });
                run.paged.extend_from_slice(page.bytes);
            }
            Captured::Shared(shared) => {
                let bytes = shared.value.heap_bytes();
                run.shared_bytes += bytes;
                // A value that the scan shares is still in the keyspace, and is counted there.
                let replaced_bytes = if by == By::Change { bytes } else { 0 };
                run.retained.add(occupied(shared.key.len()) + replaced_bytes);
                run.shared.push(shared);
            }
            Captured::Cold(cold) => {
                run.retained.add(occupied(cold.key.len()));
                run.cold.push(cold);
            }
        }

        run.count_buffers();
        run.len() + run.retained.bytes() - before
    }
}

/// The index of the calling thread's queue.
fn lane() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static MINE: usize = NEXT.fetch_add(1, Ordering::Relaxed) % LANES;
    }
    // An exiting thread has no thread-locals; it uses lane 0.
    MINE.try_with(|mine| *mine).unwrap_or_default()
}

impl Copies {
    /// Adds an entry, under its shard's lock.
    pub(super) fn push(&self, db: DbIndex, captured: Captured<'_>, by: By) {
        if by == By::Walk {
            self.walked.0.lock().push(db, captured, by);
            return;
        }
        let mut queue = self.lanes[lane()].0.lock();
        queue.unreported += queue.push(db, captured, by);
        if queue.unreported >= COUNTED {
            self.bytes.fetch_add(queue.unreported, Ordering::Relaxed);
            queue.reported += std::mem::take(&mut queue.unreported);
        }
    }

    /// Bytes in the writers' queues, undercounted by less than [`COUNTED`] per queue.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Takes the runs of the scan, and with `with_lanes` those of writers. If `lets_fill`, the scan keeps a run that
    /// has room. They are sorted by database, starting with `first`. Snapshot thread only.
    pub(super) fn take(
        &self,
        with_lanes: bool,
        lets_fill: bool,
        first: Option<DbIndex>,
    ) -> Vec<Run> {
        let mut runs = Vec::new();
        for (index, lane) in self.lanes.iter().enumerate().filter(|_| with_lanes) {
            let taken = {
                let mut queue = lane.0.lock();
                self.bytes.fetch_sub(std::mem::take(&mut queue.reported), Ordering::Relaxed);
                queue.unreported = 0;
                std::mem::take(&mut queue.runs)
            };
            runs.extend(taken.into_iter().map(|run| Run { lane: Some(index), ..run }));
        }

        let walked = &mut self.walked.0.lock().runs;
        let kept = walked.pop_if(|run| lets_fill && !run.is_full());
        runs.append(walked);
        walked.extend(kept);

        runs.sort_by_key(|run| (Some(run.db) != first, run.db));
        runs
    }

    /// Empties a run, and keeps its buffers for the queue that it came from.
    pub(super) fn recycle(&self, mut run: Run) {
        run.clear();
        // The scan has no more runs than are on their way through the encoders.
        let (lane, spare) =
            run.lane.map_or((&self.walked, usize::MAX), |it| (&self.lanes[it], SPARE));
        let mut queue = lane.0.lock();
        if queue.spare.len() < spare {
            queue.spare.push(run);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_base::clock::UnixTime;

    const THREADS: u64 = 4;
    const EACH: u64 = 20_000;

    fn push(copies: &Copies, n: u64, by: By) {
        let key = n.to_le_bytes();
        let expiry = n.is_multiple_of(3).then_some(n as i64);
        let value = [n as u8; 40];
        let entry = Entry {
            kind: Kind::Int,
            access: 7,
            key: &key,
            expiry: expiry.map(UnixTime::from_millis),
            value: &[],
            bytes: &[0],
        };
        copies.push((n % 2) as DbIndex, Captured::Packed(&entry, Kind::Int, &value), by);
    }

    /// Checks every copy of a run and notes its key.
    fn read(copies: &Copies, run: Run, seen: &mut Vec<u64>) {
        run.for_each(|copy| {
            let n = u64::from_le_bytes(copy.key.try_into().expect("eight bytes"));
            assert_eq!(u64::from(run.db), n % 2);
            assert_eq!((copy.kind, copy.access, copy.value), (Kind::Int, 7, &[n as u8; 40][..]));
            assert_eq!(
                copy.expiry,
                n.is_multiple_of(3).then_some(n as i64).map(UnixTime::from_millis)
            );
            seen.push(n);
        });
        copies.recycle(run);
    }

    #[test]
    fn every_copy_arrives_once_despite_concurrent_writers() {
        let copies = Copies::default();
        let mut seen = Vec::new();
        std::thread::scope(|scope| {
            for thread in 1..=THREADS {
                let copies = &copies;
                scope.spawn(move || {
                    for n in thread * EACH..(thread + 1) * EACH {
                        push(copies, n, By::Change);
                    }
                });
            }
            for n in 0..EACH {
                push(&copies, n, By::Walk);
                if n % 64 == 0 {
                    for run in copies.take(n % 1024 == 0, n % 256 > 0, None) {
                        read(&copies, run, &mut seen);
                    }
                }
            }
        });
        for run in copies.take(true, false, None) {
            read(&copies, run, &mut seen);
        }
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..(THREADS + 1) * EACH));
        assert_eq!(copies.bytes(), 0);
    }

    #[test]
    fn queued_bytes_are_counted_with_a_bounded_error() {
        let copies = Copies::default();
        for n in 0..EACH {
            push(&copies, n, By::Change);
        }
        // Kind and clock, two lengths, key and value; every third has an expiry.
        let all = EACH as usize * (4 + 2 + 8 + 40) + EACH.div_ceil(3) as usize * 8;
        assert!((all - COUNTED..=all).contains(&copies.bytes()));
    }
}
