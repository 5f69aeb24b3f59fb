//! Counters and histograms for the application's exporter (feature `metrics`).
//!
//! They go to the exporter that the application has installed with the crate `metrics`; without one, or without the
//! feature, they cost nothing. The README lists them.

use std::sync::atomic::{AtomicU64, Ordering};

/// Increments the exported counter with the given name and labels.
macro_rules! count {
    ($name:literal $(, $label:literal => $value:expr)*) => {
        #[cfg(feature = "metrics")]
        ::metrics::counter!($name $(, $label => $value)*).increment(1);
    };
}

/// Records a duration in a histogram, in seconds.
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
    /// Creates the counter for one read outcome of the named cache.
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
