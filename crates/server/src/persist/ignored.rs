//! Reports the RDB file that a start has not loaded, because there is an AOF.
//!
//! The log always names that file. Usually it is the server's own last snapshot, and the AOF has all
//! of its writes. The log warns, and the doctor has a finding, if the file seems to have been restored:
//!
//! - it has writes that the AOF may lack, as a backup of another server has; or
//! - it lacks writes of the AOF, and yet was written after them, as a copy of an old backup is.
//!
//! An old backup of the same data that has kept its date looks like the last snapshot. An AOF without
//! a lineage, as from Redis, cannot be compared.

use std::io;
use std::path::Path;

use ochre_aof::manifest::Manifest;
use ochre_disk as disk;
use ochre_engine::actions::history;
use ochre_engine::engine::Engine;
use ochre_replication::lineage::{Point, Relation};

use super::resume::position_of_snapshot;
use crate::process::{log, reason};

/// Reports the RDB file, if there is one. The AOF in `dir` has been loaded, and its position adopted.
pub(super) fn report(engine: &Engine, dir: &Path, manifest: &Manifest) {
    let settings = &engine.settings();
    if !disk::may_exist(&settings.dbfilename) {
        return;
    }

    let file = settings.shown(&settings.dbfilename);
    let fact = format!("Not loading {file}, because the AOF takes precedence");
    match seems_restored(engine, &settings.dbfilename, dir, manifest) {
        Ok(false) => log::notice(&fact),
        Ok(true) => {
            log::warning(&format!(
                "WARNING: {fact}. The file has other data than the AOF, and the next save overwrites \
                 it, even that of a normal stop. To load it instead, run SHUTDOWN NOSAVE, move {} away, and start again.",
                settings.shown(dir)
            ));
            engine.saves.change(|state| state.has_ignored_snapshot = true);
        }
        Err(error) => log::warning(&format!("{fact}. Cannot compare the two: {}", reason(&error))),
    }
}

fn seems_restored(
    engine: &Engine,
    path: &Path,
    dir: &Path,
    manifest: &Manifest,
) -> io::Result<bool> {
    let aof = history::lineage(engine);
    if aof.ancestors.is_empty() && matches!(aof.current.end, Point::Unlogged(_)) {
        return Ok(false);
    }

    // The number of keys is unknown. With 0, the file counts as having the fewest writes that it can.
    let snapshot = position_of_snapshot(path, 0)?.lineage;
    if snapshot.compare(&aof) != Relation::Behind {
        return Ok(true);
    }

    let mut aof_written_ns = i64::MIN;
    for entry in manifest.files() {
        aof_written_ns = aof_written_ns.max(disk::metadata(&dir.join(&entry.name))?.modified_ns);
    }
    let is_newer = disk::metadata(path)?.modified_ns > aof_written_ns;
    Ok(is_newer && aof.compare(&snapshot) == Relation::Ahead)
}
