//! Builds for other platforms: Linux on ARM, which runs under qemu, and macOS, which is only checked.
//!
//! The nightly toolchain builds the standard library from its sources, so no target is downloaded.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::{cargo, install, root, succeed};

/// The target of Linux on ARM.
pub(crate) const ARM: &str = "aarch64-unknown-linux-gnu";
const MACOS: &str = "aarch64-apple-darwin";

/// Runs a program for ARM, with the libraries of Debian's cross compiler.
const EMULATOR: &str = "qemu-aarch64 -L /usr/aarch64-linux-gnu -cpu neoverse-n1";
/// The `links` names of the C libraries. They need Apple's SDK, and a type check does not need them.
const C_LIBRARIES: [&str; 4] = ["jemalloc", "lua", "ring_core_0_17_14_", "zstd"];

fn target_dir() -> PathBuf {
    cargo::target_dir().join("cross")
}

/// A cargo command for another target. `words` are split at blanks.
pub(crate) fn cross(target: &str, words: &str) -> Command {
    let mut command = cargo::nightly(words);
    command.args(["-Zbuild-std", "--target", target]).env("CARGO_TARGET_DIR", target_dir());

    command.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc");
    command.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER", EMULATOR);
    command.env("OCHRE_TEST_EMULATOR", EMULATOR);

    // With these checks, the nightly `Vec::resize` writes one byte at a time. A test that fills
    // many large buffers then takes minutes under the emulator. The other builds keep the checks.
    command.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUSTFLAGS", "-Zub-checks=no");
    command
}

/// Type-checks all crates and their tests for macOS, except the benchmarks, which measure Linux.
pub(crate) fn check_macos() -> Result<()> {
    let mut check = cross(
        MACOS,
        "check --workspace --exclude ochre-bench --exclude ochre-twin --all-targets --quiet",
    );
    check.args(C_LIBRARIES.map(|name| format!("--config=target.{MACOS}.{name}.rustc-cfg=[]")));
    succeed(&mut check)
}

/// Builds the server for ARM. Returns a script that runs it under the emulator, with pages of this size.
pub(crate) fn arm_server(page_bytes: u32) -> Result<PathBuf> {
    install::arm_tools()?;
    succeed(&mut cross(ARM, "build --workspace --profile=optimized --bin ochre-server --quiet"))?;

    let server = target_dir().join(ARM).join("optimized/ochre-server");
    let script = target_dir().join("ochre-server");
    install::write_wrapper(&script, &format!("{EMULATOR} -p {page_bytes} {server:?} \"$@\""))?;
    Ok(script)
}

/// A command that runs a program for ARM.
pub(crate) fn emulated(program: &Path) -> Command {
    let mut command = Command::new("env");
    command.args(EMULATOR.split(' ')).arg(program).current_dir(root());
    command
}
