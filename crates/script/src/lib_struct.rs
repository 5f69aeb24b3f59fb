//! The `struct` library: numbers and strings to and from packed bytes.
//!
//! ```text
//! > <  big, little endian      !n  alignment n (a power of two; 8 without n)   blank  nothing
//! b B h H l L T  signed and unsigned of 1, 2, 8, 8 bytes     i I [n]  n bytes, 4 by default
//! f d  float, double     s  ends with a zero byte     c[n]  n bytes, c0: the size is the number before
//! x  a zero byte
//! ```
//!
//! Source: the documentation of struct by R. Ierusalimschy; texts and edges of redis-server 7.0.15.

use std::borrow::Cow;

use crate::lua::{Fault, Native, bad_argument, long_or, number, string, to_number};
use crate::luau::{Args, Stack};
use crate::numbers::{before_nul, to_unsigned_long};

/// Maximum width of a packed integer, in bytes.
const INT_MAX_BYTES: i32 = 32;

/// The alignment of `!` without a number.
const NATIVE_ALIGN: usize = 8;

/// Pushes the library's table.
pub(crate) fn push_library(stack: &mut Stack<'_>) {
    stack.push_table(0, 0);
    stack.add_function("pack", pack);
    stack.add_function("unpack", unpack);
    stack.add_function("size", size);
}

/// A parser for `struct` format strings.
struct Format<'a> {
    text: &'a [u8],
    at: usize,
    big: bool,
    align: usize,
}

/// One option of a format.
struct Item {
    option: u8,
    size: usize,
    /// Alignment padding before the item, in bytes.
    padding: usize,
}

impl<'a> Format<'a> {
    fn new(text: &'a [u8]) -> Self {
        Self { text: before_nul(text), at: 0, big: false, align: 1 }
    }

    /// Returns the next data item, applying any control options. `total` is the number of bytes
    /// processed so far.
    fn next(&mut self, total: usize, function: &str) -> Native<Option<Item>> {
        while let Some(&option) = self.text.get(self.at) {
            self.at += 1;
            let Some(size) = self.size(option)? else {
                self.control(option, function)?;
                continue;
            };
            let align = if option == b'c' { 1 } else { size.min(self.align) };
            let padding = if align > 1 { (align - (total & (align - 1))) & (align - 1) } else { 0 };
            return Ok(Some(Item { option, size, padding }));
        }
        Ok(None)
    }

    fn digits(&mut self, default: i32) -> Native<i32> {
        let start = self.at;
        let mut n = 0i32;
        while let Some(digit) = self.text.get(self.at).filter(|b| b.is_ascii_digit()) {
            n = n
                .checked_mul(10)
                .and_then(|n| n.checked_add(i32::from(digit - b'0')))
                .ok_or_else(|| Fault::from("integral size overflow"))?;
            self.at += 1;
        }
        Ok(if self.at == start { default } else { n })
    }

    /// Size of a format option's data in bytes; `None` for control options.
    fn size(&mut self, option: u8) -> Native<Option<usize>> {
        Ok(Some(match option {
            b'B' | b'b' | b'x' => 1,
            b'H' | b'h' => 2,
            b'L' | b'l' | b'T' | b'd' => 8,
            b'f' => 4,
            b'c' => self.digits(1)? as usize,
            b's' => 0,
            b'i' | b'I' => {
                let size = self.digits(4)?;
                if size > INT_MAX_BYTES {
                    let text =
                        format!("integral size {size} is larger than limit of {INT_MAX_BYTES}");
                    return Err(text.into());
                }
                size as usize
            }
            _ => return Ok(None),
        }))
    }

    fn control(&mut self, option: u8, function: &str) -> Native<()> {
        match option {
            b' ' => {}
            b'>' => self.big = true,
            b'<' => self.big = false,
            b'!' => {
                let align = self.digits(NATIVE_ALIGN as i32)?;
                if align <= 0 || align & (align - 1) != 0 {
                    return Err(format!("alignment {align} is not a power of 2").into());
                }
                self.align = align as usize;
            }
            _ if function == "size" && option.is_ascii_alphanumeric() => {}
            _ => {
                let text = format!("invalid format option '{}'", char::from(option));
                return Err(bad_argument(1, function, &text));
            }
        }
        Ok(())
    }
}

fn is_string(option: u8) -> bool {
    matches!(option, b's' | b'c')
}

fn size(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    let text = string(args, 1, "size")?;
    let mut format = Format::new(&text);
    let mut total = 0usize;
    while let Some(item) = format.next(total, "size")? {
        if is_string(item.option) && item.size == 0 {
            let what = if item.option == b's' { "s" } else { "c0" };
            let text = format!("option '{what}' has no fixed size");
            return Err(bad_argument(1, "size", &text));
        }
        total = (total + item.padding).checked_add(item.size).ok_or_else(too_large)?;
    }
    stack.push_number(total as f64);
    Ok(())
}

fn too_large() -> Fault {
    "integral size overflow".into()
}

fn pack(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    let text = string(args, 1, "pack")?;
    let mut format = Format::new(&text);
    let mut out: Vec<u8> = Vec::with_capacity(64);
    let mut arg = 2;

    while let Some(item) = format.next(out.len(), "pack")? {
        crate::lua::reserve(item.padding)?;
        out.resize(out.len() + item.padding, 0);
        match item.option {
            b'x' => {
                out.push(0);
                continue;
            }
            b'c' | b's' => {
                let text = string_or_nil(args, arg)?;
                let size = if item.size == 0 { text.len() } else { item.size };
                if text.len() < size {
                    return Err(bad_argument(arg + 1, "pack", "string too short"));
                }
                crate::lua::reserve(size)?;
                out.extend_from_slice(&text[..size]);
                if item.option == b's' {
                    out.push(0);
                }
            }
            b'f' => {
                let n = number_or_nil(args, arg)? as f32;
                let bytes = if format.big { n.to_be_bytes() } else { n.to_le_bytes() };
                out.extend_from_slice(&bytes);
            }
            b'd' => {
                let n = number_or_nil(args, arg)?;
                let bytes = if format.big { n.to_be_bytes() } else { n.to_le_bytes() };
                out.extend_from_slice(&bytes);
            }
            _ => {
                let n = number_or_nil(args, arg)?;
                put_int(n, item.size, format.big, &mut out);
            }
        }
        arg += 1;
    }

    stack.push_string(out);
    Ok(())
}

/// Reads a number argument. A missing argument is reported as nil, as in Redis and Valkey.
fn number_or_nil(args: Args<'_>, at: usize) -> Native<f64> {
    if at > args.len() {
        return Err(bad_argument(at, "pack", "number expected, got nil"));
    }
    number(args, at, "pack")
}

fn string_or_nil(args: Args<'_>, at: usize) -> Native<Cow<'_, [u8]>> {
    if at > args.len() {
        return Err(bad_argument(at, "pack", "string expected, got nil"));
    }
    string(args, at, "pack")
}

fn put_int(n: f64, size: usize, big: bool, out: &mut Vec<u8>) {
    // Cast non-negative values as unsigned to keep their full range. Bytes beyond 64 bits are zero
    // even for negative values, as in Redis and Valkey.
    let bits = to_unsigned_long(n);
    let low = bits.to_le_bytes();
    let byte = |at: usize| low.get(at).copied().unwrap_or(0);
    if big {
        out.extend((0..size).rev().map(byte));
    } else {
        out.extend((0..size).map(byte));
    }
}

fn unpack(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    let text = string(args, 1, "unpack")?;
    let data = string(args, 2, "unpack")?;
    let start = long_or(args, 3, "unpack", 1)?;
    if start == 0 {
        return Err(bad_argument(3, "unpack", "offset must be 1 or greater"));
    }

    let mut at = start.wrapping_sub(1) as usize;
    let mut format = Format::new(&text);
    let mut has_results = false;
    let short = || bad_argument(2, "unpack", "data string too short");
    if at > data.len() && !format.text.is_empty() {
        return Err(short());
    }

    while let Some(item) = format.next(at, "unpack")? {
        at = at.checked_add(item.padding).ok_or_else(short)?;
        let end = at.checked_add(item.size).filter(|end| *end <= data.len()).ok_or_else(short)?;
        let bytes = &data[at..end];
        at = end;

        match item.option {
            b'x' => continue,
            b'c' => {
                let piece = if item.size > 0 {
                    bytes
                } else {
                    let (piece, end) = counted(stack, has_results, &data, at)?;
                    at = end;
                    piece
                };
                stack.push_string(piece);
            }
            b's' => {
                let len = data[at..].iter().position(|&b| b == 0);
                let len = len.ok_or_else(|| Fault::from("unfinished string in data"))?;
                stack.push_string(&data[at..at + len]);
                at += len + 1;
            }
            b'f' => {
                let bits = take_uint(bytes, format.big) as u32;
                stack.push_number(f64::from(f32::from_bits(bits)));
            }
            b'd' => stack.push_number(f64::from_bits(take_uint(bytes, format.big))),
            option => {
                let bits = take_uint(bytes, format.big);
                let value = if option.is_ascii_lowercase() {
                    let shift = 64 - 8 * item.size.min(8) as u32;
                    if shift == 64 { 0.0 } else { ((bits << shift) as i64 >> shift) as f64 }
                } else {
                    bits as f64
                };
                stack.push_number(value);
            }
        }
        has_results = true;
    }

    stack.push_number(at.wrapping_add(1) as i64 as f64);
    Ok(())
}

/// Unpacks a `c0` string, whose length is the previously unpacked number. Also returns its end
/// offset.
fn counted<'d>(
    stack: &mut Stack<'_>,
    has_results: bool,
    data: &'d [u8],
    at: usize,
) -> Native<(&'d [u8], usize)> {
    let size = to_number(stack.peek()).filter(|_| has_results);
    let size = to_unsigned_long(size.ok_or("format 'c0' needs a previous size")?) as usize;
    stack.pop();
    let end = at.checked_add(size).filter(|end| *end <= data.len());
    let end = end.ok_or_else(|| bad_argument(2, "unpack", "data string too short"))?;
    Ok((&data[at..end], end))
}

/// Decodes an unsigned integer, keeping its low 64 bits.
fn take_uint(bytes: &[u8], big: bool) -> u64 {
    let fold = |n: u64, byte: &u8| n << 8 | u64::from(*byte);
    if big { bytes.iter().fold(0, fold) } else { bytes.iter().rev().fold(0, fold) }
}
