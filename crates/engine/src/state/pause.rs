//! CLIENT PAUSE, and the pauses of writes during a failover or shutdown.
//!
//! Each reason has its own bit in one atomic word. So CLIENT UNPAUSE cannot end a failover's pause,
//! and the gate needs one load to see that nothing is paused.

use std::sync::atomic::{AtomicU32, Ordering};

use ochre_base::clock::{AtomicTime, SteadyTime};

use super::wait::{self, Reason};

/// The commands that have to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    /// No command waits.
    Off = 0,
    /// Commands that may write wait.
    Write = 1,
    /// All commands wait.
    All = 2,
}

/// The bits of CLIENT PAUSE.
const BY_CLIENT: u32 = Pause::Write as u32 | Pause::All as u32;

/// An operation that pauses writes until it ends.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PauseCause {
    Failover = 4,
    Shutdown = 8,
    ClusterFailover = 16,
}

/// All pauses of a server: by CLIENT PAUSE, a failover or a shutdown.
#[derive(Debug, Default)]
pub struct Pauses {
    bits: AtomicU32,
    until_ms: AtomicTime<SteadyTime>,
    /// End of a cluster failover's write pause.
    pub(crate) cluster_failover_ends_ms: AtomicTime<SteadyTime>,
}

impl Pauses {
    /// The commands that wait at `now_ms`.
    #[inline]
    pub fn at(&self, now_ms: SteadyTime) -> Pause {
        let mut bits = self.bits.load(Ordering::Acquire);
        if bits != 0 && self.until_ms() <= now_ms {
            bits &= !BY_CLIENT;
        }
        match bits {
            0 => Pause::Off,
            _ if bits & Pause::All as u32 != 0 => Pause::All,
            _ => Pause::Write,
        }
    }

    /// Whether a failover or shutdown has paused writes.
    pub fn has_paused_writes(&self) -> bool {
        self.bits.load(Ordering::Acquire) & !BY_CLIENT != 0
    }

    /// The pause's reason as INFO shows it, and its end; 0 without a
    /// deadline.
    pub(crate) fn reason(&self) -> (&'static str, SteadyTime) {
        let is_paused_by =
            |cause: PauseCause| self.bits.load(Ordering::Acquire) & cause as u32 != 0;
        if is_paused_by(PauseCause::Shutdown) {
            ("shutdown_in_progress", SteadyTime::ZERO)
        } else if is_paused_by(PauseCause::Failover) {
            ("failover_in_progress", SteadyTime::ZERO)
        } else if is_paused_by(PauseCause::ClusterFailover) {
            ("failover_in_progress", self.cluster_failover_ends_ms.load(Ordering::Relaxed))
        } else {
            ("client_pause", self.until_ms())
        }
    }

    /// The reason for which a paused command waits at `now_ms`. CLIENT PAUSE comes first, because it
    /// alone ends without a wake-up.
    pub(crate) fn wait_reason(&self, now_ms: SteadyTime) -> &'static Reason {
        let bits = self.bits.load(Ordering::Acquire);
        if bits & BY_CLIENT != 0 && now_ms < self.until_ms() {
            &wait::CLIENT_PAUSE
        } else if bits & PauseCause::Shutdown as u32 != 0 {
            &wait::SHUTDOWN
        } else {
            &wait::FAILOVER
        }
    }

    /// End of CLIENT PAUSE.
    #[inline]
    pub fn until_ms(&self) -> SteadyTime {
        self.until_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, pause: Pause, until_ms: SteadyTime) {
        self.until_ms.store(until_ms, Ordering::Relaxed);
        self.bits
            .update(Ordering::AcqRel, Ordering::Acquire, |bits| bits & !BY_CLIENT | pause as u32);
    }

    pub(crate) fn pause_writes(&self, cause: PauseCause, on: bool) {
        if on {
            self.bits.fetch_or(cause as u32, Ordering::AcqRel)
        } else {
            self.bits.fetch_and(!(cause as u32), Ordering::AcqRel)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ending_one_pause_leaves_other_write_pauses_in_force() {
        let pauses = Pauses::default();
        pauses.pause_writes(PauseCause::Failover, true);
        pauses.set(Pause::All, SteadyTime::from_millis(10));
        assert_eq!(
            (pauses.at(SteadyTime::from_millis(9)), pauses.at(SteadyTime::from_millis(10))),
            (Pause::All, Pause::Write)
        );
        pauses.set(Pause::Off, SteadyTime::ZERO);
        pauses.pause_writes(PauseCause::Shutdown, false);
        assert_eq!(pauses.at(SteadyTime::from_millis(9)), Pause::Write);
        pauses.pause_writes(PauseCause::Failover, false);
        assert_eq!(pauses.at(SteadyTime::from_millis(9)), Pause::Off);
    }
}
