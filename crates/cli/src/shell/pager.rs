//! Shows long output one screen at a time, and asks questions that one key answers.

use std::io;

use rustix::termios::{self, LocalModes};

use crate::interrupt;
use crate::out::{self, TerminalMode};

/// Asks a question, and returns the pressed key in lower case. Ctrl-C is an ordinary key here.
pub(super) fn ask_key(question: &str) -> Option<u8> {
    let _mode = TerminalMode::without(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG)?;
    // Keys that were typed ahead must not answer the question.
    termios::tcflush(io::stdin(), termios::QueueSelector::IFlush).ok()?;
    out::write(question.as_bytes());
    // An arrow key sends several bytes.
    let mut bytes = [0; 16];
    let count = rustix::io::retry_on_intr(|| rustix::io::read(io::stdin(), &mut bytes));
    // Erase the question, which may have wrapped over several rows.
    let rows = question.chars().count().saturating_sub(1) / size().1;
    out::styled(&format!("{}\r\x1b[J", "\x1b[A".repeat(rows)));
    count.ok().filter(|count| *count > 0).map(|_| bytes[0].to_ascii_lowercase())
}

/// The terminal's rows and columns.
fn size() -> (usize, usize) {
    let size =
        termios::tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_row > 2 && size.ws_col > 1);
    size.map_or((24, 80), |size| (size.ws_row.into(), size.ws_col.into()))
}

/// The length in bytes of the first row of `text`. Colours take no room, and wide characters two cells.
fn row_length(text: &str, columns: usize) -> usize {
    let mut cells = 0;
    let mut in_color = false;
    for (at, character) in text.char_indices() {
        match character {
            '\n' => return at + 1,
            _ if in_color || character == '\x1b' => in_color = character != 'm',
            _ => cells += if character >= '\u{2e80}' { 2 } else { 1 },
        }
        if cells > columns {
            return at;
        }
    }
    text.len()
}

/// Prints text that is safe for the terminal.
pub(super) fn show(text: &str, is_whole: bool) {
    let (rows, columns) = size();
    let mut rest = text;
    let mut lines = text.lines().count();
    let mut wanted = if is_whole { usize::MAX } else { rows - 2 };

    while !rest.is_empty() && !interrupt::is_pending() {
        // Small steps let Ctrl-C end a flood.
        let step = wanted.min(100);
        let length = (0..step).fold(0, |length, _| length + row_length(&rest[length..], columns));
        let shown = &rest[..length];
        rest = &rest[length..];
        out::styled(shown);
        wanted -= step;
        lines -= shown.matches('\n').count();

        if wanted == 0 && !rest.is_empty() {
            out::styled(if shown.ends_with('\n') { "" } else { "\n" });
            wanted = match ask_key(&format!(
                "{} more: Space, a (all), q",
                indicatif::HumanCount(lines as u64)
            )) {
                Some(b' ') => rows - 2,
                Some(b'\n' | b'\r') => 1,
                Some(b'a') => usize::MAX,
                _ => break,
            };
        }
    }

    // The output may have stopped inside a colour.
    if !rest.is_empty() {
        out::styled("\x1b[0m");
    }
}
