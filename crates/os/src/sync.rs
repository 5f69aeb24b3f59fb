//! Locks, with the interface of `parking_lot`.
//!
//! A simulated thread must never block on a real lock: its holder is not running. So it first waits
//! in the simulation until the lock is free. No other thread runs between that and the real call.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::platform;
use crate::simulation::{Queue, Simulation};
use crate::thread::preemption_point;

/// In a simulation, waits until `is_taken` is false.
#[inline]
fn await_free<L>(lock: &L, is_taken: impl Fn(&L) -> bool) {
    if let Some(simulation) = Simulation::current() {
        simulation.preemption_point();
        while is_taken(lock) {
            simulation.wait(Queue::of(lock), None);
        }
    }
}

/// In a simulation, lets the threads that wait for `object` run, once the caller has stopped.
#[inline]
fn wake_waiters<T>(object: &T) {
    if let Some(simulation) = Simulation::current() {
        simulation.wake(Queue::of(object));
    }
}

/// A lock without poisoning.
#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    /// An unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    /// Waits for the lock.
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        await_free(&self.0, parking_lot::Mutex::is_locked);
        MutexGuard(self.0.lock())
    }

    /// Takes the lock if it is free.
    #[inline]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        preemption_point();
        self.0.try_lock().map(MutexGuard)
    }

    /// Consumes the mutex and returns its value.
    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

/// Holds a [`Mutex`] until it is dropped.
#[derive(Debug)]
#[must_use = "the lock is released at once"]
pub struct MutexGuard<'a, T>(parking_lot::MutexGuard<'a, T>);

impl<T> MutexGuard<'_, T> {
    /// Releases the lock while `work` runs.
    pub fn unlocked<R>(guard: &mut Self, work: impl FnOnce() -> R) -> R {
        let mutex = parking_lot::MutexGuard::mutex(&guard.0);
        parking_lot::MutexGuard::unlocked(&mut guard.0, || {
            wake_waiters(mutex);
            let result = work();
            await_free(mutex, parking_lot::Mutex::is_locked);
            result
        })
    }
}

impl<T> Drop for MutexGuard<'_, T> {
    #[inline]
    fn drop(&mut self) {
        wake_waiters(parking_lot::MutexGuard::mutex(&self.0));
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// A condition variable. A wait ends only by a notification or its timeout.
#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

impl Condvar {
    /// Releases the lock until a notification.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        match Simulation::current() {
            Some(simulation) => {
                MutexGuard::unlocked(guard, || simulation.wait(Queue::of(self), None));
            }
            None => self.0.wait(&mut guard.0),
        }
    }

    /// Releases the lock until a notification, or for `timeout`.
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) {
        match Simulation::current() {
            Some(simulation) => {
                MutexGuard::unlocked(guard, || simulation.wait(Queue::of(self), Some(timeout)));
            }
            None => drop(self.0.wait_for(&mut guard.0, timeout)),
        }
    }

    /// Ends all waits.
    pub fn notify_all(&self) {
        wake_waiters(self);
        self.0.notify_all();
    }

    /// Ends at least one wait.
    pub fn notify_one(&self) {
        wake_waiters(self);
        self.0.notify_one();
    }
}

/// A lock for many readers or one writer.
#[derive(Debug, Default)]
pub struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    /// An unlocked lock.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::RwLock::new(value))
    }

    /// Waits until there is no writer.
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        await_free(&self.0, parking_lot::RwLock::is_locked_exclusive);
        RwLockGuard { guard: self.0.read(), waiters: Queue::of(&self.0) }
    }

    /// Waits until there is no reader and no writer.
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        await_free(&self.0, parking_lot::RwLock::is_locked);
        RwLockGuard { guard: self.0.write(), waiters: Queue::of(&self.0) }
    }

    /// Locks for reading, unless a writer holds the lock or waits for it.
    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        preemption_point();
        Some(RwLockGuard { guard: self.0.try_read()?, waiters: Queue::of(&self.0) })
    }

    /// Locks for writing, if the lock is free.
    pub fn try_write(&self) -> Option<RwLockWriteGuard<'_, T>> {
        preemption_point();
        Some(RwLockGuard { guard: self.0.try_write()?, waiters: Queue::of(&self.0) })
    }
}

/// Holds a [`RwLock`] for reading.
pub type RwLockReadGuard<'a, T> = RwLockGuard<parking_lot::RwLockReadGuard<'a, T>>;
/// Holds a [`RwLock`] for writing.
pub type RwLockWriteGuard<'a, T> = RwLockGuard<parking_lot::RwLockWriteGuard<'a, T>>;

/// Holds a [`RwLock`] until it is dropped. `G` says whether for reading or for writing.
#[derive(Debug)]
#[must_use = "the lock is released at once"]
pub struct RwLockGuard<G> {
    guard: G,
    waiters: Queue,
}

impl<G> Drop for RwLockGuard<G> {
    fn drop(&mut self) {
        if let Some(simulation) = Simulation::current() {
            simulation.wake(self.waiters);
        }
    }
}

impl<G: Deref> Deref for RwLockGuard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for RwLockGuard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

/// Sleeps if `word` is `expected`, until [`futex_wake`] or for `timeout`. May return earlier.
pub fn futex_wait(word: &AtomicU32, expected: u32, timeout: Duration) {
    let Some(simulation) = Simulation::current() else {
        return platform::futex_wait(word, expected, timeout);
    };
    if word.load(Ordering::Relaxed) == expected {
        simulation.wait(Queue::of(word), Some(timeout));
    }
}

/// Wakes at least one thread that sleeps on `word`.
pub fn futex_wake(word: &AtomicU32) {
    match Simulation::current() {
        Some(simulation) => simulation.wake(Queue::of(word)),
        None => platform::futex_wake(word),
    }
}
