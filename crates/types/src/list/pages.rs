//! The pages of a list in order, and their capture.
//!
//! A capture scans the pages in their original order. Pages can be added and removed anywhere
//! meanwhile, so it maps current page indices to original ones:
//!
//! ```text
//! runs   [ at, was, len ]...   current `at..at + len` are original `was..was + len`, unchanged;
//!                              ascending in both; one run when it begins
//! early  was -> bytes          original pages changed or removed before the scan reached them
//! ```
//!
//! Before a page changes, it is removed from its run and saved (copied, or moved if deleted),
//! unless the scan has passed it. Each original page is thus in exactly one place: a run, `early`,
//! or already emitted.
//!
//! Costs during a capture: a change is O(log r) for r runs. The first change to a page also copies
//! it and is O(r). r is at most the number of interior pages changed.

use ochre_base::ledger::{Held, holder};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::End;
use super::node::Node;
use crate::capture::{Capture, Head, Part, Remains, STEP_BYTES, Step};
use crate::defrag::{Defrag, Progress};

/// A list's pages in order, with their capture state.
#[derive(Debug, Clone, Default)]
pub(super) struct Pages {
    pages: VecDeque<Node>,
    capture: Capture<Numbered>,
}

/// A range of list pages unchanged since the snapshot began copying the list.
#[derive(Debug, Clone, Copy)]
struct Run {
    at: usize,
    was: usize,
    len: usize,
}

#[derive(Debug)]
struct Numbered {
    runs: Vec<Run>,
    early: BTreeMap<usize, (Vec<u8>, Held<holder::Snapshot>)>,
    /// Original index of the next page to emit.
    next: usize,
    total: usize,
}

impl Numbered {
    /// Keeps an original page until the scan reaches it.
    fn keep(&mut self, was: usize, page: Vec<u8>) {
        let size = Held::new(page.capacity());
        self.early.insert(was, (page, size));
    }

    /// Removes current page `at` from its run. Returns its original index, unless it was already
    /// emitted.
    fn take_out(&mut self, at: usize) -> Option<usize> {
        let i = self.runs.partition_point(|run| run.at + run.len <= at);
        let run = *self.runs.get(i).filter(|run| run.at <= at)?;
        let before = Run { len: at - run.at, ..run };
        let after =
            Run { at: at + 1, was: run.was + before.len + 1, len: run.len - before.len - 1 };
        self.runs.splice(i..=i, [before, after].into_iter().filter(|run| run.len > 0));
        let was = run.was + before.len;
        (was >= self.next).then_some(was)
    }

    /// Adjusts the runs for a new page inserted at `at`.
    fn inserted(&mut self, at: usize) {
        let i = self.runs.partition_point(|run| run.at + run.len <= at);
        let mut moved = i;
        if let Some(run) = self.runs.get_mut(i).filter(|run| run.at < at) {
            let kept = at - run.at;
            let after = Run { at, was: run.was + kept, len: run.len - kept };
            run.len = kept;
            moved = i + 1;
            self.runs.insert(moved, after);
        }
        for run in &mut self.runs[moved..] {
            run.at += 1;
        }
    }

    /// Adjusts the runs for removed pages. `gone` is ascending, and none of its pages is in a run.
    fn removed(&mut self, gone: &[usize]) {
        let mut below = 0;
        for run in &mut self.runs {
            while gone.get(below).is_some_and(|at| *at < run.at) {
                below += 1;
            }
            run.at -= below;
        }
    }

    /// The current index of original page `was`.
    fn place_of(&self, was: usize) -> Option<usize> {
        let i = self.runs.partition_point(|run| run.was + run.len <= was);
        let run = self.runs.get(i).filter(|run| run.was <= was)?;
        Some(run.at + (was - run.was))
    }

    /// Discards already emitted runs once they are more than half of all runs.
    fn trim(&mut self) {
        let past = self.runs.partition_point(|run| run.was + run.len <= self.next);
        if past > self.runs.len() / 2 {
            self.runs.drain(..past);
        }
    }
}

impl Pages {
    pub(super) const fn new() -> Self {
        Self { pages: VecDeque::new(), capture: Capture::NONE }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.pages.len()
    }

    /// Capacity of the page directory.
    pub(super) fn capacity(&self) -> usize {
        self.pages.capacity()
    }

    #[inline]
    pub(super) fn get(&self, at: usize) -> Option<&Node> {
        self.pages.get(at)
    }

    /// The page at one end, with its index.
    #[inline]
    pub(super) fn end(&self, end: End) -> Option<(usize, &Node)> {
        let at = match end {
            End::Front => 0,
            End::Back => self.pages.len().checked_sub(1)?,
        };
        Some((at, self.pages.get(at)?))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Node> + ExactSizeIterator {
        self.pages.iter()
    }

    /// Mutably borrows an existing page. All page edits go through here.
    #[inline]
    pub(super) fn edit(&mut self, at: usize) -> &mut Node {
        if self.capture.is_on() {
            self.keep(at);
        }
        &mut self.pages[at]
    }

    /// Frees a page's spare capacity without changing its content.
    pub(super) fn seal(&mut self, at: usize) {
        if let Some(page) = self.pages.get_mut(at) {
            page.seal();
        }
    }

    #[cold]
    fn keep(&mut self, at: usize) {
        let Some(capture) = &mut self.capture.0 else { return };
        if let Some(was) = capture.take_out(at) {
            capture.keep(was, self.pages[at].bytes().to_vec());
        }
    }

    /// Inserts a page at index `at`. The directory grows by only an eighth, because it rarely
    /// reallocates and its slack adds to the memory per element.
    pub(super) fn insert(&mut self, at: usize, node: Node) {
        if self.pages.len() == self.pages.capacity() {
            self.pages.reserve_exact(self.pages.len() / 8 + 1);
        }
        self.pages.insert(at, node);
        if let Some(capture) = &mut self.capture.0 {
            capture.inserted(at);
        }
    }

    /// Removes the page at one end.
    pub(super) fn pop(&mut self, end: End) -> Option<Node> {
        let (at, _) = self.end(end)?;
        let page = match end {
            End::Front => self.pages.pop_front(),
            End::Back => self.pages.pop_back(),
        };
        let node = page?;
        let Some(capture) = &mut self.capture.0 else { return Some(node) };
        let was = capture.take_out(at);
        capture.removed(&[at]);
        match was {
            Some(was) => {
                capture.keep(was, node.into_packed());
                None
            }
            None => Some(node),
        }
    }

    /// Removes the empty pages in `range`.
    pub(super) fn drop_empty(&mut self, range: Range<usize>) {
        let mut gone = Vec::new();
        let mut kept = range.start;
        for i in range.clone() {
            if self.pages[i].count() > 0 {
                self.pages.swap(kept, i);
                kept += 1;
            } else if self.capture.is_on() {
                gone.push(i);
            }
        }
        if kept < range.end {
            self.pages.drain(kept..range.end);
            self.release();
        }
        // An emptied page has already been changed, so it belongs to no run.
        if let Some(capture) = &mut self.capture.0 {
            capture.removed(&gone);
        }
    }

    /// Shrinks the page directory if most of it is unused.
    pub(super) fn release(&mut self) {
        if self.pages.capacity() > 4 * self.pages.len() + 4 {
            self.pages.shrink_to(2 * self.pages.len());
        }
    }

    /// Trims and moves the pages starting at index `next`. A capture is not affected.
    pub(super) fn defrag(&mut self, next: &mut usize, step: &mut Defrag<'_>) -> Progress {
        step.each(next, self.pages.len(), |step, at| self.pages[at].defrag(step))?;
        step.deque(&mut self.pages);
        Ok(())
    }

    /// Starts a capture: see [`Value::begin_capture`](crate::value::Value::begin_capture).
    pub(super) fn begin_capture(&mut self) -> Head {
        let total = self.pages.len();
        let runs = vec![Run { at: 0, was: 0, len: total }];
        let capture = Numbered { runs, early: BTreeMap::new(), next: 0, total };
        self.capture = Capture(Some(Box::new(capture)));
        Head::List(total)
    }

    /// Captures the next part: see [`Value::capture_step`](crate::value::Value::capture_step).
    pub(super) fn capture_step(&mut self) -> Step {
        let mut step = Step::default();
        let mut given = Vec::new();
        let mut bytes = 0;
        if let Some(capture) = &mut self.capture.0 {
            while capture.next < capture.total && bytes < STEP_BYTES {
                let page =
                    capture.early.remove(&capture.next).map(|(page, _)| page).or_else(|| {
                        let page = self.pages.get(capture.place_of(capture.next)?)?;
                        Some(page.bytes().to_vec())
                    });
                debug_assert!(page.is_some(), "a page is in a run or in early");
                bytes += page.as_ref().map_or(0, Vec::len);
                given.extend(page);
                capture.next += 1;
            }
            capture.trim();
        }
        step.is_last = self.capture.0.as_ref().is_none_or(|capture| capture.next == capture.total);
        step.parts.push(Part::Pages(given));
        if step.is_last {
            step.parts.extend(self.end_capture().map(Part::Remains));
        }
        step
    }

    /// Aborts a capture: see [`Value::end_capture`](crate::value::Value::end_capture).
    pub(super) fn end_capture(&mut self) -> Option<Remains> {
        self.capture.end()
    }
}
