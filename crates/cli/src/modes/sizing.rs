//! `--sizing`: what more memory, the adaptive policy and compression would give a cache.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::doctor::each_server;
use super::{human, tables};
use crate::connection::Info;
use crate::options::Options;
use crate::say;

/// The longest wait for the server's sample of values.
const SAMPLE_WAIT: Duration = Duration::from_secs(10);

pub(super) fn run(options: &Options) -> Result<()> {
    each_server(options, |target| {
        let connection = &mut target.connect()?;
        let began = Instant::now();
        let mut info = connection.fields("INFO cache memory")?;
        while text(&info, "compression_status") == "sampling" && began.elapsed() < SAMPLE_WAIT {
            std::thread::sleep(Duration::from_millis(100));
            info = connection.fields("INFO cache memory")?;
        }

        match text(&info, "curve_status") {
            "ok" => print_curve(&info),
            "no-eviction" => {
                say!("No curve: it needs a primary with maxmemory and an eviction policy.");
            }
            "too-little-traffic" => {
                say!("No curve yet: too little traffic since it was first asked for.");
                say!(
                    "It needs 2,000 keys, and enough reads to warm up a copy of the cache. Ask again later."
                );
            }
            _ => bail!("This mode needs an Ochre server that is no sentinel."),
        }

        let mut lines = Vec::from_iter(raw_size(&info).into_iter().chain(savings(&info)));
        if lines.is_empty() {
            lines.push(why_no_savings(&info).to_owned());
        }
        say!("\n{}", lines.join("\n"));
        Ok(())
    })
}

fn text<'a>(info: &'a Info, name: &str) -> &'a str {
    info.get(name).map_or("", String::as_str)
}

fn number(info: &Info, name: &str) -> u64 {
    text(info, name).parse().unwrap_or(0)
}

fn print_curve(info: &Info) {
    let row = |percent: u32| {
        let parts = text(info, &format!("curve_{percent}"));
        let part =
            |name| parts.split(',').find_map(|it| it.strip_prefix(name)?.parse::<f64>().ok());
        let bytes = part("maxmemory=")? as u64;
        let size = if bytes.is_multiple_of(1 << 20) {
            format!("{}mb", bytes >> 20)
        } else {
            bytes.to_string()
        };

        Some([
            if percent == 100 { "now".to_owned() } else { format!("{percent} %") },
            format!("{:.1} %", 100.0 * part("hit_ratio=")?),
            format!("{:.1} %", 100.0 * part("adaptive_hit_ratio=")?),
            format!("maxmemory {size}"),
        ])
    };
    let rows = [25, 50, 100, 200, 400].into_iter().filter_map(row).collect();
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

/// A warning about the size of the compressed strings elsewhere. `info` has the section `cache`.
pub(super) fn raw_size(info: &Info) -> Option<String> {
    let [raw, stored] = ["compressed_raw_bytes", "compressed_bytes"].map(|name| number(info, name));
    (raw > stored).then(|| {
        format!(
            "Strings of {} are compressed to {}. Redis, or a replica without value-compression, needs {} more.",
            human(raw),
            human(stored),
            human(raw - stored)
        )
    })
}

/// The advice to switch compression on, if that would save memory.
pub(super) fn savings(info: &Info) -> Option<String> {
    let bytes = number(info, "compression_would_save");
    (bytes > 0).then(|| format!("To save about {}, set: value-compression yes", human(bytes)))
}

fn why_no_savings(info: &Info) -> &'static str {
    match text(info, "compression_status") {
        "on" => "Compression is on, but no string is compressed yet.",
        "sampling" => "The server is still sampling its strings. Try again in a minute.",
        "estimated" => "Compression would save nothing.",
        _ => "The server has too few strings of 96 bytes to 32 KB to estimate compression.",
    }
}
