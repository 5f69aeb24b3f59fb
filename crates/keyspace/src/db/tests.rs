//! Model tests for a database: each key keeps its value, expiry and clock, and all memory is freed.

use super::*;
use ochre_base::clock::UnixTime;
use ochre_base::rng::Rng;
use ochre_types::defrag::Defrag;
use ochre_types::hash::Hash;
use ochre_types::limits::Limits;
use ochre_types::set::Set;
use std::collections::BTreeMap;

type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<UnixTime>)>;

fn text_of(db: &Db, slot: EntryRef) -> Vec<u8> {
    let entry = db.entry(slot);
    match db.text(&entry) {
        Some(text) => text.bytes(&mut TextBuffer::default()).to_vec(),
        None => panic!("a string"),
    }
}

fn random_value(rng: &mut Rng) -> Vec<u8> {
    match rng.below(5) {
        0 => (rng.next_u64() as i64 >> rng.below(60)).to_string().into_bytes(),
        1 => vec![b'v'; rng.below(40) as usize],
        2 => vec![b'w'; rng.below(1600) as usize],
        3 => vec![b'x'; 1500 + rng.below(4000) as usize],
        _ => b"007".to_vec(),
    }
}

fn check(db: &Db, model: &Model) {
    assert_eq!(db.len(), model.len());
    assert_eq!(db.expires(), model.values().filter(|(_, e)| e.is_some()).count());
    for (name, (value, expiry)) in model {
        let slot = db.find(Key::new(name)).expect("the model has it");
        assert_eq!(&text_of(db, slot), value);
        assert_eq!(db.entry(slot).expiry, *expiry);
    }
}

#[test]
fn strings_agree_with_the_model() {
    for seed in 0..5 {
        let mut rng = Rng::new(seed);
        let mut db = Db::default();
        let mut model = Model::new();
        let rounds = 8_000;
        let mut cursor = DbCursor::default();
        for round in 0..rounds {
            let name = format!("k{}", rng.below(600)).into_bytes();
            let key = Key::new(&name);
            let slot = db.find(key);
            assert_eq!(slot.is_some(), model.contains_key(&name));
            let expiry =
                (rng.below(2) == 0).then(|| 1_500_000_000_000 + rng.next_u64() as i64 % (1 << 42));
            match (rng.below(6), slot) {
                (0 | 1, _) => {
                    let value = random_value(&mut rng);
                    let raw = rng.below(3) == 0;
                    let new = if raw { NewValue::Raw(&value) } else { NewValue::Text(&value) };
                    db.put(key, slot, new, expiry.map(UnixTime::from_millis), 5);
                    model.insert(name.clone(), (value, expiry.map(UnixTime::from_millis)));
                }
                (2, Some(slot)) => {
                    db.set_expiry(slot, expiry.map(UnixTime::from_millis));
                    model.get_mut(&name).unwrap().1 = expiry.map(UnixTime::from_millis);
                }
                (3, Some(slot)) => {
                    db.remove(slot);
                    model.remove(&name);
                }
                (4, Some(slot)) => {
                    db.set_access(slot, round as u32 & 0xFF_FFFF);
                    assert_eq!(db.entry(slot).access, round as u32 & 0xFF_FFFF);
                }
                (5, Some(slot)) => {
                    let TakenValue { value: detached, expiry, access, .. } = db.detach(slot);
                    let (value, _) = model.remove(&name).unwrap();
                    let other = [&name[..], b"-moved"].concat();
                    let to = db.find(Key::new(&other));
                    db.put(Key::new(&other), to, NewValue::Detached(detached), expiry, access);
                    model.insert(other, (value, expiry));
                }
                _ => {}
            }
            if round % 2000 == 0 {
                check(&db, &model);
            }
            if db.defrag(&mut cursor, &mut Defrag::new(None, &|| true)) == Defragged::Done {
                cursor = DbCursor::default();
            }
        }
        check(&db, &model);
        for name in model.keys() {
            let slot = db.find(Key::new(name)).unwrap();
            db.remove(slot);
        }
        assert_eq!((db.len(), db.arena.live_bytes(), db.table.heap_bytes()), (0, 0, 0));
        assert_eq!(db.objects.heap_bytes(), 0);
    }
}

#[test]
fn defragmentation_keeps_keys_deadlines_and_a_running_scan() {
    let mut db = Db::default();
    let mut model = Model::new();
    let mut rng = Rng::new(1);
    for n in 0..20_000 {
        let name = format!("k{n}").into_bytes();
        let value = random_value(&mut rng);
        let expiry = (n % 3 == 0).then_some(1_600_000_000_000);
        db.put(Key::new(&name), None, NewValue::Text(&value), expiry.map(UnixTime::from_millis), 0);
        model.insert(name, (value, expiry.map(UnixTime::from_millis)));
    }
    model.retain(|name, _| {
        let stays = rng.below(5) == 0;
        if !stays {
            db.remove(db.find(Key::new(name)).unwrap());
        }
        stays
    });
    let free = db.free_bytes();
    let objects = db.objects.heap_bytes();
    let mut cursor = DbCursor::default();
    let mut scan = Some(0);
    let mut seen = Vec::new();
    while db.defrag(&mut cursor, &mut Defrag::new(None, &|| true)) != Defragged::Done {
        let next = scan.map(|at| db.scan(at, |entry| seen.push(entry.key.to_vec())));
        scan = next.filter(|&at| at != 0);
    }
    check(&db, &model);
    seen.sort();
    assert!(seen.iter().eq(model.keys()));
    assert!(db.free_bytes() < free / 3 && db.objects.heap_bytes() < objects / 3);
    let mut due = Vec::new();
    for segment in 0..db.table().segments() {
        db.due_in_segment(segment, UnixTime::MAX, usize::MAX, &mut due);
    }
    assert_eq!(due.len(), db.expires());
}

/// A small collection moves out of its entry as it grows, and its key is deleted when it becomes
/// empty.
#[test]
fn collections_grow_out_of_their_entry_and_vanish_when_empty() {
    let mut db = Db::default();
    let limits = Limits::default();
    let key = Key::new(b"set");
    db.put(
        key,
        None,
        NewValue::Whole(Value::Set(Set::new())),
        Some(UnixTime::from_millis(1_700_000_000_000)),
        0,
    );
    for n in 0..2000 {
        let slot = db.find(key).unwrap();
        let (added, edited) = db.edit(slot, |value| match value {
            Value::Set(set) => set.add(&limits, format!("member:{n}").as_bytes()),
            _ => panic!("a set"),
        });
        assert!(added && matches!(edited, Edited::Kept));
        assert_eq!(
            db.entry(db.find(key).unwrap()).expiry,
            Some(UnixTime::from_millis(1_700_000_000_000))
        );
    }
    assert_eq!(db.entry(db.find(key).unwrap()).kind, Kind::Object);
    for n in 0..2000 {
        let slot = db.find(key).unwrap();
        let (_, edited) = db.edit(slot, |value| match value {
            Value::Set(set) => set.remove(format!("member:{n}").as_bytes()),
            _ => panic!("a set"),
        });
        assert_eq!(matches!(edited, Edited::Emptied(_)), n == 1999);
    }
    assert!(db.find(key).is_none());
    assert_eq!((db.len(), db.expires()), (0, 0));
}

#[test]
fn a_medium_collection_stays_in_its_entry_until_it_is_edited() {
    let mut db = Db::default();
    let key = Key::new(b"set");
    let mut set = Set::new();
    set.add(&Limits::default(), &[b'm'; 1000]);
    db.put(key, None, NewValue::Whole(Value::Set(set)), None, 0);
    assert_eq!(db.objects.end(), 0);
    db.edit(db.find(key).unwrap(), |_| ());
    assert_eq!(db.objects.end(), 1);
    assert!(db.hot(&db.entry(db.find(key).unwrap())).set().unwrap().contains(&[b'm'; 1000]));
}

/// A small hash keeps reporting "hashtable" when its bytes move.
#[test]
fn a_small_value_keeps_its_encoding() {
    let mut db = Db::default();
    let limits = Limits::default();
    let encoding = |db: &Db, name: &[u8]| {
        let slot = db.find(Key::new(name)).unwrap();
        db.hot(&db.entry(slot)).hash().unwrap().encoding()
    };
    let mut hash = Hash::new();
    hash.set(&limits, b"long", &[b'v'; 100], 0);
    hash.set(&limits, b"short", b"v", 0);
    db.put(Key::new(b"a"), None, NewValue::Whole(Value::Hash(hash)), None, 0);
    assert_eq!((db.objects.end(), encoding(&db, b"a")), (0, "hashtable"));
    for expires in [false, true] {
        let slot = db.find(Key::new(b"a")).unwrap();
        db.edit(slot, |value| match value {
            Value::Hash(hash) => hash.remove(b"long", 0) || hash.set_expiry(b"short", 1 << 40),
            _ => panic!("a hash"),
        });
        assert_eq!(encoding(&db, b"a"), "hashtable");
        db.put(Key::new(b"copy"), None, NewValue::Detached(db.copy(slot)), None, 0);
        let detached = db.detach(db.find(Key::new(b"copy")).unwrap()).value;
        db.put(Key::new(b"b"), None, NewValue::Detached(detached), None, 0);
        assert_eq!(encoding(&db, b"b"), "hashtable");
        assert_eq!(db.take_due_hash(UnixTime::from_millis(1 << 41)).is_some(), expires);
        db.remove(db.find(Key::new(b"b")).unwrap());
    }
}

#[test]
fn entries_due_in_a_segment_are_found_in_batches() {
    let mut db = Db::default();
    for n in 0..300i64 {
        let name = n.to_string().into_bytes();
        db.put(
            Key::new(&name),
            None,
            NewValue::Int(n),
            Some(UnixTime::from_millis(1_600_000_000_000 + n)),
            0,
        );
    }
    let now = 1_600_000_000_000 + 150;
    let mut all = Vec::new();
    let mut from = 0;
    while let Some(segment) = db.table().due_segment(from, now as u64) {
        let mut due = Vec::new();
        let done = db.due_in_segment(segment, UnixTime::from_millis(now), 7, &mut due);
        for name in &due {
            let slot = db.find(Key::new(name)).unwrap();
            db.remove(slot);
        }
        all.append(&mut due);
        from = if done { segment + 1 } else { segment };
    }
    assert_eq!(all.len(), 150);
    assert_eq!(db.len(), 150);
}

#[test]
fn an_emptied_database_holds_no_memory() {
    let mut db = Db::default();
    for n in 0..1000 {
        let name = format!("key:{n}");
        db.put(Key::new(name.as_bytes()), None, NewValue::Raw(b"value"), None, 0);
    }
    for n in 0..1000 {
        let name = format!("key:{n}");
        let slot = db.find(Key::new(name.as_bytes())).unwrap();
        drop(db.remove(slot));
    }
    assert_eq!(db.heap_bytes(), (0, 0));
    db.put(Key::new(b"again"), None, NewValue::Raw(b"value"), None, 0);
    assert_eq!(db.len(), 1);
    assert!(db.find(Key::new(b"again")).is_some());
}

#[test]
fn the_count_of_hashes_with_field_ttls_agrees_with_a_walk() {
    let limits = Limits::default();
    let mut rng = Rng::new(1);
    let mut db = Db::default();
    for _ in 0..20_000 {
        let name = [rng.below(20) as u8];
        let key = Key::new(&name);
        let slot = db.find(key);
        let is_hash = slot.is_some_and(|slot| db.hot(&db.entry(slot)).hash().is_some());
        match (rng.below(8), slot) {
            (0, Some(slot)) => drop(db.remove(slot)),
            (1, Some(slot)) => db.set_expiry(slot, Some(UnixTime::from_millis(9000))),
            (2, Some(slot)) => {
                let taken = db.detach(slot);
                let other = [rng.below(20) as u8];
                let other = Key::new(&other);
                db.put(other, db.find(other), NewValue::Detached(taken.value), None, 0);
            }
            (3, _) => drop(db.put(key, slot, NewValue::Int(1), None, 0)),
            (choice, Some(slot)) if is_hash => {
                db.edit(slot, |value| {
                    let Value::Hash(hash) = value else { panic!("a hash") };
                    hash.set(&limits, b"field", b"value", 0);
                    if choice % 2 == 0 {
                        hash.set_expiry(b"field", 5000);
                    }
                });
            }
            _ => {
                // A long value makes a table of the hash.
                let mut hash = Hash::new();
                hash.set(&limits, b"first", &vec![b'v'; rng.below(2) as usize * 2000], 0);
                db.put(key, slot, NewValue::Whole(Value::Hash(hash)), None, 0);
            }
        }
        let hashes = db.table().iter().filter_map(|value| db.hot(&db.entry_of(value)).hash());
        let volatile = hashes.filter(|hash| hash.expiring() > 0).count();
        assert_eq!(db.hashes_with_field_expiry(), volatile);
    }
}
