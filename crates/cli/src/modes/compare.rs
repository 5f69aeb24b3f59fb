//! `--compare`: two live servers or clusters, key by key, in all databases.
//!
//! Every key of the first side is read on both sides. Then the second side is scanned for keys that
//! the first lacks. Keys that differ are read again after growing pauses, because one side may be a
//! replica that lags. A key is equal if any look finds it so. It is different if neither side has
//! changed between the last two looks, or if one side lacks it in all looks. Otherwise it is reported
//! as changing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use indicatif::ProgressBar;
use ochre_base::slot::slot_of;

use super::contents::{self, Contents};
use super::keyspace::{is_cluster, primaries};
use crate::connection::{Connection, Shard, shards};
use crate::options::Options;
use crate::print::quote;
use crate::target::Target;
use crate::words::Word;
use crate::{Incomplete, Reported, out, say, warn};

/// The pauses before each recheck of keys that differ, in milliseconds.
const PAUSES_MS: [u64; 5] = [50, 150, 300, 500, 1000];

/// Expiries that are closer than this are equal, in milliseconds. The servers' clocks may differ.
const TOLERANCE_MS: i64 = 1000;

/// Number of differing keys to collect before they are rechecked.
const SUSPECTS_MAX: usize = 10_000;

/// Maximum number of differences printed without `--verbose`.
const LINES_MAX: u64 = 100;

/// One database of a server or cluster.
struct Side {
    target: Target,
    /// The cluster's shards; empty for a single server.
    shards: Vec<Shard>,
    connections: BTreeMap<String, Connection>,
    /// Whether the database has no keys here. It is then not queried, because it may not exist.
    is_empty: bool,
}

fn connect(target: &Target) -> Result<Connection> {
    let mut connection = target.connect()?;
    // Reading must not make keys look used. An older server lacks this.
    connection.call(&["CLIENT", "NO-TOUCH", "ON"])?;
    Ok(connection)
}

impl Side {
    fn new(target: &Target, db: i64, sizes: &BTreeMap<i64, u64>) -> Result<Side> {
        let mut target = target.clone();
        let is_empty = db != 0 && !sizes.contains_key(&db);
        target.db = if is_empty { 0 } else { db };
        let mut side = Side { target, shards: Vec::new(), connections: BTreeMap::new(), is_empty };
        side.locate()?;
        Ok(side)
    }

    fn locate(&mut self) -> Result<()> {
        let mut connection = self.target.connect()?;
        if is_cluster(&mut connection)? {
            self.shards = shards(&mut connection, &self.target)?;
            self.shards.sort_by_key(|(slots, _)| *slots.start());
        }
        Ok(())
    }

    /// Asks each key's node. `absent` is the answer of a side that lacks the database.
    fn ask<T: Clone>(
        &mut self,
        keys: &[Word],
        absent: T,
        ask: impl Fn(&mut Connection, &[&[u8]]) -> Result<Vec<T>>,
    ) -> Result<Vec<T>> {
        let mut answers = vec![absent; keys.len()];
        if self.is_empty {
            return Ok(answers);
        }

        let mut by_shard: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (index, key) in keys.iter().enumerate() {
            let shard = self.shards.partition_point(|(slots, _)| *slots.end() < slot_of(key));
            by_shard.entry(shard).or_default().push(index);
        }

        for (shard, indexes) in by_shard {
            let node = self.shards.get(shard).map_or(&self.target, |(_, nodes)| &nodes[0]);
            let connection = match self.connections.remove(&node.address()) {
                Some(open) => open,
                None => connect(node)?,
            };
            let connection = self.connections.entry(node.address()).or_insert(connection);

            let names = Vec::from_iter(indexes.iter().map(|index| &*keys[*index]));
            let replies =
                ask(connection, &names).with_context(|| format!("On {}", node.address()))?;
            for (index, reply) in indexes.into_iter().zip(replies) {
                answers[index] = reply;
            }
        }
        Ok(answers)
    }

    fn read(&mut self, keys: &[Word], start: Instant) -> Result<Vec<Option<Contents>>> {
        let absent =
            Some(Contents { kind: "none".into(), value: 0, floats: Vec::new(), expiry: None });
        self.ask(keys, absent, |connection, keys| contents::read(connection, keys, start))
    }

    /// Whether each key certainly exists.
    fn has(&mut self, keys: &[Word]) -> Result<Vec<bool>> {
        self.ask(keys, false, |connection, keys| {
            let replies = connection.pipeline(keys.iter().map(|key| [&b"EXISTS"[..], key]))?;
            Ok(replies.iter().map(|reply| reply.integer() == Some(1)).collect())
        })
    }
}

/// The contents of a key on both sides.
type Sample = (Option<Contents>, Option<Contents>);

/// The first difference between two readings of a key.
fn difference(first: &Contents, second: &Contents) -> Option<String> {
    let same_expiry = match (first.expiry, second.expiry) {
        // Each expiry is an interval. They count as equal if they overlap.
        (Some((first_min, first_max)), Some((second_min, second_max))) => {
            first_min <= second_max.saturating_add(TOLERANCE_MS)
                && second_min <= first_max.saturating_add(TOLERANCE_MS)
        }
        (a, b) => a == b,
    };
    match (&*first.kind, &*second.kind) {
        ("none", "none") => None,
        ("none", _) => Some("only on the second".into()),
        (_, "none") => Some("only on the first".into()),
        (a, b) if a != b => Some(format!("a {a} on the first, a {b} on the second")),
        (kind, _) if !first.has_value_of(second) => {
            Some(format!("the values of the {kind} differ"))
        }
        _ if !same_expiry => Some("the times to live differ".into()),
        _ => None,
    }
}

fn is_same(first: &Option<Contents>, second: &Option<Contents>) -> bool {
    matches!((first, second), (Some(first), Some(second)) if difference(first, second).is_none())
}

/// Whether the types differ, as they do when one side lacks the key. A key that expires before
/// `until_ms` may be gone on one side only, and does not count.
fn is_apart(sample: &Sample, until_ms: i64) -> bool {
    let lasts = |it: &Contents| it.expiry.is_none_or(|(at, _)| at > until_ms);
    matches!(sample, (Some(a), Some(b)) if a.kind != b.kind && lasts(a) && lasts(b))
}

/// A key that has differed in every comparison so far.
struct Suspect {
    key: Word,
    last: Sample,
    /// Whether the last two reads of the key gave the same contents.
    is_unchanged: bool,
    is_always_apart: bool,
}

#[derive(Default)]
struct Counts {
    equal: u64,
    different: u64,
    changing: u64,
    opaque: u64,
}

struct Comparison<'a> {
    options: &'a Options,
    sides: [Side; 2],
    db: i64,
    start: Instant,
    suspects: BTreeSet<Word>,
    counts: &'a mut Counts,
    bar: &'a ProgressBar,
}

impl Comparison<'_> {
    fn sample(&mut self, keys: &[Word]) -> Result<Vec<Sample>> {
        let first = self.sides[0].read(keys, self.start)?;
        Ok(first.into_iter().zip(self.sides[1].read(keys, self.start)?).collect())
    }

    /// Scans the keys of one server or cluster. On the second side, only keys that the first side
    /// lacks count.
    fn scan(&mut self, side: usize) -> Result<()> {
        if self.sides[side].is_empty {
            return Ok(());
        }

        for node in primaries(&self.sides[side].target)? {
            let mut connection = connect(&node)?;
            let mut cursor = 0;
            loop {
                let (next, mut keys) = connection.scan(
                    cursor,
                    self.options.pattern.as_deref(),
                    self.options.count.unwrap_or(1000),
                )?;
                cursor = next;
                self.bar.inc(keys.len() as u64);

                if side == 1 {
                    let mut on_first = self.sides[0].has(&keys)?.into_iter();
                    keys.retain(|_| on_first.next() == Some(false));
                }
                for (sample, key) in self.sample(&keys)?.iter().zip(keys) {
                    if is_same(&sample.0, &sample.1) {
                        self.counts.equal += 1;
                    } else {
                        self.suspects.insert(key);
                    }
                }

                if self.suspects.len() >= SUSPECTS_MAX {
                    self.recheck()?;
                }
                std::thread::sleep(self.options.interval);
                if cursor == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Compares the differing keys again, and reports those that still differ.
    fn recheck(&mut self) -> Result<()> {
        let mut open = Vec::from_iter(std::mem::take(&mut self.suspects).into_iter().map(|key| {
            Suspect { key, last: (None, None), is_unchanged: false, is_always_apart: true }
        }));

        for pause_ms in PAUSES_MS {
            if open.is_empty() {
                break;
            }
            std::thread::sleep(Duration::from_millis(pause_ms));
            // Slots may have moved since the last look.
            self.sides.iter_mut().try_for_each(Side::locate)?;

            let samples = self.sample(&Vec::from_iter(open.iter().map(|it| it.key.clone())))?;
            let soon_ms = self.start.elapsed().as_millis() as i64 + TOLERANCE_MS;
            for (it, sample) in open.iter_mut().zip(samples) {
                it.is_unchanged = is_same(&it.last.0, &sample.0) && is_same(&it.last.1, &sample.1);
                it.is_always_apart &= is_apart(&sample, soon_ms);
                it.last = sample;
            }
            self.counts.equal +=
                open.extract_if(.., |it| is_same(&it.last.0, &it.last.1)).count() as u64;
        }

        for suspect in open {
            self.report(suspect);
        }
        Ok(())
    }

    /// Counts and prints a key that has differed in every comparison.
    fn report(&mut self, suspect: Suspect) {
        let Suspect { key, last: sample, is_unchanged, is_always_apart } = suspect;
        let (count, finding) = match sample {
            (Some(a), Some(b))
                if is_unchanged && a.is_opaque() && a.kind == b.kind && a.value != b.value =>
            {
                (
                    &mut self.counts.opaque,
                    format!("not compared: the dumps of the {} differ", a.kind),
                )
            }
            (Some(a), Some(b)) if is_unchanged || is_always_apart => {
                (&mut self.counts.different, difference(&a, &b).unwrap_or_default())
            }
            (Some(_), Some(_)) => {
                (&mut self.counts.changing, "not compared: it keeps changing".into())
            }
            _ => (&mut self.counts.changing, "not compared: it is moving to another node".into()),
        };

        *count += 1;
        if *count <= LINES_MAX || self.options.is_verbose {
            self.bar.suspend(|| {
                say!("db {} {}: {finding}", self.db, quote(&key, self.options.style.shows_text));
            });
        }
    }
}

/// The numbers of keys by database, over all primaries.
fn sizes(target: &Target) -> Result<BTreeMap<i64, u64>> {
    let mut sizes = BTreeMap::new();
    for node in primaries(target)? {
        for (db, keys) in node.connect()?.databases()? {
            sizes
                .entry(db)
                .and_modify(|sum: &mut u64| *sum = sum.saturating_add(keys))
                .or_insert(keys);
        }
    }
    Ok(sizes)
}

pub(super) fn run(options: &Options, other: &str) -> Result<()> {
    let mut targets = [options.target.clone(), options.target.at_address(other)?];
    for target in &mut targets {
        target.db = 0;
        target.resp3 = false;
    }
    let sizes = [sizes(&targets[0])?, sizes(&targets[1])?];

    say!(
        "Comparing {} (the first) with {} (the second)",
        targets[0].address(),
        targets[1].address()
    );
    let run_id =
        |target: &Target| target.connect().ok()?.fields("INFO server").ok()?.remove("run_id");
    if run_id(&targets[0]).is_some_and(|id| Some(id) == run_id(&targets[1])) {
        warn!("Warning: both addresses lead to the same server.");
    }

    let bar = out::progress(
        sizes.iter().flatten().map(|(_, keys)| *keys).fold(0, u64::saturating_add),
        "keys",
    );
    let mut counts = Counts::default();
    for db in BTreeSet::from_iter(sizes.iter().flatten().map(|(db, _)| *db)) {
        let sides =
            [Side::new(&targets[0], db, &sizes[0])?, Side::new(&targets[1], db, &sizes[1])?];
        let start = Instant::now();
        let suspects = BTreeSet::new();
        let mut comparison =
            Comparison { options, sides, db, start, suspects, counts: &mut counts, bar: &bar };
        comparison.scan(0)?;
        comparison.scan(1)?;
        comparison.recheck()?;
    }
    drop(bar);

    let Counts { equal, different, changing, opaque } = counts;
    say!(
        "{equal} keys are equal, {different} differ, {changing} keep changing, {opaque} cannot be compared."
    );
    if different.max(changing).max(opaque) > LINES_MAX && !options.is_verbose {
        say!("Only the first {LINES_MAX} of each kind are listed. --verbose lists all.");
    }
    match (different, changing + opaque) {
        (0, 0) => Ok(()),
        (0, _) => Err(Incomplete.into()),
        _ => Err(Reported.into()),
    }
}
