//! The level of pressure, and the ladder of responses to it. All of it is a function of a [`Balance`].

use super::holder::Priority;

/// Steps of free memory below which no write may add data.
pub(super) const CRITICAL_STEPS: usize = 8;
/// Steps of free memory below which the kernel is about to kill the process.
pub(super) const EXHAUSTED_STEPS: usize = 4;

/// The closeness of the process to its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// The buffers could double.
    Normal,
    /// The buffers hold more than is left, or a claim waits.
    Tight,
    /// Half of the reserve is gone.
    Critical,
    /// Three quarters of the reserve are gone, or a write has waited in vain.
    Exhausted,
}

impl Pressure {
    /// All levels, in the order of their values.
    pub(super) const ALL: [Self; 4] = [Self::Normal, Self::Tight, Self::Critical, Self::Exhausted];

    /// The name in INFO.
    pub fn name(self) -> &'static str {
        ["normal", "tight", "critical", "exhausted"][self as usize]
    }
}

/// The responses to pressure, from the cheapest one on.
///
/// Three more need no level, because a request that lacks memory causes them: free pages are purged
/// before it fails, a [`Claim`](super::Claim) evicts keys, and a loan restarts other commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Response {
    /// Warm keys are compressed too.
    Compress,
    /// Spare memory is freed: empty buffers, tracked keys, and the log for a node that has fallen silent.
    Drop,
    /// Connections are read in small pieces, and a pipeline pauses until its replies have been read.
    StopReading,
    /// Each write that may add data claims its memory, however small it is.
    HoldWrites,
    /// The largest clients, or the replicas that lag, are closed.
    Close,
}

impl Response {
    /// The level from which the response is in force.
    #[inline]
    pub(super) const fn level(self) -> Pressure {
        match self {
            Self::Compress | Self::Drop | Self::StopReading => Pressure::Tight,
            Self::HoldWrites => Pressure::Critical,
            Self::Close => Pressure::Exhausted,
        }
    }
}

/// The state of the process' memory at one moment, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Balance {
    /// See [`super::step`].
    pub(super) step: usize,
    /// The bytes that are neither in use nor promised; negative if the promises cannot all be kept.
    pub(super) free: i64,
    /// The bytes that threads have taken, and not yet allocated.
    pub(super) promised: usize,
    /// The bytes that count against `maxmemory`.
    pub(super) data: usize,
    /// The bytes that running commands have allocated, with the replies that no connection has declared yet.
    pub(super) commands: usize,
    /// The bytes that the kernel charges beyond the allocator's count: fragmentation, and freed pages.
    pub(super) overhead: usize,
    /// The bytes that holders other than the data and the commands can give back.
    pub(super) buffers: usize,
    /// The part of `buffers` that comes back by itself.
    pub(super) returning: usize,
    /// The part of `buffers` that is only kept in case.
    pub(super) droppable: usize,
    /// A claim waits.
    pub(super) is_claimed: bool,
    /// The shortfall of the writes that have waited in vain.
    pub(super) overdue: usize,
}

impl Balance {
    /// The bytes that are missing for a request that must leave so many steps free.
    pub(super) fn lack(&self, bytes: usize, steps: usize) -> usize {
        let needed = bytes.saturating_add(steps * self.step);
        usize::try_from(needed as i128 - i128::from(self.free)).unwrap_or(0)
    }

    /// The bytes that closed connections must free. A promise is no reason, because its bytes count twice for a
    /// moment after their allocation.
    pub(super) fn deficit(&self) -> usize {
        self.lack(0, EXHAUSTED_STEPS).saturating_sub(self.promised).max(self.overdue)
    }

    pub(super) fn pressure(&self) -> Pressure {
        if self.deficit() > 0 {
            Pressure::Exhausted
        } else if self.lack(0, CRITICAL_STEPS) > 0 {
            Pressure::Critical
        } else if self.is_claimed || self.lack(self.buffers, Priority::Normal as usize) > 0 {
            Pressure::Tight
        } else {
            Pressure::Normal
        }
    }
}

/// The part of `maxmemory` that the data takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fill {
    /// More than a sixteenth is left.
    Roomy,
    /// The data is in the last sixteenth, or the pressure calls for compression.
    Near,
    /// The data exceeds the limit.
    Over,
    /// The data exceeds the limit by more than a sixteenth.
    FarOver,
}

impl Fill {
    pub(super) fn of(bytes: usize, limit: usize, pressure: Pressure) -> Self {
        let margin = limit / 16;
        match bytes.checked_sub(limit) {
            Some(excess) if excess > margin => Self::FarOver,
            Some(1..) => Self::Over,
            _ if bytes > limit - margin || pressure >= Response::Compress.level() => Self::Near,
            _ => Self::Roomy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pressure_rises_as_free_memory_falls_and_buffers_grow() {
        let of = |free, buffers| Balance { step: 1, free, buffers, ..Balance::default() };
        let levels = [(40, 28), (39, 28), (8, 0), (7, 0), (4, 0), (3, 0), (-5, 0)];
        assert_eq!(
            levels.map(|(free, buffers)| of(free, buffers).pressure().name()),
            ["normal", "tight", "tight", "critical", "critical", "exhausted", "exhausted"]
        );
        assert_eq!(of(-5, 0).deficit(), 9);
        assert_eq!(Balance { promised: 9, ..of(-5, 0) }.pressure(), Pressure::Critical);
        assert_eq!(Balance { is_claimed: true, ..of(900, 0) }.pressure(), Pressure::Tight);
        assert_eq!(Balance { overdue: 7, ..of(900, 0) }.pressure(), Pressure::Exhausted);
    }

    #[test]
    fn the_fill_has_a_margin_of_a_sixteenth_on_both_sides() {
        let fills = [150, 151, 160, 161, 170, 171].map(|it| Fill::of(it, 160, Pressure::Normal));
        use Fill::{FarOver, Near, Over, Roomy};
        assert_eq!(fills, [Roomy, Near, Near, Over, Over, FarOver]);
        assert_eq!(Fill::of(0, 160, Pressure::Tight), Near);
    }
}
