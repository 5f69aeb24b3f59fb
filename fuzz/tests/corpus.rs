//! Runs the fuzz targets on the corpus and on mutated copies: R9.5. The mutations are fixed unless
//! `OCHRE_SEED` is set.
#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

use std::fs;
use std::path::Path;

use ochre_base::cases;
use ochre_base::rng::Rng;
use ochre_fuzz::{SERVER_TARGETS, TARGETS, Target};

/// Maximum length of a generated input, in bytes.
const LENGTH_MAX: usize = 4096;

/// Reads a target's corpus.
fn corpus(name: &str) -> Vec<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(name);
    let files = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{dir:?}: {error}"));
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Mutates `input` at one position, or splices in part of `other`.
fn damage(rng: &mut Rng, input: &mut Vec<u8>, other: &[u8]) {
    let place = |rng: &mut Rng, length: usize| rng.below(length as u64 + 1) as usize;
    let at = place(rng, input.len());
    let end = (at + 1 + rng.below(16) as usize).min(input.len());
    match rng.below(6) {
        0 if at < input.len() => input[at] ^= 1 << rng.below(8),
        1 if at < input.len() => {
            input[at] = [0, 0x7f, 0x80, 0xff, b'0', b' '][rng.below(6) as usize];
        }
        2 => drop(input.drain(at..end)),
        3 => input.truncate(at),
        4 => {
            let part = input[at..end].to_vec();
            input.splice(at..at, part);
        }
        _ => {
            let from = place(rng, other.len());
            let until = (from + rng.below(64) as usize).min(other.len());
            input.splice(at..end, other[from..until].iter().copied());
        }
    }
    input.truncate(LENGTH_MAX);
}

#[test]
fn known_inputs_do_no_harm() {
    try_targets(TARGETS, 0);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn known_and_damaged_inputs_do_no_harm() {
    try_targets(TARGETS, 10_000);
}

#[test]
fn known_and_damaged_inputs_do_a_server_no_harm() {
    try_targets(SERVER_TARGETS, cases::count(200));
}

/// Runs each target on its corpus, and on so many mutated inputs.
fn try_targets(targets: &[(&str, Target)], damaged: u64) {
    let seed = std::env::var("OCHRE_SEED").map_or(1, |text| text.parse().unwrap());
    for (name, check) in targets {
        let corpus = corpus(name);
        let mut rng = Rng::new(seed);
        for input in &corpus {
            check(input);
        }
        for count in 0..damaged {
            let mut pick = || &corpus[rng.below(corpus.len() as u64) as usize];
            let mut input = pick().clone();
            let other = pick().clone();
            for _ in 0..=rng.below(4) {
                damage(&mut rng, &mut input, &other);
            }
            let harmless = std::panic::catch_unwind(|| check(&input)).is_ok();
            assert!(harmless, "{name}, damaged input {count} with seed {seed}: {input:?}");
        }
    }
}
