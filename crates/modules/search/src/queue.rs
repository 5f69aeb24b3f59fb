//! The keys on their way into one index.
//!
//! ```text
//! waiting   a write or the scan has listed the key's name      under the shard's lock
//! copied    a thread has copied the key, and analyses it       copy under the shard's lock
//! ready     the change is analysed                             no lock
//! applied   the change has left the queue                      under the index's write lock
//! ```
//!
//! A waiting key is listed once, however often it is written. Waiting keys may be copied in any order,
//! so a key that a slow command holds delays no other. Changes are applied in the order of their
//! copies, so the versions of a key arrive in order.
//!
//! The queue's mutex is a leaf lock, and background threads take it for batches of keys. A thread waits
//! for no shard between a copy and its completion, so a thread that holds every shard can wait for a change to be ready.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use ochre_base::hash::hash;
use ochre_base::key_hasher::KeyHasher;
use ochre_base::ledger::{Held, holder};
use ochre_os::sync::{Condvar, Mutex};

use crate::index::Change;

/// Maximum number of keys that are copied and not applied, and their bytes.
const COPIED_MAX: usize = 128;
const COPIED_BYTES_MAX: usize = 1 << 20;
/// While written keys wait, the scan gets one in so many turns of the background threads.
const SCAN_TURN: u64 = 4;
/// Number of the groups of keys whose last writes are recorded.
const STRIPES: usize = 256;

/// The reason why a key is in the queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    /// The key has changed. Every query needs it.
    #[default]
    Write,
    /// The scan has found the key.
    Scan,
}

/// A key's place in the queue. As a goal, it stands for all keys of its origin up to that place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    origin: Origin,
    serial: u64,
}

impl Place {
    fn is_within(self, goal: Self) -> bool {
        self.origin == goal.origin && self.serial <= goal.serial
    }
}

/// The metadata of a written key that waits.
#[derive(Debug, Default)]
struct Note {
    /// The number of the key's last write; 0 if only a field has expired.
    write: u64,
    /// The memory that the index will free, because the key was evicted.
    freeing: Held<holder::Garbage>,
}

/// A key that has been copied.
#[derive(Debug)]
struct Slot {
    place: Place,
    name: Arc<[u8]>,
    bytes: usize,
    freeing: Held<holder::Garbage>,
    /// `None` during the analysis.
    change: Option<Change>,
}

/// The duty to analyse a copied key, and to pass the result to [`Queue::complete`].
#[derive(Debug)]
#[must_use = "the queue stops at this key until it is completed"]
pub(crate) struct Claim {
    /// The number of copies before this one.
    number: u64,
    /// The number of the key's last write; 0 for none.
    pub(crate) write: u64,
    /// An earlier change of the key may still be in the queue.
    pub(crate) follows_another: bool,
    /// No further key should be copied now.
    pub(crate) has_filled_queue: bool,
}

/// The next thing to do to reach a goal.
#[derive(Debug)]
pub(crate) enum Step {
    Copy(Place, Arc<[u8]>),
    Apply,
}

#[derive(Debug, Default)]
struct State {
    /// The last number that a write or a place was given.
    serial: u64,
    waiting: BTreeMap<Place, Arc<[u8]>>,
    /// The notes of the waiting keys of the origin `Write`.
    notes: HashMap<Arc<[u8]>, Note, BuildHasherDefault<KeyHasher>>,
    /// For each origin, the serial at which background threads look for their next key.
    next: [u64; 2],
    /// Number of keys that background threads have asked for.
    turns: u64,
    copied: VecDeque<Slot>,
    /// The hashes of the names in `copied`.
    copied_hashes: VecDeque<u64>,
    copied_bytes: usize,
    /// Number of changes that have left `copied`.
    applied: u64,
    /// Number of threads that wait for an analysis.
    sleepers: usize,
}

impl State {
    fn is_full(&self) -> bool {
        self.copied.len() >= COPIED_MAX || self.copied_bytes >= COPIED_BYTES_MAX
    }

    fn has_ready(&self) -> bool {
        self.copied.front().is_some_and(|slot| slot.change.is_some())
    }

    fn first_waiting(&self, goal: Place) -> Option<(&Place, &Arc<[u8]>)> {
        self.waiting.range(Place { serial: 0, ..goal }..=goal).next()
    }

    /// The next waiting key of an origin, in a round.
    fn next_of(&mut self, origin: Origin) -> Option<(Place, Arc<[u8]>)> {
        let next = Place { origin, serial: self.next[origin as usize] };
        let end = Place { origin, serial: u64::MAX };
        let (place, name) = self.waiting.range(next..=end).next().or(self.first_waiting(end))?;
        let found = (*place, Arc::clone(name));
        self.next[origin as usize] = found.0.serial + 1;
        Some(found)
    }

    /// The next waiting key. Written keys get most turns, because every query waits for them.
    fn next_waiting(&mut self) -> Option<(Place, Arc<[u8]>)> {
        self.turns += 1;
        let mut origins = [Origin::Write, Origin::Scan];
        if self.turns.is_multiple_of(SCAN_TURN) {
            origins.reverse();
        }
        origins.into_iter().find_map(|origin| self.next_of(origin))
    }

    fn has_reached(&self, goal: Place) -> bool {
        self.first_waiting(goal).is_none() && !self.copied.iter().any(|it| it.place.is_within(goal))
    }

    /// Lists a key as changed, unless it is listed. Returns its note.
    fn note(&mut self, name: &[u8]) -> Option<&mut Note> {
        self.serial += 1;
        if !self.notes.contains_key(name) {
            let name = Arc::<[u8]>::from(name);
            self.notes.insert(Arc::clone(&name), Note::default());
            self.waiting.insert(Place { origin: Origin::Write, serial: self.serial }, name);
        }
        self.notes.get_mut(name)
    }
}

#[derive(Debug)]
pub(crate) struct Queue {
    prefixes: Vec<Vec<u8>>,
    state: Mutex<State>,
    /// Signals that a change is ready.
    analysed: Condvar,
    /// The number of the last write, for each group of keys.
    last_writes: [AtomicU64; STRIPES],
    /// The index has left the catalog, and gets no more writes.
    is_retired: AtomicBool,
}

impl Queue {
    /// An empty queue for the keys with these prefixes.
    pub(crate) fn new(prefixes: Vec<Vec<u8>>) -> Self {
        Self {
            prefixes,
            state: Mutex::default(),
            analysed: Condvar::default(),
            last_writes: std::array::from_fn(|_| AtomicU64::new(0)),
            is_retired: AtomicBool::new(false),
        }
    }

    pub(crate) fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    pub(crate) fn covers(&self, name: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Ignores all further writes.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, SeqCst);
    }

    fn last_write(&self, name: &[u8]) -> &AtomicU64 {
        &self.last_writes[hash(name) as usize % STRIPES]
    }

    /// Lists a key that was written or deleted. The caller holds its shard.
    pub(crate) fn note_write(&self, name: &[u8]) {
        if self.is_retired.load(SeqCst) {
            return;
        }
        let mut state = self.state.lock();
        let write = state.serial + 1;
        if let Some(note) = state.note(name) {
            note.write = write;
        }
        self.last_write(name).store(write, SeqCst);
    }

    /// Lists a hash with a field that has expired.
    pub(crate) fn note_expiry(&self, name: &[u8]) {
        self.state.lock().note(name);
    }

    /// Lists a key that the scan has found.
    pub(crate) fn note_found(&self, name: &[u8]) {
        let mut state = self.state.lock();
        state.serial += 1;
        let place = Place { origin: Origin::Scan, serial: state.serial };
        state.waiting.insert(place, name.into());
    }

    /// Records that the index will free `bytes` when it applies the change of a waiting key.
    pub(crate) fn expect_freeing(&self, name: &[u8], bytes: usize) {
        if let Some(note) = self.state.lock().notes.get_mut(name) {
            note.freeing.set(bytes);
        }
    }

    /// The goal of all keys of an origin that are listed so far.
    pub(crate) fn goal(&self, origin: Origin) -> Place {
        Place { origin, serial: self.state.lock().serial }
    }

    /// Whether it is certain that a key has not been written since `goal` was taken. The caller
    /// holds the key's shard.
    pub(crate) fn is_unwritten_since(&self, goal: Place, name: &[u8]) -> bool {
        self.last_write(name).load(SeqCst) <= goal.serial && !self.is_retired.load(SeqCst)
    }

    /// Number of written keys that wait.
    pub(crate) fn backlog(&self) -> usize {
        self.state.lock().notes.len()
    }

    /// Number of the scan's keys that wait.
    pub(crate) fn found(&self) -> usize {
        let state = self.state.lock();
        state.waiting.len() - state.notes.len()
    }

    /// Whether any key of the scan is not applied yet.
    pub(crate) fn has_found(&self) -> bool {
        !self.state.lock().has_reached(Place { origin: Origin::Scan, serial: u64::MAX })
    }

    /// Whether a change can be applied.
    pub(crate) fn has_ready(&self) -> bool {
        self.state.lock().has_ready()
    }

    /// Whether no further key should be copied before changes are applied.
    pub(crate) fn is_full(&self) -> bool {
        self.state.lock().is_full()
    }

    /// Up to `count` keys for a background thread to copy. Successive calls go round all waiting keys.
    pub(crate) fn next_batch(&self, count: usize) -> Vec<(Place, Arc<[u8]>)> {
        let mut state = self.state.lock();
        let count = if state.is_full() { 0 } else { count.min(state.waiting.len()) };
        let mut batch = Vec::with_capacity(count);
        batch.extend(std::iter::from_fn(|| state.next_waiting()).take(count));
        drop(state);

        // A round of one origin may be shorter than the batch.
        let mut seen = BTreeSet::new();
        batch.retain(|(place, _)| seen.insert(*place));
        batch
    }

    /// The next step towards a goal; `None` once it is reached. Waits while other threads analyse.
    pub(crate) fn next_step(&self, goal: Place) -> Option<Step> {
        let mut state = self.state.lock();
        while !state.has_reached(goal) {
            if let Some((place, name)) = state.first_waiting(goal)
                && !state.is_full()
            {
                return Some(Step::Copy(*place, Arc::clone(name)));
            } else if state.has_ready() {
                return Some(Step::Apply);
            }
            state.sleepers += 1;
            self.analysed.wait(&mut state);
            state.sleepers -= 1;
        }
        None
    }

    /// Records that a waiting key is copied, with so many bytes. Returns `None` if another thread
    /// has copied it. The caller holds the key's shard.
    pub(crate) fn claim(&self, place: Place, key_hash: u64, bytes: usize) -> Option<Claim> {
        let mut state = self.state.lock();
        let name = state.waiting.remove(&place)?;
        let note = (place.origin == Origin::Write).then(|| state.notes.remove(&name));
        let Note { write, freeing } = note.flatten().unwrap_or_default();
        // Free the memory that a burst of writes has left.
        if state.notes.len() < state.notes.capacity() / 8 {
            state.notes.shrink_to(16);
        }
        let number = state.applied + state.copied.len() as u64;
        let follows_another = state.copied_hashes.contains(&key_hash);
        state.copied_hashes.push_back(key_hash);
        state.copied.push_back(Slot { place, name, bytes, freeing, change: None });
        state.copied_bytes += bytes;
        Some(Claim { number, write, follows_another, has_filled_queue: state.is_full() })
    }

    /// Stores the results of analyses.
    pub(crate) fn complete(&self, results: impl IntoIterator<Item = (Claim, Change)>) {
        let mut state = self.state.lock();
        for (claim, change) in results {
            let at = (claim.number - state.applied) as usize;
            state.copied[at].change = Some(change);
        }
        if state.sleepers > 0 {
            self.analysed.notify_all();
        }
    }

    /// Takes the changes that can be applied, each with its key's name and the memory that it will
    /// free. The caller holds the index's write lock until it has applied them.
    pub(crate) fn take_ready(&self) -> Vec<(Arc<[u8]>, Change, Held<holder::Garbage>)> {
        let mut state = self.state.lock();
        let mut ready = Vec::new();
        while let Some(slot) = state.copied.pop_front_if(|slot| slot.change.is_some()) {
            state.applied += 1;
            state.copied_hashes.pop_front();
            state.copied_bytes -= slot.bytes;
            ready.extend(slot.change.map(|change| (slot.name, change, slot.freeing)));
        }
        if state.copied.is_empty() && state.waiting.is_empty() {
            state.copied.shrink_to(4);
        }
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_scan_does_not_keep_the_background_threads_from_written_keys() {
        let queue = Queue::new(Vec::new());
        let mut scanned = 0;
        for _ in 0..100 {
            queue.note_found(b"found");
            queue.note_write(b"written");
            let (place, _) = queue.next_batch(1)[0];
            scanned += u64::from(place.origin == Origin::Scan);
        }
        assert_eq!(scanned, 100 / SCAN_TURN);
    }
}
