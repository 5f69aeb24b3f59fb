//! The sentinel's configuration file, which holds its state. It is rewritten and fsynced before a
//! change is announced.
//!
//! A temporary file is fsynced and renamed, and the directory is fsynced, so a crash leaves the old
//! or the new file. Failure: the old file stays, the error is logged, and the next change tries
//! again.

use std::io;
use std::path::Path;

use ochre_config::parse::words_of;
use ochre_config::rewrite::quote_user_line;
use ochre_config::value::word;
use ochre_sentinel::{Sentinel, rewrite};

use crate::process::text_file;

/// The users, as the file declares them.
pub(super) struct UserLines {
    pub(super) lines: Vec<Vec<u8>>,
    /// Whether the user `default` needs no password.
    pub(super) is_open: bool,
}

/// Saves the state. `users` and `level` replace the `user` and `loglevel` lines if given.
pub(super) fn save(
    path: &Path,
    machine: &Sentinel,
    users: Option<&UserLines>,
    level: Option<&str>,
) -> io::Result<()> {
    let mut text = text_file::read(path)?;
    if let Some(users) = users {
        // A start refuses `requirepass` beside a user `default` who needs no password.
        if users.is_open {
            text = with_lines(&text, b"requirepass", &[]);
        }
        let lines: Vec<_> = users.lines.iter().map(|line| quote_user_line(line)).collect();
        text = with_lines(&with_lines(&text, b"role", &[]), b"user", &lines);
    }
    if let Some(level) = level {
        text = with_lines(&text, b"loglevel", &[format!("loglevel {level}").into_bytes()]);
    }
    let text = rewrite::rewritten(&text, &machine.lines(), words_of, quote);
    text_file::replace(path, &text)
}

fn quote(text: &str) -> String {
    String::from_utf8_lossy(&word(text.as_bytes())).into_owned()
}

/// Returns `text` with all lines of directive `name` replaced by `new`.
fn with_lines(text: &[u8], name: &[u8], new: &[Vec<u8>]) -> Vec<u8> {
    let is_of_it = |line: &[u8]| {
        let words = words_of(line.trim_ascii()).unwrap_or_default();
        words.first().is_some_and(|word| word.eq_ignore_ascii_case(name))
    };
    let old = text.strip_suffix(b"\n").unwrap_or(text).split(|byte| *byte == b'\n');
    let mut lines: Vec<&[u8]> = old.filter(|line| !is_of_it(line)).collect();
    lines.extend(new.iter().map(Vec::as_slice));
    let mut text = lines.join(&b'\n');
    text.push(b'\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_when_they_must_be() {
        for (word, shown) in
            [("abc", "abc"), ("", "\"\""), ("a b", "\"a b\""), ("a\"", "\"a\\\"\"")]
        {
            assert_eq!(quote(word), shown);
        }
    }

    #[test]
    fn lines_of_users_are_replaced() {
        let text = with_lines(b"port 1\nuser a on\n# x\n", b"user", &[b"user b off".to_vec()]);
        assert_eq!(text, b"port 1\n# x\nuser b off\n");
    }
}
