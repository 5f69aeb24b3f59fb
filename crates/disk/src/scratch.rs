//! A file that is read and written in any place, never synced, and of no use after its process has ended.

use std::io;
use std::path::Path;

use crate::device::Handle;
use crate::mode::Mode;
use crate::replacement::Temporary;

/// A private [`Temporary`] with the calls for random access.
#[derive(Debug)]
pub struct Scratch(Temporary);

impl Scratch {
    /// Creates an empty file that only its owner may read. Its name is `path` with a new mark.
    pub fn create(path: &Path) -> io::Result<Self> {
        Temporary::create(path, Mode::exactly(0o600)).map(Self)
    }

    /// The file's name.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// The open file.
    pub fn handle(&self) -> &dyn Handle {
        self.0.file().handle()
    }
}
