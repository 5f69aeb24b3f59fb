//! Packed documents against `serde_json::Value` as the model.

use ochre_base::cases;
use ochre_base::rng::Rng;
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
        edit(&mut json, "$", |root, edits| merge::merge(root, packed.root(), edits).unwrap());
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

/// A random value of about `bytes` bytes. Containers have few large children, or many small ones.
fn sized(rng: &mut Rng, bytes: u64) -> Value {
    let count = [3, 40, 600][rng.below(3) as usize].min(bytes / 12);
    let mut children = Vec::new();
    for _ in 0..count {
        let share = rng.below(2 * bytes / count);
        children.push(sized(rng, share));
    }
    match (count, rng.below(2)) {
        (0, 0) => rng.below(1 << 40).into(),
        (0, _) => "x".repeat(bytes as usize).into(),
        (_, 0) => children.into(),
        _ => Value::from_iter(children.into_iter().map(|it| (format!("m{}", rng.below(9000)), it))),
    }
}

/// Walks to a random container, and appends the steps to `path`.
fn descend<'v>(rng: &mut Rng, value: &'v mut Value, path: &mut String) -> &'v mut Value {
    let (step, pointer) = match &*value {
        Value::Array(all) if !all.is_empty() => {
            let index = rng.below(all.len() as u64);
            (format!("[{index}]"), format!("/{index}"))
        }
        Value::Object(all) if !all.is_empty() => {
            let name = all.keys().nth(rng.below(all.len() as u64) as usize).unwrap();
            (format!(".{name}"), format!("/{name}"))
        }
        _ => return value,
    };
    let child = value.pointer(&pointer).unwrap();
    if !child.is_array() && !child.is_object() || rng.below(3) == 0 {
        return value;
    }
    path.push_str(&step);
    descend(rng, value.pointer_mut(&pointer).unwrap(), path)
}

/// Checks that every child of a container is found by its name or index, and no other.
fn check_lookups(container: node::Node<'_>) {
    let is_object = matches!(container.kind(), Kind::Object(_));
    assert_eq!(container.children().count(), container.len());
    for (index, child) in container.children().enumerate() {
        let found = if is_object {
            container.member(child.name())
        } else {
            container.children_from(index).next()
        };
        assert_eq!(found.map(node::Node::at), Some(child.at()));
        check_lookups(child);
    }
    assert!(!is_object || container.member(b"none").is_none());
}

/// Makes one random change to a container, in the document and in the model.
fn change_randomly(rng: &mut Rng, json: &mut Json, model: &mut Value) {
    let mut path = "$".to_owned();
    let target = descend(rng, model, &mut path);
    let bytes = if rng.below(60) == 0 { 12_000 } else { rng.below(200) };
    let new = sized(rng, bytes);
    let packed = pack(&new).root().bytes().to_vec();
    match target {
        Value::Array(elements) => {
            let len = elements.len();
            let index = [0, len, rng.below(len as u64 + 1) as usize][rng.below(3) as usize];
            let removed = ([0, 0, 1, 1, 40][rng.below(5) as usize]).min(len - index);
            let added = [0, 1, 1, 70][rng.below(if bytes < 20 { 4 } else { 3 }) as usize];
            elements.splice(index..index + removed, vec![new; added]);
            edit(json, &path, |array, edits| {
                let mut old = array.children_from(index).peekable();
                let start = old.peek().map_or(array.end(), |first| first.at());
                let end = old.take(removed).last().map_or(start, node::Node::end);
                let children = added as isize - removed as isize;
                edits.splice(array.at(), start..end, packed.repeat(added), children).unwrap();
            });
        }
        Value::Object(members) => {
            let mut patch = serde_json::Map::new();
            for _ in 0..=rng.below(4) {
                let known = members.keys().nth(rng.below(2 * members.len() as u64 + 1) as usize);
                let name = known.cloned().unwrap_or_else(|| format!("m{}", rng.below(9000)));
                patch.insert(name, if rng.below(3) == 0 { Value::Null } else { new.clone() });
            }
            let patch = Value::from(patch);
            patched(target, &patch);
            let patch = pack(&patch);
            edit(json, &path, |object, edits| merge::merge(object, patch.root(), edits).unwrap());
        }
        _ => unreachable!("the walk ends at a container"),
    }
}

#[test]
fn edits_of_large_documents_agree_with_the_model() {
    for seed in 0..cases::count(12) {
        let mut rng = Rng::new(seed);
        let mut model = sized(&mut rng, [7000, 40_000][seed as usize % 2]);
        let mut json = pack(&model);
        for _ in 0..20 {
            let shared = (json.clone(), model.clone());
            for _ in 0..25 {
                change_randomly(&mut rng, &mut json, &mut model);
            }
            for (json, model) in [(&json, &model), (&shared.0, &shared.1)] {
                let text = print::text(json.root());
                assert!(serde_json::from_slice::<Value>(&text).unwrap() == *model, "seed {seed}");
                let unpadded = Json::parse(&text).unwrap().root().bytes().len();
                assert_eq!(json.root().document_len(), unpadded);
                assert!(json.root().bytes().len() <= unpadded * 3 / 2 + 1);
                check_lookups(json.root());
            }
        }
    }
}
