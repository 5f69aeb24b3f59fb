//! Finds the keys and the hash fields of a database that are due to expire.

use std::sync::Arc;

use ochre_base::clock::Millis;
use ochre_types::arena::Ref;

use crate::entry::Entry;

use super::{Db, Key, deadline};

/// Maximum number of stale index items that [`Db::has_field_expiry`] examines.
const STALE_MAX: usize = 1000;

impl Db {
    /// Appends up to `max` expired key names from one segment to `due`, and updates the segment's
    /// earliest deadline. Returns whether the whole segment was scanned.
    pub fn due_in_segment(
        &mut self,
        segment: usize,
        now: Millis,
        max: usize,
        due: &mut Vec<Vec<u8>>,
    ) -> bool {
        let mut earliest = u64::MAX;
        let before = due.len();
        for value in self.table.segment_values(segment) {
            let bytes = self.arena.bytes(Ref::from_raw(value));
            if !Entry::expires(bytes) {
                continue;
            }
            let entry = Entry::parse(bytes);
            let Some(at) = entry.expiry else { continue };
            if entry.is_live(now) {
                earliest = earliest.min(deadline(at));
            } else if due.len() - before < max {
                due.push(entry.key.to_vec());
            } else {
                return false;
            }
        }
        // The due keys are about to be deleted, so the bound can exclude them.
        self.table.set_earliest(segment, earliest);
        true
    }

    /// Whether any hash has expiring fields. To bound the cost, answers true after `STALE_MAX`
    /// stale index items.
    pub fn has_field_expiry(&self) -> bool {
        let mut names = self.field_expiries.names().enumerate();
        names.any(|(at, name)| at >= STALE_MAX || self.has_expiring_fields(name))
    }

    /// Number of hashes with expiring fields. Beyond `STALE_MAX`, stale index items are counted
    /// too.
    pub fn hashes_with_field_expiry(&self) -> usize {
        let names = self.field_expiries.names().enumerate();
        names.filter(|(at, name)| *at >= STALE_MAX || self.has_expiring_fields(name)).count()
    }

    fn has_expiring_fields(&self, name: &[u8]) -> bool {
        let Some(slot) = self.find(Key::new(name)) else { return false };
        self.stored(&self.entry(slot)).hash().is_some_and(|hash| hash.expiring() > 0)
    }

    /// Pops the name of a hash that may have an expired field.
    pub fn take_due_hash(&mut self, now: Millis) -> Option<Arc<[u8]>> {
        self.field_expiries.take_due(now.max(0) as u64)
    }
}
