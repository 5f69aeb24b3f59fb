//! The line editor: its prompt, hints, underlining, status line and menu.

use std::borrow::Cow;
use std::io;

use nu_ansi_term::{Color, Style};
use reedline::{
    ColumnarMenu, Emacs, ExternalOutput, Highlighter, Hinter, KeyCode, KeyModifiers, MenuBuilder,
    PromptEditMode, PromptHistorySearch, Reedline, ReedlineEvent, ReedlineMenu, StatusLine,
    StyledText, ValidationResult, Validator,
};

use super::history::History;
use super::{Shared, Shell, lines};
use crate::hints::{self, finished_words, sequence};
use crate::out::sanitize;
use crate::print::quote;
use crate::words::spans;

const MENU: &str = "completion";

pub(super) fn new(shell: &Shared, has_colors: bool) -> Reedline {
    let mut keys = reedline::default_emacs_keybindings();
    let tab =
        ReedlineEvent::UntilFound(vec![ReedlineEvent::Menu(MENU.into()), ReedlineEvent::MenuNext]);
    keys.add_binding(KeyModifiers::NONE, KeyCode::Tab, tab);
    keys.add_binding(KeyModifiers::SHIFT, KeyCode::BackTab, ReedlineEvent::MenuPrevious);
    let menu = ColumnarMenu::default().with_name(MENU).with_marker("> ");
    Reedline::create()
        .with_edit_mode(Box::new(Emacs::new(keys)))
        .with_menu(ReedlineMenu::EngineCompleter(Box::new(menu)))
        .with_completer(Box::new(shell.clone()))
        .with_quick_completions(true)
        .with_partial_completions(true)
        .with_hinter(Box::new(shell.clone()))
        .with_highlighter(Box::new(shell.clone()))
        .with_validator(Box::new(shell.clone()))
        .with_status_line(Box::new(shell.clone()))
        .with_external_printer(shell.clone())
        .with_history(Box::new(History::load(shell)))
        .with_ansi_colors(has_colors)
        .use_bracketed_paste(true)
}

/// A word as the user would type it: in quotes only if it needs them.
pub(super) fn typed(word: &[u8], shows_text: bool) -> String {
    let quoted = quote(word, shows_text);
    let bare = &quoted[1..quoted.len() - 1];
    let needs_quotes = bare.is_empty() || bare == "|" || bare.contains([' ', '\\', '\'']);
    if needs_quotes { quoted } else { bare.to_owned() }
}

pub(super) struct Prompt {
    text: String,
    color: Color,
}

impl Prompt {
    pub(super) fn of(shell: &Shell) -> Prompt {
        let session = &shell.session;
        let label = &shell.settings.label;
        let mut text = if session.connection.is_some() {
            session.target.address()
        } else {
            "not connected".into()
        };
        let marks = [
            (session.target.db != 0, &*format!("[{}]", session.target.db)),
            (session.transaction.is_some(), "(TX)"),
            (session.is_subscribed(), "(subscribed mode)"),
            (session.is_monitoring, "(monitor)"),
        ];
        text.extend(marks.iter().filter(|(is_on, _)| *is_on).map(|(_, mark)| *mark));
        let (text, color) = if label.is_empty() {
            (text, Color::Default)
        } else {
            (format!("{label} {text}"), Color::Red)
        };
        Prompt { text: sanitize(text.as_bytes()), color }
    }
}

impl reedline::Prompt for Prompt {
    fn render_prompt_left(&self) -> Cow<'_, str> {
        Cow::Borrowed(&self.text)
    }

    fn render_prompt_right(&self) -> Cow<'_, str> {
        "".into()
    }

    fn render_prompt_indicator(&self, _: PromptEditMode) -> Cow<'_, str> {
        "> ".into()
    }

    fn render_prompt_multiline_indicator(&self) -> Cow<'_, str> {
        "... ".into()
    }

    fn render_prompt_history_search_indicator(&self, search: PromptHistorySearch) -> Cow<'_, str> {
        format!(" (search: {}) ", search.term).into()
    }

    fn get_prompt_color(&self) -> Color {
        self.color
    }

    fn get_indicator_color(&self) -> Color {
        self.color
    }
}

fn dimmed(text: String, has_colors: bool) -> String {
    if has_colors && !text.is_empty() { Color::DarkGray.paint(text).to_string() } else { text }
}

impl Hinter for Shared {
    fn handle(
        &mut self,
        input: &str,
        position: usize,
        _: &dyn reedline::History,
        has_colors: bool,
        _: &str,
    ) -> String {
        let shell = self.lock();
        let line = lines(input).pop().unwrap_or_default();
        if shell.settings.hides_hints || position < input.len() {
            return String::new();
        }
        // The last word counts as finished, if it fits.
        let ended = format!("{line} ");
        let gap = if line.ends_with(' ') { "" } else { " " };
        let hint = hints::balanced(&hints::hint(&shell.table, &ended));
        dimmed(if hint.is_empty() { hint } else { format!("{gap}{hint}") }, has_colors)
    }

    /// Returns no completion: a hint only shows syntax, and is never inserted.
    fn complete_hint(&self) -> String {
        String::new()
    }

    fn next_hint_token(&self) -> String {
        String::new()
    }
}

/// The position of the first finished word that does not fit the command's syntax.
fn misplaced_word(shell: &Shell, input: &str) -> Option<std::ops::Range<usize>> {
    let words = finished_words(input);
    let (command, count) = shell.table.find(&words)?;
    if command.arguments.is_empty() || input.contains('\n') {
        return None;
    }
    let fitting = count + sequence(&command.arguments, &words[count..]).used;
    // A bar begins a shell command.
    if words.get(fitting)? == b"|" {
        return None;
    }
    Some(spans(input.as_bytes()).into_iter().nth(fitting)?.range)
}

/// Underlines the first word that does not fit.
impl Highlighter for Shared {
    fn highlight(&self, input: &str, _: usize) -> StyledText {
        let shell = self.lock();
        let wrong = misplaced_word(&shell, input).unwrap_or(0..0);
        let mut styled = StyledText::new();
        styled.push((Style::new(), input[..wrong.start].to_owned()));
        styled.push((Color::Red.underline(), input[wrong.clone()].to_owned()));
        styled.push((Style::new(), input[wrong.end..].to_owned()));
        styled
    }
}

impl Validator for Shared {
    fn validate(&self, input: &str) -> ValidationResult {
        let is_open = spans(input.as_bytes()).last().is_some_and(|span| span.is_open);
        if is_open { ValidationResult::Incomplete } else { ValidationResult::Complete }
    }
}

impl StatusLine for Shared {
    fn status(&mut self, _: &str, _: usize, columns: u16, has_colors: bool) -> String {
        let shell = self.lock();
        let facts = ["server", "version", "mode", "role"]
            .iter()
            .filter_map(|name| shell.server.get(*name).cloned());
        let time = shell
            .last_time
            .map(|time| format!("- last command {:.2} ms", time.as_secs_f64() * 1000.0));
        let line = sanitize(Vec::from_iter(facts.chain(time)).join(" ").as_bytes());
        dimmed(
            line.chars()
                .filter(|it| *it != '\n')
                .take(usize::from(columns).saturating_sub(1))
                .collect(),
            has_colors,
        )
    }
}

impl ExternalOutput for Shared {
    fn drain(&mut self) -> io::Result<Vec<String>> {
        Ok(self.lock().idle_output().lines().map(str::to_owned).collect())
    }
}
