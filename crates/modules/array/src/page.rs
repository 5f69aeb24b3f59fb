//! A page: up to [`COUNT_MAX`] neighbouring elements of an array in one buffer, ordered by index.
//!
//! ```text
//! tags       count * tag_width bytes       size of the value << 1 | 1 for an integer
//! offsets    count * offset_width bytes    index - base; a dense page has none
//! values     the bytes of a text, or an integer in zigzag form without its leading zero bytes
//! ```
//!
//! Numbers are little endian. A page chooses its widths when it is packed, and is packed again when
//! an element does not fit them. The start of a value is the sum of the sizes before it.
//!
//! Invariants: a page is not empty. A page of several elements weighs at most [`WEIGHT_MAX`], so a
//! change moves a few kilobytes at most. A larger value has a page of its own.

use std::ops::Range;

use ochre_base::memory::occupied;
use ochre_base::num::{I64_TEXT_MAX, format_i64, parse_i64};
use ochre_types::defrag::Defrag;

use crate::buffer;

/// Maximum number of elements in a page. A lookup sums up to this many tags.
pub(crate) const COUNT_MAX: usize = 256;

/// Maximum weight of a page with several elements. An element's weight is its size in bytes plus
/// one.
const WEIGHT_MAX: usize = 8192;

/// The value at one index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Element<'a> {
    /// A text that is the canonical form of an integer.
    Integer(i64),
    /// A text that is not the canonical form of an integer.
    Text(&'a [u8]),
}

/// An element with its index.
pub(crate) type Entry<'a> = (u64, Element<'a>);

impl<'a> Element<'a> {
    /// The element for a text. Equal texts give equal elements.
    pub(crate) fn new(text: &'a [u8]) -> Self {
        parse_i64(text).map_or(Self::Text(text), Self::Integer)
    }

    /// Passes the element's text to `read`.
    pub(crate) fn with_text<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Self::Integer(n) => read(format_i64(n, &mut [0; I64_TEXT_MAX])),
            Self::Text(text) => read(text),
        }
    }

    /// Bytes of the stored value.
    fn size(self) -> usize {
        match self {
            Self::Integer(n) => width(zigzag(n)),
            Self::Text(text) => text.len(),
        }
    }

    fn weight(self) -> usize {
        self.size() + 1
    }

    fn tag(self) -> u64 {
        (self.size() as u64) << 1 | u64::from(matches!(self, Self::Integer(_)))
    }

    fn encode(self, out: &mut [u8]) {
        match self {
            Self::Integer(n) => write(out, zigzag(n)),
            Self::Text(text) => out.copy_from_slice(text),
        }
    }

    fn decode(tag: u64, value: &'a [u8]) -> Self {
        if tag & 1 == 0 {
            return Self::Text(value);
        }
        let n = read(value);
        Self::Integer((n >> 1) as i64 ^ -((n & 1) as i64))
    }
}

/// Neighbouring elements of an array. A position counts the elements of one page, from 0.
#[derive(Debug, Clone)]
pub(crate) struct Page {
    bytes: Vec<u8>,
    /// The index that offsets count from; at most that of the first element.
    base: u64,
    count: u16,
    /// Bytes of a tag, 1 to 8.
    tag_width: u8,
    /// Bytes of an offset, up to 8. If it is 0, the offset of an element is its position.
    offset_width: u8,
}

impl Page {
    /// Packs entries into as many pages as the limits demand. They must be ordered and not empty.
    pub(crate) fn pack_all(entries: &[Entry<'_>], put: &mut impl FnMut(Self)) {
        let weight: usize = entries.iter().map(|(_, element)| element.weight()).sum();
        if entries.len() == 1 || (entries.len() <= COUNT_MAX && weight <= WEIGHT_MAX) {
            return put(Self::pack(entries));
        }
        // The split is by weight, so that a large value ends up alone.
        let mut passed = 0;
        let mut middle = 0;
        for (_, element) in entries {
            passed += element.weight();
            if passed > weight / 2 {
                break;
            }
            middle += 1;
        }
        let (low, high) = entries.split_at(middle.max(1));
        Self::pack_all(low, put);
        Self::pack_all(high, put);
    }

    /// Packs entries into one page. They must be ordered, not empty, and within the limits.
    pub(crate) fn pack(entries: &[Entry<'_>]) -> Self {
        let count = entries.len();
        let base = entries[0].0;
        let span = entries[count - 1].0 - base;
        let offset_width = if span == count as u64 - 1 { 0 } else { width(span) };
        let tag_width = width(entries.iter().fold(1, |bits, (_, element)| bits | element.tag()));
        let mut start = count * (tag_width + offset_width);
        let len = start + entries.iter().map(|(_, element)| element.size()).sum::<usize>();
        let mut bytes = Vec::new();
        buffer::resize_for(&mut bytes, len);
        bytes.resize(len, 0);
        let tag_width = tag_width as u8;
        let offset_width = offset_width as u8;
        let mut page = Self { bytes, base, count: count as u16, tag_width, offset_width };
        for (at, &entry) in entries.iter().enumerate() {
            page.store(at, start, entry);
            start += entry.1.size();
        }
        debug_assert!(count == 1 || page.weight() <= WEIGHT_MAX, "a large value has its own page");
        page
    }

    /// Number of elements.
    pub(crate) fn count(&self) -> usize {
        self.count.into()
    }

    /// The lowest index.
    pub(crate) fn first(&self) -> u64 {
        self.index(0)
    }

    /// The highest index.
    pub(crate) fn last(&self) -> u64 {
        self.index(self.count() - 1)
    }

    /// Whether the page stores no offsets, because its indexes are consecutive.
    pub(crate) fn is_dense(&self) -> bool {
        self.offset_width == 0
    }

    /// Whether the page is so empty that it should join a neighbour.
    pub(crate) fn is_small(&self) -> bool {
        self.count() <= COUNT_MAX / 4 && self.weight() <= WEIGHT_MAX / 4
    }

    /// Whether one page can hold the elements of both.
    pub(crate) fn can_join(&self, other: &Self) -> bool {
        self.count() + other.count() <= COUNT_MAX && self.weight() + other.weight() <= WEIGHT_MAX
    }

    /// Whether [`Page::set`] may be called with this entry.
    pub(crate) fn can_take(&self, entry: Entry<'_>) -> bool {
        let (index, element) = entry;
        let weight = self.weight() + element.weight();
        match self.find(index) {
            // A large value is replaced with its page: an edit would copy it if it is shared.
            Some(at) => self.weight() <= WEIGHT_MAX && weight - (self.size(at) + 1) <= WEIGHT_MAX,
            None => self.count() < COUNT_MAX && weight <= WEIGHT_MAX,
        }
    }

    /// Heap bytes of the page and of the `Arc` around it.
    pub(crate) fn heap_bytes(&self) -> usize {
        occupied(2 * size_of::<usize>() + size_of::<Self>()) + buffer::heap_bytes(&self.bytes)
    }

    /// Moves the buffer out of a sparse slab.
    pub(crate) fn defrag(&mut self, step: &mut Defrag<'_>) {
        step.vec(&mut self.bytes);
    }

    /// The position of the element at `index`.
    pub(crate) fn find(&self, index: u64) -> Option<usize> {
        Some(self.rank(index)).filter(|&at| at < self.count() && self.index(at) == index)
    }

    /// The element at `index`.
    pub(crate) fn get(&self, index: u64) -> Option<Element<'_>> {
        let at = self.find(index)?;
        Some(self.entry(at, self.start(at)).1)
    }

    /// The positions of the elements within a range of indexes.
    pub(crate) fn positions(&self, indexes: &Range<u64>) -> Range<usize> {
        self.rank(indexes.start)..self.rank(indexes.end)
    }

    /// The entries at a range of positions.
    pub(crate) fn entries(&self, positions: Range<usize>) -> Entries<'_> {
        Entries { page: self, values: self.value_bytes(&positions), positions }
    }

    /// All entries.
    pub(crate) fn all(&self) -> Entries<'_> {
        self.entries(0..self.count())
    }

    /// All entries, with `entry` added or in place of the one at its index.
    pub(crate) fn all_with<'a>(&'a self, entry: Entry<'a>) -> Vec<Entry<'a>> {
        let at = self.positions(&(entry.0..entry.0 + 1));
        self.entries(0..at.start).chain([entry]).chain(self.entries(at.end..self.count())).collect()
    }

    /// Adds or replaces an element. [`Page::can_take`] must allow it.
    pub(crate) fn set(&mut self, entry: Entry<'_>) {
        let (index, element) = entry;
        if !self.fits_widths(entry) {
            *self = Self::pack(&self.all_with(entry));
            return;
        }
        let replaced = self.positions(&(index..index + 1));
        // A dense page may grow at its front.
        self.base = self.base.min(index);
        let bytes_after = self.splice(&replaced, 1, element.size());
        self.store(replaced.start, self.bytes.len() - bytes_after - element.size(), entry);
        // The last gap may have closed.
        if !self.is_dense() && self.last() - self.first() == self.count() as u64 - 1 {
            *self = Self::pack(&Vec::from_iter(self.all()));
        }
    }

    /// Removes the elements at a range of positions. At least one must remain.
    pub(crate) fn remove(&mut self, positions: &Range<usize>) {
        if self.is_dense() && positions.start == 0 {
            self.base += positions.len() as u64;
        } else if self.is_dense() && positions.end < self.count() {
            // The removal leaves a gap, so the page needs offsets.
            let above = self.entries(positions.end..self.count());
            *self = Self::pack(&Vec::from_iter(self.entries(0..positions.start).chain(above)));
            return;
        }
        self.splice(positions, 0, 0);
    }

    fn fits_widths(&self, entry: Entry<'_>) -> bool {
        let (index, element) = entry;
        let offset_fits = if self.is_dense() {
            (self.base.saturating_sub(1)..=self.last() + 1).contains(&index)
        } else {
            index >= self.base && width(index - self.base) <= self.offset_width.into()
        };
        offset_fits && width(element.tag()) <= self.tag_width.into()
    }

    /// Replaces the elements at `positions` by room for `count` elements with `size` value bytes.
    /// Returns the number of bytes after these.
    fn splice(&mut self, positions: &Range<usize>, count: usize, size: usize) -> usize {
        let values = self.value_bytes(positions);
        let bytes_after = self.bytes.len() - values.end;
        // The regions change from the last to the first, so that these ranges stay valid.
        for (old, len) in [
            (values, size),
            (self.offset_bytes(positions), count * usize::from(self.offset_width)),
            (self.tag_bytes(positions), count * usize::from(self.tag_width)),
        ] {
            resize_region(&mut self.bytes, old, len);
        }
        self.count = (self.count() - positions.len() + count) as u16;
        debug_assert!(
            (1..=COUNT_MAX).contains(&self.count()),
            "a page is neither empty nor overfull"
        );
        bytes_after
    }

    /// Writes an entry into the room at position `at`, whose value begins at byte `start`.
    fn store(&mut self, at: usize, start: usize, entry: Entry<'_>) {
        let (index, element) = entry;
        let tag = self.tag_bytes(&(at..at + 1));
        let offset = self.offset_bytes(&(at..at + 1));
        write(&mut self.bytes[tag], element.tag());
        write(&mut self.bytes[offset], index - self.base);
        element.encode(&mut self.bytes[start..start + element.size()]);
    }

    fn entry(&self, at: usize, start: usize) -> Entry<'_> {
        (self.index(at), Element::decode(self.tag(at), &self.bytes[start..start + self.size(at)]))
    }

    /// Number of elements below `index`.
    fn rank(&self, index: u64) -> usize {
        if self.is_dense() {
            return index.saturating_sub(self.base).min(self.count.into()) as usize;
        }
        let mut low = 0;
        let mut high = self.count();
        while low < high {
            let middle = low.midpoint(high);
            if self.index(middle) < index { low = middle + 1 } else { high = middle }
        }
        low
    }

    fn index(&self, at: usize) -> u64 {
        if self.is_dense() {
            return self.base + at as u64;
        }
        self.base + read(&self.bytes[self.offset_bytes(&(at..at + 1))])
    }

    fn tag(&self, at: usize) -> u64 {
        read(&self.bytes[self.tag_bytes(&(at..at + 1))])
    }

    fn size(&self, at: usize) -> usize {
        (self.tag(at) >> 1) as usize
    }

    /// The sum of the sizes at a range of positions.
    fn sizes(&self, positions: Range<usize>) -> usize {
        if self.tag_width > 1 {
            return positions.map(|at| self.size(at)).sum();
        }
        // The compiler vectorises this loop. 256 sizes of up to 127 cannot overflow.
        self.bytes[positions].iter().map(|tag| u16::from(tag >> 1)).sum::<u16>().into()
    }

    /// The byte at which the value at position `at` begins.
    fn start(&self, at: usize) -> usize {
        if at <= self.count() / 2 {
            self.count() * usize::from(self.tag_width + self.offset_width) + self.sizes(0..at)
        } else {
            self.bytes.len() - self.sizes(at..self.count())
        }
    }

    fn weight(&self) -> usize {
        self.bytes.len() - self.start(0) + self.count()
    }

    fn tag_bytes(&self, positions: &Range<usize>) -> Range<usize> {
        let width = usize::from(self.tag_width);
        positions.start * width..positions.end * width
    }

    fn offset_bytes(&self, positions: &Range<usize>) -> Range<usize> {
        let tags = self.count() * usize::from(self.tag_width);
        let width = usize::from(self.offset_width);
        tags + positions.start * width..tags + positions.end * width
    }

    fn value_bytes(&self, positions: &Range<usize>) -> Range<usize> {
        let start = self.start(positions.start);
        start..start + self.sizes(positions.clone())
    }
}

/// An iterator over entries of a page.
#[derive(Debug)]
pub(crate) struct Entries<'a> {
    page: &'a Page,
    positions: Range<usize>,
    /// The bytes of the values at `positions`.
    values: Range<usize>,
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        let at = self.positions.next()?;
        let start = self.values.start;
        self.values.start += self.page.size(at);
        Some(self.page.entry(at, start))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.positions.size_hint()
    }
}

impl DoubleEndedIterator for Entries<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let at = self.positions.next_back()?;
        self.values.end -= self.page.size(at);
        Some(self.page.entry(at, self.values.end))
    }
}

/// Makes the region `old` of a buffer `len` bytes long. The caller must fill it.
fn resize_region(bytes: &mut Vec<u8>, old: Range<usize>, len: usize) {
    if len == old.len() {
        return;
    }
    let end = bytes.len();
    let new_end = bytes.len() - old.len() + len;
    if new_end > end {
        buffer::resize_for(bytes, new_end);
        bytes.resize(new_end, 0);
    }
    bytes.copy_within(old.end..end, old.start + len);
    bytes.truncate(new_end);
    buffer::resize_for(bytes, new_end);
}

/// Maps integers near zero to small unsigned numbers.
fn zigzag(n: i64) -> u64 {
    (n << 1 ^ n >> 63) as u64
}

/// Bytes of a number without its leading zero bytes.
fn width(n: u64) -> usize {
    (u64::BITS - n.leading_zeros()).div_ceil(8) as usize
}

fn read(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |n, &byte| n << 8 | u64::from(byte))
}

fn write(out: &mut [u8], n: u64) {
    out.copy_from_slice(&n.to_le_bytes()[..out.len()]);
}

#[cfg(test)]
impl Page {
    /// Checks the invariants, and that the buffer occupies what is counted.
    pub(crate) fn check(&self) {
        assert!((1..=COUNT_MAX).contains(&self.count()));
        assert!(self.count() == 1 || self.weight() <= WEIGHT_MAX);
        assert_eq!(self.start(0) + self.sizes(0..self.count()), self.bytes.len());
        assert_eq!(occupied(self.bytes.capacity()), buffer::heap_bytes(&self.bytes));
    }
}
