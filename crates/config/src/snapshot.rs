//! The typed, immutable view of the configuration that the running server reads.
//!
//! Made from [`Config`] at the start and after every CONFIG SET, then shared behind a pointer that
//! is swapped, so commands need no lock, parsing or lookup. Every field names its directive, and
//! its unit where it has one.

mod backup;
mod cluster;
mod read;
mod replica;
mod tls;
mod web;

pub use self::backup::BackupSettings;
pub use self::cluster::{ClusterAnnounced, ClusterSettings, EndpointType};
pub use self::replica::{DisklessLoad, ReplicaSettings};
pub use self::tls::{TlsClients, TlsSettings, TlsUser};
pub use self::web::{WebPort, WebSettings};
use crate::defrag::DefragSettings;
use crate::special::{EventClasses, OutputLimit, SavePoint};
use crate::store::{Config, mismatch};
use crate::table::{Id, id};
use crate::value::{Share, Value};
use ochre_base::compat::Compat;
use std::path::{Path, PathBuf};

/// Defines an enum of a directive's choices and its conversion from the table's numbers.
macro_rules! choices {
    (
        $(#[$doc:meta])*
        $name:ident { $($(#[$case_doc:meta])* $case:ident = $number:literal,)+ }
        else $other:ident
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $($(#[$case_doc])* $case = $number,)+
        }

        impl $name {
            /// Converts the numeric value used in the directive table.
            fn of(number: i64) -> $name {
                match number {
                    $($number => $name::$case,)+
                    _ => $name::$other,
                }
            }
        }
    };
}

choices! {
    /// The fsync policy of the AOF (`appendfsync`).
    AppendSync {
        /// Never fsync; the kernel decides.
        Never = 0,
        /// Fsync once per second.
        EverySecond = 1,
        /// Fsync before sending replies.
        Always = 2,
    } else EverySecond
}

choices! {
    /// The way the OOM killer score is adjusted (`oom-score-adj`).
    OomMode {
        /// The score is left alone.
        Left = 0,
        /// The values are added to the score that the process began with.
        Relative = 1,
        /// The configured values are used as absolute scores.
        Absolute = 2,
    } else Left
}

/// The score that the process gives itself for the kernel's out-of-memory killer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OomScore {
    /// Whether the values are relative, absolute or unused.
    pub mode: OomMode,
    /// The score adjustment for a primary, from -2000 to 2000.
    pub primary: i64,
    /// The score adjustment for a replica, from -2000 to 2000.
    pub replica: i64,
}

choices! {
    /// The policy for choosing keys to evict (`maxmemory-policy`).
    EvictionPolicy {
        /// Evict the least recently used key that has a TTL.
        VolatileLru = 0,
        /// Evict the least frequently used key that has a TTL.
        VolatileLfu = 1,
        /// Evict a random key that has a TTL.
        VolatileRandom = 2,
        /// Evict the key that expires soonest.
        VolatileTtl = 3,
        /// Evict the least recently used key.
        AllkeysLru = 4,
        /// Evict the least frequently used key.
        AllkeysLfu = 5,
        /// Evict a random key.
        AllkeysRandom = 6,
        /// Never evict; refuse commands that need more memory.
        NoEviction = 7,
        /// Evict the least recently modified key that has a TTL.
        VolatileLrm = 8,
        /// Evict the least recently modified key.
        AllkeysLrm = 9,
    } else NoEviction
}

impl EvictionPolicy {
    /// Whether access is counted by frequency instead of by time.
    pub fn uses_lfu(self) -> bool {
        matches!(self, EvictionPolicy::VolatileLfu | EvictionPolicy::AllkeysLfu)
    }

    /// Whether keys without a time to live may be evicted too.
    pub fn takes_all_keys(self) -> bool {
        use EvictionPolicy::{AllkeysLfu, AllkeysLrm, AllkeysLru, AllkeysRandom};
        matches!(self, AllkeysLfu | AllkeysLrm | AllkeysLru | AllkeysRandom)
    }

    /// Whether only writes count as access.
    pub fn uses_lrm(self) -> bool {
        matches!(self, EvictionPolicy::VolatileLrm | EvictionPolicy::AllkeysLrm)
    }
}

choices! {
    /// The answer to a command of the primary or of the AOF that fails (`propagation-error-behavior`).
    PropagationError {
        /// Report it, and go on.
        Ignore = 0,
        /// End the process.
        Panic = 1,
        /// End the process if it is a read-only replica and the command is its primary's.
        PanicOnReplicas = 2,
    } else Ignore
}

choices! {
    /// The verbosity of the server log (`loglevel`).
    LogLevel {
        /// Log all messages, including debugging output.
        Debug = 0,
        /// Also log details that rarely matter.
        Verbose = 1,
        /// Log events that matter in production.
        Notice = 2,
        /// Log only events that need attention.
        Warning = 3,
        /// Disable logging.
        Nothing = 4,
    } else Notice
}

choices! {
    /// The format of log lines (`log-format`).
    LogFormat {
        /// Redis' traditional line format.
        Legacy = 0,
        /// `key=value` pairs.
        Logfmt = 1,
        /// One JSON object per line.
        Json = 2,
    } else Legacy
}

choices! {
    /// The format of log timestamps (`log-timestamp-format`).
    TimestampFormat {
        /// Redis' traditional timestamp format.
        Legacy = 0,
        /// ISO 8601.
        Iso8601 = 1,
        /// Milliseconds since 1970.
        Milliseconds = 2,
    } else Legacy
}

choices! {
    /// `supervised`: the service manager to notify.
    Supervised {
        /// No service manager.
        No = 0,
        /// Notify Upstart with a stop signal.
        Upstart = 1,
        /// Notify systemd through its socket.
        Systemd = 2,
        /// Detect the service manager from the environment.
        Auto = 3,
    } else No
}

choices! {
    /// The clients that may use a dangerous feature.
    Guard {
        /// No client may use the feature.
        No = 0,
        /// All clients may use the feature.
        Yes = 1,
        /// Only local clients may use the feature.
        Local = 2,
    } else No
}

impl Guard {
    /// Whether the guard admits a client.
    pub fn allows(self, local_client: bool) -> bool {
        self == Guard::Yes || (self == Guard::Local && local_client)
    }
}

/// The SHUTDOWN options set by `shutdown-on-sigint` or `shutdown-on-sigterm`, as bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShutdownFlags(i64);

impl ShutdownFlags {
    /// Whether to save even without save points.
    pub fn save(self) -> bool {
        self.0 & 1 != 0
    }

    /// Whether to skip the save even with save points.
    pub fn no_save(self) -> bool {
        self.0 & 2 != 0
    }

    /// Whether to skip the wait for lagging replicas.
    pub fn now(self) -> bool {
        self.0 & 4 != 0
    }

    /// Whether to exit even if the save fails.
    pub fn force(self) -> bool {
        self.0 & 8 != 0
    }

    /// Whether a cluster primary with slots refuses to exit.
    pub fn safe(self) -> bool {
        self.0 & 16 != 0
    }

    /// Whether a cluster primary asks a replica to take over.
    pub fn failover(self) -> bool {
        self.0 & 32 != 0
    }
}

/// Size thresholds of the compact encodings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncodingLimits {
    /// Maximum fields in a listpack hash (`hash-max-listpack-entries`).
    pub hash_entries: u64,
    /// Maximum field or value length in a listpack hash (`hash-max-listpack-value`), in bytes.
    pub hash_value_bytes: u64,
    /// Maximum size of a list node (`list-max-listpack-size`): entries, or -1 to -5 for 4 to 64 KB.
    pub list_size: i64,
    /// Uncompressed depth at each end of a list (`list-compress-depth`), in nodes.
    pub list_compress_depth: u64,
    /// Maximum members in an intset (`set-max-intset-entries`).
    pub intset_entries: u64,
    /// Maximum members in a listpack set (`set-max-listpack-entries`).
    pub set_entries: u64,
    /// Maximum member length in a listpack set (`set-max-listpack-value`), in bytes.
    pub set_value_bytes: u64,
    /// Maximum members in a listpack sorted set (`zset-max-listpack-entries`).
    pub zset_entries: u64,
    /// Maximum member length in a listpack sorted set (`zset-max-listpack-value`), in bytes.
    pub zset_value_bytes: u64,
    /// Maximum size of a sparse HyperLogLog (`hll-sparse-max-bytes`).
    pub hll_sparse_bytes: u64,
    /// Maximum size of a stream node (`stream-node-max-bytes`); 0 for no limit.
    pub stream_node_bytes: u64,
    /// Maximum entries per stream node (`stream-node-max-entries`); 0 for no limit.
    pub stream_node_entries: u64,
    /// Seconds for which a stream remembers a message (`stream-idmp-duration`).
    pub stream_idmp_duration_s: u32,
    /// Messages that a stream remembers of each producer (`stream-idmp-maxsize`).
    pub stream_idmp_max_count: u32,
}

/// The `lazyfree-*` settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LazyFree {
    /// Whether lazy freeing is requested for evicted keys (`lazyfree-lazy-eviction`).
    pub eviction: bool,
    /// Whether lazy freeing is requested for expired keys (`lazyfree-lazy-expire`).
    pub expire: bool,
    /// Whether lazy freeing is requested for implicit deletions (`lazyfree-lazy-server-del`).
    pub server_del: bool,
    /// Whether lazy freeing is requested for DEL (`lazyfree-lazy-user-del`).
    pub user_del: bool,
    /// Whether flush commands default to ASYNC (`lazyfree-lazy-user-flush`).
    pub user_flush: bool,
}

/// Settings of a command log: slow, large request or large reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandLog {
    /// Value from which a command is logged; `None` for never. Microseconds for the slow log, bytes
    /// for the others.
    pub threshold: Option<u64>,
    /// Maximum number of log entries.
    pub entries_max: u64,
}

/// All directives that the server reads while it runs.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// TCP port to listen on (`port`); 0 for none.
    pub port: u16,
    /// Addresses to listen on (`bind`), as written, `-` prefixes included.
    pub bind: Vec<String>,
    /// Path of the Unix socket to listen on (`unixsocket`).
    pub unixsocket: Option<PathBuf>,
    /// Permissions of the Unix socket (`unixsocketperm`); 0 keeps the default.
    pub unixsocket_mode: u32,
    /// Name of the Unix socket's group (`unixsocketgroup`); empty keeps the default.
    pub unixsocket_group: String,
    /// Idle time before a client is disconnected (`timeout`), in seconds; 0 for never.
    pub timeout_s: u64,
    /// Idle time before TCP keepalive probes are sent (`tcp-keepalive`), in seconds; 0 for never.
    pub tcp_keepalive_s: u64,
    /// Length of the kernel's accept queue (`tcp-backlog`).
    pub tcp_backlog: u32,
    /// Maximum number of connected clients (`maxclients`).
    pub maxclients: u32,
    /// Maximum connections accepted per iteration (`max-new-connections-per-cycle`).
    pub accepts_per_turn: usize,
    /// The TLS settings (`tls-*`).
    pub tls: TlsSettings,
    /// The cluster settings (`cluster-*`).
    pub cluster: ClusterSettings,
    /// Password of the user `default` (`requirepass`); empty for none.
    pub requirepass: Vec<u8>,
    /// Path of the ACL file (`aclfile`).
    pub aclfile: Option<PathBuf>,
    /// `acl-pubsub-default`: new users may use all channels.
    pub acl_all_channels: bool,
    /// Maximum entries in the ACL log (`acllog-max-len`).
    pub acl_log_max: usize,
    /// Whether a server without a password refuses remote clients (`protected-mode`).
    pub protected_mode: bool,
    /// Number of databases (`databases`).
    pub databases: u32,
    /// Number of event loops (`io-threads`).
    pub io_threads: usize,
    /// Whether to always log the startup banner (`always-show-logo`).
    pub always_show_logo: bool,
    /// Maximum length of a bulk string in a request (`proto-max-bulk-len`), in bytes.
    pub proto_max_bulk_len: u64,
    /// Maximum unprocessed input per client (`client-query-buffer-limit`), in bytes.
    pub query_buffer_limit: u64,
    /// `client-output-buffer-limit` of normal clients, replicas and subscribers, by the `CLASS_`
    /// constants.
    pub output_limits: [OutputLimit; 3],
    /// The server's memory limit (`maxmemory`), in bytes; 0 for no limit.
    pub maxmemory: u64,
    /// Memory limit for all clients together (`maxmemory-clients`).
    pub maxmemory_clients: Share,
    /// The policy for choosing keys to evict (`maxmemory-policy`).
    pub maxmemory_policy: EvictionPolicy,
    /// The server version whose behavior is emulated (`compat`).
    pub compat: Compat,
    /// Keys sampled per eviction (`maxmemory-samples`).
    pub maxmemory_samples: u32,
    /// Effort spent on eviction before a command proceeds (`maxmemory-eviction-tenacity`), 0
    /// to 100.
    pub eviction_tenacity: u32,
    /// Damping factor of the logarithmic LFU counter (`lfu-log-factor`).
    pub lfu_log_factor: u32,
    /// Decay period of the LFU counter (`lfu-decay-time`), in minutes.
    pub lfu_decay_minutes: u32,
    /// Effort spent on active expiry (`active-expire-effort`), 1 to 10.
    pub active_expire_effort: u32,
    /// Maintenance ticks per second (`hz`), 1 to 500.
    pub hz: u32,
    /// The lazy freeing settings (`lazyfree-*`).
    pub lazyfree: LazyFree,
    /// Size thresholds of the compact encodings (`*-max-listpack-*` and similar).
    pub encodings: EncodingLimits,
    /// The settings of search and time series.
    pub modules: ochre_base::module_settings::ModuleSettings,
    /// Settings of the slow log (`slowlog-*`).
    pub slowlog: CommandLog,
    /// Settings of the large-request log (`commandlog-*request*`).
    pub large_requests: CommandLog,
    /// Settings of the large-reply log (`commandlog-*reply*`).
    pub large_replies: CommandLog,
    /// Latency at which an event is recorded (`latency-monitor-threshold`), in milliseconds; 0 for
    /// never.
    pub latency_monitor_threshold_ms: u64,
    /// Whether per-command latency tracking is enabled (`latency-tracking`).
    pub latency_tracking: bool,
    /// Latency percentiles shown in INFO (`latency-tracking-info-percentiles`).
    pub latency_percentiles: Vec<f64>,
    /// Script run time after which clients get `BUSY` (`busy-reply-threshold`), in milliseconds; 0
    /// for never.
    pub busy_reply_threshold_ms: u64,
    /// The budget of one command (`command-memory-limit`), in bytes; 0 for the default.
    pub command_memory_limit: u64,
    /// Memory limit of a Lua interpreter (`script-memory-limit`), in bytes; 0 for the default.
    pub script_memory_limit: u64,
    /// Maximum execution steps per script (`script-instruction-limit`); 0 for no limit.
    pub script_instruction_limit: u64,
    /// The verbosity of the server log (`loglevel`).
    pub log_level: LogLevel,
    /// Path of the log file (`logfile`); `None` for the standard output.
    pub logfile: Option<PathBuf>,
    /// The format of log lines (`log-format`).
    pub log_format: LogFormat,
    /// The format of log timestamps (`log-timestamp-format`).
    pub log_timestamp_format: TimestampFormat,
    /// Whether the log leaves out the names of keys (`hide-user-data-from-log`).
    pub log_hides_keys: bool,
    /// Whether log lines are sent to syslog (`syslog-enabled`).
    pub syslog_enabled: bool,
    /// The program name in syslog messages (`syslog-ident`).
    pub syslog_ident: String,
    /// The syslog facility (`syslog-facility`), as the number that syslog takes.
    pub syslog_facility: i32,
    /// Whether the server runs as a daemon (`daemonize`).
    pub daemonize: bool,
    /// The service manager to notify (`supervised`).
    pub supervised: Supervised,
    /// Whether a panic logs a full crash report (`crash-log-enabled`).
    pub crash_log: bool,
    /// Whether jemalloc's background threads run (`jemalloc-bg-thread`).
    pub allocator_thread: bool,
    /// Whether transparent huge pages may be used (`huge-pages`).
    pub huge_pages: bool,
    /// The settings of active defragmentation (`activedefrag`, `active-defrag-*`).
    pub defrag: DefragSettings,
    /// Whether import mode, which suspends expiry, is enabled (`import-mode`).
    pub import_mode: bool,
    /// The OOM killer score adjustment (`oom-score-adj`, `oom-score-adj-values`).
    pub oom_score: OomScore,
    /// Local address for outbound connections (`bind-source-addr`).
    pub bind_source: Option<String>,
    /// Path of the PID file (`pidfile`).
    pub pidfile: Option<PathBuf>,
    /// The directory for data files (`dir`).
    pub dir: PathBuf,
    /// Name of the RDB file (`dbfilename`), in `dir`.
    pub dbfilename: PathBuf,
    /// The clients that may use MODULE (`enable-module-command`).
    pub module_command: Guard,
    /// The clients that may use DEBUG (`enable-debug-command`).
    pub debug_command: Guard,
    /// Maximum wait for lagging replicas at shutdown (`shutdown-timeout`), in seconds.
    pub shutdown_timeout_s: u64,
    /// Shutdown options for SIGINT (`shutdown-on-sigint`).
    pub shutdown_on_sigint: ShutdownFlags,
    /// Shutdown options for SIGTERM (`shutdown-on-sigterm`).
    pub shutdown_on_sigterm: ShutdownFlags,
    /// The conditions that trigger an automatic snapshot (`save`).
    pub save_points: Vec<SavePoint>,
    /// Whether strings in RDB files are compressed (`rdbcompression`).
    pub rdb_compression: bool,
    /// Whether RDB files use a checksum (`rdbchecksum`).
    pub rdb_checksum: bool,
    /// Whether replicas keep their data from a primary that has lost it (`restart-protection`).
    pub restart_protection: bool,
    /// Whether to delete RDB files that serve only replication (`rdb-del-sync-files`).
    pub rdb_del_sync_files: bool,
    /// Whether to try loading unknown RDB versions (`rdb-version-check relaxed`).
    pub rdb_relaxed: bool,
    /// Whether keys of unknown module types are left out of a load (`unknown-module-data skip`).
    pub skips_unknown_modules: bool,
    /// The answer to a failed command of the primary or the AOF (`propagation-error-behavior`).
    pub propagation_error: PropagationError,
    /// Arguments kept of a logged command (`slowlog-entry-max-argc`).
    pub slowlog_args_max: usize,
    /// Bytes kept of each argument (`slowlog-entry-max-string-len`).
    pub slowlog_arg_bytes_max: usize,
    /// Whether RDB files are fsynced incrementally (`rdb-save-incremental-fsync`).
    pub rdb_incremental_fsync: bool,
    /// Whether writes are refused after a failed save (`stop-writes-on-bgsave-error`).
    pub stop_writes_on_save_error: bool,
    /// The format of saved files (`save-format`); `None` to derive it from `compat`.
    pub save_format: Option<Compat>,
    /// The server's availability zone (`availability-zone`); empty for none.
    pub availability_zone: String,
    /// The backup and restore settings (`backup-*`, `restore-url`).
    pub backup: BackupSettings,
    /// The settings of the metrics and the console (`metrics-*`, `console-*`).
    pub web: WebSettings,
    /// The settings of the replica role (`replica-*`, `masterauth`, `masteruser`).
    pub replica: ReplicaSettings,
    /// Timeout of replication links (`repl-timeout`), in milliseconds.
    pub repl_timeout_ms: i64,
    /// `repl-backlog-ttl` in milliseconds; 0 keeps the backlog forever.
    pub backlog_ttl_ms: i64,
    /// The inverse of `repl-disable-tcp-nodelay`.
    pub repl_no_delay: bool,
    /// Whether snapshots are streamed to replicas without a file (`repl-diskless-sync`).
    pub diskless_sync: bool,
    /// Wait for more replicas before a diskless sync (`repl-diskless-sync-delay`), in milliseconds.
    pub diskless_sync_delay_ms: i64,
    /// Replica count that ends the sync delay early (`repl-diskless-sync-max-replicas`); 0 to
    /// disable.
    pub diskless_sync_max_replicas: usize,
    /// Healthy replicas required for writes (`min-replicas-to-write`); 0 to disable.
    pub min_replicas: u64,
    /// Interval between PINGs to replicas (`repl-ping-replica-period`), in milliseconds.
    pub replica_ping_ms: i64,
    /// Maximum lag of a replica that counts as healthy (`min-replicas-max-lag`), in milliseconds.
    pub min_replicas_lag_ms: i64,
    /// Size of the replication backlog, in bytes (`repl-backlog-size`).
    pub backlog_bytes: u64,
    /// Whether the AOF is enabled (`appendonly`).
    pub append_only: bool,
    /// The fsync policy of the AOF (`appendfsync`).
    pub append_sync: AppendSync,
    /// Name of the AOF directory (`appenddirname`), in `dir`.
    pub append_folder: PathBuf,
    /// Common prefix of the AOF file names (`appendfilename`).
    pub append_name: String,
    /// Whether superseded AOF files are kept (`aof-disable-auto-gc`).
    pub aof_keeps_history: bool,
    /// Whether the AOF records timestamp annotations (`aof-timestamp-enabled`).
    pub aof_timestamps: bool,
    /// Whether the base file of the AOF is a snapshot, and not commands (`aof-use-rdb-preamble`).
    pub aof_has_snapshot: bool,
    /// Test delay per loaded key (`key-load-delay`), in microseconds; -N means one microsecond per
    /// N keys.
    pub key_load_delay: i64,
    /// Test delay per saved key (`rdb-key-save-delay`), in microseconds; -N means one microsecond
    /// per N keys.
    pub key_save_delay: i64,
    /// Whether an AOF with a truncated tail may be loaded (`aof-load-truncated`).
    pub aof_load_truncated: bool,
    /// AOF growth that triggers a rewrite (`auto-aof-rewrite-percentage`); 0 to disable.
    pub aof_rewrite_percentage: u64,
    /// Minimum AOF size for an automatic rewrite (`auto-aof-rewrite-min-size`), in bytes.
    pub aof_rewrite_min_bytes: u64,
    /// Maximum keys tracked for client-side caching (`tracking-table-max-keys`); 0 for no limit.
    pub tracking_table_max_keys: u64,
    /// The enabled classes of keyspace notifications (`notify-keyspace-events`).
    pub notify_events: EventClasses,
}

/// Minimum effective `maxmemory-clients`, as in Redis, so that the server stays reachable.
const CLIENT_MEMORY_MIN: u64 = 128 << 10;

impl Settings {
    /// Memory limit for all clients together (`maxmemory-clients`), in bytes; `None` for no limit.
    /// A percentage without `maxmemory` means no limit.
    pub fn client_memory_max(&self) -> Option<u64> {
        let bytes = match self.maxmemory_clients {
            Share::Bytes(bytes) => bytes,
            Share::Percent(percent) => {
                (u128::from(self.maxmemory) * u128::from(percent) / 100) as u64
            }
        };
        (bytes > 0).then_some(bytes.max(CLIENT_MEMORY_MIN))
    }

    /// Formats a path for display, relative to `dir`.
    pub fn shown<'a>(&self, path: &'a Path) -> std::path::Display<'a> {
        path.strip_prefix(&self.dir).unwrap_or(path).display()
    }
}

/// Typed accessors for configuration values. A type mismatch is a bug, which any test that builds
/// the settings detects.
struct View<'a>(&'a Config);

impl View<'_> {
    /// Reads a non-negative integer directive.
    fn number(&self, id: Id) -> u64 {
        self.0.int(id).unsigned_abs()
    }

    fn words(&self, id: Id) -> Vec<String> {
        match self.0.value(id) {
            Value::List(items) => items.iter().map(|item| text_of(item)).collect(),
            other => mismatch(id, other),
        }
    }

    fn oom_score(&self) -> OomScore {
        let (mode, values) = const { (id("oom-score-adj"), id("oom-score-adj-values")) };
        let Value::OomScores([primary, replica, _]) = *self.0.value(values) else {
            mismatch(values, self.0.value(values))
        };
        OomScore { mode: OomMode::of(self.0.int(mode)), primary, replica }
    }

    fn path(&self, id: Id) -> Option<PathBuf> {
        let text = self.0.text(id);
        (!text.is_empty()).then(|| PathBuf::from(text_of(text)))
    }

    fn share(&self, id: Id) -> Share {
        match self.0.value(id) {
            Value::Share(share) => *share,
            other => mismatch(id, other),
        }
    }

    fn output_limits(&self, id: Id) -> [OutputLimit; 3] {
        match self.0.value(id) {
            Value::OutputLimits(limits) => *limits,
            other => mismatch(id, other),
        }
    }

    fn percentiles(&self, id: Id) -> Vec<f64> {
        match self.0.value(id) {
            Value::Percentiles(values) => values.clone(),
            other => mismatch(id, other),
        }
    }

    fn events(&self, id: Id) -> EventClasses {
        match self.0.value(id) {
            Value::Events(classes) => *classes,
            other => mismatch(id, other),
        }
    }

    fn command_log(&self, threshold: Id, length: Id) -> CommandLog {
        let threshold = u64::try_from(self.0.int(threshold)).ok();
        CommandLog { threshold, entries_max: self.number(length) }
    }

    fn lazyfree(&self) -> LazyFree {
        LazyFree {
            eviction: self.0.boolean(const { id("lazyfree-lazy-eviction") }),
            expire: self.0.boolean(const { id("lazyfree-lazy-expire") }),
            server_del: self.0.boolean(const { id("lazyfree-lazy-server-del") }),
            user_del: self.0.boolean(const { id("lazyfree-lazy-user-del") }),
            user_flush: self.0.boolean(const { id("lazyfree-lazy-user-flush") }),
        }
    }

    fn encodings(&self) -> EncodingLimits {
        EncodingLimits {
            hash_entries: self.number(const { id("hash-max-listpack-entries") }),
            hash_value_bytes: self.0.bytes(const { id("hash-max-listpack-value") }),
            list_size: self.0.int(const { id("list-max-listpack-size") }),
            list_compress_depth: self.number(const { id("list-compress-depth") }),
            intset_entries: self.number(const { id("set-max-intset-entries") }),
            set_entries: self.number(const { id("set-max-listpack-entries") }),
            set_value_bytes: self.number(const { id("set-max-listpack-value") }),
            zset_entries: self.number(const { id("zset-max-listpack-entries") }),
            zset_value_bytes: self.0.bytes(const { id("zset-max-listpack-value") }),
            hll_sparse_bytes: self.0.bytes(const { id("hll-sparse-max-bytes") }),
            stream_node_bytes: self.0.bytes(const { id("stream-node-max-bytes") }),
            stream_node_entries: self.number(const { id("stream-node-max-entries") }),
            stream_idmp_duration_s: self.number(const { id("stream-idmp-duration") }) as u32,
            stream_idmp_max_count: self.number(const { id("stream-idmp-maxsize") }) as u32,
        }
    }
}

/// Converts bytes to a string, replacing invalid UTF-8.
fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests;
