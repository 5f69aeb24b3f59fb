//! The loaded keys of a cluster node that belong to other shards, and that its start would delete.
//!
//! In the node's own files they remain from slots that have moved, so their new owner has them. In a backup,
//! or in the file of another shard, they may exist nowhere else. Such a start fails.

use std::io;

use ochre_disk::File;
use ochre_engine::cluster::data::foreign_slots;
use ochre_engine::engine::Engine;

use super::aof::directory::Directory;
use super::aof::load::begins_with_snapshot;
use super::keep;
use super::load::Origin;
use crate::process::reason;

/// The reason that a node does not start on its data.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForeignKeysError {
    #[error(
        "The loaded data may be a backup, or come from another shard. It has keys in {slots} slots that other \
         nodes own, such as slot {first}, and this node would delete them. Give this shard the slots that \
         the data had, or start once with --skip-unloadable to go on without those keys. Exiting."
    )]
    OtherSlots { slots: usize, first: u16 },
    #[error("Cannot keep a copy of the loaded keys that other nodes own: {}. Exiting.", reason(.0))]
    Io(#[from] io::Error),
}

/// Fails if the start must not delete the loaded keys of other shards. Otherwise keeps a copy of them.
pub(crate) fn check(engine: &'static Engine) -> Result<(), ForeignKeysError> {
    let slots = foreign_slots(engine);
    let Some(&first) = slots.first() else { return Ok(()) };
    if !is_own_data(engine)? {
        if !engine.loading.skips_unloadable() {
            return Err(ForeignKeysError::OtherSlots { slots: slots.len(), first });
        }
        // The next start then finds a snapshot of this shard.
        let has_aof = engine.settings().append_only;
        engine.saves.change(|state| {
            state.rewrite_scheduled |= has_aof;
            state.scheduled |= !has_aof;
        });
    }
    Ok(keep::loaded_data(engine)?)
}

/// Whether the loaded snapshot, or the base of the loaded AOF, may have been written in this shard.
fn is_own_data(engine: &Engine) -> io::Result<bool> {
    let settings = &engine.settings();
    let mut path = settings.dbfilename.clone();
    if settings.append_only {
        let directory = Directory::of(settings);
        let Some(base) = directory.stored_manifest()?.and_then(|it| it.base) else {
            return Ok(true);
        };
        path = directory.path.join(base.name);
    }

    let mut file = File::open(&path)?;
    if !begins_with_snapshot(&mut file)? {
        return Ok(true);
    }
    let origin = Origin::read(file);
    let own = engine.cluster.handle().map(|handle| handle.view().me().shard.to_string());
    // A backup has no position. Neither has the base of an AOF of Redis.
    let is_backup = origin.is_no_base && origin.position().is_none();
    Ok(!is_backup && (origin.shard.is_none() || origin.shard == own))
}
