//! The counters of HOTKEYS: one sketch per event loop and metric.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ochre_base::clock::{AtomicTime, UnixTime};
use ochre_os::sync::{Mutex, MutexGuard};

use crate::state::top_keys::Top;

/// Sketch entries per requested key.
const PLACES: usize = 16;

/// The options of HOTKEYS START.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) cpu: bool,
    pub(crate) net: bool,
    pub(crate) count: usize,
    /// Tracking duration in milliseconds; `None` to run until HOTKEYS STOP.
    pub(crate) duration_ms: Option<i64>,
    pub(crate) ratio: u64,
}

/// A sample of the process's CPU and network counters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) at_ms: UnixTime,
    /// CPU time in the kernel and in user mode, in seconds.
    pub(crate) cpu: (f64, f64),
    /// Bytes read and written.
    pub(crate) net: u64,
}

/// One HOTKEYS run, active or finished.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tracking {
    pub(crate) wanted: Wanted,
    pub(crate) began: Moment,
    pub(crate) ended: Option<Moment>,
}

/// One event loop's counters.
#[derive(Debug, Default)]
pub(crate) struct Part {
    pub(crate) cpu: Option<Top>,
    pub(crate) net: Option<Top>,
    pub(crate) time_ns: u64,
    pub(crate) bytes: u64,
}

/// The shared state of HOTKEYS.
#[derive(Debug)]
pub struct HotKeys {
    pub(crate) active: AtomicBool,
    /// The sampling ratio: one in this many commands is recorded.
    pub(crate) ratio: AtomicU64,
    /// Automatic end of tracking.
    pub(crate) until_ms: AtomicTime<UnixTime>,
    pub(crate) tracking: Mutex<Option<Tracking>>,
    pub(crate) parts: Vec<Mutex<Part>>,
}

impl HotKeys {
    /// Creates the inactive state for `loops` event loops.
    pub fn new(loops: usize) -> Self {
        Self {
            active: AtomicBool::new(false),
            ratio: AtomicU64::new(1),
            until_ms: AtomicTime::new(UnixTime::MAX),
            tracking: Mutex::default(),
            parts: (0..loops).map(|_| Mutex::default()).collect(),
        }
    }

    /// Whether HOTKEYS tracking is active.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.active.load(Ordering::Relaxed)
    }

    pub(crate) fn tracking(&self) -> MutexGuard<'_, Option<Tracking>> {
        self.tracking.lock()
    }

    pub(crate) fn part(&self, index: usize) -> Option<MutexGuard<'_, Part>> {
        Some(self.parts.get(index)?.lock())
    }

    pub(crate) fn clear(&self, wanted: Option<Wanted>) {
        for index in 0..self.parts.len() {
            let Some(mut part) = self.part(index) else { continue };
            let top = |on: bool, count: usize| on.then(|| Top::new(count * PLACES));
            *part = Part {
                cpu: wanted.and_then(|wanted| top(wanted.cpu, wanted.count)),
                net: wanted.and_then(|wanted| top(wanted.net, wanted.count)),
                ..Part::default()
            };
        }
    }
}
