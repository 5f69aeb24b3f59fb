//! The hash slots of a group in a cluster, which are part of its membership (rule 22).
//!
//! ```text
//! source                                   target
//! commits "leaving"                     ─> writes "taken", only in the term in which the import began
//! asks whether the target has the move <─> yes, or no for good
//! gives the slots up, or serves them again
//! no longer has the move               <─  asks, and then forgets "taken"
//! ```
//!
//! Invariant: at most one group's committed membership serves a slot.
//!
//! The text form is `owned=RANGES given=RANGES move=SIDE/NAME/PARTNER/SHARD/RANGES...`.

use std::fmt;

use ochre_base::slot::SLOTS;
use ochre_base::slot_set::SlotSet;

use super::membership::{NodeId, parse_term};

/// One end of a move: a group, and the only term in which it may write its entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Party {
    /// The group's name.
    pub group: NodeId,
    /// The term in which the move began there.
    pub term: u64,
}

impl Party {
    /// Reads `GROUP,TERM`.
    pub fn parse(text: &str) -> Option<Self> {
        let (group, term) = text.split_once(',')?;
        Some(Self { group: NodeId::parse(group)?, term: parse_term(term)? })
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{}", self.group, self.term)
    }
}

/// A move whose outcome one of its ends has yet to learn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenMove {
    /// This group is the source. Otherwise it has taken the slots.
    pub is_leaving: bool,
    /// The migration's name, as CLUSTER GETSLOTMIGRATIONS shows it.
    pub name: String,
    /// The other end.
    pub partner: Party,
    /// The other end's shard ID, by which the cluster bus finds its primary.
    pub shard: String,
    /// The slots that move.
    pub slots: SlotSet,
}

impl OpenMove {
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('/');
        Some(Self {
            is_leaving: fields.next()? == "leaving",
            name: fields.next()?.to_owned(),
            partner: Party::parse(fields.next()?)?,
            shard: fields.next()?.to_owned(),
            slots: parse_ranges(fields.next()?)?,
        })
    }
}

/// The slots of a group. All are empty outside a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Slots {
    /// The slots whose keys the group must keep, including those that are leaving.
    pub owned: SlotSet,
    /// The slots that have moved to other groups. An outdated claim on the bus does not bring them back.
    pub given: SlotSet,
    /// The moves that are not settled.
    pub moves: Vec<OpenMove>,
}

impl Slots {
    /// The slots that the leader may serve.
    pub fn served(&self) -> SlotSet {
        let mut served = self.owned.clone();
        for slot in self.moves.iter().filter(|it| it.is_leaving).flat_map(|it| it.slots.iter()) {
            served.remove(slot);
        }
        served
    }

    /// Adds the slots that the cluster bus assigns to the group, and that it has never had.
    pub fn adopt(&mut self, assigned: &SlotSet) {
        for slot in assigned.iter().filter(|slot| !self.given.contains(*slot)) {
            self.owned.insert(slot);
        }
    }

    /// Records that slots are leaving, or were taken. Does nothing if the group cannot do that.
    pub fn open(&mut self, new: OpenMove) {
        let served = self.served();
        let fits =
            |slot| if new.is_leaving { served.contains(slot) } else { !self.owned.contains(slot) };
        if !new.slots.iter().all(fits) {
            return;
        }

        for slot in new.slots.iter() {
            self.owned.insert(slot);
            self.given.remove(slot);
        }
        self.moves.push(new);
    }

    /// Applies the other end's final answer to whether its membership has the move `name`.
    pub fn settle(&mut self, name: &str, partner_has_it: bool) {
        let Some(at) = self.moves.iter().position(|it| it.name == name) else { return };
        if partner_has_it && !self.moves[at].is_leaving {
            // The source may ask again.
            return;
        }

        let settled = self.moves.remove(at);
        if partner_has_it {
            for slot in settled.slots.iter() {
                self.owned.remove(slot);
                self.given.insert(slot);
            }
        }
    }

    /// Reads one word of a membership's text. An unknown word is ignored.
    pub(super) fn parse_word(&mut self, name: &str, value: &str) -> Option<()> {
        match name {
            "owned" => self.owned = parse_ranges(value)?,
            "given" => self.given = parse_ranges(value)?,
            "move" if self.moves.len() < 2 * SLOTS => self.moves.push(OpenMove::parse(value)?),
            _ => {}
        }
        Some(())
    }
}

/// Writes each word with a space before it.
impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, slots) in [("owned", &self.owned), ("given", &self.given)] {
            if !slots.is_empty() {
                write!(f, " {name}={}", format_ranges(slots))?;
            }
        }
        for OpenMove { is_leaving, name, partner, shard, slots } in &self.moves {
            let side = if *is_leaving { "leaving" } else { "taken" };
            write!(f, " move={side}/{name}/{partner}/{shard}/{}", format_ranges(slots))?;
        }
        Ok(())
    }
}

fn format_ranges(slots: &SlotSet) -> String {
    Vec::from_iter(slots.ranges().iter().map(|(first, last)| format!("{first}-{last}"))).join(",")
}

fn parse_ranges(text: &str) -> Option<SlotSet> {
    let mut slots = SlotSet::default();
    for range in text.split(',') {
        let (first, last) = range.split_once('-')?;
        for slot in first.parse::<u16>().ok()?..=last.parse().ok()? {
            if usize::from(slot) >= SLOTS || slots.contains(slot) {
                return None;
            }
            slots.insert(slot);
        }
    }
    Some(slots)
}
