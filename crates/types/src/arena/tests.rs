//! Tests of the arena against a model of its blocks.

use super::*;
use crate::defrag::Cursor;
use crate::defrag::tests::{finish, shortest_step};
use ochre_base::rng::Rng;

#[test]
fn classes_cover_their_sizes_tightly() {
    for size in (1..=LARGE_MIN).step_by(if cfg!(miri) { 37 } else { 1 }) {
        let class = class_of(size);
        assert!(class < CLASSES);
        assert!(class_size(class) >= size, "{size}");
        assert!(class == 0 || class_size(class - 1) < size, "{size}");
        assert_eq!(class_size(class) % GRANULE, 0);
    }
    assert_eq!(Arena::usable(54), 56);
    assert_eq!(Arena::usable(5000), 5120);
}

/// A model: every block keeps the bytes written to it, whatever else is allocated, freed and
/// moved; live bytes are exact; all memory comes back.
#[test]
fn blocks_keep_their_bytes() {
    for seed in 0..if cfg!(miri) { 2 } else { 6 } {
        let mut rng = Rng::new(seed);
        let mut arena = if seed % 2 == 0 { Arena::new() } else { Arena::shared() };
        let mut blocks: Vec<(Ref, usize, u8)> = Vec::new();
        let rounds = if cfg!(miri) { 160 } else { 40_000 };
        let mut live = 0;
        let top = [40, 200, 700, 3000][seed as usize % 4];
        let mut cursor = Cursor::default();
        for round in 0..rounds {
            let grow = (round / (rounds / 8)) % 2 == 0;
            if blocks.is_empty() || rng.below(10) < if grow { 8 } else { 2 } {
                let size = 1 + rng.below(top) as usize;
                let r = arena.alloc(size);
                let fill = rng.next_u64() as u8;
                arena.bytes_mut(r)[..size].fill(fill);
                live += Arena::usable(size);
                blocks.push((r, size, fill));
            } else {
                let at = rng.below(blocks.len() as u64) as usize;
                let (r, size, fill) = blocks.swap_remove(at);
                assert!(arena.bytes(r)[..size].iter().all(|&b| b == fill));
                arena.free(r, size);
                live -= Arena::usable(size);
            }
            assert_eq!(arena.live_bytes(), live);
            let step = &mut shortest_step();
            let progress = arena.defrag(blocks.len(), &mut cursor, step, |_, from, to| {
                blocks.iter_mut().find(|block| block.0 == from).unwrap().0 = to;
            });
            if progress.is_ok() {
                cursor = Cursor::default();
            }
        }
        for (r, size, fill) in blocks.drain(..) {
            assert!(arena.bytes(r)[..size].iter().all(|&b| b == fill));
            arena.free(r, size);
        }
        assert_eq!((arena.live_bytes(), arena.held), (0, 0));
    }
}

#[test]
#[cfg_attr(miri, ignore = "too slow")]
fn compaction_leaves_little_free_space_and_then_stops() {
    for (count, top) in [(2000, 60), (3000, 500), (8000, 128), (60_000, 60), (40_000, 700)] {
        let mut arena = Arena::shared();
        let mut rng = Rng::new(count);
        let sizes: Vec<usize> = (0..count).map(|_| 1 + rng.below(top) as usize).collect();
        let blocks: Vec<_> = sizes.iter().map(|&size| (arena.alloc(size), size)).collect();
        let (kept, freed): (Vec<_>, Vec<_>) = blocks.into_iter().partition(|_| rng.below(4) == 0);
        for (block, size) in freed {
            arena.free(block, size);
        }
        for most in [2 * kept.len(), 0] {
            let mut moves = 0;
            finish(|cursor, step| arena.defrag(kept.len(), cursor, step, |_, _, _| moves += 1));
            assert!(moves <= most, "{moves} moves of {count} x {top}");
            assert!(arena.free_bytes() < arena.live / 7 + PAGE, "{arena:?}");
        }
    }
}

#[test]
fn reusing_the_last_page_of_a_chunk_takes_no_memory() {
    let mut arena = Arena::new();
    while arena.free_pages.get(1).is_none_or(|free| free.count_ones() > 1) {
        arena.alloc(64);
    }
    for _ in 0..100 {
        let block = arena.alloc(8);
        arena.free(block, 8);
    }
    assert_eq!(arena.roomy, [1]);
}

#[test]
fn a_small_arena_holds_little_more_than_it_needs() {
    let mut arena = Arena::new();
    for size in 0..130 {
        arena.alloc(8 + size % 32);
    }
    assert!(arena.held < 3 * arena.live_bytes(), "{} {}", arena.held, arena.live_bytes());
}
