//! Finds the texts within a Levenshtein distance of a word, in characters.
//!
//! A text is read character by character. Once no continuation can be near the word, a search of
//! sorted texts seeks to the next prefix that still can. So it visits few of them.

use ochre_base::token;

/// Maximum length of a word that is near any text, in characters.
const WORD_MAX: usize = 128;
/// Number of texts that a search passes one by one before it seeks.
const STEPS_BEFORE_SEEK: usize = 3;

/// Measures the distance from one word to texts.
pub(crate) struct Distance {
    word: Vec<char>,
    max: usize,
    /// `row[n]` is the distance from the first n characters of the word to the text read so far.
    row: Vec<usize>,
    next_row: Vec<usize>,
}

/// The edit distances from a word to a text. Each is `None` above the maximum.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Edits {
    /// The distance to the whole text.
    pub(crate) whole: Option<usize>,
    /// The least distance to a prefix of the text.
    pub(crate) prefix: Option<usize>,
    /// The first character after which no distance is within the maximum, with its offset.
    dead_end: Option<(usize, char)>,
}

impl Distance {
    pub(crate) fn new(word: &[u8], max: usize) -> Self {
        let word = String::from_utf8_lossy(word).chars().take(WORD_MAX + 1).collect();
        Self { word, max, row: Vec::new(), next_row: Vec::new() }
    }

    /// Measures the distances to `text`.
    pub(crate) fn to(&mut self, text: &[u8]) -> Edits {
        let len = self.word.len();
        if len > WORD_MAX {
            return Edits::default();
        }
        self.row.clear();
        self.row.extend(0..=len);
        let max = self.max;
        let within = |distance: usize| (distance <= max).then_some(distance);
        let mut least = len;
        // A character has at most four bytes, and the row dies after `len + max + 1` characters.
        let head = &text[..text.len().min(4 * (len + max + 2))];
        for (at, next) in String::from_utf8_lossy(head).char_indices() {
            if !self.may_follow(next) {
                return Edits { whole: None, prefix: within(least), dead_end: Some((at, next)) };
            }
            std::mem::swap(&mut self.row, &mut self.next_row);
            least = least.min(self.row[len]);
        }
        Edits { whole: within(self.row[len]), prefix: within(least), dead_end: None }
    }

    /// Computes `next_row` for one more character. Returns whether any of its distances is within
    /// the maximum. The minimum of a row never falls, so no later row can be otherwise.
    fn may_follow(&mut self, next: char) -> bool {
        let Self { word, max, row, next_row } = self;
        next_row.clear();
        let mut left = row[0] + 1;
        next_row.push(left);
        for (own, above) in word.iter().zip(row.windows(2)) {
            let substituted = above[0] + usize::from(*own != next);
            left = substituted.min(left + 1).min(above[1] + 1);
            next_row.push(left);
        }
        next_row.iter().any(|distance| distance <= max)
    }

    /// After a dead end at `dead` behind `head`: the least text that is worth measuring. `None` if
    /// there is none.
    fn least_after(&mut self, head: &[u8], dead: char) -> Option<Vec<u8>> {
        // A character that the word lacks does no better than `dead`.
        let mut best = None;
        for at in 0..self.word.len() {
            let own = self.word[at];
            if own > dead && best.is_none_or(|best| own < best) && self.may_follow(own) {
                best = Some(own);
            }
        }
        let mut least = head.to_vec();
        match best {
            Some(next) => least.extend_from_slice(next.encode_utf8(&mut [0; 4]).as_bytes()),
            // No byte of UTF-8 is 0xFF.
            None => *least.last_mut()? += 1,
        }
        Some(least)
    }

    /// The items whose texts are near the word, each with the distance that `measure` picks.
    /// `from` gives the items in the order of their texts, from the first that is not less than its argument.
    pub(crate) fn search<'a, T, I: Iterator<Item = (&'a [u8], T)>>(
        mut self,
        measure: fn(&Edits) -> Option<usize>,
        from: impl Fn(&[u8]) -> I,
    ) -> impl Iterator<Item = (T, usize)> {
        // Invalid UTF-8 is read as this character, so its bytes do not sort as its characters do.
        let may_seek = !self.word.contains(&char::REPLACEMENT_CHARACTER);
        let mut items = from(&[]);
        let mut next = items.next().filter(|_| self.word.len() <= WORD_MAX);

        std::iter::from_fn(move || {
            loop {
                let (text, item) =
                    next.take().filter(|_| token::should_continue(10 + self.word.len()))?;
                let edits = self.to(text);
                next = items.next();
                if let Some(distance) = measure(&edits) {
                    return Some((item, distance));
                }

                let is_valid = |(at, dead): &(usize, char)| {
                    text.get(..at + dead.len_utf8()).is_some_and(|it| str::from_utf8(it).is_ok())
                };
                let Some((at, dead)) = edits.dead_end.filter(|it| may_seek && is_valid(it)) else {
                    continue;
                };
                let Some(least) = self.least_after(&text[..at], dead) else {
                    next = None;
                    return None;
                };

                let is_passed =
                    |next: &Option<(&[u8], T)>| next.as_ref().is_some_and(|it| *it.0 < *least);
                for _ in 0..STEPS_BEFORE_SEEK {
                    if is_passed(&next) {
                        next = items.next();
                    }
                }
                if is_passed(&next) {
                    items = from(&least);
                    next = items.next();
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn distances_count_characters() {
        let mut distance = Distance::new("häus".as_bytes(), 1);
        let mut both = |text: &str| {
            let edits = distance.to(text.as_bytes());
            [edits.whole, edits.prefix]
        };
        assert_eq!(both("haus"), [Some(1), Some(1)]);
        assert_eq!(both("häuser"), [None, Some(0)]);
        assert_eq!(both("maus"), [None, None]);
    }

    fn text() -> impl Strategy<Value = Vec<u8>> {
        let pieces: &[&[u8]] =
            &[b"a", b"b", b"c", b"d", b"\xC3\xA4", b"\xE4\xB8\xAD", b"\xC3", b"\xFF"];
        prop::collection::vec(prop::sample::select(pieces), 0..7).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn a_search_finds_what_a_scan_finds(
            all in prop::collection::btree_set(text(), 0..400),
            word in text(),
            max in 1..3_usize,
        ) {
            let all: BTreeSet<Vec<u8>> = all;
            let measures: [fn(&Edits) -> Option<usize>; 2] = [|it| it.whole, |it| it.prefix];
            for measure in measures {
                let mut distance = Distance::new(&word, max);
                let expected = all.iter().filter_map(|text| Some((text, measure(&distance.to(text))?)));
                let from = |start: &[u8]| all.range(start.to_vec()..).map(|text| (&text[..], text));
                let found = Distance::new(&word, max).search(measure, from);
                assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
            }
        }
    }
}
