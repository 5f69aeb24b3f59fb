//! JSONPath, in the dialect of RedisJSON.
//!
//! A path that begins with `$.` or `$[`, or is `$`, gives all its matches. Any other is a legacy
//! path, such as `.a.b`. It selects the same nodes, but commands reply with one of them.
//!
//! `parse` turns both into steps, and `select` runs the steps over packed bytes. Both have limits,
//! so that a short path cannot keep a shard busy.

mod parse;
mod select;

use std::cmp::Ordering;

use ochre_base::token;
use ochre_command::outcome::{ReplyError, Result};
use ochre_command::regex_limit::{self, PROGRAM_MAX};

use crate::node::Node;

/// A parsed path.
#[derive(Debug, Clone)]
pub struct Path {
    steps: Vec<Step>,
    is_legacy: bool,
}

#[derive(Debug, Clone)]
enum Step {
    /// Members by name.
    Names(Vec<Vec<u8>>),
    /// Elements by index. A negative one counts from the end.
    Indices(Vec<i64>),
    /// The elements from `start` to before `end`.
    Slice { start: i64, end: i64, step: usize },
    /// All children.
    Children,
    /// The node itself and everything below it.
    Descendants,
    /// The children that pass a test.
    Filter(Test),
}

#[derive(Debug, Clone)]
enum Test {
    Any(Vec<Test>),
    All(Vec<Test>),
    Exists(Term),
    /// A comparison, which passes if the ordering of the two terms is among those listed.
    Compare(Term, &'static [Ordering], Term),
    Differ(Term, Term),
    /// A string matches a regular expression. A literal one is compiled once; an invalid one is `None`.
    Matches(Term, Option<regex::bytes::Regex>),
    MatchesTerm(Term, Term),
}

#[derive(Debug, Clone)]
enum Term {
    /// A packed value.
    Literal(Vec<u8>),
    /// A path from the node under test.
    Current(Vec<Step>),
    Root(Vec<Step>),
}

/// The place where a path asks for a value that does not exist yet.
#[derive(Debug)]
pub(crate) enum Addition<'a> {
    /// A member of this name, in the objects that the other path selects.
    Member(Path, &'a [u8]),
    /// An element of an array.
    Element,
}

impl Path {
    /// Parses a `$` path or a legacy path.
    pub fn parse(text: &[u8]) -> Result<Self> {
        if matches!(text, b"$" | b".") {
            return Ok(Self { steps: Vec::new(), is_legacy: is_legacy(text) });
        }
        let full =
            if is_legacy(text) { std::borrow::Cow::Owned(modern(text)) } else { text.into() };
        Ok(Self { steps: parse::steps(&full)?, is_legacy: is_legacy(text) })
    }

    /// Whether the path has the legacy syntax, for which commands reply with one value instead of
    /// an array.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether the path names the document itself.
    pub fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// The nodes that the path selects. A node may be among them several times. Fails if the path
    /// visits far more nodes than the document has.
    pub fn select<'a>(&self, root: Node<'a>) -> Result<Vec<Node<'a>>> {
        select::select(&self.steps, root)
    }

    /// The place that JSON.SET creates. Fails unless each step names one child.
    pub(crate) fn addition(&self) -> Result<Addition<'_>> {
        let is_static = |step: &Step| match step {
            Step::Names(names) => names.len() == 1,
            Step::Indices(indices) => indices.len() == 1,
            _ => false,
        };
        match self.steps.split_last() {
            _ if !self.steps.iter().all(is_static) => {
                Err(ReplyError::fixed("Err wrong static path"))
            }
            Some((Step::Names(names), head)) => {
                Ok(Addition::Member(Self { steps: head.to_vec(), is_legacy: false }, &names[0]))
            }
            _ => Ok(Addition::Element),
        }
    }
}

fn is_legacy(text: &[u8]) -> bool {
    !matches!(text, b"$" | [b'$', b'.' | b'[', ..])
}

/// A path in the form that begins with `$`.
pub(crate) fn modern(text: &[u8]) -> Vec<u8> {
    match text {
        b"." => b"$".to_vec(),
        _ if !is_legacy(text) => text.to_vec(),
        [b'.', ..] => [b"$", text].concat(),
        _ => [b"$.", text].concat(),
    }
}

/// Compiles a regular expression; `None` if it is invalid. Its program is small, so a match takes
/// linear time. Fails if the command must stop.
fn compile(pattern: &[u8]) -> Result<Option<regex::bytes::Regex>> {
    // Compiling may take milliseconds.
    token::poll()?;
    token::check()?;
    let Ok(pattern) = std::str::from_utf8(pattern) else { return Ok(None) };
    let mut builder = regex::bytes::RegexBuilder::new(pattern);
    Ok(builder.size_limit(PROGRAM_MAX).dfa_size_limit(PROGRAM_MAX).build().ok())
}

/// Whether a regular expression matches a text. Fails if a read must stop, or is too costly.
fn is_match(regex: &regex::bytes::Regex, text: &[u8]) -> Result<bool> {
    token::spend(text.len())?;
    if token::is_stoppable() {
        let fits =
            |size| regex::bytes::RegexBuilder::new(regex.as_str()).size_limit(size).build().is_ok();
        regex_limit::check_work(text.len(), fits)?;
    }
    Ok(regex.is_match(text))
}
