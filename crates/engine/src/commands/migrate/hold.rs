//! Keys and slots that are being moved to another server: commands that may write them wait.
//!
//! One count that the gate looks at, and behind it the slots whose owner is about to change, and a map from the names of
//! keys that MIGRATE moves to how many of its calls hold them. Names stand for the key in every database: a command that names another database (COPY,
//! MOVE, a SELECT in a transaction) is then held too, which costs it a wait and nothing else. Length: the
//! keys of [`super::AT_ONCE`] commands. A command that waits is tried again when a move ends.
//!
//! A hold of a key lasts for `HOLD_MS`, so that a target that does not answer cannot keep writers out. A key that is written
//! afterwards is noticed by its watch, and sent again.
//!
//! A slot is held for as long as the hand-over takes. Scripts may write keys that they do not declare, so they wait for
//! every hold.
//!
//! The map is a leaf among the locks: nothing is locked while it is.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ochre_base::slot::slot_of;
use ochre_base::slot_set::SlotSet;
use ochre_command::keys::each_key;
use ochre_command::spec::{Flags, Group, KeyFlags};

use super::AT_ONCE;
use crate::engine::Engine;
use crate::gate::may_write;
use crate::mailbox::Message;
use crate::registry::Row;
use crate::turn::Turn;

/// Longest time for which writers wait for a move, in milliseconds.
const HOLD_MS: i64 = 5000;

/// What is held.
#[derive(Debug, Default)]
struct Held {
    slots: SlotSet,
    /// Held slots that another node may own already. Reads wait too: they could be stale.
    granted: SlotSet,
    keys: BTreeMap<Box<[u8]>, HeldKey>,
}

/// A key that is being moved.
#[derive(Debug, Clone, Copy)]
struct HeldKey {
    /// Moves that hold it.
    count: usize,
    /// End of the hold, in Unix milliseconds.
    until_ms: i64,
}

/// See the module's head.
#[derive(Debug, Default)]
pub struct Migrations {
    under_way: AtomicUsize,
    /// Moves that hold keys or slots.
    holding: AtomicUsize,
    held: Mutex<Held>,
}

/// The keys that one move holds. It has to be given back ([`Migrations::end`]).
#[derive(Debug)]
pub(super) struct Hold(Vec<Box<[u8]>>);

impl Migrations {
    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether any key or slot is held.
    #[inline]
    pub fn hold_any(&self) -> bool {
        self.holding.load(Ordering::Acquire) > 0
    }

    /// Whether a hand-over holds any slot.
    pub(crate) fn hold_slots(&self) -> bool {
        !self.held().slots.is_empty()
    }

    /// Holds keys; none when too many moves are under way.
    pub(super) fn begin(&self, names: Vec<Box<[u8]>>, now_ms: i64) -> Option<Hold> {
        if self.under_way.fetch_add(1, Ordering::AcqRel) >= AT_ONCE {
            self.under_way.fetch_sub(1, Ordering::AcqRel);
            return None;
        }
        let mut held = self.held();
        for name in &names {
            let until_ms = now_ms + HOLD_MS;
            let one = held.keys.entry(name.clone()).or_insert(HeldKey { count: 0, until_ms });
            one.count += 1;
        }
        drop(held);
        if !names.is_empty() {
            self.holding.fetch_add(1, Ordering::AcqRel);
        }
        Some(Hold(names))
    }

    /// Lets them go, and has the loops look after the clients that waited.
    pub(super) fn end(&self, engine: &Engine, hold: &mut Hold) {
        self.under_way.fetch_sub(1, Ordering::AcqRel);
        let names = std::mem::take(&mut hold.0);
        if names.is_empty() {
            return;
        }
        let mut held = self.held();
        for name in &names {
            if let Some(one) = held.keys.get_mut(name) {
                one.count -= 1;
                if one.count == 0 {
                    held.keys.remove(name);
                }
            }
        }
        drop(held);
        self.holding.fetch_sub(1, Ordering::AcqRel);
        engine.tell_all(|| Message::LookAround);
    }
}

impl Engine {
    /// Holds back writes to these slots. When it returns none is under way.
    pub fn hold_slots(&self, slots: impl Iterator<Item = u16>) {
        let mut held = self.migrations.held();
        slots.for_each(|slot| {
            held.slots.insert(slot);
        });
        drop(held);
        self.migrations.holding.fetch_add(1, Ordering::AcqRel);
        // Commands that have passed the gate and wait for their locks pass it again.
        self.acl.recheck();
        drop(self.shards.lock_all());
    }

    /// Holds back reads of held slots too.
    pub fn hold_reads(&self, slots: impl Iterator<Item = u16>) {
        let mut held = self.migrations.held();
        for slot in slots {
            held.granted.insert(slot);
        }
    }

    /// Lets writes to these slots go on.
    pub fn release_slots(&self, slots: impl Iterator<Item = u16>) {
        // A command routed by the old map may find the hold gone. It must pass the gate again.
        self.acl.recheck();
        let mut held = self.migrations.held();
        slots.for_each(|slot| {
            held.slots.remove(slot);
            held.granted.remove(slot);
        });
        drop(held);
        self.migrations.holding.fetch_sub(1, Ordering::AcqRel);
        self.tell_all(|| Message::LookAround);
    }
}

/// Whether a command may write what is held: it waits then.
#[cold]
pub(crate) fn touches(turn: &Turn<'_>, row: &Row, args: &[&[u8]]) -> bool {
    let writes = may_write(turn, row, args);
    if !writes && !turn.engine.cluster.is_on() {
        return false;
    }
    let (held, now_ms) = (turn.engine.migrations.held(), turn.lp.now.unix_ms);
    let waits = |row: &Row, args: &[&[u8]]| match writes {
        true => names_held(&held, now_ms, row, args),
        false => names_granted(&held, row, args),
    };
    if row.spec.name != "exec" {
        return waits(row, args);
    }
    let queue = turn.session.multi.iter().flat_map(|multi| &multi.queue);
    queue.into_iter().any(|queued| {
        let args: Vec<&[u8]> = queued.args.iter().map(Vec::as_slice).collect();
        waits(turn.engine.registry.row(queued.row), &args)
    })
}

fn names_granted(held: &Held, row: &Row, args: &[&[u8]]) -> bool {
    let mut found = false;
    each_key(&row.spec, args, |at, _| found |= held.granted.contains(slot_of(args[at])));
    found
}

fn names_held(held: &Held, now_ms: i64, row: &Row, args: &[&[u8]]) -> bool {
    // A script may write keys that it does not declare.
    let anywhere = row.spec.flags.contains(Flags::WRITE.union(Flags::ALL_KEYS));
    if anywhere || row.spec.group == Group::Scripting {
        return !held.slots.is_empty() || held.keys.values().any(|one| one.until_ms > now_ms);
    }
    let mut found = false;
    each_key(&row.spec, args, |at, flags| {
        let name = args[at];
        let moves = || held.keys.get(name).is_some_and(|one| one.until_ms > now_ms);
        let slot_moves = || !held.slots.is_empty() && held.slots.contains(slot_of(name));
        found |= !flags.contains(KeyFlags::NOT_KEY) && (moves() || slot_moves());
    });
    found
}
