//! Chinese text, which has no separators between its words.
//!
//! Characters are folded first: traditional to simplified, full width to ASCII, and upper to lower
//! case. A dictionary then splits the folded text. Characters that form no known word stay single,
//! so that a query is split like the same characters in a longer text.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::OnceLock;

struct Dictionary {
    words: jieba_rs::Jieba,
    /// The simplified form of each traditional character, from OpenCC.
    simplified: HashMap<char, char>,
}

impl Dictionary {
    fn load() -> Self {
        let first = |text: &str| text.chars().next();
        let pairs = hanconv::RawDictionary::TSCharacters.iter();
        let simplified = pairs.filter_map(|(from, to)| Some((first(from)?, first(to)?))).collect();
        Self { words: jieba_rs::Jieba::new(), simplified }
    }

    /// The dictionary is constant and takes 50 MB, so it is loaded at its first use.
    fn get() -> &'static Self {
        static DICTIONARY: OnceLock<Dictionary> = OnceLock::new();
        let load = || DICTIONARY.get_or_init(Self::load);
        if DICTIONARY.get().is_none() {
            // Another thread loads it, so that it does not use up the memory budget of this command.
            // If that thread fails, this one does the work.
            let _loaded =
                ochre_os::thread::spawn("dictionary", move || _ = load()).map(|it| it.join());
        }
        load()
    }

    fn fold(&self, character: char) -> char {
        let folded = match character {
            '！'..='～' => char::from((u32::from(character) - 0xFEE0) as u8),
            _ => self.simplified.get(&character).copied().unwrap_or(character),
        };
        folded.to_ascii_lowercase()
    }
}

/// Folds the characters of a term. Invalid UTF-8 stays as it is.
pub(crate) fn fold(term: Vec<u8>) -> Vec<u8> {
    match std::str::from_utf8(&term) {
        Ok(text) if !text.is_ascii() => {
            String::from_iter(text.chars().map(|it| Dictionary::get().fold(it))).into_bytes()
        }
        _ => term,
    }
}

/// Passes the range of each word of `text` to `emit`. The known words inside a long word come before
/// it, with `true`.
pub(crate) fn split(text: &str, mut emit: impl FnMut(Range<usize>, bool)) {
    let dictionary = Dictionary::get();
    // The dictionary would keep "3.0" together, but it is two words where it is written in ASCII.
    let separate = |it: char| if it.is_ascii_punctuation() && it != '_' { ' ' } else { it };
    let folded = String::from_iter(text.chars().map(|it| separate(dictionary.fold(it))));
    let offsets = Vec::from_iter(text.char_indices().map(|(at, _)| at).chain([text.len()]));
    let wholes = dictionary.words.cut(&folded, false);
    let mut wholes = wholes.iter().map(|token| (token.start, token.end)).peekable();
    for token in dictionary.words.cut_for_search(&folded, false) {
        let is_part = wholes.next_if_eq(&(token.start, token.end)).is_none();
        if token.word.chars().any(char::is_alphanumeric) {
            emit(offsets[token.start]..offsets[token.end], is_part);
        }
    }
}

/// Chooses parts that make up a word without gaps or overlaps, as 无线 and 耳机 do for 无线耳机.
pub(crate) fn pieces(word: Range<usize>, parts: &[Range<usize>]) -> Option<Vec<Range<usize>>> {
    if word.is_empty() {
        return Some(Vec::new());
    }
    parts.iter().filter(|part| part.start == word.start).find_map(|first| {
        let mut all = pieces(first.end..word.end, parts)?;
        all.insert(0, first.clone());
        Some(all)
    })
}
