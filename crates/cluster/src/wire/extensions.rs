//! Extensions of PING, PONG and MEET: facts about the sender that the header has no room for.
//!
//! ```text
//! 0  4  length: these 8 bytes, data and padding
//! 4  2  type
//! 6  2  unused
//! 8     data, padded with zeros to a multiple of 8
//! ```
//!
//! Types, in the order in which they are written: 0 host name, 1 node name, 4 and 5 addresses for clients, 6 and 7 ports
//! for clients, 8 availability zone, 2 forgotten node (one for each), 3 shard id. Texts end with a zero byte.
//!
//! Redis 8 uses type 4 for a secret. The receiver has to decide by the sender's flags whether to
//! trust types 4 to 8.

use super::Invalid;
use super::read::{Reader, until_zero};
use crate::id::NodeId;

/// Maximum bytes of a host name or node name.
pub(super) const NAME_MAX: usize = 255;

/// A node that the sender was told to forget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forgotten {
    /// ID of the forgotten node.
    pub id: NodeId,
    /// Duration of the node's ban, in seconds.
    pub ttl_s: u64,
}

/// The extensions of a message. Empty strings, zeros and `None` mean absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Extensions {
    /// Host name for clients.
    pub hostname: String,
    /// Name for logs.
    pub nodename: String,
    /// Address for clients that connect by IPv4.
    pub client_ipv4: String,
    /// Address for clients that connect by IPv6.
    pub client_ipv6: String,
    /// Port for clients without TLS.
    pub client_port: u16,
    /// Port for clients with TLS.
    pub client_tls_port: u16,
    /// Availability zone.
    pub zone: String,
    /// Nodes that the sender was told to forget.
    pub forgotten: Vec<Forgotten>,
    /// Shard of the sender.
    pub shard: Option<NodeId>,
}

/// Whether `text` is a valid name in nodes.conf: no space, comma, quote, equals sign or control
/// character.
fn is_name(text: &[u8]) -> bool {
    let is_fit = |byte: &u8| byte.is_ascii_graphic() && !b",=\"'\\".contains(byte);
    text.len() <= NAME_MAX && text.iter().all(is_fit)
}

/// Decodes a name. Returns an empty string if it is malformed.
fn name(data: &[u8]) -> String {
    let text = until_zero(data);
    if is_name(text) { String::from_utf8_lossy(text).into_owned() } else { String::new() }
}

impl Extensions {
    pub(super) fn parse(rest: &mut Reader<'_>, count: u16) -> Result<Self, Invalid> {
        let mut found = Self::default();
        for _ in 0..count {
            let length = rest.u32()? as usize;
            let kind = rest.u16()?;
            rest.take(2)?;
            if !length.is_multiple_of(8) {
                return Err(Invalid::Length);
            }
            let mut data = Reader(rest.take(length.checked_sub(8).ok_or(Invalid::Length)?)?);
            match kind {
                0 => found.hostname = name(data.0),
                1 => found.nodename = name(data.0),
                2 => found.forgotten.push(Forgotten { id: data.id()?, ttl_s: data.u64()? }),
                3 => found.shard = Some(data.id()?),
                4 => found.client_ipv4 = name(data.0),
                5 => found.client_ipv6 = name(data.0),
                6 => found.client_port = data.u16()?,
                7 => found.client_tls_port = data.u16()?,
                8 => found.zone = name(data.0),
                _ => {}
            }
        }
        Ok(found)
    }

    /// Appends the extensions, and returns their number.
    pub(super) fn write(&self, out: &mut Vec<u8>) -> u16 {
        let mut count = 0;
        let mut add = |kind: u16, data: &[&[u8]]| {
            let bytes: usize = data.iter().map(|part| part.len()).sum();
            let padded = bytes.next_multiple_of(8);
            out.extend_from_slice(&(8 + padded as u32).to_be_bytes());
            out.extend_from_slice(&kind.to_be_bytes());
            out.extend_from_slice(&[0; 2]);
            for part in data {
                out.extend_from_slice(part);
            }
            out.resize(out.len() + padded - bytes, 0);
            count += 1;
        };

        let texts = [
            (0, &self.hostname),
            (1, &self.nodename),
            (4, &self.client_ipv4),
            (5, &self.client_ipv6),
        ];
        for (kind, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
            add(kind, &[text.as_bytes(), &[0]]);
        }

        for (kind, port) in [(6, self.client_port), (7, self.client_tls_port)] {
            if port != 0 {
                add(kind, &[&port.to_be_bytes()]);
            }
        }
        if !self.zone.is_empty() {
            add(8, &[self.zone.as_bytes(), &[0]]);
        }

        for node in &self.forgotten {
            add(2, &[node.id.as_bytes(), &node.ttl_s.to_be_bytes()]);
        }
        if let Some(shard) = &self.shard {
            add(3, &[shard.as_bytes()]);
        }
        count
    }
}
