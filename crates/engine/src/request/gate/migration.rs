//! Keys and slots that are being moved to another server: commands that may write them wait.
//!
//! The gate tests one counter, then the slots about to change owner, then the reference-counted
//! names of keys that MIGRATE has paused. A pause applies to the name in every database: a command that
//! names another database (COPY, MOVE, a SELECT in a transaction) is then paused too, which costs it
//! a wait and nothing else. The map holds at most the keys of [`crate::state::migrations::AT_ONCE`]
//! commands. A command that waits is tried again when a move ends.
//!
//! A pause on a key expires after five seconds, so an unresponsive target cannot block writers
//! indefinitely. A later write triggers the key's watch, and the key is sent again.
//!
//! A slot is paused for as long as the hand-over takes. Scripts may write keys that they do not declare, so they wait for
//! every pause.
//!
//! The map's mutex is a leaf lock.

use std::sync::atomic::Ordering;

use ochre_base::clock::SteadyTime;
use ochre_base::slot::slot_of;
use ochre_command::keys::each_key;
use ochre_command::spec::{Flags, Group, KeyFlags, Special};

use super::Stop;
use super::checks::{disk_error, may_write};
use crate::context::Context;
use crate::engine::Engine;
use crate::state::mailbox::Message;
use crate::state::migrations::Paused;
use crate::state::registry::Row;
use crate::state::wait;

impl Engine {
    /// Pauses writes to these slots. On return, no such write is in progress.
    pub fn pause_slots(&self, slots: impl Iterator<Item = u16>) {
        let mut paused = self.migrations.paused();
        for slot in slots {
            paused.slots.insert(slot);
        }
        drop(paused);
        self.migrations.pausing.fetch_add(1, Ordering::AcqRel);
        self.shards.barrier();
    }

    /// Makes reads of these migrating slots wait, in addition to writes.
    pub fn pause_reads(&self, slots: impl Iterator<Item = u16>) {
        let mut paused = self.migrations.paused();
        for slot in slots {
            paused.granted.insert(slot);
        }
    }

    /// Resumes writes to these slots.
    pub fn resume_slots(&self, slots: impl Iterator<Item = u16>) {
        // A command routed by the old map may find the pause gone. It must pass the gate again.
        self.shards.raise_version();
        let mut paused = self.migrations.paused();
        for slot in slots {
            paused.slots.remove(slot);
            paused.granted.remove(slot);
        }
        drop(paused);
        self.migrations.pausing.fetch_sub(1, Ordering::AcqRel);
        self.send_to_all(|| Message::Wake);
    }
}

/// Withholds a write's ASK redirect until the local deletion of the migrated key is durable.
/// Otherwise, a power failure could restore the old value and hide that write.
pub(crate) fn before_ask(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> Result<(), Stop> {
    let engine = cx.engine;
    let settings = &cx.worker.runtime.settings;
    if !settings.append_only || !may_write(cx, row, args) {
        return Ok(());
    }
    if engine.migrations.pauses_any() && touches(cx, row, args) {
        return Err(Stop::Wait(&wait::MIGRATION));
    }
    match engine.saves.aof_error().and_then(|_| disk_error(engine, settings)) {
        Some(error) => Err(error.into()),
        None => Ok(()),
    }
}

/// Whether a command must wait because it may write a key or slot that a migration has paused.
#[cold]
pub(super) fn touches(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> bool {
    let writes = may_write(cx, row, args);
    if !writes && !cx.engine.cluster.is_on() {
        return false;
    }
    let paused = cx.engine.migrations.paused();
    let now_ms = cx.worker.now.steady_ms;
    let waits = |row: &Row, args: &[&[u8]]| {
        if writes {
            names_paused(&paused, now_ms, row, args)
        } else {
            names_granted(&paused, row, args)
        }
    };
    if row.spec.special != Special::Exec {
        return waits(row, args);
    }
    let queue = cx.session.multi.iter().flat_map(|multi| &multi.queue);
    queue.into_iter().any(|queued| waits(cx.engine.registry.row(queued.row), &queued.args()))
}

fn names_granted(paused: &Paused, row: &Row, args: &[&[u8]]) -> bool {
    let mut found = false;
    each_key(&row.spec, args, |at, _| found |= paused.granted.contains(slot_of(args[at])));
    found
}

fn names_paused(paused: &Paused, now_ms: SteadyTime, row: &Row, args: &[&[u8]]) -> bool {
    // A script may write keys that it does not declare.
    let anywhere =
        row.spec.flags.contains(Flags::WRITE) && row.spec.flags.intersects(Flags::BEYOND_KEYS);
    if anywhere || row.spec.group == Group::Scripting {
        return !paused.slots.is_empty() || paused.keys.values().any(|one| one.until_ms > now_ms);
    }
    let mut found = false;
    each_key(&row.spec, args, |at, flags| {
        let name = args[at];
        let moves = || paused.keys.get(name).is_some_and(|one| one.until_ms > now_ms);
        let slot_moves = || !paused.slots.is_empty() && paused.slots.contains(slot_of(name));
        found |= !flags.contains(KeyFlags::NOT_KEY) && (moves() || slot_moves());
    });
    found
}
