//! `--sizing`: what more memory, the adaptive policy, compression and a disk would give a cache.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::json;

use super::disk_sizing::Estimate;
use super::doctor::each_server;
use super::keyspace::primaries;
use super::{human, tables};
use crate::connection::Info;
use crate::options::Options;
use crate::print::Format;
use crate::say;
use crate::target::Target;

/// The longest wait for the server's sample of values.
const SAMPLE_WAIT: Duration = Duration::from_secs(10);

/// The prediction for one size.
struct Point {
    percent: u32,
    maxmemory: u64,
    hit_ratio: f64,
    adaptive_hit_ratio: f64,
}

pub(super) fn run(options: &Options) -> Result<()> {
    if !matches!(options.style.format, Format::Json | Format::QuotedJson) {
        return each_server(options, |target| {
            ask(target).map(|(info, disk)| print_advice(&info, disk))
        });
    }

    let targets = if options.follows_redirects {
        primaries(&options.target)?
    } else {
        vec![options.target.clone()]
    };
    targets
        .iter()
        .try_for_each(|target| ask(target).map(|(info, disk)| print_json(target, &info, disk)))
}

/// Returns the sections `cache` and `memory`, once the server has sampled its values, and the gain of a disk.
fn ask(target: &Target) -> Result<(Info, Option<Estimate>)> {
    let connection = &mut target.connect()?;
    let began = Instant::now();
    let mut info = connection.fields("INFO cache memory")?;
    while text(&info, "compression_status") == "sampling" && began.elapsed() < SAMPLE_WAIT {
        std::thread::sleep(Duration::from_millis(100));
        info = connection.fields("INFO cache memory")?;
    }

    if !info.contains_key("curve_status") {
        bail!("This mode needs an Ochre server that is no sentinel.");
    }

    let maxmemory = number(&info, "maxmemory");
    let may_gain = maxmemory > 0 && text(&connection.fields("INFO cold")?, "cold_status") == "off";
    Ok((info, if may_gain { Estimate::of(connection, maxmemory)? } else { None }))
}

fn print_advice(info: &Info, disk: Option<Estimate>) {
    match text(info, "curve_status") {
        "ok" => print_curve(info),
        "no-eviction" => {
            say!("No curve: it needs a primary with maxmemory and an eviction policy.");
        }
        "too-few-keys" => {
            say!(
                "No curve: the cache holds too few keys. It needs 100 large ones, or 800 small ones."
            );
        }
        _ => {
            say!(
                "No curve yet: too little traffic since it was first asked for, or since a setting changed."
            );
            say!("It needs enough reads to warm up a copy of the cache. Ask again later.");
        }
    }

    let mut lines = Vec::from_iter(raw_size(info).into_iter().chain(savings(info)));
    if lines.is_empty() {
        lines.push(why_no_savings(info).to_owned());
    }
    lines.extend(disk.as_ref().map(Estimate::advice));
    say!("\n{}", lines.join("\n"));
}

/// Prints one object on one line. Its members have the names of the fields of INFO.
fn print_json(target: &Target, info: &Info, disk: Option<Estimate>) {
    let curve = points(info).map(|Point { percent, maxmemory, hit_ratio, adaptive_hit_ratio }| {
        json!({
            "percent": percent,
            "maxmemory": maxmemory,
            "hit_ratio": hit_ratio,
            "adaptive_hit_ratio": adaptive_hit_ratio,
        })
    });
    let mut object = json!({ "server": target.address(), "curve": Vec::from_iter(curve) });

    let is_wanted = |name: &str| name.starts_with("compress") || name == "curve_status";
    for (name, value) in info.iter().filter(|(name, _)| is_wanted(name)) {
        object[name] = serde_json::from_str(value).unwrap_or_else(|_| json!(value));
    }
    if info.contains_key("compression_would_hit") {
        object["compression_would_hit_is_lower_bound"] = json!(is_lower_bound(info));
    }
    if let Some(Estimate { data, maxdisk, .. }) = disk {
        object["disk"] = json!({ "would_hold": data, "maxdisk": maxdisk });
    }
    say!("{object}");
}

fn text<'a>(info: &'a Info, name: &str) -> &'a str {
    info.get(name).map_or("", String::as_str)
}

fn number(info: &Info, name: &str) -> u64 {
    text(info, name).parse().unwrap_or(0)
}

fn points(info: &Info) -> impl Iterator<Item = Point> {
    [25, 50, 100, 200, 400].into_iter().filter_map(|percent| {
        let parts = text(info, &format!("curve_{percent}"));
        let part =
            |name| parts.split(',').find_map(|it| it.strip_prefix(name)?.parse::<f64>().ok());
        Some(Point {
            percent,
            maxmemory: part("maxmemory=")? as u64,
            hit_ratio: part("hit_ratio=")?,
            adaptive_hit_ratio: part("adaptive_hit_ratio=")?,
        })
    })
}

fn print_curve(info: &Info) {
    let row = |Point { percent, maxmemory, hit_ratio, adaptive_hit_ratio }| {
        let size = if maxmemory.is_multiple_of(1 << 20) {
            format!("{}mb", maxmemory >> 20)
        } else {
            maxmemory.to_string()
        };
        [
            if percent == 100 { "now".to_owned() } else { format!("{percent} %") },
            format!("{:.1} %", 100.0 * hit_ratio),
            format!("{:.1} %", 100.0 * adaptive_hit_ratio),
            format!("maxmemory {size}"),
        ]
    };
    let rows = points(info).map(row).collect();
    tables::print(["memory", "hits", "adaptive", "directive"], rows);
    if text(info, "curve_400").is_empty() {
        say!("Larger sizes have had too little traffic. Ask again later.");
    }

    let policy = text(info, "maxmemory_policy");
    let keys = if policy.starts_with("volatile") { "volatile" } else { "allkeys" };
    if !policy.ends_with("adaptive") {
        say!("For the hits under \"adaptive\", set: maxmemory-policy {keys}-adaptive");
    }
}

/// A warning about the size of the compressed values elsewhere. `info` has the section `cache`.
pub(super) fn raw_size(info: &Info) -> Option<String> {
    let [raw, stored] = ["compressed_raw_bytes", "compressed_bytes"].map(|name| number(info, name));
    (raw > stored).then(|| {
        format!(
            "Values of {} are compressed to {}. Redis, or a replica without value-compression, needs {} more.",
            human(raw),
            human(stored),
            human(raw - stored)
        )
    })
}

/// The advice to switch compression on, if that would save memory. For a cache it also names the hits.
pub(super) fn savings(info: &Info) -> Option<String> {
    let bytes = Some(number(info, "compression_would_save")).filter(|it| *it > 0)?;
    let advice = format!("To save about {}, set: value-compression yes", human(bytes));
    let Ok(hit_ratio) = text(info, "compression_would_hit").parse::<f64>() else {
        return Some(advice);
    };

    let maxmemory = number(info, "compression_would_hold");
    Some(format!(
        "{advice}\nWith the present maxmemory and policy, the cache would then act like one of {}, and hit {} {:.1} % of the reads.",
        human(maxmemory),
        if is_lower_bound(info) { "at least" } else { "about" },
        100.0 * hit_ratio
    ))
}

/// Whether compression would take the cache beyond the curve, so that it would hit more than predicted.
fn is_lower_bound(info: &Info) -> bool {
    points(info).all(|it| it.maxmemory < number(info, "compression_would_hold"))
}

fn why_no_savings(info: &Info) -> &'static str {
    match text(info, "compression_status") {
        "on" => "Compression is on, but no value is compressed now.",
        "sampling" => "The server is still sampling its values. Try again in a minute.",
        "estimated" => "Compression would save nothing.",
        _ => {
            "The server has too few strings and hashes of 96 bytes or more to estimate compression."
        }
    }
}
