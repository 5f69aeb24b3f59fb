//! Compressed strings and hashes against a model, the rule of cooling, and the lives of dictionaries.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ochre_base::clock::{SteadyTime, UnixTime};
use ochre_base::rng::Rng;
use ochre_types::hash::Hash;
use ochre_types::limits::Limits;
use ochre_types::value::Value;

use super::cooling::Urgency;
use super::training::Store;
use super::*;
use crate::db::NewValue;
use crate::lock::{ShardId, Shards};
use crate::shard::Shard;

static PROSE: &[u8] = include_bytes!("../lock.rs");
/// A time in Unix milliseconds, at which some fields expire.
const LATER: u64 = 1 << 41;

/// One shard with compression, and a clock.
struct Bench {
    shards: Shards,
    now_ms: Cell<i64>,
}

/// A store, and what another thread does before each visit.
struct Visited<'a>(&'a Bench, &'a dyn Fn());

impl Store for Visited<'_> {
    fn count(&self) -> ShardId {
        1
    }

    fn window(&self) -> Window {
        self.0.now()
    }

    fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
        self.1();
        Some(self.0.shards.visit(id, visit))
    }
}

impl Bench {
    fn with_one_string() -> Self {
        let bench = Self { shards: Shards::new(1), now_ms: Cell::new(0) };
        bench.shards.compression.switch(true);
        bench.set(0, &PROSE[..2000]);
        bench
    }

    fn now(&self) -> Window {
        Window::of(SteadyTime::from_millis(self.now_ms.get()))
    }

    fn replace_dictionary(&self) {
        self.shards.compression.force_round();
        self.shards.compression.run_round(&Visited(self, &|| ()), 0.1, 1);
    }

    /// Lets time pass, and cools each second.
    fn wait(&self, seconds: usize) {
        for _ in 0..seconds {
            self.now_ms.set(self.now_ms.get() + 1000);
            self.shards.compression.cool(&Visited(self, &|| ()), Urgency::Regular, || false);
        }
    }

    fn sizes(&self) -> Sizes {
        self.shards.compression.pin().sizes()
    }

    /// Runs `visit` on a key's database, with the key's position.
    fn with_key<R>(
        &self,
        name: u8,
        visit: impl FnOnce(&mut Db, Key<'_>, Option<EntryRef>) -> R,
    ) -> R {
        self.shards.visit(0, |shard| {
            let db = shard.db_mut(u16::from(name % 2));
            let name = [name];
            let slot = db.find(Key::new(&name));
            visit(db, Key::new(&name), slot)
        })
    }

    /// Writes a key as a command does.
    fn write(&self, name: u8, write: impl FnOnce(&mut Db, Key<'_>, Option<EntryRef>)) {
        self.with_key(name, |db, key, slot| {
            let heat = slot.map(|slot| db.heat_before_write(slot));
            write(db, key, slot);
            if self.shards.compression.is_on() {
                self.shards.compression.note_write(db, key, heat, self.now());
            }
        });
    }

    fn set(&self, name: u8, text: &[u8]) {
        self.write(name, |db, key, slot| drop(db.put(key, slot, NewValue::Text(text), None, 0)));
    }

    /// Changes a hash, which is created if necessary.
    fn edit(&self, name: u8, change: impl FnOnce(&mut Hash)) {
        self.write(name, |db, key, slot| {
            let Some(slot) = slot else {
                let mut hash = Hash::new();
                change(&mut hash);
                return drop(db.put(key, None, NewValue::Whole(Value::Hash(hash)), None, 0));
            };
            if db.entry(slot).kind == Kind::Compressed {
                db.decompress(key, slot);
            }
            db.edit(slot, |value| change(value.fields_mut().expect("the key is a hash")));
        });
    }

    /// Reads a whole key as a command does.
    fn read(&self, name: u8) -> Option<Content> {
        self.with_key(name, |db, key, slot| {
            self.shards.compression.note_read(db, key, slot?, self.now());
            let entry = db.entry(slot?);
            if let Some(text) = db.text(&entry) {
                return Some(Content::String(text.to_vec()));
            }

            let mut buffer = TextBuffer::default();
            let hash = db.hot(&entry).readable(&mut buffer).hash().expect("the key is a hash");
            let fields =
                hash.iter(0).map(|it| (it.name.to_vec(), (it.value.to_vec(), it.expire_at_ms)));
            Some(Content::Hash(fields.collect()))
        })
    }

    /// The sizes of a key's compressed values.
    fn sizes_of(&self, name: u8) -> Sizes {
        self.with_key(name, |db, _, slot| {
            match slot.and_then(|slot| db.subject(&db.entry(slot))) {
                Some(Subject::Whole(_, text)) => text.compressed().map(Compressed::sizes),
                Some(Subject::Table(table)) => Some(table.compressed_sizes()),
                None => None,
            }
            .unwrap_or_default()
        })
    }
}

#[derive(Debug, Clone, PartialEq)]
enum Content {
    String(Vec<u8>),
    /// The value and the expiry of each field.
    Hash(BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>),
}

/// Mostly a piece of text. Some are too long to compress under a lock, and some do not shrink.
fn random_value(rng: &mut Rng) -> Vec<u8> {
    let text = &PROSE[rng.below(9000) as usize..][..rng.below(1500) as usize];
    match rng.below(30) {
        0..3 => text.repeat(60),
        3..6 => Vec::from_iter(text.iter().map(|_| rng.next_u64() as u8)),
        _ => text.to_vec(),
    }
}

/// Changes a random key, in the shard and in the model.
fn change(bench: &Bench, model: &mut BTreeMap<u8, Content>, rng: &mut Rng) {
    let [name, other] = [(); 2].map(|()| rng.below(6) as u8);
    let field = vec![b'a' + rng.below(40) as u8];

    match (rng.below(40), model.get_mut(&name)) {
        (0, Some(_)) => {
            bench.with_key(name, |db, _, slot| db.remove(slot.expect("the model has it")));
            model.remove(&name);
        }
        (1, Some(_)) => {
            let expiry = Some(UnixTime::from_millis(LATER as i64));
            bench.with_key(name, |db, _, slot| {
                db.set_expiry(slot.expect("the model has it"), expiry);
            });
        }
        (way @ 2..4, Some(content)) => {
            let content = content.clone();
            let value = bench.with_key(name, |db, _, slot| match way {
                2 => db.copy(slot.expect("the model has it")),
                _ => db.detach(slot.expect("the model has it")).value,
            });
            model.retain(|it, _| way == 2 || *it != name);
            bench.write(other, |db, key, slot| {
                drop(db.put(key, slot, NewValue::Detached(value), None, 0));
            });
            model.insert(other, content);
        }
        (4..12, Some(Content::Hash(fields))) if fields.contains_key(&field) => {
            bench.edit(name, |hash| assert!(hash.set_expiry(&field, LATER)));
            fields.get_mut(&field).expect("the model has it").1 = Some(LATER);
        }
        (12..16, Some(Content::Hash(fields))) if fields.len() > 1 => {
            bench.edit(name, |hash| {
                assert_eq!(hash.remove(&field, 0), fields.remove(&field).is_some());
            });
        }
        (20.., Some(Content::String(_))) | (..8, None) => {
            let value = random_value(rng).repeat(if rng.below(3) == 0 { 50 } else { 1 });
            bench.set(name, &value);
            model.insert(name, Content::String(value));
        }
        (_, Some(Content::String(_))) => {}
        _ => {
            let value = random_value(rng);
            bench.edit(name, |hash| _ = hash.set(&Limits::default(), &field, &value, 0));
            if let Content::Hash(fields) =
                model.entry(name).or_insert(Content::Hash(BTreeMap::new()))
            {
                fields.insert(field, (value, None));
            }
        }
    }
}

#[test]
fn values_and_their_counts_agree_with_a_model() {
    let bench = Bench::with_one_string();
    let compression = &bench.shards.compression;
    let model = RefCell::new(BTreeMap::from([(0, Content::String(PROSE[..2000].to_vec()))]));
    let rng = RefCell::new(Rng::new(1));
    let below = |end| rng.borrow_mut().below(end);
    let change = || change(&bench, &mut model.borrow_mut(), &mut rng.borrow_mut());
    // Reads of a compressed string, a long one, a small hash and a large hash.
    let mut seen = [0; 4];

    for _ in 0..4000 {
        match below(100) {
            0 => bench.replace_dictionary(),
            1..3 => compression.switch(below(4) > 0),
            3..20 => {
                // Keys also change between the copy of a value and its replacement.
                bench.now_ms.set(bench.now_ms.get() + below(5000) as i64);
                let urgency = [Urgency::Regular, Urgency::BeforeRefusal][below(2) as usize];
                compression.cool(&Visited(&bench, &change), urgency, || below(8) == 0);
            }
            _ => change(),
        }

        let name = below(6) as u8;
        let model = model.borrow();
        match (model.get(&name), bench.sizes_of(name)) {
            (Some(Content::String(_)), sizes) => {
                seen[usize::from(sizes.raw > SHORT_MAX)] += sizes.values;
            }
            (_, sizes) if sizes.values > 0 => seen[2 + usize::from(sizes.values > 1)] += 1,
            _ => {}
        }
        assert!(bench.read(name).as_ref() == model.get(&name));

        let sizes = (0..6).map(|name| bench.sizes_of(name));
        assert_eq!(bench.sizes(), sizes.fold(Sizes::default(), Sizes::plus));
        let has_ttls =
            |it: &&Content| matches!(it, Content::Hash(it) if it.values().any(|it| it.1.is_some()));
        let indexed =
            bench.shards.visit(0, |it| it.dbs().map(|it| it.1.hashes_with_field_expiry()).sum());
        assert_eq!(model.values().filter(has_ttls).count(), indexed);
    }
    assert!(seen.iter().all(|count| *count > 5), "{seen:?}");

    bench.shards.visit(0, Shard::clear);
    compression.note_flush();
    assert_eq!(compression.pin().count(), 0);
}

/// The keys 1 to 4: a string, a long string, a small hash and a large hash.
fn write_each_kind(bench: &Bench) {
    bench.set(1, &PROSE[..1000]);
    bench.set(2, &PROSE.repeat(3));
    for (name, fields) in [(3, 3), (4, 40)] {
        bench.edit(name, |hash| {
            for field in 0..fields {
                hash.set(&Limits::default(), &[field], &PROSE[usize::from(field)..][..500], 0);
            }
        });
    }
}

#[test]
fn keys_in_use_stay_raw_and_are_compressed_when_they_have_cooled() {
    let bench = Bench::with_one_string();
    bench.replace_dictionary();
    let compressed = || [1, 2, 3, 4].map(|name| bench.sizes_of(name).values);
    let read = |times: u8| (0..4 * times).for_each(|n| _ = bench.read(1 + n % 4));

    write_each_kind(&bench);
    assert_eq!(compressed(), [1, 0, 1, 0], "a writer compresses only short values");
    write_each_kind(&bench);
    assert_eq!(compressed(), [0; 4]);
    bench.wait(10);
    assert_eq!(compressed(), [1, 1, 1, 40]);

    for _ in 0..10 {
        read(1);
        bench.wait(1);
    }
    assert_eq!(compressed(), [1, 1, 1, 40], "rare reads do not pay for compressing again");

    read(9);
    for _ in 0..10 {
        assert_eq!(compressed(), [0; 4]);
        read(4);
        bench.wait(1);
    }
    bench.wait(10);
    assert_eq!(compressed(), [1, 1, 1, 40]);
    assert!(!bench.shards.compression.has_raw_keys(Urgency::Regular));
}

#[test]
fn the_curve_sees_the_size_that_a_raw_key_will_have() {
    let bench = Bench::with_one_string();
    (10..50).for_each(|name| bench.set(name, &PROSE.repeat(3)));
    bench.replace_dictionary();
    let lasting_bytes = || {
        bench.with_key(1, |db, key, slot| {
            bench.shards.compression.lasting_bytes(db, key, &db.entry(slot.unwrap()))
        })
    };

    bench.set(1, &PROSE.repeat(3));
    assert_eq!(bench.sizes_of(1).values, 0);
    assert!(lasting_bytes() < PROSE.len());
}

#[test]
fn a_few_fields_in_use_do_not_keep_a_large_hash_raw() {
    let bench = Bench::with_one_string();
    bench.replace_dictionary();
    let set = |field: usize| {
        let name = field.to_le_bytes();
        bench.edit(1, |hash| _ = hash.set(&Limits::default(), &name, &PROSE[field..][..200], 0));
    };

    (0..5000).for_each(set);
    for _ in 0..16 {
        (0..100).for_each(|n| set(n % 2));
        bench.wait(1);
    }
    assert!(bench.sizes_of(1).values >= 4998);
}

#[test]
fn training_waits_while_four_dictionaries_are_in_use() {
    let bench = Bench::with_one_string();
    let compression = &bench.shards.compression;
    let pins = [(); 6].map(|()| {
        bench.replace_dictionary();
        compression.pin()
    });
    assert_eq!(pins.map(|it| it.count()), [1, 2, 3, 4, 4, 4]);

    assert!(compression.is_round_due());
    bench.replace_dictionary();
    assert_eq!(compression.pin().count(), 1);
}

#[test]
fn a_flush_discards_the_dictionary_that_is_being_trained() {
    let bench = Bench::with_one_string();
    let compression = &bench.shards.compression;
    compression.run_round(&Visited(&bench, &|| compression.note_flush()), 0.1, 1);
    assert_eq!(compression.pin().count(), 0);
}
