//! Splits a typed line into words, with the quoting rules of the protocol's inline commands.
//!
//! The protocol's parser does the unquoting. This module finds where each word stands, which hints
//! and completion need, also while a quote is open.

use std::ops::Range;

use ochre_resp::Args;
use ochre_resp::inline::split_in_place;

use crate::{FLAVOR, Flavor};

/// One argument of a command.
pub type Word = Vec<u8>;

/// A word as it was typed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) range: Range<usize>,
    /// The positions at which the word's quoted sections end.
    closings: Vec<usize>,
    /// Whether the line ends inside a quote of this word.
    pub(crate) is_open: bool,
}

pub(crate) fn spans(line: &[u8]) -> Vec<Span> {
    let mut spans = Vec::new();
    let mut at = 0;
    while let Some(blanks) = line[at..].iter().position(|byte| !byte.is_ascii_whitespace()) {
        at += blanks;

        let start = at;
        let mut quote = None;
        let mut closings = Vec::new();
        while let Some(&byte) =
            line.get(at).filter(|byte| quote.is_some() || !byte.is_ascii_whitespace())
        {
            at += 1;
            match (quote, byte) {
                (None, b'"' | b'\'') => quote = Some(byte),
                (Some(b'"'), b'\\') => at = line.len().min(at + 1),
                (Some(b'\''), b'\\') if line.get(at) == Some(&b'\'') => at += 1,
                (Some(open), _) if open == byte => {
                    quote = None;
                    closings.push(at);
                }
                _ => {}
            }
        }

        spans.push(Span { range: start..at, closings, is_open: quote.is_some() });
    }
    spans
}

impl Span {
    /// The unquoted word. With `continues`, the word may extend past a closing quote, as in Valkey.
    pub(crate) fn word(&self, line: &[u8], continues: bool) -> Option<Word> {
        // `split_in_place` refuses text right after a closing quote, so each part is unquoted alone.
        let ends = self.closings.iter().copied().filter(|_| continues).chain([self.range.end]);
        let mut word = Word::new();
        let mut start = self.range.start;
        for end in ends {
            let mut part = line[start..end].to_vec();
            let mut args = Args::default();
            split_in_place(&mut part, &mut args).ok()?;
            for arg in &args {
                word.extend(&part[arg.range()]);
            }
            start = end;
        }
        Some(word)
    }
}

/// Splits a line into unquoted words. Returns `None` if the quotes are unbalanced.
pub(crate) fn split(line: &[u8]) -> Option<Vec<Word>> {
    spans(line).iter().map(|span| span.word(line, *FLAVOR == Flavor::Valkey)).collect()
}

/// Unquotes a text that must be exactly one word.
pub(crate) fn unquote(text: &[u8]) -> Option<Word> {
    <[Word; 1]>::try_from(split(text)?).ok().map(|[word]| word)
}

/// Whether a command begins with these words, in any case.
pub(crate) fn begins(command: &[Word], words: &str) -> bool {
    let mut args = command.iter();
    words
        .split(' ')
        .all(|word| args.next().is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes())))
}

/// A word as text, for messages.
pub fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_have_the_protocols_quoting() {
        let line = br#" set "a \" \x41" 'it\'s' k"" "#;
        assert_eq!(split(line).unwrap(), [&b"set"[..], b"a \" A", b"it's", b"k"]);
        assert_eq!((split(b"get \"a\"b"), split(b"get \"a\\")), (None, None));
        assert!(spans(b"get 'a b")[1].is_open);
        let joined = br#"""k'e'"y""#;
        assert_eq!(spans(joined)[0].word(joined, true).unwrap(), b"key");
    }
}
