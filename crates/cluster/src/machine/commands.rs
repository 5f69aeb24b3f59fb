//! CLUSTER subcommands that modify the cluster state, and COUNT-FAILURE-REPORTS. SETSLOT has a file
//! of its own.
//!
//! The reply follows the `Persist` of its effect. Everything is checked before anything is changed.

use std::net::IpAddr;

use ochre_base::num::parse_i64;

use super::{Key, Machine, Unsaved};
use crate::error::CommandError;
use crate::id::NodeId;
use crate::input::Order;
use crate::output::{Answer, Level, Output};
use crate::setslot::{parse_slot, unknown_node};
use crate::view::Stats;
use crate::wire::ClientPorts;
use crate::{SLOTS, SlotSet};

/// Outcome of a command: an error goes to the client with the code `ERR`.
pub(super) type Outcome = Result<Answer, CommandError>;

/// Default offset of the bus port from the client port.
const BUS_OFFSET: u64 = 10_000;

/// Whether a command adds or removes slots.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Add,
    Delete,
}

/// The option of CLUSTER FAILOVER.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailoverMode {
    /// The primary pauses writes until the replica has caught up.
    Coordinated,
    /// The election begins without the primary.
    Force,
    /// The replica takes over without an election.
    Takeover,
}

pub(super) fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// Parses pairs of a first and a last slot.
fn parse_ranges(words: &[&[u8]]) -> Result<SlotSet, CommandError> {
    let mut slots = SlotSet::default();
    for pair in words.as_chunks::<2>().0 {
        for slot in parse_slot(pair[0])?..=parse_slot(pair[1])? {
            slots.insert(slot);
        }
    }
    Ok(slots)
}

impl Machine {
    /// Runs the commands of a client or a transaction, and answers them together.
    pub(super) fn command(&mut self, ticket: u64, orders: &[Order]) {
        let mut answers = Vec::with_capacity(orders.len());
        for order in orders {
            // SETSLOT is validated against the view, which must show the earlier commands.
            self.flush_changes(Unsaved::Epoch);
            let answer =
                self.run(order).unwrap_or_else(|error| Answer::Error(format!("ERR {error}")));
            answers.push(answer);
        }
        self.flush_changes(Unsaved::Facts);
        self.out.push(Output::Reply { ticket, answers });
    }

    fn run(&mut self, order: &Order) -> Outcome {
        let words: Vec<&[u8]> = order.words.iter().map(Vec::as_slice).collect();
        let Some((name, args)) = words.split_first() else { return Err(CommandError::Syntax) };
        match (name.to_ascii_lowercase().as_slice(), args) {
            (b"meet", [ip, port]) => self.meet(ip, port, None),
            (b"meet", [ip, port, bus_port]) => self.meet(ip, port, Some(bus_port)),
            (b"forget", [id]) => self.forget(id),
            (b"addslots", slots) => self.change_slots(Change::Add, slots, 1),
            (b"addslotsrange", ranges) => self.change_slots(Change::Add, ranges, 2),
            (b"delslots", slots) => self.change_slots(Change::Delete, slots, 1),
            (b"delslotsrange", ranges) => self.change_slots(Change::Delete, ranges, 2),
            (b"flushslots", []) => self.flush_slots(order.keys),
            // An export begins, so the next claim of these slots is legitimate.
            (b"exportslots", ranges) => {
                let slots = parse_ranges(ranges)?;
                self.acquired.retain(|slot, _| !slots.contains(*slot));
                Ok(Answer::Ok)
            }
            (b"takeslots", ranges) => self.take_slots(ranges),
            (b"setslot", args) => self.set_slot(args, order.keys),
            (b"replicate", [no, one])
                if no.eq_ignore_ascii_case(b"no") && one.eq_ignore_ascii_case(b"one") =>
            {
                self.replicate_no_one()
            }
            (b"replicate", [id]) => self.replicate(id, order.keys),
            (b"failover", options) => self.failover(options),
            (b"reset", options) => self.reset(options, order.keys),
            (b"set-config-epoch", [epoch]) => self.set_config_epoch(epoch),
            (b"bumpepoch", []) => Ok(match self.bump_epoch() {
                Some(epoch) => Answer::Status(format!("BUMPED {epoch}")),
                None => Answer::Status(format!("STILL {}", self.my().facts.config_epoch)),
            }),
            (b"resetstat", []) => {
                self.stats = Stats::default();
                self.is_view_stale = true;
                Ok(Answer::Ok)
            }
            (b"saveconfig", []) => {
                self.changed();
                Ok(Answer::Ok)
            }
            (b"count-failure-reports", [id]) => {
                let key = self.known(id)?;
                self.drop_old_reports(key);
                Ok(Answer::Integer(self.nodes[key].reports.len() as i64))
            }
            (lower, args) if let Some(outcome) = self.inject(lower, args) => outcome,
            _ => Err(CommandError::UnknownSubcommand(shown(name))),
        }
    }

    /// Looks up a node by ID, or returns the error reply for an unknown node.
    pub(super) fn known(&self, id: &[u8]) -> Result<Key, CommandError> {
        let key = NodeId::parse(id).and_then(|id| self.nodes.find(&id));
        key.ok_or_else(|| unknown_node(id))
    }

    fn meet(&mut self, ip: &[u8], port: &[u8], bus_port: Option<&&[u8]>) -> Outcome {
        let number = |word: &[u8], kind| match parse_i64(word) {
            // A negative port is refused below, like port 0.
            Some(number) => Ok(u64::try_from(number).unwrap_or(0)),
            None => Err(CommandError::Port { kind, word: shown(word) }),
        };
        let base = number(port, "base")?;
        let bus = match bus_port {
            Some(word) => number(word, "bus")?,
            None => base.saturating_add(BUS_OFFSET),
        };
        let invalid = || CommandError::Address { ip: shown(ip), port: base };
        let valid_port = |port: u64| u16::try_from(port).ok().filter(|port| *port > 0);
        let address: IpAddr = shown(ip).parse().map_err(|_| invalid())?;
        let port = valid_port(base).ok_or_else(invalid)?;
        let bus_port = valid_port(bus).ok_or_else(invalid)?;
        self.start_handshake(
            &address.to_string(),
            ClientPorts { port, other_port: 0 },
            bus_port,
            true,
        );
        Ok(Answer::Ok)
    }

    fn forget(&mut self, id: &[u8]) -> Outcome {
        let key = match self.known(id) {
            Ok(key) => key,
            Err(error) => {
                let is_forgotten = |id: NodeId| self.forgotten.contains_key(&id);
                // Gossip may have delivered the FORGET before the administrator's command arrived.
                return if NodeId::parse(id).is_some_and(is_forgotten) {
                    Ok(Answer::Ok)
                } else {
                    Err(error)
                };
            }
        };
        if key == self.me {
            return Err(CommandError::ForgetMyself);
        }
        if self.my_primary() == Some(key) {
            return Err(CommandError::ForgetPrimary);
        }
        let id = self.nodes[key].facts.id;
        self.forgotten.insert(id, self.now + self.config.blacklist_ttl);
        self.remove_node(key);
        Ok(Answer::Ok)
    }

    /// Runs ADDSLOTS, DELSLOTS or their RANGE variants. `step` is the number of arguments per item.
    fn change_slots(&mut self, change: Change, words: &[&[u8]], step: usize) -> Outcome {
        if words.is_empty() || !words.len().is_multiple_of(step) {
            return Err(CommandError::Arity);
        }
        if self.my().facts.is_replica {
            return Err(CommandError::SlotsOnReplica);
        }

        let mut set = SlotSet::default();
        let ranges = words
            .chunks(step)
            .map(|range| Ok((parse_slot(range[0])?, parse_slot(range[step - 1])?)));
        for (first, last) in ranges.collect::<Result<Vec<_>, CommandError>>()? {
            if first > last {
                return Err(CommandError::ReversedRange { first, last });
            }
            for slot in first..=last {
                let is_owned = self.nodes.owner(slot).is_some();
                match change {
                    Change::Add if is_owned => return Err(CommandError::SlotBusy { slot }),
                    Change::Delete if !is_owned => {
                        return Err(CommandError::SlotUnassigned { slot });
                    }
                    _ => {}
                }
                if !set.insert(slot) {
                    return Err(CommandError::SlotRepeated { slot });
                }
            }
        }

        for slot in set.iter() {
            if change == Change::Add {
                self.importing.remove(&slot);
            }
            self.nodes.set_owner(slot, (change == Change::Add).then_some(self.me));
        }
        self.changed();
        Ok(Answer::Ok)
    }

    /// Claims slot ranges whose owner has sent all keys and paused writes. Clients cannot invoke
    /// this.
    fn take_slots(&mut self, ranges: &[&[u8]]) -> Outcome {
        if self.my().facts.is_replica {
            return Err(CommandError::Demoted);
        }
        self.check_claim()?;
        for slot in parse_ranges(ranges)?.iter() {
            self.acquire(slot);
        }
        // The claim must beat the source's, and no election raises the epoch. The epoch is always
        // new, so that voters correct a replica that has missed the claim.
        self.take_new_epoch();
        self.announce_acquired();
        Ok(Answer::Ok)
    }

    fn flush_slots(&mut self, keys: u64) -> Outcome {
        if keys > 0 {
            return Err(CommandError::FlushWithKeys);
        }
        self.clear_slots(self.me);
        self.changed();
        Ok(Answer::Ok)
    }

    fn replicate(&mut self, id: &[u8], keys: u64) -> Outcome {
        let key = self.known(id)?;
        if key == self.me {
            return Err(CommandError::ReplicateMyself);
        }
        if self.nodes[key].facts.is_replica {
            return Err(CommandError::ReplicateReplica);
        }
        let me = self.my();
        if !me.facts.is_replica && (!me.slots.is_empty() || keys > 0) {
            return Err(CommandError::NotEmpty);
        }
        if self.my_primary() != Some(key) {
            self.follow_deliberately(key);
        }
        Ok(Answer::Ok)
    }

    fn replicate_no_one(&mut self) -> Outcome {
        if self.my().facts.is_replica {
            self.leave_primary();
            self.announce();
        }
        Ok(Answer::Ok)
    }

    /// Turns this replica into an empty primary of a new shard.
    fn leave_primary(&mut self) {
        self.close_all_slots();
        self.make_primary(self.me);
        self.nodes[self.me].facts.shard = NodeId::random(&mut self.rng);
        self.election.give_up();
        self.end_manual_failover();
        self.flush_changes(Unsaved::Facts);
        self.out.push(Output::DropAll);
    }

    fn failover(&mut self, options: &[&[u8]]) -> Outcome {
        let mode = match options {
            [] => FailoverMode::Coordinated,
            [word] if word.eq_ignore_ascii_case(b"force") => FailoverMode::Force,
            [word] if word.eq_ignore_ascii_case(b"takeover") => FailoverMode::Takeover,
            // A primary that shuts down names its successor.
            [force, word, id]
                if force.eq_ignore_ascii_case(b"force")
                    && word.eq_ignore_ascii_case(b"replicaid") =>
            {
                if self.known(id)? != self.me {
                    return Err(CommandError::OtherSuccessor);
                }
                self.log(Level::Notice, "Forced failover primary request accepted.".into());
                FailoverMode::Force
            }
            _ => return Err(CommandError::Syntax),
        };

        if !self.my().facts.is_replica {
            return Err(CommandError::FailoverOnPrimary);
        }
        let Some(primary) = self.my_primary() else {
            return Err(CommandError::PrimaryUnknown);
        };

        let node = &self.nodes[primary];
        let is_reached =
            node.link.is_some_and(|link| self.links[&link].is_open) && !node.is_failed();
        if mode == FailoverMode::Coordinated && !is_reached {
            return Err(CommandError::PrimaryDown);
        }

        if mode == FailoverMode::Takeover {
            self.log(Level::Notice, "Taking over the master (user request).".into());
            self.bump_epoch();
            self.take_over();
        } else {
            self.start_manual_failover(mode == FailoverMode::Force);
        }
        Ok(Answer::Ok)
    }

    fn reset(&mut self, options: &[&[u8]], keys: u64) -> Outcome {
        let is_hard = match options {
            [] => false,
            [word] if word.eq_ignore_ascii_case(b"soft") => false,
            [word] if word.eq_ignore_ascii_case(b"hard") => true,
            _ => return Err(CommandError::Syntax),
        };
        if !self.my().facts.is_replica && keys > 0 {
            return Err(CommandError::ResetWithKeys);
        }

        if self.my().facts.is_replica {
            self.leave_primary();
        }
        for slot in 0..SLOTS as u16 {
            self.nodes.set_owner(slot, None);
        }
        self.end_manual_failover();

        for key in self.nodes.keys() {
            if key != self.me {
                self.remove_node(key);
            }
        }
        self.forgotten.clear();
        self.close_all_slots();

        self.nodes[self.me].facts.shard = NodeId::random(&mut self.rng);
        if is_hard {
            let id = NodeId::random(&mut self.rng);
            self.current_epoch = 0;
            self.last_vote_epoch = 0;
            self.nodes[self.me].facts.config_epoch = 0;
            self.nodes.rename(self.me, id);
            self.log(Level::Notice, format!("Node hard reset, now I'm {id}"));
        }

        self.epoch_changed();
        Ok(Answer::Ok)
    }

    fn set_config_epoch(&mut self, word: &[u8]) -> Outcome {
        let epoch = parse_i64(word).ok_or(CommandError::NoInteger)?;
        let Ok(epoch) = u64::try_from(epoch) else {
            return Err(CommandError::NegativeEpoch { epoch });
        };
        if self.nodes.len() > 1 {
            return Err(CommandError::NotAlone);
        }
        if self.my().facts.config_epoch != 0 {
            return Err(CommandError::EpochAlreadySet);
        }
        self.nodes[self.me].facts.config_epoch = epoch;
        self.current_epoch = self.current_epoch.max(epoch);
        self.epoch_changed();
        Ok(Answer::Ok)
    }
}
