//! Hash commands: writing fields ([`mod@write`]), reading them ([`read`]), counters ([`increment`]), and
//! both with TTLs ([`get_set`]). [`crate::subkey`] has the rules for fields that expire, and HEXPIRE.
//!
//! Source: documentation of the hash commands of Redis 7.2; of the commands for fields that expire,
//! Valkey 9.1, whose texts, order of checks, rounding and events take precedence where Redis 8.0
//! differs.

use ochre_command::Key;
use ochre_command::data::Data;
use ochre_command::outcome::{Result, WRONG_TYPE};
use ochre_command::spec::{Flags, KeyFlags};
use ochre_keyspace::db::Stored;
use ochre_types::hash::{Hash, HashRef};
use ochre_types::value::Value;
use smallvec::SmallVec;

use crate::subkey::{Names, now_ms};

pub mod get_set;
pub mod import;
pub mod increment;
pub mod read;
pub mod write;

/// Flags of a read that takes constant time per field.
const READ_FAST: Flags = Flags::READONLY.union(Flags::FAST);
/// Flags of a deletion or TTL change that takes constant time per field.
const WRITE_FAST: Flags = Flags::WRITE.union(Flags::FAST);
/// Flags of an insert that takes constant time per field.
const GROW_FAST: Flags = WRITE_FAST.union(Flags::DENYOOM);

/// Key flags of a command that reads fields.
const READS: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
/// Key flags of a command that changes fields.
const UPDATES: KeyFlags = KeyFlags::RW.union(KeyFlags::UPDATE);
/// Key flags of a command that changes and returns fields.
const UPDATES_READS: KeyFlags = UPDATES.union(KeyFlags::ACCESS);
/// Key flags of a command that adds fields.
const INSERTS: KeyFlags = KeyFlags::RW.union(KeyFlags::INSERT);

/// Views a stored value as a hash, or fails with WRONGTYPE.
#[inline]
pub(crate) fn hash_view(stored: Stored<'_>) -> Result<HashRef<'_>> {
    stored.hash().ok_or(WRONG_TYPE)
}

/// Mutably borrows a value as a hash, or fails with WRONGTYPE.
#[inline]
fn hash_mut(value: &mut Value) -> Result<&mut Hash> {
    match value {
        Value::Hash(hash) => Ok(hash),
        _ => Err(WRONG_TYPE),
    }
}

fn new_hash() -> Value {
    Value::Hash(Hash::new())
}

/// Looks up a hash for reading, updating hit statistics and the access clock. Returns `None` if the
/// key is absent.
#[inline]
fn read_hash<'d>(data: &'d mut Data<'_>, key: Key<'_>) -> Result<Option<HashRef<'d>>> {
    data.stored(key).map(hash_view).transpose()
}

/// Logs the values of fields, given as name, value, name, value and so on.
fn log_values(data: &mut Data<'_>, key: Key<'_>, pairs: &[&[u8]]) {
    let mut effect: Names<'_> = SmallVec::new();
    effect.extend_from_slice_copy(&[b"HSET", key.name]);
    effect.extend_from_slice_copy(pairs);
    data.effect(effect.iter());
}

#[cfg(test)]
mod tests;
