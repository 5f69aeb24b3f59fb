//! The token of the command that runs on this thread: its memory budget, its deadline, and the
//! reasons for which it may be stopped.
//!
//! The token belongs to the thread, as the allocator's count does. So code at any depth can ask it,
//! and needs no parameter for that.
//!
//! - **A read** runs inside [`stoppable`]. Once it has a reason to stop, its loops may end early
//!   ([`goes_on`]), and `stoppable` discards the incomplete result.
//! - **A write** is stopped only by its budget, and only where it asks ([`check`], [`reserve`]). It
//!   must ask before its first change. `goes_on` is always true for it.
//!
//! The budget limits the thread's net allocation since [`Budget::begin`]. It is granted in steps, and
//! each step asks how much the machine has left. So many commands together cannot exhaust it.
//!
//! Limit: a buffer may double before the next check, so a command can take twice its budget.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, OnceLock};

use crate::memory;

/// Steps between two polls of the [`Watch`]. A step is work of some ten nanoseconds.
const STEPS: usize = 8192;
/// Bytes of work that count as one step.
pub const STEP_BYTES: usize = 64;
/// Bytes that a command may allocate between two checks of the machine's free memory.
const GRANT: usize = 16 << 20;

/// The reason why a command ends early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The command needs more memory than its budget has.
    Budget,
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
    /// A reading of the monotonic clock, in nanoseconds.
    fn now_ns(&self) -> u64;

    /// The reason to stop a read that has run for about `elapsed_ns`, if there is one.
    fn look(&self, elapsed_ns: u64) -> Option<Stop>;
}

#[derive(Debug, Clone, Copy)]
struct Account {
    /// The thread's net allocated bytes when the budget began.
    base: i64,
    limit: usize,
    /// The bytes of `limit` that are known to fit in the machine's free memory.
    granted: usize,
}

static MACHINE_ROOM: OnceLock<fn() -> usize> = OnceLock::new();

thread_local! {
    static ACCOUNT: Cell<Account> =
        const { Cell::new(Account { base: 0, limit: usize::MAX, granted: usize::MAX }) };
    static IS_STOPPABLE: Cell<bool> = const { Cell::new(false) };
    /// The reason for which the read has stopped. Only set inside [`stoppable`].
    static STOPPED: Cell<Option<Stop>> = const { Cell::new(None) };
    static STEPS_LEFT: Cell<usize> = const { Cell::new(STEPS) };
    static DEADLINE_NS: Cell<u64> = const { Cell::new(u64::MAX) };
    static WATCH: RefCell<Option<Arc<dyn Watch>>> = const { RefCell::new(None) };
    /// The time at which the command first polled its `Watch`, in nanoseconds.
    static FIRST_LOOK_NS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Sets the function that returns how many more bytes the process can allocate.
pub fn set_machine_room(room: fn() -> usize) {
    MACHINE_ROOM.get_or_init(|| room);
}

/// The share of the machine's free memory that one command may use, in bytes.
pub fn machine_share() -> usize {
    MACHINE_ROOM.get().map_or(usize::MAX, |room| room() / 2).max(GRANT)
}

/// The memory budget of one command, script or transaction. Dropping it restores the previous
/// budget.
#[derive(Debug)]
#[must_use = "the budget ends when this is dropped"]
pub struct Budget(Account);

impl Budget {
    /// Begins a budget of `limit` bytes. `usize::MAX` never runs out.
    #[inline]
    pub fn begin(limit: usize) -> Self {
        let granted = if limit == usize::MAX { limit } else { limit.min(GRANT) };
        Self(ACCOUNT.replace(Account { base: memory::of_thread(), limit, granted }))
    }

    /// Lowers the present budget to `limit` bytes. The memory that is spent stays spent.
    #[inline]
    pub fn narrow(limit: usize) -> Self {
        let old = ACCOUNT.get();
        ACCOUNT.set(Account {
            limit: old.limit.min(limit),
            granted: old.granted.min(limit),
            ..old
        });
        Self(old)
    }
}

impl Drop for Budget {
    #[inline]
    fn drop(&mut self) {
        ACCOUNT.set(self.0);
    }
}

/// The bytes that the command has allocated so far, and not freed.
#[inline]
pub fn spent() -> usize {
    (memory::of_thread() - ACCOUNT.get().base).max(0) as usize
}

/// Fails unless the budget has room for `bytes` more.
#[inline]
pub fn reserve(bytes: usize) -> Result<(), Stop> {
    if has_room(bytes) { Ok(()) } else { Err(stop(Stop::Budget)) }
}

/// Whether the budget has room for `bytes` more. A refusal does not stop the command.
#[inline]
pub fn has_room(bytes: usize) -> bool {
    let needed = spent().saturating_add(bytes);
    needed <= ACCOUNT.get().granted || grant(needed)
}

#[cold]
fn grant(needed: usize) -> bool {
    let account = ACCOUNT.get();
    if needed > account.limit {
        return false;
    }
    let most = account.limit.min(spent().saturating_add(machine_share()));
    ACCOUNT.set(Account { granted: most.min(needed.saturating_add(GRANT)), ..account });
    needed <= most
}

/// Counts one step of work. Fails if the command must stop.
#[inline]
pub fn check() -> Result<(), Stop> {
    spend(1)
}

/// Counts `steps` of work. Fails if the command must stop.
#[inline]
pub fn spend(steps: usize) -> Result<(), Stop> {
    if let Some(reason) = STOPPED.get() {
        return Err(reason);
    }
    reserve(0)?;
    match STEPS_LEFT.get().checked_sub(steps) {
        Some(left) => {
            STEPS_LEFT.set(left);
            Ok(())
        }
        None => look(),
    }
}

/// Counts `steps` of work. Returns false if a read has stopped, so that its result will be discarded.
#[inline]
pub fn goes_on(steps: usize) -> bool {
    !IS_STOPPABLE.get() || spend(steps).is_ok()
}

/// Whether the running code is inside [`stoppable`].
#[inline]
pub fn is_stoppable() -> bool {
    IS_STOPPABLE.get()
}

/// Checks the deadline and polls the `Watch` immediately, such as before a long step. Fails if the
/// command must stop.
#[cold]
pub fn look() -> Result<(), Stop> {
    STEPS_LEFT.set(STEPS);
    if !IS_STOPPABLE.get() {
        return Ok(());
    }
    let reason = WATCH.with_borrow(|watch| {
        let watch = watch.as_ref()?;
        let now_ns = watch.now_ns();
        let first_ns = FIRST_LOOK_NS.get().unwrap_or(now_ns);
        FIRST_LOOK_NS.set(Some(first_ns));
        let elapsed_ns = now_ns.saturating_sub(first_ns);
        watch.look(elapsed_ns).or((now_ns > DEADLINE_NS.get()).then_some(Stop::Deadline))
    });
    STOPPED.get().or(reason).map_or(Ok(()), |reason| Err(stop(reason)))
}

/// Records why a read stops, unless it has stopped already. Returns the first reason.
#[cold]
fn stop(reason: Stop) -> Stop {
    let reason = STOPPED.get().unwrap_or(reason);
    if IS_STOPPABLE.get() {
        STOPPED.set(Some(reason));
    }
    reason
}

/// Runs work that changes nothing, and so may end at any point. Fails if it was stopped.
#[inline]
pub fn stoppable<R>(read: impl FnOnce() -> R) -> Result<R, Stop> {
    let _read = Read { is_nested: IS_STOPPABLE.replace(true) };
    let result = read();
    STOPPED.get().map_or(Ok(result), Err)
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
            IS_STOPPABLE.set(false);
            STOPPED.set(None);
        }
    }
}

/// Runs side work of a command, such as indexing, with a separate memory budget of the same size.
/// Only that budget can stop the work.
pub fn apart<R>(work: impl FnOnce() -> R) -> R {
    let _budget = Budget::begin(ACCOUNT.get().limit);
    let was_stoppable = IS_STOPPABLE.replace(false);
    let stopped = STOPPED.take();
    let result = work();
    IS_STOPPABLE.set(was_stoppable);
    STOPPED.set(stopped);
    result
}

/// Lets a [`Watch`] stop the reads of this thread, until it is dropped.
#[derive(Debug)]
#[must_use = "the watch ends when this is dropped"]
pub struct Watched(());

impl Watched {
    /// Installs the watch of one command.
    pub fn by(watch: Arc<dyn Watch>) -> Self {
        FIRST_LOOK_NS.set(None);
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
            DEADLINE_NS.set(now_ns.saturating_add(limit_ms.saturating_mul(1_000_000)));
        }
        Self(())
    }

    /// Ends the limit. Returns whether it has stopped the work, which is then incomplete.
    #[must_use]
    pub fn end(self) -> bool {
        let has_passed = STOPPED.get() == Some(Stop::Deadline);
        if has_passed {
            STOPPED.set(None);
        }
        has_passed
    }
}

impl Drop for Deadline {
    fn drop(&mut self) {
        DEADLINE_NS.set(u64::MAX);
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
        fn now_ns(&self) -> u64 {
            self.0.fetch_add(1_000_000, Ordering::Relaxed)
        }

        fn look(&self, elapsed_ns: u64) -> Option<Stop> {
            (elapsed_ns > 1_000_000_000).then_some(Stop::Abandoned)
        }
    }

    fn work_until_stopped() {
        while goes_on(STEPS) {}
    }

    #[test]
    fn a_read_stays_stopped_and_a_write_only_gets_an_error() {
        let _budget = Budget::begin(1000);
        assert_eq!(reserve(1001), Err(Stop::Budget));
        assert_eq!(reserve(1000), Ok(()));
        assert!(goes_on(1));
        let read = stoppable(|| {
            assert!(!has_room(1001) && goes_on(1));
            assert_eq!(reserve(1001), Err(Stop::Budget));
            assert!(!goes_on(1));
            assert_eq!(apart(check), Ok(()));
            assert!(!goes_on(1));
        });
        assert_eq!(read, Err(Stop::Budget));
        assert_eq!(stoppable(|| 7), Ok(7));
    }

    #[test]
    fn the_full_budget_applies_again_after_a_narrowed_one() {
        let _budget = Budget::begin(1000);
        let narrow = Budget::narrow(10);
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
            assert!(goes_on(1));
            work_until_stopped();
        });
        assert_eq!(read, Err(Stop::Abandoned));
        assert_eq!(spend(10 * STEPS), Ok(()), "a write does not ask the watch");
    }
}
