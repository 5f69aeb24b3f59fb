//! Admission: a command gets its locks, or a ticket. No thread waits for a slow command (G3).
//!
//! Each thread that runs commands has a [`Runner`], whose slot shows other threads what it does:
//!
//! ```text
//! outside     between batches, or waiting
//! session     runs a command that uses no data, such as PING
//! shared      runs a command on known keys, beside other runners
//! exclusive   runs a command that may use any key; no other runner is shared or exclusive
//! ```
//!
//! **Exclusive mode** costs one flag and a look at each slot, however many shards there are. The
//! runner sets the flag, and waits briefly until no other runner is shared. The others test the flag
//! once they hold their locks, and step back. The exclusive runner then locks shards as it needs
//! them, in any order. It never keeps the flag while it waits for a slow command. It does keep the
//! flag for the next command of a batch, and for the loop's other clients that have waited for it:
//! passing it on costs more than a short script.
//!
//! An exclusive runner may give parts of its work to **delegates** on other threads. They lock shards in
//! ascending order, ignore the flag and the version, and do not yield to waiting commands.
//!
//! **The version** counts changes that can alter the gate's verdict. A runner publishes the version
//! under which its command passed the gate, and tests it again under its locks. So the barrier (G5)
//! is: [`Shards::raise_version`], then wait until [`Shards::behind_barrier`] finds no older runner.
//!
//! **Waiting.** A refusal names its [`Obstacle`]. The caller takes a [`Ticket`] in that obstacle's
//! queue, and the thread that removes the obstacle wakes it: see [`queue`].
//!
//! Ordering: a runner writes its slot and then reads the flag and the version; the other side writes
//! the flag or the version and then reads the slots. All of these are `SeqCst`, so at least one side
//! sees the other. A slot changes once per batch, not once per command.
//!
//! Locks: the list of slots is a leaf.

pub mod queue;
#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests;

use std::sync::Arc;

use ochre_base::ledger;
use ochre_base::lock_waits::{EXCLUSIVE_LOCK, Spinning};
use ochre_base::padded::CachePadded;
use ochre_base::token::{self, Phase};

use self::queue::{Need, Queue, Ticket, Wait};
use crate::db::Key;
use crate::lock::{Locked, ShardId, Shards};
use crate::sync::Ordering::{Relaxed, SeqCst};
use crate::sync::{self, AtomicU64, AtomicUsize, Mutex, lock};

/// The bit of a runner's state word for shared mode. The bits beyond the flags count state changes,
/// and so identify one run.
const SHARED: u64 = 1;
const EXCLUSIVE: u64 = 1 << 1;
/// The command is slow, or another command waits for it. Its end wakes the waiting commands.
const SLOW: u64 = 1 << 2;
/// The slow command keeps shards locked.
const KEEPS_LOCKS: u64 = 1 << 3;
/// The command has announced that it is slow, and counts against [`SLOW_MAX`].
const ANNOUNCED: u64 = 1 << 4;
const RUN_SHIFT: u32 = 5;

/// Slow commands that may run before further scripts and slow commands wait. Each takes a thread.
pub const SLOW_MAX: usize = 16;

/// The bit of the exclusive flag that is set while a thread holds the flag.
const HELD: u64 = 1;
/// A queued command waits for the exclusive flag.
const AWAITED: u64 = 1 << 1;
/// No command is admitted any more: see [`Shards::close`].
const CLOSED: u64 = 1 << 2;

/// Spin iterations while waiting for the exclusive flag, or for a command in shared mode. They take
/// a few microseconds.
const SPINS: u32 = if cfg!(feature = "shuttle") { 1 } else { 300 };
/// Number of short sleeps after which an awaited command in shared mode counts as slow. Until then,
/// its thread may only be preempted.
const NAPS: u32 = if cfg!(feature = "shuttle") { 1 } else { 20 };

/// Something that a command must wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// This shard stays locked.
    Shard(ShardId),
    /// A slow command runs: it has detached a needed key, or it keeps an exclusive command out.
    Command {
        /// Index of the state slot of the thread that runs the command.
        slot: u32,
        /// The number that identifies this run among those of the same thread.
        run: u64,
    },
    /// Another thread is in exclusive mode.
    Exclusive,
    /// An older waiting command, with this ticket number, goes first.
    Ticket(u64),
    /// Running commands need the memory that is left: see [`pool`].
    Memory,
}

/// The reason why a command was not admitted. It holds no lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The gate's version has changed, so the command must be checked again.
    Outdated,
    /// The command must wait.
    Wait(Obstacle),
}

impl From<Obstacle> for Refusal {
    fn from(obstacle: Obstacle) -> Self {
        Self::Wait(obstacle)
    }
}

/// The state of admission that all runners share.
#[derive(Debug)]
pub(crate) struct Admission {
    version: CachePadded<AtomicU64>,
    exclusive: CachePadded<AtomicU64>,
    /// Number of running commands with the [`ANNOUNCED`] bit.
    slow: AtomicUsize,
    /// The runners' shared states. A slot that no [`Runner`] refers to is free.
    slots: Mutex<Vec<Arc<Slot>>>,
    pub(crate) queue: Arc<Queue>,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            // Version 0 in a slot means that its runner is outside.
            version: CachePadded(AtomicU64::new(1)),
            exclusive: CachePadded::default(),
            slow: AtomicUsize::new(0),
            slots: Mutex::default(),
            queue: Arc::default(),
        }
    }
}

/// One runner's state, as other threads see it.
#[repr(align(128))]
#[derive(Debug, Default)]
struct Slot {
    /// The run counter and the mode bits. Other threads only add [`SLOW`].
    word: AtomicU64,
    /// The gate's version when the runner became active; 0 while it is idle.
    version: AtomicU64,
    /// The thread on which the runner became active.
    thread: AtomicUsize,
    index: u32,
}

impl Slot {
    fn obstacle(&self, word: u64) -> Obstacle {
        Obstacle::Command { slot: self.index, run: word >> RUN_SHIFT }
    }
}

/// A thread's handle for running commands.
#[derive(Debug)]
pub struct Runner<'k> {
    shards: &'k Shards,
    slot: Arc<Slot>,
    is_delegate: bool,
}

impl Shards {
    /// Creates a runner. It must [enter](Runner::enter) before it admits a command.
    pub fn runner(&self) -> Runner<'_> {
        let mut slots = lock(&self.admission.slots);
        let free = slots.iter().find(|slot| Arc::strong_count(slot) == 1).cloned();
        if let Some(slot) = free {
            return Runner { shards: self, slot, is_delegate: false };
        }
        let slot = Arc::new(Slot { index: slots.len() as u32, ..Slot::default() });
        slots.push(Arc::clone(&slot));
        Runner { shards: self, slot, is_delegate: false }
    }

    /// Creates a runner that works on behalf of an exclusive one, which must hold no shard meanwhile.
    pub fn delegate(&self) -> Runner<'_> {
        let mut runner = self.runner();
        runner.is_delegate = true;
        runner
    }

    /// Makes every command that does not hold its locks yet pass the gate again. Call it after the
    /// change that the gate must see. Returns the new version.
    pub fn raise_version(&self) -> u64 {
        self.admission.version.0.fetch_add(1, SeqCst) + 1
    }

    /// A command that was admitted before `version` and still runs; `None` once all have committed.
    /// The caller's own runner must be idle.
    pub fn behind_barrier(&self, version: u64) -> Option<Obstacle> {
        self.behind_barrier_except(version, &[])
    }

    /// Like [`Shards::behind_barrier`], but ignores the commands in `endless`.
    pub fn behind_barrier_except(&self, version: u64, endless: &[Obstacle]) -> Option<Obstacle> {
        let is_older = |slot: &Slot, word| {
            (1..version).contains(&slot.version.load(SeqCst))
                && !endless.contains(&slot.obstacle(word))
        };
        self.find_slot(is_older).map(|(slot, word)| slot.obstacle(word))
    }

    /// Raises the version, and blocks until all older commands have committed. For threads that own
    /// no event loop.
    pub fn barrier(&self) {
        let version = self.raise_version();
        let mut ticket = None;
        while let Some(obstacle) = self.behind_barrier(version) {
            self.block(&mut ticket, Need::Nothing, obstacle);
        }
    }

    /// Takes all locks in exclusive mode and raises the version. Blocks until the commands that run
    /// now have ended, so a client's command should be admitted as exclusive first.
    ///
    /// The calling thread must hold no shard. Its runner is outside afterwards.
    pub fn lock_all(&self) -> Locked<'_> {
        let thread = sync::thread_token();
        // A thread that runs a command reuses its own slot. With a new one it would wait for
        // itself.
        let is_own =
            |slot: &Slot, _| slot.version.load(SeqCst) != 0 && slot.thread.load(SeqCst) == thread;
        let runner = match self.find_slot(is_own) {
            Some((slot, _)) => Runner { shards: self, slot, is_delegate: false },
            None => self.runner(),
        };
        let mut ticket = None;
        loop {
            if runner.slot.version.load(Relaxed) == 0 {
                runner.enter();
            }
            let Err(obstacle) = runner.become_exclusive(HELD) else { break };
            runner.leave();
            // Two waits make the ticket urgent, so that no further slow command starts.
            self.block(&mut ticket, Need::Everything, obstacle);
        }
        drop(ticket);
        self.raise_version();
        Locked::of_all(self, runner)
    }

    /// Whether a runner is in exclusive mode, as under [`Shards::lock_all`]. For assertions.
    pub fn has_exclusive_runner(&self) -> bool {
        self.admission.exclusive.0.load(SeqCst) & HELD != 0
    }

    /// Admits no command any more. A command calls this under its locks if it ends half done, so
    /// that no other command sees its changes. [`Shards::lock_all`] still succeeds.
    pub fn close(&self) {
        self.admission.exclusive.0.fetch_or(CLOSED, SeqCst);
    }

    /// Whether [`Shards::close`] was called. The data must not be saved or sent then.
    pub fn is_closed(&self) -> bool {
        self.admission.exclusive.0.load(SeqCst) & CLOSED != 0
    }

    /// Puts a command into the queue of `obstacle`. `ticket` keeps its place if it has one already.
    /// The waker is called once when a new attempt may succeed, possibly at once.
    pub fn wait(&self, ticket: &mut Option<Ticket>, wait: Wait) {
        let obstacle = wait.obstacle;
        self.admission.queue.wait(ticket, wait);
        // The ticket is in the queue before the obstacle is marked, so no wake-up can be lost.
        if !self.mark_awaited(obstacle) {
            self.admission.queue.wake(obstacle);
        }
    }

    /// Like [`Shards::wait`], but blocks the thread. The caller must try again afterwards.
    pub fn block(&self, ticket: &mut Option<Ticket>, need: Need, obstacle: Obstacle) {
        self.wait(ticket, Wait { need, obstacle, waker: sync::thread_waker() });
        sync::park();
    }

    /// Wakes all waiting commands, so that the gate checks them again.
    pub fn wake_all(&self) {
        self.admission.queue.wake_all();
    }

    /// Number of commands in the admission queue.
    pub fn tickets(&self) -> usize {
        self.admission.queue.len()
    }

    /// Tells the owner of an obstacle to wake its queue. Returns false if the obstacle has gone.
    fn mark_awaited(&self, obstacle: Obstacle) -> bool {
        let mark = |word: &AtomicU64, bit, stands: &dyn Fn(u64) -> bool| {
            word.try_update(SeqCst, SeqCst, |word| stands(word).then_some(word | bit)).is_ok()
        };
        match obstacle {
            Obstacle::Shard(id) => self.mark_shard_awaited(id),
            Obstacle::Command { slot, run } => {
                let slot = Arc::clone(&lock(&self.admission.slots)[slot as usize]);
                mark(&slot.word, SLOW, &|word| word >> RUN_SHIFT == run)
            }
            Obstacle::Exclusive => mark(&self.admission.exclusive.0, AWAITED, &|flag| flag != 0),
            Obstacle::Ticket(number) => self.admission.queue.has(number),
            Obstacle::Memory => {
                ledger::wake_after_contention(Arc::clone(&self.admission.queue).into())
            }
        }
    }

    /// The first runner slot that passes `test`, with its state word. The word is read before
    /// `test` runs.
    fn find_slot(&self, test: impl Fn(&Slot, u64) -> bool) -> Option<(Arc<Slot>, u64)> {
        lock(&self.admission.slots).iter().find_map(|slot| {
            let word = slot.word.load(SeqCst);
            test(slot, word).then(|| (Arc::clone(slot), word))
        })
    }
}

impl<'k> Runner<'k> {
    /// The shards that this runner locks.
    #[inline]
    pub fn shards(&self) -> &'k Shards {
        self.shards
    }

    /// Whether the runner comes from [`Shards::delegate`].
    #[inline]
    pub fn is_delegate(&self) -> bool {
        self.is_delegate
    }

    /// Whether the runner is active, and the gate's version has not changed since `enter`.
    #[inline]
    pub fn is_current(&self) -> bool {
        self.slot.version.load(Relaxed) == self.shards.admission.version.0.load(SeqCst)
    }

    /// Marks the runner as active under the gate's current version, without excluding any command.
    /// The caller reads the gate's conditions afterwards.
    pub fn enter(&self) {
        let was_inside = self.slot.version.load(Relaxed) != 0;
        self.slot.thread.store(sync::thread_token(), Relaxed);
        // The version may rise between the load and the store, so it is checked again.
        while !self.is_current() {
            self.slot.version.swap(self.shards.admission.version.0.load(SeqCst), SeqCst);
        }
        if was_inside {
            self.begin_run(0);
        }
    }

    /// Marks the runner as idle, and wakes the commands that waited for it. It must hold no lock.
    pub fn leave(&self) {
        if self.slot.version.load(Relaxed) != 0 || self.mode() != 0 {
            self.slot.version.store(0, sync::Ordering::Release);
            self.begin_run(0);
        }
    }

    /// Marks the runner as idle, and queues the refused command: see [`Shards::wait`]. The ticket is
    /// woken at once if the version has changed, because it may have missed [`Shards::wake_all`].
    pub fn wait(&self, ticket: &mut Option<Ticket>, wait: Wait) {
        let admission = &self.shards.admission;
        let obstacle = wait.obstacle;
        let entered = self.slot.version.load(Relaxed);
        self.leave();
        self.shards.wait(ticket, wait);
        if entered != admission.version.0.load(SeqCst) {
            admission.queue.wake(obstacle);
        }
    }

    /// Switches to session mode, in which the runner keeps no other command out.
    #[inline]
    pub fn release(&self) {
        if self.mode() != 0 {
            self.begin_run(0);
        }
    }

    /// Whether the runner is still in exclusive mode after a command that was not announced as
    /// slow. The mode lasts until the runner becomes idle or admits another kind of command, even
    /// if other commands wait.
    pub fn is_exclusive(&self) -> bool {
        self.mode() == EXCLUSIVE
    }

    /// Admits a command on these keys, and locks their shards.
    #[inline(always)]
    pub fn lock_keys(&self, keys: &[Key<'_>]) -> Result<Locked<'k>, Refusal> {
        self.share();
        let locked = match keys {
            [key] => self.shards.lock_one_soon(self.shards.of(key.hash))?,
            _ => self.shards.lock_set_soon(self.shards.ids_of(keys))?,
        };
        match locked.missing(keys) {
            None => self.confirm(locked),
            Some(obstacle) => Err(obstacle.into()),
        }
    }

    /// Admits a command on whole shards, and locks them. `ids` ascend. Keys may be detached.
    pub fn lock_shards(
        &self,
        ids: impl ExactSizeIterator<Item = ShardId> + Clone,
    ) -> Result<Locked<'k>, Refusal> {
        self.share();
        self.confirm(self.shards.lock_set_soon(ids)?)
    }

    /// Admits a command that visits shards one at a time. It waits while a slow command keeps
    /// shards locked, so that no visit has to.
    pub fn lock_for_walk(&self) -> Result<Locked<'k>, Refusal> {
        self.share();
        match self.shards.find_slot(|_, word| word & KEEPS_LOCKS != 0) {
            None => self.confirm(self.shards.lock_none()),
            Some((slot, word)) => Err(slot.obstacle(word).into()),
        }
    }

    /// Admits a command that may use any key. The lock set is empty, and can be widened.
    pub fn lock_exclusive(&self) -> Result<Locked<'k>, Refusal> {
        self.become_exclusive(HELD | CLOSED)?;
        if self.is_current() { Ok(Locked::widening(self.shards)) } else { Err(Refusal::Outdated) }
    }

    /// Checks whether a slow command on `keys` may start. Fails while commands compete for memory, with a running
    /// command if [`SLOW_MAX`] is reached, or with an older waiting one. Without `is_known`, the
    /// command may not be slow, so only urgent waiting commands count.
    #[inline]
    pub fn yield_to(
        &self,
        own: Option<&Ticket>,
        keys: Option<&[Key<'_>]>,
        is_known: bool,
    ) -> Result<(), Obstacle> {
        let Admission { queue, slow, .. } = &self.shards.admission;
        if self.is_delegate {
            Ok(())
        } else if ledger::is_contended() && token::phase() != Phase::Unlimited {
            Err(Obstacle::Memory)
        } else if slow.load(Relaxed) >= SLOW_MAX
            && let Some((slot, word)) = self.shards.find_slot(|_, word| word & ANNOUNCED != 0)
        {
            Err(slot.obstacle(word))
        } else if queue.is_clear(is_known) {
            Ok(())
        } else {
            queue.first(self.shards, own, keys, is_known)
        }
    }

    /// Announces that the running command is slow, so that no thread spins for it. Returns the
    /// handle on which other commands wait for it.
    pub fn announce_slow(&self, keeps_locks: bool) -> Obstacle {
        let bits = SLOW | ANNOUNCED | if keeps_locks { KEEPS_LOCKS } else { 0 };
        let old = self.slot.word.fetch_or(bits, SeqCst);
        if old & ANNOUNCED == 0 {
            self.shards.admission.slow.fetch_add(1, Relaxed);
        }
        self.slot.obstacle(old)
    }

    /// The handle on which other commands wait for the running command.
    pub fn obstacle(&self) -> Obstacle {
        self.slot.obstacle(self.slot.word.load(Relaxed))
    }

    #[inline]
    fn mode(&self) -> u64 {
        self.slot.word.load(Relaxed) & ((1 << RUN_SHIFT) - 1)
    }

    /// Switches to shared mode. First ends the current run if other commands wait for it.
    #[inline]
    fn share(&self) {
        if self.mode() != SHARED {
            self.begin_run(SHARED);
        }
    }

    /// Checks under the locks that no thread is in exclusive mode, and that the gate's version is
    /// unchanged.
    #[inline(always)]
    fn confirm(&self, locked: Locked<'k>) -> Result<Locked<'k>, Refusal> {
        let is_open = self.shards.admission.exclusive.0.load(SeqCst) == 0 && self.is_current();
        if is_open || self.is_delegate {
            return Ok(locked);
        }
        drop(locked);
        Err(self.step_back())
    }

    /// Yields to an exclusive command, and waits briefly for its end.
    #[cold]
    fn step_back(&self) -> Refusal {
        self.begin_run(0);
        // `Outdated` makes the caller try again at once, without a ticket.
        if self.spin_for_flag(HELD | CLOSED) {
            Refusal::Outdated
        } else {
            Obstacle::Exclusive.into()
        }
    }

    /// Spins until the `blocking` bits of the exclusive flag are clear. Returns false if that takes
    /// too long.
    fn spin_for_flag(&self, blocking: u64) -> bool {
        let _spinning = Spinning::on(EXCLUSIVE_LOCK);
        for _ in 0..SPINS {
            match self.shards.admission.exclusive.0.load(SeqCst) {
                flag if flag & blocking == 0 => return true,
                // Others have given up already.
                flag if flag & AWAITED != 0 => return false,
                _ => sync::spin(),
            }
        }
        false
    }

    /// Takes the exclusive flag, and waits until no other thread is in shared mode.
    fn become_exclusive(&self, blocking: u64) -> Result<(), Obstacle> {
        debug_assert!(!self.is_delegate, "a delegate would wait for the runner that waits for it");
        let flag = &self.shards.admission.exclusive.0;
        if self.is_exclusive() && flag.load(SeqCst) & CLOSED == 0 {
            return Ok(());
        }

        self.release();
        // The flag would stop all other commands in vain.
        let is_slow = |_: &Slot, word| word & (SHARED | SLOW) == SHARED | SLOW;
        if let Some((slot, word)) = self.shards.find_slot(is_slow) {
            return Err(slot.obstacle(word));
        }

        let take = |old| (old & blocking == 0).then_some(old | HELD);
        while flag.try_update(SeqCst, SeqCst, take).is_err() {
            if !self.spin_for_flag(blocking) {
                return Err(Obstacle::Exclusive);
            }
        }
        self.begin_run(EXCLUSIVE);

        // The flag keeps new commands out. Those that were admitted before must end.
        while let Some((slot, word)) = self.shards.find_slot(|_, word| word & SHARED != 0) {
            if !ends_soon(&slot, word) {
                self.begin_run(0);
                return Err(slot.obstacle(word));
            }
        }
        Ok(())
    }

    /// Ends the runner's current run, wakes the commands that waited for it, and begins a run in
    /// `mode`.
    fn begin_run(&self, mode: u64) {
        let admission = &self.shards.admission;
        let run = (self.slot.word.load(Relaxed) >> RUN_SHIFT) + 1;
        let old = self.slot.word.swap(run << RUN_SHIFT | mode, SeqCst);
        if old & EXCLUSIVE != 0 {
            // This clears HELD and AWAITED. CLOSED is never cleared.
            let flag = admission.exclusive.0.fetch_and(CLOSED, SeqCst);
            debug_assert!(flag & HELD != 0, "an exclusive runner holds the flag");
            if flag & AWAITED != 0 {
                admission.queue.wake(Obstacle::Exclusive);
            }
        }
        if old & ANNOUNCED != 0 {
            admission.slow.fetch_sub(1, Relaxed);
        }
        if old & SLOW != 0 {
            admission.queue.wake(self.slot.obstacle(old));
        }
    }
}

impl Drop for Runner<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Whether the run in `word` ends within a few milliseconds, without turning out to be slow.
fn ends_soon(slot: &Slot, word: u64) -> bool {
    let mut spinning = Some(Spinning::on(EXCLUSIVE_LOCK));
    for turn in 0..10 * SPINS + NAPS {
        match slot.word.load(SeqCst) {
            now if now >> RUN_SHIFT != word >> RUN_SHIFT => return true,
            now if now & SLOW != 0 => return false,
            _ if turn < 10 * SPINS => sync::spin(),
            _ => {
                drop(spinning.take());
                sync::nap();
            }
        }
    }
    false
}
