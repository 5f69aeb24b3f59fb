//! One run of the benchmark client against one server, measured from both sides.

use crate::machine;
use crate::workload::Workload;
use anyhow::{Context, Result, bail};
use ochre_testkit::Server;
use std::path::Path;
use std::process::{Command, Stdio};

/// Number of benchmark client connections.
const CLIENTS: &str = "50";

/// A run that takes so many seconds is long enough to estimate the rate.
const CALIBRATION_S: f64 = 0.2;

/// The pipelining and CPU placement of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Regime {
    pub(crate) name: &'static str,
    /// Requests in flight on each connection.
    pub(crate) pipeline: u32,
    /// CPUs of the client.
    pub(crate) client_cpus: &'static str,
}

/// The result of one run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    /// Requests per second, as reported by the client.
    pub(crate) rps: f64,
    /// Server CPU time per request, in microseconds.
    pub(crate) cpu_us: f64,
}

/// The server under test and its benchmark client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    /// The benchmark client.
    pub(crate) client: &'a Path,
    pub(crate) server: &'a Server,
    /// The port that the client talks to.
    pub(crate) port: u16,
    /// Extra arguments for the client.
    pub(crate) words: &'a [String],
}

impl<'a> Target<'a> {
    /// Targets a server's plaintext port.
    pub(crate) fn plain(client: &'a Path, server: &'a Server) -> Self {
        Self { client, server, port: server.port(), words: &[] }
    }
}

/// Runs `requests` requests on a server's plaintext port.
pub(crate) fn run(
    client: &Path,
    server: &Server,
    workload: &Workload,
    regime: &Regime,
    requests: u64,
) -> Result<Run> {
    run_at(&Target::plain(client, server), workload, regime, requests)
}

/// Runs `requests` requests.
pub(crate) fn run_at(
    target: &Target<'_>,
    workload: &Workload,
    regime: &Regime,
    requests: u64,
) -> Result<Run> {
    let Target { client, server, port, words } = *target;
    for command in workload.first {
        server.client().cmd(command);
    }
    let cpu = machine::cpu_ns(server.pid())?;
    let output = Command::new("taskset")
        .args(["-c", regime.client_cpus])
        .arg(client)
        .args(["-p", &port.to_string(), "-c", CLIENTS, "--csv"])
        .args(words)
        .args(["-n", &requests.to_string(), "-P", &regime.pipeline.to_string()])
        .args(workload.args)
        .stdin(Stdio::null())
        .output()
        .context("cannot run the benchmark client behind taskset")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() || text.contains("ERR") {
        bail!("{}: {text}{}", workload.name, String::from_utf8_lossy(&output.stderr));
    }
    let cpu = machine::cpu_ns(server.pid())? - cpu;
    Ok(Run {
        rps: requests_per_second(&text).with_context(|| format!("no rate in {text:?}"))?,
        cpu_us: cpu as f64 / 1000.0 / requests as f64,
    })
}

/// Estimates the requests that a server's plain port serves in the given time.
pub(crate) fn requests_for(
    client: &Path,
    server: &Server,
    workload: &Workload,
    regime: &Regime,
    seconds: f64,
) -> Result<u64> {
    requests_for_at(&Target::plain(client, server), workload, regime, seconds)
}

/// Estimates the requests served in the given time.
pub(crate) fn requests_for_at(
    target: &Target<'_>,
    workload: &Workload,
    regime: &Regime,
    seconds: f64,
) -> Result<u64> {
    let mut requests = 16 * u64::from(regime.pipeline);
    loop {
        let rps = run_at(target, workload, regime, requests)?.rps;
        if requests as f64 >= rps * CALIBRATION_S {
            return Ok(requests.max((rps * seconds) as u64));
        }
        requests *= 4;
    }
}

/// Parses the request rate from the client's last CSV line. Columns are counted from the right,
/// because the command may contain commas and line breaks.
fn requests_per_second(text: &str) -> Option<f64> {
    let columns = text.lines().find(|line| line.starts_with('"'))?.split("\",\"").count();
    let row: Vec<&str> = text.lines().rfind(|line| line.ends_with('"'))?.split("\",\"").collect();
    row.get((row.len() + 1).checked_sub(columns)?)?.trim_matches('"').parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_found_behind_any_name() {
        let head = "\"test\",\"rps\",\"avg\"\n";
        assert_eq!(requests_per_second(&format!("{head}\"GET\",\"123.5\",\"0.1\"\n")), Some(123.5));
        let odd = format!("{head}\"MGET a \",\" b\",\"7.25\",\"0.1\"\n");
        assert_eq!(requests_per_second(&odd), Some(7.25));
        assert_eq!(requests_per_second("nothing"), None);
    }
}
