//! Directives for backups and the format of data files.

use super::{INT_MAX, count};
use crate::directive::{Directive, Kind, row};

pub(super) const ROWS: &[Directive] = &[
    row(
        "backup-url",
        Kind::Text,
        "",
        "Destination of backups: `file:///dir`, `s3://bucket/prefix`, `az://` or `gs://`; empty \
         disables backups. Use one destination for each data set.",
    )
    .protected(),
    row(
        "backup-schedule",
        Kind::Schedule,
        "daily",
        "Backup interval: the start of each hour, day or week (UTC), or a number of seconds.",
    ),
    row(
        "backup-keep-last",
        count(0, INT_MAX, "backups"),
        "8",
        "Number of the newest backups to retain, whatever their times.",
    ),
    row(
        "backup-keep-hourly",
        count(0, INT_MAX, "backups"),
        "24",
        "Number of hourly backups to retain.",
    ),
    row(
        "backup-keep-daily",
        count(0, INT_MAX, "backups"),
        "7",
        "Number of daily backups to retain.",
    ),
    row(
        "backup-keep-weekly",
        count(0, INT_MAX, "backups"),
        "4",
        "Number of weekly backups to retain.",
    ),
    row(
        "backup-verify",
        Kind::Bool,
        "yes",
        "Read and verify each new backup before older ones are deleted.",
    ),
    row(
        "restore-url",
        Kind::Text,
        "",
        "Backup, or directory of backups, to load if the server starts without data files. See \
         docs/backups.md.",
    )
    .protected(),
    row(
        "restore-id",
        Kind::HostName,
        "",
        "Name under which `restore-url` restores only once, even if the data files are lost again. A \
         marker beside the backup records that.",
    )
    .immutable(),
    row(
        "recovery-hold",
        count(0, INT_MAX, "seconds"),
        "3600",
        "Retention time of the data files that RECOVER needs to undo a mass deletion; 0 retains \
         none.",
    ),
    row(
        "save-format",
        Kind::Choice(&[
            ("auto", -1),
            ("redis-7.0", 0),
            ("redis-7.2", 1),
            ("redis-8", 2),
            ("valkey-9", 3),
        ]),
        "auto",
        "Server that must be able to load the snapshots, append-only files, backups and DUMP \
         payloads. A save fails if the data does not fit that format. `auto` targets Redis 7.0 \
         and later. If hash fields have a TTL, it targets Redis 8, or Valkey 9 with `compat \
         valkey-9`. Replicas always get a format that they can load.",
    ),
];
