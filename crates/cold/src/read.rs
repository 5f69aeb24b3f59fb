//! The reading threads. Each takes all queued fetches up to a batch, and gives the disk their reads at once.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use ochre_os::sync::MutexGuard;
use ochre_os::time::monotonic;

use crate::blocks::{BLOCK, Blocks, span};
use crate::fetch::{Job, ReadError};
use crate::record::Stub;
use crate::store::ColdStore;

/// The most records that a thread reads at once.
const BATCH_MAX: usize = 64;
/// The size of the blocks that a thread keeps between two batches, in bytes. Only a longer record needs more.
const BATCH_BYTES: usize = 256 << 10;

/// One value of a job.
struct Read<'j> {
    stub: Stub,
    value: &'j mut Vec<u8>,
    result: io::Result<()>,
}

impl Read<'_> {
    fn block_bytes(&self) -> usize {
        let span = span(self.stub.address, self.stub.record_bytes());
        (span.end - span.start) as usize
    }
}

impl ColdStore {
    /// Runs queued fetches, until the store is closed. It takes further ones only while a batch has fewer than `depth`
    /// records.
    pub fn serve_reads(&self, depth: usize) {
        let mut blocks = Blocks::default();
        let mut state = self.state.lock();
        while !state.is_closed {
            let mut jobs = Vec::new();
            let mut records = 0;
            while let Some(job) =
                state.fetches.queue.pop_front_if(|_| records < depth.min(BATCH_MAX))
            {
                records += job.values.len().max(1);
                jobs.push(job);
            }
            if jobs.is_empty() {
                self.fetch_queued.wait(&mut state);
                continue;
            }

            state.figures.read_us += MutexGuard::unlocked(&mut state, || {
                let waited_us = self.run(jobs, &mut blocks);
                if blocks.len() > BATCH_BYTES {
                    blocks = Blocks::default();
                }
                waited_us
            });
        }
    }

    /// Reads the values of the jobs, and ends their requests. Returns the sum of the values' waits in microseconds.
    fn run(&self, mut jobs: Vec<Job>, blocks: &mut Blocks) -> u64 {
        let pairs = jobs.iter_mut().flat_map(|job| job.request.stubs.iter().zip(&mut job.values));
        let mut reads =
            Vec::from_iter(pairs.map(|(&stub, value)| Read { stub, value, result: Ok(()) }));
        self.read_each_once(reads.iter_mut().collect(), blocks);
        self.read_each_once(reads.iter_mut().filter(|it| it.result.is_err()).collect(), blocks);

        let has_value =
            |read: Read<'_>| read.result.map_err(|it| self.note_failure(read.stub, &it)).is_ok();
        let mut have_values = Vec::from_iter(reads.into_iter().map(has_value)).into_iter();
        let now = monotonic();
        let mut waited_us = 0;
        for Job { request, values } in jobs {
            waited_us += (now - request.began).as_micros() as u64 * values.len() as u64;
            let outcome = |(value, is_read): (Vec<u8>, bool)| {
                is_read.then(|| Arc::new(value)).ok_or(ReadError::Damaged)
            };
            request.end(values.into_iter().zip(&mut have_values).map(outcome).collect());
        }
        waited_us
    }

    fn note_failure(&self, stub: Stub, error: &io::Error) {
        let mut state = self.state.lock();
        // A region that was freed meanwhile has other bytes by right.
        if let Some(offset) = state.regions.offset_of(stub.address) {
            let news = format!("Cannot read the file of maxdisk at offset {offset}: {error}");
            state.note_failed_reads(1, news);
        }
    }

    /// Lets the reads of one address share the disk's work, because many clients may want the same key at once.
    fn read_each_once(&self, mut reads: Vec<&mut Read<'_>>, blocks: &mut Blocks) {
        reads.sort_unstable_by_key(|read| read.stub.address);
        let is_same = |one: &&mut Read<'_>, other: &&mut Read<'_>| one.stub == other.stub;
        self.read_all(reads.chunk_by_mut(is_same).map(|same| &mut *same[0]).collect(), blocks);

        for same in reads.chunk_by_mut(is_same) {
            let (first, others) = same.split_first_mut().expect("no chunk is empty");
            for read in others {
                read.value.extend_from_slice(first.value);
                read.result =
                    first.result.as_ref().map_err(|it| io::Error::other(it.to_string())).copied();
            }
        }
    }

    fn read_all(&self, mut reads: Vec<&mut Read<'_>>, blocks: &mut Blocks) {
        let mut rest = &mut reads[..];
        while let Some(first) = rest.first() {
            let mut count = 1;
            let mut bytes = first.block_bytes();
            while let Some(next) = rest.get(count)
                && count < BATCH_MAX
                && bytes + next.block_bytes() <= BATCH_BYTES
            {
                bytes += next.block_bytes();
                count += 1;
            }

            let batch;
            (batch, rest) = rest.split_at_mut(count);
            self.read_batch(batch, blocks.first(bytes));
        }
    }

    /// Reads records into `blocks`, which has room for all, and opens them.
    fn read_batch(&self, batch: &mut [&mut Read<'_>], mut blocks: &mut [u8]) {
        let start_of = |stub: Stub| stub.address as usize % BLOCK;
        let mut places = Vec::from_iter(batch.iter().map(|read| {
            blocks.split_off_mut(..read.block_bytes()).expect("the blocks suffice for the batch")
        }));

        let mut from_disk = Vec::new();
        let mut results = Vec::new();
        let state = self.state.lock();
        for (read, place) in batch.iter_mut().zip(&mut places) {
            let start = start_of(read.stub);
            read.result = Ok(());
            if let Some(record) = state.buffers.record(read.stub) {
                place[start..][..record.len()].copy_from_slice(record);
            } else if let Some(offset) = state.regions.offset_of(read.stub.address) {
                from_disk.push((offset - start as u64, &mut **place));
                results.push(&mut read.result);
            } else {
                read.result = Err(ErrorKind::NotFound.into());
            }
        }
        drop(state);

        if !from_disk.is_empty() {
            let outcomes = self.device.read_many(&mut from_disk);
            results.into_iter().zip(outcomes).for_each(|(result, outcome)| *result = outcome);
        }
        for (read, place) in batch.iter_mut().zip(places).filter(|(it, _)| it.result.is_ok()) {
            match self.seal.open(read.stub, &mut place[start_of(read.stub)..]) {
                Some(value) => read.value.extend_from_slice(value),
                None => read.result = Err(io::Error::other("the record is damaged")),
            }
        }
    }
}
