//! The state and progress of loading, for the gate, INFO, periodic tasks and the log.
//!
//! During loading, event loops serve only commands with [`ochre_command::spec::Flags::LOADING`] and
//! do no periodic work on the data. The loading thread holds the guard from [`Loading::begin`], and
//! is the only writer of the progress.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ochre_base::clock::{AtomicTime, SteadySecond};

/// The shared loading state.
#[derive(Debug, Default)]
pub struct Loading {
    on: AtomicBool,
    /// The old data set is served while the new one loads.
    aside: AtomicBool,
    /// See [`Loading::is_incomplete`].
    incomplete: AtomicBool,
    /// See [`Loading::is_torn`].
    torn: AtomicBool,
    /// See [`Loading::skips_unloadable`].
    skips_unloadable: AtomicBool,
    /// Start time.
    began_s: AtomicTime<SteadySecond>,
    /// Total bytes to load; 0 if unknown.
    total_bytes: AtomicU64,
    /// Bytes loaded so far.
    loaded_bytes: AtomicU64,
    /// Memory usage recorded in the file, in bytes; 0 if absent.
    used_memory: AtomicU64,
    /// See [`Loading::data_version`].
    data_version: AtomicU64,
}

/// The progress of loading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Start time.
    pub began_s: SteadySecond,
    /// Total bytes to load; 0 if unknown.
    pub total_bytes: u64,
    /// Bytes loaded so far.
    pub loaded_bytes: u64,
    /// Memory usage recorded in the file, in bytes; 0 if absent.
    pub used_memory: u64,
}

impl Progress {
    /// Loading progress, in percent.
    pub fn percent(&self) -> f64 {
        // If the size is unknown, the bytes read count as the total.
        let total = if self.total_bytes == 0 { self.loaded_bytes } else { self.total_bytes };
        100.0 * self.loaded_bytes as f64 / total.max(1) as f64
    }

    /// Estimated remaining time, in seconds.
    pub fn eta_s(&self, now_s: SteadySecond) -> u64 {
        let elapsed = u64::try_from(now_s - self.began_s).unwrap_or(0);
        if elapsed == 0 || self.loaded_bytes == 0 {
            return 1;
        }
        let left = self.total_bytes.saturating_sub(self.loaded_bytes);
        let eta = u128::from(elapsed) * u128::from(left) / u128::from(self.loaded_bytes);
        u64::try_from(eta).unwrap_or(u64::MAX)
    }
}

/// A guard that marks the server as loading until it is dropped.
#[derive(Debug)]
pub struct UnderWay<'a>(&'a Loading);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.on.store(false, Ordering::Release);
        self.0.aside.store(false, Ordering::Release);
    }
}

impl Loading {
    /// The number of times that all data was replaced for a load. It is constant under a shard's lock.
    pub(crate) fn data_version(&self) -> u64 {
        self.data_version.load(Ordering::Relaxed)
    }

    /// Counts such a replacement. The caller holds all shards.
    pub(crate) fn note_replacement(&self) {
        self.data_version.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether data is being loaded.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// Starts loading `total_bytes` bytes; 0 if the size is unknown.
    pub fn begin(&self, now_s: SteadySecond, total_bytes: u64) -> UnderWay<'_> {
        self.began_s.store(now_s, Ordering::Relaxed);
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
        self.loaded_bytes.store(0, Ordering::Relaxed);
        self.used_memory.store(0, Ordering::Relaxed);
        self.on.store(true, Ordering::Release);
        UnderWay(self)
    }

    /// Whether a new data set loads while the old one is served.
    #[inline]
    pub fn is_async(&self) -> bool {
        self.aside.load(Ordering::Acquire)
    }

    /// Starts loading a data set that replaces the served one when complete.
    pub fn begin_async(&self) -> UnderWay<'_> {
        self.aside.store(true, Ordering::Release);
        UnderWay(self)
    }

    /// Whether the data is no state of its primary: a full synchronization has dropped it and not replaced it
    /// yet, or it is torn. The files are then the only whole copy here, so no key is read and no snapshot is taken.
    /// This outlasts a failed load.
    pub fn is_incomplete(&self) -> bool {
        self.incomplete.load(Ordering::Acquire) || self.is_torn()
    }

    /// Marks the data as incomplete before it is dropped, or as complete after a load or a promotion.
    pub fn set_incomplete(&self, incomplete: bool) {
        self.incomplete.store(incomplete, Ordering::Release);
        self.torn.store(false, Ordering::Release);
    }

    /// Whether a write of the primary has stopped for lack of memory. The data may then have a part of that
    /// write, of its transaction or of its window.
    pub fn is_torn(&self) -> bool {
        self.torn.load(Ordering::Acquire)
    }

    /// Sets [`Loading::is_torn`]. The caller still has the locks of the write.
    pub(crate) fn mark_torn(&self) {
        self.torn.store(true, Ordering::Release);
    }

    /// Whether the operator has allowed this load to leave out what this server cannot take.
    pub fn skips_unloadable(&self) -> bool {
        self.skips_unloadable.load(Ordering::Relaxed)
    }

    /// Sets [`Loading::skips_unloadable`], before the load.
    pub fn set_skips_unloadable(&self, skips: bool) {
        self.skips_unloadable.store(skips, Ordering::Relaxed);
    }

    /// Records the number of bytes read.
    #[inline]
    pub fn reached(&self, bytes: u64) {
        self.loaded_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Records the memory usage stated in the file.
    pub fn set_expected_memory(&self, bytes: u64) {
        self.used_memory.store(bytes, Ordering::Relaxed);
    }

    /// The progress; `None` when nothing is being loaded.
    pub fn progress(&self) -> Option<Progress> {
        self.is_on().then(|| Progress {
            began_s: self.began_s.load(Ordering::Relaxed),
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
            loaded_bytes: self.loaded_bytes.load(Ordering::Relaxed),
            used_memory: self.used_memory.load(Ordering::Relaxed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_shown_only_during_a_load() {
        let loading = Loading::default();
        assert_eq!(loading.progress(), None);
        let under_way = loading.begin(SteadySecond::from_seconds(100), 1000);
        assert_eq!(
            loading.progress().map(|progress| progress.eta_s(SteadySecond::from_seconds(100))),
            Some(1)
        );
        loading.reached(250);
        loading.set_expected_memory(7);
        let progress = loading.progress().unwrap();
        assert_eq!((progress.used_memory, progress.percent()), (7, 25.0));
        assert_eq!(progress.eta_s(SteadySecond::from_seconds(110)), 30);
        drop(under_way);
        assert!(!loading.is_on());
        // The total size is unknown.
        let _under_way = loading.begin(SteadySecond::from_seconds(100), 0);
        loading.reached(9);
        assert_eq!(loading.progress().map(|progress| progress.percent()), Some(100.0));
    }
}
