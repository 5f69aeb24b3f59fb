//! Counts and times for the application's own metrics (feature `metrics`).
//!
//! They go to the exporter that the application has installed with the crate `metrics`; without one, or without the
//! feature, they cost nothing. The README lists them.

use std::sync::atomic::{AtomicU64, Ordering};

/// Adds one to a counter of the exporter: its name, then its labels.
macro_rules! count {
    ($name:literal $(, $label:literal => $value:expr)*) => {
        #[cfg(feature = "metrics")]
        ::metrics::counter!($name $(, $label => $value)*).increment(1);
    };
}

/// Records how long something took, in seconds.
macro_rules! took {
    ($name:literal, $time:expr) => {
        #[cfg(feature = "metrics")]
        ::metrics::histogram!($name).record($time.as_secs_f64());
        #[cfg(not(feature = "metrics"))]
        let _ = || $time;
    };
}

pub(crate) use {count, took};

/// A counter of one cache, for [`CacheStats`](crate::CacheStats) and for the exporter. It finds the
/// exporter when the cache is built, so that a read costs no lookup.
pub(crate) struct Counter {
    value: AtomicU64,
    #[cfg(feature = "metrics")]
    exported: ::metrics::Counter,
}

impl Counter {
    /// Counts reads of the cache with this name that ended in this way.
    #[cfg_attr(
        not(feature = "metrics"),
        expect(unused_variables, reason = "labels of the exporter")
    )]
    pub(crate) fn of_reads(cache: &str, from: &'static str) -> Counter {
        Counter {
            value: AtomicU64::new(0),
            #[cfg(feature = "metrics")]
            exported: ::metrics::counter!(
                "ochre_kit_cache_reads_total", "cache" => cache.to_owned(), "from" => from
            ),
        }
    }

    pub(crate) fn add_one(&self) {
        self.value.fetch_add(1, Ordering::Relaxed);
        #[cfg(feature = "metrics")]
        self.exported.increment(1);
    }

    pub(crate) fn value(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }
}
