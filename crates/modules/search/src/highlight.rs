//! HIGHLIGHT and SUMMARIZE. The returned text is analysed again, so the index stores no offsets.

use std::collections::BTreeSet;
use std::ops::Range;

use ochre_base::token;
use ochre_command::Cursor;
use ochre_command::outcome::Result;

use crate::analysis::Synonyms;
use crate::query::{Clause, Pattern, Query};
use crate::text::{self, Language, is_separator};
use crate::words::{Words, error};

/// The assumed size of a word with its separator, in bytes.
const WORD_BYTES: usize = 6;
/// Maximum number of words between two matches of one fragment.
const GAP_MAX: usize = 8;
/// Longest tag or separator in bytes. Each may be repeated for every word.
const MARK_MAX: usize = 256;

/// The options of HIGHLIGHT and SUMMARIZE. A list of fields that is empty stands for all TEXT fields.
#[derive(Debug, Default)]
pub(crate) struct Options<'a> {
    highlight: Option<(Fields<'a>, [&'a [u8]; 2])>,
    summary: Option<(Fields<'a>, Summary<'a>)>,
}

type Fields<'a> = &'a [&'a [u8]];

#[derive(Debug, Clone, Copy)]
struct Summary<'a> {
    fragments: usize,
    /// Words around the matches of a fragment.
    words: usize,
    separator: &'a [u8],
}

fn mark<'a>(args: &mut Cursor<'a>, option: &str) -> Result<&'a [u8]> {
    let mark = args.word(option)?;
    if mark.len() > MARK_MAX {
        return Err(error!("Bad arguments for {option}"));
    }
    Ok(mark)
}

impl<'a> Options<'a> {
    pub(crate) fn parse_highlight(&mut self, args: &mut Cursor<'a>) -> Result {
        let fields = if args.take("fields") { args.list("HIGHLIGHT")? } else { &[] };
        let tags = if args.take("tags") {
            [mark(args, "HIGHLIGHT")?, mark(args, "HIGHLIGHT")?]
        } else {
            [&b"<b>"[..], b"</b>"]
        };
        self.highlight = Some((fields, tags));
        Ok(())
    }

    pub(crate) fn parse_summary(&mut self, args: &mut Cursor<'a>) -> Result {
        let fields = if args.take("fields") { args.list("SUMMARIZE")? } else { &[] };
        let mut summary = Summary { fragments: 3, words: 20, separator: b"... " };
        loop {
            if args.take("frags") {
                summary.fragments = args.count("SUMMARIZE")?.min(u16::MAX.into());
            } else if args.take("len") {
                summary.words = args.count("SUMMARIZE")?.min(u16::MAX.into());
            } else if args.take("separator") {
                summary.separator = mark(args, "SUMMARIZE")?;
            } else {
                self.summary = Some((fields, summary));
                return Ok(());
            }
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.highlight.is_some() || self.summary.is_some()
    }

    /// The fields that are named. A reply has only those, unless RETURN says otherwise.
    pub(crate) fn named(&self) -> impl Iterator<Item = &'a [u8]> {
        let lists = [self.highlight.map(|it| it.0), self.summary.map(|it| it.0)];
        lists.into_iter().flatten().flatten().copied()
    }
}

/// Finds a query's words in texts.
pub(crate) struct Highlighter<'a> {
    options: &'a Options<'a>,
    terms: BTreeSet<&'a [u8]>,
    patterns: Vec<&'a Pattern>,
    synonyms: &'a Synonyms,
    /// The first bytes of the wanted words and stems; `None` if a word with any may be wanted.
    first_bytes: Option<BTreeSet<u8>>,
}

impl<'a> Highlighter<'a> {
    /// Returns `None` if neither option was given.
    pub(crate) fn new(
        options: &'a Options<'a>,
        query: &'a Query,
        synonyms: &'a Synonyms,
    ) -> Option<Self> {
        if !options.is_on() {
            return None;
        }
        let mut terms = BTreeSet::new();
        let mut patterns = Vec::new();
        query.root.each_wanted(&mut |clause| match clause {
            Clause::Term { text, .. } => drop(terms.insert(&text[..])),
            Clause::Words(pattern, _) => patterns.push(pattern),
            _ => {}
        });
        let first_of_term = |term: &&[u8]| match **term {
            [text::STEM, first, ..] => Some(first),
            [text::SOUND | text::SYNONYM, ..] => None,
            _ => term.first().copied(),
        };
        let heads = patterns.iter().map(|pattern| pattern.head().first().copied());
        let first_bytes = terms.iter().map(first_of_term).chain(heads).collect();
        Some(Self { options, terms, patterns, synonyms, first_bytes })
    }

    /// Whether a word as it is written may be wanted. Most are not, and stemming them would take long.
    fn may_be_wanted(&self, written: &[u8], language: Language) -> bool {
        match (&self.first_bytes, written.first()) {
            (Some(wanted), Some(first))
                if first.is_ascii_alphanumeric() && language.keeps_first_letter() =>
            {
                wanted.contains(&first.to_ascii_lowercase())
            }
            _ => true,
        }
    }

    fn is_wanted(&self, word: &[u8], language: Language) -> bool {
        let has = |mark, term: &[u8]| self.terms.contains(&text::marked(mark, term)[..]);
        let has_sounds = || self.terms.iter().any(|term| term.first() == Some(&text::SOUND));
        self.terms.contains(word)
            || language.stem(word).is_some_and(|stem| has(text::STEM, &stem))
            || self.synonyms.get(word).into_iter().flatten().any(|group| has(text::SYNONYM, group))
            || has_sounds()
                && text::sound(word).is_some_and(|sound| self.terms.contains(&sound[..]))
            || self.patterns.iter().any(|pattern| pattern.tester()(word))
    }

    /// The text of the TEXT field `name`, as the options ask for it.
    pub(crate) fn apply(&self, name: &[u8], text: &[u8], language: Language) -> Vec<u8> {
        let applies = |fields: &[&[u8]]| fields.is_empty() || fields.contains(&name);
        let tags = match self.options.highlight {
            Some((fields, tags)) if applies(fields) => tags,
            _ => [&b""[..]; 2],
        };
        let matches = self.find_matches(text, language);
        if let Some((fields, summary)) = self.options.summary
            && applies(fields)
        {
            return summary.apply(text, &matches, tags, language);
        }
        let mut out = Vec::new();
        append_tagged(&mut out, text, 0..text.len(), &matches, tags);
        out
    }

    /// The query's words in a text, in order and without overlaps.
    fn find_matches(&self, text: &[u8], language: Language) -> Vec<Match> {
        let mut matches = Vec::<Match>::new();
        let mut word_number = 0;
        language.split(text, |range, is_part| {
            if !is_part {
                word_number += 1;
            }
            if token::should_continue(10 + 10 * self.patterns.len())
                && self.may_be_wanted(&text[range.clone()], language)
                && self.is_wanted(&language.term(&text[range.clone()]), language)
            {
                // A Chinese word comes after its parts, and replaces them.
                while matches.pop_if(|last| last.range.end > range.start).is_some() {}
                matches.push(Match { range, word_number });
            }
        });
        matches
    }
}

/// A word of the query in a text.
struct Match {
    /// The word's bytes in the text.
    range: Range<usize>,
    word_number: usize,
}

/// Appends a part of a text, with the opening and the closing tag around each match.
fn append_tagged(
    out: &mut Vec<u8>,
    text: &[u8],
    mut part: Range<usize>,
    matches: &[Match],
    tags: [&[u8]; 2],
) {
    let [open, close] = tags;
    for Match { range, .. } in matches {
        if !token::should_continue(1) {
            break;
        }
        for piece in [&text[part.start..range.start], open, &text[range.clone()], close] {
            out.extend_from_slice(piece);
        }
        part.start = range.end;
    }
    out.extend_from_slice(&text[part]);
}

impl Summary<'_> {
    /// The fragments of a text that have the most matches. Without a match, the start of the text.
    fn apply(
        &self,
        text: &[u8],
        matches: &[Match],
        tags: [&[u8]; 2],
        language: Language,
    ) -> Vec<u8> {
        // No separator shows where a Chinese word ends.
        let words = (language == Language::CHINESE).then(|| whole_words_of(text, language));
        if matches.is_empty() {
            let len_max = ((self.words + 1) * self.fragments * WORD_BYTES).min(text.len());
            let ends_chinese = |at: &usize| {
                words
                    .as_ref()
                    .is_some_and(|it| it.binary_search_by_key(at, |word| word.end).is_ok())
            };
            let ends_word = |at: &usize| {
                text.get(*at).is_none_or(|byte| is_separator(*byte)) || ends_chinese(at)
            };
            let len = (0..=len_max).rfind(ends_word).unwrap_or(0);
            return text[..len].to_vec();
        }
        let are_close = |a: &Match, b: &Match| b.word_number - a.word_number <= GAP_MAX + 1;
        let mut fragments = Vec::from_iter(matches.chunk_by(are_close));
        fragments.sort_by_key(|fragment| std::cmp::Reverse(fragment.len()));
        fragments.truncate(self.fragments);
        fragments.sort_by_key(|fragment| fragment[0].word_number);

        let mut out = Vec::new();
        // The context of a fragment stops at the matches of its neighbours.
        let mut floor = 0;
        for (at, fragment) in fragments.iter().enumerate() {
            let first = &fragment[0];
            let last = &fragment[fragment.len() - 1];
            let words_between =
                (last.word_number - first.word_number + 1).saturating_sub(fragment.len());
            let margin = self.words.saturating_sub(words_between) / 2 * WORD_BYTES;
            let ceiling = fragments.get(at + 1).map_or(text.len(), |next| next[0].range.start);
            let before = first.range.start.saturating_sub(margin).max(floor)..first.range.start;
            let after = last.range.end..(last.range.end + margin + 1).min(ceiling);
            floor = last.range.end;
            let part = match &words {
                Some(words) => listed_words(words, before, after),
                None => whole_words(text, before, after),
            };
            append_tagged(&mut out, text, part, fragment, tags);
            out.extend_from_slice(self.separator);
        }
        out
    }
}

/// Joins the contexts around a fragment, without the word at each outer end, which may be cut.
fn whole_words(text: &[u8], mut before: Range<usize>, after: Range<usize>) -> Range<usize> {
    let is_gap = |at: &usize| is_separator(text[*at]);
    let first = before.end;
    let last = after.start;
    let start = before.find(is_gap).and_then(|_| before.find(|at| !is_gap(at))).unwrap_or(first);
    let gap = (last..after.end).rfind(is_gap);
    let end = gap.map_or(last, |gap| (last..gap).rfind(|at| !is_gap(at)).unwrap_or(last) + 1);
    start..end
}

/// The words of a text in order, without the parts of Chinese words.
fn whole_words_of(text: &[u8], language: Language) -> Vec<Range<usize>> {
    let mut words = Vec::new();
    language.split(text, |range, is_part| words.extend((!is_part).then_some(range)));
    words
}

/// Joins the contexts around a fragment, from the first to the last of the `words` that lie within them.
fn listed_words(words: &[Range<usize>], before: Range<usize>, after: Range<usize>) -> Range<usize> {
    let first = words.get(words.partition_point(|word| word.start < before.start));
    let last = words[..words.partition_point(|word| word.end <= after.end)].last();
    let start = first.map_or(before.end, |word| word.start.min(before.end));
    start..last.map_or(after.start, |word| word.end.max(after.start))
}
