//! Reads configuration and ACL files into memory. [`BYTES_MAX`] guards against a mistyped path that
//! names an endless device.

use std::io::{self, Read};
use std::path::Path;

use ochre_disk::File;

/// Maximum file size, enough for hundreds of thousands of users.
const BYTES_MAX: u64 = 64 << 20;

/// Reads a whole file. Fails if it is larger than [`BYTES_MAX`].
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut text)?;
    if text.len() as u64 > BYTES_MAX {
        let limit = BYTES_MAX >> 20;
        return Err(io::Error::other(format!("File is larger than {limit} MB")));
    }
    Ok(text)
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
