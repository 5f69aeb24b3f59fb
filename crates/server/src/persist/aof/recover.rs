//! Point-in-time recovery: replays the AOF up to a time, an offset or a command, and makes the
//! result the data set.
//!
//! **Recovery loses no data.** The old files and their manifest are first hard-linked into a
//! separate directory; load that directory to undo the recovery. The recovered state is then
//! written and fsynced as a new base file, and a new manifest atomically replaces the old one. Only
//! then are the old files unlinked. A crash leaves either manifest with all of its files, and at
//! worst an unlisted file.
//!
//! **The stop position** comes from a first pass that executes nothing ([`super::candidates`]). A
//! position inside a transaction moves to its start. Recovery is refused if it would exclude
//! nothing, or if the time precedes the base file. Because recovery writes a new base, restarting
//! with the same time or offset fails instead of discarding newer writes.
//!
//! Source: R4.6; the form of times in the files is that of Redis 7 (`aof-timestamp-enabled`).

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use ochre_aof::manifest::Manifest;
use ochre_config::Settings;
use ochre_engine::engine::Engine;

use super::candidates::{self, Scan};
use super::directory::{Directory, read_manifest};
use super::error::{AofError, ManifestError};
use super::load::read_all;
use super::recovery_files;

/// The reason that a point-in-time recovery is not possible.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error(
        "Invalid --recover-until '{0}': expected time:<unix seconds or 2026-11-22T16:00:00Z>, \
         offset:<file>:<bytes> or before:<COMMAND [argument ...]>"
    )]
    InvalidTarget(String),
    #[error("Cannot recover from {dir}: it has no AOF manifest")]
    NoManifest { dir: PathBuf },
    #[error("Cannot recover from {dir}: {error}")]
    Copy { dir: PathBuf, error: AofError },
    #[error("{path}: {error}")]
    Manifest { path: String, error: ManifestError },
    #[error(transparent)]
    Scan(#[from] candidates::ScanError),
    #[error(
        "Cannot recover: the base was written at {} ({written_s}), after that time; recover from \
         an older copy of the AOF",
        date(*.written_s)
    )]
    BeforeBase { written_s: i64 },
    #[error(
        "Cannot recover: the AOF has no timestamps (aof-timestamp-enabled was off); use an \
         offset or a command, see --recover-list"
    )]
    NoTimestamps,
    #[error("Cannot recover: nothing was written after that time")]
    NothingLater,
    #[error("Cannot recover: '{file}' is not in the AOF manifest, or ends before that offset")]
    NoSuchOffset { file: String },
    #[error("Cannot recover: there is no such command in the files")]
    NoSuchCommand,
}

/// The recovery target given by `--recover-until`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Until {
    /// `time:` keeps writes up to this Unix second.
    Time(i64),
    /// `offset:` keeps the records that end at or before an offset in a file.
    Offset {
        /// The file's name.
        file: String,
        /// Byte offset in the file.
        offset: u64,
    },
    /// `before:` keeps everything before the last command that starts with these arguments.
    Before(Vec<Vec<u8>>),
}

/// The options for recovery on the command line. They apply to one start only.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// `--recover-until`.
    pub(crate) until: Option<Until>,
    /// `--recover-from`: an AOF directory that is only read.
    pub(crate) from: Option<PathBuf>,
    /// `--skip-unloadable`.
    pub(crate) skips_unloadable: bool,
}

/// Loads the AOF in `dir` without changing it. Stops at `until`, or else before the deletion for
/// which the files were retained, or else at the end.
pub(crate) fn load_copy(
    engine: &'static Engine,
    dir: &Path,
    until: Option<&Until>,
) -> Result<(), RecoverError> {
    let failed = |error| RecoverError::Copy { dir: dir.to_owned(), error };
    let io_failed = |error| failed(AofError::Io(error));
    let names = ochre_disk::list(dir).map_err(io_failed)?;
    let mut paths = names.iter().map(|name| dir.join(name));
    let Some(path) = paths.find(|path| path.extension() == Some("manifest".as_ref())) else {
        return Err(RecoverError::NoManifest { dir: dir.to_owned() });
    };
    let manifest = read_manifest(&path).map_err(|error| failed(error.into()))?;

    // If the directory is a hold, its first mark is the start of the deletion.
    let first_mark = recovery_files::read_marks(dir).map_err(io_failed)?.into_iter().next();
    let deletion = first_mark.map(|(file, record)| Until::Offset { file, offset: record.start });
    let point = match until.or(deletion.as_ref()) {
        Some(until) => Some(until.find(dir, &manifest)?),
        None => None,
    };
    let settings = &engine.settings();
    read_all(engine, dir, &manifest, settings, &|| engine.host.now(), point.as_ref())
        .map_err(failed)?;
    Ok(())
}

/// A record boundary in the AOF at which a recovery can stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecoveryPoint {
    /// Index of the file in manifest order.
    pub(crate) file: usize,
    /// The file's name.
    pub(crate) name: String,
    /// Byte offset in the file.
    pub(crate) offset: u64,
}

impl RecoveryPoint {
    /// Formats the position as `offset:` expects it.
    pub(crate) fn shown(&self) -> String {
        format!("{}:{}", self.name, self.offset)
    }
}

/// Formats a Unix time in seconds as a date.
pub(crate) fn date(unix_s: i64) -> String {
    Timestamp::from_second(unix_s).map_or_else(|_| unix_s.to_string(), |date| date.to_string())
}

impl Until {
    /// Parses the argument of `--recover-until`.
    pub(crate) fn parse(text: &str) -> Result<Self, RecoverError> {
        let wrong = || RecoverError::InvalidTarget(text.to_owned());
        let (kind, rest) = text.split_once(':').ok_or_else(wrong)?;
        match kind {
            "time" => {
                let seconds = rest.parse().ok();
                let seconds = seconds.or_else(|| Some(rest.parse::<Timestamp>().ok()?.as_second()));
                seconds.map(Self::Time).ok_or_else(wrong)
            }
            "offset" => {
                let (file, offset) = rest.rsplit_once(':').ok_or_else(wrong)?;
                let offset = offset.parse().map_err(|_| wrong())?;
                Ok(Self::Offset { file: file.to_owned(), offset })
            }
            "before" => {
                let words: Vec<Vec<u8>> =
                    rest.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
                if words.is_empty() { Err(wrong()) } else { Ok(Self::Before(words)) }
            }
            _ => Err(wrong()),
        }
    }

    /// Scans the AOF for the target's position.
    pub(super) fn find(
        &self,
        dir: &Path,
        manifest: &Manifest,
    ) -> Result<RecoveryPoint, RecoverError> {
        let scan = candidates::scan(dir, manifest, Some(self))?;
        self.choose(&scan)
    }

    /// Validates and returns the position that a scan found.
    pub(crate) fn choose(&self, scan: &Scan) -> Result<RecoveryPoint, RecoverError> {
        if let Self::Time(unix_s) = self {
            if let Some(written_s) = scan.base_written_s
                && written_s > *unix_s
            {
                return Err(RecoverError::BeforeBase { written_s });
            }
            if scan.last_time_s.is_none() {
                return Err(RecoverError::NoTimestamps);
            }
        }
        if let Some(place) = &scan.place {
            return Ok(place.clone());
        }
        Err(match self {
            Self::Time(_) => RecoverError::NothingLater,
            Self::Offset { file, .. } => RecoverError::NoSuchOffset { file: file.clone() },
            Self::Before(_) => RecoverError::NoSuchCommand,
        })
    }
}

/// Lists the recovery points of the AOF in the working directory. Read-only.
pub(crate) fn list(settings: &Settings, until: Option<&Until>) -> Result<String, RecoverError> {
    let path = Directory::of(settings).manifest_path();
    let manifest = read_manifest(&path).map_err(|error| RecoverError::Manifest {
        path: settings.shown(&path).to_string(),
        error,
    })?;
    let scan = candidates::scan(&settings.append_dir, &manifest, until)?;

    let mut text = String::new();
    if let Some(written_s) = scan.base_written_s {
        text.push_str(&format!("base written at {} ({written_s})\n", date(written_s)));
    }
    for candidate in &scan.candidates {
        text.push_str(&candidate.line());
        text.push('\n');
    }
    text.push_str(&format!(
        "{} commands, {} large deletions\n",
        scan.commands,
        scan.candidates.len()
    ));

    if let Some(until) = until {
        let place = until.choose(&scan)?;
        text.push_str(&format!(
            "recovery would stop before offset:{}: {} commands kept, {} discarded\n",
            place.shown(),
            scan.commands_before,
            scan.commands - scan.commands_before
        ));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_targets_are_parsed_or_refused() {
        assert_eq!(Until::parse("time:1700000000").unwrap(), Until::Time(1_700_000_000));
        assert_eq!(Until::parse("time:2023-11-14T22:13:20Z").unwrap(), Until::Time(1_700_000_000));
        let offset = Until::Offset { file: "a:b.aof".to_owned(), offset: 12 };
        assert_eq!(Until::parse("offset:a:b.aof:12").unwrap(), offset);
        let words = vec![b"DEL".to_vec(), b"k".to_vec()];
        assert_eq!(Until::parse("before:DEL k").unwrap(), Until::Before(words));
        for wrong in ["", "time", "time:x", "offset:12", "offset:a:x", "before:", "after:DEL"] {
            let text = Until::parse(wrong).unwrap_err().to_string();
            assert!(text.contains("before:<COMMAND"), "{text}");
        }
    }
}
