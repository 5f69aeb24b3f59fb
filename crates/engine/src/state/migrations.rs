//! The keys and slots that are moving to another server. Writes to them wait at the gate.
//! The mutex is a leaf lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use ochre_base::clock::SteadyTime;
use ochre_base::slot_set::SlotSet;
use ochre_os::sync::{Mutex, MutexGuard};

/// Maximum concurrent MIGRATE commands, which bounds their total payload memory.
pub const AT_ONCE: usize = 64;

/// Maximum time that writes wait for a migration, in milliseconds.
const PAUSE_MS: i64 = 5000;

/// The keys and slots whose writes are paused by migrations.
#[derive(Debug, Default)]
pub(crate) struct Paused {
    pub(crate) slots: SlotSet,
    /// Migrating slots that another node may already own. Reads wait as well as writes, because
    /// they could be stale.
    pub(crate) granted: SlotSet,
    pub(crate) keys: BTreeMap<Box<[u8]>, PausedKey>,
}

/// A key that is being moved.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PausedKey {
    /// Number of migrations that pause writes to the key.
    pub(crate) count: usize,
    /// End of the key's write pause.
    pub(crate) until_ms: SteadyTime,
}

/// The write pauses of all migrations in progress.
#[derive(Debug, Default)]
pub struct Migrations {
    pub(crate) under_way: AtomicUsize,
    /// Number of migrations that pause writes to keys or slots.
    pub(crate) pausing: AtomicUsize,
    pub(crate) paused: Mutex<Paused>,
}

/// The keys whose writes one migration has paused. They must be released with [`Migrations::end`].
#[derive(Debug)]
pub(crate) struct KeyPause(Vec<Box<[u8]>>);

impl Migrations {
    pub(crate) fn paused(&self) -> MutexGuard<'_, Paused> {
        self.paused.lock()
    }

    /// Whether a migration pauses writes to any key or slot.
    #[inline]
    pub fn pauses_any(&self) -> bool {
        self.pausing.load(Ordering::Acquire) > 0
    }

    /// Whether a migration pauses writes to any slot.
    pub(crate) fn pauses_slots(&self) -> bool {
        !self.paused().slots.is_empty()
    }

    /// Pauses writes to these keys. Returns `None` if too many migrations are in progress.
    pub(crate) fn begin(&self, names: Vec<Box<[u8]>>, now_ms: SteadyTime) -> Option<KeyPause> {
        if self.under_way.fetch_add(1, Ordering::AcqRel) >= AT_ONCE {
            self.under_way.fetch_sub(1, Ordering::AcqRel);
            return None;
        }
        let mut paused = self.paused();
        for name in &names {
            let until_ms = now_ms + PAUSE_MS;
            let one = paused.keys.entry(name.clone()).or_insert(PausedKey { count: 0, until_ms });
            one.count += 1;
        }
        drop(paused);
        if !names.is_empty() {
            self.pausing.fetch_add(1, Ordering::AcqRel);
        }
        Some(KeyPause(names))
    }

    /// Releases the keys. The caller wakes the event loops, which resume the clients that waited.
    pub(crate) fn end(&self, pause: &mut KeyPause) {
        self.under_way.fetch_sub(1, Ordering::AcqRel);
        let names = std::mem::take(&mut pause.0);
        if names.is_empty() {
            return;
        }
        let mut paused = self.paused();
        for name in &names {
            if let Some(one) = paused.keys.get_mut(name) {
                one.count -= 1;
                if one.count == 0 {
                    paused.keys.remove(name);
                }
            }
        }
        drop(paused);
        self.pausing.fetch_sub(1, Ordering::AcqRel);
    }
}
