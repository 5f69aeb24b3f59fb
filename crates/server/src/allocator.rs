//! The process' allocator: jemalloc, with every byte counted for `used_memory`.
//!
//! jemalloc's own statistics lag behind by its thread caches; eviction and the tests of I6 need exact
//! numbers. Sizes are rounded up as jemalloc's classes are (steps of 16 to 128 bytes, then four classes
//! to a doubling), so that the count is what the heap really holds.

use std::alloc::{GlobalAlloc, Layout};

use ochre_base::memory::{self, class};
use tikv_jemallocator::Jemalloc;

/// The server's allocator: jemalloc, with its bytes counted.
///
/// A program that embeds servers may use it as its own: `#[global_allocator] static ALLOCATOR: Allocator = Allocator;`.
/// Then `maxmemory` and `used_memory` work. Both go by the memory of the whole process.
#[derive(Debug, Clone, Copy)]
pub struct Allocator;

// SAFETY: every call is passed on to jemalloc unchanged; the counters do not touch the memory, and
// neither allocate nor panic.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        memory::add(class(layout.size()));
        // SAFETY: the caller's contract is jemalloc's.
        unsafe { Jemalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        memory::add(class(layout.size()));
        // SAFETY: the caller's contract is jemalloc's.
        unsafe { Jemalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        memory::sub(class(layout.size()));
        // SAFETY: the caller's contract is jemalloc's.
        unsafe { Jemalloc.dealloc(at, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        memory::sub(class(layout.size()));
        memory::add(class(size));
        // SAFETY: the caller's contract is jemalloc's.
        unsafe { Jemalloc.realloc(at, layout, size) }
    }
}

/// Returns all dirty pages to the OS immediately. Decay does the same within seconds.
pub(crate) fn purge() {
    // 4096 stands for all arenas (MALLCTL_ARENAS_ALL).
    const PURGE_ALL: &[u8] = b"arena.4096.purge\0";
    // SAFETY: the name is a control that takes no value, so nothing is read or written through the
    // unit type.
    let purged = unsafe { tikv_jemalloc_ctl::raw::write(PURGE_ALL, ()) };
    if purged.is_err() {
        crate::log::debug(
            "Failed to purge jemalloc arenas: dirty pages will be released by decay instead",
        );
    }
}

/// Milliseconds before a dirty page is returned to the OS: long enough for a bursty load to reuse
/// it, short enough that freed memory shows soon.
const DIRTY_DECAY_MS: isize = 5000;

/// Sets the decay time of the first arena and of future ones. Call it before spawning threads,
/// because each thread creates its own arena.
pub(crate) fn configure_decay() {
    // MALLCTL_ARENAS_ALL is not valid for this control: jemalloc would read past the end of its
    // arena list and may crash.
    for name in [&b"arenas.dirty_decay_ms\0"[..], b"arena.0.dirty_decay_ms\0"] {
        // SAFETY: both controls take an `ssize_t`, which is `isize` on every platform with jemalloc.
        let set = unsafe { tikv_jemalloc_ctl::raw::write(name, DIRTY_DECAY_MS) };
        if set.is_err() {
            crate::log::debug("Failed to set jemalloc's dirty page decay time: using its default");
        }
    }
}

/// Starts or stops jemalloc's background threads (`jemalloc-bg-thread`), which purge dirty pages
/// even when the freeing thread is idle. Call it after any fork, which threads do not survive.
pub(crate) fn run_in_background(on: bool) {
    if tikv_jemalloc_ctl::background_thread::write(on).is_err() {
        crate::log::debug("Failed to apply jemalloc-bg-thread: background threads are unavailable");
    }
}

#[cfg(test)]
mod tests {
    use ochre_types::hash::Hash;
    use ochre_types::limits::Limits;
    use ochre_types::list::List;
    use ochre_types::set::Set;
    use ochre_types::stream::{Stream, StreamId};
    use ochre_types::value::Value;
    use ochre_types::zset::Zset;

    /// Bytes that this thread holds, by the allocator's own count.
    fn held() -> u64 {
        let allocated = tikv_jemalloc_ctl::thread::allocatedp::read().unwrap().get();
        allocated - tikv_jemalloc_ctl::thread::deallocatedp::read().unwrap().get()
    }

    /// One value of each type, with `elements` elements of `len` bytes.
    fn values(elements: usize, len: usize) -> Vec<Value> {
        let limits = Limits::default();
        let (mut list, mut hash, mut set) = (List::new(), Hash::new(), Set::new());
        let (mut zset, mut stream) = (Zset::new(), Stream::new());
        for n in 0..elements {
            let text = format!("{n:0len$}!").into_bytes();
            list.push_back(limits.list_page(), &text);
            hash.set(&limits, n.to_string().as_bytes(), &text, 0);
            set.add(&limits, &text);
            zset.insert_or_update(n as f64, &text, &limits);
            let id = StreamId { ms: n as u64 + 1, seq: 0 };
            stream.append(id, &[b"field", &text], limits.stream_block());
        }
        vec![
            Value::Str(std::sync::Arc::new(vec![b'x'; elements * len])),
            Value::List(list),
            Value::Hash(hash),
            Value::Set(set),
            Value::Zset(zset),
            Value::Stream(Box::new(stream)),
        ]
    }

    /// A value's reported size equals its allocated size, including spare capacity.
    #[test]
    fn values_know_what_they_hold() {
        for (elements, len) in [(3, 20), (25, 20), (40, 100), (200, 12), (200, 200), (5000, 150)] {
            for value in values(elements, len) {
                let (said, with) = (value.heap_bytes() as f64, held());
                let kind = value.type_of();
                drop(value);
                let real = (with - held()) as f64;
                assert!(
                    (real * 0.9 - 64.0..=real * 1.05 + 64.0).contains(&said),
                    "{kind:?} of {elements} x {len} bytes: says {said}, holds {real}"
                );
            }
        }
    }
}
