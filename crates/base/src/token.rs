//! The token of the command that runs on this thread: its memory budget, its deadline, and the
//! reasons for which it may be stopped.
//!
//! The token belongs to the thread, as the allocator's count does. So code at any depth can ask it,
//! and needs no parameter for that.
//!
//! - **A read** runs inside [`stoppable`]. Once it has a reason to stop, its loops may end early
//!   ([`should_continue`]), and `stoppable` discards the incomplete result.
//! - **A write** is stopped only by its budget, and only where it asks ([`check`], [`reserve`]). It
//!   must ask before its first change. `should_continue` is always true for it.
//!
//! The budget limits the thread's net allocation since [`Budget::begin`]. Its memory comes from the
//! [`ledger`]. The command's [`Phase`] decides what happens when either runs out.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use crate::clock::Ticks;
use crate::ledger::holder::Priority;
use crate::ledger::{self, Denial, Loan, Request, Room};
use crate::local_cell::LocalCell;
use crate::memory;

/// Steps between two polls of the [`Watch`]. A step is work of some ten nanoseconds.
const STEPS: usize = 8192;
/// Bytes of work that count as one step.
pub const STEP_BYTES: usize = 64;

/// The reason why a command ends early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The command needs more memory than its budget has.
    Budget,
    /// The command needs data that cannot be built within `maxmemory`.
    MaxMemory,
    /// The command needs a cold value, and the disk does not answer.
    Disk,
    /// The command's [`Deadline`] has passed.
    Deadline,
    /// The command's client or script was killed, or the client has disconnected.
    Abandoned,
    /// The server shuts down.
    Shutdown,
}

/// Decides whether a running read must stop. Called under shard locks, so it may take only leaf
/// locks.
pub trait Watch: std::fmt::Debug + Send + Sync {
    /// A reading of the monotonic clock.
    fn now_ns(&self) -> Ticks;

    /// The reason to stop a read that has run for about `elapsed_ns`, if there is one.
    fn poll(&self, elapsed_ns: u64) -> Option<Stop>;
}

/// The progress of a command, script or transaction. A later phase has a stronger claim to memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The command has had no effect. Another one may preempt it, and the engine then runs it again.
    Restartable,
    /// The command has changed no data, but cannot be repeated.
    Running,
    /// The command has changed data. Its limit no longer applies; only the end of all memory stops it.
    Written,
    /// The command comes from the primary or a file. It has no limit, and even its reads have the claim of a write.
    Unlimited,
}

#[derive(Debug, Clone, Copy)]
struct Account {
    /// The thread's net allocated bytes when the budget began.
    base: i64,
    limit: usize,
    /// The bytes that the ledger lets the command hold.
    granted: usize,
    /// Further bytes of the loan, which are for later commands of the transaction: see [`set_aside`].
    set_aside: usize,
    loan: Option<Loan>,
    phase: Phase,
    /// The answer to the latest request that was not granted.
    denial: Option<Denial>,
}

const UNLIMITED: Account = Account {
    base: 0,
    limit: usize::MAX,
    granted: usize::MAX,
    set_aside: 0,
    loan: None,
    phase: Phase::Unlimited,
    denial: None,
};

thread_local! {
    static ACCOUNT: Cell<Account> = const { Cell::new(UNLIMITED) };
    /// In a debug build, the most bytes that the command has had beyond its grant and the reserve.
    static OVERDRAWN: Cell<usize> = const { Cell::new(0) };
    /// In a debug build, the bytes that the command has taken for other holders.
    static TAKEN: Cell<usize> = const { Cell::new(0) };
    /// The bytes that the command would have held with its latest request to the ledger.
    static LACKED: Cell<usize> = const { Cell::new(0) };
    static IS_STOPPABLE: Cell<bool> = const { Cell::new(false) };
    /// The reason for which the read has stopped. Only set inside [`stoppable`].
    static STOPPED: Cell<Option<Stop>> = const { Cell::new(None) };
    static STEPS_LEFT: Cell<usize> = const { Cell::new(STEPS) };
    static DEADLINE_NS: Cell<Ticks> = const { Cell::new(Ticks::MAX) };
    static WATCH: RefCell<Option<Arc<dyn Watch>>> = const { RefCell::new(None) };
    /// The time at which the command first polled its `Watch`.
    static FIRST_POLL_NS: Cell<Option<Ticks>> = const { Cell::new(None) };
}

#[inline]
fn update<R>(change: impl FnOnce(&mut Account) -> R) -> R {
    let mut account = ACCOUNT.load();
    let result = change(&mut account);
    ACCOUNT.store(account);
    result
}

/// The memory budget of one command, script or transaction. Dropping it restores the previous
/// budget.
#[derive(Debug)]
#[must_use = "the budget ends when this is dropped"]
pub struct Budget(Account);

impl Budget {
    /// Begins a budget of `limit` bytes, in the phase [`Phase::Running`].
    #[inline]
    pub fn begin(limit: usize) -> Self {
        memory::set_largest_growth(0);
        if cfg!(debug_assertions) {
            TAKEN.store(0);
        }
        Self(ACCOUNT.swap(Account {
            base: memory::of_thread(),
            limit,
            granted: ledger::step(),
            phase: Phase::Running,
            ..UNLIMITED
        }))
    }

    /// Begins the budget of a command from the primary or a file. Only the end of all memory stops it.
    #[inline]
    pub fn of_replay() -> Self {
        memory::set_largest_growth(0);
        let base = memory::of_thread();
        let granted = ledger::step();
        Self(ACCOUNT.swap(Account { base, granted, ..UNLIMITED }))
    }

    /// Begins a budget that never runs out.
    #[inline]
    pub fn unlimited() -> Self {
        Self(ACCOUNT.swap(Account { base: memory::of_thread(), ..UNLIMITED }))
    }
}

impl Drop for Budget {
    #[inline]
    fn drop(&mut self) {
        if let Some(loan) = ACCOUNT.swap(self.0).loan {
            loan.repay();
        }
    }
}

/// A lower limit for a part of a command. Dropping it restores the previous limit.
#[derive(Debug)]
#[must_use = "the limit ends when this is dropped"]
pub struct Narrowed(usize);

impl Narrowed {
    /// Lowers the present budget to `limit` bytes. The memory that is spent stays spent.
    #[inline]
    pub fn to(limit: usize) -> Self {
        let old = ACCOUNT.load().limit;
        set_limit(old.min(limit));
        Self(old)
    }
}

impl Drop for Narrowed {
    #[inline]
    fn drop(&mut self) {
        set_limit(self.0);
    }
}

#[inline]
fn set_limit(limit: usize) {
    update(|account| account.limit = limit);
}

/// The phase of the running command.
#[inline]
pub fn phase() -> Phase {
    ACCOUNT.load().phase
}

/// Lets others preempt a command that has just begun. The caller must ask [`must_restart`] later.
#[inline]
pub fn allow_restart() {
    if phase() == Phase::Running {
        update(|account| account.phase = Phase::Restartable);
    }
}

/// Moves the command to `phase`, unless it is in a later one.
#[inline]
pub fn advance(phase: Phase) {
    update(|account| account.phase = account.phase.max(phase));
}

/// Whether another command has preempted this one, so that it must end without effect and run again.
#[inline]
pub fn must_restart() -> bool {
    let account = ACCOUNT.load();
    account.denial == Some(Denial::Preempted) && account.phase == Phase::Restartable
}

/// Like [`must_restart`], but first asks the ledger whether another command waits for this one's memory.
pub fn poll_preemption() -> bool {
    if phase() == Phase::Restartable && ACCOUNT.load().loan.is_some_and(Loan::is_preempted) {
        update(|account| account.denial = Some(Denial::Preempted));
    }
    must_restart()
}

/// Whether a request for memory has failed since [`forget_denial`].
#[inline]
pub fn was_denied() -> bool {
    ACCOUNT.load().denial.is_some()
}

/// The bytes that a command is known to need, after [`was_denied`].
pub fn lacked() -> usize {
    LACKED.load()
}

/// Records that the caller's own limit has refused memory.
pub fn note_denial() {
    update(|account| account.denial = account.denial.or(Some(Denial::Exhausted)));
}

/// Resets [`was_denied`] before the next command of a script or transaction. A preemption stays.
#[inline]
pub fn forget_denial() {
    if was_denied() && !must_restart() {
        update(|account| account.denial = None);
    }
}

/// Shows the commands that wait for this one's memory that it still runs, so that they go on waiting.
#[inline]
pub fn show_life() {
    if let Some(loan) = ACCOUNT.load().loan {
        loan.show_life();
    }
}

/// Makes the `room` that was taken for a command its loan, of which nothing is granted until [`draw`].
/// So no reply can use up what a later write of the same transaction needs.
#[cold]
pub fn set_aside(_room: &Room, bytes: usize) {
    if phase() != Phase::Unlimited && bytes > ledger::step() {
        let loan = ACCOUNT.load().loan.unwrap_or_else(Loan::begin);
        update(|account| *account = Account { loan: Some(loan), set_aside: bytes, ..*account });
    }
}

/// Grants up to `bytes` of what [`set_aside`] has kept.
#[inline]
pub fn draw(bytes: impl FnOnce() -> usize) {
    if ACCOUNT.load().set_aside > 0 {
        let bytes = bytes();
        update(|account| {
            let bytes = bytes.min(account.set_aside);
            account.set_aside -= bytes;
            account.granted += bytes;
        });
        show_life();
    }
}

/// Notes in a debug build whether the command has allocated more than the whole reserve without asking.
#[inline]
pub(crate) fn audit() {
    // The link or the loader has taken the room for a replayed command's arguments.
    if cfg!(debug_assertions) && phase() != Phase::Unlimited {
        let reserve = Priority::Low as usize * ledger::step();
        let allowed = ACCOUNT.load().granted.saturating_add(reserve).saturating_add(TAKEN.load());
        OVERDRAWN.store(OVERDRAWN.load().max(spent().saturating_sub(allowed)));
    }
}

/// Lets [`audit`] allow for room that this thread has taken from the ledger itself.
pub(crate) fn note_taken(bytes: usize) {
    if cfg!(debug_assertions) {
        TAKEN.store(TAKEN.load().saturating_add(bytes));
    }
}

/// The bytes beyond the reserve that commands have allocated without asking, since the last call. Only a debug
/// build counts them.
pub fn take_overdraft() -> usize {
    audit();
    OVERDRAWN.take()
}

/// The bytes that the command has allocated so far, and not freed.
#[inline]
pub fn spent() -> usize {
    (memory::of_thread() - ACCOUNT.load().base).max(0) as usize
}

/// Runs `work`, whose memory has a small fixed size and outlives the command, outside the budget.
pub fn exempt<R>(work: impl FnOnce() -> R) -> R {
    let before = memory::of_thread();
    let result = work();
    update(|account| account.base += memory::of_thread() - before);
    result
}

/// Fails unless the budget has room for `bytes` more.
#[inline]
pub fn reserve(bytes: usize) -> Result<(), Stop> {
    if has_room(bytes) { Ok(()) } else { Err(stop(Stop::Budget)) }
}

/// Whether the budget has room for `bytes` more. A refusal does not stop the command.
#[inline]
pub fn has_room(bytes: usize) -> bool {
    let Account { granted, limit, .. } = ACCOUNT.load();
    spent().saturating_add(bytes) <= granted.min(limit) || grant(bytes, phase(), limit)
}

/// Like [`has_room`], but without the command's limit. For a caller that enforces a limit of its own.
#[inline]
pub fn is_covered(bytes: usize) -> bool {
    is_granted(bytes) || grant(bytes, phase(), usize::MAX)
}

/// Like [`has_room`], for a command that may be in the middle of a change. Only the end of all memory refuses.
pub fn demand(bytes: usize) -> bool {
    is_granted(bytes) || grant(bytes, Phase::Written, usize::MAX)
}

#[inline]
fn is_granted(bytes: usize) -> bool {
    spent().saturating_add(bytes) <= ACCOUNT.load().granted
}

/// Asks the ledger for `bytes` and one more step, with the claim of `phase`.
#[cold]
fn grant(bytes: usize, phase: Phase, limit: usize) -> bool {
    let held = spent();
    let needed = held.saturating_add(bytes);
    let has_written = phase >= Phase::Written;
    // A read that has stopped may still walk through its elements, and each refusal costs a measurement.
    if STOPPED.load() == Some(Stop::Budget) || (!has_written && must_restart()) {
        return false;
    }

    let mut account = ACCOUNT.load();
    let result = if needed > limit && !has_written {
        Err(Denial::Exhausted)
    } else if needed <= account.granted {
        return true;
    } else {
        let next_copy = memory::largest_growth().min(held);
        let is_write = account.phase == Phase::Unlimited || (has_written && !IS_STOPPABLE.load());
        let wanted = bytes.saturating_add(ledger::step() + next_copy + account.set_aside);
        LACKED.store(held.saturating_add(wanted));
        account.loan.get_or_insert_with(Loan::begin).extend(Request {
            held,
            wanted,
            is_restartable: phase == Phase::Restartable,
            priority: if is_write { Priority::High } else { Priority::Low },
        })
    };

    match result {
        Ok(()) => account.granted = needed.saturating_add(ledger::step()),
        Err(_) if account.phase == Phase::Unlimited && ledger::has_swap() => {
            account.granted = usize::MAX;
        }
        Err(denial) => account.denial = Some(denial),
    }
    ACCOUNT.store(account);
    result.is_ok() || account.granted == usize::MAX
}

/// Counts one step of work. Fails if the command must stop.
#[inline]
pub fn check() -> Result<(), Stop> {
    spend(1)
}

/// Counts `steps` of work. Fails if the command must stop.
#[inline]
pub fn spend(steps: usize) -> Result<(), Stop> {
    if let Some(reason) = STOPPED.load() {
        return Err(reason);
    }
    reserve(0)?;
    match STEPS_LEFT.load().checked_sub(steps) {
        Some(left) => {
            STEPS_LEFT.store(left);
            Ok(())
        }
        None => poll(),
    }
}

/// Counts `steps` of work. Returns false if a read has stopped, so that its result will be discarded.
#[inline]
pub fn should_continue(steps: usize) -> bool {
    !IS_STOPPABLE.load() || spend(steps).is_ok()
}

/// Whether the running code is inside [`stoppable`].
#[inline]
pub fn is_stoppable() -> bool {
    IS_STOPPABLE.load()
}

/// Checks the deadline and polls the `Watch` immediately, such as before a long step. Fails if the
/// command must stop.
#[cold]
pub fn poll() -> Result<(), Stop> {
    STEPS_LEFT.store(STEPS);
    show_life();
    if !IS_STOPPABLE.load() {
        return Ok(());
    }
    if poll_preemption() {
        return Err(stop(Stop::Budget));
    }

    let reason = WATCH.with_borrow(|watch| {
        let watch = watch.as_ref()?;
        let now_ns = watch.now_ns();
        let first_ns = FIRST_POLL_NS.load().unwrap_or(now_ns);
        FIRST_POLL_NS.store(Some(first_ns));
        let elapsed_ns = now_ns - first_ns;
        watch.poll(elapsed_ns).or((now_ns > DEADLINE_NS.load()).then_some(Stop::Deadline))
    });
    STOPPED.load().or(reason).map_or(Ok(()), |reason| Err(stop(reason)))
}

/// Stops the running read, unless it has stopped already. Returns the first reason.
#[cold]
pub fn stop(reason: Stop) -> Stop {
    let reason = STOPPED.load().unwrap_or(reason);
    if IS_STOPPABLE.load() {
        STOPPED.store(Some(reason));
    }
    reason
}

/// Runs work that changes nothing, and so may end at any point. Fails if it was stopped.
#[inline]
pub fn stoppable<R>(read: impl FnOnce() -> R) -> Result<R, Stop> {
    let _read = Read { is_nested: IS_STOPPABLE.swap(true) };
    let result = read();
    STOPPED.load().map_or(Ok(result), Err)
}

/// Ends a stoppable read, also when an error of the Lua interpreter unwinds through it.
struct Read {
    is_nested: bool,
}

impl Drop for Read {
    #[inline]
    fn drop(&mut self) {
        // A nested read leaves the reason in place, so that the outer read stops too.
        if !self.is_nested {
            IS_STOPPABLE.store(false);
            STOPPED.store(None);
        }
    }
}

/// Runs side work of a command, such as indexing, with a separate memory budget of the same size.
/// Only that budget can stop the work.
pub fn with_separate_budget<R>(work: impl FnOnce() -> R) -> R {
    let outer = ACCOUNT.load();
    set_limit(outer.limit.saturating_add(spent()));
    advance(Phase::Running);
    let was_stoppable = IS_STOPPABLE.swap(false);
    let stopped = STOPPED.take();

    let result = work();

    update(|account| *account = Account { loan: account.loan, granted: account.granted, ..outer });
    IS_STOPPABLE.store(was_stoppable);
    STOPPED.store(stopped);
    result
}

/// Lets a [`Watch`] stop the reads of this thread, until it is dropped.
#[derive(Debug)]
#[must_use = "the watch ends when this is dropped"]
pub struct Watched(());

impl Watched {
    /// Installs the watch of one command.
    pub fn by(watch: Arc<dyn Watch>) -> Self {
        FIRST_POLL_NS.store(None);
        let old = WATCH.replace(Some(watch));
        debug_assert!(old.is_none(), "a command has one watch");
        Self(())
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        WATCH.take();
    }
}

/// A time limit for one phase of a stoppable read. The read may continue after that phase.
#[derive(Debug)]
#[must_use = "the limit ends when this is dropped"]
pub struct Deadline(());

impl Deadline {
    /// Begins a limit of so many milliseconds; 0 for none.
    pub fn after_ms(limit_ms: u64) -> Self {
        let now_ns = WATCH.with_borrow(|watch| Some(watch.as_ref()?.now_ns()));
        if let Some(now_ns) = now_ns.filter(|_| limit_ms > 0) {
            DEADLINE_NS.store(now_ns + limit_ms.saturating_mul(1_000_000));
        }
        Self(())
    }

    /// Ends the limit. Returns whether it has stopped the work, which is then incomplete.
    #[must_use]
    pub fn end(self) -> bool {
        let has_passed = STOPPED.load() == Some(Stop::Deadline);
        if has_passed {
            STOPPED.store(None);
        }
        has_passed
    }
}

impl Drop for Deadline {
    fn drop(&mut self) {
        DEADLINE_NS.store(Ticks::MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Each look takes a millisecond. The client goes after a second.
    #[derive(Debug, Default)]
    struct Clock(AtomicU64);

    impl Watch for Clock {
        fn now_ns(&self) -> Ticks {
            Ticks::from_nanos(self.0.fetch_add(1_000_000, Ordering::Relaxed))
        }

        fn poll(&self, elapsed_ns: u64) -> Option<Stop> {
            (elapsed_ns > 1_000_000_000).then_some(Stop::Abandoned)
        }
    }

    fn work_until_stopped() {
        while should_continue(STEPS) {}
    }

    #[test]
    fn a_read_stays_stopped_and_a_write_only_gets_an_error() {
        let _budget = Budget::begin(1000);
        assert_eq!(reserve(1001), Err(Stop::Budget));
        assert_eq!(reserve(1000), Ok(()));
        assert!(should_continue(1));
        let read = stoppable(|| {
            assert!(!has_room(1001) && should_continue(1));
            assert_eq!(reserve(1001), Err(Stop::Budget));
            assert!(!should_continue(1));
            assert_eq!(with_separate_budget(check), Ok(()));
            assert!(!should_continue(1));
        });
        assert_eq!(read, Err(Stop::Budget));
        assert_eq!(stoppable(|| 7), Ok(7));
    }

    #[test]
    fn a_read_that_was_refused_asks_the_ledger_no_more() {
        let _budget = Budget::begin(usize::MAX);
        let read = stoppable(|| {
            stop(Stop::Budget);
            assert!(!has_room(2 * ledger::step()));
        });
        assert_eq!(read, Err(Stop::Budget));
        assert!(has_room(2 * ledger::step()));
    }

    #[test]
    fn the_limit_ends_with_the_first_write() {
        let _budget = Budget::begin(1000);
        assert!(demand(2000) && !has_room(2000) && was_denied());

        forget_denial();
        advance(Phase::Written);
        assert!(has_room(2000) && !was_denied());
    }

    #[test]
    fn the_full_budget_applies_again_after_a_narrowed_one() {
        let _budget = Budget::begin(1000);
        let narrow = Narrowed::to(10);
        assert!(!has_room(11));
        drop(narrow);
        assert!(has_room(1000));
    }

    #[test]
    fn a_read_continues_after_its_deadline_until_its_client_disconnects() {
        let _watched = Watched::by(Arc::new(Clock::default()));
        let read = stoppable(|| {
            let deadline = Deadline::after_ms(5);
            work_until_stopped();
            assert!(deadline.end());
            assert!(should_continue(1));
            work_until_stopped();
        });
        assert_eq!(read, Err(Stop::Abandoned));
        assert_eq!(spend(10 * STEPS), Ok(()), "a write does not ask the watch");
    }
}
