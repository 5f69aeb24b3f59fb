//! Finds the jobs that Ochre survives worse than Redis 8.8 does, at the limit of a container.
//!
//! A seed chooses a `job` from independent dimensions, so no job is written for a known fault. The
//! job runs on Redis and then on Ochre, with each server in a real control group, and the
//! `verdict` compares the two. With an odd seed, Ochre is a full group of three of which one node fails.
//! `--from` and `--count` select the seeds. The run needs root.
//!
//! A seed fixes the requests, but not the schedule. So if Ochre fails, Redis runs the job again, and
//! whatever happens to Redis in any of its runs is allowed to Ochre. Ochre gets no second try.
//! But Ochre may never be killed, or store half a transaction, even in a job that kills Redis.
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "the test runs real processes in real time")]

mod clients;
mod group;
mod job;
mod link;
pub mod measure;
mod node;
mod replies;
mod report;
mod run;
mod shapes;
mod tape;
mod tls;
mod verdict;

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use ochre_testkit::{ControlGroup, Program};

use job::Job;
use node::Side;
use run::Input;
use tape::Corpus;
pub use tls::Certificate;
use verdict::Comparison;

const MB: u64 = 1 << 20;

/// The most seeds that are searched for the words of `--only`.
const SEEDS_SEARCHED: usize = 1_000_000;
/// The most runs of one job on Redis.
const REDIS_RUNS_MAX: usize = 2;

/// The seeds of a run.
#[derive(Debug)]
pub struct Seeds {
    /// The seed at which the search for jobs begins.
    pub first: u64,
    /// The number of jobs.
    pub count: usize,
    /// Words that the description of each job must have, such as `compression`.
    pub words: Vec<String>,
}

/// Runs the seeds, and prints their distribution. Fails if a seed fails, or if too few of them count.
pub fn run(ochre: &Program, seeds: &Seeds) -> Result<()> {
    let redis = Program::Redis("redis88").find().context("no Redis 8.8: cargo xtask install")?;
    let redis = Program::At(redis);
    ControlGroup::try_new(64 * MB).context("cannot make a control group, which needs root")?;
    allow_many_files()?;

    let corpus = Corpus::new()?;
    let certificate = Certificate::new()?;
    let mut comparisons = Vec::new();
    let is_wanted = |job: &Job| seeds.words.iter().all(|word| job.to_string().contains(word));
    let jobs = (seeds.first..).take(SEEDS_SEARCHED).map(Job::of_seed).filter(is_wanted);
    for job in jobs.take(seeds.count) {
        let seed = job.seed;
        println!("{job}");
        let input = Input::new(&job, &corpus, &certificate);
        let comparison = compare(&input, Side::Ochre(ochre), Side::Redis(&redis))
            .with_context(|| format!("cannot run seed {seed}"))?;
        report::print(comparison.as_ref());
        comparisons.extend(comparison);
    }

    report::print_distribution(&comparisons);
    let failed = Vec::from_iter(comparisons.iter().filter(|it| !it.failures().is_empty()));
    for comparison in &failed {
        println!("FAILED {}: {}", comparison.job, comparison.failures_as_text());
    }
    ensure!(
        failed.is_empty(),
        "{} seeds failed; `ochre-twin --from SEED --count 1` runs one",
        failed.len()
    );
    ensure!(
        verdict::enough_seeds_count(comparisons.len(), seeds.count),
        "Redis was killed in more than a fifth of the seeds"
    );
    Ok(())
}

/// Runs jobs on Ochre alone, and without control groups.
pub fn train(ochre: &Program, seeds: std::ops::Range<u64>) -> Result<()> {
    allow_many_files()?;
    let corpus = Corpus::new()?;
    let certificate = Certificate::new()?;

    for job in seeds.map(Job::of_seed) {
        println!("seed {}", job.seed);
        let input = Input::new(&job, &corpus, &certificate).without_groups();
        ensure!(!run::run(&input, Side::Ochre(ochre))?.has_died(), "it has died in {job}");
    }
    Ok(())
}

fn allow_many_files() -> Result<()> {
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?)
}

/// Runs one job on both servers. Returns `None` if only Ochre survives it.
fn compare(input: &Input<'_>, ochre: Side<'_>, redis: Side<'_>) -> Result<Option<Comparison>> {
    let of_redis = run::run(input, redis)?;
    let of_ochre = run::run(input, ochre)?;
    let mut comparison = Comparison { job: input.job.clone(), ochre: of_ochre, redis: of_redis };

    for _ in 1..REDIS_RUNS_MAX {
        if comparison.failures().is_empty() || comparison.redis.has_died() {
            break;
        }
        comparison.redis.allow(run::run(input, redis)?);
    }
    let is_fault = comparison.ochre.has_died() || comparison.ochre.is_torn;
    Ok((is_fault || !comparison.redis.has_died()).then_some(comparison))
}
