//! The pipelines that wait for FT.CURSOR READ. They belong to one server, and are not saved.
//!
//! A cursor is taken out while a client reads it, so two clients never run the same pipeline.

use std::collections::BTreeMap;

use ochre_base::clock::SteadyTime;
use ochre_base::ledger::{Held, holder};
use ochre_base::token;
use ochre_command::outcome::Result;
use ochre_os::sync::Mutex;

use super::Pipeline;
use super::parse::Paging;
use crate::words::error;

/// Maximum number of cursors per index.
pub(crate) const CURSORS_MAX: usize = 128;

#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) pipeline: Pipeline,
    pub(crate) paging: Paging,
    /// The steady time of the last read.
    pub(crate) used_ms: SteadyTime,
    /// The pipeline's memory, which eviction cannot free.
    pub(crate) size: Held<holder::Server>,
}

/// The cursors by the name of their index and their id.
#[derive(Debug, Default)]
pub(crate) struct Cursors(Mutex<BTreeMap<(Vec<u8>, u64), Waiting>>);

impl Cursors {
    /// Stores a cursor, unless there are too many. All cursors together may use the memory budget
    /// of one command.
    pub(crate) fn put(&self, id: u64, cursor: Waiting) -> Result {
        let name = cursor.pipeline.request.index.name.clone();
        let bytes: usize = self.0.lock().values().map(|it| it.size.bytes()).sum();
        // The request may wait for memory, so the lock is not held.
        let has_room = token::has_room(bytes);

        let mut all = self.0.lock();
        if !has_room || all.keys().filter(|(index, _)| *index == name).count() >= CURSORS_MAX {
            return Err(error!("Too many cursors allocated for index"));
        }
        all.insert((name, id), cursor);
        Ok(())
    }

    pub(crate) fn take(&self, index: &[u8], id: u64) -> Option<Waiting> {
        self.0.lock().remove(&(index.to_vec(), id))
    }

    /// The number of all cursors, and of those of one index.
    pub(crate) fn counts(&self, index: &[u8]) -> (usize, usize) {
        let all = self.0.lock();
        (all.len(), all.keys().filter(|(name, _)| name == index).count())
    }

    /// Drops the cursors that have been idle for too long.
    pub(crate) fn expire(&self, now_ms: SteadyTime) {
        self.drop_if(|_, cursor| now_ms - cursor.used_ms > cursor.paging.idle_max_ms);
    }

    /// Drops the cursors that pass a test, which gets the name of their index.
    pub(crate) fn drop_if(&self, test: impl Fn(&[u8], &Waiting) -> bool) {
        // The pipelines are freed after the lock is released.
        let dropped =
            Vec::from_iter(self.0.lock().extract_if(.., |(index, _), it| test(index, it)));
        drop(dropped);
    }
}
