//! The row that describes a kind of client or a disturbance, the thread that runs it, and the state
//! that all threads of a round share.

use super::connection::{Connection, Failure, Outcome};
use super::data::BUSY_LOOP;
use super::{atomicity, delivery};
use ochre_base::rng::Rng;
use ochre_testkit::TempDir;
use ochre_testkit::time::Instant;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// Performs and checks one operation, given a connection to the primary. Only `Ok` counts as a
/// completed operation.
pub(super) type Step = fn(&mut Actor, &mut Connection) -> Outcome;

/// Checks the primary after all clients have stopped.
pub(super) type FinalCheck = fn(&Round, &mut Connection) -> Outcome;

/// A kind of client, or a disturbance.
pub(super) struct Kind {
    pub(super) name: &'static str,
    /// One step for each thread, which repeats it.
    pub(super) steps: &'static [Step],
    /// Mean pause before each step, in milliseconds.
    pause_ms: u64,
    pub(super) final_check: FinalCheck,
    /// Whether the kind stops before the last part of the load.
    pub(super) ends_early: bool,
}

impl Kind {
    pub(super) const fn new(name: &'static str, pause_ms: u64, steps: &'static [Step]) -> Kind {
        Kind { name, steps, pause_ms, final_check: |_, _| Ok(()), ends_early: false }
    }

    pub(super) const fn with_final_check(self, final_check: FinalCheck) -> Kind {
        Kind { final_check, ..self }
    }

    pub(super) const fn ending_early(self) -> Kind {
        Kind { ends_early: true, ..self }
    }
}

/// The state that all threads of a round share.
#[derive(Default)]
pub(super) struct Round {
    /// False if the server under test is a peer, which lacks some commands.
    pub(super) is_ochre: bool,
    pub(super) primary_port: u16,
    pub(super) primary_pid: u32,
    pub(super) replica_port: u16,
    /// The primary's snapshot file.
    pub(super) rdb_path: PathBuf,
    /// Iterations of [`BUSY_LOOP`] that take one millisecond.
    pub(super) iterations_per_ms: AtomicU64,
    pub(super) violations: Mutex<Vec<String>>,
    /// IDs of the connections that may be killed.
    pub(super) killable: Mutex<Vec<i64>>,
    /// Copies of snapshots that were taken under load.
    pub(super) snapshots: Mutex<Vec<TempDir>>,
    /// Incremented before and after each reload, so it is odd during one.
    pub(super) reload_epoch: AtomicU64,
    /// Held during a CLIENT PAUSE, and by steps that must not overlap with one.
    pub(super) pause_lock: Mutex<()>,
    /// Held during a reload, and by steps that make the server write its snapshot file.
    pub(super) rdb_lock: Mutex<()>,
    pub(super) atomicity: atomicity::Records,
    pub(super) delivery: delivery::Records,
}

impl Round {
    pub(super) fn report(&self, source: &str, failure: &Failure) {
        self.violations.lock().unwrap().push(format!("{source}: {failure}"));
    }

    /// Reports a failure as a violation, or returns the value.
    pub(super) fn check<T>(&self, source: &str, outcome: Outcome<T>) -> Option<T> {
        outcome.inspect_err(|failure| self.report(source, failure)).ok()
    }

    /// Holds off CLIENT PAUSE on a peer. Valkey 9.1 can leave a pipeline unanswered after a pause
    /// if the pipeline is larger than one socket read.
    pub(super) fn protect_large_pipeline(&self) -> Option<MutexGuard<'_, ()>> {
        (!self.is_ochre).then(|| self.pause_lock.lock().unwrap())
    }

    /// Measures the speed of scripts, so that slow scripts take equally long in every build.
    pub(super) fn measure_scripts(&self, primary: &mut Connection) -> Outcome {
        const ITERATIONS: u64 = 200_000;
        for _ in 0..4 {
            let start = Instant::now();
            primary.call(&format!("EVAL \"{BUSY_LOOP}\" 0 {ITERATIONS}"))?;
            let micros = start.elapsed().as_micros() as u64;
            self.iterations_per_ms.fetch_max(ITERATIONS * 1000 / micros.max(1), SeqCst);
        }
        Ok(())
    }
}

/// The state that one thread shares with the thread that leads the round.
#[derive(Default)]
pub(super) struct Progress {
    completed: AtomicU64,
    /// The reason why the latest incomplete step had no effect.
    pub(super) last_refusal: Mutex<String>,
    pub(super) must_stop: AtomicBool,
}

impl Progress {
    pub(super) fn completed(&self) -> u64 {
        self.completed.load(SeqCst)
    }
}

/// One thread of a kind of client or of a disturbance.
pub(super) struct Actor<'a> {
    pub(super) round: &'a Round,
    /// The thread's position in [`Kind::steps`].
    pub(super) number: usize,
    /// Numbers that the thread keeps from step to step.
    pub(super) memory: BTreeMap<String, i64>,
    rng: Rng,
    second: Option<Connection>,
    is_killable: bool,
}

impl<'a> Actor<'a> {
    pub(super) fn new(round: &'a Round, number: usize, seed: u64) -> Self {
        let memory = BTreeMap::new();
        let rng = Rng::new(seed);
        Actor { round, number, memory, rng, second: None, is_killable: false }
    }

    /// Repeats the step until the thread must stop or finds a violation.
    pub(super) fn run(mut self, kind: &Kind, progress: &Progress) {
        let source = format!("{} {}", kind.name, self.number);
        self.round.check(&source, self.repeat(kind, progress));
    }

    fn repeat(&mut self, kind: &Kind, progress: &Progress) -> Outcome {
        let mut connection = Connection::open(self.round.primary_port)?;
        loop {
            std::thread::park_timeout(Duration::from_micros(self.below(2000 * kind.pause_ms + 1)));
            if progress.must_stop.load(SeqCst) {
                return Ok(());
            }
            match kind.steps[self.number](self, &mut connection) {
                Ok(()) => _ = progress.completed.fetch_add(1, SeqCst),
                Err(Failure::NoEffect(reason)) => *progress.last_refusal.lock().unwrap() = reason,
                Err(Failure::Disconnected(_)) if self.is_killable => {
                    self.is_killable = false;
                    connection = Connection::open(self.round.primary_port)?;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Offers the connection to the `kill` disturbance. The thread reconnects after a kill.
    pub(super) fn allow_kill(&mut self, connection: &mut Connection) -> Outcome {
        if !self.is_killable {
            let id = connection.integer("CLIENT ID")?;
            self.is_killable = true;
            self.round.killable.lock().unwrap().push(id);
        }
        Ok(())
    }

    /// Returns the thread's second connection. The first call opens it.
    pub(super) fn second_connection(&mut self, port: u16) -> Outcome<&mut Connection> {
        let connection = self.second.take().map_or_else(|| Connection::open(port), Ok)?;
        Ok(self.second.insert(connection))
    }

    /// Returns a random number in `0..limit`.
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.rng.below(limit)
    }

    /// Returns a random item.
    pub(super) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// Returns an argument for [`BUSY_LOOP`]: often zero, sometimes enough for a slow script.
    pub(super) fn iterations(&mut self) -> u64 {
        let micros = self.pick(&[0, 0, 0, 500, 1500, 4000, 12_000]);
        self.round.iterations_per_ms.load(SeqCst) * micros / 1000
    }
}
