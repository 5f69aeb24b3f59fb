//! The programs of older commits, from which the step `upgrade` starts.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::{cargo, root, succeed};

/// Commits that can run beside this one, each with its `min-sync-replicas`: the oldest for each mode, and
/// the last one before groups, compressed hashes and the types of Redis 8.12.
pub(crate) const COMMITS: [(&str, &str); 3] =
    [("bcdb261f", "0"), ("34e17075", "1"), ("1df0a680", "1")];

/// Builds the server and the client of a commit, unless they exist. Returns their directory.
pub(crate) fn programs(commit: &str) -> Result<PathBuf> {
    let work = cargo::target_dir().join("older");
    let programs = work.join(commit);
    if programs.join("ochre-server").exists() {
        return Ok(programs);
    }

    let sources = programs.join("sources");
    let archive = programs.join("sources.tar");
    fs::create_dir_all(&sources)?;
    succeed(Command::new("git").args(["archive", commit, "-o"]).arg(&archive).current_dir(root()))?;
    // The commits share a build directory. With new times, cargo sees that the files have changed.
    succeed(Command::new("tar").args(["--touch", "-xf"]).arg(&archive).current_dir(&sources))?;

    let mut build = cargo::command("build -p ochre-server -p ochre-cli --locked --quiet");
    build.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0").env("CARGO_TARGET_DIR", &work);
    succeed(build.current_dir(&sources))?;

    for name in ["ochre-cli", "ochre-server"] {
        fs::copy(work.join("debug").join(name), programs.join(name))?;
    }
    Ok(programs)
}
