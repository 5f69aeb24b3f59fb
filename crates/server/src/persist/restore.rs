//! Restoring at the start: a server that has no data file of any kind fetches one from `restore-url`.
//!
//! The URL names one object, or a directory of backups from which the newest valid one is chosen.
//! The download is validated (checksum, structure, every value) while it is written to a temporary
//! file. It is then fsynced and renamed to `dbfilename`, or with `appendonly yes` to the base file
//! of a new AOF.
//!
//! **Failure.** Startup fails if no valid backup exists or a download fails. Starting empty would
//! look like data loss, and the empty state would soon be backed up. A corrupt backup in a
//! directory is skipped with a warning; a corrupt object named directly is an error.
//!
//! A server that has data ignores the URL and logs that.
//!
//! **Only once.** With `restore-id`, the object `restored-ID` beside the backup says that this restore has
//! happened. It must be there, because the case to catch is the loss of the whole data directory. The marker is
//! written before the data is installed. The file [`PENDING`] exists around both steps, so a crash between them
//! repeats the restore instead of skipping it. A server that starts with data stores the marker too, because
//! otherwise a restore that was never needed would bring old data back after a later loss.

use std::io::BufWriter;
use std::path::PathBuf;

use ochre_backup::destination::Object;
use ochre_backup::{Destination, Inspected, Tee, inspect};
use ochre_base::clock::SteadySecond;
use ochre_config::Settings;
use ochre_disk::{self as disk, Replacement};
use ochre_engine::engine::Engine;
use ochre_rdb::LoadError;

use crate::persist::aof::directory::Directory;
use crate::persist::modes;
use crate::persist::received::Received;
use crate::process::{instance, log, reason};

/// Capacity of the write buffer.
const BUFFER: usize = 256 << 10;

/// The file in `dir` that belongs to an unfinished restore with `restore-id`.
const PENDING: &str = "restore.pending";

/// The file in `dir` from which a server that has data uploads the marker.
const UNUSED: &str = "restore.unused";

/// The reason that no backup was restored.
#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error(transparent)]
    Destination(#[from] ochre_backup::Error),
    /// The one object that the URL names is unreadable or corrupt.
    #[error(transparent)]
    Object(#[from] LoadError),
    #[error(transparent)]
    Download(std::io::Error),
    #[error("restore-id needs to store a marker beside the backup: {0}")]
    Marker(ochre_backup::Error),
    #[error("there is no backup")]
    NoBackup,
    #[error("all {0} backups are corrupt")]
    AllCorrupt(usize),
    #[error("{}", reason(.0))]
    Install(std::io::Error),
}

/// Downloads a backup if `restore-url` is set and no data file exists.
pub(crate) fn at_start(engine: &'static Engine, now_s: SteadySecond) -> anyhow::Result<()> {
    let runtime = engine.runtime();
    let settings = &runtime.settings;
    let url = &settings.backup.restore_url;
    if url.is_empty() {
        return Ok(());
    }
    if let Some(file) = data_file(settings) {
        log::notice(&format!(
            "Starting from {}; ignoring restore-url because a data file exists",
            settings.shown(&file)
        ));
        end_pending(settings)?;
        if !settings.backup.restore_id.is_empty() {
            // The start must not depend on the place of the backup.
            instance::spawn("restore-marker", move || retire_id(engine))?;
        }
        return Ok(());
    }
    // A signal that comes meanwhile must not save an empty data set.
    let _loading = engine.loading.begin(now_s, 1);
    restore(engine, settings, url)
        .map_err(|why| anyhow::anyhow!("Fatal error restoring from {url}: {why}. Exiting."))
}

/// Finds a data file that startup would load under this or another persistence setting.
fn data_file(settings: &Settings) -> Option<PathBuf> {
    let manifest = Directory::of(settings).manifest_path();
    [settings.dbfilename.clone(), manifest, settings.dir.join(&settings.append_name)]
        .into_iter()
        .find(|path| disk::may_exist(path))
}

/// The URL of the directory with the marker, and the marker's name.
fn marker_of(settings: &Settings) -> (&str, String) {
    // The backup itself may be gone by now, so its name must tell whether the URL is a directory.
    let url = &*settings.backup.restore_url;
    let directory = url.rsplit_once('/').filter(|_| url.ends_with(".rdb")).map_or(url, |it| it.0);
    (directory, format!("restored-{}", settings.backup.restore_id))
}

/// Stores the marker of a `restore-id` that this server does not need, unless it is there.
fn retire_id(engine: &Engine) {
    let settings = engine.settings();
    let (directory, marker) = marker_of(&settings);
    let stop = || engine.is_stopping();

    let store = || -> anyhow::Result<()> {
        let markers = Destination::open(directory, &stop)?;
        if markers.has(&marker)? {
            return Ok(());
        }

        let file = settings.dir.join(UNUSED);
        disk::replace(&file, b"The server had data, and restored nothing.\n")?;
        let sent = markers.send(&file, &marker);
        disk::remove(&file)?;
        sent?;
        log::warning(
            "Nothing was restored, because this server has data. A restore now needs another restore-id.",
        );
        Ok(())
    };
    if let Err(error) = store() {
        log::warning(&format!(
            "Cannot make sure that {directory} has the marker {marker}: {error}. Without it, this server restores \
             the backup if it loses its data. Remove restore-url."
        ));
    }
}

fn restore(engine: &'static Engine, settings: &Settings, url: &str) -> Result<(), RestoreError> {
    let stop = || engine.is_stopping();
    let (directory, marker) = marker_of(settings);
    let pending = settings.dir.join(PENDING);

    let has_id = !settings.backup.restore_id.is_empty();
    let markers = has_id.then(|| Destination::open(directory, &stop)).transpose()?;
    if let Some(markers) = &markers
        && !disk::may_exist(&pending)
        && markers.has(&marker)?
    {
        log::warning(&format!(
            "There is no data file, but {} says that this restore has happened before. Starting without \
             data. To restore again, set another restore-id.",
            markers.url_of(&marker)
        ));
        return Ok(());
    }

    log::notice(&format!("There is no data file: restoring from {url}"));
    let file = fetch(&Destination::open(url, &stop)?, settings)?;

    if let Some(markers) = &markers {
        disk::replace(&pending, format!("{url}\n").as_bytes()).map_err(RestoreError::Install)?;
        markers.send(&pending, &marker).map_err(RestoreError::Marker)?;
    }
    install(settings, file).and_then(|()| end_pending(settings)).map_err(RestoreError::Install)
}

fn end_pending(settings: &Settings) -> std::io::Result<()> {
    let path = settings.dir.join(PENDING);
    let is_ours = !settings.backup.restore_id.is_empty() && disk::may_exist(&path);
    if is_ours { disk::remove(&path) } else { Ok(()) }
}

/// Downloads the backup into a temporary file in `dir`.
fn fetch(destination: &Destination<'_>, settings: &Settings) -> Result<Replacement, RestoreError> {
    if let Some(object) = destination.read_itself()? {
        let (file, good) = copy(object, settings)?;
        log_restored(&good, "the object");
        return Ok(file);
    }

    let found = destination.list()?;
    for backup in &found {
        let object = destination.read(&backup.name)?;
        match copy(object, settings) {
            Ok((file, good)) => {
                log_restored(&good, &backup.name);
                return Ok(file);
            }
            // Falling back to an older backup after an I/O error would lose data.
            Err(LoadError::Io(error)) => return Err(RestoreError::Download(error)),
            Err(error) => {
                log::warning(&format!("Skipping corrupt backup {}: {error}", backup.name));
            }
        }
    }

    Err(match found.len() {
        0 => RestoreError::NoBackup,
        count => RestoreError::AllCorrupt(count),
    })
}

fn log_restored(good: &Inspected, what: &str) {
    log::notice(&format!("Restored {what}: {} bytes, {} keys", good.bytes, good.keys));
}

/// Downloads an object into a file while validating it.
fn copy(object: Object<'_>, settings: &Settings) -> Result<(Replacement, Inspected), LoadError> {
    let bytes = object.size();
    let mut file = BufWriter::with_capacity(
        BUFFER,
        Received::create(&settings.dir, modes::aof(settings) & object.mode, Some(bytes))?,
    );
    let good = inspect(Tee::new(object, &mut file), bytes)?;
    let file = file.into_inner().map_err(std::io::IntoInnerError::into_error)?;
    Ok((file.finish()?, good))
}

/// Moves the file to the path that startup loads.
fn install(settings: &Settings, file: Replacement) -> std::io::Result<()> {
    if settings.append_only {
        Directory::for_new_base(settings)?.replace_all(file)
    } else {
        file.commit(&settings.dbfilename)
    }
}
