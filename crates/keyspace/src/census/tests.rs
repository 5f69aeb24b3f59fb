//! The census against a model, and beside a writer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_base::clock::UnixTime;
use ochre_base::rng::Rng;

use crate::db::{Key, NewValue};
use crate::lock::{Locked, Shards};

fn put(locked: &mut Locked<'_>, db: u16, key: Key<'_>, expiry: Option<i64>) {
    let db = locked.db_mut(db, key);
    db.put(key, db.find(key), NewValue::Int(1), expiry.map(UnixTime::from_millis), 0);
}

fn remove(locked: &mut Locked<'_>, db: u16, key: Key<'_>) {
    let db = locked.db_mut(db, key);
    if let Some(slot) = db.find(key) {
        db.remove(slot);
    }
}

#[test]
fn the_census_agrees_with_a_model() {
    let shards = Shards::new(128);
    let mut model = BTreeMap::new();
    let mut rng = Rng::new(1);
    for step in 0..20_000 {
        let db = rng.below(3) as u16;
        let name = rng.below(200).to_be_bytes();
        let key = Key::new(&name);
        let id = shards.of(key.hash);
        let mut locked = shards.lock_set(&[id]);
        if rng.below(4) == 0 {
            locked.note_numbers(id);
        }
        // The databases fill and empty in turn.
        if rng.below(100) < if step / 4000 % 2 == 0 { 80 } else { 0 } {
            let expiry = (rng.below(2) == 0).then_some(5000);
            put(&mut locked, db, key, expiry);
            model.insert((db, name), expiry);
        } else {
            remove(&mut locked, db, key);
            model.remove(&(db, name));
        }
        drop(locked);
        let counts = match rng.below(30) {
            0 => {
                assert_eq!(
                    shards.key_count(db, None, UnixTime::from_millis(1000)),
                    shards.count_by_cut(db, None)
                );
                shards.counts()
            }
            1 => {
                shards
                    .uncounted(None)
                    .iter()
                    .for_each(|id| shards.recount(*id, UnixTime::from_millis(1000)).unwrap());
                shards.counts()
            }
            2 => shards.lock_all().counts(None, UnixTime::from_millis(1000)),
            3 => {
                shards.sample_ttls(step, UnixTime::from_millis(1000));
                continue;
            }
            _ => continue,
        };
        assert_eq!(counts.keys(), model.len());
        for index in 0..3 {
            let keys = model.iter().filter(|((db, _), _)| *db == index);
            let expires = keys.clone().filter(|(_, expiry)| expiry.is_some()).count();
            assert_eq!(counts.db(index).keys, keys.count());
            assert_eq!(counts.db(index).expires, expires);
            assert_eq!(counts.db(index).average_ttl_ms(), if expires > 0 { 4000 } else { 0 });
        }
    }
}

#[test]
fn only_shards_that_may_have_changed_are_counted_again() {
    let shards = Shards::new(512);
    shards.lock_set(&[3, 70, 511]).shard_mut(70);
    shards.lock_set(&[4]).shard(4);
    shards.try_read_one(5, |_| ());
    assert_eq!(shards.uncounted(None), [3, 70, 511]);
    let busy = shards.lock_set(&[70]);
    assert!(shards.recount(3, UnixTime::from_millis(0)).is_ok());
    assert!(shards.recount(70, UnixTime::from_millis(0)).is_err());
    assert!(shards.key_count(0, None, UnixTime::from_millis(0)).is_err());
    drop(busy);
    assert_eq!(shards.uncounted(None), [70, 511]);
    assert!(shards.key_count(0, None, UnixTime::from_millis(0)).is_ok());
    assert!(shards.uncounted(None).is_empty());
}

#[test]
fn a_key_that_moves_between_shards_is_counted_once() {
    let shards = Shards::new(128);
    let first = 0_u32.to_be_bytes();
    put(&mut shards.lock_all(), 0, Key::new(&first), None);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 0..100_000_u32 {
                let names = [number, number + 1].map(u32::to_be_bytes);
                let keys = names.each_ref().map(|name| Key::new(name));
                let mut locked = shards.lock_set(&Vec::from_iter(shards.ids_of(&keys)));
                remove(&mut locked, 0, keys[0]);
                put(&mut locked, 0, keys[1], None);
            }
            is_over.store(true, Ordering::Relaxed);
        });
        while !is_over.load(Ordering::Relaxed) {
            for count in
                [shards.key_count(0, None, UnixTime::from_millis(0)), shards.count_by_cut(0, None)]
            {
                assert_eq!(count.unwrap_or(1), 1);
            }
        }
    });
}
