//! `cargo xtask tidy`: checks the source tree against the layout rules.

mod features;
mod layers;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::{ci, root, selection};

/// The workspace crates that each crate may depend on, checked against the manifests.
const EDGES: &[(&str, &[&str])] = &[
    ("os", &[]),
    ("base", &["os"]),
    ("resp", &["base"]),
    ("types", &["base"]),
    ("rdb", &["base", "types"]),
    ("cold", &["os", "base"]),
    ("keyspace", &["os", "base", "types", "cold"]),
    ("command", &["base", "config", "resp", "types", "keyspace"]),
    ("families", &["base", "resp", "types", "rdb", "keyspace", "command"]),
    ("array", &["base", "types", "keyspace", "command"]),
    ("json", &["base", "types", "keyspace", "command"]),
    ("timeseries", &["base", "types", "keyspace", "command"]),
    ("vector", &["base", "types", "keyspace", "command"]),
    ("search", &["os", "base", "types", "keyspace", "command", "json", "vector"]),
    ("modules", &["types", "command", "array", "json", "search", "timeseries", "vector"]),
    ("config", &["base", "resp"]),
    ("observe", &["base"]),
    ("aof", &["base"]),
    ("disk", &["os"]),
    ("backup", &["os", "disk", "rdb"]),
    ("script", &["os", "base", "resp", "command"]),
    ("pubsub", &["os", "base"]),
    ("replication", &["base", "resp"]),
    ("sentinel", &["base", "resp"]),
    ("cluster", &["os", "base", "resp"]),
    (
        "simulator",
        &[
            "base",
            "cold",
            "disk",
            "engine",
            "keyspace",
            "net",
            "os",
            "replication",
            "resp",
            "server",
            "testkit",
        ],
    ),
    ("acl", &["base", "command"]),
    (
        "engine",
        &[
            "os",
            "acl",
            "base",
            "resp",
            "types",
            "keyspace",
            "command",
            "families",
            "config",
            "observe",
            "pubsub",
            "script",
            "cluster",
            "modules",
            "replication",
        ],
    ),
    ("console", &["base"]),
    ("net", &["os", "base", "resp"]),
    (
        "server",
        &[
            "os",
            "backup",
            "cold",
            "disk",
            "base",
            "resp",
            "types",
            "keyspace",
            "command",
            "engine",
            "config",
            "observe",
            "net",
            "rdb",
            "aof",
            "families",
            "replication",
            "acl",
            "sentinel",
            "cluster",
            "console",
            "modules",
        ],
    ),
    ("kit", &["server"]),
    ("cli", &["os", "base", "net", "resp", "acl", "command", "config", "search"]),
    ("benchmark", &["base", "cli", "net", "resp"]),
    ("testkit", &["os", "base", "net", "resp"]),
    ("conformance", &["base", "resp", "testkit"]),
    ("twin", &["os", "base", "net", "testkit"]),
    ("workspace-hack", &[]),
];

/// Files that may hold unsafe code.
const UNSAFE: &[&str] = &[
    "crates/base/src/log_buffer.rs",
    "crates/base/src/word_lock.rs",
    "crates/os/src/platform/aio.rs",
    "crates/script/src/luau/mod.rs",
    "crates/script/src/luau/numbers.rs",
    "crates/script/src/luau/stack.rs",
    "crates/types/src/bitmap/popcount.rs",
    "crates/types/src/table/bucket.rs",
    "crates/types/src/table/prefetch.rs",
    "crates/server/src/process/allocator.rs",
    "crates/server/src/jemalloc.rs",
];

/// Runs all checks and reports every failure.
pub(crate) fn run() -> Result<()> {
    let mut complaints = edges()?;
    complaints.extend(features::complaints()?);
    complaints.extend(crate::pages::dead_links()?);
    for path in sources(&root())? {
        let text = std::fs::read_to_string(&path)?;
        let name = path.strip_prefix(root()).unwrap_or(&path).display().to_string();
        complaints.extend(file(&name, &text));
    }
    for complaint in &complaints {
        eprintln!("{complaint}");
    }
    ensure!(complaints.is_empty(), "{} complaints", complaints.len());
    Ok(())
}

/// Compares each crate's dependencies with the table.
fn edges() -> Result<Vec<String>> {
    let mut complaints = Vec::new();
    for dir in crates()? {
        let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let manifest = dir.join("Cargo.toml");
        let text = std::fs::read_to_string(&manifest)
            .with_context(|| format!("reading {}", manifest.display()))?;
        let Some((_, allowed)) = EDGES.iter().find(|(known, _)| *known == name) else {
            complaints.push(format!("the crate {name} is not in xtask's table of crates"));
            continue;
        };
        for import in imports(&text) {
            if !allowed.contains(&import.as_str()) {
                complaints.push(format!("the crate {name} may not import ochre-{import}"));
            }
        }
    }
    Ok(complaints)
}

/// The directories of the product's crates and of the test crates.
fn crates() -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for parent in ["crates", "crates/modules", "tests"] {
        for entry in std::fs::read_dir(root().join(parent))? {
            found.push(entry?.path());
        }
    }

    found.retain(|path| path.join("Cargo.toml").exists());
    Ok(found)
}

/// The workspace crates that a manifest depends on, excluding dev-dependencies.
fn imports(manifest: &str) -> Vec<String> {
    let mut counts = false;
    let mut names = Vec::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            counts = line == "[dependencies]";
        } else if let Some(rest) = line.strip_prefix("ochre-")
            && counts
        {
            names.push(rest.split(['.', ' ', '=']).next().unwrap_or_default().to_owned());
        }
    }
    names
}

/// The Rust files under `dir`.
pub(crate) fn sources(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            if name != "target" && name != "node_modules" && !name.starts_with('.') {
                found.extend(sources(&path)?);
            }
        } else if name.ends_with(".rs") {
            found.push(path);
        }
    }
    Ok(found)
}

fn file(name: &str, text: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    if !text.starts_with("//!") {
        complaints.push(format!("{name}: begins without a //! head"));
    }
    let is_test = name.contains("/tests") || name.ends_with("tests.rs");
    let code = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let has_unsafe = code.lines().any(|line| {
        let line = line.trim_start();
        !line.starts_with("//") && (line.contains("unsafe {") || line.starts_with("unsafe "))
    });
    if has_unsafe && !UNSAFE.contains(&name) && !name.starts_with("xtask/") {
        complaints.push(format!("{name}: unsafe code outside the allow-list"));
    }
    if !is_test {
        complaints.extend(layers::complaints(name, code));
    }
    for reason in text.lines().filter_map(|line| line.trim_start().strip_prefix("#[ignore")) {
        let step = selection::step_of(reason.trim_end_matches("\"]"));
        if !step.is_some_and(ci::runs_ignored_tests) {
            complaints.push(format!("{name}: no step runs a test with #[ignore{reason}"));
        }
    }
    let is_for_linux =
        name.ends_with("/platform/linux.rs") || name.ends_with("/platform/cgroup.rs");
    let must_be_portable = name.starts_with("crates/") && !is_for_linux;
    if must_be_portable && !is_test && (code.contains("\"/proc/") || code.contains("\"/sys/")) {
        complaints.push(format!("{name}: only `os/platform/linux` may name the files of Linux"));
    }
    // The strings are split so that this file passes its own check.
    for place in [concat!("/ro", "ot/"), concat!("/wo", "rk/")] {
        if text.contains(place) {
            complaints.push(format!("{name}: names a path of one machine ({place})"));
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tidy_reports_violations_of_its_rules() {
        assert!(file("crates/x/src/a.rs", "//! Head.\nfn f() {}\n").is_empty());
        assert_eq!(file("crates/x/src/a.rs", "fn f() {}\n").len(), 1);
        assert_eq!(file("crates/x/src/a.rs", "//! H.\nfn f() { unsafe { g() } }\n").len(), 1);

        let ignored = |attribute| file("tests/a.rs", &format!("//! H.\n{attribute}\n")).len();
        assert_eq!(ignored(r#"#[ignore = "slow: cargo xtask ci slow"]"#), 0);
        assert_eq!(ignored(r#"#[ignore = "slow: cargo xtask ci clippy"]"#), 1);
        assert_eq!(ignored("#[ignore]"), 1);
    }

    #[test]
    fn reads_the_imports_of_a_manifest() {
        let manifest = "[dependencies]\nochre-base.workspace = true\nmio = \"1\"\n\
                        [dev-dependencies]\nochre-engine.workspace = true\n";
        assert_eq!(imports(manifest), ["base"]);
    }
}
