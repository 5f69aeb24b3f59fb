//! The typed view of the metrics and the console.

use super::{View, text_of};
use crate::table::id;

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

/// The settings of the metrics and the console.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebSettings {
    /// `metrics-port` and `metrics-bind`.
    pub metrics: WebPort,
    /// `metrics-latency`.
    pub exports_latency: bool,
    /// `metrics-prefixes`.
    pub exports_prefixes: bool,
    /// `metrics-ready-max-lag`, in milliseconds.
    pub ready_lag_max_ms: i64,
    /// `console-port`, `console-bind` and `console-tls`.
    pub console: WebPort,
    /// `console-hosts`, separated by blanks.
    pub console_hosts: String,
    /// `console-label`.
    pub console_label: String,
}

impl View<'_> {
    pub(super) fn web(&self) -> WebSettings {
        let config = self.0;
        WebSettings {
            metrics: WebPort {
                port: self.number(const { id("metrics-port") }) as u16,
                bind: self.words(const { id("metrics-bind") }),
                has_tls: false,
            },
            exports_latency: config.boolean(const { id("metrics-latency") }),
            exports_prefixes: config.boolean(const { id("metrics-prefixes") }),
            ready_lag_max_ms: config.int(const { id("metrics-ready-max-lag") }) * 1000,
            console: WebPort {
                port: self.number(const { id("console-port") }) as u16,
                bind: self.words(const { id("console-bind") }),
                has_tls: config.boolean(const { id("console-tls") }),
            },
            console_hosts: text_of(config.text(const { id("console-hosts") })),
            console_label: text_of(config.text(const { id("console-label") })),
        }
    }
}
