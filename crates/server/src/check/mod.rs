//! The file checkers. They run when the binary is invoked as `ochre-check-rdb` or `ochre-check-aof`
//! (through links, as in Redis), or with `--check-rdb` or `--check-aof` as the first argument.
//!
//! They share the server's binary because they need its readers. Only `--fix` and
//! `--truncate-to-timestamp` modify files.
//!
//! Exit code: 0 if the file is valid or was repaired, 1 otherwise. The report goes to the standard
//! output.

mod aof;
mod rdb;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

/// Line-oriented writer for the report.
struct Report<W>(W);

impl<W: Write> Report<W> {
    fn line(&mut self, text: &str) {
        // The exit code is still delivered if stdout was closed early.
        drop(writeln!(self.0, "{text}"));
    }

    /// Prints a prompt without a newline.
    fn ask(&mut self, text: &str) {
        // Ignore write errors: the exit code still reports the result.
        drop(write!(self.0, "{text}").and_then(|()| self.0.flush()));
    }
}

/// Runs a checker if the process was invoked as one. `args[0]` is the program name.
pub(crate) fn dispatch(args: &[OsString]) -> Option<ExitCode> {
    let (program, rest) = args.split_first()?;
    let name = Path::new(program).file_name()?.to_string_lossy();
    let (tool, rest) = match rest.split_first() {
        Some((first, rest)) if first == "--check-rdb" => ("check-rdb", rest),
        Some((first, rest)) if first == "--check-aof" => ("check-aof", rest),
        _ if name.ends_with("check-rdb") => ("check-rdb", rest),
        _ if name.ends_with("check-aof") => ("check-aof", rest),
        _ => return None,
    };
    let mut report = Report(std::io::stdout().lock());
    let good = match tool {
        "check-rdb" => rdb::run(rest, &mut report),
        _ => aof::run(rest, &mut report, &mut std::io::stdin().lock()),
    };
    Some(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Whether an RDB file passes the checker.
#[cfg(test)]
pub(crate) fn is_good_snapshot(bytes: &[u8]) -> bool {
    rdb::check(bytes, bytes.len() as u64, "", &mut Report(std::io::sink())).is_some()
}
