//! `install-links`: gives Ochre's programs the names of Redis' or Valkey's.
//!
//! All links are checked before the first is made, and no existing file is replaced.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use crate::say;
use crate::words::{Word, text};

/// The suffix of each link's name, and the Ochre program that the link points to.
const PROGRAMS: [(&str, &str); 6] = [
    ("server", "ochre-server"),
    ("sentinel", "ochre-server"),
    ("check-rdb", "ochre-server"),
    ("check-aof", "ochre-server"),
    ("cli", "ochre-cli"),
    ("benchmark", "ochre-benchmark"),
];

pub(crate) fn install(words: &[Word]) -> Result<()> {
    let (family, dir) = match Vec::from_iter(words.iter().map(Vec::as_slice))[..] {
        [b"--as", family @ (b"redis" | b"valkey")] => (family, &b"/usr/local/bin"[..]),
        [b"--as", family @ (b"redis" | b"valkey"), dir] => (family, dir),
        _ => bail!("Usage: ochre-cli install-links --as redis|valkey [DIRECTORY]"),
    };
    let own = std::env::current_exe().context("Cannot find this program's file")?;

    // All names are checked first, so that a conflict creates no link.
    let mut links = Vec::new();
    for (name, program) in PROGRAMS {
        let link = Path::new(OsStr::from_bytes(dir)).join(format!("{}-{name}", text(family)));
        let target = own.with_file_name(program);
        if !target.exists() {
            say!("Leaving out {}: {} is not installed.", link.display(), target.display());
        } else if link.canonicalize().ok() != target.canonicalize().ok() {
            let is_free = link.symlink_metadata().is_err();
            ensure!(is_free, "{} exists. Remove it, or name another directory.", link.display());
            links.push((link, target));
        }
    }

    for (link, target) in links {
        std::os::unix::fs::symlink(&target, &link)
            .with_context(|| format!("Cannot create {}", link.display()))?;
        say!("{} -> {}", link.display(), target.display());
    }
    Ok(())
}
