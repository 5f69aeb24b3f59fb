//! The number of cases that a random or exhaustive test tries.
//!
//! A plain `cargo test` tries a tenth, so that it ends soon. `cargo xtask` sets `OCHRE_TIER`: the first
//! tier tries a third, because its build is not optimized, and the second tier tries all.

/// The number of random cases to try, out of `all`. It is rounded up.
pub fn count(all: u64) -> u64 {
    all.div_ceil(step() as u64)
}

/// The distance between the cases to try, for a test that goes through all bytes or bits of an input.
/// The stride is odd, so that it reaches each position within a word.
pub fn stride() -> usize {
    step() | 1
}

/// A test tries one of so many cases.
fn step() -> usize {
    match std::env::var_os("OCHRE_TIER") {
        None => 10,
        Some(tier) if tier == "first" => 3,
        Some(_) => 1,
    }
}
