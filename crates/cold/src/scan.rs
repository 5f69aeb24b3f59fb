//! Reads the records of a region from end to end, for compaction and for snapshots.
//!
//! A scan keeps nothing alive. If its region is freed meanwhile, no stub has the addresses that it shows.

use std::io;
use std::ops::Range;

use crate::blocks::{BLOCK, Blocks, span};
use crate::record::{HEAD, Seal, Stub, head, record_bytes};
use crate::store::ColdStore;

/// A pass over one region. [`Scan::read`] and [`Scan::next_record`] take turns.
#[derive(Debug)]
pub struct Scan<'s> {
    store: &'s ColdStore,
    /// The addresses that are still to come.
    rest: Range<u64>,
    /// The length of the longest value that it shows, in bytes.
    len_max: usize,
    /// The addresses that `blocks` has.
    window: Range<u64>,
    blocks: Blocks,
    /// The size of the next record, if the window has only a part of it.
    wanted: usize,
}

/// A record that may be dead. Nothing of it is verified before [`Record::open`].
#[derive(Debug)]
pub struct Record<'r> {
    /// The hash of its key.
    pub hash: u64,
    /// The address of the record. Only a stub with the same one makes it live.
    pub address: u64,
    bytes: &'r mut [u8],
    seal: &'r Seal,
}

impl Record<'_> {
    /// Decrypts the value of the record's stub, once; `None` if it is damaged.
    pub fn open(&mut self, stub: Stub) -> Option<&[u8]> {
        self.seal.open(stub, self.bytes)
    }
}

impl ColdStore {
    /// The addresses of the regions that have live records, and are wholly on the disk.
    pub fn written_regions(&self) -> Vec<Range<u64>> {
        self.state.lock().regions.written().collect()
    }

    /// Begins a pass over a region, which skips the values of more than `len_max` bytes.
    pub fn scan(&self, region: Range<u64>, len_max: usize) -> Scan<'_> {
        Scan {
            store: self,
            rest: region,
            len_max,
            window: 0..0,
            blocks: Blocks::default(),
            wanted: 0,
        }
    }
}

impl Scan<'_> {
    /// The size of the next part, in bytes.
    pub fn read_bytes(&self) -> usize {
        self.wanted.max(self.store.transfer)
    }

    /// Waits for the next part of the region. Returns false at its end, and if it has been freed.
    pub fn read(&mut self) -> io::Result<bool> {
        let wanted = span(self.rest.start, self.read_bytes());
        let offset = self.store.state.lock().regions.offset_of(wanted.start);
        let has_more = self.rest.start + HEAD as u64 <= self.rest.end;
        let Some(offset) = offset.filter(|_| has_more) else { return Ok(false) };

        self.wanted = 0;
        self.window = wanted.start..wanted.end.min(self.rest.end);
        let blocks = self.blocks.first((self.window.end - wanted.start) as usize);
        let results = self.store.device.read_many(&mut [(offset, blocks)]);
        results.into_iter().collect::<io::Result<()>>().map(|()| true)
    }

    /// The next record of the part that was read; `None` after its last whole one.
    pub fn next_record(&mut self) -> io::Result<Option<Record<'_>>> {
        while self.rest.start + HEAD as u64 <= self.window.end {
            let address = self.rest.start;
            let at = (address - self.window.start) as usize;
            let Some((len, hash)) = head(&self.blocks[at..]) else {
                self.rest.start = (address + 1).next_multiple_of(BLOCK as u64);
                continue;
            };

            let size = record_bytes(len);
            let end = address + size as u64;
            if len > self.store.value_max() || end > self.rest.end {
                // The region may have been freed and used again since it was read.
                let exists = self.store.state.lock().regions.offset_of(address).is_some();
                return if exists {
                    Err(io::Error::other("a record is damaged"))
                } else {
                    Ok(None)
                };
            }
            if len <= self.len_max && end > self.window.end {
                self.wanted = size;
                break;
            }

            self.rest.start = end;
            if len <= self.len_max {
                let bytes = &mut self.blocks[at..][..size];
                return Ok(Some(Record { hash, address, bytes, seal: &self.store.seal }));
            }
        }
        Ok(None)
    }
}
