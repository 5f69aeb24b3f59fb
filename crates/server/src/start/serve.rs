//! Runs the standalone server, from a parsed configuration to process exit.
//!
//! Order: daemonize and set up supervision while single-threaded, log the banner, set process
//! limits, then run the server ([`crate::start::running`]). The PID and socket files are removed at
//! shutdown.

use std::process::ExitCode;

use ochre_config::store::Notice;
use ochre_config::{Config, Settings, Value, table};
use ochre_engine::version::{OCHRE, REPORTED};

use crate::persist::aof::recover::Until;
use crate::process::background::{self, PidFile};
use crate::process::supervise::Manager;
use crate::process::{log, open_files};
use crate::sockets::listening::Early;
use crate::start::running::{self, Running};

/// Serves until shutdown and returns the exit code. `bare` means that no arguments were given;
/// `until` is the recovery target.
pub(crate) fn serve(
    config: Config,
    notices: &[Notice],
    bare: bool,
    until: Option<&Until>,
) -> ExitCode {
    match run(config, notices, bare, until) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::warning(&format!("{error}"));
            ExitCode::FAILURE
        }
    }
}

fn run(
    mut config: Config,
    notices: &[Notice],
    bare: bool,
    until: Option<&Until>,
) -> anyhow::Result<()> {
    let settings = Settings::of(&config);
    let manager = Manager::find(settings.supervised, |name| std::env::var(name).ok());
    let background = settings.daemonize && manager == Manager::Nobody;
    let mut early = Early::default();
    if background {
        early = Early::open(&settings);
        background::daemonize().map_err(|error| anyhow::anyhow!("Failed to daemonize: {error}"))?;
    }
    first_lines(bare);
    for notice in notices {
        log::warning(&notice.to_string());
    }
    manager.begin();
    let settings = fit_clients(&mut config, settings);
    let mut pid_file = None;
    let listens = || pid_file = write_pid_file(&settings, background);
    let result = running::start(config, &settings, &manager, until, (early, listens))
        .and_then(Running::wait);
    if let Some(file) = pid_file {
        file.remove();
    }
    result?;
    log::warning("Ochre is now ready to exit, bye bye...");
    Ok(())
}

fn first_lines(bare: bool) {
    log::notice("oO0OoO0OoO0Oo Ochre is starting oO0OoO0OoO0Oo");
    log::notice(&format!(
        "Ochre version={OCHRE}, redis version={REPORTED}, bits={}, pid={}, just started",
        usize::BITS,
        std::process::id()
    ));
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
    let Err(most) = open_files::allow(wanted, settings.io_threads.max(1)) else { return settings };
    log::warning(&format!(
        "You requested maxclients of {wanted}, which needs more open files than the system allows: \
         maxclients has been reduced to {most}. If you need higher maxclients increase 'ulimit -n'."
    ));
    let maxclients = const { table::id("maxclients") };
    config.replace(maxclients, Value::Int(i64::from(most.max(1))));
    Settings::of(config)
}

fn write_pid_file(settings: &Settings, background: bool) -> Option<PidFile> {
    let default = background.then(|| background::DEFAULT_PID_FILE.into());
    settings.pidfile.clone().or(default).and_then(|path| PidFile::write(&path))
}
