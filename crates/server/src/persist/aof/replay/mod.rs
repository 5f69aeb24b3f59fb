//! Replays the commands of an AOF.
//!
//! The commands are read in batches, without the file's annotations. The engine runs a large batch
//! on several threads ([`ochre_engine::request::parallel`]), while another thread reads the next one.
//!
//! Corruption or truncation is reported after all earlier commands have run. The commands of a
//! truncated transaction are queued, which validates them but changes nothing. A refused command
//! fails the start.
//!
//! With `key-load-delay`, a batch has one command.

use std::io::{ErrorKind, Read};

use ochre_aof::walk::{Large, Step, Walk};
use ochre_base::{ledger, token};
use ochre_engine::engine::Engine;
use ochre_engine::request::parallel::WINDOW_BYTES;
use ochre_engine::request::replay::Replay;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_os::channel::channel;
use ochre_os::thread;

use super::error::ReplayError;
use crate::persist::load::{Destination, Pace, TooLarge};

/// The allocator may free a page only in the pass after the one that has thinned it out.
const PASSES_MAX: usize = 3;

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

/// Consecutive commands of a file.
#[derive(Debug, Default)]
struct Batch {
    bytes: Vec<u8>,
    /// The file offset of each command.
    offsets: Vec<u64>,
    /// The file offset after the batch.
    end: u64,
    /// This batch is a large command, or the next one will be. The next one is read only after this one has run,
    /// because it may fit only then.
    is_read_alone: bool,
    /// The result of the replay, if this batch is the last.
    result: Option<Result<End, ReplayError>>,
}

impl Batch {
    /// Reads commands until the batch has `size` bytes, or the file ends. `first` applies to its first command.
    fn read<R: Read>(
        engine: &'static Engine,
        walk: &mut Walk<R>,
        size: usize,
        first: Large,
    ) -> Self {
        let mut batch = Self { bytes: Vec::with_capacity(2 * size), ..Self::default() };

        while batch.bytes.len() < size && batch.result.is_none() && !batch.is_read_alone {
            walk.set_large(if batch.bytes.is_empty() { first } else { Large::Waits });
            batch.result = match walk.step(1) {
                Ok(Step::Commands) => {
                    batch.offsets.push(walk.offset());
                    walk.move_into(&mut batch.bytes);
                    None
                }
                Ok(Step::Note(_)) => None,
                Ok(Step::End) => Some(Ok(End::Whole)),
                Ok(Step::Cut) => Some(Ok(End::Cut(walk.good()))),
                Ok(Step::Broken(why)) => {
                    Some(Err(ReplayError::Syntax { offset: walk.offset(), why }))
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    batch.is_read_alone = true;
                    None
                }
                Err(error) if error.kind() == ErrorKind::OutOfMemory => {
                    // The command is in memory beside the value that it stores.
                    Some(Err(TooLarge::at(engine, 2 * walk.wanted()).into()))
                }
                Err(error) => Some(Err(error.into())),
            };
        }

        batch.is_read_alone |= batch.bytes.len() > 4 * WINDOW_BYTES;
        batch.end = walk.end();
        batch
    }
}

/// Asks for memory, and again after each of a few passes. The deletions of a file leave the same holes as they
/// did in the server that wrote it, and that one fitted only because it defragmented.
fn with_defragmentation<T>(
    destination: &Destination<'_>,
    ask: impl Fn() -> Result<T, TooLarge>,
) -> Result<T, TooLarge> {
    (0..PASSES_MAX).fold(ask(), |answer, _| {
        answer.or_else(|_| {
            destination.defragment();
            ask()
        })
    })
}

/// Replays a file's commands on up to so many threads.
pub(super) fn replay<R: Read + Send>(
    engine: &'static Engine,
    commands: Commands<R>,
    threads: usize,
) -> Result<End, ReplayError> {
    let mut walk = Walk::new(commands.read, commands.ahead, commands.at).stop_at(commands.stop);
    let mut replay =
        Replay::new(engine, LazyFree::inline(), engine.host.now()).with_threads(threads);
    let mut pace = Pace::new(engine);
    let mut count = 0;
    let destination = Destination { engine, aside: None };

    thread::scope(|scope| {
        let (requests, sizes) = channel();
        let (sender, batches) = channel();
        scope.spawn("aof-reader", move || {
            while let Ok((size, first)) = sizes.recv() {
                if sender.send(Batch::read(engine, &mut walk, size, first)).is_err() {
                    return;
                }
            }
        })?;

        let mut batch = Batch { end: commands.at, ..Batch::default() };
        loop {
            let size = if pace.waits() { 1 } else { WINDOW_BYTES };
            let read_next =
                |first| requests.send((size, first)).expect("only a panic ends the reader early");
            if batch.result.is_none() && !batch.is_read_alone {
                read_next(Large::Waits);
            }

            engine.loading.reached(commands.before + batch.end);
            let room = with_defragmentation(&destination, || destination.take(batch.bytes.len()))?;
            replay.run(&mut std::mem::take(&mut batch.bytes)).map_err(|refusal| {
                if refusal.lacks_memory() {
                    return TooLarge::at(engine, token::lacked().max(ledger::size() / 2)).into();
                }
                let offset = batch.offsets.get(refusal.at).copied().unwrap_or(batch.end);
                ReplayError::Refused { refusal, offset }
            })?;
            drop(room);
            with_defragmentation(&destination, || destination.keep_limit(batch.end))?;
            if batch.result.is_none() && batch.is_read_alone {
                read_next(Large::Asks);
            }

            if !batch.offsets.is_empty() {
                count += batch.offsets.len() as u64;
                pace.after_key()?;
                pace.poll(|| count)?;
            }
            if let Some(result) = batch.result {
                return result;
            }
            batch = batches.recv().expect("only a panic ends the reader early");
        }
    })
}

#[cfg(test)]
mod tests;
