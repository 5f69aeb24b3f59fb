//! Reads cold values for a thread that visits keys shard by shard, and must not wait for the disk under a lock.
//!
//! The thread puts a cold key aside, calls [`Reader::read`] when it holds no lock, and visits the key again.

use ochre_cold::{Fetch, ReadError, Stub};

use super::form;
use crate::db::{Db, Stored};
use crate::entry::Entry;
use crate::lock::Shards;

/// The memory from which a read takes no further value, in bytes.
const BYTES_MAX: usize = 1 << 20;

/// The values that were read last, and the stubs that were met since.
#[derive(Debug, Default)]
pub struct Reader {
    fetch: Option<Fetch>,
    wanted: Vec<Stub>,
    wanted_bytes: usize,
}

impl Reader {
    /// Shows `look` the value of an entry; `None` if that needs [`Reader::read`] first.
    pub fn with_stored<R>(
        &mut self,
        db: &Db,
        entry: &Entry<'_>,
        look: impl FnOnce(Stored<'_>) -> R,
    ) -> Option<Result<R, ReadError>> {
        let stub = match db.stored(entry) {
            Ok(stored) => return Some(Ok(look(stored))),
            Err(stub) => stub,
        };
        let read = self.fetch.as_ref().and_then(|fetch| fetch.get(stub));
        if read.is_none() && self.wanted_bytes < BYTES_MAX {
            self.wanted.push(stub);
            self.wanted_bytes += Fetch::bytes_for(&[stub]);
        }
        read.map(|bytes| Ok(form::with_record(stub, &bytes?, look)))
    }

    /// Whether a value is missing.
    pub fn is_due(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Drops the values that it has, and waits for the first of those that were missing.
    pub fn read(&mut self, shards: &Shards) -> Result<(), ReadError> {
        let Self { wanted, .. } = std::mem::take(self);
        if let Some(store) = shards.cold.store().filter(|_| !wanted.is_empty()) {
            self.fetch = Some(store.read(wanted)?);
        }
        Ok(())
    }
}
