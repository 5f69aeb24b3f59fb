//! Reads one top-level field of an element's attributes, without parsing the rest.
//!
//! The scan stops at the first member with the name, so what follows need not be valid JSON.
//! Booleans become 1 and 0. An object is no value, nor is an array that holds one. Like Redis 8.8,
//! the scan decodes `\n`, `\r` and `\t`, and only drops the backslash of any other escape.

use std::borrow::Cow;

use super::{Input, Value, decimal};

/// The deepest nesting of arrays in a field's value.
const DEPTH_MAX: usize = 64;

/// The value of a field; `None` if it is missing or invalid.
pub(super) fn field<'a>(attributes: &'a [u8], name: &[u8]) -> Option<Value<'a>> {
    let mut input = Input(attributes);
    input.need("{")?;
    loop {
        if input.peek()? != b'"' {
            return None;
        }
        let key = input.quoted()?;
        input.need(":")?;
        if key == name {
            return value(&mut input, DEPTH_MAX);
        }
        skip(&mut input)?;
        input.need(",")?;
    }
}

fn value<'a>(input: &mut Input<'a>, depth_left: usize) -> Option<Value<'a>> {
    if input.peek()? == b'"' {
        return Some(Value::Text(unescape(input.quoted()?)));
    }
    if input.take("[") {
        let mut items = Vec::new();
        while !input.take("]") {
            if !items.is_empty() {
                input.need(",")?;
            }
            items.push(value(input, depth_left.checked_sub(1)?)?);
        }
        return Some(Value::List(items));
    }
    if !input.peek()?.is_ascii_alphabetic() {
        return decimal(input.run(is_in_number)).map(Value::Number);
    }
    match input.run(|byte| byte.is_ascii_alphanumeric()) {
        b"true" => Some(Value::Number(1.0)),
        b"false" => Some(Value::Number(0.0)),
        b"null" => Some(Value::Null),
        _ => None,
    }
}

/// Skips a JSON value. Inside brackets, it only tracks nesting and strings.
fn skip(input: &mut Input<'_>) -> Option<()> {
    let mut depth = 0_usize;
    loop {
        match input.peek()? {
            b'"' => _ = input.quoted()?,
            byte @ (b'[' | b'{' | b']' | b'}') => {
                depth = if b"[{".contains(&byte) { depth + 1 } else { depth.checked_sub(1)? };
                input.0 = &input.0[1..];
            }
            _ if depth > 0 => _ = input.run(|byte| !b"\"[]{}".contains(&byte)),
            byte if is_in_number(byte) => _ = input.run(is_in_number),
            _ => _ = value(input, 0)?,
        }
        if depth == 0 {
            return Some(());
        }
    }
}

fn is_in_number(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')
}

fn unescape(raw: &[u8]) -> Cow<'_, [u8]> {
    if !raw.contains(&b'\\') {
        return raw.into();
    }
    let mut bytes = raw.iter().copied();
    let decoded = std::iter::from_fn(|| match bytes.next()? {
        b'\\' => Some(match bytes.next()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            other => other,
        }),
        plain => Some(plain),
    });
    decoded.collect()
}
