//! Compressed strings against a model, and the lives of dictionaries.

use std::collections::BTreeMap;

use ochre_base::clock::UnixTime;
use ochre_base::rng::Rng;

use super::training::Store;
use super::*;
use crate::db::{Key, TextBuffer};
use crate::lock::{ShardId, Shards};
use crate::shard::Shard;

const PROSE: &[u8] = include_bytes!("../lock.rs");

/// Shards, and what another thread does before each visit.
struct Visited<'a>(&'a Shards, &'a dyn Fn());

impl Store for Visited<'_> {
    fn count(&self) -> ShardId {
        self.0.ids().end
    }

    fn has_room(&self, _: usize) -> bool {
        true
    }

    fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
        self.1();
        Some(self.0.visit(id, visit))
    }
}

fn replace_dictionary(shards: &Shards) {
    shards.compression.force_round();
    shards.compression.run_round(&Visited(shards, &|| ()), 0.1, 1);
}

fn set(shards: &Shards, name: &[u8], text: &[u8]) {
    shards.visit(0, |shard| {
        let db = shard.db_mut(0);
        let mut value = NewValue::Text(text);
        shards.compression.prepare(db, &mut value);
        db.put(Key::new(name), db.find(Key::new(name)), value, None, 0);
    });
}

fn with_one_string() -> Shards {
    let shards = Shards::new(1);
    shards.compression.switch(true);
    set(&shards, &[0], &PROSE[..2000]);
    shards
}

/// Moves, copies, deletes or expires a key, in the shard and in the model.
fn change(shard: &mut Shard, model: &mut BTreeMap<(u16, u8), &[u8]>, rng: &mut Rng) {
    let [from, to] = [(); 2].map(|()| (rng.below(2) as u16, rng.below(6) as u8));
    let db = shard.db_mut(from.0);
    let Some(slot) = db.find(Key::new(&[from.1])) else { return };

    let (value, text) = match rng.below(4) {
        0 => (db.copy(slot), model[&from]),
        1 => (db.detach(slot).value, model.remove(&from).expect("the model has the key")),
        2 => return drop((db.remove(slot), model.remove(&from))),
        _ => return db.set_expiry(slot, Some(UnixTime::from_millis(1 << 41))),
    };
    let db = shard.db_mut(to.0);
    let name = [to.1];
    db.put(Key::new(&name), db.find(Key::new(&name)), NewValue::Detached(value), None, 0);
    model.insert(to, text);
}

#[test]
fn strings_and_their_counts_agree_with_a_model() {
    let shards = with_one_string();
    let mut model = BTreeMap::from([((0, 0), &PROSE[..2000])]);
    let mut rng = Rng::new(1);
    let mut compressed_reads = 0;

    for _ in 0..3000 {
        match rng.below(20) {
            0 => replace_dictionary(&shards),
            1 => shards.compression.switch(rng.below(3) > 0),
            2..8 => {
                let name = rng.below(6) as u8;
                let text = &PROSE[rng.below(9000) as usize..][..rng.below(2500) as usize];
                set(&shards, &[name], text);
                model.insert((0, name), text);
            }
            _ => shards.visit(0, |shard| change(shard, &mut model, &mut rng)),
        }

        let mut sizes = Sizes::default();
        for ((index, name), expected) in &model {
            shards.visit(0, |shard| {
                let db = shard.db(*index);
                let entry = db.entry(db.find(Key::new(&[*name])).unwrap());
                assert_eq!(db.text(&entry).unwrap().bytes(&mut TextBuffer::default()), *expected);
                if entry.kind == Kind::Compressed {
                    sizes = sizes.plus(Sizes {
                        values: 1,
                        raw: expected.len(),
                        stored: entry.value.len(),
                    });
                }
            });
        }
        assert_eq!(shards.lock_all().counts(None, UnixTime::from_millis(0)).compressed, sizes);
        compressed_reads += sizes.values;
    }
    assert!(compressed_reads > 5000);

    shards.visit(0, Shard::clear);
    shards.compression.note_flush();
    assert_eq!(shards.compression.pin().count(), 0);
}

#[test]
fn training_waits_while_four_dictionaries_are_in_use() {
    let shards = with_one_string();
    let pins = [(); 6].map(|()| {
        replace_dictionary(&shards);
        shards.compression.pin()
    });
    assert_eq!(pins.map(|it| it.count()), [1, 2, 3, 4, 4, 4]);

    assert!(shards.compression.is_round_due());
    replace_dictionary(&shards);
    assert_eq!(shards.compression.pin().count(), 1);
}

#[test]
fn a_flush_discards_the_dictionary_that_is_being_trained() {
    let shards = with_one_string();
    shards.compression.run_round(&Visited(&shards, &|| shards.compression.note_flush()), 0.1, 1);
    assert_eq!(shards.compression.pin().count(), 0);
}

#[test]
fn a_process_without_room_for_the_trainer_still_compresses() {
    struct Tight(Shards);

    impl Store for Tight {
        fn count(&self) -> ShardId {
            self.0.ids().end
        }

        fn has_room(&self, _: usize) -> bool {
            false
        }

        fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
            Some(self.0.visit(id, visit))
        }
    }

    let store = Tight(with_one_string());
    for name in 1..200 {
        set(&store.0, &[name], &PROSE[usize::from(name) * 40..][..1000]);
    }
    store.0.compression.run_round(&store, 0.1, 1);

    let sizes = store.0.lock_all().counts(None, UnixTime::from_millis(0)).compressed;
    assert!(sizes.values == 200 && sizes.ratio() > 4.0, "{sizes:?}");
}
