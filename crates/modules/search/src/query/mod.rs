//! The query language: from text to ranked documents.
//!
//! `parse` builds the tree of this file, with fields and parameters resolved, and words expanded to
//! their stems, sounds and synonyms. The tree does not depend on an index's data. `statistics` counts its
//! terms, `plan` turns it into a tree of cursors over one index (`matcher`), `score` rates each match, and `run` passes on the
//! wanted ones: the best (`rank`), or the nearest to a vector (`nearest`).

pub(crate) mod explain;
mod field;
mod matcher;
mod nearest;
mod parse;
mod plan;
pub(crate) mod profile;
mod rank;
pub(crate) mod run;
pub(crate) mod score;
pub(crate) mod statistics;

use std::ops::Bound;

use ochre_base::token;
use ochre_types::geohash::Position;

pub(crate) use self::field::{circle, range_bound};
pub(crate) use self::matcher::Timer;
pub(crate) use self::parse::{Expander, Grammar, parse};
use crate::fuzzy::Distance;
use crate::schema::FieldMask;
use crate::shapes::{Relation, Shape};

/// A parsed query.
#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) root: Node,
    /// Keeps only this many matches: those nearest to a vector.
    pub(crate) knn: Option<(usize, Near)>,
    /// The names under which distances are returned.
    pub(crate) yields: Vec<Vec<u8>>,
}

/// A part of a query, with the factor for its score.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) clause: Clause,
    pub(crate) weight: f64,
}

impl From<Clause> for Node {
    fn from(clause: Clause) -> Self {
        Self { clause, weight: 1.0 }
    }
}

/// A condition on documents. A field is a position in the schema.
#[derive(Debug)]
pub(crate) enum Clause {
    /// Matches nothing, as an unknown field does.
    Nothing,
    All,
    /// A word in some TEXT fields. An expansion was not written by the client.
    Term {
        text: Vec<u8>,
        fields: FieldMask,
        is_expansion: bool,
    },
    /// The words that fit a pattern.
    Words(Pattern, FieldMask),
    And(Vec<Node>, Window),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches everything, and adds to the score of what its child matches.
    Optional(Box<Node>),
    /// The documents with any of these tags.
    Tags(usize, Vec<Pattern>),
    Range(usize, Bound<f64>, Bound<f64>),
    Circle {
        field: usize,
        center: Position,
        meters: f64,
    },
    Shape(usize, Relation, Box<Shape>),
    Missing(usize),
    /// The vectors within a radius.
    Within(f64, Near),
    /// The documents with these keys.
    Keys(Vec<Vec<u8>>),
}

/// The required distance and order of the words in an intersection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Window {
    /// Maximum number of other words between the matched words; `None` for any number.
    pub(crate) slop: Option<u32>,
    pub(crate) in_order: bool,
    /// Whether the words stood in quotes. Such words are not expanded.
    pub(crate) is_phrase: bool,
}

/// The vector of a KNN or range clause.
#[derive(Debug)]
pub(crate) struct Near {
    /// `None` if the field is no vector field. Nothing matches then.
    pub(crate) field: Option<usize>,
    pub(crate) blob: Vec<u8>,
    /// The name of the parameter that holds the blob.
    pub(crate) parameter: Vec<u8>,
    pub(crate) ef_runtime: Option<usize>,
    pub(crate) epsilon: Option<f64>,
    /// All distances are computed, without the graph.
    pub(crate) is_exact: bool,
    /// The position in [`Query::yields`], if the distance is returned.
    pub(crate) yields: Option<usize>,
}

/// A set of words or tags.
#[derive(Debug, Clone)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// A glob with `*` and `?`.
    Wildcard(Vec<u8>),
    /// The words within a Levenshtein distance.
    Fuzzy(Vec<u8>, usize),
}

impl Pattern {
    /// The text that every match begins with.
    pub(crate) fn head(&self) -> &[u8] {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text,
            Self::Wildcard(glob) => {
                glob.split(|byte| b"*?\\".contains(byte)).next().unwrap_or(glob)
            }
            _ => &[],
        }
    }

    /// Returns the test for a word or tag.
    pub(crate) fn tester(&self) -> impl FnMut(&[u8]) -> bool {
        let mut distance = match self {
            Self::Fuzzy(word, max) => Some(Distance::new(word, *max)),
            _ => None,
        };
        move |term| match self {
            Self::Exact(text) => term == text,
            Self::Prefix(text) => term.starts_with(text),
            Self::Suffix(text) => term.ends_with(text),
            Self::Infix(text) => term.windows(text.len().max(1)).any(|part| part == text),
            Self::Wildcard(glob) => fits_glob(glob, term),
            Self::Fuzzy(..) => {
                distance.as_mut().is_some_and(|distance| distance.to(term).whole.is_some())
            }
        }
    }
}

/// Whether a text fits a glob. Unlike in KEYS, `?` stands for a character, and brackets mean nothing.
fn fits_glob(mut glob: &[u8], mut text: &[u8]) -> bool {
    fn after_character(text: &[u8]) -> &[u8] {
        &text[1 + text[1..].iter().take(3).take_while(|byte| **byte >> 6 == 0b10).count()..]
    }

    // The glob behind the last star, and the text that this star has not taken.
    let mut retry: Option<(&[u8], &[u8])> = None;
    while token::should_continue(1) {
        (glob, text) = match (glob, text) {
            ([b'*', rest @ ..], _) => *retry.insert((rest, text)),
            (_, []) => return glob.is_empty(),
            ([b'?', rest @ ..], _) => (rest, after_character(text)),
            ([b'\\', byte, rest @ ..], [next, more @ ..]) if byte == next => (rest, more),
            ([byte, rest @ ..], [next, more @ ..]) if byte == next && *byte != b'\\' => {
                (rest, more)
            }
            _ => match retry {
                Some((rest, untaken)) => *retry.insert((rest, after_character(untaken))),
                None => return false,
            },
        };
    }
    false
}

impl Node {
    pub(crate) fn children(&self) -> &[Self] {
        match &self.clause {
            Clause::And(children, _) | Clause::Or(children) => children,
            Clause::Not(child) | Clause::Optional(child) => std::slice::from_ref(child),
            _ => &[],
        }
    }

    /// Whether a pattern below this node can stand for several terms.
    pub(crate) fn has_patterns(&self) -> bool {
        match &self.clause {
            Clause::Words(..) => true,
            Clause::Tags(_, patterns) => patterns.iter().any(|it| !matches!(it, Pattern::Exact(_))),
            _ => self.children().iter().any(Self::has_patterns),
        }
    }

    /// Visits this node and all below it, except negated ones.
    pub(crate) fn each_wanted<'a>(&'a self, visit: &mut impl FnMut(&'a Clause)) {
        visit(&self.clause);
        if !matches!(self.clause, Clause::Not(_)) {
            self.children().iter().for_each(|child| child.each_wanted(visit));
        }
    }
}

impl Query {
    /// Whether the query has words, so that its results differ in relevance.
    pub(crate) fn has_words(&self) -> bool {
        let mut has_words = false;
        self.root.each_wanted(&mut |clause| {
            has_words |= matches!(clause, Clause::Term { .. } | Clause::Words(..));
        });
        has_words
    }

    /// Adds a condition that all results must meet.
    pub(crate) fn restrict(&mut self, condition: Node) {
        match &mut self.root.clause {
            Clause::And(children, window) if !window.is_phrase => children.push(condition),
            _ => {
                let root = std::mem::replace(&mut self.root, Clause::Nothing.into());
                self.root = Clause::And(vec![root, condition], Window::default()).into();
            }
        }
    }
}
