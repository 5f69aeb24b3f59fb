//! Checks that `cargo test -p CRATE` and `cargo test --workspace` share one build, and that the
//! README's quick build leaves the optional families out.
//!
//! Cargo gives a dependency the features that the selected packages ask for. If one selection gives
//! it other features than another, the dependency and all crates above it are compiled twice.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::{cargo, output_of};

/// Crates whose tests are run alone. All crates below them are covered, too.
const TESTED_ALONE: &[&str] = &["types", "keyspace", "script", "rdb", "families", "engine"];

/// Names each dependency that has other features for one crate than for the workspace.
pub(super) fn complaints() -> Result<Vec<String>> {
    let of_workspace = packages("--workspace")?;
    let mut complaints = families_in_quick_build()?;
    for name in TESTED_ALONE {
        for line in packages(&format!("-p ochre-{name}"))?.difference(&of_workspace) {
            let package = line.split('[').next().unwrap_or(line);
            let wanted = of_workspace.iter().filter(|line| line.starts_with(package));
            complaints.push(format!(
                "`-p ochre-{name}` builds {line}, but the workspace builds {}: add the missing \
                 features to tests/workspace-hack/Cargo.toml",
                Vec::from_iter(wanted.map(String::as_str)).join(" and ")
            ));
        }
    }
    Ok(complaints)
}

/// Names each optional family that the build with `--no-default-features` still compiles.
fn families_in_quick_build() -> Result<Vec<String>> {
    let built = packages("-p ochre-server -p ochre-cli --no-default-features --edges normal")?;
    let is_built =
        |name: &&str| built.iter().any(|line| line.starts_with(&format!("ochre-{name} ")));

    let families = ["array", "json", "search", "timeseries", "vector"].into_iter();
    Ok(families
        .filter(is_built)
        .map(|name| format!("the quick build compiles ochre-{name}"))
        .collect())
}

/// The packages that the tests of a selection need, each as `name version [features]`.
fn packages(selection: &str) -> Result<BTreeSet<String>> {
    let mut tree = cargo::command(&format!("tree {selection} --prefix none"));
    let text = output_of(tree.args(["--format", "{p} [{f}]"]))?;
    let lines = text.lines().filter(|line| !line.is_empty());
    Ok(lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
