//! `cargo xtask ci`: the stages of the two tiers.
//!
//! The first tier is what CI runs. It begins with the README's `cargo test`, and needs no peer. The
//! second tier installs what it needs, and a missing peer or tool fails it. No test gets a second try.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::cargo::Profile::{Dev, Optimized};
use crate::cargo::{self, Profile, count_tests};
use crate::report::{Report, Tally};
use crate::selection::{PLAIN, Selection};
use crate::{install, older, platforms, root, succeed, tidy, upstream};

/// A group of tests with one subject. The nightly workflow runs each as a job.
struct Stage {
    name: &'static str,
    steps: &'static [Step],
}

/// A part of a stage. It can be run alone, and has its own line in the report.
struct Step {
    name: &'static str,
    summary: &'static str,
    run: Run,
}

enum Run {
    Function(fn(&mut Tally) -> Result<()>),
    /// The part of a peer's own suite that has the step's name.
    Suite,
}

const fn step(
    name: &'static str,
    summary: &'static str,
    run: fn(&mut Tally) -> Result<()>,
) -> Step {
    Step { name, summary, run: Run::Function(run) }
}

const fn suite(name: &'static str, summary: &'static str) -> Step {
    Step { name, summary, run: Run::Suite }
}

const FIRST_TIER: &[Stage] = &[
    Stage { name: "readme", steps: &[step(PLAIN, "`cargo test`", cargo_test)] },
    Stage {
        name: "lint",
        steps: &[
            step("format", "rustfmt", |_| cargo::run("fmt --all --check")),
            step("tidy", "layers, features, unsafe code", |_| tidy::run()),
            step("clippy", "all targets, without a warning", |_| lint("--workspace")),
            step("scripts", "linters and type checkers for Python, JavaScript and shell", |_| {
                crate::scripts::check()
            }),
        ],
    },
    Stage {
        name: "more",
        steps: &[
            step("slow", "tests with much data or long loads, in the optimized build", slow),
            step("tools", "the browser, the terminal, and Python and Node.js clients", |tally| {
                ignored_tests("tools", Optimized, "--test *", tally)
            }),
            step("others", "the kit, the benchmarks, twin and xtask", others),
        ],
    },
];

/// The packages that `cargo test` leaves out. The last one keeps the features of the shared build.
pub(crate) const OTHER_PACKAGES: &str = "-p ochre-kit -p ochre-kit-integrations -p ochre-bench -p ochre-twin -p xtask -p ochre-workspace-hack";

/// The steps whose tests need no peer.
const WITHOUT_PEERS: &[&str] = &[PLAIN, "slow", "tools"];

/// The steps whose tests need no more than the peers and tools of `cargo xtask install`.
const WITH_PEERS: &[&str] = &[PLAIN, "slow", "tools", "peers"];

/// Whether `step` runs the tests that name it in their `ignore`.
pub(crate) fn runs_ignored_tests(step: &str) -> bool {
    let special = [
        "applications",
        "bad-day",
        "cold-limit",
        "buckets",
        "group-applications",
        "java-go",
        "redis-py",
        "upgrade",
    ];
    WITH_PEERS[1..].contains(&step) || special.contains(&step)
}

const SECOND_TIER: &[Stage] = &[
    Stage {
        name: "compatibility",
        steps: &[
            step("peers", "all tests of the whole server, with real Redis and Valkey", peers),
            step("no-default-user", "files and links with the default user off", no_default_user),
            step("cold", "the commands' tests with every value cold after every command", cold),
            step("upgrade", "from the last release and back, pod by pod; needs root", upgrade),
        ],
    },
    Stage {
        name: "redis-suite",
        steps: &[
            suite("redis-external", "the tests of Redis 7.0 on one running server"),
            suite("redis-loops", "the same with four event loops"),
            suite("redis-relay", "the same through the primary-port of a replica"),
            suite("redis-cold", "the same with every value cold after every command"),
            suite("redis-drop-in", "the tests that start their own servers"),
            suite("redis-sentinel", "the tests of Sentinel"),
            suite("redis-cluster", "the tests of the cluster"),
            suite("redis-tools", "the tests of the client and the benchmark"),
        ],
    },
    Stage {
        name: "valkey-suite",
        steps: &[
            suite("valkey-external", "the tests of Valkey 9.1 on one running server"),
            suite("valkey-loops", "the same with four event loops"),
            suite("valkey-relay", "the same through the primary-port of a replica"),
            suite("valkey-cold", "the same with every value cold after every command"),
            suite("valkey-drop-in", "the tests that start their own servers"),
            suite("valkey-sentinel", "the tests of Sentinel"),
            suite("valkey-cluster", "the tests of the cluster"),
            suite("valkey-tools", "the tests of the client and the benchmark"),
        ],
    },
    Stage {
        name: "clients",
        steps: &[
            step("applications", "Ruby, PHP and Python applications across a switch", |tally| {
                clients("applications", tally)
            }),
            step(
                "cold-applications",
                "Sidekiq, BullMQ and the Spring shop with every value cold",
                cold_applications,
            ),
            step("java-go", "the Java and Go clients through failovers", |tally| {
                clients("java-go", tally)
            }),
            step("redis-py", "its own tests of JSON, search and the other bundled types", redis_py),
            step("databases", "the kit with SQLite, PostgreSQL and axum", databases),
        ],
    },
    Stage {
        name: "simulation",
        steps: &[
            step("seeds", "a thousand seeds, each run twice", |_| {
                simulate(&["--from=0", "--count=1000", "--twice"])
            }),
            step(
                "cold-seeds",
                "seeds with maxdisk, on a disk that is late, fails and damages",
                |_| simulate(&["--cold", "--from=1000", "--count=200"]),
            ),
            step("kubernetes", "seeds with new addresses, slow links and damaged files", |_| {
                simulate(&["--kubernetes", "--from=0", "--count=300"])
            }),
            step(
                "group-peers",
                "seeds of groups that found themselves and elect by themselves",
                |_| simulate(&["--group-peers", "--from=0", "--count=300"]),
            ),
            step("mutations", "each planted bug, which a seed must find", mutations),
            step("model", "the model of synchronous replication, under Spin", crate::model::check),
        ],
    },
    Stage {
        name: "faults",
        steps: &[
            step("syncs", "the power cuts without each fsync in turn, which must fail", syncs),
            step("partitions", "failovers in network namespaces; needs root", partitions),
            step("pods", "the chart's first month on a real Kubernetes; needs root", pods),
            step("group-applications", "real clients on a group that fails; needs root", |tally| {
                clients("group-applications", tally)
            }),
            step("bad-day", "ten minutes of saves, restarts and moves in a full cache", bad_day),
            step("cold-limit", "ten times maxmemory in control groups; needs root", cold_limit),
            step("twin", "seeded jobs beside Redis 8.8, in control groups; needs root", |_| {
                twin(0, 60)
            }),
            step("cold-twin", "such jobs with maxdisk; needs root", |_| twin(1_000_000, 12)),
        ],
    },
    Stage {
        name: "soundness",
        steps: &[
            step("miri", "the unsafe code and admission under Miri", |tally| {
                miri(UNSAFE_PARTS, tally)
            }),
            step("races", "commands on two threads, with Miri's weak memory", races),
            step("sanitizer", "scripts and their fuzzers under the address sanitizer", sanitizer),
            step("interleavings", "locks and queues under shuttle", interleavings),
        ],
    },
    Stage {
        name: "platforms",
        steps: &[
            step("macos", "a type check of all targets", |_| platforms::check_macos()),
            step(
                "portable",
                "the first tier's tests, with the fallbacks of other systems",
                portable,
            ),
            step("arm", "unit tests and a part of the conformance tests, under qemu", arm),
        ],
    },
    Stage {
        name: "performance",
        steps: &[step("instructions", "no count of callgrind has grown by 5 %", instructions)],
    },
    Stage {
        name: "audit",
        steps: &[
            step("docs", "rustdoc, and the examples in the documentation", docs),
            step("dependencies", "licences and sources, by cargo-deny", dependencies),
            step("workflows", "the GitHub workflows, by actionlint", workflows),
        ],
    },
    Stage {
        name: "packaging",
        steps: &[
            step("buckets", "backups in S3, on a server with `object-stores`", buckets),
            step("packages", "the Debian package, image and chart; needs root", |_| {
                crate::dist::check()
            }),
            step("crates", "the crates as published, and the build without features", crates),
        ],
    },
];

fn stages() -> impl Iterator<Item = &'static Stage> {
    FIRST_TIER.iter().chain(SECOND_TIER)
}

fn steps() -> impl Iterator<Item = &'static Step> {
    stages().flat_map(|stage| stage.steps)
}

/// Runs the first tier.
pub(crate) fn first_tier() -> Result<()> {
    named(&Vec::from_iter(FIRST_TIER.iter().map(|stage| stage.name)))
}

/// Runs both tiers.
pub(crate) fn both_tiers() -> Result<()> {
    named(&Vec::from_iter(stages().map(|stage| stage.name)))
}

/// Runs the named stages and steps. Installs what they need if one belongs to the second tier.
pub(crate) fn named(names: &[&str]) -> Result<()> {
    let mut chosen = Vec::new();
    for name in names {
        let stage = stages().find(|stage| stage.name == *name).map(|stage| stage.steps);
        let step = steps().find(|step| step.name == *name).map(std::slice::from_ref);
        let unknown = || format!("no stage or step {name:?}: `cargo xtask ci --list` names them");
        chosen.extend(stage.or(step).with_context(unknown)?);
    }

    let mut second_tier = SECOND_TIER.iter().flat_map(|stage| stage.steps);
    if second_tier.any(|step| chosen.iter().any(|it| it.name == step.name)) {
        install::both_tiers()?;
    }
    run(&chosen)
}

/// Prints the stages and their steps.
pub(crate) fn list() -> Result<()> {
    for (tier, stages) in [("first tier", FIRST_TIER), ("second tier", SECOND_TIER)] {
        println!("{tier}");
        for stage in stages {
            println!("  {}", stage.name);
            for step in stage.steps {
                println!("    {:<16} {}", step.name, step.summary);
            }
        }
    }
    Ok(())
}

/// Runs steps in order. A failure does not stop the later ones.
fn run(chosen: &[&Step]) -> Result<()> {
    let mut report = Report::default();
    for step in chosen {
        report.stage(step.name, |tally| match step.run {
            Run::Function(run) => run(tally),
            Run::Suite => upstream::Part::named(step.name)?.run(&[], tally),
        });
    }

    let has_run = |step: &Step| chosen.iter().any(|it| it.name == step.name);
    let incomplete = stages().filter(|stage| !stage.steps.iter().all(has_run));
    report.finish(&Vec::from_iter(incomplete.map(|stage| stage.name)))
}

/// Builds the server, and runs the conformance tests whose names contain any of `words`. If the peers
/// are installed, the tests use them, and record the transcripts that are out of date.
pub(crate) fn test(words: &[&str]) -> Result<()> {
    let (steps, tier) =
        if install::has_peers()? { (WITH_PEERS, "full") } else { (WITHOUT_PEERS, "first") };
    let selection = Selection { profile: Dev, programs: "--test conformance", steps, words };

    let mut report = Report::default();
    report.stage("test", |tally| {
        Dev.build_server()?;
        count_tests(selection.command()?.env("OCHRE_TIER", tier), tally)
    });
    report.finish(&[])
}

/// Builds the simulator, and runs it with `options`.
pub(crate) fn simulate(options: &[&str]) -> Result<()> {
    succeed(&mut Optimized.command("build --bin ochre-simulator --quiet"))?;
    succeed(Command::new(Optimized.dir().join("ochre-simulator")).args(options))
}

/// Formats, and applies what clippy can fix.
pub(crate) fn fix() -> Result<()> {
    cargo::run("clippy --workspace --all-targets --fix --allow-dirty --quiet")?;
    cargo::run("fmt --all")
}

/// Runs long randomized tests with fresh seeds. Intended for nightly runs and after related changes.
pub(crate) fn soak() -> Result<()> {
    install::both_tiers()?;
    let mut report = Report::default();
    report.stage("miri", |tally| miri(SAFE_PARTS, tally));
    report.stage("random tests", |tally| {
        let programs = "--workspace --lib --test corpus --test scale";
        let selection =
            Selection { profile: Optimized, programs, steps: WITHOUT_PEERS, words: &[] };
        let mut tests = selection.command()?;
        let seed = std::time::UNIX_EPOCH.elapsed()?.as_secs().to_string();
        println!("PROPTEST_RNG_SEED={seed}");
        tests.env("PROPTEST_RNG_SEED", seed).env("PROPTEST_CASES", "20000");
        tests.env("OCHRE_KIT_SEEDS", "1000").env("OCHRE_SIM_SEEDS", "10000");
        count_tests(tests.env("OCHRE_SIM_NODES", "1000"), tally)
    });
    report.stage("random commands", |tally| {
        let mut tests =
            conformance(&["differential::", "replication::replay::", "process::written_files::"])?;
        count_tests(tests.env("OCHRE_SEED", "random").env("OCHRE_COMMANDS", "100000"), tally)
    });
    report.stage("no-default-user", |tally| {
        count_tests(conformance(&[])?.env("OCHRE_DEFAULT_USER", "off"), tally)
    });
    report.stage("simulation", |_| simulate(&["--minutes=120"]));
    report.stage("fuzzing", |_| crate::fuzz::run(&[]));
    report.finish(&[])
}

/// Builds the optimized server. Returns the command that runs the conformance tests of `steps`, with
/// the peers. If there are `words`, a test's name must contain one of them.
fn conformance_of(steps: &[&str], words: &[&str]) -> Result<Command> {
    second_tier(&Selection { profile: Optimized, programs: "--test conformance", steps, words })
}

/// Like [`conformance_of`], for the tests that have no step of their own.
fn conformance(words: &[&str]) -> Result<Command> {
    conformance_of(WITH_PEERS, words)
}

/// Builds the server, and returns the command that runs tests with the peers. The tests check the
/// server's age against its list of sources, which only `cargo build` writes.
fn second_tier(selection: &Selection<'_>) -> Result<Command> {
    selection.profile.build_server()?;
    let mut tests = selection.command()?;
    tests.env("OCHRE_TIER", "full");
    Ok(tests)
}

fn lint(selection: &str) -> Result<()> {
    cargo::run(&format!("clippy {selection} --all-targets --quiet -- -D warnings"))
}

/// The README's command. Here it tries more cases, goes on after a failure, and prints each test's time.
fn cargo_test(tally: &mut Tally) -> Result<()> {
    count_tests(cargo::command("test --no-fail-fast").args(cargo::TIMED), tally)
}

/// The few slow unit tests stay in the other build, because optimizing them would take longer.
fn slow(tally: &mut Tally) -> Result<()> {
    let whole_server = ignored_tests("slow", Optimized, "--test *", tally);
    ignored_tests("slow", Dev, "--lib", tally).and(whole_server)
}

/// Runs the ignored tests of one step.
fn ignored_tests(step: &str, profile: Profile, programs: &str, tally: &mut Tally) -> Result<()> {
    profile.build_server()?;
    let selection = Selection { profile, programs, steps: &[step], words: &[] };
    count_tests(&mut selection.command()?, tally)
}

/// Leaves out the kit's examples, which are slow to link. Clippy has checked them.
fn others(tally: &mut Tally) -> Result<()> {
    Dev.build_server()?;
    let mut tests = cargo::command(&format!("test {OTHER_PACKAGES} --tests --no-fail-fast"));
    count_tests(tests.args(cargo::TIMED), tally)
}

fn peers(tally: &mut Tally) -> Result<()> {
    let selection =
        Selection { profile: Optimized, programs: "--test *", steps: WITH_PEERS, words: &[] };
    count_tests(&mut second_tier(&selection)?, tally)?;
    ignored_tests("peers", Dev, "--lib", tally)
}

fn mutations(tally: &mut Tally) -> Result<()> {
    let mut tests = Optimized.command("test --test seeds");
    tests.args(["--", "--nocapture", "--include-ignored", "planted"]);
    count_tests(tests.env("OCHRE_PLANT", "all"), tally)
}

fn partitions(_: &mut Tally) -> Result<()> {
    let mut script = Command::new("python3");
    script.arg(root().join("tests/conformance/partitions/run.py"));
    succeed(script.arg(Optimized.build_server()?))?;
    succeed(script.arg(install::peers_bin()?.join("valkey-server")).arg("sentinel:1"))
}

fn pods(_: &mut Tally) -> Result<()> {
    let path = install::kubernetes()?;
    Optimized.build_server()?;

    // Debian's PyYAML belongs to Debian's Python.
    let mut script = Command::new("/usr/bin/python3");
    script.arg(root().join("tests/conformance/kubernetes/run.py"));
    succeed(script.arg(packaged_server()?).arg(Optimized.dir().join("ochre-cli")).env("PATH", path))
}

fn upgrade(tally: &mut Tally) -> Result<()> {
    let programs = older::programs()?;
    exchange_data(&programs.join("ochre-server"), tally)?;

    for sync_replicas in ["0", "1"] {
        println!("with min-sync-replicas {sync_replicas}");
        let mut script = Command::new("python3");
        script.arg(root().join("tests/conformance/partitions/upgrade.py"));
        succeed(script.arg(&programs).arg(Optimized.dir()).arg(sync_replicas))?;
    }
    Ok(())
}

/// Tests files and replication between this build and another one.
fn exchange_data(other_server: &Path, tally: &mut Tally) -> Result<()> {
    let mut test = conformance_of(&["upgrade"], &[])?;
    count_tests(test.env("OCHRE_OTHER_SERVER", other_server), tally)
}

fn portable(tally: &mut Tally) -> Result<()> {
    const FEATURE: &str = "--features ochre-os/portable";
    lint("-p ochre-os --features portable")?;
    succeed(&mut Optimized.command(&format!("build {FEATURE} --bins --quiet")))?;

    let programs = &format!("--workspace {FEATURE} --tests");
    let selection = Selection { profile: Optimized, programs, steps: WITHOUT_PEERS, words: &[] };
    count_tests(&mut selection.command()?, tally)
}

/// The conformance tests for an emulated server. They measure neither its time nor its memory.
const EMULATED: &[&str] =
    &["types::", "keys::dump::", "persistence::formats::the_data", "peers::data_transfer::"];

fn arm(tally: &mut Tally) -> Result<()> {
    for page_bytes in [4 << 10, 16 << 10, 64 << 10] {
        exchange_data(&platforms::arm_server(page_bytes)?, tally)?;
    }

    let server = platforms::arm_server(4 << 10)?;
    count_tests(conformance(EMULATED)?.env("OCHRE_SERVER", server), tally)?;

    let words = "test --workspace --profile=optimized --lib --no-fail-fast";
    let mut tests = platforms::cross(platforms::ARM, words);
    // The one unit test that needs a peer is left out, and the slow ones run.
    tests.args(["--", "--include-ignored", "--skip", "a_node_joins_a_cluster_of_redis"]);
    // With all its cases, one property test takes minutes under the emulator.
    count_tests(tests.env("PROPTEST_CASES", "16"), tally)
}

fn instructions(_: &mut Tally) -> Result<()> {
    cargo::run("build --release -p ochre-server --quiet")?;
    let mut script = Command::new("python3");
    script.arg(root().join("bench/instructions.py"));
    succeed(script.arg(cargo::target_dir().join("release/ochre-server")))
}

/// Miri cannot run Luau, which is C++.
fn sanitizer(tally: &mut Tally) -> Result<()> {
    // Naming the target keeps the flags from applying to build scripts and macros.
    let target = format!("--target={}-unknown-linux-gnu", std::env::consts::ARCH);
    let mut tests =
        cargo::nightly(&format!("test -p ochre-script --profile=optimized --lib {target}"));
    tests.arg("--target-dir").arg(cargo::target_dir().join("sanitizer"));
    crate::fuzz::sanitize(&mut tests, "");
    // Checked frames are several times as large.
    tests.env("RUST_MIN_STACK", (64 << 20).to_string());
    count_tests(tests.args(["--", "--include-ignored"]), tally)?;
    crate::fuzz::run(&[&["60"], &crate::fuzz::LUA_TARGETS[..]].concat())
}

fn docs(tally: &mut Tally) -> Result<()> {
    succeed(
        cargo::command("doc --workspace --no-deps --quiet").env("RUSTDOCFLAGS", "-D warnings"),
    )?;
    count_tests(&mut cargo::command("test --workspace --doc --quiet"), tally)
}

/// `cargo package` builds each crate from its own archive, with the others as if from a registry.
fn crates(_: &mut Tally) -> Result<()> {
    cargo::run("clippy -p ochre-server -p ochre-cli --no-default-features --quiet -- -D warnings")?;
    cargo::forget_packaged_crates()?;
    let mut package = cargo::command("package --workspace --allow-dirty --quiet");
    let private =
        "bench conformance fuzz kit-integrations simulator testkit twin workspace-hack".split(' ');
    package.args(private.map(|name| format!("--exclude=ochre-{name}")));
    let packaged = succeed(package.arg("--exclude=xtask"));

    // That build has replaced the server's list of sources, by which the tests check its age.
    packaged.and(Dev.build_server().map(drop))
}

fn dependencies(_: &mut Tally) -> Result<()> {
    let mut deny = Command::new(install::peers_bin()?.join("cargo-deny"));
    deny.args(["--all-features", "--log-level", "error", "check", "bans", "licenses", "sources"]);
    succeed(deny.current_dir(root()))
}

fn workflows(_: &mut Tally) -> Result<()> {
    succeed(Command::new(install::peers_bin()?.join("actionlint")).current_dir(root()))
}

/// Runs the tests in which the server runs commands without a client: from files and links.
fn no_default_user(tally: &mut Tally) -> Result<()> {
    let mut tests = conformance(&["scripts::function", "persistence::", "replication::roles"])?;
    count_tests(tests.env("OCHRE_DEFAULT_USER", "off"), tally)
}

/// The other subjects start from files or on the test disk, or measure memory.
fn cold(tally: &mut Tally) -> Result<()> {
    const SUBJECTS: &[&str] =
        &["clients::", "concurrency::", "keys::", "modules::", "newer::", "scripts::", "types::"];
    const SKIPPED: &[&str] = &[
        // These set the limits themselves, and expect keys to be evicted, compressed or refused.
        "concurrency::order::one_moment::a_transaction_in_a_full_cache",
        "keys::cold::",
        "keys::cold_overwrite::",
        "keys::cold_types::",
        "keys::compression::",
        "keys::eviction::",
        "keys::import_mode::import_mode_evicts_no_key",
        "newer::bless::no_policy_evicts",
        // The mode needs DEBUG, and these expect it to be refused.
        "clients::acl::permissions::command_and_key_permissions",
        "types::stream::adding_and_reading",
        "types::stream::block_boundaries",
        "types::stream::deleting_and_trimming",
        // These have a password that the client which sets the mode does not know.
        "clients::connection::replies_before_authentication",
        "clients::connection::requirepass_and_auth",
        "clients::protocol::limits_before_authentication",
        "concurrency::administration::output_before_the_login",
        "keys::migrate::an_error_of_the_target",
        "keys::migrate::migrate_logs_in",
    ];
    Optimized.build_server()?;
    let (programs, steps) = ("--test conformance", &[PLAIN]);
    let selection = Selection { profile: Optimized, programs, steps, words: SUBJECTS };
    count_tests(selection.command_without(SKIPPED)?.env("OCHRE_COLD", "always"), tally)
}

/// Leaves out each fsync in turn, and demands that a test notices.
fn syncs(tally: &mut Tally) -> Result<()> {
    const POWER_CUTS: &str = "persistence::power_cut::";
    count_tests(&mut conformance(&[POWER_CUTS])?, tally)?;
    let calls = crate::syncs::calls()?;
    anyhow::ensure!(!calls.is_empty(), "found no fsync in the sources");

    let list = crate::output_of(conformance(&[POWER_CUTS])?.arg("--list"))?;
    let names = Vec::from_iter(list.lines().filter_map(|line| line.strip_suffix(": test")));
    'calls: for call in calls {
        // One failure is proof enough.
        for names in names.chunks(3) {
            let output = conformance(names)?.env("OCHRE_SKIP_SYNC", &call).output()?;
            let output = String::from_utf8_lossy(&output.stdout);
            if let Some(line) = output.lines().find(|line| line.contains("... FAILED")) {
                println!("without the fsync at {call}: {line}");
                tally.passed += 1;
                continue 'calls;
            }
        }
        tally.failed.push(format!("no test needs the fsync at {call}"));
    }
    anyhow::ensure!(tally.failed.is_empty(), "an fsync is not needed, or not tested");
    Ok(())
}

/// Builds a server with the features of the packages, and returns its path.
fn packaged_server() -> Result<PathBuf> {
    let features = "--features object-stores,shapes";
    cargo::run(&format!("build -p ochre-server --profile=optimized {features} --quiet"))?;
    // The next build of the usual server replaces this binary, so the tests get a copy.
    let server = Optimized.dir().join("ochre-server-packaged");
    std::fs::copy(server.with_file_name("ochre-server"), &server)?;
    Ok(server)
}

/// Runs the conformance tests, with their stress tests, against the server of a release. That server has
/// another compiler profile and another C library than the one that all other steps test.
pub(crate) fn test_shipped(server: &Path) -> Result<()> {
    /// These tests replace the server's disk, which only a build with debug assertions allows.
    const ON_TEST_DISK: &[&str] =
        &["persistence::power_cut::", "persistence::failing_disk::", "persistence::cold_"];

    let mut report = Report::default();
    report.stage("shipped", |tally| {
        let (programs, steps) = ("--test conformance", &[PLAIN, "slow"]);
        let selection = Selection { profile: Optimized, programs, steps, words: &[] };
        count_tests(selection.command_without(ON_TEST_DISK)?.env("OCHRE_SERVER", server), tally)
    });
    report.finish(&[])
}

fn buckets(tally: &mut Tally) -> Result<()> {
    lint("-p ochre-backup -p ochre-server --features object-stores")?;
    let server = packaged_server()?;
    count_tests(conformance_of(&["buckets"], &[])?.env("OCHRE_SERVER", server), tally)
}

fn redis_py(tally: &mut Tally) -> Result<()> {
    let server = packaged_server()?;
    let mut tests = conformance_of(&["redis-py"], &[])?;
    count_tests(tests.arg("--show-output").env("OCHRE_SERVER", server), tally)
}

/// A test may run a JVM and up to six servers, so they run one at a time.
fn clients(step: &str, tally: &mut Tally) -> Result<()> {
    let programs = "--workspace --test *";
    let selection = Selection { profile: Optimized, programs, steps: &[step], words: &[] };
    count_tests(second_tier(&selection)?.args(["--test-threads=1", "--show-output"]), tally)
}

fn cold_applications(tally: &mut Tally) -> Result<()> {
    let names = ["sidekiq_runs", "bullmq_works", "the_spring_shop"];
    let mut tests = conformance_of(&["applications", "tools", "java-go"], &names)?;
    count_tests(tests.arg("--test-threads=1").env("OCHRE_COLD", "always"), tally)
}

fn bad_day(tally: &mut Tally) -> Result<()> {
    count_tests(&mut conformance_of(&["bad-day"], &[])?, tally)
}

fn cold_limit(tally: &mut Tally) -> Result<()> {
    count_tests(conformance_of(&["cold-limit"], &[])?.arg("--test-threads=1"), tally)
}

/// The server is a release build, because its code and its speed count against Redis' own.
fn twin(first_seed: u64, count: u64) -> Result<()> {
    cargo::run("build --release -p ochre-server --quiet")?;
    cargo::run("build -p ochre-twin -p ochre-workspace-hack --quiet")?;

    let mut test = Command::new(Dev.dir().join("ochre-twin"));
    test.args(["--from", &first_seed.to_string(), "--count", &count.to_string()]);
    succeed(test.arg("--ochre").arg(cargo::target_dir().join("release/ochre-server")))
}

fn databases(tally: &mut Tally) -> Result<()> {
    const SELECTION: &str = "-p ochre-kit-integrations --features databases";
    lint(SELECTION)?;
    let mut tests = cargo::command(&format!("test {SELECTION} --tests"));
    count_tests(tests.env("OCHRE_TIER", "full"), tally)
}

/// The feature `shuttle` replaces the synchronization primitives, so these crates are built again.
fn interleavings(tally: &mut Tally) -> Result<()> {
    let mut tests = cargo::command("test --profile=optimized --test shuttle --no-fail-fast");
    for name in ["ochre-base", "ochre-keyspace", "ochre-engine"] {
        tests.args(["-p", name, "--features", &format!("{name}/shuttle")]);
    }
    count_tests(&mut tests, tally)
}

/// Modules that hold unsafe code or a protocol of atomics, by crate.
const UNSAFE_PARTS: &[(&str, &[&str])] = &[
    ("ochre-types", &["table::bucket::", "table::prefetch::", "popcount::"]),
    ("ochre-base", &["word_lock::", "log_buffer::"]),
    ("ochre-keyspace", &["see_each_others_writes", "after_the_barrier"]),
];

/// Safe modules that exercise the unsafe ones.
const SAFE_PARTS: &[(&str, &[&str])] = &[("ochre-types", &["arena::", "table::"])];

/// Runs the tests of some modules under Miri.
fn miri(parts: &[(&str, &[&str])], tally: &mut Tally) -> Result<()> {
    parts.iter().try_for_each(|(package, modules)| {
        let mut tests = cargo::nightly(&format!("miri test -p {package} --quiet --lib --"));
        count_tests(tests.args(*modules).env("MIRIFLAGS", "-Zmiri-strict-provenance"), tally)
    })
}

/// Miri's checks of pointers are too slow for a whole engine, which is also never freed.
fn races(tally: &mut Tally) -> Result<()> {
    const FLAGS: &str =
        "-Zmiri-disable-stacked-borrows -Zmiri-disable-validation -Zmiri-ignore-leaks";
    let mut tests = cargo::nightly("miri test -p ochre-engine --quiet --lib -- races::");
    count_tests(tests.env("MIRIFLAGS", FLAGS), tally)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nightly_workflow_runs_every_stage_of_the_second_tier() {
        let workflow = include_str!("../../.github/workflows/nightly.yml");
        let names = Vec::from_iter(SECOND_TIER.iter().map(|stage| stage.name));
        assert!(workflow.contains(&format!("stage: [{}]", names.join(", "))));
    }

    #[test]
    fn every_part_of_a_suite_is_a_step() {
        let suites = steps().filter(|step| matches!(step.run, Run::Suite));
        assert!(suites.map(|step| step.name).eq(upstream::PARTS.iter().map(|part| part.name)));
    }
}
