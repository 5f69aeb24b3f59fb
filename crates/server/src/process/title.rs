//! The process title: what `ps` shows as the command line (`set-proc-title`, `proc-title-template`).
//!
//! Redis overwrites the memory of its arguments, which takes unsafe code. This program executes
//! itself once more instead, with the title as its only argument, as soon as it knows its
//! configuration: it has no threads, files or connections by then, and keeps its process id. The
//! true arguments are passed in environment variables, which other users cannot read. So the title
//! is fixed at startup: it does not follow CONFIG SET.
//!
//! The command line stays as it is when the configuration comes from the standard input, which can be read only once,
//! and when the system refuses the execution.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ochre_config::{Config, Settings, table};
use ochre_os::process::enter_directory;

/// The environment variable that holds the PID of a process whose title is already set. A child
/// inherits the variable but has a different PID.
const TITLED: &str = "OCHRE_TITLED";
/// Prefix of the numbered environment variables that hold the arguments.
const ARGUMENT: &str = "OCHRE_ARGUMENT_";

fn has_title() -> bool {
    std::env::var(TITLED).is_ok_and(|id| id == ochre_os::process::id().to_string())
}

/// The arguments of the process, the program's name first.
pub(crate) fn arguments() -> Vec<OsString> {
    if !has_title() {
        return std::env::args_os().collect();
    }
    (0..).map_while(|number| std::env::var_os(format!("{ARGUMENT}{number}"))).collect()
}

/// Re-executes the process with the configured title. `mode` replaces `{server-mode}`, and `dir`
/// is the initial working directory. Returns only if no change is needed or possible.
pub(crate) fn take(config: &Config, mode: &str, dir: &Path) {
    if ochre_os::simulation::is_on() {
        return;
    }
    let args = arguments();
    let is_wanted = config.boolean(const { table::id("set-proc-title") });
    if !is_wanted || has_title() || args.iter().skip(1).any(|arg| arg == "-") {
        return;
    }
    let Some(name) = args.first() else { return };
    let Some(program) = program(name, dir) else { return };

    let mut variables = BTreeMap::from_iter(std::env::vars_os());
    variables.insert(TITLED.into(), ochre_os::process::id().to_string().into());
    for (number, arg) in args.iter().enumerate() {
        variables.insert(format!("{ARGUMENT}{number}").into(), arg.clone());
    }
    // Terminate the list, in case another process left a further argument.
    variables.remove(OsStr::new(&format!("{ARGUMENT}{}", args.len())));

    // If this fails, the server runs without the title.
    drop(execute(&program, &title(config, name, mode), &variables, dir));
}

/// Replaces the process, or leaves it as it was. `Command::exec` does neither under an emulator: it
/// gives a program that the kernel cannot run to the shell.
fn execute(
    program: &Path,
    title: &str,
    variables: &BTreeMap<OsString, OsString>,
    dir: &Path,
) -> io::Result<()> {
    let program = CString::new(program.as_os_str().as_bytes())?;
    let title = CString::new(title)?;
    let lines =
        variables.iter().map(|(name, value)| [name.as_bytes(), value.as_bytes()].join(&b'='));
    let lines = lines.map(CString::new).collect::<Result<Vec<_>, _>>()?;

    let data_dir = ochre_os::process::directory()?;
    enter_directory(dir)?;
    let Err(error) = nix::unistd::execve(&program, &[title], &lines);
    enter_directory(&data_dir)?;
    Err(error.into())
}

/// The path used to start this program. Its last component becomes the process name.
fn program(name: &OsStr, dir: &Path) -> Option<PathBuf> {
    #[expect(clippy::disallowed_methods, reason = "the program's own file")]
    let identity = |path: &Path| path.metadata().ok().map(|meta| (meta.dev(), meta.ino()));
    let own = std::env::current_exe().ok()?;
    let search = std::env::var_os("PATH").unwrap_or_default();
    let candidates: Vec<PathBuf> = if name.as_encoded_bytes().contains(&b'/') {
        vec![dir.join(name)]
    } else {
        std::env::split_paths(&search).map(|place| place.join(name)).collect()
    };
    let same = candidates.into_iter().find(|path| identity(path) == identity(&own));
    same.or(Some(own))
}

fn title(config: &Config, name: &OsStr, mode: &str) -> String {
    let settings = Settings::of(config);
    let template = String::from_utf8_lossy(config.text(const { table::id("proc-title-template") }));
    let socket = settings.unixsocket.as_deref().map(|path| path.display().to_string());
    let port = if settings.port == 0 { settings.tls.port } else { settings.port };
    let address = match (port, &socket) {
        (0, Some(socket)) => format!("unixsocket:{socket}"),
        _ => match settings.bind.first().map(|host| host.trim_start_matches('-')) {
            Some(host) if host.contains(':') => format!("[{host}]:{port}"),
            Some(host) => format!("{host}:{port}"),
            None => format!("*:{port}"),
        },
    };
    let file = config.file().map_or("-".to_owned(), |path| path.display().to_string());
    let title = template
        .replace("{title}", &name.to_string_lossy())
        .replace("{listen-addr}", &address)
        .replace("{server-mode}", mode)
        .replace("{port}", &settings.port.to_string())
        .replace("{tls-port}", &settings.tls.port.to_string())
        .replace("{unixsocket}", &socket.unwrap_or_default())
        .replace("{config-file}", &file);
    title.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_config::{Environment, parse};

    #[test]
    fn the_placeholders_of_the_title_template_are_replaced() {
        for (options, mode, expected) in [
            ("port 1", "", "/bin/x *:1"),
            ("port 1\nbind ::1 127.0.0.1", "[cluster]", "/bin/x [::1]:1 [cluster]"),
            ("port 0\ntls-port 2\nbind -127.0.0.1", "", "/bin/x 127.0.0.1:2"),
            ("port 0\nunixsocket /s", "", "/bin/x unixsocket:/s"),
            (
                "port 1\nproc-title-template \"t {port} {tls-port} {config-file} {unixsocket}\"",
                "",
                "t 1 0 -",
            ),
        ] {
            let surroundings = Environment { cores: 1, dir: PathBuf::from("/") };
            let mut config = Config::new(&surroundings);
            parse::load(&mut config, options.as_bytes(), &crate::process::configuration::Disk)
                .unwrap();
            assert_eq!(title(&config, OsStr::new("/bin/x"), mode), expected);
        }
    }
}
