//! Builds the configuration at the start, from the file, the standard input and the options.

use std::ffi::OsString;
use std::io;
use std::path::Path;

use anyhow::anyhow;
use ochre_config::parse::{self, Files};
use ochre_config::store::Notice;
use ochre_config::{Config, Environment, Settings, Value, table};
use ochre_engine::state::registry::Registry;
use ochre_os::thread;

use crate::process::{container, enter_dir, log, reason, text_file};

/// The file system, for `include` directives.
pub(crate) struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        text_file::read(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        ochre_disk::list(dir)
    }
}

/// Builds the default configuration of `ochre-server`.
pub(crate) fn defaults() -> anyhow::Result<Config> {
    let cores = thread::cpus();
    let dir = ochre_os::process::directory().map_err(|error| anyhow!(reason(&error)))?;
    let mut config = Config::new(&Environment { cores, dir });
    if container::is_unprotected() {
        config.replace(const { table::id("protected-mode") }, Value::Bool(false));
    }
    Ok(config)
}

/// Applies the file, stdin and options on top of the defaults, in that order. Also returns notices
/// about ineffective values. The error is the message to print.
pub(crate) fn load(mut config: Config, args: &[OsString]) -> anyhow::Result<(Config, Vec<Notice>)> {
    let (file, options) = match args.split_first() {
        Some((first, rest)) if !first.as_encoded_bytes().starts_with(b"-") => (Some(first), rest),
        _ => (None, args),
    };
    let mut text = Vec::new();
    if let Some(path) = file {
        let failed = |error: io::Error| {
            let path = path.display();
            let reason = reason(&error);
            anyhow!("Fatal error, can't open config file '{path}': {reason}")
        };
        let path = std::path::absolute(path).map_err(failed)?;
        text = text_file::read(&path).map_err(failed)?;
        config.set_file(path);
    }
    let mut from_stdin = Vec::new();
    if args.iter().any(|arg| arg == "-") {
        from_stdin = text_file::read_from(io::stdin().lock())
            .map_err(|error| anyhow!("Reading config from stdin: {}", reason(&error)))?;
    }
    let options: Vec<&[u8]> =
        options.iter().filter(|arg| *arg != "-").map(|arg| arg.as_encoded_bytes()).collect();
    let whole = parse::joined(&text, &from_stdin, &parse::options_text(&options));
    let mut loaded = parse::load(&mut config, &whole, &Disk)
        .map_err(|error| anyhow!(error.report(REPORTED_AS)))?;
    loaded.drop_copies(&text);

    config.set_container_limit(container::limit());
    config
        .check_container_share(config.value(const { table::id("maxmemory") }))
        .map_err(|why| fatal("maxmemory", &why))?;

    check_renames(&loaded.renames)?;
    config.set_renames(loaded.renames);
    check_users(&config, &loaded.users, ochre_engine::commands::table::standard())?;
    config.set_users(loaded.users);
    prepare(&mut config)?;
    Ok((config, loaded.notices))
}

/// Name and version in reports about the configuration.
pub(crate) const REPORTED_AS: &str = concat!("Ochre ", env!("CARGO_PKG_VERSION"));

/// Builds a fatal configuration error without a line number. The secrets in `line` are not shown.
pub(crate) fn fatal(line: &str, message: &str) -> anyhow::Error {
    let line = parse::without_secrets(line.as_bytes());
    let shown = if line.is_empty() { String::new() } else { format!(">>> '{line}'\n") };
    anyhow!("\n*** FATAL CONFIG FILE ERROR ({REPORTED_AS}) ***\n{shown}{message}\n")
}

/// Checks that each `rename-command` names an existing command and an unused new name.
fn check_renames(lines: &[(Vec<u8>, Vec<u8>)]) -> anyhow::Result<()> {
    ochre_engine::commands::table::renamed(lines, false).map(drop).map_err(|(at, why)| {
        let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
        let words = lines.get(at).map(|(old, new)| format!("{} \"{}\"", text(old), text(new)));
        fatal(&format!("rename-command {}", words.unwrap_or_default()), &why.to_string())
    })
}

/// Checks that the `user` directives are valid and not combined with an ACL file.
pub(crate) fn check_users(
    config: &Config,
    lines: &[Vec<Vec<u8>>],
    commands: &Registry,
) -> anyhow::Result<()> {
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
    ochre_engine::state::acl::check_lines(commands, lines, &settings).map_err(|error| {
        let words = lines.get(error.at).map(|words| words.join(&b' ')).unwrap_or_default();
        fatal(&String::from_utf8_lossy(&words), &error.message)
    })
}

/// Changes to the working directory and checks that the log file is writable.
pub(crate) fn prepare(config: &mut Config) -> anyhow::Result<()> {
    let dir = const { table::id("dir") };
    let settings = Settings::of(config);
    let path = enter_dir(&settings.dir)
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
    fn an_unsupported_setting_is_refused_by_name() {
        for (words, expected) in [
            (&["--rename-command", "NOSUCH", "x"][..], "No such command in rename-command"),
            (&["--rename-command", "GET", "set"], "Target command name already exists"),
            (&["--user", "a", "--user", "a"], "'a': Duplicate user found."),
            (&["--user", "a", "nosuch"], "Error in user declaration, rule 1: Syntax error"),
            (&["--user", "a", "--aclfile", "x"], "but not both"),
            (&["--port", "x"], ">>> 'port \"x\"'"),
            (&["--logfile", "/no/such/directory/log"], "Can't open the log file: No such file"),
            (&["--dir", "/no/such/directory"], ">>> 'dir \"/no/such/directory\"'"),
            (&["/no/such/file.conf"], "can't open config file '/no/such/file.conf': No such file"),
        ] {
            let text = load(defaults().unwrap(), &args(words)).map(drop).unwrap_err().to_string();
            assert!(text.contains(expected), "{words:?}: {text}");
        }
    }

    #[test]
    fn the_default_user_line_of_redis_and_valkey_is_accepted() {
        let words = ["--user", "default", "on", "nopass", "sanitize-payload", "~*", "&*", "+@all"];
        assert!(load(defaults().unwrap(), &args(&words)).is_ok());
    }
}
