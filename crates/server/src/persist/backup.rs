//! The backup thread: takes scheduled snapshots, uploads and verifies them, and applies the
//! retention policy.
//!
//! The snapshot is written to a temporary file in the working directory, so a slow
//! destination delays nothing else. It waits for running or scheduled snapshots. The newest backup
//! is determined by listing the destination: at startup, after a URL change and after each backup.
//!
//! The directives are polled about once a second, so CONFIG SET needs no message.
//!
//! **Failure.** Errors are logged, shown in INFO and retried with exponential back-off from one
//! second to five minutes. A backup that fails verification is deleted and counts as a failure. Old
//! backups are pruned only after a successful one. A pruning error does not fail the backup and is
//! retried later.
//!
//! **Shutdown** cancels a running backup. The thread notices within 100 ms, or in a directory after
//! the current part. It cleans up for at most a few seconds.

use std::io;
use std::path::Path;
use std::time::Duration;

use ochre_backup::{Destination, Keep, Schedule, name, retry_after_s, surplus};
use ochre_base::clock::UnixTime;
use ochre_config::snapshot::BackupSettings;
use ochre_config::special;
use ochre_disk::Replacement;
use ochre_engine::engine::Engine;
use ochre_engine::state::primary_link::Freshness;
use ochre_engine::state::snapshots::Backup;
use ochre_engine::state::snapshots::Work;
use ochre_os::thread::{self, JoinHandle};
use ochre_rdb::LoadError;

use super::save;
use crate::process::clock::Clock;
use crate::process::{instance, log, reason};

/// Maximum interval between checks of the settings and the schedule.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Polling interval while another snapshot runs.
const STEP: Duration = Duration::from_millis(20);
/// Polling interval while waiting for the thread to exit.
const END_STEP: Duration = Duration::from_millis(1);

/// The reason that an attempt at a backup has failed.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Destination(#[from] ochre_backup::Error),
    #[error("{}", reason(.0))]
    Snapshot(#[from] io::Error),
    #[error("the data set was reloaded during the snapshot")]
    Reloaded,
    #[error(transparent)]
    ReadBack(io::Error),
    #[error("reading '{name}' back: the content differs from the upload")]
    Differs { name: String },
    #[error("reading '{name}' back: {error}")]
    Corrupt { name: String, error: LoadError },
    #[error("stopped")]
    Stopped,
}

/// Handle to the backup thread.
#[derive(Debug)]
pub(crate) struct Backups {
    engine: &'static Engine,
    thread: JoinHandle,
}

impl Backups {
    /// Starts the thread.
    pub(crate) fn start(engine: &'static Engine, clock: &'static Clock) -> io::Result<Self> {
        let run_id = engine.host.facts().run_id;
        let worker = BackupTask {
            engine,
            clock,
            run_id,

            url: String::new(),
            newest_s: None,
            is_listed: false,
            failures: 0,
            rest_until_s: 0,
        };
        let thread = instance::spawn_joined("backup", move || worker.run())?;
        Ok(Self { engine, thread })
    }

    /// Joins the thread. `Engine::stopping` must be set.
    pub(crate) fn finish(self) {
        self.thread.thread().unpark();
        while !self.thread.is_finished() {
            self.engine.saves.cancel_if(|work| work == Work::Backup);
            thread::sleep(END_STEP);
        }
        // A panic has ended the process already.
        drop(self.thread.join());
    }
}

/// State of the backup thread.
#[derive(Debug)]
struct BackupTask {
    engine: &'static Engine,
    clock: &'static Clock,
    run_id: String,
    /// The destination that the cached state refers to.
    url: String,
    newest_s: Option<i64>,
    /// Whether `newest_s` is known.
    is_listed: bool,
    /// Number of consecutive failures.
    failures: u32,
    /// Earliest time of the next attempt, in Unix seconds.
    rest_until_s: i64,
}

impl BackupTask {
    fn run(mut self) {
        while !self.is_stopping() {
            let settings = self.engine.settings().backup.clone();
            let wait = self.poll(&settings);
            if !self.is_stopping() {
                thread::park_timeout(wait);
            }
        }
    }

    fn is_stopping(&self) -> bool {
        self.engine.is_stopping()
    }

    fn now_s(&self) -> i64 {
        self.clock.now().unix_ms.seconds()
    }

    fn publish(&self, change: impl FnOnce(&mut Backup)) {
        self.engine.saves.change(|state| change(&mut state.backup));
    }

    /// Whether the data deserves a backup, which will displace older ones. That of a replica without a
    /// link, or of a primary that does not lead its group yet, may be empty or old.
    fn has_current_data(&self) -> bool {
        let engine = self.engine;
        let is_current = if engine.primary_link.is_on() {
            let link = &engine.primary_link;
            link.is_linked()
                && link.divergence().is_none()
                && matches!(link.view().freshness, Freshness::At(_))
        } else {
            !engine.group.is_on() || engine.group.leader_term().is_some()
        };
        is_current && !engine.loading.is_on() && !engine.loading.is_incomplete()
    }

    /// Whether there are backups, and this server has started empty and got no write. It may have lost its
    /// files, so its backup must not become the newest.
    fn would_displace_data(&self) -> bool {
        let engine = self.engine;
        self.newest_s.is_some()
            && engine.counters().dirty == 0
            && engine.shards.counts().keys() == 0
    }

    /// Takes a backup if one is due; returns the time until the next check.
    fn poll(&mut self, settings: &BackupSettings) -> Duration {
        if self.url != settings.url {
            self.url.clone_from(&settings.url);
            self.newest_s = None;
            self.is_listed = false;
            self.failures = 0;
            self.rest_until_s = 0;
            let enabled = !self.url.is_empty();
            self.publish(|backup| *backup = Backup { enabled, ..Backup::default() });
        }
        if self.url.is_empty() {
            return POLL_INTERVAL;
        }

        let schedule = schedule(settings);
        let now_s = self.now_s();
        let next_s = if self.is_listed { schedule.next(self.newest_s, now_s) } else { now_s };
        let next_s = next_s.max(self.rest_until_s);
        self.publish(|backup| backup.next_s = next_s);
        if !self.has_current_data() || self.would_displace_data() {
            return POLL_INTERVAL;
        }
        if next_s > now_s {
            return POLL_INTERVAL.min(until(next_s, self.clock.now().unix_ms));
        }

        match self.attempt(settings, schedule) {
            Ok(()) => {
                self.failures = 0;
                self.rest_until_s = 0;
                self.publish(|backup| backup.error.clear());
            }
            Err(_) if self.is_stopping() => {}
            Err(why) => {
                self.failures = self.failures.saturating_add(1);
                let wait_s = retry_after_s(self.failures);
                self.rest_until_s = self.now_s() + wait_s;
                log::warning(&format!("Backup failed: {why}. Trying again in {wait_s} seconds."));
                self.publish(|backup| backup.error = why.to_string());
            }
        }
        Duration::ZERO
    }

    fn attempt(
        &mut self,
        settings: &BackupSettings,
        schedule: Schedule,
    ) -> Result<(), BackupError> {
        let engine = self.engine;
        let stop = move || engine.is_stopping();
        let destination = Destination::open(&settings.url, &stop)?;

        if !self.is_listed {
            let found = destination.list()?;
            if let Some(newest) = found.first() {
                self.newest_s = Some(newest.at_s);
                let url = destination.url_of(&newest.name);
                self.publish(|backup| {
                    backup.last_s = newest.at_s;
                    backup.last_url = url;
                });
            }
            self.is_listed = true;
        }

        if !schedule.is_due(self.newest_s, self.now_s()) || self.would_displace_data() {
            return Ok(());
        }

        self.publish(|backup| backup.in_progress = true);
        let result = self.back_up(&destination, settings);
        self.publish(|backup| backup.in_progress = false);
        result
    }

    fn back_up(
        &mut self,
        destination: &Destination<'_>,
        settings: &BackupSettings,
    ) -> Result<(), BackupError> {
        let dir = self.engine.settings().dir.clone();
        let path = dir.join("temp-backup.rdb");
        let (file, at_s) = self.take(&path)?;

        let name = name::of(&self.run_id, at_s);
        let sent = destination.send(file.path(), &name)?;
        drop(file);
        if settings.verify {
            verify(destination, &name, sent)?;
        }

        let url = destination.url_of(&name);
        log::notice(&format!("Backup of {} bytes saved to {url}", sent.bytes));
        self.newest_s = Some(at_s);
        self.publish(|backup| {
            backup.last_s = at_s;
            backup.last_bytes = sent.bytes;
            backup.last_url = url;
        });

        let keep = Keep {
            last: settings.keep_last,
            hourly: settings.keep_hourly,
            daily: settings.keep_daily,
            weekly: settings.keep_weekly,
        };
        if let Err(error) = remove_old(destination, keep) {
            log::warning(&format!(
                "Failed to delete old backups, will retry after the next one: {error}"
            ));
        }
        Ok(())
    }

    /// Writes a snapshot once no other is running. Also returns the Unix second that the snapshot
    /// represents.
    fn take(&self, file: &Path) -> Result<(Replacement, i64), BackupError> {
        let engine = self.engine;
        loop {
            if self.is_stopping() {
                return Err(BackupError::Stopped);
            }
            if engine.loading.is_on() {
                thread::sleep(STEP);
                continue;
            }
            let now = self.clock.now();
            let Some(_claim) = engine.saves.try_claim(Work::Backup, now.steady_ms.second()) else {
                engine.saves.await_idle(STEP);
                continue;
            };
            let written = save::write_for_backup(engine, file, now);
            if engine.loading.is_on() {
                return Err(BackupError::Reloaded);
            }
            return Ok((written?, now.unix_ms.seconds()));
        }
    }
}

/// The time until a Unix second begins.
fn until(at_s: i64, now_ms: UnixTime) -> Duration {
    let ms = at_s.saturating_mul(1000).saturating_sub(now_ms.as_millis());
    Duration::from_millis(u64::try_from(ms).unwrap_or(0).max(20))
}

fn schedule(settings: &BackupSettings) -> Schedule {
    match settings.schedule {
        special::Schedule::Hourly => Schedule::HOURLY,
        special::Schedule::Daily => Schedule::DAILY,
        special::Schedule::Weekly => Schedule::WEEKLY,
        special::Schedule::Seconds(seconds) => Schedule::every(seconds),
    }
}

/// Reads a backup back and compares it with what was sent. Deletes it on a mismatch.
fn verify(
    destination: &Destination<'_>,
    name: &str,
    sent: ochre_backup::Sent,
) -> Result<(), BackupError> {
    let object = destination.read(name)?;
    let bytes = object.size();
    let mismatch = match ochre_backup::inspect(object, bytes) {
        Ok(found) if found.bytes == sent.bytes && found.sum == sent.sum => return Ok(()),
        Ok(_) => BackupError::Differs { name: name.to_owned() },
        // A read error does not prove corruption, so keep the backup. A restore validates it.
        Err(LoadError::Io(error)) => return Err(BackupError::ReadBack(error)),
        Err(error) => BackupError::Corrupt { name: name.to_owned(), error },
    };
    if let Err(error) = destination.remove(name) {
        log::warning(&format!("Failed to delete a corrupt backup: {error}"));
    }
    Err(mismatch)
}

fn remove_old(destination: &Destination<'_>, keep: Keep) -> Result<(), ochre_backup::Error> {
    let found = destination.list()?;
    let times: Vec<i64> = found.iter().map(|found| found.at_s).collect();
    for at in surplus(&times, keep) {
        destination.remove(&found[at].name)?;
        log::verbose(&format!("Deleted backup {} under the retention policy", found[at].name));
    }
    Ok(())
}
