//! The store against a model, and on a device that fails or damages records.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::rng::Rng;
use ochre_os::sync::Mutex;
use ochre_os::thread;

use crate::clock::RunningTime;
use crate::testing::TestStore;
use crate::{ColdStore, Hold, Index, PATIENCE, ReadError, Refusal, Stub};

const MB: usize = 1 << 20;

/// The record of each key, whose hash is its number.
#[derive(Default)]
struct Keys(Mutex<HashMap<u64, Hold>>);

impl Index for Keys {
    fn relocate(&self, hash: u64, address: u64, copy: &mut dyn FnMut(Stub) -> Option<Hold>) {
        let mut keys = self.0.lock();
        if let Some(hold) = keys.get_mut(&hash).filter(|it| it.stub().address() == address)
            && let Some(new) = copy(hold.stub())
        {
            *hold = new;
        }
    }
}

impl Keys {
    fn compacted_in(store: &Arc<ColdStore>) -> Arc<Self> {
        let keys = Arc::new(Self::default());
        let store = Arc::clone(store);
        let index = Arc::clone(&keys);
        thread::spawn("cold-compact", move || store.compact(&*index)).unwrap();
        keys
    }

    fn set(&self, store: &Arc<ColdStore>, key: u64, value: &[u8]) -> Result<(), Refusal> {
        loop {
            let mut keys = self.0.lock();
            match store.append(key, 7, value) {
                Err(Refusal::Busy) => drop(keys),
                result => return result.map(|hold| drop(keys.insert(key, hold))),
            }
            std::thread::yield_now();
        }
    }

    fn get(&self, store: &ColdStore, key: u64) -> Result<Vec<u8>, ReadError> {
        let keys = self.0.lock();
        read(store, keys[&key].stub())
    }
}

fn read(store: &ColdStore, stub: Stub) -> Result<Vec<u8>, ReadError> {
    store.read(vec![stub])?.get(stub).unwrap().map(|it| it.to_vec())
}

fn value(key: u64, version: u64, len: usize) -> Vec<u8> {
    format!("{key}:{version},").bytes().cycle().take(len).collect()
}

#[test]
fn a_stub_keeps_its_fields() {
    let stub = Stub { address: u64::MAX - 1, len: Stub::LEN_MAX as u32, tag: 9 };
    assert_eq!(Stub::from_bytes(&stub.to_bytes()), stub);
}

#[test]
fn overwrites_of_ten_times_the_file_lose_no_value_and_leak_no_place() {
    for (seed, (bytes, len_max)) in [(MB, 600), (MB, 2048), (4 * MB, 8192)].into_iter().enumerate()
    {
        let TestStore { store, .. } = &TestStore::start(bytes).unwrap();
        let keys = Keys::compacted_in(store);
        let rng = &mut Rng::new(seed as u64);
        let count = (bytes / len_max) as u64;
        let mut model = HashMap::new();

        for version in 0..20 * count {
            // One key is overwritten many times in each region.
            let key = rng.below(count) * rng.below(4).min(1);
            let new = value(key, version, rng.below(len_max as u64 + 1) as usize);
            keys.set(store, key, &new).unwrap();
            model.insert(key, new);
        }
        for (key, expected) in &model {
            assert_eq!(keys.get(store, *key).as_ref(), Ok(expected));
        }

        let mut all = keys.0.lock();
        assert!(all.values().all(|hold| hold.stub().address() >= 1 << 40));
        assert_eq!(store.check(all.values().map(Hold::stub)), Some(0));
        all.clear();
        let figures = store.figures();
        assert!(figures.compacted_bytes > 0);
        assert_eq!((figures.live_bytes, figures.read_errors), (0, 0));
    }
}

/// A wait is measured in the bytes that compaction moves meanwhile, so that the machine's load does not count.
#[test]
fn overwrites_in_a_full_file_are_never_refused_and_wait_for_a_bounded_compaction() {
    const BYTES: u64 = 4 << 20;
    const RECORD: u64 = 1024;
    let TestStore { store, .. } = &TestStore::start(BYTES as usize).unwrap();
    let keys = Keys::compacted_in(store);
    let set = |key| keys.set(store, key, &[1; 995]).unwrap();
    // An overwrite needs room for its record before it releases the old one.
    let count = store.figures().live_max / RECORD - 1;
    (0..count).for_each(set);

    let rng = &mut Rng::new(1);
    for _ in 0..5 * BYTES / RECORD {
        let before = store.figures().compacted_bytes;
        set(rng.below(count));
        let moved = store.figures().compacted_bytes - before;
        assert!(moved < BYTES / 3, "{moved}");
    }

    let figures = store.figures();
    assert!((1..3 * figures.spilled_bytes).contains(&figures.compacted_bytes), "{figures:?}");
}

#[test]
fn a_hold_keeps_its_record_although_compaction_does_not_find_it() {
    let TestStore { store, .. } = &TestStore::start(MB).unwrap();
    let keys = Keys::compacted_in(store);
    let hidden = store.append(u64::MAX, 7, b"only a snapshot has it").unwrap();
    for version in 0..10_000 {
        keys.set(store, version % 500, &value(0, version, 1000)).unwrap();
    }
    assert_eq!(read(store, hidden.stub()).unwrap(), b"only a snapshot has it");
}

#[test]
fn live_records_fill_three_quarters_of_the_file_and_more_of_a_grown_one() {
    let TestStore { store, device } = &TestStore::start(MB).unwrap();
    let keys = Keys::default();
    let mut fill = {
        let mut numbers = 0..;
        move |keys: &Keys| numbers.find_map(|key| keys.set(store, key, &[1; 995]).err())
    };
    assert_eq!(fill(&keys), Some(Refusal::Full));
    assert_eq!(keys.0.lock().len(), 767);

    device.bytes.lock().resize(2 * MB, 0);
    store.grow(2 * MB as u64);
    assert_eq!(fill(&keys), Some(Refusal::Full));
    assert_eq!(keys.0.lock().len(), 1535);
}

#[test]
fn a_damaged_or_misplaced_record_fails_and_the_file_shows_no_value() {
    let TestStore { store, device } = &TestStore::start(MB).unwrap();
    let keys = Keys::default();
    (0..200).for_each(|key| keys.set(store, key, &[b'v'; 995]).unwrap());
    {
        let mut bytes = device.bytes.lock();
        assert!(!bytes.windows(8).any(|it| it == b"vvvvvvvv"));
        bytes[500] ^= 1;
        bytes[1024 + 5] ^= 1;
        bytes.copy_within(3072..4096, 2048);
    }

    assert_eq!(store.ailment(), None);
    let lengths = [0, 1, 2, 3].map(|key| keys.get(store, key).map(|it| it.len()));
    assert_eq!(
        lengths,
        [Err(ReadError::Damaged), Err(ReadError::Damaged), Err(ReadError::Damaged), Ok(995)]
    );
    assert_eq!(store.figures().read_errors, 3);
    assert_eq!(store.ailment(), Some("its file of maxdisk cannot be read"));
    assert!(store.take_news().unwrap().ends_with("offset 2048: the record is damaged"));
}

#[test]
fn a_buffer_that_cannot_be_written_answers_reads_and_is_written_later() {
    for error in [ErrorKind::StorageFull, ErrorKind::QuotaExceeded] {
        let TestStore { store, device } = &TestStore::start(MB).unwrap();
        let keys = Keys::default();
        *device.write_error.lock() = Some(error);
        let set = |key| keys.set(store, key, &value(key, 0, 1000));
        let refused = (0..).find(|key| set(*key).is_err()).unwrap();
        assert_eq!(set(refused), Err(Refusal::Failing));
        assert_eq!(store.ailment(), Some("its file of maxdisk cannot be written"));
        assert!(store.take_news().unwrap().ends_with(&error.to_string()));
        assert_eq!(keys.get(store, 0).unwrap(), value(0, 0, 1000));

        *device.write_error.lock() = None;
        while set(refused).is_err() {
            std::thread::yield_now();
        }
        (refused..400).for_each(|key| set(key).unwrap());
        assert!((0..400).all(|key| keys.get(store, key) == Ok(value(key, 0, 1000))));
    }
}

#[test]
fn a_record_with_two_references_leaves_no_dead_bytes() {
    let TestStore { store, .. } = &TestStore::start(MB).unwrap();
    let first = store.append(1, 7, &value(1, 0, 500)).unwrap();
    let second = store.hold(first.stub());
    assert_eq!(store.figures().dead_bytes, 0);

    let bytes = first.stub().record_bytes() as u64;
    drop((first, second));
    assert_eq!(store.figures().dead_bytes, bytes);
}

#[test]
fn a_snapshot_keeps_a_record_but_does_not_fill_the_file() {
    let TestStore { store, .. } = &TestStore::start(MB).unwrap();
    let data = store.append(1, 7, &value(1, 0, 500)).unwrap();
    let live = store.figures().live_bytes;
    let captured = store.hold_captured(data.stub());
    assert_eq!(store.figures().live_bytes, live);

    drop(data);
    assert_eq!((store.figures().live_bytes, store.figures().dead_bytes), (0, 0));
    assert_eq!(read(store, captured.stub()), Ok(value(1, 0, 500)));
}

#[test]
fn a_stop_of_the_process_does_not_use_up_the_patience() {
    let mut clock = RunningTime::default();
    let began = clock.at(Duration::from_secs(100));
    assert!(clock.at(Duration::from_secs(160)) < began + PATIENCE);

    let looks = (1..=50).map(|tick| clock.at(Duration::from_millis(160_000 + 100 * tick)));
    assert!(looks.max().unwrap() >= began + PATIENCE);
}

#[test]
fn fetches_that_wait_for_one_record_share_a_read() {
    let TestStore { store, device } = &TestStore::start(MB).unwrap();
    let keys = Keys::default();
    (0..400).for_each(|key| keys.set(store, key, &value(key, 0, 1000)).unwrap());
    let stub = keys.0.lock()[&0].stub();

    let stall = device.bytes.lock();
    let fetches =
        Vec::from_iter((0..30).map(|_| store.fetch(vec![stub], std::task::Waker::noop().clone())));
    drop(stall);
    while !fetches.iter().all(crate::Fetch::has_ended) {
        std::thread::yield_now();
    }

    assert!(fetches.iter().all(|it| *it.get(stub).unwrap().unwrap() == value(0, 0, 1000)));
    assert!((1..=2).contains(&*device.reads.lock()), "one read before the stall, and one after it");
}
