//! The heat of a value: a count of its recent uses, which halves with each [`Window`] of time.

use ochre_base::clock::SteadyTime;

/// The length of a window, in milliseconds.
const WINDOW_MS: i64 = 2000;
/// The highest count. It bounds the time that a value needs to cool.
const POINTS_MAX: u8 = 127;

/// The number of a span of two seconds, modulo 256.
///
/// After a multiple of 256 windows an old heat looks recent. That costs only a needless decompression.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Window(u8);

impl Window {
    /// The window of a time.
    #[inline]
    pub fn of(now: SteadyTime) -> Self {
        Self((now.as_millis() / WINDOW_MS) as u8)
    }

    /// The window before this one.
    pub fn previous(self) -> Self {
        Self(self.0.wrapping_sub(1))
    }

    /// Number of the windows that have begun since `earlier`.
    pub fn since(self, earlier: Self) -> u32 {
        // Another thread may have read the clock later than this one.
        if earlier.previous() == self { 0 } else { self.0.wrapping_sub(earlier.0).into() }
    }
}

/// The recent uses of a value, in points.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Heat {
    window: Window,
    points: u8,
}

impl Heat {
    /// The points that are left at `now`.
    pub fn points(self, now: Window) -> u8 {
        self.points.checked_shr(now.since(self.window)).unwrap_or(0)
    }

    /// The window of the last use.
    pub fn window(self) -> Window {
        self.window
    }

    /// The heat after a use at `now` that is worth `points`.
    #[must_use]
    pub fn plus(self, points: u8, now: Window) -> Self {
        // The window must not go back, otherwise the points would be halved twice.
        let window = if now.since(self.window) == 0 && self.points > 0 { self.window } else { now };
        Self { window, points: self.points(now).saturating_add(points).min(POINTS_MAX) }
    }

    pub(super) fn to_bytes(self) -> [u8; 2] {
        [self.window.0, self.points]
    }

    pub(super) fn from_bytes([window, points]: [u8; 2]) -> Self {
        Self { window: Window(window), points }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_points_halve_with_each_window_even_if_clocks_disagree() {
        let heat = Heat::default().plus(200, Window(255));
        let later = [254, 255, 0, 1, 6, 100].map(|now| heat.points(Window(now)));
        assert_eq!(later, [127, 127, 63, 31, 0, 0]);
        assert_eq!(heat.plus(1, Window(254)), heat);
    }
}
