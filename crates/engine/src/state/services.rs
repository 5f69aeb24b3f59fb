//! The services of the families ([`Service`]), and the clients that wait for them.
//!
//! No thread waits here. A client leaves a waker and retries later, in three cases:
//!
//! - `QUERIES_MAX` queries are running. A slow query occupies a spare thread, and the other
//!   commands must find one too.
//! - Its query needs an index that is still being built, or for which another query waits. The query
//!   may be part of a transaction or script.
//! - It would add to the work of a service that is behind.
//!
//! No waker is lost. A query tests the number of queries under the state's mutex. For the other
//! conditions, the background threads wake all clients at short intervals, and once more when they end.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;

use ochre_base::clock::{AtomicTime, SteadyTime};
use ochre_command::module::Service;
use ochre_keyspace::lock::Shards;
use ochre_os::sync::{Condvar, Mutex};

/// Queries that may run at a time. There are 16 spare threads.
const QUERIES_MAX: usize = 12;

/// One server's state outside the keyspace, such as search indexes, and the clients that wait for
/// it.
pub struct Services {
    all: Vec<Box<dyn Service>>,
    state: Mutex<State>,
    /// A service lags behind the writes. Only a running background thread sets this.
    pub(crate) is_behind: AtomicBool,
    /// [`Services::repeat_definitions`] was called, and the definitions are not logged yet.
    pub(crate) has_unlogged_definitions: AtomicBool,
    /// No definition expires before this time of the steady clock, in milliseconds.
    pub(crate) expiry_resumes_ms: AtomicTime<SteadyTime>,
    /// A background thread could not evict keys for the data that it builds.
    pub(crate) has_eviction_failed: AtomicBool,
    /// Number of background threads.
    pub(crate) threads: AtomicUsize,
    /// Wakes the background threads when a query waits.
    news: Condvar,
}

#[derive(Debug, Default)]
struct State {
    queries: usize,
    waiting: Vec<Waker>,
}

/// The right to run a query. Dropping it lets the next one run.
pub(crate) struct Permit<'a>(&'a Services);

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.state.lock().queries -= 1;
        self.0.wake_clients();
    }
}

impl std::fmt::Debug for Services {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Services").field("count", &self.all.len()).finish_non_exhaustive()
    }
}

impl Services {
    pub(crate) fn new(shards: &Shards) -> Self {
        let makers = ochre_modules::all().iter().filter_map(|module| module.service);
        Self {
            all: makers.map(|make| make(shards)).collect(),
            state: Mutex::default(),
            is_behind: AtomicBool::new(false),
            has_unlogged_definitions: AtomicBool::new(false),
            expiry_resumes_ms: AtomicTime::default(),
            has_eviction_failed: AtomicBool::new(false),
            threads: AtomicUsize::new(0),
            news: Condvar::default(),
        }
    }

    /// All services.
    pub fn all(&self) -> &[Box<dyn Service>] {
        &self.all
    }

    /// Asks a background thread to log all definitions,
    /// for a replica that cannot read them in its snapshot.
    pub fn repeat_definitions(&self) {
        if self.all.iter().any(|service| service.save().is_some()) {
            self.has_unlogged_definitions.store(true, Ordering::SeqCst);
        }
    }

    /// Forgets all definitions.
    pub(crate) fn clear(&self) {
        for service in &self.all {
            service.clear();
        }
    }

    /// Whether the derived data of any service may be incomplete.
    pub(crate) fn is_building(&self) -> bool {
        self.all.iter().any(|service| service.is_building())
    }

    /// Admits a query if a permit is free and `is_ready` is true. Otherwise registers the waker.
    pub(crate) fn permit(
        &self,
        is_ready: impl FnOnce() -> bool,
        waker: impl Fn() -> Waker,
    ) -> Option<Permit<'_>> {
        if self.postpone_if(|| !is_ready(), &waker) {
            return None;
        }
        let mut state = self.state.lock();
        if state.queries < QUERIES_MAX {
            state.queries += 1;
            return Some(Permit(self));
        }
        state.waiting.push(waker());
        None
    }

    /// Makes a client wait for the background threads if `must_wait` is true. Returns whether the
    /// waker was registered. Without a background thread, the command does the work itself.
    pub(crate) fn postpone_if(
        &self,
        must_wait: impl FnOnce() -> bool,
        waker: impl FnOnce() -> Waker,
    ) -> bool {
        if !must_wait() {
            return false;
        }
        let mut state = self.state.lock();
        let is_helped = self.threads.load(Ordering::SeqCst) > 0;
        if is_helped {
            state.waiting.push(waker());
            self.news.notify_all();
        }
        is_helped
    }

    /// Lets all waiting clients try again.
    pub(crate) fn wake_clients(&self) {
        let waiting = std::mem::take(&mut self.state.lock().waiting);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Blocks a background thread until a query waits, or for `time` at most.
    pub(crate) fn sleep(&self, time: std::time::Duration) {
        let mut state = self.state.lock();
        self.news.wait_for(&mut state, time);
    }
}
