//! A Lua tokenizer with local context queries, sufficient for conservative analysis.

/// A lexical token of Lua source.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Token<'a> {
    Name(&'a [u8]),
    /// A string literal's content; `None` if it would need decoding.
    Text(Option<&'a [u8]>),
    Number,
    /// An operator or bracket.
    Sign(&'a [u8]),
}

/// Names that reach globals, compile text, or bypass metatables.
const FORBIDDEN: &[&[u8]] = &[
    b"_G",
    b"getfenv",
    b"setfenv",
    b"loadstring",
    b"load",
    b"rawset",
    b"rawget",
    b"setmetatable",
    b"getmetatable",
    b"next",
    b"__redis__err__handler",
];

/// The tokens of a script.
#[derive(Debug)]
pub(crate) struct Code<'t>(Vec<Token<'t>>);

impl<'t> Code<'t> {
    /// Tokenizes a script; `None` if the text is not lexically valid Lua 5.1.
    pub(crate) fn new(text: &'t [u8]) -> Option<Self> {
        tokens(text).map(Self)
    }

    pub(crate) fn tokens(&self) -> &[Token<'t>] {
        &self.0
    }

    /// Iterates over identifiers and their token indices, excluding field and method names.
    pub(crate) fn names(&self) -> impl Iterator<Item = (usize, &'t [u8])> {
        let named = (0..self.0.len()).filter_map(|at| self.name(at).map(|name| (at, name)));
        named.filter(|(at, _)| !self.is_field(*at))
    }

    /// Whether the name at `at` cannot reach globals, compile text or bypass metatables.
    pub(crate) fn is_tame(&self, at: usize) -> bool {
        match self.name(at) {
            Some(b"unpack") => self.sign(at + 1, b"(") && !self.is_bound(at),
            // `table.insert` and similar cannot receive KEYS, because uses of KEYS are checked
            // separately.
            Some(b"table") => self.sign(at + 1, b".") && !self.is_bound(at),
            Some(name) => !FORBIDDEN.contains(&name),
            None => true,
        }
    }

    /// Whether this operator or bracket is at `at`.
    pub(crate) fn sign(&self, at: usize, sign: &[u8]) -> bool {
        matches!(self.0.get(at), Some(Token::Sign(found)) if *found == sign)
    }

    /// The identifier or keyword at token index `at`, if any.
    pub(crate) fn name(&self, at: usize) -> Option<&'t [u8]> {
        match self.0.get(at) {
            Some(Token::Name(name)) => Some(name),
            _ => None,
        }
    }

    /// Whether the name at `at` is a field or method name, as in `x.redis`.
    pub(crate) fn is_field(&self, at: usize) -> bool {
        at > 0 && (self.sign(at - 1, b".") || self.sign(at - 1, b":"))
    }

    /// Whether the name at `at` is being defined: `local unpack`, `function unpack(`.
    pub(crate) fn is_bound(&self, at: usize) -> bool {
        at > 0 && matches!(self.name(at - 1), Some(b"local" | b"function" | b"for"))
    }

    /// Whether the list at `at` is only read and does not escape. Allows its length, indexing and
    /// `unpack(KEYS)`.
    pub(crate) fn reads_list(&self, at: usize) -> bool {
        if at > 0 && self.sign(at - 1, b"#") {
            return !self.sign(at + 1, b"=");
        }
        if at > 1 && self.sign(at - 1, b"(") && self.name(at - 2) == Some(b"unpack") {
            return self.sign(at + 1, b")") && !self.is_field(at - 2);
        }
        self.element(at).is_some_and(|end| self.reads(at, end))
    }

    /// Whether the expression from `at` to `end`, such as `KEYS[i]`, is read rather than assigned.
    pub(crate) fn reads(&self, at: usize, end: usize) -> bool {
        // `KEYS[i] = x` and `KEYS[i], y = ...` write; so may a statement that begins with it.
        if self.sign(end, b"=") || self.sign(end, b".") || self.sign(end, b"[") {
            return false;
        }
        match at.checked_sub(1).map(|before| &self.0[before]) {
            // Within an expression or a list of arguments, items or values...
            Some(Token::Sign(sign)) => match *sign {
                b")" | b"]" | b"}" | b";" | b"..." => false,
                b"," => self.is_argument(at) || self.follows_values(at),
                _ => true,
            },
            Some(Token::Name(word)) => {
                matches!(
                    *word,
                    b"return"
                        | b"and"
                        | b"or"
                        | b"not"
                        | b"if"
                        | b"while"
                        | b"elseif"
                        | b"until"
                        | b"in"
                )
            }
            // ...or at the start of a statement, after the end of another.
            Some(Token::Text(_) | Token::Number) | None => false,
        }
    }

    /// The index of the token after `NAME[...]`.
    pub(crate) fn element(&self, at: usize) -> Option<usize> {
        if !self.sign(at + 1, b"[") {
            return None;
        }
        let mut depth = 0usize;
        for (index, token) in self.0.iter().enumerate().skip(at + 1) {
            match token {
                Token::Sign(b"[" | b"(" | b"{") => depth += 1,
                Token::Sign(b"]" | b")" | b"}") => {
                    depth -= 1;
                    if depth == 0 {
                        return Some(index + 1);
                    }
                }
                _ => {}
            }
        }
        None
    }

    /// Whether `at` is directly inside an argument list or table constructor, not in a nested
    /// function body.
    pub(crate) fn is_argument(&self, at: usize) -> bool {
        let mut depth = 0usize;
        for token in self.0[..at].iter().rev() {
            match token {
                Token::Sign(b")" | b"]" | b"}") => depth += 1,
                Token::Sign(b"[") if depth == 0 => return false,
                Token::Sign(b"(" | b"{") if depth == 0 => return true,
                Token::Sign(b"(" | b"[" | b"{") => depth -= 1,
                Token::Name(
                    b"function" | b"end" | b"do" | b"then" | b"repeat" | b"until" | b"else"
                    | b"local" | b"return",
                ) if depth == 0 => {
                    return false;
                }
                _ => {}
            }
        }
        false
    }

    /// Whether `at` ends a list of values, as in `local a, b = x, KEYS[1]` or `return x, KEYS[1]`.
    fn follows_values(&self, at: usize) -> bool {
        let mut depth = 0usize;
        for (index, token) in self.0[..at].iter().enumerate().rev() {
            match token {
                Token::Sign(b")" | b"]" | b"}") => depth += 1,
                Token::Sign(b"(" | b"[" | b"{" | b";") if depth == 0 => return false,
                Token::Sign(b"(" | b"[" | b"{") => depth -= 1,
                Token::Sign(b"=") | Token::Name(b"return") if depth == 0 => {
                    // In `y = 2 x, KEYS[1] = 1, 2`, only the two adjacent values reveal the start
                    // of a new statement.
                    return is_one_list(&self.0[index + 1..at]);
                }
                Token::Name(
                    b"end" | b"do" | b"then" | b"repeat" | b"until" | b"else" | b"function",
                ) if depth == 0 => {
                    return false;
                }
                _ => {}
            }
        }
        false
    }

    /// Returns the token range of each argument, up to the closing bracket.
    pub(crate) fn arguments(&self, at: usize) -> Option<Vec<(usize, usize)>> {
        let (mut all, mut start, mut depth) = (Vec::new(), at, 0usize);
        for (index, token) in self.0.iter().enumerate().skip(at) {
            match token {
                Token::Sign(b"(" | b"[" | b"{") => depth += 1,
                Token::Sign(b")") if depth == 0 => {
                    all.push((start, index));
                    return Some(all);
                }
                Token::Sign(b")" | b"]" | b"}") => depth = depth.checked_sub(1)?,
                Token::Sign(b",") if depth == 0 => {
                    all.push((start, index));
                    start = index + 1;
                }
                // A function's body has commas of its own.
                Token::Name(b"function") => return None,
                _ => {}
            }
        }
        None
    }
}

fn tokens(code: &[u8]) -> Option<Vec<Token<'_>>> {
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

/// Whether the tokens form a single list. Two adjacent values would indicate a new statement.
fn is_one_list(list: &[Token<'_>]) -> bool {
    let ends_value = |token: &Token<'_>| match token {
        Token::Name(word) => !matches!(*word, b"and" | b"or" | b"not"),
        Token::Text(_) | Token::Number => true,
        Token::Sign(sign) => matches!(*sign, b")" | b"]" | b"}" | b"..."),
    };
    let begins_value = |token: &Token<'_>| match token {
        Token::Name(word) => !matches!(*word, b"and" | b"or"),
        Token::Number => true,
        // A string after a value is a call argument; it cannot start a statement.
        Token::Text(_) => false,
        // A parenthesis usually starts a call, but it may also start a statement.
        Token::Sign(sign) => matches!(*sign, b"..." | b"("),
    };
    !list.windows(2).any(|pair| ends_value(&pair[0]) && begins_value(&pair[1]))
}
