//! nodes.conf: the persistent cluster state of a node.
//!
//! ```text
//! <id> <ip>:<port>@<bus port>[,<host name>][,<name>=<value>]* <flags> <primary id or -> <ping sent> <pong received>
//!     <configEpoch> connected|disconnected [<slot>|<first>-<last>]* [[<slot>->-<id>]] [[<slot>-<-<id>]]
//! vars currentEpoch <n> lastVoteEpoch <n>
//! ```
//!
//! A node takes one line. Redis 7.0 has no named values; Redis 7.2 and Valkey have `shard-id`, `nodename`, ports and
//! addresses for clients. Named values and `vars` that are not understood are kept and written back, so that a newer
//! server finds them again.
//!
//! Reading is strict, as in Redis and Valkey: an unknown flag, a duplicate ID or a missing `myself`
//! is an error, since a node must not start with partial state.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use ochre_base::clock::UnixTime;
use ochre_base::num::parse_u64;
use thiserror::Error;

use crate::id::NodeId;
use crate::view::{Health, Node, push_flags, push_ranges};
use crate::{SLOTS, SlotSet};

/// One node's line in nodes.conf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The node's state, with the PING and PONG times recorded in the file.
    pub node: Node,
    /// Unrecognized `name=value` fields, each preceded by a comma.
    pub unknown: String,
}

/// The parsed contents of nodes.conf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Saved {
    /// The node that wrote the file.
    pub myself: NodeId,
    /// All nodes.
    pub nodes: Vec<Entry>,
    /// Migrating slots and their target nodes.
    pub migrating: BTreeMap<u16, NodeId>,
    /// Importing slots and their source nodes.
    pub importing: BTreeMap<u16, NodeId>,
    /// Highest epoch seen.
    pub current_epoch: u64,
    /// Epoch of the last vote.
    pub last_vote_epoch: u64,
    /// Unrecognized `vars` fields, each preceded by a space.
    pub unknown_vars: String,
}

/// A parse error in nodes.conf.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line} of the cluster config file: {reason}")]
pub struct FileError {
    /// One-based line number; the last line if a required entry is missing.
    pub line: usize,
    /// The rule that the line breaks.
    pub reason: Fault,
}

/// A rule of the format of nodes.conf that the file breaks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the text of each error describes it")]
pub enum Fault {
    #[error("'{text}' is not a number")]
    Number { text: String },
    #[error("'{text}' is not a time")]
    Time { text: String },
    #[error("'{text}' is not a port")]
    Port { text: String },
    #[error("'{text}' is not a node id")]
    Id { text: String },
    #[error("slot {slot} is out of range")]
    Slot { slot: u64 },
    #[error("fewer than 8 fields")]
    TooFewFields,
    #[error("node {name} is there twice")]
    DuplicateNode { name: NodeId },
    #[error("a second node is 'myself'")]
    SecondMyself,
    #[error("no node is 'myself'")]
    NoMyself,
    #[error("unknown flag '{flag}'")]
    Flag { flag: String },
    #[error("unknown state '{state}'")]
    State { state: String },
    #[error("a variable has no value")]
    VariableWithoutValue,
    #[error("malformed open slot '{word}'")]
    OpenSlot { word: String },
    #[error("an open slot names the unknown node {id}")]
    UnknownPeer { id: NodeId },
    #[error("malformed range '{word}'")]
    Range { word: String },
    #[error("malformed address '{place}'")]
    Address { place: String },
    #[error("malformed host name '{hostname}'")]
    Hostname { hostname: String },
    #[error("'{part}' is not a name with a value")]
    FieldWithoutValue { part: String },
    #[error("malformed value '{part}'")]
    Value { part: String },
}

impl Saved {
    /// Serializes the state as nodes.conf. With `has_tls`, the port after each IP is the TLS port.
    pub fn text(&self, has_tls: bool) -> String {
        let mut out = String::with_capacity(self.nodes.len() * 256 + 64);
        for entry in &self.nodes {
            self.push_line(&mut out, entry, has_tls);
        }
        let current = self.current_epoch;
        let voted = self.last_vote_epoch;
        // Writing to a string cannot fail.
        let _ =
            writeln!(out, "vars currentEpoch {current} lastVoteEpoch {voted}{}", self.unknown_vars);
        out
    }

    fn push_line(&self, out: &mut String, entry: &Entry, has_tls: bool) {
        let Entry { node, unknown } = entry;
        let (port, other) = if has_tls {
            (node.tls_port, ("tcp-port", node.port))
        } else {
            (node.port, ("tls-port", node.tls_port))
        };

        let id = node.id;
        let ip = &node.ip;
        let bus_port = node.bus_port;
        let hostname = &node.hostname;
        let _ = write!(out, "{id} {ip}:{port}@{bus_port},{hostname}");

        let number = |port: u16| if port == 0 { String::new() } else { port.to_string() };
        let values = [
            ("availability-zone", node.zone.clone()),
            ("client-tls-port", number(node.client_tls_port)),
            ("client-tcp-port", number(node.client_port)),
            ("client-ipv6", node.client_ipv6.clone()),
            ("client-ipv4", node.client_ipv4.clone()),
            (other.0, other.1.to_string()),
            ("nodename", node.nodename.clone()),
            ("shard-id", node.shard.to_string()),
        ];
        for (name, value) in values.iter().filter(|(_, value)| !value.is_empty()) {
            let _ = write!(out, ",{name}={value}");
        }
        let _ = write!(out, "{unknown} ");

        let is_myself = id == self.myself;
        push_flags(out, node, is_myself);
        let primary = node.primary.as_ref().map_or("-", |id| id.as_str());
        let state = if node.is_connected || is_myself { "connected" } else { "disconnected" };
        let ping = node.ping_sent_at.as_millis();
        let pong = node.pong_at.as_millis();
        let epoch = node.config_epoch;
        let _ = write!(out, " {primary} {ping} {pong} {epoch} {state}");

        push_ranges(out, &node.ranges);
        if is_myself {
            for (slots, arrow) in [(&self.migrating, "->-"), (&self.importing, "-<-")] {
                for (slot, other) in slots {
                    let _ = write!(out, " [{slot}{arrow}{other}]");
                }
            }
        }
        out.push('\n');
    }

    /// Reads the file. `has_tls`: as for [`Saved::text`].
    pub fn parse(text: &str, has_tls: bool) -> Result<Self, FileError> {
        let mut file = Parser::default();
        let mut count = 0;
        for (at, line) in text.lines().enumerate() {
            count = at + 1;
            // Redis 7.0 pads the file with newlines.
            if !line.trim().is_empty() {
                file.line(line, has_tls).map_err(|reason| FileError { line: count, reason })?;
            }
        }
        file.finish().map_err(|reason| FileError { line: count, reason })
    }
}

#[derive(Default)]
struct Parser {
    myself: Option<NodeId>,
    nodes: Vec<Entry>,
    migrating: BTreeMap<u16, NodeId>,
    importing: BTreeMap<u16, NodeId>,
    current_epoch: u64,
    last_vote_epoch: u64,
    unknown_vars: String,
}

fn number(text: &str) -> Result<u64, Fault> {
    parse_u64(text.as_bytes()).ok_or_else(|| Fault::Number { text: text.to_owned() })
}

fn time(text: &str) -> Result<UnixTime, Fault> {
    i64::try_from(number(text)?)
        .map(UnixTime::from_millis)
        .map_err(|_| Fault::Time { text: text.to_owned() })
}

fn port(text: &str) -> Result<u16, Fault> {
    text.parse().map_err(|_| Fault::Port { text: text.to_owned() })
}

fn slot(text: &str) -> Result<u16, Fault> {
    let slot = number(text)?;
    if slot < SLOTS as u64 { Ok(slot as u16) } else { Err(Fault::Slot { slot }) }
}

fn id(text: &str) -> Result<NodeId, Fault> {
    NodeId::parse(text.as_bytes()).ok_or_else(|| Fault::Id { text: text.to_owned() })
}

/// Whether `text` is a valid name or address. Like the directives that set them, this accepts
/// characters beyond ASCII.
fn is_label(text: &str) -> bool {
    !text.contains(|sign: char| sign.is_ascii_control() || "=\"'\\".contains(sign))
}

impl Parser {
    fn line(&mut self, line: &str, has_tls: bool) -> Result<(), Fault> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        if let ["vars", vars @ ..] = &words[..] {
            return self.vars(vars);
        }

        let [name, place, flags, primary, ping, pong, epoch, state, slots @ ..] = &words[..] else {
            return Err(Fault::TooFewFields);
        };
        let name = id(name)?;
        if self.nodes.iter().any(|entry| entry.node.id == name) {
            return Err(Fault::DuplicateNode { name });
        }

        let mut entry = Entry { node: Node::new(name), unknown: String::new() };
        address(&mut entry, place, has_tls)?;

        let node = &mut entry.node;
        for flag in flags.split(',') {
            match flag {
                "myself" if self.myself.replace(name).is_some() => {
                    return Err(Fault::SecondMyself);
                }
                "myself" | "master" | "primary" | "noflags" => {}
                "slave" | "replica" => node.is_replica = true,
                "fail?" => node.health = Health::Suspected,
                "fail" => node.health = Health::Failed,
                "handshake" => node.in_handshake = true,
                "noaddr" => node.has_no_address = true,
                "nofailover" => node.no_failover = true,
                _ => return Err(Fault::Flag { flag: flag.to_owned() }),
            }
        }

        if *primary != "-" {
            node.primary = Some(id(primary)?);
        }
        node.ping_sent_at = time(ping)?;
        node.pong_at = time(pong)?;
        let epoch = number(epoch)?;
        // A replica's line shows the epoch of its primary.
        node.config_epoch = if node.is_replica { 0 } else { epoch };
        node.is_connected = match *state {
            "connected" => true,
            "disconnected" => false,
            _ => return Err(Fault::State { state: state.to_string() }),
        };

        node.ranges = self.slots(slots)?;
        self.nodes.push(entry);
        Ok(())
    }

    fn vars(&mut self, vars: &[&str]) -> Result<(), Fault> {
        for pair in vars.chunks(2) {
            match pair {
                ["currentEpoch", value] => self.current_epoch = number(value)?,
                ["lastVoteEpoch", value] => self.last_vote_epoch = number(value)?,
                [name, value] => {
                    let _ = write!(self.unknown_vars, " {name} {value}");
                }
                _ => return Err(Fault::VariableWithoutValue),
            }
        }
        Ok(())
    }

    /// Parses a node's slot ranges, and records migrating and importing slots in `self`.
    fn slots(&mut self, words: &[&str]) -> Result<Arc<[(u16, u16)]>, Fault> {
        let mut set = SlotSet::default();
        for word in words {
            if let Some(mark) = word.strip_prefix('[').and_then(|word| word.strip_suffix(']')) {
                let (open, (number, other)) = if let Some(parts) = mark.split_once("->-") {
                    (&mut self.migrating, parts)
                } else if let Some(parts) = mark.split_once("-<-") {
                    (&mut self.importing, parts)
                } else {
                    return Err(Fault::OpenSlot { word: word.to_string() });
                };
                open.insert(slot(number)?, id(other)?);
                continue;
            }

            let (first, last) = word.split_once('-').unwrap_or((word, word));
            let first = slot(first)?;
            let last = slot(last)?;
            if first > last {
                return Err(Fault::Range { word: word.to_string() });
            }

            for slot in first..=last {
                set.insert(slot);
            }
        }

        Ok(set.ranges().into())
    }

    fn finish(self) -> Result<Saved, Fault> {
        let myself = self.myself.ok_or(Fault::NoMyself)?;
        let known = |id: &NodeId| self.nodes.iter().any(|entry| entry.node.id == *id);
        if let Some(id) =
            self.migrating.values().chain(self.importing.values()).find(|id| !known(id))
        {
            return Err(Fault::UnknownPeer { id: *id });
        }
        let highest = self.nodes.iter().map(|entry| entry.node.config_epoch).max();
        Ok(Saved {
            myself,
            nodes: self.nodes,
            migrating: self.migrating,
            importing: self.importing,
            current_epoch: self.current_epoch.max(highest.unwrap_or(0)),
            last_vote_epoch: self.last_vote_epoch,
            unknown_vars: self.unknown_vars,
        })
    }
}

/// `<ip>:<port>@<bus port>[,<host name>][,<name>=<value>]*`
fn address(entry: &mut Entry, text: &str, has_tls: bool) -> Result<(), Fault> {
    let mut parts = text.split(',');
    let place = parts.next().unwrap_or_default();
    let malformed = || Fault::Address { place: place.to_owned() };
    let (ip, ports) = place.rsplit_once(':').ok_or_else(malformed)?;
    let (client, bus) = match ports.split_once('@') {
        Some((client, bus)) => (port(client)?, port(bus)?),
        // Redis 3 always used the client port plus 10000 for the bus.
        None => (port(ports)?, port(ports)?.checked_add(10_000).ok_or_else(malformed)?),
    };
    if !is_label(ip) {
        return Err(malformed());
    }

    let node = &mut entry.node;
    node.ip = ip.to_owned();
    node.bus_port = bus;
    if has_tls {
        node.tls_port = client;
    } else {
        node.port = client;
    }

    if let Some(hostname) = parts.next() {
        if !is_label(hostname) {
            return Err(Fault::Hostname { hostname: hostname.to_owned() });
        }
        hostname.clone_into(&mut node.hostname);
    }

    for part in parts {
        auxiliary_field(entry, part)?;
    }

    Ok(())
}

/// Parses one `<name>=<value>` of an address. An unknown field is kept for the next save.
fn auxiliary_field(entry: &mut Entry, part: &str) -> Result<(), Fault> {
    let Some((name, value)) = part.split_once('=') else {
        return Err(Fault::FieldWithoutValue { part: part.to_owned() });
    };
    let is_port = name.ends_with("-port");
    if !is_port && !is_label(value) {
        return Err(Fault::Value { part: part.to_owned() });
    }

    let node = &mut entry.node;
    match name {
        "shard-id" => node.shard = id(value)?,
        "nodename" => value.clone_into(&mut node.nodename),
        "client-ipv4" => value.clone_into(&mut node.client_ipv4),
        "client-ipv6" => value.clone_into(&mut node.client_ipv6),
        "availability-zone" => value.clone_into(&mut node.zone),
        "tcp-port" => node.port = port(value)?,
        "tls-port" => node.tls_port = port(value)?,
        "client-tcp-port" => node.client_port = port(value)?,
        "client-tls-port" => node.client_tls_port = port(value)?,
        _ => {
            let _ = write!(entry.unknown, ",{part}");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
