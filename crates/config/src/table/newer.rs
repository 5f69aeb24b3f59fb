//! Directives of Redis 8.10, Redis 8.12 and Valkey 9.2 for features that Ochre lacks.
//!
//! They are here so that the configuration files of those servers work. One that restricts access or names
//! data to load stops the start unless it has its default, because ignoring it would not be safe.
//!
//! Source: the documentation of those servers. The ranges are wider than theirs where it names none.

use super::{INT_MAX, count, number};
use crate::directive::{Directive, Kind, row};

const ANY: Kind = number(0, i64::MAX);

const fn template(name: &'static str, doc: &'static str) -> Directive {
    row(name, ANY, "0", doc).inert("hashes do not share their field names")
}

const fn hotkeys(
    name: &'static str,
    max: i64,
    default: &'static str,
    doc: &'static str,
) -> Directive {
    row(name, number(0, max), default, doc).inert("HOTKEYS START takes its own options")
}

const fn second_certificate(name: &'static str, doc: &'static str) -> Directive {
    row(name, Kind::Text, "", doc).inert("the server has one certificate")
}

const NO_BACKUP: &str = "there is no BACKUP command; see `backup-url`";
const NO_FORK: &str = "no snapshot forks";
const NO_PRIORITY: &str = "all clients have the same priority";
const PLAIN_STREAM: &str = "the replication stream is not compressed";

pub(super) const ROWS: &[Directive] = &[
    template("hash-min-template-entries", "The fewest fields of a compact hash."),
    template("hash-max-template-entries", "The most fields of a compact hash."),
    template(
        "hash-rdb-load-min-template-entries",
        "The fewest fields of a hash that a load makes compact.",
    ),
    template(
        "hash-rdb-load-max-template-entries",
        "The most fields of a hash that a load makes compact.",
    ),
    template(
        "hash-rdb-load-template-disassembly-threshold",
        "The fewest keys that share a template after a load.",
    ),
    row("backupdirname", Kind::Text, "backupdir", "The directory of the command BACKUP.")
        .immutable()
        .inert(NO_BACKUP),
    row("backup-sealed-ttl", count(0, i64::MAX, "seconds"), "0", "The life of a sealed BACKUP.")
        .inert(NO_BACKUP),
    row(
        "preload-file",
        Kind::Text,
        "",
        "A file that is loaded in place of the snapshot and the AOF.",
    )
    .immutable()
    .later("loading from another file"),
    row(
        "tls-expected-peer-name",
        Kind::Text,
        "",
        "Names of which the certificate of another server must have one.",
    )
    .later("a check of the names of other servers"),
    row(
        "tls-groups",
        Kind::Text,
        "",
        "The groups that a TLS handshake may use for its key exchange.",
    )
    .later("a choice of key exchange groups"),
    second_certificate("tls-alt-cert-file", "A second certificate of the server."),
    second_certificate("tls-alt-key-file", "The private key of the second certificate."),
    second_certificate("tls-alt-key-file-pass", "The passphrase of that key.").sensitive(),
    row(
        "cluster-bus-port-protected-mode",
        Kind::Bool,
        "no",
        "Whether a cluster node refuses to start without `tls-cluster`.",
    )
    .later("a check that `tls-cluster` is on"),
    row(
        "cluster-replica-priority",
        number(0, INT_MAX),
        "0",
        "The rank of this replica in a failover of its shard.",
    )
    .inert("replicas are ranked by their offsets"),
    row("bitmap-default-roaring", Kind::Bool, "no", "Whether new bitmaps are roaring bitmaps.")
        .inert("a bitmap is always a string"),
    row("stream-stats", Kind::Bool, "no", "Whether INFO has histograms of streams.")
        .inert("INFO has no such section"),
    row("off-cpu-tracking", Kind::Bool, "yes", "Whether the slow log has each command's CPU time.")
        .inert("the slow log has no such field"),
    row(
        "slowlog-max-argc",
        number(2, INT_MAX),
        "32",
        "The most arguments of a command that the slow log keeps.",
    )
    .inert("the slow log keeps 32"),
    row(
        "json-auto-create-deep-paths",
        Kind::Bool,
        "no",
        "Whether a write to JSON creates missing parents.",
    )
    .immutable()
    .later("the creation of missing parents"),
    row(
        "json-legacy-rdb-depth-limit",
        Kind::Bool,
        "no",
        "Whether a load refuses deeply nested JSON.",
    )
    .inert("the limit of the depth is fixed"),
    row(
        "forkless-infrastructure-enabled",
        Kind::Bool,
        "no",
        "Whether snapshots can do without a fork.",
    )
    .immutable()
    .inert(NO_FORK),
    row(
        "forkless-policy",
        Kind::Choice(&[("require-fork", 0), ("prefer-forkless", 1)]),
        "require-fork",
        "Whether snapshots use a fork.",
    )
    .inert(NO_FORK),
    // Redis takes a number, and Valkey the name of a codec.
    row("repl-compression", Kind::Text, "no", "The compression of the replication stream.")
        .inert(PLAIN_STREAM),
    row(
        "repl-compression-max-latency",
        count(0, i64::MAX, "ms"),
        "100",
        "The longest delay of the compressed stream.",
    )
    .inert(PLAIN_STREAM),
    row(
        "repl-throttling-enabled",
        Kind::Bool,
        "no",
        "Whether writers slow down while a replica lags.",
    )
    .inert("a slow replica does not slow the clients"),
    row("priority-subnets", Kind::Text, "", "The networks whose clients have priority.")
        .inert(NO_PRIORITY),
    row(
        "priority-preemptive-poll-interval-us",
        number(0, INT_MAX),
        "2000",
        "The interval at which such clients are served first.",
    )
    .inert(NO_PRIORITY),
    row("maxclients-reserved", ANY, "0", "Connections that are kept for such clients.")
        .inert(NO_PRIORITY),
    row(
        "maxmemory-scripts",
        Kind::MemoryOrPercent,
        "0",
        "The most memory of the scripts that EVAL has cached.",
    )
    .inert("their number has a limit")
    // A pattern such as `maxmemory-*` then gives what Redis gives.
    .hidden(),
    hotkeys("hotkeys-top-k", 1000, "0", "The number of hot keys that are always tracked."),
    hotkeys(
        "hotkeys-sampling-percentage",
        100,
        "1",
        "The share of accesses that this tracking sees.",
    ),
    hotkeys("hotkeys-window-seconds", 300, "1", "The time that this tracking looks back."),
];
