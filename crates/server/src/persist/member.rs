//! The empty file `sync.on`, which says that this server has last run with `min-sync-replicas`.
//!
//! A start without that directive would take writes beside the group's leader. That happens after a CONFIG SET
//! without REWRITE, so such a start fails unless the directive is an explicit 0. `sync.id` says the same, but
//! without `appendfsync always` it exists only after a clean stop.
//!
//! Failure: an error is logged, because a server without data files must work in a read-only directory.

use std::io;

use anyhow::ensure;
use ochre_config::{Settings, table};
use ochre_disk::{self as disk, File, Mode};
use ochre_engine::engine::Engine;

use super::identity;
use crate::process::{log, reason};

const NAME: &str = "sync.on";

/// Stops a start of a member that has lost its `min-sync-replicas`.
pub(crate) fn check_before_load(engine: &Engine, settings: &Settings) -> anyhow::Result<()> {
    let is_stated = engine.config.lock().is_stated(const { table::id("min-sync-replicas") });
    let was_member = disk::may_exist(&settings.dir.join(NAME)) || identity::exists(settings);
    ensure!(
        settings.sync_replicas > 0 || is_stated || !was_member,
        "The data in {} belongs to a member of a group, but min-sync-replicas is not set, so this server \
         could take writes beside the group's primary. Set it again. To leave the group, start once with \
         --min-sync-replicas 0. Exiting.",
        settings.dir.display()
    );
    store(settings);
    Ok(())
}

/// Makes the file agree with the settings.
pub(crate) fn store(settings: &Settings) {
    if let Err(error) = try_store(settings) {
        log::warning(&format!("Cannot update the file {NAME}: {}", reason(&error)));
    }
}

fn try_store(settings: &Settings) -> io::Result<()> {
    let path = settings.dir.join(NAME);
    if settings.sync_replicas > 0 {
        return File::create_log(&path, Mode::UMASK).map(drop);
    }
    if !disk::may_exist(&path) {
        return Ok(());
    }
    disk::remove(&path)?;
    disk::sync_directory(&settings.dir)
}
