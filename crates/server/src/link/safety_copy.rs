//! **No full synchronization replaces data without a proof or a copy.**
//!
//! The proof is that the primary has all writes of this server, whichever role that had before.
//! Without it, the data is saved beside the RDB file. The copy is made while the primary's snapshot
//! arrives, and the old data stays until the copy is durable.
//!
//! Limit: two files. The larger copy keeps the first name for a day, so a primary that restarts again
//! and again neither costs the first copy nor fills the disk.
//!
//! Failure: without a copy, data that is provably ahead of the primary's stays, and the link tries again.
//! Other data is replaced as in Redis, or else a small disk would cost a replica after each failover.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use ochre_base::plant;
use ochre_base::trace::{self, Trace};
use ochre_config::Settings;
use ochre_disk as disk;
use ochre_engine::actions::restart;
use ochre_engine::engine::Engine;
use ochre_engine::state::primary_link::Freshness;
use ochre_engine::state::snapshots::Work;
use ochre_os::channel::{Receiver, RecvTimeoutError, channel};
use ochre_replication::lineage::{Lineage, Point, Relation};

use super::error::LinkError;
use super::transfer::is_empty;
use crate::persist::safety_copies::BEFORE_RESYNC;
use crate::persist::save;
use crate::process::{instance, log, reason, unfinished_snapshot};

/// Age in seconds after which a safety copy is replaced even by a smaller one.
const KEPT_FOR_S: i64 = 24 * 3600;

/// The newest copy of the data before a full synchronization. It serves all attempts to replace
/// the same data.
#[derive(Debug, Default)]
pub(super) struct SafetyCopy {
    /// The lineage of the copied data.
    copied: Option<Lineage>,
    /// Receives whether the copy has succeeded; `None` if no copy is being made.
    outcome: Option<Receiver<bool>>,
    /// The present synchronization must fail if the copy does.
    is_required: bool,
}

impl SafetyCopy {
    /// Starts a safety copy of the data, if its lineage and its relation to the primary's data
    /// require one.
    pub(super) fn begin(&mut self, engine: &'static Engine, lineage: &Lineage, relation: Relation) {
        let settings = &engine.settings();
        let view = engine.primary_link.view();
        // Keys in a data set that has had no write, as after DEBUG POPULATE, are in no history.
        let is_proved = relation == Relation::Behind && lineage.last_write != Point::EMPTY;
        // A replica that leaves its shard leaves the data with that shard.
        let is_left = view.freshness == Freshness::Unrelated && view.has_left_data;
        let has_data = !is_empty(engine) || !engine.scripts.sources().is_empty();
        let mut is_needed = settings.restart_protection && has_data && !is_proved && !is_left;
        plant!(NoCopyAfterRestart, is_needed &= view.freshness != Freshness::Unknown);

        // This forgets a copy that has failed.
        self.receive(Duration::ZERO);
        self.is_required = is_needed && relation == Relation::Ahead;
        if !is_needed || self.copied.as_ref() == Some(lineage) {
            return;
        }

        log::warning(match relation {
            Relation::Ahead => {
                "The primary lacks writes that this server has. They will be dropped."
            }
            _ => "The primary may lack writes that this server has.",
        });
        if settings.rdb_del_sync_files && settings.save_points.is_empty() && !settings.append_only {
            return log::warning("rdb-del-sync-files forbids a copy of the old data on disk.");
        }

        let (sender, outcome) = channel();
        let spawned = instance::spawn("set-aside", move || {
            let result = copy(engine);
            if let Err(error) = &result {
                warn(error);
            }
            // The link may have lost interest in the outcome.
            _ = sender.send(result.is_ok());
        });
        if let Err(error) = spawned {
            warn(&error);
        }

        self.copied = Some(lineage.clone());
        self.outcome = Some(outcome);
    }

    /// Waits for the copy, at most for `timeout`. Returns whether the data may be dropped now.
    pub(super) fn await_end(&mut self, timeout: Duration) -> Result<bool, LinkError> {
        match self.receive(timeout) {
            Some(false) if self.is_required => Err(LinkError::NoSafetyCopy),
            outcome => Ok(outcome.is_some()),
        }
    }

    /// Returns `None` while the copy is being made, and `false` once if it has failed.
    fn receive(&mut self, timeout: Duration) -> Option<bool> {
        let Some(outcome) = &self.outcome else { return Some(true) };
        let is_saved = match outcome.recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) => return None,
            outcome => outcome.is_ok_and(|is_saved| is_saved),
        };
        self.outcome = None;
        if !is_saved {
            self.copied = None;
        }
        Some(is_saved)
    }
}

fn warn(error: &io::Error) {
    log::warning(&format!("Saving the old data failed: {}", reason(error)));
}

fn copy(engine: &'static Engine) -> io::Result<()> {
    let settings = &engine.settings();
    let now = engine.host.now();
    let _claim = engine.saves.claim_urgently(Work::Copy, now.steady_ms.second());
    let file = save::write_for_backup(engine, &unfinished_snapshot(&settings.dir), now)?;
    let path = make_room(settings, disk::metadata(file.path())?.bytes, now.unix_ms.seconds())?;
    file.commit(&path)?;
    log::warning(&format!("The old data is in {}.", settings.shown(&path)));
    trace::emit(|| Trace::SafetyCopySaved);
    restart::note_copy(engine, settings.shown(&path).to_string(), now.unix_ms.seconds());
    Ok(())
}

fn names(settings: &Settings) -> [PathBuf; 2] {
    let first = settings.dbfilename.with_added_extension(BEFORE_RESYNC);
    let second = first.with_added_extension("2");
    [first, second]
}

/// Returns the file name for a new safety copy of `bytes` bytes. If the new copy takes the first of
/// the two names, the copy that had it moves to the second.
fn make_room(settings: &Settings, bytes: u64, unix_s: i64) -> io::Result<PathBuf> {
    let [first, second] = names(settings);
    match disk::metadata(&first) {
        Ok(old) if old.bytes > bytes && unix_s - old.modified_s() < KEPT_FOR_S => Ok(second),
        Ok(_) => {
            if disk::may_exist(&second) {
                disk::remove(&second)?;
            }
            disk::move_file(&first, &second)?;
            Ok(first)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(first),
        Err(_) => Ok(second),
    }
}

/// Reports the newest safety copy of an earlier process again, so that a restart does not hide it.
pub(super) fn report_existing(engine: &Engine) {
    let settings = &engine.settings();
    let dated = |path: PathBuf| Some((disk::metadata(&path).ok()?.modified_s(), path));
    if let Some((unix_s, path)) = names(settings).into_iter().filter_map(dated).max() {
        restart::note_copy(engine, settings.shown(&path).to_string(), unix_s);
    }
}
