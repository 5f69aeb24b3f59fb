//! Cluster directives.

use super::{INT_MAX, bytes, count, number};
use crate::directive::{Directive, Kind, row};

const VALKEYS_MIGRATION: &str = "slots move by CLUSTER MIGRATESLOTS, which has its own directives";

pub(super) const ROWS: &[Directive] = &[
    row("cluster-enabled", Kind::Bool, "no", "Run as a node of a cluster.").immutable(),
    row(
        "cluster-config-file",
        Kind::Text,
        "nodes.conf",
        "File in which a node keeps the cluster's state.",
    )
    .immutable(),
    row("cluster-port", number(0, 65535), "0", "Port of the bus; 0 is the client port plus 10000.")
        .immutable(),
    row("cluster-databases", count(1, INT_MAX, "databases"), "1", "Databases in cluster mode."),
    row(
        "cluster-node-timeout",
        count(0, i64::MAX, "ms"),
        "15000",
        "Silence after which a node counts as failing.",
    ),
    row(
        "cluster-replica-validity-factor",
        number(0, INT_MAX),
        "10",
        "How many time-outs old a replica's data may be for a failover; 0 any age.",
    )
    .also(&["cluster-slave-validity-factor"]),
    row(
        "cluster-replica-no-failover",
        Kind::Bool,
        "no",
        "Never let this replica take over by itself.",
    )
    .also(&["cluster-slave-no-failover"]),
    row(
        "cluster-migration-barrier",
        count(0, INT_MAX, "replicas"),
        "1",
        "Replicas that a primary keeps before one moves elsewhere.",
    ),
    row(
        "cluster-allow-replica-migration",
        Kind::Bool,
        "yes",
        "Let replicas move to primaries without any.",
    ),
    row(
        "cluster-require-full-coverage",
        Kind::Bool,
        "yes",
        "Refuse all commands while a slot has no node.",
    ),
    row(
        "cluster-allow-reads-when-down",
        Kind::Bool,
        "no",
        "Serve reads although the cluster is down.",
    ),
    row(
        "cluster-allow-pubsubshard-when-down",
        Kind::Bool,
        "yes",
        "Serve shard channels although the cluster is down.",
    ),
    row(
        "cluster-link-sendbuf-limit",
        bytes(0),
        "0",
        "Pending bytes on a bus link that close it; 0 for no limit.",
    ),
    row("cluster-announce-ip", Kind::Label(45), "", "Address that other nodes are told."),
    row("cluster-announce-port", number(0, 65535), "0", "Client port that other nodes are told."),
    row("cluster-announce-tls-port", number(0, 65535), "0", "TLS port that other nodes are told."),
    row("cluster-announce-bus-port", number(0, 65535), "0", "Bus port that other nodes are told."),
    row("cluster-announce-hostname", Kind::HostName, "", "Host name that clients are told."),
    row("cluster-announce-human-nodename", Kind::Label(255), "", "Name of this node in logs."),
    row("cluster-announce-client-ipv4", Kind::Ipv4, "", "IPv4 address that clients are told."),
    row("cluster-announce-client-ipv6", Kind::Ipv6, "", "IPv6 address that clients are told."),
    row("cluster-announce-client-port", number(0, 65535), "0", "Port that clients are told."),
    row(
        "cluster-announce-client-tls-port",
        number(0, 65535),
        "0",
        "TLS port that clients are told.",
    ),
    row(
        "cluster-preferred-endpoint-type",
        Kind::Choice(&[("ip", 0), ("hostname", 1), ("unknown-endpoint", 2)]),
        "ip",
        "What redirections name: address, host name or nothing.",
    ),
    row(
        "cluster-blacklist-ttl",
        count(0, u32::MAX as i64, "seconds"),
        "60",
        "How long a forgotten node stays unwelcome.",
    ),
    row(
        "cluster-manual-failover-timeout",
        count(1, INT_MAX, "ms"),
        "5000",
        "How long a manual failover may take.",
    ),
    row(
        "cluster-config-save-behavior",
        Kind::Choice(&[("sync", 0), ("best-effort", 1)]),
        "sync",
        "Whether a node stops when its state cannot be written.",
    ),
    row(
        "cluster-seeds",
        Kind::Text,
        "",
        "Where a node that lost the others looks for them: `host:port` of the bus, separated by blanks.",
    ),
    row(
        "cluster-slot-stats-enabled",
        Kind::Bits(&[("no", 0), ("yes", 7), ("cpu", 1), ("net", 2), ("mem", 4)]),
        "no",
        "Measure the time and the bytes that each slot takes, for CLUSTER SLOT-STATS. Every value but `no` enables both.",
    ),
    row(
        "cluster-allow-cross-slot",
        Kind::Bool,
        "no",
        "Run commands with keys of several slots if this node has them all.",
    ),
    row(
        "cluster-slot-migration-log-max-len",
        count(0, i64::MAX, "entries"),
        "1000",
        "Past slot migrations remembered.",
    ),
    row(
        "cluster-slot-migration-rate-limit",
        bytes(0),
        "0",
        "Bytes per second at which an atomic migration copies its keys; 0 for no limit.",
    ),
    row(
        "slot-migration-max-failover-repl-bytes",
        count(-1, i64::MAX, "bytes"),
        "0",
        "Lag below which a slot migration holds writes back to finish; 0 for 64 KB, -1 any.",
    ),
    row(
        "cluster-compatibility-sample-ratio",
        count(0, 100, "percent"),
        "0",
        "Share of commands checked for use in a cluster.",
    )
    .inert("commands of a single server are not sampled"),
    row(
        "cluster-ping-interval",
        count(0, i64::MAX, "ms"),
        "0",
        "Period of the bus pings; 0 the usual one.",
    )
    .hidden(),
    row(
        "cluster-message-gossip-perc",
        count(1, 100, "percent"),
        "10",
        "Share of nodes told about in each message.",
    )
    .hidden(),
    row(
        "cluster-slot-migration-handoff-max-lag-bytes",
        bytes(0),
        "1048576",
        "Lag at which a migration pauses writes.",
    )
    .inert(VALKEYS_MIGRATION),
    row(
        "cluster-slot-migration-write-pause-timeout",
        count(0, i64::MAX, "ms"),
        "10000",
        "Longest pause of writes in a migration.",
    )
    .inert(VALKEYS_MIGRATION),
    row(
        "cluster-slot-migration-sync-buffer-drain-timeout",
        count(0, i64::MAX, "ms"),
        "60000",
        "Longest wait for a migration's target.",
    )
    .hidden()
    .inert(VALKEYS_MIGRATION),
    row(
        "cluster-slot-migration-max-archived-tasks",
        count(1, INT_MAX, "entries"),
        "32",
        "Past migrations remembered.",
    )
    .hidden()
    .inert(VALKEYS_MIGRATION),
];
