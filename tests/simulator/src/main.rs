//! The program behind `cargo xtask simulate`. It runs each seed in a process of its own.

#![expect(clippy::disallowed_methods, reason = "this program measures real time")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Read};
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use lexopt::prelude::{Long, ValueExt};
use ochre_os::platform;
use ochre_simulator::plan::{Setting, Topology, has_maxdisk, has_primary_port, is_synchronous};
use ochre_simulator::planted::{
    self, PLANTED, PLANTED_IN_GROUPS, PLANTED_ON_KUBERNETES, PLANTED_WITH_PEERS,
};
use ochre_simulator::report::{Detail, RARE_PATHS, Report};
use ochre_simulator::{run, seconds};

/// The real time after which a seed counts as hung.
const HUNG_AFTER: Duration = seconds(600);

#[derive(Debug, Clone, Default)]
struct Options {
    seed: Option<u64>,
    detail: Detail,
    from: Option<u64>,
    count: Option<usize>,
    minutes: Option<f64>,
    topology: Option<String>,
    only_groups: bool,
    only_relays: bool,
    only_cold: bool,
    setting: Setting,
    runs_twice: bool,
    keeps_going: bool,
    planted: Option<&'static str>,
}

fn parse() -> Result<Options> {
    let mut options = Options::default();
    let mut parser = lexopt::Parser::from_env();
    while let Some(argument) = parser.next()? {
        match argument {
            Long("seed") => options.seed = Some(parser.value()?.parse()?),
            Long("full") => options.detail = Detail::Full,
            Long("trace") => options.detail = Detail::Trace,
            Long("from") => options.from = Some(parser.value()?.parse()?),
            Long("count") => options.count = Some(parser.value()?.parse()?),
            Long("minutes") => options.minutes = Some(parser.value()?.parse()?),
            Long("topology") => options.topology = Some(parser.value()?.string()?),
            Long("sync") => options.only_groups = true,
            Long("primary-port") => options.only_relays = true,
            Long("cold") => options.only_cold = true,
            Long("kubernetes") => options.setting = Setting::Kubernetes,
            Long("group-peers") => options.setting = Setting::GroupPeers,
            Long("twice") => options.runs_twice = true,
            Long("keep-going") => options.keeps_going = true,
            Long("plant") => options.planted = Some(parser.value()?.string()?.leak()),
            Long("help") => {
                print!("{}", include_str!("help.txt"));
                std::process::exit(0);
            }
            _ => return Err(argument.unexpected().into()),
        }
    }
    let names = BTreeSet::from_iter(planted::all().map(|(name, ..)| *name));
    ensure!(options.planted.is_none_or(|it| names.contains(it)), "--plant takes one of {names:?}");
    ensure!((0..1000).any(|seed| options.wants(seed)), "no such topology: see --help");
    Ok(options)
}

impl Options {
    fn wants(&self, seed: u64) -> bool {
        let topology = format!("{:?}", Topology::of(seed));
        let (planted, may_show): (_, fn(&str, u64) -> bool) = match self.setting {
            Setting::Kubernetes => (PLANTED_ON_KUBERNETES, planted::may_show_on_kubernetes),
            Setting::GroupPeers => (PLANTED_WITH_PEERS, |_, _| true),
            Setting::Plain if is_synchronous(seed) => (PLANTED_IN_GROUPS, planted::may_show),
            Setting::Plain => (PLANTED, planted::may_show),
        };
        let has_fault = |fault| {
            planted.iter().any(|(name, it, ..)| *name == fault && *it == Topology::of(seed))
                && may_show(fault, seed)
        };
        self.setting.has(seed)
            && self.planted.is_none_or(has_fault)
            && (is_synchronous(seed) || !self.only_groups)
            && (has_maxdisk(seed) || !self.only_cold)
            && (has_primary_port(seed) || !self.only_relays)
            && self.topology.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(&topology))
    }
}

fn main() -> Result<ExitCode> {
    let options = parse()?;
    let has_passed = match options.seed {
        Some(seed) => {
            let report = run::run(seed, options.setting, options.planted, options.detail);
            print!("{report}");
            report.failure.is_none()
        }
        None => run_many(&options)?,
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs a seed in a new process.
fn run_child(seed: u64, options: &Options) -> Result<Report> {
    let mut command = Command::new(platform::own_program()?);
    command.arg(format!("--seed={seed}")).args(options.planted.map(|it| format!("--plant={it}")));
    command.args(options.setting.option().split_whitespace());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let mut output = child.stdout.take().context("the child has no output")?;
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut text = String::new();
        sender.send(output.read_to_string(&mut text).map(|_| text))
    });
    let text = receiver.recv_timeout(HUNG_AFTER).unwrap_or_else(|_| Ok(String::new()))?;
    child.kill()?;
    let status = child.wait()?;
    let mut report = Report::parse(&text);
    if report.fingerprint.is_empty() {
        report.failure = Some(format!("simulator: it has hung or crashed ({status})"));
    }
    Ok(report)
}

/// Runs seeds until none are left, or the receiver of the reports is gone.
fn work(
    options: &Options,
    seeds: &Mutex<dyn Iterator<Item = u64> + Send>,
    results: &Sender<(u64, Report)>,
) -> Result<()> {
    while let Some(seed) = seeds.lock().ok().and_then(|mut seeds| seeds.next()) {
        let mut report = run_child(seed, options)?;
        let second = options.runs_twice.then(|| run_child(seed, options)).transpose()?;
        if let Some(second) = second.filter(|it| it.fingerprint != report.fingerprint) {
            let failure = report.failure.take().or(second.failure);
            let how = failure.map(|it| format!(", and one has failed by {it}")).unwrap_or_default();
            report.failure = Some(format!("repetition: two runs have different histories{how}"));
        }
        if results.send((seed, report)).is_err() {
            break;
        }
    }
    Ok(())
}

/// Runs seeds on all CPUs. Returns whether all have passed.
fn run_many(options: &Options) -> Result<bool> {
    let began = Instant::now();
    let from = options.from.unwrap_or(std::time::UNIX_EPOCH.elapsed()?.as_millis() as u64);
    let minutes = options.minutes.unwrap_or(options.count.map_or(1.0, |_| f64::INFINITY));
    eprintln!("Running seeds from {from} on.");
    let filter = options.clone();
    let seeds = (from..).filter(move |seed| filter.wants(*seed));
    let seeds = seeds.take(options.count.unwrap_or(usize::MAX));
    let seeds = seeds.take_while(move |_| began.elapsed().as_secs_f64() < 60.0 * minutes);
    let seeds = Arc::new(Mutex::new(seeds));

    let (sender, results) = mpsc::channel();
    let mut workers = Vec::new();
    for cpu in 0..ochre_os::thread::cpus() {
        let options = options.clone();
        let seeds = Arc::clone(&seeds);
        let sender = sender.clone();
        workers.push(std::thread::spawn(move || {
            platform::pin_to_cpu(Some(cpu));
            work(&options, &*seeds, &sender)
        }));
    }
    drop(sender);

    let mut totals = Totals::new(from);
    for (seed, report) in results {
        totals.add(seed, &report);
        let Some(failure) = report.failure else { continue };
        if options.keeps_going {
            println!("seed {seed}: {failure}");
            continue;
        }
        let planted = options.planted.map(|it| format!(" --plant {it}")).unwrap_or_default();
        let world = options.setting.option();
        println!("\n{}seed {seed}: {failure}", report.story);
        println!("See all of it with: cargo xtask simulate --seed {seed}{world}{planted} --full");
        break;
    }
    for worker in workers {
        worker.join().ok().context("a worker has panicked")??;
    }
    totals.print();
    Ok(totals.failures == 0)
}

/// The sums over all seeds so far.
struct Totals {
    from: u64,
    began: Instant,
    shown: Instant,
    seeds: BTreeMap<Topology, usize>,
    failures: usize,
    simulated_s: u64,
    /// The number of seeds that have reached each rare path.
    reached: BTreeMap<String, usize>,
}

impl Totals {
    fn new(from: u64) -> Self {
        let reached = RARE_PATHS.iter().map(|(name, _)| ((*name).to_owned(), 0)).collect();
        let began = Instant::now();
        Self {
            from,
            began,
            shown: began,
            seeds: BTreeMap::new(),
            failures: 0,
            simulated_s: 0,
            reached,
        }
    }

    fn add(&mut self, seed: u64, report: &Report) {
        *self.seeds.entry(Topology::of(seed)).or_default() += 1;
        self.failures += usize::from(report.failure.is_some());
        self.simulated_s += report.seconds;
        for name in &report.reached {
            *self.reached.entry(name.clone()).or_default() += 1;
        }
        if std::io::stderr().is_terminal() {
            eprint!("{}\r", self.progress());
        } else if self.shown.elapsed() > seconds(60) {
            self.shown = Instant::now();
            eprintln!("{}", self.progress());
        }
    }

    fn progress(&self) -> String {
        format!(
            "{} seeds from {}, {} failed: {} simulated minutes in {} s",
            self.seeds.values().sum::<usize>(),
            self.from,
            self.failures,
            self.simulated_s / 60,
            self.began.elapsed().as_secs(),
        )
    }

    fn print(&self) {
        println!("{} {:?}", self.progress(), self.seeds);
        if self.failures == 0 {
            println!("Seeds that have reached each rare path:");
            for (name, count) in &self.reached {
                println!("{count:8} {name}");
            }
        }
    }
}
