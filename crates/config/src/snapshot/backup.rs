//! The typed view of backups, and of the format of data files.

use ochre_base::compat::Compat;

use super::declare::{get, settings};
use crate::special::Schedule;
use crate::store::Config;

settings! {
    /// The backup and restore settings.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct BackupSettings from config {
        /// Destination of scheduled backups; empty for no backups.
        pub url: String = "backup-url",
        /// Interval between backups (`backup-schedule`).
        pub schedule: Schedule = {
            // The schedule was validated when it was set.
            Schedule::parse(&get!(config, "backup-schedule", Vec<u8>)).unwrap_or(Schedule::Daily)
        },
        /// Number of the newest backups to keep.
        pub keep_last: u64 = "backup-keep-last",
        /// Number of hourly backups to keep.
        pub keep_hourly: u64 = "backup-keep-hourly",
        /// Number of daily backups to keep.
        pub keep_daily: u64 = "backup-keep-daily",
        /// Number of weekly backups to keep.
        pub keep_weekly: u64 = "backup-keep-weekly",
        /// Whether each backup is read back and verified.
        pub verify: bool = "backup-verify",
        /// Backup to restore when the server starts without data; empty for none.
        pub restore_url: String = "restore-url",
        /// The name under which that restore happens only once; empty for each start without data.
        pub restore_id: String = "restore-id",
        /// Time for which the files needed to undo a mass deletion are kept, in seconds.
        pub recovery_hold_s: i64 = "recovery-hold",
    }
}

/// Reads `save-format`; `None` means that the format is derived from `compat`.
pub(super) fn save_format(config: &Config) -> Option<Compat> {
    match get!(config, "save-format", i64) {
        number @ 0.. => Some(Compat::of(number)),
        _ => None,
    }
}
