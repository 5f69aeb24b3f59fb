//! The typed, immutable view of the configuration that the running server reads.
//!
//! Made from [`Config`] at the start and after every CONFIG SET, then shared behind a pointer that
//! is swapped, so commands need no lock, parsing or lookup. Every field names its directive, and
//! its unit where it has one.

mod backup;
mod cluster;
mod declare;
mod replica;
mod tls;
mod web;

pub use self::backup::BackupSettings;
pub use self::cluster::{ClusterAnnounced, ClusterSettings, EndpointType};
use self::declare::{FromValue, choices, get, settings};
pub use self::replica::{DisklessLoad, ReplicaSettings};
pub use self::tls::{TlsSettings, TlsUser};
pub use self::web::{WebPort, WebSettings};
use crate::defrag::DefragSettings;
use crate::special::{EventClasses, OutputLimit, SavePoint};
use crate::store::Config;
use crate::value::{Share, Value};
use ochre_base::compat::Compat;
use std::path::{Path, PathBuf};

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
        /// Evict the key with a TTL that promises the fewest hits for its size.
        VolatileAdaptive = 10,
        /// Evict the key that promises the fewest hits for its size.
        AllkeysAdaptive = 11,
    } else NoEviction
}

impl EvictionPolicy {
    /// Whether only writes count as access.
    pub fn uses_lrm(self) -> bool {
        matches!(self, EvictionPolicy::VolatileLrm | EvictionPolicy::AllkeysLrm)
    }
}

choices! {
    /// The reaction when a command from the primary or the AOF fails
    /// (`propagation-error-behavior`).
    PropagationError {
        /// Report the error and continue.
        Ignore = 0,
        /// End the process.
        Panic = 1,
        /// Exit if this server is a read-only replica and the command came from its primary.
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

settings! {
    /// Size thresholds of the compact encodings.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct EncodingLimits from config {
        /// Maximum fields in a listpack hash.
        pub hash_entries: u64 = "hash-max-listpack-entries",
        /// Maximum field or value length in a listpack hash, in bytes.
        pub hash_value_bytes: u64 = "hash-max-listpack-value",
        /// Maximum size of a list node: entries, or -1 to -5 for 4 to 64 KB.
        pub list_size: i64 = "list-max-listpack-size",
        /// Uncompressed depth at each end of a list, in nodes.
        pub list_compress_depth: u64 = "list-compress-depth",
        /// Maximum members in an intset.
        pub intset_entries: u64 = "set-max-intset-entries",
        /// Maximum members in a listpack set.
        pub set_entries: u64 = "set-max-listpack-entries",
        /// Maximum member length in a listpack set, in bytes.
        pub set_value_bytes: u64 = "set-max-listpack-value",
        /// Maximum members in a listpack sorted set.
        pub zset_entries: u64 = "zset-max-listpack-entries",
        /// Maximum member length in a listpack sorted set, in bytes.
        pub zset_value_bytes: u64 = "zset-max-listpack-value",
        /// Maximum size of a sparse HyperLogLog.
        pub hll_sparse_bytes: u64 = "hll-sparse-max-bytes",
        /// Maximum size of a stream node; 0 for no limit.
        pub stream_node_bytes: u64 = "stream-node-max-bytes",
        /// Maximum entries per stream node; 0 for no limit.
        pub stream_node_entries: u64 = "stream-node-max-entries",
        /// Seconds for which a stream remembers a message, to detect duplicates.
        pub stream_idmp_duration_s: u32 = "stream-idmp-duration",
        /// Maximum messages per producer that a stream remembers, to detect duplicates.
        pub stream_idmp_max_count: u32 = "stream-idmp-maxsize",
    }
}

settings! {
    /// The `lazyfree-*` settings.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct LazyFree from config {
        /// Whether lazy freeing is requested for evicted keys.
        pub eviction: bool = "lazyfree-lazy-eviction",
        /// Whether lazy freeing is requested for expired keys.
        pub expire: bool = "lazyfree-lazy-expire",
        /// Whether lazy freeing is requested for implicit deletions.
        pub server_del: bool = "lazyfree-lazy-server-del",
        /// Whether lazy freeing is requested for DEL.
        pub user_del: bool = "lazyfree-lazy-user-del",
        /// Whether flush commands default to ASYNC.
        pub user_flush: bool = "lazyfree-lazy-user-flush",
    }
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

settings! {
    /// All directives that the server reads while it runs.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Settings from config {
        /// TCP port to listen on; 0 for none.
        pub port: u16 = "port",
        /// TCP port on which clients reach the primary; 0 for none.
        pub primary_port: u16 = "primary-port",
        /// Addresses to listen on, as written, `-` prefixes included.
        pub bind: Vec<String> = "bind",
        /// Path of the Unix socket to listen on.
        pub unixsocket: Option<PathBuf> = "unixsocket",
        /// Permissions of the Unix socket; 0 keeps the default.
        pub unixsocket_mode: u32 = "unixsocketperm",
        /// Name of the Unix socket's group; empty keeps the default.
        pub unixsocket_group: String = "unixsocketgroup",
        /// Idle time before a client is disconnected, in seconds; 0 for never.
        pub timeout_s: u64 = "timeout",
        /// Idle time before TCP keepalive probes are sent, in seconds; 0 for never.
        pub tcp_keepalive_s: u64 = "tcp-keepalive",
        /// Length of the kernel's accept queue.
        pub tcp_backlog: u32 = "tcp-backlog",
        /// Maximum number of connected clients.
        pub maxclients: u32 = "maxclients",
        /// Maximum connections accepted per iteration.
        pub accepts_per_turn: usize = "max-new-connections-per-cycle",
        /// The TLS settings (`tls-*`).
        pub tls: TlsSettings = { TlsSettings::of(config) },
        /// The cluster settings (`cluster-*`).
        pub cluster: ClusterSettings = { ClusterSettings::of(config) },
        /// Password of the user `default`, or the first one of `requirepass-file`; empty for none.
        pub requirepass: Vec<u8> = { config.password(const { crate::table::id("requirepass") }).to_vec() },
        /// Path of the ACL file.
        pub aclfile: Option<PathBuf> = "aclfile",
        /// `acl-pubsub-default`: new users may use all channels.
        pub acl_all_channels: bool = { get!(config, "acl-pubsub-default", i64) == 1 },
        /// Maximum entries in the ACL log.
        pub acl_log_max: usize = "acllog-max-len",
        /// Whether a server without a password refuses remote clients.
        pub protected_mode: bool = "protected-mode",
        /// Number of databases.
        pub databases: u32 = "databases",
        /// Maximum number of event loops.
        pub io_threads: usize = "io-threads",
        /// Whether all event loops are active, whatever the load is.
        pub io_threads_always_active: bool = "io-threads-always-active",
        /// Whether connections migrate at random, for tests.
        pub io_threads_shuffle: bool = "io-threads-shuffle",
        /// Whether to always log the startup banner.
        pub always_show_logo: bool = "always-show-logo",
        /// Maximum length of a bulk string in a request, in bytes.
        pub proto_max_bulk_len: u64 = "proto-max-bulk-len",
        /// Maximum unprocessed input per client, in bytes.
        pub query_buffer_limit: u64 = "client-query-buffer-limit",
        /// `client-output-buffer-limit` of normal clients, replicas and subscribers, by the `CLASS_`
        /// constants.
        pub output_limits: [OutputLimit; 3] = "client-output-buffer-limit",
        /// The server's memory limit, in bytes; 0 for no limit.
        pub maxmemory: u64 = { config.maxmemory() },
        /// The size of the file of cold values, in bytes; 0 for none.
        pub maxdisk: u64 = "maxdisk",
        /// The directory of that file.
        pub cold_dir: PathBuf = { in_dir(config, get!(config, "cold-dir")) },
        /// The container's memory limit in bytes, if there is one.
        pub container_limit: Option<u64> = { config.container_limit() },
        /// Memory limit for all clients together.
        pub maxmemory_clients: Share = "maxmemory-clients",
        /// The policy for choosing keys to evict.
        pub maxmemory_policy: EvictionPolicy = "maxmemory-policy",
        /// The server version whose behavior is emulated.
        pub compat: Compat = "compat",
        /// Whether strings are compressed in memory.
        pub value_compression: bool = "value-compression",
        /// Keys sampled per eviction.
        pub maxmemory_samples: u32 = "maxmemory-samples",
        /// Effort spent on eviction before a command proceeds, 0
        /// to 100.
        pub eviction_tenacity: u32 = "maxmemory-eviction-tenacity",
        /// Damping factor of the logarithmic LFU counter.
        pub lfu_log_factor: u32 = "lfu-log-factor",
        /// Decay period of the LFU counter, in minutes.
        pub lfu_decay_minutes: u32 = "lfu-decay-time",
        /// Effort spent on active expiry, 1 to 10.
        pub active_expire_effort: u32 = "active-expire-effort",
        /// Maintenance ticks per second, 1 to 500.
        pub hz: u32 = "hz",
        /// The lazy freeing settings (`lazyfree-*`).
        pub lazyfree: LazyFree = { LazyFree::of(config) },
        /// Size thresholds of the compact encodings (`*-max-listpack-*` and similar).
        pub encodings: EncodingLimits = { EncodingLimits::of(config) },
        /// The settings of search and time series.
        pub modules: ochre_base::module_settings::ModuleSettings = {
            crate::table::modules::settings(config)
        },
        /// Settings of the slow log (`slowlog-*`).
        pub slowlog: CommandLog = {
            CommandLog::new(
                get!(config, "slowlog-log-slower-than"),
                get!(config, "slowlog-max-len"),
            )
        },
        /// Settings of the large-request log (`commandlog-*request*`).
        pub large_requests: CommandLog = {
            CommandLog::new(
                get!(config, "commandlog-request-larger-than"),
                get!(config, "commandlog-large-request-max-len"),
            )
        },
        /// Settings of the large-reply log (`commandlog-*reply*`).
        pub large_replies: CommandLog = {
            CommandLog::new(
                get!(config, "commandlog-reply-larger-than"),
                get!(config, "commandlog-large-reply-max-len"),
            )
        },
        /// Latency at which an event is recorded (`latency-monitor-threshold`), in milliseconds; 0 for
        /// never.
        pub latency_monitor_threshold_ms: u64 = {
            // The value must fit in nanoseconds.
            get!(config, "latency-monitor-threshold", u64).min(u64::MAX / 1_000_000)
        },
        /// Whether per-command latency tracking is enabled.
        pub latency_tracking: bool = "latency-tracking",
        /// Latency percentiles shown in INFO.
        pub latency_percentiles: Vec<f64> = "latency-tracking-info-percentiles",
        /// Script run time after which clients get `BUSY`, in milliseconds; 0
        /// for never.
        pub busy_reply_threshold_ms: u64 = "busy-reply-threshold",
        /// The memory limit of one command, in bytes; 0 for the default.
        pub command_memory_limit: u64 = "command-memory-limit",
        /// Memory limit of a Lua interpreter, in bytes; 0 for the default.
        pub script_memory_limit: u64 = "script-memory-limit",
        /// Maximum execution steps per script; 0 for no limit.
        pub script_instruction_limit: u64 = "script-instruction-limit",
        /// The verbosity of the server log.
        pub log_level: LogLevel = "loglevel",
        /// Path of the log file; `None` for the standard output.
        pub logfile: Option<PathBuf> = "logfile",
        /// The format of log lines.
        pub log_format: LogFormat = "log-format",
        /// The format of log timestamps.
        pub log_timestamp_format: TimestampFormat = "log-timestamp-format",
        /// Whether the log leaves out the names of keys.
        pub log_hides_keys: bool = "hide-user-data-from-log",
        /// Whether log lines are sent to syslog.
        pub syslog_enabled: bool = "syslog-enabled",
        /// The program name in syslog messages.
        pub syslog_ident: String = "syslog-ident",
        /// The syslog facility, as the number that syslog takes.
        pub syslog_facility: i32 = "syslog-facility",
        /// Whether the server runs as a daemon.
        pub daemonize: bool = "daemonize",
        /// The service manager to notify.
        pub supervised: Supervised = "supervised",
        /// Whether a panic logs a full crash report.
        pub crash_log: bool = "crash-log-enabled",
        /// Whether jemalloc's background threads run.
        pub allocator_thread: bool = "jemalloc-bg-thread",
        /// Whether transparent huge pages may be used.
        pub huge_pages: bool = "huge-pages",
        /// The settings of active defragmentation (`activedefrag`, `active-defrag-*`).
        pub defrag: DefragSettings = { DefragSettings::of(config) },
        /// Whether import mode, which suspends expiry, is enabled.
        pub import_mode: bool = "import-mode",
        /// The OOM killer score adjustment (`oom-score-adj`, `oom-score-adj-values`).
        pub oom_score: OomScore = { OomScore::of(config) },
        /// Local address for outbound connections.
        pub bind_source: Option<String> = "bind-source-addr",
        /// Path of the PID file.
        pub pidfile: Option<PathBuf> = "pidfile",
        /// The directory for data files.
        pub dir: PathBuf = "dir",
        /// Name of the RDB file (`dbfilename`), in `dir`.
        pub dbfilename: PathBuf = { in_dir(config, get!(config, "dbfilename")) },
        /// The clients that may use MODULE.
        pub module_command: Guard = "enable-module-command",
        /// The clients that may use DEBUG.
        pub debug_command: Guard = "enable-debug-command",
        /// Maximum wait for lagging replicas at shutdown, in seconds.
        pub shutdown_timeout_s: u64 = "shutdown-timeout",
        /// Maximum wait after SIGTERM for a quorum without this node, in seconds.
        pub shutdown_quorum_timeout_s: i64 = "shutdown-quorum-timeout",
        /// Shutdown options for SIGINT.
        pub shutdown_on_sigint: ShutdownFlags = "shutdown-on-sigint",
        /// Shutdown options for SIGTERM.
        pub shutdown_on_sigterm: ShutdownFlags = "shutdown-on-sigterm",
        /// The conditions that trigger an automatic snapshot.
        pub save_points: Vec<SavePoint> = "save",
        /// Whether strings in RDB files are compressed.
        pub rdb_compression: bool = { get!(config, "rdbcompression", i64) != 0 },
        /// Whether RDB files use a checksum.
        pub rdb_checksum: bool = "rdbchecksum",
        /// Whether replicas keep their data when their primary restarts without it.
        pub restart_protection: bool = "restart-protection",
        /// Whether to delete RDB files that serve only replication.
        pub rdb_del_sync_files: bool = "rdb-del-sync-files",
        /// Whether to try loading unknown RDB versions (`rdb-version-check relaxed`).
        pub rdb_relaxed: bool = { get!(config, "rdb-version-check", i64) == 1 },
        /// Whether keys of unknown module types are left out of a load (`unknown-module-data skip`).
        pub skips_unknown_modules: bool = { get!(config, "unknown-module-data", i64) == 1 },
        /// The reaction when a command from the primary or the AOF fails.
        pub propagation_error: PropagationError = "propagation-error-behavior",
        /// Maximum number of arguments in a slow log entry.
        pub slowlog_args_max: usize = "slowlog-entry-max-argc",
        /// Maximum bytes of each argument in a slow log entry.
        pub slowlog_arg_bytes_max: usize = "slowlog-entry-max-string-len",
        /// Whether RDB files are fsynced incrementally.
        pub rdb_incremental_fsync: bool = "rdb-save-incremental-fsync",
        /// Whether writes are refused after a failed save.
        pub stop_writes_on_save_error: bool = "stop-writes-on-bgsave-error",
        /// The format of saved files (`save-format`); `None` to derive it from `compat`.
        pub save_format: Option<Compat> = { backup::save_format(config) },
        /// The server's availability zone; empty for none.
        pub availability_zone: String = "availability-zone",
        /// The backup and restore settings (`backup-*`, `restore-url`).
        pub backup: BackupSettings = { BackupSettings::of(config) },
        /// The settings of the metrics and the console (`metrics-*`, `console-*`).
        pub web: WebSettings = { WebSettings::of(config) },
        /// The settings of the replica role (`replica-*`, `masterauth`, `masteruser`).
        pub replica: ReplicaSettings = { ReplicaSettings::of(config) },
        /// Timeout of replication links (`repl-timeout`), in milliseconds.
        pub repl_timeout_ms: i64 = { get!(config, "repl-timeout", i64) * 1000 },
        /// `repl-backlog-ttl` in milliseconds; 0 keeps the backlog forever.
        pub backlog_ttl_ms: i64 = { get!(config, "repl-backlog-ttl", i64).saturating_mul(1000) },
        /// The unsent log of a replica above which writers wait, in bytes; 0 for no limit.
        pub backpressure_bytes: u64 = "repl-backpressure-size",
        /// The inverse of `repl-disable-tcp-nodelay`.
        pub repl_no_delay: bool = { !get!(config, "repl-disable-tcp-nodelay", bool) },
        /// Whether snapshots are streamed to replicas without a file.
        pub diskless_sync: bool = "repl-diskless-sync",
        /// Wait for more replicas before a diskless sync (`repl-diskless-sync-delay`), in milliseconds.
        pub diskless_sync_delay_ms: i64 = { get!(config, "repl-diskless-sync-delay", i64) * 1000 },
        /// Replica count that ends the sync delay early; 0 to
        /// disable.
        pub diskless_sync_max_replicas: usize = "repl-diskless-sync-max-replicas",
        /// Replicas that must have the data before a reply; 0 for asynchronous replication.
        pub sync_replicas: usize = "min-sync-replicas",
        /// The nodes of a group that elects by itself, each as `HOST:PORT`; empty for none.
        pub group_peers: Vec<String> = "group-peers",
        /// Whether `group-restart` is `automatic`.
        pub group_restarts: bool = { get!(config, "group-restart", i64) == 1 },
        /// The name under which `sentinel-port` reports the group.
        pub group_name: String = "group-name",
        /// The TCP port for clients of Sentinel; 0 for none.
        pub sentinel_port: u16 = "sentinel-port",
        /// The password of that port; empty for none.
        pub sentinel_port_password: Vec<u8> = "sentinel-port-password",
        /// The time that a client waits for a majority of the group, in milliseconds.
        pub sync_timeout_ms: i64 = "sync-timeout",
        /// Healthy replicas required for writes; 0 to disable.
        pub min_replicas: u64 = "min-replicas-to-write",
        /// Interval between PINGs to replicas (`repl-ping-replica-period`), in milliseconds.
        pub replica_ping_ms: i64 = { get!(config, "repl-ping-replica-period", i64) * 1000 },
        /// Maximum lag of a replica that counts as healthy (`min-replicas-max-lag`), in milliseconds.
        pub min_replicas_lag_ms: i64 = { get!(config, "min-replicas-max-lag", i64) * 1000 },
        /// Size of the replication backlog, in bytes.
        pub backlog_bytes: u64 = "repl-backlog-size",
        /// Whether the AOF is enabled.
        pub append_only: bool = "appendonly",
        /// The fsync policy of the AOF.
        pub append_sync: AppendSync = "appendfsync",
        /// Name of the AOF directory (`appenddirname`), in `dir`.
        pub append_dir: PathBuf = { in_dir(config, get!(config, "appenddirname")) },
        /// Common prefix of the AOF file names.
        pub append_name: String = "appendfilename",
        /// Whether superseded AOF files are kept.
        pub aof_keeps_history: bool = "aof-disable-auto-gc",
        /// Whether the AOF records timestamp annotations.
        pub aof_timestamps: bool = "aof-timestamp-enabled",
        /// Whether the base file of the AOF is a snapshot, and not commands.
        /// In a group it always is, because only a snapshot records its position.
        pub aof_has_snapshot: bool = {
            get!(config, "aof-use-rdb-preamble", bool) || get!(config, "min-sync-replicas", i64) > 0
        },
        /// Test delay per loaded key, in microseconds; -N means one microsecond per
        /// N keys.
        pub key_load_delay: i64 = "key-load-delay",
        /// Test delay per saved key, in microseconds; -N means one microsecond
        /// per N keys.
        pub key_save_delay: i64 = "rdb-key-save-delay",
        /// Whether an AOF with a truncated tail may be loaded.
        pub aof_load_truncated: bool = "aof-load-truncated",
        /// AOF growth that triggers a rewrite; 0 to disable.
        pub aof_rewrite_percentage: u64 = "auto-aof-rewrite-percentage",
        /// Minimum AOF size for an automatic rewrite, in bytes.
        pub aof_rewrite_min_bytes: u64 = "auto-aof-rewrite-min-size",
        /// Maximum keys tracked for client-side caching; 0 for no limit.
        pub tracking_table_max_keys: u64 = "tracking-table-max-keys",
        /// The enabled classes of keyspace notifications.
        pub notify_events: EventClasses = "notify-keyspace-events",
    }
}

/// Minimum effective `maxmemory-clients`, as in Redis, so that the server stays reachable.
const CLIENT_MEMORY_MIN: u64 = 128 << 10;

impl Settings {
    /// Whether this node has a port on which clients reach the primary, with or without TLS.
    pub fn has_primary_port(&self) -> bool {
        self.primary_port != 0 || self.tls.primary_port != 0
    }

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

impl FromValue for ShutdownFlags {
    fn from_value(value: &Value) -> Option<Self> {
        i64::from_value(value).map(Self)
    }
}

impl OomScore {
    fn of(config: &Config) -> Self {
        let [primary, replica, _] = get!(config, "oom-score-adj-values", [i64; 3]);
        Self { mode: get!(config, "oom-score-adj"), primary, replica }
    }
}

impl CommandLog {
    /// A negative threshold switches the log off.
    fn new(threshold: i64, entries_max: u64) -> Self {
        Self { threshold: threshold.try_into().ok(), entries_max }
    }
}

/// The path of `name` in the data directory.
fn in_dir(config: &Config, name: PathBuf) -> PathBuf {
    get!(config, "dir", PathBuf).join(name)
}

#[cfg(test)]
mod tests;
