//! Checks that `cargo run`, `cargo test` and `cargo test -p CRATE` share one build, and that the
//! build without default features leaves the optional families out.
//!
//! Cargo gives a dependency the features that the selected packages ask for. If one selection gives
//! it other features than another, the dependency and all crates above it are compiled twice.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::{cargo, output_of};

/// Crates whose tests are run alone. All crates below them are covered, too.
const TESTED_ALONE: &[&str] = &["types", "keyspace", "script", "rdb", "families", "engine"];

/// Names each dependency of the server and the client whose features depend on the selection.
pub(super) fn complaints() -> Result<Vec<String>> {
    let of_workspace = packages("--workspace")?;
    let of_programs = packages("-p ochre-server -p ochre-cli --edges normal,build")?;
    let shared = BTreeSet::from_iter(of_programs.iter().map(|line| name_of(line)));

    // The first two are the selections of `cargo run` and `cargo test`.
    let selections = ["--edges normal,build", "", crate::ci::OTHER_PACKAGES].map(str::to_owned);
    let alone = TESTED_ALONE.iter().map(|name| format!("-p ochre-{name}"));

    let mut complaints = families_in_small_build()?;
    for selection in selections.into_iter().chain(alone) {
        let built = packages(&selection)?;
        for line in built.difference(&of_workspace).filter(|line| shared.contains(name_of(line))) {
            let wanted = of_workspace.iter().filter(|other| name_of(other) == name_of(line));
            complaints.push(format!(
                "`cargo tree {selection}` has {line}, but the workspace builds {}: add the missing \
                 features to tests/workspace-hack/Cargo.toml",
                Vec::from_iter(wanted.map(String::as_str)).join(" and ")
            ));
        }
    }
    complaints.extend(untested_members()?);
    Ok(complaints)
}

/// Names each member of the workspace that neither `cargo test` nor the step `others` tests.
fn untested_members() -> Result<Vec<String>> {
    let members = |selection: &str| packages(&format!("{selection} --depth 0"));
    let tested = [members("")?, members(crate::ci::OTHER_PACKAGES)?];
    let is_tested = |line: &String| tested.iter().flatten().any(|it| name_of(it) == name_of(line));

    let untested = members("--workspace")?.into_iter().filter(|line| !is_tested(line));
    Ok(untested.map(|line| format!("add {}to `default-members`", name_of(&line))).collect())
}

/// Names each optional family that the build with `--no-default-features` still compiles.
fn families_in_small_build() -> Result<Vec<String>> {
    let built = packages("-p ochre-server -p ochre-cli --no-default-features --edges normal")?;
    let is_built =
        |name: &&str| built.iter().any(|line| line.starts_with(&format!("ochre-{name} ")));

    let families = ["array", "json", "search", "timeseries", "vector"].into_iter();
    Ok(families
        .filter(is_built)
        .map(|name| format!("the build without default features compiles ochre-{name}"))
        .collect())
}

/// The packages that the tests of a selection need, each as `name version [features]`.
fn packages(selection: &str) -> Result<BTreeSet<String>> {
    let mut tree = cargo::command(&format!("tree {selection} --prefix none"));
    let text = output_of(tree.args(["--format", "{p} [{f}]"]))?;
    let lines = text.lines().filter(|line| !line.is_empty());
    Ok(lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

/// A line of [`packages`] without its features.
fn name_of(line: &str) -> &str {
    line.split('[').next().unwrap_or(line)
}
