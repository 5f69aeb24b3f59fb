//! The file `sync.id`, with which a node of a group keeps its ID over a restart (rule 15 of
//! `docs/internals/sync.md`).
//!
//! Invariant: while the file exists, the data files have all that its ID has acknowledged, and the
//! file has that ID's current term. So it exists in two cases:
//!
//! - `always IDENTITY`: the node acknowledges only what its AOF has synced.
//! - `closed IDENTITY`: the node has shut down. The next start checks the loaded position against the
//!   acknowledged one, and removes the file before it answers anyone.
//!
//! Failure: a missing or damaged file gives the node a new ID, which is always safe. If a vote
//! cannot be stored, it is not given.

use std::io;
use std::path::{Path, PathBuf};

use ochre_base::hash::key_of;
use ochre_config::Settings;
use ochre_config::snapshot::AppendSync;
use ochre_disk as disk;
use ochre_engine::actions::group;
use ochre_engine::engine::Engine;
use ochre_os::sync::Mutex;
use ochre_replication::group::{Identity, Machine};

use super::aof::Aof;
use super::aof::directory::Directory;
use crate::process::{log, reason};

const NAME: &str = "sync.id";
const ALWAYS: &str = "always";
const CLOSED: &str = "closed";

/// The owner of the file.
#[derive(Debug, Default)]
pub(crate) struct IdentityFile {
    /// Held while the file changes. Acknowledgements do not take it.
    writing: Mutex<()>,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    /// The settings let the node keep its ID over a crash.
    is_wanted: bool,
    /// The identity that the file may have, if it exists.
    written: Option<Identity>,
    /// The last write of the file has succeeded.
    is_durable: bool,
}

fn is_wanted(settings: &Settings) -> bool {
    settings.sync_replicas > 0 && settings.append_only && settings.append_sync == AppendSync::Always
}

fn path(engine: &Engine) -> PathBuf {
    engine.settings().dir.join(NAME)
}

fn write(path: &Path, kind: &str, identity: Identity) -> io::Result<()> {
    let text = format!("{kind} {identity}");
    disk::replace(path, format!("{text} {:x}\n", key_of(text.as_bytes())).as_bytes())
}

/// The kind and the identity in the file; `None` if it is missing or damaged.
fn read(settings: &Settings) -> Option<(String, Identity)> {
    let line = disk::read_text(&settings.dir.join(NAME)).ok()?;
    let (text, checksum) = line.trim_end().rsplit_once(' ')?;
    let (kind, identity) = text.split_once(' ')?;
    let is_sound = u64::from_str_radix(checksum, 16) == Ok(key_of(text.as_bytes()));
    Some((kind.to_owned(), Identity::parse(identity).filter(|_| is_sound)?))
}

/// Whether the previous process has acknowledged only whole, synced writes to its AOF.
pub(crate) fn was_always_synced(settings: &Settings) -> bool {
    settings.sync_replicas > 0 && read(settings).is_some_and(|(kind, _)| kind == ALWAYS)
}

/// Ends the ID of the server whose files are in `dir`, durably.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    if !disk::may_exist(&dir.join(NAME)) {
        return Ok(());
    }
    // A power cut may undo the removal, but not the emptying.
    disk::replace(&dir.join(NAME), b"")?;
    disk::remove(&dir.join(NAME))
}

/// Ends the stored ID if this start will not load the files that it belongs to.
pub(crate) fn check_before_load(settings: &Settings, is_recovery: bool) -> io::Result<()> {
    let has_aof =
        || settings.append_only && disk::may_exist(&Directory::of(settings).manifest_path());
    if settings.sync_replicas == 0 || is_recovery || (was_always_synced(settings) && !has_aof()) {
        return remove(&settings.dir);
    }
    Ok(())
}

impl IdentityFile {
    /// Gives the node its ID, after the data is loaded.
    pub(crate) fn start(&self, engine: &Engine) -> io::Result<()> {
        let _writing = self.writing.lock();
        let settings = &engine.settings();
        let mut state = State { is_wanted: is_wanted(settings), ..State::default() };
        let mut stored = None;
        if settings.sync_replicas > 0 {
            stored = read(settings).map(|(_, identity)| identity);
            stored = stored.filter(|it| group::with(engine, |machine| machine.may_keep(it)));
            match stored {
                Some(identity) if state.is_wanted => {
                    write(&path(engine), ALWAYS, identity)?;
                    state = State { written: stored, is_durable: true, ..state };
                }
                _ => remove(&settings.dir)?,
            }
        }
        *self.state.lock() = state;
        group::with(engine, |machine| machine.start(stored));
        Ok(())
    }

    /// Follows new settings. Call it before they make the AOF less safe.
    pub(crate) fn configure(&self, engine: &Engine, settings: &Settings) {
        if self.state.lock().is_wanted == is_wanted(settings) {
            return;
        }
        let _writing = self.writing.lock();
        if !is_wanted(settings)
            && let Err(error) = remove(&engine.settings().dir)
        {
            log::warning(&format!("Cannot remove {NAME}: {}", reason(&error)));
            // The ID in the file then acknowledges nothing further.
            group::with(engine, Machine::renew_id);
        }
        *self.state.lock() = State { is_wanted: is_wanted(settings), ..State::default() };
    }

    /// Brings the file up to date. The term in it becomes at least `term`.
    pub(crate) fn store(&self, engine: &Engine, aof: &Aof, term: u64) -> io::Result<()> {
        let _writing = self.writing.lock();
        let state = *self.state.lock();
        let identity = group::with(engine, |machine| machine.identity());
        let Some(mut identity) = identity else { return Ok(()) };
        if !state.is_wanted {
            return Ok(());
        }

        identity.current_term = identity.current_term.max(term);
        if let Some(old) = state.written.filter(|old| old.id == identity.id) {
            let has_term = old.acknowledged.term == identity.acknowledged.term;
            if state.is_durable && has_term && old.current_term >= identity.current_term {
                return Ok(());
            }
            identity.current_term = identity.current_term.max(old.current_term);
        } else {
            if state.written.is_some() {
                remove(&engine.settings().dir)?;
                self.state.lock().written = None;
            }
            if aof.synced().is_none() {
                // Until the AOF is complete, a crash ends the ID.
                return Ok(());
            }
            aof.sync_now(engine)?;
        }

        let result = write(&path(engine), ALWAYS, identity);
        *self.state.lock() = State { written: Some(identity), is_durable: result.is_ok(), ..state };
        result
    }

    /// The offset up to which this node may acknowledge the log; `None` if it may acknowledge nothing.
    pub(crate) fn stored_offset(&self, engine: &Engine, aof: &Aof) -> Option<u64> {
        // The end is read first, so that the last save and a first sync of the AOF cover it.
        let end = engine.log.end();
        let state = *self.state.lock();
        if engine.shutdown.is_final() {
            return None;
        }
        if state.is_wanted { state.written.and(aof.synced()) } else { Some(end) }
    }

    /// Ends the node's part in its group, and leaves its identity for the next process.
    pub(crate) fn close(&self, engine: &Engine) {
        let _writing = self.writing.lock();
        let Some(identity) = group::with(engine, Machine::retire) else { return };
        let settings = &engine.settings();
        let has_files = settings.append_only || disk::may_exist(&settings.dbfilename);
        if has_files && let Err(error) = write(&path(engine), CLOSED, identity) {
            let why = reason(&error);
            log::warning(&format!("Cannot write {NAME}: {why}. The node may start with a new ID."));
        }
    }
}
