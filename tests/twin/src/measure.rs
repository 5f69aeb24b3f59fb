//! CPU times from the kernel, and quantiles. The benchmarks use them too.
//!
//! Source: proc(5) and clock_getcpuclockid(3).

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// Nanoseconds of a tick of `/proc/stat` and `/proc/PID/stat`: USER_HZ is 100 on Linux.
pub const TICK_NS: u64 = 10_000_000;

/// Nanoseconds that a process has run so far, including its threads that have ended.
pub fn cpu_ns(pid: u32) -> Result<u64> {
    let time = clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?.now()?;
    Ok(Duration::from(time).as_nanos().try_into()?)
}

/// Nanoseconds that the finished children of a process have run.
pub(crate) fn children_ns_of(pid: u32) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The name in parentheses may hold blanks; cutime and cstime are fields 16 and 17.
    let rest = text.rsplit_once(')').context("stat has no name")?.1;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|f| f.parse::<u64>().ok()).unwrap_or(0);
    Ok((ticks(13) + ticks(14)) * TICK_NS)
}

/// A quantile by linear interpolation; 0 for an empty list.
pub fn quantile(values: &[f64], q: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let Some(last) = sorted.len().checked_sub(1) else { return 0.0 };
    let at = q * last as f64;
    let low = sorted[at.floor() as usize];
    let high = sorted[at.ceil() as usize];
    low + (high - low) * at.fract()
}
