//! The content of one file of the test disk: the page cache, and the bytes on the medium.
//!
//! A sync copies the dirty pages to the medium. A failed sync marks them clean without copying, as
//! Linux does: they can still be read, but no later sync stores them.

use std::collections::BTreeSet;

/// Size of a page, in bytes.
const PAGE: usize = 4096;

#[derive(Debug, Clone, Default)]
pub(super) struct Content {
    /// The bytes that a read returns.
    pub(super) cached: Vec<u8>,
    /// The bytes on the medium.
    stored: Vec<u8>,
    /// Numbers of the pages that the next sync stores.
    dirty: BTreeSet<usize>,
}

/// The fate of a file's unsynced data in a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tear {
    Lost,
    Kept,
    /// The first half of the unsynced data reaches the disk.
    Prefix,
    /// The file's new length reaches the disk, but the data does not.
    Zeros,
    /// All data reaches the disk, except the page with this number.
    PageMissing(usize),
    /// All data reaches the disk, except the page with this number and the last bytes.
    PageAndEndMissing(usize),
}

impl Content {
    /// A file whose bytes are all on the medium.
    pub(super) fn durable(bytes: Vec<u8>) -> Self {
        Self { cached: bytes.clone(), stored: bytes, dirty: BTreeSet::new() }
    }

    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.cached.resize(end.max(self.cached.len()), 0);
        self.cached[offset..end].copy_from_slice(bytes);
        self.dirty.extend(offset / PAGE..end.div_ceil(PAGE));
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.cached.truncate(length);
        self.dirty.retain(|page| page * PAGE < length);
    }

    pub(super) fn store(&mut self) {
        let length = self.cached.len();
        self.stored.resize(length, 0);
        for page in std::mem::take(&mut self.dirty) {
            let range = page * PAGE..length.min((page + 1) * PAGE);
            self.stored[range.clone()].copy_from_slice(&self.cached[range]);
        }
    }

    pub(super) fn drop_dirty_pages(&mut self) {
        self.dirty.clear();
    }

    /// The kinds of data loss to test for this file; none if it is synced.
    pub(super) fn tears(&self) -> Vec<Tear> {
        if self.dirty.is_empty() && self.cached.len() == self.stored.len() {
            return Vec::new();
        }
        let mut tears = vec![Tear::Lost, Tear::Prefix, Tear::Zeros];
        let pages = Vec::from_iter(self.dirty.iter().copied());
        if let [first, .., last] = pages[..] {
            tears.extend([Tear::PageMissing(first), Tear::PageMissing(last)]);
        }
        if let [_, .., inner, _] = pages[..] {
            tears.extend([Tear::PageMissing(inner), Tear::PageAndEndMissing(inner)]);
        }
        tears
    }

    /// The bytes on the medium after a power cut.
    pub(super) fn after(&self, tear: Tear) -> Vec<u8> {
        let mut bytes = self.stored.clone();
        if tear == Tear::Lost {
            return bytes;
        }
        let length = self.cached.len();
        bytes.resize(length, 0);
        for &page in &self.dirty {
            let misses = [Tear::Zeros, Tear::PageMissing(page), Tear::PageAndEndMissing(page)];
            if !misses.contains(&tear) {
                let range = page * PAGE..length.min((page + 1) * PAGE);
                bytes[range.clone()].copy_from_slice(&self.cached[range]);
            }
        }
        let growth = length.saturating_sub(self.stored.len());
        match tear {
            Tear::Prefix => bytes.truncate(length - growth / 2),
            Tear::PageAndEndMissing(_) => bytes.truncate(length - growth.min(5)),
            _ => {}
        }
        bytes
    }
}
