//! `cargo xtask fuzz [SECONDS [TARGET..]]`: builds the targets of `fuzz/` with a nightly compiler
//! and coverage, and has libFuzzer run each for SECONDS, from the corpus in `fuzz/corpus`. New and
//! failing inputs are saved in `target/fuzz`, from which the next run continues.
//!
//! This replaces `cargo fuzz`, which need not be installed. The targets for Lua run under the
//! address sanitizer, because they reach Luau's C API. The others are nearly all safe Rust, and their
//! panics and hangs need none. The targets also run as ordinary tests, on the corpus and on damaged
//! copies of it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::root;

/// Default fuzzing time per target, in seconds.
const SECONDS: u32 = 60;
/// An input that takes longer than this many seconds counts as a hang.
const HANG_S: u32 = 10;
/// Memory limit per input, in megabytes.
const MEMORY_MB: u32 = 1024;
/// The target triple. Naming it keeps the flags from applying to build scripts and macros.
const HOST: &str = "x86_64-unknown-linux-gnu";

/// Flags that record coverage for libFuzzer.
const FLAGS: &str = "--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares \
    -Ccodegen-units=1";

/// The targets that run under the address sanitizer.
pub(crate) const LUA_TARGETS: [&str; 2] = ["lua_libraries", "lua_source"];

/// Makes a build use the address sanitizer, in Luau too. `flags` are further flags for rustc.
pub(crate) fn sanitize(cargo: &mut Command, flags: &str) {
    cargo.env("RUSTFLAGS", format!("-Zsanitizer=address {flags}"));
    // The macro makes Luau mark the free blocks inside its own pages.
    cargo.env("LUAU_CXXFLAGS", "-fsanitize=address -DLUAU_ENABLE_ASAN");
}

/// Builds the program for the Lua targets or that for the others, and returns its path.
fn build(target: &Path, is_for_lua: bool) -> Result<PathBuf> {
    let program = if is_for_lua { "ochre-libfuzzer-lua" } else { "ochre-libfuzzer" };
    let target = target.join(program);
    let mut cargo = Command::new("cargo");
    cargo
        .args(["+nightly", "build", "--release", "--quiet", "--bin", program, "--target", HOST])
        .arg("--target-dir")
        .arg(&target)
        .current_dir(root().join("fuzz/libfuzzer"))
        .env("RUSTFLAGS", FLAGS)
        .env_remove("CARGO")
        .env_remove("RUSTUP_TOOLCHAIN");
    if is_for_lua {
        sanitize(cargo.arg("--no-default-features"), FLAGS);
    }
    ensure!(cargo.status()?.success(), "the targets do not build");
    Ok(target.join(HOST).join("release").join(program))
}

/// Builds and runs the targets; `words` are the seconds for each, and the targets' names.
pub(crate) fn run(words: &[&str]) -> Result<()> {
    let seconds = match words.first() {
        Some(text) => text.parse().context("seconds, then the names of targets")?,
        None => SECONDS,
    };
    let dir = root().join("fuzz");
    let target = crate::cargo::target_dir().join("fuzz");
    let mut names: Vec<String> = words.iter().skip(1).map(|&word| word.to_owned()).collect();
    if names.is_empty() {
        let corpora = std::fs::read_dir(dir.join("corpus"))?;
        let name = |entry: std::fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        names = corpora.map(|entry| Ok(name(entry?))).collect::<Result<_>>()?;
        names.sort();
    }
    for name in names {
        let found = target.join("corpus").join(&name);
        let failures = target.join("failures").join(&name);
        std::fs::create_dir_all(&found)?;
        std::fs::create_dir_all(&failures)?;
        let mut fuzz = Command::new(build(&target, LUA_TARGETS.contains(&name.as_str()))?);
        // libFuzzer writes new inputs to the first directory.
        fuzz.env("OCHRE_FUZZ", &name).arg(&found).arg(dir.join("corpus").join(&name)).args([
            format!("-max_total_time={seconds}"),
            format!("-artifact_prefix={}/", failures.display()),
            format!("-timeout={HANG_S}"),
            format!("-rss_limit_mb={MEMORY_MB}"),
            "-print_final_stats=1".to_owned(),
        ]);
        let output = fuzz.output().with_context(|| format!("running {name}"))?;
        let text = String::from_utf8_lossy(&output.stderr);
        let runs =
            text.lines().find_map(|line| line.strip_prefix("stat::number_of_executed_units: "));
        println!("{name}: {} inputs", runs.unwrap_or("?"));
        if !output.status.success() {
            let tail: Vec<&str> = text.lines().rev().take(40).collect();
            for line in tail.iter().rev() {
                eprintln!("{line}");
            }
            anyhow::bail!("{name} fails: see {}", failures.display());
        }
    }
    Ok(())
}
