//! The memory pool: what the process can still allocate, shared by all running commands.
//!
//! Each command may allocate one [`step`] without asking. For more, it takes a [`Loan`], which grows
//! in steps. Each step measures the process again, so the pool follows the data and the buffers.
//!
//! Redis runs one command at a time, so each command has all free memory. To let the same commands
//! succeed here, the largest loan may take the whole pool, and all others together only a quarter.
//! A request beyond that makes the pool **short** until a loan ends:
//!
//! 1. Further slow commands wait before they take locks ([`is_short`]).
//! 2. A command that has had no effect is **preempted**: it frees its memory, and runs again later.
//! 3. Any other command preempts those, and waits for their memory.
//! 4. A command is refused only if the others cannot free enough.
//!
//! Memory that is not data (see [`memory::counted`]) mostly comes back by itself: replies are sent, the log
//! is written, a snapshot goes on. So a command that would fit without it waits while the pool grows, for
//! at most [`TIMEOUT`]. After a wait in vain, no command waits until that memory has changed.
//!
//! A waiting command may hold a lock that another borrower needs. So a wait ends when the pool has not
//! changed for [`TIMEOUT`], and that command does not wait again. The exception is a command on
//! detached keys that waits for a writer: a writer has all its keys already.
//!
//! Lock: the pool's mutex is a leaf.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{LazyLock, OnceLock};
use std::task::Waker;
use std::time::Duration;

use ochre_os::process::Local;
use ochre_os::sync::{Condvar, Mutex};

use crate::memory;

/// Bounds of a [`step`], in bytes.
const STEP_MIN: usize = 256 << 10;
const STEP_MAX: usize = 16 << 20;
/// Steps that are never lent. Commands without a loan and the connections' buffers need them.
const RESERVED_STEPS: usize = 8;
/// Further steps that are lent only to finish a write.
const WRITE_STEPS: usize = 8;
/// The largest buffer of a connection that may take its memory from the reserve.
const SMALL_BUFFER: usize = 64 << 10;
/// The longest wait for a pool that does not change.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// The time without growth of the pool after which buffers are not expected to come back.
const STALL: Duration = Duration::from_millis(250);
/// The time between two measurements in a wait for buffers. The allocator wakes no waiting command.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns the bytes that the process can still allocate. If they are fewer than `wanted`, it first
/// returns the allocator's free pages to the system.
pub type Measure = fn(wanted: usize) -> usize;

static MEASURE: OnceLock<Measure> = OnceLock::new();
static MEMORY_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);
static STEP: AtomicUsize = AtomicUsize::new(STEP_MAX);
static IS_SHORT: Local<AtomicBool> = Local::new(AtomicBool::new(false));
/// Bytes of the buffers that threads are allocating right now, which a measurement may miss.
static ARRIVING_BUFFERS: Local<AtomicUsize> = Local::new(AtomicUsize::new(0));
static POOL: Local<LazyLock<Pool>> = Local::new(LazyLock::new(Pool::default));

thread_local! {
    /// Bytes that [`note_allocation`] has counted since its last measurement.
    static UNMEASURED: Cell<usize> = const { Cell::new(0) };
    /// Bytes that [`allocate_buffer`] has granted since its last measurement.
    static UNMEASURED_BUFFERS: Cell<usize> = const { Cell::new(0) };
}

/// Sets up the pool of a process that may use `memory_max` bytes. Until then it has no limit. Call it
/// again when that number changes.
pub fn configure(memory_max: usize, measure: Measure) {
    MEMORY_MAX.store(memory_max, Relaxed);
    STEP.store((memory_max / 256).clamp(STEP_MIN, STEP_MAX), Relaxed);
    MEASURE.get_or_init(|| measure);
}

/// Bytes that the process may use.
pub fn memory_max() -> usize {
    MEMORY_MAX.load(Relaxed)
}

/// Bytes that a command may allocate between two measurements.
#[inline]
pub fn step() -> usize {
    STEP.load(Relaxed)
}

fn measure(wanted: usize) -> usize {
    MEASURE.get().map_or(usize::MAX, |measure| measure(wanted))
}

/// Announces an allocation, so that free pages are returned in time. A command that frees as much as
/// it allocates takes no loan, but the allocator may be unable to reuse those pages.
#[inline]
pub fn note_allocation(bytes: usize) {
    UNMEASURED.set(UNMEASURED.get().saturating_add(bytes));
    if UNMEASURED.get() > step() {
        UNMEASURED.set(0);
        measure(bytes.saturating_add((RESERVED_STEPS + WRITE_STEPS) * step()));
    }
}

/// Whether the data has left so little memory that background work must not add to it.
pub fn is_nearly_empty() -> bool {
    let reserved = (RESERVED_STEPS + WRITE_STEPS) * step();
    // A measurement costs system calls, and running commands will return their memory.
    memory::counted() > reserved
        && POOL.get().state.lock().borrowers.is_empty()
        && measure(reserved) < reserved
}

/// The bytes that are left for the buffers of connections: the pool, less what commands were promised.
/// If they are fewer than `wanted`, the allocator's free pages are returned first.
pub fn spare(wanted: usize) -> usize {
    let state = POOL.get().state.lock();
    let promised = state.borrowers.iter().map(|it| it.request.wanted);
    let kept = promised.fold(RESERVED_STEPS * step(), usize::saturating_add);
    measure(wanted.saturating_add(kept)).saturating_sub(kept)
}

/// Calls `allocate` if there is room for a connection's buffer of `bytes`, and returns whether there is.
/// A thread measures once for each step that it grants, however many connections share that step.
///
/// `allocate` should make the pages resident, because otherwise the same room is granted again.
#[inline]
pub fn allocate_buffer(bytes: usize, allocate: impl FnOnce()) -> bool {
    if bytes == 0 {
        return true;
    }
    let granted = UNMEASURED_BUFFERS.get().saturating_add(bytes);
    if granted <= step() {
        UNMEASURED_BUFFERS.set(granted);
        allocate();
        return true;
    }

    let with_others = ARRIVING_BUFFERS.get().fetch_add(bytes, SeqCst).saturating_add(bytes);
    // Ordinary commands must not starve behind clients that are closed only at a deficit.
    let has_room =
        if bytes <= SMALL_BUFFER { deficit() == 0 } else { with_others <= spare(with_others) };
    if has_room {
        UNMEASURED_BUFFERS.set(0);
        allocate();
    }
    ARRIVING_BUFFERS.get().fetch_sub(bytes, SeqCst);
    has_room
}

/// The bytes that must be freed at once, because half of the reserve is gone too. Usually 0.
pub fn deficit() -> usize {
    let least = RESERVED_STEPS / 2 * step();
    least.saturating_sub(measure(least))
}

/// Whether running commands compete for memory, so that no further slow command should start.
#[inline]
pub fn is_short() -> bool {
    IS_SHORT.get().load(Relaxed)
}

/// Calls `waker` when the pool is no longer short. Returns false if that is so already.
pub fn wake_after_shortage(waker: Waker) -> bool {
    let mut state = POOL.get().state.lock();
    let is_short = is_short();
    if is_short && !state.wakers.iter().any(|other| other.will_wake(&waker)) {
        state.wakers.push(waker);
    }
    is_short
}

/// The reason why a command does not get its memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    /// The command would not fit alone either.
    Exhausted,
    /// Other commands need the memory. The command must run again after the shortage.
    Preempted,
}

/// A command's request for more memory.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Request {
    /// Bytes that the command has allocated.
    pub(crate) held: usize,
    /// Bytes that it may allocate before its next request.
    pub(crate) wanted: usize,
    /// The command has had no effect, and can run again.
    pub(crate) is_restartable: bool,
    /// The command has changed data.
    pub(crate) has_written: bool,
    /// The memory is for a reply that can be omitted, or for a read.
    pub(crate) is_optional: bool,
    /// The command holds no shard lock.
    pub(crate) is_detached: bool,
}

impl Request {
    fn total(&self) -> usize {
        self.held.saturating_add(self.wanted)
    }
}

#[derive(Debug, Default)]
struct Pool {
    state: Mutex<State>,
    /// Notified when a loan ends.
    repaid: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The borrowers, oldest first.
    borrowers: Vec<Borrower>,
    /// Number of loans begun, extended or ended. It also gives each loan its ID.
    changes: u64,
    wakers: Vec<Waker>,
    /// The bytes of the buffers for which a command has last waited in vain.
    stalled_buffers: usize,
}

#[derive(Debug)]
struct Borrower {
    loan: Loan,
    /// The latest request. Its `wanted` is 0 unless it was granted.
    request: Request,
    is_preempted: bool,
    has_timed_out: bool,
    /// Set from the command's first wait for buffers on.
    patience: Option<Patience>,
}

/// The progress of a command's waits for buffers. The times are monotonic.
#[derive(Debug, Clone, Copy)]
struct Patience {
    began: Duration,
    /// The fewest bytes that the present request has lacked, and the time at which that was new.
    best: Option<(usize, Duration)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Grant,
    Deny(Denial),
    Wait { may_deadlock: bool },
}

impl State {
    fn begin(&mut self) -> Loan {
        self.changes += 1;
        let loan = Loan(self.changes);
        self.borrowers.push(Borrower {
            loan,
            request: Request::default(),
            is_preempted: false,
            has_timed_out: false,
            patience: None,
        });
        loan
    }

    fn index_of(&self, loan: Loan) -> usize {
        self.borrowers.iter().position(|it| it.loan == loan).expect("a loan is repaid only once")
    }

    fn others(&self, loan: Loan) -> impl Iterator<Item = &Request> + Clone {
        self.borrowers.iter().filter(move |it| it.loan != loan).map(|it| &it.request)
    }

    /// The free bytes that a request needs. Other borrowers may not have used their grants yet.
    fn needed(&self, loan: Loan, request: Request) -> usize {
        request.wanted.saturating_add(self.others(loan).map(|it| it.wanted).sum())
    }

    /// Whether a command that lacks `missing` bytes should wait for some of the bytes of `buffers`.
    fn awaits_buffers(
        &mut self,
        loan: Loan,
        missing: usize,
        buffers: usize,
        now: Duration,
    ) -> bool {
        let promised: usize = self.others(loan).map(|it| it.wanted).sum();
        if missing > buffers.saturating_add(promised)
            || buffers.abs_diff(self.stalled_buffers) < STEP_MIN
        {
            return false;
        }

        let index = self.index_of(loan);
        let patience =
            self.borrowers[index].patience.get_or_insert(Patience { began: now, best: None });
        patience.best.take_if(|(least, _)| missing.saturating_add(STEP_MIN) <= *least);
        let (_, progressed) = *patience.best.get_or_insert((missing, now));

        if now >= progressed + STALL {
            self.stalled_buffers = buffers;
            return false;
        }
        now < patience.began + TIMEOUT
    }

    /// Decides a request when `free` bytes can be lent, and records the result.
    fn decide(&mut self, loan: Loan, request: Request, free: usize) -> Verdict {
        let index = self.index_of(loan);
        self.borrowers[index].request = Request { wanted: 0, ..request };

        let verdict = self.verdict(&self.borrowers[index], request, free);
        match verdict {
            Verdict::Grant => {
                let borrower = &mut self.borrowers[index];
                borrower.request = request;
                borrower.is_preempted = false;
                borrower.patience = borrower.patience.map(|it| Patience { best: None, ..it });
                self.changes += 1;
            }
            Verdict::Deny(denial) => {
                self.borrowers[index].is_preempted = denial == Denial::Preempted;
            }
            Verdict::Wait { .. } => {
                for other in &mut self.borrowers {
                    other.is_preempted = other.loan != loan && other.request.is_restartable;
                }
            }
        }
        verdict
    }

    fn verdict(&self, borrower: &Borrower, request: Request, free: usize) -> Verdict {
        let others = self.others(borrower.loan);
        let lent: usize = others.clone().map(Request::total).sum();
        if request.wanted > free.saturating_add(lent) {
            return Verdict::Deny(Denial::Exhausted);
        }
        if borrower.is_preempted && request.is_restartable {
            return Verdict::Deny(Denial::Preempted);
        }

        // The order is by memory in use, so a large request alone does not overtake the others.
        let largest = self.borrowers.iter().rev().max_by_key(|it| it.request.total());
        let larger = largest.filter(|it| it.loan != borrower.loan).map(|it| it.request);
        let share = free.saturating_add(self.borrowers.iter().map(|it| it.request.held).sum()) / 4;
        let is_within_share = larger
            .is_none_or(|larger| request.total().saturating_add(lent - larger.total()) <= share);

        let fits = self.needed(borrower.loan, request) <= free;
        if fits && (is_within_share || borrower.has_timed_out) {
            return Verdict::Grant;
        }

        let has_priority = larger.is_none() && others.clone().all(|it| it.is_restartable);
        if request.is_restartable && (!has_priority || borrower.has_timed_out) {
            Verdict::Deny(Denial::Preempted)
        } else if borrower.has_timed_out {
            Verdict::Deny(Denial::Exhausted)
        } else {
            let waits_for_writer = larger.is_some_and(|it| it.has_written);
            Verdict::Wait { may_deadlock: !(request.is_detached && waits_for_writer) }
        }
    }
}

/// One command's part of the pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loan(u64);

impl Loan {
    /// Begins an empty loan. [`Loan::repay`] must follow.
    pub(crate) fn begin() -> Self {
        POOL.get().state.lock().begin()
    }

    /// Asks for more memory. May block the thread until other commands have freed theirs.
    pub(crate) fn extend(self, request: Request) -> Result<(), Denial> {
        let steps = if request.is_optional { RESERVED_STEPS + WRITE_STEPS } else { RESERVED_STEPS };
        let reserved = steps * step();
        let pool = POOL.get();
        let mut state = pool.state.lock();

        loop {
            // This comes first, because a buffer that is freed during the measurement must count.
            let buffers = memory::used().saturating_sub(memory::counted() + request.held);

            // A buffer that has just doubled is only half resident, and the allocator's free pages
            // hide the other half from the measurement. So they are returned that much earlier.
            let needed = state.needed(self, request);
            let room = measure(needed.saturating_add(needed / 2).saturating_add(reserved));
            let may_deadlock = match state.decide(self, request, room.saturating_sub(reserved)) {
                Verdict::Grant => return Ok(()),
                Verdict::Deny(Denial::Exhausted) => {
                    let missing = needed.saturating_add(reserved).saturating_sub(room);
                    let now = ochre_os::time::monotonic();
                    if !state.awaits_buffers(self, missing, buffers, now) {
                        return Err(Denial::Exhausted);
                    }

                    IS_SHORT.get().store(true, Relaxed);
                    pool.repaid.wait_for(&mut state, POLL_INTERVAL);
                    continue;
                }
                Verdict::Deny(Denial::Preempted) => {
                    IS_SHORT.get().store(true, Relaxed);
                    return Err(Denial::Preempted);
                }
                Verdict::Wait { may_deadlock } => may_deadlock,
            };

            IS_SHORT.get().store(true, Relaxed);
            let changes = state.changes;
            pool.repaid.wait_for(&mut state, TIMEOUT);

            let index = state.index_of(self);
            state.borrowers[index].has_timed_out = may_deadlock && state.changes == changes;
        }
    }

    /// Whether another command waits for this loan's memory.
    pub(crate) fn is_preempted(self) -> bool {
        is_short() && {
            let state = POOL.get().state.lock();
            state.borrowers[state.index_of(self)].is_preempted
        }
    }

    /// Ends the loan, after the command has freed its memory.
    #[cold]
    pub(crate) fn repay(self) {
        let pool = POOL.get();
        let mut state = pool.state.lock();
        let index = state.index_of(self);
        let borrower = state.borrowers.remove(index);
        state.changes += 1;
        pool.repaid.notify_all();

        // The memory of a preempted command is for the commands that still run.
        if borrower.is_preempted && !state.borrowers.is_empty() {
            return;
        }

        IS_SHORT.get().store(false, Relaxed);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const SIZE: usize = 1000;

    /// A command of the model. It allocates up to `peak`, and writes once it holds `writes_at`.
    struct Command {
        peak: usize,
        writes_at: usize,
        held: usize,
        loan: Option<Loan>,
    }

    /// Runs commands in a random order until all have ended. Panics if one is refused.
    fn run_all(mut commands: Vec<Command>, rng: &mut Rng) {
        let mut state = State::default();
        let mut is_short = false;

        for _ in 0..1_000_000 {
            let used: usize = commands.iter().map(|it| it.held).sum();
            assert!(used <= SIZE);
            let Some(at) = (rng.next_u64() as usize).checked_rem(commands.len()) else { return };
            let command = &mut commands[at];
            if is_short && command.loan.is_none() && !state.borrowers.is_empty() {
                continue;
            }

            let loan = *command.loan.get_or_insert_with(|| state.begin());
            if command.held == command.peak {
                state.borrowers.remove(state.index_of(loan));
                commands.remove(at);
                is_short = false;
                continue;
            }

            let has_written = command.held >= command.writes_at;
            let most = if rng.next_u64().is_multiple_of(10) { SIZE } else { 10 };
            let request = Request {
                held: command.held,
                wanted: (1 + rng.next_u64() as usize % most).min(command.peak - command.held),
                is_restartable: !has_written,
                has_written,
                ..Request::default()
            };
            match state.decide(loan, request, SIZE - used) {
                Verdict::Grant => command.held += request.wanted,
                Verdict::Wait { .. } => is_short = true,
                Verdict::Deny(Denial::Exhausted) => panic!("{request:?} is refused in {state:?}"),
                Verdict::Deny(Denial::Preempted) => {
                    assert!(!has_written);
                    state.borrowers.remove(state.index_of(loan));
                    command.held = 0;
                    command.loan = None;
                    is_short = true;
                }
            }
        }
        panic!("the commands wait for each other: {state:?}");
    }

    #[test]
    fn commands_that_fit_one_at_a_time_all_end() {
        for seed in 0..500 {
            let rng = &mut Rng::new(seed);
            let commands = Vec::from_iter((0..16).map(|_| {
                let writes = rng.next_u64() % 4 < seed % 5;
                // Writers that wait keep up to a quarter of the pool.
                let most = if writes { SIZE * 3 / 4 } else { SIZE };
                let peak = 1 + rng.next_u64() as usize % most;
                let writes_at = if writes { rng.next_u64() as usize % 20 } else { usize::MAX };
                Command { peak, writes_at, held: 0, loan: None }
            }));
            run_all(commands, rng);
        }
    }

    #[test]
    fn a_command_waits_only_for_buffers_that_would_suffice_and_are_shrinking() {
        let mut state = State::default();
        let [first, second] = [state.begin(), state.begin()];
        let mut waits = |loan, missing_mb: usize, buffers_mb: usize, now| {
            state.awaits_buffers(loan, missing_mb << 20, buffers_mb << 20, now)
        };
        assert!(!waits(first, 51, 50, Duration::ZERO));
        assert!(waits(first, 20, 50, Duration::ZERO));
        assert!(waits(first, 19, 49, STALL));
        assert!(!waits(first, 19, 49, 2 * STALL));

        assert!(!waits(second, 19, 49, 2 * STALL), "the stall is known");
        assert!(waits(second, 18, 48, 2 * STALL));
        assert!(!waits(second, 17, 47, 2 * STALL + TIMEOUT), "the progress is too slow");
    }

    #[test]
    fn a_writer_is_refused_only_after_it_has_waited() {
        let mut state = State::default();
        let other = state.begin();
        let loan = state.begin();
        let request = |held, wanted| Request { held, wanted, ..Request::default() };
        assert_eq!(state.decide(other, request(200, 1), 800), Verdict::Grant);

        assert_eq!(
            state.decide(loan, request(700, 200), 100),
            Verdict::Wait { may_deadlock: true }
        );
        state.borrowers[1].has_timed_out = true;
        assert_eq!(state.decide(loan, request(700, 200), 100), Verdict::Deny(Denial::Exhausted));
    }
}
