//! Tests that a value defragmented between changes stays equal to a copy that is never
//! defragmented.

use ochre_base::rng::Rng;

use super::*;
use crate::hash::Hash;
use crate::limits::Limits;
use crate::list::{End, List};
use crate::set::Set;
use crate::zset::Zset;

struct MoveAll;

impl Heap for MoveAll {
    fn should_move(&self, _: Allocation<'_>) -> bool {
        true
    }
}

/// A step that moves every allocation and pauses at the first chance.
pub(crate) fn shortest_step() -> Defrag<'static> {
    Defrag::new(Some(&MoveAll), &|| true)
}

/// Runs `work` to its end in the shortest steps.
pub(crate) fn finish(mut work: impl FnMut(&mut Cursor, &mut Defrag<'_>) -> Progress) {
    let mut cursor = Cursor::default();
    while work(&mut cursor, &mut shortest_step()).is_err() {}
}

fn empty_values() -> [Value; 5] {
    [
        Value::List(List::new()),
        Value::Hash(Hash::new()),
        Value::Set(Set::new()),
        Value::Zset(Zset::new()),
        Value::Stream(Box::default()),
    ]
}

/// Adds or removes element `n`, whose length is below `longest` plus a few bytes.
fn change(value: &mut Value, n: u64, longest: u64, adds: bool) {
    let limits = Limits::default();
    let text = format!("{n:0len$}", len = (n * 31 % longest) as usize).into_bytes();
    let end = if n.is_multiple_of(2) { End::Front } else { End::Back };
    match value {
        Value::List(list) if adds => list.push(limits.list_page(), end, &text),
        Value::List(list) => _ = list.pop(limits.list_page(), end, |_| ()),
        Value::Hash(hash) if adds => {
            hash.set(&limits, &text, b"value", 0);
            if n.is_multiple_of(5) {
                hash.set_expiry(&text, 1000 + n);
            }
        }
        Value::Hash(hash) => _ = hash.remove(&text, 0),
        Value::Set(set) if adds => _ = set.add(&limits, &text),
        Value::Set(set) => _ = set.remove(&text),
        // Equal scores make the tree compare the blocks themselves.
        Value::Zset(zset) if adds => _ = zset.insert_or_update((n % 7) as f64, &text, &limits),
        Value::Zset(zset) => _ = zset.remove(&text),
        Value::Stream(stream) if adds => {
            let id = stream.next_id(0).unwrap();
            stream.append(id, &[b"field", &text], limits.stream_block());
        }
        _ => {}
    }
}

/// The elements in iteration order, each with its expiry or score.
fn content(value: &Value) -> Vec<(Vec<u8>, u64)> {
    match value {
        Value::List(list) => list.iter().map(|entry| (entry.to_vec(), 0)).collect(),
        Value::Hash(hash) => (hash.view().iter(0))
            .map(|f| ([f.name.to_vec(), f.value.to_vec()].concat(), f.expire_at_ms.unwrap_or(0)))
            .collect(),
        Value::Set(set) => set.view().iter().map(|entry| (entry.to_vec(), 0)).collect(),
        Value::Zset(zset) => {
            zset.view().iter().map(|entry| (entry.member.to_vec(), entry.score as u64)).collect()
        }
        Value::Stream(stream) => stream.iter().map(|entry| (Vec::new(), entry.id.seq)).collect(),
        Value::Str(_) | Value::Module(_) => unreachable!(),
    }
}

#[test]
#[cfg_attr(miri, ignore = "too slow")]
fn steps_between_changes_keep_content_and_order() {
    // One cursor serves all values, as when a key is overwritten between two steps.
    let mut cursor = Cursor::default();
    for (elements, longest) in [(30, 40), (400, 200), (6000, 30), (2000, 700)] {
        for (mut value, mut twin) in empty_values().into_iter().zip(empty_values()) {
            let mut rng = Rng::new(elements);
            let mut step = shortest_step();
            for percent_added in [95, 5, 80, 10] {
                for _ in 0..2 * elements {
                    let n = rng.below(elements);
                    let adds = rng.below(100) < percent_added;
                    change(&mut value, n, longest, adds);
                    change(&mut twin, n, longest, adds);
                    if value.defrag(&mut cursor, &mut step).is_ok() {
                        cursor = Cursor::default();
                    }
                }
                assert!(content(&value) == content(&twin), "{:?} {elements}", value.type_of());
            }
            assert!(step.counts.hits > 0);
        }
    }
}

#[test]
#[cfg_attr(miri, ignore = "too slow")]
fn spare_room_is_reported_and_released() {
    for (elements, longest) in [(1000, 40), (20_000, 40), (10_000, 400)] {
        for mut value in empty_values().into_iter().skip(1).take(3) {
            for n in 0..elements {
                change(&mut value, n, longest, true);
            }
            assert_eq!(value.spare_bytes(), 0);
            let removed = (0..elements).filter(|n| n % 7 != 0);
            removed.for_each(|n| change(&mut value, n, longest, false));
            let before = value.heap_bytes();
            let spare = value.spare_bytes();
            finish(|cursor, step| value.defrag(cursor, step));
            let released = before - value.heap_bytes();
            assert!(spare > before / 3 && released > spare * 3 / 4, "{released} {spare} {before}");
        }
    }
}

#[test]
fn a_shared_string_stays_in_place() {
    let reply = Arc::new(vec![7; 3000]);
    let mut value = Value::Str(Arc::clone(&reply));
    finish(|cursor, step| value.defrag(cursor, step));
    assert_eq!(Arc::strong_count(&reply), 2);
    let address = reply.as_ptr();
    drop(reply);
    finish(|cursor, step| value.defrag(cursor, step));
    assert!(matches!(value, Value::Str(moved) if moved.as_ptr() != address && *moved == [7; 3000]));
}
