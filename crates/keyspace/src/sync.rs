//! The synchronisation primitives of this crate, behind one facade, so that the `shuttle` feature
//! can replace them by ones whose interleavings a test controls.

use std::sync::Arc;
use std::task::{Wake, Waker};
#[cfg(not(feature = "shuttle"))]
use std::thread_local;

#[cfg(not(feature = "shuttle"))]
use ochre_os::thread;
#[cfg(feature = "shuttle")]
use shuttle::{thread, thread_local};

#[cfg(feature = "shuttle")]
pub(crate) use shuttle::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
#[cfg(not(feature = "shuttle"))]
pub(crate) use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

#[cfg(not(feature = "shuttle"))]
pub(crate) use ochre_base::word_lock::{Mutex, MutexGuard};
#[cfg(feature = "shuttle")]
pub(crate) use shuttle::sync::{Mutex, MutexGuard};

/// Locks, ignoring poisoning: a panic already ends the process or fails the test.
#[cfg(not(feature = "shuttle"))]
#[inline]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Locks if the mutex is free.
#[cfg(not(feature = "shuttle"))]
#[inline]
pub(crate) fn try_lock<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    mutex.try_lock()
}

/// Locks for the snapshot thread: see [`ochre_base::word_lock`].
#[cfg(not(feature = "shuttle"))]
pub(crate) use ochre_base::word_lock::lock_walking;

/// Under shuttle, the snapshot thread uses the plain lock, because waits are not counted.
#[cfg(feature = "shuttle")]
pub(crate) use self::lock as lock_walking;

/// Locks a shuttle mutex.
#[cfg(feature = "shuttle")]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Locks a shuttle mutex if it is free.
#[cfg(feature = "shuttle")]
pub(crate) fn try_lock<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(std::sync::TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(std::sync::TryLockError::WouldBlock) => None,
    }
}

/// Whether the mutex is locked.
#[cfg(not(feature = "shuttle"))]
#[inline]
pub(crate) fn is_taken<T>(mutex: &Mutex<T>) -> bool {
    mutex.is_locked()
}

/// Whether the shuttle mutex is locked.
#[cfg(feature = "shuttle")]
pub(crate) fn is_taken<T>(mutex: &Mutex<T>) -> bool {
    try_lock(mutex).is_none()
}

/// One turn of a spin loop.
#[inline]
pub(crate) fn spin() {
    #[cfg(feature = "shuttle")]
    thread::yield_now();
    #[cfg(not(feature = "shuttle"))]
    thread::spin();
}

/// Sleeps very briefly, so that a preempted thread can have this CPU.
pub(crate) fn nap() {
    thread::sleep(std::time::Duration::from_micros(50));
}

/// A number that identifies the calling thread among the living ones.
#[inline]
pub(crate) fn thread_token() -> usize {
    thread_local!(static PLACE: u8 = const { 0 });
    PLACE.with(|place| std::ptr::from_ref(place).addr())
}

/// A waker that ends [`park`] on the calling thread.
pub(crate) fn thread_waker() -> Waker {
    struct Unpark(thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    Arc::new(Unpark(thread::current())).into()
}

/// Blocks until the thread's waker is called. It also returns ten times a second, so that the caller
/// can notice a shutdown. Under shuttle it does not, so a lost wake-up shows as a deadlock.
pub(crate) fn park() {
    thread::park_timeout(std::time::Duration::from_millis(100));
}
