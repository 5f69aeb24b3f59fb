//! Unsigned floating-point numbers with a mantissa of 128 bits.
//!
//! They hold the intermediate results of a conversion to decimal. An operation that drops
//! bits sets the lowest one, so that a later rounding can tell a tie from a little more.
//!
//! Scaling by a power of ten up to 27 is one such operation. A larger power takes several, and may
//! be wrong in the lowest 10 of the 128 bits.

/// The number `mantissa * 2^exponent`. The top bit of the mantissa is set, except in zero, so the
/// derived order is the numeric one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Magnitude {
    pub(crate) exponent: i32,
    pub(crate) mantissa: u128,
}

/// The largest power of five that fits 64 bits.
const FIVES_MAX: u32 = 27;

impl Magnitude {
    /// Zero. Its exponent is below all others, and far from overflow.
    pub(crate) const ZERO: Self = Self { exponent: -1 << 20, mantissa: 0 };

    /// The number `mantissa * 2^exponent`.
    pub(crate) fn new(mantissa: u128, exponent: i32) -> Self {
        if mantissa == 0 {
            return Self::ZERO;
        }
        let shift = mantissa.leading_zeros();
        Self { exponent: exponent - shift as i32, mantissa: mantissa << shift }
    }

    /// The power of two of the top bit.
    pub(crate) fn log2(self) -> i32 {
        self.exponent + 127
    }

    /// Multiplies by `10^power`. O(power).
    pub(crate) fn scaled(mut self, power: i32) -> Self {
        let mut left = power.unsigned_abs();
        while left > 0 {
            let fives = left.min(FIVES_MAX);
            let factor = Self::new(5u128.pow(fives), fives as i32);
            self = if power > 0 { self.times(factor) } else { self.over(factor) };
            left -= fives;
        }
        self
    }

    /// Rounds to a mantissa of 64 bits.
    pub(crate) fn rounded(self) -> Self {
        let unit = self.exponent + 64;
        Self::new(self.round_to_units(unit), unit)
    }

    /// Divides by `2^unit` and rounds to the nearest integer, ties to even. The result must be
    /// below 2^126.
    pub(crate) fn round_to_units(self, unit: i32) -> u128 {
        let quarters = self.in_units(unit - 2);
        (quarters + 1 + (quarters >> 2 & 1)) >> 2
    }

    /// The number of whole units of `2^unit`, with the lowest bit set if there is a remainder.
    /// `unit` must not be below the exponent.
    fn in_units(self, unit: i32) -> u128 {
        let shift = (unit - self.exponent) as u32;
        let whole = self.mantissa.unbounded_shr(shift);
        whole | u128::from(whole.unbounded_shl(shift) != self.mantissa)
    }

    /// Multiplies by a number of at most 64 significant bits.
    fn times(self, factor: Self) -> Self {
        let digit = factor.mantissa >> 64;
        let low = u128::from(self.mantissa as u64) * digit;
        let high = (self.mantissa >> 64) * digit + (low >> 64);
        Self::new(high | u128::from(low as u64 != 0), self.exponent + factor.exponent + 128)
    }

    /// Divides by a number of at most 64 significant bits.
    fn over(self, divisor: Self) -> Self {
        let digit = divisor.mantissa >> 64;
        let rest = (self.mantissa % digit) << 63;
        let quotient = ((self.mantissa / digit) << 63) + rest / digit;
        let is_inexact = !rest.is_multiple_of(digit);
        Self::new(quotient | u128::from(is_inexact), self.exponent - divisor.exponent - 127)
    }
}

/// The mantissa and the exponent of a finite double, without its sign.
pub(crate) fn split_double(x: f64) -> (u64, i32) {
    let fraction = x.to_bits() & ((1 << 52) - 1);
    match (x.to_bits() >> 52 & 0x7ff) as i32 {
        0 => (fraction, -1074),
        biased => (fraction | 1 << 52, biased - 1075),
    }
}
