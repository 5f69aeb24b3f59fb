//! `--keystats`: the biggest keys by memory and by length, and the distribution of sizes.

use anyhow::Result;
use hdrhistogram::Histogram;

use super::human;
use super::key_sizes::{ByType, Tally, lengths, memory, rank, ratio, unit_of, with_types};
use super::keyspace::Walk;
use crate::options::Options;
use crate::print::quote;
use crate::say;

/// Upper bounds of the classes of key names, in bytes.
const NAME_CLASSES: [u64; 7] = [1 << 5, 1 << 8, 1 << 16, 1 << 20, 1 << 24, 1 << 27, u64::MAX];

#[derive(Default)]
struct Sizes {
    memory: Tally,
    length: Tally,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let mut walk = Walk::counted(options)?;
    say!("\n# Scanning the entire keyspace to find the biggest keys and distribution information.");
    say!("# Use -i 0.1 to sleep 0.1 sec per 100 SCAN commands (not usually needed).");
    say!("# Use --cursor <n> to start the scan at the cursor <n> (usually after a Ctrl-C).");
    say!(
        "# Use --top <n> to display <n> top key sizes (default is 10).\n# Ctrl-C to stop the scan.\n"
    );

    let mut types = ByType::<Sizes>::new();
    let mut top = Vec::new();
    let most = options.top.unwrap_or(10);
    let mut sizes = Histogram::<u64>::new_with_bounds(1, 1 << 40, 3)?;
    let mut names: [Tally; NAME_CLASSES.len()] = Default::default();
    let shown = |key: &[u8]| quote(key, options.style.shows_text);

    walk.run(|connection, keys, _| {
        let keys = with_types(connection, keys)?;
        let measures = memory(connection, &keys, options.samples)?
            .into_iter()
            .zip(lengths(connection, &keys)?);
        for ((key, kind), (bytes, length)) in keys.iter().zip(measures) {
            types.of(kind).memory.add(key, bytes);
            types.of(kind).length.add(key, length);
            rank(&mut top, most, bytes, || (kind.clone(), shown(key)));
            sizes.saturating_record(bytes);
            names[NAME_CLASSES.partition_point(|bound| *bound < key.len() as u64)]
                .add(b"", key.len() as u64);
        }
        Ok(())
    })?;

    let count = sizes.len();
    let bytes = types.0.iter().map(|(_, it)| it.memory.sum).fold(0, u64::saturating_add);
    say!("{:6.2}% keys scanned", 100.0 * ratio(count, walk.total));
    say!("Keys sampled: {count}\nKeys size:    {}\n\n--- Top {most} key sizes ---", human(bytes));
    for (place, (bytes, (kind, key))) in (1..).zip(&top) {
        say!("{place:3} {:>8} {kind:<10} {key}", human(*bytes));
    }

    say!("\n--- Top size per type ---");
    for (kind, sizes) in &types.0 {
        let Some((bytes, key)) = &sizes.memory.biggest else { continue };
        say!("{kind:<10} {} is {}", shown(key), human(*bytes));
    }

    say!("\n--- Top length and cardinality per type ---");
    for (kind, sizes) in &types.0 {
        let Some((length, key)) = &sizes.length.biggest else { continue };
        say!("{kind:<10} {} has {}", shown(key), length_of(kind, *length));
    }

    if count > 0 {
        print_distributions(&sizes, &names);
        print_types(&types, count);
    }
    Ok(())
}

fn length_of(kind: &str, length: u64) -> String {
    if kind == "string" { human(length) } else { format!("{length} {}", unit_of(kind)) }
}

fn print_distributions(sizes: &Histogram<u64>, names: &[Tally]) {
    let count = sizes.len();
    let mut below = 0;
    say!("\nKey size Percentile Total keys\n-------- ---------- -----------");
    for step in sizes.iter_quantiles(1).filter(|step| step.count_since_last_iteration() > 0) {
        below += step.count_since_last_iteration();
        say!(
            "{:>8} {:9.4}% {below:11}",
            human(step.value_iterated_to()),
            100.0 * ratio(below, count)
        );
    }
    let [mean, deviation] = [sizes.mean(), sizes.stdev()].map(|bytes| human(bytes as u64));
    say!("Note: 0.01% size precision, Mean: {mean}, StdDeviation: {deviation}");
    say!("\nKey name length Percentile Total keys\n--------------- ---------- -----------");
    let longest =
        names.iter().filter_map(|class| Some(class.biggest.as_ref()?.0)).max().unwrap_or(0);
    below = 0;
    for (class, bound) in names.iter().zip(NAME_CLASSES).filter(|(class, _)| class.count > 0) {
        below += class.count;
        say!("{:>15} {:9.4}% {below:11}", human(bound.min(longest)), 100.0 * ratio(below, count));
    }
    let total: u64 = names.iter().map(|class| class.sum).sum();
    say!("Total key length is {} ({} avg)", human(total), human(total / count));
}

fn print_types(types: &ByType<Sizes>, all: u64) {
    say!("\nType        Total keys  Keys % Tot size Avg size  Total length/card Avg ln/card");
    say!("--------- ------------ ------- -------- -------- ------------------ -----------");
    for (kind, Sizes { memory, length }) in types.0.iter().filter(|(_, it)| it.memory.count > 0) {
        let count = memory.count;
        let share = 100.0 * ratio(memory.count, all);
        let average = if kind == "string" {
            human(length.sum / count)
        } else {
            format!("{:.2}", ratio(length.sum, count))
        };
        let total = human(memory.sum);
        let each = human(memory.sum / count);
        let lengths = length_of(kind, length.sum);
        say!("{kind:<10} {count:11} {share:6.2}% {total:>8} {each:>8} {lengths:>18} {average:>11}");
    }
}
