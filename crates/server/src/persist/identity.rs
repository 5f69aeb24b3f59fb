//! The file `sync.id`, with which a node of a group keeps its ID over a restart (rule 15 of
//! `docs/internals/sync.md`).
//!
//! Invariant: while the file exists, it has its ID's current term. Either the data files have all that
//! this ID has acknowledged, or the file says how much that is. So it exists in three cases:
//!
//! - `always IDENTITY`: the node acknowledges only what its AOF has synced. A start on this file is unclean.
//! - `closed IDENTITY`: the node has shut down. The next start checks the loaded position against the
//!   acknowledged one, and removes the file before it answers anyone.
//! - `diverged IDENTITY MEMBERSHIP`: the data counts for nothing, and the node acknowledges nothing.
//!
//! Failure: a missing or damaged file gives the node a new ID, which is always safe. If a vote
//! cannot be stored, it is not given. A sound file in an unknown format stops the start.

use std::io;
use std::path::{Path, PathBuf};

use ochre_base::hash::key_of;
use ochre_config::Settings;
use ochre_disk as disk;
use ochre_engine::actions::group;
use ochre_engine::engine::Engine;
use ochre_engine::state::group::config_of;
use ochre_os::sync::Mutex;
use ochre_replication::group::{Identity, Machine, Membership};

use super::aof::Aof;
use super::aof::directory::Directory;
use super::home::HomeFile;
use crate::process::{log, reason};

pub(super) const NAME: &str = "sync.id";
const ALWAYS: &str = "always";
const CLOSED: &str = "closed";
const DIVERGED: &str = "diverged";

/// The owner of the file.
#[derive(Debug, Default)]
pub(crate) struct IdentityFile {
    /// Held while the file changes. Acknowledgements do not take it.
    writing: Mutex<()>,
    state: Mutex<State>,
    /// The file `group.id`, which is updated at the same moments as `sync.id`.
    home: HomeFile,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    /// The settings let the node keep its ID over a crash.
    is_wanted: bool,
    /// The identity that the file may have, if it exists.
    written: Option<Identity>,
    /// The last write of the file has succeeded.
    is_durable: bool,
    /// The file may say that the node has diverged.
    is_diverged: bool,
}

/// The content of the file.
struct Stored {
    identity: Identity,
    kind: &'static str,
    /// The group of a diverged node, whose data files may not name it.
    membership: Option<Membership>,
}

impl Stored {
    /// The present state of a node. Its kind is `kind` unless the node has diverged.
    fn of(machine: &Machine, kind: &'static str) -> Option<Self> {
        let membership = machine.membership().filter(|_| machine.is_diverged()).cloned();
        let kind = if membership.is_some() { DIVERGED } else { kind };
        Some(Self { identity: machine.identity()?, kind, membership })
    }
}

fn is_wanted(settings: &Settings) -> bool {
    settings.sync_replicas > 0 && config_of(settings).is_durable
}

fn path(engine: &Engine) -> PathBuf {
    engine.settings().dir.join(NAME)
}

fn write(path: &Path, stored: &Stored) -> io::Result<()> {
    let membership = stored.membership.as_ref().map(|it| format!(" {it}")).unwrap_or_default();
    let text = format!("{} {}{membership}", stored.kind, stored.identity);
    disk::replace(path, format!("{text} {:x}\n", key_of(text.as_bytes())).as_bytes())
}

/// The content of the file; `None` if it is missing or damaged.
fn read(settings: &Settings) -> Option<Stored> {
    parse(&read_verified(settings)?)
}

/// The text of the file, if its checksum is right.
fn read_verified(settings: &Settings) -> Option<String> {
    let line = disk::read_text(&settings.dir.join(NAME)).ok()?;
    let (text, checksum) = line.trim_end().rsplit_once(' ')?;
    (u64::from_str_radix(checksum, 16) == Ok(key_of(text.as_bytes()))).then(|| text.to_owned())
}

fn parse(text: &str) -> Option<Stored> {
    let mut words = text.splitn(3, ' ');
    let word = words.next()?;
    let kind = [ALWAYS, CLOSED, DIVERGED].into_iter().find(|kind| *kind == word)?;
    let mut identity = Identity::parse(words.next()?)?;
    identity.is_unclean |= kind == ALWAYS;

    let membership = if kind == DIVERGED { Some(Membership::parse(words.next()?)?) } else { None };
    Some(Stored { identity, kind, membership })
}

/// Decides whether the node keeps its stored ID. A diverged one gives up the data that it has loaded.
fn resume(engine: &Engine, stored: &Stored) -> bool {
    let Some(membership) = &stored.membership else {
        return group::with(engine, |machine| machine.may_keep(&stored.identity));
    };

    group::with(engine, |machine| machine.adopt(Some(membership.clone())));
    super::resume::after_recovery(engine);
    group::with(engine, Machine::start_diverged);
    true
}

/// Whether a member of a group has left its ID here.
pub(super) fn exists(settings: &Settings) -> bool {
    read_verified(settings).is_some()
}

/// Whether the previous process has acknowledged only whole, synced writes to its AOF.
pub(crate) fn was_always_synced(settings: &Settings) -> bool {
    settings.sync_replicas > 0 && read(settings).is_some_and(|stored| stored.kind == ALWAYS)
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
    if read_verified(settings).is_some_and(|text| parse(&text).is_none()) {
        return Err(io::Error::other("it has an unknown format, perhaps that of a newer version"));
    }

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
            stored = read(settings).filter(|stored| resume(engine, stored));
            match &mut stored {
                Some(stored) if state.is_wanted => {
                    let is_diverged = stored.kind == DIVERGED;
                    stored.kind = if is_diverged { DIVERGED } else { ALWAYS };
                    write(&path(engine), stored)?;
                    state = State {
                        written: Some(stored.identity),
                        is_durable: true,
                        is_diverged,
                        ..state
                    };
                }
                _ => remove(&settings.dir)?,
            }
        }
        *self.state.lock() = state;
        self.home.start(engine);
        group::with(engine, |machine| machine.start(stored.map(|stored| stored.identity)));
        Ok(())
    }

    /// Follows new settings. Call it before they make the AOF less safe.
    pub(crate) fn configure(&self, engine: &Engine, settings: &Settings) {
        if settings.sync_replicas != engine.settings().sync_replicas {
            super::member::store(settings);
        }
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
        self.home.store(engine)?;
        let state = *self.state.lock();
        let stored = group::with(engine, |machine| Stored::of(machine, ALWAYS));
        let Some(mut stored) = stored else { return Ok(()) };
        if !state.is_wanted {
            return Ok(());
        }

        // The files have the new data of a diverged node only once its AOF is complete.
        if state.is_diverged
            && aof.synced().is_none()
            && let Some(membership) = engine.group.membership()
        {
            stored = Stored { kind: DIVERGED, membership: Some(membership), ..stored };
        }
        let is_diverged = stored.kind == DIVERGED;

        let identity = &mut stored.identity;
        identity.current_term = identity.current_term.max(term);
        if let Some(old) = state.written.filter(|old| old.id == identity.id) {
            let has_term = old.acknowledged.term == identity.acknowledged.term;
            let has_kind = state.is_diverged == is_diverged;
            if state.is_durable && has_term && has_kind && old.current_term >= identity.current_term
            {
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

        let result = write(&path(engine), &stored);
        *self.state.lock() = State {
            written: Some(stored.identity),
            is_durable: result.is_ok(),
            is_diverged: is_diverged || (state.is_diverged && result.is_err()),
            ..state
        };
        result
    }

    /// The offset up to which this node may acknowledge the log; `None` if it may acknowledge nothing.
    pub(crate) fn stored_offset(&self, engine: &Engine, aof: &Aof) -> Option<u64> {
        // The end is read first, so that the last save and a first sync of the AOF cover it.
        let end = engine.log.end();
        let state = *self.state.lock();
        if engine.shutdown.is_final() || state.is_diverged {
            return None;
        }
        if state.is_wanted { state.written.and(aof.synced()) } else { Some(end) }
    }

    /// Ends the node's part in its group, and leaves its identity for the next process.
    pub(crate) fn close(&self, engine: &Engine) {
        let _writing = self.writing.lock();
        if let Err(error) = self.home.store(engine) {
            log::warning(&format!("Cannot update {error}"));
        }
        let stored = group::with(engine, |machine| {
            let stored = Stored::of(machine, CLOSED);
            machine.retire();
            stored
        });
        let Some(stored) = stored else { return };

        let settings = &engine.settings();
        let has_files = settings.append_only || disk::may_exist(&settings.dbfilename);
        if has_files
            && settings.sync_replicas > 0
            && let Err(error) = write(&path(engine), &stored)
        {
            let why = reason(&error);
            log::warning(&format!("Cannot write {NAME}: {why}. The node may start with a new ID."));
        }
    }
}
