//! Runs the steps of a path over a document.
//!
//! Each step turns the list of nodes into the next one. Every node that is looked at costs one unit
//! of a budget, which grows with the document. So no path takes much more than linear time or memory.

use std::cmp::Ordering;

use ochre_base::token;
use ochre_command::outcome::{ReplyError, Result};

use super::{Step, Term, Test, compile, is_match};
use crate::node::{Kind, Node};

/// Number of nodes that a path may visit, even in the smallest document.
const VISITS_MIN: usize = 1_000_000;
/// Additional nodes that a path may visit per byte of the document.
const VISITS_PER_BYTE: usize = 4;
/// The most that finding a child by its name or index costs. A replica must count as its primary
/// does, so the cost does not depend on the document's directory.
const LOOKUP_VISITS: usize = 16;
/// The cost of compiling a regular expression that comes from the document.
const PATTERN_VISITS: usize = 200;

const TOO_MANY: ReplyError = ReplyError::fixed("ERR the path visits too many values");

pub(super) fn select<'a>(steps: &[Step], root: Node<'a>) -> Result<Vec<Node<'a>>> {
    let budget = VISITS_MIN + VISITS_PER_BYTE * root.document_len();
    Selection { root, budget }.run(steps, root)
}

/// Lets a list take `count` more nodes, within the command's budget.
fn make_room(nodes: &mut Vec<Node<'_>>, count: usize) -> Result {
    if nodes.capacity() - nodes.len() < count {
        token::reserve((2 * nodes.len() + count) * size_of::<Node<'_>>())?;
        nodes.reserve(count);
    }
    Ok(())
}

struct Selection<'a> {
    root: Node<'a>,
    budget: usize,
}

impl<'a> Selection<'a> {
    fn spend(&mut self, visits: usize) -> Result {
        self.budget = self.budget.checked_sub(visits).ok_or(TOO_MANY)?;
        Ok(token::spend(visits)?)
    }

    fn run(&mut self, steps: &[Step], from: Node<'a>) -> Result<Vec<Node<'a>>> {
        let mut nodes = vec![from];
        let mut next = Vec::new();
        for step in steps {
            self.spend(1 + nodes.len())?;
            for node in nodes.drain(..) {
                self.step(step, node, &mut next)?;
            }
            std::mem::swap(&mut nodes, &mut next);
        }
        Ok(nodes)
    }

    fn step(&mut self, step: &Step, node: Node<'a>, out: &mut Vec<Node<'a>>) -> Result {
        let from_start = |index: i64, len: usize| match index {
            0.. => index as usize,
            _ => len.saturating_sub(index.unsigned_abs() as usize),
        };

        match (step, node.kind()) {
            (Step::Names(names), Kind::Object(len)) => {
                for name in names {
                    self.spend(1 + len.min(LOOKUP_VISITS))?;
                    out.extend(node.member(name));
                }
            }
            (Step::Indices(indices), Kind::Array(len)) => {
                for index in indices {
                    self.spend(1 + len.min(LOOKUP_VISITS))?;
                    out.extend(node.children_from(from_start(*index, len).min(len)).next());
                }
            }
            (&Step::Slice { start, end, step }, Kind::Array(len)) => {
                let start = from_start(start, len).min(len);
                let count = from_start(end, len).min(len).saturating_sub(start);
                self.spend(count + start.min(LOOKUP_VISITS))?;
                make_room(out, count.div_ceil(step))?;
                out.extend(node.children_from(start).take(count).step_by(step));
            }
            (Step::Children, Kind::Array(len) | Kind::Object(len)) => {
                self.spend(len)?;
                make_room(out, len)?;
                out.extend(node.children());
            }
            (Step::Descendants, _) => self.descend(node, out)?,
            (Step::Filter(test), Kind::Array(_) | Kind::Object(_)) => {
                for child in node.children() {
                    if self.passes(test, child)? {
                        out.push(child);
                    }
                }
            }
            (Step::Filter(test), _) => out.extend(self.passes(test, node)?.then_some(node)),
            _ => {}
        }
        Ok(())
    }

    /// Collects the containers at and below a node. Scalars are skipped, because no path step
    /// selects anything in them.
    fn descend(&mut self, node: Node<'a>, out: &mut Vec<Node<'a>>) -> Result {
        let (Kind::Array(len) | Kind::Object(len)) = node.kind() else { return Ok(()) };
        self.spend(len)?;
        out.push(node);
        node.children().try_for_each(|child| self.descend(child, out))
    }

    fn passes(&mut self, test: &Test, node: Node<'a>) -> Result<bool> {
        let text_of = |node: Option<Node<'a>>| match node?.kind() {
            Kind::String(text) => Some(text),
            _ => None,
        };

        Ok(match test {
            Test::Any(tests) | Test::All(tests) => {
                // The first true test decides `||`, and the first false one `&&`.
                let decisive = matches!(test, Test::Any(_));
                for test in tests {
                    if self.passes(test, node)? == decisive {
                        return Ok(decisive);
                    }
                }
                !decisive
            }
            Test::Exists(Term::Literal(_)) => true,
            Test::Exists(term) => self.one(term, node)?.is_some(),
            Test::Compare(a, orders, b) => {
                self.order(a, b, node)?.is_some_and(|it| orders.contains(&it))
            }
            Test::Differ(a, b) => self.order(a, b, node)? != Some(Ordering::Equal),
            Test::Matches(term, pattern) => {
                let text = text_of(self.one(term, node)?);
                self.spend(text.map_or(0, |text| text.len() / 16))?;
                // A match may build a part of its automaton.
                token::spend(PATTERN_VISITS)?;
                let Some(text) = text else { return Ok(false) };
                pattern.as_ref().map_or(Ok(false), |pattern| is_match(pattern, text))?
            }
            Test::MatchesTerm(term, pattern) => {
                let text = text_of(self.one(term, node)?);
                let pattern = text_of(self.one(pattern, node)?);
                let Some((text, pattern)) = text.zip(pattern) else { return Ok(false) };
                self.spend(PATTERN_VISITS + text.len() / 16 + pattern.len())?;
                compile(pattern)?.map_or(Ok(false), |pattern| is_match(&pattern, text))?
            }
        })
    }

    /// The node that a path in a filter selects; `None` unless it is exactly one.
    fn one(&mut self, term: &Term, node: Node<'a>) -> Result<Option<Node<'a>>> {
        self.spend(1)?;
        let nodes = match term {
            Term::Literal(_) => return Ok(None),
            Term::Current(steps) => self.run(steps, node)?,
            Term::Root(steps) => self.run(steps, self.root)?,
        };
        Ok(if let [one] = nodes[..] { Some(one) } else { None })
    }

    fn value<'t>(&mut self, term: &'t Term, node: Node<'a>) -> Result<Option<Node<'t>>>
    where
        'a: 't,
    {
        match term {
            Term::Literal(packed) => Ok(Some(Node::root(packed))),
            _ => self.one(term, node),
        }
    }

    /// The order of two terms; `None` if they have none.
    fn order(&mut self, a: &Term, b: &Term, node: Node<'a>) -> Result<Option<Ordering>> {
        let Some((a, b)) = self.value(a, node)?.zip(self.value(b, node)?) else { return Ok(None) };
        self.spend(1 + a.bytes().len().min(b.bytes().len()) / 16)?;
        Ok(match (a.kind(), b.kind()) {
            (Kind::Number(a), Kind::Number(b)) => a.compare(b),
            (Kind::String(a), Kind::String(b)) => Some(a.cmp(b)),
            (Kind::Bool(a), Kind::Bool(b)) => Some(a.cmp(&b)),
            _ => a.equals(b).then_some(Ordering::Equal),
        })
    }
}
