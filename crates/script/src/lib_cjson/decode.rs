//! Decodes JSON to Lua values. Errors use Redis' token names, and numbers are parsed like `strtod`.
//!
//! Nesting is bounded by the library's settings and by its own limit. Costs: O(bytes).
//!
//! Source: RFC 8259; texts and edges of redis-server 7.0.15.

use super::{DEPTH_MAX, Settings, Shared};
use crate::lua::{Fault, Native, Work, bad_argument, string};
use crate::luau::{Args, Stack, Value};

/// Implements `cjson.decode`.
pub(super) fn decode(stack: &mut Stack<'_>, shared: &Shared, args: Args<'_>) -> Native<()> {
    if args.len() != 1 {
        return Err(bad_argument(1, "decode", "expected 1 argument"));
    }
    let text = string(args, 1, "decode")?;
    // A string is unescaped into a buffer of its own.
    crate::lua::reserve(text.len())?;
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let settings = shared.borrow();
    let mut decoder =
        Decoder { stack, settings: &settings, text: &text, at: 0, work: Work::default() };
    let (token, start) = decoder.token()?;
    decoder.value(token, start, 0)?;
    let (token, start) = decoder.token()?;
    if !matches!(token, Token::End) {
        return Err(expected("the end", token.name(), start));
    }
    Ok(())
}

#[derive(Debug)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    End,
    Null,
    Boolean(bool),
    Number(f64),
    Text(Vec<u8>),
    Error(&'static str),
}

impl Token {
    /// The token's name in error messages.
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Null => "T_NULL",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Number(_) => "T_NUMBER",
            Self::Text(_) => "T_STRING",
            Self::Error(text) => text,
        }
    }
}

fn expected(what: &str, found: &str, at: usize) -> Fault {
    format!("Expected {what} but found {found} at character {}", at + 1).into()
}

/// Pushes each value that it decodes.
struct Decoder<'a, 'f> {
    stack: &'a mut Stack<'f>,
    settings: &'a Settings,
    text: &'a [u8],
    at: usize,
    work: Work,
}

impl Decoder<'_, '_> {
    fn peek(&self, ahead: usize) -> u8 {
        self.text.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn value(&mut self, token: Token, start: usize, depth: i32) -> Native<()> {
        self.work.step(self.stack)?;
        match token {
            Token::Text(text) => self.stack.push_string(text),
            Token::Number(n) => self.stack.push_number(n),
            Token::Boolean(value) => self.stack.push(Value::Boolean(value)),
            Token::Null => self.stack.push(Value::Null),
            Token::ArrayBegin => self.array(depth + 1)?,
            Token::ObjectBegin => self.object(depth + 1)?,
            other => return Err(expected("value", other.name(), start)),
        }
        Ok(())
    }

    fn descend(&mut self, depth: i32) -> Native<()> {
        if depth > self.settings.decode_depth.min(DEPTH_MAX) {
            let at = self.at;
            return Err(format!(
                "Found too many nested data structures ({depth}) at character {at}"
            )
            .into());
        }
        self.stack.push_table(0, 0);
        Ok(())
    }

    fn array(&mut self, depth: i32) -> Native<()> {
        self.descend(depth)?;
        if self.settings.marks_arrays {
            self.stack.push_table(0, 1);
            self.stack.add_field(super::ARRAY_MARK, Value::Boolean(true));
            self.stack.set_frozen(true);
            self.stack.set_metatable();
        }
        let mut token = self.token()?;
        if matches!(token.0, Token::ArrayEnd) {
            return Ok(());
        }
        for index in 1.. {
            let (first, start) = token;
            self.value(first, start, depth)?;
            self.stack.set_item(index);
            let (next, start) = self.token()?;
            match next {
                Token::ArrayEnd => break,
                Token::Comma => token = self.token()?,
                other => return Err(expected("comma or array end", other.name(), start)),
            }
        }
        Ok(())
    }

    fn object(&mut self, depth: i32) -> Native<()> {
        self.descend(depth)?;
        let mut token = self.token()?;
        if matches!(token.0, Token::ObjectEnd) {
            return Ok(());
        }

        loop {
            match token {
                (Token::Text(key), _) => self.stack.push_string(key),
                (other, start) => return Err(expected("object key string", other.name(), start)),
            }
            let (colon, start) = self.token()?;
            if !matches!(colon, Token::Colon) {
                return Err(expected("colon", colon.name(), start));
            }

            let (first, start) = self.token()?;
            self.value(first, start, depth)?;
            self.stack.set_pair();

            let (next, start) = self.token()?;
            match next {
                Token::ObjectEnd => return Ok(()),
                Token::Comma => token = self.token()?,
                other => return Err(expected("comma or object end", other.name(), start)),
            }
        }
    }

    /// Returns the next token and its offset. For an invalid string, the offset is that of the
    /// error.
    fn token(&mut self) -> Native<(Token, usize)> {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        let start = self.at;
        let single = match self.peek(0) {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b':' => Token::Colon,
            b',' => Token::Comma,
            0 => Token::End,
            b'"' => return Ok(self.string()),
            _ => return Ok((self.word(), start)),
        };
        self.at += 1;
        Ok((single, start))
    }

    /// Scans a number or a literal such as `true`.
    fn word(&mut self) -> Token {
        let rest = &self.text[self.at..];
        if matches!(rest[0], b'-' | b'0'..=b'9') {
            if !self.settings.decode_invalid && is_invalid_number(rest) {
                return Token::Error("invalid number");
            }
            return self.number();
        }
        for (word, token) in [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ] {
            if rest.starts_with(word) {
                self.at += word.len();
                return token;
            }
        }
        if self.settings.decode_invalid && is_invalid_number(rest) {
            return self.number();
        }
        Token::Error("invalid token")
    }

    fn number(&mut self) -> Token {
        match crate::numbers::parse_prefix(&self.text[self.at..]) {
            Some((n, len)) => {
                self.at += len;
                Token::Number(n)
            }
            None => Token::Error("invalid number"),
        }
    }

    fn string(&mut self) -> (Token, usize) {
        let start = self.at;
        self.at += 1;
        let mut text = Vec::new();
        loop {
            match self.peek(0) {
                b'"' => {
                    self.at += 1;
                    return (Token::Text(text), start);
                }
                0 => return (Token::Error("unexpected end of string"), self.at),
                b'\\' => {
                    if let Err(error) = self.escape(&mut text) {
                        return (Token::Error(error), self.at);
                    }
                }
                _ => {
                    let rest = &self.text[self.at..];
                    let len = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
                    text.extend_from_slice(&rest[..len]);
                    self.at += len;
                }
            }
        }
    }

    fn escape(&mut self, text: &mut Vec<u8>) -> std::result::Result<(), &'static str> {
        let byte = match self.peek(1) {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 0x08,
            b'f' => 0x0C,
            b'n' => 0x0A,
            b'r' => 0x0D,
            b't' => 0x09,
            b'u' => {
                let (c, len) = self.unicode().ok_or("invalid unicode escape code")?;
                text.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                self.at += len;
                return Ok(());
            }
            _ => return Err("invalid escape code"),
        };
        text.push(byte);
        self.at += 2;
        Ok(())
    }

    /// Decodes a `\u` escape or a surrogate pair. Returns the character and the escape's length.
    fn unicode(&self) -> Option<(char, usize)> {
        let first = self.hex4(2)?;
        if !(0xD800..0xE000).contains(&first) {
            return Some((char::from_u32(first)?, 6));
        }
        if self.peek(6) != b'\\' || self.peek(7) != b'u' {
            return None;
        }
        let second = self.hex4(8)?;
        if first >= 0xDC00 || !(0xDC00..0xE000).contains(&second) {
            return None;
        }
        let code = 0x10000 + ((first - 0xD800) << 10) + (second - 0xDC00);
        Some((char::from_u32(code)?, 12))
    }

    fn hex4(&self, ahead: usize) -> Option<u32> {
        (0..4).try_fold(0, |code, at| {
            let digit = char::from(self.peek(ahead + at)).to_digit(16)?;
            Some(code * 16 + digit)
        })
    }
}

/// Whether `text` starts with a number that JSON forbids: hexadecimal, with a plus or a leading zero,
/// infinite or NaN.
fn is_invalid_number(text: &[u8]) -> bool {
    let digits = match text {
        [b'+', ..] => return true,
        [b'-', rest @ ..] => rest,
        _ => text,
    };
    match digits {
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        [b'0'..=b'9', ..] => false,
        [a, b, c, ..] => {
            let word = [a, b, c].map(u8::to_ascii_lowercase);
            word == *b"inf" || word == *b"nan"
        }
        _ => false,
    }
}
