//! A tree of cursors that finds a query's documents in the order of their ids.
//!
//! Every node can seek: it moves to its first match at or after an id. An intersection lets its rarest
//! child lead, and only probes the others. A large union keeps its children in a heap.
//!
//! Once the query has stopped ([`token`]), long seeks return [`END`], and the current match is not valid.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ochre_base::token;
use smallvec::SmallVec;

use super::Window;
use crate::contents::{DocId, END};
use crate::postings::Reader;
use crate::schema::FieldMask;

/// A union with at most this many children asks all of them at each step. A heap would cost more.
const FEW_CHILDREN: usize = 8;

/// Ascending word numbers.
pub(super) type Positions = SmallVec<u32, 12>;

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
    /// An upper bound that follows from the statistics alone. It shapes the tree, and so the scores.
    pub(super) bound: usize,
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
        /// The fields in which the term counts; `None` for all.
        fields: Option<FieldMask>,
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
    Or(Union<'a>),
    Not(Box<Matcher<'a>>, DocId),
    Optional(Box<Matcher<'a>>, DocId),
}

pub(super) struct Union<'a> {
    pub(super) children: Vec<Matcher<'a>>,
    /// Only the first child that matches counts for the score.
    counts_first: bool,
    /// The ascending indexes of the children that each seek asks. All at the current match are among them.
    awake: Vec<usize>,
    /// The other children by their ids, which are behind the current match.
    asleep: BinaryHeap<Reverse<(DocId, u32)>>,
}

impl<'a> Union<'a> {
    pub(super) fn new(children: Vec<Matcher<'a>>, counts_first: bool) -> Self {
        let awake = (0..children.len()).collect();
        Self { children, counts_first, awake, asleep: BinaryHeap::new() }
    }

    #[inline]
    fn seek(&mut self, target: DocId, timer: &Timer<'_>) -> DocId {
        if self.children.len() <= FEW_CHILDREN {
            return self
                .children
                .iter_mut()
                .fold(END, |id, child| id.min(child.seek(target, timer)));
        }
        let Self { children, awake, asleep, .. } = self;
        while let Some(at) = awake.pop().or_else(|| pop_before(asleep, target)) {
            if !token::should_continue(2) {
                return END;
            }
            let id = children[at].seek(target, timer);
            if id != END {
                asleep.push(Reverse((id, at as u32)));
            }
        }
        let Some(&Reverse((id, _))) = asleep.peek() else { return END };
        awake.extend(std::iter::from_fn(|| pop_before(asleep, id + 1)));
        id
    }
}

/// Takes the index of the heap's first child, if its id is less than `id`.
fn pop_before(heap: &mut BinaryHeap<Reverse<(DocId, u32)>>, id: DocId) -> Option<usize> {
    heap.peek().filter(|Reverse((first, _))| *first < id)?;
    heap.pop().map(|Reverse((_, at))| at as usize)
}

impl<'a> Matcher<'a> {
    pub(super) fn new(kind: Kind<'a>, estimate: usize) -> Self {
        Self {
            kind,
            weight: 1.0,
            id: 0,
            estimate,
            bound: usize::MAX,
            name: "",
            matches: 0,
            time_ns: 0,
        }
    }

    /// The number of matches, if the estimate is exact.
    pub(super) fn exact_count(&self) -> Option<usize> {
        matches!(self.kind, Kind::All(_) | Kind::Term { fields: None, .. } | Kind::Ids { .. })
            .then_some(self.estimate)
    }

    /// Moves to the first match at or after `target`, and returns it or [`END`].
    #[inline(always)]
    pub(super) fn seek(&mut self, target: DocId, timer: &Timer<'_>) -> DocId {
        if self.id >= target {
            return self.id;
        }
        self.id = match &mut self.kind {
            _ if timer.measures => self.find_measured(target, timer),
            // Most seeks are of this kind, and need no call.
            Kind::Term { reader, fields: None, .. } => reader.seek(target),
            _ => self.find(target, timer),
        };
        self.id
    }

    /// Moves to `target` and returns it, if it matches. Otherwise returns a later id before which
    /// nothing matches. Unlike a seek, it tests no other id one by one.
    #[inline]
    pub(super) fn probe(&mut self, target: DocId, timer: &Timer<'_>) -> DocId {
        let is_match = match &mut self.kind {
            _ if self.id >= target || timer.measures => return self.seek(target, timer),
            Kind::Scan { end, .. } | Kind::Not(_, end) if target >= *end => return END,
            Kind::Scan { test, .. } => test(target),
            Kind::Not(child, _) => child.probe(target, timer) != target,
            _ => return self.seek(target, timer),
        };
        if is_match {
            self.id = target;
        }
        target + DocId::from(!is_match)
    }

    #[cold]
    fn find_measured(&mut self, target: DocId, timer: &Timer<'_>) -> DocId {
        let began_ns = (timer.clock)();
        let id = self.find(target, timer);
        self.matches += usize::from(id != END);
        self.time_ns += (timer.clock)() - began_ns;
        id
    }

    fn find(&mut self, mut target: DocId, timer: &Timer<'_>) -> DocId {
        fn first(ids: std::ops::Range<DocId>, mut test: impl FnMut(DocId) -> bool) -> DocId {
            ids.take_while(|_| token::should_continue(1)).find(|id| test(*id)).unwrap_or(END)
        }

        match &mut self.kind {
            Kind::All(end) | Kind::Optional(_, end) if target >= *end => END,
            Kind::All(_) => target,
            Kind::Term { reader, fields, .. } => loop {
                target = reader.seek(target);
                if target == END || fields.is_none_or(|it| reader.posting().fields & it != 0) {
                    return target;
                }
                target += 1;
            },
            Kind::Ids { ids, .. } => {
                while ids.next_if(|id| *id < target).is_some() {}
                ids.peek().copied().unwrap_or(END)
            }
            Kind::Scan { test, end } => first(target..*end, test),
            Kind::Or(union) => union.seek(target, timer),
            Kind::Not(child, end) => first(target..*end, |id| child.probe(id, timer) != id),
            // Every id matches. The child only has to keep up, for the score.
            Kind::Optional(child, _) => {
                child.probe(target, timer);
                target
            }
            Kind::And(children, window) => loop {
                if !token::should_continue(children.len()) {
                    return END;
                }
                // The first child that skips the target sets the next one, until all agree.
                let mut ids = children.iter_mut().map(|child| child.probe(target, timer));
                match ids.find(|id| *id != target) {
                    Some(END) => return END,
                    Some(later) => target = later,
                    None if fits(children, *window) => return target,
                    None => target += 1,
                }
            },
        }
    }

    /// Calls `visit` with each child at the current match, until it returns false.
    #[inline]
    fn each_at_match(&self, mut visit: impl FnMut(&Self) -> bool) {
        let mut should_continue = |child: &Self| child.id != self.id || visit(child);
        match &self.kind {
            Kind::And(children, _) => _ = children.iter().all(should_continue),
            Kind::Or(union) => {
                _ = union.awake.iter().all(|at| should_continue(&union.children[*at]));
            }
            Kind::Optional(child, _) => _ = should_continue(child),
            _ => {}
        }
    }

    /// Calls `visit` with each child that counts for the score of the current match.
    #[inline]
    pub(super) fn each_matching(&self, mut visit: impl FnMut(&Self)) {
        let counts_all = !matches!(self.kind, Kind::Or(Union { counts_first: true, .. }));
        self.each_at_match(|child| {
            visit(child);
            counts_all
        });
    }

    /// Appends the word numbers of the current match.
    fn add_positions(&self, out: &mut Positions) {
        if let Kind::Term { reader, .. } = &self.kind {
            return reader.posting().positions().for_each(|position| out.push(position));
        }
        self.each_at_match(|child| {
            child.add_positions(out);
            true
        });
    }

    /// The word numbers of the current match in order; `None` if it is not a match of words.
    pub(super) fn positions(&self) -> Option<Positions> {
        let mut all = Positions::new();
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
    let lists =
        SmallVec::<_, 4>::from_iter(lists.take_while(|list| token::should_continue(list.len())));
    let Some((first, others @ [_, ..])) = lists.split_first() else { return true };
    let span_max = window.slop.unwrap_or(u32::MAX).saturating_add(others.len() as u32);

    if window.in_order {
        for &start in first {
            if !token::should_continue(lists.len()) {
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
            if !token::should_continue(lists.len()) {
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
fn window_end(lists: &[Positions], leader: usize, start: u32) -> Option<u32> {
    let mut end = start;
    for (at, list) in lists.iter().enumerate() {
        if at != leader {
            end = end.max(next_after(list, start)?);
        }
    }
    Some(end)
}
