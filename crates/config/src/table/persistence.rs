//! Persistence directives: snapshots and the append-only file.

use super::{INT_MAX, bytes, count};
use crate::directive::{Directive, Kind, row};

const NO_AOF: &str = "the append-only file is written in another way";

pub(super) const ROWS: &[Directive] = &[
    row(
        "save",
        Kind::Save,
        "3600 1 300 100 60 10000",
        "Snapshot schedule, as pairs of seconds and changes. A snapshot starts when both numbers \
         of a pair are reached.",
    ),
    row(
        "dbfilename",
        Kind::FileName("dbfilename can't be a path, just a filename"),
        "dump.rdb",
        "File name of the snapshot.",
    )
    .protected(),
    row(
        "rdbcompression",
        Kind::Choice(&[("no", 0), ("yes", 1), ("lzf", 2), ("lz4", 3), ("zstd", 4)]),
        "yes",
        "Compress strings in snapshots. Valkey's `lzf`, `lz4` and `zstd` all mean `yes`.",
    ),
    row(
        "rdbchecksum",
        Kind::Bool,
        "yes",
        "Write a checksum at the end of snapshots, and verify it when loading.",
    )
    .immutable(),
    row(
        "restart-protection",
        Kind::Bool,
        "yes",
        "Prevent a primary that restarts with less data from overwriting its replicas.",
    ),
    row(
        "rdb-del-sync-files",
        Kind::Bool,
        "no",
        "Delete the snapshot of a full sync after loading it, if persistence is off.",
    ),
    row(
        "rdb-save-incremental-fsync",
        Kind::Bool,
        "yes",
        "Sync a snapshot to disk incrementally while writing it.",
    ),
    row(
        "rdb-version-check",
        Kind::Choice(&[("strict", 0), ("relaxed", 1)]),
        "relaxed",
        "Whether a snapshot or payload of an unknown version is refused, or loaded if all its \
         types are known.",
    ),
    row(
        "unknown-module-data",
        Kind::Choice(&[("refuse", 0), ("skip", 1)]),
        "refuse",
        "Whether to refuse a snapshot that has unknown module types or unsupported indexes, or to \
         load it without them.",
    ),
    row(
        "aof-load-corrupt-tail-max-size",
        bytes(0),
        "0",
        "Maximum size of a corrupt AOF tail that is truncated at startup.",
    )
    .inert("a corrupt file is refused; ochre-check-aof --fix repairs it"),
    row(
        "stop-writes-on-bgsave-error",
        Kind::Bool,
        "yes",
        "Refuse writes after a failed snapshot, until one succeeds.",
    ),
    row("appendonly", Kind::Bool, "no", "Log every write to the append-only file.")
        .actions(&["lock-aof", "switch-aof"])
        .denied_while_loading(),
    row(
        "appendfsync",
        Kind::Choice(&[("everysec", 1), ("always", 2), ("no", 0)]),
        "everysec",
        "Policy for syncing the append-only file to disk.",
    ),
    row(
        "appendfilename",
        Kind::FileName("appendfilename can't be a path, just a filename"),
        "appendonly.aof",
        "Base name of the append-only files.",
    )
    .immutable(),
    row(
        "appenddirname",
        Kind::FileName("appenddirname can't be a path, just a dirname"),
        "appendonlydir",
        "Directory of the append-only files.",
    )
    .immutable(),
    row(
        "no-appendfsync-on-rewrite",
        Kind::Bool,
        "no",
        "Do not sync while the append-only file is being rewritten.",
    )
    .inert(NO_AOF),
    row(
        "auto-aof-rewrite-percentage",
        count(0, INT_MAX, "percent"),
        "100",
        "Growth of the AOF that triggers a rewrite; 0 disables automatic rewrites.",
    ),
    row(
        "auto-aof-rewrite-min-size",
        bytes(0),
        "64mb",
        "Minimum size of the AOF for an automatic rewrite.",
    ),
    row(
        "aof-load-truncated",
        Kind::Bool,
        "yes",
        "Load an append-only file whose last command is incomplete.",
    ),
    row(
        "aof-use-rdb-preamble",
        Kind::Bool,
        "yes",
        "Write the base of a rewritten AOF in the RDB format.",
    ),
    row(
        "aof-timestamp-enabled",
        Kind::Bool,
        "no",
        "Write timestamp annotations to the append-only file.",
    ),
    row(
        "aof-rewrite-incremental-fsync",
        Kind::Bool,
        "yes",
        "Sync the AOF to disk incrementally during a rewrite.",
    )
    .inert(NO_AOF),
    row(
        "aof-disable-auto-gc",
        Kind::Bool,
        "no",
        "Keep obsolete append-only files after a rewrite.",
    )
    .actions(&["end-aof-history"])
    .hidden(),
];
