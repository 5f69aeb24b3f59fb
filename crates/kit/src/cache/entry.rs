//! The encoding of a cached value on the server.
//!
//! ```text
//! byte  0      flags: bits 0-3 the format (1 JSON, 2 MessagePack), 16 absent, 32 compressed, 64 versioned
//!       1..9   ms for which the value is kept after it went stale, little-endian
//!       9..25  version, 16 hexadecimal digits; only if versioned
//!       ...    the value; nothing if absent
//! ```
//!
//! A value is fresh while its key's remaining TTL exceeds the stale time. Freshness therefore does
//! not depend on client clocks.

use std::time::Duration;

use super::Value;
use crate::clock::millis;
use crate::error::{BoxError, Error, Result};

const ABSENT: u8 = 16;
const COMPRESSED: u8 = 32;
const VERSIONED: u8 = 64;
const HEAD: usize = 9;
const VERSION: usize = 16;

/// The serialization format of cached values.
///
/// # Examples
/// ```
/// use ochre_kit::{BoxError, Format};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let load = |id: u64| async move { Ok::<_, BoxError>(Some(format!("user {id}"))) };
/// let users = kit.cache("json user", load).format(Format::Json).build();
///
/// assert!(users.get(&1).await?.is_some());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Format {
    /// JSON, which is readable with `redis-cli` and from any language.
    #[default]
    Json,
    /// A binary format that is smaller and faster than JSON.
    #[cfg(feature = "msgpack")]
    MessagePack,
}

/// A cache's format and compression settings.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Codec {
    pub(super) format: Format,
    /// Size in bytes above which values are compressed; `None` disables compression.
    pub(super) compress_over: Option<usize>,
}

impl Codec {
    pub(super) fn encode<V: Value>(
        &self,
        value: Option<&V>,
        version: Option<u64>,
        stale: Duration,
    ) -> Result<Vec<u8>> {
        let mut flags = match self.format {
            Format::Json => 1,
            #[cfg(feature = "msgpack")]
            Format::MessagePack => 2,
        };
        let mut body = match (value, self.format) {
            (None, _) => Vec::new(),
            (Some(value), Format::Json) => serde_json::to_vec(value).map_err(codec)?,
            #[cfg(feature = "msgpack")]
            (Some(value), Format::MessagePack) => rmp_serde::to_vec_named(value).map_err(codec)?,
        };

        if value.is_none() {
            flags |= ABSENT;
        }
        if self.compress_over.is_some_and(|most| body.len() > most) {
            body = compress(&body)?;
            flags |= COMPRESSED;
        }

        let mut bytes = Vec::with_capacity(HEAD + VERSION + body.len());
        bytes.push(if version.is_some() { flags | VERSIONED } else { flags });
        bytes.extend(if stale.is_zero() { 0 } else { millis(stale) }.to_le_bytes());
        if let Some(version) = version {
            bytes.extend(format!("{version:016x}").bytes());
        }
        bytes.extend(body);
        Ok(bytes)
    }
}

/// Decodes a value or a cached absence, and the time for which it may be served stale.
pub(super) fn decode<V: Value>(bytes: &[u8]) -> Result<(Option<V>, Duration)> {
    let (head, rest) = bytes.split_at_checked(HEAD).ok_or_else(|| codec("too short"))?;
    let flags = head[0];
    let stale = head[1..].iter().rev().fold(0, |ms, byte| ms << 8 | u64::from(*byte));
    let stale = Duration::from_millis(stale);
    if flags & ABSENT != 0 {
        return Ok((None, stale));
    }
    let skipped = if flags & VERSIONED == 0 { 0 } else { VERSION };
    let body = rest.get(skipped..).ok_or_else(|| codec("too short"))?;
    let plain;
    let body = if flags & COMPRESSED == 0 {
        body
    } else {
        plain = decompress(body)?;
        &plain
    };
    let value = match flags & 15 {
        1 => serde_json::from_slice(body).map_err(codec)?,
        #[cfg(feature = "msgpack")]
        2 => rmp_serde::from_slice(body).map_err(codec)?,
        _ => return Err(codec("unknown format; is a feature of the crate missing?")),
    };
    Ok((Some(value), stale))
}

fn codec(error: impl Into<BoxError>) -> Error {
    Error::Codec(error.into())
}

#[cfg(feature = "lz4")]
fn compress(body: &[u8]) -> Result<Vec<u8>> {
    Ok(lz4_flex::block::compress_prepend_size(body))
}

#[cfg(feature = "lz4")]
fn decompress(body: &[u8]) -> Result<Vec<u8>> {
    lz4_flex::block::decompress_size_prepended(body).map_err(codec)
}

#[cfg(not(feature = "lz4"))]
fn compress(_: &[u8]) -> Result<Vec<u8>> {
    Err(codec("compression needs the feature lz4"))
}

#[cfg(not(feature = "lz4"))]
fn decompress(_: &[u8]) -> Result<Vec<u8>> {
    Err(codec("the value is compressed: the feature lz4 is needed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survive_encoding() {
        let stale = Duration::from_secs(7);
        let mut codecs = vec![Codec::default()];
        if cfg!(feature = "lz4") {
            codecs.push(Codec { compress_over: Some(10), ..Codec::default() });
        }
        #[cfg(feature = "msgpack")]
        codecs.push(Codec { format: Format::MessagePack, compress_over: None });
        for codec in codecs {
            for version in [None, Some(7)] {
                let value = "ann".repeat(20);
                let bytes = codec.encode(Some(&value), version, stale).unwrap();
                assert_eq!(decode::<String>(&bytes).unwrap(), (Some(value), stale));
                let bytes = codec.encode::<String>(None, version, Duration::ZERO).unwrap();
                assert_eq!(decode::<String>(&bytes).unwrap(), (None, Duration::ZERO));
            }
        }
    }

    #[test]
    fn broken_values_are_errors() {
        let bytes = Codec::default().encode(Some(&7u32), Some(1), Duration::ZERO).unwrap();
        for end in 0..bytes.len() {
            assert!(decode::<u32>(&bytes[..end]).is_err(), "cut to {end} bytes");
        }
    }
}
