//! The errors of loading an RDB.

use std::io;

use ochre_command::ReplyError;
use ochre_keyspace::shard::DbIndex;
use ochre_rdb::LoadError;

use super::destination::TooLarge;
use super::foreign::ForeignKeys;
use super::pace::Interrupted;
use crate::process::reason;

/// The reason that an RDB was not loaded into the keyspace.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RdbError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Format(LoadError),
    /// The reader cannot find the end of a record. `key` is already fit for the log.
    #[error("at offset {offset}, doing {stage}{}: {error}", of_key(.key.as_deref()))]
    Structure { offset: u64, stage: &'static str, key: Option<String>, error: LoadError },
    #[error("at offset {offset}: {error}")]
    Key { offset: u64, error: LoadError },
    #[error("at offset {offset}, reading key '{key}' of type {kind}: {error}")]
    Value { offset: u64, key: String, kind: u8, error: LoadError },
    #[error("the file uses database {0}, which is out of range: increase `databases`")]
    DatabaseOutOfRange(u64),
    #[error("RDB has duplicated key '{key}' in DB {db}")]
    DuplicateKey { key: String, db: DbIndex },
    #[error(
        "keys have unknown types: {0}. `loglevel verbose` names all of them. \
         `unknown-module-data skip` loads the other keys"
    )]
    UnknownTypes(ForeignKeys),
    #[error("definitions cannot be loaded: {0}. `unknown-module-data skip` loads all else")]
    Definitions(String),
    #[error("the membership has an unknown format, perhaps that of a newer version")]
    Membership,
    /// FUNCTION LOAD has refused a library of the file.
    #[error("{0}")]
    Library(ReplyError),
    #[error("it {0}")]
    TooLarge(#[from] TooLarge),
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
}

fn of_key(key: Option<&str>) -> String {
    key.map(|key| format!(" of key '{key}'")).unwrap_or_default()
}
