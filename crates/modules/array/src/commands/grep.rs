//! ARGREP: the elements in a range whose text satisfies predicates.
//!
//! Predicates and options come in any order. One predicate must hold, or all with AND; the last of
//! AND and OR counts. NOCASE applies to all predicates, and to ASCII letters only.

use memchr::memmem::Finder;
use ochre_base::glob::{self, Case};
use ochre_base::token;
use ochre_command::outcome::SYNTAX;
use ochre_command::spec::{CommandSpec, Extent};
use ochre_command::{Ctx, Cursor, ReplyError, Result};
use regex::bytes::Regex;

use super::{SINCE, Span, index, limit, put_all, put_entry, put_unsigned, reader};
use crate::array::Array;
use crate::pattern;

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] =
    &[reader("argrep", -6, argrep).extent(Extent::Whole).docs(
        SINCE,
        "Searches an index range of an array for matching elements.",
        "O(M * C) where M is the number of elements in the range and C the cost of the predicates",
        "key from to <EXACT string | MATCH string | GLOB pattern | RE regex> \
     [<EXACT string | MATCH string | GLOB pattern | RE regex> ...] \
     [AND | OR] [LIMIT limit] [WITHVALUES] [NOCASE]",
    )];

/// Redis' limits for the number of predicates, and for the bytes of a regular expression.
const PREDICATES_MAX: usize = 250;
const REGEX_MAX: usize = 2048;

const TOO_MANY: ReplyError = ReplyError::fixed("ERR too many predicates, maximum is 250");
const TOO_LONG: ReplyError =
    ReplyError::fixed("ERR regular expression is too long, maximum is 2048 bytes");

fn argrep(ctx: &mut Ctx<'_>) -> Result {
    let from = bound(ctx.arg(2))?;
    let to = bound(ctx.arg(3))?;
    let search = Search::parse(Cursor::new(ctx.args, 4))?;
    let empty = Array::default();
    let array = ctx.data.module(ctx.key(1))?.unwrap_or(&empty);
    let last = array.len().saturating_sub(1);
    let entries = Span::new(from.unwrap_or(last), to.unwrap_or(last)).entries(array);
    let mut lowered = Vec::new();
    let mut found = Vec::new();
    for entry in entries {
        if found.len() == search.limit {
            break;
        }
        if entry.1.with_text(|text| search.accepts(text, &mut lowered))? {
            found.push(entry);
        }
    }
    put_all(&mut ctx.reply, found.into_iter(), |reply, entry| {
        if search.with_values { put_entry(reply, entry) } else { put_unsigned(reply, entry.0) }
    });
    Ok(())
}

/// Parses an index, `-` for index 0, or `+` for the highest index, which gives `None`.
fn bound(arg: &[u8]) -> Result<Option<u64>> {
    match arg {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => index(arg).map(Some),
    }
}

#[derive(Debug)]
struct Search<'a> {
    predicates: Vec<Predicate<'a>>,
    needs_all: bool,
    case: Case,
    limit: usize,
    with_values: bool,
}

impl<'a> Search<'a> {
    fn parse(mut args: Cursor<'a>) -> Result<Self> {
        let mut search = Self {
            predicates: Vec::new(),
            needs_all: false,
            case: Case::Sensitive,
            limit: usize::MAX,
            with_values: false,
        };

        let mut given = Vec::new();
        while let Some(word) = args.take_next() {
            match &word.to_ascii_lowercase()[..] {
                b"and" => search.needs_all = true,
                b"or" => search.needs_all = false,
                b"nocase" => search.case = Case::Ignored,
                b"withvalues" => search.with_values = true,
                b"limit" => search.limit = limit(args.need()?)?,
                word => {
                    let kind = Kind::parse(word)?;
                    let operand = args.need()?;
                    if given.len() == PREDICATES_MAX {
                        return Err(TOO_MANY);
                    }
                    if kind == Kind::Regex && operand.len() > REGEX_MAX {
                        return Err(TOO_LONG);
                    }
                    given.push((kind, operand));
                }
            }
        }

        // NOCASE may come last, so the predicates are compiled only now.
        for (kind, operand) in given {
            search.predicates.push(Predicate::new(kind, operand, search.case)?);
        }
        if search.predicates.is_empty() { Err(SYNTAX) } else { Ok(search) }
    }

    /// Whether a text satisfies the predicates. `lowered` is a buffer for reuse.
    fn accepts(&self, text: &[u8], lowered: &mut Vec<u8>) -> Result<bool> {
        for test in &self.predicates {
            token::spend(1 + text.len() / token::STEP_BYTES)?;
            // The first miss decides an AND, and the first hit an OR.
            if test.holds(text, self.case, lowered)? != self.needs_all {
                return Ok(!self.needs_all);
            }
        }
        Ok(self.needs_all)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exact,
    Substring,
    Glob,
    Regex,
}

impl Kind {
    fn parse(lowercase: &[u8]) -> Result<Self> {
        match lowercase {
            b"exact" => Ok(Self::Exact),
            b"match" => Ok(Self::Substring),
            b"glob" => Ok(Self::Glob),
            b"re" => Ok(Self::Regex),
            _ => Err(SYNTAX),
        }
    }
}

#[derive(Debug)]
enum Predicate<'a> {
    Exact(&'a [u8]),
    /// Matches a substring. With NOCASE, the needle is in lower case.
    Substring(Box<Finder<'a>>),
    Glob(&'a [u8]),
    Regex(Regex),
}

impl<'a> Predicate<'a> {
    fn new(kind: Kind, operand: &'a [u8], case: Case) -> Result<Self> {
        Ok(match (kind, case) {
            (Kind::Exact, _) => Self::Exact(operand),
            (Kind::Substring, Case::Sensitive) => Self::Substring(Finder::new(operand).into()),
            (Kind::Substring, Case::Ignored) => {
                Self::Substring(Finder::new(&operand.to_ascii_lowercase()).into_owned().into())
            }
            (Kind::Glob, _) => Self::Glob(operand),
            (Kind::Regex, _) => Self::Regex(pattern::compile(operand, case)?),
        })
    }

    fn holds(&self, text: &[u8], case: Case, lowered: &mut Vec<u8>) -> Result<bool> {
        Ok(match (self, case) {
            (Self::Exact(wanted), Case::Sensitive) => text == *wanted,
            (Self::Exact(wanted), Case::Ignored) => text.eq_ignore_ascii_case(wanted),
            (Self::Substring(finder), Case::Sensitive) => finder.find(text).is_some(),
            (Self::Substring(finder), Case::Ignored) => {
                lowered.clear();
                lowered.extend(text.iter().map(u8::to_ascii_lowercase));
                finder.find(lowered).is_some()
            }
            (Self::Glob(pattern), _) => glob::matches(pattern, text, case),
            (Self::Regex(regex), _) => pattern::is_match(regex, text, case)?,
        })
    }
}
