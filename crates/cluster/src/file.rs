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

use ochre_base::clock::Millis;
use ochre_base::num::parse_u64;
use thiserror::Error;

use crate::id::NodeId;
use crate::view::{Health, Node, push_flags, push_ranges};
use crate::wire::is_name;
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
    /// Description of the parse error.
    pub reason: String,
}

impl Saved {
    /// Serializes the state as nodes.conf. With `has_tls`, the port after each IP is the TLS port.
    pub fn text(&self, has_tls: bool) -> String {
        let mut out = String::with_capacity(self.nodes.len() * 256 + 64);
        for entry in &self.nodes {
            self.push_line(&mut out, entry, has_tls);
        }
        let (current, voted) = (self.current_epoch, self.last_vote_epoch);
        // Writing to a string cannot fail.
        let _ =
            writeln!(out, "vars currentEpoch {current} lastVoteEpoch {voted}{}", self.unknown_vars);
        out
    }

    fn push_line(&self, out: &mut String, entry: &Entry, has_tls: bool) {
        let Entry { node, unknown } = entry;
        let (port, other) = match has_tls {
            true => (node.tls_port, ("tcp-port", node.port)),
            false => (node.port, ("tls-port", node.tls_port)),
        };
        let (id, ip, bus_port, hostname) = (node.id, &node.ip, node.bus_port, &node.hostname);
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
        let (ping, pong, epoch) = (node.ping_sent_at, node.pong_at, node.config_epoch);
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

fn number(text: &str) -> Result<u64, String> {
    parse_u64(text.as_bytes()).ok_or_else(|| format!("'{text}' is not a number"))
}

fn time(text: &str) -> Result<Millis, String> {
    Millis::try_from(number(text)?).map_err(|_| format!("'{text}' is not a time"))
}

fn port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| format!("'{text}' is not a port"))
}

fn slot(text: &str) -> Result<u16, String> {
    let slot = number(text)?;
    if slot < SLOTS as u64 { Ok(slot as u16) } else { Err(format!("slot {slot} is out of range")) }
}

fn id(text: &str) -> Result<NodeId, String> {
    NodeId::parse(text.as_bytes()).ok_or_else(|| format!("'{text}' is not a node id"))
}

impl Parser {
    fn line(&mut self, line: &str, has_tls: bool) -> Result<(), String> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        if let ["vars", vars @ ..] = &words[..] {
            return self.vars(vars);
        }
        let [name, place, flags, primary, ping, pong, epoch, state, slots @ ..] = &words[..] else {
            return Err("fewer than 8 fields".into());
        };
        let name = id(name)?;
        if self.nodes.iter().any(|entry| entry.node.id == name) {
            return Err(format!("node {name} is there twice"));
        }
        let mut entry = Entry { node: Node::new(name), unknown: String::new() };
        address(&mut entry, place, has_tls)?;
        let node = &mut entry.node;
        for flag in flags.split(',') {
            match flag {
                "myself" if self.myself.replace(name).is_some() => {
                    return Err("a second node is 'myself'".into());
                }
                "myself" | "master" | "primary" | "noflags" => {}
                "slave" | "replica" => node.is_replica = true,
                "fail?" => node.health = Health::Suspected,
                "fail" => node.health = Health::Failed,
                "handshake" => node.in_handshake = true,
                "noaddr" => node.has_no_address = true,
                "nofailover" => node.no_failover = true,
                _ => return Err(format!("unknown flag '{flag}'")),
            }
        }
        if *primary != "-" {
            node.primary = Some(id(primary)?);
        }
        (node.ping_sent_at, node.pong_at) = (time(ping)?, time(pong)?);
        let epoch = number(epoch)?;
        // A replica's line shows the epoch of its primary.
        node.config_epoch = if node.is_replica { 0 } else { epoch };
        node.is_connected = match *state {
            "connected" => true,
            "disconnected" => false,
            _ => return Err(format!("unknown state '{state}'")),
        };
        node.ranges = self.slots(slots)?;
        self.nodes.push(entry);
        Ok(())
    }

    fn vars(&mut self, vars: &[&str]) -> Result<(), String> {
        for pair in vars.chunks(2) {
            match pair {
                ["currentEpoch", value] => self.current_epoch = number(value)?,
                ["lastVoteEpoch", value] => self.last_vote_epoch = number(value)?,
                [name, value] => {
                    let _ = write!(self.unknown_vars, " {name} {value}");
                }
                _ => return Err("a variable has no value".into()),
            }
        }
        Ok(())
    }

    /// Parses a node's slot ranges, and records migrating and importing slots in `self`.
    fn slots(&mut self, words: &[&str]) -> Result<Arc<[(u16, u16)]>, String> {
        let mut set = SlotSet::default();
        for word in words {
            if let Some(mark) = word.strip_prefix('[').and_then(|word| word.strip_suffix(']')) {
                let (open, (number, other)) = if let Some(parts) = mark.split_once("->-") {
                    (&mut self.migrating, parts)
                } else if let Some(parts) = mark.split_once("-<-") {
                    (&mut self.importing, parts)
                } else {
                    return Err(format!("malformed open slot '{word}'"));
                };
                open.insert(slot(number)?, id(other)?);
                continue;
            }
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            let (first, last) = (slot(first)?, slot(last)?);
            if first > last {
                return Err(format!("malformed range '{word}'"));
            }
            for slot in first..=last {
                set.insert(slot);
            }
        }
        Ok(set.ranges().into())
    }

    fn finish(self) -> Result<Saved, String> {
        let myself = self.myself.ok_or("no node is 'myself'")?;
        let known = |id: &NodeId| self.nodes.iter().any(|entry| entry.node.id == *id);
        if let Some(id) =
            self.migrating.values().chain(self.importing.values()).find(|id| !known(id))
        {
            return Err(format!("an open slot names the unknown node {id}"));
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
fn address(entry: &mut Entry, text: &str, has_tls: bool) -> Result<(), String> {
    let mut parts = text.split(',');
    let place = parts.next().unwrap_or_default();
    let malformed = || format!("malformed address '{place}'");
    let (ip, ports) = place.rsplit_once(':').ok_or_else(malformed)?;
    let (client, bus) = match ports.split_once('@') {
        Some((client, bus)) => (port(client)?, port(bus)?),
        // Redis 3 always used the client port plus 10000 for the bus.
        None => (port(ports)?, port(ports)?.checked_add(10_000).ok_or_else(malformed)?),
    };
    if !is_name(ip.as_bytes()) {
        return Err(malformed());
    }
    let node = &mut entry.node;
    (node.ip, node.bus_port) = (ip.to_owned(), bus);
    *if has_tls { &mut node.tls_port } else { &mut node.port } = client;
    if let Some(hostname) = parts.next() {
        if !is_name(hostname.as_bytes()) {
            return Err(format!("malformed host name '{hostname}'"));
        }
        hostname.clone_into(&mut node.hostname);
    }
    for part in parts {
        let Some((name, value)) = part.split_once('=') else {
            return Err(format!("'{part}' is not a name with a value"));
        };
        let is_port = name.ends_with("-port");
        if !is_port && !is_name(value.as_bytes()) {
            return Err(format!("malformed value '{part}'"));
        }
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
    }
    Ok(())
}

#[cfg(test)]
mod tests;
