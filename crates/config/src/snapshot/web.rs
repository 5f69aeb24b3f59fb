//! The typed view of the metrics and the console.

use super::declare::{get, settings};

/// The place where an HTTP server listens.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WebPort {
    /// The TCP port; 0 for none.
    pub port: u16,
    /// The addresses, as for `bind`.
    pub bind: Vec<String>,
    /// Connections use TLS.
    pub has_tls: bool,
}

settings! {
    /// The settings of the metrics and the console.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct WebSettings from config {
        /// The HTTP port of the metrics and the probes.
        pub metrics: WebPort = {
            WebPort {
                port: get!(config, "metrics-port"),
                bind: get!(config, "metrics-bind"),
                has_tls: false,
            }
        },
        /// Whether the metrics include latencies.
        pub exports_latency: bool = "metrics-latency",
        /// Whether the metrics include memory by key prefix.
        pub exports_prefixes: bool = "metrics-prefixes",
        /// The longest lag of a replica that is reported as ready, in milliseconds.
        pub ready_lag_max_ms: i64 = { get!(config, "metrics-ready-max-lag", i64) * 1000 },
        /// The HTTP port of the console.
        pub console: WebPort = {
            WebPort {
                port: get!(config, "console-port"),
                bind: get!(config, "console-bind"),
                has_tls: get!(config, "console-tls"),
            }
        },
        /// Further host names that the console answers to, separated by blanks.
        pub console_hosts: String = "console-hosts",
        /// The label in the console's header.
        pub console_label: String = "console-label",
    }
}
