//! Runs cargo, and counts the results of the tests that it runs.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};

use crate::report::Tally;
use crate::{root, shown, succeed};

static IS_INCREMENTAL: AtomicBool = AtomicBool::new(true);

/// Stops cargo from writing incremental build data, which a machine that builds once never reads.
pub(crate) fn disable_incremental_builds() {
    IS_INCREMENTAL.store(false, Ordering::Relaxed);
}

/// A command for the cargo that runs this program, in the checkout. `words` are split at blanks.
pub(crate) fn command(words: &str) -> Command {
    prepared(Command::new(env!("CARGO")), words)
}

/// Like [`command`], for the nightly toolchain.
pub(crate) fn nightly(words: &str) -> Command {
    let mut cargo = Command::new("cargo");
    cargo.arg("+nightly").env_remove("CARGO").env_remove("RUSTUP_TOOLCHAIN");
    prepared(cargo, words)
}

fn prepared(mut cargo: Command, words: &str) -> Command {
    cargo.args(words.split_whitespace()).current_dir(root());
    if !IS_INCREMENTAL.load(Ordering::Relaxed) {
        cargo.env("CARGO_INCREMENTAL", "0");
    }
    // `cargo run` gave these to xtask. Build scripts that watch them would run again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// Runs cargo and fails unless it succeeds.
pub(crate) fn run(words: &str) -> Result<()> {
    succeed(&mut command(words))
}

/// The directory that cargo builds in.
pub(crate) fn target_dir() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Removes the sources and builds that an earlier `cargo package` has left of this workspace's crates.
/// Cargo takes them for published, so it would use them again as long as the version is the same.
pub(crate) fn forget_packaged_crates() -> Result<()> {
    let entries =
        |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().map(|it| Ok(it?.path()));
    let name_of =
        |path: &PathBuf| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let home = std::env::var_os("CARGO_HOME").context("CARGO_HOME is not set")?;
    // A registry without a host is a local one.
    for registry in entries(PathBuf::from(home).join("registry/src")).collect::<Result<Vec<_>>>()? {
        if !name_of(&registry).starts_with('-') {
            continue;
        }
        for source in entries(registry) {
            let source = source?;
            if name_of(&source).starts_with("ochre-") {
                std::fs::remove_dir_all(source)?;
            }
        }
    }
    for list in entries(target_dir().join("debug/deps")) {
        let list = list?;
        let name = name_of(&list);
        if let Some(stem) = name.strip_suffix(".d").filter(|it| it.starts_with("ochre_"))
            && std::fs::read_to_string(&list)?.contains("/registry/src/-")
        {
            let library = list.with_file_name(format!("lib{stem}.rlib"));
            if library.exists() {
                std::fs::remove_file(library)?;
            }
        }
    }
    Ok(())
}

/// Builds the programs and the conformance tests. Selecting the test gives the dependencies the
/// features that they have in all other tests, so nothing is compiled twice.
pub(crate) fn build_server() -> Result<()> {
    run(
        "build --workspace --bin ochre-server --bin ochre-cli --bin ochre-benchmark --test conformance --quiet",
    )
}

/// Runs a `cargo test` command, shows its output, and adds its results to `tally`.
///
/// A test that recorded a skip (see `ochre_testkit::skip`) counts as skipped, not as passed.
/// Fails if a test fails, or if none ran.
pub(crate) fn count_tests(tests: &mut Command, tally: &mut Tally) -> Result<()> {
    let skip_log = std::env::temp_dir().join(format!("ochre-skips-{}", std::process::id()));
    std::fs::write(&skip_log, "")?;
    // Property tests get a fixed seed, so that a failure is due to the change under test.
    if std::env::var_os("PROPTEST_RNG_SEED").is_none()
        && !tests.get_envs().any(|(name, _)| name == "PROPTEST_RNG_SEED")
    {
        tests.env("PROPTEST_RNG_SEED", "1");
    }
    let mut child = tests.env("OCHRE_SKIP_LOG", &skip_log).stdout(Stdio::piped()).spawn()?;
    let mut counted = Tally::default();
    for line in BufReader::new(child.stdout.take().context("no output")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        println!("{line}");
        counted.read_test_output(&line);
    }
    let status = child.wait()?;
    let ran = counted.passed + counted.failed.len();
    counted.read_skip_log(&std::fs::read_to_string(&skip_log)?);
    std::fs::remove_file(&skip_log)?;
    tally.add(counted);
    ensure!(status.success(), "`{}` failed", shown(tests));
    ensure!(ran > 0, "`{}` ran no test", shown(tests));
    Ok(())
}
