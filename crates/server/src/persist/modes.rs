//! The permissions of data files. Each is no more open than the files that it replaces or copies.

use ochre_config::Settings;
use ochre_disk::Mode;

use super::aof::directory::Directory;

/// The mode of a file that becomes `dbfilename`.
pub(crate) fn snapshot(settings: &Settings) -> Mode {
    Mode::like(&settings.dbfilename)
}

/// The mode of a file that becomes a part of the AOF.
pub(crate) fn aof(settings: &Settings) -> Mode {
    Directory::of(settings).mode()
}

/// The mode of any other copy of the data. A backup keeps it when it leaves `dir`.
pub(crate) fn copy(settings: &Settings) -> Mode {
    snapshot(settings) & aof(settings) & Mode::like(&settings.dir)
}
