//! The 80-bit `long double` of x86, for INCRBYFLOAT, HINCRBYFLOAT and AROP.
//!
//! Redis computes the increments in `long double` and prints `%.17Lf` without trailing zeros. The
//! text is stored and replicated, so it must agree digit for digit on every platform.
//! `rustc_apfloat` does the arithmetic in software. This file adds C's syntax and output format.
//!
//! Source: Intel SDM vol. 1, 4.2.2 (double extended precision); behaviour of redis-server 7.0.15.

use rustc_apfloat::ieee::{Double, X87DoubleExtended as X87};
use rustc_apfloat::{Float, FloatConvert, Round, Status};

use crate::num::{is_infinity_word, parse_exponent, parse_hex, round_shift, split_sign};

/// Longest accepted text in bytes, as in Redis. The largest value has 4933 digits.
pub const TEXT_MAX: usize = 5 * 1024 - 1;

/// Beyond this exponent, any accepted text overflows or underflows.
const EXPONENT_MAX: i64 = 20_000;

/// A value is `mantissa * 2^(stored exponent - BIAS)`, with the mantissa as a 64-bit integer.
const BIAS: i32 = 16383 + 63;

/// A number of double extended precision, or an infinity.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub struct LongDouble(X87);

impl LongDouble {
    /// Converts an integer, exactly.
    pub fn from_i64(n: i64) -> Self {
        Self(X87::from_i128(n.into()).value)
    }

    /// Converts a double that is not NaN, exactly.
    pub fn from_f64(x: f64) -> Self {
        let mut loses_info = false;
        Self(Double::from_bits(x.to_bits().into()).convert(&mut loses_info).value)
    }

    /// Parses the whole text as C's `strtold` does: decimal, hexadecimal, `inf` or `infinity`.
    ///
    /// Returns `None` for NaN, leading blanks, a text above [`TEXT_MAX`], overflow, and underflow
    /// to zero.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (negative, body) = split_sign(text);
        let magnitude = match body {
            _ if text.len() > TEXT_MAX => return None,
            _ if is_infinity_word(body) => X87::INFINITY,
            _ => {
                let parsed = X87::from_str_r(&normalized(body)?, Round::NearestTiesToEven).ok()?;
                let underflows = parsed.value.is_zero() && parsed.status != Status::OK;
                Some(parsed.value).filter(|value| value.is_finite() && !underflows)?
            }
        };
        Some(Self(if negative { -magnitude } else { magnitude }))
    }

    /// Whether this is one of the infinities.
    pub fn is_infinite(self) -> bool {
        self.0.is_infinite()
    }

    /// Whether the sign is a minus, also of zero.
    pub fn is_sign_negative(self) -> bool {
        self.0.is_negative()
    }

    /// Splits a finite number, without its sign, into the parts of `mantissa * 2^exponent`.
    pub fn mantissa_and_exponent(self) -> (u64, i32) {
        let bits = self.0.abs().to_bits();
        // Subnormal numbers store the exponent 0, but have the scale of the exponent 1.
        let stored_exponent = ((bits >> 64) as i32).max(1);
        (bits as u64, stored_exponent - BIAS)
    }

    /// Drops the fraction; `None` outside the range of `i64`.
    pub fn truncate(self) -> Option<i64> {
        let range = Self::from_i64(i64::MIN)..=Self::from_i64(i64::MAX);
        range.contains(&self).then(|| self.0.to_i128(128).value as i64)
    }

    /// The rounded sum, which may be infinite; `None` if it is not a number.
    pub fn add_unless_nan(self, other: Self) -> Option<Self> {
        let sum = (self.0 + other.0).value;
        (!sum.is_nan()).then_some(Self(sum))
    }

    /// The rounded sum, or `None` if it is infinite or not a number.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        let sum = (self.0 + other.0).value;
        sum.is_finite().then_some(Self(sum))
    }

    /// Appends the value with at most 17 decimals, without trailing zeros or an exponent. A
    /// negative number that rounds to zero prints as `0`. Appends at most 4952 bytes.
    pub fn append_text(self, out: &mut Vec<u8>) {
        let start = out.len();
        if self.0.is_negative() {
            out.push(b'-');
        }
        let (mantissa, exponent) = self.mantissa_and_exponent();
        if self.is_infinite() {
            out.extend_from_slice(b"inf");
        } else if exponent >= 0 {
            append_whole(mantissa, exponent as u32, out);
        } else {
            // mantissa * 10^17 < 2^64 * 2^57, so the product is exact.
            let scaled = u128::from(mantissa) * DECIMALS_UNIT;
            append_decimals(round_shift(scaled, exponent.unsigned_abs(), false), out);
        }
        if out[start..] == *b"-0" {
            out.remove(start);
        }
    }
}

/// Checks an unsigned number against C's syntax, and rewrites it with an explicit, bounded exponent.
fn normalized(text: &[u8]) -> Option<String> {
    let bounded = |exponent: i64| exponent.clamp(-EXPONENT_MAX, EXPONENT_MAX);
    if let [b'0', b'x' | b'X', hex @ ..] = text {
        let number = parse_hex(hex)?;
        // The lowest bit stands for dropped digits, so that they still break a tie.
        let mantissa = number.mantissa | u128::from(number.inexact);
        return Some(format!("0x{mantissa:x}p{}", bounded(number.exponent)));
    }
    let text = str::from_utf8(text).ok()?;
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, decimals) = digits.split_once('.').unwrap_or((digits, ""));
    let exponent = bounded(parse_exponent(exponent.as_bytes())? - decimals.len() as i64);
    let mut all = whole.bytes().chain(decimals.bytes()).peekable();
    let is_number = all.peek().is_some() && all.all(|byte| byte.is_ascii_digit());
    is_number.then(|| format!("{whole}{decimals}e{exponent}"))
}

/// Number of decimal places printed.
const DECIMALS: usize = 17;
const DECIMALS_UNIT: u128 = 100_000_000_000_000_000;

/// Prints `scaled / 10^17`.
fn append_decimals(scaled: u128, out: &mut Vec<u8>) {
    let mut itoa = itoa::Buffer::new();
    out.extend_from_slice(itoa.format(scaled / DECIMALS_UNIT).as_bytes());
    let decimals = scaled % DECIMALS_UNIT;
    if decimals == 0 {
        return;
    }
    let digits = itoa.format(decimals).as_bytes();
    out.push(b'.');
    out.resize(out.len() + DECIMALS - digits.len(), b'0');
    out.extend_from_slice(digits);
    while out.last() == Some(&b'0') {
        out.pop();
    }
}

/// Prints `mantissa * 2^exponent`, `exponent <= 16320`.
fn append_whole(mantissa: u64, exponent: u32, out: &mut Vec<u8>) {
    let mut itoa = itoa::Buffer::new();
    if exponent <= 64 {
        out.extend_from_slice(itoa.format(u128::from(mantissa) << exponent).as_bytes());
        return;
    }

    // Groups of nine decimal digits, lowest first, doubled up to 32 times a step:
    // 10^9 * 2^32 + carry < 2^63.
    const GROUP: u64 = 1_000_000_000;
    let mut groups = vec![mantissa % GROUP, mantissa / GROUP % GROUP, mantissa / GROUP / GROUP];

    let mut left = exponent;
    while left > 0 {
        let step = left.min(32);
        left -= step;
        let mut carry = 0;
        for group in &mut groups {
            let value = (*group << step) + carry;
            *group = value % GROUP;
            carry = value / GROUP;
        }
        while carry > 0 {
            groups.push(carry % GROUP);
            carry /= GROUP;
        }
    }

    while groups.last() == Some(&0) {
        groups.pop();
    }

    for (at, group) in groups.iter().rev().enumerate() {
        let digits = itoa.format(*group).as_bytes();
        if at > 0 {
            out.resize(out.len() + 9 - digits.len(), b'0');
        }
        out.extend_from_slice(digits);
    }
}

#[cfg(test)]
mod tests;
