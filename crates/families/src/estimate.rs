//! The work of intersections and differences. They look each member of one set up in the others, so
//! the size of those others does not matter.

use ochre_command::spec::{Estimate, FEW, Preview};
use ochre_keyspace::db::Stored;

/// The size of a set or sorted set; `None` for another type.
fn members(value: Option<Stored<'_>>) -> Option<usize> {
    let Some(value) = value else { return Some(0) };
    value.set().map(|set| set.len()).or_else(|| Some(value.zset()?.len()))
}

/// The work of visiting a whole set, in members. A long member counts as many.
fn weight(value: Option<Stored<'_>>) -> Option<usize> {
    const MEMBER_BYTES: usize = 256;
    let count = members(value)?;
    match value {
        Some(Stored::Object(set)) if count as u64 <= FEW => {
            Some(count.max(set.heap_bytes() / MEMBER_BYTES))
        }
        _ => Some(count),
    }
}

pub(crate) fn intersection(call: &Preview<'_>) -> Option<usize> {
    let smallest = call.values.iter().min_by_key(|value| members(**value))?;
    Some(weight(*smallest)? * call.values.len())
}

pub(crate) fn difference(call: &Preview<'_>) -> Option<usize> {
    Some(weight(call.value())? * call.values.len())
}

pub(crate) fn stored_intersection(call: &Preview<'_>) -> Option<usize> {
    stored(call, intersection)
}

pub(crate) fn stored_difference(call: &Preview<'_>) -> Option<usize> {
    stored(call, difference)
}

/// The work of a call whose first key is a destination. Its old value is freed.
fn stored(call: &Preview<'_>, of_sources: Estimate) -> Option<usize> {
    let (destination, values) = call.values.split_first()?;
    Some(members(*destination)? + of_sources(&Preview { values, ..*call })?)
}
