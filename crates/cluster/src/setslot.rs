//! CLUSTER SETSLOT: its syntax and validation, and the text that carries open slots in an RDB.
//!
//! A slot moves key by key in these steps:
//!
//! 1. `IMPORTING` at the target.
//! 2. `MIGRATING` at the source.
//! 3. The keys move.
//! 4. `NODE` at the target, which takes a new epoch for its claim, then at the source and the others.
//!
//! A slot is *open* while it is migrating or importing. Validation needs only a [`View`], so an
//! event loop can refuse a command before it replicates it.
//!
//! Source: behaviour and texts of valkey-server 9.1.

use ochre_base::clock::Millis;
use ochre_base::num::{parse_i64, parse_u64};

use crate::error::CommandError;
use crate::view::NodeIndex;
use crate::{NodeId, SLOTS, View};

/// Name of the RDB aux field that lists a primary's migrating and importing slots.
pub const OPEN_SLOTS_FIELD: &[u8] = b"cluster-slot-states";

/// Default of the TIMEOUT option, in milliseconds.
pub const TIMEOUT: Millis = 2000;

/// The change that SETSLOT makes to a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The slot starts migrating to the given node.
    Migrating(NodeId),
    /// The slot starts being imported from the given node.
    Importing(NodeId),
    /// The slot is no longer migrating or importing.
    Stable,
    /// The given node becomes the slot's owner.
    Node(NodeId),
}

/// A parsed CLUSTER SETSLOT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetSlot {
    /// The slot, below [`SLOTS`].
    pub slot: u16,
    /// The change.
    pub action: Action,
}

pub(crate) fn parse_slot(word: &[u8]) -> Result<u16, CommandError> {
    let slot = parse_u64(word).filter(|slot| *slot < SLOTS as u64);
    slot.map(|slot| slot as u16).ok_or(CommandError::InvalidSlot)
}

fn unknown_peer(id: &[u8]) -> CommandError {
    CommandError::UnknownPeer(String::from_utf8_lossy(id).into_owned())
}

pub(crate) fn unknown_node(id: &[u8]) -> CommandError {
    CommandError::UnknownNode(String::from_utf8_lossy(id).into_owned())
}

impl SetSlot {
    /// Parses the arguments after SETSLOT. Also returns the maximum wait for replicas in
    /// milliseconds, where 0 means no limit.
    pub fn parse(args: &[&[u8]]) -> Result<(Self, Millis), CommandError> {
        let [slot, name, rest @ ..] = args else { return Err(CommandError::SetSlotUsage) };
        let slot = parse_slot(slot)?;
        let is_timeout = |word: &[u8]| word.eq_ignore_ascii_case(b"timeout");
        let (rest, timeout) = match rest {
            [.., word] if is_timeout(word) => return Err(CommandError::TimeoutMissing),
            [rest @ .., word, ms] if is_timeout(word) => match parse_i64(ms) {
                Some(ms @ 0..) => (rest, ms),
                Some(_) => return Err(CommandError::TimeoutNegative),
                None => return Err(CommandError::TimeoutInvalid),
            },
            rest => (rest, TIMEOUT),
        };
        let peer = |id| NodeId::parse(id).ok_or_else(|| unknown_peer(id));
        let action = match (name.to_ascii_lowercase().as_slice(), rest) {
            (b"migrating", [id]) => Action::Migrating(peer(id)?),
            (b"importing", [id]) => Action::Importing(peer(id)?),
            (b"stable", []) => Action::Stable,
            (b"node", [id]) => Action::Node(NodeId::parse(id).ok_or_else(|| unknown_node(id))?),
            _ => return Err(CommandError::SetSlotUsage),
        };
        Ok((Self { slot, action }, timeout))
    }

    /// The whole command, starting with CLUSTER.
    pub fn command(&self) -> Vec<Vec<u8>> {
        let (name, id) = match &self.action {
            Action::Migrating(id) => ("MIGRATING", Some(id.as_str())),
            Action::Importing(id) => ("IMPORTING", Some(id.as_str())),
            Action::Stable => ("STABLE", None),
            Action::Node(id) => ("NODE", Some(id.as_str())),
        };
        let slot = self.slot.to_string();
        ["CLUSTER", "SETSLOT", &slot, name].into_iter().chain(id).map(Vec::from).collect()
    }

    /// Checks that the node with this view can run the command. `keys` is its number of keys in the
    /// slot.
    pub fn check(&self, view: &View, keys: u64) -> Result<(), CommandError> {
        let slot = self.slot;
        let me = view.me();
        if me.is_replica {
            return Err(CommandError::SetSlotOnReplica);
        }

        let other = match self.action {
            Action::Stable => return Ok(()),
            Action::Migrating(_) if !view.is_mine(slot) => {
                return Err(CommandError::NotOwner { slot });
            }
            Action::Importing(_) if view.is_mine(slot) => {
                return Err(CommandError::AlreadyOwner { slot });
            }
            Action::Migrating(id) | Action::Importing(id) if id == me.id => {
                return Err(CommandError::TargetIsMyself);
            }
            Action::Migrating(id) | Action::Importing(id) => {
                view.node(&id).ok_or_else(|| unknown_peer(id.as_bytes()))?
            }
            Action::Node(id) => view.node(&id).ok_or_else(|| unknown_node(id.as_bytes()))?,
        };

        if other.is_replica {
            return Err(CommandError::TargetIsReplica);
        }

        let gives_away = matches!(self.action, Action::Node(id) if id != me.id);
        if gives_away && view.is_mine(slot) && keys > 0 {
            return Err(CommandError::SlotHasKeys { slot });
        }
        Ok(())
    }
}

impl View {
    /// The SETSLOT commands that would recreate this node's migrating and importing states.
    pub fn open_slots(&self) -> impl Iterator<Item = SetSlot> {
        let id = |at: &NodeIndex| self.nodes[usize::from(*at)].id;
        let incoming =
            self.importing.iter().map(move |(slot, at)| (slot, Action::Importing(id(at))));
        let outgoing =
            self.migrating.iter().map(move |(slot, at)| (slot, Action::Migrating(id(at))));
        incoming.chain(outgoing).map(|(&slot, action)| SetSlot { slot, action })
    }
}

/// Writes the value of [`OPEN_SLOTS_FIELD`]: `7<ID,` for an importing slot, `7>ID,` for a migrating one.
pub fn encode_open_slots(open: impl Iterator<Item = SetSlot>) -> String {
    let item = |SetSlot { slot, action }| match action {
        Action::Importing(id) => Some(format!("{slot}<{id},")),
        Action::Migrating(id) => Some(format!("{slot}>{id},")),
        Action::Stable | Action::Node(_) => None,
    };
    open.filter_map(item).collect()
}

/// Reads the value of [`OPEN_SLOTS_FIELD`]. Returns `None` if it is malformed.
pub fn decode_open_slots(text: &str) -> Option<Vec<SetSlot>> {
    let item = |item: &str| {
        let (slot, id) = item.split_once(['<', '>'])?;
        let id = NodeId::parse(id.as_bytes())?;
        let action = if item.contains('<') { Action::Importing(id) } else { Action::Migrating(id) };
        Some(SetSlot { slot: parse_slot(slot.as_bytes()).ok()?, action })
    };
    text.split_terminator(',').map(item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_the_aux_field_are_read_as_written() {
        let id = NodeId::parse(&[b'a'; 40]).unwrap();
        let all = [Action::Importing(id), Action::Migrating(id), Action::Stable, Action::Node(id)]
            .map(|action| SetSlot { slot: 16_383, action });
        for step in all {
            let command = step.command();
            let args: Vec<&[u8]> = command[2..].iter().map(Vec::as_slice).collect();
            assert_eq!(SetSlot::parse(&args), Ok((step, TIMEOUT)));
        }
        let text = encode_open_slots(all.into_iter());
        assert_eq!(text, format!("16383<{id},16383>{id},"));
        assert_eq!(decode_open_slots(&text).unwrap(), all[..2]);
        for bad in [format!("16384<{id},"), format!("7={id},"), "7<a,".into()] {
            assert_eq!(decode_open_slots(&bad), None, "{bad}");
        }
    }
}
