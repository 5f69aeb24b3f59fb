//! Sentinel startup: arguments and configuration.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::Path;

use ochre_base::clock::Now;
use ochre_config::parse::{self, Loaded};
use ochre_config::{Config, Settings, Surroundings, Value, table};
use ochre_engine::commands;
use ochre_sentinel::addr::Host;
use ochre_sentinel::config::{Globals, myid_of};
use ochre_sentinel::{Mutation, Sentinel};

use crate::process::configuration::{Disk, REPORTED_AS, check_users, fatal, prepare};
use crate::process::reason;

/// The default port of a sentinel.
const PORT: i64 = 26379;

/// Whether an option or the program name selects sentinel mode.
pub(crate) fn is_asked_for(args: &[OsString]) -> bool {
    let name = args.first().map(|name| Path::new(name).file_name().unwrap_or_default());
    let by_name = name.and_then(|name| name.to_str()).is_some_and(|name| name.contains("sentinel"));
    by_name || args.iter().skip(1).any(|arg| arg == "--sentinel")
}

/// Reads a sentinel's configuration. `args` excludes the program name.
pub(crate) fn configuration(args: &[OsString]) -> Result<(Config, Loaded), String> {
    // After the file, `--sentinel` with values is a directive, as in `--sentinel announce-ip HOST`.
    let has_values = |at: usize| {
        at > 0 && args.get(at + 1).is_some_and(|it| !it.as_encoded_bytes().starts_with(b"--"))
    };
    let kept = args.iter().enumerate().filter(|(at, arg)| *arg != "--sentinel" || has_values(*at));
    let args = Vec::from_iter(kept.map(|(_, arg)| arg.clone()));
    load(&args)
}

fn load(args: &[OsString]) -> Result<(Config, Loaded), String> {
    let folder = ochre_os::process::directory().map_err(|error| reason(&error))?;
    let mut config = Config::new(&Surroundings { cores: 1, folder });
    config.replace(const { table::id("port") }, Value::Int(PORT));
    config.replace(const { table::id("protected-mode") }, Value::Bool(false));
    let (file, options) = match args.split_first() {
        Some((first, rest)) if !first.as_encoded_bytes().starts_with(b"-") => (first, rest),
        _ => {
            return Err(
                "Sentinel needs config file on disk in order to save state. Exiting...".into()
            );
        }
    };
    let shown = file.to_string_lossy().into_owned();
    let failed = |error: std::io::Error| {
        format!("Fatal error, can't open config file '{shown}': {}", reason(&error))
    };
    let path = std::path::absolute(file).map_err(failed)?;
    let text = crate::process::text_file::read(&path).map_err(failed)?;
    ochre_disk::File::open_log(&path).map_err(|error| {
        format!("Sentinel config file {shown} is not writable: {}. Exiting...", reason(&error))
    })?;
    config.set_file(path);
    let options: Vec<&[u8]> = options.iter().map(|arg| arg.as_encoded_bytes()).collect();
    let text = parse::joined(&text, b"", &parse::options_text(&options));
    let loaded = parse::load_sentinel(&mut config, &text, &Disk)
        .map_err(|error| error.report(REPORTED_AS))?;
    let commands =
        commands::table::renamed(&loaded.renames, true).map_err(|(_, why)| fatal("", why))?;
    config.set_renames(loaded.renames.clone());
    check_users(&config, &loaded.users, &commands)?;
    // The file may come from a server. A sentinel has no data.
    config.replace(const { table::id("io-threads") }, Value::Int(1));
    config.replace(const { table::id("save") }, Value::Save(Vec::new()));
    config.replace(const { table::id("appendonly") }, Value::Bool(false));
    config.replace(const { table::id("cluster-enabled") }, Value::Bool(false));
    config.replace(const { table::id("maxmemory") }, Value::Memory(0));
    if Settings::of(&config).web.console.port != 0 {
        return Err(
            "A sentinel has no console. Set console-port on the servers that it watches.".into()
        );
    }
    config.set_users(loaded.users.clone());
    prepare(&mut config)?;
    Ok((config, loaded))
}

/// The machine that the process runs on.
struct Machine;

impl Host for Machine {
    fn resolve(&mut self, host: &str) -> Option<IpAddr> {
        // Use the resolver's first address, whether IPv4 or IPv6.
        ochre_os::net::resolve(host, 0).ok()?.first().map(|addr| addr.ip())
    }

    fn is_executable(&mut self, path: &str) -> bool {
        let meta = ochre_disk::metadata(Path::new(path));
        meta.is_ok_and(|meta| !meta.is_directory && meta.mode & 0o111 != 0)
    }
}

fn random_hex(bytes: usize) -> Result<String, String> {
    let mut random = vec![0; bytes];
    ochre_os::random::fill(&mut random)
        .map_err(|error| format!("cannot get random bytes from the OS: {error}"))?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// The announced port: the TLS port if links use TLS.
fn announced_port(settings: &Settings) -> u16 {
    let by_tls = settings.tls.replication && settings.tls.port != 0;
    if by_tls || settings.port == 0 { settings.tls.port } else { settings.port }
}

/// Builds the state machine from the `sentinel` lines of the configuration.
pub(crate) fn machine(
    loaded: &Loaded,
    settings: &Settings,
    now: Now,
    seed: u64,
) -> Result<Sentinel, String> {
    let lines: Vec<_> = loaded.sentinel.iter().map(|(_, words)| words.clone()).collect();
    let myid = match myid_of(&lines) {
        Some(myid) => myid,
        None => random_hex(20)?,
    };
    let port = announced_port(settings);
    let mut globals = Globals::new(myid, port);
    globals.password = String::from_utf8_lossy(&settings.requirepass).into_owned();
    globals.log_level = settings.log_level as usize;
    let mut machine = Sentinel::new(globals, Box::new(Machine), seed, now);
    machine.plant(ochre_os::simulation::planted().and_then(Mutation::named));
    machine.load(&lines).map_err(|(at, wrong)| {
        let (number, words) = loaded.sentinel.get(at).cloned().unwrap_or_default();
        let line = String::from_utf8_lossy(&words.join(&b' ')).into_owned();
        let text = format!(
            "Reading the configuration file, at line {number}\n>>> 'sentinel {line}'\n{wrong}"
        );
        fatal("", &text)
    })?;
    Ok(machine)
}
