//! The process' allocator: jemalloc, with every byte counted for `used_memory`.
//!
//! jemalloc's own statistics lag behind by its thread caches; eviction and the tests of I6 need exact
//! numbers. Sizes are rounded up as jemalloc's classes are (steps of 16 to 128 bytes, then four classes
//! to a doubling, then pages), so that the count is what the heap really holds.
//!
//! Each thread has its own jemalloc arena, and free pages serve only the arena that they came from. So
//! all large blocks come from the first arena: a value that one thread evicts then makes room for the
//! value that another one reads, without a trip through the kernel.
//!
//! Defragmentation asks here which allocations lie in sparse slabs ([`Slabs`]), and replaces them
//! while the thread cache is bypassed ([`without_thread_cache`]). A copy stays in the jemalloc arena of
//! its original, where it fills a hole. In another arena it would take new pages, long before the
//! old slab is empty.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{c_int, c_uint};
use std::sync::atomic::{AtomicBool, Ordering};

use ::tikv_jemalloc_sys as sys;
use ochre_base::ledger;
use ochre_base::memory::{self, occupied};
use ochre_engine::host::MemoryFacts;
use ochre_types::defrag::{Allocation, Heap};
use tikv_jemalloc_ctl::raw::name_to_mib;
use tikv_jemallocator::Jemalloc;

/// A slab is sparse when at least one region in this many is free.
const SPARSE: usize = 16;

/// The size from which a block comes from the arena that all threads share, in bytes. From here on
/// a block has pages of its own, and filling them takes much longer than that arena's lock.
const SHARED_FROM: usize = 16 << 10;

/// The size above which the ledger learns of a block, in bytes. Smaller values are stored in the pages of an
/// arena, which it sees. Other small blocks show in its next measurement. Freed blocks are no relief, because
/// they may belong to another thread.
const WATCHED_FROM: usize = 512;

/// Whether [`Allocator`] is known to be the global allocator. Set by the first call that bypasses
/// the thread cache.
static IS_GLOBAL: AtomicBool = AtomicBool::new(false);

thread_local! {
    static BYPASS_CACHE: Cell<bool> = const { Cell::new(false) };
    /// jemalloc's flag for the arena of the allocation that is being moved; 0 for the thread's own.
    static ARENA_FLAG: Cell<c_int> = const { Cell::new(0) };
}

/// The server's allocator: jemalloc, with its bytes counted.
///
/// A program that embeds servers may use it as its own: `#[global_allocator] static ALLOCATOR:
/// Allocator = Allocator;`. Then `maxmemory` and `used_memory` work. Both measure the memory of the
/// whole process.
#[derive(Debug, Clone, Copy)]
pub struct Allocator;

// SAFETY: every call is passed on to jemalloc with its size and alignment; the counters do not
// touch the memory, and do not panic. The ledger allocates only before jemalloc is entered, takes no
// lock, and does not look again meanwhile.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller's contract satisfies jemalloc's requirements.
        unsafe {
            if let Some(flags) = shared_flags(layout.size(), layout) {
                return sys::mallocx(layout.size(), flags).cast();
            }
            match bypass_flags(layout) {
                None => Jemalloc.alloc(layout),
                Some(flags) => sys::mallocx(layout.size(), flags | ARENA_FLAG.get()).cast(),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller's contract satisfies jemalloc's requirements.
        unsafe {
            match shared_flags(layout.size(), layout) {
                None => Jemalloc.alloc_zeroed(layout),
                Some(flags) => sys::mallocx(layout.size(), flags | sys::MALLOCX_ZERO).cast(),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        memory::sub(occupied(layout.size()));
        // SAFETY: the caller's contract satisfies jemalloc's requirements.
        unsafe {
            match bypass_flags(layout) {
                None => Jemalloc.dealloc(at, layout),
                Some(flags) => sys::sdallocx(at.cast(), layout.size(), flags),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // A block that grows may move, so the ledger looks while the old one still counts.
        if size > layout.size().max(WATCHED_FROM) {
            ledger::note_growth(size);
        }
        memory::sub(occupied(layout.size()));
        memory::add(occupied(size));
        if size > layout.size().max(memory::largest_growth()) {
            memory::set_largest_growth(size);
        }

        // SAFETY: the caller's contract satisfies jemalloc's requirements.
        unsafe {
            match shared_flags(size, layout).or_else(|| bypass_flags(layout)) {
                None => Jemalloc.realloc(at, layout, size),
                Some(flags) => sys::rallocx(at.cast(), size, flags).cast(),
            }
        }
    }
}

/// Counts a new block. The ledger learns of it first, so that free pages are purged in time.
#[inline]
fn count(size: usize) {
    if size > WATCHED_FROM {
        ledger::note_growth(size);
    }
    memory::add(occupied(size));
}

/// jemalloc's flags for a block of `size` bytes with the alignment of `layout`, if that is large.
#[inline]
fn shared_flags(size: usize, layout: Layout) -> Option<c_int> {
    (size >= SHARED_FROM).then(|| sys::MALLOCX_ARENA(0) | sys::MALLOCX_ALIGN(layout.align()))
}

/// jemalloc's flags for a call within [`without_thread_cache`].
#[inline]
fn bypass_flags(layout: Layout) -> Option<c_int> {
    BYPASS_CACHE.get().then(|| {
        IS_GLOBAL.store(true, Ordering::Relaxed);
        sys::MALLOCX_TCACHE_NONE | sys::MALLOCX_ALIGN(layout.align())
    })
}

/// Runs `work` with allocations going straight to the slabs. The thread cache would hand out the
/// regions that were just freed, and so refill the slabs that defragmentation is emptying.
pub(crate) fn without_thread_cache<R>(work: impl FnOnce() -> R) -> R {
    BYPASS_CACHE.set(true);
    let result = work();
    BYPASS_CACHE.set(false);
    ARENA_FLAG.set(0);
    result
}

/// The utilization of jemalloc's slabs. A value exists only if jemalloc is the global allocator.
#[derive(Debug)]
pub(crate) struct Slabs {
    /// The numeric name of `experimental.utilization.batch_query`.
    query: [usize; 3],
    /// The numeric name of `arenas.lookup`.
    lookup: [usize; 2],
}

/// The result of `experimental.utilization.batch_query` for one allocation.
#[derive(Default)]
#[repr(C)]
struct Utilization {
    free_regions: usize,
    regions: usize,
    slab_bytes: usize,
}

impl Slabs {
    /// Returns a handle for querying slabs; `None` in an embedded server, where the application
    /// owns the allocator.
    pub(crate) fn of_process() -> Option<Self> {
        without_thread_cache(|| drop(std::hint::black_box(Box::new(0_u8))));
        if !crate::process::instance::owns_process() || !IS_GLOBAL.load(Ordering::Relaxed) {
            return None;
        }

        // jemalloc is built in, so only an upgrade of it can remove a control. That stops the start,
        // because otherwise defragmentation and the bound on resident memory would be off in silence.
        let mut query = [0; 3];
        name_to_mib(b"experimental.utilization.batch_query\0", &mut query)
            .expect("jemalloc reports the utilization of slabs");

        let mut lookup = [0; 2];
        name_to_mib(b"arenas.lookup\0", &mut lookup).expect("jemalloc finds an address' arena");

        Some(Self { query, lookup })
    }

    /// Queries a jemalloc control about an allocation. `T` must consist of integers.
    fn ask<T: Default>(&self, control: &[usize], allocation: &Allocation<'_>) -> Option<T> {
        let mut address = allocation.as_ptr();
        let mut answer = T::default();
        let mut len = size_of::<T>();
        // SAFETY: `Allocation` vouches for a live allocation of the global allocator, which is
        // jemalloc since `self` exists. Both controls read one pointer and write at most `len` bytes
        // of integers. They fail if they expect other lengths.
        let error = unsafe {
            sys::mallctlbymib(
                control.as_ptr(),
                control.len(),
                (&raw mut answer).cast(),
                &raw mut len,
                (&raw mut address).cast(),
                size_of::<*const u8>(),
            )
        };
        (error == 0).then_some(answer)
    }
}

impl Heap for Slabs {
    fn should_move(&self, allocation: Allocation<'_>) -> bool {
        // Simulated processes share one heap, whose layout differs between two runs of a seed.
        if ochre_os::simulation::is_on() {
            return false;
        }
        let Some(slab) = self.ask::<Utilization>(&self.query, &allocation) else { return false };
        // jemalloc does not tell which slab serves the next allocation. A move out of that one stays
        // in it, which gains nothing but does no harm.
        if slab.free_regions * SPARSE < slab.regions {
            return false;
        }
        let arena = self.ask::<c_uint>(&self.lookup, &allocation);
        ARENA_FLAG.set(arena.map_or(0, |index| sys::MALLOCX_ARENA(index as usize)));
        true
    }
}

/// Returns jemalloc's statistics and the resident memory. In the simulation, the statistics are 0.
pub(crate) fn stats() -> MemoryFacts {
    use tikv_jemalloc_ctl::{epoch, stats};
    // Simulated processes share one heap.
    let is_fresh = !ochre_os::simulation::is_on() && epoch::advance().is_ok();
    let read =
        |value: tikv_jemalloc_ctl::Result<usize>| value.ok().filter(|_| is_fresh).unwrap_or(0);
    MemoryFacts {
        resident: ochre_os::platform::process_memory().map(|it| it.resident),
        allocated: read(stats::allocated::read()),
        active: read(stats::active::read()),
        allocator_resident: read(stats::resident::read()),
    }
}

/// Returns all dirty pages to the OS immediately. Decay does the same within seconds.
pub(crate) fn purge() {
    // 4096 stands for all arenas (MALLCTL_ARENAS_ALL).
    const PURGE_ALL: &std::ffi::CStr = c"arena.4096.purge";
    let nothing = std::ptr::null_mut();
    // SAFETY: the name ends with a zero byte. The control takes no value, and all pointers are null.
    let status = unsafe {
        tikv_jemalloc_sys::mallctl(PURGE_ALL.as_ptr(), nothing, nothing.cast(), nothing, 0)
    };
    // The allocator itself calls this, so it cannot log. Decay would release the pages later.
    debug_assert_eq!(status, 0, "jemalloc purges its arenas");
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
            crate::process::log::debug(
                "Failed to set jemalloc's dirty page decay time: using its default",
            );
        }
    }

    // Otherwise free pages that add up to 8 MB would skip the decay, and be faulted in again.
    // SAFETY: the control takes a `size_t`.
    let set = unsafe { tikv_jemalloc_ctl::raw::write(b"arena.0.oversize_threshold\0", usize::MAX) };
    if set.is_err() {
        crate::process::log::debug(
            "Failed to set jemalloc's oversize threshold: using its default",
        );
    }
}

/// Makes glibc return large blocks when they are freed. zstd's trainer allocates there, and would
/// leave 10 MB behind on each thread that it has run on.
pub(crate) fn configure_libc() {
    // SAFETY: the call takes two integers, and only changes a setting.
    #[cfg(target_env = "gnu")]
    if unsafe { nix::libc::mallopt(nix::libc::M_MMAP_THRESHOLD, 256 << 10) } == 0 {
        crate::process::log::debug("Failed to set glibc's mmap threshold: using its default");
    }
}

/// Starts or stops jemalloc's background threads (`jemalloc-bg-thread`), which purge dirty pages
/// even when the freeing thread is idle. Call it after any fork, which threads do not survive.
pub(crate) fn run_in_background(on: bool) {
    if tikv_jemalloc_ctl::background_thread::write(on).is_err() {
        crate::process::log::debug(
            "Failed to apply jemalloc-bg-thread: background threads are unavailable",
        );
    }
}

#[cfg(test)]
mod tests {
    use ochre_types::hash::Hash;
    use ochre_types::limits::Limits;
    use ochre_types::list::List;
    use ochre_types::set::Set;
    use ochre_types::sketch::{Bloom, Cms, Cuckoo, Sketch, TDigest, TopK, bloom, cuckoo};
    use ochre_types::stream::{Group, Pending, Stream, StreamId};
    use ochre_types::value::Value;
    use ochre_types::zset::Zset;

    /// Bytes that this thread holds, by the allocator's own count.
    fn held() -> u64 {
        let allocated = tikv_jemalloc_ctl::thread::allocatedp::read().unwrap();
        let freed = tikv_jemalloc_ctl::thread::deallocatedp::read().unwrap();
        // SAFETY: the counters belong to this thread, which is running a test and not ending.
        unsafe { allocated.get() - freed.get() }
    }

    /// One value of each type, with `elements` elements of `len` bytes.
    fn values(elements: usize, len: usize) -> Vec<Value> {
        let limits = Limits::default();
        let mut list = List::new();
        let mut hash = Hash::new();
        let mut set = Set::new();
        let mut zset = Zset::new();
        let mut stream = Stream::new();
        let mut integers = Set::new();
        let mut expiring = Hash::new();
        let mut group = Group::default();
        let owner = Some(group.add_consumer(b"consumer", 0).0);
        let mut bloom = Bloom::new(bloom::Options::default()).unwrap();
        let mut cuckoo = Cuckoo::new(cuckoo::Options::default()).unwrap();
        let mut cms = Cms::new(5000, 4).unwrap();
        let mut digest = TDigest::new(100).unwrap();
        let mut top = TopK::new(20, 100, 4, 0.9).unwrap();
        for n in 0..elements {
            let text = format!("{n:0len$}!").into_bytes();
            list.push_back(limits.list_page(), &text);
            hash.set(&limits, n.to_string().as_bytes(), &text, 0);
            set.add(&limits, &text);
            zset.insert_or_update(n as f64, &text, &limits);
            let id = StreamId { ms: n as u64 + 1, seq: 0 };
            stream.append(id, &[b"field", &text], limits.stream_block());
            group.set_pending(id, Pending { delivered_ms: 1, deliveries: 1, owner });
            integers.add(&limits, n.to_string().as_bytes());
            expiring.set(&limits, &text, b"value", 0);
            expiring.set_expiry(&text, 1 << 40);
            bloom.add(&text).unwrap();
            cuckoo.add(&text).unwrap();
            cms.add(&text, 1).unwrap();
            top.add(&text, 1);
            digest.add(n as f64);
        }
        let mut consumed = stream.clone();
        consumed.add_group(b"group", group);
        vec![
            Value::Str(std::sync::Arc::new(vec![b'x'; elements * len])),
            Value::List(list),
            Value::Hash(hash),
            Value::Set(set),
            Value::Zset(zset),
            Value::Stream(Box::new(stream)),
            Value::Stream(Box::new(consumed)),
            Value::Set(integers),
            Value::Hash(expiring),
            Value::Module(Box::new(Sketch::Bloom(bloom))),
            Value::Module(Box::new(Sketch::Cuckoo(cuckoo))),
            Value::Module(Box::new(Sketch::Cms(cms))),
            Value::Module(Box::new(Sketch::TopK(top))),
            Value::Module(Box::new(Sketch::TDigest(digest))),
        ]
    }

    /// A value's reported size equals its allocated size, including spare capacity.
    #[test]
    fn a_value_reports_about_the_bytes_that_it_has_allocated() {
        let mut wrong = Vec::new();
        for (elements, len) in [(3, 20), (25, 20), (40, 100), (200, 12), (200, 200), (5000, 150)] {
            for value in values(elements, len) {
                let said = value.heap_bytes() as f64;
                let with = held();
                let kind = value.type_of();
                drop(value);
                let real = (with - held()) as f64;
                if !(real * 0.9 - 64.0..=real * 1.05 + 64.0).contains(&said) {
                    wrong.push(format!("{kind:?} {elements} x {len}: says {said}, holds {real}"));
                }
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    /// `used_memory` adds up `occupied` over all allocations. jemalloc also has a class of 8 bytes.
    #[test]
    fn an_allocation_is_counted_with_its_size_in_jemalloc() {
        for size in (9..20_000).chain((20_000..9_000_000).step_by(9973)) {
            let before = held();
            let buffer = std::hint::black_box(Vec::<u8>::with_capacity(size));
            assert_eq!(held() - before, super::occupied(buffer.capacity()) as u64);
        }
    }
}
