//! The metrics that reach the application's exporter.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder};
use metrics::{SharedString, Unit};
use ochre_kit::Quota;

use crate::start;

/// A test exporter that stores counters by name and labels, and counts histogram samples.
#[derive(Clone, Default)]
struct Exporter(Arc<Mutex<BTreeMap<String, Arc<AtomicU64>>>>);

struct Times(Arc<AtomicU64>);

impl HistogramFn for Times {
    fn record(&self, seconds: f64) {
        assert!((0.0..60.0).contains(&seconds));
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl Exporter {
    fn counter(&self, key: &Key) -> Arc<AtomicU64> {
        let labels = key.labels().map(|label| format!(" {}={}", label.key(), label.value()));
        let name = key.name().to_owned() + &labels.collect::<String>();
        self.0.lock().unwrap().entry(name).or_default().clone()
    }

    fn value(&self, name: &str) -> u64 {
        self.0.lock().unwrap().get(name).map_or(0, |counter| counter.load(Ordering::SeqCst))
    }
}

impl Recorder for Exporter {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.counter(key))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Times(self.counter(key))))
    }
}

#[tokio::test]
async fn the_exporter_receives_the_kits_metrics() {
    let exporter = Exporter::default();
    metrics::set_global_recorder(exporter.clone()).unwrap();
    let (_server, kit) = start().await;

    kit.lock("measured").acquire().await.unwrap().release().await.unwrap();
    assert!(exporter.value("ochre_kit_lock_wait_seconds") >= 1);

    let limiter = kit.limiter("measured", Quota::per_hour(2));
    for _ in 0..5 {
        let _ = limiter.take("client").await.unwrap();
    }
    let requests = "ochre_kit_limiter_requests_total limiter=measured decision=";
    assert_eq!(exporter.value(&format!("{requests}allowed")), 2);
    assert_eq!(exporter.value(&format!("{requests}refused")), 3);

    let load = |id: u32| async move { Ok::<_, io::Error>(Some(id)) };
    let cache = kit.cache("measured", load).build();
    for _ in 0..4 {
        cache.get(&1).await.unwrap();
    }
    let reads = "ochre_kit_cache_reads_total cache=measured from=";
    assert_eq!(exporter.value(&format!("{reads}source")), cache.stats().loads);
    assert_eq!(exporter.value(&format!("{reads}process")), cache.stats().near_hits);
    assert_eq!(cache.stats().loads, 1);

    let queue = kit.queue::<u32>("measured");
    queue.send(&7).await.unwrap();
    queue.inbox().take().await.unwrap().done().await.unwrap();
    assert_eq!(exporter.value("ochre_kit_jobs_total queue=measured end=done"), 1);
}
