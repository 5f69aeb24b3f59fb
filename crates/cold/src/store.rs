//! The state that all users of one file share, and the counting of references to its records.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::{ledger, plant};
use ochre_os::sync::{Condvar, Mutex};
use ochre_os::time::monotonic;

use crate::blocks::BLOCK;
use crate::clock::RunningTime;
use crate::fetch::Fetches;
use crate::record::{Seal, Stub};
use crate::regions::{Referrer, Regions};
use crate::write::{Buffers, Refusal};

/// The running time after which a read, or a wait for a write buffer, has failed.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// The time for which a failed read counts against a leader.
const AILING: Duration = Duration::from_secs(60);
/// The largest size of an ordinary read or write, in bytes. A longer record goes alone.
const TRANSFER_MAX: usize = 1 << 20;

/// The file. All offsets, lengths and buffers are aligned to 4 KB.
pub trait Device: Debug + Send + Sync {
    /// Writes all of `bytes`. After an error, any part may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills each buffer from its offset.
    fn read_many(&self, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>>;
}

/// The cold values of one server.
///
/// It starts no thread. Its owner runs [`ColdStore::write`] and [`ColdStore::compact`] on one thread each, and
/// [`ColdStore::serve_reads`] on several.
#[derive(Debug)]
pub struct ColdStore {
    pub(crate) device: Arc<dyn Device>,
    pub(crate) seal: Seal,
    /// The size of an ordinary read or write, in bytes.
    pub(crate) transfer: usize,
    value_max: usize,
    pub(crate) state: Mutex<State>,
    /// Notified when a write buffer has been closed or written.
    pub(crate) buffers_changed: Condvar,
    /// Notified when a fetch has been queued.
    pub(crate) fetch_queued: Condvar,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) regions: Regions,
    pub(crate) buffers: Buffers,
    pub(crate) fetches: Fetches,
    pub(crate) figures: Figures,
    pub(crate) clock: RunningTime,
    /// The last failure that the operator has not been told of.
    pub(crate) news: Option<String>,
    read_failed_at: Option<Duration>,
    pub(crate) is_closed: bool,
}

/// The sizes and counters of a store. All sizes are those of records, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Figures {
    /// Number of stubs.
    pub keys: u64,
    /// The records that stubs refer to.
    pub live_bytes: u64,
    /// The limit of [`Figures::live_bytes`].
    pub live_max: u64,
    /// The records that compaction can drop.
    pub dead_bytes: u64,
    /// The free regions.
    pub free_bytes: u64,
    /// Number of values that were asked for, and the sum of their waits in microseconds.
    pub reads: u64,
    /// See [`Figures::reads`].
    pub read_us: u64,
    /// Number of those values that a command has waited for under its locks.
    pub reads_in_place: u64,
    /// Number of values that could not be read, or not in time.
    pub read_errors: u64,
    /// The records that spills have written.
    pub spilled_bytes: u64,
    /// The records that compaction has written again.
    pub compacted_bytes: u64,
    /// Number of times that a spill had to wait for the disk.
    pub write_waits: u64,
    /// Number of writes that have failed.
    pub write_errors: u64,
}

impl ColdStore {
    /// Creates a store in a file of `bytes`, which must be at least 1 MB.
    pub fn new(device: Arc<dyn Device>, bytes: u64) -> io::Result<Arc<Self>> {
        let regions = Regions::new(bytes);
        let region = regions.bytes as usize;
        let transfer = TRANSFER_MAX.min(region / 2).min(ledger::step()) / BLOCK * BLOCK;
        let state = State {
            regions,
            buffers: Buffers::default(),
            fetches: Fetches::default(),
            figures: Figures::default(),
            clock: RunningTime::default(),
            news: None,
            read_failed_at: None,
            is_closed: false,
        };
        Ok(Arc::new(Self {
            device,
            seal: Seal::new()?,
            transfer,
            // A record does not span regions, so a longer one would waste too much at their ends.
            value_max: Stub::LEN_MAX.min(region / 8),
            state: Mutex::new(state),
            buffers_changed: Condvar::default(),
            fetch_queued: Condvar::default(),
        }))
    }

    /// Uses the room of a file that has grown to `bytes`.
    pub fn grow(&self, bytes: u64) {
        self.state.lock().regions.grow(bytes);
    }

    /// The length of the longest value that it takes, in bytes.
    pub fn value_max(&self) -> usize {
        self.value_max
    }

    /// Ends the threads. Later reads fail.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.buffers_changed.notify_all();
        self.fetch_queued.notify_all();
        self.fail_late_fetches();
    }

    /// The present figures. O(regions).
    pub fn figures(&self) -> Figures {
        let state = self.state.lock();
        let (free_bytes, dead_bytes) = state.regions.free_and_dead();
        let live_max = state.regions.live_max();
        Figures {
            live_bytes: state.regions.live,
            live_max,
            dead_bytes,
            free_bytes,
            ..state.figures
        }
    }

    /// The last failure of the disk since the previous call, as a line for the log.
    pub fn take_news(&self) -> Option<String> {
        self.state.lock().news.take()
    }

    /// Counts a stub that has entered a database. Its record must be held meanwhile.
    pub fn add_stub(&self, stub: Stub) {
        let mut state = self.state.lock();
        state.figures.keys += 1;
        state.retain(stub, Referrer::Data);
    }

    /// Takes a stub that has left a database out of the counts.
    pub fn remove_stub(&self, stub: Stub) {
        let mut state = self.state.lock();
        state.figures.keys -= 1;
        state.release(stub, Referrer::Data);
    }

    /// Keeps the record of a stub that is in a database, also after the stub has gone.
    pub fn hold(self: &Arc<Self>, stub: Stub) -> Hold {
        self.state.lock().retain(stub, Referrer::Data);
        Hold { store: Arc::clone(self), stub, by: Referrer::Data }
    }

    /// Like [`ColdStore::hold`], for a snapshot.
    pub fn hold_captured(self: &Arc<Self>, stub: Stub) -> Hold {
        self.state.lock().retain(stub, Referrer::Snapshot);
        Hold { store: Arc::clone(self), stub, by: Referrer::Snapshot }
    }

    /// The reason why another node should lead a group, if the disk has lately failed.
    pub fn ailment(&self) -> Option<&'static str> {
        if self.check_room() == Err(Refusal::Failing) {
            return Some("its file of maxdisk cannot be written");
        }
        let failed_at = self.state.lock().read_failed_at?;
        (monotonic() < failed_at + AILING).then_some("its file of maxdisk cannot be read")
    }

    /// Compares the regions' counts with all stubs. Returns the bytes that only something else refers to, or `None`
    /// if a region counts too little.
    pub fn check(&self, stubs: impl Iterator<Item = Stub>) -> Option<u64> {
        let state = self.state.lock();
        let mut left = BTreeMap::from_iter(state.regions.live_bytes());
        for stub in stubs {
            let live = left.get_mut(&(stub.address - stub.address % state.regions.bytes))?;
            *live = live.checked_sub(stub.record_bytes() as u64)?;
        }
        Some(left.values().sum())
    }
}

impl State {
    /// Counts values that could not be read, and tells the operator why.
    pub(crate) fn note_failed_reads(&mut self, count: usize, news: String) {
        self.figures.read_errors += count as u64;
        self.news = Some(news);
        self.read_failed_at = Some(monotonic());
    }

    fn retain(&mut self, stub: Stub, by: Referrer) {
        plant!(
            UncountedCapture,
            if by == Referrer::Snapshot {
                return;
            }
        );
        self.regions.retain(stub.address, stub.record_bytes() as u64, by);
    }

    fn release(&mut self, stub: Stub, by: Referrer) {
        plant!(
            UncountedCapture,
            if by == Referrer::Snapshot {
                return;
            }
        );
        if self.regions.release(stub.address, stub.record_bytes() as u64, by) {
            self.buffers.note_progress();
        }
    }
}

/// A reference to a record from outside the databases.
#[derive(Debug)]
pub struct Hold {
    pub(crate) store: Arc<ColdStore>,
    pub(crate) stub: Stub,
    pub(crate) by: Referrer,
}

impl Hold {
    /// The record's stub.
    pub fn stub(&self) -> Stub {
        self.stub
    }

    /// Whether the record's region still exists, as I42 demands.
    pub fn has_region(&self) -> bool {
        self.store.state.lock().regions.offset_of(self.stub.address).is_some()
    }

    /// The store that has the record.
    pub fn store(&self) -> &Arc<ColdStore> {
        &self.store
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.store.state.lock().release(self.stub, self.by);
    }
}
