//! The mark in the name of each temporary file, which proves that Ochre has made the file.
//!
//! ```text
//! temp.rdb  becomes  temp-ochre-<writer: 16 hexadecimal digits>-<count>.rdb
//! ```
//!
//! The writer is a random number of the process. A process ID would not do, because the processes of
//! two containers can have the same one, and because a date in an operator's file name looks like one.
//! So no two temporary files have the same name, and creating one never replaces a file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_os::process::Local;

const TAG: &str = "-ochre-";

static WRITER: Local<OnceLock<u64>> = Local::new(OnceLock::new());
static COUNT: Local<AtomicU64> = Local::new(AtomicU64::new(0));

/// The parts of a temporary file's name.
#[derive(Debug, PartialEq, Eq)]
pub struct Marked {
    /// The name without its mark.
    pub plain: String,
    /// The file is one of this process.
    pub is_own: bool,
}

impl Marked {
    /// Parses a file name; `None` if it has no mark.
    pub fn parse(name: &str) -> Option<Self> {
        let (stem, rest) = name.rsplit_once(TAG)?;
        let (mark, extension) = rest.split_once('.')?;
        let (writer, count) = mark.split_once('-')?;
        let writer = u64::from_str_radix(writer, 16).ok()?;

        let is_canonical = mark == text(writer, count.parse().ok()?);
        let is_own = WRITER.get().get() == Some(&writer);
        is_canonical.then(|| Self { plain: format!("{stem}.{extension}"), is_own })
    }
}

/// Puts a new mark before the extension of `path`.
pub(crate) fn marked(path: &Path) -> io::Result<PathBuf> {
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    let mark = text(writer()?, COUNT.get().fetch_add(1, Ordering::Relaxed));

    name.push(format!("{TAG}{mark}."));
    name.push(path.extension().unwrap_or_default());
    Ok(path.with_file_name(name))
}

fn text(writer: u64, count: u64) -> String {
    format!("{writer:016x}-{count}")
}

fn writer() -> io::Result<u64> {
    let writer = WRITER.get();
    if let Some(known) = writer.get() {
        return Ok(*known);
    }

    let mut bytes = [0; 8];
    ochre_os::random::fill(&mut bytes)?;
    Ok(*writer.get_or_init(|| u64::from_le_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marked_name_is_recognized() {
        let plain = "my-ochre-1.conf.tmp";
        let [first, second] = [(); 2].map(|()| marked(Path::new(plain)).unwrap());
        assert_ne!(first, second);
        let parsed = Marked::parse(first.to_str().unwrap());
        assert_eq!(parsed, Some(Marked { plain: plain.into(), is_own: true }));

        assert!(!Marked::parse("temp-ochre-0123456789abcdef-0.rdb").unwrap().is_own);
        for name in [plain, "temp-270103.rdb", "temp-ochre-270103-1.rdb"] {
            assert_eq!(Marked::parse(name), None, "{name}");
        }
    }
}
