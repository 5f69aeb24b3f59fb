//! Command-line options and their defaults.

use anyhow::{Context, Result, bail};
use lexopt::prelude::{Long, Short, Value, ValueExt};
use ochre_testkit::Program;
use ochre_testkit::server::{in_path, peer_binary};
use std::path::{Path, PathBuf};
use std::process::Command;

const USAGE: &str = "usage: ochre-bench [headline] [speed] [failover] [memory] [cache] [persistence] [slow] [modules] \
    [indexing] [cold] [train] [--only NAME,NAME] [--pairs N] [--seconds S] [--keys N] [--ochre PATH] [--peer PATH] \
    [--client PATH] [--results DIR] [--page FILE]";

/// One part of the benchmark.
type Part = fn(&Options) -> Result<()>;

/// The parts that measure, by their names on the command line. They all run if none is named.
const PARTS: [(&str, Part); 10] = [
    ("headline", crate::headline::run),
    ("speed", crate::speed::run),
    ("failover", crate::failover::run),
    ("memory", crate::memory::run),
    ("cache", crate::cache::run),
    ("persistence", crate::persistence::run),
    ("slow", crate::slow::run),
    ("modules", crate::modules::run),
    ("indexing", crate::indexing::run),
    ("cold", crate::cold::run),
];

const TRAIN: (&str, Part) = ("train", crate::train::run);

/// The names of [`Options::contestants`].
pub(crate) const CONTESTANTS: [&str; 3] = ["Ochre", "Redis 8.8", "Valkey"];

/// All settings of a run.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) parts: Vec<Part>,
    /// The arguments that decide what is measured, without those that name files.
    pub(crate) words: Vec<String>,
    pub(crate) ochre: Program,
    /// The path of Ochre's binary.
    pub(crate) ochre_path: PathBuf,
    pub(crate) peer: Program,
    /// The valkey-benchmark of Valkey 9, because earlier clients cannot send a sequence of commands.
    pub(crate) client: PathBuf,
    /// Number of interleaved pairs of runs per workload.
    pub(crate) pairs: usize,
    /// Duration of one run, in seconds.
    pub(crate) seconds: f64,
    /// Number of keys in the main loads of `cold`. Its other loads have a share of them.
    pub(crate) keys: usize,
    /// Names of the workloads or shapes to run; all when empty.
    pub(crate) only: Vec<String>,
    /// The directory for all tables and charts.
    pub(crate) results: PathBuf,
    /// The page whose tables a run updates.
    pub(crate) page: PathBuf,
}

impl Options {
    pub(crate) fn from_args() -> Result<Options> {
        let mut ochre = None;
        let mut peer = None;
        let mut client = None;
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut options = Options {
            parts: Vec::new(),
            words: Vec::new(),
            ochre: Program::Ochre,
            ochre_path: PathBuf::new(),
            peer: Program::Valkey9,
            client: PathBuf::new(),
            pairs: 10,
            seconds: 1.0,
            keys: 1_000_000,
            only: Vec::new(),
            results: root.join("../target/bench"),
            page: root.join("../docs/performance.md"),
        };
        let mut args = lexopt::Parser::from_env();
        while let Some(arg) = args.next()? {
            match arg {
                Value(name) => {
                    let known = PARTS.into_iter().chain([TRAIN]).find(|(known, _)| name == *known);
                    let (name, part) = known.context(USAGE)?;
                    options.words.push(name.to_owned());
                    options.parts.push(part);
                }
                Long("peer") => peer = Some(PathBuf::from(args.value()?)),
                Long("client") => client = Some(PathBuf::from(args.value()?)),
                Long("ochre") => ochre = Some(PathBuf::from(args.value()?)),
                Long("pairs") => options.pairs = options.noted("--pairs", &mut args)?.parse()?,
                Long("seconds") => {
                    options.seconds = options.noted("--seconds", &mut args)?.parse()?;
                }
                Long("keys") => options.keys = options.noted("--keys", &mut args)?.parse()?,
                Long("only") => {
                    let names = options.noted("--only", &mut args)?;
                    options.only = names.split(',').map(str::to_owned).collect();
                }
                Long("page") => options.page = PathBuf::from(args.value()?),
                Long("results") => options.results = PathBuf::from(args.value()?),
                Short('h') | Long("help") => bail!("{USAGE}"),
                other => bail!("{}\n{USAGE}", other.unexpected()),
            }
        }
        if options.parts.is_empty() {
            options.parts = PARTS.map(|(_, part)| part).into();
        }
        let ochre = match ochre {
            Some(path) => path,
            None => built_ochre(root)?,
        };
        options.ochre_path.clone_from(&ochre);
        options.ochre = Program::At(ochre);
        options.peer = Program::At(match peer {
            Some(path) => path,
            None => peer_binary("valkey-server")
                .or_else(|| in_path("redis-server"))
                // The training starts no peer.
                .or_else(|| options.words.iter().any(|it| it == TRAIN.0).then(PathBuf::new))
                .context("no peer: install redis-server, or give --peer")?,
        });
        options.client = match client {
            Some(path) => path,
            None => peer_binary("valkey-benchmark")
                .or_else(|| in_path("valkey-benchmark"))
                .context("no valkey-benchmark: run `cargo xtask install`, or give --client")?,
        };
        Ok(options)
    }

    /// Reads the value of an option, and adds both to the command that the reports name.
    fn noted(&mut self, option: &str, args: &mut lexopt::Parser) -> Result<String> {
        let value = args.value()?.string()?;
        self.words.push(format!("{option} {value}"));
        Ok(value)
    }

    /// Ochre, Redis 8.8 and the peer.
    pub(crate) fn contestants(&self) -> Result<[Program; 3]> {
        let redis =
            Program::Redis("redis88").find().context("no Redis 8.8: cargo xtask install")?;
        Ok([self.ochre.clone(), Program::At(redis), self.peer.clone()])
    }

    /// Whether a workload or shape is asked for.
    pub(crate) fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }
}

/// The release binary, built as needed.
fn built_ochre(bench: &Path) -> Result<PathBuf> {
    let root = bench.parent().context("bench/ has no parent")?;
    println!("building ochre-server");
    let status = Command::new("cargo")
        .args(["build", "--quiet", "--release", "--package", "ochre-server"])
        .current_dir(root)
        .status()?;
    if !status.success() {
        bail!("cannot build ochre-server");
    }
    let target =
        std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    Ok(target.join("release/ochre-server"))
}
