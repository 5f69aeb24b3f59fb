//! The typed view of TLS.

use ochre_base::tls::{Options, SessionLimits, Verify};

use super::declare::{choices, get, settings};
use crate::store::Config;

/// Session cache size when no limit is configured. Its memory is bounded separately.
const SESSIONS_MAX: usize = 1 << 20;

choices! {
    /// `tls-auth-clients-user`: the part of a client's certificate that names its user.
    TlsUser {
        /// The certificate does not select a user.
        Off = 0,
        /// The subject's common name selects the user.
        CommonName = 1,
        /// A URI in the subject alternative names selects the user.
        Uri = 2,
    } else Off
}

settings! {
    /// The TLS settings.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TlsSettings from config {
        /// The console is on and uses TLS.
        pub console: bool = {
            get!(config, "console-tls", bool) && get!(config, "console-port", u16) != 0
        },
        /// Port for TLS connections; 0 for none.
        pub port: u16 = "tls-port",
        /// Port on which TLS clients reach the primary; 0 for none.
        pub primary_port: u16 = "tls-primary-port",
        /// Whether replication and sentinel links use TLS.
        pub replication: bool = "tls-replication",
        /// Whether the cluster bus and migration links use TLS.
        pub cluster: bool = "tls-cluster",
        /// The certificates, keys, ciphers and session cache.
        pub options: Options = { options(config) },
        /// The certificate field that selects a client's user.
        pub user: TlsUser = "tls-auth-clients-user",
        /// Interval between checks for changed TLS files, in seconds; 0
        /// for never.
        pub reload_interval_s: u64 = "tls-auto-reload-interval",
        /// Maximum TLS connections accepted per iteration.
        pub accepts_per_turn: usize = "max-new-tls-connections-per-cycle",
    }
}

fn options(config: &Config) -> Options {
    let entries = match get!(config, "tls-session-cache-size", usize) {
        0 => SESSIONS_MAX,
        entries => entries.min(SESSIONS_MAX),
    };
    let seconds = get!(config, "tls-session-cache-timeout");
    let caches_sessions = get!(config, "tls-session-caching", bool);

    Options {
        verifies_host: get!(config, "tls-verify-host"),
        cert_file: get!(config, "tls-cert-file"),
        key_file: get!(config, "tls-key-file"),
        key_pass: get!(config, "tls-key-file-pass"),
        client_cert_file: get!(config, "tls-client-cert-file"),
        client_key_file: get!(config, "tls-client-key-file"),
        client_key_pass: get!(config, "tls-client-key-file-pass"),
        ca_file: get!(config, "tls-ca-cert-file"),
        ca_dir: get!(config, "tls-ca-cert-dir"),
        verify: match get!(config, "tls-auth-clients", i64) {
            0 => Verify::No,
            2 => Verify::Optional,
            _ => Verify::Yes,
        },
        protocols: get!(config, "tls-protocols"),
        ciphers: get!(config, "tls-ciphers"),
        cipher_suites: get!(config, "tls-ciphersuites"),
        prefer_server_ciphers: get!(config, "tls-prefer-server-ciphers"),
        sessions: caches_sessions.then_some(SessionLimits { entries, seconds }),
    }
}
