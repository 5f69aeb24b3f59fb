//! The figures of all documents that a query's scores and patterns depend on.
//!
//! The planner takes rarity, mean length, the words of each pattern and the shape of its tree from here,
//! and nothing of that from its index. So equal statistics give equal scores.

use std::sync::Arc;

use ochre_base::token;
use ochre_command::wire_struct;

use super::run::{IndexView, Limits};
use super::{Clause, Node, Pattern, Query};
use crate::dictionary::{Dictionary, Term};
use crate::fuzzy::Distance;
use crate::schema::FieldMask;
use crate::text;

/// Maximum number of terms and tags that one query reads.
const READERS_MAX: usize = 300_000;

/// A term or a tag that some document has.
#[derive(Debug, Clone)]
pub(super) struct Counted {
    /// The number of the query's word, pattern or tag that stands for it, from left to right.
    leaf: usize,
    pub(super) text: Arc<[u8]>,
    /// Number of the documents that have it in any field.
    pub(super) documents: usize,
    /// The term occurs in the leaf's fields. Other terms use up no expansion.
    is_in_fields: bool,
}
wire_struct!(Counted { leaf, text, documents, is_in_fields });

#[derive(Debug, Clone, Default)]
pub(crate) struct Statistics {
    pub(super) documents: usize,
    total_len: u64,
    /// Sorted by leaf and text.
    terms: Vec<Counted>,
    /// A pattern fits more words than a query may use.
    pub(super) is_cut_short: bool,
}
wire_struct!(Statistics { documents, total_len, terms, is_cut_short });

impl Statistics {
    /// Counts in one index. [`Statistics::finish`] must follow.
    pub(crate) fn count(index: IndexView<'_>, query: &Query, limits: Limits) -> Self {
        let mut counter = Counter { index, limits, leaf: 0, readers: 0, terms: Vec::new() };
        counter.visit(&query.root);

        Self {
            documents: index.contents.len() - index.hidden.count,
            total_len: index.contents.total_len - index.hidden.total_len,
            terms: counter.terms,
            is_cut_short: false,
        }
    }

    /// Adds up the counts of a cluster's parts. Each has listed all its terms up to the last that can stay.
    pub(crate) fn sum(parts: impl Iterator<Item = Self>) -> Self {
        let mut sum = Self::default();
        for part in parts {
            sum.documents += part.documents;
            sum.total_len += part.total_len;
            sum.terms.extend(part.terms);
        }

        sum.terms.sort_by(|a, b| (a.leaf, &a.text).cmp(&(b.leaf, &b.text)));
        sum.terms.dedup_by(|next, kept| {
            let is_same = next.leaf == kept.leaf && next.text == kept.text;
            if is_same {
                kept.documents += next.documents;
                kept.is_in_fields |= next.is_in_fields;
            }
            is_same
        });
        sum
    }

    /// Keeps the first words of each pattern.
    pub(crate) fn finish(mut self, limits: Limits) -> Self {
        self.terms.retain(|term| term.is_in_fields);
        let count = self.terms.len();

        let mut leaf = 0;
        let mut words = 0;
        self.terms.retain(|term| {
            words = if term.leaf == leaf { words + 1 } else { 1 };
            leaf = term.leaf;
            words <= limits.expansions_max
        });
        self.terms.truncate(READERS_MAX);

        self.is_cut_short = self.terms.len() < count;
        self
    }

    /// The mean of the documents' lengths.
    pub(super) fn average_len(&self) -> f64 {
        self.total_len as f64 / self.documents as f64
    }

    /// The terms of a node that has no children, and whose first leaf has the number `first`.
    pub(super) fn terms_of(&self, node: &Node, first: usize) -> &[Counted] {
        let end = first + leaves(node);
        let rest = &self.terms[self.terms.partition_point(|it| it.leaf < first)..];
        &rest[..rest.partition_point(|it| it.leaf < end)]
    }
}

/// Number of the words, patterns and tags below a node.
pub(super) fn leaves(node: &Node) -> usize {
    match &node.clause {
        Clause::Term { .. } | Clause::Words(..) => 1,
        Clause::Tags(_, patterns) => patterns.len(),
        _ => node.children().iter().map(leaves).sum(),
    }
}

struct Counter<'a> {
    index: IndexView<'a>,
    limits: Limits,
    leaf: usize,
    readers: usize,
    terms: Vec<Counted>,
}

impl Counter<'_> {
    fn visit(&mut self, node: &Node) {
        let contents = self.index.contents;
        match &node.clause {
            Clause::Term { text, .. } => self.add_leaf(contents.words.get(text).into_iter(), None),
            Clause::Words(pattern, fields) => {
                // As in RediSearch, `*rite` finds "writes" by its stem, except with WITHSUFFIXTRIE.
                let takes_stems = match pattern {
                    Pattern::Suffix(_) | Pattern::Infix(_) => !contents.words.has_suffixes(),
                    _ => matches!(pattern, Pattern::Fuzzy(..)),
                };
                let terms = expand(&contents.words, pattern, self.limits).filter(|term| {
                    text::is_word(&term.text)
                        || takes_stems && term.text.first() == Some(&text::STEM)
                });
                self.add_leaf(terms, contents.restriction(*fields));
            }
            Clause::Tags(field, patterns) => {
                let tags = contents.columns[*field].tags.iter();
                let limits = self.limits;
                for pattern in patterns.iter().take_while(|_| token::should_continue(10)) {
                    self.add_leaf(tags.clone().flat_map(|it| expand(it, pattern, limits)), None);
                }
            }
            _ => node.children().iter().for_each(|child| self.visit(child)),
        }
    }

    /// Counts the terms of the next leaf, up to one more than the query may use.
    fn add_leaf<'t>(&mut self, terms: impl Iterator<Item = &'t Term>, fields: Option<FieldMask>) {
        let hidden = self.index.hidden;
        let room = self.limits.expansions_max.min(READERS_MAX - self.readers);
        let mut found = 0;

        for term in terms.take_while(|_| token::should_continue(10)) {
            let documents = hidden.visible_with(term, None, usize::MAX);
            let is_in_fields = hidden.visible_with(term, fields, 1) > 0;
            let text = Arc::clone(&term.text);
            self.terms.push(Counted { leaf: self.leaf, text, documents, is_in_fields });

            found += usize::from(is_in_fields);
            if found > room {
                break;
            }
        }

        self.readers += found.min(room);
        self.leaf += 1;
    }
}

/// The terms that fit a pattern, in the order of their texts.
fn expand<'a>(
    dictionary: &'a Dictionary,
    pattern: &'a Pattern,
    limits: Limits,
) -> Box<dyn Iterator<Item = &'a Term> + 'a> {
    let around = match pattern {
        Pattern::Exact(text) => return Box::new(dictionary.get(text).into_iter()),
        Pattern::Fuzzy(word, max) => {
            let from = |start: &[u8]| dictionary.terms_from(start);
            let near = Distance::new(word, *max).search(|edits| edits.whole, from);
            return Box::new(near.map(|(term, _)| term));
        }
        Pattern::Prefix(part) | Pattern::Suffix(part) | Pattern::Infix(part)
            if part.len() < limits.prefix_min =>
        {
            return Box::new(std::iter::empty());
        }
        Pattern::Suffix(part) | Pattern::Infix(part) => dictionary.texts_around(part),
        Pattern::Prefix(_) | Pattern::Wildcard(_) => None,
    };

    let mut fits = pattern.tester();
    if let Some(texts) = around {
        return Box::new(
            texts.into_iter().filter(move |it| fits(it)).filter_map(|it| dictionary.get(it)),
        );
    }

    let head = pattern.head();
    let candidates = dictionary
        .terms_from(head)
        .take_while(|(text, _)| text.starts_with(head) && token::should_continue(1 + text.len()));
    Box::new(candidates.filter(move |(text, _)| fits(text)).map(|(_, term)| term))
}
