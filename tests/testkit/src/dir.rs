//! A directory for the files of one test, which several servers may use one after the other.
//!
//! The directory is under the system's temporary directory, has a unique name, and is removed on
//! drop. Unlike a [`Server`]'s own working directory, it survives from one server to the next.

use crate::raw::TIMEOUT;
use crate::server::{Program, Server};
use crate::time::{Instant, sleep};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, UNIX_EPOCH};

/// Creates a new directory under the system's temporary one.
///
/// The name has a time, because a killed run with the same process ID may have left its directories,
/// and those of another user cannot be removed.
pub(crate) fn create(name: &str) -> io::Result<PathBuf> {
    create_under(&std::env::temp_dir(), name)
}

fn create_under(parent: &Path, name: &str) -> io::Result<PathBuf> {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let stamp = UNIX_EPOCH.elapsed().map_or(0, |time| time.subsec_micros());
    let name = format!("ochre-{name}-{:07}-{count}-{stamp:06}", std::process::id());

    let path = parent.join(name);
    fs::create_dir(&path)?;
    Ok(path)
}

/// A temporary directory, removed on drop.
#[derive(Debug)]
pub struct TempDir(PathBuf);

impl TempDir {
    /// Creates an empty directory. Panics on failure.
    pub fn new(name: &str) -> Self {
        Self::under(&std::env::temp_dir(), name)
    }

    /// Like [`TempDir::new`], in another place than the system's.
    pub fn under(parent: &Path, name: &str) -> Self {
        let path = create_under(parent, name);
        Self(path.unwrap_or_else(|error| panic!("cannot make a directory: {error}")))
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The path of a file in the directory.
    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.join(name)
    }

    /// Starts Ochre on this directory and waits until it has loaded the data.
    pub fn server(&self, options: &[&str]) -> Server {
        self.run(&Program::Ochre, options)
    }

    /// Starts a server on this directory and waits until it has loaded the data.
    pub fn run(&self, program: &Program, options: &[&str]) -> Server {
        self.run_behind(&[], program, options)
    }

    /// Like `run`, through a wrapper command that execs the server (`prlimit ..`).
    pub fn run_behind(&self, prefix: &[&str], program: &Program, options: &[&str]) -> Server {
        let server = self.start_behind(prefix, program, options);
        let mut client = server.client();
        let deadline = Instant::now() + TIMEOUT;
        while client.shown("PING") != "PONG" {
            assert!(Instant::now() < deadline, "it does not finish loading");
            sleep(Duration::from_millis(2));
        }
        server
    }

    /// Starts Ochre on this directory without waiting for it to load.
    pub fn start(&self, options: &[&str]) -> Server {
        self.start_behind(&[], &Program::Ochre, options)
    }

    /// Like `run_behind`, without waiting for the server to load.
    pub fn start_behind(&self, prefix: &[&str], program: &Program, options: &[&str]) -> Server {
        let Some(dir) = self.0.to_str() else { panic!("{} is not text", self.0.display()) };
        // A configuration file comes first.
        let file_count = usize::from(options.first().is_some_and(|word| !word.starts_with('-')));
        let (file, options) = options.split_at(file_count);
        // Redis 6 always has DEBUG, and refuses the directive.
        let is_old = *program == Program::Redis("redis62");
        let debug: &[&str] = if is_old { &[] } else { &["--enable-debug-command", "yes"] };
        let all = [file, &["--dir", dir], debug, options].concat();
        Server::start_behind(prefix, program, &all)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // Leftovers in the temporary directory are harmless.
        drop(fs::remove_dir_all(&self.0));
    }
}
