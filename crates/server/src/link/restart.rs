//! The replica's answer to a primary that has restarted without the history that they shared.
//!
//! A full synchronization would replace the last copy of the data by an empty or older one. So the
//! replica ends the attempt. If sentinels watch it, it keeps its data for [`HOLD_MS`] and says so in
//! INFO, and an Ochre sentinel fails over. Otherwise, and after that time, it saves its data under
//! another name and synchronizes.
//!
//! An Ochre primary answers NOHISTORY if it has started without any data file. Of any other primary
//! the replica knows only that its ID is new and its offset lower.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use ochre_config::Settings;
use ochre_engine::engine::Engine;
use ochre_engine::state::primary_link::{Freshness, LostHistory};

use super::transfer::is_empty;
use crate::persist::save;
use crate::process::{files, log, reason};

/// Time for which a replica waits for a failover, in milliseconds.
const HOLD_MS: i64 = 30_000;
/// Age after which a kept file is replaced even by a smaller one.
const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
/// Polling interval while another snapshot runs.
const STEP: Duration = Duration::from_millis(10);

/// The replica's stance on its current primary's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Guard {
    /// A lost history ends a synchronization.
    #[default]
    Armed,
    /// A lost history ends a synchronization, but causes no failover: the data is from a file.
    Loaded,
    /// The replica waits for a failover until this steady time, in milliseconds.
    Holding(i64),
    /// The replica accepts the primary's data, whatever it is.
    Lifted,
}

impl Guard {
    /// Whether the next synchronization must not replace the data by an older history.
    pub(super) fn protects(self, engine: &Engine) -> bool {
        let has_followed = matches!(engine.primary_link.view().freshness, Freshness::At(_));
        (self == Self::Loaded || self == Self::Armed && has_followed)
            && engine.runtime().0.settings.restart_protection
            && !is_empty(engine)
    }

    /// Handles a primary that has lost its history. `version` is the role's.
    pub(super) fn on_loss(&mut self, engine: &Engine, version: u64, lost: LostHistory) {
        log::warning("The primary has restarted without the data that this replica has.");
        let now_ms = engine.host.now().steady_ms;
        let before = std::mem::replace(self, Self::Holding(now_ms));
        if before == Self::Armed && engine.is_watched_by_sentinels() {
            log::warning(&format!(
                "Keeping the data for {} seconds, so that the sentinels can fail over. REPLICAOF NO ONE \
                 keeps it for good.",
                HOLD_MS / 1000
            ));
            *self = Self::Holding(now_ms + HOLD_MS);
            engine.primary_link.show(version, |view| view.lost_history = Some(lost));
        }
    }

    /// Whether the replica may connect. Saves the data when a hold ends.
    pub(super) fn may_connect(&mut self, engine: &'static Engine, version: u64) -> bool {
        let Self::Holding(until_ms) = *self else { return true };
        if engine.host.now().steady_ms < until_ms {
            return false;
        }
        engine.primary_link.show(version, |view| view.lost_history = None);
        *self = Self::Lifted;
        let settings = &engine.runtime().0.settings;
        if settings.rdb_del_sync_files && settings.save_points.is_empty() && !settings.append_only {
            log::warning(
                "The primary's data replaces it. rdb-del-sync-files forbids a copy on disk.",
            );
            return true;
        }
        match save_aside(engine, settings) {
            Ok(path) => log::warning(&format!(
                "The primary's data replaces it. The old data is in {}.",
                settings.shown(&path)
            )),
            Err(error) => log::warning(&format!(
                "The primary's data replaces it. Saving the old data failed: {}",
                reason(&error)
            )),
        }
        true
    }
}

/// Saves the data beside the RDB file. A primary that restarts again must not cost the first copy,
/// nor fill the disk. So there are two names, and the larger copy keeps the first for a day.
fn save_aside(engine: &'static Engine, settings: &Settings) -> io::Result<PathBuf> {
    let temporary = settings.dir.join(format!("temp-{}.rdb", std::process::id()));
    while !engine.saves.begin_beside(engine.host.now().steady_ms / 1000) {
        if engine.is_stopping() {
            return Err(io::Error::other("the server is shutting down"));
        }
        std::thread::sleep(STEP);
    }
    let write = || {
        save::write_aside(engine, &temporary, engine.host.now())?;
        let (first, bytes) = (
            settings.dbfilename.with_added_extension("before-resync"),
            temporary.metadata()?.len(),
        );
        let is_precious = first.metadata().is_ok_and(|old| {
            let age = old.modified().ok().and_then(|at| at.elapsed().ok());
            old.len() > bytes && age.is_none_or(|age| age < KEPT_FOR)
        });
        let path = if is_precious { first.with_added_extension("2") } else { first };
        std::fs::rename(&temporary, &path)?;
        files::sync_name(&path).map(|()| path)
    };
    // Only the first error matters.
    let saved = write().inspect_err(|_| drop(std::fs::remove_file(&temporary)));
    engine.saves.end(engine.host.now().steady_ms / 1000, None, false);
    saved
}
