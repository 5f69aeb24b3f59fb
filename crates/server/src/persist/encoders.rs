//! The threads that encode a snapshot beside its own thread, which alone writes.
//!
//! **Regions.** Before the walk of the arenas, each encoder reads whole regions of the cold file, and claims the
//! entries whose stubs the snapshot still needs. The walk finds whatever is left, so this may end at any time, and I9
//! rests on the marks alone. The hot values then come last in the file, so a load ends with them in memory.
//!
//! **Runs.** The snapshot's thread hands runs of copied entries over, and encodes those for which no encoder is free.
//!
//! An encoder starts when there is work and a CPU for it, and ends when the ledger refuses its memory. It hands its
//! records over before it reads again. So a disk that hangs keeps no claimed key, and the snapshot leaves that thread behind.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::ledger::{self, Held, Room, holder};
use ochre_base::memory::Working;
use ochre_cold::{PATIENCE, Scan};
use ochre_engine::engine::Engine;
use ochre_keyspace::shard::DbIndex;
use ochre_keyspace::snapshot::{Capture, Walker};
use ochre_os::sync::{Condvar, Mutex, MutexGuard};
use ochre_os::time::thread_time;
use ochre_os::{simulation, thread};
use ochre_rdb::KeysEncoder;

use super::capture::{Encoded, PIECE_BYTES, Records};
use super::copies::Run;
use crate::process::{instance, log, reason};

/// The most threads that encode one snapshot at a time.
const THREADS_MAX: usize = 8;
/// The length from which a cold value is left to the walk, in bytes. The disk reads it as quickly there.
const LEN_MAX: usize = 128 << 10;
/// The size from which a run is worth the wake-up of a thread, in bytes.
const RUN_MIN: usize = 32 << 10;
/// Number of steps after which the snapshot's thread collects all copies, also those of writers.
const POLL_EVERY: u32 = 16;
/// The time between two steps of the snapshot's thread, while no records come.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The most CPUs that one snapshot uses.
pub(super) fn cpus_max() -> usize {
    thread::cpus().min(THREADS_MAX)
}

/// Whole records, with their memory.
type Batch = (Vec<Encoded>, Held<holder::Snapshot>);

/// The encoders of one snapshot, as its thread sees them. They end when this is dropped.
pub(super) struct Encoders {
    shared: Arc<Shared>,
    /// For the runs that the snapshot's thread encodes itself.
    own: RefCell<KeysEncoder>,
}

/// The state of one encoder's thread.
struct Encoder {
    is_first: bool,
    keys: KeysEncoder,
    /// The part of its CPU time that [`State::cpu_time`] has.
    charged: Duration,
}

struct Shared {
    engine: &'static Engine,
    walker: Walker,
    records: Arc<Records>,
    state: Mutex<State>,
    /// Notified when an encoder may go on.
    work_came: Condvar,
    /// Notified when the snapshot's thread may go on.
    records_came: Condvar,
}

#[derive(Default)]
struct State {
    regions: VecDeque<Range<u64>>,
    runs: VecDeque<Run>,
    batches: Vec<Batch>,
    /// The database of the runs that were last handed over.
    db: DbIndex,
    /// Number of steps since the last collection of all copies.
    steps: u32,
    /// Number of the threads that have not ended, and its limit.
    threads: usize,
    threads_max: usize,
    /// Number of CPUs that the snapshot may use now.
    cpus: usize,
    /// Numbers of the threads that have a region, that have claimed keys of one, and that have a run.
    scanning: usize,
    claiming: usize,
    encoding: usize,
    /// Whether keys may be claimed.
    is_scanning: bool,
    is_closed: bool,
    /// The CPU time that the encoders have taken.
    cpu_time: Duration,
}

impl State {
    /// Number of encoders that may work at a time. During the walk, the snapshot's thread needs a CPU too.
    fn width(&self) -> usize {
        (self.cpus - usize::from(!self.is_scanning)).min(self.threads_max)
    }

    /// Whether an encoder may begin a batch.
    fn has_turn(&self) -> bool {
        let width = self.width().max(1);
        self.claiming + self.encoding < width && self.batches.len() <= 2 * width
    }
}

impl Encoders {
    pub(super) fn new(engine: &'static Engine, walker: &Walker, records: &Arc<Records>) -> Self {
        let shared = Arc::new(Shared {
            engine,
            walker: walker.clone(),
            records: Arc::clone(records),
            state: Mutex::new(State { threads_max: cpus_max(), cpus: 1, ..State::default() }),
            work_came: Condvar::default(),
            records_came: Condvar::default(),
        });
        Self { shared, own: RefCell::new(records.encoder()) }
    }

    /// Sets the number of CPUs that the snapshot may use. Returns the CPU time that the encoders have taken so far.
    pub(super) fn allow(&self, cpus: usize) -> Duration {
        let mut state = self.shared.state.lock();
        if std::mem::replace(&mut state.cpus, cpus) < cpus {
            self.shared.work_came.notify_all();
        }
        state.cpu_time
    }

    /// Saves the cold values in the order of the disk. `step` calls [`Encoders::drain`], also while nothing comes.
    pub(super) fn scan_regions(&self, mut step: impl FnMut()) {
        let Shared { engine, walker, records, .. } = &*self.shared;
        let Some(store) = engine.shards.cold.store() else { return };
        let regions = VecDeque::from(store.written_regions());
        let mut state = self.shared.state.lock();
        state.regions = regions;
        state.is_scanning = true;

        let mut idle = Duration::ZERO;
        while state.is_scanning || state.claiming > 0 {
            if !state.regions.is_empty() {
                self.start_thread(&mut state);
            }
            let has_work = state.scanning > 0 || (state.threads > 0 && !state.regions.is_empty());
            if has_work && state.batches.is_empty() {
                self.shared.records_came.wait_for(&mut state, POLL_INTERVAL);
            }
            idle = if state.batches.is_empty() { idle + POLL_INTERVAL } else { Duration::ZERO };
            if !has_work || idle >= PATIENCE || records.is_given_up() {
                state.is_scanning = false;
                state.regions.clear();
                self.shared.work_came.notify_all();
            }
            MutexGuard::unlocked(&mut state, || walker.close_open_keys(&engine.shards, &mut step));
        }
    }

    /// Starts one more thread, if the snapshot may use it.
    fn start_thread(&self, state: &mut MutexGuard<'_, State>) {
        if state.threads >= state.width() {
            return;
        }
        let is_first = state.threads == 0;
        state.threads += 1;
        let shared = Arc::clone(&self.shared);
        let spawn = || instance::spawn("snapshot-encode", move || shared.work(is_first));
        if let Err(error) = MutexGuard::unlocked(state, spawn) {
            log::debug(&format!("A snapshot does without a thread: {}", reason(&error)));
            state.threads -= 1;
            state.threads_max = state.threads;
        }
    }

    /// Passes the records of the captured entries to `write` in small pieces, and all of them if `is_last`. While a key
    /// is partly written, it passes only that record. Records are grouped by database, `current` first.
    pub(super) fn drain(
        &self,
        is_last: bool,
        current: Option<DbIndex>,
        mut write: impl FnMut(&Encoded),
    ) {
        let records = &self.shared.records;
        let (parts, is_open) = records.take_parts();
        let current = parts.last().map(|it| it.db).or(current);
        let mut write = |encoded: Encoded| {
            // The sink may block for long.
            let _held = Held::<holder::Snapshot>::new(encoded.bytes.capacity());
            write(&encoded);
        };
        parts.into_iter().for_each(&mut write);
        // No other record may be written into the middle of an open one.
        if is_open {
            return;
        }

        let mut state = self.shared.state.lock();
        state.steps = if is_last { 0 } else { (state.steps + 1) % POLL_EVERY };
        let takes_all = state.steps == 0;
        let lets_runs_fill = !takes_all && state.width() > 0;
        self.write_batches(&mut state, &mut write);
        drop(state);

        for run in records.copies.take(takes_all, lets_runs_fill, current) {
            if let Some(run) = self.hand_over(run, &mut write) {
                self.encode(run, &mut write);
            }
        }
        if is_last {
            self.finish_runs(&mut self.shared.state.lock(), &mut write);
        }
    }

    fn encode(&self, run: Run, write: &mut impl FnMut(Encoded)) {
        self.shared.records.encode(run, &mut self.own.borrow_mut(), write);
    }

    /// Queues a run for an encoder, or gives it back.
    fn hand_over(&self, run: Run, write: &mut impl FnMut(Encoded)) -> Option<Run> {
        let mut state = self.shared.state.lock();
        // A database should have one section.
        if std::mem::replace(&mut state.db, run.db) != run.db {
            self.finish_runs(&mut state, write);
        }

        // The simulation has little data.
        let is_worth = run.bytes() >= RUN_MIN || simulation::is_on();
        let is_wanted = !state.is_scanning && state.runs.len() < 2 * state.width();
        if !is_worth || !is_wanted || !run.has_only_small_values() {
            return Some(run);
        }
        state.runs.push_back(run);
        self.shared.work_came.notify_one();
        self.start_thread(&mut state);
        None
    }

    /// Writes the records of all runs that were handed over.
    fn finish_runs(&self, state: &mut MutexGuard<'_, State>, write: &mut impl FnMut(Encoded)) {
        loop {
            if !state.batches.is_empty() {
                self.write_batches(state, write);
            } else if let Some(run) = state.runs.pop_front() {
                MutexGuard::unlocked(state, || self.encode(run, write));
            } else if state.encoding > 0 {
                self.shared.records_came.wait(state);
            } else {
                return;
            }
        }
    }

    fn write_batches(&self, state: &mut MutexGuard<'_, State>, write: &mut impl FnMut(Encoded)) {
        let batches = std::mem::take(&mut state.batches);
        if batches.is_empty() {
            return;
        }
        self.shared.work_came.notify_all();
        MutexGuard::unlocked(state, || {
            for (pieces, mut held) in batches {
                for piece in pieces {
                    let bytes = piece.bytes.capacity();
                    // Another thread has allocated the piece, so it must count as freed before it is no longer held.
                    let working = Working::begin();
                    write(piece);
                    drop(working);
                    held.sub(bytes);
                }
            }
        });
    }
}

impl Drop for Encoders {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.is_closed = true;
        let left = (std::mem::take(&mut state.runs), std::mem::take(&mut state.batches));
        drop(state);
        self.shared.work_came.notify_all();
        drop(left);
    }
}

/// An encoder's place in one of the counts of [`State`].
struct Counted<'s> {
    shared: &'s Shared,
    count: fn(&mut State) -> &mut usize,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        // An embedded server outlives a panic, and the snapshot would lack this thread's keys.
        if std::thread::panicking() {
            self.shared.records.give_up();
        }
        *(self.count)(&mut self.shared.state.lock()) -= 1;
        self.shared.records_came.notify_one();
        self.shared.work_came.notify_one();
    }
}

impl Shared {
    fn count(&self, state: &mut State, count: fn(&mut State) -> &mut usize) -> Counted<'_> {
        *count(state) += 1;
        Counted { shared: self, count }
    }

    fn work(&self, is_first: bool) {
        log::debug("A snapshot uses one more thread");
        let mut own = Encoder { is_first, keys: self.records.encoder(), charged: Duration::ZERO };
        while self.work_once(&mut own) {}

        let mut state = self.state.lock();
        state.threads -= 1;
        state.threads_max = state.threads;
        self.records_came.notify_one();
    }

    /// Waits for a region or a run, and encodes it. Returns false if the thread should end.
    fn work_once(&self, own: &mut Encoder) -> bool {
        let mut state = self.state.lock();
        while !state.is_closed {
            if let Some(region) = state.regions.pop_front() {
                let _scanning = self.count(&mut state, |it| &mut it.scanning);
                drop(state);
                let store = self.engine.shards.cold.store().expect("a region has its store");
                return self.encode_region(store.scan(region, LEN_MAX), own).unwrap_or_else(
                    |error| {
                        log::debug(&format!(
                            "A snapshot reads a region key by key: {}",
                            reason(&error)
                        ));
                        true
                    },
                );
            }
            if state.has_turn()
                && let Some(run) = state.runs.pop_front()
            {
                let _encoding = self.count(&mut state, |it| &mut it.encoding);
                drop(state);
                return self.encode_run(run, own);
            }
            self.work_came.wait(&mut state);
        }
        false
    }

    /// Returns false if there is no memory.
    fn encode_run(&self, run: Run, own: &mut Encoder) -> bool {
        // A piece's buffer doubles as it grows.
        let Ok(_room) = ledger::take::<holder::Snapshot>(2 * PIECE_BYTES) else {
            self.state.lock().runs.push_front(run);
            return false;
        };
        let _working = Working::begin();
        let mut pieces = Vec::new();
        self.records.encode(run, &mut own.keys, &mut |piece| {
            // Only the end of a record counts a key.
            let is_whole = piece.keys > 0;
            pieces.push(piece);
            if is_whole {
                // Compressed entries can make a run's records far larger than the run.
                let mut state = self.deliver(std::mem::take(&mut pieces), &mut own.charged);
                while !state.is_closed && state.batches.len() > 4 * state.threads {
                    self.work_came.wait(&mut state);
                }
            }
        });
        true
    }

    /// Returns false if there is no memory.
    fn encode_region(&self, mut scan: Scan<'_>, own: &mut Encoder) -> io::Result<bool> {
        loop {
            // The room is for the blocks, and for the buffer of their records.
            let Some(_room) = self.room_to_scan(3 * scan.read_bytes(), own.is_first) else {
                return Ok(false);
            };
            let Some(_claiming) = scan.read()?.then(|| self.begin_claims()).flatten() else {
                return Ok(true);
            };

            let _working = Working::begin();
            let mut pieces = Vec::new();
            let shards = &self.engine.shards;
            let result = self.records.encode_scanned(shards, &self.walker, &mut scan, &mut pieces);
            drop(self.deliver(pieces, &mut own.charged));
            result?;
        }
    }

    /// Takes memory for a part of a region. The first thread has a higher claim and waits, because the walk would read
    /// the same values far more slowly.
    fn room_to_scan(&self, bytes: usize, is_first: bool) -> Option<Room> {
        if let Ok(room) = ledger::take::<holder::Snapshot>(bytes) {
            return Some(room);
        }
        let is_open = |state: &State| state.is_scanning && !state.is_closed;
        while is_first && is_open(&self.state.lock()) {
            match ledger::take::<holder::Cold>(bytes) {
                Ok(room) => return Some(room),
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
        }
        None
    }

    /// Waits for the thread's turn; `None` if no key may be claimed any more.
    fn begin_claims(&self) -> Option<Counted<'_>> {
        let mut state = self.state.lock();
        while state.is_scanning && !state.is_closed {
            if state.has_turn() {
                return Some(self.count(&mut state, |it| &mut it.claiming));
            }
            self.work_came.wait(&mut state);
        }
        None
    }

    /// Queues records for the snapshot's thread, and reports the CPU time since `charged`.
    fn deliver(&self, pieces: Vec<Encoded>, charged: &mut Duration) -> MutexGuard<'_, State> {
        let held = Held::new(pieces.iter().map(|it| it.bytes.capacity()).sum());
        let now = thread_time();
        let mut state = self.state.lock();
        state.cpu_time += now.saturating_sub(std::mem::replace(charged, now));
        state.batches.push((pieces, held));
        self.records_came.notify_one();
        state
    }
}
