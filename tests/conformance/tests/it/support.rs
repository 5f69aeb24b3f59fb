//! Small helpers that tests of several subjects share.

use std::path::Path;
use std::process::Command;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, Value};

/// Starts Ochre with the DEBUG command enabled.
pub(crate) fn debug_server(options: &[&str]) -> Server {
    Server::ochre(&[&["--enable-debug-command", "yes"], options].concat())
}

/// Returns a reply as plain text. The items of an array are joined by spaces.
pub(crate) fn text_of(value: &Value) -> String {
    match value {
        Value::Bulk(text) | Value::Status(text) | Value::Error(text) => {
            String::from_utf8_lossy(text).into_owned()
        }
        Value::Array(values) | Value::Push(values) => {
            values.iter().map(text_of).collect::<Vec<_>>().join(" ")
        }
        other => format!("{other:?}"),
    }
}

/// Runs a command and returns its reply as plain text.
pub(crate) fn reply_text(client: &mut Client, words: &[&str]) -> String {
    text_of(&client.cmd(words))
}

/// Returns the items of an array reply as strings.
pub(crate) fn strings_of(value: &Value) -> Vec<String> {
    let Value::Array(items) = value else { panic!("{value:?}") };
    let text =
        |item: &Value| String::from_utf8_lossy(item.bytes().unwrap_or_default()).into_owned();
    items.iter().map(text).collect()
}

/// Waits until exactly `count` clients are blocked.
pub(crate) fn await_blocked(client: &mut Client, count: usize) {
    wait_until("clients wait", || client.info("clients", "blocked_clients") == count.to_string());
}

/// Whether the AOF is on, and no rewrite runs or waits.
pub(crate) fn has_complete_aof(client: &mut Client) -> bool {
    let info = reply_text(client, &["INFO", "persistence"]);
    let lines = ["aof_enabled:1", "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
    lines.iter().all(|line| info.contains(line))
}

/// Creates an executable shell script that runs `line`.
///
/// A child process writes the file. If this process did, a fork by another test could inherit the
/// open file, and running the script would fail with "Text file busy".
pub(crate) fn write_script(path: &Path, line: &str) {
    const WRITE: &str = r#"printf '#!/bin/sh\n%s\n' "$1" > "$2" && chmod 755 "$2""#;
    let status = Command::new("sh").args(["-c", WRITE, "sh", line]).arg(path).status().unwrap();
    assert!(status.success(), "cannot write {}", path.display());
}
