//! The processor that a release is for.

use std::env::consts::ARCH;
use std::path::Path;
use std::process::Command;

use crate::{cargo, platforms};

/// A processor, by Rust's name for it. The system is always Linux.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target(pub(super) &'static str);

impl Target {
    pub(crate) const HOST: Self = Self(ARCH);
    /// The only target that another machine can build for.
    pub(crate) const ARM: Self = Self("aarch64");

    pub(super) fn is_cross(self) -> bool {
        self != Self::HOST
    }

    pub(super) fn triple(self) -> String {
        format!("{}-unknown-linux-gnu", self.0)
    }

    pub(super) fn debian_name(self) -> &'static str {
        match self.0 {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        }
    }

    /// An explicit target keeps the flags from applying to build scripts and macros.
    pub(super) fn cargo_build(self) -> Command {
        if self.is_cross() {
            return platforms::cross(&self.triple(), "build");
        }
        cargo::command(&format!("build --target {}", self.triple()))
    }

    pub(super) fn strip(self) -> Command {
        Command::new(format!("{}-linux-gnu-strip", self.0))
    }

    /// A command that runs one of the built programs.
    pub(super) fn command(self, program: &Path) -> Command {
        if self.is_cross() { platforms::emulated(program) } else { Command::new(program) }
    }
}
