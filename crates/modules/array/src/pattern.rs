//! The regular expressions of ARGREP.
//!
//! Redis takes POSIX extended expressions with Perl's escapes, and matches bytes. This file
//! rewrites them where the `regex` crate would silently read another meaning: in bracket
//! expressions, in escapes, and for bytes that are not ASCII. It also refuses the crate's own
//! flags, because Unicode classes take long to compile.
//!
//! Matching costs O(text * program), and the program has at most [`PROGRAM_MAX`] bytes.
//!
//! Source of the syntax and the error texts: behaviour of Redis 8.8.0.

use ochre_base::glob::Case;
use ochre_base::token;
use ochre_command::regex_limit::{self, PROGRAM_MAX};
use ochre_command::{ReplyError, Result};
use regex::bytes::{Regex, RegexBuilder};

const CLASSES: [&str; 12] = [
    "[:alnum:]",
    "[:alpha:]",
    "[:blank:]",
    "[:cntrl:]",
    "[:digit:]",
    "[:graph:]",
    "[:lower:]",
    "[:print:]",
    "[:punct:]",
    "[:space:]",
    "[:upper:]",
    "[:xdigit:]",
];

/// Fragments of the regex crate's error messages, each with Redis' message for the same error.
const REASONS: [(&str, &str); 8] = [
    ("unclosed group", "Missing ')'"),
    ("unclosed counted repetition", "Missing '}'"),
    ("invalid repetition count", "Invalid contents of {}"),
    ("expects a valid decimal", "Invalid contents of {}"),
    ("invalid character class range", "Invalid character range"),
    ("repetition operator missing", "Invalid use of repetition operators"),
    ("exceeds size limit", "Out of memory"),
    ("nested", "Out of memory"),
];

const EMPTY: ReplyError = ReplyError::fixed("ERR regular expression is empty");
const BACKREFERENCE: ReplyError =
    ReplyError::fixed("ERR regular expression backreferences are not supported");

/// Compiles an expression.
pub(crate) fn compile(pattern: &[u8], case: Case) -> Result<Regex> {
    if pattern.is_empty() {
        return Err(EMPTY);
    }
    token::check()?;
    build(&rewrite(pattern)?, case, PROGRAM_MAX).map_err(|error| {
        // The lines before the last one quote the expression.
        let message = error.to_string();
        let last = message.lines().last().unwrap_or_default();
        let known = REASONS.iter().find(|(part, _)| last.contains(part));
        invalid(known.map_or("Invalid regexp", |(_, reason)| reason))
    })
}

fn build(
    pattern: &str,
    case: Case,
    program_max: usize,
) -> std::result::Result<Regex, regex::Error> {
    RegexBuilder::new(pattern)
        .unicode(false)
        .dot_matches_new_line(true)
        .case_insensitive(case == Case::Ignored)
        .size_limit(program_max)
        .dfa_size_limit(PROGRAM_MAX)
        .build()
}

/// Whether an expression matches a text. Fails if the read must stop, or is too costly.
pub(crate) fn is_match(regex: &Regex, text: &[u8], case: Case) -> Result<bool> {
    token::spend(text.len())?;
    regex_limit::check_work(text.len(), |size| build(regex.as_str(), case, size).is_ok())?;
    Ok(regex.is_match(text))
}

fn invalid(reason: &str) -> ReplyError {
    ReplyError::new(format!("ERR invalid regular expression: {reason}"))
}

/// Translates an ARGREP expression to the syntax of the regex crate.
fn rewrite(mut rest: &[u8]) -> Result<String> {
    let mut out = String::new();
    while let Some(&byte) = rest.split_off_first() {
        match (byte, rest) {
            (b'\\', _) => escape(&mut rest, &mut out)?,
            (b'[', _) => brackets(&mut rest, &mut out)?,
            (b'{', [b',', ..]) => out.push_str("{0"),
            (b'(', [b'?', flags @ ..]) => {
                let end = flags.iter().find(|flag| !b"iU-".contains(flag));
                if !matches!(end, Some(b':' | b')')) {
                    return Err(invalid("Invalid regexp"));
                }
                out.push('(');
            }
            _ if byte.is_ascii() => out.push(byte.into()),
            _ => literal(byte, &mut out),
        }
    }
    Ok(out)
}

/// Translates what follows a backslash.
fn escape(rest: &mut &[u8], out: &mut String) -> Result {
    match *rest.split_off_first().ok_or_else(|| invalid("Trailing backslash"))? {
        b'0'..=b'9' => return Err(BACKREFERENCE),
        b'e' => literal(0x1b, out),
        b'Q' => {
            let end = memchr::memmem::find(rest, b"\\E").unwrap_or(rest.len());
            for &byte in &rest[..end] {
                literal(byte, out);
            }
            *rest = rest.get(end + 2..).unwrap_or_default();
        }
        byte if b"dDsSwWbB<>afnrtx".contains(&byte) => out.extend(['\\', byte.into()]),
        byte => literal(byte, out),
    }
    Ok(())
}

/// Translates what follows an opening bracket. A backslash and a leading `]` are members.
fn brackets(rest: &mut &[u8], out: &mut String) -> Result {
    out.push('[');
    if let Some(members) = rest.strip_prefix(b"^") {
        out.push('^');
        *rest = members;
    }

    let start = out.len();
    loop {
        *rest = match *rest {
            [] => return Err(invalid("Missing ']'")),
            [b']', tail @ ..] if out.len() > start => {
                out.push(']');
                *rest = tail;
                return Ok(());
            }
            [b'[', b'.' | b'=', ..] => return Err(invalid("Unknown collating element")),
            [b'[', b':', ..] => {
                let class = CLASSES.iter().find(|class| rest.starts_with(class.as_bytes()));
                let class = class.ok_or_else(|| invalid("Unknown character class name"))?;
                out.push_str(class);
                &rest[class.len()..]
            }
            [low, b'-', high, tail @ ..] if *high != b']' => {
                literal(*low, out);
                out.push('-');
                literal(*high, out);
                tail
            }
            [byte, tail @ ..] => {
                literal(*byte, out);
                tail
            }
        };
    }
}

fn literal(byte: u8, out: &mut String) {
    out.push_str(&format!("\\x{byte:02x}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_expressions_are_refused() {
        let nested = format!("{}a{}", "(".repeat(1000), ")".repeat(1000));
        for (pattern, reason) in [
            ("((a{255}){255}){255}", "Out of memory"),
            (&nested, "Out of memory"),
            ("(?iu)\\w", "Invalid regexp"),
            ("(?x)( ?u)", "Invalid regexp"),
        ] {
            assert_eq!(compile(pattern.as_bytes(), Case::Sensitive).err(), Some(invalid(reason)));
        }
    }

    #[test]
    fn the_longest_literal_fits() {
        assert!(compile(&[b'a'; 2048], Case::Ignored).unwrap().is_match(&[b'A'; 2048]));
    }
}
