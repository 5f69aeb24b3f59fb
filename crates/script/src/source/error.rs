//! Syntax errors, in the words of Lua 5.1.

use std::fmt;

use crate::lua::NO_MEMORY;
use crate::numbers::before_nul;
use crate::tokens::Malformed;

/// The reason why a text is refused.
#[derive(Debug, Clone, Copy)]
pub(super) enum Problem {
    Malformed(Malformed),
    Expected(&'static str),
    ExpectedEither(&'static str, &'static str),
    ExpectedParameter,
    ExpectedArguments,
    /// A bracket or block that begins on an earlier line has no end.
    Unclosed {
        open: &'static str,
        close: &'static str,
        line: usize,
    },
    UnexpectedSymbol,
    NotAssignable,
    AmbiguousCall,
    NoLoop,
    NoVarargs,
    TooDeep,
    /// The syntax tree exceeds the memory budget of the command.
    NoMemory,
    /// The function that begins on `line` exceeds a limit. The top level has line 0.
    TooMany {
        what: &'static str,
        limit: usize,
        line: usize,
    },
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(malformed) => f.write_str(malformed.text()),
            Self::Expected(token) => write!(f, "'{token}' expected"),
            Self::ExpectedEither(one, other) => write!(f, "'{one}' or '{other}' expected"),
            Self::ExpectedParameter => f.write_str("<name> or '...' expected"),
            Self::ExpectedArguments => f.write_str("function arguments expected"),
            Self::Unclosed { open, close, line } => {
                write!(f, "'{close}' expected (to close '{open}' at line {line})")
            }
            Self::UnexpectedSymbol => f.write_str("unexpected symbol"),
            Self::NotAssignable => f.write_str("syntax error"),
            Self::AmbiguousCall => f.write_str("ambiguous syntax (function call x new statement)"),
            Self::NoLoop => f.write_str("no loop to break"),
            Self::NoVarargs => f.write_str("cannot use '...' outside a vararg function"),
            Self::NoMemory => f.write_str(NO_MEMORY),
            Self::TooDeep => f.write_str("chunk has too many syntax levels"),
            Self::TooMany { what, limit, line: 0 } => {
                write!(f, "main function has more than {limit} {what}")
            }
            Self::TooMany { what, limit, line } => {
                write!(f, "function at line {line} has more than {limit} {what}")
            }
        }
    }
}

/// A problem and its place.
#[derive(Debug)]
pub(super) struct SyntaxError {
    pub(super) problem: Problem,
    pub(super) line: usize,
    /// The token at which the parser has stopped; empty at the end of the text.
    pub(super) near: Vec<u8>,
}

impl SyntaxError {
    /// The error message for a chunk with this name.
    pub(super) fn message(&self, name: &[u8]) -> Vec<u8> {
        if matches!(self.problem, Problem::NoMemory) {
            return NO_MEMORY.into();
        }

        let near = match (self.problem, self.near.as_slice()) {
            (Problem::TooDeep | Problem::TooMany { .. }, _) | (_, [0]) => Vec::new(),
            (_, []) => b" near '<eof>'".to_vec(),
            (_, [byte]) if byte.is_ascii_control() => format!(" near 'char({byte})'").into_bytes(),
            (_, token) => [b" near '", before_nul(token), b"'"].concat(),
        };

        let problem = format!(":{}: {}", self.line, self.problem);
        [shown_name(before_nul(name)), problem.into_bytes(), near].concat()
    }
}

/// A chunk's name in a message. A name without a mark is source text.
fn shown_name(name: &[u8]) -> Vec<u8> {
    const SHOWN_BYTES: usize = 63;
    if let [b'@' | b'=', rest @ ..] = name {
        return rest.to_vec();
    }

    let len = memchr::memchr2(b'\n', b'\r', name).unwrap_or(name.len()).min(SHOWN_BYTES);
    let end = if len < name.len() { "...\"]" } else { "\"]" };
    [b"[string \"", &name[..len], end.as_bytes()].concat()
}
