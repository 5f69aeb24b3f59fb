//! A request for cold values, from its queueing to its end. [`crate::read`] does the work in between.
//!
//! A fetch does not keep its records. If one is freed meanwhile, no stub has its address any more, so nobody
//! looks at its result.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use ochre_base::ledger::holder::{self, Holder};
use ochre_base::ledger::{self, Held};
use ochre_base::memory::occupied;
use ochre_base::plant;
use ochre_os::thread::{self, Thread};
use ochre_os::time::monotonic;

use crate::clock::GAP_MAX;
use crate::record::Stub;
use crate::store::{ColdStore, PATIENCE};

/// The reason why a cold value cannot be had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Two reads have failed, or have returned other bytes than were written.
    #[error("the file of maxdisk is damaged or unreadable")]
    Damaged,
    /// The disk has not answered within [`PATIENCE`].
    #[error("the file of maxdisk has not answered for 5 seconds")]
    TimedOut,
    /// The process has no room for the value.
    #[error("there is no memory to read a value from the file of maxdisk")]
    NoMemory,
}

pub(crate) type Outcome = Result<Arc<Vec<u8>>, ReadError>;

/// The values of some stubs, which may still be on their way. All clones are the same request.
#[derive(Debug, Clone)]
pub struct Fetch(Arc<Request>);

#[derive(Debug)]
pub(crate) struct Request {
    /// In the order of their addresses, each once.
    pub(crate) stubs: Vec<Stub>,
    outcomes: OnceLock<Vec<Outcome>>,
    pub(crate) began: Duration,
    /// The running time at which it fails.
    deadline: Duration,
    waker: Waker,
    _held: Held<holder::Cold>,
}

/// A request with an empty buffer for each of its values.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) request: Arc<Request>,
    pub(crate) values: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(crate) struct Fetches {
    /// The jobs that no thread has taken.
    pub(crate) queue: VecDeque<Job>,
    /// The requests that may not have ended, oldest first.
    open: VecDeque<Weak<Request>>,
}

impl Request {
    /// Gives the request its outcomes, unless it has ended. Returns whether it had not.
    pub(crate) fn end(self: Arc<Self>, outcomes: Vec<Outcome>) -> bool {
        let waker = self.outcomes.set(outcomes).is_ok().then(|| self.waker.clone());
        // The thread that has allocated the values frees them, or its command's budget would not get them back.
        drop(self);
        waker.map(Waker::wake).is_some()
    }

    fn has_ended(&self) -> bool {
        self.outcomes.get().is_some()
    }
}

impl Fetch {
    /// The memory that a fetch of these stubs takes: that of the values, and of the longest one's blocks.
    pub fn bytes_for(stubs: &[Stub]) -> usize {
        let lengths = stubs.iter().map(|stub| stub.length());
        lengths.clone().map(held_bytes).sum::<usize>() + lengths.max().unwrap_or(0)
    }

    /// Whether all values have arrived or failed.
    pub fn has_ended(&self) -> bool {
        self.0.has_ended()
    }

    /// The value of a stub; `None` if it was not asked for, or the fetch has not ended.
    pub fn get(&self, stub: Stub) -> Option<Outcome> {
        let outcomes = self.0.outcomes.get()?;
        let found = self.0.stubs.binary_search_by_key(&stub.address, |it| it.address);
        plant!(CarryWithoutAddress, return outcomes.get(found.unwrap_or(0)).cloned());
        Some(outcomes[found.ok()?].clone())
    }
}

/// The memory that a fetch has for a value of `len` bytes.
fn held_bytes(len: usize) -> usize {
    const OVERHEAD: usize = 96;
    occupied(len) + OVERHEAD
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl ColdStore {
    /// Asks for the values of `stubs`, and calls `waker` when the fetch has ended. The caller has taken
    /// [`Fetch::bytes_for`] them.
    pub fn fetch(&self, mut stubs: Vec<Stub>, waker: Waker) -> Fetch {
        stubs.sort_unstable_by_key(|stub| stub.address);
        stubs.dedup();
        let values = stubs.iter().map(|stub| Vec::with_capacity(stub.length())).collect();
        let _held = Held::new(stubs.iter().map(|stub| held_bytes(stub.length())).sum());
        let began = monotonic();

        let mut state = self.state.lock();
        let deadline = state.clock.at(began) + PATIENCE;
        let outcomes = OnceLock::new();
        let request = Arc::new(Request { stubs, outcomes, began, deadline, waker, _held });
        let Fetches { queue, open } = &mut state.fetches;
        while open.pop_front_if(|it| it.strong_count() == 0).is_some() {}
        open.push_back(Arc::downgrade(&request));
        queue.push_back(Job { request: Arc::clone(&request), values });
        state.figures.reads += request.stubs.len() as u64;
        drop(state);

        self.fetch_queued.notify_one();
        Fetch(request)
    }

    /// Like [`ColdStore::fetch`], but blocks until the fetch has ended.
    pub fn fetch_now(&self, stubs: Vec<Stub>) -> Fetch {
        let fetch = self.fetch(stubs, Waker::from(Arc::new(Unpark(thread::current()))));
        while !fetch.has_ended() {
            thread::park_timeout(GAP_MAX / 4);
            if !fetch.has_ended() {
                self.fail_late_fetches();
            }
        }
        fetch
    }

    /// Like [`ColdStore::fetch`], for a command that blocks with its locks held.
    pub fn read_in_place(&self, stubs: Vec<Stub>) -> Fetch {
        self.state.lock().figures.reads_in_place += stubs.len() as u64;
        self.fetch_now(stubs)
    }

    /// Blocks for values that are only copied, as into a snapshot. It takes the memory for long ones itself.
    pub fn read(&self, stubs: Vec<Stub>) -> Result<Fetch, ReadError> {
        let bytes = Fetch::bytes_for(&stubs);
        let ask = || ledger::take_with(holder::Cold::ROW.priority, bytes);
        let _room =
            (bytes > ledger::step()).then(ask).transpose().map_err(|_| ReadError::NoMemory)?;
        Ok(self.fetch_now(stubs))
    }

    /// Ends the fetches that have waited for [`PATIENCE`]. Call it a few times a second.
    pub fn fail_late_fetches(&self) {
        let mut late = Vec::new();
        let mut state = self.state.lock();
        let now = state.clock.at(monotonic());
        let is_closed = state.is_closed;
        let is_late = |request: &Request| is_closed || now >= request.deadline;
        state.fetches.open.retain(|request| {
            let Some(request) = request.upgrade().filter(|it| !it.has_ended()) else {
                return false;
            };
            let stays = !is_late(&request);
            late.extend((!stays).then_some(request));
            stays
        });
        state.fetches.queue.retain(|job| !is_late(&job.request));
        drop(state);
        late.into_iter().for_each(|request| self.fail(request));
    }

    fn fail(&self, request: Arc<Request>) {
        let count = request.stubs.len();
        if request.end(vec![Err(ReadError::TimedOut); count]) {
            let news = "A read of the file of maxdisk has taken more than 5 seconds";
            self.state.lock().note_failed_reads(count, news.into());
        }
    }
}
