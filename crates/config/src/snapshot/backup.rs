//! The typed view of backups, and of the format of data files.

use ochre_base::compat::Compat;

use super::text_of;
use crate::special::Schedule;
use crate::store::Config;
use crate::table::id;

/// The backup and restore settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSettings {
    /// Destination of scheduled backups (`backup-url`); empty for no backups.
    pub url: String,
    /// Interval between backups (`backup-schedule`).
    pub schedule: Schedule,
    /// Number of hourly backups to keep (`backup-keep-hourly`).
    pub keep_hourly: u64,
    /// Number of daily backups to keep (`backup-keep-daily`).
    pub keep_daily: u64,
    /// Number of weekly backups to keep (`backup-keep-weekly`).
    pub keep_weekly: u64,
    /// Whether each backup is read back and verified (`backup-verify`).
    pub verify: bool,
    /// Backup to restore when the server starts without data (`restore-url`); empty for none.
    pub restore_url: String,
    /// Time for which files are held after a mass deletion (`recovery-hold`), in seconds.
    pub recovery_hold_s: i64,
}

impl BackupSettings {
    /// Builds the backup settings from the current configuration.
    pub(super) fn of(config: &Config) -> Self {
        let count = |id| config.int(id).unsigned_abs();
        let schedule = Schedule::parse(config.text(const { id("backup-schedule") }));
        Self {
            url: text_of(config.text(const { id("backup-url") })),
            // The schedule was validated when it was set.
            schedule: schedule.unwrap_or(Schedule::Daily),
            keep_hourly: count(const { id("backup-keep-hourly") }),
            keep_daily: count(const { id("backup-keep-daily") }),
            keep_weekly: count(const { id("backup-keep-weekly") }),
            verify: config.boolean(const { id("backup-verify") }),
            restore_url: text_of(config.text(const { id("restore-url") })),
            recovery_hold_s: config.int(const { id("recovery-hold") }),
        }
    }
}

/// Reads `save-format`; `None` means that the format is derived from `compat`.
pub(super) fn save_format(config: &Config) -> Option<Compat> {
    match config.int(const { id("save-format") }) {
        number @ 0.. => Some(Compat::of(number)),
        _ => None,
    }
}
