//! Replication commands, for replicas and for operators.
//!
//! - `primary`: SYNC, PSYNC, REPLCONF, WAIT, WAITAOF;
//! - `votes`: their parts for synchronous replication;
//! - `replica`: REPLICAOF, ROLE;
//! - `failover` and `relay` are the commands of those names.
//!
//! Source: the published description of the replication protocol, and redis-server 7.0.15 in both
//! roles.

mod failover;
mod primary;
mod relay;
mod replica;
pub(super) mod votes;

use ochre_command::spec::{Categories, Flags, Group, Special};

use crate::commands::table::SessionRow;
use crate::context::SessionFn;

const ADMIN: Flags = Flags::ADMIN.union(Flags::NOSCRIPT);
const SYNCS: Flags = ADMIN.union(Flags::NO_ASYNC_LOADING).union(Flags::NO_MULTI);
const ANYWHERE: Flags = Flags::LOADING.union(Flags::STALE);
/// No state of the server may delay a relay's heartbeat, or the relay would give its clients up.
const RELAYS: Flags = ADMIN
    .union(ANYWHERE)
    .union(Flags::NO_MULTI)
    .union(Flags::ALLOW_BUSY)
    .union(Flags::ALLOW_PAUSED);
const FOLLOWS: Flags = ADMIN
    .union(Flags::STALE)
    .union(Flags::NO_ASYNC_LOADING)
    .union(Flags::BARRIER)
    .union(Flags::CHANGES_ROLE);

const fn row(
    name: &'static str,
    arity: i32,
    flags: Flags,
    run: SessionFn,
    since: &'static str,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Server, run).docs(since, summary, "O(1)", syntax)
}

const fn waits(
    name: &'static str,
    arity: i32,
    run: SessionFn,
    since: &'static str,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, Flags::BLOCKING, Group::Generic, run)
        .docs(since, summary, "O(1)", syntax)
        .also(Categories::BLOCKING.union(Categories::CONNECTION))
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    row(
        "sync",
        1,
        SYNCS,
        primary::sync,
        "1.0.0",
        "Requests a snapshot, followed by the replication stream. Replicas use it.",
        "",
    )
    .special(Special::Sync),
    row(
        "psync",
        -3,
        SYNCS,
        primary::psync,
        "2.8.0",
        "Requests a partial or full resynchronization. Replicas use it.",
        "replicationid offset",
    )
    .special(Special::Sync),
    row(
        "replconf",
        -1,
        ADMIN.union(ANYWHERE).union(Flags::ALLOW_BUSY),
        primary::replconf,
        "3.0.0",
        "Exchanges replication settings and acknowledgements. For internal use.",
        "",
    )
    .with(Flags::IN_STREAM)
    .special(Special::Replconf),
    row(
        "relay",
        -2,
        RELAYS,
        relay::relay,
        "",
        "Introduces a client of a replica's primary-port to the primary. For internal use.",
        "run-id [CLIENT addr laddr [TLS certificate]]",
    )
    .cluster_error("ERR RELAY not allowed in cluster mode."),
    waits(
        "wait",
        3,
        primary::wait,
        "3.0.0",
        "Blocks until a given number of replicas have acknowledged this connection's writes.",
        "numreplicas timeout",
    )
    .tips(&["request_policy:all_shards", "response_policy:agg_min"]),
    waits(
        "waitaof",
        4,
        primary::waitaof,
        "7.2.0",
        "Blocks until this connection's writes are synced to the AOF, locally or on replicas.",
        "numlocal numreplicas timeout",
    )
    .tips(&["request_policy:all_shards", "response_policy:agg_min"]),
    SessionRow::retryable("replicaof", 3, FOLLOWS, Group::Server, replica::replicaof)
        .docs(
            "5.0.0",
            "Makes this server a replica of another. NO ONE promotes it to a primary.",
            "O(1)",
            "host port | NO ONE",
        )
        .cluster_error("ERR REPLICAOF not allowed in cluster mode."),
    SessionRow::retryable("slaveof", 3, FOLLOWS, Group::Server, replica::replicaof)
        .docs(
            "1.0.0",
            "Makes this server a replica of another. NO ONE promotes it to a primary.",
            "O(1)",
            "host port | NO ONE",
        )
        .cluster_error("ERR REPLICAOF not allowed in cluster mode.")
        .deprecated("5.0.0", "`REPLICAOF`"),
    row(
        "failover",
        -1,
        ADMIN.union(Flags::STALE).union(Flags::RECORDED),
        failover::failover,
        "6.2.0",
        "Promotes a replica, and demotes this primary.",
        "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds] [FOUND]",
    )
    .cluster_error(
        "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.",
    ),
    row(
        "role",
        1,
        ANYWHERE.union(Flags::FAST).union(Flags::NOSCRIPT),
        replica::role,
        "2.8.12",
        "Returns the server's replication role and state.",
        "",
    )
    .with(Flags::INSPECTS)
    .also(Categories::ADMIN.union(Categories::DANGEROUS)),
];
