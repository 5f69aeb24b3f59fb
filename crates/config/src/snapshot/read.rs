//! Builds the settings from the table of directives.

use super::{
    AppendSync, BackupSettings, EvictionPolicy, Guard, LogFormat, LogLevel, Settings,
    ShutdownFlags, Supervised, TimestampFormat, View, backup, text_of,
};
use crate::defrag::DefragSettings;
use crate::store::Config;
use crate::table::{self, id};
use ochre_base::compat::Compat;
use std::path::PathBuf;

impl Settings {
    /// Builds the typed settings from the current configuration.
    pub fn of(config: &Config) -> Settings {
        let view = View(config);
        let dir = PathBuf::from(text_of(config.text(const { id("dir") })));
        Settings {
            port: view.number(const { id("port") }) as u16,
            bind: view.words(const { id("bind") }),
            unixsocket: view.path(const { id("unixsocket") }),
            unixsocket_mode: view.number(const { id("unixsocketperm") }) as u32,
            unixsocket_group: text_of(config.text(const { id("unixsocketgroup") })),
            timeout_s: view.number(const { id("timeout") }),
            tcp_keepalive_s: view.number(const { id("tcp-keepalive") }),
            tcp_backlog: view.number(const { id("tcp-backlog") }) as u32,
            maxclients: view.number(const { id("maxclients") }) as u32,
            accepts_per_turn: view.number(const { id("max-new-connections-per-cycle") }) as usize,
            tls: view.tls(),
            web: view.web(),
            cluster: view.cluster(),
            requirepass: config.text(const { id("requirepass") }).to_vec(),
            aclfile: view.path(const { id("aclfile") }),
            acl_all_channels: config.int(const { id("acl-pubsub-default") }) == 1,
            acl_log_max: view.number(const { id("acllog-max-len") }) as usize,
            protected_mode: config.boolean(const { id("protected-mode") }),
            databases: view.number(const { id("databases") }) as u32,
            io_threads: view.number(const { id("io-threads") }) as usize,
            always_show_logo: config.boolean(const { id("always-show-logo") }),
            proto_max_bulk_len: config.bytes(const { id("proto-max-bulk-len") }),
            query_buffer_limit: config.bytes(const { id("client-query-buffer-limit") }),
            output_limits: view.output_limits(const { id("client-output-buffer-limit") }),
            maxmemory: config.bytes(const { id("maxmemory") }),
            maxmemory_clients: view.share(const { id("maxmemory-clients") }),
            maxmemory_policy: EvictionPolicy::of(config.int(const { id("maxmemory-policy") })),
            compat: Compat::of(config.int(const { id("compat") })),
            maxmemory_samples: view.number(const { id("maxmemory-samples") }) as u32,
            eviction_tenacity: view.number(const { id("maxmemory-eviction-tenacity") }) as u32,
            lfu_log_factor: view.number(const { id("lfu-log-factor") }) as u32,
            lfu_decay_minutes: view.number(const { id("lfu-decay-time") }) as u32,
            active_expire_effort: view.number(const { id("active-expire-effort") }) as u32,
            hz: view.number(const { id("hz") }) as u32,
            lazyfree: view.lazyfree(),
            encodings: view.encodings(),
            modules: table::modules::settings(config),
            slowlog: view.command_log(
                const { id("slowlog-log-slower-than") },
                const { id("slowlog-max-len") },
            ),
            large_requests: view.command_log(
                const { id("commandlog-request-larger-than") },
                const { id("commandlog-large-request-max-len") },
            ),
            large_replies: view.command_log(
                const { id("commandlog-reply-larger-than") },
                const { id("commandlog-large-reply-max-len") },
            ),
            // Clamp, so that the value fits in nanoseconds.
            latency_monitor_threshold_ms: view
                .number(const { id("latency-monitor-threshold") })
                .min(u64::MAX / 1_000_000),
            latency_tracking: config.boolean(const { id("latency-tracking") }),
            latency_percentiles: view
                .percentiles(const { id("latency-tracking-info-percentiles") }),
            busy_reply_threshold_ms: view.number(const { id("busy-reply-threshold") }),
            command_memory_limit: config.bytes(const { id("command-memory-limit") }),
            script_memory_limit: config.bytes(const { id("script-memory-limit") }),
            script_instruction_limit: view.number(const { id("script-instruction-limit") }),
            log_level: LogLevel::of(config.int(const { id("loglevel") })),
            logfile: view.path(const { id("logfile") }),
            log_format: LogFormat::of(config.int(const { id("log-format") })),
            log_timestamp_format: TimestampFormat::of(
                config.int(const { id("log-timestamp-format") }),
            ),
            log_hides_keys: config.boolean(const { id("hide-user-data-from-log") }),
            syslog_enabled: config.boolean(const { id("syslog-enabled") }),
            syslog_ident: text_of(config.text(const { id("syslog-ident") })),
            syslog_facility: config.int(const { id("syslog-facility") }) as i32,
            daemonize: config.boolean(const { id("daemonize") }),
            supervised: Supervised::of(config.int(const { id("supervised") })),
            crash_log: config.boolean(const { id("crash-log-enabled") }),
            allocator_thread: config.boolean(const { id("jemalloc-bg-thread") }),
            defrag: DefragSettings::of(config),
            huge_pages: config.boolean(const { id("huge-pages") }),
            import_mode: config.boolean(const { id("import-mode") }),
            oom_score: view.oom_score(),
            bind_source: Some(text_of(config.text(const { id("bind-source-addr") })))
                .filter(|text| !text.is_empty()),
            pidfile: view.path(const { id("pidfile") }),
            dbfilename: dir.join(text_of(config.text(const { id("dbfilename") }))),
            module_command: Guard::of(config.int(const { id("enable-module-command") })),
            debug_command: Guard::of(config.int(const { id("enable-debug-command") })),
            shutdown_timeout_s: view.number(const { id("shutdown-timeout") }),
            shutdown_on_sigint: ShutdownFlags(config.int(const { id("shutdown-on-sigint") })),
            shutdown_on_sigterm: ShutdownFlags(config.int(const { id("shutdown-on-sigterm") })),
            save_points: config.save_points(const { id("save") }),
            rdb_compression: config.boolean(const { id("rdbcompression") }),
            rdb_checksum: config.boolean(const { id("rdbchecksum") }),
            restart_protection: config.boolean(const { id("restart-protection") }),
            rdb_del_sync_files: config.boolean(const { id("rdb-del-sync-files") }),
            rdb_relaxed: config.int(const { id("rdb-version-check") }) == 1,
            skips_unknown_modules: config.int(const { id("unknown-module-data") }) == 1,
            propagation_error: super::PropagationError::of(
                config.int(const { id("propagation-error-behavior") }),
            ),
            slowlog_args_max: view.number(const { id("slowlog-entry-max-argc") }) as usize,
            slowlog_arg_bytes_max: view.number(const { id("slowlog-entry-max-string-len") })
                as usize,
            rdb_incremental_fsync: config.boolean(const { id("rdb-save-incremental-fsync") }),
            stop_writes_on_save_error: config.boolean(const { id("stop-writes-on-bgsave-error") }),
            save_format: backup::save_format(config),
            availability_zone: text_of(config.text(const { id("availability-zone") })),
            backup: BackupSettings::of(config),
            replica: view.replica(),
            repl_timeout_ms: config.int(const { id("repl-timeout") }) * 1000,
            backlog_ttl_ms: config.int(const { id("repl-backlog-ttl") }).saturating_mul(1000),
            repl_no_delay: !config.boolean(const { id("repl-disable-tcp-nodelay") }),
            diskless_sync: config.boolean(const { id("repl-diskless-sync") }),
            diskless_sync_delay_ms: config.int(const { id("repl-diskless-sync-delay") }) * 1000,
            diskless_sync_max_replicas: view.number(const { id("repl-diskless-sync-max-replicas") })
                as usize,
            min_replicas: view.number(const { id("min-replicas-to-write") }),
            replica_ping_ms: config.int(const { id("repl-ping-replica-period") }) * 1000,
            min_replicas_lag_ms: config.int(const { id("min-replicas-max-lag") }) * 1000,
            backlog_bytes: config.bytes(const { id("repl-backlog-size") }),
            append_only: config.boolean(const { id("appendonly") }),
            append_sync: AppendSync::of(config.int(const { id("appendfsync") })),
            append_folder: dir.join(text_of(config.text(const { id("appenddirname") }))),
            append_name: text_of(config.text(const { id("appendfilename") })),
            aof_keeps_history: config.boolean(const { id("aof-disable-auto-gc") }),
            aof_timestamps: config.boolean(const { id("aof-timestamp-enabled") }),
            aof_has_snapshot: config.boolean(const { id("aof-use-rdb-preamble") }),
            key_load_delay: config.int(const { id("key-load-delay") }),
            key_save_delay: config.int(const { id("rdb-key-save-delay") }),
            aof_load_truncated: config.boolean(const { id("aof-load-truncated") }),
            aof_rewrite_percentage: view.number(const { id("auto-aof-rewrite-percentage") }),
            aof_rewrite_min_bytes: config.bytes(const { id("auto-aof-rewrite-min-size") }),
            tracking_table_max_keys: view.number(const { id("tracking-table-max-keys") }),
            notify_events: view.events(const { id("notify-keyspace-events") }),
            dir,
        }
    }
}
