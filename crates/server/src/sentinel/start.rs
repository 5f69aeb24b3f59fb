//! Sentinel startup: arguments and configuration.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{anyhow, bail};
use ochre_base::clock::Now;
use ochre_config::parse::{self, Loaded};
use ochre_config::{Config, Environment, Settings, Value, table};
use ochre_engine::commands;
use ochre_sentinel::Sentinel;
use ochre_sentinel::addr::Host;
use ochre_sentinel::config::{Globals, myid_of};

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
pub(crate) fn configuration(args: &[OsString]) -> anyhow::Result<(Config, Loaded)> {
    let mut kept = Vec::new();
    for (at, arg) in args.iter().enumerate() {
        let has_value =
            args.get(at + 1).is_some_and(|next| !next.as_encoded_bytes().starts_with(b"--"));
        // After the file, `--sentinel` with values is a directive: `--sentinel announce-ip HOST`.
        let is_directive = at > 0 && has_value;
        if arg != "--sentinel" || is_directive {
            kept.push(arg.clone());
        }
    }
    load(&kept)
}

fn load(args: &[OsString]) -> anyhow::Result<(Config, Loaded)> {
    let dir = ochre_os::process::directory().map_err(|error| anyhow!(reason(&error)))?;
    let mut config = Config::new(&Environment { cores: 1, dir });
    config.replace(const { table::id("port") }, Value::Int(PORT));
    config.replace(const { table::id("protected-mode") }, Value::Bool(false));
    let (file, options) = match args.split_first() {
        Some((first, rest)) if !first.as_encoded_bytes().starts_with(b"-") => (first, rest),
        _ => {
            bail!("Sentinel needs config file on disk in order to save state. Exiting...");
        }
    };
    let shown = file.to_string_lossy().into_owned();
    let failed = |error: std::io::Error| {
        anyhow!("Fatal error, can't open config file '{shown}': {}", reason(&error))
    };
    let path = std::path::absolute(file).map_err(failed)?;
    let text = crate::process::text_file::read(&path).map_err(failed)?;
    ochre_disk::File::open_log(&path).map_err(|error| {
        anyhow!("Sentinel config file {shown} is not writable: {}. Exiting...", reason(&error))
    })?;
    config.set_file(path);
    let options: Vec<&[u8]> = options.iter().map(|arg| arg.as_encoded_bytes()).collect();
    let whole = parse::joined(&text, b"", &parse::options_text(&options));
    let mut loaded = parse::load_sentinel(&mut config, &whole, &Disk)
        .map_err(|error| anyhow!(error.report(REPORTED_AS)))?;
    loaded.drop_copies(&text);

    let commands = commands::table::renamed(&loaded.renames, true)
        .map_err(|(_, why)| fatal("", &why.to_string()))?;
    config.set_renames(loaded.renames.clone());
    check_users(&config, &loaded.users, &commands)?;
    // The file may come from a server. A sentinel has no data.
    config.replace(const { table::id("io-threads") }, Value::Int(1));
    config.replace(const { table::id("save") }, Value::Save(Vec::new()));
    config.replace(const { table::id("appendonly") }, Value::Bool(false));
    config.replace(const { table::id("cluster-enabled") }, Value::Bool(false));
    config.replace(const { table::id("maxmemory") }, Value::Memory(0));
    if Settings::of(&config).web.console.port != 0 {
        bail!("A sentinel has no console. Set console-port on the servers that it watches.");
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

fn random_hex(bytes: usize) -> anyhow::Result<String> {
    let mut random = vec![0; bytes];
    ochre_os::random::fill(&mut random)
        .map_err(|error| anyhow!("cannot get random bytes from the OS: {error}"))?;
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
) -> anyhow::Result<Sentinel> {
    let lines: Vec<_> = loaded.sentinel.iter().map(|(_, words)| words.clone()).collect();
    let myid = match myid_of(&lines) {
        Some(myid) => myid,
        None => random_hex(20)?,
    };

    let port = announced_port(settings);
    let mut globals = Globals::new(myid, port);
    globals.log_level = settings.log_level as usize;

    let mut machine = Sentinel::new(globals, Box::new(Machine), seed, now);
    machine.load(&lines).map_err(|(at, wrong)| {
        let (number, words) = loaded.sentinel.get(at).cloned().unwrap_or_default();
        let line = parse::without_secrets(&[b"sentinel ", &*words.join(&b' ')].concat());
        let text =
            format!("Reading the configuration file, at line {number}\n>>> '{line}'\n{wrong}");
        fatal("", &text)
    })?;
    Ok(machine)
}
