//! Random keys, each with the same chance, however hash tags spread them over shards and databases.
//!
//! A sampler draws a shard by its number of keys ([`Weights`]), and then a key under that shard's lock.
//! The weights are the sampler's own copy, so writers update no shared counter.

use ochre_base::rng::Rng;

use crate::db::Db;
use crate::entry::Entry;
use crate::lock::ShardId;
use crate::shard::{DbIndex, Shard};

/// If fewer than one key in so many has a TTL, a scan of one segment is cheaper than random tries.
const SPARSE: usize = 256;

/// The keys that a sample is taken from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Population {
    All,
    /// The keys with a TTL.
    Volatile,
}

impl Population {
    fn in_db(self, db: &Db) -> usize {
        if self == Self::All { db.len() } else { db.expires() }
    }

    /// The number of such keys in all databases of a shard.
    pub(crate) fn in_shard(self, shard: &Shard) -> usize {
        shard.dbs().map(|(_, db)| self.in_db(db)).sum()
    }

    /// A random key of a shard, with its database.
    pub(crate) fn draw<'s>(self, shard: &'s Shard, rng: &mut Rng) -> Option<(DbIndex, Entry<'s>)> {
        let mut rank = rng.below(self.in_shard(shard) as u64) as usize;
        for (index, db) in shard.dbs() {
            match rank.checked_sub(self.in_db(db)) {
                Some(rest) => rank = rest,
                None => return Some((index, self.draw_in(db, rank, rng)?)),
            }
        }
        None
    }

    fn draw_in<'d>(self, db: &'d Db, rank: usize, rng: &mut Rng) -> Option<Entry<'d>> {
        let qualifies = |entry: &Entry<'_>| self == Self::All || entry.expiry.is_some();

        if self.in_db(db) * SPARSE >= db.len() {
            let tries = (0..SPARSE).map_while(|_| db.table().sample(|| rng.next_u64()));
            if let Some(entry) = tries.map(|value| db.entry_of(value)).find(qualifies) {
                return Some(entry);
            }
        }

        let (segment, rank) = db.table().locate_deadline(rank)?;
        let entries = db.table().segment_values(segment).map(|value| db.entry_of(value));
        entries.filter(qualifies).nth(rank)
    }
}

/// The number of keys in each shard, as running sums.
#[derive(Debug, Default)]
pub(crate) struct Weights(Vec<usize>);

impl Weights {
    /// Takes the shards' numbers of keys, in the order of their IDs.
    pub(crate) fn new(counts: impl Iterator<Item = usize>) -> Self {
        let mut sums = Vec::from_iter(counts);
        for at in 1..sums.len() {
            sums[at] += sums[at - 1];
        }
        Self(sums)
    }

    pub(crate) fn total(&self) -> usize {
        self.0.last().copied().unwrap_or(0)
    }

    /// The weight of a shard; 0 if none has been counted.
    pub(crate) fn of(&self, id: ShardId) -> usize {
        match self.0.get(..=usize::from(id)) {
            Some([.., before, sum]) => sum - before,
            Some([sum]) => *sum,
            _ => 0,
        }
    }

    /// A random shard; `None` if there is no key.
    pub(crate) fn draw(&self, rng: &mut Rng) -> Option<ShardId> {
        let rank = rng.below(self.total() as u64) as usize;
        (self.total() > 0).then(|| self.0.partition_point(|sum| *sum <= rank) as ShardId)
    }
}
