//! A temporary keyspace that is loaded in the background and then swapped in.
//!
//! It has the same shards as the live keyspace, so each database can move to the shard with the
//! same number. Only loader threads take its locks. Function libraries are stored as source. Both
//! data sets are in memory at once.

use ochre_keyspace::db::Db;
use ochre_keyspace::lock::ShardId;
use ochre_keyspace::shard::Shard;
use ochre_os::sync::{Mutex, MutexGuard};
use ochre_types::module::ModuleAux;

/// A temporary keyspace for `repl-diskless-load swapdb`.
#[derive(Debug)]
pub(crate) struct TempKeyspace {
    shards: Vec<Mutex<Shard>>,
    functions: Mutex<Vec<Vec<u8>>>,
    /// The modules' data, such as the definitions of indexes.
    pub(crate) definitions: Mutex<Vec<ModuleAux>>,
}

impl TempKeyspace {
    /// Creates `shards` empty shards.
    pub(crate) fn new(shards: usize) -> Self {
        let shards = (0..shards).map(|_| Mutex::default()).collect();
        Self { shards, functions: Mutex::default(), definitions: Mutex::default() }
    }

    /// Locks a shard. Every shard ID of the live keyspace is valid.
    pub(super) fn shard(&self, id: ShardId) -> MutexGuard<'_, Shard> {
        self.shards[usize::from(id)].lock()
    }

    /// Stores the source of a function library.
    pub(super) fn keep_function(&self, source: Vec<u8>) {
        self.functions.lock().push(source);
    }

    /// The databases of each shard, and the libraries.
    pub(crate) fn into_parts(self) -> (Vec<Vec<Db>>, Vec<Vec<u8>>) {
        let shard = |shard: Mutex<Shard>| shard.into_inner();
        let dbs = self.shards.into_iter().map(|one| shard(one).into_dbs()).collect();
        (dbs, self.functions.into_inner())
    }
}
