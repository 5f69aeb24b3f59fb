//! Appends records to write buffers, and writes those to the file.
//!
//! A buffer answers reads until it is on the disk. One that cannot be written stays, and is tried again each
//! second with the same bytes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::ledger::{self, holder};
use ochre_base::token;
use ochre_os::sync::MutexGuard;
use ochre_os::time::monotonic;

use crate::blocks::{BLOCK, Blocks};
use crate::record::{Stub, record_bytes};
use crate::regions::Referrer;
use crate::store::{ColdStore, Hold, PATIENCE, State};

/// Number of ordinary write buffers that may wait for the disk.
const QUEUE_MAX: usize = 8;
const BRIEF_WAIT: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why the file takes no record now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The writer or compaction is about to make room, or the values to spill are in use.
    Busy,
    /// The live records fill their share of the file.
    Full,
    /// A write has failed, or none has ended for [`PATIENCE`].
    Failing,
    /// The process has no memory for a write buffer.
    NoMemory,
}

#[derive(Debug)]
struct Buffer {
    address: u64,
    blocks: Blocks,
    /// The bytes of its records.
    len: usize,
}

impl Buffer {
    /// The blocks that its records use.
    fn used(&self) -> &[u8] {
        &self.blocks[..self.len.next_multiple_of(BLOCK)]
    }
}

/// The records that are not on the disk yet.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    open: Option<Buffer>,
    /// The closed buffers, oldest first. The first is being written.
    queue: VecDeque<Arc<Buffer>>,
    /// The running time since which spills have waited without progress.
    stalled_since: Option<Duration>,
    /// The last write has failed.
    has_failed: bool,
}

impl Buffers {
    /// The record of a stub, if it is in a buffer.
    pub(crate) fn record(&self, stub: Stub) -> Option<&[u8]> {
        let mut all = self.queue.iter().map(|it| &**it).chain(&self.open);
        all.find_map(|buffer| {
            let start = usize::try_from(stub.address.checked_sub(buffer.address)?).ok()?;
            buffer.blocks[..buffer.len].get(start..)?.get(..stub.record_bytes())
        })
    }

    pub(crate) fn note_progress(&mut self) {
        self.stalled_since = None;
    }
}

impl ColdStore {
    /// Copies a value into a write buffer. `hash` lets compaction find its stub. It never waits.
    pub fn append(self: &Arc<Self>, hash: u64, tag: u8, value: &[u8]) -> Result<Hold, Refusal> {
        let bytes = record_bytes(value.len()) as u64;
        let mut state = self.state.lock();
        self.admit(&mut state, bytes)?;
        let hold = self.push(&mut state, hash, tag, value)?;
        state.figures.spilled_bytes += bytes;
        Ok(hold)
    }

    /// Fails if [`ColdStore::append`] would refuse a buffer's worth of values now.
    pub fn check_room(&self) -> Result<(), Refusal> {
        self.admit(&mut self.state.lock(), self.transfer as u64)
    }

    /// Counts a writer that waits for [`Refusal::Busy`] to end.
    pub fn count_wait(&self) {
        self.state.lock().figures.write_waits += 1;
    }

    /// Waits a little if all write buffers are full, for a command that has its locks and cannot be postponed.
    pub fn await_buffer_briefly(&self) {
        let mut state = self.state.lock();
        if self.admit(&mut state, 0) == Err(Refusal::Busy) && !self.has_free_buffer(&state) {
            self.buffers_changed.wait_for(&mut state, BRIEF_WAIT);
        }
    }

    pub(crate) fn has_free_buffer(&self, state: &State) -> bool {
        let queued: usize = state.buffers.queue.iter().map(|it| it.blocks.len()).sum();
        queued < QUEUE_MAX * self.transfer
    }

    fn admit(&self, state: &mut State, bytes: u64) -> Result<(), Refusal> {
        let regions = &state.regions;
        if regions.live + bytes > regions.live_max()
            || (regions.is_at_reserve() && !regions.has_waste())
        {
            return Err(Refusal::Full);
        }
        if self.has_free_buffer(state) && !regions.is_at_reserve() {
            return Ok(());
        }

        let now = state.clock.at(monotonic());
        let has_stalled = now >= *state.buffers.stalled_since.get_or_insert(now) + PATIENCE;
        Err(if has_stalled || state.buffers.has_failed { Refusal::Failing } else { Refusal::Busy })
    }

    /// Appends a record, whatever the limits for spills say.
    pub(crate) fn push(
        self: &Arc<Self>,
        state: &mut State,
        hash: u64,
        tag: u8,
        value: &[u8],
    ) -> Result<Hold, Refusal> {
        assert!(value.len() <= self.value_max(), "the caller keeps a long value in memory");
        let bytes = record_bytes(value.len());
        if state.buffers.open.as_ref().is_some_and(|it| it.len + bytes > it.blocks.len()) {
            self.close_buffer(state);
        }
        let buffer = match &mut state.buffers.open {
            Some(buffer) => buffer,
            none => {
                let least = bytes.next_multiple_of(BLOCK);
                let most = least.max(self.transfer);
                let _room = ledger::take::<holder::Cold>(most).map_err(|_| Refusal::NoMemory)?;
                let (address, left) =
                    state.regions.begin_buffer(least as u64).ok_or(Refusal::Full)?;
                // The writer frees it, so it is no part of a running command's budget.
                let blocks = token::exempt(|| Blocks::new(most.min(left as usize)));
                none.insert(Buffer { address, blocks, len: 0 })
            }
        };

        let stub =
            Stub { address: buffer.address + buffer.len as u64, len: value.len() as u32, tag };
        self.seal.write(stub, hash, value, &mut buffer.blocks[buffer.len..]);
        buffer.len += bytes;
        state.regions.add(stub.address, bytes as u64);
        if bytes >= self.transfer {
            self.close_buffer(state);
        }
        Ok(Hold { store: Arc::clone(self), stub, by: Referrer::Data })
    }

    fn close_buffer(&self, state: &mut State) {
        if let Some(buffer) = state.buffers.open.take() {
            state.regions.close_buffer(buffer.address, buffer.used().len() as u64);
            state.buffers.queue.push_back(Arc::new(buffer));
            self.buffers_changed.notify_all();
        }
    }

    /// Writes the closed buffers, until the store is closed.
    pub fn write(&self) {
        let mut state = self.state.lock();
        let mut retry_at = Duration::ZERO;
        while !state.is_closed {
            let Some(buffer) = state.buffers.queue.front().cloned() else {
                self.buffers_changed.wait(&mut state);
                continue;
            };
            if let Some(rest) = retry_at.checked_sub(monotonic()).filter(|it| !it.is_zero()) {
                self.buffers_changed.wait_for(&mut state, rest);
                continue;
            }

            let offset = state.regions.offset_of(buffer.address);
            let offset = offset.expect("a region outlives its write buffers");
            let write = || self.device.write_at(offset, buffer.used());
            let result = MutexGuard::unlocked(&mut state, write);
            state.buffers.has_failed = result.is_err();
            if let Err(error) = result {
                state.figures.write_errors += 1;
                state.news = Some(format!("Cannot write to the file of maxdisk: {error}"));
                retry_at = monotonic() + RETRY_INTERVAL;
                continue;
            }

            state.buffers.queue.pop_front();
            state.buffers.note_progress();
            state.regions.note_written(buffer.address);
            self.buffers_changed.notify_all();
            // A long buffer takes a while to free.
            MutexGuard::unlocked(&mut state, || drop(buffer));
        }
    }
}
