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

use crate::view::NodeIndex;
use crate::{NodeId, SLOTS, View};

/// Name of the RDB aux field that lists a primary's open slots.
pub const OPEN_SLOTS_FIELD: &[u8] = b"cluster-slot-states";

const USAGE: &str = "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP";

/// Default of the TIMEOUT option, in milliseconds.
pub const TIMEOUT: Millis = 2000;

/// The change that SETSLOT makes to a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The keys start to leave for this node.
    Migrating(NodeId),
    /// The keys start to arrive from this node.
    Importing(NodeId),
    /// The slot is no longer open.
    Stable,
    /// This node becomes the owner.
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

pub(crate) fn parse_slot(word: &[u8]) -> Result<u16, String> {
    let slot = parse_u64(word).filter(|slot| *slot < SLOTS as u64);
    slot.map(|slot| slot as u16).ok_or_else(|| "Invalid or out of range slot".into())
}

fn unknown_peer(id: &[u8]) -> String {
    format!("I don't know about node {}", String::from_utf8_lossy(id))
}

pub(crate) fn unknown_node(id: &[u8]) -> String {
    format!("Unknown node {}", String::from_utf8_lossy(id))
}

impl SetSlot {
    /// Parses the arguments after SETSLOT. Also returns the maximum wait for replicas in
    /// milliseconds, where 0 means no limit. An error is the reply without its code.
    pub fn parse(args: &[&[u8]]) -> Result<(Self, Millis), String> {
        let [slot, name, rest @ ..] = args else { return Err(USAGE.into()) };
        let slot = parse_slot(slot)?;
        let is_timeout = |word: &[u8]| word.eq_ignore_ascii_case(b"timeout");
        let (rest, timeout) = match rest {
            [.., word] if is_timeout(word) => return Err("Missing timeout value".into()),
            [rest @ .., word, ms] if is_timeout(word) => match parse_i64(ms) {
                Some(ms @ 0..) => (rest, ms),
                Some(_) => return Err("timeout is negative".into()),
                None => return Err("timeout is not an integer or out of range".into()),
            },
            rest => (rest, TIMEOUT),
        };
        let peer = |id| NodeId::parse(id).ok_or_else(|| unknown_peer(id));
        let action = match (name.to_ascii_lowercase().as_slice(), rest) {
            (b"migrating", [id]) => Action::Migrating(peer(id)?),
            (b"importing", [id]) => Action::Importing(peer(id)?),
            (b"stable", []) => Action::Stable,
            (b"node", [id]) => Action::Node(NodeId::parse(id).ok_or_else(|| unknown_node(id))?),
            _ => return Err(USAGE.into()),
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

    /// Checks that the node with this view can run the command. It holds `keys` keys of the slot.
    /// An error is the reply without its code.
    pub fn check(&self, view: &View, keys: u64) -> Result<(), String> {
        let (slot, me) = (self.slot, view.me());
        if me.is_replica {
            return Err("Please use SETSLOT only with masters.".into());
        }
        let other = match self.action {
            Action::Stable => return Ok(()),
            Action::Migrating(_) if !view.is_mine(slot) => {
                return Err(format!("I'm not the owner of hash slot {slot}"));
            }
            Action::Importing(_) if view.is_mine(slot) => {
                return Err(format!("I'm already the owner of hash slot {slot}"));
            }
            Action::Migrating(id) | Action::Importing(id) if id == me.id => {
                return Err("Target node is myself".into());
            }
            Action::Migrating(id) | Action::Importing(id) => {
                view.node(&id).ok_or_else(|| unknown_peer(id.as_bytes()))?
            }
            Action::Node(id) => view.node(&id).ok_or_else(|| unknown_node(id.as_bytes()))?,
        };
        if other.is_replica {
            return Err("Target node is not a master".into());
        }
        let gives_away = matches!(self.action, Action::Node(id) if id != me.id);
        if gives_away && view.is_mine(slot) && keys > 0 {
            return Err(format!(
                "Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot."
            ));
        }
        Ok(())
    }
}

impl View {
    /// The commands that would open this node's open slots.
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
