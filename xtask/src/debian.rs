//! Downloads packages of any Debian release, without touching the system's own apt state.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::output_of;

/// Debian's archive, if this machine's apt has no mirror of it.
const ARCHIVE: &str = "http://deb.debian.org/debian";
/// Path of Debian's archive keyring.
const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// An apt that sees one release, and keeps its state and downloads in one directory.
#[derive(Debug)]
pub(crate) struct Apt {
    dir: PathBuf,
}

impl Apt {
    /// Downloads the index of `release` into `dir`. `kind` is `deb` or `deb-src`.
    pub(crate) fn new(dir: &Path, kind: &str, release: &str) -> Result<Self> {
        fs::create_dir_all(dir.join("lists/partial"))?;
        fs::create_dir_all(dir.join("partial"))?;
        let archive = mirror().unwrap_or_else(|| ARCHIVE.to_owned());
        let entry = format!("{kind} [signed-by={KEYS}] {archive} {release} main\n");
        fs::write(dir.join("sources.list"), entry)?;
        let apt = Self { dir: dir.to_owned() };
        apt.get(&["update"])?;
        Ok(apt)
    }

    /// Runs `apt-get`, and returns the files that are in the directory afterwards.
    pub(crate) fn get(&self, words: &[&str]) -> Result<Vec<PathBuf>> {
        let dir = self.dir.display();
        let mut command = Command::new("apt-get");
        for option in [
            format!("Dir::Etc::sourcelist={dir}/sources.list"),
            format!("Dir::State::lists={dir}/lists"),
            format!("Dir::Cache={dir}"),
            format!("Dir::Cache::archives={dir}"),
            "Dir::Etc::sourceparts=/dev/null".to_owned(),
            // Nothing counts as installed, so a package comes with all its libraries.
            "Dir::State::status=/dev/null".to_owned(),
            "APT::Install-Recommends=false".to_owned(),
            "Debug::NoLocking=true".to_owned(),
        ] {
            command.args(["-o", &option]);
        }
        output_of(command.arg("-qq").args(words).current_dir(&self.dir))?;
        fs::read_dir(&self.dir)?.map(|entry| Ok(entry?.path())).collect()
    }
}

/// The Debian mirror that this machine's apt uses.
fn mirror() -> Option<String> {
    let apt = Path::new("/etc/apt");
    let listed = fs::read_dir(apt.join("sources.list.d")).into_iter().flatten().flatten();
    let files = listed.map(|entry| entry.path()).chain([apt.join("sources.list")]);
    let texts = files.filter_map(|path| fs::read_to_string(path).ok());
    let is_mirror =
        |word: &&str| word.starts_with("http") && word.trim_end_matches('/').ends_with("/debian");
    let mut found = texts.filter_map(|text| {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        lines.flat_map(str::split_whitespace).find(is_mirror).map(str::to_owned)
    });
    found.next()
}
