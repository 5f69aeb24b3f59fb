//! Adapts Lua 5.1 source for Luau and compiles it.
//!
//! Luau treats `\x41`, `\u{41}` and `\z` as escapes, but Lua 5.1 reads plain x, u and z, so the
//! backslash is removed. Luau also stops at a NUL byte. To prevent silent truncation, a NUL is
//! escaped in strings, replaced by a space in comments, and rejected elsewhere.

use std::borrow::Cow;

use ochre_base::token;

use crate::lua::NO_MEMORY;
use crate::luau::Stack;
use crate::shape;
use crate::tokens::{long_bracket, long_end};

/// The most memory that the compiler needs for one token of the source, in bytes.
const TOKEN_BYTES: usize = 256;

/// Compiles code against the interpreter's current globals, and pushes the function. On failure,
/// returns the error message.
pub(crate) fn compile(stack: &mut Stack<'_>, code: &[u8], name: &[u8]) -> Result<(), Vec<u8>> {
    let code = adapted(code).ok_or("the script has a zero byte outside of quotes")?;
    crate::luau::add_steps(code.len() / 16);
    let size = shape::measure(&code)?;
    // The compiler's memory comes from the system's allocator, which has no limit.
    token::reserve(size.saturating_mul(TOKEN_BYTES) + 4 * code.len()).map_err(|_| NO_MEMORY)?;
    stack.push_chunk(&code, name)
}

/// Rewrites Lua 5.1 source for Luau; `None` if it cannot be represented.
fn adapted(code: &[u8]) -> Option<Cow<'_, [u8]>> {
    let differs = |pair: &[u8]| matches!(pair, [b'\\', b'x' | b'u' | b'z'] | [0, _] | [_, 0]);
    if !code.windows(2).any(differs) {
        return (code != [0]).then_some(Cow::Borrowed(code));
    }
    let mut out = Vec::with_capacity(code.len() + 16);
    let mut at = 0;
    while let Some(&byte) = code.get(at) {
        let rest = &code[at..];
        let len = if let Some(comment) = rest.strip_prefix(b"--") {
            let long = long_len(comment);
            let line = || comment.iter().position(|b| matches!(b, b'\n' | b'\r'));
            let len = 2 + long.or_else(line).unwrap_or(comment.len());
            out.extend(rest[..len].iter().map(|&b| if b == 0 { b' ' } else { b }));
            len
        } else if matches!(byte, b'"' | b'\'') {
            quoted(rest, &mut out)
        } else {
            let len = long_len(rest).unwrap_or(1);
            if rest[..len].contains(&0) {
                return None;
            }
            out.extend_from_slice(&rest[..len]);
            len
        };
        at += len;
    }
    Some(Cow::Owned(out))
}

/// The length of the long string at the start of `text`. One without an end takes all of the text.
fn long_len(text: &[u8]) -> Option<usize> {
    long_bracket(text).map(|level| long_end(text, level).unwrap_or(text.len()))
}

/// Copies a quoted string literal to `out`. Returns the number of input bytes consumed.
fn quoted(text: &[u8], out: &mut Vec<u8>) -> usize {
    out.push(text[0]);
    let mut at = 1;
    while let Some(&byte) = text.get(at) {
        at += 1;
        match (byte, text.get(at)) {
            (b'\\', Some(b'x' | b'u' | b'z')) => {}
            (b'\\', Some(0)) | (0, _) => {
                out.extend_from_slice(b"\\000");
                at += usize::from(byte != 0);
            }
            (b'\\', _) if text[at..].starts_with(b"\r\n") => {
                out.extend_from_slice(b"\\\r\n");
                at += 2;
            }
            (b'\\', Some(&next)) => {
                out.extend_from_slice(&[byte, next]);
                at += 1;
            }
            _ => {
                out.push(byte);
                // An unterminated string ends at the end of the line.
                if byte == text[0] || matches!(byte, b'\n' | b'\r') {
                    break;
                }
            }
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_and_zero_bytes_are_rewritten_for_luau() {
        for (code, expected) in [
            ("return 'a'", Some("return 'a'")),
            (r"return '\x41\\x\65'", Some(r"return 'x41\\x\65'")),
            (r#"return "\u{1}\z" .. [[\x41]]"#, Some(r#"return "u{1}z" .. [[\x41]]"#)),
            ("return '\0'", Some(r"return '\000'")),
            ("return '\\\0'", Some(r"return '\000'")),
            ("-- a\0'b\rreturn '\\x'", Some("-- a 'b\rreturn 'x'")),
            ("--[[\0]] return '\\x'", Some("--[[ ]] return 'x'")),
            ("return 1 \0", None),
            ("\0", None),
            ("'\\\r\n\\z'", Some("'\\\r\nz'")),
            ("return [[\0]]", None),
            ("'a\\x\n'\\x'", Some("'ax\n'x'")),
        ] {
            let got = adapted(code.as_bytes());
            assert_eq!(got.as_deref(), expected.map(str::as_bytes), "{code:?}");
        }
    }
}
