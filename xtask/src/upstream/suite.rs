//! The test suites of Redis and Valkey, obtained from Debian's source packages by apt.
//!
//! A suite is under `target/upstream/<name>`, and nothing of it is committed. Its lists are the
//! directory of its name in `tests/conformance/upstream`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::debian::Apt;
use crate::{cargo, install, root, succeed};

/// Directory of the lists.
const LISTS: &str = "tests/conformance/upstream";

/// A peer's own test suite.
#[derive(Debug)]
pub(super) struct Suite {
    /// The peer's name: that of its package, and the first part of its programs' names.
    pub(super) peer: &'static str,
    /// Major and minor version.
    pub(super) version: &'static str,
    /// The Debian release whose source package has this version.
    release: &'static str,
    /// `compat` of the tested server.
    pub(super) compat: &'static str,
}

pub(super) const REDIS: Suite =
    Suite { peer: "redis", version: "7.0", release: "bookworm", compat: "redis-7.0" };
pub(super) const VALKEY: Suite =
    Suite { peer: "valkey", version: "9.1", release: "sid", compat: "valkey-9" };

impl Suite {
    /// The name of the suite's directories, such as `redis-7.0`.
    pub(super) fn name(&self) -> String {
        format!("{}-{}", self.peer, self.version)
    }

    /// The peer's own program, such as `valkey-cli` for the tool `cli`.
    pub(super) fn peers_program(&self, tool: &str) -> Result<PathBuf> {
        let name = format!("{}-{tool}", self.peer);
        let installed = Some(install::peers_bin()?.join(&name)).filter(|path| path.is_file());
        let found = installed.or_else(|| install::in_path(&name));
        found.with_context(|| format!("{name} is missing: `cargo xtask install` installs it"))
    }

    /// Reads one of the suite's lists, without comments and blank lines.
    pub(super) fn list(&self, file: &str) -> Result<Vec<String>> {
        let path = root().join(LISTS).join(self.name()).join(file);
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let kept = text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty());
        Ok(kept.map(str::to_owned).collect())
    }

    /// The suite's `tests` directory, obtained first if it is missing.
    pub(super) fn tests(&self) -> Result<PathBuf> {
        let source = cargo::target_dir().join("upstream").join(self.name());
        let tests = source.join("tests");
        if !tests.join("test_helper.tcl").is_file() {
            let apt = Apt::new(&source.join("apt"), "deb-src", self.release)?;
            let start = format!("{}_{}.", self.peer, self.version);
            let archive =
                apt.get(&["source", "--download-only", self.peer])?.into_iter().find(|path| {
                    let name = path.file_name().unwrap_or_default().to_string_lossy();
                    name.starts_with(&start) && name.ends_with(".orig.tar.gz")
                });
            let archive = archive.with_context(|| {
                format!("Debian {} no longer has {}", self.release, self.name())
            })?;
            let mut tar = Command::new("tar");
            succeed(tar.arg("xzf").arg(archive).arg("-C").arg(&source).arg("--strip=1"))?;
        }
        Ok(tests)
    }
}
