//! A replica's wait for memory.
//!
//! At its limit the replica neither applies nor reads, and only shows that it is alive. It goes
//! on when there is room, or when the primary has given it up and a snapshot replaces its data. If a write has
//! failed for lack of memory, or the buffered stream is in the way, the stream has a gap. The replica then waits
//! in the same way, and opens a new link once there is room.

use std::time::Duration;

use ochre_base::ledger;
use ochre_engine::request::apply::Applier;
use ochre_engine::request::room;
use ochre_os::thread;
use ochre_replication::interleave::StreamBuffer;

use super::{ATTEND_INTERVAL, PrimaryConnection};
use crate::link::error::LinkError;
use crate::process::log;

impl PrimaryConnection<'_> {
    /// The bytes that must fit before a new link, if the stream has a gap. `lacked` is the need of a write that has failed.
    pub(super) fn room_after_gap(&self, lacked: Option<usize>) -> Option<usize> {
        // The room must exceed what the failed write has had.
        if let Some(bytes) = lacked {
            return Some(bytes + bytes / 4);
        }

        // The buffered writes need about their own size as data, so dropping them alone makes no room.
        // Nor does the little that the link's other buffers free: a snapshot would then replace the data in vain.
        let has_stopped =
            self.awaits_memory && self.context.engine.primary_link.view().lacks_memory;
        let buffered = self.buffer.as_ref().map_or(0, StreamBuffer::bytes) as usize;
        (has_stopped && buffered > 0 && self.spool.is_none())
            .then(|| 2 * buffered + ledger::size() / 8)
    }

    /// Grows the input for a command of `wanted` bytes. Returns false if there is no room yet.
    pub(super) fn make_room_for(&mut self, wanted: usize, applier: &mut Applier) -> bool {
        if wanted <= self.input.capacity() {
            return true;
        }
        // The log gets a copy.
        let Some(_room) = applier.take_room(2 * wanted) else { return false };
        self.input.reserve(wanted - self.input.len());
        true
    }

    /// Drops the unapplied stream, and waits until `bytes` fit. A new link would replace the data by a snapshot
    /// for which there is no room. A member does not wait, because its group may need it for a majority.
    pub(super) fn await_room(
        &mut self,
        bytes: usize,
        applier: &mut Applier,
    ) -> Result<(), LinkError> {
        self.drop_buffer();
        self.input = Vec::new();
        self.held.set(0);
        while self.group_id.is_none() && applier.take_room(bytes).is_none() {
            self.note_memory_wait(applier.memory_wait());
            self.pause_for_memory()?;
        }
        Ok(())
    }

    /// Shows the primary that this replica is alive, although it does not read.
    pub(super) fn pause_for_memory(&mut self) -> Result<(), LinkError> {
        thread::sleep(ATTEND_INTERVAL);
        self.link.note_input(self.now_ms());
        self.tick()
    }

    /// Publishes and logs a wait for memory that has lasted, or its end.
    pub(super) fn note_memory_wait(&mut self, waited: Option<Duration>) {
        let was_waiting = std::mem::replace(&mut self.awaits_memory, waited.is_some());
        let primary_link = &self.context.engine.primary_link;
        let has_stopped = waited.is_some_and(|it| it >= room::WAIT_MAX);
        if !was_waiting || primary_link.view().lacks_memory == has_stopped {
            return;
        }

        primary_link.show(self.version, |view| view.lacks_memory = has_stopped);
        log::warning(if has_stopped {
            "This replica has stopped applying its primary's writes, because the memory of its container or \
             machine is full. Give it as much memory as the primary has."
        } else {
            "This replica has memory again, and applies its primary's writes."
        });
    }
}
