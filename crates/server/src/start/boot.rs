//! Startup: parses the arguments, builds the configuration and starts the server.
//!
//! Failure: argument and configuration errors go to stderr in Redis' format; later errors go to the
//! log. Both exit with code 1.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail};
use ochre_config::{Settings, VALKEY};
use ochre_engine::version::{BUILD, OCHRE, REPORTED};

use crate::check;
use crate::persist::aof::recover::{self, Recovery, Until};
use crate::persist::aof::{self, undo};
use crate::persist::safety_copies;
use crate::process::configuration::{defaults, load};
use crate::process::huge_pages::HugePages;
use crate::process::supervise::Manager;
use crate::process::{container, title};
use crate::start::{running, serve};

const USAGE: &str = include_str!("help.txt");

/// Runs `ochre-server` with the process arguments until shutdown. Takes over the process: changes
/// the working directory, limits and signal handlers, and may exit or abort.
pub fn run() -> ExitCode {
    #[cfg(debug_assertions)]
    ochre_disk::testing::remote::attach();
    run_with(title::arguments())
}

/// Runs `ochre-server` with the given arguments, the program's name first. It is the `main` of a
/// simulated process.
pub fn run_with(mut args: Vec<OsString>) -> ExitCode {
    crate::process::instance::own_process();
    // Run this before spawning threads, or their first allocations would get huge pages.
    HugePages::begin();
    ochre_modules::register_types();
    if let Some(code) = container::enter(&args) {
        return code;
    }

    if let [program, option, ..] = &args[..]
        && (option == "-v" || option == "--version")
    {
        println!("{}", version_line(Path::new(program)));
        return ExitCode::SUCCESS;
    }

    if let Some(code) = check::dispatch(&args) {
        return code;
    }

    let as_sentinel = crate::sentinel::is_asked_for(&args);
    args.drain(..args.len().min(1));
    match args.first().and_then(|arg| arg.to_str()) {
        Some("-h" | "--help") => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        Some(undo::OPTION) => return extract(&args[1..]).unwrap_or_else(report),
        _ => {}
    }
    if let Err(text) = container::prepare_config(&args) {
        eprintln!("{text}");
        return ExitCode::FAILURE;
    }
    if as_sentinel {
        return run_sentinel(&args);
    }
    run_server(args).unwrap_or_else(report)
}

/// The output of `--version`. Under a name of Redis or Valkey it has their form, and no second
/// version number, because start scripts search it for one.
fn version_line(program: &Path) -> String {
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    let build = format!("malloc=jemalloc bits={}", usize::BITS);

    match name.split_once('-') {
        Some(("redis", _)) => format!("Redis server v={REPORTED} sha=00000000:0 {build} build=0"),
        Some(("valkey", _)) => format!("Valkey server v={VALKEY} sha=00000000:0 {build} build=0"),
        // Client libraries read the first dotted number as the Redis version.
        _ => format!("Ochre server v={REPORTED} {build} build={BUILD} ochre={OCHRE}"),
    }
}

/// Prints an error that occurs before the log is open.
fn report(error: anyhow::Error) -> ExitCode {
    eprintln!("{}", error.to_string().trim_end());
    ExitCode::FAILURE
}

/// Runs as a server until shutdown, or lists the recovery points.
fn run_server(mut args: Vec<OsString>) -> anyhow::Result<ExitCode> {
    let bare = args.is_empty();
    // Loading the configuration changes the working directory.
    let dir = ochre_os::process::directory().unwrap_or_default();
    let only_lists = take_flag(&mut args, "--recover-list");
    let lists_copies = take_flag(&mut args, "--list-copies");
    let erases_copies = take_flag(&mut args, "--erase-copies");
    let recovery = take_recovery(&mut args)?;
    let (config, notices) = load(defaults()?, &args)?;
    if only_lists {
        return Ok(list(&Settings::of(&config), recovery.until));
    }
    if lists_copies || erases_copies {
        safety_copies::list(&Settings::of(&config), erases_copies && !lists_copies)?;
        return Ok(ExitCode::SUCCESS);
    }
    if recovery.until.is_some() && recovery.from.is_none() && !Settings::of(&config).append_only {
        bail!("--recover-until replays the AOF and requires 'appendonly yes'");
    }
    let mode = if Settings::of(&config).cluster.enabled { "[cluster]" } else { "" };
    title::take(&config, mode, &dir);
    crate::process::crash::install();
    Ok(serve::serve(config, &notices, bare, running::Purpose::Data(&recovery), &dir))
}

/// Runs as a sentinel until shutdown.
fn run_sentinel(args: &[OsString]) -> ExitCode {
    // Loading the configuration changes the working directory.
    let dir = ochre_os::process::directory().unwrap_or_default();
    match crate::sentinel::configuration(args) {
        Ok((config, loaded)) => {
            title::take(&config, "[sentinel]", &dir);
            crate::process::crash::install();
            let purpose = running::Purpose::Sentinel(&loaded);
            serve::serve(config, &loaded.notices, false, purpose, &dir)
        }
        Err(error) => report(error),
    }
}

/// Runs as the child process that extracts deleted keys for a recovery. The first argument is the
/// directory of the retained files.
fn extract(args: &[OsString]) -> anyhow::Result<ExitCode> {
    // If memory runs out, the kernel should end this process and not the server.
    drop(ochre_os::platform::set_oom_score(1000));
    let (dir, options) = args.split_first().context("the held directory is missing")?;
    let (config, _) = load(defaults()?, options)?;
    let settings = Settings::of(&config);
    let parts = running::assemble(config, &settings, &Manager::Nobody, false)?;
    undo::exit_before_memory_ends()?;
    parts.host.cold.follow(parts.engine, &settings)?;
    parts.host.cold.unlink()?;
    // The server has run without each write that fails here.
    parts.engine.loading.set_skips_unloadable(true);
    aof::extract::run(parts.engine, dir.as_ref())?;
    Ok(ExitCode::SUCCESS)
}

/// Removes an option without a value from `args`. Returns whether it was there.
fn take_flag(args: &mut Vec<OsString>, flag: &str) -> bool {
    args.extract_if(.., |arg| arg == flag).count() > 0
}

/// Removes an option and its value from `args`, and returns the value. `needs` describes it.
fn take_option(
    args: &mut Vec<OsString>,
    option: &str,
    needs: &str,
) -> anyhow::Result<Option<OsString>> {
    let Some(at) = args.iter().position(|arg| arg == option) else { return Ok(None) };
    args.remove(at);
    if at == args.len() {
        bail!("{option} requires {needs}");
    }
    Ok(Some(args.remove(at)))
}

/// Removes the recovery options from `args`. They apply to this start only: as part of the
/// configuration they could be written to a file and applied again.
fn take_recovery(args: &mut Vec<OsString>) -> anyhow::Result<Recovery> {
    /// Options that keep a `--recover-from` server from changing the existing files. It may share
    /// its directory with the server that owns them.
    const WRITES_NOTHING: [&str; 12] = [
        "--appendonly",
        "no",
        "--save",
        "",
        "--dbfilename",
        "recovered.rdb",
        "--aof-load-truncated",
        "no",
        "--min-sync-replicas",
        "0",
        "--recovery-hold",
        "0",
    ];

    let skips_unloadable = take_flag(args, "--skip-unloadable");
    let until = take_option(args, "--recover-until", "a target (time:, offset: or before:)")?;
    let until = until.map(|text| Until::parse(&text.to_string_lossy())).transpose()?;

    let from =
        take_option(args, "--recover-from", "a directory")?.map(std::path::absolute).transpose();
    let from = from.map_err(|error| anyhow!("--recover-from: {error}"))?;
    if from.is_some() {
        if args.first().is_some_and(|arg| !arg.as_encoded_bytes().starts_with(b"--")) {
            bail!("--recover-from takes options, but no configuration file");
        }
        args.extend(WRITES_NOTHING.map(OsString::from));
    }
    Ok(Recovery { until, from, skips_unloadable })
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
