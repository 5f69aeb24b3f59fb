//! Completion of commands, options, directives, ACL categories and keys.
//!
//! Keys come from earlier commands, and then from a SCAN with a time limit. KEYS is never used.

use std::time::{Duration, Instant};

use reedline::{Completer, CompletionResult, Span, Suggestion};

use super::editor::typed;
use super::{Shared, Shell};
use crate::hints::{finished_words, sequence};
use crate::table::{Argument, Table};
use crate::words::{Word, begins, spans, text};

/// Time limit of the scan.
const SCAN_MAX: Duration = Duration::from_millis(50);

/// Maximum number of keys to offer.
const KEYS_MAX: usize = 200;

/// The client's own commands, and the settings of `:set`.
const OWN: [&str; 6] = ["help", "quit", "clear", "connect", ":set", ":peek"];
const SETTINGS: &str =
    "hints nohints keys nokeys confirm noconfirm pager nopager ascii noascii json nojson label";

/// The values and tokens that may follow `words`.
pub(super) fn next_arguments<'a>(table: &'a Table, words: &[Word]) -> Vec<&'a Argument> {
    let Some((command, count)) = table.find(words) else { return Vec::new() };
    let progress = sequence(&command.arguments, &words[count..]);
    if count + progress.used == words.len() { progress.next } else { Vec::new() }
}

fn expects_key(table: &Table, words: &[Word]) -> bool {
    next_arguments(table, words).iter().any(|next| next.kind == "key" && next.token.is_empty())
}

/// The first keys of a command, as far as its syntax tells.
pub(super) fn keys_of<'a>(table: &Table, command: &'a [Word]) -> Vec<&'a Word> {
    (1..command.len().min(8))
        .filter(|at| expects_key(table, &command[..*at]))
        .map(|at| &command[at])
        .collect()
}

impl Completer for Shared {
    fn complete(&mut self, line: &str, position: usize) -> CompletionResult {
        let line = line.get(..position).unwrap_or(line);
        let line_start = line.len() - super::lines(line).last().map_or(0, |last| last.len());
        let current = &line[line_start..];
        let open = spans(current.as_bytes()).pop().filter(|span| span.range.end == current.len());
        let start = open.map_or(current.len(), |span| span.range.start);
        let words = finished_words(current);
        let prefix = current[start..].trim_start_matches(['"', '\'']);
        let mut shell = self.lock();
        let mut found = shell.words(&words, prefix);
        if expects_key(&shell.table, &words) || (words.len() == 1 && begins(&words, ":peek")) {
            let keys = shell.keys(prefix.as_bytes());
            found.extend(keys.iter().map(|key| (typed(key, shell.style.shows_text), None)));
        }
        let span = Span::new(line_start + start, line.len());
        let suggest = |(value, description)| Suggestion {
            value,
            description,
            span,
            append_whitespace: true,
            ..Suggestion::default()
        };
        CompletionResult::fresh(Vec::from_iter(found.into_iter().map(suggest)))
    }
}

impl Shell {
    /// The words that may follow `words` and begin with `prefix`, each with its description.
    fn words(&self, words: &[Word], prefix: &str) -> Vec<(String, Option<String>)> {
        let is_help = begins(words, "help");
        let parent = words[usize::from(is_help)..]
            .iter()
            .map(|word| text(word).to_lowercase() + " ")
            .collect::<String>();

        // Keywords follow the case of what was typed so far.
        let sample = if prefix.is_empty() {
            words.last().map(|word| text(word)).unwrap_or_default()
        } else {
            prefix.into()
        };
        let cased = |word: &str| {
            if sample.contains(char::is_lowercase) {
                word.to_lowercase()
            } else {
                word.to_uppercase()
            }
        };

        let commands = self.table.commands.iter().filter_map(|(name, command)| {
            let word = name.strip_prefix(&parent).filter(|word| !word.contains(' '))?;
            Some((cased(word), Some(command.summary.clone())))
        });

        let tokens =
            next_arguments(&self.table, words).into_iter().filter(|next| !next.token.is_empty());
        let mut plain = Vec::from_iter(tokens.map(|next| cased(&next.token)));
        if words.is_empty() {
            plain.extend(OWN.map(String::from));
        } else if begins(words, ":set") {
            plain.extend(SETTINGS.split(' ').map(String::from));
        } else if is_help && words.len() == 1 {
            plain.extend(self.table.commands.values().map(|command| format!("@{}", command.group)));
        } else if begins(words, "config get")
            || (begins(words, "config set") && words.len().is_multiple_of(2))
        {
            plain.extend(self.table.directives.keys().cloned());
        } else if begins(words, "acl cat") {
            plain.extend(self.table.categories.iter().cloned());
        } else if begins(words, "acl setuser") && words.len() > 2 {
            plain.extend(
                self.table
                    .categories
                    .iter()
                    .flat_map(|name| [format!("+@{name}"), format!("-@{name}")]),
            );
        }

        plain.sort();
        plain.dedup();
        let all = commands.chain(plain.into_iter().map(|word| (word, None)));
        all.filter(|(word, _)| word.to_lowercase().starts_with(&prefix.to_lowercase())).collect()
    }

    fn keys(&mut self, prefix: &[u8]) -> Vec<Word> {
        let mut keys =
            Vec::from_iter(self.seen_keys.iter().filter(|key| key.starts_with(prefix)).cloned());
        if self.settings.skips_keys {
            return keys;
        }

        let mut pattern = Vec::new();
        for byte in prefix {
            if b"*?[]\\".contains(byte) {
                pattern.push(b'\\');
            }
            pattern.push(*byte);
        }
        pattern.push(b'*');

        let mut found = Vec::new();
        // Without a server or the right to SCAN, the earlier keys are all there is.
        drop(self.side.with(&self.session, |connection| {
            let started = Instant::now();
            let mut cursor = None;
            while cursor != Some(0) && started.elapsed() < SCAN_MAX && found.len() < KEYS_MAX {
                let (next, some) = connection.scan(cursor.unwrap_or(0), Some(&pattern), 1000)?;
                found
                    .extend(some.into_iter().filter(|key| key.len() < 1000 && !keys.contains(key)));
                cursor = Some(next);
            }
            Ok(())
        }));

        found.sort();
        found.dedup();
        keys.extend(found);
        keys.truncate(KEYS_MAX);
        keys
    }
}
