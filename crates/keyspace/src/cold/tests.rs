//! The choice of victims, and the release of records when their keys change.

use std::sync::Arc;

use ochre_base::clock::SteadyTime;
use ochre_cold::testing::TestStore;

use super::*;
use crate::compression::Window;
use crate::compression::training::Store;
use crate::db::{Db, Key, NewValue, Stored};
use crate::entry::Kind;
use crate::lock::ShardId;

const NOW_S: u32 = 1000;

struct Bench {
    shards: Shards,
    file: TestStore,
}

impl Store for Bench {
    fn count(&self) -> ShardId {
        self.shards.ids().end
    }

    fn window(&self) -> Window {
        Window::of(SteadyTime::default())
    }

    fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
        Some(self.shards.visit(id, visit))
    }
}

impl Bench {
    fn new() -> Self {
        let bench = Self {
            shards: Shards::new(4),
            file: TestStore::start(16 << 20).expect("the store starts"),
        };
        bench.shards.cold.open(Arc::clone(&bench.file.store));
        bench
    }

    fn with<R>(&self, name: &str, work: impl FnOnce(&mut Db, Key<'_>) -> R) -> R {
        let key = Key::new(name.as_bytes());
        self.shards.visit(self.shards.of(key.hash), |shard| work(shard.db_mut(0), key))
    }

    fn set(&self, name: &str, len: usize, access: u32) {
        let value = NewValue::Text(&vec![b'v'; len]);
        self.with(name, |db, key| db.put(key, db.find(key), value, None, access));
    }

    fn is_cold(&self, name: &str) -> bool {
        self.with(name, |db, key| db.stub_of(key).is_some())
    }

    /// Spills until so many bytes are freed, or a halt other than that of a busy disk.
    fn spill(&self, bytes: usize, hot_min: usize) -> Option<Halt> {
        let clock = AccessClock { seconds: NOW_S, ..AccessClock::default() };
        let limits = Limits { len_max: 10_000, hot_min, clock, now_ms: SteadyTime::default() };
        let mut spiller = Spiller::new(1);
        let mut freed = 0;
        while freed < bytes {
            match spiller.step(&self.shards, self, &limits) {
                Ok(more) => freed += more,
                Err(Halt::Disk(Refusal::Busy)) => std::thread::yield_now(),
                Err(halt) => return Some(halt),
            }
        }
        None
    }

    fn check(&self) -> Option<u64> {
        check(&self.shards.lock_all(), &self.file.store)
    }
}

#[test]
fn the_idle_values_are_spilled_first() {
    let bench = Bench::new();
    let is_idle = |n: u32| n.is_multiple_of(2);
    for n in 0..2000 {
        bench.set(
            &n.to_string(),
            [300, 2000][n as usize / 2 % 2],
            NOW_S - 9 * u32::from(is_idle(n)),
        );
    }
    assert_eq!(bench.spill(400_000, 0), None);

    let (idle, busy): (Vec<_>, Vec<_>) =
        (0..2000).filter(|n| bench.is_cold(&n.to_string())).partition(|n| is_idle(*n));
    assert!(idle.len() > 200 && busy.len() < idle.len() / 20, "{} and {}", idle.len(), busy.len());
    assert_eq!(bench.check(), Some(0));
}

#[test]
fn short_long_and_blessed_values_stay_and_so_does_the_reserve() {
    let bench = Bench::new();
    for n in 0..1000 {
        for (name, len) in [("short", 95), ("long", 10_001), ("blessed", 500), ("other", 500)] {
            bench.set(&format!("{name}{n}"), len, 0);
        }
        bench.with(&format!("blessed{n}"), |db, key| db.bless(key));
    }
    let cold = |name: &str| (0..1000).filter(|n| bench.is_cold(&format!("{name}{n}"))).count();

    assert_eq!(bench.spill(usize::MAX, 800_000), Some(Halt::Crowded));
    assert!((400..550).contains(&cold("other")), "{}", cold("other"));
    assert_eq!(bench.spill(usize::MAX, 0), Some(Halt::Crowded));
    assert_eq!(["short", "long", "blessed", "other"].map(cold), [0, 0, 0, 1000]);
}

#[test]
fn each_way_out_of_a_database_releases_the_record() {
    let bench = Bench::new();
    (0..100).for_each(|n| bench.set(&n.to_string(), 200, 0));
    assert_eq!(bench.spill(usize::MAX, 0), Some(Halt::Crowded));

    bench.set("0", 5, 0);
    bench.with("1", |db, key| db.remove(db.find(key).unwrap()));
    bench.with("2", |db, key| db.set_expiry(db.find(key).unwrap(), Some(Default::default())));
    let taken = bench.with("3", |db, key| db.detach(db.find(key).unwrap()));
    assert_eq!((bench.file.store.figures().keys, bench.check()), (97, Some(232)));

    bench.with("3", |db, key| db.attach(key, None, taken));
    assert_eq!((bench.file.store.figures().keys, bench.check()), (98, Some(0)));
    bench.shards.ids().for_each(|id| bench.shards.visit(id, Shard::clear));
    assert_eq!(bench.file.store.figures().live_bytes, 0);
}

#[test]
fn a_borrowed_value_gets_its_stub_back_only_if_it_is_unchanged() {
    let bench = Bench::new();
    for (len, changes) in [(200, false), (200, true), (5000, false), (5000, true)] {
        bench.set("k", len, 0);
        bench.spill(1, 0);
        bench.with("k", |db, key| {
            let slot = db.find(key).unwrap();
            let stub = db.stub_of(key).unwrap();
            let value = bench.file.store.read(vec![stub]).unwrap().get(stub).unwrap().unwrap();
            let hold = db.hold(stub);
            db.thaw(slot, stub, &value);
            if changes && db.inline_text_mut(slot).is_none() {
                db.blob_mut(slot).unwrap().unwrap()[0] = b'w';
            }
            db.refreeze(slot, &hold, &value, true);
            assert_eq!(db.stub_of(key), (!changes).then_some(stub));

            let is_raw = |it: Stored<'_>| !matches!(it, Stored::Inline(Kind::Bytes, _));
            assert_eq!(db.with_stored(&db.entry(slot), is_raw), Ok(changes || len == 5000));
        });
        assert_eq!(bench.check(), Some(0));
    }
}

#[test]
fn memory_is_not_found_crowded_while_the_shard_with_the_values_is_busy() {
    struct Busy<'a>(&'a Bench, ShardId);
    impl Store for Busy<'_> {
        fn count(&self) -> ShardId {
            self.0.count()
        }

        fn window(&self) -> Window {
            self.0.window()
        }

        fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
            (id != self.1).then(|| self.0.shards.visit(id, visit))
        }
    }

    let bench = Bench::new();
    bench.set("only", 500, 0);
    let busy = Busy(&bench, bench.shards.of(Key::new(b"only").hash));
    let clock = AccessClock::default();
    let at = |ms| Limits { len_max: 10_000, hot_min: 0, clock, now_ms: SteadyTime::default() + ms };

    let mut spiller = Spiller::new(1);
    assert_eq!(spiller.step(&bench.shards, &busy, &at(0)), Err(Halt::Disk(Refusal::Busy)));
    assert_eq!(spiller.step(&bench.shards, &bench, &at(1)), Ok(500));
    assert_eq!(spiller.step(&bench.shards, &bench, &at(2)), Err(Halt::Crowded));
}
