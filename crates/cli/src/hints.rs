//! Matches typed words against a command's syntax, and finds what may follow.
//!
//! Optional arguments that stand together may come in any order. Matching is greedy and never goes
//! back, so a valid command may fail to match.

use crate::table::{Argument, Table};
use crate::words::{Word, spans};

/// The result of matching words against arguments.
#[derive(Default)]
pub(crate) struct Progress<'a> {
    /// Number of words that fit.
    pub(crate) used: usize,
    /// The remaining syntax, if all words fit.
    rest: Vec<String>,
    /// The values and tokens that the next word may be, if all words fit.
    pub(crate) next: Vec<&'a Argument>,
    /// Whether the last argument is incomplete and needs another word.
    is_open: bool,
}

impl Argument {
    fn is_optional(&self) -> bool {
        self.flags.contains('?')
    }

    fn repeats(&self) -> bool {
        self.flags.contains('+')
    }

    fn repeats_token(&self) -> bool {
        self.flags.contains('t')
    }

    /// The syntax without the token.
    fn body(&self) -> String {
        let parts = || Vec::from_iter(self.parts.iter().map(Argument::syntax));
        match &*self.kind {
            "pure-token" => String::new(),
            "oneof" => parts().join("|"),
            "block" => parts().join(" "),
            _ => self.name.clone(),
        }
    }

    fn repetition(&self) -> String {
        let token = if self.repeats_token() { &*self.token } else { "" };
        if self.repeats() {
            format!("[{} ...]", join([token, &self.body()]))
        } else {
            String::new()
        }
    }

    fn syntax(&self) -> String {
        let once = join([&*self.token, &self.body(), &self.repetition()]);
        if self.is_optional() { format!("[{once}]") } else { once }
    }

    /// The arguments that can come first within this argument. A returned argument with a token
    /// represents that token.
    fn beginnings(&self, with_token: bool) -> Vec<&Argument> {
        match &*self.kind {
            _ if with_token && !self.token.is_empty() => vec![self],
            "oneof" => self.parts.iter().flat_map(|part| part.beginnings(true)).collect(),
            "block" => beginnings(&self.parts),
            _ if self.token.is_empty() => vec![self],
            _ => Vec::new(),
        }
    }

    /// Matches one occurrence. `words` is not empty.
    fn once(&self, words: &[Word], with_token: bool) -> Option<Progress<'_>> {
        let skipped = usize::from(with_token && !self.token.is_empty());
        if skipped == 1 && !words[0].eq_ignore_ascii_case(self.token.as_bytes()) {
            return None;
        }
        let words = &words[skipped..];
        let inner = match (&*self.kind, words.first()) {
            ("pure-token", _) => Progress::default(),
            (_, None) => Progress {
                used: 0,
                rest: vec![self.body()],
                next: self.beginnings(false),
                is_open: true,
            },
            ("oneof", _) => self.parts.iter().find_map(|part| part.matches(words))?,
            ("block", _) => Some(sequence(&self.parts, words)).filter(|it| it.used > 0)?,
            ("integer" | "double" | "unix-time", Some(word)) if !may_be_number(word) => {
                return None;
            }
            _ => Progress { used: 1, ..Progress::default() },
        };
        Some(Progress { used: skipped + inner.used, ..inner }).filter(|it| it.used > 0)
    }

    /// Matches all occurrences. `words` is not empty.
    fn matches(&self, words: &[Word]) -> Option<Progress<'_>> {
        let mut progress = self.once(words, true)?;
        if !self.repeats() {
            return Some(progress);
        }
        while progress.used < words.len()
            && let Some(again) = self.once(&words[progress.used..], self.repeats_token())
        {
            progress = Progress { used: progress.used + again.used, ..again };
        }
        // The peers close the bracket of an optional repetition twice.
        progress.rest.push(self.repetition() + if self.is_optional() { "]" } else { "" });
        if !progress.is_open {
            progress.next.extend(self.beginnings(self.repeats_token()));
        }
        Some(progress)
    }
}

/// Whether a typed word may be a number. Range bounds such as `-`, `(1` and `$` count too.
fn may_be_number(word: &[u8]) -> bool {
    !word.first().is_some_and(u8::is_ascii_alphabetic) || word.eq_ignore_ascii_case(b"inf")
}

fn join<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(" ")
}

/// The values and tokens that can come first in `arguments`, up to the first required argument.
fn beginnings<'a>(arguments: impl IntoIterator<Item = &'a Argument>) -> Vec<&'a Argument> {
    let mut found = Vec::new();
    for argument in arguments {
        found.extend(argument.beginnings(true));
        if !argument.is_optional() {
            break;
        }
    }
    found
}

/// Matches as many words as fit.
pub(crate) fn sequence<'a>(arguments: &'a [Argument], words: &[Word]) -> Progress<'a> {
    let mut left = Vec::from_iter(arguments);
    let mut progress = Progress::default();
    while progress.used < words.len() {
        let required =
            left.iter().position(|argument| !argument.is_optional()).unwrap_or(usize::MAX);
        let mut candidates = left.iter().take(required.saturating_add(1)).enumerate();
        let rest = &words[progress.used..];
        let Some((index, step)) =
            candidates.find_map(|(index, it)| Some((index, it.matches(rest)?)))
        else {
            return progress;
        };

        // A required argument ends the options before it.
        if index == required {
            left.drain(..=index);
        } else {
            left.remove(index);
        }
        progress = Progress { used: progress.used + step.used, ..step };
    }

    progress.rest.extend(left.iter().map(|argument| argument.syntax()));
    if !progress.is_open {
        progress.next.extend(beginnings(left.iter().copied()));
    }
    progress.is_open |= left.iter().any(|argument| !argument.is_optional());
    progress
}

/// The syntax of a command's arguments.
pub(crate) fn syntax(arguments: &[Argument]) -> String {
    join(sequence(arguments, &[]).rest.iter().map(String::as_str))
}

/// The words of a line that are completely typed, meaning followed by a space.
pub(crate) fn finished_words(line: &str) -> Vec<Word> {
    let finished = spans(line.as_bytes()).into_iter().filter(|span| span.range.end < line.len());
    finished.map(|span| span.word(line.as_bytes(), true).unwrap_or_default()).collect()
}

/// The syntax hint for the rest of `line`, after its complete words, as redis-cli and valkey-cli
/// show it.
pub(crate) fn hint(table: &Table, line: &str) -> String {
    let words = finished_words(line);
    let Some((command, count)) = table.find(&words) else { return String::new() };
    let progress = sequence(&command.arguments, &words[count..]);
    if count + progress.used < words.len() {
        return String::new();
    }
    join(progress.rest.iter().map(String::as_str))
}

/// Removes closing brackets that have no opening one.
pub(crate) fn balanced(hint: &str) -> String {
    let mut depth = 0;
    let mut kept = String::new();
    for character in hint.chars() {
        match character {
            '[' => depth += 1,
            ']' if depth == 0 => continue,
            ']' => depth -= 1,
            _ => {}
        }
        kept.push(character);
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::OCHRE;

    #[test]
    fn a_hint_shows_the_remaining_arguments() {
        for (line, expected) in [
            ("hset ", "key field value [field value ...]"),
            ("HSET h a 1 b ", "value [field value ...]"),
            ("scan 0 count 5 match ", "pattern [TYPE type]"),
            ("xrange x - + ", "[COUNT count]"),
            ("config get a ", "[parameter ...]"),
            ("bitfield_ro k get u8 0 ", "[GET encoding offset ...]"),
            ("expire k soon ", ""),
            ("nonsense ", ""),
        ] {
            assert_eq!(balanced(&hint(&OCHRE, line)), expected, "{line}");
        }
    }

    #[test]
    fn matching_lists_the_arguments_that_may_follow() {
        let next = |line: &str| {
            let words = finished_words(line);
            let progress = sequence(&OCHRE.find(&words).unwrap().0.arguments, &words[1..]);
            join(
                progress
                    .next
                    .iter()
                    .map(|it| if it.token.is_empty() { &*it.kind } else { &*it.token }),
            )
        };
        assert_eq!(next("mget a "), "key");
        assert_eq!(next("zadd z nx "), "GT LT CH INCR double");
        assert_eq!(next("scan 0 count "), "");
    }
}
