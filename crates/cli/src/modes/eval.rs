//! `--eval`, and with `--ldb` the script debugger of Redis and Valkey.

use std::path::Path;

use anyhow::{Result, anyhow};
use ochre_net::client::reason;

use crate::batch::Batch;
use crate::connection::string;
use crate::options::Options;
use crate::words::{Word, begins, split};
use crate::{out, say};

fn command(options: &Options, path: &Path) -> Result<Vec<Word>> {
    let script = std::fs::read(path)
        .map_err(|error| anyhow!("Can't open file '{}': {}", path.display(), reason(&error)))?;
    // The server names a script by the hash of its bytes, so its line ends stay.
    let script = ochre_base::typed::without_mark(&script).to_vec();
    let mut parts = options.command.splitn(2, |word| word == b",");
    let keys = parts.next().unwrap_or_default();
    let args = parts.next().unwrap_or_default();
    Ok([&["EVAL".into(), script, keys.len().to_string().into()], keys, args].concat())
}

pub(super) fn run(options: &Options, path: &Path) -> Result<()> {
    let Some(mode) = options.debugger else {
        return Batch::new(options, false).run_alone(&command(options, path)?);
    };
    say!("Lua debugging session started. Type help for its commands, restart, or quit.\n");
    while debug(options, mode, &command(options, path)?)? {}
    Ok(())
}

/// Runs one session. Returns whether the user wants another.
fn debug(options: &Options, mode: &str, eval: &[Word]) -> Result<bool> {
    let mut connection = options.target.connect()?;
    connection.ask(&["SCRIPT", "DEBUG", mode])?;
    let mut reply = connection.call(eval)?;

    // The debugger answers with lines. The script's own reply follows the last of them.
    while let Some(lines) = reply.items() {
        let lines = Vec::from_iter(lines.iter().map(string));
        for line in lines.iter().filter(|line| *line != "<endsession>") {
            say!("{line}");
        }
        if lines.iter().any(|line| line == "<endsession>") {
            reply = connection.reply()?;
            break;
        }

        let words = loop {
            let Ok(line) = out::ask("lua debugger> ") else { return Ok(false) };
            match line.split_once(' ').filter(|(name, _)| ["e", "eval"].contains(name)) {
                Some((name, code)) => break vec![name.into(), code.into()],
                None => match split(line.as_bytes()) {
                    Some(words) if !words.is_empty() => break words,
                    Some(_) => {}
                    None => say!("Invalid argument(s)"),
                },
            }
        };

        if begins(&words, "quit") || begins(&words, "restart") {
            return Ok(begins(&words, "restart"));
        }
        reply = connection.call(&words)?;
    }

    say!("");
    out::write(&options.style.reply(&[], &reply));
    say!(
        "\n(Lua debugging session ended{})",
        if mode == "yes" { " -- dataset changes rolled back" } else { "" }
    );
    Ok(false)
}
