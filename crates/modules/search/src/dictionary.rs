//! The words of an index, or the tags of one field, each with its postings.
//!
//! Each term has a number. A document keeps the numbers of its terms, its *listing*, so that an update
//! or a removal finds its postings without the old text. A term ends with its last posting.
//!
//! ```text
//! listing   count, number - previous number..      in LEB128
//! ```

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use ochre_base::memory::occupied;
use ochre_base::token;

use crate::contents::DocId;
use crate::postings::{self, Bytes, Posting, Postings, Totals};

/// Longest term whose suffixes are indexed, in bytes. Comparing suffixes takes quadratic time.
const SUFFIXED_MAX: usize = 128;

/// The number of a term in its dictionary.
type TermId = u32;

/// A word or a tag.
#[derive(Debug)]
pub(crate) struct Term {
    pub(crate) text: Arc<[u8]>,
    pub(crate) postings: Postings,
}

#[derive(Debug, Default)]
pub(crate) struct Dictionary {
    numbers: BTreeMap<Arc<[u8]>, TermId>,
    /// The terms by number. `free` has the numbers that are not in use.
    terms: Vec<Option<Box<Term>>>,
    free: Vec<TermId>,
    /// The index of WITHSUFFIXTRIE.
    suffixes: Option<Suffixes>,
    totals: Totals,
    /// Approximate memory of the terms, without their postings.
    term_bytes: usize,
}

impl Dictionary {
    /// An empty dictionary. With `has_suffixes`, it finds terms by any part without a scan.
    pub(crate) fn new(has_suffixes: bool) -> Self {
        Self { suffixes: has_suffixes.then(Suffixes::default), ..Self::default() }
    }

    /// Number of terms.
    pub(crate) fn len(&self) -> usize {
        self.numbers.len()
    }

    /// The sums over all postings.
    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// Approximate memory of the terms, without their postings.
    pub(crate) fn term_bytes(&self) -> usize {
        self.term_bytes
    }

    pub(crate) fn get(&self, text: &[u8]) -> Option<&Term> {
        self.terms[*self.numbers.get(text)? as usize].as_deref()
    }

    /// The terms in order, from the first one that is not less than `start`. Each comes with its text.
    pub(crate) fn terms_from<'a>(
        &'a self,
        start: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Term)> + use<'a> {
        let numbers = self.numbers.range::<[u8], _>((Included(start), Unbounded));
        numbers
            .filter_map(|(text, number)| Some((&**text, self.terms[*number as usize].as_deref()?)))
    }

    pub(crate) fn has_suffixes(&self) -> bool {
        self.suffixes.is_some()
    }

    /// The texts of the terms that may contain `part`, in order; `None` if only a scan can tell.
    pub(crate) fn texts_around(&self, part: &[u8]) -> Option<BTreeSet<&[u8]>> {
        Some(self.suffixes.as_ref()?.texts_around(part))
    }

    /// Makes `terms` the terms of a document. Takes its old listing from the front of `old`, and
    /// appends the new one to `new`.
    pub(crate) fn update<'a>(
        &mut self,
        doc: DocId,
        terms: impl Iterator<Item = (&'a [u8], Posting<'a>)>,
        old: &mut &[u8],
        new: &mut Bytes,
    ) {
        let mut numbers = Vec::with_capacity(terms.size_hint().0);
        for (text, posting) in terms {
            let number = self.numbers.get(text).copied().unwrap_or_else(|| self.add(text));
            self.change(number, |postings, totals| postings.set(doc, Some(posting), totals));
            numbers.push(number);
        }
        numbers.sort_unstable();
        for gone in listed(old).filter(|number| numbers.binary_search(number).is_err()) {
            self.change(gone, |postings, totals| postings.set(doc, None, totals));
        }
        postings::put(new, numbers.len() as u128);
        let mut previous = 0;
        for number in numbers {
            postings::put(new, (number - previous).into());
            previous = number;
        }
    }

    /// Gives a document another id. Takes its listing from the front of `listing`.
    pub(crate) fn renumber(&mut self, from: DocId, to: DocId, listing: &mut &[u8]) {
        for number in listed(listing) {
            self.change(number, |postings, totals| postings.renumber(from, to, totals));
        }
    }

    /// Changes the postings of a term, and drops the term if none is left.
    fn change(&mut self, number: TermId, change: impl FnOnce(&mut Postings, &mut Totals)) {
        let slot = &mut self.terms[number as usize];
        debug_assert!(slot.is_some(), "a listing names only terms that exist");
        let emptied = slot.take_if(|term| {
            change(&mut term.postings, &mut self.totals);
            term.postings.len() == 0
        });
        let Some(term) = emptied else { return };
        self.numbers.remove(&term.text);
        self.term_bytes -= self.bytes_of(&term.text);
        if let Some(suffixes) = &mut self.suffixes {
            suffixes.remove(&term.text);
        }
        self.free.push(number);
        if self.numbers.is_empty() {
            *self = Self::new(self.suffixes.is_some());
        }
    }

    fn add(&mut self, text: &[u8]) -> TermId {
        let number = self.free.pop().unwrap_or_else(|| {
            self.terms.push(None);
            self.terms.len() as TermId - 1
        });
        let text = Arc::<[u8]>::from(text);
        self.numbers.insert(Arc::clone(&text), number);
        self.term_bytes += self.bytes_of(&text);
        if let Some(suffixes) = &mut self.suffixes {
            suffixes.add(&text);
        }
        self.terms[number as usize] = Some(Box::new(Term { text, postings: Postings::default() }));
        number
    }

    /// Approximate memory of a term without its postings. A tree's nodes are about two thirds full.
    fn bytes_of(&self, text: &[u8]) -> usize {
        let entries = size_of::<(Arc<[u8]>, TermId)>() * 3 / 2 + size_of::<Box<Term>>();
        let suffixes = if self.suffixes.is_some() { text.len().min(SUFFIXED_MAX) } else { 0 };
        let own = size_of::<Arc<[u8]>>() + occupied(2 * size_of::<usize>() + text.len());
        entries + own + suffixes * size_of::<Suffix>() * 3 / 2
    }
}

/// Takes the numbers of one listing from the front of `listing`. It must be read to its end.
fn listed(listing: &mut &[u8]) -> impl Iterator<Item = TermId> {
    let mut number = 0;
    (0..postings::take(listing)).map(move |_| {
        number += postings::take(listing) as TermId;
        number
    })
}

/// All suffixes of all terms, sorted.
#[derive(Debug, Default)]
struct Suffixes {
    all: BTreeSet<Suffix>,
    /// The terms that are too long for that.
    long: BTreeSet<Arc<[u8]>>,
}

/// The end of a term. Suffixes sort by their bytes first.
#[derive(Debug, PartialEq, Eq)]
struct Suffix {
    term: Arc<[u8]>,
    start: usize,
}

impl Suffix {
    fn bytes(&self) -> &[u8] {
        &self.term[self.start..]
    }
}

impl Ord for Suffix {
    fn cmp(&self, other: &Self) -> Ordering {
        // A whole term sorts first among equal suffixes, so that it can begin a range.
        (self.bytes(), self.start, &self.term).cmp(&(other.bytes(), other.start, &other.term))
    }
}

impl PartialOrd for Suffix {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Suffixes {
    fn of(term: &Arc<[u8]>) -> impl Iterator<Item = Suffix> {
        (0..term.len()).map(|start| Suffix { term: Arc::clone(term), start })
    }

    fn add(&mut self, term: &Arc<[u8]>) {
        if term.len() > SUFFIXED_MAX {
            self.long.insert(Arc::clone(term));
        } else {
            self.all.extend(Self::of(term));
        }
    }

    fn remove(&mut self, term: &Arc<[u8]>) {
        if !self.long.remove(term) {
            for suffix in Self::of(term) {
                self.all.remove(&suffix);
            }
        }
    }

    fn texts_around(&self, part: &[u8]) -> BTreeSet<&[u8]> {
        let from = self.all.range(Suffix { term: part.into(), start: 0 }..);
        let found = from.take_while(|suffix| suffix.bytes().starts_with(part));
        let terms = found.map(|suffix| &suffix.term).chain(&self.long);
        terms.map(|term| &**term).take_while(|_| token::should_continue(10)).collect()
    }
}
