//! `cargo xtask ci`: every check in order, each with its time; stops at the first that fails.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::{cargo_command, root, succeed, tidy, upstream};

/// The seed of property tests. It is fixed unless set, so that failures are due to the change under
/// test. Use new seeds in manual runs.
const PROPTEST_SEED: &str = "PROPTEST_RNG_SEED";

/// The cargo arguments of every test stage. All select the whole workspace: another selection asks
/// for other features of the dependencies, and builds them again.
const TESTS: [&str; 2] = ["test", "--workspace"];

/// Maximum failed integration tests that are retried. More indicate a real failure.
const FAILED_MAX: usize = 5;

/// Runs all stages.
pub(crate) fn run() -> Result<()> {
    stage("format", || cargo(&["fmt", "--all", "--check"]))?;
    stage("tidy", tidy::run)?;
    stage("clippy", clippy)?;
    stage("documentation", || {
        let mut doc = cargo_command();
        doc.args(["doc", "--workspace", "--no-deps", "--quiet"]).env("RUSTDOCFLAGS", "-D warnings");
        succeed(doc.current_dir(root()))
    })?;
    // Build the server but not the examples, which are slow to link. Clippy has checked them.
    stage("building the tests", || {
        cargo(&[&TESTS[..], &["--tests", "--no-run", "--quiet"]].concat())
    })?;
    stage("unit and property tests", unit_tests)?;
    stage("examples in the documentation", || {
        cargo(&[&TESTS[..], &["--doc", "--quiet"]].concat())
    })?;
    stage("miri", || miri(UNSAFE_PARTS))?;
    stage("dependencies", deny)?;
    stage("tests of the whole server", whole_server)?;
    stage("default user off", || without_default_user(INTERNAL_CLIENTS))?;
    stage("upstream suite", || upstream::run(&[]))?;
    // The feature replaces the synchronization primitives, so these crates are rebuilt.
    stage("interleavings", || shuttle(&["base", "keyspace"]))?;
    println!("all checks passed");
    Ok(())
}

/// Runs the pre-commit checks: all that need no server.
pub(crate) fn check() -> Result<()> {
    stage("format", || cargo(&["fmt", "--all", "--check"]))?;
    stage("tidy", tidy::run)?;
    stage("clippy", clippy)?;
    stage("unit and property tests", unit_tests)
}

/// Runs the tests whose names contain any of `names`, in all crates. The server is built first.
pub(crate) fn test(names: &[&str]) -> Result<()> {
    cargo(&[&TESTS[..], &["--tests", "--quiet", "--"], names].concat())
}

/// Runs long randomized tests with fresh seeds, and checks that need a separate build. Intended for
/// nightly runs and after related changes.
pub(crate) fn soak() -> Result<()> {
    stage("miri", || miri(SAFE_PARTS))?;
    stage("interleavings", || shuttle(&["base", "keyspace", "engine"]))?;
    stage("random tests", || {
        let mut tests = cargo_command();
        tests.args(TESTS).args(["--lib", "--test", "cluster", "--test", "corpus", "--quiet"]);
        tests.args(["--test", "sentinel"]).env("OCHRE_KIT_SEEDS", "1000");
        tests.env("PROPTEST_CASES", "20000").env("OCHRE_SIM_SEEDS", "10000");
        tests.env("OCHRE_SIM_NODES", "1000");
        succeed(tests.current_dir(root()))
    })?;
    stage("random comparison with the peers", || {
        let mut tests = cargo_command();
        tests.args(TESTS).args(["--test", "it", "--quiet", "--", "differential::"]);
        tests.env("OCHRE_SEED", "random").env("OCHRE_COMMANDS", "100000");
        succeed(tests.current_dir(root()))
    })?;
    stage("default user off", || without_default_user(&[]))?;
    stage("fuzzing", || crate::fuzz::run(&[]))
}

/// Conformance modules in which the server runs commands without a client: from files and links.
const INTERNAL_CLIENTS: &[&str] = &["function::", "persistence::", "recovery::", "replica_roles::"];

/// Runs conformance tests again with the default user disabled. An empty `names` selects all tests.
fn without_default_user(names: &[&str]) -> Result<()> {
    let mut tests = cargo_command();
    tests.args(TESTS).args(["--test", "it", "--quiet", "--"]).args(names);
    succeed(tests.env("OCHRE_DEFAULT_USER", "off").current_dir(root()))
}

fn clippy() -> Result<()> {
    cargo(&["clippy", "--workspace", "--all-targets", "--quiet", "--", "-D", "warnings"])
}

fn unit_tests() -> Result<()> {
    let mut tests = cargo_command();
    if std::env::var_os(PROPTEST_SEED).is_none() {
        tests.env(PROPTEST_SEED, "1");
    }
    succeed(tests.args(TESTS).args(["--lib", "--bins", "--quiet"]).current_dir(root()))
}

/// Runs the crates' tests under a scheduler that tries many interleavings of their threads.
fn shuttle(crates: &[&str]) -> Result<()> {
    let features: Vec<String> = crates.iter().map(|name| format!("ochre-{name}/shuttle")).collect();
    let mut tests = cargo_command();
    tests.arg("test");
    for name in crates {
        tests.arg("-p").arg(format!("ochre-{name}"));
    }
    tests.args(["--features", &features.join(","), "--test", "shuttle", "--quiet"]);
    succeed(tests.current_dir(root()))
}

/// Runs the integration tests. A failed test is retried alone, since load can cause timeouts. Tests
/// that pass on the retry are listed.
fn whole_server() -> Result<()> {
    let tests = [&TESTS[..], &["--no-fail-fast", "--test", "*", "--"]].concat();
    let mut first = cargo_command();
    first.args(&tests).args(["--test-threads", "3"]).current_dir(root()).stdout(Stdio::piped());
    let mut first = first.spawn()?;
    let mut failed = Vec::new();
    for line in BufReader::new(first.stdout.take().context("no output")?).lines() {
        let line = line?;
        println!("{line}");
        let name = line.strip_prefix("test ").and_then(|rest| rest.strip_suffix(" ... FAILED"));
        failed.extend(name.map(str::to_owned));
    }
    if first.wait()?.success() {
        return Ok(());
    }
    ensure!((1..=FAILED_MAX).contains(&failed.len()), "{} tests failed", failed.len());
    println!("once more: {}", failed.join(", "));
    let names: Vec<&str> = failed.iter().map(String::as_str).collect();
    cargo(&[&tests[..], &["--test-threads", "1", "--exact"], &names].concat())?;
    println!("passed the second time only: {}", failed.join(", "));
    Ok(())
}

/// Formats, and applies what clippy can fix.
pub(crate) fn fix() -> Result<()> {
    cargo(&["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--quiet"])?;
    cargo(&["fmt", "--all"])
}

fn stage(name: &str, run: impl FnOnce() -> Result<()>) -> Result<()> {
    println!("== {name}");
    #[expect(clippy::disallowed_methods, reason = "a stage's time is printed, nothing hangs on it")]
    let start = Instant::now();
    let result = run();
    println!("== {name}: {:.0} s", start.elapsed().as_secs_f64());
    result
}

fn cargo(args: &[&str]) -> Result<()> {
    succeed(cargo_command().args(args).current_dir(root()))
}

/// Modules that hold unsafe code, by crate.
const UNSAFE_PARTS: &[(&str, &[&str])] = &[
    ("ochre-types", &["table::bucket::", "table::prefetch::", "popcount::"]),
    ("ochre-base", &["word_lock::"]),
];

/// Safe modules that exercise the unsafe ones.
const SAFE_PARTS: &[(&str, &[&str])] = &[("ochre-types", &["arena::", "table::"])];

/// Runs the tests of some modules under Miri.
fn miri(parts: &[(&str, &[&str])]) -> Result<()> {
    parts.iter().try_for_each(|(package, modules)| {
        let mut command = Command::new("cargo");
        command
            .args(["+nightly", "miri", "test", "-p", package, "--quiet", "--lib", "--"])
            .args(*modules)
            .env_remove("CARGO")
            .env_remove("RUSTUP_TOOLCHAIN")
            .env("MIRIFLAGS", "-Zmiri-strict-provenance");
        succeed(command.current_dir(root()))
    })
}

/// Checks the dependencies' licences, advisories and sources, if cargo-deny is installed.
fn deny() -> Result<()> {
    let installed = Command::new("cargo-deny").arg("--version").output().is_ok();
    if !installed {
        println!("cargo-deny is not installed: dependencies were not checked");
        return Ok(());
    }
    cargo(&["deny", "check", "bans", "licenses", "sources"])
}
