//! `ochre-cli`, a command-line client for Ochre, Redis and Valkey.
//!
//! The client prints redis-cli's output in a pipe, and runs the `shell` on a terminal. The crate does
//! not link the server, because its command [`table`] is generated.
//!
//! - `options` parses the command line; [`target`] has the options for connections.
//! - [`connection`] sends commands. `session` adds the state of a user's connection.
//! - `batch` runs one command or the lines of a pipe, and `print` formats replies.
//! - `modes` has `--scan`, `--pipe`, `--compare` and the like; `cluster` has `--cluster`, and `group` has
//!   `--group`.
//! - [`out`] is the only way to the terminal, and removes a server's control sequences.
//!
//! `ochre-benchmark` uses the public modules.
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a tool measures time; no server code links it")]

mod batch;
mod cluster;
pub mod connection;
mod group;
mod hints;
mod interrupt;
mod modes;
mod options;
pub mod out;
mod print;
mod session;
mod shell;
pub mod table;
pub mod target;
pub mod words;

use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::Result;
use ochre_base::compat::Compat;

use options::{Mode, Options};

/// The program to imitate, chosen by the name under which this tool was invoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavor {
    /// Invoked as neither `redis-*` nor `valkey-*`. Error replies and failed logins end the program
    /// with exit code 1.
    Ochre,
    /// Invoked as `redis-*`.
    Redis,
    /// Invoked as `valkey-*`.
    Valkey,
}

impl Flavor {
    /// The output of `--version` for the tool `cli` or `benchmark`. Start scripts choose directives
    /// by its number.
    pub fn version_line(self, tool: &str) -> String {
        match self {
            Self::Ochre => format!("ochre-{tool} {}", env!("CARGO_PKG_VERSION")),
            Self::Redis => format!("redis-{tool} {}", Compat::Redis8.server_version()),
            Self::Valkey => format!("valkey-{tool} {}", Compat::Valkey9.server_version()),
        }
    }
}

/// The flavor of this process.
pub static FLAVOR: LazyLock<Flavor> = LazyLock::new(|| {
    let path = std::path::PathBuf::from(std::env::args_os().next().unwrap_or_default());
    match path.file_name().and_then(|name| name.to_str()?.split_once('-')) {
        Some(("redis", _)) => Flavor::Redis,
        Some(("valkey", _)) => Flavor::Valkey,
        _ => Flavor::Ochre,
    }
});

/// A failure that has been reported already.
#[derive(Debug)]
pub struct Reported;

impl std::fmt::Display for Reported {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("see the messages above")
    }
}

impl std::error::Error for Reported {}

/// `--compare` has found no difference, but could not compare all keys. The exit code is 2.
#[derive(Debug)]
pub(crate) struct Incomplete;

impl std::fmt::Display for Incomplete {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("The comparison is incomplete: some keys were not compared.")
    }
}

impl std::error::Error for Incomplete {}

/// Prints a failure as one line, and returns the exit code.
pub fn finish(result: Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    if !error.is::<Reported>() {
        warn!("{error:#}");
    }
    if error.is::<Incomplete>() { ExitCode::from(2) } else { ExitCode::FAILURE }
}

/// The value of `OCHRECLI_`, `VALKEYCLI_` or `REDISCLI_` followed by `name`.
pub(crate) fn variable(name: &str) -> Option<std::ffi::OsString> {
    let prefixes = ["OCHRECLI", "VALKEYCLI", "REDISCLI"];
    prefixes.iter().find_map(|prefix| std::env::var_os(format!("{prefix}_{name}")))
}

/// Runs the client with the arguments of the process.
pub fn run() -> Result<()> {
    let options = Options::parse(target::Arguments::of_process())?;
    match &options.mode {
        Mode::Commands if options.command.first().is_some_and(|word| word == b"install-links") => {
            modes::links::install(&options.command[1..])
        }
        Mode::Commands if !options.command.is_empty() => batch::one_command(&options),
        Mode::Commands if shell::is_possible() => shell::run(&options),
        Mode::Commands => batch::lines(&options),
        Mode::Cluster => cluster::run(&options),
        Mode::Group => group::run(&options),
        _ => modes::run(&options),
    }
}
