//! The registration of a family that is a crate of its own, such as JSON or search.
//!
//! A family states its value types and its commands in a [`Module`]. The crate `ochre-modules` lists
//! all of them. No other code names a family.
//!
//! A family whose state is not in keys also has a [`Service`].

use std::any::Any;

use ochre_base::clock::SteadyTime;
use ochre_keyspace::db::{Key, NewValue, Stored};
use ochre_keyspace::lock::Shards;
use ochre_types::module::{ModuleAux, ModuleType, ModuleValue};
use ochre_types::table::EntryRef;
use ochre_types::value::Value;

use crate::data::Data;
use crate::outcome::{Result, WRONG_TYPE};
use crate::server::Server;
use crate::spec::CommandSpec;

/// A built-in module: a group of commands with their value types.
#[derive(Debug)]
pub struct Module {
    /// The name and version in MODULE LIST; `None` if Redis does not implement these commands as a
    /// module.
    pub listed: Option<(&'static str, i64)>,
    /// The module's value types.
    pub types: &'static [&'static ModuleType],
    /// The module's command tables.
    pub commands: &'static [&'static [CommandSpec]],
    /// Called after RENAME has moved a value of one of the module's types.
    pub renamed: Option<Renamed>,
    /// Creates the module's state for one server.
    pub service: Option<NewService>,
}

/// Creates a module's state for the server with these shards.
pub type NewService = fn(&Shards) -> Box<dyn Service>;

/// A callback of RENAME, with the old and the new key. The other keys that the value refers to are
/// locked too.
pub type Renamed = fn(&mut Data<'_>, Key<'_>, Key<'_>);

impl Module {
    /// An empty module, as a base for defining others.
    pub const EMPTY: Self =
        Self { listed: None, types: &[], commands: &[], renamed: None, service: None };
}

/// The outcome of [`Service::work`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// There is no work until a command changes the definitions.
    Off,
    /// There is no work now. Writes may bring some.
    Idle,
    /// Some work was done, and more may be left.
    Done,
}

/// A module's state outside the keyspace: definitions, such as of indexes, and data derived from
/// the keys.
///
/// Commands change the definitions under all locks and log the change, so a snapshot's cut sees
/// them as it sees keys.
pub trait Service: Any + Send + Sync {
    /// The name and content of the aux field that holds the definitions; `None` if there are none.
    /// The name begins with [`AUX_PREFIX`].
    fn save(&self) -> Option<(&'static str, Vec<u8>)>;

    /// Loads the service's definitions from a file, after the file's keys. An aux field arrives as
    /// one string. Returns false if the definitions belong to another module.
    fn load(&self, aux: &ModuleAux) -> bool;

    /// Describes each definition in a file that [`Service::load`] would have to leave out.
    fn unloadable(&self, aux: &ModuleAux) -> Vec<String>;

    /// Calls `each` with the commands that bring back those definitions of an aux field that the
    /// server lacks now. `name` and `saved` are a result of [`Service::save`].
    fn restoring_commands(&self, name: &[u8], saved: &[u8], each: &mut dyn FnMut(&[&[u8]]));

    /// Forgets the definitions.
    fn clear(&self);

    /// The command that repeats [`Service::clear`] from a cluster node's log; `None` if nothing is defined.
    fn clearing_command(&self) -> Option<Vec<Vec<u8>>>;

    /// Follows a flush of database 0. Only definitions that a whole cluster shares stay.
    fn flush(&self, server: &dyn Server);

    /// The name of a command that each node of a cluster should coordinate once a second, if any.
    fn periodic_command(&self) -> Option<&'static str>;

    /// Derives all data anew, because the keys of database 0 were replaced.
    fn rebuild(&self);

    /// Whether the service needs calls to [`Service::work`].
    fn is_on(&self) -> bool;

    /// Does about a millisecond of work. Background threads call it, without any lock. It
    /// waits for no command.
    fn work(&self, shards: &Shards, server: &dyn Server) -> Work;

    /// Whether a definition has expired by this time of the steady clock. None does on a replica.
    fn has_expired(&self, steady_ms: SteadyTime, is_primary: bool) -> bool;

    /// Deletes expired definitions, such as temporary indexes, and replicates their deletion. The
    /// caller holds all shards.
    fn expire(&self, data: &mut Data<'_>);

    /// Calls `each` with the commands that recreate the service's definitions. These commands leave
    /// existing definitions unchanged. The caller holds all shard locks.
    fn as_commands(&self, each: &mut dyn FnMut(&[&[u8]]));

    /// Whether background work, such as indexing, lags so far that writers should wait.
    fn is_behind(&self) -> bool;

    /// Whether a write to this key would add to the work that lags.
    fn is_behind_for(&self, name: &[u8]) -> bool;

    /// Stops counting the memory that will be freed because this key of database 0 was evicted. The
    /// caller holds the key's shard.
    fn expect_removal(&self, name: &[u8]);

    /// Whether a command with the flag `QUERY` can run without a long wait for other threads.
    fn is_ready(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool;

    /// Whether derived data may still be incomplete, as after FT.CREATE. Takes no lock.
    fn is_building(&self) -> bool;

    /// Like [`Service::is_ready`], for the queries that a script with this source and these
    /// arguments appears to run.
    fn is_ready_for_script(&self, source: &[u8], args: &[&[u8]]) -> bool;

    /// The service's figures for INFO, by name. Waits for no command.
    fn info_fields(&self) -> Vec<(&'static str, u64)>;
}

/// The start of the names of the aux fields that services save.
pub const AUX_PREFIX: &str = "ochre-module-";

/// The keys that a command's caller may read.
pub trait Rights {
    /// Whether the caller may read this key.
    fn reads(&self, name: &[u8]) -> bool;

    /// Whether the caller may read every key that begins with `prefix`.
    fn reads_prefix(&self, prefix: &[u8]) -> bool;

    /// Whether the caller may delete every key that begins with `prefix`.
    fn writes_prefix(&self, prefix: &[u8]) -> bool;

    /// Whether the caller may run UNLINK on this key of a database. Without a name: on any key at all.
    fn unlinks(&self, db: u32, name: Option<&[u8]>) -> bool;
}

/// Views a stored value as a `T`, or fails with WRONGTYPE.
pub fn value_as<T: ModuleValue>(stored: Stored<'_>) -> Result<&T> {
    match stored {
        Stored::Object(Value::Module(value)) => value.get().ok_or(WRONG_TYPE),
        _ => Err(WRONG_TYPE),
    }
}

/// Typed access to values of module types. Each function fails with WRONGTYPE for another type.
impl<'a> Data<'a> {
    /// Reads a value, like [`Data::stored`].
    pub fn module<T: ModuleValue>(&mut self, key: Key<'_>) -> Result<Option<&T>> {
        self.lookup_read(key).map(|entry_ref| self.module_at(key, entry_ref)).transpose()
    }

    /// Reads a value without counting an access, like [`Data::peek`].
    pub fn peek_module<T: ModuleValue>(&mut self, key: Key<'_>) -> Result<Option<&T>> {
        self.find(key).map(|entry_ref| self.module_at(key, entry_ref)).transpose()
    }

    /// A key that the command does not name may be cold. It is then not the time series that is expected there.
    fn module_at<T: ModuleValue>(&self, key: Key<'_>, entry_ref: EntryRef) -> Result<&T> {
        let db = self.db_of(key);
        db.stored(&db.entry(entry_ref)).map_or(Err(WRONG_TYPE), value_as)
    }

    /// Edits a value; `None` if the key is absent. The caller must call [`Data::changed`].
    pub fn edit_module<T: ModuleValue, R>(
        &mut self,
        key: Key<'_>,
        change: impl FnOnce(&mut T) -> Result<R>,
    ) -> Result<Option<R>> {
        let edited = self.edit(key, None, |value, _, _| match value {
            Value::Module(value) => change(value.get_mut().ok_or(WRONG_TYPE)?),
            _ => Err(WRONG_TYPE),
        })?;
        Ok(edited.map(|(result, _)| result))
    }

    /// Stores a value in place of any other, and keeps the TTL. The caller must call [`Data::changed`].
    pub fn put_module(&mut self, key: Key<'_>, value: impl ModuleValue) {
        let entry_ref = self.find(key);
        let expiry = entry_ref.and_then(|entry_ref| self.expiry_at(key, entry_ref));
        self.put(key, entry_ref, NewValue::Whole(Value::Module(Box::new(value))), expiry);
    }

    /// The server's service of type `S`.
    pub fn service<S: Service>(&self) -> Option<&'a S> {
        let mut all = self.env.server.services().iter();
        all.find_map(|service| (&**service as &dyn Any).downcast_ref())
    }
}
