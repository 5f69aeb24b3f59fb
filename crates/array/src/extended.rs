//! The numbers of AROP: x86's `long double`, with a mantissa of 64 bits.
//!
//! Redis computes SUM, MIN and MAX in this type and prints 17 digits, so 0.1 + 0.2 is `0.3`.
//! `ochre_base::long_double` cannot compare, truncate, or print in that form.
//!
//! Departures: numbers below 2^-16382 keep their full precision, and a hexadecimal number is read
//! as a double.
//!
//! Source: C's `strtold` and `%.17Lg`; behaviour of Redis 8.8.0.

use std::cmp::Ordering;
use std::f64::consts::LOG10_2;

use ochre_base::long_double::TEXT_MAX;
use ochre_base::num::parse_f64;

use crate::magnitude::{Magnitude, split_double};

/// The powers of two of the smallest and of the largest finite number.
const LOG2_MIN: i32 = -16446;
const LOG2_MAX: i32 = 16383;

const INFINITY: Magnitude = Magnitude { exponent: LOG2_MAX, mantissa: 1 << 127 };

/// Beyond this power of ten, a mantissa of 128 bits overflows or underflows.
const POWER_MAX: i64 = 5000;

/// Significant digits that are printed.
const DIGITS: i32 = 17;

/// A number or an infinity; never NaN.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Extended {
    is_negative: bool,
    size: Magnitude,
}

impl Extended {
    /// Converts an integer, exactly.
    pub(crate) fn from_i64(n: i64) -> Self {
        Self { is_negative: n < 0, size: Magnitude::new(n.unsigned_abs().into(), 0) }
    }

    /// Converts a double that is not NaN, exactly.
    pub(crate) fn from_f64(x: f64) -> Self {
        let (mantissa, exponent) = split_double(x);
        let size = if x.is_finite() { Magnitude::new(mantissa.into(), exponent) } else { INFINITY };
        Self { is_negative: x.is_sign_negative(), size }
    }

    /// Parses a whole text. Returns `None` for NaN, blanks, overflow and underflow to zero.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let unsigned = match text {
            _ if text.len() > TEXT_MAX => return None,
            [b'+' | b'-', rest @ ..] => rest,
            _ => text,
        };
        if let [b'0', b'x' | b'X', ..] | [b'i' | b'I', ..] = unsigned {
            return parse_f64(text).map(Self::from_f64);
        }
        let size = parse_decimal(unsigned)?.rounded();
        let is_in_range = size == Magnitude::ZERO || (LOG2_MIN..=LOG2_MAX).contains(&size.log2());
        is_in_range.then_some(Self { is_negative: text.starts_with(b"-"), size })
    }

    /// The rounded sum; `None` if it is NaN.
    pub(crate) fn checked_add(self, other: Self) -> Option<Self> {
        let (large, small) = if self.size >= other.size { (self, other) } else { (other, self) };
        let has_one_sign = large.is_negative == small.is_negative;
        if large.size == INFINITY {
            return (has_one_sign || small.size != INFINITY).then_some(large);
        }
        let exact =
            if has_one_sign { large.size.plus(small.size) } else { large.size.minus(small.size) };
        let size = exact.rounded();
        Some(Self {
            is_negative: large.is_negative && (has_one_sign || size != Magnitude::ZERO),
            size: if size.log2() > LOG2_MAX { INFINITY } else { size },
        })
    }

    /// The numeric order, in which the two zeros are equal.
    pub(crate) fn compare(self, other: Self) -> Ordering {
        let is_below_zero = |n: Self| n.is_negative && n.size != Magnitude::ZERO;
        match (is_below_zero(self), is_below_zero(other)) {
            (false, false) => self.size.cmp(&other.size),
            (true, true) => other.size.cmp(&self.size),
            (this, that) => that.cmp(&this),
        }
    }

    /// Drops the fraction; `None` outside the range of `i64`.
    pub(crate) fn truncate(self) -> Option<i64> {
        let limit = Self::from_i64(if self.is_negative { i64::MIN } else { i64::MAX });
        (self.size <= limit.size).then(|| {
            let whole = (self.size.in_units(-1) >> 1) as i64;
            if self.is_negative { whole.wrapping_neg() } else { whole }
        })
    }

    /// The text of `%.17Lg`.
    pub(crate) fn text(self) -> String {
        let sign = if self.is_negative { "-" } else { "" };
        match self.size {
            INFINITY => format!("{sign}inf"),
            Magnitude::ZERO => format!("{sign}0"),
            size => format!("{sign}{}", decimal_text(size)),
        }
    }
}

/// Parses digits with an optional point and an optional exponent.
fn parse_decimal(text: &[u8]) -> Option<Magnitude> {
    let mut halves = text.splitn(2, |byte| matches!(byte, b'e' | b'E'));
    let digits = halves.next()?;
    let mut power = halves.next().map_or(Some(0), parse_exponent)?;
    let (mut mantissa, mut has_point, mut is_inexact) = (0u128, false, false);
    for &byte in digits {
        match byte {
            b'.' if !has_point => has_point = true,
            b'0'..=b'9' if mantissa < u128::MAX / 10 => {
                mantissa = mantissa * 10 + u128::from(byte - b'0');
                power -= i64::from(has_point);
            }
            b'0'..=b'9' => {
                is_inexact |= byte != b'0';
                power += i64::from(!has_point);
            }
            _ => return None,
        }
    }
    let power = power.clamp(-POWER_MAX, POWER_MAX) as i32;
    let has_digits = digits.len() > usize::from(has_point);
    has_digits.then(|| Magnitude::new(mantissa | u128::from(is_inexact), 0).scaled(power))
}

/// Parses an exponent of any length. A huge one saturates.
fn parse_exponent(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'-', rest @ ..] => (-1, rest),
        [b'+', rest @ ..] | rest => (1, rest),
    };
    let append = |n: u32, digit: &u8| n.saturating_mul(10).saturating_add((digit - b'0').into());
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    is_number.then(|| sign * i64::from(digits.iter().fold(0, append)))
}

/// Prints a finite number above zero.
fn decimal_text(size: Magnitude) -> String {
    // The power of ten of the first digit. The estimate is right, or one too low.
    let mut power = (f64::from(size.log2()) * LOG10_2).floor() as i32;
    let digits_at = |power| size.scaled(DIGITS - 1 - power).round_to_units(0).to_string();
    if digits_at(power).len() > DIGITS as usize {
        power += 1;
    }
    let digits = digits_at(power);
    let with_point = |whole: &str, fraction: &str| match fraction.trim_end_matches('0') {
        "" => whole.to_owned(),
        fraction => format!("{whole}.{fraction}"),
    };
    match power {
        0..DIGITS => with_point(&digits[..=power as usize], &digits[power as usize + 1..]),
        -4..0 => with_point("0", &("0".repeat((-1 - power) as usize) + &digits)),
        _ => format!("{}e{power:+03}", with_point(&digits[..1], &digits[1..])),
    }
}

#[cfg(test)]
mod tests {
    use ochre_base::long_double::LongDouble;
    use proptest::prelude::*;

    use super::*;

    fn number(text: &str) -> Extended {
        Extended::parse(text.as_bytes()).unwrap()
    }

    /// Converts a number to the core's software `long double`.
    fn model(n: Extended) -> Option<LongDouble> {
        let sign = if n.is_negative { "-" } else { "" };
        LongDouble::parse(
            format!("{sign}0x{:x}p{}", n.size.mantissa >> 64, n.size.exponent + 64).as_bytes(),
        )
    }

    #[test]
    fn texts_are_those_of_redis() {
        for (given, printed) in [
            ("1e3", "1000"),
            ("-0", "-0"),
            (".5", "0.5"),
            ("0.0001", "0.0001"),
            ("0.00001", "1e-05"),
            ("0x10", "16"),
            ("-Infinity", "-inf"),
            ("1e4932", "1e+4932"),
            ("9007199254740993.5", "9007199254740993.5"),
            ("99999999999999999.9", "1e+17"),
            ("9223372036854775807", "9.2233720368547758e+18"),
        ] {
            assert_eq!(number(given).text(), printed);
        }
        for text in ["", ".", "-", "1e", "e1", " 1", "1..", "nan", "1e5000", "1e-99999999999999"] {
            assert!(Extended::parse(text.as_bytes()).is_none(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn parsing_and_sums_equal_long_double(
            a in "-?[0-9]{1,22}(\\.[0-9]{0,30})?(e-?[0-9]{1,3})?",
            b in "-?[0-9]{1,22}(\\.[0-9]{0,3})?",
        ) {
            let [x, y] = [&a, &b].map(|text| LongDouble::parse(text.as_bytes()).unwrap());
            assert_eq!(model(number(&a)), Some(x));
            assert_eq!(number(&a).checked_add(number(&b)).and_then(model), x.checked_add(y));
        }

        #[test]
        fn doubles_keep_their_order_digits_and_whole_part(x: f64, y: f64) {
            let (a, b) = (Extended::from_f64(x), Extended::from_f64(y));
            assert_eq!(Some(a.compare(b)), x.partial_cmp(&y));
            assert_eq!(a.text().parse(), Ok(x));
            let is_in_range = (i64::MIN as f64..i64::MAX as f64).contains(&x);
            assert_eq!(a.truncate(), is_in_range.then_some(x as i64));
        }
    }
}
