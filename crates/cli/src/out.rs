//! Standard output and standard error.
//!
//! Text that goes to a terminal passes [`sanitize`], so that no server or value can move the cursor,
//! set the title or reorder a line. Only [`styled`] passes control sequences: the tool's own.
//! A closed pipe ends the process quietly, as SIGPIPE would.

use std::fmt::Write as _;
use std::io::{self, BufRead, IsTerminal, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use indicatif::{ProgressBar, ProgressStyle};
use rustix::termios::{self, LocalModes, OptionalActions, Termios};

/// Whether standard output is a terminal.
pub static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

static IS_MONO: AtomicBool = AtomicBool::new(false);

/// Turns colours off, for `--mono`.
pub(crate) fn disable_colors() {
    IS_MONO.store(true, Ordering::Relaxed);
}

/// False after `--mono`, or with NO_COLOR in the environment.
pub(crate) fn has_colors() -> bool {
    !IS_MONO.load(Ordering::Relaxed) && std::env::var_os("NO_COLOR").is_none_or(|it| it.is_empty())
}

/// Prints a line to standard output.
#[macro_export]
macro_rules! say {
    ($($arg:tt)*) => { $crate::out::write((format!($($arg)*) + "\n").as_bytes()) };
}

/// Prints a line to standard error.
#[macro_export]
macro_rules! warn {
    ($($arg:tt)*) => { $crate::out::write_error((format!($($arg)*) + "\n").as_bytes()) };
}

/// Writes to standard output.
pub fn write(bytes: &[u8]) {
    if *IS_TERMINAL { styled(&sanitize(bytes)) } else { emit(bytes) }
}

/// Writes text with the tool's own control sequences. Untrusted parts of `text` must be
/// [`sanitize`].
pub fn styled(text: &str) {
    emit(text.as_bytes());
}

fn emit(bytes: &[u8]) {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => {}
        // 141 is the status that a shell reports after SIGPIPE: 128 + 13.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(141),
        Err(error) => {
            warn!("Error writing the output: {}", ochre_net::client::reason(&error));
            std::process::exit(1);
        }
    }
}

/// Writes to standard error.
pub fn write_error(bytes: &[u8]) {
    let mut stderr = io::stderr().lock();
    let text = stderr.is_terminal().then(|| sanitize(bytes));
    // There is no other place to report a failure to.
    drop(stderr.write_all(text.as_ref().map_or(bytes, String::as_bytes)));
}

/// Whether a character shows as itself, and changes nothing around it.
pub fn is_printable(character: char) -> bool {
    // Zero-width characters, line separators and the controls of bidirectional text.
    let is_invisible =
        matches!(character, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
            || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}');
    !character.is_control() && !is_invisible
}

/// Escapes everything but text, tabs and line ends as `\xHH`.
pub fn sanitize(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut characters = chunk.valid().chars().peekable();
        while let Some(character) = characters.next() {
            match character {
                '\r' if characters.peek() == Some(&'\n') => {}
                '\n' | '\t' => text.push(character),
                _ if is_printable(character) => text.push(character),
                _ => escape(character.encode_utf8(&mut [0; 4]).as_bytes(), &mut text),
            }
        }
        escape(chunk.invalid(), &mut text);
    }
    text
}

/// Like [`sanitize`], for a text that must stay within one line.
pub(crate) fn sanitize_line(bytes: &[u8]) -> String {
    sanitize(bytes).replace(['\n', '\t'], " ")
}

/// Appends each byte as `\xHH`.
pub(crate) fn escape(bytes: &[u8], text: &mut String) {
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "\\x{byte:02x}");
    }
}

/// Whether output is formatted for a person. The test suites of Redis and Valkey force this with
/// `FAKETTY`.
pub(crate) fn is_interactive() -> bool {
    *IS_TERMINAL || std::env::var_os("FAKETTY").is_some()
}

/// Asks a question, and returns the next line of standard input without blanks around it.
pub(crate) fn ask(question: &str) -> Result<String> {
    write(question.as_bytes());
    let mut line = String::new();
    anyhow::ensure!(io::stdin().lock().read_line(&mut line)? > 0, "No answer: the input has ended");
    Ok(line.trim().to_owned())
}

/// Asks for a password without showing it.
pub(crate) fn ask_password(question: &str) -> Result<Vec<u8>> {
    let hidden = TerminalMode::without(LocalModes::ECHO);
    if hidden.is_some() {
        write_error(question.as_bytes());
    }
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    if hidden.is_some() {
        write_error(b"\n");
    }
    Ok(ochre_base::typed::line(1, &line).context("Cannot read the password")?.to_vec())
}

/// A changed mode of the terminal, which is restored on drop.
pub(crate) struct TerminalMode(Termios);

impl TerminalMode {
    /// Turns these modes off. Returns `None` if standard input is not a terminal.
    pub(crate) fn without(modes: LocalModes) -> Option<TerminalMode> {
        let before = termios::tcgetattr(io::stdin()).ok()?;
        let mut changed = before.clone();
        changed.local_modes.remove(modes);
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &changed).ok()?;
        Some(TerminalMode(before))
    }
}

impl Drop for TerminalMode {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// A progress bar with the time left. It is hidden unless both outputs are a terminal.
pub(crate) fn progress(total: u64, unit: &str) -> ProgressBar {
    if !*IS_TERMINAL {
        return ProgressBar::hidden();
    }
    let template = format!("{{wide_bar}} {{human_pos}}/{{human_len}} {unit}, {{eta}} left");
    let style = ProgressStyle::with_template(&template);
    let bar = ProgressBar::new(total).with_finish(indicatif::ProgressFinish::AndClear);
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_sequences_are_escaped_and_text_is_not() {
        let hostile = ["\x1b]0;x\x07 a\rb\r\n\u{9b}\u{202e}\t中文".as_bytes(), b"\xff"].concat();
        let expected = "\\x1b]0;x\\x07 a\\x0db\n\\xc2\\x9b\\xe2\\x80\\xae\t中文\\xff";
        assert_eq!(sanitize(&hostile), expected);
    }
}
