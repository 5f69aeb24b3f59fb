//! Cache prefetch hints.

use super::Table;
use crate::arena::{Arena, Ref};

/// Cache line size in bytes.
const LINE: usize = 64;

/// Prefetches the cache line at `place`.
#[inline]
pub fn prefetch<T>(place: &T) {
    fetch(std::ptr::from_ref(place).cast());
}

#[inline]
fn fetch(at: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch is only a hint. It is not a memory access in Rust's model, and an
        // invalid address has no effect.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(at.cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

/// Prefetches into the L2 cache only. For long ranges, which would occupy the L1 fill buffers and
/// evict its contents.
#[inline]
pub fn prefetch_many<T>(place: &T) {
    fetch_far(std::ptr::from_ref(place).cast());
}

#[inline]
fn fetch_far(at: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        // SAFETY: a hint, as in `fetch`.
        unsafe { _mm_prefetch::<_MM_HINT_T1>(at.cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

/// A memory range to prefetch with [`prefetch_many`] after a lock is released. The memory may be
/// freed by then.
#[derive(Debug, Clone, Copy)]
pub struct Stretch {
    start: *const u8,
    len: usize,
}

impl Stretch {
    /// Records the address range of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self { start: bytes.as_ptr(), len: bytes.len() }
    }

    /// Prefetches the range.
    pub fn fetch(self) {
        for at in (0..self.len).step_by(LINE) {
            fetch_far(self.start.wrapping_add(at));
        }
    }
}

/// Prefetches the line at `place` in exclusive state. Used before taking several locks.
#[inline]
pub fn prefetch_for_write<T>(place: &T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a hint, as in `fetch`. CPUs without the instruction treat it as a no-op (Intel SDM,
    // PREFETCHW).
    unsafe {
        std::arch::asm!(
            "prefetchw [{}]",
            in(reg) std::ptr::from_ref(place),
            options(readonly, nostack, preserves_flags)
        );
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    prefetch(place);
}

/// Cache lines to prefetch together, after the locks under which they were found are released.
///
/// A locked instruction waits for the page walks of all earlier prefetches. Interleaving locks and
/// prefetches therefore serializes the TLB misses, while batching overlaps them. A line may be
/// freed by then, which only wastes a prefetch. A full buffer is flushed early.
#[derive(Debug)]
pub struct Lines {
    places: [*const u8; ROOM],
    len: usize,
}

/// Capacity in cache lines: two for each of a batch's 16 entries, plus headroom.
const ROOM: usize = 48;

impl Default for Lines {
    fn default() -> Self {
        Self { places: [std::ptr::null(); ROOM], len: 0 }
    }
}

impl Lines {
    /// Adds the cache line at `place`.
    #[inline]
    pub fn add<T>(&mut self, place: &T) {
        if self.len == ROOM {
            self.fetch();
        }
        self.places[self.len] = std::ptr::from_ref(place).cast();
        self.len += 1;
    }

    /// Prefetches all collected lines and clears the list.
    #[inline]
    pub fn fetch(&mut self) {
        self.places.iter().take(self.len).copied().for_each(fetch);
        self.len = 0;
    }
}

/// A pass of a batched prefetch. The first pass loads the buckets, so that the second can read
/// their block references without cache misses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// First pass: prefetch the table buckets.
    Buckets,
    /// Second pass: prefetch the arena blocks that the buckets refer to.
    Blocks,
}

impl Stage {
    /// Collects the cache lines that this stage of a lookup of `hash` touches.
    #[inline]
    pub fn note(self, table: &Table, arena: &Arena, hash: u64, lines: &mut Lines) {
        match self {
            Self::Buckets => table.note_bucket(hash, lines),
            Self::Blocks => table.candidates(hash, |value| {
                if let Some(first) = arena.bytes(Ref::from_raw(value)).first() {
                    lines.add(first);
                }
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefetching_a_removed_value_is_harmless() {
        let mut lines = Lines::default();
        let gone = vec![1u8; 4096];
        for line in gone.iter().step_by(64) {
            lines.add(line);
        }
        drop(gone);
        lines.fetch();
        assert_eq!(lines.len, 0);
        prefetch(&lines);
        prefetch_for_write(&lines);
        let stretch = Stretch::of(&[1; 1000]);
        stretch.fetch();
    }
}
