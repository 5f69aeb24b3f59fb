//! A tokenizer for the Lua 5.1 subset of Luau.

/// A lexical token of Lua source.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Token<'a> {
    /// An identifier or keyword.
    Name(&'a [u8]),
    /// A string literal's content; `None` if it would need decoding.
    Text(Option<&'a [u8]>),
    Number,
    /// An operator or bracket.
    Sign(&'a [u8]),
}

/// Splits a script into tokens; `None` if the text is not lexically valid Lua 5.1.
pub(crate) fn tokens(code: &[u8]) -> Option<Vec<Token<'_>>> {
    let mut all = Vec::new();
    let mut at = 0;
    while let Some(&byte) = code.get(at) {
        let rest = &code[at..];
        if byte.is_ascii_whitespace() || byte == 0x0B {
            at += 1;
        } else if rest.starts_with(b"--") {
            at += 2;
            at += match long_bracket(&code[at..]) {
                Some(level) => long_end(&code[at..], level)?,
                None => {
                    let end = code[at..].iter().position(|b| matches!(b, b'\n' | b'\r'));
                    end.unwrap_or(code.len() - at)
                }
            };
        } else if byte.is_ascii_alphabetic() || byte == b'_' {
            let len = rest.iter().take_while(|b| b.is_ascii_alphanumeric() || **b == b'_').count();
            all.push(Token::Name(&rest[..len]));
            at += len;
        } else if byte.is_ascii_digit()
            || (byte == b'.' && rest.get(1).is_some_and(u8::is_ascii_digit))
        {
            at += number_len(rest);
            all.push(Token::Number);
        } else if byte == b'"' || byte == b'\'' {
            let (text, len) = short_string(rest)?;
            all.push(Token::Text(text));
            at += len;
        } else if let Some(level) = long_bracket(rest) {
            at += long_end(rest, level)?;
            all.push(Token::Text(None));
        } else {
            let len = sign_len(rest)?;
            all.push(Token::Sign(&rest[..len]));
            at += len;
        }
    }
    Some(all)
}

/// The length of an operator or bracket. `None` for those that only Luau has: `+=`, `//`, types,
/// interpolated strings.
fn sign_len(text: &[u8]) -> Option<usize> {
    const FOREIGN: &[&[u8]] =
        &[b"+=", b"-=", b"*=", b"/=", b"%=", b"^=", b"..=", b"//", b"::", b"->"];
    const LONG: &[&[u8]] = &[b"...", b"..", b"==", b"~=", b"<=", b">="];
    if FOREIGN.iter().any(|sign| text.starts_with(sign)) {
        return None;
    }
    if let Some(sign) = LONG.iter().find(|sign| text.starts_with(sign)) {
        return Some(sign.len());
    }
    b"+-*/%^#<>=(){}[];:,.".contains(&text[0]).then_some(1)
}

/// Returns the length of the numeric literal at the start of `text`. `0xe+1` counts as three
/// tokens.
fn number_len(text: &[u8]) -> usize {
    let run = |from: usize, part: fn(&u8) -> bool| {
        from + text[from..].iter().take_while(|b| part(b)).count()
    };
    let mut len = run(0, |b| b.is_ascii_digit() || matches!(b, b'.' | b'_'));
    if matches!(text.get(len), Some(b'e' | b'E')) {
        len += 1 + usize::from(matches!(text.get(len + 1), Some(b'+' | b'-')));
    }
    run(len, |b| b.is_ascii_alphanumeric() || *b == b'_')
}

fn short_string(text: &[u8]) -> Option<(Option<&[u8]>, usize)> {
    let quote = text[0];
    let (mut at, mut plain) = (1, true);
    loop {
        match *text.get(at)? {
            b'\\' => {
                plain = false;
                at += 2;
            }
            b'\n' | b'\r' => return None,
            byte if byte == quote => return Some((plain.then(|| &text[1..at]), at + 1)),
            _ => at += 1,
        }
    }
}

/// The number of `=` signs if `text` starts with a long bracket such as `[==[`.
pub(crate) fn long_bracket(text: &[u8]) -> Option<usize> {
    let rest = text.strip_prefix(b"[")?;
    let level = rest.iter().take_while(|b| **b == b'=').count();
    (rest.get(level) == Some(&b'[')).then_some(level)
}

/// Length of a long-bracket string in bytes, including its closing bracket.
pub(crate) fn long_end(text: &[u8], level: usize) -> Option<usize> {
    let end = [b"]".as_slice(), &vec![b'='; level], b"]"].concat();
    let from = level + 2;
    let found = text.get(from..)?.windows(end.len()).position(|window| window == end)?;
    Some(from + found + end.len())
}
