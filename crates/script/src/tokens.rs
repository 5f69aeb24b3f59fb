//! A tokenizer for the Lua 5.1 subset of Luau.

/// A lexical token of Lua source.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Token<'a> {
    /// An identifier or keyword.
    Name(&'a [u8]),
    /// A string literal's content; `None` if it would need decoding.
    Text(Option<&'a [u8]>),
    Number(&'a [u8]),
    /// An operator or bracket.
    Sign(&'a [u8]),
}

/// Splits a script into tokens. Fails with the rest of the text where it is not valid Lua 5.1.
pub(crate) fn tokens(mut code: &[u8]) -> Result<Vec<Token<'_>>, &[u8]> {
    let mut all = Vec::new();
    while let Some(token) = next(&mut code).ok_or(code)? {
        all.push(token);
    }
    Ok(all)
}

/// Takes the next token from `code`. The inner `None` is the end. The outer `None` means that `code`
/// now begins with something that Lua 5.1 does not have.
pub(crate) fn next<'a>(code: &mut &'a [u8]) -> Option<Option<Token<'a>>> {
    while let Some(&byte) = code.first() {
        let rest = *code;
        let (token, len) = if byte.is_ascii_whitespace() || byte == 0x0B {
            (None, 1)
        } else if let Some(comment) = rest.strip_prefix(b"--") {
            let line_end = || comment.iter().position(|b| matches!(b, b'\n' | b'\r'));
            let len = match long_bracket(comment) {
                Some(level) => long_end(comment, level)?,
                None => line_end().unwrap_or(comment.len()),
            };
            (None, 2 + len)
        } else if byte.is_ascii_alphabetic() || byte == b'_' {
            let len = rest.iter().take_while(|b| b.is_ascii_alphanumeric() || **b == b'_').count();
            (Some(Token::Name(&rest[..len])), len)
        } else if byte.is_ascii_digit()
            || (byte == b'.' && rest.get(1).is_some_and(u8::is_ascii_digit))
        {
            let len = number_len(rest);
            (Some(Token::Number(&rest[..len])), len)
        } else if byte == b'"' || byte == b'\'' {
            let (text, len) = short_string(rest)?;
            (Some(Token::Text(text)), len)
        } else if let Some(level) = long_bracket(rest) {
            (Some(Token::Text(None)), long_end(rest, level)?)
        } else {
            let len = sign_len(rest)?;
            (Some(Token::Sign(&rest[..len])), len)
        };
        *code = &rest[len..];
        if token.is_some() {
            return Some(token);
        }
    }
    Some(None)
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
    let mut at = 1;
    let mut plain = true;
    loop {
        match *text.get(at)? {
            b'\\' => {
                plain = false;
                at += if text[at..].starts_with(b"\\\r\n") { 3 } else { 2 };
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
