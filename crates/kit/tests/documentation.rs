//! `ochre.lua` is generated from the scripts. `cargo xtask codegen` writes it.
#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

use std::path::Path;

/// The scripts that `library.lua` calls.
const SCRIPTS: [&str; 12] = [
    "limit_bucket",
    "limit_log",
    "lock_take",
    "lock_renew",
    "lock_leave",
    "queue_send",
    "queue_next",
    "queue_renew",
    "queue_done",
    "cache_load",
    "cache_fill",
    "cache_unmark",
];

const HEAD: &str = "#!lua name=ochre_v1
-- The limits, locks, jobs and cache leases of ochre-kit as functions, for Redis 7.0 and later, Valkey and Ochre.
-- Written by `cargo xtask codegen` from src/scripts. Licence: Apache-2.0 or MIT.

";

fn library(scripts: &Path) -> String {
    let read = |name: &str| std::fs::read_to_string(scripts.join(format!("{name}.lua"))).unwrap();
    let functions = SCRIPTS.map(|name| {
        let indent = |line: &str| format!("  {line}").trim_end().to_owned() + "\n";
        let body: String = read(name).lines().map(indent).collect();
        format!("local function {name}(KEYS, ARGV)\n{body}end\n\n")
    });
    [HEAD, &read("shared"), &functions.concat(), &read("library")].concat()
}

#[test]
fn the_function_library_is_up_to_date() {
    let kit = Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = kit.join("ochre.lua");
    let expected = library(&kit.join("src/scripts"));
    if std::env::var_os("OCHRE_UPDATE_DOCS").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(found == expected, "ochre.lua is out of date: cargo xtask codegen writes it");
}
