//! A value saved in parts loads the same as one saved whole.

use ochre_base::rng::Rng;
use ochre_types::limits::Limits;
use ochre_types::stream::{BlockLimit, Group, Pending, Stream, StreamId};
use ochre_types::value::Value;

use super::*;
use crate::ValueRef;
use crate::dump::{dump, restore};
use crate::record::head_foreign_to;
use crate::tests::{DIALECTS, facts, loaded, samples, with_footer};

/// Builds a RESTORE payload from captured parts; `None` if the value can only be saved whole.
fn payload_in_parts(value: &mut Value, dialect: &Dialect) -> Option<Vec<u8>> {
    let head = value.begin_capture()?;
    let mut out = Vec::new();
    let mut encoder = PartsEncoder::begin(&mut out, b"", &head, &KeyMeta::default(), dialect);
    loop {
        let step = value.capture_step();
        for part in step.parts {
            encoder.part(&mut out, part);
        }
        if step.is_last {
            break;
        }
    }
    encoder.end(&mut out);
    // A payload has no aux fields.
    while out[0] == crate::format::opcode::AUX {
        let mut field = crate::load::Input::of_slice(&out[1..]);
        field.skip_string().and_then(|()| field.skip_string()).unwrap();
        let end = field.offset() as usize;
        out.drain(..=end);
    }
    // Remove the empty key between the type and the value.
    assert_eq!(out.remove(1), 0);
    let version = if out[0] == kind::HASH_EXPIRY { 12 } else { dialect.version() };
    Some(with_footer(&out, version))
}

#[test]
fn a_value_saved_in_parts_loads_unchanged() {
    let mut in_parts = 0;
    for (name, mut value) in samples() {
        for dialect in DIALECTS.into_iter().flat_map(|d| [d, d.compress(false)]) {
            let Some(payload) = payload_in_parts(&mut value, &dialect) else { continue };
            in_parts += 1;
            let whole = dump(ValueRef::from(&value), &dialect);
            let [ours, theirs] =
                [&payload, &whole].map(|bytes| restore(bytes, &Limits::default()).unwrap());
            let same = facts(loaded(&ours)) == facts(loaded(&theirs));
            assert!(same, "{name} {value:?} {dialect:?}");
            assert_eq!(payload[0], whole[0], "the same type of value");
        }
    }
    assert!(in_parts > 100);
}

/// Unsupported values are detected alike whether saved whole or in parts.
#[test]
fn content_that_a_dialect_lacks_is_detected() {
    let mut in_parts = 0;
    let mut lacking = 0;
    for (name, mut value) in samples() {
        let expires = ValueRef::from(&value).content().has_field_expiry;
        for dialect in DIALECTS {
            let older = dialect.version() < Dialect::REDIS_8.version();
            let whole = ValueRef::from(&value).foreign_to(&dialect);
            assert_eq!(whole.is_some(), expires && older, "{name} {dialect:?}");
            lacking += usize::from(whole.is_some());
            if let Some(head) = value.begin_capture() {
                in_parts += 1;
                assert_eq!(head_foreign_to(&head, &dialect), whole, "{name} {dialect:?}");
                while !value.capture_step().is_last {}
            }
        }
    }
    assert!(in_parts > 50 && lacking > 5, "{in_parts} {lacking}");
}

/// Many pending entries: owned, unowned, and owned by a consumer with an empty name.
#[test]
fn consumer_groups_captured_in_several_steps_are_saved_whole() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut stream = Stream::new();
        for n in 1..1000 {
            stream.append(
                StreamId::new(n, 0),
                &[b"f", b"v"],
                BlockLimit { bytes: 4096, entries: 100 },
            );
        }
        for name in [&b"one"[..], b"two", b"none"] {
            let mut group = Group::new(StreamId::new(900, 0), Some(900));
            let mut consumers = vec![None];
            if name != b"none" {
                for n in 0..rng.below(4) {
                    let name = if n == 3 { String::new() } else { format!("consumer:{n}") };
                    consumers.push(Some(group.add_consumer(name.as_bytes(), n as i64).0));
                }
                for n in 1..=900 {
                    let owner = consumers[rng.below(consumers.len() as u64) as usize];
                    let delivered_ms = if owner.is_some() { n as i64 } else { 0 };
                    let pending = Pending { delivered_ms, deliveries: 1, owner };
                    group.set_pending(StreamId::new(n, 0), pending);
                }
            }
            stream.add_group(name, group);
        }
        let mut value = Value::Stream(Box::new(stream));
        for dialect in DIALECTS {
            let payload = payload_in_parts(&mut value, &dialect).unwrap();
            let whole = dump(ValueRef::from(&value), &dialect);
            assert!(payload == whole, "the same bytes, seed {seed}");
        }
    }
}
