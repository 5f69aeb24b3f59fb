//! The lexer of Lua 5.1. The translation for Luau and the analysis of keys both use it, so they
//! agree on what is code, what is a string, and what is a comment.
//!
//! Costs: O(text).

/// The reserved words.
pub(crate) const KEYWORDS: &[&str] = &[
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local",
    "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];

/// A lexical token of Lua source.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Token<'a> {
    /// An identifier or keyword.
    Name(&'a [u8]),
    /// A string literal's content; `None` if it would need decoding.
    Text(Option<&'a [u8]>),
    Number(f64),
    /// An operator, a bracket, or any other byte.
    Sign(&'a [u8]),
}

/// The reason why text is not a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Malformed {
    Number,
    Escape,
    Delimiter,
    String,
    LongString,
    LongComment,
}

impl Malformed {
    /// The message of Lua 5.1.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Number => "malformed number",
            Self::Escape => "escape sequence too large",
            Self::Delimiter => "invalid long string delimiter",
            Self::String => "unfinished string",
            Self::LongString => "unfinished long string",
            Self::LongComment => "unfinished long comment",
        }
    }
}

/// Reads one token after the other.
pub(crate) struct Lexer<'a> {
    rest: &'a [u8],
    /// The line on which the last token ends, from 1.
    pub(crate) line: usize,
    /// The last token, with its escapes decoded. Empty if the text has ended before the token.
    pub(crate) spelling: Vec<u8>,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(code: &'a [u8]) -> Self {
        Self { rest: code, line: 1, spelling: Vec::new() }
    }

    /// The next token, which is not consumed; `None` if there is no valid one.
    pub(crate) fn peek(&self) -> Option<Token<'a>> {
        Self::new(self.rest).read().ok()?
    }

    /// The value of the last token, which must be a string.
    pub(crate) fn string_value(&self) -> &[u8] {
        let delimiter = long_bracket(&self.spelling, b'[').unwrap_or(1);
        &self.spelling[delimiter..self.spelling.len() - delimiter]
    }

    /// Consumes the next token; `None` at the end of the text.
    pub(crate) fn read(&mut self) -> Result<Option<Token<'a>>, Malformed> {
        self.skip_blanks()?;
        self.spelling.clear();

        if let Some(delimiter) = long_bracket(self.rest, b'[') {
            self.long_string(delimiter, Malformed::LongString)?;
            return Ok(Some(Token::Text(None)));
        }

        Ok(Some(match self.rest {
            [] => return Ok(None),
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => self.number()?,
            [byte, ..] if is_in_name(*byte) => Token::Name(self.take_while(is_in_name)),
            [b'"' | b'\'', ..] => self.quoted_string()?,
            [b'[', b'=', ..] => {
                self.take(1);
                self.take_while(|byte| byte == b'=');
                return Err(Malformed::Delimiter);
            }
            [b'.', b'.', b'.', ..] => Token::Sign(self.take(3)),
            [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => Token::Sign(self.take(2)),
            _ => Token::Sign(self.take(1)),
        }))
    }

    /// Moves bytes from the text to the token.
    fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        self.spelling.extend_from_slice(taken);
        taken
    }

    fn take_while(&mut self, belongs: impl Fn(u8) -> bool) -> &'a [u8] {
        self.take(self.rest.iter().take_while(|byte| belongs(**byte)).count())
    }

    /// Consumes a line break, if one comes next.
    fn line_break(&mut self) -> bool {
        self.rest = match self.rest {
            [b'\r', b'\n', rest @ ..] | [b'\n', b'\r', rest @ ..] | [b'\r' | b'\n', rest @ ..] => {
                rest
            }
            _ => return false,
        };
        self.line += 1;
        true
    }

    /// Skips white space and comments.
    fn skip_blanks(&mut self) -> Result<(), Malformed> {
        loop {
            match self.rest {
                [b' ' | b'\t' | 0x0B | 0x0C, rest @ ..] => self.rest = rest,
                [b'-', b'-', rest @ ..] => {
                    self.rest = rest;
                    if let Some(delimiter) = long_bracket(rest, b'[') {
                        self.long_string(delimiter, Malformed::LongComment)?;
                    } else {
                        let len = memchr::memchr2(b'\n', b'\r', rest).unwrap_or(rest.len());
                        self.rest = &rest[len..];
                    }
                }
                [b'\n' | b'\r', ..] => {
                    self.line_break();
                }
                _ => return Ok(()),
            }
        }
    }

    /// Reads a number. `0xe+1` is three tokens, and `1x` is a malformed one.
    fn number(&mut self) -> Result<Token<'a>, Malformed> {
        self.take_while(|byte| byte.is_ascii_digit() || byte == b'.');
        if matches!(self.rest, [b'e' | b'E', b'+' | b'-', ..]) {
            self.take(2);
        }
        self.take_while(is_in_name);

        crate::numbers::parse(&self.spelling).map(Token::Number).ok_or(Malformed::Number)
    }

    fn quoted_string(&mut self) -> Result<Token<'a>, Malformed> {
        let quote = self.take(1)[0];
        let mut has_escapes = false;
        loop {
            let plain = self.take_while(|b| b != quote && !matches!(b, b'\\' | b'\n' | b'\r'));
            match self.rest {
                [] | [b'\\'] => {
                    self.spelling.clear();
                    return Err(Malformed::String);
                }
                [b'\n' | b'\r', ..] => return Err(Malformed::String),
                [b'\\', rest @ ..] => {
                    self.rest = rest;
                    let byte = self.escape()?;
                    self.spelling.push(byte);
                    has_escapes = true;
                }
                _ => {
                    self.take(1);
                    return Ok(Token::Text((!has_escapes).then_some(plain)));
                }
            }
        }
    }

    /// Decodes the text after a backslash, which has at least one byte.
    fn escape(&mut self) -> Result<u8, Malformed> {
        if self.line_break() {
            return Ok(b'\n');
        }

        let digits = self.rest.iter().take(3).take_while(|byte| byte.is_ascii_digit()).count();
        let (escape, rest) = self.rest.split_at(digits.max(1));
        self.rest = rest;

        Ok(match escape[0] {
            b'0'..=b'9' => {
                let code = escape.iter().fold(0, |code, digit| code * 10 + u32::from(digit - b'0'));
                u8::try_from(code).map_err(|_| Malformed::Escape)?
            }
            b'a' => 0x07,
            b'b' => 0x08,
            b'f' => 0x0C,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0B,
            other => other,
        })
    }

    /// Reads text between long brackets of `delimiter` bytes each.
    fn long_string(&mut self, delimiter: usize, unfinished: Malformed) -> Result<(), Malformed> {
        self.take(delimiter);
        self.line_break();

        while long_bracket(self.rest, b']') != Some(delimiter) {
            if self.rest.is_empty() {
                self.spelling.clear();
                return Err(unfinished);
            }
            if self.line_break() {
                self.spelling.push(b'\n');
            } else {
                self.take(1);
            }
        }

        self.take(delimiter);
        Ok(())
    }
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// The length of the long bracket at the start of `text`, such as `[==[` or `]]`.
fn long_bracket(text: &[u8], bracket: u8) -> Option<usize> {
    let rest = text.strip_prefix(&[bracket])?;
    let level = rest.iter().take_while(|byte| **byte == b'=').count();
    (rest.get(level) == Some(&bracket)).then_some(level + 2)
}
