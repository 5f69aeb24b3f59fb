//! What a database counts of the values in its entries: the users of each dictionary, the stubs, and the strings
//! that could be spilled. Each value enters and leaves through this pair of functions.

use ochre_types::compression::Dictionaries;

use super::cold::{SPILL_MIN, Stubs};
use crate::entry::Kind;

/// Counts the value of an entry that is about to be written. Call it before [`leave`] for the old value, so that
/// what both refer to stays alive.
#[inline(always)]
pub(super) fn enter(dictionaries: &mut Dictionaries, stubs: &mut Stubs, kind: Kind, value: &[u8]) {
    match kind {
        Kind::Compressed => dictionaries.add(value),
        Kind::Cold => stubs.add(value),
        _ => {}
    }
    if is_long_string(dictionaries, kind, value) {
        stubs.inline_bytes += value.len();
    }
}

/// Takes the value of an entry that is about to be replaced or removed out of the counts.
#[inline(always)]
pub(super) fn leave(dictionaries: &mut Dictionaries, stubs: &mut Stubs, kind: Kind, value: &[u8]) {
    if is_long_string(dictionaries, kind, value) {
        stubs.inline_bytes -= value.len();
    }
    match kind {
        Kind::Compressed => dictionaries.remove(value),
        Kind::Cold => stubs.remove(value),
        _ => {}
    }
}

#[inline(always)]
pub(super) fn is_long_string(dictionaries: &Dictionaries, kind: Kind, value: &[u8]) -> bool {
    value.len() >= SPILL_MIN
        && match kind {
            Kind::Bytes | Kind::RawBytes => true,
            Kind::Compressed => Kind::inside(dictionaries.view(value)) == Kind::Bytes,
            _ => false,
        }
}
