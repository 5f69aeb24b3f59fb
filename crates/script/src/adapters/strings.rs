//! The adapters of the `string` library.
//!
//! Lua 5.1 has positions of 64 bits, and Luau of 32. Lua 5.1 gives patterns and some arguments of
//! `format` to C functions, which stop at a zero byte.

use std::borrow::Cow;

use super::{VALUES_MAX, int, number};
use crate::lua::{Native, bad_argument, reserve, string};
use crate::luau::{Args, Next, Stack, Value};
use crate::numbers::{before_nul, to_long, to_unsigned_long};

/// The length in bytes above which a pattern can keep Luau from its safe points for long.
const LONG_PATTERN: usize = 256;

/// The limit of a long pattern's length times the text's. Luau repeats a class without a safe point,
/// and reads the whole class for each byte of the text.
const CLASS_WORK_MAX: usize = 1 << 28;

/// The first argument. Unlike [`string`], charges no steps: a search may read only a few bytes.
#[inline(always)]
fn subject<'f>(args: Args<'f>, function: &str) -> Native<Cow<'f, [u8]>> {
    match args.get(0) {
        Some(Value::String(text)) => Ok(text.into()),
        _ => string(args, 1, function),
    }
}

/// Reads a position in a string of `len` bytes. A negative one counts from the end.
#[inline(always)]
fn position(args: Args<'_>, at: usize, function: &str, len: usize) -> Native<Option<usize>> {
    let position = to_long(match args.get(at - 1) {
        None | Some(Value::Nil) => return Ok(None),
        Some(Value::Number(number)) => number,
        _ => crate::lua::number(args, at, function)?,
    });

    let end = len as i64 + 1;
    let position = if position < 0 { position + end } else { position };
    Ok(Some(position.clamp(0, end) as usize))
}

/// The bytes between two positions, which count from 1.
fn slice(text: &[u8], first: usize, last: usize) -> &[u8] {
    text.get(first.saturating_sub(1)..last.min(text.len())).unwrap_or_default()
}

pub(super) fn sub(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    let text = subject(args, "sub")?;
    let Some(first) = position(args, 2, "sub", text.len())? else { return Ok(Next::Luau) };
    let last = position(args, 3, "sub", text.len())?.unwrap_or(text.len());

    stack.push_string(slice(&text, first, last));
    Ok(Next::Return)
}

pub(super) fn byte(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    let text = subject(args, "byte")?;
    let first = position(args, 2, "byte", text.len())?.unwrap_or(1);
    let last = position(args, 3, "byte", text.len())?.unwrap_or(first);

    let bytes = slice(&text, first, last);
    if (bytes.len() + args.len()) as i64 > VALUES_MAX {
        return Err("stack overflow (string slice too long)".into());
    }

    for &byte in bytes {
        stack.push_number(byte);
    }
    Ok(Next::Return)
}

/// Searches for plain text here, because Luau takes quadratic time and cannot be interrupted.
pub(super) fn find(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    let text = subject(args, "find")?;
    let pattern = string(args, 2, "find")?;
    let start = position(args, 3, "find", text.len())?;

    let is_special = |byte: &u8| {
        matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-')
    };
    let is_plain = !matches!(args.get(3), None | Some(Value::Nil | Value::Boolean(false)));
    if !is_plain && pattern.iter().take_while(|byte| **byte != 0).any(is_special) {
        return search(stack, &text, &pattern, start);
    }

    let skipped = start.unwrap_or(1).saturating_sub(1);
    match memchr::memmem::find(&text[skipped..], &pattern) {
        Some(at) => {
            stack.push_number((skipped + at + 1) as f64);
            stack.push_number((skipped + at + pattern.len()) as f64);
        }
        None => stack.push(Value::Nil),
    }
    Ok(Next::Return)
}

pub(super) fn match_once(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    let text = subject(args, "match")?;
    let pattern = string(args, 2, "match")?;
    search(stack, &text, &pattern, position(args, 3, "match", text.len())?)
}

pub(super) fn gmatch(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    search(stack, &subject(args, "gmatch")?, &string(args, 2, "gmatch")?, None)
}

pub(super) fn gsub(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    if let Some(Value::String(replacement)) = args.get(2)
        && has_plain_escape(replacement)
    {
        reserve(replacement.len())?;
        stack.replace_argument(3, Value::String(&without_plain_escapes(replacement)));
    }

    int(stack, args, 4);
    search(stack, &subject(args, "gsub")?, &string(args, 2, "gsub")?, None)
}

/// Adapts the pattern in the second argument, and the start in the third.
fn search(
    stack: &mut Stack<'_>,
    text: &[u8],
    pattern: &[u8],
    start: Option<usize>,
) -> Native<Next> {
    if pattern.len() > LONG_PATTERN
        && pattern.len().saturating_mul(text.len()) > CLASS_WORK_MAX
        && pattern.windows(2).any(|pair| matches!(pair, b"]*" | b"]+"))
    {
        return Err("pattern too complex".into());
    }

    if has_nul_or_class_g(pattern) {
        reserve(2 * pattern.len())?;
        stack.replace_argument(2, Value::String(&without_class_g(before_nul(pattern))));
    }

    if let Some(start) = start {
        stack.replace_argument(3, Value::Number(start as f64));
    }
    Ok(Next::Luau)
}

fn has_nul_or_class_g(mut pattern: &[u8]) -> bool {
    loop {
        match pattern {
            [] => return false,
            [0, ..] | [b'%', b'g' | b'G', ..] => return true,
            [_, rest @ ..] => pattern = rest,
        }
    }
}

/// Rewrites `%g`, which is a class in Luau and the letter in Lua 5.1.
fn without_class_g(mut pattern: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(pattern.len());
    let mut is_in_set = false;
    loop {
        // The length of the next item. The two bytes after `%b` are literal, as is a `]` that begins a set.
        let len = match (pattern, is_in_set) {
            ([], _) => return out,
            ([b'%', b'b', _, _, ..] | [b'%', b'f', b'%', _, ..], false) => 4,
            ([b'[', b'^', b']', ..], false) => 3,
            ([b'[', b']', ..], false) | ([b'%', _, ..], _) => 2,
            _ => 1,
        };
        let (item, rest) = pattern.split_at(len);
        pattern = rest;

        // `g-g` and `[g]` match only the letter. In a set, a bare `g` could begin a range.
        match *item {
            [b'%', letter @ (b'g' | b'G')] if is_in_set => out.extend([letter, b'-', letter]),
            [b'%', letter @ (b'g' | b'G')] => out.extend([b'[', letter, b']']),
            _ => out.extend_from_slice(item),
        }
        is_in_set = if is_in_set { item != b"]" } else { item[0] == b'[' };
    }
}

/// Whether a replacement has a percent sign that Luau refuses.
fn has_plain_escape(mut replacement: &[u8]) -> bool {
    loop {
        replacement = match replacement {
            [] => return false,
            [b'%', b'%' | b'0'..=b'9', rest @ ..] => rest,
            [b'%', ..] => return true,
            [_, rest @ ..] => rest,
        };
    }
}

/// In a replacement of Lua 5.1, `%x` is `x`, and a percent sign at the end is a zero byte.
fn without_plain_escapes(replacement: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(replacement.len());
    let mut bytes = replacement.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        match bytes.next().unwrap_or(0) {
            escaped @ (b'%' | b'0'..=b'9') => out.extend([b'%', escaped]),
            plain => out.push(plain),
        }
    }
    out
}

pub(super) fn format(stack: &mut Stack<'_>, args: Args<'_>) -> Native<Next> {
    let Some(Value::String(template)) = args.get(0) else { return Ok(Next::Luau) };
    let mut changed = Vec::new();
    let mut copied = 0;
    let mut at = 1;

    let mut scanned = 0;
    while let Some((start, end)) = next_directive(template, scanned) {
        scanned = end + 1;
        let conversion = template[end];
        if conversion == b'%' {
            continue;
        }

        at += 1;
        if conversion != b'c' {
            format_argument(stack, args, at, conversion)?;
        } else if number(args, at).is_some_and(is_nul)
            && let Some(padding) = left_padding(&template[start + 1..end])
        {
            // Only the padding before a zero byte remains.
            reserve(template.len())?;
            changed.extend_from_slice(&template[copied..start]);
            changed.extend_from_slice(b"%s");
            copied = end + 1;
            stack.replace_argument(at, Value::String(&b" ".repeat(padding)));
        }
    }

    if copied > 0 {
        changed.extend_from_slice(&template[copied..]);
        stack.replace_argument(1, Value::String(&changed));
    }
    Ok(Next::Luau)
}

/// The offsets of the next directive's percent sign and of its conversion letter.
fn next_directive(template: &[u8], mut start: usize) -> Option<(usize, usize)> {
    while *template.get(start)? != b'%' {
        start += 1;
    }

    let mut end = start + 1;
    while matches!(template.get(end)?, b'-' | b'+' | b' ' | b'#' | b'.' | b'0'..=b'9') {
        end += 1;
    }
    Some((start, end))
}

fn format_argument(stack: &mut Stack<'_>, args: Args<'_>, at: usize, conversion: u8) -> Native<()> {
    /// Lua 5.1 copies a string of this length or more without the help of C.
    const LONG_STRING: usize = 100;

    let Some(value) = args.get(at - 1) else { return Err(bad_argument(at, "format", "no value")) };
    match (conversion, value) {
        (b'*', _) => return Err("invalid option '%*' to 'format'".into()),
        (b's', Value::String(text)) if text.len() < LONG_STRING && text.contains(&0) => {
            stack.replace_argument(at, Value::String(before_nul(text)));
        }
        (b'd' | b'i' | b'o' | b'u' | b'x' | b'X', _) => {
            // Luau leaves a number that is out of range to the CPU.
            if let Some(number) = crate::lua::to_number(value).filter(|n| to_long(*n) == i64::MIN) {
                let is_signed = matches!(conversion, b'd' | b'i');
                let cast =
                    if is_signed { i64::MIN as f64 } else { to_unsigned_long(number) as f64 };
                stack.replace_argument(at, Value::Number(cast));
            }
        }
        _ => {}
    }
    Ok(())
}

/// Whether `%c` makes a zero byte of a number.
fn is_nul(number: f64) -> bool {
    i32::try_from(to_long(number)).unwrap_or(0) as u8 == 0
}

/// The number of spaces before a single character; `None` if the flags or the width are invalid.
fn left_padding(modifiers: &[u8]) -> Option<usize> {
    let width = modifiers.iter().take_while(|byte| **byte != b'.').filter(|it| it.is_ascii_digit());
    let width = width.fold(0, |width, digit| (width * 10 + usize::from(digit - b'0')).min(100));
    let padding = if modifiers.contains(&b'-') { 0 } else { width.saturating_sub(1) };

    let flags = modifiers.iter().take_while(|byte| !matches!(byte, b'1'..=b'9' | b'.')).count();
    (flags <= 5 && width < 100).then_some(padding)
}
