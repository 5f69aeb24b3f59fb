//! `--stat` and `--lru-test`, which print a line a second until they are interrupted.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ochre_base::rng::Rng;

use super::human;
use super::key_sizes::ratio;
use super::keyspace::primaries;
use crate::connection::Info;
use crate::options::Options;
use crate::target::Target;
use crate::words::text;
use crate::{say, warn};

const SECOND: Duration = Duration::from_secs(1);

/// Runs `--stat`. With `-c`, the numbers are sums over all primaries.
/// A server that restarts is waited for.
pub(super) fn run(options: &Options) -> Result<()> {
    let targets = if options.follows_redirects {
        primaries(&options.target)?
    } else {
        vec![options.target.clone()]
    };
    let mut connections = targets.iter().map(Target::connect).collect::<Result<Vec<_>>>()?;

    let mut requests = None;
    for line in 0u64.. {
        let mut infos = Vec::new();
        for (connection, target) in connections.iter_mut().zip(&targets) {
            match connection.fields("INFO") {
                Ok(info) => infos.push(info),
                Err(error) if line == 0 => return Err(error),
                Err(error) => match target.connect() {
                    Ok(new) => *connection = new,
                    Err(_) => warn!("{error:#}; reconnecting"),
                },
            }
        }

        if line % 20 == 0 {
            say!("------- data ------ --------------------- load -------------------- - child -");
            say!("keys       mem      clients blocked requests            connections          ");
        }
        if infos.len() == targets.len() {
            print_line(&infos, &mut requests);
        }
        std::thread::sleep(if options.interval.is_zero() { SECOND } else { options.interval });
    }
    Ok(())
}

fn print_line(infos: &[Info], last_requests: &mut Option<u64>) {
    let fields = || infos.iter().flatten();
    let total = |numbers: &mut dyn Iterator<Item = &str>| {
        numbers.filter_map(|number| number.parse().ok()).fold(0, u64::saturating_add)
    };
    let sum = |name: &str| {
        total(&mut fields().filter(|(field, _)| *field == name).map(|(_, value)| &**value))
    };

    let databases = fields().filter(|(name, _)| name.starts_with("db"));
    let keys = total(
        &mut databases.filter_map(|(_, value)| value.strip_prefix("keys=")?.split(',').next()),
    );
    let requests = sum("total_commands_processed");
    let new = requests.saturating_sub(last_requests.unwrap_or(requests));
    *last_requests = Some(requests);

    let children = [
        ("rdb_bgsave_in_progress", "SAVE"),
        ("aof_rewrite_in_progress", "AOF"),
        ("loading", "LOAD"),
    ];
    let children =
        Vec::from_iter(children.iter().filter(|(field, _)| sum(field) > 0).map(|(_, name)| *name));

    let memory = human(sum("used_memory"));
    let clients = sum("connected_clients");
    let blocked = sum("blocked_clients");
    let requests = format!("{requests} (+{new})");
    let connections = sum("total_connections_received");
    say!(
        "{keys:<11}{memory:<8} {clients:<8}{blocked:<8}{requests:<19} {connections:<12}{}",
        children.join("+")
    );
}

/// Runs `--lru-test`. A fifth of the keys gets about four fifths of the requests.
pub(super) fn lru_test(options: &Options, keys: u64) -> Result<()> {
    const BATCH: usize = 250;
    ensure!(keys > 0, "--lru-test needs at least one key");

    let mut connection = options.target.connect()?;
    let mut rng = Rng::new(std::process::id().into());
    let mut key =
        || format!("lru:{}", 1 + (keys as f64 * (1.0 - rng.unit_f64().powf(1.0 / 7.2))) as u64);

    loop {
        let started = Instant::now();
        let mut hits = 0;
        let mut gets = 0;
        while started.elapsed() < SECOND {
            let mut replies =
                connection.pipeline((0..BATCH).map(|_| ["SET".into(), key(), "value".into()]))?;
            let reads = connection.pipeline((0..BATCH).map(|_| ["GET".into(), key()]))?;
            hits += reads.iter().filter(|reply| reply.bytes().is_some()).count() as u64;
            gets += BATCH as u64;
            replies.extend(reads);
            if let Some(error) = replies.iter().find_map(|reply| reply.error()) {
                anyhow::bail!("Error: {}", text(error));
            }
        }

        let misses = gets - hits;
        let share = 100.0 * ratio(hits, gets);
        say!(
            "{gets} Gets/sec | Hits: {hits} ({share:.2}%) | Misses: {misses} ({:.2}%)",
            100.0 - share
        );
    }
}
