//! The project's own tasks. `cargo xtask ci` is the only gate and never writes; `cargo xtask fix` does.

mod ci;
mod dist;
mod fuzz;
mod install;
mod tidy;
mod upstream;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};

const USAGE: &str = "\
cargo xtask check             format, tidy, clippy and unit tests: before each commit
cargo xtask test NAME..       tests whose names contain these words; builds the server that they need
cargo xtask ci [--install]    check everything; --install first installs what the tests need
cargo xtask soak              long random runs, for a night
cargo xtask fix               format, and apply what clippy can fix
cargo xtask tidy              crate edges, file lengths, head comments, where unsafe may live
cargo xtask upstream [--suite valkey-9.1] [--drop-in] [unit..]  Redis 7.0.15's own test suite, or Valkey 9.1's,
                              obtained by apt, against target/debug/ochre-server; --drop-in: in place of its own
                              servers; --sentinel, --cluster: its tests of these, with our servers
cargo xtask fuzz [SECONDS [TARGET..]]  libFuzzer on the targets of fuzz/, each for so long; needs a nightly compiler
cargo xtask dist              the fastest server, in target/dist: built, taught by redis-benchmark, built again
cargo xtask codegen           write the documents that come from tables; tests check that they are up to date
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match words[..] {
        ["ci"] => ci::run(),
        ["check"] => ci::check(),
        ["test", ref names @ ..] => ci::test(names),
        ["soak"] => ci::soak(),
        ["ci", "--install"] => {
            IS_FRESH.store(true, Ordering::Relaxed);
            install::run().and_then(|()| ci::run())
        }
        ["fix"] => ci::fix(),
        ["tidy"] => tidy::run(),
        ["upstream", ref units @ ..] => upstream::run(units),
        ["fuzz", ref words @ ..] => fuzz::run(words),
        ["dist"] => dist::run(),
        ["codegen"] => codegen(),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Regenerates docs/configuration.md and COMPAT.md by running their tests in update mode.
fn codegen() -> Result<()> {
    let mut tests = cargo_command();
    tests.args(["test", "-p", "ochre-config", "-p", "ochre-engine", "--quiet"]);
    tests.args(["--test", "documentation"]);
    succeed(tests.env("OCHRE_UPDATE_DOCS", "1").current_dir(root()))
}

/// Whether this is a fresh machine, on which incremental build data is not written.
static IS_FRESH: AtomicBool = AtomicBool::new(false);

/// Creates a command for the same cargo that runs this program.
fn cargo_command() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    if IS_FRESH.load(Ordering::Relaxed) {
        cargo.env("CARGO_INCREMENTAL", "0");
    }
    cargo
}

/// Runs a command and fails unless it exits successfully.
fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("{command:?}"))?;
    ensure!(status.success(), "{command:?} failed");
    Ok(())
}

/// The checkout's directory.
fn root() -> PathBuf {
    let xtask = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    xtask.parent().map(PathBuf::from).unwrap_or(xtask)
}
