//! The shard lock: one word, acquired with one atomic instruction and released with a plain store.
//!
//! A command and each of its two prefetch steps lock and unlock its shards, so saving one atomic
//! instruction per pair speeds up every request. A plain store cannot also detect sleeping waiters,
//! so unlock reads the word first:
//!
//! ```text
//! word      HELD:1  AWAITED:1  WALKS:1        all zero: FREE
//! lock      FREE -> HELD by compare and exchange; else spin; else set HELD and AWAITED, and sleep on it unless it was FREE
//! unlock    not AWAITED: store FREE        AWAITED: store FREE, wake one
//! ```
//!
//! A waiter that sets AWAITED between the holder's load and store misses its wake-up. It then
//! retries after a timeout of half a millisecond. The flag affects only wake-up latency, never
//! mutual exclusion. The window is two adjacent instructions, and the waiter must enter the kernel
//! within it to miss the wake-up.
//!
//! A thread that sleeps may get a CPU back after milliseconds on a busy machine. So a waiter spins
//! for longer than small commands and the snapshot thread hold a lock. It then sleeps mostly for a
//! holder that was preempted. Sleeps are counted ([`crate::lock_waits`]), those for the snapshot
//! thread separately.
//!
//! Invariants: the word is FREE if and only if no thread holds the lock; only the holder makes it
//! FREE. There is no fairness and no poisoning.

#[cfg(feature = "shuttle")]
use shuttle::sync::atomic::{AtomicU32, Ordering};
#[cfg(not(feature = "shuttle"))]
use std::sync::atomic::{AtomicU32, Ordering};

use lock_api::{GuardNoSend, RawMutex};

use crate::lock_waits;

const FREE: u32 = 0;
const HELD: u32 = 1;
/// A waiter is asleep or about to sleep.
const AWAITED: u32 = 2;
/// Flag set while the snapshot thread holds the lock.
const WALKS: u32 = 4;
/// Spin iterations before a waiter sleeps.
const SPINS: u32 = if cfg!(feature = "shuttle") { 1 } else { 4000 };
/// Longest sleep between two tries.
#[cfg(not(feature = "shuttle"))]
const NAP: std::time::Duration = std::time::Duration::from_micros(500);

/// A one-word raw mutex that spins, then sleeps on a futex.
#[derive(Debug)]
pub struct WordLock(AtomicU32);

/// A mutex based on [`WordLock`].
pub type Mutex<T> = lock_api::Mutex<WordLock, T>;
/// The guard of a locked [`Mutex`].
pub type MutexGuard<'a, T> = lock_api::MutexGuard<'a, WordLock, T>;

/// Locks as [`lock_api::Mutex::lock`] does, for the snapshot thread.
pub fn lock_walking<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    let guard = mutex.lock();
    // SAFETY: this only sets a flag in a lock that this thread holds; it neither acquires nor
    // releases it.
    unsafe { mutex.raw() }.0.fetch_or(WALKS, Ordering::Relaxed);
    guard
}

// SAFETY: `lock` and a `try_lock` that succeeds set HELD in a word that was FREE in one atomic
// step, and no other thread's step out of FREE can succeed before `unlock`, which only the holder
// may call, makes it FREE. Locking uses Acquire and unlocking uses Release, so that a holder sees
// all writes of earlier holders.
unsafe impl RawMutex for WordLock {
    const INIT: Self = Self(AtomicU32::new(FREE));
    type Guard = GuardNoSend;

    #[inline]
    fn lock(&self) -> GuardNoSend {
        if self.try_lock().is_none() {
            self.wait();
        }
        GuardNoSend::new()
    }

    #[inline]
    fn try_lock(&self) -> Option<GuardNoSend> {
        ochre_os::thread::preemption_point();
        let taken = self.0.compare_exchange(FREE, HELD, Ordering::Acquire, Ordering::Relaxed);
        taken.is_ok().then(GuardNoSend::new)
    }

    #[inline]
    unsafe fn unlock(&self, _: GuardNoSend) {
        if self.0.load(Ordering::Relaxed) & AWAITED == 0 {
            self.0.store(FREE, Ordering::Release);
        } else {
            self.wake();
        }
    }

    #[inline]
    fn is_locked(&self) -> bool {
        self.0.load(Ordering::Relaxed) != FREE
    }
}

impl WordLock {
    #[cold]
    fn wait(&self) {
        let spinning = lock_waits::Spinning::begin();
        for _ in 0..SPINS {
            // Unlike a try-lock, a load does not steal the cache line from the holder.
            if !self.is_locked() && self.try_lock().is_some() {
                return;
            }
            ochre_os::thread::spin();
        }
        drop(spinning);

        let mut began_us = None;
        let mut for_walker = false;
        loop {
            // Marked AWAITED although this thread may be the last to wait: the price is one
            // needless wake-up.
            let was = self.0.fetch_or(HELD | AWAITED, Ordering::Acquire);
            if was == FREE {
                break;
            }

            began_us = began_us.or_else(now_us);
            for_walker |= was & WALKS != 0;
            sleep_on(&self.0, was | AWAITED);
        }

        if let (Some(began_us), Some(now_us)) = (began_us, now_us()) {
            let waits = if for_walker { &lock_waits::FOR_WALKER } else { &lock_waits::FOR_OTHERS };
            waits.count(now_us.saturating_sub(began_us));
        }
    }

    #[cold]
    fn wake(&self) {
        self.0.store(FREE, Ordering::Release);
        wake_one(&self.0);
    }
}

#[cfg(not(any(miri, feature = "shuttle")))]
fn now_us() -> Option<u64> {
    Some(ochre_os::time::monotonic().as_micros() as u64)
}

/// Always `None`: this build does not measure lock waits.
#[cfg(any(miri, feature = "shuttle"))]
fn now_us() -> Option<u64> {
    None
}

/// Sleeps unless the word has changed from `was`.
#[cfg(not(any(miri, feature = "shuttle")))]
fn sleep_on(word: &AtomicU32, was: u32) {
    ochre_os::sync::futex_wait(word, was, NAP);
}

#[cfg(not(any(miri, feature = "shuttle")))]
fn wake_one(word: &AtomicU32) {
    ochre_os::sync::futex_wake(word);
}

/// Models a sleep without any wake-up, because mutual exclusion must not depend on one.
#[cfg(any(miri, feature = "shuttle"))]
fn sleep_on(_: &AtomicU32, _: u32) {
    #[cfg(feature = "shuttle")]
    shuttle::thread::yield_now();
    #[cfg(not(feature = "shuttle"))]
    std::thread::park_timeout(NAP);
}

#[cfg(any(miri, feature = "shuttle"))]
fn wake_one(_: &AtomicU32) {}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::Mutex;
    use std::thread;
    use std::time::Duration;

    #[test]
    fn only_one_thread_holds_the_lock() {
        let rounds = if cfg!(miri) { 50 } else { 200_000 };
        // The two values differ only while the lock is held.
        let pair = Mutex::new((0u64, 0u64));
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..rounds {
                        let mut pair = pair.lock();
                        assert_eq!(pair.0, pair.1);
                        pair.0 += 1;
                        pair.1 += 1;
                    }
                });
            }
        });
        assert_eq!(pair.into_inner(), (4 * rounds, 4 * rounds));
    }

    #[test]
    fn sleeping_waiters_get_the_lock() {
        let (rounds, hold) = if cfg!(miri) { (3, 1) } else { (50, 2) };
        let count = Mutex::new(0);
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    for _ in 0..rounds {
                        let mut count = count.lock();
                        // Hold the lock longer than the spin, so that the other threads sleep.
                        thread::sleep(Duration::from_millis(hold));
                        *count += 1;
                    }
                });
            }
        });
        assert_eq!(count.into_inner(), 3 * rounds);
    }

    #[test]
    fn waits_for_the_snapshot_thread_are_counted_apart() {
        let lock = Mutex::new(());
        let held = super::lock_walking(&lock);
        thread::scope(|scope| {
            scope.spawn(|| drop(lock.lock()));
            // Wait until the other thread sleeps, however long it takes to start.
            // SAFETY: the word is only read.
            let word = unsafe { lock.raw() };
            while word.0.load(super::Ordering::Relaxed) & super::AWAITED == 0 {
                thread::yield_now();
            }
            drop(held);
        });
        assert!(cfg!(miri) || !crate::lock_waits::FOR_WALKER.text().is_empty());
        assert!(lock.try_lock().is_some(), "the mark goes with the hold");
    }

    #[test]
    fn try_lock_fails_while_the_lock_is_held() {
        let lock = Mutex::new(());
        let held = lock.lock();
        assert!(lock.try_lock().is_none());
        drop(held);
        assert!(lock.try_lock().is_some());
    }
}
