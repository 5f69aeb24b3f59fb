//! The errors of reading an AOF, from the whole directory down to one command.

use std::io;
use std::path::PathBuf;

use ochre_aof::manifest::{Invalid, ShortBase};
use ochre_base::trace::{self, Trace};
use ochre_engine::request::replay::Refusal;

use crate::persist::load::{Interrupted, RdbError, TooLarge};
use crate::process::reason;

/// Advice for a file of which no part can be used.
const NO_REPAIR: &str = "If the file is damaged or gone, take the data from a replica or a backup.";

/// The reason that an AOF was not loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AofError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error("{0} {NO_REPAIR}")]
    ShortBase(ShortBase),
    #[error("{path} {error}")]
    File { path: PathBuf, error: Box<FileError> },
}

/// The reason that a manifest cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ManifestError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error("Found an invalid AOF manifest file: {0}")]
    Invalid(#[from] Invalid),
}

/// The reason that one file of an AOF was not loaded. The text follows the file's path.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error("{}. {NO_REPAIR}", reason(.0))]
    Open(io::Error),
    #[error("{0}. {NO_REPAIR}")]
    Snapshot(#[from] RdbError),
    #[error("at offset 0: it is no snapshot. {NO_REPAIR}")]
    NoSnapshot,
    #[error("is damaged at offset {offset}. {NO_REPAIR}")]
    DamagedBase { offset: u64 },
    #[error(
        "Bad file format reading the append only file at offset {offset}: {why}. Nothing was \
         changed. Take the data from a replica or a backup if you can. To go on with only the \
         writes before the damage, start once with --recover-until offset:{name}:{offset}, or use \
         ochre-check-aof --fix <manifest>. Both keep a copy of what they drop. If Redis or Valkey has \
         appended to a torn checksum line, --fix keeps all writes."
    )]
    Damaged { name: String, offset: u64, why: String },
    #[error(
        "Unexpected end of file reading the append only file. You can: 1) Make a backup of your \
         AOF file, then use ochre-check-aof --fix <filename>. 2) Alternatively you can set the \
         'aof-load-truncated' configuration option to yes and restart the server."
    )]
    Torn,
    #[error(
        "has a torn tail of {bytes} bytes, which cannot be moved to another file: {}. Make room \
         for those bytes or repair the disk, and start again.",
        reason(.error)
    )]
    TailNotKept { bytes: u64, error: io::Error },
    #[error("has changed at offset {offset} while it was being loaded")]
    Changed { offset: u64 },
    #[error(transparent)]
    Replay(#[from] ReplayError),
}

/// The reason that the commands of a file were not all run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error(
        "Bad file format reading the append only file at offset {offset}: {why}. Make a backup \
         of your AOF file, then use ochre-check-aof --fix <filename>"
    )]
    Syntax { offset: u64, why: &'static str },
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The engine has refused a command.
    #[error("{}", explain(.refusal, *.offset))]
    Refused { refusal: Refusal, offset: u64 },
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
}

/// The operator's error message for a command that fails startup.
fn explain(refusal: &Refusal, offset: u64) -> String {
    let reply = &refusal.reason;
    // Tools look for the words that Redis logs.
    let reason = match refusal.unknown_command() {
        Some(name) => format!("Unknown command '{name}' reading the append only file ({reply})"),
        None => reply.clone(),
    };
    let hint = if refusal.lacks_database() {
        trace::emit(|| Trace::AofNeedsDatabase);
        ". Set 'databases' to at least what it was when the file was written"
    } else {
        ". To skip each such command with its transaction, start once with --skip-unloadable"
    };
    format!(
        "cannot be loaded: the command at offset {offset} is refused: {reason}{hint}. Nothing in \
         the file was changed"
    )
}
