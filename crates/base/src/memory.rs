//! Exact accounting of memory in use, cheap enough to run on every allocation.
//!
//! `used = bytes handed out by the global allocator - bytes free inside the keyspace's arenas`. The
//! process' allocator calls [`add`] and [`sub`]; an arena that many keys share hides the free part
//! of its chunks with the same two calls, so that deleting a key is seen at once although its chunk
//! stays with the arena. All that a single value holds counts, its spare capacity included.
//!
//! Each thread owns one padded counter (plain load and store, no locked instruction); threads past
//! the last slot share one, with atomic adds. A block freed by a different thread can make
//! individual counters negative; only the sum is meaningful.
//!
//! A command must not read the counters of all threads. So each thread moves its part of [`counted`] to
//! one total in steps, like Linux's `percpu_counter`, and a [`Gauge`] sums the rests only now and then.
//!
//! **Owners.** `maxmemory` limits [`counted`], which is the data. Two kinds of memory stay out of it:
//!
//! - All that a thread allocates during a [`Working`] span belongs to that work. The rest that
//!   outlives the span is counted at its end, in one step. So other threads never see a command's
//!   temporary memory.
//! - Memory that lasts, but that eviction cannot free, is declared as a holder's: see [`crate::ledger`].

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use crate::clock::SteadyTime;
use crate::local_cell::LocalCell;
use ochre_os::process::Local;
use ochre_os::simulation::{PROCESSES_MAX, ProcessId, charged_process, is_uncharged};

use crate::ledger::holder::ROWS;
use crate::padded::CachePadded;

/// Number of per-thread counters, more than a server has threads. The last counter is shared.
const SLOTS: usize = 128;
/// The largest step, in bytes.
const STEP_MAX: usize = 64 << 10;
/// Number of steps in a small `maxmemory`.
const STEPS: usize = 8192;

#[repr(align(128))]
struct Slot {
    used: AtomicI64,
    uncounted: AtomicI64,
    /// The part of [`counted`] that is not in [`TOTAL`].
    counted: AtomicI64,
    /// The bytes of each row of the table of holders.
    held: [AtomicI64; ROWS.len()],
}

impl Slot {
    const fn new() -> Self {
        Self {
            used: AtomicI64::new(0),
            uncounted: AtomicI64::new(0),
            counted: AtomicI64::new(0),
            held: [const { AtomicI64::new(0) }; ROWS.len()],
        }
    }
}

static COUNTERS: [Slot; SLOTS] = [const { Slot::new() }; SLOTS];
/// The counters of simulated processes. Only one of their threads runs at a time.
static SIMULATED: [Slot; PROCESSES_MAX] = [const { Slot::new() }; PROCESSES_MAX];
static TOTAL: CachePadded<AtomicI64> = CachePadded(AtomicI64::new(0));
/// The size at which a thread moves its part to [`TOTAL`], in bytes.
static STEP: AtomicUsize = AtomicUsize::new(STEP_MAX);
static NEXT: AtomicUsize = AtomicUsize::new(0);
/// Peak memory use in bytes, as sampled by [`note_peak`].
static PEAK: Local<AtomicI64> = Local::new(AtomicI64::new(0));
/// The highest [`used`] of each simulated process, after any allocation.
static SIMULATED_PEAKS: [AtomicI64; PROCESSES_MAX] = [const { AtomicI64::new(0) }; PROCESSES_MAX];

thread_local! {
    static MINE: Cell<usize> = const { Cell::new(usize::MAX) };
    /// This thread's allocated bytes minus its freed bytes: see [`of_thread`].
    static NET: Cell<i64> = const { Cell::new(0) };
    /// See [`largest_growth`].
    static LARGEST_GROWTH: Cell<usize> = const { Cell::new(0) };
    /// The change of [`counted`] that the innermost [`Working`] span holds back.
    static HELD_BACK: Cell<Option<i64>> = const { Cell::new(None) };
}

#[inline]
fn slot() -> usize {
    // A thread that is being torn down has no slot of its own any more: it uses the shared one.
    MINE.try_with(|mine| {
        let index = mine.get();
        if index != usize::MAX {
            return index;
        }
        let index = NEXT.fetch_add(1, Ordering::Relaxed).min(SLOTS - 1);
        mine.set(index);
        index
    })
    .unwrap_or(SLOTS - 1)
}

#[inline(always)]
fn change(counter: impl Fn(&Slot) -> &AtomicI64, delta: i64) {
    if let Some(process) = charged_process() {
        counter(&SIMULATED[process]).fetch_add(delta, Ordering::Relaxed);
        return;
    }
    let index = slot();
    let counter = counter(&COUNTERS[index]);
    if index == SLOTS - 1 {
        counter.fetch_add(delta, Ordering::Relaxed);
    } else {
        // Only this thread writes the slot.
        counter.store(counter.load(Ordering::Relaxed) + delta, Ordering::Relaxed);
    }
}

/// Changes [`counted`], now or at the end of the thread's [`Working`] span.
#[inline(always)]
fn count(delta: i64) {
    match HELD_BACK.load() {
        Some(held) if !is_uncharged() => HELD_BACK.store(Some(held + delta)),
        _ => count_now(delta),
    }
}

#[inline]
fn count_now(delta: i64) {
    if charged_process().is_some() {
        return change(|slot| &slot.counted, delta);
    }

    let index = slot();
    let own = &COUNTERS[index].counted;
    let mut rest = own.load(Ordering::Relaxed) + delta;
    if rest.unsigned_abs() >= STEP.load(Ordering::Relaxed) as u64 || index == SLOTS - 1 {
        TOTAL.fetch_add(std::mem::take(&mut rest), Ordering::Relaxed);
    }
    own.store(rest, Ordering::Relaxed);
}

#[inline(always)]
fn change_used(delta: i64) {
    change(|slot| &slot.used, delta);
    count(delta);
    if !is_uncharged() {
        NET.set(NET.get() + delta);
    }
}

/// Counts `bytes` as in use.
#[inline]
pub fn add(bytes: usize) {
    change_used(bytes as i64);
    if let Some(process) = charged_process() {
        let used = SIMULATED[process].used.load(Ordering::Relaxed);
        SIMULATED_PEAKS[process].fetch_max(used, Ordering::Relaxed);
    }
}

/// The most bytes that a simulated process has ever had in use.
pub fn peak_of(process: ProcessId) -> usize {
    SIMULATED_PEAKS[process].load(Ordering::Relaxed) as usize
}

/// Counts `bytes` as no longer in use.
#[inline]
pub fn sub(bytes: usize) {
    change_used(-(bytes as i64));
}

/// The bytes that the calling thread has allocated, less those that it has freed. Only differences
/// mean something.
#[inline]
pub fn of_thread() -> i64 {
    NET.get()
}

/// The size of the largest block that this thread's command has grown, in bytes. Such a buffer may
/// be copied to grow again, before the command next asks for memory.
#[inline]
pub fn largest_growth() -> usize {
    LARGEST_GROWTH.load()
}

/// Sets [`largest_growth`].
#[inline]
pub fn set_largest_growth(bytes: usize) {
    if !is_uncharged() {
        LARGEST_GROWTH.store(bytes);
    }
}

/// A span of one thread's work, such as a command. Its net allocation is counted when it is dropped.
///
/// Spans nest. The end of an inner one counts only what was allocated inside it.
#[derive(Debug)]
#[must_use = "the span ends when this is dropped"]
pub struct Working {
    outer: Option<i64>,
    /// A span belongs to its thread.
    _thread: PhantomData<*const ()>,
}

impl Working {
    /// Begins a span, in which the thread's allocations do not count against `maxmemory` yet.
    #[inline]
    pub fn begin() -> Self {
        Self { outer: HELD_BACK.swap(Some(0)), _thread: PhantomData }
    }

    /// Transfers `bytes` of this span's net allocation to the enclosing span, if any. That span
    /// will account for them or free them.
    #[inline]
    pub fn transfer_to_parent(&mut self, bytes: i64) {
        if let Some(outer) = &mut self.outer {
            *outer += bytes;
            HELD_BACK.store(HELD_BACK.load().map(|held| held - bytes));
        }
    }
}

impl Drop for Working {
    #[inline]
    fn drop(&mut self) {
        if let Some(held) = HELD_BACK.swap(self.outer).filter(|held| *held != 0) {
            count_now(held);
        }
    }
}

/// The size class of `size`, to which a buffer grows. jemalloc has steps of 16 bytes up to 128, and
/// then four classes per doubling. A buffer that grows takes all of its class, which costs nothing
/// and is still geometric.
#[inline]
pub const fn class(size: usize) -> usize {
    if size <= 128 {
        return size.next_multiple_of(16);
    }
    let step = (size - 1).ilog2() - 2;
    size.next_multiple_of(1 << step)
}

/// Bytes in a page of jemalloc. For Linux on ARM, `.cargo/config.toml` sets them.
const PAGE: usize = match (cfg!(target_arch = "aarch64"), cfg!(target_vendor = "apple")) {
    (true, true) => 16 << 10,
    (true, false) => 64 << 10,
    (false, _) => 4 << 10,
};

/// Bytes that an allocation of `size` occupies. Above eight pages jemalloc rounds to pages, not classes.
#[inline]
pub const fn occupied(size: usize) -> usize {
    if size > 8 * PAGE { size.next_multiple_of(PAGE) } else { class(size) }
}

/// Changes the bytes of a holder. If they are allocated, they leave [`counted`].
#[inline]
pub(crate) fn hold(holder: usize, delta: i64, is_allocated: bool) {
    change(|slot| &slot.held[holder], delta);
    if is_allocated {
        change(|slot| &slot.uncounted, delta);
        count(-delta);
    }
}

/// The bytes that a holder has declared. O(slots).
pub(crate) fn held(holder: usize) -> usize {
    sum(|slot| slot.held[holder].load(Ordering::Relaxed)).max(0) as usize
}

#[inline]
fn sum(of: impl Fn(&Slot) -> i64) -> i64 {
    if let Some(process) = charged_process() {
        return of(&SIMULATED[process]);
    }
    let taken = NEXT.load(Ordering::Relaxed).min(SLOTS - 1);
    COUNTERS[..taken].iter().map(&of).sum::<i64>() + of(&COUNTERS[SLOTS - 1])
}

/// Bytes in use, over all threads. O(slots).
pub fn used() -> usize {
    sum(|slot| slot.used.load(Ordering::Relaxed)).max(0) as usize
}

/// Bytes in use that holders have declared, which eviction cannot free. O(slots).
pub fn uncounted() -> usize {
    sum(|slot| slot.uncounted.load(Ordering::Relaxed)).max(0) as usize
}

/// Bytes in use that count against `maxmemory`. O(slots).
pub fn counted() -> usize {
    let total = if charged_process().is_some() { 0 } else { TOTAL.load(Ordering::Relaxed) };
    (total + sum(|slot| slot.counted.load(Ordering::Relaxed))).max(0) as usize
}

/// Scales the steps to a `maxmemory` of `limit` bytes, or of 0 for none.
pub fn set_limit(limit: usize) {
    let step = if limit == 0 { STEP_MAX } else { (limit / STEPS).min(STEP_MAX) };
    STEP.store(step, Ordering::Relaxed);
}

/// One thread's view of [`counted`], cheap enough for each command.
///
/// The view has all changes of this thread. It may lack two steps of each other thread, for a millisecond.
#[derive(Debug, Default)]
pub struct Gauge {
    /// The time, the total and the thread's slot at the last sum.
    summed_at: (SteadyTime, i64, usize),
    /// The rests of the other threads.
    others: i64,
}

impl Gauge {
    /// Whether more than `limit` bytes count against `maxmemory`.
    #[inline]
    pub fn exceeds(&mut self, limit: usize, now_ms: SteadyTime) -> bool {
        if charged_process().is_some() {
            return counted() > limit;
        }

        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        let total = TOTAL.load(Ordering::Relaxed);
        if total + (SLOTS * STEP_MAX) as i64 <= limit {
            return false;
        }

        let index = slot();
        let own = COUNTERS[index].counted.load(Ordering::Relaxed);
        if self.summed_at != (now_ms, total, index) {
            self.summed_at = (now_ms, total, index);
            self.others = sum(|slot| slot.counted.load(Ordering::Relaxed)) - own;
        }
        total + own + self.others > limit
    }
}

/// Samples the current memory use for [`peak`], and returns it in bytes.
pub fn note_peak() -> usize {
    let now = used();
    PEAK.get().fetch_max(now as i64, Ordering::Relaxed);
    now
}

/// The highest memory use sampled so far, in bytes.
pub fn peak() -> usize {
    PEAK.get().load(Ordering::Relaxed).max(0) as usize
}

/// Resets the peak (CONFIG RESETSTAT).
pub fn reset_peak() {
    PEAK.get().store(used() as i64, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_classes_are_those_of_jemalloc() {
        for (size, expected) in [
            (1, 16),
            (16, 16),
            (17, 32),
            (128, 128),
            (129, 160),
            (160, 160),
            (161, 192),
            (1024, 1024),
            (1025, 1280),
            (20_000, 20_480),
        ] {
            assert_eq!(class(size), expected, "{size}");
        }
    }

    #[test]
    fn the_sum_follows_adds_and_subs_of_several_threads() {
        let before = used();
        add(1 << 30);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..1000 {
                        add(64);
                    }
                    sub(32_000);
                });
            }
        });
        assert_eq!(used(), before + (1 << 30) + 4 * 32_000);
        assert!(note_peak() <= peak());
        sub((1 << 30) + 4 * 32_000);
        assert_eq!(used(), before);
        // Other tests must not change the counters meanwhile, so this is no test of its own.
        only_memory_that_outlives_a_span_is_counted();
        a_gauge_lags_by_at_most_two_steps_and_one_millisecond();
    }

    fn a_gauge_lags_by_at_most_two_steps_and_one_millisecond() {
        let (sender, receiver) = std::sync::mpsc::sync_channel(0);
        let other = ochre_os::thread::spawn("other", move || receiver.iter().for_each(change_used))
            .unwrap();
        let mut rng = crate::rng::Rng::new(1);
        let mut random_delta = || rng.below(STEP_MAX as u64) as i64 - STEP_MAX as i64 / 2;
        let mut gauge = Gauge::default();
        add(1 << 30);

        for step in 0..400 {
            change_used(random_delta());
            sender.send(random_delta()).unwrap();
            // The other thread takes this only after it has counted the first.
            sender.send(0).unwrap();

            let error = if step % 20 == 0 { 0 } else { 2 * STEP_MAX };
            assert!(gauge.exceeds(counted() - error - 1, SteadyTime::from_millis(step / 20)));
            assert!(!gauge.exceeds(counted() + error, SteadyTime::from_millis(step / 20)));
        }
        drop(sender);
        other.join().unwrap();
    }

    fn only_memory_that_outlives_a_span_is_counted() {
        let before = counted();
        let outer = Working::begin();
        add(1000);
        let mut inner = Working::begin();
        add(500 + 30 + 7);
        assert_eq!(counted(), before);
        sub(500);
        inner.transfer_to_parent(30);
        drop(inner);
        assert_eq!(counted(), before + 7);
        let declared = crate::ledger::Held::<crate::ledger::holder::Server>::new(1030);
        drop(outer);
        assert_eq!(counted(), before + 7);
        drop(declared);
        assert_eq!(counted(), before + 1037);
        sub(1037);
    }
}
