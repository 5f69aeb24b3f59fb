//! The table of regions: where each address lies in the file, and which places are free. It does no I/O.
//!
//! Regions are numbered for ever, and region `n` has the addresses from `n` times its size on. Only the newest
//! one takes records.

use std::collections::BTreeMap;
use std::time::Duration;

/// Bounds of a region's size, in bytes. The largest holds eight of the longest records.
const BYTES_MIN: u64 = 16 << 10;
const BYTES_MAX: u64 = 128 << 20;
/// The least number of regions in a file.
const COUNT_MIN: u64 = 64;
/// The share of the file that live records may fill, in percent. The fuller the regions are, the more often
/// compaction writes each byte.
const LIVE_MAX: u64 = 75;
/// The free places that a spill leaves to compaction.
const RESERVE: usize = 2;
/// Compaction keeps one place in so many free, and takes a region of which one byte in so many is dead.
const SHARE: u64 = 16;
/// The first address. It exceeds 32 bits, so that each test would find an offset that is cut short.
const FIRST_ADDRESS: u64 = 1 << 40;
/// Bounds of the time after which a region that compaction has not emptied is tried again.
const REST_MIN: Duration = Duration::from_millis(100);
const REST_MAX: Duration = Duration::from_secs(60);

/// The owner of a reference to a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Referrer {
    /// A stub, or a value on its way to one.
    Data,
    /// A snapshot. It keeps the region, but causes no eviction and no refusal while the file has room.
    Snapshot,
}

#[derive(Debug)]
pub(crate) struct Regions {
    /// The size of a region.
    pub(crate) bytes: u64,
    /// The size of the file, in regions.
    places: u64,
    free: Vec<u64>,
    used: BTreeMap<u64, Region>,
    /// The number of the next region. The one before it is the newest.
    next: u64,
    /// The bytes of all records that something other than a snapshot refers to.
    pub(crate) live: u64,
}

#[derive(Debug, Default)]
struct Region {
    place: u64,
    /// The bytes that its closed write buffers cover.
    end: u64,
    /// The bytes of all its records, and of those that something refers to.
    recorded: u64,
    live: u64,
    /// Number of its write buffers that are not on the disk.
    unwritten: u32,
    rests_until: Duration,
    last_rest: Duration,
}

impl Regions {
    pub(crate) fn new(file_bytes: u64) -> Self {
        let bytes = 1 << (file_bytes / COUNT_MIN).clamp(BYTES_MIN, BYTES_MAX).ilog2();
        let next = FIRST_ADDRESS / bytes;
        let mut regions =
            Self { bytes, places: 0, free: Vec::new(), used: BTreeMap::new(), next, live: 0 };
        regions.grow(file_bytes);
        regions
    }

    /// Adds the places of a file that has grown.
    pub(crate) fn grow(&mut self, file_bytes: u64) {
        let places = self.places.max(file_bytes / self.bytes);
        self.free.extend((self.places..places).rev());
        self.places = places;
    }

    /// The bytes that live records may fill.
    pub(crate) fn live_max(&self) -> u64 {
        self.places * self.bytes / 100 * LIVE_MAX
    }

    /// The bytes of the free places, and of the records that nothing refers to.
    pub(crate) fn free_and_dead(&self) -> (u64, u64) {
        let dead = self.used.values().map(|it| it.recorded.saturating_sub(it.live)).sum();
        (self.free.len() as u64 * self.bytes, dead)
    }

    /// The offset of an address in the file; `None` if its region has been freed.
    pub(crate) fn offset_of(&self, address: u64) -> Option<u64> {
        let region = self.used.get(&(address / self.bytes))?;
        Some(region.place * self.bytes + address % self.bytes)
    }

    /// The first address of each region, with its live bytes.
    pub(crate) fn live_bytes(&self) -> impl Iterator<Item = (u64, u64)> {
        self.used.iter().map(|(number, region)| (number * self.bytes, region.live))
    }

    /// The addresses of the regions that have live records, and take no further ones.
    pub(crate) fn written(&self) -> impl Iterator<Item = std::ops::Range<u64>> {
        let closed = self.used.range(..self.next - 1);
        let written = closed.filter(|(_, region)| region.unwritten == 0);
        written.map(|(number, region)| number * self.bytes..number * self.bytes + region.end)
    }

    /// Whether the places that are left are those for compaction.
    pub(crate) fn is_at_reserve(&self) -> bool {
        self.free.len() < RESERVE
    }

    /// Begins a write buffer of at least `least` bytes, in a new region if necessary. Returns its address, and the
    /// bytes that its region has left. Only one buffer is open at a time.
    pub(crate) fn begin_buffer(&mut self, least: u64) -> Option<(u64, u64)> {
        let newest = self.next - 1;
        if self.used.get(&newest).is_none_or(|it| it.end + least > self.bytes) {
            let place = self.free.pop()?;
            self.used.insert(self.next, Region { place, ..Region::default() });
            self.next += 1;
            self.free_if_unused(newest);
        }

        let size = self.bytes;
        let start = (self.next - 1) * size;
        let region = self.at(start);
        region.unwritten += 1;
        Some((start + region.end, size - region.end))
    }

    /// Closes the write buffer at `address`, which has used so many bytes.
    pub(crate) fn close_buffer(&mut self, address: u64, bytes: u64) {
        self.at(address).end += bytes;
    }

    /// Notes that the write buffer at `address` is on the disk.
    pub(crate) fn note_written(&mut self, address: u64) {
        self.at(address).unwritten -= 1;
        self.free_if_unused(address / self.bytes);
    }

    /// Counts a new record, with its first reference.
    pub(crate) fn add(&mut self, address: u64, bytes: u64) {
        self.at(address).recorded += bytes;
        self.retain(address, bytes, Referrer::Data);
    }

    /// Counts a further reference to a record.
    pub(crate) fn retain(&mut self, address: u64, bytes: u64, by: Referrer) {
        self.at(address).live += bytes;
        self.live += if by == Referrer::Data { bytes } else { 0 };
    }

    /// Ends a reference to a record. Returns whether that has freed its region.
    pub(crate) fn release(&mut self, address: u64, bytes: u64, by: Referrer) -> bool {
        self.at(address).live -= bytes;
        self.live -= if by == Referrer::Data { bytes } else { 0 };
        self.free_if_unused(address / self.bytes)
    }

    fn at(&mut self, address: u64) -> &mut Region {
        self.used.get_mut(&(address / self.bytes)).expect("a region outlives its references")
    }

    fn free_if_unused(&mut self, number: u64) -> bool {
        let is_unused = |region: &Region| region.live == 0 && region.unwritten == 0;
        let frees = number != self.next - 1 && self.used.get(&number).is_some_and(is_unused);
        if frees {
            self.free.extend(self.used.remove(&number).map(|region| region.place));
        }
        frees
    }

    /// Offers the place of the region at `address` again, although something refers to it: a planted fault.
    pub(crate) fn free_early(&mut self, address: u64) {
        self.free.extend(self.used.get(&(address / self.bytes)).map(|region| region.place));
    }

    /// Whether so few places are free that compaction should run.
    pub(crate) fn needs_compaction(&self) -> bool {
        (self.free.len() as u64) < self.places / SHARE
    }

    /// Whether compaction can make room, now or later.
    pub(crate) fn has_waste(&self) -> bool {
        self.used.values().any(|region| region.is_wasteful(self.bytes))
    }

    /// Chooses the emptiest region for compaction, and returns the addresses that it has used.
    pub(crate) fn choose(&mut self, now: Duration) -> Option<std::ops::Range<u64>> {
        let size = self.bytes;
        let is_ready =
            |it: &Region| it.unwritten == 0 && it.rests_until <= now && it.is_wasteful(size);
        let closed = self.used.range_mut(..self.next - 1);
        let (number, region) =
            closed.filter(|(_, it)| is_ready(it)).min_by_key(|(_, it)| it.live)?;
        Some(number * size..number * size + region.end)
    }

    /// Lets the region at `address` rest after its compaction, if it still exists.
    pub(crate) fn rest(&mut self, address: u64, now: Duration) {
        if let Some(region) = self.used.get_mut(&(address / self.bytes)) {
            region.last_rest = (2 * region.last_rest).clamp(REST_MIN, REST_MAX);
            region.rests_until = now + region.last_rest;
        }
    }
}

impl Region {
    fn is_wasteful(&self, size: u64) -> bool {
        self.recorded >= self.live + size / SHARE
    }
}
