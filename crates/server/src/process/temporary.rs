//! The temporary files of this process in `dir`, and their removal at its end.
//!
//! Scripts that stop a Redis wait for `temp-<pid>.rdb` to see that its last save has begun. Ochre
//! keeps no data under that name, because another program may use it too. So it writes a short note
//! there, whose text proves that the file is its own.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ochre_disk::{self as disk, File, Marked};

const NOTE: &[u8] = b"Ochre writes its last snapshot to a file named temp-ochre-*.rdb.\n";

/// The name of a snapshot that is being written, without its mark.
pub(crate) fn unfinished_snapshot(dir: &Path) -> PathBuf {
    dir.join("temp.rdb")
}

fn note_name() -> String {
    format!("temp-{}.rdb", ochre_os::process::id())
}

/// Shows that the last save begins, unless the note's name is in use.
pub(crate) fn write_note(dir: &Path) {
    // The save does not need the note, and reports a failing disk itself.
    drop(File::create_new(&dir.join(note_name())).and_then(|file| (&file).write_all(NOTE)));
}

/// Whether a file is the note of some process.
pub(crate) fn is_note(name: &str, path: &Path) -> io::Result<bool> {
    let pid = name.strip_prefix("temp-").and_then(|rest| rest.strip_suffix(".rdb"));
    Ok(pid.is_some_and(|pid| pid.parse::<u32>().is_ok())
        && disk::metadata(path)?.bytes == NOTE.len() as u64
        && disk::read(path)? == NOTE)
}

/// Removes the note, and the data files that the end of the process interrupts.
pub(crate) fn remove_own(dir: &Path) {
    // The next start removes the files that an error leaves here.
    for name in disk::list(dir).unwrap_or_default() {
        let path = dir.join(&name);
        let name = name.to_string_lossy();
        let is_own = match Marked::parse(&name) {
            Some(marked) => marked.is_own && name.starts_with("temp-"),
            None => name == note_name() && is_note(&name, &path).unwrap_or(false),
        };

        if is_own {
            drop(disk::remove(&path));
        }
    }
}
