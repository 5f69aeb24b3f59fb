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
    row("loglevel", LEVELS, "notice", "Least important messages that are logged."),
    row("logfile", Kind::Text, "", "File to log to; empty for the standard output.").immutable(),
    row(
        "log-format",
        Kind::Choice(&[("legacy", 0), ("logfmt", 1), ("json", 2)]),
        "legacy",
        "Form of a log line.",
    ),
    row(
        "log-timestamp-format",
        Kind::Choice(&[("legacy", 0), ("iso8601", 1), ("milliseconds", 2)]),
        "legacy",
        "Form of the time in a log line.",
    ),
    row("syslog-enabled", Kind::Bool, "no", "Log to the system's logger as well.").immutable(),
    row("syslog-ident", Kind::Text, "redis", "Name in the system's log.").immutable(),
    row("syslog-facility", FACILITIES, "local0", "Facility in the system's log.").immutable(),
    row(
        "hide-user-data-from-log",
        Kind::Bool,
        "no",
        "Keep the names of keys out of the log. Values are never logged.",
    ),
    row(
        "slowlog-log-slower-than",
        count(-1, i64::MAX, "us"),
        "10000",
        "Time from which a command enters the slow log; 0 all, -1 none.",
    )
    .also(&["commandlog-execution-slower-than"]),
    row("slowlog-max-len", entries(), "128", "Length of the slow log.")
        .also(&["commandlog-slow-execution-max-len"]),
    row(
        "commandlog-request-larger-than",
        count(-1, i64::MAX, "bytes"),
        "1048576",
        "Size from which a command enters the log of large requests; -1 none.",
    ),
    row(
        "commandlog-large-request-max-len",
        entries(),
        "128",
        "Length of the log of large requests.",
    ),
    row(
        "commandlog-reply-larger-than",
        count(-1, i64::MAX, "bytes"),
        "1048576",
        "Size from which a command enters the log of large replies; -1 none.",
    ),
    row("commandlog-large-reply-max-len", entries(), "128", "Length of the log of large replies."),
    row(
        "latency-monitor-threshold",
        count(0, i64::MAX, "ms"),
        "0",
        "Time from which the latency monitor notes an event; 0 never.",
    ),
    row("latency-tracking", Kind::Bool, "yes", "Keep a histogram of times for each command."),
    row(
        "latency-tracking-info-percentiles",
        Kind::Percentiles,
        "50 99 99.9",
        "Percentiles that INFO shows of these histograms.",
    ),
    row(
        "notify-keyspace-events",
        Kind::Events,
        "",
        "Classes of keyspace events to publish; K, E and (for fields of hashes) S, T, I, V choose the \
         channels.",
    ),
    row(
        "slowlog-entry-max-argc",
        count(2, super::INT_MAX, "arguments"),
        "32",
        "Arguments kept of a logged command.",
    ),
    row(
        "slowlog-entry-max-string-len",
        count(1, i64::MAX, "bytes"),
        "128",
        "Bytes kept of a logged argument.",
    ),
    row("key-memory-histograms", Kind::Bool, "no", "Keep histograms of the keys' memory.")
        .inert("INFO keysizes is computed when it is asked for"),
    row(
        "metrics-port",
        number(0, 65535),
        "0",
        "Port for `/metrics`, `/livez` and `/readyz`; 0 for none. redis_exporter's is 9121.",
    ),
    row(
        "metrics-bind",
        Kind::Bind,
        "127.0.0.1 -::1",
        "Addresses of `metrics-port`, as for `bind`.",
    ),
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
        "Silence of its primary after which a replica fails `/readyz`.",
    ),
    row("console-port", number(0, 65535), "0", "Port of the web console; 0 for none."),
    row(
        "console-bind",
        Kind::Bind,
        "127.0.0.1 -::1",
        "Addresses of the console. Any but loopback needs `console-tls` and a password.",
    ),
    row("console-tls", Kind::Bool, "no", "Serve the console with the TLS settings of `tls-port`."),
    row(
        "console-hosts",
        Kind::Text,
        "",
        "Host names by which browsers may reach the console, beside `localhost` and IP addresses.",
    ),
    row("console-label", Kind::Text, "", "Text in the console's header, such as `production`."),
];
