//! Startup: parses the arguments, builds the configuration and starts the server.
//!
//! Failure: argument and configuration errors go to stderr in Redis' format; later errors go to the
//! log. Both exit with code 1.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use ochre_config::parse::{self, Files};
use ochre_config::store::Notice;
use ochre_config::{Config, Settings, Surroundings, Value, table};
use ochre_engine::version::{OCHRE, REPORTED};

use crate::host::{enter_folder, reason};
use crate::huge_pages::HugePages;
use crate::persist::aof::recover::{self, Until};
use crate::{check, log, serve, text_file, title};

const USAGE: &str = "\
Usage: ochre-server [/path/to/redis.conf] [options] [-]
       ochre-server - (reads configuration from the standard input)
       ochre-server -v or --version
       ochre-server -h or --help
       ochre-server FILE --sentinel [options]
       ochre-server --check-rdb FILE
       ochre-server --check-aof [--fix | --truncate-to-timestamp SECONDS] FILE
       ochre-server [/path/to/redis.conf] [options] --recover-list
       ochre-server [/path/to/redis.conf] [options] --recover-until WHERE

--sentinel watches primaries and fails over, as under the name ochre-sentinel; FILE holds its state.
Options are directives of the configuration file with two dashes, and come after the file:
       ochre-server --port 7777 --maxmemory 2gb --save ''
       ochre-server /etc/redis/6379.conf --loglevel verbose -
--recover-until loads the append-only file only up to WHERE, which is time:SECONDS (or a date as
2026-11-22T16:00:00Z), offset:FILE:BYTES or before:'COMMAND [argument ...]', keeps the old files aside,
and serves; name it for one start only. --recover-list shows what in the file removes much, and where, and
with --recover-until what that would leave out; it changes nothing.
--check-rdb and --check-aof are what the program does under the names ochre-check-rdb and ochre-check-aof.
";

/// Runs `ochre-server` with the process arguments until shutdown. Takes over the process: changes
/// the working directory, limits and signal handlers, and may exit or abort.
pub fn run() -> ExitCode {
    crate::instance::own_process();
    let mut args = title::arguments();
    // Run this before spawning threads, or their first allocations would get huge pages.
    HugePages::begin();
    if let Some(code) = check::dispatch(&args) {
        return code;
    }
    let as_sentinel = crate::sentinel::is_asked_for(&args);
    args.drain(..args.len().min(1));
    match args.first().and_then(|arg| arg.to_str()) {
        Some("-v" | "--version") => {
            println!(
                // Client libraries read the first dotted number as the Redis version.
                "Ochre server v={REPORTED} malloc=jemalloc bits={} ochre={OCHRE}",
                usize::BITS
            );
            return ExitCode::SUCCESS;
        }
        Some("-h" | "--help") => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        #[cfg(feature = "in-process")]
        Some("--in-process") => return crate::in_process::run(&args[1..]),
        _ => {}
    }
    if as_sentinel {
        return crate::sentinel::run(&args);
    }
    let bare = args.is_empty();
    // Loading the configuration changes the working directory.
    let folder = std::env::current_dir().unwrap_or_default();
    let started =
        take_recovery(&mut args).and_then(|recovery| Ok((recovery, load(defaults()?, &args)?)));
    match started {
        Ok((Recovery { list: true, until }, (config, _))) => list(&Settings::of(&config), until),
        Ok((Recovery { until, .. }, (config, notices))) => {
            if until.is_some() && !Settings::of(&config).append_only {
                eprintln!("--recover-until replays the AOF and requires 'appendonly yes'");
                return ExitCode::FAILURE;
            }
            let mode = if Settings::of(&config).cluster.enabled { "[cluster]" } else { "" };
            title::take(&config, mode, &folder);
            crate::crash::install();
            serve::serve(config, &notices, bare, until.as_ref())
        }
        Err(text) => {
            eprintln!("{}", text.trim_end());
            ExitCode::FAILURE
        }
    }
}

/// Command-line options for point-in-time recovery.
#[derive(Debug, Default)]
struct Recovery {
    list: bool,
    until: Option<Until>,
}

/// Removes the recovery options from `args`. They apply to this start only: as part of the
/// configuration they could be written to a file and applied again.
fn take_recovery(args: &mut Vec<OsString>) -> Result<Recovery, String> {
    let mut recovery = Recovery::default();
    if let Some(at) = args.iter().position(|arg| arg == "--recover-list") {
        args.remove(at);
        recovery.list = true;
    }
    if let Some(at) = args.iter().position(|arg| arg == "--recover-until") {
        args.remove(at);
        if at >= args.len() {
            return Err("--recover-until requires a target (time:, offset: or before:)".to_owned());
        }
        recovery.until = Some(Until::parse(&args.remove(at).to_string_lossy())?);
    }
    Ok(recovery)
}

/// Lists the recovery points without changing any file.
fn list(settings: &Settings, until: Option<Until>) -> ExitCode {
    match recover::list(settings, until.as_ref()) {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}

pub(crate) struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        text_file::read(path)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<OsString>> {
        std::fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.file_name())).collect()
    }
}

/// Builds the default configuration of `ochre-server`.
fn defaults() -> Result<Config, String> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let folder = std::env::current_dir().map_err(|error| reason(&error))?;
    Ok(Config::new(&Surroundings { cores, folder }))
}

/// Applies the file, stdin and options on top of the defaults, in that order. Also returns notices
/// about ineffective values. The error is the message to print.
pub(crate) fn load(mut config: Config, args: &[OsString]) -> Result<(Config, Vec<Notice>), String> {
    let (file, options) = match args.split_first() {
        Some((first, rest)) if !first.as_encoded_bytes().starts_with(b"-") => (Some(first), rest),
        _ => (None, args),
    };
    let mut text = Vec::new();
    if let Some(path) = file {
        let failed = |error: io::Error| {
            let (path, reason) = (path.display(), reason(&error));
            format!("Fatal error, can't open config file '{path}': {reason}")
        };
        let path = std::path::absolute(path).map_err(failed)?;
        text = text_file::read(&path).map_err(failed)?;
        config.set_file(path);
    }
    let mut from_stdin = Vec::new();
    if args.iter().any(|arg| arg == "-") {
        io::Read::read_to_end(&mut io::stdin().lock(), &mut from_stdin)
            .map_err(|error| format!("Reading config from stdin: {}", reason(&error)))?;
    }
    let options: Vec<&[u8]> =
        options.iter().filter(|arg| *arg != "-").map(|arg| arg.as_encoded_bytes()).collect();
    let text = parse::joined(&text, &from_stdin, &parse::options_text(&options));
    let loaded =
        parse::load(&mut config, &text, &Disk).map_err(|error| error.report(REPORTED_AS))?;
    check_renames(&loaded.renames)?;
    config.set_renames(loaded.renames);
    check_users(&config, &loaded.users)?;
    config.set_users(loaded.users);
    prepare(&mut config)?;
    Ok((config, loaded.notices))
}

/// Name and version in reports about the configuration.
pub(crate) const REPORTED_AS: &str = concat!("Ochre ", env!("CARGO_PKG_VERSION"));

/// Formats a fatal configuration error without a line number.
pub(crate) fn fatal(line: &str, message: &str) -> String {
    let shown = if line.is_empty() { String::new() } else { format!(">>> '{line}'\n") };
    format!("\n*** FATAL CONFIG FILE ERROR ({REPORTED_AS}) ***\n{shown}{message}\n")
}

/// Checks that each `rename-command` names an existing command and an unused new name.
fn check_renames(lines: &[(Vec<u8>, Vec<u8>)]) -> Result<(), String> {
    ochre_engine::commands::table::renamed(lines).map(drop).map_err(|(at, why)| {
        let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
        let words = lines.get(at).map(|(old, new)| format!("{} \"{}\"", text(old), text(new)));
        fatal(&format!("rename-command {}", words.unwrap_or_default()), why)
    })
}

/// Checks that the `user` directives are valid and not combined with an ACL file.
pub(crate) fn check_users(config: &Config, lines: &[Vec<Vec<u8>>]) -> Result<(), String> {
    let settings = Settings::of(config);
    if !lines.is_empty() && settings.aclfile.is_some() {
        return Err(fatal(
            "",
            "Configuring Ochre with users defined in the configuration and at the same setting an ACL \
             file path is invalid. This setup is very likely to lead to configuration errors and \
             security holes, please define either an ACL file or declare users directly in your \
             configuration, but not both.",
        ));
    }
    ochre_engine::state::acl::check_lines(
        ochre_engine::commands::table::standard(),
        lines,
        &settings,
    )
    .map_err(|error| {
        let words = lines.get(error.at).map(|words| words.join(&b' ')).unwrap_or_default();
        fatal(&format!("user {}", String::from_utf8_lossy(&words)), &error.message)
    })
}

/// Changes to the working directory and checks that the log file is writable.
pub(crate) fn prepare(config: &mut Config) -> Result<(), String> {
    let dir = const { table::id("dir") };
    let settings = Settings::of(config);
    let path = enter_folder(&settings.dir)
        .map_err(|error| fatal(&format!("dir \"{}\"", settings.dir.display()), &reason(&error)))?;
    // Store the absolute path, for CONFIG GET and CONFIG REWRITE.
    config.replace(dir, Value::Text(path.into_os_string().into_encoded_bytes()));
    log::open(&settings);
    if let Some(path) = &settings.logfile {
        log::try_file(path)
            .map_err(|error| fatal("", &format!("Can't open the log file: {}", reason(&error))))?;
    }
    log::configure(&settings);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }

    #[test]
    fn what_is_not_there_yet_is_refused_by_name() {
        for (words, expected) in [
            (&["--rename-command", "NOSUCH", "x"][..], "No such command in rename-command"),
            (&["--rename-command", "GET", "set"], "Target command name already exists"),
            (&["--user", "a", "--user", "a"], "'a': Duplicate user found."),
            (&["--user", "a", "nosuch"], "Error in user declaration 'nosuch': Syntax error"),
            (&["--user", "a", "--aclfile", "x"], "but not both"),
            (&["--port", "x"], ">>> 'port \"x\"'"),
            (&["--logfile", "/no/such/folder/log"], "Can't open the log file: No such file"),
            (&["--dir", "/no/such/folder"], ">>> 'dir \"/no/such/folder\"'"),
            (&["/no/such/file.conf"], "can't open config file '/no/such/file.conf': No such file"),
        ] {
            let text = load(defaults().unwrap(), &args(words)).map(drop).unwrap_err();
            assert!(text.contains(expected), "{words:?}: {text}");
        }
    }

    #[test]
    fn the_line_that_the_peers_write_for_the_default_user_is_accepted() {
        let words = ["--user", "default", "on", "nopass", "sanitize-payload", "~*", "&*", "+@all"];
        assert!(load(defaults().unwrap(), &args(&words)).is_ok());
    }
}
