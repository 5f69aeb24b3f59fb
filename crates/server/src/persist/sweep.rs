//! Saves the cold values of a snapshot in the order of the disk, on several threads.
//!
//! Before the walk of the arenas, each thread reads whole regions, and claims the entries whose stubs the snapshot
//! still needs. The walk finds whatever is left, so a sweep may end at any time, and I9 rests on the marks alone.
//! The hot values then come last in the file, so a load ends with them in memory.
//!
//! A thread hands its records over before it reads again. So a disk that hangs keeps no claimed key, and the
//! snapshot's thread leaves such a thread behind.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::ledger::{self, Held, holder};
use ochre_base::memory::Working;
use ochre_cold::{ColdStore, PATIENCE, Scan};
use ochre_engine::engine::Engine;
use ochre_keyspace::snapshot::Walker;
use ochre_os::sync::{Condvar, Mutex};
use ochre_os::thread;

use super::capture::{Encoded, Records};
use super::share::Share;
use crate::process::clock::Clock;
use crate::process::{instance, log, reason};

const THREADS_MAX: usize = 8;
/// The steps of the ledger that a thread needs at most: for the blocks that it reads, and for its records.
const THREAD_STEPS: usize = 4;
/// The length from which a value is left to the walk, in bytes. The disk reads it as quickly there.
const LEN_MAX: usize = 128 << 10;
/// The time between two steps of the snapshot's thread, while no records come.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The encoded records of one read, with their memory.
type Batch = (Vec<Encoded>, Held<holder::Snapshot>);

/// The state that the threads of one sweep share.
struct Sweep {
    engine: &'static Engine,
    walker: Walker,
    records: Arc<Records>,
    /// Whether the threads leave the CPUs to the clients.
    rests: bool,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    regions: VecDeque<Range<u64>>,
    batches: Vec<Batch>,
    /// Number of the threads that have not ended, and of those among them that have claimed keys.
    running: usize,
    encoding: usize,
    /// No thread may claim another key.
    is_closed: bool,
}

/// Runs a sweep, if there are cold values. `step` drains `records`, and is also called while nothing comes.
pub(super) fn run(
    engine: &'static Engine,
    walker: &Walker,
    records: &Arc<Records>,
    rests: bool,
    mut step: impl FnMut(),
) {
    let Some(store) = engine.shards.cold.store() else { return };
    let regions = VecDeque::from(store.written_regions());
    let spare = ledger::available::<holder::Snapshot>() / 2 / (THREAD_STEPS * ledger::step());
    let threads = thread::cpus().min(THREADS_MAX).min(spare).min(regions.len());
    let sweep = Arc::new(Sweep {
        engine,
        walker: walker.clone(),
        records: Arc::clone(records),
        rests,
        state: Mutex::new(State { regions, running: threads, ..State::default() }),
        changed: Condvar::default(),
    });
    for _ in 0..threads {
        let own = Arc::clone(&sweep);
        if let Err(error) = instance::spawn("snapshot-sweep", move || own.work(store)) {
            log::debug(&format!("A snapshot does without a thread: {}", reason(&error)));
            sweep.state.lock().running -= 1;
        }
    }

    let mut idle = Duration::ZERO;
    loop {
        let _step = Working::begin();
        let (batches, has_ended) = sweep.take(idle >= PATIENCE);
        idle = if batches.is_empty() { idle + POLL_INTERVAL } else { Duration::ZERO };
        for (pieces, held) in batches {
            // The drain declares each piece while it writes it.
            records.add(pieces);
            drop(held);
            step();
        }
        walker.close_open_keys(&engine.shards, &mut step);
        if has_ended {
            return;
        }
    }
}

impl Sweep {
    /// Waits briefly for records. Also returns whether they are the last.
    fn take(&self, has_stalled: bool) -> (Vec<Batch>, bool) {
        let mut state = self.state.lock();
        if state.batches.is_empty() && state.running > 0 {
            self.changed.wait_for(&mut state, POLL_INTERVAL);
        }
        state.is_closed |= has_stalled || state.running == 0 || self.records.is_given_up();
        self.changed.notify_all();
        (std::mem::take(&mut state.batches), state.is_closed && state.encoding == 0)
    }

    fn work(&self, store: &ColdStore) {
        let clock = Clock::new();
        let mut share = Share::new(&clock);
        let next_region = || {
            let mut state = self.state.lock();
            let is_open = !state.is_closed;
            state.regions.pop_front_if(|_| is_open)
        };
        while let Some(region) = next_region() {
            if let Err(error) = self.sweep(store.scan(region, LEN_MAX), &mut share) {
                log::debug(&format!("A snapshot reads a region key by key: {}", reason(&error)));
            }
        }
        self.state.lock().running -= 1;
        self.changed.notify_all();
    }

    fn sweep(&self, mut scan: Scan<'_>, share: &mut Share<'_>) -> io::Result<()> {
        while scan.read()? && self.begin_batch() {
            let working = Working::begin();
            let mut pieces = Vec::new();
            let shards = &self.engine.shards;
            let result = self.records.encode_scanned(shards, &self.walker, &mut scan, &mut pieces);
            let held = Held::new(pieces.iter().map(|it| it.bytes.capacity()).sum());
            drop(working);

            let mut state = self.state.lock();
            state.batches.push((pieces, held));
            state.encoding -= 1;
            drop(state);
            self.changed.notify_all();

            result?;
            if self.rests {
                share.rest(self.records.is_pressed());
            }
        }
        Ok(())
    }

    /// Waits until the snapshot's thread has taken the earlier records. Returns false if the sweep has ended.
    fn begin_batch(&self) -> bool {
        let mut state = self.state.lock();
        while !state.is_closed && state.batches.len() + state.encoding > state.running {
            self.changed.wait(&mut state);
        }
        state.encoding += usize::from(!state.is_closed);
        !state.is_closed
    }
}
