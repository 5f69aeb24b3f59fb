//! CLUSTER subcommands that modify the cluster state, and COUNT-FAILURE-REPORTS. SETSLOT has a file
//! of its own.
//!
//! The reply follows the `Persist` of its effect. Everything is checked before anything is changed.

use std::net::IpAddr;

use ochre_base::num::parse_i64;

use super::{Key, Machine, Unsaved};
use crate::id::NodeId;
use crate::input::Order;
use crate::output::{Answer, Level, Output};
use crate::setslot::{parse_slot, unknown_node};
use crate::view::Stats;
use crate::{SLOTS, SlotSet};

/// Outcome of a command: an error goes to the client with the code `ERR`.
pub(super) type Outcome = Result<Answer, String>;

pub(super) const SYNTAX: &str = "syntax error";

/// Default offset of the bus port from the client port.
const BUS_OFFSET: u64 = 10_000;

/// Whether a command adds or removes slots.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Add,
    Delete,
}

pub(super) fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// Parses pairs of a first and a last slot.
fn parse_ranges(words: &[&[u8]]) -> Result<SlotSet, String> {
    let ranges = words.chunks_exact(2).map(|pair| Ok(parse_slot(pair[0])?..=parse_slot(pair[1])?));
    Ok(ranges.collect::<Result<Vec<_>, String>>()?.into_iter().flatten().collect())
}

impl Machine {
    /// Runs the commands of a client or a transaction, and answers them together.
    pub(super) fn command(&mut self, ticket: u64, orders: &[Order]) {
        let mut answers = Vec::with_capacity(orders.len());
        for order in orders {
            // SETSLOT is validated against the view, which must show the earlier commands.
            self.settle(Unsaved::Promise);
            let answer =
                self.run(order).unwrap_or_else(|text| Answer::Error(format!("ERR {text}")));
            answers.push(answer);
        }
        self.settle(Unsaved::Facts);
        self.out.push(Output::Reply { ticket, answers });
    }

    fn run(&mut self, order: &Order) -> Outcome {
        let words: Vec<&[u8]> = order.words.iter().map(Vec::as_slice).collect();
        let Some((name, args)) = words.split_first() else { return Err(SYNTAX.into()) };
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
                (self.stats, self.is_view_stale) = (Stats::default(), true);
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
            _ => Err(format!(
                "unknown subcommand or wrong number of arguments for '{}'. Try CLUSTER HELP.",
                shown(name)
            )),
        }
    }

    /// Looks up a node by ID, or returns the error reply for an unknown node.
    pub(super) fn known(&self, id: &[u8]) -> Result<Key, String> {
        let key = NodeId::parse(id).and_then(|id| self.nodes.find(&id));
        key.ok_or_else(|| unknown_node(id))
    }

    fn meet(&mut self, ip: &[u8], port: &[u8], bus_port: Option<&&[u8]>) -> Outcome {
        let number = |word: &[u8], kind: &str| {
            let number = parse_i64(word)
                .ok_or_else(|| format!("Invalid TCP {kind} port specified: {}", shown(word)))?;
            Ok::<u64, String>(u64::try_from(number).unwrap_or(0))
        };
        let base = number(port, "base")?;
        let bus =
            bus_port.map_or(Ok(base.saturating_add(BUS_OFFSET)), |port| number(port, "bus"))?;
        let address = std::str::from_utf8(ip).ok().and_then(|ip| ip.parse::<IpAddr>().ok());
        let valid = |port: u64| u16::try_from(port).ok().filter(|port| *port > 0);
        let (Some(address), Some(port), Some(bus_port)) = (address, valid(base), valid(bus)) else {
            return Err(format!("Invalid node address specified: {}:{base}", shown(ip)));
        };
        self.shake_hands(&address.to_string(), (port, 0), bus_port, true);
        Ok(Answer::Ok)
    }

    fn forget(&mut self, id: &[u8]) -> Outcome {
        let key = match self.known(id) {
            Ok(key) => key,
            Err(text) => {
                let is_forgotten = |id: NodeId| self.forgotten.contains_key(&id);
                // Gossip may have delivered the FORGET before the administrator's command arrived.
                return if NodeId::parse(id).is_some_and(is_forgotten) {
                    Ok(Answer::Ok)
                } else {
                    Err(text)
                };
            }
        };
        if key == self.me {
            return Err("I tried hard but I can't forget myself...".into());
        }
        if self.my_primary() == Some(key) {
            return Err("Can't forget my master!".into());
        }
        let id = self.nodes[key].facts.id;
        self.forgotten.insert(id, self.now + self.config.blacklist_ttl);
        self.remove_node(key);
        Ok(Answer::Ok)
    }

    /// Runs ADDSLOTS, DELSLOTS or their RANGE variants. `step` is the number of arguments per item.
    fn change_slots(&mut self, change: Change, words: &[&[u8]], step: usize) -> Outcome {
        if words.is_empty() || !words.len().is_multiple_of(step) {
            return Err("wrong number of arguments".into());
        }
        if self.my().facts.is_replica {
            return Err(
                "Only a master can own slots. Please use CLUSTER REPLICATE or RESET first.".into(),
            );
        }
        let mut set = SlotSet::default();
        let ranges = words
            .chunks(step)
            .map(|range| Ok((parse_slot(range[0])?, parse_slot(range[step - 1])?)));
        for (first, last) in ranges.collect::<Result<Vec<_>, String>>()? {
            if first > last {
                return Err(format!(
                    "start slot number {first} is greater than end slot number {last}"
                ));
            }
            for slot in first..=last {
                let is_owned = self.nodes.owner(slot).is_some();
                match change {
                    Change::Add if is_owned => return Err(format!("Slot {slot} is already busy")),
                    Change::Delete if !is_owned => {
                        return Err(format!("Slot {slot} is already unassigned"));
                    }
                    _ => {}
                }
                if !set.insert(slot) {
                    return Err(format!("Slot {slot} specified multiple times"));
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
            return Err("this node has become a replica".into());
        }
        self.check_claim()?;
        parse_ranges(ranges)?.iter().for_each(|slot| self.acquire(slot));
        // The claim must beat the source's, and no election raises the epoch. The epoch is always
        // new, so that voters correct a replica that has missed the claim.
        self.take_new_epoch();
        self.announce_acquired();
        Ok(Answer::Ok)
    }

    fn flush_slots(&mut self, keys: u64) -> Outcome {
        if keys > 0 {
            return Err("DB must be empty to perform CLUSTER FLUSHSLOTS.".into());
        }
        self.disown(self.me);
        self.changed();
        Ok(Answer::Ok)
    }

    fn replicate(&mut self, id: &[u8], keys: u64) -> Outcome {
        let key = self.known(id)?;
        if key == self.me {
            return Err("Can't replicate myself".into());
        }
        if self.nodes[key].facts.is_replica {
            return Err("I can only replicate a master, not a replica.".into());
        }
        let me = self.my();
        if !me.facts.is_replica && (!me.slots.is_empty() || keys > 0) {
            return Err("To set a master the node must be empty and without assigned slots.".into());
        }
        if self.my_primary() != Some(key) {
            self.follow(key);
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
        self.settle(Unsaved::Facts);
        self.out.push(Output::DropAll);
    }

    fn failover(&mut self, options: &[&[u8]]) -> Outcome {
        let option = match options {
            [] => "",
            [word] if word.eq_ignore_ascii_case(b"force") => "force",
            [word] if word.eq_ignore_ascii_case(b"takeover") => "takeover",
            // A primary that shuts down names its successor.
            [force, word, id]
                if force.eq_ignore_ascii_case(b"force")
                    && word.eq_ignore_ascii_case(b"replicaid") =>
            {
                if self.known(id)? != self.me {
                    return Err("REPLICAID names another node".into());
                }
                self.log(Level::Notice, "Forced failover primary request accepted.".into());
                "force"
            }
            _ => return Err(SYNTAX.into()),
        };
        if !self.my().facts.is_replica {
            return Err("You should send CLUSTER FAILOVER to a replica".into());
        }
        let Some(primary) = self.my_primary() else {
            return Err("I'm a replica but my master is unknown to me".into());
        };
        let node = &self.nodes[primary];
        let is_reached =
            node.link.is_some_and(|link| self.links[&link].is_open) && !node.is_failed();
        if option.is_empty() && !is_reached {
            return Err("Master is down or failed, please use CLUSTER FAILOVER FORCE".into());
        }
        if option == "takeover" {
            self.log(Level::Notice, "Taking over the master (user request).".into());
            self.bump_epoch();
            self.take_over();
        } else {
            self.start_manual_failover(option == "force");
        }
        Ok(Answer::Ok)
    }

    fn reset(&mut self, options: &[&[u8]], keys: u64) -> Outcome {
        let is_hard = match options {
            [] => false,
            [word] if word.eq_ignore_ascii_case(b"soft") => false,
            [word] if word.eq_ignore_ascii_case(b"hard") => true,
            _ => return Err(SYNTAX.into()),
        };
        if !self.my().facts.is_replica && keys > 0 {
            return Err("CLUSTER RESET can't be called with master nodes containing keys".into());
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
            (self.current_epoch, self.last_vote_epoch) = (0, 0);
            self.nodes[self.me].facts.config_epoch = 0;
            self.nodes.rename(self.me, id);
            self.log(Level::Notice, format!("Node hard reset, now I'm {id}"));
        }
        self.promised();
        Ok(Answer::Ok)
    }

    fn set_config_epoch(&mut self, word: &[u8]) -> Outcome {
        let epoch = parse_i64(word).ok_or("value is not an integer or out of range")?;
        let Ok(epoch) = u64::try_from(epoch) else {
            return Err(format!("Invalid config epoch specified: {epoch}"));
        };
        if self.nodes.len() > 1 {
            return Err("The user can assign a config epoch only when the node does not know any other node.".into());
        }
        if self.my().facts.config_epoch != 0 {
            return Err("Node config epoch is already non-zero".into());
        }
        self.nodes[self.me].facts.config_epoch = epoch;
        self.current_epoch = self.current_epoch.max(epoch);
        self.promised();
        Ok(Answer::Ok)
    }
}
