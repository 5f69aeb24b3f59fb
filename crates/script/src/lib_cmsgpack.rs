//! The `cmsgpack` library: MessagePack.
//!
//! ```text
//! 00..7f int   80..8f map   90..9f array   a0..bf str   c0 nil   c2 false   c3 true
//! ca float   cb double   cc..cf uint 8..64   d0..d3 int 8..64
//! d9 da db str 8/16/32   dc dd array 16/32   de df map 16/32   e0..ff negative int
//! ```
//!
//! A number without fraction is an integer; others are floats when that loses nothing, else
//! doubles. A table with the keys 1 to n is an array. Values nested deeper than 16 levels and
//! unsupported types, such as functions, are encoded as nil.
//!
//! Source: the MessagePack specification; texts and edges of redis-server 7.0.15.

use crate::lua::{Encoding, Fault, Native, Work, bad_argument, long_or, number, string};
use crate::luau::{Args, Stack, Table, Value};
use crate::numbers::to_long;

/// Maximum nesting depth when packing.
const PACK_DEPTH: usize = 16;

/// Maximum nesting depth when unpacking, which protects the native stack.
const UNPACK_DEPTH: usize = 1000;

/// Pushes the library's table.
pub(crate) fn push_library(stack: &mut Stack<'_>) {
    stack.push_table(0, 0);
    stack.add_field(c"_NAME", Value::String(b"cmsgpack"));
    stack.add_field(c"_VERSION", Value::String(b"lua-cmsgpack 0.4.0"));
    stack.add_field(c"_COPYRIGHT", Value::String(b"Ochre contributors"));
    stack.add_field(c"_DESCRIPTION", Value::String(b"MessagePack for Lua"));
    stack.add_function("pack", pack);
    stack.add_function("unpack", |stack, args| unpack(stack, args, "unpack", Mode::All));
    stack.add_function("unpack_one", |stack, args| {
        let offset = long_or(args, 2, "unpack_one", 0)?;
        unpack(stack, args, "unpack_one", Mode::Some { limit: 1, offset })
    });
    stack.add_function("unpack_limit", |stack, args| {
        let limit = to_long(number(args, 2, "unpack_limit")?);
        let offset = long_or(args, 3, "unpack_limit", 0)?;
        let mode = if limit == 0 && offset == 0 { Mode::All } else { Mode::Some { limit, offset } };
        unpack(stack, args, "unpack_limit", mode)
    });
}

fn pack(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    if args.is_empty() {
        return Err(bad_argument(0, "pack", "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    let mut encoding = Encoding::default();
    for value in args.iter() {
        pack_value(stack, value, &mut out, &mut encoding, 0)?;
    }
    encoding.finish(stack, out)
}

fn pack_value(
    stack: &mut Stack<'_>,
    value: Value<'_>,
    out: &mut Vec<u8>,
    encoding: &mut Encoding,
    depth: usize,
) -> Native<()> {
    encoding.step(stack, out)?;
    match value {
        Value::String(text) => pack_string(text, out),
        Value::Boolean(value) => out.push(if value { 0xC3 } else { 0xC2 }),
        Value::Number(n) => pack_number(n, out),
        Value::Table(_) if depth == PACK_DEPTH => out.push(0xC0),
        Value::Table(table) => pack_table(stack, table, out, encoding, depth + 1)?,
        _ => out.push(0xC0),
    }
    Ok(())
}

fn pack_string(text: &[u8], out: &mut Vec<u8>) {
    let len = text.len();
    match len {
        0..=31 => out.push(0xA0 | len as u8),
        32..=0xFF => out.extend_from_slice(&[0xD9, len as u8]),
        0x100..=0xFFFF => header16(0xDA, len, out),
        _ => header32(0xDB, len, out),
    }
    out.extend_from_slice(text);
}

fn header16(kind: u8, len: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(&(len as u16).to_be_bytes());
}

fn header32(kind: u8, len: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(&(len as u32).to_be_bytes());
}

fn pack_number(n: f64, out: &mut Vec<u8>) {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if n.fract() == 0.0 && (-LIMIT..LIMIT).contains(&n) {
        return pack_int(n as i64, out);
    }
    if f64::from(n as f32) == n {
        out.push(0xCA);
        out.extend_from_slice(&(n as f32).to_be_bytes());
    } else {
        out.push(0xCB);
        out.extend_from_slice(&n.to_be_bytes());
    }
}

fn pack_int(n: i64, out: &mut Vec<u8>) {
    match n {
        0..=0x7F => out.push(n as u8),
        0x80..=0xFF => out.extend_from_slice(&[0xCC, n as u8]),
        0x100..=0xFFFF => header16(0xCD, n as usize, out),
        0x1_0000..=0xFFFF_FFFF => header32(0xCE, n as usize, out),
        0x1_0000_0000.. => {
            out.push(0xCF);
            out.extend_from_slice(&n.to_be_bytes());
        }
        -32..=-1 => out.push(n as u8),
        -128..=-33 => out.extend_from_slice(&[0xD0, n as u8]),
        -0x8000..=-129 => {
            out.push(0xD1);
            out.extend_from_slice(&(n as i16).to_be_bytes());
        }
        -0x8000_0000..=-0x8001 => {
            out.push(0xD2);
            out.extend_from_slice(&(n as i32).to_be_bytes());
        }
        _ => {
            out.push(0xD3);
            out.extend_from_slice(&n.to_be_bytes());
        }
    }
}

fn pack_table(
    stack: &mut Stack<'_>,
    table: Table<'_>,
    out: &mut Vec<u8>,
    encoding: &mut Encoding,
    depth: usize,
) -> Native<()> {
    let mut count = 0usize;
    let mut highest = 0usize;
    let mut array = true;
    stack.each_pair(table, |_, key, _| {
        count += 1;
        let index = match key {
            Value::Number(n) if n >= 1.0 && n.fract() == 0.0 => n as usize,
            _ => 0,
        };
        array &= index > 0;
        highest = highest.max(index);
        Ok(())
    })?;

    if array && highest == count {
        match count {
            0..=15 => out.push(0x90 | count as u8),
            16..=0xFFFF => header16(0xDC, count, out),
            _ => header32(0xDD, count, out),
        }
        for at in 1..=count {
            stack.scope(|stack| {
                let item = stack.item(table, at);
                pack_value(stack, item, out, encoding, depth)
            })?;
        }
        return Ok(());
    }

    match count {
        0..=15 => out.push(0x80 | count as u8),
        16..=0xFFFF => header16(0xDE, count, out),
        _ => header32(0xDF, count, out),
    }
    stack.each_pair(table, |stack, key, value| {
        pack_value(stack, key, out, encoding, depth)?;
        pack_value(stack, value, out, encoding, depth)
    })
}

enum Mode {
    All,
    Some { limit: i64, offset: i64 },
}

fn unpack(stack: &mut Stack<'_>, args: Args<'_>, function: &str, mode: Mode) -> Native<()> {
    let text = string(args, 1, function)?;
    let (limit, offset) = match mode {
        Mode::All => (i64::MAX, 0),
        Mode::Some { limit, offset } => (limit, offset),
    };
    if offset < 0 || limit < 0 {
        return Err(format!(
            "Invalid request to unpack with offset of {offset} and limit of {}.",
            text.len()
        )
        .into());
    }
    if offset as usize > text.len() {
        return Err(
            format!("Start offset {offset} greater than input length {}.", text.len()).into()
        );
    }

    let mut reader = Reader { text: &text, at: offset as usize, work: Work::default() };
    let mut count = 0;
    while reader.at < text.len() && count < limit {
        reader.value(stack, 0)?;
        count += 1;
    }

    if let Mode::Some { .. } = mode {
        let next = if reader.at == text.len() { -1.0 } else { reader.at as f64 };
        stack.push_number(next);
        stack.move_to_front();
    }
    Ok(())
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    work: Work,
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Native<&'a [u8]> {
        let end = self.at.checked_add(len).filter(|end| *end <= self.text.len());
        let end = end.ok_or_else(|| Fault::from("Missing bytes in input."))?;
        let bytes = &self.text[self.at..end];
        self.at = end;
        Ok(bytes)
    }

    fn uint(&mut self, len: usize) -> Native<u64> {
        Ok(self.take(len)?.iter().fold(0, |n, &byte| n << 8 | u64::from(byte)))
    }

    /// Reads a signed integer of `len` bytes.
    fn int(&mut self, len: usize) -> Native<i64> {
        let shift = 64 - 8 * len as u32;
        Ok((self.uint(len)? << shift) as i64 >> shift)
    }

    /// Reads a value, and pushes it.
    fn value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Native<()> {
        if depth > UNPACK_DEPTH {
            return Err("Bad data format in input.".into());
        }
        self.work.step(stack)?;

        let kind = self.take(1)?[0];
        let value = match kind {
            0x00..=0x7F => Value::Number(f64::from(kind)),
            0xE0..=0xFF => Value::Number(f64::from(kind as i8)),
            0xC0 => Value::Nil,
            0xC2 => Value::Boolean(false),
            0xC3 => Value::Boolean(true),
            0xCA => Value::Number(f64::from(f32::from_bits(self.uint(4)? as u32))),
            0xCB => Value::Number(f64::from_bits(self.uint(8)?)),
            // Redis reads an unsigned integer of 64 bits as a signed one.
            0xCC..=0xCF => Value::Number(self.uint(1 << (kind - 0xCC))? as i64 as f64),
            0xD0..=0xD3 => Value::Number(self.int(1 << (kind - 0xD0))? as f64),
            0xA0..=0xBF => Value::String(self.take(usize::from(kind & 0x1F))?),
            0xD9..=0xDB => {
                let len = self.uint(1 << (kind - 0xD9))?;
                Value::String(self.take(len as usize)?)
            }
            0x90..=0x9F => return self.array(stack, u64::from(kind & 0x0F), depth + 1),
            0xDC | 0xDD => {
                let len = self.uint(2 << (kind - 0xDC))?;
                return self.array(stack, len, depth + 1);
            }
            0x80..=0x8F => return self.map(stack, u64::from(kind & 0x0F), depth + 1),
            0xDE | 0xDF => {
                let len = self.uint(2 << (kind - 0xDE))?;
                return self.map(stack, len, depth + 1);
            }
            _ => return Err("Bad data format in input.".into()),
        };
        stack.push(value);
        Ok(())
    }

    fn array(&mut self, stack: &mut Stack<'_>, len: u64, depth: usize) -> Native<()> {
        // Do not preallocate from the untrusted length. Each item consumes at least one input byte.
        stack.push_table(0, 0);
        for at in 1..=len {
            self.value(stack, depth)?;
            stack.set_item(at as usize);
        }
        Ok(())
    }

    fn map(&mut self, stack: &mut Stack<'_>, len: u64, depth: usize) -> Native<()> {
        stack.push_table(0, 0);
        for _ in 0..len {
            self.value(stack, depth)?;
            let is_unusable = match stack.peek() {
                Value::Number(n) => n.is_nan(),
                key => matches!(key, Value::Nil),
            };
            self.value(stack, depth)?;
            if is_unusable {
                return Err("Bad data format in input.".into());
            }
            stack.set_pair();
        }
        Ok(())
    }
}
