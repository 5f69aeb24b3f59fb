//! The entry point and the defaults of the container image, which has no shell, and `maxmemory`
//! within a container's limit.
//!
//! | | |
//! |---|---|
//! | the program name `ochre-entrypoint` | runs the image's command line, as the official Redis image's script does |
//! | `OCHRE_PROTECTED_MODE=no` | changes the default of `protected-mode`, as that image does |
//! | `OCHRE_INITIAL_CONFIG=PATH` | a template for the configuration file, if that file does not exist yet |
//! | `OCHRE_KEEP_ONLY_STATE=yes` | each start reduces that file to what failovers have written into it |
//!
//! A sentinel, and a server that sentinels manage, keep their state in their configuration file. So the
//! file must be in a volume, and only the first start may fill it. A rewrite also stores all settings there.
//! Where those come from `--include`, as in the Helm chart, their copies would outlive a rollback.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::anyhow;
use ochre_config::Settings;
use ochre_config::parse::words_of;
use ochre_disk as disk;
use ochre_engine::commands::config::set_container_limit;
use ochre_engine::engine::Engine;

use crate::process::usage::{container_limit, memory_max};
use crate::process::{log, reason, text_file};

/// Under the name `ochre-entrypoint`, replaces this process. Returns an exit code if that fails.
pub(crate) fn enter(args: &[OsString]) -> Option<ExitCode> {
    let (name, words) = args.split_first()?;
    if Path::new(name).file_name()? != "ochre-entrypoint" {
        return None;
    }
    let is_for_server = |word: &[u8]| word.starts_with(b"-") || word.ends_with(b".conf");
    let (program, words) = match words.split_first() {
        Some((first, rest)) if !is_for_server(first.as_encoded_bytes()) => (first.clone(), rest),
        _ => ("ochre-server".into(), words),
    };
    let error = Command::new(&program).args(words).exec();
    eprintln!("Cannot run {}: {}. This image has no shell.", program.display(), reason(&error));
    Some(ExitCode::from(127))
}

/// Whether the image has switched protected mode off by default.
pub(crate) fn is_unprotected() -> bool {
    std::env::var_os("OCHRE_PROTECTED_MODE").is_some_and(|value| value == "no")
}

/// Creates the configuration file that the arguments name from its template, or trims the one that exists.
pub(crate) fn prepare_config(args: &[OsString]) -> anyhow::Result<()> {
    let Some(first) = args.first() else { return Ok(()) };
    let file = Path::new(first);
    if first.as_encoded_bytes().starts_with(b"-") {
        return Ok(());
    }
    if disk::may_exist(file) {
        return keep_only_state(file)
            .map_err(|error| anyhow!("Cannot rewrite {}: {}", file.display(), reason(&error)));
    }

    let Some(template) = std::env::var_os("OCHRE_INITIAL_CONFIG") else { return Ok(()) };
    let copied =
        text_file::read(Path::new(&template)).and_then(|text| disk::replace_private(file, &text));
    copied.map_err(|error| {
        anyhow!("Cannot create {} from {}: {}", file.display(), template.display(), reason(&error))
    })
}

/// Removes the settings from a configuration file, if the environment asks for that.
fn keep_only_state(file: &Path) -> std::io::Result<()> {
    if std::env::var_os("OCHRE_KEEP_ONLY_STATE").is_none_or(|value| value != "yes") {
        return Ok(());
    }

    let old = text_file::read(file)?;
    let lines = old.split_inclusive(|byte| *byte == b'\n');
    let new = Vec::from_iter(lines.filter(|line| is_state(line))).concat();
    if new == old { Ok(()) } else { disk::replace(file, &new) }
}

/// Whether a line has something that only this node knows: its role, or a sentinel's votes and peers.
fn is_state(line: &[u8]) -> bool {
    const OF_SENTINEL: &str =
        "myid monitor current-epoch config-epoch leader-epoch known-replica known-sentinel";

    let words = words_of(&line.trim_ascii().to_ascii_lowercase()).unwrap_or_default();
    match &words[..] {
        [name, ..] if name == b"replicaof" || name == b"slaveof" => true,
        [name, option, ..] if name == b"sentinel" => {
            OF_SENTINEL.split(' ').any(|it| it.as_bytes() == option)
        }
        _ => false,
    }
}

/// The container's memory limit in bytes, as it is now.
pub(crate) fn limit() -> Option<u64> {
    container_limit().map(|bytes| bytes as u64)
}

/// Passes a changed limit of the container to the configuration. Call it once a second.
pub(crate) fn follow_limit(engine: &Engine, settings: &Settings) {
    let limit = limit();
    if limit == settings.container_limit || engine.is_sentinel() {
        return;
    }

    set_container_limit(engine, limit);

    let settings = &engine.settings();
    let shown = limit.map_or("gone".to_owned(), |bytes| format!("now {} MB", bytes >> 20));
    let maxmemory = settings.maxmemory >> 20;
    log::notice(&format!("The container's memory limit is {shown}. maxmemory is {maxmemory} MB"));
    check_maxmemory(settings);
}

/// The bytes of the container that a server with so many bytes of data needs.
pub(crate) fn size_for(data: u64) -> u64 {
    data.saturating_add(data / 5 + (20 << 20))
}

/// Warns if a full server would exceed the memory of its container or machine.
pub(crate) fn check_maxmemory(settings: &Settings) {
    let maxmemory = settings.maxmemory;
    if let Some(limit) = settings.container_limit.filter(|_| maxmemory == 0) {
        log::warning(&format!(
            "WARNING: the container's memory limit is {} MB, but maxmemory is not set. The server \
             evicts nothing, and refuses writes when its data reaches the limit. Set maxmemory below it, in bytes or \
             as a percentage.",
            limit >> 20
        ));
    }

    let needed = size_for(maxmemory);
    let limit = memory_max() as u64;
    if maxmemory > 0 && needed > limit {
        log::warning(&format!(
            "WARNING: maxmemory is {} MB, so a full server needs {} MB, but this process may use only \
             {} MB. It will have no room for large commands, snapshots and replicas. Lower maxmemory, or raise the limit.",
            maxmemory >> 20,
            needed >> 20,
            limit >> 20
        ));
    }
}
