//! Prints a report in Prometheus' text format or as OpenMetrics.
//!
//! The names are those of redis_exporter, so that its dashboards and alerts work unchanged. Names that
//! it lacks begin with `ochre_`. `metrics.txt` maps plain fields to metrics. A field that is constant
//! here, such as the time of a fork, has no metric.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use crate::findings::{self, Finding, Severity};
use crate::prefixes::Group;
use crate::report::{Report, Value};
use crate::stats::{BUCKETS, CommandStats};

const PLAIN: &str = include_str!("metrics.txt");

/// The text format of a scrape.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Prometheus' text format 0.0.4.
    Prometheus,
    /// OpenMetrics 1.0.
    OpenMetrics,
}

impl Format {
    /// The value of the header `Content-Type`.
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The text of one scrape.
#[derive(Debug)]
pub struct Scrape {
    out: String,
    format: Format,
}

/// A field as a number. Healthy states count as 1.
fn number(value: &Value) -> f64 {
    let is_good = matches!(value, Value::Text(text) if text == "ok" || text == "up");
    value.number().unwrap_or(is_good.into())
}

/// Formats labels, without the braces.
fn labels<T: Display>(pairs: impl IntoIterator<Item = (&'static str, T)>) -> String {
    let pair = |(name, value): (&str, T)| {
        let value =
            value.to_string().replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        format!("{name}=\"{value}\"")
    };
    Vec::from_iter(pairs.into_iter().map(pair)).join(",")
}

/// Labels from the parts of a row: each label with the name of its part.
fn labels_of(row: &Value, names: &[(&'static str, &str)]) -> String {
    labels(names.iter().filter_map(|(label, part)| Some((*label, row.part(part)?))))
}

impl Scrape {
    /// Begins a scrape with all metrics of a report.
    pub fn new(report: &Report, format: Format) -> Self {
        let mut scrape = Self { out: String::with_capacity(64 << 10), format };
        let fields = BTreeMap::from_iter(report.fields());
        scrape.family("redis_up", "1 while the server answers.", [(String::new(), 1.0)]);
        let described = [
            "role",
            "redis_version",
            "redis_build_id",
            "redis_mode",
            "os",
            "maxmemory_policy",
            "tcp_port",
            "run_id",
            "process_id",
            "master_replid",
            "ochre_version",
        ];
        let described =
            labels(described.iter().filter_map(|name| Some((*name, fields.get(name)?))));
        scrape.family("redis_instance_info", "The server's role and version.", [(described, 1.0)]);
        for line in PLAIN.lines().filter(|line| !line.starts_with('#')) {
            let mut words = line.split_ascii_whitespace();
            let (Some(field), Some(name)) = (words.next(), words.next()) else { continue };
            let factor = words.next().and_then(|word| word.parse().ok()).unwrap_or(1.0);
            let sample = fields.get(field).map(|value| (String::new(), number(value) * factor));
            scrape.family(name, &format!("The field {field} of the report."), sample);
        }
        scrape.tables(report);
        scrape.link(&fields);
        scrape
    }

    fn tables(&mut self, report: &Report) {
        const COMMANDS: &[(&str, &str, f64)] = &[
            ("redis_commands_total", "calls", 1.0),
            ("redis_commands_duration_seconds_total", "usec", 1e-6),
            ("redis_commands_failed_calls_total", "failed_calls", 1.0),
            ("redis_commands_rejected_calls_total", "rejected_calls", 1.0),
        ];
        self.table(report, "cmdstat_", COMMANDS, |name, _| labels([("cmd", name)]));
        const ERRORS: &[(&str, &str, f64)] = &[("redis_errors_total", "count", 1.0)];
        self.table(report, "errorstat_", ERRORS, |code, _| labels([("err", code)]));
        const DBS: &[(&str, &str, f64)] = &[
            ("redis_db_keys", "keys", 1.0),
            ("redis_db_keys_expiring", "expires", 1.0),
            ("redis_db_avg_ttl_seconds", "avg_ttl", 1e-3),
        ];
        self.table(report, "db", DBS, |index, _| labels([("db", format!("db{index}"))]));
        const REPLICAS: &[(&str, &str, f64)] = &[
            ("redis_connected_slave_lag_seconds", "lag", 1.0),
            ("redis_connected_slave_offset_bytes", "offset", 1.0),
        ];
        self.table(report, "slave", REPLICAS, |_, row| {
            labels_of(row, &[("slave_ip", "ip"), ("slave_port", "port"), ("slave_state", "state")])
        });
        const LOOPS: &[(&str, &str, f64)] = &[
            ("ochre_loop_busy_seconds_total", "busy_usec", 1e-6),
            ("ochre_loop_command_seconds_total", "command_usec", 1e-6),
        ];
        self.table(report, "loop", LOOPS, |index, _| labels([("loop", index)]));
        const WATCHED: &[(&str, &str, f64)] = &[
            ("redis_sentinel_master_slaves", "slaves", 1.0),
            ("redis_sentinel_master_sentinels", "sentinels", 1.0),
        ];
        let names =
            [("master_name", "name"), ("master_address", "address"), ("master_status", "status")];
        self.table(report, "master", WATCHED, |_, row| labels_of(row, &names[..2]));
        let status = [("redis_sentinel_master_status", "status", 1.0)];
        self.table(report, "master", &status, |_, row| labels_of(row, &names));
    }

    /// Prints the rows that begin with `prefix`. Each column is a metric, its part and its factor.
    fn table(
        &mut self,
        report: &Report,
        prefix: &str,
        columns: &[(&str, &str, f64)],
        label: impl Fn(&str, &Value) -> String,
    ) {
        let mut rows =
            Vec::from_iter(report.rows(prefix).map(|(rest, row)| (label(rest, row), row)));
        // Two replicas can announce one address, and a duplicate series would fail the scrape.
        rows.sort_by(|a, b| a.0.cmp(&b.0));
        rows.dedup_by(|a, b| a.0 == b.0);
        for (name, part, factor) in columns {
            let samples = rows
                .iter()
                .filter_map(|(labels, row)| Some((labels, number(row.part(part)?) * factor)));
            self.family(name, &format!("The part {part} of the report's rows {prefix}*."), samples);
        }
    }

    fn link(&mut self, fields: &BTreeMap<&str, &Value>) {
        let primary = ["master_host", "master_port"].into_iter();
        let primary = labels(primary.filter_map(|name| Some((name, fields.get(name)?))));
        for (name, field) in [
            ("redis_master_link_up", "master_link_status"),
            ("redis_master_last_io_seconds_ago", "master_last_io_seconds_ago"),
            ("redis_master_sync_in_progress", "master_sync_in_progress"),
            ("redis_slave_repl_offset", "slave_repl_offset"),
        ] {
            let sample = fields.get(field).map(|value| (&primary, number(value)));
            self.family(name, &format!("The field {field} of the report."), sample);
        }
    }

    /// Adds each command's latency histogram, with buckets from 4 microseconds to a second.
    pub fn latencies<'c>(&mut self, commands: impl Iterator<Item = (&'c str, &'c CommandStats)>) {
        const NAME: &str = "ochre_command_duration_seconds";
        self.head(NAME, "histogram", "The time that commands take to run.");
        let bounds: [String; BUCKETS] =
            std::array::from_fn(|at| ((1u64 << at) as f64 / 1e6).to_string());
        for (command, stats) in commands {
            let Some(buckets) = &stats.buckets else { continue };
            let (label, mut sum) = (labels([("cmd", command)]), 0);
            for (at, count) in buckets.iter().enumerate() {
                sum += count;
                let bound = if at == BUCKETS - 1 { "+Inf" } else { &bounds[at] };
                if (at > 0 && at % 2 == 0) || at == BUCKETS - 1 {
                    // Writing to a string cannot fail.
                    let _ = writeln!(self.out, "{NAME}_bucket{{{label},le=\"{bound}\"}} {sum}");
                }
            }
            let seconds = stats.time_ns as f64 / 1e9;
            let _ = writeln!(
                self.out,
                "{NAME}_sum{{{label}}} {seconds}\n{NAME}_count{{{label}}} {sum}"
            );
        }
    }

    /// Adds the number of findings by severity, and a flag for each rule.
    pub fn findings(&mut self, found: &[Finding]) {
        let by_severity = [Severity::Action, Severity::Look].map(|severity| {
            let count = found.iter().filter(|finding| finding.severity == severity).count();
            (labels([("severity", severity.name())]), count as f64)
        });
        self.family("ochre_findings", "The findings of ochre-cli --doctor.", by_severity);
        let by_rule = findings::rules().map(|rule| {
            let severity = found.iter().find(|it| it.rule == rule).map(|it| it.severity);
            (labels([("rule", rule)]), severity.map_or(0.0, |it| 2.0 - f64::from(it as u8)))
        });
        self.family(
            "ochre_finding_level",
            "0 is well, 1 is worth a look, 2 needs action.",
            by_rule,
        );
    }

    /// Adds the memory of name patterns.
    pub fn prefixes(&mut self, groups: &[Group]) {
        let samples = groups.iter().map(|group| {
            let prefix = group.pattern.escape_ascii().to_string();
            (labels([("prefix", prefix.as_str()), ("type", group.kind)]), group.bytes as f64)
        });
        let samples = BTreeMap::from_iter(samples);
        self.family("ochre_memory_bytes", "Memory of the keys of database 0, by name.", samples);
    }

    /// Ends the scrape.
    pub fn finish(mut self) -> String {
        if self.format == Format::OpenMetrics {
            self.out.push_str("# EOF\n");
        }
        self.out
    }

    fn head(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// Prints one metric, unless it has no samples. A sample is its labels and its value.
    fn family<L: AsRef<str>>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, f64)>,
    ) {
        for (at, (labels, value)) in samples.into_iter().enumerate() {
            match (at, name.strip_suffix("_total"), self.format) {
                (0, Some(family), Format::OpenMetrics) => self.head(family, "counter", help),
                (0, Some(_), Format::Prometheus) => self.head(name, "counter", help),
                (0, None, _) => self.head(name, "gauge", help),
                _ => {}
            }
            let _ = match labels.as_ref() {
                "" => writeln!(self.out, "{name} {value}"),
                labels => writeln!(self.out, "{name}{{{labels}}} {value}"),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fields, parts};

    #[test]
    fn labels_are_escaped_and_units_converted() {
        let mut report = Report::default();
        fields!(report, "evicted_keys": 3, "aof_last_write_status": "ok", "master_link_status": "down");
        report.add("errorstat_a\"\\", parts!("count": 2));
        report.add("db3", parts!("keys": 7, "avg_ttl": 1500));
        let text = Scrape::new(&report, Format::OpenMetrics).finish();
        for line in [
            "# TYPE redis_evicted_keys counter\nredis_evicted_keys_total 3\n",
            "redis_aof_last_write_status 1\n",
            "redis_master_link_up 0\n",
            r#"redis_errors_total{err="a\"\\"} 2"#,
            "redis_db_avg_ttl_seconds{db=\"db3\"} 1.5\n",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
        assert!(text.ends_with("# EOF\n") && !text.contains("redis_commands_total"));
    }
}
