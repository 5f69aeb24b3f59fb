//! The `bit` library: operations on 32-bit integers.
//!
//! A number is taken modulo 2^32 after rounding halves to even; results are signed. Shifts and
//! rotations use the low five bits of their distance.
//!
//! Source: the documentation of LuaBitOp 1.0; texts and edges of redis-server 7.0.15.

use crate::lua::{Native, number};
use crate::luau::{Args, Stack};

/// Converts a number to 32 bits by adding a bias and taking the low mantissa bits. Above 2^51 the
/// result is inexact, but matches Redis and Valkey.
fn bits(n: f64) -> u32 {
    // 2^52 + 2^51: in the sum, the lowest bit of the mantissa has the value 1.
    const SHIFT: f64 = 6_755_399_441_055_744.0;
    (n + SHIFT).to_bits() as u32
}

fn operand(args: Args<'_>, at: usize, function: &str) -> Native<u32> {
    Ok(bits(number(args, at, function)?))
}

fn answer(stack: &mut Stack<'_>, value: u32) -> Native<()> {
    stack.push_number(value as i32);
    Ok(())
}

/// Pushes the library's table.
pub(crate) fn push_library(stack: &mut Stack<'_>) {
    stack.push_table(0, 0);
    for (name, run) in
        [("tobit", (|x| x) as fn(u32) -> u32), ("bnot", |x| !x), ("bswap", |x| x.swap_bytes())]
    {
        stack.add_function(name, move |stack, args| answer(stack, run(operand(args, 1, name)?)));
    }

    for (name, run) in [
        ("band", (|a, b| a & b) as fn(u32, u32) -> u32),
        ("bor", |a, b| a | b),
        ("bxor", |a, b| a ^ b),
    ] {
        stack.add_function(name, move |stack, args| {
            let mut result = operand(args, 1, name)?;
            for at in 2..=args.len() {
                result = run(result, operand(args, at, name)?);
            }
            answer(stack, result)
        });
    }

    for (name, run) in [
        ("lshift", (|x, n| x << n) as fn(u32, u32) -> u32),
        ("rshift", |x, n| x >> n),
        ("arshift", |x, n| (x as i32 >> n) as u32),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ] {
        stack.add_function(name, move |stack, args| {
            answer(stack, run(operand(args, 1, name)?, operand(args, 2, name)? & 31))
        });
    }

    stack.add_function("tohex", tohex);
}

/// Implements `bit.tohex`. The second argument is the digit count (default 8); a negative count
/// selects uppercase.
fn tohex(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    let value = operand(args, 1, "tohex")?;
    let digits = if args.len() < 2 { 8 } else { operand(args, 2, "tohex")? as i32 };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    let count = digits.unsigned_abs().min(8) as usize;
    stack.push_string(&text[8 - count..]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::bits;

    #[test]
    fn numbers_wrap_and_round() {
        for (n, expected) in [
            (2f64.powi(31), i32::MIN),
            (1.5, 2),
            (2.5, 2),
            (1e15, -1_530_494_976),
            (-1.0, -1),
            (f64::NAN, 0),
            (f64::INFINITY, 0),
            (9_007_199_254_741_093.0, 50),
            (1e100, 630_506_365),
        ] {
            assert_eq!(bits(n) as i32, expected, "{n}");
        }
    }
}
