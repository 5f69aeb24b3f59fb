//! Prints a report in Prometheus' text format or as OpenMetrics.
//!
//! The names are those of redis_exporter, so that its dashboards and alerts work unchanged. Names that
//! it lacks begin with `ochre_`. The module `plain` maps fields to metrics. A field that is constant
//! here, such as the time of a fork, has no metric.

mod plain;

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use crate::findings::{self, Finding, Severity};
use crate::prefixes::Group;
use crate::report::{Field, Part, Report, Table, Value};
use crate::stats::{BUCKETS, CommandStats};

/// A metric whose value comes from a [`Field`] of the report, or from a [`Part`] of its rows.
struct Metric<S> {
    source: S,
    name: &'static str,
    /// Converts the report's unit to the metric's.
    factor: f64,
}

const fn metric<S>(source: S, name: &'static str) -> Metric<S> {
    Metric { source, name, factor: 1.0 }
}

impl<S> Metric<S> {
    const fn times(mut self, factor: f64) -> Self {
        self.factor = factor;
        self
    }
}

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

/// Formats metric labels from a row of the report. `names` pairs each label with the row's value
/// for it.
fn labels_of(row: &Value, names: &[(&'static str, Part)]) -> String {
    labels(names.iter().filter_map(|(label, part)| Some((*label, row.part(*part)?))))
}

impl Scrape {
    /// Begins a scrape with all metrics of a report.
    pub fn new(report: &Report, format: Format) -> Self {
        let mut scrape = Self { out: String::with_capacity(64 << 10), format };
        let fields = BTreeMap::from_iter(report.fields());
        scrape.family("redis_up", "1 while the server answers.", [(String::new(), 1.0)]);

        let described = [
            Field::ROLE,
            Field::REDIS_VERSION,
            Field::REDIS_BUILD_ID,
            Field::REDIS_MODE,
            Field::OS,
            Field::MAXMEMORY_POLICY,
            Field::TCP_PORT,
            Field::RUN_ID,
            Field::PROCESS_ID,
            Field::MASTER_REPLID,
            Field::OCHRE_VERSION,
        ];
        let described = labels(
            described.iter().filter_map(|name| Some((name.as_str(), fields.get(name.as_str())?))),
        );
        scrape.family("redis_instance_info", "The server's role and version.", [(described, 1.0)]);

        for Metric { source: field, name, factor } in plain::PLAIN {
            let sample =
                fields.get(field.as_str()).map(|value| (String::new(), number(value) * factor));
            scrape.family(name, &format!("The field {field} of the report."), sample);
        }

        scrape.tables(report);
        scrape.link(&fields);
        scrape.group(report);
        scrape
    }

    fn tables(&mut self, report: &Report) {
        const COMMANDS: &[Metric<Part>] = &[
            metric(Part::CALLS, "redis_commands_total"),
            metric(Part::USEC, "redis_commands_duration_seconds_total").times(1e-6),
            metric(Part::FAILED_CALLS, "redis_commands_failed_calls_total"),
            metric(Part::REJECTED_CALLS, "redis_commands_rejected_calls_total"),
        ];
        self.table(report, Table::CMDSTAT, COMMANDS, |name, _| labels([("cmd", name)]));

        const ERRORS: &[Metric<Part>] = &[metric(Part::COUNT, "redis_errors_total")];
        self.table(report, Table::ERRORSTAT, ERRORS, |code, _| labels([("err", code)]));

        const DBS: &[Metric<Part>] = &[
            metric(Part::KEYS, "redis_db_keys"),
            metric(Part::EXPIRES, "redis_db_keys_expiring"),
            metric(Part::AVG_TTL, "redis_db_avg_ttl_seconds").times(1e-3),
        ];
        self.table(report, Table::DB, DBS, |index, _| labels([("db", format!("db{index}"))]));

        const REPLICAS: &[Metric<Part>] = &[
            metric(Part::LAG, "redis_connected_slave_lag_seconds"),
            metric(Part::OFFSET, "redis_connected_slave_offset_bytes"),
        ];
        self.table(report, Table::SLAVE, REPLICAS, |_, row| {
            labels_of(
                row,
                &[("slave_ip", Part::IP), ("slave_port", Part::PORT), ("slave_state", Part::STATE)],
            )
        });

        const HOLDERS: &[Metric<Part>] = &[metric(Part::BYTES, "ochre_memory_holder_bytes")];
        self.table(report, Table::HOLDER, HOLDERS, |name, _| labels([("holder", name)]));

        const LOOPS: &[Metric<Part>] = &[
            metric(Part::BUSY_USEC, "ochre_loop_busy_seconds_total").times(1e-6),
            metric(Part::COMMAND_USEC, "ochre_loop_command_seconds_total").times(1e-6),
        ];
        self.table(report, Table::LOOP, LOOPS, |index, _| labels([("loop", index)]));

        const CURVE: &[Metric<Part>] = &[
            metric(Part::HIT_RATIO, "ochre_predicted_hit_ratio"),
            metric(Part::ADAPTIVE_HIT_RATIO, "ochre_predicted_adaptive_hit_ratio"),
        ];
        self.table(report, Table::CURVE, CURVE, |percent, _| {
            labels([("maxmemory_percent", percent)])
        });

        const WATCHED: &[Metric<Part>] = &[
            metric(Part::SLAVES, "redis_sentinel_master_slaves"),
            metric(Part::SENTINELS, "redis_sentinel_master_sentinels"),
        ];
        let names = [
            ("master_name", Part::NAME),
            ("master_address", Part::ADDRESS),
            ("master_status", Part::STATUS),
        ];
        self.table(report, Table::MASTER, WATCHED, |_, row| labels_of(row, &names[..2]));
        let status = [metric(Part::STATUS, "redis_sentinel_master_status")];
        self.table(report, Table::MASTER, &status, |_, row| labels_of(row, &names));
    }

    /// Prints one metric for each column of a table. `label` formats a row's labels.
    fn table(
        &mut self,
        report: &Report,
        table: Table,
        columns: &[Metric<Part>],
        label: impl Fn(&str, &Value) -> String,
    ) {
        let mut rows =
            Vec::from_iter(report.rows(table).map(|(rest, row)| (label(rest, row), row)));
        // Two replicas can announce one address, and a duplicate series would fail the scrape.
        rows.sort_by(|a, b| a.0.cmp(&b.0));
        rows.dedup_by(|a, b| a.0 == b.0);
        for Metric { source: part, name, factor } in columns {
            let samples = rows
                .iter()
                .filter_map(|(labels, row)| Some((labels, number(row.part(*part)?) * factor)));
            self.family(name, &format!("The part {part} of the report's rows {table}*."), samples);
        }
    }

    fn link(&mut self, fields: &BTreeMap<&str, &Value>) {
        let primary = [Field::MASTER_HOST, Field::MASTER_PORT].into_iter();
        let primary =
            labels(primary.filter_map(|name| Some((name.as_str(), fields.get(name.as_str())?))));
        for (name, field) in [
            ("redis_master_link_up", Field::MASTER_LINK_STATUS),
            ("redis_master_last_io_seconds_ago", Field::MASTER_LAST_IO_SECONDS_AGO),
            ("redis_master_sync_in_progress", Field::MASTER_SYNC_IN_PROGRESS),
            ("redis_slave_repl_offset", Field::SLAVE_REPL_OFFSET),
        ] {
            let sample = fields.get(field.as_str()).map(|value| (&primary, number(value)));
            self.family(name, &format!("The field {field} of the report."), sample);
        }
    }

    /// Prints this node's view of the nodes of `group-peers`.
    fn group(&mut self, report: &Report) {
        if report.get(Field::GROUP_NODES).is_none() {
            return;
        }

        let has_leader = f64::from(!report.text(Field::GROUP_LEADER).is_empty());
        let help = "1 while this node leads its group, or hears the leader.";
        self.family("ochre_group_has_leader", help, [("", has_leader)]);

        for (name, field) in [
            ("ochre_group_nodes_with_other_users", Field::GROUP_OTHER_USERS),
            ("ochre_group_nodes_with_other_directives", Field::GROUP_OTHER_DIRECTIVES),
        ] {
            let nodes = report.text(field).split_whitespace().count() as f64;
            self.family(name, &format!("The number of nodes in the field {field}."), [("", nodes)]);
        }

        let names = [("node", Part::ADDRESS), ("state", Part::STATE)];
        let states = report.rows(Table::GROUP_NODE).map(|(_, row)| (labels_of(row, &names), 1.0));
        self.family("ochre_group_node_info", "The state of each listed node.", states);
    }

    /// Adds each command's latency histogram, with buckets from 4 microseconds to a second.
    pub fn latencies<'c>(&mut self, commands: impl Iterator<Item = (&'c str, &'c CommandStats)>) {
        const NAME: &str = "ochre_command_duration_seconds";
        self.head(NAME, "histogram", "The time that commands take to run.");
        let bounds: [String; BUCKETS] =
            std::array::from_fn(|at| ((1u64 << at) as f64 / 1e6).to_string());
        for (command, stats) in commands {
            let Some(buckets) = &stats.buckets else { continue };
            let label = labels([("cmd", command)]);
            let mut sum = 0;
            for (at, count) in buckets.iter().enumerate() {
                sum += count;
                let bound = if at == BUCKETS - 1 { "+Inf" } else { &bounds[at] };
                // Only every second bound is printed. The counts are cumulative, so none is lost.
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
            let level = match severity {
                None => 0.0,
                Some(Severity::Look) => 1.0,
                Some(Severity::Action) => 2.0,
            };
            (labels([("rule", rule)]), level)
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
        fields!(report, EVICTED_KEYS: 3, AOF_LAST_WRITE_STATUS: "ok", MASTER_LINK_STATUS: "down");
        report.add_row(Table::ERRORSTAT, "a\"\\", parts!(COUNT: 2));
        report.add_row(Table::DB, 3, parts!(KEYS: 7, AVG_TTL: 1500));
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
        assert!(!text.contains("ochre_group"));
    }

    #[test]
    fn a_group_shows_its_nodes_and_their_differences() {
        let mut report = Report::default();
        fields!(report, GROUP_NODES: 3, GROUP_LEADER: "", GROUP_OTHER_USERS: "a:1 b:1");
        report.add_row(Table::GROUP_NODE, 0, parts!(ADDRESS: "a:1", STATE: "silent"));
        let text = Scrape::new(&report, Format::Prometheus).finish();
        for line in [
            "ochre_group_nodes 3",
            "ochre_group_has_leader 0",
            "ochre_group_nodes_with_other_users 2",
            "ochre_group_nodes_with_other_directives 0",
            r#"ochre_group_node_info{node="a:1",state="silent"} 1"#,
        ] {
            assert!(text.lines().any(|it| it == line), "{line} is not in {text}");
        }
    }
}
