//! The test suites of Redis and Valkey, obtained from Debian's source packages by apt.
//!
//! A suite is under `target/upstream/<name>`, and nothing of it is committed. Its lists of units
//! and skipped tests are the directory of its name in `crates/conformance/upstream`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow};

use crate::{root, succeed};

/// Directory of the unit and skip lists.
const LISTS: &str = "crates/conformance/upstream";
/// Debian's archive, if this machine's apt has no mirror of it.
const ARCHIVE: &str = "http://deb.debian.org/debian";
/// Path of Debian's archive keyring.
const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// A peer's own test suite.
#[derive(Debug)]
pub(super) struct Suite {
    /// Program and version: the word after `--suite`.
    pub(super) name: &'static str,
    /// The Debian release whose source package has this version.
    release: &'static str,
    /// `compat` of the tested server.
    pub(super) compat: &'static str,
}

pub(super) const SUITES: &[Suite] = &[
    Suite { name: "redis-7.0", release: "bookworm", compat: "redis-7.0" },
    Suite { name: "valkey-9.1", release: "sid", compat: "valkey-9" },
];

impl Suite {
    /// Finds a suite by its name.
    pub(super) fn named(name: &str) -> Result<&'static Self> {
        let known = || SUITES.iter().map(|suite| suite.name).collect::<Vec<_>>().join(", ");
        let found = SUITES.iter().find(|suite| suite.name == name);
        found.ok_or_else(|| anyhow!("no suite {name:?}; there are {}", known()))
    }

    /// The peer's name: that of its package, and the first part of its programs' names.
    fn peer(&self) -> &'static str {
        self.name.split('-').next().unwrap_or(self.name)
    }

    /// A program's file name in this suite, such as `valkey-server`.
    pub(super) fn program(&self, tool: &str) -> String {
        format!("{}-{tool}", self.peer())
    }

    /// The peer's own program: from `PEERS_DIR`, `~/.cache/peers/bin` or `/usr/bin`.
    pub(super) fn peers_program(&self, tool: &str) -> PathBuf {
        let name = self.program(tool);
        let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache/peers"));
        let peers = std::env::var_os("PEERS_DIR").map(PathBuf::from).or_else(home);
        let folders = peers.iter().flat_map(|peers| [peers.clone(), peers.join("bin")]);
        let found = folders.map(|folder| folder.join(&name)).find(|path| path.is_file());
        found.unwrap_or_else(|| Path::new("/usr/bin").join(name))
    }

    /// The path of one of the suite's list files.
    pub(super) fn list(&self, file: &str) -> PathBuf {
        root().join(LISTS).join(self.name).join(file)
    }

    /// The suite's `tests` directory, obtained first if it is missing.
    pub(super) fn tests(&self, base: &Path) -> Result<PathBuf> {
        let source = base.join(self.name);
        let tests = source.join("tests");
        if !tests.join("test_helper.tcl").is_file() {
            self.obtain(&source)?;
        }
        Ok(tests)
    }

    fn obtain(&self, source: &Path) -> Result<()> {
        let apt = source.join("apt");
        fs::create_dir_all(apt.join("lists/partial"))?;
        let entries = apt.join("sources.list");
        let archive = mirror().unwrap_or_else(|| ARCHIVE.to_owned());
        let release = self.release;
        fs::write(&entries, format!("deb-src [signed-by={KEYS}] {archive} {release} main\n"))?;
        let options = [
            format!("Dir::Etc::sourcelist={}", entries.display()),
            "Dir::Etc::sourceparts=/dev/null".to_owned(),
            format!("Dir::State::lists={}", apt.join("lists").display()),
            format!("Dir::Cache={}", apt.join("cache").display()),
        ];
        let get = |words: &[&str]| {
            let mut command = Command::new("apt-get");
            options.iter().for_each(|option| {
                command.args(["-o", option]);
            });
            succeed(command.arg("-qq").args(words).current_dir(&apt))
        };
        get(&["update"])?;
        get(&["source", "--download-only", self.peer()])?;
        let archive = self.archive(&apt)?;
        succeed(Command::new("tar").arg("xzf").arg(archive).arg("-C").arg(source).arg("--strip=1"))
    }

    /// The downloaded archive, which must be of the suite's version.
    fn archive(&self, folder: &Path) -> Result<PathBuf> {
        let start = format!("{}.", self.name.replace('-', "_"));
        let files = fs::read_dir(folder)?.flatten().map(|entry| entry.path());
        let is_it = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(&start) && name.ends_with(".orig.tar.gz")
        };
        let found = files.into_iter().find(is_it);
        found.with_context(|| format!("Debian {} has another version now", self.release))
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
