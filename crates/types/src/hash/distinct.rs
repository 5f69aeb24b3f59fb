//! Uniform sampling of n distinct elements from a collection.
//!
//! If n is small relative to the collection, elements are drawn at random and duplicates are
//! rejected. This needs a set of n values. Otherwise, one pass selects each element with
//! probability (still needed) / (remaining) and needs no memory. That is Knuth's algorithm S (The
//! Art of Computer Programming, 3.4.2).

use std::collections::HashSet;
use std::hash::Hash;

use crate::packed::below;

/// Random draws are used for samples below `1 / DRAW_UNTIL` of the collection, where they beat a
/// full pass.
const DRAW_UNTIL: usize = 3;

/// Emits a random sample of `n` of the `len` items of `all`, in one pass.
pub(crate) fn select<T>(
    n: usize,
    len: usize,
    all: impl Iterator<Item = T>,
    random: &mut impl FnMut() -> u64,
    mut emit: impl FnMut(T),
) {
    let mut wanted = n.min(len);
    let mut left = len;
    for item in all {
        if wanted == 0 {
            return;
        }
        if below(random(), left) < wanted {
            emit(item);
            wanted -= 1;
        }
        left = left.saturating_sub(1);
    }
}

/// Emits `n` distinct random items out of the `len` items of `all`. `draw` returns one random item.
/// `len` may be too high, if `count` tells the exact number. That is called only before a full pass.
pub(crate) fn distinct<T: Copy + Eq + Hash, R: FnMut() -> u64>(
    n: usize,
    len: usize,
    count: impl FnOnce() -> usize,
    all: impl Iterator<Item = T>,
    random: &mut R,
    draw: impl Fn(&mut R) -> Option<T>,
    mut emit: impl FnMut(T),
) {
    if n.saturating_mul(DRAW_UNTIL) >= len {
        return select(n, count(), all, random, emit);
    }

    let mut seen = HashSet::with_capacity(n);
    // At most a third of the items are selected, so at least two thirds of the draws are new. The
    // bound guards against many expired items, and a random source that repeats itself.
    for _ in 0..n * 8 + 64 {
        if seen.len() == n {
            return;
        }
        if let Some(item) = draw(random)
            && seen.insert(item)
        {
            emit(item);
        }
    }

    let missing = n - seen.len();
    let left = count() - seen.len();
    select(missing, left, all.filter(|item| !seen.contains(item)), random, emit);
}
