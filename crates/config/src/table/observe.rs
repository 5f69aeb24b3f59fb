//! Observability directives: log, slow log, latency, notifications, metrics and the console.

use super::{count, number};
use crate::directive::{Directive, Kind, row};

/// The words of `loglevel`, with the numbers of [`LogLevel`](crate::snapshot::LogLevel).
const LEVELS: Kind =
    Kind::Choice(&[("debug", 0), ("verbose", 1), ("notice", 2), ("warning", 3), ("nothing", 4)]);

const FACILITIES: Kind = Kind::Choice(&[
    ("user", 8),
    ("local0", 128),
    ("local1", 136),
    ("local2", 144),
    ("local3", 152),
    ("local4", 160),
    ("local5", 168),
    ("local6", 176),
    ("local7", 184),
]);

const fn entries() -> Kind {
    count(0, i64::MAX, "entries")
}

pub(super) const ROWS: &[Directive] = &[
    row("loglevel", LEVELS, "notice", "Minimum severity of logged messages."),
    row("logfile", Kind::Text, "", "Path of the log file; empty for standard output.").immutable(),
    row(
        "log-format",
        Kind::Choice(&[("legacy", 0), ("logfmt", 1), ("json", 2)]),
        "legacy",
        "Format of log lines.",
    ),
    row(
        "log-timestamp-format",
        Kind::Choice(&[("legacy", 0), ("iso8601", 1), ("milliseconds", 2)]),
        "legacy",
        "Format of timestamps in the log.",
    ),
    row("syslog-enabled", Kind::Bool, "no", "Also log to syslog.").immutable(),
    row("syslog-ident", Kind::Text, "redis", "Program name in syslog.").immutable(),
    row("syslog-facility", FACILITIES, "local0", "Syslog facility.").immutable(),
    row(
        "hide-user-data-from-log",
        Kind::Bool,
        "no",
        "Omit key names from the log. Values are never logged.",
    ),
    row(
        "slowlog-log-slower-than",
        count(-1, i64::MAX, "us"),
        "10000",
        "Execution time threshold of the slow log; 0 logs all commands, -1 none.",
    )
    .also(&["commandlog-execution-slower-than"]),
    row("slowlog-max-len", entries(), "128", "Maximum number of entries in the slow log.")
        .also(&["commandlog-slow-execution-max-len"]),
    row(
        "commandlog-request-larger-than",
        count(-1, i64::MAX, "bytes"),
        "1048576",
        "Size threshold of the large-request log; -1 disables it.",
    ),
    row(
        "commandlog-large-request-max-len",
        entries(),
        "128",
        "Maximum number of entries in the large-request log.",
    ),
    row(
        "commandlog-reply-larger-than",
        count(-1, i64::MAX, "bytes"),
        "1048576",
        "Size threshold of the large-reply log; -1 disables it.",
    ),
    row(
        "commandlog-large-reply-max-len",
        entries(),
        "128",
        "Maximum number of entries in the large-reply log.",
    ),
    row(
        "latency-monitor-threshold",
        count(0, i64::MAX, "ms"),
        "0",
        "Minimum duration of the events that the latency monitor records; 0 disables it.",
    ),
    row("latency-tracking", Kind::Bool, "yes", "Record a latency histogram for each command."),
    row(
        "latency-tracking-info-percentiles",
        Kind::Percentiles,
        "50 99 99.9",
        "Latency percentiles that INFO reports.",
    ),
    row(
        "notify-keyspace-events",
        Kind::Events,
        "",
        "Classes of keyspace events to publish. K and E select the channels, as do S, T, I and V \
         for hash fields.",
    ),
    row(
        "slowlog-entry-max-argc",
        count(2, super::INT_MAX, "arguments"),
        "32",
        "Maximum number of arguments in a slow log entry.",
    ),
    row(
        "slowlog-entry-max-string-len",
        count(1, i64::MAX, "bytes"),
        "128",
        "Maximum length of an argument in a slow log entry.",
    ),
    row("key-memory-histograms", Kind::Bool, "no", "Record histograms of memory usage per key.")
        .inert("INFO keysizes is computed when it is asked for"),
    row(
        "metrics-port",
        number(0, 65535),
        "0",
        "HTTP port for `/metrics` and the probes, such as `/readyz`; 0 disables it. redis_exporter uses \
         9121.",
    )
    .actions(&["metrics"]),
    row(
        "metrics-bind",
        Kind::Bind,
        "127.0.0.1 -::1",
        "Listening addresses of `metrics-port`, in the syntax of `bind`.",
    )
    .actions(&["metrics"]),
    row("metrics-latency", Kind::Bool, "yes", "Export a latency histogram for each command."),
    row(
        "metrics-prefixes",
        Kind::Bool,
        "no",
        "Export the memory of the 50 largest key patterns. Their names become labels.",
    ),
    row(
        "metrics-ready-max-lag",
        count(1, super::INT_MAX, "seconds"),
        "30",
        "Time without contact to the primary after which a replica fails `/readyz`.",
    ),
    row("console-port", number(0, 65535), "0", "Port of the web console; 0 disables it.")
        .actions(&["console", "tls"]),
    row(
        "console-bind",
        Kind::Bind,
        "127.0.0.1 -::1",
        "Listening addresses of the console. A non-loopback address requires `console-tls` and a \
         password.",
    )
    .actions(&["console"]),
    row("console-tls", Kind::Bool, "no", "Serve the console with the TLS settings of `tls-port`.")
        .actions(&["console", "tls"]),
    row(
        "console-hosts",
        Kind::Text,
        "",
        "Host names that the console accepts, in addition to `localhost` and IP addresses.",
    ),
    row("console-label", Kind::Text, "", "Text in the console's header, such as `production`."),
];
