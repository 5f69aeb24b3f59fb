//! The counts of the values in a database's entries: the users of each dictionary, the stubs, and the bytes
//! that could be spilled. Each value enters and leaves through these functions.

use ochre_types::compression::Dictionaries;

use super::cold::{SPILL_MIN, Stubs};
use crate::cold::form::may_spill;
use crate::entry::{Entry, Kind};

/// Counts the value of an entry that is about to be written. Call it before [`leave`] for the old value, so that
/// what both refer to stays alive.
#[inline(always)]
pub(super) fn enter(dictionaries: &mut Dictionaries, stubs: &mut Stubs, kind: Kind, value: &[u8]) {
    match kind {
        Kind::Compressed => dictionaries.add(value),
        Kind::Cold => stubs.add(value),
        _ => {}
    }
    if is_spillable(dictionaries, kind, value) {
        stubs.inline_bytes += value.len();
    }
}

/// Takes the value of an entry that is about to be replaced or removed out of the counts.
#[inline(always)]
pub(super) fn leave(dictionaries: &mut Dictionaries, stubs: &mut Stubs, kind: Kind, value: &[u8]) {
    if is_spillable(dictionaries, kind, value) {
        stubs.inline_bytes -= value.len();
    }
    match kind {
        Kind::Compressed => dictionaries.remove(value),
        Kind::Cold => stubs.remove(value),
        _ => {}
    }
}

/// Like [`enter`] and [`leave`], for a small collection that has been edited. It refers to nothing.
#[inline(always)]
pub(super) fn edit(stubs: &mut Stubs, old: &Entry<'_>, kind: Kind, value: &[u8]) {
    let bytes = |kind, len| if len >= SPILL_MIN && may_spill(kind) { len } else { 0 };
    stubs.inline_bytes += bytes(kind, value.len());
    stubs.inline_bytes -= bytes(old.kind, old.value.len());
}

#[inline(always)]
pub(super) fn is_spillable(dictionaries: &Dictionaries, kind: Kind, value: &[u8]) -> bool {
    value.len() >= SPILL_MIN
        && may_spill(match kind {
            Kind::Compressed => Kind::inside(dictionaries.view(value)),
            _ => kind,
        })
}
