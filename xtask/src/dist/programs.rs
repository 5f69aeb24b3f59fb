//! Builds the static programs of a release.
//!
//! The server is built with profile-guided optimization. An instrumented binary first serves the loads
//! of `ochre-bench train`.
//!
//! The programs link glibc statically. musl would need a C++ compiler of its own for the Lua
//! interpreter, which Debian does not have. Since 2.34, static glibc resolves host names by itself.
//!
//! Source: the rustc book, profile-guided optimization.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::{FEATURES, Target};
use crate::{cargo, succeed};

/// Shrinks the table of relocations from a megabyte, which would stay resident. It needs glibc 2.36 at build time.
const PACKED_RELOCATIONS: &str = "-Clink-arg=-Wl,-z,pack-relative-relocs";
/// The time for each short load of the training, in seconds.
const LESSON_SECONDS: &str = "0.3";

/// Builds the programs of some packages, and returns their directory. A quick build leaves out the
/// profile and LTO. A build for another processor leaves out the profile.
pub(super) fn build_all(
    target: Target,
    dir: &Path,
    is_quick: bool,
    packages: &[&str],
) -> Result<PathBuf> {
    let (profile, flags) = if is_quick {
        ("release", String::new())
    } else if target.is_cross() {
        ("dist", String::new())
    } else {
        ("dist", format!("-Cprofile-use={}", measure(dir)?.display()))
    };
    build(target, dir, profile, &flags, packages)
}

/// Builds and trains an instrumented server. Returns the file of its profile.
fn measure(dir: &Path) -> Result<PathBuf> {
    let counts = dir.join("counts");
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }
    fs::create_dir_all(&counts)?;
    // Installed by name, like the toolchain.
    succeed(Command::new("rustup").args(["component", "add", "llvm-tools"]))?;
    let flags = format!("-Cprofile-generate={}", counts.display());
    let binary = build(Target::HOST, dir, "dist", &flags, &["ochre-server"])?.join("ochre-server");
    train(&binary, &counts)?;

    let merged = dir.join("merged.profdata");
    // The directory now contains only profile data.
    let files = fs::read_dir(&counts)?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    ensure!(!files.is_empty(), "the server left no counts");
    let sysroot = Command::new("rustc").args(["--print", "sysroot"]).output()?.stdout;
    let sysroot = String::from_utf8(sysroot)?;
    let tool = Path::new(sysroot.trim())
        .join("lib/rustlib")
        .join(Target::HOST.triple())
        .join("bin/llvm-profdata");
    succeed(Command::new(tool).args(["merge", "--sparse", "-o"]).arg(&merged).args(files))?;
    Ok(merged)
}

fn build(
    target: Target,
    dir: &Path,
    profile: &str,
    flags: &str,
    packages: &[&str],
) -> Result<PathBuf> {
    let mut build = target.cargo_build();
    build
        .args(["--locked", "--profile", profile, "--features", FEATURES])
        .args(packages.iter().flat_map(|package| ["--package", package]))
        .arg("--target-dir")
        .arg(dir)
        .env("RUSTFLAGS", format!("-Ctarget-feature=+crt-static {PACKED_RELOCATIONS} {flags}"));
    if !flags.is_empty() {
        build.env("OCHRE_BUILD", "pgo");
    }
    succeed(&mut build)?;
    Ok(dir.join(target.triple()).join(profile))
}

/// Runs the loads against the instrumented server, whose processes add their counts to a file in `dir`.
fn train(binary: &Path, dir: &Path) -> Result<()> {
    // The usual build's generator would be too slow to load the server.
    let mut bench = cargo::command("run --release -p ochre-bench --quiet -- train");
    bench.args(["--seconds", LESSON_SECONDS, "--ochre"]).arg(binary);
    succeed(bench.env("LLVM_PROFILE_FILE", dir.join("%m.profraw")))
}
