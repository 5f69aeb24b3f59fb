//! The project's own tasks. `cargo xtask ci` is the only gate and never writes; `cargo xtask fix` does.

mod cargo;
mod ci;
mod debian;
mod dist;
mod fuzz;
mod install;
mod model;
mod older;
mod pages;
mod platforms;
mod report;
mod scripts;
mod selection;
mod syncs;
mod tidy;
mod upstream;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

const USAGE: &str = "\
cargo xtask check             format, tidy, lints and `cargo test`: before each commit
cargo xtask test NAME..       tests of the whole server whose names contain these words, with the peers if they are installed
cargo xtask ci [--install]    the first tier, which begins with `cargo test`; --install first installs the Debian packages that it needs
cargo xtask ci --full         both tiers; installs what they need, and skips nothing for lack of a peer or a tool
cargo xtask ci STAGE..        the named stages or steps alone; --list names them
cargo xtask install           install the peers and the tools of both tiers
cargo xtask upstream STEP UNIT..  single units of a peer's own suite, such as: redis-drop-in unit/wait
cargo xtask simulate          whole servers under random faults, on simulated time; --help lists the options
cargo xtask soak              long random runs, for a night
cargo xtask endure            two hours of the packaged server with all features at once; plots target/endurance.svg
cargo xtask fix               format, and apply what clippy can fix
cargo xtask tidy              layers, features, links, file lengths, head comments, where unsafe may live
cargo xtask fuzz [SECONDS [TARGET..]]  libFuzzer on the targets of fuzz/, each for so long; needs a nightly compiler
cargo xtask dist [--quick]    a release in target/dist: archive, Debian package, image, chart, book; --quick optimizes less
cargo xtask dist --server     only the server of a release, with profile-guided optimization; prints its path
cargo xtask dist --test PATH  the conformance tests against such a server, as a release runs them
cargo xtask dist --arm        the same for Linux on ARM; needs a nightly compiler on another processor
cargo xtask codegen           write the documents that come from tables; tests check that they are up to date
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match words[..] {
        ["ci"] => ci::first_tier(),
        ["ci", "--install"] => install::first_tier().and_then(|()| ci::first_tier()),
        ["ci", "--full"] => ci::both_tiers(),
        ["ci", "--list"] => ci::list(),
        ["ci", ref stages @ ..] => ci::named(stages),
        ["check"] => ci::named(&["format", "tidy", "clippy", "test"]),
        ["test", ref names @ ..] => ci::test(names),
        ["install"] => install::both_tiers(),
        ["upstream", stage, ref units @ ..] => upstream::run_named(stage, units),
        ["simulate", ref options @ ..] => ci::simulate(options),
        ["soak"] => ci::soak(),
        ["endure"] => dist::endure(),
        ["fix"] => ci::fix(),
        ["tidy"] => tidy::run(),
        ["fuzz", ref words @ ..] => fuzz::run(words),
        ["dist", "--server"] => dist::server().map(|path| println!("{}", path.display())),
        ["dist", "--test", server] => ci::test_shipped(&root().join(server)),
        ["dist", ref options @ ..]
            if options.iter().all(|it| ["--quick", "--arm"].contains(it)) =>
        {
            let target =
                if options.contains(&"--arm") { dist::Target::ARM } else { dist::Target::HOST };
            dist::run(target, options.contains(&"--quick"))
        }
        ["codegen"] => codegen(),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<report::Failed>() => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Regenerates docs/configuration.md, COMPAT.md, the client's table and the kit's ochre.lua by running their tests in update mode.
fn codegen() -> Result<()> {
    let mut tests = cargo::command("test --workspace --test documentation --quiet");
    succeed(tests.env("OCHRE_UPDATE_DOCS", "1"))
}

/// Runs a command and fails unless it exits successfully.
fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| shown(command))?;
    ensure!(status.success(), "`{}` failed", shown(command));
    Ok(())
}

/// Runs a command and returns its standard output. Its standard error is shown only if it fails.
fn output_of(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| shown(command))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{}` failed: {errors}", shown(command));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A command's program and first arguments, for messages. Some commands name a thousand tests.
fn shown(command: &Command) -> String {
    const WORDS_MAX: usize = 16;
    let program = Path::new(command.get_program()).file_name().unwrap_or_default();
    let words = std::iter::once(program).chain(command.get_args()).take(WORDS_MAX);
    Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ")
}

/// The checkout's directory.
fn root() -> PathBuf {
    let xtask = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    xtask.parent().map(PathBuf::from).unwrap_or(xtask)
}
