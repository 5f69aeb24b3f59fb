//! Takes up the replication history of the data that a start has loaded.
//!
//! A replica goes on from the file's offset. A primary begins a new history there, and its replicas
//! go on if they are within its backlog. An AOF restores that backlog. After a snapshot it holds only
//! the deletions of the keys that the load has found expired.
//!
//! A torn AOF may end in commands without a seal. A primary counts them as its own first writes.
//! Other data of an unknown position begins a history without ancestors, which no comparison trusts.

use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::Ordering;

use ochre_aof::manifest::Manifest;
use ochre_aof::verify::Verdict;
use ochre_base::trace::{self, Trace};
use ochre_disk::{self as disk, File};
use ochre_engine::actions::history::{self, Position};
use ochre_engine::actions::{group, restart};
use ochre_engine::engine::Engine;
use ochre_replication::lineage::{Lineage, Point, is_id};

use super::load::{Expired, Origin};
use crate::process::log;

/// Adopts the replication position of the loaded snapshot in `path`.
pub(super) fn after_snapshot(engine: &Engine, path: &Path, expired: Expired) -> io::Result<()> {
    let position = position_of_snapshot(path, engine.saves.state().loaded_keys)?;
    let _all = engine.shards.lock_all();
    history::adopt(engine, position);
    restart::note_start(engine);
    let offset = engine.log.end();
    if engine.log.follows() {
        log::notice(&format!(
            "Loaded replication state from the RDB: a partial resync can start at offset {offset}"
        ));
    } else if engine.log.is_on() {
        match expired.deletions(&engine.log) {
            Some(mut deletions) => {
                restart::note_expiry(engine, &deletions);
                engine.log.append(&mut deletions);
            }
            // The deletions do not fit the backlog. The gap forces a full synchronization.
            None => history::skip(engine, 1),
        }
    }
    Ok(())
}

/// The replication position of a snapshot with this number of keys. A snapshot that records none
/// begins a new history. Its ID is derived from the file's size and first bytes, which include the
/// save date, so each startup on that file gets the same ID.
pub(super) fn position_of_snapshot(path: &Path, keys: u64) -> io::Result<Position> {
    let stated = Origin::read(File::open(path)?).position();
    if let Some(position) = stated.filter(|it| keys == 0 || it.lineage.last_write != Point::EMPTY) {
        return Ok(position);
    }
    let lineage = Lineage::at(id_of_snapshot(path)?, Point::Unlogged(keys.max(1)));
    Ok(Position { lineage, db: 0, membership: None })
}

/// An ID that all copies of a snapshot file have.
pub(super) fn id_of_snapshot(path: &Path) -> io::Result<String> {
    /// Number of leading bytes that identify a snapshot file.
    const SAMPLE: u64 = 4096;
    let mut sample = disk::metadata(path)?.bytes.to_le_bytes().to_vec();
    File::open(path)?.take(SAMPLE).read_to_end(&mut sample)?;
    Ok(history::id_of(&sample))
}

/// Adopts the replication position at the end of the loaded AOF in `dir`. `verdicts` has one
/// entry for each file.
pub(super) fn after_aof(
    engine: &Engine,
    dir: &Path,
    manifest: &Manifest,
    verdicts: &[Verdict],
) -> io::Result<()> {
    let last = manifest.files().zip(verdicts).filter(|(_, verdict)| verdict.sealed > 0).last();

    // The bytes after the last seal of the whole AOF. They may span several files.
    let mut unsealed = 0;
    for verdict in verdicts {
        if verdict.sealed > 0 {
            unsealed = 0;
        }
        unsealed += verdict.good.saturating_sub(verdict.sealed);
    }

    let base = manifest.base.as_ref().map(|base| File::open(&dir.join(&base.name))).transpose()?;
    let is_base_foreign = base.is_some_and(|file| Origin::read(file).is_no_base);
    // With a backup as its base, the AOF would have no position at the next start either.
    engine.saves.change(|state| state.rewrite_scheduled |= is_base_foreign);

    // A diverged member will replace its data. It needs the position to know what it has acknowledged.
    let is_diverged = group::with(engine, |machine| machine.is_diverged());
    // After an edit, a replaced base or a failed command, the data is that of no position.
    let is_sound = verdicts.iter().all(|verdict| verdict.edited.is_none())
        && !is_base_foreign
        && (engine.replicas.stream_errors.load(Ordering::Relaxed) == 0 || is_diverged)
        && (unsealed == 0 || !(engine.primary_link.is_on() || engine.group.has_group_data()));

    let mut found = None;
    let mut backlog = Vec::new();
    if is_sound && let Some((entry, verdict)) = last {
        let mut file = File::open(&dir.join(&entry.name))?;
        found = position_of_aof(&mut file, verdict);
        backlog = verdict.backlog(&mut file, engine.log.limit() as u64)?;
    }
    let Some(position) = found else {
        log::notice("The AOF has no replication position");
        after_recovery(engine);
        return Ok(());
    };

    let current = &position.lineage.current;
    if unsealed > 0 {
        log::notice("The AOF has no replication position after its last checksum");
        trace::emit(|| Trace::AofTailUnchecked);
    } else if let Point::Logged(offset) = current.end {
        log::notice(&format!("The AOF ends at replication ID {}, offset {offset}", current.id));
    }

    let _all = engine.shards.lock_all();
    // The replay has found the newest membership.
    history::adopt(engine, Position { membership: engine.group.membership(), ..position });
    engine.log.restore_backlog(&backlog);
    restart::note_start(engine);
    if unsealed > 0 {
        history::skip(engine, unsealed);
    }
    Ok(())
}

/// The replication position at the last seal of one file.
pub(super) fn position_of_aof(file: &mut File, verdict: &Verdict) -> Option<Position> {
    // Without a seal, only the snapshot at the start of the file can state a position.
    if verdict.sealed == verdict.start {
        return Origin::read(file).position();
    }
    let noted = verdict.position.as_ref().filter(|noted| is_id(&noted.id))?;
    let mut lineage = Lineage::parse(&noted.lineage);
    if let Some(lineage) = &mut lineage {
        lineage.last_write = verdict.stream.last_write.map_or(lineage.last_write, Point::Logged);
        lineage.idle = lineage.idle.saturating_add(verdict.stream.idle);
    }
    let id = Some(noted.id.clone());
    let db = verdict.stream.db;
    Origin { id, offset: Some(noted.offset), lineage, db, ..Origin::default() }.position()
}

/// Begins a replication history without ancestors, for loaded data of no known position.
pub(super) fn after_recovery(engine: &Engine) {
    let _all = engine.shards.lock_all();
    history::forget(engine);
    if engine.group.has_group_data() {
        history::follow(engine);
    }
}
