//! The state that one script leaves for the next: the sequence of `math.random`, and the settings of
//! `cjson`. It belongs to the server and not to an interpreter, so that **a script's result does not
//! depend on its thread**.
//!
//! All scripts draw from one sequence, so a server gives out the numbers that Redis would, each once.
//!
//! A script's seed and its changes of settings are private until it ends, because another script may
//! run at the same time. They are then published, unless the script is about to run again.
//!
//! Source: redis-server 8.8. There, scripts and functions share the sequence, and nothing but a seed
//! resets it. Each of the two has its own settings, which its FLUSH resets.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_base::padded::CachePadded;
use ochre_os::sync::Mutex;

use crate::lib_cjson::Settings;
use crate::random::{Random, SharedRandom};
use crate::vm::Entry;

/// The settings of `cjson`, indexed by [`Entry`].
type Json = [Settings; 2];

/// The state that all interpreters of a server share.
#[derive(Debug, Default)]
pub struct State {
    random: CachePadded<SharedRandom>,
    /// This mutex is a leaf.
    json: Mutex<Json>,
    /// Counts the changes of `json`, so that an ordinary run needs no lock.
    json_version: AtomicU64,
}

impl State {
    /// Restores the default settings of `cjson`, for scripts or for functions.
    pub fn reset_json(&self, entry: Entry) {
        self.change_json(entry, |settings| *settings = Settings::default());
    }

    fn change_json(&self, entry: Entry, change: impl FnOnce(&mut Settings)) {
        let mut json = self.json.lock();
        change(&mut json[entry as usize]);
        self.json_version.fetch_add(1, Ordering::Release);
    }
}

/// One interpreter's view of the [`State`], with the private changes of its running script.
pub(crate) struct View {
    state: Arc<State>,
    /// The generator of a script that has called `math.randomseed`.
    seeded: Option<Random>,
    /// The settings that the `cjson` table reads and changes.
    pub(crate) json: Rc<RefCell<Settings>>,
    /// A copy of the published settings at `json_version`.
    published_json: Json,
    json_version: u64,
}

impl View {
    pub(crate) fn new(state: Arc<State>) -> Self {
        let published_json = Json::default();
        Self { state, seeded: None, json: Rc::default(), published_json, json_version: 0 }
    }

    /// Gives a new run the published state.
    pub(crate) fn begin(&mut self, entry: Entry) {
        let version = self.state.json_version.load(Ordering::Acquire);
        if version != self.json_version {
            self.json_version = version;
            self.published_json = *self.state.json.lock();
        }

        self.json.replace(self.published_json[entry as usize]);
        self.seeded = None;
    }

    /// Publishes the changes of the run that has ended.
    pub(crate) fn publish(&mut self, entry: Entry) {
        if let Some(seeded) = self.seeded.take() {
            self.state.random.set(seeded);
        }

        let before = &self.published_json[entry as usize];
        let after = self.json.borrow();
        if *after != *before {
            self.state.change_json(entry, |settings| settings.merge(before, &after));
        }
    }

    /// Implements `math.randomseed`.
    pub(crate) fn seed(&mut self, seed: i32) {
        self.seeded = Some(Random::new(seed));
    }

    /// Returns the next random number in `[0, 1)`.
    pub(crate) fn draw(&mut self) -> f64 {
        match &mut self.seeded {
            Some(seeded) => seeded.next(),
            None => self.state.random.next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The views of two scripts that run at the same time.
    fn running() -> [View; 2] {
        let state = Arc::default();
        [(); 2].map(|()| {
            let mut view = View::new(Arc::clone(&state));
            view.begin(Entry::Script);
            view
        })
    }

    #[test]
    fn a_seed_is_private_until_its_script_ends() {
        let [mut seeding, mut other] = running();
        let mut seeded = Random::new(5);
        let mut unseeded = Random::unseeded();

        seeding.seed(5);
        for _ in 0..3 {
            assert_eq!([seeding.draw(), other.draw()], [seeded.next(), unseeded.next()]);
        }

        seeding.publish(Entry::Script);
        assert_eq!(other.draw(), seeded.next());
    }

    #[test]
    fn a_run_that_begins_again_has_lost_its_seed() {
        let [mut view, _] = running();
        view.seed(5);

        view.begin(Entry::Script);
        assert_eq!(view.draw(), Random::unseeded().next());
    }
}
