//! The conversions of numbers that Lua 5.1 leaves to C: `strtod`, and casts to integers.
//!
//! C does not define the cast of a number that is out of range. The results here are those of
//! Redis on x86-64, on every machine.

/// 2^63.
const SIGN_BIT: f64 = 9_223_372_036_854_775_808.0;

/// Casts a number to C's `long`.
#[inline]
pub(crate) fn to_long(number: f64) -> i64 {
    if number.abs() < SIGN_BIT { number as i64 } else { i64::MIN }
}

/// Casts a number to C's `unsigned long`.
pub(crate) fn to_unsigned_long(number: f64) -> u64 {
    if number >= SIGN_BIT {
        return (to_long(number - SIGN_BIT) ^ i64::MIN) as u64;
    }
    to_long(number) as u64
}

/// The part of a string that a C function sees.
pub(crate) fn before_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// Converts a whole string to a number, as `tonumber` does.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let text = before_nul(text);
    let text = &text[text.iter().position(|byte| !is_space(byte))?..];

    let (number, len) = parse_prefix(text)?;
    text[len..].iter().all(is_space).then_some(number)
}

/// Parses a leading number like `strtod`. Returns the value and its length in bytes.
pub(crate) fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let start = usize::from(matches!(text.first()?, b'-' | b'+'));
    let rest = &text[start..];
    let begins =
        |word: &[u8]| rest.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));

    let (number, len) = if begins(b"infinity") {
        (f64::INFINITY, 8)
    } else if begins(b"inf") {
        (f64::INFINITY, 3)
    } else if begins(b"nan") {
        (f64::NAN, 3 + nan_suffix_len(&rest[3..]))
    } else if begins(b"0x") {
        hexadecimal(&rest[2..]).map_or((0.0, 1), |(number, len)| (number, 2 + len))
    } else {
        let mantissa = mantissa_len(rest, u8::is_ascii_digit)?;
        let len = mantissa + exponent_len(&rest[mantissa..], b'e');
        (decimal(&rest[..len])?, len)
    };

    Some((if text[0] == b'-' { -number } else { number }, start + len))
}

/// The length of the name in parentheses that may follow `nan`; 0 if there is none.
fn nan_suffix_len(text: &[u8]) -> usize {
    let Some(rest) = text.strip_prefix(b"(") else { return 0 };
    let len = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
    if rest.get(len) == Some(&b')') { len + 2 } else { 0 }
}

fn decimal(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses the text after `0x`. Returns the value and its length in bytes.
fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let (mantissa, rest) = text.split_at(mantissa_len(text, u8::is_ascii_hexdigit)?);
    let exponent = &rest[..exponent_len(rest, b'p')];

    let mut power = exponent.get(1..).and_then(decimal).unwrap_or(0.0);
    let mut bits = 0u64;
    for (at, byte) in mantissa.iter().enumerate() {
        match char::from(*byte).to_digit(16) {
            None => power -= 4.0 * (mantissa.len() - at - 1) as f64,
            Some(digit) if bits >> 60 == 0 => bits = bits << 4 | u64::from(digit),
            // A digit beyond the precision only decides the rounding.
            Some(digit) => {
                bits |= u64::from(digit != 0);
                power += 4.0;
            }
        }
    }

    // The whole power of two may be out of range although the result is not.
    let power = power.clamp(-2000.0, 2000.0) as i32;
    let number = bits as f64 * 2f64.powi(power / 2) * 2f64.powi(power - power / 2);
    Some((number, mantissa.len() + exponent.len()))
}

/// The length of leading digits with at most one point; `None` if there is no digit.
fn mantissa_len(text: &[u8], is_digit: impl Fn(&u8) -> bool) -> Option<usize> {
    let digits = |text: &[u8]| text.iter().take_while(|byte| is_digit(byte)).count();
    let whole = digits(text);
    let point = usize::from(text.get(whole) == Some(&b'.'));
    let fraction = digits(&text[whole + point..]);
    (whole + fraction > 0).then_some(whole + point + fraction)
}

/// The length of a leading exponent with this letter; 0 if there is none.
fn exponent_len(text: &[u8], letter: u8) -> usize {
    if text.first().map(u8::to_ascii_lowercase) != Some(letter) {
        return 0;
    }

    let start = 1 + usize::from(matches!(text.get(1), Some(b'+' | b'-')));
    let digits = text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    if digits == 0 { 0 } else { start + digits }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_number_is_parsed_as_by_strtod() {
        for (text, expected) in [
            ("12,", Some((12.0, 2))),
            ("-1.5e3]", Some((-1500.0, 6))),
            ("1e", Some((1.0, 1))),
            ("1.", Some((1.0, 2))),
            ("-", None),
            ("-.", None),
            ("0x1F", Some((31.0, 4))),
            ("0x1.8p-1", Some((0.75, 8))),
            ("0x", Some((0.0, 1))),
            ("Infinity", Some((f64::INFINITY, 8))),
            ("01", Some((1.0, 2))),
        ] {
            assert_eq!(parse_prefix(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn only_white_space_may_surround_a_number() {
        assert_eq!(parse(b" 0x10 "), Some(16.0));
        assert_eq!(parse(b"1x"), None);
        assert_eq!(parse(b""), None);
    }
}
