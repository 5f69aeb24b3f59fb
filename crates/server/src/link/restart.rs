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

use ochre_config::Settings;
use ochre_disk as disk;
use ochre_engine::engine::Engine;
use ochre_engine::state::primary_link::{Freshness, LostHistory};
use ochre_engine::state::snapshots::Work;

use super::transfer::is_empty;
use crate::persist::save;
use crate::process::{log, reason, unfinished_snapshot};

/// Time for which a replica waits for a failover, in milliseconds.
const HOLD_MS: i64 = 30_000;
/// Age after which a kept file is replaced even by a smaller one, in seconds.
const KEPT_FOR_S: i64 = 24 * 3600;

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
    let _claim = engine.saves.claim_urgently(Work::Copy, engine.host.now().steady_ms / 1000);
    let write = || {
        let now = engine.host.now();
        let file = save::write_aside(engine, &unfinished_snapshot(&settings.dir), now)?;
        let bytes = disk::metadata(file.path())?.bytes;
        let first = settings.dbfilename.with_added_extension("before-resync");
        let is_precious = match disk::metadata(&first) {
            Ok(old) => old.bytes > bytes && now.unix_ms / 1000 - old.modified_s() < KEPT_FOR_S,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        let path = if is_precious { first.with_added_extension("2") } else { first };
        file.commit(&path).map(|()| path)
    };
    write()
}
