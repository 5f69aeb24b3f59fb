//! The grammar of paths.
//!
//! ```text
//! path     "$" step..
//! step     (".." | ".") (name | "*" | bracket)  |  bracket
//! bracket  "[" ("*" | string,.. | index,.. | [index] ":" [index] [":" [step]] | "?" any) "]"
//! any      all ("||" all)..          all   test ("&&" test)..
//! test     "(" any ")"  |  term [("==" | "!=" | "<" | "<=" | ">" | ">=" | "=~") term]
//! term     "@" step..  |  "$" step..  |  string | number | true | false | null
//! ```

use std::cmp::Ordering::{self, Equal, Greater, Less};

use ochre_command::outcome::{ReplyError, Result};

use super::{Step, Term, Test, compile};
use crate::node::{self, Kind, Node};

/// Longest path in bytes.
const TEXT_MAX: usize = 64 << 10;
/// Deepest nesting of filters and parentheses.
const NESTING_MAX: usize = 64;
/// Maximum number of `..` steps in a path. The same limit applies to regular expressions.
const COSTLY_MAX: usize = 8;

const ORDERS: [(&str, &[Ordering]); 5] = [
    ("==", &[Equal]),
    ("<=", &[Less, Equal]),
    (">=", &[Greater, Equal]),
    ("<", &[Less]),
    (">", &[Greater]),
];

/// Parses a path that begins with `$`.
pub(super) fn steps(text: &[u8]) -> Result<Vec<Step>> {
    if text.len() > TEXT_MAX {
        return Err(ReplyError::fixed("ERR the path is longer than 64 KB"));
    }
    let mut parser = Parser { text, at: 1, nesting: 0, descents: 0, patterns: 0 };
    let steps = parser.steps()?;
    parser.blanks();
    if parser.at < text.len() { Err(parser.expected("'.', '['")) } else { Ok(steps) }
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    nesting: usize,
    descents: usize,
    patterns: usize,
}

impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> ReplyError {
        let (before, after) = self.text.split_at(self.at);
        let before = String::from_utf8_lossy(before);
        let after = String::from_utf8_lossy(after);
        let place = if after.is_empty() {
            format!("{before} <<<<----")
        } else {
            format!("{before} ---->>>> {after}")
        };
        let at = self.at;
        ReplyError::new(format!(
            "Error occurred on position {at}, \"{place}\", expected one of the following: {what}."
        ))
    }

    fn run(&mut self, belongs: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().take_while(|byte| belongs(**byte)).count();
        self.at += len;
        &rest[..len]
    }

    fn blanks(&mut self) {
        self.run(|byte| byte.is_ascii_whitespace());
    }

    fn take(&mut self, word: &str) -> bool {
        self.blanks();
        let is_next = self.text[self.at..].starts_with(word.as_bytes());
        if is_next {
            self.at += word.len();
        }
        is_next
    }

    fn need(&mut self, word: &str) -> Result {
        if self.take(word) { Ok(()) } else { Err(self.expected(&format!("'{word}'"))) }
    }

    fn steps(&mut self) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        loop {
            if self.take("..") {
                self.descents += 1;
                if self.descents > COSTLY_MAX {
                    return Err(ReplyError::fixed("ERR the path has more than 8 '..'"));
                }
                steps.push(Step::Descendants);
            } else if !self.take(".") && self.text.get(self.at) != Some(&b'[') {
                return Ok(steps);
            }

            steps.push(if self.take("[") {
                let step = self.bracket()?;
                self.need("]")?;
                step
            } else if self.take("*") {
                Step::Children
            } else {
                let name = self.run(|byte| byte > b' ' && !b".[]()<>=!,*'\"&|?".contains(&byte));
                if name.is_empty() {
                    return Err(self.expected("<string>, '*'"));
                }
                Step::Names(vec![name.to_vec()])
            });
        }
    }

    fn bracket(&mut self) -> Result<Step> {
        if self.take("*") {
            return Ok(Step::Children);
        } else if self.take("?") {
            return Ok(Step::Filter(self.any()?));
        } else if let Some(first) = self.string()? {
            let mut names = vec![first];
            while self.take(",") {
                names.push(self.string()?.ok_or_else(|| self.expected("<string>"))?);
            }
            return Ok(Step::Names(names));
        }

        let first = self.index();
        if self.take(":") {
            let start = first.unwrap_or(0);
            let end = self.index().unwrap_or(i64::MAX);
            let step = if self.take(":") { self.index().unwrap_or(1) } else { 1 };
            let step = usize::try_from(step).ok().filter(|step| *step > 0);
            return Ok(Step::Slice {
                start,
                end,
                step: step.ok_or_else(|| self.expected("pos_number"))?,
            });
        }

        let all = "'<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'";
        let mut indices = vec![first.ok_or_else(|| self.expected(all))?];
        while self.take(",") {
            indices.push(self.index().ok_or_else(|| self.expected("<number>"))?);
        }
        Ok(Step::Indices(indices))
    }

    /// Consumes an integer, saturating on overflow.
    fn index(&mut self) -> Option<i64> {
        let from = self.at;
        let sign = if self.take("-") { -1 } else { 1 };
        let digits = self.run(|byte| byte.is_ascii_digit());
        if digits.is_empty() {
            self.at = from;
            return None;
        }
        let add = |n: i64, digit: &u8| n.saturating_mul(10).saturating_add((digit - b'0').into());
        Some(sign * digits.iter().fold(0, add))
    }

    /// Takes a string in either kind of quotes. A backslash escapes the quote and itself.
    fn string(&mut self) -> Result<Option<Vec<u8>>> {
        if !self.take("\"") && !self.take("'") {
            return Ok(None);
        }
        let quote = self.text[self.at - 1];
        let mut out = Vec::new();
        loop {
            match self.text[self.at..] {
                [] => return Err(self.expected("the closing quote")),
                [b'\\', next, ..] if next == quote || next == b'\\' => self.at += 1,
                [next, ..] if next == quote => break,
                _ => {}
            }
            out.push(self.text[self.at]);
            self.at += 1;
        }
        self.at += 1;
        Ok(Some(out))
    }

    fn any(&mut self) -> Result<Test> {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(ReplyError::fixed("ERR the path's filters are nested too deeply"));
        }
        let mut alternatives = Vec::new();
        while alternatives.is_empty() || self.take("||") {
            let mut all = vec![self.test()?];
            while self.take("&&") {
                all.push(self.test()?);
            }
            alternatives.push(Test::All(all));
        }
        self.nesting -= 1;
        Ok(Test::Any(alternatives))
    }

    fn test(&mut self) -> Result<Test> {
        if self.take("(") {
            let inner = self.any()?;
            self.need(")")?;
            return Ok(inner);
        }

        let left = self.term()?;
        if self.take("!=") {
            return Ok(Test::Differ(left, self.term()?));
        } else if self.take("=~") {
            self.patterns += 1;
            if self.patterns > COSTLY_MAX {
                return Err(ReplyError::fixed("ERR the path has more than 8 regular expressions"));
            }
            return Ok(match self.term()? {
                Term::Literal(packed) => match Node::root(&packed).kind() {
                    Kind::String(pattern) => Test::Matches(left, compile(pattern)?),
                    _ => Test::Matches(left, None),
                },
                path => Test::MatchesTerm(left, path),
            });
        }

        match ORDERS.iter().find(|(operator, _)| self.take(operator)) {
            Some((_, orders)) => Ok(Test::Compare(left, orders, self.term()?)),
            None => Ok(Test::Exists(left)),
        }
    }

    fn term(&mut self) -> Result<Term> {
        if self.take("@") {
            return Ok(Term::Current(self.steps()?));
        } else if self.take("$") {
            return Ok(Term::Root(self.steps()?));
        } else if let Some(text) = self.string()? {
            let mut packed = Vec::new();
            node::put_string(&mut packed, &text);
            return Ok(Term::Literal(packed));
        }
        let from = self.at;
        let word = self.run(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        crate::parse::parse(word, crate::parse::Trailing::Refuse).map(Term::Literal).map_err(|_| {
            self.at = from;
            self.expected("decimal, from_current, from_root, boolean_true, boolean_false, null")
        })
    }
}
