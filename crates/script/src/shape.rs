//! Bounds the syntax tree of a script before Luau builds it.
//!
//! Luau's compiler recurses along the tree, and a stack overflow ends the process. Its parser limits
//! the nesting of brackets, and the length of one chain such as `a+b+c`. It does not limit their
//! product. This module computes an upper bound of the depth from the tokens alone.
//!
//! Each bracket and block is a level. The depth of an expression is at most the number of its own
//! operators and suffixes, plus the depth of its deepest inner level. Where the tokens leave a doubt,
//! as in a syntax error, the result is too high and never too low.
//!
//! Nothing unmeasured reaches the compiler. Text that this module cannot follow is refused here,
//! because Luau's parser goes on after an error.

use crate::tokens::{self, Token};

/// Maximum number of nested syntax levels, as in Lua 5.1.
const LEVELS_MAX: usize = 200;
/// Maximum depth of the syntax tree. Luau allows one chain of operators of about this length.
const DEPTH_MAX: usize = 1200;

const TOO_DEEP: &str = "chunk has too many syntax levels";

#[derive(Debug, Default)]
struct Level {
    /// Number of operators and suffixes in the current expression.
    chain: usize,
    /// The depth of the deepest level inside the present expression.
    inner: usize,
    /// The depth of the deepest expression that has ended.
    deepest: usize,
    /// Number of `elseif` branches. Each nests one node deeper than the one before.
    branches: usize,
    /// The level is a bracket, so it holds no statements.
    is_bracket: bool,
}

impl Level {
    fn end_expression(&mut self) {
        self.deepest = self.deepest.max(self.chain + self.inner);
        self.chain = 0;
        self.inner = 0;
    }

    fn depth(mut self) -> usize {
        self.end_expression();
        1 + self.branches + self.deepest
    }
}

/// Returns the number of tokens. Fails with the error's text if the tree may be too deep.
pub(crate) fn measure(code: &[u8]) -> Result<usize, String> {
    let mut rest = code;
    walk(&mut rest).map_err(|text| {
        let line = code[..code.len() - rest.len()].split(|byte| *byte == b'\n').count();
        format!("user_script:{line}: {text}")
    })
}

fn walk(code: &mut &[u8]) -> Result<usize, &'static str> {
    let mut outer: Vec<Level> = Vec::new();
    let mut level = Level::default();
    let mut count = 0;
    let mut follows_value = false;
    // Luau has an expression `if a then b else c`. It has no `end`, and `else` does not end it.
    let mut expects_value = false;
    let mut previous = None;
    while let Some(token) = next(code)? {
        // In Luau's `a :: T<b, c>` and `f<<b, c>>()`, a comma does not end the expression.
        if previous == Some(token) && matches!(token, Token::Sign(b":" | b"<")) {
            return Err("unexpected symbol near '::' or '<<'");
        }
        previous = Some(token);
        count += 1;
        let class = Class::of(token);
        match class {
            Class::Opens if token == Token::Name(b"if") && (expects_value || level.is_bracket) => {
                return Err("unexpected symbol near 'if'");
            }
            Class::Opens => {
                if follows_value && matches!(token, Token::Name(_)) {
                    level.end_expression();
                }
                level.chain += 1;
                outer.push(std::mem::take(&mut level));
                level.is_bracket = matches!(token, Token::Sign(_));
            }
            Class::Closes => close(&mut level, &mut outer),
            Class::Operator | Class::Literal => {
                level.chain += usize::from(follows_value || class == Class::Operator);
            }
            // Two values in a row belong to two statements.
            Class::Name if follows_value => level.end_expression(),
            Class::Name => {}
            Class::Separates => level.end_expression(),
        }
        level.branches += usize::from(token == Token::Name(b"elseif"));
        if outer.len() > LEVELS_MAX {
            return Err(TOO_DEEP);
        }
        follows_value = matches!(class, Class::Name | Class::Literal | Class::Closes)
            && token != Token::Name(b"until");
        expects_value = match token {
            Token::Name(word) => matches!(
                word,
                b"and"
                    | b"or"
                    | b"not"
                    | b"return"
                    | b"if"
                    | b"elseif"
                    | b"while"
                    | b"until"
                    | b"in"
            ),
            Token::Sign(sign) => !follows_value && sign != b";",
            Token::Text(_) | Token::Number(_) => false,
        };
    }
    while !outer.is_empty() {
        close(&mut level, &mut outer);
    }
    if level.depth() > DEPTH_MAX { Err(TOO_DEEP) } else { Ok(count) }
}

fn close(level: &mut Level, outer: &mut Vec<Level>) {
    if let Some(parent) = outer.pop() {
        let depth = std::mem::replace(level, parent).depth();
        level.inner = level.inner.max(depth);
    }
}

/// Takes the next token. A byte that is invalid in Lua 5.1 counts as an operator, and is left for
/// Luau to check.
fn next<'a>(code: &mut &'a [u8]) -> Result<Option<Token<'a>>, &'static str> {
    if let Some(token) = tokens::next(code) {
        return Ok(token);
    }
    match code.first() {
        // Luau's interpolated strings hide expressions.
        Some(b'`') => Err("unexpected symbol near '`'"),
        // Luau reads `@[[` as an attribute, and not as the start of a string.
        Some(b'@') => Err("unexpected symbol near '@'"),
        Some(b'"' | b'\'' | b'[') => Err("unfinished string"),
        Some(_) if code.starts_with(b"--") => Err("unfinished long comment"),
        _ => Ok(code.split_off(..1).map(Token::Sign)),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Opens,
    Closes,
    Separates,
    Operator,
    Name,
    /// A literal. A string literal after a value is a function call.
    Literal,
}

impl Class {
    fn of(token: Token<'_>) -> Self {
        match token {
            Token::Sign(b"(" | b"[" | b"{")
            | Token::Name(b"function" | b"if" | b"do" | b"repeat") => Self::Opens,
            Token::Sign(b")" | b"]" | b"}") | Token::Name(b"end" | b"until") => Self::Closes,
            Token::Sign(b"," | b";" | b"=") => Self::Separates,
            Token::Name(
                b"local" | b"return" | b"then" | b"else" | b"elseif" | b"while" | b"for" | b"in"
                | b"break",
            ) => Self::Separates,
            Token::Sign(b"...") | Token::Text(_) | Token::Number(_) => Self::Literal,
            Token::Sign(_) | Token::Name(b"and" | b"or" | b"not") => Self::Operator,
            Token::Name(_) => Self::Name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_flat_scripts_pass() {
        for code in [
            "f(a.b + 1) ".repeat(5000),
            "if a then b() end ".repeat(5000),
            "x = x .. 'a' ".repeat(5000),
            "function f() return -1 end ".repeat(5000),
            format!("return {{{}}}", "a + 1, ".repeat(5000)),
            format!("return a{}", " + a".repeat(900)),
            format!("return {}1{}", "(".repeat(190), ")".repeat(190)),
        ] {
            assert!(measure(code.as_bytes()).is_ok(), "{code:.40}");
        }
    }

    #[test]
    fn chains_inside_chains_fail() {
        for link in ["+a", ".b", "()", "[1]", ":m()", "'s'", "{}", " and a", "//a"] {
            let chain = format!("{})", link.repeat(800));
            let code = format!("return {}a{}", "(".repeat(100), chain.repeat(100));
            assert_eq!(walk(&mut code.as_bytes()), Err(TOO_DEEP), "{link}");
        }
        let branches = format!("if a then {}", "elseif a then ".repeat(800));
        assert_eq!(walk(&mut branches.repeat(3).as_bytes()), Err(TOO_DEEP));
    }

    #[test]
    fn text_that_cannot_be_measured_is_refused() {
        for code in [
            "return `{a}`",
            "return (if a then b else c)",
            "return {a; if a then b else c}",
            "return a :: T<b, c>",
            "return f< <b, c>>()",
            "@[[ f() ]]",
            "x = '\\z\n' f()",
            "x = [[ f()",
            "--[[ f()",
        ] {
            assert!(measure(code.as_bytes()).is_err(), "{code}");
        }
        assert_eq!(measure(b"\nx = '\nf()").unwrap_err(), "user_script:2: unfinished string");
    }
}
