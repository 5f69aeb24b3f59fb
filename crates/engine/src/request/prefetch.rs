//! Prefetches the memory that commands will touch, before they take their locks.
//!
//! A lookup has two or three cache misses. Prefetching overlaps the misses of several keys and
//! shortens lock hold times. It locks each key's shard briefly and skips contended ones. The first
//! pass fetches the buckets, and the second the entries that they point to.

use ochre_command::Key;
use ochre_keyspace::db::Db;
use ochre_keyspace::lock::Shards;
use ochre_keyspace::shard::DbIndex;
use ochre_resp::request::{ArgRange, short_command};
use ochre_types::table::{Lines, Stage};
use smallvec::SmallVec;

use crate::engine::Engine;
use crate::state::registry::Row;

/// The elements to prefetch for one batch.
pub(crate) type Elements<'a> = SmallVec<Element<'a>, 16>;

/// An element of a large collection that a command will look up, with the collection's key.
pub(crate) type Element<'a> = (Key<'a>, &'a [u8]);

/// The element that a command looks up first, if its spec gives the position.
#[inline]
pub(crate) fn element<'a>(row: &Row, args: &[&'a [u8]], key: Key<'a>) -> Option<Element<'a>> {
    let at = usize::from(row.spec.element);
    args.get(at).filter(|_| at > 0).map(|element| (key, *element))
}

/// The key hash of the small command at the start of `bytes`. `buffer` is scratch space for its
/// arguments.
pub fn first_key(engine: &Engine, bytes: &[u8], buffer: &mut Vec<ArgRange>) -> Option<u64> {
    buffer.clear();
    short_command(bytes, 0, buffer)?;
    let [name, key, ..] = buffer[..] else { return None };
    let row = engine.registry.find(name.of(bytes))?;
    row.one_key.then(|| Key::new(key.of(bytes)).hash)
}

/// Prefetches the buckets and entries for these key hashes.
pub fn fetch_keys(shards: &Shards, db: DbIndex, hashes: impl Iterator<Item = u64> + Clone) {
    shards.fetch_locks(hashes.clone().map(|hash| shards.of(hash)));
    let mut lines = Lines::default();
    let mut each = |note: fn(&Db, u64, &mut Lines)| {
        for hash in hashes.clone() {
            shards.try_read_one(shards.of(hash), |shard| note(shard.db(db), hash, &mut lines));
        }
        lines.fetch();
    };
    each(Db::note_bucket);
    each(Db::note_entries);
    // Values of about 1 KB gain a tenth from a third pass. The first key's shard stands for all.
    let are_long = hashes.clone().next().and_then(|hash| {
        shards.try_read_one(shards.of(hash), |shard| shard.db(db).has_long_entries())
    });
    if are_long == Some(true) {
        each(|db, hash, _| db.prefetch_rest(hash));
    }
}

/// Prefetches elements of large collections.
pub(crate) fn fetch_elements(shards: &Shards, db: DbIndex, mut elements: Elements<'_>) {
    let mut lines = Lines::default();
    for stage in [Stage::Buckets, Stage::Blocks] {
        // Small collections have nothing to fetch, and skip the second pass.
        elements.retain(|(key, element)| {
            let large = shards.try_read_one(shards.of(key.hash), |shard| {
                shard.db(db).note_element(*key, element, stage, &mut lines)
            });
            large.unwrap_or(false)
        });
        lines.fetch();
    }
}
