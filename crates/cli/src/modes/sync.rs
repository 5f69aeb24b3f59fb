//! `--rdb` and `--replica`: the client acts as a replica.
//!
//! After SYNC the server sends line feeds while it prepares, and then `$LENGTH` or `$EOF:MARK` with
//! the snapshot. A mark of 40 bytes also follows the snapshot.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use ochre_net::client::reason;

use crate::connection::Connection;
use crate::options::Options;
use crate::print::csv;
use crate::target::Target;
use crate::words::text;
use crate::{out, say, warn};

enum End {
    Length(u64),
    Mark(Vec<u8>),
}

/// Sends REPLCONF. Returns whether the server has accepted the setting.
fn configure(connection: &mut Connection, name: &str, value: &str) -> Result<bool> {
    warn!("sending REPLCONF {name} {value}");
    let reply = connection.call(&["REPLCONF", name, value])?;
    if let Some(error) = reply.error() {
        warn!("REPLCONF {name} error: {}", text(error));
    }
    Ok(reply.error().is_none())
}

fn begin(connection: &mut Connection) -> Result<End> {
    connection.send(&["SYNC"])?;
    let line = loop {
        let received = connection.client.received();
        let Some(end) = received.iter().position(|byte| *byte == b'\n') else {
            ensure!(received.len() < 4096, "Error: Protocol error, the reply to SYNC is too long");
            connection.receive()?;
            continue;
        };
        let line = text(received[..end].trim_ascii());
        connection.client.consume(end + 1);
        if !line.is_empty() {
            break line;
        }
    };
    match (line.strip_prefix("$EOF:"), line.strip_prefix('$').map(str::parse)) {
        (Some(mark), _) if mark.len() == 40 => Ok(End::Mark(mark.into())),
        (_, Some(Ok(length))) => Ok(End::Length(length)),
        _ => bail!("SYNC with master failed: {line}"),
    }
}

/// Passes the snapshot to `write`. Returns its length.
fn transfer(
    connection: &mut Connection,
    end: &End,
    mut write: impl FnMut(&[u8]) -> Result<()>,
) -> Result<u64> {
    let mut done = 0;
    loop {
        let received = connection.client.received();
        let (count, is_last) = match end {
            End::Length(length) => {
                let count = (length - done).min(received.len() as u64) as usize;
                (count, done + count as u64 == *length)
            }
            // The last bytes are held back, because they may be the mark.
            End::Mark(mark) => {
                (received.len().saturating_sub(mark.len()), received.ends_with(mark))
            }
        };

        write(&received[..count])?;
        done += count as u64;
        let mark = if is_last && matches!(end, End::Mark(_)) { received.len() - count } else { 0 };
        connection.client.consume(count + mark);

        if is_last {
            return Ok(done);
        }
        connection.receive()?;
    }
}

/// Downloads a snapshot. An existing file is replaced only by a complete one.
pub(crate) fn download(target: &Target, path: &Path, functions_only: bool) -> Result<()> {
    let mut connection = target.connect()?;
    configure(&mut connection, "capa", "eof")?;
    configure(&mut connection, "rdb-only", "1")?;
    if functions_only {
        ensure!(
            configure(&mut connection, "rdb-filter-only", "functions")?,
            "Failed requesting functions only RDB from server, aborting"
        );
    }

    let end = begin(&mut connection)?;
    let name = path.display();
    let bar = match end {
        End::Length(length) => {
            warn!("SYNC sent to master, writing {length} bytes to '{name}'");
            out::progress(length, "bytes")
        }
        End::Mark(_) => {
            warn!(
                "SYNC sent to master, writing bytes of bulk transfer until EOF marker to '{name}'"
            );
            indicatif::ProgressBar::hidden()
        }
    };

    let length = if path == Path::new("-") {
        transfer(&mut connection, &end, |bytes| {
            out::write(bytes);
            Ok(())
        })?
    } else {
        save(path, |file| {
            transfer(&mut connection, &end, |bytes| {
                bar.inc(bytes.len() as u64);
                file.write_all(bytes).map_err(|error| {
                    anyhow::anyhow!("Error writing data to file: {}", reason(&error))
                })
            })
        })?
    };
    drop(bar);

    match end {
        End::Length(_) => warn!("Transfer finished with success."),
        End::Mark(_) => warn!("Transfer finished with success after {length} bytes"),
    }
    Ok(())
}

/// Writes a regular file under another name first. A device, a pipe or a link is written directly.
fn save(path: &Path, write: impl FnOnce(&mut File) -> Result<u64>) -> Result<u64> {
    let open = |path: &Path, is_new| {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).create_new(is_new);
        options.open(path).map_err(|error| {
            anyhow::anyhow!("Error opening '{}': {}", path.display(), reason(&error))
        })
    };
    let existing = fs::symlink_metadata(path).ok();
    if existing.as_ref().is_some_and(|file| !file.is_file()) {
        return write(&mut open(path, false)?);
    }
    // The file must be new, because it is renamed or removed in the end.
    let mut partial = path.with_added_extension("partial");
    while fs::symlink_metadata(&partial).is_ok() {
        partial.add_extension("partial");
    }
    let mut file = open(&partial, true)?;
    if let Some(old) = existing {
        file.set_permissions(old.permissions())?;
    }
    let saved = write(&mut file).and_then(|length| {
        file.sync_all()
            .and_then(|()| fs::rename(&partial, path))
            .with_context(|| format!("Error saving '{}'", path.display()))?;
        Ok(length)
    });
    // The first error is the one to report.
    saved.inspect_err(|_| drop(fs::remove_file(&partial)))
}

/// Prints the replication stream until the server closes it.
pub(super) fn follow(options: &Options) -> Result<()> {
    let mut connection = options.target.connect()?;
    configure(&mut connection, "capa", "eof")?;
    configure(&mut connection, "rdb-filter-only", "")?;

    let end = begin(&mut connection)?;
    match end {
        End::Length(length) => {
            warn!("Full resync with master, discarding {length} bytes of bulk transfer...");
        }
        End::Mark(_) => {
            warn!("Full resync with master, discarding bytes of bulk transfer until EOF marker...");
        }
    }

    let length = transfer(&mut connection, &end, |_| Ok(()))?;
    if let End::Mark(_) = end {
        warn!(
            "Full resync done after {length} bytes. Logging commands from master.\nsending REPLCONF ACK 0"
        );
        connection.send(&["REPLCONF", "ACK", "0"])?;
    } else {
        warn!("Full resync done. Logging commands from master.");
    }

    loop {
        say!("{}", csv(&connection.reply()?));
    }
}
