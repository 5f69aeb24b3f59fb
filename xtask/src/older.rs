//! The programs of the last release, from which the step `upgrade` starts.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::{cargo, root, succeed};

/// The commit of the last release.
const RELEASE: &str = "40ac5893";

/// Builds the server and the client of that release, unless they exist. Returns their directory.
pub(crate) fn programs() -> Result<PathBuf> {
    let work = cargo::target_dir().join("older");
    let programs = work.join(RELEASE);
    if programs.join("ochre-server").exists() {
        return Ok(programs);
    }

    let sources = programs.join("sources");
    let archive = programs.join("sources.tar");
    fs::create_dir_all(&sources)?;
    succeed(
        Command::new("git").args(["archive", RELEASE, "-o"]).arg(&archive).current_dir(root()),
    )?;
    // Releases share a build directory. With new times, cargo sees that the files have changed.
    succeed(Command::new("tar").args(["--touch", "-xf"]).arg(&archive).current_dir(&sources))?;

    let mut build = cargo::command("build -p ochre-server -p ochre-cli --locked --quiet");
    build.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0").env("CARGO_TARGET_DIR", &work);
    succeed(build.current_dir(&sources))?;

    for name in ["ochre-cli", "ochre-server"] {
        fs::copy(work.join("debug").join(name), programs.join(name))?;
    }
    Ok(programs)
}
