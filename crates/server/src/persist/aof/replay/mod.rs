//! Replays AOF commands, on the calling thread or in parallel.
//!
//! **Parallelism.** A handler accesses data only under its keys' locks. Commands in different lanes
//! ([`super::lanes`]) are therefore independent, and only the order within a lane matters. A
//! transaction is routed as one command with all of its keys. A command runs *exclusively*, after
//! all earlier and before all later ones, if it has no keys, takes all locks, spans lanes, runs
//! outside the locks (scripts, functions), may block, or is unknown. SELECT runs on the calling
//! thread, and each batch starts by selecting its database.
//!
//! **Equivalence with sequential replay.** One parser finds record and transaction boundaries in
//! order. Corruption or truncation is reported after all earlier commands have run. The commands of
//! a truncated transaction are queued, which validates them but changes nothing. A rejected command
//! fails startup; it runs exclusively, because only that path knows its offset.
//!
//! With one core, or while clients are blocked (serving them may write to other keys), everything
//! runs on the calling thread. With `key-load-delay` every command is finished before the next.

use std::io::Read;

use ochre_aof::walk::{Step, Walk};
use ochre_command::keys::each_key;
use ochre_command::spec::{Flags, KeyFlags};
use ochre_engine::engine::Engine;
use ochre_engine::request::replay::Replay;
use ochre_engine::state::registry::Run;
use ochre_keyspace::db::Key;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_os::thread;

use super::error::ReplayError;
use super::lanes::{BATCH_BYTES, Lanes};
use crate::persist::load::Pace;

/// Maximum replay threads. With more, the reader is the bottleneck.
const WORKERS_MAX: usize = 16;
/// Commands between checks of the clock.
const POLL_EVERY: u64 = 256;
/// Argument count that needs no allocation.
const FEW: usize = 8;

/// The remaining commands of a file.
#[derive(Debug)]
pub(super) struct Commands<R> {
    pub(super) read: R,
    /// Bytes already read, starting at offset `at`.
    pub(super) ahead: Vec<u8>,
    pub(super) at: u64,
    /// Total size of the preceding files, for progress reports.
    pub(super) before: u64,
    /// Offset at which to stop.
    pub(super) stop: u64,
}

/// The state of a file's tail.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The replay ended at a record boundary or the stop offset.
    Whole,
    /// The tail is torn; the file is valid up to this offset.
    Cut(u64),
}

/// Number of threads that may replay commands now.
pub(super) fn workers(engine: &Engine) -> usize {
    if engine.blocked_clients() > 0 {
        return 1;
    }
    thread::cpus().min(WORKERS_MAX)
}

/// Replays a file's commands, on worker threads if more than one is allowed.
pub(super) fn replay<R: Read>(
    engine: &'static Engine,
    commands: Commands<R>,
    workers: usize,
) -> Result<End, ReplayError> {
    let before = commands.before;
    let walk = Walk::new(commands.read, commands.ahead, commands.at).stop_at(commands.stop);
    if workers <= 1 {
        return run_here(engine, walk, before);
    }
    thread::scope(|scope| {
        let mut router = Router::new(engine, Lanes::new(engine, scope, workers));
        let result = route_all(engine, walk, before, &mut router);
        // Wait for the workers. Their errors precede this thread's in file order.
        router.finish().and(result)
    })
}

/// Replays in batches on the calling thread only.
fn run_here<R: Read>(
    engine: &'static Engine,
    mut walk: Walk<R>,
    before: u64,
) -> Result<End, ReplayError> {
    let mut runner = Replay::new(engine, LazyFree::inline(), engine.host.now());
    let mut pace = Pace::new(engine);
    loop {
        // `key-load-delay` applies after each command, so commands are not batched then.
        let most = if pace.waits() { 1 } else { usize::MAX };
        let step = walk.step(most)?;
        if step == Step::Commands {
            let result = runner.run(walk.run());
            result.map_err(|refusal| ReplayError::Refused {
                offset: Some(walk.offset_of(refusal.at)),
                refusal,
            })?;
            engine.loading.reached(before + walk.end());
            pace.after_key()?;
            pace.poll(|| engine.stats(0).total_commands)?;
        } else if let Some(end) = end(step, &walk) {
            return end;
        }
    }
}

fn route_all<R: Read>(
    engine: &'static Engine,
    mut walk: Walk<R>,
    before: u64,
    router: &mut Router<'_, '_>,
) -> Result<End, ReplayError> {
    let mut pace = Pace::new(engine);
    let mut count = 0;
    loop {
        let step = walk.step(1)?;
        if step != Step::Commands {
            match end(step, &walk) {
                Some(end) => return end,
                None => continue,
            }
        }

        let args = walk.args();
        let open = walk.multi().is_some();
        if args.len() <= FEW {
            let mut few = [&[][..]; FEW];
            let length = args.len();
            for (place, arg) in few.iter_mut().zip(args) {
                *place = arg;
            }
            router.accept(walk.bytes(), walk.offset(), &few[..length], open)?;
        } else {
            router.accept(walk.bytes(), walk.offset(), &args.collect::<Vec<_>>(), open)?;
        }

        count += 1;
        if pace.waits() {
            router.settle()?;
            pace.after_key()?;
        } else if count % POLL_EVERY != 0 {
            continue;
        }
        engine.loading.reached(before + walk.end());
        pace.poll(|| count)?;
    }
}

/// Maps a non-command step to the replay's result, or `None` to continue.
fn end<R: Read>(step: Step, walk: &Walk<R>) -> Option<Result<End, ReplayError>> {
    match step {
        Step::Commands | Step::Note(_) => None,
        Step::End => Some(Ok(End::Whole)),
        Step::Cut => Some(Ok(End::Cut(walk.good()))),
        Step::Broken(why) => Some(Err(ReplayError::Syntax { offset: walk.offset(), why })),
    }
}

/// The routing decision for a command or transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    /// Run on the replay thread with this index.
    Lane(usize),
    /// Run exclusively.
    Alone,
    /// The command is a SELECT.
    Select,
}

/// Consecutive commands with their file offsets.
#[derive(Debug, Default)]
struct Batch {
    bytes: Vec<u8>,
    offsets: Vec<u64>,
}

impl Batch {
    fn add(&mut self, bytes: &[u8], offset: u64) {
        self.bytes.extend_from_slice(bytes);
        self.offsets.push(offset);
    }

    fn append(&mut self, other: &Batch) {
        self.bytes.extend_from_slice(&other.bytes);
        self.offsets.extend_from_slice(&other.offsets);
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.offsets.clear();
        self.bytes.shrink_to(4 * BATCH_BYTES);
    }
}

/// A transaction that has not ended yet.
#[derive(Debug, Default)]
struct Transaction {
    commands: Batch,
    /// The route for the whole transaction; `None` while unconstrained.
    target: Option<Target>,
}

/// Routes commands so that the result equals sequential execution.
#[derive(Debug)]
struct Router<'scope, 'env> {
    engine: &'static Engine,
    lanes: Lanes<'scope, 'env>,
    /// Runs exclusive commands, in the file's main session.
    runner: Replay,
    /// Exclusive commands that wait for the replay threads to finish their queues.
    alone: Batch,
    transaction: Option<Transaction>,
}

impl<'scope, 'env> Router<'scope, 'env> {
    fn new(engine: &'static Engine, lanes: Lanes<'scope, 'env>) -> Self {
        let runner = Replay::new(engine, LazyFree::inline(), engine.host.now());
        Self { engine, lanes, runner, alone: Batch::default(), transaction: None }
    }

    /// Routes the next command. `open` is true if a transaction is still open after it.
    fn accept(
        &mut self,
        bytes: &[u8],
        offset: u64,
        args: &[&[u8]],
        open: bool,
    ) -> Result<(), ReplayError> {
        let Some(mut transaction) = self.transaction.take() else {
            if open {
                let mut transaction = Transaction::default();
                transaction.commands.add(bytes, offset);
                self.transaction = Some(transaction);
                return Ok(());
            }

            return match self.target(args) {
                Target::Lane(lane) => self.give(lane, bytes),
                // A SELECT must not overtake the exclusive commands that still wait.
                Target::Select if self.alone.bytes.is_empty() => self.select(bytes, offset),
                Target::Select | Target::Alone => {
                    self.alone.add(bytes, offset);
                    self.run_alone_if_full()
                }
            };
        };

        transaction.commands.add(bytes, offset);
        if open {
            let target = self.target(args);
            // A transaction runs in a lane only if all its commands belong to that lane.
            transaction.target = match (transaction.target, target) {
                (None, Target::Lane(_)) => Some(target),
                (Some(other), _) if other == target => Some(target),
                _ => Some(Target::Alone),
            };
            if transaction.commands.bytes.len() > BATCH_BYTES {
                // The exclusive session keeps its MULTI queue across batches.
                transaction.target = Some(Target::Alone);
                self.alone.append(&transaction.commands);
                transaction.commands.clear();
                self.run_alone_if_full()?;
            }
            self.transaction = Some(transaction);
            return Ok(());
        }

        if let Some(Target::Lane(lane)) = transaction.target {
            return self.give(lane, &transaction.commands.bytes);
        }
        self.alone.append(&transaction.commands);
        self.run_alone_if_full()
    }

    /// Enqueues a command or transaction for a replay thread, after running pending exclusive
    /// commands.
    fn give(&mut self, lane: usize, bytes: &[u8]) -> Result<(), ReplayError> {
        self.run_alone()?;
        self.lanes.give(lane, bytes)
    }

    fn select(&mut self, bytes: &[u8], offset: u64) -> Result<(), ReplayError> {
        let result = self.runner.run(&mut bytes.to_vec());
        result.map_err(|refusal| ReplayError::Refused { refusal, offset: Some(offset) })?;
        self.lanes.select(self.runner.db());
        Ok(())
    }

    /// Runs the pending exclusive commands if their batch is large.
    fn run_alone_if_full(&mut self) -> Result<(), ReplayError> {
        if self.alone.bytes.len() > BATCH_BYTES { self.run_alone() } else { Ok(()) }
    }

    fn target(&self, args: &[&[u8]]) -> Target {
        const ALONE: Flags = Flags::BEYOND_KEYS.union(Flags::BLOCKING).union(Flags::COMPANIONS);
        let registry = self.engine.registry;
        let found = registry.resolve(args).or_else(|| registry.resolve_called(args));
        let Some(row) = found else { return Target::Alone };
        match row.run {
            _ if !row.spec.accepts(args.len()) => return Target::Alone,
            Run::Server if row.spec.flags.contains(Flags::SELECTS) => return Target::Select,
            Run::Server => return Target::Alone,
            Run::Data if row.spec.flags.intersects(ALONE) => return Target::Alone,
            Run::Data => {}
        }
        let mut target = None;
        let has_valid_keys = each_key(&row.spec, args, |at, flags| {
            if flags.contains(KeyFlags::NOT_KEY) {
                return;
            }
            let lane = Target::Lane(self.lanes.of(Key::new(args[at]).hash));
            target = match target {
                Some(other) if other != lane => Some(Target::Alone),
                _ => Some(lane),
            };
        });
        if has_valid_keys { target.unwrap_or(Target::Alone) } else { Target::Alone }
    }

    /// Waits for the replay threads to finish their queues, then runs the pending exclusive
    /// commands.
    fn run_alone(&mut self) -> Result<(), ReplayError> {
        if self.alone.bytes.is_empty() {
            return Ok(());
        }
        self.lanes.settle()?;
        let Batch { bytes, offsets } = &mut self.alone;
        let result = self.runner.run(bytes);
        result.map_err(|refusal| ReplayError::Refused {
            offset: offsets.get(refusal.at).copied(),
            refusal,
        })?;
        self.alone.clear();
        self.lanes.select(self.runner.db());
        Ok(())
    }

    /// Runs all accepted commands, except an open transaction.
    fn settle(&mut self) -> Result<(), ReplayError> {
        self.run_alone()?;
        self.lanes.settle()
    }

    /// Finishes the replay. A truncated transaction is queued but never executed.
    fn finish(mut self) -> Result<(), ReplayError> {
        if let Some(transaction) = self.transaction.take() {
            self.alone.append(&transaction.commands);
        }
        self.settle()
    }
}

#[cfg(test)]
mod tests;
