//! The round trip of PING over time, and the pauses of the machine itself.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::connection::Connection;
use crate::options::{Mode, Options};
use crate::print::Format;
use crate::{interrupt, out, say};

/// The pause between two PINGs.
const PAUSE: Duration = Duration::from_millis(10);

fn ping(connection: &mut Connection) -> Result<Duration> {
    std::thread::sleep(PAUSE);
    let started = Instant::now();
    connection.ask_line("PING")?;
    Ok(started.elapsed())
}

fn interval(options: &Options, default_seconds: u64) -> Duration {
    if options.interval.is_zero() { Duration::from_secs(default_seconds) } else { options.interval }
}

/// `--latency` and `--latency-history`. Times are in milliseconds.
pub(super) fn summary(options: &Options) -> Result<()> {
    let format = options.style.format;
    let has_history = options.mode == Mode::LatencyHistory;
    let period = interval(options, if has_history { 15 } else { 1 });
    let mut connection = options.target.connect()?;

    loop {
        let started = Instant::now();
        let mut least = u128::MAX;
        let mut most = 0;
        let mut sum = 0.0;
        for count in 1u64.. {
            let time = ping(&mut connection)?;
            least = least.min(time.as_millis());
            most = most.max(time.as_millis());
            sum += time.as_secs_f64() * 1000.0;
            let average = sum / count as f64;
            let is_over = started.elapsed() > period;

            let line = match format {
                Format::Standard => format!(
                    "\x1b[0G\x1b[2Kmin: {least}, max: {most}, avg: {average:.2} ({count} samples)"
                ),
                Format::Raw => format!("{least} {most} {average:.2} {count}\n"),
                Format::Csv => format!("{least},{most},{average:.2},{count}\n"),
                _ => format!(
                    "{{\"min\": {least}, \"max\": {most}, \"avg\": {average:.2}, \"count\": {count}}}\n"
                ),
            };
            if format == Format::Standard || has_history || is_over {
                out::styled(&line);
            }

            if is_over && has_history {
                say!(" -- {:.2} seconds range", started.elapsed().as_secs_f64());
                break;
            } else if is_over && format != Format::Standard {
                return Ok(());
            }
        }
    }
}

/// The columns of the latency spectrum: each is a symbol followed by its upper bound in
/// microseconds.
const COLUMNS: &str = ".10 -125 *250 #500 11000 22000 33000 44000 55000 66000 77000 88000 99000 A10000 B20000 \
    C30000 D40000 E50000 F100000 G200000 H300000 I400000 J500000 K1000000 L2000000 M4000000 N8000000 \
    O16000000 P30000000 Q60000000";

/// Background colours of xterm, from no samples to all.
const COLORS: [u8; 19] =
    [0, 233, 234, 235, 237, 239, 241, 243, 245, 247, 144, 143, 142, 184, 226, 214, 208, 202, 196];
const GREYS: [u8; 13] = [0, 233, 234, 235, 237, 239, 241, 243, 245, 247, 249, 251, 253];

/// `--latency-dist`.
pub(super) fn spectrum(options: &Options) -> Result<()> {
    let columns = COLUMNS.split(' ').map(|column| (&column[..1], column[1..].parse().unwrap_or(0)));
    let columns = Vec::<(&str, u128)>::from_iter(columns.chain([("?", u128::MAX)]));
    let palette: &[u8] = if out::has_colors() { &COLORS } else { &GREYS };
    let mut connection = options.target.connect()?;

    for line in 0u64.. {
        if line % 20 == 0 {
            say!("Each column counts the replies up to its time:");
            say!(". - * #  0.01, 0.125, 0.25, 0.5 ms    1 to 9  1 to 9 ms    A to E  10 to 50 ms");
            say!(
                "F to J   0.1 to 0.5 s                 K to Q  1, 2, 4, 8, 16, 30, 60 s    ?  more"
            );
            let scale = palette.iter().map(|color| format!("\x1b[48;5;{color}m "));
            out::styled(&format!("From none to all: {}\x1b[0m\n", String::from_iter(scale)));
        }

        let started = Instant::now();
        let mut counts = vec![0usize; columns.len()];
        while started.elapsed() < interval(options, 1) {
            let time = ping(&mut connection)?.as_micros();
            counts[columns.partition_point(|(_, bound)| *bound < time)] += 1;
        }

        let total = counts.iter().sum::<usize>().max(1);
        let color = |count: usize| palette[(count * (palette.len() - 1)).div_ceil(total)];
        let cells = columns
            .iter()
            .zip(counts)
            .map(|((mark, _), count)| format!("\x1b[48;5;{}m{mark}", color(count)));
        out::styled(&format!("\x1b[38;5;0m{}\x1b[0m\n", String::from_iter(cells)));
    }
    Ok(())
}

/// `--intrinsic-latency`: the longest time that a tiny computation takes.
pub(super) fn intrinsic(time: Duration) {
    interrupt::catch();
    let started = Instant::now();
    let mut longest_us = 0;
    let mut runs = 0u64;
    let mut before = started;
    while runs == 0 || (before - started < time && !interrupt::is_pending()) {
        std::hint::black_box(
            (0..100u64).fold(runs, |hash, step| std::hint::black_box(hash.rotate_left(5) ^ step)),
        );
        let run_us = before.elapsed().as_micros();
        if run_us > longest_us {
            longest_us = run_us;
            say!("Max latency so far: {longest_us} microseconds.");
        }
        before = Instant::now();
        runs += 1;
    }
    let average_us = started.elapsed().as_secs_f64() * 1e6 / runs as f64;
    let average =
        format!("{average_us:.4} microseconds / {:.2} nanoseconds per run", average_us * 1000.0);
    say!("\n{runs} total runs (avg latency: {average}).");
    say!("Worst run took {:.0}x longer than the average latency.", longest_us as f64 / average_us);
}
