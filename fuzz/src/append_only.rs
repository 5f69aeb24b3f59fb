//! Fuzzes the AOF and manifest parsers.

use ochre_aof::manifest::Manifest;
use ochre_aof::verify::verify;
use ochre_aof::walk::{Step, Walk};

/// Parses the input as an AOF and as a manifest.
pub fn check(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data)
        && let Ok(manifest) = Manifest::parse(text)
    {
        // A manifest round-trips, unless it is empty or escaping made a name too long.
        let written = manifest.to_string();
        match Manifest::parse(&written) {
            Ok(again) => assert_eq!(again.to_string(), written),
            Err(_) => assert!(written.is_empty() || written.lines().any(|line| line.len() > 1024)),
        }
    }
    let verdict = verify(&mut std::io::Cursor::new(data), 0..data.len() as u64);
    assert!(verdict.is_ok_and(|verdict| verdict.good <= data.len() as u64));
    let mut walk = Walk::new(data, Vec::new(), 0);
    let mut before = 0;
    while let Ok(step) = walk.step(16) {
        assert!(walk.good() <= data.len() as u64 && walk.good() >= before);
        before = walk.good();
        if matches!(step, Step::End | Step::Cut | Step::Broken(_)) {
            return;
        }
    }
}
