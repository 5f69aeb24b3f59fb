//! The keys of a database by the labels of their values (`ModuleValue::labels`).
//!
//! The list is part of the database, and changes wherever a large value enters or leaves it. So it
//! is exact after a load, a rename, a flush, a swap and a slot move, without help from a command.

use std::collections::BTreeSet;
use std::sync::Arc;

use ochre_types::module::ModuleValue;
use ochre_types::value::Value;

use super::{Db, Key, Stored};

/// Pairs of a label and a key's name. `None` while there is none.
#[derive(Debug, Default)]
#[expect(clippy::box_collection, reason = "one word in each database of each shard")]
pub(super) struct Labels(Option<Box<BTreeSet<Labelled>>>);

type Labelled = (u64, Arc<[u8]>);

/// The labels of a value.
#[inline]
pub(super) fn of(value: &Value) -> Vec<u64> {
    if let Value::Module(value) = value { value.labels() } else { Vec::new() }
}

impl Labels {
    #[inline]
    pub(super) fn add(&mut self, name: &[u8], labels: Vec<u64>) {
        if !labels.is_empty() {
            let name = Arc::from(name);
            let pairs = labels.into_iter().map(|label| (label, Arc::clone(&name)));
            self.0.get_or_insert_default().extend(pairs);
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, name: &[u8], value: Option<&Value>) {
        let Some(pairs) = &mut self.0 else { return };
        let Some(value @ Value::Module(_)) = value else { return };
        let name = Arc::from(name);
        for label in of(value) {
            pairs.remove(&(label, Arc::clone(&name)));
        }
        if pairs.is_empty() {
            self.0 = None;
        }
    }
}

impl Db {
    /// Whether any value has a label.
    pub fn has_labels(&self) -> bool {
        self.labels.0.is_some()
    }

    /// The names of the keys with this label, in order. Expired keys are among them. O(log n) to start.
    pub fn labelled(&self, label: u64) -> impl Iterator<Item = &[u8]> {
        let from = self.labels.0.iter().flat_map(move |all| all.range((label, Arc::default())..));
        from.take_while(move |(other, _)| *other == label).map(|(_, name)| &**name)
    }

    /// A key's value, if it is of a module type. The key may have expired.
    pub fn module_value(&self, key: Key<'_>) -> Option<&dyn ModuleValue> {
        match self.stored(&self.entry(self.find(key)?)) {
            Ok(Stored::Object(Value::Module(value))) => Some(&**value),
            _ => None,
        }
    }
}
