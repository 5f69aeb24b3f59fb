//! Packed documents against `serde_json::Value` as the model.

use proptest::prelude::*;
use serde_json::Value;

use crate::document::{Edits, Json};
use crate::node::{self, Kind};
use crate::path::Path;
use crate::{merge, print};

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (any::<i64>(), 0..64).prop_map(|(n, shift)| Value::from(n >> shift)),
        any::<u64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        any::<f32>().prop_map(|x| Value::from(f64::from(x))),
        (any::<i32>(), 0..18).prop_map(|(n, power)| Value::from(f64::from(n) / 10_f64.powi(power))),
        prop::collection::vec(any::<char>(), 0..70)
            .prop_map(|it| Value::from(String::from_iter(it))),
    ];
    leaf.prop_recursive(4, 40, 5, |inner| {
        let name = prop::sample::select(&["a", "b", "c", ""][..]).prop_map(str::to_owned);
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
            prop::collection::vec((name, inner), 0..4).prop_map(Value::from_iter),
        ]
    })
}

fn pack(value: &Value) -> Json {
    Json::parse(value.to_string().as_bytes()).unwrap()
}

/// Checks the content, and that all headers are as the parser would write them.
fn check(json: &Json, expected: &Value) {
    let text = print::text(json.root());
    assert_eq!(&serde_json::from_slice::<Value>(&text).unwrap(), expected);
    assert_eq!(Json::parse(&text).unwrap().root().bytes(), json.root().bytes());
}

fn edit(json: &mut Json, path: &str, change: impl Fn(node::Node<'_>, &mut Edits<'static>)) {
    let mut edits = Edits::new(json, usize::MAX);
    let nodes = Path::parse(path.as_bytes()).unwrap().select(json.root()).unwrap();
    for node in nodes {
        change(node, &mut edits);
    }
    json.apply(edits);
}

/// Changes every value below `value`, the inner ones first.
fn below(value: &mut Value, change: &impl Fn(&mut Value)) {
    let children: Vec<&mut Value> = match value {
        Value::Array(elements) => elements.iter_mut().collect(),
        Value::Object(members) => members.values_mut().collect(),
        _ => Vec::new(),
    };
    for child in children {
        below(child, change);
        change(child);
    }
}

fn patched(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else { return *target = patch.clone() };
    let mut members = target.as_object().cloned().unwrap_or_default();
    for (name, change) in changes {
        match change {
            Value::Null => drop(members.remove(name)),
            _ => patched(members.entry(name).or_insert(Value::Null), change),
        }
    }
    *target = members.into();
}

proptest! {
    #[test]
    fn values_round_trip_exactly(value in values()) {
        check(&pack(&value), &value);
    }

    #[test]
    fn nested_edits_agree_with_the_model(mut value in values(), new in values()) {
        let mut json = pack(&value);
        let packed = pack(&new).root().bytes().to_vec();
        let shared = (json.clone(), value.clone());
        edit(&mut json, "$..*", |array, edits| {
            if let Kind::Array(_) = array.kind() {
                edits.splice(array.at(), array.end()..array.end(), packed.clone(), 1).unwrap();
            }
        });
        below(&mut value, &|it| it.as_array_mut().into_iter().for_each(|it| it.push(new.clone())));
        check(&json, &value);

        edit(&mut json, "$..a", |old, edits| edits.replace(old, packed.clone()).unwrap());
        let set = |it: &mut Value| it.get_mut("a").into_iter().for_each(|it| *it = new.clone());
        below(&mut value, &set);
        set(&mut value);
        check(&json, &value);

        edit(&mut json, "$..[0,0]", |old, edits| edits.remove(old).unwrap());
        let shift = |it: &mut Value| {
            it.as_array_mut().filter(|it| !it.is_empty()).map(|it| it.remove(0));
        };
        below(&mut value, &shift);
        shift(&mut value);
        check(&json, &value);
        check(&shared.0, &shared.1);
    }

    #[test]
    fn merging_follows_the_rfc(mut value in values(), patch in values()) {
        let mut json = pack(&value);
        let packed = pack(&patch);
        edit(&mut json, "$", |root, edits| {
            let mut merged = Vec::new();
            merge::merge(&mut merged, Some(root), packed.root());
            edits.replace(root, merged).unwrap();
        });
        patched(&mut value, &patch);
        check(&json, &value);
    }

    #[test]
    fn arbitrary_paths_cause_no_panic(value in values(), picks in prop::collection::vec(0..24_usize, 0..14)) {
        let pieces = Vec::from_iter(r#"$ . .. [ ] ? ( ) @ a * ' " \ -1 : , == =~ && || 9e99 é <"#.split(' '));
        let text = String::from_iter(picks.iter().map(|at| pieces[*at]));
        if let Ok(path) = Path::parse(text.as_bytes()) {
            path.select(pack(&value).root()).unwrap();
        }
    }
}

#[test]
fn a_repeated_member_has_its_last_value_and_its_first_position() {
    let json = Json::parse(br#"{"a":1,"b":2,"a":[3]}"#).unwrap();
    assert_eq!(print::text(json.root()), br#"{"a":[3],"b":2}"#);
}

#[test]
fn numbers_take_few_bytes() {
    for (text, bytes) in
        [("7", 1), ("-1", 2), ("8.95", 3), ("0.123456", 4), ("0.10000000149011612", 5)]
    {
        assert_eq!(Json::parse(text.as_bytes()).unwrap().root().bytes().len(), bytes, "{text}");
    }
}

#[test]
fn a_path_that_visits_too_many_nodes_fails() {
    let json = Json::parse(format!("{}{}", "[".repeat(127), "]".repeat(127)).as_bytes()).unwrap();
    let path = Path::parse(b"$..*..*..*..*..*..*").unwrap();
    assert!(path.select(json.root()).is_err());
    assert!(Path::parse(format!("$[?{}", "(".repeat(9000)).as_bytes()).is_err());
}
