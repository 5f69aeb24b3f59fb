//! Identifiers of nodes and shards: 40 lower-case hexadecimal digits.

use std::fmt;

use ochre_base::rng::Rng;

/// Length of an identifier, in bytes.
pub const ID_BYTES: usize = 40;

/// Identifier of a node or a shard. Ordered by bytes, as the protocol compares them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId([u8; ID_BYTES]);

impl NodeId {
    /// Parses an identifier. Returns `None` unless `text` is 40 lowercase hexadecimal digits.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let bytes: [u8; ID_BYTES] = text.try_into().ok()?;
        let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        bytes.iter().all(is_digit).then_some(Self(bytes))
    }

    /// A random identifier.
    pub fn random(rng: &mut Rng) -> Self {
        let mut bytes = [0; ID_BYTES];
        for part in bytes.chunks_mut(8) {
            let bits = rng.next_u64();
            for (at, byte) in part.iter_mut().enumerate() {
                *byte = b"0123456789abcdef"[(bits >> (at * 4)) as usize & 15];
            }
        }
        Self(bytes)
    }

    /// The identifier as ASCII bytes.
    pub fn as_bytes(&self) -> &[u8; ID_BYTES] {
        &self.0
    }

    /// The identifier as a string.
    pub fn as_str(&self) -> &str {
        // The constructors admit only ASCII hexadecimal digits.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.as_str()[..8])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_must_be_forty_lowercase_hex_digits() {
        let id = NodeId::random(&mut Rng::new(1));
        assert_eq!(NodeId::parse(id.as_str().as_bytes()), Some(id));
        for wrong in [&id.as_bytes()[1..], &[b'g'; 40], &[b'A'; 40], &[0; 40]] {
            assert_eq!(NodeId::parse(wrong), None);
        }
    }
}
