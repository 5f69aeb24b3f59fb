//! Encodes bus messages.

use super::{Body, FULL_HEADER, Gossip, Header, IP_BYTES, LIGHT, LIGHT_HEADER, Message};
use crate::id::ID_BYTES;

/// Header offsets of the gossip count and the extension count.
const GOSSIP_AT: usize = 14;
const EXTENSIONS_AT: usize = 2214;

impl Message {
    /// Encodes the message in wire format.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FULL_HEADER + 1024);
        // The signature, room for the length, and the protocol version.
        out.extend_from_slice(b"RCmb\0\0\0\0\0\x01");
        match &self.header {
            Some(header) => write_header(&mut out, header, self.body.type_code()),
            None => {
                out.extend_from_slice(&[0; 2]);
                out.extend_from_slice(&(self.body.type_code() | LIGHT).to_be_bytes());
                out.extend_from_slice(&[0; 2]);
                debug_assert_eq!(out.len(), LIGHT_HEADER);
            }
        }
        write_body(&mut out, &self.body);
        let length = out.len() as u32;
        out[4..8].copy_from_slice(&length.to_be_bytes());
        out
    }
}

fn write_header(out: &mut Vec<u8>, header: &Header, type_code: u16) {
    for value in [header.port, type_code, 0] {
        out.extend_from_slice(&value.to_be_bytes());
    }
    for value in [header.current_epoch, header.config_epoch, header.offset] {
        out.extend_from_slice(&value.to_be_bytes());
    }
    out.extend_from_slice(header.sender.as_bytes());
    out.extend_from_slice(header.slots.as_bytes());
    out.extend_from_slice(header.primary.as_ref().map_or(&[0; ID_BYTES], |id| id.as_bytes()));
    write_ip(out, &header.ip);
    // Room for the number of extensions, and the reserved bytes.
    out.resize(out.len() + 2 + 30, 0);
    for value in [header.other_port, header.bus_port, header.flags] {
        out.extend_from_slice(&value.to_be_bytes());
    }
    out.extend_from_slice(&[u8::from(header.is_down), header.message_flags, 0, 0]);
    debug_assert_eq!(out.len(), FULL_HEADER);
}

/// Writes a zero-padded IP address. Overlong text is truncated, but valid addresses always fit.
fn write_ip(out: &mut Vec<u8>, ip: &str) {
    let end = out.len() + IP_BYTES;
    out.extend_from_slice(&ip.as_bytes()[..ip.len().min(IP_BYTES - 1)]);
    out.resize(end, 0);
}

fn write_gossip(out: &mut Vec<u8>, entry: &Gossip) {
    out.extend_from_slice(entry.id.as_bytes());
    out.extend_from_slice(&entry.ping_sent_s.to_be_bytes());
    out.extend_from_slice(&entry.pong_s.to_be_bytes());
    write_ip(out, &entry.ip);
    for value in [entry.port, entry.bus_port, entry.flags, entry.other_port, 0] {
        out.extend_from_slice(&value.to_be_bytes());
    }
}

fn write_body(out: &mut Vec<u8>, body: &Body) {
    match body {
        Body::Heartbeat { gossip, extensions, .. } => {
            for entry in gossip {
                write_gossip(out, entry);
            }
            let extensions = extensions.write(out);
            out[GOSSIP_AT..][..2].copy_from_slice(&(gossip.len() as u16).to_be_bytes());
            out[EXTENSIONS_AT..][..2].copy_from_slice(&extensions.to_be_bytes());
        }
        Body::Fail(id) => out.extend_from_slice(id.as_bytes()),
        Body::Publish { channel, message, .. } => {
            out.extend_from_slice(&(channel.len() as u32).to_be_bytes());
            out.extend_from_slice(&(message.len() as u32).to_be_bytes());
            out.extend_from_slice(channel);
            out.extend_from_slice(message);
        }
        Body::Update { config_epoch, id, slots } => {
            out.extend_from_slice(&config_epoch.to_be_bytes());
            out.extend_from_slice(id.as_bytes());
            out.extend_from_slice(slots.as_bytes());
        }
        Body::AuthRequest | Body::AuthAck | Body::ManualFailover | Body::Other(_) => {}
    }
}
