//! `--bigkeys`, `--memkeys` and `--hotkeys`.

use anyhow::{Result, bail};
use ochre_resp::parse::Value;

use super::keyspace::Walk;
use super::tables;
use crate::connection::{Connection, string};
use crate::options::{Mode, Options};
use crate::print::quote;
use crate::words::{Word, text};
use crate::{FLAVOR, Flavor, out, say, warn};

/// The data types in redis-cli's order, each with its length command and the unit of that length.
const TYPES: [(&str, &str, &str); 6] = [
    ("set", "SCARD", "members"),
    ("list", "LLEN", "items"),
    ("hash", "HLEN", "fields"),
    ("stream", "XLEN", "entries"),
    ("string", "STRLEN", "bytes"),
    ("zset", "ZCARD", "members"),
];

/// The Redis 8 types that Ochre can load, printed only if such keys exist. A type without a length
/// command lists TYPE instead.
const NEWER_TYPES: [(&str, &str, &str); 10] = [
    ("array", "ARCOUNT", "elements"),
    ("vectorset", "VCARD", "elements"),
    ("trietype0", "FT.SUGLEN", "suggestions"),
    ("ReJSON-RL", "TYPE", "?"),
    ("TSDB-TYPE", "TYPE", "?"),
    ("MBbloom--", "TYPE", "?"),
    ("MBbloomCF", "TYPE", "?"),
    ("CMSk-TYPE", "TYPE", "?"),
    ("TopK-TYPE", "TYPE", "?"),
    ("TDIS-TYPE", "TYPE", "?"),
];

/// The command for a type's length, and the unit; `None` for a type that Ochre cannot load.
pub(super) fn measure_of(kind: &str) -> Option<(&'static str, &'static str)> {
    let found = TYPES.iter().chain(&NEWER_TYPES).find(|(name, ..)| *name == kind);
    found.map(|(_, command, unit)| (*command, *unit))
}

/// The sum and the maximum of one measure over the keys of one type.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) count: u64,
    pub(super) sum: u64,
    pub(super) biggest: Option<(u64, Word)>,
}

impl Tally {
    /// Counts a key. Returns whether it is the biggest so far.
    pub(super) fn add(&mut self, key: &[u8], size: u64) -> bool {
        self.count += 1;
        self.sum = self.sum.saturating_add(size);
        let is_biggest = size > self.biggest.as_ref().map_or(0, |(most, _)| *most);
        if is_biggest {
            self.biggest = Some((size, key.to_vec()));
        }
        is_biggest
    }
}

/// A value for each type, in the order of printing.
pub(super) struct ByType<T>(pub(super) Vec<(String, T)>);

impl<T: Default> ByType<T> {
    pub(super) fn new() -> Self {
        ByType(TYPES.iter().map(|(name, ..)| ((*name).to_owned(), T::default())).collect())
    }

    pub(super) fn of(&mut self, kind: &str) -> &mut T {
        let index = self.0.iter().position(|(name, _)| name == kind).unwrap_or_else(|| {
            self.0.push((kind.to_owned(), T::default()));
            self.0.len() - 1
        });
        &mut self.0[index].1
    }
}

pub(super) fn unit_of(kind: &str) -> &'static str {
    measure_of(kind).map_or("?", |(_, unit)| unit)
}

/// Pairs keys with their types. Keys that are gone are left out.
pub(super) fn with_types(
    connection: &mut Connection,
    keys: Vec<Word>,
) -> Result<Vec<(Word, String)>> {
    let types = connection.pipeline(keys.iter().map(|key| [&b"TYPE"[..], key]))?;
    let mut typed = Vec::with_capacity(keys.len());
    for (key, kind) in keys.into_iter().zip(&types) {
        match kind.error() {
            // The key's slot is moving.
            Some(error) if error.starts_with(b"ASK") || error.starts_with(b"MOVED") => {}
            Some(error) => bail!("TYPE returned an error: {}", text(error)),
            None if kind.bytes() == Some(b"none") => {}
            None => typed.push((key, string(kind))),
        }
    }
    Ok(typed)
}

/// The keys' lengths; 0 for a type without a known length.
pub(super) fn lengths(connection: &mut Connection, keys: &[(Word, String)]) -> Result<Vec<u64>> {
    let command = |kind: &str| measure_of(kind).map_or("TYPE", |(command, _)| command);
    sizes(connection.pipeline(keys.iter().map(|(key, kind)| [command(kind).as_bytes(), key]))?)
}

/// The keys' memory in bytes.
pub(super) fn memory(
    connection: &mut Connection,
    keys: &[(Word, String)],
    samples: Option<u64>,
) -> Result<Vec<u64>> {
    let samples = samples.map(|count| count.to_string());
    let option =
        Vec::from_iter(samples.iter().flat_map(|count| [&b"SAMPLES"[..], count.as_bytes()]));
    sizes(connection.pipeline(
        keys.iter().map(|(key, _)| [&[&b"MEMORY"[..], b"USAGE", key], &*option].concat()),
    )?)
}

fn sizes(replies: Vec<Value>) -> Result<Vec<u64>> {
    // A key may have changed its type or its node. Any other error would hit all keys.
    let is_expected = |error: &&[u8]| {
        [&b"WRONGTYPE"[..], b"ASK", b"MOVED"].iter().any(|code| error.starts_with(code))
    };
    if let Some(error) = replies.iter().filter_map(Value::error).find(|error| !is_expected(error)) {
        bail!("Error: {}", text(error));
    }
    Ok(replies.iter().map(|reply| reply.integer().unwrap_or(0).unsigned_abs()).collect())
}

pub(super) fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

fn announce(what: &str) {
    say!("\n# Scanning the entire keyspace to find {what} keys as well as");
    say!("# average sizes per key type.  You can use -i 0.1 to sleep 0.1 sec");
    say!("# per 100 SCAN commands (not usually needed).\n");
}

pub(super) fn biggest(options: &Options) -> Result<()> {
    let mut walk = Walk::counted(options)?;
    let by_memory = options.mode == Mode::MemKeys;
    let mut types = ByType::<Tally>::new();
    let mut names = Tally::default();
    let total = walk.total;
    let unit = |kind: &str| if by_memory { "bytes" } else { unit_of(kind) };
    let shown = |key: &[u8]| quote(key, options.style.shows_text);

    announce("biggest");
    walk.run(|connection, keys, _| {
        let percent = 100.0 * ratio(names.count, total);
        let keys = with_types(connection, keys)?;
        let sizes = if by_memory {
            memory(connection, &keys, options.samples)
        } else {
            lengths(connection, &keys)
        };

        for ((key, kind), size) in keys.iter().zip(sizes?) {
            names.add(key, key.len() as u64);
            // A terminal has the progress bar instead.
            if types.of(kind).add(key, size) && !*out::IS_TERMINAL {
                say!(
                    "[{percent:05.2}%] Biggest {kind:<6} found so far {} with {size} {}",
                    shown(key),
                    unit(kind)
                );
            }
        }
        Ok(())
    })?;

    say!("\n-------- summary -------\n\nSampled {} keys in the keyspace!", names.count);
    say!(
        "Total key length in bytes is {} (avg len {:.2})\n",
        names.sum,
        ratio(names.sum, names.count)
    );

    for (kind, tally) in &types.0 {
        let Some((size, key)) = &tally.biggest else { continue };
        say!("Biggest {kind:>6} found {} has {size} {}", shown(key), unit(kind));
    }

    say!("");
    for (kind, Tally { count, sum, .. }) in &types.0 {
        let share = 100.0 * ratio(*count, names.count);
        let average = ratio(*sum, *count);
        say!(
            "{count} {kind}s with {sum} {} ({share:05.2}% of keys, avg size {average:.2})",
            unit(kind)
        );
    }
    Ok(())
}

/// Inserts an entry into a list of the `most` highest. Returns whether it is among them.
pub(super) fn rank<T>(
    list: &mut Vec<(u64, T)>,
    most: usize,
    score: u64,
    entry: impl FnOnce() -> T,
) -> bool {
    let place = list.partition_point(|(other, _)| *other >= score);
    if place < most {
        list.insert(place, (score, entry()));
        list.truncate(most);
    }
    place < most
}

pub(super) fn hottest(options: &Options) -> Result<()> {
    if *FLAVOR == Flavor::Ochre && tables::needs_tracking(&mut options.target.connect()?) {
        return tables::hot_keys(options);
    }

    let mut walk = Walk::counted(options)?;
    let mut hot = Vec::new();
    let mut sampled = 0;
    let total = walk.total;

    announce("hot");
    walk.run(|connection, keys, bar| {
        let percent = 100.0 * ratio(sampled, total);
        let counters =
            sizes(connection.pipeline(keys.iter().map(|key| [&b"OBJECT"[..], b"FREQ", key]))?)?;
        sampled += keys.len() as u64;
        for (key, counter) in keys.iter().zip(counters).filter(|(_, counter)| *counter > 0) {
            let shown = || quote(key, options.style.shows_text);
            if rank(&mut hot, options.top.unwrap_or(16), counter, shown) && bar.is_hidden() {
                say!("[{percent:05.2}%] Hot key {} found so far with counter {counter}", shown());
            }
        }
        Ok(())
    })?;

    say!("\n-------- summary -------\n\nSampled {sampled} keys in the keyspace!");
    for (counter, key) in &hot {
        say!("hot key found with counter: {counter}\tkeyname: {key}");
    }
    if hot.is_empty() && sampled > 0 && *out::IS_TERMINAL {
        warn!("No key was used recently.");
    }
    Ok(())
}
