//! The text of AROP's numbers, which are [`LongDouble`]s.
//!
//! Redis computes SUM, MIN and MAX in this type and prints 17 digits, so 0.1 + 0.2 is `0.3`.
//!
//! Departure: a hexadecimal number is read as a double.
//!
//! Source: C's `strtold` and `%.17Lg`; behaviour of Redis 8.8.0.

use std::f64::consts::LOG10_2;

use ochre_base::long_double::{LongDouble, TEXT_MAX};
use ochre_base::num::parse_f64;

use crate::magnitude::Magnitude;

/// Significant digits that are printed.
const DIGITS: i32 = 17;

/// Parses a whole text. Returns `None` for NaN, blanks, overflow and underflow to zero.
pub(crate) fn parse(text: &[u8]) -> Option<LongDouble> {
    let is_hexadecimal =
        matches!(text, [b'0', b'x' | b'X', ..] | [b'+' | b'-', b'0', b'x' | b'X', ..]);
    if is_hexadecimal && text.len() <= TEXT_MAX {
        return parse_f64(text).map(LongDouble::from_f64);
    }
    LongDouble::parse(text)
}

/// Prints a number as `%.17Lg` does.
pub(crate) fn print(number: LongDouble) -> String {
    let sign = if number.is_sign_negative() { "-" } else { "" };
    if number.is_infinite() {
        return format!("{sign}inf");
    }
    let (mantissa, exponent) = number.mantissa_and_exponent();
    if mantissa == 0 {
        return format!("{sign}0");
    }
    format!("{sign}{}", decimal_text(Magnitude::new(mantissa.into(), exponent)))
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
    use proptest::prelude::*;

    use super::*;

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
            assert_eq!(print(parse(given.as_bytes()).unwrap()), printed);
        }
        for text in ["", ".", "-", "1e", "e1", " 1", "1..", "nan", "1e5000", "1e-99999999999999"] {
            assert!(parse(text.as_bytes()).is_none(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn doubles_keep_their_order_digits_and_whole_part(x: f64, y: f64) {
            let a = LongDouble::from_f64(x);
            let b = LongDouble::from_f64(y);
            assert_eq!(a.partial_cmp(&b), x.partial_cmp(&y));
            assert_eq!(print(a).parse(), Ok(x));
            let is_in_range = (i64::MIN as f64..i64::MAX as f64).contains(&x);
            assert_eq!(a.truncate(), is_in_range.then_some(x as i64));
        }
    }
}
