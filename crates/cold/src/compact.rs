//! Compaction: moves the live records of the emptiest region, so that its count falls to zero.
//!
//! A record is live if a stub has its hash **and its address**. A stub that is not found, because its key is
//! detached or its database is not in the shards, only delays the region. So does a damaged record.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::plant;
use ochre_os::sync::MutexGuard;
use ochre_os::time::monotonic;

use crate::record::Stub;
use crate::store::{ColdStore, Hold};

/// The time after which compaction looks again for a region, while few places are free.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The stubs of a store, as compaction needs them.
pub trait Index {
    /// Finds the stub of a key with this hash that has this address. Under its lock, it is replaced by that of the
    /// record which `copy` returns.
    fn relocate(&self, hash: u64, address: u64, copy: &mut dyn FnMut(Stub) -> Option<Hold>);
}

impl ColdStore {
    /// Compacts regions whenever few are free, until the store is closed.
    pub fn compact(self: &Arc<Self>, index: &dyn Index) {
        let mut state = self.state.lock();
        while !state.is_closed {
            if !state.regions.needs_compaction() {
                self.buffers_changed.wait(&mut state);
                continue;
            }
            let Some(region) = state.regions.choose(monotonic()) else {
                self.buffers_changed.wait_for(&mut state, POLL_INTERVAL);
                continue;
            };

            let start = region.start;
            if let Err(error) = MutexGuard::unlocked(&mut state, || self.sweep(region, index)) {
                state.news = Some(format!("Cannot compact a part of the file of maxdisk: {error}"));
            }
            plant!(FreeByCompaction, state.regions.free_early(start));
            state.regions.rest(start, monotonic());
        }
    }

    /// Offers each record of a region to the index.
    fn sweep(self: &Arc<Self>, region: Range<u64>, index: &dyn Index) -> io::Result<()> {
        let mut scan = self.scan(region, usize::MAX);
        while scan.read()? {
            while let Some(mut record) = scan.next_record()? {
                if !self.await_buffer() {
                    return Ok(());
                }
                let hash = record.hash;
                index.relocate(hash, record.address, &mut |stub| {
                    let value = record.open(stub)?;
                    let mut state = self.state.lock();
                    let hold = self.push(&mut state, hash, stub.tag, value).ok()?;
                    state.figures.compacted_bytes += stub.record_bytes() as u64;
                    Some(hold)
                });
            }
        }
        Ok(())
    }

    /// Waits until a write buffer is free. Returns false if the store is closed.
    fn await_buffer(&self) -> bool {
        let mut state = self.state.lock();
        while !state.is_closed && !self.has_free_buffer(&state) {
            self.buffers_changed.wait(&mut state);
        }
        !state.is_closed
    }
}
