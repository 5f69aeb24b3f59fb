//! Text analysis: words, stop words, stems and sounds. Documents and queries share it.
//!
//! Words end at white space and punctuation, unless a backslash precedes it. They are compared in
//! lower case. A stem, a sound and a synonym group are terms too, marked by a first character that no
//! word has.

use std::ops::Range;

use ochre_command::args::is;
use rust_stemmers::{Algorithm, Stemmer};

pub(crate) const STEM: u8 = b'+';
pub(crate) const SOUND: u8 = b'<';
pub(crate) const SYNONYM: u8 = b'~';

/// Minimum length of a word whose stem is indexed, in bytes. `SOUNDED_MIN` is the minimum for its
/// phonetic code.
pub(crate) const STEMMED_MIN: usize = 4;
pub(crate) const SOUNDED_MIN: usize = 3;
/// Maximum length of a word that gets a stem or a phonetic code, in bytes.
const ANALYSED_MAX: usize = 128;

/// The stop words of an index that names none.
pub(crate) const STOP_WORDS: &str = "a is the an and are as at be but by for if in into it no not of \
    on or such that their then there these they this to was will with";

/// The languages in the order of their numbers in RediSearch's files, with their stemmers.
const LANGUAGES: [(&str, Option<Algorithm>); 29] = {
    use Algorithm::*;
    [
        ("english", Some(English)),
        ("arabic", Some(Arabic)),
        ("basque", None),
        ("catalan", None),
        ("chinese", Some(English)),
        ("danish", Some(Danish)),
        ("dutch", Some(Dutch)),
        ("finnish", Some(Finnish)),
        ("french", Some(French)),
        ("german", Some(German)),
        ("greek", Some(Greek)),
        ("hindi", None),
        ("hungarian", Some(Hungarian)),
        ("italian", Some(Italian)),
        ("indonesian", None),
        ("irish", None),
        ("lithuanian", None),
        ("nepali", None),
        ("norwegian", Some(Norwegian)),
        ("portuguese", Some(Portuguese)),
        ("romanian", Some(Romanian)),
        ("russian", Some(Russian)),
        ("spanish", Some(Spanish)),
        ("swedish", Some(Swedish)),
        ("tamil", Some(Tamil)),
        ("turkish", Some(Turkish)),
        ("armenian", None),
        ("serbian", None),
        ("yiddish", None),
    ]
};

/// A language of documents or queries. The default is English.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Language(usize);

impl Language {
    const CHINESE: Self = Self(4);

    /// The language of this name. Chinese needs the cargo feature `chinese`.
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        let found = LANGUAGES.iter().position(|(known, _)| is(name, known)).map(Self);
        found.filter(|found| cfg!(feature = "chinese") || *found != Self::CHINESE)
    }

    pub(crate) fn numbered(number: u64) -> Option<Self> {
        (number < LANGUAGES.len() as u64).then_some(Self(number as usize))
    }

    pub(crate) fn name(self) -> &'static str {
        LANGUAGES[self.0].0
    }

    /// The stem of a word in lower case; `None` if the language has no stemmer.
    pub(crate) fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = std::str::from_utf8(word).ok().filter(|word| word.len() <= ANALYSED_MAX)?;
        Some(Stemmer::create(LANGUAGES[self.0].1?).stem(word).into_owned().into_bytes())
    }

    /// Passes the range of each word of `text` to `emit`. A part of a Chinese word comes before that
    /// word, with `true`.
    pub(crate) fn split(self, text: &[u8], mut emit: impl FnMut(Range<usize>, bool)) {
        let mut at = 0;
        while at < text.len() {
            let word = at..at + word_len(&text[at..]);
            at = word.end + 1;
            #[cfg(feature = "chinese")]
            if self == Self::CHINESE && split_chinese(text, &word, &mut emit) {
                continue;
            }
            if !word.is_empty() {
                emit(word, false);
            }
        }
    }
}

/// Splits a run of characters by the dictionary. Returns false if it is not for the dictionary.
#[cfg(feature = "chinese")]
fn split_chinese(
    text: &[u8],
    run: &Range<usize>,
    emit: &mut impl FnMut(Range<usize>, bool),
) -> bool {
    /// The dictionary is constant, and takes 50 MB. So it is loaded once, when it is first needed.
    static DICTIONARY: std::sync::LazyLock<jieba_rs::Jieba> =
        std::sync::LazyLock::new(jieba_rs::Jieba::new);
    let characters = std::str::from_utf8(&text[run.clone()]).ok().filter(|it| !it.is_ascii());
    let Some(characters) = characters else { return false };
    let tokens = DICTIONARY.cut_for_search(characters, true);
    let wholes = DICTIONARY.cut(characters, true);
    let mut wholes = wholes.iter().map(|token| (token.byte_start, token.byte_end)).peekable();
    for token in tokens {
        let is_part = wholes.next_if_eq(&(token.byte_start, token.byte_end)).is_none();
        if token.word.chars().any(char::is_alphanumeric) {
            emit(run.start + token.byte_start..run.start + token.byte_end, is_part);
        }
    }
    true
}

/// Whether a byte ends a word.
pub(crate) fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric() && !matches!(byte, b'_' | b'\\')
}

/// Length of the word at the start of `text`, with its escapes.
pub(crate) fn word_len(text: &[u8]) -> usize {
    let mut len = 0;
    while text.get(len).is_some_and(|byte| !is_separator(*byte)) {
        len += if text[len] == b'\\' { 2 } else { 1 };
    }
    len.min(text.len())
}

/// Removes the backslash from each escaped character.
pub(crate) fn unescape(text: &[u8]) -> Vec<u8> {
    let mut begins_escape = false;
    let mut plain = Vec::new();
    for &byte in text {
        begins_escape = byte == b'\\' && !begins_escape;
        if !begins_escape {
            plain.push(byte);
        }
    }
    plain
}

/// Text in lower case. In invalid UTF-8, only ASCII letters change.
pub(crate) fn lower(text: &[u8]) -> Vec<u8> {
    match std::str::from_utf8(text) {
        Ok(text) if !text.is_ascii() => text.to_lowercase().into_bytes(),
        _ => text.to_ascii_lowercase(),
    }
}

/// The term for a word as it stands in a document or a query.
pub(crate) fn term(word: &[u8]) -> Vec<u8> {
    if word.contains(&b'\\') { lower(&unescape(word)) } else { lower(word) }
}

/// Prefixes a term with the byte that marks its kind.
pub(crate) fn marked(mark: u8, term: &[u8]) -> Vec<u8> {
    [&[mark], term].concat()
}

/// Whether a term is a word, and not a stem, a sound or a synonym group.
pub(crate) fn is_word(term: &[u8]) -> bool {
    !matches!(term.first(), None | Some(&(STEM | SOUND | SYNONYM)))
}

/// The phonetic term for a word, by Double Metaphone, which handles only ASCII letters.
pub(crate) fn sound(word: &[u8]) -> Option<Vec<u8>> {
    let letters = word.iter().take(ANALYSED_MAX).filter(|byte| byte.is_ascii_alphabetic());
    let letters = String::from_iter(letters.map(|byte| char::from(*byte)));
    let encoder = rphonetic::DoubleMetaphone::new(Some(32));
    if letters.is_empty() {
        return None;
    }
    let code = encoder.double_metaphone(&letters).primary();
    (!code.is_empty()).then(|| marked(SOUND, code.as_bytes()))
}

/// Measures the Levenshtein distance from one word to others, in characters.
pub(crate) struct Distance {
    word: Vec<char>,
    max: usize,
    row: Vec<usize>,
}

/// The edit distances from a word to a text. Each is `None` above the maximum.
#[derive(Debug, PartialEq)]
pub(crate) struct Edits {
    /// The distance to the whole text.
    pub(crate) whole: Option<usize>,
    /// The least distance to a prefix of the text.
    pub(crate) prefix: Option<usize>,
}

impl Distance {
    pub(crate) fn new(word: &[u8], max: usize) -> Self {
        Self { word: String::from_utf8_lossy(word).chars().collect(), max, row: Vec::new() }
    }

    /// Measures the distances to `other`.
    pub(crate) fn to(&mut self, other: &[u8]) -> Edits {
        let Self { word, max, row } = self;
        if word.len() > (other.len() + *max).min(ANALYSED_MAX) {
            return Edits { whole: None, prefix: None };
        }
        // `row[n]` is the distance from the first n characters of the word to the text read so
        // far.
        row.clear();
        row.extend(0..=word.len());
        let within = |distance: usize| (distance <= *max).then_some(distance);
        let mut least = word.len();
        for next in String::from_utf8_lossy(other).chars() {
            let mut diagonal = row[0];
            row[0] += 1;
            for (at, own) in word.iter().enumerate() {
                let substituted = diagonal + usize::from(*own != next);
                let inserted_or_deleted = row[at].min(row[at + 1]) + 1;
                diagonal = row[at + 1];
                row[at + 1] = substituted.min(inserted_or_deleted);
            }
            least = least.min(row[word.len()]);
            // The minimum of a row never falls, so no later row can be within the maximum.
            if row.iter().all(|distance| distance > max) {
                break;
            }
        }
        Edits { whole: within(row[word.len()]), prefix: within(least) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_end_at_punctuation_unless_it_is_escaped() {
        let text = "The e\\-mail,\nÄrger x_y\\".as_bytes();
        let mut terms = Vec::new();
        Language::default().split(text, |range, _| terms.push(term(&text[range])));
        assert_eq!(terms.join(&b' '), "the e-mail ärger x_y".as_bytes());
    }

    #[test]
    fn distances_count_characters() {
        let mut distance = Distance::new("häus".as_bytes(), 1);
        assert_eq!(distance.to(b"haus"), Edits { whole: Some(1), prefix: Some(1) });
        assert_eq!(distance.to("häuser".as_bytes()), Edits { whole: None, prefix: Some(0) });
        assert_eq!(distance.to(b"maus"), Edits { whole: None, prefix: None });
    }
}
