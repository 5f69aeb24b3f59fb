//! The samples of a series in order of time: shared blocks, then a plain tail.
//!
//! New samples go to the tail, which becomes a block when it is full. A late sample replaces its
//! block by a plain copy. That copy is sealed when another block is reopened, so a burst of late
//! samples compresses once.
//!
//! Invariants: times increase from the first block to the end of the tail. No result depends on the
//! boundaries of blocks, because a replica that has loaded a file has other ones.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use ochre_base::memory::occupied;
use ochre_types::defrag::{Cursor, Defrag, Progress, spare};

use crate::block::{Block, Encoding, Summary};
use crate::sample::{Sample, Time, within};

/// Number of newest samples that are collected before they become a block. Shorter blocks compress
/// worse, because each has a header. Tests use short blocks to reach their boundaries.
const TAIL_MAX: usize = if cfg!(test) { 8 } else { 512 };

/// Samples above which a block is split.
const BLOCK_MAX: usize = 2 * TAIL_MAX;

/// A sorted list of samples. A clone shares the blocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Samples {
    blocks: VecDeque<Arc<Block>>,
    tail: Vec<Sample>,
    /// The samples and the heap bytes of all blocks.
    block_samples: usize,
    block_bytes: usize,
    /// A time within the block that was reopened last.
    reopened: Option<Time>,
    encoding: Encoding,
}

/// Consecutive samples.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Run<'a> {
    Block(&'a Block),
    Plain(&'a [Sample]),
}

impl<'a> Run<'a> {
    pub(crate) fn summary(self) -> Option<&'a Summary> {
        match self {
            Self::Block(block) => Some(&block.summary),
            Self::Plain(_) => None,
        }
    }

    pub(crate) fn samples(self) -> Cow<'a, [Sample]> {
        match self {
            Self::Block(block) => block.samples(),
            Self::Plain(samples) => Cow::Borrowed(samples),
        }
    }
}

impl Samples {
    pub(crate) fn new(encoding: Encoding) -> Self {
        Self { encoding, ..Self::default() }
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding
    }

    pub(crate) fn blocks(&self) -> impl ExactSizeIterator<Item = &Block> {
        self.blocks.iter().map(|block| &**block)
    }

    pub(crate) fn tail(&self) -> &[Sample] {
        &self.tail
    }

    /// The newest sample. O(1).
    pub(crate) fn last(&self) -> Option<Sample> {
        self.tail.last().copied().or_else(|| Some(self.blocks.back()?.summary.last))
    }

    /// The number of samples from `from` on. Decodes at most one block.
    pub(crate) fn count_from(&self, from: Time) -> usize {
        let early = self.runs(0, from - 1).map(|run| within(&run.samples(), 0, from - 1).len());
        self.block_samples + self.tail.len() - early.sum::<usize>()
    }

    /// The first sample at `time` or later.
    pub(crate) fn first_from(&self, time: Time) -> Option<Sample> {
        let run = self.runs(time, Time::MAX).next()?;
        let known = run.summary().map(|it| it.first).filter(|it| it.time >= time);
        known.or_else(|| within(&run.samples(), time, Time::MAX).first().copied())
    }

    /// The last sample from `from` to `to`.
    pub(crate) fn last_within(&self, from: Time, to: Time) -> Option<Sample> {
        let last = self.runs(0, to).rev().find_map(|run| {
            let known = run.summary().map(|it| it.last).filter(|it| it.time <= to);
            known.or_else(|| within(&run.samples(), 0, to).last().copied())
        });
        last.filter(|it| it.time >= from)
    }

    /// The first sample at `time` or later that is not NaN.
    pub(crate) fn first_number_from(&self, time: Time) -> Option<Sample> {
        self.first_from(time).filter(is_number).or_else(|| {
            self.runs(time, Time::MAX)
                .filter(|run| run.summary().is_none_or(Summary::has_number))
                .find_map(|run| {
                    within(&run.samples(), time, Time::MAX).iter().copied().find(is_number)
                })
        })
    }

    /// The last sample from `from` to `to` that is not NaN.
    pub(crate) fn last_number_within(&self, from: Time, to: Time) -> Option<Sample> {
        let last = self.last_within(from, to)?;
        if is_number(&last) {
            return Some(last);
        }
        self.runs(from, to)
            .rev()
            .filter(|run| run.summary().is_none_or(Summary::has_number))
            .find_map(|run| within(&run.samples(), from, to).iter().copied().rfind(is_number))
    }

    /// The runs that may hold samples from `from` to `to`. The outer ones may hold others too.
    pub(crate) fn runs(&self, from: Time, to: Time) -> impl DoubleEndedIterator<Item = Run<'_>> {
        let blocks = self.blocks.range(self.overlapping(from, to)).map(|block| Run::Block(block));
        blocks.chain([Run::Plain(&self.tail)])
    }

    /// Calls `visit` for each sample from `from` to `to`, in order.
    pub(crate) fn each(&self, from: Time, to: Time, mut visit: impl FnMut(Sample)) {
        for run in self.runs(from, to) {
            within(&run.samples(), from, to).iter().copied().for_each(&mut visit);
        }
    }

    /// A copy with at least the samples from `from` to `to`, and the nearest non-NaN sample on each
    /// side.
    pub(crate) fn excerpt(&self, from: Time, to: Time) -> Self {
        let has_number = |at: usize| self.blocks[at].summary.has_number();
        let blocks = widen(self.overlapping(from, to), self.blocks.len(), has_number);
        let mut excerpt = Self::new(self.encoding);
        for block in self.blocks.range(blocks) {
            excerpt.insert_block(excerpt.blocks.len(), Arc::clone(block));
        }
        let start = self.tail.partition_point(|it| it.time < from);
        let end = self.tail.partition_point(|it| it.time <= to);
        let tail = widen(start..end, self.tail.len(), |at| is_number(&self.tail[at]));
        excerpt.tail = self.tail[tail].to_vec();
        excerpt
    }

    /// Adds a sample, or replaces the one with its time. Amortized O(1) for the newest sample.
    pub(crate) fn put(&mut self, sample: Sample) {
        debug_assert!(sample.time >= 0);
        if self.blocks.back().is_some_and(|block| sample.time <= block.summary.last.time) {
            return self.put_late(sample);
        }
        put_sorted(&mut self.tail, sample);
        if self.tail.len() >= TAIL_MAX {
            let full = std::mem::take(&mut self.tail);
            self.replace(self.blocks.len()..self.blocks.len(), &full, self.encoding);
        }
    }

    fn put_late(&mut self, sample: Sample) {
        let at = self.block_at(sample.time);
        let other = self.reopened.replace(sample.time).map(|time| self.block_at(time));
        if let Some(other) = other.filter(|other| *other != at) {
            self.seal(other);
        }
        let mut samples = self.blocks[at].samples().into_owned();
        put_sorted(&mut samples, sample);
        let splits = samples.len() > BLOCK_MAX;
        let encoding = if splits { self.encoding } else { Encoding::Uncompressed };
        self.replace(at..at + 1, &samples, encoding);
    }

    fn seal(&mut self, at: usize) {
        let block = self.blocks.get(at).filter(|block| !block.is_sealed());
        if let (Some(block), Encoding::Compressed) = (block.cloned(), self.encoding) {
            self.replace(at..at + 1, &block.samples(), Encoding::Compressed);
        }
    }

    /// Removes the samples from `from` to `to`, and counts them. Decodes only the outer blocks.
    pub(crate) fn remove(&mut self, from: Time, to: Time) -> usize {
        let before = self.block_samples + self.tail.len();
        let is_kept = |sample: &Sample| !(from..=to).contains(&sample.time);
        let range = self.overlapping(from, to);
        let mut kept = Vec::new();
        for block in self.blocks.range(range.clone()) {
            if is_kept(&block.summary.first) || is_kept(&block.summary.last) {
                kept.extend(block.samples().iter().copied().filter(is_kept));
            }
        }
        self.replace(range, &kept, self.encoding);
        self.tail.retain(is_kept);
        before - self.block_samples - self.tail.len()
    }

    /// Frees samples before `time` where that needs no decoding. One block may keep some.
    pub(crate) fn shed_before(&mut self, time: Time) {
        self.replace(0..self.block_at(time), &[], self.encoding);
        self.tail.drain(..self.tail.partition_point(|it| it.time < time));
    }

    /// The index of the first block that ends at `time` or later.
    fn block_at(&self, time: Time) -> usize {
        self.blocks.partition_point(|block| block.summary.last.time < time)
    }

    fn overlapping(&self, from: Time, to: Time) -> Range<usize> {
        let start = self.block_at(from);
        let end = self.blocks.partition_point(|block| block.summary.first.time <= to);
        start..if from <= to { end.max(start) } else { start }
    }

    /// Replaces a range of blocks by as few blocks as `samples` need.
    fn replace(&mut self, range: Range<usize>, samples: &[Sample], encoding: Encoding) {
        for block in self.blocks.drain(range.clone()) {
            self.block_samples -= block.summary.count;
            self.block_bytes -= block.heap_bytes();
        }
        if !samples.is_empty() {
            // The blocks get equal sizes, so that a split leaves no tiny one.
            let share = samples.len().div_ceil(samples.len().div_ceil(BLOCK_MAX));
            for (at, part) in (range.start..).zip(samples.chunks(share)) {
                self.insert_block(at, Arc::new(Block::new(part, encoding)));
            }
        }
    }

    fn insert_block(&mut self, at: usize, block: Arc<Block>) {
        debug_assert!(
            at == 0 || self.blocks[at - 1].summary.last.time < block.summary.first.time,
            "times increase from block to block"
        );
        self.block_samples += block.summary.count;
        self.block_bytes += block.heap_bytes();
        self.blocks.insert(at, block);
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        occupied(self.blocks.capacity() * size_of::<Arc<Block>>())
            + occupied(self.tail.capacity() * size_of::<Sample>())
            + self.block_bytes
    }

    pub(crate) fn spare_bytes(&self) -> usize {
        spare(self.tail.len() * size_of::<Sample>(), self.tail.capacity() * size_of::<Sample>())
    }

    pub(crate) fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        cursor.stage(0, |next| {
            step.each(next, self.blocks.len(), |step, at| {
                if let Some(block) = Arc::get_mut(&mut self.blocks[at]) {
                    block.defrag(step);
                }
            })
        })?;
        step.vec(&mut self.tail);
        Ok(())
    }
}

fn is_number(sample: &Sample) -> bool {
    !sample.value.is_nan()
}

/// Extends a range within `0..len` on both sides, to the nearest index that has a number.
fn widen(range: Range<usize>, len: usize, has_number: impl Fn(usize) -> bool) -> Range<usize> {
    let first = (0..range.start).rfind(|at| has_number(*at));
    let last = (range.end.max(range.start)..len).find(|at| has_number(*at));
    first.unwrap_or(0)..last.map_or(len, |at| at + 1)
}

fn put_sorted(samples: &mut Vec<Sample>, sample: Sample) {
    match samples.binary_search_by_key(&sample.time, |it| it.time) {
        Ok(at) => samples[at] = sample,
        Err(at) => samples.insert(at, sample),
    }
}
