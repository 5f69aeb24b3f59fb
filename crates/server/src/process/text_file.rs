//! Reads and replaces the files that people type: configurations, ACL files and password files.
//! [`ochre_base::typed`] has the rules for their bytes.
//!
//! [`BYTES_MAX`] guards against a mistyped path that names an endless device. A larger file is never
//! written, because no start would read it.

use std::io::{self, Read};
use std::path::Path;

use ochre_base::typed;
use ochre_disk::File;

/// Maximum file size, enough for hundreds of thousands of users.
const BYTES_MAX: u64 = 64 << 20;

/// Reads the text of a whole file. Fails if it is larger than [`BYTES_MAX`].
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_from(File::open(path)?)
}

/// Like [`read`], for standard input.
pub(crate) fn read_from(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    check_size(&bytes)?;
    Ok(typed::text(&bytes)?)
}

/// Replaces a file durably. Fails if `text` is larger than [`BYTES_MAX`].
pub(crate) fn replace(path: &Path, text: &[u8]) -> io::Result<()> {
    check_size(text)?;
    ochre_disk::replace(path, text)
}

fn check_size(text: &[u8]) -> io::Result<()> {
    if text.len() as u64 > BYTES_MAX {
        let limit = BYTES_MAX >> 20;
        return Err(io::Error::other(format!("File is larger than {limit} MB")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_an_end_is_refused() {
        let error = read(Path::new("/dev/zero")).unwrap_err();
        assert!(error.to_string().contains("larger than 64 MB"));
        assert_eq!(read(Path::new("/dev/null")).unwrap(), b"");
    }
}
