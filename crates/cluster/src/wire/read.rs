//! Decodes bus messages.

use ochre_base::slot_set::SET_BYTES;
use thiserror::Error;

use super::extensions::Extensions;
use super::{
    Body, FULL_HEADER, GOSSIP, Gossip, Header, Heartbeat, IP_BYTES, LIGHT, LIGHT_HEADER, Message,
};
use crate::SlotSet;
use crate::id::{ID_BYTES, NodeId};
use crate::output::PubSub;

/// A framing error. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The first bytes are not `RCmb`.
    #[error("wrong signature")]
    Signature,
    /// The declared length is shorter than the header.
    #[error("length {0} is too small")]
    Short(usize),
    /// The declared length exceeds this sender's limit.
    #[error("length {0} is too large")]
    Long(usize),
}

/// A complete but invalid message. It is ignored, and the connection stays open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Invalid {
    /// The protocol version is unsupported.
    #[error("unknown protocol version {0}")]
    Version(u16),
    /// The length does not match the message type and entry counts.
    #[error("length does not match the content")]
    Length,
    /// A type that cannot have the light header.
    #[error("message type {0} needs the full header")]
    Light(u16),
    /// An identifier is not 40 hexadecimal digits.
    #[error("malformed node id")]
    Id,
    /// An IP address contains invalid characters.
    #[error("malformed address")]
    Address,
}

/// Returns the length of the first message in `bytes`, or `None` if more header bytes are needed.
/// `limit` is this sender's maximum message size.
pub fn frame(bytes: &[u8], limit: usize) -> Result<Option<usize>, FrameError> {
    let known = bytes.len().min(4);
    if bytes[..known] != b"RCmb"[..known] {
        return Err(FrameError::Signature);
    }
    let Some(start) = bytes.first_chunk::<14>() else { return Ok(None) };
    let length = u32::from_be_bytes([start[4], start[5], start[6], start[7]]) as usize;
    let is_light = u16::from_be_bytes([start[12], start[13]]) & LIGHT != 0;
    let header = if is_light { LIGHT_HEADER } else { FULL_HEADER };
    if length < header {
        return Err(FrameError::Short(length));
    }
    if length > limit {
        return Err(FrameError::Long(length));
    }
    Ok(Some(length))
}

/// A cursor over the unread bytes of a message.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, count: usize) -> Result<&'a [u8], Invalid> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Invalid::Length)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<&'a [u8; N], Invalid> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Invalid::Length)?;
        self.0 = rest;
        Ok(taken)
    }

    pub(super) fn u16(&mut self) -> Result<u16, Invalid> {
        self.array().map(|bytes| u16::from_be_bytes(*bytes))
    }

    pub(super) fn u32(&mut self) -> Result<u32, Invalid> {
        self.array().map(|bytes| u32::from_be_bytes(*bytes))
    }

    pub(super) fn u64(&mut self) -> Result<u64, Invalid> {
        self.array().map(|bytes| u64::from_be_bytes(*bytes))
    }

    pub(super) fn id(&mut self) -> Result<NodeId, Invalid> {
        NodeId::parse(self.take(ID_BYTES)?).ok_or(Invalid::Id)
    }

    fn optional_id(&mut self) -> Result<Option<NodeId>, Invalid> {
        match self.0.first() {
            Some(0) => self.take(ID_BYTES).map(|_| None),
            _ => self.id().map(Some),
        }
    }

    fn slots(&mut self) -> Result<SlotSet, Invalid> {
        self.array::<SET_BYTES>().map(SlotSet::from_bytes)
    }

    fn ip(&mut self) -> Result<String, Invalid> {
        let bytes = until_zero(self.take(IP_BYTES)?);
        let is_fit = |byte: &u8| byte.is_ascii_alphanumeric() || b".:%-_".contains(byte);
        if !bytes.iter().all(is_fit) {
            return Err(Invalid::Address);
        }
        Ok(bytes.iter().map(|byte| char::from(*byte)).collect())
    }

    fn end(&self) -> Result<(), Invalid> {
        if self.0.is_empty() { Ok(()) } else { Err(Invalid::Length) }
    }
}

/// The bytes before the first zero.
pub(super) fn until_zero(bytes: &[u8]) -> &[u8] {
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    &bytes[..end]
}

impl Message {
    /// Decodes a complete message, as delimited by [`frame`].
    pub fn parse(bytes: &[u8]) -> Result<Self, Invalid> {
        let mut rest = Reader(bytes);
        // `frame` has checked the signature.
        rest.take(4)?;
        if rest.u32()? as usize != bytes.len() {
            return Err(Invalid::Length);
        }

        let version = rest.u16()?;
        if version != 1 {
            return Err(Invalid::Version(version));
        }

        let port = rest.u16()?;
        let type_code = rest.u16()?;
        let gossip = rest.u16()?;

        if type_code & LIGHT != 0 {
            let type_code = type_code & !LIGHT;
            // Only PUBLISH, MODULE and PUBLISHSHARD may have the light header.
            if !matches!(type_code, 4 | 9 | 10) {
                return Err(Invalid::Light(type_code));
            }
            let body = parse_body(&mut rest, type_code, 0, 0)?;
            return Ok(Self { header: None, body });
        }

        let (header, extensions) = parse_header(&mut rest, port)?;
        let body = parse_body(&mut rest, type_code, gossip, extensions)?;
        Ok(Self { header: Some(header), body })
    }
}

/// Parses the full header from offset 16. Also returns the number of extensions.
fn parse_header(rest: &mut Reader<'_>, port: u16) -> Result<(Header, u16), Invalid> {
    let current_epoch = rest.u64()?;
    let config_epoch = rest.u64()?;
    let offset = rest.u64()?;
    let sender = rest.id()?;
    let slots = rest.slots()?;
    let primary = rest.optional_id()?;
    let ip = rest.ip()?;
    let extensions = rest.u16()?;

    // These bytes are reserved.
    rest.take(30)?;
    let other_port = rest.u16()?;
    let bus_port = rest.u16()?;
    let flags = rest.u16()?;
    let [state, message_flags, _, _] = *rest.array()?;

    let header = Header {
        port,
        other_port,
        bus_port,
        current_epoch,
        config_epoch,
        offset,
        sender,
        slots,
        primary,
        ip,
        flags,
        is_down: state != 0,
        message_flags,
    };
    Ok((header, extensions))
}

fn parse_body(
    rest: &mut Reader<'_>,
    type_code: u16,
    gossip: u16,
    extensions: u16,
) -> Result<Body, Invalid> {
    let body = match type_code {
        0..=2 => {
            let kind = [Heartbeat::Ping, Heartbeat::Pong, Heartbeat::Meet][usize::from(type_code)];
            // The length is checked before anything is allocated for the entries.
            let mut entries = Reader(rest.take(usize::from(gossip) * GOSSIP)?);
            let gossip =
                (0..gossip).map(|_| parse_gossip(&mut entries)).collect::<Result<_, _>>()?;
            Body::Heartbeat { kind, gossip, extensions: Extensions::parse(rest, extensions)? }
        }
        3 => Body::Fail(rest.id()?),
        4 | 10 => {
            let channel = rest.u32()? as usize;
            let message = rest.u32()? as usize;
            let kind = if type_code == 4 { PubSub::Everywhere } else { PubSub::Shard };
            let channel = rest.take(channel)?.to_owned();
            Body::Publish { kind, channel, message: rest.take(message)?.to_owned() }
        }
        5 => Body::AuthRequest,
        6 => Body::AuthAck,
        7 => Body::Update { config_epoch: rest.u64()?, id: rest.id()?, slots: rest.slots()? },
        8 => Body::ManualFailover,
        _ => {
            rest.take(rest.0.len())?;
            Body::Other(type_code)
        }
    };

    rest.end()?;
    Ok(body)
}

fn parse_gossip(rest: &mut Reader<'_>) -> Result<Gossip, Invalid> {
    let id = rest.id()?;
    let ping_sent_s = rest.u32()?;
    let pong_s = rest.u32()?;
    let ip = rest.ip()?;
    let port = rest.u16()?;
    let bus_port = rest.u16()?;
    let flags = rest.u16()?;
    let other_port = rest.u16()?;
    rest.take(2)?;
    Ok(Gossip { id, ping_sent_s, pong_s, ip, port, other_port, bus_port, flags })
}
