//! `cargo xtask upstream [--suite NAME] [--drop-in | --sentinel | --cluster]`: a peer's own test suite against our binaries.
//!
//! The suites are Redis 7.0.15's (`redis-7.0`, the default) and Valkey 9.1's (`valkey-9.1`): see
//! [`suite`]. There are two ways to run a unit, each under a time limit, to detect hangs:
//!
//! - **External** (the default): against one server that runs already (with the `compat` of the
//!   suite, one event loop, so that what two clients send takes effect in the order in which it was
//!   sent). Tests that need a server of their own are omitted by the suite.
//! - **Drop-in**: in a tree whose servers, sentinels and checking tools are `ochre-server`, which
//!   selects its mode by program name, while the clients are the peer's. The suite starts, stops,
//!   kills and reads the logs of as many servers as it likes; the same two directives are given to
//!   each.
//!
//! Some tests restore corrupt payloads and expect Redis or Valkey to crash later. Ochre refuses
//! those payloads immediately. Tests in `refused.txt` therefore pass if their only failure is the
//! refusal or the missing crash.
//!
//! In the suite's directory of `crates/conformance/upstream`, `units.txt` and `units-drop-in.txt`
//! list the units; `skip.txt`, and for the drop-in `skip-drop-in.txt` too, the tests that are
//! skipped, each under the reason for it. The task reports how many tests there were, and how many
//! were skipped, which must be under [`PASSED_OVER_MAX_PERCENT`].
//!
//! `OCHRE_SERVER` overrides the default binary, `target/debug/ochre-server`.

mod instances;
mod suite;

use std::fs;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

use self::instances::Part;
use self::suite::{SUITES, Suite};
use crate::{root, succeed};

/// Timeout per unit in external mode.
const PATIENCE: Duration = Duration::from_secs(300);
/// Timeout per unit in drop-in mode.
const PATIENCE_DROP_IN: Duration = Duration::from_secs(600);
/// Number of units that run concurrently, each with its own server.
const AT_ONCE: usize = 2;
/// Base port. The suite uses one of the 32 ports below it; concurrent units are [`PORTS_APART`]
/// apart.
const FIRST_PORT: usize = 21111;
const PORTS_APART: usize = 100;
/// Maximum attempts per unit, because some tests are timing-sensitive.
const TRIES: usize = 3;
/// Maximum percentage of skipped tests in a complete external run.
const PASSED_OVER_MAX_PERCENT: usize = 2;
/// Programs that a suite needs, without the `redis-` or `valkey-` prefix.
const PROGRAMS: &[&str] = &["server", "sentinel", "cli", "benchmark", "check-aof", "check-rdb"];
/// The [`PROGRAMS`] that Ochre replaces when the suite starts the servers.
const OURS: &[&str] = &["server", "sentinel", "check-aof", "check-rdb"];

/// The mode in which a unit runs: external or drop-in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    External,
    DropIn,
}

impl Way {
    fn units(self) -> &'static str {
        match self {
            Self::External => "units.txt",
            Self::DropIn => "units-drop-in.txt",
        }
    }

    fn skips(self) -> &'static [&'static str] {
        match self {
            Self::External => &["skip.txt"],
            Self::DropIn => &["skip.txt", "skip-drop-in.txt"],
        }
    }
}

/// Runs the units named, or all that are listed.
pub(crate) fn run(words: &[&str]) -> Result<()> {
    let (suite, words) = match words {
        ["--suite", name, words @ ..] => (Suite::named(name)?, words),
        words => (&SUITES[0], words),
    };
    match words {
        ["--sentinel", named @ ..] => return instances::run(suite, Part::Sentinel, named),
        ["--cluster", named @ ..] => return instances::run(suite, Part::Cluster, named),
        _ => {}
    }
    let (way, named) = match words {
        ["--drop-in", named @ ..] => (Way::DropIn, named),
        named => (Way::External, named),
    };
    let base = root().join("target/upstream");
    let tree = prepare(suite, &base, way)?;
    let units: Vec<String> = match named {
        [] => lines(&suite.list(way.units()))?,
        named => named.iter().map(|unit| (*unit).to_owned()).collect(),
    };
    let mut failed = Vec::new();
    let (mut passed, mut wrong, mut over) = (0, 0, 0);
    // Drop-in units run serially, because their ports would overlap.
    let at_once = if way == Way::External { AT_ONCE } else { 1 };
    for (unit, outcome) in run_units(suite, &tree, &units, way, at_once)? {
        let failures = outcome.failures.len();
        println!(
            "{unit}: {} passed, {failures} failed, {} passed over",
            outcome.passed, outcome.passed_over
        );
        passed += outcome.passed;
        wrong += failures;
        over += outcome.passed_over;
        if !outcome.is_good() {
            outcome.failures.iter().for_each(|name| println!("    {name}"));
            if let Some(trouble) = &outcome.trouble {
                println!("    {trouble}");
            }
            failed.push(unit.as_str());
        }
    }
    let all = passed + wrong + over;
    let share = over as f64 * 100.0 / all.max(1) as f64;
    fs::remove_dir_all(&tree)?;
    println!(
        "{all} tests in {} units: {passed} passed, {wrong} failed, {over} passed over ({share:.1} %)",
        units.len()
    );
    ensure!(failed.is_empty(), "units of the upstream suite failed: {}", failed.join(", "));
    let too_many = over * 100 > all * PASSED_OVER_MAX_PERCENT;
    let is_whole = named.is_empty() && way == Way::External;
    ensure!(!(is_whole && too_many), "more than {PASSED_OVER_MAX_PERCENT} % are passed over");
    Ok(())
}

/// Runs units concurrently, and returns their outcomes in list order.
fn run_units<'u>(
    suite: &Suite,
    tree: &Path,
    units: &'u [String],
    way: Way,
    at_once: usize,
) -> Result<Vec<(&'u String, Outcome)>> {
    let next = AtomicUsize::new(0);
    let work = |worker: usize| -> Result<Vec<(usize, Outcome)>> {
        let port = FIRST_PORT + worker * PORTS_APART;
        let mut outcomes = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(unit) = units.get(index) else { return Ok(outcomes) };
            let mut outcome = run_unit(suite, tree, unit, way, port)?;
            for _ in 1..TRIES {
                if outcome.is_good() {
                    break;
                }
                outcome = run_unit(suite, tree, unit, way, port)?;
            }
            outcomes.push((index, outcome));
        }
    };
    let mut outcomes = std::thread::scope(|scope| {
        let workers: Vec<_> =
            (0..at_once).map(|worker| scope.spawn(move || work(worker))).collect();
        let mut all = Vec::new();
        for worker in workers {
            all.extend(worker.join().map_err(|_| anyhow!("a thread has failed"))??);
        }
        anyhow::Ok(all)
    })?;
    outcomes.sort_by_key(|(index, _)| *index);
    Ok(outcomes.into_iter().map(|(index, outcome)| (&units[index], outcome)).collect())
}

/// Reads a list file, skipping comments and blank lines.
fn lines(path: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let kept = text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty());
    Ok(kept.map(str::to_owned).collect())
}

/// Prepares a directory in which the suite runs Ochre's binaries in place of its own.
fn prepare(suite: &Suite, base: &Path, way: Way) -> Result<PathBuf> {
    // Use one directory per process, to allow concurrent runs.
    let kind = if way == Way::DropIn { "tree-drop-in" } else { "tree" };
    let ours = if way == Way::DropIn { OURS } else { &["server"] };
    let tree = lay_out(suite, base, kind, ours)?;
    let mut skipped = Vec::new();
    for list in way.skips() {
        skipped.extend(lines(&suite.list(list))?);
    }
    fs::write(tree.join("skip.txt"), skipped.join("\n") + "\n")?;
    Ok(tree)
}

/// Creates this process's copy of the suite's tests, with links to the programs.
fn lay_out(suite: &Suite, base: &Path, kind: &str, ours: &[&str]) -> Result<PathBuf> {
    let tests = suite.tests(base)?;
    let tree = base.join(format!("{kind}-{}", std::process::id()));
    if tree.exists() {
        fs::remove_dir_all(&tree)?;
    }
    fs::create_dir_all(tree.join("src"))?;
    succeed(Command::new("cp").arg("-r").arg(tests).arg(&tree))?;
    for tool in PROGRAMS {
        let program = if ours.contains(tool) { server()? } else { suite.peers_program(tool) };
        std::os::unix::fs::symlink(program, tree.join("src").join(suite.program(tool)))?;
    }
    Ok(tree)
}

fn server() -> Result<PathBuf> {
    let path = root().join("target/debug/ochre-server");
    let path = std::env::var_os("OCHRE_SERVER").map_or(path, PathBuf::from);
    ensure!(path.is_file(), "build it first: cargo build -p ochre-server (or set OCHRE_SERVER)");
    Ok(path)
}

#[derive(Debug, Default)]
struct Outcome {
    passed: usize,
    passed_over: usize,
    failures: Vec<String>,
    trouble: Option<String>,
}

impl Outcome {
    fn is_good(&self) -> bool {
        self.failures.is_empty() && self.trouble.is_none()
    }
}

/// The server for one unit, killed on drop.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn run_unit(from: &Suite, tree: &Path, unit: &str, way: Way, port: usize) -> Result<Outcome> {
    let output = tree.join(format!("{}.out", unit.replace('/', "_")));
    let mut suite = Command::new("tclsh");
    suite
        .args(["tests/test_helper.tcl", "--single", unit, "--durable", "--tags", "-slow"])
        .args(["--skipfile", "skip.txt", "--baseport", &port.to_string()])
        .current_dir(tree)
        .stdin(Stdio::null())
        .stdout(fs::File::create(&output)?)
        .stderr(Stdio::null());
    let in_time = match way {
        Way::External => external(from, tree, suite)?,
        Way::DropIn => drop_in(from, suite)?,
    };
    let refused = lines(&from.list("refused.txt"))?;
    // Printed payloads may not be UTF-8.
    let printed = fs::read(&output).unwrap_or_default();
    let mut outcome = read(&String::from_utf8_lossy(&printed), &refused);
    if !in_time {
        let last = "it did not end in time, after the last test that did".to_owned();
        outcome.trouble = Some(last);
    }
    Ok(outcome)
}

/// Runs the suite against an external Ochre server. Returns false on timeout.
fn external(from: &Suite, tree: &Path, mut suite: Command) -> Result<bool> {
    let port = TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port().to_string();
    let folder = tree.join(format!("data-{port}"));
    fs::create_dir_all(&folder)?;
    let log = fs::File::create(folder.join("log"))?;
    let child = Command::new(tree.join("src").join(from.program("server")))
        .args(["--port", &port, "--io-threads", "1", "--compat", from.compat, "--save", ""])
        .args(["--enable-debug-command", "yes", "--enable-protected-configs", "yes", "--dir"])
        .arg(&folder)
        .stdout(log)
        .spawn()?;
    let server = Server(child);
    wait_for(&port)?;
    suite.args(["--host", "127.0.0.1", "--port", &port]);
    let in_time = ends_within(&mut suite.spawn().context(TCL)?, PATIENCE)?;
    drop(server);
    fs::remove_dir_all(&folder)?;
    Ok(in_time)
}

/// Runs the suite, letting it start its own servers. Returns false on timeout.
fn drop_in(from: &Suite, mut suite: Command) -> Result<bool> {
    suite.args([
        "--clients",
        "1",
        "--config",
        "compat",
        from.compat,
        "--config",
        "io-threads",
        "1",
    ]);
    // Derive the ports from the process ID, so that concurrent runs rarely collide.
    let base_port = (25_000 + std::process::id() % 10 * 700).to_string();
    suite.args(["--baseport", &base_port, "--portcount", "700"]);
    in_group(&mut suite, PATIENCE_DROP_IN)
}

/// Runs the suite in its own process group, so that its servers can be killed with it. Returns
/// false on timeout.
fn in_group(suite: &mut Command, patience: Duration) -> Result<bool> {
    let mut suite = suite.process_group(0).spawn().context(TCL)?;
    let group = format!("-{}", suite.id());
    let in_time = ends_within(&mut suite, patience)?;
    // An error means that the process group is already gone.
    let kill = Command::new("kill").args(["-KILL", "--", &group]).stderr(Stdio::null()).status();
    kill.context("kill, to end what the suite has left running")?;
    Ok(in_time)
}

/// The error context for a suite that cannot start.
const TCL: &str = "tclsh, which the upstream suite needs";

#[expect(clippy::disallowed_methods, reason = "a time limit of a test run is wall-clock time")]
fn ends_within(child: &mut Child, patience: Duration) -> Result<bool> {
    let start = Instant::now();
    while child.try_wait()?.is_none() {
        if start.elapsed() > patience {
            child.kill()?;
            child.wait()?;
            return Ok(false);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(true)
}

fn wait_for(port: &str) -> Result<()> {
    for _ in 0..1200 {
        if std::net::TcpStream::connect(format!("127.0.0.1:{port}")).is_ok() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(25));
    }
    bail!("the server did not come up on port {port}")
}

/// Failure texts that mean that a payload was refused, or caused no crash.
const REFUSALS: &[&str] = &[
    "ERR Bad data format",
    "count_log_message 0 \"ASSERTION FAILED\"] 1}",
    "count_log_message 0 \"listpack with dup elements\"] 1}",
    // The suite raises this when it looks up a server that it discarded after the refusal.
    "key \"pid\" not known in dictionary",
];

/// Counts the results in the suite's output. For tests in `refused`, a refused payload counts as a
/// pass.
fn read(text: &str, refused: &[String]) -> Outcome {
    let mut outcome = Outcome::default();
    let mut seen_end = false;
    let lines: Vec<String> = text.lines().map(plain).collect();
    for (at, line) in lines.iter().enumerate() {
        if line.contains("The End") {
            seen_end = true;
        }
        if seen_end {
            // The remaining output repeats all failures.
            continue;
        }
        let behind = lines.iter().skip(at + 1).take(3);
        let was_refused = || behind.clone().any(|line| REFUSALS.iter().any(|r| line.contains(r)));
        if let Some(name) = line.strip_prefix("[err]: ") {
            let is_listed = refused.iter().any(|known| name.starts_with(known.as_str()));
            if is_listed && was_refused() {
                outcome.passed += 1;
                continue;
            }
            // This is the tail of an error message, not a test name. The test follows.
            let is_fragment = !refused.is_empty() && name == "ta format";
            if is_fragment && was_refused() {
                continue;
            }
        }
        if line.starts_with("[ok]: ") {
            outcome.passed += 1;
        } else if line.starts_with("[skip]: ") {
            outcome.passed_over += 1;
        } else if let Some(name) = line.strip_prefix("[err]: ") {
            let why = lines.get(at + 1).map_or("", String::as_str);
            outcome.failures.push(format!("{name}\n        {why}"));
        } else if line.starts_with("[exception]") {
            outcome.trouble = Some(line.clone());
        }
    }
    outcome.failures.sort();
    outcome.failures.dedup();
    if !seen_end && outcome.trouble.is_none() {
        outcome.trouble = Some("the suite did not come to its end".to_owned());
    }
    outcome
}

/// Strips terminal escape sequences from a line.
fn plain(line: &str) -> String {
    let mut out = String::new();
    let mut rest = line;
    while let Some((before, after)) = rest.split_once('\u{1b}') {
        out.push_str(before);
        rest = after.split_once('m').map_or("", |(_, rest)| rest);
    }
    out + rest
}
