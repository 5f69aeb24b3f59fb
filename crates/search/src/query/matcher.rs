//! A tree of cursors that finds a query's documents in the order of their ids.
//!
//! Every node can seek: it moves to its first match at or after an id. An intersection lets its rarest
//! child lead. Nodes may match dead ids; the caller leaves those out.
//!
//! Once the query has stopped ([`token`]), every seek returns [`END`], and the current match is not valid.

use ochre_base::token;

use super::Window;
use crate::contents::{DocId, END};
use crate::postings::Reader;
use crate::schema::FieldMask;

/// The clock of FT.PROFILE.
pub(crate) struct Timer<'a> {
    /// Monotonic nanoseconds.
    pub(crate) clock: &'a dyn Fn() -> u64,
    /// Each seek is timed.
    pub(crate) measures: bool,
}

pub(super) struct Matcher<'a> {
    pub(super) kind: Kind<'a>,
    pub(super) weight: f64,
    /// The current match; 0 before the first seek.
    pub(super) id: DocId,
    /// An upper bound for the number of matches.
    pub(super) estimate: usize,
    /// The cursor's type, for FT.PROFILE. `matches` and `time_ns` hold its match count and seek
    /// time.
    pub(super) name: &'static str,
    pub(super) matches: usize,
    pub(super) time_ns: u64,
}

pub(super) enum Kind<'a> {
    /// Matches every document id below this one.
    All(DocId),
    /// A term or a tag. `idf` is its rarity, as the query's scorer measures it.
    Term {
        text: &'a [u8],
        reader: Reader<'a>,
        fields: FieldMask,
        idf: f64,
    },
    /// Ascending ids. Each counts `frequency` for the score.
    Ids {
        ids: std::iter::Peekable<std::vec::IntoIter<DocId>>,
        frequency: u32,
    },
    /// The ids before `end` that pass a test.
    Scan {
        test: Box<dyn Fn(DocId) -> bool + 'a>,
        end: DocId,
    },
    And(Vec<Matcher<'a>>, Window),
    /// A union. With `true`, only the first child that matches counts for the score.
    Or(Vec<Matcher<'a>>, bool),
    Not(Box<Matcher<'a>>, DocId),
    Optional(Box<Matcher<'a>>, DocId),
}

impl<'a> Matcher<'a> {
    pub(super) fn new(kind: Kind<'a>, estimate: usize) -> Self {
        Self { kind, weight: 1.0, id: 0, estimate, name: "", matches: 0, time_ns: 0 }
    }

    /// Moves to the first match at or after `target`, and returns it or [`END`].
    #[inline]
    pub(super) fn seek(&mut self, target: DocId, timer: &Timer<'_>) -> DocId {
        if self.id < target {
            let began_ns = timer.measures.then(timer.clock);
            self.id = if token::goes_on(1) { self.find(target, timer) } else { END };
            self.matches += usize::from(self.id != END);
            if let Some(began_ns) = began_ns {
                self.time_ns += (timer.clock)() - began_ns;
            }
        }
        self.id
    }

    fn find(&mut self, mut target: DocId, timer: &Timer<'_>) -> DocId {
        let first = |end: DocId, test: &mut dyn FnMut(DocId) -> bool| {
            (target..end).take_while(|_| token::goes_on(1)).find(|id| test(*id)).unwrap_or(END)
        };
        match &mut self.kind {
            Kind::All(end) => {
                if target < *end {
                    target
                } else {
                    END
                }
            }
            Kind::Term { reader, fields, .. } => loop {
                target = reader.seek(target);
                if target == END || reader.posting.fields & *fields != 0 {
                    return target;
                }
                target += 1;
            },
            Kind::Ids { ids, .. } => {
                while ids.next_if(|id| *id < target).is_some() {}
                ids.peek().copied().unwrap_or(END)
            }
            Kind::Scan { test, end } => first(*end, &mut |id| test(id)),
            Kind::Or(children, _) => {
                children.iter_mut().map(|child| child.seek(target, timer)).min().unwrap_or(END)
            }
            Kind::Not(child, end) => first(*end, &mut |id| child.seek(id, timer) != id),
            // Every id matches. The child only has to keep up, for the score.
            Kind::Optional(child, end) => first(*end, &mut |id| child.seek(id, timer) >= id),
            Kind::And(children, window) => loop {
                // The first child that skips the target sets the next one, until all agree.
                let mut ids = children.iter_mut().map(|child| child.seek(target, timer));
                match ids.find(|id| *id != target) {
                    Some(END) => return END,
                    Some(later) => target = later,
                    None if fits(children, *window) => return target,
                    None if !token::goes_on(1) => return END,
                    None => target += 1,
                }
            },
        }
    }

    /// The children that count for the current match.
    pub(super) fn matching(&self) -> impl Iterator<Item = &Self> + Clone {
        let (children, count) = match &self.kind {
            Kind::Or(children, true) => (&children[..], 1),
            Kind::And(children, _) | Kind::Or(children, false) => (&children[..], usize::MAX),
            Kind::Optional(child, _) => (std::slice::from_ref(&**child), 1),
            _ => (&[][..], 0),
        };
        children.iter().filter(|child| child.id == self.id).take(count)
    }

    /// Appends the word numbers of the current match.
    fn add_positions(&self, out: &mut Vec<u32>) {
        match &self.kind {
            Kind::Term { reader, .. } => out.extend(reader.posting.positions()),
            Kind::Or(children, _) => {
                for it in children.iter().filter(|it| it.id == self.id) {
                    it.add_positions(out);
                }
            }
            _ => self.matching().for_each(|child| child.add_positions(out)),
        }
    }

    /// The word numbers of the current match in order; `None` if it is not a match of words.
    pub(super) fn positions(&self) -> Option<Vec<u32>> {
        let mut all = Vec::new();
        self.add_positions(&mut all);
        all.sort_unstable();
        (!all.is_empty()).then_some(all)
    }
}

/// Whether the words that the children have matched are close enough.
fn fits(children: &[Matcher<'_>], window: Window) -> bool {
    if window.slop.is_none() && !window.in_order {
        return true;
    }
    let lists = children.iter().filter_map(Matcher::positions);
    let lists = Vec::from_iter(lists.take_while(|list| token::goes_on(list.len())));
    let Some((first, others @ [_, ..])) = lists.split_first() else { return true };
    let span_max = window.slop.unwrap_or(u32::MAX).saturating_add(others.len() as u32);
    if window.in_order {
        for &start in first {
            if !token::goes_on(lists.len()) {
                break;
            }
            let end = others.iter().try_fold(start, |previous, list| next_after(list, previous));
            if end.is_some_and(|end| end - start <= span_max) {
                return true;
            }
        }
        return false;
    }
    // Any of the words may come first, so each is tried as the start of the window.
    for (leader, starts) in lists.iter().enumerate() {
        for &start in starts {
            if !token::goes_on(lists.len()) {
                break;
            }
            if window_end(&lists, leader, start).is_some_and(|end| end - start <= span_max) {
                return true;
            }
        }
    }
    false
}

/// The first word number in a sorted list that is greater than `position`.
fn next_after(list: &[u32], position: u32) -> Option<u32> {
    list.get(list.partition_point(|at| *at <= position)).copied()
}

/// The end of the shortest window that begins at `start` in list `leader`, and has a word of
/// each other list.
fn window_end(lists: &[Vec<u32>], leader: usize, start: u32) -> Option<u32> {
    let mut end = start;
    for (at, list) in lists.iter().enumerate() {
        if at != leader {
            end = end.max(next_after(list, start)?);
        }
    }
    Some(end)
}
