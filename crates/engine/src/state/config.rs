//! The configuration as the loops read it: immutable, replaced whole when a directive changes.
//!
//! [`RuntimeConfig`] holds the typed settings, plus derived values that commands would otherwise
//! recompute.

use std::ops::Deref;
use std::sync::Arc;

use ochre_base::clock::UnixTime;
use ochre_config::snapshot::EvictionPolicy;
use ochre_config::special::CLASS_NORMAL;
use ochre_config::{Compat, Settings};
use ochre_keyspace::evict::{AccessClock, Policy};
use ochre_keyspace::lock::Shards;
use ochre_keyspace::shard::DbIndex;
use ochre_types::limits::Limits;

/// A shared snapshot of the settings. It holds no lock, and CONFIG SET does not change it.
#[derive(Debug)]
pub struct SettingsRef(pub(crate) Arc<RuntimeConfig>);

impl Deref for SettingsRef {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.0.settings
    }
}

/// An immutable copy of the settings, with derived values.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// The typed values of all directives.
    pub settings: Settings,
    /// Conversion thresholds of the collections.
    pub limits: Limits,
    /// Number of databases.
    pub databases: DbIndex,
    /// Maximum length of a string or argument, in bytes.
    pub string_max: usize,
    /// Pending output at which a normal client is disconnected, in bytes; `usize::MAX` where there
    /// is no limit.
    pub reply_max: usize,
    /// The `maxmemory` limit in bytes; 0 for no limit.
    pub maxmemory: usize,
    /// The `maxmemory-clients` limit in bytes; `None` for no limit.
    pub client_memory_max: Option<i64>,
    /// The eviction policy (`maxmemory-policy`).
    pub policy: Policy,
    /// The parts of the access clock that depend only on the settings.
    clock: AccessClock,
    /// Reads do not update a key's access clock, so LRU evicts the least recently modified key.
    pub only_writes_touch: bool,
    /// The slow log threshold in nanoseconds; `None` if the log is disabled.
    pub slow_ns: Option<u64>,
    /// The lowest duration threshold of any log or monitor, in nanoseconds.
    pub notable_ns: u64,
    /// The lowest request or reply size threshold of any log, in bytes; `u64::MAX` if disabled.
    pub notable_bytes: u64,
}

/// The number of databases.
pub(crate) fn databases_of(settings: &Settings) -> DbIndex {
    let count =
        if settings.cluster.enabled { settings.cluster.databases } else { settings.databases };
    count.min(u32::from(DbIndex::MAX)) as DbIndex
}

impl RuntimeConfig {
    /// Derives the runtime configuration from `settings`.
    pub fn of(settings: Settings) -> Self {
        let encodings = &settings.encodings;
        let count = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
        let policy = policy(settings.maxmemory_policy);
        let slow_ns = settings.slowlog.threshold.map(|us| us.saturating_mul(1000));

        Self {
            limits: Limits {
                hash_max_listpack_entries: count(encodings.hash_entries),
                hash_max_listpack_value: count(encodings.hash_value_bytes),
                set_max_intset_entries: count(encodings.intset_entries),
                // Redis 7.0 has no listpack encoding for sets.
                set_max_listpack_entries: match settings.compat {
                    Compat::Redis70 => 0,
                    _ => count(encodings.set_entries),
                },
                set_max_listpack_value: count(encodings.set_value_bytes),
                zset_max_listpack_entries: count(encodings.zset_entries),
                zset_max_listpack_value: count(encodings.zset_value_bytes),
                list_max_listpack_size: encodings.list_size as i32,
                list_compress_depth: encodings.list_compress_depth as u32,
                stream_node_max_bytes: count(encodings.stream_node_bytes),
                stream_node_max_entries: count(encodings.stream_node_entries),
                stream_idmp_duration_s: encodings.stream_idmp_duration_s,
                stream_idmp_max_count: encodings.stream_idmp_max_count,
                hll_sparse_max_bytes: count(encodings.hll_sparse_bytes),
                modules: settings.modules,
            },
            databases: databases_of(&settings),
            string_max: count(settings.proto_max_bulk_len),
            reply_max: match settings.output_limits[CLASS_NORMAL].hard_bytes {
                0 => usize::MAX,
                bytes => count(bytes),
            },
            maxmemory: count(settings.maxmemory),
            client_memory_max: settings
                .client_memory_max()
                .map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
            policy,
            clock: AccessClock {
                lfu: policy.is_lfu(),
                is_adaptive: policy.is_adaptive(),
                log_factor: settings.lfu_log_factor,
                decay_minutes: settings.lfu_decay_minutes,
                ..AccessClock::default()
            },
            only_writes_touch: settings.maxmemory_policy.uses_lrm(),
            slow_ns,
            notable_ns: match settings.latency_monitor_threshold_ms {
                0 => slow_ns.unwrap_or(u64::MAX),
                ms => slow_ns.unwrap_or(u64::MAX).min(ms.saturating_mul(1_000_000)),
            },
            notable_bytes: [&settings.large_requests, &settings.large_replies]
                .into_iter()
                .filter_map(|log| log.threshold)
                .min()
                .unwrap_or(u64::MAX),
            settings,
        }
    }

    /// Whether the server is a cache: it has a limit, and evicts keys there.
    pub(crate) fn evicts(&self) -> bool {
        self.maxmemory > 0 && self.policy != Policy::NoEviction
    }

    /// The access clock of the eviction policy at this Unix time.
    #[inline]
    pub fn access_clock(&self, shards: &Shards, unix_ms: UnixTime) -> AccessClock {
        AccessClock { seconds: unix_ms.seconds() as u32, tick: shards.model.tick(), ..self.clock }
    }

    /// Passes the settings that concern memory to the keyspace.
    pub(crate) fn configure(&self, shards: &Shards) {
        ochre_base::memory::set_limit(self.maxmemory);
        shards.model.set_capacity(self.maxmemory);
        shards.compression.set_limit(self.maxmemory, self.evicts());
        shards.compression.switch(self.settings.value_compression);
    }
}

fn policy(policy: EvictionPolicy) -> Policy {
    match policy {
        EvictionPolicy::VolatileLru | EvictionPolicy::VolatileLrm => Policy::VolatileLru,
        EvictionPolicy::VolatileLfu => Policy::VolatileLfu,
        EvictionPolicy::VolatileRandom => Policy::VolatileRandom,
        EvictionPolicy::VolatileTtl => Policy::VolatileTtl,
        EvictionPolicy::AllkeysLru | EvictionPolicy::AllkeysLrm => Policy::AllKeysLru,
        EvictionPolicy::AllkeysLfu => Policy::AllKeysLfu,
        EvictionPolicy::AllkeysRandom => Policy::AllKeysRandom,
        EvictionPolicy::VolatileAdaptive => Policy::VolatileAdaptive,
        EvictionPolicy::AllkeysAdaptive => Policy::AllKeysAdaptive,
        EvictionPolicy::NoEviction => Policy::NoEviction,
    }
}
