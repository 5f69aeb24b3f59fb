//! Persistence: saving data and loading it at startup.
//!
//! - [`aof`]: the append-only file;
//! - [`capture`]: encoding captured entries as RDB records;
//! - [`copies`]: the queues of captured entries;
//! - [`encoders`]: the further threads of a snapshot;
//! - [`save`]: writing the RDB file atomically;
//! - [`sync`]: a snapshot for a replica;
//! - [`load`]: RDB loading;
//! - [`ignored`]: the data files that a start does not load;
//! - [`keep`]: copies of all that a start cuts off or deletes;
//! - [`safety_copies`]: listing and erasing all copies;
//! - [`foreign_keys`]: loaded keys that belong to other nodes of a cluster;
//! - [`modes`]: the permissions of data files;
//! - [`leftovers`]: the temporary files of killed servers;
//! - [`backup`]: scheduled backups;
//! - [`received`]: files that another server sends;
//! - [`spool`]: the stream that comes beside a snapshot, in a file;
//! - [`resume`]: the replication history of the loaded data;
//! - [`restore`]: fetching a backup when the server starts without data.

pub(crate) mod aof;
pub(crate) mod backup;
mod capture;
pub(crate) mod cold;
mod copies;
mod encoders;
pub(crate) mod foreign_keys;
pub(crate) mod home;
pub(crate) mod identity;
pub(crate) mod ignored;
pub(crate) mod keep;
pub(crate) mod leftovers;
pub(crate) mod load;
pub(crate) mod member;
pub(crate) mod modes;
pub(crate) mod received;
pub(crate) mod restore;
pub(crate) mod resume;
pub(crate) mod safety_copies;
pub(crate) mod save;
mod share;
pub(crate) mod spool;
pub(crate) mod sync;

use ochre_base::backlen::Backlen;
use ochre_base::compat::{Compat, Predecessor, Readers};
use ochre_config::Settings;
use ochre_engine::state::transfer::ReplicaVersion;
use ochre_rdb::{Content, Dialect};

/// The purpose of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reader {
    /// A standalone RDB file, for any future reader.
    File,
    /// The base file of this server's AOF.
    AofBase,
    /// A full synchronization of a connected replica.
    Replica(ReplicaVersion),
}

/// The output format of a snapshot.
#[derive(Debug, Clone, Copy)]
struct Form {
    /// The server version whose format is written.
    server: Compat,
    /// The server version that the aux field of the file states.
    version: &'static str,
    /// The data has come from no other server, and no setting names one.
    is_native: bool,
    dialect: Dialect,
    /// The explicitly requested format, if any. Values that its readers cannot load are rejected.
    strict: Option<&'static str>,
}

impl Form {
    /// Chooses a snapshot's format: see [`Dialect::choose`]. `save-format` applies to files only.
    fn of(settings: &Settings, predecessor: Predecessor, reader: Reader, content: Content) -> Self {
        let asked = if matches!(reader, Reader::Replica(_)) { None } else { settings.save_format };
        let readers = Readers::new(settings.save_format, settings.compat, predecessor);
        let dialect = match reader {
            Reader::File | Reader::AofBase => Dialect::choose(readers, content),
            Reader::Replica(_) if content.needs_redis_8_12() => Dialect::REDIS_8_12,
            Reader::Replica(version) if version.reads_valkey() && content.has_field_expiry => {
                Dialect::VALKEY_9
            }
            // All replicas that read Valkey 9's format read this one, which stores more about
            // stream consumers.
            Reader::Replica(version) if version.reads_valkey() => Dialect::REDIS_7_2,
            Reader::Replica(_) if content.has_field_expiry => Dialect::REDIS_8,
            // A replica of Redis does not tell its version.
            Reader::Replica(_) => Dialect::choose(Readers { named: None, ..readers }, content),
        };

        let backlen = match reader {
            Reader::Replica(ReplicaVersion::Valkey91) => Some(Backlen::Short),
            Reader::Replica(ReplicaVersion::Valkey8 | ReplicaVersion::Valkey90) => {
                Some(Backlen::Wide)
            }
            // Redis 8.8 with `repl-rdb-channel no` looks like an older one.
            Reader::Replica(ReplicaVersion::OlderRedis) if predecessor != Predecessor::Redis88 => {
                Some(Backlen::Wide)
            }
            _ => readers.backlen,
        };

        let server = if asked == readers.named { readers.server() } else { settings.compat };
        let dialect =
            dialect.read_by(Readers { backlen, ..readers }).compress(settings.rdb_compression);

        let strict = asked.map(|server| match server {
            Compat::Redis70 => "redis-7.0",
            Compat::Redis72 => "redis-7.2",
            Compat::Redis8 => "redis-8",
            Compat::Valkey9 => "valkey-9",
        });
        let is_native = readers.backlen.is_none() && server == Compat::Redis8;
        Self { server, version: readers.version_of(server), is_native, dialect, strict }
    }
}
