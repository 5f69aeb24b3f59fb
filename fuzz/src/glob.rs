//! Fuzzes glob matching. Patterns without brackets are compared with a reference matcher.

use ochre_base::glob::{Case, matches};

/// A reference matcher that supports only `*`, `?` and literals.
fn plainly(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern.split_first(), text.split_first()) {
        (None, None) => true,
        (Some((b'*', rest)), _) => {
            plainly(rest, text)
                || text.split_first().is_some_and(|(_, tail)| plainly(pattern, tail))
        }
        (Some((b'?', rest)), Some((_, tail))) => plainly(rest, tail),
        (Some((p, rest)), Some((t, tail))) => p == t && plainly(rest, tail),
        _ => false,
    }
}

/// Compares the glob matcher with a simple reference matcher.
pub fn check(data: &[u8]) {
    let Some((&at, rest)) = data.split_first() else { return };
    let (pattern, text) = rest.split_at(usize::from(at).min(rest.len()));
    let found = matches(pattern, text, Case::Sensitive);
    matches(pattern, text, Case::Ignored);
    let is_plain = !pattern.iter().any(|byte| b"[]\\^".contains(byte));
    let is_short = pattern.iter().filter(|byte| **byte == b'*').count() < 4 && text.len() < 30;
    // Only the empty pattern matches the empty string, as in Redis and Valkey.
    if is_plain && is_short && !text.is_empty() {
        assert_eq!(found, plainly(pattern, text));
    }
}
