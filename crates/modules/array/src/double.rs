//! The texts that Redis stores as doubles.
//!
//! Redis keeps a text such as `2.5` as a double if the double's lowest two bits are zero and if
//! printing gives the same text again. That shows in two places: RDB files hold the double, and
//! AROP computes with it.
//!
//! Redis prints with Grisu2. For about one double in 3,000, Grisu2 gives other digits than the
//! shortest ones of [`format_f64`]. Only Grisu2 restores the text that the client has stored.
//!
//! Source: Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers" (2010);
//! DUMP payloads of Redis 8.8.0.

use std::f64::consts::LOG10_2;

use ochre_base::num::{F64_TEXT_MAX, format_f64, parse_f64};

use crate::magnitude::{Magnitude, split_double};

/// The bits of a double that Redis does not store.
const DROPPED_BITS: u64 = 0b11;

/// Whole numbers up to 2^62 are printed with all their digits.
const WHOLE_MAX: f64 = (1u64 << 62) as f64;

/// The text for a double in an RDB file.
pub(crate) fn text(x: f64) -> Vec<u8> {
    let x = f64::from_bits(x.to_bits() & !DROPPED_BITS);
    // Redis saves no double that needs another form, but a forged payload may hold one.
    let other = || format_f64(x, &mut [0; F64_TEXT_MAX]).to_vec();
    plain_text(x).map_or_else(other, String::into_bytes)
}

/// The double that Redis stores in place of `text`; `None` if Redis does not store it as a double.
pub(crate) fn stored_for(text: &[u8]) -> Option<f64> {
    let x = parse_f64(text).filter(|x| x.to_bits() & DROPPED_BITS == 0)?;
    (plain_text(x)?.as_bytes() == text).then_some(x)
}

/// Prints a double with a point; `None` if Redis would print an exponent or a word.
fn plain_text(x: f64) -> Option<String> {
    let sign = if x.is_sign_negative() { "-" } else { "" };
    if x.abs() <= WHOLE_MAX && x == x.trunc() {
        return Some(format!("{sign}{}.0", x.abs() as u64));
    }
    if !(1e-7..1e26).contains(&x.abs()) {
        return None;
    }
    let (digits, power) = grisu2(x);
    let digits = digits.to_string();
    let places = power.unsigned_abs() as usize;
    let first_power = power + digits.len() as i32 - 1;
    if (0..8).contains(&power) {
        Some(format!("{sign}{digits}{}.0", "0".repeat(places)))
    } else if power < 0 && (places <= 6 || first_power.abs() <= 3) {
        let padded = format!("{digits:0>width$}", width = places + 1);
        let (whole, fraction) = padded.split_at(padded.len() - places);
        Some(format!("{sign}{whole}.{fraction}"))
    } else {
        None
    }
}

/// The digits of a normal double, and the power of ten of the last digit.
fn grisu2(x: f64) -> (u128, i32) {
    // The double, and the midpoints to its neighbours, in one unit and with up to 64 bits.
    let (mantissa, exponent) = split_double(x);
    let value = u128::from(mantissa) << 11;
    let exponent = exponent - 11;
    let step_down = if mantissa.is_power_of_two() { 1 << 9 } else { 1 << 10 };
    let low = value - step_down;
    let high = value + (1 << 10);

    // A power of ten from -348 in steps of 8 scales them to at most 60 bits behind the point.
    let least = (f64::from(-61 - exponent) * LOG10_2).ceil() as i32;
    let scale = ((least + 348) as u32).next_multiple_of(8) as i32 - 348;
    let factor = Magnitude::new(1, 0).scaled(scale).rounded();
    let scaled = |n: u128| (n * (factor.mantissa >> 64) + (1 << 63)) >> 64;
    let one = 1u128 << -(exponent + factor.exponent + 128);
    // The interval shrinks by the error of the scaling.
    let mut low = scaled(low) + 1;
    let mut value = scaled(value);
    let mut high = scaled(high) - 1;

    // The last digit has the largest unit of which a multiple lies in the interval. Behind the
    // point of the scaled number, Redis excludes the interval's lower end.
    let mut unit = one * 10u128.pow(9);
    let mut power = 9 - scale;
    while high % unit + u128::from(power < -scale) > high - low {
        if unit > one {
            unit /= 10;
        } else {
            low *= 10;
            value *= 10;
            high *= 10;
        }
        power -= 1;
    }

    // Of these multiples, the nearest to the value wins.
    let mut best = high - high % unit;
    while best >= low + unit && (best - unit).abs_diff(value) < best.abs_diff(value) {
        best -= unit;
    }
    (best / unit, power)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn texts_that_redis_stores_as_doubles_survive_a_round_trip() {
        // The last three are not the shortest texts of their doubles.
        let stored = "1.5 100.0 -0.0 0.001953125 123456789.125 4611686018427387904.0 \
            9223372036854776000.0 0.27645707914397333 0.6747959492461439 93.04345000000001";
        for given in stored.split(' ').map(str::as_bytes) {
            assert_eq!(stored_for(given).map(text).as_deref(), Some(given));
        }
        for given in "0.1 1.50 1e3 1e+21 0.0009765625 0.674795949246144 inf".split(' ') {
            assert_eq!(stored_for(given.as_bytes()), None, "{given}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn a_printed_double_parses_back_to_itself(mantissa in -1.0..1.0, power in -40..100) {
            let x: f64 = mantissa * 2f64.powi(power);
            assert_eq!(parse_f64(&text(x)).map(f64::to_bits), Some(x.to_bits() & !DROPPED_BITS));
        }
    }
}
