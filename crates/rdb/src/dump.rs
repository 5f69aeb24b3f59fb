//! The payloads of DUMP and RESTORE: one value with its type before it, and the version and a
//! checksum after it.
//!
//! As with a file, a payload of an unknown version loads if its type is known.

use ochre_types::limits::Limits;

use crate::checksum::Crc64;
use crate::error::LoadError;
use crate::format::{Dialect, Family, is_known_version};
use crate::load::{self, Input, LoadedValue, Templates};
use crate::record::ValueRef;
use crate::save::{plain_hash, plain_set, save_value};

/// Bytes after the value: version and checksum.
const FOOTER: usize = 10;

/// The reason a payload is refused.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// Unsupported version or checksum mismatch.
    #[error("DUMP payload version or checksum are wrong")]
    Footer,
    /// The value is invalid.
    #[error("Bad data format")]
    Value(#[source] LoadError),
}

/// Encodes a DUMP payload. A hash or set with TTLs gets a newer version of Redis if the dialect cannot
/// represent it.
pub fn dump(value: ValueRef<'_>, dialect: &Dialect) -> Vec<u8> {
    dump_with_capacity(value, dialect, 0)
}

/// Like [`dump`], into a buffer that begins with room for `capacity` bytes.
pub fn dump_with_capacity(value: ValueRef<'_>, dialect: &Dialect, capacity: usize) -> Vec<u8> {
    let mut dialect = *dialect;
    let content = value.content();
    if content.needs_redis_8_12() {
        dialect = Dialect::REDIS_8_12.compress(dialect.compresses());
    } else if content.has_field_expiry && !dialect.has_field_expiry() {
        dialect = Dialect::REDIS_8.compress(dialect.compresses());
    }
    seal(&dialect, capacity, |out| save_value(out, value, &dialect))
}

/// Encodes a DUMP payload of this dialect, without the TTLs of a hash's fields or a set's members.
/// The payload's buffer begins with room for `capacity` bytes.
pub fn dump_without_subkey_ttls(
    value: ValueRef<'_>,
    dialect: &Dialect,
    capacity: usize,
) -> Vec<u8> {
    match value {
        ValueRef::Hash(hash) if hash.expiring() > 0 => {
            seal(dialect, capacity, |out| plain_hash(out, hash, dialect))
        }
        ValueRef::Set(set) if set.ttls().is_some() => {
            seal(dialect, capacity, |out| plain_set(out, set, dialect))
        }
        _ => dump_with_capacity(value, dialect, capacity),
    }
}

/// Builds a payload. `save` appends the value and returns its type.
fn seal(dialect: &Dialect, capacity: usize, save: impl FnOnce(&mut Vec<u8>) -> u8) -> Vec<u8> {
    // The type byte comes first, but is known only after the value is saved.
    let mut payload = Vec::with_capacity(capacity);
    payload.push(0);
    payload[0] = save(&mut payload);
    payload.extend_from_slice(&dialect.version().to_le_bytes());
    let sum = Crc64::of(&payload);
    payload.extend_from_slice(&sum.to_le_bytes());
    payload
}

/// Verifies a payload's version and checksum, and returns the version.
pub fn check_footer(payload: &[u8]) -> Result<u16, RestoreError> {
    let (summed, sum) = payload.split_last_chunk::<8>().ok_or(RestoreError::Footer)?;
    let (value, version) = summed.split_last_chunk::<2>().ok_or(RestoreError::Footer)?;
    let version = u16::from_le_bytes(*version);
    let sum = u64::from_le_bytes(*sum);
    let right = !value.is_empty() && version > 0;
    let is_sound = !has_checksum(payload) || sum == Crc64::of(summed);
    if right && is_sound { Ok(version) } else { Err(RestoreError::Footer) }
}

/// Whether a payload has a checksum. As in a file, 0 means none. Valkey and older Redis refuse that.
pub fn has_checksum(payload: &[u8]) -> bool {
    !payload.ends_with(&[0; 8])
}

/// Reads a payload's version without verifying the checksum. Requires at least one byte before the
/// footer.
fn version_of(payload: &[u8]) -> Result<u16, RestoreError> {
    let at = payload.len().checked_sub(FOOTER).filter(|at| *at > 0).ok_or(RestoreError::Footer)?;
    let version = payload[at..].first_chunk::<2>().ok_or(RestoreError::Footer)?;
    let version = u16::from_le_bytes(*version);
    if version > 0 { Ok(version) } else { Err(RestoreError::Footer) }
}

/// Whether a payload has a version that `rdb-version-check strict` refuses.
pub fn may_have_foreign_types(payload: &[u8]) -> bool {
    version_of(payload).is_ok_and(|version| !is_known_version(version))
}

/// Whether an old Redis knows a payload's version and type: 7.0 if `dialect` has listpacks,
/// otherwise 6.2. Some tools put an old version on a newer type.
pub fn is_readable_in(payload: &[u8], dialect: Dialect) -> bool {
    use crate::format::kind;
    let newest = if dialect.has_listpacks() { kind::STREAM_2 } else { kind::STREAM_1 };
    version_of(payload).is_ok_and(|version| version <= dialect.version() && payload[0] <= newest)
}

/// The name of a payload's value type, for messages.
pub fn kind_name(payload: &[u8]) -> &'static str {
    use crate::format::kind;
    match payload.first().copied().unwrap_or_default() {
        kind::HASH_ZIPMAP => "Zipmap",
        kind::LIST_ZIPLIST => "List ziplist",
        kind::SET_INTSET => "Intset",
        kind::ZSET_ZIPLIST => "Zset ziplist",
        kind::HASH_ZIPLIST => "Hash ziplist",
        kind::LIST_QUICKLIST => "Quicklist ziplist",
        kind::LIST_QUICKLIST_2 => "Quicklist listpack",
        kind::STREAM_1 | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            "Stream listpack"
        }
        kind::HASH_LISTPACK => "Hash listpack",
        kind::ZSET_LISTPACK => "Zset listpack",
        kind::SET_LISTPACK => "Set listpack",
        _ => "Value",
    }
}

/// Decodes a DUMP payload. Rejects trailing bytes between the value and the footer.
pub fn restore(payload: &[u8], limits: &Limits) -> Result<LoadedValue, RestoreError> {
    let version = check_footer(payload)?;
    let body = &payload[..payload.len() - FOOTER];
    value_of(body, version, limits).map_err(RestoreError::Value)
}

/// Decodes a payload without verifying its checksum, for corruption tests.
pub fn restore_unchecked(payload: &[u8], limits: &Limits) -> Result<LoadedValue, RestoreError> {
    let version = version_of(payload)?;
    let body = &payload[..payload.len() - FOOTER];
    value_of(body, version, limits).map_err(RestoreError::Value)
}

/// Decodes a payload whose footer has been removed.
fn value_of(body: &[u8], version: u16, limits: &Limits) -> Result<LoadedValue, LoadError> {
    let mut input = Input::of_slice(body);
    let kind = input.byte()?;
    let family = Family::of_version(version);
    family.check_kind(version, kind)?;

    let value = load::value(&mut input, kind, family, &Templates::default(), limits)?;
    if input.is_done() { Ok(value) } else { Err(LoadError::Corrupt("bytes behind the value")) }
}
