//! CLUSTER SETSLOT: the steps by which a slot moves key by key.
//!
//! 1. `IMPORTING` at the target.
//! 2. `MIGRATING` at the source.
//! 3. The keys move.
//! 4. `NODE` at the target, which takes a new epoch for its claim, then at the source and the others.

use ochre_base::num::parse_i64;

use super::commands::{Outcome, shown, slot};
use super::{Key, Machine};
use crate::output::{Answer, Level};

const USAGE: &str = "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP";

impl Machine {
    /// Applies a SETSLOT from the primary's stream, which is already validated. The migration state
    /// takes effect once this replica takes over.
    pub(super) fn obey_primary(&mut self, words: &[Vec<u8>]) {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let [name, slot_word, action, rest @ ..] = &words[..] else { return };
        let Ok(slot) = slot(slot_word) else { return };
        if !name.eq_ignore_ascii_case(b"setslot") || !self.my().facts.is_replica {
            return;
        }
        let other = rest.first().and_then(|id| self.known(id).ok());
        match (action.to_ascii_lowercase().as_slice(), other) {
            (b"migrating", Some(target)) => drop(self.migrating.insert(slot, target)),
            (b"importing", Some(source)) => drop(self.importing.insert(slot, source)),
            (b"stable", _) => self.close(slot),
            (b"node", Some(owner)) => {
                self.close(slot);
                self.nodes.set_owner(slot, Some(owner));
            }
            _ => return,
        }
        self.changed();
    }

    /// Clears a slot's migrating or importing state.
    fn close(&mut self, slot: u16) {
        self.migrating.remove(&slot);
        self.importing.remove(&slot);
    }

    /// CLUSTER SETSLOT. `keys` is the number of keys in the slot.
    pub(super) fn set_slot(&mut self, word: &[u8], action: &[&[u8]], keys: u64) -> Outcome {
        if self.my().facts.is_replica {
            return Err("Please use SETSLOT only with masters.".into());
        }
        let slot = slot(word)?;
        let Some((name, args)) = action.split_first() else { return Err(USAGE.into()) };
        // Valkey's TIMEOUT bounds the wait for replicas. SETSLOT does not wait for them here.
        let args = match args {
            [.., word] if word.eq_ignore_ascii_case(b"timeout") => {
                return Err("Missing timeout value".into());
            }
            [args @ .., word, ms] if word.eq_ignore_ascii_case(b"timeout") => match parse_i64(ms) {
                Some(0..) => args,
                Some(_) => return Err("timeout is negative".into()),
                None => return Err("timeout is not an integer or out of range".into()),
            },
            args => args,
        };
        match (name.to_ascii_lowercase().as_slice(), args) {
            (b"migrating", [id]) => {
                if self.nodes.owner(slot) != Some(self.me) {
                    return Err(format!("I'm not the owner of hash slot {slot}"));
                }
                let target = self.other_primary(id)?;
                self.migrating.insert(slot, target);
            }
            (b"importing", [id]) => {
                if self.nodes.owner(slot) == Some(self.me) {
                    return Err(format!("I'm already the owner of hash slot {slot}"));
                }
                let source = self.other_primary(id)?;
                self.importing.insert(slot, source);
            }
            (b"stable", []) => self.close(slot),
            (b"node", [id]) => {
                let owner = self.known(id)?;
                if self.nodes[owner].facts.is_replica {
                    return Err("Target node is not a master".into());
                }
                self.assign(slot, owner, keys)?;
            }
            _ => return Err(USAGE.into()),
        }
        self.changed();
        Ok(Answer::Ok)
    }

    /// Looks up a primary other than this node.
    fn other_primary(&self, id: &[u8]) -> Result<Key, String> {
        let Ok(key) = self.known(id) else {
            return Err(format!("I don't know about node {}", shown(id)));
        };
        match key {
            _ if key == self.me => Err("Target node is myself".into()),
            _ if self.nodes[key].facts.is_replica => Err("Target node is not a master".into()),
            _ => Ok(key),
        }
    }

    fn assign(&mut self, slot: u16, owner: Key, keys: u64) -> Result<(), String> {
        let was_mine = self.nodes.owner(slot) == Some(self.me);
        if was_mine && owner != self.me && keys > 0 {
            return Err(format!(
                "Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot."
            ));
        }
        self.migrating.remove(&slot);
        let is_imported = self.importing.contains_key(&slot) && owner == self.me;
        self.nodes.set_owner(slot, Some(owner));
        if is_imported {
            self.importing.remove(&slot);
            // The claim must beat the source's, and no election raises the epoch.
            self.bump_epoch();
            self.promised();
            self.announce();
        }
        let is_empty = self.my().slots.is_empty();
        if was_mine && owner != self.me && is_empty && self.config.allow_replica_migration {
            let text = format!(
                "Last slot migrated. Reconfiguring myself as a replica of node {}",
                self.nodes[owner].shown()
            );
            self.log(Level::Notice, text);
            self.follow(owner);
        }
        Ok(())
    }
}
