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
/// Most words between two matches of one fragment.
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
    let mark = Some(args.word(option)?).filter(|mark| mark.len() <= MARK_MAX);
    mark.ok_or_else(|| error!("Bad arguments for {option}"))
}

impl<'a> Options<'a> {
    pub(crate) fn parse_highlight(&mut self, args: &mut Cursor<'a>) -> Result {
        let fields = if args.take("fields") { args.list("HIGHLIGHT")? } else { &[] };
        let tags = match args.take("tags") {
            true => [mark(args, "HIGHLIGHT")?, mark(args, "HIGHLIGHT")?],
            false => [&b"<b>"[..], b"</b>"],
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
    language: Language,
}

impl<'a> Highlighter<'a> {
    /// Returns `None` if neither option was given.
    pub(crate) fn new(
        options: &'a Options<'a>,
        query: &'a Query,
        synonyms: &'a Synonyms,
        language: Language,
    ) -> Option<Self> {
        if !options.is_on() {
            return None;
        }
        let (mut terms, mut patterns) = (BTreeSet::new(), Vec::new());
        query.root.each_wanted(&mut |clause| match clause {
            Clause::Term { text, .. } => drop(terms.insert(&text[..])),
            Clause::Words(pattern, _) => patterns.push(pattern),
            _ => {}
        });
        Some(Self { options, terms, patterns, synonyms, language })
    }

    fn is_wanted(&self, word: &[u8]) -> bool {
        let has = |mark, term: &[u8]| self.terms.contains(&text::marked(mark, term)[..]);
        let has_sounds = || self.terms.iter().any(|term| term.first() == Some(&text::SOUND));
        self.terms.contains(word)
            || self.language.stem(word).is_some_and(|stem| has(text::STEM, &stem))
            || self.synonyms.get(word).into_iter().flatten().any(|group| has(text::SYNONYM, group))
            || has_sounds()
                && text::sound(word).is_some_and(|sound| self.terms.contains(&sound[..]))
            || self.patterns.iter().any(|pattern| pattern.tester()(word))
    }

    /// The text of the TEXT field `name`, as the options ask for it.
    pub(crate) fn apply(&self, name: &[u8], text: &[u8]) -> Vec<u8> {
        let applies = |fields: &[&[u8]]| fields.is_empty() || fields.contains(&name);
        let tags =
            self.options.highlight.filter(|it| applies(it.0)).map_or([&b""[..]; 2], |it| it.1);
        // Each match with the number of its word.
        let (mut matches, mut count) = (Vec::<(Range<usize>, usize)>::new(), 0);
        self.language.split(text, |range, is_part| {
            count += usize::from(!is_part);
            if token::goes_on(10 + 10 * self.patterns.len())
                && self.is_wanted(&text::term(&text[range.clone()]))
            {
                while matches.pop_if(|(last, _)| last.end > range.start).is_some() {}
                matches.push((range, count));
            }
        });
        let tagged =
            |out: &mut Vec<u8>, mut part: Range<usize>, matches: &[(Range<usize>, usize)]| {
                for (found, _) in matches.iter().take_while(|_| token::goes_on(1)) {
                    out.extend(
                        [&text[part.start..found.start], tags[0], &text[found.clone()], tags[1]]
                            .concat(),
                    );
                    part.start = found.end;
                }
                out.extend_from_slice(&text[part]);
            };
        let mut out = Vec::new();
        let Some((_, summary)) = self.options.summary.filter(|it| applies(it.0)) else {
            tagged(&mut out, 0..text.len(), &matches);
            return out;
        };
        if matches.is_empty() {
            let end = (summary.words + 1) * summary.fragments * WORD_BYTES;
            let is_cut = |at: &usize| text.get(*at).is_none_or(|byte| is_separator(*byte));
            return text[..(0..=end.min(text.len())).rfind(is_cut).unwrap_or(0)].to_vec();
        }
        let mut fragments = Vec::from_iter(matches.chunk_by(|a, b| b.1 - a.1 <= GAP_MAX + 1));
        fragments.sort_by_key(|fragment| std::cmp::Reverse(fragment.len()));
        fragments.truncate(summary.fragments);
        fragments.sort_by_key(|fragment| fragment[0].1);
        let mut floor = 0;
        for (at, fragment) in fragments.iter().enumerate() {
            let (first, last) = (&fragment[0], &fragment[fragment.len() - 1]);
            let others = (last.1 - first.1 + 1).saturating_sub(fragment.len());
            let margin = summary.words.saturating_sub(others) / 2 * WORD_BYTES;
            let ceiling = fragments.get(at + 1).map_or(text.len(), |next| next[0].0.start);
            let before = first.0.start.saturating_sub(margin).max(floor)..first.0.start;
            let after = last.0.end..(last.0.end + margin + 1).min(ceiling);
            let part = whole_words(text, before, after);
            floor = last.0.end;
            tagged(&mut out, part, fragment);
            out.extend_from_slice(summary.separator);
        }
        out
    }
}

/// Joins the contexts around a fragment, without the word at each outer end, which may be cut.
fn whole_words(text: &[u8], mut before: Range<usize>, after: Range<usize>) -> Range<usize> {
    let is_gap = |at: &usize| is_separator(text[*at]);
    let (first, last) = (before.end, after.start);
    let start = before.find(is_gap).and_then(|_| before.find(|at| !is_gap(at))).unwrap_or(first);
    let gap = (last..after.end).rfind(is_gap);
    let end = gap.map_or(last, |gap| (last..gap).rfind(|at| !is_gap(at)).unwrap_or(last) + 1);
    start..end
}
