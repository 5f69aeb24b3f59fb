//! Runs a server or a sentinel, from a parsed configuration to process exit.
//!
//! Order: daemonize and set up supervision while single-threaded, log the banner, set process
//! limits, then run the server ([`crate::start::running`]). The PID and socket files are removed at
//! shutdown.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::atomic::Ordering;

use ochre_config::store::Notice;
use ochre_config::{Config, Settings, Value, table};
use ochre_engine::version::{DEVELOPMENT_WARNING, IS_DEVELOPMENT_BUILD, OCHRE, REPORTED};

use crate::process::pid_file::{self, PidFile};
use crate::process::supervise::Manager;
use crate::process::{container, log, open_files};
use crate::sockets::listening::Early;
use crate::start::running;
use crate::start::running::Purpose;

/// Serves until shutdown and returns the exit code. `bare` means that no arguments were given;
/// `dir` is the directory that the process was started in.
pub(crate) fn serve(
    config: Config,
    notices: &[Notice],
    bare: bool,
    purpose: Purpose<'_>,
    dir: &Path,
) -> ExitCode {
    let error = match run(config, notices, bare, purpose) {
        Ok(false) => return ExitCode::SUCCESS,
        Ok(true) => restart(dir),
        Err(error) => error,
    };
    log::warning(&error.to_string());
    ExitCode::FAILURE
}

/// Executes this program again with the same arguments. Returns only if that fails.
fn restart(dir: &Path) -> anyhow::Error {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(args).current_dir(dir).exec(),
        Err(error) => error,
    };
    anyhow::anyhow!("Can't restart: {error}")
}

/// Runs the server until shutdown. Returns whether the process is to start again.
fn run(
    mut config: Config,
    notices: &[Notice],
    bare: bool,
    purpose: Purpose<'_>,
) -> anyhow::Result<bool> {
    let settings = Settings::of(&config);
    let manager = Manager::find(settings.supervised, |name| std::env::var(name).ok());
    let background = settings.daemonize && manager == Manager::Nobody;
    let mut early = Early::default();
    if background {
        early = Early::open(&settings);
        ochre_os::platform::daemonize()
            .map_err(|error| anyhow::anyhow!("Failed to daemonize: {error}"))?;
    }

    if purpose.is_sentinel() {
        log::written_by(log::Writer::Sentinel);
    }
    first_lines(bare);
    for notice in notices {
        log::warning(&notice.to_string());
    }

    container::check_maxmemory(&settings);
    crate::process::data_directory::warn_if_unwritable(&settings);
    manager.begin();
    let settings = fit_clients(&mut config, settings);

    let mut pid_file = None;
    let listens = || pid_file = write_pid_file(&settings, background);
    let result =
        running::start(config, &settings, &manager, purpose, early, listens).and_then(|running| {
            let engine = running.engine;
            running.wait().map(|()| engine.shutdown.restarts.load(Ordering::Relaxed))
        });
    if let Some(file) = pid_file {
        file.remove();
    }

    let restarts = result?;
    let name = if purpose.is_sentinel() { "Ochre Sentinel" } else { "Ochre" };
    log::warning(&format!("{name} is now ready to exit, bye bye..."));
    Ok(restarts)
}

fn first_lines(bare: bool) {
    log::notice("oO0OoO0OoO0Oo Ochre is starting oO0OoO0OoO0Oo");
    log::notice(&format!(
        "Ochre version={OCHRE}, redis version={REPORTED}, bits={}, pid={}, just started",
        usize::BITS,
        ochre_os::process::id()
    ));
    if IS_DEVELOPMENT_BUILD {
        log::warning(&format!("WARNING: {DEVELOPMENT_WARNING}"));
    }
    if bare {
        log::warning(
            "Warning: no config file specified, using the default config. In order to specify a config \
             file use ochre-server /path/to/redis.conf",
        );
    } else {
        log::notice("Configuration loaded");
    }
}

/// Reduces `maxclients` to fit the open file limit.
fn fit_clients(config: &mut Config, settings: Settings) -> Settings {
    let wanted = settings.maxclients;
    let Err(most) = open_files::allow(&settings, settings.io_threads.max(1)) else {
        return settings;
    };
    log::warning(&format!(
        "You requested maxclients of {wanted}, which needs more open files than the system allows: \
         maxclients has been reduced to {most}. If you need higher maxclients increase 'ulimit -n'."
    ));
    let maxclients = const { table::id("maxclients") };
    config.replace(maxclients, Value::Int(i64::from(most.max(1))));
    Settings::of(config)
}

fn write_pid_file(settings: &Settings, background: bool) -> Option<PidFile> {
    let default = background.then(|| pid_file::DEFAULT_PID_FILE.into());
    settings.pidfile.clone().or(default).and_then(|path| PidFile::write(&path))
}
