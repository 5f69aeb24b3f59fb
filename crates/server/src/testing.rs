//! Helpers for this crate's unit tests.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

/// Creates a unique directory, which the test must remove.
pub(crate) fn scratch_folder(what: &str) -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let name = format!("ochre-unit-{what}-{}-{count}", std::process::id());
    let path = std::env::temp_dir().join(name);
    // An earlier process with the same ID may have left it behind.
    if path.exists() {
        std::fs::remove_dir_all(&path).unwrap();
    }
    std::fs::create_dir_all(&path).unwrap();
    path
}
