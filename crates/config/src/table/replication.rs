//! Replication directives.

use super::{INT_MAX, bytes, count, number};
use crate::directive::{Directive, Kind, row};

pub(super) const ROWS: &[Directive] = &[
    row("replicaof", Kind::HostPort, "", "Host and port of the primary to replicate.")
        .immutable()
        .also(&["slaveof"]),
    row("masterauth", Kind::Text, "", "Password for authenticating to the primary.")
        .sensitive()
        .also(&["primaryauth"]),
    row(
        "masterauth-file",
        Kind::Text,
        "",
        "File whose first line is `masterauth`. It is read again every second. A sentinel logs in with it \
         and `masteruser`, unless it has `auth-pass` or `sentinel-pass`.",
    )
    .immutable(),
    row("masteruser", Kind::Text, "", "User name for authenticating to the primary.")
        .sensitive()
        .also(&["primaryuser"]),
    row(
        "replica-serve-stale-data",
        Kind::Bool,
        "yes",
        "Serve possibly stale data while the link to the primary is down.",
    )
    .also(&["slave-serve-stale-data"]),
    row("replica-read-only", Kind::Bool, "yes", "Refuse writes on a replica.")
        .actions(&["note-writable"])
        .also(&["slave-read-only"]),
    row(
        "replica-ignore-maxmemory",
        Kind::Bool,
        "yes",
        "Ignore `maxmemory` on a replica, so that only the primary evicts keys.",
    )
    .also(&["slave-ignore-maxmemory"]),
    row(
        "replica-lazy-flush",
        Kind::Bool,
        "no",
        "Free the old data set in the background during a full sync.",
    )
    .also(&["slave-lazy-flush"]),
    row(
        "replica-priority",
        number(0, INT_MAX),
        "100",
        "Priority of this replica for promotion. Lower values are preferred, and 0 prevents \
         promotion.",
    )
    .also(&["slave-priority"]),
    row(
        "replica-chaining",
        Kind::Bool,
        "yes",
        "Let other replicas copy this replica. With `no`, it sends those of Ochre on to its primary.",
    ),
    row(
        "replica-announced",
        Kind::Bool,
        "yes",
        "Include this replica in the sentinels' replies to clients.",
    ),
    row(
        "replica-announce-ip",
        Kind::Text,
        "",
        "Address that the primary reports for this replica.",
    )
    .also(&["slave-announce-ip"]),
    row(
        "replica-announce-port",
        number(0, 65535),
        "0",
        "Port that the primary reports for this replica.",
    )
    .also(&["slave-announce-port"]),
    row(
        "replica-ignore-disk-write-errors",
        Kind::Bool,
        "no",
        "Continue replicating when the replica cannot write to its disk.",
    )
    .inert("a replica always goes on, and says so in its log"),
    row(
        "replica-full-sync-buffer-limit",
        bytes(0),
        "0",
        "Maximum replication stream that a replica buffers during a full sync, or while it lags; \
         0 for the output buffer limit.",
    ),
    row(
        "min-sync-replicas",
        count(0, 2, "replicas"),
        "0",
        "Number of replicas that must acknowledge a write before its reply. The group needs twice \
         as many replicas; 0 for asynchronous replication.",
    )
    .actions(&["check-group"])
    .denied_while_loading(),
    row(
        "group-peers",
        Kind::Peers,
        "",
        "All nodes of a group that elects its primary by itself. It makes `min-sync-replicas 1`, \
         `appendonly yes` and `appendfsync always` the defaults, and `requirepass` the default of \
         `masterauth`. See docs/group.md.",
    )
    .actions(&["check-group", "check-sentinel-port"])
    .denied_while_loading(),
    row(
        "group-restart",
        Kind::Choice(&[("manual", 0), ("automatic", 1)]),
        "manual",
        "Whether a group that has lost its majority waits for an operator, or starts again from its \
         best copy and may lose writes.",
    ),
    row("group-name", Kind::Label(255), "mymaster", "The name that clients ask `sentinel-port` for.")
        .actions(&["check-sentinel-port"]),
    row(
        "sentinel-port",
        number(0, 65535),
        "0",
        "TCP port on which a node of `group-peers` answers clients that are configured for Sentinel; 0 \
         disables it. See docs/group.md.",
    )
    .actions(&["check-sentinel-port", "open-files", "sentinel-port"]),
    row("sentinel-port-password", Kind::Text, "", "Password of `sentinel-port`; empty for none.")
        .sensitive(),
    row(
        "sync-timeout",
        count(100, INT_MAX, "milliseconds"),
        "5000",
        "Maximum time that a client waits for `min-sync-replicas`.",
    )
    .denied_while_loading(),
    row(
        "min-replicas-to-write",
        count(0, INT_MAX, "replicas"),
        "0",
        "Refuse writes while fewer replicas than this are within `min-replicas-max-lag`.",
    )
    .also(&["min-slaves-to-write"]),
    row(
        "min-replicas-max-lag",
        count(0, INT_MAX, "seconds"),
        "10",
        "Maximum time since a replica's last acknowledgement, for `min-replicas-to-write`.",
    )
    .also(&["min-slaves-max-lag"]),
    row(
        "repl-timeout",
        count(1, INT_MAX, "seconds"),
        "60",
        "Idle time after which a replication link is closed.",
    ),
    row(
        "repl-ping-replica-period",
        count(1, INT_MAX, "seconds"),
        "10",
        "Interval between pings to replicas.",
    )
    .also(&["repl-ping-slave-period"]),
    row(
        "repl-backlog-size",
        bytes(1),
        "1mb",
        "Size of the replication backlog, for partial resynchronization.",
    ),
    row(
        "repl-backlog-ttl",
        count(0, i64::MAX, "seconds"),
        "3600",
        "Time without replicas after which the backlog is freed; 0 keeps it.",
    ),
    row(
        "repl-backpressure-size",
        bytes(0),
        "0",
        "Writers wait while more than this is unsent to an asynchronous replica; 0 never waits. A \
         replica that takes nothing for `sync-timeout` does not count.",
    ),
    row(
        "repl-disable-tcp-nodelay",
        Kind::Bool,
        "no",
        "Disable TCP_NODELAY on replication links, for fewer packets and more latency.",
    ),
    row("repl-mptcp", Kind::Bool, "no", "Use multipath TCP for replication links.")
        .immutable()
        .later("multipath TCP"),
    row(
        "repl-diskless-sync",
        Kind::Bool,
        "yes",
        "Stream snapshots to replicas without writing a file.",
    )
    .denied_while_loading(),
    row(
        "repl-diskless-sync-delay",
        count(0, INT_MAX, "seconds"),
        "5",
        "Time to wait for more replicas before a diskless sync starts.",
    ),
    row(
        "repl-diskless-sync-max-replicas",
        count(0, INT_MAX, "replicas"),
        "0",
        "Number of waiting replicas that starts a diskless sync at once; 0 always waits for the \
         delay.",
    ),
    row(
        "repl-diskless-load",
        Kind::Choice(&[
            ("disabled", 0),
            ("on-empty-db", 1),
            ("swapdb", 2),
            ("flush-before-load", 3),
        ]),
        "disabled",
        "Whether a replica loads a snapshot from a file, or directly from the socket.",
    )
    .denied_while_loading(),
    row(
        "repl-rdb-channel",
        Kind::Bool,
        "yes",
        "Between Ochre nodes, send the stream beside the snapshot, so that the replica buffers it.",
    )
    .hidden(),
    row(
        "dual-channel-replication-enabled",
        Kind::Bool,
        "no",
        "Transfer the snapshot on a separate connection, as Valkey does.",
    )
    .inert("`repl-rdb-channel` does this between Ochre nodes, and other peers get one connection"),
];
