//! Runs cargo, and counts the results of the tests that it runs.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::report::Tally;
use crate::{root, shown, succeed};

/// Options of `cargo test` that make each test program print the time of each test.
///
/// That option of the test harness is unstable. The variable that allows it is set only for the
/// programs, because cargo would build everything again if it saw it.
pub(crate) const TIMED: [&str; 2] = [
    "--config",
    r#"target.'cfg(all())'.runner = ['sh', '-c', 'RUSTC_BOOTSTRAP=1 exec "$0" -Zunstable-options --report-time "$@"']"#,
];

/// One of the two builds that have assertions and the simulation.
#[derive(Clone, Copy)]
pub(crate) enum Profile {
    /// The build of `cargo run` and `cargo test`.
    Dev,
    /// The build of the slow tests, and of the second tier.
    Optimized,
}

impl Profile {
    /// Like [`command`], in this build.
    pub(crate) fn command(self, words: &str) -> Command {
        let mut cargo = command(words);
        if let Self::Optimized = self {
            cargo.arg("--profile=optimized");
        }
        cargo
    }

    /// The directory of this build's programs.
    pub(crate) fn dir(self) -> PathBuf {
        target_dir().join(match self {
            Self::Dev => "debug",
            Self::Optimized => "optimized",
        })
    }

    /// Builds the server, the client and the benchmark. Returns the path of the server.
    pub(crate) fn build_server(self) -> Result<PathBuf> {
        let programs = "--bin ochre-server --bin ochre-cli --bin ochre-benchmark";
        succeed(&mut self.command(&format!("build {programs} --quiet")))?;
        Ok(self.dir().join("ochre-server"))
    }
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

    // Each build of a crate has a directory `PACKAGE/HASH`, with the list of its sources in `out`.
    for package in entries(target_dir().join("debug/build")) {
        let package = package?;
        if !name_of(&package).starts_with("ochre-") {
            continue;
        }
        for build in entries(package) {
            let build = build?;
            for file in entries(build.join("out")).collect::<Result<Vec<_>>>()? {
                if name_of(&file).ends_with(".d")
                    && std::fs::read_to_string(&file)?.contains("/registry/src/-")
                {
                    std::fs::remove_dir_all(&build)?;
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Runs a `cargo test` command, shows its output, and adds its results to `tally`.
///
/// A test that recorded a skip (see `ochre_testkit::tier::skip`) counts as skipped, not as passed.
/// Fails if a test fails, or if none ran.
pub(crate) fn count_tests(tests: &mut Command, tally: &mut Tally) -> Result<()> {
    let skip_log = std::env::temp_dir().join(format!("ochre-skips-{}", std::process::id()));
    std::fs::write(&skip_log, "")?;
    // Tests try more of their cases if a tier is set.
    if !tests.get_envs().any(|(name, _)| name == "OCHRE_TIER") {
        tests.env("OCHRE_TIER", "first");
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
