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

use crate::blocks::{BLOCK, Blocks, span};
use crate::record::{HEAD, Stub, head, record_bytes};
use crate::store::{ColdStore, Hold};

/// The time after which compaction looks again for a region, while few places are free.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The stubs of a store, as compaction needs them.
pub trait Index {
    /// Finds the stub of a key with this hash that has this address. Under its lock, it is replaced by that of the
    /// record which `copy` returns.
    fn relocate(&self, hash: u64, address: u64, copy: &mut dyn FnMut(Stub) -> Option<Hold>);
}

/// The part of a region that is in memory.
#[derive(Default)]
struct Window {
    addresses: Range<u64>,
    blocks: Blocks,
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
        let mut window = Window::default();
        let mut address = region.start;
        while address + HEAD as u64 <= region.end {
            let Some(bytes) = self.load(&mut window, address, HEAD, region.end)? else { break };
            let Some((len, hash)) = head(bytes) else {
                address = (address + 1).next_multiple_of(BLOCK as u64);
                continue;
            };

            let size = record_bytes(len);
            if len > self.value_max() || address + size as u64 > region.end {
                // The region may have been freed and used again since it was read.
                let exists = self.state.lock().regions.offset_of(address).is_some();
                return if exists { Err(io::Error::other("a record is damaged")) } else { Ok(()) };
            }
            let Some(record) = self.load(&mut window, address, size, region.end)? else { break };
            if !self.await_buffer() {
                break;
            }

            index.relocate(hash, address, &mut |stub| {
                let value = self.seal.open(stub, record)?;
                let mut state = self.state.lock();
                let hold = self.push(&mut state, hash, stub.tag, value).ok()?;
                state.figures.compacted_bytes += size as u64;
                Some(hold)
            });
            address += size as u64;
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

    /// Borrows `len` bytes at `address`, and reads them with those that follow if the window lacks them. Returns
    /// `None` if the region has been freed.
    fn load<'w>(
        &self,
        window: &'w mut Window,
        address: u64,
        len: usize,
        end: u64,
    ) -> io::Result<Option<&'w mut [u8]>> {
        if address + len as u64 > window.addresses.end {
            let wanted = span(address, len.max(self.transfer));
            let Some(offset) = self.state.lock().regions.offset_of(wanted.start) else {
                return Ok(None);
            };
            window.addresses = wanted.start..wanted.end.min(end);
            let blocks = window.blocks.first((window.addresses.end - wanted.start) as usize);
            self.device
                .read_many(&mut [(offset, blocks)])
                .into_iter()
                .collect::<io::Result<()>>()?;
        }
        Ok(Some(&mut window.blocks[(address - window.addresses.start) as usize..][..len]))
    }
}
