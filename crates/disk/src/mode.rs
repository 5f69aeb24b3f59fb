//! The permissions of a new file or directory.
//!
//! **A copy or a replacement is no more open than its original.** So each call that creates a name takes
//! a [`Mode`], and the bits are right from the first moment. A file without an original follows the umask.

use std::io::ErrorKind;
use std::ops::BitAnd;
use std::path::Path;

use crate::device::Metadata;
use crate::names::metadata;

const OWNER: u32 = 0o700;

/// The permission bits that a new file or directory may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mode {
    bits: u32,
    /// The file gets these bits, whatever the umask says.
    is_exact: bool,
}

impl Mode {
    /// Only the umask decides.
    pub const UMASK: Self = Self::at_most(0o777);

    const fn at_most(bits: u32) -> Self {
        Self { bits, is_exact: false }
    }

    pub(crate) const fn exactly(bits: u32) -> Self {
        Self { bits, is_exact: true }
    }

    /// No more open than the file or directory at `path`, if there is one.
    pub fn like(path: &Path) -> Self {
        match metadata(path) {
            Ok(original) => Self::of(&original),
            Err(error) if error.kind() == ErrorKind::NotFound => Self::UMASK,
            Err(_) => Self::at_most(OWNER),
        }
    }

    /// No more open than this file, or than the files in this directory.
    pub fn of(original: &Metadata) -> Self {
        let readers = (original.mode & 0o044) >> 2;
        if original.is_directory {
            return Self::at_most(OWNER | ((readers & original.mode) * 0o7));
        }
        // Those who may read a file may enter a directory with copies of it.
        Self::at_most(OWNER | (original.mode & 0o066) | readers)
    }

    pub(crate) fn is_exact(self) -> bool {
        self.is_exact
    }

    pub(crate) fn of_file(self) -> u32 {
        if self.is_exact { self.bits } else { self.bits & 0o666 }
    }

    pub(crate) fn of_directory(self) -> u32 {
        self.bits & 0o755
    }
}

/// No more open than either.
impl BitAnd for Mode {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self::at_most(self.bits & other.bits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_open_only_to_those_who_could_read_the_original() {
        for (is_directory, mode, file, directory) in [
            (false, 0o644, 0o644, 0o755),
            (false, 0o640, 0o640, 0o750),
            (false, 0o400, 0o600, 0o700),
            (true, 0o755, 0o666, 0o755),
            (true, 0o750, 0o660, 0o750),
            (true, 0o711, 0o600, 0o700),
            (true, 0o744, 0o600, 0o700),
        ] {
            let copy = Mode::of(&Metadata { mode, is_directory, ..Metadata::default() });
            assert_eq!((copy.of_file(), copy.of_directory()), (file, directory), "{mode:o}");
        }
    }
}
