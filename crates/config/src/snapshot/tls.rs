//! The typed view of TLS.

use std::path::PathBuf;

use super::{View, text_of};
use crate::table::id;

/// Whether clients must present a certificate (`tls-auth-clients`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsClients {
    /// No client certificate is requested.
    No,
    /// A client certificate is optional, but must be valid if sent.
    Optional,
    /// A valid client certificate is required.
    Yes,
}

/// `tls-auth-clients-user`: the part of a client's certificate that names its user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsUser {
    /// The certificate does not select a user.
    Off,
    /// The subject's common name selects the user.
    CommonName,
    /// A URI in the subject alternative names selects the user.
    Uri,
}

/// The TLS settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// The console is on and uses TLS.
    pub console: bool,
    /// Port for TLS connections (`tls-port`); 0 for none.
    pub port: u16,
    /// Whether replication and sentinel links use TLS (`tls-replication`).
    pub replication: bool,
    /// Whether the cluster bus and migration links use TLS (`tls-cluster`).
    pub cluster: bool,
    /// Whether another server's certificate must name its host (`tls-verify-host`).
    pub verifies_host: bool,
    /// Path of the server's certificate (`tls-cert-file`).
    pub cert_file: Option<PathBuf>,
    /// Path of the server's private key (`tls-key-file`).
    pub key_file: Option<PathBuf>,
    /// Passphrase of the server's private key (`tls-key-file-pass`); empty for none.
    pub key_pass: Vec<u8>,
    /// Path of the certificate for outbound connections (`tls-client-cert-file`).
    pub client_cert_file: Option<PathBuf>,
    /// Path of the private key for outbound connections (`tls-client-key-file`).
    pub client_key_file: Option<PathBuf>,
    /// Passphrase of the key for outbound connections (`tls-client-key-file-pass`); empty for none.
    pub client_key_pass: Vec<u8>,
    /// File of trusted CA certificates (`tls-ca-cert-file`).
    pub ca_file: Option<PathBuf>,
    /// Directory of trusted CA certificates (`tls-ca-cert-dir`).
    pub ca_dir: Option<PathBuf>,
    /// Whether clients must present a certificate (`tls-auth-clients`).
    pub clients: TlsClients,
    /// The certificate field that selects a client's user (`tls-auth-clients-user`).
    pub user: TlsUser,
    /// Allowed TLS versions (`tls-protocols`); empty for the default.
    pub protocols: String,
    /// Allowed TLS 1.2 ciphers (`tls-ciphers`); empty for the default.
    pub ciphers: String,
    /// Allowed TLS 1.3 cipher suites (`tls-ciphersuites`); empty for the default.
    pub cipher_suites: String,
    /// Whether the server's cipher order takes precedence (`tls-prefer-server-ciphers`).
    pub prefer_server_ciphers: bool,
    /// Whether TLS sessions can be resumed (`tls-session-caching`).
    pub session_caching: bool,
    /// Maximum cached TLS sessions (`tls-session-cache-size`); 0 leaves only the built-in limits.
    pub session_cache_entries: usize,
    /// Lifetime of a cached TLS session (`tls-session-cache-timeout`), in seconds.
    pub session_cache_timeout_s: u64,
    /// Interval between checks for changed TLS files (`tls-auto-reload-interval`), in seconds; 0
    /// for never.
    pub reload_interval_s: u64,
    /// Maximum TLS connections accepted per iteration (`max-new-tls-connections-per-cycle`).
    pub accepts_per_turn: usize,
}

impl View<'_> {
    pub(super) fn tls(&self) -> TlsSettings {
        let text = |id| text_of(self.0.text(id));
        TlsSettings {
            console: self.0.boolean(const { id("console-tls") })
                && self.number(const { id("console-port") }) != 0,
            port: self.number(const { id("tls-port") }) as u16,
            replication: self.0.boolean(const { id("tls-replication") }),
            cluster: self.0.boolean(const { id("tls-cluster") }),
            verifies_host: self.0.boolean(const { id("tls-verify-host") }),
            cert_file: self.path(const { id("tls-cert-file") }),
            key_file: self.path(const { id("tls-key-file") }),
            key_pass: self.0.text(const { id("tls-key-file-pass") }).to_vec(),
            client_cert_file: self.path(const { id("tls-client-cert-file") }),
            client_key_file: self.path(const { id("tls-client-key-file") }),
            client_key_pass: self.0.text(const { id("tls-client-key-file-pass") }).to_vec(),
            ca_file: self.path(const { id("tls-ca-cert-file") }),
            ca_dir: self.path(const { id("tls-ca-cert-dir") }),
            clients: match self.0.int(const { id("tls-auth-clients") }) {
                0 => TlsClients::No,
                2 => TlsClients::Optional,
                _ => TlsClients::Yes,
            },
            user: match self.0.int(const { id("tls-auth-clients-user") }) {
                1 => TlsUser::CommonName,
                2 => TlsUser::Uri,
                _ => TlsUser::Off,
            },
            protocols: text(const { id("tls-protocols") }),
            ciphers: text(const { id("tls-ciphers") }),
            cipher_suites: text(const { id("tls-ciphersuites") }),
            prefer_server_ciphers: self.0.boolean(const { id("tls-prefer-server-ciphers") }),
            session_caching: self.0.boolean(const { id("tls-session-caching") }),
            session_cache_entries: self.number(const { id("tls-session-cache-size") }) as usize,
            session_cache_timeout_s: self.number(const { id("tls-session-cache-timeout") }),
            reload_interval_s: self.number(const { id("tls-auto-reload-interval") }),
            accepts_per_turn: self.number(const { id("max-new-tls-connections-per-cycle") })
                as usize,
        }
    }
}
