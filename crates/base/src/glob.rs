//! Glob patterns as KEYS, SCAN, PSUBSCRIBE, CONFIG GET and ACL rules use them, on bytes.
//!
//! | pattern | matches |
//! |---|---|
//! | `*` | zero or more bytes |
//! | `?` | one byte |
//! | `[abc]`, `[a-z]`, `[^...]` | one byte of the class, or outside it; `\` escapes the next byte |
//! | `\x` | the byte `x`; a backslash at the end is itself |
//!
//! Redis quirks that are preserved: a class that is not closed ends with the pattern; `[]` matches
//! nothing and `[^]` anything; a range may be given backwards and may swallow the bracket (`[a-]`
//! is an unclosed class from `]` to `a`); a byte escaped inside a class ignores the case option;
//! the empty text is matched by the empty pattern only, not by `*`.
//!
//! Backtracking retries only the most recent star, because extending an earlier one cannot help.
//! This needs two saved positions and no recursion. Literals after a star are searched for: the
//! first with `memchr`, a long run of them as a whole, in linear time. Cost: O(text * pattern) at
//! worst, and only where a long part of the pattern has `?` or classes. A long class is
//! parsed once for each byte value, because the thread remembers the verdicts.
//!
//! In a read that has been stopped ([`crate::token`]), a match ends early with `false`.
//!
//! Source: behaviour of redis-server 7.0.15 (7.2 is the same).

use std::cell::RefCell;
use std::collections::BTreeMap;

/// ASCII case sensitivity of a match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    /// Case-sensitive.
    Sensitive,
    /// Case-insensitive.
    Ignored,
}

/// Literal runs after a star that are longer than this use a substring search. Building a searcher
/// costs more than it saves for shorter runs.
const LONG: usize = 64;

/// Minimum length of a character class whose match results are cached, in bytes.
const LONG_CLASS: usize = 256;
/// Maximum number of character class results that a thread caches.
const VERDICTS_MAX: usize = 4096;

/// A key of the cache: the pattern's hash, the class' index, the byte, and whether case counts.
type CacheKey = (u64, usize, u8, bool);

thread_local! {
    /// Results of [`class`] for long classes.
    static VERDICTS: RefCell<BTreeMap<CacheKey, (bool, usize)>> = const { RefCell::new(BTreeMap::new()) };
}

/// Backtracking state for the most recent `*` in the pattern.
#[derive(Clone, Copy)]
struct Star {
    /// Pattern index after the star.
    behind: usize,
    /// Text position from which the rest was last tried.
    tried: usize,
    /// Length of the literal run after the star, or 0 if it is short.
    literals: usize,
}

/// Whether the whole of `text` matches `pattern`.
pub fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    if text.is_empty() {
        return pattern.is_empty();
    }

    let mut pattern_at = 0;
    let mut text_at = 0;
    let mut star: Option<Star> = None;
    let mut hash = None;

    loop {
        if pattern.get(pattern_at) == Some(&b'*') {
            // `*?` equals `?*`, so these question marks need not be retried.
            while let Some(&wildcard @ (b'*' | b'?')) = pattern.get(pattern_at) {
                pattern_at += 1;
                text_at += usize::from(wildcard == b'?');
            }

            if text_at > text.len() {
                return false;
            }
            if pattern_at == pattern.len() {
                return true;
            }

            let literals = long_literals(&pattern[pattern_at..]);
            if case == Case::Sensitive && pattern_at + literals == pattern.len() {
                return text[text_at..].ends_with(&pattern[pattern_at..]);
            }
            star = Some(Star { behind: pattern_at, tried: text_at, literals });
            continue;
        }

        match text.get(text_at) {
            // Trailing stars were already skipped above.
            None => return pattern_at == pattern.len(),
            Some(&byte) => {
                if let Some(next) = step(pattern, &mut hash, pattern_at, byte, case) {
                    pattern_at = next;
                    text_at += 1;
                    continue;
                }
            }
        }

        // A mismatch: the last star takes more of the text, and the rest is tried again.
        let Some(last) = &mut star else {
            return false;
        };
        if !crate::token::should_continue(text_at.saturating_sub(last.tried) / 8) {
            return false;
        }

        let rest = &pattern[last.behind..];
        let found = match (case, last.literals) {
            (Case::Sensitive, 1..) => {
                let rest_of_text = text.get(last.tried + 1..).unwrap_or_default();
                let found = memchr::memmem::find(rest_of_text, &rest[..last.literals]);
                found.map(|at| last.tried + 1 + at)
            }
            _ => next_candidate(rest[0], text, last.tried + 1, case),
        };
        let Some(from) = found else {
            return false;
        };

        last.tried = from;
        pattern_at = last.behind;
        text_at = from;
    }
}

/// Whether the pattern is a lone `*`. KEYS and SCAN then skip matching, so only for them does it
/// also match the empty string.
pub fn is_match_all(pattern: &[u8]) -> bool {
    pattern == b"*"
}

/// Number of literals at the start of a pattern, or 0 if there are not more than [`LONG`].
fn long_literals(pattern: &[u8]) -> usize {
    if pattern.len() <= LONG {
        return 0;
    }
    let special = |byte: &u8| b"*?[\\".contains(byte);
    let count = pattern.iter().position(special).unwrap_or(pattern.len());
    if count > LONG { count } else { 0 }
}

/// The first text position from `from` on where a pattern that begins with `first` may match.
fn next_candidate(first: u8, text: &[u8], from: usize, case: Case) -> Option<usize> {
    let rest = text.get(from..)?;
    if case == Case::Ignored || matches!(first, b'?' | b'[' | b'\\') {
        return (!rest.is_empty()).then_some(from);
    }
    memchr::memchr(first, rest).map(|found| from + found)
}

/// Matches one byte against the pattern element at `pattern_at`, which is not a star. Returns the
/// index after the element. `hash` caches the pattern's hash.
fn step(
    pattern: &[u8],
    hash: &mut Option<u64>,
    pattern_at: usize,
    byte: u8,
    case: Case,
) -> Option<usize> {
    match *pattern.get(pattern_at)? {
        b'?' => Some(pattern_at + 1),
        b'[' => {
            let (inside, next) = if pattern.len() - pattern_at > LONG_CLASS {
                long_class(pattern, hash, pattern_at + 1, byte, case)
            } else {
                class(pattern, pattern_at + 1, byte, case)
            };
            inside.then_some(next)
        }
        b'\\' if pattern_at + 1 < pattern.len() => {
            same(pattern[pattern_at + 1], byte, case).then_some(pattern_at + 2)
        }
        literal => same(literal, byte, case).then_some(pattern_at + 1),
    }
}

fn same(a: u8, b: u8, case: Case) -> bool {
    a == b || (case == Case::Ignored && a.eq_ignore_ascii_case(&b))
}

fn fold(byte: u8, case: Case) -> u8 {
    match case {
        Case::Sensitive => byte,
        Case::Ignored => byte.to_ascii_lowercase(),
    }
}

/// Like [`class`], for a class that may be long.
#[cold]
fn long_class(
    pattern: &[u8],
    hash: &mut Option<u64>,
    pattern_at: usize,
    byte: u8,
    case: Case,
) -> (bool, usize) {
    let (is_inside, end) = class(&pattern[..pattern_at + LONG_CLASS], pattern_at, byte, case);
    // An element has at most three bytes, so the cut has not changed an earlier end.
    if end + 3 < pattern_at + LONG_CLASS {
        return (is_inside, end);
    }
    let hash = *hash.get_or_insert_with(|| crate::hash::hash(pattern));
    VERDICTS.with_borrow_mut(|verdicts| {
        if verdicts.len() >= VERDICTS_MAX {
            verdicts.clear();
        }
        let key = (hash, pattern_at, byte, case == Case::Sensitive);
        *verdicts.entry(key).or_insert_with(|| class(pattern, pattern_at, byte, case))
    })
}

/// Parses the class at `pattern_at`. Returns whether it contains `byte`, and the index after it.
fn class(pattern: &[u8], mut pattern_at: usize, byte: u8, case: Case) -> (bool, usize) {
    let negated = pattern.get(pattern_at) == Some(&b'^');
    pattern_at += usize::from(negated);
    let mut found = false;
    loop {
        match pattern[pattern_at.min(pattern.len())..] {
            // An unclosed class extends to the end of the pattern.
            [] => return (found != negated, pattern.len()),
            [b'\\', escaped, ..] => {
                found |= escaped == byte;
                pattern_at += 2;
            }
            [b']', ..] => return (found != negated, pattern_at + 1),
            [from, b'-', to, ..] => {
                let (low, high) = if from <= to { (from, to) } else { (to, from) };
                found |= (fold(low, case)..=fold(high, case)).contains(&fold(byte, case));
                pattern_at += 3;
            }
            [single, ..] => {
                found |= same(single, byte, case);
                pattern_at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without the remembered verdicts this takes 30 billion steps.
    #[test]
    fn a_long_class_is_not_parsed_for_each_byte() {
        let pattern = [b"*[", &b"bcd".repeat(10_000)[..], b"x-z]!"].concat();
        let mut text = vec![b'a'; 1_000_000];
        assert!(!matches(&pattern, &text, Case::Sensitive));
        text.extend_from_slice(b"Y!");
        assert!(
            matches(&pattern, &text, Case::Ignored) && !matches(&pattern, &text, Case::Sensitive)
        );
    }
    use proptest::prelude::*;

    /// Each case-sensitive pair was tried on redis-server 7.0.15 with KEYS and SCAN over one key
    /// (which take the pattern `*` as a shortcut that even matches the empty key).
    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, expected) in [
            ("", "", true),
            ("*", "", false),
            ("**", "", false),
            ("", "a", false),
            ("*", "a", true),
            ("a*", "a", true),
            ("a**", "a", true),
            ("a*?", "a", false),
            ("h?llo", "hello", true),
            ("h*llo", "heeeello", true),
            ("h*llo", "heeeellp", false),
            ("*a*b*c", "xxaxxbxxc", true),
            ("*a*b*c", "xxaxxbxx", false),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("[]", "a", false),
            ("[]a]", "a", false),
            ("[^]", "a", true),
            ("[^]a", "ba", true),
            ("[", "a", false),
            ("[", "[", false),
            ("[a", "a", true),
            ("[abc", "c", true),
            ("[^", "a", true),
            ("[a-", "a", true),
            ("[a-", "-", true),
            ("[a-]", "a", true),
            ("[a-]", "^", true),
            ("[a-]", "-", false),
            ("[a-]x", "ax", false),
            ("[\\]]", "]", true),
            ("[\\]", "\\", false),
            ("[\\]", "]", true),
            ("[\\", "\\", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("\\", "\\", true),
            ("a\\", "a\\", true),
            ("\\\\", "\\", true),
            ("a", "A", false),
        ] {
            let p = pattern.as_bytes();
            let t = text.as_bytes();
            assert_eq!(matches(p, t, Case::Sensitive), expected, "{pattern} {text}");
        }
        for (pattern, text, expected) in [
            ("HELLO*", "helloX", true),
            ("h[A-C]", "hb", true),
            ("h[\\B]", "hb", false),
            ("h[B]", "hb", true),
            ("*B*", "abc", true),
        ] {
            let p = pattern.as_bytes();
            let t = text.as_bytes();
            assert_eq!(matches(p, t, Case::Ignored), expected, "{pattern} {text}");
        }
    }

    /// Many stars over a long text of one letter: exponential in a naive matcher.
    #[test]
    fn pathological_patterns_end() {
        let text = vec![b'a'; 20_000];
        let pattern = [b"a*".repeat(50), b"b".to_vec()].concat();
        assert!(!matches(&pattern, &text, Case::Sensitive));
        assert!(!matches(&pattern, &text, Case::Ignored));
    }

    /// A long literal part is found in linear time: 200,000 times 400,000 steps would take minutes.
    #[test]
    fn long_literals_are_found_at_once() {
        let text = b"a".repeat(400_000);
        let pattern = |end: &[u8]| [b"*", &b"a".repeat(200_000)[..], end].concat();
        assert!(!matches(&pattern(b"b"), &text, Case::Sensitive));
        assert!(!matches(&pattern(b"b*"), &text, Case::Sensitive));
        assert!(!matches(
            &[b"*", &b"?".repeat(200_000)[..], b"b*"].concat(),
            &text,
            Case::Sensitive
        ));
        assert!(matches(&pattern(b""), &text, Case::Sensitive));
        assert!(matches(&pattern(b"*"), &text, Case::Sensitive));
    }

    /// A naive recursive matcher, used as the reference.
    fn model(pattern: &[u8], text: &[u8]) -> bool {
        match pattern.first() {
            None => text.is_empty(),
            Some(b'*') => (0..=text.len()).any(|skip| model(&pattern[1..], &text[skip..])),
            Some(_) => text.split_first().is_some_and(|(&byte, rest)| {
                step(pattern, &mut None, 0, byte, Case::Sensitive)
                    .is_some_and(|next| model(&pattern[next..], rest))
            }),
        }
    }

    proptest! {
        /// A literal run between two stars that is long enough for the substring search.
        #[test]
        fn long_literals_are_found_at_any_position(
            text in "[ab]{60,90}(ab){0,40}",
            literals in "(ab){30,40}b?",
            end in "[?]?[*]?",
        ) {
            let pattern = format!("*{literals}{end}");
            let found = match end.as_str() {
                "" => text.ends_with(&literals),
                "?" => text[..text.len() - 1].ends_with(&literals),
                "*" => text.contains(&literals),
                _ => text[..text.len() - 1].contains(&literals),
            };
            let p = pattern.as_bytes();
            let t = text.as_bytes();
            prop_assert_eq!(matches(p, t, Case::Sensitive), found, "{} {}", pattern, text);
        }

        #[test]
        fn random_patterns_match_as_the_definition_says(pattern in "[ab*?\\[\\]^\\\\-]{0,9}", text in "[ab\\]-]{1,8}") {
            let p = pattern.as_bytes();
            let t = text.as_bytes();
            prop_assert_eq!(matches(p, t, Case::Sensitive), model(p, t), "{} {}", pattern, text);
        }
    }
}
