//! The figures of the ledger that any thread may read or refresh without a lock.
//!
//! The allocator calls [`note_growth`], perhaps under any lock of the server. So nothing here may take one.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize};

use ochre_os::simulation::{PROCESSES_MAX, charged_process, is_uncharged};

use super::holder::{Priority, ROWS, Relief};
use super::ladder::{Balance, Pressure};
use crate::local_cell::LocalCell;
use crate::memory;
use crate::padded::CachePadded;

/// Bounds of a step, in bytes.
const STEP_MIN: usize = 256 << 10;
const STEP_MAX: usize = 16 << 20;
/// The kernel is asked again before the threads have allocated such a part of the free memory.
const UNMEASURED_SHARE: usize = 8;

/// The operating system and the allocator, as the ledger needs them.
pub trait Kernel: Sync {
    /// Reads the limits of the process, which is slow.
    fn limits(&self) -> Limits;

    /// The bytes that the process can still allocate below the `ceiling` of its [`Limits`]. The allocator
    /// calls it, so it must take no lock.
    fn room(&self, ceiling: usize) -> usize;

    /// Returns the allocator's free pages to the system. It must take no lock of the server.
    fn purge(&self);
}

/// The limits of the process, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The size of the container or the machine.
    pub size: usize,
    /// The part of it that other processes and the kernel leave.
    pub ceiling: usize,
}

/// The figures that commands read. They rarely change.
pub(super) struct Published {
    pub(super) step: AtomicUsize,
    pressure: AtomicU8,
    /// Running commands compete for memory.
    pub(super) is_contended: AtomicBool,
    /// The bytes of the holders for which keys are evicted.
    pub(super) evicting: AtomicI64,
    /// See [`super::books::Books::data_max`].
    pub(super) data_max: AtomicUsize,
}

pub(super) struct Sheet {
    pub(super) published: CachePadded<Published>,
    pub(super) size: AtomicUsize,
    ceiling: AtomicUsize,
    /// The level that [`memory::used`] may reach.
    capacity: AtomicUsize,
    promised: AtomicUsize,
    /// The bytes that threads have allocated since the last measurement, whatever they have freed.
    unmeasured: AtomicUsize,
    /// The monotonic time of the last thorough measurement, in microseconds.
    pub(super) measured_us: AtomicU64,
    /// The monotonic time until which [`super::awaits_pages`], in microseconds.
    pub(super) hurried_until_us: AtomicU64,
    pub(super) is_claimed: AtomicBool,
    pub(super) overdue: AtomicUsize,
}

static REAL: Sheet = Sheet::new();
static SIMULATED: [Sheet; SIMULATED_MAX] = [const { Sheet::new() }; SIMULATED_MAX];
/// Only a build with debug assertions can simulate, so no other one carries those sheets.
const SIMULATED_MAX: usize = if cfg!(debug_assertions) { PROCESSES_MAX } else { 1 };
pub(super) static KERNEL: OnceLock<&'static dyn Kernel> = OnceLock::new();

thread_local! {
    /// The bytes that this thread may allocate before it looks at the balance.
    static UNTIL_LOOK: Cell<usize> = const { Cell::new(0) };
    /// The bytes that are promised to this thread, and its net allocation at which they are used up.
    static PROMISE: Cell<(usize, i64)> = const { Cell::new((0, 0)) };
}

/// The sheet of the calling process.
#[inline(always)]
pub(super) fn sheet() -> &'static Sheet {
    charged_process().map_or(&REAL, |process| &SIMULATED[process])
}

/// Counts `bytes` that the thread is about to allocate, or that a holder has gained.
///
/// A thread that frees as much as it allocates needs no memory by the count. But the allocator may be unable
/// to reuse those pages, and no task could purge them in time. So each thread looks after each step.
#[inline]
pub fn note_growth(bytes: usize) {
    // The simulated kernel's allocations depend on addresses, so they must not move a thread's next look.
    if is_uncharged() {
        return;
    }
    match UNTIL_LOOK.load().checked_sub(bytes) {
        Some(left) => UNTIL_LOOK.store(left),
        None => look(bytes),
    }
}

#[cold]
#[inline(never)]
fn look(bytes: usize) {
    // A measurement allocates too.
    UNTIL_LOOK.store(usize::MAX);
    crate::token::audit();

    let sheet = sheet();
    let step = sheet.published.step.load(Relaxed);
    sheet.set_promise(promise());
    let grown = bytes.saturating_add(step);
    let unmeasured = sheet.unmeasured.fetch_add(grown, Relaxed).saturating_add(grown);

    let balance = sheet.balance();
    if balance.lack(unmeasured.saturating_mul(UNMEASURED_SHARE), 0) > 0
        || balance.pressure() != sheet.pressure()
    {
        sheet.measure(bytes);
    }
    UNTIL_LOOK.store(step);
}

/// The bytes that are promised to this thread, and that it has not allocated yet.
pub(super) fn promise() -> usize {
    let (bytes, end) = PROMISE.load();
    bytes.min((end - memory::of_thread()).max(0) as usize)
}

impl Sheet {
    const fn new() -> Self {
        Self {
            published: CachePadded(Published {
                step: AtomicUsize::new(STEP_MAX),
                pressure: AtomicU8::new(Pressure::Normal as u8),
                is_contended: AtomicBool::new(false),
                evicting: AtomicI64::new(0),
                data_max: AtomicUsize::new(usize::MAX),
            }),
            size: AtomicUsize::new(usize::MAX),
            ceiling: AtomicUsize::new(usize::MAX),
            capacity: AtomicUsize::new(usize::MAX),
            promised: AtomicUsize::new(0),
            unmeasured: AtomicUsize::new(0),
            measured_us: AtomicU64::new(0),
            hurried_until_us: AtomicU64::new(0),
            is_claimed: AtomicBool::new(false),
            overdue: AtomicUsize::new(0),
        }
    }

    #[inline]
    pub(super) fn pressure(&self) -> Pressure {
        Pressure::ALL[usize::from(self.published.pressure.load(Relaxed)) % Pressure::ALL.len()]
    }

    /// Replaces the promise to this thread. The thread uses it up as it allocates.
    pub(super) fn set_promise(&self, bytes: usize) {
        let end = memory::of_thread().saturating_add_unsigned(bytes as u64);
        let (old, _) = PROMISE.swap((bytes, end));
        if bytes != old {
            self.promised.fetch_add(bytes.wrapping_sub(old), SeqCst);
        }
    }

    /// The present balance, with the kernel's part as it was last measured. O(threads).
    pub(super) fn balance(&self) -> Balance {
        // A promise shrinks after the allocation. So in this order no byte is missed.
        let promised = self.promised.load(SeqCst);
        let used = memory::used();
        let data = memory::counted();
        let capacity = self.capacity.load(Relaxed);
        let held = |relief| {
            let rows = (0..ROWS.len()).filter(|index| ROWS[*index].relief == relief);
            rows.map(memory::held).sum::<usize>()
        };

        let (returning, droppable) = (held(Relief::Itself), held(Relief::Drop));
        Balance {
            step: self.published.step.load(Relaxed),
            free: capacity.min(i64::MAX as usize / 2) as i64 - used.saturating_add(promised) as i64,
            promised,
            data,
            commands: used.saturating_sub(data + memory::uncounted()),
            overhead: self.ceiling.load(Relaxed).saturating_sub(capacity),
            buffers: returning + droppable + held(Relief::StopReading),
            returning,
            droppable,
            is_claimed: self.is_claimed.load(Relaxed),
            overdue: self.overdue.load(Relaxed),
        }
    }

    /// Publishes the pressure of the present balance.
    pub(super) fn review(&self) -> Balance {
        let balance = self.balance();
        if balance.pressure() != self.pressure() {
            self.published.pressure.store(balance.pressure() as u8, Relaxed);
        }
        balance
    }

    /// Asks the kernel for the limits. Unlike [`Sheet::measure`], it may take a lock.
    pub(super) fn read_limits(&self) {
        let Some(kernel) = KERNEL.get() else { return };
        let Limits { size, ceiling } = kernel.limits();
        self.ceiling.store(ceiling, Relaxed);
        if self.size.swap(size, Relaxed) != size {
            self.published.step.store((size / 256).clamp(STEP_MIN, STEP_MAX), Relaxed);
        }
    }

    /// Asks the kernel what the process has taken, and publishes the pressure. Free pages are purged if they
    /// would raise the pressure, or keep a request for `wanted` bytes from being granted.
    pub(super) fn measure(&self, wanted: usize) -> Balance {
        let Some(kernel) = KERNEL.get() else { return self.review() };
        let read = || {
            self.unmeasured.store(0, Relaxed);
            let room = kernel.room(self.ceiling.load(Relaxed));
            self.capacity.store(memory::used().saturating_add(room), Relaxed);
            self.balance()
        };

        // A buffer that has just doubled is only half resident, and the allocator's free pages hide the
        // other half from the kernel. So they are purged that much earlier.
        let balance = read();
        if balance.lack(wanted.saturating_add(wanted / 2), Priority::Low as usize) > 0
            || balance.pressure() > self.pressure()
        {
            kernel.purge();
            read();
        }
        self.review()
    }
}
