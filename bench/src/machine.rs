//! CPU times, memory usage and the machine's description, read from the kernel. Source: proc(5).

use anyhow::{Context, Result};
use ochre_twin::measure::TICK_NS;
pub(crate) use ochre_twin::measure::cpu_ns;
use std::fs;

/// Page size in bytes.
const PAGE_BYTES: u64 = 4096;

/// Resident bytes of a process.
pub(crate) fn rss_bytes(pid: u32) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages = text.split_whitespace().nth(1).context("statm has no second field")?;
    Ok(pages.parse::<u64>()? * PAGE_BYTES)
}

/// Resident bytes of a process, without its code and other mapped files.
pub(crate) fn anonymous_bytes(pid: u32) -> Result<u64> {
    Ok(field(pid, "status", "RssAnon:")? * 1024)
}

/// Bytes that a process has written to disks so far, including those still in the page cache.
pub(crate) fn written_bytes(pid: u32) -> Result<u64> {
    field(pid, "io", "write_bytes:")
}

/// Reads the number after `label` in a file of `/proc/PID`.
fn field(pid: u32, file: &str, label: &str) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    let number = line.and_then(|line| line.split_whitespace().next());
    Ok(number.with_context(|| format!("{file} has no {label}"))?.parse()?)
}

/// Nanoseconds that all CPUs have been busy so far.
pub(crate) fn busy_ns() -> Result<u64> {
    let text = fs::read_to_string("/proc/stat")?;
    let line = text.lines().next().context("/proc/stat is empty")?;
    let fields: Vec<u64> = line.split_whitespace().filter_map(|field| field.parse().ok()).collect();
    // user nice system idle iowait irq softirq
    let busy = [0, 1, 2, 5, 6].iter().filter_map(|at| fields.get(*at)).sum::<u64>();
    Ok(busy * TICK_NS)
}

/// The number and the model of the machine's CPUs.
pub(crate) fn description() -> Result<String> {
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let models: Vec<_> = cpus.lines().filter(|line| line.starts_with("model name")).collect();
    let model = models.first().and_then(|line| line.split_once(':')).map_or("?", |(_, m)| m.trim());
    Ok(format!("{} x {model}", models.len()))
}
