//! Worker threads ("lanes") for parallel AOF replay. Commands of one shard always run in order on
//! the same lane.
//!
//! ```text
//! router --> lane 0: current batch --> at most DEPTH in a queue --> thread 0: shards 0, n, 2n, ..
//!        --> lane 1: ..                                              thread 1: shards 1, n+1, ..
//! ```
//!
//! A batch holds raw commands copied from the file and starts with a SELECT, so it is
//! self-contained. Batch buffers are recycled. A lane's thread starts when its first batch is full,
//! so small files need no threads. The caller runs small batches itself while all threads are idle;
//! otherwise each exclusive command would cost two wake-ups.
//!
//! Memory: [`IN_FLIGHT_BYTES`] (or one larger batch), plus one open batch per lane. Batches travel
//! through channels, without locks. The first failure stops the replay: dropping the lanes closes
//! the channels, and each thread exits after its current batch. A panicking thread closes its
//! channel, which counts as a failure.

use ochre_engine::engine::Engine;
use ochre_engine::request::replay::Replay;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::shard::DbIndex;
use ochre_os::channel::{Receiver, Sender, channel};
use ochre_os::thread::Scope;

use super::error::ReplayError;

/// Batch size in bytes: a few hundred commands, which amortizes the hand-over.
pub(super) const BATCH_BYTES: usize = 32 << 10;
/// Maximum batches in flight per lane, to keep its thread busy.
const DEPTH: usize = 8;
/// Maximum bytes in flight across all lanes. Only oversized batches reach it.
const IN_FLIGHT_BYTES: usize = 16 << 20;

/// The outcome of a batch. Its buffer comes back for reuse.
type BatchResult = Result<Vec<u8>, ReplayError>;

/// A lane's thread.
#[derive(Debug)]
struct Replayer {
    to: Sender<Vec<u8>>,
    back: Receiver<BatchResult>,
}

#[derive(Debug, Default)]
struct Lane {
    worker: Option<Replayer>,
    /// Batches queued for or running on the thread.
    in_flight: usize,
    /// The batch being filled.
    batch: Vec<u8>,
    db: DbIndex,
}

/// The worker lanes of a parallel AOF replay.
#[derive(Debug)]
pub(super) struct Lanes<'scope, 'env> {
    engine: &'static Engine,
    scope: Scope<'scope, 'env>,
    lanes: Vec<Lane>,
    /// The database for subsequent commands.
    db: DbIndex,
    /// Bytes in flight across all lanes.
    in_flight_bytes: usize,
    /// Recycled batch buffers.
    spare: Vec<Vec<u8>>,
    /// Runs batches on the calling thread.
    here: Replay,
}

impl<'scope, 'env> Lanes<'scope, 'env> {
    /// Creates `count` lanes, at least one, whose threads end within `scope`.
    pub(super) fn new(engine: &'static Engine, scope: Scope<'scope, 'env>, count: usize) -> Self {
        Self {
            engine,
            scope,
            lanes: (0..count.max(1)).map(|_| Lane::default()).collect(),
            db: 0,
            in_flight_bytes: 0,
            spare: Vec::new(),
            here: Replay::new(engine, LazyFree::inline(), engine.host.now()),
        }
    }

    /// The index of the replay thread for the key with this hash.
    #[inline]
    pub(super) fn of(&self, hash: u64) -> usize {
        usize::from(self.engine.shards.of(hash)) % self.lanes.len()
    }

    /// Selects the database for subsequent commands.
    pub(super) fn select(&mut self, db: DbIndex) {
        self.db = db;
    }

    /// Enqueues a command or a whole transaction on lane `at`.
    pub(super) fn give(&mut self, at: usize, command: &[u8]) -> Result<(), ReplayError> {
        let lane = &mut self.lanes[at];
        if lane.batch.is_empty() || lane.db != self.db {
            let number = self.db.to_string();
            let select = format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{number}\r\n", number.len());
            lane.batch.extend_from_slice(select.as_bytes());
            lane.db = self.db;
        }
        lane.batch.extend_from_slice(command);
        if lane.batch.len() >= BATCH_BYTES { self.hand_over(at) } else { Ok(()) }
    }

    /// Blocks until all enqueued commands have run.
    pub(super) fn settle(&mut self) -> Result<(), ReplayError> {
        let gathered: usize = self.lanes.iter().map(|lane| lane.batch.len()).sum();
        let is_cheaper_here = self.in_flight_bytes == 0 && gathered <= BATCH_BYTES;
        for at in 0..self.lanes.len() {
            if self.lanes[at].batch.is_empty() {
                continue;
            }
            if is_cheaper_here { self.run_here(at)? } else { self.hand_over(at)? }
        }
        self.drain()
    }

    /// Runs a lane's batch on the calling thread. The lane must have no batch in flight.
    fn run_here(&mut self, at: usize) -> Result<(), ReplayError> {
        debug_assert_eq!(self.lanes[at].in_flight, 0, "the batch would overtake earlier ones");
        let mut batch = std::mem::take(&mut self.lanes[at].batch);
        self.here
            .run(&mut batch)
            .map_err(|refusal| ReplayError::Refused { refusal, offset: None })?;
        self.keep(batch);
        Ok(())
    }

    /// Sends the batch to the lane's thread, waiting for queue capacity.
    fn hand_over(&mut self, at: usize) -> Result<(), ReplayError> {
        if self.lanes[at].worker.is_none() {
            match self.start(at) {
                Some(worker) => self.lanes[at].worker = Some(worker),
                // No thread is available: run the batch here.
                None => return self.run_here(at),
            }
        }

        if self.in_flight_bytes + self.lanes[at].batch.len() > IN_FLIGHT_BYTES {
            self.drain()?;
        }
        if self.lanes[at].in_flight >= DEPTH {
            self.take_back(at)?;
        }

        let next = self.spare.pop().unwrap_or_default();
        let lane = &mut self.lanes[at];
        let batch = std::mem::replace(&mut lane.batch, next);
        let bytes = batch.len();
        let sent = lane.worker.as_ref().map(|worker| worker.to.send(batch));
        if !matches!(sent, Some(Ok(()))) {
            return Err(ReplayError::LaneEnded);
        }

        lane.in_flight += 1;
        debug_assert!(lane.in_flight <= DEPTH);
        self.in_flight_bytes += bytes;
        Ok(())
    }

    /// Waits for one batch of a lane.
    fn take_back(&mut self, at: usize) -> Result<(), ReplayError> {
        let lane = &mut self.lanes[at];
        let Some(worker) = &lane.worker else { return Ok(()) };
        let batch = worker.back.recv().map_err(|_| ReplayError::LaneEnded)??;
        lane.in_flight -= 1;
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(batch.len());
        self.keep(batch);
        Ok(())
    }

    /// Waits for all batches in flight.
    fn drain(&mut self) -> Result<(), ReplayError> {
        for at in 0..self.lanes.len() {
            while self.lanes[at].in_flight > 0 {
                self.take_back(at)?;
            }
        }
        Ok(())
    }

    /// Recycles a batch buffer unless it is oversized.
    fn keep(&mut self, mut batch: Vec<u8>) {
        if batch.capacity() <= 4 * BATCH_BYTES {
            batch.clear();
            self.spare.push(batch);
        }
    }

    fn start(&self, at: usize) -> Option<Replayer> {
        let (to, batches) = channel::<Vec<u8>>();
        let (done, back) = channel::<BatchResult>();
        let engine = self.engine;
        let started =
            self.scope.spawn(&format!("aof-{at}"), move || work(engine, at, &batches, &done));
        started.ok().map(|()| Replayer { to, back })
    }
}

/// The main function of a lane's thread.
fn work(
    engine: &'static Engine,
    at: usize,
    batches: &Receiver<Vec<u8>>,
    done: &Sender<BatchResult>,
) {
    let mut runner = Replay::counted_by(engine, at, LazyFree::inline(), engine.host.now());
    while let Ok(mut batch) = batches.recv() {
        let result = runner.run(&mut batch).map(|()| batch);
        let result = result.map_err(|refusal| ReplayError::Refused { refusal, offset: None });
        let failed = result.is_err();
        // A closed channel means that the replay has failed elsewhere.
        if done.send(result).is_err() || failed {
            return;
        }
    }
}
